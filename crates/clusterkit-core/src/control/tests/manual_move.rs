//! Explicitly requested moves: they are permanent and keep the balance between nodes.

use core::assert_matches;

use core::time::Duration;

use super::hooks::actions;
use super::*;
use crate::time::Instant;

fn shares(world: &World, nodes: u64) -> Vec<(usize, usize)> {
    (1..=nodes).map(|number| (world.replicas_of(number), world.led_by(number))).collect()
}

/// Makes each node in turn the leader of each partition.
fn go_round(nodes: u64, replication_factor: u32) {
    let mut world = World::formed(nodes, 12, replication_factor);
    world.settle();
    let before = shares(&world, nodes);
    for partition in (0..12).map(PartitionId) {
        for number in 1..=nodes {
            for command in manual_move(&world.state.topology, partition, &node(number), &[]).unwrap() {
                world.apply(&command).unwrap();
            }
            world.settle();
            assert_eq!(world.record(partition.0).leader, Some(node(number)), "{partition}");
            assert_eq!(shares(&world, nodes), before);
        }
    }
}

#[test]
fn a_node_with_a_replica_takes_the_leadership_and_gives_up_another() {
    go_round(3, 3);
}

#[test]
fn a_node_without_a_replica_takes_one_and_gives_up_another() {
    go_round(5, 2);
}

#[test]
fn an_exchange_keeps_the_replicas_of_other_partitions_in_different_zones() {
    let zoned =
        |number| Registration { zone: Some(format!("z{}", number % 3)), ..registration(number, number) };
    let formed = Command::form_cluster(cluster(12, 2), (1..=6).map(zoned).collect()).unwrap();
    for partition in (0..12).map(PartitionId) {
        for number in 1..=6 {
            let mut world = World { state: ControlState::default(), gone: BTreeSet::new(), settled: false };
            world.apply(&formed).unwrap();
            for command in manual_move(&world.state.topology, partition, &node(number), &[]).unwrap() {
                world.apply(&command).unwrap();
            }
            world.settle();
            let zone = |node: &NodeId| world.state.topology.node(node).unwrap().zone.clone();
            let is_crowded =
                |record: &Partition| record.holders().map(zone).collect::<BTreeSet<_>>().len() < 2;
            assert_eq!(
                world.count(|record| record.id != partition && is_crowded(record)),
                0,
                "{partition} to {number}"
            );
        }
    }
}

#[test]
fn impossible_moves_are_rejected() {
    let mut world = World::formed(4, 4, 2);
    world.settle();
    let ask = |world: &World, partition, name: &str| {
        manual_move(&world.state.topology, PartitionId(partition), &id(name), &[])
            .map(|commands| commands.len())
    };
    assert_eq!(ask(&world, 9, "n1"), Err(Rejected::UnknownPartition { partition: PartitionId(9) }));
    assert_eq!(ask(&world, 0, "n9"), Err(Rejected::UnknownNode { node: id("n9") }));
    let leader = world.record(0).leader.clone().unwrap();
    assert_eq!(ask(&world, 0, leader.as_str()), Ok(0));
    let other = (1..=4).find(|number| !world.record(0).holds(&node(*number))).unwrap();
    world.report(other, Liveness::Dead);
    let refused = Rejected::NotElectable { partition: PartitionId(0), node: node(other) };
    assert_eq!(ask(&world, 0, node(other).as_str()), Err(refused));
}

#[test]
fn balancing_waits_for_the_exchange_of_a_manual_move() {
    let mut world = World::formed(2, 4, 1);
    let rebalance_delay = Duration::from_millis(10);
    let config = ControllerConfig { rebalance_delay, ..ControllerConfig::default() };
    let mut controller = world.controller(config, Instant::ORIGIN);
    let target = (1..=2).map(node).find(|node| !world.record(0).holds(node)).unwrap();
    let commands = manual_move(&world.state.topology, PartitionId(0), &target, &[]).unwrap();
    let now = Instant::ORIGIN + rebalance_delay;
    controller.handle_timeout(now);
    controller.delay_balancing(now);
    world.apply(&commands[0]).unwrap();
    controller.handle_state(now, world.state.clone());
    assert_eq!(actions(&mut controller), []);
    controller.handle_timeout(now + rebalance_delay);
    assert_matches!(actions(&mut controller)[..], [Action::Propose { .. }], "the exchange never came");
}

#[test]
fn a_node_without_data_does_not_delay_balancing() {
    let mut world = World::formed(2, 6, 1);
    world.join(3);
    let rebalance_delay = Duration::from_millis(10);
    let config = ControllerConfig { rebalance_delay, ..ControllerConfig::default() };
    let mut controller = world.controller(config, Instant::ORIGIN);
    let registration = Registration { holds_data: false, ..registration(4, 4) };
    world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    controller.handle_state(Instant::ORIGIN + rebalance_delay / 2, world.state.clone());
    assert_eq!(actions(&mut controller), []);
    controller.handle_timeout(Instant::ORIGIN + rebalance_delay);
    assert_matches!(actions(&mut controller)[..], [Action::Propose { .. }]);
}

#[test]
fn kept_partitions_are_not_given_in_exchange() {
    let mut world = World::formed(3, 6, 3);
    world.settle();
    let together = [0, 1].map(PartitionId);
    for partition in together {
        for command in manual_move(&world.state.topology, partition, &node(3), &together).unwrap() {
            world.apply(&command).unwrap();
        }
    }
    world.settle();
    assert_eq!(
        [0, 1].map(|partition| world.record(partition).leader.clone()),
        [Some(node(3)), Some(node(3))]
    );
}
