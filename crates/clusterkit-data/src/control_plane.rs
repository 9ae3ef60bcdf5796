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

    use clusterkit::testing::Cluster;
    use clusterkit_sim_disk::SimDisk;
    use tokio::time::Instant;

    use super::*;
    use crate::storage::tests::Registers;
    use crate::{Data, Options};

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_request_to_the_control_plane_times_out() {
        let mut cluster = Cluster::start(3).await;
        cluster.kill(2).await;
        cluster.kill(3).await;
        let options = Options::new("partitions").environment(cluster.clock(), Arc::new(SimDisk::new()));
        let (data, node) = (Data::new(options, Registers), cluster.node(1));
        let record = node.topology().partitions[0].clone();
        let (partition, version, epoch) = (record.id, record.version, record.epoch);
        let start = Instant::now();
        send(data.shared(), node, ControlPlaneRequest::Resign { partition, version, epoch }).await;
        assert_eq!(start.elapsed(), CONTROL_TIMEOUT);
    }
}
