//! Invariants, each checked by its own function. The checks run where the invariant could be violated: when
//! a hook begins, when a lease opens, when a command takes effect, or after each step of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clusterkit_core::control::{Command, ControlState, MemberStatus};
use clusterkit_core::handoff::{ActivateCause, HookCall, Report, ReportKind, SealCause, Stage, Token};
use clusterkit_core::id::{Epoch, Incarnation, PartitionId, ReplicaUid};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{EpochOrigin, Partition};

use crate::hooks::{Hook, Place};
use crate::store::GatePhase;
use crate::world::{World, index, name};

/// Limits for failed writes while a partition is writable: the duration, and the number of consecutive
/// failures.
const HELD_UP_MAX: Duration = Duration::from_secs(5);
const FAILURES_MAX: u32 = 8;

/// Violated invariant.
#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub(crate) rule: &'static str,
    pub(crate) text: String,
}

/// History that the checks need.
#[derive(Default)]
pub(crate) struct CheckerHistory {
    /// Node and run that led each epoch.
    given: BTreeMap<(PartitionId, Epoch), (usize, Incarnation)>,
    /// Epochs whose lease was open at some time.
    opened: BTreeSet<(PartitionId, Epoch)>,
    /// Epochs that a node declined to lead.
    given_up: BTreeSet<(usize, PartitionId, Epoch)>,
    /// Epochs whose `activate` hook was called.
    begun: BTreeSet<(PartitionId, Epoch)>,
    /// Epochs whose `seal` hook has completed since, each with the last cause.
    sealed: BTreeMap<(PartitionId, Epoch), SealCause>,
    /// Hooks called in each run of each node, per partition.
    orders: BTreeMap<(usize, u64, PartitionId), Order>,
    /// Acknowledged writes, each with the epoch in which it was acknowledged.
    acknowledged: BTreeMap<PartitionId, BTreeMap<u64, Epoch>>,
    acknowledged_at: BTreeMap<PartitionId, Instant>,
    /// Last unclean epoch whose lost writes were counted.
    excused: BTreeMap<PartitionId, Epoch>,
    /// Time since which a partition is writable, and the number of failed writes since the last successful
    /// one.
    writable: BTreeMap<PartitionId, (Instant, u32)>,
    /// Number of writes whose loss is explained by an unclean election.
    pub(crate) lost_count: u64,
    pub(crate) acknowledged_count: u64,
    /// Number of completed hooks, by node and stage.
    pub(crate) done: BTreeMap<(usize, Stage), u64>,
    pub(crate) moves: u64,
    pub(crate) handovers: u64,
    pub(crate) elections: u64,
    pub(crate) elections_by_position: u64,
    pub(crate) uncleans: u64,
    pub(crate) overruns: u64,
}

/// Hooks that one run called for one partition.
#[derive(Default)]
struct Order {
    prepared: Option<ReplicaUid>,
    released: Option<ReplicaUid>,
    /// Epochs that were activated in this run and not sealed since.
    unsealed: BTreeSet<Epoch>,
    begun: BTreeSet<Epoch>,
}

impl CheckerHistory {
    pub(crate) fn acknowledged_at(&self, partition: PartitionId) -> Option<Instant> {
        self.acknowledged_at.get(&partition).copied()
    }

    /// Returns true if `activate` was ever called on this node.
    pub(crate) fn begun_on(&self, node: usize) -> bool {
        self.orders.iter().any(|((on, _, _), order)| *on == node && !order.begun.is_empty())
    }
}

// Checks when a hook begins.
impl World {
    pub(crate) fn check_run(&mut self, node: usize, call: &HookCall) {
        self.one_hook_a_partition(node, call);
        self.stages_in_order(node, call);
        self.few_copies_at_once(node, call);
        self.noted_before_prepared(node, call);
        self.nothing_left_of_another_placement(node, call);
        self.drained_before_sealed(node, call);
        self.sealed_before_handed_over(node, call);
        self.note_begun(node, call);
    }

    /// Only one hook per partition may run on a node at a time.
    fn one_hook_a_partition(&mut self, node: usize, call: &HookCall) {
        let mut others = self.process_mut(node).hooks.values();
        if let Some(other) = others.find(|other| other.call.partition() == call.partition()) {
            let other = other.call.clone();
            self.violate("one hook per partition", || format!("n{node}: {call:?} while {other:?} runs"));
        }
    }

