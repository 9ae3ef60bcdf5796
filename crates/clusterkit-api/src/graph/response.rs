//! Responses of a graph to commands.

use serde::{Deserialize, Serialize};

use super::limits::{EDGES_REMOVED_MAX, INDEXES_MAX, LABEL_BYTES_MAX, VALUE_DEPTH_MAX};
use super::{Cid, ElementId};
use crate::Refused;

/// The result of a [`GraphCommand`](super::GraphCommand).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GraphResponse {
    /// The command was carried out.
    Done {
        /// True if there is more work. Repeat the command to continue.
        more: bool,
    },
    /// The operations were carried out. Has the changed node or edge of each operation, in order.
    Executed(Vec<ChangedElement>),
    /// The command was refused. Nothing changed.
    Refused(RefusedOperation),
}

/// A node or edge that was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GraphChanged))]
pub struct ChangedElement {
    /// Id of the node or edge.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub id: ElementId,
    /// CID of the current block of the node or edge, which is also the `ETag`. After a delete: the last CID.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub cid: Cid,
}

/// An operation, or a command as a whole, was refused. Nothing changed.
pub type RefusedOperation = Refused<GraphRefusal>;

/// Reason why a command was refused. Nothing changed. A retry helps only if the state has changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GraphRefusal {
    /// The id of the edge belongs to another partition than its source node. Use an id with the tag of the
    /// source node.
    #[error(
        "the edge is not in the partition of its source node; use an id with the tag of {from}, such as \
         {{{tag}}}1"
    )]
    EdgeElsewhere {
        /// The source node.
        from: ElementId,
        /// The tag of the source node.
        tag: String,
    },
    /// The node or edge should be missing, but exists. Read it and decide again.
    #[error("{id} already exists, with CID {cid}; update it, or use another id")]
    Exists {
        /// Id of the node or edge.
        id: ElementId,
        /// Current CID of the node or edge.
        cid: Cid,
    },
    /// The node or edge doesn't have the expected CID. Read it and decide again.
    #[error("{id} has changed; its current CID is {current}; read it again before you retry")]
    Changed {
        /// Id of the node or edge.
        id: ElementId,
        /// Current CID of the node or edge.
        current: Cid,
    },
    /// The namespace has the maximum number of indexes. Delete an index that isn't needed.
    #[error("the namespace already has the maximum of {INDEXES_MAX} indexes; drop one first")]
    IndexesFull,
    /// A label is empty, too long, or has control characters. A retry doesn't help.
    #[error("invalid label; use 1 to {LABEL_BYTES_MAX} bytes without control characters")]
    LabelInvalid,
    /// The layout has no partitions. A retry doesn't help.
    #[error("invalid graph layout: `partition_count` is 0; use the partition count of the cluster")]
    LayoutInvalid,
    /// The node or edge doesn't exist, or the source node of a new edge doesn't exist.
    #[error(
        "cannot find {0}; check the id, the namespace, and whether the id is that of a node or of an edge"
    )]
    NotFound(ElementId),
    /// Too many messages to other partitions are undelivered. Retry later.
    #[error("too many messages to other partitions are undelivered; retry later")]
    OutboxFull,
    /// A limit is exceeded. A retry doesn't help.
    #[error("{} ({size}, limit {limit}); {}", what.problem(), what.advice())]
    TooLarge {
        /// The limit that is exceeded.
        what: GraphLimit,
        /// The actual size.
        size: u64,
        /// The maximum size.
        limit: u64,
    },
    /// The node has more outgoing edges than one request can delete. Delete edges first.
    #[error(
        "too many edges to delete with their nodes (limit {EDGES_REMOVED_MAX}); delete edges of {0} first"
    )]
    TooManyEdges(ElementId),
    /// A property has a number that isn't finite, is nested too deeply, or has a map whose only key is `/`. A
    /// retry doesn't help.
    #[error(
        "invalid property; use finite numbers, at most {VALUE_DEPTH_MAX} nested lists and maps, and no map \
         with only `/`"
    )]
    ValueInvalid,
}

/// A limit of the graph store. The values are constants in [`limits`](super::limits).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GraphLimit {
    /// Size of all operations in a request, in bytes.
    BatchBytes,
    /// Size of a node or an edge with its properties, in bytes.
    BlockBytes,
    /// Number of operations in a request.
    Operations,
    /// Length of the name of an indexed property, in bytes.
    PropertyBytes,
}

impl GraphLimit {
    /// Checks a size.
    ///
    /// # Errors
    ///
    /// Returns [`GraphRefusal::TooLarge`] if the size is above the limit.
    pub fn check(self, size: usize, limit: usize) -> Result<(), GraphRefusal> {
        let (size, limit) = (size as u64, limit as u64);
        if size <= limit { Ok(()) } else { Err(GraphRefusal::TooLarge { what: self, size, limit }) }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::BatchBytes | Self::Operations => "split the request",
            Self::BlockBytes => "use fewer or smaller properties",
            Self::PropertyBytes => "use a shorter name",
        }
    }

    fn problem(self) -> &'static str {
        match self {
            Self::BatchBytes => "the operations of the request have too many bytes",
            Self::BlockBytes => "the node or edge has too many bytes",
            Self::Operations => "the request has too many operations",
            Self::PropertyBytes => "the name of the indexed property has too many bytes",
        }
    }
}
