//! Progress of the replicas that this node copies, and the rate at which it sends copies to others.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_core::id::NodeId;
use clusterkit_core::replica::{LogChange, ReplicaKey};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;
use parking_lot::Mutex;

/// Size of the log records that replicas have received since their progress was first asked for, in bytes.
#[derive(Debug, Default)]
pub(crate) struct ReceivedBytes(BTreeMap<ReplicaKey, u64>);

impl ReceivedBytes {
    /// Counts the records of a log change, if the progress of the replica was asked for.
    pub(crate) fn count(&mut self, key: ReplicaKey, change: &LogChange) {
        if self.0.is_empty() {
            return;
        }
        if let (LogChange::Append { records, .. }, Some(bytes)) = (change, self.0.get_mut(&key)) {
            *bytes += records.iter().map(|record| record.bytes() as u64).sum::<u64>();
        }
    }

    /// Returns the number of bytes so far. Counting starts with the first call.
    pub(crate) fn bytes(&mut self, key: ReplicaKey) -> u64 {
        *self.0.entry(key).or_default()
    }

    /// Removes replicas that have caught up, or are no longer placed on `me`.
    pub(crate) fn retain(&mut self, me: &NodeId, topology: &Topology) {
        self.0.retain(|key, _| {
            let record = topology.partition(key.partition);
            record.is_some_and(|record| {
                let is_placed = record.replica(me).is_some_and(|replica| replica.uid == key.uid);
                is_placed && !record.is_electable(me)
            })
        });
    }
}

/// Progress of an incoming snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SnapshotProgress {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    pub(crate) entries_total: u64,
}

impl SnapshotProgress {
    /// Estimates the total size of the snapshot, in bytes, from the average size of the received entries.
    fn bytes_total(self) -> Option<u64> {
        let total = u128::from(self.bytes) * u128::from(self.entries_total);
        u64::try_from(total.checked_div(u128::from(self.entries))?).ok()
    }
}

/// Progress of a replica that is being copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CopyProgress {
    /// The last snapshot, if the replica needed one.
    snapshot: SnapshotProgress,
    streamed: u64,
    applied: u64,
}

impl CopyProgress {
    /// Returns the updated progress. A snapshot that has arrived is no longer reported, but still counts.
    pub(crate) fn after(self, snapshot: Option<SnapshotProgress>, streamed: u64, applied: u64) -> Self {
        Self { snapshot: snapshot.unwrap_or(self.snapshot), streamed, applied }
    }

    /// Returns the received bytes, and the expected total if it can be estimated.
    pub(crate) fn progress(self) -> (u64, Option<u64>) {
        let total = self.snapshot.bytes_total().map(|total| total.saturating_add(self.streamed));
        (self.snapshot.bytes.saturating_add(self.streamed), total)
    }
}

/// Limits the rate of sent data, so that clients get their share of disks and network.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    /// Time until which the data that was sent so far uses up the rate.
    taken_until: Mutex<Instant>,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, taken_until: Mutex::new(Instant::ORIGIN) }
    }

    /// Counts data that is sent now. Returns when the next data may be sent, by any sender.
    pub(crate) fn take(&self, now: Instant, bytes: usize) -> Instant {
        let micros = (bytes as u64).saturating_mul(1_000_000) / self.bytes_per_second;
        let mut taken_until = self.taken_until.lock();
        *taken_until = (*taken_until).max(now) + Duration::from_micros(micros);
        *taken_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_transfers_share_one_rate() {
        let pace = RateLimiter::new(1_000);
        let at = |millis| Instant::at(Duration::from_millis(millis));
        assert_eq!(pace.take(at(5_000), 500), at(5_500));
        assert_eq!(pace.take(at(5_100), 1_000), at(6_500), "another transfer waits for the first");
        assert_eq!(pace.take(at(9_000), 10), at(9_010), "an unused rate is not saved up");
    }

    #[test]
    fn progress_shows_the_expected_size_and_whether_the_copy_advances() {
        let arriving = |bytes, entries| Some(SnapshotProgress { bytes, entries, entries_total: 40 });
        let begun = CopyProgress::default().after(arriving(0, 0), 0, 0);
        assert_eq!(begun.progress(), (0, None));
        let half = begun.after(arriving(500, 20), 0, 0);
        assert_eq!(half.progress(), (500, Some(1_000)));
        assert_eq!(half.after(arriving(500, 20), 0, 0), half);
        let whole = half.after(arriving(900, 40), 0, 0);
        let behind = whole.after(None, 70, 9);
        assert_eq!(behind.progress(), (970, Some(970)));
        assert_ne!(behind.after(None, 70, 10), behind, "the replica has applied records");
        assert_eq!(CopyProgress::default().after(None, 70, 9).progress(), (70, None));
    }
}
