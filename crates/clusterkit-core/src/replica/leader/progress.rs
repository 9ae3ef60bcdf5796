//! Replication progress of one follower, in the current epoch and in the current run of the follower.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::super::Context;
use super::super::config::Config;
use super::super::mistake::Mistake;
use super::super::record::Record;
use super::Peer;
use crate::id::{Incarnation, ReplicaUid};
use crate::time::{Instant, backoff};

/// Replication progress of a follower.
///
/// Invariants:
/// - `matched <= sent`, and `in_flight` covers the records between them;
/// - the log below `matched` is durable on the follower and equal to the leader's log.
#[derive(Debug, Default)]
pub(crate) struct FollowerProgress {
    pub(crate) uid: ReplicaUid,
    /// Incarnation of the run that attached. 0 before the first one attached.
    pub(crate) incarnation: Incarnation,
    pub(crate) is_attached: bool,
    pub(crate) matched: u64,
    sent: u64,
    /// End offset and size in bytes of each message that is not acknowledged yet.
    in_flight: VecDeque<(u64, usize)>,
    in_flight_bytes: usize,
    /// Commit offset that was sent to the follower, and the one that the follower acknowledged.
    commit_sent: u64,
    commit_known: u64,
    /// Time since which the follower owes a response.
    waiting_since: Option<Instant>,
    /// Number of consecutive responses that did not arrive in time. While this is not zero, only one
    /// message is sent at a time.
    missed_responses: u32,
    pub(super) is_fetching: bool,
    snapshot: Option<Snapshot>,
    /// Time until which the copy to this follower counts as advancing (rule F6).
    pub(crate) copying_until: Instant,
    /// Offset that the follower has to reach to count as keeping up, and the time since which it has had
    /// the chance to.
    lag_target: u64,
    lag_since: Instant,
    /// Time since which the follower has been caught up, apart from short delays, and the last time at
    /// which it was caught up.
    caught_up_since: Option<Instant>,
    level_at: Instant,
    is_level: bool,
    /// Offset at which the follower caught up, after it last lagged.
    backlog_end: Option<u64>,
    /// Number of times that this leader removed the follower from the in-sync set.
    expulsions: u32,
    /// True if the follower must get a message, even if there is nothing new.
    needs_message: bool,
}

/// Snapshot that is being sent to a follower.
#[derive(Debug, Clone, Copy)]
struct Snapshot {
    to: Incarnation,
    /// End of the state, if the follower accepted the snapshot. The follower attaches from there when the
    /// snapshot is durable.
    taken: Option<u64>,
}

impl FollowerProgress {
    pub(super) fn new(now: Instant, uid: ReplicaUid) -> Self {
        Self { uid, lag_target: 1, lag_since: now, level_at: now, ..Self::default() }
    }

    /// Returns true if an `Attach` message is older than the position that the same run has acknowledged or
    /// accepted since.
    pub(super) fn is_late(&self, incarnation: Incarnation, log_end: u64) -> bool {
        let taken = self.snapshot.and_then(|snapshot| snapshot.taken).unwrap_or(0);
        self.is_attached && self.incarnation == incarnation && log_end < self.matched.max(taken)
    }

    /// Attaches a run of the follower. Its log is durable and equal to the leader's log up to `end`. If
    /// `end` is below the leader's `log_start`, the follower needs a snapshot, which may already be in
    /// flight.
    pub(super) fn attach(&mut self, cx: &Context<'_>, incarnation: Incarnation, end: u64, log_start: u64) {
        let is_same_run = self.is_attached && self.incarnation == incarnation;
        self.incarnation = incarnation;
        self.is_attached = true;
        let is_under_way = |snapshot: &Snapshot| snapshot.to == incarnation && snapshot.taken.is_none();
        self.snapshot = self.snapshot.filter(|snapshot| is_under_way(snapshot) && end < log_start);
        self.matched = end;
        self.commit_known = 0;
        self.rewind();
        self.waiting_since = self.snapshot.map(|_| cx.now);
        self.missed_responses = 0;
        // The follower repeats `Attach` until it gets a response.
        self.needs_message = true;
        if !is_same_run {
            self.lag_since = cx.now;
        }
    }

