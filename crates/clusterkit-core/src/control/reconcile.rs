//! Computes the commands that bring the cluster closer to its target state.
//!
//! The result depends only on the state and the facts. Each step works on the state that the previous steps
//! will lead to, so that one round can declare a node dead and elect new leaders.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::command::{Command, InSyncProposal, LivenessChange, MemberStatus, Rejected};
use super::departure::can_take;
use super::election::{is_given_up, most_complete, rank, replicas_to_ask};
use super::state::ControlState;
use crate::handoff;
use crate::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use crate::limits::COMMANDS_PER_ROUND_MAX;
use crate::placement::{
    Budget, MoveReason, PartitionPlacement, PlacementNode, PlacementState, PlannedMove, repair,
};
use crate::topology::{
    Cluster, LateHook, Liveness, MembershipStage, Node, Partition, ReplicaMove, ReplicaPlacement,
};

/// The controller's observations, in addition to the replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReconcileInput {
    /// Changes found by the failure detector that are not recorded yet.
    pub liveness: Vec<LivenessChange>,
    /// Nodes that have been dead for so long that their replicas are rebuilt elsewhere.
    pub gone: BTreeSet<NodeId>,
    /// Replicas that reported they have everything their leader has.
    pub caught_up: BTreeMap<PartitionId, BTreeSet<ReplicaUid>>,
    /// True if the last membership change or manual move is long enough ago to balance load.
    pub settled: bool,
    /// Partitions whose leader accepts writes, each with the leader's epoch.
    pub activated: BTreeMap<PartitionId, Epoch>,
    /// Partitions whose leader has stopped accepting writes for a handover, each with the leader's epoch and
    /// the version of the record that requested the handover.
    pub sealed: BTreeMap<PartitionId, (Epoch, PartitionVersion)>,
    /// Stages that a node couldn't complete.
    pub declined: Vec<Declined>,
    /// Replicas whose node recently declined to take them.
    pub targets_avoided: BTreeSet<(PartitionId, NodeId)>,
    /// Replicas that recently declined to lead.
    pub leaders_avoided: BTreeSet<(PartitionId, NodeId)>,
    /// Partitions whose leader recently declined a handover.
    pub handovers_avoided: BTreeSet<PartitionId>,
    /// Replicas that their nodes found damaged, each with the incarnation of the node.
    pub damaged: BTreeMap<(PartitionId, NodeId), Incarnation>,
    /// Partitions whose leader makes no progress, each with the leader's epoch. Contains only partitions from
    /// which leadership was not taken recently.
    pub stalled: BTreeMap<PartitionId, Epoch>,
    /// Nodes that recently lost or gave up the leadership of a partition. They lead it again only if no other
    /// node can.
    pub relieved: BTreeMap<PartitionId, NodeId>,
    /// Moves that have waited too long for a dead target or for a leader.
    pub stranded: BTreeSet<PartitionId>,
    /// Statuses that candidates for leadership have reported.
    pub ballots: BTreeMap<PartitionId, ElectionStatuses>,
    /// True while candidates are asked for their positions for the first time in an election. No moves are planned
    /// meanwhile, because planning would delay the election.
    pub awaits_positions: bool,
    /// Hooks that are past their deadline. `None` for partitions where no hook is late any more.
    pub overruns: BTreeMap<PartitionId, Option<LateHook>>,
}

/// Statuses that the candidates of a partition without a leader have reported, at most one for each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ElectionStatuses {
    /// The epoch that has ended. The candidates were asked after its end.
    pub epoch: Epoch,
    /// Status of each candidate that responded in time.
    pub statuses: BTreeMap<NodeId, MemberStatus>,
}

impl ElectionStatuses {
    fn is_damaged(&self, node: &NodeId) -> bool {
        let position = self.statuses.get(node).and_then(|status| status.position);
        position.is_some_and(|position| position.damaged)
    }
}

