//! I7: every write that was acknowledged with `ack=quorum` or `ack=all` is in C, and every request of a
//! session took effect once, in the same way on every replica. A write with `ack=leader` is on the leader's disk.
//!
//! Reasons: rules W3 and W7.

use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::{Ack, SessionRequest};

use super::super::clients::{ClientOperation, Request};
use super::super::machine::Effect;
use super::super::world::World;
use super::key_of;

impl World {
    /// Checks a write that a node is about to acknowledge.
    pub(in super::super) fn check_acknowledged(
        &mut self,
        node: usize,
        request: &Request,
        epoch: Epoch,
        offset: u64,
    ) {
        let partition = request.partition;
        if offset >= self.ghosts[partition.index()].end() {
            self.catch_up_with_commit(node, partition);
        }
        let committed = self.ghosts[partition.index()].op(offset);
        let expected = if matches!(request.asked, ClientOperation::Open { .. }) { 0 } else { request.op };
        if committed != Some(expected) {
            self.violate("I7", Some(partition), || {
                format!(
                    "n{node} acknowledges {expected} at {offset}, epoch {epoch}; committed: {committed:?}"
                )
            });
        }
        if request.ack() == Some(Ack::All) {
            self.check_all_have(node, partition, offset);
        }
    }

    /// Checks a write with `ack=leader` that a node is about to acknowledge.
    pub(in super::super) fn check_written(&mut self, node: usize, partition: PartitionId, offset: u64) {
        let key = self.status(node, partition).map(|status| status.key);
        let durable = key.and_then(|key| self.nodes[node].disk.store(key)).map_or(0, |store| store.durable);
        if durable <= offset {
            self.violate("I7", Some(partition), || {
                format!("n{node} acknowledges {offset} as written, but has {durable} records on its disk")
            });
        }
    }

    /// Checks that all replicas that the leader knows have the record.
    fn check_all_have(&mut self, node: usize, partition: PartitionId, offset: u64) {
        let Some(topology) = self.nodes[node].replicas(partition).map(|replicas| replicas.topology().clone())
        else {
            return;
        };
        let Some(record) = topology.partition(partition) else { return };
        for (other, key) in record.replicas.iter().filter_map(|replica| key_of(record, &replica.node)) {
            // Replicas that have been dropped or damaged since count as well.
            let durable = self.nodes[other].durable_once.get(&key).copied().unwrap_or(0);
            if durable <= offset {
                self.violate("I7", Some(partition), || {
                    format!("n{node} acknowledges {offset} for all, but n{other} had {durable} records")
                });
            }
        }
    }

    /// Checks the effect of a record that a replica has applied.
    pub(in super::super) fn check_effect(
        &mut self,
        node: usize,
        partition: PartitionId,
        offset: u64,
        effect: Effect,
        digest: u64,
    ) {
        if offset >= self.ghosts[partition.index()].end() {
            self.catch_up_with_commit(node, partition);
        }
        self.check_applied_committed(node, partition, offset);
        let ghost = &mut self.ghosts[partition.index()];
        if let Some(known) = ghost.effects.get(offset as usize) {
            if *known != (effect, digest) {
                let known = *known;
                self.violate("I7", Some(partition), || {
                    format!("record {offset} had effect {effect:?} on n{node}, elsewhere {known:?}")
                });
            }
            return;
        }
        ghost.effects.push((effect, digest));
        self.note_effect(partition, offset, effect);
    }

    fn note_effect(&mut self, partition: PartitionId, offset: u64, effect: Effect) {
        let ghost = &mut self.ghosts[partition.index()];
        match effect {
            Effect::Applied { op, key, request } => {
                ghost.written[key].push((offset, op));
                if let Some(earlier) = request.and_then(|request| ghost.requests.insert(request, offset)) {
                    self.violate("I7", Some(partition), || {
                        format!("{request:?} took effect twice, at {earlier} and at {offset}")
                    });
                }
            }
            Effect::Repeated { first } => {
                let op = ghost.op(offset).unwrap_or_default();
                self.check_known(partition, op, first);
            }
            Effect::TooOld { request } => {
                let is_later = |other: &&SessionRequest| {
                    other.session == request.session && other.sequence > request.sequence
                };
                let later = ghost.requests.keys().filter(is_later).count();
                if later < self.settings.sessions.responses_max {
                    self.violate("I7", Some(partition), || {
                        format!("{request:?} counts as too old after only {later} later requests")
                    });
                }
            }
            Effect::Expired | Effect::Nothing => {}
        }
    }

    /// Checks the response that a request had already taken effect at `first`.
    pub(in super::super) fn check_known(&mut self, partition: PartitionId, op: u64, first: u64) {
        if !matches!(self.ghosts[partition.index()].effect(first), Some(Effect::Applied { op: applied, .. }) if applied == op)
        {
            self.violate("I7", Some(partition), || format!("{op} did not take effect at {first}"));
        }
    }
}
