//! Reads by lease, by barrier, or from the applied state of a replica (rules L4 to L6), and the lease that is
//! published for reads that don't involve the replica.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::super::action::{
    Action, ReadConsistency, ReadError, ReadId, ReadLease, ReadMetadata, ReadOutcome,
};
use super::super::config::{READS_MAX, SUPPORT_MAX};
use super::super::log_clock::follower_time;
use super::super::message::ReplicaMessageBody;
use super::super::mistake::Mistake;
use super::super::record::{LogTime, Operation};
use super::super::{Context, Replica, Role};
use super::{Leader, Peer};
use crate::id::{Epoch, NodeId};
use crate::time::Instant;

/// Request to all members of the in-sync set to confirm that they still follow this leader.
#[derive(Debug, Default)]
pub(crate) struct Barrier {
    round: u64,
    open: Option<OpenBarrier>,
}

#[derive(Debug)]
struct OpenBarrier {
    offset: u64,
    missing: BTreeSet<NodeId>,
    members: usize,
    opened_at: Instant,
    sent_at: Instant,
}

impl Barrier {
    pub(super) fn close(&mut self) {
        self.open = None;
    }

    pub(super) fn timeout(&self, cx: &Context<'_>) -> Option<Instant> {
        self.open.as_ref().map(|open| open.sent_at + cx.config.resend)
    }
}

/// Pending reads of one replica.
#[derive(Debug, Default)]
pub(crate) struct Reads(BTreeMap<ReadId, PendingRead>);

#[derive(Debug)]
struct PendingRead {
    read: ReadConsistency,
    /// The records below this offset must be applied first, even if the stage needs fewer.
    min_end: u64,
    deadline: Instant,
    stage: Stage,
}

/// Progress of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The offset that the read needs is not known yet.
    Waiting,
    /// The read waits for the barrier with this number.
    Asked(u64),
    /// The read can be evaluated when all records below `offset` are applied. If `leased` is true, the lease
    /// must still be valid after the evaluation. If `by_log` is true, the read uses the time of the last
    /// applied record instead of the leader's clock.
    Ready { offset: u64, leased: bool, by_log: bool },
    /// The state machine evaluates the read on a state with at least the records below `applied`.
    Serving { leased: bool, applied: u64 },
}

impl Stage {
    fn ready(offset: u64, leased: bool) -> Self {
        Self::Ready { offset, leased, by_log: false }
    }
}

impl Reads {
    pub(crate) fn timeout(&self) -> Option<Instant> {
        self.0.values().map(|read| read.deadline).min()
    }

    fn set_all(&mut self, from: impl Fn(&PendingRead) -> bool, to: Stage) {
        self.0.values_mut().filter(|pending| from(pending)).for_each(|pending| pending.stage = to);
    }

    fn waits(&self) -> bool {
        self.0.values().any(PendingRead::waits)
    }
}

impl PendingRead {
    fn waits(&self) -> bool {
        self.stage == Stage::Waiting
    }

    fn is_asked(&self) -> bool {
        matches!(self.stage, Stage::Asked(_))
    }
}

// Beginning and end of reads.
impl Replica {
    /// Begins a read. `Action::Serve` follows when the read can be evaluated, or `Action::FailRead` if it
    /// can't.
    pub(in super::super) fn read(
        &mut self,
        cx: &Context<'_>,
        id: ReadId,
        read: ReadConsistency,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        if self.damaged {
            return Err(ReadError::NoReplica);
        }
        let leads = self.leader().is_some();
        let has_predecessor = self.record.epoch > Epoch(1);
        let (read, min_end) = match read {
            // L6: the client has seen records that were lost, or a later leader. A linearizable read detects that leader.
            ReadConsistency::Session { min_end } if leads && has_predecessor && min_end > self.log.end => {
                (ReadConsistency::Linearizable, self.log.end)
            }
            ReadConsistency::Session { min_end } => (read, min_end),
            _ => (read, 0),
        };
        let stage = match read {
            ReadConsistency::Any if self.is_current(cx) => Stage::ready(self.commit, false),
            ReadConsistency::Leader | ReadConsistency::Linearizable if leads => Stage::Waiting,
            ReadConsistency::Session { .. } => Stage::ready(min_end, false),
            _ => {
                return Err(ReadError::NotLeader { leader: self.known_leader(cx), epoch: self.record.epoch });
            }
        };
        if self.reads.0.len() >= READS_MAX {
            return Err(ReadError::Overloaded);
        }
        self.reads.0.insert(id, PendingRead { read, min_end, deadline, stage });
        self.advance(cx);
        Ok(())
    }

