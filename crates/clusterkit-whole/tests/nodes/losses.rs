//! Disks that are damaged or missing when their nodes start, like volumes that are not mounted.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::recovery::{RecoveredData, Recovery};
use clusterkit::{HealthState, PartitionId};
use clusterkit_api::kv::Write;
use clusterkit_api::queue::{NewJob, QueueName, QueueSetting};
use clusterkit_data::ReadConsistency;
use clusterkit_services::RequestOptions;
use clusterkit_sim::cluster::Cluster;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Disk as _;

use super::{Node, start};

const PARTITIONS: u32 = 16;
const KEYS: u32 = 64;
/// Longer than it takes until a cluster considers a node gone and replaces its replicas.
const LONG: Duration = Duration::from_secs(45);

/// Longer than a read takes from any partition that has a leader.
const PATIENCE: Duration = Duration::from_secs(10);

/// Starts five nodes with this number of replicas of each partition, and writes a value under each key.
fn formed(copies: u32) -> Cluster<Node> {
    let mut cluster = Cluster::new(1, move |environment| {
        start(environment.data(), environment.builder().partitions(PARTITIONS).replication_factor(copies))
    });
    cluster.form(5);
    write_all(&mut cluster);
    cluster
}

fn write_all(cluster: &mut Cluster<Node>) {
    let written = cluster.run_on(1, |node| async move {
        for key in 0..KEYS {
            let write = Write::put(format!("key-{key}"), format!("value-{key}"));
            node.kv.write(write, &RequestOptions::default()).await.unwrap();
        }
    });
    written.unwrap();
}

/// Returns how many keys can be read, and how many are reported as missing.
fn read_all(cluster: &mut Cluster<Node>, from: u32, deadline: Duration) -> (u32, u32) {
    let reading = move |node: Node| async move {
        let (mut found, mut absent) = (0, 0);
        for key in 0..KEYS {
            let options = RequestOptions { deadline, ..RequestOptions::default() };
            let key = format!("key-{key}");
            match node.kv.read(&key.into(), &options).await {
                Ok(answer) if answer.value.is_some() => found += 1,
                Ok(_) => absent += 1,
                Err(_) => {}
            }
        }
        (found, absent)
    };
    cluster.run_on(from, reading).unwrap()
}

fn exchange(cluster: &mut Cluster<Node>, number: u32, disk: SimDisk) -> SimDisk {
    cluster.kill(number);
    let earlier = cluster.exchange_disk(number, disk);
    cluster.start(number);
    earlier
}

fn lacking(cluster: &Cluster<Node>, seen_by: u32) -> Vec<PartitionId> {
    let topology = cluster.node(seen_by).unwrap().kit.topology();
    topology.partitions.iter().filter(|record| record.lacks_data(&topology)).map(|record| record.id).collect()
}

/// Waits until partitions lack data, accepts the loss, and returns these partitions.
fn accept_loss(cluster: &mut Cluster<Node>, at: u32) -> Vec<PartitionId> {
    cluster.wait_until("the loss is known", |cluster| !lacking(cluster, at).is_empty());
    let partitions = lacking(cluster, at);
    let accept =
        |node: Node| async move { node.kit.admin().accept_loss(&partitions).await.map(|_| partitions) };
    cluster.run_on(at, accept).unwrap().unwrap()
}

/// Returns a cluster whose node 2 is down after a checkpoint, with a damaged log. No other node has its partitions.
fn with_damaged_log() -> Cluster<Node> {
    let mut cluster = formed(1);
    cluster.run_for(Duration::from_secs(12));
    cluster.kill(2);
    let (disk, dir) = (cluster.disk(2), Path::new("/data/partitions/log"));
    for name in disk.list(dir).unwrap().into_iter().filter(|name| name != "format" && name != "mark") {
        (600..1_600).step_by(8).for_each(|byte| disk.flip_bit(&dir.join(&name), byte, 0).unwrap());
    }
    cluster
}

#[test]
fn the_last_replica_keeps_its_state_when_its_log_is_damaged() {
    let mut cluster = with_damaged_log();
    cluster.start(2);
    cluster.wait_until_up(2);
    // Replaced replicas are removed after a minute.
    cluster.run_for(Duration::from_secs(70));
    let (found, absent) = read_all(&mut cluster, 3, Duration::from_millis(300));
    assert!(found < KEYS && absent == 0, "only an operator can accept that the newest writes may be lost");
    cluster.cut_power(2);
    cluster.start(2);
    cluster.wait_until_up(2);
    accept_loss(&mut cluster, 3);
    assert_eq!(read_all(&mut cluster, 3, PATIENCE), (KEYS, 0));
}

