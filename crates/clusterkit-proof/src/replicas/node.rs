//! A simulated node: its clocks, its disk, and its current process.

use std::collections::BTreeMap;
use std::rc::Rc;

use clusterkit_core::control::Registration;
use clusterkit_core::id::{BootId, Incarnation, NodeId, PartitionId, ReplicaUid, StoreId};
use clusterkit_core::replica::{
    LogChangeId, ReadId, ReadLease, RecoveredReplica, ReplicaKey, Replicas, RequestId, Shard,
};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Partition;

use super::checkers::LastReplicaState;
use super::clients::Request;
use super::clock::{Clock, RATE_TRUE, RATES};
use super::coverage::Step;
use super::disk::Disk;
use super::machine::RegisterMachine;
use super::requests::Reading;
use super::settings::Settings;
use super::store::{Snapshot, Store};
use super::world::{Event, World};
use clusterkit_random::Random;

/// A node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: NodeId,
    pub(super) clock: Clock,
    pub(super) disk: Disk,
    pub(super) store: StoreId,
    pub(super) boots: u64,
    pub(super) process: Option<Process>,
    pub(super) paused_until: Instant,
    pub(super) slow_disk_until: Instant,
    /// True if the next sync fails.
    pub(super) sync_fails: bool,
    /// For each replica: the highest offset up to which it has ever been durable.
    pub(super) durable_once: BTreeMap<ReplicaKey, u64>,
    /// True if the node has lost records that it had reported as durable. Reset when it registers.
    pub(super) lost_end: bool,
    /// True if the disk has lost data that the control plane does not know about yet.
    pub(super) lost_something: bool,
}

/// A process of a node.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) run: u64,
    pub(super) started_at: Instant,
    /// Damaged replicas, to be reported in the registration.
    damaged: BTreeMap<PartitionId, ReplicaUid>,
    /// True if acknowledged writes may be missing (rule R3).
    is_doubtful: bool,
    pub(super) incarnation: Incarnation,
    /// The replicas of each shard; empty until the process has registered.
    pub(super) shards: Vec<Replicas>,
    pub(super) machines: BTreeMap<ReplicaKey, RegisterMachine>,
    /// Snapshots that were received and not installed yet.
    pub(super) packages: BTreeMap<ReplicaKey, Rc<Snapshot>>,
    /// Snapshots that are being written to the disk.
    pub(super) installing: BTreeMap<ReplicaKey, (LogChangeId, Rc<Snapshot>)>,
    pub(super) requests: BTreeMap<RequestId, Request>,
    pub(super) reads: BTreeMap<ReadId, Reading>,
    /// Published leases.
    pub(super) leases: BTreeMap<ReplicaKey, ReadLease>,
    pub(super) armed: Option<Instant>,
    pub(super) refreshes_until: Instant,
    pub(super) seen: BTreeMap<PartitionId, LastReplicaState>,
}

impl Process {
    /// Returns the replicas of the shard that has a partition.
    pub(super) fn replicas_mut(&mut self, partition: PartitionId) -> Option<&mut Replicas> {
        self.shards.iter_mut().find(|replicas| replicas.shard().contains(partition))
    }
}

pub(super) fn name(index: usize) -> NodeId {
    NodeId::new(&format!("n{index}")).expect("a letter and a digit")
}

pub(super) fn index(node: &NodeId) -> usize {
    usize::from(node.as_str().as_bytes()[1] - b'0')
}

impl Node {
    pub(super) fn new(index: usize, settings: &Settings, random: &mut Random) -> Self {
        let rate = if settings.rates { random.between(RATES.0, RATES.1) } else { RATE_TRUE };
        Self {
            name: name(index),
            clock: Clock::new(random.millis(0, 1_000_000), rate),
            disk: Disk::default(),
            store: StoreId(index as u64 + 1),
            boots: 1,
            process: None,
            paused_until: Instant::ORIGIN,
            slow_disk_until: Instant::ORIGIN,
            sync_fails: false,
            durable_once: BTreeMap::new(),
            lost_end: false,
            lost_something: false,
        }
    }