impl ReconcileInput {
    /// Returns the facts of a cluster in which every live node completes every hook at once. Used to simulate
    /// the controller, for example to plan a drain.
    #[must_use]
    pub fn all_done(state: &ControlState) -> Self {
        let topology = &state.topology;
        let live_replicas = |record: &Partition| -> BTreeSet<_> {
            let live = record.replicas.iter().filter(|replica| topology.is_live(&replica.node));
            live.map(|replica| replica.uid).collect()
        };
        let led = || topology.partitions.iter().filter(|record| record.leader.is_some());
        let serving = led().filter(|record| !record.is_blocked(topology));
        let handing_over = led().filter(|record| record.transfer_target.is_some());
        Self {
            caught_up: led().map(|record| (record.id, live_replicas(record))).collect(),
            activated: serving.map(|record| (record.id, record.epoch)).collect(),
            sealed: handing_over.map(|record| (record.id, (record.epoch, record.version))).collect(),
            ..Self::default()
        }
    }
}

/// A stage that a node couldn't complete, or not in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declined {
    /// The partition.
    pub partition: PartitionId,
    /// The stage.
    pub stage: handoff::Stage,
    /// Epoch of the leader.
    pub epoch: Epoch,
    /// Version of the record that requested the stage.
    pub version: PartitionVersion,
}

/// Limits on concurrent moves and handovers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of replica moves in progress in the whole cluster, default 64. A partition with too few live
    /// replicas to accept writes waits only for the moves of other such partitions, so the total can be higher. If the
    /// dead nodes return, its move continues beyond the limit only while the partition still lacks one of its earlier replicas.
    pub moves_max: u32,
    /// Number of handovers in progress in the whole cluster at which balancing, drains and stops begin no further
    /// ones, default 64. A handover that a replica move needs doesn't wait for this limit.
    pub transfers_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self { moves_max: 64, transfers_max: 64 }
    }
}

/// Returns the commands that the controller should propose next, in order, at most
/// [`COMMANDS_PER_ROUND_MAX`]. Empty if the cluster has reached its target state or can only wait.
#[must_use]
pub fn reconcile(state: &ControlState, facts: &ReconcileInput, limits: Limits) -> Vec<Command> {
    if state.topology.cluster.is_none() {
        return Vec::new();
    }
    let relieved = facts.relieved.clone();
    let mut round = Round { state: state.clone(), commands: Vec::new(), relieved, facts, limits };
    if !facts.liveness.is_empty() {
        round.propose(Command::SetLiveness { changes: facts.liveness.clone() });
    }
    round.roll_back();
    round.renew_damaged();
    round.relieve_stalled();
    round.taint_damaged();
    round.elect_leaders();
    // Clients wait for new leaders, and the other steps take long in a large cluster. They follow in the next round.
    let mut records = state.topology.partitions.iter().zip(&round.state.topology.partitions);
    if records.any(|(old, new)| old.leader != new.leader) {
        return round.commands;
    }
    round.change_in_sync();
    round.hand_over();
    round.advance_moves();
    round.cancel_dead_transfers();
    round.relieve_stopping();
    // Before the next move begins, because the minimum waits for moves.
    round.raise_minimums();
    if !facts.awaits_positions {
        round.plan_moves();
    }
    round.lower_minimums();
    round.let_drained_leave();
    round.record_late_hooks();
    round.commands
}

/// Number of partitions that each node leads.
type LedCounts = BTreeMap<NodeId, u32>;

/// One round of the controller: its commands, and the state that they lead to.
struct Round<'a> {
    state: ControlState,
    commands: Vec<Command>,
    /// [`ReconcileInput::relieved`], and the leaders that are relieved in this round.
    relieved: BTreeMap<PartitionId, NodeId>,
    facts: &'a ReconcileInput,
    limits: Limits,
}

