//! Formation of a cluster: creates the first command of the log, and applies it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::apply::node_of;
use super::command::{Applied, Command, CommandResult, InvalidReason, Registration, Rejected};
use super::state::ControlState;
use crate::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion};
use crate::limits::{CLUSTER_NAME_BYTES_MAX, EXPECT_MAX, PARTITIONS_MAX, REPLICATION_FACTOR_MAX};
use crate::placement::{PlacementNode, PlacementState, first_table};
use crate::topology::{Cluster, ClusterConfig, DataLoss, EpochOrigin, Liveness, Partition, ReplicaPlacement};

/// First placement of a new cluster: for each partition the members that hold a replica, the leader first.
///
/// The placement is part of the command instead of being computed when the command is applied, because two
/// releases may have different placement algorithms but must read the same log identically. Members are
/// referenced by index, which keeps the placement of the largest cluster small.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstTable(pub Vec<Vec<MemberIndex>>);

/// A member of a new cluster, as its index in the `members` of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberIndex(pub u16);

const _: () = assert!(EXPECT_MAX <= u16::MAX as u32);

impl MemberIndex {
    /// Returns the index as a `usize`.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl Command {
    /// Returns the command that creates `cluster` from `members`. The first placement follows the strategy in
    /// the configuration of the cluster. A state without a cluster accepts the command.
    ///
    /// Costs as much as [`first_table`]: well below a millisecond for the default configuration, up to a
    /// second for the maximum number of partitions, replicas and zones.
    ///
    /// # Errors
    ///
    /// The configuration or a member exceeds a limit. This is checked before the placement is computed; a
    /// retry with the same input fails the same way.
    pub fn form_cluster(cluster: Cluster, members: Vec<Registration>) -> Result<Self, InvalidReason> {
        check_founding(&cluster, &members)?;
        let table = FirstTable::place(&cluster.config, &members);
        Ok(Self::FormCluster { cluster, members, table })
    }
}

impl FirstTable {
    fn place(config: &ClusterConfig, members: &[Registration]) -> Self {
        let names = members.iter().map(|member| &member.node);
        let by_name: BTreeMap<_, _> = names.zip((0..).map(MemberIndex)).collect();
        // All members are available when the cluster forms.
        let nodes: Vec<_> = members
            .iter()
            .filter(|member| member.holds_data)
            .map(|member| PlacementNode {
                id: member.node.clone(),
                weight: member.weight,
                zone: member.zone.clone(),
                state: PlacementState::Target,
            })
            .collect();
        let table = first_table(config.strategy, &nodes, config.partition_count, config.replication_factor);
        Self(table.iter().map(|row| row.iter().map(|node| by_name[node]).collect()).collect())
    }

    fn check(&self, config: &ClusterConfig, members: &[Registration]) -> Result<(), InvalidReason> {
        let holds_data =
            |member: &MemberIndex| members.get(member.index()).is_some_and(|member| member.holds_data);
        let is_valid_row = |row: &Vec<MemberIndex>| {
            let distinct: BTreeSet<_> = row.iter().collect();
            row.len() <= config.replication_factor as usize
                && distinct.len() == row.len()
                && row.iter().all(holds_data)
        };
        let complete = self.0.len() == config.partition_count as usize;
        if complete && self.0.iter().all(is_valid_row) { Ok(()) } else { Err(InvalidReason::FirstTable) }
    }
}

impl ControlState {
    pub(super) fn form_cluster(
        &mut self,
        cluster: &Cluster,
        members: &[Registration],
        table: &FirstTable,
    ) -> CommandResult {
        match &self.topology.cluster {
            Some(formed) if formed.id == cluster.id => return Ok(Applied::Unchanged),
            Some(formed) => return Err(Rejected::AlreadyFormed { cluster: formed.id }),
            None => {}
        }
        check_founding(cluster, members)?;
        table.check(&cluster.config, members)?;
        self.topology.cluster = Some(Arc::new(cluster.clone()));
        for member in members {
            let node = node_of(member, Incarnation(1), Liveness::Alive);
            self.topology.nodes.insert(member.node.clone(), Arc::new(node));
        }
        for (number, row) in (0..).zip(&table.0) {
            let nodes = row.iter().map(|member| members[member.index()].node.clone()).collect();
            let record = Arc::new(self.first_record(PartitionId(number), nodes));
            self.topology.partitions.push(record);
        }
        Ok(Applied::Changed)
    }

    /// Returns the record of a partition without writes. All replicas are equally empty, so all are in sync.
    fn first_record(&mut self, id: PartitionId, nodes: Vec<NodeId>) -> Partition {
        let copies = nodes.len();
        let mut record = Partition {
            id,
            version: PartitionVersion(1),
            epoch: Epoch(u64::from(copies > 0)),
            origin: EpochOrigin::First,
            leader: nodes.first().cloned(),
            in_sync: nodes.iter().cloned().collect(),
            replicas: nodes
                .into_iter()
                .map(|node| ReplicaPlacement { node, uid: self.next_uid(), out_of_sync_count: 0 })
                .collect(),
            tainted: BTreeSet::new(),
            min_in_sync: self.min_in_sync_for(copies),
            stepped_down_leader: None,
            transfer_target: None,
            replica_move: None,
            unclean: None,
            intact: Vec::new(),
            loss: DataLoss::None,
            overrun: None,
            history: Vec::new(),
        };
        record.note_epoch();
        record
    }
}

fn check_founding(cluster: &Cluster, members: &[Registration]) -> Result<(), InvalidReason> {
    check_cluster(cluster)?;
    let names: BTreeSet<_> = members.iter().map(|member| &member.node).collect();
    let stores: BTreeSet<_> = members.iter().map(|member| member.store).collect();
    let distinct = names.len() == members.len() && stores.len() == members.len();
    if members.is_empty() || !distinct || members.len() > EXPECT_MAX as usize {
        return Err(InvalidReason::Members);
    }
    members.iter().try_for_each(Registration::check)
}

pub(super) fn check_cluster(cluster: &Cluster) -> Result<(), InvalidReason> {
    let ClusterConfig { partition_count, replication_factor, min_in_sync, .. } = &cluster.config;
    let copies = 1..=REPLICATION_FACTOR_MAX;
    let errors = [
        (!(1..=CLUSTER_NAME_BYTES_MAX).contains(&cluster.name.len()), InvalidReason::ClusterName),
        (!(1..=PARTITIONS_MAX).contains(partition_count), InvalidReason::PartitionCount),
        (min_in_sync.is_some_and(|count| !copies.contains(&count)), InvalidReason::MinInSync),
        (!copies.contains(replication_factor), InvalidReason::ReplicationFactor),
    ];
    errors.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, reason)| Err(reason))
}
