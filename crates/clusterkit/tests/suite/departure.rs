//! Tests of nodes that leave the cluster: by their own decision or drained by another node, with and
//! without a vote in the control plane.
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

use std::assert_matches;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::core::control::Rejected;
use clusterkit::testing::{Cluster, SimDisk};
use clusterkit::{
    Builder, ChangeError, ClusterKit, NodeStatus, RaftRole, Route, ServerGuard, StartError, StartWait,
    StopObstacle, Topology,
};
use tokio::sync::mpsc;

use crate::harness::{healthy, healthy_with, id, leaders, replicas, status};

/// Upper limit for every wait, so that a hanging test fails.
const PATIENCE: Duration = Duration::from_secs(120);

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect("finished in time")
}

/// Returns the number of the controller and that of another node.
pub(crate) fn controller_and_another(cluster: &Cluster) -> (u32, u32) {
    let running = cluster.running();
    let controller = cluster.node(running[0]).protocol().control_plane().controller.expect("a controller");
    let of = |wanted: bool| running.iter().copied().find(|number| (id(*number) == controller) == wanted);
    (of(true).expect("controller runs"), of(false).expect("another node runs"))
}

/// Returns the number of the controller and that of a learner. Needs a cluster with a learner.
fn controller_and_learner(cluster: &Cluster) -> (u32, u32) {
    let (controller, _) = controller_and_another(cluster);
    let learners = cluster.node(controller).protocol().control_plane().learners;
    let learner = cluster.running().into_iter().find(|number| learners.contains(&id(*number)));
    (controller, learner.expect("a learner"))
}

/// Drains node `number` through `witness`, and checks that the node stops without an error.
async fn drained_and_ended(cluster: &Cluster, witness: u32, number: u32) {
    let drained = cluster.node(number).clone();
    cluster.node(witness).admin().drain(&id(number)).await.unwrap();
    within(drained.stopped()).await.unwrap();
    let left = status(number, NodeStatus::Left);
    cluster
        .until(witness, "the node has left", |topology| left(topology) && replicas(topology, number) == 0)
        .await;
    let refused = drained.ready().await.unwrap_err();
    assert_matches!(&refused, StartError::Left);
}

/// Checks that the remaining cluster can still make changes.
async fn decides(cluster: &Cluster, number: u32) {
    cluster.node(number).admin().set_replication_factor(2).await.unwrap();
    let changed = |topology: &Topology| topology.cluster.as_ref().unwrap().config.replication_factor == 2;
    cluster.until(number, "a change is applied", changed).await;
}

/// Starts `count` voters, of which only the first two hold data. Node 2 is dead.
async fn one_voter_down(count: u32) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.launch([1, 2], |builder| builder.expect(count).replication_factor(1)).await;
    cluster.launch(3..=count, |builder| builder.expect(count).replication_factor(1).holds_data(false)).await;
    cluster.until(1, "all nodes are healthy", healthy_with(count as usize)).await;
    cluster.kill(2).await;
    cluster.until(1, "node 2 is dead", status(2, NodeStatus::Dead)).await;
    settle().await;
    cluster
}

/// Checks that the control plane still has a majority after it has had time to change its voters.
async fn keeps_majority(cluster: &Cluster) {
    for _ in 0..4 {
        settle().await;
    }
    decides(cluster, 1).await;
}

async fn drain_needed_voter(cluster: &Cluster) {
    cluster.node(1).admin().drain(&id(3)).await.unwrap();
    cluster.until(1, "node 3 has left", status(3, NodeStatus::Left)).await;
}

