//! Tests of the whole storage, on a simulated disk.

mod crash;
mod damage;
mod excess;
mod in_memory;
mod sessions;
mod space;
mod threads;
mod turns;

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clusterkit_core::id::{Epoch, Incarnation, PartitionId, ReplicaUid, StoreId};
use clusterkit_core::replica::{
    EpochIndex, FetchToken, LogChange, LogChangeId, LogTime, Operation, ReadId, Record, RecoveredReplica,
    ReplicaKey, SessionConfig, SessionId, SessionRequest, SnapshotHeader,
};
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::checked::{read_checked, write_checked};
use clusterkit_storage::disk::Disk;
use clusterkit_storage::state_store::{Digest, StateError};
use clusterkit_storage::{shared_log, state_store};

use super::limits::STATE_THREADS_MIN;
use super::open::{OpenedStorage, Workers};
use super::queue::worker_of;
use super::shared::{Shared, state_of};
use super::*;
use crate::machine::{LogEntry as Command, QueryRequest, StateMachine, Transaction, View};

pub(crate) const DIR: &str = "/node";

/// A state machine with registers: a command `key=value` sets a key, returns its previous value, and emits
/// the command as an event.
#[derive(Debug)]
pub(crate) struct Registers;

impl StateMachine for Registers {
    fn apply(&self, entry: &Command<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        let at = entry.command.iter().position(|byte| *byte == b'=').expect("a command has a key");
        let key = entry.command.slice(..at);
        let before = state.get(&key)?.unwrap_or_default();
        state.put(key, entry.command.slice(at + 1..));
        state.emit(entry.command.clone());
        Ok(before)
    }

    fn query(&self, query: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        let value = state.get(query.payload)?.unwrap_or_default();
        let value = String::from_utf8_lossy(&value);
        Ok(format!("{value} at {} by {}", query.now.0, query.applied).into())
    }
}

pub(crate) fn key(uid: u64) -> ReplicaKey {
    ReplicaKey { partition: PartitionId(uid as u32 + 100), uid: ReplicaUid(uid) }
}

pub(super) fn is_panic(event: &StorageEvent) -> bool {
    matches!(event, StorageEvent::Failed(error) if matches!(**error, StorageError::Panicked))
}

pub(crate) fn record(epoch: u64, time: u64, entry: Operation) -> Record {
    Record { epoch: Epoch(epoch), time: LogTime(time), entry }
}

pub(crate) fn set(command: impl Into<Bytes>) -> Operation {
    Operation::Write { request: None, payload: command.into() }
}

/// Returns a command of the session that was opened at `offset` in epoch 1.
pub(super) fn request(offset: u64, sequence: u64, command: &'static str) -> Operation {
    let request = SessionRequest { session: SessionId { epoch: Epoch(1), offset }, sequence };
    Operation::Write { request: Some(request), payload: Bytes::from(command) }
}

pub(super) fn options() -> Options {
    Options {
        shard_count: 1,
        owner: StoreId(0),
        nonce: 5,
        placed: BTreeMap::new(),
        log: shared_log::Options { segment_bytes: 16 << 10, ..shared_log::Options::new(3) },
        disk_reserve_bytes: 6 << 20,
        state: StateOptions::Disk(state_store::Options {
            file_count: 2,
            cache_bytes: 512 << 10,
            ..state_store::Options::default()
        }),
    }
}

pub(super) fn sessions() -> SessionConfig {
    SessionConfig { sessions_max: 3, responses_max: 2, responses_bytes_max: 64, ..SessionConfig::default() }
}

pub(super) fn open(disk: &SimDisk) -> Result<OpenedStorage, OpenError> {
    open_with(disk, &options())
}

pub(super) fn open_with(disk: &SimDisk, options: &Options) -> Result<OpenedStorage, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    NodeStorage::open(&disk, Path::new(DIR), options)
}

fn used_bytes(disk: &SimDisk) -> u64 {
    disk.set_capacity_bytes(Some(u64::MAX));
    u64::MAX - disk.free_bytes(Path::new(DIR)).unwrap()
}

/// Leaves this much free space on the disk, as if other programs used the rest.
pub(crate) fn leave(disk: &SimDisk, free_bytes: u64) {
    let used = used_bytes(disk);
    disk.set_capacity_bytes(Some(used + free_bytes));
}

/// The storage of a node. Its workers run only when the test calls them.
pub(crate) struct Node {
    pub(super) workers: Workers,
    events: Arc<Mutex<Vec<StorageEvent>>>,
    op_last: u64,
}

