//! An operator of the cluster, who removes and replaces nodes that are lost for good, and changes the number
//! of replicas. Each command is repeated until the topology shows its effect.

use std::collections::BTreeSet;
use std::time::Duration;

use clusterkit::{ClusterKit, NodeId};
use clusterkit_core::topology::MembershipStage;
use clusterkit_sim::cluster::Cluster;

use crate::run::Node;
use crate::supervisor::Supervisor;

/// Time between two checks of the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Default number of replicas of a partition.
pub(crate) const COPIES: u32 = 3;

/// Commands that are not carried out yet.
#[derive(Debug)]
pub(crate) struct Operator {
    lost: BTreeSet<u32>,
    copies: u32,
    check_at: Duration,
}

impl Default for Operator {
    fn default() -> Self {
        Self { lost: BTreeSet::new(), copies: COPIES, check_at: Duration::ZERO }
    }
}

impl Operator {
    /// Removes the node of a machine that is lost, and then starts it as a new node.
    pub(crate) fn replace(&mut self, number: u32) {
        self.lost.insert(number);
    }

    /// Sets the number of replicas of each partition.
    pub(crate) fn set_copies(&mut self, copies: u32) {
        self.copies = copies;
    }

    /// Returns true if all lost nodes were replaced.
    pub(crate) fn is_idle(&self) -> bool {
        self.lost.is_empty()
    }

    /// Checks the effects of the commands, and repeats them if necessary.
    pub(crate) fn step(&mut self, cluster: &mut Cluster<Node>, supervisor: &mut Supervisor) {
        let now = cluster.elapsed();
        if now < self.check_at {
            return;
        }
        self.check_at = now + POLL_INTERVAL;
        let Some((asked, kit)) = ready(cluster) else { return };
        let topology = kit.topology();
        for number in self.lost.clone() {
            let lost = NodeId::new(&format!("node-{number}")).expect("a valid name");
            if topology.node(&lost).is_none() {
                self.lost.remove(&number);
                supervisor.start_at(number, now);
                continue;
            }
            drop(cluster.spawn_on(asked, |node| async move { node.kit.admin().remove(&lost, true).await }));
        }
        // A drained node stays idle until its drain is cancelled.
        let left = topology.nodes.values().filter(|node| node.stage == MembershipStage::Left);
        for idle in left.map(|node| node.id.clone()) {
            drop(cluster.spawn_on(asked, |node| async move { node.kit.admin().cancel_drain(&idle).await }));
        }
        let copies = self.copies;
        if topology.cluster.as_ref().is_some_and(|cluster| cluster.config.replication_factor != copies) {
            drop(cluster.spawn_on(asked, move |node| async move {
                node.kit.admin().set_replication_factor(copies).await
            }));
        }
    }
}

/// Returns a node that can forward commands to the controller.
fn ready(cluster: &Cluster<Node>) -> Option<(u32, ClusterKit)> {
    let up = cluster.running().into_iter().filter_map(|number| Some((number, cluster.node(number)?.kit)));
    up.into_iter().find(|(_, kit)| kit.protocol().control_plane().controller.is_some())
}
