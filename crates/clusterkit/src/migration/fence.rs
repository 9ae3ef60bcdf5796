//! Ties each copy to a version of the partition's record, and checks whether the copy is still valid.

use clusterkit_core::id::{ClusterId, Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use clusterkit_core::topology::{Partition, Topology};
use clusterkit_wire::grpc::migration::v1;
use tonic::Status;

use super::refusal;

/// The node that copies a partition, according to the partition's record.
///
/// You don't need this if the leader sends its writes with [`Permit::replicate`](crate::Permit::replicate).
/// If clients write the replicas themselves, the source of a copy can use the version to refuse writes that
/// were routed without the new replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyTarget {
    /// The node that receives the copy.
    pub node: NodeId,
    /// Id of the replica on that node.
    pub uid: ReplicaUid,
    /// Incarnation (run) of that node.
    pub incarnation: Incarnation,
    /// How often the replica had fallen out of the in-sync set when the copy began.
    pub lapses: u64,
    /// The epoch in which the copy is made.
    pub epoch: Epoch,
    /// The version of the partition's record on which the copy is based.
    pub version: PartitionVersion,
}

/// Identity of a copy. Both sides compare it with their own topology.
#[derive(Debug, Clone)]
pub(super) struct Fence {
    pub(super) partition: PartitionId,
    cluster: ClusterId,
    pub(super) source: NodeId,
    pub(super) target: NodeId,
    pub(super) epoch: Epoch,
    pub(super) version: PartitionVersion,
    pub(super) uid: ReplicaUid,
    incarnation: Incarnation,
}

impl Fence {
    /// Returns the fence of a copy that is based on this topology.
    pub(super) fn of(
        topology: &Topology,
        partition: PartitionId,
        source: &NodeId,
        target: &NodeId,
    ) -> Result<Self, Status> {
        let cluster = topology.cluster.as_ref().ok_or_else(refusal::not_formed)?;
        let record = topology.partition(partition).ok_or_else(|| refusal::no_such_partition(partition))?;
        let not_wanted = || refusal::not_wanted(partition, target);
        let replica = record.replica(target).ok_or_else(not_wanted)?;
        let node = topology.node(target).ok_or_else(not_wanted)?;
        Ok(Self {
            partition,
            cluster: cluster.id,
            source: source.clone(),
            target: target.clone(),
            epoch: record.epoch,
            version: record.version,
            uid: replica.uid,
            incarnation: node.incarnation,
        })
    }

    pub(super) fn from_message(partition: u32, message: Option<v1::Fence>) -> Result<Self, Status> {
        let invalid = |reason: String| {
            Status::invalid_argument(format!(
                "invalid `fence` in the copy request: {reason}; take `cluster_id`, `source` and `target` from the current topology"
            ))
        };
        let node = |id: &str| NodeId::new(id).map_err(|error| invalid(error.to_string()));
        let message =
            message.ok_or_else(|| invalid("it is missing; set it in the first message".to_owned()))?;
        let cluster = message.cluster_id.parse();
        Ok(Self {
            partition: PartitionId(partition),
            cluster: cluster
                .map_err(|_| invalid("`cluster_id` is malformed; use 16 hexadecimal digits".to_owned()))?,
            source: node(&message.source)?,
            target: node(&message.target)?,
            epoch: Epoch(message.epoch),
            version: PartitionVersion(message.version),
            uid: ReplicaUid(message.target_uid),
            incarnation: Incarnation(message.target_incarnation),
        })
    }

    pub(super) fn to_message(&self) -> v1::Fence {
        v1::Fence {
            cluster_id: self.cluster.to_string(),
            source: self.source.to_string(),
            target: self.target.to_string(),
            epoch: self.epoch.0,
            version: self.version.0,
            target_uid: self.uid.0,
            target_incarnation: self.incarnation.0,
        }
    }

    /// Checks whether the copy is addressed to `me` in the right cluster. Must be checked first, because the
    /// versions of different clusters cannot be compared.
    pub(super) fn check_meant(&self, asked: &NodeId, me: &NodeId, topology: &Topology) -> Result<(), Status> {
        self.check_cluster(topology)?;
        if asked != me {
            let message = format!(
                "the copy is for {asked}, but this node is {me}; check the public address of {asked}"
            );
            return Err(Status::failed_precondition(message));
        }
        let record = topology.partition(self.partition);
        record.map(|_| ()).ok_or_else(|| refusal::no_such_partition(self.partition))
    }

    fn check_cluster(&self, topology: &Topology) -> Result<(), Status> {
        let cluster = topology.cluster.as_ref().ok_or_else(refusal::not_formed)?;
        if cluster.id == self.cluster {
            return Ok(());
        }
        let message = format!(
            "the copy is for cluster {}, but this node belongs to another cluster; check the public addresses of the nodes",
            self.cluster
        );
        Err(Status::failed_precondition(message))
    }

    /// Checks like [`check`](Self::check), and that the source is in sync, because a follower can lose its data without a new epoch.
    /// If the record hasn't changed, the caller has knowingly chosen a source that is out of sync.
    pub(super) fn check_at_source(&self, topology: &Topology) -> Result<CopyTarget, Status> {
        let target = self.check(topology)?;
        let is_intact =
            |record: &Partition| record.version == self.version || record.is_electable(&self.source);
        if !topology.partition(self.partition).is_some_and(is_intact) {
            let Self { partition, source, .. } = self;
            return Err(Status::aborted(format!(
                "{source} is out of sync and may have lost data of {partition} during the copy; start again with the current topology"
            )));
        }
        Ok(target)
    }

    /// Checks whether the copy may begin or continue. `topology` must have the named version of the record or
    /// a newer one.
    pub(super) fn check(&self, topology: &Topology) -> Result<CopyTarget, Status> {
        let partition = self.partition;
        self.check_cluster(topology)?;
        let record = topology.partition(partition).ok_or_else(|| refusal::no_such_partition(partition))?;
        if record.version < self.version {
            return Err(refusal::not_adopted());
        }
        if record.epoch != self.epoch {
            let (asked, current) = (self.epoch, record.epoch);
            return Err(Status::aborted(format!(
                "the copy is for epoch {asked}, but {partition} is now in epoch {current}; start the copy again"
            )));
        }
        if !record.holds(&self.source) {
            return Err(refusal::not_held(partition, &self.source));
        }
        let replica = record.replica(&self.target).filter(|replica| replica.uid == self.uid);
        // If the incarnation in the fence is newer, the target has registered again since this topology.
        let runs = topology.node(&self.target).is_some_and(|node| node.incarnation <= self.incarnation);
        let replica = replica.filter(|_| runs).ok_or_else(|| refusal::not_wanted(partition, &self.target))?;
        Ok(CopyTarget {
            node: self.target.clone(),
            uid: self.uid,
            incarnation: self.incarnation,
            lapses: replica.out_of_sync_count,
            epoch: self.epoch,
            version: self.version,
        })
    }
}
