//! Checks invariant I15: the cluster recovers within 30 s after the faults have stopped.

use std::time::Duration;

use clusterkit_core::control::Command;
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::RoleStatus;
use clusterkit_core::time::Instant;

use super::coverage::Step;
use super::node::index;
use super::world::{Event, World};

/// Maximum duration of a recovery.
const HEAL_MAX: Duration = Duration::from_secs(30);
/// Interval at which the state of the cluster is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl World {
    /// Stops all faults, and waits until the cluster has recovered. Then checks that every partition serves
    /// a new write and a new read. Returns the duration.
    pub(super) fn heal(&mut self) -> Duration {
        let began = self.now;
        self.stop_faults();
        let limit = began + HEAL_MAX;
        while self.now < limit && self.violation.is_none() && self.find_unhealthy().is_some() {
            self.run_until(self.now + POLL_INTERVAL);
        }
        if let Some((partition, why)) = self.find_unhealthy() {
            self.violate("I15", Some(partition), || format!("after {HEAL_MAX:?} without faults: {why}"));
        }
        self.ask_for_service(limit);
        self.cover(Step::Heal);
        self.now.since(began)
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
                    self.ask_one(partition, reads, limit + Duration::from_secs(5));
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
    fn find_unhealthy(&self) -> Option<(PartitionId, String)> {
        let topology = &self.control.topology;
        topology.partitions.iter().find_map(|record| {
            let why = self.unhealthy_reason(record.id);
            why.map(|why| (record.id, why))
        })
    }

    fn unhealthy_reason(&self, partition: PartitionId) -> Option<String> {
        let record = self.control.topology.partition(partition)?;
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
            let other = self.status(node, partition)?;
            let store = self.nodes[node].disk.store(other.key)?;
            let own = self.nodes[leader].disk.store(status.key)?;
            // Followers lag slightly behind while clients write.
            let end = store.end().min(own.end());
            let equal = store.hash(end) == own.hash(end) && own.end() - end < 200 && store.end() - end < 200;
            let well = equal && !other.damaged && other.epoch == status.epoch;
            (!well).then(|| format!("n{node} has {} of {} records", store.end(), own.end()))
        })
    }

    /// Starts new faults.
    pub(super) fn resume_faults(&mut self) {
        self.are_faults_stopped = false;
        self.start_faults();
    }
}