    /// For one placement in one run of a node: `prepare` comes before `catch_up` and `activate`. No epoch
    /// is activated, and no other stage begins, until every other activated epoch is sealed. Only an epoch
    /// that was activated, or that leads at once, is sealed. `release` comes last.
    fn stages_in_order(&mut self, node: usize, call: &HookCall) {
        let leads_at_once = self.settings.leads_at_once;
        let boot = self.process_mut(node).boot;
        let order = self.ghost.orders.entry((node, boot, call.partition())).or_default();
        let epochs_over = |but: Option<Epoch>| order.unsealed.iter().all(|epoch| Some(*epoch) == but);
        let legal = match call {
            HookCall::Prepare { uid, .. } => {
                order.prepared.is_none() && order.released != Some(*uid) && epochs_over(None)
            }
            HookCall::CatchUp { uid, .. } => order.prepared == Some(*uid) && epochs_over(None),
            HookCall::Activate { epoch, .. } => order.prepared.is_some() && epochs_over(Some(*epoch)),
            HookCall::Seal { epoch, .. } => order.begun.contains(epoch) || leads_at_once,
            HookCall::Release { uid, .. } => {
                order.prepared.is_none_or(|prepared| prepared == *uid) && epochs_over(None)
            }
        };
        match call {
            HookCall::Activate { epoch, .. } => {
                order.unsealed.insert(*epoch);
                order.begun.insert(*epoch);
            }
            HookCall::Release { uid, .. } => {
                order.released = Some(*uid);
                order.prepared = None;
            }
            _ => {}
        }
        if !legal {
            self.violate("stages in order", || format!("n{node}: {call:?}"));
        }
    }

    /// The number of replicas that are copied or released at the same time is limited, and so is the number
    /// of replicas prepared for pending writes. Late hooks don't count.
    fn few_copies_at_once(&mut self, node: usize, call: &HookCall) {
        let (max, now, place) = (self.settings.stages.copies_max, self.now, self.place(node, call));
        let taken = |kind: fn(&Place) -> bool, hooks: &BTreeMap<Token, Hook>| {
            hooks.values().filter(|hook| kind(&hook.place) && hook.place.is_taken(now)).count()
        };
        let hooks = &self.process_mut(node).hooks;
        let running = match place {
            Place::None => return,
            Place::Copy => taken(|place| matches!(place, Place::Copy), hooks),
            Place::NeededUntil(_) => taken(|place| matches!(place, Place::NeededUntil(_)), hooks),
        };
        if running >= max {
            self.violate("limit on copies", || format!("n{node}: {call:?} beside {running} others"));
        }
    }

    /// Returns the limit that a call counts towards if it begins now.
    pub(crate) fn place(&self, node: usize, call: &HookCall) -> Place {
        let record = self.nodes[node].member().and_then(|member| member.topology.partition(call.partition()));
        let awaited = record.is_some_and(|record| record.in_sync.contains(&name(node)));
        let times = &self.settings.stages;
        match call.stage() {
            Stage::Seal | Stage::Activate => Place::None,
            Stage::Prepare if awaited => Place::NeededUntil(self.now + times.prepare_deadline),
            Stage::Release if awaited => Place::NeededUntil(self.now + times.release_deadline),
            Stage::CatchUp | Stage::Prepare | Stage::Release => Place::Copy,
        }
    }

    /// The node must have durably recorded a replica before it prepares the replica, so that it remembers
    /// the replica after a crash.
    fn noted_before_prepared(&mut self, node: usize, call: &HookCall) {
        let HookCall::Prepare { partition, uid } = call else { return };
        if !self.nodes[node].disk.notes.contains(&(*partition, *uid)) {
            self.violate("recorded before prepared", || format!("n{node}: {call:?}"));
        }
    }

    /// When a replica is prepared, no data of an earlier placement of the partition may be left.
    fn nothing_left_of_another_placement(&mut self, node: usize, call: &HookCall) {
        let HookCall::Prepare { partition, uid } = call else { return };
        let place = self.nodes[node].disk.places.get(partition);
        if let Some(other) = place.map(|place| place.uid).filter(|other| other != uid) {
            self.violate("old replica released first", || format!("n{node}: {call:?}, {other} is left"));
        }
    }

