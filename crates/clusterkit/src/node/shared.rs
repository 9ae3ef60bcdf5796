//! State that the tasks of a node share. Each state machine belongs to a single task; this module only has
//! inboxes, published snapshots, and cells that are set once.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::access::Access;
use clusterkit_core::cluster_clock::ClusterClock;
use clusterkit_core::control::{Applied, Command, DrainBlocker, Registration, drain_blocker};
use clusterkit_core::forming::{Candidate, Greeting};
use clusterkit_core::handoff::{self, StageStatus};
use clusterkit_core::id::{
    BootId, ClusterId, Incarnation, NodeId, PartitionId, PartitionVersion, StoreId, TopologyVersion,
};
use clusterkit_core::limits::DAMAGED_REPLICAS_MAX;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{HealthReason, MembershipStage, Node, Topology};
use clusterkit_wire::hello::{Identity, TrafficClass};
use futures_util::FutureExt as _;
use parking_lot::{Mutex, MutexGuard, RwLock};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::agent::SupportHeard;
use super::controller::ControllerInput;
use super::message::{self, Join, JoinResponse, Positions, Propose, ProposeResponse, RunStatus, kind};
use super::replica_reports::ReplicaReports;
use super::stages::StageInput;
use crate::builder::Settings;
use crate::coordinator::raft::{AddressBook, Leadership, RaftGroup};
use crate::error::{ChangeError, StartError};
use crate::events::EventLog;
use crate::lease::Leases;
use crate::metrics::DurationHistogram;
use crate::security::{Directory, Tls};
use crate::shares::FairShares;
use crate::transport::{CallError, NotSent, Target, Transport};

/// Timeout of a request to the controller, including forwarding.
pub(crate) const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two checks whether there is a controller.
const CONTROLLER_PAUSE: Duration = Duration::from_millis(50);
/// How long a node may wait for the next topology, or for any message of Raft, and still count as alive. Long enough for the
/// controller to replace a silent connection, or to send a snapshot.
const TOPOLOGY_WAIT_MAX: Duration = Duration::from_secs(10);

/// When other nodes last answered this node, or sent it a message.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    /// Last known leader of the control plane, and when it last sent a message.
    pub(crate) leader: Option<(StoreId, Instant)>,
    /// Time of the last response from a controller that is backed by a majority.
    pub(crate) backed_at: Option<Instant>,
    /// Time of the last heartbeat interval in which this node [had a controller](Shared::has_controller).
    pub(crate) had_controller_at: Option<Instant>,
    /// Time of the last response to a heartbeat, or of the first heartbeat.
    pub(crate) answered_at: Option<Instant>,
    /// True if a heartbeat was sent since.
    pub(crate) is_waiting: bool,
    /// Since when this node has known of a newer topology, without adopting any.
    pub(crate) behind_since: Option<Instant>,
    /// Since when the controller has answered heartbeats, without sending a message of Raft.
    pub(crate) unreached_since: Option<Instant>,
}

impl Contacts {
    /// Returns from when responses of the controller no longer count, because its topologies don't arrive.
    fn cut_off_at(&self) -> Option<Instant> {
        self.behind_since.into_iter().chain(self.unreached_since).min().map(|at| at + TOPOLOGY_WAIT_MAX)
    }
}

