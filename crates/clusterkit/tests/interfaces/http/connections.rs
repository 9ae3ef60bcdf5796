//! Connections of strangers and of vanished clients don't keep their place.

use std::net::SocketAddr;

use axum::body::Body;
use clusterkit::http;
use futures_util::stream::pending;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::PATIENCE;
use super::node::{TestNode, eventually, launch_with};

/// Serves a port for two connections, with a route `/endless` that needs no credential.
async fn small_port() -> (TestNode, SocketAddr) {
    let node = launch_with("node-1", &[], |builder| builder.connections_max(2)).await;
    node.ck.ready().await.expect("node is ready");
    let endless = axum::routing::get(async || Body::from_stream(pending::<std::io::Result<Vec<u8>>>()));
    let router = http::router(&node.ck).route("/endless", endless);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address");
    tokio::spawn(http::serve(&node.ck, listener, router, node.close.clone()));
    (node, addr)
}

/// Sends a `GET`, and returns the connection if a successful response begins.
async fn open(addr: SocketAddr, path: &str) -> Option<TcpStream> {
    let (mut stream, mut start) = (TcpStream::connect(addr).await.ok()?, [0; 12]);
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await.ok()?;
    timeout(PATIENCE, stream.read_exact(&mut start)).await.expect("a response or the end").ok()?;
    assert_eq!(&start, b"HTTP/1.1 200");
    Some(stream)
}

#[tokio::test]
async fn a_full_port_closes_the_request_of_a_stranger_but_not_that_of_a_known_client() {
    let (_node, addr) = small_port().await;
    let _known = open(addr, "/v1/events").await.expect("the first place");
    let mut stranger = open(addr, "/endless").await.expect("the second place");
    let _newcomer = open(addr, "/v1/events").await.expect("the stranger's place");
    drop(timeout(PATIENCE, stranger.read_to_end(&mut Vec::new())).await.expect("the connection is closed"));
    assert!(open(addr, "/livez").await.is_none());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_kernel_probes_a_quiet_connection() {
    let (_node, addr) = small_port().await;
    let stream = open(addr, "/endless").await.expect("a place");
    let ports = [addr, stream.local_addr().expect("an address")].map(|addr| format!(":{:04X}", addr.port()));
    // The sixth field starts with the pending timer, which is 2 for keepalive.
    let is_probed = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields[1].ends_with(&ports[0]) && fields[2].ends_with(&ports[1]) && fields[5].starts_with("02:")
    };
    let sockets = || std::fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
    eventually("a keepalive timer", || sockets().lines().any(is_probed)).await;
}
