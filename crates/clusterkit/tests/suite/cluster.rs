//! Tests of whole clusters with a simulated network, disks and clock.

use std::assert_matches;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::core::control::Rejected;
use clusterkit::core::forming::Unreachable;
use clusterkit::core::topology::{MembershipStage, Node};
use clusterkit::testing::{Cluster, SimDisk};
use clusterkit::{
    ChangeError, FormingProblem, HealthReason, JoinRefusal, NodeStatus, Route, StartError, Topology,
    TopologyEvent,
};

use crate::harness::{agree, healthy, healthy_with, id, leaders, led_without, replicas, status};

#[tokio::test(start_paused = true)]
async fn a_single_node_forms_a_cluster() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    assert_eq!(node.protocol().events_recent(usize::MAX)[0].event, TopologyEvent::ClusterFormed);
    assert_eq!(node.topology().partitions.len(), 64);
    let partition = node.partition(b"key").unwrap();
    assert!(node.protocol().is_leader(partition));
    let route = node.route_settled(b"key", Duration::from_secs(30)).await;
    assert_matches!(route, Route::Local(_));
    assert_matches!(node.route(b"key"), Route::Local(_));
    assert_eq!(node.replicas(partition).len(), 1);
    assert_eq!(node.protocol().nodes_for_key(b"key", 3).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_settled_route_waits_until_the_cluster_has_formed() {
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| builder.expect(2)).await;
    let first = cluster.node(1).clone();
    let route = first.route_settled(b"key", Duration::from_secs(5)).await;
    assert_matches!(route, Route::NotFormed);
    let waiting = tokio::spawn(async move { first.route_settled(b"key", Duration::from_secs(60)).await });
    cluster.launch([2], |builder| builder.expect(2)).await;
    let route = waiting.await.unwrap();
    assert_matches!(route, Route::Local(_) | Route::Remote { .. });
}

