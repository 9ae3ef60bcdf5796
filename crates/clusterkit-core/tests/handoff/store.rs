//! Simple storage as a user would build it on hooks and leases, with clients that write to it.
//!
//! For each write, the leader takes a permit and sends the write to all nodes with a replica of the
//! partition. A write is acknowledged when the lease is still valid and every required node has stored the
//! write. The required nodes are the in-sync set at the time of the permit, and the other nodes that have
//! copied the data from this leader, until a record of the partition shows that their copy doesn't count
//! any more. A node refuses writes of an epoch that is older than the newest one it knows, and of an epoch
//! that it has sealed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clusterkit_core::handoff::{HookCall, Token};
use clusterkit_core::id::{Epoch, PartitionId, PartitionVersion, ReplicaUid};
use clusterkit_core::topology::Partition;

use crate::node::ProcessEvent;
use crate::planted::Mistake;
use crate::world::{Event, World, index, name};

/// Data of a partition on the disk of a node.
pub(crate) struct Place {
    pub(crate) uid: ReplicaUid,
    epoch: Epoch,
    sealed: Option<Epoch>,
    /// Stored writes, each with the epoch of its leader.
    pub(crate) writes: BTreeMap<u64, Epoch>,
}

/// Lease of a partition on a node.
pub(crate) struct Gate {
    pub(crate) epoch: Epoch,
    pub(crate) phase: GatePhase,
    /// Version of the record that applies to new writes.
    version: PartitionVersion,
    holders: Vec<(usize, ReplicaUid)>,
    in_sync: BTreeSet<usize>,
    /// Replicas that copied from this leader in this epoch, each with its uid and its number of lapses.
    pub(crate) attached: BTreeMap<usize, (ReplicaUid, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GatePhase {
    /// No new permits are granted. Report with the token when no permit is pending.
    Closing(Token),
    /// The lease has ended. If there is a token, still report when no permit is pending.
    Ended(Option<Token>),
    Open,
}

/// Write in progress.
pub(crate) struct Permit {
    pub(crate) partition: PartitionId,
    pub(crate) epoch: Epoch,
    version: PartitionVersion,
    holders: BTreeSet<usize>,
    in_sync: BTreeSet<usize>,
    stored: BTreeSet<usize>,
    pace: Pace,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// The leader is the last node to store the write, and is slow.
    LeaderLast,
    /// The client confirms the write late.
    Lingers,
    Swift,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum StoreEvent {
    /// The time for a write is over, whether it was confirmed or not.
    Ended(u64),
    /// A write request reaches a node.
    Store(StoreRequest),
    /// A node has stored a write.
    Stored(u64, usize),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreRequest {
    write: u64,
    from: usize,
    partition: PartitionId,
    uid: ReplicaUid,
    epoch: Epoch,
}

// Writes.
impl World {
    /// Lets a client write to a random partition, at every node that accepts the write.
    pub(crate) fn write_something(&mut self) {
        let pause = self.random.millis(20, 160);
        self.after(pause, Event::Client);
        let partition = PartitionId(self.random.below(u64::from(self.settings.partitions)) as u32);
        self.note_writable(partition);
        for node in 0..self.nodes.len() {
            if self.is_awake(node) {
                self.begin_write(node, partition);
            }
        }
    }

    fn begin_write(&mut self, node: usize, partition: PartitionId) {
        let pace = match self.random.below(100) {
            0..=3 if !self.quiet => Pace::Lingers,
            4..=9 if !self.quiet => Pace::LeaderLast,
            _ => Pace::Swift,
        };
        self.write_last += 1;
        let write = self.write_last;
        let process = self.process_mut(node);
        let Some(gate) = process.gates.get(&partition) else { return };
        if gate.phase != GatePhase::Open {
            return;
        }
        let (epoch, version, in_sync) = (gate.epoch, gate.version, gate.in_sync.clone());
        let holders = gate.holders.clone();
        let (stored, nodes) = (BTreeSet::new(), holders.iter().map(|(holder, _)| *holder).collect());
        let permit = Permit { partition, epoch, version, holders: nodes, in_sync, stored, pace };
        process.permits.insert(write, permit);
        for (holder, uid) in holders {
            let request = StoreRequest { write, from: node, partition, uid, epoch };
            if holder == node && pace == Pace::LeaderLast {
                let delay = self.random.millis(50, 1_500);
                self.tell_process(delay, node, ProcessEvent::Store(StoreEvent::Store(request)));
            } else {
                self.tell_store(node, holder, StoreEvent::Store(request));
            }
        }
        let ends = match pace {
            Pace::Swift => self.random.millis(300, 900),
            Pace::Lingers | Pace::LeaderLast => self.random.millis(200, 4_000),
        };
        self.tell_process(ends, node, ProcessEvent::Store(StoreEvent::Ended(write)));
    }

    pub(crate) fn store_step(&mut self, node: usize, event: StoreEvent) {
        match event {
            StoreEvent::Ended(write) => {
                if !self.confirm(node, write) {
                    self.check_written(node, write);
                }
                self.drop_permit(node, write);
            }
            StoreEvent::Store(request) => self.store(node, request),
            StoreEvent::Stored(write, holder) => self.stored(node, write, holder),
        }
    }

    fn store(&mut self, node: usize, request: StoreRequest) {
        let StoreRequest { write, from, partition, uid, epoch } = request;
        let fenced = !self.makes(Mistake::Unfenced);
        let node_state = &mut self.nodes[node];
        let Some(process) = &node_state.process else { return };
        let Some(place) = node_state.disk.places.get_mut(&partition) else { return };
        let opened = process.prepared.contains(&(partition, uid)) && place.uid == uid;
        if !opened || (fenced && (place.epoch > epoch || place.sealed >= Some(epoch))) {
            return;
        }
        place.epoch = place.epoch.max(epoch);
        place.writes.insert(write, epoch);
        self.tell_store(node, from, StoreEvent::Stored(write, node));
    }

    /// Sends a message between the storages of two nodes. It is lost if they can't reach each other.
    fn tell_store(&mut self, from: usize, to: usize, event: StoreEvent) {
        if self.reach(from, to) {
            let delay = self.latency(0, 12);
            self.tell_process(delay, to, ProcessEvent::Store(event));
        }
    }

    pub(crate) fn reach(&self, one: usize, other: usize) -> bool {
        let alone = |node: usize| self.nodes[node].alone && self.nodes[node].cut_until > self.now;
        one == other || !(alone(one) || alone(other))
    }

    fn stored(&mut self, node: usize, write: u64, holder: usize) {
        let Some(permit) = self.process_mut(node).permits.get_mut(&write) else { return };
        permit.stored.insert(holder);
        if permit.pace != Pace::Lingers && self.confirm(node, write) {
            self.drop_permit(node, write);
        }
    }

    /// Acknowledges a write if enough nodes have stored it. Returns true if they have.
    fn confirm(&mut self, node: usize, write: u64) -> bool {
        let careless = self.makes(Mistake::CopiesUncounted);
        let process = self.process_mut(node);
        let Some(permit) = process.permits.get(&write) else { return false };
        let Some(gate) = process.gates.get(&permit.partition) else { return false };
        let holds = gate.epoch == permit.epoch && !matches!(gate.phase, GatePhase::Ended(_));
        let copies = gate.attached.keys().filter(|copy| !careless && permit.holders.contains(copy));
        let enough = permit.in_sync.iter().chain(copies).all(|holder| permit.stored.contains(holder));
        let (partition, epoch) = (permit.partition, permit.epoch);
        if holds && enough {
            self.note_acknowledged(partition, epoch, write);
        }
        holds && enough
    }

    fn drop_permit(&mut self, node: usize, write: u64) {
        let Some(permit) = self.process_mut(node).permits.remove(&write) else { return };
        self.answer_drained(node, permit.partition, permit.epoch);
    }

    /// Reports that no permit is pending any more, if a hook waits for this.
    fn answer_drained(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        let hasty = self.makes(Mistake::DrainedAtOnce);
        let process = self.process_mut(node);
        let Some(gate) = process.gates.get_mut(&partition).filter(|gate| gate.epoch == epoch) else { return };
        let out =
            process.permits.values().any(|permit| (permit.partition, permit.epoch) == (partition, epoch));
        let (GatePhase::Closing(token) | GatePhase::Ended(Some(token))) = gate.phase else { return };
        if !out || hasty {
            let delay = self.random.millis(0, 5);
            self.tell_process(delay, node, ProcessEvent::Drained(partition, token));
        }
    }
}

// Leases.
impl World {
    fn record(&self, node: usize, partition: PartitionId) -> Option<Partition> {
        self.nodes[node].member().and_then(|member| member.topology.partition(partition)).cloned()
    }

    pub(crate) fn open(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        self.check_open(node, partition, epoch);
        let gates = &mut self.process_mut(node).gates;
        let attached = gates.get_mut(&partition).filter(|gate| gate.epoch == epoch);
        let attached = attached.map_or_default(|gate| std::mem::take(&mut gate.attached));
        let gate = Gate {
            epoch,
            phase: GatePhase::Open,
            version: PartitionVersion(0),
            holders: Vec::new(),
            in_sync: BTreeSet::new(),
            attached,
        };
        gates.insert(partition, gate);
        self.adopt(node, partition);
    }

    pub(crate) fn adopt(&mut self, node: usize, partition: PartitionId) {
        let Some(record) = self.record(node, partition) else { return };
        let Some(gate) = self.process_mut(node).gates.get_mut(&partition) else { return };
        gate.version = record.version;
        gate.holders = record.replicas.iter().map(|replica| (index(&replica.node), replica.uid)).collect();
        gate.in_sync = record.in_sync.iter().map(index).collect();
    }

    pub(crate) fn close(&mut self, node: usize, token: Token, partition: PartitionId, epoch: Epoch) {
        let Some(gate) = self.process_mut(node).gates.get_mut(&partition) else { return };
        gate.phase = match gate.phase {
            GatePhase::Ended(_) => GatePhase::Ended(Some(token)),
            GatePhase::Closing(_) | GatePhase::Open => GatePhase::Closing(token),
        };
        self.answer_drained(node, partition, epoch);
    }

    pub(crate) fn end(&mut self, node: usize, partition: PartitionId, epoch: Epoch) {
        if self.makes(Mistake::LeaseOutlivesEpoch) {
            return;
        }
        let Some(gate) = self.process_mut(node).gates.get_mut(&partition) else { return };
        if gate.epoch == epoch {
            gate.phase = match gate.phase {
                GatePhase::Closing(token) => GatePhase::Ended(Some(token)),
                GatePhase::Ended(token) => GatePhase::Ended(token),
                GatePhase::Open => GatePhase::Ended(None),
            };
        }
    }
}

// Copies, from the perspective of their source.
impl World {
    /// Returns true if `source` has adopted `version`, and all writes that began before that have ended.
    pub(crate) fn serves_copies(
        &self,
        source: usize,
        partition: PartitionId,
        epoch: Epoch,
        version: PartitionVersion,
    ) -> bool {
        let Some(process) = self.nodes[source].process.as_ref().filter(|_| self.is_awake(source)) else {
            return false;
        };
        let Some(gate) = process.gates.get(&partition) else { return false };
        if gate.epoch != epoch || matches!(gate.phase, GatePhase::Ended(_)) {
            return false;
        }
        let mut permits = process.permits.values().filter(|permit| permit.partition == partition);
        let settled = gate.version >= version && permits.all(|permit| permit.version >= version);
        settled || self.makes(Mistake::CopiedTooEarly)
    }

    /// From now on, writes need the replica on `node`. Returns false if this source no longer leads, or if
    /// it knows that the copy wouldn't count, because the node is dead or has fallen out of sync since.
    pub(crate) fn attach(
        &mut self,
        source: usize,
        node: usize,
        partition: PartitionId,
        epoch: Epoch,
        copy: (ReplicaUid, u64),
    ) -> bool {
        let Some(record) = self.record(source, partition) else { return false };
        let Some(process) = &mut self.nodes[source].process else { return false };
        let Some(gate) = process.gates.get_mut(&partition) else { return false };
        let leads = gate.epoch == epoch && !matches!(gate.phase, GatePhase::Ended(_));
        let live = process.member.as_ref().is_some_and(|member| member.topology.is_live(&name(node)));
        if !leads || !live || !counts(&record, node, copy) {
            return false;
        }
        gate.attached.insert(node, copy);
        true
    }

    /// Removes copies that no longer count according to the newest topology of `node`.
    pub(crate) fn detach(&mut self, node: usize) {
        if self.makes(Mistake::CopiesKept) {
            return;
        }
        let Some(process) = &mut self.nodes[node].process else { return };
        let Some(member) = &process.member else { return };
        for (partition, gate) in &mut process.gates {
            let Some(record) = member.topology.partition(*partition) else { continue };
            gate.attached.retain(|holder, copy| counts(record, *holder, *copy));
        }
    }
}

/// Returns true if the copy on `node` is in sync according to `record`, or can become so without being
/// copied again.
fn counts(record: &Partition, node: usize, (uid, lapses): (ReplicaUid, u64)) -> bool {
    let node = name(node);
    let placed = record.replica(&node);
    record.in_sync.contains(&node)
        || placed.is_some_and(|replica| (replica.uid, replica.out_of_sync_count) == (uid, lapses))
}

// Effects of hooks.
impl World {
    pub(crate) fn take_effect(&mut self, node: usize, call: &HookCall) {
        let unfenced = self.makes(Mistake::Unfenced);
        let node_state = &mut self.nodes[node];
        let Some(process) = &mut node_state.process else { return };
        let places = &mut node_state.disk.places;
        match call {
            HookCall::Prepare { partition, uid } => {
                process.prepared.insert((*partition, *uid));
                let empty = || Place { uid: *uid, epoch: Epoch(0), sealed: None, writes: BTreeMap::new() };
                places.entry(*partition).or_insert_with(empty);
            }
            HookCall::CatchUp { .. } => {}
            HookCall::Seal { partition, epoch, .. } => {
                if let Some(place) = places.get_mut(partition) {
                    place.sealed = place.sealed.max(Some(*epoch));
                }
            }
            HookCall::Activate { partition, epoch, .. } => {
                if let Some(place) = places.get_mut(partition).filter(|_| !unfenced) {
                    place.epoch = place.epoch.max(*epoch);
                    place.sealed = place.sealed.filter(|sealed| sealed > epoch);
                }
            }
            HookCall::Release { partition, uid } => {
                process.prepared.remove(&(*partition, *uid));
                if places.get(partition).is_some_and(|place| place.uid == *uid) {
                    places.remove(partition);
                }
            }
        }
    }

    /// Removes some of the data that a node holds.
    pub(crate) fn damage(&mut self, node: usize) {
        let writes = self.nodes[node].disk.places.values_mut().map(|place| &mut place.writes);
        for writes in writes {
            let kept = self.random.below(100);
            writes.retain(|write, _| (write * 7_919) % 100 < kept);
        }
        self.nodes[node].damaged = true;
    }

    pub(crate) fn served_since(&self, duration: Duration) -> bool {
        let since = |partition| self.ghost.acknowledged_at(partition);
        (0..self.settings.partitions)
            .map(PartitionId)
            .all(|partition| since(partition).is_some_and(|at| self.now.since(at) <= duration))
    }
}
