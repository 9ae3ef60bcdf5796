//! Damage to synced data is reported with the affected streams, and a wrong record is never returned.

use std::assert_matches;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_random::Random;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::{
    Disk, DiskError, DiskFile, DiskLock, LockError, OpenMode, Operation, RealDisk,
};
use clusterkit_storage::limits::{PAGE_BYTES, SECTOR_BYTES};
use clusterkit_storage::shared_log::{
    ChangeError, LogError, OpenError, Options, ReadError, Recovery, SharedLog, StreamId,
};

use crate::model::{DIR, Streams, contents, open, options, reopen};
use crate::support::{bytes, length};

const HEADER: u64 = 48;
/// Upper bound for the table at the start of each segment of a sample, with its header.
const TABLE_BYTES_MAX: u64 = 512;

/// A disk with a log, and the possible contents of the log if it isn't damaged.
struct Sample {
    disk: SimDisk,
    possible: Vec<Streams>,
}

fn payload(stream: u64, offset: u64) -> Bytes {
    Bytes::from(format!("record {offset} of stream {stream};").repeat(30))
}

fn append(log: &mut SharedLog, stream: u64, count: u64) {
    let start = log.stream(StreamId(stream)).unwrap().records.end;
    let payloads: Vec<Bytes> = (start..start + count).map(|offset| payload(stream, offset)).collect();
    log.append(StreamId(stream), start, &payloads).unwrap();
}

/// Creates a log with all kinds of entries: notes, removed streams, freed segments, moved and released
/// records.
fn build(disk: &SimDisk) -> SharedLog {
    let mut log = reopen(disk);
    (0..6).for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    for round in 0..40 {
        append(&mut log, round % 6, 3 + round % 4);
        if round % 5 == 4 {
            let records = log.stream(StreamId(round % 6)).unwrap().records;
            log.release(StreamId(round % 6), records.end - 3).unwrap();
            log.set_note(StreamId(3), format!("note {round}").as_bytes()).unwrap();
        }
        if round % 7 == 6 {
            let records = log.stream(StreamId(2)).unwrap().records;
            log.truncate(StreamId(2), records.end - records.end.min(2).min(records.end - records.start))
                .unwrap();
        }
        log.sync().unwrap();
    }
    log.remove(StreamId(5)).unwrap();
    log.compact(9_000).unwrap();
    log.sync().unwrap();
    log.prepare_next().unwrap();
    log
}

fn samples() -> [Sample; 3] {
    let sample = |end: fn(&SimDisk, SharedLog), unproved: bool| {
        let disk = SimDisk::new();
        let mut log = build(&disk);
        let before = contents(&log);
        append(&mut log, 1, 1);
        let middle = contents(&log);
        append(&mut log, 4, 1);
        log.sync().unwrap();
        let after = contents(&log);
        end(&disk, log);
        Sample { disk, possible: if unproved { vec![before, middle, after] } else { vec![after] } }
    };
    let close = |disk: &SimDisk, log: SharedLog| {
        log.close().unwrap();
        disk.crash_clean();
    };
    [sample(close, false), sample(|disk, _| disk.kill(), false), sample(|disk, _| disk.crash_clean(), true)]
}

fn files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.list(Path::new(DIR)).unwrap().iter().map(|name| Path::new(DIR).join(name)).collect()
}

/// Effect of damage to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Seen {
    Nothing,
    Streams,
    Refused,
}

impl Sample {
    /// Opens the log after damage. Either opening fails, or each stream is undamaged or reported.
    fn check(&self, context: &str, streams_max: usize, harm: impl FnOnce(&SimDisk)) -> Seen {
        let disk = self.disk.fork();
        harm(&disk);
        let operations = disk.operation_count();
        match open(&disk) {
            Ok((log, recovery)) => {
                self.check_streams(context, &log, &recovery);
                let hit = recovery.damage.as_ref().map_or(0, |damage| damage.streams.len());
                assert!(hit <= streams_max, "{context}: {hit} streams are reported");
                check_heals(&disk, log, context);
                if recovery.damage.is_some_and(|damage| !damage.streams.is_empty()) {
                    Seen::Streams
                } else {
                    Seen::Nothing
                }
            }
            Err(OpenError::Disk(error)) => panic!("{context}: {error}"),
            Err(_) => {
                // Opening always creates the directory, and the file `mark` if it is missing. Nothing else
                // may happen.
                assert!(
                    disk.operation_count() <= operations + 2,
                    "{context}: a failed opening changes nothing"
                );
                Seen::Refused
            }
        }
    }

    fn check_streams(&self, context: &str, log: &SharedLog, recovery: &Recovery) {
        let damaged: Vec<u64> =
            log.streams().iter().filter(|status| status.damaged).map(|status| status.stream.0).collect();
        let reported = recovery.damage.clone().unwrap_or_default().streams;
        assert_eq!(reported.iter().map(|stream| stream.0).collect::<Vec<_>>(), damaged, "{context}");
        let found = contents(log);
        let fits = |possible: &&Streams| {
            let mut expected = (*possible).clone();
            damaged.iter().for_each(|stream| assert!(expected.remove(stream).is_some() || *stream == 5));
            found == expected
        };
        assert!(self.possible.iter().any(|possible| fits(&possible)), "{context}: {damaged:?} {found:?}");
    }
}

/// Checks that the log works as usual once the damaged streams are removed, also after the next opening.
fn check_heals(disk: &SimDisk, mut log: SharedLog, context: &str) {
    for status in log.streams().into_iter().filter(|status| status.damaged) {
        let refused = log.append(status.stream, status.records.end, &[]);
        assert_matches!(refused, Err(ChangeError::Damaged { .. }), "{context}: {refused:?}");
        let refused = log.read(status.stream, status.records, 9);
        assert_matches!(refused, Err(ReadError::Damaged { .. }), "{context}: {refused:?}");
        log.remove(status.stream).unwrap();
    }
    log.create(StreamId(99), 7).unwrap();
    append(&mut log, 99, 60);
    log.compact(u64::MAX).unwrap();
    log.sync().unwrap();
    log.prepare_next().unwrap();
    let expected = contents(&log);
    drop(log);
    disk.crash_clean();
    let (log, recovery) = open(disk).unwrap_or_else(|error| panic!("{context}: {error:?}"));
    assert_eq!(contents(&log), expected, "{context}");
    assert_eq!(recovery.damage.unwrap_or_default().streams, [], "{context}");
}

