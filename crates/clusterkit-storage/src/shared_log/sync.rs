//! Making entries durable, and freeing segments that are no longer needed.

use bytes::BufMut;

use super::error::LogError;
use super::stream::StreamLoss;
use super::{EntryKind, SegmentId, SharedLog, StreamId};
use crate::disk::DiskError;

/// Size of the file `mark`, in bytes: the number below which all entries are durable (8) and its CRC-32C (4).
pub(super) const MARK_BYTES: usize = 12;

impl SharedLog {
    /// Makes all earlier changes durable with one sync, or with none if they already are. After an error,
    /// it is unknown whether the changes since the last sync are durable. Also fails if another program has removed or
    /// replaced a segment with such changes.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.check_poisoned()?;
        if self.synced_end != self.number_next {
            // The log stays poisoned if a step fails.
            self.poisoned = true;
            self.write_durably()?;
            self.poisoned = false;
        }
        // Segments can be dead without a new entry, if a crash has lost the entries that freed them.
        self.free_dead()
    }

    /// Makes all earlier changes durable like [`sync`](Self::sync), and then the file `mark`, so that the
    /// next opening can tell damage to any of them from a torn tail. Takes up to two syncs.
    pub fn sync_with_mark(&mut self) -> Result<(), LogError> {
        self.sync()?;
        // The log stays poisoned if the sync fails.
        self.poisoned = true;
        self.mark.sync_data()?;
        self.poisoned = false;
        Ok(())
    }

    pub(super) fn write_durably(&mut self) -> Result<(), DiskError> {
        self.flush()?;
        for segment in self.unsynced.iter().chain([&self.active]) {
            segment.file.sync_data()?;
            // The sync of a removed file succeeds, but the next opening would not find its entries.
            segment.file.check_path(&segment.path)?;
        }
        self.unsynced.clear();
        self.synced_end = self.number_next;
        self.write_mark()
    }

    /// Writes the file `mark` with the number up to which the log is synced, for the next opening. Only
    /// [`SharedLog::sync_with_mark`] syncs the file itself.
    pub(super) fn write_mark(&self) -> Result<(), DiskError> {
        self.mark.write_at(0, &mark_bytes(self.synced_end))
    }

    /// Frees segments without needed records by appending an entry for each. Once that entry is durable, so
    /// are all earlier entries, including those that made the segment unneeded, and its file can be removed.
    /// If there is no room for the entry, a later sync frees the segment.
    fn free_dead(&mut self) -> Result<(), LogError> {
        let dead: Vec<SegmentId> = self.sealed.keys().copied().filter(|id| self.is_dead(*id)).collect();
        if dead.is_empty() || !self.record_losses()? {
            return Ok(());
        }
        for id in dead {
            if self.has_room_for_entry() {
                let number = self.push(EntryKind::Free, StreamId(0), u64::from(id.0), &[])?;
                let segment = self.sealed.remove(&id).expect("the segment was just found");
                self.segments_without_table.remove(&id);
                self.segments_with_hole.remove(&id);
                self.obsolete_files.push((number, segment.path.to_path_buf()));
            }
        }
        Ok(())
    }

    /// Appends an entry for each stream whose loss is not recorded yet. The proof of the loss may lie in a
    /// segment that is about to be freed, and an older segment may have a truncated record that would then be
    /// taken for the lost one. Returns true if there was room for all entries.
    fn record_losses(&mut self) -> Result<bool, LogError> {
        let losses = self.index.streams().filter(|(_, stream)| stream.loss() != stream.recorded_loss);
        let losses: Vec<(StreamId, StreamLoss)> = losses.map(|(id, stream)| (id, stream.loss())).collect();
        for (id, loss) in losses {
            if !self.has_room_for_entry() {
                return Ok(false);
            }
            self.push(EntryKind::Lose, id, u64::from(loss.bits()), &[])?;
        }
        Ok(true)
    }

    fn is_dead(&self, id: SegmentId) -> bool {
        let needed = self.segments_without_table.range(id.next()..).next().is_some();
        // A segment without a table proves nothing, and has to be freed before the earlier ones.
        let previous =
            self.sealed.range(..id).next_back().filter(|_| !self.segments_without_table.contains(&id));
        let follows_hole = previous.is_some_and(|(previous, _)| self.segments_with_hole.contains(previous));
        self.index.live_bytes(id) == 0 && !needed && !follows_hole
    }
}

pub(super) fn mark_bytes(synced_end: u64) -> Vec<u8> {
    let mut bytes = synced_end.to_le_bytes().to_vec();
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes
}

/// Returns the number in the file `mark`, if its checksum matches. Otherwise the file proves nothing: it is
/// the only data that is overwritten in place, so a crash may tear it.
pub(super) fn mark_in(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    (bytes == mark_bytes(number)).then_some(number)
}
