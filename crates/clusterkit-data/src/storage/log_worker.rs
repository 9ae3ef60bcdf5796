//! Changes the logs of replicas: carries out all waiting changes in order, and makes them durable with one
//! sync.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clusterkit::BoxError;
use clusterkit_core::replica::{FetchToken, LogChange, LogChangeId, Record, ReplicaKey};
use clusterkit_core::text::ErrorChain;
use clusterkit_storage::limits::COMPACT_LIVE_PERCENT_MAX;
use clusterkit_storage::shared_log::{
    ChangeError, CompactError, FinishedUpkeep, LogError, PendingRead, PendingUpkeep, ReadError, SharedLog,
    StreamId,
};
use clusterkit_storage::state_store::ReplicaKey as StateKey;
use tracing::{debug, warn};

use super::codec::{StreamMetadata, decode_record, encode_record, versioned};
use super::disk_space::SpaceLevel;
use super::limits::{
    CHECKPOINT_BYTES, CHECKPOINT_BYTES_SCARCE, COMPACT_BYTES, COMPACT_SEGMENTS, KEPT_SEGMENTS,
    KEPT_SEGMENTS_MIN, RECORDS_KEPT, SPACE_RETRY, TAILS_SEGMENTS_EVICT, TAILS_SEGMENTS_MAX,
};
use super::shared::{Shared, state_of};
use super::snapshot::{InstallFailed, Installation, InstalledSnapshot};
use super::{StorageError, StorageEvent};
use crate::metrics::LogSize;

/// An input of the log worker.
#[derive(Debug)]
pub(crate) enum LogInput {
    /// Changes a log, and reports when the change is durable. A snapshot that is to be installed must have
    /// been passed to [`Receiver::ready`](super::Receiver::ready) before.
    Change {
        /// Replica of the log.
        key: ReplicaKey,
        /// Number of the change.
        op: LogChangeId,
        /// Change to make.
        change: LogChange,
    },
    /// From the maintenance: the states are durable up to these offsets.
    Checkpointed(BTreeMap<StateKey, u64>),
    /// Reads records back.
    Fetch {
        /// Replica of the log.
        key: ReplicaKey,
        /// Token that is returned with the records.
        token: FetchToken,
        /// Offsets of the records.
        range: Range<u64>,
        /// Approximate maximum size of the records, in bytes. At least one record is read.
        bytes_max: usize,
    },
    /// From the maintenance: the installation of a snapshot has succeeded or failed.
    Installed(InstalledSnapshot),
    /// Notes the commit offset of a log with the next checkpoint, but at most the end of the durable log.
    NoteCommit {
        /// Replica of the log.
        key: ReplicaKey,
        /// Commit offset.
        commit: u64,
    },
    /// Deletes a log. The state is deleted through its own queue.
    Remove {
        /// Replica of the log.
        key: ReplicaKey,
    },
    /// From the upkeep thread: segments were prepared and freed.
    UpkeepDone(FinishedUpkeep),
}

impl LogInput {
    /// Returns the size of the input while it waits in the queue, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Change { change: LogChange::Append { records, .. }, .. } => {
                records.iter().map(Record::bytes).sum()
            }
            _ => 0,
        }
    }
}

/// Slow work that the log worker passes to other threads.
#[derive(Debug)]
pub(crate) enum BackgroundTask {
    /// Make a checkpoint, because much was written since the last one.
    Checkpoint,
    /// Install a snapshot, and report the result with [`LogInput::Installed`].
    Install(Installation),
    /// Read records, and report them.
    Read(ReadTask),
    /// Prepare and free segments, and report the result with [`LogInput::UpkeepDone`].
    Upkeep(PendingUpkeep),
}

/// A request to read records back.
#[derive(Debug)]
pub(crate) struct ReadTask {
    key: ReplicaKey,
    token: FetchToken,
    first: u64,
    pending: PendingRead,
}