#[test]
fn damage_at_random_places_is_reported_or_harmless() {
    let mut random = Random::new(77);
    let mut seen = std::collections::BTreeMap::<Seen, u32>::new();
    for (ending, sample) in samples().iter().enumerate() {
        let files = files(&sample.disk);
        for round in 0..200 {
            let path = &files[random.below(files.len() as u64) as usize];
            let length = length(&sample.disk, path);
            let (byte, kind) = (random.below(length), round % 4);
            let context = format!("ending {ending}, {}, byte {byte}, kind {kind}", path.display());
            // A flipped bit damages at most one entry, and so at most one stream, unless the entry is a table.
            let streams_max = if kind < 2 && byte >= TABLE_BYTES_MAX { 1 } else { usize::MAX };
            let outcome = sample.check(&context, streams_max, |disk| match kind {
                0 | 1 => disk.flip_bit(path, byte, byte as u32).unwrap(),
                2 => disk.lose_page(path, byte / PAGE_BYTES as u64).unwrap(),
                _ => disk.open(path, OpenMode::Write).unwrap().set_length(byte).unwrap(),
            });
            *seen.entry(outcome).or_default() += 1;
        }
    }
    assert!(seen.len() == 3 && seen.values().all(|count| *count > 20), "{seen:?}");
}

#[test]
fn many_flipped_bits_at_once_are_reported_or_harmless() {
    let mut random = Random::new(78);
    for (ending, sample) in samples().iter().enumerate() {
        let files = files(&sample.disk);
        for round in 0..40 {
            let context = format!("ending {ending}, round {round}");
            // The file `mark` stays intact: without it and the end of the log, nothing proves that the log
            // was longer.
            let segments: Vec<&PathBuf> = files.iter().filter(|path| path.extension().is_some()).collect();
            let mut place = || {
                let path = segments[random.below(segments.len() as u64) as usize].clone();
                let byte = random.below(length(&sample.disk, &path));
                (path, byte)
            };
            let harmed: Vec<(PathBuf, u64)> = (0..2 + round % 9).map(|_| place()).collect();
            sample.check(&context, usize::MAX, |disk| {
                harmed.iter().for_each(|(path, byte)| disk.flip_bit(path, *byte, *byte as u32).unwrap());
            });
        }
    }
}

#[test]
fn a_missing_file_is_reported() {
    for sample in samples() {
        let mut seen = Vec::new();
        for path in files(&sample.disk) {
            let context = format!("{} is missing", path.display());
            seen.push((sample.check(&context, usize::MAX, |disk| disk.remove(&path).unwrap()), path));
        }
        let unseen = seen.iter().filter(|(seen, _)| *seen == Seen::Nothing).map(|(_, path)| path);
        // Without the file `mark`, an undamaged log is still complete. Freed and prepared segments have no
        // data.
        let reported = seen.len() - unseen.count();
        assert!(reported > 4, "{seen:?}");
    }
}

/// Returns a closed log of six streams, in which each record can be found by its contents.
fn closed() -> (SimDisk, Streams) {
    let [sample, _, _] = samples();
    (sample.disk, sample.possible[0].clone())
}

/// Returns the location of a record's entry: the last place with its contents.
fn place(disk: &SimDisk, record: &Bytes) -> (PathBuf, u64) {
    let find = |path: PathBuf| {
        let bytes = bytes(disk, &path);
        let at = bytes.windows(record.len()).rposition(|window| window == record)?;
        Some((path, at as u64 - HEADER))
    };
    files(disk).into_iter().rev().find_map(find).expect("the record is on the disk")
}

fn active(disk: &SimDisk) -> PathBuf {
    let written = |path: &PathBuf| {
        path.extension().is_some_and(|suffix| suffix == "seg") && bytes(disk, path)[0..48] != [0; 48]
    };
    files(disk).into_iter().rfind(written).expect("a segment exists")
}

#[test]
fn a_shortened_segment_is_no_torn_tail_even_without_the_mark() {
    let (disk, streams) = closed();
    let (segment, last) = place(&disk, streams[&4].records.last().unwrap());
    assert_eq!(segment, active(&disk));
    disk.remove(&Path::new(DIR).join("mark")).unwrap();
    for length in [0, last, last + 1, last + HEADER, last + HEADER + 100] {
        let disk = disk.fork();
        disk.open(&segment, OpenMode::Write).unwrap().set_length(length).unwrap();
        assert_matches!(
            open(&disk).map(|(_, recovery)| recovery),
            Err(OpenError::Damaged { .. }),
            "{length}"
        );
    }
}

#[test]
fn a_damaged_payload_affects_only_its_stream() {
    let (disk, streams) = closed();
    for (id, stream) in &streams {
        for record in &stream.records {
            let disk = disk.fork();
            let (segment, position) = place(&disk, record);
            disk.flip_bit(&segment, position + HEADER + 3, 1).unwrap();
            let (log, recovery) = open(&disk).unwrap();
            let damage = recovery.damage.expect("damage is reported");
            assert_eq!(damage.streams, [StreamId(*id)]);
            assert_eq!((&damage.places[0].segment, damage.places[0].position), (&segment, position));
            let mut expected = streams.clone();
            expected.remove(id);
            assert_eq!(contents(&log), expected);
        }
    }
}

#[test]
fn a_damaged_header_in_a_sealed_segment_affects_only_its_stream() {
    let (disk, streams) = closed();
    let active = active(&disk);
    let mut count = 0;
    for (id, stream) in &streams {
        for record in &stream.records {
            let disk = disk.fork();
            let (segment, position) = place(&disk, record);
            if segment == active {
                continue;
            }
            count += 1;
            disk.flip_bit(&segment, position + 40, 1).unwrap();
            let (log, recovery) = open(&disk).unwrap();
            assert_eq!(recovery.damage.expect("damage is reported").streams, [StreamId(*id)]);
            let mut expected = streams.clone();
            expected.remove(id);
            assert_eq!(contents(&log), expected);
        }
    }
    assert!(count > 10, "{count}");
}

