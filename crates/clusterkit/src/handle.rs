//! [`ClusterKit`], the handle of a running node.

mod protocol;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::control::{Command, Rejected};
use clusterkit_core::id::{Epoch, NodeId, PartitionId, PartitionVersion};
use clusterkit_core::topology::{Health, HealthReason, Node, Partition, Topology};
use tokio::sync::watch;

use crate::builder::Builder;
use crate::changes::Admin;
use crate::coordinator::raft::RaftGroup;
use crate::error::{ChangeError, StartError};
use crate::events::Events;
use crate::lease::{Lease, LeaseLost};
use crate::messages::{self, Lane, MessageError};
use crate::node::message::kind;
use crate::node::{Phase, Shared, StartWait, StopReason};
use crate::serving::ServerGuard;

pub use self::protocol::Protocol;

/// How long [`ClusterKit::leave`] waits until the node is drained.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Handle of a running node. Clones refer to the same node.
///
/// Dropping the last handle stops the node abruptly, like a crash: no acknowledged change is lost, but the
/// other nodes have to detect the failure. Prefer [`stop`](Self::stop) or [`leave`](Self::leave).
#[derive(Clone)]
pub struct ClusterKit {
    shared: Arc<Shared>,
    /// `None` in handles that the node passes to the program's own handlers.
    _abrupt_stop: Option<Arc<AbortOnDrop>>,
}

struct AbortOnDrop(Arc<Shared>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl fmt::Debug for ClusterKit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterKit").field("node", &self.shared.node).finish_non_exhaustive()
    }
}

// Start and stop.
impl ClusterKit {
    /// Creates a [`Builder`] for a node. `node_id` must be unique in the cluster. `public_addr` is the
    /// address (`host:port`) at which clients reach the program that embeds the node.
    pub fn builder(node_id: &str, public_addr: &str) -> Builder {
        Builder::new(node_id, public_addr)
    }

    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let guard = AbortOnDrop(Arc::clone(&shared));
        Self { shared, _abrupt_stop: Some(Arc::new(guard)) }
    }

    /// Creates a handle for the program's handlers. Dropping it does not stop the node, and keeping it does
    /// not keep the node running.
    pub(crate) fn for_handler(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), _abrupt_stop: None }
    }

    /// Waits until the node is a member of its cluster.
    ///
    /// # Errors
    ///
    /// The reason why the node could not become a member. The node has stopped.
    pub async fn ready(&self) -> Result<(), StartError> {
        let mut phase = self.shared.phase.subscribe();
        let settled = phase.wait_for(|phase| matches!(phase, Phase::Ready | Phase::Stopped(_))).await;
        match settled.as_deref() {
            Ok(Phase::Ready) => Ok(()),
            Ok(Phase::Stopped(reason)) => Err(reason.to_start_error()),
            _ => Err(StartError::Stopped),
        }
    }

    /// Waits until the node has stopped. Returns `Ok` if the node was asked to stop, or if it was drained and
    /// has left the cluster, no matter which node requested the drain. The program should then end its own
    /// work on this node.
    ///
    /// # Errors
    ///
    /// The failure that stopped the node, such as a broken disk.
    pub async fn stopped(&self) -> Result<(), StartError> {
        match self.end().await {
            StopReason::Asked | StopReason::Left => Ok(()),
            reason => Err(reason.to_start_error()),
        }
    }

    async fn end(&self) -> StopReason {
        let mut phase = self.shared.phase.subscribe();
        let ended = phase.wait_for(|phase| matches!(phase, Phase::Stopped(_))).await;
        match ended.as_deref() {
            Ok(Phase::Stopped(reason)) => reason.clone(),
            // Unreachable: this handle keeps the sender alive.
            _ => StopReason::Asked,
        }
    }

    /// Stops the node in an orderly way. It remains a member of the cluster, which continues without it.
    ///
    /// The node first hands over the partitions that other nodes can lead, then waits for the servers of the
    /// program (see [`register_server`](Self::register_server)). Requests to this node are still served
    /// during that time.
    ///
    /// When this method returns, the data directory is free and no hook is running, so the node can be
    /// started again in the same process. If a disk or a hook hangs, the method still returns, up to half a
    /// minute later with the default deadlines of hooks. The data directory then stays locked until the
    /// hanging operation ends.
    pub async fn stop(&self) {
        self.shared.asked_to_stop.cancel();
        // The reason for the stop does not matter here.
        drop(self.stopped().await);
    }

    /// Registers a server of the program, such as an HTTP listener. An orderly [`stop`](Self::stop) waits
    /// until the returned guard is dropped, at most for 10 minutes.
    ///
    /// ```no_run
    /// # async fn example(node: clusterkit::ClusterKit, close: tokio_util::sync::CancellationToken) {
    /// # async fn serve(_: &tokio_util::sync::CancellationToken) {}
    /// let serving = node.register_server();
    /// tokio::join!(serve(&close), async {
    ///     serving.stopping().await;
    ///     // Give load balancers time to notice that the node is no longer ready.
    ///     close.cancel();
    /// });
    /// drop(serving);
    /// # }
    /// ```
    #[must_use]
    pub fn register_server(&self) -> ServerGuard {
        let Shared { closing, stop, ports, .. } = &*self.shared;
        ServerGuard { closing: closing.clone(), stop: stop.clone(), _port: ports.token() }
    }

    /// Moves everything that this node holds to other nodes, leaves the cluster, and stops. Also succeeds if
    /// the node is already being drained.
    ///
    /// # Errors
    ///
    /// [`ChangeError::UnderWay`] if the node has not left after [`LEAVE_TIMEOUT`]; the drain continues. After
    /// every error except [`ChangeError::Stopped`], the node is still running. To drain a stopped node, call
    /// [`Admin::drain`] on another node.
    pub async fn leave(&self) -> Result<(), ChangeError> {
        let ordered = self.shared.change(Command::Drain { node: self.node_id().clone() }).await;
        if let Some(error) = ordered.err().filter(|error| !self.has_left(error)) {
            return Err(error);
        }
        match tokio::time::timeout(LEAVE_TIMEOUT, self.end()).await {
            Ok(StopReason::Left) => Ok(()),
            Ok(_) => Err(ChangeError::Stopped),
            Err(_) => Err(ChangeError::UnderWay { seconds: LEAVE_TIMEOUT.as_secs() }),
        }
    }

    /// Returns true if the drain was rejected because the node has already left, for example after a drain
    /// that another node requested.
    fn has_left(&self, refused: &ChangeError) -> bool {
        let unknown = Rejected::UnknownNode { node: self.node_id().clone() };
        *refused == ChangeError::Rejected(unknown) || self.shared.has_left()
    }
}

