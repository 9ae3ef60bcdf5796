//! Demonstrates fencing. The owner of a partition (its leader) is stopped in the middle of its writes,
//! another node takes over, and the old owner resumes. No stale write of the old owner may be accepted.
//!
//! Run it with `cargo run --release --example fencing`.
//!
//! | module | contents |
//! | --- | --- |
//! | `stores` | three stores that refuse old epochs: a PostgreSQL row, a Redis key and a file |
//! | `node` | one node: it writes while it leads, and takes over the stores before that |
//! | `story` | the sequence of events on three nodes, and the checks at the end |
//! | the others | processes, servers, and the messages between them |

mod cluster;
mod limits;
mod node;
mod outcome;
mod pipe;
mod processes;
mod servers;
mod stores;
mod story;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use self::outcome::Outcome;
use self::processes::Processes;
use self::story::StoryError;

/// Stop the owner of a partition for a while, resume it, and count how many of its stale writes are
/// accepted by its own lease, a PostgreSQL row, a Redis key and a file. The expected number is 0.
#[derive(Debug, Parser)]
#[command(name = "fencing", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Args)]
struct Options {
    /// How long to stop the owner, for example 30s or 500ms. The owner is stopped for longer if no other
    /// node has taken over by then.
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    stop_for: Duration,
    /// Number of stale writes to try against the lease and against each store.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=limits::WRITES_MAX))]
    writes: u32,
    /// Print the result as one JSON object, without progress messages.
    #[arg(long)]
    json: bool,
}

impl Options {
    /// Prints a progress message, except in JSON mode.
    fn say(&self, what: &str) {
        if !self.json {
            println!("{what}");
        }
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node. The example starts three nodes with this command.
    #[command(hide = true)]
    Node(node::Options),
}

/// Runs the example. The exit code is 1 if a stale write was accepted or the run failed.
fn main() -> ExitCode {
    let cli = Cli::parse();
    let ended = match cli.command {
        Some(Command::Node(options)) => node::run(options).map(|()| true).map_err(|error| error.to_string()),
        None => run(&cli.options).map_err(|error| error.to_string()),
    };
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the example and prints the result. Returns true if all checks passed.
fn run(options: &Options) -> Result<bool, StoryError> {
    // All children are started from this thread, which lives as long as the process: servers are configured
    // to end when the thread that started them ends.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(tell(options))?;
    outcome.print(options.json)?;
    Ok(outcome.ok)
}

/// Runs the story until its end or until Ctrl-C. In both cases all child processes are stopped.
async fn tell(options: &Options) -> Result<Outcome, StoryError> {
    let home = tempfile::Builder::new().prefix("clusterkit-fencing-").tempdir()?;
    let mut processes = Processes::default();
    let outcome = tokio::select! {
        outcome = Box::pin(story::tell(home.path(), options, &mut processes)) => outcome,
        interrupted = interruption() => Err(interrupted.map_or_else(StoryError::Io, |()| StoryError::Interrupted)),
    };
    processes.end().await;
    outcome
}

async fn interruption() -> io::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let whole = |digits: &str| digits.parse().map_err(|_| "write a number with a unit, such as 30s or 500ms");
    match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(digits), _) => whole(digits).map(Duration::from_millis),
        (None, Some(digits)) => whole(digits).map(Duration::from_secs),
        (None, None) => Err("write a number with a unit, such as 30s or 500ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        let check = |text: &str, expect: Option<u64>| {
            assert_eq!(parse_duration(text).ok(), expect.map(Duration::from_millis), "{text}");
        };
        check("30s", Some(30_000));
        check("500ms", Some(500));
        check("30", None);
        check("s", None);
        check("-1s", None);
    }
}