#[test]
fn opening_fails_if_the_stream_of_a_damaged_header_is_unknown() {
    let (disk, streams) = closed();
    let (segment, position) = place(&disk, streams[&1].records.last().unwrap());
    assert_eq!(segment, active(&disk));
    disk.flip_bit(&segment, position + 40, 1).unwrap();
    match open(&disk) {
        Err(OpenError::Damaged { segment: found, position: at, .. }) => {
            assert_eq!((found, at), (segment, position));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_next_entry_of_a_stream_identifies_a_damaged_header() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    for stream in [1, 2] {
        log.create(StreamId(stream), 0).unwrap();
    }
    for stream in [1, 2, 1, 2] {
        append(&mut log, stream, 1);
    }
    log.close().unwrap();
    let (segment, position) = place(&disk, &payload(2, 0));
    disk.flip_bit(&segment, position + 30, 1).unwrap();
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.expect("damage is reported").streams, [StreamId(2)]);
    assert_eq!(contents(&log)[&1].records, [payload(1, 0), payload(1, 1)]);
}

/// Appends records to stream 9 until `count` segments have entries.
fn fill_segments(log: &mut SharedLog, count: usize) {
    while log.segment_count() < count {
        append(log, 9, 1);
    }
}

#[test]
fn a_lost_truncation_is_reported_even_if_offsets_are_consecutive() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    log.create(StreamId(9), 0).unwrap();
    append(&mut log, 1, 2);
    log.truncate(StreamId(1), 1).unwrap();
    log.append(StreamId(1), 1, &[Bytes::from("another record")]).unwrap();
    append(&mut log, 1, 1);
    fill_segments(&mut log, 2);
    log.close().unwrap();
    let (segment, replaced) = place(&disk, &Bytes::from("another record"));
    // The entry of the truncation comes right before that record.
    for header in [replaced - HEADER, replaced] {
        disk.flip_bit(&segment, header + 24, 0).unwrap();
    }
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.expect("damage is reported").streams, [StreamId(1)]);
    assert!(!log.stream(StreamId(9)).unwrap().damaged);
}

#[test]
fn a_damaged_table_keeps_earlier_segments_from_being_freed() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    log.create(StreamId(9), 0).unwrap();
    append(&mut log, 1, 1);
    fill_segments(&mut log, 2);
    append(&mut log, 1, 1);
    log.sync().unwrap();
    let second = active(&disk);
    fill_segments(&mut log, 4);
    log.close().unwrap();
    disk.flip_bit(&second, HEADER + 9, 0).unwrap();

    let (mut log, recovery) = open(&disk).unwrap();
    let damage = recovery.damage.expect("damage is reported");
    assert_eq!((damage.streams.len(), &damage.places[0].segment, damage.places[0].position), (0, &second, 0));
    log.release(StreamId(1), 1).unwrap();
    let end = log.stream(StreamId(9)).unwrap().records.end;
    log.release(StreamId(9), end).unwrap();
    for _ in 0..3 {
        log.sync().unwrap();
        log.prepare_next().unwrap();
    }
    assert_eq!(log.segment_count(), 3, "the third segment is freed, the first is needed");
    drop(log);
    let (mut log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.expect("damage is reported").streams, []);
    assert_eq!(contents(&log)[&1].records, [payload(1, 1)]);
    // Compaction empties the segment with the damaged table first, and then both can be freed.
    log.compact(u64::MAX).unwrap();
    for _ in 0..4 {
        log.sync().unwrap();
        log.prepare_next().unwrap();
    }
    assert_eq!(log.segment_count(), 1);
    drop(log);
    assert_eq!(contents(&reopen(&disk))[&1].records, [payload(1, 1)]);
}

#[test]
fn damage_to_a_released_record_affects_no_stream() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    append(&mut log, 1, 4);
    log.release(StreamId(1), 2).unwrap();
    log.close().unwrap();
    let (segment, position) = place(&disk, &payload(1, 1));
    disk.flip_bit(&segment, position + HEADER, 1).unwrap();
    let (log, recovery) = open(&disk).unwrap();
    let damage = recovery.damage.expect("damage is reported");
    assert_eq!((damage.streams.len(), damage.places[0].position), (0, position));
    assert_eq!(contents(&log)[&1].records, [payload(1, 2), payload(1, 3)]);
}

#[test]
fn a_damaged_stream_refuses_changes_that_would_hide_the_damage() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    log.set_note(StreamId(1), &payload(1, 7)).unwrap();
    append(&mut log, 1, 1);
    log.close().unwrap();
    let (segment, position) = place(&disk, &payload(1, 7));
    disk.flip_bit(&segment, position + HEADER, 1).unwrap();
    let (mut log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.expect("damage is reported").streams, [StreamId(1)]);
    let refused =
        [log.set_note(StreamId(1), b"new"), log.truncate(StreamId(1), 0), log.release(StreamId(1), 1)];
    assert!(refused.iter().all(|refused| matches!(refused, Err(ChangeError::Damaged { .. }))), "{refused:?}");
    assert!(log.stream(StreamId(1)).unwrap().damaged);
    log.remove(StreamId(1)).unwrap();
    log.create(StreamId(1), 3).unwrap();
    log.close().unwrap();
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.unwrap_or_default().streams, []);
    assert_eq!(log.stream(StreamId(1)).unwrap().records, 3..3);
}

#[test]
fn reads_detect_damage_after_opening() {
    let (disk, streams) = closed();
    let log = reopen(&disk);
    let stream = &streams[&4];
    let (segment, position) = place(&disk, &stream.records[0]);
    for byte in position..position + HEADER + stream.records[0].len() as u64 {
        disk.flip_bit(&segment, byte, 5).unwrap();
        match log.read(StreamId(4), stream.start..stream.end(), u64::MAX) {
            Err(ReadError::Torn { offset, position: at, .. }) => {
                assert_eq!((offset, at), (stream.start, position));
            }
            other => panic!("byte {byte}: {other:?}"),
        }
        disk.flip_bit(&segment, byte, 5).unwrap();
    }
    assert_eq!(contents(&log), streams);
}

