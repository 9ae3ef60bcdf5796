//! Full disks: changes without room wait, and deleted data frees disk space.

use std::assert_matches;

use super::*;

/// Free disk space below which states accept nothing, in bytes.
const HEADROOM_BYTES: u64 = 2 << 20;

fn small() -> Options {
    let state = state_store::Options {
        file_count: 2,
        cache_bytes: 512 << 10,
        headroom_bytes: HEADROOM_BYTES,
        ..state_store::Options::default()
    };
    Options { state: StateOptions::Disk(state), ..options() }
}

fn open_small(disk: &SimDisk) -> Node {
    Node::of(open_with(disk, &small()).unwrap().storage)
}

fn value(bytes: usize) -> Operation {
    set([b"a=", &vec![7; bytes][..]].concat())
}

/// Returns the changes that became durable, and whether the storage reported a change of the free space.
fn durable(node: &Node) -> (Vec<LogChangeId>, bool) {
    let (mut ops, mut is_told) = (Vec::new(), false);
    for event in node.events() {
        match event {
            StorageEvent::Durable(changes) => ops.extend(changes.into_iter().map(|(_, op)| op)),
            StorageEvent::SpaceChanged => is_told = true,
            StorageEvent::Released { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    (ops, is_told)
}

#[test]
fn changes_without_room_in_the_log_wait_in_order() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.create(key(1));
    node.create(key(2));
    assert_eq!(durable(&node), (vec![LogChangeId(1), LogChangeId(2)], false));
    leave(&disk, 0);
    for first in 0..6 {
        node.append(key(1), first, &[record(1, 1, value(10_000))]);
    }
    node.append(key(2), 0, &[record(1, 1, Operation::NoOp)]);
    let (before, is_told) = durable(&node);
    assert!(before.len() < 6 && is_told, "{before:?}");
    assert_eq!(node.shared().disk.space().level, SpaceLevel::Exhausted);
    assert_eq!(node.fetch(key(1), 0..1).len(), 1, "stored records can be read");
    disk.set_capacity_bytes(None);
    node.log(Vec::new());
    let (after, is_told) = durable(&node);
    assert_eq!([before, after].concat(), (3..=9).map(LogChangeId).collect::<Vec<_>>());
    assert!(is_told && node.shared().disk.space().level == SpaceLevel::Ample);
}

#[test]
fn a_replica_whose_log_waits_for_room_can_be_removed() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.create(key(1));
    leave(&disk, 0);
    for first in 0..6 {
        node.append(key(1), first, &[record(1, 1, value(10_000))]);
    }
    node.log(vec![LogInput::Remove { key: key(1) }]);
    node.state(StateInput::Remove { key: key(1) });
    assert!(node.events().iter().all(|event| !matches!(event, StorageEvent::Damaged { .. })));
    disk.set_capacity_bytes(None);
    node.create(key(2));
    assert_eq!(durable(&node).0.len(), 1, "no change of the removed replica is left");
}

#[test]
fn a_batch_without_room_waits_and_continues_after_its_last_part() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.create(key(1));
    // Two of these commands fill a part that is written to the state at once.
    let command = |time| set([format!("{time}=").as_bytes(), &vec![7; 9 << 20]].concat());
    let records: Vec<_> = (0..4).map(|time| record(1, time, command(time))).collect();
    leave(&disk, HEADROOM_BYTES + (40 << 20));
    node.events();
    node.apply(key(1), 0, &records);
    let reported = node.events();
    assert_matches!(reported[..], [StorageEvent::Applied { end: 2, .. }, StorageEvent::SpaceChanged]);
    assert_eq!(node.digest(key(1)).unwrap().applied_offset, 2, "the first part had room");
    assert!(node.evaluate(key(1), "a", 0).is_some(), "queries are answered");
    disk.set_capacity_bytes(None);
    node.workers.states[worker_of(key(1), STATE_THREADS_MIN)].step(Vec::new());
    let reported = node.events();
    assert_matches!(&reported[..], [StorageEvent::SpaceChanged, StorageEvent::Applied { first: 2, end: 4, results, events, .. }]
            | [StorageEvent::Applied { first: 2, end: 4, results, events, .. }, StorageEvent::SpaceChanged]
            if results.len() == 2 && events.len() == 2,
        "{reported:?}");
}

#[test]
fn a_checkpoint_waits_for_room_instead_of_stopping_the_storage() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.create(key(1));
    node.apply(key(1), 0, &[record(1, 1, value(100_000))]);
    leave(&disk, 0);
    node.events();
    node.maintain();
    assert!(node.events().iter().all(|event| matches!(event, StorageEvent::SpaceChanged)));
    disk.set_capacity_bytes(None);
    node.maintain();
    drop(node);
    disk.crash_clean();
    assert_eq!(open_small(&disk).digest(key(1)).unwrap().applied_offset, 1);
}

#[test]
fn storage_on_a_full_disk_opens_and_answers_queries() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.create(key(1));
    node.append(key(1), 0, &[record(1, 1, set("a=1"))]);
    node.apply(key(1), 0, &[record(1, 1, set("a=1"))]);
    node.maintain();
    drop(node);
    leave(&disk, 0);
    disk.crash_clean();
    let mut node = open_small(&disk);
    assert_eq!(node.evaluate(key(1), "a", 5).unwrap(), "1 at 5 by 1");
    node.append(key(1), 1, &[record(1, 1, set("a="))]);
    assert_eq!(durable(&node).0.len(), 1, "prepared segments have room for small changes");
}

