//! Interprets the responses of nodes.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clusterkit_api::OperationError;
use clusterkit_api::code::{self, Code};
use hyper::header::{ETAG, RETRY_AFTER};
use hyper::{HeaderMap, Response, StatusCode};
use serde::de::DeserializeOwned;

use crate::error::{AttemptError, Error, FailedAttempts, Problem, ProtocolFault, UNSURE};
use crate::kv::Version;
use crate::plan::AttemptResult;
use crate::wire::{self, ProblemBody};

/// A response that ends a call.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) response: Response<Bytes>,
    pub(crate) request_id: String,
    /// Set if the key, queue, node or edge doesn't exist.
    missing: Option<Box<Problem>>,
}

/// The consequence of a response for its call: another attempt or the final result.
#[derive(Debug)]
pub(super) enum AttemptOutcome {
    Again(AttemptResult, Box<Problem>),
    Final(Result<Reply, Error>),
}

/// Interprets a response that has passed [`refuse_foreign_404`]. `must_be_missing` is true if the request required
/// that the key doesn't exist.
pub(super) fn classify(response: Response<Bytes>, must_be_missing: bool, request_id: &str) -> AttemptOutcome {
    let (status, request_id) = (response.status(), request_id.to_owned());
    if status.is_success() {
        return AttemptOutcome::Final(Ok(Reply { response, request_id, missing: None }));
    }
    let problem = problem(&response, &request_id);
    if let Some(result) = attempt_result(&problem, &response) {
        return AttemptOutcome::Again(result, problem);
    }
    if status == StatusCode::NOT_FOUND {
        if problem.code() == code::NOT_FOUND.name() && !response.headers().contains_key("ck-partition") {
            return AttemptOutcome::Final(Err(Error::protocol(ProtocolFault::RouteMissing, &request_id)));
        }
        return AttemptOutcome::Final(Ok(Reply { response, request_id, missing: Some(problem) }));
    }
    let current = text(response.headers(), ETAG.as_str()).and_then(wire::etag);
    AttemptOutcome::Final(Err(refusal(status, problem, current.map(Version), must_be_missing)))
}

/// Returns the result of an attempt with this response. `None` if the response is final.
fn attempt_result(problem: &Problem, response: &Response<Bytes>) -> Option<AttemptResult> {
    let retry_after = text(response.headers(), RETRY_AFTER.as_str()).and_then(|seconds| seconds.parse().ok());
    let not_done = AttemptResult::NotDone { retry_after: retry_after.map(Duration::from_secs) };
    match response.status() {
        StatusCode::GONE => Some(AttemptResult::SessionOver),
        // A node that doesn't know its name will refuse a retry, too.
        StatusCode::MISDIRECTED_REQUEST if problem.code() != code::UNKNOWN_HOST.name() => {
            Some(AttemptResult::Misdirected { is_leader_named: problem.body.leader.is_some() })
        }
        StatusCode::TOO_MANY_REQUESTS => Some(not_done),
        StatusCode::REQUEST_TIMEOUT | StatusCode::SERVICE_UNAVAILABLE => {
            // Only an error code of ClusterKit proves that nothing was executed. A node that has stopped in
            // the meantime can't know.
            let is_unsure =
                problem.code() == UNKNOWN || problem.is_any_of(&[code::NODE_STOPPED, code::OUTCOME_UNKNOWN]);
            Some(if is_unsure { AttemptResult::Unknown } else { not_done })
        }
        // A retry doesn't help until an operator or user frees space, so fail at once.
        StatusCode::INSUFFICIENT_STORAGE if problem.code() == code::NO_SPACE.name() => None,
        status if status.is_server_error() => Some(AttemptResult::Unknown),
        _ => None,
    }
}

/// Fails the attempt if a proxy or another server lacks the route. Only a node can know that a key doesn't exist.
pub(super) fn refuse_foreign_404<B>(response: Response<B>) -> Result<Response<B>, AttemptError> {
    if response.status() == StatusCode::NOT_FOUND && !response.headers().contains_key("ck-topology") {
        return Err(AttemptError::NotClusterKit { status: response.status().as_u16() });
    }
    Ok(response)
}

/// Returns the problem if the request was refused before it reached a partition: by a proxy, by another server, or
/// because of its host name.
pub(super) fn foreign_refusal(response: &Response<Bytes>, request_id: &str) -> Option<Box<Problem>> {
    let problem = response.status().is_client_error().then(|| problem(response, request_id));
    problem.filter(|problem| problem.code() == UNKNOWN || problem.code() == code::UNKNOWN_HOST.name())
}

