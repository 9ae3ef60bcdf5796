//! Tests of nodes that reach the other nodes, but can't be reached themselves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::core::control::Applied;
use clusterkit::net::{Connection, Listener, Net};
use clusterkit::testing::{Cluster, MemHost, SimDisk};
use clusterkit::{Builder, ChangeError, HealthReason, NodeId, StopObstacle, Topology};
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

async fn pass_millis(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await; // tidy: the clock is paused
}

async fn launch(cluster: &mut Cluster, number: u32, configure: impl Fn(Builder) -> Builder) {
    let host = |prefix| cluster.net().host(&format!("{prefix}-{number}"));
    let net = Arc::new(TwoHosts { incoming: host("node"), outgoing: host("out") });
    let (clock, disk) = (cluster.clock(), Arc::new(SimDisk::new()));
    let environment = |builder| configure(builder).environment(clock.clone(), net.clone(), disk.clone());
    cluster.launch([number], environment).await;
}

async fn formed(count: u32) -> Cluster {
    let mut cluster = Cluster::new();
    for number in 1..=count {
        launch(&mut cluster, number, |builder| builder.expect(count).partitions(6)).await;
    }
    cluster.until(1, "healthy", healthy_with(count as usize)).await;
    pass_millis(1_000).await;
    cluster
}

/// Forms a cluster of three nodes, and blocks the connections to the controller or to another node.
/// Returns the number of the blocked node, and of another one.
async fn with_blocked_node(is_controller: bool) -> (Cluster, u32, u32) {
    let cluster = formed(3).await;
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
        pass_millis(15_000).await;
        for _ in 0..100 {
            assert!(
                cluster.node(blocked).health().reasons.contains(&HealthReason::NoController),
                "{is_controller}"
            );
            for asked in 1..=3 {
                assert_ne!(cluster.node(asked).admin().stop_obstacles(&id(other)).await, Some(Vec::new()));
            }
            assert!(cluster.node(other).protocol().has_controller());
            pass_millis(300).await;
        }
        cluster.net().heal();
        cluster.until(blocked, "it is back", healthy_with(3)).await;
        cluster.until(other, "it is back", healthy_with(3)).await;
        assert!(cluster.node(blocked).protocol().has_controller());
    }
}

