//! TLS below the handshake of a connection, and the enrolment of nodes that have no certificate yet.
//!
//! The node port accepts TLS and plain connections, and tells them apart by their first byte. A secure node serves plain
//! connections only from its own machine.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_wire::frame::{MessageType, kind};
use clusterkit_wire::limits::{FRAME_BYTES_MAX_CONTROL, HELLO_BYTES_MAX};
use tokio_util::sync::CancellationToken;

use super::handshake::DialError;
use super::limits::HELLO_TIMEOUT;
use super::link::ConnectionError;
use super::stream::{ReadError, own_frame, split};
use super::{CallError, CallResult, Shared, Transport};
use crate::net::Connection;
use crate::security::{Authenticated, TLS_FIRST_BYTE, Tls};

/// The trust in the peer of a connection before its hello.
#[derive(Debug)]
pub(super) enum PeerTrust {
    /// The peer runs on this machine, or this node is insecure.
    Trusted,
    /// The peer has the certificate of a node.
    Certified(Authenticated),
    /// The peer uses TLS without a certificate, and may only present a join token.
    Enrolling,
    /// The peer uses no TLS, although TLS is required.
    Untrusted,
}

/// Performs the TLS handshake if the other end begins one.
pub(super) async fn accept(
    shared: &Shared,
    mut connection: Connection,
    evicted: &CancellationToken,
) -> Result<(Connection, PeerTrust), ConnectionError> {
    let Some(tls) = &shared.options.tls else { return Ok((connection, PeerTrust::Trusted)) };
    let first = evicted.run_until_cancelled(connection.peek()).await.transpose().map_err(ReadError::Io)?;
    // A node that is about to begin TLS would take a plain refusal for the response of another program.
    if first.is_none() && !tls.trusts(&connection) {
        return Err(ReadError::Silent.into());
    }
    if first != Some(TLS_FIRST_BYTE) {
        let trust = if tls.trusts(&connection) { PeerTrust::Trusted } else { PeerTrust::Untrusted };
        return Ok((connection, trust));
    }
    let accepted = evicted.run_until_cancelled(tls.accept(connection)).await.ok_or(ReadError::Silent)?;
    let (connection, authenticated) =
        accepted.inspect_err(|error| warn_of_other_authority(shared, tls, error)).map_err(ReadError::Io)?;
    Ok((connection, authenticated.map_or(PeerTrust::Enrolling, PeerTrust::Certified)))
}

/// Warns once that a node of another CA connects. The members of a cluster do so if this node has lost its disk and formed a
/// new cluster. They can't prove that, so this node continues.
fn warn_of_other_authority(shared: &Shared, tls: &Tls, error: &io::Error) {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if matches!(cause, Some(rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA))) {
        let advice = if tls.options.node_files.is_some() {
            "check that the CA file of that node has the CA of this node, and that this node's certificate file includes the \
             intermediate certificates"
        } else {
            "if this node has missed a rotation of the CA, keep its data directory, and restart it with a new join token; if this node \
             has lost its data directory, stop it, and start it with an empty one, the seeds of that cluster and a join token"
        };
        shared.other_authority_warning.call_once(|| {
            tracing::warn!(target: "clusterkit::security", "a node with another CA is looking for a member at this address; {advice}");
        });
    }
}

/// Reason for a connection that the other node has closed without a TLS alert.
const CLOSED: &str =
    "the node closed the connection; it may be busy or stopping, have no certificate yet, or be insecure";

/// Converts the error of a connection that should have used TLS.
///
/// A reset usually proves that a process has died. But a node also resets a connection that it can't authenticate or
/// has no room for, and can't send a refusal before the TLS handshake. So only a second connection that fails counts.
pub(super) async fn explain(shared: &Shared, addr: &str, error: DialError) -> DialError {
    let DialError::Io(cause) = &error else { return error };
    if cause.kind() == io::ErrorKind::InvalidData {
        return classify(error);
    }
    match shared.options.net.connect_allowing_stale(addr).await {
        Ok(_) => DialError::Tls(Arc::new(io::Error::other(CLOSED))),
        Err(error) => error.into(),
    }
}

/// Tells failures of TLS from those of the network.
fn classify(error: DialError) -> DialError {
    let DialError::Io(cause) = error else { return error };
    let advice = match cause.get_ref().and_then(|cause| cause.downcast_ref()) {
        // The other end has answered with something other than TLS.
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            return DialError::NotClusterKit;
        }
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            "the other node's certificate is of another CA; check the seeds and any CA file, or use a new join token"
        }
        Some(rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA)) => {
            "this node's CA is retired or unknown to the other node; use a new join token, or check that node's CA file"
        }
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::NotValidForName)) => {
            "the other node's certificate names no node of this cluster; check the cluster name"
        }
        _ if cause.kind() == io::ErrorKind::InvalidData => return DialError::Tls(cause),
        _ if matches!(cause.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof) => {
            return io::Error::new(cause.kind(), CLOSED).into();
        }
        _ => return DialError::Io(cause),
    };
    DialError::Tls(Arc::new(io::Error::other(advice)))
}

impl Transport {
    /// Sends `body` to [`Service::enrol`](super::Service::enrol) of the node at `addr`, without a certificate of this
    /// node. The certificate of that node must be of the CA whose key has the hash `pin`.
    pub async fn enrol(&self, addr: &str, pin: [u8; 32], body: Bytes, timeout: Duration) -> CallResult {
        let response = tokio::time::timeout(timeout, async {
            let tls = self.shared.options.tls.as_ref().ok_or(DialError::NotClusterKit)?;
            let connection =
                tls.connect_pinned(self.shared.options.net.connect_allowing_stale(addr).await?, pin).await?;
            let (mut reader, mut writer) = split(connection, FRAME_BYTES_MAX_CONTROL, HELLO_BYTES_MAX);
            writer.send_first(&own_frame(kind::ENROL, None, body.into())).await?;
            Ok(reader.first(timeout).await?.body)
        });
        response.await.unwrap_or(Err(DialError::TimedOut)).map_err(classify).map_err(CallError::from)
    }
}

/// Answers the only request of a node without a certificate.
pub(super) async fn answer_enrolment(shared: &Shared, connection: Connection) -> Result<(), ConnectionError> {
    let (mut reader, mut writer) = split(connection, HELLO_BYTES_MAX, FRAME_BYTES_MAX_CONTROL);
    let request = reader.first(HELLO_TIMEOUT).await?;
    if (request.kind, request.exchange) != (kind::ENROL, MessageType::OneWay) {
        return Err(ConnectionError::Unexpected { kind: request.kind });
    }
    let response = shared.options.service.enrol(request.body).await;
    writer.send_first(&own_frame(kind::ENROL, None, response.into())).await.map_err(ReadError::Io)?;
    Ok(writer.shutdown().await.map_err(ReadError::Io)?)
}
