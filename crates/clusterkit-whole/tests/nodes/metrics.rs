//! Metrics of nodes that can't reach other nodes.

use std::time::Duration;

use clusterkit::BoxError;
use clusterkit::net::Net;
use clusterkit_sim::cluster::{Cluster, NodeEnvironment};
use tokio::io::AsyncWriteExt;

use super::NODES;
use super::queue_http::{lane_leader, request_to, serve, with_lanes};

/// Returns the lines of a node's metrics that start with `prefix`.
fn metrics<H: Clone + Send + Sync + 'static>(
    cluster: &mut Cluster<H>,
    node: u32,
    prefix: &str,
) -> Vec<String> {
    let body = cluster.request(node, request_to("GET", "/metrics", "")).unwrap().unwrap().into_body();
    str::from_utf8(&body)
        .unwrap()
        .lines()
        .filter(|line| line.starts_with(prefix))
        .map(str::to_owned)
        .collect()
}

fn cut_off<H: Clone + Send + Sync + 'static>(cluster: &mut Cluster<H>, node: u32) {
    let others: Vec<_> = (1..=NODES).filter(|other| *other != node).collect();
    cluster.partition(&[&[node], &others]);
    cluster.run_for(Duration::from_secs(10));
}

#[test]
fn a_node_that_is_cut_off_says_that_it_is_not_ready() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(NODES);
    cut_off(&mut cluster, 1);
    for expect in ["clusterkit_ready 0", r#"clusterkit_events_total{kind="node_failed"} 0"#] {
        assert_eq!(metrics(&mut cluster, 1, expect), [expect]);
    }
}

#[test]
fn a_node_that_is_cut_off_stops_reporting_its_queues() {
    let mut cluster = with_lanes(1);
    cluster.run_for(Duration::from_secs(10));
    let leader = lane_leader(&cluster, 0);
    assert_eq!(metrics(&mut cluster, leader, "clusterkit_queue_ready_jobs").len(), 1);
    cut_off(&mut cluster, leader);
    assert_eq!(metrics(&mut cluster, leader, "clusterkit_queue_ready_jobs").len(), 0);
}

#[test]
fn a_request_counts_as_failed_if_its_client_gives_up_after_a_long_wait() {
    let mut cluster = Cluster::new(1, |environment: NodeEnvironment| async {
        let net = environment.net().clone();
        Ok::<_, BoxError>((serve(environment).await?, net))
    });
    cluster.form(NODES);
    cut_off(&mut cluster, 1);
    for patience_ms in [100, 2_000] {
        let abandoned = cluster.run_on(1, |(_, net)| async move {
            let mut connection = net.connect("node-1:8080").await.unwrap();
            connection.write_all(b"GET /v1/kv/a HTTP/1.1\r\nhost: node-1\r\n\r\n").await.unwrap();
            tokio::time::sleep(Duration::from_millis(patience_ms)).await; // tidy: the clock is paused
        });
        abandoned.unwrap();
    }
    cluster.run_for(Duration::from_millis(100));
    let expect = [r#"clusterkit_service_call_errors_total{code="unavailable"} 1"#];
    assert_eq!(metrics(&mut cluster, 1, "clusterkit_service_call_errors"), expect);
}
