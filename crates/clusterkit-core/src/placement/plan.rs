//! Computes the next moves of replicas and leaderships, within a budget.

use alloc::vec::Vec;

use super::even::{ShiftScope, even_out};
use super::leaders::Leaders;
use super::nodes::{NodeIndex, Nodes};
use super::solve::solve;
use super::table::PlacementTable;
use super::{PartitionPlacement, PlacementNode, PlacementState};
use crate::id::{NodeId, PartitionId};

/// Returns the next moves that bring `rows` closer to the goals of the [placement](super).
///
/// Call this function again when the moves are complete, or when they are in progress and marked as `busy`.
/// It computes a table that meets all goals and returns the most urgent steps towards that table which
/// `budget` allows, at most one per partition. The plan is empty if and only if nothing can be improved.
///
/// If one node is added or removed, only the replicas of that node move, unless the table is so tight that
/// no other node can take them. A replica moves twice only if moves in progress prevent a shorter way. The
/// function has no side effects, so it can also be used for a dry run.
///
/// `replication_factor` is the number of replicas that each partition should have now. While there are
/// fewer nodes than replicas, the missing replicas are added when nodes join. If the last spare nodes
/// leave, pass the number of remaining nodes, so that the replicas on the leaving nodes may be dropped.
///
/// The cost is about that of placing the replicas that are out of place. If there are none, the cost is one
/// pass over the rows.
#[must_use]
pub fn repair(
    rows: &[PartitionPlacement],
    nodes: &[PlacementNode],
    replication_factor: u32,
    budget: Budget,
) -> Plan {
    let nodes = Nodes::new(nodes, rows);
    let mut table = PlacementTable::new(&nodes, rows, replication_factor);
    let mut leaders = Leaders::new(&nodes, rows, &table.rows);
    leaders.evacuate(budget.leader_moves_max as usize);
    solve(&mut table);
    let mut changes = changes(rows, &table, &leaders);
    changes.truncate(budget.moves_max as usize);
    changes.iter().for_each(|change| leaders.follow(change.row, change.source, change.target));
    // While replicas move, the leaders that can be evened out now differ from those in the final table, so chains
    // of changes wait until all replicas are in place.
    let is_busy = !changes.is_empty() || table.rows.iter().any(|row| row.frozen);
    even_out(&mut leaders, if is_busy { ShiftScope::Direct } else { ShiftScope::Chains });
    let id = |node: NodeIndex| nodes[node].id.clone();
    let moves = changes.into_iter().map(|change| PlannedMove {
        partition: partition_id(change.row),
        source: change.source.map(id),
        target: change.target.map(id),
        reason: change.reason,
    });
    let leader_move =
        |(row, from, to)| LeaderMove { partition: partition_id(row), from: id(from), to: id(to) };
    Plan {
        moves: moves.collect(),
        leader_moves: leaders.changes().take(budget.leader_moves_max as usize).map(leader_move).collect(),
    }
}

/// Maximum size of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Maximum number of replicas to add, move or drop.
    pub moves_max: u32,
    /// Maximum number of leaderships to hand over.
    pub leader_moves_max: u32,
}

/// Next steps, most urgent first. No partition occurs twice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Replicas to add, move or drop.
    pub moves: Vec<PlannedMove>,
    /// Leaderships to hand over.
    pub leader_moves: Vec<LeaderMove>,
}

/// Replica to add, move or drop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    /// Partition that the replica belongs to.
    pub partition: PartitionId,
    /// Node that loses its replica. `None` if a replica is only added. If this node leads the partition,
    /// hand leadership to the target, or to another replica first if there is no target.
    pub source: Option<NodeId>,
    /// Node that gets a replica. `None` if a replica is only dropped.
    pub target: Option<NodeId>,
    /// Reason for the move.
    pub reason: MoveReason,
}

/// Reason for moving a replica, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MoveReason {
    /// The partition accepts no writes until it gets another replica.
    Unblock,
    /// The partition has fewer replicas than it should.
    Fill,
    /// The source node is leaving.
    Replace,
    /// The partition has more replicas than it should.
    Shrink,
    /// The source node is above its share and the target node below its share, or the source shares a zone
    /// with another replica. Not urgent.
    Balance,
}

/// Leadership to hand over from one replica to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderMove {
    /// Partition whose leader changes.
    pub partition: PartitionId,
    /// Node that leads the partition now.
    pub from: NodeId,
    /// Replica that should become leader.
    pub to: NodeId,
}

/// First step of one row towards its target state in the solved table.
struct Change {
    row: usize,
    source: Option<NodeIndex>,
    target: Option<NodeIndex>,
    reason: MoveReason,
}

/// Returns the next step of every row that differs from the solved table, most urgent first: rows with the
/// fewest replicas, then moves of followers before moves of leaders.
fn changes(input: &[PartitionPlacement], table: &PlacementTable<'_>, leaders: &Leaders<'_>) -> Vec<Change> {
    let rows = (0..table.rows.len()).filter(|&row| !leaders.is_evacuated(row));
    let mut changes: Vec<_> = rows.filter_map(|row| change(table, row, input[row].blocked)).collect();
    changes.sort_by_key(|change| {
        let row = &table.rows[change.row];
        let copies = if change.source.is_none() { row.before.len() } else { 0 };
        let leads = change.source.is_some() && change.source == leaders.leader(change.row);
        (change.reason, copies, leads, change.row)
    });
    changes
}

/// Returns the next step of a row. A replica is added before another one is removed, and a replica is only
/// dropped if none is to be added.
fn change(table: &PlacementTable<'_>, row: usize, is_blocked: bool) -> Option<Change> {
    let record = &table.rows[row];
    let (coming, going) = (record.coming().count(), record.going().count());
    if coming == 0 && going == 0 {
        return None;
    }
    let stays = |node| table.state_of(node) != PlacementState::Leave;
    let by_urgency = |node: &NodeIndex| (stays(*node), record.leader_before == Some(*node));
    let source = if coming > going { None } else { record.going().min_by_key(by_urgency) };
    let target = record.coming().min_by_key(|&node| table.nodes.crowd(&record.before, node, source));
    let reason = match (source, target) {
        (None, _) if is_blocked => MoveReason::Unblock,
        (None, _) => MoveReason::Fill,
        (Some(_), None) => MoveReason::Shrink,
        (Some(source), _) if !stays(source) => MoveReason::Replace,
        _ => MoveReason::Balance,
    };
    Some(Change { row, source, target, reason })
}

fn partition_id(row: usize) -> PartitionId {
    PartitionId(u32::try_from(row).expect("a table has at most PARTITIONS_MAX rows"))
}
