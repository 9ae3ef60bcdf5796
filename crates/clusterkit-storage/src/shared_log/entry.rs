//! Format of an entry in a segment: a header of 48 bytes, then the payload. All numbers are little-endian.
//!
//! | position | bytes | field |
//! | --- | --- | --- |
//! | 0 | 4 | CRC-32C of the log's salt, the segment's id and the rest of the header |
//! | 4 | 4 | CRC-32C of the payload |
//! | 8 | 4 | length of the payload |
//! | 12 | 1 | kind, followed by 3 bytes of zero |
//! | 16 | 4 | distance to the synced mark, in entries |
//! | 20 | 4 | distance to the previous entry of the same stream, in entries; 0 if there is none |
//! | 24 | 8 | number: entries are counted from 1 across all segments, except for skips |
//! | 32 | 8 | stream |
//! | 40 | 8 | offset, or another value that depends on the kind |
//!
//! The header has a checksum of its own, so that damage to a payload can be attributed to one entry of one
//! stream. The checksum starts with the log's salt and the segment's id, so that bytes of another segment, or
//! of a record that a user made up, are never taken for an entry of this segment. The two distances saturate
//! at `u32::MAX`, which means "that far or farther".

use bytes::{Buf, BufMut};

use super::segment::ChecksumKey;
use super::stream::StreamId;
use crate::limits::RECORD_BYTES_MAX;

pub(super) const HEADER_BYTES: usize = 48;
pub(super) const NUMBER_AT: usize = 24;
const CHECKED_FROM: usize = 4;
const DISTANCE_MAX: u64 = u32::MAX as u64;

/// Type of an entry. The numbers are stored in the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub(super) enum EntryKind {
    /// Appends the payload as the record at this offset, which was the stream's end.
    Append = 1,
    /// Creates an empty stream that starts at this offset.
    Create = 2,
    /// Frees the segment whose id is in the offset field.
    Free = 3,
    /// Records that the stream lost data. The offset field has the bits of [`StreamLoss`](super::stream::StreamLoss).
    Lose = 4,
    /// Moves the record at this offset: the payload repeats it, and this entry replaces the older one.
    Move = 5,
    /// Sets the stream's note to the payload.
    Note = 6,
    /// Releases the records below this offset.
    Release = 7,
    /// Removes the stream.
    Remove = 8,
    /// Removes all records of the stream and continues it at this offset.
    Reset = 9,
    /// Ends a segment. The offset field has the id of the next segment.
    Seal = 10,
    /// Starts a segment. The payload has the state of all streams and segments at that time.
    Table = 11,
    /// Truncates the stream to this end offset.
    Truncate = 12,
    /// Skips the entry numbers that a torn tail has used. The offset field has the number of the next entry.
    Skip = 13,
}

impl EntryKind {
    /// Returns true if an entry of this kind belongs to one stream.
    pub(super) fn has_stream(self) -> bool {
        !matches!(self, EntryKind::Free | EntryKind::Seal | EntryKind::Skip | EntryKind::Table)
    }
}

/// The header of an entry, either with a verified checksum or about to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryHeader {
    pub(super) kind: EntryKind,
    pub(super) number: u64,
    pub(super) stream: StreamId,
    pub(super) offset: u64,
    pub(super) length: u32,
    payload_checksum: u32,
    mark_distance: u32,
    previous_distance: u32,
}

/// Position of an entry in the sequence.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryOrder {
    pub(super) number: u64,
    /// Number of the previous entry of the same stream, or 0 if there is none.
    pub(super) previous: u64,
    /// All entries below this number were durable when this entry was written.
    pub(super) synced_end: u64,
}

impl EntryHeader {
    pub(super) fn new(
        kind: EntryKind,
        stream: StreamId,
        offset: u64,
        order: EntryOrder,
        payload: &[u8],
    ) -> Self {
        let EntryOrder { number, previous, synced_end } = order;
        EntryHeader {
            kind,
            number,
            stream,
            offset,
            length: u32::try_from(payload.len()).expect("the payload's size was checked before"),
            payload_checksum: crc32c::crc32c(payload),
            mark_distance: distance(number, synced_end),
            previous_distance: if previous == 0 { 0 } else { distance(number, previous) },
        }
    }

    /// Decodes the header at the beginning of `bytes`. Returns `None` if it is invalid.
    pub(super) fn decode(key: ChecksumKey, bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.get(..HEADER_BYTES)?;
        let checked = &fields[CHECKED_FROM..];
        let checksum = fields.get_u32_le();
        let (payload_checksum, length) = (fields.get_u32_le(), fields.get_u32_le());
        let kind = EntryKind::from_repr(fields.get_u8())?;
        fields.advance(3);
        let (mark_distance, previous_distance) = (fields.get_u32_le(), fields.get_u32_le());
        let (number, stream, offset) =
            (fields.get_u64_le(), StreamId(fields.get_u64_le()), fields.get_u64_le());
        let header = EntryHeader {
            kind,
            number,
            stream,
            offset,
            length,
            payload_checksum,
            mark_distance,
            previous_distance,
        };
        let plausible = header.length as usize <= RECORD_BYTES_MAX && header.number > 0;
        (plausible && checksum == checksum_of(key, checked)).then_some(header)
    }