// State of the cluster.
impl ClusterKit {
    /// Returns the id of this node.
    #[must_use]
    pub fn node_id(&self) -> &NodeId {
        &self.shared.node
    }

    /// Returns the newest topology that this node has applied. Cheap: the result is a shared, immutable
    /// snapshot.
    #[must_use]
    pub fn topology(&self) -> Arc<Topology> {
        self.shared.topology()
    }

    /// Subscribes to changes of the topology.
    #[must_use]
    pub fn watch(&self) -> TopologyWatch {
        TopologyWatch(self.shared.topology.subscribe())
    }

    /// Subscribes to events that happen from now on.
    #[must_use]
    pub fn events(&self) -> Events {
        Events::subscribe(&self.shared, None)
    }

    /// Returns the partition that `key` belongs to, or `None` before the cluster has formed.
    #[must_use]
    pub fn partition(&self, key: &[u8]) -> Option<PartitionId> {
        let partition = self.shared.topology.borrow().partition_of(key);
        partition.or_else(|| self.shared.last_known_topology()?.partition_of(key))
    }

    /// Returns where requests for `key` must be sent.
    #[must_use]
    pub fn route(&self, key: &[u8]) -> Route {
        self.partition(key).map_or(Route::NotFormed, |partition| self.protocol().route_partition(partition))
    }

    /// Returns where requests for `key` must be sent. Waits up to `patience` while this node is starting, or the
    /// leadership is changing. After that, returns the current route, which may have no leader. Use it for client
    /// requests, so that they wait during a start or a planned change of the leader instead of failing.
    ///
    /// A stop of the node doesn't end the wait. So a waiting request can delay an orderly stop by up to `patience`.
    pub async fn route_settled(&self, key: &[u8], patience: Duration) -> Route {
        self.wait_for_route(patience, || self.route(key)).await
    }

