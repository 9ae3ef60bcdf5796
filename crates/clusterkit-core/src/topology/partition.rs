//! Record that the control plane keeps of a partition: its replicas, its leader and its epoch.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Topology;
use crate::handoff;
use crate::id::{Epoch, NodeId, PartitionId, PartitionVersion, ReplicaUid, StoreId};

/// Control-plane record of one partition. Every change is a compare-and-set on `version` (PacificA section
/// 2.2; KIP-966 for the in-sync set).
///
/// Invariants, asserted after every change:
/// - `in_sync` is a subset of the nodes in `replicas`, `tainted` a subset of `in_sync`;
/// - `leader`, when set, is in `in_sync` and not in `tainted`;
/// - once the partition is placed, `in_sync` has at least `min_in_sync` members, and `min_in_sync >= 1`;
/// - `epoch` and `version` never decrease, and `epoch` grows whenever another node becomes leader;
/// - `version` is at least 1, `epoch` is at least 1 once the partition has had a leader, and `unclean` is
///   not later than `epoch`;
/// - `transfer_target`, when set, is a replica other than the leader, and there is a leader;
/// - `replica_move`, when set, is between nodes in `replicas`;
/// - `intact` is empty while there is a leader, and contains each node of `replicas` at most once;
/// - no two replicas have the same node or the same uid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Number of the partition.
    pub id: PartitionId,
    /// Version of this record. Grows with every change of the record.
    pub version: PartitionVersion,
    /// Fencing epoch of the leader. Grows with every change of the leader.
    pub epoch: Epoch,
    /// How the current epoch began.
    pub origin: EpochOrigin,
    /// Node that takes writes. `None` while no replica can lead.
    pub leader: Option<NodeId>,
    /// Nodes that should hold a replica (R), oldest placement first.
    pub replicas: Vec<ReplicaPlacement>,
    /// Replicas that must have a record before the record is committed (S).
    pub in_sync: BTreeSet<NodeId>,
    /// In-sync replicas that may have lost acknowledged data and therefore cannot lead (T).
    pub tainted: BTreeSet<NodeId>,
    /// Minimum size of the in-sync set. With fewer in-sync replicas, nothing is committed.
    pub min_in_sync: u32,
    /// Replicas that left the in-sync set after the last leader was lost. Nothing has been committed since,
    /// so each of them has every acknowledged write, and rejoins the set when its node comes back with the
    /// same disk.
    pub intact: Vec<IntactReplica>,
    /// The previous leader, if it announced itself that it had stopped leading and the current or next
    /// leader follows directly after it. `None` if the previous epoch ended in any other way. A leader
    /// gives up its lease before it announces that it has stopped, so the promises of support made to it
    /// don't bind the next leader (protocol rule L3).
    pub stepped_down_leader: Option<NodeId>,
    /// Replica that the leader should hand leadership to. `None` if no handover is in progress.
    pub transfer_target: Option<NodeId>,
    /// Move of a replica that is in progress.
    pub replica_move: Option<ReplicaMove>,
    /// Last epoch whose leader was elected although every in-sync replica may have lost acknowledged
    /// writes.
    pub unclean: Option<Epoch>,
    /// Whether an operator accepted the loss of data that only missing disks have, and whether health still
    /// has to report the loss.
    pub loss: DataLoss,
    /// Hook of a replica that has exceeded its deadline and still runs.
    pub overrun: Option<LateHook>,
    /// Newest epochs, oldest first and the current one last. At most [`EPOCHS_KEPT`] entries.
    pub history: Vec<EpochRecord>,
}

/// Maximum number of epochs in the history of a partition.
pub const EPOCHS_KEPT: usize = 8;

/// One epoch in the history of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRecord {
    /// Number of the epoch.
    pub epoch: Epoch,
    /// Leader of the epoch.
    pub leader: NodeId,
    /// How the epoch began.
    pub origin: EpochOrigin,
}

impl Partition {
    /// Ends the epoch of the leader and cancels a requested handover. `yielded_by` is the leader if it gave
    /// up the leadership itself, and `None` if the leadership was taken from it.
    pub(crate) fn end_epoch(&mut self, yielded_by: Option<NodeId>) {
        self.leader = None;
        self.transfer_target = None;
        self.stepped_down_leader = yielded_by;
    }

    /// Adds the epoch that has just begun to the history.
    pub(crate) fn note_epoch(&mut self) {
        let Some(leader) = self.leader.clone() else { return };
        if self.history.len() == EPOCHS_KEPT {
            self.history.remove(0);
        }
        self.history.push(EpochRecord { epoch: self.epoch, leader, origin: self.origin });
    }

