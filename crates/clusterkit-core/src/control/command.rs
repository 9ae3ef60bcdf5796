//! Commands of the control-plane log, and the results of applying them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::apply::node_of;
use super::form::FirstTable;
use crate::access::{AccessChange, AccessRefusal, TokenHash};
use crate::handoff::Position;
use crate::id::{
    BootId, ClusterId, Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid, StoreId,
};
use crate::limits::{DAMAGED_REPLICAS_MAX, METADATA_ENTRIES_MAX, TEXT_BYTES_MAX, WEIGHT_MAX};
use crate::topology::{Cluster, LateHook, Liveness, Node, RaftRole, ReplicaMove};

/// A change of the control state, proposed through the control-plane log. Applying a command either changes
/// the state or rejects the command; the result depends on the state alone.
///
/// A command with a `version` is a compare-and-set: it is rejected if the partition's record has changed
/// since, so a late or repeated command has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster from the nodes that voted for it. Proposed by the first leader of the control
    /// plane.
    FormCluster {
        /// Id, name and configuration of the cluster.
        cluster: Cluster,
        /// The nodes that voted, each with its registration.
        members: Vec<Registration>,
        /// The first placement of all partitions.
        table: FirstTable,
    },
    /// Registers a node that is new, has restarted, or returns with an empty disk.
    RegisterNode {
        /// The node's description of itself.
        registration: Registration,
        /// True if the controller has verified that the store registered under this name no longer responds.
        replace: bool,
    },
    /// Records changes found by the failure detector.
    SetLiveness {
        /// The nodes whose liveness changed.
        changes: Vec<LivenessChange>,
    },
    /// Elects a leader for a leaderless partition.
    Elect {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The new leader: a replica that is in sync, untainted and on a live node.
        leader: NodeId,
        /// True if the candidates reported their log positions and this replica has the highest.
        by_position: bool,
    },
    /// Elects a leader that lacks acknowledged writes, after an operator accepted their loss (rule F5).
    /// Accepted only with the status of every live replica, so that as much data as possible is kept.
    ElectUnclean {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The live replica with the most data.
        leader: NodeId,
        /// Status of each live replica, reported after the last epoch ended.
        statuses: BTreeMap<NodeId, MemberStatus>,
    },
    /// Changes the in-sync set as the leader proposed (rule S5).
    SetInSync(InSyncProposal),
    /// Starts moving a replica to another node, or adding a replica.
    StartMove {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// Source and target of the move.
        movement: ReplicaMove,
    },
    /// Completes a move: removes the source replica. The target must be in sync, and the source must not
    /// lead.
    FinishMove {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
    },
    /// Cancels a move: removes the target replica, unless that replica is in sync or may hold the last
    /// complete copy.
    AbortMove {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
    },
    /// Asks the leader to hand over leadership to another in-sync replica.
    BeginTransfer {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The next leader.
        target: NodeId,
    },
    /// Cancels a leadership handover. The current leader continues in its epoch.
    CancelTransfer {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
    },
    /// Completes a leadership handover: the leader has stopped, the target has all its data and becomes
    /// the leader in the same step (rule M4).
    Handoff {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// Epoch of the leader.
        epoch: Epoch,
        /// The leader that hands over.
        from: NodeId,
        /// Offset at which the leader's log ends. Informational: the state doesn't depend on it.
        log_end: u64,
    },
    /// Removes a surplus replica.
    DropReplica {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The node whose replica is removed.
        node: NodeId,
    },
    /// Starts draining a node: its replicas and leaderships move to other nodes, then it leaves the cluster.
    /// No effect if the node is draining or has left.
    Drain {
        /// The node.
        node: NodeId,
    },
    /// Cancels a drain. A node that has already left may rejoin.
    CancelDrain {
        /// The node.
        node: NodeId,
    },
    /// Marks a drained node as having left the cluster.
    Leave {
        /// The node.
        node: NodeId,
    },
    /// Deletes a node's record.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// Removes the node even if it holds replicas. Still rejected if a partition would lose its last
        /// complete copy.
        force: bool,
    },
    /// Changes the number of replicas per partition.
    SetReplicationFactor {
        /// Number of replicas, including the leader.
        replication_factor: u32,
    },
    /// Gives up leadership: the leader has stopped and another replica is to be elected (rule F6b). Rejected
    /// if no other replica can lead; the leader then resumes under the record's next version.
    Resign {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// Epoch of the leader.
        epoch: Epoch,
        /// The leader.
        node: NodeId,
    },
    /// Takes leadership from a leader that makes no progress (rule F6) or that reported it can't start
    /// serving. The old leader may not know about it yet.
    Revoke {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The epoch that ends.
        epoch: Epoch,
    },
    /// Taints a replica whose node reported missing or damaged data during an election (rule F2). The replica
    /// leaves the in-sync set. If the set needs it to keep its minimum, the replica stays but can't lead.
    Taint {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The node that holds the damaged replica.
        node: NodeId,
        /// Incarnation of the node that reported the damage.
        incarnation: Incarnation,
    },
    /// Replaces a replica that a running node found damaged (rule D2). The replica starts again under a new
    /// uid. It leaves the in-sync set, or stays but can't lead if the set needs it to keep its minimum. If it
    /// was the leader, its epoch ends.
    ReplaceReplica {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The node that holds the damaged replica.
        node: NodeId,
        /// Incarnation of the node that found the damage.
        incarnation: Incarnation,
    },
    /// Records which hook is past its deadline, or that none is.
    RecordLateHook {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
        /// The node and stage that are late, or `None` if all are on time.
        overrun: Option<LateHook>,
    },
    /// Changes the number of in-sync replicas that a write needs.
    SetMinInSync {
        /// Number of replicas, including the leader. `None` means half of a partition's replicas, rounded up.
        min_in_sync: Option<u32>,
    },
    /// Removes dead replicas from an in-sync set although fewer than the minimum remain, and lowers the
    /// minimum. Used when no node can replace them: otherwise the partition would never accept writes again.
    /// Rejected if an operator configured the minimum.
    LowerMinInSync {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
    },
    /// Accepts the loss of writes that exist only on missing replicas, on behalf of an operator: the live
    /// replica with the most data may then lead. Rejected for all partitions if one of them has a leader, or
    /// a live replica with every acknowledged write.
    AcceptLoss {
        /// The partitions, each with the version of its record.
        partitions: BTreeMap<PartitionId, PartitionVersion>,
    },
    /// Acknowledges the data loss of partitions on behalf of an operator, so that health reports stop showing
    /// it.
    DismissLoss {
        /// The partitions.
        partitions: BTreeSet<PartitionId>,
    },
    /// Changes the certificate authorities, roles, users or tokens. The topology stays as it is.
    ChangeAccess {
        /// The change.
        change: AccessChange,
        /// The token of the request. It is checked again, because the node that accepted the request may have missed
        /// the revocation of the token.
        by: Option<TokenHash>,
    },
    /// Records the failure detection timeout on which leases may be based (rule F1). The topology stays as it is.
    SetDeadAfter {
        /// The timeout of the controller.
        dead_after: Duration,
    },
    /// Raises the minimum of in-sync replicas to what the configuration asks for (rule S5). Rejected unless the
    /// minimum is lower, and the in-sync set has enough members.
    RaiseMinInSync {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
    },
    /// Raises the minimum of in-sync replicas to the size of the in-sync set (rule S5). Rejected unless `min_in_sync` is
    /// configured, the set is too small for that value, and no replica is being moved.
    RaiseMinInSyncPartly {
        /// The partition.
        partition: PartitionId,
        /// Version of the partition's record.
        version: PartitionVersion,
    },
}

