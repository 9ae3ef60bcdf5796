//! Schedules the hooks of user code through which replicas and leaderships move between nodes.
//!
//! Every node that holds data owns one [`HookScheduler`]. It compares what the topology requires of each replica
//! with the replica's current stage, and calls the hooks one after the other:
//!
//! ```text
//! replica added:      prepare -> catch_up -> "caught up" => the replica joins the in-sync set
//! leadership gained:  activate(epoch) -> the lease opens
//! leadership lost:    the lease closes, permits end -> seal(epoch) -> "sealed" => the target's epoch begins
//! replica removed:    release
//! ```
//!
//! Quoted texts are reports to the controller. The step after `=>` is committed only when the hook has
//! reported success. If a newer topology arrives while a hook runs, the newer one wins: a newer epoch cancels
//! work of an older one, and the older epoch is sealed before anything else.
//!
//! After a crash, every hook that was not confirmed is called again with the same arguments. Replicas of
//! which the node may hold data are noted on disk before `prepare` and removed from the list after `release`.
//! So a node that was down while it lost a replica still releases it.

mod call;
mod config;
mod notes;
mod slots;
mod stages;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

pub use self::call::{
    ActivateCause, HookAction, HookCall, Outcome, Position, Progress, Report, ReportKind, SealCause, Stage,
    StageStatus, Token,
};
pub use self::config::{HookConfig, InvalidConfig};
use self::notes::DurableReplicaList;
use self::slots::{HookSlots, SlotPriority};
use self::stages::{LeasePhase, LedEpoch, PendingStage, ReplicaStages, ReplicaStep, RequiredRole};
use crate::id::{Epoch, Incarnation, NodeId, PartitionId, ReplicaUid};
use crate::time::Instant;
use crate::topology::{Partition, Topology};

/// The stages of all replicas of one node.
///
/// Invariants:
/// - at most one hook of a partition runs at a time;
/// - at most [`HookConfig::copies_max`] replicas outside the in-sync set are prepared, caught up or released at
///   once. The same number of in-sync replicas is prepared or released in addition, not counting hooks that
///   are late;
/// - a lease opens only after `activate` has succeeded, under an epoch that the topology gave to this node;
/// - `prepare` is called only for a replica that is durably noted.
#[derive(Debug)]
pub struct HookScheduler {
    config: HookConfig,
    me: NodeId,
    incarnation: Incarnation,
    topology: Topology,
    replicas: BTreeMap<PartitionId, ReplicaStages>,
    notes: DurableReplicaList,
    /// Partitions whose hook is running, by token.
    running: BTreeMap<Token, PartitionId>,
    /// Slots of the running hooks whose number is limited, and the partitions that wait for a slot.
    slots: HookSlots,
    /// Partitions with a stage in progress. Only these have timers.
    attempting: BTreeSet<PartitionId>,
    /// Partitions that this node should lead and doesn't serve yet.
    pending_leases: BTreeSet<PartitionId>,
    stopping: bool,
    /// See [`leading_at_once`](Self::leading_at_once).
    leads_at_once: bool,
    token_last: Token,
    actions: VecDeque<HookAction>,
}

impl HookScheduler {
    /// Creates the stages of node `me` in its run `incarnation`. `recovered` is the list of replicas that the
    /// node had noted on disk before it stopped.
    ///
    /// # Panics
    ///
    /// Panics if [`HookConfig::check`] rejects `config`.
    #[must_use]
    pub fn new(
        config: HookConfig,
        me: NodeId,
        incarnation: Incarnation,
        recovered: Vec<(PartitionId, ReplicaUid)>,
    ) -> Self {
        assert_eq!(config.check(), Ok(()), "the configuration must be valid");
        let replicas = recovered.iter().map(|(partition, uid)| (*partition, ReplicaStages::new(*uid, false)));
        Self {
            slots: HookSlots::new(config.copies_max),
            config,
            me,
            incarnation,
            topology: Topology::default(),
            replicas: replicas.collect(),
            notes: DurableReplicaList::new(recovered),
            running: BTreeMap::new(),
            attempting: BTreeSet::new(),
            pending_leases: BTreeSet::new(),
            stopping: false,
            leads_at_once: false,
            token_last: Token(0),
            actions: VecDeque::new(),
        }
    }

