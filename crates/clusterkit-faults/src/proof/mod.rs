//! Tests of the test suite itself: histories with known verdicts, and a store that makes mistakes on
//! purpose.

mod histories;
pub(crate) mod store;

use std::fmt;
use std::time::{Duration, Instant};

use clusterkit_sim::linearizability::{History, Limits, Register, Verdict, check};
use serde::Serialize;

use crate::failure::Failure;
use crate::limits::{HEAL_TIMEOUT, POLL_INTERVAL};
use crate::load::{LedgerResult, Load, LoadConfig, LoadState};
use clusterkit_random::Random;
use histories::Anomaly;
use store::{Mistake, Store};

/// Number of histories of each kind.
const HISTORIES: u64 = 500;
/// Number of operations in each history, all on one register.
const OPERATIONS: usize = 200;
/// Number of operations in a long history.
const OPERATIONS_LONG: usize = 10_000;
/// Maximum time for checking a long history.
const LONG_MAX: Duration = Duration::from_secs(5);
/// The clients stop after the store has made this many mistakes, and after this many requests.
const MISTAKES: u64 = 30;
const REQUESTS: u64 = 3_000;

/// A planted mistake that has to be detected, or a correct history that has to pass.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Case {
    pub(crate) name: String,
    /// Number of planted mistakes.
    pub(crate) planted: u64,
    pub(crate) found: u64,
    pub(crate) is_correct: bool,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, planted, found, is_correct } = self;
        let verdict = if *is_correct { "ok" } else { "WRONG" };
        write!(f, "{verdict:<6}{planted:>6} planted {found:>6} found  {name}")
    }
}

/// Runs all cases, and passes each result to `record`. Returns true if all of them are correct.
pub(crate) fn run(seed: u64, mut record: impl FnMut(&Case)) -> Result<bool, Failure> {
    let mut is_correct = true;
    let mut check_outcome = |case: Case| {
        is_correct &= case.is_correct;
        record(&case);
    };
    check_outcome(valid(seed));
    Anomaly::ALL.into_iter().for_each(|anomaly| check_outcome(planted(anomaly, seed)));
    check_outcome(long(seed, None));
    check_outcome(long(seed, Some(Anomaly::StaleRead)));
    for mistake in Mistake::ALL {
        check_outcome(recorded(mistake, seed)?);
    }
    Ok(is_correct)
}

fn is_broken(history: &histories::RegisterHistory) -> bool {
    matches!(check(&Register::default(), history, Limits::default()).verdict, Verdict::Broken(_))
}

fn is_linearizable(history: &histories::RegisterHistory) -> bool {
    check(&Register::default(), history, Limits::default()).is_linearizable()
}

/// Checks that histories without mistakes are linearizable.
fn valid(seed: u64) -> Case {
    let histories = (seed..seed + HISTORIES).map(|seed| histories::valid(&mut Random::new(seed), OPERATIONS));
    let found = histories.filter(|one| !is_linearizable(one)).count() as u64;
    Case {
        name: format!("{HISTORIES} histories without a mistake"),
        planted: 0,
        found,
        is_correct: found == 0,
    }
}

fn planted(anomaly: Anomaly, seed: u64) -> Case {
    let plant = |seed| histories::planted(&mut Random::new(seed), OPERATIONS, anomaly);
    let histories: Vec<_> = (seed..seed + HISTORIES).filter_map(plant).collect();
    let (planted, found) =
        (histories.len() as u64, histories.iter().filter(|one| is_broken(one)).count() as u64);
    let is_correct = found == planted && planted > HISTORIES / 2;
    Case { name: format!("histories with a {anomaly}"), planted, found, is_correct }
}

