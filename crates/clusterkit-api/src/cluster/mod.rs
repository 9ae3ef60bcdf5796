//! The JSON bodies of the routes about the cluster: nodes, partitions, status, events and administration.
//! The nodes and the clients share these types.
//!
//! These types know nothing of keys, queues and graphs: a program that embeds a node serves the same routes.
//!
//! New fields need `#[serde(default)]`, so that new clients can read the responses of older nodes.

#![allow(missing_docs, reason = "the names of fields without a comment describe them")]

mod convert;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[cfg(feature = "openapi")]
use utoipa::ToSchema;

/// The id and name of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Cluster {
    /// Cluster id: 16 hexadecimal digits.
    pub id: String,
    /// Cluster name, as configured by the operator.
    pub name: String,
}

/// How keys are mapped to partitions: everything that a client needs to route requests itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct HashConfig {
    /// Hash algorithm: `crc16-slots`, `fnv1a32`, `md5-be32`, `sha256-be32` or `xxh3-64`.
    pub algorithm: String,
    /// Number of partitions. Fixed when the cluster forms.
    pub partition_count: u32,
    /// Number of hash slots, for `crc16-slots` only: partition = slot * partition_count / slot_count.
    pub slot_count: Option<u32>,
    /// True if only the text between the first `{` and the next `}` of a key is hashed.
    pub key_tags: bool,
    /// Sample keys with their partitions, for testing a client's hash function.
    pub samples: Vec<HashSample>,
}

/// A sample key and its partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct HashSample {
    pub key: String,
    pub partition: u32,
}

/// A node of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Node {
    pub id: String,
    /// Status of the node: `joining`, `alive`, `suspect`, `dead`, `leaving`, `left`, `stopping` or `stopped`.
    pub status: String,
    /// Address for connections from other nodes, as `host:port`.
    pub node_addr: String,
    /// Address for connections from clients, as `host:port`.
    pub public_addr: String,
    /// Failure domain of the node. Copies of a partition are spread over zones.
    pub zone: Option<String>,
    /// Relative weight of the node: a node with twice the weight gets twice as many partitions.
    pub weight: u32,
    /// Role in the control plane: `voter` or `learner`.
    pub role: String,
    /// True if partitions can be placed on the node.
    pub holds_data: bool,
    /// Number of times that the node has registered with the cluster.
    pub incarnation: u64,
    /// Id of the node's data directory: 16 hexadecimal digits.
    pub store: String,
    /// Software version that the node runs.
    pub software: String,
    /// Key-value pairs that the operator configured for the node.
    pub metadata: BTreeMap<String, String>,
}

/// A page of nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct NodePage {
    /// Items of the page, in order.
    pub items: Vec<Node>,
    /// Cursor of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// A partition with its replicas and its leader.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Partition {
    pub id: u32,
    /// Partition name, for example `partition-5`.
    pub name: String,
    /// Version of the partition's metadata. Grows with every change.
    pub version: u64,
    /// Fencing epoch. Grows with every change of the leader.
    pub epoch: u64,
    /// How the current epoch began: `first`, `handover`, `membership`, `position` or `unclean`.
    pub origin: String,
    /// Node that leads the partition and accepts writes. Null while there is no leader.
    pub leader: Option<String>,
    /// Replicas of the partition, oldest placement first.
    pub replicas: Vec<Replica>,
    /// Nodes of the in-sync set. All of them must have a record before it is committed.
    pub in_sync: Vec<String>,
    /// Minimum number of in-sync replicas that a write needs.
    pub min_in_sync: u32,
    /// Node that the leader is handing the partition over to. Null if there is no handover.
    pub transfer: Option<String>,
    /// Replica move in progress. Null if no replica moves.
    pub movement: Option<Movement>,
    /// Hook that has passed its deadline. Null if all hooks are on time.
    pub overrun: Option<Hook>,
    /// Health of the partition: `ok`, `under_replicated`, `below_min_in_sync` or `leaderless`.
    pub health: String,
}

/// A page of partitions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct PartitionPage {
    /// Items of the page, in order.
    pub items: Vec<Partition>,
    /// Cursor of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// A replica of a partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Replica {
    pub node: String,
    /// Id of this placement. A replica that is removed and added again gets a new id.
    pub uid: u64,
    /// Number of times that the replica dropped out of the in-sync set, or died or restarted while not in
    /// sync.
    pub lapses: u64,
}

