//! The environment of a program on its simulated machine.

use std::sync::Arc;
use std::time::Duration;

use clusterkit::net::MemHost;
use clusterkit::{Builder, ClusterKit};
use clusterkit_data::Options;
use clusterkit_sim_disk::SimDisk;
use tokio::sync::watch;

use super::clock::SimClock;
use super::http::PUBLIC_PORT;

/// Size of each log file of the replicated partitions, in bytes. Small, because the disks are in memory.
const SEGMENT_BYTES: u64 = 256 << 10;
/// Size of the cache of states, in bytes. This is the minimum.
const CACHE_BYTES: usize = 4 << 20;
/// Number of shards of a node. It is fixed, so that a seed gives the same run on every machine.
const SHARDS: usize = 2;

/// The environment of a program on its simulated machine: a clock, a network and a disk, and a builder for a
/// node that uses them.
#[derive(Debug, Clone)]
pub struct NodeEnvironment {
    pub(super) number: u32,
    /// Number of nodes that form the cluster together. `None` for a node that joins later.
    pub(super) founders: Option<u32>,
    pub(super) clock: SimClock,
    pub(super) net: MemHost,
    pub(super) disk: SimDisk,
    pub(super) sync_time: watch::Receiver<Duration>,
    pub(super) port: u16,
    pub(super) seeds: Vec<String>,
}

/// Returns the name of a node, which is also the name of its host.
pub(super) fn name(number: u32) -> String {
    format!("node-{number}")
}

impl NodeEnvironment {
    /// Returns the number of the node: 1, 2, ...
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns the name of the node, which is also the name of its host: `node-1`, `node-2`, ...
    #[must_use]
    pub fn name(&self) -> String {
        name(self.number)
    }

    /// Returns a builder for the node, with this machine's clock, network and disk, and with the first nodes
    /// as seeds. The program adds its own hooks and settings.
    pub fn builder(&self) -> Builder {
        let host = self.name();
        let builder = ClusterKit::builder(&host, &format!("{host}:{PUBLIC_PORT}"))
            .listen(&format!("{host}:{}", self.port))
            .data_dir("/data")
            .seeds(&self.seeds)
            .environment(
                Arc::new(self.clock.clone()),
                Arc::new(self.net.clone()),
                Arc::new(self.disk.clone()),
            )
            .sync_time(self.sync_time.clone());
        match self.founders {
            Some(founders) => builder.expect(founders),
            None => builder,
        }
    }

    /// Returns options for the node's replicated partitions, with the same clock and disk.
    #[must_use]
    pub fn data(&self) -> Options {
        Options::new("partitions")
            .environment(Arc::new(self.clock.clone()), Arc::new(self.disk.clone()))
            .sync_time(self.sync_time.clone())
            .segment_bytes(SEGMENT_BYTES)
            .cache_bytes(CACHE_BYTES)
            .shards(SHARDS)
    }

    /// Returns the clock of the machine.
    #[must_use]
    pub fn clock(&self) -> &SimClock {
        &self.clock
    }

    /// Returns the machine's access to the network.
    #[must_use]
    pub fn net(&self) -> &MemHost {
        &self.net
    }

    /// Returns the disk of the machine. Data that isn't synced survives a [power
    /// cut](super::Cluster::cut_power) only by chance.
    #[must_use]
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }
}