    /// Calls `current` after each change, until the route names a leader that can be used, or `patience` has passed.
    async fn wait_for_route(&self, patience: Duration, current: impl Fn() -> Route) -> Route {
        let mut leases = self.shared.leases_changed.subscribe();
        let mut topology = self.shared.topology.subscribe();
        let settled = async {
            loop {
                let route = current();
                if matches!(route, Route::Local(_) | Route::Remote { .. }) {
                    return route;
                }
                // This handle keeps the senders alive.
                tokio::select! {
                    _ = leases.changed() => {}
                    _ = topology.changed() => {}
                }
            }
        };
        let settled = tokio::time::timeout(patience, settled).await;
        settled.unwrap_or_else(|_| current())
    }

    /// Returns the lease under which this node may write `partition`.
    ///
    /// # Errors
    ///
    /// The reason why this node may not write the partition now.
    pub fn lead(&self, partition: PartitionId) -> Result<Lease, LeaseLost> {
        self.shared.leases.lead(partition)
    }

    /// Returns the node that leads `partition`.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<Arc<Node>> {
        let topology = self.topology();
        let leader = topology.partition(partition)?.leader.as_ref()?;
        topology.nodes.get(leader).cloned()
    }

    /// Returns all nodes that hold `partition`, the leader first.
    #[must_use]
    pub fn replicas(&self, partition: PartitionId) -> Vec<Arc<Node>> {
        let topology = self.topology();
        let holders = topology.partition(partition).into_iter().flat_map(Partition::holders);
        holders.filter_map(|id| topology.nodes.get(id).cloned()).collect()
    }

    /// Returns the nodes that are alive.
    #[must_use]
    pub fn nodes(&self) -> Vec<Arc<Node>> {
        self.topology().nodes.values().filter(|node| node.is_live()).cloned().collect()
    }

    /// Returns the health of the cluster, as seen by this node.
    #[must_use]
    pub fn health(&self) -> Health {
        let health = self.health_in(&self.topology());
        match self.protocol().start_wait() {
            // No cluster has formed, and the health already says so.
            None | Some(StartWait::Cluster) => health,
            Some(wait) => health.of_starting(wait.to_string()),
        }
    }

    /// Returns the health based on `topology`.
    pub(crate) fn health_in(&self, topology: &Topology) -> Health {
        let mut health = topology.health(self.shared.has_controller());
        if self.shared.raft.get().is_some_and(RaftGroup::is_blocked_by_disk) {
            health.reasons.insert(0, HealthReason::ControllerDiskHangs);
        }
        if self.shared.has_controller() && self.shared.lags() {
            health.reasons.insert(0, HealthReason::NodeLags);
        }
        health.reasons.extend_from_slice(&self.shared.health_reasons.lock());
        Health::of(health.reasons)
    }
}

// Connections to other nodes.
impl ClusterKit {
    /// Sends a request to the program on node `to` and waits for the response. `timeout` includes connecting
    /// and queueing, and is limited to one hour. See [`messages`](crate::messages).
    ///
    /// If the future is dropped, the request may or may not be executed.
    ///
    /// # Errors
    ///
    /// [`MessageError`] says whether the request was sent, and whether it may have been executed.
    pub async fn request(
        &self,
        to: &NodeId,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, MessageError> {
        let target = messages::target(&self.shared, to)?;
        let response =
            self.shared.transport().call(&target, lane.class(), kind::REQUEST, body, timeout).await;
        response.map_err(MessageError::of)
    }

    /// Returns an HTTP client that addresses other nodes by their ids, for the program's own routes. All
    /// callers share its connections.
    #[cfg(feature = "http-client")]
    #[must_use]
    pub fn http(&self) -> crate::http::HttpClient {
        let client = self.shared.http.get_or_init(|| {
            let connector = crate::http::Connector::new(self.shared.public_net());
            crate::http::HttpClient::new(connector, self.shared.topology.subscribe())
        });
        client.clone()
    }

    /// Returns a gRPC channel to the public address of `node`, for the program's own services. The channel
    /// connects on first use and reconnects when the connection breaks. All callers share it. After a node
    /// has moved to another address, call this method again to get a new channel.
    ///
    /// # Errors
    ///
    /// The node is unknown, or its public address is invalid.
    ///
    /// # Panics
    ///
    /// If called outside of a tokio runtime, because the channel needs a background task.
    #[cfg(feature = "grpc")]
    pub fn channel(&self, node: &NodeId) -> Result<tonic::transport::Channel, crate::grpc::ChannelError> {
        self.shared.channels.channel(&self.shared.public_net(), &self.topology(), node)
    }

    /// Returns the interface for administrative changes of the cluster: draining and removing nodes, moving
    /// partitions, and the number of replicas.
    #[must_use]
    pub fn admin(&self) -> Admin<'_> {
        Admin { ck: self }
    }

