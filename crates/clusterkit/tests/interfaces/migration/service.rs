//! Tests of the migration service alone, in a cluster with virtual time.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use clusterkit::hooks::{CatchUp, HookResult, PartitionHandler};
use clusterkit::migration::{Migration, PartitionStore, Rate};
use clusterkit::security::{JoinToken, Security};
use clusterkit::testing::{Cluster, PATIENCE};
use clusterkit::{NodeId, PartitionId, Topology, grpc};
use clusterkit_wire::grpc::migration::v1;
use clusterkit_wire::grpc::migration::v1::migration_service_client::MigrationServiceClient;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde_json::Value;
use tokio::time::Instant;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::store::TestStore;

const P: PartitionId = PartitionId(0);
const KEYS: u64 = 2_000;
const RATE: Rate = Rate { keys_per_second: 500, bytes_per_second: 1 << 20 };

type Client = MigrationServiceClient<axum::Router>;

/// A leader and a follower, and a client of the migration service of one of them that needs no socket.
struct World {
    cluster: Cluster,
    store: Arc<TestStore>,
    client: Client,
    fence: v1::Fence,
}

#[derive(Clone, Copy)]
enum SourceRole {
    Leader,
    Follower,
}

/// Keeps a replica that has lost its data out of sync.
struct EndlessCopies;

impl PartitionHandler for EndlessCopies {
    async fn catch_up(&self, _: CatchUp) -> HookResult {
        std::future::pending().await
    }
}

fn fence(topology: &Topology, source: &str, target: &str) -> v1::Fence {
    let (record, target) = (topology.partition(P).unwrap(), NodeId::new(target).unwrap());
    v1::Fence {
        cluster_id: topology.cluster.as_ref().unwrap().id.to_string(),
        source: source.to_owned(),
        target: target.to_string(),
        epoch: record.epoch.0,
        version: record.version.0,
        target_uid: record.replica(&target).unwrap().uid.0,
        target_incarnation: topology.node(&target).unwrap().incarnation.0,
    }
}

impl World {
    async fn new(serves: SourceRole, store: TestStore) -> Self {
        let mut cluster = Cluster::new();
        cluster
            .launch(1..=3, |builder| builder.expect(3).partitions(1).handler(Arc::new(EndlessCopies)))
            .await;
        let whole = |topology: &Topology| topology.health(true).is_healthy();
        let topology = cluster.until(1, "healthy", whole).await;
        let record = topology.partition(P).unwrap();
        let (source, target) = (record.leader.clone().unwrap(), record.followers().next().unwrap().clone());
        let fence = fence(&topology, source.as_str(), target.as_str());
        let store = Arc::new(store);
        let served = match serves {
            SourceRole::Leader => &source,
            SourceRole::Follower => &target,
        };
        let routes = Migration::new(Arc::clone(&store), RATE).routes(cluster.node(number(served)));
        Self { cluster, store, client: Client::new(routes), fence }
    }

    /// Returns the fence of a copy from a follower to the leader.
    fn fence_from(&self, follower: &str) -> v1::Fence {
        fence(&self.cluster.node(1).topology(), follower, &self.fence.source)
    }

    async fn lose_replica(&self, node: &str) {
        let id = NodeId::new(node).unwrap();
        let protocol = self.cluster.node(number(&id)).protocol();
        protocol.report_damaged(P, protocol.partition_info(P).unwrap().replica(&id).unwrap().uid);
        let is_lost = |topology: &Topology| !topology.partition(P).unwrap().is_electable(&id);
        for number in 1..=3 {
            self.cluster.until(number, "the loss is recorded", is_lost).await;
        }
    }

    async fn begin_epoch(&self) {
        let source = NodeId::new(&self.fence.source).unwrap();
        self.cluster.node(number(&source)).protocol().report_stalled(P).await.unwrap();
        let is_new = |topology: &Topology| topology.partition(P).unwrap().epoch.0 > self.fence.epoch;
        for number in 1..=3 {
            self.cluster.until(number, "a new epoch begins", is_new).await;
        }
    }

