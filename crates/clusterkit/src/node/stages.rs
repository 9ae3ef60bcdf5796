//! Carries out the decisions of [`HookScheduler`] in `clusterkit-core`: runs hooks, opens and closes leases,
//! and stores the list of replicas.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::handoff::{
    HookAction, HookCall, HookScheduler, Outcome, Progress, Report, Stage, Token,
};
use clusterkit_core::id::{Epoch, PartitionId, PartitionVersion};
use clusterkit_core::topology::{Node, Partition, Topology};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::message::{self, AdoptionRequest, CopyNotice, kind};
use super::notes::ReplicaNotes;
use super::shared::{Shared, StageView};
use crate::error::{DataDirError, reason_of};
use crate::handle::ClusterKit;
use crate::hooks::{self, Context, HookError, HookResult};
use crate::lease::{CopyId, LeaseLost};
use crate::transport::{CallError, NotSent};

/// Target of the log lines about hooks.
const LOG: &str = "clusterkit::hooks";
/// Maximum number of queued inputs, such as results of hooks. Senders wait if the queue is full.
pub(super) const INBOX_MAX: usize = 1_024;
/// Maximum number of active hooks for which every change is published immediately. With more hooks, changes
/// are published with the next heartbeat, so that they don't delay it.
const SHOWN_AT_ONCE_MAX: usize = 256;
/// Delay of reports and timers, per active hook, while more than [`SHOWN_AT_ONCE_MAX`] hooks are active.
const SUMMARY_PAUSE_PER_HOOK: Duration = Duration::from_micros(4);
/// Timeout for a node's confirmation that it has adopted the record with a new replica.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a copy is attempted again if the leader hasn't adopted the record yet.
const ADOPTION_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of attempts to tell the leader that a copy is complete. After that, the copy begins again.
const COPY_NOTICES_MAX: usize = 20;

/// Messages for the task that owns the stages.
#[derive(Debug)]
pub(crate) enum StageInput {
    /// A hook has finished.
    Outcome { token: Token, outcome: Outcome },
    /// All writes under a suspended lease have finished.
    Drained { partition: PartitionId, token: Token },
    /// The list of replicas was written, or the write failed.
    Saved { token: Token, outcome: Result<(), DataDirError> },
    /// The node is stopping. Seal all partitions that it leads, then send the reply.
    Stop { sealed: oneshot::Sender<()> },
}

/// Stages of this node's replicas, and the hooks that are running for them.
pub(super) struct StageRunner {
    shared: Arc<Shared>,
    pub(super) stages: HookScheduler,
    summary: OnceCell<Summary>,
    notes: ReplicaNotes,
    calls: BTreeMap<Token, HookTask>,
    topology: Arc<Topology>,
    stopping: Option<oneshot::Sender<()>>,
}

/// Summary of the stages of all replicas. Cached until a stage changes, because the agent reads it in each
/// pass of its loop.
struct Summary {
    reports: Vec<Report>,
    is_released: bool,
}

/// A running hook.
struct HookTask {
    cancelled: CancellationToken,
    latest_progress: Arc<Mutex<Option<Progress>>>,
    task: AbortHandle,
}

impl StageRunner {
    pub(super) fn new(shared: Arc<Shared>, notes: ReplicaNotes) -> Result<Self, DataDirError> {
        let (config, me) = (shared.settings.hooks.clone(), shared.node.clone());
        let mut stages = HookScheduler::new(config, me, shared.incarnation(), notes.load()?);
        if shared.settings.handler.leads_without_activate() {
            stages = stages.leading_at_once();
        }
        let (summary, calls, topology) = (OnceCell::new(), BTreeMap::new(), Arc::default());
        Ok(Self { shared, stages, summary, notes, calls, topology, stopping: None })
    }

    fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| Summary {
            reports: self.stages.reports().collect(),
            is_released: self.stages.is_released(),
        })
    }

    /// Returns how long results of hooks are collected before reports and timers are updated, or `None` if there are few
    /// active hooks. An update visits all replicas, so an update for each result would take quadratic time.
    pub(super) fn summary_pause(&self) -> Option<Duration> {
        let count = self.shared.stages.borrow().statuses.len();
        (count > SHOWN_AT_ONCE_MAX).then(|| SUMMARY_PAUSE_PER_HOOK * count as u32)
    }

    /// Returns the reports for the controller.
    pub(super) fn reports(&self) -> &[Report] {
        &self.summary().reports
    }

    /// Returns true if the node is stopping and has sealed all partitions that it led.
    pub(super) fn is_sealed_for_good(&self) -> bool {
        self.stages.is_stopping() && self.stages.is_sealed()
    }

    pub(super) fn handle_topology(&mut self, topology: Arc<Topology>) {
        self.topology = topology;
        self.stages.handle_topology(self.shared.now(), &self.topology);
        self.act();
        self.publish();
        self.shared.adopted.send_replace(Arc::clone(&self.topology));
    }

    pub(super) fn handle_timeout(&mut self) {
        // Read progress first: a hook that has made progress since the last check isn't late.
        self.collect_progress();
        self.stages.handle_timeout(self.shared.now());
        self.act();
    }

    /// Reads the progress that hooks have reported, and publishes the state of all hooks.
    pub(super) fn handle_heartbeat_tick(&mut self) {
        self.collect_progress();
        self.publish_all();
    }

    fn collect_progress(&mut self) {
        let now = self.shared.now();
        for (token, call) in &self.calls {
            let latest = call.latest_progress.lock().take();
            if let Some(progress) = latest {
                self.stages.handle_progress(now, *token, progress);
                self.summary.take();
            }
        }
    }

    /// Processes an input. Returns an error if the node can't continue.
    pub(super) fn handle(&mut self, input: StageInput) -> Result<(), DataDirError> {
        let now = self.shared.now();
        match input {
            StageInput::Outcome { token, outcome } => {
                self.calls.remove(&token);
                self.stages.handle_outcome(now, token, outcome);
            }
            StageInput::Drained { partition, token } => self.stages.handle_drained(now, partition, token),
            StageInput::Saved { token, outcome } => {
                outcome?;
                self.stages.handle_saved(now, token);
            }
            StageInput::Stop { sealed } => {
                self.stopping = Some(sealed);
                self.stages.stop(now);
            }
        }
        self.act();
        Ok(())
    }

    /// Carries out all pending actions.
    fn act(&mut self) {
        self.summary.take();
        while let Some(action) = self.stages.poll_action() {
            self.execute(action);
        }
        if let Some(sealed) = self.stopping.take_if(|_| self.stages.is_sealed()) {
            // An error means that the sender no longer waits.
            sealed.send(()).ok();
        }
    }

    /// Publishes the state of all hooks if there are few. Otherwise, changes are published with the next
    /// heartbeat.
    pub(super) fn publish(&self) {
        if self.shared.stages.borrow().statuses.len() <= SHOWN_AT_ONCE_MAX {
            return self.publish_all();
        }
        let is_released = self.summary().is_released;
        self.shared.stages.send_if_modified(|known| {
            let changed = known.is_released != is_released;
            known.is_released = is_released;
            changed
        });
    }

    fn publish_all(&self) {
        let statuses = self.stages.statuses().collect();
        let is_released = self.summary().is_released;
        let view = StageView { statuses, is_released };
        self.shared.stages.send_if_modified(|known| {
            let changed = *known != view;
            *known = view;
            changed
        });
    }

    fn execute(&mut self, action: HookAction) {
        match action {
            HookAction::Abort { token } => {
                if let Some(call) = self.calls.get(&token) {
                    call.task.abort();
                }
            }
            HookAction::Adopt { partition } => self.adopt(partition),
            HookAction::Cancel { token } => {
                if let Some(call) = self.calls.get(&token) {
                    call.cancelled.cancel();
                }
            }
            HookAction::CloseLease { token, partition, epoch } => self.close_lease(token, partition, epoch),
            HookAction::EndLease { partition, epoch } => self.end_lease(partition, epoch),
            HookAction::OpenLease { partition, epoch } => self.open_lease(partition, epoch),
            HookAction::HookLate { partition, stage } => self.overran(partition, stage),
            HookAction::Run { token, call } => self.run(token, call),
            HookAction::Save { token, replicas } => {
                let notes = self.notes.clone();
                self.spawn(async move { StageInput::Saved { token, outcome: notes.save(replicas).await } });
            }
        }
    }

    /// Works in the background, and passes the result to the task that owns the stages.
    fn spawn(&self, work: impl Future<Output = StageInput> + Send + 'static) {
        let inbox = self.shared.stage_inbox.clone();
        self.shared.spawn(async move { drop(inbox.send(work.await).await) });
    }

    fn overran(&self, partition: PartitionId, stage: Stage) {
        self.shared.counters.overran(stage);
        if let Some((permits, since)) = self.shared.leases.gate(partition).outstanding() {
            let held = self.shared.now().since(since);
            warn!(target: LOG, %partition, permits, ?held, "running writes delay a handover; check why their permits are held so long");
        }
        warn!(target: LOG, %partition, %stage, "hook has passed its deadline; check what blocks it, such as a slow disk or a large copy");
    }
}

