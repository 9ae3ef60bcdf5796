//! Tests that nodes find their cluster again after they lost their disk or changed their address.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::core::forming::SearchProblem;
use clusterkit::core::id::ClusterId;
use clusterkit::recovery::Recovery;
use clusterkit::testing::{Cluster, PATIENCE, SimDisk};
use clusterkit::{Builder, ClusterKit, ControllerConfig, FormingProblem, StartError};
use clusterkit_storage::checked::{read_checked, write_checked};
use clusterkit_storage::disk::Disk;

use crate::harness::{healthy, healthy_with, id};

fn cluster_id(node: &ClusterKit) -> ClusterId {
    node.topology().cluster.as_ref().expect("node has a cluster").id
}

async fn ready(cluster: &Cluster, number: u32) {
    let ready = tokio::time::timeout(PATIENCE, cluster.ready(number)).await;
    ready.expect("finished in time").unwrap_or_else(|error| panic!("node-{number}: {error}"));
}

fn alone(builder: Builder) -> Builder {
    builder.seeds::<String>([])
}

/// Forms a cluster with node 1 alone, and lets the other nodes join it.
async fn founded_by_one(others: impl IntoIterator<Item = u32> + Clone) -> (Cluster, ClusterId) {
    let mut cluster = Cluster::new();
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    cluster.launch(others.clone(), |builder| builder.seeds(["node-1:7000"])).await;
    let mut count = 1;
    for number in others {
        ready(&cluster, number).await;
        count += 1;
    }
    cluster.until(1, "healthy", |topology| healthy(topology) || count < 3).await;
    // After this time the others have a vote, so the cluster can continue without its founder.
    tokio::time::sleep(Duration::from_secs(10)).await; // tidy: the clock is paused
    let formed = cluster_id(cluster.node(1));
    (cluster, formed)
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_lost_its_disk_joins_the_cluster_that_it_formed() {
    for configure in [
        alone,
        |builder: Builder| alone(builder).expect(1),
        |builder: Builder| builder.seeds(["node-2:7000", "node-3:7000"]).expect(1),
    ] {
        let (mut cluster, formed) = founded_by_one([2, 3]).await;
        cluster.kill(1).await;
        cluster.wipe(1);
        cluster.launch([1], configure).await;
        ready(&cluster, 1).await;
        assert_eq!(cluster_id(cluster.node(1)), formed);
        cluster.until(1, "healed", healthy_with(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_cluster_id_joins_no_other_cluster_at_the_address_that_its_seed_advertises() {
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| alone(builder).advertise("node-2:7000")).await;
    ready(&cluster, 1).await;
    cluster.launch([2], alone).await;
    ready(&cluster, 2).await;
    let joining = cluster.builder(3).seeds(["node-1:7000"]).cluster_id(cluster_id(cluster.node(1)));
    let error = joining.join_timeout(Duration::from_secs(20)).start().await.unwrap_err();
    assert_matches!(error, StartError::NoCluster { .. }, "{error}");
    assert_eq!(cluster.node(2).topology().nodes.len(), 1);
}

/// Long after its death, the node is no longer a voter.
#[tokio::test(start_paused = true)]
async fn a_founder_that_is_no_longer_a_voter_can_rejoin() {
    let (mut cluster, formed) = founded_by_one([2, 3, 4, 5, 6]).await;
    cluster.kill(1).await;
    // The node loses its vote after 30 s, and idle links are closed a minute later.
    tokio::time::sleep(Duration::from_secs(120)).await; // tidy: the clock is paused
    assert!(!cluster.node(2).protocol().control_plane().voters.contains(&id(1)));
    cluster.wipe(1);
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    assert_eq!(cluster_id(cluster.node(1)), formed);
}

#[tokio::test(start_paused = true)]
async fn a_second_cluster_stops_when_the_first_one_returns() {
    let (mut cluster, formed) = founded_by_one([2, 3]).await;
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    cluster.wipe(1);
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    let second = cluster_id(cluster.node(1));
    assert_ne!(second, formed, "no other node was reachable");
    // After ten minutes, the second cluster yields only to a cluster with a majority, even after a restart.
    tokio::time::sleep(Duration::from_secs(700)).await; // tidy: the clock is paused
    cluster.kill(1).await;
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    cluster.launch([2], |builder| builder).await;
    tokio::time::sleep(Duration::from_secs(30)).await; // tidy: the clock is paused
    assert!(cluster.node(1).protocol().is_ready());
    cluster.launch([3], |builder| builder).await;
    let stopped = tokio::time::timeout(PATIENCE, cluster.node(1).stopped()).await;
    let error = stopped.expect("finished in time").unwrap_err();
    let StartError::Superseded { ours, theirs, .. } = error else { panic!("{error}") };
    assert_eq!((ours, theirs), (second, formed));
    // A supervisor would restart the node, which still must not serve.
    cluster.kill(1).await;
    // With latency, the next greeting after the node's last response comes one interval later.
    for other in ["node-2", "node-3"] {
        cluster.net().delay(other, "node-1", Duration::from_millis(1));
    }
    let again = tokio::time::timeout(PATIENCE, alone(cluster.builder(1)).start()).await;
    let error = again.expect("finished in time").unwrap_err();
    assert_matches!(error, StartError::Superseded { .. }, "{error}");
    cluster.net().kill("node-1");
    cluster.wipe(1);
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    assert_eq!(cluster_id(cluster.node(1)), formed);
}

#[tokio::test(start_paused = true)]
async fn a_second_cluster_continues_after_the_first_one_removed_its_node() {
    let (mut cluster, _) = founded_by_one([2, 3]).await;
    cluster.kill(1).await;
    cluster.wipe(1);
    cluster.net().partition(&[&["node-1"], &["node-2", "node-3"]]);
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    cluster.net().heal();
    let stopped = tokio::time::timeout(PATIENCE, cluster.node(1).stopped()).await;
    stopped.expect("finished in time").unwrap_err();
    cluster.kill(1).await;
    cluster.node(2).admin().remove(&id(1), true).await.unwrap();
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    tokio::time::sleep(Duration::from_secs(30)).await; // tidy: the clock is paused
    assert!(cluster.node(1).protocol().is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_founder_does_not_stop_the_new_cluster_of_a_removed_founder() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy_with(3)).await;
    cluster.kill(3).await;
    cluster.wipe(3);
    cluster.until(1, "node 3 down", |topology| topology.nodes[&id(3)].liveness.is_down()).await;
    cluster.node(1).admin().remove(&id(3), true).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await; // tidy: the clock is paused
    cluster.launch([3], alone).await;
    ready(&cluster, 3).await;
    cluster.kill(1).await;
    cluster.launch([1], |builder| builder).await;
    ready(&cluster, 1).await;
    tokio::time::sleep(Duration::from_secs(5)).await; // tidy: the clock is paused
    assert!(cluster.node(3).protocol().is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_replacement_waits_until_the_silent_node_is_declared_dead() {
    let mut config = ControllerConfig::default();
    config.detector.dead_after = Duration::from_secs(10);
    let mut cluster = Cluster::new();
    cluster.launch(1..=3, |builder| builder.expect(3).controller(config.clone())).await;
    cluster.until(1, "healthy", healthy_with(3)).await;
    let controller = cluster.node(1).protocol().control_plane().controller;
    let lost = if controller == Some(id(3)) { 2 } else { 3 };
    cluster.net().partition(&[&[id(lost).as_str()], &["node-1", id(5 - lost).as_str(), "spare"]]);
    cluster.kill(lost).await;

    let (net, disk) = (Arc::new(cluster.net().host("spare")), Arc::new(SimDisk::new()));
    let spare = cluster.builder(lost).environment(cluster.clock(), net, disk).listen("spare:7000");
    let node = spare.seeds(["node-1:7000"]).controller(config).start().await.unwrap();
    assert_eq!(cluster_id(&node), cluster_id(cluster.node(1)));
}

#[tokio::test(start_paused = true)]
async fn a_node_forms_no_cluster_while_its_seed_has_the_same_id() {
    let (mut cluster, _) = founded_by_one([]).await;
    for (host, seconds) in [("patient", 60), ("hasty", 2)] {
        let (net, disk) = (Arc::new(cluster.net().host(host)), Arc::new(SimDisk::new()));
        let clone =
            cluster.builder(1).environment(cluster.clock(), net, disk).listen(&format!("{host}:7000"));
        let clone = clone.seeds(["node-1:7000"]).expect(1).join_timeout(Duration::from_secs(seconds));
        let error = clone.start().await.unwrap_err().to_string();
        assert!(error.contains("node id node-1 is in use by node-1:7000"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_seed_does_not_hide_a_wrong_cluster_id() {
    let mut cluster = Cluster::start(1).await;
    let joining = cluster.builder(9).seeds(["node-1:7000", "nowhere:7000"]).cluster_id(ClusterId(1));
    let error = joining.join_timeout(Duration::from_secs(20)).start().await.unwrap_err().to_string();
    assert!(error.contains("nowhere:7000") && error.contains("may only belong to"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_wiped_founder_forms_no_new_cluster_while_its_old_one_has_no_majority() {
    let (mut cluster, formed) = founded_by_one([2]).await;
    cluster.kill(1).await;
    cluster.wipe(1);
    let error = alone(cluster.builder(1)).join_timeout(Duration::from_secs(20)).start().await.unwrap_err();
    let StartError::NoCluster { problems, .. } = &error else { panic!("{error}") };
    let addr = "node-2:7000".to_owned();
    let problem = SearchProblem::ClusterUnavailable { cluster: formed, node: id(2), addr };
    assert_eq!(problems.last(), Some(&FormingProblem::Candidates(problem)));
}

#[tokio::test(start_paused = true)]
async fn a_wiped_controller_forms_no_new_cluster_before_its_death_is_detected() {
    let mut config = ControllerConfig::default();
    config.detector.dead_after = Duration::from_secs(5);
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| alone(builder).controller(config.clone())).await;
    ready(&cluster, 1).await;
    cluster.launch([2], |builder| builder.controller(config.clone())).await;
    ready(&cluster, 2).await;
    tokio::time::sleep(Duration::from_secs(10)).await; // tidy: the clock is paused
    assert_eq!(cluster.node(2).protocol().control_plane().controller, Some(id(1)));
    cluster.kill(1).await;
    cluster.wipe(1);
    let error = alone(cluster.builder(1)).join_timeout(Duration::from_secs(20)).start().await.unwrap_err();
    assert_matches!(error, StartError::NoCluster { .. }, "{error}");
}

/// After a power cut, nothing resets the connections of a machine, so they stay open for some seconds.
#[tokio::test(start_paused = true)]
async fn a_replaced_founder_forms_no_new_cluster_while_its_old_connections_are_open() {
    // Node 2 alone can't elect a controller.
    for others in [2..=2, 2..=3] {
        let mut cluster = Cluster::new();
        cluster.launch([1], alone).await;
        ready(&cluster, 1).await;
        cluster.launch(others.clone(), |builder| builder.seeds(["node-1:7000", "spare:7000"])).await;
        for number in others.clone() {
            ready(&cluster, number).await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await; // tidy: the clock is paused
        cluster.net().partition(&[&["node-1"], &["node-2", "node-3"]]);
        cluster.kill(1).await;
        tokio::time::sleep(Duration::from_secs(2)).await; // tidy: the clock is paused

        let formed = cluster_id(cluster.node(2));
        let (net, disk) = (Arc::new(cluster.net().host("spare")), Arc::new(SimDisk::new()));
        let spare = alone(cluster.builder(1)).environment(cluster.clock(), net, disk).listen("spare:7000");
        match spare.join_timeout(Duration::from_secs(20)).start().await {
            Ok(node) => assert_eq!(cluster_id(&node), formed, "{others:?}"),
            Err(StartError::NoCluster { .. }) if others.end() == &2 => {}
            Err(error) => panic!("{others:?}: {error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_at_the_address_of_a_dead_member_may_form_a_cluster() {
    let (mut cluster, formed) = founded_by_one([2, 3]).await;
    cluster.kill(3).await;
    cluster.launch([9], |builder| alone(builder).listen("node-9:7000").advertise("node-3:7000")).await;
    ready(&cluster, 9).await;
    assert_ne!(cluster_id(cluster.node(9)), formed);
}

/// Simulates unmounted volumes: without the cluster id, these nodes would look like new ones.
#[tokio::test(start_paused = true)]
async fn nodes_with_a_configured_cluster_id_form_no_other_cluster_after_losing_their_data() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let formed = cluster_id(cluster.node(1));
    let mut disks = Vec::new();
    for number in 1..=3 {
        cluster.kill(number).await;
        disks.push(cluster.disk(number).clone());
        cluster.wipe(number);
    }
    let pinned =
        |builder: Builder| builder.expect(3).cluster_id(formed).join_timeout(Duration::from_secs(20));
    cluster.launch(1..=3, pinned).await;
    for number in 1..=3 {
        let error = cluster.ready(number).await.unwrap_err();
        let StartError::NoCluster { problems, .. } = &error else { panic!("{error}") };
        let missing = FormingProblem::Candidates(SearchProblem::ClusterMissing { cluster: formed });
        assert_eq!(problems.last(), Some(&missing));
        cluster.kill(number).await;
    }
    let mounted = |cluster: &Cluster, number: u32| {
        let (clock, net) = (cluster.clock(), Arc::new(cluster.net().host(id(number).as_str())));
        let disk = Arc::new(disks[number as usize - 1].clone());
        move |builder: Builder| builder.environment(clock.clone(), net.clone(), disk.clone())
    };
    for number in 1..=3 {
        let mounted = mounted(&cluster, number);
        cluster.launch([number], |builder| mounted(pinned(builder))).await;
    }
    for number in 1..=3 {
        ready(&cluster, number).await;
        assert_eq!(cluster_id(cluster.node(number)), formed);
    }
    let stranger = cluster.builder(9).cluster_id(ClusterId(1)).join_timeout(Duration::from_secs(5));
    let error = stranger.start().await.unwrap_err().to_string();
    assert!(error.contains("this node may only belong to 0000000000000001"), "{error}");
    cluster.stop(3).await;
    let third = mounted(&cluster, 3)(cluster.builder(3).cluster_id(ClusterId(1)));
    let error = third.start().await.unwrap_err().to_string();
    assert!(error.contains(&format!("belongs to cluster {formed}, not 0000000000000001")), "{error}");
}

/// Starts nodes on another port of their hosts, with unchanged seeds.
async fn launch_at(cluster: &mut Cluster, numbers: impl IntoIterator<Item = u32>, port: u16) {
    for number in numbers {
        let listen = format!("node-{number}:{port}");
        cluster.launch([number], |builder| builder.listen(&listen).expect(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_forms_although_its_votes_name_an_old_address() {
    let mut cluster = Cluster::new();
    cluster.launch(2..=4, |builder| builder.expect(3)).await;
    // The nodes have heard each other, and haven't voted yet.
    tokio::time::sleep(Duration::from_millis(700)).await; // tidy: the clock is paused
    cluster.kill(4).await;
    tokio::time::sleep(Duration::from_secs(5)).await; // tidy: the clock is paused
    cluster.launch([1], |builder| builder.expect(3)).await;
    launch_at(&mut cluster, [4], 7_100).await;
    for number in 1..=4 {
        ready(&cluster, number).await;
    }
    cluster.until(1, "four healthy nodes", healthy_with(4)).await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_founder_forms_no_new_cluster_after_the_member_that_missed_it_has_stopped() {
    let (mut cluster, _) = founded_by_one([2]).await;
    cluster.kill(1).await;
    cluster.wipe(1);
    cluster
        .launch([1], |builder| builder.seeds(["node-2:7000"]).expect(1).join_timeout(Duration::from_secs(30)))
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await; // tidy: the clock is paused
    cluster.kill(2).await;
    let error = cluster.ready(1).await.unwrap_err().to_string();
    assert!(error.contains("stop its members and restart this node"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_restarts_after_its_members_moved_one_by_one() {
    let mut cluster = Cluster::start(3).await;
    for number in 1..=3 {
        cluster.until(number, "healthy", healthy_with(3)).await;
        cluster.kill(number).await;
        launch_at(&mut cluster, [number], 7100).await;
        ready(&cluster, number).await;
        // Nodes store addresses at intervals, and two moves can take less than one.
        tokio::time::sleep(2 * clusterkit_core::forming::SEARCH_INTERVAL).await; // tidy: the clock is paused
    }
    for number in 1..=3 {
        cluster.until(number, "healthy", healthy_with(3)).await;
    }
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    launch_at(&mut cluster, 1..=3, 7100).await;
    for number in 1..=3 {
        ready(&cluster, number).await;
    }
}

/// Three of the five nodes form a majority, but two of them can only find each other through the third.
#[tokio::test(start_paused = true)]
async fn members_that_moved_together_find_each_other_through_one_that_did_not() {
    let mut cluster = Cluster::start(5).await;
    for number in 1..=5 {
        cluster.until(number, "healthy", healthy_with(5)).await;
    }
    for number in 1..=5 {
        cluster.kill(number).await;
    }
    launch_at(&mut cluster, [1, 2], 7100).await;
    launch_at(&mut cluster, [3], 7000).await;
    for number in 1..=3 {
        ready(&cluster, number).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovered_node_that_lost_its_list_of_members_does_not_yield_to_its_old_cluster() {
    let (mut cluster, _) = founded_by_one([2, 3]).await;
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    let disk = Arc::new(cluster.disk(1).clone());
    Recovery::open_on(disk.clone(), Path::new("/data")).unwrap().start_new_cluster().unwrap();
    disk.remove(Path::new("/data/members")).unwrap();
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    cluster.launch([2], |builder| builder).await;
    tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
    assert!(cluster.node(1).protocol().is_ready());
}

/// Otherwise its storage would set a damaged log aside, and wait for a copy that no other node has.
#[tokio::test(start_paused = true)]
async fn a_recovered_node_tells_its_storage_that_it_has_founded_the_cluster_alone() {
    let mut cluster = Cluster::start(3).await;
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    let disk = Arc::new(cluster.disk(2).clone());
    Recovery::open_on(disk, Path::new("/data")).unwrap().start_new_cluster().unwrap();
    let (report, reported) = std::sync::mpsc::sync_channel(1);
    let build = |builder| {
        let report = report.clone();
        alone(builder).open_storage(move |_, earlier| {
            report.send(earlier.founded_alone).unwrap();
            Ok(BTreeMap::new())
        })
    };
    cluster.launch([2], build).await;
    ready(&cluster, 2).await;
    assert_eq!(reported.try_recv(), Ok(true));
}

/// The node would be the only voter of a cluster with the old id.
#[tokio::test(start_paused = true)]
async fn a_node_does_not_start_after_an_interrupted_recovery() {
    let mut cluster = Cluster::start(3).await;
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    let (disk, identity) = (cluster.disk(1).clone(), Path::new("/data/identity"));
    let recover = || {
        Recovery::open_on(Arc::new(disk.clone()), Path::new("/data")).unwrap().start_new_cluster().unwrap()
    };
    // The identity is written last.
    let old = read_checked(&disk, identity).unwrap().unwrap();
    recover();
    write_checked(&disk, identity, &old).unwrap();
    cluster.launch([1], alone).await;
    assert!(cluster.ready(1).await.unwrap_err().to_string().contains("repeat `clusterkit recover`"));
    cluster.kill(1).await;
    let new = recover();
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
    assert_eq!(cluster_id(cluster.node(1)), new);
}

/// A recovery would adopt the topology and the CA of the other cluster, and disown the replicas of the node.
#[tokio::test(start_paused = true)]
async fn the_snapshot_of_another_cluster_is_not_taken_for_an_interrupted_recovery() {
    let (mut cluster, dir) = (Cluster::new(), Path::new("/data"));
    for number in [1, 2] {
        cluster.launch([number], alone).await;
        ready(&cluster, number).await;
        cluster.kill(number).await;
    }
    let (own, other) = (cluster.disk(1).clone(), cluster.disk(2).clone());
    // A recovery writes a snapshot.
    let found = Recovery::open_on(Arc::new(other.clone()), dir).unwrap().start_new_cluster().unwrap();
    let snapshot = dir.join("raft/snapshot");
    write_checked(&own, &snapshot, &read_checked(&other, &snapshot).unwrap().unwrap()).unwrap();
    let expect = format!("/data/raft/snapshot belongs to cluster {found}, not ");

    let refusal = Recovery::open_on(Arc::new(own.clone()), dir).unwrap_err().to_string();
    assert!(refusal.starts_with(&expect), "{refusal}");
    cluster.launch([1], alone).await;
    let refusal = cluster.ready(1).await.unwrap_err().to_string();
    assert!(refusal.starts_with(&expect), "{refusal}");

    cluster.kill(1).await;
    own.remove(&snapshot).unwrap();
    cluster.launch([1], alone).await;
    ready(&cluster, 1).await;
}
