//! A replicated cache whose entries expire. A write is acknowledged as soon as the leader has it, and is
//! replicated afterwards.
//!
//! ```console
//! $ cargo run --release --example cache
//! ```
//!
//! This starts three nodes with 16 partitions of two replicas each, fills the cache while a node is
//! drained, and checks the entries afterwards. With `-- --stay` the nodes keep running, so that you can
//! send requests yourself:
//!
//! ```console
//! $ NODE=http://127.0.0.1:40001
//! $ curl -L -X POST "$NODE/set?key=page:1&value=hello&ttl=60"
//! {"expires_at":1767225660000,"key":"page:1"}
//! $ curl -L "$NODE/get?key=page:1"
//! {"expires_at":1767225660000,"key":"page:1","value":"hello"}
//! $ curl -L -X DELETE "$NODE/delete?key=page:1"
//! ```
//!
//! | request | response |
//! | --- | --- |
//! | `POST /set?key=&value=&ttl=` | 200 once the leader has the entry; `ttl` in seconds, default 3,600 |
//! | `GET /get?key=` | 200 with the value, or 404 if the entry is missing or expired |
//! | `DELETE /delete?key=` | 200 once the leader has deleted the entry |
//!
//! If a leader is killed, the writes that it had not replicated are lost, which a cache can bear. Planned
//! changes lose nothing, since a handover waits for replication. Deletions leave tombstones, so no replica
//! brings back a deleted or expired entry. The leader sets the expiry time, and deletes expired entries on
//! all replicas.

use std::process::ExitCode;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use clusterkit::Lease;
use common::copies::CopyFrom;
use common::demo::{self, DemoError, check_guarantee};
use common::http::{HttpError, RetryingClient};
use common::leader::WriteError;
use common::process::Processes;
use common::serve::{ClusterConfig, Node};
use common::store::{Change, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

const SHAPE: ClusterConfig = ClusterConfig { partitions: 16, copies: 2, copy_from: CopyFrom::Leader };
/// Default time to live, in seconds.
const TTL_DEFAULT: u64 = 3_600;
/// Interval between two scans for expired entries.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of entries deleted in one scan of a partition.
const SWEEP_MAX: usize = 1_000;
/// Number of keys of each kind that the demonstration writes.
const PAGES: usize = 200;
/// Time to live of the session keys in the demonstration.
const SESSION_TTL: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> ExitCode {
    demo::main(SHAPE, routes, story).await
}

/// Checks that a planned change loses no entries, and that expired and deleted entries don't reappear.
async fn story(cluster: &mut Processes, client: &RetryingClient) -> Result<(), DemoError> {
    let node = cluster.nodes()[1].id.clone();
    for number in 0..PAGES {
        if number == PAGES / 4 {
            cluster.drain(&node).await?;
            println!("draining {node} after {number} writes");
        }
        set_one(client, &format!("page-{number}"), 3_600).await?;
        set_one(client, &format!("session-{number}"), SESSION_TTL.as_secs()).await?;
        set_one(client, &format!("draft-{number}"), 3_600).await?;
        client.ask(Method::DELETE, &format!("/delete?key=draft-{number}")).await?.success::<Value>()?;
    }
    cluster.ended(&node).await?;
    println!("{node} has moved its partitions to the other nodes, and stopped");
    sleep(SESSION_TTL).await;

    let kept = count(client, "page").await?;
    check_guarantee("all pages are still in the cache", PAGES - kept)?;
    check_guarantee("all sessions have expired", count(client, "session").await?)?;
    check_guarantee("no deleted draft reappeared", count(client, "draft").await?)
}

async fn set_one(client: &RetryingClient, key: &str, ttl: u64) -> Result<(), HttpError> {
    let path = format!("/set?key={key}&value=hello&ttl={ttl}");
    client.ask(Method::POST, &path).await?.success::<Value>().map(drop)
}

/// Returns the number of keys of this kind that have a value.
async fn count(client: &RetryingClient, kind: &str) -> Result<usize, HttpError> {
    let mut found = 0;
    for number in 0..PAGES {
        let reply = client.ask(Method::GET, &format!("/get?key={kind}-{number}")).await?;
        if reply.status != StatusCode::NOT_FOUND {
            reply.success::<Value>()?;
            found += 1;
        }
    }
    Ok(found)
}

fn routes(node: Node) -> Router {
    tokio::spawn(sweep(node.clone()));
    Router::new()
        .route("/set", post(set))
        .route("/get", get(read))
        .route("/delete", delete(remove))
        .with_state(node)
}

/// The stored form of an entry. Times are in milliseconds since 1970.
#[derive(Debug, Serialize, Deserialize)]
struct Cached {
    value: String,
    expires_at: u64,
}

impl Cached {
    fn new(node: &Node, value: String, ttl: u64) -> Self {
        Self { value, expires_at: now(node).saturating_add(ttl.saturating_mul(1_000)) }
    }

    /// Parses a stored entry; returns `None` if it has expired.
    fn living(node: &Node, text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|cached: &Self| cached.expires_at > now(node))
    }
}

