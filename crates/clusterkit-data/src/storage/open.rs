//! Opens the log and the states of an earlier run, completes interrupted operations, and reports what each
//! replica has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clusterkit_core::id::{PartitionId, ReplicaUid, StoreId};
use clusterkit_core::replica::{RecoveredReplica, ReplicaKey, SessionConfig};
use clusterkit_core::text::ErrorChain;
use clusterkit_storage::checked::{ReadFileError, WriteFileError, read_checked, write_checked};
use clusterkit_storage::disk::{Disk, DiskError, DiskLock, LockError};
use clusterkit_storage::shared_log::{self, ChangeError, SharedLog, StreamId, StreamStatus};
use clusterkit_storage::state_store::{
    self, Damage, MemoryStore, RedbStore, ReplicaKey as StateKey, StateError, StateStore,
};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::codec::{StreamMetadata, UnknownFormat, decode_record, unversioned, versioned};
use super::disk_space::DiskGauge;
use super::limits::{RECOVERY_BYTES, SET_ASIDE_MAX, STATE_THREADS_MIN};
use super::log_worker::stream_of;
use super::rows::{Applied, RowError};
use super::shared::{Shared, is_failed_read, state_of};
use super::{EventSink, LogWorker, Maintenance, QueryWorker, Snapshots, StateWorker};
use crate::machine::StateMachine;

const LOCK_NAME: &str = "lock";
const IDENTITY_NAME: &str = "identity";
pub(crate) const LOG_NAME: &str = "log";
/// Without this file, the log would be created anew, and all states would count as orphaned.
const LOG_FORMAT_NAME: &str = "log/format";
pub(crate) const STATE_NAME: &str = "state";

/// Options to open the storage of a node.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// Id of the node's data directory. The storage of another directory is refused.
    pub(crate) owner: StoreId,
    /// A random number that distinguishes new storage from earlier storage of the same owner.
    pub(crate) nonce: u32,
    /// Replicas that the node may have data of, according to the node's own notes.
    pub(crate) placed: BTreeMap<PartitionId, ReplicaUid>,
    /// Options of the log.
    pub(crate) log: shared_log::Options,
    /// Free disk space below which commands that add data are refused, in bytes.
    pub(crate) disk_reserve_bytes: u64,
    /// Where the states are stored.
    pub(crate) state: StateOptions,
    /// Number of shards of the node.
    pub(crate) shard_count: usize,
}

/// Where the states are stored.
#[derive(Debug, Clone)]
pub(crate) enum StateOptions {
    /// On the disk. The store gets the identity of the storage, whatever the options contain.
    Disk(state_store::Options),
    /// In memory. After a restart all replicas are missing, and other nodes have to send them.
    Memory,
}

/// The opened storage of a node, and the replicas in it.
#[derive(Debug)]
pub(crate) struct OpenedStorage {
    /// State of each replica that was created here and not removed.
    pub(crate) recovered: BTreeMap<ReplicaKey, RecoveredReplica>,
    /// Damaged replicas whose partition is unknown. If one of them is created again, it is reported as
    /// damaged.
    pub(crate) unnamed: BTreeSet<ReplicaUid>,
    /// The storage, ready to be started.
    pub(crate) storage: NodeStorage,
}

/// The log and the states, before their workers are started.
#[derive(Debug)]
pub(crate) struct NodeStorage {
    state_threads: usize,
    disk: DiskGauge,
    log: SharedLog,
    store: Arc<dyn StateStore>,
    notes: BTreeMap<ReplicaKey, StreamMetadata>,
    damaged: BTreeSet<ReplicaKey>,
    damages: Vec<Damage>,
    lock: DiskLock,
}

/// The workers of a node's storage.
pub(crate) struct Workers {
    /// Changes the log.
    pub(crate) log: LogWorker,
    /// Workers that apply records. [`worker_of`](super::queue::worker_of) returns the worker of a replica.
    pub(crate) states: Vec<StateWorker>,
    /// Applies records in the task of the caller.
    pub(crate) state_worker: Arc<StateWorker>,
    /// Answers queries, in any thread.
    pub(crate) query_worker: Arc<QueryWorker>,
    /// Makes checkpoints, and finds and repairs damage.
    pub(crate) maintenance: Maintenance,
    /// Sends and receives snapshots.
    pub(crate) snapshots: Snapshots,
    pub(super) shared: Arc<Shared>,
}

