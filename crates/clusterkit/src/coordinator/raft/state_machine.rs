//! Implements openraft's state machine: the control state in memory, with snapshots on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::access::Access;
use clusterkit_core::control::{ControlState, InvalidState};
use clusterkit_core::id::StoreId;
use clusterkit_wire::versioned;
use futures_util::{Stream, StreamExt};
use openraft::raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, Membership, RaftSnapshotBuilder};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::group::ControlView;
use super::log_worker::LogWorkerHandle;
use super::types::{self, LogId, RaftEntry, RaftNode, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use crate::error::DataDirError;
use crate::events::EventLog;
use crate::node::message;

/// Format version of snapshots. Version 2 added [`Access`] at the end, and version 3 an optional `dead_after`.
const SNAPSHOT_VERSION: u8 = 3;

type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, Bytes>;

/// Applies log entries and publishes the resulting state.
///
/// Invariants:
/// - `applied.state` is exactly the result of all entries up to `applied.last_applied`;
/// - a view is published only after an entry is completely applied, so watchers never see a partially
///   applied batch.
pub(crate) struct StateMachine {
    applied: SnapshotRecord,
    views: watch::Sender<Arc<ControlView>>,
    events: Arc<EventLog>,
    worker: LogWorkerHandle,
    /// The last entry of the last installed snapshot. Locked while any snapshot is saved.
    installed: Arc<tokio::sync::Mutex<Option<LogId>>>,
    /// The snapshot on disk. Openraft asks for it before each attempt to send it, and applies no entry meanwhile.
    saved: Arc<Mutex<Option<RaftSnapshot>>>,
}

/// Content of a snapshot: the state after an entry.
#[derive(Clone, Default, Serialize, Deserialize)]
struct SnapshotRecord {
    last_applied: Option<LogId>,
    membership: StoredMembership,
    state: ControlState,
}

impl SnapshotRecord {
    fn to_snapshot(&self, encoded: Bytes) -> RaftSnapshot {
        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        Snapshot { meta, snapshot: encoded }
    }
}

impl StateMachine {
    /// Creates the state machine from the last snapshot, or with an empty state.
    pub(super) fn open(
        worker: LogWorkerHandle,
        snapshot: Option<&[u8]>,
        views: watch::Sender<Arc<ControlView>>,
        events: Arc<EventLog>,
    ) -> Result<Self, SnapshotError> {
        let applied = snapshot.map(decode_snapshot).transpose()?.unwrap_or_default();
        let saved =
            Arc::new(Mutex::new(snapshot.map(|bytes| applied.to_snapshot(Bytes::copy_from_slice(bytes)))));
        let machine = Self { applied, views, events, worker, installed: Arc::default(), saved };
        if snapshot.is_some() {
            machine.publish();
        }
        Ok(machine)
    }

    fn publish(&self) {
        let SnapshotRecord { state, membership, .. } = &self.applied;
        self.events.record(&self.views.borrow().state.topology, &state.topology);
        self.views.send_replace(Arc::new(ControlView::new(state.clone(), membership.membership())));
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.last_applied, self.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            self.applied.last_applied = Some(entry.log_id);
            let outcome = match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Normal(batch) => {
                    // If this release can't decode the batch, the node stops: skipping it would lead to a
                    // different state than on other nodes.
                    let commands = batch.commands().map_err(io::Error::other)?;
                    commands.iter().map(|command| self.applied.state.apply(command)).collect()
                }
                EntryPayload::Membership(membership) => {
                    self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Vec::new()
                }
            };
            self.publish();
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            record: self.applied.clone(),
            worker: self.worker.clone(),
            installed: Arc::clone(&self.installed),
            saved: Arc::clone(&self.saved),
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        let record = decode_snapshot(&snapshot).map_err(io::Error::other)?;
        let mut installed = self.installed.lock().await;
        self.worker.save_snapshot(snapshot.clone()).await?;
        *self.saved.lock() = Some(record.to_snapshot(snapshot));
        *installed = record.last_applied;
        self.events.record_skip(self.applied.state.topology.version, record.state.topology.version);
        self.applied = record;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.saved.lock().clone())
    }
}

/// Writes a snapshot of the state at the time when the builder was created.
pub(crate) struct SnapshotBuilder {
    record: SnapshotRecord,
    worker: LogWorkerHandle,
    installed: Arc<tokio::sync::Mutex<Option<LogId>>>,
    saved: Arc<Mutex<Option<RaftSnapshot>>>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let built = self.record.to_snapshot(versioned::encode(SNAPSHOT_VERSION, &self.record).into());
        // A newer snapshot may have been installed meanwhile, and the log is purged up to its end.
        let installed = self.installed.lock().await;
        if *installed <= self.record.last_applied {
            self.worker.save_snapshot(built.snapshot.clone()).await?;
            *self.saved.lock() = Some(built.clone());
        }
        Ok(built)
    }
}

