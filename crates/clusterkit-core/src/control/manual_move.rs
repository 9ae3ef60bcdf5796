//! Moves that were requested explicitly, not planned by the controller.

use alloc::vec;
use alloc::vec::Vec;

use super::command::{Command, Rejected};
use crate::id::{NodeId, PartitionId};
use crate::topology::{Node, Partition, ReplicaMove, Topology};

/// Returns the commands that make `node` the leader of a partition. If `node` has no replica yet, the replica
/// moves first.
///
/// The balance between nodes stays the same, so the controller doesn't move the partition back: in exchange,
/// `node` gives up the leadership of another partition, or a replica, except of partitions in `kept`. Returns
/// no commands if `node` already leads the partition.
///
/// The exchange never puts more replicas into one zone. The requested move may; the controller then spreads the
/// replicas again, which can undo the move.
///
/// # Errors
///
/// The node or the partition is unknown, the partition has no leader or is already moving, or `node` can't
/// lead it or take a replica.
pub fn manual_move(
    topology: &Topology,
    partition: PartitionId,
    node: &NodeId,
    kept: &[PartitionId],
) -> Result<Vec<Command>, Rejected> {
    let record = topology.partition(partition).ok_or(Rejected::UnknownPartition { partition })?;
    if topology.node(node).is_none() {
        return Err(Rejected::UnknownNode { node: node.clone() });
    }
    let Some(leader) = record.leader.as_ref().filter(|_| is_stable(record)) else {
        return Err(Rejected::OtherState { partition });
    };
    if leader == node {
        return Ok(Vec::new());
    }
    if !can_receive(topology, record, node) {
        return Err(Rejected::NotElectable { partition, node: node.clone() });
    }
    let can_move = |other: &Partition, from, to| {
        is_stable(other) && can_receive(topology, other, to) && keeps_zones(topology, other, from, to)
    };
    let mut commands = vec![move_leadership(record, leader, node)];
    let can_go = |other: &&Partition| other.id != record.id && !kept.contains(&other.id);
    let others = || topology.partitions.iter().map(AsRef::as_ref).filter(can_go);
    let led = || others().filter(|other| other.is_led_by(node) && can_move(other, node, leader));
    let is_alike = |other: &&Partition| other.holds(leader) == record.holds(node);
    let Some(other) = led().find(is_alike).or_else(|| led().next()) else { return Ok(commands) };
    commands.push(move_leadership(other, node, leader));
    if !is_alike(&other) {
        // Only one of the two leaderships moves together with a replica, so another replica moves too: the node
        // that would have one replica more gives away a replica that doesn't lead.
        let (rich, poor) = if record.holds(node) { (leader, node) } else { (node, leader) };
        let is_spare = |spare: &&Partition| {
            let goes = spare.holds(rich) && !spare.is_led_by(rich) && !spare.holds(poor);
            goes && can_move(spare, rich, poor)
        };
        commands.extend(others().find(is_spare).map(|spare| copy(spare, rich, poor)));
    }
    Ok(commands)
}

fn is_stable(record: &Partition) -> bool {
    record.replica_move.is_none() && record.transfer_target.is_none()
}

/// Returns true if `node` can lead the partition, after it got a replica if it has none.
fn can_receive(topology: &Topology, record: &Partition, node: &NodeId) -> bool {
    let can = if record.holds(node) {
        record.is_electable(node)
    } else {
        topology.node(node).is_some_and(Node::is_placement_target)
    };
    can && topology.is_live(node)
}

/// Returns true if `to` has a replica, or if the replica of `from` would share its zone with no more replicas at `to`.
fn keeps_zones(topology: &Topology, record: &Partition, from: &NodeId, to: &NodeId) -> bool {
    let zone = |node| topology.node(node).and_then(|node| node.zone.as_ref());
    let neighbour_count = |node| {
        record
            .holders()
            .filter(|other| *other != from && zone(node).is_some() && zone(other) == zone(node))
            .count()
    };
    record.holds(to) || neighbour_count(to) <= neighbour_count(from)
}

/// Returns the command that moves the leadership, together with a replica if `to` has none.
fn move_leadership(record: &Partition, from: &NodeId, to: &NodeId) -> Command {
    if !record.holds(to) {
        return copy(record, from, to);
    }
    Command::BeginTransfer { partition: record.id, version: record.version, target: to.clone() }
}

fn copy(record: &Partition, from: &NodeId, to: &NodeId) -> Command {
    let movement = ReplicaMove { source: Some(from.clone()), target: to.clone() };
    Command::StartMove { partition: record.id, version: record.version, movement }
}
