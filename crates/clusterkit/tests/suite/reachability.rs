//! Tests of nodes that reach the other nodes, but can't be reached themselves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::net::{Connection, Listener, Net};
use clusterkit::testing::{Cluster, MemHost, SimDisk};
use clusterkit::{Builder, HealthReason, Topology};
use futures_util::future::BoxFuture;

use crate::harness::{healthy_with, id};

/// A machine whose incoming connections can be blocked alone, as by a firewall.
#[derive(Debug)]
struct TwoHosts {
    incoming: MemHost,
    outgoing: MemHost,
}

impl Net for TwoHosts {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.incoming.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.outgoing.connect(addr)
    }

    /// The only route is a default route for IPv6.
    fn local_host_towards<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<String>> {
        let host = addr.starts_with('[').then(|| "[fd00::1]".to_owned());
        Box::pin(async { host.ok_or_else(|| io::ErrorKind::NetworkUnreachable.into()) })
    }
}

async fn launch(cluster: &mut Cluster, number: u32, configure: fn(Builder) -> Builder) {
    let host = |prefix| cluster.net().host(&format!("{prefix}-{number}"));
    let net = Arc::new(TwoHosts { incoming: host("node"), outgoing: host("out") });
    let (clock, disk) = (cluster.clock(), Arc::new(SimDisk::new()));
    let environment = |builder| configure(builder).environment(clock.clone(), net.clone(), disk.clone());
    cluster.launch([number], environment).await;
}

/// Forms a cluster of three nodes, and blocks the connections to the controller or to another node.
/// Returns the number of the blocked node, and of another one.
async fn with_blocked_node(is_controller: bool) -> (Cluster, u32, u32) {
    let mut cluster = Cluster::new();
    for number in 1..=3 {
        launch(&mut cluster, number, |builder| builder.expect(3).partitions(6)).await;
    }
    cluster.until(1, "healthy", healthy_with(3)).await;
    tokio::time::sleep(Duration::from_secs(30)).await; // tidy: the clock is paused
    let controller = cluster.node(1).protocol().control_plane().controller;
    let blocked = (1..=3).find(|number| (controller == Some(id(*number))) == is_controller).expect("a node");
    (1..=3).for_each(|from| cluster.net().block(&format!("out-{from}"), &format!("node-{blocked}")));
    (cluster, blocked, blocked % 3 + 1)
}

#[tokio::test(start_paused = true)]
async fn a_node_that_gets_responses_but_no_topology_loses_its_leaderships() {
    let (cluster, blocked, other) = with_blocked_node(false).await;
    cluster.node(other).admin().set_min_in_sync(Some(1)).await.expect("a new topology");
    let leads = |topology: &Topology| topology.partitions.iter().any(|record| record.is_led_by(&id(blocked)));
    cluster
        .until(other, "it is replaced", |topology| !topology.is_live(&id(blocked)) && !leads(topology))
        .await;
    cluster.net().heal();
    cluster.until(other, "it is back", healthy_with(3)).await;
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_node_of_an_idle_cluster_is_not_healthy_and_cannot_replace_another() {
    for is_controller in [false, true] {
        let (cluster, blocked, other) = with_blocked_node(is_controller).await;
        tokio::time::sleep(Duration::from_secs(15)).await; // tidy: the clock is paused
        for _ in 0..100 {
            assert!(
                cluster.node(blocked).health().reasons.contains(&HealthReason::NoController),
                "{is_controller}"
            );
            for asked in 1..=3 {
                assert_ne!(cluster.node(asked).admin().stop_obstacles(&id(other)), Some(Vec::new()));
            }
            assert!(cluster.node(other).protocol().has_controller());
            tokio::time::sleep(Duration::from_millis(300)).await; // tidy: the clock is paused
        }
        cluster.net().heal();
        cluster.until(blocked, "it is back", healthy_with(3)).await;
        cluster.until(other, "it is back", healthy_with(3)).await;
        assert!(cluster.node(blocked).protocol().has_controller());
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_controller_does_not_declare_the_other_nodes_dead() {
    let (cluster, blocked, other) = with_blocked_node(true).await;
    let leaders =
        |topology: &Topology| Vec::from_iter(topology.partitions.iter().map(|record| record.leader.clone()));
    let before = leaders(&cluster.node(other).topology());
    tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
    assert_ne!(cluster.node(other).protocol().control_plane().controller, Some(id(blocked)));
    assert_eq!(leaders(&cluster.node(other).topology()), before);
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_learner_stays_dead_after_a_change_of_the_controller() {
    let mut cluster = Cluster::start(3).await;
    launch(&mut cluster, 4, |builder| builder).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    tokio::time::sleep(Duration::from_secs(30)).await; // tidy: the clock is paused
    let controller = cluster.node(1).protocol().control_plane().controller.expect("a controller").to_string();
    (1..=3).for_each(|from| cluster.net().block(&format!("node-{from}"), "node-4"));
    (1..=3).for_each(|to| cluster.net().block(&controller, &format!("node-{to}")));
    tokio::time::sleep(Duration::from_millis(800)).await; // tidy: the clock is paused
    (1..=3).for_each(|to| cluster.net().unblock(&controller, &format!("node-{to}")));
    tokio::time::sleep(Duration::from_secs(20)).await; // tidy: the clock is paused
    for _ in 0..100 {
        assert!(!cluster.node(1).topology().is_live(&id(4)));
        tokio::time::sleep(Duration::from_millis(100)).await; // tidy: the clock is paused
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_ipv4_advertises_the_address_of_its_default_route() {
    let mut cluster = Cluster::new();
    launch(&mut cluster, 1, |builder| builder.seeds::<String>([]).advertise("[::]:7000")).await;
    cluster.ready(1).await.unwrap();
    assert_eq!(cluster.node(1).topology().node(&id(1)).unwrap().node_addr, "[fd00::1]:7000");
}