/// A replica move in progress.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Movement {
    /// Node that gives its replica up. Null if a replica is only added.
    pub source: Option<String>,
    /// Node that gets the new replica.
    pub target: String,
    /// Hook that the move is waiting for. Null while the partition has no leader.
    pub awaits: Option<Hook>,
}

/// A hook of the program that embeds a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Hook {
    /// Node that runs the hook.
    pub node: String,
    /// Stage of the hook: `prepare`, `catch_up`, `seal`, `activate` or `release`.
    pub stage: String,
}

/// A partition with details about its state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct PartitionDetail {
    #[serde(flatten)]
    pub record: Partition,
    /// In-sync replicas that may have lost acknowledged writes and therefore can't lead.
    pub tainted: Vec<String>,
    /// Last epoch whose leader was elected although it may lack acknowledged writes. Null if there was
    /// none.
    pub unclean_epoch: Option<u64>,
    /// Latest epochs of the partition, oldest first, including the current one. At most 8.
    pub history: Vec<Epoch>,
    /// Hooks that the partition is waiting for.
    pub stages: Vec<Stage>,
    /// Reason why the current replica move hasn't finished. Null if no move is in progress.
    pub blocked_by: Option<String>,
    /// Problems and running changes of the partition, one sentence each.
    pub reasons: Vec<String>,
}

/// An epoch of a partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Epoch {
    pub epoch: u64,
    /// Node that leads or led the partition in this epoch.
    pub leader: String,
    /// How the epoch began: `first`, `handover`, `membership`, `position` or `unclean`.
    pub origin: String,
    /// Time at which the answering node learned of the epoch, in RFC 3339 format. Null if the node no
    /// longer remembers.
    pub at: Option<String>,
}

/// A hook that a partition is waiting for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Stage {
    /// Node that runs the hook.
    pub node: String,
    /// Public address of the node that runs the hook. That node knows the details of the attempt.
    pub public_addr: Option<String>,
    /// Stage of the hook: `prepare`, `catch_up`, `seal`, `activate` or `release`. For hooks on other nodes,
    /// `catch_up` can also mean the preceding `prepare`.
    pub stage: String,
    /// True if the hook has passed its deadline.
    pub late: bool,
    /// Progress of the hook. Only known by the node that runs the hook; null on other nodes.
    pub attempt: Option<Attempt>,
}

/// Progress of a hook.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Attempt {
    /// Time at which the hook was first needed, in RFC 3339 format.
    pub since: String,
    /// Time at which the deadline passed, in RFC 3339 format. Null if it hasn't.
    pub late_since: Option<String>,
    /// True if the hook is running, false if it is waiting to be called.
    pub running: bool,
    /// Number of calls so far.
    pub calls: u32,
    /// Reason that the hook gave when it last refused or deferred.
    pub reason: Option<String>,
    /// Bytes copied so far, if the hook reports them.
    pub bytes: Option<u64>,
    /// Total bytes to copy, if the hook reports them.
    pub bytes_total: Option<u64>,
    /// Number of writes that have to finish before the hook is called.
    pub permits: usize,
    /// Start of the oldest write that has to finish, in RFC 3339 format.
    pub permits_since: Option<String>,
}

/// Nodes, partitions and hash configuration of a cluster, at one version.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Topology {
    /// Id and name of the cluster. Null before the cluster has formed.
    pub cluster: Option<Cluster>,
    /// Version of the topology. Grows with every change.
    pub version: u64,
    /// Version of the routes, also used as `ETag`. Grows only when leaders, replicas, addresses or the configuration change.
    pub route_version: u64,
    /// Number of replicas of each partition, leader included. Null before the cluster has formed.
    pub replication_factor: Option<u32>,
    /// How keys are mapped to partitions. Null before the cluster has formed.
    pub hash_config: Option<HashConfig>,
    /// All registered nodes, sorted by id.
    pub nodes: Vec<Node>,
    /// All partitions. The index in the list is the number of the partition.
    pub partitions: Vec<Partition>,
}

/// Partition of a key, with its leader and its replicas.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Route {
    /// The key. Null if it isn't valid UTF-8.
    pub key: Option<String>,
    /// The key in hexadecimal digits.
    pub key_hex: String,
    /// Hash slot of the key. Null unless the cluster uses `crc16-slots`.
    pub slot: Option<u32>,
    pub partition: u32,
    /// Name of the partition, for example `partition-5`.
    pub name: String,
    /// Fencing epoch of the leader. Clients should send it with requests to the leader.
    pub epoch: u64,
    /// Node that accepts writes. Null during an election.
    pub leader: Option<RouteNode>,
    /// Nodes that hold a replica, the leader first.
    pub replicas: Vec<RouteNode>,
}

