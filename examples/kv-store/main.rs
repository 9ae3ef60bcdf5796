//! A replicated key-value store. The leader of a key's partition takes writes, and responds once every
//! in-sync replica has the write. Other nodes redirect requests to the leader.
//!
//! ```console
//! $ cargo run --release --example kv-store
//! ```
//!
//! This starts three nodes with 16 partitions of three replicas each, sets keys, kills a node halfway, and
//! reads all keys back. With `-- --stay` the nodes keep running, so that you can send requests yourself:
//!
//! ```console
//! $ NODE=http://127.0.0.1:40001
//! $ curl -L -X POST "$NODE/set?key=user:1&value=Ada"
//! {"key":"user:1","partition":10,"version":[1,11]}
//! $ curl -L "$NODE/get?key=user:1"
//! {"key":"user:1","value":"Ada"}
//! $ curl -L -X DELETE "$NODE/delete?key=user:1"
//! ```
//!
//! | request | response |
//! | --- | --- |
//! | `POST /set?key=&value=`, `DELETE /delete?key=` | 200 once every in-sync replica has the write |
//! | `GET /get?key=` | 200 with the value, or 404 if the key has no value |
//!
//! A node that isn't the leader responds with a 307 redirect, which `curl -L` follows. If the partition has
//! no leader, or the outcome of a write is unknown, the response is 503 with `Retry-After`. Retrying is
//! safe, since both writes are idempotent.

use std::process::ExitCode;

use axum::extract::{Query, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use common::copies::CopyFrom;
use common::demo::{self, DemoError, check_guarantee};
use common::http::{HttpError, RetryingClient};
use common::process::Processes;
use common::serve::{ClusterConfig, Node};
use common::store::Change;
use serde::Deserialize;
use serde_json::{Value, json};

const SHAPE: ClusterConfig = ClusterConfig { partitions: 16, copies: 3, copy_from: CopyFrom::Leader };
/// Number of keys set by the demonstration.
const KEYS: usize = 200;

#[tokio::main]
async fn main() -> ExitCode {
    demo::main(SHAPE, routes, story).await
}

/// Checks that all keys are still there after a node was killed during the writes.
async fn story(cluster: &mut Processes, client: &RetryingClient) -> Result<(), DemoError> {
    for number in 0..KEYS {
        if number == KEYS / 2 {
            println!("killed {} after {number} writes", cluster.kill(1).await?);
        }
        let path = format!("/set?key=user-{number}&value={number}");
        client.ask(Method::POST, &path).await?.success::<Value>()?;
    }
    println!("{KEYS} keys set");
    client.ask(Method::DELETE, "/delete?key=user-0").await?.success::<Value>()?;

    let mut missing = 0;
    for number in 1..KEYS {
        let found = value_of(client, number).await?;
        missing += usize::from(found != Some(number.to_string()));
    }
    check_guarantee("every key that was set has its value", missing)?;
    let risen = usize::from(value_of(client, 0).await?.is_some());
    check_guarantee("the deleted key has no value", risen)
}

async fn value_of(client: &RetryingClient, number: usize) -> Result<Option<String>, HttpError> {
    let reply = client.ask(Method::GET, &format!("/get?key=user-{number}")).await?;
    if reply.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    Ok(reply.success::<Value>()?["value"].as_str().map(ToOwned::to_owned))
}

fn routes(node: Node) -> Router {
    Router::new()
        .route("/set", post(set))
        .route("/get", get(read))
        .route("/delete", delete(remove))
        .with_state(node)
}

#[derive(Debug, Deserialize)]
struct Pair {
    key: String,
    value: String,
}

#[derive(Debug, Deserialize)]
struct Key {
    key: String,
}

async fn set(State(node): State<Node>, uri: Uri, Query(pair): Query<Pair>) -> Response {
    write(&node, &uri, &pair.key, &Change::Set(pair.value)).await
}

async fn remove(State(node): State<Node>, uri: Uri, Query(Key { key }): Query<Key>) -> Response {
    write(&node, &uri, &key, &Change::Delete).await
}

async fn write(node: &Node, uri: &Uri, key: &str, change: &Change) -> Response {
    node.serve_or_redirect(key, uri, async |lease| {
        let entry = node.leader.write(&lease, key, change.clone()).await?;
        Ok(Json(json!({ "key": key, "partition": lease.partition().0, "version": entry.version }))
            .into_response())
    })
    .await
}

async fn read(State(node): State<Node>, uri: Uri, Query(Key { key }): Query<Key>) -> Response {
    node.serve_or_redirect(&key, &uri, async |lease| {
        Ok(match node.read(&lease, &key)?.and_then(|entry| entry.value) {
            Some(value) => Json(json!({ "key": key, "value": value })).into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        })
    })
    .await
}
