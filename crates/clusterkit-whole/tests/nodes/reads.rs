//! Guarantees of each kind of read, on whole nodes that fail.

use std::path::Path;
use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit_api::kv::{Scan, Write};
use clusterkit_data::{Ack, QueryError, ReadConsistency, WriteError};
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::Cluster;
use clusterkit_storage::disk::Disk as _;
use tokio::time::{sleep, timeout};

use super::{NODES, Node, cluster, launch, leader, number, put, start};

/// Returns a cluster in which two nodes have just lost their link, and its leader until then.
fn with_broken_link(one: u32, other: u32) -> (Cluster<Node>, u32) {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    put(&mut cluster, first, "old");
    cluster.block(one, other);
    cluster.block(other, one);
    (cluster, first)
}

#[test]
fn a_scan_without_room_returns_its_first_entry() {
    let mut cluster = cluster();
    put(&mut cluster, 1, "value");
    let page = cluster.run_on(1, |node| async move {
        node.kv.scan(None, &Scan { bytes_max: 0, ..Scan::new("") }, &RequestOptions::default()).await
    });
    assert_eq!(page.unwrap().unwrap().entries.len(), 1);
}

#[test]
fn a_scan_of_many_partitions_returns_a_page_before_its_timeout() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(64)));
    cluster.form(NODES);
    (2..=NODES).for_each(|other| cluster.delay(1, other, Duration::from_millis(50)));
    let (begun, deadline) = (cluster.elapsed(), Duration::from_secs(1));
    let page = cluster.run_on(1, move |node| async move {
        node.kv.scan(None, &Scan::new(""), &RequestOptions { deadline, ..RequestOptions::default() }).await
    });
    assert!(page.unwrap().unwrap().cursor.is_some_and(|cursor| cursor.partition.0 > 0));
    assert!(cluster.elapsed() - begun < deadline);
}

/// Returns the value of the key.
fn get(cluster: &mut Cluster<Node>, at: u32, read: ReadConsistency) -> String {
    let options = RequestOptions { read, ..RequestOptions::default() };
    let seen =
        cluster.run_on(at, |node| async move { node.kv.read(&"key".into(), &options).await.unwrap().value });
    let value = seen.unwrap().map_or_default(|value| value.bytes.to_vec());
    String::from_utf8(value).unwrap()
}

#[test]
fn no_read_goes_back_in_time_after_all_nodes_were_killed() {
    for read in [ReadConsistency::Any, ReadConsistency::Leader, ReadConsistency::Linearizable] {
        let mut cluster = cluster();
        let first = leader(&cluster).unwrap();
        put(&mut cluster, first, "old");
        cluster.run_for(Duration::from_secs(5));
        put(&mut cluster, first, "new");
        for node in 1..=NODES {
            cluster.wait_until("the replica has the value", |cluster| {
                get(cluster, node, ReadConsistency::Any) == "new"
            });
        }
        (1..=NODES).for_each(|node| cluster.kill(node));
        (1..=NODES).for_each(|node| cluster.start(node));
        for node in 1..=NODES {
            cluster.wait_until_up(node);
            assert_eq!(get(&mut cluster, node, read), "new", "{read:?} at node {node}");
        }
    }
}

#[test]
fn only_requests_without_forwarding_are_referred_to_the_leader() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    put(&mut cluster, first, "value");
    (1..=NODES).for_each(|node| cluster.kill(node));
    // Nothing is committed until the third node is declared dead.
    (1..NODES).for_each(|node| cluster.start(node));
    (1..NODES).for_each(|node| cluster.wait_until_up(node));
    let options = RequestOptions {
        read: ReadConsistency::Any,
        deadline: Duration::from_millis(30),
        ..RequestOptions::default()
    };
    let mut refused = 0;
    cluster.wait_until("the key can be read again", |cluster| {
        let options = options.clone();
        let look =
            |node: Node| async move { node.kv.read(&"key".into(), &options).await.map(|seen| seen.value) };
        match cluster.run_on(1, look).unwrap() {
            Ok(found) => found.is_some(),
            Err(error) => {
                assert_eq!(error, ServiceError::Query(QueryError::Unavailable));
                refused += 1;
                false
            }
        }
    });
    assert!(refused > 0, "the first queries arrive too early");
}

