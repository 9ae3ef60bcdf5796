//! Two nodes must never be able to write a partition at the same time, whatever the network does: a lease
//! ends before that of the next leader begins.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit::core::control::Rejected;
use clusterkit::testing::{Cluster, PATIENCE};
use clusterkit::{ChangeError, Epoch, LeaseLost, PartitionId};
use clusterkit_random::Random;

use super::{P, leader, led, node, start};

const NODES: u32 = 5;
/// Number of faults per run.
const FAULTS: u32 = 25;
/// Interval at which the leases are checked.
const LOOK: Duration = Duration::from_millis(7);

fn any_node(random: &mut Random) -> u32 {
    u32::try_from(random.between(1, NODES.into())).expect("a small number")
}

/// Observations of the leases so far.
#[derive(Default)]
struct Seen {
    newest: BTreeMap<PartitionId, Epoch>,
    looks_led: u64,
}

impl Seen {
    fn look(&mut self, cluster: &Cluster) {
        let running = cluster.running();
        for partition in std::iter::once(super::P) {
            let leases = running.iter().filter_map(|number| {
                let lease = cluster.node(*number).lead(partition).ok()?;
                Some((*number, lease.epoch()))
            });
            let leases: Vec<_> = leases.collect();
            assert!(leases.len() < 2, "several nodes can write {partition}: {leases:?}");
            if let Some((number, epoch)) = leases.first() {
                let newest = self.newest.entry(partition).or_insert(*epoch);
                assert!(epoch >= newest, "node-{number} writes {partition} under {epoch} after {newest}");
                *newest = *epoch;
                self.looks_led += 1;
            }
        }
    }

    async fn watch(&mut self, cluster: &Cluster, time: Duration) {
        let end = tokio::time::Instant::now() + time;
        while tokio::time::Instant::now() < end {
            self.look(cluster);
            tokio::time::sleep(LOOK).await; // tidy: the clock is paused
        }
    }
}

fn fault(cluster: &Cluster, random: &mut Random) {
    let (one, other) = (any_node(random), any_node(random));
    let name = |number| node(number).as_str().to_owned();
    match random.below(4) {
        // Isolates one node.
        0 | 1 => {
            let others: Vec<_> = (1..=NODES).filter(|number| *number != one).map(name).collect();
            let others: Vec<_> = others.iter().map(String::as_str).collect();
            cluster.net().partition(&[&[name(one).as_str()], &others]);
        }
        // Blocks one direction of a connection.
        2 => cluster.net().block(&name(one), &name(other)),
        _ => cluster.net().delay(&name(one), &name(other), Duration::from_millis(random.below(700))),
    }
}

async fn run(seed: u64) {
    let (cluster, _) = start(NODES, 3).await;
    let mut random = Random::new(seed);
    let mut seen = Seen::default();
    for _ in 0..FAULTS {
        fault(&cluster, &mut random);
        seen.watch(&cluster, Duration::from_millis(100 + random.below(2_500))).await;
        if random.below(3) > 0 {
            cluster.net().heal();
            for (one, other) in (1..=NODES).flat_map(|one| (1..=NODES).map(move |other| (one, other))) {
                cluster.net().delay(node(one).as_str(), node(other).as_str(), Duration::ZERO);
            }
            seen.watch(&cluster, Duration::from_millis(random.below(1_500))).await;
        }
    }
    assert!(
        seen.looks_led > 500,
        "seed {seed}: the partition had no leader for most of the time: {}",
        seen.looks_led
    );
}

#[tokio::test(start_paused = true)]
async fn no_two_nodes_can_write_a_partition_at_once() {
    for seed in 0..2 {
        run(seed).await;
    }
}

/// The node learns of its death and of its next election from the same topology.
#[tokio::test(start_paused = true)]
async fn a_node_that_missed_its_death_and_reelection_leads_again() {
    let (cluster, _) = start(3, 1).await;
    for _ in 0..3 {
        let source = led(&cluster).await;
        let before = cluster.node(source).topology().partitions[0].epoch;
        let name = |number: u32| node(number).as_str().to_owned();
        let others: Vec<_> = (1..=3).filter(|number| *number != source).collect();
        for other in &others {
            cluster.net().block(&name(*other), &name(source));
            cluster.net().block(&name(source), &name(*other));
        }
        let dead = |topology: &clusterkit::Topology| leader(topology).is_none();
        cluster.until(others[0], "the node is declared dead", dead).await;
        others.iter().for_each(|other| cluster.net().unblock(&name(source), &name(*other)));
        let elected = |topology: &clusterkit::Topology| topology.partitions[0].epoch > before;
        cluster.until(others[0], "the node is elected again", elected).await;
        assert_eq!(
            cluster.node(source).topology().partitions[0].epoch,
            before,
            "it has not received either topology"
        );
        others.iter().for_each(|other| cluster.net().unblock(&name(*other), &name(source)));
        cluster.until(source, "the node has the new topology", elected).await;
        assert_eq!(led(&cluster).await, source, "no other node has a replica");
        assert!(cluster.node(source).lead(P).is_ok());
    }
}

