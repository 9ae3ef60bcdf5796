//! Applies each command to the state. Each method either changes the state or rejects the command without a
//! change, except where its [`Rejected`] variant says otherwise.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::command::{
    Applied, CommandResult, InSyncProposal, InvalidReason, LivenessChange, Registration, Rejected,
};
use super::form::check_cluster;
use super::loss::intact_copy;
use super::state::ControlState;
use crate::id::{Epoch, Incarnation, NodeId, PartitionId, StoreId};
use crate::limits::NODES_MAX;
use crate::topology::{
    ClusterConfig, DataLoss, EpochOrigin, LateHook, Liveness, MembershipStage, Node, Partition, ReplicaMove,
    ReplicaPlacement,
};

// Registration.
impl ControlState {
    pub(super) fn register_node(&mut self, registration: &Registration, replace: bool) -> CommandResult {
        if self.topology.cluster.is_none() {
            return Err(Rejected::NotFormed);
        }
        registration.check()?;
        let Some(known) = self.topology.nodes.get(&registration.node).cloned() else {
            if self.topology.nodes.len() >= NODES_MAX {
                return Err(InvalidReason::TooManyNodes.into());
            }
            return Ok(self.insert_node(registration, self.incarnation_removed.next()));
        };
        let same_store = known.store == registration.store;
        // This also applies to a node that has left since: it may have sent the registration to several
        // nodes, and a late copy must not bring it back.
        if same_store && known.boot == registration.boot {
            return Ok(Applied::Registered { incarnation: known.incarnation });
        }
        // A drained node stays out of the cluster, even if a supervisor restarts it. A node with an empty
        // disk counts as a new machine.
        if same_store && known.stage == MembershipStage::Left {
            return Err(Rejected::HasLeft { node: known.id.clone() });
        }
        let taken = !known.liveness.is_down() && known.stage != MembershipStage::Left;
        if !same_store && taken && !replace {
            let node_addr = known.node_addr.clone();
            return Err(Rejected::NodeIdInUse { node: known.id.clone(), node_addr });
        }
        // Rule R2: a leader never continues its epoch after a restart.
        self.change_partitions(self.partitions_of(&known.id), |_, record| end_leadership(record, &known.id));
        self.change_partitions(self.partitions_of(&known.id), |_, record| lapse_outside(record, &known.id));
        if !same_store {
            self.exchange_disk(&known.id, known.store, registration.store);
        }
        self.readmit_intact(&known.id, registration.store);
        if registration.damaged {
            self.distrust_replicas(&known.id);
        }
        self.renew_damaged(&known.id, &registration.replicas_damaged);
        Ok(self.insert_node(registration, known.incarnation.next()))
    }

    fn insert_node(&mut self, registration: &Registration, incarnation: Incarnation) -> Applied {
        let mut node = node_of(registration, incarnation, Liveness::Joining);
        let known = self.topology.node(&registration.node);
        // A drain continues after a restart of the node.
        if known.is_some_and(|known| known.stage == MembershipStage::Leaving) {
            node.stage = MembershipStage::Leaving;
        }
        self.topology.nodes.insert(registration.node.clone(), Arc::new(node));
        Applied::Registered { incarnation }
    }
}

// Liveness and elections.
impl ControlState {
    pub(super) fn set_liveness(&mut self, changes: &[LivenessChange]) -> CommandResult {
        let mut has_changed = false;
        for change in changes {
            has_changed |= self.set_liveness_of(change);
        }
        Ok(if has_changed { Applied::Changed } else { Applied::Unchanged })
    }

    fn set_liveness_of(&mut self, change: &LivenessChange) -> bool {
        let Ok(node) = self.node_mut(&change.node) else { return false };
        if node.incarnation != change.incarnation || node.liveness == change.liveness {
            return false;
        }
        node.liveness = change.liveness;
        let (store, is_up) = (node.store, node.is_live());
        if change.liveness.is_down() {
            self.fence(&change.node, store);
        } else if is_up {
            self.readmit_intact(&change.node, store);
        }
        true
    }

