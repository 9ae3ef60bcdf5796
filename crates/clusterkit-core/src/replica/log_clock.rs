//! Timestamps of records: wall-clock time that never decreases, and doesn't jump within an epoch (rule W3).

use core::time::Duration;

use super::record::LogTime;
use crate::time::Instant;

/// Difference above which a wall clock that is behind the log is reported.
const BEHIND_MAX: Duration = Duration::from_mins(1);
/// Maximum difference in speed between a leader's time and its monotonic clock, in percent. Within this
/// limit the time approaches the wall clock.
const SLEW_PERCENT: i128 = 10;
/// Speed of the time for readers of a follower, in percent of the follower's monotonic clock. The leader's
/// time may run `SLEW_PERCENT` slow, and the clocks of both nodes may be off by 5 % each, so a follower is
/// never ahead of its leader.
const FOLLOWER_PERCENT: u128 = 80;

/// Returns the time for readers of a replica that doesn't lead: `last`, the timestamp of the last committed
/// record, plus a part of the time since `heard_at`, when the replica learned of the commit. This time is
/// never later than the leader's time, so nothing expires early, and it continues while there are no writes
/// or no leader. Zero if no record is known.
pub(super) fn follower_time(now: Instant, last: LogTime, heard_at: Instant) -> LogTime {
    if last == LogTime(0) {
        return last;
    }
    let passed_ms = now.since(heard_at).as_millis() * FOLLOWER_PERCENT / 100;
    LogTime(last.0.saturating_add(u64::try_from(passed_ms).unwrap_or(u64::MAX)))
}

/// Clock for the timestamps of a leader's records. It starts at the wall clock at the time of the election,
/// advances with the monotonic clock, and slowly approaches the wall clock. The difference to the wall
/// clock is only updated when a record gets its timestamp, so that all reads until the next record see the
/// same clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LeaderClock {
    anchored_at: Instant,
    anchor_us: i128,
    /// Difference of the wall clock at the anchor, in microseconds. Positive if the wall clock was ahead.
    /// It is corrected gradually.
    ahead_us: i128,
}

impl LeaderClock {
    /// Starts the clock at the wall clock, or at the time that the log has reached, if that is later. The
    /// second value is the number of milliseconds by which the wall clock is behind the log, if this is
    /// more than a minute. A wall clock ahead of the log is normal, because the node may have been down.
    pub(super) fn new(now: Instant, wall_ms: u64, carried: LogTime) -> (Self, Option<u64>) {
        let behind_ms = carried.0.saturating_sub(wall_ms);
        let is_wrong = u128::from(behind_ms) > BEHIND_MAX.as_millis();
        let anchor_us = i128::from(wall_ms.max(carried.0)) * 1_000;
        let ahead_us = i128::from(wall_ms) * 1_000 - anchor_us;
        (Self { anchored_at: now, anchor_us, ahead_us }, is_wrong.then_some(behind_ms))
    }

    /// Returns the timestamp for the next record.
    pub(super) fn stamp(&mut self, now: Instant, wall_ms: u64, last: LogTime) -> LogTime {
        self.anchor_us = self.micros(now).max(i128::from(last.0) * 1_000);
        self.anchored_at = now;
        self.ahead_us = i128::from(wall_ms) * 1_000 - self.anchor_us;
        self.time(now, last)
    }

    /// Returns the timestamp that a record would get now. This is the time for readers.
    pub(super) fn time(&self, now: Instant, last: LogTime) -> LogTime {
        LogTime(u64::try_from(self.micros(now) / 1_000).unwrap_or(u64::MAX).max(last.0))
    }

    fn micros(&self, now: Instant) -> i128 {
        let elapsed = i128::try_from(now.since(self.anchored_at).as_micros()).unwrap_or(i128::MAX / 2);
        let slew = elapsed * SLEW_PERCENT / 100;
        self.anchor_us + elapsed + self.ahead_us.clamp(-slew, slew)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn at(ms: u64) -> Instant {
        Instant::at(Duration::from_millis(ms))
    }

    #[test]
    fn a_jump_of_the_wall_clock_is_followed_slowly() {
        let (mut stamps, ahead) = LeaderClock::new(at(0), HOUR_MS, LogTime(HOUR_MS));
        assert_eq!(ahead, None);
        let mut check =
            |now, wall, expect| assert_eq!(stamps.stamp(at(now), wall, LogTime(0)), LogTime(expect));
        check(1_000, HOUR_MS + 1_000, HOUR_MS + 1_000);
        // The jump is noticed when a record gets its timestamp, and is corrected gradually from then on.
        check(2_000, 3 * HOUR_MS, HOUR_MS + 2_000);
        check(3_000, 0, HOUR_MS + 3_100);
        check(4_000, HOUR_MS + 3_900, HOUR_MS + 4_000);
        check(24_000, 0, HOUR_MS + 23_900);
    }

    #[test]
    fn the_time_neither_jumps_nor_decreases_after_a_long_time_without_writes() {
        let (mut stamps, _) = LeaderClock::new(at(0), HOUR_MS, LogTime(0));
        let last = stamps.stamp(at(0), HOUR_MS, LogTime(0));
        let ten_hours = 10 * HOUR_MS;
        assert_eq!(stamps.time(at(ten_hours), last), LogTime(HOUR_MS + ten_hours));
        // This holds whatever the wall clock shows by then.
        let next = stamps.stamp(at(ten_hours), 0, last);
        assert_eq!(next, LogTime(HOUR_MS + ten_hours));
        assert_eq!(stamps.time(at(ten_hours + 1_000), next), LogTime(next.0 + 900));
    }

    #[test]
    fn timestamps_never_decrease() {
        let (mut stamps, _) = LeaderClock::new(at(0), 0, LogTime(500));
        assert_eq!(stamps.stamp(at(0), 0, LogTime(500)), LogTime(500));
        assert_eq!(stamps.stamp(at(100), 0, LogTime(700)), LogTime(700));
    }

    #[test]
    fn the_time_of_a_follower_advances_and_stays_behind_the_slowest_leader() {
        let (slow_leader, _) = LeaderClock::new(at(0), 0, LogTime(HOUR_MS));
        for passed_ms in [0, 1, 5_000, 10 * HOUR_MS] {
            // The follower's clock runs 5 % fast, the leader's 5 % slow.
            let (followed, led) = (at(passed_ms * 105 / 100), at(passed_ms * 95 / 100));
            let time = follower_time(followed, LogTime(HOUR_MS), at(0));
            assert!(time <= slow_leader.time(led, LogTime(HOUR_MS)), "{passed_ms}: {time:?}");
            assert!(time.0 >= HOUR_MS + passed_ms * 3 / 4, "{passed_ms}: {time:?}");
        }
        assert_eq!(follower_time(at(5_000), LogTime(0), at(0)), LogTime(0), "no record is known");
    }

    #[test]
    fn a_wall_clock_behind_the_log_is_reported() {
        let check = |wall, carried, expect| {
            assert_eq!(LeaderClock::new(at(0), wall, LogTime(carried)).1, expect);
        };
        check(HOUR_MS, HOUR_MS + 60_000, None);
        check(HOUR_MS, HOUR_MS + 60_001, Some(60_001));
        check(2 * HOUR_MS, HOUR_MS, None);
        check(HOUR_MS, 0, None);
    }
}
