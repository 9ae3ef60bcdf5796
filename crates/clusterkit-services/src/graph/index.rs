//! Indexes of nodes and edges by the value of a property.

use std::ops::Range;

use bytes::Bytes;
use clusterkit_data::Transaction;
use clusterkit_storage::state_store::StateError;

use super::Abort;
use super::limits::{EXAMINED_BYTES_MAX, INDEXED_AT_ONCE_MAX, INDEXED_BYTES_MAX, INDEXES_MAX};
use super::row::{self, ElementRow, IndexRow};
use crate::rows::{first, prefix_range};
use clusterkit_api::Namespace;
use clusterkit_api::graph::{
    Block, Cid, Edge, ElementId, ElementSelection, Filter, GraphRefusal, PropertyIndex, PropertyValue,
};

/// First byte of an index key, by type of the value. Values are sorted by type first.
const NULL: u8 = 0;
const BOOL: u8 = 1;
const NUMBER: u8 = 2;
const STRING: u8 = 3;
const BYTES: u8 = 4;
const LINK: u8 = 5;

/// Returns the index key of a value. Keys have the order of the values. Returns `None` for lists and maps,
/// which aren't indexed.
///
/// Different values may have the same key: integers beyond 2^53, and long texts with the same start. So each
/// element that is found by its key has to be compared with the filter, too.
pub(super) fn key(value: &PropertyValue) -> Option<Vec<u8>> {
    Some(match value {
        PropertyValue::Null => vec![NULL],
        PropertyValue::Bool(value) => vec![BOOL, u8::from(*value)],
        PropertyValue::Int(number) => of_number(*number as f64),
        PropertyValue::Float(number) => of_number(*number),
        PropertyValue::String(text) => terminated(of_bytes(STRING, text.as_bytes())),
        PropertyValue::Bytes(bytes) => terminated(of_bytes(BYTES, bytes)),
        PropertyValue::Link(cid) => [&[LINK], &cid.digest()[..]].concat(),
        PropertyValue::Array(_) | PropertyValue::Map(_) => return None,
    })
}

/// Returns the range of all keys with the type of this value.
pub(super) fn kind(value: &PropertyValue) -> Option<Range<Vec<u8>>> {
    let first = *key(value)?.first()?;
    Some(vec![first]..vec![first + 1])
}

/// Returns the start of the keys of all texts with this prefix.
pub(super) fn prefix(text: &str) -> Vec<u8> {
    of_bytes(STRING, text.as_bytes())
}

/// Converts a number to bytes with the same order. All bits of negative numbers are inverted.
fn of_number(number: f64) -> Vec<u8> {
    // Adding 0.0 turns -0.0 into 0.0, because both are equal.
    let bits = (number + 0.0).to_bits();
    let ordered = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    [&[NUMBER], &ordered.to_be_bytes()[..]].concat()
}

/// Adds 255 after each zero byte, so that the end marker (0, 1) can't occur within a value.
fn of_bytes(kind: u8, bytes: &[u8]) -> Vec<u8> {
    let mut key = vec![kind];
    for byte in bytes.iter().take(INDEXED_BYTES_MAX) {
        key.push(*byte);
        if *byte == 0 {
            key.push(u8::MAX);
        }
    }
    key
}

fn terminated(mut key: Vec<u8>) -> Vec<u8> {
    key.extend([0, 1]);
    key
}

/// The ranges of an index that have to be searched for a filter.
pub(super) struct IndexRanges {
    /// Rank of the ranges by selectivity. The lowest is the most selective.
    pub(super) rank: u8,
    pub(super) ranges: Vec<Range<Vec<u8>>>,
}

/// Returns the ranges of an index that contain all selected elements. Returns `None` if the index doesn't help.
pub(super) fn selected(selection: &ElementSelection, index: &PropertyIndex) -> Option<IndexRanges> {
    let is_covered = index.kind() == selection.kind && index.label == selection.label;
    ranges(selection.filter.as_ref().filter(|_| is_covered)?, index)
}