    /// Rule F1: a node that is down leads no partition, and leaves each in-sync set that can do without it.
    fn fence(&mut self, node: &NodeId, store: StoreId) {
        self.change_partitions(self.partitions_of(node), |_, record| {
            let changed = end_leadership(record, node);
            if lapse_outside(record, node) {
                return true;
            }
            let copy = intact_copy(record, node, store);
            let has_left = can_lose_member(record, node) && shrink(record, node);
            record.intact.extend(copy.filter(|_| has_left));
            changed | has_left
        });
    }

    pub(super) fn elect(&self, record: &mut Partition, leader: &NodeId, by_position: bool) -> CommandResult {
        ensure(record, record.leader.is_none())?;
        self.ensure_can_lead(record, leader)?;
        let origin = if by_position { EpochOrigin::Position } else { EpochOrigin::Membership };
        install_leader(record, leader, origin);
        Ok(Applied::Changed)
    }
}

// In-sync sets, and leaders that hand over or resign.
impl ControlState {
    /// Rule S5: changes the in-sync set if the proposal matches the current record.
    pub(super) fn set_in_sync(&self, record: &mut Partition, proposal: &InSyncProposal) -> CommandResult {
        if let Err(refusal) = self.check_in_sync(record, proposal) {
            // Rule S4: a rejected proposal gets a new version of the record. Otherwise a delayed copy of the
            // proposal could succeed later, when the state allows it again.
            record.version = record.version.next();
            return Err(refusal);
        }
        let before = core::mem::replace(&mut record.in_sync, proposal.in_sync.clone());
        before.difference(&proposal.in_sync).for_each(|node| lapse(record, node));
        record.tainted.retain(|node| proposal.in_sync.contains(node) && !proposal.added.contains_key(node));
        record.min_in_sync = self.raised_minimum(record).unwrap_or(record.min_in_sync);
        Ok(Applied::Changed)
    }

    pub(super) fn raise_min_in_sync(&self, record: &mut Partition) -> CommandResult {
        record.min_in_sync =
            self.raised_minimum(record).ok_or(Rejected::OtherState { partition: record.id })?;
        Ok(Applied::Changed)
    }

    pub(super) fn raise_min_in_sync_partly(&self, record: &mut Partition) -> CommandResult {
        let is_configured =
            self.topology.cluster.as_ref().is_some_and(|cluster| cluster.config.min_in_sync.is_some());
        let members = u32::try_from(record.in_sync.len()).unwrap_or(u32::MAX);
        ensure(record, is_configured && record.replica_move.is_none())?;
        ensure(
            record,
            record.min_in_sync < members && members < self.min_in_sync_for(record.replicas.len()),
        )?;
        record.min_in_sync = members;
        Ok(Applied::Changed)
    }

    /// Returns the minimum that the configuration asks for, if it is higher and the in-sync set has enough members.
    fn raised_minimum(&self, record: &Partition) -> Option<u32> {
        // The source of a move is a surplus replica. If the minimum counted it, the source could never be
        // removed.
        let sources = record.replica_move.iter().filter(|movement| movement.source.is_some()).count();
        let wanted = self.min_in_sync_for(record.replicas.len() - sources);
        (record.min_in_sync < wanted && wanted as usize <= record.in_sync.len()).then_some(wanted)
    }

    fn check_in_sync(&self, record: &Partition, proposal: &InSyncProposal) -> Result<(), Rejected> {
        let partition = proposal.partition;
        let check = |holds| if holds { Ok(()) } else { Err(Rejected::ProposalRefused { partition }) };
        check(record.is_led_by(&proposal.leader) && record.epoch == proposal.epoch)?;
        self.check_incarnation(&proposal.leader, proposal.leader_incarnation)?;
        check(proposal.in_sync.contains(&proposal.leader))?;
        check(proposal.in_sync.iter().all(|node| record.holds(node)))?;
        if proposal.in_sync.len() < record.min_in_sync as usize {
            return Err(Rejected::BelowMinInSync { partition, min_in_sync: record.min_in_sync });
        }
        let mut newcomers = proposal.in_sync.difference(&record.in_sync);
        check(newcomers.all(|node| proposal.added.contains_key(node)))?;
        for (node, incarnation) in &proposal.added {
            self.check_incarnation(node, *incarnation)?;
            check(proposal.in_sync.contains(node) && self.topology.is_live(node))?;
        }
        Ok(())
    }

