//! Messages between the programs that embed nodes, over the connections between the nodes.
//!
//! Pass a [`MessageHandler`] to [`Builder::messages`](crate::Builder::messages), and send with
//! [`Protocol::notify`](crate::Protocol::notify) and [`ClusterKit::request`](crate::ClusterKit::request).
//! The program defines the contents of the messages.
//!
//! Guarantees:
//! - A message is sent to the address of its receiver in the topology, and only if that node answers there.
//! - A receiver accepts messages only while it is a member of its cluster, and only from nodes in its
//!   topology. The sender's data directory must be the one in the topology.
//! - One-way messages on the same connection are delivered in the order in which they were sent. Each
//!   connection carries one lane in one direction. When it breaks, messages in transit are lost, and a new
//!   connection is opened.
//! - Requests are executed concurrently, in no particular order.
//! - Messages are never sent twice. If you retry a request, make sure that it may be executed twice.
//!
//! Messages that a node sends to itself are treated in the same way.

use bytes::Bytes;
use clusterkit_core::id::NodeId;
use clusterkit_wire::hello::TrafficClass;
use clusterkit_wire::limits::FRAME_HEADER_BYTES;

use crate::error::BoxError;
use crate::handle::ClusterKit;
use crate::net::BoxFuture;
use crate::node::Shared;
use crate::node::message::code;
pub use crate::transport::NotSent;
use crate::transport::{CallError, ServiceError, Target};

/// The connection on which a message is sent. Messages in one lane don't delay messages in the other, and
/// neither lane delays the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Reads and writes of partitions. A message has at most 16 MiB, including 36 bytes of header.
    Data,
    /// Copies of partitions, and other large messages that can wait. A message has at most 64 MiB, including
    /// 36 bytes of header.
    Bulk,
}

impl Lane {
    /// Returns the maximum size of the body of a message or response, in bytes.
    #[must_use]
    pub fn body_bytes_max(self) -> usize {
        self.class().frame_bytes_max() - FRAME_HEADER_BYTES
    }

    pub(crate) fn class(self) -> TrafficClass {
        match self {
            Self::Data => TrafficClass::Data,
            Self::Bulk => TrafficClass::Bulk,
        }
    }
}

/// Handles the messages that the programs on other nodes send to this node. The [module documentation](self)
/// lists the guarantees.
///
/// Messages can arrive before [`Builder::start`](crate::Builder::start) has returned.
///
/// ```
/// use bytes::Bytes;
/// use clusterkit::messages::{Message, MessageHandler};
///
/// struct Echo;
///
/// impl MessageHandler for Echo {
///     async fn handle_request(&self, request: Message) -> Result<Bytes, clusterkit::BoxError> {
///         let text = std::str::from_utf8(&request.body)?; // an error refuses the request
///         Ok(format!("{} got {text} from {}", request.ck.node_id(), request.from).into())
///     }
/// }
/// ```
pub trait MessageHandler: Send + Sync + 'static {
    /// Handles a one-way message. By default, ignores it. The connection reads no further messages until this
    /// function returns, which preserves their order. So don't block, and move long work to another task. If
    /// the function panics, the panic is logged and the message is lost.
    fn handle_notice(&self, notice: Message) {
        drop(notice);
    }

    /// Handles a request and returns the response, which may have at most [`Lane::body_bytes_max`] bytes. If
    /// it returns an error, the sender gets [`MessageError::Refused`] with the text of the error. The future
    /// keeps running if the sender disconnects, and is dropped when this node stops. If it panics, the panic
    /// is logged and the sender gets [`MessageError::Failed`].
    ///
    /// At most 1,024 requests of one connection, with 64 MiB in all, are executed at the same time. Further
    /// requests wait at their sender. One-way messages don't wait for them.
    fn handle_request(&self, request: Message) -> impl Future<Output = Result<Bytes, BoxError>> + Send;
}

/// A message from the program on another node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Message {
    /// The handle of the node that received the message. Clones of it do not keep the node running.
    pub ck: ClusterKit,
    /// Id of the sending node, checked against the topology. The sender's certificate proves the id, unless
    /// this node is insecure or [trusts](crate::security::Security::trust_local) the sender as local.
    pub from: NodeId,
    /// Contents of the message, as defined by the program.
    pub body: Bytes,
}