    /// Declares that replicas lead as soon as the topology says so, before `activate` is called. Then an
    /// epoch counts as sealed for a handover only after `seal` has succeeded, even if `activate` was never
    /// called for it.
    #[must_use]
    pub fn leading_at_once(mut self) -> Self {
        self.leads_at_once = true;
        self.replicas.values_mut().for_each(|stages| stages.leads_at_once = true);
        self
    }

    /// Handles a new topology. The resulting actions end every lease that the topology takes away.
    pub fn handle_topology(&mut self, now: Instant, topology: &Topology) {
        let first = self.topology.cluster.is_none();
        let records = topology.diff(&self.topology).partitions_changed;
        let recovered = self.replicas.keys().copied().filter(|_| first);
        let changed: BTreeSet<_> = records.iter().map(|record| record.id).chain(recovered).collect();
        self.postpone_activations(now);
        self.topology = topology.clone();
        // End leases first, so that no lease outlives the version that took it away.
        for partition in &changed {
            self.depose(*partition);
        }
        for partition in changed {
            let open = self.is_open(partition);
            self.advance(now, partition);
            if open && self.is_open(partition) {
                self.actions.push_back(HookAction::Adopt { partition });
            }
        }
        self.save();
    }

    /// Handles the outcome of the hook call with `token`.
    pub fn handle_outcome(&mut self, now: Instant, token: Token, outcome: Outcome) {
        let Some(partition) = self.running.remove(&token) else { return };
        self.slots.leave(partition);
        let role = self.role_of(partition);
        let stages = self.replicas.get_mut(&partition).expect("a running hook has a replica");
        let attempt = stages.attempt.as_mut().expect("a running hook has a stage in progress");
        let cancelled = attempt.run.take().is_some_and(|run| run.cancelled);
        match outcome {
            Outcome::Done => self.complete(partition, &role, cancelled),
            Outcome::Deferred(pause) => attempt.defer(now, pause, &self.config),
            Outcome::Refused(reason) if !cancelled => attempt.refuse(now, reason, &self.config),
            Outcome::Refused(_) | Outcome::Aborted => attempt.defer(now, self.config.retry_min, &self.config),
        }
        self.advance(now, partition);
        self.start_waiting(now);
        self.save();
    }

    /// Handles a progress report of the hook call with `token`.
    pub fn handle_progress(&mut self, now: Instant, token: Token, progress: Progress) {
        let Some(partition) = self.running.get(&token) else { return };
        let Some(stages) = self.replicas.get_mut(partition) else { return };
        if let Some(attempt) = &mut stages.attempt {
            attempt.advance(now, progress, &self.config);
        }
        if self.leads_at_once {
            stages.postpone_activation(now + self.config.activate_deadline);
        }
    }

    /// Handles the end of the last permit of a lease that was closed with `token`.
    pub fn handle_drained(&mut self, now: Instant, partition: PartitionId, token: Token) {
        let Some(stages) = self.replicas.get_mut(&partition) else { return };
        if let Some(led) = stages.led.as_mut().filter(|led| led.phase == LeasePhase::Draining(token)) {
            led.phase = LeasePhase::Drained { begun: false };
            self.advance(now, partition);
        }
    }

    /// Handles the confirmation that the list of replicas written with `token` is durable.
    pub fn handle_saved(&mut self, now: Instant, token: Token) {
        for (partition, _) in self.notes.end(token) {
            self.advance(now, partition);
        }
        self.save();
    }

    /// Stops the node: seals everything that it leads, and starts nothing new.
    pub fn stop(&mut self, now: Instant) {
        self.stopping = true;
        let all: Vec<_> = self.replicas.keys().copied().collect();
        for partition in all {
            self.advance(now, partition);
        }
    }

