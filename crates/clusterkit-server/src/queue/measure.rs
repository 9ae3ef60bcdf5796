//! Metrics of queues.
//!
//! Each node reports the queues in the partitions that it leads, from their replicated counts: after a failover the next leader
//! continues them.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit::PartitionId;
use clusterkit::metrics::{Metric, MetricValue};
use clusterkit::net::{Clock, SystemClock};
use clusterkit_api::Namespace;
use clusterkit_api::queue::{QueueName, QueueStatus};
use clusterkit_data::{Data, LogTime};
use clusterkit_services::RequestOptions;
use clusterkit_services::queue::QueueStore;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::limits::{MEASURE_INTERVAL, MEASURED_QUEUES_MAX};

/// The counts of queues as last read, and counts since the node started.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueMeasures(Arc<Mutex<QueueSamples>>);

#[derive(Debug, Default)]
struct QueueSamples {
    /// For each partition the applied offset, and the queues at that offset.
    partitions: BTreeMap<PartitionId, (u64, Vec<(String, QueueStatus)>)>,
    /// True if this node has no controller. Other nodes may then have taken over its partitions, so it reports no queues.
    is_outdated: bool,
    /// Requests that exceeded the rate limit, and the time of the last such request, by queue.
    rejected: BTreeMap<String, (u64, Instant)>,
}

/// Returns the label of a queue. Queues of the default namespace have no prefix.
fn label(namespace: &str, name: &QueueName) -> String {
    if namespace == Namespace::default().as_str() { name.to_string() } else { format!("{namespace}/{name}") }
}

/// Converts the age of the oldest ready job from the time of the log to that of the clock.
fn by_wall(status: QueueStatus) -> QueueStatus {
    let since =
        |since: LogTime| LogTime(SystemClock.wall().0.saturating_sub(status.now.0.saturating_sub(since.0)));
    QueueStatus { ready_since: status.ready_since.map(since), ..status }
}

/// Keeps the queues with the most jobs if there are too many, so that abandoned queues don't silence the alerts of others.
fn fullest<N>(mut queues: Vec<(N, QueueStatus)>) -> Vec<(N, QueueStatus)> {
    if queues.len() > MEASURED_QUEUES_MAX {
        queues.sort_by_key(|(_, QueueStatus { counts, totals, .. })| {
            let jobs = counts.blocked + counts.dead + counts.delayed + counts.leased + counts.ready;
            Reverse((jobs, totals.enqueued))
        });
        queues.truncate(MEASURED_QUEUES_MAX);
        queues.shrink_to_fit();
    }
    queues
}

impl QueueMeasures {
    /// Counts a request that exceeded the rate limit of a queue. With too many queues, drops the count that changed longest
    /// ago, because this node doesn't learn of deleted queues.
    pub(super) fn note_rejected(&self, namespace: &Namespace, queue: &QueueName) {
        let rejected = &mut self.0.lock().rejected;
        let label = label(namespace.as_str(), queue);
        let count = rejected.remove(&label).map_or(0, |(count, _)| count);
        if rejected.len() >= MEASURED_QUEUES_MAX
            && let Some((oldest, _)) = rejected.iter().min_by_key(|(_, (_, at))| at)
        {
            rejected.remove(&oldest.clone());
        }
        rejected.insert(label, (count + 1, Instant::now()));
    }

