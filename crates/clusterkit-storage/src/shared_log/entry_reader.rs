//! Reads the entries of all segments in order, and skips damaged ranges.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::Segment;
use super::entry::{EntryHeader, EntryKind, HEADER_BYTES, NUMBER_AT};
use super::segment::SegmentId;
use crate::disk::DiskError;
use crate::limits::{PAGE_BYTES, RECORD_BYTES_MAX, SEGMENT_BYTES_MAX, UNREADABLE_PAGES_MAX};

const KIND_AT: usize = 12;
/// Maximum length of a segment file, in bytes. The last record of a segment may exceed the segment size.
const FILE_BYTES_MAX: u64 = SEGMENT_BYTES_MAX + (RECORD_BYTES_MAX + PAGE_BYTES) as u64;
/// Replaces bytes that could not be read.
const UNREADABLE: u8 = 0xee;

/// A segment that should exist.
#[derive(Debug)]
pub(super) struct ExpectedSegment {
    pub(super) id: SegmentId,
    /// `None` if the segment's file is missing.
    pub(super) segment: Option<Segment>,
}

impl ExpectedSegment {
    /// Returns true if the file is missing, or has fewer than `bytes`. A segment has its full size before it is used, and
    /// always room for the next header. So no crash leaves a file that ends within an entry, or right after one.
    pub(super) fn ends_before(&self, bytes: u64) -> bool {
        self.segment.as_ref().is_none_or(|segment| segment.capacity < bytes)
    }
}

/// Position of a reader in the entries of all segments. A clone reads on independently.
#[derive(Clone, Debug)]
pub(super) struct EntryReader<'a> {
    sources: &'a [ExpectedSegment],
    at: usize,
    position: u64,
    /// Number that the next entry must have. Unknown before the first entry.
    number: Option<u64>,
    /// True if segments between the last one and this one were freed, so that entry numbers are skipped.
    jump: bool,
    /// True if the last entry names a next segment, but there is none.
    sealed: bool,
    /// End of the written bytes of each segment in which the search for a valid entry found nothing.
    written: BTreeMap<usize, u64>,
    /// Unreadable pages: index of the segment and position of the page.
    unreadable: BTreeMap<(usize, u64), Arc<DiskError>>,
    /// The contents of the segment that was read last, with its index.
    contents: Option<(usize, SegmentContents)>,
}

#[derive(Clone, Debug)]
struct SegmentContents {
    bytes: Bytes,
    /// End of the last byte that is not zero. Computed once, because a damaged segment can have thousands of gaps,
    /// and the search after each gap needs this position.
    written_end: u64,
}

/// Result of one step.
#[derive(Debug)]
pub(super) enum ReadStep {
    End(LogEnd),
    Entry(FoundEntry),
    Gap(Gap),
}

/// A valid entry.
#[derive(Debug)]
pub(super) struct FoundEntry {
    pub(super) header: EntryHeader,
    pub(super) payload: Bytes,
    /// Index of the entry's segment among the sources. `position` is the entry's position in that segment.
    pub(super) at: usize,
    pub(super) position: u64,
}

/// A range without valid entries, followed by valid entries.
#[derive(Clone, Debug)]
pub(super) struct Gap {
    pub(super) at: usize,
    pub(super) position: u64,
    /// Numbers of the damaged entries.
    pub(super) lost: Range<u64>,
    /// The header, if only the payload is damaged, or if it was repaired. Then exactly one entry is lost.
    pub(super) header: Option<EntryHeader>,
    /// True if the segment is the first one, or if segments before it were freed.
    pub(super) jump: bool,
}

/// The end of the log: no valid entry follows.
#[derive(Debug)]
pub(super) struct LogEnd {
    pub(super) at: usize,
    pub(super) position: u64,
    pub(super) number: u64,
    /// True if the segment that should follow is missing.
    pub(super) missing: bool,
    /// End of the last byte that is not zero, in this segment and each later one.
    pub(super) written: BTreeMap<usize, u64>,
}

/// Summary of the entries after a reader's position.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemainingEntries {
    /// The highest synced mark.
    pub(super) mark: u64,
    /// Entry number that follows the last readable entry.
    pub(super) number_end: u64,
}

enum Read {
    Nothing,
    Torn(EntryHeader),
    Valid(EntryHeader, Bytes),
}

impl<'a> EntryReader<'a> {
    /// Creates a reader that starts at the segment with index `at`.
    pub(super) fn new(sources: &'a [ExpectedSegment], at: usize) -> Self {
        EntryReader {
            sources,
            at,
            position: 0,
            number: None,
            jump: true,
            sealed: false,
            written: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            contents: None,
        }
    }

