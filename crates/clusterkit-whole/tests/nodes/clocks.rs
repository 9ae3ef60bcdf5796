//! Expiry on nodes whose wall clocks are wrong by an hour.

use std::time::Duration;

use clusterkit_api::kv::{Change, Deadline, Expiry, Write};
use clusterkit_api::queue::{NewJob, QueueName};
use clusterkit_data::ReadConsistency;
use clusterkit_services::RequestOptions;
use clusterkit_services::queue::{LeaseRequest, Readiness};
use clusterkit_sim::cluster::{Cluster, SKEW_MAX};

use super::{NODES, Node, cluster, leader, number, start};

const HOUR_MS: i64 = 3_600_000;
/// Time in which each node reads the clocks of the others.
const CLOCKS_READ: Duration = Duration::from_secs(11);

fn expiring(key: String, ttl: Duration) -> Write {
    let change = Change::Put { value: "value".into(), expiry: Expiry::Set(Deadline::After(ttl)) };
    Write { change, ..Write::put(key, "") }
}

fn put_for(cluster: &mut Cluster<Node>, at: u32, ttl: Duration) {
    let written = cluster.run_on(at, move |node| async move {
        node.kv.write(expiring("key".to_owned(), ttl), &RequestOptions::default()).await.unwrap().position.end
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
    // The next leader begins an hour ahead, and continues from there when its clock is right again.
    jump_all(&mut cluster, HOUR_MS);
    cluster.run_for(CLOCKS_READ);
    let second = fail_over(&mut cluster);
    let name = QueueName::new("jobs").unwrap();
    let options = RequestOptions::default();
    let used = name.clone();
    let taken = cluster.run_on(second, |node| async move {
        node.queue.enqueue(&used, vec![NewJob::new("a job")], &options).await.unwrap();
        let wanted = LeaseRequest { jobs_max: 1, visibility: Some(CLOCKS_READ + Duration::from_secs(2)) };
        node.queue.lease(&used, &wanted, &options).await.unwrap().len()
    });
    assert_eq!(taken, Some(1));
    jump_all(&mut cluster, -HOUR_MS);
    cluster.run_for(CLOCKS_READ);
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
    let second = fail_over(&mut cluster);
    assert!(!shows(&mut cluster, second, ReadConsistency::Linearizable), "the entry had already expired");
}

/// Kills the leader, and returns the next one.
fn fail_over(cluster: &mut Cluster<Node>) -> u32 {
    let first = leader(cluster).unwrap();
    cluster.kill(first);
    cluster.wait_until("another node leads", |cluster| leader(cluster).is_some_and(|leader| leader != first));
    leader(cluster).unwrap()
}

/// Sets the clock of node 1 ahead, and checks that nothing expires after `fault`, when node 1 leads `led_count` of six partitions.
fn check_clock_ahead(led_count: usize, fault: impl FnOnce(&mut Cluster<Node>)) {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(6)));
    cluster.form(NODES);
    let keys = || (0..30).map(|number| format!("key-{number}"));
    let put_all = move |node: Node| async move {
        for key in keys() {
            let write = expiring(key, Duration::from_mins(30));
            node.kv.write(write, &RequestOptions::default()).await.unwrap();
        }
    };
    cluster.run_on(1, put_all).unwrap();
    cluster.shift_wall_clock(1, HOUR_MS);
    fault(&mut cluster);
    cluster.wait_until("node 1 leads its share", |cluster| {
        let topology = cluster.node(1).unwrap().kit.topology();
        topology.partitions.iter().filter(|it| it.leader.as_ref().map(number) == Some(1)).count() >= led_count
    });
    let find_expired = move |node: Node| async move {
        for key in keys() {
            if node.kv.read(&key.clone().into(), &RequestOptions::default()).await.unwrap().value.is_none() {
                return Some(key);
            }
        }
        None
    };
    assert_eq!(cluster.run_on(1, find_expired).unwrap(), None);
}

#[test]
fn a_clock_that_is_ahead_expires_nothing_after_a_failover() {
    check_clock_ahead(3, |cluster| cluster.kill(2));
}

#[test]
fn a_clock_that_is_ahead_expires_nothing_after_a_restart_of_the_cluster() {
    check_clock_ahead(2, |cluster| {
        (1..=NODES).for_each(|node| cluster.kill(node));
        cluster.form(NODES);
    });
}

#[test]
fn an_entry_from_a_leader_whose_clock_is_behind_survives_a_failover() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    cluster.shift_wall_clock(first, -HOUR_MS);
    // A leader that follows its own clock loses a tenth of the time between these writes.
    put_for(&mut cluster, first, Duration::from_secs(3));
    cluster.run_for(Duration::from_secs(40));
    put_for(&mut cluster, first, Duration::from_secs(3));
    let next = fail_over(&mut cluster);
    assert!(shows(&mut cluster, next, ReadConsistency::Linearizable), "three seconds have not passed");
}

#[test]
fn a_node_reads_the_clock_of_a_returning_voter_at_once() {
    let mut cluster = cluster();
    (1..=NODES).for_each(|node| cluster.kill(node));
    cluster.shift_wall_clock(2, -HOUR_MS);
    (1..=2).for_each(|node| cluster.start(node));
    cluster.run_for(Duration::from_secs(5));
    let time = |cluster: &Cluster<Node>| cluster.node(1).unwrap().kit.protocol().cluster_time().0;
    let of_two_clocks = time(&cluster);
    cluster.start(3);
    cluster.wait_until_up(3);
    cluster.run_for(Duration::from_millis(200));
    assert!(time(&cluster) >= of_two_clocks + HOUR_MS.unsigned_abs());
}

#[test]
fn a_silent_voter_does_not_delay_a_start() {
    let mut cluster = cluster();
    cluster.pause(3);
    cluster.kill(2);
    let incarnation = |cluster: &Cluster<Node>| {
        cluster.node(1).unwrap().kit.topology().nodes.values().nth(1).unwrap().incarnation
    };
    let earlier = incarnation(&cluster);
    cluster.start(2);
    cluster.wait_until("node 2 is registered", |cluster| incarnation(cluster) > earlier);
    // An election waits 150 ms for the positions of the node's replicas.
    cluster.run_for(Duration::from_millis(150));
    assert!(cluster.node(2).is_some());
}
