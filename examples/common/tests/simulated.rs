//! Tests the partition hooks of `kv-store` with node failures in virtual time. An example of how to test a
//! program that has its own storage.
//!
//! Each node runs the code of `kv-store` on a simulated machine. Clients write and read while nodes are
//! lost, and the recorded history must be linearizable. The same test has to fail for hooks with a planted
//! mistake.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use clusterkit::hooks::{Activate, CatchUp, HookResult, PartitionHandler, Prepare, Release};
use clusterkit::http::Connector;
use clusterkit::migration::{Migration, Rate};
use clusterkit::net::Net;
use clusterkit::{Lease, LeaseLost, PartitionId, Route};
use clusterkit_sim::Random;
use clusterkit_sim::cluster::{Cluster, NodeEnvironment, Progress, Task};
use clusterkit_sim::linearizability::{
    Invocation, Key, Limits, OperationId, Process, Recorder, Register, RegisterInput, RegisterOutput, Report,
    Timestamp, Value, Verdict, check,
};
use common::copies::{CopyFrom, ReplicaHooks};
use common::http::{Http, HttpRequest};
use common::leader::{ReplicatedWriter, WriteError};
use common::limits::{ROUTE_ATTEMPTS_MAX, ROUTE_TIMEOUT};
use common::replica;
use common::serve::{Node, RequestError};
use common::store::{Change, Store};
use tokio::time::Instant;

const NODES: u32 = 4;
const PARTITIONS: u32 = 4;
/// So many keys that a value missing in a replica is rarely overwritten before a client reads it.
const KEYS: u64 = 1_000;
/// Number of nodes lost in a run, one after the other.
const LOSSES: u32 = 3;
/// Number of seeds to run. A planted mistake must be detected within them.
const SEEDS: u64 = 5;

/// Result of an operation, as the client sees it: `None` if the outcome is unknown.
type ClientOutcome = Option<Result<RegisterOutput, Refused>>;

/// The operation was refused and had no effect.
struct Refused;

/// Starts the node program of `kv-store`, with the hooks that `hooks` makes of the original ones.
async fn program<H: PartitionHandler>(
    seat: NodeEnvironment,
    hooks: impl FnOnce(ReplicaHooks) -> H,
) -> Result<Node, Box<dyn std::error::Error + Send + Sync>> {
    let net: Arc<dyn Net> = Arc::new(seat.net().clone());
    let store = Arc::new(Store::default());
    let migration = Migration::new(Arc::clone(&store), Rate::default());
    let copies = ReplicaHooks::new(Arc::clone(&store), migration.clone(), CopyFrom::Leader);
    let builder = seat.builder().in_memory().partitions(PARTITIONS).replication_factor(3);
    let ck = builder.handler(Arc::new(hooks(copies))).launch().await?;
    let http = Http::over(Connector::new(net));
    let leader = ReplicatedWriter::new(Arc::clone(&store), http.clone());
    let node = Node { ck, store, leader, http };
    let routes = Router::new().route("/read/{drained}", get(read_during_drain)).with_state(node.clone());
    seat.serve(routes.merge(replica::routes(Arc::clone(&node.store))).merge(migration.routes(&node.ck)))
        .await?;
    node.ck.ready().await?;
    Ok(node)
}

/// Executes an operation on this node in the same way as the routes of `kv-store`. Refuses it if this node
/// isn't the leader.
async fn carry_out(node: Node, key: u64, input: RegisterInput) -> ClientOutcome {
    let key = format!("key-{key}");
    let outcome = node.try_local(&key, async |lease| {
        if let RegisterInput::Write(value) = &input {
            node.leader.write(&lease, &key, Change::Set(value.0.to_string())).await?;
            return Ok(RegisterOutput::Done);
        }
        let found = node.read(&lease, &key)?.and_then(|entry| entry.value?.parse().ok());
        Ok(RegisterOutput::Value(found.map(Value)))
    });
    match outcome.await {
        Ok(output) => Some(Ok(output)),
        Err(
            RequestError::Write(WriteError::NotBegun(_) | WriteError::Refused(_))
            | RequestError::LeaseLost(_)
            | RequestError::NoLeader
            | RequestError::NotLeader { .. },
        ) => Some(Err(Refused)),
        Err(RequestError::Write(_)) => None,
    }
}

/// Clients that run one operation at a time on each node, and the history that they record.
struct Clients {
    random: Random,
    recorder: Recorder<RegisterInput, RegisterOutput>,
    waiting: Vec<(u32, OperationId, Task<ClientOutcome>)>,
    written: BTreeSet<u64>,
    moment: u64,
}

impl Clients {
    fn now(&mut self) -> Timestamp {
        self.moment += 1;
        Timestamp(self.moment)
    }

