//! Finds out which node responds at an address.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::{ClusterId, Epoch};
use clusterkit_wire::frame::{CallId, Frame, MessageType, kind};
use clusterkit_wire::hello::{Hello, Identity, Refusal, TrafficClass};

use super::call::OutgoingMessage;
use super::handshake::{DialError, EstablishedConnection, connect, shake_hands};
use super::limits::{SILENCE_MAX, STRANGER_PROBES};
use super::link::remote;
use super::stream::own_frame;
use super::{CallError, CallResult, Shared, Target, Transport};

/// Result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProbeOutcome {
    /// A living node, of this node's cluster or without one. It may currently refuse connections from this
    /// node, for example because it has too many.
    Answered(Identity),
    /// A living node at the last known address of a host whose name DNS didn't resolve. The host may have moved, so this
    /// says nothing about any other process.
    AnsweredAtStaleAddr(Identity),
    /// Something other than a ClusterKit node has responded on two connections in a row.
    NotClusterKit,
    /// A node of another cluster.
    OtherCluster(Identity),
    /// No process listens at the address, or the connection was reset. If a node was listening there, its
    /// process has died.
    Refused,
    /// No response in time: the node is slow, suspended or disconnected, or its machine is down.
    TimedOut,
    /// Connecting failed for another reason, such as an unknown host name, or the handshake ended early or had an
    /// invalid response. This says nothing about the state of the node.
    Unreachable(io::ErrorKind),
}

impl Transport {
    /// Finds out which node responds at `addr`, on a separate connection. Returns within `timeout`.
    pub async fn probe(&self, addr: &str, timeout: Duration) -> ProbeOutcome {
        let probing = async {
            for _ in 0..STRANGER_PROBES {
                match probe(&self.shared, addr).await.unwrap_or_else(ProbeOutcome::from) {
                    ProbeOutcome::NotClusterKit => {}
                    outcome => return outcome,
                }
            }
            ProbeOutcome::NotClusterKit
        };
        tokio::time::timeout(timeout, probing).await.unwrap_or(ProbeOutcome::TimedOut)
    }

    /// Sends a request to the node at `addr`, which may belong to another cluster. Opens a new connection,
    /// without a pause after failed attempts. The other node's service sees a sender without a cluster.
    ///
    /// # Panics
    ///
    /// If `kind` is reserved for the transport (`0xf0` and above).
    pub async fn call_any_cluster(&self, addr: &str, kind: u8, body: Bytes, timeout: Duration) -> CallResult {
        let to = Target { addr: addr.to_owned(), node: None };
        let call =
            call_once(&self.shared, addr, OutgoingMessage::new(&to, TrafficClass::Control, kind, body)?);
        tokio::time::timeout(timeout, call).await.unwrap_or(Err(CallError::TimedOut))
    }
}

async fn probe(shared: &Shared, addr: &str) -> Result<ProbeOutcome, DialError> {
    let connection = connect(shared, addr).await?;
    let has_stale_addr = connection.has_stale_addr;
    let outcome =
        match shake_hands(shared, addr, connection, Hello::new(TrafficClass::Control, shared.own())).await {
            Ok(mut connection) => {
                send_bye(&mut connection, shared.cluster()).await;
                ProbeOutcome::Answered(Identity::clone(&connection.peer))
            }
            Err(error) => error.into(),
        };
    Ok(match outcome {
        _ if !has_stale_addr => outcome,
        ProbeOutcome::Answered(identity) => ProbeOutcome::AnsweredAtStaleAddr(identity),
        _ => ProbeOutcome::Unreachable(io::ErrorKind::Other),
    })
}

/// Best effort: the result of the probe is already known.
async fn send_bye(connection: &mut EstablishedConnection, cluster: Option<ClusterId>) {
    if connection.writer.send(&own_frame(kind::BYE, cluster, Vec::new())).await.is_ok() {
        let _ = connection.writer.shutdown().await;
    }
}

/// Sends a single request to the node at `addr`. This node states no cluster in its hello, because nodes of
/// another cluster would refuse it otherwise.
async fn call_once(shared: &Shared, addr: &str, message: OutgoingMessage) -> CallResult {
    let hello = Hello::new(TrafficClass::Control, Identity { cluster: None, ..shared.own() });
    let mut connection = shake_hands(shared, addr, connect(shared, addr).await?, hello).await?;
    let OutgoingMessage { kind, body, .. } = message;
    let (exchange, call, epoch) = (MessageType::Request, CallId::default().next(), Epoch::default());
    let request = Frame { kind, exchange, call, cluster: None, epoch, body };
    connection.writer.send(&request).await.map_err(|_| CallError::Lost)?;
    let response = loop {
        let frame = connection.reader.next(SILENCE_MAX).await.map_err(|_| CallError::Lost)?;
        match frame.exchange {
            MessageType::Response => break Ok(frame.body),
            MessageType::ErrorResponse => break Err(remote(&frame.body).map_err(|_| CallError::Lost)?),
            // A ping.
            MessageType::OneWay | MessageType::Request => {}
        }
    };
    send_bye(&mut connection, None).await;
    response
}

impl From<DialError> for ProbeOutcome {
    fn from(error: DialError) -> Self {
        match error {
            DialError::InvalidResponse(_) => Self::Unreachable(io::ErrorKind::InvalidData),
            DialError::Io(error) => match error.kind() {
                io::ErrorKind::BrokenPipe
                | io::ErrorKind::ConnectionAborted
                | io::ErrorKind::ConnectionRefused
                | io::ErrorKind::ConnectionReset => Self::Refused,
                kind => Self::Unreachable(kind),
            },
            DialError::NotClusterKit => Self::NotClusterKit,
            DialError::Refused(refused) => match refused.reason {
                Refusal::OtherCluster { .. } => Self::OtherCluster(refused.identity),
                Refusal::Unauthenticated => Self::Unreachable(io::ErrorKind::PermissionDenied),
                _ => Self::Answered(refused.identity),
            },
            DialError::TimedOut => Self::TimedOut,
            DialError::Tls(_) => Self::Unreachable(io::ErrorKind::PermissionDenied),
        }
    }
}