    /// `seal` must not be called while there are pending writes of its epoch.
    fn drained_before_sealed(&mut self, node: usize, call: &HookCall) {
        let HookCall::Seal { partition, epoch, .. } = call else { return };
        let mut permits = self.process_mut(node).permits.values();
        if permits.any(|permit| (permit.partition, permit.epoch) == (*partition, *epoch)) {
            self.violate("drained before sealed", || format!("n{node}: {call:?} with pending writes"));
        }
    }

    /// After a handover, the new epoch may only be activated if the source sealed the previous epoch for
    /// this target. This applies if the previous epoch was activated at the source or led at once.
    fn sealed_before_handed_over(&mut self, node: usize, call: &HookCall) {
        let HookCall::Activate { partition, epoch, cause: ActivateCause::Elected(EpochOrigin::Handover) } =
            call
        else {
            return;
        };
        let before = (*partition, Epoch(epoch.0 - 1));
        let sealed = self.ghost.sealed.get(&before) == Some(&SealCause::Handover(name(node)));
        if (self.settings.leads_at_once || self.ghost.begun.contains(&before)) && !sealed {
            self.violate("sealed before handed over", || format!("n{node}: {call:?}"));
        }
    }

    fn note_begun(&mut self, node: usize, call: &HookCall) {
        let HookCall::Activate { partition, epoch, .. } = call else { return };
        self.ghost.begun.insert((*partition, *epoch));
        self.ghost.sealed.remove(&(*partition, *epoch));
        self.trace(|| format!("n{node}    begins {partition} e{epoch}"));
    }

    /// Updates the history after a hook has completed.
    pub(crate) fn note_done(&mut self, node: usize, call: &HookCall) {
        *self.ghost.done.entry((node, call.stage())).or_default() += 1;
        let boot = self.process_mut(node).boot;
        let order = self.ghost.orders.entry((node, boot, call.partition())).or_default();
        match call {
            HookCall::Prepare { uid, .. } => order.prepared = Some(*uid),
            HookCall::Seal { partition, epoch, cause } => {
                order.unsealed.remove(epoch);
                self.ghost.sealed.insert((*partition, *epoch), cause.clone());
            }
            HookCall::Activate { .. } | HookCall::CatchUp { .. } | HookCall::Release { .. } => {}
        }
    }

    pub(crate) fn note_overrun(&mut self, node: usize, partition: PartitionId, stage: Stage) {
        self.ghost.overruns += 1;
        self.trace(|| format!("n{node}    {partition}: {stage} is late"));
    }
}

// Checks when a lease opens.
impl World {
    pub(crate) fn check_open(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        self.opened_by_its_leader(node, partition, epoch);
        self.given_up_for_good(node, partition, epoch);
        self.nothing_acknowledged_is_lost(node, partition, epoch);
        self.ghost.opened.insert((partition, epoch));
    }

    /// A lease may only open for an epoch that the log assigned to this run of this node.
    fn opened_by_its_leader(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        let given = self.ghost.given.get(&(partition, epoch)).copied();
        let run = self.process_mut(node).incarnation();
        if given.map(|(leader, run)| (leader, Some(run))) != Some((node, run)) {
            self.violate("opened by the leader", || format!("n{node} opens {partition} e{epoch}: {given:?}"));
        }
    }

    /// A lease must never open for an epoch that the node has declined to lead, because another leader may
    /// have been elected since.
    fn given_up_for_good(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        if self.ghost.given_up.contains(&(node, partition, epoch)) {
            self.violate("no lease after declining", || format!("n{node} opens {partition} e{epoch}"));
        }
    }

    /// Records which epochs a node declines to lead in its next reports.
    pub(crate) fn note_given_up(&mut self, node: usize, reports: &[Report]) {
        for report in reports {
            if let ReportKind::Declined { stage: Stage::Activate, epoch, .. } = report.fact {
                self.ghost.given_up.insert((node, report.partition, epoch));
            }
        }
    }

