//! Nodes with replicated partitions, under each kind of fault.
#![allow(clippy::unwrap_used, reason = "steps of a test that cannot go on without the value")]

use std::assert_matches;

use axum::Router;
use axum::http::{Request, StatusCode};
use axum::routing::get;
use bytes::Bytes;
use clusterkit::{ClusterKit, PartitionId, StartError};
use clusterkit_data::{
    Data, LogEntry, QueryRequest, ReadOptions, StateError, StateMachine, Transaction, View, WriteOptions,
};

use super::*;

/// A state machine that keeps the last command.
struct Last;

impl StateMachine for Last {
    fn apply(&self, entry: &LogEntry<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        state.put("last", entry.command.clone());
        Ok(Bytes::new())
    }

    fn query(&self, _: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        Ok(state.get(b"last")?.unwrap_or_default())
    }
}

#[derive(Clone)]
struct Node {
    kit: ClusterKit,
    data: Data,
}

fn leaders(cluster: &Cluster<Node>, seen_by: u32) -> Vec<Option<String>> {
    let topology = cluster.node(seen_by).unwrap().kit.topology();
    topology.partitions.iter().map(|record| record.leader.as_ref().map(ToString::to_string)).collect()
}

async fn program(seat: NodeEnvironment) -> Result<Node, StartError> {
    let data = Data::new(seat.data(), Last);
    let kit = data.start(seat.builder().partitions(2)).await?;
    Ok(Node { kit, data })
}

fn cluster(count: u32) -> Cluster<Node> {
    let mut cluster = Cluster::new(1, program);
    cluster.form(count);
    cluster
}

fn write(cluster: &mut Cluster<Node>, node: u32, command: &'static str) {
    let options = WriteOptions { deadline: Duration::from_secs(30), ..WriteOptions::default() };
    let written =
        cluster.run_on(node, |node| async move { node.data.write(PartitionId(0), command, &options).await });
    written.unwrap().unwrap();
}

fn read(cluster: &mut Cluster<Node>, node: u32) -> Bytes {
    let options = ReadOptions { deadline: Duration::from_secs(30), ..ReadOptions::default() };
    let read =
        cluster.run_on(node, |node| async move { node.data.query(PartitionId(0), "", &options).await });
    read.unwrap().unwrap().response
}

#[test]
fn writes_survive_killed_processes_and_power_cuts() {
    let mut cluster = cluster(3);
    write(&mut cluster, 1, "a");
    for number in 1..=3 {
        cluster.kill(number);
        assert!(cluster.node(number).is_none());
        assert_eq!(read(&mut cluster, number % 3 + 1), "a");
        cluster.start(number);
        cluster.wait_until_up(number);
    }
    (1..=3).for_each(|number| cluster.cut_power(number));
    (1..=3).for_each(|number| cluster.start(number));
    (1..=3).for_each(|number| cluster.wait_until_up(number));
    assert_eq!(read(&mut cluster, 2), "a");
}

#[test]
fn an_isolated_leader_is_replaced_and_rejoins() {
    let mut cluster = cluster(3);
    write(&mut cluster, 1, "a");
    cluster.partition(&[&[1], &[2, 3]]);
    cluster.wait_until("the other nodes lead", |cluster| {
        leaders(cluster, 2).iter().all(|leader| leader.as_ref().is_some_and(|leader| leader != "node-1"))
    });
    write(&mut cluster, 2, "b");
    cluster.heal();
    assert_eq!(read(&mut cluster, 1), "b");
}

#[test]
fn a_sync_time_that_is_set_before_the_first_start_applies() {
    let (mut cluster, sync_time) = (Cluster::new(1, program), Duration::from_millis(50));
    cluster.set_sync_time(1, sync_time);
    cluster.form(1);
    write(&mut cluster, 1, "a");
    let begun = cluster.elapsed();
    write(&mut cluster, 1, "b");
    assert!(cluster.elapsed() - begun >= sync_time);
}

/// The controller sent a decision to the other nodes, and was killed before it could write the decision to
/// its own disk.
#[test]
fn a_restarted_controller_does_not_replace_a_decision_that_it_lost() {
    let mut cluster = cluster(3);
    let controller = cluster.node(1).unwrap().kit.protocol().control_plane().controller.unwrap();
    let controller = (1..=3).find(|number| environment::name(*number) == controller.as_str()).unwrap();
    cluster.set_sync_time(controller, Duration::from_millis(500));
    drop(
        cluster.spawn_on(controller, |node| async move { node.kit.admin().set_replication_factor(2).await }),
    );
    cluster.run_for(Duration::from_millis(50));
    cluster.kill(controller);
    cluster.set_sync_time(controller, Duration::ZERO);
    cluster.start(controller);
    cluster.wait_until_up(controller);
    cluster.wait_until("all nodes have the same topology", |cluster| {
        let known = |number| cluster.node(number).unwrap().kit.topology();
        (2..=3).all(|number| known(number) == known(1))
    });
}

#[test]
#[should_panic(expected = "an assertion on a node")]
fn an_assertion_that_fails_on_a_node_fails_the_test() {
    let mut cluster = cluster(1);
    cluster
        .run_on(1, |node| async move { assert!(!node.kit.protocol().is_ready(), "an assertion on a node") });
}

#[test]
#[should_panic(expected = "a program that panics")]
fn a_program_that_panics_at_its_start_fails_the_test() {
    let program =
        |_| async move { if true { panic!("a program that panics") } else { Ok::<_, StartError>(()) } };
    Cluster::new(1, program).form(1);
}

/// A program that serves its clients over HTTP.
async fn web_program(seat: NodeEnvironment) -> Result<ClusterKit, clusterkit::BoxError> {
    let kit = seat.builder().partitions(2).launch().await?;
    let (name, hang) = (seat.name(), || std::future::pending::<String>());
    let routes = Router::new().route("/name", get(async || name)).route("/hang", get(hang));
    seat.serve(routes.merge(clusterkit::http::router(&kit))).await?;
    kit.ready().await?;
    Ok(kit)
}

#[test]
fn tests_send_http_requests_to_the_router_of_a_node() {
    let mut cluster = Cluster::new(1, web_program);
    cluster.form(2);
    let request = |path: &str| Request::get(path).body(Bytes::new()).unwrap();
    let named = cluster.request(2, request("/name")).unwrap().unwrap();
    assert_eq!((named.status(), named.body().as_ref()), (StatusCode::OK, &b"node-2"[..]));
    assert_eq!(cluster.request(1, request("/v1/topology")).unwrap().unwrap().status(), StatusCode::OK);
    let mut hanging = cluster.spawn_request(2, request("/hang"));
    cluster.run_for(Duration::from_secs(1));
    assert_matches!(hanging.progress(), Progress::Running);
    cluster.kill(2);
    assert_matches!(hanging.progress(), Progress::Lost);
    assert!(cluster.request(2, request("/name")).is_none());
}