impl Drop for StageRunner {
    /// Cancels and aborts all hooks.
    fn drop(&mut self) {
        for call in self.calls.values() {
            call.cancelled.cancel();
            call.task.abort();
        }
    }
}

// Leases.
impl StageRunner {
    fn open_lease(&self, partition: PartitionId, epoch: Epoch) {
        let Some(record) = self.topology.partition(partition) else { return };
        let gate = self.shared.leases.gate(partition);
        if gate.reopen(epoch) {
            gate.adopt(record.version);
        } else {
            gate.open(epoch, record.version);
        }
        self.shared.leases_changed.send_replace(());
    }

    fn adopt(&self, partition: PartitionId) {
        let Some(record) = self.topology.partition(partition) else { return };
        if self.shared.leases.gate(partition).adopt(record.version) {
            self.shared.leases_changed.send_replace(());
        }
    }

    fn close_lease(&self, token: Token, partition: PartitionId, epoch: Epoch) {
        let gate = self.shared.leases.gate(partition);
        gate.suspend(epoch);
        self.shared.leases_changed.send_replace(());
        let inbox = self.shared.stage_inbox.clone();
        self.shared.spawn_until_stop(async move {
            gate.drained().await;
            drop(inbox.send(StageInput::Drained { partition, token }).await);
        });
    }

    /// Ends the lease of an epoch that is over, whether or not a newer epoch has begun. This node may also
    /// be the leader of the newer epoch.
    fn end_lease(&self, partition: PartitionId, epoch: Epoch) {
        let gate = self.shared.leases.gate(partition);
        if gate.epoch() != Some(epoch) {
            return;
        }
        let newer = self.topology.partition(partition).map(|record| record.epoch).filter(|it| *it > epoch);
        gate.close(newer.map_or(LeaseLost::NotLeader, |epoch| LeaseLost::Superseded { epoch }));
        self.shared.leases_changed.send_replace(());
    }
}

// Hooks.
impl StageRunner {
    fn run(&mut self, token: Token, call: HookCall) {
        let cancelled = CancellationToken::new();
        let Some(me) = self.topology.nodes.get(&self.shared.node).cloned() else {
            // The node was removed from the cluster, and is about to stop. The hook is called again if the
            // node comes back.
            self.spawn(async move { StageInput::Outcome { token, outcome: Outcome::Aborted } });
            return;
        };
        let latest_progress = Arc::<Mutex<_>>::default();
        let context = Context {
            cancelled: cancelled.clone(),
            latest_progress: Arc::clone(&latest_progress),
            deadline: self.shared.settings.hooks.deadline_of(call.stage()),
            node: me,
            topology: Arc::clone(&self.topology),
            ck: ClusterKit::for_handler(&self.shared),
        };
        let (stage, partition) = (call.stage(), call.partition());
        debug!(target: LOG, %partition, %stage, "calling hook");
        let hook = self.shared.tracker.spawn(call_hook(context, call));
        self.calls.insert(token, HookTask { cancelled, latest_progress, task: hook.abort_handle() });
        self.spawn(async move {
            let answer = hook.await;
            let is_outdated = matches!(&answer, Ok(Err(error)) if error.is_outdated());
            let outcome = match answer {
                Ok(Ok(())) => Outcome::Done,
                Ok(Err(HookError::Defer(pause))) => Outcome::Deferred(pause),
                Ok(Err(HookError::Refuse(error))) => Outcome::Refused(reason_of(error.as_ref())),
                Err(error) if error.is_panic() => {
                    Outcome::Refused("the hook panicked; see the log for details".to_owned())
                }
                Err(_) => Outcome::Aborted,
            };
            match &outcome {
                Outcome::Refused(reason) if is_outdated => {
                    debug!(target: LOG, %partition, %stage, reason, "hook was called with outdated state");
                }
                Outcome::Refused(reason) => warn!(
                    target: LOG, %partition, %stage, reason,
                    "hook refused; the controller tries another node, or the hook is called again later; if this repeats, fix the cause in `reason`"
                ),
                _ => {}
            }
            StageInput::Outcome { token, outcome }
        });
    }
}

