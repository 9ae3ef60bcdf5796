//! A run of the simulation: periods of faults, each followed by a recovery and by checks.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit::net::Clock;
use clusterkit::{ClusterKit, ControlPlaneStatus, StartError};
use clusterkit_data::Data;
use clusterkit_services::graph::GraphStore;
use clusterkit_services::kv::KvStore;
use clusterkit_services::queue::QueueStore;
use clusterkit_sim::Random;
use clusterkit_sim::cluster::{Cluster, NodeEnvironment};

use crate::coverage::{Activity, Coverage};
use crate::faults::{Fault, FaultTargets, Faults};
use crate::graph::Graphs;
use crate::jobs::Jobs;
use crate::load::{CompletedRequest, Load};
use crate::mutant::PlantedMistake;
use crate::operator::Operator;
use crate::supervisor::Supervisor;
use crate::witness::{ApplyChecker, Machine};

/// Number of partitions in the cluster.
pub(crate) const PARTITIONS: u32 = 8;
/// Maximum time until everything has recovered after all faults have ended.
const HEAL_TIME_MAX: Duration = Duration::from_secs(30);

/// Beginning of the violation of a run that proves nothing.
pub const INVALID: &str = "invalid";
/// Minimum number of requests that clients must complete in ten seconds of a run, on average. With fewer
/// requests, the run is invalid. Each service has its own minimum, so that no service can refuse everything.
const OPERATIONS_MIN: u64 = 10;
const JOBS_MIN: u64 = 1;
const GRAPH_CHANGES_MIN: u64 = 1;

/// Handles of a node, for the test.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) kit: ClusterKit,
    pub(crate) data: Data,
    pub(crate) kv: KvStore,
    pub(crate) queue: QueueStore,
    pub(crate) graph: GraphStore,
}

/// Options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// Simulated time. The last period of faults may exceed it.
    pub time: Duration,
    /// Faults that may occur.
    pub faults: Vec<Fault>,
    /// Mistake that is planted in the code.
    pub mutant: Option<PlantedMistake>,
    /// True to print every event.
    pub prints_trace: bool,
}

/// Result of a run.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The violation that was found, if there is one.
    pub violation: Option<String>,
    /// Hash of all events and their times.
    pub hash: u64,
    /// Simulated time.
    pub time: Duration,
    /// Number of client operations with a known outcome.
    pub operations: u64,
    /// Number of recoveries, and the duration of the longest one.
    pub heals: (u64, Duration),
    /// Which faults occurred, and during which activities of the cluster.
    pub coverage: Coverage,
}

/// Runs a cluster with the given seed.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Report {
    let mut world = Simulation::new(seed, options);
    let violation = world.run(options).err();
    if let Some(violation) = &violation {
        world.trace(violation);
    }
    let Simulation { cluster, load, mut report, .. } = world;
    (report.violation, report.time, report.operations) = (violation, cluster.elapsed(), load.known);
    report
}

async fn program(
    environment: NodeEnvironment,
    witness: ApplyChecker,
    mutant: Option<PlantedMistake>,
) -> Result<Node, StartError> {
    let settings = mutant.map_or_else(|| environment.data(), |mutant| mutant.plant(environment.data()));
    // Nodes with different numbers of shards work together, and the number may change with a restart.
    let settings =
        settings.shards(1 << ((environment.clock().wall().0 + u64::from(environment.number())) % 3));
    let data = Data::new(settings, Machine { witness, number: environment.number(), mutant });
    let kit = data.start(environment.builder().partitions(PARTITIONS)).await?;
    let graph = GraphStore::new(data.clone());
    let (kv, queue) = (KvStore::new(data.clone()), QueueStore::new(data.clone()));
    let (own_kv, own_queue, own_graph) = (kv.clone(), queue.clone(), graph.clone());
    tokio::spawn(async move { own_kv.expire().await });
    tokio::spawn(async move { own_queue.tick().await });
    tokio::spawn(async move { own_graph.deliver().await });
    Ok(Node { kit, data, kv, queue, graph })
}

pub(crate) struct Simulation {
    pub(crate) cluster: Cluster<Node>,
    supervisor: Supervisor,
    operator: Operator,
    faults: Faults,
    pub(crate) load: Load,
    pub(crate) jobs: Jobs,
    pub(crate) graphs: Graphs,
    witness: ApplyChecker,
    random: Random,
    report: Report,
    prints_trace: bool,
}