/// Converts a status and an error code to an error.
pub(crate) fn refusal(
    status: StatusCode,
    problem: Box<Problem>,
    current: Option<Version>,
    must_be_missing: bool,
) -> Error {
    match status {
        _ if problem.is_any_of(&[code::NOT_A_NUMBER]) => Error::NotANumber { problem },
        _ if problem.is_any_of(&[code::PERMISSION_DENIED, code::TLS_REQUIRED, code::UNAUTHENTICATED]) => {
            Error::Denied { problem }
        }
        // The response to `HEAD` has no body, and so no error code.
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED if problem.code() == UNKNOWN => {
            Error::Denied { problem }
        }
        _ if problem.is_any_of(&[code::NO_SPACE]) => Error::NoSpace { problem },
        _ if problem.is_any_of(&[code::NUMBER_OVERFLOW]) => Error::NumberOverflow { problem },
        _ if problem.is_any_of(&[code::INVALID_VALUE]) => Error::InvalidArgument { problem },
        _ if problem.is_any_of(&[code::TOO_LARGE]) => Error::TooLarge { problem },
        _ if problem.is_any_of(&[code::JOB_NOT_FOUND, code::STALE_LEASE]) => Error::LeaseLost { problem },
        _ if problem.is_any_of(&[code::EXISTS]) => Error::AlreadyExists { current, problem },
        StatusCode::PRECONDITION_FAILED if must_be_missing => Error::AlreadyExists { current, problem },
        StatusCode::PRECONDITION_FAILED => Error::VersionMismatch { current, problem },
        StatusCode::NOT_FOUND => Error::NotFound { problem },
        StatusCode::BAD_REQUEST => Error::InvalidArgument { problem },
        StatusCode::PAYLOAD_TOO_LARGE | StatusCode::URI_TOO_LONG => Error::TooLarge { problem },
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => Error::TooLarge { problem },
        _ if status.is_client_error() || status.is_server_error() => Error::Refused { problem },
        _ => {
            Error::protocol(ProtocolFault::Status(status.as_u16()), problem.request_id().unwrap_or_default())
        }
    }
}

/// The code of a response without an error code.
const UNKNOWN: &str = "unknown";

/// Returns the description of a failed request.
pub(crate) fn problem(response: &Response<Bytes>, request_id: &str) -> Box<Problem> {
    let mut body: ProblemBody = serde_json::from_slice(response.body()).unwrap_or_default();
    if body.detail.is_empty() {
        body.detail = format!(
            "status {}; if this repeats, check the address, the token and the node's log",
            response.status()
        );
    }
    problem_of(body, request_id)
}

/// Converts the error of one operation of a batch.
pub(crate) fn operation_error(error: OperationError, request_id: &str, is_write: bool) -> Error {
    // Unlike a response, the error of an operation doesn't say whether it is retryable.
    let retryable = error.code == code::NO_SPACE.name();
    let body = ProblemBody { code: error.code, detail: error.detail, retryable, ..ProblemBody::default() };
    let problem = problem_of(body, request_id);
    let is_unknown = is_write && problem.is_any_of(UNSURE);
    if !is_unknown && !problem.is_any_of(PASSING) {
        return refusal(StatusCode::CONFLICT, problem, None, false);
    }
    let mut reasons = Box::new(FailedAttempts::new(request_id.to_owned()));
    reasons.push("", AttemptError::Refused(problem));
    if is_unknown { Error::OutcomeUnknown { reasons } } else { Error::Unavailable { reasons } }
}

/// Codes of temporary errors of an operation of a batch.
const PASSING: &[Code] = &[
    code::INTERNAL,
    code::NODE_STOPPED,
    code::NOT_ENOUGH_REPLICAS,
    code::NODE_STARTING,
    code::NOT_FORMED,
    code::NOT_LEADER,
    code::OVERLOADED,
    code::UNAVAILABLE,
];

