//! Command line of the replication protocol model.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clusterkit_proof::model::{Bounds, Purpose, Rule, Walk, exhaust, find_violation, replay};

const USAGE: &str = "\
Tests the model of the replication protocol with random walks and exhaustive searches.

Usage: model --steps <N> [--seed <S>] [--without <RULE>]...
       model --mutations [--steps <N>] [--seed <S>] [--without <RULE>]... [--traces]
       model --exhaustive [--minutes <N>] [--without <RULE>]... [--<BOUND> <N>]...

  --steps      Number of steps to take; with --mutations, the maximum for each rule
  --seed       Seed of the random walk (default 1)
  --without    Rule to disable; with --mutations, test only the given rules, one after the other
  --mutations  Disable one rule after the other, and search for the violation that the rule prevents
  --traces     Print the trace of every violation found by --mutations
  --exhaustive Try every order of a few events. Without bounds, run several searches that end within minutes
  --minutes    Time limit of each exhaustive search, in minutes (default 10)
  --<BOUND>    Limit for the number of events: --nodes (2 or 3), --writes, --crashes, --fences, --elections,
               --proposals, --reads, --duplicates, --streams; --depth limits the number of steps of a path
";

/// Number of steps between two progress messages.
const PROGRESS_STEPS: u64 = 20_000_000;

/// Default maximum number of steps for a rule with an expected violation.
const MUTATION_STEPS: u64 = 400_000_000;

/// Default maximum number of steps for a rule without an expected violation.
const CONVENIENCE_STEPS: u64 = 20_000_000;

/// Default time limit of a search, in minutes.
const MINUTES: u64 = 10;

/// Number of threads of a search.
const THREADS: usize = 2;

struct Options {
    is_exhaustive: bool,
    is_mutations: bool,
    bounds: Option<Bounds>,
    minutes: u64,
    shows_traces: bool,
    steps: Option<u64>,
    seed: u64,
    without: Vec<Rule>,
}

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--help") {
        print!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let Some(options) = options(std::env::args().skip(1)) else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    if options.is_exhaustive {
        return if exhaustive(&options) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let has_passed = match (options.is_mutations, options.steps) {
        (true, _) => mutations(&options),
        (false, Some(steps)) => walk(&options, steps),
        (false, None) => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn options(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut options = Options {
        is_exhaustive: false,
        is_mutations: false,
        bounds: None,
        minutes: MINUTES,
        shows_traces: false,
        steps: None,
        seed: 1,
        without: Vec::new(),
    };
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--exhaustive" => options.is_exhaustive = true,
            "--minutes" => options.minutes = number(&arguments.next()?)?,
            "--mutations" => options.is_mutations = true,
            "--traces" => options.shows_traces = true,
            "--steps" => options.steps = Some(number(&arguments.next()?)?),
            "--seed" => options.seed = number(&arguments.next()?)?,
            "--without" => options.without.push(rule(&arguments.next()?)?),
            bound => {
                let bounds = options.bounds.get_or_insert_default();
                set_bound(bounds, bound, number(&arguments.next()?)?)?;
            }
        }
    }
    Some(options)
}

fn set_bound(bounds: &mut Bounds, name: &str, value: u64) -> Option<()> {
    let small = u8::try_from(value).ok()?;
    match name {
        "--nodes" if (2..=3).contains(&small) => bounds.nodes = usize::from(small),
        "--writes" => bounds.writes = small,
        "--crashes" => bounds.crashes = small,
        "--fences" => bounds.fences = small,
        "--elections" => bounds.elections = small,
        "--proposals" => bounds.proposals = small,
        "--reads" => bounds.reads = small,
        "--duplicates" => bounds.duplicates = small,
        "--streams" => bounds.streams = small,
        "--depth" => bounds.depth = usize::from(small),
        _ => return None,
    }
    Some(())
}