#[test]
fn swapped_records_are_not_returned() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    for stream in [1, 2] {
        log.create(StreamId(stream), 0).unwrap();
        append(&mut log, stream, 2);
    }
    log.sync().unwrap();
    let (segment, first) = place(&disk, &payload(1, 0));
    let (_, second) = place(&disk, &payload(2, 0));
    let file = disk.open(&segment, OpenMode::Write).unwrap();
    let mut entries = [vec![0; 48 + payload(1, 0).len()], vec![0; 48 + payload(1, 0).len()]];
    file.read_at(first, &mut entries[0]).unwrap();
    file.read_at(second, &mut entries[1]).unwrap();
    file.write_at(first, &entries[1]).unwrap();
    file.write_at(second, &entries[0]).unwrap();
    for stream in [1, 2] {
        let refused = log.read(StreamId(stream), 0..1, 9);
        assert_matches!(refused, Err(ReadError::Torn { offset: 0, .. }));
    }
    drop(log);
    match open(&disk) {
        Ok((log, _)) => assert!(log.streams().iter().all(|status| status.damaged)),
        Err(error) => assert_matches!(error, OpenError::Damaged { .. }),
    }
}

#[test]
fn a_torn_tail_is_cut_off_and_later_entries_do_not_come_back() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    append(&mut log, 1, 2);
    log.sync().unwrap();
    let lost: Vec<Bytes> = ["old one", "old two", "old three"].map(Bytes::from).to_vec();
    log.append(StreamId(1), 2, &lost).unwrap();
    // Written to the operating system, but not synced.
    disk.fail(Operation::Sync, 0);
    log.sync().unwrap_err();
    drop(log);
    disk.kill();
    let (segment, position) = place(&disk, &lost[1]);
    disk.flip_bit(&segment, position, 0).unwrap();
    let (mut log, recovery) = open(&disk).unwrap();
    let torn = recovery.torn.expect("the tail is torn");
    assert_eq!((torn.segment, torn.position, torn.bytes), (segment, position, 2 * HEADER + 7 + 9));
    assert_eq!(recovery.damage, None);
    assert_eq!(log.read(StreamId(1), 2..3, 9).unwrap(), [(2, lost[0].clone())]);
    log.append(StreamId(1), 3, &[Bytes::from("new two")]).unwrap();
    log.sync().unwrap();
    drop(log);
    disk.kill();
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!((recovery.torn, recovery.damage), (None, None));
    assert_eq!(log.stream(StreamId(1)).unwrap().records, 0..4);
    assert_eq!(log.read(StreamId(1), 3..4, 9).unwrap(), [(3, Bytes::from("new two"))]);
}

#[test]
fn a_torn_tail_does_not_come_back_after_a_start_was_killed_while_cutting_it() {
    let torn = SimDisk::new();
    let mut log = reopen(&torn);
    log.create(StreamId(1), 0).unwrap();
    append(&mut log, 1, 1);
    log.sync_with_mark().unwrap();
    let synced = payload(1, 0);
    let (segment, position) = place(&torn, &synced);
    let tail = position + HEADER + synced.len() as u64;
    // Record 1 fills its page, so that a crash can keep a new record 1 and the old record 2.
    let filler = |byte| Bytes::from(vec![byte; PAGE_BYTES - (tail + HEADER) as usize]);
    log.append(StreamId(1), 1, &[filler(1), Bytes::from("cut off")]).unwrap();
    // Both records reach the disk, but the first one is torn and the mark doesn't cover them.
    log.sync().unwrap();
    torn.crash_clean();
    torn.flip_bit(&segment, tail, 0).unwrap();

    let appended = [synced, filler(2)];
    for count in 0.. {
        let killed = torn.fork();
        killed.stop_after(count);
        if let Ok((_, recovery)) = open(&killed) {
            assert_eq!(recovery.torn.map(|torn| torn.position), Some(tail));
            break;
        }
        killed.kill();
        let mut log = reopen(&killed);
        log.append(StreamId(1), 1, &appended[1..]).unwrap();
        // The power fails after the write, during the sync.
        killed.stop_after(1);
        log.sync().unwrap_err();
        for seed in 0..50 {
            let disk = killed.fork();
            disk.crash(seed);
            let records = &contents(&reopen(&disk))[&1].records;
            assert!(appended.starts_with(records), "operation {count}, seed {seed}: {:?}", records.last());
        }
    }
}

fn overwrite(disk: &SimDisk, path: &Path, position: usize, bytes: &[u8]) {
    disk.open(path, OpenMode::Write).unwrap().write_at(position as u64, bytes).unwrap();
}

/// Writes `torn` to a tail that is cut off, and `later` after that. Then the disk loses all writes to the first segment
/// since the tail was torn. Returns the damaged streams.
fn damaged_after_lost_cut(torn: fn(&mut SharedLog), later: fn(&mut SharedLog)) -> Vec<StreamId> {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    [1, 9].into_iter().for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    append(&mut log, 1, 1);
    log.sync_with_mark().unwrap();
    append(&mut log, 9, 1);
    torn(&mut log);
    log.sync().unwrap();
    disk.crash_clean();
    let (segment, position) = place(&disk, &payload(9, 0));
    disk.flip_bit(&segment, position, 0).unwrap();
    let with_torn_tail = bytes(&disk, &segment);

    let mut log = reopen(&disk);
    later(&mut log);
    fill_segments(&mut log, 2);
    log.sync().unwrap();
    append(&mut log, 1, 1);
    log.close().unwrap();
    overwrite(&disk, &segment, 0, &with_torn_tail);
    open(&disk).unwrap().1.damage.expect("synced entries are lost").streams
}

#[test]
fn a_replaced_record_of_a_torn_tail_is_reported_if_the_disk_loses_the_cut() {
    let replace = |log: &mut SharedLog| {
        log.truncate(StreamId(1), 0).unwrap();
        log.append(StreamId(1), 0, &[Bytes::from("torn")]).unwrap();
    };
    assert_eq!(damaged_after_lost_cut(replace, |_| {}), [StreamId(1), StreamId(9)]);
}

