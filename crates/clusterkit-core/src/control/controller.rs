//! The controller: evaluates events and proposes commands. It runs only on the node that leads the control
//! plane. When another node takes over, the old controller is dropped with all its state.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::command::{Command, LivenessChange};
use super::election::Elections;
use super::reachability::{Handover, Reachability};
use super::reconcile::{Limits, ReconcileInput, reconcile};
use super::reports::{Reports, StuckMoves};
use super::state::ControlState;
use super::voters::{VoterAction, VoterSet, VoterStep, next_voter_step};
use crate::handoff::{Position, Report};
use crate::id::{
    BootId, Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, StoreId, TopologyVersion,
};
use crate::member::{self, Detector, Member, ProbeOutcome, ProbeToken};
use crate::time::Instant;
use crate::topology::{Liveness, MembershipStage, Node};

/// Configuration of the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerConfig {
    /// Timeouts of the failure detector.
    pub detector: member::Config,
    /// Time without membership changes and manual moves before load is balanced, default 5 s. If it is too
    /// short, a rolling restart moves data. Missing replicas are replaced regardless of this delay.
    pub rebalance_delay: Duration,
    /// Time after which an unanswered proposal no longer blocks the next one, default 2 s. It should be
    /// longer than a commit takes, and short enough for clients that wait for a leader.
    pub proposal_timeout: Duration,
    /// Pause after a proposal that was not written to the log, default 100 ms.
    pub proposal_pause: Duration,
    /// How long an election waits for candidates to report their log positions, default 200 ms. Then it
    /// continues without the missing reports; any candidate is safe.
    pub position_timeout: Duration,
    /// How long a move waits while its target is dead or the partition has no leader, default 5 s. Then the
    /// move is cancelled. It should be longer than a node restart, so that a restart doesn't discard a copy
    /// in progress.
    pub move_patience: Duration,
    /// Limits on concurrent moves and handovers.
    pub limits: Limits,
}

impl Default for ControllerConfig {
    fn default() -> Self {
        Self {
            detector: member::Config::default(),
            rebalance_delay: Duration::from_secs(5),
            proposal_timeout: Duration::from_secs(2),
            proposal_pause: Duration::from_millis(100),
            move_patience: Duration::from_secs(5),
            position_timeout: Duration::from_millis(200),
            limits: Limits::default(),
        }
    }
}

/// Decides which commands the cluster needs next.
///
/// Invariants:
/// - at most one proposal is outstanding, and the next one is based on a state at least as new as the result
///   of the previous one;
/// - a report about a replica is kept only while the partition's record contains that replica.
#[derive(Debug)]
pub struct Controller {
    config: ControllerConfig,
    me: NodeId,
    boot: BootId,
    /// True if this node is about to stop.
    is_stopping: bool,
    state: ControlState,
    voters: VoterSet,
    detector: Detector,
    /// When the support of earlier controllers with a longer `dead_after` has ended.
    inherited_support_end: Instant,
    reachability: Reachability,
    unrecorded: BTreeMap<NodeId, LivenessChange>,
    reports: Reports,
    stranded: StuckMoves,
    elections: Elections,
    /// Time of the last manual move or membership change: a node that holds data was added or removed, or changed its
    /// incarnation, liveness or stage.
    balancing_delayed_at: Instant,
    proposal: Option<Proposal>,
    /// Nodes that a proposal declared dead, each with the token of the newest such proposal. An entry stays
    /// until it is known whether that proposal is in the log.
    pending_deaths: BTreeMap<NodeId, u64>,
    token_last: u64,
    /// Results that depend on time alone, as of the last evaluation: nodes that are gone, whether load may
    /// be balanced, and moves that have waited too long.
    passed: (BTreeSet<NodeId>, bool, BTreeSet<PartitionId>),
    /// Time of that evaluation.
    looked_at: Instant,
    dirty: bool,
    actions: VecDeque<Action>,
}

