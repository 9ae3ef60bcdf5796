//! Certificates, join tokens and the rotation of the CA, on a simulated network.

#![allow(clippy::unwrap_used, reason = "a failed step of the setup fails the test")]

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{Request, StatusCode};
use clusterkit::net::{BoxFuture, Clock, WallTime};
use clusterkit::recovery::Recovery;
use clusterkit::security::{CertificateFiles, JoinToken, Security};
use clusterkit::testing::{Cluster, PATIENCE, SimDisk};
use clusterkit::{Builder, ClusterKit, ControllerConfig, StartError};
use clusterkit_core::limits::AUTHORITIES_MAX;
use clusterkit_core::time::Instant;
use clusterkit_storage::checked::{read_checked, write_checked};
use futures_util::future::join_all;
use futures_util::stream;
use http_body_util::BodyExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    SanType,
};
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};
use tokio::time::{interval, sleep, timeout};
use tower::ServiceExt as _;

const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(9);

fn secure(builder: Builder, token: Option<&JoinToken>) -> Builder {
    let security = Security::default().certificate_lifetime(CERTIFICATE_LIFETIME);
    let security = token.cloned().into_iter().fold(security, Security::join_token);
    builder.partitions(2).join_timeout(Duration::from_secs(5)).security(security)
}

/// A cluster of three nodes, and its founding token.
struct Secure(Cluster, JoinToken);

impl Secure {
    async fn found() -> Self {
        let (mut cluster, founding) = (Cluster::new(), JoinToken::founding().unwrap());
        cluster.launch(1..=3, |builder| secure(builder, Some(&founding)).expect(3)).await;
        cluster
            .until(1, "healthy", |topology| topology.nodes.len() == 3 && topology.health(true).is_healthy())
            .await;
        Self(cluster, founding)
    }

    /// Starts a node, and waits until it is a member.
    async fn start(&mut self, number: u32, token: Option<&JoinToken>) -> Result<(), StartError> {
        self.0.launch([number], |builder| secure(builder, token)).await;
        self.0.ready(number).await
    }

    async fn check_refused(&mut self, number: u32, token: Option<&JoinToken>, expect: &str) {
        let error = self.start(number, token).await.unwrap_err().to_string();
        assert!(error.contains(expect), "{error}");
        self.0.kill(number).await;
    }

    /// Starts a node whose syncs take `time` once it is a member.
    async fn start_slow(&mut self, number: u32, time: Duration) {
        let (slow, sync_time) = watch::channel(Duration::ZERO);
        self.0.launch([number], |builder| secure(builder, Some(&self.1)).sync_time(sync_time.clone())).await;
        self.0.ready(number).await.unwrap();
        assert_eq!(status_with_token(self.0.node(number), self.1.reveal()).await, StatusCode::OK);
        slow.send_replace(time);
    }

    async fn post(&self, path: &str, body: Value) -> (StatusCode, Value) {
        send(self.0.node(1), &format!("POST {path}"), self.1.reveal(), Some(body)).await
    }

    async fn metrics(&self) -> String {
        let request = Request::get("/metrics").header("authorization", format!("Bearer {}", self.1.reveal()));
        let response = clusterkit::http::router(self.0.node(1)).oneshot(request.body(Body::empty()).unwrap());
        String::from_utf8_lossy(&response.await.unwrap().into_body().collect().await.unwrap().to_bytes())
            .into()
    }

    async fn join_token(&self, kind: &str) -> JoinToken {
        let (_, created) = self.post("/v1/tokens", json!({ "kind": kind, "ttl": "20s" })).await;
        created["token"].as_str().unwrap_or_else(|| panic!("{created}")).parse().unwrap()
    }
}

/// Sends a request such as `GET /v1/users` with a bearer token.
async fn send(node: &ClusterKit, line: &str, token: &str, body: Option<Value>) -> (StatusCode, Value) {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    let request = request.header("authorization", format!("Bearer {token}"));
    let request = request.body(body.map_or_else(Body::empty, |body| body.to_string().into())).unwrap();
    let (head, body) = clusterkit::http::router(node).oneshot(request).await.unwrap().into_parts();
    (head.status, serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap())
}

/// Repeats a request while the node responds with 503, as clients do. Returns the first other status.
async fn final_status(node: &ClusterKit, line: &str, token: &str) -> StatusCode {
    let attempts = async {
        loop {
            let (status, _) = send(node, line, token, None).await;
            if status != StatusCode::SERVICE_UNAVAILABLE {
                return status;
            }
            sleep(Duration::from_millis(100)).await; // tidy: the clock is paused
        }
    };
    timeout(PATIENCE, attempts).await.expect("the node catches up")
}

async fn status_with_token(node: &ClusterKit, token: &str) -> StatusCode {
    final_status(node, "GET /v1/users", token).await
}

