//! Measures when a majority last confirmed the leader.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::time::Instant;
use openraft::Instant as _;
use openraft_rt_tokio::TokioInstant;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::net::Clock;

/// Converts times of Raft's clock to the node's clock.
///
/// Raft's clock stops while the machine is suspended; the node's clock continues. Otherwise a leader that
/// was suspended would consider its majority recent, although the other nodes may have elected another
/// leader. The age is therefore measured from a reference moment that was read on both clocks and isn't
/// later than the time in question. If the machine was suspended at any time since then, the age includes
/// all of that time.
#[derive(Debug)]
pub(super) struct QuorumAge {
    clock: Arc<dyn Clock>,
    /// Needed to read Raft's clock. Outside the runtime, that clock shows the system time, which differs in
    /// tests with virtual time.
    runtime: Handle,
    moments: Mutex<ClockReferences>,
}

/// Two reference moments, so that the older one can follow the measured times, no matter how often the age
/// is read.
#[derive(Debug)]
struct ClockReferences {
    /// Reference moment. Not later than the last measured time.
    before: ClockReading,
    /// Replaces `before` once a later time is measured.
    after: ClockReading,
}

/// One moment, read on both clocks.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    node: Instant,
    raft: TokioInstant,
}

impl ClockReading {
    fn now(clock: &dyn Clock, runtime: &Handle) -> Self {
        let _within = runtime.enter();
        // Read in this order, so that the age is too large rather than too small if the machine is
        // suspended in between.
        let node = clock.now();
        Self { node, raft: TokioInstant::now() }
    }
}

impl QuorumAge {
    /// Creates the converter. It can't convert times before this call.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        let runtime = Handle::current();
        let start = ClockReading::now(&*clock, &runtime);
        Self { clock, runtime, moments: Mutex::new(ClockReferences { before: start, after: start }) }
    }

    /// Returns how long ago `acked` was. For a short time after a suspension the result can be too large,
    /// but never too small. Returns `None` for times before [`new`](Self::new).
    pub(super) fn of(&self, acked: TokioInstant) -> Option<Duration> {
        let now = ClockReading::now(&*self.clock, &self.runtime);
        let mut moments = self.moments.lock();
        // Not `<=`: the same time on Raft's clock can be from before a suspension.
        if moments.after.raft < acked {
            *moments = ClockReferences { before: moments.after, after: now };
        }
        let before = moments.before;
        (before.raft <= acked).then(|| now.node.since(before.node + (acked - before.raft)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;
    use crate::net::{SuspendClock, WallTime};

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    async fn pass(time: Duration) {
        tokio::time::sleep(time).await; // tidy: the clock is paused
    }

    fn start() -> (Arc<SuspendClock>, QuorumAge) {
        let clock = Arc::new(SuspendClock::new(WallTime(0)));
        (Arc::clone(&clock), QuorumAge::new(clock))
    }

    #[tokio::test(start_paused = true)]
    async fn age_is_exact_without_suspension() {
        let (_clock, age) = start();
        for _ in 0..5 {
            pass(SECOND).await;
            let acked = TokioInstant::now();
            assert_eq!(age.of(acked), Some(Duration::ZERO));
            pass(SECOND / 4).await;
            assert_eq!(age.of(acked), Some(SECOND / 4));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn age_includes_suspended_time() {
        let (clock, age) = start();
        for _ in 0..3 {
            pass(SECOND).await;
            let acked = TokioInstant::now();
            assert_eq!(age.of(acked), Some(Duration::ZERO));
            pass(SECOND / 10).await;
            clock.suspend(MINUTE);
            assert_eq!(age.of(acked), Some(MINUTE + SECOND / 10));
            // A response that arrived shortly before the suspension and wasn't measured until now.
            assert!(age.of(acked + SECOND / 20) >= Some(MINUTE + SECOND / 20));
            // From the second response after the suspension on, the age is exact again.
            for expect in [MINUTE, Duration::ZERO] {
                pass(SECOND / 10).await;
                assert!(age.of(TokioInstant::now()) <= Some(expect));
            }
        }
    }

    #[test]
    fn age_is_the_same_outside_of_the_runtime() {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (age, acked) = runtime.block_on(async {
            let (_clock, age) = start();
            pass(MINUTE).await;
            let acked = TokioInstant::now();
            assert_eq!(age.of(acked), Some(Duration::ZERO));
            pass(SECOND).await;
            (age, acked)
        });
        assert_eq!(age.of(acked), Some(SECOND));
        assert_eq!(runtime.block_on(async { age.of(TokioInstant::now()) }), Some(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn times_before_creation_have_no_age() {
        let acked = TokioInstant::now();
        pass(SECOND).await;
        assert_eq!(start().1.of(acked), None);
    }
}
