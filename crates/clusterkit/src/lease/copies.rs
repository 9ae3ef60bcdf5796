//! Decides which replicas must have a write before it is acknowledged.
//!
//! Every replica in the in-sync set can be elected leader, so all of them must have the write. A replica that
//! is being copied joins the set when its copy is complete, and the controller knows that before the leader
//! does. So the node that copies tells the leader when its copy begins and ends:
//! - From the beginning on, the leader sends new writes to that replica too. If one of them does not arrive, the
//!   copy is incomplete, and the leader says so at its end. Writes never wait long for such a replica. Writes that
//!   began before the copy are part of it: they were stored on the leader before.
//! - From a complete end on, writes wait for the replica as for a member of the in-sync set.
//!
//! A copy is void when the replica falls out of sync, or its node dies or restarts: the controller then
//! increments [`out_of_sync_count`](clusterkit_core::topology::ReplicaPlacement::out_of_sync_count), and no
//! longer accepts that the replica has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clusterkit_core::id::{Epoch, NodeId, PartitionId, ReplicaUid};
use clusterkit_core::topology::{Partition, Topology};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

/// Identifies the copy of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyId {
    /// Epoch of the leader to which the copy was announced.
    pub(crate) epoch: Epoch,
    /// Id of the replica.
    pub(crate) uid: ReplicaUid,
    /// Number of times the replica had fallen out of sync when the copy began.
    pub(crate) out_of_sync_count: u64,
}

impl CopyId {
    /// Returns true if the controller still accepts that the replica on `node` has caught up with this copy.
    fn counts(&self, record: &Partition, node: &NodeId) -> bool {
        let replica = record.replica(node);
        self.epoch == record.epoch
            && replica.is_some_and(|replica| {
                (replica.uid, replica.out_of_sync_count) == (self.uid, self.out_of_sync_count)
            })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyState {
    /// The copy is in progress, and the replica has all writes that were acknowledged since its beginning.
    Running,
    /// The replica lacks a write that was acknowledged since the beginning of the copy.
    Incomplete,
    /// The copy has ended. The replica may be in the in-sync set already.
    Complete,
}

/// A copy of a replica, while this node leads the partition.
#[derive(Debug)]
struct Copy {
    id: CopyId,
    begun: Instant,
    /// Start of the connection on which the copy was announced.
    connected_at: Instant,
    state: CopyState,
}

/// The progress of a write.
#[derive(Debug, Clone)]
pub(super) struct WriteProgress {
    /// The time at which the write was on this node's own storage.
    pub(super) begun: Instant,
    /// Nodes that have the write.
    pub(super) accepted: BTreeSet<NodeId>,
    /// True if the write no longer waits for copies in progress.
    pub(super) skip_copies: bool,
}

/// The replicas of one partition, as the node that leads it knows them.
///
/// Invariant: at most one copy of each node is kept, and only copies that still count. So their number is
/// bounded by the number of replicas.
#[derive(Debug)]
pub(crate) struct Replicas {
    partition: PartitionId,
    /// Newest topology for which this node has updated its leases.
    pub(super) topology: watch::Receiver<Arc<Topology>>,
    copies: Mutex<BTreeMap<NodeId, Copy>>,
}

impl Replicas {
    pub(super) fn new(partition: PartitionId, topology: watch::Receiver<Arc<Topology>>) -> Self {
        Self { partition, topology, copies: Mutex::default() }
    }

    /// Handles the beginning of a copy on `node`. Returns false if the copy would not count, or if this node
    /// does not know the copy's epoch yet. `connected_at` is the start of the connection that brought the notice.
    pub(crate) fn begin_copy(&self, node: &NodeId, copy: CopyId, connected_at: Instant) -> bool {
        // Locked first: by an outdated topology, the copies of newer replicas would not count and be removed.
        let mut copies = self.copies.lock();
        let topology = self.current();
        let Some(record) = topology.partition(self.partition) else { return false };
        copies.retain(|node, copy| copy.id.counts(record, node));
        // A notice of an earlier attempt would hide the writes that the current attempt has missed.
        let is_late = copies.get(node).is_some_and(|known| connected_at < known.connected_at);
        if is_late || !copy.counts(record, node) {
            return false;
        }
        // The end of a copy may have been reported to the controller, so writes must go on waiting for it.
        if copies.get(node).is_none_or(|known| known.state != CopyState::Complete) {
            copies.insert(
                node.clone(),
                Copy { id: copy, begun: Instant::now(), connected_at, state: CopyState::Running },
            );
        }
        true
    }

    /// Handles the end of a copy on `node`. Returns true if the replica has all acknowledged writes. From
    /// then on, every write waits for it.
    pub(crate) fn end_copy(&self, node: &NodeId, copy: CopyId) -> bool {
        let topology = self.current();
        let Some(record) = topology.partition(self.partition) else { return false };
        let mut copies = self.copies.lock();
        let known = copies.get_mut(node).filter(|known| known.id == copy && copy.counts(record, node));
        let Some(known) = known.filter(|known| known.state != CopyState::Incomplete) else { return false };
        known.state = CopyState::Complete;
        true
    }

    /// Returns the nodes that don't have a write of `epoch` yet and must get it before it is acknowledged.
    /// Returns `None` if the partition is in another epoch.
    ///
    /// If the write no longer waits for copies, copies in progress that lack it become incomplete.
    pub(super) fn missing(&self, epoch: Epoch, write: &WriteProgress) -> Option<BTreeSet<NodeId>> {
        let topology = self.current();
        let record = topology.partition(self.partition).filter(|record| record.epoch == epoch)?;
        let lacks_write =
            |node: &NodeId| Some(node) != record.leader.as_ref() && !write.accepted.contains(node);
        let mut missing: BTreeSet<_> =
            record.in_sync.iter().filter(|node| lacks_write(node)).cloned().collect();
        for (node, copy) in self.copies.lock().iter_mut() {
            let is_copied = write.begun < copy.begun;
            let is_other = !copy.id.counts(record, node) || record.in_sync.contains(node);
            if is_other || is_copied || !lacks_write(node) {
                continue;
            }
            if copy.state == CopyState::Running && write.skip_copies {
                copy.state = CopyState::Incomplete;
            }
            if copy.state != CopyState::Incomplete {
                missing.insert(node.clone());
            }
        }
        Some(missing)
    }

    fn current(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.borrow())
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::*;

    /// With a topology from before the lock, a delayed thread would remove the complete copy of a newer replica.
    #[test]
    fn the_beginning_of_a_copy_reads_the_topology_under_the_lock() {
        let (sender, topology) = watch::channel(Arc::default());
        let replicas = Replicas::new(PartitionId(0), topology);
        let copy = CopyId { epoch: Epoch(1), uid: ReplicaUid(1), out_of_sync_count: 0 };
        let deadline = Instant::now() + Duration::from_secs(60);
        thread::scope(|scope| {
            // Nobody can read the topology during this closure.
            sender.send_modify(|_| {
                scope.spawn(|| replicas.begin_copy(&NodeId::new("a").unwrap(), copy, Instant::now()));
                while !replicas.copies.is_locked() {
                    assert!(Instant::now() < deadline, "the copies were not locked first");
                    thread::yield_now();
                }
            });
        });
    }
}
