//! Nodes with a public port, each with its own data directory.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use clusterkit::{Builder, ClusterKit, Topology, http};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

/// Longer than any wait in these tests.
const PATIENCE: Duration = Duration::from_secs(120);
/// Interval for polling conditions without an event.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

pub(crate) struct TestNode {
    pub(crate) ck: ClusterKit,
    pub(crate) addr: SocketAddr,
    pub(crate) close: CancellationToken,
    pub(crate) served: JoinHandle<()>,
    _dir: TempDir,
}

/// Starts a node that forms a cluster alone, or joins the cluster of `seeds`. Waits until the node is
/// ready.
pub(crate) async fn start(name: &str, seeds: &[String]) -> TestNode {
    start_with(name, seeds, |builder| builder).await
}

async fn start_with(name: &str, seeds: &[String], configure: fn(Builder) -> Builder) -> TestNode {
    let node = launch_with(name, seeds, configure).await;
    node.ck.ready().await.expect("node is ready");
    node.ck.protocol().wait_until_serving().await;
    node
}

/// Starts a node without waiting for its cluster. Its port is already served.
pub(crate) async fn launch(name: &str, seeds: &[String]) -> TestNode {
    launch_with(name, seeds, |builder| builder).await
}

/// Starts a node with additional settings, without waiting for its cluster.
pub(crate) async fn launch_with(
    name: &str,
    seeds: &[String],
    configure: impl FnOnce(Builder) -> Builder,
) -> TestNode {
    let dir = tempfile::tempdir().expect("a folder");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = listener.local_addr().expect("an address");
    let builder = ClusterKit::builder(name, &addr.to_string());
    let builder = builder.listen("127.0.0.1:0").data_dir(dir.path()).partitions(8).seeds(seeds.to_vec());
    let builder = builder.metadata("rack", "r1").controller(crate::patient_controller());
    let ck = configure(builder).launch().await.expect("a node");
    let close = CancellationToken::new();
    let (served, router) = (ck.clone(), http::router(&ck));
    let stop = close.clone();
    let served = tokio::spawn(async move { http::serve(&served, listener, router, stop).await });
    TestNode { ck, addr, close, served, _dir: dir }
}

/// Starts a single node, and waits until it leads all partitions.
pub(crate) async fn single() -> TestNode {
    let node = start("node-1", &[]).await;
    wait_for(&node.ck, |topology| topology.partitions.iter().all(|record| record.leader.is_some())).await;
    node
}

/// Starts three nodes that hold every partition. The second and the third get a public address as seed.
pub(crate) async fn three() -> Vec<TestNode> {
    three_with(|builder| builder).await
}

/// Like [`three`], with additional settings.
pub(crate) async fn three_with(configure: fn(Builder) -> Builder) -> Vec<TestNode> {
    let first = start_with("node-1", &[], configure).await;
    let seeds = [first.addr.to_string()];
    let (second, third) =
        tokio::join!(start_with("node-2", &seeds, configure), start_with("node-3", &seeds, configure));
    let nodes = vec![first, second, third];
    for node in &nodes {
        wait_for(&node.ck, |topology| is_whole(topology, 3)).await;
    }
    eventually("three voters", || {
        nodes.iter().all(|node| node.ck.protocol().control_plane().voters.len() == 3)
    })
    .await;
    nodes
}

/// Returns true if every partition has a leader and exactly `copies` replicas, all in sync, and no move or
/// handover is in progress.
pub(crate) fn is_whole(topology: &Topology, copies: usize) -> bool {
    topology.partitions.iter().all(|record| {
        record.leader.is_some()
            && record.in_sync.len() == copies
            && record.replicas.len() == copies
            && record.replica_move.is_none()
            && record.transfer_target.is_none()
    })
}

pub(crate) async fn wait_for(ck: &ClusterKit, wanted: impl Fn(&Topology) -> bool) {
    let mut watch = ck.watch();
    let found = timeout(PATIENCE, watch.wait_for(wanted)).await;
    assert_matches!(found, Ok(Some(_)), "condition not met in time: {:?}", ck.topology());
}

/// Polls a condition for which there is no event.
pub(crate) async fn eventually(what: &str, wanted: impl Fn() -> bool) {
    let looking = async {
        let mut looks = interval(LOOK_AGAIN);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !wanted() {
            looks.tick().await;
        }
    };
    assert!(timeout(PATIENCE, looking).await.is_ok(), "condition not met in time: {what}");
}
