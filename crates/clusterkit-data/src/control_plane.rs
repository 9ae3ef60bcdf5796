//! Requests of the replicas to the control plane.

use clusterkit::ClusterKit;
use clusterkit::net::Clock;
use clusterkit_core::control::InSyncProposal;
use clusterkit_core::replica::ControlPlaneRequest;

use crate::limits::CONTROL_TIMEOUT;
use crate::shared::within;

/// Sends a request to the control plane, and waits until it is carried out or refused, or for
/// [`CONTROL_TIMEOUT`]. The controller may hang, and may already have been replaced. Each request is a
/// compare-and-set, so a late one does no harm.
pub(crate) async fn send(clock: &dyn Clock, node: &ClusterKit, request: ControlPlaneRequest) {
    within(clock, CONTROL_TIMEOUT, execute(node, request)).await;
}

async fn execute(node: &ClusterKit, request: ControlPlaneRequest) {
    let (partition, outcome) = match request {
        ControlPlaneRequest::Handoff { partition, version, epoch, log_end } => {
            (partition, node.protocol().handoff(partition, epoch, version, log_end).await)
        }
        ControlPlaneRequest::Resign { partition, version, epoch } => {
            (partition, node.protocol().resign(partition, epoch, version).await)
        }
        ControlPlaneRequest::SetInSync(InSyncProposal { partition, version, in_sync, added, .. }) => {
            (partition, node.protocol().propose_in_sync(partition, version, in_sync, added).await)
        }
        ControlPlaneRequest::Stalled { .. } => return,
    };
    if let Err(error) = outcome {
        tracing::debug!(target: "clusterkit::data", %partition, %error, "control plane request failed");
    }
}

#[cfg(test)]
mod tests {
    use clusterkit::net::{TokioClock, WallTime};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_request_to_the_control_plane_times_out() {
        let clock = TokioClock::new(WallTime(0));
        let made = within(&clock, CONTROL_TIMEOUT, std::future::pending::<()>());
        tokio::time::timeout(2 * CONTROL_TIMEOUT, made).await.expect("the request times out");
    }
}
