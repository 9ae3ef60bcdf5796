//! Middleware for every request: assigns a request id, adds the version headers, gives errors one format,
//! and measures the duration.

use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, Version};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};

use super::endpoint::EVENT_STREAM;
use super::limits::REQUEST_ID_BYTES_MAX;
use super::metrics::HttpLabels;
use super::problem::{Problem, render};
use super::{Api, PAGE_PATH, browser, code, compat};
use crate::handle::ClusterKit;
use crate::node::StartWait;

/// Version of the routes that the answering node knows.
pub(super) const CK_TOPOLOGY: HeaderName = HeaderName::from_static("ck-topology");
/// Set if the answering node can't reach a majority of its cluster, so that its topology may be outdated.
const CK_STALE: HeaderName = HeaderName::from_static("ck-stale");
/// Set unless the node is insecure, so that a client without TLS sends nothing to nodes on other machines.
const CK_SECURE: HeaderName = HeaderName::from_static("ck-secure");
/// Id of the request, sent by the client or assigned by the node.
pub(super) const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// Tells nginx to pass an event stream on at once. By default, it waits until its buffer is full.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// Route label in metrics for requests that match no route.
const NO_ROUTE: &str = "none";
/// Number of request ids that this process has assigned.
static IDS_ASSIGNED: AtomicU64 = AtomicU64::new(0);

/// Middleware of the node's own routes.
pub(super) async fn edge(State(api): State<Api>, request: Request, next: Next) -> Response {
    let start = api.ck.shared().now();
    let (uri, method) = (request.uri().clone(), method_label(request.method()));
    let route = request.extensions().get::<MatchedPath>().map_or(NO_ROUTE, MatchedPath::as_str).to_owned();
    let request_id = request_id(request.headers(), &api.ck);
    let member_origin = api.has_page.then(|| browser::member_origin(&api.ck, &request)).flatten();
    let check = if member_origin.is_some() { browser::check_host } else { browser::check };
    let response = match check(&api.ck.shared().settings, &request) {
        Err(problem) => problem.into_response(),
        Ok(()) if member_origin.is_some() && request.method() == Method::OPTIONS => browser::preflight(),
        Ok(()) if api.has_page && compat::asks_for_page(&request) => Redirect::to(PAGE_PATH).into_response(),
        Ok(()) => next.run(request).await,
    };
    let mut response = finish(response, &api.ck, &uri, &request_id);
    browser::forbid_embedding(response.headers_mut());
    if let Some(origin) = member_origin {
        browser::allow_origin(&api.ck.shared().settings, response.headers_mut(), origin);
    }
    let labels = HttpLabels { route, method, code: response.status().as_u16() };
    api.metrics.observe_request(labels, api.ck.shared().now().since(start));
    response
}

/// Middleware of the whole port, including the routes of the program that embeds the node. Responses that
/// have already passed [`edge`] keep their headers.
pub(super) async fn outer_edge(State(ck): State<ClusterKit>, mut request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let request_id = request_id(request.headers(), &ck);
    request.headers_mut().insert(X_REQUEST_ID, request_id.clone());
    let version = request.version();
    let is_alone = || ck.protocol().last_known_topology().is_some();
    let was_alone = is_alone();
    let mut response = next.run(request).await;
    if !response.headers().contains_key(X_REQUEST_ID) {
        response = finish(response, &ck, &uri, &request_id);
    }
    if was_alone || is_alone() {
        response.headers_mut().insert(CK_STALE, HeaderValue::from_static("true"));
    }
    // Otherwise a client with a persistent connection would use the connection again while the port closes.
    // HTTP/2 has a message of its own for this.
    if ck.shared().closing.is_cancelled() && version <= Version::HTTP_11 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Returns the label of a method in metrics. Unusual methods share a label, because clients can send any
/// text as method.
fn method_label(method: &Method) -> &'static str {
    let labels = ["GET", "HEAD", "POST", "PUT", "DELETE"];
    labels.into_iter().find(|label| *label == method.as_str()).unwrap_or("other")
}

/// Returns the id that the client has sent, or a new one, which is unique across all nodes.
fn request_id(headers: &HeaderMap, ck: &ClusterKit) -> HeaderValue {
    let is_usable = |id: &&HeaderValue| id.to_str().is_ok() && (1..=REQUEST_ID_BYTES_MAX).contains(&id.len());
    headers.get(X_REQUEST_ID).filter(is_usable).cloned().unwrap_or_else(|| {
        let id = format!("{}-{:x}", ck.shared().boot, IDS_ASSIGNED.fetch_add(1, Ordering::Relaxed));
        HeaderValue::try_from(id).expect("digits and dashes are valid in headers")
    })
}

fn finish(mut response: Response, ck: &ClusterKit, uri: &Uri, request_id: &HeaderValue) -> Response {
    // A starting node knows no partitions yet, although its cluster may have formed long ago.
    if let Some(problem) = response.extensions_mut().get_mut::<Problem>()
        && problem.code() == code::NOT_FORMED
        && let Some(wait) = ck.protocol().start_wait().filter(|wait| *wait != StartWait::Cluster)
    {
        let detail = format!("this node is starting: {wait}; use another node or try again later");
        *problem = Problem::new(code::NODE_STARTING, detail);
    }
    let mut response = render(response, uri.path(), request_id.to_str().unwrap_or_default());
    let version = ck.topology().route_version.0;
    let headers = response.headers_mut();
    headers.insert(CK_TOPOLOGY, HeaderValue::from(version));
    headers.insert(X_REQUEST_ID, request_id.clone());
    if ck.shared().tls.is_some() {
        headers.insert(CK_SECURE, HeaderValue::from_static("true"));
    }
    if headers.get(CONTENT_TYPE).is_some_and(|media_type| media_type == EVENT_STREAM) {
        headers.insert(X_ACCEL_BUFFERING, HeaderValue::from_static("no"));
    }
    response
}
