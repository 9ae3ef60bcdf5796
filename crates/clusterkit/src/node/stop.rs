//! Orderly stop of a node, without interruption for clients:
//!
//! 1. other nodes take over the partitions that it leads;
//! 2. the node reports that it isn't ready, and the program closes its ports. Requests that are running or
//!    still arrive are served and forwarded as before;
//! 3. another node becomes the controller, if this node was;
//! 4. the controller learns that the node has stopped, so that no write waits for its replicas;
//! 5. the node's tasks end.
//!
//! A drained node leads no partitions, so it starts with step 2.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::id::StoreId;
use clusterkit_core::topology::{Node, Topology};
use tokio::time::timeout;
use tracing::warn;

use super::agent::{self, heartbeat, send_to_controller};
use super::controller::ControllerInput;
use super::message::kind;
use super::shared::{Shared, StopReason};
use crate::coordinator::raft::RaftGroup;

/// Target of the log lines in this module.
const LOG: &str = "clusterkit::node";
/// How long other nodes may take to become leaders. Enough for a replica that is almost in sync.
const PARTITIONS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the program may take to close its ports, including the delay that it gives to load balancers.
const PORTS_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the handover of the control plane may take.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the control plane may take to record that this node has stopped.
const ANNOUNCE_STOPPED_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a message to the controller is repeated. A newly elected controller may not know yet that
/// it is one.
const REPEAT_PAUSE: Duration = Duration::from_millis(50);
/// How long tasks and hooks may take to end after their cancellation.
const TASKS_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops everything that this run has started, so that the next run isn't disturbed by its hooks and
/// writes. Every wait has a time limit; tasks that exceed it continue in the background.
pub(super) async fn shut_down(shared: &Arc<Shared>, reason: &StopReason) {
    if matches!(reason, StopReason::Asked | StopReason::Left) {
        shared.stop.run_until_cancelled(leave_in_order(shared, reason)).await;
    }
    if let Some(raft) = shared.raft.get() {
        raft.shutdown().await;
    }
    shared.abort();
    shared.events.close();
    shared.tracker.close();
    if let Some(raft) = shared.raft.get() {
        raft.close_files().await;
    }
    if timeout(TASKS_TIMEOUT, shared.tracker.wait()).await.is_err() {
        warn!(target: LOG, tasks = shared.tracker.len(), "stopping while hooks or tasks are still running; check for a hook that blocks its thread, and check the disk");
    }
}

async fn leave_in_order(shared: &Arc<Shared>, reason: &StopReason) {
    let has_left = matches!(reason, StopReason::Left);
    let has_controller = has_left || hand_over_partitions(shared).await;
    close_ports(shared).await;
    let Some(raft) = shared.raft.get() else { return };
    hand_over_control(shared, raft).await;
    if has_left {
        return agent::release(shared).await;
    }
    agent::seal(shared).await;
    // From now on, other nodes can take over even partitions that aren't sealed.
    shared.leases.support.end();
    if has_controller {
        announce_stopped(shared).await;
    }
}

/// Waits until other nodes have taken over this node's partitions, as far as possible. Returns false if
/// there is no controller to arrange that.
async fn hand_over_partitions(shared: &Shared) -> bool {
    let mut topology = shared.topology.subscribe();
    let handed_over = async {
        let mut controlled_at = shared.now();
        loop {
            let newest = Arc::clone(&topology.borrow_and_update());
            if shared.has_controller() {
                controlled_at = shared.now();
            }
            // Without a controller, no other node can become leader. A node that has just started may not
            // have heard from the controller yet.
            let has_controller = shared.now().since(controlled_at) < shared.patience();
            let is_known = newest.node(&shared.node).is_some_and(Node::is_stopping);
            let is_done = is_known && newest.partitions_to_hand_over(&shared.node).next().is_none();
            if is_done || !shared.is_registered() || is_alone(shared, &newest) || !has_controller {
                return has_controller;
            }
            if !is_known {
                let beat = heartbeat(shared);
                send_to_controller(shared, kind::STOPPING, &beat, ControllerInput::Stopping(beat.clone()));
            }
            drop(timeout(REPEAT_PAUSE, topology.changed()).await);
        }
    };
    let outcome = timeout(PARTITIONS_TIMEOUT, handed_over).await;
    if outcome.is_err() {
        let partitions = shared.topology().partitions_to_hand_over(&shared.node).count();
        warn!(
            target: LOG, partitions,
            "stopping while this node still leads partitions, because their other replicas are not in sync \
             or a hook hangs; clients have to wait for an election; next time, run `clusterkit node stop-check` first"
        );
    }
    outcome.unwrap_or(true)
}

