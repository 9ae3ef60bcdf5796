//! Calculates the plan of a drain: runs the controller's decisions on a copy of the control state, as if
//! every replica caught up and every leader handed over immediately.

use clusterkit_api::cluster::{DrainPlan, PlannedMove};
use clusterkit_core::control::{
    Command, ControlState, Limits, LivenessChange, ReconcileInput, Rejected, reconcile,
};
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::topology::{Liveness, MembershipStage};

use super::limits::DRAIN_ROUNDS_MAX;

/// Calculates the plan for draining `node`. Changes nothing. Needs about as much CPU time as the real drain
/// costs the controller.
pub(super) fn drain_plan(state: &ControlState, node: &NodeId) -> Result<DrainPlan, Rejected> {
    let mut state = state.clone();
    state.apply(&Command::Drain { node: node.clone() })?;
    // The controller waits for the first heartbeat of a node that has just started.
    let joining = state.topology.nodes.values().filter(|node| node.liveness == Liveness::Joining);
    let alive = joining.map(|node| LivenessChange {
        node: node.id.clone(),
        incarnation: node.incarnation,
        liveness: Liveness::Alive,
    });
    state.apply(&Command::SetLiveness { changes: alive.collect() })?;
    let mut plan = DrainPlan { node: node.to_string(), ..DrainPlan::default() };
    for _ in 0..DRAIN_ROUNDS_MAX {
        let limits = Limits { moves_max: u32::MAX, transfers_max: u32::MAX };
        let commands = reconcile(&state, &ReconcileInput::all_done(&state), limits);
        if commands.is_empty() {
            break;
        }
        for command in &commands {
            let leads = |partition: PartitionId| {
                state.topology.partition(partition).is_some_and(|record| record.is_led_by(node))
            };
            let hands_over = matches!(command, Command::BeginTransfer { partition, .. } if leads(*partition));
            if state.apply(command).is_err() {
                continue;
            }
            match command {
                Command::BeginTransfer { partition, target, .. } if hands_over => {
                    plan.leads.push(planned(*partition, target));
                }
                Command::DropReplica { partition, node: holder, .. } if holder == node => {
                    plan.drops.push(partition.0);
                }
                Command::StartMove { partition, movement, .. } if movement.source.as_ref() == Some(node) => {
                    plan.moves.push(planned(*partition, &movement.target));
                }
                _ => {}
            }
        }
    }
    plan.leaves = state.topology.node(node).is_none_or(|node| node.stage == MembershipStage::Left);
    Ok(plan)
}

fn planned(partition: PartitionId, target: &NodeId) -> PlannedMove {
    PlannedMove { partition: partition.0, target: target.to_string() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clusterkit_core::control::Registration;
    use clusterkit_core::id::{BootId, ClusterId, StoreId};
    use clusterkit_core::topology::{Cluster, ClusterConfig};

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(&format!("n{number}")).expect("valid node id")
    }

    fn registration(number: u64) -> Registration {
        let addrs = [7_000, 8_000].map(|port| format!("127.0.0.1:{}", port + number));
        Registration::new(id(number), StoreId(number), BootId(number), addrs)
    }

    fn cluster(nodes: u64) -> ControlState {
        cluster_with(nodes, 8)
    }

    fn cluster_with(nodes: u64, partition_count: u32) -> ControlState {
        let config = ClusterConfig { partition_count, replication_factor: 3, ..ClusterConfig::default() };
        let cluster = Cluster { id: ClusterId(1), name: "test".to_owned(), config };
        let mut state = ControlState::default();
        let members = (1..=nodes).map(registration).collect();
        state.apply(&Command::form_cluster(cluster, members).expect("valid")).expect("formed");
        for command in reconcile(&state, &ReconcileInput::default(), Limits::default()) {
            state.apply(&command).expect("accepted");
        }
        state
    }

    #[test]
    fn all_replicas_of_a_drained_node_are_moved() {
        let state = cluster(4);
        let plan = drain_plan(&state, &id(1)).expect("a plan");
        let held = state.topology.partitions.iter().filter(|record| record.holds(&id(1)));
        let held: BTreeSet<_> = held.map(|record| record.id.0).collect();
        assert!(plan.leaves, "{plan:?}");
        assert_eq!(plan.moves.iter().map(|step| step.partition).collect::<BTreeSet<_>>(), held);
        assert!(plan.moves.iter().all(|step| step.target != "n1"));
    }

    #[test]
    fn the_plan_counts_on_nodes_that_have_just_restarted() {
        let mut state = cluster(4);
        for number in [2, 3] {
            let registration = Registration { boot: BootId(100), ..registration(number) };
            state.apply(&Command::RegisterNode { registration, replace: false }).expect("registered");
        }
        assert!(drain_plan(&state, &id(1)).expect("a plan").leaves);
    }

    #[test]
    fn replicas_are_dropped_if_no_other_node_is_free() {
        let plan = drain_plan(&cluster(3), &id(2)).expect("a plan");
        assert_eq!((plan.drops.len(), plan.leaves), (8, true), "{plan:?}");
    }

    #[test]
    fn the_plan_for_many_partitions_is_complete() {
        assert!(drain_plan(&cluster_with(4, 6_400), &id(1)).expect("a plan").leaves);
    }

    #[test]
    fn the_only_node_cannot_leave() {
        assert_eq!(drain_plan(&cluster(1), &id(1)), Err(Rejected::LastNode { node: id(1) }));
    }

    #[test]
    fn an_unknown_node_is_refused() {
        assert_eq!(drain_plan(&cluster(1), &id(9)), Err(Rejected::UnknownNode { node: id(9) }));
    }
}
