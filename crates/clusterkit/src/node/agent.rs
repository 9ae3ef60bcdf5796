//! Agent of a cluster member: sends heartbeats, runs the hooks that the topology requires, and reports
//! their progress to the controller.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::control::DrainBlocker;
use clusterkit_core::handoff::{Report, ReportKind};
use clusterkit_core::id::{Incarnation, PartitionId, TopologyVersion};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;
use clusterkit_wire::hello::TrafficClass;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, warn};

use super::controller::ControllerInput;
use super::heartbeat_schedule::HeartbeatSchedule;
use super::message::{self, Heartbeat, HeartbeatResponse, RunStatus, kind};
use super::register;
use super::service;
use super::shared::{Shared, StageView, StopReason};
use super::stages::{StageInput, StageRunner};
use crate::error::DataDirError;
use crate::transport::Target;

/// Maximum number of reports per message.
pub(super) const REPORTS_MAX: usize = 512;
/// Maximum number of report messages at a time. The remaining reports are sent the next time.
const REPORT_MESSAGES_MAX: usize = 8;

/// Maximum number of queued grants of support. Further grants are dropped; the next heartbeat brings a new
/// one.
pub(super) const SUPPORT_INBOX_MAX: usize = 16;
/// Maximum number of grants of support that wait until this node has adopted a newer topology.
const SUPPORT_PENDING_MAX: usize = 16;
/// Number of heartbeats after which a reason that prevents this node from leaving is logged. Shorter
/// problems aren't worth a log line.
const OBSTACLE_TICKS: usize = 10;
/// Maximum number of inputs that are processed before reports are sent.
const INPUTS_PER_STEP: usize = 128;

/// Grant of support by the control plane: until when it is valid, and the topology version that it was
/// given under.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SupportHeard {
    until: Instant,
    version: TopologyVersion,
}

/// Receivers of the agent's messages.
#[derive(Debug)]
pub(super) struct Inboxes {
    pub(super) stages: mpsc::Receiver<StageInput>,
    pub(super) support: mpsc::Receiver<SupportHeard>,
}

/// Runs until the node stops.
pub(super) async fn run(shared: Arc<Shared>, runner: StageRunner, inboxes: Inboxes) {
    let (reports, claims, pending) = (Reporter::new(), Reporter::new(), BTreeMap::new());
    let obstacle = (None, 0);
    let mut agent = Agent {
        shared: shared.clone(),
        runner,
        reports,
        claims,
        pending,
        ticks: 0,
        obstacle,
        was_cut_off: false,
    };
    if let Some(Err(error)) = shared.stop.run_until_cancelled(agent.run(inboxes)).await {
        shared.stop_reason.send_replace(Some(StopReason::Failed(error.into())));
    }
}

struct Agent {
    shared: Arc<Shared>,
    runner: StageRunner,
    reports: Reporter,
    /// Reporter for the program's own facts. Separate, so that these facts are sent with every heartbeat,
    /// no matter how many reports the hooks cause.
    claims: Reporter,
    /// Support that becomes valid once this node has adopted the topology version that it was given under.
    pending: BTreeMap<TopologyVersion, Instant>,
    ticks: usize,
    /// Reason that currently prevents this node from leaving, and the heartbeat at which it first appeared.
    obstacle: (Option<DrainBlocker>, usize),
    was_cut_off: bool,
}

/// Ends the leases, also after a panic or if the runtime is dropped: the port closes then, and other nodes lead at once.
impl Drop for Agent {
    fn drop(&mut self) {
        self.shared.leases.support.end();
    }
}

