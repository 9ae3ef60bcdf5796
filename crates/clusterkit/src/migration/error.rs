//! Errors of copying a partition.

use std::error::Error;

use tonic::{Code, Status};

use super::verifier::StreamError;
use crate::grpc::ChannelError;

/// A copy is incomplete. The target keeps the entries that it has already stored, which does no harm: another
/// copy sends the same entries again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The other node has no usable address. Check the topology again.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// The received entries differed from the sent ones in every attempt. Retry. If it happens again, check
    /// the network.
    #[error(
        "entries were damaged in transit in every attempt; check the network between the two nodes, then repeat the copy"
    )]
    Damaged(#[from] StreamError),
    /// The other node did not respond, or refused the copy. The status says why, and whether to retry.
    #[error("the copy was refused or interrupted ({:?}): {}; if the node gave no reason, check that it is reachable and serves `MigrationService`", .0.code(), .0.message())]
    Remote(Box<Status>),
    /// The program's own storage failed. Retry once it works again.
    #[error("the storage of this node failed; check it, then repeat the copy")]
    Store(#[source] Box<dyn Error + Send + Sync>),
}

impl CopyError {
    /// Returns true if the leader or the replicas of the partition have changed since the copy began, or the source has
    /// fallen out of sync. If the copy is still needed, start it again with the new topology.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        matches!(self, Self::Remote(status) if status.code() == Code::Aborted)
    }

    /// Returns true if another attempt may succeed without intervention.
    pub(super) fn is_retryable(&self) -> bool {
        match self {
            Self::Channel(_) | Self::Store(_) => false,
            Self::Damaged(_) => true,
            Self::Remote(status) => !matches!(
                status.code(),
                Code::Aborted
                    | Code::FailedPrecondition
                    | Code::InvalidArgument
                    | Code::NotFound
                    | Code::OutOfRange
                    | Code::PermissionDenied
                    | Code::Unauthenticated
                    | Code::Unimplemented
            ),
        }
    }
}

impl From<Status> for CopyError {
    fn from(status: Status) -> Self {
        Self::Remote(Box::new(status))
    }
}
