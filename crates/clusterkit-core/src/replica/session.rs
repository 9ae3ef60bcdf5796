//! Sessions: apply each client request at most once (rule W3).
//!
//! A client opens a session, which writes a record to the log, and numbers its requests. Every replica
//! keeps the newest responses of every session together with the state. Only applied records change this
//! table, and snapshots contain it. So a repeated request gets the response of the first one on every node.
//!
//! If the table is stored as rows next to the state, [restore](Sessions::restored) it from these rows, and
//! after each batch write the rows that [`Sessions::take_changes`] returns. One record changes a limited
//! number of rows, which also limits the size of a batch.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::mistake::{DisabledRules, Mistake};
use super::record::{LogTime, Operation, Record, SessionId, SessionRequest};

/// Maximum number of sessions that one record ends because they were idle, and also the maximum that it
/// ends because their responses take too much space. Later records end the remaining ones. So a record
/// changes at most the rows of these sessions and a few of its own.
pub const SESSIONS_ENDED_MAX: usize = 64;

/// Limits of the session table. They must be the same on all replicas of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionConfig {
    /// Maximum number of sessions per partition. When another session is opened, the one that was used
    /// least recently ends. Default 4,096.
    pub sessions_max: usize,
    /// Maximum number of responses that a session keeps, and thus the maximum number of concurrent requests
    /// of a client. Default 64.
    pub responses_max: usize,
    /// Maximum size of all responses together, in bytes. Default 4 MiB. Above this size, the least recently
    /// used sessions end, at most [`SESSIONS_ENDED_MAX`] per record; if only one session is left, its
    /// oldest responses are removed. Every snapshot contains all responses.
    pub responses_bytes_max: usize,
    /// Minimum time for which an unused session is kept, measured by the timestamps of records. Default 10
    /// min.
    pub idle_max: Duration,
    /// Protocol rule that is disabled on purpose, to check that tests notice.
    #[doc(hidden)]
    pub mistakes: DisabledRules,
}

impl SessionConfig {
    /// Default of `responses_max`.
    pub const RESPONSES_MAX_DEFAULT: usize = 64;

    /// Returns true if a session that was last used at `used_at` has expired by `now`.
    fn is_idle(&self, used_at: LogTime, now: LogTime) -> bool {
        let idle_ms = u64::try_from(self.idle_max.as_millis()).unwrap_or(u64::MAX);
        used_at.0.saturating_add(idle_ms) < now.0
    }
}

impl Default for SessionConfig {
    fn default() -> Self {
        Self {
            sessions_max: 4_096,
            responses_max: Self::RESPONSES_MAX_DEFAULT,
            responses_bytes_max: 4 << 20,
            idle_max: Duration::from_mins(10),
            mistakes: DisabledRules::default(),
        }
    }
}

/// Sessions of one partition.
///
/// Invariants:
/// - the table depends only on the records that were applied;
/// - `by_use` contains every session once, under the time of its last use;
/// - `responses_bytes` is the total size of all responses;
/// - a session keeps only responses above `floor`, and every request up to `floor` was answered or refused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    by_use: BTreeSet<(LogTime, SessionId)>,
    responses_bytes: usize,
    /// Rows that changed since they were last written. `None` if changes aren't tracked.
    #[serde(skip)]
    touched: Option<DirtyRows>,
}

/// Keys of rows that may differ from their stored version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct DirtyRows {
    sessions: BTreeSet<SessionId>,
    responses: BTreeSet<(SessionId, u64)>,
}

/// Row of a session, without its responses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRow {
    /// Time of the last use.
    pub used_at: LogTime,
    /// Requests up to this number were answered or refused, and their responses are no longer kept.
    pub floor: u64,
}

/// Changed rows with their current values. `None` means that the row doesn't exist any more, if it ever
/// did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionChanges {
    /// Changed sessions.
    pub sessions: BTreeMap<SessionId, Option<SessionRow>>,
    /// Changed responses, by session and request number.
    pub responses: BTreeMap<(SessionId, u64), Option<Bytes>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    row: SessionRow,
    responses: BTreeMap<u64, Bytes>,
}

/// Decision about a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionDecision {
    /// Apply the payload. If the record has a request id, store the response with
    /// [`Sessions::note_response`].
    Apply,
    /// Don't apply the record: the request already took effect. Contains the response of the first
    /// execution.
    Repeated(Bytes),
    /// Don't apply the record: the session has ended or never existed. It is unknown whether an earlier
    /// copy of the request took effect.
    SessionExpired,
    /// The record opened this session. There is nothing else to apply.
    SessionOpened(SessionId),
    /// Don't apply the record: the response was already removed, so it is unknown whether the request took
    /// effect.
    TooOld,
    /// There is nothing to apply.
    Nothing,
}

