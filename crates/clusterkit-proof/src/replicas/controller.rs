//! The controller: decides which nodes are alive, which lead, and which replicas move. Its information may
//! be outdated or wrong, so safety must not depend on it. When another controller takes over, this
//! information is lost, while commands of the old one may still arrive.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::control::{Command, LivenessChange, MemberStatus};
use clusterkit_core::handoff::Position;
use clusterkit_core::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{DataLoss, Liveness, Node, Partition, ReplicaMove, Topology};

use super::coverage::Step;
use super::network::CONTROL;
use super::node::{index, name};
use super::world::{Event, World};

/// Maximum time until the command to drop a replica arrives.
const DROP_MAX: Duration = Duration::from_secs(3);
/// Time that an election waits for the candidates' log positions.
const POSITION_PATIENCE: Duration = Duration::from_millis(200);
/// Pause after an unsuccessful election.
const POSITION_REQUEST_PAUSE: Duration = Duration::from_millis(500);
/// Time during which a leader that stalled is not elected again.
const AVOID_TIME: Duration = Duration::from_secs(2);
/// Time after which a handover is cancelled.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(4);

/// The state of the current controller.
#[derive(Debug, Default)]
pub(super) struct Controller {
    term: u64,
    seated: bool,
    /// For each node: the time of its last heartbeat, or of the start of this controller.
    heard: Vec<Instant>,
    elections: BTreeMap<PartitionId, Election>,
    avoided: BTreeMap<(PartitionId, usize), Instant>,
    transfers: BTreeMap<(PartitionId, PartitionVersion), Instant>,
}

/// An election in progress.
#[derive(Debug)]
struct Election {
    epoch: Epoch,
    asked_at: Instant,
    votes: BTreeMap<NodeId, (Incarnation, Position)>,
}

/// The log position that a node reports for an election.
#[derive(Debug)]
pub(super) struct PositionReport {
    node: usize,
    incarnation: Incarnation,
    partition: PartitionId,
    /// The epoch that the node knows to have ended.
    epoch: Epoch,
    position: Option<Position>,
}

impl Controller {
    pub(super) fn is_seated(&self) -> bool {
        self.seated
    }
}

// Terms of controllers.
impl World {
    pub(super) fn start_controller(&mut self) {
        let term = self.controller.term + 1;
        let heard = vec![self.now; self.nodes.len()];
        self.controller = Controller { term, seated: true, heard, ..Controller::default() };
        self.tell(None, || format!("controller of term {term} starts"));
        self.after(self.settings.controller_interval, Event::Controller { term });
    }

    /// Stops the controller. Another one takes over after a while.
    pub(super) fn stop_controller(&mut self) {
        let delay = self.random.millis(200, 2_000);
        self.controller.seated = false;
        self.controller.term += 1;
        let term = self.controller.term;
        self.after(delay, Event::Controller { term });
    }

    pub(super) fn controller_tick(&mut self, term: u64) {
        if term != self.controller.term {
            return;
        }
        if !self.controller.seated {
            return self.start_controller();
        }
        self.after(self.settings.controller_interval, Event::Controller { term });
        self.handle_heartbeats();
        let topology = Arc::clone(&self.control.topology);
        let mut commands = Vec::from_iter(self.verdicts(&topology));
        for record in &topology.partitions {
            commands.extend(self.decide(&topology, record));
        }
        for command in commands {
            self.propose_commands(vec![command]);
        }
    }

    fn decide(&mut self, topology: &Topology, record: &Arc<Partition>) -> Option<Command> {
        if record.leader.is_none() {
            return self.elect(topology, record);
        }
        self.controller.elections.remove(&record.id);
        if record.transfer_target.is_some() {
            return self.watch_transfer(topology, record);
        }
        self.advance_move(topology, record)
    }
}

// Failure detection.
impl World {
    fn handle_heartbeats(&mut self) {
        let (now, loss) = (self.now, self.network.loss_permille);
        for node in 0..self.nodes.len() {
            let state = &self.nodes[node];
            let beats = state.is_registered() && state.paused_until <= now;
            if beats && self.network.is_open(now, node, CONTROL) && !self.random.permille(loss) {
                self.controller.heard[node] = now;
            }
        }
    }