/// Result of [`replay`].
pub(super) struct Replayed {
    pub(super) state: ControlState,
    /// Last entry that the snapshot covers.
    pub(super) snapshot_last: Option<LogId>,
    /// Last entry of the log or of the snapshot.
    pub(super) last: Option<LogId>,
    /// Store ids of the members of the group in the snapshot.
    pub(super) snapshot_members: Vec<u64>,
}

/// Applies all `entries` that follow `snapshot`, committed or not.
pub(super) fn replay<'a>(
    snapshot: Option<&[u8]>,
    entries: impl IntoIterator<Item = &'a RaftEntry>,
) -> Result<Replayed, SnapshotError> {
    let record = snapshot.map(decode_snapshot).transpose()?.unwrap_or_default();
    let (mut state, mut last) = (record.state, record.last_applied);
    for entry in entries.into_iter().filter(|entry| Some(entry.log_id) > record.last_applied) {
        if let EntryPayload::Normal(batch) = &entry.payload {
            batch.commands()?.iter().for_each(|command| drop(state.apply(command)));
        }
        last = Some(entry.log_id);
    }
    let snapshot_members = record.membership.nodes().map(|(store, _)| *store).collect();
    Ok(Replayed { state, snapshot_last: record.last_applied, last, snapshot_members })
}

/// Returns the encoded snapshot of `state` at `last`, for a group whose only member is `store`.
pub(super) fn snapshot_of_one(state: ControlState, last: LogId, store: StoreId, node: RaftNode) -> Vec<u8> {
    let members = BTreeMap::from([(store.0, node)]);
    let members = Membership::new(vec![BTreeSet::from([store.0])], members).expect("the voter is a member");
    let membership = StoredMembership::new(Some(last), members);
    versioned::encode(SNAPSHOT_VERSION, &SnapshotRecord { last_applied: Some(last), membership, state })
}

/// Decodes a snapshot, and checks that its state is valid.
fn decode_snapshot(bytes: &[u8]) -> Result<SnapshotRecord, SnapshotError> {
    let missing_fields = match bytes {
        [1, ..] => versioned::encode(1, &(Access::default(), None::<Duration>)),
        [2, ..] => versioned::encode(2, &None::<Duration>),
        _ => versioned::encode(SNAPSHOT_VERSION, &()),
    };
    let record: SnapshotRecord =
        versioned::decode(&[bytes, &missing_fields[1..]].concat(), 1..=SNAPSHOT_VERSION)?;
    record.state.check()?;
    Ok(record)
}

/// Decodes `bytes` as a snapshot, as a log entry, and as each Raft message and response. Returns true if they are one of these.
pub(crate) fn decode_for_fuzzing(bytes: &[u8]) -> bool {
    fn decode<Request: DeserializeOwned, Response: DeserializeOwned>(bytes: &[u8]) -> bool {
        message::decode::<(StoreId, Request)>(bytes).is_ok() | message::decode::<Response>(bytes).is_ok()
    }
    decode_snapshot(bytes).is_ok()
        | super::log_store::decode::<RaftEntry>(bytes).is_ok()
        | decode::<types::AppendRequest, types::AppendResponse>(bytes)
        | decode::<types::VoteMessage, types::VoteResponse>(bytes)
        | decode::<(Vote, SnapshotMeta, Bytes), SnapshotResponse<TypeConfig>>(bytes)
        | decode::<TransferLeaderRequest<TypeConfig>, TransferLeaderResponse<TypeConfig>>(bytes)
}

