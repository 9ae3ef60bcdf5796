//! The errors of all commands. Each has an exit code and, except [`Failure::Negative`], a message of one line.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clusterkit::StartError;
use clusterkit_api::code;
use clusterkit_api::graph::limits::QUERY_BYTES_MAX;
use clusterkit_api::kv::limits::VALUE_BYTES_MAX;
use clusterkit_api::queue::limits::JOB_BYTES_MAX;
use clusterkit_bulk::transfer::InvalidLine;
use clusterkit_client::{AttemptError, Error, FailedAttempt};
use clusterkit_core::text::{ErrorChain, without_advice};
use clusterkit_data::StorageError;
use clusterkit_server::logging::InvalidLevel;

use crate::config::ConfigError;

/// Exit code of a command that failed or was refused.
pub(crate) const EXIT_FAILED: u8 = 1;
/// Exit code for invalid settings and arguments.
pub(crate) const EXIT_USAGE: u8 = 2;
/// Exit code if no node can be reached.
pub(crate) const EXIT_UNREACHABLE: u8 = 3;

/// Exit code of a command that was interrupted by Ctrl-C.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;

/// The result of a command, or of a step of it.
pub(crate) type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// An error of a command. The user sees its message after `error: `.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// An export or import was interrupted. Its results so far are kept, and the command `resume` continues
    /// it.
    #[error("{}; continue with {resume}", interruption(source))]
    Resumable { resume: String, source: Box<Failure> },
    /// A request may have taken effect, and the command has better advice than the error of the request.
    #[error("{}; {advice}", without_advice(&source.to_string()))]
    OutcomeUnknown { advice: &'static str, source: Box<Failure> },
    /// A request to a node failed or was refused.
    #[error("{}", describe(.0))]
    Client(#[from] Error),
    /// Settings are invalid. No file was changed.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An event or change from a node has an unknown format.
    #[error("a node has sent an invalid event: {0}; use the version of this program that the node runs")]
    Event(serde_json::Error),
    /// The response to a read of a key has no version, so it comes from another route.
    #[error(
        "the response is not a value, probably because a proxy has changed the path; set --url or CK_URL to the address of a node"
    )]
    NotAValue,
    /// A stream, an export or an import could only be continued at a node of another cluster.
    #[error("the node at {addr} now belongs to another cluster; start the command again from the beginning")]
    ClusterReplaced { addr: String },
    /// The node is starting or cut off, so its topology can't confirm a result.
    #[error(
        "the node at {addr} doesn't know the current state of the cluster; ask another node, or try again later"
    )]
    Outdated { addr: String },
    /// The directory for a test cluster contains other files. Nothing in it was changed.
    #[error("{} contains other files than those of a test cluster; use another directory for --data", path.display())]
    ForeignDirectory { path: PathBuf },
    /// The directory has the data of another number of nodes. Nothing in it was changed.
    #[error(
        "{} has the data of {present} nodes, not {wanted}; omit --nodes, or use another directory for --data", path.display()
    )]
    OtherCount { path: PathBuf, present: u32, wanted: u32 },
    /// A founding token cannot be created.
    #[error("cannot create the token: {0}; check the system's source of randomness, and retry")]
    Founding(clusterkit::BoxError),
    /// The user has no directory for contexts.
    #[error("there is no directory for contexts; set HOME or XDG_CONFIG_HOME")]
    NoHome,
    /// No node of a test cluster responds.
    #[error("no node of the test cluster responds; start a node in the shell, or run the command again")]
    NoNodeResponds,
    /// `top` has no terminal.
    #[error("there is no terminal for the dashboard; in scripts, use clusterkit status")]
    NoTerminal,
    /// `--json` was combined with the interactive demo.
    #[error("the interactive demo prints no JSON; add --scenario, or omit the output option")]
    InteractiveJson,
    /// There is no context with this name.
    #[error("there is no context {name:?}; `clusterkit context list` shows all contexts")]
    UnknownContext { name: String },
    /// There is no free port for a test cluster.
    #[error("no free port on 127.0.0.1: {0}; close unused connections and retry")]
    NoPort(io::Error),
    /// The process of a node cannot be started.
    #[error(
        "cannot start a node: {0}; check the executable, the data directory, and the limits of processes and open files"
    )]
    Spawn(io::Error),
    /// The command of a worker could not be started.
    #[error("cannot run sh: {0}; check PATH and the limits of processes and open files")]
    Shell(io::Error),
    /// A node of a test cluster ended too early.
    #[error("{exit_report}")]
    NodeEnded { exit_report: String },
    /// The nodes did not form a cluster in time.
    #[error(
        "the nodes did not form a cluster within {seconds} s: {last}; retry, or run clusterkit dev --data DIR, which keeps the logs of the nodes"
    )]
    NotFormed { seconds: u64, last: String },
    /// The node cannot listen on a public port. No file was changed.
    #[error("cannot listen for clients on {addr}: {source}; choose another {option}")]
    Listen { option: &'static str, addr: String, source: io::Error },
    /// Another process is writing an export to the same file.
    #[error("another export to {} is in progress; wait until it ends", file.display())]
    ExportInProgress { file: PathBuf },
    /// An export would replace a link, a device or a pipe.
    #[error("{} is not a regular file; name another file, or omit --file and redirect the output", file.display())]
    SpecialFile { file: PathBuf },
    /// A new cluster cannot be made from the data directory.
    #[error(transparent)]
    Recovery(#[from] clusterkit::recovery::RecoveryError),
    /// The limit of open files is too low for a node. No file was changed.
    #[error(
        "a node needs {needed} open files, but the limit of this process is {allowed}; raise the limit with LimitNOFILE in systemd, --ulimit nofile in Docker, or /etc/security/limits.conf"
    )]
    FileLimit { needed: u64, allowed: u64 },
    /// A file, a directory or standard input cannot be read, written or used.
    #[error("cannot {verb} {}: {source}; check the file, its path, its permissions and the disk", file.display())]
    File { verb: &'static str, file: PathBuf, source: io::Error },
    /// A line of an import has a format that no export writes. Earlier lines are imported. The next line starts at
    /// the offset `behind`.
    #[error("{}; correct or remove the line, and import again", invalid_line(*line, what, source))]
    ImportLine { line: u64, behind: u64, what: &'static str, source: InvalidLine },
    /// The command has printed a negative result, such as a degraded cluster. There is no message.
    #[error("")]
    Negative(u8),
    /// A query is not JSON. No request was sent.
    #[error("the query is not JSON: {0}; see --help for its format")]
    NoJson(serde_json::Error),
    /// The offset at which an import should continue is not the start of a line.
    #[error(
        "no line starts at --offset {offset}; use the offset from the error message of the interrupted import"
    )]
    ImportOffset { offset: u64 },
    /// Some keys of an import were refused, or their outcome is unknown. The others are set.
    #[error("{count} of the keys up to line {line} may not have been set; the first is {key:?}: {detail}")]
    ImportRefused { line: u64, count: usize, key: String, detail: String, is_invalid: bool },
    /// An import has left out nodes or edges that the cluster refuses. All other lines are stored.
    #[error(
        "left out {}, such as {first}; all other lines are stored; correct these elements, and import again",
        clusterkit_api::text::counted(*count, "element")
    )]
    ElementsLeftOut { first: String, count: usize },
    /// Clients saw errors although there was no fault.
    #[error(
        "clients saw errors during a planned change; retry on an idle machine, and report a bug if it repeats"
    )]
    ErrorsSeen,
    /// Ctrl-C was pressed, or another signal has ended the command.
    #[error("interrupted")]
    Interrupted,
    /// A benchmark could not remove its keys.
    #[error(
        "the keys of the benchmark could not be removed; remove them with `clusterkit kv del --ns {namespace} --prefix {prefix}` and the same connection options"
    )]
    KeysLeft { namespace: &'static str, prefix: String },
    /// A request to a cluster that the command has started failed. Advice about `--url` and `--ca` doesn't apply.
    #[error("cannot use the cluster: {}", describe_local(.0))]
    Demo(Error),
    /// A request of a benchmark or a queue worker failed.
    #[error("cannot use the cluster: {}", describe(.0))]
    Load(Error),
    /// The log level is invalid.
    #[error("invalid --log-level {text:?}: {reason}")]
    LogLevel { text: String, reason: InvalidLevel },
    /// The node failed after its start.
    #[error("the node has failed: {0}")]
    NodeFailed(StartError),
    /// No request of a benchmark succeeded.
    #[error(
        "the benchmark measured nothing, because no request was sent or none found its data; retry with a larger --seconds"
    )]
    NothingMeasured,
    /// The interrupted export in the file is of another cluster, prefix or namespace. The file is unchanged.
    #[error("the interrupted export to {} is of another cluster, prefix or namespace; use the same options, or omit --resume to start again", file.display())]
    OtherExport { file: PathBuf },
    /// The files of a node belong to another user. Nothing was changed.
    #[error("the data belongs to the user with the id {owner}; run the command with `sudo -u '#{owner}'`")]
    OtherOwner { owner: u32 },
    /// Standard output cannot be written. All other IO errors have their own variants.
    #[error(
        "cannot write to standard output: {0}; check the pipe or file that receives it; a change may have taken effect"
    )]
    Output(#[from] io::Error),
    /// The server of the public port ended unexpectedly.
    #[error("the server of the public port has failed; see the log and restart the node")]
    PublicPortEnded,
    /// The program of a sidecar has closed its stream, or no longer responds.
    #[error("the program has ended, or has stopped responding to pings; restart the program and its sidecar")]
    ProgramEnded,
    /// The runtime, a signal handler or a process cannot be started.
    #[error(
        "cannot manage threads, signals or child processes: {0}; check the limits of processes and open files"
    )]
    Runtime(io::Error),
    /// The node could not start or join its cluster.
    #[error("{0}")]
    Start(#[from] StartError),
    /// The disk of the partitions failed. Acknowledged writes are still on the disk and on other nodes.
    #[error("the node has stopped because its storage failed: {:#}", ErrorChain(&**.0))]
    Storage(Arc<StorageError>),
    /// A second signal or the time limit ended an orderly stop early.
    #[error("stopped at once, {reason}; the other nodes treat this stop like a crash")]
    StoppedAtOnce { reason: &'static str },
    /// A scenario needs more nodes. No node was started.
    #[error("too few nodes for this scenario; use --nodes {least} or more")]
    TooFewNodes { least: u32 },
    /// A trial of a demo proves nothing.
    #[error(
        "no write was acknowledged, or none went to an affected partition after the fault; raise --rate or --seconds"
    )]
    TrialWithoutWrites,
    /// `--raw-clients` was combined with another service than `kv`.
    #[error(
        "--raw-clients can't run this service or scenario; omit --raw-clients, or use --service kv and a scenario other than rotate-credentials"
    )]
    RawClientsOfKeys,
    /// A benchmark combines batches with `--ack leader`, which the client does not support.
    #[error("--batch cannot be used with --ack leader; omit one of them")]
    UnconfirmedBatch,
    /// Output that must be complete could not be written. Unlike for [`Failure::Output`], a closed pipe is a failure.
    #[error("cannot write the {0} to standard output: {1}; check the pipe or file that receives it")]
    OutputLost(&'static str, io::Error),
    /// The payload of a job is too large. No request was sent.
    #[error(
        "the payload has more than {JOB_BYTES_MAX} bytes; store the data elsewhere, and enqueue a reference to it"
    )]
    PayloadTooLarge,
    /// A graph query is too large. No request was sent.
    #[error("the query is too large (limit {QUERY_BYTES_MAX} bytes); split it")]
    QueryTooLarge,
    /// A value is too large. No request was sent.
    #[error("value too large; the maximum is {VALUE_BYTES_MAX} bytes ({} MiB); split the value across several keys", VALUE_BYTES_MAX >> 20)]
    ValueTooLarge,
    /// A demo found acknowledged writes that are missing or were applied twice.
    #[error("acknowledged writes were lost or applied twice; report this as a bug")]
    WritesLost,
    /// A demo ended while it couldn't read its acknowledged writes.
    #[error("some acknowledged writes were never checked: {0}")]
    WritesUnchecked(Box<Failure>),
    /// The cluster did not reach the awaited state in time.
    #[error(
        "the cluster is not {wanted} after {waited}: {last}; if the cluster still runs, check it with clusterkit status"
    )]
    WaitTimedOut { wanted: &'static str, waited: String, last: String, exit: u8 },
}

