//! State of one replica on this node: what the topology requires, which stage the replica has reached, and
//! what comes next.

use alloc::string::String;
use core::time::Duration;

use super::Stage;
use super::call::{ActivateCause, HookCall, Progress, SealCause, Token};
use super::config::{DEFERRAL_MIN, HookConfig};
use crate::id::{Epoch, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use crate::time::{Instant, backoff};
use crate::topology::{EpochOrigin, Partition};

/// The role that a partition's record assigns to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequiredRole {
    /// The node should hold no replica.
    None,
    /// The replica should copy the leader's data.
    Learn { uid: ReplicaUid, epoch: Epoch, leader: NodeId, lapses: u64, version: PartitionVersion },
    /// The replica should follow the leader, or wait for one.
    Follow { uid: ReplicaUid },
    /// The replica should lead. `end` is the reason if it should stop leading.
    Lead { uid: ReplicaUid, epoch: Epoch, origin: EpochOrigin, end: Option<SealCause> },
}

impl RequiredRole {
    pub(super) fn of(record: &Partition, me: &NodeId, stopping: bool) -> Self {
        let Some(replica) = record.replica(me) else { return Self::None };
        let uid = replica.uid;
        match &record.leader {
            Some(leader) if leader == me => {
                let handover = record.transfer_target.clone().map(SealCause::Handover);
                let end = handover.or_else(|| stopping.then_some(SealCause::Stopping));
                Self::Lead { uid, epoch: record.epoch, origin: record.origin, end }
            }
            Some(leader) if !record.is_electable(me) && !stopping => {
                let (epoch, lapses, version) = (record.epoch, replica.out_of_sync_count, record.version);
                Self::Learn { uid, epoch, leader: leader.clone(), lapses, version }
            }
            _ => Self::Follow { uid },
        }
    }

    pub(super) fn uid(&self) -> Option<ReplicaUid> {
        match self {
            Self::None => None,
            Self::Learn { uid, .. } | Self::Follow { uid } | Self::Lead { uid, .. } => Some(*uid),
        }
    }

    fn leads(&self, epoch: Epoch) -> bool {
        matches!(self, Self::Lead { epoch: current, .. } if *current == epoch)
    }

    /// Returns why the replica `uid` should stop leading in `epoch`, or `None` if it should continue.
    fn end_of(&self, uid: ReplicaUid, epoch: Epoch) -> Option<SealCause> {
        match self {
            Self::Lead { uid: leads, epoch: current, end, .. } if *leads == uid && *current == epoch => {
                end.clone()
            }
            _ => Some(SealCause::Deposed),
        }
    }
}

/// Next step of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReplicaStep {
    /// Call a hook.
    Call(HookCall),
    /// Close the lease of this epoch, and make this `seal` call once all permits have ended.
    Close(Epoch, HookCall),
    /// Wait until all permits have ended.
    Drain,
    /// Do nothing, because the replica has given up the leadership of this epoch.
    GiveUp,
    /// Open the lease of this epoch again, because `seal` was not called yet.
    Reopen(Epoch),
    /// Do nothing until something changes.
    Rest,
}

/// A replica that this node holds, or of which it may still hold data.
///
/// Invariants:
/// - at most one hook of a partition runs at a time;
/// - a lease is open only in [`LeasePhase::Open`], after `activate` has succeeded;
/// - an epoch that was led is sealed before anything else begins;
/// - no lease opens under an epoch that was given up, because another leader may already be elected.
#[derive(Debug, Default)]
pub(super) struct ReplicaStages {
    pub(super) uid: ReplicaUid,
    /// True if the replica leads as soon as the topology says so, before `activate` is called.
    pub(super) leads_at_once: bool,
    pub(super) prepared: bool,
    /// Epoch of the leader from which the replica caught up, and the number of lapses at that time.
    pub(super) caught_up: Option<(Epoch, u64)>,
    pub(super) led: Option<LedEpoch>,
    pub(super) pending_lease: Option<PendingLease>,
    given_up: Option<AbandonedEpoch>,
    pub(super) attempt: Option<PendingStage>,
}

