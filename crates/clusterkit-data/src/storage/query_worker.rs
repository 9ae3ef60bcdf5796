//! Answers queries of states.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use clusterkit_core::replica::{LogTime, ReadId, ReplicaKey};
use clusterkit_storage::state_store::StateView;
use parking_lot::Mutex;

use super::StorageEvent;
use super::memory_view::MemoryView;
use super::rows::{RowError, read_time};
use super::shared::{Shared, state_of};
use crate::error::QueryError;
use crate::machine::{QueryRequest, StateMachine, View};

/// A query of a state.
#[derive(Debug)]
pub(crate) struct QueuedQuery {
    /// Replica of the state.
    pub(crate) key: ReplicaKey,
    /// Id of the query.
    pub(crate) read: ReadId,
    /// Content of the query.
    pub(crate) query: Bytes,
    /// Current time of the partition's log.
    pub(crate) time: LogTime,
    /// Shows whether the client still waits for the response.
    pub(crate) is_awaited: ClientPresence,
}

/// Shows whether a client still waits for the response. The value behind it is dropped when the client gives
/// up.
pub(crate) type ClientPresence = Weak<()>;

/// Response to a query.
#[derive(Debug)]
pub(crate) struct QueryResult {
    pub(crate) response: Bytes,
    /// All records below this offset were applied to the state.
    pub(crate) applied: u64,
    /// Time that the query used.
    pub(crate) time: LogTime,
    /// Latest time that the response took as passed although no applied record has reached it. Zero if there
    /// is none.
    pub(crate) passed: LogTime,
}

/// Answers queries of any replica.
pub(crate) struct QueryWorker {
    shared: Arc<Shared>,
    machine: Arc<dyn StateMachine>,
}

impl QueryWorker {
    pub(super) fn new(shared: Arc<Shared>, machine: Arc<dyn StateMachine>) -> Self {
        Self { shared, machine }
    }

    /// Answers a query, if the client still waits for the response. Refuses it after a failure. A slow query of a
    /// state on a disk doesn't delay commands, and delays other queries only while all threads are busy.
    pub(crate) fn step(&self, queued: &QueuedQuery) {
        if queued.is_awaited.strong_count() == 0 {
            return;
        }
        let result = self.evaluate(queued.key, &queued.query, queued.time);
        self.shared.emit(StorageEvent::QueryDone { key: queued.key, read: queued.read, result });
    }

    /// Answers a query at once, if it reads only a few entries, if they are in memory, and if all records below
    /// `applied_min` are applied. Otherwise returns `None`.
    pub(crate) fn query_in_memory(
        &self,
        key: ReplicaKey,
        query: &Bytes,
        time: LogTime,
        applied_min: u64,
    ) -> Option<QueryResult> {
        if self.shared.has_failed() || self.shared.is_damaged(key) {
            return None;
        }
        let mut result = None;
        self.shared.store.read_in_memory(state_of(key), &mut |state| {
            if state.applied_offset() >= applied_min {
                let state = MemoryView::new(state);
                result = state.attempt(|| self.run(key, Some(&state), query, time)).flatten();
            }
        });
        result
    }

    fn evaluate(&self, key: ReplicaKey, query: &Bytes, time: LogTime) -> Result<QueryResult, QueryError> {
        if self.shared.has_failed() || self.shared.is_damaged(key) {
            return Err(QueryError::Damaged);
        }
        // While a state in memory has a view, the next command would have to copy all keys. So no commands
        // are applied to it meanwhile.
        let slot = (!self.shared.store.is_durable()).then(|| self.shared.slot(key));
        let _commands_wait = slot.as_deref().map(Mutex::lock);
        let result = self.shared.store.view(state_of(key)).map_err(RowError::from);
        match result.and_then(|state| self.run(key, state.as_deref(), query, time)) {
            Ok(result) => result.ok_or(QueryError::Panicked),
            Err(error) => {
                self.shared.note_row_error(key, error);
                // Another replica can answer.
                Err(QueryError::Damaged)
            }
        }
    }

    /// Returns `None` if the state machine panics. A query changes nothing, so the node can continue. If it stopped,
    /// retries of the query would stop the other replicas too.
    fn run(
        &self,
        key: ReplicaKey,
        state: Option<&dyn StateView>,
        query: &Bytes,
        time: LogTime,
    ) -> Result<Option<QueryResult>, RowError> {
        let logged = state.map(read_time).transpose()?.unwrap_or_default();
        let applied = state.map_or(0, StateView::applied_offset);
        let now = time.max(logged);
        let query = QueryRequest::new(key.partition, applied, now, query).logged(logged);
        let response = catch_unwind(AssertUnwindSafe(|| self.machine.query(&query, &View::of(state))));
        let response = response.ok().transpose()?;
        Ok(response.map(|response| QueryResult { response, applied, time: now, passed: query.passed() }))
    }
}