/// Returns the time of the cluster. With its own clock, a leader whose clock is ahead would delete live entries.
fn now(node: &Node) -> u64 {
    node.ck.protocol().cluster_time().0
}

#[derive(Debug, Deserialize)]
struct Set {
    key: String,
    value: String,
    ttl: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Key {
    key: String,
}

async fn set(State(node): State<Node>, uri: Uri, Query(ask): Query<Set>) -> Response {
    node.serve_or_redirect(&ask.key, &uri, async |lease| {
        let cached = Cached::new(&node, ask.value.clone(), ask.ttl.unwrap_or(TTL_DEFAULT));
        let text = serde_json::to_string(&cached).expect("text and numbers are JSON");
        node.leader.write_behind(&lease, &ask.key, Change::Set(text)).await?;
        Ok(Json(json!({ "key": ask.key, "expires_at": cached.expires_at })).into_response())
    })
    .await
}

async fn read(State(node): State<Node>, uri: Uri, Query(ask): Query<Key>) -> Response {
    node.serve_or_redirect(&ask.key, &uri, async |lease| {
        let text = node.read(&lease, &ask.key)?.and_then(|entry| entry.value);
        Ok(match text.and_then(|text| Cached::living(&node, &text)) {
            Some(Cached { value, expires_at }) => {
                Json(json!({ "key": ask.key, "value": value, "expires_at": expires_at })).into_response()
            }
            None => StatusCode::NOT_FOUND.into_response(),
        })
    })
    .await
}

async fn remove(State(node): State<Node>, uri: Uri, Query(ask): Query<Key>) -> Response {
    node.serve_or_redirect(&ask.key, &uri, async |lease| {
        node.leader.write_behind(&lease, &ask.key, Change::Delete).await?;
        Ok(Json(json!({ "key": ask.key })).into_response())
    })
    .await
}

/// Returns the leases of all partitions that this node leads.
fn leases(node: &Node) -> Vec<Lease> {
    node.store.held().into_iter().filter_map(|partition| node.ck.lead(partition).ok()).collect()
}

/// Deletes up to `count` entries for which `wanted` returns true, on all replicas. An entry that was
/// written again meanwhile is kept.
async fn delete_where(
    node: &Node,
    lease: &Lease,
    count: usize,
    wanted: impl Fn(&str) -> bool,
) -> Result<usize, WriteError> {
    let mut deleted = 0;
    for found in node.store.find(lease.partition(), "", count, |_, text| wanted(text)) {
        match node.leader.write_behind(lease, &found.key, Change::DeleteIf(found.version)).await {
            Ok(_) => deleted += 1,
            Err(WriteError::Refused(StoreError::Changed)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(deleted)
}

/// Deletes expired entries periodically, without end. A failed deletion is repeated in the next scan, here
/// or on the next leader.
async fn sweep(node: Node) {
    loop {
        sleep(SWEEP_PAUSE).await;
        for lease in leases(&node) {
            drop(delete_where(&node, &lease, SWEEP_MAX, |text| Cached::living(&node, text).is_none()).await);
        }
    }
}
