//! The key-value store over gRPC, with a generated client as in any other language.

use std::future::Future;

use bytes::Bytes;
use clusterkit_wire::grpc::cluster::v1::GetRouteRequest;
use clusterkit_wire::grpc::cluster::v1::cluster_service_client::ClusterServiceClient;
use clusterkit_wire::grpc::kv::v1;
use clusterkit_wire::grpc::kv::v1::kv_service_client::KvServiceClient;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status, Streaming};

use crate::harness::{DEADLINE, NodePlan, Running, clusterkit, plans};
use crate::http::{serves, single};

type Client = KvServiceClient<Channel>;

pub(crate) async fn channel(plan: &NodePlan) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", plan.http)).expect("an address");
    endpoint.connect().await.expect("a connection")
}

async fn client(plan: &NodePlan) -> Client {
    KvServiceClient::new(channel(plan).await).max_decoding_message_size(64 << 20)
}

async fn fine<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> T {
    tokio::time::timeout(DEADLINE, call).await.expect("in time").expect("the call succeeds").into_inner()
}

/// Waits for a call that must fail, and returns the status code and the error details.
async fn refused<T: std::fmt::Debug>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> (Code, v1::Failure) {
    let status = tokio::time::timeout(DEADLINE, call).await.expect("in time").expect_err("the call fails");
    (status.code(), v1::Failure::from_status(&status).expect("details"))
}

fn key(key: &str) -> v1::ReadRequest {
    v1::ReadRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..v1::ReadRequest::default() }
}

fn put(key: &str, value: &str) -> v1::PutRequest {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    v1::PutRequest { key, value, ..v1::PutRequest::default() }
}

fn if_version(version: u64) -> Option<v1::Condition> {
    Some(v1::Condition { condition: Some(v1::condition::Condition::Version(version)) })
}

fn if_exists(exists: bool) -> Option<v1::Condition> {
    Some(v1::Condition { condition: Some(v1::condition::Condition::Exists(exists)) })
}

fn direct() -> Option<v1::WriteOptions> {
    Some(v1::WriteOptions { route: v1::Route::Direct.into(), ..v1::WriteOptions::default() })
}

fn change(key: &str, change: v1::write::Change) -> v1::Write {
    v1::Write { key: Bytes::copy_from_slice(key.as_bytes()), condition: None, change: Some(change) }
}

