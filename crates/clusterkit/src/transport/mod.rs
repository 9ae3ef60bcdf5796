//! Messages between nodes: a frame protocol over [`Net`].
//!
//! A node opens a connection to another node when it first sends a message to it, one connection for each
//! [`TrafficClass`]. It sends requests on that connection and receives their responses, many at a time,
//! matched by call id. Requests from the other node arrive on connections that the other node opened. So
//! requests flow in only one direction of a connection, its reader never waits for its writer, and two nodes
//! cannot deadlock.
//!
//! Guarantees:
//!
//! | part | guarantee |
//! | --- | --- |
//! | [`Transport::call`] | the error says whether the request was sent |
//! | [`Service`] | requests of one connection arrive in order; a panic becomes an error response |
//! | [`Transport::connection_losses`] | a hint that a node may be dead, as soon as the network reports it |
//! | memory | every queue is limited in messages and bytes; a slow node delays only its own callers |
//! | large frames | their memory is taken from [`Options::memory`] before they are read, within one limit per class for all connections |
//!
//! With [`Options::tls`], connections to other machines use mutual TLS, and the node id in a hello is that of the
//! certificate.

mod call;
mod counts;
mod error;
mod handshake;
mod inbound;
mod limits;
mod link;
mod probe;
mod public;
mod secure;
mod stream;

use std::io;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::{ClusterId, NodeId, StoreId};
use clusterkit_core::topology::Node;
pub use clusterkit_wire::hello::{Identity, TrafficClass};
use futures_util::FutureExt as _;
use tokio::sync::{Semaphore, broadcast, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::call::OutgoingMessage;
use self::counts::ConnectionCounts;
pub use self::error::{CallError, CallResult, NotSent, ServiceError, ServiceResult};
pub use self::limits::Limits;
use self::limits::{CALL_TIMEOUT_MAX, LINK_ATTEMPTS_MAX, LOSSES_MAX};
use self::link::Links;
pub use self::probe::ProbeOutcome;
pub use self::public::fetch_node_addr;
use self::stream::FrameMemory;
use crate::net::{BoxFuture, ConnectionSlots, Net};
use crate::security::Tls;
use crate::shares::FairShares;

/// Parameters of a transport.
pub struct Options {
    /// The network.
    pub net: Arc<dyn Net>,
    /// The certificates of this node. `None` if it is insecure.
    pub tls: Option<Arc<Tls>>,
    /// The address to listen at, as `host:port`. Port 0 chooses a free port.
    pub listen_addr: String,
    /// Identity of this node, read for every new connection. Its texts must pass [`Identity::check`].
    pub identity: watch::Receiver<Identity>,
    /// Handles the requests of other nodes.
    pub service: Arc<dyn Service>,
    /// Tracks all tasks of the transport.
    pub tracker: TaskTracker,
    /// Stops the transport: it stops listening, closes its connections, and fails all calls.
    pub stop: CancellationToken,
    /// Limits of incoming connections and requests.
    pub limits: Limits,
    /// The memory budget of the node.
    pub memory: Arc<FairShares>,
}

/// Connects this node to all others. Clones share the same transport, which runs until its stop token is
/// cancelled.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
}

impl Transport {
    /// Starts listening and handling requests of other nodes.
    pub async fn start(options: Options) -> io::Result<Self> {
        let listener = options.net.listen(&options.listen_addr).await?;
        let shared = Arc::new(Shared {
            local_addr: listener.local_addr(),
            links: Links::default(),
            losses: broadcast::Sender::new(LOSSES_MAX),
            connection_permits: Arc::new(Semaphore::new(options.limits.connections_max)),
            handshakes: ConnectionSlots::new("node", options.limits.handshakes_max, Arc::default()),
            heard: Arc::default(),
            other_authority_warning: Once::new(),
            frame_memory: TrafficClass::ALL.map(|_| FrameMemory::new(Arc::clone(&options.memory))),
            options,
        });
        shared.spawn(inbound::accept(shared.clone(), listener));
        Ok(Self { shared })
    }

    /// Returns the address that this node listens at, with the actual port.
    pub fn local_addr(&self) -> &str {
        &self.shared.local_addr
    }

    /// Sends a request to the node at `to` and waits for the response. `timeout` includes connecting and
    /// queueing.
    ///
    /// Connects if there is no connection. After a failed attempt, calls fail immediately with the same error
    /// until the next attempt is due, which is after at most one second, or as soon as that node connects to
    /// this one. If the future is dropped, the request may or may not be executed.
    ///
    /// # Panics
    ///
    /// If `kind` is reserved for the transport (`0xf0` and above).
    pub async fn call(
        &self,
        to: &Target,
        class: TrafficClass,
        kind: u8,
        body: Bytes,
        timeout: Duration,
    ) -> CallResult {
        let deadline = Instant::now() + timeout.min(CALL_TIMEOUT_MAX);
        let message = OutgoingMessage::new(to, class, kind, body)?;
        for _ in 0..LINK_ATTEMPTS_MAX {
            if let Some(result) = self.link(to, class)?.call(message.clone(), deadline).await {
                return result;
            }
        }
        Err(self.link_ended().into())
    }

