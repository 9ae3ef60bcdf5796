//! The error type of calls to all services, and its conversion to HTTP and gRPC.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clusterkit::http::Problem;
use clusterkit::{ClusterKit, Epoch, NodeId, PartitionId};
use clusterkit_api::OperationError;
use clusterkit_api::code::{self, Code};
use clusterkit_api::graph::json::ReachedLimit;
use clusterkit_api::graph::{QueryLimit, RefusedOperation};
use clusterkit_api::kv::RefusedWrite;
use clusterkit_api::kv::limits::GATHERED_BYTES_MAX;
use clusterkit_api::text::InvalidBytes;
use clusterkit_api::text::shortened;
use clusterkit_core::text::without_advice;
use clusterkit_data::{QueryError, WriteError};
use clusterkit_services::ServiceError;
use clusterkit_wire::grpc::kv::v1;
use tonic::Status;

use super::call::Redirect;

/// The result of a call, or of a step towards it.
pub(crate) type Result<T, E = CallError> = std::result::Result<T, E>;

/// A call failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{}", details.detail)]
pub(crate) struct CallError {
    code: Code,
    details: Box<Details>,
}

#[derive(Debug, Clone, Default)]
struct Details {
    /// What failed and what to do next, without a full stop.
    detail: String,
    partition: Option<PartitionId>,
    /// The leader as far as it is known, if the request has to go to another node.
    leader: Option<Leader>,
    /// The current `ETag`, if the request failed because of a condition.
    etag: Option<String>,
    retry_after: Option<Duration>,
    /// The position of the error in the request body, as a JSON pointer.
    pointer: Option<String>,
    /// The URL at the leader, for clients that asked to be redirected.
    location: Option<String>,
    /// A part of the request may have taken effect.
    is_partial: bool,
}

#[derive(Debug, Clone)]
struct Leader {
    node: Option<NodeId>,
    public_addr: Option<String>,
    epoch: Epoch,
}

/// The detail of `not_formed`. The stores only report that they know no partition for the request.
pub(crate) const NOT_FORMED: &str = "this node is still starting, or the cluster has not formed yet; try again later, \
     and if this lasts, read this node's log";

/// A value of the request is invalid.
pub(crate) fn invalid(detail: impl Into<String>) -> CallError {
    CallError::new(code::INVALID_VALUE, detail)
}

/// A parameter of the request is missing.
pub(crate) fn missing(detail: impl Into<String>) -> CallError {
    CallError::new(code::MISSING_PARAMETER, detail)
}

/// Parses a name or an id.
pub(crate) fn parse<T: FromStr<Err: fmt::Display>>(text: &str) -> Result<T> {
    text.parse().map_err(|error| invalid(format!("{error}, not \"{text}\"")))
}

impl CallError {
    pub(crate) fn new(code: Code, detail: impl Into<String>) -> Self {
        Self { code, details: Box::new(Details { detail: shortened(detail.into()), ..Details::default() }) }
    }

    pub(crate) fn code(&self) -> Code {
        self.code
    }

    /// Replaces the code and the detail.
    pub(crate) fn instead(mut self, code: Code, detail: &str) -> Self {
        (self.code, self.details.detail) = (code, detail.to_owned());
        self
    }

    /// Puts text before the detail.
    pub(crate) fn within(mut self, what: impl std::fmt::Display) -> Self {
        self.details.detail = format!("{what}: {}", self.details.detail);
        self
    }

    /// A part of the request may have taken effect. `note` replaces advice that is meant for a single read or write.
    pub(crate) fn partial(mut self, note: &str) -> Self {
        let detail = match self.code {
            code::OUTCOME_UNKNOWN | code::UNAVAILABLE => without_advice(&self.details.detail),
            _ => &self.details.detail,
        };
        self.details.detail = format!("{detail}; {note}");
        self.details.is_partial = true;
        self
    }