impl Node {
    pub(super) fn open(disk: &SimDisk) -> (Self, BTreeMap<ReplicaKey, RecoveredReplica>) {
        let opened = open(disk).unwrap_or_else(|error| panic!("the storage must open: {error:?}"));
        (Self::of(opened.storage), opened.recovered)
    }

    /// Opens a storage that [`Data`](crate::Data) can open afterwards, because it has the same number of state files.
    pub(crate) fn with_default_states(disk: &SimDisk) -> Self {
        let options = Options { state: StateOptions::Disk(state_store::Options::default()), ..options() };
        Self::of(open_with(disk, &options).unwrap().storage)
    }

    pub(super) fn new() -> Self {
        Self::open(&SimDisk::new()).0
    }

    pub(super) fn of(storage: NodeStorage) -> Self {
        Self::with(storage, Registers)
    }

    pub(super) fn with(storage: NodeStorage, machine: impl StateMachine) -> Self {
        let events = Arc::new(Mutex::new(Vec::new()));
        let heard = Arc::clone(&events);
        let tell: EventSink = Arc::new(move |event| heard.lock().unwrap().push(event));
        let machine: Arc<dyn StateMachine> = Arc::new(machine);
        let mut workers = storage.workers(&machine, &sessions(), tell);
        workers.log.records_kept = 2;
        Self { workers, events, op_last: 0 }
    }

    pub(super) fn events(&self) -> Vec<StorageEvent> {
        std::mem::take(&mut self.events.lock().unwrap())
    }

    /// Runs a step of the log worker, and the work that it leaves to other threads.
    pub(super) fn log(&mut self, mut inputs: Vec<LogInput>) {
        loop {
            let tasks = self.workers.log.step(inputs);
            inputs = self.run(tasks);
            if inputs.is_empty() {
                return;
            }
        }
    }

    /// Runs work that the log worker has left to other threads. Returns the results for the log worker.
    pub(super) fn run(&mut self, tasks: Vec<BackgroundTask>) -> Vec<LogInput> {
        let mut results = Vec::new();
        for task in tasks {
            match task {
                BackgroundTask::Checkpoint => {}
                BackgroundTask::Install(installation) => {
                    results.extend(self.workers.maintenance.step(vec![installation]));
                }
                BackgroundTask::Read(read) => read.run(self.shared()),
                BackgroundTask::Upkeep(pending) => results.push(LogInput::UpkeepDone(pending.run())),
            }
        }
        results
    }

    pub(super) fn change(&mut self, key: ReplicaKey, change: LogChange) -> LogInput {
        self.op_last += 1;
        LogInput::Change { key, op: LogChangeId(self.op_last), change }
    }

    pub(super) fn change_now(&mut self, key: ReplicaKey, change: LogChange) {
        let input = self.change(key, change);
        self.log(vec![input]);
    }

    pub(crate) fn create(&mut self, key: ReplicaKey) {
        self.change_now(key, LogChange::Create);
    }

    pub(crate) fn append(&mut self, key: ReplicaKey, first: u64, records: &[Record]) {
        self.change_now(key, LogChange::Append { first, records: records.to_vec() });
    }

    pub(super) fn state(&mut self, input: StateInput) {
        let worker = &mut self.workers.states[worker_of(input.key(), STATE_THREADS_MIN)];
        worker.step(vec![input]);
        while worker.has_work() {
            worker.step(Vec::new());
        }
    }

    pub(crate) fn apply(&mut self, key: ReplicaKey, first: u64, records: &[Record]) {
        self.state(StateInput::Apply(Batch::new(key, first, records.to_vec())));
    }

    pub(super) fn evaluate(&mut self, key: ReplicaKey, query: &'static str, now_ms: u64) -> Option<Bytes> {
        let (awaited, time) = (Arc::default(), LogTime(now_ms));
        let is_awaited = Arc::downgrade(&awaited);
        let asked = QueuedQuery { key, read: ReadId(1), query: query.into(), time, is_awaited };
        self.workers.query_worker.step(&asked);
        match self.events().pop() {
            Some(StorageEvent::QueryDone { result, .. }) => result.ok().map(|result| result.response),
            other => panic!("expected the response to a query, got {other:?}"),
        }
    }

    pub(crate) fn maintain(&mut self) {
        let reported = self.workers.maintenance.step(Vec::new());
        self.log(reported);
    }