/// A node that can serve requests for a partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct RouteNode {
    pub id: String,
    /// Address for connections from clients, as `host:port`.
    pub public_addr: String,
    pub status: String,
}

/// Health of the cluster, as seen by the node that answers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Health {
    /// Overall health: `healthy`, `degraded` or `unavailable`.
    pub state: String,
    /// Health and its reasons in one sentence.
    pub sentence: String,
    /// Reasons why the cluster isn't healthy, most severe first.
    pub reasons: Vec<Reason>,
}

/// A reason why the cluster isn't healthy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Reason {
    /// Machine-readable reason, for example `node_down`.
    pub code: String,
    /// Severity: `degraded` or `unavailable`.
    pub severity: String,
    /// Human-readable description of the reason.
    pub message: String,
}

/// Status of the cluster, as seen by one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Status {
    /// Id of the node that answers.
    pub node: String,
    /// True if the node is a working member of the cluster.
    pub ready: bool,
    /// How long the node has served this interface, in seconds, for example `30s`.
    pub uptime: String,
    /// Id and name of the cluster. Null before the cluster has formed.
    pub cluster: Option<Cluster>,
    /// Version of the topology that the node has applied.
    pub version: u64,
    /// Version of the routes that the node has applied.
    pub route_version: u64,
    pub health: Health,
    pub control_plane: ControlPlane,
    pub partitions: PartitionCounts,
    /// Number of replica moves in progress.
    pub moves: u32,
    /// Replica moves in progress, sorted by partition. At most 100.
    pub movements: Vec<Move>,
    /// Hooks that have passed their deadline, sorted by partition. At most 100.
    pub overruns: Vec<Overrun>,
    /// Variance of the number of replicas per node. 0 if all nodes hold equally many.
    pub variance: f64,
    /// All registered nodes.
    pub nodes: Vec<NodeStatus>,
}

/// Status of the control plane, as seen by one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct ControlPlane {
    /// State of the node in the control plane's Raft group: `leader`, `follower`, `candidate`, `learner`,
    /// `starting` or `shutdown`.
    pub state: String,
    pub term: u64,
    /// Node that is the controller. Null if none is known.
    pub controller: Option<String>,
    /// Nodes that vote in the control plane.
    pub voters: Vec<String>,
    /// Nodes that replicate the control plane's log without voting.
    pub learners: Vec<String>,
    pub log_index_last: u64,
    pub index_committed: u64,
    pub index_applied: u64,
}

/// Number of partitions by health.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct PartitionCounts {
    pub total: u32,
    /// Partitions that have a leader and all configured in-sync replicas on live nodes.
    pub ok: u32,
    /// Partitions that have a leader but fewer in-sync copies than configured.
    pub under_replicated: u32,
    /// Partitions that have a leader but too few in-sync copies for writes.
    pub below_min_in_sync: u32,
    /// Partitions without a leader.
    pub leaderless: u32,
}

/// Status of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct NodeStatus {
    pub id: String,
    /// Status of the node: `joining`, `alive`, `suspect`, `dead`, `leaving`, `left`, `stopping` or
    /// `stopped`.
    pub status: String,
    pub public_addr: String,
    pub node_addr: String,
    pub zone: Option<String>,
    pub weight: u32,
    pub holds_data: bool,
    /// True if the node is the controller.
    pub is_controller: bool,
    /// Role of the node in the control plane: `voter`, `learner` or `none`.
    pub raft: String,
    /// Number of partitions that the node holds a replica of.
    pub replicas: u32,
    /// Number of partitions that the node leads.
    pub leaders: u32,
    /// Reason why a draining node can't leave yet, and how to resolve it. Null if nothing prevents the node from leaving.
    pub waits_for: Option<String>,
    pub incarnation: u64,
    pub software: String,
}

/// A replica move in progress.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Move {
    pub partition: u32,
    #[serde(flatten)]
    pub movement: Movement,
}

/// A hook that has passed its deadline.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Overrun {
    pub partition: u32,
    #[serde(flatten)]
    pub hook: Hook,
}

/// A list of events.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct EventList {
    /// Events, oldest first.
    pub items: Vec<Event>,
}

