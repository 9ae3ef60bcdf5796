//! Opens and checks the files of the control plane.
//!
//! | file | content |
//! | --- | --- |
//! | `log/` | a [`SharedLog`] with one stream: the entries of the Raft log. The note of the stream has the vote, and the end of the purged entries |
//! | `snapshot` | the state at one index. Written before the log is purged up to this index |
//!
//! Votes and entries are changes of the same log, and a crash leaves a prefix of these changes. So a vote can't
//! be lost while later entries exist. If the last entry or the snapshot has a later term than the vote, the
//! vote was lost, and the node could vote twice in the same term.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::control::ControlState;
use clusterkit_core::id::{ClusterId, StoreId};
use clusterkit_core::topology::Node;
use clusterkit_storage::checked::{ReadFileError, read_checked, write_checked};
use clusterkit_storage::disk::{Disk, DiskError, DiskLock};
use clusterkit_storage::shared_log::{ChangeError, OpenError, Options, ReadError, SharedLog, StreamId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

use super::log_store::{self, StoredEntry};
use super::log_worker::{LogFailure, LogWorker};
use super::state_machine::{Replayed, replay, snapshot_of_one};
use super::types::{LogId, RaftEntry, Vote};
use crate::error::{DataDirError, DirResult};

/// Target of the log lines about the files.
const LOG: &str = "clusterkit::storage";
/// Maximum number of bytes that are read at once when the log is opened.
const READ_BYTES: u64 = 8 << 20;
/// Small segments, because the log has few and small entries, and some segments are prepared in advance.
const SEGMENT_BYTES: u64 = 4 << 20;
/// The only stream of the log.
pub(super) const STREAM: StreamId = StreamId(1);

const LOG_DIR: &str = "log";
const SNAPSHOT_FILE: &str = "snapshot";

/// The opened files.
#[derive(Debug)]
pub(crate) struct RaftFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log: SharedLog,
    recovered: Recovered,
    /// Control state after all entries in the log, committed or not.
    state: ControlState,
    /// Last entry of the log or of the snapshot.
    last: Option<LogId>,
    /// Store ids of the members of the group in the snapshot.
    snapshot_members: Vec<u64>,
}

/// Content of the files when they were opened.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) note: LogNote,
    pub(super) snapshot: Option<Bytes>,
    /// Log entries that aren't purged.
    pub(super) entries: BTreeMap<u64, StoredEntry>,
}

/// The note of the log's stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogNote {
    /// Id of the data directory that the log belongs to.
    pub(super) store: StoreId,
    pub(super) vote: Option<Vote>,
    /// Last purged entry.
    pub(super) purged: Option<LogId>,
}

