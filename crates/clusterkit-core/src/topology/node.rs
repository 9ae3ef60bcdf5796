//! Record that the control plane keeps of a node.

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::id::{BootId, Incarnation, NodeId, StoreId};

/// A node, as the control plane knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Name of the node, unique in the cluster.
    pub id: NodeId,
    /// Id of the data directory. A different id means that the node has lost all its data.
    pub store: StoreId,
    /// Id of the process run that registered last.
    pub boot: BootId,
    /// Number of times the node has registered. Grows with every start.
    pub incarnation: Incarnation,
    /// Address for other nodes, as `host:port`.
    pub node_addr: String,
    /// Address for clients, as `host:port`.
    pub public_addr: String,
    /// Failure domain. The replicas of a partition are spread over zones where possible.
    pub zone: Option<String>,
    /// Share of partitions relative to other nodes, 1 to 1,000, default 1.
    pub weight: u32,
    /// Whether the node may vote in the control plane.
    pub role: RaftRole,
    /// Whether partitions are placed on the node.
    pub holds_data: bool,
    /// Whether the node can report at an election how much data its replicas have.
    pub reports_position: bool,
    /// State that the failure detector last reported.
    pub liveness: Liveness,
    /// Membership: member, leaving or left.
    pub stage: MembershipStage,
    /// Version of the software that the node runs, for example `0.1.0`.
    pub software: String,
    /// Key-value pairs set by the operator. ClusterKit shows them and never interprets them.
    pub metadata: BTreeMap<String, String>,
}

impl Node {
    /// Returns true if new replicas may be placed on the node. The node can be down at the moment.
    #[must_use]
    pub fn is_placement_target(&self) -> bool {
        self.holds_data && self.stage == MembershipStage::Member
    }

    /// Returns true if the node may lead partitions and its replicas count as live.
    #[must_use]
    pub fn is_live(&self) -> bool {
        matches!(self.liveness, Liveness::Alive | Liveness::Suspect | Liveness::Stopping)
            && self.stage != MembershipStage::Left
    }

    /// Returns true if the node has announced that it is about to stop. Such a node leads only partitions
    /// that no other node can lead.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.liveness == Liveness::Stopping
    }

    /// Returns the status of the node in one word, from its liveness and its stage.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        match (self.stage, self.liveness) {
            (MembershipStage::Left, _) => NodeStatus::Left,
            (_, Liveness::Joining) => NodeStatus::Joining,
            (_, Liveness::Dead) => NodeStatus::Dead,
            (_, Liveness::Stopped) => NodeStatus::Stopped,
            (MembershipStage::Leaving, _) => NodeStatus::Leaving,
            (MembershipStage::Member, Liveness::Alive) => NodeStatus::Alive,
            (MembershipStage::Member, Liveness::Suspect) => NodeStatus::Suspect,
            (MembershipStage::Member, Liveness::Stopping) => NodeStatus::Stopping,
        }
    }
}

/// State of a node as last reported by the failure detector, or by the node itself when it stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Liveness {
    /// The node has registered, and no heartbeat has arrived since.
    Joining,
    /// A heartbeat arrived within the suspicion timeout.
    Alive,
    /// Some heartbeats are missing. The node still leads its partitions.
    Suspect,
    /// No heartbeat within the dead timeout, or the process is confirmed down. The node leads no partition.
    Dead,
    /// The node has announced that it is about to stop. It still serves requests, and hands its partitions
    /// over to other leaders.
    Stopping,
    /// The node has announced that it has stopped. It leads no partition, and this run of the process never
    /// comes back.
    Stopped,
}

impl Liveness {
    /// Returns true if the node is down, because it died or because it was stopped.
    #[must_use]
    pub fn is_down(self) -> bool {
        matches!(self, Self::Dead | Self::Stopped)
    }
}

/// Whether a node is a member of the cluster, is leaving, or has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MembershipStage {
    /// The node holds its share of partitions.
    Member,
    /// The node is drained: it gets no new replicas, and its replicas move to other nodes.
    Leaving,
    /// The node has been drained and stays out of the cluster until its drain is cancelled, or until it
    /// registers with another data directory.
    Left,
}

/// Role of a node in the Raft group of the control plane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    /// The node replicates the control plane and never votes.
    Learner,
    /// The node can be chosen as a voter. Up to five nodes vote at the same time.
    #[default]
    Voter,
}

/// Status of a node in one word, for people: combines [`Liveness`] and [`MembershipStage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum NodeStatus {
    /// The node has registered, and no heartbeat has arrived since.
    Joining,
    /// Heartbeats arrive, and the node is a member.
    Alive,
    /// Some heartbeats are missing.
    Suspect,
    /// No heartbeat for too long, or the process is confirmed down.
    Dead,
    /// The node is being drained.
    Leaving,
    /// The node has been drained and has left the cluster.
    Left,
    /// The node is about to stop, for example for a restart, and hands its partitions over to other
    /// leaders.
    Stopping,
    /// The node was stopped in an orderly way and is expected back.
    Stopped,
}

impl NodeStatus {
    /// All variants.
    pub const ALL: [Self; 8] = [
        Self::Joining,
        Self::Alive,
        Self::Suspect,
        Self::Dead,
        Self::Leaving,
        Self::Left,
        Self::Stopping,
        Self::Stopped,
    ];

    /// Returns the name used in output for people and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