/// Returns true if no other live node could notice that this one stops.
fn is_alone(shared: &Shared, topology: &Topology) -> bool {
    !topology.nodes.values().any(|node| node.id != shared.node && node.is_live())
}

/// Tells clients to use other nodes, and waits until the program has answered all running requests.
async fn close_ports(shared: &Shared) {
    shared.closing.cancel();
    shared.ports.close();
    if timeout(PORTS_TIMEOUT, shared.ports.wait()).await.is_err() {
        warn!(target: LOG, ports = shared.ports.len(), "stopping while ports of the program are still open; check for requests that do not end");
    }
}

/// Hands the control plane over to another node before this one stops, so that no election timeout is
/// needed.
async fn hand_over_control(shared: &Shared, raft: &RaftGroup) {
    if !raft.leadership().is_me {
        return;
    }
    // A node that has just stopped remains live in the topology until the controller records it, so also
    // check the connection.
    let stays = |store: StoreId| {
        store != shared.store
            && shared.transport().has_connection_from(store)
            && shared
                .topology()
                .node_of_store(store)
                .is_some_and(|node| node.is_live() && !node.is_stopping())
    };
    let handed_over = async {
        while raft.view().voters.iter().copied().any(stays) && raft.votes_for_itself().await {
            let leadership = raft.leadership();
            if let Some(successor) = raft.successor(stays) {
                // Fails only if the group has stopped, which ends the loop.
                drop(raft.transfer_leadership(successor).await);
            }
            drop(timeout(REPEAT_PAUSE, raft.leadership_changed(leadership)).await);
        }
    };
    if timeout(HAND_OVER_TIMEOUT, handed_over).await.is_err() {
        warn!(
            target: LOG,
            "handover of the control plane timed out; the other nodes will elect a controller; if this repeats, check the network and the disks of the voters"
        );
    }
}

/// Tells the controller that this node stops, and waits a short time until the topology contains it.
async fn announce_stopped(shared: &Shared) {
    let mut topology = shared.topology.subscribe();
    let noted = async {
        loop {
            let newest = Arc::clone(&topology.borrow_and_update());
            let is_noted = newest.node(&shared.node).is_none_or(|node| node.liveness.is_down());
            // This node is still the controller if no other node could take over, so there is no node to
            // tell.
            let is_controller = shared.controller() == Some(None);
            if is_noted || is_controller || !shared.is_registered() || is_alone(shared, &newest) {
                return;
            }
            let beat = heartbeat(shared);
            send_to_controller(shared, kind::STOPPED, &beat, ControllerInput::Stopped(beat.clone()));
            drop(timeout(REPEAT_PAUSE, topology.changed()).await);
        }
    };
    if timeout(ANNOUNCE_STOPPED_TIMEOUT, noted).await.is_err() {
        warn!(
            target: LOG,
            "the control plane did not record in time that this node stops; other nodes will detect the stop; if this repeats, check that a majority of the voters is reachable"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn a_failed_handover_is_repeated_with_another_voter() {
        let cluster = Cluster::start(3).await;
        tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
        let nodes = [1, 2, 3].map(|number| cluster.node(number).shared());
        let leader = nodes.iter().find(|node| node.is_active_controller()).unwrap();
        let raft = leader.raft.get().unwrap();
        let first = nodes.iter().find(|node| Some(node.store) == raft.successor(|_| true)).unwrap();
        let second = nodes.iter().find(|node| ![leader.store, first.store].contains(&node.store)).unwrap();
        cluster.net().partition(&[&[first.node.as_str()], &[leader.node.as_str(), second.node.as_str()]]);
        hand_over_control(leader, raft).await;
        tokio::time::sleep(REPEAT_PAUSE).await; // tidy: the clock is paused
        assert!(second.is_active_controller());
    }
}