    fn step(&mut self, cluster: &Cluster<Node>) {
        for (client, operation, mut task) in std::mem::take(&mut self.waiting) {
            match task.progress() {
                Progress::Running => self.waiting.push((client, operation, task)),
                Progress::Done(Some(Ok(output))) => {
                    let now = self.now();
                    self.recorder.complete(operation, now, output);
                }
                Progress::Done(Some(Err(Refused))) => {
                    let now = self.now();
                    self.recorder.fail(operation, now);
                }
                // The outcome stays unknown.
                Progress::Done(None) | Progress::Lost => {}
            }
        }
        for client in cluster.running() {
            let is_idle = self.waiting.iter().all(|(waiting, ..)| *waiting != client);
            if is_idle && cluster.node(client).is_some() && self.random.permille(100) {
                self.ask(cluster, client);
            }
        }
    }

    fn ask(&mut self, cluster: &Cluster<Node>, client: u32) {
        let (key, invoked) = (self.random.below(KEYS), self.now());
        let is_write = self.random.permille(500);
        let input = if is_write { RegisterInput::Write(Value(invoked.0)) } else { RegisterInput::Read };
        if is_write {
            self.written.insert(key);
        }
        let invocation =
            Invocation { process: Process(client), key: Key(key), invoked, input: input.clone() };
        let operation = self.recorder.invoke(invocation);
        let task = cluster.spawn_on(client, |node| carry_out(node, key, input));
        self.waiting.push((client, operation, task));
    }

    /// Reads every written key with a client that has done nothing else, so that lost writes show up in the
    /// history.
    fn read_all(&mut self, cluster: &mut Cluster<Node>) {
        for key in std::mem::take(&mut self.written) {
            let (process, invoked, input) = (Process(NODES + 1), self.now(), RegisterInput::Read);
            let operation = self.recorder.invoke(Invocation { process, key: Key(key), invoked, input });
            let mut found = None;
            cluster.wait_until("the leader of the partition responds", |cluster| {
                found = (1..=NODES).find_map(|number| {
                    cluster.run_on(number, |node| carry_out(node, key, RegisterInput::Read)).flatten()?.ok()
                });
                found.is_some()
            });
            let now = self.now();
            self.recorder.complete(operation, now, found.expect("the loop ends once a value was read"));
        }
    }
}

/// Runs clients while nodes are lost one after the other, and checks the history for linearizability.
fn look<H: PartitionHandler>(
    seed: u64,
    hooks: impl Fn(ReplicaHooks) -> H + Clone + Send + Sync + 'static,
) -> Report<RegisterInput, RegisterOutput> {
    let mut cluster = Cluster::new(seed, move |seat| program(seat, hooks.clone()));
    cluster.form(NODES);
    let recorder = Recorder::new();
    let (random, written) = (Random::new(seed), BTreeSet::new());
    let mut clients = Clients { random, recorder, waiting: Vec::new(), written, moment: 0 };
    for losses in 0..=LOSSES {
        let serves = cluster.elapsed() + Duration::from_secs(5);
        cluster.wait_until("all replicas are in sync after five seconds of load", |cluster| {
            clients.step(cluster);
            cluster.elapsed() > serves && is_whole(cluster)
        });
        if losses == LOSSES {
            break;
        }
        let lost = clients.random.between(1, u64::from(NODES)) as u32;
        cluster.kill(lost);
        cluster.start(lost);
    }
    clients.read_all(&mut cluster);
    let history = clients.recorder.finish().expect("the events were recorded in order");
    let report = check(&Register::default(), &history, Limits::default());
    assert!(report.counts.known > 200, "too few operations succeeded: {report}");
    report
}

fn is_whole(cluster: &Cluster<Node>) -> bool {
    let is_whole = |node: Node| {
        let topology = node.ck.topology();
        let in_sync = |partition| topology.partition(partition).map_or(0, |record| record.in_sync.len());
        (0..PARTITIONS).map(PartitionId).all(|partition| in_sync(partition) >= 3)
    };
    (1..=NODES).all(|number| cluster.node(number).is_some_and(is_whole))
}

/// The hooks of `kv-store` with a planted mistake: a new replica joins the in-sync set without being
/// copied.
struct CountsTooEarly(ReplicaHooks);

impl PartitionHandler for CountsTooEarly {
    async fn prepare(&self, stage: Prepare) -> HookResult {
        self.0.prepare(stage).await
    }

    async fn catch_up(&self, _: CatchUp) -> HookResult {
        Ok(())
    }

    async fn activate(&self, stage: Activate) -> HookResult {
        self.0.activate(stage).await
    }

    async fn release(&self, stage: Release) -> HookResult {
        self.0.release(stage).await
    }
}

#[test]
fn the_store_is_linearizable_while_nodes_are_lost() {
    for seed in 0..SEEDS {
        let report = look(seed, |copies| copies);
        assert!(report.is_linearizable(), "seed {seed}: {report}");
    }
}

#[test]
fn the_checker_detects_replicas_that_join_without_a_copy() {
    assert!((0..SEEDS).any(|seed| matches!(look(seed, CountsTooEarly).verdict, Verdict::Broken(_))));
}