    pub(super) fn step(&mut self) -> Result<ReadStep, DiskError> {
        let (at, position) = (self.at, self.position);
        let read = match self.read_entry(at, position)? {
            Read::Nothing => self.repair_header(at, position)?.map_or(Read::Nothing, Read::Torn),
            read => read,
        };
        match read {
            Read::Valid(header, payload) if self.expects(&header) => {
                self.advance(&header);
                Ok(ReadStep::Entry(FoundEntry { header, payload, at, position }))
            }
            Read::Torn(header) if self.expects(&header) => {
                let jump = self.jump;
                self.advance(&header);
                let lost = header.number..header.number + 1;
                Ok(ReadStep::Gap(Gap { at, position, lost, header: Some(header), jump }))
            }
            _ => self.search(),
        }
    }

    /// Summarizes all remaining entries, without moving the reader.
    pub(super) fn look_ahead(&mut self) -> Result<RemainingEntries, DiskError> {
        let mut reader = self.clone();
        let mut mark = 0;
        loop {
            match reader.step()? {
                ReadStep::End(end) => {
                    self.unreadable = reader.unreadable;
                    return Ok(RemainingEntries { mark, number_end: end.number });
                }
                ReadStep::Entry(found) => mark = mark.max(found.header.mark()),
                ReadStep::Gap(gap) => mark = mark.max(gap.header.map_or(0, |header| header.mark())),
            }
        }
    }

    /// Returns the end of the last byte that is not zero in a segment, starting at `from`.
    pub(super) fn written_end(&mut self, at: usize, from: u64) -> Result<u64, DiskError> {
        Ok(self.contents(at)?.written_end.max(from))
    }

    /// Returns the payload of the table at the start of a segment, or `None` if there is no valid table. Doesn't
    /// read the rest of the segment.
    pub(super) fn table(&mut self, at: usize) -> Result<Option<Bytes>, DiskError> {
        let start = self.read_start(at, vec![0; HEADER_BYTES])?;
        let (Read::Torn(header) | Read::Valid(header, _)) = self.decode(at, &start) else { return Ok(None) };
        let entry = self.read_start(at, vec![0; self.capacity_bytes(at).min(header.bytes() as usize)])?;
        Ok(match self.decode(at, &entry) {
            Read::Valid(header, payload) if header.kind == EntryKind::Table => Some(payload),
            _ => None,
        })
    }

    /// Returns the contents of a segment, or nothing if its file is missing.
    fn contents(&mut self, at: usize) -> Result<SegmentContents, DiskError> {
        if let Some((_, contents)) = self.contents.as_ref().filter(|(held, _)| *held == at) {
            return Ok(contents.clone());
        }
        // Reuses the memory of the previous segment: the page faults of new memory cost more than the read.
        let length = self.capacity_bytes(at);
        let previous = self.contents.take().map(|(_, contents)| contents.bytes);
        let reusable = previous.filter(|bytes| bytes.len() == length && bytes.is_unique());
        let bytes = self.read_start(at, reusable.map_or_else(|| vec![0; length], Vec::from))?;
        let written_end = last_written(&bytes).map_or(0, |last| last as u64 + 1);
        let contents = SegmentContents { bytes, written_end };
        self.contents = Some((at, contents.clone()));
        Ok(contents)
    }

    /// Returns the number of bytes of a segment that can hold entries.
    fn capacity_bytes(&self, at: usize) -> usize {
        self.sources[at].segment.as_ref().map_or(0, |segment| segment.capacity.min(FILE_BYTES_MAX) as usize)
    }

    /// Reads the start of a segment into `buffer`, and returns the bytes that were read.
    fn read_start(&mut self, at: usize, mut buffer: Vec<u8>) -> Result<Bytes, DiskError> {
        let Some(segment) = &self.sources[at].segment else { return Ok(Bytes::new()) };
        if let Ok(filled) = segment.file.read_at(0, &mut buffer) {
            buffer.truncate(filled);
        } else {
            buffer.fill(0);
            self.read_by_page(at, segment, &mut buffer)?;
        }
        Ok(Bytes::from(buffer))
    }

    /// Replaces unreadable pages with bytes that are neither a valid entry nor blank.
    fn read_by_page(&mut self, at: usize, segment: &Segment, bytes: &mut [u8]) -> Result<(), DiskError> {
        for (position, page) in (0..).step_by(PAGE_BYTES).zip(bytes.chunks_mut(PAGE_BYTES)) {
            if let Err(error) = segment.file.read_at(position, page) {
                if self.unreadable.len() >= UNREADABLE_PAGES_MAX {
                    return Err(error);
                }
                page.fill(UNREADABLE);
                self.unreadable.insert((at, position), Arc::new(error));
            }
        }
        Ok(())
    }

