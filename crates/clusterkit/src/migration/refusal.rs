//! Reasons for refusing or ending a copy that several places need.

use std::error::Error;

use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::text::ErrorChain;
use tonic::Status;

pub(super) fn no_such_partition(partition: PartitionId) -> Status {
    Status::not_found(format!("this cluster has no {partition}; use a partition of the current topology"))
}

/// This node has not adopted the record on which the copy is based, or permits of older versions are still
/// outstanding.
pub(super) fn not_adopted() -> Status {
    Status::unavailable("this node has not adopted the record that the copy is for; try again")
}

pub(super) fn not_formed() -> Status {
    Status::unavailable("the cluster has not formed yet; try again")
}

pub(super) fn not_held(partition: PartitionId, node: &NodeId) -> Status {
    Status::not_found(format!("{node} holds no copy of {partition}; ask the leader"))
}

/// The target is no longer to hold a copy, is to hold another replica, or has restarted since.
pub(super) fn not_wanted(partition: PartitionId, node: &NodeId) -> Status {
    Status::aborted(format!("{node} is no longer assigned this copy of {partition}; read the topology again"))
}

pub(super) fn stopping() -> Status {
    Status::unavailable("this node is stopping; try another one")
}

/// The program's store failed. The message has its error with all causes.
pub(super) fn store_failed(node: &NodeId, error: &dyn Error) -> Status {
    Status::internal(format!(
        "the store of {node} failed: {}; repair it and repeat the copy",
        ErrorChain(error)
    ))
}
