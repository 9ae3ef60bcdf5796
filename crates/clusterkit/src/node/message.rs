//! Messages between nodes: their kinds, their bodies, and how the receiver handles them.
//!
//! The body of a message is a `versioned` record with version [`MESSAGE_VERSION`]. Raft messages are types
//! of openraft, encoded in the same way. Messages between programs are passed on unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::access::{Access, AccessChange, TokenHash};
use clusterkit_core::control::{Applied, Command, InSyncProposal, Registration, Rejected};
use clusterkit_core::forming::Greeting;
use clusterkit_core::handoff::{Position, Report};
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::{
    Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, StoreId, TopologyVersion,
};
use clusterkit_core::topology::{Cluster, ReplicaMove};
use clusterkit_wire::versioned::{self, DecodeError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::coordinator::raft;
use crate::lease::CopyId;
use crate::security;

/// Format version of message bodies.
const MESSAGE_VERSION: u8 = 1;

/// Kinds of messages: one byte in the frame header.
pub(crate) mod kind {
    /// Greeting of a node that looks for its cluster: its identity, the nodes that it knows, and its vote.
    /// The response is the greeting of the receiver.
    pub(crate) const GREETING: u8 = 1;
    /// Request to join the cluster or to register again after a restart. Sent to any member, which forwards
    /// it to the controller once.
    pub(crate) const JOIN: u8 = 2;
    /// Heartbeat to the controller. The response says whether a majority backs the controller.
    pub(crate) const HEARTBEAT: u8 = 3;
    /// Progress of replicas, one way to the controller. Repeated until the partition's record reflects it.
    pub(crate) const REPORTS: u8 = 4;
    /// Request of an operator or a leader to change the cluster. Sent to any member, which forwards it to
    /// the controller once.
    pub(crate) const PROPOSE: u8 = 5;
    /// Asks whether the receiver has adopted a version of a partition's record. Sent by a node that is
    /// about to copy data. The response comes once the version is adopted; without it, there is no
    /// response.
    pub(crate) const ADOPTED: u8 = 6;
    /// Announces to the controller that the sender stops now, so that no write waits for its replicas.
    pub(crate) const STOPPED: u8 = 7;
    /// Asks for the log positions of the receiver's replicas, as of given versions of their records. Sent
    /// by the controller during an election.
    pub(crate) const POSITIONS: u8 = 8;
    /// Notice from the program of one node to that of another, one way. The programs define the body.
    pub(crate) const NOTICE: u8 = 9;
    /// Request from the program of one node to that of another. The programs define the body and the
    /// response.
    pub(crate) const REQUEST: u8 = 10;
    /// Asks any member whether the sender's run is still part of the cluster. The body is a heartbeat, but
    /// doesn't count as one. Only the controller answers, unless the run has left.
    pub(crate) const RUN_STATUS: u8 = 11;
    /// Announces to the controller that the sender is about to stop, so that other nodes take over its
    /// partitions.
    pub(crate) const STOPPING: u8 = 12;
    /// Asks whether the receiver serves all partitions that it leads. Sent by a starting node, without a
    /// body. Answered immediately.
    pub(crate) const SERVING: u8 = 13;
    /// Tells the leader of a partition that the sender begins to copy it, or has copied it. The response says
    /// whether the copy counts.
    pub(crate) const COPY: u8 = 14;
    /// Asks for the generation of the CA that the receiver uses, without a body. Sent during a rotation.
    pub(crate) const AUTHORITY: u8 = 15;
    /// Raft: AppendEntries.
    pub(crate) const RAFT_APPEND: u8 = 16;
    /// Raft: RequestVote.
    pub(crate) const RAFT_VOTE: u8 = 17;
    /// Raft: PreVote, the same request as RequestVote but without side effects.
    pub(crate) const RAFT_PRE_VOTE: u8 = 18;
    /// Raft: InstallSnapshot, with the whole snapshot.
    pub(crate) const RAFT_SNAPSHOT: u8 = 19;
    /// Raft: TimeoutNow. The leader steps down and asks the receiver to start an election immediately.
    pub(crate) const RAFT_TRANSFER: u8 = 20;
    /// Asks the controller for the version of the cluster's users and tokens, without a body. Sent before a node
    /// refuses a token that it doesn't know.
    pub(crate) const ACCESS_VERSION: u8 = 21;
    /// Asks a voter for its wall clock, without a body. The response is in milliseconds since 1970.
    pub(crate) const WALL_CLOCK: u8 = 22;
    /// Asks the controller how often it expects heartbeats, without a body. The response is a duration.
    pub(crate) const HEARTBEAT_INTERVAL: u8 = 23;
    /// Asks any member which tokens are valid. The body is a version of the cluster's users and tokens. The response is
    /// `None` unless the receiver knows a later version.
    pub(crate) const VALID_TOKENS: u8 = 24;
    /// Asks whether the receiver keeps running, without a body. The response is the version of its topology, or `None`
    /// if it is starting or stopping.
    pub(crate) const RUNNING: u8 = 25;
    /// Asks the controller for the version of its topology, without a body. Other nodes respond with `None`.
    pub(crate) const TOPOLOGY_VERSION: u8 = 26;
}

/// Codes of error responses.
pub(crate) mod code {
    /// The receiver isn't ready for this kind of message. The sender tries again.
    pub(crate) const NOT_READY: u8 = 1;
    /// The body can't be decoded.
    pub(crate) const MALFORMED: u8 = 2;
    /// The program of the receiver handles no messages.
    pub(crate) const NO_HANDLER: u8 = 3;
    /// The program of the receiver refused the request. The body is the reason.
    pub(crate) const REFUSED: u8 = 4;
}

/// Request of a node to join the cluster, or to register again after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Join {
    /// Registration of the node.
    pub(crate) registration: Registration,
    /// Name of the cluster that the node wants to join.
    pub(crate) cluster_name: String,
    /// Partition count in the node's settings, if set. Must match that of the cluster.
    pub(crate) partition_count: Option<u32>,
    /// Key hash in the node's settings, if set. Must match that of the cluster.
    pub(crate) key_hash: Option<KeyHash>,
    /// True if the request has already been forwarded. It isn't forwarded again.
    pub(crate) forwarded: bool,
    /// True if the node was drained and asks whether it may rejoin. It may not if its record has been
    /// deleted.
    pub(crate) is_rejoin: bool,
}

