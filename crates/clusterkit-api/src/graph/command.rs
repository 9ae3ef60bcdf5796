//! Commands that change a graph.

use std::fmt;

use bytes::Bytes;
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

use super::limits::{
    BATCH_BYTES_MAX, BLOCK_BYTES_MAX, DELIVERED_MAX, LABEL_BYTES_MAX, OPERATIONS_MAX, PROPERTY_BYTES_MAX,
};
use super::{
    Cid, ElementId, ElementKind, GraphLimit, GraphRefusal, Label, Properties, PropertyValue,
    RefusedOperation, edge_block, node_block,
};
use crate::codec;

/// A change of one node or edge. New properties replace all previous properties.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum GraphOperation {
    /// Creates a node. Refused if it exists.
    CreateNode {
        /// Id of the node; see [`ElementId::random`].
        id: ElementId,
        /// Properties of the node.
        #[serde(default)]
        properties: Properties,
    },
    /// Replaces the properties of a node.
    UpdateNode {
        /// Id of the node.
        id: ElementId,
        /// New properties of the node.
        properties: Properties,
        /// If set, the node is changed only if this is its current CID.
        expect: Option<Cid>,
    },
    /// Deletes a node and its outgoing edges. Incoming edges stay, without a target.
    DeleteNode {
        /// Id of the node.
        id: ElementId,
        /// If set, the node is deleted only if this is its current CID.
        expect: Option<Cid>,
    },
    /// Creates an edge. Refused if it exists.
    CreateEdge {
        /// Id of the edge, in the partition of its source node; see [`ElementId::random_beside`].
        id: ElementId,
        /// Label of the edge.
        label: Label,
        /// Source node. It has to exist.
        from: ElementId,
        /// Target node. It may be missing.
        to: ElementId,
        /// Properties of the edge.
        #[serde(default)]
        properties: Properties,
    },
    /// Replaces the properties of an edge. Its label and its nodes can't be changed.
    UpdateEdge {
        /// Id of the edge.
        id: ElementId,
        /// New properties of the edge.
        properties: Properties,
        /// If set, the edge is changed only if this is its current CID.
        expect: Option<Cid>,
    },
    /// Deletes an edge.
    DeleteEdge {
        /// Id of the edge.
        id: ElementId,
        /// If set, the edge is deleted only if this is its current CID.
        expect: Option<Cid>,
    },
}

impl GraphOperation {
    /// Creates a node with a random id.
    #[must_use]
    pub fn create_node<N: Into<String>, V: Into<PropertyValue>>(
        properties: impl IntoIterator<Item = (N, V)>,
    ) -> Self {
        Self::CreateNode { id: ElementId::random(), properties: named(properties) }
    }

    /// Creates an edge with a random id in the partition of its source node.
    #[must_use]
    pub fn create_edge(
        label: impl Into<Label>,
        from: &ElementId,
        to: &ElementId,
        properties: Properties,
    ) -> Self {
        let (id, from, to) = (from.random_beside(), from.clone(), to.clone());
        Self::CreateEdge { id, label: label.into(), from, to, properties }
    }

    /// Returns the id of the changed node or edge. The operation belongs to the partition of this id.
    #[must_use]
    pub fn id(&self) -> &ElementId {
        match self {
            Self::CreateNode { id, .. }
            | Self::UpdateNode { id, .. }
            | Self::DeleteNode { id, .. }
            | Self::CreateEdge { id, .. }
            | Self::UpdateEdge { id, .. }
            | Self::DeleteEdge { id, .. } => id,
        }
    }

    fn may_grow(&self) -> bool {
        !matches!(self, Self::DeleteNode { .. } | Self::DeleteEdge { .. })
    }

    /// Checks everything that doesn't depend on the state, except for the size.
    fn check_parts(&self) -> Result<(), GraphRefusal> {
        match self {
            Self::DeleteNode { .. } | Self::DeleteEdge { .. } => Ok(()),
            Self::CreateNode { properties, .. }
            | Self::UpdateNode { properties, .. }
            | Self::UpdateEdge { properties, .. } => check_properties(properties),
            Self::CreateEdge { label, properties, .. } => {
                check_properties(properties)?;
                check_label(label)
            }
        }
    }

