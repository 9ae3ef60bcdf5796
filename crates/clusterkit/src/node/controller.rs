//! Controller task. Runs on every node, but only makes decisions while the node leads the control plane.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clusterkit_core::control::{
    Action, Command, Controller, Registration, VoterAction, check_departure, departing_node,
};
use clusterkit_core::handoff::Report;
use clusterkit_core::id::{NodeId, PartitionId, PartitionVersion, StoreId, TopologyVersion};
use clusterkit_core::limits::COMMANDS_PER_ENTRY_MAX;
use clusterkit_core::member::{ProbeOutcome, ProbeToken};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{Cluster, ClusterConfig, Node};
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, error, info, warn};

use super::admission;
use super::agent::REPORTS_MAX;
use super::cluster::JOIN_RESPONSE_TIMEOUT;
use super::identity::Membership;
use super::message::{self, Heartbeat, Join, JoinResponse, Positions, ProposeResponse, kind};
use super::shared::{CONTROLLER_TIMEOUT, Shared};
use crate::coordinator::raft::{ELECTION_TIMEOUT_MAX, Leadership, ProposeError, ProposeResult, RaftGroup};
use crate::transport::{self, Target};

/// Target of the log lines of the controller.
const LOG: &str = "clusterkit::controller";
/// Maximum number of messages that wait for the controller. Further messages are dropped; their senders
/// repeat them.
pub(super) const INBOX_MAX: usize = 8_192;
/// Maximum number of inputs that are processed before the controller checks its timers.
const INPUTS_PER_STEP: usize = 256;
/// Interval at which the set of voters is checked.
const VOTER_CHECK: Duration = Duration::from_millis(500);
/// Maximum wait for the [`DepartureLock`]. It is below [`CONTROLLER_TIMEOUT`], so the requester learns that nothing was written.
const DEPARTURE_WAIT: Duration = Duration::from_secs(2);
/// How long the controller waits for the other founders once a majority of the voters has registered.
const FOUNDERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two warnings that no majority of the voters has registered.
const FOUNDERS_WARNING_PAUSE: Duration = Duration::from_secs(60);
/// Maximum number of results that wait for the controller: of probes, proposals and voter changes.
const RESULTS_MAX: usize = 1_024;

/// Messages for the controller.
#[derive(Debug)]
pub(crate) enum ControllerInput {
    Heartbeat { beat: Heartbeat, reply: oneshot::Sender<SupportGrant> },
    Stopping(Heartbeat),
    Stopped(Heartbeat),
    Reports(Vec<Report>),
    Join { join: Box<Join>, reply: oneshot::Sender<JoinResponse> },
    Propose { request: Box<Command>, reply: oneshot::Sender<ProposeResponse> },
}

/// Support that the controller grants in response to a heartbeat.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SupportGrant {
    /// How long no other node is made leader of the partitions that the node leads. `None` if nothing is
    /// promised.
    pub(crate) given: Option<Duration>,
    /// Topology version that the promise is based on.
    pub(crate) version: TopologyVersion,
}

/// Partitions whose positions are requested, with the version of their records.
type PositionRequests = BTreeMap<PartitionId, PartitionVersion>;

/// Result of work that the controller started.
enum ControllerTaskResult {
    Positions { node: NodeId, asked: PositionRequests, reported: Positions },
    Probe { node: NodeId, token: ProbeToken, outcome: ProbeOutcome },
    Proposal { token: u64, written: bool },
    VoterStep,
}