/// Response to [`Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinResponse {
    /// The node is registered. The controller adds it to the control plane as a learner.
    Joined {
        /// Cluster that the node has joined.
        cluster: Cluster,
        /// Incarnation of this run of the node.
        incarnation: Incarnation,
    },
    /// The node was refused. Nothing changed, and a retry doesn't help.
    Refused(JoinRefusal),
    /// The controller isn't known or didn't answer. Try again.
    TryAgain,
}

/// Reason why a node may not join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum JoinRefusal {
    /// The control plane refused the registration.
    #[error("{0}")]
    Rejected(Rejected),
    /// The cluster has another name than the node expects.
    #[error("the cluster is named {found:?}, not {wanted:?}; change the node's cluster name or its seeds")]
    OtherName {
        /// Name of the cluster.
        found: String,
        /// Name in the node's settings.
        wanted: String,
    },
    /// The cluster has another number of partitions than the node expects.
    #[error("the cluster has {found} partitions, which is fixed; remove the setting of {wanted} partitions")]
    OtherPartitionCount {
        /// Partition count of the cluster.
        found: u32,
        /// Partition count in the node's settings.
        wanted: u32,
    },
    /// The cluster has another key hash than the node expects.
    #[error(
        "the cluster has the key hash {found}, which is fixed; remove the setting of the key hash {wanted}"
    )]
    OtherKeyHash {
        /// Key hash of the cluster.
        found: KeyHash,
        /// Key hash in the node's settings.
        wanted: KeyHash,
    },
    /// The address of the node is link-local, unspecified or for multicast.
    #[error("other nodes can't use the address {addr}; advertise another one")]
    Address {
        /// The address for other nodes.
        addr: String,
    },
    /// The controller connected to the address of the node, but didn't reach the node there. The node keeps asking until its join timeout.
    #[error("the controller can't reach this node at {addr}; open that port, or advertise another address")]
    Unreachable {
        /// The address for other nodes.
        addr: String,
    },
}

/// Request of a node without a certificate for the CA of the cluster.
#[derive(Serialize, Deserialize)]
pub(crate) struct EnrolRequest {
    /// The text of a join token.
    pub(crate) token: String,
    pub(crate) node: NodeId,
    pub(crate) store: StoreId,
}