    pub(super) fn check_incarnation(&self, node: &NodeId, incarnation: Incarnation) -> Result<(), Rejected> {
        match self.topology.node(node) {
            None => Err(Rejected::UnknownNode { node: node.clone() }),
            Some(record) if record.incarnation != incarnation => {
                Err(Rejected::StaleIncarnation { node: node.clone(), current: record.incarnation })
            }
            Some(_) => Ok(()),
        }
    }

    pub(super) fn begin_transfer(&self, record: &mut Partition, target: &NodeId) -> CommandResult {
        let leads_already = record.is_led_by(target);
        ensure(record, record.leader.is_some() && !leads_already && record.transfer_target.is_none())?;
        self.ensure_can_lead(record, target)?;
        record.transfer_target = Some(target.clone());
        Ok(Applied::Changed)
    }

    /// Rule M4: the target becomes the leader in the same step in which the old leader's epoch ends.
    pub(super) fn handoff(&self, record: &mut Partition, epoch: Epoch, from: &NodeId) -> CommandResult {
        ensure(record, record.is_led_by(from) && record.epoch == epoch)?;
        let target = record.transfer_target.take().ok_or(other_state(record))?;
        if let Err(refusal) = self.ensure_can_lead(record, &target) {
            // The old leader has stopped and waits for a newer version of the record.
            record.version = record.version.next();
            return Err(refusal);
        }
        record.end_epoch(None);
        install_leader(record, &target, EpochOrigin::Handover);
        Ok(Applied::Changed)
    }

    pub(super) fn lower_min_in_sync(&self, record: &mut Partition) -> CommandResult {
        let is_configured =
            self.topology.cluster.as_ref().is_none_or(|cluster| cluster.config.min_in_sync.is_some());
        let (living, dead): (BTreeSet<_>, BTreeSet<_>) =
            record.in_sync.iter().cloned().partition(|node| self.topology.is_live(node));
        ensure(record, !is_configured && record.leader.is_some() && !dead.is_empty())?;
        record.min_in_sync = record.min_in_sync.min(u32::try_from(living.len()).unwrap_or(u32::MAX));
        record.tainted.retain(|node| living.contains(node));
        record.in_sync = living;
        dead.iter().for_each(|node| lapse(record, node));
        Ok(Applied::Changed)
    }

    /// Rule F6b: the leader has stopped by itself.
    pub(super) fn resign(&self, record: &mut Partition, epoch: Epoch, node: &NodeId) -> CommandResult {
        ensure(record, record.is_led_by(node) && record.epoch == epoch)?;
        if !self.has_other_candidate(record, node) {
            // The old leader has stopped and waits for a newer version of the record.
            record.version = record.version.next();
            return Err(Rejected::NoSuccessor { partition: record.id });
        }
        record.end_epoch(Some(node.clone()));
        Ok(Applied::Changed)
    }
}

/// Rule F6: the controller takes leadership from a leader that makes no progress.
pub(super) fn revoke(record: &mut Partition, epoch: Epoch) -> CommandResult {
    ensure(record, record.leader.is_some() && record.epoch == epoch)?;
    record.end_epoch(None);
    Ok(Applied::Changed)
}

pub(super) fn cancel_transfer(record: &mut Partition) -> CommandResult {
    record.transfer_target.take().ok_or(other_state(record))?;
    Ok(Applied::Changed)
}

pub(super) fn record_late_hook(record: &mut Partition, late: &Option<LateHook>) -> CommandResult {
    if record.overrun == *late {
        return Ok(Applied::Unchanged);
    }
    record.overrun.clone_from(late);
    Ok(Applied::Changed)
}

// Moves.
impl ControlState {
    pub(super) fn start_move(&mut self, record: &mut Partition, movement: &ReplicaMove) -> CommandResult {
        let ReplicaMove { source, target } = movement;
        let source_holds = source.as_ref().is_none_or(|source| record.holds(source));
        ensure(record, record.replica_move.is_none() && !record.holds(target) && source_holds)?;
        let node = self.topology.node(target).ok_or(Rejected::UnknownNode { node: target.clone() })?;
        ensure(record, node.is_placement_target())?;
        // The first replica of a partition has nothing to copy, so it is in sync at once.
        if record.replicas.is_empty() {
            record.in_sync.insert(target.clone());
        } else {
            record.replica_move = Some(movement.clone());
        }
        let uid = self.next_uid();
        record.replicas.push(ReplicaPlacement { node: target.clone(), uid, out_of_sync_count: 0 });
        Ok(Applied::Changed)
    }