    pub(crate) fn etag(mut self, etag: Option<impl std::fmt::Display>) -> Self {
        self.details.etag = etag.map(|etag| etag.to_string());
        self
    }

    pub(crate) fn retry_after(mut self, pause: Duration) -> Self {
        self.details.retry_after = Some(pause);
        self
    }

    pub(crate) fn pointer(mut self, pointer: &str) -> Self {
        self.details.pointer = Some(pointer.to_owned());
        self
    }

    /// Names the partition of the request, unless the error names one.
    pub(crate) fn at(mut self, partition: Option<PartitionId>) -> Self {
        self.details.partition = self.details.partition.or(partition);
        self
    }

    fn not_leader(detail: String, node: Option<&NodeId>, epoch: Epoch) -> Self {
        let mut error = Self::new(code::NOT_LEADER, detail);
        error.details.leader = Some(Leader { node: node.cloned(), public_addr: None, epoch });
        error
    }

    /// Corrects the error `not_formed`, because this node knows its cluster: the partition doesn't exist, or the node
    /// was still starting when it refused the request.
    fn correct_not_formed(&mut self, partition_count: u32) {
        if self.code != code::NOT_FORMED {
            return;
        }
        let is_unknown = self.details.partition.is_some_and(|partition| partition.0 >= partition_count);
        (self.code, self.details.detail) = if is_unknown {
            let last = partition_count - 1;
            let detail = format!(
                "there is no such partition; use a number from 0 to {last}, or an id of this cluster"
            );
            (code::UNKNOWN_PARTITION, detail)
        } else {
            (code::UNAVAILABLE, "this node was still starting; try again".to_owned())
        };
    }

    /// Adds what this node knows of the cluster: where the leader is, and why a partition has none.
    pub(crate) fn explain(mut self, ck: &ClusterKit, redirect: Option<&Redirect>) -> Self {
        let topology = ck.topology();
        if let Some(cluster) = &topology.cluster {
            self.correct_not_formed(cluster.config.partition_count);
        } else if self.code == code::NOT_FORMED {
            self.details.detail = NOT_FORMED.to_owned();
        }
        let details = &mut *self.details;
        if let Some(leader) = &mut details.leader {
            let node = leader.node.as_ref().and_then(|node| topology.node(node));
            leader.public_addr = node.map(|node| node.public_addr.clone());
            let target = leader.public_addr.as_ref().zip(redirect);
            details.location =
                target.map(|(addr, url)| format!("{}://{addr}{}", url.scheme, url.path_and_query));
        }
        if self.code == code::NOT_LEADER && redirect.is_some() && details.location.is_none() {
            // No leader is known: a client that wants to be redirected can only try again.
            self.code = code::UNAVAILABLE;
        }
        if self.code == code::UNAVAILABLE
            && !ck.protocol().has_controller()
            && ck.topology().cluster.is_some()
        {
            details.detail = without_controller(&details.detail, &ck.protocol().control_plane().voters);
        }
        self
    }
}

/// Adds to `detail` that this node has no contact with a controller. The other nodes may still have one.
fn without_controller<'a>(detail: &str, voters: impl IntoIterator<Item = &'a NodeId>) -> String {
    let (failure, advice) = detail.split_at(without_advice(detail).len());
    let voters: Vec<_> = voters.into_iter().map(NodeId::as_str).collect();
    format!(
        "{failure}, and this node has no contact with a controller, which needs most of the nodes {}{advice}; use \
         another node, check the network, or start the nodes that are down",
        voters.join(", ")
    )
}

/// The body or the query of a request is invalid.
impl From<Problem> for CallError {
    fn from(problem: Problem) -> Self {
        Self::new(problem.code(), problem.detail())
    }
}

impl From<InvalidBytes> for CallError {
    fn from(error: InvalidBytes) -> Self {
        invalid(error.to_string())
    }
}

impl From<CallError> for OperationError {
    fn from(error: CallError) -> Self {
        Self { code: error.code().name().to_owned(), detail: error.details.detail }
    }
}