/// Response to [`EnrolRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum EnrolResponse {
    /// The token is valid.
    Accepted(Arc<Access>),
    /// The token is unknown, has expired, or was used by another node.
    Refused,
    /// There is no controller. Try again.
    TryAgain,
}

/// Response to [`Heartbeat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatResponse {
    /// True if the receiver leads the control plane and a majority has answered it recently.
    pub(crate) in_charge: bool,
    /// Status of the sender's run, according to the receiver's topology.
    pub(crate) run_status: RunStatus,
    /// How long no other node is made leader of the partitions that the sender leads, counted from when the
    /// heartbeat was sent. `None` if nothing is promised. Valid only once the sender has adopted `version`.
    pub(crate) support: Option<Duration>,
    /// Topology version of the receiver.
    pub(crate) version: TopologyVersion,
}

/// State of a run of a node, according to a topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RunStatus {
    /// The run is the latest one that has registered.
    Known,
    /// The node is drained and has left, and the control plane no longer needs its vote. Final until the
    /// node registers again.
    Left,
    /// The record of the node was removed.
    Removed,
    /// Another run, or another data directory, has registered under the same node id since.
    Replaced,
}

/// Heartbeat of a node. Also used to announce that the node stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// How long the node's heartbeats have been unanswered.
    pub(crate) unanswered: Duration,
}

/// Request to change the cluster. The controller checks it before it is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Propose {
    #[serde(with = "ChangeRequest")]
    pub(crate) request: Command,
    /// True if the request has already been forwarded. It isn't forwarded again.
    pub(crate) forwarded: bool,
}

/// The commands that a node may request from the controller, and their encoding in [`Propose`]. Other
/// commands can't be encoded or decoded there.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Command")]
#[non_exhaustive]
enum ChangeRequest {
    Drain { node: NodeId },
    CancelDrain { node: NodeId },
    RemoveNode { node: NodeId, force: bool },
    SetReplicationFactor { replication_factor: u32 },
    SetInSync(InSyncProposal),
    Handoff { partition: PartitionId, version: PartitionVersion, epoch: Epoch, from: NodeId, log_end: u64 },
    Resign { partition: PartitionId, version: PartitionVersion, epoch: Epoch, node: NodeId },
    StartMove { partition: PartitionId, version: PartitionVersion, movement: ReplicaMove },
    BeginTransfer { partition: PartitionId, version: PartitionVersion, target: NodeId },
    SetMinInSync { min_in_sync: Option<u32> },
    AcceptLoss { partitions: BTreeMap<PartitionId, PartitionVersion> },
    DismissLoss { partitions: BTreeSet<PartitionId> },
    ChangeAccess { change: AccessChange, by: Option<TokenHash> },
}

/// Log positions of a node's replicas, reported during an election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Positions {
    /// Run of the node that reports the positions.
    pub(crate) incarnation: Incarnation,
    /// Positions by partition. `None` if the replica is empty or its position unknown. Partitions are
    /// missing if their position wasn't available in time.
    pub(crate) positions: BTreeMap<PartitionId, Option<Position>>,
}

/// Response to [`Propose`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposeResponse {
    /// The change was written and applied, with this result.
    Done(Result<Applied, Rejected>),
    /// The controller isn't known, or the request didn't reach it. Nothing was written; try again.
    NoController,
    /// It is unknown whether the change was written. Check the topology before trying again.
    Unknown,
}

/// Asks whether a node has adopted a version of a partition's record, so that every write that starts later
/// respects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdoptionRequest {
    pub(crate) partition: PartitionId,
    pub(crate) version: PartitionVersion,
}

/// Tells the leader of a partition about a copy that the sender makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyNotice {
    pub(crate) partition: PartitionId,
    pub(crate) copy: CopyId,
    /// False at the beginning of the copy, true at its end.
    pub(crate) is_complete: bool,
}

pub(crate) fn encode<T: Serialize>(body: &T) -> Bytes {
    Bytes::from(versioned::encode(MESSAGE_VERSION, body))
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    versioned::decode(body, MESSAGE_VERSION..=MESSAGE_VERSION)
}

