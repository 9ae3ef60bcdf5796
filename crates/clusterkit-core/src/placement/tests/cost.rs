//! Tests that evening out takes the best steps without a pass over all rows for each step.

use core::cell::Cell;

use super::super::even::{Graph, PlacementShift, Preference, ShiftScope, even_out};
use super::super::leaders::Leaders;
use super::super::nodes::{CountedNode, NodeIndex, Nodes};
use super::super::table::PlacementTable;
use super::world::{World, node};

/// Leaders that count how often a step is examined, and compare each shift with all alternatives.
struct Observed<'a> {
    leaders: Leaders<'a>,
    examined_count: Cell<u32>,
}

impl Graph for Observed<'_> {
    fn nodes(&self) -> &Nodes {
        self.leaders.nodes()
    }

    fn counted(&self, node: NodeIndex) -> CountedNode {
        self.leaders.counted(node)
    }

    fn rows_of(&self, node: NodeIndex) -> impl Iterator<Item = usize> {
        self.leaders.rows_of(node)
    }

    fn holders(&self, row: usize) -> &[NodeIndex] {
        self.leaders.holders(row)
    }

    fn allows(&self, step: PlacementShift) -> bool {
        self.examined_count.update(|count| count + 1);
        self.leaders.allows(step)
    }

    fn allows_zone(&self, step: PlacementShift) -> bool {
        self.leaders.allows_zone(step)
    }

    fn preference(&self, step: PlacementShift) -> Preference {
        self.leaders.preference(step)
    }

    fn shift(&mut self, step: PlacementShift) {
        let steps = self.rows_of(step.source).map(|row| PlacementShift { row, ..step });
        let best = steps.filter(|&step| self.leaders.allows(step)).max_by_key(|&step| self.preference(step));
        assert_eq!(best.map(|best| best.row), Some(step.row));
        self.leaders.shift(step);
    }
}

/// Evens out uneven leaders, next to a node that can't lead. Returns the number of examined steps.
fn examined_count(partition_count: u32) -> u32 {
    let mut world = World::balanced(5, partition_count, 3);
    world.nodes.push(node("empty"));
    world.rows.iter_mut().for_each(|row| row.leader = row.replicas.iter().min().cloned());
    let nodes = Nodes::new(&world.nodes, &world.rows);
    let table = PlacementTable::new(&nodes, &world.rows, world.factor);
    let leaders = Leaders::new(&nodes, &world.rows, &table.rows);
    let mut observed = Observed { leaders, examined_count: Cell::new(0) };
    even_out(&mut observed, ShiftScope::Direct);
    observed.examined_count.get()
}

#[test]
fn evening_out_does_not_take_quadratic_time() {
    let (small, large) = (examined_count(512), examined_count(2_048));
    assert!(large < 6 * small, "{small} and {large} examined steps");
}