/// An epoch that this replica should lead, but has given up.
#[derive(Debug, Clone, PartialEq, Eq)]
struct AbandonedEpoch {
    epoch: Epoch,
    reason: String,
}

/// An epoch that this replica leads, or has led and not sealed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LedEpoch {
    pub(super) epoch: Epoch,
    pub(super) phase: LeasePhase,
}

/// An epoch that this replica should lead and whose lease is not open yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingLease {
    epoch: Epoch,
    pub(super) late_at: Instant,
}

/// State of the lease of an epoch that this replica leads or has led.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LeasePhase {
    /// `activate` was called.
    Opening,
    /// `activate` has succeeded, and the lease is open.
    Open,
    /// The lease is closed, and some permits have not ended yet.
    Draining(Token),
    /// All permits have ended. `begun` is true if `seal` was called.
    Drained { begun: bool },
    /// `seal` has succeeded for this cause. A seal for one handover target is not valid for another.
    Sealed(SealCause),
}

impl ReplicaStages {
    pub(super) fn new(uid: ReplicaUid, leads_at_once: bool) -> Self {
        Self { uid, leads_at_once, ..Self::default() }
    }

    /// Forgets an epoch that is over and sealed.
    pub(super) fn settle(&mut self, role: &RequiredRole) {
        if self.is_sealed() && self.deposed(role).is_some() {
            self.led = None;
        }
    }

    /// Measures the time until a lease is opened, and gives up the leadership if it takes too long.
    pub(super) fn track_pending_lease(&mut self, now: Instant, role: &RequiredRole, config: &HookConfig) {
        self.given_up = self.given_up.take().filter(|given_up| role.leads(given_up.epoch));
        let Some(epoch) = self.unopened(role) else {
            self.pending_lease = None;
            return;
        };
        if self.pending_lease.is_none_or(|pending_lease| pending_lease.epoch != epoch) {
            self.pending_lease = Some(PendingLease { epoch, late_at: now + self.time_to_open(config) });
        }
        if let Some(reason) = self.reason_to_give_up(now, epoch) {
            self.give_up(epoch, reason);
        }
    }

    /// Moves the deadline of an `activate` that is in progress.
    pub(super) fn postpone_activation(&mut self, deadline: Instant) {
        if let (Some(attempt), Some(lease)) = (&mut self.attempt, &mut self.pending_lease)
            && attempt.call.stage() == Stage::Activate
            && attempt.is_of(lease.epoch)
        {
            attempt.deadline = deadline;
            lease.late_at = lease.late_at.max(deadline);
        }
    }

    /// Returns the epoch that this replica should lead and doesn't serve yet. During a handover, this applies
    /// only while something else than the `seal` of that handover causes the delay, because that `seal` has
    /// its own deadline.
    fn unopened(&self, role: &RequiredRole) -> Option<Epoch> {
        let RequiredRole::Lead { epoch, end, .. } = role else { return None };
        let waits = match end {
            None => self.led != Some(LedEpoch { epoch: *epoch, phase: LeasePhase::Open }),
            Some(SealCause::Handover(target)) => !self.is_sealed_for(target) && self.is_held_up(*epoch),
            Some(_) => false,
        };
        (waits && !self.has_given_up(*epoch)).then_some(*epoch)
    }

    /// Returns true if `epoch` was already waiting for its lease, if the replica is not prepared, or if an
    /// earlier epoch is not sealed.
    fn is_held_up(&self, epoch: Epoch) -> bool {
        let pending_lease = self.pending_lease.is_some_and(|pending_lease| pending_lease.epoch == epoch);
        pending_lease || !self.prepared || self.led.as_ref().is_some_and(|led| led.epoch != epoch)
    }

    /// Returns the sum of the deadlines of all stages that remain until the lease opens.
    fn time_to_open(&self, config: &HookConfig) -> Duration {
        let prepare = if self.prepared { Duration::ZERO } else { config.prepare_deadline };
        let seal = if self.is_sealed() { Duration::ZERO } else { config.seal_deadline };
        prepare + seal + config.activate_deadline
    }