impl Failure {
    /// Returns a function that converts an error of the attempt to `verb` a file, for `map_err`.
    pub(crate) fn file(verb: &'static str, file: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::File { verb, file: file.to_owned(), source }
    }

    /// Drops the advice about `--url` and `--ca`, for a cluster that the command has started.
    pub(crate) fn in_local_cluster(self) -> Self {
        match self {
            Self::Client(error @ Error::Unavailable { .. }) | Self::Load(error) => Self::Demo(error),
            other => other,
        }
    }

    /// Replaces the advice to check the result, if the outcome of a request is unknown.
    pub(crate) fn advise_if_unknown(self, advice: &'static str) -> Self {
        if self.is_outcome_unknown() { Self::OutcomeUnknown { advice, source: Box::new(self) } } else { self }
    }

    /// Warns that a deletion by prefix, or of all jobs, can still remove new data if its outcome is unknown.
    pub(crate) fn of_deletion(self) -> Self {
        self.advise_if_unknown(
            "the deletion may be incomplete or still under way, so repeat it (if a disk is full, free space first), and use a new prefix or name for new data",
        )
    }

    fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Client(error) if error.code() == code::OUTCOME_UNKNOWN.name())
    }

    /// Returns true if the same arguments would be refused again.
    pub(crate) fn is_invalid_argument(&self) -> bool {
        matches!(self, Self::Client(Error::InvalidArgument { .. }))
    }

    /// Returns true if the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Self::ImportRefused { is_invalid: false, .. })
            || matches!(self, Self::Client(error) if error.is_retryable())
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_)
            | Self::ImportOffset { .. }
            | Self::InteractiveJson
            | Self::LogLevel { .. }
            | Self::NoTerminal
            | Self::Demo(Error::InvalidArgument { .. })
            | Self::Load(Error::InvalidArgument { .. })
            | Self::RawClientsOfKeys
            | Self::TooFewNodes { .. }
            | Self::UnconfirmedBatch
            | Self::UnknownContext { .. }
            | Self::Start(StartError::Settings(_)) => EXIT_USAGE,
            Self::OutcomeUnknown { source, .. } | Self::Resumable { source, .. } => source.exit_code(),
            // The argument was refused before a request was sent.
            Self::Client(Error::InvalidArgument { problem }) if problem.request_id().is_none() => EXIT_USAGE,
            Self::Client(error) if is_unreachable(error) => EXIT_UNREACHABLE,
            Self::Event(_)
            | Self::Demo(Error::Unavailable { .. })
            | Self::Load(Error::Unavailable { .. }) => EXIT_UNREACHABLE,
            Self::Interrupted => EXIT_INTERRUPTED,
            Self::Negative(exit) | Self::WaitTimedOut { exit, .. } => *exit,
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            _ => EXIT_FAILED,
        }
    }

    /// Returns whether another process took a port before a node of a test cluster could bind it. The next attempt uses
    /// other ports.
    pub(crate) fn is_port_conflict(&self) -> bool {
        matches!(self, Self::NodeEnded { exit_report } if exit_report.contains("cannot listen"))
    }

    /// Returns whether the node could not start or continue because its disk is full.
    pub(crate) fn is_full_disk(&self) -> bool {
        let cause: &(dyn std::error::Error + 'static) = match self {
            Self::NodeFailed(error) | Self::Start(error) => error,
            Self::Storage(error) => &**error,
            _ => return false,
        };
        let mut causes = std::iter::successors(Some(cause), |error| error.source());
        causes.any(|error| error.downcast_ref().is_some_and(is_out_of_space))
    }
}

