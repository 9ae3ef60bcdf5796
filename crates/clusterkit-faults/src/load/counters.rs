//! Counters: increments with request numbers in a session. They are repeated until they are acknowledged,
//! and must take effect once.

use std::thread;
use std::time::Instant;

use serde::Deserialize;

use super::client::Client;
use super::outcome::{self, WriteOutcome};
use super::{LedgerResult, LoadState, Pace};
use crate::failure::Failure;
use crate::http::{Request, Response};
use crate::limits::{HEAL_TIMEOUT, REPEAT_TIMEOUT, REQUEST_TIMEOUT, RETRY_PAUSE};

/// Maximum number of attempts to read a counter in the end.
const TRIES_MAX: u32 = 100;

/// The state of a counter, as known to its only client.
#[derive(Debug, Default)]
pub(super) struct Counter {
    number: u32,
    /// Number of acknowledged increments.
    acknowledged: u64,
    /// Number of increments with an unknown outcome.
    unknown: u64,
    /// Value that the counter must have, apart from the `undecided` increments.
    value: u64,
    /// Number of increments with an unknown outcome since the last valid response.
    undecided: u64,
    expired_sessions: u64,
}

#[derive(Deserialize)]
struct Session {
    session: String,
}

#[derive(Deserialize)]
struct Written {
    number: i64,
}

/// The outcome of an increment.
enum End {
    At(i64),
    /// The session has expired, so the outcome is unknown.
    SessionOver,
    Unanswered,
}

pub(super) fn run(mut client: Client, number: u32, mut pace: Pace) -> Counter {
    let mut counter = Counter { number, ..Counter::default() };
    while !client.traffic.is_over() {
        if let Some(session) = open(&mut client, &counter) {
            counter.use_session(&mut client, &mut pace, &session);
        }
    }
    counter
}

fn open(client: &mut Client, counter: &Counter) -> Option<String> {
    let target = format!("/v1/kv/sessions?key=c{}&timeout={}ms", counter.number, REQUEST_TIMEOUT.as_millis());
    let answer = client.ask(&Request { method: "POST", target: &target, ..Request::default() });
    if let Ok(answer) = &answer
        && !answer.is_ok()
        && outcome::of_answer(answer) == WriteOutcome::UnexpectedError
    {
        client.traffic.find(format!("unexpected response to a request for a session: `{}`", answer.code()));
    }
    let session = answer.ok().filter(Response::is_ok).and_then(|answer| answer.json::<Session>());
    if session.is_none() {
        thread::sleep(RETRY_PAUSE);
    }
    session.map(|session| session.session)
}

impl Counter {
    /// Returns true if no increment was acknowledged.
    pub(super) fn is_idle(&self) -> bool {
        self.acknowledged == 0
    }

    /// Increments the counter until the session expires or the load ends.
    fn use_session(&mut self, client: &mut Client, pace: &mut Pace, session: &str) {
        for sequence in 1_u64.. {
            if client.traffic.is_over() {
                return;
            }
            pace.wait();
            match self.increment(client, &format!("{session}.{sequence}")) {
                End::At(value) => {
                    self.take(&client.traffic, value);
                    continue;
                }
                End::SessionOver => self.expired_sessions += 1,
                End::Unanswered => {
                    let finding = format!(
                        "an increment of counter {} was not acknowledged within {} s",
                        self.number,
                        REPEAT_TIMEOUT.as_secs()
                    );
                    client.traffic.find(finding);
                }
            }
            self.unknown += 1;
            self.undecided += 1;
            return;
        }
    }

