//! Registers a run of the node with the cluster, which assigns its incarnation. Before that, the node
//! acknowledges and serves nothing (protocol rule R1).

use std::sync::atomic::Ordering;
use std::time::Duration;

use clusterkit_core::control::Rejected;
use clusterkit_core::id::Incarnation;
use clusterkit_core::topology::ClusterConfig;
use tokio::time::timeout;

use super::cluster::{ask_to_join, join_request, warn_unreachable};
use super::message::{Join, JoinRefusal, JoinResponse};
use super::shared::Shared;
use crate::coordinator::raft::{Leadership, RaftGroup};
use crate::error::StartError;

/// Pause between two attempts to register.
const PAUSE: Duration = Duration::from_millis(100);
/// Interval at which a drained node asks whether it may rejoin.
const REJOIN_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for a response of a member other than the controller, so that a silent machine doesn't delay the
/// start. A late response isn't needed: the next attempt finds this run registered.
const OTHER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of addresses that are asked per attempt.
const ADDRS_MAX: usize = 16;

/// Registers this run of the node. Repeats the request until the node gets its incarnation or is refused.
/// In the meantime, the [`search`](super::search) finds members whose address has changed.
pub(super) async fn register(shared: &Shared, raft: &RaftGroup) -> Result<Incarnation, StartError> {
    let mut join = join_request(shared);
    loop {
        let before = raft.leadership();
        // Stops waiting for a silent machine when there is a new controller.
        let response = tokio::select! {
            response = ask(shared, &join) => response,
            () = other_controller(raft, before) => JoinResponse::TryAgain,
        };
        match response {
            JoinResponse::Joined { cluster, incarnation } => {
                warn_of_ignored(shared, &cluster.config);
                return Ok(incarnation);
            }
            JoinResponse::Refused(JoinRefusal::Rejected(refusal @ Rejected::HasLeft { .. })) => {
                if !shared.awaits_rejoin.swap(true, Ordering::Relaxed) {
                    tracing::warn!(target: "clusterkit::node", "{refusal}; the process is idle until then");
                }
                // Doesn't exit, because a supervisor would restart the process again and again.
                tokio::time::sleep(REJOIN_PAUSE).await;
                join.is_rejoin = true;
            }
            // The node was drained, waited for permission to rejoin, and has been removed.
            JoinResponse::Refused(JoinRefusal::Rejected(Rejected::UnknownNode { .. })) if join.is_rejoin => {
                return Err(StartError::Removed);
            }
            JoinResponse::Refused(refusal @ JoinRefusal::Unreachable { .. }) => {
                warn_unreachable(shared, &refusal);
                tokio::time::sleep(PAUSE).await;
            }
            JoinResponse::Refused(refusal) => return Err(StartError::Refused(refusal)),
            JoinResponse::TryAgain => {}
        }
    }
}

/// Warns about settings that differ from those of the cluster. They only have an effect on the nodes that
/// form the cluster.
fn warn_of_ignored(shared: &Shared, config: &ClusterConfig) {
    let (wanted, found) = (shared.settings.replication_factor, config.replication_factor);
    if let Some(wanted) = wanted.filter(|wanted| *wanted != found) {
        tracing::warn!(
            target: "clusterkit::node", wanted, found,
            "replication_factor of this node is ignored, because the cluster has another one; to change it \
             for the whole cluster, use PUT /v1/cluster/replication_factor"
        );
    }
    if let Some(wanted) = shared.settings.min_in_sync.filter(|wanted| Some(*wanted) != config.min_in_sync) {
        tracing::warn!(
            target: "clusterkit::node", wanted, found = config.min_in_sync,
            "min_in_sync of this node is ignored, because the cluster has formed; to change it for the whole cluster, \
             use PUT /v1/cluster/min_in_sync"
        );
    }
}

/// Asks the controller if it is known, otherwise the other members.
async fn ask(shared: &Shared, join: &Join) -> JoinResponse {
    let mut response = shared.join(join.clone()).await;
    if response == JoinResponse::TryAgain {
        // The controller may have a new address or have been replaced, which other members know. Or it may have
        // just been elected and not be ready yet; then it answers sooner than a silent member times out. So ask
        // both.
        response = tokio::select! {
            response = ask_others(shared, join) => response,
            response = ask_controller(shared, join) => response,
        };
    }
    if response == JoinResponse::TryAgain {
        tokio::time::sleep(PAUSE).await;
    }
    response
}

/// Asks the known members in turn, until one has a definite answer.
async fn ask_others(shared: &Shared, join: &Join) -> JoinResponse {
    for addr in known_addrs(shared) {
        match timeout(OTHER_TIMEOUT, ask_to_join(shared, &addr, join)).await {
            Ok(JoinResponse::TryAgain) | Err(_) => {}
            Ok(response) => return response,
        }
    }
    JoinResponse::TryAgain
}

/// Asks the controller repeatedly, until it has a definite answer.
async fn ask_controller(shared: &Shared, join: &Join) -> JoinResponse {
    loop {
        tokio::time::sleep(PAUSE).await;
        match shared.join(join.clone()).await {
            JoinResponse::TryAgain => {}
            response => return response,
        }
    }
}

/// Waits until this node learns of another controller.
async fn other_controller(raft: &RaftGroup, mut known: Leadership) {
    while raft.leadership_changed(known).await {
        known = raft.leadership();
        if known.leader.is_some() {
            return;
        }
    }
    // The Raft group has stopped. Its error ends the node elsewhere.
    std::future::pending::<()>().await;
}

/// Returns possible addresses of members: founders, members of the last known topology, and nodes that this
/// node has heard from.
pub(super) fn known_addrs(shared: &Shared) -> Vec<String> {
    shared.book.addrs_but(shared.store).into_iter().take(ADDRS_MAX).collect()
}
