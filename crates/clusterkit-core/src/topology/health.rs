//! Health of the cluster: a state in one word and the reasons for it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::{DataLoss, NodeStatus, Partition, PartitionHealth, Topology, UnavailableReplica};
use crate::handoff;
use crate::id::{NodeId, PartitionId};
use crate::text::counted;

/// Health of the cluster. The HTTP interface, the command line and the metrics all report this value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Overall state.
    pub state: HealthState,
    /// Reasons for the state, most severe first. Empty if the cluster is healthy.
    pub reasons: Vec<HealthReason>,
}

impl Health {
    /// Creates the health that results from `reasons`. The most severe reason determines the state.
    #[must_use]
    pub fn of(mut reasons: Vec<HealthReason>) -> Self {
        reasons.sort_by_key(|reason| core::cmp::Reverse(reason.severity()));
        let state = reasons.iter().map(HealthReason::severity).max().unwrap_or(HealthState::Healthy);
        Self { state, reasons }
    }

    /// Adapts the health to a node that is still starting. Such a node doesn't know yet whether a cluster
    /// has formed, so the reason [`HealthReason::NotFormed`] is replaced by [`HealthReason::NodeStarting`].
    #[must_use]
    pub fn of_starting(mut self, waits_for: String) -> Self {
        self.reasons.retain(|reason| *reason != HealthReason::NotFormed);
        self.reasons.insert(0, HealthReason::NodeStarting { waits_for });
        Self { state: HealthState::Unavailable, reasons: self.reasons }
    }

    /// Returns true if nothing is wrong.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.state == HealthState::Healthy
    }
}

/// Overall state of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum HealthState {
    /// Every partition has a leader and all its replicas.
    Healthy,
    /// Everything works, but with fewer replicas or nodes than configured, or with a warning.
    Degraded,
    /// Something doesn't work: some partitions can't be written, or the topology can't be changed.
    Unavailable,
}

impl HealthState {
    /// Returns the name used in output for people and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Reason why the cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HealthReason {
    /// The cluster has not formed yet.
    NotFormed,
    /// The topology can't be changed, because this node has no contact with a majority of the voters.
    NoController,
    /// The topology can't be changed, because a majority needs the disk of the controller, which doesn't respond. Only the
    /// controller reports this.
    ControllerDiskHangs,
    /// Partitions have no leader, because all replicas with every acknowledged write are unavailable.
    DataMissing {
        /// Number of affected partitions.
        partitions: u32,
        /// Unavailable replicas that are complete. One of them for each partition is enough to restore the
        /// data.
        copies: Vec<UnavailableReplica>,
        /// True if an operator has accepted the loss for all these partitions, so that any live replica can lead.
        is_accepted: bool,
    },
    /// Partitions lost acknowledged writes because an operator accepted the data loss.
    DataLossAccepted {
        /// Number of affected partitions.
        partitions: u32,
    },
    /// Partitions have no leader.
    Leaderless {
        /// Number of affected partitions.
        partitions: u32,
    },
    /// Partitions can't be written until another replica is back. Linearizable reads can fail too.
    BelowMinInSync {
        /// Number of affected partitions.
        partitions: u32,
    },
    /// The disk of a node is nearly full. Writes that add data to its partitions are refused.
    DiskFull {
        /// Node with the full disk.
        node: NodeId,
        /// Free space on the disk, in bytes.
        free_bytes: u64,
        /// Free space at which such writes are accepted again, in bytes.
        needed_bytes: u64,
    },
    /// The disk of a node is getting full, or is full but stops no writes, because the node has no in-sync replica.
    DiskScarce {
        /// Node that is short of disk space.
        node: NodeId,
        /// Free space on the disk, in bytes.
        free_bytes: u64,
        /// Free space below which writes that add data are refused, in bytes.
        reserve_bytes: u64,
    },
    /// A hook has exceeded its deadline and still runs.
    HookOverran {
        /// Node that runs the hook.
        node: NodeId,
        /// Stage that the hook belongs to.
        stage: handoff::Stage,
        /// Partition that the hook runs for. If the hook is late for several partitions, the one with the
        /// lowest number.
        partition: PartitionId,
        /// Number of partitions for which the hook is late.
        partitions: u32,
    },
    /// A node is not available.
    NodeDown {
        /// Name of the node.
        node: NodeId,
        /// Status of the node, for example suspect or dead.
        status: NodeStatus,
    },
    /// A node is being drained.
    NodeLeaving {
        /// Node that is leaving.
        node: NodeId,
    },
    /// Partitions have fewer in-sync replicas than configured.
    UnderReplicated {
        /// Number of affected partitions.
        partitions: u32,
        /// Configured number of replicas.
        wanted: u32,
        /// True if there are fewer nodes than configured replicas, so that only more nodes solve the
        /// problem.
        too_few_nodes: bool,
    },
    /// The node that reports this health has waited for a newer topology for `dead_after`, so its view is outdated.
    NodeLags,
    /// The node that reports this health is still starting and knows little about the cluster yet.
    NodeStarting {
        /// Reason for the wait, for example "waiting for a majority of the control plane".
        waits_for: String,
    },
}