#[test]
fn the_seal_of_a_torn_tail_is_not_taken_as_proof_of_freed_segments() {
    let append_and_seal = |log: &mut SharedLog| {
        log.append(StreamId(1), 1, &[Bytes::from("torn")]).unwrap();
        fill_segments(log, 2);
    };
    assert_eq!(damaged_after_lost_cut(append_and_seal, |log| append(log, 1, 1)), [StreamId(1), StreamId(9)]);
}

#[test]
fn a_restart_does_not_reuse_the_numbers_of_a_torn_tail() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    log.sync_with_mark().unwrap();
    append(&mut log, 1, 2);
    log.sync().unwrap();
    disk.crash_clean();
    let [(segment, first), (_, second)] = [0, 1].map(|offset| place(&disk, &payload(1, offset)));
    disk.flip_bit(&segment, first, 0).unwrap();
    let with_torn_tail = bytes(&disk, &segment);

    drop(reopen(&disk));
    let mut log = reopen(&disk);
    log.append(StreamId(1), 0, &[payload(2, 0)]).unwrap();
    log.sync().unwrap();
    disk.crash_clean();
    overwrite(&disk, &segment, second as usize, &with_torn_tail[second as usize..]);
    assert_eq!(contents(&reopen(&disk))[&1].records, [] as [Bytes; 0]);
}

#[test]
fn a_torn_tail_is_reported_if_it_comes_back_behind_a_table_that_was_written_again() {
    let (disk, mark) = (SimDisk::new(), Path::new(DIR).join("mark"));
    let mut log = reopen(&disk);
    // The table of this many streams is longer than a sector.
    (1..=20).for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    log.sync().unwrap();
    let early_mark = bytes(&disk, &mark);
    fill_segments(&mut log, 2);
    append(&mut log, 1, 1);
    fill_segments(&mut log, 3);
    log.close().unwrap();
    let (segment, _) = place(&disk, &payload(1, 0));
    overwrite(&disk, &mark, 0, &early_mark);
    overwrite(&disk, &segment, 0, &[0; SECTOR_BYTES]);
    let with_torn_tail = bytes(&disk, &segment);

    let mut log = reopen(&disk);
    log.append(StreamId(1), 0, &[Bytes::from("later")]).unwrap();
    fill_segments(&mut log, 3);
    log.close().unwrap();
    overwrite(&disk, &segment, SECTOR_BYTES, &with_torn_tail[SECTOR_BYTES..]);
    assert_eq!(open(&disk).unwrap().1.damage.unwrap().streams, [StreamId(1), StreamId(9)]);
}

#[test]
fn a_flipped_bit_in_a_skip_affects_no_stream() {
    for later_count in [0, 1] {
        let disk = SimDisk::new();
        let mut log = reopen(&disk);
        log.create(StreamId(1), 0).unwrap();
        append(&mut log, 1, 1);
        log.sync_with_mark().unwrap();
        append(&mut log, 1, 3);
        log.sync().unwrap();
        disk.crash_clean();
        // The skip takes the place of the first torn entry.
        let (segment, skip) = place(&disk, &payload(1, 1));
        disk.flip_bit(&segment, skip, 0).unwrap();
        let mut log = reopen(&disk);
        append(&mut log, 1, later_count);
        let expected = contents(&log);
        log.close().unwrap();

        for bit in 0..HEADER * 8 {
            let (disk, context) = (disk.fork(), format!("{later_count} later records, bit {bit}"));
            disk.flip_bit(&segment, skip + bit / 8, bit as u32).unwrap();
            let (log, recovery) = open(&disk).unwrap_or_else(|error| panic!("{context}: {error:?}"));
            let damage = recovery.damage.expect("damage is reported");
            assert_eq!((damage.streams.len(), damage.places[0].position), (0, skip), "{context}");
            assert_eq!(contents(&log), expected, "{context}");
            check_heals(&disk, log, &context);
        }
    }
}

/// Returns the positions of the entries in a segment that free other segments.
fn free_entries(segment: &[u8]) -> Vec<u64> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(header) = segment.get(at..at + HEADER as usize).filter(|header| header[12] != 0) {
        found.extend((header[12] == 3).then_some(at as u64));
        at += header.len() + u32::from_le_bytes(header[8..12].try_into().unwrap()) as usize;
    }
    found
}

#[test]
fn a_flipped_bit_in_an_entry_that_frees_a_segment_affects_no_stream() {
    for (ending, sample) in samples().iter().enumerate() {
        let segment = active(&sample.disk);
        let entries = free_entries(&bytes(&sample.disk, &segment));
        assert_ne!(entries, [0; 0]);
        for entry in entries {
            // One bit of each byte.
            for byte in 0..HEADER {
                let context = format!("ending {ending}, entry at {entry}, byte {byte}");
                let flip = |disk: &SimDisk| disk.flip_bit(&segment, entry + byte, byte as u32).unwrap();
                assert_eq!(sample.check(&context, 0, flip), Seen::Nothing, "{context}");
            }
        }
    }
}

#[test]
fn a_removed_segment_proves_that_the_entries_which_freed_it_were_synced() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    [1, 9].into_iter().for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    append(&mut log, 1, 1);
    fill_segments(&mut log, 2);
    log.set_note(StreamId(1), b"note").unwrap();
    fill_segments(&mut log, 3);
    let end = log.stream(StreamId(9)).unwrap().records.end;
    log.release(StreamId(9), end).unwrap();
    log.sync().unwrap();
    log.sync().unwrap();
    log.prepare_next().unwrap();
    let expected = contents(&log);
    // The crash loses the mark, and no later entry exists.
    disk.crash_clean();
    let segment = active(&disk);
    let [free] = free_entries(&bytes(&disk, &segment))[..] else { panic!("one segment was freed") };
    disk.flip_bit(&segment, free, 0).unwrap();

    for opening in 0..2 {
        let (log, recovery) = open(&disk).unwrap();
        assert_eq!((recovery.torn, recovery.damage.unwrap().streams), (None, vec![]), "opening {opening}");
        assert_eq!(contents(&log), expected);
        log.close().unwrap();
    }
}

