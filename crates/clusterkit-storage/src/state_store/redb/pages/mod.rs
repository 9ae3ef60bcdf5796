//! A page file with a checksum for each page. redb needs this, because it doesn't verify checksums when it
//! reads.
//!
//! # Layout
//!
//! The file starts with two header slots of two pages each. Groups follow: one page of checksums and the 512
//! pages that they cover. A [checksum entry](super::checksums) has a 32-bit hash of (store, file, page, epoch,
//! contents), and the epoch. The epoch of a page is the number of the first sync after the page was written.
//! redb overwrites its page 0 in place, so that page is stored in the header slots, together with the length of
//! redb's file and the number of the sync. The slots are written alternately, so that one of them is always
//! valid. Opening makes the newest slot durable before the other one is overwritten.
//!
//! Syncs are counted in 31 bits. A checkpoint uses two numbers, so one checkpoint a second is possible for
//! 34 years; then the file refuses writes.
//!
//! # Why a crash is not mistaken for damage, or damage for a crash
//!
//! A sync flushes the file up to twice: first changed pages and checksum pages, and then the header
//! slot. Until the sync returns, the slot may be lost. Let n be the sync of the newest valid slot after a crash.
//! redb never overwrites a page that the commit of its durable page 0 uses. Hence:
//!
//! 1. A page that redb reads after a crash was written before sync n and not since. Its contents are durable,
//!    and so is its checksum entry: if the checksum page was written again, it had the same sum and epoch for this
//!    entry, whichever sectors survived. So the checksum must match, and a mismatch is damage.
//! 2. A page that was being written when the power failed may have any contents, and its entry is old or new. redb
//!    overwrites such a page before it reads it. No damage is reported, because checksums are verified only
//!    when a page is read, and the scrub checks only pages that were read or written since the file was
//!    opened.
//! 3. If the newest slot is damaged, the older one is used, and pages that were written since belong to
//!    another tree. Their epoch is above that of the slot: such entries are void, and reading one of these
//!    pages is damage. Opening refuses a slot that is older than the last checkpoint in the manifest of the
//!    store, or that violates the next rule.
//! 4. Each sector of checksums is that of sync n or n + 1. Opening verifies that with the
//!    [versions](super::checksums) of the sectors, and reports a mismatch as damage.
//!
//! An entry of zeros belongs to a page that was never written. redb doesn't read such pages, so reading one
//! is damage. A lost checksum page is therefore never mistaken for pages of zeros.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ::redb::BackendError;
use parking_lot::{Mutex, MutexGuard, RwLock};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Health;
use super::checksums::{Checksums, EPOCH_MAX, GROUP_PAGES, PageChecksum};
use super::header::{self, HEADERS_BYTES, Header};
use crate::disk::{Disk, DiskError, DiskFile, OpenMode, Operation};
use crate::limits::PAGE_BYTES;
use crate::state_store::{Damage, DamageKind, OpenError, StateError};

const GROUP_BYTES: u64 = ((GROUP_PAGES + 1) * PAGE_BYTES) as u64;

/// Identifies a file of a store. Part of every checksum, so that a page of another file is never accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) store: u128,
    pub(super) file: u16,
}

/// One page file.
///
/// Invariants:
/// - `checksums` has one entry for each page below `length`, and `verified` has one bit for each.
/// - The file on disk is at most `physical_length` bytes long.
/// - Pages written from now on get `epoch`, which is above `synced`.
pub(super) struct Pages {
    file: Box<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) identity: Identity,
    health: Arc<Health>,
    fault: Mutex<Option<Fault>>,
    /// True if any damage was reported, even if the file is still in service.
    damaged: AtomicBool,
    /// Locked while the file is changed, so that a sync covers all earlier writes.
    writing: Mutex<()>,
    state: RwLock<PagesState>,
}

#[derive(Debug)]
struct PagesState {
    length: u64,
    physical_length: u64,
    synced: u32,
    epoch: u32,
    first_page: Box<[u8; PAGE_BYTES]>,
    checksums: Checksums,
    verified: Vec<AtomicU64>,
}

/// Reason why the file is out of service.
#[derive(Debug)]
enum Fault {
    Damaged(Damage),
    /// The first caller gets the disk error. Later callers get an error that only says that there was one.
    Disk(Option<DiskError>),
}

