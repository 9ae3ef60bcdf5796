//! Tests of the routes that a program adds to those of its node.

use std::net::SocketAddr;

use axum::http::HeaderValue;
use clusterkit::http::limits::BODY_BYTES_MAX;
use clusterkit::http::{self, Endpoint, HttpMethod, JsonBody};
use tokio::net::TcpListener;

use super::check_problem;
use super::client::{TestRequest, get};
use super::node::{TestNode, launch_with, single};

/// Serves the routes of `node` and of its program on another port, and returns the address of that port.
async fn serve(node: &TestNode, program: Vec<Endpoint<()>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address");
    let (ck, router, close) = (node.ck.clone(), http::router_with(&node.ck, program, ()), node.close.clone());
    tokio::spawn(async move { http::serve(&ck, listener, router, close).await });
    addr
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_burst_of_clients_can_connect_while_the_node_is_busy() {
    let (node, listener) = (single().await, TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    let addr = listener.local_addr().expect("an address");
    let _never_polled = http::serve(&node.ck, listener, http::router(&node.ck), node.close.clone());
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn")
        .map_or(128, |text| text.trim().parse().expect("a number"));
    for number in 0..allowed.min(300) {
        let connected = std::net::TcpStream::connect_timeout(&addr, std::time::Duration::from_secs(20));
        assert!(connected.is_ok(), "connection {number}: {connected:?}");
    }
}

#[tokio::test]
async fn a_patch_route_does_not_answer_get() {
    let node = single().await;
    let patch = Endpoint::new(HttpMethod::Patch, "/thing").handler(|| async { "changed" });
    let addr = serve(&node, vec![patch]).await;
    check_problem(&get(addr, "/thing").await, 405, "method_not_allowed");
    assert_eq!(TestRequest::new("PATCH", "/thing").send(addr).await.text, "changed");
}

#[tokio::test]
async fn json_bodies_have_the_size_limit_of_their_route() {
    let node = single().await;
    let limits = [("/small", 16), ("/large", 2 * BODY_BYTES_MAX)];
    let endpoint = |(path, bytes_max)| {
        Endpoint::post(path, |JsonBody(_): JsonBody<String>| async { "read" }).body_bytes_max(bytes_max)
    };
    let addr = serve(&node, limits.map(endpoint).into()).await;
    for (path, bytes_max) in limits {
        let post =
            |bytes: usize| TestRequest::new("POST", path).json(&format!("{:?}", "x".repeat(bytes - 2)));
        assert_eq!(post(bytes_max).send(addr).await.text, "read", "{path}");
        check_problem(&post(bytes_max + 1).send(addr).await, 413, "body_too_large");
    }
}

#[tokio::test]
async fn the_page_of_a_member_may_read_the_exposed_headers() {
    let names = HeaderValue::from_static("etag, x-mine");
    let node = launch_with("node-1", &[], |builder| builder.exposed_headers(names)).await;
    node.ck.ready().await.expect("node is ready");
    let addr = serve(&node, vec![Endpoint::get(http::PAGE_PATH, || async { "page" })]).await;
    let request = TestRequest::get("/v1/topology").header("origin", &format!("http://{}", node.addr));
    assert_eq!(request.send(addr).await.header("access-control-expose-headers"), "etag, x-mine");
}
