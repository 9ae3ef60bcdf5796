//! Public gRPC services of a node: the cluster service, the standard health service, reflection, and
//! services of the program that embeds the node.
//!
//! The schema of the cluster service is `proto/clusterkit/cluster/v1/cluster.proto`. Every call is answered
//! from the topology that this node has applied: calls never wait for other nodes and never change
//! anything.

mod channels;
mod health;
mod limits;
mod program;
mod service;
mod watch;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use clusterkit_wire::grpc::FILE_DESCRIPTOR_SET;
use clusterkit_wire::grpc::cluster::v1::cluster_service_server::ClusterServiceServer;
use futures_util::FutureExt;
use futures_util::stream::{BoxStream, StreamExt};
use tokio::time::timeout;
use tonic::{Response, Status};
use tonic_health::pb::health_server::HealthServer;

pub use self::channels::ChannelError;
pub(crate) use self::channels::Channels;
use self::health::HealthApi;
pub use self::limits::{
    CHANNEL_CONNECT_TIMEOUT, CHANNEL_KEEP_ALIVE, CHANNEL_KEEP_ALIVE_TIMEOUT, HEALTH_INTERVAL,
    REQUEST_BYTES_MAX, STREAMS_MAX, TOPOLOGY_BYTES_MAX,
};
pub use self::program::Service;
use self::service::ClusterApi;
use crate::handle::ClusterKit;
use crate::http::{FairShares, PortClosing, Problem, Requirement, auth, browser, code, read_body};
use crate::security::Verb;

/// Returns the gRPC services of `node`, to be served over HTTP/2 or merged into another router.
///
/// The router has no fallback. It is a handle of the node, so the node runs at least as long as the router
/// exists. Streams end when the node stops, so that a server that waits for its connections can shut down.
/// Don't wrap the router in a timeout for responses: a watch never ends by itself.
pub fn routes(node: &ClusterKit) -> axum::Router {
    routes_with(node, Vec::new())
}

/// Returns the gRPC services of `node` together with services of the program that embeds the node.
/// Reflection lists the additional services, and their health status is that of the node.
///
/// # Panics
///
/// Panics if a service is listed twice or its schema is invalid.
pub fn routes_with(node: &ClusterKit, program: Vec<Service>) -> axum::Router {
    let streams = FairShares::new("gRPC streams", STREAMS_MAX);
    let cluster = ClusterServiceServer::new(ClusterApi { node: node.clone(), streams: Arc::clone(&streams) })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(TOPOLOGY_BYTES_MAX);
    let mut services =
        vec![Service::new(cluster, FILE_DESCRIPTOR_SET).requires(Requirement::Cluster(Verb::Read))];
    services.extend(program);
    let names = services.iter().map(|service| service.name).collect();
    let health = HealthServer::new(HealthApi { node: node.clone(), streams, services: names })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(REQUEST_BYTES_MAX);
    services.push(Service::new(health, tonic_health::pb::FILE_DESCRIPTOR_SET).requires(Requirement::Nothing));
    let reflection = guarded(node, Requirement::Credential, program::reflection(&services));
    let merge = |router: axum::Router, service: Service| {
        router.merge(guarded(node, service.requirement, service.routes))
    };
    services.into_iter().fold(reflection, merge)
}

/// Adds the checks of credentials, and those against web pages, to gRPC services.
pub(crate) fn guarded(node: &ClusterKit, requirement: Requirement, services: axum::Router) -> axum::Router {
    services.route_layer(from_fn_with_state((node.clone(), requirement), guard))
}

async fn guard(
    State((node, requirement)): State<(ClusterKit, Requirement)>,
    request: Request,
    next: Next,
) -> axum::response::Response {
    // Every client needs the topology to route its requests, and health streams must not be used up by strangers.
    let requirement = match request.uri().path() {
        "/clusterkit.cluster.v1.ClusterService/GetRoute"
        | "/clusterkit.cluster.v1.ClusterService/GetTopology"
        | "/clusterkit.cluster.v1.ClusterService/WatchTopology"
        | "/grpc.health.v1.Health/Watch" => Requirement::Credential,
        _ => requirement,
    };
    // Browsers have no gRPC client, but a page can send the bytes of a call in a `POST` over HTTP/1.1.
    let response = match browser::check(&node.shared().settings, &request) {
        // Strangers have no memory budget, so their requests must be small and must arrive soon.
        Ok(()) if request.uri().path() == "/grpc.health.v1.Health/Check" => {
            let (parts, body) = request.into_parts();
            let body = read_body(&parts.headers, body, limits::HEALTH_REQUEST_BYTES_MAX);
            match timeout(limits::HEALTH_REQUEST_TIMEOUT, body).await {
                Ok(Ok(body)) => Ok(next.run(Request::from_parts(parts, body.into())).await),
                Ok(Err(problem)) => Err(problem),
                Err(_) => Err(Problem::new(
                    code::BODY_TOO_SLOW,
                    "the message did not arrive in time; send it with the headers",
                )),
            }
        }
        Ok(()) => auth::guard(node.shared(), requirement, request, |request| next.run(request)).await,
        Err(problem) => Err(problem),
    };
    response.unwrap_or_else(|problem| {
        let code = match problem.code() {
            code::UNAUTHENTICATED => tonic::Code::Unauthenticated,
            code::OVERLOADED | code::BODY_TOO_LARGE => tonic::Code::ResourceExhausted,
            code::OUTCOME_UNKNOWN | code::BODY_TOO_SLOW => tonic::Code::DeadlineExceeded,
            code if code.is_retryable() => tonic::Code::Unavailable,
            _ => tonic::Code::PermissionDenied,
        };
        Status::new(code, problem.detail()).into_http()
    })
}

/// Outcome of a call.
type RpcResult<T> = Result<Response<T>, Status>;

/// Takes a slot for a stream of `messages`, and ends the stream when the port of `request` closes.
fn open_stream<R, M: 'static>(
    streams: &Arc<FairShares>,
    request: &tonic::Request<R>,
    messages: BoxStream<'static, M>,
) -> Result<BoxStream<'static, M>, Status> {
    let full = format!(
        "too many open streams (limit {STREAMS_MAX}, of which a client gets half of what other clients leave); use another node"
    );
    let client = request.extensions().get().copied().unwrap_or_default();
    let slot = streams.take(client, 1).ok_or_else(|| Status::resource_exhausted(full))?;
    let PortClosing(closing) = request.extensions().get().cloned().unwrap_or_default();
    Ok(messages.take_until(closing.cancelled_owned().map(|()| drop(slot))).boxed())
}

fn stopping() -> Status {
    Status::unavailable("this node is stopping; use another node")
}