#[test]
fn requests_go_around_a_broken_link() {
    let (deadline, patience) = (Duration::from_secs(30), Duration::from_millis(1_500));
    let writes = RequestOptions { deadline, ..RequestOptions::default() };
    let reads = RequestOptions { deadline, ..RequestOptions::default() };
    for [one, other] in [[1, 2], [2, 3], [1, 3]] {
        let (mut cluster, _) = with_broken_link(one, other);
        // Until a leader that the controller can't reach is replaced.
        cluster.run_for(Duration::from_secs(2));
        for node in [1, 2, 3, 1, 2, 3] {
            let (writes, reads) = (writes.clone(), reads.clone());
            let begun = cluster.elapsed();
            let read = cluster.run_on(node, |node| async move {
                node.kv.write(Write::put("key", "new"), &writes).await?;
                node.kv.read(&"key".into(), &reads).await
            });
            let took = cluster.elapsed() - begun;
            assert_eq!(read.unwrap().unwrap().value.unwrap().bytes, "new");
            assert!(took < patience, "{took:?} through node {node}, cut between {one} and {other}");
        }
    }
}

#[test]
fn requests_go_around_a_node_that_cannot_reach_the_leader_either() {
    let mut cluster = Cluster::new(1, |environment| {
        start(environment.data(), environment.builder().partitions(4).replication_factor(1).min_in_sync(1))
    });
    cluster.form(4);
    let kit = cluster.node(1).unwrap().kit;
    let controller = number(&kit.protocol().control_plane().controller.unwrap());
    let leader_of = |key: &str| number(&kit.leader(kit.partition(key.as_bytes()).unwrap()).unwrap().id);
    let key = (0..100).map(|key| key.to_string()).find(|key| leader_of(key) != controller).unwrap();
    // Only the controller reaches the leader, so all nodes stay alive.
    let cut: Vec<u32> = (1..=4).filter(|node| ![controller, leader_of(&key)].contains(node)).collect();
    cluster.partition(&[&[leader_of(&key)], &cut]);
    for (repeat, read) in [(true, ReadConsistency::Linearizable), (false, ReadConsistency::Any)] {
        for &node in &cut {
            let (key, options) = (key.clone(), RequestOptions { repeat, read, ..RequestOptions::default() });
            let value = format!("{read:?} at node {node}");
            let write = Write::put(key.clone(), value.clone());
            let seen = cluster.run_on(node, |node| async move {
                node.kv.write(write, &options).await?;
                node.kv.read(&key.into(), &options).await
            });
            assert_eq!(seen.unwrap().unwrap().value.unwrap().bytes, value);
        }
    }
}

#[test]
fn two_nodes_that_are_cut_off_from_the_controller_reach_their_former_partitions() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(5)));
    cluster.form(5);
    // Some followers haven't attached yet, so they won't tell their leaders of new epochs.
    let controller = number(&cluster.node(1).unwrap().kit.protocol().control_plane().controller.unwrap());
    let cut: Vec<u32> = (1..=5).filter(|node| *node != controller).take(2).collect();
    cluster.partition(&[&[controller], &cut]);
    cluster.run_for(Duration::from_secs(6));
    for key in (0..20).map(|key| key.to_string()) {
        for &node in &cut {
            let (key, options) = (key.clone(), RequestOptions::default());
            let seen = cluster.run_on(node, |node| async move {
                node.kv.read(&key.clone().into(), &options).await?;
                node.kv.write(Write::put(key.clone(), "new"), &options).await?;
                node.kv.read(&key.into(), &options).await
            });
            assert_eq!(seen.unwrap().unwrap().value.unwrap().bytes, "new");
        }
    }
}

#[test]
fn a_node_without_a_controller_makes_a_detour_through_a_node_that_has_returned() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(5)));
    cluster.form(5);
    let controller = number(&cluster.node(1).unwrap().kit.protocol().control_plane().controller.unwrap());
    let others: Vec<u32> = (1..=5).filter(|node| *node != controller).collect();
    let (cut, returned) = (others[0], others[1]);
    cluster.kill(returned);
    cluster.run_for(Duration::from_secs(3));
    cluster.partition(&[&[cut], &[controller, others[2], others[3]]]);
    cluster.start(returned);
    cluster.run_for(Duration::from_secs(10));
    put(&mut cluster, cut, "new");
}

