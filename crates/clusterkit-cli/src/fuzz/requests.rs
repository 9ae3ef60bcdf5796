//! Sends HTTP and gRPC requests to the routes of a node. None may end in a panic or an internal error.

use std::cell::RefCell;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use clusterkit::ClusterKit;
use clusterkit_data::Options;
use clusterkit_server::Stores;
use tempfile::TempDir;
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;
use tonic::codegen::Service as _;

use super::split;

/// Number of inputs after which the node is replaced, because requests can fill it or change its cluster.
const INPUTS_PER_NODE: usize = 2_000;
/// Size of the files of the log, in bytes. Small files let a node start quickly.
const SEGMENT_BYTES: u64 = 1 << 20;
/// Time after which a request is dropped. Watches and long polls don't end by themselves.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 20 });

struct Node {
    app: Router,
    ck: ClusterKit,
    input_count: usize,
    _home: TempDir,
}

/// Sends the requests of an input, which lines `---` separate. A request has a line with its method and target, lines with
/// headers, an empty line, and its body.
pub(super) fn send(input: &[u8]) {
    thread_local! {
        static NODE: RefCell<Option<(Node, Runtime)>> = const { RefCell::new(None) };
    }
    NODE.with_borrow_mut(|current| {
        if let Some((node, runtime)) = current.take_if(|(node, _)| node.input_count == INPUTS_PER_NODE) {
            runtime.block_on(async { drop(timeout(Duration::from_secs(1), node.ck.stop()).await) });
        }
        let (node, runtime) = current.get_or_insert_with(|| {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            (runtime.block_on(Box::pin(start())), runtime)
        });
        node.input_count += 1;
        for request in split(input, b"\n---\n").filter_map(parse) {
            runtime
                .block_on(async { drop(timeout(REQUEST_TIMEOUT, exchange(&mut node.app, request)).await) });
        }
    });
}

async fn start() -> Node {
    let home = tempfile::tempdir().expect("a directory");
    let options = Options::new("partitions").in_memory().segment_bytes(SEGMENT_BYTES).shards(1);
    let stores = Stores::new(options);
    let builder = ClusterKit::builder("node-1", "127.0.0.1:8080").listen("127.0.0.1:0").data_dir(home.path());
    let builder = builder.insecure().expect(1).partitions(2).replication_factor(1);
    let ck = stores.attach(builder).launch().await.expect("the node starts");
    let (app, _) = stores.run(&ck);
    ck.ready().await.expect("the node forms a cluster");
    ck.protocol().wait_until_serving().await;
    Node { app, ck, input_count: 0, _home: home }
}

fn parse(bytes: &[u8]) -> Option<Request<Body>> {
    let head = split(bytes, b"\n\n").next()?;
    let mut lines = str::from_utf8(head).ok()?.lines();
    let (method, target) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(target);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    let body = bytes.get(head.len() + 2..).unwrap_or_default();
    let is_grpc = target.starts_with("/clusterkit.");
    let prefix = if is_grpc { [&[0][..], &(body.len() as u32).to_be_bytes()].concat() } else { Vec::new() };
    let request =
        request.header("content-type", if is_grpc { "application/grpc" } else { "application/json" });
    request.body([&prefix, body].concat().into()).ok()
}

async fn exchange(app: &mut Router, request: Request<Body>) {
    let line = format!("{} {}", request.method(), request.uri());
    let Ok(response) = app.call(request).await;
    assert_ne!(response.status(), StatusCode::INTERNAL_SERVER_ERROR, "{line}");
    drop(to_bytes(response.into_body(), usize::MAX).await);
}