    pub(super) fn fetch(&mut self, key: ReplicaKey, range: std::ops::Range<u64>) -> Vec<Record> {
        self.log(vec![LogInput::Fetch { key, token: FetchToken::Apply, range, bytes_max: 1 << 20 }]);
        match self.events().pop() {
            Some(StorageEvent::Fetched { records, .. }) => records,
            other => panic!("expected records, got {other:?}"),
        }
    }

    pub(super) fn digest(&self, key: ReplicaKey) -> Option<Digest> {
        self.shared().store.digest(state_of(key)).expect("the state is readable")
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.workers.shared
    }

    /// Receives a snapshot of a replica of another node, and returns its end. The snapshot is not installed
    /// yet.
    pub(super) fn receive(&self, key: ReplicaKey, from: (&Node, ReplicaKey)) -> u64 {
        let (node, of) = from;
        let (end, mut reader) =
            node.workers.snapshots.open_snapshot(of).unwrap().expect("the replica has a state");
        let mut receiver = self.workers.snapshots.begin_install(key).unwrap();
        while let Some(entries) = reader.next_chunk(100).unwrap() {
            receiver.push(&entries).unwrap();
        }
        assert!(receiver.ready(reader.digest()));
        end
    }
}

pub(crate) fn header(key: ReplicaKey, history: &[Record]) -> SnapshotHeader {
    SnapshotHeader {
        partition: key.partition,
        epoch: Epoch(9),
        uid: key.uid,
        incarnation: Incarnation(1),
        end: history.len() as u64,
        epochs: epochs(history),
        time_last: history.last().map_or(LogTime(0), |record| record.time),
    }
}

pub(super) fn epochs(history: &[Record]) -> EpochIndex {
    (0..).zip(history).map(|(offset, record)| (record.epoch, offset)).collect()
}

/// Returns a node with states in memory and one replica, to which these records were applied in one batch.
pub(super) fn twin_of(key: ReplicaKey, history: &[Record]) -> Node {
    let options = Options { state: StateOptions::Memory, ..options() };
    let mut node = Node::of(open_with(&SimDisk::new(), &options).unwrap().storage);
    node.create(key);
    node.apply(key, 0, history);
    node
}

#[test]
fn a_record_is_applied_once_and_queries_see_it() {
    let mut node = Node::new();
    let records = [record(1, 5, Operation::NoOp), record(1, 7, set("a=1")), record(1, 7, set("a=2"))];
    node.create(key(1));
    node.append(key(1), 0, &records);
    let durable = node.events();
    assert_matches!(&durable[..], [StorageEvent::Durable(first), StorageEvent::Durable(second)]
        if first[..] == [(key(1), LogChangeId(1))] && second[..] == [(key(1), LogChangeId(2))],
        "{durable:?}");
    node.apply(key(1), 0, &records);
    let results: [(u64, ApplyResult); 3] =
        [(0, Ok((Bytes::new(), false))), (1, Ok((Bytes::new(), false))), (2, Ok((Bytes::from("1"), false)))];
    let emitted = [(1, Bytes::from("a=1")), (2, Bytes::from("a=2"))];
    let applied = node.events();
    assert_matches!(&applied[..], [StorageEvent::Applied { end: 3, results: given, events, .. }]
        if given[..] == results && events[..] == emitted,
        "{applied:?}");
    node.apply(key(1), 0, &records);
    assert!(node.events().is_empty(), "applied records are not applied again");
    assert_eq!(node.evaluate(key(1), "a", 6).unwrap(), "2 at 7 by 3");
    assert_eq!(node.evaluate(key(1), "a", 8).unwrap(), "2 at 8 by 3");
    assert_eq!(node.fetch(key(1), 1..3), records[1..]);
    assert_eq!(node.fetch(key(1), 1..4), []);
}

#[test]
fn waiting_changes_share_one_sync() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    let inputs: Vec<_> = (0..4).map(|uid| node.change(key(uid), LogChange::Create)).collect();
    node.log(inputs);
    let durable = node.events();
    assert_matches!(&durable[..], [StorageEvent::Durable(ops)] if ops.len() == 4, "{durable:?}");
}

#[test]
fn states_in_memory_are_missing_after_a_restart() {
    let disk = SimDisk::new();
    let options = Options { state: StateOptions::Memory, ..options() };
    let mut node = Node::of(open_with(&disk, &options).unwrap().storage);
    node.create(key(1));
    node.append(key(1), 0, &[record(1, 1, set("a=1"))]);
    drop(node);
    let opened = open_with(&disk, &options).unwrap();
    assert_eq!(opened.recovered, [(key(1), RecoveredReplica::missing())].into());
}

