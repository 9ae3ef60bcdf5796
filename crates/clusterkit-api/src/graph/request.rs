//! The requests of clients. Each becomes one or more [`GraphCommand`](super::GraphCommand)s or
//! [`GraphPartitionQuery`](super::GraphPartitionQuery)s.

use std::collections::BTreeMap;

use clusterkit_core::id::PartitionId;
use serde::{Deserialize, Serialize};

use super::{Cid, ElementId, ElementKind, GraphOperation, GraphQuery, PropertyIndex};

/// Carries out operations on nodes and edges of one partition, all or none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GraphOperations))]
#[serde(deny_unknown_fields)]
pub struct Execute {
    /// Each operation by its name, as in `{"create_node": {"id": "ann", "properties": {}}}`. The others are `update_node`,
    /// `delete_node`, `create_edge`, `update_edge` and `delete_edge`.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<BTreeMap<String, Value>>))]
    pub operations: Vec<GraphOperation>,
}

/// Reads the node with an id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetNode(pub ElementId);

/// Reads the edge with an id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetEdge(pub ElementId);

/// Lists the CIDs of the latest blocks of a node or edge, the newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetHistory {
    /// Whether the id is of a node or an edge.
    pub kind: ElementKind,
    /// The id.
    pub id: ElementId,
}

/// Reads a block by its CID, from whichever partition has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetBlock(pub Cid);

/// Runs a query.
#[derive(Debug, Clone, PartialEq)]
pub struct RunQuery {
    /// The query.
    pub query: GraphQuery,
    /// A node, or any other id with the same tag: the query searches only its partition. Ignored by queries that name
    /// their start: walks, paths, and the edges of a node.
    pub near: Option<ElementId>,
    /// For partitions named here: the response reflects at least this offset of their log.
    pub seen: BTreeMap<PartitionId, u64>,
}

impl<Q: Into<GraphQuery>> From<Q> for RunQuery {
    fn from(query: Q) -> Self {
        Self { query: query.into(), near: None, seen: BTreeMap::new() }
    }
}

/// Describes how a query would be carried out, without running it.
#[derive(Debug, Clone, PartialEq)]
pub struct ExplainQuery(pub GraphQuery);

/// Lists the indexes of the namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListIndexes;

/// Creates or deletes an index. Existing nodes and edges are added to a new index in the background.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetIndex {
    /// The index.
    pub index: PropertyIndex,
    /// True to create the index, false to delete it.
    pub exists: bool,
}

/// Counts the nodes and edges of the namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountElements;

/// Compares the outgoing with the incoming edges of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckEdges;
