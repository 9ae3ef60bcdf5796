//! One node of an example: ClusterKit, a store, and an HTTP port for both.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Json, Router};
use clusterkit::migration::{Migration, Rate};
use clusterkit::{ClusterKit, Lease, LeaseLost, Route, StartError};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::copies::{CopyFrom, ReplicaHooks};
use crate::http::{FORWARDED, Http, HttpError, HttpRequest};
use crate::leader::{ReplicatedWriter, WriteError};
use crate::limits::{REQUEST_TIMEOUT, RETRY_PAUSE, ROUTE_ATTEMPTS_MAX, ROUTE_TIMEOUT};
use crate::replica;
use crate::store::{Entry, Store};

/// Command-line options of a node.
#[derive(Debug, Clone, clap::Parser)]
pub struct NodeArgs {
    /// Node id, unique in the cluster.
    #[arg(long)]
    pub id: String,
    /// Address for clients.
    #[arg(long)]
    pub http: String,
    /// Address for other nodes.
    #[arg(long)]
    pub listen: String,
    /// Node addresses of other members, separated by commas.
    #[arg(long, value_delimiter = ',')]
    pub seeds: Vec<String>,
    /// Number of nodes that form a new cluster. Without this option the node joins an existing cluster.
    #[arg(long)]
    pub expect: Option<u32>,
    /// An empty data directory. The store is in memory, so a restarted node must not reuse its old
    /// identity.
    #[arg(long)]
    pub data_dir: PathBuf,
}

/// Configuration of the cluster for an example.
#[derive(Debug, Clone, Copy)]
pub struct ClusterConfig {
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub copies: u32,
    /// Replicas from which a new replica is copied.
    pub copy_from: CopyFrom,
}

/// A running node, as passed to the request handlers.
#[derive(Debug, Clone)]
pub struct Node {
    /// ClusterKit handle.
    pub ck: ClusterKit,
    /// Store with the replicas of this node.
    pub store: Arc<Store>,
    /// Writer for the partitions that this node leads.
    pub leader: ReplicatedWriter,
    /// Client for requests to other nodes.
    pub http: Http,
}

impl Node {
    /// Runs `local` if this node leads the partition of `key`. Waits up to [`ROUTE_TIMEOUT`] while the node starts, or
    /// leadership moves to another node.
    ///
    /// The request is routed again if `local` fails with [`RequestError::LeaseLost`] or [`WriteError::NotBegun`], as
    /// it does when a handover has just begun. So `local` must not return these errors once it has changed something.
    ///
    /// # Errors
    ///
    /// A [`RequestError`], which names the leader if that is another node.
    pub async fn try_local<T, F>(&self, key: &str, local: impl Fn(Lease) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let started = Instant::now();
        let mut failure = RequestError::NoLeader;
        for _ in 0..ROUTE_ATTEMPTS_MAX {
            let patience = ROUTE_TIMEOUT.saturating_sub(started.elapsed());
            match self.ck.route_settled(key.as_bytes(), patience).await {
                Route::Local(lease) => match local(lease).await {
                    Err(
                        error @ (RequestError::LeaseLost(_) | RequestError::Write(WriteError::NotBegun(_))),
                    ) => failure = error,
                    outcome => return outcome,
                },
                Route::Remote { leader, .. } => return Err(RequestError::NotLeader { leader }),
                _ => break,
            }
        }
        Err(failure)
    }

    /// Responds with the result of [`try_local`](Self::try_local), or redirects the client to the leader.
    pub async fn serve_or_redirect<F>(&self, key: &str, uri: &Uri, local: impl Fn(Lease) -> F) -> Response
    where
        F: Future<Output = Result<Response, RequestError>>,
    {
        match self.try_local(key, local).await {
            Err(RequestError::NotLeader { leader }) => {
                let path = uri.path_and_query().map_or("/", |path| path.as_str());
                Redirect::temporary(&format!("http://{}{path}", leader.public_addr)).into_response()
            }
            outcome => outcome.into_response(),
        }
    }

    /// Responds with the result of [`try_local`](Self::try_local), or forwards the request to the leader. `request_to`
    /// builds the request for the leader's address.
    ///
    /// Nodes briefly disagree about the leader, so a forwarded request could go in circles. Instead, a node that isn't
    /// the leader refuses it with 421, and the node that the client called routes it again.
    pub async fn serve_or_forward<F>(
        &self,
        key: &str,
        headers: &HeaderMap,
        request_to: impl Fn(&str) -> Result<HttpRequest, HttpError>,
        local: impl Fn(Lease) -> F,
    ) -> Response
    where
        F: Future<Output = Result<Response, RequestError>>,
    {
        for _ in 0..ROUTE_ATTEMPTS_MAX {
            let leader = match self.try_local(key, &local).await {
                Err(RequestError::NotLeader { leader }) => leader,
                outcome => return outcome.into_response(),
            };
            if headers.contains_key(FORWARDED) {
                return StatusCode::MISDIRECTED_REQUEST.into_response();
            }
            let forwarded = async {
                let request = request_to(&leader.public_addr)?.forwarded_by(self.ck.node_id().as_str());
                self.http.send(&request, REQUEST_TIMEOUT).await
            };
            match forwarded.await {
                Ok(reply) if reply.status == StatusCode::MISDIRECTED_REQUEST => sleep(RETRY_PAUSE).await,
                Ok(mut reply) => {
                    // This header applies only to the connection between the nodes.
                    reply.headers.remove(header::CONNECTION);
                    return (reply.status, reply.headers, reply.body).into_response();
                }
                Err(error) => return service_unavailable(&error.to_string()),
            }
        }
        service_unavailable("the nodes disagree about the leader; try again")
    }

