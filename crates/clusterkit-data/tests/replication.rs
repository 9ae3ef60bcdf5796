//! Several nodes in one process, on real sockets and disks: acknowledged writes survive restarts and moves.
#![allow(clippy::unwrap_used, reason = "steps of a test that cannot go on without the value")]

use std::assert_matches;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit::messages::{Message, MessageHandler};
use clusterkit::{
    BoxError, Builder, ClusterKit, ControllerConfig, NodeId, Partition, PartitionId, StartError,
};
use clusterkit_data::{
    Ack, COPY_RATE_MIN, Data, LogEntry, Options, QueryError, QueryRequest, ReadConsistency, ReadOptions,
    SessionRequest, StateMachine, Transaction, View, WriteError, WriteOptions,
};
use clusterkit_storage::checked::write_checked;
use clusterkit_storage::disk::RealDisk;
use clusterkit_storage::state_store::StateError;
use futures_util::FutureExt as _;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

/// Longer than any step takes, so that a test that hangs fails.
const PATIENCE: Duration = Duration::from_secs(120);
const PARTITIONS: u32 = 4;

/// Number of queries `counted` that have begun.
static COUNTED_QUERIES: AtomicUsize = AtomicUsize::new(0);

/// Appends each command to a list, and returns its index in the list.
struct Lists;

impl StateMachine for Lists {
    fn apply(&self, entry: &LogEntry<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        assert_ne!(entry.command, "panic");
        let count = state.get(b"count")?.map_or(0, |count| number(&count));
        state.put(count.to_be_bytes().to_vec(), entry.command.clone());
        state.put("count", (count + 1).to_be_bytes().to_vec());
        state.emit(entry.command.clone());
        Ok(count.to_be_bytes().to_vec().into())
    }

    fn query(&self, request: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        COUNTED_QUERIES.fetch_add(usize::from(request.payload == "counted"), Ordering::Relaxed);
        if request.payload == "slow" || request.payload == "counted" {
            std::thread::sleep(Duration::from_secs(1)); // tidy: stands for an expensive query
        }
        assert_ne!(request.payload, "panic");
        if request.payload == "huge" {
            return Ok(vec![0; 16 << 20].into());
        }
        if request.payload == "count" {
            let count = state.get(b"count")?.map_or(0, |count| number(&count));
            return Ok(count.to_be_bytes().to_vec().into());
        }
        Ok(state.get(request.payload)?.unwrap_or_default())
    }
}

fn number(bytes: &Bytes) -> u64 {
    u64::from_be_bytes(bytes.as_ref().try_into().unwrap())
}

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect("timed out")
}

/// Returns options with small log segments, because each new node fills three segments with zeros.
fn data_options() -> Options {
    Options::new("partitions").segment_bytes(8 << 20)
}

/// Returns timeouts with which a pause of the machine causes no failover.
fn patient_controller() -> ControllerConfig {
    let mut config = ControllerConfig::default();
    config.detector.dead_after = Duration::from_secs(5);
    config
}

struct Node {
    kit: ClusterKit,
    data: Data,
}

async fn start(dir: &Path, number: u32, seeds: &[String]) -> Node {
    start_with(dir, number, seeds, |builder| builder).await
}

async fn start_with(
    dir: &Path,
    number: u32,
    seeds: &[String],
    adjust: impl FnOnce(Builder) -> Builder,
) -> Node {
    let home = dir.join(number.to_string());
    // Lets copies of small states take as long as those of large states.
    let data = Data::new(data_options().copy_rate(COPY_RATE_MIN), Lists);
    let builder = ClusterKit::builder(&format!("node-{number}"), &format!("127.0.0.1:{number}"))
        .listen("127.0.0.1:0")
        .data_dir(&home)
        .partitions(PARTITIONS)
        .controller(patient_controller())
        .seeds(seeds);
    let kit = data.attach(adjust(builder)).launch().await.unwrap();
    data.run(&kit);
    within(kit.ready()).await.unwrap();
    Node { kit, data }
}

async fn stop(node: Node) {
    within(node.kit.stop()).await;
    within(node.data.stopped()).await.unwrap();
}

/// Starts the nodes of a cluster, and waits until all replicas are in sync.
async fn cluster(dir: &Path, count: u32) -> Vec<Node> {
    let mut nodes = vec![start(dir, 1, &[]).await];
    for number in 2..=count {
        let seeds = [nodes[0].kit.protocol().node_addr()];
        nodes.push(start(dir, number, &seeds).await);
    }
    in_sync(&nodes[0].kit, count as usize).await;
    nodes
}

async fn in_sync(kit: &ClusterKit, count: usize) {
    let mut topology = kit.watch();
    let all = topology.wait_for(|topology| {
        let partitions = &topology.partitions;
        !partitions.is_empty()
            && partitions.iter().all(|record| record.leader.is_some() && record.in_sync.len() == count)
    });
    within(all).await.unwrap();
}

fn write_options() -> WriteOptions {
    WriteOptions { deadline: Duration::from_secs(60), ..WriteOptions::default() }
}

