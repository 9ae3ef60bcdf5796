//! The command line of `kv-store`, `queue` and `cache`: runs one node, or starts three nodes and
//! demonstrates the example on them.

use std::error::Error;
use std::fmt::Write;
use std::process::ExitCode;
use std::time::Duration;

use axum::Router;
use clap::Parser;
use tokio::time::timeout;

use crate::http::{Http, HttpError, RetryingClient};
use crate::limits::STORY_TIMEOUT;
use crate::process::{ProcessError, Processes, Program};
use crate::serve::{self, ClusterConfig, Node, NodeArgs};

/// Starts three nodes on this machine, demonstrates the example and checks the results.
#[derive(Debug, Parser)]
struct Cli {
    /// Keep the nodes running afterwards, until Ctrl-C.
    #[arg(long)]
    stay: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run one node. The demonstration starts its nodes with this command.
    #[command(hide = true)]
    Node(NodeArgs),
}

/// Number of nodes in a demonstration.
const NODES: usize = 3;

/// Runs the `main` function of an example. With the subcommand `node`, the process serves `routes` as one
/// node. Otherwise it starts three nodes and runs `story` against them. The exit code is 1 if a check of
/// the story failed.
pub async fn main(
    shape: ClusterConfig,
    routes: impl FnOnce(Node) -> Router,
    story: impl AsyncFnOnce(&mut Processes, &RetryingClient) -> Result<(), DemoError>,
) -> ExitCode {
    let cli = Cli::parse();
    match cli.command {
        Some(Command::Node(args)) => exit(serve::run(args, shape, routes).await),
        None => exit(Box::pin(run_demo(cli.stay, shape.copies, story)).await),
    }
}

async fn run_demo(
    stay: bool,
    copies: u32,
    story: impl AsyncFnOnce(&mut Processes, &RetryingClient) -> Result<(), DemoError>,
) -> Result<(), DemoError> {
    let mut cluster = Processes::start(Program::this(["node"])?, NODES).await?;
    println!("{NODES} nodes are running; each partition has {copies} replicas");
    let client = RetryingClient::new(Http::new(), cluster.addrs());
    let outcome = timeout(STORY_TIMEOUT, story(&mut cluster, &client)).await;
    outcome.map_err(|_| DemoError::TooLong(STORY_TIMEOUT))??;
    if stay {
        cluster.nodes().iter().for_each(|node| println!("{} serves http://{}", node.id, node.public_addr));
        tokio::signal::ctrl_c().await?;
    }
    Ok(cluster.stop().await?)
}

/// Checks a guarantee at the end of a demonstration. `count` is the number of violations found.
///
/// # Errors
///
/// Returns [`DemoError::GuaranteeViolated`] if `count` is not 0.
pub fn check_guarantee(promise: &'static str, count: usize) -> Result<(), DemoError> {
    if count > 0 {
        return Err(DemoError::GuaranteeViolated { promise, count });
    }
    println!("ok: {promise}");
    Ok(())
}

/// Converts the outcome to an exit code, and prints an error together with its causes.
pub fn exit(outcome: Result<(), impl Error>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        write!(text, ": {cause}").expect("writing to a string cannot fail");
        source = cause.source();
    }
    eprintln!("error: {text}");
    ExitCode::FAILURE
}

/// The demonstration failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DemoError {
    /// The example violated one of its guarantees. This is a bug in the example.
    #[error("guarantee violated {count} times: {promise}")]
    GuaranteeViolated {
        /// The guarantee.
        promise: &'static str,
        /// Number of violations found.
        count: usize,
    },
    /// A request failed, and kept failing when it was repeated.
    #[error("a request failed")]
    Http(#[from] HttpError),
    /// A node process could not be started, or the cluster did not reach the expected state.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The demonstration exceeded its time limit.
    #[error("the demonstration did not finish within {0:?}")]
    TooLong(Duration),
}

impl From<std::io::Error> for DemoError {
    fn from(error: std::io::Error) -> Self {
        Self::Process(error.into())
    }
}
