//! Requests that wait for a job, while leaders are slow or unreachable.

use std::time::Duration;

use bytes::Bytes;
use clusterkit::{BoxError, ClusterKit};
use clusterkit_server::Stores;
use clusterkit_sim::cluster::{Cluster, NodeEnvironment, Progress};
use hyper::Request;
use hyper::header::CONTENT_TYPE;

use super::{NODES, number};

async fn serve(environment: NodeEnvironment) -> Result<ClusterKit, BoxError> {
    let stores = Stores::new(environment.data());
    let node = stores.attach(environment.builder().insecure().partitions(2)).launch().await?;
    let (routes, background) = stores.run(&node);
    tokio::spawn(background);
    environment.serve(routes).await?;
    node.ready().await?;
    Ok(node)
}

fn request(method: &str, path: &str, body: &str) -> Request<Bytes> {
    let request = Request::builder().method(method).uri(format!("/v1/queues/jobs{path}"));
    request.header(CONTENT_TYPE, "application/json").body(body.to_owned().into()).unwrap()
}

/// Sends `poll` to a follower, and returns the body of the response. The only job becomes due while each sync of its
/// leader takes `sync_time`.
fn poll_with_slow_leader(poll: Request<Bytes>, lanes: u32, sync_time: Duration) -> String {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(NODES);
    let setup = [
        request("PUT", "", &format!(r#"{{"lanes":{lanes}}}"#)),
        request("POST", "/enqueue", r#"{"payload":"late","delay_ms":2000}"#),
    ];
    for request in setup {
        let response = cluster.request(1, request).unwrap().unwrap();
        assert!(response.status().is_success(), "{response:?}");
    }
    // A node puts its first job into the first lane.
    let node = cluster.node(1).unwrap();
    let leader = number(&node.leader(node.partition(b"jobs").unwrap()).unwrap().id);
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
fn an_isolated_node_ends_all_waits_after_the_timeout_of_their_requests() {
    // Many more requests than may read the queue at once.
    const POLLS: usize = 50;
    for (lanes, earlier_polls) in [(1, 0), (2, 0), (1, POLLS)] {
        let mut cluster = Cluster::new(1, serve);
        cluster.form(NODES);
        cluster.request(1, request("PUT", "", &format!(r#"{{"lanes":{lanes}}}"#))).unwrap().unwrap();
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
