//! Simulates whole nodes in virtual time, from the command line. Each process runs one seed.

mod entropy;
mod panics;
mod summary;

use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clusterkit_whole::{Fault, Options, PlantedMistake, run};

use self::summary::{OutputLine, Summary};

const USAGE: &str = "\
Simulates whole nodes in virtual time. Each seed is one run, in its own process.

Usage: whole --seeds <N | A..B> [--minutes <M>] [--threads <T>] [--faults <NAME,..>] [--twice]
       whole --seed <S> [--minutes <M>] [--faults <NAME,..>] [--mutant <NAME>] [--trace] [--logs <FILTER>]
       whole --mutants [--seeds <N | A..B>] [--minutes <M>] [--threads <T>] [--mutant <NAME>]

  --seeds     The seeds to run: the first N, or those from A up to B
  --seed      Run this seed in the current process, and print its result
  --minutes   Simulated minutes of each run (default 1)
  --threads   Number of concurrent runs (default 2)
  --faults    Inject only these faults
  --twice     Run every seed twice, and compare the results
  --mutant    Plant this mistake in the code
  --mutants   Plant every mistake in turn, or only the given one, inject the faults that expose it, and
              search for the first seed that detects it
  --trace     Print all events
  --logs      Also print the log lines of the nodes that match a filter, such as clusterkit=debug
";

/// Additional real time that a run may take beyond its simulated time. Tests run at the lowest priority, so they can wait long.
const START_TIME_MAX: Duration = Duration::from_hours(1);
/// Number of seeds for each mistake, if the command line names no seeds.
const MUTANT_SEEDS: u64 = 300;

#[derive(Debug, Clone)]
struct Arguments {
    seeds: std::ops::Range<u64>,
    is_single: bool,
    minutes: f64,
    threads: usize,
    faults: Vec<Fault>,
    twice: bool,
    mutant: Option<PlantedMistake>,
    mutants: bool,
    trace: bool,
    logs: Option<String>,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.iter().any(|word| word == "--help") {
        print!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let Some(arguments) = arguments(words.into_iter()) else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    let has_passed = match &arguments {
        Arguments { is_single: true, .. } => single(&arguments),
        Arguments { mutants: true, .. } => mutants(&arguments),
        _ => many(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn arguments(mut words: impl Iterator<Item = String>) -> Option<Arguments> {
    let mut arguments = Arguments {
        seeds: 0..0,
        is_single: false,
        minutes: 1.0,
        threads: 2,
        faults: Fault::ALL.to_vec(),
        twice: false,
        mutant: None,
        mutants: false,
        trace: false,
        logs: None,
    };
    while let Some(word) = words.next() {
        match word.as_str() {
            "--seeds" => arguments.seeds = range(&words.next()?)?,
            "--seed" => {
                let seed = words.next()?.parse().ok()?;
                (arguments.seeds, arguments.is_single) = (seed..seed + 1, true);
            }
            "--minutes" => arguments.minutes = words.next()?.parse().ok()?,
            "--threads" => arguments.threads = words.next()?.parse().ok().filter(|threads| *threads > 0)?,
            "--faults" => {
                arguments.faults = words.next()?.split(',').map(Fault::named).collect::<Option<_>>()?;
            }
            "--twice" => arguments.twice = true,
            "--mutant" => arguments.mutant = Some(PlantedMistake::named(&words.next()?)?),
            "--mutants" => arguments.mutants = true,
            "--logs" => arguments.logs = Some(words.next()?),
            "--trace" => arguments.trace = true,
            _ => return None,
        }
    }
    if arguments.mutants && arguments.seeds.is_empty() {
        arguments.seeds = 0..MUTANT_SEEDS;
    }
    (!arguments.seeds.is_empty()).then_some(arguments)
}

fn range(text: &str) -> Option<std::ops::Range<u64>> {
    let number = |text: &str| text.replace('_', "").parse::<u64>().ok();
    match text.split_once("..") {
        Some((first, end)) => Some(number(first)?..number(end)?),
        None => Some(0..number(text)?),
    }
}

/// Runs one seed in this process.
fn single(arguments: &Arguments) -> bool {
    let seed = arguments.seeds.start;
    panics::listen();
    if let Some(filter) = &arguments.logs {
        // The trace has the times of the cluster. Real times would be misleading.
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false).init();
    }
    let time = Duration::from_secs_f64(arguments.minutes * 60.0);
    std::thread::spawn(move || end_late(seed, START_TIME_MAX + time));
    let Arguments { mutant, trace: prints_trace, .. } = *arguments;
    let options = Options { time, faults: arguments.faults.clone(), mutant, prints_trace };
    // Hash maps take a random number once per thread. This thread may have taken one already, for example for
    // logs, which would change the run.
    let running = std::thread::spawn(move || {
        entropy::seed(seed);
        run(seed, &options)
    });
    let mut report = running.join().unwrap_or_default();
    // A panic may be the cause of everything else that is wrong.
    report.violation = panics::first().or(report.violation);
    OutputLine::of(&report).iter().for_each(|line| println!("{line}"));
    report.violation.is_none()
}

/// Ends the process if its run exceeds this real time.
fn end_late(seed: u64, time_max: Duration) {
    std::thread::sleep(time_max);
    println!(
        "{}",
        OutputLine::Violation(format!("seed {seed} did not end within {time_max:?} of real time"))
    );
    std::process::exit(1);
}

/// Runs all seeds, each in its own process.
fn many(arguments: &Arguments) -> bool {
    let (begun, next, sum) =
        (Instant::now(), AtomicU64::new(arguments.seeds.start), Mutex::new(Summary::default()));
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= arguments.seeds.end {
                        return;
                    }
                    let text = child(seed, arguments, arguments.mutant);
                    let is_same = !arguments.twice || child(seed, arguments, arguments.mutant) == text;
                    sum.lock().expect("no thread panics").add(seed, &text, is_same);
                }
            });
        }
    });
    let sum = sum.into_inner().expect("no thread panics");
    sum.print(begun.elapsed());
    sum.has_passed(arguments.faults.len() == Fault::ALL.len())
}

