//! An HTTP client for requests between nodes, and a client with redirects and retries for users of the
//! examples.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit::http::Connector;
use clusterkit::net::TcpNet;
use http_body_util::{BodyExt, Full};
use hyper::header::{CONTENT_TYPE, HeaderMap, LOCATION, RETRY_AFTER};
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{
    CLIENT_TIMEOUT, IDLE_CONNECTIONS_MAX, REDIRECTS_MAX, REQUEST_TIMEOUT, RETRY_AFTER_MAX, RETRY_PAUSE,
};

/// Header of a forwarded request. It names the forwarding node, so that no request is forwarded twice.
pub const FORWARDED: &str = "x-forwarded-by";

/// An HTTP client with a connection pool. Clones share the pool.
#[derive(Debug, Clone)]
pub struct Http {
    client: Client<Connector, Full<Bytes>>,
}

impl Default for Http {
    fn default() -> Self {
        Self::new()
    }
}

impl Http {
    /// Creates a client without open connections.
    #[must_use]
    pub fn new() -> Self {
        Self::over(Connector::new(Arc::new(TcpNet)))
    }

    /// Creates a client that connects through `connector`, for tests with a simulated network.
    #[must_use]
    pub fn over(connector: Connector) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        Self { client: builder.build(connector) }
    }

    /// Sends a GET request for `path` to `addr`.
    ///
    /// # Errors
    ///
    /// Returns an [`HttpError`] if no complete response arrives within [`REQUEST_TIMEOUT`].
    pub async fn get(&self, addr: &str, path: &str) -> Result<HttpResponse, HttpError> {
        self.send(&HttpRequest::get(addr, path), REQUEST_TIMEOUT).await
    }

    /// Sends `body` as JSON to `path` at `addr`.
    ///
    /// # Errors
    ///
    /// Returns an [`HttpError`] if no complete response arrives within [`REQUEST_TIMEOUT`].
    pub async fn post(
        &self,
        addr: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<HttpResponse, HttpError> {
        self.send(&HttpRequest::post(addr, path, body)?, REQUEST_TIMEOUT).await
    }

    /// Sends a request and reads the whole response, within the timeout `patience`.
    ///
    /// # Errors
    ///
    /// Returns an [`HttpError`] if no complete response arrives in time. A response with an error status is
    /// not an error here.
    pub async fn send(&self, ask: &HttpRequest, patience: Duration) -> Result<HttpResponse, HttpError> {
        let asked = async {
            let response = self.client.request(ask.request()?).await.map_err(HttpError::Unreachable)?;
            let (head, body) = response.into_parts();
            let body = body.collect().await.map_err(HttpError::IncompleteResponse)?.to_bytes();
            Ok(HttpResponse { status: head.status, headers: head.headers, body })
        };
        timeout(patience, asked).await.map_err(|_| HttpError::TimedOut)?
    }
}

/// An HTTP request.
#[derive(Debug, Clone)]
pub struct HttpRequest {
    method: Method,
    url: String,
    body: Bytes,
    forwarded_by: Option<String>,
}

impl HttpRequest {
    /// Creates a GET request.
    #[must_use]
    pub fn get(addr: &str, path: &str) -> Self {
        Self::new(Method::GET, addr, path)
    }

    /// Creates a request with the given method and no body.
    #[must_use]
    pub fn new(method: Method, addr: &str, path: &str) -> Self {
        Self { method, url: format!("http://{addr}{path}"), body: Bytes::new(), forwarded_by: None }
    }

    /// Creates a POST request with a JSON body.
    ///
    /// # Errors
    ///
    /// Returns [`HttpError::Json`] if `body` cannot be serialized.
    pub fn post(addr: &str, path: &str, body: &impl Serialize) -> Result<Self, HttpError> {
        let body = serde_json::to_vec(body).map_err(HttpError::Json)?.into();
        Ok(Self { body, ..Self::new(Method::POST, addr, path) })
    }

    /// Marks the request as forwarded by `node`.
    #[must_use]
    pub fn forwarded_by(mut self, node: &str) -> Self {
        self.forwarded_by = Some(node.to_owned());
        self
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, HttpError> {
        let mut request = Request::builder().method(self.method.clone()).uri(&self.url);
        if !self.body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(node) = &self.forwarded_by {
            request = request.header(FORWARDED, node);
        }
        request.body(Full::new(self.body.clone())).map_err(HttpError::Request)
    }
}

/// A complete HTTP response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// Status code.
    pub status: StatusCode,
    /// Headers.
    pub headers: HeaderMap,
    /// Body.
    pub body: Bytes,
}