#[test]
fn a_log_without_its_format_is_not_a_new_log() {
    let (disk, _) = closed();
    disk.remove(&Path::new(DIR).join("format")).unwrap();
    assert_matches!(open(&disk), Err(OpenError::FormatMissing { .. }));
    let (disk, _) = closed();
    for path in files(&disk).iter().filter(|path| path.extension().is_some()) {
        disk.remove(path).unwrap();
    }
    assert_matches!(open(&disk), Err(OpenError::SegmentsMissing { .. }));
}

#[test]
fn a_log_is_refused_only_if_it_names_another_owner() {
    for (creator, opener, is_refused) in
        [(Some(1), Some(2), true), (Some(1), Some(1), false), (Some(1), None, false), (None, Some(2), false)]
    {
        let disk = SimDisk::new();
        let open =
            |owner| SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &Options { owner, ..options() });
        open(creator).unwrap().0.close().unwrap();
        match open(opener) {
            Ok(_) => assert!(!is_refused, "{creator:?}, then {opener:?}"),
            Err(error) => assert!(is_refused && matches!(error, OpenError::OtherOwner { .. }), "{error}"),
        }
    }
}

/// Creates a log with streams 1 to 3 and damages the headers of the first records of `first` and of stream 2.
/// A later record of stream 2 identifies its own damage; a later record of `first` exists only if `last` is
/// true.
fn with_two_holes(first: u64, last: bool) -> Result<(SharedLog, Recovery), OpenError> {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    (1..4).for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    for stream in [first, 3, 2, 3] {
        append(&mut log, stream, 1);
    }
    append(&mut log, 2, 1);
    if last {
        append(&mut log, first, 1);
    }
    log.close().unwrap();
    for stream in [first, 2] {
        let (segment, position) = place(&disk, &payload(stream, 0));
        disk.flip_bit(&segment, position + 40, 1).unwrap();
    }
    open(&disk)
}

#[test]
fn identifying_one_hole_does_not_identify_another() {
    let opened = with_two_holes(1, false);
    assert_matches!(opened, Err(OpenError::Damaged { .. }));
}

#[test]
fn all_identified_holes_are_reported() {
    let (log, recovery) = with_two_holes(1, true).unwrap();
    assert_eq!(recovery.damage.expect("damage is reported").streams, [StreamId(1), StreamId(2)]);
    assert_eq!(contents(&log)[&3].records.len(), 2);
}

#[test]
fn a_damaged_table_header_affects_no_stream() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(9), 0).unwrap();
    fill_segments(&mut log, 3);
    append(&mut log, 9, 2);
    log.close().unwrap();
    let active = active(&disk);
    disk.flip_bit(&active, 40, 1).unwrap();
    let expected = contents(&log_of(&disk.fork(), &active));
    let (log, recovery) = open(&disk).unwrap();
    let damage = recovery.damage.expect("damage is reported");
    assert_eq!((damage.streams.len(), &damage.places[0].segment), (0, &active));
    assert_eq!(contents(&log), expected);
}

/// Repairs the header of the table and opens the log.
fn log_of(disk: &SimDisk, active: &Path) -> SharedLog {
    disk.flip_bit(active, 40, 1).unwrap();
    reopen(disk)
}

/// Frees all unneeded segments.
fn settle(log: &mut SharedLog) {
    for _ in 0..4 {
        log.sync().unwrap();
        log.prepare_next().unwrap();
    }
}

/// Creates a log in which the first segment has truncated records of stream 1, and the second has newer
/// records at the same offsets, the first of which is damaged.
fn with_old_versions() -> (SimDisk, SharedLog) {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    log.create(StreamId(9), 0).unwrap();
    append(&mut log, 1, 15);
    fill_segments(&mut log, 2);
    log.truncate(StreamId(1), 12).unwrap();
    let newer: Vec<Bytes> =
        (12..15).map(|offset| Bytes::from(format!("newer {offset}").repeat(20))).collect();
    log.append(StreamId(1), 12, &newer).unwrap();
    fill_segments(&mut log, 3);
    let end = log.stream(StreamId(9)).unwrap().records.end;
    log.release(StreamId(9), end).unwrap();
    log.close().unwrap();
    let (segment, position) = place(&disk, &newer[0]);
    disk.flip_bit(&segment, position + HEADER, 1).unwrap();
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.expect("damage is reported").streams, [StreamId(1)]);
    (disk, log)
}

#[test]
fn damage_is_still_reported_after_its_segment_is_freed() {
    let (disk, mut log) = with_old_versions();
    let before = log.segment_count();
    log.compact(u64::MAX).unwrap();
    settle(&mut log);
    assert!(log.segment_count() < before, "the damaged segment is freed");
    drop(log);
    // First the damage is read from an entry, and later, after more segments, from a table.
    for count in [0, 4, 8] {
        let (mut log, recovery) = open(&disk).unwrap();
        assert_eq!(recovery.damage.expect("damage is still reported").streams, [StreamId(1)], "{count}");
        let refused = log.read(StreamId(1), 12..13, 9);
        assert_matches!(refused, Err(ReadError::Damaged { .. }));
        fill_segments(&mut log, count);
        let end = log.stream(StreamId(9)).unwrap().records.end;
        log.release(StreamId(9), end).unwrap();
        settle(&mut log);
    }
}

