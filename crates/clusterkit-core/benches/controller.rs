//! Measures how the cost of the control plane grows with the number of nodes and partitions.
//!
//! The production controller runs against simulated nodes, without network and disks. So the times are CPU
//! time; a real failover also takes one commit of the control-plane log for each entry, and one round trip to
//! ask the candidates for their positions.

use std::sync::Arc;
use std::time::{Duration, Instant as WallInstant};

use clusterkit_core::control::{Action, Command, ControlState, Controller, ControllerConfig, Registration};
use clusterkit_core::handoff::Position;
use clusterkit_core::id::{BootId, ClusterId, Epoch, NodeId, StoreId};
use clusterkit_core::member::ProbeOutcome;
use clusterkit_core::placement::{PlacementNode, PlacementState, Strategy, first_table};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{Cluster, ClusterConfig, Liveness};

/// Numbers of nodes and partitions of the measured clusters.
const SIZES: [(u64, u32); 6] =
    [(3, 64), (12, 1_024), (12, 4_096), (12, 16_384), (100, 4_096), (1_000, 16_384)];
const REPLICATION_FACTOR: u32 = 3;
/// Number of deaths per size. The table has the fastest, which other load on the machine disturbed least.
const TRIALS: u64 = 3;
const HEARTBEATS_PER_SECOND: u64 = 5;

/// Cost of the death of one node, until all partitions have a leader again.
#[derive(Default)]
struct Failover {
    /// Time that the controller took to decide.
    deciding: Duration,
    /// Time that one node took to apply the entries.
    applying: Duration,
    /// Longest time in which the controller could answer no heartbeat, including the step after the last election.
    step_max: Duration,
    entry_count: usize,
    entry_bytes: usize,
}

fn main() {
    println!(
        "nodes  partitions  idle CPU  deciding  applying  longest step  entries     bytes  snapshot    memory"
    );
    for (node_count, partition_count) in SIZES {
        let state = balanced_cluster(node_count, partition_count);
        let failovers = (0..TRIALS).map(|trial| fail_node(&state, &node(1 + trial % (node_count - 1))));
        let fastest = failovers.min_by_key(|failover| failover.deciding + failover.applying);
        let Failover { deciding, applying, step_max, entry_count, entry_bytes } =
            fastest.expect("a trial ran");
        let idle_percent = 100.0 * idle_second(&state).as_secs_f64();
        let snapshot = postcard::to_vec(&state).expect("a state can be encoded");
        let memory = memory_kib(&snapshot).map_or("-".to_owned(), |kib| format!("{kib} KiB"));
        println!(
            "{node_count:>5}  {partition_count:>10}  {idle_percent:>6.2} %  {deciding:>8.1?}  {applying:>8.1?}  \
             {step_max:>12.1?}  {entry_count:>7}  {entry_bytes:>8}  {:>4} KiB  {memory:>8}",
            snapshot.len() / 1024,
        );
    }
}

fn node(number: u64) -> NodeId {
    NodeId::new(&format!("node-{number:04}")).expect("the name has letters and digits")
}

fn at(millis: u64) -> Instant {
    Instant::at(Duration::from_millis(millis))
}

/// Returns a cluster whose nodes are alive and have equal shares.
fn balanced_cluster(node_count: u64, partition_count: u32) -> ControlState {
    let registration = |number: u64| {
        let addrs = [7_000, 8_080].map(|port| format!("10.0.{}.{}:{port}", number / 256, number % 256));
        Registration {
            reports_position: true,
            ..Registration::new(node(number), StoreId(number), BootId(number), addrs)
        }
    };
    let config =
        ClusterConfig { partition_count, replication_factor: REPLICATION_FACTOR, ..ClusterConfig::default() };
    let cluster = Cluster { id: ClusterId(1), name: "bench".to_owned(), config };
    let founders = (0..u64::from(REPLICATION_FACTOR)).map(registration).collect();
    let mut state = ControlState::default();
    state.apply(&Command::form_cluster(cluster, founders).expect("valid settings")).expect("a new cluster");
    for registration in (u64::from(REPLICATION_FACTOR)..node_count).map(registration) {
        state.apply(&Command::RegisterNode { registration, replace: false }).expect("a new node");
    }
    // Writes the result of rebalancing directly: the moves would take minutes.
    let topology = &mut state.topology;
    topology.nodes.values_mut().for_each(|node| Arc::make_mut(node).liveness = Liveness::Alive);
    let target =
        |id: &NodeId| PlacementNode { id: id.clone(), weight: 1, zone: None, state: PlacementState::Target };
    let nodes: Vec<_> = topology.nodes.keys().map(target).collect();
    let table = first_table(Strategy::Balanced, &nodes, partition_count, REPLICATION_FACTOR);
    for (record, row) in topology.partitions.iter_mut().map(Arc::make_mut).zip(table) {
        record.leader = row.first().cloned();
        record.in_sync = row.iter().cloned().collect();
        record.replicas.iter_mut().zip(row).for_each(|(replica, node)| replica.node = node);
    }
    state
}

