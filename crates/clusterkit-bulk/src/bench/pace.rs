//! Decides when requests are sent, and when a part of a benchmark ends.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The limits and the rate of a part of a benchmark.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum number of requests.
    pub requests: u64,
    /// Maximum duration.
    pub time: Duration,
    /// Requests per second. `None` means full speed.
    pub rate: Option<u32>,
}

impl Bounds {
    /// Returns bounds without a limit for the number of requests.
    #[must_use]
    pub fn time(time: Duration, rate: Option<u32>) -> Self {
        Self { requests: u64::MAX, time, rate }
    }
}

/// Schedules the requests of all clients.
#[derive(Debug)]
pub(super) struct Pace {
    bounds: Bounds,
    begun: Instant,
    next: AtomicU64,
}

/// A scheduled request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ScheduledRequest {
    pub(super) number: u64,
    /// Scheduled time, from which the latency is measured.
    pub(super) due: Instant,
    /// Whether the time was up before a client was free to send the request.
    pub(super) is_missed: bool,
}

impl Pace {
    pub(super) fn new(bounds: Bounds, begun: Instant) -> Self {
        Self { bounds, begun, next: AtomicU64::new(0) }
    }

    /// Returns the next request, which must not be sent before it is due. Returns `None` after the last one.
    pub(super) fn next(&self, now: Instant) -> Option<ScheduledRequest> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let end = self.begun + self.bounds.time;
        let due = self.bounds.rate.map_or(now, |rate| self.begun + due_after(number, rate));
        let is_over = number >= self.bounds.requests || due >= end;
        (!is_over).then_some(ScheduledRequest { number, due, is_missed: now >= end })
    }

    /// Returns the duration of a part that ends at `now`. With a rate, it includes the interval after the last request.
    pub(super) fn duration(&self, now: Instant) -> Duration {
        let count = self.next.load(Ordering::Relaxed).min(self.bounds.requests);
        let scheduled = self.bounds.rate.map_or(Duration::ZERO, |rate| due_after(count, rate));
        scheduled.min(self.bounds.time).max(now - self.begun)
    }

    /// Returns the progress, from 0 to 1.
    pub(super) fn progress(&self, now: Instant) -> f64 {
        let time = (now - self.begun).as_secs_f64() / self.bounds.time.as_secs_f64();
        let requests = self.next.load(Ordering::Relaxed) as f64 / self.bounds.requests as f64;
        time.max(requests).min(1.0)
    }
}

fn due_after(number: u64, rate: u32) -> Duration {
    let rate = u64::from(rate);
    Duration::from_secs(number / rate) + Duration::from_secs(number % rate) / rate as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Requests turns at the times `asked`, in milliseconds. Compares the times when they are due, with `!`
    /// for missed ones.
    fn check(bounds: Bounds, asked: &[u64], expect: &str) {
        let begun = Instant::now();
        let pace = Pace::new(bounds, begun);
        let shown = asked.iter().map(|at| match pace.next(begun + Duration::from_millis(*at)) {
            Some(turn) => {
                format!("{}{}", (turn.due - begun).as_millis(), if turn.is_missed { "!" } else { "" })
            }
            None => "-".to_owned(),
        });
        assert_eq!(shown.collect::<Vec<_>>().join(" "), expect);
    }

    #[test]
    fn without_a_rate_requests_are_due_at_once() {
        check(Bounds::time(SECOND, None), &[0, 0, 700, 999, 1_000], "0 0 700 999 -");
    }

    #[test]
    fn with_a_rate_requests_are_due_on_schedule() {
        check(Bounds::time(SECOND, Some(3)), &[0, 0, 900, 900], "0 333 666 -");
        check(Bounds::time(SECOND, Some(3)), &[0, 1_200, 1_200, 1_200], "0 333! 666! -");
    }

    #[test]
    fn the_number_of_requests_is_limited() {
        check(Bounds { requests: 2, ..Bounds::time(SECOND, None) }, &[0, 1, 2], "0 1 -");
    }
}
