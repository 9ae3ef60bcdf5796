//! Tests on the real network of the machine, in real time.

use super::*;
use crate::net::{TcpNet, insert_stale_host};

async fn tcp_node(node: &str) -> Node {
    start(Arc::new(TcpNet), "127.0.0.1:0", identity(node), Limits::DEFAULT).await
}

fn to(node: &Node) -> Target {
    Target { addr: node.transport.local_addr().to_owned(), node: None }
}

#[tokio::test]
async fn calls_of_every_size_are_answered() {
    let (a, b) = (tcp_node("a").await, tcp_node("b").await);
    for bytes in [0, 1, 1_000, 100_000, 10_000_000] {
        let body = Bytes::from(vec![7; bytes]);
        let answer = a.transport.call(&to(&b), TrafficClass::Data, kinds::ECHO, body.clone(), MINUTE).await;
        assert_eq!(answer.unwrap(), body);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_calls_at_once_are_answered() {
    let (a, b) = (tcp_node("a").await, tcp_node("b").await);
    let target = to(&b);
    let calls = (0..5_000_u32).map(|number| {
        let (transport, target) = (a.transport.clone(), target.clone());
        let body = Bytes::copy_from_slice(&number.to_le_bytes());
        tokio::spawn(async move {
            let answer = transport.call(&target, TrafficClass::Data, kinds::ECHO, body.clone(), MINUTE).await;
            assert_eq!(answer.unwrap(), body);
        })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap();
    }
}

#[tokio::test]
async fn stopped_node_is_reported_as_lost_and_then_refuses_connections() {
    let (mut a, b) = (tcp_node("a").await, tcp_node("b").await);
    let target = to(&b);
    a.transport.call(&target, TrafficClass::Control, kinds::ECHO, Bytes::new(), MINUTE).await.unwrap();
    assert_eq!(a.transport.probe(&target.addr, MINUTE).await, ProbeOutcome::Answered(identity("b")));
    b.stop.cancel();
    b.transport.shared.options.tracker.close();
    b.transport.shared.options.tracker.wait().await;
    assert_eq!(a.loss().await, name("b"));
    assert_eq!(a.transport.probe(&target.addr, MINUTE).await, ProbeOutcome::Refused);
    let error = a.transport.call(&target, TrafficClass::Control, kinds::ECHO, Bytes::new(), MINUTE).await;
    assert_matches!(error, Err(CallError::NotSent { reason: NotSent::Unreachable(_) }));
}

/// Returns a name for the port at `addr` that DNS no longer resolves.
fn stale_name(addr: &str) -> String {
    let addr = addr.parse().unwrap();
    insert_stale_host("stale.invalid", addr);
    format!("stale.invalid:{}", addr.port())
}

#[tokio::test]
async fn a_node_is_reached_during_a_dns_outage() {
    let (a, b) = (tcp_node("a").await, tcp_node("b").await);
    let target = Target { addr: stale_name(b.transport.local_addr()), node: Some(name("b")) };
    assert_echo(a.transport.call(&target, TrafficClass::Data, kinds::ECHO, "hello".into(), MINUTE).await);
}

#[tokio::test]
async fn a_stale_address_does_not_prove_that_a_node_is_dead() {
    let (a, replaced) = (tcp_node("a").await, tcp_node("b").await);
    let addr = stale_name(replaced.transport.local_addr());
    replaced.identity.send_modify(|identity| identity.node_addr.clone_from(&addr));
    assert_matches!(a.transport.probe(&addr, MINUTE).await, ProbeOutcome::AnsweredAtStaleAddr(_));
    replaced.identity.send_modify(|identity| identity.cluster = Some(ClusterId(2)));
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    for addr in [replaced.transport.local_addr(), &closed.local_addr().unwrap().to_string()] {
        assert_matches!(a.transport.probe(&stale_name(addr), MINUTE).await, ProbeOutcome::Unreachable(_));
    }
}

#[tokio::test]
async fn busy_node_is_not_taken_for_a_dead_node() {
    // Most connections of each burst are evicted before their hello has been read.
    let limits = Limits { handshakes_per_host_max: 1, ..Limits::DEFAULT };
    let b = start(Arc::new(TcpNet), "127.0.0.1:0", identity("b"), limits).await;
    let a = tcp_node("a").await;
    for _ in 0..10 {
        let burst = (0..20).map(|_| a.transport.probe(b.transport.local_addr(), MINUTE));
        for outcome in futures_util::future::join_all(burst).await {
            assert_eq!(outcome, ProbeOutcome::Answered(identity("b")));
        }
    }
}

#[tokio::test]
async fn http_server_of_hyper_is_recognised() {
    use http_body_util::Empty;
    use hyper::service::service_fn;
    let mut listener = TcpNet.listen("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr();
    tokio::spawn(async move {
        let answer = async |_| Ok::<_, !>(hyper::Response::new(Empty::<Bytes>::new()));
        while let Ok(connection) = listener.accept().await {
            let io = hyper_util::rt::TokioIo::new(connection);
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(io, service_fn(answer)).await;
        }
    });
    let a = tcp_node("a").await;
    let expect = ProbeOutcome::NotClusterKit;
    assert_eq!(a.transport.probe(&addr, MINUTE).await, expect);
}
