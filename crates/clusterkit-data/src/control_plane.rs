//! Requests of the replicas to the control plane.

use clusterkit::ClusterKit;
use clusterkit_core::control::InSyncProposal;
use clusterkit_core::replica::ControlPlaneRequest;

use crate::limits::CONTROL_TIMEOUT;
use crate::shared::Shared;

/// Sends a request to the control plane, and waits until it is carried out or refused, or for
/// [`CONTROL_TIMEOUT`]. The controller may hang, and may already have been replaced. Each request is a
/// compare-and-set, so a late one does no harm.
pub(crate) async fn send(shared: &Shared, node: &ClusterKit, request: ControlPlaneRequest) {
    shared.within(CONTROL_TIMEOUT, execute(node, request)).await;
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
    use std::sync::Arc;

    use clusterkit::net::{TokioClock, WallTime};
    use clusterkit_sim_disk::SimDisk;

    use super::*;
    use crate::storage::tests::Registers;
    use crate::{Data, Options};

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_request_to_the_control_plane_times_out() {
        let clock = Arc::new(TokioClock::new(WallTime(0)));
        let options = Options::new("partitions").environment(clock, Arc::new(SimDisk::new()));
        let data = Data::new(options, Registers);
        let made = data.shared().within(CONTROL_TIMEOUT, std::future::pending::<()>());
        tokio::time::timeout(2 * CONTROL_TIMEOUT, made).await.expect("the request times out");
    }
}