    /// Returns true after [`stop`](Self::stop) was called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns true if every epoch that this node led is sealed.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.replicas.values().all(ReplicaStages::is_sealed)
    }

    /// Returns true if no replica of this node waits to be released.
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.replicas.iter().all(|(partition, stages)| self.role_of(*partition).uid() == Some(stages.uid))
    }

    /// Handles the time returned by [`poll_timeout`](Self::poll_timeout).
    pub fn handle_timeout(&mut self, now: Instant) {
        self.postpone_activations(now);
        let timed: BTreeSet<_> = self.attempting.union(&self.pending_leases).copied().collect();
        for partition in timed {
            self.check_overrun(now, partition);
            self.advance(now, partition);
        }
        self.slots.handle_timeout(now);
        self.start_waiting(now);
        self.save();
    }

    /// Restarts the deadline of `activate` in partitions that have too few live replicas to commit (rule F6). A leader that
    /// leads at once may be copying its data to a new replica meanwhile, and a new epoch would restart that copy.
    fn postpone_activations(&mut self, now: Instant) {
        if !self.leads_at_once {
            return;
        }
        for partition in
            self.pending_leases.iter().filter(|partition| self.topology.awaits_replica(**partition))
        {
            let stages = self.replicas.get_mut(partition).expect("a pending lease has a replica");
            stages.postpone_activation(now + self.config.activate_deadline);
        }
    }

    /// Returns the next action, or `None` if there is none.
    pub fn poll_action(&mut self) -> Option<HookAction> {
        self.actions.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called, or `None` if no timeout is
    /// pending.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let attempts = self.attempts().filter_map(|attempt| self.wake_at(attempt));
        let late = self.pending_leases.iter().filter_map(|id| Some(self.replicas[id].pending_lease?.late_at));
        attempts.chain(late).chain(self.slots.poll_timeout()).min()
    }

    fn attempts(&self) -> impl Iterator<Item = &PendingStage> {
        self.attempting.iter().filter_map(|partition| self.replicas[partition].attempt.as_ref())
    }

    fn wake_at(&self, attempt: &PendingStage) -> Option<Instant> {
        if self.is_held_back(attempt) {
            return None;
        }
        // While the lease is being drained, only the deadline matters: the end of the last permit triggers
        // the next step.
        let led = self.replicas[&attempt.call.partition()].led.as_ref();
        let drains = led.is_some_and(|led| matches!(led.phase, LeasePhase::Draining(_)));
        if drains { attempt.late_at() } else { attempt.wake_at() }
    }

    /// Returns true if the stage waits for a free slot, or is suspended because the node is stopping. Such a
    /// stage needs no timer and is not late.
    fn is_held_back(&self, attempt: &PendingStage) -> bool {
        let stopped = self.stopping && !attempt.call.stage().is_urgent() && attempt.run.is_none();
        stopped || self.slots.waits(attempt.call.partition())
    }

    /// Returns the reports that are true now and that the partition records wait for, in the order of the
    /// partitions. The caller sends them after every change and again with each heartbeat.
    pub fn reports(&self) -> impl Iterator<Item = Report> {
        let copies_wanted = self.topology.replication_factor_effective();
        let facts = self.replicas.iter().flat_map(move |(partition, stages)| {
            self.facts(*partition, stages, copies_wanted).into_iter().map(|fact| (*partition, fact))
        });
        // A released replica has no state left, so the end of its late hook is reported from the record.
        let is_released_but_late = |record: &&Partition| {
            let mine = record.overrun.as_ref().is_some_and(|overrun| overrun.node == self.me);
            mine && !self.replicas.contains_key(&record.id)
        };
        let records = self.topology.partitions.iter().map(AsRef::as_ref).filter(is_released_but_late);
        let facts = facts.chain(records.map(|record| (record.id, ReportKind::OnTime)));
        let reports = facts.map(|(partition, fact)| {
            let (node, incarnation) = (self.me.clone(), self.incarnation);
            Report { node, incarnation, partition, fact }
        });
        reports.filter(move |report| self.topology.awaits(report, copies_wanted))
    }

    /// Returns the stages in progress, ordered by partition.
    pub fn statuses(&self) -> impl Iterator<Item = StageStatus> {
        self.attempts().map(|attempt| StageStatus {
            partition: attempt.call.partition(),
            stage: attempt.call.stage(),
            since: attempt.since,
            overdue_since: attempt.overdue_since,
            running: attempt.run.is_some(),
            calls: attempt.calls,
            reason: attempt.reason.clone(),
            progress: attempt.progress,
        })
    }
}

