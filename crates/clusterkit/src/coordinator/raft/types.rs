//! Type parameters of openraft.

use std::fmt;

use bytes::Bytes;
use clusterkit_core::control::{Applied, Command, Rejected};
use clusterkit_core::limits::ENTRY_BYTES_MAX;
use clusterkit_core::topology::Node;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// The Raft group. Members are identified by their store id, so a node that lost its disk is a new
    /// voter.
    pub(crate) TypeConfig:
        D = CommandBatch,
        R = BatchOutcome,
        NodeId = u64,
        Node = RaftNode,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, super::state_machine::StateMachine>;
pub(crate) type RaftEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// Member of the group, as stored in membership entries. The address is from the time when the member was
/// added; the address book has the current one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftNode {
    /// Id of the node.
    pub(crate) node: String,
    /// Address of the node at the time when it was added.
    pub(crate) addr: String,
}

impl From<&Node> for RaftNode {
    fn from(node: &Node) -> Self {
        Self { node: node.id.to_string(), addr: node.node_addr.clone() }
    }
}

/// Request for a vote or a pre-vote, as it is sent between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoteMessage {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// True if the leader has handed over or is dead, so that the voter needn't wait for the end of its lease.
    pub(super) overrides_lease: bool,
}

impl From<VoteRequest> for VoteMessage {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest) -> Self {
        Self { vote, last_log_id, overrides_lease: leadership_transfer_from.is_some() }
    }
}

/// Response to an append message, as it is sent between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendResponse {
    /// All entries of the message are durable.
    Success,
    /// The entries up to this one are durable.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry that precedes those of the message.
    Conflict,
    /// The follower has this vote, which is higher than the sender's.
    HigherVote(Vote),
}

/// Returns the id of the last entry that a follower has once it has stored all of `request`.
pub(super) fn last_log_id(request: &AppendRequest) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Format version of [`CommandBatch`].
const BATCH_VERSION: u8 = 1;

/// Commands that are applied together, in encoded form. So every release can read the log entry itself, and
/// can refuse commands of a newer version.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandBatch(Bytes);

impl CommandBatch {
    /// Encodes `commands`. Fails if they are too large for one log entry.
    pub(crate) fn new(commands: &[Command]) -> Result<Self, BatchTooLarge> {
        let bytes = clusterkit_wire::versioned::encode(BATCH_VERSION, commands);
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(BatchTooLarge { bytes: bytes.len() });
        }
        Ok(Self(bytes.into()))
    }

    pub(crate) fn commands(&self) -> Result<Vec<Command>, clusterkit_wire::versioned::DecodeError> {
        clusterkit_wire::versioned::decode(&self.0, BATCH_VERSION..=BATCH_VERSION)
    }
}

impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.commands() {
            Ok(commands) => commands.fmt(f),
            Err(error) => write!(f, "unreadable commands: {error}"),
        }
    }
}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.len())
    }
}

/// The commands are too large for one log entry, so they couldn't be sent to the other voters. Nothing
/// changed; propose fewer commands at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the commands need {bytes} bytes, but a log entry holds at most {ENTRY_BYTES_MAX}; report this as a bug"
)]
pub(crate) struct BatchTooLarge {
    pub(crate) bytes: usize,
}

