//! Reports why a starting node isn't ready yet.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::{Node, RaftRole, Topology};
use futures_util::future::join_all;

use super::message::kind;
use super::shared::{Phase, Shared};
use crate::coordinator::raft::RaftGroup;

/// The condition that a starting node waits for before it serves requests.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartWait {
    /// The node is looking for its cluster, or waiting for other nodes to form one.
    Cluster,
    /// The node can't reach a majority of the control plane's voters, or no controller is elected yet.
    Majority {
        /// Voters that the node can't reach: ids, or addresses if the ids aren't known yet.
        missing: Vec<String>,
    },
    /// The controller hasn't registered this run of the node yet.
    Registration,
    /// The node was drained, and waits until an operator lets it rejoin.
    Rejoin {
        /// Id of this node.
        node: NodeId,
    },
    /// The node leads partitions that it doesn't serve yet.
    Partitions {
        /// Number of partitions.
        count: usize,
    },
    /// Other nodes don't serve all of their partitions yet, so forwarded requests would have to wait.
    Leaders,
}

impl fmt::Display for StartWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("looking for its cluster"),
            Self::Majority { missing } if missing.is_empty() => {
                f.write_str("waiting for the election of a controller")
            }
            Self::Majority { missing } => {
                write!(
                    f,
                    "waiting for a majority of the control plane; no contact with {}",
                    missing.join(", ")
                )
            }
            Self::Registration => f.write_str("waiting for the controller to register it"),
            Self::Rejoin { node } => {
                write!(f, "this node was drained; to bring it back, run `clusterkit node rejoin {node}`")
            }
            Self::Partitions { count } => {
                write!(f, "waiting until it can serve {count} of the partitions that it leads")
            }
            Self::Leaders => f.write_str("waiting until other nodes serve their partitions"),
        }
    }
}

/// How long partitions can delay the readiness of a node. A partition that hangs must not keep clients from
/// the others.
const PARTITIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a starting node looks for a majority of its cluster before it answers from its last known
/// topology.
const LAST_KNOWN_AFTER: Duration = Duration::from_secs(5);
/// Timeout for asking another node whether it serves its partitions.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before nodes that don't serve their partitions yet are asked again.
const ASK_PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of nodes that are asked at the same time.
const ASKED_MAX: usize = 64;

/// Waits until this node and the other nodes serve their partitions, up to a time limit, and then marks the
/// node as started.
pub(super) async fn end_start(shared: Arc<Shared>) {
    let served = async {
        let (mut leases, mut topology) = (shared.leases_changed.subscribe(), shared.topology.subscribe());
        while shared.partitions_unserved() != Some(0) {
            tokio::select! {
                _ = leases.changed() => {}
                _ = topology.changed() => {}
            }
        }
        others_served(&shared).await;
    };
    // From now on, partitions no longer affect readiness, whether or not all are served.
    shared.stop.run_until_cancelled(tokio::time::timeout(PARTITIONS_TIMEOUT, served)).await;
    shared.has_served.store(true, Ordering::Relaxed);
    shared.leases_changed.send_replace(());
}

/// Asks the other leaders until each of them serves its partitions.
async fn others_served(shared: &Shared) {
    let mut serving = BTreeSet::new();
    loop {
        let topology = shared.topology();
        let leaders: BTreeSet<_> = topology.partitions.iter().filter_map(|it| it.leader.as_ref()).collect();
        let needs_asking = |node: &&Arc<Node>| {
            node.id != shared.node && leaders.contains(&node.id) && !serving.contains(&node.id)
        };
        let asked: Vec<_> = topology.nodes.values().filter(needs_asking).take(ASKED_MAX).collect();
        if asked.is_empty() {
            return;
        }
        let serves = asked.into_iter().map(|node| async move {
            let serves = shared.ask(&node.as_ref().into(), kind::SERVING, Bytes::new(), ASK_TIMEOUT).await;
            matches!(serves, Ok(true)).then(|| node.id.clone())
        });
        let responses = join_all(serves).await;
        let is_complete = responses.iter().all(Option::is_some);
        serving.extend(responses.into_iter().flatten());
        if !is_complete {
            tokio::time::sleep(ASK_PAUSE).await;
        }
    }
}

impl Shared {
    /// Returns what this node is waiting for. `None` if it has started or has stopped.
    pub(crate) fn start_wait(&self) -> Option<StartWait> {
        let phase = self.phase.borrow().clone();
        match phase {
            Phase::Looking => Some(StartWait::Cluster),
            Phase::Registering if self.awaits_rejoin.load(Ordering::Relaxed) => {
                Some(StartWait::Rejoin { node: self.node.clone() })
            }
            Phase::Registering if !self.hears_controller() => {
                Some(StartWait::Majority { missing: self.voters_unheard() })
            }
            Phase::Registering => Some(StartWait::Registration),
            Phase::Ready if self.has_served.load(Ordering::Relaxed) => None,
            Phase::Ready => Some(match self.partitions_unserved() {
                Some(0) | None => StartWait::Leaders,
                Some(count) => StartWait::Partitions { count },
            }),
            Phase::Stopped(_) => None,
        }
    }

    /// Returns the last topology of the previous run, if this node has been looking for a majority of its
    /// cluster for [`LAST_KNOWN_AFTER`] without success.
    pub(crate) fn last_known_topology(&self) -> Option<&Arc<Topology>> {
        let (topology, since) = self.last_known.get()?;
        let is_looking = matches!(*self.phase.borrow(), Phase::Registering);
        let is_kept_out = self.awaits_rejoin.load(Ordering::Relaxed);
        (is_looking && !is_kept_out && self.now().since(*since) >= LAST_KNOWN_AFTER).then_some(topology)
    }

    /// Returns true if this node is the controller, or has a connection from the controller.
    pub(super) fn hears_controller(&self) -> bool {
        let leadership = self.raft.get().map_or_default(RaftGroup::leadership);
        leadership.is_me
            || leadership.leader.is_some_and(|leader| self.transport().has_connection_from(leader))
    }

    fn voters_unheard(&self) -> Vec<String> {
        let Some(raft) = self.raft.get() else { return Vec::new() };
        let mut topology = self.topology();
        if let Some((last_known, _)) = self.last_known.get().filter(|_| topology.cluster.is_none()) {
            topology = Arc::clone(last_known);
        }
        // A starting node may know the addresses of the other nodes before it knows their ids.
        let name_or_addr = |store| {
            let known = topology.node_of_store(store);
            known.map(|node| node.id.to_string()).or_else(|| self.book.addr(store))
        };
        let mut voters = raft.voter_set().voters;
        if voters.is_empty() {
            let known = topology.nodes.values().filter(|node| node.role == RaftRole::Voter);
            voters = known.map(|node| node.store).collect();
        }
        voters.retain(|store| *store != self.store && !self.transport().has_connection_from(*store));
        let mut names: Vec<_> = voters.into_iter().filter_map(name_or_addr).collect();
        names.sort();
        names
    }

    /// Returns the number of partitions that this node leads but doesn't serve. `None` if the node isn't
    /// ready.
    pub(super) fn partitions_unserved(&self) -> Option<usize> {
        if !self.is_ready() {
            return None;
        }
        let topology = self.topology();
        let led = topology.partitions.iter().filter(|record| record.is_led_by(&self.node));
        Some(led.filter(|record| self.leases.lead(record.id).is_err()).count())
    }
}
