//! Cases for the workers of queues.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clusterkit_api::time::parse_duration;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::nodes::{Cluster, Reaction, RecordedRequest};
use super::{DEADLINE_MS, connect, retry_until_true, until};
use crate::driver::{Driver, Language};

/// Id of a job in partition 0.
pub(super) const JOB: &str = "0-1-2-0";

/// A node holds `ready` for a missing queue, but the worker must not rely on that.
pub(super) async fn a_worker_pauses_if_its_queue_is_missing_at_once(language: Language) {
    let cluster = Cluster::start(|_, _| Reaction::problem(404, "", "")).await;
    let (client, started) = (connect(&language, &cluster).await, Instant::now());
    client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": 30_000})).await;
    until(|| request_count(&cluster, "/ready") >= 4).await;
    assert!(started.elapsed() >= Duration::from_millis(500));
}

/// Otherwise the second wait would outlast the deadline of the call.
pub(super) async fn a_repeated_wait_for_jobs_asks_only_for_the_remaining_time(language: Language) {
    let cluster =
        Cluster::with_reactions([Reaction::json(r#"{"jobs":[]}"#), delayed("1"), Reaction::Hang]).await;
    let _client = start_worker(&language, &cluster, 30_000).await;
    until(|| cluster.lines().len() >= 3).await;
    let RecordedRequest { line, timeout, .. } = &cluster.seen()[2];
    let wait = line.split([' ', '?', '&']).find_map(|part| parse_duration(part.strip_prefix("wait=")?));
    assert!(wait.is_some_and(|wait| wait <= Duration::from_millis(19_500)), "{line}");
    // The node gets seven eighths of the time of an attempt, which is the wait plus 2.5 s.
    assert!(timeout.is_some_and(|timeout| timeout <= Duration::from_millis(22_000) * 7 / 8), "{timeout:?}");
}

pub(super) async fn a_worker_asks_for_no_more_jobs_than_one_lease_allows(language: Language) {
    let cluster = Cluster::start(|_, _| Reaction::Hang).await;
    let client = connect(&language, &cluster).await;
    client.ok("worker_start", json!({"queue": "q", "concurrency": 2_000, "visibility_ms": 30_000})).await;
    until(|| !cluster.seen().is_empty()).await;
    assert_eq!(serde_json::from_str::<Value>(&cluster.seen()[0].body).unwrap()["max_jobs"], 1_024);
}

pub(super) fn leased(id: &str) -> Reaction {
    let job = json!({
        "id": id, "queue": "q", "payload": 1, "headers": {}, "priority": 0, "tries": 1, "lease_id": "7",
        "leased_until_ms": 2_000, "enqueued_at_ms": 1_000,
    });
    Reaction::json(&json!({"jobs": [job]}).to_string())
}

/// Starts a worker that runs one job at a time.
async fn start_worker(language: &Language, cluster: &Cluster, visibility_ms: u64) -> Driver {
    let client = connect(language, cluster).await;
    client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": visibility_ms})).await;
    client
}

/// Waits until the worker has cancelled its handler and has stopped, and checks that it has reported no result.
async fn expect_cancellation(client: &Driver, cluster: &Cluster) {
    assert_eq!(client.ok("worker_cancelled", json!({})).await, JOB);
    client.ok("worker_stop", json!({})).await;
    assert!(cluster.lines().iter().all(|line| !line.contains("ack")), "{:?}", cluster.lines());
}

/// Starts nodes that respond to the first leases with `leases`, and to extensions with `extensions`, of which the last one repeats.
/// Acknowledgements count as extensions.
async fn leasing(leases: Vec<Reaction>, extensions: Vec<Reaction>) -> Cluster {
    let (lease_count, extension_count) = (AtomicUsize::new(0), AtomicUsize::new(0));
    Cluster::start(move |seen, _| {
        if seen.line.contains("/lease") {
            let lease = leases.get(lease_count.fetch_add(1, Ordering::Relaxed)).cloned();
            lease.unwrap_or_else(|| Reaction::json(r#"{"jobs":[]}"#))
        } else if seen.line.contains("/extend") || seen.line.contains("/ack") {
            extensions[extension_count.fetch_add(1, Ordering::Relaxed).min(extensions.len() - 1)].clone()
        } else {
            Reaction::Hang
        }
    })
    .await
}

fn extended() -> Reaction {
    Reaction::json(r#"{"success":true}"#)
}

/// Ends a call at once with a temporary error.
fn disk_full() -> Reaction {
    Reaction::problem(507, "no_space", r#","retryable":true"#)
}

fn request_count(cluster: &Cluster, path: &str) -> usize {
    cluster.lines().iter().filter(|line| line.contains(path)).count()
}

fn delayed(seconds: &str) -> Reaction {
    Reaction::problem(429, "overloaded", "").with("retry-after", seconds)
}

pub(super) async fn a_worker_extends_a_lease_that_took_long_to_get(language: Language) {
    retry_until_true(async || {
        // More than two thirds of the lease.
        let cluster = leasing(vec![delayed("3"), leased(JOB)], vec![extended()]).await;
        let client = start_worker(&language, &cluster, 4_400).await;
        tokio::select! {
            _ = client.call("worker_cancelled", json!({})) => false,
            () = until(|| cluster.lines().iter().any(|line| line.contains("/v1/extend"))) => true,
        }
    })
    .await;
}

/// The lease may have begun at any time during its request.
pub(super) async fn a_worker_counts_a_lease_from_the_start_of_its_request(language: Language) {
    let cluster = leasing(vec![delayed("2"), leased(JOB)], vec![Reaction::Hang]).await;
    let _client = start_worker(&language, &cluster, 1_500).await;
    // The worker is free for the next job at once. The handler may not even have started.
    until(|| cluster.lines().len() >= 3).await;
    assert!(cluster.lines()[2].contains("/v1/queues/q/"), "{:?}", cluster.lines());
}

pub(super) async fn a_worker_cancels_the_handler_when_its_lease_runs_out(language: Language) {
    retry_until_true(async || {
        let cluster = leasing(vec![leased(JOB)], vec![Reaction::Hang]).await;
        let client = start_worker(&language, &cluster, 1_500).await;
        // Shorter than the deadline of a call, after which the extension would fail.
        let cancelled = expect_cancellation(&client, &cluster);
        timeout(Duration::from_millis(DEADLINE_MS / 2), cancelled).await.is_ok()
    })
    .await;
}

pub(super) async fn a_worker_extends_a_lease_and_cancels_the_handler_when_it_is_lost(language: Language) {
    retry_until_true(async || {
        let cluster =
            leasing(vec![leased(JOB)], vec![extended(), Reaction::problem(409, "stale_lease", "")]).await;
        let client = start_worker(&language, &cluster, 4_500).await;
        let cancelled = async {
            expect_cancellation(&client, &cluster).await;
            Instant::now()
        };
        let lost = async {
            until(|| cluster.lines().len() >= 4).await;
            Instant::now()
        };
        let (cancelled_at, lost_at) = tokio::join!(cancelled, timeout(Duration::from_secs(10), lost));
        // The lease runs out 3 s after it is lost.
        lost_at.is_ok_and(|lost_at| cancelled_at < lost_at + Duration::from_secs(2))
            && cluster.lines()[2..4] == ["n1 POST /v1/extend direct 1.1.1", "n1 POST /v1/extend direct 1.1.2"]
    })
    .await;
}

pub(super) async fn a_handler_outlives_its_first_lease_despite_a_failed_extension(language: Language) {
    retry_until_true(async || {
        let cluster = leasing(vec![leased(JOB)], vec![disk_full(), extended()]).await;
        let client = start_worker(&language, &cluster, 1_500).await;
        tokio::select! {
            _ = client.call("worker_cancelled", json!({})) => false,
            () = until(|| request_count(&cluster, "/v1/extend") >= 4) => true,
        }
    })
    .await;
}

pub(super) async fn a_worker_repeats_a_failed_lease_and_stops_after_repeating_a_failed_ack(
    language: Language,
) {
    let cluster = leasing(vec![disk_full(), leased(JOB)], vec![disk_full(), extended()]).await;
    let client = start_worker(&language, &cluster, 600_000).await;
    assert_eq!(client.ok("worker_next", json!({})).await["id"], JOB);
    client.ok("worker_finish", json!({"job": JOB})).await;
    client.ok("worker_stop", json!({})).await;
    assert_eq!(request_count(&cluster, "/v1/ack"), 2, "{:?}", cluster.lines());
}

/// Otherwise the job would wait for the end of its lease, and lose a try.
pub(super) async fn a_stopping_worker_runs_the_job_of_a_lease_that_is_under_way(language: Language) {
    let cluster = leasing(vec![delayed("1"), leased(JOB)], vec![extended()]).await;
    let client = start_worker(&language, &cluster, 600_000).await;
    until(|| !cluster.lines().is_empty()).await;
    let stop = async {
        client.ok("worker_stop", json!({})).await;
        assert_eq!(request_count(&cluster, "/v1/ack"), 1, "{:?}", cluster.lines());
    };
    let run = async {
        client.ok("worker_next", json!({})).await;
        client.ok("worker_finish", json!({"job": JOB})).await;
    };
    tokio::join!(biased; stop, run);
}
