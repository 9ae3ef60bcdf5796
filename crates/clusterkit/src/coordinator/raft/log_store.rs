//! Implements openraft's log storage: entries are kept in memory for reading, and on disk for durability.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_storage::shared_log::SharedLog;
use clusterkit_wire::versioned;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;

use super::config::APPEND_BYTES_MAX;
use super::files::{self, LogNote, Recovered, STREAM};
use super::log_worker::LogWorkerHandle;
use super::types::{LogId, RaftEntry, TypeConfig, Vote};

/// Format version of entries and notes.
const RECORD_VERSION: u8 = 1;

/// Handle of the log. Clones share the log.
///
/// Invariants:
/// - `entries` contains all entries that are on disk or about to be written and aren't purged, without gaps.
///   The snapshot policy limits their number;
/// - the lock is only held for access to the map, never across an `await`.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    worker: LogWorkerHandle,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Debug)]
struct Cache {
    entries: BTreeMap<u64, StoredEntry>,
    note: LogNote,
}

/// A log entry and its size on disk, in bytes. Its size in a message is about the same.
#[derive(Debug)]
pub(super) struct StoredEntry {
    pub(super) entry: RaftEntry,
    pub(super) bytes: usize,
}

impl LogStore {
    /// Creates the log from the content of its files.
    pub(super) fn new(worker: LogWorkerHandle, recovered: Recovered) -> Self {
        let Recovered { note, entries, .. } = recovered;
        Self { worker, cache: Arc::new(Mutex::new(Cache { entries, note })) }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + std::fmt::Debug + Send,
    {
        Ok(self.cache.lock().entries.range(range).map(|(_, stored)| stored.entry.clone()).collect())
    }

    /// Returns as many entries as fit into one append message. Always includes the first one, because
    /// otherwise an oversized entry would block all later ones.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (_, stored) in self.cache.lock().entries.range(start..end) {
            bytes += stored.bytes;
            if bytes > APPEND_BYTES_MAX && !entries.is_empty() {
                break;
            }
            entries.push(stored.entry.clone());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cache.lock().note.vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let cache = self.cache.lock();
        let last = cache.entries.last_key_value().map(|(_, stored)| stored.entry.log_id);
        let purged = cache.note.purged;
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.or(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let note = LogNote { vote: Some(*vote), ..self.cache.lock().note };
        // The vote may be the last change before a power failure. Without a durable mark, a damaged vote
        // would then be taken for an incomplete write, and the node could vote twice in the same term.
        let save = move |log: &mut SharedLog| {
            log.set_note(STREAM, &encode(&note))?;
            Ok(log.sync_with_mark()?)
        };
        self.worker.change(Box::new(save)).await?;
        self.cache.lock().note = note;
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let Some(first) = entries.first().map(|entry| entry.log_id.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let records: Vec<_> = entries.iter().map(encode).collect();
        let stored = entries.into_iter().zip(&records).map(|(entry, record)| {
            let index = entry.log_id.index;
            (index, StoredEntry { entry, bytes: record.len() })
        });
        self.cache.lock().entries.extend(stored);
        let append = move |log: &mut SharedLog| log.append(STREAM, first, &records);
        self.worker.begin_change(Box::new(append), Box::new(|outcome| callback.io_completed(outcome))).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_gone = last.map_or(0, |log_id| log_id.index + 1);
        drop(self.cache.lock().entries.split_off(&first_gone));
        let truncate = move |log: &mut SharedLog| {
            let records = log.stream(STREAM).map_or(0..0, |stream| stream.records);
            log.truncate(STREAM, first_gone.clamp(records.start, records.end))
        };
        self.worker.change(Box::new(truncate)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let note = {
            let mut cache = self.cache.lock();
            cache.entries = cache.entries.split_off(&(log_id.index + 1));
            cache.note.purged = Some(log_id);
            cache.note
        };
        self.worker.change(Box::new(move |log| files::purge(log, &note))).await
    }
}

pub(super) fn encode<T: serde::Serialize>(value: &T) -> Bytes {
    Bytes::from(versioned::encode(RECORD_VERSION, value))
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, versioned::DecodeError> {
    versioned::decode(bytes, RECORD_VERSION..=RECORD_VERSION)
}

#[cfg(test)]
mod tests {
    use clusterkit_core::control::{Command, LivenessChange};
    use clusterkit_core::id::{Incarnation, NodeId, StoreId};
    use clusterkit_core::limits::{ENTRY_BYTES_MAX, NODE_ID_BYTES_MAX, NODES_MAX, TEXT_BYTES_MAX};
    use clusterkit_core::topology::Liveness;
    use clusterkit_sim_disk::SimDisk;
    use clusterkit_storage::disk::{Disk as _, OpenMode};
    use openraft::{EntryPayload, Membership};
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::super::files::RaftFiles;
    use super::super::types::{CommandBatch, RaftNode};
    use super::*;

    /// Returns an entry of at least this size.
    fn entry(index: u64, bytes: usize) -> RaftEntry {
        let node = NodeId::new(&"n".repeat(60)).unwrap();
        let change = LivenessChange { node, incarnation: Incarnation(1), liveness: Liveness::Dead };
        let batch = CommandBatch::new(&[Command::SetLiveness { changes: vec![change; bytes / 60] }]);
        let log_id = LogId::new_term_index(1, index);
        RaftEntry { log_id, payload: EntryPayload::Normal(batch.unwrap()) }
    }

    async fn log_of(sizes: &[usize]) -> LogStore {
        let (worker, recovered) = LogWorkerHandle::on_disk(&SimDisk::new());
        let mut log = LogStore::new(worker, recovered);
        let entries: Vec<_> = (0..).zip(sizes).map(|(index, bytes)| entry(index, *bytes)).collect();
        log.append(entries, IOFlushed::noop()).await.unwrap();
        log
    }

    #[tokio::test]
    async fn append_messages_respect_the_size_limit() {
        let (small, half, large) = (100, APPEND_BYTES_MAX / 2 - 100, 2 * APPEND_BYTES_MAX);
        let mut log = log_of(&[small, half, half, small, large, small]).await;
        let mut counts = Vec::new();
        let mut next = 0;
        while next < 6 {
            let entries = log.limited_get_log_entries(next, 6).await.unwrap();
            counts.push(entries.len());
            next += entries.len() as u64;
        }
        assert_eq!(counts, [2, 2, 1, 1], "an oversized entry is sent alone");
        assert_eq!(
            log.limited_get_log_entries(0, 1).await.unwrap().len(),
            1,
            "the requested range is respected"
        );
        assert_eq!(
            log.try_get_log_entries(0..6).await.unwrap().len(),
            6,
            "reads for applying entries are not limited"
        );
    }

    #[tokio::test]
    async fn damaged_last_vote_is_noticed_after_a_power_failure() {
        let disk = SimDisk::new();
        let (worker, recovered) = LogWorkerHandle::on_disk(&disk);
        LogStore::new(worker, recovered).save_vote(&Vote::new_committed(3, 1)).await.unwrap();
        disk.crash_clean();
        let open = || RaftFiles::open(Arc::new(disk.clone()), Path::new("/raft"), StoreId(1), false);
        open().unwrap();
        disk.crash_clean();
        let segment = Path::new("/raft/log/0000000001.seg");
        let mut bytes = vec![0; 1 << 20];
        disk.open(segment, OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        disk.flip_bit(segment, last as u64, 0).unwrap();
        open().unwrap_err();
    }

    /// Membership entries aren't checked against the size limit like commands, so their largest size must
    /// fit.
    #[test]
    fn membership_of_the_largest_cluster_fits_into_one_entry() {
        let node = RaftNode { node: "n".repeat(NODE_ID_BYTES_MAX), addr: "a".repeat(TEXT_BYTES_MAX) };
        let stores = (0..=u64::MAX).rev().take(2 * NODES_MAX);
        let members: BTreeMap<_, _> = stores.map(|store| (store, node.clone())).collect();
        let voters: BTreeSet<_> = members.keys().copied().collect();
        let membership = Membership::new(vec![voters.clone(), voters], members).unwrap();
        let log_id = LogId::new_term_index(u64::MAX, u64::MAX);
        let entry = RaftEntry { log_id, payload: EntryPayload::Membership(membership) };
        assert!(encode(&entry).len() < ENTRY_BYTES_MAX, "twice the maximum number of members fits");
    }
}
