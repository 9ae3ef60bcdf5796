//! Simulated cluster of a few nodes. Messages arrive at once and in order, and disks sync at once, unless a
//! test holds them.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::super::*;
use super::node;
use crate::control::InSyncProposal;
use crate::id::{
    BootId, ClusterId, Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid, RouteVersion,
    StoreId, TopologyVersion,
};
use crate::time::Instant;
use crate::topology::{
    Cluster, ClusterConfig, EpochOrigin, Liveness, MembershipStage, Node, Partition, RaftRole,
    ReplicaPlacement as Placement, Topology,
};

pub(super) const P0: PartitionId = PartitionId(0);

/// Simulated cluster.
pub(super) struct TestCluster {
    now: Instant,
    topology: Topology,
    nodes: BTreeMap<NodeId, Machine>,
    mail: VecDeque<(NodeId, NodeId, Message)>,
    sent: usize,
    away: BTreeSet<NodeId>,
    control_requests: Vec<ControlPlaneRequest>,
    outcomes: BTreeMap<(NodeId, RequestId), WriteOutcome>,
    answers: BTreeMap<(NodeId, ReadId), Vec<String>>,
    holds_reads: bool,
    /// If true, transfers of snapshots begin, but never end by themselves.
    pub(super) holds_snapshots: bool,
    snapshots: usize,
}

/// Simulated node with its disk and state.
struct Machine {
    replicas: Replicas,
    incarnation: u64,
    log: Vec<Record>,
    log_start: u64,
    state: Vec<String>,
    applied: u64,
    held_disk: Option<Vec<(ReplicaKey, LogChangeId)>>,
    held_states: Option<Vec<(ReplicaKey, u64, Vec<Record>)>>,
    /// Held reads, each with the time for its evaluation.
    held_reads: Vec<(ReadId, LogTime)>,
    lease: Option<ReadLease>,
    removed: usize,
    salvages: VecDeque<(ReplicaKey, SnapshotHeader)>,
}

impl TestCluster {
    /// Creates a cluster of three members and cuts off c once it has all records.
    pub(super) fn without_c() -> Self {
        let mut lab = Self::led_by("a", &["a", "b", "c"]);
        lab.settle();
        lab.cut("c");
        lab
    }

    pub(super) fn led_by(leader: &str, nodes: &[&str]) -> Self {
        let mut lab = Self {
            now: Instant::at(Duration::from_secs(100)),
            topology: topology(leader, nodes),
            nodes: BTreeMap::new(),
            mail: VecDeque::new(),
            sent: 0,
            away: BTreeSet::new(),
            control_requests: Vec::new(),
            outcomes: BTreeMap::new(),
            answers: BTreeMap::new(),
            holds_reads: false,
            holds_snapshots: false,
            snapshots: 0,
        };
        for name in nodes {
            lab.nodes.insert(node(name), Machine::new(name, 1, BTreeMap::new()));
        }
        lab.publish();
        lab
    }

    fn publish(&mut self) {
        self.topology.version = TopologyVersion(self.topology.version.0 + 1);
        let topology = Arc::new(self.topology.clone());
        let now = self.now;
        for machine in self.nodes.values_mut() {
            machine.replicas.handle_topology(now, 0, &topology);
        }
        self.settle();
    }

    /// Changes the record of the partition, as the control plane would.
    pub(super) fn record(&mut self, change: impl FnOnce(&mut Partition)) {
        let mut record = self.topology.partitions[0].as_ref().clone();
        change(&mut record);
        record.version = record.version.next();
        self.topology.partitions[0] = Arc::new(record);
        self.publish();
    }

    pub(super) fn declare_dead(&mut self, name: &str) {
        let mut known = self.topology.nodes[&node(name)].as_ref().clone();
        known.liveness = Liveness::Dead;
        self.topology.nodes.insert(node(name), Arc::new(known));
    }

    pub(super) fn elect(&mut self, leader: &str, from: &str) {
        self.begin_epoch(leader, from, None);
    }

    pub(super) fn elect_yielded(&mut self, leader: &str, from: &str) {
        self.begin_epoch(leader, from, Some(node(from)));
    }

    fn begin_epoch(&mut self, leader: &str, from: &str, yielded_by: Option<NodeId>) {
        assert_eq!(self.topology.partitions[0].leader, Some(node(from)));
        self.record(|record| {
            record.leader = Some(node(leader));
            record.epoch = record.epoch.next();
            record.origin = EpochOrigin::Membership;
            record.stepped_down_leader = yielded_by;
        });
    }

