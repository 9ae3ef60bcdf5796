//! The retry policy of a call.

use std::time::Duration;

use crate::limits::{BACKOFF_FIRST, BACKOFF_MAX, REDIRECTS_MAX, RENEWALS_MAX, REPLACED_MAX, RETRY_AFTER_MAX};

/// The result of an attempt without a final response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptResult {
    /// Another node is the leader. Nothing was executed. `is_leader_named` is true if the response has the
    /// leader's address.
    Misdirected { is_leader_named: bool },
    /// Nothing was executed: the node reported this, or nothing was sent.
    NotDone { retry_after: Option<Duration> },
    /// Another node became the leader while the request was in progress. The request may have been executed,
    /// or may still be.
    Replaced,
    /// The session of the request has expired. This attempt wasn't executed; earlier ones may have been.
    SessionOver,
    /// The request may have been executed, or may still be.
    Unknown,
}

/// The next step of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// End the call, because its outcome can't be determined.
    GiveUp,
    /// Retry after this delay. Such retries count against the retry budget.
    Later(Duration),
    /// Retry at once.
    Now,
    /// Retry in a new session, after the delay if there is one.
    Renew(Option<Duration>),
}

/// The retry state of one call.
///
/// Invariants:
/// - once the outcome of an attempt is unknown, only a final response makes the outcome of the call known;
/// - a request that isn't repeatable is never sent again after an attempt with an unknown outcome.
#[derive(Debug, Clone)]
pub(crate) struct RetryPolicy {
    /// True if the request can be sent again after an attempt with an unknown outcome.
    pub(crate) is_repeatable: bool,
    /// True if an attempt may have been executed.
    pub(crate) is_unknown: bool,
    redirects: u32,
    renewals: u32,
    waits: u32,
}

impl RetryPolicy {
    /// Creates the state of a call.
    pub(crate) fn new(is_repeatable: bool) -> Self {
        Self { is_repeatable, is_unknown: false, redirects: 0, renewals: 0, waits: 0 }
    }

    /// Returns the next step after an attempt. `random` is a random number, uniform over all values.
    pub(crate) fn next(&mut self, result: AttemptResult, random: u64) -> NextStep {
        match result {
            AttemptResult::Misdirected { is_leader_named } => self.redirect(is_leader_named, random),
            AttemptResult::NotDone { retry_after } => self.wait(retry_after, random),
            AttemptResult::SessionOver => self.renew(random),
            AttemptResult::Replaced => self.after_leader_change(random),
            AttemptResult::Unknown => self.after_unknown(random),
        }
    }

    /// Returns true if a node that isn't the leader should name the leader. After too many redirects, it
    /// should forward the request, or hold it until there is a leader.
    pub(crate) fn wants_redirects(&self) -> bool {
        self.redirects <= REDIRECTS_MAX
    }

    fn redirect(&mut self, is_leader_named: bool, random: u64) -> NextStep {
        self.redirects += 1;
        let is_early = is_leader_named && self.redirects <= REDIRECTS_MAX;
        if is_early { NextStep::Now } else { self.wait(None, random) }
    }

    fn renew(&mut self, random: u64) -> NextStep {
        if self.is_unknown {
            return NextStep::GiveUp;
        }
        self.renewals += 1;
        let is_early = self.renewals <= RENEWALS_MAX;
        NextStep::Renew(if is_early { None } else { Some(self.backoff(random)) })
    }

    fn after_unknown(&mut self, random: u64) -> NextStep {
        self.is_unknown = true;
        if self.is_repeatable { self.wait(None, random) } else { NextStep::GiveUp }
    }

    /// Retries at once, because the new leader hasn't received this request yet, so that the retry adds no
    /// load to a failing node.
    fn after_leader_change(&mut self, random: u64) -> NextStep {
        self.redirects += 1;
        if self.is_repeatable && self.redirects <= REPLACED_MAX {
            self.is_unknown = true;
            return NextStep::Now;
        }
        self.after_unknown(random)
    }

    /// Waits at least as long as the node asks for.
    fn wait(&mut self, retry_after: Option<Duration>, random: u64) -> NextStep {
        let asked = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        NextStep::Later(asked + self.backoff(random))
    }

    fn backoff(&mut self, random: u64) -> Duration {
        self.waits += 1;
        backoff(self.waits - 1, random)
    }
}