/// State that the tasks of a node share.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) node: NodeId,
    pub(crate) store: StoreId,
    pub(crate) boot: BootId,
    /// `None` if the node is insecure.
    pub(crate) tls: Option<Arc<Tls>>,
    /// The CAs, users and tokens that this node has adopted.
    pub(crate) directory: watch::Sender<Arc<Directory>>,
    /// The [`Access`] in the control plane's files at the start of this run.
    pub(crate) logged_access: OnceLock<Arc<Access>>,
    /// `directory` has all changes that were acknowledged before this time. Locked while the controller is asked.
    pub(crate) access_confirmed_at: tokio::sync::Mutex<Option<tokio::time::Instant>>,
    /// Generation of the CA that this node uses, and will still have after a restart.
    pub(crate) authority_in_use: AtomicU64,
    /// Memory for the requests and responses of the public port, and for large frames from other nodes, in bytes.
    pub(crate) request_memory: Arc<FairShares>,
    pub(crate) transport: OnceLock<Transport>,
    pub(crate) raft: OnceLock<RaftGroup>,
    pub(crate) book: AddressBook,
    pub(crate) identity: watch::Sender<Identity>,
    pub(crate) greeting: watch::Sender<Option<Greeting>>,
    pub(crate) topology: watch::Sender<Arc<Topology>>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) events: Arc<EventLog>,
    /// Greetings of other nodes, for the task that looks for the cluster or its members.
    pub(crate) cluster_inbox: mpsc::Sender<Greeting>,
    pub(crate) controller_inbox: mpsc::Sender<ControllerInput>,
    /// Topology from the control plane's files at the start of this run, and the time since when the node
    /// has been looking for the others.
    pub(crate) last_known: OnceLock<(Arc<Topology>, Instant)>,
    pub(crate) contacts: Mutex<Contacts>,
    pub(crate) cluster_clock: RwLock<ClusterClock>,
    /// Raft term in which this node acts as controller: it leads the control plane and has applied all
    /// earlier entries. 0 if it doesn't.
    pub(crate) controller_term: AtomicU64,
    /// True once this run has served all partitions that it leads, or its time limit for that has expired.
    pub(crate) has_served: AtomicBool,
    /// True if this node is drained and waits until it may rejoin.
    pub(crate) awaits_rejoin: AtomicBool,
    /// True if this node was leaving or had left in the last topology that contained it.
    pub(crate) was_drained: AtomicBool,
    /// True if the controller has failed to reach this node at its address.
    pub(crate) was_unreachable: AtomicBool,
    /// Reason why this node has to stop without being asked to.
    pub(crate) stop_reason: watch::Sender<Option<StopReason>>,
    /// The first failure of its storage that the program has reported.
    pub(crate) storage_failure: OnceLock<StartError>,
    /// Leases of this node: which partitions it may write, and until when.
    pub(crate) leases: Leases,
    /// Notified whenever a lease begins, pauses or ends.
    pub(crate) leases_changed: watch::Sender<()>,
    /// Newest topology for which this node has updated its leases and replicas.
    pub(crate) adopted: watch::Sender<Arc<Topology>>,
    /// Hooks in progress.
    pub(crate) stages: watch::Sender<StageView>,
    pub(crate) stage_inbox: mpsc::Sender<StageInput>,
    pub(crate) support_inbox: mpsc::Sender<SupportHeard>,
    /// Facts that the program reports about its replicas.
    pub(crate) claims: ReplicaReports,
    /// Reasons that the program adds to the health of the cluster.
    pub(crate) health_reasons: Mutex<Vec<HealthReason>>,
    pub(crate) counters: Counters,
    /// HTTP client of the program, created on first use.
    #[cfg(feature = "http-client")]
    pub(crate) http: OnceLock<crate::http::HttpClient>,
    #[cfg(feature = "grpc")]
    pub(crate) channels: crate::grpc::Channels,
    pub(crate) tracker: TaskTracker,
    /// Cancelled to request an orderly stop, with time for handovers.
    pub(crate) asked_to_stop: CancellationToken,
    /// Cancelled when the node is about to stop and leads no partitions any more. Clients should use other
    /// nodes.
    pub(crate) closing: CancellationToken,
    /// Ports of the program. An orderly stop waits for them.
    pub(crate) ports: TaskTracker,
    /// Cancelled to end all tasks immediately.
    pub(crate) stop: CancellationToken,
}

/// Phase in the life cycle of a node.
#[derive(Debug, Clone)]
pub(crate) enum Phase {
    /// The node is looking for its cluster, or waiting for other nodes to form one.
    Looking,
    /// The node belongs to a cluster, but its current run isn't registered yet.
    Registering,
    /// The node is a working member.
    Ready,
    /// The node has stopped, for this reason.
    Stopped(StopReason),
}

/// Snapshot of a node's hooks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StageView {
    pub(crate) statuses: Vec<StageStatus>,
    /// True if no replica is waiting to be released.
    pub(crate) is_released: bool,
}

/// Reason why a node has stopped.
#[derive(Debug, Clone)]
pub(crate) enum StopReason {
    /// The node was asked to stop.
    Asked,
    /// The node was drained and has left its cluster.
    Left,
    /// The node has failed, never became a member of its cluster, or is no longer part of it.
    Failed(StartError),
}