    /// Rule M5: the source is removed only if enough in-sync replicas remain, and never while it leads.
    pub(super) fn finish_move(&self, record: &mut Partition) -> CommandResult {
        let movement = record.replica_move.take().ok_or(other_state(record))?;
        ensure(record, record.in_sync.contains(&movement.target))?;
        if let Some(source) = movement.source.filter(|source| record.holds(source)) {
            self.check_droppable(record, &source)?;
            self.take_replica(record, &source);
        }
        Ok(Applied::Changed)
    }

    pub(super) fn abort_move(&self, record: &mut Partition) -> CommandResult {
        let target = record.replica_move.take().ok_or(other_state(record))?.target;
        // The target may have left the in-sync set while it had every acknowledged write.
        let is_needed =
            record.in_sync.contains(&target) || record.intact.iter().any(|copy| copy.node == target);
        if record.holds(&target) && !is_needed {
            self.take_replica(record, &target);
        }
        record.transfer_target = None;
        Ok(Applied::Changed)
    }

    pub(super) fn drop_replica(&self, record: &mut Partition, node: &NodeId) -> CommandResult {
        ensure(record, record.replica_move.is_none() && record.holds(node))?;
        self.check_droppable(record, node)?;
        self.take_replica(record, node);
        Ok(Applied::Changed)
    }

    fn check_droppable(&self, record: &Partition, node: &NodeId) -> Result<(), Rejected> {
        ensure(record, !record.is_led_by(node) && record.transfer_target.as_ref() != Some(node))?;
        let left =
            record.in_sync.iter().filter(|member| *member != node && record.is_electable(member)).count();
        let needed = self.copies_kept_min(record);
        if left < needed as usize || !self.has_other_candidate(record, node) {
            return Err(Rejected::BelowMinInSync { partition: record.id, min_in_sync: needed });
        }
        Ok(())
    }

    /// Returns how many in-sync replicas must remain after a planned removal. That is more than a crash may
    /// leave: at least a majority of the remaining replicas, or of the replication factor if that is lower.
    pub(super) fn copies_kept_min(&self, record: &Partition) -> u32 {
        let left = u32::try_from(record.replicas.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let majority = self.topology.replication_factor_effective().min(left) / 2 + 1;
        record.min_in_sync.min(self.min_in_sync_wanted()).max(majority)
    }

    /// Removes the replica on `node`. The minimum of in-sync replicas is lowered only if the configuration
    /// asks for less, never because fewer replicas exist.
    fn take_replica(&self, record: &mut Partition, node: &NodeId) {
        record.replicas.retain(|replica| replica.node != *node);
        record.in_sync.remove(node);
        record.tainted.remove(node);
        record.intact.retain(|copy| copy.node != *node);
        record.min_in_sync = record.min_in_sync.min(self.min_in_sync_wanted());
    }
}

// Drains, removals and configuration.
impl ControlState {
    pub(super) fn drain(&mut self, node: &NodeId) -> CommandResult {
        let mut others = self.topology.nodes.values().filter(|other| other.id != *node);
        let is_last = !others.any(|other| other.is_placement_target());
        let record = self.node_mut(node)?;
        if is_last && record.is_placement_target() {
            return Err(Rejected::LastNode { node: node.clone() });
        }
        if record.stage != MembershipStage::Member {
            return Ok(Applied::Unchanged);
        }
        record.stage = MembershipStage::Leaving;
        Ok(Applied::Changed)
    }

    pub(super) fn cancel_drain(&mut self, node: &NodeId) -> CommandResult {
        let record = self.node_mut(node)?;
        let before = core::mem::replace(&mut record.stage, MembershipStage::Member);
        if before == MembershipStage::Left {
            // The node may still be running. Unless it has begun to end, its next heartbeat makes it alive again;
            // after `Stopped`, heartbeats would be ignored.
            record.liveness = Liveness::Dead;
        }
        Ok(if before == MembershipStage::Member { Applied::Unchanged } else { Applied::Changed })
    }