impl RaftFiles {
    /// Opens the files in `dir`, which must belong to `store`. Creates them if `is_new`: use this only if no
    /// promise has been made to other nodes yet.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, store: StoreId, is_new: bool) -> DirResult<Self> {
        let missing = || DataDirError::LogMissing { dir: dir.to_owned() };
        let snapshot = read_checked(disk.as_ref(), &dir.join(SNAPSHOT_FILE))
            .map_err(|error| DataDirError::of_read(dir, &dir.join(SNAPSHOT_FILE), error))?;
        // The log is created before the first snapshot is written.
        if (!is_new || snapshot.is_some()) && is_empty(disk.as_ref(), &dir.join(LOG_DIR))? {
            return Err(missing());
        }
        let mut log = open_log(&disk, dir, store)?;
        if is_new {
            create_stream(&mut log, store).map_err(|source| change_error(dir, source))?;
        }
        let stream = log.stream(STREAM).ok_or_else(missing)?;
        if stream.damaged {
            return Err(read_error(dir, ReadError::Damaged { stream: STREAM }));
        }
        let note = stream.note.ok_or_else(missing)?;
        let note: LogNote = decode(dir, &note)?;
        if note.store != store {
            return Err(DataDirError::OtherStore { dir: dir.to_owned(), found: note.store, wanted: store });
        }
        if note.purged.is_some() && snapshot.is_none() {
            return Err(DataDirError::FileMissing { file: dir.join(SNAPSHOT_FILE), dir: dir.to_owned() });
        }
        // A previous process may have ended before it made the snapshot's name durable. From now on, the log
        // may be purged up to this snapshot.
        disk.sync_dir(dir).map_err(|source| disk_error(dir, source))?;
        // Completes a purge that a crash interrupted.
        let first = note.purged.map_or(0, |purged| purged.index + 1);
        let purged = purge_below(&mut log, first).and_then(|()| Ok(log.sync()?));
        purged.map_err(|source| change_error(dir, source))?;
        let entries = entries(&log, dir)?;
        let replayed = replay(snapshot.as_deref(), entries.values().map(|stored| &stored.entry));
        let Replayed { state, snapshot_last, last, snapshot_members } =
            replayed.map_err(|error| error.in_file(&dir.join(SNAPSHOT_FILE)))?;
        if snapshot_last < note.purged {
            return Err(DataDirError::FileOutdated { file: dir.join(SNAPSHOT_FILE), dir: dir.to_owned() });
        }
        // The first entry of a group has term 0 and needs no vote.
        let term_voted = note.vote.map_or(0, |vote| vote.leader_id.term);
        if last.map_or(0, |last| last.leader_id.term) > term_voted {
            return Err(DataDirError::FileOutdated { file: dir.join(LOG_DIR), dir: dir.to_owned() });
        }
        let recovered = Recovered { note, snapshot, entries };
        Ok(Self { disk, dir: dir.to_owned(), log, recovered, state, last, snapshot_members })
    }

    /// Fails if the snapshot is from another cluster than `wanted`. Accepts the snapshot of an interrupted recovery,
    /// whose only member is this data directory.
    pub(crate) fn check_cluster(&self, wanted: ClusterId) -> DirResult<()> {
        match &self.state.topology.cluster {
            Some(found) if found.id != wanted && self.snapshot_members != [self.recovered.note.store.0] => {
                Err(DataDirError::OtherSnapshot { file: self.snapshot_path(), found: found.id, wanted })
            }
            _ => Ok(()),
        }
    }

    /// Returns true if there are files in `dir`.
    pub(crate) fn exist(disk: &dyn Disk, dir: &Path) -> DirResult<bool> {
        let has_snapshot = disk.exists(&dir.join(SNAPSHOT_FILE)).map_err(|source| disk_error(dir, source))?;
        Ok(has_snapshot || !is_empty(disk, &dir.join(LOG_DIR))?)
    }

    /// Returns the worker that writes the files, and their content. The worker holds `lock` until it ends.
    pub(super) fn into_worker(self, lock: Option<Arc<DiskLock>>) -> (LogWorker, Recovered) {
        let (snapshot, failure, ended) =
            (self.snapshot_path(), LogFailure::default(), watch::Sender::new(()));
        (LogWorker { disk: self.disk, snapshot, log: self.log, failure, lock, ended }, self.recovered)
    }

    /// Returns the control state after all entries in the log, committed or not.
    pub(crate) fn state(&self) -> &ControlState {
        &self.state
    }

    /// Turns these files into a new group that starts with `state` and has this data directory as its only
    /// voter. If a crash interrupts the change, either the old or the new group exists afterwards.
    pub(crate) fn reset_to_one_voter(mut self, state: ControlState, node: &Node) -> DirResult<()> {
        let last = self.last.ok_or_else(|| DataDirError::LogMissing { dir: self.dir.clone() })?;
        let snapshot = snapshot_of_one(state, last, self.recovered.note.store, node.into());
        let file = self.snapshot_path();
        write_checked(self.disk.as_ref(), &file, &snapshot)
            .map_err(|source| DataDirError::Write { file, source })?;
        // The log is purged up to its end, so no old entries are applied to the new state.
        let note = LogNote { purged: Some(last), ..self.recovered.note };
        let purged = purge(&mut self.log, &note).and_then(|()| Ok(self.log.close()?));
        purged.map_err(|source| change_error(&self.dir, source))
    }

    pub(super) fn snapshot_path(&self) -> PathBuf {
        self.dir.join(SNAPSHOT_FILE)
    }
}

/// Removes all entries up to the purged one in `note`, and saves the note. The note is changed first: purged
/// entries that still exist are removed at the next start, but without the note, the log would have a gap at
/// its beginning.
pub(super) fn purge(log: &mut SharedLog, note: &LogNote) -> Result<(), ChangeError> {
    log.set_note(STREAM, &log_store::encode(note))?;
    purge_below(log, note.purged.map_or(0, |purged| purged.index + 1))
}