fn read_options(read: ReadConsistency) -> ReadOptions {
    ReadOptions { read, deadline: Duration::from_secs(60), ..ReadOptions::default() }
}

async fn count(data: &Data, partition: PartitionId, read: ReadConsistency) -> u64 {
    number(&within(data.query(partition, "count", &read_options(read))).await.unwrap().response)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_writes_and_reads_any_partition() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 3).await;
    for partition in (0..PARTITIONS).map(PartitionId) {
        for (place, writer) in nodes.iter().enumerate() {
            let command = format!("{partition} {place}");
            let written = within(writer.data.write(partition, command, &write_options())).await.unwrap();
            assert_eq!(number(&written.response.unwrap()), place as u64);
        }
        for reader in &nodes {
            assert_eq!(count(&reader.data, partition, ReadConsistency::Linearizable).await, 3);
            let (payload, options) = (1_u64.to_be_bytes().to_vec(), read_options(ReadConsistency::Leader));
            let second = within(reader.data.query(partition, payload, &options)).await.unwrap();
            assert_eq!(second.response, format!("{partition} 1"));
        }
    }
    for node in nodes {
        stop(node).await;
    }
}

/// Applies nothing, and shows by its sender that it still exists.
struct Owner(#[allow(dead_code, reason = "only dropped")] mpsc::Sender<()>);

impl StateMachine for Owner {
    fn apply(&self, _: &LogEntry<'_>, _: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        Ok(Bytes::new())
    }

    fn query(&self, _: &QueryRequest<'_>, _: &View<'_>) -> Result<Bytes, StateError> {
        Ok(Bytes::new())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_partitions_are_freed() {
    let dir = TempDir::new().unwrap();
    let (owned, mut freed) = mpsc::channel(1);
    let data = Data::new(data_options(), Owner(owned));
    let builder = ClusterKit::builder("node-1", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(dir.path());
    let kit = within(data.start(builder)).await.unwrap();
    within(data.write(PartitionId(0), "a", &write_options())).await.unwrap();
    stop(Node { kit, data }).await;
    assert_eq!(within(freed.recv()).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_answers_a_session_read_with_the_latest_write() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 3).await;
    let partition = PartitionId(2);
    let written = within(nodes[0].data.write(partition, "a", &write_options())).await.unwrap();
    let read = ReadConsistency::Session { min_end: written.offset + 1 };
    for reader in &nodes {
        assert_eq!(count(&reader.data, partition, read).await, 1);
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_of_a_session_takes_effect_once() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 1).await;
    let (data, partition) = (&nodes[0].data, PartitionId(0));
    let session = within(data.open_session(partition, &write_options())).await.unwrap();
    let request = Some(SessionRequest { session, sequence: 1 });
    let options = WriteOptions { request, ..write_options() };
    let first = within(data.write(partition, "a", &options)).await.unwrap();
    let second = within(data.write(partition, "a", &options)).await.unwrap();
    assert_eq!((first.replayed, second.replayed), (false, true));
    assert_eq!(
        (first.response, count(data, partition, ReadConsistency::Linearizable).await),
        (second.response, 1)
    );
    let lost = clusterkit_data::SessionId { offset: session.offset + 1_000, ..session };
    let options =
        WriteOptions { request: Some(SessionRequest { session: lost, sequence: 1 }), ..write_options() };
    assert_eq!(within(data.write(partition, "a", &options)).await, Err(WriteError::SessionExpired));
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_restart_of_all_nodes() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 3).await;
    for place in 0..100_u32 {
        let partition = PartitionId(place % PARTITIONS);
        within(nodes[0].data.write(partition, format!("{place}"), &write_options())).await.unwrap();
    }
    let seeds: Vec<_> = nodes.iter().map(|node| node.kit.protocol().node_addr()).collect();
    for node in nodes {
        stop(node).await;
    }
    let mut again = Vec::new();
    for number in 1..=3 {
        let dir = dir.path().to_owned();
        let seeds = seeds.clone();
        again.push(tokio::spawn(async move { restart(&dir, number, &seeds).await }));
    }
    let mut nodes = Vec::new();
    for node in again {
        nodes.push(within(node).await.unwrap());
    }
    let mut sum = 0;
    for partition in (0..PARTITIONS).map(PartitionId) {
        sum += count(&nodes[1].data, partition, ReadConsistency::Linearizable).await;
    }
    assert_eq!(sum, 100);
    for node in nodes {
        stop(node).await;
    }
}

/// Starts a node again, with its data directory and its address.
async fn restart(dir: &Path, number: u32, addrs: &[String]) -> Node {
    start_with(dir, number, addrs, |builder| builder.listen(&addrs[number as usize - 1])).await
}

/// The empty replicas must not be taken for complete members of the in-sync set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_partitions_copies_them_again() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 3).await;
    for partition in (0..PARTITIONS).map(PartitionId) {
        within(nodes[0].data.write(partition, "a", &write_options())).await.unwrap();
    }
    let uids = |kit: &ClusterKit| {
        let topology = kit.topology();
        let of = |record: &Partition| record.replica(&NodeId::new("node-3").unwrap()).unwrap().uid;
        topology.partitions.iter().map(|record| of(record)).collect::<Vec<_>>()
    };
    let before = uids(&nodes[0].kit);
    let addrs: Vec<_> = nodes.iter().map(|node| node.kit.protocol().node_addr()).collect();
    stop(nodes.pop().unwrap()).await;
    std::fs::remove_dir_all(dir.path().join("3").join("partitions")).unwrap();
    nodes.push(restart(dir.path(), 3, &addrs).await);
    let after = uids(&nodes[2].kit);
    assert!(before.iter().zip(&after).all(|(before, after)| before != after), "{before:?}, then {after:?}");
    in_sync(&nodes[2].kit, 3).await;
    for partition in (0..PARTITIONS).map(PartitionId) {
        assert_eq!(count(&nodes[2].data, partition, ReadConsistency::Any).await, 1);
    }
    for node in nodes {
        stop(node).await;
    }
}

/// Writes a command to the first partition. If the machine pauses, a replica falls out of the in-sync set,
/// and writes fail until it is back.
async fn write_once_possible(data: &Data, command: Vec<u8>) {
    loop {
        match within(data.write(PartitionId(0), command.clone(), &write_options())).await {
            Err(WriteError::NotEnoughReplicas { .. }) => {
                let mut topology = data.node().unwrap().watch();
                let is_back = topology.wait_for(|topology| topology.partitions[0].in_sync.len() > 1);
                within(is_back).await.unwrap();
            }
            written => {
                written.unwrap();
                return;
            }
        }
    }
}

/// Writes commands of this size to one partition, many at a time, until `is_enough` returns true. Returns
/// their number.
async fn write_much(data: Data, bytes: usize, is_enough: impl Fn(u64) -> bool) -> u64 {
    let (mut count, mut writes) = (0, JoinSet::new());
    while !is_enough(count) {
        while writes.len() < 128 {
            let data = data.clone();
            writes.spawn(async move {
                write_once_possible(&data, vec![b'x'; bytes]).await;
            });
        }
        writes.join_next().await.unwrap().unwrap();
        count += 1;
    }
    count + writes.join_all().await.len() as u64
}

/// While the snapshot is sent, more records are written than a log keeps for replicas that are slightly
/// behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_can_be_copied_under_heavy_load() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 2).await;
    let before = write_much(nodes[0].data.clone(), 6 << 10, |count| count >= 5_000).await;
    let is_copied = Arc::new(AtomicBool::new(false));
    let is_enough = Arc::clone(&is_copied);
    let writer = write_much(nodes[0].data.clone(), 2 << 10, move |_| is_enough.load(Ordering::Relaxed));
    let writer = tokio::spawn(writer);
    nodes.push(start(dir.path(), 3, &[nodes[0].kit.protocol().node_addr()]).await);
    in_sync(&nodes[0].kit, 3).await;
    is_copied.store(true, Ordering::Relaxed);
    let written = before + writer.await.unwrap();
    assert_eq!(count(&nodes[2].data, PartitionId(0), ReadConsistency::Linearizable).await, written);
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_fails_when_a_node_stops_in_an_orderly_way() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 3).await;
    let leaves = nodes.pop().unwrap();
    let (writer, partition_count) = (nodes[0].data.clone(), PARTITIONS);
    let load = tokio::spawn(async move {
        for place in 0..400_u32 {
            let partition = PartitionId(place % partition_count);
            writer.write(partition, format!("{place}"), &write_options()).await.unwrap();
        }
    });
    stop(leaves).await;
    within(load).await.unwrap();
    let mut sum = 0;
    for partition in (0..PARTITIONS).map(PartitionId) {
        sum += count(&nodes[1].data, partition, ReadConsistency::Linearizable).await;
    }
    assert_eq!(sum, 400);
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_a_stopped_node_can_be_opened_while_its_handles_exist() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), 1, &[]).await;
    let (old, partition) = (node.data.clone(), PartitionId(1));
    let mut watch = old.watch(partition, 0);
    within(old.write(partition, "a", &write_options())).await.unwrap();
    within(watch.next()).await.unwrap().unwrap();
    stop(node).await;
    let node = start(dir.path(), 1, &[]).await;
    within(node.data.write(partition, "b", &write_options())).await.unwrap();
    assert_eq!(count(&node.data, partition, ReadConsistency::Linearizable).await, 2);
    assert_eq!(within(old.write(partition, "c", &write_options())).await, Err(WriteError::Stopped));
    let refused = within(old.query(partition, "count", &read_options(ReadConsistency::Any))).await;
    assert_eq!(refused, Err(QueryError::Stopped));
    assert!(within(old.status(partition)).await.is_none() && within(watch.next()).await.is_none());
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_returns_each_event_once_and_in_order() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 1).await;
    let (data, partition) = (&nodes[0].data, PartitionId(3));
    let first = within(data.write(partition, "0", &write_options())).await.unwrap();
    let mut watch = data.watch(partition, first.offset);
    for place in 1..50 {
        within(data.write(partition, place.to_string(), &write_options())).await.unwrap();
    }
    let mut heard = Vec::new();
    while heard.len() < 50 {
        heard.extend(within(watch.next()).await.unwrap().unwrap());
    }
    let texts: Vec<_> = heard.iter().map(|(_, event)| String::from_utf8(event.to_vec()).unwrap()).collect();
    assert_eq!(texts, (0..50).map(|place| place.to_string()).collect::<Vec<_>>());
    assert!(heard.is_sorted_by(|one, other| one.0 < other.0));
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_watch_catches_up_although_each_call_is_cancelled() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 1).await;
    let partition = PartitionId(1);
    let written = within(nodes[0].data.write(partition, "early", &write_options())).await.unwrap();
    // This node has to request the event from another one.
    let seeds = [nodes[0].kit.protocol().node_addr()];
    nodes.push(start_with(dir.path(), 2, &seeds, |builder| builder.holds_data(false)).await);
    let mut watch = nodes[1].data.watch(partition, written.offset);
    // The caller's runtime runs no tasks.
    let idle = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let mut poll_once = || {
        let _entered = idle.enter();
        watch.next().now_or_never()
    };
    let events = within(async {
        loop {
            match poll_once() {
                Some(events) => break events,
                None => tokio::time::sleep(Duration::from_millis(1)).await, // tidy: polling
            }
        }
    });
    assert_eq!(events.await, Some(Ok(vec![(written.offset, "early".into())])));
    idle.shutdown_background();
    for node in nodes {
        stop(node).await;
    }
}