    /// Updates how far a replica has ever been durable.
    pub(super) fn note_durable(&mut self, key: ReplicaKey) {
        let durable = self.disk.store(key).map_or(0, |store| store.durable);
        let once = self.durable_once.entry(key).or_default();
        *once = durable.max(*once);
    }

    pub(super) fn runs(&self, run: u64) -> bool {
        self.process.as_ref().is_some_and(|process| process.run == run)
    }

    pub(super) fn is_registered(&self) -> bool {
        !self.shards().is_empty()
    }

    pub(super) fn shards(&self) -> &[Replicas] {
        self.process.as_ref().map_or(&[], |process| &process.shards)
    }

    pub(super) fn shards_mut(&mut self) -> &mut [Replicas] {
        self.process.as_mut().map_or(&mut [], |process| &mut process.shards)
    }

    /// Returns the replicas of the shard that has a partition.
    pub(super) fn replicas(&self, partition: PartitionId) -> Option<&Replicas> {
        self.shards().iter().find(|replicas| replicas.shard().contains(partition))
    }

    pub(super) fn replicas_mut(&mut self, partition: PartitionId) -> Option<&mut Replicas> {
        self.process.as_mut()?.replicas_mut(partition)
    }

    pub(super) fn registration(&self, index: usize) -> Registration {
        let boot = BootId(self.boots << 8 | index as u64);
        let addrs = [7_000, 8_080].map(|port| format!("h{index}:{port}"));
        let process = self.process.as_ref();
        Registration {
            damaged: process.is_some_and(|process| process.is_doubtful),
            replicas_damaged: process.map_or_default(|process| process.damaged.clone()),
            reports_position: true,
            ..Registration::new(self.name.clone(), self.store, boot, addrs)
        }
    }
}

/// Returns true if a starting node has to treat the replica's data as damaged (rule D2).
pub(super) fn is_damaged(store: &Store) -> bool {
    let end = store.end();
    let applied = store.checkpoint.applied;
    store.damaged || end < store.commit_noted || end < applied || applied < store.start()
}

impl Process {
    fn new(run: u64, started_at: Instant) -> Self {
        Self {
            run,
            started_at,
            damaged: BTreeMap::new(),
            is_doubtful: false,
            incarnation: Incarnation(1),
            shards: Vec::new(),
            machines: BTreeMap::new(),
            packages: BTreeMap::new(),
            installing: BTreeMap::new(),
            requests: BTreeMap::new(),
            reads: BTreeMap::new(),
            leases: BTreeMap::new(),
            armed: None,
            refreshes_until: Instant::ORIGIN,
            seen: BTreeMap::new(),
        }
    }
}

// Starting and stopping of processes.
impl World {
    /// Starts the process with which the node forms the cluster.
    pub(super) fn start_first(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.process = Some(Process::new(node.disk.run, node.clock.local(self.now)));
        self.begin_run(index, Incarnation(1));
    }

    /// Returns true if a damaged disk may stay undetected for a while. This requires two other members for
    /// every partition: one may fail before the damage is found, and another one has to remain.
    fn may_hide_damage(&self, index: usize) -> bool {
        let others = |record: &Partition| {
            record.in_sync.iter().filter(|node| **node != name(index) && record.is_electable(node)).count()
        };
        self.control.topology.partitions.iter().all(|record| others(record) >= 2)
    }

