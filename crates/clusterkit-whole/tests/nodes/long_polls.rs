//! Requests that wait for a job, while leaders are slow or unreachable.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_sim::cluster::{Cluster, Progress};
use hyper::Request;

use super::NODES;
use super::queue_http::{lane_leader, request, request_to, send, serve, with_lanes};

/// Sends `poll` to a follower, and returns the body of the response. The only job becomes due while each sync of its
/// leader takes `sync_time`.
fn poll_with_slow_leader(poll: Request<Bytes>, lanes: u32, sync_time: Duration) -> String {
    let mut cluster = with_lanes(lanes);
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"late","delay_ms":2000}"#));
    // A node puts its first job into the first lane.
    let leader = lane_leader(&cluster, 0);
    let mut poll = cluster.spawn_request(leader % NODES + 1, poll);
    cluster.run_for(Duration::from_secs(1));
    cluster.set_sync_time(leader, sync_time);
    cluster.run_for(Duration::from_secs(4));
    cluster.set_sync_time(leader, Duration::ZERO);
    cluster.run_for(Duration::from_secs(4));
    let Progress::Done(response) = poll.progress() else { panic!("the request has missed the job") };
    String::from_utf8(response.unwrap().into_body().into()).unwrap()
}

#[test]
fn a_waiting_lease_does_not_miss_a_job_that_its_node_applies_before_the_leader() {
    let body = poll_with_slow_leader(request("POST", "/lease?wait=20s", "{}"), 1, Duration::from_millis(100));
    assert!(body.contains("late"), "{body}");
}

