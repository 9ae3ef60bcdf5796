//! HTTP client for requests to the public ports of other nodes, for programs that embed a node.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::http::uri::Scheme;
use axum::http::{Request, Response, Uri, header};
use bytes::Bytes;
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::Topology;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::connector::Connector;
use super::limits::{
    CLIENT_IDLE_TIMEOUT, CLIENT_REQUEST_TIMEOUT, CLIENT_REQUESTS_PER_NODE_MAX, CLIENT_RESPONSE_BYTES_MAX,
};
use crate::error::{BoxError, reason_of};

/// HTTP client that addresses other nodes by their ids.
///
/// The address of a node is looked up in this node's topology for each request. Connections are kept open
/// and shared by all clones. At most [`CLIENT_REQUESTS_PER_NODE_MAX`] requests run against one node at the
/// same time; further requests wait, and their waiting time counts towards their timeout. Redirects aren't
/// followed.
#[derive(Clone)]
pub struct HttpClient {
    connections: Client<Connector, Full<Bytes>>,
    topology: watch::Receiver<Arc<Topology>>,
    permits: Arc<Mutex<BTreeMap<NodeId, Arc<Semaphore>>>>,
    timeout: Duration,
}

/// Reason why a request to another node got no response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// Nothing was sent: there is no such node, the request is invalid, or no connection could be opened.
    #[error("the request to node {node} was not sent: {reason}; once this is fixed, it is safe to retry")]
    NotSent {
        /// Requested node.
        node: NodeId,
        /// Why nothing was sent.
        reason: BoxError,
    },
    /// The timeout expired, the connection was lost, or the response is larger than
    /// [`CLIENT_RESPONSE_BYTES_MAX`]. The node may have carried out the request. The message includes the cause.
    #[error(
        "no complete response from node {node} ({}); the node may have carried out the request, so repeat it \
         only if it is idempotent",
        reason_of(&**source)
    )]
    NoResponse {
        /// Requested node.
        node: NodeId,
        /// Why there is no response.
        source: BoxError,
    },
}

impl RequestError {
    /// Returns true if the node may have carried out the request. If false, nothing was sent and the
    /// request can safely be repeated.
    #[must_use]
    pub fn was_sent(&self) -> bool {
        matches!(self, Self::NoResponse { .. })
    }
}

impl HttpClient {
    pub(crate) fn new(connector: Connector, topology: watch::Receiver<Arc<Topology>>) -> Self {
        let connections = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(CLIENT_IDLE_TIMEOUT)
            .pool_max_idle_per_host(CLIENT_REQUESTS_PER_NODE_MAX)
            .build(connector);
        Self { connections, topology, permits: Arc::default(), timeout: CLIENT_REQUEST_TIMEOUT }
    }

    /// Sets the timeout of each request, including the time that it waits for other requests to the same
    /// node. Default: [`CLIENT_REQUEST_TIMEOUT`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends a `GET` request to `node`.
    ///
    /// # Errors
    ///
    /// Returns a [`RequestError`] if there is no complete response. A response with an error status is
    /// `Ok`.
    pub async fn get(&self, node: &NodeId, path: &str) -> Result<Response<Bytes>, RequestError> {
        self.send(node, Request::get(path).body(Bytes::new()).map_err(|error| not_sent(node, error))?).await
    }

    /// Sends a JSON document to `node` with `POST`.
    ///
    /// # Errors
    ///
    /// The same as [`get`](Self::get). If [`RequestError::was_sent`] returns true, the node may have
    /// processed the document.
    pub async fn post_json(
        &self,
        node: &NodeId,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Response<Bytes>, RequestError> {
        let request = Request::post(path).header(header::CONTENT_TYPE, "application/json");
        self.send(node, request.body(body.into()).map_err(|error| not_sent(node, error))?).await
    }

    /// Sends any request to `node`. The URI of the request must be a path, optionally with a query.
    ///
    /// # Errors
    ///
    /// The same as [`post_json`](Self::post_json).
    pub async fn send(
        &self,
        node: &NodeId,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, RequestError> {
        const ADVICE: &str = "check the node and the network";
        let no_response = |source| RequestError::NoResponse { node: node.clone(), source };
        let request = self.address(node, request).map_err(|error| not_sent(node, error))?;
        let addr = request.uri().authority().expect("`address` sets the authority").clone();
        let permits = self.permits(node);
        let exchange = async {
            let _permit = permits.acquire().await.expect("the semaphore is never closed");
            let response =
                self.connections.request(request).await.map_err(|error| match error.is_connect() {
                    true => {
                        not_sent(node, format!("cannot connect to {addr}: {}; {ADVICE}", reason_of(&error)))
                    }
                    false => no_response(error.into()),
                })?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, CLIENT_RESPONSE_BYTES_MAX).collect().await.map_err(|error| {
                let limit = CLIENT_RESPONSE_BYTES_MAX;
                let too_large = format!("the response is larger than {limit} bytes; request less data");
                no_response(if error.is::<LengthLimitError>() { too_large.into() } else { error })
            })?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        tokio::time::timeout(self.timeout, exchange)
            .await
            .map_err(|_| no_response(format!("no response within {:?}", self.timeout).into()))?
    }

    /// Adds the public address of `node` to the URI of the request.
    fn address(&self, node: &NodeId, request: Request<Bytes>) -> Result<Request<Full<Bytes>>, BoxError> {
        let (mut head, body) = request.into_parts();
        let path = head.uri.path_and_query().filter(|path| head.uri.authority().is_none() && *path != "*");
        let path = path.ok_or("the URI is not a path; pass a path such as /v1/status")?.clone();
        let topology = self.topology.borrow();
        let node = topology
            .node(node)
            .ok_or("there is no such node in the cluster; use a node from `ClusterKit::nodes`")?;
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(node.public_addr.as_str());
        head.uri = uri.path_and_query(path).build()?;
        Ok(Request::from_parts(head, Full::new(body)))
    }

    /// Returns the semaphore that limits requests to `node`. When a node is added, semaphores of nodes that
    /// have left the topology are removed.
    fn permits(&self, node: &NodeId) -> Arc<Semaphore> {
        let mut all = self.permits.lock();
        if let Some(permits) = all.get(node) {
            return permits.clone();
        }
        let topology = self.topology.borrow().clone();
        all.retain(|known, _| topology.node(known).is_some());
        all.entry(node.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(CLIENT_REQUESTS_PER_NODE_MAX)))
            .clone()
    }
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

fn not_sent(node: &NodeId, error: impl Into<BoxError>) -> RequestError {
    RequestError::NotSent { node: node.clone(), reason: error.into() }
}
