//! Opening a log: reads all entries, determines what was synced, and finds the streams that a hole affects.
//!
//! Nothing on the disk is changed until the whole log has been read and verified.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::entry::{EntryKind, HEADER_BYTES};
use super::entry_reader::{EntryReader, ExpectedSegment, LogEnd, ReadStep};
use super::error::OpenError;
use super::index::Index;
use super::replay::{EntryPosition, Replay};
use super::segment::{Segment, SegmentDir, SegmentId, id_in_name, is_unfinished, write_zeros};
use super::sync::{MARK_BYTES, mark_in};
use super::table::SegmentTable;
use super::{Options, SharedLog, StreamId};
use crate::checked::{FileDamage, ReadFileError, read_checked, temporary_path, write_checked};
use crate::disk::{Disk, DiskError, DiskFile, OpenMode};
use crate::limits::{PAGE_BYTES, READ_BYTES_MAX, SEGMENT_BYTES_MAX, SHARED_SEGMENT_BYTES_MIN};

const FORMAT_NAME: &str = "format";
const MARK_NAME: &str = "mark";
const VERSION: u16 = 1;

/// Result of opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// Damage to durable data, if any. Streams that are not listed in it are complete.
    pub damage: Option<LogDamage>,
    /// The torn tail that was cut off, if there was one. There was no proof that any of it had been synced.
    pub torn: Option<TornTail>,
    /// Number of removed files that unfinished operations had left behind.
    pub leftover_count: usize,
}

/// Damage to entries that were durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogDamage {
    /// Locations of the damage.
    pub places: Vec<DamagedPlace>,
    /// Streams that lost data which they still need. All other streams are complete. Empty if only data was
    /// lost that is no longer needed.
    pub streams: Vec<StreamId>,
}

/// Location of damage.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedPlace {
    /// Path of the segment.
    pub segment: PathBuf,
    /// Position of the first damaged entry in the file, in bytes.
    pub position: u64,
}

/// The remains of entries that were being written during a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TornTail {
    /// Path of the segment.
    pub segment: PathBuf,
    /// Position of the first incomplete entry in the file, in bytes.
    pub position: u64,
    /// Number of bytes that were cut off.
    pub bytes: u64,
}

impl SharedLog {
    /// Opens the log in a directory, which is created if it is missing, and reads all segments. All entries
    /// of an opened log are durable. If opening fails because of damage, the disk is unchanged.
    ///
    /// A new log prepares only its first segment. To keep the preparation of the others out of the first
    /// appends, call [`SharedLog::prepare_next`] before.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: &Options) -> Result<(Self, Recovery), OpenError> {
        let segment_bytes = options.segment_bytes;
        if !(SHARED_SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes) {
            return Err(OpenError::SegmentBytes { segment_bytes });
        }
        disk.create_dir_all(dir)?;
        let files = Files::list(&*disk, dir)?;
        let format = Format::read(&*disk, dir)?;
        let salt = format.as_ref().map_or(options.salt, |format| format.salt);
        let segments = SegmentDir {
            disk,
            root: Arc::from(dir),
            salt,
            free_bytes_min: options.free_bytes_min,
            free_bytes_min_urgent: options.free_bytes_min_urgent,
        };
        match format {
            None if !files.segments.is_empty() => Err(OpenError::FormatMissing { dir: dir.to_path_buf() }),
            None | Some(Format { created: false, .. }) => create(segments, options, &files),
            Some(Format { owner: Some(owner), .. }) if options.owner.is_some_and(|own| own != owner) => {
                Err(OpenError::OtherOwner { dir: dir.to_path_buf() })
            }
            Some(Format { created: true, .. }) => recover(&segments, segment_bytes, &files),
        }
    }
}

/// The files in a log's directory.
struct Files {
    segments: BTreeSet<SegmentId>,
    unfinished: Vec<PathBuf>,
}

impl Files {
    fn list(disk: &dyn Disk, dir: &Path) -> Result<Self, DiskError> {
        let names = disk.list(dir)?;
        let names: Vec<&str> = names.iter().filter_map(|name| name.to_str()).collect();
        let unfinished = names.iter().filter(|name| is_unfinished(name)).map(|name| dir.join(name));
        let unfinished = unfinished.chain([temporary_path(&dir.join(FORMAT_NAME))]).collect();
        Ok(Files { segments: names.iter().filter_map(|name| id_in_name(name)).collect(), unfinished })
    }