    fn verdicts(&mut self, topology: &Topology) -> Option<Command> {
        let now = self.now;
        let mut changes = Vec::new();
        for node in topology.nodes.values() {
            let heard_at = self.controller.heard[index(&node.id)];
            let is_heard = heard_at == now;
            let liveness = match node.liveness {
                Liveness::Alive if now.since(heard_at) >= self.settings.dead_after => Liveness::Dead,
                Liveness::Joining | Liveness::Dead | Liveness::Suspect if is_heard => Liveness::Alive,
                _ => continue,
            };
            changes.push(LivenessChange { node: node.id.clone(), incarnation: node.incarnation, liveness });
        }
        (!changes.is_empty()).then_some(Command::SetLiveness { changes })
    }

    /// Declares a node dead by mistake.
    pub(super) fn declare_dead(&mut self, node: usize) {
        let Some(record) = self.control.topology.node(&name(node)) else { return };
        let (node, incarnation) = (record.id.clone(), record.incarnation);
        let change = LivenessChange { node, incarnation, liveness: Liveness::Dead };
        self.propose_commands(vec![Command::SetLiveness { changes: vec![change] }]);
    }
}

// Elections.
impl World {
    fn elect(&mut self, topology: &Topology, record: &Arc<Partition>) -> Option<Command> {
        let (partition, version) = (record.id, record.version);
        let is_unclean = record.lacks_data(topology);
        let are_all_back = record.in_sync.iter().all(|node| topology.is_live(node))
            && record.unavailable_complete_replicas(topology).next().is_none();
        if is_unclean && record.loss != DataLoss::Accepted {
            let partitions = BTreeMap::from([(partition, version)]);
            return are_all_back.then_some(Command::AcceptLoss { partitions });
        }
        let holders = record.replicas.iter().map(|replica| &replica.node);
        let living =
            holders.filter(|node| topology.is_live(node) && (is_unclean || record.in_sync.contains(*node)));
        let candidates: Vec<NodeId> = living.cloned().collect();
        let electable: Vec<_> = candidates.iter().filter(|node| record.is_electable(node)).cloned().collect();
        // Any candidate would be safe, even if others have longer logs.
        if !is_unclean && !self.are_faults_stopped && self.random.permille(50) {
            let leader = self.random.pick(&electable)?;
            return Some(Command::Elect { partition, version, leader, by_position: false });
        }
        if let Some(taint) = self.taint(record) {
            return Some(taint);
        }
        if !self.has_asked(record) {
            self.ask_positions(record, &candidates);
            return None;
        }
        let leader = self.furthest(topology, record, if is_unclean { &candidates } else { &electable })?;
        if is_unclean {
            let statuses = self.statuses(record);
            return Some(Command::ElectUnclean { partition, version, leader, statuses });
        }
        Some(Command::Elect { partition, version, leader, by_position: true })
    }

    /// Taints a member that has reported damage, so that it cannot be elected.
    fn taint(&self, record: &Partition) -> Option<Command> {
        let election = self.controller.elections.get(&record.id)?;
        let mut votes = election.votes.iter();
        let (node, (incarnation, _)) =
            votes.find(|(node, (_, position))| position.damaged && record.is_electable(node))?;
        let (partition, version, node, incarnation) = (record.id, record.version, node.clone(), *incarnation);
        Some(Command::Taint { partition, version, node, incarnation })
    }

    fn has_asked(&self, record: &Partition) -> bool {
        let stands = |election: &Election| {
            election.epoch == record.epoch
                && self.now.since(election.asked_at) < POSITION_PATIENCE + POSITION_REQUEST_PAUSE
        };
        self.controller.elections.get(&record.id).is_some_and(stands)
    }

    fn ask_positions(&mut self, record: &Partition, candidates: &[NodeId]) {
        let (partition, epoch, term) = (record.id, record.epoch, self.controller.term);
        let election = Election { epoch, asked_at: self.now, votes: BTreeMap::new() };
        self.controller.elections.insert(partition, election);
        for node in candidates.iter().map(index) {
            let arrivals = self.network.arrivals(&mut self.random, self.now, CONTROL, node);
            for delay in arrivals.into_iter().flatten() {
                self.after(delay, Event::AskPosition { node, term, partition, epoch });
            }
        }
    }

