//! Applies records to states.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::{
    Operation, Record, ReplicaKey, SessionConfig, SessionDecision, SessionRequest,
};
use clusterkit_storage::state_store::{Change, StateError, WriteError as StoreError};

use super::codec::{UnknownFormat, decode_outcome, encode_outcome};
use super::limits::{DIRECT_APPLY_BYTES_MAX, PART_BYTES, PART_CHANGES, SPACE_RETRY, STEP_BYTES_MAX};
use super::memory_view::MemoryView;
use super::rows::{Applied, session_changes};
use super::shared::{LoadedState, Shared, state_of};
use super::{ApplyResult, StorageError, StorageEvent};
use crate::error::WriteError;
use crate::machine::{LogEntry, StateMachine, Transaction, View};

/// An input of a state worker.
#[derive(Debug)]
pub(crate) enum StateInput {
    /// Applies records.
    Apply(Batch),
    /// Deletes a state.
    Remove {
        /// Replica of the state.
        key: ReplicaKey,
    },
}

impl StateInput {
    /// Returns the replica of the input.
    pub(super) fn key(&self) -> ReplicaKey {
        match self {
            Self::Apply(Batch { key, .. }) | Self::Remove { key } => *key,
        }
    }

    /// Returns the size of the input while it waits in the queue, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Apply(batch) => batch.bytes(),
            Self::Remove { .. } => 0,
        }
    }
}

/// Applies records to the states of some of the replicas.
pub(crate) struct StateWorker {
    shared: Arc<Shared>,
    /// Batches that wait for their next turn or for disk space. There is at most one per replica, because the next batch
    /// only comes after this one is applied.
    waiting: VecDeque<Batch>,
    /// True while the first batch waits for disk space.
    is_stalled: bool,
    machine: Arc<dyn StateMachine>,
    sessions: SessionConfig,
}

/// A batch that has records left after its turn.
enum UnfinishedBatch {
    Ready(Batch),
    DiskFull(Batch),
}

/// Why a part of a batch was not applied.
#[derive(Debug, thiserror::Error)]
enum ApplyFailure {
    /// The store or the state machine failed.
    #[error(transparent)]
    Apply(#[from] StoreError),
    /// A response that a session kept has an unknown format.
    #[error(transparent)]
    Row(#[from] UnknownFormat),
}

/// Records that are to be applied. They must be committed, and durable in the log.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) key: ReplicaKey,
    /// Offset of the first record. If the state doesn't continue there, a snapshot was installed in between, and
    /// nothing is done.
    first: u64,
    records: Vec<Record>,
    /// Results of the records that are already in the state, but not reported yet.
    outcome: BatchResults,
    has_had_turn: bool,
}

impl Batch {
    pub(crate) fn new(key: ReplicaKey, first: u64, records: Vec<Record>) -> Self {
        Self { key, first, records, outcome: BatchResults::default(), has_had_turn: false }
    }

    fn bytes(&self) -> usize {
        self.records.iter().map(Record::bytes).sum()
    }

    fn is_complete(&self) -> bool {
        self.outcome.results.len() == self.records.len()
    }

    /// Removes the applied records, and returns the event that reports them.
    fn take_applied(&mut self) -> StorageEvent {
        let (first, BatchResults { results, events }) = (self.first, std::mem::take(&mut self.outcome));
        self.records.drain(..results.len());
        self.first += results.len() as u64;
        self.has_had_turn = true;
        StorageEvent::Applied { key: self.key, first, end: self.first, results, events }
    }
}

/// Results of applied records.
#[derive(Debug, Default)]
struct BatchResults {
    results: Vec<(u64, ApplyResult)>,
    events: Vec<(u64, Bytes)>,
}

/// Records that are written to the state together. This may be a part of a batch: the results of records
/// don't depend on where a part begins.
struct SubBatch<'a> {
    transaction: Transaction<'a>,
    /// Position before the first record of this part.
    before: Applied,
    /// Size of the responses, in bytes.
    response_bytes: usize,
    /// Results of the records. They become valid once the part is written.
    outcome: BatchResults,
}