/// Breaks the link between a node and the leader. Returns the errors of consecutive writes at this node.
fn errors_over_a_broken_link(count: u64, options: &RequestOptions) -> Vec<Option<ServiceError>> {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    let controller = number(&cluster.node(1).unwrap().kit.protocol().control_plane().controller.unwrap());
    let cut = (1..=NODES).find(|node| ![first, controller].contains(node)).unwrap();
    put(&mut cluster, cut, "old");
    cluster.partition(&[&[first], &[cut]]);
    let errors = (0..count).map(|_| {
        let options = options.clone();
        cluster
            .run_on(cut, |node| async move { node.kv.write(Write::put("key", "new"), &options).await.err() })
            .unwrap()
    });
    errors.collect()
}

#[test]
fn a_write_that_cannot_be_repeated_reveals_a_broken_link_to_the_next_write() {
    let options =
        RequestOptions { repeat: false, deadline: Duration::from_secs(2), ..RequestOptions::default() };
    let errors = errors_over_a_broken_link(2, &options);
    assert_eq!(errors, [Some(ServiceError::Write(WriteError::OutcomeUnknown)), None]);
}

#[test]
fn writes_with_short_deadlines_reveal_a_broken_link() {
    for millis in [300, 100] {
        let options = RequestOptions { deadline: Duration::from_millis(millis), ..RequestOptions::default() };
        // After the detour has begun, writes wait until the leader has removed this node from the in-sync set.
        let errors = errors_over_a_broken_link(2_000 / millis, &options);
        assert_eq!(errors.last(), Some(&None), "{millis} ms: {errors:?}");
    }
}

#[test]
fn an_isolated_node_makes_a_detour_when_one_link_is_back() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    put(&mut cluster, first, "value");
    let (cut, third) = (first % NODES + 1, (first + 1) % NODES + 1);
    cluster.partition(&[&[cut], &[first, third]]);
    let look = |node: Node| async move { node.kv.read(&"key".into(), &RequestOptions::default()).await };
    assert!(cluster.run_on(cut, look).unwrap().is_err());
    cluster.heal();
    cluster.partition(&[&[cut], &[first]]);
    assert_eq!(get(&mut cluster, cut, ReadConsistency::Linearizable), "value");
}

#[test]
fn an_isolated_node_serves_again_when_its_connections_are_back() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    put(&mut cluster, first, "value");
    let options = RequestOptions { deadline: Duration::from_secs(3), ..RequestOptions::default() };
    for cut in 1..=NODES {
        let others: Vec<u32> = (1..=NODES).filter(|node| *node != cut).collect();
        let read = |cluster: &mut Cluster<Node>| {
            let options = options.clone();
            let look = |node: Node| async move { node.kv.read(&"key".into(), &options).await.is_ok() };
            cluster.run_on(cut, look).unwrap()
        };
        cluster.partition(&[&[cut], &others]);
        // A leader answers until its lease ends.
        cluster.wait_until("the node cannot serve alone", |cluster| !read(cluster));
        assert!(!read(&mut cluster), "node {cut} answers alone");
        cluster.heal();
        cluster.wait_until("the node serves", read);
    }
}

/// Returns a cluster whose nodes can be used before they have found a majority.
fn launched() -> Cluster<Node> {
    let mut cluster =
        Cluster::new(1, |environment| launch(environment.data(), environment.builder().partitions(1)));
    cluster.form(NODES);
    wait_until_healthy(&mut cluster);
    cluster
}

fn wait_until_healthy(cluster: &mut Cluster<Node>) {
    cluster.wait_until("all nodes are healthy", |cluster| {
        (1..=NODES).all(|node| cluster.node(node).is_some_and(|node| node.kit.health().is_healthy()))
    });
}

fn start_alone(cluster: &mut Cluster<Node>, node: u32) {
    cluster.start(node);
    cluster.wait_until_up(node);
    cluster.run_for(Duration::from_secs(10));
}

