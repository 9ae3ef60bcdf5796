//! Tests of nodes that divide their partitions into shards (rule L7).

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::super::*;
use super::{lab, node};
use crate::id::{Incarnation, PartitionId, TopologyVersion};

const NOW: Instant = Instant::at(Duration::from_secs(100));
const PARTITIONS: [PartitionId; 4] = [PartitionId(0), PartitionId(1), PartitionId(2), PartitionId(3)];

/// Starts a shard of a node in a cluster of two, in which a leads all partitions.
fn start(name: &str, shard: Shard) -> Replicas {
    let mut topology = lab::topology("a", &["a", "b"]);
    topology.version = TopologyVersion(1);
    let record = topology.partitions[0].as_ref().clone();
    topology.partitions = PARTITIONS.map(|id| Arc::new(Partition { id, ..record.clone() })).into();
    let replicas =
        Replicas::new(Config::default(), node(name), Incarnation(1), Instant::ORIGIN, BTreeMap::new());
    let mut replicas = replicas.for_shard(shard);
    replicas.handle_topology(NOW, 0, &Arc::new(topology));
    replicas
}

fn shard(index: usize, count: usize) -> Shard {
    Shard::all(count).nth(index).expect("the index is below the count")
}

/// Returns the promises with which a shard of b answers the request of a shard of a.
fn promises(asking: Shard, asked: Shard) -> Vec<Message> {
    let mut giver = start("b", asked);
    let request =
        Message::SupportRequest { incarnation: Incarnation(1), sent_at: NOW.elapsed(), shard: asking };
    giver.handle_message(NOW, 0, &node("a"), request);
    let promise = |action| match action {
        Action::Send { message: message @ Message::Support { .. }, .. } => Some(message),
        _ => None,
    };
    core::iter::from_fn(|| giver.poll_action()).filter_map(promise).collect()
}

#[test]
fn a_shard_has_only_the_replicas_of_its_partitions() {
    let replicas = start("a", shard(1, 2));
    assert_eq!(
        PARTITIONS.map(|partition| replicas.status(NOW, partition).is_some()),
        [false, true, false, true]
    );
}

#[test]
fn only_shards_with_partitions_of_the_asking_shard_promise_support() {
    let counts = [0, 1, 2, 3].map(|index| promises(shard(1, 2), shard(index, 4)).len());
    assert_eq!(counts, [0, 1, 0, 1]);
}

/// The other shards of the giver may have adopted a newer topology, in which they lead.
#[test]
fn a_promise_gives_a_lease_only_on_the_partitions_of_the_promising_shard() {
    let mut leader = start("a", Shard::WHOLE);
    for promise in promises(Shard::WHOLE, shard(1, 2)) {
        leader.handle_message(NOW, 0, &node("b"), promise);
    }
    let is_leased = |partition| {
        let role = leader.status(NOW, partition).expect("a has all partitions").role;
        matches!(role, RoleStatus::Leader { leased: true, .. })
    };
    assert_eq!(PARTITIONS.map(is_leased), [false, true, false, true]);
}
