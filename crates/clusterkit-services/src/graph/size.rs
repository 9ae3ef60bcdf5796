//! The sizes that count against the limits of queries.
//!
//! Two bytes of a block can become several hundred in memory. So a block counts with its encoded size or with the number of
//! its items, whichever gives more.

use clusterkit_api::graph::PropertyValue;

/// Counted size of a value or of a key. It takes about five times as much memory.
const ITEM_BYTES: usize = 8;
/// Additional size of a map. The first node of a `BTreeMap` has room for eleven entries.
const MAP_BYTES: usize = 128;
/// Counted size of the maps and fields of an edge without properties. It is free, because `budget` limits the number of blocks.
const FREE_BYTES: usize = 2 * MAP_BYTES + 11 * ITEM_BYTES;

/// Returns the counted size of a block, in bytes. Reads only the heads of its items (RFC 8949, section 3).
pub(super) fn of_block(block: &[u8]) -> usize {
    let (mut rest, mut bytes) = (block, 0);
    while let Some((head, tail)) = rest.split_first() {
        let (major_type, info) = (head >> 5, usize::from(head & 31));
        let width = info.checked_sub(24).map_or(0, |power| 1 << power);
        let Some((argument, tail)) = tail.split_at_checked(width) else { break };
        let content_bytes = match major_type {
            // Bytes and text.
            2 | 3 if width == 0 => info,
            2 | 3 => argument.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)),
            _ => 0,
        };
        bytes += ITEM_BYTES + if major_type == 5 { MAP_BYTES } else { 0 };
        rest = tail.get(content_bytes..).unwrap_or_default();
    }
    block.len().max(bytes.saturating_sub(FREE_BYTES))
}

/// Returns the counted size of a value, in bytes.
pub(super) fn of_value(value: &PropertyValue) -> usize {
    of_block(&value.to_dag_cbor())
}

#[cfg(test)]
mod tests {
    use clusterkit_api::graph::{edge_block, named};

    use super::*;

    #[test]
    fn only_blocks_with_many_small_items_count_more_than_their_size() {
        let sizes = |value: PropertyValue| {
            let (id, list) = ("a".parse().expect("an id"), PropertyValue::Array(vec![value; 100]));
            let block = edge_block(&id, "L", &id, &id, &named([("list", list)]));
            (of_block(&block), block.len())
        };
        // The content of these bytes looks like the heads of maps.
        let bytes = [23, 24, 256, 65_536].map(|length| PropertyValue::Bytes(vec![0xa1; length].into()));
        for value in bytes.into_iter().chain([0.1.into(), i64::MAX.into(), "some text".into()]) {
            let (counted, encoded) = sizes(value);
            assert_eq!(counted, encoded);
        }
        assert_eq!(sizes(PropertyValue::Null).0, 102 * ITEM_BYTES);
        assert_eq!(sizes(PropertyValue::Map(named([("k", 300)]))).0, 302 * ITEM_BYTES + 100 * MAP_BYTES);
    }
}