impl Agent {
    /// Main loop. Topology changes and heartbeats have priority over hook results, because other nodes
    /// would declare this node dead if a flood of hook results delayed them. Returns only if the node can't
    /// continue.
    async fn run(&mut self, mut inboxes: Inboxes) -> Result<(), DataDirError> {
        let shared = Arc::clone(&self.shared);
        let clock = Arc::clone(&shared.settings.clock);
        let mut topology = self.shared.topology.subscribe();
        topology.mark_changed();
        let raft = shared.raft.get().expect("the Raft group starts before the agent");
        let mut schedule = HeartbeatSchedule::start(&shared, raft);
        let mut inputs = Vec::with_capacity(INPUTS_PER_STEP);
        let mut due = self.runner.stages.poll_timeout();
        loop {
            // `shared` keeps the senders of all channels.
            tokio::select! {
                biased;
                Ok(()) = topology.changed() => {
                    let newer = Arc::clone(&topology.borrow_and_update());
                    self.adopt(newer);
                }
                Some(support) = inboxes.support.recv() => self.note_support(support),
                () = schedule.next() => self.handle_tick(),
                () = clock.sleep_until(due.unwrap_or_default()), if due.is_some() => self.runner.handle_timeout(),
                () = shared.claims.changed() => {}
                _ = inboxes.stages.recv_many(&mut inputs, INPUTS_PER_STEP) => {
                    for input in inputs.drain(..) {
                        self.runner.handle(input)?;
                    }
                    if let Some(pause) = self.runner.summary_pause() {
                        due = due.into_iter().chain([clock.now() + pause]).min();
                        continue;
                    }
                }
            }
            due = self.runner.stages.poll_timeout();
            self.runner.publish();
            self.report();
            // This node's own topology may already say that it has left.
            if service::run_status(&raft.view(), &heartbeat(&shared)) == RunStatus::Left {
                shared.note_run_status(RunStatus::Left);
            }
        }
    }

    fn adopt(&mut self, topology: Arc<Topology>) {
        let version = topology.version;
        self.runner.handle_topology(topology);
        self.shared.claims.retain();
        // Must come after the topology is adopted: every lease that this version ends has ended by now.
        let later = self.pending.split_off(&TopologyVersion(version.0 + 1));
        let counts = std::mem::replace(&mut self.pending, later);
        self.shared.contacts().behind_since = (!self.pending.is_empty()).then(|| self.shared.now());
        if let Some(until) = counts.into_values().max() {
            self.extend(until);
        }
    }

    fn note_support(&mut self, SupportHeard { until, version }: SupportHeard) {
        if version <= self.shared.adopted.borrow().version {
            self.extend(until);
            return;
        }
        self.shared.contacts().behind_since.get_or_insert(self.shared.now());
        let known = self.pending.entry(version).or_insert(until);
        *known = until.max(*known);
        if self.pending.len() > SUPPORT_PENDING_MAX {
            self.pending.pop_last();
        }
    }

    fn extend(&self, until: Instant) {
        let support = &self.shared.leases.support;
        let lapsed = support.check(self.shared.now()).is_err();
        support.extend(until);
        if lapsed {
            self.shared.leases_changed.send_replace(());
        }
    }

    /// Sends a heartbeat, and schedules again everything that the controller hasn't confirmed yet.
    fn handle_tick(&mut self) {
        self.reports.schedule_resend();
        self.claims.schedule_resend();
        self.runner.handle_heartbeat_tick();
        if self.runner.is_sealed_for_good() {
            return;
        }
        // The controller grants support to itself, based on the majority that answered it.
        let now = self.shared.now();
        if let Some(support) = self.shared.support_given()
            && let Some(raft) = self.shared.raft.get()
        {
            let version = raft.view().state.topology.version;
            self.note_support(SupportHeard { until: now + support, version });
        }
        if self.shared.has_controller() {
            self.shared.contacts().had_controller_at = Some(now);
        }
        send_heartbeat(&self.shared, self.ticks);
        self.ticks = self.ticks.wrapping_add(1);
        self.log_obstacle();
        let is_cut_off = self.shared.is_cut_off();
        if !std::mem::replace(&mut self.was_cut_off, is_cut_off) && is_cut_off {
            warn!(
                target: "clusterkit::node", addr = %self.shared.node_addr(),
                "the controller answers, but its messages don't arrive or aren't stored, so this node counts as dead; \
                 open the port of this address, restart the node if its address has changed, or check its disk"
            );
        }
    }