impl StopReason {
    pub(crate) fn to_start_error(&self) -> StartError {
        match self {
            Self::Asked => StartError::Stopped,
            Self::Left => StartError::Left,
            Self::Failed(error) => error.clone(),
        }
    }
}

/// Counters for metrics.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) proposals: DurationHistogram,
    pub(crate) proposals_failed: AtomicU64,
    pub(crate) forwarded: Mutex<BTreeMap<NodeId, u64>>,
    pub(crate) forward_errors: AtomicU64,
    /// Connections to public ports that were evicted or refused at a limit.
    #[cfg(feature = "http")]
    pub(crate) connections_shed: Arc<AtomicU64>,
    /// Hooks that have passed their deadline, by stage.
    pub(crate) overruns: Mutex<BTreeMap<handoff::Stage, u64>>,
}

impl Counters {
    pub(crate) fn overran(&self, stage: handoff::Stage) {
        *self.overruns.lock().entry(stage).or_default() += 1;
    }
}

impl Shared {
    /// Counts a forwarded request. The first request to a node drops the counts of removed nodes.
    pub(crate) fn note_forwarded(&self, to: &NodeId) {
        let mut forwarded = self.counters.forwarded.lock();
        if !forwarded.contains_key(to) {
            let topology = self.topology();
            forwarded.retain(|node, _| topology.nodes.contains_key(node));
        }
        *forwarded.entry(to.clone()).or_default() += 1;
    }