/// Result of scrubbing a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageCheck {
    Damaged,
    /// The page was not read or written since the file was opened, so it may have remains of a crash.
    Unverified,
    Intact,
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Pages {
    /// Creates an empty file, replacing an existing one.
    pub(super) fn create(
        disk: &dyn Disk,
        path: &Path,
        identity: Identity,
        health: Arc<Health>,
    ) -> Result<Self, DiskError> {
        let file = disk.open(path, OpenMode::Create)?;
        file.set_length(0)?;
        file.set_length(HEADERS_BYTES)?;
        Ok(Self::new(file, path, identity, health, PagesState::of(Header::empty(), HEADERS_BYTES)))
    }

    /// Opens an existing file that has at least the sync `synced_min`, and makes its newest header slot durable.
    /// Doesn't change a file that it refuses.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        identity: Identity,
        synced_min: u32,
        health: Arc<Health>,
    ) -> Result<Self, OpenError> {
        let file = match disk.open(path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Damage::in_file(DamageKind::Length, path).into());
            }
            other => other?,
        };
        let header = header::read_newest(&*file, path, identity)?;
        if header.synced < synced_min {
            return Err(Damage::in_file(DamageKind::RolledBack, path).into());
        }
        let (slot, version_digest) = (header.encode(identity), header.version_digest);
        let mut state = PagesState::of(header, file.length()?);
        if !state.load_checksums(&*file)? || state.checksums.digest(state.synced) != version_digest {
            return Err(Damage::in_file(DamageKind::Checksums, path).into());
        }
        // The next sync overwrites the other slot, which is the only durable one if an earlier process ended
        // during a sync. Write the slot again: after a failed sync, the operating system considers it written.
        // The bytes are the same, so a torn write is harmless.
        file.write_at(header::slot_offset(state.synced), &slot)?;
        file.sync_data()?;
        // The sectors of an unfinished sync may all lie beyond the length in the header. A sync without changed
        // sectors may have left only a torn slot, which a second torn write could complete.
        let has_unfinished_sync = state.checksums.is_changed()
            || state.physical_length > physical_end(state.length)
            || !header::is_intact(&*file, identity, state.synced - 1)?;
        let pages = Self::new(file, path, identity, health, state);
        if has_unfinished_sync {
            // Use up the epoch of that sync, so that its sectors never pass for those of later writes.
            pages.sync_locked(&pages.writing.lock())?;
        }
        Ok(pages)
    }

    fn new(
        file: Box<dyn DiskFile>,
        path: &Path,
        identity: Identity,
        health: Arc<Health>,
        state: PagesState,
    ) -> Self {
        Pages {
            file,
            path: path.to_path_buf(),
            identity,
            health,
            fault: Mutex::new(None),
            damaged: AtomicBool::new(false),
            writing: Mutex::new(()),
            state: RwLock::new(state),
        }
    }

    /// Returns the number of the last sync.
    pub(super) fn synced(&self) -> u32 {
        self.state.read().synced
    }

    #[cfg(test)]
    pub(super) fn is_written(&self, page: u64) -> bool {
        self.state.read().checksums.entry(page).is_written()
    }

    pub(super) fn page_count(&self) -> u64 {
        self.state.read().checksums.page_count() as u64
    }

    /// Returns the size of all pages that were ever written, in bytes, including free pages. This is about
    /// the space that the file takes on disk.
    pub(super) fn written_bytes(&self) -> u64 {
        self.state.read().checksums.written_count() * PAGE_BYTES as u64
    }

    /// Fails if the file is out of service or the whole store is poisoned.
    pub(super) fn check(&self) -> Result<(), StateError> {
        self.take_fault().map_or_else(|| self.health.check(), Err)
    }

    /// Returns the reason why the file is out of service, if it is.
    fn take_fault(&self) -> Option<StateError> {
        match &mut *self.fault.lock() {
            None => None,
            Some(Fault::Damaged(damage)) => Some(damage.clone().into()),
            Some(Fault::Disk(error)) => Some(match error.take() {
                Some(error) => StateError::Disk(error),
                None if self.health.is_poisoned() => StateError::Poisoned,
                None => self.record_damage(Damage::new(DamageKind::Unreadable)).into(),
            }),
        }
    }

    /// Adds the file's path to a damage, and remembers that the file is damaged.
    pub(super) fn record_damage(&self, damage: Damage) -> Damage {
        self.damaged.store(true, Ordering::Release);
        Damage { path: Some(self.path.clone()), ..damage }
    }

    /// Returns true if any damage was reported.
    pub(super) fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Acquire)
    }

    /// Returns true if redb found inconsistent pages.
    pub(super) fn is_inconsistent(&self) -> bool {
        matches!(*self.fault.lock(), Some(Fault::Damaged(Damage { kind: DamageKind::Structure, .. })))
    }

    /// Takes the file out of service because of damage, unless it already is.
    pub(super) fn take_out_of_service(&self, kind: DamageKind) -> StateError {
        let damage = self.record_damage(Damage::new(kind));
        self.fault.lock().get_or_insert_with(|| Fault::Damaged(damage.clone()));
        self.take_fault().unwrap_or_else(|| damage.into())
    }

    /// Compares a page on disk with its checksum. Checks only pages that were read or written since the file
    /// was opened; see the module documentation.
    pub(super) fn check_page(&self, page: u64) -> Result<PageCheck, StateError> {
        let is_intact = if page == 0 {
            let _writing = self.writing.lock();
            let synced = self.synced();
            synced == 0 || header::is_intact(&*self.file, self.identity, synced)?
        } else {
            let state = self.state.read();
            if !state.is_verified(page) {
                return Ok(PageCheck::Unverified);
            }
            let mut contents = [0; PAGE_BYTES];
            let filled = self.file.read_at(physical(page), &mut contents)?;
            filled == PAGE_BYTES && state.matches(self.identity, page, &contents)
        };
        Ok(if is_intact { PageCheck::Intact } else { PageCheck::Damaged })
    }

    fn begin_writing(&self) -> io::Result<MutexGuard<'_, ()>> {
        let writing = self.writing.lock();
        self.check_usable()?;
        Ok(writing)
    }

    fn check_usable(&self) -> io::Result<()> {
        let is_usable = self.fault.lock().is_none() && !self.health.is_poisoned();
        if is_usable { Ok(()) } else { Err(io::Error::other("the file is out of service")) }
    }

    fn fill(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.check_usable()?;
        let state = self.state.read();
        if offset + out.len() as u64 > state.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for piece in pieces(offset, out.len()) {
            let out = &mut out[piece.at..piece.at + piece.bytes];
            if piece.page == 0 {
                out.copy_from_slice(&state.first_page[piece.within..piece.within + piece.bytes]);
            } else if piece.is_whole() {
                self.fill_pages(&state, piece.page, out)?;
            } else {
                let mut page = [0; PAGE_BYTES];
                self.fill_pages(&state, piece.page, &mut page)?;
                out.copy_from_slice(&page[piece.within..piece.within + piece.bytes]);
            }
        }
        Ok(())
    }

    /// Reads whole pages of one group and verifies each.
    fn fill_pages(&self, state: &PagesState, first: u64, out: &mut [u8]) -> io::Result<()> {
        let filled = self.file.read_at(physical(first), out).map_err(|error| self.unreadable(error))?;
        for (page, contents) in (first..).zip(out.as_chunks::<PAGE_BYTES>().0) {
            let is_read = (page - first + 1) * PAGE_BYTES as u64 <= filled as u64;
            if !is_read || !state.matches(self.identity, page, contents) {
                self.take_out_of_service(DamageKind::Page { page });
                return Err(io::ErrorKind::InvalidData.into());
            }
            state.set_verified(page);
        }
        Ok(())
    }

    fn put(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _writing = self.begin_writing()?;
        let mut state = self.state.write();
        for piece in pieces(offset, bytes.len()) {
            let bytes = &bytes[piece.at..piece.at + piece.bytes];
            if piece.page == 0 {
                state.first_page[piece.within..piece.within + piece.bytes].copy_from_slice(bytes);
            } else if piece.is_whole() {
                self.put_pages(&mut state, piece.page, bytes)?;
            } else {
                let mut page = [0; PAGE_BYTES];
                if state.checksums.entry(piece.page).is_written() {
                    self.fill_pages(&state, piece.page, &mut page)?;
                }
                page[piece.within..piece.within + piece.bytes].copy_from_slice(bytes);
                self.put_pages(&mut state, piece.page, &page)?;
            }
        }
        Ok(())
    }

    /// Writes whole pages of one group.
    fn put_pages(&self, state: &mut PagesState, first: u64, bytes: &[u8]) -> io::Result<()> {
        let end = (first + (bytes.len() / PAGE_BYTES) as u64) * PAGE_BYTES as u64;
        if end > state.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.file.write_at(physical(first), bytes).map_err(|error| self.poison(error))?;
        for (page, contents) in (first..).zip(bytes.as_chunks::<PAGE_BYTES>().0) {
            let entry = PageChecksum {
                sum: checksum(self.identity, page, state.epoch, contents),
                epoch: state.epoch,
            };
            state.checksums.set(page, entry);
            state.set_verified(page);
        }
        Ok(())
    }

    /// Changes the length. A file that shrinks is truncated only after the shorter length is durable.
    fn resize(&self, length: u64) -> io::Result<()> {
        let _writing = self.begin_writing()?;
        let mut state = self.state.write();
        let physical_length = physical_end(length);
        if physical_length > state.physical_length {
            self.file.set_length(physical_length).map_err(|error| self.poison(error))?;
            state.physical_length = physical_length;
        }
        state.set_length(length);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let writing = self.begin_writing()?;
        self.sync_locked(&writing).map_err(|error| self.poison(error))
    }

    /// Writes checksums and header, syncs the file, and truncates it if it has shrunk. Reads continue during the
    /// sync.
    fn sync_locked(&self, _writing: &MutexGuard<'_, ()>) -> Result<(), DiskError> {
        let (header, blocks) = self.state.write().begin_sync();
        let synced = header.synced;
        if synced > EPOCH_MAX {
            return Err(DiskError::new(Operation::Sync, &self.path, io::ErrorKind::QuotaExceeded.into()));
        }
        for (group, block) in &blocks {
            self.file.write_at(group_offset(*group), block)?;
        }
        if !blocks.is_empty() {
            self.file.sync_data()?;
        }
        self.file.write_at(header::slot_offset(synced), &header.encode(self.identity))?;
        self.file.sync_data()?;
        let mut state = self.state.write();
        state.synced = synced;
        let physical_length = physical_end(state.length);
        if physical_length < state.physical_length {
            self.file.set_length(physical_length)?;
            state.physical_length = physical_length;
        }
        Ok(())
    }

    fn poison(&self, error: DiskError) -> io::Error {
        self.health.poison();
        self.unreadable(error)
    }

    fn unreadable(&self, error: DiskError) -> io::Error {
        let kind = error.kind();
        self.damaged.store(true, Ordering::Release);
        self.fault.lock().get_or_insert(Fault::Disk(Some(error)));
        kind.into()
    }
}

