//! Reports of nodes about their replicas, kept while the partition's record waits for them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem::discriminant;
use core::time::Duration;

use super::pauses::BackoffTable;
use super::reconcile::{Declined, ReconcileInput};
use crate::handoff::{Report, ReportKind, Stage};
use crate::id::{Epoch, NodeId, PartitionId};
use crate::time::Instant;
use crate::topology::{LateHook, Partition, Topology};

/// How long the report of a stalled leader is valid. The leader repeats it with every heartbeat while it makes no
/// progress.
const STALL_REPORT_LASTS: Duration = Duration::from_secs(1);
/// How long reports of a stall are still ignored after a partition has waited for a replica. The leader needs this time to
/// learn of the replica, and to commit.
const STALL_GRACE: Duration = Duration::from_secs(2);

/// Newest report of each kind for each replica.
///
/// A problem that keeps a leader from committing may affect the next leader too, and every change of leader
/// interrupts clients. So the leadership of a partition is taken away only after pauses that get longer (rule F6).
///
/// Invariants:
/// - a report is kept only while the record waits for it, and only for the incarnation, epoch and uid that it
///   names;
/// - at most one report of each kind is kept for each replica, so the number of reports is bounded by the
///   topology;
/// - after a leader was relieved, no leader of the partition is relieved until the pause is over, and the
///   relieved node leads again within the pause only if no other node can.
#[derive(Debug, Default)]
pub(super) struct Reports {
    heard: BTreeMap<(PartitionId, NodeId), Vec<Report>>,
    /// Stages that a node declined. The node is asked for the same stage again only after a pause.
    pauses: BackoffTable<(PartitionId, NodeId, Stage)>,
    /// Epochs in which the leader makes no progress, each with the time until which its report is valid.
    stalled: BTreeMap<PartitionId, (Epoch, Instant)>,
    /// Partitions that recently waited for a replica, each with the time until which its stalls are ignored.
    stalls_ignored: BTreeMap<PartitionId, Instant>,
    /// Leaders that lost their leadership recently, because they stalled or resigned.
    relieved: BTreeMap<PartitionId, NodeId>,
    relief_pauses: BackoffTable<PartitionId>,
}

impl Reports {
    /// Handles a report. Returns true if it contains new information.
    pub(super) fn handle_report(&mut self, now: Instant, topology: &Topology, report: Report) -> bool {
        if !topology.awaits(&report, topology.replication_factor_effective()) {
            return false;
        }
        if let ReportKind::Stalled { epoch } = report.fact {
            // The next leader couldn't commit either, and would have to restart the copy to a new replica.
            if topology.awaits_replica(report.partition) {
                self.stalls_ignored.insert(report.partition, now + STALL_GRACE);
            }
            if self.stalls_ignored.get(&report.partition).is_some_and(|until| *until > now) {
                return false;
            }
            let earlier = self.stalled.insert(report.partition, (epoch, now + STALL_REPORT_LASTS));
            return earlier.is_none_or(|(earlier, until)| earlier != epoch || until <= now);
        }
        let known = self.heard.entry((report.partition, report.node.clone())).or_default();
        if known.contains(&report) {
            return false;
        }
        if let ReportKind::Declined { stage, .. } = report.fact {
            self.pauses.begin(now, (report.partition, report.node.clone(), stage));
        }
        known.retain(|earlier| !is_replaced(&earlier.fact, &report.fact));
        known.push(report);
        true
    }

    /// Notes that `leader` has lost, or is about to lose, the leadership because it made no progress or
    /// resigned, and starts a pause.
    pub(super) fn pause_relief(&mut self, now: Instant, partition: PartitionId, leader: NodeId) {
        self.stalled.remove(&partition);
        self.relief_pauses.begin(now, partition);
        self.relieved.insert(partition, leader);
    }

    /// Drops reports that the topology no longer waits for.
    pub(super) fn retain(&mut self, topology: &Topology) {
        let copies_wanted = topology.replication_factor_effective();
        self.heard.retain(|_, reports| {
            reports.retain(|report| topology.awaits(report, copies_wanted));
            !reports.is_empty()
        });
        self.stalled.retain(|partition, (epoch, _)| {
            let record = topology.partition(*partition);
            record.is_some_and(|record| record.leader.is_some() && record.epoch == *epoch)
        });
    }

