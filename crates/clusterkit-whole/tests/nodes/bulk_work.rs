//! Work on many entries, whose large commands must leave room for other requests.

use std::assert_matches;
use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit_api::graph::{
    ElementId, GraphOperation, GraphPartitionQuery, GraphPartitionResult, Properties, PropertyIndex,
    PropertyValue,
};
use clusterkit_api::kv::limits::REMOVED_ENTRIES_MAX;
use clusterkit_api::kv::{Change, Deadline, Expiry, Write};
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};
use clusterkit_data::{ReadConsistency, ReadOptions, WriteError};
use clusterkit_services::graph::GraphStore;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::Cluster;

use super::{Node, cluster, leader, put, start};

const SYNC_TIME: Duration = Duration::from_millis(20);

/// Starts a single node, and writes `keys` keys with the prefix `k`.
fn filled(partitions: u32, keys: usize, expiry: Expiry) -> Cluster<Node> {
    let mut cluster = Cluster::new(1, move |environment| {
        start(environment.data(), environment.builder().partitions(partitions).replication_factor(1))
    });
    cluster.form(1);
    let put = |number| Write::new(format!("k{number}"), Change::Put { value: "v".into(), expiry });
    for writes in (0..keys).map(put).collect::<Vec<_>>().chunks(500).map(<[_]>::to_vec) {
        let results = cluster
            .run_on(1, |node| async move { node.kv.write_many(writes, &RequestOptions::default()).await });
        assert!(results.unwrap().iter().all(Result::is_ok));
    }
    cluster.set_sync_time(1, SYNC_TIME);
    cluster
}

/// Runs for three seconds. Returns the number of commands in each group that was applied together.
fn bursts(cluster: &mut Cluster<Node>) -> Vec<u64> {
    let data = cluster.node(1).unwrap().data;
    let partitions = (0..data.partition_count().unwrap()).map(PartitionId);
    let applied = || partitions.clone().filter_map(|partition| data.applied_offset(partition)).sum::<u64>();
    let counts = (0..300).map(|_| {
        let before = applied();
        cluster.run_for(SYNC_TIME / 2);
        applied() - before
    });
    counts.filter(|count| *count > 0).collect()
}

#[test]
fn partitions_with_many_expired_keys_take_turns() {
    // Each partition needs three commands, of which the first ones run concurrently.
    let expiry = Expiry::Set(Deadline::After(Duration::from_millis(1)));
    let mut cluster = filled(4, 9 * REMOVED_ENTRIES_MAX, expiry);
    let _expiring = cluster.spawn_on(1, |node| async move { node.kv.expire().await });
    let bursts = bursts(&mut cluster);
    assert!(bursts.iter().sum::<u64>() >= 12 && bursts.ends_with(&[1; 8]), "{bursts:?}");
}

#[test]
fn partitions_build_an_index_one_at_a_time() {
    let mut cluster = filled(4, 0, Expiry::Never);
    let created = cluster.run_on(1, |node| async move {
        let index = PropertyIndex { label: None, property: "age".to_owned() };
        GraphStore::new(node.data).set_index(&index, true, &RequestOptions::default()).await
    });
    created.unwrap().unwrap();
    let _building = cluster.spawn_on(1, |node| async move { GraphStore::new(node.data).deliver().await });
    assert_eq!(bursts(&mut cluster), [1; 4]);
}

#[test]
fn a_backlog_of_edges_does_not_starve_the_last_partition() {
    const LAST: u32 = 23;
    let mut cluster = filled(LAST + 1, 0, Expiry::Never);
    let graph = GraphStore::new(cluster.node(1).unwrap().data);
    let node_in = |partition| {
        let mut ids = (0..).map(|number| ElementId::new(format!("n{number}")).unwrap());
        ids.find(|id| graph.partition(id).unwrap() == PartitionId(partition)).unwrap()
    };
    let mut create = |source: u32, edges: u32| {
        let (from, graph) = (node_in(source), graph.clone());
        let properties =
            Properties::from([("p".to_owned(), PropertyValue::Bytes(vec![1; 160 << 10].into()))]);
        let node = GraphOperation::CreateNode { id: from.clone(), properties: Properties::new() };
        let edge = |number| GraphOperation::CreateEdge {
            id: ElementId::new(format!("{{{from}}}{number}")).unwrap(),
            label: "L".to_owned(),
            from: from.clone(),
            to: node_in((source + 1 + number % LAST) % (LAST + 1)),
            properties: properties.clone(),
        };
        let operations: Vec<_> = [node].into_iter().chain((0..edges).map(edge)).collect();
        let created = cluster.run_on(1, |_| async move {
            for operation in operations {
                graph.execute(vec![operation], &RequestOptions::default()).await.unwrap();
            }
        });
        created.unwrap();
    };
    // More messages than two rounds deliver.
    (0..10).for_each(|source| create(source, 2 * LAST));
    create(LAST, 1);
    let waiting = |cluster: &mut Cluster<Node>, partition| {
        let query = GraphPartitionQuery::Stats.encode(&Namespace::default());
        let response = cluster.run_on(1, move |node| async move {
            node.data.query(PartitionId(partition), query, &ReadOptions::default()).await
        });
        match GraphPartitionResult::decode(&response.unwrap().unwrap().response) {
            Ok(GraphPartitionResult::Stats { waiting, .. }) => waiting,
            other => panic!("{other:?}"),
        }
    };
    let _delivering = cluster.spawn_on(1, |node| async move { GraphStore::new(node.data).deliver().await });
    cluster.wait_until("the last edge is delivered", |cluster| waiting(cluster, LAST) == 0);
    assert!((0..9).any(|partition| waiting(&mut cluster, partition) > 0));
}