    /// When a leader's lease opens, the leader must have every write of the partition that was acknowledged
    /// up to its epoch. After an unclean election, missing writes are counted and accepted.
    fn nothing_acknowledged_is_lost(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        let acknowledged = self.ghost.acknowledged.entry(partition).or_default();
        let held = self.nodes[node].disk.places.get(&partition).map(|place| &place.writes);
        let lacks = |write: &u64| held.is_none_or(|held| !held.contains_key(write));
        let missing = acknowledged.iter().filter(|(write, under)| **under <= epoch && lacks(write));
        let missing: BTreeSet<_> = missing.map(|(write, _)| *write).collect();
        let unclean = self.state.topology.partition(partition).and_then(|record| record.unclean);
        let excused = self.ghost.excused.get(&partition).copied().unwrap_or_default();
        if let Some(unclean) = unclean.filter(|unclean| *unclean <= epoch && *unclean > excused) {
            self.ghost.excused.insert(partition, unclean);
            self.ghost.lost_count += missing.len() as u64;
            acknowledged.retain(|write, _| !missing.contains(write));
        } else if !missing.is_empty() {
            self.violate("no acknowledged write is lost", || {
                format!("n{node} opens {partition} e{epoch} without {missing:?}")
            });
        }
    }

    /// Every in-sync replica of a settled cluster must have all acknowledged writes, because each can be elected.
    pub(crate) fn check_members_are_complete(&mut self) {
        let incomplete = self.ghost.acknowledged.iter().find_map(|(partition, acknowledged)| {
            self.topology().partition(*partition)?.in_sync.iter().find_map(|node| {
                let held = self.nodes[index(node)].disk.places.get(partition);
                let lacks = |write: &&u64| held.is_none_or(|held| !held.writes.contains_key(write));
                acknowledged
                    .keys()
                    .find(lacks)
                    .map(|write| format!("{node} lacks write {write} of {partition}"))
            })
        });
        if let Some(text) = incomplete {
            self.violate("no acknowledged write is lost", || text);
        }
    }

    pub(crate) fn note_acknowledged(&mut self, partition: PartitionId, epoch: Epoch, write: u64) {
        self.known_to_later_leaders(partition, epoch, write);
        if self.ghost.acknowledged.entry(partition).or_default().insert(write, epoch).is_none() {
            self.trace(|| format!("write {write} of {partition} is acknowledged"));
            self.ghost.acknowledged_count += 1;
            self.ghost.acknowledged_at.insert(partition, self.now);
            self.ghost.writable.remove(&partition);
        }
    }

    /// If a write is acknowledged after a later epoch has begun, the leader of that epoch must have it.
    fn known_to_later_leaders(&mut self, partition: PartitionId, epoch: Epoch, write: u64) {
        let ignorant = self.nodes.iter().position(|node| {
            let gate = node.process.as_ref().and_then(|process| process.gates.get(&partition));
            let leads =
                gate.is_some_and(|gate| gate.epoch > epoch && !matches!(gate.phase, GatePhase::Ended(_)));
            leads && !node.disk.places.get(&partition).is_some_and(|place| place.writes.contains_key(&write))
        });
        if let Some(node) = ignorant {
            self.violate("no acknowledged write is lost", || {
                format!("n{node} leads {partition} without write {write}, acknowledged in e{epoch}")
            });
        }
    }

    /// A node's lease may only be open while the newest record that the node has seen assigns that epoch to
    /// it.
    pub(crate) fn check_gates(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let Some(member) = &process.member else { return };
        let wrong = process.gates.iter().find(|(partition, gate)| {
            let record = member.topology.partition(**partition);
            let leads = record.is_some_and(|record| {
                record.epoch == gate.epoch && record.leader.as_ref() == Some(&name(node))
            });
            !leads && !matches!(gate.phase, GatePhase::Ended(_))
        });
        if let Some((partition, gate)) = wrong {
            let (partition, epoch) = (*partition, gate.epoch);
            self.violate("closed when deposed", || format!("n{node} still leads {partition} at e{epoch}"));
        }
    }
}

// Checks of writes.
impl World {
    /// Returns true if there is a controller, the leader's lease is open, and all in-sync replicas can
    /// store writes.
    fn is_writable(&self, record: &Partition) -> bool {
        let stores = |node: usize, uid: ReplicaUid| {
            let process = self.nodes[node].process.as_ref();
            let prepared = process.is_some_and(|process| process.prepared.contains(&(record.id, uid)));
            prepared && self.is_awake(node) && self.nodes[node].cut_until <= self.now
        };
        let mut in_sync = record.replicas.iter().filter(|replica| record.in_sync.contains(&replica.node));
        let governed = self.seat.is_some() && !self.wait_for_seat();
        governed
            && self.is_served(record.id)
            && in_sync.all(|replica| stores(index(&replica.node), replica.uid))
    }