#[tokio::test(start_paused = true)]
async fn a_node_needs_a_token_of_this_cluster_to_join() {
    let mut cluster = Secure::found().await;
    cluster.check_refused(4, None, "token create --join").await;
    cluster.check_refused(5, Some(&JoinToken::founding().unwrap()), "of another CA").await;
    cluster.0.launch([6], |builder| builder.join_timeout(Duration::from_secs(2))).await;
    assert!(cluster.0.ready(6).await.unwrap_err().to_string().contains("requires TLS"));

    let token = cluster.join_token("join").await;
    let altered = |at: usize| {
        let mut text = token.reveal().to_owned();
        text.replace_range(at..=at, if &text[at..=at] == "A" { "B" } else { "A" });
        text.parse::<JoinToken>().unwrap()
    };
    cluster.check_refused(7, Some(&altered(10)), "unknown, expired or used up").await;
    cluster.check_refused(7, Some(&altered(70)), "of another CA").await;
    cluster.start(7, Some(&token)).await.unwrap();
    cluster.start(8, Some(&token)).await.unwrap();
    assert_eq!(cluster.0.node(8).topology().nodes.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_token_reports_that_its_seed_may_be_insecure() {
    let token = Secure::found().await.join_token("join").await;
    let mut cluster = Secure(Cluster::start(3).await, token.clone());
    cluster.check_refused(4, Some(&token), "or be insecure").await;
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_with_a_wrong_clock_is_told_to_check_the_clocks() {
    let cluster = Secure::found().await;
    let token = cluster.join_token("join").await;
    let mut cluster = cluster.0;
    let clock = Arc::new(ClockAhead(cluster.clock(), AtomicU64::new(1_000_000)));
    let (net, disk) = (Arc::new(cluster.net().host("node-4")), Arc::new(SimDisk::new()));
    let build = |builder: Builder| {
        secure(builder.environment(clock.clone(), net.clone(), disk.clone()), Some(&token))
    };
    cluster.launch([4], build).await;
    let error = cluster.ready(4).await.unwrap_err().to_string();
    assert!(error.contains("expired") && error.contains("check the clocks"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_founding_token_is_not_refused_while_the_cluster_stores_it() {
    let (mut cluster, founding) = (Cluster::new(), JoinToken::founding().unwrap());
    let (slow, sync_time) = watch::channel(Duration::ZERO);
    let build = |builder| secure(builder, Some(&founding)).expect(3).sync_time(sync_time.clone());
    cluster.launch(1..=3, build).await;
    cluster.until(1, "formed", |topology| topology.cluster.is_some()).await;
    slow.send_replace(Duration::from_millis(600));
    let statuses = (1..=3).map(|number| status_with_token(cluster.node(number), founding.reveal()));
    assert_eq!(join_all(statuses).await, [StatusCode::OK; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_slow_disk_does_not_call_a_new_token_unknown() {
    let mut cluster = Secure::found().await;
    cluster.start_slow(4, Duration::from_secs(4)).await;

    let (_, created) = cluster.post("/v1/tokens", json!({ "user": "founder" })).await;
    let token = created["token"].as_str().unwrap();
    let first = timeout(Duration::from_secs(2), send(cluster.0.node(4), "GET /v1/users", token, None)).await;
    assert_eq!(first.expect("a response before clients give up").0, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(status_with_token(cluster.0.node(4), token).await, StatusCode::OK);
    assert_eq!(status_with_token(cluster.0.node(4), "wrong").await, StatusCode::UNAUTHORIZED);

    let (_, created) = cluster.post("/v1/tokens", json!({ "user": "founder" })).await;
    let revoke = format!("DELETE /v1/tokens/{}", created["info"]["id"].as_str().unwrap());
    assert_eq!(final_status(cluster.0.node(4), &revoke, cluster.1.reveal()).await, StatusCode::OK);

    let token = cluster.join_token("join").await;
    let build = |builder| secure(builder, Some(&token)).seeds(["node-4:7000"]).join_timeout(PATIENCE);
    cluster.0.launch([5], build).await;
    cluster.0.ready(5).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_creates_no_token_that_it_cannot_return() {
    let mut cluster = Secure::found().await;
    cluster.start_slow(4, Duration::from_secs(20)).await;
    let roles = Some(json!({ "roles": [] }));
    assert_eq!(
        send(cluster.0.node(1), "PUT /v1/users/ann", cluster.1.reveal(), roles).await.0,
        StatusCode::OK
    );
    let request = Some(json!({ "user": "ann" }));
    let (status, _) = send(cluster.0.node(4), "POST /v1/tokens", cluster.1.reveal(), request).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    let (_, tokens) = send(cluster.0.node(1), "GET /v1/tokens", cluster.1.reveal(), None).await;
    assert_eq!(tokens["items"].as_array().unwrap().len(), 1, "only the founding token: {tokens}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_returns_no_join_token_for_a_replaced_ca() {
    let mut cluster = Secure::found().await;
    cluster.start_slow(4, Duration::from_secs(60)).await;
    assert_eq!(cluster.post("/v1/ca/rotate", json!({})).await.0, StatusCode::GATEWAY_TIMEOUT);
    let request = Some(json!({ "kind": "join" }));
    let (status, body) = send(cluster.0.node(4), "POST /v1/tokens", cluster.1.reveal(), request).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body}");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_cut_off_from_the_controller_learn_of_revocations_from_others() {
    let mut cluster = Secure::found().await;
    let founding = cluster.1.clone();
    cluster.start(4, Some(&founding)).await.unwrap();
    let controller = cluster.0.node(1).protocol().control_plane().controller.unwrap();
    let first = (1..=3).find(|number| controller.as_str() == format!("node-{number}")).unwrap();
    let (cut, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    let change = async |line: &str, body| {
        assert_eq!(send(cluster.0.node(first), line, founding.reveal(), body).await.0, StatusCode::OK);
    };
    let mut tokens = Vec::new();
    for user in ["kept", "deleted", "demoted"] {
        change(&format!("PUT /v1/users/{user}"), Some(json!({ "roles": ["admin"] }))).await;
        let (_, created) = cluster.post("/v1/tokens", json!({ "user": user })).await;
        tokens.push(created["token"].as_str().unwrap().to_owned());
    }
    let check = async |expect: [u16; 3]| {
        sleep(Duration::from_secs(8)).await; // tidy: the clock is paused
        for number in [cut, 4] {
            for (token, expect) in tokens.iter().zip(expect) {
                let (status, _) = send(cluster.0.node(number), "GET /v1/users", token, None).await;
                assert_eq!(status, expect, "node {number}");
            }
        }
    };
    check([200, 200, 200]).await;
    // Node 4 reaches only the other node that is cut off.
    cluster.0.net().partition(&[&[controller.as_str()], &[&format!("node-{cut}"), "node-4"]]);
    cluster.0.net().partition(&[&[&format!("node-{third}")], &["node-4"]]);
    change("DELETE /v1/users/deleted", None).await;
    change("PUT /v1/users/demoted", Some(json!({ "roles": [] }))).await;
    check([200, 503, 503]).await;
    cluster.0.net().heal();
    check([200, 401, 403]).await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_controller_does_not_call_a_new_token_unknown() {
    let (mut cluster, founding) = (Cluster::new(), JoinToken::founding().unwrap());
    let mut config = ControllerConfig::default();
    config.detector.dead_after = Duration::from_secs(10);
    let build = |builder| secure(builder, Some(&founding)).expect(3).controller(config.clone());
    cluster.launch(1..=3, build).await;
    let statuses = (1..=3).map(|number| status_with_token(cluster.node(number), founding.reveal()));
    assert_eq!(join_all(statuses).await, [StatusCode::OK; 3]);
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let old = (1..=3).find(|number| controller.as_str() == format!("node-{number}")).unwrap();
    let others: Vec<String> =
        (1..=3).filter(|number| *number != old).map(|it| format!("node-{it}")).collect();
    cluster.net().partition(&[&[controller.as_str()], &[&others[0], &others[1]]]);
    let other = cluster.node(old % 3 + 1);
    let is_replaced = || other.protocol().control_plane().controller.is_some_and(|new| new != controller);
    let mut polls = interval(Duration::from_millis(50));
    let election = async {
        while !is_replaced() {
            polls.tick().await;
        }
    };
    timeout(PATIENCE, election).await.expect("the other nodes elect a controller");

    let request = Some(json!({ "user": "founder" }));
    let (_, created) = send(other, "POST /v1/tokens", founding.reveal(), request).await;
    let token = created["token"].as_str().unwrap_or_else(|| panic!("{created}"));
    assert_eq!(
        send(cluster.node(old), "GET /v1/users", token, None).await.0,
        StatusCode::SERVICE_UNAVAILABLE
    );
}

#[tokio::test(start_paused = true)]
async fn tokens_are_used_up_or_expire_and_members_renew_their_certificates() {
    let mut cluster = Secure::found().await;
    let (once, expiring) = (cluster.join_token("join_once").await, cluster.join_token("join").await);
    cluster.start(4, Some(&once)).await.unwrap();
    cluster.check_refused(5, Some(&once), "used up").await;
    sleep(2 * CERTIFICATE_LIFETIME).await; // tidy: the clock is paused
    cluster.check_refused(5, Some(&expiring), "expired").await;
    for token in [Some(&once), None] {
        cluster.0.kill(4).await;
        cluster.start(4, token).await.unwrap();
    }
}

/// A clock whose wall-clock time is ahead by a number of hours.
#[derive(Debug)]
struct ClockAhead(Arc<dyn Clock>, AtomicU64);

impl Clock for ClockAhead {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> WallTime {
        WallTime(self.0.wall().0 + self.1.load(Ordering::Relaxed) * 3_600_000)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        self.0.sleep_until(deadline)
    }
}

/// Founds a cluster, and creates a token for an hour. Then sets the clock of node 1 two hours ahead.
async fn cluster_with_wrong_clock(nodes: u32) -> (Secure, String, Arc<ClockAhead>) {
    let (mut cluster, founding) = (Cluster::new(), JoinToken::founding().unwrap());
    let security = Security::default().join_token(founding.clone());
    let found = |builder: Builder| builder.partitions(2).security(security.clone()).expect(nodes);
    let clock = Arc::new(ClockAhead(cluster.clock(), AtomicU64::new(0)));
    let (net, disk) = (Arc::new(cluster.net().host("node-1")), Arc::new(SimDisk::new()));
    cluster.launch([1], |builder| found(builder.environment(clock.clone(), net.clone(), disk.clone()))).await;
    cluster.launch(2..=nodes, found).await;
    cluster.ready(1).await.unwrap();
    assert_eq!(status_with_token(cluster.node(1), founding.reveal()).await, StatusCode::OK);
    let cluster = Secure(cluster, founding);
    let (_, created) = cluster.post("/v1/tokens", json!({ "user": "founder", "ttl": "1h" })).await;
    clock.1.store(2, Ordering::Relaxed);
    (cluster, created["token"].as_str().unwrap_or_else(|| panic!("{created}")).to_owned(), clock)
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_clock_is_ahead_deletes_no_valid_token() {
    let (cluster, token, _) = cluster_with_wrong_clock(3).await;
    // A new token removes the expired ones.
    cluster.join_token("join").await;
    sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    for node in [2, 3] {
        assert_eq!(status_with_token(cluster.0.node(node), &token).await, StatusCode::OK, "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_earlier_clock_of_another_node_does_not_prolong_a_token() {
    let (cluster, token, _) = cluster_with_wrong_clock(2).await;
    assert_eq!(status_with_token(cluster.0.node(1), &token).await, StatusCode::UNAUTHORIZED);
}

#[tokio::test(start_paused = true)]
async fn a_token_is_valid_again_after_the_clock_was_corrected() {
    let (cluster, token, clock) = cluster_with_wrong_clock(1).await;
    for (hours, expect) in [(2, StatusCode::UNAUTHORIZED), (0, StatusCode::OK)] {
        clock.1.store(hours, Ordering::Relaxed);
        sleep(Duration::from_secs(61)).await; // tidy: the clock is paused
        assert_eq!(status_with_token(cluster.0.node(1), &token).await, expect, "{hours} hours ahead");
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_use_token_is_revoked_when_its_node_has_joined() {
    let mut cluster = Secure::found().await;
    let once = cluster.join_token("join_once").await;
    cluster.start(4, Some(&once)).await.unwrap();
    // The deadline is before the expiry of the token.
    let (end, mut ticks) = (Duration::from_secs(10), tokio::time::interval(Duration::from_millis(50)));
    let revoked = async {
        loop {
            ticks.tick().await;
            let (status, tokens) = send(cluster.0.node(1), "GET /v1/tokens", cluster.1.reveal(), None).await;
            if status == StatusCode::OK && !tokens.to_string().contains("join_once") {
                break;
            }
        }
    };
    timeout(end, revoked).await.expect("the token is revoked");
}

#[tokio::test(start_paused = true)]
async fn a_rotation_waits_for_a_node_that_is_down_and_causes_no_failover() {
    let mut cluster = Secure::found().await;
    let founding = cluster.1.clone();
    let before = cluster.0.node(1).topology().version;
    assert_eq!(cluster.post("/v1/ca/rotate", json!({})).await.1["generation"], 2);
    sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
    assert_eq!(cluster.0.node(1).topology().version, before);
    cluster.check_refused(4, Some(&founding), "retired").await;

    cluster.0.kill(3).await;
    cluster.0.until(1, "node 3 is dead", |topology| !topology.is_live(&"node-3".parse().unwrap())).await;
    let (status, problem) = cluster.post("/v1/ca/rotate", json!({})).await;
    assert_eq!(
        (status.as_u16(), &problem["reasons"]),
        (504, &json!(["node-3 has not confirmed the new CA"]))
    );
    assert!(cluster.metrics().await.contains("clusterkit_trusted_authorities 2"));
    cluster.start(3, Some(&founding)).await.unwrap();
    // The key of generation 3 may have been stolen since the last request.
    assert_eq!(cluster.post("/v1/ca/rotate", json!({})).await.1["generation"], 4);
    assert!(cluster.metrics().await.contains("clusterkit_trusted_authorities 1"));
}

#[tokio::test(start_paused = true)]
async fn a_rotation_that_loses_the_controller_reports_that_the_new_ca_is_in_use() {
    let mut cluster = Secure::found().await;
    cluster.0.kill(3).await;
    cluster.0.until(1, "node 3 is dead", |topology| !topology.is_live(&"node-3".parse().unwrap())).await;
    let cut_off = async {
        let mut checks = interval(Duration::from_millis(100));
        while !cluster.metrics().await.contains("clusterkit_trusted_authorities 2") {
            checks.tick().await;
        }
        cluster.0.net().partition(&[&["node-1"], &["node-2"]]);
    };
    let rotation = cluster.post("/v1/ca/rotate", json!({ "force": true }));
    let ((_, problem), cut_off) = tokio::join!(rotation, timeout(PATIENCE, cut_off));
    cut_off.expect("the new CA is added");
    assert_eq!(problem["code"], "under_way", "{problem}");
    assert!(problem["detail"].as_str().unwrap().starts_with("the new CA is in use"), "{problem}");
}

#[tokio::test(start_paused = true)]
async fn a_grpc_health_check_waits_only_briefly_for_its_body() {
    let cluster = Secure::found().await;
    let body = Body::from_stream(futures_util::stream::pending::<std::io::Result<Vec<u8>>>());
    let request = Request::post("/grpc.health.v1.Health/Check").header("content-type", "application/grpc");
    let response = clusterkit::grpc::routes(cluster.0.node(1)).oneshot(request.body(body).unwrap());
    let response = timeout(Duration::from_secs(2), response).await.unwrap().unwrap();
    assert!(response.headers()["grpc-message"].to_str().unwrap().contains("arrive"), "{response:?}");
}

/// Returns a cluster whose CA was rotated while node 3 was down.
async fn rotated_without_node_3() -> Secure {
    let mut cluster = Secure::found().await;
    assert_eq!(status_with_token(cluster.0.node(3), cluster.1.reveal()).await, StatusCode::OK);
    cluster.0.kill(3).await;
    cluster.0.until(1, "node 3 is dead", |topology| !topology.is_live(&"node-3".parse().unwrap())).await;
    assert_eq!(cluster.post("/v1/ca/rotate", json!({ "force": true })).await.0, StatusCode::OK);
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_forced_rotation_shuts_out_a_node_until_it_has_a_new_token() {
    let mut cluster = rotated_without_node_3().await;
    assert!(timeout(Duration::from_secs(5), cluster.start(3, None)).await.is_err());
    cluster.0.kill(3).await;
    let token = cluster.join_token("join").await;
    cluster.start(3, Some(&token)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_shut_out_node_repeats_its_token_until_there_is_a_controller() {
    let mut cluster = rotated_without_node_3().await;
    let token = cluster.join_token("join").await;
    cluster.0.kill(2).await;
    assert!(timeout(Duration::from_secs(10), cluster.start(3, Some(&token))).await.is_err());
    cluster.start(2, None).await.unwrap();
    timeout(Duration::from_secs(30), cluster.0.ready(3)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_single_use_token_is_not_used_up_while_there_is_no_controller() {
    let mut cluster = rotated_without_node_3().await;
    let token = cluster.join_token("join_once").await;
    cluster.0.kill(2).await;
    sleep(Duration::from_secs(4)).await; // tidy: the clock is paused
    assert!(timeout(Duration::from_millis(200), cluster.start(3, Some(&token))).await.is_err());
    cluster.0.kill(3).await;
    cluster.start(2, None).await.unwrap();
    sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    timeout(Duration::from_secs(30), cluster.start(3, Some(&token))).await.unwrap().unwrap();
}

/// Restarts node 4 with its old join token, and with a seed that runs on the stolen disk of node 3.
async fn check_stolen_disk_is_not_trusted(rotations: usize, damage: impl Fn(&SimDisk)) {
    let (mut cluster, stolen, revoke) = with_token().await;
    let (_, created) = cluster.post("/v1/tokens", json!({ "kind": "join" })).await;
    let old: JoinToken = created["token"].as_str().unwrap().parse().unwrap();
    cluster.start(4, Some(&old)).await.unwrap();
    cluster.0.kill(3).await;
    cluster.0.until(1, "node 3 is dead", |topology| !topology.is_live(&"node-3".parse().unwrap())).await;
    assert_eq!(final_status(cluster.0.node(1), &revoke, cluster.1.reveal()).await, StatusCode::OK);
    for _ in 0..rotations {
        assert_eq!(cluster.post("/v1/ca/rotate", json!({ "force": true })).await.0, StatusCode::OK);
    }
    sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    cluster.0.kill(4).await;
    damage(cluster.0.disk(4));

    cluster.0.net().partition(&[&["node-1", "node-2"], &["node-3", "node-4"]]);
    let disk = Arc::new(cluster.0.disk(3).clone());
    Recovery::open_on(disk, Path::new("/data")).unwrap().start_new_cluster().unwrap();
    cluster.start(3, None).await.unwrap();
    cluster.0.launch([4], |builder| secure(builder, Some(&old)).seeds(["node-3:7000"])).await;
    check_revoked(&cluster, 4, &stolen, 5_000).await;
    cluster.0.kill(3).await;
    cluster.0.net().heal();
    timeout(PATIENCE, cluster.0.ready(4)).await.expect("the node has kept its CA").unwrap();

    // The token of a later CA still works.
    cluster.0.kill(4).await;
    damage(cluster.0.disk(4));
    cluster.0.until(1, "node 4 is dead", |topology| !topology.is_live(&"node-4".parse().unwrap())).await;
    assert_eq!(cluster.post("/v1/ca/rotate", json!({ "force": true })).await.0, StatusCode::OK);
    let new = cluster.join_token("join").await;
    timeout(PATIENCE, cluster.start(4, Some(&new))).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_ignores_the_join_token_of_a_ca_that_it_has_forgotten() {
    check_stolen_disk_is_not_trusted(AUTHORITIES_MAX, |_| {}).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_lost_its_access_file_ignores_the_join_token_of_a_retired_ca() {
    check_stolen_disk_is_not_trusted(1, |disk| disk.flip_bit(Path::new("/data/access"), 30, 0).unwrap())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_shut_out_node_restores_the_majority_with_the_access_file_of_a_member() {
    let mut cluster = rotated_without_node_3().await;
    cluster.0.kill(2).await;
    let current = read_checked(cluster.0.disk(1), Path::new("/data/access")).unwrap().unwrap();
    write_checked(cluster.0.disk(3), Path::new("/data/access"), &current).unwrap();
    cluster.start(3, None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_lost_its_copy_of_the_authority_takes_it_from_the_log() {
    let mut cluster = Secure::found().await;
    sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    cluster.0.kill(3).await;
    cluster.0.disk(3).flip_bit(Path::new("/data/access"), 30, 0).unwrap();
    cluster.start(3, None).await.unwrap();
}

/// Returns a cluster, a token that all nodes have stored, and the request that revokes the token.
async fn with_token() -> (Secure, String, String) {
    let cluster = Secure::found().await;
    let (_, created) = cluster.post("/v1/tokens", json!({ "user": "founder" })).await;
    sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    let revoke = format!("DELETE /v1/tokens/{}", created["info"]["id"].as_str().unwrap());
    (cluster, created["token"].as_str().unwrap().to_owned(), revoke)
}

/// Checks that a node refuses `token`, and still accepts the founding token.
async fn check_revoked(cluster: &Secure, number: u32, token: &str, after_ms: u64) {
    sleep(Duration::from_millis(after_ms)).await; // tidy: the clock is paused
    let status = async |token| send(cluster.0.node(number), "GET /v1/users", token, None).await.0.as_u16();
    assert_eq!(status(cluster.1.reveal()).await, 200);
    let refusal = status(token).await;
    assert!([401, 503].contains(&refusal), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_began_before_a_revocation_creates_no_token_after_it() {
    let (cluster, token, revoke) = with_token().await;
    let node = cluster.0.node(1);
    let (release, released) = oneshot::channel();
    let (begin, begun) = oneshot::channel();
    // The node reads the body after it has checked the token.
    let body = Body::from_stream(stream::once(async {
        begin.send(()).unwrap();
        released.await
    }));
    let request = Request::post("/v1/tokens").header("authorization", format!("Bearer {token}"));
    let request = request.header("content-type", "application/json").body(body).unwrap();
    let (response, ()) = tokio::join!(clusterkit::http::router(node).oneshot(request), async {
        begun.await.expect("the node has accepted the token");
        assert_eq!(final_status(node, &revoke, cluster.1.reveal()).await, StatusCode::OK);
        release.send(r#"{"user":"founder"}"#).unwrap();
    });
    assert_eq!(response.unwrap().status(), StatusCode::FORBIDDEN);
}

#[tokio::test(start_paused = true)]
async fn a_router_that_the_program_serves_trusts_only_loopback() {
    let cluster = Secure::found().await;
    for (peer, expect) in [(None, 401), (Some([192, 0, 2, 1]), 401), (Some([127, 0, 0, 1]), 200)] {
        let mut request = Request::get("/v1/users").body(Body::empty()).unwrap();
        if let Some(peer) = peer {
            request.extensions_mut().insert(ConnectInfo(SocketAddr::from((peer, 1))));
        }
        let response = clusterkit::http::router(cluster.0.node(1)).oneshot(request).await.unwrap();
        assert_eq!(response.status(), expect, "{peer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_revocation_does_not_wait_for_a_hung_disk() {
    let (mut cluster, token, revoke) = with_token().await;
    cluster.start_slow(4, Duration::from_secs(600)).await;
    assert_eq!(final_status(cluster.0.node(1), &revoke, cluster.1.reveal()).await, StatusCode::OK);
    check_revoked(&cluster, 4, &token, 4_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_token_expires_while_the_disk_hangs() {
    let (mut cluster, _, revoke) = with_token().await;
    let (_, created) = cluster.post("/v1/tokens", json!({ "user": "founder", "ttl": "60s" })).await;
    let token = created["token"].as_str().unwrap();
    cluster.start_slow(4, Duration::from_secs(600)).await;
    assert_eq!(final_status(cluster.0.node(1), &revoke, cluster.1.reveal()).await, StatusCode::OK);
    assert_eq!(send(cluster.0.node(4), "GET /v1/users", token, None).await.0, StatusCode::OK);
    check_revoked(&cluster, 4, token, 65_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_spreads_between_nodes_that_restart_without_a_majority() {
    let (mut cluster, token, revoke) = with_token().await;
    cluster.start_slow(4, Duration::ZERO).await;
    cluster.0.kill(4).await;
    assert_eq!(final_status(cluster.0.node(1), &revoke, cluster.1.reveal()).await, StatusCode::OK);
    for number in 1..=3 {
        cluster.0.kill(number).await;
    }
    cluster.0.launch([1, 4], |builder| secure(builder, None).join_timeout(PATIENCE)).await;
    check_revoked(&cluster, 4, &token, 4_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_that_is_only_in_the_log_survives_a_restart() {
    let (mut cluster, token, revoke) = with_token().await;
    let old = read_checked(cluster.0.disk(1), Path::new("/data/access")).unwrap().unwrap();
    assert_eq!(final_status(cluster.0.node(1), &revoke, cluster.1.reveal()).await, StatusCode::OK);
    for number in 1..=3 {
        cluster.0.kill(number).await;
    }
    write_checked(cluster.0.disk(1), Path::new("/data/access"), &old).unwrap();
    cluster.0.launch([1], |builder| secure(builder, None).join_timeout(PATIENCE)).await;
    check_revoked(&cluster, 1, &token, 100).await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_that_is_not_in_the_log_survives_a_recovery() {
    let (mut cluster, token, revoke) = with_token().await;
    cluster.0.kill(3).await;
    assert_eq!(final_status(cluster.0.node(1), &revoke, cluster.1.reveal()).await, StatusCode::OK);
    for number in 1..=2 {
        cluster.0.kill(number).await;
    }
    let new = read_checked(cluster.0.disk(1), Path::new("/data/access")).unwrap().unwrap();
    write_checked(cluster.0.disk(3), Path::new("/data/access"), &new).unwrap();
    Recovery::open_on(Arc::new(cluster.0.disk(3).clone()), Path::new("/data"))
        .unwrap()
        .start_new_cluster()
        .unwrap();
    cluster.start(3, None).await.unwrap();
    check_revoked(&cluster, 3, &token, 4_000).await;
}

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes the files of a node, and returns its settings.
fn own_certificate(
    dir: &Path,
    number: u32,
    uri: &str,
    signer: &Authority,
    trusted: &[&Authority],
) -> Security {
    certificate_with(CertificateParams::default(), dir, number, uri, signer, trusted)
}

fn certificate_with(
    mut params: CertificateParams,
    dir: &Path,
    number: u32,
    uri: &str,
    signer: &Authority,
    trusted: &[&Authority],
) -> Security {
    let write = |name: &str, label: &str, blocks: &[&[u8]]| {
        let base64 = |der: &[u8]| base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
        let block =
            |der: &&[u8]| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", base64(der));
        let file = dir.join(format!("{name}-{number}.pem"));
        fs::write(&file, blocks.iter().map(block).collect::<String>()).unwrap();
        file
    };
    let key = KeyPair::generate().unwrap();
    params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
    let certificate = write("node", "CERTIFICATE", &[params.signed_by(&key, signer).unwrap().der()]);
    let files = CertificateFiles { certificate, key: write("key", "PRIVATE KEY", &[key.serialized_der()]) };
    let trusted: Vec<&[u8]> = trusted.iter().map(|authority| &**authority.der()).collect();
    Security::default().node_certificate(files, write("ca", "CERTIFICATE", &trusted))
}

#[tokio::test(start_paused = true)]
async fn own_certificates_must_name_a_node_of_the_cluster_and_are_reloaded() {
    let (dir, old, new) = (tempfile::tempdir().unwrap(), authority("old"), authority("new"));
    let uri = |number| format!("spiffe://clusterkit-cluster/node/node-{number}");
    let mut cluster = Cluster::new();
    let security = own_certificate(dir.path(), 1, &uri(1), &old, &[&old]);
    cluster.launch([1], |builder| builder.expect(1).partitions(2).security(security.clone())).await;
    cluster.ready(1).await.unwrap();
    let mut start = async |number, name: &str, security: Security| {
        let builder = cluster.builder(number).cluster_name(name).security(security);
        builder.join_timeout(Duration::from_secs(2)).start().await.map_err(|error| error.to_string())
    };

    let of_a_client =
        own_certificate(dir.path(), 3, "spiffe://clusterkit-cluster/client/node-3", &old, &[&old]);
    assert!(start(3, "clusterkit-cluster", of_a_client).await.unwrap_err().contains(&uri(3)));
    let of_another_cluster = own_certificate(dir.path(), 4, "spiffe://test/node/node-4", &old, &[&old]);
    assert!(start(4, "test", of_another_cluster).await.unwrap_err().contains("check the cluster name"));

    drop(own_certificate(dir.path(), 1, &uri(1), &new, &[&new]));
    sleep(2 * clusterkit::security::RELOAD_INTERVAL).await; // tidy: the clock is paused
    let of_the_old = own_certificate(dir.path(), 5, &uri(5), &old, &[&old, &new]);
    assert!(start(5, "clusterkit-cluster", of_the_old).await.unwrap_err().contains("retired"));
}

#[tokio::test(start_paused = true)]
async fn a_certificate_that_other_nodes_would_refuse_does_not_replace_a_valid_one() {
    let (own, other) = (authority("own"), authority("other"));
    let mut expired = CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(1980, 1, 1);
    let only_for = |purpose| {
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![purpose];
        params
    };
    let replacements = [
        ("expired", expired, &own),
        ("only for servers", only_for(ExtendedKeyUsagePurpose::ServerAuth), &own),
        ("only for clients", only_for(ExtendedKeyUsagePurpose::ClientAuth), &own),
        ("of an unknown CA", CertificateParams::default(), &other),
    ];
    for (defect, params, signer) in replacements {
        let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new());
        let uri = |number| format!("spiffe://clusterkit-cluster/node/node-{number}");
        let [first, second] =
            [1, 2].map(|number| own_certificate(dir.path(), number, &uri(number), &own, &[&own]));
        cluster.launch([1], |builder| builder.expect(1).partitions(2).security(first.clone())).await;
        cluster.ready(1).await.unwrap();
        drop(certificate_with(params, dir.path(), 1, &uri(1), signer, &[&own]));
        sleep(2 * clusterkit::security::RELOAD_INTERVAL).await; // tidy: the clock is paused
        let joined = cluster.builder(2).security(second).join_timeout(Duration::from_secs(5)).start().await;
        assert!(joined.is_ok(), "{defect}: {:?}", joined.err());
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_files_of_the_node_port_do_not_block_a_new_public_certificate() {
    let (dir, own, mut cluster) = (tempfile::tempdir().unwrap(), authority("own"), Cluster::new());
    let renew_public = |year| {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let expiry = params.not_after.unix_timestamp();
        drop(certificate_with(params, dir.path(), 9, "https://example.org", &own, &[]));
        format!("clusterkit_certificate_expiry_timestamp_seconds{{port=\"public\"}} {expiry}")
    };
    renew_public(2100);
    let files =
        CertificateFiles { certificate: dir.path().join("node-9.pem"), key: dir.path().join("key-9.pem") };
    let security = own_certificate(dir.path(), 1, "spiffe://clusterkit-cluster/node/node-1", &own, &[&own]);
    let security = security.public_certificate(files).trust_local(true);
    cluster.launch([1], |builder| builder.expect(1).partitions(2).security(security.clone())).await;
    cluster.ready(1).await.unwrap();
    fs::write(dir.path().join("key-1.pem"), "damaged").unwrap();
    let expected = renew_public(2200);
    sleep(2 * clusterkit::security::RELOAD_INTERVAL).await; // tidy: the clock is paused
    let request = Request::get("/metrics").extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 1))));
    let response = clusterkit::http::router(cluster.node(1)).oneshot(request.body(Body::empty()).unwrap());
    let metrics = response.await.unwrap().into_body().collect().await.unwrap().to_bytes();
    let metrics = String::from_utf8_lossy(&metrics);
    assert!(metrics.contains(&expected), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn a_key_of_another_certificate_is_reported_with_its_file() {
    let (dir, own) = (tempfile::tempdir().unwrap(), authority("own"));
    let uri = "spiffe://clusterkit-cluster/node/node-1";
    let [security, _] = [1, 2].map(|number| own_certificate(dir.path(), number, uri, &own, &[&own]));
    fs::rename(dir.path().join("key-2.pem"), dir.path().join("key-1.pem")).unwrap();
    let error = Cluster::new().builder(1).security(security).start().await.unwrap_err().to_string();
    assert!(error.contains("key-1.pem") && error.contains("node-1.pem"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_ca_certificate_is_reported_with_its_position() {
    let (dir, own) = (tempfile::tempdir().unwrap(), authority("own"));
    let security = own_certificate(dir.path(), 1, "spiffe://clusterkit-cluster/node/node-1", &own, &[&own]);
    let (file, damaged) =
        (dir.path().join("ca-1.pem"), "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    fs::write(&file, fs::read_to_string(&file).unwrap() + damaged).unwrap();
    let error = Cluster::new().builder(1).security(security).start().await.unwrap_err().to_string();
    assert!(error.contains(&format!("certificate 2 in {}", file.display())), "{error}");
}

#[tokio::test(start_paused = true)]
async fn one_start_with_the_token_of_another_cluster_does_not_lock_a_member_out() {
    let (mut cluster, founding) = (Secure::found().await, JoinToken::founding().unwrap());
    let own = |builder| secure(builder, Some(&founding)).seeds(["node-4:7000", "node-5:7000"]).expect(2);
    cluster.0.launch(4..=5, own).await;
    cluster.0.ready(5).await.unwrap();
    // The node accepts the token once it has saved its own cluster's CA.
    assert_eq!(status_with_token(cluster.0.node(5), founding.reveal()).await, StatusCode::OK);
    cluster.0.kill(5).await;
    let foreign = cluster.join_token("join").await;
    assert!(!matches!(timeout(Duration::from_secs(5), cluster.start(5, Some(&foreign))).await, Ok(Ok(()))));
    cluster.0.kill(5).await;
    cluster.0.launch([5], own).await;
    timeout(PATIENCE, cluster.0.ready(5)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_missing_public_certificate_does_not_block_a_rotation() {
    let (mut cluster, dir) = (Secure::found().await, tempfile::tempdir().unwrap());
    drop(own_certificate(dir.path(), 4, "https://example.org", &authority("public"), &[]));
    let files =
        CertificateFiles { certificate: dir.path().join("node-4.pem"), key: dir.path().join("key-4.pem") };
    let security = Security::default().join_token(cluster.1.clone()).public_certificate(files);
    cluster.0.launch([4], |builder| builder.security(security.clone())).await;
    cluster.0.ready(4).await.unwrap();
    drop(dir);
    assert_eq!(cluster.post("/v1/ca/rotate", json!({})).await.0, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn a_rotation_retires_the_old_ca_although_its_client_disconnects() {
    let mut cluster = Secure::found().await;
    let founding = cluster.1.clone();
    cluster.0.kill(3).await;
    cluster.0.until(1, "node 3 is dead", |topology| !topology.is_live(&"node-3".parse().unwrap())).await;
    timeout(Duration::from_secs(2), cluster.post("/v1/ca/rotate", json!({ "force": true })))
        .await
        .unwrap_err();
    sleep(Duration::from_secs(8)).await; // tidy: the clock is paused
    cluster.check_refused(4, Some(&founding), "retired").await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_overwritten_at_once_does_not_wait_for_its_timeout() {
    let mut cluster = Secure::found().await;
    cluster.start_slow(4, Duration::from_millis(50)).await;
    let begun = tokio::time::Instant::now();
    let requests = [json!([]), json!(["admin"])].map(|roles| {
        send(cluster.0.node(4), "PUT /v1/users/ann", cluster.1.reveal(), Some(json!({ "roles": roles })))
    });
    let responses = futures_util::future::join_all(requests).await;
    assert!(responses.iter().all(|(status, _)| *status == StatusCode::OK), "{responses:?}");
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?} on the paused clock", begun.elapsed());
}
