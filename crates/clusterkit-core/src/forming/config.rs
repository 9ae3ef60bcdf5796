//! Configuration for forming or finding a cluster.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::vote::Candidate;
use crate::id::ClusterId;

/// Default of [`Config::vote_delay`].
pub(super) const VOTE_DELAY_DEFAULT: Duration = Duration::from_secs(1);

/// Configuration of a node that forms or looks for a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// This node, with its address for other nodes.
    pub me: Candidate,
    /// Name of the cluster. Must be the same on all nodes.
    pub cluster_name: String,
    /// Id of the only cluster that this node may belong to, if the cluster already exists. The node then
    /// neither forms a cluster nor joins another one. This setting distinguishes a node that lost its disk
    /// from a new one.
    pub cluster: Option<ClusterId>,
    /// Number of nodes that form the cluster, 1 to [`EXPECT_MAX`](crate::limits::EXPECT_MAX). Must be the same
    /// on all nodes that set it. Three or five are good values. `Some(1)` forms a cluster of this node alone,
    /// `None` only joins an existing cluster. If twice as many nodes start as this number, a network partition
    /// during the first start can lead to two clusters.
    pub expect: Option<u32>,
    /// Addresses to greet first. One running node is enough, and this node's own address is ignored. At most
    /// [`SEEDS_MAX`](super::SEEDS_MAX) seeds are used.
    pub seeds: Vec<String>,
    /// Time that a node listens before its first vote, default 1 s. Members of an existing cluster that
    /// have lost their connections with this node greet it within this time. If it is shorter, a node that lost
    /// its disk may form a second cluster instead of rejoining its own.
    pub vote_delay: Duration,
}

impl Config {
    /// Returns the default configuration of a node that forms a cluster alone, without seeds.
    #[must_use]
    pub fn new(me: Candidate, cluster_name: String) -> Self {
        Self {
            me,
            cluster_name,
            cluster: None,
            expect: Some(1),
            seeds: Vec::new(),
            vote_delay: VOTE_DELAY_DEFAULT,
        }
    }
}