#[test]
fn a_wait_with_a_weaker_consistency_does_not_miss_a_job() {
    let poll = request("GET", "/ready?wait=20s&read=leader", "");
    assert_eq!(poll_with_slow_leader(poll, 1, Duration::from_millis(100)).trim(), r#"{"ready":true}"#);
}

#[test]
fn a_wait_does_not_miss_a_job_in_a_lane_that_responds_late() {
    let poll = request("GET", "/ready?wait=20s", "");
    assert_eq!(poll_with_slow_leader(poll, 2, Duration::from_millis(600)).trim(), r#"{"ready":true}"#);
}

#[test]
fn a_wait_does_not_miss_a_job_behind_a_broken_link() {
    for [one, other] in [[1, 2], [2, 3], [1, 3]] {
        let mut cluster = with_lanes(1);
        let queues: Vec<_> = (0..8).map(|number| format!("/v1/queues/queue-{number}")).collect();
        cluster.partition(&[&[one], &[other]]);
        cluster.run_for(Duration::from_secs(5));
        for queue in queues {
            let polls = [one, other].map(|node| {
                cluster.spawn_request(node, request_to("GET", &format!("{queue}/ready?wait=20s"), ""))
            });
            cluster.run_for(Duration::from_secs(2));
            send(&mut cluster, request_to("POST", &format!("{queue}/enqueue"), r#"{"payload":1}"#));
            cluster.run_for(Duration::from_secs(5));
            for mut poll in polls {
                let Progress::Done(response) = poll.progress() else { panic!("{queue}, cut {one}-{other}") };
                assert_eq!(response.unwrap().body().trim_ascii(), br#"{"ready":true}"#);
            }
        }
    }
}

#[test]
fn a_wait_ends_on_time_if_its_node_is_cut_off_shortly_before() {
    let mut cluster = with_lanes(1);
    let mut poll = cluster.spawn_request(1, request("GET", "/ready?wait=10s", ""));
    cluster.run_for(Duration::from_secs(6));
    cluster.partition(&[&[1], &[2, 3]]);
    cluster.run_for(Duration::from_millis(4_200));
    assert_matches!(poll.progress(), Progress::Done(_));
}

#[test]
fn waits_with_a_long_timeout_fail_soon_after_their_node_is_isolated() {
    // Further requests wait for the read of the first ones, for their turn, and for their own read.
    for (lanes, poll_count, seconds) in [(1, 1, 9), (2, 1, 9), (1, 10, 19)] {
        let mut cluster = with_lanes(lanes);
        let poll = |_| cluster.spawn_request(1, request("GET", "/ready?wait=30s&timeout=30s", ""));
        let polls: Vec<_> = (0..poll_count).map(poll).collect();
        cluster.run_for(Duration::from_secs(1));
        cluster.partition(&[&[1], &[2, 3]]);
        cluster.run_for(Duration::from_secs(seconds));
        for mut poll in polls {
            let Progress::Done(response) = poll.progress() else { panic!("no response with {lanes} lanes") };
            assert_eq!(response.unwrap().status(), 503);
        }
    }
}

#[test]
fn an_isolated_node_ends_all_waits_after_the_timeout_of_their_requests() {
    // Many more requests than may read the queue at once.
    const POLLS: usize = 50;
    for (lanes, earlier_polls) in [(1, 0), (2, 0), (1, POLLS)] {
        let mut cluster = with_lanes(lanes);
        cluster.partition(&[&[1], &[2, 3]]);
        cluster.run_for(Duration::from_secs(1));
        // The longer timeout of earlier requests must not matter.
        let poll = |_| cluster.spawn_request(1, request("GET", "/ready?wait=20s&timeout=30s", ""));
        let _earlier: Vec<_> = (0..earlier_polls).map(poll).collect();
        cluster.run_for(Duration::from_millis(100));
        let poll = |_| cluster.spawn_request(1, request("GET", "/ready?wait=20s&timeout=2s", ""));
        let mut polls: Vec<_> = (0..POLLS).map(poll).collect();
        cluster.run_for(Duration::from_secs(1));
        assert!(polls.iter_mut().all(|poll| !matches!(poll.progress(), Progress::Done(_))), "{lanes} lanes");
        // A request can wait for its turn and then for its own read, each up to its timeout.
        cluster.run_for(Duration::from_millis(3_500));
        for mut poll in polls {
            let Progress::Done(response) = poll.progress() else { panic!("no response with {lanes} lanes") };
            assert_eq!(response.unwrap().status(), 503);
        }
    }
}

#[test]
fn a_wait_for_several_lanes_does_not_fail_before_its_timeout() {
    let mut cluster = with_lanes(2);
    cluster.partition(&[&[1], &[2, 3]]);
    cluster.run_for(Duration::from_secs(1));
    let mut poll = cluster.spawn_request(1, request("GET", "/ready?wait=20s&timeout=1s", ""));
    cluster.run_for(Duration::from_millis(900));
    assert!(!matches!(poll.progress(), Progress::Done(_)));
    cluster.run_for(Duration::from_millis(1_100));
    let Progress::Done(response) = poll.progress() else { panic!("no response") };
    assert_eq!(response.unwrap().status(), 503);
}

#[test]
fn a_lease_does_not_fail_because_all_lanes_respond_late() {
    let mut cluster = with_lanes(2);
    let leaders = [0, 1].map(|lane| lane_leader(&cluster, lane));
    let (others, asked): (Vec<_>, Vec<_>) = (1..=NODES).partition(|node| leaders.contains(node));
    // The node learns the number of lanes.
    cluster.request(asked[0], request("POST", "/lease", "{}")).unwrap().unwrap();
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"late"}"#));
    cluster.partition(&[&asked, &others]);
    let mut lease = cluster.spawn_request(asked[0], request("POST", "/lease", "{}"));
    cluster.run_for(Duration::from_millis(600));
    cluster.heal();
    cluster.run_for(Duration::from_secs(3));
    let Progress::Done(response) = lease.progress() else { panic!("no response") };
    let body = String::from_utf8(response.unwrap().into_body().into()).unwrap();
    assert!(body.contains(r#""late""#), "{body}");
}

#[test]
fn a_wait_does_not_fail_because_the_leases_of_other_requests_are_slow() {
    let mut cluster = with_lanes(1);
    let leader = lane_leader(&cluster, 0);
    let lease = |_| cluster.spawn_request(leader, request("POST", "/lease?wait=20s", "{}"));
    let _leases: Vec<_> = (0..8).map(lease).collect();
    cluster.run_for(Duration::from_secs(1));
    for node in 1..=NODES {
        cluster.set_sync_time(node, Duration::from_millis(200));
    }
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"a"}"#));
    cluster.run_for(Duration::from_millis(20));
    let response = cluster.request(leader, request("GET", "/ready?wait=150ms&timeout=100ms", ""));
    assert_eq!(response.unwrap().unwrap().status(), 200);
}

#[test]
fn a_wait_notices_that_its_queue_was_created() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(NODES);
    let mut poll = cluster.spawn_request(1, request("GET", "/ready?wait=3s", ""));
    cluster.run_for(Duration::from_secs(1));
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"a","delay_ms":60000}"#));
    cluster.run_for(Duration::from_secs(3));
    let Progress::Done(response) = poll.progress() else { panic!("no response") };
    assert_eq!(response.unwrap().status(), 200);
}

#[test]
fn a_job_does_not_make_all_waiting_requests_read_its_queue() {
    const POLLS: usize = 200;
    let mut cluster = with_lanes(1);
    let leader = lane_leader(&cluster, 0);
    let read_count = |cluster: &mut Cluster<_>| -> u64 {
        let metrics =
            cluster.request(leader, request_to("GET", "/metrics", "")).unwrap().unwrap().into_body();
        let lines = str::from_utf8(&metrics)
            .unwrap()
            .lines()
            .filter(|line| line.starts_with("clusterkit_data_reads"));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let lease = |_| cluster.spawn_request(1, request("POST", "/lease?wait=20s", "{}"));
    let polls: Vec<_> = (0..POLLS).map(lease).collect();
    cluster.run_for(Duration::from_secs(2));
    let before = read_count(&mut cluster);
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":"a"}"#));
    cluster.run_for(Duration::from_secs(1));
    let reads = read_count(&mut cluster) - before;
    assert!((1..POLLS as u64 / 4).contains(&reads), "{reads} reads");

    let jobs = vec![r#"{"payload":"a"}"#; POLLS - 1].join(",");
    send(&mut cluster, request("POST", "/enqueue/batch", &format!(r#"{{"jobs":[{jobs}]}}"#)));
    cluster.run_for(Duration::from_secs(2));
    for mut poll in polls {
        let Progress::Done(Ok(response)) = poll.progress() else { panic!("a request still waits") };
        assert!(str::from_utf8(response.body()).unwrap().contains("lease_id"), "{response:?}");
    }
}

/// Sends 40 requests that wait for a job to node 1, one every 10 ms. Then cuts the node off, and waits for `time`.
/// Returns the statuses of all requests except the first four, which watch the queue.
fn statuses_after_isolation(first_wait: &str, wait: &str, time: Duration) -> Vec<Option<u16>> {
    let mut cluster = with_lanes(1);
    let poll = |number| {
        let wait = if number < 4 { first_wait } else { wait };
        let poll = cluster.spawn_request(1, request("GET", &format!("/ready?wait={wait}&timeout=2s"), ""));
        cluster.run_for(Duration::from_millis(10));
        poll
    };
    let polls: Vec<_> = (0..40).map(poll).collect();
    cluster.partition(&[&[1], &[2, 3]]);
    cluster.run_for(time);
    let statuses = polls.into_iter().skip(4).map(|mut poll| match poll.progress() {
        Progress::Done(Ok(response)) => Some(response.status().as_u16()),
        _ => None,
    });
    statuses.collect()
}

#[test]
fn requests_that_do_not_watch_their_queue_fail_when_it_is_unavailable() {
    assert_eq!(statuses_after_isolation("4s", "60s", Duration::from_secs(11)), [Some(503); 36]);
}

#[test]
fn a_request_that_gets_its_turn_to_watch_late_ends_in_time() {
    assert_eq!(statuses_after_isolation("4s", "4s", Duration::from_millis(4_200)), [Some(200); 36]);
}

#[test]
fn the_last_timer_of_a_node_does_not_delay_the_first_timer_of_another_partition() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(1);
    // The rounds vary the partition, and the time of both timers relative to the periodic check of all partitions.
    for round in 0..60 {
        let other = format!("/v1/queues/queue-{round}");
        send(&mut cluster, request("POST", "/enqueue", r#"{"payload":1,"delay_ms":2000}"#));
        cluster.run_for(Duration::from_millis(1_500));
        send(&mut cluster, request_to("POST", &format!("{other}/enqueue"), r#"{"payload":1,"delay_ms":1}"#));
        let ready = send(&mut cluster, request_to("GET", &format!("{other}/ready?wait=1200ms"), ""));
        assert_eq!(ready.trim(), r#"{"ready":true}"#, "round {round}");
        cluster.run_for(Duration::from_millis(3_000 + round * 37));
    }
}