    /// Returns the entry of `key` in the partition of `lease`. The entry may be a tombstone.
    ///
    /// # Errors
    ///
    /// The lease is no longer valid, so the entry may be stale.
    pub fn read(&self, lease: &Lease, key: &str) -> Result<Option<Entry>, LeaseLost> {
        let entry = self.store.peek(lease.partition(), key);
        // The lease is checked after the read: if it is still valid, no other node has written meanwhile.
        lease.check()?;
        Ok(entry)
    }
}

/// This node could not serve a request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// Nothing changed: the lease became invalid during a read. Route the request again.
    #[error(transparent)]
    LeaseLost(#[from] LeaseLost),
    /// Nothing changed. Retry shortly.
    #[error("the partition has no leader; try again")]
    NoLeader,
    /// Nothing changed. Send the request to `leader`.
    #[error("this node does not lead the partition; retry at {}", leader.public_addr)]
    NotLeader {
        /// The node that leads the partition.
        leader: Arc<clusterkit::Node>,
    },
    /// The write failed. The cause says whether it may still take effect.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        service_unavailable(&self.to_string())
    }
}

/// Returns 503 with `Retry-After: 1`, for a partition without a leader or a write with an unknown outcome.
fn service_unavailable(reason: &str) -> Response {
    let body = Json(serde_json::json!({ "error": reason }));
    (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], body).into_response()
}

/// Runs a node with the routes of an example until its parent process ends, the node is drained, or it
/// fails.
///
/// # Errors
///
/// Returns a [`NodeError`] if the node could not start, or failed later.
pub async fn run(
    args: NodeArgs,
    shape: ClusterConfig,
    routes: impl FnOnce(Node) -> Router,
) -> Result<(), NodeError> {
    let parent_gone = parent_gone().map_err(NodeError::ParentPipe)?;
    let listener = TcpListener::bind(&args.http)
        .await
        .map_err(|source| NodeError::Listen { addr: args.http.clone(), source })?;
    let store = Arc::new(Store::default());
    let migration = Migration::new(Arc::clone(&store), Rate::default());
    let copies = ReplicaHooks::new(Arc::clone(&store), migration.clone(), shape.copy_from);
    let node = launch(args, shape, store, copies).await?;
    let app = routes(node.clone())
        .merge(replica::routes(Arc::clone(&node.store)))
        .merge(migration.routes(&node.ck))
        .merge(clusterkit::http::router(&node.ck));
    let stop = CancellationToken::new();
    let port = clusterkit::http::serve(&node.ck, listener, app, stop.clone());
    let life = async {
        let ended = tokio::select! {
            ended = live(&node.ck) => ended,
            () = parent_gone.cancelled() => Ok(()),
        };
        stop.cancel();
        ended
    };
    let (ended, ()) = tokio::join!(life, port);
    node.ck.stop().await;
    ended
}

async fn launch(
    args: NodeArgs,
    shape: ClusterConfig,
    store: Arc<Store>,
    copies: ReplicaHooks,
) -> Result<Node, NodeError> {
    let http = Http::new();
    let mut builder = ClusterKit::builder(&args.id, &args.http)
        .listen(&args.listen)
        .seeds(args.seeds)
        .data_dir(args.data_dir)
        .partitions(shape.partitions)
        .replication_factor(shape.copies)
        .handler(Arc::new(copies));
    if let Some(expect) = args.expect {
        builder = builder.expect(expect);
    }
    let ck = builder.launch().await.map_err(NodeError::Start)?;
    let leader = ReplicatedWriter::new(Arc::clone(&store), http.clone());
    Ok(Node { ck, store, leader, http })
}

/// Waits until the node fails or has been drained.
async fn live(ck: &ClusterKit) -> Result<(), NodeError> {
    ck.ready().await.map_err(NodeError::Start)?;
    ck.stopped().await.map_err(NodeError::Broke)
}

/// Returns a token that is cancelled when standard input ends. The parent holds the other end of the pipe,
/// which is closed when the parent dies.
///
/// # Errors
///
/// The thread that reads standard input could not be started.
pub fn parent_gone() -> io::Result<CancellationToken> {
    let gone = CancellationToken::new();
    let fired = gone.clone();
    thread::Builder::new().name("parent-pipe".to_owned()).spawn(move || {
        let mut ignored = [0; 64];
        while matches!(io::stdin().read(&mut ignored), Ok(count) if count > 0) {}
        fired.cancel();
    })?;
    Ok(gone)
}

/// The node failed, or could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node failed after it had started.
    #[error("the node failed")]
    Broke(#[source] StartError),
    /// The client address could not be bound.
    #[error("cannot listen on {addr}")]
    Listen {
        /// The client address.
        addr: String,
        /// The cause.
        source: io::Error,
    },
    /// The thread that watches standard input could not be started.
    #[error("cannot start the thread that watches standard input")]
    ParentPipe(#[source] io::Error),
    /// The node could not start or join its cluster.
    #[error("the node could not start")]
    Start(#[source] StartError),
}