/// The owner of the log.
///
/// Invariants:
/// - `written` equals the notes in the streams;
/// - `unsynced` has the changes that were carried out but are not durable yet;
/// - the log of a replica is not changed while a snapshot is installed for it: later inputs wait in
///   `installing`, in order, and none of its changes is in `waiting`;
/// - changes are carried out in order: while one waits for disk space, those after it wait in `waiting`, too.
///   Their number is limited by what leaders send without a response, because this node accepts no writes
///   meanwhile. Only an installation goes first, because it may replace a large state, and so make the room;
/// - at most one upkeep is in progress.
pub(crate) struct LogWorker {
    log: SharedLog,
    shared: Arc<Shared>,
    written: BTreeMap<ReplicaKey, StreamMetadata>,
    /// Commit offsets that are not noted in the log yet.
    commits: BTreeMap<ReplicaKey, u64>,
    unsynced: Vec<(ReplicaKey, LogChangeId)>,
    /// Offsets up to which the last checkpoint made the states durable.
    checkpointed: BTreeMap<StateKey, u64>,
    installing: BTreeMap<ReplicaKey, Vec<LogInput>>,
    waiting: VecDeque<LogInput>,
    /// Replica whose stream was created, but whose note still waits for disk space.
    half_created: Option<ReplicaKey>,
    /// Size of the records that were appended since the last checkpoint, in bytes.
    appended_bytes: u64,
    is_upkeep_running: bool,
    /// True if the disk was full. The next upkeep then waits for the next checkpoint.
    is_upkeep_deferred: bool,
    /// Number of records below a checkpoint that each replica keeps while there is room.
    pub(super) records_kept: u64,
    /// Records that the last checkpoint kept.
    kept: RetainedRecords,
    tasks: Vec<BackgroundTask>,
}

/// Records that are kept although a checkpoint covers them.
#[derive(Debug, Default, PartialEq, Eq)]
struct RetainedRecords {
    /// Number of records of each replica.
    records: u64,
    /// Start of the log tails that are kept for followers.
    tails: BTreeMap<ReplicaKey, u64>,
}

/// Why a change was not made.
#[derive(Debug)]
pub(super) enum ChangeFailure {
    /// The replica is damaged.
    Damaged(BoxError),
    /// The storage has failed.
    Failed(StorageError),
    /// Nothing changed. The same change succeeds once the disk or the log has room.
    NoRoom(BoxError),
}

impl LogWorker {
    pub(super) fn new(
        log: SharedLog,
        shared: Arc<Shared>,
        written: BTreeMap<ReplicaKey, StreamMetadata>,
    ) -> Self {
        Self {
            log,
            shared,
            written,
            commits: BTreeMap::new(),
            unsynced: Vec::new(),
            checkpointed: BTreeMap::new(),
            installing: BTreeMap::new(),
            waiting: VecDeque::new(),
            half_created: None,
            appended_bytes: 0,
            is_upkeep_running: false,
            is_upkeep_deferred: false,
            records_kept: RECORDS_KEPT,
            kept: RetainedRecords::default(),
            tasks: Vec::new(),
        }
    }

    /// Carries out all inputs, in order and as far as there is room, and makes them durable. Returns work for
    /// other threads. Does nothing after a failure.
    pub(crate) fn step(&mut self, inputs: Vec<LogInput>) -> Vec<BackgroundTask> {
        if self.shared.has_failed() {
            return Vec::new();
        }
        let was_stalled = !self.waiting.is_empty();
        let executed = inputs.into_iter().try_for_each(|input| self.handle_input(input));
        let executed = executed.and_then(|()| self.try_waiting());
        self.note_stalled(was_stalled);
        let outcome = executed.and_then(|()| self.sync()).and_then(|()| self.start_upkeep());
        if let Err(error) = outcome {
            self.shared.fail(error);
        }
        std::mem::take(&mut self.tasks)
    }

    /// Closes the log, after making everything durable.
    ///
    /// # Errors
    ///
    /// Changes that were not reported as durable may be lost.
    pub(crate) fn close(self) -> Result<(), LogError> {
        if self.shared.has_failed() { Ok(()) } else { self.log.close() }
    }

