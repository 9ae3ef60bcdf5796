//! Command line of the replication simulator.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clusterkit_core::replica::Mistake;
use clusterkit_proof::replicas::{Coverage, Options, Report, find_seed, print_trace, run};

const USAGE: &str = "\
Runs the production replicas of a whole cluster in virtual time, one run per seed.

Usage: sim --seeds <N | A..B> [--minutes <M>] [--threads <T>] [--mutant <NAME>] [--coverage] [--trace]
           [--twice]
       sim --mutants [--seeds <N | A..B>] [--minutes <M>] [--threads <T>] [--mutant <NAME>]

  --seeds     Seeds to run: the first N, or those from A up to, but not including, B
  --minutes   Simulated duration of each run, in minutes (default 10, with --mutants 1)
  --threads   Number of parallel runs (default 2)
  --mutant    Make this mistake on purpose; with --mutants, test only this one
  --mutants   Make one mistake after the other, and search for a seed that detects it
  --coverage  Print how often each step of the protocol happened during each kind of fault
  --trace     Print the whole trace of each run
  --twice     Run every seed twice, and compare the traces
";

/// Default number of seeds for each mistake.
const MUTANT_SEEDS: u64 = 10_000;
/// Minimum number of committed records per simulated second. With fewer, a run counts as invalid.
const RECORDS_PER_SECOND_MIN: u64 = 1;
/// Simulated time of all runs together within which each step and each kind of fault must occur.
const COVERING_TIME: Duration = Duration::from_hours(15);
/// Maximum length of a violation in the summary, in characters.
const LINE_MAX: usize = 150;
/// Number of violations shown with their traces.
const SHOWN_MAX: usize = 3;
/// Number of runs between two progress messages.
const PROGRESS_RUNS: u64 = 50;

#[derive(Clone)]
struct Arguments {
    seeds: Option<Range<u64>>,
    minutes: Option<f64>,
    threads: usize,
    mutant: Option<Mistake>,
    mutants: bool,
    coverage: bool,
    trace: bool,
    twice: bool,
}

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--help") {
        print!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let Some(arguments) = arguments(std::env::args().skip(1)) else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    // A failed assertion is reported as a violation, together with its seed.
    std::panic::set_hook(Box::new(|_| {}));
    let has_passed = if arguments.mutants { mutants(&arguments) } else { seeds(&arguments) };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn arguments(mut words: impl Iterator<Item = String>) -> Option<Arguments> {
    let mut arguments = Arguments {
        seeds: None,
        minutes: None,
        threads: 2,
        mutant: None,
        mutants: false,
        coverage: false,
        trace: false,
        twice: false,
    };
    while let Some(word) = words.next() {
        match word.as_str() {
            "--seeds" => arguments.seeds = Some(range(&words.next()?)?),
            "--minutes" => arguments.minutes = Some(words.next()?.parse().ok()?),
            "--threads" => arguments.threads = words.next()?.parse().ok().filter(|threads| *threads > 0)?,
            "--mutant" => arguments.mutant = Some(mistake(&words.next()?)?),
            "--mutants" => arguments.mutants = true,
            "--coverage" => arguments.coverage = true,
            "--trace" => arguments.trace = true,
            "--twice" => arguments.twice = true,
            _ => return None,
        }
    }
    (arguments.mutants || arguments.seeds.is_some()).then_some(arguments)
}

fn range(text: &str) -> Option<Range<u64>> {
    let number = |text: &str| text.replace('_', "").parse::<u64>().ok();
    match text.split_once("..") {
        Some((first, end)) => Some(number(first)?..number(end)?),
        None => Some(0..number(text)?),
    }
}

fn mistake(name: &str) -> Option<Mistake> {
    Mistake::ALL.iter().copied().find(|mistake| mistake.name() == name)
}

impl Arguments {
    fn options(&self, minutes: f64) -> Options {
        let time = Duration::from_secs_f64(self.minutes.unwrap_or(minutes) * 60.0);
        Options { time, mistake: self.mutant, ..Options::default() }
    }
}

/// Totals of all runs.
#[derive(Default)]
struct Sum {
    runs: u64,
    steps: u64,
    time: Duration,
    heals: u64,
    heal_max: Duration,
    committed: u64,
    hash: u64,
    coverage: Coverage,
    violations: BTreeMap<u64, Report>,
    /// Seeds of runs that committed too few records.
    invalid: Vec<u64>,
    differing: Vec<u64>,
}

impl Sum {
    fn add(&mut self, report: Report, is_same: bool) {
        self.runs += 1;
        self.steps += report.steps;
        self.time += report.time;
        self.heals += report.heals.0;
        self.heal_max = self.heal_max.max(report.heals.1);
        self.committed += report.committed;
        self.hash ^= report.hash;
        self.coverage.add(&report.coverage);
        if !is_same {
            self.differing.push(report.seed);
        }
        if report.violation.is_some() {
            self.violations.insert(report.seed, report);
        } else if report.committed < report.time.as_secs() * RECORDS_PER_SECOND_MIN {
            self.invalid.push(report.seed);
        }
        if self.runs.is_multiple_of(PROGRESS_RUNS) {
            eprintln!("{} runs done, {} violations", self.runs, self.violations.len());
        }
    }