    /// Logs the reason that prevents this node from leaving, once it has lasted for a while.
    fn log_obstacle(&mut self) {
        let obstacle = self.shared.obstacle(&self.shared.node);
        let (known, since) = &mut self.obstacle;
        if *known != obstacle {
            (*known, *since) = (obstacle, self.ticks);
        } else if let Some(obstacle) = obstacle
            && self.ticks.wrapping_sub(*since) == OBSTACLE_TICKS
        {
            warn!(target: "clusterkit::node", "this node is drained but cannot leave: {obstacle}");
        }
    }

    fn report(&mut self) {
        let (node, incarnation) = (self.shared.node.clone(), self.shared.incarnation());
        let claim = |(partition, fact)| Report { node: node.clone(), incarnation, partition, fact };
        let mut unsent = self.claims.unsent(self.shared.claims.facts().into_iter().map(claim));
        unsent.extend(self.reports.unsent(self.runner.reports().iter().cloned()));
        for reports in unsent.chunks(REPORTS_MAX) {
            let input = ControllerInput::Reports(reports.to_vec());
            send_to_controller(&self.shared, kind::REPORTS, &reports, input);
        }
    }
}

/// Remembers the facts that were sent, so that each fact is sent once per heartbeat interval. Facts are
/// resent in turn, so that all of them get sent even if the controller never confirms some of them.
#[derive(Debug)]
struct Reporter {
    sent: BTreeMap<PartitionId, Vec<ReportKind>>,
    /// Partition at which the next round of resending starts.
    next: PartitionId,
}

impl Reporter {
    fn new() -> Self {
        Self { sent: BTreeMap::new(), next: PartitionId(0) }
    }

    /// Returns the reports that have to be sent now, up to the limit per round.
    fn unsent(&mut self, reports: impl Iterator<Item = Report>) -> Vec<Report> {
        let is_sent = |report: &Report| {
            self.sent.get(&report.partition).is_some_and(|facts| facts.contains(&report.fact))
        };
        let unsent: Vec<_> =
            reports.filter(|report| !is_sent(report)).take(REPORTS_MAX * REPORT_MESSAGES_MAX).collect();
        for report in &unsent {
            self.sent.entry(report.partition).or_default().push(report.fact.clone());
        }
        unsent
    }

    /// Forgets facts that were sent, so that they are sent again. Up to the limit per round, starting where
    /// the last round ended.
    fn schedule_resend(&mut self) {
        let mut forgotten = 0;
        for _ in 0..2 {
            while let Some((partition, facts)) = self.sent.range(self.next..).next() {
                if forgotten >= REPORTS_MAX * REPORT_MESSAGES_MAX {
                    return;
                }
                forgotten += facts.len();
                let partition = *partition;
                self.next = partition;
                self.sent.remove(&partition);
            }
            self.next = PartitionId(0);
        }
    }
}

pub(super) fn heartbeat(shared: &Shared) -> Heartbeat {
    Heartbeat {
        node: shared.node.clone(),
        incarnation: shared.incarnation(),
        unanswered: shared.unanswered(),
    }
}

/// Sends a heartbeat. The controller itself doesn't send any: its followers elect another one if it fails.
/// It only records when a majority last answered it.
fn send_heartbeat(shared: &Arc<Shared>, ticks: usize) {
    let Some(target) = heartbeat_target(shared, ticks) else { return shared.note_majority() };
    let mut beat = heartbeat(shared);
    if shared.has_left() {
        // The controller answers an old incarnation, but doesn't count it as alive. Otherwise a late cancellation
        // of the drain would give a vote and replicas to a process that is ending.
        beat.incarnation = Incarnation(0);
    }
    let body = message::encode(&beat);
    let timeout = shared.patience();
    let shared = Arc::clone(shared);
    let sent = shared.now();
    {
        let mut contacts = shared.contacts();
        contacts.is_waiting = true;
        contacts.answered_at.get_or_insert(sent);
    }
    shared.clone().spawn(async move {
        let response = shared.ask::<HeartbeatResponse>(&target, kind::HEARTBEAT, body, timeout).await;
        let Ok(response) = response else { return };
        shared.note_response(response.in_charge);
        if response.in_charge {
            shared.note_run_status(response.run_status);
            if let Some(support) = response.support.filter(|_| response.run_status == RunStatus::Known) {
                let heard = SupportHeard { until: sent + support, version: response.version };
                // If the inbox is full, the grant is dropped; the next heartbeat brings another one.
                shared.support_inbox.try_send(heard).ok();
            }
        }
    });
}

