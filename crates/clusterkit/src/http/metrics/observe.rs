//! Metrics that are derived from the node's events: event counts, and the duration of rebalances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::id::PartitionId;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{Topology, TopologyEvent};
use parking_lot::Mutex;

use crate::events::EventsLost;
use crate::handle::ClusterKit;
use crate::metrics::DurationHistogram;

/// Upper bounds of the buckets for rebalance durations, in milliseconds: from moving empty partitions to a
/// day of copying.
const REBALANCE_MILLIS: [u64; 10] =
    [100, 500, 1_000, 5_000, 15_000, 60_000, 300_000, 1_800_000, 7_200_000, 86_400_000];

/// Event counts since the router was created.
#[derive(Debug)]
pub(in crate::http) struct EventCounts {
    pub(super) by_kind: BTreeMap<&'static str, u64>,
    /// Events that are missing here, because they arrived too fast.
    pub(super) lost: u64,
    /// Replicas that were moved successfully.
    pub(in crate::http) migrations: u64,
    /// Durations of the rebalances. A rebalance lasts from the first replica move to the last.
    pub(in crate::http) rebalances: DurationHistogram,
    moving: BTreeSet<PartitionId>,
    rebalance_start: Instant,
}

impl Default for EventCounts {
    fn default() -> Self {
        Self {
            // Alerts on an increase need a value before the first event.
            by_kind: BTreeMap::from([("data_loss_possible", 0), ("node_failed", 0)]),
            lost: 0,
            migrations: 0,
            rebalances: DurationHistogram::new(REBALANCE_MILLIS.map(Duration::from_millis)),
            moving: BTreeSet::new(),
            rebalance_start: Instant::default(),
        }
    }
}

impl EventCounts {
    /// Initializes the running moves from the topology, because earlier events are unknown.
    fn restart(&mut self, topology: &Topology, now: Instant) {
        let moving = topology.partitions.iter().filter(|record| record.replica_move.is_some());
        self.moving = moving.map(|record| record.id).collect();
        self.rebalance_start = now;
    }

    fn handle_event(&mut self, event: &TopologyEvent, now: Instant) {
        *self.by_kind.entry(event.kind()).or_default() += 1;
        match event {
            TopologyEvent::MoveStarted { partition, .. } => {
                if self.moving.is_empty() {
                    self.rebalance_start = now;
                }
                self.moving.insert(*partition);
            }
            TopologyEvent::MoveFinished { partition, arrived, .. } => {
                self.migrations += u64::from(*arrived);
                if self.moving.remove(partition) && self.moving.is_empty() {
                    self.rebalances.observe(now.since(self.rebalance_start));
                }
            }
            _ => {}
        }
    }
}

/// Counts events until the node stops. Doesn't hold a handle of the node, because a handle would keep the
/// node running.
pub(super) fn follow(
    ck: &ClusterKit,
    counts: Arc<Mutex<EventCounts>>,
) -> impl Future<Output = ()> + Send + use<> {
    let (mut events, topology, clock) = (ck.events(), ck.watch(), Arc::clone(&ck.shared().settings.clock));
    async move {
        let lock = || counts.lock();
        lock().restart(&topology.current(), clock.now());
        while let Some(next) = events.next().await {
            match next {
                Ok(event) => lock().handle_event(&event.event, clock.now()),
                Err(EventsLost { count }) => {
                    let mut counts = lock();
                    counts.lost += count;
                    counts.restart(&topology.current(), clock.now());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::id::NodeId;

    use super::*;
    use crate::metrics::MetricValue;

    #[test]
    fn a_rebalance_lasts_from_the_first_move_to_the_last() {
        let (source, target) = (None, NodeId::new("b").expect("valid node id"));
        let (mut counts, mut expect) = (EventCounts::default(), (0, Duration::ZERO));
        let mut check = |partition, finished: Option<bool>, second, migrations, rebalance: u64| {
            let (partition, source, target) = (PartitionId(partition), source.clone(), target.clone());
            let event = match finished {
                None => TopologyEvent::MoveStarted { partition, source, target },
                Some(arrived) => TopologyEvent::MoveFinished { partition, source, target, arrived },
            };
            counts.handle_event(&event, Instant::at(Duration::from_secs(second)));
            expect = (expect.0 + migrations, expect.1 + Duration::from_secs(rebalance));
            let MetricValue::Durations { sum, .. } = counts.rebalances.value() else { panic!("durations") };
            assert_eq!((counts.migrations, sum), expect, "{event:?}");
        };
        check(1, None, 10, 0, 0);
        check(2, None, 11, 0, 0);
        check(1, Some(true), 12, 1, 0);
        check(2, Some(false), 15, 0, 5);
        check(3, Some(true), 16, 1, 0);
        check(1, None, 20, 0, 0);
        check(1, Some(true), 21, 1, 1);
    }
}