/// Removes all entries below `first`. If the log ends before, it continues there.
fn purge_below(log: &mut SharedLog, first: u64) -> Result<(), ChangeError> {
    let end = log.stream(STREAM).map_or(0, |stream| stream.records.end);
    if end < first { log.reset(STREAM, first) } else { log.release(STREAM, first) }
}

fn is_empty(disk: &dyn Disk, dir: &Path) -> DirResult<bool> {
    let is_empty = || Ok(!disk.exists(dir)? || disk.list(dir)?.is_empty());
    is_empty().map_err(|source| disk_error(dir, source))
}

fn open_log(disk: &Arc<dyn Disk>, dir: &Path, store: StoreId) -> DirResult<SharedLog> {
    let options = Options { segment_bytes: SEGMENT_BYTES, ..Options::new(store.0) };
    let opened = SharedLog::open(Arc::clone(disk), &dir.join(LOG_DIR), &options);
    let (log, recovery) = opened.map_err(|error| match error {
        OpenError::Disk(source)
        | OpenError::Format(ReadFileError::Disk(source))
        | OpenError::Unreadable(source) => disk_error(dir, source),
        OpenError::Format(ReadFileError::Unsupported { path, version }) => {
            DataDirError::NewerRelease { file: path, version }
        }
        source => DataDirError::LogDamaged { dir: dir.to_owned(), source },
    })?;
    if let Some(damage) = recovery.damage {
        let (count, first) = (damage.places.len(), damage.places.first());
        warn!(target: LOG, count, ?first, streams = ?damage.streams, "found damaged entries in the control-plane log; check the disk");
    }
    if let Some(torn) = recovery.torn {
        warn!(target: LOG, ?torn, "removed incomplete entries from the end of the control-plane log; this is normal after a crash");
    }
    Ok(log)
}

/// Creates the stream, or completes its creation.
fn create_stream(log: &mut SharedLog, store: StoreId) -> Result<(), ChangeError> {
    let stream = log.stream(STREAM);
    if stream.is_none() {
        log.create(STREAM, 0)?;
    }
    if stream.is_none_or(|stream| stream.note.is_none() && !stream.damaged) {
        log.set_note(STREAM, &log_store::encode(&LogNote { store, vote: None, purged: None }))?;
    }
    Ok(log.sync()?)
}

/// Reads all entries. The snapshot policy limits their number.
fn entries(log: &SharedLog, dir: &Path) -> DirResult<BTreeMap<u64, StoredEntry>> {
    let mut entries = BTreeMap::new();
    let mut unread = log.stream(STREAM).map_or(0..0, |stream| stream.records);
    while !unread.is_empty() {
        let records =
            log.read(STREAM, unread.clone(), READ_BYTES).map_err(|source| read_error(dir, source))?;
        unread.start += records.len() as u64;
        for (index, bytes) in records {
            let entry: RaftEntry = decode(dir, &bytes)?;
            entries.insert(index, StoredEntry { entry, bytes: bytes.len() });
        }
    }
    Ok(entries)
}

fn decode<T: serde::de::DeserializeOwned>(dir: &Path, bytes: &[u8]) -> DirResult<T> {
    log_store::decode(bytes).map_err(|error| DataDirError::of_decode(&dir.join(LOG_DIR), error))
}

fn read_error(dir: &Path, source: ReadError) -> DataDirError {
    match source {
        ReadError::Disk(source) => disk_error(dir, source),
        source => DataDirError::LogUnreadable { dir: dir.to_owned(), source },
    }
}

fn change_error(dir: &Path, source: ChangeError) -> DataDirError {
    DataDirError::LogChange { dir: dir.to_owned(), source }
}