/// Work for the caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Ask a node for the log positions of its replicas of these partitions, which have no leader. Pass the
    /// response to [`handle_positions`](Controller::handle_positions). A missing response needs no report. If
    /// the election has no result, the nodes are asked again.
    AskPositions {
        /// The node.
        node: NodeId,
        /// The partitions, each with the version of its record. A node must have adopted that version before
        /// it responds; otherwise it might report the position of an earlier replica.
        partitions: BTreeMap<PartitionId, PartitionVersion>,
    },
    /// Probe the node's process directly. Report the outcome with [`handle_probe`](Controller::handle_probe).
    Probe {
        /// The node.
        node: NodeId,
        /// Identifies the request; pass it back with the result.
        token: ProbeToken,
    },
    /// Write the commands as one entry of the control-plane log. Report the result with
    /// [`handle_proposed`](Controller::handle_proposed) once the entry is applied, or with
    /// [`handle_proposal_lost`](Controller::handle_proposal_lost).
    Propose {
        /// Identifies the request; pass it back with the result.
        token: u64,
        /// The commands, in the order in which they are to be applied.
        commands: Vec<Command>,
    },
}

#[derive(Debug)]
struct Proposal {
    token: u64,
    expires: Instant,
}

impl Controller {
    /// Creates the controller of the run `boot` of node `me`, which took over the control plane at `now`. `state` is the state
    /// that the node has applied so far.
    #[must_use]
    pub fn new(
        config: ControllerConfig,
        me: NodeId,
        boot: BootId,
        state: ControlState,
        now: Instant,
    ) -> Self {
        let is_shorter = config.detector.dead_after < state.dead_after();
        let inherited_support_end = if is_shorter { now + state.dead_after() } else { now };
        let mut detector = Detector::new(config.detector.clone(), now);
        detector.postpone_deaths(inherited_support_end);
        let mut controller = Self {
            detector,
            inherited_support_end,
            reachability: Reachability::new(now, config.detector.dead_after),
            voters: VoterSet::default(),
            config,
            me,
            boot,
            is_stopping: false,
            state: ControlState::default(),
            unrecorded: BTreeMap::new(),
            reports: Reports::default(),
            stranded: StuckMoves::default(),
            elections: Elections::default(),
            balancing_delayed_at: now,
            proposal: None,
            pending_deaths: BTreeMap::new(),
            token_last: 0,
            passed: (BTreeSet::new(), false, BTreeSet::new()),
            looked_at: now,
            dirty: true,
            actions: VecDeque::new(),
        };
        controller.handle_state(now, state);
        controller
    }

    /// Handles a new version of the control state.
    pub fn handle_state(&mut self, now: Instant, state: ControlState) {
        let nodes = |state: &ControlState| -> Vec<_> {
            let nodes = state.topology.nodes.values().filter(|node| node.holds_data);
            nodes.map(|node| (node.id.clone(), node.incarnation, node.liveness, node.stage)).collect()
        };
        if nodes(&state) != nodes(&self.state) {
            self.delay_balancing(now);
        }
        self.state = state;
        let topology = &self.state.topology;
        self.reports.retain(topology);
        self.unrecorded.retain(|id, change| {
            let run = topology.node(id).filter(|node| node.incarnation == change.incarnation);
            // Only a later proposal ends a pending death, so a change without effect is proposed too.
            run.is_some_and(|node| node.liveness != change.liveness || self.pending_deaths.contains_key(id))
        });
        self.watch_members(now);
        self.stranded.handle_state(now, &self.state.topology);
        self.ask_positions(now);
        self.dirty = true;
        self.step(now);
    }

    /// Handles a heartbeat of a node. `unanswered` is the time for which the node's heartbeats got no
    /// response, see [`Detector::handle_heartbeat`].
    pub fn handle_heartbeat(
        &mut self,
        now: Instant,
        node: &NodeId,
        incarnation: Incarnation,
        unanswered: Duration,
    ) {
        self.reachability.registering.remove(node);
        self.detector.handle_heartbeat(now, node, incarnation, unanswered);
        self.step(now);
    }

    /// Handles the request of a node to register. The node can reach this controller, although it may send no
    /// heartbeat before `waits_until`.
    pub fn handle_registration(&mut self, node: &NodeId, waits_until: Instant) {
        if self.state.topology.node(node).is_some() {
            self.reachability.registering.insert(node.clone(), waits_until);
        }
    }

    /// Handles the current members of the Raft group. Call this regularly, because it tells which voters respond.
    pub fn handle_voters(&mut self, now: Instant, voters: VoterSet) {
        self.voters = voters;
        self.reachability.update(now, &self.state.topology, &self.voters, &mut self.detector);
    }