impl From<ServiceError> for CallError {
    fn from(error: ServiceError) -> Self {
        let code = match error {
            ServiceError::Graph(RefusedOperation { position: 0, refusal }) => return refusal.into(),
            ServiceError::Graph(RefusedOperation { position, refusal }) => {
                return Self::from(refusal).within(format_args!("operation {position}"));
            }
            ServiceError::Kv(RefusedWrite { refusal, .. }) => return refusal.into(),
            ServiceError::Query(error) => return error.into(),
            ServiceError::QueryInvalid(error) => return error.into(),
            ServiceError::Queue(refusal) => return refusal.into(),
            ServiceError::Write(error) => return error.into(),
            // The library's message also names a lower limit, which clients of the server can't set.
            ServiceError::ResponseTooLarge => {
                let mib = GATHERED_BYTES_MAX >> 20;
                let detail = format!("the values exceed {mib} MiB together; request fewer keys at a time");
                return Self::new(code::TOO_LARGE, detail);
            }
            ServiceError::CrossPartition { .. } => code::CROSS_PARTITION,
            ServiceError::CursorInvalid => code::INVALID_VALUE,
            ServiceError::PartlyRefused(_) => code::OUTCOME_UNKNOWN,
            ServiceError::LimitReached(ReachedLimit { limit: QueryLimit::Time, .. }) => code::UNAVAILABLE,
            ServiceError::LimitReached(_) => code::TOO_LARGE,
            // The response of a newer version: whether anything changed is unknown.
            _ => code::INTERNAL,
        };
        Self::new(code, error.to_string())
    }
}

impl From<QueryError> for CallError {
    fn from(error: QueryError) -> Self {
        let code = match &error {
            QueryError::NoPartition => code::NOT_FORMED,
            QueryError::NotLeader { leader, epoch } => {
                return Self::not_leader(error.to_string(), leader.as_ref(), *epoch);
            }
            QueryError::Overloaded => code::OVERLOADED,
            QueryError::Panicked => code::INTERNAL,
            QueryError::Stopped => code::NODE_STOPPED,
            QueryError::TooLarge { .. } => code::TOO_LARGE,
            _ => code::UNAVAILABLE,
        };
        Self::new(code, error.to_string())
    }
}

impl From<WriteError> for CallError {
    fn from(error: WriteError) -> Self {
        let code = match &error {
            WriteError::NoPartition => code::NOT_FORMED,
            WriteError::NoSpace { .. } => code::NO_SPACE,
            WriteError::NotAllReplicas => code::NOT_ALL_REPLICAS,
            WriteError::NotEnoughReplicas { .. } => code::NOT_ENOUGH_REPLICAS,
            WriteError::NotLeader { leader, epoch } => {
                return Self::not_leader(error.to_string(), leader.as_ref(), *epoch);
            }
            WriteError::Overloaded => code::OVERLOADED,
            WriteError::SessionExpired | WriteError::SessionTooOld => code::SESSION_EXPIRED,
            // HTTP and gRPC call the in-sync level `quorum`.
            WriteError::SessionNeedsInSync => {
                return Self::new(
                    code::INVALID_VALUE,
                    "a session can't be opened with ack level leader; use quorum or all",
                );
            }
            WriteError::Stopped => code::NODE_STOPPED,
            WriteError::EffectTooLarge(_) | WriteError::TooLarge { .. } => code::TOO_LARGE,
            WriteError::Unavailable => code::UNAVAILABLE,
            // An error that a newer version added promises nothing.
            _ => code::OUTCOME_UNKNOWN,
        };
        Self::new(code, error.to_string())
    }
}

