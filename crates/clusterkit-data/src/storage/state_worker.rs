//! Applies records to states.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::{Operation, Record, ReplicaKey, SessionConfig, SessionDecision};
use clusterkit_storage::state_store::{self, StateError};

use super::codec::{UnknownFormat, decode_outcome, encode_outcome};
use super::limits::{PART_BYTES, PART_CHANGES, SPACE_RETRY};
use super::rows::{Applied, session_changes};
use super::shared::{Loaded, Shared, lock, state_of};
use super::{ApplyResult, StorageError, StorageEvent};
use crate::error::WriteError;
use crate::machine::{LogEntry as Command, StateMachine, Transaction, View};

/// An input of a state worker.
#[derive(Debug)]
pub(crate) enum StateInput {
    /// Applies records. They must be committed, and durable in the log.
    Apply {
        /// Replica of the state.
        key: ReplicaKey,
        /// Offset of the first record. If it is not the next offset of the state, a snapshot was installed in
        /// between, and nothing is done.
        first: u64,
        /// The records.
        records: Vec<Record>,
    },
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
            Self::Apply { key, .. } | Self::Remove { key } => *key,
        }
    }

    /// Returns the size of the input while it waits in the queue, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Apply { records, .. } => records.iter().map(Record::bytes).sum(),
            Self::Remove { .. } => 0,
        }
    }
}

/// Applies records to the states of some of the replicas.
pub(crate) struct StateWorker {
    shared: Arc<Shared>,
    /// Batches that wait for disk space, in order. There is at most one per replica, because the next batch
    /// only comes after this one is applied.
    waiting: VecDeque<Batch>,
    machine: Arc<dyn StateMachine>,
    sessions: SessionConfig,
}

/// Why a batch was not applied completely.
enum ApplyFailure {
    /// The store or the state machine failed.
    Apply(state_store::WriteError),
    /// A response that a session kept has an unknown format.
    Row(UnknownFormat),
}

/// Records that are to be applied.
struct Batch {
    key: ReplicaKey,
    first: u64,
    records: Vec<Record>,
    /// Results of the records that are already in the state.
    outcome: Outcome,
}

/// Results of applied records.
#[derive(Default)]
struct Outcome {
    results: Vec<(u64, ApplyResult)>,
    events: Vec<(u64, Bytes)>,
}

impl Outcome {
    fn append(&mut self, more: &mut Self) {
        self.results.append(&mut more.results);
        self.events.append(&mut more.events);
    }
}

/// Records that are written to the state together. This may be a part of a batch: the results of records
/// don't depend on where a part begins.
struct Part<'a> {
    transaction: Transaction<'a>,
    /// Position before the first record of this part.
    before: Applied,
    /// Size of the responses, in bytes.
    response_bytes: usize,
}

impl StateWorker {
    pub(super) fn new(shared: Arc<Shared>, machine: Arc<dyn StateMachine>, sessions: SessionConfig) -> Self {
        Self { shared, waiting: VecDeque::new(), machine, sessions }
    }

    /// Carries out all inputs, in order and as far as the disk has room. Does nothing after a failure.
    pub(crate) fn step(&mut self, inputs: Vec<StateInput>) {
        let was_stalled = !self.waiting.is_empty();
        for input in inputs {
            match input {
                StateInput::Apply { key, first, records } => {
                    self.waiting.push_back(Batch { key, first, records, outcome: Outcome::default() });
                }
                StateInput::Remove { key } => {
                    self.waiting.retain(|batch| batch.key != key);
                    self.remove(key);
                }
            }
        }
        while let Some(batch) = self.waiting.pop_front() {
            if let Some(batch) = self.apply(batch) {
                self.waiting.push_front(batch);
                break;
            }
        }
        let is_stalled = !self.waiting.is_empty();
        if is_stalled != was_stalled {
            self.shared.note_stalled(is_stalled);
        }
    }

    /// Returns how long to wait for inputs before the next step. `None` means without limit; there is a limit
    /// only while a batch waits for disk space.
    pub(super) fn timeout(&self) -> Option<Duration> {
        (!self.waiting.is_empty()).then_some(SPACE_RETRY)
    }

    /// Applies a batch. Returns the batch if the disk has no room for all of it.
    fn apply(&self, mut batch: Batch) -> Option<Batch> {
        let key = batch.key;
        let slot = self.shared.slot(key);
        let mut slot = lock(&slot);
        if self.shared.has_failed() || self.shared.is_damaged(key) {
            return None;
        }
        let next = batch.first + batch.outcome.results.len() as u64;
        let loaded = self.shared.load(key, &mut slot).filter(|loaded| loaded.applied.end == next)?;
        let applied = self.apply_records(loaded, &mut batch);
        let end = loaded.applied.end;
        match applied {
            Ok(()) => {
                drop(slot);
                let Batch { first, outcome: Outcome { results, events }, .. } = batch;
                self.shared.emit(StorageEvent::Applied { key, first, end, results, events });
                None
            }
            Err(failure) => {
                *slot = None;
                drop(slot);
                if matches!(failure, ApplyFailure::Apply(state_store::WriteError::Full { .. })) {
                    return Some(batch);
                }
                self.handle_failure(key, failure);
                None
            }
        }
    }

