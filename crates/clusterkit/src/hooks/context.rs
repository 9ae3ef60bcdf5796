//! Arguments of hooks.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::handoff::{ActivateCause, Progress, SealCause};
use clusterkit_core::id::{Epoch, PartitionId, PartitionVersion, ReplicaUid};
use clusterkit_core::topology::{Node, Topology};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::handle::ClusterKit;

/// Information that every hook gets in addition to its specific arguments.
#[derive(Debug, Clone)]
pub struct Context {
    pub(crate) cancelled: CancellationToken,
    /// The latest progress that the hook reported, until it is read.
    pub(crate) latest_progress: Arc<Mutex<Option<Progress>>>,
    pub(crate) deadline: Duration,
    pub(crate) node: Arc<Node>,
    pub(crate) topology: Arc<Topology>,
    pub(crate) ck: ClusterKit,
}

impl Context {
    /// Returns the handle of this node, for example to send requests to other nodes. Clones of it do not keep
    /// the node running.
    #[must_use]
    pub fn ck(&self) -> &ClusterKit {
        &self.ck
    }

    /// Fires when the result of the hook is no longer needed. The hook should then return soon; its result is
    /// ignored. If it is still running after a grace period, it is dropped at its next await.
    #[must_use]
    pub fn cancelled(&self) -> &CancellationToken {
        &self.cancelled
    }

    /// Returns how long the hook may take before it is reported as late. Reports of [`progress`](Self::progress) can
    /// restart this time.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Returns the record of the node that the hook runs on.
    #[must_use]
    pub fn node(&self) -> Arc<Node> {
        Arc::clone(&self.node)
    }

    /// Returns the topology on which the call is based, which shows the other replicas and which of them are
    /// in sync. It is at least as new as the partition's record in the arguments, and does not change while
    /// the hook runs.
    #[must_use]
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// Reports the progress of a copy, for status and metrics. This also extends the deadline of `catch_up`, and with
    /// `leads_without_activate` that of `activate`. Cheap to call often: only the latest value is used, once per heartbeat.
    pub fn progress(&self, bytes: u64, bytes_total: Option<u64>) {
        let mut latest = self.latest_progress.lock();
        *latest = Some(Progress { bytes, bytes_total });
    }
}

/// Arguments of [`prepare`](super::PartitionHandler::prepare).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Prepare {
    /// The partition.
    pub partition: PartitionId,
    /// Id of the replica. If it differs from the id of existing data, that data is unusable.
    pub uid: ReplicaUid,
    /// True if the replica already counts as in sync. `catch_up` is then not called, unless the replica falls
    /// out of the in-sync set.
    pub in_sync: bool,
    /// Information that every hook gets.
    pub context: Context,
}

/// Arguments of [`catch_up`](super::PartitionHandler::catch_up).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CatchUp {
    /// The partition.
    pub partition: PartitionId,
    /// Id of the replica.
    pub uid: ReplicaUid,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader. Copy from it: it has every acknowledged write, and sends new ones to this node too.
    pub leader: Arc<Node>,
    /// All living nodes that hold the partition and know this replica, the leader first.
    pub sources: Vec<Arc<Node>>,
    /// Version of the partition's record that all `sources` have adopted.
    pub version: PartitionVersion,
    /// Information that every hook gets.
    pub context: Context,
}

/// Arguments of [`seal`](super::PartitionHandler::seal).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Seal {
    /// The partition.
    pub partition: PartitionId,
    /// The epoch that ends.
    pub epoch: Epoch,
    /// Why the epoch ends.
    pub cause: SealCause,
    /// Information that every hook gets.
    pub context: Context,
}

/// Arguments of [`activate`](super::PartitionHandler::activate).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Activate {
    /// The partition.
    pub partition: PartitionId,
    /// The epoch that begins. It is the fencing token of all writes from now on.
    pub epoch: Epoch,
    /// How the epoch began.
    pub cause: ActivateCause,
    /// Information that every hook gets.
    pub context: Context,
}

/// Arguments of [`release`](super::PartitionHandler::release).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Release {
    /// The partition.
    pub partition: PartitionId,
    /// Id of the replica.
    pub uid: ReplicaUid,
    /// The leader of the partition, if there is one. Without a leader, a replica that was reported as damaged may be the
    /// last copy, so move its data aside instead of deleting it.
    pub leader: Option<Arc<Node>>,
    /// Information that every hook gets.
    pub context: Context,
}
