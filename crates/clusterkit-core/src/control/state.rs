//! The replicated state machine of the control plane.

use alloc::sync::Arc;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::apply::{cancel_transfer, record_late_hook, revoke};
use super::command::{Applied, Command, CommandResult, Rejected};
use crate::access::{Access, AccessChange, TokenHash};
use crate::id::{Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use crate::topology::{Node, Partition, Topology};

/// The recorded `dead_after` before the first [`Command::SetDeadAfter`]. Must not change, even if the default does.
const DEAD_AFTER_INITIAL: Duration = Duration::from_secs(1);
/// Percentage of `dead_after` for which a heartbeat grants support. The rest allows for the rates of clocks.
const SUPPORT_PERCENT: u32 = 90;

/// State of the control plane, changed only by commands of its log.
///
/// Invariants:
/// - the same commands in the same order give the same state, on every machine and in every release;
/// - a rejected command changes nothing, or, if its [`Rejected`] variant says so, the version of one
///   partition's record and the handover that it cancels;
/// - `topology.version` grows with every change that a watcher can see;
/// - every partition keeps the invariants of [`Partition`], and `topology` those of [`Topology`];
/// - no replica has a uid above `uid_last`.
///
/// [`check`](Self::check) verifies a state that was decoded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlState {
    /// The topology that nodes and clients see.
    pub topology: Topology,
    /// Highest replica uid assigned so far.
    pub(super) uid_last: ReplicaUid,
    /// Highest incarnation of any removed node. A removed node that registers again starts above it, so that
    /// messages about its earlier runs can't be mistaken for messages about the new run.
    pub(super) incarnation_removed: Incarnation,
    /// Certificate authorities, roles, users and tokens of the cluster.
    pub access: Arc<Access>,
    /// Value of the last [`Command::SetDeadAfter`].
    pub(super) dead_after: Option<Duration>,
}