fn send_heartbeats(controller: &mut Controller, state: &ControlState, now: Instant) {
    for node in state.topology.nodes.values() {
        controller.handle_heartbeat(now, &node.id, node.incarnation, Duration::ZERO);
    }
}

/// Returns the time that the controller works during one second in which nothing happens.
fn idle_second(state: &ControlState) -> Duration {
    let mut controller =
        Controller::new(ControllerConfig::default(), node(0), BootId(0), state.clone(), at(0));
    controller.handle_timeout(at(0));
    let begun = WallInstant::now();
    for now in (1..=1_000).map(at) {
        if now.elapsed().as_millis() % u128::from(1_000 / HEARTBEATS_PER_SECOND) == 0 {
            send_heartbeats(&mut controller, state, now);
        }
        if controller.poll_timeout(now).is_some_and(|due| due <= now) {
            controller.handle_timeout(now);
        }
    }
    assert_eq!(controller.poll_action(), None, "the cluster is idle");
    begun.elapsed()
}

/// Kills a node, and carries out the controller's actions until every partition has another leader.
fn fail_node(state: &ControlState, dead: &NodeId) -> Failover {
    let mut state = state.clone();
    let mut controller =
        Controller::new(ControllerConfig::default(), node(0), BootId(0), state.clone(), at(0));
    send_heartbeats(&mut controller, &state, at(1));
    let now = at(2);
    controller.handle_connection_lost(now, dead);
    let mut failover = Failover::default();
    // The step after the last election doesn't delay the failover.
    let mut step = Duration::ZERO;
    while failover.entry_count == 0 || state.topology.partitions.iter().any(|record| record.leader.is_none())
    {
        failover.deciding += step;
        let begun;
        match controller.poll_action().expect("the controller acts while a partition has no leader") {
            Action::AskPositions { node, partitions } => {
                let position = Position { last_epoch: Epoch(1), log_end: 1, damaged: false };
                let positions = partitions.keys().map(|partition| (*partition, Some(position))).collect();
                let incarnation = state.topology.nodes[&node].incarnation;
                begun = WallInstant::now();
                controller.handle_positions(now, &node, incarnation, &partitions, &positions);
            }
            Action::Probe { node, token } => {
                begun = WallInstant::now();
                controller.handle_probe(now, &node, token, ProbeOutcome::Refused);
            }
            Action::Propose { token, commands } => {
                failover.entry_count += 1;
                failover.entry_bytes += postcard::to_vec(&commands).expect("commands can be encoded").len();
                let applying = WallInstant::now();
                commands.iter().for_each(|command| drop(state.apply(command)));
                failover.applying += applying.elapsed();
                begun = WallInstant::now();
                controller.handle_proposed(now, token, state.clone());
            }
        }
        step = begun.elapsed();
        failover.step_max = failover.step_max.max(step);
    }
    failover
}

/// Returns the memory that a node needs for the state in a snapshot, in KiB. `None` on systems without `/proc`.
fn memory_kib(snapshot: &[u8]) -> Option<usize> {
    let resident_kib = || {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        line.split_whitespace().next()?.parse::<usize>().ok()
    };
    // Copies are never freed, and the first ones fill the memory that the allocator had kept. So the others need
    // new memory.
    let copy_count = ((4 << 20) / snapshot.len()).max(4);
    let decode = |_| postcard::from_bytes::<ControlState>(snapshot).expect("the snapshot is valid");
    let leak_copies = || (0..copy_count).map(decode).for_each(std::mem::forget);
    leak_copies();
    let before = resident_kib()?;
    leak_copies();
    Some(resident_kib()?.saturating_sub(before) / copy_count)
}