    /// Returns how long to wait for inputs before the next step. `None` means without limit; there is a limit
    /// only while disk space is short.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let is_ample = self.shared.disk.space().level == SpaceLevel::Ample;
        (!is_ample || !self.waiting.is_empty()).then_some(SPACE_RETRY)
    }

    /// Carries out an input, unless it has to wait. Inputs that may free disk space don't wait for disk
    /// space.
    fn handle_input(&mut self, input: LogInput) -> Result<(), StorageError> {
        let Some(input) = self.unless_installing(input) else { return Ok(()) };
        match &input {
            LogInput::Remove { key } => drop(self.take_waiting(*key)),
            // The snapshot replaces the log, so the waiting changes of the log are no longer needed.
            LogInput::Change { key, change: LogChange::Install(_), .. } if self.written.contains_key(key) => {
                self.take_waiting(*key);
            }
            LogInput::Change { .. } if !self.waiting.is_empty() => {
                self.waiting.push_back(input);
                return Ok(());
            }
            _ => {}
        }
        self.execute(input)
    }

    /// Removes the changes of a replica that wait for disk space, and returns them in order.
    fn take_waiting(&mut self, key: ReplicaKey) -> Vec<LogInput> {
        let is_own = |input: &LogInput| matches!(input, LogInput::Change { key: of, .. } if *of == key);
        let (own, others): (Vec<_>, Vec<_>) = self.waiting.drain(..).partition(is_own);
        self.waiting.extend(others);
        own
    }

    fn try_waiting(&mut self) -> Result<(), StorageError> {
        while let Some(input) = self.waiting.pop_front() {
            let count = self.waiting.len();
            self.execute(input)?;
            if self.waiting.len() > count {
                break;
            }
        }
        Ok(())
    }

    /// Compares whether inputs wait for disk space with the beginning of the step, and reports a change.
    fn note_stalled(&mut self, was_stalled: bool) {
        let is_stalled = !self.waiting.is_empty();
        if is_stalled && !was_stalled {
            // After a checkpoint, the log can release the records that the states contain.
            self.tasks.push(BackgroundTask::Checkpoint);
        }
        if is_stalled == was_stalled {
            self.shared.measure_disk();
        } else {
            self.shared.note_stalled(is_stalled);
        }
    }

    fn execute(&mut self, input: LogInput) -> Result<(), StorageError> {
        match input {
            LogInput::Change { key, op, change } => self.change(key, op, change),
            LogInput::Checkpointed(offsets) => self.handle_checkpoint(offsets),
            LogInput::Fetch { key, token, range, bytes_max } => self.fetch(key, token, range, bytes_max),
            LogInput::Installed(installed) => self.finish_install(installed),
            LogInput::NoteCommit { key, commit } => {
                self.commits.insert(key, commit);
                Ok(())
            }
            LogInput::Remove { key } => self.remove(key),
            LogInput::UpkeepDone(finished) => self.finish_upkeep(finished),
        }
    }

    /// Keeps an input that has to wait for the installation of a snapshot. Returns any other input.
    fn unless_installing(&mut self, input: LogInput) -> Option<LogInput> {
        let (LogInput::Change { key, .. } | LogInput::Fetch { key, .. }) = &input else { return Some(input) };
        let Some(waiting) = self.installing.get_mut(key) else { return Some(input) };
        waiting.push(input);
        None
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        let begun = Instant::now();
        self.log.sync().map_err(log_failed)?;
        let durable = std::mem::take(&mut self.unsynced);
        if !durable.is_empty() {
            self.shared.log_metrics.syncs.observe(begun.elapsed());
            self.shared.emit(StorageEvent::Durable(durable));
        }
        Ok(())
    }
}

