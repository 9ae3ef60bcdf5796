//! One node: the request handlers of each mode.
//!
//! | route | `sync` | `async` | `server-side` |
//! | --- | --- | --- | --- |
//! | `POST /kv/set` `{"key", "value"}` | - | on the leader | on any node |
//! | `GET /kv/get?key=` | - | on any replica | on any node; the leader responds |
//! | `POST /replica/...` | from clients | from leaders | from leaders |

use std::fmt;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use clusterkit::http::JsonBody;
use clusterkit_api::text::escaped;
use common::copies::CopyFrom;
use common::http::HttpRequest;
use common::serve::{self, ClusterConfig, Node, NodeArgs, NodeError};
use common::store::{Change, Entry, ValueVersion};
use serde::{Deserialize, Serialize};

/// Replication strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    /// The client writes all replicas. A write succeeds if a majority accepts it.
    Sync,
    /// The leader acknowledges a write first, and replicates it afterwards.
    Async,
    /// Any node takes the request. The leader acknowledges a write once every in-sync replica has it.
    ServerSide,
}

impl Mode {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Async => "async",
            Self::ServerSide => "server-side",
        }
    }

    fn shape(self) -> ClusterConfig {
        let copy_from = if self == Self::Sync { CopyFrom::Majority } else { CopyFrom::Leader };
        ClusterConfig { partitions: 64, copies: 3, copy_from }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Runs one node.
pub(crate) async fn run(mode: Mode, args: NodeArgs) -> Result<(), NodeError> {
    serve::run(args, mode.shape(), |node| routes(App { node, mode })).await
}

#[derive(Clone)]
struct App {
    node: Node,
    mode: Mode,
}

fn routes(app: App) -> Router {
    let router = match app.mode {
        Mode::Sync => Router::new(),
        Mode::Async => Router::new().route("/kv/set", post(set)).route("/kv/get", get(get_here)),
        Mode::ServerSide => Router::new().route("/kv/set", post(set)).route("/kv/get", get(get_from_leader)),
    };
    router.with_state(app)
}

/// Request body of `POST /kv/set`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SetBody {
    pub(crate) key: String,
    pub(crate) value: String,
}

/// Response body of `POST /kv/set`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SetResponse {
    pub(crate) version: ValueVersion,
}

#[derive(Debug, Deserialize)]
struct KeyQuery {
    key: String,
}

async fn set(State(app): State<App>, headers: HeaderMap, JsonBody(body): JsonBody<SetBody>) -> Response {
    let App { node, mode } = &app;
    let write = async |lease| {
        let change = Change::Set(body.value.clone());
        let entry = match mode {
            Mode::Async => node.leader.write_behind(&lease, &body.key, change).await?,
            Mode::Sync | Mode::ServerSide => node.leader.write(&lease, &body.key, change).await?,
        };
        Ok(Json(SetResponse { version: entry.version }).into_response())
    };
    if *mode == Mode::Async {
        // The client chooses the node, and reloads its topology after a refusal.
        return node.try_local(&body.key, write).await.into_response();
    }
    node.serve_or_forward(&body.key, &headers, |addr| HttpRequest::post(addr, "/kv/set", &body), write).await
}

/// Reads this node's replica, which may be stale.
async fn get_here(State(app): State<App>, Query(query): Query<KeyQuery>) -> Response {
    let partition = app.node.ck.partition(query.key.as_bytes());
    found(partition.and_then(|partition| app.node.store.peek(partition, &query.key)))
}

/// Reads the leader's replica, and forwards the request if this node isn't the leader.
async fn get_from_leader(
    State(app): State<App>,
    headers: HeaderMap,
    Query(query): Query<KeyQuery>,
) -> Response {
    let request_to = |addr: &str| Ok(HttpRequest::get(addr, &format!("/kv/get?key={}", escaped(&query.key))));
    let read = async |lease| Ok(found(app.node.read(&lease, &query.key)?));
    app.node.serve_or_forward(&query.key, &headers, request_to, read).await
}

fn found(entry: Option<Entry>) -> Response {
    match entry {
        Some(entry) if entry.value.is_some() => Json(entry).into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}