impl StateWorker {
    pub(super) fn new(shared: Arc<Shared>, machine: Arc<dyn StateMachine>, sessions: SessionConfig) -> Self {
        Self { shared, waiting: VecDeque::new(), is_stalled: false, machine, sessions }
    }

    /// Accepts inputs, and applies one part of each batch, as far as the disk has room. So a busy replica delays the others
    /// only by a part. Does nothing after a failure.
    pub(crate) fn step(&mut self, inputs: Vec<StateInput>) {
        for input in inputs {
            match input {
                StateInput::Apply(batch) => self.waiting.push_back(batch),
                StateInput::Remove { key } => {
                    self.waiting.retain(|batch| batch.key != key);
                    self.remove(key);
                }
            }
        }
        let was_stalled = self.is_stalled;
        self.run_round();
        // Further inputs must stay in the queue, whose size slows down writes.
        while self.has_work() && self.waiting.iter().map(Batch::bytes).sum::<usize>() > STEP_BYTES_MAX {
            self.run_round();
        }
        if self.is_stalled != was_stalled {
            self.shared.note_stalled(self.is_stalled);
        }
    }

    /// Gives each batch a turn. New batches go first, except after a full disk.
    fn run_round(&mut self) {
        if !std::mem::take(&mut self.is_stalled) {
            self.waiting.make_contiguous().sort_by_key(|batch| batch.has_had_turn);
        }
        for _ in 0..self.waiting.len() {
            match self.waiting.pop_front().and_then(|batch| self.apply(batch)) {
                None => {}
                Some(UnfinishedBatch::Ready(batch)) => self.waiting.push_back(batch),
                Some(UnfinishedBatch::DiskFull(batch)) => {
                    self.waiting.push_front(batch);
                    self.is_stalled = true;
                    return;
                }
            }
        }
    }

    /// Returns true if the next step should run at once, even without inputs.
    pub(super) fn has_work(&self) -> bool {
        !self.is_stalled && !self.waiting.is_empty()
    }

