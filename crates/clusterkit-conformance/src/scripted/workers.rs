//! Cases for the workers of queues.

use std::time::{Duration, Instant};

use clusterkit_api::time::parse_duration;
use serde_json::{Value, json};

use super::nodes::{Cluster, Reaction, RecordedRequest};
use super::{connect, retry_until_true, until};
use crate::driver::Language;

/// A node holds `ready` for a missing queue, but the worker must not rely on that.
pub(super) async fn a_worker_pauses_if_its_queue_is_missing_at_once(language: Language) {
    let cluster = Cluster::start(|_, _| Reaction::problem(404, "", "")).await;
    let (client, started) = (connect(&language, &cluster).await, Instant::now());
    client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": 30_000})).await;
    until(|| cluster.lines().iter().filter(|line| line.contains("/ready")).count() >= 4).await;
    assert!(started.elapsed() >= Duration::from_millis(500));
}

/// Otherwise the second wait would outlast the deadline of the call.
pub(super) async fn a_repeated_wait_for_jobs_asks_only_for_the_remaining_time(language: Language) {
    let delay = Reaction::problem(429, "overloaded", "").with("retry-after", "1");
    let cluster = Cluster::with_reactions([Reaction::json(r#"{"jobs":[]}"#), delay, Reaction::Hang]).await;
    let client = connect(&language, &cluster).await;
    client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": 30_000})).await;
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

fn leased() -> Reaction {
    let job = json!({
        "id": "0-1-2-0", "queue": "q", "payload": 1, "headers": {}, "priority": 0, "tries": 1, "lease_id": "7",
        "leased_until_ms": 2_000, "enqueued_at_ms": 1_000,
    });
    Reaction::json(&json!({"jobs": [job]}).to_string())
}

pub(super) async fn a_worker_extends_a_lease_that_took_long_to_get(language: Language) {
    retry_until_true(async || {
        // More than two thirds of the lease.
        let delay = Reaction::problem(429, "overloaded", "").with("retry-after", "3");
        let extended = Reaction::json(r#"{"success":true}"#);
        let cluster = Cluster::with_reactions([delay, leased(), extended, Reaction::Hang]).await;
        let client = connect(&language, &cluster).await;
        client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": 4_400})).await;
        tokio::select! {
            _ = client.call("worker_cancelled", json!({})) => false,
            () = until(|| cluster.lines().iter().any(|line| line.contains("/v1/extend"))) => true,
        }
    })
    .await;
}

pub(super) async fn a_worker_extends_a_lease_and_cancels_the_handler_when_it_is_lost(language: Language) {
    let reactions = [
        leased(),
        Reaction::json(r#"{"success":true}"#),
        Reaction::problem(409, "stale_lease", ""),
        Reaction::Hang,
    ];
    let cluster = Cluster::with_reactions(reactions).await;
    let client = connect(&language, &cluster).await;
    client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": 4_500})).await;
    let job = client.ok("worker_next", json!({})).await;
    assert_eq!(client.ok("worker_cancelled", json!({})).await, job["id"]);
    let lines = cluster.lines();
    assert_eq!(lines[2..4], ["n1 POST /v1/extend direct 1.1.1", "n1 POST /v1/extend direct 1.1.2"]);
    assert!(lines.iter().all(|line| !line.contains("ack")), "{lines:?}");
}
