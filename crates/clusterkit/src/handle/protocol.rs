//! [`Protocol`], for programs that replicate their partitions with a protocol of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::control::{Applied, Command, DrainBlocker, InSyncProposal, Rejected};
use clusterkit_core::handoff::StageStatus;
use clusterkit_core::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid, StoreId};
use clusterkit_core::topology::{ClusterConfig, HealthReason, Node, Partition, Topology};

use super::{ClusterKit, NotAdopted, Route};
use crate::error::{ChangeError, StartError};
use crate::events::{ClusterEvent, EventId, Events};
use crate::messages::{self, Lane, MessageError};
use crate::net::WallTime;
use crate::node::StartWait;
use crate::node::message::kind;
use crate::status::{ControlPlaneStatus, Stats, Status};

/// Low-level state and operations of a node, beyond the methods of [`ClusterKit`]. Returned by
/// [`ClusterKit::protocol`].
///
/// Programs that keep their own storage with [hooks](crate::hooks) and
/// [`Permit::replicate`](crate::Permit::replicate) don't need it. It is meant for programs that implement the
/// replication of their partitions themselves, such as `clusterkit-data`: they choose the in-sync set, hand
/// over leaderships, and report damaged replicas. It also has the details of a node that status pages show.
#[derive(Debug, Clone, Copy)]
pub struct Protocol<'a> {
    pub(super) ck: &'a ClusterKit,
}

