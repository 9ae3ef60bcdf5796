//! Persistent connections to a node that has lost its controller.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::routing::get;
use axum::{Extension, Router};
use clusterkit::http::{self, BatchErrors, code};
use clusterkit::{ClusterKit, ControllerConfig};
use futures_util::stream::once;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::PATIENCE;
use super::node::{TestNode, launch, single, three_with};

/// Pause between the requests of a client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// One connection of a client.
enum Connection {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Connection {
    async fn http1(addr: SocketAddr) -> Self {
        let stream = TokioIo::new(TcpStream::connect(addr).await.expect("a connection"));
        let (sender, connection) = http1::handshake(stream).await.expect("HTTP/1.1");
        tokio::spawn(connection);
        Self::Http1(sender)
    }

    async fn http2(addr: SocketAddr) -> Self {
        let stream = TokioIo::new(TcpStream::connect(addr).await.expect("a connection"));
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self::Http2(sender)
    }

    async fn get(&mut self, path: &str) -> hyper::Result<Response<Incoming>> {
        let request = Request::get(format!("http://localhost{path}")).body(Body::empty()).expect("a request");
        match self {
            Self::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request).await
            }
            Self::Http2(sender) => sender.send_request(request).await,
        }
    }

    /// Repeats a request until the connection takes no more. Returns whether the last response had `connection: close`.
    async fn repeat_until_refused(&mut self, path: &str) -> bool {
        let repeat = async {
            let (mut pace, mut is_announced) = (interval(REQUEST_INTERVAL), false);
            while let Ok(response) = self.get(path).await {
                is_announced = response.headers().get("connection").is_some_and(|value| value == "close");
                response.collect().await.expect("a complete response");
                pace.tick().await;
            }
            is_announced
        };
        timeout(PATIENCE, repeat).await.expect("the node ends the connection")
    }
}

/// Serves routes with fixed responses on another port of the node. `/stream` sends its body when `release` is cancelled.
async fn serve(ck: &ClusterKit, release: CancellationToken) -> SocketAddr {
    let stream = || async {
        Body::from_stream(once(async move {
            release.cancelled().await;
            std::io::Result::Ok("end")
        }))
    };
    let router = Router::new()
        .route("/ok", get(|| async { "ok" }))
        .route("/unavailable", get(|| async { StatusCode::SERVICE_UNAVAILABLE }))
        .route("/timeout", get(|| async { StatusCode::GATEWAY_TIMEOUT }))
        .route("/grpc", get(|| async { [("grpc-status", "14")] }))
        .route("/refused-batch", get(|| async { Extension(BatchErrors(vec![code::INVALID_VALUE])) }))
        .route("/events", get(|| async { [("content-type", "text/event-stream")] }))
        .route("/stream", get(stream));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address");
    tokio::spawn(http::serve(ck, listener, router, CancellationToken::new()));
    addr
}

/// Starts three nodes, and crashes two of them. Returns the third when it has begun to close connections.
async fn without_controller() -> TestNode {
    let started = Instant::now();
    // With the default timeouts, the loss of the controller is noticed long before connections may be closed.
    let mut nodes = three_with(|builder| builder.controller(ControllerConfig::default())).await;
    let survivor = nodes.pop().expect("three nodes");
    let mut connection = Connection::http1(survivor.addr).await;
    for node in nodes {
        node.ck.protocol().abort().await;
    }
    assert!(connection.repeat_until_refused("/readyz").await, "the last response has `connection: close`");
    assert!(started.elapsed() >= Duration::from_secs(3), "connections stay open for the time of an election");
    survivor
}

#[tokio::test]
async fn a_node_without_a_controller_ends_an_http2_connection_after_its_running_requests() {
    let (node, release) = (without_controller().await, CancellationToken::new());
    let addr = serve(&node.ck, release.clone()).await;
    let mut running = Vec::new();
    for path in ["/unavailable", "/timeout", "/events"] {
        let started = Instant::now();
        let mut connection = Connection::http2(addr).await;
        running.push(connection.get("/stream").await.expect("a response"));
        connection.repeat_until_refused(path).await;
        assert!(started.elapsed() >= Duration::from_secs(1), "a new connection stays open");
    }
    // By now, the first stream has outlasted the time that an idle connection gets to close.
    release.cancel();
    for stream in running {
        assert_eq!(stream.collect().await.expect("a complete response").to_bytes(), "end");
    }
}

#[tokio::test]
async fn a_connection_stays_open_for_other_responses_and_at_a_node_that_has_not_lost_a_controller() {
    let silent_seed = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let starting = launch("starting", &[silent_seed.local_addr().expect("an address").to_string()]).await;
    let (member, alone) = (single().await, without_controller().await);
    let mut connections = Vec::new();
    for (node, path) in [
        (&member, "/unavailable"),
        (&starting, "/unavailable"),
        (&alone, "/ok"),
        (&alone, "/grpc"),
        (&alone, "/refused-batch"),
    ] {
        let addr = serve(&node.ck, CancellationToken::new()).await;
        connections.extend([(Connection::http1(addr).await, path), (Connection::http2(addr).await, path)]);
    }
    // From the second round on, the connections are old enough to be closed.
    for _ in 0..3 {
        for (connection, path) in &mut connections {
            connection.get(path).await.expect("an open connection").collect().await.expect("a body");
        }
        Connection::http1(alone.addr).await.repeat_until_refused("/readyz").await;
    }
}