// Changes.
impl LogWorker {
    fn change(&mut self, key: ReplicaKey, op: LogChangeId, change: LogChange) -> Result<(), StorageError> {
        let outcome = match &change {
            LogChange::Append { first, records } => self.append(key, *first, records),
            LogChange::Create => self.create(key),
            LogChange::Install(header) => self.begin_install(key, op, header.end),
            LogChange::Truncate { end } => {
                self.log.truncate(stream_of(key), *end).map_err(ChangeFailure::from)
            }
        };
        if let Err(ChangeFailure::NoRoom(cause)) = outcome {
            self.wait_for_room(LogInput::Change { key, op, change }, &*cause);
            return Ok(());
        }
        // The removal of a replica drops its received snapshot, and can overtake the changes of its log.
        let is_removed =
            || !matches!(change, LogChange::Create) && self.shared.key_of(state_of(key)).is_none();
        if matches!(outcome, Err(ChangeFailure::Damaged(_))) && is_removed() {
            return Ok(());
        }
        let is_done = self.check(key, outcome)?;
        // An installed snapshot is durable only after the second step.
        if is_done && !matches!(change, LogChange::Install(_)) {
            self.unsynced.push((key, op));
        }
        Ok(())
    }

    /// Puts a refused input at the front of the waiting ones.
    fn wait_for_room(&mut self, input: LogInput, cause: &(dyn std::error::Error + 'static)) {
        debug!(error = %ErrorChain(cause), "the log has no room");
        self.waiting.push_front(input);
    }

    /// Returns true if a change was made. Otherwise its replica is damaged, or there is no room for the
    /// change.
    fn check(&self, key: ReplicaKey, outcome: Result<(), ChangeFailure>) -> Result<bool, StorageError> {
        match outcome {
            Ok(()) => Ok(true),
            Err(ChangeFailure::Damaged(cause)) => {
                self.shared.damage(key, &*cause);
                Ok(false)
            }
            Err(ChangeFailure::NoRoom(_)) => Ok(false),
            Err(ChangeFailure::Failed(error)) => Err(error),
        }
    }

    fn append(&mut self, key: ReplicaKey, first: u64, records: &[Record]) -> Result<(), ChangeFailure> {
        let payloads: Vec<Bytes> = records.iter().map(encode_record).collect();
        self.log.append(stream_of(key), first, &payloads)?;
        let before = self.appended_bytes;
        self.appended_bytes += payloads.iter().map(|payload| payload.len() as u64).sum::<u64>();
        let is_ample = self.shared.disk.space().level == SpaceLevel::Ample;
        let checkpoint_bytes = if is_ample { CHECKPOINT_BYTES } else { CHECKPOINT_BYTES_SCARCE };
        if before < checkpoint_bytes && self.appended_bytes >= checkpoint_bytes {
            self.tasks.push(BackgroundTask::Checkpoint);
        }
        Ok(())
    }

    /// Creates the log of a replica. An existing stream is left from an earlier placement, and is so damaged
    /// that its partition is unknown.
    fn create(&mut self, key: ReplicaKey) -> Result<(), ChangeFailure> {
        if self.half_created != Some(key) {
            self.log.create(stream_of(key), 0)?;
            self.half_created = Some(key);
        }
        self.write_note(key, StreamMetadata::new(key.partition))?;
        self.half_created = None;
        self.shared.insert(key);
        Ok(())
    }

    fn write_note(&mut self, key: ReplicaKey, note: StreamMetadata) -> Result<(), ChangeError> {
        self.log.set_note(stream_of(key), &versioned(&note))?;
        self.written.insert(key, note);
        Ok(())
    }

    /// Does the first step of an installation; the [module](super) describes all steps. The second step makes
    /// a checkpoint in another thread, so that no other log has to wait. It begins after the sync that ends
    /// this step.
    fn begin_install(&mut self, key: ReplicaKey, op: LogChangeId, end: u64) -> Result<(), ChangeFailure> {
        let received = self.shared.take_received(key, end).ok_or_else(|| damaged(InstallFailed))?;
        let note = self.written.get(&key).copied().unwrap_or(StreamMetadata::new(key.partition));
        if let Err(error) = self.write_note(key, StreamMetadata { installing: Some(end), ..note }) {
            // The snapshot is needed again when there is room.
            let _ = self.shared.keep_received(key, end, received);
            return Err(error.into());
        }
        // Later changes of the replica go to `installing`, so those that wait for room have to get there first.
        let earlier = self.take_waiting(key);
        self.installing.insert(key, earlier);
        self.tasks.push(BackgroundTask::Install(Installation { key, op, received }));
        Ok(())
    }

    fn finish_install(&mut self, installed: InstalledSnapshot) -> Result<(), StorageError> {
        let InstalledSnapshot { key, op, outcome } = installed;
        // The replica may have been removed in the meantime.
        let Some(waiting) = self.installing.remove(&key) else { return Ok(()) };
        let outcome = match outcome {
            Ok(end) => match self.reset(key, end) {
                Err(ChangeFailure::NoRoom(cause)) => {
                    self.installing.insert(key, waiting);
                    self.wait_for_room(
                        LogInput::Installed(InstalledSnapshot { key, op, outcome: Ok(end) }),
                        &*cause,
                    );
                    return Ok(());
                }
                outcome => outcome,
            },
            Err(refusal) => Err(refusal),
        };
        if !self.check(key, outcome)? {
            return Ok(());
        }
        self.unsynced.push((key, op));
        waiting.into_iter().try_for_each(|input| self.handle_input(input))
    }

    /// Does the third step of an installation: the log continues after the snapshot.
    fn reset(&mut self, key: ReplicaKey, end: u64) -> Result<(), ChangeFailure> {
        self.log.reset(stream_of(key), end)?;
        self.commits.remove(&key);
        self.write_note(key, StreamMetadata { commit: end, ..StreamMetadata::new(key.partition) })?;
        Ok(())
    }

    fn remove(&mut self, key: ReplicaKey) -> Result<(), StorageError> {
        self.installing.remove(&key);
        self.written.remove(&key);
        self.commits.remove(&key);
        match self.log.remove(stream_of(key)).map_err(ChangeFailure::from) {
            // The stream may be missing.
            Ok(()) | Err(ChangeFailure::Damaged(_)) => {}
            Err(ChangeFailure::Failed(error)) => return Err(error),
            Err(ChangeFailure::NoRoom(cause)) => self.wait_for_room(LogInput::Remove { key }, &*cause),
        }
        Ok(())
    }
}

// Work after a checkpoint.
impl LogWorker {
    fn handle_checkpoint(&mut self, mut offsets: BTreeMap<StateKey, u64>) -> Result<(), StorageError> {
        self.appended_bytes = 0;
        if self.log.segment_count() >= TAILS_SEGMENTS_EVICT {
            self.evict_largest_tail();
        }
        let kept = self.kept();
        self.is_upkeep_deferred = false;
        let is_kept_the_same = kept == self.kept;
        self.kept = kept;
        let before = std::mem::take(&mut self.checkpointed);
        let mut refused = Vec::new();
        for (state, offset) in &offsets {
            // Idle replicas cost nothing, unless they have to release more records than before.
            if is_kept_the_same && before.get(state) == Some(offset) {
                continue;
            }
            if let Some(key) = self.shared.key_of(*state) {
                let outcome = self.release(key, *offset);
                if matches!(outcome, Err(ChangeFailure::NoRoom(_))) {
                    refused.push(*state);
                }
                self.check(key, outcome)?;
            }
        }
        // The next checkpoint tries again.
        offsets.retain(|state, _| !refused.contains(state));
        self.checkpointed = offsets;
        for (key, commit) in std::mem::take(&mut self.commits) {
            let outcome = self.note_commit(key, commit);
            self.check(key, outcome)?;
        }
        Ok(())
    }

