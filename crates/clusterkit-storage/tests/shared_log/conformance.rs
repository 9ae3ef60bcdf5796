//! The log does what its methods promise, on both disks.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::RealDisk;
use clusterkit_storage::limits::{NOTE_BYTES_MAX, OFFSET_MAX, RECORD_BYTES_MAX};
use clusterkit_storage::shared_log::{ChangeError, Options, ReadError, SharedLog, StreamId};

use crate::model::options;

const RED: StreamId = StreamId(7);
const BLUE: StreamId = StreamId(u64::MAX);
/// Size of a record without its payload, in bytes.
const HEADER_BYTES: u64 = 48;

#[test]
fn the_shared_log_conforms() {
    check_log(|| SharedLog::open(Arc::new(SimDisk::new()), Path::new("/log"), &options()).unwrap().0);
}

#[test]
fn the_shared_log_conforms_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut count = 0;
    check_log(|| {
        count += 1;
        let options = Options { segment_bytes: 1 << 20, ..Options::new(0) };
        SharedLog::open(Arc::new(RealDisk::default()), &dir.path().join(count.to_string()), &options)
            .unwrap()
            .0
    });
}

/// Runs all checks, each on a new log. Crashes are tested in `crash`.
fn check_log(mut new: impl FnMut() -> SharedLog) {
    let checks: [fn(&mut SharedLog); 8] = [
        records_are_read_as_appended,
        streams_know_nothing_of_each_other,
        an_append_goes_to_the_end,
        a_truncation_removes_the_end,
        a_release_removes_the_beginning,
        a_reset_goes_on_anywhere,
        a_removed_stream_is_gone,
        the_last_note_stays,
    ];
    for check in checks {
        let mut log = new();
        assert!(log.streams().is_empty(), "a new log has no streams");
        check(&mut log);
        log.sync().expect("a sync succeeds");
        log.sync().expect("a sync without changes succeeds");
    }
}

fn records_are_read_as_appended(log: &mut SharedLog) {
    let log = red(log);
    log.append(RED, 0, &[]).expect("an empty append succeeds");
    append(log, RED, 0, &["a", "bb", "", "dddd"]);
    assert_eq!(read(log, RED, 0..4), ["a", "bb", "", "dddd"], "before the sync");
    log.sync().expect("records are synced");
    assert_eq!(read(log, RED, 1..3), ["bb", ""], "after the sync");
    assert!(log.read(RED, 2..2, 9).expect("an empty range is read").is_empty());
    let counts = [(0, 1), (HEADER_BYTES + 1, 1), (2 * HEADER_BYTES + 2, 1), (2 * HEADER_BYTES + 3, 2)];
    for (bytes_max, count) in counts {
        let records = log.read(RED, 0..4, bytes_max).expect("records are read");
        assert_eq!(records.len(), count, "in {bytes_max} bytes");
    }
    for range in [0..5, 4..5, 7..9] {
        let refused = log.read(RED, range, 9);
        assert_matches!(refused, Err(ReadError::OutOfRange { start: 0, end: 4, .. }));
    }
}

fn streams_know_nothing_of_each_other(log: &mut SharedLog) {
    let log = red(log);
    log.create(BLUE, 100).expect("a second stream is created");
    append(log, BLUE, 100, &["x"]);
    append(log, RED, 0, &["a"]);
    append(log, BLUE, 101, &["y"]);
    log.truncate(RED, 0).expect("a stream is truncated");
    log.set_note(RED, b"note").expect("a note is set");
    assert_eq!(read(log, BLUE, 100..102), ["x", "y"]);
    let note = Some(Bytes::from("note"));
    let found = log.streams().into_iter().map(|status| (status.stream, status.records, status.note));
    assert_eq!(found.collect::<Vec<_>>(), [(RED, 0..0, note), (BLUE, 100..102, None)]);
    assert_eq!(log.stream(BLUE).as_ref(), log.streams().last());
}

fn an_append_goes_to_the_end(log: &mut SharedLog) {
    let refused = log.append(RED, 0, &[Bytes::new()]);
    assert_matches!(refused, Err(ChangeError::Unknown { stream: RED }));
    let log = red(log);
    append(log, RED, 0, &["a"]);
    for start in [0, 2] {
        let refused = log.append(RED, start, &[Bytes::from("b")]);
        assert_matches!(refused, Err(ChangeError::NotAtEnd { end: 1, .. }));
    }
    let large = [Bytes::from("fits"), Bytes::from(vec![0; RECORD_BYTES_MAX + 1])];
    let refused = log.append(RED, 1, &large);
    assert_matches!(refused, Err(ChangeError::TooLarge { what: "record", .. }));
    assert_eq!(range(log, RED), 0..1, "a refused append changes nothing");
}

fn a_truncation_removes_the_end(log: &mut SharedLog) {
    let log = red(log);
    append(log, RED, 0, &["a", "b", "c"]);
    log.truncate(RED, 3).expect("a truncation at the end succeeds");
    log.truncate(RED, 1).expect("two records are removed");
    append(log, RED, 1, &["B"]);
    assert_eq!(read(log, RED, 0..2), ["a", "B"]);
    log.release(RED, 1).expect("one record is released");
    for end in [0, 3] {
        let refused = log.truncate(RED, end);
        assert_matches!(refused, Err(ChangeError::OutOfRange { start: 1, end: 2, .. }));
    }
    log.truncate(RED, 1).expect("the last record is removed");
    assert_eq!(range(log, RED), 1..1);
}

