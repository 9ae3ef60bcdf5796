//! Problems that keep a node from forming or finding its cluster, for reports to the operator.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{ClusterId, NodeId, StoreId};
use crate::time::Instant;

/// Maximum number of problems that are remembered as reported. Further problems are not reported.
pub(super) const PROBLEMS_MAX: usize = 64;
/// Interval at which a lasting problem is reported again.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// A problem that keeps this node from forming or finding its cluster. The node keeps trying; each variant
/// says what an operator can do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum SearchProblem {
    /// Fewer nodes than expected have responded, for longer than a normal start takes. Start the other nodes,
    /// or check the seeds and other reported problems.
    #[error(
        "{expect} nodes must form the cluster, but only these respond: {heard:?}; start the others, or check the seeds"
    )]
    CandidatesMissing {
        /// Number of nodes that form the cluster.
        expect: u32,
        /// Nodes that respond, including this node.
        heard: Vec<NodeId>,
    },
    /// The node at this address is configured for another cluster and is ignored. Correct the cluster name or
    /// the seed.
    #[error(
        "the node at {addr} is configured for another cluster, {theirs:?}; correct the cluster name or the seeds"
    )]
    ClusterNameDiffers {
        /// Address of the node.
        addr: String,
        /// Name of the other node's cluster.
        theirs: String,
    },
    /// The node at this address declines connections, for example because its version is too different.
    #[error("the handshake with {addr} failed: {reason}; if this lasts, check the logs of both nodes")]
    Declined {
        /// Address of the node.
        addr: String,
        /// Reason that the node gave.
        reason: String,
    },
    /// A node expects a different number of nodes and is ignored. Set the same number on all nodes.
    #[error(
        "node {node} at {addr} expects {theirs} nodes to form the cluster, but this node expects another number; use the same number on all nodes"
    )]
    ExpectDiffers {
        /// Name of the node.
        node: NodeId,
        /// Address of the node.
        addr: String,
        /// Number that the other node expects.
        theirs: u32,
    },
    /// A seed, or an address reported by another node, doesn't respond. Check the address and the network.
    /// There is nothing to do if the node just hasn't started yet.
    #[error("no response from {addr}; start that node, or check the address and the network")]
    NoResponse {
        /// Address that doesn't respond.
        addr: String,
    },
    /// Two nodes with different data directories use the same node id at the same time. This node doesn't
    /// vote while that lasts. Rename one of the nodes. If a node was restarted with an empty disk, the
    /// problem ends by itself.
    #[error(
        "two nodes with different data directories use the node id {node}, at {addrs:?}; give one of them another node id and a new data directory"
    )]
    NodeIdClash {
        /// The node id.
        node: NodeId,
        /// Addresses of the nodes.
        addrs: Vec<String>,
    },
    /// Another service listens at this address. Correct the seed, or the address that another node advertises.
    #[error(
        "the service at {addr} is not a ClusterKit node; correct the seeds, or the advertised address of the node that \
         uses this address"
    )]
    NotClusterKit {
        /// Address of the node.
        addr: String,
    },
    /// Another node reports this node's data directory as its own and is ignored. If the directory was
    /// copied, empty the copy.
    #[error(
        "node {node} at {addr} uses the same data directory as this node (store {store}); if it was copied, empty the copy"
    )]
    StoreClash {
        /// Id of the data directory.
        store: StoreId,
        /// Name of the other node.
        node: NodeId,
        /// Address of the node.
        addr: String,
    },
    /// This node has voted, but some members of its set haven't confirmed the vote for longer than a normal
    /// start takes. Start them with their previous data directories. If one of these directories is lost for
    /// good, start the remaining nodes again with empty data directories. They can't just vote again, because
    /// the cluster may already have formed with the help of the lost node.
    #[error(
        "the vote of round {round} is not confirmed by {nodes:?}; start these nodes with their previous data \
         directories, or check the network; if a directory is lost for good and no cluster has formed, start \
         all nodes with empty data directories"
    )]
    VotesMissing {
        /// Round of the vote.
        round: u64,
        /// Members that haven't confirmed the vote.
        nodes: Vec<NodeId>,
    },
    /// A cluster with this name exists, but it has not admitted this node for longer than joining takes,
    /// usually because no majority backs a controller. Start its other members with their previous data
    /// directories. To give up the data of that cluster, stop its members before you start this node.
    #[error(
        "cluster {cluster} exists, with member {node} at {addr}, but has not admitted this node; check that this address is right; if the cluster has no majority, start its other members with their previous data directories, or if these are lost, stop the survivors and run `clusterkit recover --data-dir DIR` on one of them; to form a new, empty cluster, stop its members and restart this node"
    )]
    ClusterUnavailable {
        /// Id of the cluster.
        cluster: ClusterId,
        /// Name of a member that has responded.
        node: NodeId,
        /// Address of the node.
        addr: String,
    },
    /// The only cluster that this node may belong to was not found. Check the seeds, and start the members of
    /// the cluster. If their data directories are missing, check whether all volumes are mounted.
    #[error(
        "cluster {cluster} was not found, and this node may not belong to another one; check the seeds, and start its members with their previous data directories; if these are lost for good, start without a cluster id to form a new, empty cluster"
    )]
    ClusterMissing {
        /// Id of the cluster.
        cluster: ClusterId,
    },
    /// The node at this address belongs to another cluster than the only one that this node may belong to.
    /// Correct the cluster id or the seeds.
    #[error(
        "the node at {addr} belongs to cluster {theirs}, and this node may only belong to {ours}; correct \
         the cluster id or the seeds"
    )]
    ClusterIdDiffers {
        /// Address of the node.
        addr: String,
        /// Id of the cluster that this node may belong to.
        ours: ClusterId,
        /// Id of the cluster that was found.
        theirs: ClusterId,
    },
    /// A missing member of this node's cluster runs in another cluster with the same name. If a recovery made that
    /// cluster, restart this node with an empty data directory. If the member formed it after losing its data, restart the member with one.
    #[error(
        "member {node} of this cluster runs in another cluster, {cluster}, at {addr}; if `clusterkit recover` made that cluster, restart this node with an empty data directory, and keep the old one; if {node} has lost its data instead, restart {node} with an empty data directory, or remove it from this cluster"
    )]
    MemberElsewhere {
        /// Id of the other cluster.
        cluster: ClusterId,
        /// Name of the missing member.
        node: NodeId,
        /// Address of the node.
        addr: String,
    },
    /// A member of another cluster with the same name reports that this node belongs there. This node
    /// continues, because its own cluster is too old or has other members, so that it must not yield. Stop
    /// the members of the cluster that you don't need.
    #[error(
        "node {node} at {addr} reports that this node belongs to another cluster with the same name, {cluster}; stop the members of the cluster that you do not need"
    )]
    OtherClusterClaims {
        /// Id of the other cluster.
        cluster: ClusterId,
        /// Id of the member of the other cluster that sent the report.
        node: NodeId,
        /// Address of the node.
        addr: String,
    },
}

/// Problems that were reported, and when.
#[derive(Debug, Default)]
pub(super) struct Problems {
    reported: BTreeMap<SearchProblem, Instant>,
}

impl Problems {
    /// Returns true if `problem` was not reported recently, and notes that it is reported now.
    pub(super) fn is_news(&mut self, now: Instant, problem: &SearchProblem) -> bool {
        self.reported.retain(|_, at| now.since(*at) < REPORT_AGAIN_AFTER);
        let is_news = !self.reported.contains_key(problem) && self.reported.len() < PROBLEMS_MAX;
        if is_news {
            self.reported.insert(problem.clone(), now);
        }
        is_news
    }

    /// Returns true if a problem of this kind was reported recently.
    pub(super) fn has_any(&self, is_of_kind: impl Fn(&SearchProblem) -> bool) -> bool {
        self.reported.keys().any(is_of_kind)
    }
}