/// Runs the controller whenever this node leads the control plane.
pub(super) async fn run(
    shared: Arc<Shared>,
    raft: RaftGroup,
    membership: Membership,
    mut inbox: mpsc::Receiver<ControllerInput>,
) {
    let mut has_handed_over = false;
    loop {
        let leadership = raft.leadership();
        if leadership.is_me {
            info!(target: LOG, term = leadership.term, "this node is now the controller");
            let (results, outcomes) = mpsc::channel(RESULTS_MAX);
            let (batched, requests) = mpsc::channel(INBOX_MAX);
            shared.spawn(write_batches(Arc::clone(&shared), raft.clone(), requests));
            let term = ControllerTerm {
                shared: &shared,
                raft: &raft,
                membership: &membership,
                leadership,
                founders: BTreeMap::new(),
                results,
                outcomes,
                changing_voters: false,
                has_handed_over: &mut has_handed_over,
                departure: Arc::default(),
                batched,
            };
            term.run(&mut inbox).await;
            info!(target: LOG, term = leadership.term, "this node is no longer the controller");
        }
        tokio::select! {
            alive = raft.leadership_changed(leadership) => if !alive { return },
            Some(input) = inbox.recv() => refuse(input),
            // The term may have failed to begin, and no input arrives if other nodes can't connect to this node.
            () = tokio::time::sleep(VOTER_CHECK), if leadership.is_me => {}
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Answers requests while this node isn't the controller: the sender has to try again. Facts need no
/// answer, because they are repeated anyway.
fn refuse(input: ControllerInput) {
    match input {
        ControllerInput::Join { reply, .. } => drop(reply.send(JoinResponse::TryAgain)),
        ControllerInput::Propose { reply, .. } => drop(reply.send(ProposeResponse::NoController)),
        _ => {}
    }
}

/// State of the controller during one Raft term.
struct ControllerTerm<'a> {
    shared: &'a Arc<Shared>,
    raft: &'a RaftGroup,
    membership: &'a Membership,
    leadership: Leadership,
    /// Founders that have registered before the cluster is formed.
    founders: BTreeMap<StoreId, Registration>,
    results: mpsc::Sender<ControllerTaskResult>,
    outcomes: mpsc::Receiver<ControllerTaskResult>,
    changing_voters: bool,
    /// Passes [`Controller::has_handed_over`] from one term of this node to the next.
    has_handed_over: &'a mut bool,
    departure: Arc<DepartureLock>,
    /// Requests for [`write_batches`].
    batched: mpsc::Sender<ProposeRequest>,
}

impl ControllerTerm<'_> {
    /// Makes decisions until another node leads the control plane. Starts only after all entries that
    /// earlier leaders committed are applied on this node.
    async fn run(mut self, inbox: &mut mpsc::Receiver<ControllerInput>) {
        if !self.catch_up(inbox).await || !self.form(inbox).await {
            return;
        }
        let (config, me) = (self.shared.settings.controller.clone(), self.shared.node.clone());
        let state = self.raft.view().state.clone();
        if state.dead_after() > config.detector.dead_after {
            info!(
                target: LOG, wait = ?state.dead_after(),
                "the cluster had a longer `dead_after`; silent nodes are declared dead only after earlier leases have expired"
            );
        }
        let mut controller = Controller::new(config, me, self.shared.boot, state, self.shared.now());
        self.take_over_silence(&mut controller);
        if *self.has_handed_over {
            controller.assume_handed_over();
        }
        self.shared.controller_term.store(self.leadership.term, Ordering::Relaxed);
        self.run_term(&mut controller, inbox).await;
        *self.has_handed_over = controller.has_handed_over();
        self.shared.controller_term.store(0, Ordering::Relaxed);
        // If this node is elected again, its predecessor is an ordinary node that may have just got support.
        self.shared.contacts().leader = None;
    }

    async fn catch_up(&mut self, inbox: &mut mpsc::Receiver<ControllerInput>) -> bool {
        let mut barrier = std::pin::pin!(self.raft.barrier());
        loop {
            tokio::select! {
                is_done = &mut barrier => return is_done,
                Some(input) = inbox.recv() => refuse(input),
                () = self.shared.stop.cancelled() => return false,
            }
        }
    }

    /// Writes the cluster's first log entry if there is none, once the founders have registered.
    ///
    /// The voters that elected this node may be unable to connect to it yet. Forming the cluster without them would remove
    /// their votes, and could keep all writes on one disk.
    async fn form(&mut self, inbox: &mut mpsc::Receiver<ControllerInput>) -> bool {
        let mut deadline = tokio::time::Instant::now() + FOUNDERS_TIMEOUT;
        let mut has_majority = false;
        while self.raft.view().state.topology.cluster.is_none() {
            let now = tokio::time::Instant::now();
            if !has_majority && self.raft.voter_set().has_majority(|store| self.founders.contains_key(&store))
            {
                (has_majority, deadline) = (true, now + FOUNDERS_TIMEOUT);
            }
            let is_complete = self.founders.len() >= self.membership.founders.len().max(1);
            if is_complete || (has_majority && now >= deadline) {
                return self.write_first_entry().await;
            }
            if now >= deadline {
                self.warn_of_missing_founders();
                deadline = now + FOUNDERS_WARNING_PAUSE;
            }
            tokio::select! {
                Some(input) = inbox.recv() => self.take_founder(input),
                () = tokio::time::sleep_until(deadline) => {}
                alive = self.raft.leadership_changed(self.leadership) => {
                    self.leadership = self.raft.leadership();
                    if !alive || !self.leadership.is_me {
                        return false;
                    }
                }
                () = self.shared.stop.cancelled() => return false,
            }
        }
        true
    }

    fn warn_of_missing_founders(&self) {
        let missing = self.membership.founders.iter().filter(|one| !self.founders.contains_key(&one.store));
        warn!(
            target: LOG, nodes = %missing.map(|one| one.node.as_str()).collect::<Vec<_>>().join(", "),
            "the cluster cannot form until more founders register; if this lasts, check the logs of these nodes, and that they can resolve and reach this node"
        );
    }

    fn take_founder(&mut self, input: ControllerInput) {
        let ControllerInput::Join { join, reply } = input else { return refuse(input) };
        let refusal = admission::refusal(&self.cluster_to_be(), &join);
        let is_founder = self.membership.founders.iter().any(|one| one.store == join.registration.store);
        if is_founder && refusal.is_none() {
            self.founders.insert(join.registration.store, join.registration);
        }
        drop(reply.send(refusal.map_or(JoinResponse::TryAgain, JoinResponse::Refused)));
    }

    fn cluster_to_be(&self) -> Cluster {
        let settings = &self.shared.settings;
        let defaults = ClusterConfig::default();
        let config = ClusterConfig {
            partition_count: settings.partitions.unwrap_or(defaults.partition_count),
            replication_factor: settings.replication_factor.unwrap_or(defaults.replication_factor),
            min_in_sync: settings.min_in_sync,
            key_hash: settings.key_hash.unwrap_or(defaults.key_hash),
            strategy: settings.strategy.unwrap_or(defaults.strategy),
        };
        let (id, name) = (self.membership.cluster, self.membership.cluster_name.clone());
        Cluster { id, name, config }
    }

    async fn write_first_entry(&self) -> bool {
        let cluster = self.cluster_to_be();
        let members: Vec<_> = self.founders.values().cloned().collect();
        info!(target: LOG, cluster = %cluster.id, nodes = members.len(), "forming the cluster");
        let command = Command::form_cluster(cluster, members).inspect_err(
            |reason| error!(target: LOG, %reason, "cannot form the cluster with these settings"),
        );
        let Ok(command) = command else { return false };
        match self.raft.propose(&[command]).await.as_deref() {
            Ok([Ok(_)]) => return true,
            Ok(refused) => {
                error!(target: LOG, ?refused, "the first entry of the cluster was refused; check the settings of the nodes that form it");
            }
            Err(error) => warn!(target: LOG, %error, "cannot write the first entry; trying again"),
        }
        false
    }

    /// Passes the last contact with the previous controller to the failure detector. Its silence counts
    /// from that time, so that a frozen controller isn't given a second timeout; a dead one is detected
    /// immediately by a probe.
    fn take_over_silence(&self, controller: &mut Controller) {
        let Some((store, at)) = self.shared.contacts().leader else { return };
        let view = self.raft.view();
        let node = view.state.topology.node_of_store(store);
        let Some(node) = node.filter(|_| store != self.shared.store) else { return };
        // Other voters may have heard from the previous controller later than this node did, and its own
        // leases are based on what they acknowledged. But no voter votes within an election timeout after it
        // heard from a leader.
        let now = self.shared.now();
        let heard_last = Instant::at(now.elapsed().saturating_sub(ELECTION_TIMEOUT_MAX));
        controller.assume_heard(now, &node.id, at.max(heard_last));
        // If the connections to the previous controller broke, they did so before this node became the
        // controller. So probe it once.
        controller.handle_connection_lost(now, &node.id);
    }

    async fn run_term(&mut self, controller: &mut Controller, inbox: &mut mpsc::Receiver<ControllerInput>) {
        let mut views = self.raft.views.clone();
        let mut losses = self.shared.transport().connection_losses();
        let mut voter_check = tokio::time::interval(VOTER_CHECK);
        let mut inputs = Vec::with_capacity(INPUTS_PER_STEP);
        let clock = Arc::clone(&self.shared.settings.clock);
        loop {
            while let Some(action) = controller.poll_action() {
                match action {
                    Action::AskPositions { node, partitions } => self.ask_positions(node, partitions),
                    Action::Probe { node, token } => self.probe(node, token),
                    Action::Propose { token, commands } => self.propose(token, commands),
                }
            }
            let due = controller.poll_timeout(clock.now()).unwrap_or_else(|| clock.now() + VOTER_CHECK);
            // Messages are processed before timers: a controller that was paused must not mistake its own
            // pause for the silence of other nodes.
            tokio::select! {
                biased;
                alive = self.raft.leadership_changed(self.leadership) => {
                    let leadership = self.raft.leadership();
                    if !alive || !leadership.is_me || leadership.term != self.leadership.term {
                        return;
                    }
                    self.leadership = leadership;
                }
                () = self.shared.stop.cancelled() => return,
                // `shared` keeps the sender.
                _ = inbox.recv_many(&mut inputs, INPUTS_PER_STEP) => {
                    for input in inputs.drain(..) {
                        self.take(controller, input);
                    }
                }
                Some(done) = self.outcomes.recv() => self.take_done(controller, done),
                Ok(node) = losses.recv() => controller.handle_connection_lost(clock.now(), &node),
                changed = views.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let view = Arc::clone(&views.borrow_and_update());
                    controller.handle_state(clock.now(), view.state.clone());
                    self.check_voters(controller);
                }
                _ = voter_check.tick() => self.check_voters(controller),
                () = clock.sleep_until(due) => controller.handle_timeout(clock.now()),
            }
        }
    }

    fn take(&mut self, controller: &mut Controller, input: ControllerInput) {
        let now = self.shared.now();
        match input {
            ControllerInput::Heartbeat { beat: Heartbeat { node, incarnation, unanswered }, reply } => {
                controller.handle_heartbeat(now, &node, incarnation, unanswered);
                // Must run in the controller's task: a node that is being declared dead must not be promised
                // support at the same time.
                let for_node = controller.support(now, &node, incarnation);
                // `None` is less than any duration.
                let given = for_node.min(self.shared.support_given());
                // An error means that the sender no longer waits.
                reply.send(SupportGrant { given, version: controller.version() }).ok();
            }
            ControllerInput::Stopping(beat) => controller.handle_stopping(now, &beat.node, beat.incarnation),
            ControllerInput::Stopped(beat) => controller.handle_stopped(now, &beat.node, beat.incarnation),
            ControllerInput::Reports(reports) => controller.handle_reports(now, reports),
            ControllerInput::Join { join, reply } => {
                controller.handle_registration(&join.registration.node, now + JOIN_RESPONSE_TIMEOUT);
                self.admit(*join, reply);
            }
            ControllerInput::Propose { request, reply } => {
                if let Command::Resign { partition, epoch, node, .. } = &*request {
                    controller.handle_resigned(now, *partition, *epoch, node);
                }
                if matches!(*request, Command::StartMove { .. } | Command::BeginTransfer { .. }) {
                    controller.delay_balancing(now);
                }
                self.write_request(*request, reply);
            }
        }
    }

    fn take_done(&mut self, controller: &mut Controller, done: ControllerTaskResult) {
        let now = self.shared.now();
        match done {
            ControllerTaskResult::Positions { node, asked, reported } => {
                controller.handle_positions(now, &node, reported.incarnation, &asked, &reported.positions);
            }
            ControllerTaskResult::Probe { node, token, outcome } => {
                controller.handle_probe(now, &node, token, outcome);
            }
            // The published state already contains the entry, because a proposal completes only after its
            // entry is applied.
            ControllerTaskResult::Proposal { token, written: true } => {
                controller.handle_proposed(now, token, self.raft.view().state.clone());
            }
            ControllerTaskResult::Proposal { token, written: false } => {
                controller.handle_proposal_lost(now, token);
            }
            ControllerTaskResult::VoterStep => self.changing_voters = false,
        }
    }

    /// Works in the background, and passes the result to the controller.
    fn spawn(&self, work: impl Future<Output = ControllerTaskResult> + Send + 'static) {
        let results = self.results.clone();
        self.shared.spawn(async move { drop(results.send(work.await).await) });
    }

    fn probe(&self, node: NodeId, token: ProbeToken) {
        let shared = Arc::clone(self.shared);
        let record = self.raft.view().state.topology.nodes.get(&node).cloned();
        self.spawn(async move {
            let outcome = match record {
                Some(record) => probe(&shared, &record).await,
                None => ProbeOutcome::TimedOut,
            };
            ControllerTaskResult::Probe { node, token, outcome }
        });
    }

    /// Asks a node for the log positions of its replicas. Doesn't wait for nodes that don't answer in time.
    fn ask_positions(&self, node: NodeId, partitions: PositionRequests) {
        let (shared, results) = (Arc::clone(self.shared), self.results.clone());
        let target = self.raft.view().state.topology.node(&node).map(Target::from);
        let timeout = self.shared.settings.controller.position_timeout;
        self.shared.spawn(async move {
            let partitions: Vec<_> = partitions.into_iter().collect();
            for asked in partitions.chunks(REPORTS_MAX) {
                let reported = match &target {
                    _ if node == shared.node => Ok(shared.positions(asked.to_vec()).await),
                    Some(peer) => shared.ask(peer, kind::POSITIONS, message::encode(&asked), timeout).await,
                    None => return,
                };
                let Ok(reported) = reported else { return };
                let asked = asked.iter().copied().collect();
                let done = ControllerTaskResult::Positions { node: node.clone(), asked, reported };
                drop(results.send(done).await);
            }
        });
    }

    fn propose(&self, token: u64, commands: Vec<Command>) {
        let (shared, raft) = (Arc::clone(self.shared), self.raft.clone());
        self.spawn(async move {
            let outcome = timed_propose(&shared, &raft, &commands, CONTROLLER_TIMEOUT).await;
            log_proposal(&commands, &outcome);
            ControllerTaskResult::Proposal { token, written: outcome.is_ok() }
        });
    }

    fn write_request(&self, request: Command, reply: oneshot::Sender<ProposeResponse>) {
        if matches!(request, Command::Handoff { .. } | Command::SetInSync(_)) {
            if let Err(full) = self.batched.try_send((request, reply)) {
                drop(full.into_inner().1.send(ProposeResponse::NoController));
            }
            return;
        }
        let (shared, raft) = (Arc::clone(self.shared), self.raft.clone());
        let departure = Arc::clone(&self.departure);
        self.shared.spawn(async move {
            respond(checked_propose(&shared, &raft, &departure, request).await, [reply]);
        });
    }

    fn admit(&self, join: Join, reply: oneshot::Sender<JoinResponse>) {
        let (shared, raft) = (Arc::clone(self.shared), self.raft.clone());
        let departure = Arc::clone(&self.departure);
        self.shared
            .spawn(async move { drop(reply.send(admission::admit(&shared, &raft, &departure, join).await)) });
    }

    /// Moves the set of voters one step closer to the desired one.
    fn check_voters(&mut self, controller: &mut Controller) {
        let (now, raft) = (self.shared.now(), self.raft.clone());
        controller.handle_voters(now, raft.voter_set());
        if self.changing_voters {
            return;
        }
        if raft.is_changing() {
            // A change that was started earlier has to end before any other change.
            let change = async move { raft.end_change().await };
            return self.change_voters("complete a change of the voters", change);
        }
        match controller.poll_voter_action(now, self.shared.store) {
            Some(VoterAction::Change(step)) => {
                info!(target: LOG, ?step, "changing the set of voters");
                let what = format!("change the set of voters ({step:?})");
                self.change_voters(what, async move { raft.change(step).await });
            }
            Some(VoterAction::HandOver(successor)) => self.hand_over(successor),
            Some(VoterAction::HandOverUnreachable(successor)) => {
                warn!(
                    target: LOG, addr = %self.shared.node_addr(),
                    "voters respond to this controller, but their heartbeats don't arrive; check that they can connect to this address"
                );
                self.hand_over(successor);
            }
            None => {}
        }
    }

    fn hand_over(&mut self, successor: StoreId) {
        info!(target: LOG, %successor, "handing over the control plane");
        let raft = self.raft.clone();
        self.change_voters("hand over the control plane", async move {
            raft.transfer_leadership(successor).await
        });
    }

    /// Runs a change of the voters in the background. The next one begins after its end.
    fn change_voters<F>(&mut self, what: impl Display + Send + 'static, change: F)
    where
        F: Future<Output = Result<(), ProposeError>> + Send + 'static,
    {
        self.changing_voters = true;
        self.spawn(async move {
            if let Err(error) = change.await {
                warn!(target: LOG, %error, "cannot {what}; trying again");
            }
            ControllerTaskResult::VoterStep
        });
    }
}

/// A command, and the receiver of its outcome.
type ProposeRequest = (Command, oneshot::Sender<ProposeResponse>);

/// Writes one log entry at a time, with all requests that have arrived meanwhile. Each entry costs every node a pass over
/// all partitions, and the restart of a node causes a request for each of its replicas.
async fn write_batches(shared: Arc<Shared>, raft: RaftGroup, mut requests: mpsc::Receiver<ProposeRequest>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, COMMANDS_PER_ENTRY_MAX).await > 0 {
        // While commits hang, requesters give up and send their requests again.
        let awaited = batch.drain(..).filter(|(_, reply)| !reply.is_closed());
        let (commands, replies): (Vec<_>, Vec<_>) = awaited.unzip();
        if !commands.is_empty() {
            respond(timed_propose(&shared, &raft, &commands, CONTROLLER_TIMEOUT).await, replies);
        }
    }
}

