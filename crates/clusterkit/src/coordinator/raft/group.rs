//! Interface of the Raft group to the rest of the node: propose commands, watch the state, and find the
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::control::{Command, ControlState, VoterSet, VoterStep};
use clusterkit_core::forming::Candidate;
use clusterkit_core::id::StoreId;
use clusterkit_core::topology::Topology;
use clusterkit_storage::disk::DiskLock;
use clusterkit_wire::versioned::DecodeError;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::AppendError;
use openraft::storage::Snapshot;
use openraft::vote::RaftLeaderId as _;
use openraft::{ChangeMembers, Instant as _, Membership, ReadPolicy, ServerState};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::config::{HEARTBEAT, HEARTBEAT_TIMEOUT, raft_config};
use super::files::RaftFiles;
use super::log_store::LogStore;
use super::log_worker::{LogFailure, LogWorkerHandle};
use super::network::NetworkFactory;
use super::quorum::QuorumAge;
use super::quorum_check::QuorumCheck;
use super::state_machine::StateMachine;
use super::types::{
    AppendResponse, BatchOutcome, BatchTooLarge, CommandBatch, Raft, RaftNode, SnapshotMeta, TypeConfig,
    Vote, VoteMessage, VoteRequest, last_log_id,
};
use crate::error::{ControlPlaneError, StartError};
use crate::node::Shared;
use crate::node::message::{self, kind};
use crate::status::ControlPlaneStatus;

/// Maximum number of entries that a learner may lag behind the leader's log when it is promoted to voter.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// Timeout of a membership change. After that, its outcome is unknown.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for stopping the group, which waits for its disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Handle of the Raft group. Clones share the group.
#[derive(Clone)]
pub(crate) struct RaftGroup {
    /// A trait object, so that the compiler doesn't visit all types of openraft whenever it checks that a future with
    /// a handle of the node is `Send`.
    raft: Arc<dyn std::borrow::Borrow<Raft> + Send + Sync>,
    store: StoreId,
    /// Term for which this node starts an election even though other voters have recently heard from the
    /// leader.
    forced_term: Arc<AtomicU64>,
    /// Last term in which this node has asked another voter to become the leader.
    transfer_term: Arc<AtomicU64>,
    /// The applied state. Only the latest one is kept.
    pub(crate) views: watch::Receiver<Arc<ControlView>>,
    quorum: Arc<QuorumAge>,
    heartbeats: watch::Sender<()>,
    worker: LogWorkerHandle,
    /// Cancelled before the group is shut down.
    stopping: CancellationToken,
}

/// Control state at one log index, with the members of the group at that index.
#[derive(Debug, Clone, Default)]
pub(crate) struct ControlView {
    pub(crate) state: ControlState,
    pub(crate) voters: BTreeSet<StoreId>,
    /// Address of each member, from the group's membership entries.
    pub(crate) members: BTreeMap<StoreId, String>,
}

impl ControlView {
    pub(super) fn new(state: ControlState, membership: &Membership<u64, RaftNode>) -> Self {
        Self {
            state,
            voters: membership.voter_ids().map(StoreId).collect(),
            members: membership.nodes().map(|(store, node)| (StoreId(*store), node.addr.clone())).collect(),
        }
    }
}

/// Current leader of the group, as known by this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    pub(crate) leader: Option<StoreId>,
    pub(crate) is_me: bool,
}

