//! Applies operations on nodes and edges.

use bytes::Bytes;
use clusterkit_core::hash::tag;
use clusterkit_core::id::PartitionId;
use clusterkit_data::{LogEntry, Transaction};
use clusterkit_storage::state_store::StateError;

use super::limits::{EDGES_REMOVED_MAX, HISTORY_MAX, OUTBOX_MAX};
use super::row::{self, ElementRow, IndexRow};
use super::{Abort, index, messages};
use crate::rows::first;
use clusterkit_api::Namespace;
use clusterkit_api::graph::{
    Block, ChangedElement, Cid, Edge, ElementId, ElementKind, GraphOperation, GraphRefusal, GraphStats,
    Label, Layout, Message, MessageId, Properties, check_block, edge_block, node_block,
};

/// Applies operations in order. If one is refused, the caller has to roll back the transaction.
pub(super) fn execute(
    namespace: &Namespace,
    operations: &[GraphOperation],
    layout: Layout,
    entry: &LogEntry<'_>,
    state: &mut Transaction<'_>,
) -> Result<Vec<ChangedElement>, Abort> {
    let waiting = messages::waiting(state)?;
    if waiting >= OUTBOX_MAX {
        return Err(GraphRefusal::OutboxFull.into());
    }
    let mut writer = Writer {
        namespace,
        layout,
        own: entry.partition,
        next: MessageId { epoch: entry.epoch, offset: entry.offset, index: 0 },
        indexes: index::list(namespace, state)?,
        removed: 0,
        stats: state.get(&row::stats(namespace))?.map_or_default(row::read),
        state,
    };
    let mut changed = Vec::with_capacity(operations.len());
    for (position, operation) in operations.iter().enumerate() {
        let cid = writer.apply(operation).map_err(|abort| abort.at(position))?;
        changed.push(ChangedElement { id: operation.id().clone(), cid });
    }
    let Writer { state, stats, next, .. } = writer;
    state.put(row::stats(namespace), row::write(&stats));
    if next.index > 0 {
        state.put(row::total(), row::write(&(waiting + u64::from(next.index))));
    }
    Ok(changed)
}

fn edge_of(block: Block) -> Edge {
    block.edge().expect("the block of an edge contains an edge")
}

struct Writer<'a, 's> {
    namespace: &'a Namespace,
    layout: Layout,
    own: PartitionId,
    /// Id of the next message.
    next: MessageId,
    indexes: Vec<(u64, IndexRow)>,
    /// Number of edges that were deleted together with their nodes.
    removed: usize,
    stats: GraphStats,
    state: &'a mut Transaction<'s>,
}

impl Writer<'_, '_> {
    /// Applies an operation. Returns the new CID of the node or edge, or its last CID if it was deleted.
    fn apply(&mut self, operation: &GraphOperation) -> Result<Cid, Abort> {
        match operation {
            GraphOperation::CreateNode { id, properties } => {
                self.must_be_missing(ElementKind::Node, id)?;
                self.stats.nodes += 1;
                self.reindex(None, id, None, Some(properties));
                Ok(self.set(ElementKind::Node, id, check_block(node_block(id, properties))?, None))
            }
            GraphOperation::UpdateNode { id, properties, expect } => {
                let (head, before) = self.find(ElementKind::Node, id, *expect)?;
                self.reindex(None, id, Some(before.properties()), Some(properties));
                Ok(self.set(ElementKind::Node, id, check_block(node_block(id, properties))?, Some(&head)))
            }
            GraphOperation::DeleteNode { id, expect } => self.delete_node(id, *expect),
            GraphOperation::CreateEdge { id, label, from, to, properties } => {
                self.create_edge(id, label, from, to, properties)
            }
            GraphOperation::UpdateEdge { id, properties, expect } => {
                let (head, before) = self.find(ElementKind::Edge, id, *expect)?;
                let Edge { label, from, to, properties: before, .. } = edge_of(before);
                let block = check_block(edge_block(id, &label, &from, &to, properties))?;
                self.reindex(Some(&label), id, Some(&before), Some(properties));
                Ok(self.set_edge(id, &label, &from, &to, block, Some(&head)))
            }
            GraphOperation::DeleteEdge { id, expect } => {
                let (head, before) = self.find(ElementKind::Edge, id, *expect)?;
                self.delete_edge(&head, &edge_of(before));
                Ok(head.cid)
            }
        }
    }

    fn head(&self, kind: ElementKind, id: &ElementId) -> Result<Option<ElementRow>, StateError> {
        Ok(self.state.get(&row::head(self.namespace, kind, id))?.map(row::read))
    }

    fn must_be_missing(&self, kind: ElementKind, id: &ElementId) -> Result<(), Abort> {
        match self.head(kind, id)? {
            Some(ElementRow { cid, .. }) => Err(GraphRefusal::Exists { id: id.clone(), cid }.into()),
            None => Ok(()),
        }
    }

    /// Returns an existing node or edge and its block. Refuses the operation if the node or edge is missing
    /// or doesn't have the expected CID.
    fn find(
        &self,
        kind: ElementKind,
        id: &ElementId,
        expect: Option<Cid>,
    ) -> Result<(ElementRow, Block), Abort> {
        let head = self.head(kind, id)?.ok_or_else(|| GraphRefusal::NotFound(id.clone()))?;
        if expect.is_some_and(|expect| expect != head.cid) {
            return Err(GraphRefusal::Changed { id: id.clone(), current: head.cid }.into());
        }
        let block = self.block(&head.cid)?;
        Ok((head, block))
    }

    fn block(&self, cid: &Cid) -> Result<Block, StateError> {
        let block = self.state.get(&row::block(self.namespace, cid))?;
        let block = block.and_then(|bytes| Block::read_named(*cid, &bytes));
        Ok(block.expect("every node and edge has a block"))
    }