fn disk_error(dir: &Path, source: DiskError) -> DataDirError {
    DataDirError::Disk { dir: dir.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clusterkit_sim_disk::SimDisk;
    use clusterkit_storage::disk::Operation;
    use clusterkit_wire::versioned;
    use openraft::EntryPayload;
    use openraft::impls::leader_id_std::LeaderId;
    use openraft::vote::RaftLeaderId;

    use super::super::types::RaftNode;
    use super::*;

    const DIR: &str = "/data/raft";
    const STORE: StoreId = StoreId(7);

    fn open(disk: &SimDisk) -> Result<RaftFiles, DataDirError> {
        RaftFiles::open(Arc::new(disk.clone()), Path::new(DIR), STORE, false)
    }

    fn open_or_create(disk: &SimDisk) -> Result<RaftFiles, DataDirError> {
        RaftFiles::open(Arc::new(disk.clone()), Path::new(DIR), STORE, true)
    }

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId::new(term, 1).to_committed(), index)
    }

    /// Returns an encoded snapshot with an empty state.
    fn snapshot(last: LogId) -> Vec<u8> {
        let node = RaftNode { node: "a".to_owned(), addr: "a:1".to_owned() };
        snapshot_of_one(ControlState::default(), last, STORE, node)
    }

    fn append(files: &mut RaftFiles, term: u64, indexes: std::ops::Range<u64>) {
        let entry = |index| RaftEntry { log_id: log_id(term, index), payload: EntryPayload::Blank };
        let records: Vec<_> = indexes.clone().map(|index| log_store::encode(&entry(index))).collect();
        files.log.append(STREAM, indexes.start, &records).unwrap();
        files.log.sync().unwrap();
    }

    /// Returns a disk with a log of term 3 and a snapshot.
    fn used() -> SimDisk {
        let disk = SimDisk::new();
        let mut files = open_or_create(&disk).unwrap();
        append(&mut files, 3, 0..10);
        write_checked(&disk, &files.snapshot_path(), &snapshot(log_id(3, 5))).unwrap();
        let vote = Vote { leader_id: LeaderId::new(3, 1), committed: true };
        let note = LogNote { store: STORE, vote: Some(vote), purged: Some(log_id(3, 5)) };
        purge(&mut files.log, &note).unwrap();
        files.log.close().unwrap();
        let recovered = open(&disk).unwrap().recovered;
        assert_eq!((recovered.note, recovered.entries.into_keys().collect()), (note, vec![6, 7, 8, 9]));
        disk
    }

    fn check_refused(disk: &SimDisk, text: &str) {
        for open in [open, open_or_create] {
            assert_eq!(open(disk).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn interrupted_purge_is_completed_at_the_next_start() {
        let disk = used();
        // Simulates a power failure after the note of a purge up to entry 20 was written, but before the log
        // was purged.
        let mut files = open(&disk).unwrap();
        write_checked(&disk, &files.snapshot_path(), &snapshot(log_id(3, 20))).unwrap();
        let note = LogNote { purged: Some(log_id(3, 20)), ..files.recovered.note };
        files.log.set_note(STREAM, &log_store::encode(&note)).unwrap();
        files.log.sync().unwrap();
        disk.crash_clean();
        append(&mut open(&disk).unwrap(), 3, 21..24);
        disk.crash_clean();
        let entries = open(&disk).unwrap().recovered.entries;
        assert_eq!(entries.into_keys().collect::<Vec<_>>(), [21, 22, 23]);
    }

    #[test]
    fn file_errors_are_reported_precisely() {
        let disk = used();
        disk.fail(Operation::Read, 0);
        let error = open(&disk).unwrap_err().to_string();
        let text = "cannot use the data directory /data/raft: cannot read /data/raft/snapshot: \
                    simulated input/output error; check the disk, then restart; if the error remains, \
                    see \"An unreadable file\" in docs/operations.md";
        assert_eq!(error, text);

        let mut files = open(&disk).unwrap();
        files.log.set_note(STREAM, &versioned::encode(2, &0_u64)).unwrap();
        files.log.sync().unwrap();
        check_refused(
            &disk,
            "/data/raft/log was written by a newer release, in version 2 of its format; start that release",
        );

        let disk = used();
        disk.flip_bit(&Path::new(DIR).join("log/format"), 30, 0).unwrap();
        let text = "the control-plane log in /data/raft is damaged: the format file of the log cannot be used: /data/raft/log/format is damaged: its checksum does not match; start with an empty --data-dir, with --seeds and, in a secure cluster, a valid join token: the node then copies its data from other nodes, if they have it; keep the old directory";
        check_refused(&disk, text);
    }

    /// Flips a bit in each part of the log's first entries: the creation, the votes and the records.
    #[test]
    fn damaged_log_is_refused() {
        let segment = Path::new(DIR).join("log/0000000001.seg");
        for byte in (0..1_000).step_by(7) {
            let disk = used();
            disk.flip_bit(&segment, byte, 3).unwrap();
            for open in [open, open_or_create] {
                let is_released = open(&disk).is_ok_and(|files| files.recovered.entries.len() == 4);
                assert!(is_released || open(&disk).is_err(), "byte {byte}: damage was not noticed");
            }
        }
    }

    #[test]
    fn lost_vote_is_noticed() {
        let text = "/data/raft/log is older than the control-plane files in /data/raft, which cannot be used with it; start with an empty --data-dir, with --seeds and, in a secure cluster, a valid join token: the node then copies its data from other nodes, if they have it; keep the old directory";
        let disk = used();
        write_checked(&disk, &Path::new(DIR).join(SNAPSHOT_FILE), &snapshot(log_id(4, 5))).unwrap();
        check_refused(&disk, text);

        let disk = used();
        let mut files = open(&disk).unwrap();
        let note = LogNote { vote: None, ..files.recovered.note };
        files.log.set_note(STREAM, &log_store::encode(&note)).unwrap();
        files.log.sync().unwrap();
        check_refused(&disk, text);
    }

    #[test]
    fn log_without_its_snapshot_is_refused() {
        let disk = used();
        disk.remove(&Path::new(DIR).join(SNAPSHOT_FILE)).unwrap();
        check_refused(
            &disk,
            "/data/raft/snapshot is gone, and the control-plane log in /data/raft cannot be used without it; \
             start with an empty --data-dir, with --seeds and, in a secure cluster, a valid join token: the node then copies its data from other nodes, if they have it; keep the old directory",
        );
    }

    /// `recover` would apply the remaining entries to the outdated state, and make the result permanent.
    #[test]
    fn snapshot_older_than_the_purged_entries_is_refused() {
        let (disk, path) = (used(), Path::new(DIR).join(SNAPSHOT_FILE));
        write_checked(&disk, &path, &snapshot(log_id(3, 4))).unwrap();
        assert_matches!(open(&disk), Err(DataDirError::FileOutdated { file, .. }) if file == path);
    }

    #[test]
    fn files_of_another_data_directory_are_refused() {
        let disk = used();
        let open = RaftFiles::open(Arc::new(disk.clone()), Path::new(DIR), StoreId(9), false);
        let text = "the control-plane log in /data/raft belongs to another data directory, 0000000000000007 and not 0000000000000009; put it back there, or start with an empty --data-dir, with --seeds and, in a secure cluster, a valid join token: the node then copies its data from other nodes, if they have it; keep the old directory";
        assert_eq!(open.unwrap_err().to_string(), text);
    }

    #[test]
    fn deleted_log_is_not_recreated() {
        let disk = used();
        for name in disk.list(&Path::new(DIR).join(LOG_DIR)).unwrap() {
            disk.remove(&Path::new(DIR).join(LOG_DIR).join(name)).unwrap();
        }
        for open in [open, open_or_create] {
            assert_matches!(open(&disk), Err(DataDirError::LogMissing { .. }));
        }
        disk.remove(&Path::new(DIR).join(SNAPSHOT_FILE)).unwrap();
        assert_matches!(open(&disk), Err(DataDirError::LogMissing { .. }));
        assert_matches!(open(&SimDisk::new()), Err(DataDirError::LogMissing { .. }));
    }

    #[test]
    fn creation_of_the_files_is_completed_after_a_crash() {
        let endings: [fn(&SimDisk); 4] =
            [SimDisk::crash_clean, |disk| disk.crash(1), |disk| disk.crash(2), SimDisk::kill];
        for ending in endings {
            for count in 0.. {
                let disk = SimDisk::new();
                disk.stop_after(count);
                let is_done = open_or_create(&disk).is_ok();
                ending(&disk);
                let files = open_or_create(&disk).unwrap();
                assert_eq!((files.recovered.note.vote, files.recovered.entries.len()), (None, 0));
                // The opened files must be durable, no matter what the previous process has synced.
                disk.crash_clean();
                open(&disk).unwrap();
                if is_done {
                    break;
                }
            }
        }
    }
}