impl Sessions {
    /// Restores the table from stored rows and tracks changes from now on. Responses without a session row
    /// are ignored.
    #[must_use]
    pub fn restored(
        sessions: impl IntoIterator<Item = (SessionId, SessionRow)>,
        responses: impl IntoIterator<Item = ((SessionId, u64), Bytes)>,
    ) -> Self {
        let mut restored = Self { touched: Some(DirtyRows::default()), ..Self::default() };
        for (id, row) in sessions {
            restored.by_use.insert((row.used_at, id));
            restored.sessions.insert(id, Session { row, responses: BTreeMap::new() });
        }
        for ((id, sequence), response) in responses {
            if let Some(session) = restored.sessions.get_mut(&id) {
                restored.responses_bytes += response.len();
                session.responses.insert(sequence, response);
            }
        }
        restored
    }

    /// Returns the rows that changed since the table was restored or since the last call. Empty for a table
    /// that was not created by [`restored`](Self::restored), because only such a table tracks changes.
    pub fn take_changes(&mut self) -> SessionChanges {
        let Some(touched) = self.touched.as_mut().map(core::mem::take) else {
            return SessionChanges::default();
        };
        let session = |id: SessionId| (id, self.sessions.get(&id).map(|session| session.row));
        let response = |(id, sequence): (SessionId, u64)| {
            let responses = self.sessions.get(&id).map(|session| &session.responses);
            ((id, sequence), responses.and_then(|responses| responses.get(&sequence)).cloned())
        };
        SessionChanges {
            sessions: touched.sessions.into_iter().map(session).collect(),
            responses: touched.responses.into_iter().map(response).collect(),
        }
    }

    /// Returns the number of rows that [`take_changes`](Self::take_changes) would return.
    #[must_use]
    pub fn changed_count(&self) -> usize {
        self.touched.as_ref().map_or(0, |touched| touched.sessions.len() + touched.responses.len())
    }

    /// Decides what to do with the next record, which is at `offset`.
    pub fn decide(&mut self, config: &SessionConfig, offset: u64, record: &Record) -> SessionDecision {
        self.expire(config, record.time);
        match &record.entry {
            Operation::NoOp => SessionDecision::Nothing,
            Operation::OpenSession => {
                self.open(config, SessionId { epoch: record.epoch, offset }, record.time)
            }
            Operation::Write { request: None, .. } => SessionDecision::Apply,
            Operation::Write { request: Some(request), .. } => {
                match self.decide_request(*request, record.time) {
                    SessionDecision::Repeated(_) if config.mistakes.has(Mistake::SessionsIgnored) => {
                        SessionDecision::Apply
                    }
                    SessionDecision::Apply if config.mistakes.has(Mistake::ResponseOfLaterRequest) => {
                        let later =
                            self.response(SessionRequest { sequence: request.sequence + 1, ..*request });
                        later.cloned().map_or(SessionDecision::Apply, SessionDecision::Repeated)
                    }
                    decision => decision,
                }
            }
        }
    }

    /// Returns true only if [`decide`](Self::decide) would return [`SessionDecision::Apply`] for this record. Changes
    /// nothing.
    #[must_use]
    pub fn will_apply(&self, config: &SessionConfig, record: &Record) -> bool {
        let Operation::Write { request, .. } = &record.entry else { return false };
        let Some(SessionRequest { session, sequence }) = request else { return true };
        self.sessions.get(session).is_some_and(|session| {
            let is_new = *sequence > session.row.floor && !session.responses.contains_key(sequence);
            is_new && !config.is_idle(session.row.used_at, record.time)
        })
    }

