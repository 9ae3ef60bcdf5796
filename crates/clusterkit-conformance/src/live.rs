//! Cases with a cluster of real nodes. Each case has a namespace for each language.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_client::Admin;
use clusterkit_client::access::{CertificateAuthority, NewToken};
use futures_util::future::join_all;
use hyper::Request;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::driver::{Driver, Language, latin1};
use crate::{CASE_TIMEOUT, Case, cases};

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
const PARTITIONS: u32 = 8;
/// Interval at which a state of the cluster is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Deadline of calls, in milliseconds: long enough for a failover on a busy machine.
const DEADLINE_MS: u64 = 60_000;

type OneClient = (Language, Arc<Cluster>);
type AllClients = (Vec<Language>, Arc<Cluster>);

pub(crate) const CASES: &[Case<OneClient>] = cases![
    keys_are_read_and_written,
    many_keys_are_written_read_scanned_and_deleted,
    a_watch_reports_puts_deletes_and_expiries,
    jobs_are_leased_retried_and_acknowledged,
    a_worker_processes_and_retries_jobs,
    graph_elements_are_created_and_found,
    the_topology_is_that_of_the_cluster,
    tls_and_tokens_are_used,
];

pub(crate) const JOINT_CASES: &[Case<AllClients>] = cases![
    all_clients_put_keys_into_the_same_partitions,
    a_value_of_one_client_is_read_by_all_others,
    killing_a_leader_loses_and_repeats_no_write,
];

/// Three nodes, which are killed when this is dropped.
pub(crate) struct Cluster {
    pub(crate) seeds: Vec<String>,
    processes: Mutex<BTreeMap<&'static str, Child>>,
    pub(crate) admin: Admin,
    /// Number of keys whose partitions are compared.
    keys: usize,
    _home: tempfile::TempDir,
}