    /// Returns why the lease of `epoch` must not open any more: an earlier stage is late or was declined.
    fn reason_to_give_up(&self, now: Instant, epoch: Epoch) -> Option<String> {
        let attempt = self.attempt.as_ref().filter(|attempt| {
            attempt.declined
                && attempt.is_of(epoch)
                && matches!(attempt.call.stage(), Stage::Prepare | Stage::Activate)
        });
        let late = self.pending_lease.is_some_and(|pending_lease| pending_lease.late_at <= now);
        attempt
            .map(PendingStage::reason)
            .or_else(|| late.then(|| String::from("it was not called in time, or took too long")))
    }

    fn give_up(&mut self, epoch: Epoch, reason: String) {
        if let Some(attempt) = &mut self.attempt
            && attempt.call.stage() == Stage::Activate
            && attempt.is_of(epoch)
        {
            attempt.decline(&reason);
        }
        self.pending_lease = None;
        self.given_up = Some(AbandonedEpoch { epoch, reason });
    }

    pub(super) fn has_given_up(&self, epoch: Epoch) -> bool {
        self.given_up.as_ref().is_some_and(|given_up| given_up.epoch == epoch)
    }

    /// Returns the stage that the controller must roll back in `epoch`, and why. Anything that keeps a leader
    /// from serving is reported as a failure of `activate`.
    pub(super) fn declined(&self, epoch: Epoch) -> Option<(Stage, String)> {
        if let Some(given_up) = self.given_up.as_ref().filter(|given_up| given_up.epoch == epoch) {
            return Some((Stage::Activate, given_up.reason.clone()));
        }
        let attempt = self.attempt.as_ref().filter(|attempt| attempt.declined && attempt.is_of(epoch))?;
        Some((attempt.call.stage(), attempt.reason()))
    }

    /// Returns the epoch that this replica led, if `role` shows that it is over.
    pub(super) fn deposed(&self, role: &RequiredRole) -> Option<Epoch> {
        let led = self.led.as_ref()?;
        (role.end_of(self.uid, led.epoch) == Some(SealCause::Deposed)).then_some(led.epoch)
    }

    pub(super) fn next(&self, partition: PartitionId, role: &RequiredRole) -> ReplicaStep {
        if let Some(led) = &self.led {
            return self.next_as_leader(partition, role, led);
        }
        let uid = self.uid;
        if role.uid() != Some(uid) {
            return ReplicaStep::Call(HookCall::Release { partition, uid });
        }
        if !self.prepared {
            return ReplicaStep::Call(HookCall::Prepare { partition, uid });
        }
        match role {
            RequiredRole::Lead { epoch, end: None, .. } if self.has_given_up(*epoch) => ReplicaStep::GiveUp,
            RequiredRole::Lead { epoch, origin, end: None, .. } => {
                ReplicaStep::Call(activate(partition, *epoch, *origin))
            }
            RequiredRole::Lead { epoch, end: Some(cause @ SealCause::Handover(_)), .. }
                if self.leads_at_once =>
            {
                ReplicaStep::Call(HookCall::Seal { partition, epoch: *epoch, cause: cause.clone() })
            }
            RequiredRole::Learn { epoch, leader, lapses, version, .. }
                if self.caught_up != Some((*epoch, *lapses)) =>
            {
                let (epoch, leader, lapses, version) = (*epoch, leader.clone(), *lapses, *version);
                ReplicaStep::Call(HookCall::CatchUp { partition, uid, epoch, leader, lapses, version })
            }
            _ => ReplicaStep::Rest,
        }
    }