impl RaftGroup {
    /// Starts the group from its files, in the role that they contain: voter, learner, or not a member yet.
    /// `lock` is the lock of the data directory.
    pub(crate) async fn start(
        shared: &Shared,
        cluster_name: &str,
        files: RaftFiles,
        lock: Arc<DiskLock>,
    ) -> Result<Self, StartError> {
        let snapshot_path = files.snapshot_path();
        let (worker, recovered) = files.into_worker(Some(lock));
        let worker = LogWorkerHandle::start(worker, &shared.settings.io);
        let worker = worker.map_err(|source| ControlPlaneError::Thread { source })?;
        let (sender, views) = watch::channel(Arc::new(ControlView::default()));
        let config = Arc::new(raft_config(cluster_name).validate().expect("valid configuration constants"));
        let forced_term = Arc::new(AtomicU64::new(0));
        let quorum_check = Arc::new(QuorumCheck::default());
        let heartbeats = watch::Sender::new(());
        let network = NetworkFactory {
            transport: shared.transport().clone(),
            book: shared.book.clone(),
            forced_term: Arc::clone(&forced_term),
            quorum_check: Arc::clone(&quorum_check),
            heartbeats: heartbeats.clone(),
        };
        let quorum = Arc::new(QuorumAge::new(Arc::clone(&shared.settings.clock)));
        let starting = async {
            let (snapshot, events) = (recovered.snapshot.as_deref(), Arc::clone(&shared.events));
            let machine = StateMachine::open(worker.clone(), snapshot, sender, events)
                .map_err(|error| error.in_file(&snapshot_path))?;
            let log = LogStore::new(worker.clone(), recovered);
            let raft = Raft::new(shared.store.0, config, network, log, machine).await;
            raft.map_err(|error| {
                let fatal = error.into_fatal().expect("valid configuration constants");
                StartError::from(failure_of(&worker.failure, fatal))
            })
        };
        let started = starting.await;
        if started.is_err() {
            worker.end().await;
        }
        let raft = started?;
        quorum_check.listen(raft.metrics());
        let raft = Arc::new(raft);
        Ok(Self {
            raft,
            store: shared.store,
            forced_term,
            transfer_term: Arc::default(),
            views,
            quorum,
            heartbeats,
            worker,
            stopping: CancellationToken::new(),
        })
    }

    fn raft(&self) -> &Raft {
        (*self.raft).borrow()
    }

    /// Returns true if the log has never had an entry, so that all entries from now on are new events.
    pub(crate) async fn is_pristine(&self) -> bool {
        self.raft().is_initialized().await.is_ok_and(|initialized| !initialized)
    }

    /// Initializes a new group with these voters. Every founder may do it with the same voters; they will
    /// elect one leader. Does nothing if the log isn't empty.
    pub(crate) async fn initialize(&self, voters: &[Candidate]) -> Result<(), ProposeError> {
        if self.raft().is_initialized().await? {
            return Ok(());
        }
        let members = voters.iter().map(|voter| {
            (voter.store.0, RaftNode { node: voter.node.to_string(), addr: voter.node_addr.clone() })
        });
        match self.raft().initialize(members.collect::<BTreeMap<_, _>>()).await {
            Ok(()) | Err(RaftError::APIError(_)) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(fatal.into()),
        }
    }

    /// Writes `commands` as one log entry, and waits until it is applied on this node.
    pub(crate) async fn propose(&self, commands: &[Command]) -> ProposeResult {
        Ok(self.raft().client_write(CommandBatch::new(commands)?).await?.data)
    }

    /// Waits until this node, as the leader, has applied all entries that were committed before the call.
    /// Returns false if it isn't the leader.
    pub(crate) async fn barrier(&self) -> bool {
        self.raft().ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok()
    }

    /// Returns the latest applied state.
    pub(crate) fn view(&self) -> Arc<ControlView> {
        Arc::clone(&self.views.borrow())
    }

    /// Returns the current leader.
    pub(crate) fn leadership(&self) -> Leadership {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let is_me = metrics.state == ServerState::Leader;
        let leader = metrics.current_leader.map(StoreId);
        Leadership { term: metrics.vote.leader_id.term, leader, is_me }
    }

