//! Unneeded segments are freed, compaction helps with that, and a full disk loses no data.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::{Disk, OpenMode};
use clusterkit_storage::limits::{SHARED_SEGMENT_BYTES_MIN, SHARED_SEGMENTS_MAX, SHARED_SEGMENTS_PREPARED};
use clusterkit_storage::shared_log::{ChangeError, Options, SharedLog, StreamId};

use crate::model::{DIR, contents, open, options, reopen};

const COLD: StreamId = StreamId(1);
const HOT: StreamId = StreamId(2);
const SEGMENT: u64 = SHARED_SEGMENT_BYTES_MIN;

fn record(byte: u8) -> Bytes {
    Bytes::from(vec![byte; 2_000])
}

/// Returns the number of segment files on the disk, including prepared ones.
fn segments(disk: &SimDisk) -> usize {
    let names = disk.list(Path::new(DIR)).unwrap();
    names.iter().filter(|name| name.to_string_lossy().ends_with(".seg")).count()
}

/// Creates a log in which each of the first segments has one record that is still needed, among many released
/// ones.
fn with_cold_records(disk: &SimDisk, count: u64) -> SharedLog {
    let mut log = reopen(disk);
    log.create(COLD, 0).unwrap();
    log.create(HOT, 0).unwrap();
    for round in 0..count {
        log.append(COLD, round, &[record(round as u8)]).unwrap();
        let start = log.stream(HOT).unwrap().records.end;
        log.append(HOT, start, &[record(0xff), record(0xff), record(0xff), record(0xff), record(0xff)])
            .unwrap();
        log.append(HOT, start + 5, &[record(0xff)]).unwrap();
        log.release(HOT, start + 6).unwrap();
        log.sync().unwrap();
    }
    log
}

/// Syncs until the files of freed segments are removed.
fn settle(log: &mut SharedLog) {
    for _ in 0..3 {
        log.sync().unwrap();
        log.prepare_next().unwrap();
    }
}

#[test]
fn a_segment_is_freed_once_all_its_records_are_released() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 10);
    settle(&mut log);
    assert_eq!(log.segment_count(), 10, "each segment has a needed record");
    for below in 1..10 {
        log.release(COLD, below).unwrap();
        settle(&mut log);
        assert_eq!(log.segment_count(), 10 - below as usize);
        assert_eq!(segments(&disk), log.segment_count() + SHARED_SEGMENTS_PREPARED);
    }
    let found = contents(&log);
    drop(log);
    assert_eq!(contents(&reopen(&disk)), found);
}

#[test]
fn opening_removes_leftovers_but_no_unknown_files() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 4);
    settle(&mut log);
    log.release(COLD, 3).unwrap();
    log.sync().unwrap();
    log.sync().unwrap();
    let held = log.segment_count() + SHARED_SEGMENTS_PREPARED;
    assert_eq!(segments(&disk), held + 3, "three segments are freed, but their files still exist");
    let expected = contents(&log);
    drop(log);
    for name in ["0000000099.new", "stranger"] {
        disk.open(&Path::new(DIR).join(name), OpenMode::Create).unwrap();
    }
    let (log, recovery) = open(&disk).unwrap();
    assert_eq!((recovery.leftover_count, segments(&disk)), (4, held));
    assert_eq!(contents(&log), expected);
    let names = disk.list(Path::new(DIR)).unwrap();
    assert_eq!(names.iter().filter(|name| !name.to_string_lossy().ends_with(".seg")).count(), 3, "{names:?}");
}

#[test]
fn a_segment_in_the_middle_is_freed_before_older_ones() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 6);
    let before = contents(&log);
    log.create(StreamId(3), 0).unwrap();
    for offset in 0..12 {
        log.append(StreamId(3), offset, &[record(7)]).unwrap();
    }
    log.append(COLD, 6, &[record(6)]).unwrap();
    log.remove(StreamId(3)).unwrap();
    let count = log.segment_count();
    settle(&mut log);
    assert!(log.segment_count() < count);
    disk.crash_clean();
    let found = contents(&reopen(&disk));
    assert_eq!(found[&1].records[..6], before[&1].records[..]);
    assert_eq!(found[&1].records.len(), 7);
}

#[test]
fn a_segment_is_not_freed_before_the_release_is_durable() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 6);
    settle(&mut log);
    let before = contents(&log);
    log.release(COLD, 5).unwrap();
    log.prepare_next().unwrap();
    assert_eq!(log.segment_count(), 6);
    disk.crash_clean();
    assert_eq!(contents(&reopen(&disk)), before);
}

