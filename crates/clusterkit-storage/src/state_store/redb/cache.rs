//! Values that were read from the database of a file, to read them again without a disk.

use std::hash::{BuildHasher, DefaultHasher, Hash};

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{Equivalent, OptionsBuilder, Weighter};

use super::buffer::ENTRY_BYTES;

/// Size of a typical entry, in bytes, from which the cache estimates how many there will be.
const TYPICAL_ENTRY_BYTES: usize = 512;

/// Cache of values, by the number of the replica's buffer and the key. The value is `None` if the database has no
/// such entry.
#[derive(Debug)]
pub(super) struct ReadCache(Cache<(u64, Bytes), Option<Bytes>, EntrySize, SeededHasher>);

/// A key of the cache that borrows the key of the entry.
#[derive(Hash)]
struct KeyRef<'a>(u64, &'a [u8]);

impl Equivalent<(u64, Bytes)> for KeyRef<'_> {
    fn equivalent(&self, (buffer, key): &(u64, Bytes)) -> bool {
        (self.0, self.1) == (*buffer, key)
    }
}

#[derive(Clone, Copy, Debug)]
struct EntrySize;

impl Weighter<(u64, Bytes), Option<Bytes>> for EntrySize {
    fn weight(&self, (_, key): &(u64, Bytes), value: &Option<Bytes>) -> u64 {
        (ENTRY_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)) as u64
    }
}

/// Hashes keys with a secret seed, so that clients can't choose keys with equal hashes. The same seed gives the same
/// hashes, which keeps simulations repeatable.
#[derive(Clone, Copy, Debug)]
struct SeededHasher(u128);

impl BuildHasher for SeededHasher {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        hasher
    }
}

impl ReadCache {
    /// Creates a cache that takes up to `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize, seed: u128) -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity(bytes_max / TYPICAL_ENTRY_BYTES)
            .weight_capacity(bytes_max as u64)
            .shards(1)
            .build()
            .expect("all required options are set");
        Self(Cache::with_options(options, EntrySize, SeededHasher(seed), DefaultLifecycle::default()))
    }

    /// Returns the value of a key, or `None` if it isn't in the cache.
    pub(super) fn get(&self, buffer: u64, key: &[u8]) -> Option<Option<Bytes>> {
        self.0.get(&KeyRef(buffer, key))
    }

    pub(super) fn insert(&self, buffer: u64, key: &[u8], value: Option<Bytes>) {
        self.0.insert((buffer, Bytes::copy_from_slice(key)), value);
    }

    /// Replaces the value of a key that is in the cache.
    pub(super) fn update(&self, buffer: u64, key: &Bytes, value: Option<&Bytes>) {
        if self.0.contains_key(&KeyRef(buffer, key)) {
            // An error means that the key has left the cache since.
            drop(self.0.replace((buffer, key.clone()), value.cloned(), true));
        }
    }
}