/// Sends the outcome of each command of a log entry to its requester.
fn respond(result: ProposeResult, replies: impl IntoIterator<Item = oneshot::Sender<ProposeResponse>>) {
    let is_refused = matches!(result, Err(ProposeError::NotController));
    let mut outcomes = result.into_iter().flatten();
    for reply in replies {
        let failure = if is_refused { ProposeResponse::NoController } else { ProposeResponse::Unknown };
        drop(reply.send(outcomes.next().map_or(failure, ProposeResponse::Done)));
    }
}

/// Probes the process at the address of a node, and checks whether it is the expected one.
async fn probe(shared: &Shared, node: &Node) -> ProbeOutcome {
    let timeout = shared.settings.controller.detector.probe_timeout;
    match shared.transport().probe(&node.node_addr, timeout).await {
        transport::ProbeOutcome::Answered(identity) if identity.store == node.store => {
            ProbeOutcome::Answered(identity.incarnation)
        }
        // These outcomes say nothing about the node: for example, its host name can't be resolved, or this
        // machine has no free file descriptors.
        transport::ProbeOutcome::AnsweredAtStaleAddr(_)
        | transport::ProbeOutcome::TimedOut
        | transport::ProbeOutcome::Unreachable(_) => ProbeOutcome::TimedOut,
        // Nothing listens at the address, or another process does: the expected process is dead.
        transport::ProbeOutcome::Refused
        | transport::ProbeOutcome::Answered(_)
        | transport::ProbeOutcome::NotClusterKit
        | transport::ProbeOutcome::OtherCluster(_) => ProbeOutcome::Refused,
    }
}

