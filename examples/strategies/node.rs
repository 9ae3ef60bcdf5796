//! One node: the request handlers of each mode.
//!
//! | route | `sync` | `async` | `server-side` |
//! | --- | --- | --- | --- |
//! | `POST /kv/set` `{"key", "value"}` | - | on the leader | on any node |
//! | `GET /kv/get?key=` | - | on any replica | on any node; the leader responds |
//! | `POST /replica/...` | from clients | from leaders | from leaders |

use std::fmt;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderMap};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use clusterkit::Lease;
use clusterkit::http::JsonBody;
use clusterkit_api::text::escaped;
use common::copies::CopyFrom;
use common::http::{FORWARDED, HttpRequest};
use common::leader::WriteError;
use common::limits::REQUEST_TIMEOUT;
use common::serve::{self, ClusterConfig, Node, NodeArgs, NodeError, RequestError, service_unavailable};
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
    match app.node.try_local(&body.key, async |lease| Ok(app.write(&lease, &body).await?)).await {
        Ok(entry) => Json(SetResponse { version: entry.version }).into_response(),
        Err(RequestError::NotLeader { leader }) => {
            match HttpRequest::post(&leader.public_addr, "/kv/set", &body) {
                Ok(ask) => app.forward(ask, &headers).await,
                Err(error) => service_unavailable(&error.to_string()),
            }
        }
        Err(error) => service_unavailable(&error.to_string()),
    }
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
    match app.node.try_local(&query.key, async |lease| Ok(app.node.read(&lease, &query.key)?)).await {
        Ok(entry) => found(entry),
        Err(RequestError::NotLeader { leader }) => {
            let path = format!("/kv/get?key={}", escaped(&query.key));
            app.forward(HttpRequest::get(&leader.public_addr, &path), &headers).await
        }
        Err(error) => service_unavailable(&error.to_string()),
    }
}

fn found(entry: Option<Entry>) -> Response {
    match entry {
        Some(entry) if entry.value.is_some() => Json(entry).into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

impl App {
    async fn write(&self, lease: &Lease, body: &SetBody) -> Result<Entry, WriteError> {
        let change = Change::Set(body.value.clone());
        match self.mode {
            Mode::Async => self.node.leader.write_behind(lease, &body.key, change).await,
            Mode::Sync | Mode::ServerSide => self.node.leader.write(lease, &body.key, change).await,
        }
    }

    /// Forwards a request to the leader. A request is forwarded only once: if it arrives at a node that
    /// isn't the leader either, the response is 503 and the client retries.
    async fn forward(&self, ask: HttpRequest, headers: &HeaderMap) -> Response {
        if self.mode == Mode::Async || headers.contains_key(FORWARDED) {
            return service_unavailable("this node does not lead the partition");
        }
        let ask = ask.forwarded_by(self.node.ck.node_id().as_str());
        match self.node.http.send(&ask, REQUEST_TIMEOUT).await {
            Ok(reply) if reply.status == StatusCode::SERVICE_UNAVAILABLE => {
                service_unavailable("the leader is busy")
            }
            Ok(reply) => (reply.status, [(CONTENT_TYPE, "application/json")], reply.body).into_response(),
            Err(error) => service_unavailable(&error.to_string()),
        }
    }
}