    fn handle_failure(&self, key: ReplicaKey, failure: ApplyFailure) {
        match failure {
            ApplyFailure::Apply(state_store::WriteError::State(error)) => {
                self.shared.note_state_error(key, error);
            }
            ApplyFailure::Apply(error) => self.shared.damage(key, &error),
            ApplyFailure::Row(error) => self.shared.damage(key, &error),
        }
    }

    /// Applies the records of the batch that are not in the state yet.
    fn apply_records(&self, loaded: &mut Loaded, batch: &mut Batch) -> Result<(), ApplyFailure> {
        let Batch { key, records, outcome, .. } = batch;
        let (key, done) = (*key, outcome.results.len());
        // Results of the records in the current part. They become valid once the part is written.
        let mut of_part = Outcome::default();
        let mut part = self.part(key, loaded);
        for record in &records[done..] {
            let offset = loaded.applied.end;
            let result = self.apply_record(key, loaded, record, &mut part)?;
            of_part.results.push((offset, result));
            of_part.events.extend(part.transaction.take_events().into_iter().map(|event| (offset, event)));
            loaded.applied.epochs.note(record.epoch, offset);
            loaded.applied.time = loaded.applied.time.max(record.time);
            loaded.applied.end += 1;
            if part.is_full(loaded) {
                self.write(key, loaded, part)?;
                outcome.append(&mut of_part);
                part = self.part(key, loaded);
            }
        }
        if part.before.end < loaded.applied.end {
            self.write(key, loaded, part)?;
        }
        outcome.append(&mut of_part);
        Ok(())
    }

    fn part(&self, key: ReplicaKey, loaded: &Loaded) -> Part<'_> {
        let view = View::new(&*self.shared.store, state_of(key));
        Part { transaction: Transaction::new(view), before: loaded.applied.clone(), response_bytes: 0 }
    }

    fn apply_record(
        &self,
        key: ReplicaKey,
        loaded: &mut Loaded,
        record: &Record,
        part: &mut Part<'_>,
    ) -> Result<ApplyResult, ApplyFailure> {
        let offset = loaded.applied.end;
        let decision = loaded.sessions.decide(&self.sessions, offset, record);
        let (SessionDecision::Apply, Operation::Write { request, payload }) = (&decision, &record.entry)
        else {
            return result_of(decision).map_err(ApplyFailure::Row);
        };
        let command = Command::new(key.partition, (record.epoch, offset), record.time, payload);
        let response = self.machine.apply(&command, &mut part.transaction);
        let response = response.map_err(|error| ApplyFailure::Apply(error.into()))?;
        let outcome = part.transaction.end_command(&response).map(|()| response);
        if let Some(request) = request {
            // A refusal is kept like a response, so that a late copy of a refused command doesn't take
            // effect.
            let kept = encode_outcome(&outcome);
            part.response_bytes += kept.len();
            loaded.sessions.note_answer(&self.sessions, *request, kept);
        }
        Ok(outcome.map(|response| (response, false)).map_err(WriteError::EffectTooLarge))
    }

    /// Writes a part to the store, with the library's own rows.
    fn write(&self, key: ReplicaKey, loaded: &mut Loaded, part: Part<'_>) -> Result<(), ApplyFailure> {
        let mut changes = part.transaction.into_changes();
        changes.extend(loaded.applied.changes_since(&part.before));
        changes.extend(session_changes(loaded.sessions.take_changes()));
        self.shared.store.apply(state_of(key), &changes, loaded.applied.end).map_err(ApplyFailure::Apply)
    }

    fn remove(&self, key: ReplicaKey) {
        if self.shared.has_failed() {
            return;
        }
        let slot = self.shared.slot(key);
        let mut slot = lock(&slot);
        *slot = None;
        self.shared.forget(key);
        match self.shared.store.drop_replica(state_of(key)) {
            Ok(()) => {}
            Err(StateError::Damaged(damage)) => self.shared.note_damage(damage),
            Err(error) => self.shared.fail(StorageError::State(error)),
        }
    }
}

impl Part<'_> {
    fn is_full(&self, loaded: &Loaded) -> bool {
        let count = self.transaction.count() + loaded.sessions.changed_count();
        self.transaction.bytes() + self.response_bytes >= PART_BYTES || count >= PART_CHANGES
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
