//! Tests of flow control with a follower that takes no messages for a while: the data in flight to it is
//! limited, other nodes don't wait for it, and it gets all records in the end.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::super::*;
use super::lab;
use super::node;
use crate::id::{Epoch, Incarnation, PartitionId, ReplicaUid, TopologyVersion};
use crate::time::Instant;
use crate::topology::Topology;

const PARTITIONS: u32 = 8;
const PAYLOAD_BYTES: usize = 152;
const RECORD: usize = PAYLOAD_BYTES + RECORD_BYTES;
const WRITES: u64 = 100;

/// Node a, which leads all partitions. Node c takes every message at once, and node b takes a message when
/// the test says so.
struct Leader {
    replicas: Replicas,
    now: Instant,
    logs: BTreeMap<PartitionId, Vec<Record>>,
    window_usage: VecDeque<Sent>,
    /// End of the log of each partition on b and c.
    matched: BTreeMap<(PartitionId, NodeId), u64>,
    under_way_bytes_max: usize,
}

/// Message in flight to b.
#[derive(Clone, Copy)]
struct Sent {
    partition: PartitionId,
    end: u64,
    commit: u64,
    bytes: usize,
}

impl Leader {
    fn new(config: Config) -> Self {
        Self::of(config, &topology())
    }

    fn of(config: Config, topology: &Topology) -> Self {
        let mut replicas = Replicas::new(config, node("a"), Incarnation(1), Instant::ORIGIN, BTreeMap::new());
        let now = Instant::at(Duration::from_secs(100));
        replicas.handle_topology(now, 0, &Arc::new(topology.clone()));
        let mut leader = Self {
            replicas,
            now,
            logs: BTreeMap::new(),
            window_usage: VecDeque::new(),
            matched: BTreeMap::new(),
            under_way_bytes_max: 0,
        };
        for partition in partitions() {
            for name in ["b", "c"] {
                leader.hear(name, partition, ReplicaMessageBody::Attach { log_end: 0, last_epoch: Epoch(0) });
            }
        }
        leader.settle();
        leader
    }

    fn hear(&mut self, from: &str, partition: PartitionId, body: ReplicaMessageBody) {
        let uid = ReplicaUid(if from == "b" { 2 } else { 3 });
        let (epoch, incarnation) = (Epoch(1), Incarnation(1));
        let message = Message::Replica(ReplicaMessage { partition, epoch, uid, incarnation, body });
        self.replicas.handle_message(self.now, 0, &node(from), message);
    }

    fn write(&mut self, partition: PartitionId) {
        let entry = Operation::Write { request: None, payload: Bytes::from(vec![7; PAYLOAD_BYTES]) };
        let write = Write { entry, ack: Ack::Leader, wall_ms: 0 };
        self.replicas.propose(self.now, partition, write).expect("the write is accepted");
        self.settle();
    }

    fn settle(&mut self) {
        while let Some(action) = self.replicas.poll_action() {
            self.carry_out(action);
        }
        let window_usage: usize = self.window_usage.iter().map(|sent| sent.bytes).sum();
        self.under_way_bytes_max = self.under_way_bytes_max.max(window_usage);
    }

    fn carry_out(&mut self, action: Action) {
        let now = self.now;
        match action {
            Action::Apply { replica, first, records } => {
                self.replicas.handle_applied(now, 0, replica, first + records.len() as u64);
            }
            Action::Fetch { replica, token, range, .. } => {
                let log = &self.logs[&replica.partition];
                let records = log[range.start as usize..(range.start as usize + 1)].to_vec();
                self.replicas.handle_fetched(now, 0, replica, token, range.start, records);
            }
            Action::Log { replica, op, change } => {
                if let LogChange::Append { records, .. } = change {
                    self.logs.entry(replica.partition).or_default().extend(records);
                }
                self.replicas.handle_durable(now, 0, replica, op);
            }
            Action::Send { to, message: Message::Replica(message) } => self.send(&to, message),
            _ => {}
        }
    }

    fn send(&mut self, to: &NodeId, message: ReplicaMessage) {
        let ReplicaMessageBody::Append { start, records, commit, .. } = message.body else { return };
        let (end, bytes) = (start + records.len() as u64, records.iter().map(Record::bytes).sum());
        let sent = Sent { partition: message.partition, end, commit, bytes };
        if *to == node("b") { self.window_usage.push_back(sent) } else { self.acknowledge("c", sent) }
    }

    fn acknowledge(&mut self, name: &str, Sent { partition, end, commit, .. }: Sent) {
        self.matched.insert((partition, node(name)), end);
        // A follower knows a commit offset only up to the end of its own log.
        self.hear(name, partition, ReplicaMessageBody::Ack { durable: end, commit: commit.min(end) });
    }

    /// Delivers the next message to node b. Returns false if there is none.
    fn take_one(&mut self) -> bool {
        self.take_next(|_| true)
    }

