//! The control plane: a log of commands, applied in order by the production code, and the resulting
//! topologies, which are sent to the nodes.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::control::{Applied, Command, ControlState, InSyncProposal};
use clusterkit_core::id::{ClusterId, Incarnation, PartitionId};
use clusterkit_core::replica::ControlPlaneRequest;
use clusterkit_core::topology::{Cluster, ClusterConfig, Topology};

use super::coverage::Step;
use super::faults::Kind;
use super::network::CONTROL;
use super::node::index;
use super::store::Store;
use super::world::{Event, World};

/// Interval at which lost topologies are sent again.
const PUBLISH_PAUSE: Duration = Duration::from_millis(500);
/// Interval at which a node repeats its registration.
const REGISTER_PAUSE: Duration = Duration::from_millis(400);

/// The state of the control plane.
#[derive(Debug, Default)]
pub(super) struct Control {
    pub(super) state: ControlState,
    pub(super) topology: Arc<Topology>,
}

impl World {
    pub(super) fn form(&mut self) {
        let config = ClusterConfig {
            partition_count: self.settings.partitions,
            replication_factor: self.settings.copies,
            ..ClusterConfig::default()
        };
        let cluster = Cluster { id: ClusterId(1), name: "simulated".to_owned(), config };
        let members = self.nodes.iter().enumerate().map(|(index, node)| node.registration(index)).collect();
        let command = Command::form_cluster(cluster, members).expect("the settings are within the limits");
        self.write_commands(&[command]);
    }

    /// Applies committed commands. Each takes effect or is refused.
    pub(super) fn write_commands(&mut self, commands: &[Command]) {
        for command in commands {
            self.write_command(command);
        }
    }

    /// Applies a command. This is the only place where the state changes.
    fn write_command(&mut self, command: &Command) -> Option<Applied> {
        let before = Arc::clone(&self.control.topology);
        let outcome = self.control.state.apply(command);
        if self.trace.is_kept() {
            self.tell(partition_of(command), || format!("control {command:?}: {outcome:?}"));
        }
        if self.control.state.topology.version != before.version {
            self.control.topology = Arc::new(self.control.state.topology.clone());
            self.check_command(&before, command);
            self.publish();
        }
        self.cover_command(command, outcome.is_ok());
        outcome.ok()
    }

    fn cover_command(&mut self, command: &Command, accepted: bool) {
        let step = match command {
            _ if !accepted => Step::Refused,
            Command::Elect { .. } => Step::Elect,
            Command::ElectUnclean { .. } => Step::ElectUnclean,
            Command::SetInSync(_) => Step::SetInSync,
            Command::StartMove { .. } | Command::FinishMove { .. } | Command::AbortMove { .. } => Step::Move,
            Command::BeginTransfer { .. } | Command::CancelTransfer { .. } => Step::Transfer,
            Command::Handoff { .. } => Step::Handoff,
            Command::ReplaceReplica { .. } | Command::Taint { .. } => Step::Renew,
            Command::Resign { .. } => Step::Resign,
            Command::Revoke { .. } => Step::Revoke,
            Command::DropReplica { .. } => Step::Drop,
            Command::SetLiveness { .. } => Step::Liveness,
            _ => return,
        };
        self.cover(step);
    }

    /// Sends commands to the log. They may get lost, or arrive late or twice.
    pub(super) fn propose_commands(&mut self, commands: Vec<Command>) {
        if self.are_faults_stopped {
            return self.after(Duration::from_millis(5), Event::Command(commands));
        }
        if self.random.permille(self.settings.control_loss) {
            match self.random.below(3) {
                0 => return,
                1 => {
                    let delay = self.random.millis(100, 3_000);
                    self.after(delay, Event::Command(commands.clone()));
                }
                _ => {
                    let delay = self.random.millis(100, 3_000);
                    return self.after(delay, Event::Command(commands));
                }
            }
        }
        let delay = self.random.millis(1, 20);
        self.after(delay, Event::Command(commands));
    }