fn exhaustive(options: &Options) -> bool {
    match options.bounds {
        Some(bounds) => search("custom bounds", bounds, options),
        None => Bounds::SETS
            .iter()
            .fold(true, |has_passed, (about, bounds)| search(about, *bounds, options) && has_passed),
    }
}

/// Runs one search. Returns true if no invariant is violated, and all states within the given bounds were
/// visited.
fn search(about: &str, bounds: Bounds, options: &Options) -> bool {
    let start = Instant::now();
    let time = Duration::from_secs(60 * options.minutes);
    let exhaustion = exhaust(bounds, &options.without, THREADS, time);
    println!("{about}: {exhaustion}, {:.0} s", start.elapsed().as_secs_f64());
    if let Some(broken) = &exhaustion.broken {
        println!("an invariant is violated:\n{broken}");
    }
    exhaustion.broken.is_none() && start.elapsed() < time
}

fn number(text: &str) -> Option<u64> {
    text.replace('_', "").parse().ok()
}

fn rule(name: &str) -> Option<Rule> {
    Rule::ALL.iter().copied().find(|rule| rule.name() == name)
}

fn walk(options: &Options, steps: u64) -> bool {
    let start = Instant::now();
    let mut walk = Walk::new(options.seed, &options.without);
    while walk.steps() < steps {
        let until = (walk.steps() + PROGRESS_STEPS).min(steps);
        if let Some(trace) = walk.until(until) {
            println!("{trace}");
            return false;
        }
        progress(&walk, start);
    }
    let mut is_covered = true;
    for (name, count) in walk.coverage() {
        println!("{count:>14}  {name}{}", if count == 0 { "  NEVER TAKEN" } else { "" });
        is_covered &= count > 0;
    }
    is_covered
}

fn progress(walk: &Walk, start: Instant) {
    let seconds = start.elapsed().as_secs_f64();
    println!(
        "{} steps in {} runs, of which {} had to recover; no violation; {:.0} steps/s",
        walk.steps(),
        walk.runs(),
        walk.healings(),
        walk.steps() as f64 / seconds
    );
}

fn mutations(options: &Options) -> bool {
    let rules = if options.without.is_empty() { Rule::ALL } else { &options.without };
    let mut has_passed = true;
    println!("{:28} {:>12} {:>8} {:>12} {:>6}", "disabled rule", "expected", "found", "steps", "trace");
    for rule in rules {
        has_passed &= mutation(*rule, options);
    }
    has_passed
}

fn mutation(rule: Rule, options: &Options) -> bool {
    let is_safety = rule.purpose() != Purpose::Optimization;
    let bound = if is_safety { MUTATION_STEPS } else { CONVENIENCE_STEPS };
    let expected = match rule.purpose() {
        Purpose::Safety(invariant) => format!("{invariant:?}"),
        Purpose::Liveness => "I15".to_owned(),
        Purpose::Optimization => "nothing".to_owned(),
    };
    let bound = options.steps.unwrap_or(bound);
    let found = find_violation(rule, options.seed, bound);
    // A trace that also fails with all rules shows a mistake in the model, and says nothing about this rule.
    let is_caused = found.as_ref().is_none_or(|finding| replay(&finding.trace.to_string(), &[]) == Ok(None));
    let has_passed = found.is_some() == is_safety && is_caused;
    let mark = if has_passed { "" } else { "  UNEXPECTED" };
    match &found {
        Some(finding) => println!(
            "{:28} {expected:>12} {:>8} {:>12} {:>6}{mark}",
            rule.name(),
            format!("{:?}", finding.trace.invariant()),
            finding.steps,
            finding.trace.len()
        ),
        None => println!("{:28} {expected:>12} {:>8} {bound:>12} {:>6}{mark}", rule.name(), "-", "-"),
    }
    if let Some(finding) = found.filter(|_| options.shows_traces) {
        println!("{}", finding.trace);
    }
    has_passed
}
