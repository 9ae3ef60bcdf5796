//! The handshake at the beginning of a connection, for both sides.

use std::error::Error;
use std::io;
use std::sync::Arc;

use clusterkit_core::id::{ClusterId, Incarnation, NodeId, StoreId};
use clusterkit_wire::frame::{FrameError, MessageType, kind};
use clusterkit_wire::hello::{
    Hello, HelloError, Identity, PROTOCOLS, Refusal, Refused, TrafficClass, Welcome, common_protocol,
};
use clusterkit_wire::limits::HELLO_BYTES_MAX;
use clusterkit_wire::versioned::DecodeError;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::Shared;
use super::limits::{CONNECT_TIMEOUT, HELLO_TIMEOUT};
use super::link::ConnectionError;
use super::secure::{self, PeerTrust};
use super::stream::{FrameReader, FrameWriter, ReadError, own_frame, split};
use crate::net::Connection;
use crate::security::Tls;

/// A connection after the handshake.
pub(super) struct EstablishedConnection {
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
    pub(super) peer: Arc<Identity>,
    pub(super) class: TrafficClass,
    /// Cancelled when the certificate of the other node has to be checked again, on a new connection.
    pub(super) distrusted: CancellationToken,
}

/// A connection could not be established. Nothing but a hello was sent.
#[derive(Debug, Clone)]
pub(super) enum DialError {
    /// A ClusterKit node responded, but its response is damaged or of a newer release.
    InvalidResponse(Arc<io::Error>),
    Io(Arc<io::Error>),
    NotClusterKit,
    Refused(Box<Refused>),
    TimedOut,
    Tls(Arc<io::Error>),
}

pub(super) type DialResult = Result<EstablishedConnection, DialError>;

/// Opens a connection, without a handshake.
pub(super) async fn connect(shared: &Shared, addr: &str) -> Result<Connection, DialError> {
    let connecting = timeout(CONNECT_TIMEOUT, shared.options.net.connect_allowing_stale(addr));
    Ok(connecting.await.map_err(|_| DialError::TimedOut)??)
}

/// Performs the handshake on a new connection to `addr`.
pub(super) async fn shake_hands(
    shared: &Shared,
    addr: &str,
    connection: Connection,
    hello: Hello,
) -> DialResult {
    let introducing = async {
        let Some(tls) = shared.options.tls.as_ref().filter(|tls| !tls.trusts(&connection)) else {
            return introduce(shared, connection, hello).await;
        };
        match introduce_with_tls(shared, tls, connection, hello).await {
            Err(error) => Err(secure::explain(shared, addr, error).await),
            established => established,
        }
    };
    timeout(HELLO_TIMEOUT, Box::pin(introducing)).await.map_err(|_| DialError::TimedOut)?
}

async fn introduce_with_tls(shared: &Shared, tls: &Tls, connection: Connection, hello: Hello) -> DialResult {
    let (connection, certified) = tls.connect(connection).await?;
    let established = introduce(shared, connection, hello).await?;
    if established.peer.node.as_str() != certified.node {
        let problem = "the certificate is that of another node; give each node its own";
        return Err(io::Error::new(io::ErrorKind::InvalidData, problem).into());
    }
    Ok(EstablishedConnection { distrusted: certified.distrusted, ..established })
}

async fn introduce(shared: &Shared, connection: Connection, hello: Hello) -> DialResult {
    let (class, cluster) = (hello.class, hello.identity.cluster);
    let (mut reader, mut writer) = split(connection, HELLO_BYTES_MAX, class.frame_bytes_max());
    // A busy node sends its refusal and closes without reading. Writing then fails, but the refusal can still
    // be read.
    let sent = writer.send_first(&own_frame(kind::HELLO, cluster, hello.encode())).await;
    let answer = read_welcome(&mut reader).await;
    if let (Err(error), Err(DialError::Io(_))) = (sent, &answer) {
        return Err(error.into());
    }
    let peer = answer?;
    if let Some(reason) = other_cluster(&peer, cluster) {
        return Err(DialError::Refused(Box::new(Refused { reason, identity: peer })));
    }
    reader.allow(class, shared.frame_memory[class.index()].clone());
    let distrusted = CancellationToken::new();
    Ok(EstablishedConnection { reader, writer, peer: Arc::new(peer), class, distrusted })
}