/// A change of the in-sync set, proposed by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InSyncProposal {
    /// The partition.
    pub partition: PartitionId,
    /// Version of the partition's record.
    pub version: PartitionVersion,
    /// Epoch of the leader.
    pub epoch: Epoch,
    /// The leader.
    pub leader: NodeId,
    /// Incarnation of the leader's node. A leader never continues its epoch after a restart.
    pub leader_incarnation: Incarnation,
    /// The proposed in-sync set.
    pub in_sync: BTreeSet<NodeId>,
    /// Replicas that caught up, each with the incarnation of its node that did so.
    pub added: BTreeMap<NodeId, Incarnation>,
}

/// Status of a replica, as its node reported it during an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Incarnation of the node that sent the status.
    pub incarnation: Incarnation,
    /// Log position of the replica. `None` if the replica has no data or the node can't report positions.
    pub position: Option<Position>,
}

/// A node's description of itself, sent when it registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// Name of the node.
    pub node: NodeId,
    /// Id of the node's data directory.
    pub store: StoreId,
    /// Id of this run of the process. Registering twice in one run changes nothing.
    pub boot: BootId,
    /// True if the node may have lost acknowledged writes since its last run, because of an unclean stop
    /// without fsync or a damaged file.
    pub damaged: bool,
    /// Replicas that the node found damaged, at most [`DAMAGED_REPLICAS_MAX`]. They start again under a new
    /// uid. A node with more damaged replicas sets `damaged` and reports the remaining ones once it runs.
    pub replicas_damaged: BTreeMap<PartitionId, ReplicaUid>,
    /// Address for other nodes, as `host:port`.
    pub node_addr: String,
    /// Address for clients, as `host:port`.
    pub public_addr: String,
    /// Failure domain of the node.
    pub zone: Option<String>,
    /// Share of partitions relative to other nodes, 1 to 1,000.
    pub weight: u32,
    /// Whether the node may vote in the control plane.
    pub role: RaftRole,
    /// True if partitions may be placed on the node.
    pub holds_data: bool,
    /// True if the node can report the log positions of its replicas during an election.
    pub reports_position: bool,
    /// Software version that the node runs.
    pub software: String,
    /// Free-form key-value pairs set by the operator.
    pub metadata: BTreeMap<String, String>,
}