#[test]
fn compaction_keeps_cold_records_and_frees_their_segments() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 20);
    log.set_note(COLD, b"a note").unwrap();
    let before = contents(&log);
    assert_eq!(log.segment_count(), 20);
    let mut moved = 0;
    loop {
        let progress = log.compact(5_000).unwrap();
        assert!(progress.moved_bytes <= 5_000 + 2_048, "the budget is exceeded by one record at most");
        moved += progress.moved_bytes;
        settle(&mut log);
        if progress.done {
            break;
        }
    }
    assert!(moved < 20 * 2_048 * 2, "records must not be moved again and again: {moved} bytes moved");
    assert!(log.segment_count() <= 6, "{} segments for 20 records of 2 kB", log.segment_count());
    assert_eq!(contents(&log), before);
    disk.crash_clean();
    assert_eq!(contents(&reopen(&disk)), before);
}

#[test]
fn compaction_skips_segments_with_mostly_needed_records() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(COLD, 0).unwrap();
    (0..40).for_each(|offset| log.append(COLD, offset, &[record(1)]).unwrap());
    let progress = log.compact(u64::MAX).unwrap();
    assert_eq!((progress.moved_bytes, progress.done), (0, true));
}

/// Limits the disk to its current size, so that only prepared segments are left.
fn fill(disk: &SimDisk) {
    let used: u64 = disk
        .list(Path::new(DIR))
        .unwrap()
        .iter()
        .map(|name| {
            let path = Path::new(DIR).join(name);
            disk.open(&path, OpenMode::Read).unwrap().length().unwrap()
        })
        .sum();
    disk.set_capacity_bytes(Some(used));
}

fn append_until_full(log: &mut SharedLog) -> u64 {
    loop {
        let end = log.stream(HOT).unwrap().records.end;
        match log.append(HOT, end, &[record(9)]) {
            Ok(()) => {}
            Err(ChangeError::DiskFull(_) | ChangeError::SegmentsFull) => return end,
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[test]
fn a_full_disk_refuses_appends_but_accepts_changes_of_streams() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 4);
    log.prepare_next().unwrap();
    fill(&disk);
    let end = append_until_full(&mut log);
    log.sync().unwrap();
    let full = contents(&log);
    // The next process starts on the full disk, and still has the headroom.
    drop(log);
    let mut log = reopen(&disk);
    assert_eq!(contents(&log), full, "nothing is lost");
    assert_eq!(append_until_full(&mut log), end, "appends are still refused");
    for round in 0..50_u64 {
        log.set_note(COLD, round.to_string().as_bytes()).unwrap();
    }
    log.truncate(COLD, 3).unwrap();
    log.release(COLD, 2).unwrap();
    log.create(StreamId(9), 0).unwrap();
    log.remove(StreamId(9)).unwrap();
    log.sync().unwrap();
    assert_eq!(append_until_full(&mut log), end, "appends can't use the headroom");
    log.release(HOT, end).unwrap();
    for _ in 0..3 {
        log.sync().unwrap();
        let _ = log.prepare_next();
    }
    log.append(HOT, end, &[record(1), record(2)]).unwrap();
    log.sync().unwrap();
    disk.crash_clean();
    let found = contents(&reopen(&disk));
    assert_eq!(found[&2].records, [record(1), record(2)]);
    assert_eq!((found[&1].start, found[&1].records.len()), (2, 1));
    assert_eq!(found[&1].note.as_deref(), Some(&b"49"[..]));
}

#[test]
fn segments_that_were_released_before_a_crash_are_freed_on_a_full_disk() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 4);
    log.prepare_next().unwrap();
    fill(&disk);
    let end = append_until_full(&mut log);
    log.release(COLD, 4).unwrap();
    log.release(HOT, end).unwrap();
    log.sync().unwrap();
    drop(log);
    disk.kill();
    let mut log = reopen(&disk);
    for _ in 0..3 {
        log.sync().unwrap();
        log.prepare_next().ok();
    }
    log.append(HOT, end, &[record(1)]).unwrap();
}

#[test]
fn compaction_frees_space_on_a_full_disk() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 12);
    settle(&mut log);
    fill(&disk);
    let end = append_until_full(&mut log);
    let before = contents(&log);
    for _ in 0..20 {
        log.compact(u64::MAX).unwrap();
        log.sync().unwrap();
        let upkeep = log.prepare_next();
        assert_matches!(upkeep, Ok(()) | Err(ChangeError::DiskFull(_)));
    }
    assert_eq!(contents(&log), before);
    log.append(HOT, end, &[record(1)]).unwrap();
    log.sync().unwrap();
    drop(log);
    assert_eq!(contents(&reopen(&disk))[&1], before[&1]);
}