fn problem_of(mut body: ProblemBody, request_id: &str) -> Box<Problem> {
    if body.code.is_empty() {
        UNKNOWN.clone_into(&mut body.code);
    }
    body.request_id.get_or_insert_with(|| request_id.to_owned());
    Box::new(Problem { body })
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl Reply {
    /// Returns `None` if the key doesn't exist.
    pub(crate) fn unless_missing(self) -> Option<Self> {
        self.missing.is_none().then_some(self)
    }

    /// Returns an error if the queue, node or edge doesn't exist.
    pub(crate) fn found(self) -> Result<Self, Error> {
        match self.missing {
            Some(problem) => Err(refusal(StatusCode::NOT_FOUND, problem, None, false)),
            None => Ok(self),
        }
    }

    /// Returns an error if the key doesn't exist, because the request required that it does.
    pub(crate) fn done(self) -> Result<Self, Error> {
        match self.missing {
            Some(problem) => Err(Error::VersionMismatch { current: None, problem }),
            None => Ok(self),
        }
    }

    pub(crate) fn version(&self) -> Result<Version, Error> {
        let version = text(self.response.headers(), ETAG.as_str()).and_then(wire::etag).map(Version);
        version.ok_or_else(|| Error::protocol(ProtocolFault::Header, &self.request_id))
    }

    /// Returns when the entry expires. `None` if it doesn't expire.
    pub(crate) fn expires_at(&self) -> Result<Option<SystemTime>, Error> {
        let Some(at) = text(self.response.headers(), "ck-expires-at") else { return Ok(None) };
        wire::time(at).map(Some).ok_or_else(|| Error::protocol(ProtocolFault::Header, &self.request_id))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(self.response.body())
            .map_err(|error| Error::malformed(error, &self.request_id))
    }

    pub(crate) fn malformed(&self) -> Error {
        Error::protocol(ProtocolFault::Body, &self.request_id)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn response(status: u16, code: &str, headers: &[(&str, &str)]) -> Response<Bytes> {
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        if code == "version_mismatch" {
            response = response.header("etag", "\"7\"");
        }
        let body = format!(r#"{{"code":"{code}","leader":"n2:1","epoch":4,"retryable":true}}"#);
        response.body(if code.is_empty() { Bytes::new() } else { body.into() }).unwrap()
    }

    #[test]
    fn a_temporary_error_in_a_batch_of_writes_is_not_a_final_refusal() {
        let check = |code: Code, is_retryable, may_have_taken_effect| {
            let error = OperationError { code: code.name().to_owned(), detail: String::new() };
            let error = operation_error(error, "1", true);
            let found = (error.is_retryable(), error.may_have_taken_effect());
            assert_eq!(found, (is_retryable, may_have_taken_effect), "{error:?}");
        };
        check(code::UNAVAILABLE, true, false);
        check(code::OUTCOME_UNKNOWN, true, true);
        check(code::NODE_STOPPED, true, true);
        check(code::NO_SPACE, true, false);
        check(code::STALE_LEASE, false, false);
    }

    #[test]
    fn only_the_404_of_a_node_is_accepted() {
        assert_matches!(
            refuse_foreign_404(response(404, "", &[])),
            Err(AttemptError::NotClusterKit { status: 404 })
        );
        assert!(refuse_foreign_404(response(404, "", &[("ck-topology", "1")])).is_ok());
    }

    #[test]
    fn an_unknown_host_is_not_retried() {
        assert_matches!(
            classify(response(421, "unknown_host", &[]), false, "r"),
            AttemptOutcome::Final(Err(_))
        );
    }

    #[test]
    fn responses_that_are_not_final_give_the_result_of_the_attempt() {
        let check = |status, code, headers: &[(&str, &str)], expect| match classify(
            response(status, code, headers),
            false,
            "r",
        ) {
            AttemptOutcome::Again(result, _) => assert_eq!(result, expect, "{status} {code}"),
            AttemptOutcome::Final(ended) => panic!("{status} {code}: {ended:?}"),
        };
        let not_done =
            |seconds: Option<u64>| AttemptResult::NotDone { retry_after: seconds.map(Duration::from_secs) };
        check(410, "session_expired", &[], AttemptResult::SessionOver);
        check(421, "not_leader", &[], AttemptResult::Misdirected { is_leader_named: true });
        check(421, "", &[], AttemptResult::Misdirected { is_leader_named: false });
        check(429, "too_busy", &[("retry-after", "3")], not_done(Some(3)));
        check(503, "unavailable", &[], not_done(None));
        check(503, "node_stopped", &[], AttemptResult::Unknown);
        check(503, "", &[], AttemptResult::Unknown);
        check(500, "internal", &[], AttemptResult::Unknown);
        check(504, "outcome_unknown", &[], AttemptResult::Unknown);
        check(507, "", &[], AttemptResult::Unknown);
    }

    #[test]
    fn final_responses_become_errors_by_status_and_code() {
        let check = |status, code, must_be_missing, expect: &str| match classify(
            response(status, code, &[("ck-topology", "1")]),
            must_be_missing,
            "r",
        ) {
            AttemptOutcome::Again(result, _) => panic!("{status} {code}: {result:?}"),
            AttemptOutcome::Final(ended) => {
                let shown = format!("{:?}", ended.map(|_| ()));
                assert!(shown.starts_with(expect), "{status} {code}: {shown}");
            }
        };
        check(204, "", false, "Ok");
        check(400, "invalid_value", false, "Err(InvalidArgument");
        check(404, "not_found_key", false, "Ok");
        check(404, "", false, "Ok");
        check(404, "not_found", false, "Err(Protocol { fault: RouteMissing");
        check(409, "not_a_number", false, "Err(NotANumber");
        check(409, "of_tomorrow", false, "Err(Refused");
        check(412, "version_mismatch", false, "Err(VersionMismatch { current: Some(Version(7))");
        check(412, "exists", false, "Err(AlreadyExists { current: None");
        check(412, "", true, "Err(AlreadyExists { current: None");
        check(413, "body_too_large", false, "Err(TooLarge");
        check(507, "no_space", false, "Err(NoSpace");
        check(302, "", false, "Err(Protocol { fault: Status(302)");
    }
}
