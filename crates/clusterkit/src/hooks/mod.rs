//! Hooks that ClusterKit awaits before a replica or a leadership moves.
//!
//! Implement [`PartitionHandler`] for your storage and pass it to
//! [`Builder::handler`](crate::Builder::handler). Every hook has a default that accepts the change
//! immediately, so implement only the ones that you need.
//!
//! ```text
//! a replica is added:     prepare -> catch_up         then it is in sync and may be elected
//! a leader is elected:    activate(epoch)             then node.lead(partition) returns a lease
//! a leader is replaced:   the lease closes, permits end, seal(epoch)      then another node leads
//! a replica is removed:   release
//! ```
//!
//! Guarantees:
//! - On each node, the hooks of one partition run one after the other, never concurrently.
//! - A change is committed only after the hook that it depends on has returned `Ok`. In a move, the target
//!   leads only after the source is sealed, and the source is released only after the new leader is active.
//! - Every hook is called at least once. After a refusal, a crash or a restart it is called again with the
//!   same arguments, so hooks must be idempotent.
//! - In a failover, there is no old leader to seal. The new epoch is committed first, and only `activate` is
//!   called. The old leader's `seal` is called when that node learns of the failover. After a restart of its
//!   process, no earlier epoch is sealed, so clean up in `prepare`.
//! - A newer epoch cancels hooks of older ones: [`Context::cancelled`] fires, and a hook that is still
//!   running after a grace period is dropped at its next await.
//! - Hooks that exceed their deadline are reported in status, events and metrics. If `seal` or `activate` is
//!   late, the change is rolled back, because clients are waiting. All other hooks may continue.
//!
//! Hooks run in their own tasks, without holding any lock of this library, and may call every method of
//! [`ClusterKit`].

mod adapters;
mod context;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::time::Duration;

pub use self::adapters::PartitionHooks;
pub use self::context::{Activate, CatchUp, Context, Prepare, Release, Seal};
pub use clusterkit_core::handoff::{ActivateCause, HookConfig, Position, SealCause, Stage, StageStatus};

use clusterkit_core::id::PartitionId;
use clusterkit_core::topology::TopologyEvent;

use crate::handle::ClusterKit;
use crate::net::BoxFuture;

/// Result of a hook: done, or the reason why not.
pub type HookResult = Result<(), HookError>;

/// Manages the data of the partitions on one node.
///
/// The [module documentation](self) describes when each hook is called and what is guaranteed. If a hook
/// returns an error with `?`, that is a refusal with the error's message as its reason. Every hook gets a
/// [`Context`], which has the handle of the node.
///
/// ```
/// use clusterkit::hooks::{Activate, CatchUp, PartitionHandler, HookResult};
///
/// struct Store;
///
/// impl PartitionHandler for Store {
///     async fn catch_up(&self, stage: CatchUp) -> HookResult {
///         println!("copying {} from {}", stage.partition, stage.leader.id);
///         Ok(())
///     }
///
///     async fn activate(&self, stage: Activate) -> HookResult {
///         println!("writes of {} carry {} from now on", stage.partition, stage.epoch);
///         Ok(())
///     }
/// }
/// ```
pub trait PartitionHandler: Send + Sync + 'static {
    /// Creates the storage of a replica, or opens the existing one after a restart. Called before every other
    /// hook of the replica, except `release`.
    ///
    /// If it refuses, the move of the replica is rolled back and not retried for a while.
    fn prepare(&self, stage: Prepare) -> impl Future<Output = HookResult> + Send {
        accept(stage)
    }

    /// Copies the data from the leader. Once it returns `Ok`, the replica is in sync and may be elected.
    /// Writes that the leader [replicates](crate::Permit::replicate) in the meantime are also sent to this
    /// replica. So accept them, copy the existing data, and keep the newer version of each value. If one of
    /// these writes did not arrive, the copy does not count, and this hook is called again. Each call must copy
    /// everything anew, even after the hook has deferred.
    ///
    /// If it refuses, the move of the replica is rolled back and not retried for a while.
    fn catch_up(&self, stage: CatchUp) -> impl Future<Output = HookResult> + Send {
        accept(stage)
    }

    /// Ends the writes of an epoch. The lease is already closed, and no permit is outstanding. Make sure that
    /// the next leader has all data, or that your storage accepts no late writes of this epoch.
    ///
    /// If it refuses or is late during a handover, the old leader continues, and `activate` is called with
    /// [`ActivateCause::Resumed`].
    fn seal(&self, stage: Seal) -> impl Future<Output = HookResult> + Send {
        accept(stage)
    }

    /// Starts accepting writes in a new epoch. The lease becomes valid once it returns `Ok`.
    ///
    /// If it refuses or is late, this node gives up the leadership, and another replica is elected.
    fn activate(&self, stage: Activate) -> impl Future<Output = HookResult> + Send {
        accept(stage)
    }

    /// Deletes the data of a replica that this node no longer holds. Called only after all writes have ended
    /// that the leader began while this node still held the replica. It can be called without `prepare`: after a
    /// restart, and for a replica that was never created. Without a leader, the replica [may be the last copy](Release::leader).
    ///
    /// If it refuses, it is called again, with increasing pauses.
    fn release(&self, stage: Release) -> impl Future<Output = HookResult> + Send {
        accept(stage)
    }

    /// Returns true if replicas start to lead as soon as the topology names them, without waiting for
    /// `activate`. In that case no leadership is handed over before `seal` has returned `Ok`, and `seal` is
    /// also called for epochs whose `activate` was never called. The deadline of `activate` doesn't run while the partition
    /// has fewer than `min_in_sync` complete, live replicas. Must always return the same value.
    ///
    /// This is for programs with a replication protocol of their own: [`replicate`](crate::Permit::replicate) fails,
    /// and `release` doesn't wait for the leader's writes.
    fn leads_without_activate(&self) -> bool {
        false
    }

    /// Returns true if [`position`](Self::position) is implemented, so that elections wait for it. Must
    /// always return the same value.
    fn reports_position(&self) -> bool {
        false
    }

    /// Returns how much data the replica has. At an election, all replicas that could lead are asked: the one
    /// with the most data is elected, and a damaged one is skipped and has to catch up again. Return a value
    /// from memory without delay, because elections wait only briefly. May be called before `prepare`.
    ///
    /// A replica that is stopping, or has just given up the leadership, is elected only if no other can lead. A planned
    /// handover doesn't ask for positions.
    ///
    /// Without positions, any replica in the in-sync set may be elected. Writes that were acknowledged before
    /// all in-sync replicas had them may then be missing, and the event of the election says so.
    fn position(&self, partition: PartitionId) -> impl Future<Output = Option<Position>> + Send {
        async move {
            let _ = partition;
            None
        }
    }

    /// Handles an event of the cluster, for information. Called on every node for all events, one at a time
    /// and in order. A handler that is more than [`EVENTS_KEPT`](crate::EVENTS_KEPT) events behind can miss some. If
    /// the node catches up from a snapshot, the handler gets only the net changes.
    fn handle_event(&self, ck: ClusterKit, event: TopologyEvent) -> impl Future<Output = ()> + Send {
        async move {
            let _ = (ck, event);
        }
    }
}