// State of the node and of its partitions.
impl Protocol<'_> {
    /// Returns true if the node is a member of its cluster.
    #[must_use]
    pub fn is_ready(self) -> bool {
        self.ck.shared.is_ready()
    }

    /// Returns why a starting node isn't ready yet. Returns `None` once the node serves the partitions that
    /// it leads, and after it has stopped. The node becomes [ready](ClusterKit::ready) shortly before it
    /// serves its partitions.
    #[must_use]
    pub fn start_wait(self) -> Option<StartWait> {
        self.ck.shared.start_wait()
    }

    /// Returns the topology that this node knew before its last stop, if it has been searching for a majority
    /// of the cluster's members for at least 5 seconds. Returns `None` in all other cases. The topology may
    /// be outdated, since no other node has confirmed it.
    #[must_use]
    pub fn last_known_topology(self) -> Option<Arc<Topology>> {
        self.ck.shared.last_known_topology().cloned()
    }

    /// Waits until the node serves the partitions that it leads, or has stopped.
    pub async fn wait_until_serving(self) {
        let mut phase = self.ck.shared.phase.subscribe();
        let mut leases = self.ck.shared.leases_changed.subscribe();
        while self.start_wait().is_some() {
            tokio::select! {
                _ = phase.changed() => {}
                _ = leases.changed() => {}
            }
        }
    }

    /// Stops the node like [`abort`](Self::abort), because the storage of the program has failed.
    /// [`ClusterKit::stopped`] then returns [`StartError::Storage`] with `source`, unless the node had already
    /// failed, left its cluster or stopped. The node doesn't log `source`.
    pub async fn fail(self, source: Arc<dyn Error + Send + Sync>) {
        self.ck.shared.storage_failure.get_or_init(|| StartError::Storage { source });
        self.abort().await;
    }

    /// Stops the node immediately, like a crash, and waits until it has ended. Unlike
    /// [`stop`](ClusterKit::stop), it doesn't wait for the handover of partitions. Once the process has exited too,
    /// the other nodes elect new leaders within a fraction of a second.
    pub async fn abort(self) {
        self.ck.shared.abort();
        // The reason for the stop does not matter here.
        drop(self.ck.stopped().await);
    }

    /// Returns the median of the wall clocks of this node and the voters, or this node's wall clock if that is within a
    /// second of the median. Use it to expire data: a minority of wrong clocks doesn't change it.
    ///
    /// The call doesn't use the network: the node asks the voters while it starts, and then every 10 s. Only voters that
    /// have responded count, and of two clocks the earlier one. Like a wall clock, the time can jump in both directions.
    #[must_use]
    pub fn cluster_time(self) -> WallTime {
        self.ck.shared.cluster_time()
    }

    /// Returns the id of this node's data directory.
    #[must_use]
    pub fn store_id(self) -> StoreId {
        self.ck.shared.store
    }

    /// Returns the incarnation of this run, or 0 before the node has registered.
    #[must_use]
    pub fn incarnation(self) -> Incarnation {
        self.ck.shared.incarnation()
    }

    /// Returns the address at which other nodes reach this node.
    #[must_use]
    pub fn node_addr(self) -> String {
        self.ck.shared.node_addr()
    }

    /// Returns the address at which clients reach this node.
    #[must_use]
    pub fn public_addr(self) -> String {
        self.ck.shared.public_addr()
    }

    /// Subscribes to the events after `last`. Begins with the recorded events; this node keeps the newest
    /// [`EVENTS_KEPT`](crate::EVENTS_KEPT), and doesn't report older ones as lost. `last` can be from another node: if
    /// this node lags behind that node, the subscription omits the events up to `last`.
    #[must_use]
    pub fn events_after(self, last: EventId) -> Events {
        Events::subscribe(&self.ck.shared, Some(last))
    }

    /// Returns the newest `count` events that this node has recorded, oldest first.
    #[must_use]
    pub fn events_recent(self, count: usize) -> Vec<ClusterEvent> {
        self.ck.shared.events.recent(count)
    }

    /// Returns where requests for `partition` must be sent.
    #[must_use]
    pub fn route_partition(self, partition: PartitionId) -> Route {
        let topology = self.ck.topology();
        let Some(record) = topology.partition(partition) else { return Route::NotFormed };
        let epoch = record.epoch;
        match record.leader.as_ref().and_then(|leader| topology.nodes.get(leader)) {
            None => Route::NoLeader { partition },
            Some(leader) if leader.id == self.ck.shared.node => match self.ck.shared.leases.lead(partition) {
                Ok(lease) => Route::Local(lease),
                Err(_) => Route::LeaderNotReady { partition, epoch },
            },
            Some(leader) => Route::Remote { partition, epoch, leader: Arc::clone(leader) },
        }
    }

    /// Returns where requests for `partition` must be sent. Waits up to `patience`, like [`ClusterKit::route_settled`].
    pub async fn route_partition_settled(self, partition: PartitionId, patience: Duration) -> Route {
        self.ck.wait_for_route(patience, || self.route_partition(partition)).await
    }

    /// Waits until this node has adopted `version` of the record of `partition`, and until all
    /// [permits](crate::Permit) of older versions have been dropped, or their [`replicate`](crate::Permit::replicate)
    /// follows this version. Call this before you serve a copy of the
    /// partition to another node, with the [version](crate::hooks::CatchUp::version) that the copy is for.
    ///
    /// # Errors
    ///
    /// [`NotAdopted`] if it takes longer than `patience`, because this node lags behind or a permit is held
    /// for a long time.
    pub async fn wait_until_adopted(
        self,
        partition: PartitionId,
        version: PartitionVersion,
        patience: Duration,
    ) -> Result<(), NotAdopted> {
        let adopted = self.ck.shared.adopted(partition, version);
        tokio::time::timeout(patience, adopted).await.map_err(|_| NotAdopted { partition, version })
    }

    /// Returns the hooks that are in progress on this node, by partition.
    #[must_use]
    pub fn hooks_in_progress(self) -> Vec<StageStatus> {
        self.ck.shared.stages.borrow().statuses.clone()
    }

    /// Returns the record of `partition`, or `None` if there is no such partition.
    #[must_use]
    pub fn partition_info(self, partition: PartitionId) -> Option<Arc<Partition>> {
        self.ck.shared.topology.borrow().partitions.get(partition.index()).cloned()
    }

    /// Returns the nodes that hold `partition`, without its leader.
    #[must_use]
    pub fn followers(self, partition: PartitionId) -> Vec<Arc<Node>> {
        let topology = self.ck.topology();
        let followers = topology.partition(partition).into_iter().flat_map(Partition::followers);
        followers.filter_map(|id| topology.nodes.get(id).cloned()).collect()
    }

    /// Returns true if this node leads `partition` in its newest topology. Don't use this for routing,
    /// because the result may be outdated; use [`route`](ClusterKit::route).
    #[must_use]
    pub fn is_leader(self, partition: PartitionId) -> bool {
        self.partition_info(partition).is_some_and(|record| record.is_led_by(&self.ck.shared.node))
    }

    /// Returns true if this node holds `partition` and does not lead it.
    #[must_use]
    pub fn is_follower(self, partition: PartitionId) -> bool {
        self.holds(partition) && !self.is_leader(partition)
    }

    /// Returns true if this node holds `partition`.
    #[must_use]
    pub fn holds(self, partition: PartitionId) -> bool {
        self.partition_info(partition).is_some_and(|record| record.holds(&self.ck.shared.node))
    }

    /// Returns true if `node` holds the partition of `key`.
    #[must_use]
    pub fn is_responsible(self, node: &NodeId, key: &[u8]) -> bool {
        let topology = self.ck.topology();
        let partition = topology.partition_of(key).and_then(|partition| topology.partition(partition));
        partition.is_some_and(|record| record.holds(node))
    }

    /// Returns all registered nodes, whatever their status.
    #[must_use]
    pub fn nodes_all(self) -> Vec<Arc<Node>> {
        self.ck.topology().nodes.values().cloned().collect()
    }

    /// Returns all partitions, each with the nodes that hold it, the leader first.
    #[must_use]
    pub fn partition_map(self) -> BTreeMap<PartitionId, Vec<NodeId>> {
        let topology = self.ck.topology();
        topology.partitions.iter().map(|record| (record.id, record.holders().cloned().collect())).collect()
    }

    /// Returns how many partitions each node holds and leads, and how balanced the cluster is.
    #[must_use]
    pub fn stats(self) -> Stats {
        Stats::of(&self.ck.topology())
    }

    /// Returns the configuration of the cluster, or `None` before the cluster has formed.
    #[must_use]
    pub fn config(self) -> Option<ClusterConfig> {
        let topology = self.ck.topology();
        let cluster = topology.cluster.as_ref();
        let cluster = cluster.or_else(|| self.ck.shared.last_known_topology()?.cluster.as_ref());
        cluster.map(|cluster| cluster.config.clone())
    }

    /// Replaces the reasons that the program adds to the [health](ClusterKit::health) reported by this node.
    /// Use it for problems that the topology doesn't show, such as a disk that is nearly full.
    pub fn set_health_reasons(self, reasons: Vec<HealthReason>) {
        *self.ck.shared.health_reasons.lock() = reasons;
    }

    /// Returns why a drained node can't leave, if the obstacle won't resolve by itself. Returns `None` if
    /// the drain makes progress, and for nodes that are not being drained.
    #[must_use]
    pub fn drain_obstacle(self, node: &NodeId) -> Option<DrainBlocker> {
        self.ck.shared.obstacle(node)
    }

    /// Returns the state of the control plane, as seen by this node.
    #[must_use]
    pub fn control_plane(self) -> ControlPlaneStatus {
        match self.ck.shared.raft.get() {
            Some(raft) => raft.status(&self.ck.topology()),
            None => ControlPlaneStatus { state: "starting", ..ControlPlaneStatus::default() },
        }
    }

    /// Returns true if this node has recently heard from a controller that a majority of the voters answers.
    /// Otherwise the topology may be outdated, and may list dead nodes as live.
    #[must_use]
    pub fn has_controller(self) -> bool {
        self.ck.shared.has_controller()
    }

    /// Returns the first `count` nodes that hold the partition of `key`, the leader first.
    #[must_use]
    pub fn nodes_for_key(self, key: &[u8], count: usize) -> Vec<Arc<Node>> {
        let mut nodes = self.ck.partition(key).map_or_default(|partition| self.ck.replicas(partition));
        nodes.truncate(count);
        nodes
    }

    /// Returns all information that a status page shows.
    #[must_use]
    pub fn status(self) -> Status {
        let topology = self.ck.topology();
        Status {
            ready: self.is_ready(),
            health: self.ck.health(),
            control_plane: self.control_plane(),
            stats: Stats::of(&topology),
            topology,
        }
    }
}