fn a_release_removes_the_beginning(log: &mut SharedLog) {
    let log = red(log);
    append(log, RED, 0, &["a", "b", "c"]);
    log.release(RED, 2).expect("two records are released");
    log.release(RED, 1).expect("releasing the same records again succeeds");
    assert_eq!((range(log, RED), read(log, RED, 2..3)), (2..3, vec![Bytes::from("c")]));
    assert_matches!(log.read(RED, 1..3, 9), Err(ReadError::OutOfRange { start: 2, end: 3, .. }));
    assert_matches!(log.release(RED, 4), Err(ChangeError::OutOfRange { end: 3, .. }));
    log.release(RED, 3).expect("all records are released");
    append(log, RED, 3, &["d"]);
    assert_eq!(read(log, RED, 3..4), ["d"]);
}

fn a_reset_goes_on_anywhere(log: &mut SharedLog) {
    let log = red(log);
    append(log, RED, 0, &["a", "b", "c"]);
    log.set_note(RED, b"note").expect("a note is set");
    for start in [50, 1, OFFSET_MAX] {
        log.reset(RED, start).expect("a stream is reset");
        assert_eq!(range(log, RED), start..start);
        append(log, RED, start, &["new"]);
        assert_eq!(read(log, RED, start..start + 1), ["new"]);
    }
    for start in [OFFSET_MAX + 1, u64::MAX] {
        let refused = log.reset(RED, start);
        assert_matches!(refused, Err(ChangeError::OffsetTooLarge { .. }));
        let refused = log.create(BLUE, start);
        assert_matches!(refused, Err(ChangeError::OffsetTooLarge { .. }));
    }
    let status = log.stream(RED).expect("the stream exists");
    assert_eq!(status.note.as_deref(), Some(&b"note"[..]), "a reset keeps the note");
}

fn a_removed_stream_is_gone(log: &mut SharedLog) {
    let log = red(log);
    assert_matches!(log.create(RED, 0), Err(ChangeError::Exists { stream: RED }));
    append(log, RED, 0, &["a"]);
    log.set_note(RED, b"note").expect("a note is set");
    log.remove(RED).expect("a stream is removed");
    assert_matches!(log.remove(RED), Err(ChangeError::Unknown { stream: RED }));
    assert_matches!(log.truncate(RED, 0), Err(ChangeError::Unknown { .. }));
    assert_matches!(log.release(RED, 0), Err(ChangeError::Unknown { .. }));
    assert_matches!(log.reset(RED, 0), Err(ChangeError::Unknown { .. }));
    assert_matches!(log.set_note(RED, b""), Err(ChangeError::Unknown { .. }));
    assert_matches!(log.read(RED, 0..1, 9), Err(ReadError::Unknown { stream: RED }));
    assert_eq!(log.stream(RED), None);
    log.create(RED, 5).expect("the id is free again");
    let status = log.stream(RED).expect("the stream exists");
    assert_eq!((status.records, status.note), (5..5, None), "nothing of the removed stream is left");
}

fn the_last_note_stays(log: &mut SharedLog) {
    let log = red(log);
    for note in ["one", "", "three"] {
        log.set_note(RED, note.as_bytes()).expect("a note is set");
        let status = log.stream(RED).expect("the stream exists");
        assert_eq!(status.note.as_deref(), Some(note.as_bytes()));
    }
    let large = log.set_note(RED, &[0; NOTE_BYTES_MAX + 1]);
    assert_matches!(large, Err(ChangeError::TooLarge { what: "note", .. }));
    let status = log.stream(RED).expect("the stream exists");
    assert_eq!((status.records, status.damaged), (0..0, false));
    assert_eq!(status.note.as_deref(), Some(&b"three"[..]));
}

fn red(log: &mut SharedLog) -> &mut SharedLog {
    log.create(RED, 0).expect("a stream is created");
    log
}

fn append(log: &mut SharedLog, stream: StreamId, start: u64, payloads: &[&'static str]) {
    let payloads: Vec<Bytes> =
        payloads.iter().map(|payload| Bytes::from_static(payload.as_bytes())).collect();
    log.append(stream, start, &payloads).expect("records are appended at the end");
}

fn read(log: &SharedLog, stream: StreamId, range: std::ops::Range<u64>) -> Vec<Bytes> {
    let records = log.read(stream, range.clone(), u64::MAX).expect("existing records are read");
    let offsets: Vec<u64> = records.iter().map(|(offset, _)| *offset).collect();
    assert_eq!(offsets, range.collect::<Vec<_>>(), "each record is read once");
    records.into_iter().map(|(_, payload)| payload).collect()
}

fn range(log: &SharedLog, stream: StreamId) -> std::ops::Range<u64> {
    log.stream(stream).expect("the stream exists").records
}