fn leaders(cluster: &Cluster, asked: u32) -> Vec<Option<NodeId>> {
    cluster.node(asked).topology().partitions.iter().map(|record| record.leader.clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_controller_does_not_declare_the_other_nodes_dead() {
    let (cluster, blocked, other) = with_blocked_node(true).await;
    let before = leaders(&cluster, other);
    // For a moment, one follower doesn't even respond.
    let (from, to) = (format!("out-{blocked}"), format!("node-{other}"));
    pass_millis(600).await;
    cluster.net().block(&from, &to);
    pass_millis(500).await;
    cluster.net().unblock(&from, &to);
    pass_millis(2_400).await;
    assert_ne!(cluster.node(other).protocol().control_plane().controller, Some(id(blocked)));
    // The next controller may already have replaced the blocked node.
    for (leader, before) in leaders(&cluster, other).into_iter().zip(before) {
        assert!(leader == before || before == Some(id(blocked)), "{before:?} was replaced by {leader:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_node_hands_over_although_it_got_no_responses_right_after_its_election() {
    let (cluster, blocked, other) = with_blocked_node(false).await;
    let others = Vec::from_iter((1..=3).filter(|number| *number != blocked));
    let links = |from: &[u32]| {
        let links = from.iter().flat_map(|from| others.iter().map(move |to| (from, to)));
        Vec::from_iter(links.map(|(from, to)| (format!("out-{from}"), format!("node-{to}"))))
    };
    links(&[blocked]).iter().for_each(|(from, to)| cluster.net().delay(from, to, Duration::from_millis(5)));
    // Only the blocked node can win the election.
    links(&others).iter().for_each(|(from, to)| cluster.net().block(from, to));
    let is_leader = || cluster.node(blocked).protocol().control_plane().state == "leader";
    let elected = async {
        while !is_leader() {
            pass_millis(1).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), elected).await.expect("elected");
    links(&[blocked]).iter().for_each(|(from, to)| cluster.net().block(from, to));
    pass_millis(500).await;
    links(&[blocked]).iter().for_each(|(from, to)| cluster.net().unblock(from, to));
    pass_millis(500).await;
    links(&others).iter().for_each(|(from, to)| cluster.net().unblock(from, to));
    pass_millis(10_000).await;
    assert!(!is_leader() && cluster.node(other).protocol().has_controller());
}

#[tokio::test(start_paused = true)]
async fn the_last_node_to_reach_a_controller_again_is_not_declared_dead() {
    let (cluster, blocked, other) = with_blocked_node(true).await;
    let before = leaders(&cluster, other);
    pass_millis(1_300).await;
    cluster.net().unblock(&format!("out-{other}"), &format!("node-{blocked}"));
    pass_millis(200).await;
    cluster.net().heal();
    pass_millis(1_000).await;
    assert_eq!(leaders(&cluster, other), before);
}

#[tokio::test(start_paused = true)]
async fn voters_that_cannot_open_connections_are_declared_dead_without_a_handover() {
    let mut cluster = formed(5).await;
    let controller = cluster.node(1).protocol().control_plane().controller;
    let followers = Vec::from_iter((1..=5).filter(|number| controller != Some(id(*number))));
    cluster.kill(followers[0]).await;
    for from in &followers[1..3] {
        (1..=5).for_each(|to| cluster.net().block(&format!("out-{from}"), &format!("node-{to}")));
    }
    let healthy = cluster.node(followers[3]);
    let term = healthy.protocol().control_plane().term;
    pass_millis(2_500).await;
    assert!(followers[..3].iter().all(|number| !healthy.topology().is_live(&id(*number))));
    pass_millis(60_000).await;
    assert_eq!(healthy.protocol().control_plane().term, term);
}

#[tokio::test(start_paused = true)]
async fn handovers_end_if_no_voter_can_open_connections_but_the_controller() {
    let cluster = formed(3).await;
    let controller = cluster.node(1).protocol().control_plane().controller;
    let (healthy, blocked): (Vec<_>, Vec<_>) = (1..=3).partition(|number| controller == Some(id(*number)));
    for from in &blocked {
        (1..=3).for_each(|to| cluster.net().block(&format!("out-{from}"), &format!("node-{to}")));
    }
    pass_millis(15_000).await;
    let healthy = cluster.node(healthy[0]);
    assert!(blocked.iter().all(|number| !healthy.topology().is_live(&id(*number))));
    let term = healthy.protocol().control_plane().term;
    pass_millis(60_000).await;
    assert_eq!(healthy.protocol().control_plane().term, term);
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_learner_stays_dead_after_a_change_of_the_controller() {
    let mut cluster = Cluster::start(3).await;
    launch(&mut cluster, 4, |builder| builder).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    pass_millis(30_000).await;
    let controller = cluster.node(1).protocol().control_plane().controller.expect("a controller").to_string();
    (1..=3).for_each(|from| cluster.net().block(&format!("node-{from}"), "node-4"));
    (1..=3).for_each(|to| cluster.net().block(&controller, &format!("node-{to}")));
    pass_millis(800).await;
    (1..=3).for_each(|to| cluster.net().unblock(&controller, &format!("node-{to}")));
    pass_millis(20_000).await;
    for _ in 0..100 {
        assert!(!cluster.node(1).topology().is_live(&id(4)));
        pass_millis(100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_ipv4_advertises_the_address_of_its_default_route() {
    let mut cluster = Cluster::new();
    launch(&mut cluster, 1, |builder| builder.seeds::<String>([]).advertise("[::]:7000")).await;
    cluster.ready(1).await.unwrap();
    assert_eq!(cluster.node(1).topology().node(&id(1)).unwrap().node_addr, "[fd00::1]:7000");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_confirms_neither_a_stop_nor_a_move() {
    let (cluster, blocked, other) = with_blocked_node(false).await;
    let lagging = cluster.node(blocked);
    cluster.node(other).admin().set_min_in_sync(Some(3)).await.unwrap();
    pass_millis(3_000).await;
    let (admin, record) = (lagging.admin(), lagging.topology().partitions[0].clone());
    let moved = admin.move_partition(record.id, record.leader.as_ref().unwrap(), &[]).await;
    assert_eq!(
        (admin.stop_obstacles(&id(other)).await, moved),
        (Some(vec![StopObstacle::NoController]), Err(ChangeError::NoController))
    );
}

#[tokio::test(start_paused = true)]
async fn the_health_of_a_node_shows_that_it_lags() {
    let (cluster, blocked, other) = with_blocked_node(false).await;
    cluster.node(other).admin().set_min_in_sync(Some(3)).await.unwrap();
    pass_millis(3_000).await;
    let reasons = [blocked, other].map(|number| cluster.node(number).health().reasons);
    assert_eq!(reasons, [vec![HealthReason::NodeLags], vec![]]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_begun_to_lag_confirms_no_move() {
    let (cluster, blocked, other) = with_blocked_node(false).await;
    cluster.node(other).admin().set_min_in_sync(Some(3)).await.unwrap();
    let (admin, record) =
        (cluster.node(blocked).admin(), cluster.node(blocked).topology().partitions[0].clone());
    let moved = admin.move_partition(record.id, record.leader.as_ref().unwrap(), &[]).await;
    assert_eq!(moved, Err(ChangeError::NoController));
}

#[tokio::test(start_paused = true)]
async fn a_change_succeeds_at_a_node_that_cannot_catch_up() {
    let (cluster, blocked, _) = with_blocked_node(false).await;
    let lagging = cluster.node(blocked);
    let change = lagging.admin().set_min_in_sync(Some(3));
    tokio::time::timeout(Duration::from_secs(2), change).await.unwrap().unwrap();
    assert_eq!(lagging.topology().cluster.as_ref().unwrap().config.min_in_sync, None);
}

#[tokio::test(start_paused = true)]
async fn a_controller_that_was_just_cut_off_confirms_no_move() {
    let cluster = Cluster::start(3).await;
    let (controller, _) = crate::departure::controller_and_another(&cluster);
    let (node, partition) =
        (cluster.node(controller), cluster.node(controller).topology().partitions[0].clone());
    let leader = partition.leader.as_ref().unwrap();
    assert_eq!(node.admin().move_partition(partition.id, leader, &[]).await, Ok(Applied::Unchanged));
    cluster.net().partition(&[&["node-1"], &["node-2"], &["node-3"]]);
    assert_eq!(node.admin().move_partition(partition.id, leader, &[]).await, Err(ChangeError::NoController));
}

#[tokio::test(start_paused = true)]
async fn a_committed_move_succeeds_if_the_controller_is_lost_before_the_exchange() {
    let cluster = Cluster::start(3).await;
    let (controller, _) = crate::departure::controller_and_another(&cluster);
    let node = cluster.node(controller);
    let partition = node.topology().partitions[0].clone();
    let target = (1..=3).map(id).find(|node| !partition.is_led_by(node)).unwrap();
    let cut_off = async {
        cluster
            .until(controller, "the move begins", |now| now.partitions[0].version > partition.version)
            .await;
        cluster.net().partition(&[&["node-1"], &["node-2"], &["node-3"]]);
    };
    let (moved, ()) = tokio::join!(node.admin().move_partition(partition.id, &target, &[]), cut_off);
    assert_eq!(moved, Ok(Applied::Changed));
}

/// Runs founders for 30 s that can't connect to the first one, as after a cached negative DNS response.
async fn with_unreachable_first_founder(count: u32) -> Cluster {
    let mut cluster = Cluster::new();
    (2..=count).for_each(|from| cluster.net().block(&format!("out-{from}"), "node-1"));
    for number in 1..=count {
        launch(&mut cluster, number, |builder| builder.expect(count).partitions(6)).await;
    }
    pass_millis(30_000).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_cluster_does_not_form_with_only_its_first_founder() {
    for count in [3, 5, 7] {
        let cluster = with_unreachable_first_founder(count).await;
        assert_eq!(cluster.node(1).topology().nodes.len(), 0, "{count} founders");
        cluster.net().heal();
        let formed = cluster.until(1, "formed", |topology| topology.cluster.is_some()).await;
        assert_eq!(formed.nodes.len(), count as usize);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_forms_soon_after_a_late_majority_has_registered() {
    let mut cluster = with_unreachable_first_founder(3).await;
    cluster.kill(3).await;
    // Until then, the second node may still forward a request of the third.
    pass_millis(10_000).await;
    assert_eq!(cluster.node(1).topology().nodes.len(), 0);
    cluster.net().heal();
    pass_millis(15_000).await;
    assert_eq!(cluster.node(1).topology().nodes.len(), 2);
}