impl HealthReason {
    /// Returns how severe the reason is.
    #[must_use]
    pub fn severity(&self) -> HealthState {
        self.severity_and_code().0
    }

    /// Returns a stable code for programs.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.severity_and_code().1
    }

    fn severity_and_code(&self) -> (HealthState, &'static str) {
        match self {
            Self::NotFormed => (HealthState::Unavailable, "not_formed"),
            Self::NoController => (HealthState::Unavailable, "no_controller"),
            Self::ControllerDiskHangs => (HealthState::Unavailable, "controller_disk_hangs"),
            Self::DataMissing { .. } => (HealthState::Unavailable, "data_missing"),
            Self::DataLossAccepted { .. } => (HealthState::Degraded, "data_given_up"),
            Self::Leaderless { .. } => (HealthState::Unavailable, "leaderless"),
            Self::BelowMinInSync { .. } => (HealthState::Unavailable, "below_min_in_sync"),
            Self::DiskFull { .. } => (HealthState::Unavailable, "disk_full"),
            Self::DiskScarce { .. } => (HealthState::Degraded, "disk_scarce"),
            Self::HookOverran { .. } => (HealthState::Degraded, "hook_overran"),
            Self::NodeDown { .. } => (HealthState::Degraded, "node_down"),
            Self::NodeLeaving { .. } => (HealthState::Degraded, "node_leaving"),
            Self::UnderReplicated { .. } => (HealthState::Degraded, "under_replicated"),
            Self::NodeLags => (HealthState::Degraded, "node_lags"),
            Self::NodeStarting { .. } => (HealthState::Unavailable, "node_starting"),
        }
    }
}

impl fmt::Display for HealthReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFormed => f.write_str("the cluster has not formed yet"),
            Self::ControllerDiskHangs => {
                f.write_str("the disk of this node doesn't respond, so the node can't change the cluster")
            }
            Self::NodeLags => f.write_str("this node lags behind the controller, so its view is outdated"),
            Self::NoController => f.write_str(
                "this node has no contact with a majority of the voters, so it can't change the cluster",
            ),
            Self::DataMissing { partitions, copies, is_accepted } => {
                write!(f, "{} no complete copy available", partitions_have(*partitions))?;
                for (number, copy) in copies.iter().enumerate() {
                    let separator = if number == 0 { "; complete copies are on: " } else { ", " };
                    write!(f, "{separator}{}", copy.node)?;
                    if copy.is_exchanged {
                        write!(f, " (with its earlier data directory, store {})", copy.store)?;
                    }
                }
                f.write_str(if *is_accepted {
                    "; the data loss is accepted, but a partition needs a live replica; start one of its nodes, with \
                     an empty data directory only if the data is lost"
                } else {
                    "; bring a complete copy back, or accept the data loss with `clusterkit data-loss accept`"
                })
            }
            Self::DataLossAccepted { partitions } => write!(
                f,
                "{} lost acknowledged writes, because an operator accepted the data loss; to clear this \
                 warning, run `clusterkit data-loss dismiss`",
                counted(partitions, "partition")
            ),
            Self::Leaderless { partitions } => write!(f, "{} no leader", partitions_have(*partitions)),
            Self::BelowMinInSync { partitions } => {
                write!(f, "{} cannot be written until another copy is back", counted(partitions, "partition"))
            }
            Self::DiskFull { node, free_bytes, needed_bytes } => {
                let (free, needed) = (free_bytes >> 20, needed_bytes >> 20);
                write!(
                    f,
                    "the disk of {node} is nearly full ({free} MiB free): writes that add data are refused \
                     until {needed} MiB are free; make room on the disk, or delete data unless deletes are refused too"
                )
            }
            Self::DiskScarce { node, free_bytes, reserve_bytes } => {
                let (free, reserve) = (free_bytes >> 20, reserve_bytes >> 20);
                write!(
                    f,
                    "the disk of {node} is short of space ({free} MiB free): below {reserve} MiB, writes that \
                     add data to its replicas are refused; delete data or make room on the disk"
                )
            }
            Self::HookOverran { node, stage, partition, partitions: 1 } => {
                write!(f, "{stage} of {partition} on {node} is past its deadline")
            }
            Self::HookOverran { node, stage, partition, partitions } => {
                let others = partitions.saturating_sub(1);
                write!(f, "{stage} of {partition} and {others} more on {node} is past its deadline")
            }
            Self::NodeDown { node, status } => write!(f, "{node} is {status}"),
            Self::NodeLeaving { node } => write!(f, "{node} is leaving"),
            Self::NodeStarting { waits_for } => write!(f, "the contacted node is starting: {waits_for}"),
            Self::UnderReplicated { partitions, wanted, too_few_nodes } => {
                let cause = if *too_few_nodes { " (there are fewer nodes than replicas)" } else { "" };
                write!(
                    f,
                    "{} fewer than {}{cause}",
                    partitions_have(*partitions),
                    counted(wanted, "in-sync replica")
                )
            }
        }
    }
}