impl Registration {
    /// Creates the registration of a voter with weight 1 that holds data. `addrs` are the addresses for other
    /// nodes and for clients, in this order. No damage is reported, log positions are not supported, and all
    /// other fields are empty.
    #[must_use]
    pub fn new(node: NodeId, store: StoreId, boot: BootId, addrs: [String; 2]) -> Self {
        let [node_addr, public_addr] = addrs;
        Self {
            node,
            store,
            boot,
            damaged: false,
            replicas_damaged: BTreeMap::new(),
            node_addr,
            public_addr,
            zone: None,
            weight: 1,
            role: RaftRole::Voter,
            holds_data: true,
            reports_position: false,
            software: String::new(),
            metadata: BTreeMap::new(),
        }
    }

    /// Checks the registration against the limits. The node checks before it sends the registration, the
    /// controller before it proposes the command, and the state machine when it applies the command.
    pub fn check(&self) -> Result<(), InvalidReason> {
        if self.replicas_damaged.len() > DAMAGED_REPLICAS_MAX {
            return Err(InvalidReason::TooManyDamaged);
        }
        check_limits(&node_of(self, Incarnation(0), Liveness::Joining))
    }
}

/// Checks the fields of a node's record that have limits.
pub(super) fn check_limits(node: &Node) -> Result<(), InvalidReason> {
    // The texts are shown in terminals, which would execute control characters.
    let fits = |text: &String| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
    if ![&node.node_addr, &node.public_addr].into_iter().all(|addr| !addr.is_empty() && fits(addr)) {
        return Err(InvalidReason::Address);
    }
    if !(1..=WEIGHT_MAX).contains(&node.weight) {
        return Err(InvalidReason::Weight);
    }
    let metadata_fits = node.metadata.len() <= METADATA_ENTRIES_MAX
        && node.metadata.iter().all(|(key, value)| fits(key) && fits(value));
    if !node.zone.iter().all(fits) || !metadata_fits || !fits(&node.software) {
        return Err(InvalidReason::Metadata);
    }
    Ok(())
}

/// A change of one node's liveness, found by the failure detector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivenessChange {
    /// The node.
    pub node: NodeId,
    /// Incarnation that the change is about. The change is ignored if the node has registered again since.
    pub incarnation: Incarnation,
    /// The new liveness.
    pub liveness: Liveness,
}

/// Result of a command that was accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The state changed.
    Changed,
    /// The state already was as requested.
    Unchanged,
    /// The node is registered.
    Registered {
        /// Incarnation of the node from now on.
        incarnation: Incarnation,
    },
}

