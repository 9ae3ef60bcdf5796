//! Shards: the parts into which a node divides its partitions, so that several cores can work on them.

use serde::{Deserialize, Serialize};

use crate::id::PartitionId;

/// Maximum number of shards of a node.
pub const SHARDS_MAX: usize = 16;

/// The partitions whose numbers leave the same remainder when divided by the node's number of shards.
///
/// The number of shards is a power of two. It is a choice of each run of a node, and is stored nowhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Shard {
    index: u8,
    /// Number of shards, minus one.
    mask: u8,
}

impl Shard {
    /// The only shard of a node that doesn't divide its partitions.
    pub const WHOLE: Self = Self { index: 0, mask: 0 };

    /// Returns the shards of a node, in the order of their indexes. `count` is rounded down to a power of two
    /// from 1 to [`SHARDS_MAX`].
    pub fn all(count: usize) -> impl ExactSizeIterator<Item = Self> {
        let count = 1_u8 << count.clamp(1, SHARDS_MAX).ilog2();
        (0..count).map(move |index| Self { index, mask: count - 1 })
    }

    /// Returns the remainder of the partitions of this shard.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.index)
    }

    /// Returns the number of shards of the node.
    #[must_use]
    pub fn count(self) -> usize {
        usize::from(self.mask) + 1
    }

    /// Returns true if the partition belongs to this shard.
    #[must_use]
    pub fn contains(self, partition: PartitionId) -> bool {
        partition.0 & u32::from(self.mask) == u32::from(self.index)
    }

    /// Returns true if a partition can belong to both shards.
    pub(super) fn overlaps(self, other: Self) -> bool {
        (self.index ^ other.index) & self.mask & other.mask == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partitions() -> impl Iterator<Item = PartitionId> {
        (0..64).map(PartitionId)
    }

    #[test]
    fn the_number_of_shards_is_rounded_down_to_a_power_of_two() {
        let counts = [0, 1, 2, 3, 4, 15, 16, 1_000].map(|count| Shard::all(count).len());
        assert_eq!(counts, [1, 1, 2, 2, 4, 8, 16, 16]);
    }

    #[test]
    fn a_partition_belongs_only_to_the_shard_of_its_remainder() {
        for shard in [1, 2, 4, 16].into_iter().flat_map(Shard::all) {
            for partition in partitions() {
                assert_eq!(shard.contains(partition), partition.index() % shard.count() == shard.index());
            }
        }
    }

    #[test]
    fn shards_overlap_if_they_have_a_partition_in_common() {
        let shards = || [1, 2, 4, 16].into_iter().flat_map(Shard::all);
        for (one, other) in shards().flat_map(|one| shards().map(move |other| (one, other))) {
            let is_shared = |partition| one.contains(partition) && other.contains(partition);
            assert_eq!(one.overlaps(other), partitions().any(is_shared), "{one:?} and {other:?}");
        }
    }
}
