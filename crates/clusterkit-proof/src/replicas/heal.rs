//! Checks invariant I15: the cluster recovers within 30 s after the faults have stopped.

use std::time::Duration;

use clusterkit_core::control::Command;
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::RoleStatus;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Partition;

use super::checkers::TruePartition;
use super::coverage::Step;
use super::node::index;
use super::world::{Event, World};

/// Maximum duration of a recovery.
const HEAL_MAX: Duration = Duration::from_secs(30);
/// Additional time for the requests that show a recovery.
const PROBES_MAX: Duration = Duration::from_secs(5);
/// Interval at which the state of the cluster is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl World {
    /// Stops all faults, and waits until the cluster has recovered. Then checks that every partition serves
    /// a new write and a new read. Returns the duration.
    pub(super) fn heal(&mut self) -> Duration {
        let began = self.now;
        self.stop_faults();
        let limit = began + HEAL_MAX;
        self.wait_until_healthy(limit);
        let limit = limit + PROBES_MAX;
        self.ask_for_service(limit);
        // The probes succeed without a replica that has left the in-sync set, or that doesn't apply them.
        self.wait_until_healthy(limit);
        self.cover(Step::Heal);
        self.now.since(began)
    }

    /// Waits until all replicas are in sync, and have applied the records that are committed now.
    fn wait_until_healthy(&mut self, limit: Instant) {
        let floors: Vec<_> = self.ghosts.iter().map(TruePartition::end).collect();
        while self.now < limit && self.violation.is_none() && self.find_unhealthy(&floors).is_some() {
            self.run_until(self.now + POLL_INTERVAL);
        }
        if let Some((partition, why)) = self.find_unhealthy(&floors) {
            self.violate("I15", Some(partition), || format!("after {HEAL_MAX:?} without faults: {why}"));
        }
    }

    fn stop_faults(&mut self) {
        self.are_faults_stopped = true;
        self.network.heal();
        self.tell(None, || "faults stop".to_owned());
        let stay = self.nodes.iter().map(|node| Command::CancelDrain { node: node.name.clone() }).collect();
        self.propose_commands(stay);
        for node in 0..self.nodes.len() {
            let state = &mut self.nodes[node];
            state.sync_fails = false;
            state.paused_until = state.paused_until.min(self.now);
            state.slow_disk_until = Instant::ORIGIN;
            if state.process.is_none() {
                let delay = self.random.millis(0, 300);
                self.after(delay, Event::Start(node));
            }
        }
    }

    /// Sends a write and a read to every partition.
    fn ask_for_service(&mut self, limit: Instant) {
        for partition in (0..self.settings.partitions).map(PartitionId) {
            for reads in [false, true] {
                if self.violation.is_none() {
                    self.ask_one(partition, reads, limit);
                }
            }
        }
    }

    fn ask_one(&mut self, partition: PartitionId, reads: bool, limit: Instant) {
        self.begin_probe(partition, reads);
        while self.now < limit && self.violation.is_none() && self.is_probed() != Some(true) {
            if self.is_probed().is_none() {
                self.begin_probe(partition, reads);
            }
            self.run_until(self.now + Duration::from_millis(20));
        }
        if self.is_probed() != Some(true) {
            let what = if reads { "read" } else { "write" };
            self.violate("I15", Some(partition), || format!("a new {what} is not served"));
        }
    }

    /// Returns the first partition that has not recovered, and the reason.
    fn find_unhealthy(&self, floors: &[u64]) -> Option<(PartitionId, String)> {
        let topology = &self.control.topology;
        topology.partitions.iter().find_map(|record| {
            let why = self.unhealthy_reason(record, floors[record.id.index()]);
            why.map(|why| (record.id, why))
        })
    }

    fn unhealthy_reason(&self, record: &Partition, floor: u64) -> Option<String> {
        let partition = record.id;
        let Some(leader) = record.leader.as_ref().map(index) else { return Some("no leader".to_owned()) };
        let Some(status) = self.status(leader, partition) else {
            return Some("the leader has no replica".to_owned());
        };
        if !matches!(status.role, RoleStatus::Leader { active: true, writable: true, .. }) {
            return Some(format!("n{leader} should be an active leader, but is {:?}", status.role));
        }
        if record.in_sync.len() != record.replicas.len() || !record.tainted.is_empty() {
            return Some(format!(
                "replicas {:?}, in sync {:?}, tainted {:?}",
                record.replicas, record.in_sync, record.tainted
            ));
        }
        if record.replicas.len() < self.settings.copies as usize || record.replica_move.is_some() {
            return Some(format!("replicas are missing or moving: {:?}", record.replica_move));
        }
        record.replicas.iter().find_map(|replica| {
            let node = index(&replica.node);
            let other = self.status(node, partition).filter(|other| other.key.uid == replica.uid);
            let Some((other, store)) =
                other.and_then(|other| self.nodes[node].disk.store(other.key).map(|store| (other, store)))
            else {
                return Some(format!("n{node} has no replica"));
            };
            if store.damaged || other.damaged {
                return Some(format!("the replica of n{node} is damaged"));
            }
            // Followers lag slightly behind while clients write. I7 compares the effects of all applied records.
            (other.epoch != status.epoch || other.applied < floor).then(|| {
                format!("n{node} has applied {} records, and knows epoch {}", other.applied, other.epoch)
            })
        })
    }

    /// Starts new faults.
    pub(super) fn resume_faults(&mut self) {
        self.are_faults_stopped = false;
        self.start_faults();
    }
}