impl Simulation {
    fn new(seed: u64, options: &Options) -> Self {
        let (mut random, witness) = (Random::new(seed), ApplyChecker::default());
        let (seen, mutant) = (witness.clone(), options.mutant);
        Self {
            cluster: Cluster::new(random.next_u64(), move |environment| {
                program(environment, seen.clone(), mutant)
            }),
            supervisor: Supervisor::default(),
            operator: Operator::default(),
            faults: Faults::new(&mut random, &options.faults),
            load: Load::new(),
            jobs: Jobs::default(),
            graphs: Graphs::default(),
            witness,
            random,
            report: Report::default(),
            prints_trace: options.prints_trace,
        }
    }

    fn run(&mut self, options: &Options) -> Result<(), String> {
        let founders = self.random.between(3, 5) as u32;
        self.end_faults();
        self.cluster.form(founders);
        (1..=founders).for_each(|number| self.supervisor.watch(number));
        self.trace(&format!("{founders} nodes have formed a cluster"));
        while self.cluster.elapsed() < options.time {
            let end = self.cluster.elapsed() + self.random.millis(8_000, 40_000);
            while self.cluster.elapsed() < end {
                self.inject_faults();
                self.step(false)?;
            }
            self.heal()?;
            self.check()?;
        }
        self.complete_remaining()?;
        self.compare_copies()?;
        // Only a step notices that a node has stopped, or that replicas have returned different responses.
        self.step(true)?;
        self.is_served()
    }

    /// Checks that clients have completed enough requests. Otherwise the run proves nothing.
    fn is_served(&self) -> Result<(), String> {
        let seconds = self.cluster.elapsed().as_secs();
        let served = [
            ("operations on keys", self.load.known, OPERATIONS_MIN),
            ("completed jobs", self.jobs.done, JOBS_MIN),
            ("changes of the graph", self.graphs.done, GRAPH_CHANGES_MIN),
        ];
        match served.into_iter().find(|(_, count, minimum)| count * 10 < seconds * minimum) {
            None => Ok(()),
            Some((what, count, _)) => Err(format!("{INVALID}: {count} {what} in {seconds} s are too few")),
        }
    }

    fn end_faults(&mut self) {
        let Self { cluster, supervisor, operator, random, faults, .. } = self;
        faults.end_all(&mut FaultTargets { cluster, supervisor, operator, random });
    }

    fn inject_faults(&mut self) {
        let Self { cluster, supervisor, operator, random, .. } = self;
        let steps = steps_of(cluster);
        for fault in self.faults.take_effective(cluster) {
            steps.iter().for_each(|step| self.report.coverage.count(fault, *step));
        }
        let attracted = steps.iter().map(|step| step.fault_permille()).max().unwrap_or_default();
        if random.permille(attracted) {
            self.faults.expedite();
        }
        let mut targets = FaultTargets { cluster, supervisor, operator, random };
        if let Some((fault, text)) = self.faults.step(&mut targets) {
            if !fault.is_deferred() {
                steps.into_iter().for_each(|step| self.report.coverage.count(fault, step));
            }
            self.trace(&format!("{fault:?}: {text}"));
        }
    }

    /// Advances everything except the faults by one step. If `ends` is true, clients send no more requests.
    pub(crate) fn step(&mut self, ends: bool) -> Result<(), String> {
        self.cluster.step();
        self.operator.step(&mut self.cluster, &mut self.supervisor);
        let checked = self.supervisor.step(&mut self.cluster, &self.faults);
        let lines = checked.map_err(|failed| format!("node {} {}", failed.number, failed.what))?;
        lines.iter().for_each(|line| self.trace(line));
        let completed = self.load.step(&self.cluster, &mut self.random, ends);
        completed.iter().for_each(|request| self.note(request));
        let trace_lines = self.jobs.step(&self.cluster, &mut self.random, ends)?;
        trace_lines.iter().for_each(|line| self.trace(line));
        let trace_lines = self.graphs.step(&self.cluster, &mut self.random, ends)?;
        trace_lines.iter().for_each(|line| self.trace(line));
        self.witness.violation().map_or(Ok(()), Err)
    }