    /// A node reports its log position, once it knows that the epoch has ended.
    pub(super) fn report_position(&mut self, node: usize, term: u64, partition: PartitionId, epoch: Epoch) {
        let Some(replicas) = self.nodes[node].replicas(partition) else { return };
        if replicas.withholds_position(partition) {
            return;
        }
        let known = replicas.topology().partition(partition).map(|record| record.epoch);
        let position = replicas.position(partition);
        let incarnation =
            self.nodes[node].process.as_ref().map_or(Incarnation(0), |process| process.incarnation);
        if known.is_none_or(|known| known != epoch) {
            return self.refresh(node);
        }
        let vote = PositionReport { node, incarnation, partition, epoch, position };
        if let [Some(delay), _] = self.network.arrivals(&mut self.random, self.now, node, CONTROL) {
            self.after(delay, Event::Position { term, vote: Box::new(vote) });
        }
    }

    pub(super) fn handle_position(&mut self, term: u64, vote: &PositionReport) {
        if term != self.controller.term {
            return;
        }
        let election = self.controller.elections.get_mut(&vote.partition);
        if let Some(election) = election.filter(|election| election.epoch == vote.epoch)
            && let Some(position) = vote.position
        {
            election.votes.insert(name(vote.node), (vote.incarnation, position));
        }
    }

    /// Returns the reported log positions of the members.
    fn statuses(&self, record: &Partition) -> BTreeMap<NodeId, MemberStatus> {
        let votes = self.controller.elections.get(&record.id).map(|election| &election.votes);
        let status = |(node, (incarnation, position)): (&NodeId, &(Incarnation, Position))| {
            (node.clone(), MemberStatus { incarnation: *incarnation, position: Some(*position) })
        };
        votes.into_iter().flatten().map(status).collect()
    }

    /// Returns the candidate with the longest log, once all have responded or the time has expired. An
    /// unclean election always waits for all candidates.
    fn furthest(&self, topology: &Topology, record: &Partition, candidates: &[NodeId]) -> Option<NodeId> {
        let election = self.controller.elections.get(&record.id)?;
        let is_unclean = record.lacks_data(topology);
        let of_run = |node: &&NodeId| {
            let known = topology.node(node).map(|node| node.incarnation);
            election.votes.get(*node).filter(|(incarnation, _)| Some(*incarnation) == known)
        };
        let votes: Vec<_> = candidates.iter().filter_map(|node| Some((node, of_run(&node)?.1))).collect();
        let is_complete = votes.len() == candidates.len();
        let is_late = self.now.since(election.asked_at) >= POSITION_PATIENCE;
        if !is_complete && (is_unclean || !is_late) {
            return None;
        }
        let avoided = |node: &NodeId| {
            self.controller.avoided.get(&(record.id, index(node))).is_some_and(|until| *until > self.now)
        };
        if is_unclean {
            let rank = |position: &Position| (position.last_epoch, position.log_end, !position.damaged);
            let best =
                votes.iter().max_by_key(|(node, position)| (rank(position), Reverse(NodeId::clone(node))));
            return best.map(|(node, _)| NodeId::clone(node));
        }
        let sound = votes.iter().filter(|(_, position)| !position.damaged);
        let best = sound.max_by_key(|(node, position)| {
            (!position.damaged, !avoided(node), position.last_epoch, position.log_end)
        });
        best.map(|(node, _)| NodeId::clone(node))
    }
}

// Stalled leaders, handovers and moves.
impl World {
    /// Rule F6: replaces a leader that cannot commit any more.
    pub(super) fn handle_stalled(
        &mut self,
        from: usize,
        partition: PartitionId,
        version: PartitionVersion,
        epoch: Epoch,
    ) {
        self.cover(Step::Stalled);
        self.controller.avoided.insert((partition, from), self.now + AVOID_TIME);
        self.propose_commands(vec![Command::Revoke { partition, version, epoch }]);
    }

    fn watch_transfer(&mut self, topology: &Topology, record: &Partition) -> Option<Command> {
        let (partition, version) = (record.id, record.version);
        let since = *self.controller.transfers.entry((partition, version)).or_insert(self.now);
        let target = record.transfer_target.as_ref()?;
        let is_lost = !record.is_electable(target) || !topology.is_live(target);
        let is_late = self.now.since(since) >= TRANSFER_PATIENCE;
        let by_chance = !self.are_faults_stopped && self.random.permille(10);
        if is_lost || is_late || by_chance {
            self.controller.transfers.clear();
            return Some(Command::CancelTransfer { partition, version });
        }
        None
    }