    /// Removes all files except the segments in `held`, durably: a new file may use the same id. Returns the
    /// number of removed files.
    fn remove_except(&self, dir: &SegmentDir, held: &BTreeSet<SegmentId>) -> Result<usize, DiskError> {
        let stale = self.segments.difference(held).map(|id| dir.path(*id));
        let mut count = 0;
        for path in stale.chain(self.unfinished.clone()) {
            if dir.disk.exists(&path)? {
                dir.disk.remove(&path)?;
                count += 1;
            }
        }
        if count > 0 {
            dir.disk.sync_dir(&dir.root)?;
        }
        Ok(count)
    }
}

/// Contents of the file `format`: version (2 bytes), 1 if the log was created completely (1), salt (8),
/// and the owner (8) if the log has one.
struct Format {
    created: bool,
    salt: u64,
    owner: Option<u64>,
}

impl Format {
    fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(FORMAT_NAME);
        let Some(mut body) = read_checked(disk, &path).map_err(OpenError::Format)? else {
            return Ok(None);
        };
        let version = body.try_get_u16_le().unwrap_or(VERSION);
        if version != VERSION {
            return Err(OpenError::Format(ReadFileError::Unsupported { path, version }));
        }
        let damaged = |_| {
            OpenError::Format(ReadFileError::Damaged { path: path.clone(), damage: FileDamage::Contents })
        };
        let created = body.try_get_u8().map_err(damaged)? == 1;
        let salt = body.try_get_u64_le().map_err(damaged)?;
        Ok(Some(Format { created, salt, owner: body.try_get_u64_le().ok() }))
    }

    fn write(&self, dir: &SegmentDir) -> Result<(), DiskError> {
        let mut body = Vec::new();
        body.put_u16_le(VERSION);
        body.put_u8(u8::from(self.created));
        body.put_u64_le(self.salt);
        body.extend(self.owner.into_iter().flat_map(u64::to_le_bytes));
        Ok(write_checked(&*dir.disk, &dir.root.join(FORMAT_NAME), &body)?)
    }
}

/// Creates a log, or starts over if an earlier process didn't complete the creation.
fn create(dir: SegmentDir, options: &Options, files: &Files) -> Result<(SharedLog, Recovery), OpenError> {
    let segment_bytes = options.segment_bytes;
    let format = Format { created: false, salt: dir.salt, owner: options.owner };
    format.write(&dir)?;
    let leftover_count = files.remove_except(&dir, &BTreeSet::new())?;
    let mark: Arc<dyn DiskFile> = Arc::from(dir.disk.open(&dir.root.join(MARK_NAME), OpenMode::Create)?);
    let active = dir.prepare(SegmentId(1), segment_bytes)?;
    let mut log = empty_log(dir, segment_bytes, mark, active);
    log.push_table();
    log.flush()?;
    log.active.file.sync_data()?;
    log.synced_end = log.number_next;
    log.write_mark()?;
    log.mark.sync_all()?;
    log.dir.disk.sync_dir(&log.dir.root)?;
    Format { created: true, ..format }.write(&log.dir)?;
    Ok((log, Recovery { leftover_count, ..Recovery::default() }))
}

fn recover(dir: &SegmentDir, segment_bytes: u64, files: &Files) -> Result<(SharedLog, Recovery), OpenError> {
    let mark: Arc<dyn DiskFile> = Arc::from(dir.disk.open(&dir.root.join(MARK_NAME), OpenMode::Create)?);
    let mut bytes = [0; MARK_BYTES];
    let filled = mark.read_at(0, &mut bytes)?;
    let noted = mark_in(&bytes[..filled]).unwrap_or(0);
    let segments = files.segments.iter().map(|id| dir.open(*id)).collect::<Result<Vec<_>, _>>()?;
    let mut base_max = SegmentId(u32::MAX);
    // A crash may keep the table of a segment but lose the end of the segment before it. The part that is cut
    // off there may have freed older segments, so an older table has to be used. Each round uses an older
    // one.
    loop {
        let ExpectedLog { base, sources, synced_end } = expected_segments(dir, &segments, base_max)?;
        let found = FoundLog::read(dir, sources, noted.max(synced_end))?;
        let cut_in = found.sources[found.at].id;
        if cut_in >= base {
            return found.into_log(dir.clone(), segment_bytes, mark, files);
        }
        base_max = cut_in;
    }
}

