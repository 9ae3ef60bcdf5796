//! Requests with several steps, to lanes that are slow to commit.

use std::assert_matches;
use std::time::Duration;

use clusterkit_api::queue::{JobHandle, NewJob, QueueName, QueueSetting, QueueStatus};
use clusterkit_data::WriteError;
use clusterkit_services::queue::LeaseRequest;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::{Cluster, Progress};

use super::queue_http::{request, send, with_lanes};
use super::{NODES, Node, number, start};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Time for the simulation to notice that a request has ended.
const MARGIN: Duration = Duration::from_millis(50);
const STALL: Duration = Duration::from_secs(4);

fn name() -> QueueName {
    QueueName::new("jobs").unwrap()
}

fn within(deadline: Duration) -> RequestOptions {
    RequestOptions { deadline, ..RequestOptions::default() }
}

/// Forms a cluster without followers. Each lane has a job, except the first lane, so a lease asks all lanes at once.
/// Returns the jobs in the order of their lanes.
fn with_jobs(lanes: u32) -> (Cluster<Node>, Vec<JobHandle>) {
    let mut cluster = Cluster::new(1, move |environment| {
        start(environment.data(), environment.builder().partitions(lanes).replication_factor(1))
    });
    cluster.form(NODES);
    let jobs = cluster.run_on(1, move |node| async move {
        let (options, mut jobs) = (RequestOptions::default(), Vec::new());
        node.queue.configure(&name(), QueueSetting::Lanes(lanes), &options).await.unwrap();
        for _ in 0..lanes {
            jobs.push(node.queue.enqueue(&name(), vec![NewJob::new("job")], &options).await.unwrap()[0].0);
        }
        node.queue.cancel(&[jobs.remove(0)], &options).await.remove(0).unwrap();
        jobs
    });
    (cluster, jobs.unwrap())
}

/// Returns the leader of the first lane, and another node that doesn't know the number of lanes.
fn first_leader_and_other_node(cluster: &Cluster<Node>) -> (u32, u32) {
    let kit = cluster.node(1).unwrap().kit;
    let leader = number(&kit.leader(kit.partition(b"jobs").unwrap()).unwrap().id);
    (leader, if leader == 2 { 3 } else { 2 })
}

fn set_sync_times<H: Clone + Send + Sync + 'static>(cluster: &mut Cluster<H>, sync_time: Duration) {
    (1..=NODES).for_each(|node| cluster.set_sync_time(node, sync_time));
}

/// Runs a request at node 1, and checks that it ends within [`TIMEOUT`].
#[track_caller]
fn in_time<T, F>(cluster: &mut Cluster<Node>, request: impl FnOnce(Node) -> F) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let begun = cluster.elapsed();
    let result = cluster.run_on(1, request).unwrap();
    let duration = cluster.elapsed() - begun;
    assert!(duration < TIMEOUT + MARGIN, "{duration:?}");
    result
}

async fn lease_within(node: Node, timeout: Duration) -> Result<usize, ServiceError> {
    let request = LeaseRequest { jobs_max: 100, visibility: None };
    Ok(node.queue.lease(&name(), &request, &within(timeout)).await?.len())
}

async fn lease(node: Node) -> Result<usize, ServiceError> {
    lease_within(node, TIMEOUT).await
}

async fn status(node: Node) -> QueueStatus {
    node.queue.status(&name(), &RequestOptions::default()).await.unwrap()
}

/// Returns the number of leased jobs, once all writes have ended.
fn leased_count(cluster: &mut Cluster<Node>) -> u64 {
    cluster.run_for(STALL);
    cluster.run_on(1, status).unwrap().counts.leased
}

#[test]
fn the_lanes_of_a_lease_share_its_timeout() {
    let (mut cluster, _) = with_jobs(8);
    set_sync_times(&mut cluster, STALL);
    let leased = in_time(&mut cluster, lease);
    assert_eq!(leased, Err(WriteError::OutcomeUnknown.into()));
}

#[test]
fn a_lease_leaves_the_jobs_of_lanes_for_which_it_has_no_time() {
    let (mut cluster, _) = with_jobs(8);
    // Here, each write needs two syncs.
    set_sync_times(&mut cluster, TIMEOUT * 15 / 100);
    let returned = in_time(&mut cluster, lease).unwrap();
    assert_eq!((returned, leased_count(&mut cluster)), (2, 2));
}

