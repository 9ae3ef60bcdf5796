//! Encoding of keys, values and rows in redb's tables.

use bytes::Buf;

use crate::state_store::{Damage, DamageKind, Digest, ReplicaKey};

const CRC_BYTES: usize = 4;
const PREFIX_BYTES: usize = 8;
const ROW_BYTES: usize = 44;

/// Generation of a replica's entries. An installation writes a new generation, which then replaces the old
/// one by changing a single row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Generation(pub(super) u64);

impl Generation {
    /// Returns the key of an entry in the table of all entries.
    pub(super) fn full_key(self, key: &[u8]) -> Vec<u8> {
        [&self.0.to_be_bytes(), key].concat()
    }
}

/// Returns the user's key from a key in the table of all entries.
pub(super) fn key_of(full_key: &[u8]) -> &[u8] {
    &full_key[PREFIX_BYTES.min(full_key.len())..]
}

/// Encodes a value with a checksum in front. The checksum covers the replica, the key and the value.
pub(super) fn seal(replica: ReplicaKey, key: &[u8], value: &[u8]) -> Vec<u8> {
    [&checksum(replica, key, value).to_le_bytes(), value].concat()
}

/// Returns the value of a record after verifying its checksum.
pub(super) fn unseal<'a>(replica: ReplicaKey, key: &[u8], record: &'a [u8]) -> Result<&'a [u8], Damage> {
    let found = record.split_at_checked(CRC_BYTES);
    match found {
        Some((crc, value)) if crc == checksum(replica, key, value).to_le_bytes() => Ok(value),
        _ => Err(Damage::new(DamageKind::Entry).at(replica, Some(key))),
    }
}

fn checksum(replica: ReplicaKey, key: &[u8], value: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&replica.0.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &(key.len() as u64).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value)
}

/// Metadata of a replica: the generation of its entries, and their digest with the applied offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) generation: Generation,
    pub(super) digest: Digest,
}

impl Row {
    pub(super) fn encode(&self, replica: ReplicaKey) -> [u8; ROW_BYTES] {
        let mut row = [0; ROW_BYTES];
        row[..8].copy_from_slice(&self.generation.0.to_le_bytes());
        row[8..16].copy_from_slice(&self.digest.applied_offset.to_le_bytes());
        row[16..24].copy_from_slice(&self.digest.entries.to_le_bytes());
        row[24..40].copy_from_slice(&self.digest.sum.to_le_bytes());
        let crc = checksum(replica, &[], &row[..40]);
        row[40..].copy_from_slice(&crc.to_le_bytes());
        row
    }

    pub(super) fn decode(replica: ReplicaKey, bytes: &[u8]) -> Result<Self, Damage> {
        let bytes = <[u8; ROW_BYTES]>::try_from(bytes).ok();
        let whole = bytes.filter(|row| checksum(replica, &[], &row[..40]).to_le_bytes() == row[40..]);
        let row = whole.ok_or_else(|| Damage::new(DamageKind::Row).at(replica, None))?;
        let mut fields = &row[..];
        let generation = Generation(fields.get_u64_le());
        let (applied_offset, entries) = (fields.get_u64_le(), fields.get_u64_le());
        Ok(Row { generation, digest: Digest { applied_offset, entries, sum: fields.get_u128_le() } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_bound_to_its_replica_and_key() {
        let mut record = seal(ReplicaKey(1), b"key", b"value");
        assert_eq!(unseal(ReplicaKey(1), b"key", &record), Ok(&b"value"[..]));
        for (replica, key) in [(2, &b"key"[..]), (1, b"kez"), (1, b"ke"), (1, b"keyv")] {
            assert!(unseal(ReplicaKey(replica), key, &record).is_err(), "{replica} {key:?}");
        }
        for bit in 0..8 * record.len() {
            record[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal(ReplicaKey(1), b"key", &record).is_err(), "bit {bit}");
            record[bit / 8] ^= 1 << (bit % 8);
        }
        assert!(unseal(ReplicaKey(1), b"key", b"abc").is_err());
    }

    #[test]
    fn a_changed_row_does_not_decode() {
        let row = Row {
            generation: Generation(3),
            digest: Digest { applied_offset: 9, entries: 2, sum: 1 << 100 },
        };
        let mut bytes = row.encode(ReplicaKey(7));
        assert_eq!(Row::decode(ReplicaKey(7), &bytes), Ok(row));
        assert!(Row::decode(ReplicaKey(8), &bytes).is_err());
        assert!(Row::decode(ReplicaKey(7), &bytes[1..]).is_err());
        for bit in 0..8 * bytes.len() {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Row::decode(ReplicaKey(7), &bytes).is_err(), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