impl ControlState {
    /// Applies one command.
    ///
    /// Deterministic: the result depends only on the state and the command.
    ///
    /// # Errors
    ///
    /// Returns why the command was rejected. Applying it again to the same state gives the same result.
    pub fn apply(&mut self, command: &Command) -> Result<Applied, Rejected> {
        match command {
            Command::FormCluster { cluster, members, table } => {
                self.change_topology(&|state| state.form_cluster(cluster, members, table))
            }
            Command::RegisterNode { registration, replace } => {
                self.change_topology(&|state| state.register_node(registration, *replace))
            }
            Command::SetLiveness { changes } => self.change_topology(&|state| state.set_liveness(changes)),
            Command::Elect { partition, version, leader, by_position } => {
                self.change_record(*partition, *version, &|state, record| {
                    state.elect(record, leader, *by_position)
                })
            }
            Command::ElectUnclean { partition, version, leader, statuses } => {
                self.change_record(*partition, *version, &|state, record| {
                    state.elect_unclean(record, leader, statuses)
                })
            }
            Command::SetInSync(proposal) => {
                self.change_record(proposal.partition, proposal.version, &|state, record| {
                    state.set_in_sync(record, proposal)
                })
            }
            Command::StartMove { partition, version, movement } => {
                self.change_record(*partition, *version, &|state, record| state.start_move(record, movement))
            }
            Command::FinishMove { partition, version } => {
                self.change_record(*partition, *version, &|state, record| state.finish_move(record))
            }
            Command::AbortMove { partition, version } => {
                self.change_record(*partition, *version, &|state, record| state.abort_move(record))
            }
            Command::BeginTransfer { partition, version, target } => {
                self.change_record(*partition, *version, &|state, record| {
                    state.begin_transfer(record, target)
                })
            }
            Command::CancelTransfer { partition, version } => {
                self.change_record(*partition, *version, &|_, record| cancel_transfer(record))
            }
            Command::Handoff { partition, version, epoch, from, .. } => {
                self.change_record(*partition, *version, &|state, record| state.handoff(record, *epoch, from))
            }
            Command::Resign { partition, version, epoch, node } => {
                self.change_record(*partition, *version, &|state, record| state.resign(record, *epoch, node))
            }
            Command::Taint { partition, version, node, incarnation } => {
                self.change_record(*partition, *version, &|state, record| {
                    state.taint(record, node, *incarnation)
                })
            }
            Command::ReplaceReplica { partition, version, node, incarnation } => {
                self.change_record(*partition, *version, &|state, record| {
                    state.renew_replica(record, node, *incarnation)
                })
            }
            Command::Revoke { partition, version, epoch } => {
                self.change_record(*partition, *version, &|_, record| revoke(record, *epoch))
            }
            Command::RecordLateHook { partition, version, overrun } => {
                self.change_record(*partition, *version, &|_, record| record_late_hook(record, overrun))
            }
            Command::DropReplica { partition, version, node } => {
                self.change_record(*partition, *version, &|state, record| state.drop_replica(record, node))
            }
            Command::Drain { node } => self.change_topology(&|state| state.drain(node)),
            Command::CancelDrain { node } => self.change_topology(&|state| state.cancel_drain(node)),
            Command::Leave { node } => self.change_topology(&|state| state.leave(node)),
            Command::RemoveNode { node, force } => {
                self.change_topology(&|state| state.remove_node(node, *force))
            }
            Command::SetReplicationFactor { replication_factor } => self.change_topology(&|state| {
                state.change_config(|config| config.replication_factor = *replication_factor)
            }),
            Command::SetMinInSync { min_in_sync } => {
                self.change_topology(&|state| state.set_min_in_sync(*min_in_sync))
            }
            Command::LowerMinInSync { partition, version } => {
                self.change_record(*partition, *version, &|state, record| state.lower_min_in_sync(record))
            }
            Command::RaiseMinInSync { partition, version } => {
                self.change_record(*partition, *version, &|state, record| state.raise_min_in_sync(record))
            }
            Command::RaiseMinInSyncPartly { partition, version } => {
                self.change_record(*partition, *version, &|state, record| {
                    state.raise_min_in_sync_partly(record)
                })
            }
            Command::AcceptLoss { partitions } => {
                self.change_topology(&|state| state.accept_loss(partitions))
            }
            Command::DismissLoss { partitions } => {
                self.change_topology(&|state| state.dismiss_loss(partitions))
            }
            Command::ChangeAccess { change, by } => self.change_access(change, by.as_ref()),
            Command::SetDeadAfter { dead_after } => self.set_dead_after(*dead_after),
        }
    }

    /// Returns the longest support that a controller with this `dead_after` may grant. A later controller waits only
    /// for the recorded timeout, so a longer one doesn't count yet (rule F1).
    #[must_use]
    pub fn support_span(&self, dead_after: Duration) -> Duration {
        dead_after.min(self.dead_after()) / 100 * SUPPORT_PERCENT
    }

    /// Returns the recorded failure detection timeout. All support that was granted so far ends within this time.
    #[must_use]
    pub fn dead_after(&self) -> Duration {
        self.dead_after.unwrap_or(DEAD_AFTER_INITIAL)
    }

    fn set_dead_after(&mut self, dead_after: Duration) -> CommandResult {
        self.topology.cluster.as_ref().ok_or(Rejected::NotFormed)?;
        let is_changed = self.dead_after.replace(dead_after) != Some(dead_after);
        Ok(if is_changed { Applied::Changed } else { Applied::Unchanged })
    }

    fn change_access(&mut self, change: &AccessChange, by: Option<&TokenHash>) -> CommandResult {
        if self.topology.cluster.is_none() {
            return Err(Rejected::NotFormed);
        }
        by.map_or(Ok(()), |token| self.access.check_administrator(token))?;
        let is_changed = Arc::make_mut(&mut self.access).apply(change)?;
        Ok(if is_changed { Applied::Changed } else { Applied::Unchanged })
    }

