//! Counts and durations of the requests of clients: totals for Prometheus, and the last minutes for dashboards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use clusterkit::http::Code;
use clusterkit::metrics::{DurationHistogram, Metric, MetricValue};
use clusterkit_api::code;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Number of past seconds whose requests a node remembers.
pub(super) const SECONDS_KEPT: u64 = 300;
/// Number of leading bits of a latency that are kept. Rounding up adds at most an eighth.
const LATENCY_BITS: u32 = 4;
/// Upper bounds of the buckets for Prometheus, in microseconds.
const BUCKET_MICROS: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    10_000_000,
];
/// Operations that wait for jobs. Their duration says nothing about the cluster.
const WAITING: [&str; 3] = ["queue.lease", "queue.pop", "queue.wait"];
/// Operations that can take seconds in a healthy cluster, because they cover much data.
const BULK: [&str; 4] = ["graph.check", "graph.query", "kv.delete_prefix", "queue.change"];
/// A client that gives up earlier says nothing about the cluster.
const ABANDONED_DURATION_MIN: Duration = Duration::from_secs(1);

/// A request that has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FinishedCall {
    pub(crate) operation: &'static str,
    pub(crate) is_read: bool,
    pub(crate) error: Option<Code>,
    pub(crate) duration: Duration,
}

/// The requests that ended in one second, on one node or on several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SecondStats {
    pub(super) reads: u64,
    pub(super) writes: u64,
    /// Requests that failed because of the cluster. A missing key or an invalid request doesn't count.
    pub(super) errors: u64,
    /// Number of writes for each rounded latency in microseconds.
    write_micros: BTreeMap<u64, u64>,
}

impl SecondStats {
    pub(super) fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.errors += other.errors;
        for (micros, count) in &other.write_micros {
            *self.write_micros.entry(*micros).or_default() += count;
        }
    }

    /// Returns a percentile of the latency of writes in microseconds, by the nearest rank. `None` without writes.
    pub(super) fn write_percentile(&self, percent: u64) -> Option<u64> {
        let rank = (self.write_micros.values().sum::<u64>() * percent).div_ceil(100);
        let mut seen = 0;
        self.write_micros.iter().find_map(|(micros, count)| {
            seen += count;
            (seen >= rank).then_some(*micros)
        })
    }
}

/// The measurements of one node. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct CallMetrics(Arc<Mutex<CallStats>>);

#[derive(Debug)]
struct CallStats {
    by_operation: BTreeMap<&'static str, u64>,
    by_error: BTreeMap<&'static str, u64>,
    reads: DurationHistogram,
    writes: DurationHistogram,
    /// The latest seconds with requests, in seconds since 1970, in the order in which they began.
    seconds: VecDeque<(u64, SecondStats)>,
}

impl Default for CallMetrics {
    fn default() -> Self {
        let histogram = || DurationHistogram::new(BUCKET_MICROS.map(Duration::from_micros));
        Self(Arc::new(Mutex::new(CallStats {
            by_operation: BTreeMap::new(),
            by_error: BTreeMap::new(),
            reads: histogram(),
            writes: histogram(),
            seconds: VecDeque::new(),
        })))
    }
}

impl CallMetrics {
    /// Counts a request that ended at `now`, in seconds since 1970.
    pub(crate) fn record(&self, now: u64, call: FinishedCall) {
        let measured = &mut *self.0.lock();
        *measured.by_operation.entry(call.operation).or_default() += 1;
        if let Some(error) = call.error {
            *measured.by_error.entry(error.name()).or_default() += 1;
        }
        if measured.seconds.back().is_none_or(|(at, _)| *at != now) {
            if measured.seconds.len() as u64 > SECONDS_KEPT {
                measured.seconds.pop_front();
            }
            measured.seconds.push_back((now, SecondStats::default()));
        }
        let (_, second) = measured.seconds.back_mut().expect("the current second was added");
        second.errors += u64::from(call.error.is_some_and(is_failure_of_cluster));
        *if call.is_read { &mut second.reads } else { &mut second.writes } += 1;
        if WAITING.contains(&call.operation) {
            return;
        }
        if call.is_read {
            measured.reads.observe(call.duration);
        } else {
            measured.writes.observe(call.duration);
            *second.write_micros.entry(rounded_micros(call.duration)).or_default() += 1;
        }
    }

    /// Counts a request whose client has given up like a timeout, if the client has waited long enough.
    pub(crate) fn record_abandoned(&self, now: u64, call: FinishedCall) {
        let may_be_slow = WAITING.contains(&call.operation) || BULK.contains(&call.operation);
        if call.duration >= ABANDONED_DURATION_MIN && !may_be_slow {
            let error = if call.is_read { code::UNAVAILABLE } else { code::OUTCOME_UNKNOWN };
            self.record(now, FinishedCall { error: Some(error), ..call });
        }
    }

