use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::net::{Connection, Listener, MemHost};
use clusterkit_wire::hello::Refusal;

fn of_cluster(node: &str, cluster: Option<u64>) -> Identity {
    Identity { cluster: cluster.map(ClusterId), ..identity(node) }
}

async fn pair(net: &MemNet, a: Identity, b: Identity) -> (Node, Node) {
    (node_with(net, a, Limits::DEFAULT).await, node_with(net, b, Limits::DEFAULT).await)
}

#[tokio::test(start_paused = true)]
async fn nodes_of_two_clusters_refuse_each_other() {
    let net = MemNet::new();
    let other = Identity { cluster_name: "other".into(), ..of_cluster("b", Some(2)) };
    let (a, b) = pair(&net, identity("a"), other.clone()).await;
    let error = a.echo("b").await.unwrap_err();
    let reason = Refusal::OtherCluster { cluster: ClusterId(2), name: "other".into() };
    assert_matches!(&error, CallError::NotSent { reason: NotSent::Refused { reason: found } } if *found == reason);
    assert_eq!(
        error.to_string(),
        r#"the message was not sent: the node refused the connection: the node belongs to another cluster, "other" (0000000000000002); check the address and the data directories"#
    );
    assert_matches!(b.echo("a").await, Err(CallError::NotSent { reason: NotSent::Refused { .. } }));
    assert_eq!(a.probe("b:7000").await, ProbeOutcome::OtherCluster(other));
    assert_eq!(b.probe("a:7000").await, ProbeOutcome::OtherCluster(identity("a")));
}

#[tokio::test(start_paused = true)]
async fn node_without_a_cluster_may_call_any_node() {
    let net = MemNet::new();
    let (a, b) = pair(&net, of_cluster("a", None), identity("b")).await;
    let c = node_with(&net, of_cluster("c", None), Limits::DEFAULT).await;
    assert_echo(a.echo("b").await);
    assert_echo(b.echo("a").await);
    assert_echo(a.echo("c").await);
    assert_eq!(c.probe("b:7000").await, ProbeOutcome::Answered(identity("b")));
}

#[tokio::test(start_paused = true)]
async fn connections_end_when_a_node_joins_another_cluster() {
    let net = MemNet::new();
    let (a, mut b) = pair(&net, of_cluster("a", None), identity("b")).await;
    assert_echo(a.echo("b").await);
    a.identity.send_modify(|identity| identity.cluster = Some(ClusterId(2)));
    assert_matches!(a.echo("b").await, Err(CallError::Lost));
    assert_eq!(b.loss().await, name("a"));
    let error = a.echo("b").await.unwrap_err();
    assert_matches!(
        error,
        CallError::NotSent { reason: NotSent::Refused { reason: Refusal::OtherCluster { .. } } }
    );
}

#[tokio::test(start_paused = true)]
async fn call_for_another_node_is_not_sent() {
    let net = MemNet::new();
    let (a, mut b) = pair(&net, identity("a"), identity("b")).await;
    let wrong = Target { addr: "b:7000".into(), node: Some(name("c")) };
    let error =
        a.transport.call(&wrong, TrafficClass::Data, kinds::TELL, Bytes::new(), SECOND).await.unwrap_err();
    assert_matches!(error, CallError::NotSent { reason: NotSent::OtherNode { found } } if found == name("b"));
    let any = Target { addr: "b:7000".into(), node: None };
    a.transport.call(&any, TrafficClass::Data, kinds::TELL, "told".into(), SECOND).await.unwrap();
    assert_eq!(b.notices.recv().await.unwrap(), "told");
}

#[tokio::test(start_paused = true)]
async fn node_with_an_id_in_use_is_refused() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    let twin = Identity { store: StoreId(99), ..identity("a") };
    let twin = start(Arc::new(net.host("elsewhere")), ":7000", twin, Limits::DEFAULT).await;
    let reason = Refusal::NodeIdClash { node: name("a"), addr: "a:7000".into() };
    assert_eq!(
        reason.to_string(),
        "node id a is in use by a:7000; use another node id and a new data directory"
    );
    let refused = twin.echo("a").await.unwrap_err();
    assert_matches!(refused, CallError::NotSent { reason: NotSent::Refused { reason: found } } if found == reason);
    assert_eq!(twin.probe("a:7000").await, ProbeOutcome::Answered(identity("a")));
    assert_matches!(a.probe("elsewhere:7000").await, ProbeOutcome::Answered(_));
}

