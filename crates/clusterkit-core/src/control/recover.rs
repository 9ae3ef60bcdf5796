//! Creates a new cluster from the data of one node, after the majority of the old cluster was lost for good.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use super::command::Rejected;
use super::state::ControlState;
use crate::id::{ClusterId, Epoch, NodeId, PartitionId};
use crate::topology::{Cluster, DataLoss, Liveness, MembershipStage, Node, Partition, ReplicaPlacement};

/// How far versions, epochs and uids jump ahead of the last ones that the surviving node knew. Other nodes may have
/// continued without it, and clients and stores refuse versions and epochs lower than those they have seen.
const GENERATION_GAP: u64 = 1 << 20;

/// How complete the surviving node's data of a partition is, as far as the node knows. Other nodes may have
/// continued without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveredData {
    /// The node has every write that was acknowledged while it was connected to the other nodes.
    Complete,
    /// The node has a replica that lacks acknowledged writes.
    Incomplete,
    /// The node has no replica. The partition starts empty.
    Nothing,
}

impl ControlState {
    /// Returns the state of a new cluster with the id `cluster` and `survivor` as its only node, and how
    /// complete the data of each partition is.
    ///
    /// The node keeps its replicas with their data, and leads them once it runs. Members of the old cluster
    /// can't join with their old data, because they have another cluster id. Partitions that lost data are
    /// marked, so that health reports list them.
    ///
    /// # Errors
    ///
    /// The state contains no cluster, or the node is unknown.
    pub fn recover(
        &self,
        survivor: &NodeId,
        cluster: ClusterId,
    ) -> Result<(Self, BTreeMap<PartitionId, RecoveredData>), Rejected> {
        let earlier = self.topology.cluster.as_ref().ok_or(Rejected::NotFormed)?;
        let node = self.topology.node(survivor).ok_or(Rejected::UnknownNode { node: survivor.clone() })?;
        let mut state = self.clone();
        state.topology.version.0 += GENERATION_GAP;
        state.topology.route_version.0 += GENERATION_GAP;
        // The node may store replicas that its Raft log doesn't have, because a command can be applied before it is durable here.
        state.uid_last.0 += GENERATION_GAP;
        state.topology.cluster = Some(Arc::new(Cluster { id: cluster, ..earlier.as_ref().clone() }));
        // A node that registers again starts with a higher incarnation than any known one.
        let runs = self.topology.nodes.values().map(|node| node.incarnation);
        state.incarnation_removed = runs.chain([self.incarnation_removed]).max().unwrap_or_default();
        let node = Node { liveness: Liveness::Dead, stage: MembershipStage::Member, ..node.clone() };
        state.topology.nodes = BTreeMap::from([(survivor.clone(), Arc::new(node))]);
        let mut kept = BTreeMap::new();
        for record in &mut state.topology.partitions {
            let (partition, data) = recovered(record, survivor);
            partition.assert_invariants();
            kept.insert(record.id, data);
            *record = Arc::new(partition);
        }
        Ok((state, kept))
    }
}

fn recovered(record: &Partition, survivor: &NodeId) -> (Partition, RecoveredData) {
    let replica = record.replica(survivor).cloned();
    // If the node has another disk now, its replica has another uid.
    let is_intact = |replica: &ReplicaPlacement| record.intact.iter().any(|copy| copy.uid == replica.uid);
    // An earlier recovery has put an incomplete replica into the in-sync set, and no node has led since.
    let is_repeated =
        record.unclean == Some(record.epoch) && record.history.iter().all(|led| led.epoch != record.epoch);
    let kept = match &replica {
        None => RecoveredData::Nothing,
        Some(_) if is_repeated => RecoveredData::Incomplete,
        Some(replica) if record.is_electable(survivor) || is_intact(replica) => RecoveredData::Complete,
        Some(_) => RecoveredData::Incomplete,
    };
    let mut partition = record.clone();
    partition.end_epoch(None);
    partition.version = record.version.next();
    partition.in_sync = replica.iter().map(|replica| replica.node.clone()).collect();
    partition.replicas = replica.into_iter().collect();
    partition.tainted.clear();
    partition.min_in_sync = 1;
    partition.intact.clear();
    partition.replica_move = None;
    partition.overrun = None;
    partition.epoch = Epoch(record.epoch.0 + GENERATION_GAP);
    if kept != RecoveredData::Complete {
        // Directly before the epoch of the next leader; no node leads in this epoch.
        partition.unclean = Some(partition.epoch);
        partition.loss = DataLoss::Suffered;
    }
    (partition, kept)
}