/// Decodes `bytes` as every kind of message and record of a node, and as a certificate. Returns true if they are one of these.
pub fn decode_for_fuzzing(bytes: &[u8]) -> bool {
    let mut is_decoded = raft::decode_for_fuzzing(bytes);
    macro_rules! decode_as {
        ($($body:ty),+) => { $(is_decoded |= decode::<$body>(bytes).is_ok();)+ };
    }
    decode_as!(
        Greeting,
        Join,
        JoinResponse,
        EnrolRequest,
        EnrolResponse,
        Heartbeat,
        HeartbeatResponse,
        Propose
    );
    decode_as!(ProposeResponse, AdoptionRequest, CopyNotice, Vec<Report>, Vec<Command>, Access);
    decode_as!(Positions, Vec<(PartitionId, PartitionVersion)>, Option<security::ValidTokens>);
    is_decoded | security::node_of(&bytes.into(), "").is_some() | security::key_pin(bytes).is_some()
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use clusterkit_core::control::InvalidReason;
    use clusterkit_core::forming::{Candidate, Greeting, MembershipClaim, Vote};
    use clusterkit_core::handoff::{Report, ReportKind, Stage};
    use clusterkit_core::id::{BootId, ClusterId, ReplicaUid};
    use clusterkit_core::topology::{ClusterConfig, RaftRole};

    use super::*;
    use crate::golden;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn record<T: Serialize + DeserializeOwned + PartialEq + Debug>(body: &T) -> Vec<u8> {
        let bytes = encode(body);
        assert_eq!(decode::<T>(&bytes).as_ref(), Ok(body));
        bytes.to_vec()
    }

    fn join() -> Join {
        let registration = Registration {
            node: node("node-1"),
            store: StoreId(0x1122_3344_5566_7788),
            boot: BootId(7),
            damaged: false,
            replicas_damaged: BTreeMap::from([(PartitionId(5), ReplicaUid(8))]),
            node_addr: "10.0.0.1:7000".to_owned(),
            public_addr: "10.0.0.1:8080".to_owned(),
            zone: Some("a".to_owned()),
            weight: 2,
            role: RaftRole::Voter,
            holds_data: true,
            reports_position: true,
            software: "0.1.0".to_owned(),
            metadata: BTreeMap::from([("rack".to_owned(), "r1".to_owned())]),
        };
        let cluster_name = "prod".to_owned();
        Join {
            registration,
            cluster_name,
            partition_count: Some(64),
            key_hash: Some(KeyHash::default()),
            forwarded: false,
            is_rejoin: false,
        }
    }

    fn join_answers() -> [JoinResponse; 5] {
        let config = ClusterConfig::default();
        let cluster = Cluster { id: ClusterId(0xabcd), name: "prod".to_owned(), config };
        let (found, wanted) = ("prod".to_owned(), "test".to_owned());
        let refused = JoinResponse::Refused;
        let node_addr = "10.0.0.1:7000".to_owned();
        [
            JoinResponse::Joined { cluster, incarnation: Incarnation(3) },
            refused(JoinRefusal::Rejected(Rejected::NodeIdInUse { node: node("node-1"), node_addr })),
            refused(JoinRefusal::OtherName { found, wanted }),
            refused(JoinRefusal::OtherPartitionCount { found: 64, wanted: 32 }),
            JoinResponse::TryAgain,
        ]
    }

    fn greetings() -> [Greeting; 2] {
        let candidate = |name: &str, store| Candidate {
            node: node(name),
            store: StoreId(store),
            node_addr: format!("{name}:7000"),
        };
        let members = vec![candidate("node-1", 1), candidate("node-2", 2)];
        let formed = Greeting {
            candidate: candidate("node-1", 1),
            cluster_name: "prod".to_owned(),
            expect: Some(2),
            known: vec![candidate("node-2", 2)],
            vote: Some(Vote { round: 4, members }),
            formed: Some(ClusterId(0xabcd)),
            claim: Some(MembershipClaim { nodes: vec![node("node-3")], has_majority: true }),
        };
        let joining = Greeting {
            expect: None,
            known: Vec::new(),
            vote: None,
            formed: None,
            claim: None,
            ..formed.clone()
        };
        [formed, joining]
    }

    fn proposals() -> [Propose; 10] {
        let (partition, version, epoch) = (PartitionId(5), PartitionVersion(9), Epoch(3));
        let proposal = InSyncProposal {
            partition,
            version,
            epoch,
            leader: node("node-1"),
            leader_incarnation: Incarnation(4),
            in_sync: BTreeSet::from([node("node-1"), node("node-2")]),
            added: BTreeMap::from([(node("node-2"), Incarnation(1))]),
        };
        let requests = [
            Command::Drain { node: node("node-1") },
            Command::CancelDrain { node: node("node-1") },
            Command::RemoveNode { node: node("node-1"), force: true },
            Command::SetReplicationFactor { replication_factor: 5 },
            Command::SetInSync(proposal),
            Command::Handoff { partition, version, epoch, from: node("node-1"), log_end: 77 },
            Command::Resign { partition, version, epoch, node: node("node-1") },
            Command::SetMinInSync { min_in_sync: Some(2) },
            Command::AcceptLoss { partitions: BTreeMap::from([(partition, version)]) },
            Command::DismissLoss { partitions: BTreeSet::from([partition]) },
        ];
        requests.map(|request| Propose { request, forwarded: true })
    }

    fn propose_answers() -> [ProposeResponse; 4] {
        let reason = InvalidReason::ReplicationFactor;
        [
            ProposeResponse::Done(Ok(Applied::Changed)),
            ProposeResponse::Done(Err(Rejected::Invalid { reason })),
            ProposeResponse::NoController,
            ProposeResponse::Unknown,
        ]
    }

    fn run_statuses() -> [HeartbeatResponse; 4] {
        let run_statuses = [RunStatus::Known, RunStatus::Left, RunStatus::Removed, RunStatus::Replaced];
        let (support, version) = (Some(Duration::from_millis(1_350)), TopologyVersion(12));
        run_statuses.map(|run_status| HeartbeatResponse { in_charge: true, run_status, support, version })
    }

    fn reports() -> Vec<Report> {
        let (epoch, version, uid) = (Epoch(3), PartitionVersion(9), ReplicaUid(8));
        let reason = "the disk is full".to_owned();
        let facts = [
            ReportKind::Activated { epoch },
            ReportKind::CaughtUp { uid, epoch, lapses: 2 },
            ReportKind::Declined { stage: Stage::Prepare, uid, epoch, version, reason },
            ReportKind::Overran { stage: Stage::CatchUp },
            ReportKind::OnTime,
            ReportKind::Sealed { epoch, version },
            ReportKind::Damaged { uid },
            ReportKind::Stalled { epoch },
        ];
        let report = |fact| Report {
            node: node("node-1"),
            incarnation: Incarnation(4),
            partition: PartitionId(5),
            fact,
        };
        facts.map(report).into()
    }

    fn named<T: Serialize + DeserializeOwned + PartialEq + Debug>(
        name: &'static str,
        bodies: &[T],
    ) -> Vec<(&'static str, Vec<u8>)> {
        bodies.iter().map(|body| (name, record(body))).collect()
    }

    /// During an upgrade, nodes of two releases exchange messages, so the encoding must not change.
    #[test]
    fn message_encoding_is_stable() {
        let (partition, version) = (PartitionId(5), PartitionVersion(9));
        let copy = CopyId { epoch: Epoch(3), uid: ReplicaUid(7), out_of_sync_count: 2 };
        let unanswered = Duration::from_millis(400);
        let beat = Heartbeat { node: node("node-1"), incarnation: Incarnation(4), unanswered };
        let position = Position { last_epoch: Epoch(3), log_end: 77, damaged: true };
        let positions = BTreeMap::from([(partition, Some(position)), (PartitionId(6), None)]);
        let records = [
            named("greeting", &greetings()),
            named("join", &[join()]),
            named("join-answer", &join_answers()),
            named("heartbeat", std::slice::from_ref(&beat)),
            named("heartbeat-answer", &run_statuses()),
            named("stopping", &[beat]),
            named("reports", &[reports()]),
            named("adopted", &[AdoptionRequest { partition, version }]),
            named("positions", &[BTreeMap::from([(partition, version)])]),
            named("positions-answer", &[Positions { incarnation: Incarnation(4), positions }]),
            named("propose", &proposals()),
            named("propose-answer", &propose_answers()),
            named("copy", &[CopyNotice { partition, copy, is_complete: true }]),
        ];
        golden::check("node/messages.hex", &records.concat());
    }

    #[test]
    fn messages_of_a_newer_version_are_refused() {
        let mut bytes = record(&join());
        bytes[0] = 2;
        let error = decode::<Join>(&bytes).unwrap_err();
        assert_eq!(error.to_string(), "unsupported record version 2 (supported: 1 to 1)");
    }
}