    /// Decodes a `Free` or `Skip` header with one flipped bit at the beginning of `bytes`. No later entry identifies
    /// these kinds, so their loss would look like lost entries of unknown streams.
    pub(super) fn repair(key: ChecksumKey, bytes: &[u8]) -> Option<Self> {
        let damaged: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        (0..HEADER_BYTES * 8).find_map(|bit| {
            let mut repaired = *damaged;
            repaired[bit / 8] ^= 1 << (bit % 8);
            Self::decode(key, &repaired)
                .filter(|header| matches!(header.kind, EntryKind::Free | EntryKind::Skip))
        })
    }

    pub(super) fn encode(&self, key: ChecksumKey, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        buffer.put_u32_le(0);
        buffer.put_u32_le(self.payload_checksum);
        buffer.put_u32_le(self.length);
        buffer.put_slice(&[self.kind as u8, 0, 0, 0]);
        buffer.put_u32_le(self.mark_distance);
        buffer.put_u32_le(self.previous_distance);
        buffer.put_u64_le(self.number);
        buffer.put_u64_le(self.stream.0);
        buffer.put_u64_le(self.offset);
        let checksum = checksum_of(key, &buffer[start + CHECKED_FROM..]);
        buffer[start..start + CHECKED_FROM].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Returns true if the payload matches the header's length and checksum.
    pub(super) fn fits(&self, payload: &[u8]) -> bool {
        payload.len() == self.length as usize && crc32c::crc32c(payload) == self.payload_checksum
    }

    /// Returns the size of the entry, in bytes, including its header.
    pub(super) fn bytes(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.length)
    }

    /// Returns the number below which all entries were durable when this entry was written. Returns 0, which
    /// proves nothing, if the distance is saturated.
    pub(super) fn mark(&self) -> u64 {
        match self.mark_distance {
            u32::MAX => 0,
            far => self.number.saturating_sub(u64::from(far)),
        }
    }

    /// Returns true if `last` is the previous entry of the stream, according to this header. `last` is 0 if
    /// there is no previous entry.
    pub(super) fn follows(&self, last: u64) -> bool {
        let expected = if last == 0 { 0 } else { distance(self.number, last) };
        last < self.number && self.previous_distance == expected
    }

    /// Returns the number of the previous entry of the stream, or an upper bound if the distance is
    /// saturated. Returns 0 if there is none.
    pub(super) fn previous(&self) -> u64 {
        match self.previous_distance {
            0 => 0,
            far => self.number.saturating_sub(u64::from(far)),
        }
    }
}

fn distance(number: u64, earlier: u64) -> u32 {
    number.saturating_sub(earlier).min(DISTANCE_MAX) as u32
}

fn checksum_of(key: ChecksumKey, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(key.0, bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::segment::SegmentId;
    use super::*;

    const KEY: ChecksumKey = ChecksumKey(7);

    fn sample(kind: EntryKind, payload: &[u8]) -> EntryHeader {
        EntryHeader::new(
            kind,
            StreamId(3),
            11,
            EntryOrder { number: 90, previous: 80, synced_end: 85 },
            payload,
        )
    }

    fn encoded(header: EntryHeader) -> Vec<u8> {
        let mut buffer = Vec::new();
        header.encode(KEY, &mut buffer);
        buffer
    }

    #[test]
    fn headers_of_every_kind_round_trip() {
        for kind in (0..=u8::MAX).filter_map(EntryKind::from_repr) {
            let header = sample(kind, b"payload");
            let bytes = encoded(header);
            assert_eq!(bytes.len(), HEADER_BYTES);
            assert_eq!(EntryHeader::decode(KEY, &bytes), Some(header));
            assert_eq!(
                EntryHeader::decode(ChecksumKey::new(0, SegmentId(8)), &bytes),
                None,
                "a header with the key of another segment must not decode"
            );
            assert!(header.fits(b"payload") && !header.fits(b"paYload") && !header.fits(b"payloa"));
            assert_eq!((header.mark(), header.previous()), (85, 80));
        }
    }

    #[test]
    fn zeros_do_not_decode() {
        (0..10_000).for_each(|key| assert_eq!(EntryHeader::decode(ChecksumKey(key), &[0; 64]), None));
    }

    #[test]
    fn an_entry_follows_only_the_previous_entry_of_its_stream() {
        let header = sample(EntryKind::Append, b"");
        assert!(header.follows(80));
        for other in [0, 79, 81, 90, 91] {
            assert!(!header.follows(other), "{other}");
        }
        let first = EntryHeader { previous_distance: 0, ..header };
        assert!(first.follows(0) && !first.follows(89));
    }

    #[test]
    fn saturated_distances_give_an_upper_bound() {
        let far = EntryOrder { number: 1 << 40, previous: 5, synced_end: 6 };
        let header = EntryHeader::new(EntryKind::Note, StreamId(1), 0, far, b"");
        assert!(header.follows(5));
        assert!((5..1 << 40).contains(&header.previous()));
        assert_eq!(header.mark(), 0);
    }

    proptest! {
        #[test]
        fn a_changed_byte_is_detected(position in 0..HEADER_BYTES, change in 1..=u8::MAX) {
            let mut bytes = encoded(sample(EntryKind::Append, b"x"));
            bytes[position] ^= change;
            prop_assert_eq!(EntryHeader::decode(KEY, &bytes), None);
        }

        #[test]
        fn arbitrary_bytes_do_not_decode(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(EntryHeader::decode(KEY, &bytes), None);
        }
    }
}