    /// Waits until the leadership differs from `known`. Returns false if the group has stopped.
    pub(crate) async fn leadership_changed(&self, known: Leadership) -> bool {
        let mut metrics = self.raft().server_metrics();
        while self.leadership() == known {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Waits until the group fails permanently, because of a broken disk or an internal panic.
    pub(crate) async fn failed(&self) -> ControlPlaneError {
        // The metrics that contain the reason change with every message and would wake this task each
        // time. So wait for the server metrics, which change less often and end with the group, too.
        let (state, mut server_metrics) = (self.raft().metrics(), self.raft().server_metrics());
        loop {
            let has_ended = server_metrics.changed().await.is_err();
            if let Err(fatal) = &state.borrow_watched().running_state {
                return failure_of(&self.worker.failure, fatal.clone());
            }
            if has_ended {
                return ControlPlaneError::Ended;
            }
        }
    }

    /// Handles a Raft message of another member.
    pub(crate) async fn handle(&self, message_kind: u8, body: &[u8]) -> Result<Bytes, RaftMessageError> {
        tokio::select! {
            biased;
            // Openraft logs errors for a message that it can't answer, even during a planned stop.
            () = self.stopping.cancelled() => Err(RaftMessageError::Stopping),
            response = self.dispatch(message_kind, body) => response,
        }
    }

    async fn dispatch(&self, message_kind: u8, body: &[u8]) -> Result<Bytes, RaftMessageError> {
        Ok(match message_kind {
            kind::RAFT_APPEND => message::encode(&self.append(body).await?),
            kind::RAFT_VOTE => message::encode(&self.raft().vote(self.vote_request(body).await?).await?),
            kind::RAFT_PRE_VOTE => {
                message::encode(&self.raft().pre_vote(self.vote_request(body).await?).await?)
            }
            kind::RAFT_SNAPSHOT => {
                let (vote, meta, snapshot): (Vote, SnapshotMeta, Bytes) = self.decode(body)?;
                let snapshot = Snapshot { meta, snapshot };
                let response = self.raft().install_full_snapshot(vote, snapshot).await;
                message::encode(&response.map_err(RaftError::from)?)
            }
            kind::RAFT_TRANSFER => {
                let response = self.raft().handle_transfer_leader(self.decode(body)?).await;
                message::encode(&response.map_err(RaftError::from)?)
            }
            other => return Err(RaftMessageError::Kind(other)),
        })
    }

    async fn append(&self, body: &[u8]) -> Result<AppendResponse, RaftMessageError> {
        let request = self.decode(body)?;
        let last = last_log_id(&request);
        let result = self.raft().append_entries(request).await?;
        self.heartbeats.send_replace(());
        Ok(match result {
            // Heartbeats don't wait for the disk. A controller that can't commit must not appear healthy.
            Ok(_) if self.worker.hangs() => return Err(RaftMessageError::DiskHangs),
            Ok(stored) if stored == last => AppendResponse::Success,
            Ok(stored) => AppendResponse::PartialSuccess(stored),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        })
    }

    /// Decodes the request for a vote. Openraft ignores a lease only if the request names the leader that holds it.
    async fn vote_request(&self, body: &[u8]) -> Result<VoteRequest, RaftMessageError> {
        let VoteMessage { vote, last_log_id, overrides_lease } = self.decode(body)?;
        let mut request = VoteRequest::new(vote, last_log_id);
        if overrides_lease {
            request.leadership_transfer_from = Some(self.current_vote().await?);
        }
        Ok(request)
    }

    /// Returns this node's vote. The metrics still show the previous vote while a new one is being synced.
    async fn current_vote(&self) -> Result<Vote, RaftError<TypeConfig>> {
        Ok(self.raft().with_raft_state(|state| *state.vote_ref()).await?)
    }

    /// Decodes a message. Fails if it is addressed to another data directory.
    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, RaftMessageError> {
        let (store, message): (StoreId, T) = message::decode(body)?;
        if store == self.store { Ok(message) } else { Err(RaftMessageError::OtherStore(store)) }
    }

    /// Returns the members of the group, as seen by its leader.
    pub(crate) fn voter_set(&self) -> VoterSet {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let last = metrics.last_log_index.unwrap_or(0);
        let progress = metrics
            .replication
            .iter()
            .flatten()
            .filter_map(|(store, stored)| Some((StoreId(*store), (*stored)?)));
        let caught_up = progress.clone().filter(|(_, stored)| stored.index + CAUGHT_UP_ENTRIES >= last);
        let in_term = progress.filter(|(_, stored)| stored.leader_id.term == metrics.current_term);
        let silent = metrics.heartbeat.iter().flatten().filter(|(store, answered)| {
            **store != self.store.0
                && answered.is_none_or(|sent| sent.elapsed() > HEARTBEAT + HEARTBEAT_TIMEOUT)
        });
        VoterSet {
            voters: membership.voter_ids().map(StoreId).collect(),
            learners: membership.non_write_voter_ids().map(StoreId).collect(),
            caught_up: caught_up.map(|(store, _)| store).collect(),
            stored_in_term: in_term.map(|(store, stored)| (store, stored.index)).collect(),
            silent: silent.map(|(store, _)| StoreId(*store)).collect(),
        }
    }

    /// Returns true if a change of the voters is incomplete. Until it is completed, every decision needs a
    /// majority of both the old and the new voters. Only logs of earlier builds have such changes: a change by one
    /// voter now takes a single entry.
    pub(crate) fn is_changing(&self) -> bool {
        self.raft().metrics().borrow_watched().membership_config.membership().get_joint_config().len() > 1
    }

    /// Completes a change of the voters that was interrupted by a change of the leader or a lost
    /// connection.
    pub(crate) async fn end_change(&self) -> Result<(), ProposeError> {
        let config = Arc::clone(&self.raft().metrics().borrow_watched().membership_config);
        let voters = config.membership().get_joint_config().last().cloned().unwrap_or_default();
        in_time(self.raft().change_membership(ChangeMembers::ReplaceAllVoters(voters), true)).await
    }

    /// Carries out one step of a membership change.
    pub(crate) async fn change(&self, step: VoterStep) -> Result<(), ProposeError> {
        let (members, retain): (ChangeMembers<u64, RaftNode>, bool) = match step {
            VoterStep::AddLearner(store) => {
                let node = self.view().state.topology.node_of_store(store).map(RaftNode::from);
                return in_time(self.raft().add_learner(store.0, node.unwrap_or_default(), false)).await;
            }
            VoterStep::Promote(store) => (ChangeMembers::AddVoterIds([store.0].into()), true),
            VoterStep::Demote(store) => (ChangeMembers::RemoveVoters([store.0].into()), true),
            VoterStep::Remove(store) if self.voter_set().voters.contains(&store) => {
                (ChangeMembers::RemoveVoters([store.0].into()), false)
            }
            VoterStep::Remove(store) => (ChangeMembers::RemoveNodes([store.0].into()), false),
        };
        in_time(self.raft().change_membership(members, retain)).await
    }

    /// Returns the voter that should lead after this node; see [`VoterSet::successor`].
    pub(crate) fn successor(&self, stays: impl Fn(StoreId) -> bool) -> Option<StoreId> {
        self.voter_set().successor(self.store, stays)
    }

    /// Returns true if this node is the leader, and can't commit because its own disk hangs.
    pub(crate) fn is_blocked_by_disk(&self) -> bool {
        self.worker.hangs() && self.leadership().is_me && !self.voter_set().can_commit_without(self.store)
    }

    /// Returns true if this node is the leader or a candidate.
    pub(crate) async fn votes_for_itself(&self) -> bool {
        self.current_vote().await.is_ok_and(|vote| *vote.leader_id.node_id() == self.store.0)
    }

    /// Asks another voter to become the leader. Returns before the voter has done so. If it doesn't within an election
    /// timeout, this node stands for election again. Only the first call in a term has an effect, because two successors
    /// would split the vote.
    pub(crate) async fn transfer_leadership(&self, to: StoreId) -> Result<(), ProposeError> {
        let term = self.leadership().term;
        if self.transfer_term.fetch_max(term, Ordering::Relaxed) < term {
            self.raft().trigger().transfer_leader(to.0).await?;
        }
        Ok(())
    }

    /// Starts an election for the term after `term`, whose leader is known to be dead. Tells the other
    /// voters that they don't have to wait for the end of the leader's lease. That is safe because nothing
    /// in this program reads under this lease. Does nothing if this node is in a later term.
    pub(crate) async fn campaign(&self, term: u64) {
        // A second election would make the votes of the first one useless.
        if !self.current_vote().await.is_ok_and(|vote| vote.leader_id.term == term) {
            return;
        }
        self.forced_term.store(term + 1, Ordering::Relaxed);
        if let Err(error) = self.raft().trigger().elect(false).await {
            tracing::warn!(target: "clusterkit::raft", %error, "cannot start an election; unless this node was asked to stop, see the log and restart it");
        }
    }

    /// Returns a watch that changes with each message from the leader, and with each heartbeat if this node is the
    /// leader. Other periodic messages are sent at the same time, so that the node wakes up only once.
    pub(crate) fn heartbeats(&self) -> watch::Receiver<()> {
        self.heartbeats.subscribe()
    }

    /// Returns the status for status pages and metrics. `topology` has the names of the members.
    pub(crate) fn status(&self, topology: &Topology) -> ControlPlaneStatus {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let data = self.raft().data_metrics();
        let log_term_last = data.borrow_watched().last_log.map_or(0, |log_id| log_id.leader_id.term);
        let membership = metrics.membership_config.membership();
        let name = |store| topology.node_of_store(StoreId(store)).map(|node| node.id.clone());
        // A removed node still counts until it has lost its vote. If another store has its id, the name would mislead.
        let removed =
            |store| membership.get_node(&store)?.node.parse().ok().filter(|id| topology.node(id).is_none());
        ControlPlaneStatus {
            state: server_state(metrics.state),
            term: metrics.current_term,
            controller: metrics.current_leader.and_then(name),
            controller_store: metrics.current_leader.map(StoreId),
            voters: membership
                .voter_ids()
                .filter_map(|store| name(store).or_else(|| removed(store)))
                .collect(),
            learners: membership.non_write_voter_ids().filter_map(name).collect(),
            log_index_last: metrics.last_log_index.unwrap_or(0),
            log_term_last,
            index_committed: metrics.local_committed.map_or(0, |log_id| log_id.index),
            index_applied: metrics.last_applied.map_or(0, |log_id| log_id.index),
        }
    }

    /// Returns the age of the leadership's last confirmation: how long ago the oldest message was sent that
    /// a majority of the voters has answered since. Only meaningful on the leader.
    ///
    /// The voters are those of the latest membership entry, applied or not, because nothing is decided
    /// without them once it is written. The time that the machine was suspended counts, because the other
    /// nodes continued.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        // A learner can be the leader, and then needs even a single voter.
        if metrics.membership_config.membership().voter_ids().eq([metrics.id]) {
            return Some(Duration::ZERO);
        }
        self.quorum.of(*metrics.last_quorum_acked?)
    }

    /// Stops the group. Everything that was promised stays on disk. Returns even if the disk hangs; the
    /// group then only waits for the disk.
    pub(crate) async fn shutdown(&self) {
        self.stopping.cancel();
        match timeout(STOP_TIMEOUT, self.raft().try_shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(target: "clusterkit::raft", %error, "error while stopping the Raft group; the node stops anyway; see the log for the cause");
            }
            Err(_) => {
                tracing::warn!(target: "clusterkit::raft", "the Raft group did not stop in time; the node stops anyway; check the disk");
            }
        }
    }

