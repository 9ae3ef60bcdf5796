//! Tests of the HTTP client that a program uses for requests to other nodes.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::routing::{get, post};
use clusterkit::http::limits::{CLIENT_REQUESTS_PER_NODE_MAX, CLIENT_RESPONSE_BYTES_MAX};
use clusterkit::http::{HttpClient, RequestError};
use clusterkit::{ClusterKit, NodeId};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::node::eventually;

/// A program that embeds a node and serves its own routes on the public port.
struct Program {
    ck: ClusterKit,
    node: NodeId,
    _dir: TempDir,
}

impl Program {
    async fn start(routes: Router) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move { axum::serve(listener, routes).await });
        Self::start_at(&addr).await
    }

    async fn start_at(public_addr: &str) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = ClusterKit::builder("node-1", public_addr).listen("127.0.0.1:0").data_dir(dir.path());
        let ck = builder.start().await.expect("a node");
        Self { node: ck.node_id().clone(), ck, _dir: dir }
    }

    async fn refusal(&self, client: &HttpClient, path: &str) -> RequestError {
        client.get(&self.node, path).await.expect_err("request fails")
    }
}

fn source_of(error: &RequestError) -> String {
    std::error::Error::source(error).expect("the error has a source").to_string()
}

#[tokio::test]
async fn nodes_are_asked_by_their_ids() {
    let echo = post(|body: String| async move { format!("{body} came") });
    let program = Program::start(Router::new().route("/echo", echo)).await;
    let (client, node) = (program.ck.http(), &program.node);
    let answer = client.post_json(node, "/echo?x=1", "{}").await.expect("response");
    assert_eq!(answer.body(), "{} came");
    let missing = client.get(node, "/nothing").await.expect("response with any status");
    assert_eq!(missing.status(), 404);
}

#[tokio::test]
async fn invalid_requests_are_refused_without_sending() {
    let program = Program::start(Router::new()).await;
    let client = program.ck.http();
    let stranger = NodeId::new("stranger").expect("valid node id");
    let error = client.get(&stranger, "/").await.expect_err("unknown node");
    assert_matches!(&error, RequestError::NotSent { node, .. } if *node == stranger);
    for path in ["no path", "http://127.0.0.1/other", "*", ""] {
        let error = program.refusal(&client, path).await;
        assert!(!error.was_sent(), "{path}: {error:?}");
    }
}

#[tokio::test]
async fn connection_errors_report_that_nothing_was_sent() {
    // Bound but not listening, so that nothing else can take the port during the test.
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let addr = socket.local_addr().expect("an address").to_string();
    let program = Program::start_at(&addr).await;
    let error = program.refusal(&program.ck.http(), "/").await;
    assert!(!error.was_sent(), "{error:?}");
    assert!(error.to_string().contains(&format!("was not sent: cannot connect to {addr}: ")), "{error:?}");
}

#[tokio::test]
async fn lost_connections_report_that_the_request_may_have_been_carried_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.readable().await.expect("a request");
        }
    });
    let program = Program::start_at(&addr).await;
    let error = program.refusal(&program.ck.http(), "/").await;
    assert!(error.was_sent(), "{error:?}");
}

#[tokio::test]
async fn requests_without_response_time_out() {
    let never = get(|| async { std::future::pending::<String>().await });
    let program = Program::start(Router::new().route("/", never)).await;
    let client = program.ck.http().timeout(Duration::from_millis(50));
    let error = program.refusal(&client, "/").await;
    assert!(error.was_sent(), "{error:?}");
    assert_eq!(source_of(&error), "no response within 50ms");
    assert!(error.to_string().contains("(no response within 50ms)"), "{error}");
}

#[tokio::test]
async fn oversized_responses_are_refused() {
    let long = get(|| async { vec![0_u8; CLIENT_RESPONSE_BYTES_MAX + 1] });
    let program = Program::start(Router::new().route("/", long)).await;
    let error = program.refusal(&program.ck.http(), "/").await;
    assert!(error.was_sent(), "{error:?}");
    let text = format!("the response is larger than {CLIENT_RESPONSE_BYTES_MAX} bytes; request less data");
    assert_eq!(source_of(&error), text);
}

/// The handler counts concurrent requests, and holds them until the test releases them.
#[tokio::test]
async fn concurrent_requests_to_one_node_are_limited() {
    let (here, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
    let held = {
        let (here, gate) = (here.clone(), gate.clone());
        get(async move || {
            here.fetch_add(1, Ordering::SeqCst);
            gate.acquire().await.expect("the semaphore is never closed").forget();
            "done"
        })
    };
    let program = Program::start(Router::new().route("/", held)).await;
    let mut asked = JoinSet::new();
    for _ in 0..=CLIENT_REQUESTS_PER_NODE_MAX {
        let (client, node) = (program.ck.http(), program.node.clone());
        asked.spawn(async move { client.get(&node, "/").await });
    }
    eventually("all but one arrived", || here.load(Ordering::SeqCst) == CLIENT_REQUESTS_PER_NODE_MAX).await;
    gate.add_permits(1);
    eventually("the last one arrived", || here.load(Ordering::SeqCst) > CLIENT_REQUESTS_PER_NODE_MAX).await;
    gate.add_permits(CLIENT_REQUESTS_PER_NODE_MAX);
    while let Some(answer) = asked.join_next().await {
        assert_eq!(answer.expect("no panic").expect("response").body(), "done");
    }
}
