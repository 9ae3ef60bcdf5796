//! Replaces a controller whose process is known to be dead, without waiting for the election timeout.
//!
//! A broken connection is only a hint; a refused probe confirms it, in the same way as the controller
//! checks other nodes. A voter must not stand for election while the leader may still be reachable, because
//! a candidate asks the other voters to ignore that they recently heard from the leader. For a single
//! voter, a reset connection and a full accept queue look like a dead leader. But a dead process has no
//! connections left, while a live leader keeps the connection on which it replicates.
//!
//! The first live voter (ordered by store id) stands for election immediately and each further voter a
//! little later, so that they don't split the vote.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::id::{NodeId, StoreId};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;
use tokio::sync::broadcast::error::RecvError;

use super::shared::Shared;
use crate::coordinator::raft::RaftGroup;
use crate::transport::ProbeOutcome;

/// Delay between the candidacies of two voters.
const STAGGER: Duration = Duration::from_millis(50);

/// Runs until the node stops.
pub(super) async fn run(shared: Arc<Shared>, raft: RaftGroup) {
    let mut losses = shared.transport().connection_losses();
    loop {
        tokio::select! {
            loss = losses.recv() => match loss {
                Ok(node) => start_election_if_dead(&shared, &raft, &node).await,
                // A missed loss is noticed at the next loss or by the election timeout.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            () = shared.asked_to_stop.cancelled() => return,
            () = shared.stop.cancelled() => return,
        }
    }
}

async fn start_election_if_dead(shared: &Shared, raft: &RaftGroup, lost: &NodeId) {
    let lost_at = shared.now();
    let before = raft.leadership();
    let Some(Some(target)) = shared.controller() else { return };
    if target.node.as_ref() != Some(lost) {
        return;
    }
    let timeout = shared.settings.controller.detector.probe_timeout;
    if shared.transport().probe(&target.addr, timeout).await != ProbeOutcome::Refused {
        return;
    }
    let is_dead = || !may_be_heard(shared, before.leader, lost_at);
    if !is_dead() {
        return;
    }
    let Some(rank) = candidate_rank(shared.store, before.leader, &shared.topology(), raft) else { return };
    tokio::time::sleep(STAGGER * rank).await;
    if raft.leadership() == before && is_dead() {
        tracing::info!(
            target: "clusterkit::raft", dead = %lost,
            "the controller's process is dead; starting an election"
        );
        raft.campaign(before.term).await;
    }
}

/// Returns true if the leader has sent a message since `lost_at` or still has a connection to this node. If
/// that connection ends, too, its end triggers another check.
fn may_be_heard(shared: &Shared, leader: Option<StoreId>, lost_at: Instant) -> bool {
    let spoke = shared.contacts().leader.is_some_and(|(store, at)| Some(store) == leader && at > lost_at);
    spoke || leader.is_some_and(|store| shared.transport().has_connection_from(store))
}

/// Returns the number of live voters that stand for election before this one.
fn candidate_rank(me: StoreId, dead: Option<StoreId>, topology: &Topology, raft: &RaftGroup) -> Option<u32> {
    let live = |store: &StoreId| topology.nodes.values().any(|node| node.store == *store && node.is_live());
    let view = raft.view();
    let mut candidates = view.voters.iter().filter(|store| Some(**store) != dead && live(store));
    u32::try_from(candidates.position(|store| *store == me)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn no_election_against_a_leader_that_is_still_connected() {
        let cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let nodes = (1..=3).map(|number| cluster.node(number).shared());
        let (leader, voters): (Vec<_>, Vec<_>) = nodes.partition(|shared| shared.is_active_controller());
        for shared in voters {
            let raft = shared.raft.get().unwrap();
            let before = raft.leadership();
            // Simulates one broken connection and a full accept queue: nobody seems to listen at the
            // leader's address.
            shared.book.note(leader[0].store, "nobody:7000");
            start_election_if_dead(shared, raft, &leader[0].node).await;
            tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
            assert_eq!(raft.leadership(), before);
            assert!(leader[0].is_active_controller());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_is_alive_if_it_sent_a_message_after_the_loss() {
        let cluster = Cluster::start(1).await;
        let (shared, leader) = (cluster.node(1).shared(), StoreId(7));
        let lost_at = shared.now();
        shared.contacts().leader = Some((leader, shared.now()));
        assert!(!may_be_heard(shared, Some(leader), lost_at), "the message arrived before the loss");
        tokio::time::sleep(Duration::from_millis(1)).await; // tidy: the clock is paused
        shared.contacts().leader = Some((leader, shared.now()));
        assert!(may_be_heard(shared, Some(leader), lost_at));
        assert!(!may_be_heard(shared, Some(StoreId(8)), lost_at), "the message came from another leader");
    }
}