#[test]
fn a_node_without_a_majority_answers_from_its_old_data_and_rejoins_later() {
    let mut cluster = launched();
    let first = leader(&cluster).unwrap();
    for value in ["one", "two", "three"] {
        put(&mut cluster, first, value);
    }
    cluster.run_for(Duration::from_secs(5));
    (1..=NODES).for_each(|node| cluster.kill(node));
    for alone in 1..=NODES {
        start_alone(&mut cluster, alone);
        assert_eq!(get(&mut cluster, alone, ReadConsistency::Any), "three");
        let others = cluster.run_on(alone, |node| async move {
            let read = node.kv.read(&"key".into(), &RequestOptions::default()).await;
            let write = Write::put("key", "four");
            (read, node.kv.write(write, &RequestOptions::default()).await.map(drop))
        });
        let (read, write) = others.unwrap();
        assert_eq!(read.unwrap_err(), ServiceError::Query(QueryError::NoPartition));
        assert_eq!(write.unwrap_err(), ServiceError::Write(WriteError::NoPartition));
        cluster.kill(alone);
    }
    start_alone(&mut cluster, 1);
    (2..=NODES).for_each(|node| cluster.start(node));
    wait_until_healthy(&mut cluster);
    put(&mut cluster, 1, "four");
    for node in 1..=NODES {
        assert_eq!(get(&mut cluster, node, ReadConsistency::Linearizable), "four");
    }
}

/// Returns a cluster that has stored a large value under the key, and whose nodes are all down.
fn stopped_with_value() -> Cluster<Node> {
    let mut cluster = launched();
    let write = Write::put("key", "v".repeat(100_000));
    let written =
        cluster.run_on(1, |node| async move { node.kv.write(write, &RequestOptions::default()).await });
    written.unwrap().unwrap();
    // Until the next checkpoint.
    cluster.run_for(Duration::from_secs(12));
    (1..=NODES).for_each(|node| cluster.kill(node));
    cluster
}

fn uid_at_first_node(topology: &clusterkit::Topology) -> u64 {
    topology.partitions[0].replicas.iter().find(|replica| number(&replica.node) == 1).unwrap().uid.0
}

/// Checks that node 1 doesn't answer while it is alone, and that it gets the value back from the other nodes.
fn check_refusal_and_repair(cluster: &mut Cluster<Node>, refusal: QueryError) {
    let options = RequestOptions { read: ReadConsistency::Any, ..RequestOptions::default() };
    let read = cluster.run_on(1, |node| async move { node.kv.read(&"key".into(), &options).await.map(drop) });
    assert_eq!(read.unwrap(), Err(ServiceError::Query(refusal)));
    let damaged = uid_at_first_node(&cluster.node(1).unwrap().kit.protocol().last_known_topology().unwrap());
    (2..=NODES).for_each(|node| cluster.start(node));
    wait_until_healthy(cluster);
    cluster.run_for(Duration::from_secs(10));
    let topology = cluster.node(1).unwrap().kit.topology();
    assert_ne!(uid_at_first_node(&topology), damaged, "the damaged replica is replaced");
    (1..=NODES).for_each(|node| cluster.kill(node));
    start_alone(cluster, 1);
    assert_eq!(get(cluster, 1, ReadConsistency::Any).len(), 100_000);
}

#[test]
fn a_node_without_a_majority_does_not_answer_from_a_lost_state() {
    for lost in ["/data/partitions", "/data/partitions/state"] {
        let mut cluster = stopped_with_value();
        cluster.disk(1).rename(Path::new(lost), Path::new("/elsewhere")).unwrap();
        start_alone(&mut cluster, 1);
        check_refusal_and_repair(&mut cluster, QueryError::Unavailable);
    }
}

#[test]
fn damage_that_a_node_finds_without_a_majority_is_repaired_later() {
    let mut cluster = stopped_with_value();
    start_alone(&mut cluster, 1);
    let uid = uid_at_first_node(&cluster.node(1).unwrap().kit.protocol().last_known_topology().unwrap());
    let file = format!("/data/partitions/state/{uid:03}.pages");
    (5..500).for_each(|page| cluster.disk(1).flip_bit(Path::new(&file), page * 4_096 + 100, 0).unwrap());
    check_refusal_and_repair(&mut cluster, QueryError::Damaged);
}

/// Returns a cluster whose nodes have lost power, and a node that hadn't applied many committed records.
fn with_backlog() -> (Cluster<Node>, u32) {
    let mut cluster = launched();
    let first = leader(&cluster).unwrap();
    let slow = first % NODES + 1;
    // One sync of the log stores many commands, but each of these commands needs a turn, which takes as long.
    cluster.set_sync_time(slow, Duration::from_millis(200));
    let write = |node: Node, command| async move {
        let writes = (0..600).map(|key| Write::put(format!("{command}.{key}"), vec![1; 64])).collect();
        node.kv.write_many(writes, &RequestOptions::default()).await
    };
    let _writing: Vec<_> =
        (0..80).map(|command| cluster.spawn_on(first, |node| write(node, command))).collect();
    cluster.run_for(Duration::from_secs(2));
    put(&mut cluster, first, "last");
    // The log notes the commit offset after the next checkpoint.
    cluster.run_for(Duration::from_secs(10));
    let [behind, end] =
        [slow, first].map(|node| cluster.node(node).unwrap().data.applied_offset(PartitionId(0)).unwrap());
    assert!(behind + 10 < end, "{behind} of {end} records are applied");
    (1..=NODES).for_each(|node| cluster.cut_power(node));
    (cluster, slow)
}