#[test]
fn changes_refused_on_a_full_disk_lose_no_data() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 2);
    log.prepare_next().unwrap();
    fill(&disk);
    let refused = (0..10_000_u64).find_map(|_| log.set_note(COLD, &[1; 100]).err());
    assert_matches!(refused, Some(ChangeError::DiskFull(_)));
    log.sync().unwrap();
    let full = contents(&log);
    drop(log);
    assert_eq!(contents(&reopen(&disk)), full);
    disk.set_capacity_bytes(None);
    let mut log = reopen(&disk);
    log.set_note(COLD, b"again").unwrap();
}

#[test]
fn a_disk_without_free_inodes_counts_as_full() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(HOT, 0).unwrap();
    disk.set_file_count_max(Some(disk.list(Path::new(DIR)).unwrap().len()));
    let upkeep = log.prepare_next();
    assert_matches!(upkeep, Err(ChangeError::DiskFull(_)));
    let end = append_until_full(&mut log);
    disk.set_file_count_max(None);
    log.append(HOT, end, &[record(1)]).unwrap();
    log.sync().unwrap();
    let expected = contents(&log);
    disk.crash_clean();
    assert_eq!(contents(&reopen(&disk)), expected);
}

#[test]
fn a_log_with_too_many_segments_refuses_appends_until_some_are_freed() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(COLD, 0).unwrap();
    log.create(HOT, 0).unwrap();
    let end = append_until_full(&mut log);
    assert!(log.segment_count() < SHARED_SEGMENTS_MAX);
    log.release(HOT, end - 1).unwrap();
    settle(&mut log);
    log.append(HOT, end, &[record(1)]).unwrap();
    let (_, recovery) = open(&disk).unwrap();
    assert_eq!(recovery.damage, None);
}

#[test]
fn the_table_limits_the_number_of_streams_and_the_size_of_notes() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    let refused = (0..).find_map(|stream| log.create(StreamId(stream), 0).err());
    assert_matches!(refused, Some(ChangeError::TableFull { .. }));
    let count = log.streams().len() as u64;
    assert!(count > 50 && count < SEGMENT / 4, "{count} streams");
    assert_matches!(log.set_note(StreamId(0), &[0; 99]), Err(ChangeError::TableFull { .. }));
    log.remove(StreamId(5)).unwrap();
    log.set_note(StreamId(0), b"fits").unwrap();
    (0..30).for_each(|offset| log.append(StreamId(0), offset, &[record(1)]).unwrap());
    log.sync().unwrap();
    disk.crash_clean();
    assert_eq!(reopen(&disk).streams(), log.streams());
}

#[test]
fn writing_to_a_prepared_segment_does_not_change_its_length() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(HOT, 0).unwrap();
    log.prepare_next().unwrap();
    let before = disk.operation_count();
    (0..5).for_each(|offset| log.append(HOT, offset, &[record(1)]).unwrap());
    log.sync().unwrap();
    log.sync().unwrap();
    assert_eq!(disk.operation_count(), before + 3, "one write, one sync, one mark");
}

#[test]
fn a_record_larger_than_a_segment_gets_its_own_segment() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(HOT, 0).unwrap();
    let large = Bytes::from(vec![3; 100_000]);
    log.append(HOT, 0, &[record(1), large.clone(), record(2)]).unwrap();
    log.sync().unwrap();
    disk.crash_clean();
    let log = reopen(&disk);
    assert_eq!(log.read(HOT, 1..2, 0).unwrap(), [(1, large)]);
    assert_eq!(log.read(HOT, 0..3, u64::MAX).unwrap().len(), 3);
}

#[test]
fn notes_on_a_full_disk_leave_room_for_changes_that_free_space() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 4);
    log.prepare_next().unwrap();
    fill(&disk);
    let end = append_until_full(&mut log);
    let note = || Bytes::from(vec![1; 100]);
    let refused = (0..10_000_u64).find_map(|_| {
        log.sync().unwrap();
        log.set_note(COLD, &note()).err()
    });
    assert_matches!(refused, Some(ChangeError::DiskFull(_)));
    let refused = (0..10_000_u64).find_map(|stream| log.create(StreamId(100 + stream), 0).err());
    assert_matches!(refused, Some(ChangeError::DiskFull(_)));
    for below in log.stream(HOT).unwrap().records.start + 1..=end {
        match log.release(HOT, below) {
            Ok(()) => {}
            Err(ChangeError::DiskFull(_)) => break,
            Err(error) => panic!("{error:?}"),
        }
    }
    for _ in 0..3 {
        log.sync().unwrap();
        let _ = log.prepare_next();
    }
    log.set_note(COLD, &note()).unwrap();
}

