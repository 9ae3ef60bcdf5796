//! Views of replicas for queries, and snapshots.

use std::sync::Arc;

use bytes::Bytes;

use super::buffer::{BufferMiss, BufferView};
use super::compact::SnapshotPass;
use super::file::{FileView, StateFile, with_location};
use super::record::Generation;
use crate::state_store::{EntryCollector, Query, RangeResult, ReplicaKey, Snapshot, StateError, StateView};

/// A consistent view of a replica: its changes in the buffer, and its entries in the database below them.
#[derive(Debug)]
pub(super) struct ReplicaView {
    file: Arc<StateFile>,
    replica: ReplicaKey,
    changes: BufferView,
    moment: BufferMiss,
    stored: FileView,
    /// `None` if the database doesn't have the replica yet.
    generation: Option<Generation>,
    /// For a snapshot: the size of the file when the snapshot was taken, in bytes.
    file_bytes: Option<u64>,
    /// Declared after `stored`, so that it is dropped later.
    _pass: SnapshotPass,
}

impl ReplicaView {
    /// Returns a view of the replica as it is now, or `None` if the replica doesn't exist.
    pub(super) fn open(file: Arc<StateFile>, replica: ReplicaKey) -> Result<Option<Self>, StateError> {
        let pass = file.gate.enter();
        // Locked until the database has a view, so that no changes leave the buffer in between.
        let buffers = file.buffers(replica)?;
        let Some(buffer) = buffers.get(&replica) else { return Ok(None) };
        let Some(changes) = buffer.view() else { return Ok(None) };
        let moment = file.buffer.now(buffer);
        let (stored, row) = file.stored_view(replica)?;
        drop(buffers);
        let generation = row.map(|row| row.generation);
        Ok(Some(Self { file, replica, changes, moment, stored, generation, file_bytes: None, _pass: pass }))
    }

    /// Returns a snapshot of the replica as it is now, or `None` if the replica doesn't exist.
    pub(super) fn snapshot(
        file: Arc<StateFile>,
        replica: ReplicaKey,
    ) -> Result<Option<Snapshot>, StateError> {
        file.flush()?;
        let pass = file.gate.enter();
        let (stored, Some(row)) = file.stored_view(replica)? else { return Ok(None) };
        // Changes after the flush aren't part of the snapshot, because the digest in the row doesn't contain them.
        // So the view gets a buffer of its own, which stays empty.
        let buffer = file.new_buffer(Some(row.digest.applied_offset));
        let changes = buffer.view().expect("the replica exists");
        let (moment, generation) = (file.buffer.now(&buffer), Some(row.generation));
        let file_bytes = Some(file.pages.written_bytes());
        let view = Self { file, replica, changes, moment, stored, generation, file_bytes, _pass: pass };
        Ok(Some(Snapshot::new(view, row.digest)))
    }
}

impl Drop for ReplicaView {
    fn drop(&mut self) {
        if let Some(before) = self.file_bytes {
            self.file.slack.note_snapshot(self.file.pages.written_bytes().saturating_sub(before));
        }
    }
}

impl StateView for ReplicaView {
    fn applied_offset(&self) -> u64 {
        self.changes.applied
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if let Some(value) = self.changes.get(key) {
            return Ok(value);
        }
        let Some(generation) = self.generation else { return Ok(None) };
        self.file.read_through(self.replica, self.moment, key, || {
            self.file.run(|_| self.stored.get(self.replica, generation, key))
        })
    }

    fn range(&self, query: &Query<'_>) -> Result<RangeResult, StateError> {
        let mut collector = EntryCollector::new(query);
        let read = self.file.run(|_| {
            let changes = self.changes.range(query);
            self.stored.read_range(self.replica, self.generation, changes, query, &mut collector)
        });
        let last = collector.found.entries.last().map(|(key, _)| &key[..]);
        read.map_err(|error| with_location(error, self.replica, last))?;
        Ok(collector.found)
    }
}