impl PagesState {
    fn of(header: Header, physical_length: u64) -> Self {
        let mut state = PagesState {
            length: 0,
            // After a crash, the file may be shorter than the header says. Writes then extend it.
            physical_length: physical_length.max(physical_end(header.length)),
            synced: header.synced,
            epoch: header.synced + 1,
            first_page: header.first_page,
            checksums: Checksums::default(),
            verified: Vec::new(),
        };
        state.set_length(header.length);
        state
    }

    /// Loads the checksum pages. Returns false if one of them is more than one sync ahead of the header.
    fn load_checksums(&mut self, file: &dyn DiskFile) -> Result<bool, DiskError> {
        for group in 0..self.checksums.group_count() {
            // If the file is too short, the missing entries stay zero, like those of pages that were never
            // written.
            let mut block = [0; PAGE_BYTES];
            file.read_at(group_offset(group), &mut block)?;
            if !self.checksums.load(group, &block, self.synced) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn set_length(&mut self, length: u64) {
        let pages = length.div_ceil(PAGE_BYTES as u64) as usize;
        for page in pages..self.checksums.page_count() {
            self.clear_verified(page as u64);
        }
        self.checksums.resize(pages);
        self.verified.resize_with(pages.div_ceil(64), AtomicU64::default);
        self.length = length;
    }

    /// Returns the data that a sync has to write. Pages written from now on belong to the next epoch.
    fn begin_sync(&mut self) -> (Header, Vec<(usize, [u8; PAGE_BYTES])>) {
        let header = Header {
            synced: self.epoch,
            length: self.length,
            version_digest: self.checksums.digest(self.epoch),
            first_page: self.first_page.clone(),
        };
        self.epoch += 1;
        (header, self.checksums.take_changed())
    }

    fn matches(&self, identity: Identity, page: u64, contents: &[u8]) -> bool {
        let entry @ PageChecksum { sum, epoch } = self.checksums.entry(page);
        entry.is_written()
            && (sum == checksum(identity, page, epoch, contents)
                || sum == checksum_v1(identity, page, epoch, contents))
    }

    fn is_verified(&self, page: u64) -> bool {
        let word = self.verified.get((page / 64) as usize);
        word.is_some_and(|word| word.load(Ordering::Relaxed) & (1 << (page % 64)) != 0)
    }

    fn set_verified(&self, page: u64) {
        self.verified[(page / 64) as usize].fetch_or(1 << (page % 64), Ordering::Relaxed);
    }

    fn clear_verified(&self, page: u64) {
        self.verified[(page / 64) as usize].fetch_and(!(1 << (page % 64)), Ordering::Relaxed);
    }
}

/// Not a CRC: rows end with their own CRC-32C, so all rows of one length would have the same effect on it, and an
/// outdated page of rows would pass.
fn checksum(identity: Identity, page: u64, epoch: u32, contents: &[u8]) -> u32 {
    xxh3_64_with_seed(contents, xxh3_64(&checksum_prefix(identity, page, epoch))) as u32
}

/// The checksum of pages that were last written under version 1 of the manifest.
fn checksum_v1(identity: Identity, page: u64, epoch: u32, contents: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&checksum_prefix(identity, page, epoch)), contents)
}