#[tokio::test(start_paused = true)]
async fn node_at_its_connection_limit_reports_busy() {
    let net = MemNet::new();
    let limits = Limits { connections_max: 1, ..Limits::DEFAULT };
    let b = node_with(&net, identity("b"), limits).await;
    let a = node(&net, "a").await;
    assert_echo(a.echo("b").await);
    assert_eq!(a.probe("b:7000").await, ProbeOutcome::Answered(identity("b")));
    let c = node(&net, "c").await;
    let busy = c.echo("b").await;
    assert_matches!(busy, Err(CallError::NotSent { reason: NotSent::Refused { reason: Refusal::Busy } }));
    a.stop.cancel();
    tokio::time::sleep(SECOND).await; // tidy: the clock is paused
    assert_echo(c.echo("b").await);
    drop(b);
}

#[tokio::test(start_paused = true)]
async fn probe_leaves_no_connection_and_no_loss() {
    let net = MemNet::new();
    let (a, b) = pair(&net, identity("a"), identity("b")).await;
    for _ in 0..3 {
        assert_eq!(a.probe("b:7000").await, ProbeOutcome::Answered(identity("b")));
    }
    tokio::time::sleep(SECOND).await; // tidy: the clock is paused
    assert_eq!(b.transport.shared.connection_permits.available_permits(), Limits::DEFAULT.connections_max);
    assert!(a.losses.is_empty() && b.losses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn address_in_use_is_an_error() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    let options = Options {
        net: Arc::new(net.host("a")),
        tls: None,
        listen_addr: "a:7000".into(),
        identity: a.identity.subscribe(),
        service: a.transport.shared.options.service.clone(),
        tracker: TaskTracker::new(),
        stop: CancellationToken::new(),
        limits: Limits::DEFAULT,
        memory: a.transport.shared.options.memory.clone(),
    };
    let error = Transport::start(options).await.err().unwrap();
    assert_matches!(error, error if error.kind() == std::io::ErrorKind::AddrInUse);
}

/// Simulates a stale DNS answer: the first connection goes to host `c` instead of the requested host.
#[derive(Debug)]
struct StaleDns(MemHost, AtomicBool);

async fn node_with_stale_dns(net: &MemNet, node: &str) -> Node {
    let stale = Arc::new(StaleDns(net.host(node), AtomicBool::new(false)));
    start(stale, ":7000", identity(node), Limits::DEFAULT).await
}

impl Net for StaleDns {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Listener>>> {
        self.0.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, std::io::Result<Connection>> {
        self.0.connect(if self.1.swap(true, Ordering::Relaxed) { addr } else { "c:7000" })
    }
}

#[tokio::test(start_paused = true)]
async fn link_to_an_outdated_address_connects_again() {
    for pause in [SECOND / 10, 3 * SECOND] {
        let net = MemNet::new();
        let (_b, mut c) = pair(&net, identity("b"), identity("c")).await;
        let mut a = node_with_stale_dns(&net, "a").await;
        assert_matches!(a.echo("b").await, Err(CallError::NotSent { reason: NotSent::OtherNode { .. } }));
        let mut attempts = tokio::time::interval(pause);
        let reached = async {
            while a.echo("b").await.is_err() {
                attempts.tick().await;
            }
        };
        timeout(4 * SECOND, reached).await.unwrap();
        assert!(a.losses.try_recv().is_err() && c.losses.try_recv().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn link_leaves_another_node_at_an_outdated_address_when_the_right_node_connects() {
    let net = MemNet::new();
    let (b, mut c) = pair(&net, identity("b"), identity("c")).await;
    let mut a = node_with_stale_dns(&net, "a").await;
    assert_matches!(a.echo("b").await, Err(CallError::NotSent { reason: NotSent::OtherNode { .. } }));
    assert_echo(b.echo("a").await);
    assert_echo(a.echo("b").await);
    assert!(a.losses.try_recv().is_err() && c.losses.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn link_does_not_wait_for_a_silent_outdated_address_when_the_right_node_connects() {
    let net = MemNet::new();
    let (a, b) = (node_with_stale_dns(&net, "a").await, node(&net, "b").await);
    net.block("a", "c");
    let calls = async { tokio::join!(biased; a.echo("b"), b.echo("a")) };
    let (to_b, to_a) = timeout(limits::CONNECT_TIMEOUT / 4, calls).await.unwrap();
    assert_echo(to_b);
    assert_echo(to_a);
}

#[tokio::test(start_paused = true)]
async fn link_does_not_back_off_if_the_other_node_connected_during_the_failed_attempt() {
    let net = MemNet::new();
    let (a, b) = (node_with_stale_dns(&net, "a").await, node(&net, "b").await);
    // Nothing listens at `c`, and the refusal arrives before a second attempt would start.
    net.delay("a", "c", limits::CONNECT_AGAIN_AFTER / 4);
    let (refused, queued, to_a) = tokio::join!(biased; a.echo("b"), a.echo("b"), b.echo("a"));
    assert_matches!(refused, Err(CallError::NotSent { reason: NotSent::Unreachable(_) }));
    assert_echo(queued);
    assert_echo(to_a);
}
