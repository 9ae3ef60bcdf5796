//! Asks candidates for their log positions before one of them is elected.
//!
//! Any untainted in-sync replica may lead. The positions show which replica also has the most writes that
//! were not yet acknowledged, and which replicas are damaged (rule F2). If an operator accepted the loss of
//! unavailable replicas, the replica with the most data is elected as soon as all live replicas have reported
//! (rule F5).

use alloc::collections::BTreeMap;
use core::cmp::Reverse;
use core::time::Duration;

use super::command::MemberStatus;
use super::reconcile::ElectionStatuses;
use crate::handoff::Position;
use crate::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use crate::time::Instant;
use crate::topology::{DataLoss, Partition, ReplicaPlacement, Topology};

/// How long responses that led to no result remain valid. After that the nodes are asked again, because a
/// damaged replica may have been repaired in the meantime, and perhaps no other replica can lead.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Returns the replicas that must report their positions before one of them is elected, each with the
/// incarnation and uid that is asked. Empty if no replica can report a position, or if none can lead.
pub(super) fn replicas_to_ask(topology: &Topology, record: &Partition) -> BTreeMap<NodeId, AskedReplica> {
    if record.leader.is_some() || record.epoch == Epoch(0) {
        return BTreeMap::new();
    }
    let may_be_any = is_given_up(topology, record);
    let asked = record.replicas.iter().filter_map(|ReplicaPlacement { node, uid, .. }| {
        let known = topology.node(node).filter(|known| known.is_live() && known.reports_position)?;
        let may_lead = may_be_any || record.is_electable(node);
        may_lead.then(|| (node.clone(), AskedReplica { incarnation: known.incarnation, uid: *uid }))
    });
    asked.collect()
}

/// Returns true if an operator accepted the loss of unavailable replicas, and no complete replica has
/// returned since.
pub(super) fn is_given_up(topology: &Topology, record: &Partition) -> bool {
    record.loss == DataLoss::Accepted && record.lacks_data(topology)
}

/// Returns the node with the most data among all that reported. A node without a position has the least.
pub(super) fn most_complete(statuses: &BTreeMap<NodeId, MemberStatus>) -> Option<&NodeId> {
    let best = statuses.iter().max_by_key(|&(node, status)| (status.position.map(rank), Reverse(node)));
    best.map(|(node, _)| node)
}

/// Returns a key that orders positions by the amount of data. Of two equal positions, an undamaged one is
/// higher.
pub(super) fn rank(position: Position) -> (Epoch, u64, bool) {
    (position.last_epoch, position.log_end, !position.damaged)
}

/// Incarnation and uid of a replica that is asked for its position. Only a response for both counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AskedReplica {
    incarnation: Incarnation,
    uid: ReplicaUid,
}

/// Outstanding requests for positions, with the responses received so far.
///
/// Invariants:
/// - a request is for one epoch and for certain incarnations and uids of the replicas. If one of them
///   changes, or after some time without a result, the nodes are asked again;
/// - a response counts only for the request that it belongs to, and only from the incarnation that was asked;
/// - there is at most one request for each partition, so their number is bounded by the topology.
#[derive(Debug, Default)]
pub(super) struct Elections {
    asked: BTreeMap<PartitionId, PositionRequest>,
}

#[derive(Debug)]
struct PositionRequest {
    /// Version of the record when the request was sent. Responses to earlier requests carry an earlier
    /// version.
    version: PartitionVersion,
    electors: BTreeMap<NodeId, AskedReplica>,
    /// The epoch that the request is for, and the responses so far.
    reported: ElectionStatuses,
    deadline: Instant,
    /// True if an earlier request in the same epoch led to no election.
    is_repeated: bool,
}

impl PositionRequest {
    /// Returns true if all nodes have responded.
    fn is_complete(&self) -> bool {
        self.reported.statuses.len() == self.electors.len()
    }

    /// Returns true if all nodes have responded or the deadline has passed.
    fn has_ended(&self, now: Instant) -> bool {
        self.is_complete() || self.deadline <= now
    }

    fn again_at(&self) -> Instant {
        self.deadline + ASK_AGAIN_AFTER
    }
}

/// Partitions in a request to one node, each with the version of its record.
pub(super) type PositionRequests = BTreeMap<PartitionId, PartitionVersion>;

impl Elections {
    /// Returns the requests to send now, for each node.
    pub(super) fn position_requests(
        &mut self,
        now: Instant,
        topology: &Topology,
        patience: Duration,
    ) -> BTreeMap<NodeId, PositionRequests> {
        let mut position_requests: BTreeMap<_, PositionRequests> = BTreeMap::new();
        let mut earlier = core::mem::take(&mut self.asked);
        for record in &topology.partitions {
            let electors = replicas_to_ask(topology, record);
            if electors.is_empty() {
                continue;
            }
            let known = earlier.remove(&record.id).filter(|known| known.reported.epoch == record.epoch);
            let is_repeated = known.is_some();
            if let Some(known) = known.filter(|known| known.electors == electors && known.again_at() > now) {
                self.asked.insert(record.id, known);
                continue;
            }
            for node in electors.keys() {
                position_requests.entry(node.clone()).or_default().insert(record.id, record.version);
            }
            let reported = ElectionStatuses { epoch: record.epoch, statuses: BTreeMap::new() };
            let (version, deadline) = (record.version, now + patience);
            let request = PositionRequest { version, electors, reported, deadline, is_repeated };
            self.asked.insert(record.id, request);
        }
        position_requests
    }

    /// Handles a response of `node`. Returns true if it completes the request for a partition.
    pub(super) fn handle_positions(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        asked: &PositionRequests,
        positions: &BTreeMap<PartitionId, Option<Position>>,
    ) -> bool {
        let mut decided = false;
        for (partition, version) in asked {
            let Some(request) = self.asked.get_mut(partition) else { continue };
            let is_of_run = request.electors.get(node).is_some_and(|asked| asked.incarnation == incarnation);
            let Some(position) = positions.get(partition).copied() else { continue };
            if request.version == *version && is_of_run && !request.reported.statuses.contains_key(node) {
                request.reported.statuses.insert(node.clone(), MemberStatus { incarnation, position });
                decided |= request.is_complete();
            }
        }
        decided
    }

    /// Returns the elections for which all candidates have responded or the deadline has passed.
    pub(super) fn ballots(&self, now: Instant) -> BTreeMap<PartitionId, ElectionStatuses> {
        let ready = self.asked.iter().filter(|(_, asked)| asked.has_ended(now));
        ready.map(|(partition, asked)| (*partition, asked.reported.clone())).collect()
    }

    /// Returns true if the first request of an election still waits for responses. Repeated requests don't count,
    /// because a partition without a usable candidate repeats them forever.
    pub(super) fn awaits_first_positions(&self, now: Instant) -> bool {
        self.asked.values().any(|request| !request.is_repeated && !request.has_ended(now))
    }

    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let times = self.asked.values().flat_map(|request| [request.deadline, request.again_at()]);
        times.filter(|time| *time > now).min()
    }

    /// Returns true if some nodes must be asked again.
    pub(super) fn has_stale_positions(&self, now: Instant) -> bool {
        self.asked.values().any(|request| request.again_at() <= now)
    }

    /// Returns true if the deadline of a request has passed since `earlier`.
    pub(super) fn handle_timeout(&self, earlier: Instant, now: Instant) -> bool {
        self.asked.values().any(|request| request.deadline > earlier && request.deadline <= now)
    }
}