// Steps of a single partition.
impl HookScheduler {
    fn role_of(&self, partition: PartitionId) -> RequiredRole {
        let Some(record) = self.topology.partition(partition) else { return RequiredRole::None };
        RequiredRole::of(record, &self.me, self.stopping)
    }

    /// Ends the lease of an epoch that is over.
    fn depose(&mut self, partition: PartitionId) {
        let role = self.role_of(partition);
        let Some(stages) = self.replicas.get_mut(&partition) else { return };
        if let Some(epoch) = stages.deposed(&role) {
            self.actions.push_back(HookAction::EndLease { partition, epoch });
        }
        stages.settle(&role);
    }

    /// Returns true if the lease is open, so that writes are accepted.
    fn is_open(&self, partition: PartitionId) -> bool {
        let led = self.replicas.get(&partition).and_then(|stages| stages.led.as_ref());
        led.is_some_and(|led| led.phase == LeasePhase::Open)
    }

    /// Takes the next step of the partition, if one is possible now.
    fn advance(&mut self, now: Instant, partition: PartitionId) {
        let role = self.role_of(partition);
        if let Some(uid) = role.uid() {
            self.replicas.entry(partition).or_insert_with(|| {
                self.notes.insert((partition, uid));
                ReplicaStages::new(uid, self.leads_at_once)
            });
        }
        let Some(stages) = self.replicas.get_mut(&partition) else { return };
        // Progress is valid only until the replica joins the in-sync set or the partition loses its leader.
        // Afterwards the replica has to catch up again.
        stages.caught_up = stages.caught_up.filter(|_| matches!(role, RequiredRole::Learn { .. }));
        stages.track_pending_lease(now, &role, &self.config);
        if stages.pending_lease.is_some() {
            self.pending_leases.insert(partition)
        } else {
            self.pending_leases.remove(&partition)
        };
        let step = stages.next(partition, &role);
        if self.keeps_running(now, partition, &step) {
            return;
        }
        match step {
            ReplicaStep::Rest => self.forget_attempt(partition),
            ReplicaStep::Drain => {}
            ReplicaStep::GiveUp => self.give_up(partition),
            ReplicaStep::Reopen(epoch) => {
                self.replicas.entry(partition).and_modify(|stages| stages.pending_lease = None);
                self.pending_leases.remove(&partition);
                self.forget_attempt(partition);
                self.lead(partition, epoch, LeasePhase::Open);
                self.actions.push_back(HookAction::OpenLease { partition, epoch });
            }
            ReplicaStep::Close(epoch, call) => {
                let token = self.next_token();
                self.lead(partition, epoch, LeasePhase::Draining(token));
                self.begin_attempt(now, partition, call);
                self.actions.push_back(HookAction::CloseLease { token, partition, epoch });
            }
            ReplicaStep::Call(call) => self.attempt(now, partition, call),
        }
    }

    /// Returns true if a hook of the partition is running. Cancels the hook if its result is no longer
    /// needed.
    fn keeps_running(&mut self, now: Instant, partition: PartitionId, step: &ReplicaStep) -> bool {
        let attempt = self.replicas.get_mut(&partition).and_then(|stages| stages.attempt.as_mut());
        let Some(attempt) = attempt else { return false };
        let Some(run) = attempt.run.as_mut() else { return false };
        let wanted = matches!(step, ReplicaStep::Call(call) if call.is_like(&attempt.call))
            && attempt.retry_at.is_some();
        if !wanted && !run.cancelled {
            (run.cancelled, run.abort_at) = (true, Some(now + self.config.cancel_grace));
            self.actions.push_back(HookAction::Cancel { token: run.token });
        }
        true
    }

