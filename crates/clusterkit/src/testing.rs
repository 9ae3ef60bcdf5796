//! The parts of the test kit: a simulated network, disks and clocks, and a small cluster that the tests of
//! this library use.
//!
//! To test a program that embeds ClusterKit, use the crate `clusterkit-sim`, which is built on these parts.
//! It runs the program on several simulated machines, injects faults, and checks what clients were told.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() {
//! let mut cluster = clusterkit::testing::Cluster::start(3).await;
//! cluster.kill(3).await;
//! let led_by_the_living = |topology: &clusterkit::Topology| {
//!     topology.partitions.iter().all(|p| p.leader.as_ref().is_some_and(|node| node.as_str() != "node-3"))
//! };
//! cluster.until(1, "all leaders are alive", led_by_the_living).await;
//! # }
//! ```
//!
//! Use a single-threaded runtime with paused time, as above. Time then only advances while all tasks wait,
//! and skips directly to the next timer, so simulated minutes pass in an instant.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::topology::Topology;
pub use clusterkit_sim_disk::SimDisk;

use crate::builder::Builder;
use crate::error::StartError;
use crate::handle::ClusterKit;
use crate::net::WallTime;
pub use crate::net::{MemHost, MemNet, TokioClock};

/// Wall-clock time at the start of every test: the beginning of 2026.
const WALL_AT_START: WallTime = WallTime(1_767_225_600_000);
/// How long [`Cluster::until`] waits, in simulated time.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Nodes `node-1`, `node-2`, ... on a simulated network, each with its own simulated disk.
#[derive(Debug)]
pub struct Cluster {
    net: MemNet,
    clock: Arc<TokioClock>,
    disks: BTreeMap<u32, SimDisk>,
    nodes: BTreeMap<u32, ClusterKit>,
}

impl Default for Cluster {
    fn default() -> Self {
        Self::new()
    }
}

impl Cluster {
    /// Creates a network without nodes. Must be called inside the runtime.
    #[must_use]
    pub fn new() -> Self {
        let clock = Arc::new(TokioClock::new(WALL_AT_START));
        Self { net: MemNet::new(), clock, disks: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    /// Starts a cluster of `count` nodes with default settings and waits until it has formed.
    ///
    /// # Panics
    ///
    /// If a node does not start.
    pub async fn start(count: u32) -> Self {
        let mut cluster = Self::new();
        cluster.launch(1..=count, |builder| builder.expect(count)).await;
        for number in 1..=count {
            let ready = cluster.ready(number).await;
            ready.unwrap_or_else(|error| panic!("node-{number} did not start: {error}"));
        }
        cluster
    }

    /// Launches nodes in the given order, without waiting until they are members of a cluster.
    ///
    /// # Panics
    ///
    /// If a node cannot listen or open its disk.
    pub async fn launch(
        &mut self,
        numbers: impl IntoIterator<Item = u32>,
        configure: impl Fn(Builder) -> Builder,
    ) {
        for number in numbers {
            let launched = configure(self.builder(number)).launch().await;
            let node = launched.unwrap_or_else(|error| panic!("node-{number} did not launch: {error}"));
            self.nodes.insert(number, node);
        }
    }

    /// Returns a builder for a node on this network, with its own disk and with `node-1` and `node-2` as
    /// seeds.
    pub fn builder(&mut self, number: u32) -> Builder {
        let disk = self.disks.entry(number).or_default().clone();
        let host = format!("node-{number}");
        let net = self.net.host(&host);
        ClusterKit::builder(&host, &format!("{host}:8080"))
            .listen(&format!("{host}:7000"))
            .data_dir("/data")
            .seeds(["node-1:7000", "node-2:7000"])
            .environment(self.clock.clone(), Arc::new(net), Arc::new(disk))
    }

    /// Waits until the node is a member of its cluster.
    ///
    /// # Errors
    ///
    /// The reason why the node could not become a member.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    pub async fn ready(&self, number: u32) -> Result<(), StartError> {
        self.node(number).ready().await
    }

    /// Returns the handle of a running node.
    ///
    /// # Panics
    ///
    /// If the node is not running.
    #[must_use]
    pub fn node(&self, number: u32) -> &ClusterKit {
        self.nodes.get(&number).unwrap_or_else(|| panic!("node-{number} is not running; launch it first"))
    }

    /// Returns the numbers of the running nodes.
    #[must_use]
    pub fn running(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the clock that all nodes share.
    #[must_use]
    pub fn clock(&self) -> Arc<TokioClock> {
        Arc::clone(&self.clock)
    }

    /// Returns the network, to inject partitions and delays.
    #[must_use]
    pub fn net(&self) -> &MemNet {
        &self.net
    }

    /// Returns the disk of a node, to inject damage.
    ///
    /// # Panics
    ///
    /// If the node has never been started.
    #[must_use]
    pub fn disk(&self, number: u32) -> &SimDisk {
        self.disks.get(&number).unwrap_or_else(|| panic!("node-{number} was never started; launch it first"))
    }

    /// Kills the process of a node. Its connections break without notice. Its disk keeps everything that was
    /// written.
    pub async fn kill(&mut self, number: u32) {
        self.end(number).await;
        self.disk(number).kill();
    }

    /// Cuts the power of a node. `seed` determines which of the unsynced writes survive.
    pub async fn crash(&mut self, number: u32, seed: u64) {
        self.end(number).await;
        self.disk(number).crash(seed);
    }

    /// Stops a node in an orderly way, as for maintenance.
    pub async fn stop(&mut self, number: u32) {
        if let Some(node) = self.nodes.remove(&number) {
            node.stop().await;
        }
        self.net.kill(&format!("node-{number}"));
        self.disk(number).kill();
    }

    /// Replaces the disk of a stopped node with an empty one.
    pub fn wipe(&mut self, number: u32) {
        self.disks.insert(number, SimDisk::new());
    }

    async fn end(&mut self, number: u32) {
        self.net.kill(&format!("node-{number}"));
        if let Some(node) = self.nodes.remove(&number) {
            node.protocol().abort().await;
        }
    }

    /// Waits until the topology of a node satisfies `wanted`. `what` describes the condition in the panic
    /// message.
    ///
    /// # Panics
    ///
    /// If this takes longer than [`PATIENCE`] in simulated time. The message shows the status of the node.
    pub async fn until(
        &self,
        number: u32,
        what: &str,
        wanted: impl FnMut(&Topology) -> bool,
    ) -> Arc<Topology> {
        let node = self.node(number);
        let mut watch = node.watch();
        match tokio::time::timeout(PATIENCE, watch.wait_for(wanted)).await {
            Ok(Some(topology)) => topology,
            Ok(None) => panic!("node-{number} stopped while waiting for: {what}"),
            Err(_) => panic!(
                "node-{number}: timeout after {PATIENCE:?} while waiting for: {what}; {:#?}",
                node.protocol().status()
            ),
        }
    }
}
