//! A circuit breaker for each node.

use std::time::Duration;

use crate::limits::{BREAKER_FAILURES_MAX, BREAKER_OPEN_FIRST, BREAKER_OPEN_MAX};

/// Blocks requests to a node after repeated connection failures. After a while, single requests probe whether
/// the node can be reached again.
///
/// All times are relative to the same fixed moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CircuitBreaker {
    Closed {
        failures: u32,
    },
    /// No request is sent before `until`. Then one request probes the node, and blocks others until it ends,
    /// at most for `wait`.
    Open {
        until: Duration,
        wait: Duration,
        is_probing: bool,
    },
}

impl CircuitBreaker {
    pub(crate) fn new() -> Self {
        Self::Closed { failures: 0 }
    }

    /// Returns true if a request can be sent at `now`.
    pub(crate) fn admits(&self, now: Duration) -> bool {
        !matches!(self, Self::Open { until, .. } if now < *until)
    }

    /// Notes that a request was sent at `now`. If the breaker is open, this request is the probe.
    pub(crate) fn sent(&mut self, now: Duration) {
        if let Self::Open { until, wait, is_probing } = self
            && now >= *until
        {
            // If the probe never ends, another one follows.
            (*until, *is_probing) = (now + *wait, true);
        }
    }

    /// Closes the breaker, because the node has responded.
    pub(crate) fn responded(&mut self) {
        *self = Self::new();
    }

    /// Counts a failed request, and opens the breaker after too many.
    pub(crate) fn failed(&mut self, now: Duration) {
        let open = |wait| Self::Open { until: now + wait, wait, is_probing: false };
        *self = match *self {
            Self::Closed { failures } if failures + 1 < BREAKER_FAILURES_MAX => {
                Self::Closed { failures: failures + 1 }
            }
            Self::Closed { .. } => open(BREAKER_OPEN_FIRST),
            Self::Open { wait, is_probing: true, .. } => open((wait * 2).min(BREAKER_OPEN_MAX)),
            // Requests that fail together count once.
            Self::Open { wait, .. } => open(wait),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `story` and checks after each event whether a request can be sent. Events: `f` failed, `a`
    /// responded, `s` sent, `+` 100 ms later.
    fn check(story: &str, expect: &str) {
        let (mut breaker, mut now, mut said) = (CircuitBreaker::new(), Duration::ZERO, String::new());
        for fact in story.chars() {
            match fact {
                'a' => breaker.responded(),
                'f' => breaker.failed(now),
                's' => breaker.sent(now),
                _ => now += Duration::from_millis(100),
            }
            said.push(if breaker.admits(now) { 'y' } else { '-' });
        }
        assert_eq!(said, expect, "{story}");
    }

    #[test]
    fn three_consecutive_failures_open_the_breaker() {
        check("fff", "yy-");
        check("ffaff", "yyyyy");
    }

    #[test]
    fn an_open_breaker_allows_one_probe_after_a_while() {
        check("fff+++s", "yy---y-");
        check("fff+++sa", "yy---y-y");
    }

    #[test]
    fn failures_of_earlier_requests_do_not_count_as_probes() {
        check("ffffffff+++", "yy--------y");
    }

    #[test]
    fn a_failed_probe_doubles_the_time() {
        check("fff+++sf+++++", "yy---y------y");
    }

    #[test]
    fn a_probe_that_never_ends_is_followed_by_another() {
        check("fff+++s+++", "yy---y---y");
    }
}
