//! The library's own rows in the state of a replica. They are written in the same batches as the users'
//! entries. So they always match the applied offset, and snapshots and digests include them:
//!
//! - `e`: the epochs of all applied records, written when a new epoch begins;
//! - `t`: the time of the last applied record;
//! - `s`, epoch, offset: a session, with the time of its last use and its floor;
//! - `a`, epoch, offset, sequence: a response of that session.
//!
//! Numbers in keys are big-endian, so that they sort. The users' keys begin with [`USER_PREFIX`].

use std::ops::Bound;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use clusterkit_core::id::Epoch;
use clusterkit_core::replica::{EpochIndex, LogTime, SessionChanges, SessionId, SessionRow, Sessions};
use clusterkit_storage::state_store::{
    Change, Query, ReplicaKey as StateKey, StateError, StateStore, StateView,
};

use super::codec::{UnknownFormat, unversioned, versioned};
use crate::machine::USER_PREFIX;

const EPOCHS_KEY: &[u8] = b"e";
const TIME_KEY: &[u8] = b"t";
const SESSION_PREFIX: u8 = b's';
const RESPONSE_PREFIX: u8 = b'a';

const _: () = assert!(USER_PREFIX != SESSION_PREFIX && USER_PREFIX != RESPONSE_PREFIX);
const _: () = assert!(USER_PREFIX != EPOCHS_KEY[0] && USER_PREFIX != TIME_KEY[0]);

/// Position, epochs and time of the records that were applied to a state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    /// Offset after the last applied record.
    pub(crate) end: u64,
    /// Epochs of the applied records.
    pub(crate) epochs: EpochIndex,
    /// Time of the last applied record.
    pub(crate) time: LogTime,
}

/// The rows of a state can't be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RowError {
    /// A row has an unknown format. The replica is damaged.
    #[error(transparent)]
    Row(#[from] UnknownFormat),
    /// The store failed.
    #[error(transparent)]
    State(#[from] StateError),
}

impl Applied {
    /// Reads the rows `e` and `t`. A missing state has no applied records.
    pub(crate) fn read(store: &dyn StateStore, state: StateKey) -> Result<Self, RowError> {
        let Some(end) = store.applied_offset(state)? else { return Ok(Self::default()) };
        let epochs = store.get(state, EPOCHS_KEY)?.map(|row| unversioned(&row)).transpose()?;
        let time = store.get(state, TIME_KEY)?.map(|row| unversioned(&row)).transpose()?;
        Ok(Self { end, epochs: epochs.unwrap_or_default(), time: time.unwrap_or_default() })
    }

    /// Returns the rows that changed since `before`.
    pub(crate) fn changes_since(&self, before: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut put = |key, value| changes.push(Change::Put { key: Bytes::from_static(key), value });
        if self.epochs != before.epochs {
            put(EPOCHS_KEY, versioned(&self.epochs));
        }
        if self.time != before.time {
            put(TIME_KEY, versioned(&self.time));
        }
        changes
    }
}

/// Reads the time of the last record that was applied to a state.
pub(crate) fn read_time(state: &dyn StateView) -> Result<LogTime, RowError> {
    let row = state.get(TIME_KEY)?;
    Ok(row.map(|row| unversioned(&row)).transpose()?.unwrap_or_default())
}

/// Reads the sessions of a state.
pub(crate) fn read_sessions(store: &dyn StateStore, state: StateKey) -> Result<Sessions, RowError> {
    let mut sessions = Vec::new();
    for_each_row(store, state, SESSION_PREFIX, |key, row| {
        let (used_at, floor) = unversioned(row)?;
        sessions.push((session_in(key)?, SessionRow { used_at, floor }));
        Ok(())
    })?;
    let mut responses = Vec::new();
    for_each_row(store, state, RESPONSE_PREFIX, |key, response| {
        let (session, mut sequence) = key.split_at_checked(17).ok_or(UnknownFormat)?;
        let session = session_in(session)?;
        let sequence = if sequence.len() == 8 { sequence.get_u64() } else { return Err(UnknownFormat) };
        responses.push(((session, sequence), response.clone()));
        Ok(())
    })?;
    Ok(Sessions::restored(sessions, responses))
}

/// Returns the rows of the sessions that changed.
pub(crate) fn session_changes(changes: SessionChanges) -> Vec<Change> {
    let SessionChanges { sessions, responses } = changes;
    let sessions = sessions.into_iter().map(|(id, row)| {
        let row = row.map(|row| versioned(&(row.used_at, row.floor)));
        Change::new(session_key(SESSION_PREFIX, id).freeze(), row)
    });
    let responses = responses.into_iter().map(|((id, sequence), response)| {
        let mut key = session_key(RESPONSE_PREFIX, id);
        key.put_u64(sequence);
        Change::new(key.freeze(), response)
    });
    sessions.chain(responses).collect()
}

fn session_key(prefix: u8, id: SessionId) -> BytesMut {
    let mut key = BytesMut::with_capacity(25);
    key.put_u8(prefix);
    key.put_u64(id.epoch.0);
    key.put_u64(id.offset);
    key
}

fn session_in(key: &[u8]) -> Result<SessionId, UnknownFormat> {
    match key.split_first() {
        Some((_, mut rest)) if rest.len() == 16 => {
            Ok(SessionId { epoch: Epoch(rest.get_u64()), offset: rest.get_u64() })
        }
        _ => Err(UnknownFormat),
    }
}

/// Calls `visit` for each row whose key begins with `prefix`.
fn for_each_row(
    store: &dyn StateStore,
    state: StateKey,
    prefix: u8,
    mut visit: impl FnMut(&[u8], &Bytes) -> Result<(), UnknownFormat>,
) -> Result<(), RowError> {
    let end = [prefix + 1];
    let mut after = Bytes::copy_from_slice(&[prefix]);
    loop {
        // No key consists of the prefix alone.
        let query = Query { start: Bound::Excluded(&after), end: Bound::Excluded(&end), ..Query::default() };
        let found = store.range(state, &query)?;
        for (key, value) in &found.entries {
            visit(key, value)?;
        }
        match found.entries.into_iter().next_back() {
            Some((last, _)) if !found.is_complete => after = last,
            _ => return Ok(()),
        }
    }
}