#[test]
fn storage_can_be_opened_only_once_at_a_time() {
    let disk = SimDisk::new();
    let (node, _) = Node::open(&disk);
    assert_matches!(open(&disk), Err(OpenError::Lock(_)));
    drop(node);
    assert!(open(&disk).is_ok());
}

#[test]
fn storage_with_a_missing_part_does_not_open() {
    let made = SimDisk::new();
    drop(Node::open(&made));
    let path = Path::new(DIR).join("identity");
    let identity = read_checked(&made, &path).unwrap().unwrap();
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    write_checked(&disk, &path, &identity).unwrap();
    assert_matches!(open(&disk), Err(OpenError::Missing { path }) if path.ends_with("log"));
}

#[test]
fn storage_whose_identity_names_no_owner_opens() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    write_checked(&disk, &Path::new(DIR).join("identity"), &codec::versioned(&(u128::MAX, false))).unwrap();
    assert_matches!(open(&disk), Ok(_));
}

fn placed(uids: &[u64]) -> Options {
    let placed = uids.iter().map(|uid| (key(*uid).partition, key(*uid).uid)).collect();
    Options { placed, ..options() }
}

/// If the replicas started empty, the cluster would still take them for complete members of the in-sync set.
#[test]
fn replicas_that_were_lost_with_the_storage_are_damaged_until_they_are_removed() {
    let disk = SimDisk::new();
    let damaged = |disk: &SimDisk| {
        let recovered = open_with(disk, &placed(&[1, 2])).unwrap().recovered;
        assert!(recovered.values().all(RecoveredReplica::is_damaged));
        recovered.into_keys().collect::<Vec<_>>()
    };
    assert_eq!(damaged(&disk), [key(1), key(2)]);
    disk.crash_clean();
    assert_eq!(damaged(&disk), [key(1), key(2)], "the damage is reported at every start");
    let mut node = Node::of(open_with(&disk, &placed(&[1, 2])).unwrap().storage);
    node.log(vec![LogInput::Remove { key: key(1) }]);
    node.create(key(3));
    drop(node);
    let recovered = open_with(&disk, &placed(&[1, 2])).unwrap().recovered;
    let found: Vec<_> = recovered.iter().map(|(key, recovered)| (*key, recovered.is_damaged())).collect();
    assert_eq!(found, [(key(2), true), (key(3), false)], "a replica that was never created is not lost");
}

/// A node notes its replicas before it creates them, so a missing replica is not necessarily lost.
#[test]
fn a_replica_that_was_placed_but_never_created_starts_empty() {
    let disk = SimDisk::new();
    drop(open(&disk).unwrap());
    assert_eq!(open_with(&disk, &placed(&[1])).unwrap().recovered, BTreeMap::new());
}

#[test]
fn a_crash_at_any_write_does_not_hide_the_loss_of_the_storage() {
    for count in 0.. {
        let disk = SimDisk::new();
        disk.stop_after(count);
        let is_open = open_with(&disk, &placed(&[1, 2])).is_ok();
        disk.crash(count);
        let recovered = open_with(&disk, &placed(&[1, 2])).unwrap().recovered;
        let damaged = recovered.values().filter(|recovered| recovered.is_damaged()).count();
        assert_eq!(damaged, 2, "write {count}");
        if is_open {
            break;
        }
    }
}

#[test]
fn a_state_without_a_log_is_dropped() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    node.create(key(1));
    node.append(key(1), 0, &[record(1, 1, set("a=1"))]);
    node.apply(key(1), 0, &[record(1, 1, set("a=1"))]);
    node.log(vec![LogInput::Remove { key: key(1) }]);
    drop(node);
    let (node, recovered) = Node::open(&disk);
    assert_eq!((recovered.len(), node.digest(key(1))), (0, None));
}

#[test]
fn a_commit_is_noted_with_the_next_checkpoint_and_never_beyond_the_log() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    let commits = |disk: &SimDisk| {
        disk.crash_clean();
        Node::open(disk).1.values().map(|recovered| recovered.commit).collect::<Vec<_>>()
    };
    for uid in [1, 2] {
        node.create(key(uid));
        node.append(key(uid), 0, &vec![record(1, 1, Operation::NoOp); 3]);
    }
    node.log(vec![
        LogInput::NoteCommit { key: key(1), commit: 2 },
        LogInput::NoteCommit { key: key(2), commit: 9 },
    ]);
    assert_eq!(commits(&disk.fork()), [0, 0]);
    node.maintain();
    assert_eq!(commits(&disk), [2, 3]);
}