    pub(super) fn accept(&mut self, proposal: &InSyncProposal) {
        self.record(|record| record.in_sync.clone_from(&proposal.in_sync));
    }

    pub(super) fn cut(&mut self, name: &str) {
        self.away.insert(node(name));
    }

    pub(super) fn join(&mut self, name: &str) {
        self.away.remove(&node(name));
    }

    pub(super) fn hold_disk(&mut self, name: &str) {
        self.settle();
        self.machine(name).held_disk = Some(Vec::new());
    }

    pub(super) fn release_disk(&mut self, name: &str) {
        let now = self.now;
        let machine = self.machine(name);
        for (key, op) in machine.held_disk.take().expect("the disk is held") {
            machine.replicas.handle_durable(now, 0, key, op);
        }
    }

    pub(super) fn hold_states(&mut self, name: &str) {
        self.settle();
        self.machine(name).held_states = Some(Vec::new());
    }

    pub(super) fn release_states(&mut self, name: &str) {
        let now = self.now;
        let machine = self.machine(name);
        for (replica, first, records) in machine.held_states.take().expect("the states are held") {
            machine.apply_and_tell(now, replica, first, &records);
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// Returns the published lease of a node.
    pub(super) fn lease(&mut self, name: &str) -> Option<ReadLease> {
        self.machine(name).lease.clone()
    }

    pub(super) fn hold_reads(&mut self) {
        self.holds_reads = true;
    }

    /// Finishes a held read whose result treats `passed` as past.
    pub(super) fn finish_held(&mut self, name: &str, passed: LogTime) -> ReadOutcome {
        let now = self.now;
        let machine = self.machine(name);
        let (read, _) = machine.held_reads.pop().expect("a read is held");
        machine.replicas.finish_read(now, 0, read, passed)
    }

    /// Returns the time that a node currently uses for reads.
    pub(super) fn time_for_readers(&mut self, name: &str) -> LogTime {
        self.read_session(name, 0);
        self.settle();
        self.machine(name).held_reads.pop().expect("a read is held").1
    }

    pub(super) fn release_reads(&mut self) {
        self.holds_reads = false;
        let held: Vec<_> = self
            .nodes
            .iter_mut()
            .map(|(id, machine)| (id.clone(), core::mem::take(&mut machine.held_reads)))
            .collect();
        for (id, reads) in held {
            reads.into_iter().for_each(|(read, _)| self.evaluate(&id, read));
        }
    }

    /// Restarts the process of a node and registers its new run.
    pub(super) fn restart(&mut self, name: &str) {
        let id = node(name);
        let old = self.nodes.remove(&id).expect("a node");
        let incarnation = old.incarnation + 1;
        let key = self.key(name);
        let epochs = old
            .log
            .iter()
            .enumerate()
            .map(|(at, record)| (record.epoch, old.log_start + at as u64))
            .collect();
        let log_end = old.log_start + old.log.len() as u64;
        let recovered =
            RecoveredReplica { log_start: old.log_start, log_end, epochs, ..RecoveredReplica::default() };
        let mut machine = Machine::new(name, incarnation, [(key, recovered)].into());
        (machine.log, machine.log_start) = (old.log, old.log_start);
        self.nodes.insert(id, machine);
        self.register_again(name);
    }

    /// Restarts a node with an old copy of its disk, whose log has only `count` records.
    pub(super) fn restore(&mut self, name: &str, count: usize) {
        self.machine(name).log.truncate(count);
        self.restart(name);
    }

    /// Registers a new run of a node, without ending its process.
    pub(super) fn register_again(&mut self, name: &str) {
        let mut record = self.topology.nodes[&node(name)].as_ref().clone();
        record.incarnation = Incarnation(record.incarnation.0 + 1);
        self.topology.nodes.insert(node(name), Arc::new(record));
        self.publish();
    }

    /// Removes all applied records from the log, as if a durable state covered them.
    pub(super) fn compact(&mut self, name: &str) {
        let key = self.key(name);
        let machine = self.machine(name);
        let applied = machine.applied;
        machine.log.drain(..usize::try_from(applied - machine.log_start).expect("few"));
        machine.log_start = applied;
        machine.replicas.handle_released(key, applied);
    }

    pub(super) fn damage(&mut self, name: &str) {
        let (now, key) = (self.now, self.key(name));
        self.machine(name).replicas.handle_damage(now, 0, key);
        self.settle();
    }

    /// Completes the oldest salvage with a state of `end` records. Returns true if the state is installed.
    pub(super) fn finish_salvage(&mut self, name: &str, end: u64) -> bool {
        let now = self.now;
        let machine = self.machine(name);
        let (from, header) = machine.salvages.pop_front().expect("a salvage has begun");
        let installs = machine.replicas.handle_salvaged(now, 0, from, &SnapshotHeader { end, ..header });
        self.settle();
        installs
    }

    pub(super) fn withholds_position(&self, name: &str) -> bool {
        self.nodes[&node(name)].replicas.withholds_position(P0)
    }

    pub(super) fn resign(&mut self, name: &str) {
        let now = self.now;
        self.machine(name).replicas.resign(now, 0, P0);
        self.settle();
    }

    pub(super) fn write(&mut self, at: &str, value: &str, ack: Ack) -> (NodeId, RequestId) {
        (node(at), self.try_write(at, value, ack).expect("the write is accepted"))
    }

    pub(super) fn try_write(&mut self, at: &str, value: &str, ack: Ack) -> Result<RequestId, ProposeError> {
        let now = self.now;
        let entry = Operation::Write { request: None, payload: Bytes::from(value.to_string()) };
        self.machine(at).replicas.propose(now, P0, Write { entry, ack, wall_ms: 0 })
    }

    pub(super) fn open_session(&mut self, at: &str, ack: Ack) -> Result<RequestId, ProposeError> {
        let now = self.now;
        self.machine(at).replicas.propose(now, P0, Write { entry: Operation::OpenSession, ack, wall_ms: 0 })
    }

    /// Begins a read that needs at least the records below `min_end`.
    pub(super) fn read_session(&mut self, at: &str, min_end: u64) -> (NodeId, ReadId) {
        self.try_read(at, ReadConsistency::Session { min_end }).expect("the read is accepted")
    }

    pub(super) fn read(&mut self, at: &str) -> (NodeId, ReadId) {
        self.try_read(at, ReadConsistency::Linearizable).expect("the read is accepted")
    }

    pub(super) fn try_read(
        &mut self,
        at: &str,
        read: ReadConsistency,
    ) -> Result<(NodeId, ReadId), ReadError> {
        let (now, deadline) = (self.now, self.now + Duration::from_mins(1));
        let read = self.machine(at).replicas.read(now, 0, P0, read, deadline)?;
        Ok((node(at), read))
    }

    /// Carries out actions and delivers messages until there is nothing left to do.
    pub(super) fn settle(&mut self) {
        loop {
            let ids: Vec<_> = self.nodes.keys().cloned().collect();
            let mut idle = true;
            for id in ids {
                while let Some(action) =
                    self.nodes.get_mut(&id).and_then(|machine| machine.replicas.poll_action())
                {
                    idle = false;
                    self.carry_out(&id, action);
                }
            }
            let Some((from, to, message)) = self.mail.pop_front() else {
                if idle {
                    return;
                }
                continue;
            };
            let now = self.now;
            let is_lost = self.away.contains(&from) || self.away.contains(&to);
            if let Some(machine) = self.nodes.get_mut(&to).filter(|_| !is_lost) {
                machine.replicas.handle_message(now, 0, &from, message);
            }
        }
    }

    /// Advances the clock by `ms` milliseconds without calling any timer.
    pub(super) fn freeze(&mut self, ms: u64) {
        self.now = self.now + Duration::from_millis(ms);
    }

    /// Advances the clock by `ms` milliseconds and handles all timeouts and actions on the way.
    pub(super) fn pass(&mut self, ms: u64) {
        self.settle();
        let end = self.now + Duration::from_millis(ms);
        while let Some(due) = self.next_timeout().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            let now = self.now;
            self.nodes.values_mut().for_each(|machine| machine.replicas.handle_timeout(now, 0));
            self.settle();
        }
        self.now = end;
    }

    pub(super) fn tell_time(&mut self, name: &str) {
        let now = self.now;
        self.machine(name).replicas.handle_timeout(now, 0);
        self.settle();
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.nodes.values().filter_map(|machine| machine.replicas.poll_timeout()).min()
    }

    pub(super) fn next_timeout_of(&self, name: &str) -> Option<Instant> {
        self.nodes[&node(name)].replicas.poll_timeout()
    }

    /// Sets the clock without calling any timer.
    pub(super) fn skip_to(&mut self, now: Instant) {
        self.now = now;
    }

    fn carry_out(&mut self, id: &NodeId, action: Action) {
        let now = self.now;
        let machine = self.nodes.get_mut(id).expect("a node");
        match action {
            Action::Alarm { .. } | Action::RefreshTopology { .. } | Action::FailRead { .. } => {}
            Action::Apply { replica, first, records } => match &mut machine.held_states {
                Some(held) => held.push((replica, first, records)),
                None => machine.apply_and_tell(now, replica, first, &records),
            },
            Action::Fetch { replica, token, range, .. } => {
                let records = machine.records(range.clone());
                machine.replicas.handle_fetched(now, 0, replica, token, range.start, records);
            }
            Action::Log { replica, op, change } => machine.change_log(now, replica, op, change),
            Action::PublishLease { lease, .. } => machine.lease = lease,
            Action::Remove { .. } => machine.removed += 1,
            Action::Reply { request, outcome } => {
                self.outcomes.insert((id.clone(), request), outcome);
            }
            Action::Salvage { from, header } => machine.salvages.push_back((from, header)),
            Action::Send { to, message } => {
                self.sent += 1;
                self.mail.push_back((id.clone(), to, message));
            }
            Action::SendSnapshot { .. } if self.holds_snapshots => {}
            Action::SendSnapshot { replica, to } => self.send_snapshot(id, replica, &to),
            Action::Serve { read, time, .. } if self.holds_reads => machine.held_reads.push((read, time)),
            Action::Serve { read, .. } => self.evaluate(id, read),
            Action::RequestControlPlane(request) => {
                let yields = matches!(
                    request,
                    ControlPlaneRequest::Handoff { .. } | ControlPlaneRequest::Resign { .. }
                );
                assert!(
                    !yields || machine.lease.is_none(),
                    "{id} gives up the leadership with a published lease"
                );
                self.control_requests.push(request);
            }
        }
    }

    fn evaluate(&mut self, id: &NodeId, read: ReadId) {
        let now = self.now;
        let machine = self.nodes.get_mut(id).expect("a node");
        if let ReadOutcome::Done(_) = machine.replicas.finish_read(now, 0, read, LogTime(0)) {
            self.answers.insert((id.clone(), read), machine.state.clone());
        }
    }

    fn send_snapshot(&mut self, from: &NodeId, replica: ReplicaKey, to: &NodeId) {
        self.snapshots += 1;
        let now = self.now;
        let source = self.nodes.get_mut(from).expect("a node");
        let header = source.replicas.snapshot_header(replica, to, source.applied);
        let state = source.state.clone();
        let target = self.nodes.get_mut(to).expect("a node");
        let arrives = !self.away.contains(to);
        let taken = header.filter(|header| arrives && target.replicas.handle_snapshot(now, 0, header));
        if taken.is_some() {
            target.state = state;
        }
        let taken = taken.map(|header| header.end);
        self.nodes.get_mut(from).expect("a node").replicas.handle_snapshot_ended(replica, to, taken);
    }

    fn machine(&mut self, name: &str) -> &mut Machine {
        self.nodes.get_mut(&node(name)).expect("a node")
    }

    pub(super) fn replicas(&mut self, name: &str) -> &mut Replicas {
        &mut self.machine(name).replicas
    }

    pub(super) fn key(&self, name: &str) -> ReplicaKey {
        let replica = self.topology.partitions[0].replica(&node(name)).expect("a replica");
        ReplicaKey { partition: P0, uid: replica.uid }
    }

    pub(super) fn is_done(&self, write: &(NodeId, RequestId)) -> bool {
        matches!(self.outcome(write), Some(WriteOutcome::Done { .. }))
    }

    pub(super) fn outcome(&self, write: &(NodeId, RequestId)) -> Option<WriteOutcome> {
        self.outcomes.get(write).copied()
    }

    pub(super) fn answer(&self, read: &(NodeId, ReadId)) -> Option<Vec<&str>> {
        Some(self.answers.get(read)?.iter().map(String::as_str).collect())
    }

    pub(super) fn control_requests(&self) -> Vec<ControlPlaneRequest> {
        self.control_requests.clone()
    }

    pub(super) fn proposals(&self) -> Vec<InSyncProposal> {
        let proposal = |request: &ControlPlaneRequest| match request {
            ControlPlaneRequest::SetInSync(proposal) => Some(proposal.clone()),
            _ => None,
        };
        self.control_requests.iter().filter_map(proposal).collect()
    }

    /// Returns the number of snapshots that were started.
    pub(super) fn snapshots(&self) -> usize {
        self.snapshots
    }

    pub(super) fn sent(&self) -> usize {
        self.sent
    }

    pub(super) fn removed(&self, name: &str) -> usize {
        self.nodes[&node(name)].removed
    }

    pub(super) fn status(&self, name: &str) -> ReplicaStatus {
        self.nodes[&node(name)].replicas.status(self.now, P0).expect("a replica")
    }

    pub(super) fn log(&self, name: &str) -> &[Record] {
        &self.nodes[&node(name)].log
    }

    pub(super) fn assert_state(&self, names: &[&str], expect: &[&str]) {
        for name in names {
            assert_eq!(self.nodes[&node(name)].state, expect, "on {name}");
        }
    }
}

impl Machine {
    fn new(name: &str, incarnation: u64, recovered: BTreeMap<ReplicaKey, RecoveredReplica>) -> Self {
        let config = Config::default();
        let replicas =
            Replicas::new(config, node(name), Incarnation(incarnation), Instant::ORIGIN, recovered);
        Self {
            replicas,
            incarnation,
            log: Vec::new(),
            log_start: 0,
            state: Vec::new(),
            applied: 0,
            held_disk: None,
            held_states: None,
            held_reads: Vec::new(),
            lease: None,
            removed: 0,
            salvages: VecDeque::new(),
        }
    }