    /// Reads the counts of the queues at intervals, for as long as it is polled. Skips partitions without new commands.
    /// A partition that isn't writable keeps its last counts.
    pub(crate) async fn keep(&self, data: &Data, store: &QueueStore) {
        let mut rounds = interval(MEASURE_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let options = RequestOptions::of_leader(MEASURE_INTERVAL);
        loop {
            rounds.tick().await;
            self.0.lock().is_outdated = !data.node().is_some_and(|node| node.protocol().has_controller());
            let led = data.led_partitions();
            self.0.lock().partitions.retain(|partition, _| led.contains(partition));
            for partition in led.into_iter().filter(|partition| data.is_writable(*partition)) {
                let applied = data.applied_offset(partition).unwrap_or_default();
                if self.0.lock().partitions.get(&partition).is_some_and(|known| known.0 == applied) {
                    continue;
                }
                if let Ok(queues) = store.everything(partition, &options).await {
                    let queues = queues
                        .into_iter()
                        .map(|(namespace, name, status)| (label(&namespace, &name), by_wall(status)));
                    self.store(partition, applied, queues.collect());
                }
            }
        }
    }

    fn store(&self, partition: PartitionId, applied: u64, queues: Vec<(String, QueueStatus)>) {
        let queues = fullest(queues);
        self.0.lock().partitions.insert(partition, (applied, queues));
    }

    /// Returns the metrics.
    pub(crate) fn measures(&self) -> Vec<Metric> {
        let found = self.0.lock();
        // This node may lead several lanes of a queue.
        let mut queues: BTreeMap<&String, QueueStatus> = BTreeMap::new();
        for (name, status) in
            found.partitions.values().filter(|_| !found.is_outdated).flat_map(|(_, queues)| queues)
        {
            queues.entry(name).and_modify(|known| known.add(status)).or_insert(*status);
        }
        let queues = fullest(queues.into_iter().collect());
        let rows = |value: fn(&QueueStatus) -> u64| -> Vec<(Cow<'static, str>, u64)> {
            queues.iter().map(|(name, status)| ((*name).clone().into(), value(status))).collect()
        };
        let gauge = |rows| MetricValue::Gauges { label: LABEL, rows };
        let counter = |rows| MetricValue::Counters { label: LABEL, rows };
        let gauges = GAUGES.map(|(name, help, value)| Metric { name, help, value: gauge(rows(value)) });
        let counters = COUNTERS.map(|(name, help, value)| Metric { name, help, value: counter(rows(value)) });
        let rejected = found.rejected.iter().map(|(name, (count, _))| (name.clone().into(), *count));
        let rejections = Metric {
            name: "clusterkit_queue_rate_limited_requests",
            help: "Requests to add jobs that this node refused because of the rate limit.",
            value: counter(rejected.collect()),
        };
        gauges.into_iter().chain(counters).chain([rejections]).collect()
    }
}

const LABEL: &str = "queue";

/// The name of a metric, its description, and its value.
type MetricFamily = (&'static str, &'static str, fn(&QueueStatus) -> u64);

const GAUGES: [MetricFamily; 6] = [
    ("clusterkit_queue_ready_jobs", "Jobs that can be leased, of queues that this node leads.", |status| {
        status.counts.ready
    }),
    (
        "clusterkit_queue_blocked_jobs",
        "Jobs that wait for earlier jobs of their groups, of queues that this node leads.",
        |status| status.counts.blocked,
    ),
    ("clusterkit_queue_leased_jobs", "Leased jobs, of queues that this node leads.", |status| {
        status.counts.leased
    }),
    (
        "clusterkit_queue_delayed_jobs",
        "Jobs whose delay hasn't passed yet, of queues that this node leads.",
        |status| status.counts.delayed,
    ),
    ("clusterkit_queue_dead_jobs", "Dead jobs, of queues that this node leads.", |status| status.counts.dead),
    ("clusterkit_queue_oldest_ready_seconds", "Age of the oldest ready job.", |status| {
        status.ready_since.map_or(0, |since| SystemClock.wall().0.saturating_sub(since.0) / 1_000)
    }),
];

const COUNTERS: [MetricFamily; 5] = [
    (
        "clusterkit_queue_enqueued_jobs",
        "Jobs that were added since the queue was created, reported by its leader.",
        |status| status.totals.enqueued,
    ),
    (
        "clusterkit_queue_given_out_jobs",
        "Leases since the queue was created, reported by its leader.",
        |status| status.totals.leased,
    ),
    (
        "clusterkit_queue_acked_jobs",
        "Jobs that were acknowledged since the queue was created, reported by its leader.",
        |status| status.totals.acked,
    ),
    (
        "clusterkit_queue_nacked_jobs",
        "Failures of jobs since the queue was created, reported by its leader.",
        |status| status.totals.nacked,
    ),
    (
        "clusterkit_queue_expired_leases",
        "Leases that expired since the queue was created, reported by its leader.",
        |status| status.totals.expired,
    ),
];

#[cfg(test)]
mod tests {
    use clusterkit_api::queue::{JobCounts, JobTotals, QueueSettings};