#[test]
fn the_log_below_a_checkpoint_is_released() {
    let mut node = Node::new();
    let records: Vec<_> = (0..5).map(|time| record(1, time, set("a=1"))).collect();
    node.create(key(1));
    node.append(key(1), 0, &records);
    node.apply(key(1), 0, &records[..4]);
    node.events();
    node.maintain();
    let released = node.events();
    assert_matches!(released[..], [StorageEvent::Released { start: 2, .. }], "{released:?}");
    assert_eq!(node.fetch(key(1), 1..5), []);
    assert_eq!(node.fetch(key(1), 2..5), records[2..]);
}

/// Returns a node that has only its log on the disk, and that would keep all records of these tests.
fn node_that_keeps_all(disk: &SimDisk) -> Node {
    let options = Options { state: StateOptions::Memory, ..options() };
    let mut node = Node::of(open_with(disk, &options).unwrap().storage);
    node.workers.log.records_kept = 1_000;
    node
}

/// Writes and applies records of this size, with a checkpoint after each. Returns where the logs of the
/// replicas start, if they released any records.
fn write_on(node: &mut Node, key: ReplicaKey, count: u64, bytes: usize) -> BTreeMap<ReplicaKey, u64> {
    let records = [record(1, 1, set([b"a=", &vec![0; bytes][..]].concat()))];
    let mut starts = BTreeMap::new();
    for first in 0..count {
        node.append(key, first, &records);
        node.apply(key, first, &records);
        node.maintain();
        for event in node.events() {
            match event {
                StorageEvent::Released { key, start } => drop(starts.insert(key, start)),
                StorageEvent::Failed(error) => panic!("{key:?} at {first}: {error:?}"),
                _ => {}
            }
        }
    }
    starts
}

/// Without a limit, the kept records would exceed the maximum size of the log.
#[test]
fn records_that_are_kept_below_checkpoints_never_fill_the_log() {
    let mut node = node_that_keeps_all(&SimDisk::new());
    let mut starts = BTreeMap::new();
    for uid in 0..12 {
        node.create(key(uid));
        starts.extend(write_on(&mut node, key(uid), 100, 8 << 10));
    }
    let quiet: Vec<_> = (0..11).filter(|uid| !starts.contains_key(&key(*uid))).collect();
    assert!(quiet.is_empty(), "{quiet:?} released nothing: {starts:?}");
}

#[test]
fn the_log_after_a_snapshot_that_is_sent_is_kept_while_there_is_room() {
    let mut node = Node::new();
    let records: Vec<_> = (0..5).map(|time| record(1, time, set("a=1"))).collect();
    node.create(key(1));
    node.append(key(1), 0, &records);
    node.apply(key(1), 0, &records);
    let released = |node: &mut Node| {
        node.events();
        node.maintain();
        match node.events()[..] {
            [StorageEvent::Released { start, .. }] => Some(start),
            _ => None,
        }
    };
    let tail = node.workers.snapshots.keep_tail(key(1));
    assert_eq!(released(&mut node), None);
    tail.begin_at(1);
    assert_eq!(released(&mut node), Some(1));
    drop(tail);
    assert_eq!(released(&mut node), Some(3), "nothing was written since");

    let mut node = node_that_keeps_all(&SimDisk::new());
    node.create(key(1));
    let _tail = node.workers.snapshots.keep_tail(key(1));
    assert!(write_on(&mut node, key(1), 1_000, 8 << 10).contains_key(&key(1)));
}

#[test]
fn a_full_log_evicts_only_the_tail_of_the_busiest_partition() {
    let mut node = node_that_keeps_all(&SimDisk::new());
    let (busy, quiet) = (key(1), key(2));
    node.create(busy);
    node.create(quiet);
    let tails = [busy, quiet].map(|key| node.workers.snapshots.keep_tail(key));
    for first in 0..800 {
        for (key, bytes) in [(busy, 3_000), (quiet, 500)] {
            let records = [record(1, 1, set([b"a=", &vec![0; bytes][..]].concat()))];
            node.append(key, first, &records);
            node.apply(key, first, &records);
        }
        for tail in &tails {
            tail.begin_at(1);
        }
        node.maintain();
        node.events();
    }
    assert_eq!(node.fetch(quiet, 1..2).len(), 1);
    assert_eq!(node.fetch(busy, 700..701), [], "an evicted tail doesn't grow again");
}

