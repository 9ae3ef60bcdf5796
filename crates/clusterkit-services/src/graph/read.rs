//! Queries of the part of a graph that one partition has.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use clusterkit_data::View;
use clusterkit_storage::state_store::{Query, RangeResult, StateError};

use super::limits::{
    ASKED_MAX, DELIVERED_MAX, EXAMINED_AT_ONCE_MAX, EXAMINED_BYTES_MAX, INDEXES_MAX, LABELS_MAX,
    MESSAGES_AT_ONCE_MAX, PAGE_MAX, RECEIVER_BYTES_MAX, RECEIVERS_MAX, RETURNED_BYTES_MAX,
};
use super::row::{self, ElementRow, IndexRow};
use super::{index, size};
use crate::rows::first;
use clusterkit_api::Namespace;
use clusterkit_api::graph::{
    Block, Cid, Direction, ElementId, ElementKind, ElementLookup, ElementSelection, Filter,
    GraphPartitionQuery, GraphPartitionResult, GraphStats, Label, Message, MessageId, PartitionPage,
    PropertyIndex, PropertyValue, check_label,
};

/// Number of rows that are read at once.
const ROWS_AT_ONCE: usize = 256;

/// Answers a query.
pub(crate) fn query(
    namespace: &Namespace,
    query: &GraphPartitionQuery,
    state: &View<'_>,
) -> Result<GraphPartitionResult, StateError> {
    let reader = Reader { namespace, state };
    match query {
        GraphPartitionQuery::Block(cid) => {
            let found =
                state.get(&row::block(namespace, cid))?.map_or(ElementLookup::Missing, ElementLookup::Block);
            Ok(GraphPartitionResult::Lookups(vec![found]))
        }
        GraphPartitionQuery::Count { selection, by, page } => reader.count(selection, by.as_ref(), page),
        GraphPartitionQuery::Edges { nodes, direction, labels, filter, page } => {
            reader.edges(nodes, *direction, labels, filter.as_ref(), page)
        }
        GraphPartitionQuery::Find { selection, page } => reader.find(selection, page),
        GraphPartitionQuery::Get { kind, ids, filter } => reader.each(*kind, ids, filter.as_ref()),
        GraphPartitionQuery::History { kind, id } => {
            let head: Option<ElementRow> = state.get(&row::head(namespace, *kind, id))?.map(row::read);
            Ok(GraphPartitionResult::History(head.iter().flat_map(ElementRow::blocks).collect()))
        }
        GraphPartitionQuery::Indexes => {
            let indexes = reader.indexes()?.into_iter().map(|(_, row)| (row.index, row.building.is_none()));
            Ok(GraphPartitionResult::Indexes(indexes.collect()))
        }
        GraphPartitionQuery::Owner(cid) => {
            Ok(GraphPartitionResult::Owner(state.get(&row::owner(namespace, cid))?.map(row::read)))
        }
        GraphPartitionQuery::Stats => {
            let stats = state.get(&row::stats(namespace))?.map_or_default(row::read);
            let waiting = state.get(&row::total())?.map_or(0, row::read);
            Ok(GraphPartitionResult::Stats { stats, waiting })
        }
        GraphPartitionQuery::Sums(after) => reader.sums(after.as_ref()),
        GraphPartitionQuery::Work(skipped) => reader.work(skipped),
    }
}

struct Reader<'a> {
    namespace: &'a Namespace,
    state: &'a View<'a>,
}

/// The cost of an examined row.
#[derive(Debug, Default)]
struct RowCost {
    /// Number of bytes that were read to examine the row.
    read_bytes: usize,
    /// Number of bytes that the row adds to the response. `None` if it isn't a result.
    taken: Option<usize>,
}

/// The index that is used, if any, and the row ranges that contain all results.
type Plan = (Option<PropertyIndex>, Vec<Range<Bytes>>);

/// Cursor of the next page, number of examined rows, and the index that was used.
type ScanEnd = (Option<Bytes>, u32, Option<PropertyIndex>);