    pub(crate) fn note_writable(&mut self, partition: PartitionId) {
        let writable = self.topology().partition(partition).is_some_and(|record| self.is_writable(record));
        if writable {
            self.ghost.writable.entry(partition).or_insert((self.now, 0));
        } else {
            self.ghost.writable.remove(&partition);
        }
    }

    /// While the leader's lease is open and all in-sync replicas can store writes, writes must be
    /// acknowledged. A copy that is in progress, failed or was removed must not block them for long.
    pub(crate) fn check_written(&mut self, node: usize, write: u64) {
        let Some(permit) = self.process_mut(node).permits.get(&write) else { return };
        let partition = permit.partition;
        self.note_writable(partition);
        let Some((since, failures)) = self.ghost.writable.get_mut(&partition) else { return };
        *failures += 1;
        if *failures > FAILURES_MAX && self.now.since(*since) > HELD_UP_MAX {
            let copies = self.nodes[node].process.as_ref().and_then(|process| process.gates.get(&partition));
            let copies = copies.map(|gate| gate.attached.clone());
            self.violate("writes make progress", || format!("{partition} on n{node}, copies {copies:?}"));
        }
    }
}

// Checks when a command takes effect.
impl World {
    pub(crate) fn check_command(&mut self, before: &ControlState, command: &Command) {
        if let Err(broken) = self.state.check() {
            self.violate("control state invariants", || format!("{command:?}: {broken}"));
        }
        match command {
            Command::FinishMove { partition, .. } => {
                self.ghost.moves += 1;
                self.replaced_before_dropped(before, *partition);
            }
            Command::DropReplica { partition, .. } => self.served_before_dropped(before, *partition),
            Command::Handoff { .. } => self.ghost.handovers += 1,
            Command::Elect { by_position, .. } => {
                self.ghost.elections += 1;
                self.ghost.elections_by_position += u64::from(*by_position);
            }
            Command::ElectUnclean { leader, statuses, .. } => {
                self.ghost.uncleans += 1;
                // The loss of writes is excused afterwards, so nothing else would notice a needless one.
                let amount = |status: &MemberStatus| status.position.map(|at| (at.last_epoch, at.log_end));
                if statuses.get(leader).and_then(amount) < statuses.values().filter_map(amount).max() {
                    self.violate("the most complete replica is elected", || format!("{command:?}"));
                }
            }
            _ => {}
        }
    }

    /// A move may only drop its source after the current leader has reported that it serves its epoch.
    fn replaced_before_dropped(&mut self, before: &ControlState, partition: PartitionId) {
        let record = before.topology.partition(partition);
        let drops = record.and_then(|record| record.replica_move.as_ref()?.source.as_ref()).is_some();
        if let Some(epoch) = self.unserved(before, partition).filter(|_| drops) {
            self.violate("replacement serves before drop", || format!("{partition} at e{epoch}"));
        }
    }

    /// A surplus replica may only be dropped after the current leader has reported that it serves its
    /// epoch. Until then it is unknown whether the partition can do without that replica.
    fn served_before_dropped(&mut self, before: &ControlState, partition: PartitionId) {
        if let Some(epoch) = self.unserved(before, partition) {
            self.violate("leader serves before drop", || format!("{partition} at e{epoch}"));
        }
    }

    /// Returns the epoch of a partition that has no leader, or whose leader's lease was never open.
    fn unserved(&self, before: &ControlState, partition: PartitionId) -> Option<Epoch> {
        let record = before.topology.partition(partition)?;
        let served = record.leader.is_some() && self.ghost.opened.contains(&(partition, record.epoch));
        (!served).then_some(record.epoch)
    }

    /// Records the leaders of epochs that began since the last call.
    pub(crate) fn note_epochs(&mut self) {
        let topology = &self.state.topology;
        for record in &topology.partitions {
            let Some(leader) = &record.leader else { continue };
            let run = topology.node(leader).map_or(Incarnation(0), |node| node.incarnation);
            self.ghost.given.entry((record.id, record.epoch)).or_insert((index(leader), run));
        }
    }
}
