//! The checksum pages of a page file.
//!
//! An entry has 8 bytes, so none crosses a sector boundary: the checksum of its page (32 bits), the epoch of
//! the page (31 bits), and one bit of the version of the sector. A sector has 64 entries.
//!
//! # Versions
//!
//! A disk that ignores flushes can lose a page together with its entry, and the outdated pair still matches.
//! To reveal that, each sector has a version: the last epoch in which one of its pages was written. The header
//! of each sync has a digest of all versions, and is written when the sectors are durable. So another digest on
//! opening means that the disk lost a sector.
//!
//! After a crash, sectors can be one sync ahead of the header. So a sector also has its previous version, which
//! then counts instead. A sector that is further ahead means that the disk lost a header. This relies on the
//! disk writing each sector of 512 bytes completely or not at all.
//!
//! In files from before version 3 of the manifest, all versions and the digest are 0, so these files need no
//! conversion.

use std::collections::BTreeSet;
use std::mem;

use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{PAGE_BYTES, SECTOR_BYTES};

/// Number of pages that one checksum page covers.
pub(super) const GROUP_PAGES: usize = PAGE_BYTES / ENTRY_BYTES;
/// Highest epoch that an entry can hold.
pub(super) const EPOCH_MAX: u32 = u32::MAX >> 1;
const ENTRY_BYTES: usize = 8;
const SECTOR_PAGES: usize = SECTOR_BYTES / ENTRY_BYTES;
const GROUP_SECTORS: usize = PAGE_BYTES / SECTOR_BYTES;

/// The checksums of all pages of a file.
///
/// Invariants:
/// - `versions` covers whole groups: those of `entries`, and those that the last sync covered.
/// - Versions, and entries of written pages, that are not on the disk yet are in a group of `changed`.
#[derive(Debug, Default)]
pub(super) struct Checksums {
    entries: Vec<PageChecksum>,
    versions: Vec<SectorVersion>,
    /// Number of entries that belong to written pages.
    written_count: u64,
    changed: BTreeSet<usize>,
}

/// The entry of a page. All zeros if the page was never written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PageChecksum {
    pub(super) sum: u32,
    pub(super) epoch: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct SectorVersion {
    current: u32,
    previous: u32,
}

impl Checksums {
    pub(super) fn entry(&self, page: u64) -> PageChecksum {
        self.entries.get(page as usize).copied().unwrap_or_default()
    }

    pub(super) fn page_count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn group_count(&self) -> usize {
        self.entries.len().div_ceil(GROUP_PAGES)
    }

    pub(super) fn written_count(&self) -> u64 {
        self.written_count
    }

    pub(super) fn is_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the digest of the versions that the sectors had at the sync `synced`.
    pub(super) fn digest(&self, synced: u32) -> u64 {
        let versions = &self.versions[..self.group_count() * GROUP_SECTORS];
        let mut digest = 0;
        for (sector, &SectorVersion { current, previous }) in (0_u64..).zip(versions) {
            let version = if current <= synced { current } else { previous };
            if version != 0 {
                digest ^= xxh3_64(&(sector << 32 | u64::from(version)).to_le_bytes());
            }
        }
        digest
    }

    /// Records that a page was written.
    pub(super) fn set(&mut self, page: u64, entry: PageChecksum) {
        let page = page as usize;
        let before = mem::replace(&mut self.entries[page], entry);
        self.written_count += u64::from(!before.is_written());
        let version = &mut self.versions[page / SECTOR_PAGES];
        if version.current < entry.epoch {
            *version = SectorVersion { current: entry.epoch, previous: version.current };
        }
        self.changed.insert(page / GROUP_PAGES);
    }

    /// Changes the number of pages. The versions of removed groups stay until the next sync, because the header
    /// on the disk counts them, and the file may grow again before.
    ///
    /// New groups count as changed, so that their checksum pages are durable before a header counts them. Their
    /// place may have remains of a crash, or be a hole, in which a crash can expose old blocks of the disk.
    pub(super) fn resize(&mut self, page_count: usize) {
        if let Some(removed @ [_, ..]) = self.entries.get(page_count..) {
            self.written_count -= removed.iter().filter(|entry| entry.is_written()).count() as u64;
            self.changed.insert(page_count / GROUP_PAGES);
        }
        self.changed.extend(self.group_count()..page_count.div_ceil(GROUP_PAGES));
        self.entries.resize(page_count, PageChecksum::default());
        let sector_count = self.versions.len().max(self.group_count() * GROUP_SECTORS);
        self.versions.resize(sector_count, SectorVersion::default());
    }

    /// Loads the checksum page of a group. Entries after the sync `synced` are void, and a page with later
    /// versions counts as changed. Returns false if the page is more than one sync ahead.
    #[must_use]
    pub(super) fn load(&mut self, group: usize, bytes: &[u8; PAGE_BYTES], synced: u32) -> bool {
        self.changed.remove(&group);
        for (sector, bytes) in (group * GROUP_SECTORS..).zip(bytes.as_chunks().0) {
            let (version, entries) = decode_sector(bytes);
            if version.current > synced + 1 {
                return false;
            }
            if version.current > synced {
                self.changed.insert(group);
            }
            self.versions[sector] = version;
            for (loaded, entry) in self.entries.iter_mut().skip(sector * SECTOR_PAGES).zip(entries) {
                if entry.is_written() && entry.epoch <= synced {
                    *loaded = entry;
                    self.written_count += 1;
                }
            }
        }
        true
    }

    /// Returns the checksum pages that a sync has to write, with their groups.
    pub(super) fn take_changed(&mut self) -> Vec<(usize, [u8; PAGE_BYTES])> {
        let group_count = self.group_count();
        self.versions.truncate(group_count * GROUP_SECTORS);
        let changed = mem::take(&mut self.changed);
        changed.range(..group_count).map(|&group| (group, self.encode(group))).collect()
    }

    fn encode(&self, group: usize) -> [u8; PAGE_BYTES] {
        let mut bytes = [0; PAGE_BYTES];
        for (page, bytes) in (group * GROUP_PAGES..).zip(bytes.as_chunks_mut::<ENTRY_BYTES>().0) {
            let SectorVersion { current, previous } = self.versions[page / SECTOR_PAGES];
            let version_bit = (u64::from(previous) << 32 | u64::from(current)) >> (page % SECTOR_PAGES) & 1;
            let PageChecksum { sum, epoch } = self.entry(page as u64);
            *bytes = (version_bit << 63 | u64::from(epoch) << 32 | u64::from(sum)).to_le_bytes();
        }
        bytes
    }
}

impl PageChecksum {
    pub(super) fn is_written(self) -> bool {
        self.epoch != 0
    }
}

fn decode_sector(bytes: &[u8; SECTOR_BYTES]) -> (SectorVersion, [PageChecksum; SECTOR_PAGES]) {
    let mut version = 0;
    let entries = std::array::from_fn(|index| {
        let word = u64::from_le_bytes(bytes.as_chunks().0[index]);
        version |= (word >> 63) << index;
        PageChecksum { sum: word as u32, epoch: (word >> 32) as u32 & EPOCH_MAX }
    });
    (SectorVersion { current: version as u32, previous: (version >> 32) as u32 }, entries)
}
