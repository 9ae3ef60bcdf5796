//! The JSON bodies of the routes of graphs. The server and the clients share these types.

use std::collections::{BTreeMap, BTreeSet};

use clusterkit_core::id::PartitionId;
use serde::{Deserialize, Serialize};
#[cfg(feature = "openapi")]
use utoipa::ToSchema;

use super::{ChangedElement, Cid, Edge, ElementId, Node, Properties, PropertyValue, QueryLimit};
use crate::LogPosition;

/// A node to create.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema), schema(as = GraphNewNode))]
#[serde(deny_unknown_fields)]
pub struct NewGraphNode {
    /// Id of the node; random by default. Nodes with the same tag, as in `{team1}ann`, are in one partition.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub id: Option<ElementId>,
    /// JSON, with `{"/": {"bytes": ".."}}` for bytes in base64.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub properties: Properties,
}

/// An edge to create.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema), schema(as = GraphNewEdge))]
#[serde(deny_unknown_fields)]
pub struct NewGraphEdge {
    /// Id of the edge, with the tag of `from`; random by default.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub id: Option<ElementId>,
    /// Label of the edge, as in `KNOWS`.
    pub label: String,
    /// The source node.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub from: ElementId,
    /// The target node. It doesn't have to exist.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub to: ElementId,
    /// Properties, as a JSON object.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub properties: Properties,
}

/// The new properties of a node or edge. They replace all earlier ones.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GraphProperties {
    /// Properties, as a JSON object.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub properties: Properties,
}

/// The results of operations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphExecuted {
    /// The nodes and edges that were changed, in the order of the operations.
    pub changed: Vec<ChangedElement>,
}

/// The CIDs of the latest blocks of a node or edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphHistory {
    /// The CIDs of the blocks, the newest first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub cids: Vec<Cid>,
}

/// The results of a query.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphResults {
    /// The nodes that were found: sorted by distance for a walk, and in path order for a path.
    pub nodes: Vec<Node>,
    /// The edges that were found or followed.
    pub edges: Vec<Edge>,
    /// Target nodes that don't exist.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub dangling: Vec<ElementId>,
    /// For a count: the number of nodes or edges for each value.
    pub groups: Vec<GraphGroup>,
    /// The start of the next page; null after the last page.
    pub next_cursor: Option<String>,
    /// True if no result is missing. Otherwise see `next_cursor`, `limits_reached` and `missing_partitions`.
    pub complete: bool,
    /// Limits that ended the query early.
    pub limits_reached: Vec<ReachedLimit>,
    /// Partitions that did not respond.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u32>))]
    pub missing_partitions: BTreeSet<PartitionId>,
    /// Number of nodes and edges that the query examined.
    pub examined: u64,
    /// Indexes that the query used. Empty for a count.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub indexes: BTreeSet<String>,
    /// Log position of each partition that the results reflect. The results are not a consistent snapshot.
    pub places: Vec<LogPosition>,
}

/// The number of nodes or edges with the same value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphGroup {
    /// The property value that the group shares; null if the query doesn't group by a property.
    #[cfg_attr(feature = "openapi", schema(value_type = Value))]
    pub value: PropertyValue,
    /// The number of elements in the group.
    pub count: u64,
}

/// A limit that ended a query early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema), schema(as = GraphLimit))]
pub struct ReachedLimit {
    /// `budget`, `bytes`, `depth`, `groups`, `nodes` or `time`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub limit: QueryLimit,
    /// The value of the limit; for `time` in milliseconds.
    pub max: u64,
}

/// How a query would be carried out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphExplained {
    /// Number of partitions that the query starts in.
    pub partitions: u32,
    /// The number of partitions that use each index.
    pub indexes: BTreeMap<String, u32>,
    /// Number of partitions that examine all nodes or edges.
    pub scans: u32,
}

/// The indexes of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphIndexes {
    /// The indexes.
    pub indexes: Vec<GraphIndexState>,
}

/// An index and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphIndexState {
    /// The label of the edges; null for an index of nodes.
    pub label: Option<String>,
    /// Name of the indexed property.
    pub property: String,
    /// Number of partitions in which the index is complete.
    pub partitions_made: u32,
    /// True if the index is complete in all partitions.
    pub made: bool,
}

/// The size of a graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphCounts {
    /// Number of nodes.
    pub nodes: u64,
    /// Number of edges.
    pub edges: u64,
    /// Number of messages that partitions haven't delivered to each other yet, for all namespaces.
    pub waiting: u64,
}

/// A comparison of the outgoing with the incoming edges of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct GraphCheck {
    /// True if the outgoing and the incoming edges match. They may differ while edges are changed.
    pub equal: bool,
    /// Number of outgoing edges.
    pub out: u64,
    /// Number of incoming edges.
    #[serde(rename = "in")]
    pub incoming: u64,
}