async fn read_welcome(reader: &mut FrameReader) -> Result<Identity, DialError> {
    let frame = reader.first(HELLO_TIMEOUT).await?;
    match (frame.kind, frame.exchange) {
        (kind::WELCOME, MessageType::Response) => {
            let Welcome { protocol, identity } = Welcome::decode(&frame.body)?;
            if PROTOCOLS.contains(&protocol) {
                return Ok(identity);
            }
            let reason = Refusal::ProtocolUnknown { min: protocol, max: protocol };
            Err(DialError::Refused(Box::new(Refused { reason, identity })))
        }
        (kind::REFUSED, MessageType::ErrorResponse) => {
            Err(DialError::Refused(Box::new(Refused::decode(&frame.body)?)))
        }
        // A server that echoes its input.
        (kind::HELLO, _) => Err(DialError::NotClusterKit),
        (kind, _) => Err(DialError::invalid(ConnectionError::Unexpected { kind })),
    }
}

/// Returns true if both nodes have a cluster, and not the same one.
pub(super) fn differ(one: Option<ClusterId>, other: Option<ClusterId>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// Returns a refusal if the answering node belongs to another cluster than `dialling`.
fn other_cluster(answering: &Identity, dialling: Option<ClusterId>) -> Option<Refusal> {
    let cluster = answering.cluster.filter(|_| differ(answering.cluster, dialling))?;
    Some(Refusal::OtherCluster { cluster, name: answering.cluster_name.clone() })
}

/// Reads the hello on an incoming connection and responds to it. Each established connection takes a permit
/// from `connection_permits`. If `evicted` is cancelled before the hello has been read, the connection is refused
/// as busy.
pub(super) async fn answer(
    shared: &Shared,
    connection: Connection,
    evicted: &CancellationToken,
) -> Result<(EstablishedConnection, OwnedSemaphorePermit), ConnectionError> {
    let (connection, trust) = secure::accept(shared, connection, evicted).await?;
    if let PeerTrust::Enrolling = trust {
        let answered = evicted.run_until_cancelled(secure::answer_enrolment(shared, connection));
        return Err(answered.await.and_then(Result::err).unwrap_or(ConnectionError::Enrolment));
    }
    let (mut reader, mut writer) = split(connection, HELLO_BYTES_MAX, HELLO_BYTES_MAX);
    let heard = tokio::select! {
        biased;
        heard = read_hello(&mut reader) => heard?,
        // Without a refusal, a node that checks whether this node is alive would take the reset for a dead node.
        () = evicted.cancelled() => Err(Refusal::Busy),
    };
    let is_authentic = match (&trust, &heard) {
        (PeerTrust::Certified(certified), Ok(hello)) => hello.identity.node.as_str() == certified.node,
        (trust, _) => !matches!(trust, PeerTrust::Untrusted),
    };
    let (own, heard) =
        if is_authentic { (shared.own(), heard) } else { (anonymous(), Err(Refusal::Unauthenticated)) };
    let cluster = own.cluster;
    let (protocol, hello, permit) = match heard.and_then(|hello| check_hello(shared, &own, hello)) {
        Ok(accepted) => accepted,
        Err(reason) => {
            let refused = Refused { reason, identity: own };
            // The refusal is best effort: the other side may have disconnected.
            if writer.send_first(&own_frame(kind::REFUSED, cluster, refused.encode())).await.is_ok() {
                let _ = writer.shutdown().await;
            }
            return Err(ConnectionError::Refused(refused.reason));
        }
    };
    let welcome = Welcome { protocol, identity: own };
    writer.send_first(&own_frame(kind::WELCOME, cluster, welcome.encode())).await.map_err(ReadError::Io)?;
    reader.allow(hello.class, shared.frame_memory[hello.class.index()].clone());
    writer.bytes_max = hello.class.frame_bytes_max();
    let distrusted = match trust {
        PeerTrust::Certified(certified) => certified.distrusted,
        _ => CancellationToken::new(),
    };
    let (peer, class) = (Arc::new(hello.identity), hello.class);
    Ok((EstablishedConnection { reader, writer, peer, class, distrusted }, permit))
}

/// Returns an identity that tells a stranger nothing about this node.
fn anonymous() -> Identity {
    Identity {
        cluster: None,
        cluster_name: String::new(),
        node: NodeId::new("unknown").expect("a valid node id"),
        store: StoreId(0),
        incarnation: Incarnation(0),
        node_addr: String::new(),
        public_addr: String::new(),
        software: String::new(),
    }
}

/// Reads the hello. Returns the inner error if the hello must be refused, and the outer error if the
/// connection is unusable.
async fn read_hello(reader: &mut FrameReader) -> Result<Result<Hello, Refusal>, ConnectionError> {
    match reader.first(HELLO_TIMEOUT).await {
        Ok(frame) if (frame.kind, frame.exchange) == (kind::HELLO, MessageType::Request) => {
            Ok(Hello::decode(&frame.body).map_err(|error| match error {
                HelloError::Decode(DecodeError::Version { .. }) => protocols_known(),
                error => malformed(&error),
            }))
        }
        Ok(frame) => Ok(Err(malformed(&ConnectionError::Unexpected { kind: frame.kind }))),
        Err(ReadError::Frame(FrameError::TooLarge { .. })) => Ok(Err(Refusal::MessageTooLarge)),
        Err(ReadError::Frame(error)) => Ok(Err(malformed(&error))),
        Err(error) => Err(error.into()),
    }
}

/// Logs the cause, which the refusal doesn't carry. The level is low, because strangers can send such hellos.
fn malformed(error: &dyn Error) -> Refusal {
    debug!(%error, "invalid hello message");
    Refusal::Malformed
}

fn protocols_known() -> Refusal {
    Refusal::ProtocolUnknown { min: *PROTOCOLS.start(), max: *PROTOCOLS.end() }
}

/// Protocol version, hello and permit of an accepted connection.
type AcceptedHandshake = (u16, Hello, OwnedSemaphorePermit);

fn check_hello(shared: &Shared, own: &Identity, hello: Hello) -> Result<AcceptedHandshake, Refusal> {
    let protocol = common_protocol(&PROTOCOLS, &hello.protocols()).ok_or_else(protocols_known)?;
    let theirs = &hello.identity;
    if let Some(reason) = other_cluster(own, theirs.cluster) {
        return Err(reason);
    }
    if theirs.node == own.node && theirs.store != own.store {
        return Err(Refusal::NodeIdClash { node: own.node.clone(), addr: own.node_addr.clone() });
    }
    let permit = shared.connection_permits.clone().try_acquire_owned().map_err(|_| Refusal::Busy)?;
    Ok((protocol, hello, permit))
}

impl DialError {
    fn invalid(error: impl Error + Send + Sync + 'static) -> Self {
        Self::InvalidResponse(Arc::new(io::Error::other(error)))
    }
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}

impl From<ReadError> for DialError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Ended => Self::from(io::Error::from(io::ErrorKind::UnexpectedEof)),
            ReadError::Frame(error) => Self::invalid(error),
            ReadError::Io(error) => Self::from(error),
            ReadError::Silent | ReadError::TooSlow => Self::TimedOut,
            ReadError::Stranger => Self::NotClusterKit,
        }
    }
}

impl From<HelloError> for DialError {
    fn from(error: HelloError) -> Self {
        Self::invalid(error)
    }
}
