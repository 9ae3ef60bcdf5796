//! Partitions that have a leader but too few live replicas to commit must not delay the other partitions.

use std::time::Duration;

use clusterkit::{ClusterKit, ControllerConfig};
use clusterkit_sim::cluster::Cluster;
use serde_json::json;

use super::NODES;
use super::dead_partitions::{DEAD, call, create_edge, create_nodes, incoming_edge_count, kill, names};
use super::queue_http::{request, request_to, send, serve, serve_with};

/// Forms a cluster whose partitions need both of their replicas. Replicas aren't replaced, as if each copy took very long.
fn formed() -> Cluster<ClusterKit> {
    let mut cluster = Cluster::new(1, |environment| {
        let mut controller = ControllerConfig::default();
        controller.limits.moves_max = 0;
        let builder = environment.builder().partitions(64).replication_factor(2).min_in_sync(2);
        serve_with(builder.controller(controller), environment)
    });
    cluster.form(NODES);
    cluster
}

fn revive(cluster: &mut Cluster<ClusterKit>) {
    cluster.start(DEAD);
    cluster.wait_until_up(DEAD);
    cluster.run_for(Duration::from_secs(5));
}

fn enqueue(cluster: &mut Cluster<ClusterKit>, queue: &str, delay_ms: u32) {
    let job = json!({"payload": "a", "delay_ms": delay_ms});
    send(cluster, request_to("POST", &format!("/v1/queues/{queue}/enqueue"), &job.to_string()));
}

fn ready_count(cluster: &mut Cluster<ClusterKit>, queue: &str) -> u64 {
    call(cluster, "GET", &format!("/v1/queues/{queue}/stats"), &json!({}))["ready"].as_u64().unwrap()
}

/// Returns the metrics of the nodes that are running.
fn metrics(cluster: &mut Cluster<ClusterKit>) -> String {
    let nodes = cluster.running().into_iter();
    let responses =
        nodes.map(|node| cluster.request(node, request_to("GET", "/metrics", "")).unwrap().unwrap());
    responses.map(|response| String::from_utf8(response.into_body().into()).unwrap()).collect()
}

#[test]
fn edges_between_other_partitions_are_not_delayed() {
    let mut cluster = formed();
    let (healthy, blocked) = names(&cluster);
    kill(&mut cluster);
    create_nodes(&mut cluster, &healthy[0], 0..400);
    let from = format!("{{{}}}0", healthy[0]);
    create_edge(&mut cluster, &from, &blocked[0]);
    for to in &healthy[1..7] {
        create_edge(&mut cluster, &from, to);
        cluster.run_for(Duration::from_millis(600));
        assert_eq!(incoming_edge_count(&mut cluster, to), 1, "{to}");
    }
    revive(&mut cluster);
    assert_eq!(incoming_edge_count(&mut cluster, &blocked[0]), 1);
}

#[test]
fn undeliverable_messages_cause_no_polling() {
    let mut cluster = formed();
    let (healthy, _) = names(&cluster);
    kill(&mut cluster);
    create_nodes(&mut cluster, &healthy[0], 0..400);
    let [before, after] = [(); 2].map(|()| {
        cluster.run_for(Duration::from_secs(6));
        let metrics = metrics(&mut cluster);
        metrics.lines().filter(|line| line.starts_with("clusterkit_data_reads_total")).collect::<String>()
    });
    assert!(!before.is_empty());
    assert_eq!(before, after);
}

#[test]
fn delayed_jobs_of_other_partitions_are_ready_in_time() {
    let mut cluster = formed();
    let (healthy, blocked) = names(&cluster);
    // The first timer of a partition may be noticed late.
    healthy.iter().for_each(|queue| enqueue(&mut cluster, queue, 3_600_000));
    blocked.iter().for_each(|queue| enqueue(&mut cluster, queue, 3_000));
    kill(&mut cluster);
    for queue in &healthy[..10] {
        enqueue(&mut cluster, queue, 100);
        cluster.run_for(Duration::from_millis(400));
        assert_eq!(ready_count(&mut cluster, queue), 1, "{queue}");
    }
    revive(&mut cluster);
    assert_eq!(ready_count(&mut cluster, &blocked[0]), 1);
}

#[test]
fn metrics_of_other_queues_stay_current() {
    let mut cluster = formed();
    let (healthy, _) = names(&cluster);
    kill(&mut cluster);
    healthy.iter().for_each(|queue| enqueue(&mut cluster, queue, 0));
    cluster.run_for(Duration::from_secs(6));
    assert_eq!(metrics(&mut cluster).matches("clusterkit_queue_ready_jobs{").count(), healthy.len());
}

#[test]
fn new_jobs_are_spread_evenly_over_the_other_lanes() {
    let mut cluster = formed();
    send(&mut cluster, request("PUT", "", r#"{"lanes":64}"#));
    // Each lane accepts one job.
    send(&mut cluster, request("POST", "/rate_limit", r#"{"capacity":64,"refill_rate":1}"#));
    kill(&mut cluster);
    let topology = cluster.node(1).unwrap().topology();
    let writable = || topology.partitions.iter().filter(|partition| topology.is_writable(partition.id));
    writable().for_each(|_| enqueue(&mut cluster, "jobs", 0));
    revive(&mut cluster);
    assert_eq!(ready_count(&mut cluster, "jobs"), writable().count() as u64);
}

#[test]
fn leases_do_not_wait_for_blocked_lanes() {
    let mut cluster = formed();
    send(&mut cluster, request("PUT", "", r#"{"lanes":64}"#));
    (0..64).for_each(|_| enqueue(&mut cluster, "jobs", 0));
    kill(&mut cluster);
    let mut leased_count = 0;
    for _ in 0..64 {
        let begun = cluster.elapsed();
        leased_count += u64::from(send(&mut cluster, request("POST", "/lease", "{}")).contains("payload"));
        assert!(cluster.elapsed() - begun < Duration::from_millis(200));
    }
    assert!(leased_count > 0);
    revive(&mut cluster);
    assert_eq!(ready_count(&mut cluster, "jobs"), 64 - leased_count);
}

#[test]
fn a_dead_replica_blocks_only_writes_with_ack_all() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(NODES);
    cluster.kill(3);
    cluster.run_for(Duration::from_secs(5));
    let put = |ack| request_to("PUT", &format!("/v1/kv/a?ack={ack}"), "1");
    let refused = cluster.request(1, put("all")).unwrap().unwrap();
    assert!(String::from_utf8_lossy(refused.body()).contains("not_all_replicas"), "{refused:?}");
    send(&mut cluster, put("quorum"));
}