    /// Returns the next action on the Raft group, in which this node is `me`. The caller must carry out the action before
    /// it asks again.
    pub fn poll_voter_action(&mut self, now: Instant, me: StoreId) -> Option<VoterAction> {
        let (topology, set) = (&self.state.topology, &self.voters);
        if let Some(successor) = self.reachability.poll_handover(now, set, me) {
            return Some(VoterAction::HandOverUnreachable(successor));
        }
        let step = next_voter_step(topology, set, &self.detector.gone(now));
        let loses_vote = step == Some(VoterStep::Demote(me)) || step == Some(VoterStep::Remove(me));
        let is_draining = topology.node(&self.me).is_some_and(|node| node.stage != MembershipStage::Member);
        // A controller that is drained or is to lose its vote hands over as soon as it has a successor. So does a
        // learner, which can be elected if it restarts before it knows that its demotion is committed.
        let yields = is_draining || loses_vote || !set.voters.contains(&me);
        let successor_in = |stage| {
            let is_fit = |node: &Node| node.stage == stage && node.is_live() && !node.is_stopping();
            set.successor(me, |store| yields && topology.node_of_store(store).is_some_and(is_fit))
        };
        // A removed controller ends only after a handover, so a draining voter will do. Among draining voters, the
        // control plane would move back and forth.
        let is_removed = topology.node_of_store(me).is_none();
        let successor = successor_in(MembershipStage::Member)
            .or_else(|| successor_in(MembershipStage::Leaving).filter(|_| is_removed));
        successor.map(VoterAction::HandOver).or(step.filter(|_| !loses_vote).map(VoterAction::Change))
    }