pub(super) type CommandResult = Result<Applied, Rejected>;

/// A command was rejected. The state didn't change, except as described for the variant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Rejected {
    /// A cluster with another id already exists.
    #[error("a cluster already exists, with id {cluster}; join it instead")]
    AlreadyFormed {
        /// Id of the existing cluster.
        cluster: ClusterId,
    },
    /// The in-sync set would fall below its minimum. For a proposal of a leader, the record gets a new
    /// version, so that a repeated proposal can't succeed later.
    #[error(
        "{partition} would have fewer than {min_in_sync} in-sync replicas; add a node or wait until more are in sync, or lower `min_in_sync` with PUT /v1/cluster/min_in_sync"
    )]
    BelowMinInSync {
        /// The partition.
        partition: PartitionId,
        /// Minimum number of in-sync replicas.
        min_in_sync: u32,
    },
    /// The node still holds replicas. Drain it first, or force the removal.
    #[error(
        "{node} still holds {}; drain it first, or force the removal",
        crate::text::counted(replicas, "replica")
    )]
    HoldsReplicas {
        /// The node.
        node: NodeId,
        /// Number of replicas.
        replicas: u32,
    },
    /// The input exceeds a limit or violates a rule of the configuration.
    #[error("invalid input: {reason}")]
    Invalid {
        /// The limit or rule.
        reason: InvalidReason,
    },
    /// A live node with another data directory uses this node id.
    #[error(
        "node id {node} is in use by {node_addr} (alive); use another node id and a new data directory, or stop that node if this one replaces it"
    )]
    NodeIdInUse {
        /// The node id.
        node: NodeId,
        /// Address of the node that uses the id.
        node_addr: String,
    },
    /// The replica can't lead, because it is not in sync, is tainted, or is on a node that is down. If it was
    /// the target of a leadership handover, the handover is cancelled, so that the stopped leader resumes.
    #[error(
        "{node} cannot lead {partition}: it must be alive, and have an in-sync, untainted replica or accept new replicas; choose another node, or retry later"
    )]
    NotElectable {
        /// The partition.
        partition: PartitionId,
        /// The node.
        node: NodeId,
    },
    /// The cluster has not formed yet. Retry later.
    #[error("the cluster has not formed yet; retry when enough nodes have started")]
    NotFormed,
    /// No replica except the leader can lead. The record gets a new version, so that the stopped leader
    /// resumes.
    #[error(
        "no other replica can lead {partition}: none is in sync, untainted and on a live node; retry later"
    )]
    NoSuccessor {
        /// The partition.
        partition: PartitionId,
    },
    /// The command doesn't apply to the partition's current state, for example because no move is in
    /// progress.
    #[error(
        "the command does not apply to the current state of {partition}; check that the command is still needed, and if the partition is moving or has no leader, retry later"
    )]
    OtherState {
        /// The partition.
        partition: PartitionId,
    },
    /// The proposed in-sync set doesn't match the partition's leader, epoch or replicas, or adds a node that isn't
    /// live. The record gets a new version, so that a repeated proposal can't succeed later.
    #[error(
        "the in-sync set proposed for {partition} does not match its leader, epoch or live replicas; read the topology again"
    )]
    ProposalRefused {
        /// The partition.
        partition: PartitionId,
    },
    /// The node has registered again since, so the command is about an earlier incarnation.
    #[error("{node} has restarted, and is now at incarnation {current}; read the topology again, and retry")]
    StaleIncarnation {
        /// The node.
        node: NodeId,
        /// Current incarnation of the node.
        current: Incarnation,
    },
    /// The partition's record has changed since. Read the topology again and decide anew.
    #[error(
        "{partition} has changed since it was read, and is now at version {current}; read the topology again, and retry"
    )]
    StaleVersion {
        /// The partition.
        partition: PartitionId,
        /// Current version of the record.
        current: PartitionVersion,
    },
    /// The cluster has no node with this name.
    #[error("unknown node {node}; use a node of the current topology")]
    UnknownNode {
        /// Id of the unknown node.
        node: NodeId,
    },
    /// The cluster has no partition with this number.
    #[error("{partition} does not exist; use a number that `clusterkit partition list` shows")]
    UnknownPartition {
        /// Number of the unknown partition.
        partition: PartitionId,
    },
    /// Some partitions have no complete copy on another live node.
    #[error(
        "{} partition(s) have no complete copy on another running node; start the nodes that are down and drain the node instead; if its disk is lost for good, see `clusterkit data-loss list`, and start a node with its id and an empty data directory if no replica is left",
        partitions.len()
    )]
    WouldLoseData {
        /// The partitions, at least one.
        partitions: Vec<PartitionId>,
    },
    /// No other node could take over the node's data.
    #[error(
        "{node} is the last node that holds data, so no other node could take over its data; add a node first, or stop this node instead"
    )]
    LastNode {
        /// The node.
        node: NodeId,
    },
    /// The node was drained. It can't rejoin until its drain is cancelled.
    #[error("{node} was drained and has left the cluster; `clusterkit node rejoin {node}` lets it in again")]
    HasLeft {
        /// The node.
        node: NodeId,
    },
    /// A change of roles, users, tokens or certificate authorities was refused.
    #[error(transparent)]
    Access(#[from] AccessRefusal),
    /// The other voters of the control plane have no majority without the node. Decided by the controller, before the
    /// command is written to the log.
    #[error(
        "the control plane needs the vote of {node}; retry, and if this persists, start the voters that are down, or add nodes that may vote"
    )]
    HoldsVote {
        /// The node.
        node: NodeId,
    },
    /// Without the node, fewer nodes would hold data than the configured `min_in_sync`. Decided by the controller, before the
    /// command is written to the log.
    #[error(
        "{node} must keep holding data, because too few other nodes do for a `min_in_sync` of {min_in_sync}; first add a node, cancel another drain, or lower `min_in_sync` with PUT /v1/cluster/min_in_sync"
    )]
    TooFewDataNodes {
        /// The node.
        node: NodeId,
        /// The configured minimum, limited to the replication factor.
        min_in_sync: u32,
    },
}

