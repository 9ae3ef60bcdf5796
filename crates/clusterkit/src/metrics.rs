//! Metrics of the embedding program, exported together with the metrics of its node.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A metric family. Its name should start with the name of the program and end with the unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metric {
    /// Name in the style of Prometheus. Counters are given without the suffix `_total`, which is added on
    /// export.
    pub name: &'static str,
    /// Description of the metric, as a sentence.
    pub help: &'static str,
    /// Current value.
    pub value: MetricValue,
}

/// Current value of a [`Metric`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricValue {
    /// A value that never decreases while the program runs.
    Counter(u64),
    /// A counter per value of a label.
    Counters {
        /// Name of the label.
        label: &'static str,
        /// The counter of each label value. Use few label values: the metrics system stores a time series for
        /// each value that ever existed.
        rows: Vec<(Cow<'static, str>, u64)>,
    },
    /// A histogram of durations.
    Durations {
        /// Sum of all measured durations.
        sum: Duration,
        /// Upper bound (inclusive) and number of measurements of each bucket. The counts are not cumulative.
        /// Bounds must ascend, and the last one must be [`Duration::MAX`].
        buckets: Vec<(Duration, u64)>,
    },
    /// A value that can increase and decrease.
    Gauge(u64),
    /// A gauge per value of a label.
    Gauges {
        /// Name of the label.
        label: &'static str,
        /// The gauge of each label value. Use few label values: the metrics system stores a time series for
        /// each value that ever existed.
        rows: Vec<(Cow<'static, str>, u64)>,
    },
}

/// Function that returns the program's metrics at each scrape.
pub(crate) type MetricSource = Box<dyn Fn() -> Vec<Metric> + Send + Sync>;

/// Counts durations by length, for [`MetricValue::Durations`].
#[derive(Debug)]
pub struct DurationHistogram {
    sum_nanos: AtomicU64,
    /// Upper bound (inclusive) and number of durations of each bucket. The last bound is [`Duration::MAX`].
    buckets: Vec<(Duration, AtomicU64)>,
}

impl Default for DurationHistogram {
    /// Creates a histogram with one bucket, which only counts and sums the durations.
    fn default() -> Self {
        Self::new([])
    }
}

impl DurationHistogram {
    /// Creates a histogram with a bucket for each of these upper bounds, which must ascend, and one for
    /// longer durations.
    #[must_use]
    pub fn new(bounds: impl IntoIterator<Item = Duration>) -> Self {
        let bounds = bounds.into_iter().chain([Duration::MAX]);
        Self {
            sum_nanos: AtomicU64::new(0),
            buckets: bounds.map(|bound| (bound, AtomicU64::new(0))).collect(),
        }
    }

    /// Counts a duration.
    pub fn observe(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sum_nanos.fetch_add(nanos, Ordering::Relaxed);
        let bucket = self.buckets.partition_point(|(bound, _)| *bound < duration);
        self.buckets[bucket].1.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of counted durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count.load(Ordering::Relaxed)).sum()
    }

    /// Returns the current value for a [`Metric`].
    #[must_use]
    pub fn value(&self) -> MetricValue {
        let buckets = self.buckets.iter().map(|(bound, count)| (*bound, count.load(Ordering::Relaxed)));
        MetricValue::Durations {
            sum: Duration::from_nanos(self.sum_nanos.load(Ordering::Relaxed)),
            buckets: buckets.collect(),
        }
    }
}