    /// Makes room at the expense of the busiest partition, so that the copies of other partitions can finish.
    fn evict_largest_tail(&self) {
        let log_bytes = self.log.segment_count() as u64 * self.log.segment_bytes();
        if self.log.live_bytes() <= log_bytes * COMPACT_LIVE_PERCENT_MAX / 100 {
            // Compaction can make room, for example after the previous eviction.
            return;
        }
        let tails = self.shared.tails.begun().into_iter();
        let largest =
            tails.map(|(key, start)| (self.log.live_bytes_from(stream_of(key), start), key, start)).max();
        if let Some((bytes, key, start)) = largest.filter(|(bytes, ..)| *bytes >= self.log.segment_bytes()) {
            self.shared.tails.evict(key, start);
            warn!(
                partition = %key.partition, bytes,
                "the log has no room for the writes since a copy began, so the copy must be repeated; if this recurs, raise `copy_rate` or write less"
            );
        }
    }

    /// Returns which records there is room for. Records can be large and replicas many, so without a limit
    /// the kept records would fill the log. When there are too many, all replicas keep fewer, so that none of
    /// them needs a complete copy because of the others.
    fn kept(&self) -> RetainedRecords {
        let level = self.shared.disk.space().level;
        // A full disk has no room for kept records.
        let is_full = self.is_upkeep_deferred || level >= SpaceLevel::Low;
        let segments = if is_full { usize::MAX } else { self.log.segment_count() };
        let room = if level == SpaceLevel::Ample { self.kept_segments() } else { KEPT_SEGMENTS_MIN };
        let left = (2 * room).saturating_sub(segments).min(room);
        let records = (self.records_kept * left as u64).div_ceil(room as u64);
        let tails = if segments < TAILS_SEGMENTS_MAX { self.shared.tails.starts() } else { BTreeMap::new() };
        RetainedRecords { records, tails }
    }