#[test]
fn a_watch_ends_without_reporting_a_loss_when_the_runtime_of_its_node_is_dropped() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (dir, partition) = (TempDir::new().unwrap(), PartitionId(1));
    let (_nodes, _following, mut watch) = runtime().block_on(async {
        let mut nodes = cluster(dir.path(), 1).await;
        let written = within(nodes[0].data.write(partition, "early", &write_options())).await.unwrap();
        let seeds = [nodes[0].kit.protocol().node_addr()];
        nodes.push(start_with(dir.path(), 2, &seeds, |builder| builder.holds_data(false)).await);
        let mut following = nodes[1].data.watch_from_now(partition);
        within(following.position()).await.unwrap();
        let watch = nodes[1].data.watch(partition, written.offset);
        (nodes, following, watch)
    });
    assert_eq!(runtime().block_on(within(watch.next())), None);
}

/// A command, with its partition and offset. The offset is unknown if the write was replayed after a failover.
type Written = (PartitionId, Option<u64>, Bytes);

/// Writes these numbers as commands, spread over all partitions.
async fn write_all(writer: &Data, numbers: std::ops::Range<u32>) -> Vec<Written> {
    let mut written = Vec::new();
    for number in numbers {
        let (partition, command) = (PartitionId(number % PARTITIONS), Bytes::from(number.to_string()));
        let done = within(writer.write(partition, command.clone(), &write_options())).await.unwrap();
        written.push((partition, (!done.replayed).then_some(done.offset), command));
    }
    written
}

