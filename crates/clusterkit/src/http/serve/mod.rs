//! Serves a router on a listener: HTTP/1.1 and HTTP/2 on one port, within the bounds of
//! [`limits`](super::limits).

mod activity;
mod admission;
mod reconnect;
mod response_body;
mod stream;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::middleware::from_fn_with_state;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::Service;

pub(super) use self::activity::Activity;
use self::admission::Connections;
pub use self::reconnect::BatchErrors;
use self::reconnect::Reconnect;
use self::response_body::ResponseBody;
use self::stream::ClientStream;
use super::auth::ClientConnection;
use super::edge::outer_edge;
use super::limits::{
    ACCEPT_BATCH_MAX, ACCEPT_PAUSE, CLOSE_TIMEOUT, HEADER_BYTES_MAX, LISTEN_BACKLOG, RESET_STREAMS_MAX,
    SHUTDOWN_GRACE, STREAMS_PER_CONNECTION_MAX, TCP_KEEPALIVE_INTERVAL, TCP_KEEPALIVE_PROBES_MAX,
    TLS_HANDSHAKE_TIMEOUT,
};
use super::request::PortClosing;
use crate::handle::ClusterKit;
use crate::net::{BoxFuture, Slot, Usage, is_same_machine};
use crate::security::TLS_FIRST_BYTE;

/// Serves `router` on `listener` until `stop` is cancelled.
///
/// The port accepts HTTP/1.1 and HTTP/2, with and without TLS, including gRPC if the router has gRPC services. Every
/// response to a valid request has the headers `ck-topology` and `x-request-id`. Error responses without a body get a problem
/// document (RFC 9457). [`limits`](super::limits) lists the limits of the port. The backlog of the listener is set to
/// 1,024 connections. At the limit of connections, a secure node may close a connection with running requests, unless one of its requests
/// has passed the node's check of credentials. Routes that you merge into the router yourself don't have that check.
///
/// A node that has lost its controller for 3 s asks a client for a new connection when it responds with 503, 504 or an event
/// stream. A load balancer can then choose another node. Running requests continue. See [`BatchErrors`] for errors within a success.
///
/// After `stop` is cancelled, long polls and event streams end. Other running requests have
/// [`SHUTDOWN_GRACE`](super::limits::SHUTDOWN_GRACE) to finish; then the function returns. A new connection may still
/// send its first request within [`CLOSE_TIMEOUT`](super::limits::CLOSE_TIMEOUT).
///
/// The future is boxed so that the HTTP server is compiled once, in this crate, and not again in every program
/// that awaits it.
pub fn serve(
    ck: &ClusterKit,
    listener: TcpListener,
    router: Router,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let router = router.layer(from_fn_with_state(ck.clone(), outer_edge));
    let port = Port {
        ck: ck.clone(),
        router,
        stop: stop.clone(),
        abort: CancellationToken::new(),
        tracker: TaskTracker::new(),
    };
    let (settings, shed) = (&ck.shared().settings, ck.shared().counters.connections_shed.clone());
    let connections = Connections::new(settings.connections_max, settings.connections_per_address, shed);
    // Listening again only changes the length of the queue, which is 128 after `TcpListener::bind`. An error only costs latency.
    rustix::net::listen(&listener, LISTEN_BACKLOG).ok();
    Box::pin(async move {
        for number in (1..=ACCEPT_BATCH_MAX).cycle() {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => {
                        port.take(stream, peer, &connections);
                        // Otherwise a burst of new connections gets ahead of the requests on existing ones.
                        if number == ACCEPT_BATCH_MAX {
                            tokio::task::yield_now().await;
                        }
                    }
                    Err(error) => {
                        tracing::warn!(target: "clusterkit::http", %error, "cannot accept a connection; trying again; if this repeats, check the limit of open files");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                () = stop.cancelled() => break,
            }
        }
        port.take_backlog(listener, &connections).ok();
        port.tracker.close();
        if timeout(SHUTDOWN_GRACE, port.tracker.wait()).await.is_err() {
            port.abort.cancel();
            port.tracker.wait().await;
        }
    })
}

/// State shared by the connections of one port.
#[derive(Clone)]
struct Port {
    ck: ClusterKit,
    router: Router,
    /// Cancelled when the port stops accepting requests.
    stop: CancellationToken,
    /// Cancelled when the grace period for running requests is over.
    abort: CancellationToken,
    tracker: TaskTracker,
}

impl Port {
    fn take(&self, stream: TcpStream, peer: SocketAddr, connections: &Connections) {
        let activity = Activity::new();
        if self.ck.shared().tls.is_none() {
            activity.set_known();
        }
        let Some(slot) = connections.admit(peer.ip(), activity.clone()) else {
            tracing::debug!(target: "clusterkit::http", %peer, "connection closed: too many connections");
            return;
        };
        // Disables Nagle's algorithm, so that small responses are sent immediately. An error only costs
        // latency.
        drop(stream.set_nodelay(true));
        enable_keepalive(&stream).ok();
        // Every request clones the token, which takes a lock. So each connection gets its own.
        let port = Self { stop: self.stop.child_token(), ..self.clone() };
        self.tracker.spawn(port.serve(stream, peer, activity, slot));
    }