async fn value(client: &mut Client, name: &str) -> Option<Bytes> {
    fine(client.get(key(name))).await.value.map(|value| value.value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_written_conditionally_read_and_deleted() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;

    assert_eq!(value(&mut client, "a").await, None);
    let created = fine(client.put(v1::PutRequest { condition: if_exists(false), ..put("a", "one") })).await;
    let (written, place) = (created.written.expect("written"), created.place.expect("a place"));
    assert_eq!((written.replaced, written.version), (Some(false), Some(place.index)));
    let again = refused(client.put(v1::PutRequest { condition: if_exists(false), ..put("a", "two") })).await;
    assert_eq!((again.0, again.1.reason.as_str()), (Code::AlreadyExists, "exists"));
    assert_eq!((again.1.current_version, again.1.maybe_written), (written.version, false));
    let version = written.version.expect("a version");
    let stale = refused(client.put(v1::PutRequest { condition: if_version(0), ..put("a", "two") })).await;
    assert_eq!((stale.0, stale.1.current_version), (Code::Aborted, Some(version)));
    let set = fine(client.put(v1::PutRequest { condition: if_version(version), ..put("a", "two") })).await;
    assert_eq!(set.written.expect("written").replaced, Some(true));

    let place = set.place.expect("a place");
    let session = v1::ReadOptions { min_index: Some(place.index), ..v1::ReadOptions::default() };
    let read = fine(client.get(v1::ReadRequest { options: Some(session), ..key("a") })).await;
    assert_eq!(read.value.expect("there").value, "two");
    assert!(read.place.expect("a place").index >= place.index);
    let found = fine(client.exists(key("a"))).await;
    assert_eq!((found.exists, found.description.expect("there").value_bytes), (true, 3));

    let delete = v1::DeleteRequest { key: "a".into(), ..v1::DeleteRequest::default() };
    let stale = v1::DeleteRequest { condition: if_version(version), ..delete.clone() };
    assert_eq!(refused(client.delete(stale)).await.0, Code::Aborted);
    assert_eq!(fine(client.delete(delete)).await.written.expect("written").existed, Some(true));
    assert!(!fine(client.exists(key("a"))).await.exists);
    let empty = refused(client.put(put("", "x"))).await;
    assert_eq!((empty.0, empty.1.reason.as_str()), (Code::InvalidArgument, "invalid_value"));
    let large = refused(client.put(put("a", &"x".repeat(5 << 20)))).await;
    assert_eq!((large.0, large.1.reason.as_str()), (Code::OutOfRange, "too_large"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_exists_only_in_its_namespace() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;

    fine(client.put(v1::PutRequest { namespace: "tenant".into(), ..put("a", "one") })).await;
    assert!(fine(client.exists(v1::ReadRequest { namespace: "tenant".into(), ..key("a") })).await.exists);
    assert_eq!(value(&mut client, "a").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn getset_returns_the_old_value_and_tells_an_empty_one_from_none() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;

    for (new, old) in [("", None), ("one", Some("")), ("two", Some("one"))] {
        let written = fine(client.get_set(put("a", new))).await.written.expect("written");
        assert_eq!(written.old_value, old.map(Bytes::from));
    }
    let (code, _) =
        refused(client.get_set(v1::PutRequest { condition: if_version(0), ..put("a", "x") })).await;
    assert_eq!((code, value(&mut client, "a").await), (Code::Aborted, Some("two".into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_appends_and_times_to_live_work() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;

    let by = |by| v1::IncrementRequest { key: "n".into(), by, ..v1::IncrementRequest::default() };
    assert_eq!(fine(client.increment(by(Some(5)))).await.written.expect("written").number, Some(5));
    assert_eq!(fine(client.decrement(by(None))).await.written.expect("written").number, Some(4));
    let append = |key: &str| v1::AppendRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        suffix: "!".into(),
        ..v1::AppendRequest::default()
    };
    assert_eq!(fine(client.append(append("n"))).await.written.expect("written").value_bytes, Some(2));
    let (code, failure) = refused(client.increment(by(None))).await;
    assert_eq!((code, failure.reason.as_str()), (Code::FailedPrecondition, "not_a_number"));

    let ttl = |ttl_ms| Some(v1::Expiry { expiry: Some(v1::expiry::Expiry::TtlMs(ttl_ms)) });
    fine(client.put(v1::PutRequest { expiry: ttl(60_000), ..put("t", "x") })).await;
    let lives = fine(client.get_ttl(key("t"))).await.ttl_ms.expect("it expires");
    assert!((1..=60_000).contains(&lives), "{lives}");
    let set = v1::SetTtlRequest { key: "t".into(), expiry: ttl(3_600_000), ..v1::SetTtlRequest::default() };
    assert!(fine(client.set_ttl(set)).await.written.expect("written").expires_at_ms.is_some());
    assert!(fine(client.get_ttl(key("t"))).await.ttl_ms.is_some_and(|lives| lives > 60_000));
    let remove = v1::RemoveTtlRequest { key: "t".into(), ..v1::RemoveTtlRequest::default() };
    assert_eq!(fine(client.remove_ttl(remove)).await.written.expect("written").changed, Some(true));
    let lives = fine(client.get_ttl(key("t"))).await;
    assert_eq!((lives.ttl_ms, lives.description.is_some()), (None, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_scans_and_prefix_deletes_work() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;

    let put = |value: &str| {
        v1::write::Change::Put(v1::Put { value: Bytes::copy_from_slice(value.as_bytes()), expiry: None })
    };
    let writes = (0..50).map(|n| change(&format!("k{n}"), put(&n.to_string()))).collect();
    let written = fine(client.batch_write(v1::BatchWriteRequest { writes, ..Default::default() })).await;
    let is_written = |one: &v1::WriteResult| matches!(one.result, Some(v1::write_result::Result::Written(_)));
    assert!(written.results.len() == 50 && written.results.iter().all(is_written));
    let keys = vec!["k7".into(), "none".into()];
    let found = fine(client.batch_get(v1::BatchGetRequest { keys, ..Default::default() })).await;
    assert!(found.places.iter().any(|place| written.places.contains(place)), "{found:?}");
    let values: Vec<_> =
        found.results.into_iter().map(|found| found.value.map(|value| value.value)).collect();
    assert_eq!(values, [Some(Bytes::from("7")), None]);

    let atomic = |second: &str| {
        let there =
            v1::Write { condition: if_exists(true), ..change(second, v1::write::Change::Check(true)) };
        v1::AtomicWriteRequest { writes: vec![change("{t}.a", put("1")), there], ..Default::default() }
    };
    let writes = [vec![change("k0", put("0"))], atomic("{t}.b").writes].concat();
    let written = fine(client.batch_write(v1::BatchWriteRequest { writes, ..Default::default() })).await;
    let blames = |one: &v1::WriteResult| match &one.result {
        Some(v1::write_result::Result::Failure(failure)) => failure.detail.starts_with("operation 2: "),
        _ => false,
    };
    assert_eq!(written.results.iter().map(blames).collect::<Vec<_>>(), [false, true, true], "{written:?}");
    let (code, failure) = refused(client.atomic_write(atomic("{t}.b"))).await;
    assert_eq!((code, failure.detail.starts_with("operation 1: ")), (Code::NotFound, true));
    assert_eq!(value(&mut client, "{t}.a").await, None, "an atomic write changes all keys or none");
    fine(client.put(self::put("{t}.b", "there"))).await;
    assert_eq!(fine(client.atomic_write(atomic("{t}.b"))).await.written.len(), 2);
    assert_eq!(value(&mut client, "{t}.a").await, Some("1".into()));
    let mut reasons = Vec::new();
    for n in 0..9 {
        match client.atomic_write(atomic(&format!("k{n}"))).await {
            Ok(_) => {}
            Err(status) => {
                reasons.push((status.code(), v1::Failure::from_status(&status).expect("details").reason));
            }
        }
    }
    assert!(reasons.contains(&(Code::InvalidArgument, "cross_partition".to_owned())), "{reasons:?}");

    let (mut keys, mut cursor) = (Vec::new(), String::new());
    loop {
        let scan = v1::ScanRequest { prefix: "k".into(), limit: Some(7), cursor, ..Default::default() };
        let page = fine(client.scan(scan)).await;
        assert!(page.entries.len() <= 7 && page.entries.iter().all(|entry| entry.value.is_none()));
        assert!(!page.places.is_empty());
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
        cursor = page.next_cursor;
        if cursor.is_empty() {
            break;
        }
    }
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), 50);
    let delete =
        |prefix: &'static str| v1::DeletePrefixRequest { prefix: prefix.into(), ..Default::default() };
    let deleted = fine(client.delete_prefix(delete("k"))).await;
    assert!(deleted.deleted == 50 && deleted.places.len() >= written.places.len(), "{deleted:?}");
    assert_eq!(
        refused(client.delete_prefix(delete(""))).await.0,
        Code::InvalidArgument,
        "an empty prefix is refused"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_request_in_a_session_takes_effect_once() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;
    let open = v1::OpenSessionRequest { key: "visits".into(), options: None };
    let session = fine(client.open_session(open)).await.session;
    let add = |session: &str, number| v1::IncrementRequest {
        key: "visits".into(),
        options: Some(v1::WriteOptions {
            request: Some(v1::SessionRequest { session: session.to_owned(), number }),
            ..v1::WriteOptions::default()
        }),
        ..v1::IncrementRequest::default()
    };
    let first = fine(client.increment(add(&session, 1))).await;
    let again = fine(client.increment(add(&session, 1))).await;
    assert_eq!((first.replayed, again.replayed), (false, true));
    assert_eq!(first.written, again.written);
    assert_eq!(fine(client.increment(add(&session, 2))).await.written.expect("written").number, Some(2));
    let (place, _) = session.split_once('.').expect("a session");
    let (code, failure) = refused(client.increment(add(&format!("{place}.999999"), 1))).await;
    assert_eq!((code, failure.reason.as_str()), (Code::FailedPrecondition, "session_expired"));
    assert!(failure.maybe_written, "an earlier attempt may have been written");
    let (code, _) = refused(client.increment(add("nonsense", 1))).await;
    assert_eq!(code, Code::InvalidArgument);
    let open = v1::OpenSessionRequest { key: "visits".into(), options: add("nonsense", 1).options };
    fine(client.open_session(open)).await;
}

/// Returns the next message of a watch.
async fn next(watch: &mut Streaming<v1::WatchResponse>) -> v1::WatchResponse {
    let message = tokio::time::timeout(DEADLINE, watch.message()).await.expect("in time");
    message.expect("the watch continues").expect("the watch continues")
}

/// Returns the values of the next `count` changes of a watch, and the position at which the watch can be
/// resumed.
async fn values(watch: &mut Streaming<v1::WatchResponse>, count: usize) -> (Vec<Bytes>, String) {
    let (mut values, mut resume) = (Vec::new(), String::new());
    while values.len() < count {
        let message = next(watch).await;
        assert!(!message.lost, "{message:?}");
        values.extend(message.changes.into_iter().filter_map(|change| change.value));
        resume = message.resume;
    }
    (values, resume)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reports_each_change_once_and_can_be_resumed() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut client = client(&plan).await;
    let prefix = |resume: String| v1::WatchRequest {
        target: Some(v1::watch_request::Target::Prefix("user:".into())),
        resume,
        ..v1::WatchRequest::default()
    };
    let mut watch = fine(client.watch(prefix(String::new()))).await;
    assert_eq!(next(&mut watch).await.partition, None);
    fine(client.put(put("other", "x"))).await;
    fine(client.put(put("user:1", "a"))).await;
    let (watched, resume) = values(&mut watch, 1).await;
    assert_eq!(watched, ["a"]);
    drop(watch);
    fine(client.put(put("user:1", "b"))).await;
    fine(client.delete(v1::DeleteRequest { key: "user:1".into(), ..Default::default() })).await;
    let mut watch = fine(client.watch(prefix(resume))).await;
    assert!(next(&mut watch).await.changes.is_empty());
    let mut changes = Vec::new();
    while changes.len() < 2 {
        changes.extend(next(&mut watch).await.changes);
    }
    assert_eq!(
        (changes[0].kind(), changes[0].value.as_deref()),
        (v1::ChangeKind::Put, Some(b"b".as_slice()))
    );
    assert_eq!((changes[1].kind(), changes[1].value.as_deref()), (v1::ChangeKind::Deleted, None));
    let nothing = refused(client.watch(v1::WatchRequest::default())).await;
    assert_eq!(nothing.0, Code::InvalidArgument);
}

/// Returns a key of which `plan` has no replica, and the id of its leader.
async fn foreign_key(plan: &NodePlan) -> (String, String) {
    let mut cluster = ClusterServiceClient::new(channel(plan).await);
    for number in 0..1_000 {
        let key = format!("key-{number}");
        let route = fine(cluster.get_route(GetRouteRequest { key: key.clone().into() })).await;
        let leader = route.leader.expect("the partition has a leader").id;
        if leader != plan.id && route.followers.iter().all(|node| node.id != plan.id) {
            return (key, leader);
        }
    }
    panic!("{} has a replica of every partition", plan.id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_replica_serves_requests_and_watches_during_failover() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 4, &["--partitions", "8"]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    let (key, leader) = foreign_key(&plans[0]).await;
    let mut client = client(&plans[0]).await;

    let leads = plans.iter().position(|plan| plan.id == leader).expect("the leader is one of the nodes");
    let (code, failure) = refused(client.put(v1::PutRequest { options: direct(), ..put(&key, "x") })).await;
    let not_leader = failure.not_leader.expect("who leads");
    assert_eq!((code, failure.reason.as_str()), (Code::FailedPrecondition, "not_leader"));
    assert_eq!((&not_leader.leader, &not_leader.leader_addr), (&leader, &plans[leads].http));
    let at_leader = v1::PutRequest { options: direct(), ..put(&key, "x") };
    let place = fine(self::client(&plans[leads]).await.put(at_leader)).await.place.expect("a place");
    assert_eq!((place.epoch, Some(place.partition)), (not_leader.epoch, failure.partition));

    let target = Some(v1::watch_request::Target::Key(key.clone().into()));
    let mut watch = fine(client.watch(v1::WatchRequest { target, ..Default::default() })).await;
    let resume = next(&mut watch).await.resume;
    // The command continues from the same position over HTTP.
    let args = ["kv", "watch", "--key", &key, "--after", &resume, "-o", "json", "--url", &plans[0].http];
    let mut command = Running::start(clusterkit(&args), home.path(), "watch");
    let mut expect = Vec::new();
    for number in 0..60 {
        if number == 20 {
            nodes[leads].kill();
        }
        let text = number.to_string();
        fine(client.put(put(&key, &text))).await;
        expect.push(Bytes::from(text));
    }
    assert_eq!(values(&mut watch, 60).await.0, expect);
    fine(client.delete(v1::DeleteRequest { key: key.into(), ..Default::default() })).await;
    let lines = command.wait_for("\"kind\":\"deleted\"");
    assert_eq!((lines.lines().count(), lines.contains("\"lost\"")), (61, false), "{lines}");
}