    /// Returns the number of segments up to which the log keeps all records that it may: as many as the
    /// states take up. States in memory don't count.
    fn kept_segments(&self) -> usize {
        if !self.shared.store.is_durable() {
            return KEPT_SEGMENTS;
        }
        let segments = self.shared.store.disk_use().file_bytes / self.log.segment_bytes();
        usize::try_from(segments).unwrap_or(KEPT_SEGMENTS).clamp(KEPT_SEGMENTS_MIN, KEPT_SEGMENTS)
    }

    /// Releases the records that a durable state covers, except for those that other replicas may still
    /// request.
    fn release(&mut self, key: ReplicaKey, offset: u64) -> Result<(), ChangeFailure> {
        let tail = self.kept.tails.get(&key).copied().unwrap_or(offset);
        let below = offset.saturating_sub(self.kept.records).min(tail);
        let Some(records) = self.undamaged_records(key) else { return Ok(()) };
        // If the state is ahead of the log, an installation is not complete yet.
        if below <= records.start || offset > records.end {
            return Ok(());
        }
        self.log.release(stream_of(key), below)?;
        self.shared.emit(StorageEvent::Released { key, start: below });
        Ok(())
    }

    /// Returns the offsets in the log of a replica, or `None` if the log is missing or damaged.
    fn undamaged_records(&self, key: ReplicaKey) -> Option<Range<u64>> {
        self.log.stream(stream_of(key)).filter(|status| !status.damaged).map(|status| status.records)
    }