impl HttpResponse {
    /// Parses the body as JSON.
    ///
    /// # Errors
    ///
    /// Returns [`HttpError::Json`] if the body is not JSON of type `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_json::from_slice(&self.body).map_err(HttpError::Json)
    }

    /// Parses the body of a successful response as JSON.
    ///
    /// # Errors
    ///
    /// Returns [`HttpError::Status`] if the status is not 2xx, and [`HttpError::Json`] if the body is not
    /// JSON of type `T`.
    pub fn success<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        if self.status.is_success() { self.json() } else { Err(HttpError::Status { status: self.status }) }
    }

    fn header(&self, name: &hyper::header::HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn retry_after(&self) -> Duration {
        let seconds = self.header(&RETRY_AFTER).and_then(|text| text.parse().ok());
        seconds.map_or(RETRY_PAUSE, Duration::from_secs).min(RETRY_AFTER_MAX)
    }
}

/// A request failed. Its effect is unknown, unless the request was never sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HttpError {
    /// The connection ended in the middle of the response.
    #[error("the response is incomplete")]
    IncompleteResponse(#[source] hyper::Error),
    /// A request body could not be serialized, or a response body is not the expected JSON.
    #[error("invalid JSON body")]
    Json(#[source] serde_json::Error),
    /// The request is invalid, for example because of its URL.
    #[error("invalid request")]
    Request(#[source] hyper::http::Error),
    /// The response has an error status.
    #[error("the response has status {status}")]
    Status {
        /// Status code of the response.
        status: StatusCode,
    },
    /// The request timed out.
    #[error("the request timed out")]
    TimedOut,
    /// The connection failed.
    #[error("could not connect")]
    Unreachable(#[source] hyper_util::client::legacy::Error),
}

/// A client as a user of the examples would write it: it sends a request to a known node, follows
/// redirects, obeys `Retry-After`, and tries the next node if a request fails.
///
/// It also repeats requests whose outcome is unknown, so requests must be safe to execute twice.
#[derive(Debug)]
pub struct RetryingClient {
    http: Http,
    addrs: Vec<String>,
    /// Counter that selects the next address, modulo the number of addresses.
    at: AtomicUsize,
    unavailable_count: AtomicUsize,
}

impl RetryingClient {
    /// Creates a client that sends its requests to `addrs`.
    #[must_use]
    pub fn new(http: Http, addrs: Vec<String>) -> Self {
        assert!(!addrs.is_empty(), "a client needs at least one address");
        Self { http, addrs, at: AtomicUsize::new(0), unavailable_count: AtomicUsize::new(0) }
    }

    /// Returns the number of responses with the status 503 that this client has received.
    #[must_use]
    pub fn unavailable_count(&self) -> usize {
        self.unavailable_count.load(Ordering::Relaxed)
    }

    /// Sends a request until the response is neither a redirect nor 503 (Service Unavailable).
    ///
    /// # Errors
    ///
    /// Returns the last error if there is no such response within [`CLIENT_TIMEOUT`].
    pub async fn ask(&self, method: Method, path: &str) -> Result<HttpResponse, HttpError> {
        let deadline = Instant::now() + CLIENT_TIMEOUT;
        loop {
            let at = self.at.load(Ordering::Relaxed) % self.addrs.len();
            let ask = HttpRequest::new(method.clone(), &self.addrs[at], path);
            let (pause, error) = match self.follow(ask).await {
                Ok(reply) if reply.status != StatusCode::SERVICE_UNAVAILABLE => return Ok(reply),
                Ok(reply) => {
                    self.unavailable_count.fetch_add(1, Ordering::Relaxed);
                    (reply.retry_after(), HttpError::Status { status: reply.status })
                }
                Err(error) => (RETRY_PAUSE, error),
            };
            if Instant::now() + pause > deadline {
                return Err(error);
            }
            self.at.fetch_add(1, Ordering::Relaxed);
            sleep(pause).await;
        }
    }

    async fn follow(&self, mut ask: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut reply = self.http.send(&ask, REQUEST_TIMEOUT).await?;
        for _ in 0..REDIRECTS_MAX {
            if reply.status != StatusCode::TEMPORARY_REDIRECT {
                return Ok(reply);
            }
            let location = reply.header(&LOCATION);
            ask.url = location.ok_or(HttpError::Status { status: reply.status })?.to_owned();
            reply = self.http.send(&ask, REQUEST_TIMEOUT).await?;
        }
        Err(HttpError::Status { status: reply.status })
    }
}
