//! A node of a test cluster: a child process that runs `serve`.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use clusterkit::security::JoinToken;
use clusterkit_client::Options;
use tokio::process::{Child, ChildStdin, Command};

use super::layout::NodePlan;
use crate::config::environment;
use crate::terminal::typed;

/// Number of replicas of each partition, if there are enough nodes.
const REPLICATION_FACTOR_MAX: u32 = 3;
/// Lifetime of the certificates of nodes with TLS. It is short, so that they are renewed during every run.
const CERTIFICATE_LIFETIME: &str = "9s";
/// Size of the end of a log that is searched for an error, in bytes.
const LOG_TAIL_BYTES_MAX: usize = 4 * 1024;

/// The options that all nodes of a cluster have in common.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterOptions {
    /// Number of nodes.
    pub(crate) count: u32,
    pub(crate) partitions: Option<u32>,
    /// Addresses of the nodes, which are known once their ports are chosen.
    pub(crate) seeds: Vec<String>,
    /// Whether the nodes accept network faults from [`faults`](crate::faults).
    pub(crate) obeys_faults: bool,
    /// Value of `--shutdown-delay`.
    pub(crate) shutdown_delay: Duration,
    /// With a founding token, the nodes use TLS and tokens although they are on one machine.
    pub(crate) founding: Option<JoinToken>,
}

impl ClusterOptions {
    /// Returns the options of a client that may do everything.
    pub(crate) fn credentials(&self) -> Options {
        let Some(token) = &self.founding else { return Options::default() };
        Options::default()
            .bearer_token(token.reveal())
            .ca_certificates(token.authority_pem().unwrap_or_default())
    }
}

/// A child process. It stops when its standard input is closed, which also happens if this process is killed.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) plan: NodePlan,
    /// Sends faults to the child, if it accepts them. Closing it makes the child stop in order.
    pub(crate) input: Option<ChildStdin>,
    /// The shell command that starts the node again, without a parent.
    pub(crate) again: String,
    pub(crate) child: Child,
}

impl NodeProcess {
    pub(crate) fn start(plan: &NodePlan, options: &ClusterOptions) -> io::Result<Self> {
        // A restarted node appends to its previous log.
        let log = File::options().create(true).append(true).open(&plan.log)?;
        let (program, arguments) = (crate::own_program()?, arguments(plan, options));
        let again = by_hand(&program, &arguments);
        let mut command = Command::new(program);
        // These options are hidden, since only nodes with a parent process have them.
        command.args(arguments).arg("--parent-pipe");
        command.args(options.obeys_faults.then_some("--parent-faults")).stdin(Stdio::piped());
        command.stdout(log.try_clone()?).stderr(log);
        for name in ignored_variables() {
            command.env_remove(name);
        }
        if let Some(token) = &options.founding {
            command
                .args(["--trust-local=false", "--cert-lifetime", CERTIFICATE_LIFETIME])
                .env(environment::JOIN_TOKEN, token.reveal());
        }
        // Ctrl-C must reach only this process, which then stops the children in order.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        Ok(Self { plan: plan.clone(), input, again, child })
    }

    /// Describes why the child has ended, in one line.
    pub(crate) fn exit_report(&self, status: &io::Result<ExitStatus>) -> String {
        // The log can contain errors of earlier runs, which say nothing about a signal or an orderly stop.
        let has_failed = status.as_ref().is_ok_and(|status| status.code().is_some_and(|code| code != 0));
        let status = || status.as_ref().map_or_else(ToString::to_string, ToString::to_string);
        let log = self.plan.log.display();
        let reason = last_error(&self.plan.log)
            .filter(|_| has_failed)
            .unwrap_or_else(|| format!("{}; see {log}, which only `dev --data` keeps at the end", status()));
        format!("{} has ended: {reason}", self.plan.id)
    }
}

fn arguments(plan: &NodePlan, options: &ClusterOptions) -> Vec<String> {
    let count = options.count.to_string();
    let copies = options.count.min(REPLICATION_FACTOR_MAX).to_string();
    let data_dir = plan.data_dir.display().to_string();
    let shutdown_delay = format!("{}ms", options.shutdown_delay.as_millis());
    let mut arguments = vec!["serve".to_owned()];
    for option in [
        ["--node-id", &plan.id],
        ["--http-addr", &plan.public_addr],
        ["--listen", &plan.node_addr],
        ["--data-dir", &data_dir],
        ["--cluster-name", "dev"],
        ["--expect", &count],
        ["--replication-factor", &copies],
        ["--log-format", "text"],
        ["--shutdown-delay", &shutdown_delay],
    ] {
        arguments.extend(option.map(str::to_owned));
    }
    if options.seeds.iter().any(|seed| *seed != plan.node_addr) {
        arguments.extend(["--seeds".to_owned(), options.seeds.join(",")]);
    }
    if let Some(partitions) = options.partitions {
        arguments.extend(["--partitions".to_owned(), partitions.to_string()]);
    }
    arguments
}

/// Returns the variables that the nodes don't inherit: all settings but the size of log segments, which is harmless, and
/// saves disk space in tests.
fn ignored_variables() -> Vec<String> {
    environment::names().into_iter().filter(|name| name != "CK_SEGMENT_SIZE").collect()
}

/// Returns the shell command that starts the node. It unsets the variables that are set in this process,
/// since they are probably set in the shell, too, and the node must ignore them.
fn by_hand(program: &Path, arguments: &[String]) -> String {
    let names = ignored_variables();
    let unset: Vec<_> =
        names.iter().filter(|name| std::env::var_os(name).is_some()).flat_map(|name| ["-u", name]).collect();
    let program = program.to_string_lossy();
    let env = (!unset.is_empty()).then_some("env");
    let words = env.into_iter().chain(unset).chain([&*program]);
    typed(words.chain(arguments.iter().map(String::as_str)))
}

/// Returns the last error message in the log of a child.
fn last_error(log: &Path) -> Option<String> {
    let bytes = fs::read(log).ok()?;
    let tail = &bytes[bytes.len().saturating_sub(LOG_TAIL_BYTES_MAX)..];
    let text = String::from_utf8_lossy(tail);
    let error = text.lines().rev().find_map(|line| line.strip_prefix("error: "))?;
    Some(error.to_owned())
}
