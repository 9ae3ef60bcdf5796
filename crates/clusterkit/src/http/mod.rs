//! The public port of a node: HTTP routes, metrics and the OpenAPI document.
//!
//! [`router`] returns the routes of a node, to be nested in or merged with the routes of the program that
//! embeds the node. [`serve()`] serves a router on a listener, within the bounds of [`limits`]. To serve
//! gRPC on the same port, merge the gRPC services into the same router.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use tokio_util::sync::CancellationToken;
//!
//! let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
//! let ck = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080").launch().await?;
//! let app = clusterkit::http::router(&ck);
//! clusterkit::http::serve(&ck, listener, app, CancellationToken::new()).await;
//! # Ok(()) }
//! ```
//!
//! | module | holds |
//! | --- | --- |
//! | [`code`] | error codes of the node's own routes |
//! | [`limits`] | sizes, counts and timeouts of the port |

mod access;
pub(crate) mod auth;
pub(crate) mod browser;
#[cfg(feature = "http-client")]
mod client;
mod cluster;
pub mod code;
mod compat;
mod conditional;
#[cfg(any(feature = "http-client", feature = "grpc"))]
mod connector;
mod drain_plan;
mod edge;
mod endpoint;
mod events;
mod explain;
mod health;
pub mod limits;
mod memory;
mod metrics;
mod nodes;
mod openapi;
mod page;
mod partitions;
mod problem;
mod request;
mod serve;
mod signature;
mod stages;
mod status;
mod text;
mod topology;

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use bytes::Bytes;
use clusterkit_core::time::Instant;
use tokio::sync::Semaphore;
use tower_http::catch_panic::CatchPanicLayer;

pub use self::auth::{ClientConnection, Requirement};
#[cfg(feature = "http-client")]
pub use self::client::{HttpClient, RequestError};
pub use self::code::Code;
#[cfg(any(feature = "http-client", feature = "grpc"))]
pub use self::connector::Connector;
pub use self::endpoint::{Endpoint, HttpMethod};
#[cfg(feature = "grpc")]
pub(crate) use self::health::is_ready;
pub use self::memory::RequestMemory;
pub use self::openapi::openapi;
pub use self::problem::Problem;
pub use self::request::{
    Body as JsonBody, PortClosing, Query, check_media_type, parse_json, parse_query, read_body, refuse_body,
};
pub use self::serve::{BatchErrors, serve};
pub use self::text::nearest;
pub use crate::shares::{ClientId, FairShares, Share};

use self::limits::{DRAIN_PLANS_MAX, EVENT_STREAMS_MAX};
use self::metrics::Metrics;
use crate::handle::ClusterKit;

/// Path of a program's admin page. If the program has an endpoint there, `/cluster` redirects browsers to the page, and the
/// page may continue at other nodes when its own node fails.
pub const PAGE_PATH: &str = "/ui";

/// Returns the HTTP routes of `ck`, ready to be served, nested or merged.
///
/// The router keeps the node running, as a handle does: drop the router or [`stop`](ClusterKit::stop) the
/// node. The router has no fallback, so that it can be merged with any other router. Each call creates new
/// metrics, which count from the time of the call.
///
/// The routes refuse requests for unknown host names (see [`Builder::allowed_hosts`](crate::Builder::allowed_hosts)),
/// changes that a page of another web site sends, and requests without the [required](Requirement) credentials. Routes
/// that are merged into the router are not checked.
///
/// If the program serves the router without [`serve()`], it must provide TLS itself, and clients on the same machine
/// need a token unless axum's `ConnectInfo<SocketAddr>` shows a loopback address.
///
/// # Panics
///
/// Panics outside a tokio runtime, because a task follows the events of the node for its metrics.
pub fn router(ck: &ClusterKit) -> Router {
    router_with(ck, Vec::new(), ())
}

/// Returns the routes of `ck` together with the routes of the program that embeds the node.
///
/// The routes in `program` get the same treatment as those of the node: request ids, errors as RFC 9457
/// problems, request metrics and an entry in `/v1/openapi.json`. `state` is the state that their handlers
/// share.
///
/// # Panics
///
/// Panics outside a tokio runtime, and if two endpoints have the same method and path.
pub fn router_with<S: Clone + Send + Sync + 'static>(
    ck: &ClusterKit,
    program: Vec<Endpoint<S>>,
    state: S,
) -> Router {
    routes(ck, program.into_iter().map(|endpoint| endpoint.with_state(state.clone())).collect())
}

fn routes(ck: &ClusterKit, program: Vec<Endpoint<Api>>) -> Router {
    let mut endpoints = endpoints();
    let openapi = openapi::document(&endpoints, &program).into();
    endpoints.extend(program);
    let api = Arc::new(ApiState {
        metrics: Metrics::new(ck),
        start: ck.shared().now(),
        event_streams: FairShares::new("event streams", EVENT_STREAMS_MAX),
        drain_plans: Arc::new(Semaphore::new(DRAIN_PLANS_MAX)),
        has_page: endpoints.iter().any(|endpoint| endpoint.path == PAGE_PATH),
        openapi,
        ck: ck.clone(),
    });
    endpoint::router(endpoints)
        .layer(CatchPanicLayer::custom(panicked))
        .layer(from_fn_with_state(Arc::clone(&api), edge::edge))
        .with_state(api)
}

fn endpoints() -> Vec<Endpoint<Api>> {
    let groups = [
        topology::endpoints(),
        events::endpoints(),
        status::endpoints(),
        nodes::endpoints(),
        partitions::endpoints(),
        cluster::endpoints(),
        access::endpoints(),
        compat::endpoints(),
        health::endpoints(),
        metrics::endpoints(),
    ];
    groups.into_iter().flatten().map(Endpoint::strict_if_change).collect()
}

/// Answers a request whose handler panicked. Other requests aren't affected.
fn panicked(_: Box<dyn std::any::Any + Send>) -> Response {
    tracing::error!(target: "clusterkit::http", "a request handler panicked; report the panic message as a bug");
    let detail = "the request hit a bug and may have taken effect; report the panic in the log of the node";
    Problem::new(code::INTERNAL, detail).into_response()
}

/// State shared by the handlers of the node's own routes.
type Api = Arc<ApiState>;
/// Response of a handler: a JSON body, or an error.
type JsonResult<T> = Result<Json<T>, Problem>;

struct ApiState {
    ck: ClusterKit,
    metrics: Metrics,
    start: Instant,
    event_streams: Arc<FairShares>,
    drain_plans: Arc<Semaphore>,
    /// True if the program has an endpoint at [`PAGE_PATH`].
    has_page: bool,
    openapi: Bytes,
}

impl ApiState {
    /// Returns how long this router has existed, in seconds, for example `30s`.
    fn uptime(&self) -> String {
        format!("{}s", self.ck.shared().now().since(self.start).as_secs())
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::{Request, StatusCode};
    use axum::routing::get;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn a_panic_in_a_handler_fails_only_its_own_request() {
        let broken = get(async || {
            if true {
                panic!("a bug")
            }
        });
        let app = Router::new().route("/", broken).layer(CatchPanicLayer::custom(panicked));
        for _ in 0..2 {
            let request = Request::get("/").body(Body::empty()).expect("valid request");
            let response = app.clone().oneshot(request).await.expect("response");
            assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
            let rendered = problem::render(response, "/", "r1");
            assert_eq!(rendered.headers()["content-type"], problem::PROBLEM_JSON);
        }
    }
}
