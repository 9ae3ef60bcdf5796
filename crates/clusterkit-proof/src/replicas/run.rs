//! Runs one seed, or searches many seeds for a violation.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::Mistake;

use super::coverage::Coverage;
use super::settings::Options;
use super::world::World;

/// Duration of the faults between two recoveries, in seconds: minimum and maximum.
const CHAOS_SECONDS: (u64, u64) = (8, 40);

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Seed of the run.
    pub seed: u64,
    /// Number of events processed.
    pub steps: u64,
    /// Simulated time.
    pub time: Duration,
    /// Hash of everything that happened. The same seed and options give the same hash.
    pub hash: u64,
    /// Number of recoveries, and the duration of the longest.
    pub heals: (u64, Duration),
    /// Number of records committed.
    pub committed: u64,
    /// How often each step of the protocol happened during each kind of fault.
    pub coverage: Coverage,
    /// The first violation of an invariant, if any.
    pub violation: Option<ViolationReport>,
}

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViolationReport {
    /// Name of the invariant.
    pub invariant: String,
    /// The partition that is affected, if it is a single one.
    pub partition: Option<PartitionId>,
    /// Description of the violation.
    pub text: String,
    /// The last lines of the trace. Empty unless [`Options::traces`] is set.
    pub trace_tail: Vec<String>,
}

/// Runs one seed. The same seed and options always give the same run.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Report {
    let mut world = World::new(seed, options);
    let mut heals = (0, Duration::ZERO);
    let outcome = catch_unwind(AssertUnwindSafe(|| live(&mut world, options.time, &mut heals)));
    if let Err(panic) = outcome {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        world.violate("assertion", None, || text.unwrap_or_default());
    }
    let violation = world.violation.as_ref().map(|violation| ViolationReport {
        invariant: violation.invariant.to_owned(),
        partition: violation.partition,
        text: violation.text.clone(),
        trace_tail: world.trace.tail(violation.partition),
    });
    Report {
        seed,
        steps: world.steps,
        time: world.now.elapsed(),
        hash: world.trace.hash(),
        heals,
        committed: world.ghosts.iter().map(super::checkers::TruePartition::end).sum(),
        coverage: world.coverage.clone(),
        violation,
    }
}

fn live(world: &mut World, time: Duration, heals: &mut (u64, Duration)) {
    let end = world.now + time;
    while world.now < end && world.violation.is_none() {
        let chaos = Duration::from_secs(world.random.between(CHAOS_SECONDS.0, CHAOS_SECONDS.1));
        world.run_until((world.now + chaos).min(end));
        if world.violation.is_some() {
            return;
        }
        let took = world.heal();
        heals.0 += 1;
        heals.1 = heals.1.max(took);
        world.resume_faults();
    }
}

/// Runs one seed, and passes each line of its trace to `print`.
pub fn print_trace(seed: u64, options: &Options, mut print: impl FnMut(&str)) {
    let options = Options { traces: true, ..options.clone() };
    let mut world = World::new(seed, &options);
    let mut heals = (0, Duration::ZERO);
    let _ = catch_unwind(AssertUnwindSafe(|| live(&mut world, options.time, &mut heals)));
    world.trace.lines().for_each(&mut print);
}

/// A seed that detects a mistake.
#[derive(Debug)]
pub struct Finding {
    /// The seed.
    pub seed: u64,
    /// Number of seeds that were run.
    pub seeds: u64,
    /// Number of events in all these runs.
    pub steps: u64,
    /// The violation that the mistake caused.
    pub violation: ViolationReport,
    /// True if the seed passes without the mistake. Otherwise the seed has found a real bug, and says nothing about the mistake.
    pub is_caused: bool,
}

/// Searches for a seed that detects `mistake`. Starts with the seed `first`, and runs at most `seeds_max`
/// seeds of the simulated duration `time`. A seed that also fails without the mistake ends the search: see [`Finding::is_caused`].
#[must_use]
pub fn find_seed(mistake: Mistake, first: u64, seeds_max: u64, time: Duration) -> Option<Finding> {
    let options = Options { time, mistake: Some(mistake), ..Options::default() };
    let mut steps = 0;
    for seed in first..first + seeds_max {
        let report = run(seed, &options);
        steps += report.steps;
        if let Some(violation) = report.violation {
            let is_caused = run(seed, &Options { time, ..Options::default() }).violation.is_none();
            return Some(Finding { seed, seeds: seed - first + 1, steps, violation, is_caused });
        }
    }
    None
}
