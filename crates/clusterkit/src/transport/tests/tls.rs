//! Connections with TLS, on the real network of the machine.

use clusterkit_core::access::Authority;
use tokio::io::AsyncReadExt as _;

use super::*;
use crate::net::{Clock as _, SystemClock, TcpNet};
use crate::security::{Security, create_authority};

/// Starts the node `node` with a certificate for the node `certified`.
async fn tls_node(node: &str, certified: &str, authority: &Authority) -> Node {
    let tls =
        Tls::new(Security::default().trust_local(false), "demo", certified, Arc::new(SystemClock)).unwrap();
    tls.renew(std::slice::from_ref(authority), Vec::new()).unwrap();
    start_with(Arc::new(TcpNet), "127.0.0.1:0", identity(node), Limits::DEFAULT, Some(Arc::new(tls))).await
}

fn authority() -> Authority {
    create_authority(None, SystemClock.wall()).unwrap()
}

async fn echo(from: &Node, to: &Node) -> CallResult {
    let target = Target { addr: to.transport.local_addr().to_owned(), node: None };
    from.transport.call(&target, TrafficClass::Data, kinds::ECHO, vec![7; 100_000].into(), MINUTE).await
}

#[tokio::test]
async fn a_node_cannot_use_the_certificate_of_another_node() {
    let authority = authority();
    let (a, b) = (tls_node("a", "a", &authority).await, tls_node("b", "b", &authority).await);
    assert_eq!(echo(&a, &b).await.unwrap().len(), 100_000);
    let impostor = tls_node("c", "b", &authority).await;
    assert!(echo(&impostor, &a).await.unwrap_err().to_string().contains("the certificate of this node"));
    assert!(echo(&a, &impostor).await.unwrap_err().to_string().contains("that of another node"));
}

#[tokio::test]
async fn a_failed_handshake_is_no_proof_of_death() {
    let a = tls_node("a", "a", &authority()).await;
    let probe = async |addr: &str| a.transport.probe(addr, MINUTE).await;
    let unknown = ProbeOutcome::Unreachable(std::io::ErrorKind::PermissionDenied);
    assert_eq!(probe(tls_node("b", "b", &authority()).await.transport.local_addr()).await, unknown);
    let insecure = start(Arc::new(TcpNet), "127.0.0.1:0", identity("c"), Limits::DEFAULT).await;
    assert_eq!(insecure.transport.probe(a.transport.local_addr(), MINUTE).await, unknown);

    // Closes each connection with unread data, which resets it, as a node with too many handshakes does.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let resets = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.read_u8().await);
        }
    });
    assert_eq!(probe(&addr).await, unknown);
    resets.abort();
    drop(resets.await);
    assert_eq!(probe(&addr).await, ProbeOutcome::Refused);
}

#[tokio::test]
async fn a_call_in_flight_completes_when_its_authority_is_retired() {
    let first = authority();
    let second = create_authority(Some(&first), SystemClock.wall()).unwrap();
    let (a, b) = (tls_node("a", "a", &first).await, tls_node("b", "b", &first).await);
    let target = Target { addr: b.transport.local_addr().to_owned(), node: None };
    let held = a.transport.call(&target, TrafficClass::Data, kinds::GATED, Bytes::new(), MINUTE);
    let rotation = async {
        // Calls of one connection are sent in order.
        echo(&a, &b).await.unwrap();
        let authorities = [Authority { is_retired: true, ..first }, second];
        for node in [&a, &b] {
            node.transport.shared.options.tls.as_ref().unwrap().renew(&authorities, Vec::new()).unwrap();
        }
        for _ in 0..2 {
            echo(&a, &b).await.unwrap();
        }
        b.gate.send_replace(true);
    };
    tokio::join!(biased; held, rotation).0.unwrap();
}

/// The other node may be a thief with the disk of a removed node, who doesn't close the connection.
#[tokio::test]
async fn an_open_connection_is_closed_when_its_authority_is_retired() {
    let first = authority();
    let second = create_authority(Some(&first), SystemClock.wall()).unwrap();
    let (thief, node) = (tls_node("a", "a", &first).await, tls_node("b", "b", &first).await);
    echo(&thief, &node).await.unwrap();
    let authorities = [Authority { is_retired: true, ..first }, second];
    node.transport.shared.options.tls.as_ref().unwrap().renew(&authorities, Vec::new()).unwrap();
    let mut attempts = tokio::time::interval(Duration::from_millis(100));
    let is_shut_out = async {
        while echo(&thief, &node).await.is_ok() {
            attempts.tick().await;
        }
    };
    tokio::time::timeout(MINUTE, is_shut_out).await.expect("the node closes the connection");
}
