//! The table at the start of each segment: the ids of all segments, from the oldest to the segment itself,
//! and the state of all streams. So a segment can be understood without older ones, and the log needs no
//! manifest.
//!
//! Payload: number of segments (4 bytes), their ids (4 each), then a row for each stream.

use bytes::{Buf, BufMut, Bytes};

use super::index::{Index, Row};
use super::segment::SegmentId;

/// Returns the size of a table's payload before its rows, in bytes.
pub(super) fn prefix_bytes(segments: usize) -> usize {
    4 + 4 * segments
}

/// A decoded table.
#[derive(Debug)]
pub(super) struct SegmentTable {
    pub(super) segments: Vec<SegmentId>,
    pub(super) rows: Vec<Row>,
}

impl SegmentTable {
    pub(super) fn encode(segments: &[SegmentId], index: &Index) -> Vec<u8> {
        let mut buffer = Vec::with_capacity(prefix_bytes(segments.len()) + index.table_bytes);
        buffer.put_u32_le(u32::try_from(segments.len()).expect("the number of segments is limited"));
        segments.iter().for_each(|segment| buffer.put_u32_le(segment.0));
        index.encode_rows(&mut buffer);
        buffer
    }

    /// Decodes a table's payload. Returns `None` if it is invalid.
    pub(super) fn decode(mut payload: Bytes) -> Option<Self> {
        let count = payload.try_get_u32_le().ok()? as usize;
        let mut ids = (payload.len() >= count.checked_mul(4)?).then(|| payload.split_to(4 * count))?;
        let segments = (0..count).map(|_| SegmentId(ids.get_u32_le())).collect();
        let mut rows = Vec::new();
        while payload.has_remaining() {
            rows.push(Row::decode(&mut payload)?);
        }
        Some(SegmentTable { segments, rows })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::entry::{EntryHeader, EntryKind, EntryOrder};
    use super::super::index::ROW_BYTES;
    use super::super::stream::{EntryLocation, StreamId};
    use super::*;

    #[test]
    fn a_table_round_trips() {
        let mut index = Index::default();
        let place = EntryLocation { segment: SegmentId(4), position: 9, length: 1 };
        let entries = [
            (EntryKind::Create, 1, 5, &b""[..]),
            (EntryKind::Append, 1, 5, b"x"),
            (EntryKind::Note, 1, 0, b"note"),
            (EntryKind::Create, 2, 0, b""),
            (EntryKind::Create, 3, 0, b""),
        ];
        for (number, (kind, stream, offset, payload)) in (1..).zip(entries) {
            let order = EntryOrder { number, previous: 0, synced_end: 0 };
            index.apply(&EntryHeader::new(kind, StreamId(stream), offset, order, payload), place, payload);
        }
        index.break_stream(StreamId(3), 6);
        let bytes = SegmentTable::encode(&[SegmentId(4), SegmentId(6)], &index);
        assert_eq!(bytes.len(), prefix_bytes(2) + 3 * ROW_BYTES + 4);
        assert_eq!(index.table_bytes, 3 * ROW_BYTES + 4);

        let table = SegmentTable::decode(Bytes::from(bytes)).unwrap();
        assert_eq!(table.segments, [SegmentId(4), SegmentId(6)]);
        let decoded: Vec<_> =
            table.rows.iter().map(|row| (row.start, row.end, row.last, row.loss.broken)).collect();
        assert_eq!(decoded, [(5, 6, 3, false), (0, 0, 4, false), (0, 0, 6, true)]);
        assert_eq!(table.rows[0].note.as_deref(), Some(&b"note"[..]));
        assert_eq!(table.rows[1].note, None);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = SegmentTable::decode(Bytes::from(bytes));
        }
    }
}