#[test]
fn records_below_checkpoints_are_released_when_the_disk_is_full() {
    let disk = SimDisk::new();
    let mut node = node_that_keeps_all(&disk);
    node.create(key(1));
    disk.set_capacity_bytes(Some(20 * (16 << 10)));
    let starts = write_on(&mut node, key(1), 900, 1 << 10);
    assert!(starts.contains_key(&key(1)));
}

#[test]
fn only_changes_of_the_same_replica_wait_for_an_installation() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    let history: Vec<_> = (0..3).map(|time| record(1, time, set("a=1"))).collect();
    let twin = twin_of(key(9), &history);
    node.create(key(1));
    node.create(key(2));
    let end = node.receive(key(1), (&twin, key(9)));
    node.events();
    let append = |first| LogChange::Append { first, records: vec![record(1, 9, set("a=2"))] };
    let changes =
        [(key(1), LogChange::Install(header(key(1), &history))), (key(1), append(end)), (key(2), append(0))];
    let inputs = changes.map(|(key, change)| node.change(key, change));
    let mut tasks = node.workers.log.step(inputs.into());
    let durable = |node: &Node| match &node.events()[..] {
        [StorageEvent::Durable(changes)] => changes.iter().map(|(key, _)| *key).collect(),
        other => panic!("expected durable changes, got {other:?}"),
    };
    let ops: Vec<_> = durable(&node);
    assert_eq!(ops, [key(2)]);
    tasks.retain(|task| matches!(task, BackgroundTask::Install(_)));
    let Some(BackgroundTask::Install(installation)) = tasks.pop() else { panic!("expected an installation") };
    let reported = node.workers.maintenance.step(vec![installation]);
    node.log(reported);
    assert_eq!(durable(&node), [key(1), key(1)]);
    assert_eq!(node.fetch(key(1), end..end + 1), [record(1, 9, set("a=2"))]);
}

#[test]
fn a_replica_that_is_removed_during_an_installation_stays_removed() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    let history: Vec<_> = (0..3).map(|time| record(1, time, set("a=1"))).collect();
    let twin = twin_of(key(9), &history);
    node.create(key(1));
    node.receive(key(1), (&twin, key(9)));
    let install = node.change(key(1), LogChange::Install(header(key(1), &history)));
    let tasks = node.workers.log.step(vec![install]);
    let install = tasks.into_iter().find_map(|task| match task {
        BackgroundTask::Install(installation) => Some(installation),
        _ => None,
    });
    node.events();
    node.log(vec![LogInput::Remove { key: key(1) }]);
    let reported = node.workers.maintenance.step(install.into_iter().collect());
    node.log(reported);
    node.state(StateInput::Remove { key: key(1) });
    assert!(node.events().is_empty(), "a removed replica cannot be damaged");
    drop(node);
    let (node, recovered) = Node::open(&disk);
    assert_eq!((recovered.len(), node.digest(key(1))), (0, None));
}

#[test]
fn a_replica_that_is_removed_before_its_installation_begins_is_not_damaged() {
    let (mut node, _) = Node::open(&SimDisk::new());
    let history = [record(1, 0, set("a=1"))];
    node.create(key(1));
    node.receive(key(1), (&twin_of(key(9), &history), key(9)));
    let install = node.change(key(1), LogChange::Install(header(key(1), &history)));
    node.events();
    node.state(StateInput::Remove { key: key(1) });
    node.log(vec![install, LogInput::Remove { key: key(1) }]);
    assert!(node.events().is_empty());
}

#[test]
fn a_failed_sync_stops_everything_and_is_reported_once() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    node.create(key(1));
    node.events();
    disk.fail(clusterkit_storage::disk::Operation::Sync, 0);
    node.append(key(1), 0, &[record(1, 1, set("a=1"))]);
    let failed = node.events();
    let is_of_log = |error: &StorageError| matches!(error, StorageError::Log(_));
    assert_matches!(&failed[..], [StorageEvent::Failed(error)] if is_of_log(error), "{failed:?}");
    node.append(key(1), 1, &[record(1, 1, set("a=1"))]);
    node.apply(key(1), 0, &[record(1, 1, set("a=1"))]);
    node.maintain();
    assert!(node.events().is_empty());
}