/// Returns whether a disk or a quota is out of bytes or inodes.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether there was no valid response.
pub(crate) fn is_unreachable(error: &Error) -> bool {
    matches!(error, Error::OutcomeUnknown { .. } | Error::Protocol { .. } | Error::Unavailable { .. })
}

/// Describes why an export or import was interrupted. Omits advice that doesn't apply if the work is continued.
pub(crate) fn interruption(failure: &Failure) -> String {
    match failure {
        Failure::ImportLine { line, what, source, .. } => invalid_line(*line, what, source),
        _ if failure.is_outcome_unknown() => without_advice(&failure.to_string()).to_owned(),
        _ => failure.to_string(),
    }
}

fn invalid_line(line: u64, what: &str, reason: &InvalidLine) -> String {
    format!("line {line} is not {what}: {reason}")
}

/// Describes the error of a request to a cluster that the command has started.
fn describe_local(error: &Error) -> String {
    if let Error::Unavailable { reasons } = error {
        return format!("{reasons}; try again");
    }
    error.to_string()
}

/// Describes the error of a request to a node.
fn describe(error: &Error) -> String {
    if let Some(problem) = error.problem() {
        let reasons = problem.reasons().join("; ");
        return if reasons.is_empty() { problem.to_string() } else { format!("{problem} ({reasons})") };
    }
    let attempt = match error {
        Error::OutcomeUnknown { reasons } | Error::Unavailable { reasons } => reasons.iter().last(),
        _ => None,
    };
    let Some(FailedAttempt { node, cause, .. }) = attempt else { return error.to_string() };
    let reason = reason(cause);
    match cause {
        // The address is right, and the error has its own advice.
        AttemptError::Moved | AttemptError::NoNode | AttemptError::NotFormed | AttemptError::Refused(_) => {
            error.to_string()
        }
        AttemptError::NotClusterKit { status } if matches!(error, Error::OutcomeUnknown { .. }) => format!(
            "a proxy or another server at {node} responded with status {status}; the write may have taken effect, so check the result and --url before you repeat it"
        ),
        AttemptError::NotClusterKit { status } => format!(
            "the server at {node} is not a ClusterKit node, and responded with status {status}; if it is a proxy, check its log; otherwise set --url or CK_URL to the public address of a node"
        ),
        AttemptError::TlsRequired => format!(
            "a token is sent to {node} only with TLS; use https:// in the URL, or omit the token if the cluster is insecure"
        ),
        _ if reason.contains("certificate expired") || reason.contains("certificate not valid yet") => {
            format!("cannot verify {node}: {reason}; check the clocks, or renew the node's certificate")
        }
        _ if reason.contains("corrupt message") => {
            format!("the server at {node} doesn't use TLS; check the port, or use http:// in the URL")
        }
        _ if reason.contains("certificate") => format!(
            "cannot verify {node}: {reason}; pass the certificate of `clusterkit ca show` (run on a node's machine), or of your own CA, with --ca, and use a name or address that the node advertises"
        ),
        _ if matches!(error, Error::OutcomeUnknown { .. }) => format!(
            "the request to {node} has failed: {reason}; if it was a write, it may have taken effect, so check the result before you repeat it"
        ),
        AttemptError::Lost(_) => format!(
            "cannot reach {node}: {reason}; check that this is the --http-addr, not --listen, of a running node, or set --url or CK_URL to another node"
        ),
        _ => format!(
            "cannot reach {node}: {reason}; check that a node is running there, or set --url or CK_URL to another node"
        ),
    }
}