/// The segments that should exist.
struct ExpectedLog {
    /// The segment whose table lists the earlier segments.
    base: SegmentId,
    sources: Vec<ExpectedSegment>,
    /// Entries below this number were synced, as the removal of segments proves.
    synced_end: u64,
}

/// Returns the segments that should exist according to the newest readable table up to `base_max`.
fn expected_segments(
    dir: &SegmentDir,
    segments: &[Segment],
    base_max: SegmentId,
) -> Result<ExpectedLog, OpenError> {
    let source = |segment: &Segment| ExpectedSegment { id: segment.id, segment: Some(segment.clone()) };
    let all: Vec<ExpectedSegment> = segments.iter().map(source).collect();
    let (base_at, table) = newest_table(&all, base_max)?
        .ok_or_else(|| OpenError::SegmentsMissing { dir: dir.root.to_path_buf() })?;
    let base = all[base_at].id;
    let listed: BTreeSet<SegmentId> = table.segments.into_iter().collect();
    let found: BTreeSet<SegmentId> = all.iter().map(|source| source.id).collect();
    let mut gone: BTreeSet<SegmentId> = listed.difference(&found).copied().collect();
    let synced_end = if gone.is_empty() { 0 } else { forget_freed(&all, base_at, &mut gone)? };
    let kept = all.into_iter().filter(|source| listed.contains(&source.id) || source.id > base);
    let lost = gone.into_iter().map(|id| ExpectedSegment { id, segment: None });
    let mut sources: Vec<ExpectedSegment> = kept.chain(lost).collect();
    sources.sort_by_key(|source| source.id);
    Ok(ExpectedLog { base, sources, synced_end })
}

/// Returns the newest table in segments up to `base_max`, and the index of its segment.
fn newest_table(
    all: &[ExpectedSegment],
    base_max: SegmentId,
) -> Result<Option<(usize, SegmentTable)>, OpenError> {
    let candidates = (0..all.len()).rev().filter(|at| all[*at].id <= base_max);
    let mut reader = EntryReader::new(all, 0);
    for at in candidates.clone() {
        if let Some(table) = reader.table(at)?.and_then(SegmentTable::decode) {
            return Ok(Some((at, table)));
        }
    }
    // Callers set a log without tables aside, which is wrong if the disk is failing. So all pages are read first.
    for at in candidates {
        reader.written_end(at, 0)?;
    }
    reader.unreadable_from(0, 0).map_or(Ok(None), |error| Err(unreadable(&error)))
}

fn unreadable(error: &DiskError) -> OpenError {
    let source = io::Error::new(error.kind(), error.source.to_string());
    OpenError::Unreadable(DiskError::new(error.operation, &error.path, source))
}

/// Removes freed segments from `gone`. If any entry says that a segment was freed, the missing file is
/// expected: the entry was durable before the file was removed. Returns the number after the last such entry, or 0.
fn forget_freed(
    all: &[ExpectedSegment],
    base: usize,
    gone: &mut BTreeSet<SegmentId>,
) -> Result<u64, DiskError> {
    let (mut reader, mut synced_end) = (EntryReader::new(all, base), 0);
    loop {
        let header = match reader.step()? {
            ReadStep::End(_) => return Ok(synced_end),
            ReadStep::Entry(found) => Some(found.header),
            ReadStep::Gap(gap) => gap.header,
        };
        if let Some(free) = header.filter(|header| header.kind == EntryKind::Free)
            && u32::try_from(free.offset).is_ok_and(|id| gone.remove(&SegmentId(id)))
        {
            synced_end = free.number + 1;
        }
    }
}

/// A log up to the end of its valid entries.
struct FoundLog {
    sources: Vec<ExpectedSegment>,
    /// Index of the segment in which the log ends, and the position and entry number of its end.
    at: usize,
    position: u64,
    number: u64,
    /// Entry number that follows the last readable entry of the torn tail. At most `number` if the log has no torn
    /// tail, or the tail has no readable entry.
    torn_number_end: u64,
    replay: Replay,
    /// End of the entries in each segment.
    ends: BTreeMap<usize, u64>,
    /// End of the last byte that is not zero, for the segments that were scanned.
    written: BTreeMap<usize, u64>,
    /// Index of the segment and position of each page that is a hole because it can't be read.
    unreadable_pages: Vec<(usize, u64)>,
}

