//! Errors that end a run.

use std::io;
use std::time::Duration;

/// The reason why a run could not be completed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A program that the test suite needs has failed.
    #[error("`{command}` failed: {stderr_text}")]
    Command { command: String, stderr_text: String },
    /// The process of a node ended without having been stopped.
    #[error("{node} ended unexpectedly: {words}")]
    Ended { node: String, words: String },
    /// This machine does not support the fault.
    #[error("{0}")]
    Lacking(String),
    /// An operation of the system has failed.
    #[error("{0}")]
    Machine(#[from] io::Error),
    /// The cluster did not reach the expected state in time.
    #[error("timed out after {} s while waiting for {wanted}; {last}", waited.as_secs())]
    Waited { wanted: &'static str, waited: Duration, last: String },
}

impl Failure {
    /// Returns true if the failure is a fault of the nodes, and not of the test suite or the machine.
    pub(crate) fn is_finding(&self) -> bool {
        matches!(self, Self::Ended { .. } | Self::Waited { .. })
    }
}
