//! The workers in threads and in tasks.

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver as Events, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use clusterkit_storage::worker::IoMode;
use tokio::sync::watch;
use tokio::time;

use super::*;

/// A state machine that panics.
#[derive(Debug)]
struct Panics;

impl StateMachine for Panics {
    fn apply(&self, _: &Command<'_>, _: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        panic!("this state machine always panics")
    }

    fn query(&self, _: &QueryRequest<'_>, _: &View<'_>) -> Result<Bytes, StateError> {
        Ok(Bytes::new())
    }
}

/// Registers that answer the query `wait` only after the test has sent a signal.
#[derive(Debug)]
struct Slow(Mutex<Events<()>>);

impl Slow {
    fn new() -> (Self, SyncSender<()>) {
        let (go_on, wait) = sync_channel(1);
        (Self(Mutex::new(wait)), go_on)
    }
}

impl StateMachine for Slow {
    fn apply(&self, entry: &Command<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        Registers.apply(entry, state)
    }

    fn query(&self, query: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        if query.payload == "wait" {
            self.0.lock().unwrap().recv().unwrap();
        }
        Ok(state.get(b"a")?.unwrap_or_default())
    }
}

fn start(disk: &SimDisk, machine: impl StateMachine) -> (RunningStorage, Events<StorageEvent>) {
    start_in(disk, machine, &IoMode::Threads)
}

fn start_in(
    disk: &SimDisk,
    machine: impl StateMachine,
    io: &IoMode,
) -> (RunningStorage, Events<StorageEvent>) {
    let (sender, events) = sync_channel(1_000);
    let tell: EventSink = Arc::new(move |event| drop(sender.try_send(event)));
    let machine: Arc<dyn StateMachine> = Arc::new(machine);
    let workers = open(disk).unwrap().storage.workers(&machine, &sessions(), tell);
    (RunningStorage::start(workers, io).unwrap(), events)
}

fn next(events: &Events<StorageEvent>) -> StorageEvent {
    events.recv_timeout(Duration::from_secs(20)).expect("expected an event")
}

fn change(op: u64, change: LogChange) -> LogInput {
    LogInput::Change { key: key(1), op: LogChangeId(op), change }
}

#[test]
fn pushed_inputs_are_carried_out_and_survive_a_restart() {
    let disk = SimDisk::new();
    let records = vec![record(1, 1, set("a=1")), record(1, 2, set("a=2"))];
    let (running, events) = start(&disk, Registers);
    running.handles.log.push(change(1, LogChange::Create));
    assert_matches!(next(&events), StorageEvent::Durable(_));
    running.handles.log.push(change(2, LogChange::Append { first: 0, records: records.clone() }));
    assert_matches!(next(&events), StorageEvent::Durable(_));
    running.handles.states.push(StateInput::Apply(Batch::new(key(1), 0, records.clone())));
    assert_matches!(next(&events), StorageEvent::Applied { end: 2, .. });
    running.handles.log.push(LogInput::Fetch {
        key: key(1),
        token: FetchToken::Apply,
        range: 0..2,
        bytes_max: 999,
    });
    assert_matches!(next(&events), StorageEvent::Fetched { records: found, .. } if found == records);
    assert_eq!((running.handles.log.bytes(), running.handles.states.bytes()), (0, 0));
    drop(running);
    let recovered = open(&disk).unwrap().recovered;
    assert_eq!((recovered[&key(1)].log_end, recovered[&key(1)].is_damaged()), (2, false));
}

#[test]
fn a_long_batch_is_finished_without_further_inputs_even_during_a_stop() {
    let (running, events) = start(&SimDisk::new(), Registers);
    running.handles.states.push(turns::batch(1, turns::LONG, 1));
    drop(running);
    assert_matches!(events.try_iter().last(), Some(StorageEvent::Applied { end, .. }) if end == turns::LONG as u64);
}