impl IntoResponse for CallError {
    fn into_response(self) -> Response {
        let Details { detail, partition, leader, etag, retry_after, pointer, location, .. } = *self.details;
        if let Some(location) = location.and_then(|location| HeaderValue::try_from(location).ok()) {
            return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response();
        }
        let mut problem = Problem::new(self.code, detail);
        problem = partition.into_iter().fold(problem, Problem::partition);
        problem = pointer.into_iter().fold(problem, Problem::pointer);
        if let Some(Leader { public_addr, epoch, .. }) = leader {
            problem = public_addr.into_iter().fold(problem, Problem::leader).epoch(epoch);
        }
        let etag = etag.map(|etag| [(header::ETAG, format!("\"{etag}\""))]);
        let seconds = retry_after.map(|pause| pause.as_millis().div_ceil(1_000).to_string());
        (etag, seconds.map(|seconds| [(header::RETRY_AFTER, seconds)]), problem).into_response()
    }
}

impl From<CallError> for v1::Failure {
    fn from(error: CallError) -> Self {
        let Details { detail, partition, leader, etag, is_partial, .. } = *error.details;
        Self {
            reason: error.code.name().to_owned(),
            detail,
            maybe_written: is_partial || is_maybe_written(error.code),
            retryable: error.code.is_retryable(),
            partition: partition.map(|partition| partition.0),
            not_leader: leader.map(|Leader { node, public_addr, epoch }| v1::NotLeader {
                leader: node.map_or_default(|node| node.to_string()),
                leader_addr: public_addr.unwrap_or_default(),
                epoch: epoch.0,
            }),
            current_version: etag.and_then(|etag| etag.parse().ok()),
        }
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        let code = status_code(error.code());
        v1::Failure::from(error).into_status(code)
    }
}

/// Whether the request may have taken effect. If a session has expired, an earlier copy of the request may have.
fn is_maybe_written(code: Code) -> bool {
    matches!(code, code::INTERNAL | code::OUTCOME_UNKNOWN | code::SESSION_EXPIRED)
}