/// Results of the commands of a batch, in the same order.
pub(crate) type BatchOutcome = Vec<Result<Applied, Rejected>>;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Write as _;

    use clusterkit_core::access::{AccessChange, Authority, Secret, Token, TokenHash, TokenPurpose, User};
    use clusterkit_core::control::{
        FirstTable, InSyncProposal, LivenessChange, MemberIndex, MemberStatus, Registration,
    };
    use clusterkit_core::handoff::{Position, Stage};
    use clusterkit_core::id::{
        BootId, ClusterId, Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid, StoreId,
    };
    use clusterkit_core::topology::{Cluster, ClusterConfig, LateHook, Liveness, RaftRole, ReplicaMove};

    use super::*;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn registration() -> Registration {
        Registration {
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
            reports_position: false,
            software: "0.1.0".to_owned(),
            metadata: BTreeMap::from([("rack".to_owned(), "r1".to_owned())]),
        }
    }

    /// Returns one command of each kind, so that every change of the encoding is noticed.
    fn every_command() -> Vec<Command> {
        let (partition, version, epoch) = (PartitionId(5), PartitionVersion(9), Epoch(3));
        let config = ClusterConfig::default();
        let cluster = Cluster { id: ClusterId(0xabcd), name: "prod".to_owned(), config };
        let table = FirstTable(vec![vec![MemberIndex(0), MemberIndex(300)], Vec::new()]);
        let movement = ReplicaMove { source: Some(node("a")), target: node("b") };
        let dead = LivenessChange { node: node("a"), incarnation: Incarnation(4), liveness: Liveness::Dead };
        let proposal = InSyncProposal {
            partition,
            version,
            epoch,
            leader: node("a"),
            leader_incarnation: Incarnation(4),
            in_sync: BTreeSet::from([node("a"), node("b")]),
            added: BTreeMap::from([(node("b"), Incarnation(1))]),
        };
        let overrun = LateHook { node: node("a"), stage: Stage::CatchUp };
        let incarnation = Incarnation(4);
        let position = Position { last_epoch: epoch, log_end: 77, damaged: true };
        let status = |position| MemberStatus { incarnation, position };
        let statuses = BTreeMap::from([(node("a"), status(Some(position))), (node("b"), status(None))]);
        vec![
            Command::FormCluster { cluster, members: vec![registration()], table },
            Command::RegisterNode { registration: registration(), replace: true },
            Command::SetLiveness { changes: vec![dead] },
            Command::Elect { partition, version, leader: node("a"), by_position: false },
            Command::ElectUnclean { partition, version, leader: node("a"), statuses },
            Command::SetInSync(proposal),
            Command::StartMove { partition, version, movement },
            Command::FinishMove { partition, version },
            Command::AbortMove { partition, version },
            Command::BeginTransfer { partition, version, target: node("b") },
            Command::CancelTransfer { partition, version },
            Command::Handoff { partition, version, epoch, from: node("a"), log_end: 77 },
            Command::DropReplica { partition, version, node: node("a") },
            Command::Drain { node: node("a") },
            Command::CancelDrain { node: node("a") },
            Command::Leave { node: node("a") },
            Command::RemoveNode { node: node("a"), force: true },
            Command::SetReplicationFactor { replication_factor: 5 },
            Command::Resign { partition, version, epoch, node: node("a") },
            Command::Revoke { partition, version, epoch },
            Command::Taint { partition, version, node: node("a"), incarnation },
            Command::ReplaceReplica { partition, version, node: node("a"), incarnation },
            Command::RecordLateHook { partition, version, overrun: Some(overrun) },
            Command::SetMinInSync { min_in_sync: Some(2) },
            Command::LowerMinInSync { partition, version },
            Command::AcceptLoss { partitions: BTreeMap::from([(partition, version)]) },
            Command::DismissLoss { partitions: BTreeSet::from([partition]) },
        ]
        .into_iter()
        .chain(
            every_access_change()
                .map(|change| Command::ChangeAccess { change, by: Some(TokenHash([8; 32])) }),
        )
        .chain([
            Command::SetDeadAfter { dead_after: std::time::Duration::from_millis(2_500) },
            Command::RaiseMinInSync { partition, version },
            Command::RaiseMinInSyncPartly { partition, version },
        ])
        .collect()
    }

    fn every_access_change() -> [AccessChange; 11] {
        let (name, hash, key) = (|| "a".to_owned(), TokenHash([7; 32]), || Secret(vec![9]));
        let token = |purpose| Token { purpose, created_at: 5, expires_at: Some(6) };
        let authority = Authority {
            generation: 1,
            name: name(),
            certificate: vec![1],
            cross_certificate: vec![2],
            key: key(),
            is_retired: false,
        };
        [
            AccessChange::AddAuthority {
                authority,
                founder: Some((hash, token(TokenPurpose::User(name())), key())),
            },
            AccessChange::RetireAuthorities { before: 2 },
            AccessChange::SetRole { name: name(), permissions: vec!["kv:a*:write".parse().unwrap()] },
            AccessChange::DeleteRole { name: name() },
            AccessChange::SetUser {
                name: name(),
                user: User { roles: BTreeSet::from([name()]), key: key() },
            },
            AccessChange::DeleteUser { name: name() },
            AccessChange::AddToken { hash, token: token(TokenPurpose::Join) },
            AccessChange::AddToken { hash, token: token(TokenPurpose::JoinOnce(None)) },
            AccessChange::AddToken { hash, token: token(TokenPurpose::JoinOnce(Some(StoreId(3)))) },
            AccessChange::RevokeToken { hash },
            AccessChange::UseJoinToken { hash, store: StoreId(3), now: 4 },
        ]
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    }

    /// Logs are read by later releases, so this encoding must stay readable. Add new commands at the end;
    /// to change a command, introduce a new version of the batch.
    #[test]
    fn command_encoding_is_stable() {
        let lines = every_command().iter().fold(String::new(), |mut text, command| {
            let batch = CommandBatch::new(std::slice::from_ref(command)).unwrap();
            assert_eq!(batch.commands().as_deref(), Ok(std::slice::from_ref(command)));
            writeln!(text, "{}", hex(&batch.0)).unwrap();
            text
        });
        if std::env::var_os("BLESS").is_some() {
            std::fs::write("src/coordinator/raft/commands.hex", &lines).unwrap();
        }
        assert_eq!(lines, include_str!("commands.hex"));
    }

    #[test]
    fn batches_of_a_newer_version_are_refused() {
        let batch = CommandBatch(clusterkit_wire::versioned::encode(2, &every_command()).into());
        let error = batch.commands().unwrap_err();
        assert_eq!(error.to_string(), "unsupported record version 2 (supported: 1 to 1)");
    }

    #[test]
    fn a_batch_larger_than_an_entry_is_refused() {
        let with_metadata = |bytes: usize| {
            let metadata = BTreeMap::from([("key".to_owned(), "x".repeat(bytes))]);
            let registration = Registration { metadata, ..registration() };
            CommandBatch::new(&[Command::RegisterNode { registration, replace: false }])
        };
        let overhead = with_metadata(ENTRY_BYTES_MAX / 2).unwrap().0.len() - ENTRY_BYTES_MAX / 2;
        assert!(with_metadata(ENTRY_BYTES_MAX - overhead).is_ok());
        let bytes = ENTRY_BYTES_MAX + 1;
        assert_eq!(with_metadata(bytes - overhead), Err(BatchTooLarge { bytes }));
    }

    #[test]
    fn decoding_random_bytes_does_not_panic() {
        let mut random = clusterkit_random::Random::new(1);
        for length in 0..200 {
            let bytes = (0..length).map(|_| random.next_u64() as u8);
            drop(CommandBatch(std::iter::once(1).chain(bytes).collect()).commands());
        }
    }
}
