//! Replicas that need a snapshot which takes several seconds.

use std::path::Path;
use std::time::Duration;

use clusterkit::{BoxError, Builder, ControllerConfig, NodeId, PartitionId};
use clusterkit_api::kv::Write;
use clusterkit_data::{COPY_RATE_MIN, DISK_RESERVE_DEFAULT};
use clusterkit_services::RequestOptions;
use clusterkit_sim::cluster::Cluster;
use clusterkit_storage::disk::Disk;

use super::queue_http::request_to;
use super::{Node, number, put, start};

const VALUE_BYTES: u64 = 1 << 20;
/// Duration of one copy. Longer than the deadline of `activate`.
const COPY_TIME: Duration = Duration::from_secs(7);
const COPY_BYTES: u64 = COPY_TIME.as_secs() * COPY_RATE_MIN;
const SECOND: Duration = Duration::from_secs(1);
const FIRST: PartitionId = PartitionId(0);

fn formed(
    node_count: u32,
    configure: impl Fn(Builder) -> Builder + Copy + Send + Sync + 'static,
) -> Cluster<Node> {
    let mut cluster = Cluster::new(1, move |environment| async move {
        let node =
            start(environment.data().copy_rate(COPY_RATE_MIN), configure(environment.builder().insecure()))
                .await?;
        environment.serve(clusterkit::http::router(&node.kit)).await?;
        Ok::<_, BoxError>(node)
    });
    cluster.form(node_count);
    cluster
}

/// Spreads `bytes` over the partitions, and waits until their logs have lost their first records.
fn fill(cluster: &mut Cluster<Node>, partitions: &[PartitionId], bytes: u64) {
    fill_with_values(cluster, partitions, bytes / VALUE_BYTES, VALUE_BYTES);
}

fn fill_with_values(cluster: &mut Cluster<Node>, partitions: &[PartitionId], count: u64, value_bytes: u64) {
    let kit = cluster.node(1).unwrap().kit;
    let mut keys = (0..).map(|key: u32| key.to_string());
    for partition in partitions.iter().cycle().take(count as usize) {
        let key = keys.find(|key| kit.partition(key.as_bytes()) == Some(*partition)).unwrap();
        let write = Write::put(key, vec![1; value_bytes as usize]);
        let written =
            cluster.run_on(1, |node| async move { node.kv.write(write, &RequestOptions::default()).await });
        written.unwrap().unwrap();
    }
    cluster.run_for(10 * SECOND);
}

/// Returns the nodes of a partition, the leader first.
fn holders(cluster: &Cluster<Node>, partition: PartitionId) -> Vec<u32> {
    cluster.node(1).unwrap().kit.topology().partition(partition).unwrap().holders().map(number).collect()
}

/// Returns the partitions that have replicas on all of these nodes.
fn held_by(cluster: &Cluster<Node>, nodes: &[u32]) -> Vec<PartitionId> {
    let all = (0..cluster.node(1).unwrap().data.partition_count().unwrap()).map(PartitionId);
    all.filter(|partition| nodes.iter().all(|node| holders(cluster, *partition).contains(node))).collect()
}

fn id(cluster: &Cluster<Node>, node: u32) -> NodeId {
    cluster.node(node).unwrap().kit.node_id().clone()
}

fn replace_disk(cluster: &mut Cluster<Node>, node: u32) {
    cluster.kill(node);
    cluster.run_for(SECOND);
    cluster.erase_disk(node);
    cluster.start(node);
    cluster.wait_until_up(node);
}

fn drain(cluster: &mut Cluster<Node>, node: u32) {
    let drained =
        cluster.run_on(node, |node| async move { node.kit.admin().drain(node.kit.node_id()).await });
    drained.unwrap().unwrap();
}

