//! The time of the cluster: a wall-clock time that a minority of wrong clocks can't change (rule W3).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::StoreId;
use crate::time::Instant;

/// Difference up to which wall clocks count as equal. A reading that took longer is too imprecise to use.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The median of this node's wall clock and those of the voters, in milliseconds since 1970.
///
/// Of two clocks in the middle, the earlier one counts, because data that has expired early can't be restored.
/// Readings advance with this node's monotonic clock. So they outvote a jump of its wall clock at once, and a voter
/// still counts while it is down.
#[derive(Debug, Default)]
pub struct ClusterClock {
    /// The wall clock of each other voter, minus this node's monotonic clock, in milliseconds.
    offsets: BTreeMap<StoreId, i128>,
    /// The values of `offsets`, in ascending order.
    sorted: Vec<i128>,
}

impl ClusterClock {
    /// Handles the response of another voter, which was asked for its wall clock at `asked_at`.
    pub fn handle_reading(&mut self, now: Instant, voter: StoreId, asked_at: Instant, wall_ms: u64) {
        if now.since(asked_at) <= CLOCK_TOLERANCE {
            self.offsets.insert(voter, i128::from(wall_ms) - millis(now));
            self.sort();
        }
    }

    /// Forgets the clocks of all nodes except `voters`.
    pub fn handle_voters(&mut self, voters: &BTreeSet<StoreId>) {
        self.offsets.retain(|voter, _| voters.contains(voter));
        self.sort();
    }

    /// Returns the time of the cluster, or this node's wall clock, `own_ms`, if that is within [`CLOCK_TOLERANCE`] of it.
    #[must_use]
    pub fn time(&self, now: Instant, own_ms: u64) -> u64 {
        // The own clock is the median if it is between the two halves of the other clocks.
        let (earlier, later) = self.sorted.split_at(self.sorted.len() / 2);
        let own = i128::from(own_ms) - millis(now);
        let median = own.max(*earlier.last().unwrap_or(&own)).min(*later.first().unwrap_or(&own));
        if median.abs_diff(own) <= CLOCK_TOLERANCE.as_millis() {
            return own_ms;
        }
        u64::try_from(median + millis(now)).unwrap_or(own_ms)
    }

    /// Returns true if so many voters agree with this node's wall clock, `own_ms`, that the others can't outvote it.
    /// `other_count` is the number of voters without this node.
    #[must_use]
    pub fn is_confirmed(&self, now: Instant, own_ms: u64, other_count: usize) -> bool {
        let own = i128::from(own_ms) - millis(now);
        let agreeing = self.sorted.iter().filter(|other| other.abs_diff(own) <= CLOCK_TOLERANCE.as_millis());
        2 * agreeing.count() >= other_count
    }

    fn sort(&mut self) {
        self.sorted = self.offsets.values().copied().collect();
        self.sorted.sort_unstable();
    }
}

fn millis(at: Instant) -> i128 {
    at.elapsed().as_millis().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::at(Duration::from_millis(ms))
    }

    /// Returns a clock that has read these wall clocks at 50 ms.
    fn with(others: &[u64]) -> ClusterClock {
        let mut clock = ClusterClock::default();
        for (voter, wall_ms) in (1..).zip(others) {
            clock.handle_reading(at(50), StoreId(voter), at(0), *wall_ms);
        }
        clock
    }

    #[test]
    fn the_time_is_the_lower_median_of_all_clocks() {
        let times = [0, 10_000, 20_000, u64::MAX];
        for count in 1..=6 {
            for case in 0..1_usize << (2 * count) {
                let mut clocks: Vec<_> = (0..count).map(|node| times[(case >> (2 * node)) % 4]).collect();
                let time = with(&clocks[1..]).time(at(50), clocks[0]);
                clocks.sort_unstable();
                assert_eq!(time, clocks[(count - 1) / 2], "{clocks:?}");
            }
        }
    }

    #[test]
    fn a_node_uses_its_own_clock_within_the_tolerance() {
        let times = [8_999, 9_000, 11_000, 11_001].map(|own| with(&[10_000, 10_000]).time(at(50), own));
        assert_eq!(times, [10_000, 9_000, 11_000, 10_000]);
    }

    #[test]
    fn readings_advance_with_the_monotonic_clock() {
        assert_eq!(with(&[10_000, 10_000]).time(at(5_050), 0), 15_000);
    }

    #[test]
    fn a_clock_is_confirmed_by_a_majority() {
        let confirmed = [2, 3].map(|count| with(&[10_000, 70_000]).is_confirmed(at(50), 10_500, count));
        assert_eq!(confirmed, [true, false]);
        assert_eq!([0, 1].map(|count| with(&[]).is_confirmed(at(50), 0, count)), [true, false]);
    }

    #[test]
    fn a_late_reading_is_ignored() {
        let mut clock = ClusterClock::default();
        clock.handle_reading(at(1_001), StoreId(1), at(0), 10_000);
        assert_eq!(clock.time(at(1_001), 70_000), 70_000);
    }

    #[test]
    fn a_former_voter_no_longer_counts() {
        let mut clock = with(&[10_000, 20_000, 30_000]);
        clock.handle_voters(&[StoreId(3)].into());
        assert_eq!(clock.time(at(50), 70_000), 30_000);
    }
}