    /// Returns the `count` complete seconds before `now`, oldest first.
    pub(super) fn seconds_before(&self, now: u64, count: u64) -> Vec<SecondStats> {
        let first = now.saturating_sub(count.min(SECONDS_KEPT));
        let mut seconds: Vec<_> = (first..now).map(|_| SecondStats::default()).collect();
        for (at, second) in self.0.lock().seconds.iter().filter(|(at, _)| (first..now).contains(at)) {
            seconds[(at - first) as usize].add(second);
        }
        seconds
    }

    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let measured = self.0.lock();
        let counters = |label, counts: &BTreeMap<&'static str, u64>| MetricValue::Counters {
            label,
            rows: counts.iter().map(|(value, count)| ((*value).into(), *count)).collect(),
        };
        vec![
            Metric {
                name: "clusterkit_service_calls",
                help: "Operations of the key-value store, the queues and the graph store that this node carried out for clients; a batch counts once.",
                value: counters("operation", &measured.by_operation),
            },
            Metric {
                name: "clusterkit_service_call_errors",
                help: "Operations for clients that failed, by error code.",
                value: counters("code", &measured.by_error),
            },
            Metric {
                name: "clusterkit_service_read_duration_seconds",
                help: "Duration of reads for clients, without requests that wait for jobs.",
                value: measured.reads.value(),
            },
            Metric {
                name: "clusterkit_service_write_duration_seconds",
                help: "Duration of writes for clients, without leases of jobs, which may wait.",
                value: measured.writes.value(),
            },
        ]
    }
}

/// Returns true if the error is caused by the state of the cluster, and not by the request.
pub(crate) fn is_failure_of_cluster(error: Code) -> bool {
    error == code::INTERNAL
        || error == code::OUTCOME_UNKNOWN
        || error.is_retryable() && error != code::NOT_LEADER && error != code::RATE_LIMITED
}

fn rounded_micros(duration: Duration) -> u64 {
    let micros = u64::from(u32::try_from(duration.as_micros()).unwrap_or(u32::MAX));
    let step = 1 << (u64::BITS - micros.leading_zeros()).saturating_sub(LATENCY_BITS);
    micros.next_multiple_of(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_request_is_no_failure_if_its_operation_may_be_slow() {
        let metrics = CallMetrics::default();
        for operation in ["queue.lease", "kv.delete_prefix", "kv.write"] {
            let call =
                FinishedCall { operation, is_read: false, error: None, duration: ABANDONED_DURATION_MIN };
            metrics.record_abandoned(0, call);
        }
        let stats = metrics.0.lock();
        assert_eq!(stats.by_operation, [("kv.write", 1)].into());
        assert_eq!(stats.by_error, [("outcome_unknown", 1)].into());
    }

    fn call(operation: &'static str, millis: u64, error: Option<Code>) -> FinishedCall {
        FinishedCall {
            operation,
            is_read: operation == "kv.get",
            error,
            duration: Duration::from_millis(millis),
        }
    }

    #[test]
    fn calls_are_counted_by_operation_and_errors_by_code() {
        let calls = CallMetrics::default();
        calls.record(1, call("kv.get", 1, None));
        calls.record(1, call("kv.get", 1, Some(code::KEY_NOT_FOUND)));
        let rows = |metric: &Metric| match &metric.value {
            MetricValue::Counters { rows, .. } => Some(rows.clone()),
            _ => None,
        };
        let shown: Vec<_> = calls.metrics().iter().filter_map(rows).collect();
        assert_eq!(shown, [vec![("kv.get".into(), 2)], vec![("not_found_key".into(), 1)]]);
    }

    #[test]
    fn complete_seconds_have_counts_and_the_latency_of_writes_that_do_not_wait() {
        let calls = CallMetrics::default();
        calls.record(10, call("kv.get", 900, Some(code::KEY_NOT_FOUND)));
        calls.record(12, call("kv.write", 1, None));
        calls.record(12, call("kv.write", 60, Some(code::NOT_ENOUGH_REPLICAS)));
        calls.record(12, call("queue.lease", 20_000, Some(code::RATE_LIMITED)));
        calls.record(13, call("kv.write", 1, None));
        let summary = |it: &SecondStats| {
            (it.reads, it.writes, it.errors, it.write_percentile(50), it.write_percentile(99))
        };
        assert_eq!(
            calls.seconds_before(13, 3).iter().map(summary).collect::<Vec<_>>(),
            [(1, 0, 0, None, None), (0, 0, 0, None, None), (0, 3, 1, Some(1_024), Some(61_440))]
        );
    }

    #[test]
    fn old_seconds_are_forgotten() {
        let calls = CallMetrics::default();
        (0..1_000).for_each(|now| calls.record(now, call("kv.get", 1, None)));
        assert_eq!(calls.0.lock().seconds.len() as u64, SECONDS_KEPT + 1);
        let reads = calls.seconds_before(999, u64::MAX).iter().map(|second| second.reads).sum::<u64>();
        assert_eq!(reads, SECONDS_KEPT);
    }
}
