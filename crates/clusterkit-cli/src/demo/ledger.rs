//! Records all writes and their results, and compares them with the stored data.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clusterkit_client::{Error, Kv};

use crate::failure::{Failure, Result};

/// Number of keys that are read together.
const KEYS_PER_READ: usize = 1_024;

/// The results of all writes of a load, as seen by its clients.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The result of each write, by the name that determines its partition and by its number.
    pub(super) writes: BTreeMap<(String, u32), Outcome>,
    waits: Vec<Wait>,
    /// The waits of partitions whose latest write has failed.
    open_waits: BTreeMap<u32, Wait>,
    /// The number of errors with each message.
    pub(super) errors: BTreeMap<String, u64>,
}

/// The result of a write, as seen by its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Acked,
    /// The write may have been applied.
    Unknown,
    /// Nothing was written.
    Failed,
    /// The write was refused because its element already existed, so it was applied twice.
    Duplicated,
    /// The write was acknowledged, but the next read didn't return it.
    Lost,
}

impl Outcome {
    pub(super) fn of(result: &Result<(), Error>) -> Self {
        match result {
            Ok(()) => Self::Acked,
            Err(Error::AlreadyExists { .. }) => Self::Duplicated,
            Err(error) if error.may_have_taken_effect() => Self::Unknown,
            Err(_) => Self::Failed,
        }
    }
}

/// The time from when a write was due until its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub(super) partition: u32,
    pub(super) due: Instant,
    pub(super) at: Instant,
}

/// The result of the comparison.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) acked: u64,
    pub(super) lost: u64,
    pub(super) duplicated: u64,
    pub(super) unknown: u64,
    /// Number of repeated deliveries of jobs.
    pub(super) redelivered: u64,
    /// Number of edges that are stored at their start nodes.
    pub(super) edges_out: u64,
    /// Number of edges that are stored at their end nodes.
    pub(super) edges_in: u64,
    /// Whether the edges at start nodes and end nodes differ.
    pub(super) edges_differ: bool,
}

impl Verdict {
    pub(super) fn add(&mut self, other: Self) {
        self.acked += other.acked;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.unknown += other.unknown;
        self.redelivered += other.redelivered;
        self.edges_out += other.edges_out;
        self.edges_in += other.edges_in;
        self.edges_differ |= other.edges_differ;
    }

    /// Returns true if an acknowledged write was lost or applied twice.
    pub(super) fn is_violation(&self) -> bool {
        self.lost > 0 || self.duplicated > 0 || self.edges_differ
    }

    /// Counts the result of a write. Returns whether the write was acknowledged, and must be there.
    pub(super) fn count(&mut self, outcome: Outcome) -> bool {
        self.acked += u64::from(matches!(outcome, Outcome::Acked | Outcome::Lost));
        self.lost += u64::from(outcome == Outcome::Lost);
        self.unknown += u64::from(outcome == Outcome::Unknown);
        self.duplicated += u64::from(outcome == Outcome::Duplicated);
        outcome == Outcome::Acked
    }
}

impl Ledger {
    /// Records the wait of a write. After a failure, the wait continues until the partition acknowledges a write.
    pub(super) fn note_wait(&mut self, mut wait: Wait, is_acked: bool) {
        wait.due = self.open_waits.remove(&wait.partition).map_or(wait.due, |open| open.due.min(wait.due));
        if is_acked {
            self.waits.push(wait);
        } else {
            self.open_waits.insert(wait.partition, wait);
        }
    }

    /// Returns the longest wait since `from`, for each of the partitions that had a write.
    pub(super) fn waits(&self, partitions: impl IntoIterator<Item = u32>, from: Instant) -> Vec<Duration> {
        partitions
            .into_iter()
            .filter_map(|partition| {
                let all = self.waits.iter().chain(self.open_waits.values());
                let later = all.filter(|wait| wait.partition == partition && wait.at > from);
                later.map(|wait| wait.at - wait.due.max(from)).max()
            })
            .collect()
    }

    /// Reads all keys, and compares them with the recorded writes. A write with an even number has set a new key, the others
    /// have incremented the counter of their partition.
    pub(super) async fn check_keys(&self, kv: &Kv) -> Result<Verdict> {
        let (mut verdict, mut keys) = (Verdict::default(), Vec::new());
        // The numbers of acknowledged and unknown writes of each counter.
        let mut counters = BTreeMap::<&String, Verdict>::new();
        for ((tag, number), outcome) in &self.writes {
            if !number.is_multiple_of(2) {
                counters.entry(tag).or_default().count(*outcome);
            } else if verdict.count(*outcome) {
                keys.push(format!("{tag}.{number}"));
            }
        }
        for keys in keys.chunks(KEYS_PER_READ) {
            for (key, found) in keys.iter().zip(kv.get_many(keys).await) {
                let found = found.map_err(Failure::Demo)?;
                verdict.lost += u64::from(found.is_none_or(|entry| entry.value != key.as_bytes()));
            }
        }
        for (tag, Verdict { acked, unknown, .. }) in counters {
            let found = kv.get(format!("{tag}.count")).await.map_err(Failure::Demo)?;
            let text = found.map_or_default(|entry| entry.value);
            let value: u64 = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
            verdict.acked += acked;
            verdict.unknown += unknown;
            verdict.lost += acked.saturating_sub(value);
            verdict.duplicated += value.saturating_sub(acked + unknown);
        }
        Ok(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the waits of partitions 1 to 3 after a fault at 100 ms. A write has its partition, its times, and its success.
    fn waits_ms(writes: &[(u32, u64, u64, bool)]) -> Vec<u128> {
        let (start, mut ledger) = (Instant::now(), Ledger::default());
        let at = |millis: u64| start + Duration::from_millis(millis);
        for &(partition, due, done, is_acked) in writes {
            ledger.note_wait(Wait { partition, due: at(due), at: at(done) }, is_acked);
        }
        ledger.waits([1, 2, 3], at(100)).iter().map(Duration::as_millis).collect()
    }

    #[test]
    fn waits_count_from_the_fault() {
        let writes = [
            (1, 0, 5, true),
            (1, 90, 130, true),
            (1, 110, 120, true),
            (2, 95, 96, true),
            (3, 120, 150, true),
        ];
        assert_eq!(waits_ms(&writes), [30, 30], "partition 2 has no write after the fault");
    }

    #[test]
    fn writes_that_fail_at_once_do_not_hide_an_outage() {
        let failed = [(1, 200, 201, false), (1, 600, 601, false)];
        assert_eq!(waits_ms(&failed), [401]);
        assert_eq!(waits_ms(&[failed[0], failed[1], (1, 900, 905, true), (1, 2_000, 2_005, true)]), [705]);
    }

    #[test]
    fn a_write_that_the_next_read_has_missed_counts_as_lost() {
        let mut verdict = Verdict::default();
        assert!(!verdict.count(Outcome::Lost));
        assert_eq!(verdict, Verdict { acked: 1, lost: 1, ..Verdict::default() });
    }
}