    /// Returns true if this node has handed over because it seemed unreachable, and hasn't heard a majority in a later
    /// term. If so, call [`assume_handed_over`](Self::assume_handed_over) on the next controller of this node.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        self.reachability.handover != Handover::None
    }

    /// Makes this controller record deaths at once, and keep the control plane, until it has heard a majority.
    pub fn assume_handed_over(&mut self) {
        self.reachability.handover = Handover::InEarlierTerm;
    }

    /// Returns how long this run of `node` may keep the partitions that it leads:
    /// [`ControlState::support_span`], minus the time that already counts as the node's silence. Returns `None` if the node
    /// is down or is being declared dead.
    ///
    /// Call this directly after handling the node's heartbeat, and send [`version`](Self::version) with the
    /// response: the support is valid only for a node that has adopted that version.
    #[must_use]
    pub fn support(&self, now: Instant, node: &NodeId, incarnation: Incarnation) -> Option<Duration> {
        let span = self.state.support_span(self.config.detector.dead_after);
        let is_live = self.state.topology.is_live_run(node, incarnation)
            && !self.pending_deaths.contains_key(node)
            && !self.detector.is_down(node);
        span.checked_sub(now.since(self.detector.heard_at(node).filter(|_| is_live)?))
    }

    /// Returns the topology version of the newest state that this controller knows.
    #[must_use]
    pub fn version(&self) -> TopologyVersion {
        self.state.topology.version
    }

    /// Counts the silence of the previous controller, `node`, from `at`, when it was last heard.
    pub fn assume_heard(&mut self, now: Instant, node: &NodeId, at: Instant) {
        self.detector.assume_heard(node, at);
        self.step(now);
    }

    /// Handles a broken connection with a node. The node is probed once to confirm that it is down.
    pub fn handle_connection_lost(&mut self, now: Instant, node: &NodeId) {
        self.detector.handle_connection_lost(now, node);
        self.step(now);
    }

    /// Handles the announcement of a node that it is about to stop. Its leaderships are handed over to other
    /// nodes that can lead.
    pub fn handle_stopping(&mut self, now: Instant, node: &NodeId, incarnation: Incarnation) {
        self.is_stopping |= *node == self.me;
        self.detector.handle_stopping(now, node, incarnation);
        self.step(now);
    }

    /// Handles the announcement of a node that it has stopped. New leaders are elected for its partitions at
    /// once.
    pub fn handle_stopped(&mut self, now: Instant, node: &NodeId, incarnation: Incarnation) {
        self.detector.handle_stopped(now, node, incarnation);
        self.step(now);
    }

    /// Handles the outcome of [`Action::Probe`].
    pub fn handle_probe(&mut self, now: Instant, node: &NodeId, token: ProbeToken, outcome: ProbeOutcome) {
        self.detector.handle_probe(now, node, token, outcome);
        self.step(now);
    }

    /// Handles reports of nodes about their replicas. A report that doesn't match the current state is dropped:
    /// the node repeats it until the partition's record shows the change.
    pub fn handle_reports(&mut self, now: Instant, reports: impl IntoIterator<Item = Report>) {
        for report in reports {
            self.dirty |= self.reports.handle_report(now, &self.state.topology, report);
        }
        self.step(now);
    }

    /// Handles the resignation of the leader of `epoch`. Another replica is preferred in the next election;
    /// this one leads again only after a pause, which doubles each time, or if no other replica can lead.
    /// Ignored if the node is not the leader. The caller must propose [`Command::Resign`], which ends the
    /// leadership.
    pub fn handle_resigned(&mut self, now: Instant, partition: PartitionId, epoch: Epoch, leader: &NodeId) {
        let record = self.state.topology.partition(partition);
        if record.is_some_and(|record| record.epoch == epoch && record.is_led_by(leader)) {
            self.reports.pause_relief(now, partition, leader.clone());
        }
    }

    /// Makes balancing wait for `rebalance_delay`. Call this before each command of a manual move is written, so
    /// that balancing doesn't react before the commands of the exchange arrive.
    pub fn delay_balancing(&mut self, now: Instant) {
        self.balancing_delayed_at = now;
        // The end of the delay must start a round, even if no other timeout comes before it.
        self.passed.1 = false;
    }

    /// Handles the response to [`Action::AskPositions`]. `asked` contains the partitions of the request, and
    /// `answered_by` is the incarnation of `node` that responded; a response of another incarnation than the
    /// one asked is ignored. A position of `None` means that the replica has no data. A partition is missing
    /// in `positions` if the node couldn't report its position in time.
    pub fn handle_positions(
        &mut self,
        now: Instant,
        node: &NodeId,
        answered_by: Incarnation,
        asked: &BTreeMap<PartitionId, PartitionVersion>,
        positions: &BTreeMap<PartitionId, Option<Position>>,
    ) {
        self.dirty |= self.elections.handle_positions(node, answered_by, asked, positions);
        self.step(now);
    }

    /// Handles the successful write of the proposal with `token`. `state` is the state after it was applied.
    /// Some of its commands may have been rejected.
    pub fn handle_proposed(&mut self, now: Instant, token: u64, state: ControlState) {
        self.proposal.take_if(|proposal| proposal.token == token);
        // Earlier proposals precede this one in the log, or they will never be written.
        self.pending_deaths.retain(|_, condemned_by| *condemned_by > token);
        self.handle_state(now, state);
    }

    /// Handles a proposal that was not written, or whose outcome is unknown. The next proposal waits for a
    /// short pause, so that a controller that can't write doesn't retry in a busy loop.
    pub fn handle_proposal_lost(&mut self, now: Instant, token: u64) {
        if let Some(proposal) = self.proposal.as_mut().filter(|proposal| proposal.token == token) {
            proposal.expires = proposal.expires.min(now + self.config.proposal_pause);
        }
        self.step(now);
    }

    /// Handles the time returned by [`poll_timeout`](Self::poll_timeout).
    pub fn handle_timeout(&mut self, now: Instant) {
        self.reachability.update(now, &self.state.topology, &self.voters, &mut self.detector);
        self.detector.handle_timeout(now);
        self.dirty |= self.proposal.take_if(|proposal| proposal.expires <= now).is_some();
        // A new round is needed only if time alone changed a result, for example because `rebalance_delay`
        // is over or a dead node is gone.
        let given_up = self.stranded.given_up(now, self.config.move_patience);
        let passed = (self.detector.gone(now), self.is_settled(now), given_up);
        self.dirty |= self.reports.handle_timeout(self.looked_at, now);
        self.dirty |= self.elections.handle_timeout(self.looked_at, now);
        if self.elections.has_stale_positions(now) {
            self.ask_positions(now);
        }
        self.dirty |= passed != self.passed || self.dead_after_change(now).is_some();
        self.passed = passed;
        self.looked_at = now;
        self.step(now);
    }

    /// Returns the next action, or `None` if there is none.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called, or `None` if no timeout is
    /// pending.
    #[must_use]
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let settled = self.balancing_delayed_at + self.config.rebalance_delay;
        let settling = (settled > now).then_some(settled);
        let proposal = self.proposal.as_ref().map(|proposal| proposal.expires);
        let pause = self.reports.poll_timeout(now);
        let stranded = self.stranded.poll_timeout(now, self.config.move_patience);
        let election = self.elections.poll_timeout(now);
        let inherited = Some(self.inherited_support_end).filter(|end| *end > self.looked_at);
        let times = [self.detector.poll_timeout(), inherited, settling, proposal, pause, stranded, election];
        times.into_iter().flatten().min()
    }

    fn watch_members(&mut self, now: Instant) {
        let (me, topology) = (&self.me, &self.state.topology);
        let holds = |node| topology.partitions.iter().any(|record| record.holds(node));
        let nodes = topology.nodes.values();
        let others = nodes.filter(|node| node.id != *me && node.stage != MembershipStage::Left);
        let watched = others.map(|node| Member {
            node: node.id.clone(),
            incarnation: node.incarnation,
            recorded: node.liveness,
            // Only matters for nodes that are joining.
            is_awaited: node.liveness != Liveness::Joining || holds(&node.id),
        });
        self.detector.handle_members(now, watched);
    }

    fn ask_positions(&mut self, now: Instant) {
        let patience = self.config.position_timeout;
        for (node, partitions) in self.elections.position_requests(now, &self.state.topology, patience) {
            self.actions.push_back(Action::AskPositions { node, partitions });
        }
    }

    fn is_settled(&self, now: Instant) -> bool {
        now.since(self.balancing_delayed_at) >= self.config.rebalance_delay
    }

    /// Collects the results of the failure detector, and proposes commands if necessary.
    fn step(&mut self, now: Instant) {
        while let Some(action) = self.detector.poll_action() {
            match action {
                member::Action::Probe { node, token } => {
                    self.actions.push_back(Action::Probe { node, token });
                }
                member::Action::Report { node, incarnation, liveness } => {
                    self.unrecorded.insert(node.clone(), LivenessChange { node, incarnation, liveness });
                    self.dirty = true;
                }
            }
        }
        self.record_own_liveness();
        if self.proposal.is_none() && self.dirty {
            self.dirty = false;
            self.propose(now);
        }
    }

    /// Records the liveness of the controller's own node, which the failure detector doesn't watch.
    fn record_own_liveness(&mut self) {
        // Until this run has registered, the record describes an earlier run, which must not be recorded as alive.
        let Some(node) = self.state.topology.node(&self.me).filter(|node| node.boot == self.boot) else {
            return;
        };
        let is_stopping = self.is_stopping || node.is_stopping();
        let liveness = if is_stopping { Liveness::Stopping } else { Liveness::Alive };
        let is_proposed = self.unrecorded.get(&self.me).is_some_and(|change| change.liveness == liveness);
        if node.liveness != liveness && node.stage != MembershipStage::Left && !is_proposed {
            let (node, incarnation) = (node.id.clone(), node.incarnation);
            self.unrecorded.insert(self.me.clone(), LivenessChange { node, incarnation, liveness });
            self.dirty = true;
        }
    }

    /// Returns the command that records this controller's `dead_after`, once no longer support is left (rule F1).
    fn dead_after_change(&self, now: Instant) -> Option<Command> {
        let dead_after = self.config.detector.dead_after;
        let is_due = dead_after != self.state.dead_after() && now >= self.inherited_support_end;
        (is_due && self.state.topology.cluster.is_some()).then_some(Command::SetDeadAfter { dead_after })
    }

    fn propose(&mut self, now: Instant) {
        let mut facts = ReconcileInput {
            liveness: self.unrecorded.values().cloned().collect(),
            gone: self.detector.gone(now),
            settled: self.is_settled(now),
            stranded: self.stranded.given_up(now, self.config.move_patience),
            ballots: self.elections.ballots(now),
            awaits_positions: self.elections.awaits_first_positions(now),
            ..ReconcileInput::default()
        };
        self.reports.fill(now, &mut facts);
        let mut commands = reconcile(&self.state, &facts, self.config.limits);
        commands.extend(self.dead_after_change(now));
        if commands.is_empty() {
            return;
        }
        self.token_last += 1;
        let token = self.token_last;
        self.proposal = Some(Proposal { token, expires: now + self.config.proposal_timeout });
        for command in &commands {
            match command {
                Command::Revoke { partition, .. } if facts.stalled.contains_key(partition) => {
                    let record = self.state.topology.partition(*partition);
                    if let Some(leader) = record.and_then(|record| record.leader.clone()) {
                        self.reports.pause_relief(now, *partition, leader);
                    }
                }
                Command::SetLiveness { changes } => {
                    let down = changes.iter().filter(|change| change.liveness.is_down());
                    self.pending_deaths.extend(down.map(|change| (change.node.clone(), token)));
                }
                _ => {}
            }
        }
        self.actions.push_back(Action::Propose { token, commands });
    }
}
