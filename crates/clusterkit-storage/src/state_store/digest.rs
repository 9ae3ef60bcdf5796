//! Digests, to compare the entries of two replicas.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// Summary of a replica's state. Replicas that applied the same log entries have equal digests, whatever
/// store they use and in whatever order their entries were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// Offset of the last applied log entry.
    pub applied_offset: u64,
    /// Number of entries.
    pub entries: u64,
    /// Sum of the hashes of all entries, modulo 2^128.
    pub sum: u128,
}

impl Digest {
    /// Returns the digest of a replica without entries.
    pub fn empty(applied_offset: u64) -> Self {
        Digest { applied_offset, ..Digest::default() }
    }

    /// Adds an entry to the digest. The order of the entries doesn't matter.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.entries = self.entries.wrapping_add(1);
        self.sum = self.sum.wrapping_add(hash(key, value));
    }

    pub(super) fn subtract(&mut self, key: &[u8], value: &[u8]) {
        self.entries = self.entries.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(hash(key, value));
    }
}

fn hash(key: &[u8], value: &[u8]) -> u128 {
    xxh3_128_with_seed(value, xxh3_64(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(entries: &[(&str, &str)]) -> Digest {
        let mut digest = Digest::empty(7);
        entries.iter().for_each(|(key, value)| digest.add(key.as_bytes(), value.as_bytes()));
        digest
    }

    #[test]
    fn the_order_of_entries_does_not_matter() {
        assert_eq!(digest(&[("a", "1"), ("b", "2")]), digest(&[("b", "2"), ("a", "1")]));
    }

    #[test]
    fn swapped_values_change_the_digest() {
        assert_ne!(digest(&[("a", "1"), ("b", "2")]), digest(&[("a", "2"), ("b", "1")]));
    }

    #[test]
    fn subtracting_an_entry_undoes_adding_it() {
        let mut changed = digest(&[("a", "1"), ("b", "2")]);
        changed.subtract(b"b", b"2");
        assert_eq!(changed, digest(&[("a", "1")]));
        changed.subtract(b"a", b"1");
        assert_eq!(changed, Digest::empty(7));
    }

    #[test]
    fn the_hash_never_changes() {
        // Nodes with different versions of the program compare digests.
        let digest = digest(&[("key", "value"), ("", "")]);
        assert_eq!(digest.sum, 130_951_681_431_892_944_554_030_250_688_066_975_065);
    }
}
