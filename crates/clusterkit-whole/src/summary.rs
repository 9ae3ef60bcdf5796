//! The output of the processes that run seeds, and its summary.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clusterkit_whole::{Activity, Coverage, Fault, INVALID, Report};

/// Maximum length of a violation in the output, in characters.
const LINE_MAX: usize = 400;
/// Maximum length of a violation where it only shows which check failed, in characters.
const VIOLATION_SHORT_MAX: usize = 100;

/// A line in the output of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OutputLine {
    Violation(String),
    Met { fault: Fault, step: Activity, count: u64 },
    Ran { hash: u64, time_ms: u64, operations: u64, heals: u64, heal_ms_max: u64 },
}

impl OutputLine {
    /// Returns all lines for a run.
    pub(crate) fn of(report: &Report) -> Vec<Self> {
        let met = report.coverage.counts().map(|(fault, step, count)| Self::Met { fault, step, count });
        let ran = Self::Ran {
            hash: report.hash,
            time_ms: report.time.as_millis() as u64,
            operations: report.operations,
            heals: report.heals.0,
            heal_ms_max: report.heals.1.as_millis() as u64,
        };
        let violation =
            report.violation.iter().map(|violation| Self::Violation(violation.replace('\n', " / ")));
        met.chain([ran]).chain(violation).collect()
    }
}

impl fmt::Display for OutputLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(text) => write!(f, "violation {text}"),
            Self::Met { fault, step, count } => write!(f, "met {fault:?} {step:?} {count}"),
            Self::Ran { hash, time_ms, operations, heals, heal_ms_max } => {
                write!(f, "ran {hash} {time_ms} {operations} {heals} {heal_ms_max}")
            }
        }
    }
}

impl FromStr for OutputLine {
    type Err = ();

    fn from_str(line: &str) -> Result<Self, ()> {
        let (kind, rest) = line.split_once(' ').ok_or(())?;
        let words: Vec<&str> = rest.split(' ').collect();
        let number = |at: usize| words.get(at).and_then(|word| word.parse::<u64>().ok()).ok_or(());
        match kind {
            "violation" => Ok(Self::Violation(rest.to_owned())),
            "met" => Ok(Self::Met {
                fault: words.first().and_then(|word| Fault::named(word)).ok_or(())?,
                step: words.get(1).and_then(|word| Activity::named(word)).ok_or(())?,
                count: number(2)?,
            }),
            "ran" => Ok(Self::Ran {
                hash: number(0)?,
                time_ms: number(1)?,
                operations: number(2)?,
                heals: number(3)?,
                heal_ms_max: number(4)?,
            }),
            _ => Err(()),
        }
    }
}

/// Number of runs in which every fault must occur during every activity. If it doesn't, something prevents
/// this.
const RUNS_THAT_MEET_ALL: u64 = 200;

/// One in this many runs may prove nothing, because its faults left clients no time.
const RUNS_PER_INVALID_ONE: u64 = 20;

/// Number of runs between two progress messages.
const PROGRESS_RUNS: u64 = 10;

/// Summary of many runs.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    runs: u64,
    /// Runs that ended, successfully or not.
    ended: u64,
    time: Duration,
    operations: u64,
    heals: u64,
    /// Duration of the longest recovery, and its seed.
    heal_max: (Duration, u64),
    hash: u64,
    coverage: Coverage,
    violations: BTreeMap<u64, String>,
    /// Runs in which clients completed too few requests.
    invalid: Vec<u64>,
    differing: Vec<u64>,
}

impl Summary {
    /// Adds the output of a seed's process. `is_same` is false if a second run of the seed had another
    /// result.
    pub(crate) fn add(&mut self, seed: u64, text: &str, is_same: bool) {
        self.runs += 1;
        if !is_same {
            self.differing.push(seed);
        }
        let mut has_ended = false;
        for line in text.lines().filter_map(|line| line.parse().ok()) {
            match line {
                OutputLine::Violation(text) if text.starts_with(INVALID) => self.invalid.push(seed),
                OutputLine::Violation(text) => drop(self.violations.insert(seed, text)),
                OutputLine::Met { fault, step, count } => self.coverage.add(fault, step, count),
                OutputLine::Ran { hash, time_ms, operations, heals, heal_ms_max } => {
                    has_ended = true;
                    self.ended += 1;
                    self.hash ^= hash;
                    self.time += Duration::from_millis(time_ms);
                    self.operations += operations;
                    self.heals += heals;
                    self.heal_max = self.heal_max.max((Duration::from_millis(heal_ms_max), seed));
                }
            }
        }
        if !has_ended {
            self.violations.entry(seed).or_insert_with(|| "the process died".to_owned());
        }
        if self.runs.is_multiple_of(PROGRESS_RUNS) {
            eprintln!("{} runs done, {} violations", self.runs, self.violations.len());
        }
    }

    /// Returns the first violation. A process that died has not detected one.
    pub(crate) fn first_violation(&self) -> Option<String> {
        let (_, violation) = self.violations.first_key_value().filter(|_| self.ended > 0)?;
        Some(violation.chars().take(VIOLATION_SHORT_MAX).collect())
    }

    /// Returns true if there is no violation, and if everything was tried that this number of runs has to
    /// try.
    pub(crate) fn has_passed(&self, draws_all: bool) -> bool {
        let is_covered = !draws_all || self.runs < RUNS_THAT_MEET_ALL || self.coverage.gaps().is_empty();
        let invalid = self.invalid.len() as u64 * RUNS_PER_INVALID_ONE;
        self.violations.is_empty() && self.differing.is_empty() && is_covered && invalid <= self.runs
    }

    /// Prints the summary.
    pub(crate) fn print(&self, elapsed: Duration) {
        println!("Number of faults during each activity of the cluster:\n{}", self.coverage);
        let gaps = self.coverage.gaps();
        if !gaps.is_empty() {
            println!("combinations that never occurred (run more seeds): {gaps:?}");
        }
        for (seed, violation) in &self.violations {
            println!("seed {seed}: {}", violation.chars().take(LINE_MAX).collect::<String>());
        }
        self.invalid
            .iter()
            .for_each(|seed| println!("seed {seed} proves nothing: clients completed too few requests"));
        self.differing.iter().for_each(|seed| println!("seed {seed} is not reproducible"));
        println!(
            "{} runs, {:.2} simulated hours ({:.0} x real time), {} operations with a known outcome",
            self.runs,
            self.time.as_secs_f64() / 3_600.0,
            self.time.as_secs_f64() / elapsed.as_secs_f64(),
            self.operations,
        );
        println!(
            "healed {} times, the longest took {:.1} s (seed {}); traces {:016x}; {} violations",
            self.heals,
            self.heal_max.0.as_secs_f64(),
            self.heal_max.1,
            self.hash,
            self.violations.len() + self.differing.len(),
        );
    }
}
