//! Facts that the embedding program reports about the replicas of this node. They are kept
//! until the control plane has acted on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::handoff::ReportKind;
use clusterkit_core::id::{Epoch, NodeId, PartitionId, ReplicaUid};
use clusterkit_core::topology::Topology;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// Facts reported by the program on one node.
///
/// Invariants:
/// - a fact is kept only while the newest topology still has the placement, or the leader and epoch, that
///   it is about;
/// - therefore there is at most one fact of each kind per partition.
#[derive(Debug)]
pub(crate) struct ReplicaReports {
    me: NodeId,
    topology: watch::Receiver<Arc<Topology>>,
    pending: Mutex<PendingReports>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct PendingReports {
    damaged: BTreeMap<PartitionId, ReplicaUid>,
    stalled: BTreeMap<PartitionId, Epoch>,
}

impl ReplicaReports {
    pub(crate) fn new(me: NodeId, topology: watch::Receiver<Arc<Topology>>) -> Self {
        Self { me, topology, pending: Mutex::default(), changed: Notify::new() }
    }

    /// Reports that the data of a replica is damaged.
    pub(crate) fn report_damaged(&self, partition: PartitionId, uid: ReplicaUid) {
        let mut pending = self.pending.lock();
        if self.is_placed(&self.topology.borrow(), partition, uid) {
            pending.damaged.insert(partition, uid);
            self.changed.notify_one();
        }
    }

    /// Reports that this node leads a partition but can't make progress.
    pub(crate) fn report_stalled(&self, partition: PartitionId, epoch: Epoch) {
        let mut pending = self.pending.lock();
        if self.leads(&self.topology.borrow(), partition, epoch) {
            pending.stalled.insert(partition, epoch);
            self.changed.notify_one();
        }
    }

    /// Withdraws the report that a partition makes no progress.
    pub(crate) fn withdraw_stalled(&self, partition: PartitionId) {
        self.pending.lock().stalled.remove(&partition);
    }

    /// Removes facts that the newest topology no longer waits for. Uses the newest topology instead of the
    /// one that the agent has adopted, because a fact may be about the newer one.
    pub(super) fn retain(&self) {
        let mut pending = self.pending.lock();
        let topology = self.topology.borrow();
        pending.damaged.retain(|partition, uid| self.is_placed(&topology, *partition, *uid));
        pending.stalled.retain(|partition, epoch| self.leads(&topology, *partition, *epoch));
    }

    pub(super) fn facts(&self) -> Vec<(PartitionId, ReportKind)> {
        let PendingReports { damaged, stalled } = &*self.pending.lock();
        let damaged = damaged.iter().map(|(&partition, &uid)| (partition, ReportKind::Damaged { uid }));
        let stalled = stalled.iter().map(|(&partition, &epoch)| (partition, ReportKind::Stalled { epoch }));
        stalled.chain(damaged).collect()
    }

    /// Waits until a fact is reported.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    fn is_placed(&self, topology: &Topology, partition: PartitionId, uid: ReplicaUid) -> bool {
        let replica = topology.partition(partition).and_then(|record| record.replica(&self.me));
        replica.is_some_and(|replica| replica.uid == uid)
    }

    fn leads(&self, topology: &Topology, partition: PartitionId, epoch: Epoch) -> bool {
        topology
            .partition(partition)
            .is_some_and(|record| record.epoch == epoch && record.is_led_by(&self.me))
    }
}