    fn open(&mut self, config: &SessionConfig, id: SessionId, time: LogTime) -> SessionDecision {
        if self.sessions.len() >= config.sessions_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.end(oldest);
        }
        let row = SessionRow { used_at: time, floor: 0 };
        self.sessions.insert(id, Session { row, responses: BTreeMap::new() });
        self.by_use.insert((time, id));
        self.touch(id, []);
        SessionDecision::SessionOpened(id)
    }

    fn decide_request(&mut self, request: SessionRequest, time: LogTime) -> SessionDecision {
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return SessionDecision::SessionExpired;
        };
        if let Some(touched) = &mut self.touched {
            touched.sessions.insert(request.session);
        }
        self.by_use.remove(&(session.row.used_at, request.session));
        session.row.used_at = time;
        self.by_use.insert((time, request.session));
        match session.responses.get(&request.sequence) {
            Some(response) => SessionDecision::Repeated(response.clone()),
            None if request.sequence <= session.row.floor => SessionDecision::TooOld,
            None => SessionDecision::Apply,
        }
    }

    /// Stores the response to a request that was just applied.
    pub fn note_response(&mut self, config: &SessionConfig, request: SessionRequest, response: Bytes) {
        let Some(session) = self.sessions.get_mut(&request.session) else { return };
        self.responses_bytes += response.len();
        if let Some(before) = session.responses.insert(request.sequence, response) {
            self.responses_bytes -= before.len();
        }
        self.touch(request.session, [request.sequence]);
        self.forget_responses(request.session, |session, _| {
            session.responses.len() > config.responses_max.max(1)
        });
        for _ in 0..SESSIONS_ENDED_MAX {
            let oldest = self.by_use.iter().map(|(_, id)| *id).find(|id| *id != request.session);
            let Some(oldest) = oldest.filter(|_| self.responses_bytes > config.responses_bytes_max) else {
                break;
            };
            self.end(oldest);
        }
        if self.sessions.len() == 1 {
            self.forget_responses(request.session, |session, bytes| {
                bytes > config.responses_bytes_max && session.responses.len() > 1
            });
        }
    }

    /// Removes the oldest responses of a session while `too_many` returns true for the session and the
    /// total size.
    fn forget_responses(&mut self, id: SessionId, too_many: impl Fn(&Session, usize) -> bool) {
        while let Some(session) =
            self.sessions.get_mut(&id).filter(|session| too_many(session, self.responses_bytes))
            && let Some((sequence, response)) = session.responses.pop_first()
        {
            session.row.floor = session.row.floor.max(sequence);
            self.responses_bytes -= response.len();
            self.touch(id, [sequence]);
        }
    }

    fn end(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            self.by_use.remove(&(session.row.used_at, id));
            self.responses_bytes -= session.responses.values().map(Bytes::len).sum::<usize>();
            self.touch(id, session.responses.into_keys());
        }
    }

    fn touch(&mut self, id: SessionId, responses: impl IntoIterator<Item = u64>) {
        if let Some(touched) = &mut self.touched {
            touched.sessions.insert(id);
            touched.responses.extend(responses.into_iter().map(|sequence| (id, sequence)));
        }
    }

    /// Returns the response to a request if the request is known to have taken effect. The leader need not
    /// log such a request again.
    #[must_use]
    pub fn response(&self, request: SessionRequest) -> Option<&Bytes> {
        self.sessions.get(&request.session)?.responses.get(&request.sequence)
    }

    fn expire(&mut self, config: &SessionConfig, now: LogTime) {
        for _ in 0..SESSIONS_ENDED_MAX {
            let oldest = self.by_use.first().filter(|(used_at, _)| config.is_idle(*used_at, now)).copied();
            let Some((_, id)) = oldest else { return };
            self.end(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Epoch;

    struct Table {
        config: SessionConfig,
        sessions: Sessions,
        offset: u64,
    }

    impl Table {
        fn new() -> Self {
            let config = SessionConfig { sessions_max: 2, responses_max: 2, ..SessionConfig::default() };
            Self { config, sessions: Sessions::default(), offset: 0 }
        }

        fn judge(&mut self, time: u64, entry: Operation) -> SessionDecision {
            let record = Record { epoch: Epoch(1), time: LogTime(time), entry };
            self.offset += 1;
            self.sessions.decide(&self.config, self.offset - 1, &record)
        }

        fn request(&mut self, time: u64, session: u64, sequence: u64) -> SessionDecision {
            let request = SessionRequest { session: id(session), sequence };
            let payload = Bytes::new();
            let verdict = self.judge(time, Operation::Write { request: Some(request), payload });
            if verdict == SessionDecision::Apply {
                self.sessions.note_response(
                    &self.config,
                    request,
                    Bytes::from(sequence.to_be_bytes().to_vec()),
                );
            }
            verdict
        }
    }

    fn id(offset: u64) -> SessionId {
        SessionId { epoch: Epoch(1), offset }
    }

    fn response(sequence: u64) -> SessionDecision {
        SessionDecision::Repeated(Bytes::from(sequence.to_be_bytes().to_vec()))
    }

    #[test]
    fn a_repeated_request_gets_the_response_of_the_first() {
        let mut table = Table::new();
        assert_eq!(table.judge(0, Operation::OpenSession), SessionDecision::SessionOpened(id(0)));
        assert_eq!(table.request(0, 0, 1), SessionDecision::Apply);
        assert_eq!(table.request(0, 0, 1), response(1));
    }

    #[test]
    fn requests_may_arrive_out_of_order_within_the_window() {
        let mut table = Table::new();
        table.judge(0, Operation::OpenSession);
        assert_eq!(table.request(0, 0, 2), SessionDecision::Apply);
        assert_eq!(table.request(0, 0, 1), SessionDecision::Apply);
        assert_eq!(table.request(0, 0, 3), SessionDecision::Apply);
        assert_eq!(table.request(0, 0, 1), SessionDecision::TooOld);
        assert_eq!(table.request(0, 0, 2), response(2));
    }

    #[test]
    fn the_oldest_responses_are_removed_when_they_take_too_much_space() {
        let mut table = Table::new();
        table.config.responses_bytes_max = 12;
        for _ in 0..2 {
            table.judge(0, Operation::OpenSession);
        }
        assert_eq!(table.request(0, 0, 1), SessionDecision::Apply);
        assert_eq!(
            table.request(0, 1, 1),
            SessionDecision::Apply,
            "16 bytes exceed the limit, so the other session ends"
        );
        assert_eq!(table.request(0, 0, 1), SessionDecision::SessionExpired);
        assert_eq!(table.request(0, 1, 2), SessionDecision::Apply);
        assert_eq!((table.request(0, 1, 1), table.request(0, 1, 2)), (SessionDecision::TooOld, response(2)));
    }

    #[test]
    fn sessions_of_different_epochs_are_different_sessions() {
        let mut table = Table::new();
        table.judge(0, Operation::OpenSession);
        let lost = SessionRequest { session: SessionId { epoch: Epoch(0), offset: 0 }, sequence: 1 };
        let verdict = table.judge(0, Operation::Write { request: Some(lost), payload: Bytes::new() });
        assert_eq!(verdict, SessionDecision::SessionExpired);
    }

    #[test]
    fn an_unused_session_ends_by_the_timestamps_of_records() {
        let mut table = Table::new();
        table.judge(0, Operation::OpenSession);
        assert_eq!(table.request(600_000, 0, 1), SessionDecision::Apply);
        assert_eq!(table.request(1_200_001, 0, 2), SessionDecision::SessionExpired);
    }

    #[test]
    fn the_least_recently_used_session_ends_when_there_are_too_many() {
        let mut table = Table::new();
        for _ in 0..2 {
            table.judge(0, Operation::OpenSession);
        }
        assert_eq!(table.request(1, 0, 1), SessionDecision::Apply);
        table.judge(2, Operation::OpenSession);
        assert_eq!(table.request(3, 1, 1), SessionDecision::SessionExpired);
        assert_eq!((table.request(3, 0, 1), table.sessions.sessions.len()), (response(1), 2));
    }

    /// Stored rows of a table, kept up to date by writing all changes.
    #[derive(Default)]
    struct Rows {
        sessions: BTreeMap<SessionId, SessionRow>,
        responses: BTreeMap<(SessionId, u64), Bytes>,
    }

    impl Rows {
        fn write(&mut self, changes: SessionChanges) {
            for (id, row) in changes.sessions {
                let _ = match row {
                    Some(row) => self.sessions.insert(id, row),
                    None => self.sessions.remove(&id),
                };
            }
            for (key, response) in changes.responses {
                let _ = match response {
                    Some(response) => self.responses.insert(key, response),
                    None => self.responses.remove(&key),
                };
            }
        }

        fn restored(&self) -> Sessions {
            Sessions::restored(self.sessions.clone(), self.responses.clone())
        }
    }

    #[test]
    fn a_table_restored_from_its_rows_equals_the_original() {
        let (mut table, mut rows) = (Table::new(), Rows::default());
        table.config = SessionConfig { sessions_max: 3, responses_bytes_max: 40, ..table.config };
        table.sessions = rows.restored();
        let mut number = 7_u64;
        for step in 0..2_000 {
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let (choice, of) = (number >> 60, table.offset.saturating_sub(number >> 32 & 15));
            let time = step * if step % 100 == 99 { 700_000 } else { 1_000 };
            match choice {
                0..3 => drop(table.judge(time, Operation::OpenSession)),
                _ => drop(table.request(time, of, number >> 40 & 7)),
            }
            if choice == 15 {
                rows.write(table.sessions.take_changes());
                assert_eq!(rows.restored(), table.sessions, "step {step}");
                assert_eq!(table.sessions.changed_count(), 0);
                assert_eq!(table.sessions.take_changes(), SessionChanges::default());
            }
        }
    }

    #[test]
    fn a_table_that_was_not_restored_tracks_no_changes() {
        let mut table = Table::new();
        table.judge(0, Operation::OpenSession);
        assert_eq!(table.sessions.take_changes(), SessionChanges::default());
    }

    #[test]
    fn one_record_ends_a_limited_number_of_sessions() {
        let mut table = Table::new();
        table.config.sessions_max = 200;
        (0..200).for_each(|_| drop(table.judge(0, Operation::OpenSession)));
        let mut left = || {
            table.judge(600_001, Operation::NoOp);
            table.sessions.sessions.len()
        };
        assert_eq!((left(), left(), left(), left()), (136, 72, 8, 0));
    }
}
