//! Details of a partition: the hooks that it is waiting for, and its epochs.

use clusterkit_api::cluster::{self, Attempt};
use clusterkit_core::handoff::Stage;
use clusterkit_core::id::PartitionId;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{AwaitedHook, EpochRecord, TopologyEvent};

use super::explain::ExplainedPartition;
use super::text::rfc3339;
use crate::events::ClusterEvent;
use crate::handle::ClusterKit;
use crate::net::{WallTime, millis};

/// Hook that the answering node is running or about to run.
#[derive(Debug, Clone)]
pub(super) struct OwnStage {
    pub(super) stage: Stage,
    pub(super) attempt: Attempt,
}

impl OwnStage {
    /// Returns the current hook for `partition` on this node.
    pub(super) fn of(ck: &ClusterKit, partition: PartitionId) -> Option<Self> {
        let status =
            ck.protocol().hooks_in_progress().into_iter().find(|status| status.partition == partition)?;
        // The writes that have to finish before the `seal` hook is called.
        let is_draining = status.stage == Stage::Seal && status.calls == 0;
        let permits = is_draining.then(|| ck.shared().leases.gate(partition).outstanding()).flatten();
        let clock = &ck.shared().settings.clock;
        // Converts a monotonic time to wall-clock time, based on the current time of both clocks.
        let text = |at: Instant| {
            let ago = millis(clock.now().since(at));
            rfc3339(WallTime(clock.wall().0.saturating_sub(ago)))
        };
        let attempt = Attempt {
            since: text(status.since),
            late_since: status.overdue_since.map(text),
            running: status.running,
            calls: status.calls,
            reason: status.reason,
            bytes: status.progress.map(|progress| progress.bytes),
            bytes_total: status.progress.and_then(|progress| progress.bytes_total),
            permits: permits.map_or(0, |(count, _)| count),
            permits_since: permits.map(|(_, since)| text(since)),
        };
        Some(Self { stage: status.stage, attempt })
    }
}

/// Returns true if a running hook can be the one that the partition's record waits for. Records don't
/// distinguish `prepare` from the `catch_up` that follows it.
pub(super) fn is_like(running: Stage, awaited: Stage) -> bool {
    let copies = |stage| matches!(stage, Stage::Prepare | Stage::CatchUp);
    running == awaited || (copies(running) && copies(awaited))
}

/// Returns the hooks that the partition is waiting for: those on live nodes according to its record, and
/// the one that this node runs.
pub(super) fn stages(subject: &ExplainedPartition<'_>) -> Vec<cluster::Stage> {
    let ExplainedPartition { topology, record, me, own } = *subject;
    let mut awaited = record.awaited_hooks();
    awaited.retain(|awaited| topology.is_live(&awaited.node));
    if let Some(own) = own {
        let known = awaited.iter_mut().find(|hook| hook.node == *me && is_like(own.stage, hook.stage));
        match known {
            Some(known) => known.stage = own.stage,
            None => awaited.push(AwaitedHook { node: me.clone(), stage: own.stage }),
        }
    }
    let stages = awaited.into_iter().map(|awaited| {
        let own = own.filter(|own| awaited.node == *me && own.stage == awaited.stage);
        let named = record.overrun.as_ref();
        let is_named = named.is_some_and(|late| late.node == awaited.node && late.stage == awaited.stage);
        cluster::Stage {
            node: awaited.node.to_string(),
            public_addr: topology.node(&awaited.node).map(|node| node.public_addr.clone()),
            stage: awaited.stage.as_str().to_owned(),
            late: is_named || own.is_some_and(|own| own.attempt.late_since.is_some()),
            attempt: own.map(|own| own.attempt.clone()),
        }
    });
    stages.collect()
}

/// Returns the latest epochs of a partition, oldest first. The remembered `events` tell when they began.
pub(super) fn history(
    partition: PartitionId,
    epochs: &[EpochRecord],
    events: &[ClusterEvent],
) -> Vec<cluster::Epoch> {
    let rows = epochs.iter().map(|record| {
        let began = events.iter().rfind(|event| {
            matches!(event.event, TopologyEvent::LeaderElected { partition: of, epoch, .. }
                if of == partition && epoch == record.epoch)
        });
        cluster::Epoch {
            epoch: record.epoch.0,
            leader: record.leader.to_string(),
            origin: record.origin.as_str().to_owned(),
            at: began.map(|event| rfc3339(event.at)),
        }
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use clusterkit_core::id::{Epoch, NodeId, TopologyVersion};
    use clusterkit_core::topology::EpochOrigin;

    use super::*;
    use crate::events::EventId;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).expect("valid node id")
    }

    #[test]
    fn epochs_have_a_time_if_their_election_event_is_remembered() {
        let record = |epoch, leader| EpochRecord {
            epoch: Epoch(epoch),
            leader: id(leader),
            origin: EpochOrigin::Handover,
        };
        let elected = |partition, epoch| TopologyEvent::LeaderElected {
            partition: PartitionId(partition),
            leader: id("b"),
            epoch: Epoch(epoch),
            origin: EpochOrigin::Handover,
            previous: None,
        };
        let events = [elected(5, 3), elected(6, 2), TopologyEvent::ClusterFormed];
        let id = EventId { version: TopologyVersion(1), number: 0 };
        let events = events.map(|event| ClusterEvent { id, at: WallTime(0), event });
        let shown = history(PartitionId(5), &[record(2, "a"), record(3, "b")], &events);
        let times: Vec<_> = shown.iter().map(|epoch| (epoch.epoch, epoch.at.as_deref())).collect();
        assert_eq!(times, [(2, None), (3, Some("1970-01-01T00:00:00.000Z"))]);
    }

    #[test]
    fn prepare_matches_an_awaited_catch_up() {
        for (running, awaited, expect) in [
            (Stage::Prepare, Stage::CatchUp, true),
            (Stage::CatchUp, Stage::CatchUp, true),
            (Stage::Seal, Stage::Seal, true),
            (Stage::Activate, Stage::CatchUp, false),
            (Stage::Release, Stage::Seal, false),
        ] {
            assert_eq!(is_like(running, awaited), expect, "{running} for {awaited}");
        }
    }
}