    /// Returns the replica on `node`.
    #[must_use]
    pub fn replica(&self, node: &NodeId) -> Option<&ReplicaPlacement> {
        self.replicas.iter().find(|replica| replica.node == *node)
    }

    /// Returns true if `node` holds, or should hold, a replica.
    #[must_use]
    pub fn holds(&self, node: &NodeId) -> bool {
        self.replica(node).is_some()
    }

    /// Returns true if `node` leads the partition.
    #[must_use]
    pub fn is_led_by(&self, node: &NodeId) -> bool {
        self.leader.as_ref() == Some(node)
    }

    /// Returns true if `node` may be elected leader: it is in sync and not tainted.
    #[must_use]
    pub fn is_electable(&self, node: &NodeId) -> bool {
        self.in_sync.contains(node) && !self.tainted.contains(node)
    }

    /// Rule R4: a leader must be in sync, untainted and on a live node.
    pub(crate) fn can_lead(&self, topology: &Topology, node: &NodeId) -> bool {
        self.is_electable(node) && topology.is_live(node)
    }

    /// Returns the number of live replicas that have every acknowledged write.
    pub(crate) fn complete_count(&self, topology: &Topology) -> usize {
        self.in_sync.iter().filter(|node| self.can_lead(topology, node)).count()
    }

    /// Returns the nodes of all replicas except the leader.
    pub fn followers(&self) -> impl Iterator<Item = &NodeId> {
        self.replicas.iter().map(|replica| &replica.node).filter(|id| Some(*id) != self.leader.as_ref())
    }

    /// Returns the nodes of all replicas, the leader first.
    pub fn holders(&self) -> impl Iterator<Item = &NodeId> {
        self.leader.iter().chain(self.followers())
    }

    /// Returns true if there is a leader that can't commit, because too few in-sync replicas are live.
    pub(crate) fn is_blocked(&self, topology: &Topology) -> bool {
        let living = self.in_sync.iter().filter(|node| topology.is_live(node)).count();
        self.leader.is_some() && living < self.min_in_sync as usize
    }

    /// Returns true if no live replica has every acknowledged write, so that no replica can lead.
    #[must_use]
    pub fn lacks_data(&self, topology: &Topology) -> bool {
        !self.replicas.is_empty() && !self.in_sync.iter().any(|node| self.can_lead(topology, node))
    }

    /// Returns the replicas that have every acknowledged write but are unavailable, because their node is
    /// down or its disk was replaced. Any of them can restore a partition that [lacks
    /// data](Self::lacks_data).
    pub fn unavailable_complete_replicas(
        &self,
        topology: &Topology,
    ) -> impl Iterator<Item = UnavailableReplica> {
        let down = self.in_sync.iter().filter(|node| self.is_electable(node) && !topology.is_live(node));
        let down = down.filter_map(|node| topology.node(node));
        let down = down.map(|node| UnavailableReplica {
            node: node.id.clone(),
            store: node.store,
            is_exchanged: false,
        });
        let intact = self.intact.iter().map(|copy| UnavailableReplica {
            node: copy.node.clone(),
            store: copy.store,
            is_exchanged: topology.node(&copy.node).is_none_or(|node| node.store != copy.store),
        });
        down.chain(intact)
    }

