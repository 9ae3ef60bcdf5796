//! The command line of the `clusterkit` binary: runs a node or a test cluster, and operates a cluster.
//!
//! Results go to standard output. An error is a single line on standard error that begins with `error: `, and
//! sets the exit code.

mod bench;
mod cli;
mod commands;
mod config;
mod demo;
mod dev;
mod failure;
mod faults;
#[cfg(any(test, fuzzing))]
mod fuzz;
mod local_cluster;
mod serve;
mod terminal;

use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::Parser;
use clap::error::ErrorKind;
use clusterkit_core::text::without_secrets;
use tokio::signal::unix::SignalKind;

use self::cli::{Cli, Command, Kv, Node, Queue, RemoteCommand};
use self::failure::{EXIT_USAGE, Failure, Result};
#[cfg(fuzzing)]
pub use self::fuzz::fuzz;

/// Maximum time that a node or another long-running command waits to print its last error.
const ERROR_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command in the arguments of the process.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return not_a_command(&error),
    };
    let handles_signals = unhandled_signals(&cli.command).is_empty();
    let Err(failure) = run(cli.command) else { return ExitCode::SUCCESS };
    let exit_code = failure.exit_code();
    // A closed pipe is not an error, since its reader has ended.
    if exit_code != 0 && !matches!(failure, Failure::Negative(_)) {
        let print = if handles_signals { print_error_in_time } else { print_error };
        print(&failure.to_string());
    }
    ExitCode::from(exit_code)
}

/// Returns the path of this program, even if an upgrade or a build has replaced the file since the start.
fn own_program() -> std::io::Result<PathBuf> {
    std::env::current_exe().map(without_deleted_mark)
}

/// Removes the mark that Linux appends to the path of a replaced program; see `proc_pid_exe(5)`.
fn without_deleted_mark(program: PathBuf) -> PathBuf {
    program.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map(PathBuf::from).unwrap_or(program)
}

fn run(command: Command) -> Result {
    if !matches!(command, Command::Completions { .. } | Command::Version(_)) {
        let text = |text: OsString| text.to_string_lossy().into_owned();
        config::environment::check(std::env::vars_os().map(|(name, value)| (text(name), text(value))))?;
    }
    terminal::survive_file_size_limit().map_err(Failure::Runtime)?;
    terminal::end_process_1_at(unhandled_signals(&command)).map_err(Failure::Runtime)?;
    match command {
        Command::Bench(command) => wait(Box::pin(bench::run(&command))),
        Command::Ca(command) => wait(Box::pin(commands::access::ca(command))),
        Command::Completions { shell } => commands::manual::completions(shell),
        Command::Context(command) => commands::context::run(command),
        Command::DataLoss(command) => wait(Box::pin(commands::data_loss::run(command))),
        Command::Demo(options) => wait(Box::pin(demo::run(&options))),
        Command::Dev(options) => wait(Box::pin(dev::run(&options))),
        Command::Events(options) => wait(Box::pin(commands::events::run(&options))),
        Command::Graph(command) => wait(Box::pin(commands::graph::run(command))),
        Command::Kv(command) => wait(Box::pin(commands::kv::run(command))),
        Command::Man { dir } => commands::manual::man_pages(&dir),
        Command::Node(command) => wait(Box::pin(commands::node::run(&command))),
        Command::Partition(command) => wait(Box::pin(commands::partition::run(&command))),
        Command::Queue(command) => wait(Box::pin(commands::queue::run(command))),
        Command::Ready(endpoint) => wait(Box::pin(commands::status::ready(&endpoint))),
        Command::Recover(options) => commands::recover::run(&options),
        Command::Role(command) => wait(Box::pin(commands::access::role(command))),
        Command::Serve(options) => wait(Box::pin(serve::run(*options))),
        Command::Sidecar(options) => wait(Box::pin(serve::sidecar::run(*options))),
        Command::Status(options) => wait(Box::pin(commands::status::run(&options))),
        Command::Token(command) => wait(Box::pin(commands::access::token(command))),
        Command::Top(endpoint) => wait(Box::pin(commands::top::run(&endpoint))),
        Command::User(command) => wait(Box::pin(commands::access::user(command))),
        Command::Version(format) => commands::version(format),
    }
}

/// Returns those of SIGTERM and Ctrl-C that the command doesn't handle itself.
fn unhandled_signals(command: &Command) -> Vec<SignalKind> {
    match command {
        Command::Bench(_)
        | Command::Demo(_)
        | Command::Dev(_)
        | Command::Queue(RemoteCommand { command: Queue::Worker(_), .. })
        | Command::Serve(_)
        | Command::Sidecar(_)
        | Command::Top(_) => Vec::new(),
        Command::Kv(RemoteCommand { command: Kv::Export(_) | Kv::Import { .. } | Kv::Watch(_), .. })
        | Command::Node(RemoteCommand { command: Node::Drain(_), .. }) => vec![SignalKind::terminate()],
        _ => vec![SignalKind::interrupt(), SignalKind::terminate()],
    }
}

/// Runs a command until it has ended.
fn wait(command: Pin<Box<dyn Future<Output = Result> + '_>>) -> Result {
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::Runtime)?;
    let outcome = runtime.block_on(command);
    // Tasks that are still running are no longer needed, or have exceeded their time limit.
    runtime.shutdown_background();
    clusterkit_server::logging::flush();
    outcome
}

/// Prints the requested help, or the error of an invalid command line.
fn not_a_command(error: &clap::Error) -> ExitCode {
    match error.kind() {
        // If the help cannot be written, nobody reads it, so this is not an error.
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => drop(error.print()),
        _ => print_error(&format!("{}; see --help", cli::usage_line(error))),
    }
    if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS }
}

/// Prints an error as one line, even if its text has line breaks. Hides secrets, because the line often ends up in a log.
fn print_error(text: &str) {
    let lines: Vec<_> = text.lines().map(str::trim).collect();
    terminal::note(&format!("error: {}", without_secrets(&lines.join(" "))));
}

/// Like [`print_error`], but gives up after [`ERROR_TIMEOUT`]. For commands that handle signals themselves, because only
/// SIGKILL could end them while standard error blocks.
fn print_error_in_time(text: &str) {
    let ((printed, wait), owned) = (mpsc::sync_channel(1), text.to_owned());
    let print = move || {
        print_error(&owned);
        printed.send(())
    };
    match thread::Builder::new().spawn(print) {
        Ok(_) => _ = wait.recv_timeout(ERROR_TIMEOUT),
        Err(_) => print_error(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_program_is_found_at_its_path() {
        for path in ["bin/clusterkit", "bin/clusterkit (deleted)"] {
            assert_eq!(without_deleted_mark(path.into()).as_os_str(), "bin/clusterkit");
        }
    }
}
