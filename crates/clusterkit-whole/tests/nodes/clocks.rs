//! Expiry on nodes whose wall clocks are wrong by an hour.

use std::time::Duration;

use clusterkit_api::kv::{Change, Deadline, Expiry, Write};
use clusterkit_api::queue::{NewJob, QueueName};
use clusterkit_data::ReadConsistency;
use clusterkit_services::RequestOptions;
use clusterkit_services::queue::{LeaseRequest, Readiness};
use clusterkit_sim::cluster::{Cluster, SKEW_MAX};

use super::{NODES, Node, cluster, leader};

const HOUR_MS: i64 = 3_600_000;
fn put_for(cluster: &mut Cluster<Node>, at: u32, ttl: Duration) {
    let written = cluster.run_on(at, move |node| async move {
        let change = Change::Put { value: "value".into(), expiry: Expiry::Set(Deadline::After(ttl)) };
        let write = Write { change, ..Write::put("key", "") };
        node.kv.write(write, &RequestOptions::default()).await.unwrap().position.end
    });
    assert!(written.is_some());
}

/// Returns true if a node returns the key.
fn shows(cluster: &mut Cluster<Node>, at: u32, read: ReadConsistency) -> bool {
    let options = RequestOptions { read, ..RequestOptions::default() };
    let look =
        |node: Node| async move { node.kv.read(&"key".into(), &options).await.unwrap().value.is_some() };
    cluster.run_on(at, look).unwrap()
}

fn jump_all(cluster: &mut Cluster<Node>, by_ms: i64) {
    (1..=NODES).for_each(|number| cluster.shift_wall_clock(number, by_ms));
}

#[test]
fn a_lease_expires_even_if_the_log_is_an_hour_ahead_of_the_wall_clock() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    // The next leader begins an hour ahead, and continues from there when its clock is right again.
    jump_all(&mut cluster, HOUR_MS);
    cluster.kill(first);
    cluster.wait_until("another node leads", |cluster| leader(cluster).is_some_and(|leader| leader != first));
    let second = leader(&cluster).unwrap();
    let name = QueueName::new("jobs").unwrap();
    let options = RequestOptions::default();
    let used = name.clone();
    let taken = cluster.run_on(second, |node| async move {
        node.queue.enqueue(&used, vec![NewJob::new("a job")], &options).await.unwrap();
        let wanted = LeaseRequest { jobs_max: 1, visibility: Some(Duration::from_secs(2)) };
        node.queue.lease(&used, &wanted, &options).await.unwrap().len()
    });
    assert_eq!(taken, Some(1));
    jump_all(&mut cluster, -HOUR_MS);
    let leased_at = cluster.elapsed();
    cluster.wait_until("the job is ready again", |cluster| {
        let name = name.clone();
        let look = |node: Node| async move { node.queue.readiness(&name, &RequestOptions::default()).await };
        cluster.run_on(second, look).unwrap() == Ok(Readiness::Ready)
    });
    let took = cluster.elapsed() - leased_at;
    assert!(took < Duration::from_secs(4), "{took:?}");
}

#[test]
fn an_entry_keeps_its_time_to_live_when_the_clock_of_the_leader_jumps() {
    let mut cluster = cluster();
    let leader = leader(&cluster).unwrap();
    put_for(&mut cluster, leader, Duration::from_secs(60));
    cluster.shift_wall_clock(leader, HOUR_MS);
    assert!(shows(&mut cluster, leader, ReadConsistency::Linearizable), "a minute has not passed");
    cluster.run_for(Duration::from_secs(70));
    assert!(!shows(&mut cluster, leader, ReadConsistency::Linearizable), "a minute has passed");
}

#[test]
fn replicas_with_wrong_clocks_return_live_entries_and_finally_no_expired_ones() {
    let mut cluster = cluster();
    let leader = leader(&cluster).unwrap();
    let (ahead, behind) = (leader % NODES + 1, (leader + 1) % NODES + 1);
    cluster.shift_wall_clock(ahead, HOUR_MS);
    cluster.shift_wall_clock(behind, -HOUR_MS);
    put_for(&mut cluster, leader, Duration::from_secs(5));
    cluster.run_for(Duration::from_secs(4));
    for node in [leader, ahead, behind] {
        assert!(shows(&mut cluster, node, ReadConsistency::Any), "node {node} does not return a live entry");
    }
    // No node removes the entry, and no client writes.
    cluster.run_for(Duration::from_secs(3));
    for node in [leader, ahead, behind] {
        assert!(!shows(&mut cluster, node, ReadConsistency::Any), "node {node} returns an expired entry");
    }
}

#[test]
fn an_expired_entry_does_not_reappear_under_a_leader_whose_clock_is_behind() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    for node in 1..=NODES {
        cluster.set_clock_error_ppm(node, if node == first { SKEW_MAX } else { -SKEW_MAX });
    }
    put_for(&mut cluster, first, Duration::from_secs(100));
    cluster.run_for(Duration::from_secs(98));
    assert!(
        !shows(&mut cluster, first, ReadConsistency::Linearizable),
        "expiry uses the clock of the leader"
    );
    cluster.kill(first);
    cluster.wait_until("another node leads", |cluster| leader(cluster).is_some_and(|leader| leader != first));
    let second = leader(&cluster).unwrap();
    assert!(!shows(&mut cluster, second, ReadConsistency::Linearizable), "the entry had already expired");
}