/// Returns the ranges of an index that contain all elements that match the filter. Returns `None` if the
/// index doesn't help.
fn ranges(filter: &Filter, index: &PropertyIndex) -> Option<IndexRanges> {
    let is_indexed = |property: &String| *property == index.property;
    match filter {
        Filter::And(all) => {
            all.iter().filter_map(|filter| ranges(filter, index)).min_by_key(|ranges| ranges.rank)
        }
        Filter::Eq { property, value } if is_indexed(property) => {
            Some(IndexRanges { rank: 0, ranges: vec![prefix_range(key(value)?)] })
        }
        Filter::In { property, values } if is_indexed(property) => {
            let ranges = values.iter().map(|value| key(value).map(prefix_range));
            Some(IndexRanges { rank: 1, ranges: ranges.collect::<Option<_>>()? })
        }
        Filter::Prefix { property, prefix: text } if is_indexed(property) => {
            Some(IndexRanges { rank: 2, ranges: vec![prefix_range(prefix(text))] })
        }
        Filter::Range { property, ge, gt, le, lt } if is_indexed(property) => {
            let (lower, upper) = (ge.as_ref().or(gt.as_ref()), le.as_ref().or(lt.as_ref()));
            let mut range = kind(lower.or(upper)?)?;
            if let Some(lower) = lower {
                range.start = key(lower)?;
            }
            if let Some(upper) = upper {
                // If the bounds have different types, no value matches.
                range.end = prefix_range(key(upper)?).end;
            }
            Some(IndexRanges { rank: 3, ranges: vec![range] })
        }
        _ => None,
    }
}

/// Returns the indexes of a namespace and their numbers.
pub(super) fn list(
    namespace: &Namespace,
    state: &Transaction<'_>,
) -> Result<Vec<(u64, IndexRow)>, StateError> {
    let found = state.range(&first(&row::indexes(namespace), None, INDEXES_MAX))?;
    Ok(found.entries.iter().map(|(at, stored)| (row::read_index(at).1, row::read(stored))).collect())
}

pub(super) fn create(
    namespace: &Namespace,
    index: &PropertyIndex,
    number: u64,
    state: &mut Transaction<'_>,
) -> Result<(), Abort> {
    let known = list(namespace, state)?;
    if known.iter().all(|(_, stored)| stored.index != *index) {
        if known.len() >= INDEXES_MAX {
            return Err(GraphRefusal::IndexesFull.into());
        }
        let stored = IndexRow { index: index.clone(), building: Some(Bytes::new()) };
        state.put(row::index(namespace, number), row::write(&stored));
    }
    Ok(())
}

pub(super) fn delete(
    namespace: &Namespace,
    index: &PropertyIndex,
    state: &mut Transaction<'_>,
) -> Result<(), StateError> {
    for (number, stored) in list(namespace, state)? {
        if stored.index == *index {
            state.delete(row::index(namespace, number));
            state.put(row::garbage(number), Bytes::new());
        }
    }
    Ok(())
}

/// Continues the maintenance of indexes: removes some entries of a deleted index, or else adds some elements
/// to an index that is being built. Returns false if there was nothing to do.
pub(super) fn tick(state: &mut Transaction<'_>) -> Result<bool, StateError> {
    if let Some((garbage, _)) = state.range(&first(&row::all_garbage(), None, 1))?.entries.pop() {
        let entries = row::entries_from(row::read_garbage(&garbage), &[]).all();
        let found = state.range(&first(&entries, None, INDEXED_AT_ONCE_MAX))?;
        found.entries.into_iter().for_each(|(entry, _)| state.delete(entry));
        if found.is_complete {
            state.delete(garbage);
        }
        return Ok(true);
    }
    let found = state.range(&first(&row::all_indexes(), None, usize::MAX))?;
    let mut indexes = found.entries.into_iter().map(|(at, stored)| (at, row::read::<IndexRow>(&stored)));
    let Some((at, mut stored)) = indexes.find(|(_, stored)| stored.building.is_some()) else {
        return Ok(false);
    };
    let (namespace, number) = row::read_index(&at);
    let heads = row::heads(&namespace, stored.index.kind());
    let after = stored.building.take().filter(|after| !after.is_empty());
    let found = state.range(&first(&heads, after.as_ref(), INDEXED_AT_ONCE_MAX))?;
    let (mut read_bytes, mut entries) = (0, found.entries.into_iter());
    while let Some((row, head)) = entries.next() {
        let ElementRow { cid, .. } = row::read(&head);
        let bytes = state.get(&row::block(&namespace, &cid))?.expect("every node and edge has a block");
        if let Some((key, value)) = entry(number, &stored.index, cid, &bytes) {
            state.put(key, value);
        }
        read_bytes += bytes.len();
        let is_last = entries.len() == 0;
        if read_bytes >= EXAMINED_BYTES_MAX || is_last {
            stored.building = (!is_last || !found.is_complete).then_some(row);
            break;
        }
    }
    state.put(at, row::write(&stored));
    Ok(true)
}