    async fn stream(&mut self, fence: v1::Fence) -> Result<tonic::Streaming<v1::KeyValue>, Status> {
        let request =
            v1::StreamRequest { partition: P.0, fence: Some(fence), ..v1::StreamRequest::default() };
        Ok(self.client.stream_partition(request).await?.into_inner())
    }

    async fn receive(&mut self, messages: Vec<v1::KeyValue>) -> Result<v1::MigrationResponse, Status> {
        Ok(self.client.receive_partition(stream::iter(messages)).await?.into_inner())
    }

    async fn status(&mut self) -> v1::CheckMigrationStatusResponse {
        let request = v1::CheckMigrationStatusRequest { partition: P.0 };
        self.client.check_migration_status(request).await.unwrap().into_inner()
    }
}

fn number(node: &NodeId) -> u32 {
    node.as_str().strip_prefix("node-").unwrap().parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_no_faster_than_the_rate() {
    let mut world = World::new(SourceRole::Leader, TestStore::with(1, KEYS)).await;
    let begin = Instant::now();
    let mut messages = world.stream(world.fence.clone()).await.unwrap();
    let mut count = 0;
    while messages.message().await.unwrap().unwrap().keys.is_none() {
        count += 1;
    }
    assert_eq!(count, KEYS);
    let expected = Duration::from_secs(KEYS / u64::from(RATE.keys_per_second));
    let (elapsed, tolerance) = (begin.elapsed(), Duration::from_millis(200));
    assert!(elapsed.abs_diff(expected) <= tolerance, "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_with_an_outdated_or_wrong_fence_are_refused() {
    let mut world = World::new(SourceRole::Leader, TestStore::with(1, KEYS)).await;
    let mut check = async |change: fn(&mut v1::Fence), expect| {
        let mut fence = world.fence.clone();
        change(&mut fence);
        let refused = world.stream(fence.clone()).await.map(|_| ()).unwrap_err();
        assert_eq!(refused.code(), expect, "{fence:?}: {refused}");
    };
    check(|fence| fence.epoch -= 1, Code::Aborted).await;
    check(|fence| fence.target_uid += 1_000, Code::Aborted).await;
    check(|fence| fence.target_incarnation -= 1, Code::Aborted).await;
    check(|fence| fence.version += 1, Code::Unavailable).await;
    check(|fence| fence.cluster_id = "0000000000000001".to_owned(), Code::FailedPrecondition).await;
    check(|fence| fence.source.clone_from(&fence.target), Code::FailedPrecondition).await;
    check(|fence| fence.cluster_id.clear(), Code::InvalidArgument).await;
    assert_eq!(world.store.read_after(P), [], "refused requests read nothing");
}

#[tokio::test(start_paused = true)]
async fn a_running_copy_is_aborted_when_a_new_epoch_begins() {
    let mut world = World::new(SourceRole::Leader, TestStore::with(1, KEYS)).await;
    let mut messages = world.stream(world.fence.clone()).await.unwrap();
    messages.message().await.unwrap().unwrap();
    world.begin_epoch().await;
    assert_eq!(end_of(messages).await, Code::Aborted);
}

#[tokio::test(start_paused = true)]
async fn a_copy_from_a_follower_is_aborted_when_the_follower_loses_its_data() {
    let mut world = World::new(SourceRole::Follower, TestStore::with(1, KEYS)).await;
    let source = world.fence.target.clone();
    let mut messages = world.stream(world.fence_from(&source)).await.unwrap();
    messages.message().await.unwrap().unwrap();
    world.lose_replica(&source).await;
    world.store.clear(P).await.unwrap();
    assert_eq!(end_of(messages).await, Code::Aborted);
    let asked_knowingly = world.stream(world.fence_from(&source)).await.unwrap();
    assert_eq!(end_of(asked_knowingly).await, Code::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_page_that_was_deleted_during_its_read_does_not_complete_the_copy() {
    let mut world = World::new(SourceRole::Follower, TestStore::with(1, KEYS)).await;
    let (source, store) = (world.fence.target.clone(), Arc::clone(&world.store));
    let blocked = store.block_reads().await;
    let messages = world.stream(world.fence_from(&source)).await.unwrap();
    // The copy is polled first, so its read begins before the loss.
    let (end, ()) = tokio::join!(biased; end_of(messages), async {
        world.lose_replica(&source).await;
        store.clear(P).await.unwrap();
        drop(blocked);
    });
    assert_eq!((end, store.read_after(P).len()), (Code::Aborted, 1));
}

#[tokio::test(start_paused = true)]
async fn a_copy_from_a_follower_continues_when_another_follower_loses_its_data() {
    let mut world = World::new(SourceRole::Follower, TestStore::with(1, KEYS)).await;
    let messages = world.stream(world.fence_from(&world.fence.target)).await.unwrap();
    let other = world.cluster.node(1).protocol().followers(P).pop().unwrap();
    world.lose_replica(other.id.as_str()).await;
    assert_eq!(end_of(messages).await, Code::Ok);
}

/// Reads the rest of a copy, and returns how it ends.
async fn end_of(mut messages: tonic::Streaming<v1::KeyValue>) -> Code {
    loop {
        match messages.message().await.map(|message| message.unwrap().keys) {
            Ok(None) => {}
            Ok(Some(_)) => return Code::Ok,
            Err(status) => return status.code(),
        }
    }
}

/// Returns the messages that a leader sends, as a sender in any language would build them.
fn messages(fence: &v1::Fence, keys: u64) -> Vec<v1::KeyValue> {
    let first = v1::KeyValue { partition: P.0, fence: Some(fence.clone()), ..v1::KeyValue::default() };
    let (mut messages, mut checksum) = (vec![first], 0);
    for number in 0..keys {
        let mut message = v1::KeyValue {
            key: format!("key-{number:08}").into(),
            partition: P.0,
            ..v1::KeyValue::default()
        };
        checksum = clusterkit_wire::grpc::migration::checksum(checksum, &message);
        message.checksum = checksum;
        messages.push(message);
    }
    messages.push(v1::KeyValue { partition: P.0, checksum, keys: Some(keys), ..v1::KeyValue::default() });
    messages
}

#[tokio::test(start_paused = true)]
async fn a_stream_without_its_end_marker_is_reported_as_failed() {
    let mut world = World::new(SourceRole::Follower, TestStore::default()).await;
    assert_eq!(world.status().await.state(), v1::MigrationState::None);
    let whole = messages(&world.fence, KEYS);
    let answer = world.receive(whole[..=KEYS as usize].to_vec()).await.unwrap();
    assert_eq!((answer.success, answer.keys_received), (false, KEYS), "{answer:?}");
    assert_eq!(world.status().await.state(), v1::MigrationState::Failed);
    let answer = world.receive(whole).await.unwrap();
    assert_eq!((answer.success, answer.keys_received, answer.error.as_str()), (true, KEYS, ""));
    let status = world.status().await;
    assert_eq!((status.state(), status.keys_received), (v1::MigrationState::Done, KEYS));
    assert_eq!(world.store.entries(P).len() as u64, KEYS);
}

#[tokio::test(start_paused = true)]
async fn storage_errors_are_reported_with_the_last_stored_key() {
    let mut world = World::new(SourceRole::Follower, TestStore::default()).await;
    world.store.fail(1, 1);
    let answer = world.receive(messages(&world.fence, KEYS)).await.unwrap();
    let expected = format!("the store of {} failed: the store broke", world.fence.target);
    assert!(!answer.success && answer.error.starts_with(&expected), "{answer:?}");
    let last = world.store.entries(P).pop_last().map(|(key, _)| key);
    assert_eq!((answer.keys_received, answer.last_key), (1_000, last));
}

#[tokio::test(start_paused = true)]
async fn data_sent_under_an_old_epoch_is_refused() {
    let mut world = World::new(SourceRole::Follower, TestStore::default()).await;
    let old = v1::Fence { epoch: world.fence.epoch - 1, ..world.fence.clone() };
    let refused = world.receive(messages(&old, KEYS)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Aborted, "{refused}");
    assert!(world.store.entries(P).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_receiver_stores_nothing_more_after_a_new_epoch_has_begun() {
    let mut world = World::new(SourceRole::Follower, TestStore::default()).await;
    let mut early = messages(&world.fence, KEYS);
    let late = early.split_off(2);
    let (resume, resumed) = tokio::sync::oneshot::channel();
    let late = stream::once(resumed.map(|_| stream::iter(late))).flatten();
    let mut client = world.client.clone();
    let (response, ()) = tokio::join!(biased; client.receive_partition(stream::iter(early).chain(late)), async {
        let mut polls = tokio::time::interval(Duration::from_millis(10));
        let is_admitted = async {
            while world.status().await.state() == v1::MigrationState::None {
                polls.tick().await;
            }
        };
        tokio::time::timeout(PATIENCE, is_admitted).await.expect("the copy begins");
        world.begin_epoch().await;
        resume.send(()).unwrap();
    });
    assert!(!response.expect("the copy was admitted").into_inner().success);
    assert!(world.store.entries(P).len() <= 1);
}

#[tokio::test(start_paused = true)]
async fn copies_and_services_of_the_program_are_only_for_nodes_and_administrators() {
    let (mut cluster, founding) = (Cluster::new(), JoinToken::founding().unwrap());
    cluster
        .launch([1], |builder| builder.expect(1).security(Security::default().join_token(founding.clone())))
        .await;
    cluster.ready(1).await.unwrap();
    let node = cluster.node(1);
    let send = async |router: &Router, line: &str, token: Option<&str>, body: &str| {
        let (method, path) = line.split_once(' ').unwrap();
        let format = if path.starts_with("/v1") { "application/json" } else { "application/grpc" };
        let mut request = Request::builder().method(method).uri(path).header("content-type", format);
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        router.clone().oneshot(request.body(Body::from(body.to_owned())).unwrap()).await.unwrap()
    };
    let (admin, founder) = (clusterkit::http::router(node), Some(founding.reveal()));
    send(&admin, "PUT /v1/users/ann", founder, r#"{"roles":["reader"]}"#).await;
    let created = send(&admin, "POST /v1/tokens", founder, r#"{"user":"ann"}"#).await.into_body();
    let created: Value = serde_json::from_slice(&to_bytes(created, usize::MAX).await.unwrap()).unwrap();
    let reader = Some(created["token"].as_str().unwrap());

    let copies = Migration::new(Arc::new(TestStore::default()), RATE).routes(node);
    let program = grpc::routes_with(node, vec![grpc::Service::new(ProgramService, &[])]);
    for (router, line) in [
        (copies, "POST /clusterkit.migration.v1.MigrationService/GetPartitionSize"),
        (program, "POST /program.Service/Call"),
    ] {
        let code = async |token| {
            let response = send(&router, line, token, "\0\0\0\0\0").await;
            Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code())
        };
        let codes = [code(None).await, code(reader).await, code(founder).await];
        assert_eq!(codes, [Code::Unauthenticated, Code::PermissionDenied, Code::Ok], "{line}");
    }
}

/// Accepts every call.
#[derive(Clone)]
struct ProgramService;

impl NamedService for ProgramService {
    const NAME: &str = "program.Service";
}

impl<B> tower::Service<Request<B>> for ProgramService {
    type Response = ();
    type Error = !;
    type Future = Ready<Result<(), !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<B>) -> Self::Future {
        ready(Ok(()))
    }
}