impl Reader<'_> {
    /// Calls `visit` for each row of the ranges, in order, starting after the previous page. Stops when the
    /// page is full or a limit is reached. Returns the cursor of the next page and the number of examined
    /// rows.
    fn walk(
        &self,
        mut ranges: Vec<Range<Bytes>>,
        page: &PartitionPage,
        mut visit: impl FnMut(&Bytes, &Bytes) -> Result<RowCost, StateError>,
    ) -> Result<(Option<Bytes>, u32), StateError> {
        let examined_max = page.examined_max.clamp(1, EXAMINED_AT_ONCE_MAX);
        let (mut examined, mut taken, mut bytes, mut read_bytes) = (0, 0, 0, 0);
        ranges.sort_unstable_by(|one, other| (&one.start, &one.end).cmp(&(&other.start, &other.end)));
        let mut after = page.behind.clone();
        for range in ranges {
            loop {
                let start = after.as_ref().filter(|after| **after >= range.start);
                if start.is_some_and(|start| *start >= range.end) {
                    break;
                }
                let query = first(&range, start, ROWS_AT_ONCE);
                let found = self.state.range(&Query { bytes_max: RETURNED_BYTES_MAX, ..query })?;
                for (row, value) in found.entries {
                    let cost = visit(&row, &value)?;
                    examined += 1;
                    read_bytes += cost.read_bytes;
                    if let Some(size) = cost.taken {
                        (taken, bytes) = (taken + 1, bytes + size);
                    }
                    after = Some(row);
                    let is_full = taken == page.limit.clamp(1, PAGE_MAX) || bytes >= RETURNED_BYTES_MAX;
                    if is_full || examined == examined_max || read_bytes >= EXAMINED_BYTES_MAX {
                        return Ok((after, examined));
                    }
                }
                if found.is_complete {
                    break;
                }
            }
        }
        Ok((None, examined))
    }

    /// Returns an existing block.
    fn bytes(&self, cid: &Cid) -> Result<Bytes, StateError> {
        Ok(self.state.get(&row::block(self.namespace, cid))?.expect("every node and edge has a block"))
    }

    fn indexes(&self) -> Result<Vec<(u64, IndexRow)>, StateError> {
        let found = self.range(&row::indexes(self.namespace), INDEXES_MAX)?;
        Ok(found.entries.iter().map(|(at, stored)| (row::read_index(at).1, row::read(stored))).collect())
    }

    fn range(&self, range: &Range<Bytes>, entries_max: usize) -> Result<RangeResult, StateError> {
        self.state.range(&first(range, None, entries_max))
    }

    /// Chooses the rows to search: the ranges of the most selective index, or all elements if no index helps.
    /// A later page uses the same rows as the first one. Returns `None` if these no longer exist.
    fn plan(&self, selection: &ElementSelection, after: Option<&Bytes>) -> Result<Option<Plan>, StateError> {
        let heads = row::heads(self.namespace, selection.kind);
        let resumed = after.map(|after| (heads.contains(after), row::number_of_entry(after)));
        let indexes = if selection.filter.is_some() { self.indexes()? } else { Vec::new() };
        let candidates = indexes.into_iter().filter_map(|(number, stored)| {
            let is_usable = stored.building.is_none() && resumed.is_none_or(|(_, used)| used == Some(number));
            let candidates = index::selected(selection, &stored.index).filter(|_| is_usable)?;
            Some((candidates.rank, number, stored.index, candidates.ranges))
        });
        let Some((_, number, index, ranges)) = candidates.min_by_key(|(rank, ..)| *rank) else {
            let is_scanned = resumed.is_none_or(|(is_head, _)| is_head);
            return Ok(is_scanned.then(|| (None, vec![heads])));
        };
        let rows = |range: Range<Vec<u8>>| {
            row::entries_from(number, &range.start).into()..row::entries_from(number, &range.end).into()
        };
        // If the filter names a value twice, its range is searched once.
        let mut ranges: Vec<Range<Bytes>> = ranges.into_iter().map(rows).collect();
        ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        ranges.dedup();
        Ok(Some((Some(index), ranges)))
    }

    /// Calls `take` for each element that matches. `take` returns the number of bytes that the element adds
    /// to the response. Returns `None` if the cursor is invalid.
    fn seek(
        &self,
        selection: &ElementSelection,
        page: &PartitionPage,
        mut take: impl FnMut(&Bytes, Bytes, Block) -> usize,
    ) -> Result<Option<ScanEnd>, StateError> {
        let ElementSelection { kind, label, filter } = selection;
        let Some((index, ranges)) = self.plan(selection, page.behind.as_ref())? else { return Ok(None) };
        let (cursor, examined) = self.walk(ranges, page, |at, value| {
            let head: ElementRow = match &index {
                None => row::read(value),
                Some(_) => {
                    let head = self.state.get(&row::head(self.namespace, *kind, &row::read(value)))?;
                    row::read(head.expect("every index entry has an element"))
                }
            };
            let bytes = self.bytes(&head.cid)?;
            let read_bytes = size::of_block(&bytes);
            let Some(block) = Block::read_named(head.cid, &bytes) else {
                return Ok(RowCost { read_bytes, taken: None });
            };
            let is_labelled = match &block {
                Block::Edge(edge) => label.as_ref().is_none_or(|label| *label == edge.label),
                Block::Node(_) => true,
            };
            let is_match =
                is_labelled && filter.as_ref().is_none_or(|filter| filter.holds(block.properties()));
            Ok(RowCost { read_bytes, taken: is_match.then(|| take(at, bytes, block)) })
        })?;
        Ok(Some((cursor, examined, index)))
    }

    fn find(
        &self,
        selection: &ElementSelection,
        page: &PartitionPage,
    ) -> Result<GraphPartitionResult, StateError> {
        let mut blocks = Vec::new();
        let found = self.seek(selection, page, |at, bytes, _| {
            let size = size::of_block(&bytes);
            blocks.push((at.clone(), bytes));
            size
        })?;
        let Some((cursor, examined, index)) = found else { return Ok(GraphPartitionResult::CursorInvalid) };
        Ok(GraphPartitionResult::Blocks { blocks, cursor, examined, index })
    }

    fn count(
        &self,
        selection: &ElementSelection,
        by: Option<&String>,
        page: &PartitionPage,
    ) -> Result<GraphPartitionResult, StateError> {
        if let (ElementSelection { kind, label: None, filter: None }, None) = (selection, by) {
            let stats = self.state.get(&row::stats(self.namespace))?.map(row::read);
            let GraphStats { nodes, edges } = stats.unwrap_or_default();
            let count = if *kind == ElementKind::Node { nodes } else { edges };
            let groups = vec![(PropertyValue::Null, count)];
            return Ok(GraphPartitionResult::Counted { groups, cursor: None, examined: 0 });
        }
        // Values of different types can't be compared, so the groups are sorted by the encoded values.
        let mut groups: BTreeMap<Bytes, (PropertyValue, u64)> = BTreeMap::new();
        if by.is_none() {
            groups.insert(row::write(&PropertyValue::Null), (PropertyValue::Null, 0));
        }
        let page = PartitionPage { limit: PAGE_MAX, ..page.clone() };
        let found = self.seek(selection, &page, |_, _, block| {
            let value = match by {
                None => Some(PropertyValue::Null),
                Some(by) => block.properties().get(by).cloned().map(PropertyValue::plain),
            };
            let Some(value) = value else { return 0 };
            let name = row::write(&value);
            let size = if groups.contains_key(&name) { 0 } else { size::of_value(&value) };
            groups.entry(name).or_insert((value, 0)).1 += 1;
            size
        })?;
        let Some((cursor, examined, _)) = found else { return Ok(GraphPartitionResult::CursorInvalid) };
        Ok(GraphPartitionResult::Counted { groups: groups.into_values().collect(), cursor, examined })
    }

    fn edges(
        &self,
        nodes: &[ElementId],
        direction: Direction,
        labels: &[Label],
        filter: Option<&Filter>,
        page: &PartitionPage,
    ) -> Result<GraphPartitionResult, StateError> {
        let directions = match direction {
            Direction::Out => &[false][..],
            Direction::In => &[true],
            Direction::Both => &[true, false],
        };
        let mut ranges = Vec::new();
        for node in nodes.iter().take(ASKED_MAX) {
            for incoming in directions {
                let of = |label| row::edges(self.namespace, *incoming, node, label);
                if labels.is_empty() {
                    ranges.push(of(None));
                }
                let valid = labels.iter().take(LABELS_MAX).filter(|label| check_label(label).is_ok());
                ranges.extend(valid.map(|label| of(Some(label))));
            }
        }
        if page.behind.as_ref().is_some_and(|after| ranges.iter().all(|range| !range.contains(after))) {
            return Ok(GraphPartitionResult::CursorInvalid);
        }
        let mut blocks = Vec::new();
        let (cursor, examined) = self.walk(ranges, page, |at, value| {
            let is_incoming = row::is_incoming(at);
            let bytes = if is_incoming { value.clone() } else { self.bytes(&row::read(value))? };
            let read_bytes = size::of_block(&bytes);
            let Some(Block::Edge(edge)) = Block::read(&bytes) else {
                return Ok(RowCost { read_bytes, taken: None });
            };
            // An edge from a node to itself is returned as an outgoing edge only.
            let is_twice = is_incoming && direction == Direction::Both && edge.from == edge.to;
            let is_match = !is_twice && filter.is_none_or(|filter| filter.holds(&edge.properties));
            if is_match {
                blocks.push((at.clone(), bytes));
            }
            Ok(RowCost { read_bytes, taken: is_match.then_some(read_bytes) })
        })?;
        Ok(GraphPartitionResult::Blocks { blocks, cursor, examined, index: None })
    }

    fn each(
        &self,
        kind: ElementKind,
        ids: &[ElementId],
        filter: Option<&Filter>,
    ) -> Result<GraphPartitionResult, StateError> {
        let (mut each, mut bytes) = (Vec::new(), 0);
        for id in ids {
            let Some(head) = self.state.get(&row::head(self.namespace, kind, id))? else {
                each.push(ElementLookup::Missing);
                continue;
            };
            let ElementRow { cid, .. } = row::read(&head);
            let block = self.bytes(&cid)?;
            bytes += size::of_block(&block);
            if bytes > RETURNED_BYTES_MAX && !each.is_empty() {
                break;
            }
            let matches_filter = |filter: &Filter| {
                Block::read_named(cid, &block).is_some_and(|block| filter.holds(block.properties()))
            };
            if !filter.is_none_or(matches_filter) {
                each.push(ElementLookup::Other);
                continue;
            }
            each.push(ElementLookup::Block(block));
        }
        Ok(GraphPartitionResult::Lookups(each))
    }

    fn sums(&self, after: Option<&Bytes>) -> Result<GraphPartitionResult, StateError> {
        let page =
            PartitionPage { behind: after.cloned(), limit: PAGE_MAX, examined_max: EXAMINED_AT_ONCE_MAX };
        let (mut out, mut incoming) = ((0, 0_u64), (0, 0_u64));
        let ranges = vec![row::all_edges(self.namespace, false), row::all_edges(self.namespace, true)];
        let (cursor, _) = self.walk(ranges, &page, |at, value| {
            let (sums, cid) = match row::is_incoming(at) {
                true => (&mut incoming, Cid::of(value)),
                false => (&mut out, row::read(value)),
            };
            let first = cid.digest()[..8].try_into().map_or_default(u64::from_be_bytes);
            *sums = (sums.0 + 1, sums.1.wrapping_add(first));
            Ok(RowCost { read_bytes: value.len(), taken: None })
        })?;
        Ok(GraphPartitionResult::Sums { out, incoming, cursor })
    }

    fn work(&self, skipped: &[PartitionId]) -> Result<GraphPartitionResult, StateError> {
        let indexes = self.range(&row::all_indexes(), usize::MAX)?.entries;
        let is_building = indexes.iter().any(|(_, stored)| row::read::<IndexRow>(stored).building.is_some());
        let tick = is_building || !self.range(&row::all_garbage(), 1)?.entries.is_empty();
        let (mut receivers, mut next) = (Vec::new(), Some(PartitionId(0)));
        while let Some(from) = next
            && let Some((first, _)) = self.range(&row::messages_from(from), 1)?.entries.pop()
        {
            let (to, oldest) = row::read_message(&first);
            if !skipped.contains(&to) {
                receivers.push((oldest, to));
            }
            next = to.0.checked_add(1).map(PartitionId);
        }
        // The oldest messages come first, so that new messages starve no receiver.
        receivers.sort_unstable();
        receivers.truncate(RECEIVERS_MAX);
        let receiver_count = receivers.len().max(1);
        let limit = (MESSAGES_AT_ONCE_MAX / receiver_count).min(DELIVERED_MAX);
        let bytes_max = (RETURNED_BYTES_MAX / receiver_count).min(RECEIVER_BYTES_MAX);
        let messages = receivers.into_iter().map(|(_, to)| Ok((to, self.messages(to, limit, bytes_max)?)));
        Ok(GraphPartitionResult::Work { messages: messages.collect::<Result<_, StateError>>()?, tick })
    }

    fn messages(
        &self,
        to: PartitionId,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<(MessageId, Message)>, StateError> {
        let range = row::messages(to, None);
        let found = self.state.range(&Query { bytes_max, ..first(&range, None, limit) })?;
        Ok(found.entries.iter().map(|(at, message)| (row::read_message(at).1, row::read(message))).collect())
    }
}
