//! Errors of calls. Each says whether the request may have been executed.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::id::NodeId;
use clusterkit_wire::hello::Refusal;

/// The response to a call.
pub type CallResult = Result<Bytes, CallError>;

/// A call received no response from the intended service.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The connection broke before the response arrived. The request may or may not have been executed, or
    /// may still be executed. Retry only if it may be executed twice.
    #[error("the connection broke before the response arrived; check the node and the network")]
    Lost,
    /// Nothing was sent. The reason says whether to retry.
    #[error("the message was not sent: {reason}")]
    NotSent {
        /// The reason.
        reason: NotSent,
    },
    /// The service returned an error. Its code says whether to retry. [`ServiceError`] lists the codes of the
    /// transport itself.
    #[error("the node answered with error code {code}; if this lasts, check its log")]
    Remote {
        /// The error code of the service.
        code: u8,
        /// Details of the error, as defined by the service.
        body: Bytes,
    },
    /// No response arrived in time. The request may or may not have been executed, or may still be executed.
    /// Retry only if it may be executed twice.
    #[error("no response arrived in time; check the node and the network")]
    TimedOut,
    /// Nothing was sent: the request exceeds the frame size limit of its class. Send less data at once.
    #[error("the request takes {bytes} bytes; at most {bytes_max} are allowed; send less data")]
    TooLarge {
        /// Size of the frame, in bytes.
        bytes: usize,
        /// Maximum size of a frame in this class, in bytes.
        bytes_max: usize,
    },
}

/// The reason why a message was not sent.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum NotSent {
    /// Too many messages are queued for the receiver, or this node has too many connections. Retry later, and
    /// send less.
    #[error("too many queued messages or peer connections; retry later")]
    Busy,
    /// The connection was closing during every attempt. Retry.
    #[error("the connection was closing; retry")]
    Closing,
    /// A ClusterKit node responded to the handshake, but the response was damaged or can't be decoded by this release. A retry
    /// helps only after damage.
    #[error("invalid response to the handshake: {0}")]
    InvalidHandshake(Arc<io::Error>),
    /// The receiver's address does not belong to a ClusterKit node. Retry when the topology has changed.
    #[error("no ClusterKit node responds at the address; check the address")]
    NotClusterKit,
    /// This node is not a member of its cluster yet. Await [`ClusterKit::ready`](crate::ClusterKit::ready).
    #[error("this node is not a member of its cluster yet; retry when it has joined")]
    NotReady,
    /// Another node answers at the receiver's address. Retry when the topology has changed.
    #[error(
        "another node, {found}, answers at the receiver's address; give each node its own advertised address"
    )]
    OtherNode {
        /// The node that answers.
        found: NodeId,
    },
    /// The process at the receiver's address refuses connections of this node. Retry later.
    #[error("the node refused the connection: {reason}")]
    Refused {
        /// The reason.
        reason: Refusal,
    },
    /// This node is stopping. Do not retry on this node.
    #[error("this node is stopping; send from another node")]
    Stopping,
    /// There was no connection in time, or the message was still queued when the timeout expired. Retry.
    #[error("the timeout expired while connecting or in the queue; check the node, its load and the network")]
    TimedOut,
    /// The TLS handshake failed: a node has no certificate, or doesn't accept the other node's certificate. A retry
    /// helps only if a node is starting or busy.
    #[error("{0}; if this lasts, check the TLS settings and clocks of both nodes")]
    Tls(Arc<io::Error>),
    /// The connection could not be established. Retry; this node tries to connect again after at most one
    /// second.
    #[error("could not connect: {0}; check the node and the network")]
    Unreachable(Arc<io::Error>),
}

impl From<NotSent> for CallError {
    fn from(reason: NotSent) -> Self {
        Self::NotSent { reason }
    }
}

/// The response of a service.
pub type ServiceResult = Result<Bytes, ServiceError>;

/// An error returned by a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceError {
    /// The error code. Services use codes below [`ServiceError::RESPONSE_TOO_LARGE`].
    pub code: u8,
    /// Details of the error, as defined by the service.
    pub body: Bytes,
}

impl ServiceError {
    /// The request was executed, but its response exceeds the frame size limit of its class.
    pub const RESPONSE_TOO_LARGE: u8 = 0xfe;
    /// The service panicked. The request may have been partly executed.
    pub const PANICKED: u8 = 0xff;

    /// Creates an error without details.
    pub fn of(code: u8) -> Self {
        Self { code, body: Bytes::new() }
    }
}