/// Damages a header in the first segment, creates stream 3 in a later segment, and releases the records of that segment.
fn check_old_hole(created_in: usize, is_next_table_damaged: bool) {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    [1, 2, 9].into_iter().for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    append(&mut log, 1, 1);
    append(&mut log, 2, 1);
    fill_segments(&mut log, 2 + usize::from(is_next_table_damaged));
    log.close().unwrap();
    let (segment, position) = place(&disk, &payload(2, 0));
    disk.flip_bit(&segment, position + 24, 0).unwrap();
    if is_next_table_damaged {
        disk.flip_bit(&files(&disk)[1], HEADER + 1, 0).unwrap();
    }
    let (mut log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.unwrap().streams, [StreamId(2)]);
    log.remove(StreamId(2)).unwrap();
    // From now on, only the first table after the hole shows that stream 1 lost nothing.
    log.set_note(StreamId(1), b"note").unwrap();
    fill_segments(&mut log, created_in);
    log.create(StreamId(3), 0).unwrap();
    fill_segments(&mut log, 4);
    append(&mut log, 3, 1);
    log.release(StreamId(9), log.stream(StreamId(9)).unwrap().records.end).unwrap();
    settle(&mut log);
    log.close().unwrap();
    let (mut log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.unwrap().streams, [], "created in segment {created_in}");
    log.release(StreamId(1), 1).unwrap();
    settle(&mut log);
    assert_eq!(log.segment_count(), 1, "all old segments are freed with the hole");
}

#[test]
fn an_old_hole_does_not_damage_streams_of_later_segments() {
    check_old_hole(2, false);
    check_old_hole(3, false);
}

#[test]
fn a_hole_and_a_damaged_table_after_it_do_not_keep_each_other() {
    check_old_hole(3, true);
}

/// Creates streams 1 and 2 with one record each, and makes further changes in the first, second and third
/// segment. Frees the second segment, and only then damages the header of the first record of stream 2. Checks
/// that exactly the `damaged` streams are reported and that the others are unchanged, also after further segments
/// were freed.
fn check_hole_before_freed_segment(changes: [fn(&mut SharedLog); 3], damaged: &[u64]) {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    [1, 2, 9].into_iter().for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    append(&mut log, 1, 1);
    append(&mut log, 2, 1);
    for (count, change) in (1..).zip(changes) {
        fill_segments(&mut log, count);
        change(&mut log);
    }
    log.release(StreamId(9), log.stream(StreamId(9)).unwrap().records.end).unwrap();
    settle(&mut log);
    assert_eq!(log.segment_count(), 2, "the second segment is freed");
    let mut expected = contents(&log);
    expected.retain(|stream, _| !damaged.contains(stream));
    log.close().unwrap();
    let (segment, position) = place(&disk, &payload(2, 0));
    disk.flip_bit(&segment, position + 24, 0).unwrap();
    for round in 0..3 {
        let (mut log, recovery) = open(&disk).unwrap();
        let reported: Vec<u64> = recovery.damage.unwrap().streams.iter().map(|stream| stream.0).collect();
        assert_eq!(reported, damaged, "round {round}");
        assert_eq!(contents(&log), expected, "round {round}");
        log.create(StreamId(8), 0).unwrap();
        append(&mut log, 8, 100);
        log.remove(StreamId(8)).unwrap();
        settle(&mut log);
    }
}

#[test]
fn a_new_hole_does_not_damage_a_stream_created_in_a_freed_segment() {
    let create = |log: &mut SharedLog| {
        log.create(StreamId(3), 0).unwrap();
        log.set_note(StreamId(3), b"note").unwrap();
        append(log, 3, 1);
    };
    let continue_after = |log: &mut SharedLog| {
        append(log, 3, 1);
        log.release(StreamId(3), 1).unwrap();
    };
    check_hole_before_freed_segment([|_| {}, create, continue_after], &[2]);
}

#[test]
fn an_identified_hole_does_not_damage_a_stream_changed_in_a_freed_segment() {
    let set_note = |log: &mut SharedLog| log.set_note(StreamId(1), b"note").unwrap();
    check_hole_before_freed_segment([|log| append(log, 2, 1), set_note, |_| {}], &[2]);
}

#[test]
fn a_hole_that_hides_a_replaced_record_does_not_bring_back_the_old_one() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    [1, 2, 9].into_iter().for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    append(&mut log, 1, 1);
    append(&mut log, 2, 1);
    fill_segments(&mut log, 2);
    let newer = Bytes::from("newer record");
    log.truncate(StreamId(2), 0).unwrap();
    log.append(StreamId(2), 0, std::slice::from_ref(&newer)).unwrap();
    fill_segments(&mut log, 4);
    log.release(StreamId(9), log.stream(StreamId(9)).unwrap().records.end).unwrap();
    settle(&mut log);
    log.close().unwrap();
    let (segment, position) = place(&disk, &newer);
    for header in [position - HEADER, position] {
        disk.flip_bit(&segment, header + 24, 0).unwrap();
    }
    // The first round frees the segment with the hole. The segment with the old record stays.
    for count in [3, 2] {
        let (mut log, recovery) = open(&disk).unwrap();
        assert_eq!((log.segment_count(), recovery.damage.unwrap().streams), (count, vec![StreamId(2)]));
        settle(&mut log);
    }
}

#[test]
fn a_reset_repairs_a_stream_that_lost_records() {
    let (disk, mut log) = with_old_versions();
    settle(&mut log);
    log.reset(StreamId(1), 50).unwrap();
    append(&mut log, 1, 1);
    let expected = contents(&log);
    assert_eq!(expected[&1].records, [payload(1, 50)]);
    log.close().unwrap();
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage.unwrap_or_default().streams, []);
    assert_eq!(contents(&log), expected);
}

#[test]
fn a_record_damaged_after_opening_does_not_stop_compaction() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    (1..3).chain([9]).for_each(|stream| log.create(StreamId(stream), 0).unwrap());
    append(&mut log, 1, 1);
    append(&mut log, 2, 1);
    fill_segments(&mut log, 3);
    let end = log.stream(StreamId(9)).unwrap().records.end;
    log.release(StreamId(9), end).unwrap();
    log.sync().unwrap();
    let (segment, position) = place(&disk, &payload(1, 0));
    disk.flip_bit(&segment, position + HEADER, 1).unwrap();
    let progress = log.compact(u64::MAX).unwrap();
    assert!(progress.done && progress.moved_bytes > 0, "{progress:?}");
    settle(&mut log);
    assert_eq!(log.segment_count(), 1, "all segments except the last are freed");
    for log in [log, open(&disk).unwrap().0] {
        assert!(log.stream(StreamId(1)).unwrap().damaged);
        assert_eq!(contents(&log)[&2].records, [payload(2, 0)]);
    }
}

