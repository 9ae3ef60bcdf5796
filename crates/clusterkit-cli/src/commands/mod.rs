//! The commands that send requests to a node, and print the responses.

pub(crate) mod access;
pub(crate) mod context;
pub(crate) mod data_loss;
mod drain;
pub(crate) mod events;
mod failover;
pub(crate) mod graph;
pub(crate) mod kv;
pub(crate) mod manual;
pub(crate) mod node;
pub(crate) mod partition;
pub(crate) mod queue;
pub(crate) mod recover;
pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod top;
pub(crate) mod transfer;

use std::io::{self, Read};
use std::time::{Duration, Instant};

use axum::http::{Method, Request, header};
use bytes::Bytes;
use clusterkit_api::text::Query;
use clusterkit_client::{Admin, AttemptError, Error, FailedAttempt, FailedAttempts};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::cli::{Endpoint, Format, KvRemote, Output};
use crate::failure::{Failure, Result};
use crate::terminal::{self, StderrProgress};

/// Timeout of a request whose duration depends on the amount of data. The node limits the request, or each of its steps.
const LONG_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The longest `timeout` that a node accepts.
const NODE_TIMEOUT_MAX: &str = "60s";
/// Pause between two liveness probes during a long request.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// Timeout of a liveness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time without a response to probes after which a long request fails. A node that is stopping refuses connections, but
/// has 10 s to finish its requests.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Number of probes in a row that must have failed as well. A single one can fail because this process was suspended.
const PROBES_MISSED_MIN: u32 = 3;
/// Time between two requests of a command with `--wait`.
const WAIT_PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn version(format: Format) -> Result {
    let version = env!("CARGO_PKG_VERSION");
    print(format.output(), &json!({ "version": version }), |_| format!("clusterkit {version}"))
}

/// Prints a response as JSON, or formatted by `text`.
fn print<T: Serialize>(output: Output, response: &T, text: impl FnOnce(&T) -> String) -> Result {
    Ok(terminal::print(&render(output, response, text))?)
}

/// Like [`print`], for the only copy of a token or a job. A closed pipe is a failure, too.
fn print_only_copy<T: Serialize>(
    what: &'static str,
    output: Output,
    response: &T,
    text: impl FnOnce(&T) -> String,
) -> Result {
    terminal::print_to_reader(&render(output, response, text))
        .map_err(|error| Failure::OutputLost(what, error))
}

fn render<T: Serialize>(output: Output, response: &T, text: impl FnOnce(&T) -> String) -> String {
    match output {
        Output::Json => serde_json::to_string_pretty(response).expect("text and numbers make JSON"),
        Output::Table => text(response),
    }
}

/// Prints an event as JSON in one line, or formatted by `text`.
fn print_event<T: Serialize>(output: Output, event: &T, text: impl FnOnce(&T) -> String) -> Result {
    Ok(terminal::print_to_reader(&match output {
        Output::Json => json!(event).to_string(),
        Output::Table => text(event),
    })?)
}

/// Repeats `request` while the latest response, initially `response`, isn't final. Returns the latest response. At
/// `deadline`, a request in progress is dropped, so that a node that hangs can't extend the wait.
async fn poll_until<T, F: Future<Output = T>>(
    deadline: Instant,
    mut response: T,
    request: impl Fn() -> F,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let polling = async {
        while !is_final(&response) {
            tokio::time::sleep(WAIT_PAUSE).await;
            response = request().await;
        }
    };
    tokio::time::timeout_at(deadline.into(), polling).await.ok();
    response
}

/// The node that a command sends its requests to, and the namespace.
#[derive(Debug, Clone)]
struct Target {
    admin: Admin,
    ns: Option<String>,
}

impl Target {
    fn new(to: &KvRemote) -> Result<Self> {
        Ok(Self { admin: admin(&to.remote.endpoint)?, ns: to.ns.clone() })
    }

