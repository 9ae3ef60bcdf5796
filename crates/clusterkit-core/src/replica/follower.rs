//! Follower of a partition: attaches to the leader, takes and acknowledges records, truncates its log, and
//! installs snapshots.

use alloc::vec::Vec;
use core::time::Duration;

use super::action::{Action, Alarm, LogChange};
use super::config::Config;
use super::log::Log;
use super::message::{ReplicaMessageBody, SnapshotHeader};
use super::mistake::Mistake;
use super::record::Record;
use super::{Context, Replica, Role};
use crate::id::{Epoch, Incarnation, NodeId};
use crate::time::Instant;

/// State of a replica while it follows.
///
/// Invariants:
/// - in each epoch, nothing is acknowledged before the leader has compared the logs;
/// - the log that an `Attach` message describes is durable.
#[derive(Debug)]
pub(super) struct Follower {
    leader: NodeId,
    phase: Phase,
    /// Offset that was acknowledged last.
    acked: u64,
}

/// State of the connection between a follower and its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The follower has asked the leader to compare the logs, and asks again at `again_at`.
    Attaching { again_at: Instant, pause: Duration },
    /// The follower waits until its whole log is durable.
    Flushing,
    /// The follower installs a snapshot.
    Installing,
    /// The follower takes records.
    Streaming,
}

impl Replica {
    /// Begins to follow the leader of a new epoch (rule T1).
    pub(super) fn follow(&mut self, cx: &Context<'_>, leader: NodeId) {
        if cx.makes(Mistake::TruncateToCommit) {
            self.cut(self.commit);
        }
        self.role = Role::Follower(Follower { leader, phase: Phase::Flushing, acked: 0 });
    }

    pub(super) fn advance_follower(&mut self, cx: &Context<'_>) {
        let is_flushed = self.log.is_flushed() || cx.makes(Mistake::AttachBeforeDurable);
        let Role::Follower(follower) = &self.role else { return };
        match follower.phase {
            Phase::Attaching { again_at, pause } if again_at <= cx.now => {
                self.attach(cx, (pause * 2).min(cx.config.attach_pause_max));
            }
            Phase::Flushing if is_flushed => self.attach(cx, cx.config.resend),
            Phase::Streaming if follower.acked < self.log.durable => self.acknowledge(cx),
            Phase::Attaching { .. } | Phase::Flushing | Phase::Installing | Phase::Streaming => {}
        }
    }

    fn attach(&mut self, cx: &Context<'_>, pause: Duration) {
        self.set_phase(Phase::Attaching { again_at: cx.now + pause, pause });
        let (log_end, last_epoch) = (self.log.end, self.log.epochs.last());
        self.send_to_leader(cx, ReplicaMessageBody::Attach { log_end, last_epoch });
    }

    fn acknowledge(&mut self, cx: &Context<'_>) {
        let durable = if cx.makes(Mistake::AckBeforeDurable) { self.log.end } else { self.log.durable };
        if let Role::Follower(follower) = &mut self.role {
            follower.acked = durable;
        }
        let commit =
            if self.record.in_sync.contains(cx.me) { self.commit } else { self.commit.min(self.applied) };
        self.send_to_leader(cx, ReplicaMessageBody::Ack { durable, commit });
    }

    /// Tells the leader about applied records, if this replica waits to join the in-sync set (rule S2).
    pub(super) fn report_applied(&mut self, cx: &Context<'_>) {
        if self.phase() == Some(Phase::Streaming) && !self.record.in_sync.contains(cx.me) {
            self.acknowledge(cx);
        }
    }

    fn set_phase(&mut self, phase: Phase) {
        if let Role::Follower(follower) = &mut self.role {
            follower.phase = phase;
        }
    }

    fn phase(&self) -> Option<Phase> {
        if let Role::Follower(follower) = &self.role { Some(follower.phase) } else { None }
    }

    fn send_to_leader(&mut self, cx: &Context<'_>, body: ReplicaMessageBody) {
        let Role::Follower(follower) = &self.role else { return };
        let message = self.message(self.key.uid, cx.incarnation, body);
        self.actions.push_back(Action::Send { to: follower.leader.clone(), message });
    }

    /// Takes records that continue the log (rule W5).
    pub(super) fn handle_append(
        &mut self,
        cx: &Context<'_>,
        start: u64,
        previous_epoch: Epoch,
        records: Vec<Record>,
        commit: u64,
    ) {
        let Some(phase @ (Phase::Streaming | Phase::Attaching { .. })) = self.phase() else { return };
        let continues = start == self.log.end && previous_epoch == self.log.epochs.last();
        if !(continues || start > self.log.end && cx.makes(Mistake::AppendAnywhere)) {
            // These records were already taken. Acknowledge them again, because the first acknowledgement
            // may have been lost.
            if phase == Phase::Streaming && start < self.log.end {
                self.acknowledge(cx);
            }
            return;
        }
        self.set_phase(Phase::Streaming);
        let is_empty = records.is_empty();
        for record in records {
            self.log.push(cx.now, record);
        }
        self.commit_to(cx.now, commit.min(self.log.end));
        if is_empty || cx.makes(Mistake::AckBeforeDurable) {
            self.acknowledge(cx);
        }
    }