/// An event of the cluster. Fields that don't apply to the kind of event are omitted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Event {
    /// Id of the event: the topology version that caused the event, and the event's number within the
    /// version.
    pub id: String,
    /// Kind of the event, for example `leader_elected`.
    pub kind: String,
    /// Time at which the answering node learned of the event, in RFC 3339 format.
    pub at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// Node that leads the partition, or led it until this event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// How the epoch began: `first`, `handover`, `membership`, `position` or `unclean`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// Previous leader of the partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_sync: Option<Vec<String>>,
    /// Node from which the replica moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Node to which the replica moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// True if the move succeeded, false if it was given up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arrived: Option<bool>,
    /// Stage of the overdue hook, or of the hook that the move is waiting for: `prepare`, `catch_up`,
    /// `seal`, `activate` or `release`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
}

/// Notice in an event stream that events were dropped. The client should read the topology again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsLost {
    /// Always `lost`.
    pub kind: String,
    /// Minimum number of dropped events. Null if they are too old to be counted.
    pub count: Option<u64>,
}

/// Result of the check whether a node can be stopped safely.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct StopCheck {
    pub node: String,
    /// True if the node can be stopped without consequences.
    pub safe: bool,
    /// Partitions that accept writes now and couldn't without the node.
    pub partitions_losing_quorum: Vec<u32>,
    /// Partitions that no replica could lead without the node.
    pub partitions_leaderless: Vec<u32>,
    /// Partitions whose replica on the node is catching up and would have to start again.
    pub partitions_catching_up: Vec<u32>,
    /// Partitions that the node is handing over to another node.
    pub partitions_handing_over: Vec<u32>,
    /// True if the remaining voters would have no majority in the control plane.
    pub control_plane_quorum_lost: bool,
    /// Reasons against stopping the node.
    pub reasons: Vec<StopReason>,
}

/// A reason against stopping a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct StopReason {
    /// Machine-readable reason.
    pub code: String,
    /// Human-readable description of the reason.
    pub message: String,
}

/// Plan of a drain.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct DrainPlan {
    pub node: String,
    /// Replicas that would move to another node.
    pub moves: Vec<PlannedMove>,
    /// Partitions that another replica would lead first.
    pub leads: Vec<PlannedMove>,
    /// Partitions that would lose the node's replica without a replacement, because there are fewer nodes
    /// than replicas.
    pub drops: Vec<u32>,
    /// True if the node would be drained completely and could leave the cluster.
    pub leaves: bool,
}

/// A partition and the node that would take over the replica or the leadership.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct PlannedMove {
    pub partition: u32,
    pub target: String,
}

/// Partitions with missing or lost data.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct DataLoss {
    pub partitions: Vec<PartitionLoss>,
}

/// A partition that waits for missing replicas or has lost data.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct PartitionLoss {
    /// Number of the partition.
    pub partition: u32,
    /// `waiting`: the partition waits for a missing replica. `accepted`: an operator accepted the loss and
    /// a leader is about to be elected. `suffered`: acknowledged writes were lost. `dismissed`: the same,
    /// and the health warning was cleared.
    pub state: String,
    /// Missing replicas with all acknowledged writes. One of them is enough to restore the partition.
    pub copies: Vec<MissingCopy>,
    /// Live nodes whose replica lacks acknowledged writes.
    pub incomplete: Vec<String>,
    /// Epoch that began without the lost writes.
    pub epoch: Option<u64>,
}

/// A replica that has every acknowledged write, but whose node or disk is missing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct MissingCopy {
    /// Node that held the replica.
    pub node: String,
    /// Id of the data directory with the replica, as in the directory's file `identity`.
    pub store: String,
    /// True if the node has since run with another data directory.
    pub exchanged: bool,
}

/// Result of a change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Changed {
    /// True if the request changed anything, false if the cluster was already in the requested state.
    pub changed: bool,
}

/// Number of replicas of every partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReplicationFactor {
    /// Number of replicas, leader included, 1 to 15.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 15))]
    pub replication_factor: u32,
}

/// Minimum number of in-sync replicas that a write needs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MinInSync {
    /// Number of replicas, leader included, 1 to 15. Null for half of the replicas, rounded up.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 15))]
    pub min_in_sync: Option<u32>,
}

/// Options for removing a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Remove {
    /// Removes the node even if it still holds replicas. Refused if a partition would lose its last
    /// complete replica.
    #[serde(default)]
    pub force: bool,
}

/// Target of a partition move.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PartitionMove {
    /// Id of the node that becomes the leader. To keep the balance, the node gives another partition away.
    pub to: String,
    /// Numbers of partitions that the node must not give away in exchange, for example because they are
    /// moved there together.
    #[serde(default)]
    pub keep: Vec<u32>,
}

/// A list of partitions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Partitions {
    /// Numbers of the partitions.
    pub partitions: Vec<u32>,
}