/// Checks that a long history on one register gets the right verdict in time.
fn long(seed: u64, anomaly: Option<Anomaly>) -> Case {
    let mut random = Random::new(seed);
    let history = match anomaly {
        // Not every history has a place for the mistake.
        Some(anomaly) => {
            (0..HISTORIES).find_map(|_| histories::planted(&mut random, OPERATIONS_LONG, anomaly))
        }
        None => Some(histories::valid(&mut random, OPERATIONS_LONG)),
    };
    let history = history.unwrap_or_else(|| History::new(Vec::new()).expect("an empty history is valid"));
    let begun = Instant::now();
    let report = check(&Register::default(), &history, Limits::default());
    let (elapsed, planted) = (begun.elapsed(), u64::from(anomaly.is_some()));
    let (is_broken, is_ordered) = (matches!(report.verdict, Verdict::Broken(_)), report.is_linearizable());
    let is_correct = elapsed < LONG_MAX && if planted > 0 { is_broken } else { is_ordered };
    let name = format!("{OPERATIONS_LONG} operations on one register, in {:.2} s", elapsed.as_secs_f64());
    Case { name, planted, found: u64::from(is_broken), is_correct }
}

/// Waits until the store has received enough requests and made enough mistakes.
fn wait_for_requests(store: &Store, traffic: &LoadState) -> Result<(), Failure> {
    let begun = Instant::now();
    let is_enough = || {
        let (written, read) = traffic.answered();
        written + read >= REQUESTS && (store.is_correct() || store.planted() >= MISTAKES)
    };
    while !is_enough() {
        if begun.elapsed() > HEAL_TIMEOUT {
            let last = format!("{} mistakes were made", store.planted());
            return Err(Failure::Waited { wanted: "enough mistakes", waited: HEAL_TIMEOUT, last });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Returns how often a mistake was detected in the way that is meant for it; other violations do not count.
/// If no mistake was planted, returns the number of all violations.
fn noticed(mistake: Mistake, sum: &LedgerResult, history: &histories::RegisterHistory) -> u64 {
    match mistake {
        Mistake::BlindSwap | Mistake::StaleLeader | Mistake::StaleRead => u64::from(is_broken(history)),
        Mistake::DuplicateWrite | Mistake::ForgottenSession => sum.duplicated,
        Mistake::LostIncrement | Mistake::LostWrite => sum.lost,
        Mistake::None => sum.findings.count + u64::from(!is_linearizable(history)),
        Mistake::RefusedWrite => sum.written_though_refused,
        Mistake::WrongValue => sum.wrong,
    }
}

/// Runs clients against a store that makes the mistake now and then, and checks what they record.
fn recorded(mistake: Mistake, seed: u64) -> Result<Case, Failure> {
    let store = Store::start(mistake)?;
    let mut random = Random::new(seed);
    let shape = LoadConfig {
        processes: 6,
        registers: 4,
        operations_per_key: 500,
        writers: 2,
        counters: 2,
        direct: 1,
        rate: 3_000,
        partitions: 0,
    };
    let load = Load::start(&[store.addr()], &shape, &mut random)?;
    wait_for_requests(&store, &load.traffic)?;
    store.behave();
    let traffic = load.traffic.clone();
    let (mut responses, mut sum) = (load.stop(), LedgerResult::default());
    responses.check_ledger(false, &mut sum)?;
    sum.findings.extend(traffic.take_findings());
    let history = History::new(responses.operations).map_err(std::io::Error::other)?;
    let (planted, found) = (store.planted(), noticed(mistake, &sum, &history));
    let is_correct = match mistake {
        Mistake::None => found == 0,
        // A single mistake is enough to make a history invalid.
        Mistake::BlindSwap | Mistake::StaleLeader | Mistake::StaleRead => found > 0 && planted > 0,
        _ => found == planted && planted > 0,
    };
    Ok(Case { name: format!("store with {mistake}"), planted, found, is_correct })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_history_gets_its_mistake_even_if_the_first_attempt_fails() {
        let (seed, anomaly) = (31_017, Anomaly::StaleRead);
        assert!(histories::planted(&mut Random::new(seed), OPERATIONS_LONG, anomaly).is_none());
        assert_eq!(long(seed, Some(anomaly)).found, 1);
    }
}
