//! A hash of a sequence of numbers, to compare logs, states and traces.

use clusterkit_random::{INCREMENT, mix};

/// Returns the hash of a sequence with one more value.
pub(super) fn roll(hash: u64, value: u64) -> u64 {
    mix(hash.rotate_left(23) ^ value.wrapping_mul(INCREMENT))
}
