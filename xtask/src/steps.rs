//! Runs steps in order until one fails.

use std::fmt;
use std::io::{self, Write};
use std::process::{Command, ExitStatus, Output};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use crate::no_std::NoStdError;

/// A step with its name, a one-line description and the function that does the work.
pub struct Step<'a> {
    name: &'static str,
    description: String,
    work: Box<dyn FnOnce() -> Result<(), StepError> + 'a>,
}

impl<'a> Step<'a> {
    /// Creates a step that calls `work`.
    pub fn new(
        name: &'static str,
        description: impl Into<String>,
        work: impl FnOnce() -> Result<(), StepError> + 'a,
    ) -> Self {
        Self { name, description: description.into(), work: Box::new(work) }
    }

    /// Creates a step that runs `command`. The command inherits standard output and standard error.
    pub fn command(name: &'static str, mut command: Command) -> Self {
        let description = command_line(&command);
        Self::new(name, description, move || run_command(&mut command))
    }

    /// Skips the step unless all of these programs are installed.
    #[must_use]
    pub fn requires(self, programs: &'static [&'static str]) -> Self {
        Self::new(self.name, self.description, move || {
            programs.iter().copied().try_for_each(require)?;
            (self.work)()
        })
    }

    /// Creates a step that starts `commands` in the background, and one step for each command, which waits for the
    /// command and shows its output. The commands run in order.
    pub fn background(name: &'static str, commands: Vec<(&'static str, Command)>) -> (Self, Vec<Self>) {
        let names: Vec<&str> = commands.iter().map(|(name, _)| *name).collect();
        let (mut jobs, mut results) = (Vec::new(), Vec::new());
        for (name, command) in commands {
            let (sender, receiver) = mpsc::sync_channel(1);
            let description = command_line(&command);
            jobs.push((command, sender));
            results.push(Self::new(name, description, move || {
                let output: io::Result<Output> = receiver.recv().expect("the commands were started");
                let output = output.map_err(StepError::Spawn)?;
                print!("{}", String::from_utf8_lossy(&output.stdout));
                eprint!("{}", String::from_utf8_lossy(&output.stderr));
                check(output.status)
            }));
        }
        let start = Self::new(name, format!("start {}", names.join(", ")), move || {
            thread::spawn(move || {
                jobs.into_iter().try_for_each(|(mut command, sender)| sender.send(command.output()))
            });
            Ok(())
        });
        (start, results)
    }
}

/// Returns [`StepError::Skipped`] if `program` isn't installed.
pub(crate) fn require(program: &str) -> Result<(), StepError> {
    let found = Command::new(program).arg("--version").output();
    found.map(drop).map_err(|_| StepError::Skipped(format!("{program} is not installed")))
}

/// Turns the exit status of a command into the result of its step.
pub fn check(status: ExitStatus) -> Result<(), StepError> {
    if status.success() { Ok(()) } else { Err(StepError::Exit { status }) }
}

/// Runs a command that inherits standard output and standard error.
pub fn run_command(command: &mut Command) -> Result<(), StepError> {
    check(command.status().map_err(StepError::Spawn)?)
}

/// Returns a copy of `command` that gets only the CPU time that other processes leave unused.
#[must_use]
pub fn with_lowest_priority(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        nice.current_dir(directory);
    }
    nice
}

impl fmt::Debug for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step")
            .field("name", &self.name)
            .field("description", &self.description)
            .finish_non_exhaustive()
    }
}

/// A step failed. Steps change only build outputs, so it is safe to fix the cause and run them again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The command failed; its output says why.
    #[error("{status}")]
    Exit {
        /// Exit status of the command.
        status: ExitStatus,
    },
    /// A file, a directory or a node could not be used.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The step has found these problems.
    #[error("{}", .0.join("\n"))]
    Problems(Vec<String>),
    /// `clusterkit-core` does not build without the standard library.
    #[error(transparent)]
    NoStd(#[from] NoStdError),
    /// This machine lacks something that the step needs. The following steps run.
    #[error("{0}")]
    Skipped(String),
    /// The command could not be started.
    #[error("could not start the command: {0}")]
    Spawn(#[source] io::Error),
}

impl StepError {
    /// Fails if there are problems.
    pub(crate) fn unless_empty(problems: Vec<String>) -> Result<(), Self> {
        if problems.is_empty() { Ok(()) } else { Err(Self::Problems(problems)) }
    }
}

/// The number of steps that passed and failed. At most one step fails, because none runs after it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of steps that passed.
    pub passed: usize,
    /// Number of steps that failed.
    pub failed: usize,
    /// Number of steps that were skipped.
    pub skipped: usize,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)?;
        if self.skipped > 0 { write!(f, ", {} skipped", self.skipped) } else { Ok(()) }
    }
}

/// Runs `steps` in order until one fails.
///
/// Writes the name of each step to `out` before it runs and its duration afterwards, then the names of the
/// steps that did not run. The last line is the summary.
pub fn run(steps: Vec<Step<'_>>, out: &mut dyn Write) -> io::Result<Summary> {
    let mut summary = Summary::default();
    let mut waiting = steps.into_iter();
    while summary.failed == 0 {
        let Some(step) = waiting.next() else { break };
        run_one(step, &mut summary, out)?;
    }
    let left: Vec<&str> = waiting.map(|step| step.name).collect();
    if !left.is_empty() {
        writeln!(out, "==> not run: {}", left.join(", "))?;
    }
    writeln!(out, "\n{summary}")?;
    Ok(summary)
}