#[test]
fn the_log_leaves_the_reserved_disk_space_free() {
    let disk = SimDisk::new();
    let options = Options { free_bytes_min: 4 * SEGMENT, ..options() };
    disk.set_capacity_bytes(Some(10 * SEGMENT));
    let open = || SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap().0;
    let mut log = open();
    log.create(HOT, 0).unwrap();
    append_until_full(&mut log);
    assert!(disk.free_bytes(Path::new(DIR)).unwrap() >= 4 * SEGMENT);
    log.sync().unwrap();
    drop(log);
    let refused = open().prepare_next();
    assert_matches!(refused, Ok(()) | Err(ChangeError::DiskFull(_)));
    assert!(disk.free_bytes(Path::new(DIR)).unwrap() >= 4 * SEGMENT);
}

#[test]
fn a_record_larger_than_a_segment_is_refused_on_a_full_disk() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 4);
    log.prepare_next().unwrap();
    fill(&disk);
    let end = log.stream(HOT).unwrap().records.end;
    let refused = log.append(HOT, end, &[Bytes::from(vec![3; 100_000])]);
    assert_matches!(refused, Err(ChangeError::DiskFull(_)));
    log.append(HOT, end, &[record(1)]).unwrap();
    log.sync().unwrap();
    disk.set_capacity_bytes(None);
    log.append(HOT, end + 1, &[Bytes::from(vec![3; 100_000]), record(2)]).unwrap();
    settle(&mut log);
    let expected = contents(&log);
    disk.crash_clean();
    assert_eq!(contents(&reopen(&disk)), expected);
}

#[test]
fn a_larger_segment_size_does_not_change_existing_segments() {
    let disk = SimDisk::new();
    let mut log = with_cold_records(&disk, 4);
    log.prepare_next().unwrap();
    log.close().unwrap();
    fill(&disk);
    let options = Options { segment_bytes: 8 * SEGMENT, ..options() };
    let open = || SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap().0;
    let mut log = open();
    fill(&disk);
    append_until_full(&mut log);
    log.set_note(COLD, b"the spare segment still exists").unwrap();
    let refused = (0..1_000).find_map(|_| log.set_note(COLD, &record(1)).err());
    assert_matches!(refused, Some(ChangeError::DiskFull(_)));
    log.sync().unwrap();
    let expected = contents(&log);
    drop(log);
    assert_eq!(contents(&open()), expected);
}

#[test]
fn a_log_continues_with_a_smaller_segment_size() {
    let disk = SimDisk::new();
    let open = |segment_bytes| {
        let options = Options { segment_bytes, ..options() };
        SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap().0
    };
    let mut log = open(8 * SEGMENT);
    log.create(COLD, 0).unwrap();
    let mut offsets = 0..;
    for _ in 0..2 {
        let segment_count = log.segment_count();
        while log.segment_count() < segment_count + 4 {
            log.append(COLD, offsets.next().unwrap(), &[record(1)]).unwrap();
        }
        log.sync().unwrap();
        let expected = contents(&log);
        drop(log);
        log = open(SEGMENT);
        assert_eq!(contents(&log), expected);
    }
}

#[test]
fn segments_prepared_on_another_thread_are_used() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    let pending = log.begin_upkeep().expect("segments are missing");
    let late = log.begin_upkeep().expect("segments are still missing");
    let finished = thread::scope(|scope| scope.spawn(|| pending.run()).join().expect("upkeep ends"));
    log.append(StreamId(1), 0, &[Bytes::from(vec![1; 30_000])]).unwrap();
    log.finish_upkeep(finished).unwrap();
    log.finish_upkeep(late.run()).unwrap();
    (1..80).for_each(|offset| log.append(StreamId(1), offset, &[Bytes::from(vec![1; 900])]).unwrap());
    log.sync().unwrap();
    disk.crash_clean();
    assert_eq!(contents(&reopen(&disk))[&1].records.len(), 80);
}

#[test]
fn a_log_without_live_records_continues_within_the_reserved_space() {
    let disk = SimDisk::new();
    let options = Options { free_bytes_min: 4 * SEGMENT, free_bytes_min_urgent: 2 * SEGMENT, ..options() };
    let mut log = SharedLog::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap().0;
    log.create(HOT, 0).unwrap();
    log.prepare_next().unwrap();
    disk.set_capacity_bytes(Some(6 * SEGMENT));
    for offset in 0..40 {
        log.append(HOT, offset, &[Bytes::from(vec![3; SEGMENT as usize / 8])]).unwrap();
        log.release(HOT, offset + 1).unwrap();
        log.sync().unwrap();
        assert_matches!(log.prepare_next(), Ok(()) | Err(ChangeError::DiskFull(_)));
        assert!(disk.free_bytes(Path::new(DIR)).unwrap() >= 2 * SEGMENT);
    }
}