    /// Delivers the first message to node b that matches `wanted`, before all others.
    fn take_next(&mut self, wanted: fn(&Sent) -> bool) -> bool {
        let at = self.window_usage.iter().position(wanted);
        let next = at.and_then(|at| self.window_usage.remove(at));
        if let Some(sent) = next {
            self.acknowledge("b", sent);
            self.settle();
        }
        next.is_some()
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.replicas.handle_timeout(self.now, 0);
        self.settle();
    }

    fn matched(&self, name: &str) -> Vec<u64> {
        partitions().map(|partition| self.matched[&(partition, node(name))]).collect()
    }
}

fn partitions() -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(PartitionId)
}

fn topology() -> Topology {
    let mut topology = lab::topology("a", &["a", "b", "c"]);
    topology.version = TopologyVersion(1);
    let record = topology.partitions[0].clone();
    let records = partitions().map(|id| Arc::new(Partition { id, ..record.as_ref().clone() }));
    topology.partitions = records.collect();
    topology
}

fn config() -> Config {
    Config {
        window_bytes: 30 * RECORD,
        node_window_bytes: 40 * RECORD,
        batch_bytes: 10 * RECORD,
        ..Config::default()
    }
}

#[test]
fn a_blocked_node_gets_at_most_its_window_and_does_not_delay_others() {
    let mut leader = Leader::new(config());
    while leader.take_one() {}
    for _ in 0..WRITES {
        partitions().for_each(|partition| leader.write(partition));
    }
    assert_eq!(leader.matched("c"), [WRITES + 1; PARTITIONS as usize], "c doesn't wait for b");
    assert_eq!(leader.matched("b"), [1; PARTITIONS as usize]);
    assert!(leader.under_way_bytes_max <= 41 * RECORD, "{}", leader.under_way_bytes_max);
}

#[test]
fn partitions_take_turns_until_the_node_has_everything() {
    let mut leader = Leader::new(config());
    while leader.take_one() {}
    for _ in 0..WRITES {
        partitions().for_each(|partition| leader.write(partition));
    }
    let mut apart_max = 0;
    while leader.take_one() {
        let matched = leader.matched("b");
        let (least, most) = (matched.iter().min(), matched.iter().max());
        apart_max = apart_max.max(most.unwrap_or(&0) - least.unwrap_or(&0));
    }
    assert_eq!(leader.matched("b"), [WRITES + 1; PARTITIONS as usize]);
    assert!(leader.under_way_bytes_max <= 41 * RECORD, "{}", leader.under_way_bytes_max);
    assert!(apart_max <= 40, "no partition is a whole window ahead of another: {apart_max}");
}

#[test]
fn every_waiting_partition_gets_its_turn_eventually() {
    let mut leader = Leader::new(config());
    while leader.take_one() {}
    for _ in 0..WRITES {
        partitions().for_each(|partition| leader.write(partition));
    }
    let mut steps = 0;
    while leader.matched("b").iter().any(|matched| *matched <= WRITES) && steps < 10_000 {
        leader.take_one();
        leader.pass(Duration::from_millis(10));
        leader.write(PartitionId(0));
        steps += 1;
    }
    assert!(leader.matched("b").iter().all(|matched| *matched > WRITES), "{:?}", leader.matched("b"));
}

#[test]
fn memory_for_a_blocked_node_is_limited_for_all_partitions_together() {
    let tails_bytes_max = 100 * RECORD;
    let mut leader = Leader::new(Config { tails_bytes_max, ..config() });
    for _ in 0..WRITES {
        partitions().for_each(|partition| leader.write(partition));
    }
    let kept = leader.replicas.tails_bytes();
    assert!(kept <= tails_bytes_max + PARTITIONS as usize * RECORD, "{kept}");
    while leader.take_one() {}
    assert_eq!(leader.matched("b"), [WRITES + 1; PARTITIONS as usize]);
}

/// More records are committed than b has. b is not in the in-sync set, and is not added because the
/// topology doesn't know its current run yet.
#[test]
fn a_follower_that_knows_all_it_can_gets_no_repeated_messages() {
    let mut topology = topology();
    for record in &mut topology.partitions {
        Arc::make_mut(record).in_sync.remove(&node("b"));
    }
    let known = topology.nodes.get_mut(&node("b")).expect("a node");
    Arc::make_mut(known).incarnation = Incarnation(2);
    let mut leader = Leader::of(config(), &topology);
    while leader.take_one() {}
    for _ in 0..WRITES {
        partitions().for_each(|partition| leader.write(partition));
    }
    let is_of_first = |sent: &Sent| sent.partition == PartitionId(0);
    while leader.take_next(is_of_first) {}
    let has = leader.matched("b")[0];
    assert!(has <= WRITES, "the other partitions use the whole window: {has}");
    leader.pass(Config::default().resend);
    let asked = leader.window_usage.iter().filter(|sent| is_of_first(sent) && sent.bytes == 0).count();
    assert_eq!(asked, 0, "b knows that all its records are committed, and waits for its turn");
}
