//! Metrics of a node's partitions. Counting costs one addition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clusterkit::metrics::{DurationHistogram, Metric, MetricValue};
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::Topology;
use parking_lot::Mutex;

use crate::limits::INBOX_MAX;
use crate::shared::Shared;
use crate::storage::StorageHandles;

/// Counters of a node's partitions.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) applied: Counter,
    pub(crate) copied_in: Counter,
    pub(crate) copied_out: Counter,
    pub(crate) reads_by_barrier: Counter,
    pub(crate) reads_by_lease: Counter,
    pub(crate) reads_by_replica: Counter,
    pub(crate) writes_done: Counter,
    pub(crate) writes_unknown: Counter,
    pub(crate) writes_without_space: Counter,
}

/// A counter that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Measurements of a node's log.
#[derive(Debug)]
pub(crate) struct LogMetrics {
    /// Durations of the syncs.
    pub(crate) syncs: DurationHistogram,
    pub(crate) size: Mutex<LogSize>,
}

impl Default for LogMetrics {
    fn default() -> Self {
        let syncs = DurationHistogram::new(BOUNDS_MICROS.map(Duration::from_micros));
        Self { syncs, size: Mutex::new(LogSize { segments: 0, bytes: 0 }) }
    }
}

/// Size of a node's log, which all its partitions share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSize {
    /// Number of files in use. All files have the same size.
    pub segments: u64,
    /// Size of the data in these files that is still needed, in bytes.
    pub bytes: u64,
}

/// Upper bounds in microseconds, from a disk with a durable write cache to a disk that is hardly usable.
const BOUNDS_MICROS: [u64; 12] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000];

/// Returns the metrics of this node's partitions.
pub(crate) fn collect(shared: &Shared) -> Vec<Metric> {
    let mut metrics = shared.counters.metrics();
    let waiting = shared.shards.all_inputs().map(|inputs| INBOX_MAX.saturating_sub(inputs.capacity()));
    metrics.push(Metric {
        name: "clusterkit_data_inbox_messages",
        help: "Requests and message batches that are queued for the replicas of this node.",
        value: MetricValue::Gauge(waiting.sum::<usize>() as u64),
    });
    if let Some(node) = shared.node.get() {
        metrics.push(Metric {
            name: "clusterkit_data_replicas_behind",
            help: "Replicas that are not in sync, of partitions that this node leads.",
            value: MetricValue::Gauge(lagging_count(node.node_id(), &node.topology())),
        });
    }
    metrics.extend(shared.storage_handles().iter().flat_map(storage_metrics));
    metrics
}

fn storage_metrics(queues: &StorageHandles) -> [Metric; 6] {
    let (size, space) = (*queues.log_metrics.size.lock(), queues.disk.space());
    let rows = vec![
        ("log".into(), queues.log.bytes() as u64),
        ("queries".into(), queues.query_queue.bytes() as u64),
        ("states".into(), queues.states.bytes() as u64),
    ];
    [
        Metric {
            name: "clusterkit_data_queued_bytes",
            help: "Bytes of requests that wait for the storage threads. Above a limit, writes are refused.",
            value: MetricValue::Gauges { label: "queue", rows },
        },
        Metric {
            name: "clusterkit_data_disk_free_bytes",
            help: "Free bytes on the disk that holds the partitions.",
            value: MetricValue::Gauge(space.free_bytes),
        },
        Metric {
            name: "clusterkit_data_disk_reserve_bytes",
            help: "Disk reserve, in bytes. With less free space, writes that add data are refused. Alert at several times this value.",
            value: MetricValue::Gauge(space.reserve_bytes),
        },
        Metric {
            name: "clusterkit_data_sync_duration_seconds",
            help: "Time to sync the log of the partitions to the disk.",
            value: queues.log_metrics.syncs.value(),
        },
        Metric {
            name: "clusterkit_data_log_segments",
            help: "Segment files of the log, which all partitions of this node share.",
            value: MetricValue::Gauge(size.segments),
        },
        Metric {
            name: "clusterkit_data_log_bytes",
            help: "Bytes of the log that are still needed.",
            value: MetricValue::Gauge(size.bytes),
        },
    ]
}

/// Returns the number of replicas that aren't in sync, in partitions that `me` leads.
fn lagging_count(me: &NodeId, topology: &Topology) -> u64 {
    let led = topology.partitions.iter().filter(|record| record.is_led_by(me));
    led.map(|record| record.replicas.len().saturating_sub(record.in_sync.len()) as u64).sum()
}

fn counters(label: &'static str, counts: &[(&'static str, &Counter)]) -> MetricValue {
    let rows = counts.iter().map(|(name, count)| ((*name).into(), count.get())).collect();
    MetricValue::Counters { label, rows }
}

impl Counters {
    fn metrics(&self) -> Vec<Metric> {
        let copied = [("received", &self.copied_in), ("sent", &self.copied_out)];
        let reads = [
            ("barrier", &self.reads_by_barrier),
            ("lease", &self.reads_by_lease),
            ("replica", &self.reads_by_replica),
        ];
        let writes = [
            ("done", &self.writes_done),
            ("no_space", &self.writes_without_space),
            ("unknown", &self.writes_unknown),
        ];
        vec![
            Metric {
                name: "clusterkit_data_applied_records",
                help: "Committed records that this node has applied to its replicas.",
                value: MetricValue::Counter(self.applied.get()),
            },
            Metric {
                name: "clusterkit_data_copied_bytes",
                help: "Bytes of partition snapshots that were sent to other nodes and received from them.",
                value: counters("direction", &copied),
            },
            Metric {
                name: "clusterkit_data_reads",
                help: "Queries that this node answered, by the basis of the response: the lease of the leader, a barrier (a round of requests to the followers), or the state of the replica alone.",
                value: counters("by", &reads),
            },
            Metric {
                name: "clusterkit_data_writes",
                help: "Writes that this node handled as the leader, by outcome.",
                value: counters("outcome", &writes),
            },
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_contains_it() {
        let durations = LogMetrics::default().syncs;
        for micros in [0, 100, 101, 1_000_000, 1_000_001] {
            durations.observe(Duration::from_micros(micros));
        }
        let MetricValue::Durations { sum, buckets } = durations.value() else { panic!("expected buckets") };
        let counted: Vec<_> = buckets.iter().filter(|(_, count)| *count > 0).copied().collect();
        let (short, long) = (Duration::from_micros, Duration::MAX);
        assert_eq!(counted, [(short(100), 2), (short(250), 1), (short(1_000_000), 1), (long, 1)]);
        assert_eq!(sum, Duration::from_micros(2_000_202));
    }
}