    /// Returns true if this replica is in sync and its state is not older than any state that it showed
    /// before. A new replica may lack all data. After a restart, only a leader can confirm how much of the
    /// log is committed and may therefore have been shown.
    fn is_current(&self, cx: &Context<'_>) -> bool {
        self.record.is_electable(cx.me)
            && (self.commit >= self.shown_max || cx.makes(Mistake::AnyReadAfterRestart))
    }

    /// Decides whether the result of an evaluated read may be returned. `passed` is the latest time that
    /// the result treats as past although no applied record has reached it, or zero.
    pub(crate) fn finish_read(&mut self, cx: &Context<'_>, id: ReadId, passed: LogTime) -> ReadOutcome {
        let Some(read) = self.reads.0.get(&id) else { return ReadOutcome::Gone };
        let Stage::Serving { leased, applied } = read.stage else { return ReadOutcome::Again };
        // A write that isn't applied yet may have an earlier time, and extend the life of what looks expired.
        let writes_end = self.leader().map(|leader| leader.writes_end);
        let awaited = writes_end.filter(|end| *end > applied && read.read == ReadConsistency::Linearizable);
        let next = if leased && !self.has_lease(cx) {
            Some(Stage::Waiting)
        } else if passed > LogTime(0) {
            let by_log =
                self.log_time(cx, passed).map(|offset| Stage::Ready { offset, leased, by_log: true });
            by_log.or(awaited.map(|end| Stage::ready(end, leased)))
        } else {
            None
        };
        if let Some(stage) = next {
            self.reads.0.entry(id).and_modify(|read| read.stage = stage);
            self.advance(cx);
            return ReadOutcome::Again;
        }
        self.reads.0.remove(&id);
        if leased && let Role::Leader(leader) = &mut self.role {
            leader.extend_publication(cx);
        }
        ReadOutcome::Done(ReadMetadata { epoch: self.record.epoch, applied, by_lease: leased })
    }

    /// Ensures that the log contains a record with the time `passed` or later, so that entries which have
    /// expired by then stay expired under the next leader, whose clock may be behind. Returns the offset
    /// that has to be applied first. `None` if this replica doesn't lead or can't commit now: reads
    /// must not depend on new records.
    fn log_time(&mut self, cx: &Context<'_>, passed: LogTime) -> Option<u64> {
        let Role::Leader(leader) = &self.role else { return None };
        if !leader.step_down.accepts_writes() {
            // The next leader determines the time. Until then, the time of the log applies.
            return Some(self.applied);
        }
        if self.is_stuck(cx, leader) || leader.stall.reports > 0 {
            return None;
        }
        if self.log.time_last < passed {
            self.append_own(cx, Operation::NoOp);
        }
        Some(self.log.end)
    }

    /// Fails the reads that need a leader, because this replica no longer leads. Other reads begin again,
    /// because the records that they wait for may be truncated.
    pub(in super::super) fn depose_reads(&mut self) {
        let error = ReadError::NotLeader { leader: self.record.leader.clone(), epoch: self.record.epoch };
        let needs_leader = |pending: &PendingRead| {
            matches!(pending.read, ReadConsistency::Leader | ReadConsistency::Linearizable)
        };
        self.fail_reads(needs_leader, &error);
        self.read_without_log_time();
    }

    /// Restarts reads that wait for a record with a later time.
    pub(super) fn read_without_log_time(&mut self) {
        for pending in self.reads.0.values_mut() {
            if let Stage::Ready { by_log: true, leased, .. } = pending.stage {
                let offset = match pending.read {
                    ReadConsistency::Session { min_end } => min_end,
                    _ => self.commit,
                };
                pending.stage = Stage::ready(offset, leased);
            }
        }
    }