/// The gRPC status of each code. `UNAVAILABLE` means that nothing was written: clients retry it by themselves.
fn status_code(code: Code) -> tonic::Code {
    match code {
        code::CROSS_PARTITION | code::INVALID_VALUE | code::MISSING_PARAMETER => tonic::Code::InvalidArgument,
        code::EXISTS => tonic::Code::AlreadyExists,
        code::ELEMENT_NOT_FOUND | code::JOB_NOT_FOUND | code::KEY_NOT_FOUND | code::QUEUE_NOT_FOUND => {
            tonic::Code::NotFound
        }
        code::NOT_A_NUMBER | code::NOT_LEADER | code::SESSION_EXPIRED | code::STALE_LEASE => {
            tonic::Code::FailedPrecondition
        }
        code::NUMBER_OVERFLOW | code::TOO_LARGE => tonic::Code::OutOfRange,
        code::OUTCOME_UNKNOWN => tonic::Code::DeadlineExceeded,
        code::NO_SPACE | code::OVERLOADED | code::RATE_LIMITED | code::TOO_BUSY => {
            tonic::Code::ResourceExhausted
        }
        code::PERMISSION_DENIED => tonic::Code::PermissionDenied,
        code::VERSION_MISMATCH => tonic::Code::Aborted,
        code::NODE_STOPPED
        | code::NOT_ALL_REPLICAS
        | code::NOT_ENOUGH_REPLICAS
        | code::NOT_FORMED
        | code::UNAVAILABLE => tonic::Code::Unavailable,
        _ => tonic::Code::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::http::{READ_CODES, WRITE_CODES};

    #[test]
    fn the_status_of_a_long_error_fits_into_the_metadata_limit_of_grpc() {
        let response = Status::from(invalid("é".repeat(9_000))).into_http::<()>();
        let bytes: usize = response.headers().values().map(|value| value.as_bytes().len()).sum();
        assert!(bytes < 7 * 1024, "{bytes} of 8 KiB, without names and other headers");
    }

    #[test]
    fn a_read_that_is_too_large_names_only_the_limit_of_the_server() {
        let status = Status::from(CallError::from(ServiceError::ResponseTooLarge));
        assert!(status.message().ends_with("32 MiB together; request fewer keys at a time"), "{status}");
    }

    /// Otherwise a client could take the status 404 for a missing key.
    #[test]
    fn a_request_that_was_refused_during_the_start_is_not_answered_with_an_unknown_partition() {
        let check = |partition, expect| {
            let mut error = CallError::from(QueryError::NoPartition).at(partition);
            error.correct_not_formed(16);
            assert_eq!(error.code(), expect, "{partition:?}");
        };
        check(None, code::UNAVAILABLE);
        check(Some(PartitionId(15)), code::UNAVAILABLE);
        check(Some(PartitionId(16)), code::UNKNOWN_PARTITION);
    }

    #[test]
    fn errors_of_writes_say_whether_the_write_may_have_taken_effect() {
        let check = |error: WriteError, code, maybe_written| {
            let failure = v1::Failure::from(CallError::from(error.clone()));
            assert_eq!(
                (CallError::from(error).code(), failure.maybe_written),
                (code, maybe_written),
                "{code:?}"
            );
        };
        check(WriteError::OutcomeUnknown, code::OUTCOME_UNKNOWN, true);
        check(WriteError::SessionTooOld, code::SESSION_EXPIRED, true);
        check(WriteError::Unavailable, code::UNAVAILABLE, false);
        check(WriteError::NotEnoughReplicas { missing: vec![] }, code::NOT_ENOUGH_REPLICAS, false);
        check(WriteError::NoSpace { nodes: vec![] }, code::NO_SPACE, false);
        check(WriteError::Overloaded, code::OVERLOADED, false);
    }

    #[test]
    fn a_partial_change_has_no_advice_for_a_single_write() {
        let check = |error: WriteError, expect: &str| {
            assert_eq!(CallError::from(error).partial("repeat it").to_string(), expect);
        };
        check(
            WriteError::OutcomeUnknown,
            "the outcome of the write is unknown: it may have taken effect; repeat it",
        );
        check(WriteError::Overloaded, "too many requests in progress; try again later; repeat it");
    }

    /// Clients omit the advice if the outcome of a call is unknown.
    #[test]
    fn the_names_of_missing_nodes_precede_the_advice() {
        let node = NodeId::new("node-1").expect("a node id");
        let no_controller = without_controller(&WriteError::Unavailable.to_string(), [&node]);
        for message in [no_controller, WriteError::NotEnoughReplicas { missing: vec![node] }.to_string()] {
            assert!(without_advice(&message).contains("node-1"), "{message}");
        }
    }

    /// The lanes that have accepted their jobs would get them twice.
    #[test]
    fn a_partly_refused_enqueue_does_not_advise_a_plain_retry() {
        let error = ServiceError::PartlyRefused(Box::new(WriteError::Overloaded.into()));
        let detail = CallError::from(error).to_string();
        assert!(detail.contains("in progress; other partitions may have"), "{detail}");
    }

    #[test]
    fn each_code_of_a_service_has_a_grpc_status() {
        // These are about bodies of JSON, browsers and mistakes of the server.
        let only_http = [code::CROSS_SITE, code::INTERNAL, code::UNKNOWN_FIELD];
        let codes = [READ_CODES, WRITE_CODES];
        for code in codes.concat().iter().filter(|code| !only_http.contains(code)) {
            assert_ne!(status_code(*code), tonic::Code::Internal, "{code:?}");
        }
    }

    #[test]
    fn an_error_names_what_is_there_and_when_to_retry() {
        let error = invalid("no").etag(Some(7)).retry_after(Duration::from_millis(1_200));
        assert_eq!(v1::Failure::from(error.clone()).current_version, Some(7));
        let response = error.into_response();
        assert_eq!(
            (&response.headers()["etag"], &response.headers()["retry-after"]),
            (&HeaderValue::from_static("\"7\""), &HeaderValue::from_static("2"))
        );
    }
}
