//! Updating a client's topology with deltas.

use super::cluster::v1;

impl v1::Topology {
    /// Applies `delta` to this topology. The result equals the node's topology at `to_version`.
    ///
    /// # Errors
    ///
    /// Returns an [`ApplyError`] if the delta doesn't match this topology. Nothing changed then.
    pub fn apply(&mut self, delta: v1::TopologyDelta) -> Result<(), ApplyError> {
        self.check(&delta)?;
        self.version = delta.to_version;
        self.route_version = delta.route_version;
        if delta.cluster.is_some() {
            self.cluster = delta.cluster;
        }
        self.nodes.retain(|node| !delta.nodes_removed.contains(&node.id));
        for node in delta.nodes_changed {
            match self.nodes.binary_search_by(|other| other.id.cmp(&node.id)) {
                Ok(index) => self.nodes[index] = node,
                Err(index) => self.nodes.insert(index, node),
            }
        }
        for partition in delta.partitions_changed {
            match self.partitions.get_mut(partition.id as usize) {
                Some(slot) => *slot = partition,
                None => self.partitions.push(partition),
            }
        }
        Ok(())
    }

    fn check(&self, delta: &v1::TopologyDelta) -> Result<(), ApplyError> {
        if delta.from_version != self.version {
            return Err(ApplyError::OtherVersion { expected: delta.from_version, found: self.version });
        }
        let mut count = self.partitions.len();
        for partition in &delta.partitions_changed {
            let index = partition.id as usize;
            if index > count {
                return Err(ApplyError::Gap { partition: partition.id });
            }
            count = count.max(index + 1);
        }
        Ok(())
    }
}

/// The delta doesn't match the topology. Nothing changed. Start a new watch without a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// The delta skips a partition.
    #[error(
        "the delta skips partitions: it adds partition {partition}, which is not the next number; read \
         the topology again"
    )]
    Gap {
        /// Number of the partition in the delta.
        partition: u32,
    },
    /// The delta is for another version of the topology.
    #[error(
        "the delta applies to version {expected}, but this topology has version {found}; read the \
         topology again"
    )]
    OtherVersion {
        /// Version that the delta applies to.
        expected: u64,
        /// Version of this topology.
        found: u64,
    },
}