/// Returns the error of the operating system, such as `connection refused`, if there is one.
pub(crate) fn reason(cause: &AttemptError) -> String {
    let mut causes = std::iter::successors(Some(cause as &dyn std::error::Error), |error| error.source());
    match causes.find_map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(error) if error.raw_os_error().is_some() => error.kind().to_string(),
        Some(error) => error.to_string(),
        None => cause.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::http::StatusCode;
    use clusterkit_client::{Admin, Client, Options};

    use super::*;

    #[tokio::test]
    async fn a_worker_that_cannot_connect_gets_advice_about_the_url() {
        let options = Options::default().deadline(Duration::from_secs(1));
        let Err(error) = Client::connect(["127.0.0.1:1"], options).await else {
            panic!("nothing listens on port 1")
        };
        let failure = Failure::Load(error);
        assert!(failure.to_string().ends_with("set --url or CK_URL to another node"), "{failure}");
        assert_eq!(failure.exit_code(), EXIT_UNREACHABLE);
    }

    #[tokio::test]
    async fn a_node_that_refuses_a_request_is_not_called_unreachable() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address").to_string();
        let refusal = (StatusCode::SERVICE_UNAVAILABLE, [("ck-topology", "1")], r#"{"code": "unavailable"}"#);
        tokio::spawn(
            axum::serve(listener, axum::Router::new().fallback(async move || refusal)).into_future(),
        );
        let options = Options::default().deadline(Duration::from_secs(1));
        let error = Client::connect([addr], options).await.expect_err("the node refuses");
        let Error::Unavailable { reasons } = &error else { panic!("{error}") };
        // On a slow machine, the deadline can end the last attempt.
        let is_timed_out = matches!(reasons.iter().last().expect("an attempt").cause, AttemptError::TimedOut);
        assert_eq!(describe(&error).starts_with("cannot reach"), is_timed_out, "{error}");
    }

    #[tokio::test]
    async fn a_port_that_closes_connections_may_be_the_node_port() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                drop(connection.readable().await);
            }
        });
        let error = Admin::new(&addr).expect("an address").status().await.expect_err("no response");
        assert!(describe(&error).contains("--http-addr, not --listen"), "{}", describe(&error));
    }

    #[tokio::test]
    async fn a_token_for_an_address_without_tls_is_not_reported_as_a_missing_node() {
        let options = Options::default().bearer_token("secret");
        let admin = Admin::with_options("http://192.0.2.1:1", &options).expect("an address");
        let error = admin.drain("node-1").await.expect_err("no request is sent");
        assert!(!error.may_have_taken_effect(), "{error}");
        assert!(describe(&error).contains("use https:// in the URL"), "{}", describe(&error));
    }

    #[tokio::test]
    async fn an_import_with_an_unknown_outcome_has_only_the_advice_to_continue() {
        let Err(Error::Unavailable { reasons }) =
            Admin::new("127.0.0.1:1").expect("an address").status().await
        else {
            panic!("nothing listens on port 1")
        };
        let unknown = || Failure::Client(Error::OutcomeUnknown { reasons: reasons.clone() });
        let failed = "the request to 127.0.0.1:1 has failed: connection refused";
        let resumable = Failure::Resumable { resume: "`x`".into(), source: Box::new(unknown()) };
        assert_eq!(resumable.to_string(), format!("{failed}; continue with `x`"));
        let advised = unknown().advise_if_unknown("repeat it");
        assert_eq!(
            (advised.to_string(), advised.exit_code()),
            (format!("{failed}; repeat it"), EXIT_UNREACHABLE)
        );
    }
}