/// Waits until the cluster no longer wants this run of the node, and returns the reason. Asks other members
/// at a regular interval.
pub(super) async fn dismissed(shared: &Arc<Shared>) -> StopReason {
    let mut unwanted = shared.stop_reason.subscribe();
    let pause = shared.patience();
    loop {
        let dismissal = unwanted.wait_for(Option::is_some);
        if let Ok(Ok(reason)) = tokio::time::timeout(pause, dismissal).await {
            return reason.clone().unwrap_or(StopReason::Asked);
        }
        // Asks all known members in turn, because a starting node may not know the controller yet.
        let body = message::encode(&heartbeat(shared));
        for addr in register::known_addrs(shared) {
            let target = Target { addr, node: None };
            if let Ok(Some(run_status)) = shared.ask(&target, kind::RUN_STATUS, body.clone(), pause).await {
                shared.note_run_status(run_status);
                break;
            }
        }
    }
}

/// Removes this node from all partitions in its own topology. A node that has left holds no replicas, but
/// the last topology that it received may be older, and it no longer gets updates once it is out of the
/// Raft group.
fn announce_departure(shared: &Shared) {
    shared.topology.send_if_modified(|topology| {
        let mut left = Topology::clone(topology);
        for record in left.partitions.iter_mut().filter(|record| record.holds(&shared.node)) {
            let record = Arc::make_mut(record);
            record.version.0 += 1;
            record.replicas.retain(|replica| replica.node != shared.node);
            record.in_sync.remove(&shared.node);
            record.leader.take_if(|leader| *leader == shared.node);
        }
        let is_news = left != **topology;
        if is_news {
            *topology = Arc::new(left);
        }
        is_news
    });
}

/// Waits until the program's hooks have released everything, up to the deadline. Hooks that didn't finish
/// are called again at the next start.
pub(super) async fn release(shared: &Shared) {
    // A node that left while it was starting has called no hook.
    if shared.stage_inbox.is_closed() {
        return;
    }
    announce_departure(shared);
    let (mut adopted, mut stages) = (shared.adopted.subscribe(), shared.stages.subscribe());
    let holds_nothing =
        |topology: &Arc<Topology>| !topology.partitions.iter().any(|record| record.holds(&shared.node));
    let released = async {
        // The operator may know earlier than this node that it holds nothing any more: the last releases
        // start only when this node has adopted that topology.
        drop(adopted.wait_for(holds_nothing).await);
        drop(stages.wait_for(|view| view.is_released).await);
    };
    // A node that has been removed starts no more hooks, but lets the running ones finish.
    let removed = async {
        drop(shared.adopted.subscribe().wait_for(|topology| topology.node(&shared.node).is_none()).await);
        let is_idle = |view: &StageView| !view.statuses.iter().any(|status| status.running);
        drop(shared.stages.subscribe().wait_for(is_idle).await);
    };
    let ended = async {
        tokio::select! {
            () = released => {}
            () = removed => {}
        }
    };
    let patience = shared.settings.hooks.release_deadline;
    if tokio::time::timeout(patience, ended).await.is_err() {
        warn!(target: "clusterkit::hooks", "leaving before all replicas are released; check what blocks the `release` hook");
    }
}

