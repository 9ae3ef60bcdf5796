//! The two header slots of a page file.

use std::ops::Range;
use std::path::Path;

use super::pages::Identity;
use crate::disk::{DiskError, DiskFile, parent};
use crate::limits::PAGE_BYTES;
use crate::state_store::{Damage, DamageKind, OpenError};

const MAGIC: [u8; 4] = *b"CKST";
const VERSION: u16 = 1;
const SLOT_BYTES: usize = 2 * PAGE_BYTES;
const CHECKSUM: Range<usize> = 38..42;

/// Position of the first group, after the header slots.
pub(super) const HEADERS_BYTES: u64 = 2 * SLOT_BYTES as u64;

/// File-level state that one sync made durable.
#[derive(Debug)]
pub(super) struct Header {
    /// Number of the sync, starting at 1.
    pub(super) synced: u32,
    /// Length of the file as seen by redb, in bytes.
    pub(super) length: u64,
    /// Digest of the [versions](super::checksums) of all sectors of checksums.
    pub(super) version_digest: u64,
    /// Page 0 of redb.
    pub(super) first_page: Box<[u8; PAGE_BYTES]>,
}

impl Header {
    /// Returns the state of a new file.
    pub(super) fn empty() -> Self {
        Header { synced: 0, length: 0, version_digest: 0, first_page: Box::new([0; PAGE_BYTES]) }
    }

    /// Encodes a slot of two pages. The first page has magic, version, file, store, number of the sync,
    /// length, checksum and digest of versions; the second has redb's page 0. The checksum covers both pages except
    /// itself.
    pub(super) fn encode(&self, identity: Identity) -> Vec<u8> {
        let mut bytes = vec![0; SLOT_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
        bytes[6..8].copy_from_slice(&identity.file.to_le_bytes());
        bytes[8..24].copy_from_slice(&identity.store.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.synced.to_le_bytes());
        bytes[30..38].copy_from_slice(&self.length.to_le_bytes());
        bytes[42..50].copy_from_slice(&self.version_digest.to_le_bytes());
        bytes[PAGE_BYTES..].copy_from_slice(&*self.first_page);
        let crc = checksum(&bytes);
        bytes[CHECKSUM].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

/// A slot whose checksum matches.
struct Slot {
    version: u16,
    identity: Identity,
    header: Header,
}

/// Returns the position of the slot for a sync. The previous sync uses the other slot.
pub(super) fn slot_offset(synced: u32) -> u64 {
    u64::from(synced % 2) * SLOT_BYTES as u64
}

/// Returns the newest valid header. Errors about its version or owner are reliable, since its checksum
/// matches.
pub(super) fn read_newest(file: &dyn DiskFile, path: &Path, identity: Identity) -> Result<Header, OpenError> {
    let slots = [read_slot(file, 0)?, read_slot(file, 1)?];
    let damaged = || Damage::in_file(DamageKind::Header, path);
    let slot = slots.into_iter().flatten().max_by_key(|slot| slot.header.synced).ok_or_else(damaged)?;
    if slot.version != VERSION {
        return Err(OpenError::Unsupported { path: path.to_path_buf(), version: slot.version });
    }
    if slot.identity.store != identity.store {
        return Err(OpenError::Foreign { dir: parent(path).to_path_buf(), found: slot.identity.store });
    }
    if slot.identity == identity { Ok(slot.header) } else { Err(damaged().into()) }
}

/// Returns true if the disk has a valid slot for this sync.
pub(super) fn is_intact(file: &dyn DiskFile, identity: Identity, synced: u32) -> Result<bool, DiskError> {
    Ok(read_slot(file, synced)?.is_some_and(|slot| slot.identity == identity && slot.header.synced == synced))
}

fn read_slot(file: &dyn DiskFile, synced: u32) -> Result<Option<Slot>, DiskError> {
    let mut bytes = vec![0; SLOT_BYTES];
    let filled = file.read_at(slot_offset(synced), &mut bytes)?;
    let is_intact = filled == SLOT_BYTES
        && bytes[..4] == MAGIC
        && u32::from_le_bytes(array(&bytes[CHECKSUM])) == checksum(&bytes);
    Ok(is_intact.then(|| Slot {
        version: u16::from_le_bytes(array(&bytes[4..6])),
        identity: Identity {
            file: u16::from_le_bytes(array(&bytes[6..8])),
            store: u128::from_le_bytes(array(&bytes[8..24])),
        },
        header: Header {
            synced: u32::from_le_bytes(array(&bytes[24..28])),
            length: u64::from_le_bytes(array(&bytes[30..38])),
            version_digest: u64::from_le_bytes(array(&bytes[42..50])),
            first_page: Box::new(array(&bytes[PAGE_BYTES..])),
        },
    }))
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..CHECKSUM.start]), &bytes[CHECKSUM.end..])
}

fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().expect("the slice was cut to this length")
}