    fn apply_and_tell(&mut self, now: Instant, replica: ReplicaKey, first: u64, records: &[Record]) {
        self.apply(first, records);
        self.replicas.handle_applied(now, 0, replica, first + records.len() as u64);
    }

    fn apply(&mut self, first: u64, records: &[Record]) {
        assert_eq!(first, self.applied, "records are applied in order");
        self.applied += records.len() as u64;
        for record in records {
            if let Operation::Write { payload, .. } = &record.entry {
                self.state.push(String::from_utf8_lossy(payload).to_string());
            }
        }
    }

    fn records(&self, range: core::ops::Range<u64>) -> Vec<Record> {
        let at = |offset: u64| usize::try_from(offset - self.log_start).expect("few");
        // A snapshot may have replaced the records since they were requested.
        if range.start < self.log_start {
            Vec::new()
        } else {
            self.log[at(range.start)..at(range.end)].to_vec()
        }
    }

    fn change_log(&mut self, now: Instant, key: ReplicaKey, op: LogChangeId, change: LogChange) {
        match change {
            LogChange::Append { first, records } => {
                assert_eq!(first, self.log_start + self.log.len() as u64, "appends continue the log");
                self.log.extend(records);
            }
            LogChange::Create => (self.log, self.log_start, self.applied) = (Vec::new(), 0, 0),
            LogChange::Install(header) => {
                self.log.clear();
                (self.log_start, self.applied) = (header.end, header.end);
            }
            LogChange::Truncate { end } => {
                self.log.truncate(usize::try_from(end - self.log_start).expect("few"));
            }
        }
        match &mut self.held_disk {
            Some(held) => held.push((key, op)),
            None => self.replicas.handle_durable(now, 0, key, op),
        }
    }
}

pub(super) fn topology(leader: &str, names: &[&str]) -> Topology {
    let placements = names.iter().zip(1..);
    let record = Partition {
        id: P0,
        version: PartitionVersion(1),
        epoch: Epoch(1),
        origin: EpochOrigin::First,
        leader: Some(node(leader)),
        replicas: placements
            .map(|(name, uid)| Placement { node: node(name), uid: ReplicaUid(uid), out_of_sync_count: 0 })
            .collect(),
        in_sync: names.iter().map(|name| node(name)).collect(),
        tainted: BTreeSet::new(),
        min_in_sync: 2,
        stepped_down_leader: None,
        transfer_target: None,
        replica_move: None,
        unclean: None,
        intact: Vec::new(),
        loss: crate::topology::DataLoss::None,
        overrun: None,
        history: Vec::new(),
    };
    let cluster = Cluster {
        id: ClusterId(1),
        name: "lab".to_string(),
        config: ClusterConfig { partition_count: 1, ..ClusterConfig::default() },
    };
    Topology {
        version: TopologyVersion(0),
        route_version: RouteVersion(0),
        cluster: Some(Arc::new(cluster)),
        nodes: names.iter().map(|name| (node(name), Arc::new(member(name)))).collect(),
        partitions: [Arc::new(record)].into(),
    }
}

fn member(name: &str) -> Node {
    Node {
        id: node(name),
        store: StoreId(1),
        boot: BootId(1),
        incarnation: Incarnation(1),
        node_addr: "node:1".to_string(),
        public_addr: "node:2".to_string(),
        zone: None,
        weight: 1,
        role: RaftRole::Voter,
        holds_data: true,
        reports_position: true,
        liveness: Liveness::Alive,
        stage: MembershipStage::Member,
        software: String::new(),
        metadata: BTreeMap::new(),
    }
}