    pub(in super::super) fn fail_all_reads(&mut self) {
        self.fail_reads(|_| true, &ReadError::NoReplica);
    }

    pub(in super::super) fn expire_reads(&mut self, now: Instant) {
        self.fail_reads(|read| read.deadline <= now, &ReadError::Late);
    }

    fn fail_reads(&mut self, which: impl Fn(&PendingRead) -> bool, error: &ReadError) {
        for (read, _) in self.reads.0.extract_if(.., |_, pending| which(pending)) {
            self.actions.push_back(Action::FailRead { read, error: error.clone() });
        }
    }
}

impl Leader {
    /// Lets the lease be published for a while longer. Does nothing while more than half of that time is left,
    /// because each new lease has to be passed to all readers.
    fn extend_publication(&mut self, cx: &Context<'_>) {
        let duration = cx.config.support * 2 / 3;
        if self.publish_until <= cx.now + duration / 2 {
            self.publish_until = cx.now + duration;
        }
    }
}

// Progress of reads.
impl Replica {
    /// Returns true if the leader's lease is valid, so that no other leader can have committed anything
    /// (rule L2).
    pub(in super::super) fn has_lease(&self, cx: &Context<'_>) -> bool {
        self.lease_end(cx).is_some()
    }

    /// Returns the end of the leader's lease, or `None` if the lease isn't valid now.
    fn lease_end(&self, cx: &Context<'_>) -> Option<Instant> {
        let leader = self.leader()?;
        let is_silent = leader.step_down.is_silent() && !cx.makes(Mistake::LeaseKeptInHandoff);
        if cx.now < leader.wait_until || is_silent {
            return None;
        }
        let mut supporters = self.others(cx, Mistake::LeaseByInSync);
        let held_until = |node| cx.support.held_until(cx, node, self.key.partition);
        supporters.try_fold(cx.now + SUPPORT_MAX, |end, node| Some(end.min(held_until(node)?)))
    }

    /// Returns the change of the published lease, if there is one. Publish it before the other actions of
    /// this event: they may let another replica lead.
    pub(in super::super) fn update_read_lease(&mut self, cx: &Context<'_>) -> Option<Action> {
        let lease = self.read_lease(cx);
        let terms = |lease: &ReadLease| (lease.epoch, lease.commit, lease.until);
        let is_same = lease.as_ref().map(terms) == self.read_lease.as_ref().map(terms);
        if is_same || lease.is_none() && cx.makes(Mistake::LeaseNotWithdrawn) {
            return None;
        }
        self.read_lease.clone_from(&lease);
        Some(Action::PublishLease { replica: self.key, lease })
    }

    fn read_lease(&self, cx: &Context<'_>) -> Option<ReadLease> {
        let leader = self.leader()?;
        if leader.publish_until <= cx.now || self.damaged {
            return None;
        }
        let until = self.lease_end(cx)?.min(leader.publish_until);
        let (epoch, clock, time_last) = (self.record.epoch, leader.stamps.clone(), self.log.time_last);
        Some(ReadLease { epoch, commit: self.commit, until, clock, time_last })
    }

    /// Returns true if a promise of support could let a waiting read continue.
    pub(in super::super) fn awaits_support(&self) -> bool {
        self.reads.0.values().any(|read| read.waits() || read.is_asked())
    }

    /// Restarts the barrier after a change of the record. A node that was asked may no longer be a member
    /// and may never answer.
    pub(in super::super) fn ask_anew(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.barrier.close();
        self.reads.set_all(PendingRead::is_asked, Stage::Waiting);
    }

    pub(in super::super) fn advance_reads(&mut self, cx: &Context<'_>) {
        if self.reads.0.is_empty() || self.installing.is_some() {
            return;
        }
        self.admit_reads(cx);
        self.resend_barrier(cx);
        self.serve_reads(cx);
    }

