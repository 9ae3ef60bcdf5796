//! Damage affects only the replicas whose data it hits.

use std::assert_matches;

use clusterkit_storage::shared_log::{SharedLog, StreamId};

use super::*;

fn damaged(events: &[StorageEvent]) -> Vec<ReplicaKey> {
    let keys = events.iter().filter_map(|event| match event {
        StorageEvent::Damaged { key } => Some(*key),
        _ => None,
    });
    keys.collect()
}

/// Returns a node with four replicas, two in each state file. Their states are larger than the cache.
fn node(disk: &SimDisk) -> Node {
    filled(disk, 100)
}

fn filled(disk: &SimDisk, count: u64) -> Node {
    let (mut node, _) = Node::open(disk);
    for uid in 0..4 {
        let records: Vec<_> = (0..count).map(|number| record(1, number, large(number))).collect();
        node.create(key(uid));
        node.append(key(uid), 0, &records);
        node.apply(key(uid), 0, &records);
    }
    node.maintain();
    node.events();
    node
}

fn large(number: u64) -> Operation {
    set([format!("{number}=").as_bytes(), &[b'x'; 3_000]].concat())
}

/// Damages all pages of a state file except the first few.
fn harm(disk: &SimDisk, file: &str) {
    let path = Path::new(DIR).join("state").join(file);
    let length = disk.open(&path, clusterkit_storage::disk::OpenMode::Read).unwrap().length().unwrap();
    (5..length / 4_096).for_each(|page| disk.flip_bit(&path, page * 4_096 + page % 4_000, 1).unwrap());
}

#[test]
fn a_damaged_state_file_takes_only_its_own_replicas_out_of_service() {
    let disk = SimDisk::new();
    drop(node(&disk));
    let (mut node, recovered) = Node::open(&disk);
    assert!(recovered.values().all(|recovered| !recovered.is_damaged()));
    harm(&disk, "001.pages");
    let mut found = Vec::new();
    for _ in 0..3 {
        node.maintain();
        found.extend(damaged(&node.events()));
    }
    assert_eq!(found, [key(1), key(3)], "each replica once");
    assert_eq!(node.evaluate(key(1), "", 0), None);
    assert!(node.evaluate(key(0), "", 0).is_some());
    // Other replicas can use the file again.
    node.create(key(5));
    node.append(key(5), 0, &[record(1, 1, set("a=1"))]);
    node.apply(key(5), 0, &[record(1, 1, set("a=1"))]);
    assert_eq!(node.evaluate(key(5), "a", 0).unwrap(), "1 at 1 by 1");
    drop(node);
    let (_, recovered) = Node::open(&disk);
    let still: Vec<_> =
        recovered.iter().filter(|(_, recovered)| recovered.is_damaged()).map(|(key, _)| *key).collect();
    assert_eq!(still, [key(1), key(3)], "still damaged after a restart");
}

/// The repair replaces the whole file, so a replica that isn't marked would continue with an empty state.
#[test]
fn one_damaged_page_takes_all_replicas_of_its_file_out_of_service() {
    let disk = SimDisk::new();
    drop(node(&disk));
    let (node, _) = Node::open(&disk);
    let path = Path::new(DIR).join("state").join("001.pages");
    (20..150).for_each(|page| disk.flip_bit(&path, page * 4_096 + 100, 1).unwrap());
    // One unit at a time: nothing has read the damaged page when the scrub reports it.
    let mut scrubbed = std::iter::repeat_with(|| node.shared().store.scrub(1).unwrap());
    let damage = scrubbed.find_map(|mut scrubbed| scrubbed.damages.pop()).unwrap();
    node.shared().note_damage(damage);
    assert_eq!(damaged(&node.events()), [key(1), key(3)]);
}

#[test]
fn a_file_that_is_damaged_at_the_start_is_set_aside() {
    let disk = SimDisk::new();
    drop(node(&disk));
    disk.remove(&Path::new(DIR).join("state").join("000.pages")).unwrap();
    let (mut node, recovered) = Node::open(&disk);
    let hit: Vec<_> =
        recovered.iter().filter(|(_, recovered)| recovered.is_damaged()).map(|(key, _)| *key).collect();
    assert_eq!(hit, [key(0), key(2)]);
    assert_eq!(node.evaluate(key(0), "", 0), None);
    assert!(node.evaluate(key(1), "", 0).is_some());
}

#[test]
fn a_damaged_record_is_not_served() {
    let disk = SimDisk::new();
    // Few enough records for the log to keep them below a checkpoint.
    let mut node = filled(&disk, 20);
    let segment = Path::new(DIR).join("log");
    let names = disk.list(&segment).unwrap();
    let segments = names.iter().filter(|name| !["format", "mark"].contains(&name.to_str().unwrap()));
    for name in segments {
        (0..16 << 10).step_by(64).for_each(|byte| disk.flip_bit(&segment.join(name), byte, 0).unwrap());
    }
    node.log(vec![LogInput::Fetch {
        key: key(2),
        token: FetchToken::Apply,
        range: 18..20,
        bytes_max: 9_999,
    }]);
    let events = node.events();
    assert_matches!(&events[..], [StorageEvent::Damaged { .. }, StorageEvent::Fetched { records, .. }]
        if records.is_empty(),
        "{events:?}");
    assert_eq!(damaged(&events), [key(2)]);
    assert_eq!(node.evaluate(key(2), "", 0), None);
}

