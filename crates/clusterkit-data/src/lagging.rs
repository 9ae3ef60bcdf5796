//! Keeps log records for followers that are sent a snapshot, until they have caught up.

use std::collections::BTreeMap;

use clusterkit_core::id::NodeId;
use clusterkit_core::replica::ReplicaKey;
use clusterkit_core::time::Instant;

use crate::limits::TAIL_KEPT_MAX;
use crate::storage::KeptTail;

/// A replica that this node leads, and one of its followers.
pub(crate) type FollowerKey = (ReplicaKey, NodeId);

/// The log tails that are kept for each follower.
///
/// Invariant: at most two tails per follower. A new snapshot may be sent while the follower is still
/// installing the previous one, and the follower then continues from the previous one.
#[derive(Debug, Default)]
pub(crate) struct LaggingFollowers(BTreeMap<FollowerKey, Vec<Tail>>);

#[derive(Debug)]
struct Tail {
    kept: KeptTail,
    start: u64,
    /// Deadline for the next progress of the follower.
    until: Instant,
}

impl LaggingFollowers {
    /// Keeps the log from `end` on, because a snapshot that ends at `end` is being sent.
    pub(crate) fn insert(&mut self, now: Instant, follower: FollowerKey, end: u64, kept: KeptTail) {
        kept.begin_at(end);
        let tails = self.0.entry(follower).or_default();
        tails.retain(|tail| !tail.kept.is_evicted());
        tails.truncate(1);
        tails.push(Tail { kept, start: end, until: now + TAIL_KEPT_MAX });
    }

    /// Releases the records that followers have. Releases everything for a follower that makes no progress,
    /// unless a snapshot is being sent to it. `first_missing` returns the first offset that a follower lacks, or
    /// `None` if it lacks nothing.
    pub(crate) fn release(
        &mut self,
        now: Instant,
        is_sending: impl Fn(&FollowerKey) -> bool,
        first_missing: impl Fn(&FollowerKey) -> Option<u64>,
    ) {
        self.0.retain(|follower, tails| {
            let Some(next) = first_missing(follower) else { return false };
            if let Some(newest) = tails.last_mut().filter(|_| is_sending(follower)) {
                newest.until = now + TAIL_KEPT_MAX;
            }
            tails.retain_mut(|tail| tail.is_needed(now, next));
            !tails.is_empty()
        });
    }
}

impl Tail {
    fn is_needed(&mut self, now: Instant, next: u64) -> bool {
        if next > self.start {
            self.start = next;
            self.until = now + TAIL_KEPT_MAX;
            self.kept.begin_at(next);
        }
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use clusterkit_core::id::{PartitionId, ReplicaUid};

    use super::*;
    use crate::storage::Tails;

    const KEY: ReplicaKey = ReplicaKey { partition: PartitionId(1), uid: ReplicaUid(1) };

    struct Bench {
        tails: Arc<Tails>,
        behind: LaggingFollowers,
        now: Instant,
    }

    impl Bench {
        fn new() -> Self {
            Self { tails: Arc::default(), behind: LaggingFollowers::default(), now: Instant::ORIGIN }
        }

        fn send(&mut self, end: u64) {
            let follower = (KEY, NodeId::new("b").unwrap());
            self.behind.insert(self.now, follower, end, self.tails.keep(KEY));
        }

        /// Returns the offset from which on the log is kept after a pause.
        fn after(&mut self, pause: Duration, is_sending: bool, first_missing: Option<u64>) -> Option<u64> {
            self.now = self.now + pause;
            self.behind.release(self.now, |_| is_sending, |_| first_missing);
            self.tails.starts().get(&KEY).copied()
        }
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_log_after_a_snapshot_is_kept_until_the_follower_has_it() {
        let mut bench = Bench::new();
        bench.send(100);
        assert_eq!(bench.after(TAIL_KEPT_MAX * 9, true, Some(0)), Some(100), "the snapshot is being sent");
        assert_eq!(bench.after(SECOND, false, Some(0)), Some(100), "the snapshot is being installed");
        assert_eq!(bench.after(SECOND, false, Some(100)), Some(100));
        assert_eq!(bench.after(TAIL_KEPT_MAX - SECOND * 3, false, Some(170)), Some(170));
        assert_eq!(
            bench.after(TAIL_KEPT_MAX - SECOND, false, Some(170)),
            Some(170),
            "the follower made progress"
        );
        assert_eq!(bench.after(SECOND, false, None), None);
    }

    #[test]
    fn the_log_is_released_if_a_follower_makes_no_progress() {
        let mut bench = Bench::new();
        bench.send(100);
        assert_eq!(bench.after(SECOND, true, Some(7)), Some(100));
        assert_eq!(bench.after(TAIL_KEPT_MAX, false, Some(7)), None);
    }

    #[test]
    fn an_evicted_tail_does_not_displace_another() {
        let mut bench = Bench::new();
        bench.send(100);
        bench.tails.evict(KEY, 100);
        bench.send(200);
        bench.send(300);
        assert_eq!(bench.after(SECOND, true, Some(0)), Some(200));
    }

    #[test]
    fn a_follower_may_continue_from_the_previous_snapshot() {
        let mut bench = Bench::new();
        for end in [100, 200, 300] {
            bench.send(end);
        }
        assert_eq!(bench.after(SECOND, true, Some(0)), Some(100));
        assert_eq!(bench.after(SECOND, true, Some(150)), Some(150));
        assert_eq!(
            bench.after(TAIL_KEPT_MAX, true, Some(150)),
            Some(300),
            "the tail of the first snapshot has expired"
        );
    }
}