    fn admit_reads(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        if leader.step_down.is_silent() && !cx.makes(Mistake::LeaseKeptInHandoff) {
            return self.reads.set_all(PendingRead::is_asked, Stage::Waiting);
        }
        if cx.now < leader.wait_until || !self.is_active() {
            return;
        }
        // Everything that earlier leaders showed to readers lies before this epoch, and this log contains
        // all of it.
        let shown = leader.epoch_start;
        self.reads
            .set_all(|read| read.waits() && read.read == ReadConsistency::Leader, Stage::ready(shown, false));
        let offset = self.commit;
        if cx.makes(Mistake::ReadAtOnce) {
            self.reads.set_all(PendingRead::waits, Stage::ready(offset, false));
        } else if self.has_lease(cx) {
            self.reads.set_all(PendingRead::waits, Stage::ready(offset, true));
        } else if self.reads.waits() {
            self.open_barrier(cx);
        }
    }

    /// Asks all members whether they still follow this leader (rule L5). Reads that arrive while a barrier
    /// is open wait for the next one.
    fn open_barrier(&mut self, cx: &Context<'_>) {
        if self.leader().is_some_and(|leader| leader.barrier.open.is_some()) {
            return;
        }
        let missing: BTreeSet<_> = self.maximal().filter(|member| *member != cx.me).cloned().collect();
        let (offset, members) = (self.commit, missing.len() + 1);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.barrier.round += 1;
        let round = leader.barrier.round;
        leader.barrier.open =
            Some(OpenBarrier { offset, missing, members, opened_at: cx.now, sent_at: cx.now });
        self.reads.set_all(PendingRead::waits, Stage::Asked(round));
        self.send_barrier(cx);
        self.complete_barrier(cx);
    }

    fn send_barrier(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.barrier.round;
        let Some(open) = &mut leader.barrier.open else { return };
        open.sent_at = cx.now;
        let missing: Vec<NodeId> = open.missing.iter().cloned().collect();
        for node in missing {
            let uid = self.record.replica(&node).map_or_default(|replica| replica.uid);
            let incarnation = cx.topology.node(&node).map_or_default(|known| known.incarnation);
            self.send(&Peer { node: &node, uid, incarnation }, ReplicaMessageBody::Barrier { round });
        }
    }

    fn resend_barrier(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        if leader.barrier.timeout(cx).is_none_or(|due| due > cx.now) {
            return;
        }
        // Only members that owe an acknowledgement can be detected as lagging and be removed, so write a
        // record.
        if leader.barrier.open.as_ref().is_some_and(|open| cx.now.since(open.opened_at) >= cx.config.lag_max)
            && self.commit == self.log.end
        {
            self.append_own(cx, Operation::NoOp);
        }
        self.send_barrier(cx);
    }

    pub(in super::super) fn handle_barrier_ack(&mut self, cx: &Context<'_>, from: &NodeId, round: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        let is_own = leader.barrier.round == round || cx.makes(Mistake::BarrierWithoutRound);
        let Some(open) = leader.barrier.open.as_mut().filter(|_| is_own) else { return };
        open.missing.remove(from);
        self.complete_barrier(cx);
    }

    fn complete_barrier(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.barrier.round;
        let is_complete = |open: &mut OpenBarrier| {
            let has_majority = open.missing.len() < open.members.div_ceil(2);
            open.missing.is_empty() || has_majority && cx.makes(Mistake::BarrierToMajority)
        };
        let Some(open) = leader.barrier.open.take_if(is_complete) else { return };
        let ready = Stage::ready(open.offset, false);
        self.reads.set_all(|read| read.stage == Stage::Asked(round), ready);
    }

    fn serve_reads(&mut self, cx: &Context<'_>) {
        let applied = self.applied;
        let time_now = match &self.role {
            Role::Leader(leader) => leader.stamps.time(cx.now, self.log.time_last),
            Role::Follower(_) | Role::Idle => {
                let (last, heard_at) = self.time_committed;
                follower_time(cx.now, last, heard_at)
            }
        };
        for (id, read) in &mut self.reads.0 {
            if let Stage::Ready { offset, leased, by_log } = read.stage
                && offset.max(read.min_end) <= applied
            {
                let time = if by_log { LogTime(0) } else { time_now };
                read.stage = Stage::Serving { leased, applied };
                self.actions.push_back(Action::Serve { replica: self.key, read: *id, time });
            }
        }
    }
}