    pub(super) fn leave(&mut self, node: &NodeId) -> CommandResult {
        let replicas = self.partitions_of(node).len();
        let record = self.node_mut(node)?;
        match record.stage {
            MembershipStage::Left => return Ok(Applied::Unchanged),
            MembershipStage::Member => return Err(Rejected::Invalid { reason: InvalidReason::Stage }),
            MembershipStage::Leaving => {}
        }
        if replicas > 0 {
            let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
            return Err(Rejected::HoldsReplicas { node: node.clone(), replicas });
        }
        record.stage = MembershipStage::Left;
        Ok(Applied::Changed)
    }

    pub(super) fn remove_node(&mut self, node: &NodeId, force: bool) -> CommandResult {
        let incarnation = self.node_mut(node)?.incarnation;
        let held = self.partitions_of(node);
        if !held.is_empty() && !force {
            let replicas = u32::try_from(held.len()).unwrap_or(u32::MAX);
            return Err(Rejected::HoldsReplicas { node: node.clone(), replicas });
        }
        // Each partition must keep a live replica with every acknowledged write.
        let is_lost = |partition: &PartitionId| {
            !self.has_other_candidate(&self.topology.partitions[partition.index()], node)
        };
        let partitions: Vec<_> = held.iter().copied().filter(is_lost).collect();
        if !partitions.is_empty() {
            return Err(Rejected::WouldLoseData { partitions });
        }
        self.topology.nodes.remove(node);
        self.incarnation_removed = self.incarnation_removed.max(incarnation);
        self.change_partitions(held, |state, record| {
            state.take_replica(record, node);
            // A forced removal may leave fewer in-sync replicas than a majority. The remaining ones have every
            // acknowledged write, so the minimum is lowered to their number.
            let in_sync = u32::try_from(record.in_sync.len()).unwrap_or(u32::MAX);
            record.min_in_sync = record.min_in_sync.min(in_sync).max(1);
            end_leadership(record, node);
            record
                .replica_move
                .take_if(|movement| movement.target == *node || movement.source.as_ref() == Some(node));
            true
        });
        Ok(Applied::Changed)
    }

    pub(super) fn set_min_in_sync(&mut self, min_in_sync: Option<u32>) -> CommandResult {
        let outcome = self.change_config(|config| config.min_in_sync = min_in_sync)?;
        if outcome == Applied::Changed {
            let partitions = (0..).map(PartitionId).take(self.topology.partitions.len());
            self.change_partitions(partitions, |state, record| {
                let wanted = state.min_in_sync_for(record.replicas.len());
                // If too few replicas are in sync, the minimum is raised later, when replicas join the set.
                let is_possible = (1..=record.in_sync.len()).contains(&(wanted as usize));
                is_possible && core::mem::replace(&mut record.min_in_sync, wanted) != wanted
            });
        }
        Ok(outcome)
    }

    pub(super) fn change_config(&mut self, change: impl FnOnce(&mut ClusterConfig)) -> CommandResult {
        let before = self.topology.cluster.as_ref().ok_or(Rejected::NotFormed)?;
        let mut cluster = before.as_ref().clone();
        change(&mut cluster.config);
        check_cluster(&cluster)?;
        if cluster == **before {
            return Ok(Applied::Unchanged);
        }
        self.topology.cluster = Some(Arc::new(cluster));
        Ok(Applied::Changed)
    }
}

// Shared helpers.
impl ControlState {
    fn ensure_can_lead(&self, record: &Partition, node: &NodeId) -> Result<(), Rejected> {
        if record.can_lead(&self.topology, node) {
            return Ok(());
        }
        Err(Rejected::NotElectable { partition: record.id, node: node.clone() })
    }

    /// Returns true if another replica than that on `node` can lead.
    fn has_other_candidate(&self, record: &Partition, node: &NodeId) -> bool {
        record.in_sync.iter().any(|member| member != node && record.can_lead(&self.topology, member))
    }

    /// Returns the partitions of which `node` holds a replica.
    pub(super) fn partitions_of(&self, node: &NodeId) -> Vec<PartitionId> {
        let held = self.topology.partitions.iter().filter(|record| record.holds(node));
        held.map(|record| record.id).collect()
    }