/// The snapshot is unusable. Nothing changed, and a retry with the same bytes fails again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    /// The snapshot was written by an incompatible release, or is damaged although its checksum is correct.
    #[error("cannot decode the snapshot; check that all nodes run compatible versions")]
    Decode(#[from] versioned::DecodeError),
    /// The snapshot was decoded, but its state violates an invariant.
    #[error("the snapshot contains an invalid state; report this as a bug")]
    State(#[from] InvalidState),
}

impl SnapshotError {
    /// Converts the error to one about the snapshot file.
    pub(super) fn in_file(self, file: &Path) -> DataDirError {
        match self {
            Self::Decode(error) => DataDirError::of_decode(file, error),
            Self::State(source) => DataDirError::State { file: file.to_owned(), source },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::error::Error as _;

    use clusterkit_core::control::{Command, FirstTable, MemberIndex, Registration};
    use clusterkit_core::id::{BootId, ClusterId, NodeId, TopologyVersion};
    use clusterkit_core::topology::{Cluster, ClusterConfig};
    use clusterkit_sim_disk::SimDisk;
    use futures_util::FutureExt;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::events::{EventId, Events};
    use crate::net::SystemClock;

    fn open(disk: &SimDisk, snapshot: Option<&[u8]>) -> Result<StateMachine, SnapshotError> {
        let (worker, _) = LogWorkerHandle::on_disk(disk);
        let (views, _) = watch::channel(Arc::new(ControlView::default()));
        StateMachine::open(worker, snapshot, views, Arc::new(EventLog::new(Arc::new(SystemClock))))
    }

    fn stored(disk: &SimDisk) -> Option<Bytes> {
        clusterkit_storage::checked::read_checked(disk, Path::new("/raft/snapshot")).unwrap()
    }

    /// Returns a snapshot with an invalid state: it has a version, but no cluster.
    fn bytes_of_an_impossible_state() -> Bytes {
        let mut state = ControlState::default();
        state.topology.version = TopologyVersion(7);
        let record = SnapshotRecord { last_applied: None, membership: StoredMembership::default(), state };
        Bytes::from(versioned::encode(SNAPSHOT_VERSION, &record))
    }

    #[tokio::test]
    async fn invalid_snapshot_is_refused_at_start() {
        let error = open(&SimDisk::new(), Some(&bytes_of_an_impossible_state())).err().unwrap();
        assert_matches!(error, SnapshotError::State(_));
        assert!(error.source().is_some());
    }

    #[tokio::test]
    async fn invalid_snapshot_is_not_installed() {
        let disk = SimDisk::new();
        let mut machine = open(&disk, None).unwrap();
        let bytes = bytes_of_an_impossible_state();
        let error = machine.install_snapshot(&SnapshotMeta::default(), bytes).await.unwrap_err();
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<SnapshotError>());
        assert_matches!(inner, Some(SnapshotError::State(_)), "{error:?}");
        assert_eq!(machine.applied.state, ControlState::default());
        assert_eq!(stored(&disk), None, "nothing was written");
    }

    #[tokio::test]
    async fn events_that_a_snapshot_skips_count_as_lost() {
        let node = NodeId::new("a").unwrap();
        let members = vec![Registration::new(node, StoreId(1), BootId(1), ["a:1", "a:2"].map(String::from))];
        let config = ClusterConfig { partition_count: 1, replication_factor: 1, ..ClusterConfig::default() };
        let cluster = Cluster { id: ClusterId(1), name: "test".to_owned(), config };
        let table = FirstTable(vec![vec![MemberIndex(0)]]);
        let mut record = SnapshotRecord::default();
        record.state.apply(&Command::FormCluster { cluster, members, table }).unwrap();
        let mut machine = open(&SimDisk::new(), None).unwrap();
        let (log, topology) = (Arc::clone(&machine.events), watch::Sender::new(Arc::default()));
        let subscribe = |last| Events::new(&log, last, topology.subscribe(), CancellationToken::new());
        let poll = |events: &mut Events| events.next().now_or_never().flatten().map(|next| next.is_ok());
        log.open();
        let mut events = subscribe(None);
        let snapshot = versioned::encode(SNAPSHOT_VERSION, &record);
        machine.install_snapshot(&SnapshotMeta::default(), snapshot.into()).await.unwrap();
        assert_eq!(poll(&mut events), None, "the topology doesn't show the snapshot yet");
        let version = record.state.topology.version;
        topology.send_replace(Arc::new(record.state.topology));
        assert_eq!(
            [poll(&mut events), poll(&mut events)],
            [Some(false), Some(true)],
            "the loss, then a net change"
        );
        assert_eq!(poll(&mut subscribe(Some(EventId { version, number: 0 }))), Some(false));
        assert_eq!(poll(&mut subscribe(Some(EventId { version: version.next(), number: 0 }))), None);
    }

    #[tokio::test]
    async fn sending_a_snapshot_does_not_need_the_disk() {
        let mut machine = open(&SimDisk::new(), None).unwrap();
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        machine.worker.end().await;
        assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().snapshot, built.snapshot);
    }

    #[tokio::test]
    async fn a_late_snapshot_does_not_replace_a_newer_installed_one() {
        let disk = SimDisk::new();
        let mut machine = open(&disk, None).unwrap();
        let mut builder = machine.get_snapshot_builder().await;
        let last_applied = Some(openraft::testing::log_id::<TypeConfig>(1, 1, 9));
        let newer = versioned::encode(
            SNAPSHOT_VERSION,
            &SnapshotRecord { last_applied, ..SnapshotRecord::default() },
        );
        machine.install_snapshot(&SnapshotMeta::default(), newer.clone().into()).await.unwrap();
        builder.build_snapshot().await.unwrap();
        assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().meta.last_log_id, last_applied);
        assert_eq!(stored(&disk), Some(newer.into()));
    }
}
