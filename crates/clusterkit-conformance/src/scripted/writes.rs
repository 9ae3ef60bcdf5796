//! Cases for the requests of each kind of write.

use serde_json::{Value, json};

use super::nodes::{Cluster, Reaction};
use super::workers::{JOB, leased};
use super::{connect, put_a, until};
use crate::driver::{Driver, Language};

/// Leases the only job of the first response, and returns the commands about it.
async fn lease(client: &Driver) -> [(&'static str, Value); 3] {
    let jobs = client.ok("lease", json!({"queue": "q", "jobs_max": 1, "visibility_ms": 7_000})).await;
    let job = &jobs[0]["id"];
    [
        ("extend", json!({"queue": "q", "job": job, "visibility_ms": 8_000})),
        ("nack", json!({"queue": "q", "job": job, "delay_ms": 9_000})),
        ("ack", json!({"queue": "q", "job": job})),
    ]
}

/// A client chooses for each operation whether it has a number. The final refusal spares a valid response for each.
pub(super) async fn each_kind_of_write_is_repeated_with_the_same_number(language: Language) {
    let cluster = Cluster::start(|_, before| match before {
        0 => leased(JOB),
        _ if before % 2 == 1 => Reaction::Cut,
        _ => Reaction::problem(413, "too_large", ""),
    })
    .await;
    let client = connect(&language, &cluster).await;
    let writes = [
        ("put", put_a()),
        ("append", put_a()),
        ("getset", put_a()),
        ("delete", json!({"key": "a"})),
        ("persist", json!({"key": "a"})),
        ("expire", json!({"key": "a", "ttl_ms": 1_000})),
        ("incr", json!({"key": "a", "by": 1})),
        ("put_many", json!({"pairs": [["a", "x"], ["b", "y"]]})),
        ("enqueue", json!({"queue": "q", "payload": "x"})),
        ("graph_execute", json!({"operations": [{"create_node": {"id": "a"}}]})),
    ];
    for (op, fields) in lease(&client).await.into_iter().chain(writes) {
        let before = cluster.seen().len();
        let result = client.call(op, fields).await;
        assert!(format!("{result:?}").contains("too_large"), "{op}: {result:?}");
        let lines = cluster.lines().split_off(before);
        let sent = lines.iter().filter(|line| !line.contains("/sessions"));
        let numbers: Vec<_> = sent.map(|line| line.rsplit_once(" 1.1.").map(|(_, number)| number)).collect();
        assert!(matches!(numbers[..], [Some(first), Some(second)] if first == second), "{op}: {lines:?}");
    }
}

/// The client has a session only with the partition of the queue's name.
pub(super) async fn a_request_about_a_job_in_another_lane_is_not_repeated(language: Language) {
    for at in 0..3 {
        let cluster = Cluster::with_reactions([leased("1-1-2-1"), Reaction::Cut]).await;
        let client = connect(&language, &cluster).await;
        let (op, fields) = lease(&client).await[at].clone();
        client.fails(op, fields, "outcome_unknown").await;
        let lines = cluster.lines();
        assert!(lines.len() == 2 && lines[1].trim_end_matches(" direct").ends_with(op), "{lines:?}");
    }
}

/// With another duration than it has asked for, a worker would go on with a job that other workers get.
pub(super) async fn durations_of_leases_and_retries_are_sent_in_milliseconds(language: Language) {
    let done = Reaction::json(r#"{"success":true}"#);
    let cluster = Cluster::with_reactions([leased(JOB), done.clone(), done, Reaction::Hang]).await;
    let client = connect(&language, &cluster).await;
    for (op, fields) in lease(&client).await.into_iter().take(2) {
        client.ok(op, fields).await;
    }
    client.ok("worker_start", json!({"queue": "q", "concurrency": 1, "visibility_ms": 60_000})).await;
    until(|| cluster.seen().len() >= 5).await;
    let seen = cluster.seen();
    let field = |at: usize, name| serde_json::from_str::<Value>(&seen[at].body).unwrap()[name].take();
    assert_eq!(
        [
            field(0, "visibility_ms"),
            field(2, "visibility_ms"),
            field(3, "delay_ms"),
            field(4, "visibility_ms")
        ],
        [7_000, 8_000, 9_000, 60_000]
    );
}
