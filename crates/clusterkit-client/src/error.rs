//! Errors of calls, and whether a failed call may have changed something.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_api::code::{self, Code};
use clusterkit_core::id::PartitionId;
use clusterkit_core::text::without_advice;

use crate::Version;
use crate::limits::REASONS_MAX;
use crate::wire::ProblemBody;

/// The error of a call.
///
/// Only [`OutcomeUnknown`](Self::OutcomeUnknown) and [`Protocol`](Self::Protocol) leave open whether a write
/// took effect, and [`Refused`](Self::Refused) for some changes through [`Admin`](crate::Admin). After all
/// other errors, nothing has changed.
/// [`may_have_taken_effect`](Self::may_have_taken_effect) and [`is_retryable`](Self::is_retryable) tell this
/// without a `match`.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The key, node or edge should be missing, but exists. Nothing has changed. Read it and decide again.
    #[error("nothing was written: {problem}")]
    AlreadyExists {
        /// The current version of the key, if the node reported it.
        current: Option<Version>,
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// The token is missing, invalid or lacks a permission, or the connection needs TLS. Nothing has changed, and a
    /// retry doesn't help.
    #[error("{problem}")]
    Denied {
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// An argument is invalid. Nothing has changed, and a retry doesn't help.
    #[error("{problem}")]
    InvalidArgument {
        /// The description of the invalid argument.
        problem: Box<Problem>,
    },
    /// This client no longer has the lease of the job: the job was given back, or leased again after the
    /// lease had expired, or it was acknowledged, cancelled or purged. Nothing has changed. Stop processing
    /// the job, because another worker may have it.
    #[error("the lease of the job is lost: {problem}")]
    LeaseLost {
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// The value isn't the decimal text of an `i64`. Nothing has changed. Replace the value before you retry.
    #[error("nothing was written: {problem}")]
    NotANumber {
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// The disk of a node is nearly full, so the cluster refuses writes that add data. Nothing has changed.
    /// Delete data, which still works, or free space on the disks, and then retry.
    #[error("not enough disk space: {problem}")]
    NoSpace {
        /// The description from the node, with the names of the nodes whose disks are nearly full.
        problem: Box<Problem>,
    },
    /// The queue, node or edge doesn't exist. Nothing has changed. A queue is created when the first job is
    /// added.
    #[error("not found: {problem}")]
    NotFound {
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// The result is out of the range of an `i64`. Nothing has changed.
    #[error("nothing was written: {problem}")]
    NumberOverflow {
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// The write may or may not have taken effect, and may still take effect later. Read the data before you
    /// write again.
    #[error("the write may or may not have taken effect: {reasons:#}; {}", reasons.unknown_outcome_advice())]
    OutcomeUnknown {
        /// The errors of the attempts.
        reasons: Box<FailedAttempts>,
    },
    /// The nodes had too many requests, or this client had too many concurrent requests to a node, until the
    /// deadline. Nothing has changed. Retry later, and send fewer requests.
    #[error("too many requests: {reasons}; retry later")]
    Overloaded {
        /// How long to wait before a retry, if the node reported it.
        retry_after: Option<Duration>,
        /// The errors of the attempts.
        reasons: Box<FailedAttempts>,
    },
    /// The response isn't a valid response of ClusterKit. A write may have taken effect. Check that the
    /// address belongs to a ClusterKit node, and that its version is compatible with this client.
    #[error("invalid response: {fault}; check that the address belongs to a compatible ClusterKit node")]
    Protocol {
        /// The part of the response that is invalid.
        fault: ProtocolFault,
        /// The id of the request.
        request_id: String,
        /// The error of the decoder, if there is one.
        source: Option<Arc<dyn StdError + Send + Sync>>,
    },
    /// The cluster refused the call, for a reason without a variant of its own. [`code`](Self::code) returns
    /// the reason. Nothing has changed, except that changes through [`Admin`](crate::Admin) may have taken
    /// effect if the code is `internal`, `node_stopped`, `outcome_unknown`, `session_expired` or `under_way`.
    #[error("{problem}")]
    Refused {
        /// The description from the node.
        problem: Box<Problem>,
    },
    /// A key, value, job or batch exceeds its limit. Nothing has changed, and a retry doesn't help.
    #[error("too large: {problem}")]
    TooLarge {
        /// The description of the exceeded limit.
        problem: Box<Problem>,
    },
    /// No node could execute the call before the deadline. Nothing has changed. Retry later.
    #[error(
        "no node could execute the request before the deadline: {reasons}; if the cause is temporary, retry later; \
         if no node responds, check the addresses and the CA"
    )]
    Unavailable {
        /// The errors of the attempts.
        reasons: Box<FailedAttempts>,
    },
    /// The key doesn't have the expected version, or doesn't exist. Nothing has changed. Read the key and
    /// decide again.
    #[error("nothing was written: {problem}")]
    VersionMismatch {
        /// The current version of the key. `None` if the key doesn't exist, or if the node didn't report the
        /// version.
        current: Option<Version>,
        /// The description from the node.
        problem: Box<Problem>,
    },
}

/// Codes of responses after which a change may have taken effect.
pub(crate) const UNSURE: &[Code] =
    &[code::INTERNAL, code::NODE_STOPPED, code::OUTCOME_UNKNOWN, code::SESSION_EXPIRED, code::UNDER_WAY];

impl Error {
    /// Returns true if the same call may succeed later. If the call [may have taken
    /// effect](Self::may_have_taken_effect), a retry may apply the write twice.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::OutcomeUnknown { .. } | Self::Overloaded { .. } | Self::Unavailable { .. } => true,
            Self::NoSpace { problem } | Self::Refused { problem } => problem.body.retryable,
            _ => false,
        }
    }

    /// Returns true if a failed write may have changed something, or may still do so. Not meaningful for
    /// reads.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::OutcomeUnknown { .. } | Self::Protocol { .. } => true,
            Self::Refused { problem } => problem.is_any_of(UNSURE),
            _ => false,
        }
    }

    /// Returns the description of a refused call. `None` if the call failed without a final refusal.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::OutcomeUnknown { .. }
            | Self::Overloaded { .. }
            | Self::Protocol { .. }
            | Self::Unavailable { .. } => None,
            Self::AlreadyExists { problem, .. }
            | Self::Denied { problem }
            | Self::InvalidArgument { problem }
            | Self::LeaseLost { problem }
            | Self::NoSpace { problem }
            | Self::NotFound { problem }
            | Self::NotANumber { problem }
            | Self::NumberOverflow { problem }
            | Self::Refused { problem }
            | Self::TooLarge { problem }
            | Self::VersionMismatch { problem, .. } => Some(problem),
        }
    }

    /// Returns a stable identifier of the error for programs, such as `not_a_number`. If a node refused the
    /// call, this is the `code` of its response; `docs/http.md` lists all codes.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::OutcomeUnknown { .. } => code::OUTCOME_UNKNOWN.name(),
            Self::Overloaded { .. } => code::OVERLOADED.name(),
            Self::Unavailable { .. } => code::UNAVAILABLE.name(),
            _ => self.problem().map_or("protocol", Problem::code),
        }
    }

    /// Returns the request id, to find the call in the logs of the nodes. `None` if the call failed before a
    /// request was sent.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        match self {
            Self::OutcomeUnknown { reasons }
            | Self::Overloaded { reasons, .. }
            | Self::Unavailable { reasons } => Some(reasons.request_id()),
            Self::Protocol { request_id, .. } => Some(request_id.as_str()).filter(|id| !id.is_empty()),
            _ => self.problem()?.request_id(),
        }
    }

    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::InvalidArgument { problem: Box::new(Problem::here(code::INVALID_VALUE, detail)) }
    }

    pub(crate) fn invalid_request(error: impl fmt::Display) -> Self {
        Self::invalid(format!("cannot build the request: {error}; use shorter arguments, and escape paths"))
    }

    pub(crate) fn too_large(detail: impl Into<String>) -> Self {
        Self::TooLarge { problem: Box::new(Problem::here(code::TOO_LARGE, detail)) }
    }

    pub(crate) fn protocol(fault: ProtocolFault, request_id: &str) -> Self {
        Self::Protocol { fault, request_id: request_id.to_owned(), source: None }
    }

    /// Reports that the body of a response doesn't have the expected format.
    pub(crate) fn malformed(error: impl Into<Box<dyn StdError + Send + Sync>>, request_id: &str) -> Self {
        let (fault, request_id) = (ProtocolFault::Body, request_id.to_owned());
        Self::Protocol { fault, request_id, source: Some(error.into().into()) }
    }
}