#[test]
fn an_incomplete_snapshot_leaves_the_replica_damaged() {
    let mut node = Node::new();
    node.create(key(2));
    let history: Vec<_> = (0..3).map(|time| record(1, time, set("a=1"))).collect();
    let twin = twin_of(key(1), &history);
    let (_, mut reader) = twin.workers.snapshots.open_snapshot(key(1)).unwrap().unwrap();
    let mut receiver = node.workers.snapshots.begin_install(key(2)).unwrap();
    receiver.push(&reader.next_chunk(1).unwrap().unwrap()).unwrap();
    assert!(receiver.ready(reader.digest()));
    node.events();
    node.change_now(key(2), LogChange::Install(header(key(2), &history)));
    let events = node.events();
    assert_matches!(events[..], [StorageEvent::Damaged { .. }], "{events:?}");
}

#[test]
fn a_replica_that_is_created_again_with_the_same_uid_is_damaged() {
    let mut node = Node::new();
    node.create(key(1));
    node.events();
    node.create(key(1));
    let events = node.events();
    assert_matches!(events[..], [StorageEvent::Damaged { .. }], "{events:?}");
}

/// Otherwise the damage would only be noticed when the replica is placed here again.
#[test]
fn the_notes_of_the_node_identify_a_replica_whose_own_note_is_unreadable() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    node.create(key(1));
    drop(node);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (mut log, _) = SharedLog::open(shared, &Path::new(DIR).join("log"), &options().log).unwrap();
    log.set_note(StreamId(1), b"rubbish").unwrap();
    log.close().unwrap();
    let opened = open_with(&disk, &placed(&[1])).unwrap();
    assert!(opened.recovered[&key(1)].is_damaged() && opened.unnamed.is_empty());
    let mut node = Node::of(opened.storage);
    assert_eq!(node.evaluate(key(1), "", 0), None);
    drop(node);
    assert_eq!(open(&disk).unwrap().unnamed, [key(1).uid].into(), "the partition of the replica is unknown");
    let mut node = Node::of(open_with(&disk, &placed(&[1])).unwrap().storage);
    node.log(vec![LogInput::Remove { key: key(1) }]);
    drop(node);
    assert!(open(&disk).unwrap().unnamed.is_empty(), "the damaged replica was removed");
}

#[test]
fn an_emptied_log_directory_does_not_delete_the_states() {
    let disk = SimDisk::new();
    drop(filled(&disk, 1));
    let log = Path::new(DIR).join("log");
    disk.list(&log).unwrap().iter().for_each(|name| disk.remove(&log.join(name)).unwrap());
    assert_matches!(open(&disk), Err(OpenError::Missing { .. }));
}

/// The error may be transient, and this node may have the only copy.
#[test]
fn a_failed_read_stops_the_storage_and_discards_nothing() {
    let read_state = |node: &mut Node| drop(node.evaluate(key(1), "50", 0));
    let read_log = |node: &mut Node| {
        node.log(vec![LogInput::Fetch {
            key: key(1),
            token: FetchToken::Apply,
            range: 99..100,
            bytes_max: 1,
        }]);
    };
    for read in [read_state, read_log] {
        let disk = SimDisk::new();
        drop(node(&disk));
        let (mut node, _) = Node::open(&disk);
        disk.fail(clusterkit_storage::disk::Operation::Read, 0);
        read(&mut node);
        node.maintain();
        assert_eq!((node.shared().has_failed(), node.shared().is_damaged(key(1))), (true, false));
        drop(node);
        assert!(Node::open(&disk).1.values().all(|found| !found.is_damaged() && found.applied == 100));
    }
}

#[test]
fn a_failed_read_at_the_start_discards_nothing() {
    let made = SimDisk::new();
    filled(&made, 2).append(key(1), 2, &[record(1, 2, large(2))]);
    for before in 0.. {
        let disk = made.fork();
        disk.fail(clusterkit_storage::disk::Operation::Read, before);
        if let Ok(opened) = open(&disk) {
            assert!(opened.recovered.values().all(|found| !found.is_damaged()), "read {before}");
            if read_checked(&disk, &Path::new(DIR).join("identity")).is_err() {
                break;
            }
            Node::of(opened.storage).maintain();
        }
        let (_, recovered) = Node::open(&disk);
        let intact = recovered.values().filter(|found| !found.is_damaged() && found.applied == 2);
        assert_eq!(intact.count(), 4, "read {before}");
    }
}

