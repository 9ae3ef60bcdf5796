//! Maps keys to partitions.
//!
//! The mapping is public and frozen: a client in any language that knows the key hash and the partition
//! count of a cluster can compute the partition of a key. `proto/vectors/key_hash.json` holds the test
//! cases that every implementation has to pass.

mod crc16;

use core::str::FromStr;

use md5::Md5;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use self::crc16::crc16;
use crate::id::PartitionId;

/// Number of hash slots, the same as in Redis Cluster.
pub const SLOT_COUNT: u32 = 16_384;

/// Hash function that maps a key to a partition. Chosen when the cluster is formed and never changed.
///
/// Every variant hashes the [`tag`] of the key, so that keys with the same tag share a partition. Only the
/// default, [`KeyHash::Crc16Slots`], lets Redis Cluster clients send a request directly to the leader. The
/// other variants have no slots, so the node that such a client contacts forwards the request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum KeyHash {
    /// CRC16 modulo 16,384 gives the slot of the key. Each partition owns a contiguous range of slots.
    #[default]
    Crc16Slots,
    /// 32-bit FNV-1a hash modulo the partition count.
    Fnv1a32,
    /// First four bytes of the MD5 digest, big-endian, modulo the partition count.
    Md5Be32,
    /// First four bytes of the SHA-256 digest, big-endian, modulo the partition count.
    Sha256Be32,
    /// 64-bit XXH3 hash with seed 0, modulo the partition count.
    Xxh3_64,
}

impl KeyHash {
    /// All variants, the default first.
    pub const ALL: [Self; 5] =
        [Self::Crc16Slots, Self::Fnv1a32, Self::Md5Be32, Self::Sha256Be32, Self::Xxh3_64];

    /// Returns the name used in the configuration and in API responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the partition of `key` in a cluster with `partition_count` partitions.
    ///
    /// # Panics
    ///
    /// Panics if `partition_count` is zero. A formed cluster has at least one partition.
    #[must_use]
    pub fn partition_of(self, key: &[u8], partition_count: u32) -> PartitionId {
        assert!(partition_count > 0, "the partition count must be at least 1");
        let count = u64::from(partition_count);
        let number = match self {
            Self::Crc16Slots => u64::from(slot_of(key)) * count / u64::from(SLOT_COUNT),
            Self::Fnv1a32 => u64::from(fnv1a32(tag(key))) % count,
            Self::Md5Be32 => big_endian(&Md5::digest(tag(key))[..4]) % count,
            Self::Sha256Be32 => big_endian(&Sha256::digest(tag(key))[..4]) % count,
            Self::Xxh3_64 => xxh3_64(tag(key)) % count,
        };
        PartitionId(u32::try_from(number).expect("every variant gives a number below the partition count"))
    }
}

impl FromStr for KeyHash {
    type Err = InvalidKeyHash;

    fn from_str(name: &str) -> Result<Self, InvalidKeyHash> {
        Self::ALL.into_iter().find(|hash| hash.as_str() == name).ok_or(InvalidKeyHash)
    }
}

/// Unknown name of a key hash. The message lists the valid names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown key hash; use crc16-slots, fnv1a32, md5-be32, sha256-be32 or xxh3-64")]
pub struct InvalidKeyHash;

/// Returns the part of `key` that is hashed: the text between the first `{` and the next `}`, or the whole
/// key if there are no such braces or nothing is between them.
///
/// This is the hash tag rule of Redis Cluster: `{user1}.name` and `{user1}.mail` share a partition.
#[must_use]
pub fn tag(key: &[u8]) -> &[u8] {
    between_braces(key).filter(|tag| !tag.is_empty()).unwrap_or(key)
}

fn between_braces(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|&byte| byte == b'{')?;
    let inner = &key[open + 1..];
    let close = inner.iter().position(|&byte| byte == b'}')?;
    Some(&inner[..close])
}

/// Returns the slot of `key`, in `0..SLOT_COUNT`. Redis Cluster assigns the same slot.
#[must_use]
pub fn slot_of(key: &[u8]) -> u32 {
    u32::from(crc16(tag(key))) % SLOT_COUNT
}

fn fnv1a32(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811C_9DC5, |hash, &byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Returns the number that `bytes`, at most eight, represent in big-endian order.
pub(crate) fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, &byte| (value << 8) | u64::from(byte))
}

/// Increment of the SplitMix64 state for each number.
pub const MIX_INCREMENT: u64 = 0x9E37_79B9_7F4A_7C15;

/// Returns the next number of SplitMix64 (Steele, Lea and Flood, 2014) for the state `value`. Every bit of the
/// input affects every bit of the output. Replicated state depends on the result, so it must never change.
#[must_use]
pub fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(MIX_INCREMENT);
    let value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests;