    /// Returns the low-level interface: the details of this node, one-way messages, and the support for programs
    /// that have their own replication protocol.
    #[must_use]
    pub fn protocol(&self) -> Protocol<'_> {
        Protocol { ck: self }
    }

    /// Returns the state behind this handle.
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }
}

/// Where requests for a key or a partition must be sent.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Route {
    /// This node leads the partition and may write under this lease.
    Local(Lease),
    /// Another node leads the partition.
    Remote {
        /// The partition.
        partition: PartitionId,
        /// The fencing epoch. Send it with the request.
        epoch: Epoch,
        /// The leader.
        leader: Arc<Node>,
    },
    /// The partition has no leader: an election is in progress, or no remaining replica can lead.
    NoLeader {
        /// The partition.
        partition: PartitionId,
    },
    /// This node is the leader but accepts no writes at the moment: it is starting to lead, handing the
    /// partition over, or disconnected from the cluster. [`ClusterKit::route_settled`] waits until this is
    /// resolved.
    LeaderNotReady {
        /// The partition.
        partition: PartitionId,
        /// The fencing epoch.
        epoch: Epoch,
    },
    /// The cluster has not formed yet, or the partition does not exist.
    NotFormed,
}

/// This node did not adopt a version of a partition's record in time. Nothing changed; try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node has not adopted version {version} of {partition} yet; retry shortly")]
pub struct NotAdopted {
    /// The partition.
    pub partition: PartitionId,
    /// The version that was expected.
    pub version: PartitionVersion,
}

/// Subscription to the topology. A slow subscriber sees only the newest version and misses intermediate ones;
/// use [`diff`](Topology::diff) to find out what changed.
///
/// The node is gone when it has stopped and all its handles are dropped. So a task that holds a handle has to wait for
/// [`ClusterKit::stopped`], too.
#[derive(Debug, Clone)]
pub struct TopologyWatch(pub(crate) watch::Receiver<Arc<Topology>>);

impl TopologyWatch {
    /// Returns the newest version.
    #[must_use]
    pub fn current(&self) -> Arc<Topology> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits for a version that this subscription has not returned yet. Returns `None` once the node is gone.
    pub async fn changed(&mut self) -> Option<Arc<Topology>> {
        self.0.changed().await.ok()?;
        Some(Arc::clone(&self.0.borrow_and_update()))
    }

    /// Waits for a topology for which `wanted` returns true. Returns `None` once the node is gone.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&Topology) -> bool) -> Option<Arc<Topology>> {
        // `wanted` runs without the lock of the channel, because it may read the topology through a handle.
        let mut topology = Arc::clone(&self.0.borrow_and_update());
        while !wanted(&topology) {
            topology = self.changed().await?;
        }
        Some(topology)
    }

    /// Waits until a node other than `leader` leads the partition, or until this node is gone. Run it beside a request to
    /// the leader: a leader that hangs never responds, but is replaced after about a second.
    pub async fn leader_replaced(mut self, partition: PartitionId, leader: &NodeId) {
        let is_replaced = |topology: &Topology| {
            let current = topology.partition(partition).and_then(|record| record.leader.as_ref());
            current.is_some_and(|current| current != leader)
        };
        drop(self.wait_for(is_replaced).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_topology_can_change_while_a_watch_checks_its_condition() {
        let sender = watch::Sender::new(Arc::default());
        let mut watch = TopologyWatch(sender.subscribe());
        let publishes = |_: &Topology| {
            let (sender, (done, published)) = (sender.clone(), std::sync::mpsc::sync_channel(1));
            std::thread::spawn(move || done.send(sender.send_replace(Arc::default())));
            published.recv_timeout(Duration::from_secs(60)).expect("the topology is not locked");
            true
        };
        assert!(watch.wait_for(publishes).await.is_some());
    }
}