impl FoundLog {
    /// Reads all entries up to the end of the log. Fails if durable entries are missing at the end.
    fn read(dir: &SegmentDir, sources: Vec<ExpectedSegment>, noted: u64) -> Result<Self, OpenError> {
        let mut reader = EntryReader::new(&sources, 0);
        let mut replay = Replay { mark: noted, ..Replay::default() };
        let mut ends = BTreeMap::new();
        let mut remaining = None;
        let (at, position, number, is_cut, written) = loop {
            match reader.step()? {
                ReadStep::Entry(found) => {
                    ends.insert(found.at, found.position + found.header.bytes());
                    replay.entry(&sources[found.at], &found);
                }
                ReadStep::End(LogEnd { at, position, number, missing, written }) => {
                    let is_missing = missing || sources[at].ends_before(position + HEADER_BYTES as u64);
                    break (at, position, number, is_missing || replay.mark > number, written);
                }
                ReadStep::Gap(gap) => {
                    if remaining.is_none() {
                        replay.mark = replay.mark.max(remaining.insert(reader.look_ahead()?).mark);
                    }
                    if replay.mark <= gap.lost.start {
                        let bytes = gap.header.map_or(HEADER_BYTES as u64, |header| header.bytes());
                        let is_missing = sources[gap.at].ends_before(gap.position + bytes);
                        break (gap.at, gap.position, gap.lost.start, is_missing, BTreeMap::new());
                    }
                    replay.hole(&sources[gap.at], &gap);
                }
            }
        };
        // Unreadable data at the end is not a torn tail.
        if let Some(error) = reader.unreadable_from(at, position) {
            return Err(unreadable(&error));
        }
        let is_unclear = !replay.unattributed_losses.is_empty();
        if is_cut || is_unclear {
            let hole = replay.holes.last().filter(|_| is_unclear);
            let (at, position) = hole.copied().unwrap_or((at, position));
            let segment = dir.path(sources[at].id);
            return Err(OpenError::Damaged { segment, position, number, synced: replay.mark });
        }
        let torn_number_end = remaining.map_or(0, |remaining| remaining.number_end);
        let unreadable_pages = reader.unreadable_pages();
        Ok(FoundLog {
            sources,
            at,
            position,
            number,
            torn_number_end,
            replay,
            ends,
            written,
            unreadable_pages,
        })
    }

    /// Removes leftover files, cuts off the torn tail and creates the log.
    fn into_log(
        self,
        dir: SegmentDir,
        segment_bytes: u64,
        mark: Arc<dyn DiskFile>,
        files: &Files,
    ) -> Result<(SharedLog, Recovery), OpenError> {
        // An earlier process may have ended before it synced the names that were just read, and the log
        // depends on them from now on.
        dir.disk.sync_dir(&dir.root)?;
        let active = self.sources[self.at].segment.clone().expect("the log ends in a segment that exists");
        let (sealed, prepared) = (self.sealed(&active), self.prepared()?);
        let held = sealed.keys().copied().chain([active.id]).chain(prepared.iter().map(|segment| segment.id));
        let held: BTreeSet<SegmentId> = held.collect();
        // The entry that frees a segment has to be durable before the segment is removed.
        self.rewrite_unsynced()?;
        let leftover_count = files.remove_except(&dir, &held)?;
        let torn = self.cut(&active)?;

        let Self { sources, position, number, torn_number_end, mut replay, .. } = self;
        replay.index.break_outside(|id| held.contains(&id));
        let damage = damage(&dir, &sources, &replay);
        let mut log = empty_log(dir, segment_bytes, mark, active);
        log.segments_without_table =
            replay.segments_without_table.into_iter().filter(|id| held.contains(id)).collect();
        log.segments_with_hole =
            replay.segments_with_hole.into_iter().filter(|id| held.contains(id)).collect();
        log.id_next = files.segments.last().map_or(log.id_next, |id| id.next());
        log.index = replay.index;
        log.position = position;
        log.sealed = sealed;
        log.prepared = prepared;
        log.number_next = number;
        log.synced_end = number;
        if position == 0 {
            log.push_table();
        }
        log.write_mark()?;
        log.skip_numbers(torn_number_end)?;
        Ok((log, Recovery { damage, torn, leftover_count }))
    }

    /// Returns the segments before the active one that are kept.
    fn sealed(&self, active: &Segment) -> BTreeMap<SegmentId, Segment> {
        let Replay { kept, segments_without_table, .. } = &self.replay;
        // Freed segments are kept while a later segment with a damaged table needs them to be understood.
        let without_table =
            segments_without_table.iter().filter(|id| kept.contains(id) || **id == active.id).max();
        let sealed = self.sources[..self.at].iter().filter_map(|source| source.segment.as_ref());
        let sealed = sealed.filter(|segment| kept.contains(&segment.id) || Some(&segment.id) < without_table);
        sealed.map(|segment| (segment.id, segment.clone())).collect()
    }