/// The reason why a response is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProtocolFault {
    /// The body doesn't have the expected format.
    #[error("the body doesn't have the expected format")]
    Body,
    /// A header is missing or malformed.
    #[error("a header is missing or malformed")]
    Header,
    /// The number of results differs from the number of operations in the request.
    #[error("the number of results differs from the number of operations")]
    ResultCount,
    /// The node doesn't have the requested route, because its version is too old or it doesn't run this
    /// service.
    #[error("the node doesn't know this request, so upgrade the node or use one that runs the service")]
    RouteMissing,
    /// The route never returns this status.
    #[error("unexpected status {0}")]
    Status(u16),
}

/// The description of a refused call: a response of a node, in the format of RFC 9457, or an error that this
/// client found before it sent a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub(crate) body: ProblemBody,
}

impl Problem {
    fn here(code: Code, detail: impl Into<String>) -> Self {
        let code = code.name().to_owned();
        Self { body: ProblemBody { code, detail: detail.into(), ..ProblemBody::default() } }
    }

    /// Returns true if the problem has one of these codes.
    pub(crate) fn is_any_of(&self, codes: &[Code]) -> bool {
        codes.iter().any(|code| code.name() == self.code())
    }

    /// Returns a stable identifier of the reason for programs, such as `not_a_number`.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.body.code
    }

    /// Returns a sentence with the reason and a possible remedy.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.body.detail
    }

    /// Returns the request id, to find the call in the logs of the node. `None` if no request was sent.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        self.body.request_id.as_deref()
    }

    /// Returns the partition concerned, if the node reported it.
    #[must_use]
    pub fn partition(&self) -> Option<PartitionId> {
        self.body.partition
    }

    /// Returns the individual obstacles, one sentence each. Often empty.
    #[must_use]
    pub fn reasons(&self) -> &[String] {
        &self.body.reasons
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.detail().is_empty() { self.code() } else { self.detail() })
    }
}