impl From<InvalidReason> for Rejected {
    fn from(reason: InvalidReason) -> Self {
        Self::Invalid { reason }
    }
}

/// Why an input is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidReason {
    /// An address is empty, too long, or has control characters.
    #[error("an address is malformed; use host:port, of at most 256 bytes and without control characters")]
    Address,
    /// The cluster name is empty or too long.
    #[error("the cluster name is empty or too long; use 1 to 64 bytes")]
    ClusterName,
    /// The first placement doesn't fit the cluster.
    #[error(
        "the first placement doesn't fit the cluster; list, for each partition, distinct members that hold data, at most as many as the replication factor"
    )]
    FirstTable,
    /// A new cluster has no members, too many, or the same node or store twice.
    #[error(
        "the members can't form a cluster; use 1 to 64 members with distinct node ids and data directories"
    )]
    Members,
    /// The minimum number of in-sync replicas is out of range.
    #[error("min_in_sync is out of range; use 1 to 15")]
    MinInSync,
    /// The zone, the software version or the metadata is too long or has control characters, or there are too many
    /// metadata entries.
    #[error(
        "the zone, software version or metadata is too long or has control characters; use at most 256 printable bytes per text, and at most 64 metadata entries"
    )]
    Metadata,
    /// The partition count is out of range.
    #[error("the partition count is out of range; use 1 to 16384")]
    PartitionCount,
    /// The replication factor is out of range.
    #[error("the replication factor is out of range; use 1 to 15")]
    ReplicationFactor,
    /// The node is not draining, so it can't leave.
    #[error("the node is not draining; check its state in the topology")]
    Stage,
    /// A registration lists too many damaged replicas.
    #[error("the registration lists too many damaged replicas; list at most {DAMAGED_REPLICAS_MAX}")]
    TooManyDamaged,
    /// The cluster already has the maximum number of nodes.
    #[error("the cluster already has the maximum of 1024 nodes; remove one first")]
    TooManyNodes,
    /// The weight is out of range.
    #[error("the weight is out of range; use 1 to 1000")]
    Weight,
}