    fn forget_attempt(&mut self, partition: PartitionId) {
        self.attempting.remove(&partition);
        self.slots.cancel_wait(partition);
        if let Some(stages) = self.replicas.get_mut(&partition) {
            stages.attempt = None;
        }
    }

    /// Drops the stage in progress, except for `activate`, whose failure must still be reported.
    fn give_up(&mut self, partition: PartitionId) {
        let attempt = self.replicas.get(&partition).and_then(|stages| stages.attempt.as_ref());
        if attempt.is_some_and(|attempt| attempt.call.stage() != Stage::Activate) {
            self.forget_attempt(partition);
        }
    }

    fn lead(&mut self, partition: PartitionId, epoch: Epoch, phase: LeasePhase) {
        let stages = self.replicas.get_mut(&partition).expect("a partition with a lease has a replica");
        stages.lead(epoch, phase);
    }

    fn begin_attempt(&mut self, now: Instant, partition: PartitionId, call: HookCall) {
        let stages = self.replicas.get_mut(&partition).expect("a stage belongs to a replica");
        if stages.attempt.as_ref().is_none_or(|attempt| !attempt.call.is_like(&call)) {
            stages.attempt = Some(PendingStage::new(now, call, &self.config));
            self.attempting.insert(partition);
            self.slots.cancel_wait(partition);
        }
    }

    fn attempt(&mut self, now: Instant, partition: PartitionId, call: HookCall) {
        if let HookCall::Prepare { uid, .. } = call
            && !self.notes.saved.contains(&(partition, uid))
        {
            return;
        }
        let stage = call.stage();
        self.begin_attempt(now, partition, call.clone());
        let stages = &self.replicas[&partition];
        let due = stages.attempt.as_ref().is_some_and(|attempt| attempt.is_due(now));
        if !due || (self.stopping && !stage.is_urgent()) {
            return;
        }
        if let Some(need) = self.need(partition, stage) {
            if !self.slots.has_room(need) {
                return self.slots.wait(partition, need);
            }
            self.slots.take(partition, need, now + self.config.deadline_of(stage));
        }
        self.slots.cancel_wait(partition);
        let token = self.next_token();
        let stages = self.replicas.get_mut(&partition).expect("a stage belongs to a replica");
        let attempt = stages.attempt.as_mut().expect("the caller has begun the stage");
        attempt.start(now, token, &self.config);
        // A repeated copy is based on the latest version of the record.
        attempt.call.clone_from(&call);
        stages.begin(&call);
        self.running.insert(token, partition);
        self.actions.push_back(HookAction::Run { token, call });
    }

    /// Returns the kind of slot that the stage needs, or `None` if its number is not limited.
    fn need(&self, partition: PartitionId, stage: Stage) -> Option<SlotPriority> {
        let record = self.topology.partition(partition);
        let leads = || record.is_some_and(|record| record.is_led_by(&self.me));
        let in_sync = || record.is_some_and(|record| record.in_sync.contains(&self.me));
        match stage {
            Stage::Seal | Stage::Activate => None,
            Stage::CatchUp => Some(SlotPriority::Copy),
            Stage::Prepare | Stage::Release if leads() => Some(SlotPriority::Leader),
            Stage::Prepare | Stage::Release if in_sync() => Some(SlotPriority::Writes),
            Stage::Prepare | Stage::Release => Some(SlotPriority::Copy),
        }
    }

    fn start_waiting(&mut self, now: Instant) {
        while let Some(partition) = self.slots.next() {
            self.advance(now, partition);
        }
    }

