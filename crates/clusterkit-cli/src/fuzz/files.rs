//! Damages the files of a log and of a state store. They must then fail to open, or return only what was written.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::{Disk, OpenMode};
use clusterkit_storage::limits::SHARED_SEGMENT_BYTES_MIN;
use clusterkit_storage::shared_log::{self, SharedLog, StreamId};
use clusterkit_storage::state_store::{self, Change, RedbStore, ReplicaKey, StateStore};

const LOG: &str = "/log";
const STATES: &str = "/states";
const STREAM: StreamId = StreamId(1);
const REPLICA: ReplicaKey = ReplicaKey(1);
/// Number of records in the log, and of entries in the store.
const COUNT: u8 = 40;

static LOG_OPTIONS: LazyLock<shared_log::Options> = LazyLock::new(|| shared_log::Options {
    segment_bytes: SHARED_SEGMENT_BYTES_MIN,
    ..shared_log::Options::new(1)
});
static STORE_OPTIONS: state_store::Options =
    state_store::Options { cache_bytes: 1 << 20, file_count: 1, headroom_bytes: 0, store: 1 };
static INTACT: LazyLock<SimDisk> = LazyLock::new(write_files);

fn value(number: u8) -> Bytes {
    vec![number; 16 * usize::from(number)].into()
}

fn write_files() -> SimDisk {
    let disk = SimDisk::new();
    let (mut log, _) =
        SharedLog::open(Arc::new(disk.clone()), Path::new(LOG), &LOG_OPTIONS).expect("a new log");
    log.create(STREAM, 0).expect("a new stream");
    for number in 0..COUNT {
        log.append(STREAM, number.into(), &[value(number)]).expect("the disk has room");
    }
    log.close().expect("the disk works");
    let store =
        RedbStore::open(Arc::new(disk.clone()), Path::new(STATES), &STORE_OPTIONS).expect("a new store");
    let changes: Vec<_> =
        (0..COUNT).map(|number| Change::new(vec![number].into(), Some(value(number)))).collect();
    store.apply(REPLICA, &changes, 1).expect("the disk has room");
    store.checkpoint().expect("the disk works");
    disk
}

/// Each line of the input has a byte that selects a file, three with a position, and the bytes to write there. Without
/// such bytes, the file is cut off at the position. Returns true if a file was changed.
pub(super) fn damage(input: &[u8]) -> bool {
    let disk = Arc::new(INTACT.fork());
    let list = |dir| {
        disk.list(Path::new(dir)).expect("a directory").into_iter().map(move |name| Path::new(dir).join(name))
    };
    let paths: Vec<PathBuf> = list(LOG).chain(list(STATES)).collect();
    let mut is_changed = false;
    for line in super::split(input, b"\n") {
        let [file, high, middle, low, bytes @ ..] = line else { continue };
        let Ok(file) = disk.open(&paths[usize::from(*file) % paths.len()], OpenMode::Write) else { continue };
        let position =
            u64::from(u32::from_be_bytes([0, *high, *middle, *low])) % (file.length().expect("a file") + 1);
        if bytes.is_empty() { file.set_length(position) } else { file.write_at(position, bytes) }
            .expect("the disk works");
        is_changed = true;
    }
    if let Ok((log, _)) = SharedLog::open(disk.clone(), Path::new(LOG), &LOG_OPTIONS) {
        let records = log.stream(STREAM).and_then(|stream| log.read(STREAM, stream.records, u64::MAX).ok());
        for (offset, record) in records.into_iter().flatten() {
            assert_eq!(record, value(offset as u8), "the log returns a damaged record");
        }
    }
    if let Ok(store) = RedbStore::open(disk, Path::new(STATES), &STORE_OPTIONS) {
        for number in 0..COUNT {
            if let Ok(found) = store.get(REPLICA, &[number]) {
                assert_eq!(found, Some(value(number)), "the store returns a damaged entry");
            }
        }
    }
    is_changed
}
