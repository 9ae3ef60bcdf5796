//! Keys and values of the rows that the [module](super) lists.

use std::ops::Range;

use bytes::{Buf, Bytes};
use clusterkit_core::id::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

use clusterkit_api::graph::{Cid, ElementId, ElementKind, MessageId, PropertyIndex};
use clusterkit_api::{Namespace, SERVICE_GRAPH};

use crate::rows::RowKey;
pub(super) use crate::rows::{read, write};

const BLOCK: u8 = b'b';
const OWNER: u8 = b'c';
const INDEX: u8 = b'd';
const EDGE: u8 = b'e';
const GARBAGE: u8 = b'g';
const IN: u8 = b'i';
const NODE: u8 = b'n';
const OUT: u8 = b'o';
const ENTRY: u8 = b'p';
const STATS: u8 = b's';
const TOTAL: u8 = b't';
const OUTBOX: u8 = b'x';
const RECEIVED: u8 = b'y';

/// The row of a node or an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ElementRow {
    pub(super) cid: Cid,
    /// CIDs of the previous versions, the latest first.
    pub(super) earlier: Vec<Cid>,
}

impl ElementRow {
    pub(super) fn blocks(&self) -> impl Iterator<Item = Cid> {
        std::iter::once(self.cid).chain(self.earlier.iter().copied())
    }
}

/// The row of an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IndexRow {
    pub(super) index: PropertyIndex,
    /// The last row that was added while building the index. Empty at the start, and `None` once the index is
    /// complete.
    pub(super) building: Option<Bytes>,
}

fn begin(kind: u8) -> RowKey {
    RowKey::new(SERVICE_GRAPH, kind)
}

fn within(kind: u8, namespace: &Namespace) -> RowKey {
    begin(kind).namespace(namespace)
}

fn kind(kind: ElementKind) -> u8 {
    match kind {
        ElementKind::Edge => EDGE,
        ElementKind::Node => NODE,
    }
}

pub(super) fn head(namespace: &Namespace, of: ElementKind, id: &ElementId) -> Bytes {
    within(kind(of), namespace).bytes(id.as_str()).into()
}

pub(super) fn heads(namespace: &Namespace, of: ElementKind) -> Range<Bytes> {
    within(kind(of), namespace).all()
}

pub(super) fn block(namespace: &Namespace, cid: &Cid) -> Bytes {
    within(BLOCK, namespace).bytes(cid.digest()).into()
}

pub(super) fn owner(namespace: &Namespace, cid: &Cid) -> Bytes {
    within(OWNER, namespace).bytes(cid.digest()).into()
}

/// Returns the start of the keys of the incoming or outgoing edges of a node.
fn edges_of(namespace: &Namespace, incoming: bool, node: &ElementId) -> RowKey {
    within(if incoming { IN } else { OUT }, namespace).short(node.as_str())
}

/// Returns the range of the incoming or outgoing edges of a node, optionally with one label.
pub(super) fn edges(
    namespace: &Namespace,
    incoming: bool,
    node: &ElementId,
    label: Option<&str>,
) -> Range<Bytes> {
    let row = edges_of(namespace, incoming, node);
    if let Some(label) = label { row.short(label).all() } else { row.all() }
}

/// Returns the range of all incoming or outgoing edges of a namespace.
pub(super) fn all_edges(namespace: &Namespace, incoming: bool) -> Range<Bytes> {
    within(if incoming { IN } else { OUT }, namespace).all()
}

pub(super) fn edge(
    namespace: &Namespace,
    incoming: bool,
    node: &ElementId,
    label: &str,
    id: &ElementId,
) -> Bytes {
    edges_of(namespace, incoming, node).short(label).bytes(id.as_str()).into()
}

/// Returns true if the row is an incoming edge.
pub(super) fn is_incoming(row: &Bytes) -> bool {
    row[1] == IN
}

pub(super) fn index(namespace: &Namespace, number: u64) -> Bytes {
    within(INDEX, namespace).u64(number).into()
}

pub(super) fn indexes(namespace: &Namespace) -> Range<Bytes> {
    within(INDEX, namespace).all()
}

/// Returns the range of the indexes of all namespaces.
pub(super) fn all_indexes() -> Range<Bytes> {
    begin(INDEX).all()
}

/// Returns the namespace and number of an index.
pub(super) fn read_index(row: &Bytes) -> (Namespace, u64) {
    let (name, mut number) = (row.slice(3..row.len() - 8), row.slice(row.len() - 8..));
    (Namespace::read(&name).expect("stored names are valid"), number.get_u64())
}

/// Returns the key of an index entry. It ends with the id of the element.
pub(super) fn entry(number: u64, value: &[u8], id: &ElementId) -> Bytes {
    entries_from(number, value).bytes(id.as_str()).into()
}

/// Returns the start of the index entries whose value starts with these bytes.
pub(super) fn entries_from(number: u64, value: &[u8]) -> RowKey {
    begin(ENTRY).u64(number).bytes(value)
}

/// Returns the number of the index that an entry belongs to. Returns `None` for other rows.
pub(super) fn number_of_entry(row: &Bytes) -> Option<u64> {
    (row.len() >= 10 && row[..2] == [SERVICE_GRAPH, ENTRY]).then(|| row.slice(2..10).get_u64())
}

pub(super) fn garbage(number: u64) -> Bytes {
    begin(GARBAGE).u64(number).into()
}

pub(super) fn all_garbage() -> Range<Bytes> {
    begin(GARBAGE).all()
}

pub(super) fn read_garbage(row: &Bytes) -> u64 {
    row.slice(2..).get_u64()
}

pub(super) fn stats(namespace: &Namespace) -> Bytes {
    within(STATS, namespace).into()
}

/// Returns the key of the row with the number of undelivered messages.
pub(super) fn total() -> Bytes {
    begin(TOTAL).into()
}

pub(super) fn message(to: PartitionId, id: MessageId) -> Bytes {
    begin(OUTBOX).u32(to.0).u64(id.epoch.0).u64(id.offset).u32(id.index).into()
}

/// Returns the range of the messages to a partition: all, or up to and including one.
pub(super) fn messages(to: PartitionId, through: Option<MessageId>) -> Range<Bytes> {
    let all = begin(OUTBOX).u32(to.0).all();
    all.start..through.map_or(all.end, |through| [&message(to, through)[..], &[0]].concat().into())
}

/// Returns the range of the messages to a partition and to all partitions after it.
pub(super) fn messages_from(to: PartitionId) -> Range<Bytes> {
    messages(to, None).start..begin(OUTBOX).all().end
}

pub(super) fn read_message(row: &Bytes) -> (PartitionId, MessageId) {
    let mut rest = row.slice(2..);
    let to = PartitionId(rest.get_u32());
    (to, MessageId { epoch: Epoch(rest.get_u64()), offset: rest.get_u64(), index: rest.get_u32() })
}

/// Returns the key of the row with the last processed message of another partition.
pub(super) fn received(from: PartitionId) -> Bytes {
    begin(RECEIVED).u32(from.0).into()
}