/// The errors of the latest eight attempts of a call, oldest first. `{:#}` displays them without their advice.
#[derive(Debug, Clone)]
pub struct FailedAttempts {
    request_id: String,
    reasons: Vec<FailedAttempt>,
    /// True for a deletion by prefix, or of a queue.
    pub(crate) is_sweep: bool,
}

impl FailedAttempts {
    pub(crate) fn new(request_id: String) -> Self {
        Self { request_id, reasons: Vec::new(), is_sweep: false }
    }

    fn unknown_outcome_advice(&self) -> &'static str {
        match self.is_sweep {
            true => {
                "the deletion may be incomplete or still under way, so repeat it (if a disk is full, free space first), and use a new prefix or name for new data"
            }
            false => "read the data before you write again",
        }
    }

    pub(crate) fn push(&mut self, node: &str, cause: AttemptError) {
        if self.reasons.len() == REASONS_MAX {
            self.reasons.remove(0);
        }
        self.reasons.push(FailedAttempt { node: node.to_owned(), cause });
    }

    /// Returns the request id, to find the call in the logs of the nodes. All attempts of a call have the
    /// same id.
    #[must_use]
    pub fn request_id(&self) -> &str {
        &self.request_id
    }

    /// Returns the errors, oldest first. Empty if the deadline passed before the first attempt had ended.
    pub fn iter(&self) -> impl Iterator<Item = &FailedAttempt> {
        self.reasons.iter()
    }
}

impl fmt::Display for FailedAttempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reasons.is_empty() {
            return f.write_str("the deadline has passed");
        }
        let mut shown: Vec<(String, usize)> = Vec::new();
        for reason in self.reasons.iter().map(ToString::to_string) {
            let reason = if f.alternate() { without_advice(&reason).to_owned() } else { reason };
            match shown.iter_mut().find(|(known, _)| *known == reason) {
                Some((_, count)) => *count += 1,
                None => shown.push((reason, 1)),
            }
        }
        for (at, (reason, count)) in shown.iter().enumerate() {
            write!(f, "{}{reason}", if at == 0 { "" } else { "; " })?;
            if *count > 1 {
                write!(f, " ({count} times)")?;
            }
        }
        Ok(())
    }
}

/// A failed attempt of a call.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// The address of the node. Empty if there was no node to send the request to.
    pub node: String,
    /// The reason for the failure.
    pub cause: AttemptError,
}

impl fmt::Display for FailedAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.node, if self.node.is_empty() { "" } else { ": " }, self.cause)?;
        // The error of the call has no source, and only the last cause shows a refused certificate.
        let causes = std::iter::successors(self.cause.source(), |&cause| cause.source());
        causes.last().map_or(Ok(()), |cause| write!(f, ": {cause}"))
    }
}

