//! Queues with several lanes.

use std::time::Duration;

use bytes::Bytes;
use clusterkit::{ClusterKit, PartitionId};
use clusterkit_api::queue::limits::LANES_MAX;
use clusterkit_api::queue::{NewJob, QueueName, QueueRefusal, QueueSetting};
use clusterkit_core::replica::Ack;
use clusterkit_data::WriteError;
use clusterkit_services::queue::LeaseRequest;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::{Cluster, Progress};
use hyper::Request;
use serde_json::Value;

use super::queue_http::{lane_leader, request, request_to, send, serve, serve_with, with_lanes};
use super::{NODES, start};

#[test]
fn too_many_lanes_leave_no_queue_in_any_partition() {
    const COUNT: u32 = LANES_MAX + 1;
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(COUNT)));
    cluster.form(1);
    let checked = cluster.run_on(1, |node| async move {
        let (name, options) = (QueueName::new("jobs").unwrap(), RequestOptions::default());
        let refused = node.queue.configure(&name, QueueSetting::Lanes(COUNT), &options).await;
        assert_eq!(refused, Err(ServiceError::Queue(QueueRefusal::LanesInvalid)));
        for partition in (0..COUNT).map(PartitionId) {
            assert_eq!(node.queue.everything(partition, &options).await.unwrap().len(), 0, "{partition}");
        }
    });
    checked.unwrap();
}

#[test]
fn an_invalid_lease_is_refused_although_a_lane_is_empty() {
    let mut cluster = with_lanes(2);
    for jobs in 0..2 {
        let response = cluster.request(1, request("POST", "/lease", r#"{"visibility_ms":0}"#));
        assert!(response.unwrap().unwrap().status().is_client_error(), "{jobs} jobs");
        send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"a"}"#));
    }
}

#[test]
fn one_lease_finds_the_only_job_whichever_lane_has_its_turn() {
    let mut cluster = with_lanes(2);
    // The jobs go to the lanes in turn, and each pair of leases starts at the same lane.
    for number in 0..4 {
        send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"only"}"#));
        let leased = [(); 2].map(|()| send(&mut cluster, request("POST", "/lease", "{}")).contains("only"));
        assert_eq!(leased, [true, false], "job {number}");
    }
}

