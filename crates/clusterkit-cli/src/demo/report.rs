//! The results of a demo, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde_json::json;

use super::ledger::Verdict;
use super::scenario::Scenario;
use crate::cli::{Service, value_name};
use crate::failure::{Failure, Result};

/// Maximum number of different errors in the output.
const KINDS_MAX: usize = 20;

/// The results of one trial, or of several.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) service: Service,
    pub(super) verdict: Verdict,
    /// The longest wait for a write after the fault, for each affected partition.
    pub(super) waits: Vec<Duration>,
    pub(super) errors: BTreeMap<String, u64>,
}

impl Trial {
    /// Adds the results of another trial.
    pub(super) fn with(mut self, other: Self) -> Self {
        self.verdict.add(other.verdict);
        self.waits.extend(other.waits);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
        self
    }

    fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns a percentile of the wait times, in milliseconds.
    fn wait_ms(&self, percent: usize) -> u128 {
        let mut waits = self.waits.clone();
        waits.sort_unstable();
        let rank = (waits.len() * percent).div_ceil(100).saturating_sub(1);
        waits.get(rank).map_or(0, Duration::as_millis)
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict { acked, lost, duplicated, unknown, redelivered, edges_out, edges_in, .. } = self.verdict;
        let (errors, longest) = (self.error_count(), self.wait_ms(100));
        write!(
            f,
            "{acked} acknowledged, {lost} lost, {duplicated} duplicated, {unknown} unknown, {errors} errors; \
             longest wait {longest} ms"
        )?;
        match self.service {
            Service::Kv => {}
            Service::Graph => write!(f, "; {edges_out} outgoing and {edges_in} incoming edges")?,
            Service::Queue => write!(f, "; {redelivered} jobs redelivered")?,
        }
        for (error, count) in self.errors.iter().take(KINDS_MAX) {
            write!(f, "; {count} errors: {error}")?;
        }
        Ok(())
    }
}

/// The results of all trials.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) scenario: Scenario,
    pub(super) nodes: u32,
    pub(super) trials: u32,
    pub(super) total: Trial,
    pub(super) duration: Duration,
}

impl Report {
    /// Fails if an acknowledged write was lost or applied twice, or if clients saw errors during a planned
    /// change.
    pub(super) fn check(&self) -> Result {
        if self.total.verdict.is_violation() {
            return Err(Failure::WritesLost);
        }
        if self.scenario.is_planned() && self.total.error_count() > 0 {
            return Err(Failure::ErrorsSeen);
        }
        Ok(())
    }

    pub(super) fn json(&self) -> String {
        let (total, wait) = (self.total.verdict, |percent| self.total.wait_ms(percent));
        let mut report = json!({
            "scenario": value_name(&self.scenario),
            "nodes": self.nodes,
            "acked": total.acked,
            "lost": total.lost,
            "duplicated": total.duplicated,
            "unknown": total.unknown,
            "errors": self.total.error_count(),
            "errors_by_kind": self.total.errors.iter().take(KINDS_MAX).collect::<BTreeMap<_, _>>(),
            "blackout_ms": { "p50": wait(50), "p99": wait(99), "max": wait(100) },
            "trials": self.trials,
            "duration_s": self.duration.as_secs(),
        });
        match self.total.service {
            Service::Kv => {}
            Service::Graph => {
                report["operations"] = total.acked.into();
                report["edges_out"] = total.edges_out.into();
                report["edges_in"] = total.edges_in.into();
                report["edges_equal"] = (!total.edges_differ).into();
            }
            Service::Queue => {
                report["enqueued"] = total.acked.into();
                report["redelivered"] = total.redelivered.into();
            }
        }
        report.to_string()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict { acked, lost, duplicated, unknown, .. } = self.total.verdict;
        let (scenario, errors) = (value_name(&self.scenario), self.total.error_count());
        let (median, longest) = (self.total.wait_ms(50), self.total.wait_ms(100));
        write!(
            f,
            "{scenario}: {acked} acknowledged writes, {lost} lost, {duplicated} duplicated, {unknown} with unknown \
             outcome, {errors} errors seen by clients; longest wait for a write per partition: median {median} ms, \
             maximum {longest} ms"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_allowed_only_for_faults_and_losses_never() {
        let check = |scenario, (lost, duplicated, errors), expect: bool| {
            let verdict = Verdict { lost, duplicated, ..Verdict::default() };
            let errors = BTreeMap::from([("refused".to_owned(), errors)]);
            let total = Trial { service: Service::Kv, verdict, waits: Vec::new(), errors };
            let report = Report { scenario, nodes: 3, trials: 1, total, duration: Duration::ZERO };
            assert_eq!(report.check().is_ok(), expect, "{report:?}");
        };
        check(Scenario::KillLeader, (0, 0, 1), true);
        check(Scenario::KillLeader, (1, 0, 0), false);
        check(Scenario::KillLeader, (0, 1, 0), false);
        check(Scenario::RollingRestart, (0, 0, 0), true);
        check(Scenario::RollingRestart, (0, 0, 1), false);
        check(Scenario::MoveHot, (0, 0, 1), false);
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let trial = |waits| Trial {
            service: Service::Kv,
            verdict: Verdict::default(),
            waits,
            errors: BTreeMap::new(),
        };
        let waits = trial((1..=200).rev().map(Duration::from_millis).collect());
        assert_eq!([50, 99, 100].map(|percent| waits.wait_ms(percent)), [100, 198, 200]);
        assert_eq!(trial(Vec::new()).wait_ms(50), 0);
    }
}
