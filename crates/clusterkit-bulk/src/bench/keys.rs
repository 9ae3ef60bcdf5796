//! The keys and values of the key benchmark.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use clusterkit_client::{Error, Kv};
use clusterkit_core::hash::{MIX_INCREMENT, mix};

/// Default number of keys.
const KEYS_DEFAULT: u32 = 10_000;
/// Maximum total size of the values with the default number of keys, in bytes.
const BYTES_DEFAULT_MAX: u32 = 256 << 20;
/// Size of the pool from which values are cut, in bytes, without the size of one value.
const POOL_BYTES: usize = 1 << 20;
/// Maximum number of keys that are written at once before the measurement.
const PUT_KEYS_MAX: u32 = 10_000;
/// Maximum total size of the values that are written at once before the measurement, in bytes.
const PUT_BYTES_MAX: u32 = 16 << 20;

/// The number and size of the keys of a benchmark.
#[derive(Debug, Clone, Copy)]
pub struct KeyOptions {
    /// Number of keys. `None` means 10,000, or fewer if the values would exceed 256 MiB.
    pub count: Option<u32>,
    /// Number of keys per request, at least 1.
    pub batch: u32,
    /// Size of each value, in bytes.
    pub value_bytes: u32,
}

/// All keys of a benchmark. A request is for one group of keys, which are in the same partition.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    /// Random number of this run, which keeps its keys separate from all others.
    run: u64,
    groups: u32,
    /// Number of keys per request.
    pub(super) batch: u32,
    value_bytes: usize,
    /// Random bytes, so that values do not compress better than real data.
    pool: Bytes,
}

impl Keys {
    pub(super) fn new(options: KeyOptions) -> Self {
        let affordable = BYTES_DEFAULT_MAX / options.value_bytes.max(1);
        let keys = options.count.unwrap_or_else(|| KEYS_DEFAULT.min(affordable));
        let value_bytes = options.value_bytes as usize;
        let words = (0..(POOL_BYTES + value_bytes).div_ceil(8) as u64).map(mixed);
        let pool = words.flat_map(u64::to_le_bytes).collect();
        let groups = keys.div_ceil(options.batch);
        Self { run: run_id(), groups, batch: options.batch, value_bytes, pool }
    }

    /// Returns the prefix of all keys of this run. No other keys have it.
    pub(super) fn prefix(&self) -> String {
        format!("{:016x}.", self.run)
    }

    /// Writes all keys.
    pub(super) async fn put(&self, kv: &Kv) -> Result<(), Error> {
        let value_bytes = u32::try_from(self.value_bytes).unwrap_or(u32::MAX).max(1);
        let at_once = (PUT_BYTES_MAX / value_bytes).clamp(1, PUT_KEYS_MAX).div_ceil(self.batch);
        for first in (0..self.groups).step_by(at_once as usize) {
            let groups = first..self.groups.min(first + at_once);
            let pairs = groups.flat_map(|group| self.pairs(group, u64::from(group)));
            kv.put_many(pairs).await.into_iter().try_for_each(|put| put.map(drop))?;
        }
        Ok(())
    }

    /// Returns the group of keys for the request with this number.
    pub(super) fn group(&self, number: u64) -> u32 {
        (mixed(number) % u64::from(self.groups)) as u32
    }

    /// Returns the keys of a group.
    pub(super) fn names(&self, group: u32) -> impl Iterator<Item = String> + use<> {
        let (run, batch) = (self.run, self.batch);
        (0..batch).map(move |place| match batch {
            1 => format!("{run:016x}.key-{group}"),
            _ => format!("{run:016x}.{{key-{group}}}-{place}"),
        })
    }

    /// Returns the keys of a group with values that depend on `number`.
    pub(super) fn pairs(&self, group: u32, number: u64) -> impl Iterator<Item = (String, Bytes)> + use<> {
        let keys = self.clone();
        self.names(group).enumerate().map(move |(place, key)| (key, keys.value(number + place as u64)))
    }

    fn value(&self, number: u64) -> Bytes {
        let at = (mixed(number) % POOL_BYTES as u64) as usize;
        self.pool.slice(at..at + self.value_bytes)
    }
}

/// Returns a random number that keeps the data of this run separate from that of other runs.
#[must_use]
pub fn run_id() -> u64 {
    // Each `RandomState` has new random keys, which is sufficient for a unique name.
    RandomState::new().hash_one(())
}

/// Returns the pseudo-random number at position `number` of the SplitMix64 sequence.
pub(super) fn mixed(number: u64) -> u64 {
    mix(number.wrapping_mul(MIX_INCREMENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_has_its_own_key_prefix() {
        let keys = |run, batch| Keys { run, groups: 1, batch, value_bytes: 0, pool: Bytes::new() };
        for keys in [keys(7, 1), keys(7, 2), keys(u64::MAX, 1)] {
            assert!(keys.names(3).all(|name| name.starts_with(&keys.prefix())), "{keys:?}");
        }
        assert_ne!(keys(7, 1).prefix(), keys(8, 1).prefix());
    }
}