    /// Calls `change` for each of `partitions`. The version of a record grows if `change` returns true.
    pub(super) fn change_partitions(
        &mut self,
        partitions: impl IntoIterator<Item = PartitionId>,
        mut change: impl FnMut(&mut Self, &mut Partition) -> bool,
    ) {
        for partition in partitions {
            let mut record = self.topology.partitions[partition.index()].as_ref().clone();
            if change(self, &mut record) {
                record.version = record.version.next();
                self.topology.partitions[partition.index()] = Arc::new(record);
            }
        }
    }
}

pub(super) fn other_state(record: &Partition) -> Rejected {
    Rejected::OtherState { partition: record.id }
}

/// Rejects a command unless it applies to the current state of the partition.
pub(super) fn ensure(record: &Partition, applies: bool) -> Result<(), Rejected> {
    if applies { Ok(()) } else { Err(other_state(record)) }
}

/// Ends the leadership of `node`, and the handover to it. Returns true if there was one of them.
pub(super) fn end_leadership(record: &mut Partition, node: &NodeId) -> bool {
    let leads = record.is_led_by(node);
    if leads {
        record.end_epoch(None);
    }
    record.transfer_target.take_if(|target| target == node).is_some() || leads
}

/// Returns true if the in-sync set can lose `node`: another member can be elected, or `node` can't be elected
/// itself. The last member that certainly has every acknowledged write stays in the set, even if it is dead.
/// Otherwise a replica that may have lost acknowledged writes would lead the partition.
fn can_lose_member(record: &Partition, node: &NodeId) -> bool {
    let others = record.in_sync.iter().filter(|member| *member != node);
    !record.is_electable(node) || others.into_iter().any(|member| record.is_electable(member))
}

/// Removes `node` from the in-sync set if enough members remain. Returns true if it was removed.
fn shrink(record: &mut Partition, node: &NodeId) -> bool {
    let spare = record.in_sync.len() > record.min_in_sync as usize;
    let removed = spare && record.in_sync.remove(node);
    if removed {
        record.tainted.remove(node);
        lapse(record, node);
    }
    removed
}

/// Marks the progress of `node` as void if it is not in the in-sync set, and returns whether it was outside
/// the set. After a crash or restart the replica may miss writes, even if it has reported that it caught up,
/// because the leader doesn't wait for it.
fn lapse_outside(record: &mut Partition, node: &NodeId) -> bool {
    let outside = !record.in_sync.contains(node);
    if outside {
        lapse(record, node);
    }
    outside
}

/// Makes earlier reports that `node` caught up void, because its replica may miss writes from now on.
pub(super) fn lapse(record: &mut Partition, node: &NodeId) {
    if let Some(replica) = record.replicas.iter_mut().find(|replica| replica.node == *node) {
        replica.out_of_sync_count += 1;
    }
}

/// Removes `node` from the in-sync set, or taints it if the set needs it to keep its minimum.
pub(super) fn remove_or_taint(record: &mut Partition, node: &NodeId) {
    if record.in_sync.contains(node) && !shrink(record, node) {
        record.tainted.insert(node.clone());
    }
}

pub(super) fn install_leader(record: &mut Partition, leader: &NodeId, origin: EpochOrigin) {
    // The first epoch of a partition starts without data.
    record.origin = if record.epoch == Epoch(0) { EpochOrigin::First } else { origin };
    record.leader = Some(leader.clone());
    record.epoch = record.epoch.next();
    record.note_epoch();
    record.transfer_target = None;
    // Replicas outside the in-sync set miss all writes from now on.
    record.intact.clear();
    // An operator's consent to data loss applies only until a leader is elected. No data was lost, unless an
    // earlier election was unclean.
    if record.loss == DataLoss::Accepted {
        record.loss = if record.unclean.is_some() { DataLoss::Suffered } else { DataLoss::None };
    }
}

pub(super) fn node_of(registration: &Registration, incarnation: Incarnation, liveness: Liveness) -> Node {
    Node {
        id: registration.node.clone(),
        store: registration.store,
        boot: registration.boot,
        incarnation,
        node_addr: registration.node_addr.clone(),
        public_addr: registration.public_addr.clone(),
        zone: registration.zone.clone(),
        weight: registration.weight,
        role: registration.role,
        holds_data: registration.holds_data,
        reports_position: registration.reports_position,
        liveness,
        stage: MembershipStage::Member,
        software: registration.software.clone(),
        metadata: registration.metadata.clone(),
    }
}