/// Locked during a command that has a [`departing_node`], so that the check of the next such command sees its effect.
pub(super) type DepartureLock = tokio::sync::Mutex<()>;

/// Writes `command` to the log, unless [`check_departure`] refuses it.
pub(super) async fn checked_propose(
    shared: &Shared,
    raft: &RaftGroup,
    departure: &DepartureLock,
    command: Command,
) -> ProposeResult {
    if departing_node(&command).is_none() {
        return timed_propose(shared, raft, &[command], CONTROLLER_TIMEOUT).await;
    }
    let turn = tokio::time::timeout(DEPARTURE_WAIT, departure.lock()).await;
    let _turn = turn.map_err(|_| ProposeError::NotController)?;
    if let Err(rejected) = check_departure(&raft.view().state, &raft.voter_set(), &command) {
        return Ok(vec![Err(rejected)]);
    }
    // The entry can commit long after the requester has given up, so the lock is held until the outcome is known.
    timed_propose(shared, raft, &[command], Duration::MAX).await
}

async fn timed_propose(
    shared: &Shared,
    raft: &RaftGroup,
    commands: &[Command],
    timeout: Duration,
) -> ProposeResult {
    let start = shared.now();
    let written = tokio::time::timeout(timeout, raft.propose(commands)).await;
    let outcome = written.unwrap_or(Err(ProposeError::OutcomeUnknown));
    shared.counters.proposals.observe(shared.now().since(start));
    shared.counters.proposals_failed.fetch_add(u64::from(outcome.is_err()), Ordering::Relaxed);
    outcome
}