    /// Returns the blank segments after the active one.
    fn prepared(&self) -> Result<VecDeque<Segment>, DiskError> {
        let mut prepared = VecDeque::new();
        for at in self.at + 1..self.sources.len() {
            let is_blank = self.written_end(at, 0)? == 0;
            let segment = self.sources[at].segment.as_ref().filter(|_| is_blank);
            prepared.extend(segment.filter(|segment| segment.capacity >= SHARED_SEGMENT_BYTES_MIN).cloned());
        }
        Ok(prepared)
    }

    /// Returns the end of the last byte that is not zero in a segment, starting at `from`.
    fn written_end(&self, at: usize, from: u64) -> Result<u64, DiskError> {
        match self.written.get(&at) {
            Some(written_end) => Ok(*written_end),
            None => EntryReader::new(&self.sources, at).written_end(at, from),
        }
    }

    /// Overwrites the torn tail with zeros, so that its contents are never taken for entries.
    fn cut(&self, active: &Segment) -> Result<Option<TornTail>, DiskError> {
        let position = self.position;
        let written_end = self.written_end(self.at, position)?;
        write_zeros(&*active.file, position, written_end)?;
        // Sync even if there is nothing to cut: an earlier process may have ended before it synced its zeros.
        active.file.sync_data()?;
        if written_end <= position {
            return Ok(None);
        }
        Ok(Some(TornTail { segment: active.path.to_path_buf(), position, bytes: written_end - position }))
    }

    /// Writes all entries again that may not have been synced. After a failed sync, they may exist only in
    /// the operating system's cache, which considers them written.
    fn rewrite_unsynced(&self) -> Result<(), DiskError> {
        let first = self.replay.trail.front().filter(|_| self.replay.mark < self.number);
        let Some(&EntryPosition { at: first, position, .. }) = first else { return Ok(()) };
        for at in first..=self.at {
            let mut start = if at == first { position } else { 0 };
            let end = if at == self.at { Some(self.position) } else { self.ends.get(&at).copied() };
            if let (Some(segment), Some(end)) = (&self.sources[at].segment, end) {
                for &(_, page) in self.unreadable_pages.iter().filter(|page| page.0 == at) {
                    write_back(&*segment.file, start, page.min(end))?;
                    start = start.max(page + PAGE_BYTES as u64);
                }
                write_back(&*segment.file, start, end)?;
                segment.file.sync_data()?;
            }
        }
        Ok(())
    }
}

fn empty_log(dir: SegmentDir, segment_bytes: u64, mark: Arc<dyn DiskFile>, active: Segment) -> SharedLog {
    SharedLog {
        dir,
        segment_bytes,
        index: Index::default(),
        sealed: BTreeMap::new(),
        id_next: active.id.next(),
        active,
        position: 0,
        staged: Vec::new(),
        number_next: 1,
        synced_end: 1,
        unsynced: Vec::new(),
        prepared: VecDeque::new(),
        obsolete_files: Vec::new(),
        mark,
        segments_without_table: BTreeSet::new(),
        segments_with_hole: BTreeSet::new(),
        cursor: None,
        poisoned: false,
    }
}

fn write_back(file: &dyn DiskFile, start: u64, end: u64) -> Result<(), DiskError> {
    let mut buffer = vec![0; end.saturating_sub(start).min(READ_BYTES_MAX as u64) as usize];
    for at in (start..end).step_by(READ_BYTES_MAX) {
        let count = (end - at).min(buffer.len() as u64) as usize;
        let filled = file.read_at(at, &mut buffer[..count])?;
        file.write_at(at, &buffer[..filled])?;
    }
    Ok(())
}

fn damage(dir: &SegmentDir, sources: &[ExpectedSegment], replay: &Replay) -> Option<LogDamage> {
    let places: Vec<DamagedPlace> = replay
        .holes
        .iter()
        .map(|&(at, position)| DamagedPlace { segment: dir.path(sources[at].id), position })
        .collect();
    let damaged = replay.index.streams().filter(|(_, stream)| stream.is_damaged());
    let streams: Vec<StreamId> = damaged.map(|(id, _)| id).collect();
    let damage = LogDamage { places, streams };
    (damage != LogDamage::default()).then_some(damage)
}