impl Cluster {
    pub(crate) async fn start(server: &Path, keys: usize) -> Self {
        let (home, mut processes) = (tempfile::tempdir().unwrap(), BTreeMap::new());
        let (mut seeds, mut first) = (Vec::new(), None);
        for id in NODES {
            let mut command = Command::new(server);
            command.args(["serve", "--node-id", id, "--listen", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"]);
            command.args([
                "--partitions",
                &PARTITIONS.to_string(),
                "--rebalance-delay",
                "1s",
                "--parent-pipe",
                "--segment-size=8MiB",
                // A pause of the machine must not cause a failover. A killed node is still noticed at once.
                "--dead-after=10s",
            ]);
            command
                .arg("--data-dir")
                .arg(home.path().join(id))
                .args(first.iter().map(|addr| format!("--seeds={addr}")));
            let mut process =
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
            let mut log = BufReader::new(process.stdout.take().unwrap()).lines();
            let mut line = Value::Null;
            while line["message"] != "starting" {
                line =
                    serde_json::from_str(&log.next_line().await.unwrap().expect("the node starts")).unwrap();
            }
            tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
            seeds.push(line["http_local"].as_str().unwrap().to_owned());
            first.get_or_insert(line["node_addr"].as_str().unwrap().to_owned());
            processes.insert(id, process);
        }
        let admin = Admin::new(&seeds[0]).unwrap();
        let is_complete = async || {
            let (Ok(status), Ok(topology)) = (admin.status().await, admin.topology().await) else {
                return false;
            };
            let leads =
                |id| topology.partitions.iter().filter(|it| it.leader.as_deref() == Some(id)).count() >= 2;
            status.health.state == "healthy"
                && NODES.into_iter().all(leads)
                && topology.partitions.iter().all(|partition| partition.replicas.len() == NODES.len())
        };
        tokio::time::timeout(CASE_TIMEOUT, until(is_complete)).await.expect("the cluster forms");
        Self { seeds, processes: Mutex::new(processes), admin, keys, _home: home }
    }

    async fn connect(&self, language: &Language) -> Driver {
        let driver = language.driver();
        driver.ok("connect", json!({"seeds": self.seeds, "deadline_ms": DEADLINE_MS})).await;
        driver
    }
}

async fn until(holds: impl AsyncFn() -> bool) {
    while !holds().await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A driver whose commands have the namespace of its language.
struct Scoped(Driver, &'static str);

impl Scoped {
    async fn connect((language, cluster): &OneClient) -> Self {
        Self(cluster.connect(language).await, language.name)
    }

    async fn ok(&self, op: &str, mut fields: Value) -> Value {
        fields["ns"] = json!(self.1);
        self.0.ok(op, fields).await
    }

    async fn fails(&self, op: &str, mut fields: Value, kind: &str) -> Value {
        fields["ns"] = json!(self.1);
        self.0.fails(op, fields, kind).await
    }
}

async fn keys_are_read_and_written(with: OneClient) {
    let client = Scoped::connect(&with).await;
    let key = || json!({"key": "k"});
    assert_eq!(
        (client.ok("get", key()).await, client.ok("ttl", key()).await),
        (json!(null), json!("missing"))
    );
    let version = client.ok("put", json!({"key": "k", "value": "1", "if_absent": true})).await;
    for read in ["linearizable", "leader", "session"] {
        assert_eq!(
            client.ok("get", json!({"key": "k", "read": read})).await,
            json!({"value": "1", "version": version})
        );
    }
    assert_eq!(client.0.ok("exists", key()).await, false, "another namespace");
    let error =
        client.fails("put", json!({"key": "k", "value": "2", "if_absent": true}), "already_exists").await;
    assert_eq!(error["current"], version);
    let swap = json!({"key": "k", "value": "5", "if_version": version, "ttl_ms": 600_000});
    let version = client.ok("put", swap.clone()).await;
    assert_eq!(client.fails("put", swap, "version_mismatch").await["current"], version);
    // A case takes at most 300 s.
    let expect_ttl =
        async || assert!((300_000..=600_000).contains(&client.ok("ttl", key()).await.as_u64().unwrap()));
    expect_ttl().await;
    assert_eq!(
        (client.ok("persist", key()).await, client.ok("ttl", key()).await),
        (json!(true), json!("never"))
    );
    assert_eq!(client.ok("expire", json!({"key": "k", "ttl_ms": 600_000})).await, true);
    expect_ttl().await;
    assert_eq!(client.ok("incr", json!({"key": "k", "by": -7})).await, -2);
    assert_eq!(client.ok("append", json!({"key": "k", "value": "x"})).await, 3);
    client.fails("incr", json!({"key": "k", "by": 1}), "not_a_number").await;
    assert_eq!(client.ok("getset", json!({"key": "k", "value": ""})).await, "-2x");
    assert_eq!(
        (client.ok("exists", key()).await, &client.ok("get", key()).await["value"]),
        (json!(true), &json!(""))
    );
    let update = json!({"key": "k", "value": "6", "if_exists": true});
    client.ok("put", update.clone()).await;
    assert_eq!([client.ok("delete", key()).await, client.ok("delete", key()).await], [true, false]);
    client.fails("put", update, "version_mismatch").await;
    client.fails("put", json!({"key": "k", "value": "x".repeat((4 << 20) + 1)}), "too_large").await;
}

async fn many_keys_are_written_read_scanned_and_deleted(with: OneClient) {
    let client = Scoped::connect(&with).await;
    // One partition gets more keys than fit into a request.
    let key = |number: u32| format!("many:\u{ff}{}{number:03}", if number < 300 { "{tag}" } else { "" });
    let mut pairs: Vec<_> = (0..400).map(|number| (key(number), format!("\u{0}\u{fe}{number}"))).collect();
    let written = client.ok("put_many", json!({"pairs": pairs})).await;
    let keys: Vec<_> = pairs.iter().map(|pair| pair.0.as_str()).chain(["many:missing"]).collect();
    let read = client.ok("get_many", json!({"keys": keys})).await;
    for (at, (_, value)) in pairs.iter().enumerate() {
        assert_eq!(read[at], json!({"ok": {"value": value, "version": written[at]["ok"]}}));
    }
    assert_eq!(read[pairs.len()], json!({"ok": null}));
    let scanned = client.ok("scan", json!({"prefix": "many:\u{ff}", "page_entries": 70})).await;
    let mut scanned: Vec<(String, String)> = serde_json::from_value(scanned).unwrap();
    scanned.sort();
    pairs.sort();
    assert_eq!(scanned, pairs);
    assert_eq!(client.ok("delete_prefix", json!({"prefix": "many:"})).await, 400);
    assert_eq!(client.ok("scan", json!({"prefix": "many:"})).await, json!([]));
}

async fn a_watch_reports_puts_deletes_and_expiries(with: OneClient) {
    let client = Scoped::connect(&with).await;
    client.ok("watch", json!({"prefix": "seen:"})).await;
    client.ok("put", json!({"key": "unseen", "value": "1"})).await;
    client.ok("put", json!({"key": "seen:\u{ff}", "value": "\u{fe}"})).await;
    client.ok("delete", json!({"key": "seen:\u{ff}"})).await;
    client.ok("put", json!({"key": "seen:\u{ff}", "value": "", "ttl_ms": 100})).await;
    for (kind, value) in [("put", Some("\u{fe}")), ("deleted", None), ("put", Some("")), ("expired", None)] {
        let event = client.ok("watch_next", json!({})).await;
        assert_eq!(
            [&event["kind"], &event["key"], &event["value"]],
            [&json!(kind), &json!("seen:\u{ff}"), &json!(value)]
        );
    }
}

async fn jobs_are_leased_retried_and_acknowledged(with: OneClient) {
    let client = Scoped::connect(&with).await;
    let (queue, visibility_ms) = ("jobs", 600_000);
    // Bytes that are JSON must come back unchanged, too.
    let json_text = r#"{ "big": 12345678901234567890123, "b": 1.0 }"#;
    let first =
        json!({"queue": queue, "payload": json_text, "idempotency_key": "once", "headers": {"to": "ann"}});
    let id = client.ok("enqueue", first.clone()).await;
    assert_eq!(client.ok("enqueue", first).await, id);
    let urgent =
        client.ok("enqueue", json!({"queue": queue, "payload": "\u{ff}", "priority": 9, "group": "g"})).await;
    client.ok("enqueue", json!({"queue": queue, "payload": "behind", "group": "g"})).await;
    client.ok("enqueue", json!({"queue": queue, "payload": "later", "delay_ms": 600_000})).await;
    let jobs =
        client.ok("lease", json!({"queue": queue, "jobs_max": 10, "visibility_ms": visibility_ms})).await;
    let expect = json!([
        {"id": urgent, "payload": "\u{ff}", "headers": {}, "tries": jobs[0]["tries"]},
        {"id": id, "payload": json_text, "headers": {"to": "ann"}, "tries": jobs[0]["tries"]},
    ]);
    assert_eq!(jobs, expect);
    client.ok("extend", json!({"queue": queue, "job": id, "visibility_ms": visibility_ms})).await;
    client.ok("nack", json!({"queue": queue, "job": id, "delay_ms": 600_000})).await;
    client.fails("ack", json!({"queue": queue, "job": id}), "lease_lost").await;
    client.ok("ack", json!({"queue": queue, "job": urgent})).await;
    let stats = client.ok("stats", json!({"queue": queue})).await;
    assert_eq!(["ready", "inflight", "delayed", "dlq"].map(|name| stats[name].clone()), [1, 0, 2, 0]);
    client.fails("stats", json!({"queue": "missing"}), "not_found").await;
}

async fn a_worker_processes_and_retries_jobs(with: OneClient) {
    let (client, queue) = (Scoped::connect(&with).await, "work");
    // The queue doesn't exist yet.
    client.ok("worker_start", json!({"queue": queue, "concurrency": 2, "visibility_ms": 600_000})).await;
    for payload in ["a", "b", "c"] {
        client.ok("enqueue", json!({"queue": queue, "payload": payload})).await;
    }
    let next = async || client.ok("worker_next", json!({})).await;
    let (failing, second) = (next().await, next().await);
    let stats = client.ok("stats", json!({"queue": queue})).await;
    assert_eq!([&stats["ready"], &stats["inflight"]], [1, 2]);
    client.ok("worker_finish", json!({"job": failing["id"], "error": "no luck"})).await;
    client.ok("worker_finish", json!({"job": second["id"]})).await;
    let rest = [next().await, next().await];
    let retried = rest.iter().find(|job| job["id"] == failing["id"]).expect("the failed job comes back");
    assert_eq!(retried["tries"], failing["tries"].as_u64().unwrap() + 1);
    let finish = join_all(rest.iter().map(|job| client.ok("worker_finish", json!({"job": job["id"]}))));
    tokio::join!(biased; client.ok("worker_stop", json!({})), finish);
    let stats = client.ok("stats", json!({"queue": queue})).await;
    assert_eq!(["ready", "inflight", "delayed", "dlq"].map(|name| stats[name].clone()), [0; 4]);
}

async fn graph_elements_are_created_and_found(with: OneClient) {
    let client = Scoped::connect(&with).await;
    let properties = json!({"age": 30, "name": "Ann"});
    let operations = json!([
        {"create_node": {"id": "{a}/ann", "properties": properties}},
        {"create_node": {"id": "{a}ben"}},
        {"create_edge": {"id": "{a}knows", "label": "KNOWS", "from": "{a}/ann", "to": "{a}ben"}},
    ]);
    assert_eq!(client.ok("graph_execute", json!({"operations": operations})).await, 3);
    client.fails("graph_execute", json!({"operations": operations}), "already_exists").await;
    assert_eq!(client.ok("graph_node", json!({"element": "{a}/ann"})).await, properties);
    assert_eq!(client.ok("graph_node", json!({"element": "nobody"})).await, json!(null));
    let edge = client.ok("graph_edge", json!({"element": "{a}knows"})).await;
    assert_eq!(edge, json!({"label": "KNOWS", "from": "{a}/ann", "to": "{a}ben"}));
    let found = client.ok("graph_query", json!({"query": {"find": {"walk": {"start": ["{a}/ann"]}}}})).await;
    assert_eq!(found, json!(["{a}/ann", "{a}ben"]));
}

async fn the_topology_is_that_of_the_cluster((language, cluster): OneClient) {
    let client = cluster.connect(&language).await;
    assert_eq!(client.ok("nodes", json!({})).await, json!(NODES));
    for key in ["a", "b", "c", "{user:1}.name"] {
        let is_same = async || {
            let (expect, route) = (
                cluster.admin.route(key.as_bytes()).await.unwrap(),
                client.ok("route", json!({"key": key})).await,
            );
            assert_eq!(
                (&route["partition"], route["replicas"].as_array().unwrap().len()),
                (&json!(expect.partition), NODES.len())
            );
            route["leader"] == json!(expect.leader.map(|leader| leader.id))
        };
        until(is_same).await;
    }
    client.ok("connect", json!({"seeds": cluster.seeds, "partitions": PARTITIONS})).await;
    client.fails("connect", json!({"seeds": cluster.seeds, "partitions": 32}), "invalid_argument").await;
}

async fn tls_and_tokens_are_used((language, cluster): OneClient) {
    let Cluster { admin, seeds, .. } = &*cluster;
    let ca: CertificateAuthority =
        admin.json(Request::get("/v1/ca").body(Bytes::new()).unwrap()).await.unwrap();
    let token = async |role: &str| {
        let user = format!("{}-{role}", language.name);
        admin.set_user(&user, &[role]).await.unwrap();
        let new: NewToken = serde_json::from_value(json!({"user": user})).unwrap();
        admin.create_token(&new).await.unwrap().token
    };
    let (reader, writer, client) = (token("reader").await, token("writer").await, language.driver());
    let connect = |token: &str| json!({"seeds": seeds, "ca": ca.certificate, "token": token, "deadline_ms": DEADLINE_MS});
    let error = client.fails("connect", connect("ck_wrong"), "denied").await;
    assert!(!error.to_string().contains("ck_wrong"), "{error}");
    for mut untrusting in [json!({}), json!({"ca": include_str!("other_ca.pem")})] {
        (untrusting["seeds"], untrusting["token"]) = (json!(seeds), json!(reader));
        // On a slow machine, the first deadlines pass before the handshake fails.
        for deadline_ms in (1..).map(|attempt| 500 * attempt) {
            untrusting["deadline_ms"] = json!(deadline_ms);
            let refused = client.call("connect", untrusting.clone()).await;
            let error = refused.expect_err("the client has accepted a certificate of an unknown CA");
            if error["message"].as_str().unwrap().contains("certificate") {
                break;
            }
            assert!(deadline_ms < 5_000, "the error doesn't name the certificate: {error}");
        }
    }
    client.ok("connect", connect(&reader)).await;
    let put = json!({"key": "secure", "value": "1", "ns": language.name});
    client.fails("put", put.clone(), "denied").await;
    client.ok("set_token", json!({"token": writer})).await;
    client.ok("put", put).await;
    assert_eq!(client.ok("get", json!({"key": "secure", "ns": language.name})).await["value"], "1");
}

async fn all_clients_put_keys_into_the_same_partitions((languages, cluster): AllClients) {
    let key = |number: u64| {
        let bytes = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
        match number % 3 {
            0 => format!("user:{number}"),
            1 => format!("cart:{{{number}}}:items"),
            _ => latin1(&bytes),
        }
    };
    let keys: Vec<_> = (0..cluster.keys as u64).map(key).collect();
    let reference = clusterkit_client::Client::connect(&cluster.seeds, Default::default()).await.unwrap();
    let bytes = |key: &String| key.chars().map(|character| character as u8).collect::<Vec<_>>();
    let expect: Vec<_> = keys.iter().map(|key| reference.partition_of(&bytes(key)).unwrap().0).collect();
    for language in &languages {
        let client = cluster.connect(language).await;
        for (keys, expect) in keys.chunks(1_000).zip(expect.chunks(1_000)) {
            assert_eq!(
                client.ok("partitions", json!({"keys": keys})).await,
                json!(expect),
                "{}",
                language.name
            );
        }
    }
}

async fn a_value_of_one_client_is_read_by_all_others((languages, cluster): AllClients) {
    let every_byte = latin1(&(0..=255).collect::<Vec<_>>());
    let keys = [".", "..", "batch", "watch", "sessions", "a/../b", "%2F", "a+b c?d=e#f", &every_byte];
    let clients = join_all(languages.iter().map(|language| cluster.connect(language))).await;
    for (writer, language) in clients.iter().zip(&languages) {
        let value = format!("{}{every_byte}", language.name);
        for key in keys {
            let version = writer.ok("put", json!({"key": key, "value": value})).await;
            for (reader, other) in clients.iter().zip(&languages) {
                let read = reader.ok("get", json!({"key": key})).await;
                assert_eq!(read, json!({"value": value, "version": version}), "{} reads {key:?}", other.name);
            }
        }
    }
}

/// All clients count on keys of the partitions of one node, and watch them. Then that node is killed.
async fn killing_a_leader_loses_and_repeats_no_write((languages, cluster): AllClients) {
    const WRITES: u64 = 20;
    let mut keys = Vec::new();
    for key in (0..64).map(|number| format!("count:{number}")) {
        let leader = cluster.admin.route(key.as_bytes()).await.unwrap().leader;
        keys.extend(leader.filter(|leader| leader.id == NODES[0] && keys.len() < 3).map(|_| key));
    }
    assert_eq!(keys.len(), 3);
    let (warm, is_killed) = (watch::Sender::new(0), watch::Sender::new(false));
    let count = async |client: &Scoped, key: &String| {
        let (mut count, mut writes_left) = (0, WRITES);
        while writes_left > 0 {
            count += 1;
            assert_eq!(client.ok("incr", json!({"key": key, "by": 1})).await, count, "{}", client.1);
            warm.send_modify(|warm| *warm += usize::from(count == WRITES));
            writes_left -= u64::from(*is_killed.borrow());
        }
        (key.clone(), count)
    };
    let run = async |language: &Language| {
        let client = Scoped::connect(&(language.clone(), cluster.clone())).await;
        client.ok("watch", json!({"prefix": "count:"})).await;
        let counts = BTreeMap::from_iter(join_all(keys.iter().map(|key| count(&client, key))).await);
        let mut seen = BTreeMap::new();
        while seen != counts {
            let event = client.ok("watch_next", json!({})).await;
            let count = seen.entry(event["key"].as_str().unwrap_or_default().to_owned()).or_default();
            *count += 1;
            assert_eq!(event["value"], count.to_string(), "{} saw {event}", language.name);
        }
    };
    let kill = async {
        warm.subscribe().wait_for(|warm| *warm == keys.len() * languages.len()).await.unwrap();
        let mut process = cluster.processes.lock().unwrap().remove(NODES[0]).unwrap();
        process.kill().await.unwrap();
        is_killed.send_replace(true);
    };
    tokio::join!(join_all(languages.iter().map(run)), kill);
}