    /// Handles the registration of a node.
    pub(super) fn register(&mut self, node: usize, run: u64) {
        if !self.nodes[node].runs(run) || self.nodes[node].is_registered() {
            return;
        }
        self.after(REGISTER_PAUSE, Event::Register { node, run });
        if !self.is_reachable(node) || !self.controller.is_seated() {
            return;
        }
        let registration = self.nodes[node].registration(node);
        let outcome = self.write_command(&Command::RegisterNode { registration, replace: true });
        if let Some(Applied::Registered { incarnation }) = outcome {
            self.note_registered(node);
            self.send_registered(node, run, incarnation);
        }
    }

    fn send_registered(&mut self, node: usize, run: u64, incarnation: Incarnation) {
        for delay in self.network.arrivals(&mut self.random, self.now, CONTROL, node).into_iter().flatten() {
            self.after(delay, Event::Registered { node, run, incarnation });
        }
    }

    fn is_reachable(&self, node: usize) -> bool {
        self.network.is_open(self.now, node, CONTROL) && self.network.is_open(self.now, CONTROL, node)
    }
}

// Topologies.
impl World {
    /// Sends the newest topology to every node. It may get lost, or arrive late.
    pub(super) fn publish(&mut self) {
        for node in 0..self.nodes.len() {
            if self.are_faults_stopped || !self.random.permille(self.settings.control_loss) {
                self.show_topology(node);
            }
        }
    }

    pub(super) fn publish_again(&mut self) {
        self.after(PUBLISH_PAUSE, Event::Publish);
        for node in 0..self.nodes.len() {
            let known = self.nodes[node].shards().iter().map(|replicas| replicas.topology().version).min();
            if known.is_some_and(|known| known < self.control.topology.version) {
                self.show_topology(node);
            }
            self.find_damage(node);
        }
    }

    /// Reports damage that was not found at the start, and repeats the report until the control plane has
    /// replaced the replica.
    fn find_damage(&mut self, node: usize) {
        let broken = |store: &Store| store.damaged;
        let keys: Vec<_> =
            self.nodes[node].disk.stores().filter(|(_, store)| broken(store)).map(|(key, _)| *key).collect();
        for key in keys {
            let is_known = self.status(node, key.partition).is_some_and(|status| status.damaged);
            if !is_known && (self.are_faults_stopped || self.random.permille(300)) {
                self.act(node, key.partition, |replicas, now, wall_ms| {
                    replicas.handle_damage(now, wall_ms, key);
                });
            }
        }
        for partition in (0..self.settings.partitions).map(PartitionId) {
            if self.status(node, partition).is_some_and(|status| status.damaged) && self.is_reachable(node) {
                self.renew_damaged(node, partition);
            }
        }
    }

    fn renew_damaged(&mut self, node: usize, partition: PartitionId) {
        let Some(process) = self.nodes[node].process.as_ref() else { return };
        let (incarnation, node) = (process.incarnation, self.nodes[node].name.clone());
        let Some(version) = self.control.topology.partition(partition).map(|record| record.version) else {
            return;
        };
        self.propose_commands(vec![Command::ReplaceReplica { partition, version, node, incarnation }]);
    }

    /// Sends the current topology to a node. Each of its shards gets it at another time.
    pub(super) fn show_topology(&mut self, node: usize) {
        // The first partitions belong to different shards.
        for partition in (0..self.nodes[node].shards().len() as u32).map(PartitionId) {
            self.show_topology_to_shard(node, partition);
        }
    }

    fn show_topology_to_shard(&mut self, node: usize, partition: PartitionId) {
        let lag_max = if self.chance_of_lag() { 400 } else { 8 };
        let mut lag = self.random.millis(0, lag_max);
        if partition.0 == 0 && self.nodes[node].shards().len() > 1 && !self.are_faults_stopped {
            lag += self.settings.shard_lag;
        }
        for delay in self.network.arrivals(&mut self.random, self.now, CONTROL, node).into_iter().flatten() {
            let topology = Arc::clone(&self.control.topology);
            self.after(delay + lag, Event::Topology { node, partition, topology });
        }
    }