/// The storage could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The disk failed. Retry only in a new process.
    #[error("the storage cannot be accessed{}", self.advice())]
    Disk(#[from] DiskError),
    /// The storage is missing on a node that formed its cluster alone, and so may have the only replicas. Nothing was changed.
    #[error(
        "the partitions in {dir} are gone; put them back, or mount their volume; to start without their data, create the directory {dir}.damaged-1",
        dir = path.display()
    )]
    Gone {
        /// Directory of the storage.
        path: PathBuf,
    },
    /// The identity file of the storage can't be read. Move the directory aside, and have the other nodes
    /// send everything again.
    #[error("the identity file of the storage cannot be read{}", self.advice())]
    Identity(#[source] ReadFileError),
    /// The identity file of the storage is intact, but has an unknown format. Nothing was changed.
    #[error("{} has an unknown format; start the release that wrote it", path.display())]
    IdentityUnknown {
        /// Path of the file.
        path: PathBuf,
    },
    /// The identity file of the storage could not be written. Retry only in a new process.
    #[error("cannot write the identity file of the storage{}", self.advice())]
    IdentityUnwritten(#[source] WriteFileError),
    /// Another process uses the directory, or it can't be locked.
    #[error("the storage cannot be locked{}", self.advice())]
    Lock(#[source] LockError),
    /// The log can't be opened.
    #[error("the log cannot be opened{}", self.advice())]
    Log(#[source] shared_log::OpenError),
    /// The log could not be repaired. Durable data is unchanged.
    #[error("the log cannot be changed; check the disk, its free space and permissions, then restart")]
    LogChange(#[source] ChangeError),
    /// A part of the storage is missing. Move the rest aside, and have the other nodes send everything again.
    #[error("{} is missing{}", path.display(), self.advice())]
    Missing {
        /// Path of the missing part.
        path: PathBuf,
    },
    /// These partitions already serve another node of the process. Create separate partitions for each node.
    /// Nothing was changed.
    #[error(
        "the partitions already belong to another node of this process; create separate ones for each node"
    )]
    OpenedBefore,
    /// The configuration of the replicas violates a rule. Nothing was changed.
    #[error("invalid `Options::replicas`: {0}")]
    Options(&'static str),
    /// The storage, or its log, was created in another data directory. Nothing was changed.
    #[error(
        "{} belongs to another node or cluster; put this node's own directory there, or add .damaged-1 to its name to copy the data from other nodes",
        path.display()
    )]
    OtherOwner {
        /// Directory of the storage or the log.
        path: PathBuf,
    },
    /// The system provides no random numbers. Nothing was changed.
    #[error("the system provides no random numbers: {0}; check that getrandom is allowed")]
    Randomness(getrandom::Error),
    /// The state store failed.
    #[error("the state store cannot be recovered; {}", crate::error::state_advice(.0))]
    State(#[source] StateError),
    /// The state store can't be opened.
    #[error("the state store cannot be opened{}", self.advice())]
    StateOpen(#[source] state_store::OpenError),
    /// The operating system can't start the threads of the storage. Retry when it has free threads.
    #[error("the threads of the storage cannot be started; check the limit of threads")]
    Threads(#[source] std::io::Error),
}

impl NodeStorage {
    /// Opens the storage in a directory, or creates it. Everything that it reports is durable. Damaged state
    /// files are set aside, but nothing else is. If the storage is created although the node may hold
    /// replicas, the data of these replicas is lost, and they count as damaged from then on.
    ///
    /// # Errors
    ///
    /// See [`OpenError`]. After an error, no replica may be served.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        options: &Options,
    ) -> Result<OpenedStorage, OpenError> {
        disk.create_dir_all(dir)?;
        let lock = disk.lock(&dir.join(LOCK_NAME)).map_err(OpenError::Lock)?;
        let mut identity = Identity::read(&**disk, dir)?;
        // With states in memory, no stored record is used again, so any owner is accepted.
        let owner = matches!(options.state, StateOptions::Disk(_)).then_some(options.owner);
        if identity.and_then(Identity::owner).zip(owner).is_some_and(|(found, own)| found != own) {
            return Err(OpenError::OtherOwner { path: dir.to_owned() });
        }
        // A new log is created, and the states of the placed replicas are kept for rule D4.
        if let Some(known) = identity
            && !options.placed.is_empty()
            && !disk.exists(&dir.join(LOG_NAME))?
            && disk.exists(&aside(&dir.join(LOG_NAME), 1))?
        {
            identity = Some(Identity { is_created: false, ..known }.write(&**disk, dir)?);
        }
        if identity.is_some_and(|identity| identity.is_created) {
            check_complete(&**disk, dir, &options.state)?;
        }
        let identity = match identity {
            Some(identity) => identity,
            None => Identity::new(options.owner, options.nonce).write(&**disk, dir)?,
        };
        let log_options = shared_log::Options { owner: owner.map(|owner| owner.0), ..options.log.clone() };
        let (mut log, recovery) = match SharedLog::open(Arc::clone(disk), &dir.join(LOG_NAME), &log_options) {
            Err(shared_log::OpenError::OtherOwner { dir }) => {
                return Err(OpenError::OtherOwner { path: dir });
            }
            opened => opened.map_err(OpenError::Log)?,
        };
        if let Some(shared_log::LogDamage { places, streams, .. }) = &recovery.damage {
            let (count, first, torn) = (places.len(), places.first(), &recovery.torn);
            warn!(count, ?first, ?streams, ?torn, "found damaged entries in the log; check the disk");
        } else if recovery != shared_log::Recovery::default() {
            info!(?recovery, "the log was not closed properly and was recovered");
        }
        let store = open_states(disk, dir, &options.state, identity.id)?;
        if !identity.is_created {
            mark_lost(&mut log, &options.placed)?;
            Identity { is_created: true, ..identity }.write(&**disk, dir)?;
        }
        let storage = Self {
            state_threads: options.shard_count.max(STATE_THREADS_MIN),
            disk: DiskGauge::new(Arc::clone(disk), dir, options.disk_reserve_bytes),
            log,
            store,
            notes: BTreeMap::new(),
            damaged: BTreeSet::new(),
            damages: Vec::new(),
            lock,
        };
        let mut opened = OpenedStorage { recovered: BTreeMap::new(), unnamed: BTreeSet::new(), storage };
        opened.recover_all(&options.placed)?;
        Ok(opened)
    }

    /// Creates the workers. The caller has to run them.
    pub(crate) fn workers(
        self,
        machine: &Arc<dyn StateMachine>,
        sessions: &SessionConfig,
        emit: EventSink,
    ) -> Workers {
        let Self { state_threads, disk, log, store, notes, damaged, damages, lock } = self;
        let keys = notes.keys().copied().collect();
        let shared = Arc::new(Shared::new(store, lock, disk, emit, keys, damaged, damages));
        let state = || StateWorker::new(Arc::clone(&shared), Arc::clone(machine), sessions.clone());
        Workers {
            log: LogWorker::new(log, Arc::clone(&shared), notes),
            states: std::iter::repeat_with(state).take(state_threads).collect(),
            state_worker: Arc::new(state()),
            query_worker: Arc::new(QueryWorker::new(Arc::clone(&shared), Arc::clone(machine))),
            maintenance: Maintenance::new(Arc::clone(&shared)),
            snapshots: Snapshots::new(Arc::clone(&shared)),
            shared,
        }
    }
}

/// Fails if there is no storage in `dir`, unless it was [set aside](set_aside).
pub(crate) fn check_present(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    for path in [dir.join(IDENTITY_NAME), dir.join(LOG_NAME), aside(dir, 1)] {
        if disk.exists(&path)? {
            return Ok(());
        }
    }
    Err(OpenError::Gone { path: dir.to_owned() })
}

/// Gives the directories that were set aside first another number, so that they don't excuse a later loss.
pub(crate) fn renumber_set_aside(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    for original in [dir, &dir.join(LOG_NAME)] {
        if disk.exists(&aside(original, 1))? {
            move_aside(disk, &aside(original, 1), original)?;
        }
    }
    Ok(())
}

/// Moves a damaged directory aside, and returns its new path. Returns `None` if this was already done
/// [`SET_ASIDE_MAX`] times.
pub(crate) fn set_aside(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, DiskError> {
    // For a missing directory, an empty one records the decision.
    disk.create_dir_all(dir)?;
    move_aside(disk, dir, dir)
}

/// Renames `from` to the first free name for directories that were at `original`.
fn move_aside(disk: &dyn Disk, from: &Path, original: &Path) -> Result<Option<PathBuf>, DiskError> {
    for to in (1..=SET_ASIDE_MAX).map(|number| aside(original, number)) {
        if !disk.exists(&to)? {
            disk.rename(from, &to)?;
            disk.sync_dir(original.parent().unwrap_or(original))?;
            return Ok(Some(to));
        }
    }
    Ok(None)
}

/// Returns a name for a directory that is set aside. Number 1 shows that the directory is missing on purpose.
fn aside(dir: &Path, number: usize) -> PathBuf {
    dir.with_added_extension(format!("damaged-{number}"))
}

/// Identity of the storage, and whether the storage was created completely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    /// 32 zero bits, the nonce and the owner. Earlier formats have 128 random bits.
    id: u128,
    is_created: bool,
}

impl Identity {
    fn new(owner: StoreId, nonce: u32) -> Self {
        Self { id: u128::from(nonce) << 64 | u128::from(owner.0), is_created: false }
    }

    fn owner(self) -> Option<StoreId> {
        (self.id >> 96 == 0).then_some(StoreId(self.id as u64))
    }

    fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(IDENTITY_NAME);
        let Some(body) = read_checked(disk, &path).map_err(OpenError::Identity)? else { return Ok(None) };
        unversioned(&body).map(Some).map_err(|UnknownFormat| OpenError::IdentityUnknown { path })
    }

    fn write(self, disk: &dyn Disk, dir: &Path) -> Result<Self, OpenError> {
        let body = versioned(&self);
        write_checked(disk, &dir.join(IDENTITY_NAME), &body).map_err(OpenError::IdentityUnwritten)?;
        Ok(self)
    }
}

/// Checks that storage which was created completely still has its log, and its states if they belong on the
/// disk.
fn check_complete(disk: &dyn Disk, dir: &Path, state: &StateOptions) -> Result<(), OpenError> {
    let is_on_disk = matches!(state, StateOptions::Disk(_));
    let parts = [Some(LOG_NAME), Some(LOG_FORMAT_NAME), is_on_disk.then_some(STATE_NAME)];
    for path in parts.into_iter().flatten().map(|name| dir.join(name)) {
        if !disk.exists(&path)? {
            return Err(OpenError::Missing { path });
        }
    }
    Ok(())
}

/// Handles a new log on a node that may hold replicas: their records are lost. Each replica is noted as
/// committed beyond the end of its log, which counts as damage at every start until the replica is removed.
fn mark_lost(log: &mut SharedLog, placed: &BTreeMap<PartitionId, ReplicaUid>) -> Result<(), OpenError> {
    for (partition, uid) in placed {
        warn!(%partition, uid = uid.0, "a replica is lost, because its log is missing; it will be copied from another node, if one has it; check the disk");
        let stream = StreamId(uid.0);
        if log.stream(stream).is_none() {
            log.create(stream, 0).map_err(OpenError::LogChange)?;
        }
        let note = StreamMetadata { commit: 1, ..StreamMetadata::new(*partition) };
        log.set_note(stream, &versioned(&note)).map_err(OpenError::LogChange)?;
    }
    log.sync().map_err(|error| OpenError::LogChange(error.into()))
}

/// Opens the state store. Sets damaged files aside; their replicas are then missing.
fn open_states(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &StateOptions,
    id: u128,
) -> Result<Arc<dyn StateStore>, OpenError> {
    let StateOptions::Disk(options) = options else { return Ok(Arc::new(MemoryStore::new())) };
    let (dir, options) = (dir.join(STATE_NAME), state_store::Options { store: id, ..options.clone() });
    let mut left = options.file_count;
    loop {
        match RedbStore::open(Arc::clone(disk), &dir, &options) {
            Ok(store) => return Ok(Arc::new(store)),
            Err(state_store::OpenError::State(StateError::Damaged(damage))) if left > 0 => {
                warn!(
                    error = %ErrorChain(&damage),
                    "a state file is damaged and was set aside; other replicas, if any, restore its data; check the disk"
                );
                RedbStore::set_aside(&**disk, &dir, &options, &damage).map_err(OpenError::StateOpen)?;
                left -= 1;
            }
            Err(error) => return Err(OpenError::StateOpen(error)),
        }
    }
}

// Recovery of the replicas from the streams of the log and the states.
impl OpenedStorage {
    /// Recovers all replicas. `placed` has the partitions of the replicas, according to the node's own notes.
    fn recover_all(&mut self, placed: &BTreeMap<PartitionId, ReplicaUid>) -> Result<(), OpenError> {
        for status in self.storage.log.streams() {
            self.recover_stream(status, placed)?;
        }
        self.storage.log.sync().map_err(|error| OpenError::LogChange(error.into()))?;
        self.drop_orphaned_states()?;
        let damaged = self.recovered.iter().filter(|(_, recovered)| recovered.is_damaged());
        self.storage.damaged = damaged.map(|(key, _)| *key).collect();
        Ok(())
    }

    fn recover_stream(
        &mut self,
        status: StreamStatus,
        placed: &BTreeMap<PartitionId, ReplicaUid>,
    ) -> Result<(), OpenError> {
        let uid = ReplicaUid(status.stream.0);
        let note = match status.note.as_deref().map(unversioned::<StreamMetadata>) {
            Some(Ok(note)) => note,
            // The creation of this replica was not durable, and was never reported.
            None if !status.damaged => {
                return self.storage.log.remove(status.stream).map_err(OpenError::LogChange);
            }
            // The node's own notes may show which partition the stream belongs to.
            None | Some(Err(UnknownFormat)) => {
                match placed.iter().find(|(_, placed)| **placed == uid) {
                    Some((&partition, _)) => {
                        let (key, note) = (ReplicaKey { partition, uid }, StreamMetadata::new(partition));
                        self.storage.notes.insert(key, note);
                        self.recovered.insert(key, damaged(&status, note));
                    }
                    None => drop(self.unnamed.insert(uid)),
                }
                return Ok(());
            }
        };
        let key = ReplicaKey { partition: note.partition, uid };
        let recovered = if self.storage.store.is_durable() {
            self.recover(key, note, status)?
        } else {
            self.storage.notes.insert(key, note);
            RecoveredReplica::missing()
        };
        self.recovered.insert(key, recovered);
        Ok(())
    }

    fn recover(
        &mut self,
        key: ReplicaKey,
        note: StreamMetadata,
        status: StreamStatus,
    ) -> Result<RecoveredReplica, OpenError> {
        let applied = match Applied::read(&*self.storage.store, state_of(key)) {
            Ok(applied) => applied,
            Err(error) => {
                self.storage.notes.insert(key, note);
                self.handle_row_error(key, error)?;
                return Ok(damaged(&status, note));
            }
        };
        let (note, mut status) = self.end_install(key, note, status, applied.end)?;
        self.storage.notes.insert(key, note);
        // Rule D2: the state has the effects of all records, so nothing is lost. This may be the only copy.
        if status.lacks_only_records && status.records.end == applied.end {
            warn!(partition = %key.partition, "the log has damaged records that are no longer needed; check the disk");
            self.storage.log.reset(status.stream, applied.end).map_err(OpenError::LogChange)?;
            // The stored note may still name an interrupted installation.
            self.storage.log.set_note(status.stream, &versioned(&note)).map_err(OpenError::LogChange)?;
            status = self.storage.log.stream(status.stream).unwrap_or(status);
        }
        if status.damaged {
            return Ok(RecoveredReplica { applied: applied.end, ..damaged(&status, note) });
        }
        let mut recovered = RecoveredReplica {
            log_start: status.records.start,
            log_end: status.records.end,
            epochs: applied.epochs,
            time_last: applied.time,
            commit: note.commit,
            applied: applied.end,
            damaged: false,
        };
        recovered.damaged = !self.read_unapplied(key, &mut recovered)?;
        Ok(recovered)
    }

    /// Completes an installation that was interrupted by a crash. If the state was already replaced, the log
    /// starts again after it.
    fn end_install(
        &mut self,
        key: ReplicaKey,
        note: StreamMetadata,
        status: StreamStatus,
        applied: u64,
    ) -> Result<(StreamMetadata, StreamStatus), OpenError> {
        let Some(end) = note.installing else { return Ok((note, status)) };
        let stream = stream_of(key);
        let mut note = StreamMetadata { installing: None, ..note };
        // If a later note or entry is lost, records after the snapshot may have been acknowledged.
        if status.damaged && !status.lacks_only_records {
            return Ok((note, status));
        }
        if applied == end {
            note.commit = end;
            if status.records != (end..end) || status.damaged {
                self.storage.log.reset(stream, end).map_err(OpenError::LogChange)?;
            }
        } else if status.damaged {
            return Ok((note, status));
        }
        self.storage.log.set_note(stream, &versioned(&note)).map_err(OpenError::LogChange)?;
        Ok((note, self.storage.log.stream(stream).unwrap_or(status)))
    }

    /// Reads the records that are not applied yet. Returns true if all of them are intact.
    fn read_unapplied(&self, key: ReplicaKey, recovered: &mut RecoveredReplica) -> Result<bool, DiskError> {
        let mut next = recovered.applied.max(recovered.log_start);
        while next < recovered.log_end {
            let read = self.storage.log.read(stream_of(key), next..recovered.log_end, RECOVERY_BYTES);
            let records = match read {
                Ok(records) => records,
                Err(shared_log::ReadError::Disk(error)) => return Err(error),
                Err(_) => return Ok(false),
            };
            for (offset, bytes) in records {
                let Ok(record) = decode_record(bytes) else { return Ok(false) };
                recovered.epochs.note(record.epoch, offset);
                recovered.time_last = recovered.time_last.max(record.time);
                next = offset + 1;
            }
        }
        Ok(true)
    }

    fn handle_row_error(&mut self, key: ReplicaKey, error: RowError) -> Result<(), OpenError> {
        warn!(partition = %key.partition, uid = key.uid.0, error = %ErrorChain(&error), "the state of a replica is damaged; it will be copied from another node, if one has it; check the disk");
        let damage = match error {
            RowError::Row(UnknownFormat) => None,
            RowError::State(StateError::Damaged(damage)) => Some(damage),
            RowError::State(error) => return Err(OpenError::State(error)),
        };
        self.storage.damages.extend(damage);
        Ok(())
    }

    /// Drops states without a stream. They remain after a crash between the removals of log and state, or
    /// after a late installation.
    fn drop_orphaned_states(&mut self) -> Result<(), OpenError> {
        let found = self.storage.store.replicas().map_err(OpenError::State)?;
        if let Some(damage) = found.damages.iter().find(|damage| is_failed_read(damage)) {
            return Err(OpenError::State(damage.clone().into()));
        }
        self.storage.damages.extend(found.damages);
        for StateKey(uid) in found.offsets.into_keys() {
            if self.storage.log.stream(StreamId(uid)).is_none() {
                match self.storage.store.drop_replica(StateKey(uid)) {
                    Err(StateError::Damaged(damage)) => self.storage.damages.push(damage),
                    outcome => outcome.map_err(OpenError::State)?,
                }
            }
        }
        Ok(())
    }
}

fn damaged(status: &StreamStatus, note: StreamMetadata) -> RecoveredReplica {
    RecoveredReplica {
        log_start: status.records.start,
        log_end: status.records.end,
        commit: note.commit,
        damaged: true,
        ..RecoveredReplica::default()
    }
}