/// Calls a hook.
async fn call_hook(context: Context, call: HookCall) -> HookResult {
    let shared = Arc::clone(context.ck.shared());
    let handler = &shared.settings.handler;
    match call {
        HookCall::Prepare { partition, uid } => {
            let record = context.topology.partition(partition);
            let in_sync = record.is_some_and(|record| record.is_electable(&shared.node));
            handler.prepare(hooks::Prepare { partition, uid, in_sync, context }).await
        }
        HookCall::CatchUp { partition, uid, epoch, leader, version, lapses } => {
            let sources = sources(&context, partition, version).await;
            let Some(leader) = sources.iter().find(|source| source.id == leader).cloned() else {
                return Err(HookError::Defer(ADOPTION_PAUSE));
            };
            let copy = CopyId { epoch, uid, out_of_sync_count: lapses };
            let notice = CopyNotice { partition, copy, is_complete: false };
            let source = Arc::clone(&leader);
            let stage = hooks::CatchUp { partition, uid, epoch, leader, sources, version, context };
            // A program that leads without leases has a replication protocol of its own.
            if handler.leads_without_activate() {
                return handler.catch_up(stage).await;
            }
            if notify_leader(&shared, &source, notice).await != Some(true) {
                return Err(HookError::Defer(ADOPTION_PAUSE));
            }
            handler.catch_up(stage).await?;
            end_copy(&shared, &source, CopyNotice { is_complete: true, ..notice }).await
        }
        HookCall::Seal { partition, epoch, cause } => {
            handler.seal(hooks::Seal { partition, epoch, cause, context }).await
        }
        HookCall::Activate { partition, epoch, cause } => {
            handler.activate(hooks::Activate { partition, epoch, cause, context }).await
        }
        HookCall::Release { partition, uid } => {
            let topology = &context.topology;
            let record = topology.partition(partition);
            let leader = record.and_then(|record| topology.nodes.get(record.leader.as_ref()?)).cloned();
            // Writes that the leader began before it knew this release may still be sent to this node. A leader
            // that can't be reached sends none, and this node may never learn that it has died.
            if let (Some(record), Some(leader)) = (record, &leader)
                && !handler.leads_without_activate()
                && leader.is_live()
            {
                match adoption(&shared, leader, partition, record.version).await {
                    Ok(true)
                    | Err(CallError::NotSent {
                        reason: NotSent::Busy | NotSent::Closing | NotSent::TimedOut | NotSent::Unreachable(_),
                    }) => {}
                    Ok(false) | Err(_) => return Err(HookError::Defer(ADOPTION_PAUSE)),
                }
            }
            handler.release(hooks::Release { partition, uid, leader, context }).await
        }
    }
}

/// Returns the live replicas whose nodes have adopted the record. Every write that they acknowledge
/// from now on is also sent to the new replica.
async fn sources(context: &Context, partition: PartitionId, version: PartitionVersion) -> Vec<Arc<Node>> {
    let shared = context.ck.shared();
    let holders = context.topology.partition(partition).into_iter().flat_map(Partition::holders);
    let others = holders.filter(|holder| **holder != shared.node);
    let others: Vec<_> = others.filter_map(|holder| context.topology.nodes.get(holder)).cloned().collect();
    let asked = others.into_iter().filter(|node| node.is_live()).map(|node| async move {
        let adopted = adoption(shared, &node, partition, version).await;
        matches!(adopted, Ok(true)).then_some(node)
    });
    futures_util::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Asks a node whether it has adopted the record, and ended all writes that it began before.
async fn adoption(
    shared: &Shared,
    node: &Node,
    partition: PartitionId,
    version: PartitionVersion,
) -> Result<bool, CallError> {
    let body = message::encode(&AdoptionRequest { partition, version });
    shared.ask(&node.into(), kind::ADOPTED, body, ADOPTION_TIMEOUT).await
}

/// Tells the leader that a copy is complete. From then on, the leader's writes wait for this replica.
async fn end_copy(shared: &Shared, leader: &Node, notice: CopyNotice) -> HookResult {
    for _ in 0..COPY_NOTICES_MAX {
        match notify_leader(shared, leader, notice).await {
            Some(true) => return Ok(()),
            Some(false) => {
                return Err(HookError::refuse(
                    "the copy is incomplete, because the leader could not send a write to this node meanwhile; if this repeats, check the network and the load of this node",
                ));
            }
            None => tokio::time::sleep(ADOPTION_PAUSE).await,
        }
    }
    Err(HookError::Defer(ADOPTION_PAUSE))
}

/// Tells the leader about a copy. Returns whether the copy counts, or `None` if there is no response.
async fn notify_leader(shared: &Shared, leader: &Node, notice: CopyNotice) -> Option<bool> {
    shared.ask(&leader.into(), kind::COPY, message::encode(&notice), ADOPTION_TIMEOUT).await.ok()
}