#[test]
fn leases_that_alternate_with_other_requests_do_not_starve_a_lane() {
    let mut cluster = with_lanes(2);
    send(&mut cluster, request_to("PUT", "/v1/queues/other", r#"{"lanes":2}"#));
    for payload in ["first-lane", "second-lane"].repeat(4) {
        send(&mut cluster, request("POST", "/enqueue", &format!(r#"{{"payload":"{payload}"}}"#)));
    }
    for between in [
        request_to("POST", "/v1/queues/other/lease", "{}"),
        request("POST", "/enqueue", r#"{"payload":"a"}"#),
    ] {
        let mut leased = send(&mut cluster, request("POST", "/lease", "{}"));
        send(&mut cluster, between);
        leased += &send(&mut cluster, request("POST", "/lease", "{}"));
        assert!(leased.contains("first-lane") && leased.contains("second-lane"), "{leased}");
    }
}

#[test]
fn an_empty_lane_does_not_hide_that_the_lane_with_jobs_refuses_leases() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(2)));
    cluster.form(NODES);
    cluster.kill(3);
    cluster.run_for(Duration::from_secs(5));
    let leased = cluster.run_on(1, |node| async move {
        let (name, options) = (QueueName::new("jobs").unwrap(), RequestOptions::default());
        node.queue.configure(&name, QueueSetting::Lanes(2), &options).await.unwrap();
        node.queue.enqueue(&name, vec![NewJob::new("a")], &options).await.unwrap();
        let request = LeaseRequest { jobs_max: 1, visibility: None };
        node.queue.lease(&name, &request, &RequestOptions { ack: Ack::All, ..options }).await
    });
    assert_eq!(leased.unwrap(), Err(WriteError::NotAllReplicas.into()));
}

#[test]
fn direct_requests_that_span_partitions_are_forwarded() {
    let mut cluster = with_lanes(2);
    let leader = lane_leader(&cluster, 0);
    assert_ne!(leader, lane_leader(&cluster, 1));
    let requests = [
        request("GET", "/stats", ""),
        request("GET", "/peek", ""),
        request("POST", "/pause", ""),
        request("POST", "/purge", ""),
        request_to("GET", "/v1/queues", ""),
        request_to("GET", "/v1/kv?prefix=a", ""),
        request_to("DELETE", "/v1/kv?prefix=a", ""),
    ];
    let refused = requests.into_iter().filter_map(|mut request| {
        request.headers_mut().insert("ck-route", "direct".parse().unwrap());
        let uri = request.uri().clone();
        let status = cluster.request(leader, request).unwrap().unwrap().status();
        (!status.is_success()).then_some((uri, status))
    });
    assert_eq!(refused.collect::<Vec<_>>(), []);
}

/// Forms a cluster whose queue has a dead job in each of two lanes.
fn with_dead_jobs() -> Cluster<ClusterKit> {
    let mut cluster = with_lanes(2);
    for payload in ["first-lane", "second-lane"] {
        let job = format!(r#"{{"payload":"{payload}","max_retries":0}}"#);
        send(&mut cluster, request("POST", "/enqueue", &job));
    }
    cluster.wait_until("both jobs are dead", |cluster| {
        send(cluster, request("POST", "/lease", r#"{"visibility_ms":100}"#));
        cluster.run_for(Duration::from_secs(1));
        send(cluster, request("GET", "/stats", "")).contains(r#""dlq":2"#)
    });
    cluster
}

#[test]
fn a_purge_of_one_dead_job_removes_the_job_that_is_listed_first() {
    let mut cluster = with_dead_jobs();
    for payload in ["first-lane", "second-lane"] {
        let listed = send(&mut cluster, request("GET", "/dlq?limit=1", ""));
        assert!(listed.contains(payload), "{listed}");
        send(&mut cluster, request("POST", "/dlq/purge", r#"{"max_jobs":1}"#));
    }
}

#[test]
fn a_purge_that_has_removed_jobs_is_not_reported_as_refused() {
    for slow_lane in 0..2 {
        let mut cluster = with_dead_jobs();
        let (slow, fast) = (lane_leader(&cluster, slow_lane), lane_leader(&cluster, 1 - slow_lane));
        let node = (1..=NODES).find(|node| ![slow, fast].contains(node)).unwrap();
        // The node learns the number of lanes.
        cluster.request(node, request("GET", "/stats", "")).unwrap().unwrap();
        cluster.delay(node, slow, Duration::from_millis(200));
        let response = cluster.request(node, request("POST", "/dlq/purge?timeout=100ms", "{}"));
        let problem = String::from_utf8(response.unwrap().unwrap().into_body().into()).unwrap();
        let is_unchanged = send(&mut cluster, request("GET", "/stats", "")).contains(r#""dlq":2"#);
        assert!(problem.contains(if is_unchanged { "unavailable" } else { "outcome_unknown" }), "{problem}");
    }
}

#[test]
fn an_invalid_setting_changes_no_other_setting() {
    let mut cluster = with_lanes(1);
    let before = send(&mut cluster, request("GET", "", ""));
    let response = cluster.request(1, request("PUT", "", r#"{"lanes":2,"paused":true,"visibility_ms":0}"#));
    assert!(response.unwrap().unwrap().status().is_client_error());
    assert_eq!(send(&mut cluster, request("GET", "", "")), before);
}

#[test]
fn a_pause_that_has_missed_a_lane_is_not_shown() {
    let mut cluster = with_lanes(2);
    let (first, second) = (lane_leader(&cluster, 0), lane_leader(&cluster, 1));
    let node = (1..=NODES).find(|node| ![first, second].contains(node)).unwrap();
    cluster.delay(node, second, Duration::from_millis(150));
    let response = cluster.request(node, request("POST", "/pause?timeout=100ms", ""));
    assert!(response.unwrap().unwrap().status().is_server_error());
    cluster.run_for(Duration::from_secs(1));
    assert!(send(&mut cluster, request("GET", "", "")).contains(r#""paused":false"#));
}

#[test]
fn an_enqueue_that_only_one_lane_refuses_reports_the_reason() {
    let mut cluster = with_lanes(2);
    send(&mut cluster, request("POST", "/rate_limit", r#"{"capacity":4,"refill_rate":1}"#));
    // The two groups are in different lanes.
    let jobs = ["a", "a", "a", "b"].map(|group| format!(r#"{{"payload":1,"group":"{group}"}}"#)).join(",");
    let response = cluster.request(1, request("POST", "/enqueue/batch", &format!(r#"{{"jobs":[{jobs}]}}"#)));
    let problem = String::from_utf8(response.unwrap().unwrap().into_body().into()).unwrap();
    assert!(problem.contains("outcome_unknown") && problem.contains("the rate limit allows"), "{problem}");
}

/// Sends a request for a queue with a rate limit, whose first lane has lost its only replica. Returns the body of the response.
fn without_first_lane(method: &str, path: &str, body: &str) -> String {
    let mut cluster = Cluster::new(1, |environment| {
        serve_with(environment.builder().partitions(2).replication_factor(1), environment)
    });
    cluster.form(NODES);
    send(&mut cluster, request("PUT", "", r#"{"lanes":2}"#));
    send(&mut cluster, request("POST", "/rate_limit", r#"{"capacity":4,"refill_rate":1}"#));
    let (dead, live) = (lane_leader(&cluster, 0), lane_leader(&cluster, 1));
    // The node learns the number of lanes.
    cluster.request(live, request("GET", "/stats", "")).unwrap().unwrap();
    cluster.kill(dead);
    cluster.run_for(Duration::from_secs(5));
    let response = cluster.request(live, request(method, path, body));
    String::from_utf8(response.unwrap().unwrap().into_body().into()).unwrap()
}

#[test]
fn an_enqueue_is_not_refused_for_good_while_a_lane_may_have_jobs_of_an_earlier_attempt() {
    // The two groups are in different lanes.
    for groups in [["a", "a", "a", "b"], ["b", "b", "b", "a"]] {
        let jobs = groups.map(|group| format!(r#"{{"payload":1,"group":"{group}"}}"#)).join(",");
        let problem = without_first_lane("POST", "/enqueue/batch", &format!(r#"{{"jobs":[{jobs}]}}"#));
        assert!(problem.contains(r#""retryable":true"#) || problem.contains("outcome_unknown"), "{problem}");
    }
}

/// Opens a session, and returns its first request.
fn enqueue_in_session(cluster: &mut Cluster<ClusterKit>) -> Request<Bytes> {
    let opened = send(cluster, request_to("POST", "/v1/kv/sessions?key=jobs", ""));
    let opened: Value = serde_json::from_str(&opened).unwrap();
    let mut enqueue = request("POST", "/enqueue", r#"{"payload":1}"#);
    let number = format!("{}.1", opened["session"].as_str().unwrap());
    enqueue.headers_mut().insert("ck-request", number.parse().unwrap());
    enqueue
}

#[test]
fn a_repeated_enqueue_goes_to_the_same_lane_at_any_node() {
    let mut cluster = with_lanes(2);
    let enqueue = enqueue_in_session(&mut cluster);
    for node in (1..=NODES).flat_map(|node| [node; 2]) {
        assert!(cluster.request(node, enqueue.clone()).unwrap().unwrap().status().is_success());
    }
    assert!(send(&mut cluster, request("GET", "/stats", "")).contains(r#""ready":1,"#));
}

#[test]
fn a_node_that_does_not_know_the_lanes_accepts_a_repeated_enqueue_of_an_expired_session() {
    let restart_after = |cluster: &mut Cluster<ClusterKit>, minutes| {
        cluster.kill(1);
        cluster.run_for(Duration::from_mins(minutes));
        cluster.start(1);
        cluster.wait_until_up(1);
    };
    let mut cluster = Cluster::new(1, serve);
    cluster.form(1);
    send(&mut cluster, request("PUT", "", r#"{"lanes":2}"#));
    let enqueue = enqueue_in_session(&mut cluster);
    restart_after(&mut cluster, 9);
    // The node learns the number of lanes, so the enqueue doesn't renew its session.
    send(&mut cluster, request("GET", "/stats", ""));
    send(&mut cluster, enqueue.clone());
    restart_after(&mut cluster, 2);
    send(&mut cluster, enqueue);
    assert!(send(&mut cluster, request("GET", "/stats", "")).contains(r#""ready":1,"#));
}

/// Otherwise a client could make the job of another user's session look like a duplicate.
#[test]
fn a_client_cannot_use_the_idempotency_keys_of_sessions() {
    let mut cluster = with_lanes(2);
    let forged = request("POST", "/enqueue", r#"{"payload":1,"idempotency_key":"\u00001.2.1.0"}"#);
    assert_eq!(cluster.request(1, forged).unwrap().unwrap().status(), 400);
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":1,"idempotency_key":"\u0000other"}"#));
}

#[test]
fn the_list_of_queues_ignores_lanes_of_a_refused_change() {
    let mut cluster =
        Cluster::new(1, |environment| serve_with(environment.builder().partitions(4), environment));
    cluster.form(1);
    send(&mut cluster, request("POST", "/rate_limit", r#"{"capacity":100,"refill_rate":100}"#));
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":1,"idempotency_key":"a"}"#));
    send(&mut cluster, request("POST", "/pop", "{}"));
    let refused = cluster.request(1, request("PUT", "", r#"{"lanes":4}"#));
    assert!(refused.unwrap().unwrap().status().is_client_error());
    send(&mut cluster, request("POST", "/purge", ""));
    send(&mut cluster, request("PUT", "", r#"{"lanes":2}"#));
    let listed = send(&mut cluster, request_to("GET", "/v1/queues", ""));
    assert!(listed.contains(r#""capacity":100,"#), "{listed}");
}

#[test]
fn a_deletion_that_has_reset_an_empty_lane_is_not_reported_as_refused() {
    let problem = without_first_lane("DELETE", "", "");
    assert!(problem.contains("the deletion may be incomplete"), "{problem}");
}

#[test]
fn an_enqueue_that_exceeds_the_rate_limit_of_one_lane_is_counted() {
    let mut cluster = with_lanes(2);
    send(&mut cluster, request("POST", "/rate_limit", r#"{"capacity":2,"refill_rate":0.01}"#));
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":1,"group":"a"}"#));
    let jobs = r#"{"jobs":[{"payload":1,"group":"a"},{"payload":1,"group":"b"}]}"#;
    let response = cluster.request(1, request("POST", "/enqueue/batch", jobs));
    assert!(response.unwrap().unwrap().status().is_server_error());
    let metrics = send(&mut cluster, request_to("GET", "/metrics", ""));
    let counter = metrics.lines().find(|line| line.starts_with("clusterkit_queue_rate_limited_requests"));
    assert!(counter.is_some_and(|line| line.ends_with(" 1")), "{counter:?}");
}

#[test]
fn a_move_of_sqs_messages_is_not_completed_without_a_lane_that_responds_late() {
    let mut cluster = with_lanes(2);
    send(&mut cluster, request_to("PUT", "/v1/queues/other", r#"{"paused":false}"#));
    for _ in 0..2 {
        send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"a"}"#));
    }
    // Only the second lane keeps its message.
    send(&mut cluster, request("POST", "/pop", ""));
    let leaders = [0, 1].map(|lane| lane_leader(&cluster, lane));
    let node = (1..=NODES).find(|node| !leaders.contains(node)).unwrap();
    let arn = "arn:aws:sqs:local:default";
    let body = format!(r#"{{"SourceArn":"{arn}:jobs","DestinationArn":"{arn}:other"}}"#);
    let mut start = request_to("POST", "/sqs", &body);
    start.headers_mut().insert("x-amz-target", "AmazonSQS.StartMessageMoveTask".parse().unwrap());
    // The leader stops after it has counted the messages, and before the lease arrives.
    cluster.delay(node, leaders[1], Duration::from_millis(80));
    let mut moving = cluster.spawn_request(node, start);
    cluster.run_for(Duration::from_millis(200));
    cluster.pause(leaders[1]);
    // A slow disk delays the failover.
    cluster.set_sync_time(node, Duration::from_millis(250));
    cluster.run_for(Duration::from_millis(900));
    cluster.set_sync_time(node, Duration::ZERO);
    cluster.resume(leaders[1]);
    cluster.run_for(Duration::from_secs(5));
    let stats = send(&mut cluster, request_to("GET", "/v1/queues/other/stats", ""));
    let Progress::Done(response) = moving.progress() else { panic!("no response") };
    assert_eq!(response.unwrap().status().is_success(), stats.contains(r#""ready":1"#), "{stats}");
}