    /// Sends a one-way message to the node at `to`, without waiting. `Ok` means that the message is queued.
    /// It is lost if the connection cannot be established or breaks.
    ///
    /// # Panics
    ///
    /// If `kind` is reserved for the transport (`0xf0` and above).
    pub fn notify(&self, to: &Target, class: TrafficClass, kind: u8, body: Bytes) -> Result<(), CallError> {
        let message = OutgoingMessage::new(to, class, kind, body)?;
        for _ in 0..LINK_ATTEMPTS_MAX {
            if let Some(result) = self.link(to, class)?.notify(message.clone()) {
                return result;
            }
        }
        Err(self.link_ended().into())
    }

    fn link(&self, to: &Target, class: TrafficClass) -> Result<link::LinkHandle, NotSent> {
        if self.shared.options.stop.is_cancelled() {
            return Err(NotSent::Stopping);
        }
        Links::open(&self.shared, &to.addr, class)
    }

    fn link_ended(&self) -> NotSent {
        if self.shared.options.stop.is_cancelled() { NotSent::Stopping } else { NotSent::Closing }
    }

    /// Returns true if there is an established connection that the process of `store` opened, so that the
    /// process is probably alive. Becomes false before the loss of the last connection is reported.
    pub fn has_connection_from(&self, store: StoreId) -> bool {
        self.shared.heard.contains(store)
    }

    /// Returns how many incoming connections were closed before their handshake, because there were too many.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "metrics are served over HTTP"))]
    pub fn connections_shed(&self) -> u64 {
        self.shared.handshakes.shed_count()
    }

    /// Subscribes to the nodes at the other end of established connections that end unexpectedly and without
    /// a goodbye. This is only a hint that such a node may be dead. A slow subscriber misses the oldest ones.
    pub fn connection_losses(&self) -> broadcast::Receiver<NodeId> {
        self.shared.losses.subscribe()
    }
}

/// The receiver of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The node address to connect to.
    pub addr: String,
    /// The node that must respond there. `None` accepts any node.
    pub node: Option<NodeId>,
}

impl From<&Node> for Target {
    fn from(node: &Node) -> Self {
        Self { addr: node.node_addr.clone(), node: Some(node.id.clone()) }
    }
}

/// The sender of a request.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Identity of the sender when it connected. It may have formed or joined a cluster since.
    pub identity: Arc<Identity>,
    /// The cluster of the sender at the time of this request.
    pub cluster: Option<ClusterId>,
    /// When the connection was accepted. A connection that the sender has given up may still deliver requests.
    pub connected_at: Instant,
}

/// Handles the requests of other nodes.
pub trait Service: Send + Sync + 'static {
    /// Starts handling a request. Requests of one connection are passed in the order in which they were sent,
    /// so this method must return without waiting. The returned futures run concurrently. One-way messages
    /// are passed too; their results are dropped.
    ///
    /// Nodes without a cluster can also send requests: use `peer` and `kind` to decide what is allowed. A
    /// panic, here or in the future, becomes the error [`PANICKED`](ServiceError::PANICKED). The future keeps
    /// running if the sender disconnects, and is dropped when the transport stops.
    fn call(&self, peer: Peer, kind: u8, body: Bytes) -> BoxFuture<'static, ServiceResult>;

    /// Handles the only request of a stranger without a certificate, which has at most 4 KiB.
    fn enrol(&self, body: Bytes) -> BoxFuture<'static, Bytes>;
}

/// State that all tasks of the transport share.
struct Shared {
    options: Options,
    local_addr: String,
    links: Links,
    losses: broadcast::Sender<NodeId>,
    /// One permit for each established incoming connection.
    connection_permits: Arc<Semaphore>,
    /// Incoming connections that have not completed the handshake, by host.
    handshakes: Arc<ConnectionSlots<String>>,
    /// Established incoming connections, by the store that opened them.
    heard: Arc<ConnectionCounts>,
    other_authority_warning: Once,
    /// One for each class, so that snapshots can't delay writes, nor writes the control plane.
    frame_memory: [FrameMemory; TrafficClass::ALL.len()],
}

impl Shared {
    /// Starts a task of a connection. With a box, tokio's code for tasks is compiled once, and not for each caller.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.options.tracker.spawn(task.boxed());
    }

    fn own(&self) -> Identity {
        self.options.identity.borrow().clone()
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.options.identity.borrow().cluster
    }

    fn report_loss(&self, node: &NodeId) {
        if !self.options.stop.is_cancelled() && *node != self.options.identity.borrow().node {
            // Fails if there are no subscribers.
            let _ = self.losses.send(node.clone());
        }
    }
}

#[cfg(test)]
mod tests;