    /// Waits until all writes of this group are complete. Gives up if the disk hangs; the files stay locked
    /// until it responds.
    pub(crate) async fn close_files(&self) {
        self.worker.end().await;
    }
}

/// Waits for the end of a membership change.
async fn in_time<T>(
    change: impl Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
) -> Result<(), ProposeError> {
    timeout(MEMBERSHIP_TIMEOUT, change).await.map_err(|_| ProposeError::OutcomeUnknown)??;
    Ok(())
}

fn server_state(state: ServerState) -> &'static str {
    match state {
        ServerState::Leader => "leader",
        ServerState::Follower => "follower",
        ServerState::Candidate => "candidate",
        ServerState::Learner => "learner",
        ServerState::Shutdown => "shutdown",
    }
}

/// Returns the reason why the group has stopped: an error of its files if there is one, otherwise the error
/// of openraft.
fn failure_of(log: &LogFailure, fatal: Fatal<TypeConfig>) -> ControlPlaneError {
    match (log.get().cloned(), fatal) {
        (Some(source), _) => ControlPlaneError::Log { source },
        (None, Fatal::Stopped) => ControlPlaneError::Ended,
        (None, fatal) => ControlPlaneError::Group { source: Box::new(fatal) },
    }
}

/// Results of the proposed commands, in the same order.
pub(crate) type ProposeResult = Result<BatchOutcome, ProposeError>;

