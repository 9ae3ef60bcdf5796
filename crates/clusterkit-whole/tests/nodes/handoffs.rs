//! Writes while the leader or the replicas of their partition change.

use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit_api::kv::Write;
use clusterkit_data::{Ack, WriteError, WriteOptions};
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
fn a_move_away_from_a_slow_leader_leaves_no_write_with_an_unknown_outcome() {
    let mut cluster = Cluster::new(1, |environment| {
        start(environment.data(), environment.builder().partitions(1).replication_factor(1))
    });
    cluster.form(NODES);
    put(&mut cluster, 1, "first");
    for sync_ms in [20, 50, 100, 150].into_iter().flat_map(|sync_ms| [sync_ms; 3]) {
        let old = leader(&cluster).unwrap();
        let new = old % NODES + 1;
        cluster.set_sync_time(old, Duration::from_millis(sync_ms));
        let written = cluster.run_on(new, |node| async move {
            let options = RequestOptions { repeat: false, ..RequestOptions::default() };
            let (epoch, plain) = (node.data.epoch(PartitionId(0)), WriteOptions::default());
            node.kit.admin().move_partition(PartitionId(0), node.kit.node_id(), &[]).await.unwrap();
            while node.data.epoch(PartitionId(0)) == epoch {
                // Applying a new session waits for the disk, and so delays the write after it.
                let session = node.data.open_session(PartitionId(0), &plain);
                tokio::join!(session, node.kv.write(Write::put("key", "value"), &options)).1?;
            }
            Ok::<_, ServiceError>(())
        });
        assert_eq!(written, Some(Ok(())), "{sync_ms} ms");
        cluster.set_sync_time(old, Duration::ZERO);
        cluster.run_for(Duration::from_secs(3));
    }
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
    let mut cluster = Cluster::new(1, |environment| {
        start(environment.data(), environment.builder().partitions(1).replication_factor(1))
    });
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
