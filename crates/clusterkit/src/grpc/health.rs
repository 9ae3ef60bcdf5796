//! `grpc.health.v1.Health` of a node: `SERVING` while the node is ready.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::limits::HEALTH_INTERVAL;
use super::{RpcResult, open_stream};
use crate::handle::ClusterKit;
use crate::http::FairShares;
use crate::node::Shared;

/// Health service of a node.
pub(super) struct HealthApi {
    pub(super) node: ClusterKit,
    pub(super) streams: Arc<FairShares>,
    /// Names of the served services. All of them have the same status as the node. The empty name stands
    /// for the node itself.
    pub(super) services: BTreeSet<&'static str>,
}

#[tonic::async_trait]
impl Health for HealthApi {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> RpcResult<HealthCheckResponse> {
        match status(self.node.shared(), self.is_known(&request)) {
            // The protocol requires an error here, but a status in `watch`.
            ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service; use an empty name")),
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> RpcResult<Self::WatchStream> {
        let (shared, is_known) = (Arc::clone(self.node.shared()), self.is_known(&request));
        let changes = stream::unfold((shared, None), move |(shared, sent)| async move {
            let status = other_status(&shared, is_known, sent).await?;
            Some((Ok(HealthCheckResponse { status: status.into() }), (shared, Some(status))))
        });
        open_stream(&self.streams, &request, changes.boxed()).map(Response::new)
    }
}

impl HealthApi {
    fn is_known(&self, request: &Request<HealthCheckRequest>) -> bool {
        let service = request.get_ref().service.as_str();
        service.is_empty() || self.services.contains(service)
    }
}

/// Returns the status of a service. All services that the node has are ready when the node is.
fn status(shared: &Shared, is_known: bool) -> ServingStatus {
    match is_known {
        false => ServingStatus::ServiceUnknown,
        true if crate::http::is_ready(shared) && !shared.stop.is_cancelled() => ServingStatus::Serving,
        true => ServingStatus::NotServing,
    }
}

/// Waits until the status differs from `sent`. Returns `None` if the node has stopped and `sent` already says
/// so.
async fn other_status(shared: &Shared, is_known: bool, sent: Option<ServingStatus>) -> Option<ServingStatus> {
    let (mut phase, mut topology) = (shared.phase.subscribe(), shared.topology.subscribe());
    let mut leases = shared.leases_changed.subscribe();
    loop {
        let status = status(shared, is_known);
        if sent != Some(status) {
            return Some(status);
        }
        if shared.stop.is_cancelled() {
            return None;
        }
        // Losing contact to the controller is not an event, so the status is also checked at a regular
        // interval.
        let check_at = shared.now() + HEALTH_INTERVAL;
        // The senders exist until the node has stopped.
        tokio::select! {
            _ = phase.changed() => {}
            _ = topology.changed() => {}
            _ = leases.changed() => {}
            () = shared.settings.clock.sleep_until(check_at) => {}
            () = shared.closing.cancelled(), if !shared.closing.is_cancelled() => {}
            () = shared.stop.cancelled() => {}
        }
    }
}