    fn next_as_leader(&self, partition: PartitionId, role: &RequiredRole, led: &LedEpoch) -> ReplicaStep {
        let epoch = led.epoch;
        let seal = |cause| HookCall::Seal { partition, epoch, cause };
        match (&led.phase, role.end_of(self.uid, epoch)) {
            (LeasePhase::Open, None) => ReplicaStep::Rest,
            (LeasePhase::Open, Some(cause)) => ReplicaStep::Close(epoch, seal(cause)),
            (_, None) if self.has_given_up(epoch) => ReplicaStep::GiveUp,
            (LeasePhase::Opening, None) => match role {
                RequiredRole::Lead { origin, .. } => ReplicaStep::Call(activate(partition, epoch, *origin)),
                _ => ReplicaStep::Rest,
            },
            (LeasePhase::Draining(_) | LeasePhase::Drained { begun: false }, None) => {
                ReplicaStep::Reopen(epoch)
            }
            (LeasePhase::Draining(_), Some(_)) => ReplicaStep::Drain,
            (LeasePhase::Drained { begun: true } | LeasePhase::Sealed(_), None) => {
                ReplicaStep::Call(HookCall::Activate { partition, epoch, cause: ActivateCause::Resumed })
            }
            (LeasePhase::Opening | LeasePhase::Drained { .. }, Some(cause)) => ReplicaStep::Call(seal(cause)),
            (LeasePhase::Sealed(done), Some(cause @ SealCause::Handover(_))) if *done != cause => {
                ReplicaStep::Call(seal(cause))
            }
            (LeasePhase::Sealed(_), Some(_)) => ReplicaStep::Rest,
        }
    }

    pub(super) fn lead(&mut self, epoch: Epoch, phase: LeasePhase) {
        self.led = Some(LedEpoch { epoch, phase });
    }

    /// Updates the state before `call` is made.
    pub(super) fn begin(&mut self, call: &HookCall) {
        match call {
            HookCall::Activate { epoch, cause: ActivateCause::Elected(_), .. } => {
                self.lead(*epoch, LeasePhase::Opening);
            }
            // A sealed epoch that is resumed may accept writes before `activate` returns, so it must be
            // sealed again.
            HookCall::Seal { epoch, .. }
            | HookCall::Activate { epoch, cause: ActivateCause::Resumed, .. } => {
                self.lead(*epoch, LeasePhase::Drained { begun: true });
            }
            _ => {}
        }
    }

    /// Updates the state after `call` has succeeded.
    pub(super) fn complete(&mut self, call: &HookCall) {
        match call {
            HookCall::Prepare { .. } => self.prepared = true,
            HookCall::CatchUp { epoch, lapses, .. } => self.caught_up = Some((*epoch, *lapses)),
            HookCall::Activate { epoch, .. } => self.lead(*epoch, LeasePhase::Open),
            HookCall::Seal { cause: SealCause::Deposed, .. } => self.led = None,
            HookCall::Seal { epoch, cause, .. } => self.lead(*epoch, LeasePhase::Sealed(cause.clone())),
            HookCall::Release { .. } => {}
        }
    }

    /// Returns true if every epoch that this replica led is sealed.
    pub(super) fn is_sealed(&self) -> bool {
        self.led.as_ref().is_none_or(|led| matches!(led.phase, LeasePhase::Sealed(_)))
    }

    /// Returns true if `target` has everything that this replica wrote as the leader. A replica that waits
    /// for `activate` has written nothing, unless it leads at once; then `seal` must succeed first.
    pub(super) fn is_sealed_for(&self, target: &NodeId) -> bool {
        let Some(led) = &self.led else { return !self.leads_at_once };
        matches!(&led.phase, LeasePhase::Sealed(SealCause::Handover(to)) if to == target)
    }
}

fn activate(partition: PartitionId, epoch: Epoch, origin: EpochOrigin) -> HookCall {
    HookCall::Activate { partition, epoch, cause: ActivateCause::Elected(origin) }
}

/// A stage that is retried until it is done or no longer needed.
#[derive(Debug)]
pub(super) struct PendingStage {
    pub(super) call: HookCall,
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    pub(super) overdue_since: Option<Instant>,
    pub(super) calls: u32,
    pub(super) refusals: u32,
    /// When the hook is called next. `None` if not before the partition's record has changed.
    pub(super) retry_at: Option<Instant>,
    pub(super) run: Option<RunningHook>,
    /// True if this node can't complete the stage, so that the controller must roll it back.
    pub(super) declined: bool,
    pub(super) reason: Option<String>,
    pub(super) progress: Option<Progress>,
}

/// A running hook call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunningHook {
    pub(super) token: Token,
    /// True if the call was asked to end.
    pub(super) cancelled: bool,
    /// When the cancelled call must be aborted, unless that was already requested.
    pub(super) abort_at: Option<Instant>,
}