/// A message was not sent, or a request got no response.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The request was executed, but its response exceeds the size limit of the lane. A retry has the same
    /// result: request less data, or use another lane.
    #[error("the request was executed, but its response is too large to send; request less data")]
    ResponseTooLarge,
    /// The handler on the other node panicked. The request may have been partly executed. Retry only if it
    /// may be executed twice.
    #[error("the other node failed while executing the request; see its log")]
    Failed,
    /// The connection broke before the response arrived. The request may or may not have been executed, or
    /// may still be executed. Retry only if it may be executed twice.
    #[error("the connection broke before the response arrived; retry if the request is idempotent")]
    Lost,
    /// The request arrived, but was not executed: the other node is not a member of its cluster yet, or
    /// doesn't know this node yet. Retry after a moment.
    #[error("the other node is not ready for messages from this node; retry shortly")]
    NotReady,
    /// Nothing was sent. The reason says whether to retry.
    #[error("the message was not sent: {reason}")]
    NotSent {
        /// Reason why the message was not sent.
        reason: NotSent,
    },
    /// The request arrived, but was not executed: the program on the other node has no message handler. Do
    /// not retry.
    #[error("the program on the other node has no message handler; set one with `Builder::messages`")]
    NoHandler,
    /// The program on the other node refused the request: its handler returned an error. The program defines
    /// whether anything changed.
    #[error("the other node refused the request: {reason}")]
    Refused {
        /// Text of the error, at most 200 characters.
        reason: String,
    },
    /// No response arrived in time. The request may or may not have been executed, or may still be executed.
    /// Retry only if it may be executed twice.
    #[error("no response arrived in time; retry if the request is idempotent")]
    TimedOut,
    /// Nothing was sent: the body exceeds the size limit of the lane. Send less data per message.
    #[error("the body has {bytes} bytes; at most {bytes_max} are allowed; send less data per message")]
    TooLarge {
        /// Size of the body, in bytes.
        bytes: usize,
        /// Maximum size of a body in this lane, in bytes.
        bytes_max: usize,
    },
    /// Nothing was sent: the node is not in this node's topology. Check the topology again.
    #[error("the cluster has no node {node}; use a node of the current topology")]
    UnknownNode {
        /// The unknown node.
        node: NodeId,
    },
}

impl MessageError {
    /// Returns true if the message left this node. A message that was not sent has no effect. A message that
    /// was sent may have been executed, unless the variant says otherwise.
    #[must_use]
    pub fn was_sent(&self) -> bool {
        !matches!(self, Self::NotSent { .. } | Self::TooLarge { .. } | Self::UnknownNode { .. })
    }

    pub(crate) fn of(error: CallError) -> Self {
        match error {
            CallError::Lost => Self::Lost,
            CallError::NotSent { reason } => Self::NotSent { reason },
            CallError::Remote { code: code::NOT_READY, .. } => Self::NotReady,
            CallError::Remote { code: code::NO_HANDLER, .. } => Self::NoHandler,
            CallError::Remote { code: code::REFUSED, body } => {
                Self::Refused { reason: String::from_utf8_lossy(&body).into_owned() }
            }
            CallError::Remote { code: ServiceError::RESPONSE_TOO_LARGE, .. } => Self::ResponseTooLarge,
            CallError::Remote { .. } => Self::Failed,
            CallError::TimedOut => Self::TimedOut,
            CallError::TooLarge { bytes, bytes_max } => Self::TooLarge {
                bytes: bytes - FRAME_HEADER_BYTES,
                bytes_max: bytes_max - FRAME_HEADER_BYTES,
            },
        }
    }
}

/// Returns the address of `node`. Fails if this run of the node is not registered, because receivers could
/// confuse it with the registered run.
pub(crate) fn target(shared: &Shared, node: &NodeId) -> Result<Target, MessageError> {
    if !shared.is_registered() {
        return Err(MessageError::NotSent { reason: NotSent::NotReady });
    }
    let topology = shared.topology.borrow();
    let known = topology.node(node).ok_or_else(|| MessageError::UnknownNode { node: node.clone() })?;
    Ok(known.into())
}

/// Object-safe version of [`MessageHandler`].
pub(crate) trait AnyHandler: Send + Sync {
    fn handle_notice(&self, notice: Message);
    fn handle_request(&self, request: Message) -> BoxFuture<'_, Result<Bytes, BoxError>>;
}

impl<H: MessageHandler> AnyHandler for H {
    fn handle_notice(&self, notice: Message) {
        MessageHandler::handle_notice(self, notice);
    }

    fn handle_request(&self, request: Message) -> BoxFuture<'_, Result<Bytes, BoxError>> {
        Box::pin(MessageHandler::handle_request(self, request))
    }
}