    /// Returns the error of the first unreadable page that ends after this position, if there is one.
    pub(super) fn unreadable_from(&self, at: usize, position: u64) -> Option<Arc<DiskError>> {
        let page = position / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        self.unreadable.range((at, page)..).next().map(|(_, error)| error.clone())
    }

    /// Returns the index of the segment and the position of each unreadable page so far, in ascending order.
    pub(super) fn unreadable_pages(&self) -> Vec<(usize, u64)> {
        self.unreadable.keys().copied().collect()
    }

    fn read_entry(&mut self, at: usize, position: u64) -> Result<Read, DiskError> {
        let bytes = self.contents(at)?.bytes;
        Ok(self.decode(at, &bytes.slice((position as usize).min(bytes.len())..)))
    }

    fn repair_header(&mut self, at: usize, position: u64) -> Result<Option<EntryHeader>, DiskError> {
        let Some(segment) = &self.sources[at].segment else { return Ok(None) };
        let bytes = self.contents(at)?.bytes;
        Ok(EntryHeader::repair(segment.key, bytes.get(position as usize..).unwrap_or_default()))
    }

    /// Decodes the entry at the start of `bytes`, which are from the segment with index `at`.
    fn decode(&self, at: usize, bytes: &Bytes) -> Read {
        let key = self.sources[at].segment.as_ref().map(|segment| segment.key);
        let Some(header) = key.and_then(|key| EntryHeader::decode(key, bytes)) else {
            return Read::Nothing;
        };
        let payload = bytes.slice(HEADER_BYTES..(header.bytes() as usize).min(bytes.len()));
        if header.fits(&payload) { Read::Valid(header, payload) } else { Read::Torn(header) }
    }

    /// Returns true if this can be the next entry. A table is the first entry of each segment, and occurs
    /// nowhere else.
    fn expects(&self, header: &EntryHeader) -> bool {
        let in_order = match self.number {
            None => true,
            Some(number) if self.jump && self.position == 0 => header.number >= number,
            Some(number) => header.number == number,
        };
        in_order && (header.kind == EntryKind::Table) == (self.position == 0)
    }

    fn advance(&mut self, header: &EntryHeader) {
        self.number = Some(header.number + 1);
        self.position += header.bytes();
        self.jump = false;
        self.sealed = false;
        match header.kind {
            EntryKind::Seal => self.follow_seal(header.offset),
            EntryKind::Skip => self.number = self.number.max(Some(header.offset)),
            _ => {}
        }
    }

    /// Continues in the segment that the seal names, or in the next one if that segment was freed. Segments
    /// in between were prepared too late to be used.
    fn follow_seal(&mut self, named: u64) {
        let later = self.sources.iter().skip(self.at + 1);
        let skipped = later.take_while(|source| u64::from(source.id.0) < named).count();
        let next = self.at + 1 + skipped;
        self.sealed = next == self.sources.len();
        if !self.sealed {
            self.at = next;
            self.position = 0;
            self.jump = u64::from(self.sources[next].id.0) != named;
        }
    }

    /// Searches for the next valid entry, in this segment and later ones.
    fn search(&mut self) -> Result<ReadStep, DiskError> {
        let (at, position, jump) = (self.at, self.position, self.jump);
        let number = self.number.unwrap_or(1);
        for index in at..self.sources.len() {
            let from = if index == at { position } else { 0 };
            if let Some((found_at, header)) = self.search_in(index, from, number)? {
                self.at = index;
                self.position = found_at;
                self.number = Some(header.number);
                self.jump = false;
                let lost = number..header.number;
                return Ok(ReadStep::Gap(Gap { at, position, lost, header: None, jump }));
            }
        }
        let missing = self.sealed || jump || self.sources[at].segment.is_none();
        let written = std::mem::take(&mut self.written);
        Ok(ReadStep::End(LogEnd { at, position, number, missing, written }))
    }

    /// Searches one segment for a valid entry with at least this number. Lengths of damaged entries can't be
    /// trusted, so every position is tried.
    fn search_in(
        &mut self,
        at: usize,
        from: u64,
        number: u64,
    ) -> Result<Option<(u64, EntryHeader)>, DiskError> {
        let bytes = self.contents(at)?.bytes;
        // Most of a prepared segment is blank, so only the written part is searched.
        let written_end = self.written_end(at, from)?;
        let searched_end = (written_end as usize + HEADER_BYTES).min(bytes.len());
        for start in candidates(bytes.get(from as usize..searched_end).unwrap_or_default(), number) {
            let found_at = from + start as u64;
            if let Read::Valid(header, _) = self.read_entry(at, found_at)?
                && (header.kind == EntryKind::Table) == (found_at == 0)
            {
                return Ok(Some((found_at, header)));
            }
        }
        self.written.insert(at, written_end);
        Ok(None)
    }
}