#[test]
fn a_deletion_by_prefix_does_not_wait_for_each_partition_in_turn() {
    // A few partitions have more keys than the first command removes.
    let mut cluster = filled(64, 320, Expiry::Never);
    for expect in [320, 0] {
        let begun = cluster.elapsed();
        let deleted = cluster.run_on(1, |node| async move {
            node.kv.delete_prefix(&"k".into(), &RequestOptions::default()).await
        });
        let (deleted, data) = (deleted.unwrap().unwrap(), cluster.node(1).unwrap().data);
        assert_eq!((deleted.deleted, deleted.places.len()), (expect, 64));
        assert!(deleted.places.iter().all(|place| data.applied_offset(place.partition) == Some(place.end)));
        assert!(cluster.elapsed() - begun < 64 * SYNC_TIME, "{:?}", cluster.elapsed() - begun);
    }
}

#[test]
fn a_refused_deletion_by_prefix_leaves_no_command_under_way() {
    let mut cluster = Cluster::new(1, |node| start(node.data(), node.builder().partitions(12)));
    cluster.form(3);
    cluster.run_for(Duration::from_secs(30));
    (1..=3).for_each(|node| cluster.set_sync_time(node, SYNC_TIME));
    let applied = |cluster: &Cluster<Node>, node| -> u64 {
        let data = cluster.node(node).unwrap().data;
        (0..12).filter_map(|partition| data.applied_offset(PartitionId(partition))).sum()
    };
    // The partitions that other nodes lead refuse at once, while the node's own partitions wait for their disks.
    let (node, options) =
        (leader(&cluster).unwrap(), RequestOptions { forward: false, ..RequestOptions::default() });
    let before = applied(&cluster, node);
    let deleted =
        cluster.run_on(node, |node| async move { node.kv.delete_prefix(&"k".into(), &options).await });
    assert_matches!(deleted.unwrap(), Err(ServiceError::Write(WriteError::NotLeader { .. })));
    let at_return = applied(&cluster, node);
    cluster.run_for(10 * SYNC_TIME);
    assert_eq!(applied(&cluster, node), at_return);
    assert!(at_return > before);
}

#[test]
fn a_power_cut_between_the_turns_of_a_batch_loses_and_repeats_nothing() {
    const COMMANDS: usize = 8;
    let mut cluster = cluster();
    let old = leader(&cluster).unwrap();
    let other = old % 3 + 1;
    put(&mut cluster, other, "opens a session");
    (1..=3).for_each(|node| cluster.set_sync_time(node, SYNC_TIME));
    let append = |node: Node| async move {
        let writes = (0..600).map(|key| Write::new(format!("k{key}"), Change::Append("v".into())));
        node.kv.write_many(writes.collect(), &RequestOptions::default()).await
    };
    let _writing = [append; COMMANDS].map(|append| cluster.spawn_on(other, append));
    let length = |cluster: &mut Cluster<Node>, node| {
        let options = RequestOptions { read: ReadConsistency::Any, ..RequestOptions::default() };
        let read = cluster.run_on(node, |node| async move { node.kv.read(&"k0".into(), &options).await });
        read.unwrap().unwrap().value.map_or(0, |stored| stored.bytes.len())
    };
    let applied =
        |cluster: &Cluster<Node>| cluster.node(old).unwrap().data.applied_offset(PartitionId(0)).unwrap();
    let before = applied(&cluster);
    cluster.wait_until("half of the commands are applied", |cluster| {
        applied(cluster) >= before + COMMANDS as u64 / 2
    });
    assert_eq!(applied(&cluster) - before, COMMANDS as u64 / 2, "each turn is reported");
    cluster.cut_power(old);
    cluster.start(old);
    cluster.wait_until_up(old);
    cluster.run_for(Duration::from_secs(10));
    assert_eq!([1, 2, 3].map(|node| length(&mut cluster, node)), [COMMANDS; 3]);
}
