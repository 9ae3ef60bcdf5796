//! Metadata and errors that the responses of all operations share.

use clusterkit_core::id::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

/// A position in the log of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogPosition {
    /// The partition.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub partition: PartitionId,
    /// The epoch of the partition when it responded.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub epoch: Epoch,
    /// The response reflects all records below this offset. A later read with at least this offset reflects them, too.
    #[serde(rename = "index")]
    pub end: u64,
}

/// The result of an operation, and the position in the log that it reflects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply<T> {
    /// Result of the operation.
    pub value: T,
    /// The position of the write, or the position up to which the read replica had applied the log.
    pub position: LogPosition,
    /// True if an earlier copy of the request had taken effect, and this is its response.
    pub replayed: bool,
}

impl<T> Reply<T> {
    /// Creates the reply to a request that was carried out now, not replayed.
    #[must_use]
    pub fn new(value: T, position: LogPosition) -> Self {
        Self { value, position, replayed: false }
    }

    /// Replaces the result.
    #[must_use]
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Reply<U> {
        Reply { value: convert(self.value), position: self.position, replayed: self.replayed }
    }

    /// Replaces the result, or fails.
    ///
    /// # Errors
    ///
    /// The error of `convert`.
    pub fn try_map<U, E>(self, convert: impl FnOnce(T) -> Result<U, E>) -> Result<Reply<U>, E> {
        Ok(Reply { value: convert(self.value)?, position: self.position, replayed: self.replayed })
    }
}

/// A command was refused. Nothing changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("operation {position} was refused: {refusal}")]
pub struct Refused<R> {
    /// Position of the first operation that failed, counted from 0. Also 0 if the command as a whole was refused.
    pub position: u32,
    /// Reason for the refusal.
    pub refusal: R,
}

impl<R> Refused<R> {
    /// Creates the refusal of an operation, by its position, counted from 0.
    #[must_use]
    pub fn at(position: usize, refusal: R) -> Self {
        Self { position: u32::try_from(position).unwrap_or(u32::MAX), refusal }
    }
}

impl<R> From<R> for Refused<R> {
    fn from(refusal: R) -> Self {
        Self::at(0, refusal)
    }
}

/// The error of one operation of several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OperationError {
    /// The error code, as in the field `code` of a problem.
    pub code: String,
    /// Description of what failed and what to do next.
    pub detail: String,
}