/// A simulation uses tasks instead of threads, and determines how long a sync takes.
#[tokio::test(start_paused = true)]
async fn tasks_wait_for_the_simulated_duration_of_a_sync() {
    let disk = SimDisk::new();
    let sync_time = watch::Sender::new(Duration::from_millis(30));
    let (running, events) = start_in(&disk, Registers, &IoMode::Tasks { sync_time: sync_time.subscribe() });
    let closed = running.closed.clone();
    running.handles.log.push(change(1, LogChange::Create));
    time::sleep(Duration::from_millis(29)).await; // tidy: the clock is paused
    assert!(events.try_recv().is_err(), "the change is not durable yet");
    time::sleep(Duration::from_millis(2)).await; // tidy: the clock is paused
    assert_matches!(events.try_recv(), Ok(StorageEvent::Durable(_)));
    drop(running);
    closed.cancelled().await;
    assert_eq!(open(&disk).unwrap().recovered.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_panics_stops_everything() {
    let (running, events) = start_in(&SimDisk::new(), Panics, &IoMode::tasks());
    running.handles.states.push(StateInput::Apply(Batch::new(key(1), 0, vec![record(1, 1, set("a=1"))])));
    time::sleep(Duration::from_millis(1)).await; // tidy: the clock is paused
    assert!(is_panic(&events.try_recv().unwrap()));
}

/// Otherwise the next batch could be applied in memory, to a state that lacks the records of the failed batch.
#[test]
fn a_panic_discards_the_position_of_the_state() {
    let mut node = Node::with(open(&SimDisk::new()).unwrap().storage, Panics);
    node.create(key(1));
    catch_unwind(AssertUnwindSafe(|| node.apply(key(1), 0, &[record(1, 1, set("a=1"))]))).unwrap_err();
    assert!(node.shared().slot(key(1)).lock().is_none());
}

/// Otherwise another process could change files that are still being read.
#[test]
fn the_directory_is_locked_while_anything_in_it_is_open() {
    let disk = SimDisk::new();
    let (running, events) = start(&disk, Registers);
    running.handles.log.push(change(1, LogChange::Create));
    assert_matches!(next(&events), StorageEvent::Durable(_));
    running.handles.states.push(StateInput::Apply(Batch::new(key(1), 0, vec![record(1, 1, set("a=1"))])));
    assert_matches!(next(&events), StorageEvent::Applied { .. });
    let (snapshots, closed) = (running.handles.snapshots.clone(), running.closed.clone());
    drop(running);
    let reader = snapshots.open_snapshot(key(1)).unwrap().expect("the snapshot can still be opened");
    drop(snapshots);
    assert!(matches!(open(&disk), Err(OpenError::Lock(_))) && !closed.is_cancelled());
    drop(reader);
    assert!(closed.is_cancelled() && open(&disk).is_ok());
}

#[test]
fn a_slow_query_delays_no_commands_and_no_other_queries() {
    let (machine, go_on) = Slow::new();
    let (running, events) = start(&SimDisk::new(), machine);
    let awaited = Arc::new(());
    let ask_for = |number, query: &'static str, is_awaited| {
        let query = Bytes::from(query);
        running.handles.query_queue.push(QueuedQuery {
            key: key(1),
            read: ReadId(number),
            query,
            time: LogTime(0),
            is_awaited,
        });
    };
    let ask = |number, query| ask_for(number, query, Arc::downgrade(&awaited));
    let apply = |first, command: &'static str| {
        let records = vec![record(1, 1, set(command))];
        running.handles.states.push(StateInput::Apply(Batch::new(key(1), first, records)));
    };
    let evaluated = |expected: u64, value: &str| {
        let event = next(&events);
        let StorageEvent::QueryDone { read, result, .. } = event else {
            panic!("expected a response, got {event:?}")
        };
        assert_eq!((read, &result.unwrap().response[..]), (ReadId(expected), value.as_bytes()));
    };
    apply(0, "a=1");
    assert_matches!(next(&events), StorageEvent::Applied { end: 1, .. });
    ask(1, "wait");
    apply(1, "a=2");
    assert_matches!(next(&events), StorageEvent::Applied { end: 2, .. });
    ask(2, "now");
    evaluated(2, "2");
    go_on.send(()).unwrap();
    let event = next(&events);
    let StorageEvent::QueryDone { read: ReadId(1), result, .. } = event else { panic!("{event:?}") };
    assert!(["1", "2"].iter().any(|value| *value == result.as_ref().unwrap().response), "{result:?}");
    ask_for(3, "now", Weak::new());
    ask(4, "now");
    // No client waits for the third query.
    evaluated(4, "2");
}

#[test]
fn a_thread_that_panics_stops_everything() {
    let (running, events) = start(&SimDisk::new(), Panics);
    running.handles.states.push(StateInput::Apply(Batch::new(key(1), 0, vec![record(1, 1, set("a=1"))])));
    assert!(is_panic(&next(&events)));
}