/// Returns the index entry of a node or edge. Returns `None` if it has another label or doesn't have the
/// property.
fn entry(number: u64, index: &PropertyIndex, cid: Cid, bytes: &Bytes) -> Option<(Bytes, Bytes)> {
    let block = Block::read_named(cid, bytes)?;
    let value = key(block.properties().get(&index.property)?)?;
    let id: ElementId = match block {
        Block::Edge(Edge { label, .. }) if Some(&label) != index.label.as_ref() => return None,
        Block::Edge(edge) => edge.id,
        Block::Node(node) => node.id,
    };
    Some((row::entry(number, &value, &id), row::write(&id)))
}

#[cfg(test)]
mod tests {
    use clusterkit_api::graph::named;

    use super::*;

    #[test]
    fn keys_have_the_order_of_the_values() {
        let text = |text: &str| PropertyValue::from(text);
        let ordered = [
            PropertyValue::Null,
            false.into(),
            true.into(),
            f64::MIN.into(),
            i64::MIN.into(),
            (-1).into(),
            (-0.5).into(),
            0.into(),
            0.5.into(),
            1.into(),
            i64::MAX.into(),
            text(""),
            text("\0"),
            text("\0a"),
            text("\u{1}"),
            text("a"),
            text("a\0"),
            text("ab"),
            text("b"),
            PropertyValue::Bytes(Bytes::new()),
            Cid::of(b"").into(),
        ];
        let keys: Vec<_> =
            ordered.iter().map(|value| key(value).expect("the value can be indexed")).collect();
        for (at, pair) in keys.windows(2).enumerate() {
            assert!(pair[0] < pair[1], "{:?} {:?}", ordered[at], ordered[at + 1]);
        }
        assert_eq!(key(&0.0.into()), key(&(-0.0).into()));
        assert_eq!(key(&1.into()), key(&1.0.into()));
        assert_eq!(key(&PropertyValue::Array(Vec::new())), None);
        assert!(key(&text("ab")).expect("a place").starts_with(&prefix("a")));
    }

    fn filter(json: &str) -> Filter {
        serde_json::from_str(json).expect("a filter")
    }

    #[test]
    fn index_ranges_contain_every_element_that_a_filter_finds() {
        let index = PropertyIndex { label: None, property: "p".to_owned() };
        let values: Vec<PropertyValue> = vec![
            (-5).into(),
            0.into(),
            2.5.into(),
            7.into(),
            "".into(),
            "a".into(),
            "a\0b".into(),
            "ab".into(),
            "b".into(),
            true.into(),
            PropertyValue::Null,
        ];
        let filters = [
            r#"{"eq":{"property":"p","value":7}}"#,
            r#"{"in":{"property":"p","values":["a",0]}}"#,
            r#"{"prefix":{"property":"p","prefix":"a"}}"#,
            r#"{"prefix":{"property":"p","prefix":""}}"#,
            r#"{"range":{"property":"p","gt":-1}}"#,
            r#"{"range":{"property":"p","le":"a"}}"#,
            r#"{"range":{"property":"p","ge":0,"lt":"a"}}"#,
            r#"{"and":[{"eq":{"property":"q","value":1}},{"range":{"property":"p","ge":"a"}}]}"#,
        ];
        for json in filters {
            let filter = filter(json);
            let found = super::ranges(&filter, &index).expect("the index helps");
            for value in &values {
                let key = key(value).expect("a place");
                let is_seen = found.ranges.iter().any(|range| range.contains(&key));
                let properties = named([("p", value.clone()), ("q", 1.into())]);
                assert!(is_seen || !filter.holds(&properties), "{json} {value:?}");
            }
        }
        assert!(super::ranges(&filter(r#"{"or":[{"eq":{"property":"p","value":1}}]}"#), &index).is_none());
    }
}
