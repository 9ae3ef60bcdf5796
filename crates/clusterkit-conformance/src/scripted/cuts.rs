//! Cases in which a client or a node reaches only a part of the cluster.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;

use super::nodes::{Cluster, Reaction};
use super::{DEADLINE_MS, connect, get_a, hanging_leader, retry_until_true, until};
use crate::driver::Language;

pub(super) async fn a_dead_node_is_asked_if_no_other_node_responds(language: Language) {
    let mut cluster =
        Cluster::start(|seen, _| if seen.node == "n2" { Reaction::put(9) } else { Reaction::Cut }).await;
    cluster.dead = Some("n2");
    cluster.publish(2, "crc16-slots", &[("n1", 1)]);
    let client = connect(&language, &cluster).await;
    retry_until_true(async || client.call("get", json!({"key": "a", "deadline_ms": 1_000})).await.is_ok())
        .await;
}

pub(super) async fn calls_with_short_deadlines_open_the_circuit_breaker(language: Language) {
    let cluster = Cluster::start(hanging_leader).await;
    let client = connect(&language, &cluster).await;
    retry_until_true(async || {
        for _ in 0..4 {
            drop(client.call("get", json!({"key": "a", "deadline_ms": 100})).await);
        }
        cluster.seen().iter().any(|seen| seen.node != "n1")
    })
    .await;
}

pub(super) async fn requests_that_wait_for_the_limit_respect_the_circuit_breaker(language: Language) {
    retry_until_true(async || {
        let cluster = Cluster::start(|seen, before| match (seen.node, before) {
            ("n1", 0) => Reaction::Hang,
            ("n1", _) => Reaction::Cut,
            _ => Reaction::put(9),
        })
        .await;
        let client = language.driver();
        let options =
            json!({"seeds": [cluster.addrs["n2"]], "requests_per_node_max": 1, "deadline_ms": DEADLINE_MS});
        client.ok("connect", options).await;
        let first = client.call("get", json!({"key": "a", "deadline_ms": 300}));
        drop(tokio::join!(first, join_all((0..20).map(|_| get_a(&client)))));
        cluster.seen().iter().filter(|seen| seen.node == "n1").count() < 10
    })
    .await;
}

pub(super) async fn watches_at_another_server_open_the_circuit_breaker(language: Language) {
    let cluster = Cluster::start(|seen, _| match seen.node {
        "n1" => Reaction::Respond(404, Vec::new(), String::new()),
        _ => Reaction::problem(403, "permission_denied", ""),
    })
    .await;
    let (client, started) = (connect(&language, &cluster).await, Instant::now());
    // Three failures open the breaker. Three probes follow, each after twice the pause.
    while cluster.seen().iter().filter(|seen| seen.node == "n1").count() < 6 {
        client.fails("watch", json!({"prefix": ""}), "denied").await;
    }
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(250 + 500 + 1_000), "six requests in {elapsed:?}");
}

pub(super) async fn the_end_of_a_stream_refreshes_the_topology(language: Language) {
    let first = Reaction::json("id: 0:5:1\n\n").with("content-type", "text/event-stream");
    let change = json!({"kind": "deleted", "partition": 0, "key": "a", "version": 5, "position": "0:6:1"});
    let cluster =
        Cluster::with_reactions([first, Reaction::HangAfter(format!("id: 0:5:1\n\ndata: {change}\n\n"))])
            .await;
    let client = connect(&language, &cluster).await;
    until(|| cluster.waiting() == 1).await;
    let watch = async {
        client.ok("watch", json!({"prefix": ""})).await;
        assert_eq!(client.ok("watch_next", json!({})).await["key"], "a");
    };
    // Two nodes are asked for the topology.
    tokio::join!(watch, until(|| cluster.waiting() >= 2));
}