#[test]
fn the_write_that_learns_the_lanes_counts_towards_the_timeout_of_a_lease() {
    let (mut cluster, _) = with_jobs(8);
    let (slow, asked) = first_leader_and_other_node(&cluster);
    cluster.pause(slow);
    let mut leased = cluster.spawn_on(asked, lease);
    cluster.run_for(TIMEOUT * 6 / 10);
    cluster.resume(slow);
    assert_eq!(leased_count(&mut cluster), 0);
    let Progress::Done(leased) = leased.progress() else { panic!("the request has not ended") };
    assert_eq!(leased, Err(WriteError::Unavailable.into()));
}

#[test]
fn a_lease_with_a_short_timeout_skips_a_silent_lane() {
    let (mut cluster, _) = with_jobs(8);
    let (silent, asked) = first_leader_and_other_node(&cluster);
    // The node learns the number of lanes, and starts its next lease at the first lane.
    cluster.run_on(asked, status).unwrap();
    cluster.pause(silent);
    let leased = cluster.run_on(asked, |node| lease_within(node, Duration::from_millis(80)));
    assert_matches!(leased, Some(Ok(1..)));
}

#[test]
fn a_lease_with_a_short_timeout_succeeds_if_all_lanes_are_remote() {
    let (mut cluster, jobs) = with_jobs(3);
    let (asked, _) = first_leader_and_other_node(&cluster);
    // The node learns the number of lanes, and uses up the turn of its own lane.
    cluster.run_on(asked, move |node| async move {
        status(node.clone()).await;
        let request = LeaseRequest { jobs_max: 1, visibility: Some(Duration::from_millis(1)) };
        node.queue.lease(&name(), &request, &RequestOptions::default()).await.unwrap();
    });
    cluster.run_for(STALL);
    (1..=NODES).for_each(|node| cluster.delay(asked, node, Duration::from_millis(30)));
    let leased = cluster.run_on(asked, |node| lease_within(node, Duration::from_millis(100)));
    assert_matches!(leased, Some(Ok(count)) if (1..=jobs.len()).contains(&count));
}

#[test]
fn the_lanes_of_an_enqueue_share_its_timeout() {
    let (mut cluster, _) = with_jobs(40);
    set_sync_times(&mut cluster, STALL);
    let mut jobs = vec![NewJob::new("job"); 200];
    jobs.iter_mut().zip(0..).for_each(|(job, group)| job.group = Some(format!("{group}").into()));
    let enqueue = |node: Node| async move { node.queue.enqueue(&name(), jobs, &within(TIMEOUT)).await };
    assert_eq!(in_time(&mut cluster, enqueue), Err(WriteError::OutcomeUnknown.into()));
}

#[test]
fn the_partitions_of_a_cancellation_share_its_timeout() {
    let (mut cluster, jobs) = with_jobs(40);
    set_sync_times(&mut cluster, STALL);
    let cancel = |node: Node| async move { node.queue.cancel(&jobs, &within(TIMEOUT)).await };
    assert!(in_time(&mut cluster, cancel).iter().all(Result::is_err));
}

#[test]
fn the_settings_of_a_request_share_its_timeout() {
    let mut cluster = with_lanes(1);
    set_sync_times(&mut cluster, TIMEOUT * 4 / 10);
    let (settings, begun) = (r#"{"max_retries":5,"visibility_ms":9000,"paused":true}"#, cluster.elapsed());
    let response = cluster.request(1, request("PUT", "?timeout=1s", settings)).unwrap().unwrap();
    assert!(response.status().is_server_error(), "{response:?}");
    assert!(cluster.elapsed() - begun < TIMEOUT + MARGIN);
}

#[test]
fn pops_that_take_a_job_from_each_other_end() {
    let mut cluster = with_lanes(1);
    send(&mut cluster, request("PUT", "", r#"{"visibility_ms":10}"#));
    send(&mut cluster, request("POST", "/enqueue", r#"{"payload":1,"max_retries":4294967295}"#));
    set_sync_times(&mut cluster, TIMEOUT / 20);
    let pops = [(); 4].map(|()| {
        cluster.run_for(TIMEOUT / 20);
        cluster.spawn_request(1, request("POST", "/pop?timeout=1s", ""))
    });
    cluster.run_for(TIMEOUT * 2);
    let statuses = pops.map(|mut pop| match pop.progress() {
        Progress::Done(response) => response.unwrap().status().as_u16(),
        _ => panic!("a request has not ended"),
    });
    assert!(statuses.contains(&503), "{statuses:?}");
}