/// Full jitter: returns a random delay up to a maximum that doubles with each of the earlier `waits`.
pub(crate) fn backoff(waits: u32, random: u64) -> Duration {
    share(BACKOFF_FIRST.saturating_mul(1 << waits.min(16)).min(BACKOFF_MAX), random)
}

/// Returns a random part of `bound`, from 0 to `bound`. `random` is a random number, uniform over all values.
pub(crate) fn share(bound: Duration, random: u64) -> Duration {
    let part = (bound.as_nanos() * u128::from(random)) >> 64;
    Duration::from_nanos(u64::try_from(part).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNKNOWN: AttemptResult = AttemptResult::Unknown;
    const NOT_DONE: AttemptResult = AttemptResult::NotDone { retry_after: None };
    const NAMED: AttemptResult = AttemptResult::Misdirected { is_leader_named: true };
    const UNNAMED: AttemptResult = AttemptResult::Misdirected { is_leader_named: false };

    fn millis(wait: Duration) -> String {
        wait.as_nanos().div_ceil(1_000_000).to_string()
    }

    /// Checks the step after each result. Delays are shown in milliseconds, at their maximum.
    fn check(is_repeatable: bool, endings: &[AttemptResult], expect: &str) {
        let mut policy = RetryPolicy::new(is_repeatable);
        let shown = endings.iter().map(|result| match policy.next(*result, u64::MAX) {
            NextStep::GiveUp => "end".to_owned(),
            NextStep::Later(wait) => millis(wait),
            NextStep::Now => "now".to_owned(),
            NextStep::Renew(wait) => format!("renew{}", wait.map_or_default(millis)),
        });
        assert_eq!(shown.collect::<Vec<_>>().join(" "), expect);
    }

    #[test]
    fn delays_double_up_to_one_second() {
        check(true, &[NOT_DONE; 8], "25 50 100 200 400 800 1000 1000");
    }

    #[test]
    fn delays_are_those_of_the_shared_vectors() {
        let vectors = include_str!("../../../../proto/vectors/backoff.json");
        let vectors: serde_json::Value = serde_json::from_str(vectors).unwrap();
        for case in vectors["cases"].as_array().unwrap() {
            let [earlier, random, delay_ms] =
                ["earlier", "random", "delay_ms"].map(|name| case[name].as_f64().unwrap());
            let mut policy = RetryPolicy { waits: earlier as u32, ..RetryPolicy::new(true) };
            let delay = Duration::from_micros((delay_ms * 1e3) as u64);
            assert_eq!(
                policy.next(NOT_DONE, (random * u64::MAX as f64) as u64),
                NextStep::Later(delay),
                "{case}"
            );
        }
    }

    #[test]
    fn the_delay_is_at_least_as_long_as_the_node_asks_for() {
        let asks = |seconds| AttemptResult::NotDone { retry_after: Some(Duration::from_secs(seconds)) };
        check(true, &[asks(2), asks(3_600)], "2025 30050");
    }

    #[test]
    fn only_the_first_redirect_is_followed_at_once() {
        check(true, &[NAMED, NAMED, NAMED], "now 25 50");
        check(true, &[UNNAMED, NAMED], "25 50");
        let mut policy = RetryPolicy::new(true);
        let wants = [NAMED, NAMED].map(|result| {
            policy.next(result, 0);
            policy.wants_redirects()
        });
        assert_eq!(wants, [true, false]);
    }

    #[test]
    fn only_repeatable_requests_are_retried_after_an_unknown_outcome() {
        check(true, &[UNKNOWN, UNKNOWN], "25 50");
        check(false, &[NOT_DONE, UNKNOWN], "25 end");
    }

    #[test]
    fn a_new_leader_gets_the_request_at_once() {
        check(
            true,
            &[AttemptResult::Replaced, AttemptResult::Replaced, UNKNOWN, AttemptResult::Replaced],
            "now now 25 now",
        );
        check(true, &[AttemptResult::Replaced; 6], "now now now now 25 50");
        check(false, &[AttemptResult::Replaced], "end");
        let mut policy = RetryPolicy::new(true);
        policy.next(AttemptResult::Replaced, 0);
        assert!(policy.is_unknown);
    }

    #[test]
    fn an_expired_session_is_replaced_unless_the_outcome_is_unknown() {
        check(true, &[AttemptResult::SessionOver, NOT_DONE, AttemptResult::SessionOver], "renew 25 renew50");
        check(true, &[UNKNOWN, NOT_DONE, AttemptResult::SessionOver], "25 50 end");
    }
}