    /// Applies `change` to the record of `partition` if its version is `version`. After a rejection the record
    /// stays as it was, unless `change` has increased its version. `change` must not change the rest of the topology.
    ///
    /// The cost doesn't depend on the number of partitions, because a failover has one command for each of
    /// thousands of them. `change` is `dyn` here and below, so that these functions are compiled only once.
    fn change_record(
        &mut self,
        partition: PartitionId,
        version: PartitionVersion,
        change: &dyn Fn(&mut Self, &mut Partition) -> CommandResult,
    ) -> CommandResult {
        let mut record = self.partition_at(partition, version)?.clone();
        let outcome = change(self, &mut record);
        if outcome == Ok(Applied::Changed) {
            record.version = version.next();
        }
        if record.version != version {
            record.assert_invariants();
            let topology = &mut self.topology;
            topology.version = topology.version.next();
            if routes_differ(&topology.partitions[partition.index()], &record) {
                topology.route_version = topology.route_version.next();
            }
            topology.partitions[partition.index()] = Arc::new(record);
        }
        outcome
    }

    /// Applies a change that may affect any record. Increases the topology version if anything differs afterwards,
    /// and the route version if data needed for routing differs.
    fn change_topology(&mut self, change: &dyn Fn(&mut Self) -> CommandResult) -> CommandResult {
        let before = self.topology.clone();
        let outcome = change(self);
        let delta = self.topology.diff(&before);
        let nodes_changed = !delta.nodes_changed.is_empty() || !delta.nodes_removed.is_empty();
        if delta.cluster.is_none() && !nodes_changed && delta.partitions_changed.is_empty() {
            return outcome;
        }
        self.topology.version = before.version.next();
        delta.partitions_changed.iter().for_each(|record| record.assert_invariants());
        let node_differs = |new: &Arc<Node>| {
            let old = before.node(&new.id);
            old.is_none_or(|old| (&old.node_addr, &old.public_addr) != (&new.node_addr, &new.public_addr))
        };
        let partition_differs =
            |new: &Arc<Partition>| before.partition(new.id).is_none_or(|old| routes_differ(old, new));
        let routes_changed = delta.cluster.is_some()
            || !delta.nodes_removed.is_empty()
            || delta.nodes_changed.iter().any(node_differs)
            || delta.partitions_changed.iter().any(partition_differs);
        if routes_changed {
            self.topology.route_version = before.route_version.next();
        }
        outcome
    }

    /// Returns the record of `node` for a change.
    pub(super) fn node_mut(&mut self, node: &NodeId) -> Result<&mut Node, Rejected> {
        let record = self.topology.nodes.get_mut(node).map(Arc::make_mut);
        record.ok_or_else(|| Rejected::UnknownNode { node: node.clone() })
    }

    /// Returns the record of `partition` if its version is `version`.
    pub(super) fn partition_at(
        &self,
        partition: PartitionId,
        version: PartitionVersion,
    ) -> Result<&Partition, Rejected> {
        let record = self.topology.partition(partition).ok_or(Rejected::UnknownPartition { partition })?;
        if record.version != version {
            return Err(Rejected::StaleVersion { partition, current: record.version });
        }
        Ok(record)
    }

    pub(super) fn next_uid(&mut self) -> ReplicaUid {
        self.uid_last = self.uid_last.next();
        self.uid_last
    }

    /// Returns the minimum of in-sync replicas for a partition that has all its replicas.
    pub(super) fn min_in_sync_wanted(&self) -> u32 {
        self.min_in_sync_for(usize::MAX)
    }

    /// Returns the minimum of in-sync replicas for a partition with `copies` replicas. Replicas beyond the
    /// replication factor don't count.
    pub(super) fn min_in_sync_for(&self, copies: usize) -> u32 {
        let copies = u32::try_from(copies).unwrap_or(u32::MAX);
        let copies = self.topology.replication_factor_effective().min(copies);
        self.topology.cluster.as_ref().map_or(1, |cluster| cluster.config.min_in_sync_of(copies))
    }
}

/// Returns true if two versions of a partition's record differ in data that is needed for routing.
fn routes_differ(old: &Partition, new: &Partition) -> bool {
    old.leader != new.leader || old.epoch != new.epoch || old.replicas != new.replicas
}