/// Forms a cluster, and returns it with the number of the node that leads the key `a`.
fn cluster_and_leader() -> (Cluster<Node>, u32) {
    let mut cluster = Cluster::new(0, |seat| program(seat, |copies| copies));
    cluster.form(NODES);
    let leads = |node: Node| matches!(node.ck.route(b"a"), Route::Local(_));
    let mut leader = None;
    cluster.wait_until("the key has a leader and three replicas", |cluster| {
        leader = (1..=NODES).find(|number| cluster.node(*number).is_some_and(leads));
        leader.is_some() && is_whole(cluster)
    });
    (cluster, leader.expect("the wait ends once there is a leader"))
}

/// Forms a cluster, and returns the result of `work` on the leader of the key `a`.
fn on_leader<T: Send + 'static, F: Future<Output = T> + Send + 'static>(work: impl FnOnce(Node) -> F) -> T {
    let (mut cluster, leader) = cluster_and_leader();
    cluster.run_on(leader, work).expect("the leader keeps running")
}

/// Drains the node, and waits until the handover has ended `lease`.
async fn hand_over(node: &Node, lease: &Lease) {
    let ck = node.ck.clone();
    tokio::spawn(async move { ck.leave().await });
    lease.lost().await;
}

#[test]
fn a_read_is_sent_to_the_new_leader_if_a_handover_follows_routing() {
    let outcome = on_leader(async |node| {
        node.try_local("a", async |lease| {
            hand_over(&node, &lease).await;
            Ok(node.read(&lease, "a")?)
        })
        .await
    });
    assert_matches!(outcome, Err(RequestError::NotLeader { .. }));
}

#[test]
fn a_write_is_sent_to_the_new_leader_if_a_handover_follows_routing() {
    let outcome = on_leader(async |node| {
        node.try_local("a", async |lease| {
            hand_over(&node, &lease).await;
            Ok(node.leader.write(&lease, "a", Change::Delete).await?)
        })
        .await
    });
    assert_matches!(outcome, Err(RequestError::NotLeader { .. }));
}

/// Reads the key `a` at its leader, and responds with the leader's id. The node `drained` hands the partition over first.
async fn read_during_drain(
    State(node): State<Node>,
    Path(drained): Path<String>,
    headers: HeaderMap,
) -> Response {
    let request_to = |addr: &str| Ok(HttpRequest::get(addr, &format!("/read/{drained}")));
    node.serve_or_forward("a", &headers, request_to, async |lease| {
        if node.ck.node_id().as_str() == drained {
            hand_over(&node, &lease).await;
        }
        node.read(&lease, "a")?;
        Ok(node.ck.node_id().to_string().into_response())
    })
    .await
}

#[test]
fn a_forwarded_request_reaches_the_new_leader_if_a_handover_follows_routing() {
    let (mut cluster, leader) = cluster_and_leader();
    let drained = cluster.node(leader).unwrap().ck.node_id().to_string();
    let request = Request::get(format!("/read/{drained}")).body(Bytes::new()).unwrap();
    let response = cluster.request(leader % NODES + 1, request).unwrap().unwrap();
    assert_eq!(response.status(), StatusCode::OK, "{response:?}");
    assert_ne!(response.body(), &drained);
}

/// Returns the number of attempts for a request that always fails with `error`.
fn attempt_count(error: fn(LeaseLost) -> WriteError) -> usize {
    on_leader(async move |node| {
        let count = AtomicUsize::new(0);
        let outcome = node.try_local("a", async |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Err::<(), _>(error(LeaseLost::HandingOver).into())
        });
        assert_matches!(outcome.await, Err(RequestError::Write(_)));
        count.into_inner()
    })
}

#[test]
fn a_write_with_an_unknown_outcome_is_not_repeated() {
    assert_eq!(attempt_count(WriteError::Unconfirmed), 1);
    assert_eq!(attempt_count(|lost| WriteError::NotReplicated(lost.into())), 1);
}

#[test]
fn a_request_is_routed_a_limited_number_of_times() {
    assert_eq!(attempt_count(WriteError::NotBegun), ROUTE_ATTEMPTS_MAX);
}

#[test]
fn the_attempts_of_a_request_share_one_routing_timeout() {
    let (mut cluster, leader) = cluster_and_leader();
    // Without a majority, the lease expires during the first attempt, and no new leader is elected.
    for number in (1..=NODES).filter(|number| *number != leader) {
        cluster.kill(number);
    }
    let request = cluster.run_on(leader, async |node| {
        let (started, expired_after) = (Instant::now(), OnceLock::new());
        let outcome = node.try_local("a", async |lease| {
            lease.lost().await;
            expired_after.get_or_init(|| started.elapsed());
            Ok(node.read(&lease, "a")?)
        });
        (outcome.await, expired_after.into_inner(), started.elapsed())
    });
    let (outcome, expired_after, elapsed) = request.unwrap();
    assert_matches!(outcome, Err(RequestError::LeaseLost(_)));
    assert_eq!(elapsed, expired_after.unwrap().max(ROUTE_TIMEOUT));
}
