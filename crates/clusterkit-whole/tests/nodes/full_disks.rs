//! A cluster whose disks are all full: it accepts no more data, serves all other requests, and can be
//! emptied.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clusterkit::HealthReason;
use clusterkit_api::kv::Write;
use clusterkit_data::WriteError;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::Cluster;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Disk;

use super::{NODES, Node, start};

const RESERVE_BYTES: u64 = 12 << 20;
const VALUE_BYTES: usize = 100_000;
/// More keys than the disks have room for.
const KEYS: u32 = 1_000;

fn formed(seed: u64) -> Cluster<Node> {
    let mut cluster = Cluster::new(seed, |environment| {
        start(environment.data().disk_reserve(RESERVE_BYTES), environment.builder().partitions(4))
    });
    cluster.form(NODES);
    cluster
}

/// Leaves this much free space on each disk.
fn leave(cluster: &Cluster<Node>, free_bytes: u64) {
    (1..=NODES).for_each(|number| leave_on(cluster.disk(number), free_bytes));
}

fn leave_on(disk: &SimDisk, free_bytes: u64) {
    disk.set_capacity_bytes(Some(u64::MAX));
    let used = u64::MAX - disk.free_bytes(Path::new("/")).unwrap();
    disk.set_capacity_bytes(Some(used + free_bytes));
}

fn key(number: u32) -> Bytes {
    Bytes::from(format!("key-{number}"))
}

fn write(cluster: &mut Cluster<Node>, write: Write) -> Result<(), ServiceError> {
    let written = cluster
        .run_on(1, |node| async move { node.kv.write(write, &RequestOptions::default()).await.map(drop) });
    written.unwrap()
}

fn put(cluster: &mut Cluster<Node>, number: u32) -> Result<(), ServiceError> {
    write(cluster, Write::put(key(number), vec![7; VALUE_BYTES]))
}

/// Writes until the cluster accepts no more data. Returns the number of keys.
fn fill(cluster: &mut Cluster<Node>) -> u32 {
    for number in 0..KEYS {
        match put(cluster, number) {
            Ok(()) => {}
            Err(ServiceError::Write(WriteError::NoSpace { nodes })) => {
                assert!(!nodes.is_empty());
                return number;
            }
            Err(error) => panic!("{number}: {error:?}"),
        }
    }
    panic!("the disks did not become full");
}

fn is_full(cluster: &Cluster<Node>, number: u32) -> bool {
    let reasons = cluster.node(number).unwrap().kit.health().reasons;
    reasons.iter().filter(|reason| matches!(reason, HealthReason::DiskFull { .. })).count() == NODES as usize
}

fn read(cluster: &mut Cluster<Node>, number: u32) -> Option<usize> {
    let found = cluster.run_on(2, |node| async move {
        let options = RequestOptions::default();
        node.kv.read(&key(number), &options).await.unwrap().value
    });
    found.unwrap().map(|value| value.bytes.len())
}

#[test]
fn a_cluster_with_full_disks_can_be_read_and_emptied_and_then_accepts_data_again() {
    let mut cluster = formed(1);
    leave(&cluster, 3 * RESERVE_BYTES);
    let count = fill(&mut cluster);
    assert!(count > 20, "{count}");
    cluster.wait_until("each node reports all full disks", |cluster| {
        (1..=NODES).all(|number| is_full(cluster, number))
    });

    (1..=NODES).for_each(|number| cluster.cut_power(number));
    (1..=NODES).for_each(|number| cluster.start(number));
    (1..=NODES).for_each(|number| cluster.wait_until_up(number));
    assert_eq!(read(&mut cluster, 0), Some(VALUE_BYTES));
    for number in 0..count {
        write(&mut cluster, Write::delete(key(number))).unwrap();
    }
    assert_eq!(read(&mut cluster, 0), None);
    cluster.wait_until("there is free space again", |cluster| put(cluster, 0).is_ok());
    (1..=NODES).for_each(|number| cluster.disk(number).set_capacity_bytes(None));
    cluster
        .wait_until("the cluster is healthy", |cluster| cluster.node(3).unwrap().kit.health().is_healthy());
}

#[test]
fn a_full_disk_without_replicas_does_not_make_the_cluster_unavailable() {
    const EMPTY: u32 = NODES + 1;
    let mut cluster = Cluster::new(1, |environment| {
        let builder = environment.builder().partitions(4).holds_data(environment.number() != EMPTY);
        start(environment.data().disk_reserve(RESERVE_BYTES), builder)
    });
    cluster.form(NODES);
    cluster.start(EMPTY);
    cluster.wait_until_up(EMPTY);
    leave_on(cluster.disk(EMPTY), RESERVE_BYTES * 3 / 4);
    cluster.run_for(Duration::from_secs(10));
    put(&mut cluster, 0).unwrap();
    for number in [1, EMPTY] {
        let reasons = cluster.node(number).unwrap().kit.health().reasons;
        std::assert_matches!(reasons[..], [HealthReason::DiskScarce { .. }]);
    }
}

#[test]
fn nodes_that_cannot_write_at_all_answer_reads_and_recover_by_themselves() {
    let mut cluster = formed(2);
    put(&mut cluster, 0).unwrap();
    leave(&cluster, 64 << 10);
    cluster.wait_until("writes are refused", |cluster| {
        matches!(put(cluster, 1), Err(ServiceError::Write(WriteError::NoSpace { .. })))
    });
    assert_eq!(read(&mut cluster, 0), Some(VALUE_BYTES));
    (1..=NODES).for_each(|number| cluster.disk(number).set_capacity_bytes(None));
    cluster.wait_until("there is free space again", |cluster| put(cluster, 0).is_ok());
    assert_eq!(cluster.running().len(), NODES as usize);
}

#[test]
fn a_follower_that_fills_its_disk_while_it_catches_up_recovers_after_the_data_is_deleted() {
    let mut cluster = formed(1);
    (0..300).for_each(|number| put(&mut cluster, number).unwrap());
    cluster.kill(3);
    cluster.erase_disk(3);
    leave_on(cluster.disk(3), 3 * RESERVE_BYTES);
    cluster.start(3);
    cluster.run_for(Duration::from_secs(20));
    let is_in_sync = |cluster: &mut Cluster<Node>| {
        cluster.node(1).unwrap().kit.topology().partitions.iter().all(|record| record.in_sync.len() == 3)
    };
    assert!(!is_in_sync(&mut cluster));
    (0..300).for_each(|number| write(&mut cluster, Write::delete(key(number))).unwrap());
    cluster.wait_until("the follower is in sync", is_in_sync);
}