/// Checks the leases until the partition has a leader with an epoch after `before`.
async fn led_after(cluster: &Cluster, seen: &mut Seen, before: Epoch) {
    let led = |seen: &Seen| seen.newest.get(&P).is_some_and(|newest| *newest > before);
    let end = tokio::time::Instant::now() + PATIENCE;
    while !led(seen) {
        assert!(tokio::time::Instant::now() < end, "no leader in time");
        seen.watch(cluster, LOOK).await;
    }
}

/// The leader gets every message late: it reports that it makes no progress, and the other nodes learn of
/// the result first.
#[tokio::test(start_paused = true)]
async fn a_resigning_leader_stops_writing_before_it_gets_the_response() {
    let (cluster, _) = start(3, 3).await;
    let mut seen = Seen::default();
    for _ in 0..6 {
        let source = led(&cluster).await;
        let lease = cluster.node(source).lead(P).expect("node leads");
        let permit = lease.begin().expect("node leads");
        let others = (1..=3).filter(|number| *number != source);
        for other in others.clone() {
            cluster.net().delay(node(other).as_str(), node(source).as_str(), Duration::from_millis(250));
        }
        let leaving = cluster.node(source).clone();
        let reporting = tokio::spawn(async move { leaving.protocol().report_stalled(P).await });
        led_after(&cluster, &mut seen, lease.epoch()).await;
        assert!(permit.confirm().is_err(), "another node may have written since");
        reporting.await.expect("no panic").expect("resignation accepted");
        for other in others {
            cluster.net().delay(node(other).as_str(), node(source).as_str(), Duration::ZERO);
        }
        seen.watch(&cluster, Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_resignation_was_refused_continues_with_the_new_record() {
    let (cluster, _) = start(3, 3).await;
    let source = led(&cluster).await;
    let leading = cluster.node(source).clone();
    let lease = leading.lead(P).expect("node leads");
    let record = leading.protocol().partition_info(P).expect("node leads");
    let fewer = record.in_sync.iter().take(2).chain([leading.node_id()]).cloned().collect();
    let change = leading.protocol().propose_in_sync(P, record.version, fewer, BTreeMap::new());
    let resign = async {
        let refused = leading.protocol().report_stalled(P).await;
        // The refusal can arrive before or after the node has adopted the record that caused it.
        led(&cluster).await;
        refused
    };
    let check = async { assert_eq!(lease.check(), Err(LeaseLost::NotLeader)) };
    let (changed, refused, ()) = tokio::join!(change, resign, check);
    changed.expect("node leads");
    let refused = refused.expect_err("the record has changed");
    assert_matches!(refused, ChangeError::Rejected(Rejected::StaleVersion { .. }), "{refused}");
    assert_eq!(lease.check(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_successor_keeps_the_leadership() {
    let (cluster, _) = start(1, 1).await;
    let source = led(&cluster).await;
    let leading = cluster.node(source).clone();
    let lease = leading.lead(P).expect("node leads");
    let refused = leading.protocol().report_stalled(P).await.expect_err("no other node has a replica");
    assert_matches!(refused, ChangeError::Rejected(Rejected::NoSuccessor { .. }), "{refused}");
    led(&cluster).await;
    assert_eq!(lease.check(), Ok(()));
}

/// The `seal` hook can't be called while a write is in progress, so the node stops without calling it.
#[tokio::test(start_paused = true)]
async fn a_write_that_outlasts_the_stop_of_its_node_is_not_acknowledged() {
    let (cluster, _) = start(3, 3).await;
    let source = led(&cluster).await;
    let lease = cluster.node(source).lead(P).expect("node leads");
    let permit = lease.begin().expect("node leads");
    // The next leader has its lease before the stopping node learns of it.
    let others = || (1..=3).filter(|number| *number != source);
    for other in others() {
        cluster.net().delay(node(other).as_str(), node(source).as_str(), Duration::from_millis(250));
    }
    let stopping = cluster.node(source).clone();
    let stopped = tokio::spawn(async move { stopping.stop().await });
    let mut seen = Seen::default();
    let end = tokio::time::Instant::now() + PATIENCE;
    while !others().any(|number| cluster.node(number).lead(P).is_ok()) {
        assert!(tokio::time::Instant::now() < end, "no leader in time");
        seen.watch(&cluster, LOOK).await;
    }
    assert_eq!(permit.confirm(), Err(LeaseLost::Stopped));
    tokio::time::timeout(PATIENCE, stopped).await.expect("node stops").expect("no panic");
}

#[test]
fn leases_end_when_the_runtime_of_their_node_is_dropped() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    let (_cluster, lease) = runtime.block_on(async {
        let cluster = Cluster::start(1).await;
        cluster.node(1).protocol().route_partition_settled(P, PATIENCE).await;
        let lease = cluster.node(1).lead(P).expect("the node leads");
        (cluster, lease)
    });
    drop(runtime);
    assert_eq!(lease.begin().err(), Some(LeaseLost::Stopped));
}

#[tokio::test(start_paused = true)]
async fn leases_end_at_once_when_the_last_handle_is_dropped() {
    let mut cluster = Cluster::new();
    let kit = cluster.builder(1).expect(1).start().await.expect("the node starts");
    kit.protocol().route_partition_settled(P, PATIENCE).await;
    let lease = kit.lead(P).expect("the node leads");
    drop(kit);
    assert_eq!(lease.check(), Err(LeaseLost::Stopped));
}