    /// Repeats an increment until it is acknowledged.
    fn increment(&self, client: &mut Client, request: &str) -> End {
        let target = format!("/v1/kv/c{}/incr?timeout={}ms", self.number, REQUEST_TIMEOUT.as_millis());
        let headers = [("ck-request", request)];
        let begun = Instant::now();
        while begun.elapsed() < REPEAT_TIMEOUT {
            let answer =
                client.ask(&Request { method: "POST", target: &target, headers: &headers, body: b"" });
            match answer {
                Ok(answer) if answer.is_ok() => match answer.json::<Written>() {
                    Some(written) => {
                        client.note_written(1);
                        return End::At(written.number);
                    }
                    None => client.traffic.find("the response to an increment has no number"),
                },
                Ok(answer) if answer.code() == "session_expired" => return End::SessionOver,
                Ok(answer) if outcome::of_answer(&answer) == WriteOutcome::UnexpectedError => {
                    let body = String::from_utf8_lossy(&answer.body).into_owned();
                    client
                        .traffic
                        .find(format!("unexpected response to an increment: {} {body}", answer.status));
                }
                Ok(_) | Err(_) => {}
            }
            thread::sleep(RETRY_PAUSE);
        }
        End::Unanswered
    }

    /// Compares the returned value with the number of increments. The value shows the outcome of all earlier increments.
    fn take(&mut self, traffic: &LoadState, value: i64) {
        self.acknowledged += 1;
        self.value += 1;
        let possible = self.value..=self.value + self.undecided;
        match u64::try_from(value).ok().filter(|value| possible.contains(value)) {
            Some(value) => (self.value, self.undecided) = (value, 0),
            None => traffic.find(format!("counter {} is {value} instead of {possible:?}", self.number)),
        }
    }
}

/// Checks the final value of each counter.
pub(super) fn check(
    client: &mut Client,
    counters: &[Counter],
    sum: &mut LedgerResult,
) -> Result<(), Failure> {
    for counter in counters {
        let value = read(client, counter.number)?;
        sum.acknowledged += counter.acknowledged;
        sum.unknown += counter.unknown;
        sum.expired_sessions += counter.expired_sessions;
        check_outcome(counter, value, sum);
    }
    Ok(())
}

fn check_outcome(counter: &Counter, value: u64, sum: &mut LedgerResult) {
    let Counter { number, acknowledged, unknown, .. } = counter;
    let lost = counter.value.saturating_sub(value);
    let duplicated = value.saturating_sub(counter.value + counter.undecided);
    sum.lost += lost;
    sum.duplicated += duplicated;
    if lost + duplicated > 0 {
        sum.findings.add(format!(
            "counter {number} ends at {value} after {acknowledged} increments and {unknown} unknown ones"
        ));
    }
}

fn read(client: &mut Client, number: u32) -> Result<u64, Failure> {
    let target = format!("/v1/kv/c{number}");
    let mut last = String::new();
    for _ in 0..TRIES_MAX {
        match client.ask(&Request::get(&target)) {
            Ok(answer) if answer.status == 404 => return Ok(0),
            Ok(answer) if answer.is_ok() => {
                let text = String::from_utf8_lossy(&answer.body).into_owned();
                if let Ok(value) = text.parse() {
                    return Ok(value);
                }
                last = text;
            }
            Ok(answer) => last = answer.code(),
            Err(silence) => last = format!("{silence:?}"),
        }
        thread::sleep(RETRY_PAUSE);
    }
    Err(Failure::Waited { wanted: "the value of a counter", waited: HEAL_TIMEOUT, last })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_repeated_increments_are_counted() {
        let check = |(known, undecided), value, expect: (u64, u64)| {
            let mut sum = LedgerResult::default();
            check_outcome(&Counter { value: known, undecided, ..Counter::default() }, value, &mut sum);
            assert_eq!((sum.lost, sum.duplicated), expect, "{known} {undecided} {value}");
        };
        check((5, 0), 5, (0, 0));
        check((5, 0), 3, (2, 0));
        check((5, 0), 6, (0, 1));
        check((5, 2), 7, (0, 0));
        check((5, 2), 8, (0, 1));
    }

    #[test]
    fn an_unknown_outcome_does_not_excuse_a_later_loss_or_repetition() {
        for (values, findings) in [([1, 2], 0), ([2, 3], 0), ([2, 2], 1), ([1, 3], 1)] {
            let traffic = LoadState::new(&[], 0);
            let mut counter = Counter { undecided: 1, ..Counter::default() };
            values.into_iter().for_each(|value| counter.take(&traffic, value));
            assert_eq!(traffic.take_findings().count, findings, "{values:?}");
        }
    }
}