    /// Returns when the next pause ends.
    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        self.pauses.poll_timeout(now).into_iter().chain(self.relief_pauses.poll_timeout(now)).min()
    }

    /// Forgets pauses that ended long ago. Returns true if a pause has ended since `earlier`.
    pub(super) fn handle_timeout(&mut self, earlier: Instant, now: Instant) -> bool {
        let has_ended =
            self.pauses.handle_timeout(earlier, now) | self.relief_pauses.handle_timeout(earlier, now);
        self.relieved.retain(|partition, _| self.relief_pauses.holds(now, partition));
        self.stalls_ignored.retain(|_, until| *until > now);
        has_ended
    }

    /// Adds everything known from the reports to `facts`.
    pub(super) fn fill(&self, now: Instant, facts: &mut ReconcileInput) {
        for report in self.heard.values().flatten() {
            add_report(report, facts);
        }
        for (partition, node, stage) in self.pauses.held(now) {
            let pair = (*partition, node.clone());
            match stage {
                Stage::Prepare | Stage::CatchUp => drop(facts.targets_avoided.insert(pair)),
                Stage::Activate => drop(facts.leaders_avoided.insert(pair)),
                Stage::Seal => drop(facts.handovers_avoided.insert(*partition)),
                Stage::Release => {}
            }
        }
        for (partition, (epoch, until)) in &self.stalled {
            if *until > now && !self.relief_pauses.holds(now, partition) {
                facts.stalled.insert(*partition, *epoch);
            }
        }
        let relieved = self.relieved.iter().filter(|(partition, _)| self.relief_pauses.holds(now, partition));
        facts.relieved.extend(relieved.map(|(partition, leader)| (*partition, leader.clone())));
    }
}

/// Returns true if a report with the content `newer` replaces one with the content `earlier`.
fn is_replaced(earlier: &ReportKind, newer: &ReportKind) -> bool {
    let is_about_lateness =
        |fact: &ReportKind| matches!(fact, ReportKind::OnTime | ReportKind::Overran { .. });
    discriminant(earlier) == discriminant(newer) || is_about_lateness(earlier) && is_about_lateness(newer)
}

fn add_report(report: &Report, facts: &mut ReconcileInput) {
    let (partition, node) = (report.partition, report.node.clone());
    match report.fact {
        ReportKind::Activated { epoch } => drop(facts.activated.insert(partition, epoch)),
        ReportKind::CaughtUp { uid, .. } => drop(facts.caught_up.entry(partition).or_default().insert(uid)),
        ReportKind::Damaged { .. } => drop(facts.damaged.insert((partition, node), report.incarnation)),
        ReportKind::Declined { stage, epoch, version, .. } => {
            facts.declined.push(Declined { partition, stage, epoch, version });
        }
        ReportKind::Overran { stage } => {
            drop(facts.overruns.insert(partition, Some(LateHook { node, stage })));
        }
        ReportKind::OnTime => drop(facts.overruns.entry(partition).or_insert(None)),
        ReportKind::Sealed { epoch, version } => drop(facts.sealed.insert(partition, (epoch, version))),
        // Kept in `Reports::stalled`, because such a report expires.
        ReportKind::Stalled { .. } => {}
    }
}

/// Moves that can't make progress, because the target is down or the partition has no leader, each with the
/// time since when.
#[derive(Debug, Default)]
pub(super) struct StuckMoves {
    since: BTreeMap<PartitionId, Instant>,
}

impl StuckMoves {
    pub(super) fn handle_state(&mut self, now: Instant, topology: &Topology) {
        let is_stuck = |record: &Partition| {
            let movement = record.replica_move.as_ref();
            movement.is_some_and(|movement| record.leader.is_none() || !topology.is_live(&movement.target))
        };
        let stuck = topology.partitions.iter().filter(|record| is_stuck(record));
        self.since = stuck.map(|record| (record.id, *self.since.get(&record.id).unwrap_or(&now))).collect();
    }

    /// Returns the moves that have been stuck for at least `patience`.
    pub(super) fn given_up(&self, now: Instant, patience: Duration) -> BTreeSet<PartitionId> {
        self.since.iter().filter(|(_, since)| now.since(**since) >= patience).map(|(id, _)| *id).collect()
    }

    pub(super) fn poll_timeout(&self, now: Instant, patience: Duration) -> Option<Instant> {
        self.since.values().map(|since| *since + patience).filter(|at| *at > now).min()
    }
}
