//! Maps error codes to the outcome of a write.

use crate::http::Response;

/// Error codes which guarantee that nothing was or will be written.
const UNWRITTEN: &[&str] = &[
    "no_space",
    "not_all_replicas",
    "not_enough_replicas",
    "node_starting",
    "not_formed",
    "not_leader",
    "node_stopped",
    "overloaded",
    "too_busy",
    "unavailable",
];
/// Error codes that leave the outcome open.
const UNKNOWN: &[&str] = &["internal", "outcome_unknown", "session_expired"];

/// The outcome of a write that was not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// A response that a valid request must never get.
    UnexpectedError,
    Unknown,
    Unwritten,
}

/// Returns the outcome for an error code.
pub(super) fn of_code(code: &str) -> WriteOutcome {
    match code {
        code if UNWRITTEN.contains(&code) => WriteOutcome::Unwritten,
        code if UNKNOWN.contains(&code) => WriteOutcome::Unknown,
        _ => WriteOutcome::UnexpectedError,
    }
}

/// Returns the outcome for an error response.
pub(super) fn of_answer(answer: &Response) -> WriteOutcome {
    of_code(&answer.code())
}