fn partitions_have(count: u32) -> String {
    alloc::format!("{} {}", counted(count, "partition"), if count == 1 { "has" } else { "have" })
}

impl Topology {
    /// Returns the health of the cluster. `has_controller` says whether this node can reach a controller.
    #[must_use]
    pub fn health(&self, has_controller: bool) -> Health {
        let mut reasons = Vec::new();
        if self.cluster.is_none() {
            reasons.push(HealthReason::NotFormed);
        } else if !has_controller {
            reasons.push(HealthReason::NoController);
        }
        self.partition_reasons(&mut reasons);
        for node in self.nodes.values() {
            match node.status() {
                NodeStatus::Alive | NodeStatus::Left => {}
                NodeStatus::Leaving => reasons.push(HealthReason::NodeLeaving { node: node.id.clone() }),
                status => reasons.push(HealthReason::NodeDown { node: node.id.clone(), status }),
            }
        }
        self.overrun_reasons(&mut reasons);
        Health::of(reasons)
    }

    fn partition_reasons(&self, reasons: &mut Vec<HealthReason>) {
        let count = |is_counted: &dyn Fn(&Partition) -> bool| {
            let count = self.partitions.iter().filter(|record| is_counted(record)).count();
            u32::try_from(count).unwrap_or(u32::MAX)
        };
        let in_health = |health| count(&|record| self.partition_health(record) == health);
        let lacking = count(&|record| record.lacks_data(self));
        let lossy = count(&|record| record.loss == DataLoss::Suffered);
        let leaderless = in_health(PartitionHealth::Leaderless).saturating_sub(lacking);
        let blocked = in_health(PartitionHealth::BelowMinInSync);
        let under_replicated = in_health(PartitionHealth::UnderReplicated);
        let records = self.partitions.iter().filter(|record| record.lacks_data(self));
        let is_accepted = records.clone().all(|record| record.loss == DataLoss::Accepted);
        let copies: BTreeSet<_> =
            records.flat_map(|record| record.unavailable_complete_replicas(self)).collect();
        let copies = copies.into_iter().collect();
        let wanted = self.cluster.as_ref().map_or(0, |cluster| cluster.config.replication_factor);
        let too_few_nodes = self.replication_factor_effective() < wanted;
        let counted = [
            (lacking, HealthReason::DataMissing { partitions: lacking, copies, is_accepted }),
            (lossy, HealthReason::DataLossAccepted { partitions: lossy }),
            (leaderless, HealthReason::Leaderless { partitions: leaderless }),
            (blocked, HealthReason::BelowMinInSync { partitions: blocked }),
            (
                under_replicated,
                HealthReason::UnderReplicated { partitions: under_replicated, wanted, too_few_nodes },
            ),
        ];
        reasons.extend(counted.into_iter().filter(|(count, _)| *count > 0).map(|(_, reason)| reason));
    }

    /// Adds one reason for each late hook of each node, however many partitions wait for the hook.
    fn overrun_reasons(&self, reasons: &mut Vec<HealthReason>) {
        let mut late = BTreeMap::<_, (PartitionId, u32)>::new();
        for record in &self.partitions {
            if let Some(overrun) = &record.overrun {
                let (_, count) = late.entry((&overrun.node, overrun.stage)).or_insert((record.id, 0));
                *count += 1;
            }
        }
        reasons.extend(late.into_iter().map(|((node, stage), (partition, partitions))| {
            HealthReason::HookOverran { node: node.clone(), stage, partition, partitions }
        }));
    }
}