#[tokio::test(start_paused = true)]
async fn nodes_form_one_cluster_in_any_order() {
    for (run, order) in [[1, 2, 3, 4, 5], [5, 4, 3, 2, 1], [3, 1, 5, 2, 4]].into_iter().enumerate() {
        let mut cluster = Cluster::new();
        for number in order {
            cluster.launch([number], |builder| builder.expect(5)).await;
            // Some runs start the later nodes while the earlier ones are already waiting.
            tokio::time::advance(Duration::from_millis(700 * run as u64)).await;
        }
        let mut ids = BTreeSet::new();
        for number in order {
            cluster.ready(number).await.unwrap();
            let topology = cluster.until(number, "five healthy nodes", healthy_with(5)).await;
            ids.insert(topology.cluster.as_ref().unwrap().id);
        }
        assert_eq!(ids.len(), 1);
        agree(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn founders_that_cannot_vote_join_as_learners() {
    let cluster = Cluster::start(7).await;
    for number in 1..=7 {
        cluster.until(number, "seven healthy nodes", healthy_with(7)).await;
    }
    assert_eq!(cluster.node(7).protocol().control_plane().voters.len(), 5);
    agree(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_whole_cluster_moves_to_other_addresses() {
    let mut cluster = Cluster::start(3).await;
    let before = cluster.until(1, "healthy", healthy).await;
    for number in 1..=3 {
        cluster.stop(number).await;
    }
    let mut moved = Vec::new();
    for number in 1..=3 {
        let host = format!("new-{number}");
        let net = Arc::new(cluster.net().host(&host));
        let (clock, disk) = (cluster.clock(), Arc::new(cluster.disk(number).clone()));
        let builder = cluster.builder(number).environment(clock, net, disk);
        let builder =
            builder.listen(&format!("{host}:7000")).seeds(["new-1:7000", "new-2:7000", "new-3:7000"]);
        moved.push(builder.launch().await.unwrap());
    }
    for node in &moved {
        node.ready().await.unwrap();
        let moved =
            |topology: &Topology| topology.nodes.values().all(|node| node.node_addr.starts_with("new-"));
        let mut watch = node.watch();
        let settled = watch.wait_for(|topology| healthy(topology) && moved(topology));
        let settled = tokio::time::timeout(Duration::from_secs(60), settled).await;
        let topology = settled.unwrap_or_else(|_| panic!("{:#?}", node.topology().nodes)).unwrap();
        assert_eq!(topology.cluster, before.cluster);
    }
}

#[tokio::test(start_paused = true)]
async fn no_cluster_is_formed_before_all_expected_nodes_are_reachable() {
    let mut cluster = Cluster::new();
    cluster.launch([1, 2], |builder| builder.expect(3)).await;
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(!cluster.node(1).protocol().is_ready() && !cluster.node(2).protocol().is_ready());
    assert_eq!(cluster.node(1).health().reasons, [HealthReason::NotFormed]);
    cluster.launch([3], |builder| builder.expect(3)).await;
    for number in 1..=3 {
        cluster.ready(number).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn surviving_nodes_lead_every_partition_after_any_one_of_three_is_killed() {
    let mut cluster = Cluster::start(3).await;
    for victim in [3, 2, 1, 2, 3] {
        let witness = if victim == 1 { 2 } else { 1 };
        cluster.kill(victim).await;
        let topology = cluster.until(witness, "other nodes lead", led_without(victim)).await;
        assert!(status(victim, NodeStatus::Dead)(&topology));
        for record in &topology.partitions {
            assert_eq!(record.in_sync.len(), 2);
        }
        cluster.launch([victim], |builder| builder.expect(3)).await;
        cluster.ready(victim).await.unwrap();
        cluster.until(victim, "healed", healthy).await;
        cluster.until(witness, "healed", healthy).await;
        agree(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_declared_dead_before_the_heartbeat_timeout() {
    let mut cluster = Cluster::start(3).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let victim = (1..=3).find(|number| id(*number) != controller).unwrap();
    let witness = (1..=3).find(|number| *number != victim).unwrap();
    let start = tokio::time::Instant::now();
    cluster.kill(victim).await;
    cluster.until(witness, "other nodes lead", led_without(victim)).await;
    assert!(start.elapsed() < Duration::from_millis(200), "it took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_killed_controller_is_replaced_before_the_heartbeat_timeout() {
    for _ in 0..5 {
        let mut cluster = Cluster::start(5).await;
        cluster.until(1, "healthy", healthy).await;
        let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
        let victim = (1..=5).find(|number| id(*number) == controller).unwrap();
        let witness = (1..=5).find(|number| *number != victim).unwrap();
        let start = tokio::time::Instant::now();
        cluster.kill(victim).await;
        cluster.until(witness, "other nodes lead", led_without(victim)).await;
        assert!(start.elapsed() < Duration::from_millis(300), "it took {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_keeps_its_identity() {
    let mut cluster = Cluster::start(3).await;
    let before = (cluster.node(2).protocol().store_id(), cluster.node(2).protocol().incarnation());
    let cluster_id = cluster.node(2).topology().cluster.as_ref().unwrap().id;
    cluster.stop(2).await;
    cluster.launch([2], |builder| builder).await;
    cluster.ready(2).await.unwrap();
    assert_eq!(cluster.node(2).protocol().store_id(), before.0);
    assert!(cluster.node(2).protocol().incarnation() > before.1);
    assert_eq!(cluster.node(2).topology().cluster.as_ref().unwrap().id, cluster_id);
}

#[tokio::test(start_paused = true)]
async fn a_wiped_node_comes_back_as_new_replicas() {
    let mut cluster = Cluster::start(3).await;
    let before = cluster.until(1, "healthy", healthy).await;
    let store = cluster.node(3).protocol().store_id();
    cluster.kill(3).await;
    cluster.wipe(3);
    cluster.launch([3], |builder| builder.expect(3)).await;
    cluster.ready(3).await.unwrap();
    assert_ne!(cluster.node(3).protocol().store_id(), store);
    let after = cluster.until(1, "healed", healthy_with(3)).await;
    assert_eq!(after.cluster, before.cluster, "the wiped node must not form a cluster of its own");
    for (old, new) in before.partitions.iter().zip(&after.partitions) {
        assert!(new.replica(&id(3)).unwrap().uid > old.replica(&id(3)).unwrap().uid);
    }
    let voters = |cluster: &Cluster| cluster.node(1).protocol().control_plane().voters;
    let mut watch = cluster.node(1).watch();
    while voters(&cluster).len() != 3 {
        tokio::select! {
            _ = watch.changed() => {}
            () = tokio::time::sleep(Duration::from_millis(100)) => {} // tidy: the clock is paused
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_cluster_survives_a_power_cut() {
    for seed in 0..5 {
        let mut cluster = Cluster::start(3).await;
        let before = cluster.until(1, "healthy", healthy).await;
        for number in 1..=3 {
            cluster.crash(number, seed * 10 + u64::from(number)).await;
        }
        cluster.launch([3, 1, 2], |builder| builder).await;
        for number in 1..=3 {
            cluster.ready(number).await.unwrap();
            let after = cluster.until(number, "healed", healthy_with(3)).await;
            assert_eq!(after.cluster, before.cluster);
            for (old, new) in before.partitions.iter().zip(&after.partitions) {
                assert!(new.epoch >= old.epoch && new.version >= old.version);
            }
        }
        agree(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_node_with_the_same_id_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let before = cluster.until(1, "healthy", healthy).await;
    let impostor = cluster
        .builder(3)
        .environment(
            Arc::new(clusterkit::net::TokioClock::new(clusterkit::net::WallTime(0))),
            Arc::new(cluster.net().host("elsewhere")),
            Arc::new(SimDisk::new()),
        )
        .listen("elsewhere:7000");
    let error = impostor.start().await.unwrap_err();
    let StartError::Refused(JoinRefusal::Rejected(Rejected::NodeIdInUse { node, node_addr })) = &error else {
        panic!("{error}");
    };
    assert_eq!((node, node_addr.as_str()), (&id(3), "node-3:7000"));
    assert_eq!(
        error.to_string(),
        "cannot join the cluster: node id node-3 is in use by node-3:7000 (alive); use another node id and a new data directory, or stop that node if this one replaces it"
    );
    let after = cluster.until(1, "still healthy", healthy).await;
    assert_eq!(after.node(&id(3)).unwrap().store, before.node(&id(3)).unwrap().store);
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_new_nodes_with_the_same_id_is_accepted() {
    for latency in [0, 1, 5] {
        let mut cluster = Cluster::start(3).await;
        for number in 1..=3 {
            for newcomer in ["node-4", "elsewhere"] {
                cluster.net().delay(id(number).as_str(), newcomer, Duration::from_millis(latency));
            }
        }
        let clock = cluster.clock();
        let net = Arc::new(cluster.net().host("elsewhere"));
        let double = cluster.builder(4).environment(clock, net, Arc::new(SimDisk::new()));
        let (one, other) = (cluster.builder(4), double.listen("elsewhere:7000"));
        let (one, other) = (one.launch().await.unwrap(), other.launch().await.unwrap());
        let both = async { tokio::join!(one.ready(), other.ready()) };
        let (one, other) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
        assert!(one.is_ok() != other.is_ok(), "{one:?} {other:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_gets_its_share_of_the_partitions() {
    let mut cluster = Cluster::start(3).await;
    cluster.launch([4], |builder| builder).await;
    cluster.ready(4).await.unwrap();
    let balanced = |topology: &Topology| {
        healthy(topology)
            && (1..=4).all(|number| replicas(topology, number) == 48 && leaders(topology, number) == 16)
    };
    let mut events = cluster.node(1).events();
    cluster.until(1, "four nodes share evenly", balanced).await;
    let mut started = 0;
    while let Ok(Some(Ok(event))) = tokio::time::timeout(Duration::from_millis(1), events.next()).await {
        started += u32::from(matches!(event.event, TopologyEvent::MoveStarted { .. }));
    }
    assert_eq!(started, 48, "no more moves than the new node's share");
}

#[tokio::test(start_paused = true)]
async fn partitions_get_missing_replicas_when_nodes_join() {
    let mut cluster = Cluster::start(1).await;
    assert!(!cluster.node(1).health().is_healthy());
    for (number, copies) in [(2, 2), (3, 3)] {
        cluster.launch([number], |builder| builder).await;
        cluster.ready(number).await.unwrap();
        let grown =
            |topology: &Topology| topology.partitions.iter().all(|record| record.in_sync.len() == copies);
        cluster.until(1, "replicas added", grown).await;
    }
    cluster.until(2, "healthy", healthy_with(3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_cannot_be_sent_to_a_dead_controller_waits_for_the_next_one() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy_with(3)).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let dead = (1..=3).find(|number| id(*number) == controller).unwrap();
    let (one, other) = (dead % 3 + 1, (dead + 1) % 3 + 1);
    // Slows the election, so that the dead controller is still known when the changes are requested.
    for (from, to) in [(one, other), (other, one)] {
        cluster.net().delay(id(from).as_str(), id(to).as_str(), Duration::from_millis(20));
    }
    cluster.kill(dead).await;
    tokio::time::sleep(Duration::from_millis(5)).await; // tidy: the clock is paused
    let change = |number| cluster.node(number).admin().set_min_in_sync(Some(1));
    assert_matches!(tokio::join!(change(one), change(other)), (Ok(_), Ok(_)));
}

#[tokio::test(start_paused = true)]
async fn a_minority_decides_nothing_and_heals_by_itself() {
    let cluster = Cluster::start(5).await;
    let before = cluster.until(1, "healthy", healthy_with(5)).await;
    cluster.net().partition(&[&["node-1", "node-2"], &["node-3", "node-4", "node-5"]]);
    let majority = |topology: &Topology| led_without(1)(topology) && led_without(2)(topology);
    cluster.until(3, "the majority leads everything", majority).await;
    tokio::time::sleep(Duration::from_secs(60)).await; // tidy: the clock is paused
    for number in [1, 2] {
        let node = cluster.node(number);
        assert_eq!(node.topology().version, before.version, "the minority changed something");
        assert!(node.health().reasons.contains(&HealthReason::NoController));
        let refused = node.admin().drain(&id(5)).await.unwrap_err();
        assert_matches!(refused, ChangeError::NoController | ChangeError::OutcomeUnknown, "{refused}");
    }
    cluster.net().heal();
    for number in 1..=5 {
        let settled =
            |topology: &Topology| healthy_with(5)(topology) && status(5, NodeStatus::Alive)(topology);
        cluster.until(number, "healed", settled).await;
    }
    agree(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_that_is_cut_off_is_replaced() {
    let cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let number = (1..=3).find(|number| id(*number) == controller).unwrap();
    let witness = (1..=3).find(|other| *other != number).unwrap();
    let start = tokio::time::Instant::now();
    let others: Vec<_> =
        (1..=3).filter(|other| *other != number).map(|other| format!("node-{other}")).collect();
    let others: Vec<_> = others.iter().map(String::as_str).collect();
    cluster.net().partition(&[&[controller.as_str()], &others]);
    cluster.until(witness, "other nodes lead", led_without(number)).await;
    assert!(start.elapsed() < Duration::from_millis(2_500), "it took {:?}", start.elapsed());
    cluster.net().heal();
    cluster.until(number, "healed", healthy).await;
    agree(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_that_can_send_but_not_receive_is_replaced() {
    let cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let deaf = (1..=3).find(|number| id(*number) == controller).unwrap();
    let others: Vec<_> = (1..=3).filter(|other| *other != deaf).collect();
    let start = tokio::time::Instant::now();
    for other in &others {
        cluster.net().block(id(*other).as_str(), controller.as_str());
    }
    cluster.until(others[0], "other nodes lead", led_without(deaf)).await;
    assert!(start.elapsed() < Duration::from_millis(2_500), "it took {:?}", start.elapsed());
    tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
    assert!(
        status(deaf, NodeStatus::Dead)(&cluster.node(others[0]).topology()),
        "the isolated node stays dead"
    );
    cluster.net().heal();
    cluster.until(deaf, "healed", healthy).await;
    agree(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_can_receive_but_not_send_is_replaced() {
    let cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let mute = (1..=3).find(|number| id(*number) != controller).unwrap();
    let witness = (1..=3).find(|number| id(*number) == controller).unwrap();
    for other in (1..=3).filter(|other| *other != mute) {
        cluster.net().block(id(mute).as_str(), id(other).as_str());
    }
    cluster.until(witness, "other nodes lead", led_without(mute)).await;
    cluster.net().heal();
    cluster.until(witness, "healed", healthy).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_can_leave_even_if_it_is_the_controller() {
    let mut cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    // Drain the controller, which is the most difficult case.
    let number = (1..=4).find(|number| id(*number) == controller).unwrap();
    let witness = (1..=4).find(|other| *other != number).unwrap();
    let leaving = cluster.node(number).clone();
    leaving.leave().await.unwrap();
    let left = |topology: &Topology| status(number, NodeStatus::Left)(topology) && healthy(topology);
    let topology = cluster.until(witness, "the node has left and the cluster is healthy", left).await;
    assert_eq!(replicas(&topology, number), 0);
    let voters = cluster.node(witness).protocol().control_plane().voters;
    assert!(!voters.contains(&controller), "{voters:?}");
    cluster.kill(number).await;
    assert_eq!(
        cluster.node(witness).admin().remove(&controller, false).await.map_err(|error| error.to_string()),
        Ok(clusterkit::core::control::Applied::Changed)
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_removed_stops_and_says_why() {
    let cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let number = (1..=4).find(|number| id(*number) != controller).unwrap();
    let witness = (1..=4).find(|other| *other != number).unwrap();
    let removed = cluster.node(number).clone();
    let refused = cluster.node(witness).admin().remove(&id(number), false).await.unwrap_err();
    assert_matches!(refused, ChangeError::Rejected(Rejected::HoldsReplicas { .. }), "{refused}");
    cluster.node(witness).admin().remove(&id(number), true).await.unwrap();
    let error = removed.stopped().await.unwrap_err();
    assert_matches!(error, StartError::Removed, "{error}");
    cluster.until(witness, "the other nodes hold all partitions", healthy_with(3)).await;
}

/// Starts four nodes and kills the learner, so that no drain can finish. Returns the controller and the other voters.
async fn without_learner() -> (Cluster, u32, Vec<u32>) {
    let mut cluster = Cluster::start(4).await;
    cluster.until(1, "healthy", healthy_with(4)).await;
    let plane = cluster.node(1).protocol().control_plane();
    let controller = (1..=4).find(|number| plane.controller == Some(id(*number))).expect("a controller");
    let learner = (1..=4).find(|number| !plane.voters.contains(&id(*number))).expect("a learner");
    cluster.kill(learner).await;
    (cluster, controller, (1..=4).filter(|number| ![controller, learner].contains(number)).collect())
}

#[tokio::test(start_paused = true)]
async fn a_removed_controller_stops_although_all_other_voters_are_draining() {
    let (cluster, controller, voters) = without_learner().await;
    let removed = cluster.node(controller).clone();
    for voter in voters {
        removed.admin().drain(&id(voter)).await.unwrap();
    }
    removed.admin().remove(&id(controller), true).await.unwrap();
    let stopped = tokio::time::timeout(Duration::from_secs(20), removed.stopped()).await;
    assert_matches!(stopped, Ok(Err(StartError::Removed)));
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_that_applies_its_own_removal_ends_without_an_error() {
    // Depending on the time of its next heartbeat, the node learns of the removal from the log or from the response.
    for delay_ms in [10, 60, 110, 160] {
        let (cluster, controller, voters) = without_learner().await;
        let (admin, drained) = (cluster.node(controller).admin(), cluster.node(voters[0]).clone());
        admin.drain(drained.node_id()).await.unwrap();
        let is_leaving = |node: &Node| node.stage == MembershipStage::Leaving;
        drained.watch().wait_for(|topology| topology.node(drained.node_id()).is_some_and(is_leaving)).await;
        tokio::time::sleep(Duration::from_millis(delay_ms)).await; // tidy: the clock is paused
        admin.remove(drained.node_id(), true).await.unwrap();
        tokio::time::timeout(Duration::from_secs(20), drained.stopped()).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_node_cannot_leave_and_continues_to_serve() {
    let cluster = Cluster::start(1).await;
    let error = cluster.node(1).leave().await.unwrap_err();
    assert_eq!(error, ChangeError::Rejected(Rejected::LastNode { node: id(1) }));
    let route = cluster.node(1).route_settled(b"key", Duration::from_secs(30)).await;
    assert_matches!(route, Route::Local(_));
}

#[tokio::test(start_paused = true)]
async fn a_controller_that_stops_hands_over_without_an_election_timeout() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let number = (1..=3).find(|number| id(*number) == controller).unwrap();
    let witness = (1..=3).find(|other| *other != number).unwrap();
    let start = tokio::time::Instant::now();
    cluster.stop(number).await;
    cluster.until(witness, "other nodes lead", led_without(number)).await;
    assert!(start.elapsed() < Duration::from_millis(300), "it took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn voters_are_at_most_five_and_are_replaced() {
    let mut cluster = Cluster::start(5).await;
    cluster.launch([6, 7], |builder| builder).await;
    for number in [6, 7] {
        cluster.ready(number).await.unwrap();
    }
    cluster.until(1, "seven nodes", healthy_with(7)).await;
    assert_eq!(cluster.node(1).protocol().control_plane().voters.len(), 5);
    assert_eq!(cluster.node(1).protocol().control_plane().learners.len(), 2);
    cluster.kill(5).await;
    let mut waited = Duration::ZERO;
    while cluster.node(1).protocol().control_plane().voters.contains(&id(5)) {
        tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
        waited += Duration::from_secs(1);
        assert!(waited < Duration::from_secs(90), "{:?}", cluster.node(1).protocol().control_plane());
    }
    assert_eq!(cluster.node(1).protocol().control_plane().voters.len(), 5);
    cluster
        .until(1, "replicas replaced", |topology| replicas(topology, 5) == 0 && led_without(5)(topology))
        .await;
}

#[tokio::test(start_paused = true)]
async fn two_clusters_never_merge() {
    let mut one = Cluster::start(3).await;
    let ours = one.node(1).topology().cluster.as_ref().unwrap().id;
    // Another cluster on the same network, with the same name.
    let build = |cluster: &mut Cluster, number: u32| {
        let seed = "node-4:7000";
        cluster.builder(number).seeds([seed]).expect(2)
    };
    let (fourth, fifth) = (build(&mut one, 4), build(&mut one, 5));
    let (fourth, fifth) = (fourth.launch().await.unwrap(), fifth.launch().await.unwrap());
    fourth.ready().await.unwrap();
    fifth.ready().await.unwrap();
    let theirs = fourth.topology().cluster.as_ref().unwrap().id;
    assert_ne!(ours, theirs);
    fifth.stop().await;
    drop(fifth);
    one.net().kill("node-5");
    one.disk(5).kill();
    // The node restarts with the seeds of the first cluster, which must not accept it.
    let error = one.builder(5).seeds(["node-1:7000"]).start().await;
    // Its own cluster is still running, so the node may return to it.
    if let Ok(node) = error {
        assert_eq!(node.topology().cluster.as_ref().unwrap().id, theirs);
    }
    assert_eq!(one.node(1).topology().nodes.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_data_directory_of_another_cluster_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let stranger = cluster.builder(9).seeds(["node-9:7000"]).expect(1).start().await.unwrap();
    stranger.stop().await;
    drop(stranger);
    cluster.net().kill("node-9");
    // The node is a cluster of its own, so it needs no other node: it continues alone, and doesn't join the
    // other cluster.
    cluster.disk(9).kill();
    let again = cluster.builder(9).seeds(["node-1:7000"]).start().await.unwrap();
    assert_ne!(again.topology().cluster, cluster.node(1).topology().cluster);
    assert_eq!(cluster.node(1).topology().nodes.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_member_with_seeds_of_another_cluster_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let others = [cluster.builder(8), cluster.builder(9)];
    let mut strangers = Vec::new();
    for builder in others {
        strangers.push(builder.seeds(["node-8:7000", "node-9:7000"]).expect(2).launch().await.unwrap());
    }
    for stranger in &strangers {
        stranger.ready().await.unwrap();
    }
    for (number, stranger) in [8, 9].into_iter().zip(strangers) {
        stranger.stop().await;
        drop(stranger);
        cluster.net().kill(&format!("node-{number}"));
        cluster.disk(number).kill();
    }
    let error = cluster.builder(9).seeds(["node-1:7000"]).start().await.unwrap_err();
    assert_matches!(error, StartError::OtherCluster { .. }, "{error}");
    assert!(error.to_string().contains("correct the seeds or use another data directory"));
}

#[tokio::test(start_paused = true)]
async fn settings_that_contradict_the_cluster_are_refused() {
    let mut cluster = Cluster::start(1).await;
    let error = cluster.builder(2).partitions(32).start().await.unwrap_err();
    let expect = JoinRefusal::OtherPartitionCount { found: 64, wanted: 32 };
    assert_matches!(&error, StartError::Refused(refusal) if *refusal == expect, "{error}");
    cluster.net().kill("node-2");
    cluster.wipe(2);
    let error = cluster
        .builder(2)
        .cluster_name("other")
        .join_timeout(Duration::from_secs(5))
        .start()
        .await
        .unwrap_err();
    assert!(error.to_string().contains("other"), "{error}");
    assert_eq!(cluster.node(1).topology().nodes.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn invalid_settings_are_refused_before_the_disk_is_used() {
    let mut cluster = Cluster::new();
    let mut config = clusterkit::ControllerConfig::default();
    config.detector.dead_after = Duration::from_millis(10);
    let long = "x".repeat(300);
    let builders = [
        cluster.builder(1).metadata("k", &long),
        cluster.builder(1).zone(&long),
        cluster.builder(1).software("0.1\n.0"),
        cluster.builder(1).weight(0),
        cluster.builder(1).controller(config),
    ];
    for builder in builders {
        let error = builder.start().await.unwrap_err();
        assert_matches!(error, StartError::Settings(_), "{error}");
    }
    assert_eq!(cluster.disk(1).operation_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lost_its_raft_log_does_not_start() {
    use clusterkit_storage::disk::Disk;
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    cluster.kill(3).await;
    let dir = std::path::Path::new("/data/raft");
    for sub in [dir.join("log"), dir.to_owned()] {
        for name in cluster.disk(3).list(&sub).unwrap() {
            drop(cluster.disk(3).remove(&sub.join(name)));
        }
    }
    let error = cluster.builder(3).start().await.unwrap_err();
    assert!(error.to_string().contains("log") && error.to_string().contains("is gone"), "{error}");
    cluster.until(1, "other nodes lead", led_without(3)).await;
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_change_of_voters_is_completed() {
    let mut cluster = Cluster::start(2).await;
    cluster.until(1, "two", |topology| topology.nodes.len() == 2).await;
    for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
        cluster.net().delay(id(from).as_str(), id(to).as_str(), Duration::from_millis(5));
    }
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let leader = (1..=2).find(|number| id(*number) == controller).unwrap();
    let other = 3 - leader;
    cluster.launch([3], |builder| builder).await;
    while cluster.node(leader).protocol().control_plane().voters.len() < 3 {
        tokio::time::sleep(Duration::from_micros(200)).await; // tidy: the clock is paused
    }
    // At this moment, the two nodes are between the old and the new set of voters.
    cluster.net().partition(&[&[id(leader).as_str(), "node-3"], &[id(other).as_str()]]);
    tokio::time::sleep(Duration::from_secs(7)).await; // tidy: the clock is paused
    cluster.net().heal();
    cluster.ready(3).await.unwrap();
    cluster.until(leader, "healthy", healthy_with(3)).await;
    tokio::time::sleep(Duration::from_secs(10)).await; // tidy: the clock is paused
    cluster.kill(other).await;
    cluster.until(leader, "two of three are a majority", led_without(other)).await;
}

/// Once a second voter is requested, nothing may be decided without it, whether or not it has agreed.
#[tokio::test(start_paused = true)]
async fn a_controller_without_contact_to_its_second_voter_cannot_decide() {
    let mut cluster = Cluster::start(1).await;
    for (from, to) in [(1, 2), (2, 1)] {
        cluster.net().delay(id(from).as_str(), id(to).as_str(), Duration::from_millis(5));
    }
    cluster.launch([2], |builder| builder).await;
    while cluster.node(1).protocol().control_plane().voters.len() < 2 {
        tokio::time::sleep(Duration::from_micros(200)).await; // tidy: the clock is paused
    }
    // The new set of voters is written on node 1, but not yet on node 2.
    cluster.net().partition(&[&["node-1"], &["node-2"]]);
    tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
    assert!(cluster.node(1).health().reasons.contains(&HealthReason::NoController));
    cluster.net().heal();
    cluster.until(1, "two healthy nodes", |topology| status(2, NodeStatus::Alive)(topology)).await;
    let in_charge = async {
        while cluster.node(1).health().reasons.contains(&HealthReason::NoController) {
            tokio::time::sleep(Duration::from_millis(100)).await; // tidy: the clock is paused
        }
    };
    tokio::time::timeout(Duration::from_secs(60), in_charge)
        .await
        .expect("the cluster recovers without intervention");
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_breaks_at_any_time_before_the_node_is_ready_stops_it() {
    for operations in (0..60).step_by(3) {
        let mut cluster = Cluster::start(1).await;
        let builder = cluster.builder(2);
        cluster.disk(2).stop_after(operations);
        let Ok(node) = builder.launch().await else { continue };
        let ended = tokio::time::timeout(Duration::from_secs(300), node.ready()).await;
        assert!(ended.is_ok(), "start hangs after {operations} disk operations");
    }
}

#[tokio::test(start_paused = true)]
async fn unreachable_seeds_are_listed_in_the_error() {
    let mut cluster = Cluster::new();
    let builder = cluster.builder(2).seeds(["nowhere:7000"]).join_timeout(Duration::from_secs(20));
    let error = builder.start().await.unwrap_err();
    let StartError::NoCluster { seconds: 20, problems } = &error else { panic!("{error}") };
    let addr = "nowhere:7000".to_owned();
    assert_eq!(*problems, [FormingProblem::Unreachable { addr, reason: Unreachable::Refused }]);
    let text = "found no cluster within 20 s: nowhere:7000: nothing listens there; \
         start the other nodes, or check the seeds and the network";
    assert_eq!(error.to_string(), text);
}

#[tokio::test(start_paused = true)]
async fn the_longest_join_timeout_does_not_overflow() {
    Cluster::start(1).await.builder(2).join_timeout(Duration::MAX).start().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_broken_disk_stops_only_its_node() {
    let cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let node = cluster.node(3).clone();
    cluster.disk(3).stop_after(0);
    cluster.node(1).admin().set_replication_factor(2).await.unwrap();
    let error = node.stopped().await.unwrap_err();
    assert!(error.source().is_some(), "{error}");
    // The next write fails, and its error names the file.
    let text = error.to_string();
    assert!(text.contains(" /data/") && text.contains(": simulated power cut"), "{text}");
    cluster.until(1, "other nodes lead", led_without(3)).await;
}

#[tokio::test(start_paused = true)]
async fn every_node_sees_the_same_events() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    agree(&cluster).await;
    let mut streams = [cluster.node(1).events(), cluster.node(2).events()];
    cluster.kill(3).await;
    cluster.until(1, "other nodes lead", led_without(3)).await;
    agree(&cluster).await;
    let mut seen = Vec::new();
    for stream in &mut streams {
        let mut events = Vec::new();
        while let Ok(next) = tokio::time::timeout(Duration::from_millis(1), stream.next()).await {
            let event = next.unwrap().unwrap();
            events.push((event.id, event.event));
        }
        seen.push(events);
    }
    assert_eq!(seen[0], seen[1]);
    assert!(seen[0].iter().any(|(_, event)| *event == TopologyEvent::NodeFailed { node: id(3) }));
    let elected = seen[0].iter().filter(|(_, event)| event.kind() == "leader_elected").count();
    assert!(
        (21..=22).contains(&elected),
        "expected one election for each partition that the node led, not {elected}"
    );
    let resumed = cluster.node(2).protocol().events_after(seen[0][0].0).next().await.unwrap().unwrap();
    assert_eq!(resumed.id, seen[0][1].0);
}

#[tokio::test(start_paused = true)]
async fn the_control_plane_survives_the_loss_of_a_zone_after_a_third_zone_was_added() {
    let mut cluster = Cluster::new();
    cluster.launch([1, 2], |builder| builder.expect(3).zone("a")).await;
    cluster.launch([3], |builder| builder.expect(3).zone("b")).await;
    cluster.until(3, "healthy", healthy_with(3)).await;
    cluster.launch([4], |builder| builder.zone("c")).await;
    tokio::time::sleep(Duration::from_secs(30)).await; // tidy: the clock is paused
    cluster.kill(1).await;
    cluster.kill(2).await;
    let has_failed_over = |topology: &Topology| {
        topology.partitions.iter().all(|record| [3, 4].iter().any(|node| record.is_led_by(&id(*node))))
    };
    cluster.until(3, "zones b and c lead", has_failed_over).await;
}