#[test]
fn a_node_without_a_majority_stops_without_applying_the_rest_of_its_log() {
    let (mut cluster, slow) = with_backlog();
    cluster.start(slow);
    cluster.wait_until_up(slow);
    cluster.wait_until("the node gives up waiting for a majority", |cluster| {
        cluster.node(slow).unwrap().kit.protocol().last_known_topology().is_some()
    });
    cluster.run_for(Duration::from_millis(300));
    let time = cluster.run_on(slow, |node| async move {
        node.kit.stop().await;
        let begun = tokio::time::Instant::now();
        node.data.stopped().await.unwrap();
        begun.elapsed()
    });
    // The step that has begun takes up to 5 s on this slow disk, and the whole log 8 s.
    assert!(time.unwrap() < Duration::from_secs(6), "{time:?}");
}

#[test]
fn a_node_without_a_majority_applies_a_log_that_needs_several_turns() {
    let (mut cluster, slow) = with_backlog();
    cluster.set_sync_time(slow, Duration::from_millis(5));
    cluster.start(slow);
    cluster.wait_until_up(slow);
    cluster.run_for(Duration::from_secs(10));
    assert_eq!(get(&mut cluster, slow, ReadConsistency::Any), "last");
}

#[test]
fn watches_and_session_reads_go_around_a_broken_link() {
    for [one, other] in [[1, 2], [2, 3], [1, 3]] {
        let (mut cluster, first) = with_broken_link(one, other);
        let read = cluster.run_on(first, |node| async move {
            let mut watch = node.data.watch_from_now(clusterkit::PartitionId(0));
            watch.position().await;
            let event = tokio::spawn(async move { timeout(Duration::from_secs(30), watch.next()).await });
            // Until a leader that the controller can't reach is replaced.
            sleep(Duration::from_secs(2)).await; // tidy: the time is virtual
            let written = node.kv.write(Write::put("key", "new"), &RequestOptions::default()).await.unwrap();
            let read = ReadConsistency::Session { min_end: written.position.end };
            let read =
                node.kv.read(&"key".into(), &RequestOptions { read, ..RequestOptions::default() }).await;
            (read.is_ok(), matches!(event.await, Ok(Ok(Some(Ok(_))))))
        });
        assert_eq!(read, Some((true, true)), "cut between {one} and {other}");
    }
}

#[test]
fn a_deposed_leader_passes_on_a_session_read_of_later_records() {
    for [one, other] in [[1, 2], [2, 3], [1, 3]] {
        let (mut cluster, first) = with_broken_link(one, other);
        cluster.run_for(Duration::from_secs(3));
        let written = cluster.run_on(6 - one - other, |node| async move {
            node.kv.write(Write::put("key", "new"), &RequestOptions::default()).await
        });
        let read = ReadConsistency::Session { min_end: written.unwrap().unwrap().position.end };
        assert_eq!(get(&mut cluster, first, read), "new", "cut between {one} and {other}");
    }
}

#[test]
fn session_reads_do_not_wait_for_writes_that_were_lost_with_their_leader() {
    let mut cluster = cluster();
    let first = leader(&cluster).unwrap();
    put(&mut cluster, first, "old");
    let others: Vec<_> = (1..=NODES).filter(|number| *number != first).collect();
    cluster.partition(&[&[first], &others]);
    let end = cluster.run_on(first, |node| async move {
        let (options, mut end) = (RequestOptions { ack: Ack::Leader, ..RequestOptions::default() }, 0);
        for _ in 0..10 {
            end = node.kv.write(Write::put("key", "lost"), &options).await.unwrap().position.end;
        }
        end
    });
    cluster.kill(first);
    cluster.run_for(Duration::from_secs(5));
    for number in others {
        assert_eq!(get(&mut cluster, number, ReadConsistency::Session { min_end: end.unwrap() }), "old");
    }
}