    fn complete(&mut self, partition: PartitionId, role: &RequiredRole, cancelled: bool) {
        let stages = self.replicas.get_mut(&partition).expect("a running hook has a replica");
        let attempt = stages.attempt.take().expect("a running hook has a stage in progress");
        self.attempting.remove(&partition);
        match &attempt.call {
            // The hook may have started to serve, but no write was accepted. The epoch is sealed like any
            // other.
            HookCall::Activate { .. } if cancelled => {}
            // The seal was for another target or cause, so it has to be done again.
            HookCall::Seal { cause: SealCause::Handover(_) | SealCause::Stopping, .. } if cancelled => {}
            HookCall::Activate { epoch, .. } => {
                assert!(
                    !stages.has_given_up(*epoch),
                    "the activation was cancelled when the leadership was given up"
                );
                stages.complete(&attempt.call);
                self.actions.push_back(HookAction::OpenLease { partition, epoch: *epoch });
            }
            HookCall::Release { uid, .. } => {
                self.notes.remove((partition, *uid));
                self.replicas.remove(&partition);
                self.pending_leases.remove(&partition);
            }
            call => {
                stages.complete(call);
                stages.settle(role);
            }
        }
    }

    fn check_overrun(&mut self, now: Instant, partition: PartitionId) {
        let attempt = self.replicas.get(&partition).and_then(|stages| stages.attempt.as_ref());
        if attempt.is_none_or(|attempt| self.is_held_back(attempt)) {
            return;
        }
        let stages = self.replicas.get_mut(&partition);
        let Some(attempt) = stages.and_then(|stages| stages.attempt.as_mut()) else { return };
        let late = attempt.check_overrun(now);
        let stage = attempt.call.stage();
        if let Some(run) = &mut attempt.run
            && run.abort_at.take_if(|at| *at <= now).is_some()
        {
            self.actions.push_back(HookAction::Abort { token: run.token });
        }
        if late {
            self.actions.push_back(HookAction::HookLate { partition, stage });
        }
    }

    fn save(&mut self) {
        let token = Token(self.token_last.0 + 1);
        if let Some(replicas) = self.notes.begin(token) {
            self.token_last = token;
            self.actions.push_back(HookAction::Save { token, replicas });
        }
    }

    fn next_token(&mut self) -> Token {
        self.token_last.0 += 1;
        self.token_last
    }

    fn facts(&self, partition: PartitionId, stages: &ReplicaStages, copies_wanted: u32) -> Vec<ReportKind> {
        let mut facts = Vec::new();
        let Some(record) = self.topology.partition(partition) else { return facts };
        let role = RequiredRole::of(record, &self.me, self.stopping);
        if role.uid() == Some(stages.uid) {
            facts.extend(match &role {
                RequiredRole::Lead { epoch, end: Some(SealCause::Handover(target)), .. } => stages
                    .is_sealed_for(target)
                    .then_some(ReportKind::Sealed { epoch: *epoch, version: record.version }),
                RequiredRole::Lead { epoch, .. } if record.awaits_activation(copies_wanted) => {
                    let open = Some(LedEpoch { epoch: *epoch, phase: LeasePhase::Open });
                    (stages.led == open).then_some(ReportKind::Activated { epoch: *epoch })
                }
                RequiredRole::Learn { uid, epoch, lapses, .. }
                    if stages.caught_up == Some((*epoch, *lapses)) =>
                {
                    Some(ReportKind::CaughtUp { uid: *uid, epoch: *epoch, lapses: *lapses })
                }
                _ => None,
            });
            facts.extend(stages.declined(record.epoch).map(|(stage, reason)| ReportKind::Declined {
                stage,
                uid: stages.uid,
                epoch: record.epoch,
                version: record.version,
                reason,
            }));
        }
        let late = stages.attempt.as_ref().filter(|attempt| attempt.overdue_since.is_some());
        let named = record.overrun.as_ref().filter(|overrun| overrun.node == self.me);
        match (late, named) {
            (Some(attempt), _) if named.is_none_or(|named| named.stage != attempt.call.stage()) => {
                facts.push(ReportKind::Overran { stage: attempt.call.stage() });
            }
            (None, Some(_)) => facts.push(ReportKind::OnTime),
            _ => {}
        }
        facts
    }
}