#[test]
fn an_accepted_loss_waits_for_a_salvage_that_is_interrupted_by_power_failures() {
    let mut cluster = with_damaged_log();
    let partitions = accept_loss(&mut cluster, 3);
    cluster.set_sync_time(2, Duration::from_millis(20));
    for millis in (0..400).step_by(20) {
        cluster.start(2);
        cluster.wait_until_up(2);
        cluster.run_for(Duration::from_millis(millis));
        cluster.cut_power(2);
    }
    cluster.start(2);
    assert_eq!(read_all(&mut cluster, 3, PATIENCE), (KEYS, 0));
    let topology = cluster.node(3).unwrap().kit.topology();
    assert!(partitions.iter().any(|partition| topology.partitions[partition.index()].unclean.is_some()));
}

/// Two of five nodes start without their disks. Each partition that only they had waits, and is complete
/// again when they are back.
#[test]
fn partitions_wait_for_their_complete_replicas() {
    for copies in [1, 2] {
        let mut cluster = formed(copies);
        let leads = |cluster: &Cluster<Node>, number| {
            cluster
                .node(number)
                .unwrap()
                .kit
                .protocol()
                .control_plane()
                .controller
                .is_some_and(|id| id.as_str() == format!("node-{number}"))
        };
        let lost: Vec<u32> = (1..=5).filter(|number| !leads(&cluster, *number)).take(2).collect();
        let other = (1..=5).find(|number| !lost.contains(number)).unwrap();
        lost.iter().for_each(|number| cluster.kill(*number));
        let disks: Vec<_> =
            lost.iter().map(|number| exchange(&mut cluster, *number, SimDisk::new())).collect();
        lost.iter().for_each(|number| cluster.wait_until_up(*number));
        let end = cluster.elapsed() + LONG;
        while cluster.elapsed() < end {
            cluster.run_for(Duration::from_secs(5));
            let health = cluster.node(other).unwrap().kit.health();
            assert_eq!(health.state, HealthState::Unavailable, "{copies} copies: {health:?}");
        }
        let (found, absent) = read_all(&mut cluster, other, Duration::from_millis(300));
        assert!(found < KEYS && absent == 0, "{copies} copies: {found} found, {absent} reported as missing");
        for (number, disk) in lost.iter().zip(disks) {
            drop(exchange(&mut cluster, *number, disk));
        }
        cluster.wait_until("everything is available again", |cluster| {
            cluster.node(other).is_some_and(|node| node.kit.health().is_healthy())
        });
        assert_eq!(read_all(&mut cluster, other, PATIENCE), (KEYS, 0), "{copies} copies");
    }
}

#[test]
fn an_accepted_loss_stays_visible_until_it_is_dismissed() {
    let mut cluster = formed(1);
    let (lost, other) = (2, 3);
    drop(exchange(&mut cluster, lost, SimDisk::new()));
    cluster.wait_until_up(lost);
    let partitions = accept_loss(&mut cluster, other);
    cluster.wait_until("all partitions have a leader", |cluster| lacking(cluster, other).is_empty());
    cluster.run_for(Duration::from_secs(10));
    let health = |cluster: &Cluster<Node>| cluster.node(other).unwrap().kit.health();
    assert_eq!(health(&cluster).state, HealthState::Degraded, "{:?}", health(&cluster));
    let (found, absent) = read_all(&mut cluster, other, PATIENCE);
    assert!(found + absent == KEYS && absent > 0, "{found} found, {absent} lost");
    cluster
        .run_on(other, |node| async move { node.kit.admin().acknowledge_loss(&partitions).await.unwrap() })
        .unwrap();
    cluster.wait_until("the cluster is healthy", |cluster| health(cluster).is_healthy());
}