/// Accepts a change immediately.
async fn accept<T>(_: T) -> HookResult {
    Ok(())
}

/// The reason why a hook did not complete.
///
/// Every error type converts to a refusal, so `?` works in hooks, also with `anyhow::Error` and
/// `Box<dyn Error + Send + Sync>`.
#[derive(Debug)]
#[non_exhaustive]
pub enum HookError {
    /// Not ready yet. The hook is called again after this time, which is limited to between 10 ms and
    /// [`HookConfig::retry_max`]. This does not extend its deadline.
    Defer(Duration),
    /// The hook refuses the change for this reason.
    Refuse(Box<dyn std::error::Error + Send + Sync>),
}

impl HookError {
    /// Creates a refusal with a reason.
    pub fn refuse(reason: impl Into<String>) -> Self {
        Self::Refuse(reason.into().into())
    }

    /// Creates a refusal of an outdated call: another node holds the partition by now, or the program is
    /// starting or stopping. Treated like any refusal, but not logged as a warning.
    pub fn outdated(reason: impl Into<String>) -> Self {
        Self::Refuse(Box::new(OutdatedError(reason.into())))
    }

    pub(crate) fn is_outdated(&self) -> bool {
        matches!(self, Self::Refuse(reason) if reason.is::<OutdatedError>())
    }

    /// Asks for another call of the hook after `pause`.
    #[must_use]
    pub fn defer(pause: Duration) -> Self {
        Self::Defer(pause)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct OutdatedError(String);

impl<E: Into<Box<dyn std::error::Error + Send + Sync>>> From<E> for HookError {
    fn from(error: E) -> Self {
        Self::Refuse(error.into())
    }
}

/// Object-safe version of [`PartitionHandler`].
pub(crate) trait AnyHandler: Send + Sync {
    fn prepare(&self, stage: Prepare) -> BoxFuture<'_, HookResult>;
    fn catch_up(&self, stage: CatchUp) -> BoxFuture<'_, HookResult>;
    fn seal(&self, stage: Seal) -> BoxFuture<'_, HookResult>;
    fn activate(&self, stage: Activate) -> BoxFuture<'_, HookResult>;
    fn release(&self, stage: Release) -> BoxFuture<'_, HookResult>;
    fn leads_without_activate(&self) -> bool;
    fn reports_position(&self) -> bool;
    fn position(&self, partition: PartitionId) -> BoxFuture<'_, Option<Position>>;
    fn handle_event(&self, ck: ClusterKit, event: TopologyEvent) -> BoxFuture<'_, ()>;
}

impl<H: PartitionHandler> AnyHandler for H {
    fn prepare(&self, stage: Prepare) -> BoxFuture<'_, HookResult> {
        Box::pin(PartitionHandler::prepare(self, stage))
    }

    fn catch_up(&self, stage: CatchUp) -> BoxFuture<'_, HookResult> {
        Box::pin(PartitionHandler::catch_up(self, stage))
    }

    fn seal(&self, stage: Seal) -> BoxFuture<'_, HookResult> {
        Box::pin(PartitionHandler::seal(self, stage))
    }

    fn activate(&self, stage: Activate) -> BoxFuture<'_, HookResult> {
        Box::pin(PartitionHandler::activate(self, stage))
    }

    fn release(&self, stage: Release) -> BoxFuture<'_, HookResult> {
        Box::pin(PartitionHandler::release(self, stage))
    }

    fn leads_without_activate(&self) -> bool {
        PartitionHandler::leads_without_activate(self)
    }

    fn reports_position(&self) -> bool {
        PartitionHandler::reports_position(self)
    }

    fn position(&self, partition: PartitionId) -> BoxFuture<'_, Option<Position>> {
        Box::pin(PartitionHandler::position(self, partition))
    }

    fn handle_event(&self, ck: ClusterKit, event: TopologyEvent) -> BoxFuture<'_, ()> {
        Box::pin(PartitionHandler::handle_event(self, ck, event))
    }
}

/// A handler for nodes without data of their own. It accepts every change immediately.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoData;

impl PartitionHandler for NoData {}