/// A restart doesn't help if a sector is bad, or if the file system has found a wrong checksum.
#[test]
fn a_failed_read_names_the_procedure_for_an_unreadable_file() {
    let made = SimDisk::new();
    drop(node(&made));
    let mut messages = Vec::new();
    for before in 0.. {
        let disk = made.fork();
        disk.fail(clusterkit_storage::disk::Operation::Read, before);
        messages.extend(open(&disk).err().map(|error| error.to_string()));
        if disk.will_fail(clusterkit_storage::disk::Operation::Read) {
            break;
        }
    }
    assert!(!messages.is_empty());

    let (mut node, _) = Node::open(&made);
    made.fail(clusterkit_storage::disk::Operation::Read, 0);
    node.apply(key(1), 100, &[record(1, 100, set("50=1"))]);
    node.maintain();
    let events = node.events();
    let Some(StorageEvent::Failed(error)) = events.last() else { panic!("{events:?}") };
    messages.push(error.to_string());

    messages.retain(|message| !message.contains("An unreadable file"));
    assert_eq!(messages, [""; 0]);
}

#[test]
fn a_damaged_record_that_compaction_finds_marks_only_its_replica() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    node.create(key(1));
    node.create(key(2));
    node.append(key(1), 0, &[record(1, 1, set("a=needle"))]);
    damage_needle(&disk);
    // Each of these records needs a segment of its own, and keeps it, until there are enough for a compaction.
    let records = [record(1, 1, set([b"a=", &[0; 16 << 10][..]].concat()))];
    let found = (0..100).find_map(|first| {
        node.append(key(2), first, &records);
        node.maintain();
        Some(damaged(&node.events())).filter(|keys| !keys.is_empty())
    });
    assert_eq!(found, Some(vec![key(1)]));
    assert!(!node.shared().has_failed());
}

/// Flips a bit of the word `needle` in the first page of the log.
fn damage_needle(disk: &SimDisk) {
    let log = Path::new(DIR).join("log");
    let segment = log.join(disk.list(&log).unwrap().into_iter().min().unwrap());
    let mut bytes = [0; 4_096];
    disk.open(&segment, clusterkit_storage::disk::OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
    let at = bytes.windows(6).position(|found| found == b"needle").unwrap();
    disk.flip_bit(&segment, at as u64, 0).unwrap();
}

#[test]
fn a_damaged_record_is_harmless_if_the_state_has_the_whole_log() {
    for is_applied in [true, false] {
        let disk = SimDisk::new();
        let (mut node, _) = Node::open(&disk);
        let records = [record(1, 1, set("a=needle")), record(1, 2, set("b=2"))];
        node.create(key(1));
        node.append(key(1), 0, &records);
        node.apply(key(1), 0, &records[..=usize::from(is_applied)]);
        node.maintain();
        // A later entry proves that the records were synced.
        node.create(key(2));
        drop(node);
        damage_needle(&disk);
        for end in [2, 3] {
            let (mut node, recovered) = Node::open(&disk);
            let replica = &recovered[&key(1)];
            assert_eq!(replica.is_damaged(), !is_applied);
            if is_applied {
                assert_eq!((replica.log_start, replica.log_end), (2, end));
                assert!(node.evaluate(key(1), "a", 0).is_some());
                node.append(key(1), end, &[record(1, end + 1, set("c=3"))]);
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_the_log_is_reported_as_damage_and_keeps_the_state() {
    let made = SimDisk::new();
    let (mut node, _) = Node::open(&made);
    let records = [record(1, 1, set("a=1"))];
    node.create(key(1));
    node.append(key(1), 0, &records);
    node.apply(key(1), 0, &records);
    node.maintain();
    node.create(key(2));
    drop(node);
    let log = Path::new(DIR).join("log");
    let segment = log.join(made.list(&log).unwrap().into_iter().min().unwrap());
    let mut damaged_count = 0;
    for byte in (0..512).step_by(3) {
        let disk = made.fork();
        disk.flip_bit(&segment, byte, 0).unwrap();
        match open_with(&disk, &placed(&[1, 2])) {
            Ok(opened) => {
                damaged_count += usize::from(opened.recovered[&key(1)].is_damaged());
                let node = Node::of(opened.storage);
                let state = node.workers.snapshots.open_replaced(key(1), &mut header(key(3), &records));
                assert!(state.is_some(), "byte {byte}");
            }
            Err(error) => {
                assert!(matches!(error, OpenError::Log(_)) && error.is_damage(), "byte {byte}: {error}");
            }
        }
    }
    assert!(damaged_count > 0);
}

#[test]
fn a_damaged_note_after_an_installation_affects_only_its_replica() {
    let disk = SimDisk::new();
    let (mut node, _) = Node::open(&disk);
    let history = [record(1, 1, set("a=1"))];
    node.create(key(2));
    node.create(key(1));
    node.receive(key(1), (&twin_of(key(9), &history), key(9)));
    node.change_now(key(1), LogChange::Install(header(key(1), &history)));
    drop(node);
    let log = Path::new(DIR).join("log");
    let segment = log.join(disk.list(&log).unwrap().into_iter().min().unwrap());
    let mut bytes = [0; 4_096];
    disk.open(&segment, clusterkit_storage::disk::OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
    // The last entry is the note that ends the installation.
    disk.flip_bit(&segment, bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64, 0).unwrap();
    let (_, recovered) = Node::open(&disk);
    assert_eq!([1, 2].map(|uid| recovered[&key(uid)].is_damaged()), [true, false]);
}
