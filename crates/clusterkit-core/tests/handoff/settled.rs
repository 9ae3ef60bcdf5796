//! Conditions for a settled cluster: nothing is in progress, and all goals are met.

use std::collections::BTreeSet;

use clusterkit_core::id::PartitionId;
use clusterkit_core::placement::{Budget, PartitionPlacement, PlacementNode, PlacementState, Plan, repair};
use clusterkit_core::topology::{Liveness, MembershipStage, Partition};

use crate::store::GatePhase;
use crate::world::{World, index, name};

impl World {
    /// Returns the first condition that isn't met, or `None` if the cluster is settled.
    pub(crate) fn unsettled(&self) -> Option<String> {
        let records = self.topology().partitions.iter();
        records
            .map(AsRef::as_ref)
            .find_map(|record| self.unsettled_partition(record))
            .or_else(|| (0..self.nodes.len()).find_map(|node| self.unsettled_node(node)))
            .or_else(|| self.unbalanced())
    }

    /// Returns true if the leader's lease is open.
    pub(crate) fn is_served(&self, partition: PartitionId) -> bool {
        let Some(record) = self.topology().partition(partition) else { return false };
        let Some(leader) = &record.leader else { return false };
        let process = self.nodes[index(leader)].process.as_ref();
        let gate = process.and_then(|process| process.gates.get(&partition));
        gate.is_some_and(|gate| gate.epoch == record.epoch && gate.phase == GatePhase::Open)
    }

    /// Checks that the partition has a leader with an open lease, that all replicas are in sync, and that
    /// there is no move, transfer or late hook.
    fn unsettled_partition(&self, record: &Partition) -> Option<String> {
        let id = record.id;
        if !self.is_served(id) {
            return Some(format!("{id} is not served by {:?} at e{}", record.leader, record.epoch));
        }
        let holders: BTreeSet<_> = record.replicas.iter().map(|replica| replica.node.clone()).collect();
        if holders != record.in_sync || !record.tainted.is_empty() {
            return Some(format!("{id}: {:?} of {holders:?} are in sync", record.in_sync));
        }
        if holders.len() != self.topology().replication_factor_effective() as usize {
            return Some(format!("{id} has {} copies", holders.len()));
        }
        if record.replica_move.is_some() || record.transfer_target.is_some() || record.overrun.is_some() {
            return Some(format!("{id} has a move, transfer or late hook: {record:?}"));
        }
        None
    }

    /// Checks that the node has nothing to release, no hook in progress, and no data on disk that it
    /// shouldn't hold.
    fn unsettled_node(&self, node: usize) -> Option<String> {
        let stage = self.topology().node(&name(node)).map(|record| record.stage);
        let Some(member) = self.nodes[node].member() else {
            let is_missing = self.nodes[node].process.is_some() && stage != Some(MembershipStage::Left);
            return is_missing.then(|| format!("n{node} is not registered"));
        };
        if stage == Some(MembershipStage::Leaving) {
            return Some(format!("n{node} is still leaving"));
        }
        if member.topology.version != self.topology().version {
            return Some(format!("n{node} has not seen the newest version"));
        }
        if !member.stages.is_released() {
            return Some(format!("n{node} has something to release"));
        }
        if let Some(status) = member.stages.statuses().next() {
            return Some(format!("n{node}: {status:?}"));
        }
        let held = &self.nodes[node].disk.places;
        let left = held.iter().find(|(partition, place)| {
            let record = self.topology().partition(**partition);
            let replica = record.and_then(|record| record.replica(&name(node)));
            replica.map(|replica| replica.uid) != Some(place.uid)
        });
        left.map(|(partition, place)| format!("n{node} still holds {partition} as u{}", place.uid))
    }

    fn unbalanced(&self) -> Option<String> {
        let topology = self.topology();
        let rows = topology.partitions.iter().map(|record| PartitionPlacement {
            replicas: record.replicas.iter().map(|replica| replica.node.clone()).collect(),
            leader: record.leader.clone(),
            electable: record.in_sync.clone(),
            busy: None,
            avoided: BTreeSet::new(),
            pinned: false,
            blocked: false,
        });
        let nodes =
            topology.nodes.values().filter(|node| node.holds_data && node.stage != MembershipStage::Left);
        let nodes = nodes.map(|node| PlacementNode {
            id: node.id.clone(),
            weight: node.weight,
            zone: None,
            state: match (node.stage, node.liveness) {
                (MembershipStage::Member, Liveness::Alive) => PlacementState::Target,
                (MembershipStage::Member, _) => PlacementState::Keep,
                _ => PlacementState::Leave,
            },
        });
        let (rows, nodes): (Vec<_>, Vec<_>) = (rows.collect(), nodes.collect());
        let budget = Budget { moves_max: u32::MAX, leader_moves_max: u32::MAX };
        let plan = repair(&rows, &nodes, topology.replication_factor_effective(), budget);
        (plan != Plan::default()).then(|| format!("out of balance: {plan:?}"))
    }
}