    fn chance_of_lag(&mut self) -> bool {
        let permille = self.settings.control_loss;
        !self.are_faults_stopped && self.random.permille(permille * 2)
    }
}

// Requests of the replicas.
impl World {
    pub(super) fn send_control_request(&mut self, from: usize, request: &ControlPlaneRequest) {
        if self.trace.is_kept() {
            self.tell(Some(requested_partition(request)), || format!("n{from} requests {request:?}"));
        }
        self.cover(Step::ControlRequest);
        for delay in self.network.arrivals(&mut self.random, self.now, from, CONTROL).into_iter().flatten() {
            self.after(delay, Event::ControlRequest { from, request: request.clone() });
        }
    }

    pub(super) fn handle_control_request(&mut self, from: usize, request: &ControlPlaneRequest) {
        if !self.controller.is_seated() {
            return;
        }
        let node = self.nodes[from].name.clone();
        let command = match request.clone() {
            ControlPlaneRequest::Handoff { partition, version, epoch, log_end } => {
                self.cut_off_handover(from);
                Command::Handoff { partition, version, epoch, from: node, log_end }
            }
            ControlPlaneRequest::Resign { partition, version, epoch } => {
                Command::Resign { partition, version, epoch, node }
            }
            ControlPlaneRequest::SetInSync(proposal) => {
                self.replace_proposer(from, &proposal);
                Command::SetInSync(proposal)
            }
            ControlPlaneRequest::Stalled { partition, version, epoch } => {
                return self.handle_stalled(from, partition, version, epoch);
            }
        };
        self.propose_commands(vec![command]);
    }
}

impl World {
    /// Replaces a leader that has proposed a new member, before the leader knows the result and before the
    /// member has promised to support it.
    fn replace_proposer(&mut self, node: usize, proposal: &InSyncProposal) {
        let is_on = !self.are_faults_stopped && self.settings.faults.contains(&Kind::Usurp);
        if !is_on || proposal.added.is_empty() || !self.random.permille(150) {
            return;
        }
        let until = self.now + self.random.millis(200, 1_500);
        self.network.block(CONTROL, node, until);
        proposal.added.keys().for_each(|member| self.network.block(node, index(member), until));
        self.declare_dead(node);
    }

    /// Cuts off a leader from the control plane while it hands over, so that it does not learn the result
    /// for a while.
    fn cut_off_handover(&mut self, node: usize) {
        if !self.are_faults_stopped
            && self.settings.faults.contains(&Kind::Transfer)
            && self.random.permille(200)
        {
            let lasts = self.random.millis(50, 1_500);
            self.network.block(CONTROL, node, self.now + lasts);
        }
    }
}

fn requested_partition(request: &ControlPlaneRequest) -> PartitionId {
    match request {
        ControlPlaneRequest::Handoff { partition, .. }
        | ControlPlaneRequest::Resign { partition, .. }
        | ControlPlaneRequest::Stalled { partition, .. } => *partition,
        ControlPlaneRequest::SetInSync(proposal) => proposal.partition,
    }
}

/// Returns the partition that a command changes, if it is a single one.
pub(super) fn partition_of(command: &Command) -> Option<PartitionId> {
    match command {
        Command::Elect { partition, .. }
        | Command::ElectUnclean { partition, .. }
        | Command::StartMove { partition, .. }
        | Command::FinishMove { partition, .. }
        | Command::AbortMove { partition, .. }
        | Command::BeginTransfer { partition, .. }
        | Command::CancelTransfer { partition, .. }
        | Command::Handoff { partition, .. }
        | Command::DropReplica { partition, .. }
        | Command::ReplaceReplica { partition, .. }
        | Command::Resign { partition, .. }
        | Command::Revoke { partition, .. }
        | Command::Taint { partition, .. }
        | Command::RecordLateHook { partition, .. } => Some(*partition),
        Command::SetInSync(proposal) => Some(proposal.partition),
        _ => None,
    }
}