fn checksum_prefix(identity: Identity, page: u64, epoch: u32) -> [u8; 30] {
    let mut prefix = [0; 30];
    prefix[..16].copy_from_slice(&identity.store.to_le_bytes());
    prefix[16..18].copy_from_slice(&identity.file.to_le_bytes());
    prefix[18..26].copy_from_slice(&page.to_le_bytes());
    prefix[26..].copy_from_slice(&epoch.to_le_bytes());
    prefix
}

/// Returns the position of a group, which starts with its checksum page.
fn group_offset(group: usize) -> u64 {
    HEADERS_BYTES + group as u64 * GROUP_BYTES
}

fn physical(page: u64) -> u64 {
    let page = page as usize;
    group_offset(page / GROUP_PAGES) + ((page % GROUP_PAGES + 1) * PAGE_BYTES) as u64
}

/// Returns the file size for a length as seen by redb, in bytes.
fn physical_end(length: u64) -> u64 {
    match length.div_ceil(PAGE_BYTES as u64) {
        0 => HEADERS_BYTES,
        pages => physical(pages - 1) + PAGE_BYTES as u64,
    }
}

/// Part of a byte range: either within one page, or whole pages of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PageSpan {
    page: u64,
    within: usize,
    at: usize,
    bytes: usize,
}

impl PageSpan {
    fn is_whole(self) -> bool {
        self.within == 0 && self.bytes.is_multiple_of(PAGE_BYTES)
    }
}

fn pieces(offset: u64, bytes: usize) -> impl Iterator<Item = PageSpan> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let left = bytes - at;
        let position = offset + at as u64;
        let (page, within) = (position / PAGE_BYTES as u64, (position % PAGE_BYTES as u64) as usize);
        let whole = (left / PAGE_BYTES).min(GROUP_PAGES - page as usize % GROUP_PAGES);
        let bytes = match (page, within, whole) {
            (1.., 0, 1..) => whole * PAGE_BYTES,
            _ => left.min(PAGE_BYTES - within),
        };
        let piece = PageSpan { page, within, at, bytes };
        at += bytes;
        (left > 0).then_some(piece)
    })
}

/// Gives redb access to the pages. Doesn't lock the file, since the owner of the store locks its directory.
#[derive(Debug)]
pub(super) struct Backend(pub(super) Arc<Pages>);

impl ::redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.state.read().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.fill(offset, out)?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.0.resize(length)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.put(offset, bytes)?)
    }
}

#[cfg(test)]
pub(super) mod tests;
