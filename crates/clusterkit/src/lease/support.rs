//! The time limit of all leases of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clusterkit_core::time::Instant;
use tokio::sync::Notify;

use super::LeaseLost;
use crate::net::Clock;

/// Value of `until` after support has ended permanently. It is greater than every time, so no extension can
/// replace it.
const ENDED: u64 = u64::MAX;
/// The latest possible end of support: 584 years after the clock's origin.
const UNTIL_MAX: u64 = ENDED - 1;

/// The controller's promise that, until a certain time, no other node becomes leader of the partitions that
/// this node leads. All leases of a node depend on it.
///
/// Invariants:
/// - The end of support only moves forward.
/// - After [`end`](Self::end), there is no more support, whatever responses arrive later.
#[derive(Debug)]
pub(crate) struct ControllerSupport {
    clock: Arc<dyn Clock>,
    /// End of support in nanoseconds after the clock's origin, or [`ENDED`].
    until: AtomicU64,
    /// Notified when support has ended permanently.
    pub(super) ended: Notify,
}

impl ControllerSupport {
    /// Creates a state without support.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, until: AtomicU64::new(0), ended: Notify::new() }
    }

    /// Extends support until `until`, by the clock of this node. The time must be calculated from when the
    /// request was sent, not from when the response arrived. Late, repeated or reordered responses are
    /// harmless.
    ///
    /// Call this only after every gate has adopted the topology version that the response names. Otherwise,
    /// if support had expired and another node was elected in between, an old gate that is still open would
    /// become valid again.
    pub(crate) fn extend(&self, until: Instant) {
        // Release: a thread that sees this time also sees the gates that were closed before.
        self.until.fetch_max(to_nanos(until), Ordering::Release);
    }

    /// Ends support permanently, because the node stops. Wakes the tasks that wait for the end of a lease.
    pub(crate) fn end(&self) {
        self.until.store(ENDED, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// Returns when support expires unless it is extended. After it has ended permanently, returns the
    /// clock's origin.
    pub(crate) fn until(&self) -> Instant {
        match self.until.load(Ordering::Acquire) {
            ENDED => Instant::ORIGIN,
            nanos => Instant::at(Duration::from_nanos(nanos)),
        }
    }

    /// Checks whether there is support at the time `now`. Takes no lock.
    pub(crate) fn check(&self, now: Instant) -> Result<(), LeaseLost> {
        match self.until.load(Ordering::Acquire) {
            ENDED => Err(LeaseLost::Stopped),
            until if to_nanos(now) < until => Ok(()),
            _ => Err(LeaseLost::Expired),
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Completes when support expires according to the current end. Support may have been extended by then.
    pub(super) async fn run_out(&self) {
        self.clock.sleep_until(self.until()).await;
    }
}

fn to_nanos(instant: Instant) -> u64 {
    u64::try_from(instant.elapsed().as_nanos()).map_or(UNTIL_MAX, |nanos| nanos.min(UNTIL_MAX))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{HandClock, at};
    use super::*;

    #[test]
    fn support_lasts_until_its_end() {
        let support = ControllerSupport::new(Arc::new(HandClock::default()));
        assert_eq!(support.check(Instant::ORIGIN), Err(LeaseLost::Expired));
        support.extend(at(10));
        assert_eq!(support.check(at(9)), Ok(()));
        assert_eq!(support.check(at(10)), Err(LeaseLost::Expired), "the end is exclusive");
    }

    #[test]
    fn support_is_never_shortened() {
        let support = ControllerSupport::new(Arc::new(HandClock::default()));
        for (answer, expect) in [(10, 10), (30, 30), (20, 30), (30, 30), (31, 31)] {
            support.extend(at(answer));
            assert_eq!(support.until(), at(expect));
        }
    }

    #[test]
    fn ended_support_cannot_be_extended() {
        let support = ControllerSupport::new(Arc::new(HandClock::default()));
        support.extend(at(10));
        support.end();
        support.extend(at(20));
        support.extend(Instant::at(Duration::MAX));
        assert_eq!(support.check(at(0)), Err(LeaseLost::Stopped));
        assert_eq!(support.until(), Instant::ORIGIN);
    }

    #[test]
    fn unlimited_support_is_not_taken_for_ended_support() {
        let support = ControllerSupport::new(Arc::new(HandClock::default()));
        support.extend(Instant::at(Duration::MAX));
        assert_eq!(support.check(at(1_000_000)), Ok(()));
    }
}