fn run_one(step: Step<'_>, summary: &mut Summary, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "==> {}: {}", step.name, step.description)?;
    // The output of the step must follow its name.
    out.flush()?;
    let start = Instant::now();
    let result = (step.work)();
    let seconds = start.elapsed().as_secs_f64();
    match result {
        Ok(()) => {
            summary.passed += 1;
            writeln!(out, "==> {}: passed in {seconds:.1} s", step.name)
        }
        Err(StepError::Skipped(reason)) => {
            summary.skipped += 1;
            writeln!(out, "==> {}: skipped: {reason}", step.name)
        }
        Err(error) => {
            summary.failed += 1;
            writeln!(out, "==> {}: FAILED after {seconds:.1} s: {error}", step.name)
        }
    }
}

/// Returns the command as you would type it.
fn command_line(command: &Command) -> String {
    let variables = command.get_envs().filter_map(|(name, value)| {
        Some(format!("{}={:?} ", name.to_string_lossy(), value?.to_string_lossy()))
    });
    let program = std::path::Path::new(command.get_program()).file_stem().unwrap_or_default();
    let arguments = command.get_args().map(|argument| format!(" {}", argument.to_string_lossy()));
    let variables: String = variables.collect();
    format!("{variables}{}{}", program.to_string_lossy(), arguments.collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Runs steps that pass or fail as `outcomes` says. Returns the names of the steps that ran, the output
    /// without durations, and the summary.
    fn transcript(outcomes: &[(&'static str, bool)]) -> (Vec<&'static str>, String, Summary) {
        let ran = RefCell::new(Vec::new());
        let steps = outcomes.iter().map(|&(name, passes)| {
            let ran = &ran;
            Step::new(name, "test", move || {
                ran.borrow_mut().push(name);
                if passes { Ok(()) } else { Err(StepError::Spawn(io::ErrorKind::NotFound.into())) }
            })
        });
        let mut out = Vec::new();
        let summary = run(steps.collect(), &mut out).expect("writing to memory");
        let text = String::from_utf8(out).expect("text");
        (ran.into_inner(), without_durations(&text), summary)
    }

    /// Replaces each duration, such as `12.3 s`, with `T`.
    fn without_durations(text: &str) -> String {
        let replace = |part: &str| match part.strip_suffix(" s").and_then(|rest| rest.rsplit_once(' ')) {
            Some((before, seconds)) if seconds.parse::<f64>().is_ok() => format!("{before} T"),
            _ => part.to_owned(),
        };
        text.split_inclusive(" s").map(replace).collect()
    }

    #[test]
    fn transcripts_do_not_depend_on_durations() {
        assert_eq!(without_durations("in 0.0 s\nafter 12.3 s: no space"), "in T\nafter T: no space");
    }

    #[test]
    fn steps_run_in_order_and_the_summary_is_the_last_line() {
        let (ran, text, summary) = transcript(&[("a", true), ("b", true)]);
        assert_eq!(ran, ["a", "b"]);
        assert_eq!(summary, Summary { passed: 2, failed: 0, skipped: 0 });
        assert_eq!(
            text,
            "==> a: test\n==> a: passed in T\n==> b: test\n==> b: passed in T\n\n2 passed, 0 failed\n"
        );
    }

    #[test]
    fn nothing_runs_after_the_first_failure() {
        let (ran, text, summary) = transcript(&[("a", true), ("b", false), ("c", true), ("d", true)]);
        assert_eq!(ran, ["a", "b"]);
        assert_eq!(summary, Summary { passed: 1, failed: 1, skipped: 0 });
        assert_eq!(
            text,
            "==> a: test\n==> a: passed in T\n==> b: test\n\
             ==> b: FAILED after T: could not start the command: entity not found\n\
             ==> not run: c, d\n\n1 passed, 1 failed\n"
        );
    }

    #[test]
    fn a_command_passes_if_it_exits_with_zero() {
        let check = |argument: &str, expect: Summary| {
            let mut command = crate::metadata::cargo();
            command.arg(argument).stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
            let steps = vec![Step::command("cargo", command)];
            assert_eq!(run(steps, &mut io::sink()).expect("writing to nowhere"), expect, "{argument}");
        };
        check("--version", Summary { passed: 1, failed: 0, skipped: 0 });
        check("--no-such-option", Summary { passed: 0, failed: 1, skipped: 0 });
    }

    #[test]
    fn a_step_is_skipped_without_its_programs() {
        let step = |programs| Step::command("true", Command::new("true")).requires(programs);
        let steps = vec![step(&["true", "no-such-program"]), step(&["true"])];
        assert_eq!(
            run(steps, &mut io::sink()).expect("writing to nowhere"),
            Summary { passed: 1, failed: 0, skipped: 1 }
        );
    }

    #[test]
    fn a_background_command_fails_its_own_step() {
        let mut passing = Command::new("sh");
        passing
            .args(["-c", r#"test "$NAME" = value && test "$PWD" = /"#])
            .env("NAME", "value")
            .current_dir("/");
        let commands = vec![("a", with_lowest_priority(&passing)), ("b", Command::new("false"))];
        let (start, results) = Step::background("start", commands);
        let steps = [start].into_iter().chain(results).collect();
        assert_eq!(
            run(steps, &mut io::sink()).expect("writing to nowhere"),
            Summary { passed: 2, failed: 1, skipped: 0 }
        );
    }

    #[test]
    fn a_command_is_shown_with_its_variables_and_arguments() {
        let mut command = Command::new("bin/cargo");
        command.args(["doc", "--no-deps"]).env("RUSTDOCFLAGS", "-D warnings");
        assert_eq!(command_line(&command), "RUSTDOCFLAGS=\"-D warnings\" cargo doc --no-deps");
    }
}