    /// Closes the listener. Serves the connections in its backlog, because their clients may have sent a request already.
    /// Ends with an error once the backlog is empty.
    fn take_backlog(&self, listener: TcpListener, connections: &Connections) -> std::io::Result<()> {
        // The runtime may not have noticed these connections yet.
        let listener = listener.into_std()?;
        for _ in 0..LISTEN_BACKLOG {
            let (stream, peer) = listener.accept()?;
            stream.set_nonblocking(true)?;
            self.take(TcpStream::from_std(stream)?, peer, connections);
        }
        Ok(())
    }

    /// Returns when the port has closed, and a new connection has had time for its first request.
    async fn closed(&self, activity: &Activity) {
        self.stop.cancelled().await;
        activity.first_request().await;
    }

    /// Performs the TLS handshake if the client begins one.
    async fn accept(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        activity: Activity,
    ) -> std::io::Result<(impl AsyncRead + AsyncWrite + Unpin + Send + use<>, ClientConnection)> {
        let is_local = is_same_machine(stream.local_addr()?.ip(), peer.ip());
        let client = ClientConnection {
            peer: Some(peer),
            is_local,
            is_tls: false,
            node: None,
            activity: Some(activity),
        };
        let mut first = [0];
        match &self.ck.shared().tls {
            Some(tls) if stream.peek(&mut first).await? == 1 && first == [TLS_FIRST_BYTE] => {
                let (stream, node) =
                    timeout(TLS_HANDSHAKE_TIMEOUT, Box::pin(tls.accept_public(stream))).await??;
                Ok((Either::Left(Box::new(stream)), ClientConnection { is_tls: true, node, ..client }))
            }
            _ => Ok((Either::Right(stream), client)),
        }
    }

    /// Serves one connection until it ends.
    async fn serve(
        self,
        stream: TcpStream,
        peer: SocketAddr,
        activity: Activity,
        slot: Slot<super::ClientId>,
    ) {
        let mut closed = pin!(self.closed(&activity));
        let (stream, client) = tokio::select! {
            biased;
            accepted = self.accept(stream, peer, activity.clone()) => match accepted {
                Ok(accepted) => accepted,
                Err(error) => return note(Err(error.into()), peer),
            },
            () = activity.silence() => return,
            () = slot.evicted.cancelled() => return,
            () = &mut closed => return,
        };
        let distrusted = client.node.as_ref().map_or_default(|node| node.distrusted.clone());
        let io = TokioIo::new(ClientStream::new(stream, activity.clone()));
        let mut builder = Builder::new(TrackedExecutor(self.tracker.clone()));
        // `Activity` enforces the timeouts, for both protocols in the same way.
        builder.http1().header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
            .max_header_list_size(u32::try_from(HEADER_BYTES_MAX).unwrap_or(u32::MAX));
        let reconnect = Arc::new(Reconnect::new(self.ck.clone()));
        let served =
            service_fn(|request| self.answer(request, peer, client.clone(), &activity, reconnect.clone()));
        let mut connection = pin!(builder.serve_connection(io, served));
        let end = async {
            tokio::select! {
                () = activity.silence() => Some(CLOSE_TIMEOUT),
                // A request may have begun since the eviction.
                () = slot.evicted.cancelled() => (activity.usage() == Usage::Busy).then_some(SHUTDOWN_GRACE),
                () = closed => Some(SHUTDOWN_GRACE),
                () = distrusted.cancelled() => Some(CLOSE_TIMEOUT),
                () = self.abort.cancelled() => None,
            }
        };
        // These sets poll their future only when its own timer or token has woken it, not for every request.
        let mut end = FuturesUnordered::from_iter([end]);
        let mut go_away = FuturesUnordered::from_iter([reconnect.go_away()]);
        let closing = loop {
            tokio::select! {
                ended = connection.as_mut() => return note(ended, peer),
                closing = end.next() => break closing.flatten(),
                // Happens at most once. The running requests get no deadline, because they may still succeed.
                Some(()) = go_away.next() => connection.as_mut().graceful_shutdown(),
            }
        };
        let Some(closing) = closing else { return };
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            ended = timeout(closing, connection.as_mut()) => if let Ok(ended) = ended { note(ended, peer) },
            () = self.abort.cancelled() => {}
        }
    }

    fn answer(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
        client: ClientConnection,
        activity: &Activity,
        reconnect: Arc<Reconnect>,
    ) -> impl Future<Output = Result<Response<ResponseBody>, !>> + Send + use<> {
        let version = request.version();
        let running = activity.begin(version);
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(peer));
        request.extensions_mut().insert(client);
        request.extensions_mut().insert(PortClosing(self.stop.clone()));
        let mut router = self.router.clone();
        async move {
            let mut response = router.call(request).await?;
            reconnect.handle_response(version, &mut response);
            let memory = response.extensions_mut().remove();
            Ok(response.map(|body| ResponseBody::new(body, running, memory)))
        }
    }
}

/// Makes the kernel probe a quiet connection. A gRPC stream without messages would otherwise outlive a client that has vanished.
fn enable_keepalive(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, TCP_KEEPALIVE_PROBES_MAX)
}

fn note(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>, peer: SocketAddr) {
    if let Err(error) = ended {
        tracing::debug!(target: "clusterkit::http", %error, %peer, "connection failed");
    }
}

/// Spawns the tasks of HTTP/2 requests on the tracker, so that shutdown waits for them.
#[derive(Clone)]
struct TrackedExecutor(TaskTracker);

impl<F> Executor<F> for TrackedExecutor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        self.0.spawn(future);
    }
}
