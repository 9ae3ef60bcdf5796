//! The faults and planned changes of demos.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use clusterkit::net::LinkFaults;
use clusterkit_api::cluster::Partition;
use clusterkit_client::Client;
use rustix::process::Signal;
use tokio::time::sleep;

use super::load::HOT;
use crate::dev::NODES_DEFAULT;
use crate::failure::{Failure, Result};
use crate::faults::BlockedDirections;
use crate::local_cluster::{LocalCluster, count_led};

/// Minimum number of nodes if one is drained: one more than the default number of replicas.
const NODES_OF_MOVE_MIN: u32 = 4;

/// Duration of the load before the fault.
const WARM_UP: Duration = Duration::from_secs(2);
/// Duration for which a process is frozen: longer than the failure detector waits.
const FREEZE: Duration = Duration::from_secs(3);

/// Time for which the old token of the clients stays valid, for requests that are on their way.
const TOKEN_OVERLAP: Duration = Duration::from_secs(2);
/// Duration for which a node is disconnected: longer than the timeout of a silent connection.
const CUT_OFF: Duration = Duration::from_secs(6);
/// The kinds of network partition, used in turn by the trials.
const CUTS: [BlockedDirections; 3] =
    [BlockedDirections::Both, BlockedDirections::Deaf, BlockedDirections::Mute];

/// A fault or a planned change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// A node joins, takes over partitions, and is drained again
    AddRemove,
    /// A node that leads partitions is drained, and its process ends
    Drain,
    /// A node hangs for three seconds; measures partitions that it does not lead
    FreezeFollower,
    /// A node hangs for three seconds; measures partitions that it leads
    FreezeLeader,
    /// All processes are killed and started again
    KillAll,
    /// The process of the controller is killed
    KillController,
    /// A node that leads partitions, but is not the controller, is killed
    KillLeader,
    /// All load goes to one partition, whose leader is drained
    MoveHot,
    /// A leader is disconnected from the other nodes for six seconds
    Partition,
    /// The controller is disconnected from the other nodes for six seconds
    PartitionController,
    /// A new node joins, and an old node that leads partitions is drained
    Replace,
    /// Each node in turn is stopped and started again
    RollingRestart,
    /// With TLS: the CA, all certificates and the token of the clients are replaced
    RotateCredentials,
}

impl Scenario {
    /// Returns whether this is a planned change by an operator, which must not cause errors for clients.
    pub(super) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::AddRemove
                | Self::Drain
                | Self::MoveHot
                | Self::Replace
                | Self::RollingRestart
                | Self::RotateCredentials
        )
    }

    /// Returns the number of nodes of the cluster: `wanted` or the default.
    ///
    /// Fails if the scenario needs more nodes than wanted.
    pub(super) fn nodes(self, wanted: Option<u32>) -> Result<u32> {
        let least = match self {
            Self::Drain | Self::MoveHot => NODES_OF_MOVE_MIN,
            Self::FreezeFollower | Self::Partition | Self::PartitionController => 2,
            _ => 1,
        };
        let nodes = wanted.unwrap_or(NODES_DEFAULT.max(least));
        if nodes < least { Err(Failure::TooFewNodes { least }) } else { Ok(nodes) }
    }

    /// Returns whether the scenario needs network faults.
    pub(super) fn cuts(self) -> bool {
        matches!(self, Self::Partition | Self::PartitionController)
    }
}

/// The time of a fault, and the partitions that it affects.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) at: Instant,
    pub(super) partitions: BTreeSet<u32>,
}

/// Injects the fault of a trial under load, and waits until the cluster has recovered. The load continues for `after`
/// before a killed node is restarted, or after the fault has ended.
pub(super) async fn run(
    scenario: Scenario,
    trial: u32,
    fleet: &mut LocalCluster,
    client: &Client,
    after: Duration,
) -> Result<Fault> {
    sleep(WARM_UP).await;
    let (controller, topology) = (fleet.controller().await?, fleet.topology().await?);
    // The controller, or the other node that leads the most partitions.
    let hits_controller = matches!(scenario, Scenario::KillController | Scenario::PartitionController);
    let nodes = fleet.running().into_iter().filter(|index| (Some(*index) == controller) == hits_controller);
    let victim = nodes.max_by_key(|index| count_led(&topology, fleet.name(*index)));
    let victim = victim.or(controller).unwrap_or_default();
    let is_affected = |partition: &&Partition| match scenario {
        Scenario::MoveHot => partition.id == HOT,
        Scenario::FreezeFollower => partition.leader.as_deref() != Some(fleet.name(victim)),
        Scenario::FreezeLeader
        | Scenario::KillController
        | Scenario::KillLeader
        | Scenario::Partition
        | Scenario::PartitionController => partition.leader.as_deref() == Some(fleet.name(victim)),
        _ => true,
    };
    let partitions = topology.partitions.iter().filter(is_affected).map(|partition| partition.id).collect();
    let fault = Fault { at: Instant::now(), partitions };
    match scenario {
        Scenario::AddRemove => {
            let newest = add(fleet).await?;
            drain(fleet, newest).await?;
        }
        Scenario::Drain => drain(fleet, victim).await?,
        Scenario::FreezeFollower | Scenario::FreezeLeader => {
            fleet.signal(victim, Signal::STOP)?;
            sleep(FREEZE).await;
            fleet.signal(victim, Signal::CONT)?;
            sleep(after).await;
        }
        Scenario::KillAll => {
            fleet.kill_all().await?;
            for index in 0..fleet.plans.len() {
                fleet.begin(index)?;
            }
            sleep(after).await;
        }
        Scenario::KillController | Scenario::KillLeader => {
            fleet.kill(victim).await?;
            sleep(after).await;
            fleet.begin(victim)?;
        }
        Scenario::MoveHot => {
            let hot = topology.partitions.iter().find(|partition| partition.id == HOT);
            let leader = hot.and_then(|partition| fleet.index_of(partition.leader.as_deref()?));
            drain(fleet, leader.unwrap_or_default()).await?;
        }
        Scenario::Partition | Scenario::PartitionController => {
            let cut = CUTS[(trial as usize - 1) % CUTS.len()];
            fleet.send_faults(|node, other| cut.between(victim, node, other)).await?;
            sleep(CUT_OFF).await;
            fleet.send_faults(|_, _| LinkFaults::default()).await?;
            sleep(after).await;
        }
        Scenario::Replace => {
            add(fleet).await?;
            drain(fleet, victim).await?;
        }
        Scenario::RollingRestart => {
            for index in fleet.running() {
                fleet.stop(index).await?;
                fleet.begin(index)?;
                fleet.until_whole().await?;
            }
        }
        Scenario::RotateCredentials => {
            for _ in 0..2 {
                fleet.rotate_credentials(client, TOKEN_OVERLAP).await?;
            }
            sleep(after).await;
        }
    }
    fleet.until_whole().await?;
    Ok(fault)
}

/// Drains a node, and waits until its process has ended.
async fn drain(fleet: &mut LocalCluster, index: usize) -> Result {
    fleet.drain(index).await?;
    fleet.ended(index).await
}

/// Adds a node, and waits until it leads partitions and the cluster is healthy.
async fn add(fleet: &mut LocalCluster) -> Result<usize> {
    let newest = fleet.add()?;
    let name = fleet.name(newest).to_owned();
    fleet.until("rebalanced to the new node", move |topology| count_led(topology, &name) > 0).await?;
    fleet.until_whole().await?;
    Ok(newest)
}
