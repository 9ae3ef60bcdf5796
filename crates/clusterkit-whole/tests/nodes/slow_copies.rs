//! Partitions that can't commit until a new replica has received a large snapshot.

use std::time::Duration;

use clusterkit_api::kv::Write;
use clusterkit_data::COPY_RATE_MIN;
use clusterkit_services::RequestOptions;
use clusterkit_sim::cluster::Cluster;

use super::{Node, number, put, start};

const VALUE_BYTES: usize = 1 << 20;
/// Duration of one copy. Longer than the deadline of `activate`.
const COPY_TIME: Duration = Duration::from_secs(7);

/// Kills the leader, applies `fault` to a follower, and checks that the next leader repairs the partition and stays the leader.
fn check_repair(min_in_sync: u32, fault: fn(&mut Cluster<Node>, u32)) {
    let mut cluster = Cluster::new(1, move |seat| {
        start(seat.data().copy_rate(COPY_RATE_MIN), seat.builder().partitions(1).min_in_sync(min_in_sync))
    });
    cluster.form(5);
    for key in 0..COPY_TIME.as_secs() * COPY_RATE_MIN / VALUE_BYTES as u64 {
        let write = Write::put(key.to_string(), vec![1; VALUE_BYTES]);
        let written =
            cluster.run_on(1, |node| async move { node.kv.write(write, &RequestOptions::default()).await });
        written.unwrap().unwrap();
    }
    // After a checkpoint, the log loses its first records.
    cluster.run_for(Duration::from_secs(10));
    let holders: Vec<_> =
        cluster.node(1).unwrap().kit.topology().partitions[0].holders().map(number).collect();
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