    /// Stores a new block of a node or edge, and removes the oldest blocks.
    fn set(&mut self, kind: ElementKind, id: &ElementId, block: Bytes, before: Option<&ElementRow>) -> Cid {
        let cid = Cid::of(&block);
        let known: Vec<Cid> = before.into_iter().flat_map(ElementRow::blocks).collect();
        if known.first() == Some(&cid) {
            return cid;
        }
        if !known.contains(&cid) {
            self.state.put(row::block(self.namespace, &cid), block);
            let (namespace, owner) = (self.namespace.to_string(), (kind, id.clone()));
            self.send(self.layout.of_block(&cid), &Message::Block { namespace, cid, owner });
        }
        let mut earlier: Vec<Cid> = known.into_iter().filter(|known| *known != cid).collect();
        for gone in earlier.split_off(earlier.len().min(HISTORY_MAX)) {
            self.remove_block(gone);
        }
        self.state.put(row::head(self.namespace, kind, id), row::write(&ElementRow { cid, earlier }));
        cid
    }

    fn remove_block(&mut self, cid: Cid) {
        self.state.delete(row::block(self.namespace, &cid));
        let namespace = self.namespace.to_string();
        self.send(self.layout.of_block(&cid), &Message::BlockGone { namespace, cid });
    }

    fn remove(&mut self, kind: ElementKind, id: &ElementId, head: &ElementRow) {
        self.state.delete(row::head(self.namespace, kind, id));
        head.blocks().for_each(|cid| self.remove_block(cid));
    }

    fn delete_node(&mut self, id: &ElementId, expect: Option<Cid>) -> Result<Cid, Abort> {
        let (head, before) = self.find(ElementKind::Node, id, expect)?;
        let range = row::edges(self.namespace, false, id, None);
        let edges = self.state.range(&first(&range, None, EDGES_REMOVED_MAX + 1))?;
        self.removed += edges.entries.len();
        if self.removed > EDGES_REMOVED_MAX {
            return Err(GraphRefusal::TooManyEdges(id.clone()).into());
        }
        for (_, cid) in edges.entries {
            let edge = edge_of(self.block(&row::read(cid))?);
            let head = self.head(ElementKind::Edge, &edge.id)?.expect("an outgoing edge exists");
            self.delete_edge(&head, &edge);
        }
        self.stats.nodes -= 1;
        self.reindex(None, id, Some(before.properties()), None);
        self.remove(ElementKind::Node, id, &head);
        Ok(head.cid)
    }

    fn create_edge(
        &mut self,
        id: &ElementId,
        label: &Label,
        from: &ElementId,
        to: &ElementId,
        properties: &Properties,
    ) -> Result<Cid, Abort> {
        if self.layout.of(id) != self.layout.of(from) {
            let tag = String::from_utf8_lossy(tag(from.as_str().as_bytes())).into_owned();
            return Err(GraphRefusal::EdgeElsewhere { from: from.clone(), tag }.into());
        }
        if self.head(ElementKind::Node, from)?.is_none() {
            return Err(GraphRefusal::NotFound(from.clone()).into());
        }
        self.must_be_missing(ElementKind::Edge, id)?;
        self.stats.edges += 1;
        self.reindex(Some(label), id, None, Some(properties));
        let block = check_block(edge_block(id, label, from, to, properties))?;
        Ok(self.set_edge(id, label, from, to, block, None))
    }

    /// Stores a new block of an edge, and sends a copy to the partition of the target node.
    fn set_edge(
        &mut self,
        id: &ElementId,
        label: &Label,
        from: &ElementId,
        to: &ElementId,
        block: Bytes,
        before: Option<&ElementRow>,
    ) -> Cid {
        let current = before.map(|head| head.cid);
        let cid = self.set(ElementKind::Edge, id, block.clone(), before);
        if current != Some(cid) {
            self.state.put(row::edge(self.namespace, false, from, label, id), row::write(&cid));
            let namespace = self.namespace.to_string();
            self.send(self.layout.of(to), &Message::Edge { namespace, block });
        }
        cid
    }

    fn delete_edge(&mut self, head: &ElementRow, edge: &Edge) {
        let Edge { id, label, from, to, properties, .. } = edge;
        self.stats.edges -= 1;
        self.reindex(Some(label), id, Some(properties), None);
        self.state.delete(row::edge(self.namespace, false, from, label, id));
        self.remove(ElementKind::Edge, id, head);
        let namespace = self.namespace.to_string();
        let (to, label, id) = (to.clone(), label.clone(), id.clone());
        self.send(self.layout.of(&to), &Message::EdgeGone { namespace, to, label, id });
    }

    /// Updates the indexes after a change of properties. `label` is that of an edge; `None` for a node.
    fn reindex(
        &mut self,
        label: Option<&Label>,
        id: &ElementId,
        before: Option<&Properties>,
        after: Option<&Properties>,
    ) {
        for (number, def) in self.indexes.iter().filter(|(_, def)| def.index.label.as_ref() == label) {
            let entry = |properties: Option<&Properties>| {
                let value = index::key(properties?.get(&def.index.property)?)?;
                Some(row::entry(*number, &value, id))
            };
            let (before, after) = (entry(before), entry(after));
            if before != after {
                before.into_iter().for_each(|entry| self.state.delete(entry));
                after.into_iter().for_each(|entry| self.state.put(entry, row::write(id)));
            }
        }
    }

    /// Sends a message to another partition. If the partition is this one, the message is processed
    /// immediately.
    fn send(&mut self, to: PartitionId, message: &Message) {
        if to == self.own {
            return messages::apply(message, self.state);
        }
        self.state.put(row::message(to, self.next), row::write(message));
        self.next.index += 1;
    }
}