    fn print(&self, elapsed: Duration) {
        let seconds = elapsed.as_secs_f64();
        println!(
            "{} runs, {} steps, {:.0} steps/s, {:.1} simulated hours ({:.0} x real time), {} records",
            self.runs,
            self.steps,
            self.steps as f64 / seconds,
            self.time.as_secs_f64() / 3_600.0,
            self.time.as_secs_f64() / seconds,
            self.committed,
        );
        println!(
            "{} recoveries, the longest took {:.1} s; hash of the traces {:016x}; {} violations",
            self.heals,
            self.heal_max.as_secs_f64(),
            self.hash,
            self.violations.len(),
        );
    }
}

fn seeds(arguments: &Arguments) -> bool {
    let options = arguments.options(10.0);
    let seeds = arguments.seeds.clone().unwrap_or(0..1);
    if arguments.trace {
        seeds.clone().for_each(|seed| print_trace(seed, &options, |line| println!("{line}")));
    }
    let (start, next, sum) = (Instant::now(), AtomicU64::new(seeds.start), Mutex::new(Sum::default()));
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| work(&next, seeds.end, &options, arguments.twice, &sum));
        }
    });
    let sum = sum.into_inner().expect("panics are caught within each run");
    if arguments.coverage {
        println!("{}", sum.coverage);
        println!("never occurred together: {}", sum.coverage.gaps().join(", "));
    }
    show_violations(&sum, &options);
    sum.differing.iter().for_each(|seed| println!("seed {seed} gave two different runs"));
    sum.invalid.iter().for_each(|seed| println!("seed {seed} is invalid: too few records were committed"));
    sum.print(start.elapsed());
    let missing = if sum.time >= COVERING_TIME { sum.coverage.missing() } else { Vec::new() };
    missing.iter().for_each(|name| println!("{name} never occurred, so the runs prove nothing about it"));
    sum.violations.is_empty() && sum.differing.is_empty() && sum.invalid.is_empty() && missing.is_empty()
}

fn work(next: &AtomicU64, end: u64, options: &Options, twice: bool, sum: &Mutex<Sum>) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            return;
        }
        let report = run(seed, options);
        let is_same = !twice || run(seed, options).hash == report.hash;
        sum.lock().expect("panics are caught within each run").add(report, is_same);
    }
}

fn show_violations(sum: &Sum, options: &Options) {
    for (seed, report) in sum.violations.iter().take(SHOWN_MAX) {
        let traced = run(*seed, &Options { traces: true, ..options.clone() });
        if let Some(violation) = traced.violation {
            violation.trace_tail.iter().for_each(|line| println!("{line}"));
            println!(
                "seed {seed} violates {} at {:?}: {}\n",
                violation.invariant, report.time, violation.text
            );
        }
    }
    for (seed, violation) in
        sum.violations.iter().filter_map(|(seed, report)| Some((seed, report.violation.as_ref()?)))
    {
        let line: String = violation.text.lines().next().unwrap_or_default().chars().take(LINE_MAX).collect();
        println!("seed {seed}: {} {line}", violation.invariant);
    }
}

fn mutants(arguments: &Arguments) -> bool {
    let all: Vec<Mistake> = arguments.mutant.map_or_else(|| Mistake::ALL.to_vec(), |mistake| vec![mistake]);
    let (next, has_passed) = (AtomicU64::new(0), AtomicBool::new(true));
    println!(
        "{:26} {:>8} {:>7} {:>12} {:>10}  description",
        "mistake", "seed", "seeds", "steps", "violation"
    );
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                while let Some(mistake) = all.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
                    if !mutant(*mistake, arguments) {
                        has_passed.store(false, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    has_passed.into_inner()
}

fn mutant(mistake: Mistake, arguments: &Arguments) -> bool {
    let seeds = arguments.seeds.clone().unwrap_or(0..MUTANT_SEEDS);
    let time = Duration::from_secs_f64(arguments.minutes.unwrap_or(1.0) * 60.0);
    match find_seed(mistake, seeds.start, seeds.end - seeds.start, time) {
        Some(found) => {
            let (name, broken, description) =
                (mistake.name(), &found.violation.invariant, mistake.description());
            println!(
                "{name:26} {:>8} {:>7} {:>12} {broken:>10}  {description}",
                found.seed, found.seeds, found.steps
            );
            if !found.is_caused {
                println!("{name:26} seed {} ALSO FAILS WITHOUT THE MISTAKE", found.seed);
            }
            found.is_caused
        }
        None => {
            println!("{:26} {:>8} NOT FOUND  {}", mistake.name(), "-", mistake.description());
            false
        }
    }
}