    /// Schedules everything that is in flight to be sent again.
    fn rewind(&mut self) {
        self.sent = self.matched;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.is_fetching = false;
        self.commit_sent = self.commit_known;
    }

    /// Stops sending until a snapshot was transferred, because the log no longer has the records that the
    /// follower needs next. The follower stays attached, because it doesn't attach again by itself.
    pub(super) fn await_snapshot(&mut self, now: Instant) {
        self.rewind();
        self.snapshot = Some(Snapshot { to: self.incarnation, taken: None });
        self.waiting_since = Some(now);
    }

    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Ends the transfer of a snapshot. Another snapshot is needed only if the follower did not accept this
    /// one, or if it has attached since and is behind the start of the log again.
    pub(crate) fn end_snapshot(&mut self, taken: Option<u64>) {
        if taken.is_none() {
            self.copying_until = Instant::ORIGIN;
        }
        let awaited = taken.filter(|end| *end > self.matched);
        self.snapshot = awaited.and(self.snapshot).map(|sent| Snapshot { taken: awaited, ..sent });
    }

    /// Handles an acknowledgement of the follower (rule W6, first part).
    pub(crate) fn handle_ack(&mut self, cx: &Context<'_>, from: &Peer<'_>, durable: u64, commit: u64) {
        let is_of_run = from.incarnation == self.incarnation || cx.makes(Mistake::AckOfAnyRun);
        if !is_of_run || !self.is_attached {
            return;
        }
        // Reports of applied records must not delay the repetition of lost records. With none in flight, a follower
        // that has caught up has responded even if it has applied nothing new.
        let has_responded = durable > self.matched
            || self.sent == self.matched && (commit > self.commit_known || self.caught_up_since.is_some());
        self.matched = self.matched.max(durable);
        self.sent = self.sent.max(self.matched);
        self.commit_known = self.commit_known.max(commit);
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(end, _)| *end <= self.matched) {
            self.in_flight_bytes -= bytes;
        }
        if has_responded {
            self.missed_responses = 0;
            self.waiting_since = Some(cx.now);
        }
        // The follower can't know a commit offset beyond the end of its own log.
        let is_commit_known = self.commit_sent.min(self.matched) <= self.commit_known;
        if self.sent == self.matched && is_commit_known && self.snapshot.is_none() {
            self.waiting_since = None;
        }
    }

    /// Updates the measures for keeping up, given the current end of the log and the offset that a member must have.
    pub(super) fn measure(&mut self, cx: &Context<'_>, log_end: u64, required_end: u64) {
        if self.is_attached && self.matched >= self.lag_target {
            self.lag_target = log_end.max(1);
            self.lag_since = cx.now;
        }
        if self.is_attached && self.matched >= log_end {
            self.lag_since = cx.now;
        }
        // The other members may commit a record before this follower acknowledges it, so the follower is
        // behind for a moment with each record.
        self.is_level = self.is_attached && self.matched >= required_end;
        if self.is_level {
            self.level_at = cx.now;
            self.caught_up_since.get_or_insert(cx.now);
            self.backlog_end.get_or_insert(required_end);
        } else if cx.now.since(self.level_at) >= cx.config.lag_max {
            self.caught_up_since = None;
        }
        if self.lags(cx) {
            self.backlog_end = None;
        }
    }

    /// Returns true if the follower has been behind the same log end for too long (rule S1).
    pub(super) fn lags(&self, cx: &Context<'_>) -> bool {
        self.is_behind() && cx.now.since(self.lag_since) >= cx.config.lag_max
    }

    /// Returns true if the follower responds, even if slowly: it did not miss two responses in a row.
    pub(super) fn is_heard(&self) -> bool {
        self.is_attached && self.missed_responses < 2
    }

    fn is_behind(&self) -> bool {
        !self.is_attached || self.matched < self.lag_target
    }

    /// Returns true if the follower has kept up long enough to be added to the in-sync set (rule S6).
    pub(super) fn has_kept_up(&self, cx: &Context<'_>, is_needed: bool) -> bool {
        self.is_level && self.trial_end(cx, is_needed).is_some_and(|end| end <= cx.now)
    }

    /// Returns true if a follower outside of the in-sync set has applied the records with which it caught up. Later
    /// records don't count, because a busy follower may never have applied all of them.
    pub(super) fn has_applied_backlog(&self) -> bool {
        self.backlog_end.is_some_and(|end| self.commit_known >= end)
    }

    /// Returns the end of the trial period, which is short if writes wait for another member.
    fn trial_end(&self, cx: &Context<'_>, is_needed: bool) -> Option<Instant> {
        let period = match self.expulsions {
            0 => Duration::ZERO,
            _ if is_needed => cx.config.expand_after,
            count => backoff(cx.config.expand_after, count - 1, cx.config.expand_after_max),
        };
        Some(self.caught_up_since? + period)
    }

    pub(super) fn note_expelled(&mut self) {
        self.expulsions = (self.expulsions + 1).min(16);
        self.caught_up_since = None;
    }

    /// Schedules messages to be sent again if the follower did not respond in time.
    pub(super) fn resend_if_due(&mut self, cx: &Context<'_>) {
        if self.waiting_since.is_some_and(|since| cx.now.since(since) >= self.response_timeout(cx)) {
            self.rewind();
            self.needs_message = true;
            // While a snapshot is in flight, nothing else is sent. Check again later.
            self.waiting_since = self.snapshot.is_some().then_some(cx.now);
            self.missed_responses = (self.missed_responses + 1).min(16);
        }
    }

    fn response_timeout(&self, cx: &Context<'_>) -> Duration {
        backoff(cx.config.resend, self.missed_responses, cx.config.attach_pause_max)
    }

    /// Returns the size of the records that are in flight to the follower or are being read from the disk
    /// for it, in bytes.
    pub(crate) fn window_used(&self, config: &Config) -> usize {
        self.in_flight_bytes + if self.is_fetching { config.batch_bytes } else { 0 }
    }

    /// Returns true if there are records for the follower that only wait for room in the window to its
    /// node.
    pub(crate) fn wants_records(&self, config: &Config, log_end: u64) -> bool {
        self.sent < log_end && self.is_listening() && self.in_flight_bytes < config.window_bytes
    }

    /// Returns true if messages may be sent to the follower now.
    fn is_listening(&self) -> bool {
        let is_probing = self.missed_responses > 0 && self.waiting_since.is_some();
        self.is_attached && !self.is_fetching && !is_probing && self.snapshot.is_none()
    }

    /// Returns the offset from which the next message should start, or `None` if there is nothing to send.
    /// There is something to send if there are records and `room`, or if the commit offset has advanced.
    pub(super) fn next_start(&self, cx: &Context<'_>, log_end: u64, commit: u64, room: bool) -> Option<u64> {
        let has_records = room && self.wants_records(cx.config, log_end);
        let has_commit = self.in_flight.is_empty() && self.commit_sent < commit;
        (has_records || (has_commit || self.needs_message) && self.is_listening()).then_some(self.sent)
    }

    pub(super) fn note_sent(&mut self, now: Instant, start: u64, records: &[Record], commit: u64) {
        let bytes = records.iter().map(Record::bytes).sum();
        self.sent = start + records.len() as u64;
        if !records.is_empty() {
            self.in_flight.push_back((self.sent, bytes));
            self.in_flight_bytes += bytes;
        }
        self.commit_sent = self.commit_sent.max(commit);
        self.needs_message = false;
        self.waiting_since.get_or_insert(now);
    }

    /// Ends reading from the disk. Returns true if the records from `first` on are those that have to be
    /// sent next.
    pub(crate) fn end_fetch(&mut self, first: u64, incarnation: Incarnation) -> bool {
        let was_fetching = core::mem::replace(&mut self.is_fetching, false);
        was_fetching && self.is_attached && self.sent == first && self.incarnation == incarnation
    }

    pub(super) fn timeouts(&self, cx: &Context<'_>) -> impl Iterator<Item = Instant> {
        let resend = self.waiting_since.map(|since| since + self.response_timeout(cx));
        let lag = self.is_behind().then(|| self.lag_since + cx.config.lag_max);
        [resend, lag, self.trial_end(cx, true), self.trial_end(cx, false)].into_iter().flatten()
    }
}