/// Reason why a proposal was not applied, as far as known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposeError {
    /// The group has failed or was stopped. Nothing more can be written on this node.
    #[error(
        "the control plane of this node has stopped: {0}; unless the node was asked to stop, see the log and restart it"
    )]
    Stopped(String),
    /// This node is not the leader. Nothing was written.
    #[error("this node is no longer the controller; the next controller takes over, so no action is needed")]
    NotController,
    /// The leadership changed, or the timeout expired, before the entry was committed. It may still be
    /// committed.
    #[error(
        "the outcome is unknown, because the controller changed or the request timed out; if this repeats, check the network and the disks of the voters"
    )]
    OutcomeUnknown,
    /// The membership can't be changed now, for example because another change is in progress.
    #[error(
        "cannot change the members of the control plane: {0}; if this repeats, check that the voters are reachable"
    )]
    Membership(String),
    /// The commands don't fit into one log entry. Nothing was written; propose fewer commands at once.
    #[error(transparent)]
    TooLarge(#[from] BatchTooLarge),
}

impl From<Fatal<TypeConfig>> for ProposeError {
    fn from(fatal: Fatal<TypeConfig>) -> Self {
        Self::Stopped(fatal.to_string())
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for ProposeError {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::Fatal(fatal) => fatal.into(),
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Self::NotController,
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                Self::Membership(error.to_string())
            }
            RaftError::APIError(_) => Self::OutcomeUnknown,
        }
    }
}