    /// Checks everything that doesn't depend on the state. Returns the size of the operation, in bytes.
    fn check(&self) -> Result<usize, GraphRefusal> {
        self.check_parts()?;
        let block = match self {
            Self::DeleteNode { .. } | Self::DeleteEdge { .. } => return Ok(self.id().as_str().len()),
            Self::CreateNode { id, properties }
            | Self::UpdateNode { id, properties, .. }
            | Self::UpdateEdge { id, properties, .. } => node_block(id, properties),
            Self::CreateEdge { id, label, from, to, properties } => {
                edge_block(id, label, from, to, properties)
            }
        };
        Ok(check_block(block)?.len())
    }
}

/// Returns the block if its size is within [`BLOCK_BYTES_MAX`].
///
/// # Errors
///
/// If the block is too large.
pub fn check_block(block: Bytes) -> Result<Bytes, GraphRefusal> {
    GraphLimit::BlockBytes.check(block.len(), BLOCK_BYTES_MAX)?;
    Ok(block)
}

/// Creates properties from names and values.
pub fn named<N: Into<String>, V: Into<PropertyValue>>(
    properties: impl IntoIterator<Item = (N, V)>,
) -> Properties {
    properties.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
}

fn check_properties(properties: &Properties) -> Result<(), GraphRefusal> {
    if properties.values().all(PropertyValue::is_valid) { Ok(()) } else { Err(GraphRefusal::ValueInvalid) }
}

/// Checks the label of an edge.
///
/// # Errors
///
/// Returns an error if the label is empty, too long or has control characters.
pub fn check_label(label: &str) -> Result<(), GraphRefusal> {
    let is_valid = (1..=LABEL_BYTES_MAX).contains(&label.len()) && !label.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(GraphRefusal::LabelInvalid) }
}

/// A change of the graph within one partition. Returns a [`GraphResponse`](super::GraphResponse).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GraphCommand {
    /// Carries out operations, all or none.
    Execute {
        /// The operations, in order.
        #[serde(deserialize_with = "codec::bounded::<OPERATIONS_MAX, _, _>")]
        operations: Vec<GraphOperation>,
        /// Maps ids to partitions.
        layout: Layout,
    },
    /// Processes the messages of each other partition, in order. Messages that were processed before are skipped.
    Deliver(#[serde(deserialize_with = "codec::bounded::<DELIVERED_MAX, _, _>")] Vec<ReceivedMessages>),
    /// Removes messages that other partitions have processed. Contains the id of the last processed message for each
    /// partition.
    Delivered(Vec<(PartitionId, MessageId)>),
    /// Creates an index. New changes are indexed immediately, existing nodes and edges by
    /// [`Tick`](Self::Tick).
    CreateIndex(PropertyIndex),
    /// Deletes an index. Its entries are removed by [`Tick`](Self::Tick).
    DeleteIndex(PropertyIndex),
    /// Continues to build new indexes and to remove the entries of deleted indexes. The leader of the
    /// partition proposes it when [`GraphPartitionQuery::Work`](super::GraphPartitionQuery::Work) says so.
    Tick,
}

/// An index of nodes or edges by the value of a property.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GraphIndex))]
#[serde(deny_unknown_fields)]
pub struct PropertyIndex {
    /// Label of the indexed edges. Null for an index of nodes.
    pub label: Option<String>,
    /// Name of the indexed property.
    pub property: String,
}

impl PropertyIndex {
    /// Returns whether the index is of nodes or of edges.
    #[must_use]
    pub fn kind(&self) -> ElementKind {
        if self.label.is_some() { ElementKind::Edge } else { ElementKind::Node }
    }
}

impl fmt::Display for PropertyIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.label {
            Some(label) => write!(f, "{label}.{}", self.property),
            None => f.write_str(&self.property),
        }
    }
}

/// Maps ids to partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// Key hash of the cluster.
    pub key_hash: KeyHash,
    /// Number of partitions of the cluster.
    pub partition_count: u32,
}

impl Layout {
    /// Returns the partition of a node or an edge.
    #[must_use]
    pub fn of(&self, id: &ElementId) -> PartitionId {
        self.key_hash.partition_of(id.as_str().as_bytes(), self.partition_count)
    }

    /// Returns the partition that knows which node or edge a block belongs to.
    #[must_use]
    pub fn of_block(&self, cid: &Cid) -> PartitionId {
        // The digest is a hash already. As a key, it could contain braces by chance, which would select only
        // a part of it.
        let first = cid.digest()[..8].try_into().map_or_default(u64::from_be_bytes);
        let partition = first % u64::from(self.partition_count.max(1));
        PartitionId(u32::try_from(partition).expect("the remainder is below the number of partitions"))
    }
}