    pub(super) fn start(&mut self, index: usize) {
        let may_hide = self.may_hide_damage(index);
        let node = &mut self.nodes[index];
        if node.process.is_some() {
            return;
        }
        node.boots += 1;
        node.paused_until = Instant::ORIGIN;
        let mut process = Process::new(node.disk.run, node.clock.local(self.now));
        process.is_doubtful = node.lost_end;
        // Sometimes the damage is found later, when the data is read.
        if self.random.permille(800) || !may_hide {
            let damaged = node.disk.stores().filter(|(_, store)| is_damaged(store));
            process.damaged = damaged.map(|(key, _)| (key.partition, key.uid)).collect();
        }
        let run = process.run;
        node.process = Some(process);
        self.tell(None, || format!("n{index} starts"));
        self.send_registration(index, run);
    }

    pub(super) fn send_registration(&mut self, index: usize, run: u64) {
        let delay = self.random.millis(1, 30);
        self.after(delay, Event::Register { node: index, run });
    }

    /// Handles the response to a registration, which contains the incarnation.
    pub(super) fn registered(&mut self, index: usize, run: u64, incarnation: Incarnation) {
        let node = &mut self.nodes[index];
        if !node.runs(run) || node.is_registered() {
            return;
        }
        self.begin_run(index, incarnation);
        self.tell(None, || format!("n{index} is registered as run {incarnation}"));
        self.cover(Step::Register);
        self.show_topology(index);
    }

    fn begin_run(&mut self, index: usize, incarnation: Incarnation) {
        let config = self.settings.config.clone();
        let shard_count = self.random.pick(&[1, 1, 2, 4]).unwrap_or(1);
        let node = &mut self.nodes[index];
        let keys: Vec<_> = node.disk.stores().map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| node.note_durable(key));
        let Some(process) = node.process.as_mut() else { return };
        process.incarnation = incarnation;
        let mut recovered: BTreeMap<ReplicaKey, RecoveredReplica> = BTreeMap::new();
        for (key, store) in node.disk.stores() {
            let is_known = process.damaged.contains_key(&key.partition);
            recovered
                .insert(*key, RecoveredReplica { damaged: store.damaged && is_known, ..store.recovered() });
            process.machines.insert(*key, RegisterMachine::clone(&store.checkpoint));
        }
        let whole = || {
            Replicas::new(
                config.clone(),
                node.name.clone(),
                incarnation,
                process.started_at,
                recovered.clone(),
            )
        };
        process.shards = Shard::all(shard_count).map(|shard| whole().for_shard(shard)).collect();
    }

    /// Ends the process, which loses its memory. The first `kept` unsynced changes of the disk survive.
    pub(super) fn crash(&mut self, index: usize, kept: usize, records: u64) {
        let node = &mut self.nodes[index];
        node.process = None;
        node.sync_fails = false;
        node.disk.crash(kept, records);
        self.tell(None, || format!("n{index} crashes; {kept} unsynced changes survive"));
        self.check_disk(index);
    }

    /// Kills the process. Data in the operating system's cache survives.
    pub(super) fn kill(&mut self, index: usize) {
        if self.nodes[index].process.is_some() {
            let unsynced = self.nodes[index].disk.unsynced();
            // Changes that the process has not written yet are lost with it.
            let keeps_all = self.settings.acks_before_sync || self.random.permille(700);
            let kept = if keeps_all { unsynced } else { self.random.index(unsynced + 1) };
            let records = self.random.below(4);
            self.crash(index, kept, records);
        }
    }

    /// Marks the loss of data that was reported as durable before its sync.
    pub(super) fn lose_end_of_lazy(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.lost_end |= self.settings.acks_before_sync;
        node.lost_something |= self.settings.acks_before_sync;
    }

    /// Cuts the power of the machine. Unsynced changes are lost, except for the first ones. The monotonic
    /// clock starts again.
    pub(super) fn cut_power(&mut self, index: usize) {
        let unsynced = self.nodes[index].disk.unsynced();
        let kept = if self.random.permille(600) { 0 } else { self.random.index(unsynced + 1) };
        self.lose_end_of_lazy(index);
        let (records, local) = (self.random.below(4), self.random.millis(0, 100_000));
        self.crash(index, kept, records);
        self.nodes[index].clock.restart(self.now, local);
    }
}
