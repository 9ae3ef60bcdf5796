//! Counts the requests of a benchmark and their latencies.

use std::time::Duration;

use clusterkit_client::Error;
use hdrhistogram::Histogram;
use serde_json::json;

/// Maximum latency in the histogram. Longer latencies count as this one.
const LATENCY_MAX: Duration = Duration::from_hours(1);
/// Number of significant digits of latencies.
const DIGITS: u8 = 3;

/// The results of all requests of one kind.
#[derive(Debug, Clone)]
pub struct Report {
    /// Name of the kind of requests.
    pub op: String,
    /// Number of concurrent requests.
    pub clients: u32,
    /// Duration of the measurement.
    pub duration: Duration,
    /// Number of keys, jobs or graph elements of successful requests.
    pub keys: u64,
    /// Number of requests that failed for at least one of their keys.
    pub errors: u64,
    /// The first error other than a denial.
    pub first_error: Option<Error>,
    /// The denial that has stopped a client.
    pub denial: Option<Error>,
    /// Number of scheduled requests that were never sent, because no client was free until the end.
    pub missed: u64,
    /// Latencies in microseconds, of all requests.
    pub latencies: Histogram<u64>,
    /// Additional results of a queue benchmark.
    pub jobs: Option<Jobs>,
    /// Throughput with TLS and tokens, as a share of that without.
    pub share_of_plain: Option<f64>,
}

/// Additional results of queue benchmarks.
#[derive(Debug, Clone, Copy)]
pub struct Jobs {
    /// Number of jobs per request.
    pub batch: u32,
    /// CPU time of all nodes together, if it is known.
    pub cpu: Option<Duration>,
    /// Memory of the node that uses the most, in bytes, if it is known.
    pub memory: Option<u64>,
}

impl Report {
    /// Returns a report without requests.
    #[must_use]
    pub fn new(op: &str, clients: u32) -> Self {
        let latencies = Histogram::new_with_bounds(1, LATENCY_MAX.as_micros() as u64, DIGITS);
        Self {
            op: op.to_owned(),
            clients,
            duration: Duration::ZERO,
            keys: 0,
            errors: 0,
            first_error: None,
            denial: None,
            missed: 0,
            latencies: latencies.expect("one hour in microseconds with three digits is supported"),
            jobs: None,
            share_of_plain: None,
        }
    }

    /// Records the result of a request: the number of its keys, jobs or graph elements.
    pub(super) fn note(&mut self, latency: Duration, result: Result<u32, Error>) {
        self.note_latency(latency);
        match result {
            // Everything was written before the measurement, so a missing element is an error.
            Ok(0) => self.errors += 1,
            Ok(count) => self.keys += u64::from(count),
            Err(error) => {
                self.errors += 1;
                let first = if matches!(error, Error::Denied { .. }) {
                    &mut self.denial
                } else {
                    &mut self.first_error
                };
                first.get_or_insert(error);
            }
        }
    }

    /// Records a request that was never sent. `waited` is the minimum of its latency.
    pub(super) fn note_missed(&mut self, waited: Duration) {
        self.note_latency(waited);
        self.missed += 1;
    }

    /// Adds another measurement of the same kind.
    pub fn add(&mut self, other: &Self) {
        self.duration += other.duration;
        self.keys += other.keys;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or_else(|| other.first_error.clone());
        self.denial = self.denial.take().or_else(|| other.denial.clone());
        self.missed += other.missed;
        self.latencies += &other.latencies;
    }

    /// Marks this measurement as one with TLS, and compares it with the same one without.
    pub fn compare_with_plain(&mut self, plain: &Self) {
        self.op.push_str("-tls");
        self.share_of_plain = Some(self.ops_per_s() as f64 / plain.ops_per_s().max(1) as f64);
    }

    fn note_latency(&mut self, latency: Duration) {
        self.latencies.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the CPU time per job of all nodes together, in microseconds.
    #[must_use]
    pub fn cpu_us_per_job(&self) -> Option<u64> {
        u64::try_from(self.jobs?.cpu?.as_micros() / u128::from(self.keys.max(1))).ok()
    }

    /// Returns the memory of the node that uses the most, in MiB.
    #[must_use]
    pub fn node_memory_mib(&self) -> Option<u64> {
        self.jobs?.memory.map(|bytes| bytes >> 20)
    }

    /// Returns the number of keys, jobs or graph elements per second.
    #[must_use]
    pub fn ops_per_s(&self) -> u64 {
        (self.keys as f64 / self.duration.as_secs_f64()).round() as u64
    }

    /// Formats the results as JSON. Programs depend on the names of the fields, so fields may be added, but
    /// not renamed.
    #[must_use]
    pub fn json(&self) -> String {
        let mut report = json!({
            "op": self.op,
            "clients": self.clients,
            "ops_per_s": self.ops_per_s(),
            "p50_us": self.latencies.value_at_quantile(0.5),
            "p99_us": self.latencies.value_at_quantile(0.99),
            "errors": self.errors,
            "p999_us": self.latencies.value_at_quantile(0.999),
            "max_us": self.latencies.value_at_quantile(1.0),
            "missed": self.missed,
            "ops": self.keys,
            "duration_ms": self.duration.as_millis() as u64,
        });
        if let Some(jobs) = self.jobs {
            report["batch"] = jobs.batch.into();
            report["cpu_us_per_job"] = self.cpu_us_per_job().into();
            report["node_memory_mib"] = self.node_memory_mib().into();
        }
        if let Some(share) = self.share_of_plain {
            report["share_of_plain"] = ((share * 100.0).round() / 100.0).into();
        }
        report.to_string()
    }
}