    use super::*;

    /// Returns queues with these numbers as their names, and `ready` jobs each.
    fn queues(numbers: impl IntoIterator<Item = usize>, ready: u64) -> Vec<(String, QueueStatus)> {
        let status = QueueStatus {
            settings: QueueSettings::default(),
            counts: JobCounts { ready, ..JobCounts::default() },
            totals: JobTotals::default(),
            ready_since: None,
            now: LogTime(0),
        };
        numbers.into_iter().map(|number| (number.to_string(), status)).collect()
    }

    #[test]
    fn each_gauge_reports_the_value_that_it_is_named_after() {
        let status = QueueStatus {
            counts: JobCounts { ready: 1, blocked: 2, leased: 3, delayed: 4, dead: 5 },
            ready_since: Some(LogTime(SystemClock.wall().0 - 1_000_000_000)),
            ..queues([0], 0)[0].1
        };
        let [counts @ .., (_, age)] =
            GAUGES.map(|(name, _, value)| (name.split('_').nth(2).unwrap(), value(&status)));
        assert_eq!(counts, [("ready", 1), ("blocked", 2), ("leased", 3), ("delayed", 4), ("dead", 5)]);
        assert!((900_000..1_100_000).contains(&age), "{age}");
    }

    /// Returns the numbers of ready jobs that a node reports if it leads partitions with these queues.
    fn reported(partitions: impl IntoIterator<Item = Vec<(String, QueueStatus)>>) -> Vec<u64> {
        let measures = QueueMeasures::default();
        for (partition, queues) in (0..).zip(partitions) {
            measures.store(PartitionId(partition), 0, queues);
        }
        let MetricValue::Gauges { rows, .. } = measures.measures().remove(0).value else {
            panic!("no gauge")
        };
        rows.into_iter().map(|(_, ready)| ready).collect()
    }

    #[test]
    fn the_limit_of_measured_queues_does_not_count_lanes() {
        let lane = queues(0..=MEASURED_QUEUES_MAX, 1);
        assert_eq!(reported([lane.clone(), lane]), [2; MEASURED_QUEUES_MAX]);
    }

    #[test]
    fn empty_queues_do_not_hide_a_queue_with_jobs() {
        let (empty, full) = (queues(0..MEASURED_QUEUES_MAX, 0), queues([9_999], 7));
        let one_partition = vec![[empty.clone(), full.clone()].concat()];
        for partitions in [one_partition, vec![empty, full]] {
            let ready = reported(partitions);
            assert_eq!((ready.iter().sum::<u64>(), ready.len()), (7, MEASURED_QUEUES_MAX));
        }
    }

    #[test]
    fn old_queues_do_not_hide_the_rejections_of_a_new_queue() {
        let measures = QueueMeasures::default();
        for number in (0..MEASURED_QUEUES_MAX).chain([9_999, 9_999]) {
            let queue = QueueName::new(format!("q{number}")).expect("a valid name");
            measures.note_rejected(&Namespace::default(), &queue);
        }
        let rejected = &measures.0.lock().rejected;
        let counts = ["q0", "q1", "q9999"].map(|queue| rejected.get(queue).map(|(count, _)| *count));
        assert_eq!((counts, rejected.len()), ([None, Some(1), Some(2)], MEASURED_QUEUES_MAX));
    }
}