/// Reason why a Raft message was not processed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftMessageError {
    /// The body can't be decoded.
    #[error("cannot decode the Raft message; check that all nodes run compatible versions")]
    Decode(#[from] DecodeError),
    /// An earlier entry has been waiting too long for the disk.
    #[error("the disk of this node does not respond; check the disk")]
    DiskHangs,
    /// The kind of the message is unknown.
    #[error("unknown Raft message kind {0}; check that all nodes run compatible versions")]
    Kind(u8),
    /// The message is addressed to another data directory, which was or is at this address.
    #[error("the message is addressed to store {0}, not to this node; if this lasts, check --data-dir")]
    OtherStore(StoreId),
    /// The group is being shut down. The message may have been processed.
    #[error("this node is stopping, so the message gets no response; no action is needed")]
    Stopping,
    /// The group has failed.
    #[error(
        "the Raft group has stopped, so the message is dropped; unless this node was asked to stop, see its log for the cause, and restart it"
    )]
    Stopped(#[from] RaftError<TypeConfig>),
}

#[cfg(all(test, feature = "http", feature = "testing"))]
mod tests {
    use clusterkit_core::control::{InvalidReason, Registration, Rejected};
    use clusterkit_core::limits::ENTRY_BYTES_MAX;
    use clusterkit_wire::limits::FRAME_BYTES_MAX_CONTROL;

    use super::*;
    use crate::testing::{Cluster, PATIENCE};

    const MIB: usize = 1024 * 1024;

    fn group(cluster: &Cluster, number: u32) -> &RaftGroup {
        cluster.node(number).shared().raft.get().expect("the node is ready")
    }

    fn status(cluster: &Cluster, number: u32) -> ControlPlaneStatus {
        cluster.node(number).protocol().control_plane()
    }

    fn controller(cluster: &Cluster) -> u32 {
        let leads = |number: &u32| group(cluster, *number).leadership().is_me;
        cluster.running().into_iter().find(leads).expect("the group has a leader")
    }

    /// Returns a command of at least this size. It is written to the log, but refused when it is applied.
    fn large(cluster: &Cluster, bytes: usize) -> Command {
        let registration = cluster.node(1).shared().registration();
        let metadata = BTreeMap::from([("key".to_owned(), "x".repeat(bytes))]);
        Command::RegisterNode { registration: Registration { metadata, ..registration }, replace: false }
    }