    fn advance_move(&mut self, topology: &Topology, record: &Partition) -> Option<Command> {
        let (partition, version) = (record.id, record.version);
        let Some(movement) = &record.replica_move else { return self.tidy_copies(topology, record) };
        let hopeless = !record.in_sync.contains(&movement.target) && !topology.is_live(&movement.target);
        let by_chance = !self.are_faults_stopped && self.random.permille(5);
        if hopeless && self.random.permille(100) || by_chance {
            return Some(Command::AbortMove { partition, version });
        }
        if !record.in_sync.contains(&movement.target) {
            return None;
        }
        if record.leader == movement.source && record.leader.is_some() {
            let target = movement.target.clone();
            let fits = record.is_electable(&target) && topology.is_live(&target);
            return fits.then_some(Command::BeginTransfer { partition, version, target });
        }
        Some(Command::FinishMove { partition, version })
    }

    /// Drops surplus replicas, and adds missing ones.
    fn tidy_copies(&mut self, topology: &Topology, record: &Partition) -> Option<Command> {
        let (partition, version) = (record.id, record.version);
        let wanted = self.settings.copies as usize;
        if record.replicas.len() > wanted {
            let spare = record.followers().next()?.clone();
            return Some(Command::DropReplica { partition, version, node: spare });
        }
        if record.replicas.len() < wanted {
            let fits =
                |node: &&Arc<Node>| !record.holds(&node.id) && node.is_live() && node.is_placement_target();
            let target = topology.nodes.values().find(fits)?.id.clone();
            return Some(Command::StartMove {
                partition,
                version,
                movement: ReplicaMove { source: None, target },
            });
        }
        self.replace_gone(topology, record)
    }

    /// Moves a replica from a node that has been dead for a long time to another node.
    fn replace_gone(&mut self, topology: &Topology, record: &Partition) -> Option<Command> {
        let is_gone = |node: &NodeId| {
            !topology.is_live(node)
                && self.now.since(self.controller.heard[index(node)]) >= self.settings.gone_after
        };
        let source = record.followers().find(|node| is_gone(node))?.clone();
        let fits =
            |node: &&Arc<Node>| !record.holds(&node.id) && node.is_live() && node.is_placement_target();
        let target = topology.nodes.values().find(fits)?.id.clone();
        let (partition, version) = (record.id, record.version);
        Some(Command::StartMove {
            partition,
            version,
            movement: ReplicaMove { source: Some(source), target },
        })
    }

    /// Drops a replica, and places a new one on the same node.
    pub(super) fn renew_copy(&mut self) {
        let topology = Arc::clone(&self.control.topology);
        let Some(record) = self.random.pick(&topology.partitions) else { return };
        let followers: Vec<_> = record.followers().cloned().collect();
        let Some(node) = self.random.pick(&followers) else { return };
        // No intact replica may be dropped while another one is known to be lost.
        if self.nodes.iter().any(|node| node.lost_something) || !record.tainted.is_empty() {
            return;
        }
        self.drops_until = self.now + DROP_MAX;
        let (partition, version) = (record.id, record.version);
        let movement = ReplicaMove { source: None, target: node.clone() };
        let drop = Command::DropReplica { partition, version, node };
        let start = Command::StartMove { partition, version: version.next(), movement };
        self.propose_commands(vec![drop, start]);
    }

    /// Starts to move a replica.
    pub(super) fn start_move(&mut self) {
        let topology = Arc::clone(&self.control.topology);
        let Some(record) = self.random.pick(&topology.partitions) else { return };
        let holders: Vec<_> = record.replicas.iter().map(|replica| replica.node.clone()).collect();
        let free: Vec<_> = topology.nodes.keys().filter(|node| !record.holds(node)).cloned().collect();
        let Some(target) = self.random.pick(&free) else { return };
        let source = if self.random.permille(100) { None } else { self.random.pick(&holders) };
        let (partition, version) = (record.id, record.version);
        let movement = ReplicaMove { source, target };
        self.propose_commands(vec![Command::StartMove { partition, version, movement }]);
    }

    /// Asks a leader to hand over.
    pub(super) fn start_transfer(&mut self) {
        let topology = Arc::clone(&self.control.topology);
        let Some(record) = self.random.pick(&topology.partitions) else { return };
        let followers: Vec<_> = record.followers().cloned().collect();
        let Some(target) = self.random.pick(&followers) else { return };
        let (partition, version) = (record.id, record.version);
        self.propose_commands(vec![Command::BeginTransfer { partition, version, target }]);
    }
}