/// The reason why an attempt failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AttemptError {
    /// The node refused the request.
    #[error("{0}")]
    Refused(Box<Problem>),
    /// A seed responded with something other than a topology that this client can read.
    #[error(
        "the response is not a valid topology; check that this is the public address of a ClusterKit node"
    )]
    InvalidTopology(#[source] Arc<dyn StdError + Send + Sync>),
    /// The connection broke before the response arrived. The node may have executed the request.
    #[error("the connection broke before the response arrived")]
    Lost(#[source] Arc<dyn StdError + Send + Sync>),
    /// Another node became the leader, or the node was declared dead, before the response arrived. The node
    /// may have executed the request.
    #[error("the node is no longer the leader, or is dead")]
    Moved,
    /// A proxy or another server has responded, not a ClusterKit node.
    #[error(
        "a proxy or another server responded with status {status}; check the address, and the log of the proxy"
    )]
    NotClusterKit {
        /// The HTTP status of the response.
        status: u16,
    },
    /// The node isn't a member of a cluster yet.
    #[error("the cluster has not formed yet")]
    NotFormed,
    /// The client knows no address of a node.
    #[error("no address of a node is known")]
    NoNode,
    /// The response didn't arrive in time. The node may have executed the request.
    #[error("no response in time")]
    TimedOut,
    /// The address needs TLS, because a token or data of a secure cluster would reach another machine. Nothing was sent.
    #[error(
        "this address needs TLS; use https:// in the seeds, or omit the token if the cluster is insecure"
    )]
    TlsRequired,
    /// The client couldn't connect to the node. Nothing was sent.
    #[error("could not connect")]
    Unreachable(#[source] Arc<dyn StdError + Send + Sync>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_changes_with_an_unknown_outcome_may_have_taken_effect() {
        let check = |code: Code, expect: bool| {
            let error = Error::Refused { problem: Box::new(Problem::here(code, "")) };
            assert_eq!(error.may_have_taken_effect(), expect, "{code:?}");
        };
        check(code::UNDER_WAY, true);
        check(code::OUTCOME_UNKNOWN, true);
        check(code::INTERNAL, true);
        check(code::NODE_STOPPED, true);
        check(code::REFUSED, false);
        check(code::NO_CONTROLLER, false);
    }

    #[test]
    fn an_unknown_request_id_is_not_reported_as_empty() {
        assert_eq!(Error::protocol(ProtocolFault::Body, "").request_id(), None);
        assert_eq!(Error::protocol(ProtocolFault::Body, "r").request_id(), Some("r"));
    }

    #[test]
    fn a_failed_connection_shows_its_cause() {
        let mut reasons = FailedAttempts::new("r".to_owned());
        reasons.push("a:1", AttemptError::Unreachable(Arc::new(std::io::Error::other("unknown issuer"))));
        assert_eq!(reasons.to_string(), "a:1: could not connect: unknown issuer");
    }

    #[test]
    fn equal_errors_are_shown_once_with_their_number() {
        let mut reasons = FailedAttempts::new("r".to_owned());
        assert_eq!(reasons.to_string(), "the deadline has passed");
        for node in ["a:1", "b:1", "a:1"] {
            reasons.push(node, AttemptError::TimedOut);
        }
        assert_eq!(reasons.to_string(), "a:1: no response in time (2 times); b:1: no response in time");
    }

    /// A new call has a new request number, so it could apply the write twice.
    #[test]
    fn an_unknown_outcome_does_not_advise_a_retry() {
        let check = |is_sweep, advice: &str| {
            let mut reasons = Box::new(FailedAttempts { is_sweep, ..FailedAttempts::new("1".into()) });
            let refusal = Problem::here(code::UNAVAILABLE, "no leader; try again");
            reasons.push("a:1", AttemptError::Refused(Box::new(refusal)));
            let expect = format!("the write may or may not have taken effect: a:1: no leader; {advice}");
            assert_eq!(Error::OutcomeUnknown { reasons }.to_string(), expect);
        };
        check(false, "read the data before you write again");
        check(
            true,
            "the deletion may be incomplete or still under way, so repeat it (if a disk is full, free space first), and use a new prefix or name for new data",
        );
    }

    #[test]
    fn a_change_that_is_under_way_is_not_called_refused() {
        let problem = Box::new(Problem::here(code::UNDER_WAY, "the change continues"));
        assert_eq!(Error::Refused { problem }.to_string(), "the change continues");
    }
}