    async fn propose_large(cluster: &Cluster, number: u32, bytes: usize) {
        let outcomes = group(cluster, number).propose(&[large(cluster, bytes)]).await;
        let refused = Rejected::Invalid { reason: InvalidReason::Metadata };
        assert_eq!(outcomes, Ok(vec![Err(refused)]));
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_commands_are_refused_and_not_written() {
        let cluster = Cluster::start(1).await;
        let before = status(&cluster, 1).log_index_last;
        let outcome = group(&cluster, 1).propose(&[large(&cluster, ENTRY_BYTES_MAX)]).await;
        assert!(matches!(outcome, Err(ProposeError::TooLarge(_))), "{outcome:?}");
        assert_eq!(status(&cluster, 1).log_index_last, before);
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_during_a_planned_stop_does_not_fail_in_openraft() {
        let cluster = Cluster::start(1).await;
        let raft = group(&cluster, 1);
        let vote = raft.current_vote().await.expect("the group runs");
        let body =
            message::encode(&(raft.store, VoteMessage { vote, last_log_id: None, overrides_lease: false }));
        raft.handle(kind::RAFT_PRE_VOTE, &body).await.expect("a valid message");
        raft.shutdown().await;
        let outcome = raft.handle(kind::RAFT_PRE_VOTE, &body).await;
        assert!(matches!(outcome, Err(RaftMessageError::Stopping)), "{outcome:?}");
    }

    /// The log may have lost entries that a follower has, so new entries must not have the same ids.
    #[tokio::test(start_paused = true)]
    async fn a_leader_starts_a_new_term_after_a_power_failure() {
        let mut cluster = Cluster::start(1).await;
        let before = group(&cluster, 1).leadership();
        cluster.crash(1, 1).await;
        cluster.launch([1], |builder| builder).await;
        cluster.ready(1).await.expect("node 1 is ready");
        let after = group(&cluster, 1).leadership();
        assert!(before.is_me && after.is_me && after.term > before.term, "{before:?} {after:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_voter_is_no_successor_after_a_failed_transfer() {
        let cluster = Cluster::start(3).await;
        let leader = controller(&cluster);
        let (silent, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let [raft, silent_raft, other_raft] = [leader, silent, other].map(|number| group(&cluster, number));
        let hosts = [leader, silent, other].map(|number| format!("node-{number}"));
        cluster.net().partition(&[&[&hosts[1]], &[&hosts[0], &hosts[2]]]);
        let term = raft.leadership().term;
        raft.transfer_leadership(silent_raft.store).await.unwrap();
        raft.transfer_leadership(other_raft.store).await.unwrap();
        tokio::time::sleep(HEARTBEAT).await; // tidy: the clock is paused
        assert_eq!(other_raft.leadership().term, term, "the second transfer has no effect");
        tokio::time::sleep(Duration::from_secs(5)).await; // tidy: the clock is paused
        let raft = group(&cluster, controller(&cluster));
        assert!(raft.leadership().term > term);
        assert_eq!(raft.successor(|store| store == silent_raft.store), None);
        assert!(raft.successor(|_| true).is_some());
    }

    /// The missed entries don't fit into one frame, and the network is slow.
    #[tokio::test(start_paused = true)]
    async fn a_voter_that_missed_many_large_entries_catches_up() {
        let cluster = Cluster::start(3).await;
        let leader = controller(&cluster);
        let late = (1..=3).find(|number| *number != leader).expect("three nodes run");
        let (leader_host, late_host) = (format!("node-{leader}"), format!("node-{late}"));
        cluster.net().block(&leader_host, &late_host);
        for _ in 0..=FRAME_BYTES_MAX_CONTROL / MIB {
            propose_large(&cluster, leader, MIB).await;
        }
        propose_large(&cluster, leader, ENTRY_BYTES_MAX - MIB).await;
        let written = status(&cluster, leader).log_index_last;
        cluster.net().unblock(&leader_host, &late_host);
        cluster.net().delay(&leader_host, &late_host, Duration::from_millis(20));
        let caught_up = async {
            while status(&cluster, late).index_applied < written {
                tokio::time::sleep(Duration::from_millis(50)).await; // tidy: the clock is paused
            }
        };
        timeout(PATIENCE, caught_up).await.expect("the voter catches up in time");
    }
}