/// Returns the positions where a header with at least this number may start, according to cheap tests.
fn candidates(bytes: &[u8], number: u64) -> impl Iterator<Item = usize> {
    let end = (bytes.len() + 1).saturating_sub(HEADER_BYTES);
    let mut start = 0;
    std::iter::from_fn(move || {
        while start < end {
            let rest = &bytes[start..];
            if is_blank(rest) {
                start += PAGE_BYTES - HEADER_BYTES;
                continue;
            }
            start += 1;
            if is_candidate(rest, number) {
                return Some(start - 1);
            }
        }
        None
    })
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes[KIND_AT] == 0 && bytes.get(..PAGE_BYTES).is_some_and(is_zero)
}

/// Returns the position of the last byte that is not zero.
fn last_written(bytes: &[u8]) -> Option<usize> {
    let blocks = bytes.chunks(PAGE_BYTES).enumerate();
    let (number, block) = blocks.rev().find(|(_, block)| !is_zero(block))?;
    let last = block.iter().rposition(|byte| *byte != 0)?;
    Some(number * PAGE_BYTES + last)
}

/// Returns true if at most a page of bytes are all zero. Opening a log scans all its allocated space, and a
/// comparison of slices is fast even if the compiler doesn't vectorize loops.
fn is_zero(page: &[u8]) -> bool {
    static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
    #[cfg(test)]
    tests::SCANNED_BYTES.set(tests::SCANNED_BYTES.get() + page.len());
    *page == ZEROS[..page.len()]
}

fn is_candidate(bytes: &[u8], number: u64) -> bool {
    let found = &bytes[NUMBER_AT..NUMBER_AT + 8];
    let found = u64::from_le_bytes(found.try_into().expect("the slice has eight bytes"));
    bytes[KIND_AT] != 0 && bytes[KIND_AT + 1..KIND_AT + 4] == [0; 3] && found >= number
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::disk::RealDisk;
    use crate::shared_log::{Options, Recovery, SharedLog, StreamId};

    thread_local! {
        /// Number of bytes that this thread has passed to `is_zero`.
        pub(super) static SCANNED_BYTES: Cell<usize> = const { Cell::new(0) };
    }

    const SEGMENT_BYTES: usize = 4 << 20;

    fn open(directory: &TempDir) -> (SharedLog, Recovery) {
        let options = Options { segment_bytes: SEGMENT_BYTES as u64, ..Options::new(1) };
        SharedLog::open(Arc::new(RealDisk::default()), directory.path(), &options).unwrap()
    }

    #[test]
    fn opening_scans_each_segment_once() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(&directory);
        log.prepare_next().unwrap();
        log.close().unwrap();
        let paths = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        let segment_count = paths.filter(|path| path.extension() == Some("seg".as_ref())).count();
        assert!(segment_count > 1);

        SCANNED_BYTES.set(0);
        assert_eq!(open(&directory).1, Recovery::default());
        assert_eq!(SCANNED_BYTES.get() / SEGMENT_BYTES, segment_count);
    }

    #[test]
    fn many_gaps_do_not_multiply_the_scans_of_blank_space() {
        const RECORD_COUNT: usize = 200;
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(&directory);
        log.create(StreamId(1), 0).unwrap();
        log.append(StreamId(1), 0, &vec![Bytes::from("payload"); RECORD_COUNT]).unwrap();
        log.sync().unwrap();
        log.close().unwrap();

        let segment = directory.path().join("0000000001.seg");
        let mut bytes = fs::read(&segment).unwrap();
        let payloads: Vec<usize> =
            (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"payload")).collect();
        assert_eq!(payloads.len(), RECORD_COUNT);
        payloads.iter().step_by(2).for_each(|at| bytes[at - HEADER_BYTES] ^= 1);
        fs::write(&segment, bytes).unwrap();

        SCANNED_BYTES.set(0);
        assert!(open(&directory).1.damage.is_some());
        let scan_count = SCANNED_BYTES.get() / SEGMENT_BYTES;
        assert!(scan_count < 20, "the blank space was scanned {scan_count} times");
    }

    #[test]
    fn last_written_finds_the_last_byte_that_is_not_zero() {
        let mut bytes = vec![0; 3 * PAGE_BYTES + 100];
        assert_eq!(last_written(&bytes), None);
        assert_eq!(last_written(&[]), None);
        for last in [0, 63, 64, PAGE_BYTES - 1, PAGE_BYTES, 2 * PAGE_BYTES + 65, 3 * PAGE_BYTES + 99] {
            bytes[last] = 1;
            assert_eq!(last_written(&bytes), Some(last));
        }
    }
}