    /// Truncates records that the leader doesn't have, and asks for another comparison (rule T3). The leader's
    /// log differs after `end`, in `epoch`. `log_end` and `last_epoch` describe the log that this follower
    /// reported.
    pub(super) fn handle_diverge(
        &mut self,
        cx: &Context<'_>,
        epoch: Epoch,
        end: u64,
        log_end: u64,
        last_epoch: Epoch,
    ) {
        let unchecked = cx.makes(Mistake::DivergeUnchecked);
        let is_asked = matches!(self.phase(), Some(Phase::Attaching { .. }));
        let is_current = is_asked && log_end == self.log.end && last_epoch == self.log.epochs.last();
        if self.phase().is_none() || !is_current && !unchecked {
            return;
        }
        let is_before_index = epoch == Epoch(0) && end > 0;
        let (_, own) = self.log.epochs.end_of(epoch, self.log.end);
        let end = own.min(end);
        if end < self.commit && !unchecked {
            let commit_epoch = self.log.epochs.before(self.commit);
            if is_before_index || self.record.unclean > Some(commit_epoch) {
                return self.become_damaged();
            }
            // Rule D5. The next `Attach` repeats the exchange.
            return self.send_to_leader(cx, ReplicaMessageBody::Conflict { commit_epoch });
        }
        if end < self.log.end {
            self.cut(end);
            self.set_phase(Phase::Flushing);
        }
    }

    fn cut(&mut self, end: u64) {
        self.flush_log();
        // Truncated records were never committed, and therefore never shown to readers.
        self.shown_max = self.shown_max.min(end);
        if let Some(op) = self.log.truncate(end) {
            let change = LogChange::Truncate { end };
            self.actions.push_back(Action::Log { replica: self.key, op, change });
        }
    }

    /// Handles a complete snapshot (rule T4). Returns true if the snapshot is being installed, and false if
    /// it isn't needed.
    pub(super) fn handle_snapshot(&mut self, cx: &Context<'_>, header: &SnapshotHeader) -> bool {
        let is_needed = self.needs_snapshot(cx.config, cx.incarnation, header);
        if is_needed {
            self.install(cx, header);
        }
        is_needed
    }

    pub(super) fn needs_snapshot(
        &self,
        config: &Config,
        incarnation: Incarnation,
        header: &SnapshotHeader,
    ) -> bool {
        let is_for_this = header.uid == self.key.uid && header.incarnation == incarnation;
        let is_ahead = header.end > self.log.end || config.mistakes.has(Mistake::SnapshotBackwards);
        let is_free = self.phase().is_some() && self.installing.is_none();
        header.epoch == self.record.epoch && is_for_this && is_ahead && is_free
    }

    /// Replaces the state and the log by a snapshot.
    pub(super) fn install(&mut self, cx: &Context<'_>, header: &SnapshotHeader) {
        let range = header.end..header.end;
        let op = self.log.reset(Log::new(cx.now, range, header.epochs.clone(), header.time_last));
        // The old state stays until the new one is installed: nothing is served or applied meanwhile.
        self.commit = header.end;
        (self.applying, self.is_fetching, self.installing) = (None, false, Some(op));
        self.set_phase(Phase::Installing);
        let change = LogChange::Install(header.clone());
        self.actions.push_back(Action::Log { replica: self.key, op, change });
        self.advance(cx);
    }

    /// Continues after a snapshot was installed.
    pub(super) fn note_installed(&mut self) {
        if self.phase() == Some(Phase::Installing) {
            self.set_phase(Phase::Flushing);
        }
    }

    /// Marks the replica as damaged, because required data is missing or wrong (rule D2).
    pub(super) fn become_damaged(&mut self) {
        self.depose();
        self.fail_unanswered();
        self.damaged = true;
        self.fail_all_reads();
        self.raise_alarm(Alarm::Damaged);
    }

    pub(super) fn raise_alarm(&mut self, alarm: Alarm) {
        self.actions.push_back(Action::Alarm { partition: self.key.partition, alarm });
    }

    pub(super) fn poll_follower(&self) -> Option<Instant> {
        if let Some(Phase::Attaching { again_at, .. }) = self.phase() { Some(again_at) } else { None }
    }
}