    /// Ends all faults, and waits until the cluster has recovered.
    fn heal(&mut self) -> Result<(), String> {
        self.end_faults();
        self.supervisor.expedite();
        self.trace("all faults end");
        let begun = self.cluster.elapsed();
        while !self.is_recovered() {
            if self.cluster.elapsed() - begun > HEAL_TIME_MAX {
                return Err(format!(
                    "not recovered {HEAL_TIME_MAX:?} after all faults ended: {}",
                    self.standing()
                ));
            }
            self.step(false)?;
        }
        let took = self.cluster.elapsed() - begun;
        self.trace(&format!("everything has recovered after {took:?}"));
        self.report.heals = (self.report.heals.0 + 1, self.report.heals.1.max(took));
        self.faults.note_recovered();
        Ok(())
    }

    fn is_recovered(&self) -> bool {
        self.operator.is_idle()
            && self.supervisor.all_up(&self.cluster)
            && self.nodes().values().all(|node| node.kit.health().is_healthy())
    }

    pub(crate) fn nodes(&self) -> BTreeMap<u32, Node> {
        let running = self.cluster.running().into_iter();
        running.filter_map(|number| Some((number, self.cluster.node(number)?))).collect()
    }

    fn standing(&self) -> String {
        let nodes = self.nodes();
        let health = nodes.iter().map(|(number, node)| {
            let ControlPlaneStatus { state, voters, .. } = node.kit.protocol().control_plane();
            format!("{number}: {state} among {voters:?}, {:?}", node.kit.health())
        });
        format!("running nodes: {:?}; {}", self.cluster.running(), health.collect::<Vec<_>>().join("; "))
    }

    fn note(&mut self, completed: &CompletedRequest) {
        let CompletedRequest { client, ask, reply } = completed;
        self.trace(&format!("client {client}, key {}: {} -> {reply}", ask.key, ask.input));
    }

    /// Adds an event to the trace.
    pub(crate) fn trace(&mut self, line: &str) {
        let at = self.cluster.elapsed().as_millis() as u64;
        let bytes = at.to_le_bytes().into_iter().chain(line.bytes());
        // FNV-1a: every change of a line changes the hash.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
        self.report.hash = bytes.fold(self.report.hash ^ 0xCBF2_9CE4_8422_2325, mix);
        if self.prints_trace {
            println!("{:>9.3} {line}", at as f64 / 1_000.0);
        }
    }
}

/// Returns the current activities of the cluster, as seen by the first node that is up.
fn steps_of(cluster: &Cluster<Node>) -> Vec<Activity> {
    let running = cluster.running();
    let up: Vec<Node> = running.iter().filter_map(|number| cluster.node(*number)).collect();
    let is_starting = up.len() < running.len();
    up.first().map_or_else(|| vec![Activity::Starting], |node| Activity::seen_by(&node.kit, is_starting))
}

#[cfg(test)]
mod tests {
    use clusterkit_sim_disk::SimDisk;
    use clusterkit_storage::disk::Operation;

    use super::*;

    /// Injects `fault` into a single node, then restarts the node on an empty disk, which `break_disk` keeps unusable.
    /// Returns the violation of the next five seconds.
    fn restart_after(fault: Fault, break_disk: fn(&SimDisk)) -> Result<(), String> {
        let options =
            Options { time: Duration::ZERO, faults: vec![fault], mutant: None, prints_trace: false };
        let mut world = Simulation::new(1, &options);
        world.cluster.form(1);
        world.inject_faults();
        world.cluster.kill(1);
        world.cluster.erase_disk(1);
        world.supervisor.start_at(1, Duration::ZERO);
        for _ in 0..5_000 {
            break_disk(world.cluster.disk(1));
            world.step(true)?;
        }
        assert!(world.nodes().is_empty());
        Ok(())
    }

    #[test]
    fn a_node_that_cannot_start_on_a_full_disk_is_no_violation() {
        assert_eq!(restart_after(Fault::DisksFull, |disk| disk.set_capacity_bytes(Some(0))), Ok(()));
    }

    #[test]
    fn a_full_or_lost_disk_does_not_excuse_other_errors() {
        for fault in [Fault::DisksFull, Fault::DiskLost] {
            let violation = restart_after(fault, |disk| disk.fail(Operation::Sync, 0));
            assert!(
                violation.as_ref().is_err_and(|why| why.contains("cannot start")),
                "{fault:?}: {violation:?}"
            );
        }
    }
}