impl PendingStage {
    pub(super) fn new(now: Instant, call: HookCall, config: &HookConfig) -> Self {
        Self {
            deadline: now + config.deadline_of(call.stage()),
            call,
            since: now,
            overdue_since: None,
            calls: 0,
            refusals: 0,
            retry_at: Some(now),
            run: None,
            declined: false,
            reason: None,
            progress: None,
        }
    }

    /// Notes that the hook is called. Time spent waiting for a free slot doesn't count towards the deadline.
    pub(super) fn start(&mut self, now: Instant, token: Token, config: &HookConfig) {
        if self.calls == 0 && !self.call.stage().is_urgent() {
            self.since = now;
            self.deadline = now + config.deadline_of(self.call.stage());
        }
        self.calls += 1;
        self.run = Some(RunningHook { token, cancelled: false, abort_at: None });
    }

    /// Returns true if the controller rolls back a failure of this stage at once, because clients wait for
    /// it.
    fn is_rolled_back(&self) -> bool {
        matches!(self.call, HookCall::Activate { .. } | HookCall::Seal { cause: SealCause::Handover(_), .. })
    }

    /// Returns true unless the stage belongs to another epoch than `current`.
    fn is_of(&self, current: Epoch) -> bool {
        match &self.call {
            HookCall::Activate { epoch, .. }
            | HookCall::CatchUp { epoch, .. }
            | HookCall::Seal { epoch, .. } => *epoch == current,
            HookCall::Prepare { .. } | HookCall::Release { .. } => true,
        }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.run.is_none() && self.retry_at.is_some_and(|at| at <= now)
    }

    pub(super) fn defer(&mut self, now: Instant, pause: Duration, config: &HookConfig) {
        if !self.declined {
            self.reason = Some(String::from("deferred"));
        }
        self.retry_at = self.retry_after(now, pause.max(DEFERRAL_MIN).min(config.retry_max));
    }

    pub(super) fn refuse(&mut self, now: Instant, reason: String, config: &HookConfig) {
        // The controller can't react to a refusal of these calls.
        self.declined |= !matches!(
            self.call,
            HookCall::Release { .. } | HookCall::Seal { cause: SealCause::Deposed | SealCause::Stopping, .. }
        );
        self.reason = Some(reason);
        self.retry_at = self.retry_after(now, backoff(config.retry_min, self.refusals, config.retry_max));
        self.refusals += 1;
    }

    /// A declined stage that will be rolled back is not retried before the rollback.
    fn retry_after(&self, now: Instant, pause: Duration) -> Option<Instant> {
        if self.declined && self.is_rolled_back() { None } else { Some(now + pause) }
    }

    /// Handles progress. A copy is late only if it makes no progress.
    pub(super) fn advance(&mut self, now: Instant, progress: Progress, config: &HookConfig) {
        self.progress = Some(progress);
        if self.call.stage() == Stage::CatchUp {
            self.deadline = now + config.catch_up_deadline;
            self.overdue_since = None;
        }
    }

    /// Checks the deadline. Returns true if the stage has just become late.
    pub(super) fn check_overrun(&mut self, now: Instant) -> bool {
        if self.overdue_since.is_some() || now < self.deadline {
            return false;
        }
        self.overdue_since = Some(now);
        if self.is_rolled_back() {
            self.decline("it took too long");
        }
        true
    }

    /// Marks the stage as declined, unless it already is.
    fn decline(&mut self, reason: &str) {
        if !self.declined {
            self.declined = true;
            self.reason = Some(String::from(reason));
            self.retry_at = None;
        }
    }

    /// Returns why the stage was declined.
    fn reason(&self) -> String {
        self.reason.clone().unwrap_or_else(|| String::from("no reason was given"))
    }

    /// Returns when the next call, the deadline or the abort is due.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.late_at().into_iter().chain(self.retry_at.filter(|_| self.run.is_none())).min()
    }

    /// Returns when the stage becomes late, or its cancelled call must be aborted.
    pub(super) fn late_at(&self) -> Option<Instant> {
        let deadline = self.overdue_since.is_none().then_some(self.deadline);
        self.run.and_then(|run| run.abort_at).into_iter().chain(deadline).min()
    }
}
