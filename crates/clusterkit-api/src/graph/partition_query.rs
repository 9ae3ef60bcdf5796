//! Queries of the part of a graph that one partition has.

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use serde::{Deserialize, Serialize};

use super::{
    Cid, Direction, ElementId, ElementKind, Filter, GraphStats, Label, Message, MessageId, PropertyIndex,
    PropertyValue,
};

/// A query of one partition. Returns a [`GraphPartitionResult`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GraphPartitionQuery {
    /// Reads a block of the partition.
    Block(Cid),
    /// Counts nodes or edges.
    Count {
        /// The elements to count.
        selection: ElementSelection,
        /// Property by which the count is grouped.
        by: Option<String>,
        /// The page.
        page: PartitionPage,
    },
    /// Finds the edges of nodes of this partition.
    Edges {
        /// The nodes.
        nodes: Vec<ElementId>,
        /// Direction of the edges.
        direction: Direction,
        /// Labels of the edges. Empty for any label.
        labels: Vec<Label>,
        /// Condition on the properties.
        filter: Option<Filter>,
        /// The page.
        page: PartitionPage,
    },
    /// Finds nodes or edges.
    Find {
        /// The elements to find.
        selection: ElementSelection,
        /// The page.
        page: PartitionPage,
    },
    /// Reads nodes or edges by their ids.
    Get {
        /// Reads nodes or edges.
        kind: ElementKind,
        /// Ids of the nodes or edges to read.
        ids: Vec<ElementId>,
        /// Condition on the properties.
        filter: Option<Filter>,
    },
    /// Returns the CIDs of all stored versions of a node or an edge.
    History {
        /// Node or edge.
        kind: ElementKind,
        /// The id.
        id: ElementId,
    },
    /// Lists the indexes of the namespace.
    Indexes,
    /// Returns the node or edge that a block belongs to, in any partition.
    Owner(Cid),
    /// Returns the size of the namespace in this partition.
    Stats,
    /// Returns checksums of the outgoing and incoming edges of a namespace, to verify the copies of edges. Has
    /// the cursor of the previous page; `None` for the first page.
    Sums(Option<Bytes>),
    /// Returns the undelivered messages, and whether [`Tick`](super::GraphCommand::Tick) has something to do. Skips
    /// messages to these partitions, because they don't respond at the moment.
    Work(Vec<PartitionId>),
}

/// Selects nodes or edges.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ElementSelection {
    /// Nodes or edges.
    pub kind: ElementKind,
    /// Label of the edges. `None` for any label.
    pub label: Option<Label>,
    /// Condition on the properties.
    pub filter: Option<Filter>,
}

/// A page of a result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPage {
    /// Cursor of the previous page. `None` for the first page.
    pub behind: Option<Bytes>,
    /// Maximum number of results.
    pub limit: u32,
    /// Maximum number of rows to examine.
    pub examined_max: u32,
}

/// The result of a [`GraphPartitionQuery`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GraphPartitionResult {
    /// Nodes or edges that were found.
    Blocks {
        /// Cursor and block of each node or edge. May be empty although there are more pages.
        blocks: Vec<(Bytes, Bytes)>,
        /// Cursor of the next page. `None` after the last page.
        cursor: Option<Bytes>,
        /// Number of examined rows.
        examined: u32,
        /// The index that was used. `None` for a full scan.
        index: Option<PropertyIndex>,
    },
    /// The cursor is invalid: it belongs to another query, or the index that it refers to was deleted.
    CursorInvalid,
    /// The result of a count.
    Counted {
        /// The count for each value of the property. Without a property, a single count with the value null.
        groups: Vec<(PropertyValue, u64)>,
        /// Cursor of the next page. `None` after the last page.
        cursor: Option<Bytes>,
        /// Number of examined rows.
        examined: u32,
    },
    /// The result for each requested id, in order. The list may be shorter than the request, to limit its
    /// size, but has at least one element: send another request for the remaining ids.
    Lookups(Vec<ElementLookup>),
    /// CIDs of all stored versions, the latest first. Empty if the node or edge doesn't exist.
    History(Vec<Cid>),
    /// Indexes of the namespace, each with true if it is complete.
    Indexes(Vec<(PropertyIndex, bool)>),
    /// The node or edge that the block belongs to. `None` if the partition doesn't know the block.
    Owner(Option<(ElementKind, ElementId)>),
    /// The size of the namespace in this partition.
    Stats {
        /// Number of nodes and edges.
        stats: GraphStats,
        /// Number of undelivered messages to other partitions.
        waiting: u64,
    },
    /// Checksums of edges.
    Sums {
        /// Number of outgoing edges, and the sum of their hashes.
        out: (u64, u64),
        /// Number of incoming edges, and the sum of their hashes.
        incoming: (u64, u64),
        /// Cursor of the next page. `None` after the last page.
        cursor: Option<Bytes>,
    },
    /// Work for the leader of the partition.
    Work {
        /// Undelivered messages by receiving partition, in order.
        messages: Vec<(PartitionId, Vec<(MessageId, Message)>)>,
        /// True if [`Tick`](super::GraphCommand::Tick) has something to do.
        tick: bool,
    },
}

/// The result for one id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElementLookup {
    /// The node or edge doesn't exist.
    Missing,
    /// The node or edge exists, but doesn't meet the condition.
    Other,
    /// The block of the node or edge.
    Block(Bytes),
}