#[test]
fn deleted_data_frees_disk_space() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.workers.log.records_kept = 1_000;
    node.create(key(1));
    node.maintain();
    let empty = used_bytes(&disk);
    let command =
        |number: u64, bytes: usize| set([format!("{number}=").as_bytes(), &vec![7; bytes]].concat());
    let mut offset = 0;
    for bytes in [12_000, 0] {
        for number in 0..400 {
            let records = [record(1, 1, command(number, bytes))];
            node.append(key(1), offset, &records);
            node.apply(key(1), offset, &records);
            offset += 1;
        }
        node.maintain();
        if bytes > 0 {
            assert!(used_bytes(&disk) - empty > 6 << 20);
        }
    }
    // Data that one step releases is freed by the next steps.
    (0..12).for_each(|_| node.maintain());
    let left = used_bytes(&disk) - empty;
    let (states, log) = (node.shared().store.disk_use(), *node.shared().log_metrics.size.lock());
    assert!(left < 2 << 20, "400 empty values take up {left} bytes: {states:?}, {log:?}");
}

#[test]
fn a_state_with_many_entries_is_compacted_once_disk_space_is_scarce() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.create(key(1));
    // 12 MB of the 20 MB stay.
    let sizes = (0..100).map(|name| (name, 200_000)).chain((0..40).map(|name| (name, 0)));
    for (offset, (name, bytes)) in (0..).zip(sizes) {
        node.apply(key(1), offset, &[record(1, 1, set(format!("{name}={}", "v".repeat(bytes))))]);
        if offset == 99 {
            node.maintain();
        }
    }
    node.maintain();
    let before = used_bytes(&disk);
    let mut freed_bytes = || {
        (0..8).for_each(|_| node.maintain());
        before.saturating_sub(used_bytes(&disk))
    };
    assert!(freed_bytes() < 1 << 20);
    leave(&disk, 2 * small().disk_reserve_bytes);
    assert!(freed_bytes() > 4 << 20);
}

#[test]
fn the_log_releases_records_when_there_is_no_room_for_a_checkpoint() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    node.workers.log.records_kept = 1_000;
    node.create(key(1));
    let records = vec![record(1, 1, value(1_000)); 20];
    node.append(key(1), 0, &records);
    node.apply(key(1), 0, &records[1..]);
    node.maintain();
    node.apply(key(1), 19, &records[..1]);
    leave(&disk, 0);
    node.events();
    node.maintain();
    assert!(node.events().iter().any(|event| matches!(event, StorageEvent::Released { .. })));
}

#[test]
fn a_change_does_not_overtake_waiting_ones_during_an_installation() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    let history = [record(1, 1, value(1))];
    node.create(key(1));
    node.create(key(2));
    let end = node.receive(key(1), (&twin_of(key(9), &history), key(9)));
    node.events();
    let append = |first, bytes| LogChange::Append { first, records: vec![record(1, 1, value(bytes))] };
    leave(&disk, 0);
    // These replicas use up the room for notes, so the installation has to wait.
    for uid in 10.. {
        node.create(key(uid));
        if durable(&node).0.is_empty() {
            break;
        }
        node.log(vec![LogInput::Remove { key: key(uid) }]);
    }
    node.change_now(key(1), LogChange::Install(header(key(1), &history)));
    (0..6).for_each(|first| node.change_now(key(2), append(first, 10_000)));
    node.change_now(key(1), append(end, 1));
    // The room grows until the installation begins. The changes after it still wait.
    let (mut installations, mut inputs) = (Vec::new(), Vec::new());
    for step in 0.. {
        assert!(step < 100, "the installation never began");
        leave(&disk, 20 << 10);
        let mut tasks = node.workers.log.step(inputs);
        installations.extend(tasks.extract_if(.., |task| matches!(task, BackgroundTask::Install(_))));
        inputs = node.run(tasks);
        if !installations.is_empty() {
            break;
        }
    }
    assert_eq!(node.shared().disk.space().level, SpaceLevel::Exhausted);
    disk.set_capacity_bytes(None);
    inputs.push(node.change(key(1), append(end + 1, 1)));
    node.log(inputs);
    let installed = node.run(installations);
    node.log(installed);
    assert_eq!(durable(&node).0.len(), 10);
    assert_eq!(node.fetch(key(1), end..end + 2).len(), 2);
}

#[test]
fn an_installation_replaces_the_appends_that_wait_for_room() {
    let disk = SimDisk::new();
    let mut node = open_small(&disk);
    let history = vec![record(1, 1, value(10_000)); 7];
    node.create(key(1));
    let end = node.receive(key(1), (&twin_of(key(9), &history), key(9)));
    leave(&disk, 0);
    (0..6).for_each(|first| node.append(key(1), first, &history[..1]));
    let install = node.change(key(1), LogChange::Install(header(key(1), &history)));
    let tasks = node.workers.log.step(vec![install]);
    assert!(tasks.iter().any(|task| matches!(task, BackgroundTask::Install(_))));
    disk.set_capacity_bytes(None);
    let installed = node.run(tasks);
    node.log(installed);
    assert_eq!(durable(&node).0.last(), Some(&LogChangeId(8)));
    node.append(key(1), end, &history[..1]);
    assert_eq!(node.fetch(key(1), end..end + 1).len(), 1);
}