    /// Returns the path with the namespace.
    fn path(&self, path: &str) -> String {
        Query::new().option("ns", self.ns.as_deref()).after(path)
    }

    /// Sends a request with a JSON body, or without a body if it is empty. Returns the JSON response.
    async fn request<T: DeserializeOwned>(&self, method: Method, path: &str, body: Bytes) -> Result<T> {
        let request = Request::builder().method(method).uri(self.path(path));
        let request = request.header(header::CONTENT_TYPE, "application/json").body(body);
        Ok(self.admin.json(request.expect("an escaped path is valid")).await?)
    }

    /// Sends a request whose duration depends on the amount of data. Meanwhile, shows `activity` and the elapsed time.
    /// Fails early if the node hangs.
    async fn long_request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        activity: &str,
    ) -> Result<T> {
        let target = Self { admin: self.admin.timeout(LONG_TIMEOUT), ns: self.ns.clone() };
        let path = &Query::new().set("timeout", NODE_TIMEOUT_MAX).after(path);
        let is_read = method == Method::GET;
        tokio::select! {
            biased;
            response = target.request(method, path, body) => response,
            reasons = self.probe_until_silent(activity) => {
                Err(if is_read { Error::Unavailable { reasons } } else { Error::OutcomeUnknown { reasons } }.into())
            }
        }
    }

    /// Shows progress until the node has stopped responding to liveness probes. Returns the error of the last probe.
    async fn probe_until_silent(&self, activity: &str) -> Box<FailedAttempts> {
        let (mut meter, begun) = (StderrProgress::default(), Instant::now());
        let (mut heard_at, mut missed) = (begun, 0);
        let is_silent = |attempt: &FailedAttempt| {
            matches!(attempt.cause, AttemptError::TimedOut | AttemptError::Unreachable(_))
        };
        loop {
            tokio::time::sleep(PROBE_PAUSE).await;
            meter.show(&format!("{activity}, {} s", begun.elapsed().as_secs()));
            match self.admin.timeout(PROBE_TIMEOUT).request(get_request("/livez")).await {
                Err(Error::Unavailable { reasons }) if reasons.iter().any(is_silent) => {
                    missed += 1;
                    if missed >= PROBES_MISSED_MIN && heard_at.elapsed() >= SILENCE_MAX {
                        return reasons;
                    }
                }
                _ => (heard_at, missed) = (Instant::now(), 0),
            }
        }
    }
}

/// The body of requests without parameters.
const EMPTY: Bytes = Bytes::new();

/// Returns a `GET` request for an escaped path.
pub(crate) fn get_request(path: &str) -> Request<Bytes> {
    Request::get(path).body(EMPTY).expect("an escaped path is valid")
}

/// Returns the JSON of the body of a request.
fn body(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("text and numbers make JSON").into()
}

/// Sends a request, and prints the response.
async fn show<T: DeserializeOwned + Serialize>(
    to: &KvRemote,
    method: Method,
    path: &str,
    body: Bytes,
    text: impl FnOnce(&T) -> String,
) -> Result {
    let response = Target::new(to)?.request(method, path, body).await?;
    print(to.remote.output(), &response, text)
}

fn admin(endpoint: &Endpoint) -> Result<Admin> {
    let (url, options) = context::resolve(endpoint)?;
    Ok(Admin::with_options(&url, &options)?)
}

/// Returns the bytes of an argument, or of standard input if the argument is missing. Reads one more byte than `bytes_max`
/// if the input is longer.
fn argument_or_input(argument: Option<String>, bytes_max: usize) -> Result<Vec<u8>> {
    if let Some(argument) = argument {
        return Ok(argument.into_bytes());
    }
    let mut input = Vec::new();
    let read = io::stdin().lock().take(bytes_max as u64 + 1).read_to_end(&mut input);
    read.map_err(|source| Failure::File { verb: "read", file: "standard input".into(), source })?;
    Ok(input)
}