/// Ends all leases of this node and seals the partitions that it leads, up to the deadline.
pub(super) async fn seal(shared: &Shared) {
    let (sealed, done) = oneshot::channel();
    let asked = async {
        if shared.stage_inbox.send(StageInput::Stop { sealed }).await.is_ok() {
            done.await.ok();
        }
    };
    let patience = shared.settings.hooks.seal_deadline + shared.settings.hooks.cancel_grace;
    if tokio::time::timeout(patience, asked).await.is_err() {
        warn!(target: "clusterkit::hooks", "stopping before all partitions that this node leads are sealed; check what blocks running writes or the `seal` hook");
    }
}

/// Returns the target of the next heartbeat: the controller, or `None` if this node is the controller. If
/// there is no response, every second heartbeat goes to another member in turn, because a node that was
/// removed from the Raft group isn't told who leads it.
fn heartbeat_target(shared: &Shared, ticks: usize) -> Option<Target> {
    let known = shared.controller();
    // A node that still leads the Raft group without a majority can only ask the other members.
    let is_turn_of_known = ticks.is_multiple_of(2) && known != Some(None);
    if let Some(target) =
        known.clone().filter(|_| is_turn_of_known || shared.is_active_controller() || shared.is_backed())
    {
        return target;
    }
    let topology = shared.topology();
    let others: Vec<_> = topology.nodes.values().filter(|node| node.id != shared.node).collect();
    let other = others.get(ticks / 2 % others.len().max(1));
    other.map(|node| node.as_ref().into()).or(known.flatten())
}

/// Sends a message to the controller, one way. Lost messages are repeated at the next heartbeat.
pub(super) fn send_to_controller(shared: &Shared, kind: u8, body: &impl Serialize, input: ControllerInput) {
    match shared.controller() {
        None => {}
        Some(None) => drop(shared.controller_inbox.try_send(input)),
        Some(Some(target)) => {
            let body = message::encode(body);
            if let Err(error) = shared.transport().notify(&target, TrafficClass::Control, kind, body) {
                debug!(target: "clusterkit::membership", %error, "cannot send a report to the controller");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::id::{Epoch, NodeId};

    use super::*;

    /// More facts than are sent at a time.
    const MANY: u32 = (REPORTS_MAX * REPORT_MESSAGES_MAX) as u32 + 500;

    fn report(partition: u32, epoch: u64) -> Report {
        let node = NodeId::new("node-1").expect("valid node id");
        let fact = ReportKind::Activated { epoch: Epoch(epoch) };
        Report { node, incarnation: Incarnation(1), partition: PartitionId(partition), fact }
    }

    fn sent(reporter: &mut Reporter, reports: impl Iterator<Item = Report>) -> Vec<u32> {
        reporter.unsent(reports).iter().map(|report| report.partition.0).collect()
    }

    #[test]
    fn each_fact_is_sent_once_per_heartbeat() {
        let mut reporter = Reporter::new();
        let facts = || (0..3).map(|partition| report(partition, 1));
        assert_eq!(sent(&mut reporter, facts()), [0, 1, 2]);
        assert!(sent(&mut reporter, facts()).is_empty());
        assert_eq!(sent(&mut reporter, facts().chain([report(1, 2)])), [1]);
        reporter.schedule_resend();
        assert_eq!(sent(&mut reporter, facts()), [0, 1, 2]);
    }

    /// If the controller ignores some facts, the others must still be sent.
    #[test]
    fn ignored_facts_do_not_block_the_others() {
        let mut reporter = Reporter::new();
        let facts = || (0..MANY).map(|partition| report(partition, 1));
        let first = sent(&mut reporter, facts());
        let rest = sent(&mut reporter, facts());
        assert_eq!(first.into_iter().chain(rest).collect::<Vec<_>>(), (0..MANY).collect::<Vec<_>>());
        let newcomer = || facts().chain([report(MANY, 1)]);
        assert_eq!(sent(&mut reporter, newcomer()), [MANY]);
        let mut again = std::collections::BTreeSet::new();
        for _ in 0..2 {
            reporter.schedule_resend();
            again.extend(sent(&mut reporter, newcomer()));
        }
        assert_eq!(again.len(), MANY as usize + 1, "all facts are resent within two heartbeats");
    }
}