    fn note_commit(&mut self, key: ReplicaKey, commit: u64) -> Result<(), ChangeFailure> {
        let Some(records) = self.undamaged_records(key) else { return Ok(()) };
        let Some(note) = self.written.get(&key).copied() else { return Ok(()) };
        let commit = commit.min(records.end);
        if commit <= note.commit {
            return Ok(());
        }
        match self.write_note(key, StreamMetadata { commit, ..note }) {
            // The note is optional. Changes that need the room more are refused by themselves.
            Err(ChangeError::DiskFull(_) | ChangeError::SegmentsFull | ChangeError::TableFull { .. }) => {
                Ok(())
            }
            outcome => Ok(outcome?),
        }
    }
}

// Reads and upkeep.
impl LogWorker {
    fn fetch(
        &mut self,
        key: ReplicaKey,
        token: FetchToken,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<(), StorageError> {
        let first = range.start;
        match self.log.begin_read(stream_of(key), range, bytes_max as u64) {
            Ok(pending) => self.tasks.push(BackgroundTask::Read(ReadTask { key, token, first, pending })),
            Err(ReadError::Poisoned) => return Err(log_failed(LogError::Poisoned)),
            Err(error) => {
                if matches!(error, ReadError::Damaged { .. }) {
                    self.shared.damage(key, &error);
                }
                self.shared.emit(StorageEvent::Fetched { key, token, first, records: Vec::new() });
            }
        }
        Ok(())
    }

    fn start_upkeep(&mut self) -> Result<(), StorageError> {
        let (segments, bytes) = (self.log.segment_count() as u64, self.log.live_bytes());
        *self.shared.log_metrics.size.lock() = LogSize { segments, bytes };
        // Segments with little needed data take up space that is needed elsewhere.
        let is_low = self.shared.disk.space().level >= SpaceLevel::Low;
        if self.log.segment_count() > if is_low { 1 } else { COMPACT_SEGMENTS } {
            self.compact()?;
        }
        if !self.is_upkeep_running
            && !self.is_upkeep_deferred
            && let Some(pending) = self.log.begin_upkeep()
        {
            self.is_upkeep_running = true;
            self.tasks.push(BackgroundTask::Upkeep(pending));
        }
        Ok(())
    }

    fn finish_upkeep(&mut self, finished: FinishedUpkeep) -> Result<(), StorageError> {
        self.is_upkeep_running = false;
        match self.log.finish_upkeep(finished) {
            Err(error @ ChangeError::DiskFull(_)) => {
                warn!(error = %ErrorChain(&error), "could not prepare a segment of the log");
                self.is_upkeep_deferred = true;
                Ok(())
            }
            outcome => outcome.map_err(StorageError::Log),
        }
    }

    fn compact(&mut self) -> Result<(), StorageError> {
        match self.log.compact(COMPACT_BYTES) {
            Ok(progress) if progress.lost_count > 0 => self.find_damaged(),
            Ok(_) => {}
            Err(CompactError::Read(ReadError::Disk(error))) => {
                return Err(StorageError::LogUnreadable(error));
            }
            Err(CompactError::Log(error)) => return Err(log_failed(error)),
            Err(error) => {
                warn!(error = %ErrorChain(&error), "could not compact a segment of the log");
            }
        }
        Ok(())
    }

    fn find_damaged(&self) {
        for key in self.written.keys() {
            let stream = stream_of(*key);
            if self.log.stream(stream).is_some_and(|status| status.damaged) {
                self.shared.damage(*key, &ReadError::Damaged { stream });
            }
        }
    }
}

impl ReadTask {
    /// Reads the records and reports them. If they are damaged, marks the replica and reports no records.
    /// An error of the disk stops the storage.
    pub(crate) fn run(self, shared: &Shared) {
        let Self { key, token, first, pending } = self;
        let records: Result<Vec<Record>, BoxError> = match pending.run() {
            Ok(read) => read.into_iter().map(|(_, bytes)| Ok(decode_record(bytes)?)).collect(),
            Err(ReadError::Disk(error)) => return shared.fail(StorageError::LogUnreadable(error)),
            Err(error) => Err(error.into()),
        };
        let records = records.unwrap_or_else(|error| {
            shared.damage(key, &*error);
            Vec::new()
        });
        shared.emit(StorageEvent::Fetched { key, token, first, records });
    }
}

impl From<ChangeError> for ChangeFailure {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Log(_) => Self::Failed(StorageError::Log(error)),
            ChangeError::DiskFull(_) | ChangeError::SegmentsFull => Self::NoRoom(Box::new(error)),
            ChangeError::TableFull { .. } => Self::Failed(StorageError::LogFull(error)),
            error => damaged(error),
        }
    }
}

pub(super) fn damaged(error: impl std::error::Error + Send + Sync + 'static) -> ChangeFailure {
    ChangeFailure::Damaged(Box::new(error))
}

fn log_failed(error: LogError) -> StorageError {
    StorageError::Log(error.into())
}

/// Returns the log's id of a replica.
pub(super) fn stream_of(key: ReplicaKey) -> StreamId {
    StreamId(key.uid.0)
}