    /// Checks the invariants listed on [`Partition`].
    ///
    /// # Errors
    ///
    /// Returns the first invariant that is violated.
    pub fn check(&self) -> Result<(), &'static str> {
        let nodes: BTreeSet<_> = self.replicas.iter().map(|replica| &replica.node).collect();
        let uids: BTreeSet<_> = self.replicas.iter().map(|replica| replica.uid).collect();
        let intact: BTreeSet<_> = self.intact.iter().map(|copy| &copy.node).collect();
        let is_led = self.leader.is_some();
        let may_transfer = |target: &NodeId| nodes.contains(target) && is_led && !self.is_led_by(target);
        let is_placed = |movement: &ReplicaMove| {
            nodes.contains(&movement.target) && movement.source.iter().all(|source| nodes.contains(source))
        };
        let in_sync_enough =
            nodes.is_empty() || self.min_in_sync >= 1 && self.in_sync.len() >= self.min_in_sync as usize;
        let in_sync_placed = self.in_sync.iter().all(|node| nodes.contains(node));
        let leader_fits = self.leader.as_ref().is_none_or(|leader| self.is_electable(leader));
        let epoch_fits = self.epoch > Epoch(0) || !is_led && self.stepped_down_leader.is_none();
        let unclean_fits = self.unclean.is_none_or(|unclean| unclean <= self.epoch);
        let transfer_fits = self.transfer_target.as_ref().is_none_or(may_transfer);
        let move_fits = self.replica_move.as_ref().is_none_or(is_placed);
        let intact_fits =
            intact.len() == self.intact.len() && intact.is_subset(&nodes) && (!is_led || intact.is_empty());
        let invariants = [
            (nodes.len() == self.replicas.len(), "a node holds two replicas"),
            (uids.len() == self.replicas.len(), "two replicas have the same uid"),
            (in_sync_placed, "the in-sync set contains a node without a replica"),
            (self.tainted.is_subset(&self.in_sync), "a tainted node is not in the in-sync set"),
            (leader_fits, "the leader is tainted or not in the in-sync set"),
            (epoch_fits, "the partition has or had a leader, but its epoch is 0"),
            (unclean_fits, "the last unclean epoch is later than the current epoch"),
            (self.version > PartitionVersion(0), "the version of the record is 0"),
            (in_sync_enough, "the in-sync set is smaller than the minimum, or the minimum is zero"),
            (transfer_fits, "the leadership transfer is not from the leader to another replica"),
            (move_fits, "the source or the target of the move holds no replica"),
            (intact_fits, "the list of intact replicas is invalid, or there is a leader"),
        ];
        invariants.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, broken)| Err(broken))
    }

    /// Panics if an invariant is violated. A record that violates one is a bug, never invalid input.
    pub(crate) fn assert_invariants(&self) {
        if let Err(broken) = self.check() {
            panic!("{}: {broken}", self.id);
        }
    }
}

/// Replica of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPlacement {
    /// Node that holds the replica.
    pub node: NodeId,
    /// Id of this placement. A replica that is removed and added again has another uid.
    pub uid: ReplicaUid,
    /// Number of times the replica fell out of the in-sync set, or died or restarted while it was not in
    /// sync. Progress that the replica reported before the last of these events is void.
    pub out_of_sync_count: u64,
}

/// Replica that left the in-sync set while there was no leader. Identified by its data directory and its
/// uid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntactReplica {
    /// Node that held the replica.
    pub node: NodeId,
    /// Id of the data directory that contains the replica.
    pub store: StoreId,
    /// Uid of the replica.
    pub uid: ReplicaUid,
}

/// Replica that has every acknowledged write and is currently unavailable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnavailableReplica {
    /// Node that held the replica.
    pub node: NodeId,
    /// Id of the data directory that contains the replica.
    pub store: StoreId,
    /// True if the node now runs, or last ran, with another data directory, or is no longer registered.
    pub is_exchanged: bool,
}

/// Whether an operator accepted the loss of data of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataLoss {
    /// No data loss was accepted.
    #[default]
    None,
    /// An operator accepted the loss. The best remaining replica may be elected as soon as the replicas
    /// have reported their positions.
    Accepted,
    /// The partition has a leader again and continues without the lost data. Health reports the loss.
    Suffered,
    /// Like `Suffered`, but an operator has dismissed the report, so health no longer shows it.
    Dismissed,
}

/// How an epoch began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum EpochOrigin {
    /// First epoch of the partition: there were no writes before.
    #[default]
    First,
    /// The previous leader sealed the partition and handed it over: no write is missing.
    Handover,
    /// A member of the in-sync set was elected. If user code acknowledges writes before all in-sync
    /// replicas have them, such writes may be missing.
    Membership,
    /// The in-sync replica that reported the highest position was elected.
    Position,
    /// A leader was elected although every in-sync replica may have lost acknowledged writes.
    Unclean,
}

impl EpochOrigin {
    /// Returns the name used in output for people and in event streams.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Hook that has exceeded its deadline and still runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateHook {
    /// Node that runs the hook.
    pub node: NodeId,
    /// Stage that the hook belongs to.
    pub stage: handoff::Stage,
}

/// Move of a replica between nodes. The target is added and brought in sync before the source is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// Node that loses its replica. `None` if a replica is only added.
    pub source: Option<NodeId>,
    /// Node that gets the new replica.
    pub target: NodeId,
}

/// Health of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PartitionHealth {
    /// The partition has a leader, and all replicas are in sync on live nodes.
    Ok,
    /// The partition has a leader and fewer live in-sync replicas than configured.
    UnderReplicated,
    /// The partition has a leader, but nothing can be committed until another in-sync replica is back.
    BelowMinInSync,
    /// No replica can lead.
    Leaderless,
}

impl PartitionHealth {
    /// Returns the name used in output for people and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