    /// Returns how long to wait for inputs before the next step. `None` means without limit; there is a limit
    /// only while a batch waits for disk space.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.is_stalled.then_some(SPACE_RETRY)
    }

    /// Applies and reports the next part of a batch. Returns `None` if the batch is complete or obsolete.
    fn apply(&self, mut batch: Batch) -> Option<UnfinishedBatch> {
        let key = batch.key;
        let slot = self.shared.slot(key);
        let mut slot = slot.lock();
        if self.shared.has_failed() || self.shared.is_damaged(key) {
            return None;
        }
        let next = batch.first + batch.outcome.results.len() as u64;
        self.shared.load(key, &mut slot)?;
        // Taken out, so that it is read again after an error or a panic.
        let mut loaded = slot.take_if(|loaded| loaded.applied.end == next)?;
        let applied = self.apply_part(&mut loaded, &mut batch);
        *slot = applied.is_ok().then_some(loaded);
        drop(slot);
        match applied {
            Ok(()) => {
                self.shared.emit(batch.take_applied());
                return (!batch.is_complete()).then_some(UnfinishedBatch::Ready(batch));
            }
            Err(ApplyFailure::Apply(StoreError::Full { .. })) => {
                return Some(UnfinishedBatch::DiskFull(batch));
            }
            Err(ApplyFailure::Apply(StoreError::State(error))) => self.shared.note_state_error(key, error),
            Err(error) => self.shared.damage(key, &error),
        }
        None
    }

    /// Writes the next part of a batch to the store, and adds its results to the batch.
    fn apply_part(&self, loaded: &mut LoadedState, batch: &mut Batch) -> Result<(), ApplyFailure> {
        let Batch { key, records, outcome, .. } = batch;
        let mut part = SubBatch::new(View::new(&*self.shared.store, state_of(*key)), loaded);
        for record in &records[outcome.results.len()..] {
            let result = self.apply_record(*key, loaded, record, &mut part)?;
            part.end_record(loaded, record, result);
            if part.is_full(loaded) {
                break;
            }
        }
        if part.before.end < loaded.applied.end {
            let (changes, BatchResults { results, events }) = part.finish(loaded);
            self.shared.store.apply(state_of(*key), &changes, loaded.applied.end)?;
            outcome.results.extend(results);
            outcome.events.extend(events);
        }
        Ok(())
    }

    fn apply_record(
        &self,
        key: ReplicaKey,
        loaded: &mut LoadedState,
        record: &Record,
        part: &mut SubBatch<'_>,
    ) -> Result<ApplyResult, ApplyFailure> {
        let offset = loaded.applied.end;
        let decision = loaded.sessions.decide(&self.sessions, offset, record);
        let (SessionDecision::Apply, Operation::Write { request, payload }) = (&decision, &record.entry)
        else {
            return Ok(result_of(decision)?);
        };
        let command = LogEntry::new(key.partition, record.epoch, offset, record.time, payload);
        let response = self.machine.apply(&command, &mut part.transaction).map_err(StoreError::State)?;
        Ok(self.end_command(loaded, part, *request, response))
    }

    /// Checks the limits of a command that the state machine has applied, and keeps its response in the session.
    fn end_command(
        &self,
        loaded: &mut LoadedState,
        part: &mut SubBatch<'_>,
        request: Option<SessionRequest>,
        response: Bytes,
    ) -> ApplyResult {
        let outcome = part.transaction.end_command(&response).map(|()| response);
        if let Some(request) = request {
            // A refusal is kept like a response, so that a late copy of a refused command doesn't take
            // effect.
            let kept = encode_outcome(&outcome);
            part.response_bytes += kept.len();
            loaded.sessions.note_response(&self.sessions, request, kept);
        }
        outcome.map(|response| (response, false)).map_err(WriteError::EffectTooLarge)
    }

    fn remove(&self, key: ReplicaKey) {
        if self.shared.has_failed() {
            return;
        }
        let slot = self.shared.slot(key);
        let mut slot = slot.lock();
        *slot = None;
        self.shared.forget(key);
        match self.shared.store.drop_replica(state_of(key)) {
            Ok(()) => {}
            Err(StateError::Damaged(damage)) => self.shared.note_damage(damage),
            Err(error) => self.shared.fail(StorageError::State(error)),
        }
    }
}

// Applying in the task of the caller.
impl StateWorker {
    /// Applies a small batch of [quick](StateMachine::is_quick) commands at once, as far as they read only what is in
    /// memory. Reads and writes no file. Returns the event of the complete batch, or the batch for a thread to finish.
    pub(crate) fn apply_in_memory(&self, mut batch: Batch) -> Result<StorageEvent, Batch> {
        let is_quick = |record: &Record| match &record.entry {
            Operation::Write { payload, .. } => self.machine.is_quick(payload),
            Operation::NoOp | Operation::OpenSession => false,
        };
        let applied = catch_unwind(AssertUnwindSafe(|| {
            let is_suited = batch.bytes() <= DIRECT_APPLY_BYTES_MAX && batch.records.iter().all(is_quick);
            is_suited.then(|| self.try_records(&batch))?
        }));
        match applied {
            Ok(outcome) => batch.outcome = outcome.unwrap_or_default(),
            Err(_) => self.shared.fail(StorageError::Panicked),
        }
        if batch.is_complete() { Ok(batch.take_applied()) } else { Err(batch) }
    }

