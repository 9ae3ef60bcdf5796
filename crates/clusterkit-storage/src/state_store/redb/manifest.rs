//! The manifest: the state of all files at the last checkpoint. It reveals files that are older.

use std::path::{Path, PathBuf};

use bytes::Buf;

use crate::checked::{FileDamage, ReadFileError, read_checked, write_checked};
use crate::disk::{Disk, DiskError};

/// All versions have the same layout, but the page files of each have checksums that earlier builds take for damage.
/// Version 2 changed the hash function, and version 3 added the versions of sectors.
pub(super) const VERSION: u16 = 3;
const FIXED_BYTES: usize = 20;

/// The files of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    /// The version that was read. [`write`](Self::write) always writes [`VERSION`].
    pub(super) version: u16,
    pub(super) store: u128,
    /// Number of each file's last sync at the last checkpoint. 0 for a file that was never part of a
    /// checkpoint; opening creates such a file again.
    pub(super) synced: Vec<u32>,
}

impl Manifest {
    /// Reads the manifest of a directory, or returns `None` if there is none.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, ReadFileError> {
        let path = path(dir);
        let Some(mut body) = read_checked(disk, &path)? else { return Ok(None) };
        let damaged = || ReadFileError::Damaged { path: path.clone(), damage: FileDamage::Contents };
        if body.len() < FIXED_BYTES {
            return Err(damaged());
        }
        let version = body.get_u16_le();
        if !(1..=VERSION).contains(&version) {
            return Err(ReadFileError::Unsupported { path: path.clone(), version });
        }
        let files = usize::from(body.get_u16_le());
        let store = body.get_u128_le();
        if body.len() != files * 4 {
            return Err(damaged());
        }
        Ok(Some(Manifest { version, store, synced: (0..files).map(|_| body.get_u32_le()).collect() }))
    }

    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let mut body = Vec::with_capacity(FIXED_BYTES + 4 * self.synced.len());
        body.extend_from_slice(&VERSION.to_le_bytes());
        body.extend_from_slice(&(self.synced.len() as u16).to_le_bytes());
        body.extend_from_slice(&self.store.to_le_bytes());
        self.synced.iter().for_each(|synced| body.extend_from_slice(&synced.to_le_bytes()));
        Ok(write_checked(disk, &path(dir), &body)?)
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join("manifest")
}