/// Returns the size of the snapshots that a node has sent or received, in bytes.
fn copied_bytes(cluster: &mut Cluster<Node>, node: u32, direction: &str) -> u64 {
    let response = cluster.request(node, request_to("GET", "/metrics", "")).unwrap().unwrap();
    let mut lines = str::from_utf8(response.body()).unwrap().lines();
    let line =
        lines.find(|line| line.starts_with("clusterkit_data_copied_bytes") && line.contains(direction));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

/// Waits until all replicas of a node are complete. Returns how long that took.
fn wait_until_complete(cluster: &mut Cluster<Node>, node: u32) -> Duration {
    let (begun, id, kit) = (cluster.elapsed(), id(cluster, node), cluster.node(node).unwrap().kit);
    cluster.wait_until("the copies are in sync", |_| {
        kit.topology().partitions.iter().all(|record| !record.holds(&id) || record.is_electable(&id))
    });
    cluster.elapsed() - begun
}

/// Kills the leader, applies `fault` to a follower, and checks that the next leader repairs the partition and stays the leader.
fn check_repair(min_in_sync: u32, fault: fn(&mut Cluster<Node>, u32)) {
    let mut cluster = formed(5, move |builder| builder.partitions(1).min_in_sync(min_in_sync));
    fill(&mut cluster, &[FIRST], COPY_BYTES);
    let holders = holders(&cluster, FIRST);
    let partition =
        |cluster: &Cluster<Node>| cluster.node(holders[2]).unwrap().kit.topology().partitions[0].clone();
    cluster.kill(holders[0]);
    fault(&mut cluster, holders[1]);
    cluster.run_for(COPY_TIME / 2);
    let during = partition(&cluster);
    let begun = cluster.elapsed();
    cluster.wait_until("the copy is in sync", |cluster| {
        let now = partition(cluster);
        now.in_sync.iter().any(|node| now.is_electable(node) && !during.is_electable(node))
    });
    assert!(cluster.elapsed() - begun < 2 * COPY_TIME);
    put(&mut cluster, holders[2], "after");
    cluster.run_for(Duration::from_secs(3));
    assert_eq!(partition(&cluster).epoch, during.epoch);
}

#[test]
fn the_last_replica_leads_until_its_copy_is_complete() {
    check_repair(2, Cluster::kill);
}

#[test]
fn a_leader_stays_while_it_refills_a_member_with_a_new_disk() {
    check_repair(2, |cluster, follower| {
        cluster.kill(follower);
        cluster.run_for(Duration::from_secs(2));
        // The node that died last has stayed in the in-sync set.
        let topology = cluster.node(cluster.running()[0]).unwrap().kit.topology();
        let member =
            number(topology.partitions[0].in_sync.iter().find(|node| !topology.is_live(node)).unwrap());
        cluster.erase_disk(member);
        cluster.start(member);
    });
}

#[test]
fn two_replicas_that_cannot_commit_do_not_take_turns_as_leader() {
    check_repair(3, |_, _| {});
}

#[test]
fn a_copy_continues_after_its_connection_broke() {
    let mut cluster = formed(3, |builder| builder.partitions(1));
    fill(&mut cluster, &[FIRST], COPY_BYTES);
    let [leader, _, receiver] = holders(&cluster, FIRST)[..] else { panic!() };
    replace_disk(&mut cluster, receiver);
    // The first fault loses a chunk, and the second one a response.
    for (from, to) in [(leader, receiver), (receiver, leader)] {
        cluster.run_for(SECOND);
        cluster.block(from, to);
        cluster.run_for(SECOND / 5);
        cluster.reset(from, to);
        cluster.heal();
    }
    wait_until_complete(&mut cluster, receiver);
    assert_eq!(copied_bytes(&mut cluster, receiver, "received") / VALUE_BYTES, COPY_BYTES / VALUE_BYTES);
}

#[test]
fn no_second_copy_begins_while_the_first_is_installed() {
    let mut cluster = formed(3, |builder| builder.partitions(1));
    fill(&mut cluster, &[FIRST], COPY_BYTES);
    let [leader, _, receiver] = holders(&cluster, FIRST)[..] else { panic!() };
    replace_disk(&mut cluster, receiver);
    cluster.run_for(SECOND);
    cluster.set_sync_time(receiver, SECOND);
    cluster.delay(receiver, leader, SECOND / 20);
    cluster.wait_until("the installation begins", |cluster| {
        let status = cluster.run_on(receiver, |node| async move { node.data.status(FIRST).await });
        status.flatten().is_some_and(|status| status.commit > 0)
    });
    // Loses the response to the end of the snapshot.
    cluster.reset(receiver, leader);
    cluster.run_for(5 * SECOND);
    cluster.set_sync_time(receiver, Duration::ZERO);
    wait_until_complete(&mut cluster, receiver);
    assert_eq!(copied_bytes(&mut cluster, receiver, "received") / VALUE_BYTES, COPY_BYTES / VALUE_BYTES);
}

#[test]
fn refused_copies_do_not_delay_later_copies() {
    let mut cluster = formed(3, |builder| builder.partitions(56));
    let partitions = held_by(&cluster, &[]);
    // With larger values, the first chunk would have only the small rows before them.
    fill_with_values(&mut cluster, &partitions, 56, VALUE_BYTES * 7 / 8);
    replace_disk(&mut cluster, 3);
    for _ in 0..100 {
        // The disk has room to begin a copy, but not for its first chunk.
        let disk = cluster.disk(3);
        disk.set_capacity_bytes(Some(u64::MAX));
        let used = u64::MAX - disk.free_bytes(Path::new("/")).unwrap();
        disk.set_capacity_bytes(Some(used + DISK_RESERVE_DEFAULT / 3 + VALUE_BYTES * 3 / 2));
        cluster.run_for(SECOND / 10);
    }
    cluster.disk(3).set_capacity_bytes(None);
    let time = wait_until_complete(&mut cluster, 3);
    assert!(time < COPY_TIME, "{time:?}");
}

#[test]
fn two_leaders_refill_a_node_at_the_same_time() {
    let mut cluster = formed(3, |builder| builder.partitions(12));
    let partitions = held_by(&cluster, &[]);
    fill(&mut cluster, &partitions, 2 * COPY_BYTES);
    cluster.delay(2, 3, SECOND / 100);
    replace_disk(&mut cluster, 3);
    assert!(wait_until_complete(&mut cluster, 3) < COPY_TIME * 7 / 4);
}

#[test]
fn the_log_keeps_no_records_for_a_receiver_that_died() {
    let mut cluster = formed(3, |builder| builder.partitions(1));
    fill(&mut cluster, &[FIRST], COPY_BYTES);
    let leader = holders(&cluster, FIRST)[0];
    let receiver = if leader == 3 { 2 } else { 3 };
    replace_disk(&mut cluster, receiver);
    cluster.run_for(SECOND);
    cluster.kill(receiver);
    cluster.run_for(70 * SECOND);
    fill(&mut cluster, &[FIRST], COPY_BYTES);
    assert!(cluster.node(leader).unwrap().data.log_size().unwrap().bytes < COPY_BYTES);
}

#[test]
fn silent_nodes_do_not_delay_copies_to_other_nodes() {
    let mut cluster = formed(6, |builder| builder.partitions(48).replication_factor(6).min_in_sync(2));
    let partitions = held_by(&cluster, &[]);
    cluster.pause(5);
    cluster.pause(6);
    cluster.run_for(3 * SECOND);
    fill(&mut cluster, &partitions, 48 * VALUE_BYTES);
    replace_disk(&mut cluster, 4);
    assert!(wait_until_complete(&mut cluster, 4) < 12 * SECOND);
}

#[test]
fn a_copy_that_writes_wait_for_overtakes_other_copies() {
    let mut cluster = formed(4, |builder| builder.partitions(96).replication_factor(2).min_in_sync(2));
    let (large, small) = (held_by(&cluster, &[1, 2]), held_by(&cluster, &[1, 4])[0]);
    fill(&mut cluster, &[small], 8 * VALUE_BYTES);
    fill(&mut cluster, &large, 2 * COPY_BYTES);
    drain(&mut cluster, 2);
    cluster.run_for(SECOND);
    cluster.kill(4);
    let (begun, data) = (cluster.elapsed(), cluster.node(1).unwrap().data);
    cluster.wait_until("the failure is noticed", |_| !data.is_writable(small));
    cluster.wait_until("the partition is repaired", |_| data.is_writable(small));
    assert!(cluster.elapsed() - begun < 5 * SECOND);
}

#[test]
fn a_copy_that_writes_wait_for_begins_despite_the_limit_of_moves() {
    let mut cluster = formed(5, |builder| {
        let mut controller = ControllerConfig::default();
        controller.limits.moves_max = 1;
        builder.partitions(20).replication_factor(2).min_in_sync(2).controller(controller)
    });
    let large = held_by(&cluster, &[1, 2])[0];
    fill(&mut cluster, &[large], COPY_BYTES);
    drain(&mut cluster, 2);
    let Node { kit, data, .. } = cluster.node(1).unwrap();
    let is_moving = || kit.topology().partition(large).unwrap().replica_move.is_some();
    cluster.wait_until("the long move has begun", |_| is_moving());
    let uninvolved = (3..=5).find(|node| !holders(&cluster, large).contains(node)).unwrap();
    let small = held_by(&cluster, &[uninvolved])[0];
    cluster.kill(uninvolved);
    cluster.wait_until("the failure is noticed", |_| !data.is_writable(small));
    cluster.wait_until("the partition is repaired", |_| data.is_writable(small));
    assert!(is_moving(), "the repair waited for the long move");
}

/// Lets the disk of one of the two complete replicas hang while the third one is copied. Replica 0 is the first leader.
fn check_hanging_disk(hanging: usize, copied: usize) {
    let mut cluster = formed(5, |builder| builder.partitions(1));
    fill(&mut cluster, &[FIRST], COPY_BYTES);
    let holders = holders(&cluster, FIRST);
    if copied == 0 {
        // The next leader can't even commit its first record.
        cluster.set_sync_time(holders[hanging], 3_600 * SECOND);
    }
    replace_disk(&mut cluster, holders[copied]);
    cluster.set_sync_time(holders[hanging], 3_600 * SECOND);
    let _stalled = cluster.spawn_on(holders[copied], |node| async move {
        node.kv.write(Write::put("key", "stalled"), &RequestOptions::default()).await
    });
    assert!(wait_until_complete(&mut cluster, holders[copied]) < 3 * COPY_TIME);
    cluster.run_for(5 * SECOND);
    put(&mut cluster, holders[copied], "after");
}

#[test]
fn a_new_leader_stays_until_its_copy_replaces_a_member_whose_disk_hangs() {
    check_hanging_disk(1, 0);
}

#[test]
fn a_copy_replaces_a_leader_whose_disk_hangs() {
    check_hanging_disk(0, 2);
}