    /// Applies the first records of a batch, and returns their results.
    fn try_records(&self, batch: &Batch) -> Option<BatchResults> {
        let key = batch.key;
        let slot = self.shared.slot(key);
        let mut slot = slot.try_lock()?;
        if self.shared.has_failed() || self.shared.is_damaged(key) {
            return None;
        }
        // Taken out, so that it is read again if the store doesn't get the changes.
        let mut loaded = slot.take_if(|loaded| loaded.applied.end == batch.first)?;
        let mut outcome = None;
        let written = self.shared.store.apply_in_memory(state_of(key), &mut |state| {
            let state = MemoryView::new(state);
            let mut part = SubBatch::new(View::of(Some(&state)), &loaded);
            for record in &batch.records {
                let Some(result) = self.try_record(key, &mut loaded, record, &mut part, &state) else {
                    break;
                };
                part.end_record(&mut loaded, record, result);
                if part.is_full(&loaded) {
                    break;
                }
            }
            let (changes, of_part) = part.finish(&mut loaded);
            outcome = Some(of_part);
            (loaded.applied.end > batch.first).then_some((changes, loaded.applied.end))
        });
        // A thread runs into the same error, and handles it.
        written.ok()?;
        *slot = Some(loaded);
        outcome
    }

    /// Applies a new command that reads only what is in memory. Otherwise changes nothing. Sessions can't be rolled
    /// back, so they learn of the record only after the state machine has succeeded.
    fn try_record(
        &self,
        key: ReplicaKey,
        loaded: &mut LoadedState,
        record: &Record,
        part: &mut SubBatch<'_>,
        state: &MemoryView<'_>,
    ) -> Option<ApplyResult> {
        let Operation::Write { request, payload } = &record.entry else { return None };
        if !loaded.sessions.will_apply(&self.sessions, record) {
            return None;
        }
        let offset = loaded.applied.end;
        let command = LogEntry::new(key.partition, record.epoch, offset, record.time, payload);
        let Some(response) = state.attempt(|| self.machine.apply(&command, &mut part.transaction)) else {
            part.transaction.rollback();
            return None;
        };
        assert_eq!(loaded.sessions.decide(&self.sessions, offset, record), SessionDecision::Apply);
        Some(self.end_command(loaded, part, *request, response))
    }
}

impl<'a> SubBatch<'a> {
    fn new(view: View<'a>, loaded: &LoadedState) -> Self {
        let (transaction, before) = (Transaction::new(view), loaded.applied.clone());
        Self { transaction, before, response_bytes: 0, outcome: BatchResults::default() }
    }

    /// Notes that the next record was applied.
    fn end_record(&mut self, loaded: &mut LoadedState, record: &Record, result: ApplyResult) {
        let offset = loaded.applied.end;
        self.outcome.results.push((offset, result));
        self.outcome.events.extend(self.transaction.take_events().into_iter().map(|event| (offset, event)));
        loaded.applied.epochs.note(record.epoch, offset);
        loaded.applied.time = loaded.applied.time.max(record.time);
        loaded.applied.end += 1;
    }

    /// Returns the changes for the store, with the library's own rows, and the results of the records.
    fn finish(self, loaded: &mut LoadedState) -> (Vec<Change>, BatchResults) {
        let mut changes = self.transaction.into_changes();
        changes.extend(loaded.applied.changes_since(&self.before));
        changes.extend(session_changes(loaded.sessions.take_changes()));
        (changes, self.outcome)
    }

    fn is_full(&self, loaded: &LoadedState) -> bool {
        let count = self.transaction.count() + loaded.sessions.changed_count();
        self.transaction.bytes() + self.response_bytes >= PART_BYTES
            || count.max(self.outcome.results.len()) >= PART_CHANGES
    }
}

fn result_of(decision: SessionDecision) -> Result<ApplyResult, UnknownFormat> {
    Ok(match decision {
        SessionDecision::Apply | SessionDecision::Nothing | SessionDecision::SessionOpened(_) => {
            Ok((Bytes::new(), false))
        }
        SessionDecision::Repeated(kept) => {
            decode_outcome(kept)?.map(|response| (response, true)).map_err(WriteError::EffectTooLarge)
        }
        SessionDecision::SessionExpired => Err(WriteError::SessionExpired),
        SessionDecision::TooOld => Err(WriteError::SessionTooOld),
    })
}