/// Plants one mistake after the other, and searches for a seed that detects it.
fn mutants(arguments: &Arguments) -> bool {
    let all: Vec<PlantedMistake> =
        arguments.mutant.map_or_else(|| PlantedMistake::all().collect(), |mutant| vec![mutant]);
    let (next, has_passed) = (AtomicUsize::new(0), AtomicBool::new(true));
    println!("{:26} {:>6}  description -> detected violation", "mistake", "seed");
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                while let Some(mutant) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    has_passed.fetch_and(find_detecting_seed(*mutant, arguments), Ordering::Relaxed);
                }
            });
        }
    });
    has_passed.into_inner()
}

/// Returns true if a seed detects this mistake.
fn find_detecting_seed(mutant: PlantedMistake, arguments: &Arguments) -> bool {
    let mut arguments = arguments.clone();
    if arguments.faults.len() == Fault::ALL.len() {
        arguments.faults = mutant.exposing_faults().to_vec();
    }
    let violation = |seed, mutant| {
        let mut sum = Summary::default();
        sum.add(seed, &child(seed, &arguments, mutant), true);
        sum.first_violation()
    };
    let found = arguments.seeds.clone().find_map(|seed| {
        let found = violation(seed, Some(mutant))?;
        // A violation that also occurs without the mistake doesn't count.
        violation(seed, None).is_none().then_some((seed, found))
    });
    let (name, description) = (mutant.to_string(), mutant.description());
    match &found {
        Some((seed, violation)) => println!("{name:26} {seed:>6}  {description} -> {violation}"),
        None => println!("{name:26} {:>6}  {description} -> NOT FOUND", "-"),
    }
    found.is_some()
}

/// Runs a seed in a process of its own, and returns the output of the process.
fn child(seed: u64, arguments: &Arguments, mutant: Option<PlantedMistake>) -> String {
    let program = std::env::current_exe().expect("the path of this program is known");
    let faults: Vec<String> = arguments.faults.iter().map(|fault| format!("{fault:?}")).collect();
    let mutant = mutant.map(|mutant| ["--mutant".to_owned(), mutant.to_string()]);
    let output = Command::new(program)
        .args(["--seed", &seed.to_string(), "--minutes", &arguments.minutes.to_string()])
        .args(["--faults", &faults.join(",")])
        .args(mutant.into_iter().flatten())
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    match output {
        Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Err(error) => OutputLine::Violation(format!("could not start a process: {error}")).to_string(),
    }
}