fn log_proposal(commands: &[Command], outcome: &ProposeResult) {
    match outcome {
        Ok(outcomes) => {
            for (command, outcome) in commands.iter().zip(outcomes) {
                if let Err(error) = outcome {
                    debug!(target: LOG, ?command, %error, "command refused");
                }
            }
        }
        // This also happens in a planned handover, and the end of the term is logged anyway.
        Err(error @ ProposeError::NotController) => debug!(target: LOG, %error, "proposal dropped"),
        Err(error) => warn!(target: LOG, %error, "proposal failed; the controller decides again"),
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::control::Rejected;

    use super::super::cluster::join_request;
    use super::super::message::JoinRefusal;
    use super::*;
    use crate::handle::ClusterKit;
    use crate::testing::{Cluster, PATIENCE};

    /// Sends a join request to the controller, as another node would.
    async fn ask(controller: &ClusterKit, join: Join) -> JoinResponse {
        let (reply, answer) = oneshot::channel();
        let input = ControllerInput::Join { join: Box::new(join), reply };
        controller.shared().controller_inbox.try_send(input).unwrap();
        tokio::time::timeout(CONTROLLER_TIMEOUT, answer).await.unwrap().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_of_leaders_share_log_entries_and_get_their_own_outcomes() {
        let cluster = Cluster::start(3).await;
        let protocol = cluster.node(1).protocol();
        let before = protocol.control_plane().log_index_last;
        let request = async |number: u32| {
            let partition = PartitionId(1_000 + number);
            let outcome =
                protocol.propose_in_sync(partition, PartitionVersion(1), [].into(), [].into()).await;
            assert_eq!(outcome, Err(Rejected::UnknownPartition { partition }.into()));
        };
        futures_util::future::join_all((0..100).map(request)).await;
        let entry_count = protocol.control_plane().log_index_last - before;
        assert!(entry_count <= 10, "{entry_count} entries");
    }

    fn is_formed(node: &ClusterKit) -> bool {
        node.shared().raft.get().is_some_and(|raft| raft.view().state.topology.cluster.is_some())
    }

    /// Polls `found` every millisecond until it returns a value.
    async fn soon<T>(mut found: impl FnMut() -> Option<T>) -> T {
        let looking = async {
            loop {
                match found() {
                    Some(found) => break found,
                    None => tokio::time::sleep(Duration::from_millis(1)).await, // tidy: the clock is paused
                }
            }
        };
        tokio::time::timeout(PATIENCE, looking).await.expect("condition met in time")
    }

    /// Starts three founders, of which the third dies after the vote. Returns the controller, which waits
    /// for the third one to register.
    async fn waiting_for_the_third() -> (Cluster, ClusterKit) {
        let mut cluster = Cluster::new();
        for (from, to) in [(1, 2), (1, 3), (2, 3)].into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            let latency = Duration::from_millis(5);
            cluster.net().delay(&format!("node-{from}"), &format!("node-{to}"), latency);
        }
        cluster.launch(1..=3, |builder| builder.expect(3)).await;
        let voted = |number: u32| cluster.node(number).shared().identity.borrow().cluster.is_some();
        soon(|| (1..=3).all(voted).then_some(())).await;
        cluster.net().kill("node-3");
        let leads = |number: &u32| {
            cluster.node(*number).shared().raft.get().is_some_and(|raft| raft.leadership().is_me)
        };
        let controller = soon(|| [1, 2].into_iter().find(leads)).await;
        let controller = cluster.node(controller).clone();
        // The first two can reach each other and have registered.
        tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
        assert!(!is_formed(&controller));
        (cluster, controller)
    }

    #[tokio::test(start_paused = true)]
    async fn a_majority_of_the_founders_forms_the_cluster_without_a_dead_one() {
        let (cluster, _) = waiting_for_the_third().await;
        cluster.until(1, "formed of two", |topology| topology.nodes.len() == 2).await;
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_founders_are_refused_before_the_cluster_forms() {
        let (cluster, controller) = waiting_for_the_third().await;
        let third = join_request(cluster.node(3).shared());
        let metadata = (0..65).map(|number| (number.to_string(), String::new())).collect();
        let invalid = Registration { metadata, ..third.registration.clone() };
        let reason = clusterkit_core::control::InvalidReason::Metadata;
        let refused = JoinResponse::Refused(JoinRefusal::Rejected(Rejected::Invalid { reason }));
        assert_eq!(ask(&controller, Join { registration: invalid, ..third.clone() }).await, refused);
        let (found, wanted) = (third.cluster_name.clone(), "other".to_owned());
        let refused = JoinResponse::Refused(JoinRefusal::OtherName { found, wanted: wanted.clone() });
        assert_eq!(ask(&controller, Join { cluster_name: wanted, ..third.clone() }).await, refused);
        let refused = JoinResponse::Refused(JoinRefusal::OtherPartitionCount { found: 64, wanted: 32 });
        assert_eq!(ask(&controller, Join { partition_count: Some(32), ..third.clone() }).await, refused);
        let stranger = Registration { store: StoreId(7), ..third.registration.clone() };
        let answer = ask(&controller, Join { registration: stranger, ..third.clone() }).await;
        assert_eq!(answer, JoinResponse::TryAgain);
        assert!(!is_formed(&controller));
        assert_eq!(ask(&controller, third).await, JoinResponse::TryAgain);
        cluster.until(1, "formed of three", |topology| topology.nodes.len() == 3).await;
    }

    /// Restarts the third founder, and checks that all three become members of one cluster.
    async fn forms_of_three(cluster: &mut Cluster) {
        cluster.kill(3).await;
        cluster.launch([3], |builder| builder).await;
        for number in 1..=3 {
            let ready = tokio::time::timeout(PATIENCE, cluster.ready(number)).await;
            ready.expect("node ready in time").unwrap();
            cluster.until(number, "formed of three", |topology| topology.nodes.len() == 3).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn conflicting_founders_are_not_written() {
        let (mut cluster, controller) = waiting_for_the_third().await;
        // The request combines the data directory of the third founder with the id of the first. A cluster
        // can't have two nodes with the same id.
        let forged = join_request(cluster.node(3).shared());
        let node = cluster.node(1).node_id().clone();
        let forged = Join { registration: Registration { node, ..forged.registration }, ..forged };
        let log_index_last = || controller.protocol().control_plane().log_index_last;
        let before = log_index_last();
        assert_eq!(ask(&controller, forged).await, JoinResponse::TryAgain);
        tokio::time::sleep(Duration::from_millis(100)).await; // tidy: the clock is paused
        assert_eq!(log_index_last(), before);
        assert!(!is_formed(&controller));
        forms_of_three(&mut cluster).await;
    }

    #[tokio::test(start_paused = true)]
    async fn lost_first_entry_is_written_again() {
        let (mut cluster, controller) = waiting_for_the_third().await;
        let third = join_request(cluster.node(3).shared());
        // The first entry is written on the controller, but replicated to no other node.
        cluster.net().partition(&[&["node-1"], &["node-2"]]);
        assert_eq!(ask(&controller, third).await, JoinResponse::TryAgain);
        tokio::time::sleep(Duration::from_secs(2)).await; // tidy: the clock is paused
        assert!(!is_formed(&controller));
        cluster.net().heal();
        forms_of_three(&mut cluster).await;
    }
}