#[test]
fn session_reads_do_not_wait_for_lost_records() {
    let mut cluster = formed(2);
    let written = cluster.run_on(1, |node| async move {
        let options = RequestOptions::default();
        for _ in 0..50 {
            node.kv.write(Write::put("key", "lost"), &options).await.unwrap();
        }
        node.kv.read(&"key".into(), &options).await.unwrap().position
    });
    let seen = written.unwrap();
    let record = cluster.node(1).unwrap().kit.topology().partitions[seen.partition.index()].clone();
    let (lost, others): (Vec<u32>, Vec<u32>) =
        (1..=5).partition(|number| record.in_sync.contains(cluster.node(*number).unwrap().kit.node_id()));
    lost.iter().for_each(|number| cluster.kill(*number));
    lost.iter().for_each(|number| drop(exchange(&mut cluster, *number, SimDisk::new())));
    lost.iter().for_each(|number| cluster.wait_until_up(*number));
    accept_loss(&mut cluster, others[0]);
    cluster.run_for(PATIENCE);
    for number in 1..=5 {
        let options = RequestOptions {
            read: ReadConsistency::Session { min_end: seen.end },
            ..RequestOptions::default()
        };
        let read = cluster.run_on(number, |node| async move { node.kv.read(&"key".into(), &options).await });
        assert_eq!(read.unwrap().unwrap().value, None, "node {number}");
    }
}

#[test]
fn new_jobs_are_not_stranded_after_the_loss_of_the_first_lane() {
    let mut cluster = formed(1);
    let (name, options) = (|| QueueName::new("jobs").unwrap(), RequestOptions::default);
    let leads = |number: &u32| {
        let node = cluster.node(*number).unwrap();
        node.kit.topology().partitions[node.queue.partition(&name()).unwrap().index()]
            .is_led_by(node.kit.node_id())
    };
    let lost = (1..=5).find(leads).unwrap();
    let other = lost % 5 + 1;
    let configure = move |node: Node| async move {
        node.queue.configure(&name(), QueueSetting::Lanes(4), &options()).await
    };
    cluster.run_on(other, configure).unwrap().unwrap();
    drop(exchange(&mut cluster, lost, SimDisk::new()));
    cluster.wait_until_up(lost);
    accept_loss(&mut cluster, other);
    cluster.wait_until("all partitions have a leader", |cluster| lacking(cluster, other).is_empty());
    let ready = cluster.run_on(other, move |node| async move {
        for _ in 0..4 {
            node.queue.enqueue(&name(), vec![NewJob::new("a")], &options()).await.unwrap();
        }
        node.queue.status(&name(), &options()).await.unwrap().counts.ready
    });
    assert_eq!(ready.unwrap(), 4);
}

/// Four of five machines are lost for good, and the last one continues with its data.
#[test]
fn a_survivor_continues_in_a_new_cluster_when_the_majority_is_lost() {
    let mut cluster = formed(5);
    let survivor = 1;
    (1..=5).for_each(|number| cluster.kill(number));
    let disk = cluster.disk(survivor).clone();
    let dir = Path::new("/data");
    let recovery = Recovery::open_on(Arc::new(disk), dir).unwrap();
    assert!(recovery.partitions().values().all(|kept| *kept == RecoveredData::Complete), "{recovery:?}");
    recovery.start_new_cluster().unwrap();
    cluster.start(survivor);
    cluster.wait_until_up(survivor);
    assert_eq!(read_all(&mut cluster, survivor, PATIENCE), (KEYS, 0));
    // A node of the old cluster is refused with its old disk, and can join with an empty one.
    cluster.start(2);
    cluster.run_for(LONG);
    let members = |cluster: &Cluster<Node>| cluster.node(survivor).unwrap().kit.topology().nodes.len();
    assert_eq!(members(&cluster), 1);
    drop(exchange(&mut cluster, 2, SimDisk::new()));
    cluster.wait_until_up(2);
    cluster.wait_until("the node is a member of the new cluster", |cluster| members(cluster) == 2);
    assert_eq!(read_all(&mut cluster, 2, PATIENCE), (KEYS, 0));
}

#[test]
fn an_old_copy_of_one_disk_does_not_overwrite_the_others_after_an_outage() {
    for restored in [1, 2] {
        let mut cluster =
            Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(6)));
        cluster.form(3);
        cluster.run_for(Duration::from_secs(1));
        let copy = cluster.disk(restored).fork();
        copy.kill();
        write_all(&mut cluster);
        // Replicas note their commit offsets at checkpoints.
        cluster.run_for(Duration::from_secs(7));
        (1..=3).for_each(|number| cluster.kill(number));
        cluster.exchange_disk(restored, copy);
        (1..=2).for_each(|number| cluster.start(number));
        cluster.run_for(Duration::from_secs(5));
        cluster.form(3);
        assert_eq!(read_all(&mut cluster, 3, PATIENCE), (KEYS, 0), "node {restored} was restored");
    }
}