#[test]
fn an_unreadable_page_is_reported_or_fails_the_opening() {
    let (disk, streams) = closed();
    let segments = files(&disk).into_iter().filter(|path| path.extension().is_some_and(|name| name == "seg"));
    let (mut reported, mut refused) = (0, 0);
    for segment in segments {
        for page in 0..length(&disk, &segment) / PAGE_BYTES as u64 {
            let bad = BadPage { disk: disk.clone(), path: segment.clone(), page: page * PAGE_BYTES as u64 };
            let context = format!("{} page {page}", segment.display());
            match SharedLog::open(Arc::new(bad), Path::new(DIR), &options()) {
                Ok((log, recovery)) => {
                    reported += 1;
                    let damage = recovery.damage.unwrap_or_else(|| panic!("{context}: damage is reported"));
                    let mut expected = streams.clone();
                    damage.streams.iter().for_each(|stream| drop(expected.remove(&stream.0)));
                    expected.keys().for_each(|id| assert!(!log.stream(StreamId(*id)).unwrap().damaged));
                }
                Err(OpenError::Unreadable(_) | OpenError::Damaged { .. }) => refused += 1,
                Err(error) => panic!("{context}: {error:?}"),
            }
        }
    }
    assert!(reported > 3 && refused > 3, "{reported} reported, {refused} refused");
}

#[test]
fn an_unreadable_page_before_the_last_sync_does_not_block_the_start_after_a_power_failure() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 16 * PAGE_BYTES as u64, ..options() };
    let (mut log, _) = SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap();
    for (stream, length) in [(StreamId(1), 3 * PAGE_BYTES), (StreamId(2), 10)] {
        log.create(stream, 0).unwrap();
        log.append(stream, 0, &[Bytes::from(vec![7; length])]).unwrap();
        log.sync().unwrap();
    }
    disk.crash_clean();
    let bad = BadPage { disk, path: Path::new(DIR).join("0000000001.seg"), page: PAGE_BYTES as u64 };
    let (log, recovery) = SharedLog::open(Arc::new(bad), Path::new(DIR), &options).unwrap();
    assert_eq!(recovery.damage.unwrap().streams, [StreamId(1)]);
    assert_eq!(log.stream(StreamId(2)).unwrap().records, 0..1);
}

/// A disk with a page that always fails to be read.
#[derive(Clone, Debug)]
struct BadPage {
    disk: SimDisk,
    path: PathBuf,
    page: u64,
}

#[derive(Debug)]
struct BadFile {
    file: Box<dyn DiskFile>,
    bad: BadPage,
}

impl Disk for BadPage {
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        self.disk.create_dir_all(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = self.disk.open(path, mode)?;
        Ok(if path == self.path { Box::new(BadFile { file, bad: self.clone() }) } else { file })
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>, DiskError> {
        self.disk.list(dir)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        Err(DiskError::new(Operation::Remove, path, std::io::ErrorKind::Unsupported.into()))
    }

    fn rename(&self, source: &Path, target: &Path) -> Result<(), DiskError> {
        self.disk.rename(source, target)
    }

    fn exists(&self, _: &Path) -> Result<bool, DiskError> {
        // Nothing is removed, so that the next round starts with the same disk.
        Ok(false)
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> Result<DiskLock, LockError> {
        self.disk.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        self.disk.free_bytes(dir)
    }
}

impl DiskFile for BadFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let BadPage { path, page, .. } = &self.bad;
        if offset < page + PAGE_BYTES as u64 && offset + buffer.len() as u64 > *page {
            return Err(DiskError::new(Operation::Read, path, std::io::ErrorKind::Other.into()));
        }
        self.file.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(offset, bytes)
    }

    fn length(&self) -> Result<u64, DiskError> {
        self.file.length()
    }

    fn set_length(&self, length: u64) -> Result<(), DiskError> {
        self.file.set_length(length)
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> Result<(), DiskError> {
        self.file.sync_all()
    }
}

#[test]
fn an_unreadable_table_is_reported_with_its_cause_and_not_as_a_missing_segment() {
    let disk = SimDisk::new();
    reopen(&disk).close().unwrap();
    let bad = BadPage { disk, path: Path::new(DIR).join("0000000001.seg"), page: 0 };
    let opened = SharedLog::open(Arc::new(bad), Path::new(DIR), &options());
    let Err(OpenError::Unreadable(error)) = opened else { panic!("{opened:?}") };
    assert_eq!(error.source.to_string(), std::io::ErrorKind::Other.to_string());
}

#[test]
fn a_log_without_a_valid_table_reports_an_unreadable_page_instead_of_missing_segments() {
    let (disk, path) = (SimDisk::new(), Path::new(DIR).join("0000000001.seg"));
    let options = Options { segment_bytes: 4 * PAGE_BYTES as u64, ..options() };
    SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap().0.close().unwrap();
    disk.flip_bit(&path, 0, 0).unwrap();
    let bad = BadPage { disk, path, page: PAGE_BYTES as u64 };
    let opened = SharedLog::open(Arc::new(bad), Path::new(DIR), &options);
    assert_matches!(opened, Err(OpenError::Unreadable(_)));
}

#[test]
fn a_sync_fails_if_a_segment_with_new_entries_was_removed_or_replaced() {
    for (is_replaced, segment_count) in [(false, 1), (true, 1), (false, 2), (true, 2)] {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("log");
        let (mut log, _) = SharedLog::open(Arc::new(RealDisk::default()), &dir, &options()).unwrap();
        log.create(StreamId(9), 0).unwrap();
        log.sync().unwrap();
        let (segment, moved) = (dir.join("0000000001.seg"), home.path().join("moved"));
        fs::rename(&segment, &moved).unwrap();
        if is_replaced {
            fs::copy(moved, &segment).unwrap();
        }
        append(&mut log, 9, 1);
        fill_segments(&mut log, segment_count);
        assert_matches!(log.sync(), Err(LogError::Disk(error)) if error.path == segment);
        assert_matches!(log.sync(), Err(LogError::Poisoned));
    }
}