/// Watches all partitions from now on, and returns the events once `count` of them have arrived.
async fn follow_all(data: &Data, count: usize) -> JoinHandle<Vec<(PartitionId, u64, Bytes)>> {
    let (sender, mut received) = mpsc::channel(16);
    for partition in (0..PARTITIONS).map(PartitionId) {
        let (sender, mut watch) = (sender.clone(), data.watch_from_now(partition));
        within(watch.position()).await.unwrap();
        tokio::spawn(async move {
            while let Some(events) = watch.next().await {
                let events = events.unwrap().into_iter().map(|(offset, event)| (partition, offset, event));
                // The receiver is gone once it has enough events.
                drop(sender.send(events.collect::<Vec<_>>()).await);
            }
        });
    }
    tokio::spawn(async move {
        let mut heard = Vec::new();
        while heard.len() < count {
            heard.extend(received.recv().await.unwrap());
        }
        heard
    })
}

/// Checks that each event arrived once, and those of each partition in order.
fn assert_heard(heard: &[(PartitionId, u64, Bytes)], written: &[Written]) {
    assert_eq!(heard.len(), written.len());
    for partition in (0..PARTITIONS).map(PartitionId) {
        let mut heard = heard.iter().filter(|(of, ..)| *of == partition);
        for (_, offset, command) in written.iter().filter(|(of, ..)| *of == partition) {
            let (_, heard_at, event) = heard.next().unwrap();
            assert_eq!((*heard_at, event), (offset.unwrap_or(*heard_at), command), "{partition}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_continues_while_leaders_and_replicas_move() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 3).await;
    let late = start(dir.path(), 4, &[nodes[0].kit.protocol().node_addr()]).await;
    let holds_none =
        |kit: &ClusterKit| (0..PARTITIONS).map(PartitionId).all(|partition| !kit.protocol().holds(partition));
    assert!(holds_none(&late.kit), "replicas move a few seconds after a node has joined");
    let (here, there) = (follow_all(&late.data, 600).await, follow_all(&nodes[0].data, 600).await);
    let mut written = write_all(&nodes[1].data, 0..200).await;
    // The leaderships and replicas of this node move to the new node.
    let leaves = nodes.pop().unwrap();
    let (writer, left) = (nodes[1].data.clone(), within(leaves.kit.leave()));
    let (more, left) = tokio::join!(write_all(&writer, 200..400), left);
    left.unwrap();
    written.extend(more);
    within(leaves.data.stopped()).await.unwrap();
    in_sync(&late.kit, 3).await;
    assert!((0..PARTITIONS).map(PartitionId).all(|partition| late.kit.protocol().holds(partition)));
    written.extend(write_all(&writer, 400..600).await);
    assert_heard(&within(here).await.unwrap(), &written);
    assert_heard(&within(there).await.unwrap(), &written);
    for node in nodes.into_iter().chain([late]) {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reports_events_that_no_node_has_any_more_and_continues() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 3).await;
    let seeds = [nodes[0].kit.protocol().node_addr()];
    nodes.push(start_with(dir.path(), 4, &seeds, |builder| builder.holds_data(false)).await);
    let partition = PartitionId(1);
    let mut offsets = Vec::new();
    for _ in 0..4 {
        // Three of these commands are larger than the events that a node keeps.
        let command = vec![b'x'; 400 << 10];
        offsets.push(within(nodes[0].data.write(partition, command, &write_options())).await.unwrap().offset);
    }
    for node in &nodes {
        let mut remembered = node.data.watch(partition, offsets[2]);
        let events = within(remembered.next()).await.unwrap().unwrap();
        assert_eq!(
            events.first().unwrap().0,
            offsets[2],
            "other nodes have the events that this node missed"
        );
    }
    // The first event is gone only now: a replica that has yet to apply the third command still provides it.
    for node in &nodes {
        let mut watch = node.data.watch(partition, offsets[0]);
        let lost = within(watch.next()).await.unwrap().unwrap_err();
        assert_eq!(
            (lost.partition, lost.from, watch.position().await.map(|place| place.offset)),
            (partition, offsets[0], Some(lost.next))
        );
        // A replica that lags continues before the write of the previous round.
        let after = format!("after, by {}", node.kit.node_id());
        let written = within(node.data.write(partition, after.clone(), &write_options())).await.unwrap();
        let heard = within(async {
            loop {
                let events = watch.next().await.unwrap().unwrap();
                if let Some(event) = events.into_iter().find(|(_, event)| *event == after) {
                    return event.0;
                }
            }
        });
        assert_eq!(heard.await, written.offset);
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_a_quiet_partition_continues_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), 1, &[]).await;
    let partition = PartitionId(3);
    let written = within(node.data.write(partition, "a", &write_options())).await.unwrap();
    stop(node).await;
    let node = start(dir.path(), 1, &[]).await;
    let mut watch = node.data.watch(partition, written.offset + 1);
    let write = async { node.data.write(partition, "b", &write_options()).await.unwrap() };
    let (written, received) = within(Box::pin(async { tokio::join!(write, watch.next()) })).await;
    assert_eq!(received, Some(Ok(vec![(written.offset, Bytes::from("b"))])));
    stop(node).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_query_threads_have_a_lower_priority() {
    let name_and_nice = |thread: &Path| {
        let stat = std::fs::read_to_string(thread.join("stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        Some((name.to_owned(), fields.split(' ').nth(16)?.parse::<i32>().ok()?))
    };
    let (_, own) = name_and_nice(Path::new("/proc/thread-self")).unwrap();
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), 1, &[]).await;
    let expect = ("clusterkit-quer".to_owned(), (own + 5).min(19));
    let threads = within(async {
        loop {
            let threads = std::fs::read_dir("/proc/self/task").unwrap();
            let threads: Vec<_> = threads.filter_map(|thread| name_and_nice(&thread.ok()?.path())).collect();
            if threads.contains(&expect) {
                return threads;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(threads.iter().all(|thread| *thread == expect || thread.1 == own), "{threads:?}");
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impossible_writes_are_refused_with_the_reason() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 1).await;
    let data = &nodes[0].data;
    let unknown = within(data.write(PartitionId(PARTITIONS), "a", &write_options())).await;
    assert_eq!(unknown, Err(WriteError::NoPartition));
    let large = vec![0; 9 << 20];
    let large = within(data.write(PartitionId(0), large, &write_options())).await;
    assert_matches!(large, Err(WriteError::TooLarge { .. }));
    let leader = WriteOptions { ack: Ack::Leader, ..write_options() };
    let written = within(data.write(PartitionId(0), "a", &leader)).await.unwrap();
    assert_eq!(written.response, None);
    for node in nodes {
        stop(node).await;
    }
}

fn copy_files(source: &Path, target: &Path) {
    std::fs::create_dir_all(target).unwrap();
    for entry in std::fs::read_dir(source).unwrap().map(Result::unwrap) {
        let (path, target) = (entry.path(), target.join(entry.file_name()));
        if path.is_dir() {
            copy_files(&path, &target);
        } else {
            std::fs::copy(path, target).unwrap();
        }
    }
}

/// The only replica is reset to an earlier state, as after a loss of data that an operator accepted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reports_undone_commands_even_if_their_offsets_are_used_again() {
    let dir = TempDir::new().unwrap();
    let (files, earlier) = (dir.path().join("1/partitions"), dir.path().join("earlier"));
    let partition = PartitionId(1);
    let node = start(dir.path(), 1, &[]).await;
    within(node.data.write(partition, "a", &write_options())).await.unwrap();
    stop(node).await;
    copy_files(&files, &earlier);

    let node = start(dir.path(), 1, &[]).await;
    let written = within(node.data.write(partition, "b", &write_options())).await.unwrap();
    let mut watch = node.data.watch(partition, written.offset);
    within(watch.next()).await.unwrap().unwrap();
    let place = within(watch.position()).await.unwrap();
    stop(node).await;
    std::fs::remove_dir_all(&files).unwrap();
    std::fs::rename(&earlier, &files).unwrap();

    let node = start(dir.path(), 1, &[]).await;
    for command in ["c", "d", "e"] {
        within(node.data.write(partition, command, &write_options())).await.unwrap();
    }
    assert_eq!(count(&node.data, partition, ReadConsistency::Linearizable).await, 4, "command b is lost");
    let mut watch = node.data.watch(partition, place);
    let lost = within(watch.next()).await.unwrap().unwrap_err();
    assert_eq!((lost.partition, lost.from), (partition, place.offset));
    let written = within(node.data.write(partition, "f", &write_options())).await.unwrap();
    let received = within(watch.next()).await.unwrap().unwrap();
    assert_eq!(received, [(written.offset, Bytes::from("f"))]);
    stop(node).await;
}

/// Removes a file that the log of a stopped node can't do without.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_storage_is_set_aside_and_copied_from_other_nodes() {
    let dir = TempDir::new().unwrap();
    let mut nodes = cluster(dir.path(), 2).await;
    let partition = PartitionId(1);
    within(nodes[0].data.write(partition, "a", &write_options())).await.unwrap();
    let seeds = [nodes[0].kit.protocol().node_addr()];
    let home = dir.path().join("2");
    for (lost, aside) in [
        ("log", "partitions/log.damaged-1"),
        ("log/format", "partitions/log.damaged-2"),
        ("state", "partitions.damaged-1"),
    ] {
        stop(nodes.pop().unwrap()).await;
        let lost = home.join("partitions").join(lost);
        std::fs::remove_file(&lost).or_else(|_| std::fs::remove_dir_all(&lost)).unwrap();
        nodes.push(start(dir.path(), 2, &seeds).await);
        in_sync(&nodes[0].kit, 2).await;
        assert!(home.join(aside).is_dir(), "{aside}");
        assert_eq!(count(&nodes[1].data, partition, ReadConsistency::Any).await, 1);
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_is_not_set_aside() {
    let dir = TempDir::new().unwrap();
    stop(start(dir.path(), 1, &[]).await).await;
    let home = dir.path().join("1");
    std::fs::remove_file(home.join("partitions/log/format")).unwrap();
    let data = Data::new(data_options(), Lists);
    let builder = ClusterKit::builder("node-1", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(&home);
    let Err(clusterkit::StartError::OpenStorage { source }) = within(data.start(builder)).await else {
        panic!("the node started without its data")
    };
    assert!(source.downcast_ref::<clusterkit_data::OpenError>().unwrap().is_damage(), "{source}");
    assert!(source.to_string().contains("docs/operations.md"), "{source}");
    assert!(home.join("partitions/log").is_dir());
}

/// Starts the first node, which must refuse its storage.
async fn refusal(home: &Path) -> String {
    let data = Data::new(data_options(), Lists);
    let builder = ClusterKit::builder("node-1", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(home);
    match within(data.start(builder)).await {
        Err(clusterkit::StartError::OpenStorage { source }) => source.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_waits_for_its_own_partitions() {
    let (dirs, partition) = ([(); 2].map(|()| TempDir::new().unwrap()), PartitionId(0));
    for dir in &dirs {
        let node = start(dir.path(), 1, &[]).await;
        within(node.data.write(partition, "a", &write_options())).await.unwrap();
        stop(node).await;
    }
    let [home, other] = dirs.each_ref().map(|dir| dir.path().join("1"));
    let (used, kept) = (home.join("partitions"), home.join("kept"));
    std::fs::rename(&used, &kept).unwrap();
    assert!(refusal(&home).await.contains("are gone"));
    std::fs::rename(other.join("partitions"), &used).unwrap();
    assert!(refusal(&home).await.contains("belongs to another node or cluster"));
    std::fs::remove_dir_all(&used).unwrap();
    std::fs::rename(&kept, &used).unwrap();
    let node = start(dirs[0].path(), 1, &[]).await;
    assert_eq!(count(&node.data, partition, ReadConsistency::Linearizable).await, 1);
    stop(node).await;

    std::fs::create_dir(other.join("partitions.damaged-1")).unwrap();
    let node = start(dirs[1].path(), 1, &[]).await;
    within(node.kit.admin().accept_loss(&[partition])).await.unwrap();
    assert_eq!(count(&node.data, partition, ReadConsistency::Linearizable).await, 0);
    stop(node).await;
    std::fs::remove_dir_all(other.join("partitions")).unwrap();
    assert!(refusal(&other).await.contains("are gone"), "the directory excuses only one loss");
}

/// The replicas of both clusters have the same uids, so the records of one would be applied to the state of the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_another_node_is_refused() {
    let (dirs, partition) = ([(); 2].map(|()| TempDir::new().unwrap()), PartitionId(0));
    for (dir, commands) in dirs.iter().zip([&["a"][..], &["x", "y", "z"]]) {
        let node = start(dir.path(), 1, &[]).await;
        for command in commands {
            within(node.data.write(partition, *command, &write_options())).await.unwrap();
        }
        stop(node).await;
    }
    let [used, other] = dirs.each_ref().map(|dir| dir.path().join("1/partitions/log"));
    let kept = dirs[0].path().join("kept");
    std::fs::rename(&used, &kept).unwrap();
    std::fs::rename(&other, &used).unwrap();
    let error = refusal(&dirs[0].path().join("1")).await;
    assert!(error.contains("partitions/log belongs to another node or cluster"), "{error}");
    std::fs::rename(&used, &other).unwrap();
    std::fs::rename(&kept, &used).unwrap();
    let node = start(dirs[0].path(), 1, &[]).await;
    assert_eq!(count(&node.data, partition, ReadConsistency::Linearizable).await, 1);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_continues_from_its_state_when_an_operator_sets_the_log_aside() {
    let (dir, partition) = (TempDir::new().unwrap(), PartitionId(0));
    let node = start(dir.path(), 1, &[]).await;
    within(node.data.write(partition, "a", &write_options())).await.unwrap();
    stop(node).await;
    let log = dir.path().join("1/partitions/log");
    std::fs::rename(&log, log.with_extension("damaged-1")).unwrap();
    let node = start(dir.path(), 1, &[]).await;
    within(node.kit.admin().accept_loss(&[partition])).await.unwrap();
    within(node.data.write(partition, "b", &write_options())).await.unwrap();
    assert_eq!(count(&node.data, partition, ReadConsistency::Linearizable).await, 2);
    stop(node).await;
    std::fs::remove_dir_all(&log).unwrap();
    assert!(
        refusal(&dir.path().join("1")).await.contains("log is missing"),
        "the old log excuses only one loss"
    );
}

#[tokio::test]
async fn the_replicas_stop_if_the_node_cannot_be_launched() {
    let (dir, taken) = (TempDir::new().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let data = Data::new(data_options(), Lists);
    let builder = ClusterKit::builder("node", "127.0.0.1:1").listen(&taken.local_addr().unwrap().to_string());
    data.start(builder.data_dir(dir.path())).await.unwrap_err();
    within(data.stopped()).await.unwrap();
    assert!(within(data.status(PartitionId(0))).await.is_none());
}

#[tokio::test]
async fn callbacks_of_the_program_are_not_replaced_silently() {
    struct Echo;
    impl MessageHandler for Echo {
        async fn handle_request(&self, request: Message) -> Result<Bytes, BoxError> {
            Ok(request.body)
        }
    }
    let check = async |configure: fn(Builder) -> Builder, expect: &str| {
        let (dir, data) = (TempDir::new().unwrap(), Data::new(data_options(), Lists));
        let builder = ClusterKit::builder("node", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(dir.path());
        let error = within(data.start(configure(builder))).await.unwrap_err();
        let error = error.to_string();
        assert!(error.starts_with(expect) && error.contains(" is set twice"), "{error}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    };
    check(|builder| builder.on_partition_change(async |_, _, _, _| Ok(())), "the partition handler").await;
    check(|builder| builder.messages(Arc::new(Echo)), "the message handler").await;
    check(|builder| builder.open_storage(|_, _| Ok([].into())), "open_storage").await;
}

#[tokio::test]
async fn invalid_options_of_the_replicas_fail_the_start() {
    let (dir, mut config) = (TempDir::new().unwrap(), clusterkit_core::replica::Config::default());
    config.lag_max = config.resend;
    let options = data_options().replicas(config);
    let builder = ClusterKit::builder("node", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(dir.path());
    let started = within(Data::new(options, Lists).start(builder)).await;
    assert!(format!("{started:?}").contains("resend must be shorter than lag_max"), "{started:?}");
}

#[tokio::test]
async fn nothing_waits_for_replicas_whose_start_was_cancelled_at_once() {
    let (dir, data) = (TempDir::new().unwrap(), Data::new(data_options(), Lists));
    let builder = ClusterKit::builder("node", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(dir.path());
    assert!(data.start(builder).now_or_never().is_none());
    within(data.stopped()).await.unwrap();
    assert!(within(data.status(PartitionId(0))).await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_that_panics_stops_no_node() {
    let (dir, partition) = (TempDir::new().unwrap(), PartitionId(0));
    let nodes = cluster(dir.path(), 2).await;
    for node in &nodes {
        within(node.data.write(partition, "a", &write_options())).await.unwrap();
        for read in [ReadConsistency::Linearizable, ReadConsistency::Leader, ReadConsistency::Any] {
            let queried = within(node.data.query(partition, "panic", &read_options(read))).await;
            assert_eq!(queried.err(), Some(QueryError::Panicked), "{read:?}");
        }
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_is_behind_ends_when_its_node_stops() {
    let (dir, partition) = (TempDir::new().unwrap(), PartitionId(0));
    let nodes = cluster(dir.path(), 2).await;
    let Node { kit, data } = &nodes[0];
    let first = within(data.write(partition, "a", &write_options())).await.unwrap();
    let mut watch = data.watch(partition, first.offset);
    // More events than a node keeps.
    for _ in 0..5 {
        within(data.write(partition, vec![0; 500 << 10], &write_options())).await.unwrap();
    }
    within(kit.protocol().abort()).await;
    within(data.stopped()).await.unwrap();
    assert!(within(watch.next()).await.is_none());
}

#[tokio::test]
async fn a_node_whose_storage_has_failed_does_not_report_an_orderly_stop() {
    let dir = TempDir::new().unwrap();
    let Node { kit, data } = start(dir.path(), 1, &[]).await;
    within(data.write(PartitionId(0), "panic", &write_options())).await.unwrap_err();
    let stopped = within(kit.stopped()).await;
    let Err(StartError::Storage { source }) = stopped else { panic!("{stopped:?}") };
    assert_eq!(source.to_string(), within(data.stopped()).await.unwrap_err().to_string());
}

#[tokio::test]
async fn a_cancelled_start_stops_the_node() {
    let (dir, seed) = (TempDir::new().unwrap(), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let builder = ClusterKit::builder("node", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(dir.path());
    let builder = builder.seeds([seed.local_addr().unwrap().to_string()]).join_timeout(2 * PATIENCE);
    let data = Data::new(data_options(), Lists);
    let is_launched = async {
        while data.node().is_none() {
            drop(seed.accept().await);
        }
    };
    tokio::select! {
        started = data.start(builder) => panic!("{started:?}"),
        () = is_launched => {}
    }
    within(data.stopped()).await.unwrap();
    within(data.node().unwrap().stopped()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_a_newer_release_is_not_taken_for_damage() {
    let dir = TempDir::new().unwrap();
    stop(start(dir.path(), 1, &[]).await).await;
    let home = dir.path().join("1");
    write_checked(&RealDisk::default(), &home.join("partitions/identity"), &[u8::MAX]).unwrap();
    let data = Data::new(data_options(), Lists);
    let builder = ClusterKit::builder("node-1", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(&home);
    let Err(clusterkit::StartError::OpenStorage { source }) = within(data.start(builder)).await else {
        panic!("the node started without its data")
    };
    assert!(!source.downcast_ref::<clusterkit_data::OpenError>().unwrap().is_damage(), "{source}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_session_read_is_not_mistaken_for_a_lagging_replica() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), 1, &[]).await;
    let options = read_options(ReadConsistency::Session { min_end: 0 });
    node.data.query(PartitionId(0), "slow", &options).await.unwrap();
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_whose_clients_have_gone_are_not_run() {
    const QUERY_COUNT: usize = 160;
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), 1, &[]).await;
    let read = ReadConsistency::Session { min_end: 0 };
    count(&node.data, PartitionId(0), read).await;
    let options = read_options(read);
    let queries = (0..QUERY_COUNT).map(|_| node.data.query(PartitionId(0), "counted", &options));
    // The first response comes when all queries are queued. The others are dropped.
    within(futures_util::future::select_all(queries.map(Box::pin))).await.0.unwrap();
    count(&node.data, PartitionId(0), read).await;
    assert!(COUNTED_QUERIES.load(Ordering::Relaxed) < QUERY_COUNT / 2);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_or_response_that_fits_into_no_message_is_not_repeated() {
    let dir = TempDir::new().unwrap();
    let nodes = cluster(dir.path(), 2).await;
    // Leaders move only to the new node, and only half of them.
    let mut topology = nodes[0].kit.watch();
    let is_remote = |record: &Arc<Partition>| record.is_led_by(nodes[1].kit.node_id());
    let topology =
        within(topology.wait_for(|topology| topology.partitions.iter().any(is_remote))).await.unwrap();
    let partition = topology.partitions.iter().find(|record| is_remote(record)).unwrap().id;
    for query in [b"huge".to_vec(), vec![0; 16 << 20]] {
        let error = nodes[0].data.query(partition, query, &read_options(ReadConsistency::Leader)).await.err();
        assert_matches!(error, Some(QueryError::TooLarge { .. }));
    }
}