    /// Starts a task that the stop of the node waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // With a box, tokio's code for tasks is compiled once, and not for each caller.
        self.tracker.spawn(task.boxed());
    }

    /// Ends the leases, and then the node's tasks. In this order, because other nodes lead as soon as the port is closed.
    pub(crate) fn abort(&self) {
        self.leases.support.end();
        self.stop.cancel();
    }

    /// Starts a task that is dropped when the node stops.
    pub(crate) fn spawn_until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.stop.clone().run_until_cancelled_owned(task).map(drop));
    }

    pub(crate) fn now(&self) -> Instant {
        self.settings.clock.now()
    }

    pub(crate) fn transport(&self) -> &Transport {
        self.transport.get().expect("the transport is set before any task starts")
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.borrow())
    }

    pub(crate) fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory.borrow())
    }

    /// Returns the [`Access`] that this node has adopted.
    pub(crate) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.directory.borrow().access)
    }

    /// Returns the network for requests to the public ports of other nodes.
    #[cfg(any(feature = "http-client", feature = "grpc"))]
    pub(crate) fn public_net(&self) -> Arc<dyn crate::net::Net> {
        let net = Arc::clone(&self.settings.net);
        match self.tls.clone() {
            Some(tls) => Arc::new(crate::security::NodeNet { net, tls }),
            None => net,
        }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.identity.borrow().incarnation
    }

    /// Returns the reason why a drained node can't leave yet.
    pub(crate) fn obstacle(&self, node: &NodeId) -> Option<DrainBlocker> {
        // Checked first because it is cheap: this method is called often, and most nodes aren't leaving.
        if self.topology.borrow().node(node).is_none_or(|node| node.stage == MembershipStage::Member) {
            return None;
        }
        let view = self.raft.get()?.view();
        drain_blocker(&view.state, &view.voters, node)
    }

    /// Returns true if the node is a working member.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Ready)
    }

    /// Returns true if this run has an incarnation.
    pub(crate) fn is_registered(&self) -> bool {
        self.identity.borrow().incarnation > Incarnation(0)
    }

    /// Returns the address for connections from other nodes.
    pub(crate) fn node_addr(&self) -> String {
        self.identity.borrow().node_addr.clone()
    }

    /// Returns the address for connections from clients.
    pub(crate) fn public_addr(&self) -> String {
        self.identity.borrow().public_addr.clone()
    }

    /// Returns this node as other nodes see it while a cluster forms.
    pub(crate) fn candidate(&self) -> Candidate {
        Candidate { node: self.node.clone(), store: self.store, node_addr: self.node_addr() }
    }

    /// Returns this node's registration.
    pub(crate) fn registration(&self) -> Registration {
        let replicas_damaged = &self.settings.replicas_damaged;
        Registration {
            node: self.node.clone(),
            store: self.store,
            boot: self.boot,
            // A founder can get writes before it has stored its list of replicas.
            damaged: self.settings.in_memory || replicas_damaged.len() > DAMAGED_REPLICAS_MAX,
            replicas_damaged: replicas_damaged.clone().into_iter().take(DAMAGED_REPLICAS_MAX).collect(),
            node_addr: self.node_addr(),
            public_addr: self.public_addr(),
            zone: self.settings.zone.clone(),
            weight: self.settings.weight,
            role: self.settings.role,
            holds_data: self.settings.holds_data,
            reports_position: self.settings.handler.reports_position(),
            software: self.settings.software.clone(),
            metadata: self.settings.metadata.clone(),
        }
    }

    /// Returns the controller as far as this node knows it: `None` if unknown, `Some(None)` if it is this
    /// node, otherwise its address and id.
    pub(crate) fn controller(&self) -> Option<Option<Target>> {
        let raft = self.raft.get()?;
        let leadership = raft.leadership();
        if leadership.is_me {
            return Some(None);
        }
        let store = leadership.leader?;
        let topology = self.topology();
        let known = topology.node_of_store(store);
        let addr = self.book.addr(store).or_else(|| known.map(|node| node.node_addr.clone()));
        let addr = addr.or_else(|| raft.view().members.get(&store).cloned())?;
        Some(Some(Target { addr, node: known.map(|node| node.id.clone()) }))
    }

    /// Returns the id of the controller, if known.
    pub(crate) fn controller_node(&self) -> Option<NodeId> {
        let leader = self.raft.get()?.leadership().leader?;
        self.topology().node_of_store(leader).map(|node| node.id.clone())
    }

    /// Handles a join request, or forwards it to the controller.
    pub(crate) async fn join(&self, join: Join) -> JoinResponse {
        let response = match self.controller() {
            Some(None) => self.ask_self(|reply| ControllerInput::Join { join: Box::new(join), reply }).await,
            Some(Some(target)) if !join.forwarded => {
                let join = Join { forwarded: true, ..join };
                self.forward(&target, kind::JOIN, message::encode(&join)).await
            }
            _ => return JoinResponse::TryAgain,
        };
        response.unwrap_or(JoinResponse::TryAgain)
    }

    /// Requests a change from the controller, on this node or by forwarding.
    pub(crate) async fn propose(&self, propose: Propose) -> ProposeResponse {
        let response = match self.controller() {
            Some(None) => {
                let request = Box::new(propose.request);
                self.ask_self(|reply| ControllerInput::Propose { request, reply }).await
            }
            Some(Some(target)) if !propose.forwarded => {
                let propose = Propose { forwarded: true, ..propose };
                self.forward(&target, kind::PROPOSE, message::encode(&propose)).await
            }
            _ => return ProposeResponse::NoController,
        };
        response.unwrap_or_else(|error| match error {
            CallError::NotSent { .. } | CallError::Remote { code: message::code::NOT_READY, .. } => {
                ProposeResponse::NoController
            }
            _ => ProposeResponse::Unknown,
        })
    }

    /// Requests a change like [`propose`](Self::propose), and converts the response to a result. Waits for
    /// a short time if there is no controller, because nothing is written during an election. `request` must
    /// be one of the commands that a node may request.
    pub(crate) async fn change(&self, request: Command) -> Result<Applied, ChangeError> {
        let deadline = tokio::time::Instant::now() + CONTROLLER_TIMEOUT;
        loop {
            if self.stop.is_cancelled() {
                return Err(ChangeError::Stopped);
            }
            match self.propose(Propose { request: request.clone(), forwarded: false }).await {
                ProposeResponse::Done(outcome) => return Ok(outcome?),
                ProposeResponse::Unknown => return Err(ChangeError::OutcomeUnknown),
                ProposeResponse::NoController if tokio::time::Instant::now() >= deadline => {
                    return Err(ChangeError::NoController);
                }
                ProposeResponse::NoController => tokio::time::sleep(CONTROLLER_PAUSE).await,
            }
        }
    }

    /// Passes a request to the controller on this node, and waits for the answer.
    async fn ask_self<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> ControllerInput,
    ) -> Result<T, CallError> {
        let (reply, response) = oneshot::channel();
        self.controller_inbox
            .try_send(input(reply))
            .map_err(|_| CallError::NotSent { reason: NotSent::Busy })?;
        let response = tokio::time::timeout(CONTROLLER_TIMEOUT, response).await;
        response.map_err(|_| CallError::TimedOut)?.map_err(|_| CallError::Lost)
    }

    async fn forward<T: DeserializeOwned>(
        &self,
        target: &Target,
        kind: u8,
        body: Bytes,
    ) -> Result<T, CallError> {
        let response = self.ask(target, kind, body, CONTROLLER_TIMEOUT).await;
        // An unsent request is repeated many times, so it isn't counted.
        if matches!(response, Err(CallError::NotSent { .. })) {
            return response;
        }
        if let Some(node) = &target.node {
            self.note_forwarded(node);
        }
        self.counters.forward_errors.fetch_add(u64::from(response.is_err()), Ordering::Relaxed);
        response
    }

    /// Sends a request of the node itself to another node, and decodes the response.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        target: &Target,
        message_kind: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<T, CallError> {
        let call = self.transport().call(target, TrafficClass::Control, message_kind, body, timeout);
        message::decode(&call.await?).map_err(|error| {
            // Only a node with a bug sends a response that can't be decoded.
            tracing::debug!(target: "clusterkit::node", %error, "cannot decode a response; report a bug");
            CallError::Lost
        })
    }

    /// Records the address of a node that has sent a message, if it belongs to the same cluster. A node
    /// without a cluster records all addresses, because any of these nodes may become members of its
    /// cluster.
    pub(crate) fn note_peer(&self, peer: &Identity, cluster: Option<ClusterId>) {
        let own = self.identity.borrow().cluster;
        if (own.is_none() || cluster == own) && !self.is_copied_data_directory(peer) {
            self.book.note(peer.store, &peer.node_addr);
        }
    }

    /// Returns true if an unregistered run uses the data directory of a node that is alive at another
    /// address. It may run on a copy of that directory, and must not get any of the original's Raft
    /// messages. The controller decides which of the two is accepted. Without a controller, the address is
    /// recorded anyway, because nodes that all moved have to find each other first.
    fn is_copied_data_directory(&self, peer: &Identity) -> bool {
        let topology = self.topology();
        let known = topology.node(&peer.node).filter(|known| known.store == peer.store);
        let lives_elsewhere = |known: &Node| {
            known.is_live() && known.node_addr != peer.node_addr && known.incarnation > peer.incarnation
        };
        known.is_some_and(lives_elsewhere) && self.has_controller()
    }

    pub(crate) fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.contacts.lock()
    }

    /// Returns true if this node is in contact with a controller that a majority backs.
    pub(crate) fn has_controller(&self) -> bool {
        self.is_active_controller() || self.is_backed() && !self.is_cut_off()
    }

    /// Returns true if this node's topology can confirm a result: the node has started, has a controller, and doesn't lag.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.is_ready() && self.has_controller() && !self.lags()
    }

    /// Returns true if this node has waited for `dead_after` for a topology that the controller has announced.
    pub(crate) fn lags(&self) -> bool {
        self.contacts().behind_since.is_some_and(|at| self.now().since(at) >= self.patience())
    }

    /// Returns true if a controller that a majority backs has answered a heartbeat recently.
    pub(super) fn is_backed(&self) -> bool {
        self.contacts().backed_at.is_some_and(|at| self.now().since(at) < self.patience())
    }

    /// Returns true if the controller has answered although its topologies haven't arrived for too long, as behind a firewall.
    pub(super) fn is_cut_off(&self) -> bool {
        let contacts = self.contacts();
        contacts.cut_off_at().is_some_and(|at| Some(at) <= contacts.backed_at)
    }

    /// Records a response to a heartbeat. `is_backed` is true if it is from a controller that a majority backs.
    pub(super) fn note_response(&self, is_backed: bool) {
        let (now, mut contacts) = (self.now(), self.contacts());
        // After a pause or a partition, the controller needs time to connect again.
        if contacts.answered_at.is_none_or(|at| now.since(at) >= self.patience()) {
            contacts.unreached_since = None;
        }
        (contacts.answered_at, contacts.is_waiting) = (Some(now), false);
        if is_backed {
            contacts.backed_at = Some(now);
            contacts.unreached_since.get_or_insert(now);
        }
    }

    /// Returns true if this node is the controller and a majority has answered it recently.
    pub(crate) fn is_active_controller(&self) -> bool {
        let Some(raft) = self.raft.get() else { return false };
        let Leadership { is_me, term, .. } = raft.leadership();
        let governs = is_me && self.controller_term.load(Ordering::Relaxed) == term;
        governs && raft.quorum_age().is_some_and(|age| age < self.patience())
    }

    /// Returns the latest version of the topology, if a majority confirms that this node is still the controller.
    pub(crate) async fn version_if_controller(&self) -> Option<TopologyVersion> {
        let raft = self.raft.get()?;
        let is_controller = tokio::time::timeout(self.patience(), raft.barrier()).await == Ok(true);
        is_controller.then(|| raft.view().state.topology.version)
    }

    /// Returns how long from now no other node is made leader of the partitions of a node whose heartbeat
    /// has just arrived. Returns `None` unless this node is the controller.
    ///
    /// Another controller may have been elected after a majority last answered this one. The new controller
    /// counts the silence of each node from then at the earliest, so support is counted from then, too.
    pub(crate) fn support_given(&self) -> Option<Duration> {
        let raft = self.raft.get().filter(|_| self.is_active_controller())?;
        raft.view().state.support_span(self.patience()).checked_sub(raft.quorum_age()?)
    }

    /// Asks the program for the positions of its replicas, once this node has adopted the given versions of
    /// their records; with an older record, it might have another placement. Positions that aren't
    /// available within the time that an election waits are left out.
    pub(crate) async fn positions(&self, asked: Vec<(PartitionId, PartitionVersion)>) -> Positions {
        let incarnation = self.incarnation();
        // The last quarter is for the network, so that one slow hook doesn't make all positions late.
        let patience = self.settings.controller.position_timeout / 4 * 3;
        let asked = asked.into_iter().map(|(partition, version)| async move {
            let position = async {
                self.until_known(partition, version).await;
                self.settings.handler.position(partition).await
            };
            let position = tokio::time::timeout(patience, AssertUnwindSafe(position).catch_unwind());
            Some((partition, position.await.ok()?.ok()?))
        });
        let positions = futures_util::future::join_all(asked).await.into_iter().flatten().collect();
        Positions { incarnation, positions }
    }

    async fn until_known(&self, partition: PartitionId, version: PartitionVersion) {
        let has_version = |topology: &Arc<Topology>| {
            topology.partition(partition).is_some_and(|record| record.version >= version)
        };
        // The sender exists as long as `self`.
        drop(self.adopted.subscribe().wait_for(has_version).await);
    }

    /// Waits until this node has adopted `version` of the partition's record: all writes that start later
    /// respect it, and all earlier writes have finished, or are stored on this node and respect it too.
    pub(crate) async fn adopted(&self, partition: PartitionId, version: PartitionVersion) {
        self.until_known(partition, version).await;
        self.leases.gate(partition).adopted(version).await;
    }

    /// Records when a majority last answered this node, which is the controller.
    pub(crate) fn note_majority(&self) {
        let age = self.raft.get().and_then(RaftGroup::quorum_age).unwrap_or_default();
        let answered_at = Instant::at(self.now().elapsed().saturating_sub(age));
        let mut contacts = self.contacts();
        (contacts.answered_at, contacts.is_waiting) = (Some(answered_at), !age.is_zero());
        contacts.unreached_since = None;
    }

    /// Returns how long this node's heartbeats have been unanswered. Responses don't count once the node is
    /// [cut off](Self::is_cut_off), because it then neither votes nor learns of its leases.
    pub(crate) fn unanswered(&self) -> Duration {
        let contacts = self.contacts();
        let waiting_since = contacts.answered_at.filter(|_| contacts.is_waiting);
        let since = waiting_since.into_iter().chain(contacts.cut_off_at());
        since.min().map_or(Duration::ZERO, |since| self.now().since(since))
    }

    /// Stops this node if the cluster no longer considers its run a member. Anything that it still did
    /// would contradict the topology.
    pub(crate) fn note_run_status(&self, run_status: RunStatus) {
        let reason = match run_status {
            RunStatus::Known => return,
            _ if self.has_left() => return,
            RunStatus::Left => StopReason::Left,
            // The record may be deleted before the node learns that it has left.
            RunStatus::Removed if self.was_drained.load(Ordering::Relaxed) => StopReason::Left,
            RunStatus::Removed => StopReason::Failed(StartError::Removed),
            RunStatus::Replaced => StopReason::Failed(StartError::Replaced),
        };
        self.stop_reason.send_replace(Some(reason));
    }

    /// Returns true if this run is ending because the node was drained.
    pub(crate) fn has_left(&self) -> bool {
        matches!(*self.stop_reason.borrow(), Some(StopReason::Left))
    }

    /// Returns the time without contact after which a node counts as dead.
    pub(super) fn patience(&self) -> Duration {
        self.settings.controller.detector.dead_after
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{SuspendClock, WallTime};
    use crate::testing::{Cluster, PATIENCE, SimDisk};

    #[tokio::test(start_paused = true)]
    async fn an_unsent_request_does_not_count_as_forwarded() {
        let cluster = Cluster::start(1).await;
        let shared = cluster.node(1).shared();
        let target = Target { addr: "nowhere:1".to_owned(), node: Some(shared.node.clone()) };
        let response = shared.forward::<ProposeResponse>(&target, kind::PROPOSE, Bytes::new()).await;
        std::assert_matches!(response, Err(CallError::NotSent { .. }));
        assert_eq!(shared.counters.forwarded.lock().len(), 0);
        assert_eq!(shared.counters.forward_errors.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn counts_of_forwarded_requests_do_not_pile_up_for_removed_nodes() {
        let cluster = Cluster::start(1).await;
        let shared = cluster.node(1).shared();
        let [removed, new] = ["removed", "new"].map(|id| NodeId::new(id).unwrap());
        for node in [&shared.node, &removed, &new] {
            shared.note_forwarded(node);
        }
        assert_eq!(*shared.counters.forwarded.lock(), [(shared.node.clone(), 1), (new, 1)].into());
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_that_the_receiver_is_not_ready_for_has_a_known_outcome() {
        let cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let mut nodes = [1, 2, 3].map(|number| cluster.node(number).shared());
        nodes.sort_by_key(|shared| shared.is_active_controller());
        let [sender, _, controller] = nodes;
        // As if a node without a cluster had taken over the controller's address.
        controller.identity.send_modify(|identity| identity.cluster = None);
        let request = Command::Drain { node: sender.node.clone() };
        let response = sender.propose(Propose { request, forwarded: false }).await;
        assert_eq!(response, ProposeResponse::NoController);
    }

    #[tokio::test(start_paused = true)]
    async fn a_resumed_controller_grants_no_support_before_a_majority_answers() {
        let clock = Arc::new(SuspendClock::new(WallTime(0)));
        let mut cluster = Cluster::new();
        let (net, slept) = (cluster.net().clone(), Arc::clone(&clock));
        cluster
            .launch([1], |builder| {
                let net = Arc::new(net.host("node-1"));
                builder.expect(3).environment(slept.clone(), net, Arc::new(SimDisk::new()))
            })
            .await;
        cluster.launch([2, 3], |builder| builder.expect(3)).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let shared = Arc::clone(cluster.node(1).shared());
        let raft = shared.raft.get().unwrap();
        tokio::time::timeout(PATIENCE, async {
            while shared.support_given().is_none() {
                raft.campaign(raft.leadership().term).await;
                tokio::time::sleep(Duration::from_secs(2)).await; // tidy: the clock is paused
            }
        })
        .await
        .expect("node 1 is elected");
        clock.suspend(Duration::from_secs(60));
        assert_eq!(shared.support_given(), None);
        assert!(!shared.is_active_controller());
        tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
        assert!(shared.support_given().is_some(), "the other nodes still follow it");
    }

    /// Returns a cluster whose controller is the learner node-3. Until a restarted node learns that its demotion is
    /// committed, it may stand for election.
    async fn led_by_a_learner() -> Cluster {
        let mut cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        cluster.kill(3).await;
        cluster.launch([3], |builder| builder.role(crate::RaftRole::Learner)).await;
        // With a shorter log than the others, node-3 would get no votes.
        let status = |number| cluster.node(number).protocol().control_plane();
        let is_level = |number| status(number).log_index_last == status(3).log_index_last;
        until(|| (1..=3).all(|number| status(number).voters.len() == 2 && is_level(number))).await;
        for number in 1..=3 {
            cluster.kill(number).await;
        }
        cluster.net().block("node-1", "node-2");
        cluster.net().block("node-2", "node-1");
        cluster.launch([1, 2], |builder| builder).await;
        cluster.launch([3], |builder| builder.role(crate::RaftRole::Learner)).await;
        until(|| cluster.node(3).shared().is_active_controller()).await;
        cluster
    }

    async fn until(condition: impl Fn() -> bool) {
        let (end, mut ticks) =
            (tokio::time::Instant::now() + PATIENCE, tokio::time::interval(Duration::from_millis(1)));
        while !condition() {
            assert!(ticks.tick().await < end, "the condition was not met in time");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_controller_that_is_elected_again_gives_its_predecessor_the_full_timeout() {
        // The third node wins some of the elections.
        for _ in 0..5 {
            let cluster = Cluster::start(3).await;
            cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
            let mut nodes = [1, 2, 3].map(|number| cluster.node(number).shared());
            nodes.sort_by_key(|node| !node.is_active_controller());
            let [old, new, third] = nodes;
            old.raft.get().unwrap().transfer_leadership(new.store).await.unwrap();
            until(|| new.is_active_controller()).await;
            cluster.net().partition(&[&[old.node.as_str()], &[new.node.as_str(), third.node.as_str()]]);
            let cut_at = tokio::time::Instant::now();
            new.raft.get().unwrap().transfer_leadership(old.store).await.unwrap();
            until(|| new.topology().node(&old.node).is_some_and(|node| node.liveness.is_down())).await;
            assert!(cut_at.elapsed() > new.patience() * 11 / 10, "{:?}", cut_at.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_learner_that_was_elected_hands_over() {
        let cluster = led_by_a_learner().await;
        cluster.net().heal();
        until(|| (1..=2).any(|number| cluster.node(number).shared().is_active_controller())).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_learner_grants_no_support_without_the_only_voter() {
        let cluster = Cluster::start(2).await;
        tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
        let mut nodes = [1, 2].map(|number| cluster.node(number).shared()).into_iter();
        let shared = nodes.find(|node| node.is_active_controller()).unwrap();
        let raft = shared.raft.get().unwrap();
        cluster.net().partition(&[&["node-1"], &["node-2"]]);
        // The change takes effect as soon as it is in the log.
        let demoted = raft.change(clusterkit_core::control::VoterStep::Demote(shared.store));
        tokio::time::timeout(Duration::from_secs(3), demoted).await.ok();
        assert_eq!(raft.voter_set().voters.len(), 1);
        assert_eq!(shared.support_given(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copied_data_directory_does_not_replace_the_original_s_address() {
        let cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let (shared, original) = (cluster.node(1).shared(), cluster.node(2).shared());
        // After an answered heartbeat, node-1 knows that there is a controller.
        tokio::time::sleep(shared.patience()).await; // tidy: the clock is paused
        let own = original.identity.borrow().clone();
        let copy = Identity { incarnation: Incarnation(0), node_addr: "elsewhere:7000".to_owned(), ..own };
        shared.note_peer(&copy, copy.cluster);
        assert_eq!(shared.book.addr(original.store).as_deref(), Some("node-2:7000"));
        let registered = Identity { incarnation: original.incarnation().next(), ..copy };
        shared.note_peer(&registered, registered.cluster);
        assert_eq!(shared.book.addr(original.store).as_deref(), Some("elsewhere:7000"));
    }

    #[tokio::test(start_paused = true)]
    async fn members_record_only_addresses_of_their_own_cluster() {
        let mut cluster = Cluster::start(1).await;
        cluster.launch([2], |builder| builder.seeds(["nowhere:7000"])).await;
        let (member, looking) = (cluster.node(1).shared(), cluster.node(2).shared());
        let own = member.identity.borrow().clone();
        let stranger = |store: u64| Identity { store: StoreId(store), cluster: None, ..own.clone() };
        let check = |shared: &Shared, cluster: Option<ClusterId>, expect: bool| {
            let peer = stranger(7);
            shared.note_peer(&peer, cluster);
            assert_eq!(shared.book.addr(peer.store).is_some(), expect, "{cluster:?}");
        };
        check(member, None, false);
        check(member, Some(ClusterId(1)), false);
        check(member, own.cluster, true);
        check(looking, Some(ClusterId(1)), true);
        let other = stranger(8);
        looking.note_peer(&other, None);
        assert!(looking.book.addr(other.store).is_some());
    }
}