// Messages, proposals and reports about replicas.
impl Protocol<'_> {
    /// Sends a one-way message to the program on node `to`, without waiting. See
    /// [`messages`](crate::messages).
    ///
    /// `Ok` means that the message is queued. It is lost if the connection fails or the receiver does not
    /// accept it. At most 2,048 messages and requests, with 64 MiB, can be queued per receiver and lane.
    ///
    /// # Errors
    ///
    /// The reason why the message was not sent: [`UnknownNode`](MessageError::UnknownNode),
    /// [`TooLarge`](MessageError::TooLarge) or [`NotSent`](MessageError::NotSent).
    pub fn notify(self, to: &NodeId, lane: Lane, body: Bytes) -> Result<(), MessageError> {
        let target = messages::target(&self.ck.shared, to)?;
        self.ck.shared.transport().notify(&target, lane.class(), kind::NOTICE, body).map_err(MessageError::of)
    }

    /// Returns the record of `partition` for a change, which is rejected if there is no such partition.
    pub(crate) fn record(self, partition: PartitionId) -> Result<Arc<Partition>, Rejected> {
        self.partition_info(partition).ok_or(Rejected::UnknownPartition { partition })
    }

    /// Changes the in-sync set of a partition that this node leads. Use it to remove replicas that fell
    /// behind, and to add replicas that have caught up. `added` has the incarnation in which each new member
    /// caught up. The change applies only if the partition's record is still at `version`.
    ///
    /// # Errors
    ///
    /// See [`ChangeError`]. A rejection also advances the record's version, so that a delayed duplicate of
    /// the proposal cannot succeed later.
    pub async fn propose_in_sync(
        self,
        partition: PartitionId,
        version: PartitionVersion,
        in_sync: BTreeSet<NodeId>,
        added: BTreeMap<NodeId, Incarnation>,
    ) -> Result<Applied, ChangeError> {
        let epoch = self.partition_info(partition).map_or_default(|record| record.epoch);
        let (leader, leader_incarnation) = (self.ck.node_id().clone(), self.incarnation());
        let proposal =
            InSyncProposal { partition, version, epoch, leader, leader_incarnation, in_sync, added };
        self.ck.shared.change(Command::SetInSync(proposal)).await
    }

    /// Hands the leadership of a partition over to the target of its current transfer, which must have all
    /// records up to `log_end`. The node does this automatically when the `seal` hook returns `Ok`; call it
    /// only in programs with their own handover protocol. The change applies only if the partition's record
    /// is still at `version`.
    pub async fn handoff(
        self,
        partition: PartitionId,
        epoch: Epoch,
        version: PartitionVersion,
        log_end: u64,
    ) -> Result<Applied, ChangeError> {
        let from = self.ck.node_id().clone();
        self.ck.shared.change(Command::Handoff { partition, version, epoch, from, log_end }).await
    }

    /// Gives up the leadership of `partition` because this node cannot make progress. Another replica is
    /// elected. This node is not elected again for a while: 2 s at first, longer after each further report.
    ///
    /// The lease ends before the report is sent, and outstanding permits can no longer be confirmed, since
    /// another node may become leader before this node learns of it. The lease becomes valid again only if
    /// the partition's record changes and this node still leads in the same epoch, which means that the
    /// report was rejected or came too late.
    ///
    /// # Errors
    ///
    /// See [`ChangeError`]. The report is also rejected if this node no longer leads the partition, or if no
    /// other replica could lead it; the lease is then valid again as soon as this node knows the next version
    /// of the record. If the report is rejected because the record had already changed, the lease is valid
    /// again as soon as this node knows that record, provided that it still leads. After every other error,
    /// or if the future is dropped, the lease stays invalid until the record changes: call this method again.
    pub async fn report_stalled(self, partition: PartitionId) -> Result<Applied, ChangeError> {
        let record = self.record(partition)?;
        self.resign(partition, record.epoch, record.version).await
    }

    /// Like [`report_stalled`](Self::report_stalled), but gives up the leadership only if `partition` is
    /// still in this `epoch` and its record at this `version`. Meant for programs with their own election
    /// protocol.
    ///
    /// If this node leads the partition in `epoch` according to its own topology, the lease ends first. It
    /// becomes valid again only with a record newer than `version`, so pass a version from the topology.
    ///
    /// # Errors
    ///
    /// The errors of [`report_stalled`](Self::report_stalled). If the record has changed, the request is
    /// rejected and nothing changes.
    pub async fn resign(
        self,
        partition: PartitionId,
        epoch: Epoch,
        version: PartitionVersion,
    ) -> Result<Applied, ChangeError> {
        let record = self.record(partition)?;
        let node = self.ck.node_id().clone();
        if record.is_led_by(&node) && record.epoch == epoch {
            self.ck.shared.leases.gate(partition).give_up(epoch, version);
            self.ck.shared.leases_changed.send_replace(());
        }
        self.ck.shared.change(Command::Resign { partition, version, epoch, node }).await
    }

    /// Reports that this node leads `partition` in `epoch` but makes no progress: writes are not committed,
    /// or a majority of the in-sync set cannot reach this node. The controller then makes another in-sync
    /// replica the leader, if possible. It limits how often it replaces the leader of a partition for this
    /// reason.
    ///
    /// The lease stays valid until this node learns of its successor, which may already lead by then. So programs that rely on
    /// leases should use [`report_stalled`](Self::report_stalled). If the node makes progress again, call
    /// [`report_progress`](Self::report_progress). The report is sent at once and repeated with every
    /// heartbeat until the partition has another epoch or leader. Does nothing if this node does not lead the
    /// partition in `epoch`.
    pub fn report_no_progress(self, partition: PartitionId, epoch: Epoch) {
        self.ck.shared.claims.report_stalled(partition, epoch);
    }

    /// Withdraws [`report_no_progress`](Self::report_no_progress). A report that the controller has already
    /// received remains in effect for another second.
    pub fn report_progress(self, partition: PartitionId) {
        self.ck.shared.claims.withdraw_stalled(partition);
    }

    /// Counts a client request that the program forwarded to node `to`, in the metric
    /// `clusterkit_forwarded_requests_total`.
    pub fn note_forwarded(self, to: &NodeId) {
        self.ck.shared.note_forwarded(to);
    }

    /// Reports that this node's replica of `partition` with this `uid` is damaged and no longer used. The
    /// replica loses the leadership and is replaced by a new one with another uid. The report is sent at once
    /// and repeated with every heartbeat until the topology shows the replacement. Does nothing if the
    /// replica has already been replaced.
    ///
    /// Reports are not stored on disk: after a restart, return the replica from
    /// [`Builder::open_storage`](crate::Builder::open_storage). The lease does not end immediately, but like
    /// that of any replaced leader. So a leader that must not acknowledge further writes has to stop by itself.
    pub fn report_damaged(self, partition: PartitionId, uid: ReplicaUid) {
        self.ck.shared.claims.report_damaged(partition, uid);
    }
}
