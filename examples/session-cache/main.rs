//! A session cache with its own storage in memory, and an HTTP API on every node.
//!
//! `cargo run --release --example session-cache` starts three nodes, and puts load on them while a node joins,
//! another one is drained and a third one is killed. Each request must succeed, if necessary
//! after retries, and no session may be lost.
//! [`common::sessions`] describes the routes, and has this test. With a command as its arguments, the example tests
//! the nodes of that command instead, such as those of `session_cache.py`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use clap::Parser as _;
use clusterkit::hooks::{CatchUp, HookResult, PartitionHandler, Release};
use clusterkit::messages::{Lane, Message, MessageHandler};
use clusterkit::{BoxError, ClusterKit, Epoch, Lease, LeaseLost, Node, PartitionId, Route};
use common::process::Program;
use common::serve::{NodeArgs, parent_gone};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of times that one request is routed.
const ATTEMPTS_MAX: usize = 3;

type Result<T, E = BoxError> = std::result::Result<T, E>;
type Sessions = BTreeMap<String, Session>;

/// The sessions of the partitions that this node holds.
#[derive(Default)]
struct Cache {
    partitions: Mutex<BTreeMap<PartitionId, Sessions>>,
    write_count: AtomicU64,
}

/// Of two values of a session, the one with the greater version is newer. A deleted session has no data.
#[derive(Clone, Serialize, Deserialize)]
struct Session {
    version: (Epoch, u64),
    data: Option<String>,
}

/// A request to another node.
#[derive(Serialize, Deserialize)]
enum Request {
    Copy(PartitionId),
    Write(PartitionId, Sessions),
}

impl Cache {
    fn with<T>(&self, partition: PartitionId, act: impl FnOnce(&mut Sessions) -> T) -> T {
        act(self.partitions.lock().expect("no panic").entry(partition).or_default())
    }

    fn merge(&self, partition: PartitionId, newer: Sessions) {
        self.with(partition, |sessions| {
            for (id, session) in newer {
                if sessions.get(&id).is_none_or(|known| known.version < session.version) {
                    sessions.insert(id, session);
                }
            }
        });
    }

    fn read(&self, lease: &Lease, id: &str) -> Result<Option<String>> {
        let data = self.with(lease.partition(), |sessions| sessions.get(id)?.data.clone());
        lease.check()?;
        Ok(data)
    }

    async fn write(&self, ck: &ClusterKit, lease: &Lease, id: String, data: Option<String>) -> Result<()> {
        let (permit, partition) = (lease.begin()?, lease.partition());
        let version = (permit.epoch(), self.write_count.fetch_add(1, Ordering::Relaxed));
        let write = Sessions::from([(id, Session { version, data })]);
        self.merge(partition, write.clone());
        let request = Bytes::from(serde_json::to_vec(&Request::Write(partition, write))?);
        let send = async |node: Arc<Node>| ck.request(&node.id, Lane::Data, request.clone(), TIMEOUT).await;
        Ok(permit.replicate(TIMEOUT, send).await?)
    }
}

impl PartitionHandler for Cache {
    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        self.with(stage.partition, Sessions::clear);
        let request = serde_json::to_vec(&Request::Copy(stage.partition))?;
        let copy = stage.context.ck().request(&stage.leader.id, Lane::Bulk, request.into(), TIMEOUT).await?;
        self.merge(stage.partition, serde_json::from_slice(&copy)?);
        Ok(())
    }

    async fn release(&self, stage: Release) -> HookResult {
        self.with(stage.partition, Sessions::clear);
        Ok(())
    }
}

impl MessageHandler for Cache {
    async fn handle_request(&self, request: Message) -> Result<Bytes> {
        match serde_json::from_slice(&request.body)? {
            Request::Copy(partition) => Ok(self.with(partition, |held| serde_json::to_vec(held))?.into()),
            Request::Write(partition, write) => {
                self.merge(partition, write);
                Ok(Bytes::new())
            }
        }
    }
}

type App = State<(ClusterKit, Arc<Cache>)>;

/// Serves a request if this node leads the session's partition, and otherwise redirects the client to the leader.
async fn handle(State((ck, cache)): App, method: Method, Path(id): Path<String>, uri: Uri) -> Response {
    for _ in 0..ATTEMPTS_MAX {
        let lease = match ck.route_settled(id.as_bytes(), TIMEOUT).await {
            Route::Local(lease) => lease,
            Route::Remote { leader, .. } => {
                return Redirect::temporary(&format!("http://{}{uri}", leader.public_addr)).into_response();
            }
            _ => break,
        };
        let outcome = if method.is_safe() {
            let not_found = (StatusCode::NOT_FOUND, "no such session");
            cache.read(&lease, &id).map(|data| data.ok_or(not_found).into_response())
        } else {
            let data = (method == Method::PUT).then(|| uri.query().unwrap_or_default().to_owned());
            cache.write(&ck, &lease, id.clone(), data).await.map(IntoResponse::into_response)
        };
        match outcome {
            Ok(response) => return response,
            // The lease is no longer valid, for example because a handover has begun. Nothing was written.
            Err(error) if error.is::<LeaseLost>() => {}
            Err(error) => return (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
        }
    }
    (StatusCode::SERVICE_UNAVAILABLE, "this node knows no leader of the session; retry shortly")
        .into_response()
}

/// Runs a node until it has left the cluster, or the test has ended.
async fn run_node(args: NodeArgs) -> Result<()> {
    let (port, cache) = (TcpListener::bind(&args.http).await?, Arc::new(Cache::default()));
    let mut builder = ClusterKit::builder(&args.id, &args.http).listen(&args.listen).seeds(args.seeds);
    if let Some(nodes) = args.expect {
        builder = builder.expect(nodes);
    }
    let builder = builder.data_dir(args.data_dir).in_memory();
    let ck = builder.handler(Arc::clone(&cache)).messages(Arc::clone(&cache)).launch().await?;
    let app = Router::new().route("/sessions/{id}", get(handle).put(handle).delete(handle));
    let app = app.with_state((ck.clone(), cache)).merge(clusterkit::http::router(&ck));
    tokio::select! {
        () = clusterkit::http::serve(&ck, port, app, parent_gone()?) => Ok(()),
        stopped = ck.stopped() => Ok(stopped?),
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let program = match args.next() {
        None => Program::this(["node"])?,
        Some(first) if first == "node" => {
            return run_node(NodeArgs::parse_from(std::env::args().skip(1))).await;
        }
        Some(path) => Program { path: path.into(), args: args.collect() },
    };
    common::sessions::check(program).await
}