/// Id of a message: epoch and offset of the command that created it, and its position among the messages of
/// that command. Later messages of a partition have higher ids, also after a change of leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageId {
    /// Epoch of the command.
    pub epoch: Epoch,
    /// Offset of the command in the partition's log.
    pub offset: u64,
    /// Position among the messages of the command, counted from 0.
    pub index: u32,
}

/// Messages from one partition to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedMessages {
    /// The partition that sent the messages.
    pub from: PartitionId,
    /// The messages and their ids, in order.
    #[serde(deserialize_with = "codec::bounded::<DELIVERED_MAX, _, _>")]
    pub messages: Vec<(MessageId, Message)>,
}

/// A message from one partition to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// An edge to a node of the receiving partition was created or changed.
    Edge {
        /// Namespace of the edge.
        namespace: String,
        /// Block of the edge.
        block: Bytes,
    },
    /// An edge to a node of the receiving partition was deleted.
    EdgeGone {
        /// Namespace of the edge.
        namespace: String,
        /// Target node.
        to: ElementId,
        /// Label of the edge.
        label: Label,
        /// Id of the edge.
        id: ElementId,
    },
    /// A block was created.
    Block {
        /// Namespace of the block.
        namespace: String,
        /// CID of the block.
        cid: Cid,
        /// The node or edge that the block belongs to.
        owner: (ElementKind, ElementId),
    },
    /// A block was deleted.
    BlockGone {
        /// Namespace of the block.
        namespace: String,
        /// CID of the block.
        cid: Cid,
    },
}

impl Message {
    /// Returns the approximate size of the message, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Edge { namespace, block } => namespace.len() + block.len(),
            Self::EdgeGone { namespace, to, label, id } => {
                namespace.len() + to.as_str().len() + label.len() + id.as_str().len()
            }
            Self::Block { namespace, owner: (_, id), .. } => namespace.len() + id.as_str().len() + 32,
            Self::BlockGone { namespace, .. } => namespace.len() + 32,
        }
    }
}

impl GraphCommand {
    /// Checks everything that doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// Returns the first invalid operation and the reason.
    pub fn check(&self) -> Result<(), RefusedOperation> {
        self.check_with(GraphOperation::check)
    }

    /// Like [`check`](Self::check), but skips the sizes of nodes and edges. The state machine checks the sizes when it
    /// encodes the blocks.
    pub fn check_parts(&self) -> Result<(), RefusedOperation> {
        self.check_with(|operation| operation.check_parts().map(|()| 0))
    }

    /// `check` returns the size of an operation, in bytes.
    fn check_with(
        &self,
        check: impl Fn(&GraphOperation) -> Result<usize, GraphRefusal>,
    ) -> Result<(), RefusedOperation> {
        match self {
            Self::Execute { layout, .. } if layout.partition_count == 0 => {
                Err(GraphRefusal::LayoutInvalid.into())
            }
            Self::Execute { operations, .. } => {
                GraphLimit::Operations.check(operations.len(), OPERATIONS_MAX)?;
                let mut bytes = 0;
                for (position, operation) in operations.iter().enumerate() {
                    bytes += check(operation).map_err(|refusal| RefusedOperation::at(position, refusal))?;
                }
                Ok(GraphLimit::BatchBytes.check(bytes, BATCH_BYTES_MAX)?)
            }
            Self::CreateIndex(index) => {
                index.label.as_deref().map_or(Ok(()), check_label)?;
                Ok(GraphLimit::PropertyBytes.check(index.property.len(), PROPERTY_BYTES_MAX)?)
            }
            Self::Deliver(..) | Self::Delivered(..) | Self::DeleteIndex(..) | Self::Tick => Ok(()),
        }
    }

    /// Returns true if the command can add data. When the disk is nearly full, only other commands are
    /// accepted. Messages of other partitions are always accepted: they result from changes that were already
    /// accepted, and a partition with too many undelivered messages refuses changes.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::CreateIndex(..) => true,
            Self::Execute { operations, .. } => operations.iter().any(GraphOperation::may_grow),
            Self::Deliver(..) | Self::Delivered(..) | Self::DeleteIndex(..) | Self::Tick => false,
        }
    }
}