impl Round<'_> {
    /// Adds `command` to the round if the resulting state accepts it, or changes by rejecting it: a handoff
    /// that no node can take over lets its sender resume. Returns the reason if the command would be rejected.
    fn propose(&mut self, command: Command) -> Option<Rejected> {
        if self.commands.len() == COMMANDS_PER_ROUND_MAX {
            return None;
        }
        let before = self.state.topology.version;
        let outcome = self.state.apply(&command);
        if outcome.is_ok() || self.state.topology.version != before {
            self.commands.push(command);
        }
        outcome.err()
    }

    fn elect_leaders(&mut self) {
        let mut led = self.leader_counts();
        let records = self.state.topology.partitions.iter();
        let leaderless = records.filter(|record| record.leader.is_none() && !record.replicas.is_empty());
        for record in leaderless.cloned().collect::<Vec<_>>() {
            let Some(command) = self.election(&record, &led) else { continue };
            if let Command::Elect { leader, .. } = &command {
                *led.entry(leader.clone()).or_default() += 1;
            }
            self.propose(command);
        }
    }

    /// Returns the command that elects a leader for a partition without one, or `None` if the partition has to
    /// wait. A node that is stopping or was recently relieved is elected only if no other node can lead.
    fn election(&self, record: &Partition, led: &LedCounts) -> Option<Command> {
        let topology = &self.state.topology;
        let reported = self.facts.ballots.get(&record.id).filter(|reported| reported.epoch == record.epoch);
        if reported.is_none() && !replicas_to_ask(topology, record).is_empty() {
            return None;
        }
        let reported = reported.cloned().unwrap_or_default();
        if is_given_up(topology, record) {
            return self.unclean_election(record, &reported);
        }
        let can_lead = |node: &&NodeId| self.can_lead(record, node) && !reported.is_damaged(node);
        let candidates: Vec<_> = record.in_sync.iter().filter(can_lead).collect();
        let stays = |node: &&NodeId| !self.is_relieved(record, node) && !self.is_stopping(node);
        let mut others: Vec<_> = candidates.iter().copied().filter(stays).collect();
        // A suspect node that has answered is better than one that may just have failed.
        let rank = |node: &NodeId| (reported.statuses.contains_key(node), !self.is_suspect(node));
        let rank_best = others.iter().map(|node| rank(node)).max();
        others.retain(|node| Some(rank(node)) == rank_best);
        // Rule F2: the candidate that reported the most data leads. If there are no positions, any candidate may.
        let elect = |candidates: &[&NodeId]| {
            let mut statuses = reported.statuses.clone();
            statuses.retain(|node, status| candidates.contains(&node) && status.position.is_some());
            let most_complete = most_complete(&statuses).cloned();
            let by_position = most_complete.is_some();
            let leader = most_complete.or_else(|| self.best_candidate(record, candidates, led))?;
            Some(Command::Elect { partition: record.id, version: record.version, leader, by_position })
        };
        elect(&others).or_else(|| elect(&candidates))
    }

    /// Returns the candidate whose node leads the fewest partitions. Nodes that are being drained come
    /// after the others, and a relieved node comes last.
    fn best_candidate(&self, record: &Partition, candidates: &[&NodeId], led: &LedCounts) -> Option<NodeId> {
        let cost = |node: &&NodeId| {
            let known = self.state.topology.node(node);
            let is_leaving = known.is_some_and(|known| known.stage == MembershipStage::Leaving);
            let position = record.replicas.iter().position(|replica| replica.node == **node);
            (self.is_relieved(record, node), is_leaving, led.get(*node).copied().unwrap_or(0), position)
        };
        candidates.iter().copied().min_by_key(cost).cloned()
    }

    /// Rule F5: elects the replica with the most data, once every live replica that can report its position
    /// has done so.
    fn unclean_election(&self, record: &Partition, reported: &ElectionStatuses) -> Option<Command> {
        // This round replaces a replica. The position of the old one says nothing about the new one.
        if self.facts.damaged.keys().any(|(partition, _)| *partition == record.id) {
            return None;
        }
        let mut statuses = BTreeMap::new();
        let nodes = record.replicas.iter().filter_map(|replica| self.state.topology.node(&replica.node));
        // A complete replica is about to return. If its node sends no heartbeat, the node is soon dead again.
        if nodes.clone().any(|node| node.liveness == Liveness::Joining && record.is_electable(&node.id)) {
            return None;
        }
        for node in nodes.filter(|node| node.is_live()) {
            let incarnation = node.incarnation;
            let status = match reported.statuses.get(&node.id) {
                Some(status) if status.incarnation == incarnation => *status,
                _ if node.reports_position => return None,
                _ => MemberStatus { incarnation, position: None },
            };
            statuses.insert(node.id.clone(), status);
        }
        let leader = most_complete(&statuses)?.clone();
        Some(Command::ElectUnclean { partition: record.id, version: record.version, leader, statuses })
    }

    /// Rule F2: taints members that reported damage, so that they can't be elected. Those with the least data
    /// come first: they leave the in-sync set, and if the set needs some of them, it keeps those with the
    /// most data.
    fn taint_damaged(&mut self) {
        for (&partition, reported) in &self.facts.ballots {
            let Some(record) = self.state.topology.partition(partition) else { continue };
            if record.leader.is_some() || record.epoch != reported.epoch {
                continue;
            }
            let mut damaged: Vec<_> = reported.statuses.iter().collect();
            damaged.retain(|(node, _)| record.is_electable(node) && reported.is_damaged(node));
            damaged.sort_by_key(|(_, status)| status.position.map(rank));
            for (node, status) in damaged {
                let version = self.state.topology.partitions[partition.index()].version;
                let (node, incarnation) = (node.clone(), status.incarnation);
                self.propose(Command::Taint { partition, version, node, incarnation });
            }
        }
    }

    /// Rule D2: replaces replicas that were found damaged.
    fn renew_damaged(&mut self) {
        for ((partition, node), &incarnation) in &self.facts.damaged {
            let Some(record) = self.state.topology.partition(*partition) else { continue };
            let (partition, version, node) = (*partition, record.version, node.clone());
            self.propose(Command::ReplaceReplica { partition, version, node, incarnation });
        }
    }

    /// Rules S2 and S3: adds replicas that have caught up, and removes dead members. A dead member that the
    /// set needed is replaced in the same step. This also removes dead members that stayed only because no
    /// other member could lead.
    fn change_in_sync(&mut self) {
        for record in self.records() {
            if let Some(proposal) = self.in_sync_proposal(&record) {
                self.propose(Command::SetInSync(proposal));
            }
        }
    }

    fn in_sync_proposal(&self, record: &Partition) -> Option<InSyncProposal> {
        let topology = &self.state.topology;
        let caught_up = self.facts.caught_up.get(&record.id);
        if caught_up.is_none() && record.in_sync.iter().all(|node| topology.is_live(node)) {
            return None;
        }
        let leader = topology.node(record.leader.as_ref()?)?;
        let is_ready = |replica: &&ReplicaPlacement| {
            caught_up.is_some_and(|uids| uids.contains(&replica.uid)) && !record.is_electable(&replica.node)
        };
        let ready = record.replicas.iter().filter(is_ready);
        let ready = ready.filter_map(|replica| topology.node(&replica.node)).filter(|node| node.is_live());
        let added: BTreeMap<_, _> = ready.map(|node| (node.id.clone(), node.incarnation)).collect();
        let mut in_sync: BTreeSet<_> = record.in_sync.iter().chain(added.keys()).cloned().collect();
        let spare_count = in_sync.len().saturating_sub(record.min_in_sync as usize);
        let dead: Vec<_> = in_sync.iter().filter(|node| !topology.is_live(node)).cloned().collect();
        for node in dead.iter().take(spare_count) {
            in_sync.remove(node);
        }
        let is_due = !added.is_empty() || in_sync != record.in_sync;
        is_due.then(|| InSyncProposal {
            partition: record.id,
            version: record.version,
            epoch: record.epoch,
            leader: leader.id.clone(),
            leader_incarnation: leader.incarnation,
            in_sync,
            added,
        })
    }

    /// Rule M4: completes handovers whose leader has stopped and whose target has everything.
    fn hand_over(&mut self) {
        for (&partition, &(epoch, version)) in &self.facts.sealed {
            let record = self.state.topology.partition(partition);
            if let Some(from) = record.and_then(|record| record.leader.clone()) {
                self.propose(Command::Handoff { partition, version, epoch, from, log_end: 0 });
            }
        }
    }

    /// Rolls back stages that a node couldn't complete: the move is cancelled, the leader resumes, or the
    /// leader loses its leadership.
    fn roll_back(&mut self) {
        for declined in &self.facts.declined {
            let Some(record) = self.state.topology.partition(declined.partition) else { continue };
            let (partition, version) = (declined.partition, record.version);
            match declined.stage {
                handoff::Stage::Prepare | handoff::Stage::CatchUp => {
                    self.propose(Command::AbortMove { partition, version });
                }
                handoff::Stage::Seal if version == declined.version => {
                    self.propose(Command::CancelTransfer { partition, version });
                }
                handoff::Stage::Activate => {
                    self.propose(Command::Revoke { partition, version, epoch: declined.epoch });
                }
                handoff::Stage::Seal | handoff::Stage::Release => {}
            }
        }
    }

    /// Rule F6: takes leadership from a leader that makes no progress, if a node that isn't suspect can lead.
    fn relieve_stalled(&mut self) {
        for (&partition, &epoch) in &self.facts.stalled {
            let Some(record) = self.state.topology.partition(partition) else { continue };
            let Some(leader) = &record.leader else { continue };
            if record
                .in_sync
                .iter()
                .any(|node| node != leader && self.can_lead(record, node) && !self.is_suspect(node))
            {
                self.relieved.insert(partition, leader.clone());
                self.propose(Command::Revoke { partition, version: record.version, epoch });
            }
        }
    }

    /// Records late hooks, so that every node can show them. Entries of nodes that are down are cleared.
    fn record_late_hooks(&mut self) {
        let topology = &self.state.topology;
        let over = topology
            .partitions
            .iter()
            .filter(|record| record.overrun.as_ref().is_some_and(|late| !topology.is_live(&late.node)))
            .map(|record| (record.id, None));
        for (partition, overrun) in over.chain(self.facts.overruns.clone()).collect::<Vec<_>>() {
            let Some(record) = self.state.topology.partition(partition) else { continue };
            if record.overrun != overrun {
                self.propose(Command::RecordLateHook { partition, version: record.version, overrun });
            }
        }
    }

    fn advance_moves(&mut self) {
        let beyond_limit = self.moves_beyond_limit();
        for record in self.records() {
            let (partition, version) = (record.id, record.version);
            if beyond_limit.contains(&partition) && self.can_postpone_move(&record) {
                self.propose(Command::AbortMove { partition, version });
                continue;
            }
            let Some(command) = self.next_of_move(&record) else { continue };
            let finishes = matches!(command, Command::FinishMove { .. });
            let refusal = self.propose(command);
            if finishes && matches!(refusal, Some(Rejected::BelowMinInSync { .. })) {
                // The partition needs the source, because other replicas were lost in the meantime. The move
                // ends with one replica more, so that the lost ones can be replaced. The surplus replica is
                // removed later.
                self.propose(Command::AbortMove { partition, version });
            }
        }
    }

    /// Returns the partitions of all moves except the oldest `moves_max`. Moves that unblock partitions may
    /// start beyond this limit.
    fn moves_beyond_limit(&self) -> BTreeSet<PartitionId> {
        // Uids increase, so the uid of a target shows when its copy began.
        let by_age = self.state.topology.partitions.iter().filter_map(|record| {
            let target = record.replica(&record.replica_move.as_ref()?.target)?;
            Some((target.uid, record.id))
        });
        let by_age: BTreeSet<_> = by_age.collect();
        by_age.into_iter().skip(self.limits.moves_max as usize).map(|(_, partition)| partition).collect()
    }

    /// Returns true if the move is still copying an additional replica, although the partition has recovered: its
    /// other replicas, or as many as it should have, are live and complete.
    fn can_postpone_move(&self, record: &Partition) -> bool {
        let topology = &self.state.topology;
        let Some(ReplicaMove { source: None, target }) = &record.replica_move else { return false };
        let wanted = (record.replicas.len() - 1).min(topology.replication_factor_effective() as usize);
        !record.in_sync.contains(target)
            && record.leader.is_some()
            && record.complete_count(topology) >= wanted.max(record.min_in_sync as usize)
    }

    fn next_of_move(&self, record: &Partition) -> Option<Command> {
        let ReplicaMove { source, target } = record.replica_move.as_ref()?;
        let (partition, version) = (record.id, record.version);
        if !record.in_sync.contains(target) {
            let node = self.state.topology.node(target);
            let is_hopeless = self.facts.stranded.contains(&partition)
                || self.facts.gone.contains(target)
                || node.is_none_or(|node| !node.is_placement_target())
                || record.is_blocked(&self.state.topology) && !self.state.topology.is_live(target);
            return is_hopeless.then_some(Command::AbortMove { partition, version });
        }
        record.leader.as_ref()?;
        // Without commits, the move can't end, and it would keep the partition from getting another replica.
        if source.is_some() && record.is_blocked(&self.state.topology) {
            return Some(Command::AbortMove { partition, version });
        }
        if record.leader != *source {
            let may_finish = source.is_none() || self.is_served(record);
            return may_finish.then_some(Command::FinishMove { partition, version });
        }
        // The leader's replica is to be removed. The target takes over, or another follower if it can't lead.
        let can_lead = self.can_take_over(record, target) && !self.is_relieved(record, target);
        let target = if can_lead { target.clone() } else { self.other_follower(record)? };
        let is_idle = record.transfer_target.is_none() && !self.facts.handovers_avoided.contains(&partition);
        is_idle.then_some(Command::BeginTransfer { partition, version, target })
    }

    /// Returns true if the leader has reported that it serves the partition. No live replica is removed before
    /// that: the removed replica might have to lead.
    fn is_served(&self, record: &Partition) -> bool {
        record.leader.is_some() && self.facts.activated.get(&record.id) == Some(&record.epoch)
    }

    /// Returns true if `node` has every acknowledged write, is alive, and hasn't recently declined to lead.
    fn can_lead(&self, record: &Partition, node: &NodeId) -> bool {
        let avoided = self.facts.leaders_avoided.contains(&(record.id, node.clone()));
        record.can_lead(&self.state.topology, node) && !avoided
    }

    /// Returns true if a working leader may hand over to `node`.
    fn can_take_over(&self, record: &Partition, node: &NodeId) -> bool {
        self.can_lead(record, node) && !self.is_stopping(node)
    }

    fn other_follower(&self, record: &Partition) -> Option<NodeId> {
        let followers = record.followers().filter(|node| self.can_take_over(record, node));
        followers.min_by_key(|node| self.is_relieved(record, node)).cloned()
    }

    fn is_relieved(&self, record: &Partition, node: &NodeId) -> bool {
        self.relieved.get(&record.id) == Some(node)
    }

    fn is_suspect(&self, node: &NodeId) -> bool {
        self.state.topology.node(node).is_some_and(|node| node.liveness == Liveness::Suspect)
    }

    fn is_stopping(&self, node: &NodeId) -> bool {
        self.state.topology.node(node).is_some_and(Node::is_stopping)
    }

    /// Cancels handovers to a replica that left the in-sync set, was tainted or is about to stop. The leader
    /// continues.
    fn cancel_dead_transfers(&mut self) {
        for record in self.records() {
            let target = record.transfer_target.as_ref();
            if target.is_some_and(|target| !record.is_electable(target) || self.is_stopping(target)) {
                self.propose(Command::CancelTransfer { partition: record.id, version: record.version });
            }
        }
    }

    /// Hands over the leaderships of nodes that are about to stop, each to the follower that leads the fewest
    /// partitions.
    fn relieve_stopping(&mut self) {
        let mut led = self.leader_counts();
        let mut transfers_left = self.transfers_left();
        for record in self.records() {
            let is_stopping = record.leader.as_ref().is_some_and(|leader| self.is_stopping(leader));
            if !is_stopping || record.transfer_target.is_some() {
                continue;
            }
            let successors: Vec<_> =
                record.followers().filter(|node| self.can_take_over(&record, node)).collect();
            let Some(target) = self.best_candidate(&record, &successors, &led) else { continue };
            if transfers_left == 0 {
                return;
            }
            transfers_left -= 1;
            *led.entry(target.clone()).or_default() += 1;
            self.transfer(record.id, target);
        }
    }

    /// Returns how many handovers may begin now.
    fn transfers_left(&self) -> u32 {
        self.limits.transfers_max.saturating_sub(self.count(|record| record.transfer_target.is_some()))
    }

    fn plan_moves(&mut self) {
        let moves_left =
            self.limits.moves_max.saturating_sub(self.count(|record| record.replica_move.is_some()));
        // Moves can take hours, so a partition that can't accept writes waits only for others of its kind.
        let is_blocked = |record: &Partition| record.is_blocked(&self.state.topology);
        let repairing = self.count(|record| record.replica_move.is_some() && is_blocked(record));
        let needs_repair = self.count(is_blocked) > repairing;
        let moves_max =
            if needs_repair { self.limits.moves_max.saturating_sub(repairing) } else { moves_left };
        // The plan repeats handovers in progress, so it gets the whole limit. They are removed below.
        let budget = Budget { moves_max, leader_moves_max: self.limits.transfers_max };
        // The plan counts moves in progress, but not other handovers. Balancing waits for those: it would correct the same
        // imbalance again, and then undo that, without end. Nor may it react to one half of a manual exchange of leaderships.
        let handing_over =
            self.count(|record| record.transfer_target.is_some() && record.replica_move.is_none());
        let balances_leaders = self.facts.settled && handing_over == 0;
        let copies_wanted = self.state.topology.replication_factor_effective();
        let mut avoided: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (partition, node) in &self.facts.targets_avoided {
            avoided.entry(*partition).or_default().insert(node.clone());
        }
        // Nodes that recently declined are excluded, so that no move is planned that would not start. Dead replicas
        // are kept, because they may come back, unless the partition can't accept writes without another replica.
        let row = |record: &Arc<Partition>| {
            let is_blocked = is_blocked(record);
            let has_surplus = record.replicas.len() > copies_wanted as usize;
            // Without a leader, a new replica has no source to copy from.
            let is_unled = record.leader.is_none() && !record.replicas.is_empty();
            let mut replicas: Vec<_> = record.replicas.iter().map(|replica| replica.node.clone()).collect();
            replicas.retain(|node| !is_blocked || self.state.topology.is_live(node));
            // A handover needs a commit.
            let may_transfer = !record.is_blocked(&self.state.topology)
                && !self.facts.handovers_avoided.contains(&record.id);
            let mut electable = record.in_sync.clone();
            electable.retain(|node| {
                may_transfer && !self.is_relieved(record, node) && self.can_take_over(record, node)
            });
            PartitionPlacement {
                replicas,
                leader: record.leader.clone(),
                electable,
                busy: record.replica_move.clone().map(|movement| (movement.source, movement.target)),
                avoided: avoided.remove(&record.id).unwrap_or_default(),
                pinned: is_unled || has_surplus && !is_blocked && !self.is_served(record),
                blocked: is_blocked,
            }
        };
        let rows: Vec<_> = self.state.topology.partitions.iter().map(row).collect();
        let mut plan = repair(&rows, &self.placement_nodes(), copies_wanted, budget);
        let records = &self.state.topology.partitions;
        plan.leader_moves.retain(|planned| records[planned.partition.index()].transfer_target.is_none());
        plan.leader_moves.truncate(self.transfers_left() as usize);
        for (rank, planned) in (0..).zip(plan.moves) {
            let may_begin = match planned.reason {
                MoveReason::Unblock => !self.awaits_restarted_members(planned.partition),
                reason => rank < moves_left && (self.facts.settled || reason != MoveReason::Balance),
            };
            if may_begin {
                self.plan_move(planned);
            }
        }
        for planned in plan.leader_moves {
            let from = self.state.topology.node(&planned.from);
            if balances_leaders || from.is_some_and(|node| node.stage != MembershipStage::Member) {
                self.transfer(planned.partition, planned.to);
            }
        }
    }

    /// Returns true if the partition has enough members once those that have just registered send a heartbeat (rule M1).
    fn awaits_restarted_members(&self, partition: PartitionId) -> bool {
        let (topology, record) = (&self.state.topology, &self.state.topology.partitions[partition.index()]);
        let members = record.in_sync.iter().filter_map(|member| topology.node(member));
        let running = members.filter(|node| node.is_live() || node.liveness == Liveness::Joining);
        running.count() >= record.min_in_sync as usize
    }

    fn plan_move(&mut self, PlannedMove { partition, source, target, .. }: PlannedMove) {
        let record = Arc::clone(&self.state.topology.partitions[partition.index()]);
        let version = record.version;
        match (source, target) {
            (source, Some(target)) => {
                let movement = ReplicaMove { source, target };
                self.propose(Command::StartMove { partition, version, movement });
            }
            (Some(source), None) if record.is_led_by(&source) => {
                if let Some(target) = self.other_follower(&record) {
                    self.transfer(partition, target);
                }
            }
            (Some(node), None) if self.is_served(&record) => {
                self.propose(Command::DropReplica { partition, version, node });
            }
            (_, None) => {}
        }
    }

    fn transfer(&mut self, partition: PartitionId, target: NodeId) {
        let record = &self.state.topology.partitions[partition.index()];
        if !self.facts.handovers_avoided.contains(&partition) && self.can_take_over(record, &target) {
            self.propose(Command::BeginTransfer { partition, version: record.version, target });
        }
    }

    /// Lowers the minimum for partitions that wait for nodes which are gone, if no other node can take a
    /// replica, or if the replication factor allows too few replicas.
    fn lower_minimums(&mut self) {
        for record in self.records() {
            let topology = &self.state.topology;
            let is_decided = |node: &NodeId| topology.is_live(node) || self.facts.gone.contains(node);
            let can_take_replica = |node: &Arc<Node>| {
                can_take(node, &record) && !self.facts.targets_avoided.contains(&(record.id, node.id.clone()))
            };
            let is_above_factor =
                |cluster: &Arc<Cluster>| record.min_in_sync > cluster.config.replication_factor;
            if record.is_blocked(topology)
                && record.replica_move.is_none()
                && record.in_sync.iter().all(is_decided)
                && (topology.cluster.as_ref().is_some_and(is_above_factor)
                    || !topology.nodes.values().any(can_take_replica))
            {
                let (partition, version) = (record.id, record.version);
                if self.propose(Command::LowerMinInSync { partition, version }).is_some()
                    && let Some(node) = self.gone_surplus_member(&record)
                {
                    self.propose(Command::DropReplica { partition, version, node });
                }
            }
        }
    }

    /// Returns an in-sync member that is gone, if the live, complete replicas satisfy the replication factor without it.
    /// Dropping that member limits a configured minimum to the factor.
    fn gone_surplus_member(&self, record: &Partition) -> Option<NodeId> {
        let topology = &self.state.topology;
        let has_enough =
            record.complete_count(topology) >= topology.cluster.as_ref()?.config.replication_factor as usize;
        record.in_sync.iter().find(|node| has_enough && self.facts.gone.contains(node)).cloned()
    }

    /// Raises minimums that a drain, a data loss or a lower replication factor had limited. Waits for handovers, which a new version
    /// of the record would restart, for moves, which may be aborted, and for members that are down, because writes would need them.
    fn raise_minimums(&mut self) {
        let wanted = self.state.min_in_sync_wanted();
        for record in self.records() {
            if record.min_in_sync < wanted
                && (record.min_in_sync as usize) < record.in_sync.len()
                && record.leader.is_some()
                && record.transfer_target.is_none()
                && record.replica_move.is_none()
                && record.in_sync.iter().all(|node| self.can_lead(&record, node))
            {
                let (partition, version) = (record.id, record.version);
                if self.propose(Command::RaiseMinInSync { partition, version }).is_some() {
                    self.propose(Command::RaiseMinInSyncPartly { partition, version });
                }
            }
        }
    }

    fn let_drained_leave(&mut self) {
        for node in self.state.topology.nodes.clone().into_values() {
            // The command is rejected while the node holds replicas.
            if node.stage == MembershipStage::Leaving {
                self.propose(Command::Leave { node: node.id.clone() });
            }
        }
    }

    /// Converts the nodes to the input of the placement algorithm: whether each takes replicas, keeps them or
    /// gives them away.
    fn placement_nodes(&self) -> Vec<PlacementNode> {
        let nodes = self.state.topology.nodes.values();
        let nodes = nodes.filter(|node| node.holds_data && node.stage != MembershipStage::Left);
        let nodes = nodes.map(|node| PlacementNode {
            id: node.id.clone(),
            weight: node.weight,
            zone: node.zone.clone(),
            state: if node.stage == MembershipStage::Leaving || self.facts.gone.contains(&node.id) {
                PlacementState::Leave
            } else if node.liveness == Liveness::Alive {
                PlacementState::Target
            } else {
                PlacementState::Keep
            },
        });
        nodes.collect()
    }

    /// Returns the records of all partitions, which stay as they are while the round goes on.
    fn records(&self) -> Vec<Arc<Partition>> {
        self.state.topology.partitions.clone()
    }

    fn count(&self, wanted: impl Fn(&Partition) -> bool) -> u32 {
        let count = self.state.topology.partitions.iter().filter(|record| wanted(record)).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    fn leader_counts(&self) -> LedCounts {
        let mut led = LedCounts::new();
        for leader in self.state.topology.partitions.iter().filter_map(|record| record.leader.as_ref()) {
            *led.entry(leader.clone()).or_default() += 1;
        }
        led
    }
}
