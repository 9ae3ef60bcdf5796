//! Writes while the leader or the replicas of their partition change.

use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit_api::kv::Write;
use clusterkit_data::{Ack, WriteError};
use clusterkit_services::{RequestOptions, ServiceError};

use super::{Cluster, NODES, cluster, leader, put, start};

#[test]
fn a_planned_stop_leaves_no_forwarded_write_with_an_unknown_outcome() {
    let mut cluster = cluster();
    put(&mut cluster, 1, "first");
    let old = leader(&cluster).unwrap();
    let follower = old % NODES + 1;
    // The new topology reaches the follower before the last response of the old leader.
    cluster.set_sync_time(old, Duration::from_millis(10));
    cluster.delay(old, follower, Duration::from_millis(20));
    let _stop = cluster.spawn_on(old, |node| async move { node.kit.stop().await });
    let written = cluster.run_on(follower, |node| async move {
        let options = RequestOptions { repeat: false, ..RequestOptions::default() };
        let epoch = node.data.epoch(PartitionId(0));
        while node.data.epoch(PartitionId(0)) == epoch {
            node.kv.write(Write::put("key", "value"), &options).await?;
        }
        Ok::<_, ServiceError>(())
    });
    assert_eq!(written, Some(Ok(())));
}

#[test]
fn a_forwarded_write_does_not_wait_for_a_frozen_leader_until_its_deadline() {
    let mut cluster = cluster();
    put(&mut cluster, 1, "first");
    let old = leader(&cluster).unwrap();
    let follower = old % NODES + 1;
    put(&mut cluster, follower, "second");
    cluster.pause(old);
    let begun = cluster.elapsed();
    let written = cluster.run_on(follower, |node| async move {
        let options = RequestOptions { repeat: false, ..RequestOptions::default() };
        node.kv.write(Write::put("key", "value"), &options).await.map(drop)
    });
    assert_eq!(written, Some(Err(WriteError::OutcomeUnknown.into())));
    assert!(cluster.elapsed() - begun < Duration::from_secs(2));
}

#[test]
fn a_write_to_all_replicas_waits_for_a_new_replica() {
    let mut cluster =
        Cluster::new(1, |seat| start(seat.data(), seat.builder().partitions(1).replication_factor(1)));
    cluster.form(NODES);
    put(&mut cluster, 1, "first");
    let leader = leader(&cluster).unwrap();
    for other in (1..=NODES).filter(|other| *other != leader) {
        cluster.delay(other, leader, Duration::from_millis(50));
    }
    let _change =
        cluster.spawn_on(leader, |node| async move { node.kit.admin().set_replication_factor(2).await });
    let written = cluster.run_on(leader, |node| async move {
        let mut topology = node.kit.watch();
        while topology.changed().await.unwrap().partitions[0].replicas.len() < 2 {}
        // The leader now knows the new replica, but hasn't heard from it.
        tokio::time::sleep(Duration::from_millis(10)).await; // tidy: the clock is simulated
        let options = RequestOptions { ack: Ack::All, ..RequestOptions::default() };
        node.kv.write(Write::put("key", "value"), &options).await.map(drop)
    });
    assert_eq!(written, Some(Ok(())));
}