#[tokio::test(start_paused = true)]
async fn a_needed_voter_is_not_removed() {
    let cluster = one_voter_down(3).await;
    let needed = ChangeError::Rejected(Rejected::HoldsVote { node: id(3) });
    for force in [false, true] {
        assert_eq!(cluster.node(1).admin().remove(&id(3), force).await, Err(needed.clone()));
    }
    keeps_majority(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_node_that_may_vote_is_not_drained() {
    let mut cluster = Cluster::new();
    cluster.launch([1, 2], |builder| builder.expect(2).replication_factor(1)).await;
    cluster.until(1, "the voters are healthy", healthy_with(2)).await;
    cluster.launch([3], |builder| builder.role(RaftRole::Learner)).await;
    cluster.until(3, "all nodes are healthy", healthy_with(3)).await;
    let (admin, nodes) = (|| cluster.node(3).admin(), [1, 2].map(id));
    let drained = futures_util::future::join_all(nodes.iter().map(|node| admin().drain(node))).await;
    let refusals: Vec<_> = drained.into_iter().filter_map(Result::err).collect();
    assert_matches!(refusals[..], [ChangeError::Rejected(Rejected::HoldsVote { .. })], "{refusals:?}");
}

async fn with_min_in_sync(replicas: u32) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.launch(1..=3, |builder| builder.expect(3).min_in_sync(replicas)).await;
    cluster.until(1, "all nodes are healthy", healthy_with(3)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_forced_removal_does_not_lower_a_configured_minimum() {
    let mut cluster = with_min_in_sync(3).await;
    cluster.kill(3).await;
    cluster.until(1, "node 3 is dead", status(3, NodeStatus::Dead)).await;
    let removed = cluster.node(1).admin().remove(&id(3), true).await;
    assert_matches!(removed, Err(ChangeError::Rejected(Rejected::BelowMinInSync { .. })));
    cluster.node(1).admin().set_min_in_sync(Some(2)).await.unwrap();
    cluster.node(1).admin().remove(&id(3), true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn concurrent_drains_do_not_lower_a_configured_minimum() {
    let cluster = with_min_in_sync(2).await;
    let (admin, nodes) = (|| cluster.node(1).admin(), [2, 3].map(id));
    let drained = futures_util::future::join_all(nodes.iter().map(|node| admin().drain(node))).await;
    let refusals: Vec<_> = drained.into_iter().filter_map(Result::err).collect();
    assert_matches!(&refusals[..], [only] if only.to_string().contains("`min_in_sync` of 2"),
        "{refusals:?}");
    admin().set_min_in_sync(None).await.unwrap();
    for node in &nodes {
        admin().drain(node).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_without_data_does_not_lower_a_configured_minimum() {
    let mut cluster = with_min_in_sync(3).await;
    cluster.kill(3).await;
    let started = async { cluster.builder(3).holds_data(false).start().await?.ready().await };
    let refusal = within(started).await.unwrap_err().to_string();
    assert!(refusal.contains("`min_in_sync` of 3"), "{refusal}");
    settle().await;
    cluster.launch([3], |builder| builder).await;
    cluster.until(3, "all nodes are healthy again", healthy_with(3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_needed_voter_is_not_removed_together_with_others() {
    let cluster = one_voter_down(5).await;
    let (admin, nodes) = (|| cluster.node(1).admin(), [3, 4, 5].map(id));
    let removed = futures_util::future::join_all(nodes.iter().map(|node| admin().remove(node, false))).await;
    assert!(removed.iter().any(Result::is_err), "{removed:?}");
    keeps_majority(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_needed_voter_keeps_its_vote_when_it_restarts_as_a_learner() {
    let mut cluster = one_voter_down(3).await;
    cluster.kill(3).await;
    cluster.launch([3], |builder| builder.holds_data(false).role(RaftRole::Learner)).await;
    keeps_majority(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_needed_voter_keeps_its_vote_when_it_leaves_while_it_counts_as_dead() {
    let cluster = one_voter_down(3).await;
    drain_needed_voter(&cluster).await;
    cluster.node(1).admin().cancel_drain(&id(3)).await.unwrap();
    drain_needed_voter(&cluster).await;
    keeps_majority(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_needed_voter_that_has_left_may_not_stop_after_a_restart() {
    let mut cluster = one_voter_down(3).await;
    drain_needed_voter(&cluster).await;
    cluster.kill(3).await;
    cluster.launch([3], |builder| builder).await;
    keeps_majority(&cluster).await;
    assert_eq!(cluster.node(3).protocol().start_wait(), Some(StartWait::Rejoin { node: id(3) }));
    assert!(!may_stop(&cluster, 3).await);
}

#[tokio::test(start_paused = true)]
async fn a_needed_voter_that_has_left_is_not_replaced_by_a_new_machine() {
    let cluster = one_voter_down(3).await;
    drain_needed_voter(&cluster).await;
    let builder = ClusterKit::builder("node-3", "node-9:8080").listen("node-9:7000").data_dir("/data");
    let (net, disk) = (Arc::new(cluster.net().host("node-9")), Arc::new(SimDisk::new()));
    let _new = builder.seeds(["node-1:7000"]).environment(cluster.clock(), net, disk).launch().await.unwrap();
    keeps_majority(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_stops_by_itself() {
    for is_controller in [false, true] {
        let cluster = Cluster::start(4).await;
        cluster.until(1, "healthy", healthy_with(4)).await;
        let (controller, another) = controller_and_another(&cluster);
        let (witness, number) = if is_controller { (another, controller) } else { (controller, another) };
        drained_and_ended(&cluster, witness, number).await;
        cluster.until(witness, "healthy", healthy).await;
        decides(&cluster, witness).await;
    }
}

/// Starts two voters with a slow link. Also returns the number of the controller and that of the other voter.
async fn two_distant_voters() -> (Cluster, u32, u32) {
    let cluster = Cluster::start(2).await;
    for (from, to) in [("node-1", "node-2"), ("node-2", "node-1")] {
        cluster.net().delay(from, to, Duration::from_millis(20));
    }
    settle().await;
    let (controller, other) = controller_and_another(&cluster);
    (cluster, controller, other)
}

#[tokio::test(start_paused = true)]
async fn one_of_two_voters_may_be_killed_as_soon_as_it_is_removed() {
    for (asked, removed) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let (mut cluster, ..) = two_distant_voters().await;
        cluster.node(asked).admin().remove(&id(removed), true).await.unwrap();
        cluster.kill(removed).await;
        decides(&cluster, 3 - removed).await;
    }
}

/// A caller takes "unknown node" to mean that the earlier removal is complete.
#[tokio::test(start_paused = true)]
async fn a_repeated_removal_waits_for_a_needed_vote() {
    for (asked, removed) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let (mut cluster, ..) = two_distant_voters().await;
        let (node, name) = (cluster.node(asked).clone(), id(removed));
        // The first caller gives up as soon as the record is gone.
        tokio::select! {
            biased;
            _ = cluster.until(asked, "the node is removed", |topology| topology.nodes.len() == 1) => {}
            first = node.admin().remove(&name, true) => panic!("the vote is still needed: {first:?}"),
        }
        let repeated = node.admin().remove(&name, true).await;
        assert_eq!(repeated, Err(Rejected::UnknownNode { node: name }.into()), "{asked} {removed}");
        cluster.kill(removed).await;
        decides(&cluster, 3 - removed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_that_keeps_its_vote_is_reported() {
    let (cluster, controller, _) = two_distant_voters().await;
    let node = cluster.node(controller);
    let (removed, ()) = tokio::join!(node.admin().remove(node.node_id(), true), async {
        cluster.until(controller, "the node is removed", |topology| topology.nodes.len() == 1).await;
        cluster.net().partition(&[&["node-1"], &["node-2"]]);
    });
    assert_eq!(node.protocol().control_plane().voters, [id(1), id(2)].into());
    assert_matches!(removed, Err(ChangeError::UnderWay { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_removal_does_not_succeed_because_the_asked_node_fails() {
    let (mut cluster, controller, other) = two_distant_voters().await;
    let (node, controller) = (cluster.node(other).clone(), id(controller));
    let (removed, ()) = tokio::join!(node.admin().remove(&controller, true), async {
        cluster.until(other, "the node is removed", |topology| topology.nodes.len() == 1).await;
        cluster.kill(other).await;
    });
    assert_eq!(node.protocol().control_plane().voters, [id(1), id(2)].into());
    assert_matches!(removed, Err(ChangeError::UnderWay { .. }));
}

async fn may_stop(cluster: &Cluster, number: u32) -> bool {
    cluster.node(number).admin().stop_obstacles(&id(number)).await.unwrap().is_empty()
}

/// Starts three nodes. Also returns the numbers of the controller, of a node that hears it late, and of the third node.
async fn with_a_distant_node() -> (Cluster, [u32; 3]) {
    let cluster = Cluster::start(3).await;
    let (controller, distant) = controller_and_another(&cluster);
    cluster.net().delay(id(controller).as_str(), id(distant).as_str(), Duration::from_millis(50));
    settle().await;
    assert!(may_stop(&cluster, distant).await);
    (cluster, [controller, distant, 6 - controller - distant])
}

#[tokio::test(start_paused = true)]
async fn a_stop_check_notices_a_node_that_was_just_killed() {
    let (mut cluster, [controller, distant, _]) = with_a_distant_node().await;
    cluster.kill(controller).await;
    let found = cluster.node(distant).admin().stop_obstacles(&id(distant)).await.unwrap();
    assert_eq!(found.last(), Some(&StopObstacle::Unconfirmed { nodes: vec![id(controller)] }));
}

#[tokio::test(start_paused = true)]
async fn a_stop_check_notices_a_stop_that_has_just_begun() {
    let (cluster, [_, distant, third]) = with_a_distant_node().await;
    assert!(!tokio::join!(cluster.node(third).stop(), may_stop(&cluster, distant)).1);
}

#[tokio::test(start_paused = true)]
async fn a_stop_check_notices_a_minimum_that_was_just_raised() {
    let (cluster, [controller, distant, _]) = with_a_distant_node().await;
    cluster.node(controller).admin().set_min_in_sync(Some(3)).await.unwrap();
    assert!(!may_stop(&cluster, distant).await);
}

#[tokio::test(start_paused = true)]
async fn a_stop_check_does_not_count_an_uncommitted_promotion() {
    let (mut cluster, controller, _) = two_distant_voters().await;
    cluster.net().delay(id(controller).as_str(), "node-3", Duration::from_millis(20));
    cluster.launch([3], |builder| builder.holds_data(false)).await;
    within(async {
        while cluster.node(controller).protocol().control_plane().voters.len() < 3 {
            tokio::time::sleep(Duration::from_millis(1)).await; // tidy: the clock is paused
        }
    })
    .await;
    assert!(may_stop(&cluster, controller).await);
    cluster.net().partition(&[&[id(controller).as_str()], &[id(3 - controller).as_str(), "node-3"]]);
    cluster.kill(controller).await;
    cluster.until(3, "a new controller notices the failure", status(controller, NodeStatus::Dead)).await;
}

/// With two voters, the leaving one is needed until the other one is the only voter.
#[tokio::test(start_paused = true)]
async fn one_of_two_voters_leaves_only_after_the_other_is_the_only_voter() {
    for latency in [0, 3, 20] {
        let mut cluster = Cluster::start(1).await;
        for (from, to) in [("node-1", "node-2"), ("node-2", "node-1")] {
            cluster.net().delay(from, to, Duration::from_millis(latency));
        }
        // The node holds no data, so it can leave immediately.
        cluster.launch([2], |builder| builder.holds_data(false)).await;
        cluster.ready(2).await.unwrap();
        let voters = async {
            while cluster.node(1).protocol().control_plane().voters.len() < 2 {
                tokio::time::sleep(Duration::from_millis(1)).await; // tidy: the clock is paused
            }
        };
        within(voters).await;
        drained_and_ended(&cluster, 1, 2).await;
        decides(&cluster, 1).await;
        assert_eq!(cluster.node(1).protocol().control_plane().voters, [id(1)].into());
    }
}

/// Starts three nodes, and cuts off the `index`th of the two followers. Returns the controller and the other voter.
async fn with_a_silent_voter(index: usize) -> (Cluster, u32, u32) {
    let mut cluster = Cluster::new();
    cluster.launch(1..=3, |builder| builder.expect(3).partitions(2).replication_factor(1)).await;
    cluster.until(1, "healthy", healthy).await;
    settle().await;
    let (controller, _) = controller_and_another(&cluster);
    let followers: Vec<_> = (1..=3).filter(|number| *number != controller).collect();
    let (silent, other) = (format!("node-{}", followers[index]), followers[1 - index]);
    cluster.net().partition(&[&[&silent], &[id(controller).as_str(), id(other).as_str()]]);
    (cluster, controller, other)
}

#[tokio::test(start_paused = true)]
async fn a_drained_controller_does_not_hand_over_to_a_silent_voter() {
    for index in 0..2 {
        let (cluster, controller, other) = with_a_silent_voter(index).await;
        cluster.node(controller).admin().drain(&id(controller)).await.unwrap();
        cluster
            .until(other, "the silent voter is dead", |topology| {
                topology.nodes.values().any(|node| node.liveness.is_down())
            })
            .await;
        settle().await;
        assert_eq!(cluster.node(other).protocol().control_plane().controller, Some(id(other)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_controller_does_not_hand_over_to_a_silent_voter() {
    for index in 0..2 {
        let (mut cluster, controller, other) = with_a_silent_voter(index).await;
        cluster.stop(controller).await;
        assert_eq!(cluster.node(other).protocol().control_plane().controller, Some(id(other)));
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_while_being_drained_succeeds() {
    for pause in [0, 1, 5, 20, 100, 300] {
        let cluster = Cluster::start(4).await;
        cluster.until(1, "healthy", healthy_with(4)).await;
        let (witness, number) = controller_and_another(&cluster);
        let leaving = cluster.node(number).clone();
        cluster.node(witness).admin().drain(&id(number)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(pause)).await; // tidy: the clock is paused
        let left = within(leaving.leave()).await;
        // If the node has already stopped, `leave` also succeeds.
        assert_eq!(left, Ok(()), "after {pause} ms");
        assert!(leaving.stopped().await.is_ok());
    }
}

/// Tests both ways to end a node: a supervisor stops it, or an operator drains it.
#[tokio::test(start_paused = true)]
async fn a_stopping_node_hands_over_its_partitions_and_serves_until_its_ports_are_closed() {
    for is_drained in [false, true] {
        let cluster = Cluster::start(4).await;
        cluster.until(1, "healthy", healthy_with(4)).await;
        let (witness, number) = controller_and_another(&cluster);
        let mut events = cluster.node(witness).events();
        let (serving, stopping) = (cluster.node(number).register_server(), cluster.node(number).clone());
        let stopped = tokio::spawn(async move {
            if is_drained { stopping.leave().await.unwrap() } else { stopping.stop().await }
        });
        within(serving.stopping()).await;
        let topology = cluster.node(number).topology();
        assert_eq!(leaders(&topology, number), 0);
        // Simulates the delay that load balancers need.
        tokio::time::sleep(Duration::from_secs(20)).await; // tidy: the clock is paused
        assert!(!stopped.is_finished());
        let route = cluster.node(number).route(b"key");
        assert_matches!(route, Route::Remote { .. }, "requests are still forwarded: {route:?}");
        drop(serving);
        within(stopped).await.unwrap();
        settle().await;
        while let Ok(Some(Ok(event))) = tokio::time::timeout(Duration::from_millis(1), events.next()).await {
            let kind = event.event.kind();
            assert!(!matches!(kind, "node_failed" | "node_suspected" | "leader_lost"), "{event:?}");
        }
    }
}

/// Gives every node time to receive the latest control state.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
}

/// Drains node `number` through `witness`, and isolates the node before it learns that it has left.
async fn drained_unheard(cluster: &Cluster, witness: u32, number: u32) {
    let all: Vec<_> = cluster.running().into_iter().map(|number| id(number).to_string()).collect();
    let others: Vec<_> = all.iter().map(String::as_str).filter(|name| *name != id(number).as_str()).collect();
    cluster.node(witness).admin().drain(&id(number)).await.unwrap();
    cluster.until(number, "the node knows that it is draining", status(number, NodeStatus::Leaving)).await;
    cluster.net().partition(&[&[id(number).as_str()], &others]);
    cluster.until(witness, "the node has left", status(number, NodeStatus::Left)).await;
    let cut_out = async {
        loop {
            let group = cluster.node(witness).protocol().control_plane();
            if !group.voters.contains(&id(number)) && !group.learners.contains(&id(number)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await; // tidy: the clock is paused
        }
    };
    within(cut_out).await;
    settle().await;
    assert!(!status(number, NodeStatus::Left)(&cluster.node(number).topology()));
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_whose_record_is_deleted_early_stops_without_an_error() {
    let cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let (witness, number) = controller_and_another(&cluster);
    drained_unheard(&cluster, witness, number).await;
    cluster.node(witness).admin().remove(&id(number), false).await.unwrap();
    settle().await;
    cluster.net().heal();
    within(cluster.node(number).stopped()).await.unwrap();
}

/// The next controller sends nothing to a node that is no longer in the Raft group.
#[tokio::test(start_paused = true)]
async fn a_drained_node_stops_even_if_the_controller_has_died() {
    let mut cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    // A learner doesn't ask for votes, so it can't learn about the election in that way, either.
    let (controller, number) = controller_and_learner(&cluster);
    drained_unheard(&cluster, controller, number).await;
    cluster.kill(controller).await;
    cluster.net().heal();
    let healed_at = tokio::time::Instant::now();
    within(cluster.node(number).stopped()).await.unwrap();
    let took = healed_at.elapsed();
    assert!(
        took < Duration::from_secs(20),
        "the node must not wait for a topology that is never sent: {took:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_stops_without_contact_to_other_nodes_if_its_topology_says_so() {
    let cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let (witness, number) = controller_and_learner(&cluster);
    cluster.node(witness).admin().drain(&id(number)).await.unwrap();
    cluster.until(number, "the node has left", status(number, NodeStatus::Left)).await;
    cluster.net().kill(id(number).as_str());
    within(cluster.node(number).stopped()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_rejoins_after_the_drain_is_cancelled() {
    let mut cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let (witness, number) = controller_and_another(&cluster);
    drained_and_ended(&cluster, witness, number).await;
    cluster.stop(number).await;
    // Restart the process, as a supervisor would.
    cluster.launch([number], |builder| builder).await;
    tokio::time::sleep(Duration::from_secs(60)).await; // tidy: the clock is paused
    assert!(status(number, NodeStatus::Left)(&cluster.node(witness).topology()));
    assert!(!cluster.node(number).protocol().is_ready());
    cluster.node(witness).admin().cancel_drain(&id(number)).await.unwrap();
    within(cluster.ready(number)).await.unwrap();
    cluster.until(witness, "the node is a member again", status(number, NodeStatus::Alive)).await;
    assert!(!matches!(cluster.node(number).leave().await, Err(ChangeError::Rejected(_))));
}

/// Kubernetes restarts the drained process, and runs the check before it deletes the pod.
#[tokio::test(start_paused = true)]
async fn a_drained_node_that_was_restarted_may_stop() {
    for count in [2, 3, 4] {
        let mut cluster = Cluster::start(count).await;
        let (witness, number) = controller_and_another(&cluster);
        drained_and_ended(&cluster, witness, number).await;
        cluster.stop(number).await;
        cluster.launch([number], |builder| builder).await;
        settle().await;
        assert!(may_stop(&cluster, number).await, "{count} nodes");
    }
}

/// The drained node doesn't know that it has left, so it is still running. The next controller only knows
/// the node from its record.
#[tokio::test(start_paused = true)]
async fn a_node_whose_drain_was_cancelled_is_alive_for_the_next_controller() {
    let mut cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let (controller, number) = controller_and_learner(&cluster);
    let witness = (1..=4).find(|other| ![controller, number].contains(other)).unwrap();
    drained_unheard(&cluster, controller, number).await;
    cluster.node(controller).admin().cancel_drain(&id(number)).await.unwrap();
    let is_member = |topology: &Topology| !status(number, NodeStatus::Left)(topology);
    cluster.until(witness, "the node is a member again", is_member).await;
    cluster.kill(controller).await;
    cluster.net().heal();
    // The node may hear that it has left before it hears of the cancellation. Then it ends, as a drained node
    // does, and joins when it is started again.
    if let Ok(ended) = tokio::time::timeout(Duration::from_secs(10), cluster.node(number).stopped()).await {
        ended.unwrap();
        cluster.stop(number).await;
        cluster.launch([number], |builder| builder).await;
    }
    cluster.until(witness, "the node is alive", status(number, NodeStatus::Alive)).await;
}

/// Returns a cluster of two nodes. Node 2 has left, and serves its clients until the guard is dropped.
async fn left_with_open_port() -> (Cluster, ServerGuard) {
    let mut cluster = Cluster::new();
    cluster.launch([1, 2], |builder| builder.expect(2).replication_factor(1)).await;
    cluster.until(1, "healthy", healthy_with(2)).await;
    let port = cluster.node(2).register_server();
    cluster.node(1).admin().drain(&id(2)).await.unwrap();
    within(port.stopping()).await;
    (cluster, port)
}

#[tokio::test(start_paused = true)]
async fn a_late_cancellation_gives_no_vote_or_replica_to_a_node_that_ends() {
    let (mut cluster, port) = left_with_open_port().await;
    cluster.node(1).admin().cancel_drain(&id(2)).await.unwrap();
    let mut topology = cluster.node(1).watch();
    let revived = async { while !topology.changed().await.unwrap().is_live(&id(2)) {} };
    tokio::time::timeout(PATIENCE, revived).await.unwrap_err();
    drop(port);
    cluster.stop(2).await;
    assert_eq!(replicas(&cluster.node(1).topology(), 2), 0);
    keeps_majority(&cluster).await;
    cluster.launch([2], |builder| builder).await;
    cluster.until(1, "node 2 is back", healthy_with(2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_removal_waits_while_the_drained_node_serves_its_last_requests() {
    let (cluster, port) = left_with_open_port().await;
    let node = id(2);
    let mut removal = Box::pin(cluster.node(1).admin().remove(&node, false));
    tokio::time::timeout(Duration::from_secs(3), &mut removal).await.unwrap_err();
    drop(port);
    tokio::time::timeout(Duration::from_secs(1), removal).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_that_does_not_end_cannot_prevent_its_removal() {
    for (force, seconds) in [(false, 7), (true, 1)] {
        let (cluster, _port) = left_with_open_port().await;
        let patience = Duration::from_secs(seconds);
        tokio::time::timeout(patience, cluster.node(1).admin().remove(&id(2), force)).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_does_not_rejoin_after_its_record_is_deleted() {
    let mut cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let (witness, number) = controller_and_another(&cluster);
    drained_and_ended(&cluster, witness, number).await;
    cluster.stop(number).await;
    cluster.launch([number], |builder| builder).await;
    settle().await;
    cluster.node(witness).admin().remove(&id(number), false).await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await; // tidy: the clock is paused
    assert_eq!(cluster.node(witness).topology().nodes.len(), 3);
}

/// The node is registered, and removed from the Raft group before it has received the log. So its own
/// topology never shows that it has left.
#[tokio::test(start_paused = true)]
async fn a_node_that_is_drained_during_its_start_stops() {
    // The node learns it from the controller, or from another node if the controller is unreachable.
    for hears_controller in [true, false] {
        let mut cluster = Cluster::start(4).await;
        cluster.until(1, "healthy", healthy_with(4)).await;
        let (controller, number) = controller_and_learner(&cluster);
        let absent = (1..=4).find(|other| ![controller, number].contains(other)).unwrap();
        // Without this node, no other node can take over the replicas of the leaving one.
        cluster.kill(absent).await;
        cluster.until(controller, "the first node is dead", status(absent, NodeStatus::Dead)).await;
        cluster.node(controller).admin().drain(&id(number)).await.unwrap();
        cluster.kill(number).await;
        cluster.until(controller, "the second node is dead", status(number, NodeStatus::Dead)).await;
        cluster.net().partition(&[&[id(number).as_str()], &[id(controller).as_str()]]);
        cluster.launch([number], |builder| builder).await;
        let is_back = |topology: &Topology| !status(number, NodeStatus::Dead)(topology);
        cluster.until(controller, "the node is back", is_back).await;
        cluster.launch([absent], |builder| builder).await;
        cluster.until(controller, "the node has left", status(number, NodeStatus::Left)).await;
        settle().await;
        if hears_controller {
            cluster.net().heal();
        }
        within(cluster.node(number).stopped()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_is_freed() {
    // The receiver ends once the node has dropped its sender.
    let (owned, mut freed) = mpsc::channel::<()>(1);
    let mut cluster = Cluster::new();
    let configure = |builder: Builder| {
        let owned = owned.clone();
        builder.expect(1).metrics(move || {
            let _owned = &owned;
            Vec::new()
        })
    };
    cluster.launch([1], configure).await;
    within(cluster.ready(1)).await.unwrap();
    cluster.stop(1).await;
    drop(owned);
    assert_eq!(within(freed.recv()).await, None);
}
