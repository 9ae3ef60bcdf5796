//! Types for names, versions and ids, so that they can't be confused with each other.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limits::NODE_ID_BYTES_MAX;

/// Name of a node, chosen by its operator and unique in a cluster.
///
/// 1 to 64 characters of `[A-Za-z0-9._-]`, the first a letter or digit, so that the name needs no quoting in
/// a path, a metric label or a DNS name. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// Validates `name` and converts it to a node id.
    pub fn new(name: &str) -> Result<Self, InvalidNodeId> {
        if name.is_empty() {
            return Err(InvalidNodeId::Empty);
        }
        if name.len() > NODE_ID_BYTES_MAX {
            return Err(InvalidNodeId::TooLong { bytes: name.len() });
        }
        if !name.as_bytes()[0].is_ascii_alphanumeric() {
            return Err(InvalidNodeId::FirstCharacter);
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match name.chars().find(|&c| !is_allowed(c)) {
            Some(character) => Err(InvalidNodeId::Character { character }),
            None => Ok(Self(Arc::from(name))),
        }
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(name: &str) -> Result<Self, InvalidNodeId> {
        Self::new(name)
    }
}

impl TryFrom<String> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(name: String) -> Result<Self, InvalidNodeId> {
        Self::new(&name)
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> Self {
        Self::from(id.as_str())
    }
}

/// The text is not a valid node id. Nothing changed; choose another name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidNodeId {
    /// The name contains a character outside `[A-Za-z0-9._-]`.
    #[error("the node id contains {character:?}; use only ASCII letters, digits, '.', '_' and '-'")]
    Character {
        /// The first character that is not allowed.
        character: char,
    },
    /// The name is empty.
    #[error("the node id is empty; use a name such as node-1")]
    Empty,
    /// The name starts with a character that is neither a letter nor a digit.
    #[error("the node id starts with an invalid character; start it with an ASCII letter or a digit")]
    FirstCharacter,
    /// The name is longer than [`NODE_ID_BYTES_MAX`] bytes.
    #[error("the node id is too long ({bytes} bytes); use at most {NODE_ID_BYTES_MAX} bytes")]
    TooLong {
        /// Length of the name, in bytes.
        bytes: usize,
    },
}

/// Number of a partition, from 0 to `partition_count - 1`.
///
/// Displayed as `partition-5`. Parsing accepts `5` and `partition-5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u32);

impl PartitionId {
    /// Returns the index of this partition in a table with one row per partition.
    #[must_use]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition-{}", self.0)
    }
}

impl FromStr for PartitionId {
    type Err = InvalidPartitionId;

    fn from_str(text: &str) -> Result<Self, InvalidPartitionId> {
        let digits = text.strip_prefix("partition-").unwrap_or(text);
        digits.parse().map(Self).map_err(|_| InvalidPartitionId)
    }
}

/// The text is not a partition id. Write the number, such as `5`, or `partition-5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid partition id; write its number, as in 5 or partition-5")]
pub struct InvalidPartitionId;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next value.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter!(
    /// Fencing epoch of a partition. Every change of the partition's leader increases the epoch, so external
    /// stores can compare it as a fencing token and refuse writes of an earlier leader.
    Epoch
);
counter!(
    /// Version of a partition's record. It grows with every change of the record, and every change is a
    /// compare-and-set on it.
    PartitionVersion
);
counter!(
    /// Version of the topology. It grows with every change that a watcher can see.
    TopologyVersion
);
counter!(
    /// Version of the data needed for routing: leaders, replicas, addresses and the configuration. It grows only
    /// when one of them changes. Clients see it as the `ETag`.
    RouteVersion
);
counter!(
    /// Number of times that a node has registered with the control plane. It identifies one run of the node's
    /// process: messages from an earlier incarnation are ignored.
    Incarnation
);
counter!(
    /// Unique id of one placement of a partition on a node. A replica that is removed and added again gets a
    /// new uid, so the progress of the old replica can't be mistaken for that of the new one.
    ReplicaUid
);

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = core::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u64::from_str_radix(text, 16).map(Self)
            }
        }
    };
}

random_id!(
    /// Id of a cluster, derived from the vote that formed it. Nodes send it in every handshake, so that two
    /// clusters never merge. Displayed as 16 hexadecimal digits.
    ClusterId
);
random_id!(
    /// Id of one run of a node's process, drawn at random when the process starts. It makes registration
    /// idempotent: a registration that was sent twice counts once.
    BootId
);
random_id!(
    /// Id of a data directory, drawn at random when the directory is created. A node that lost its disk
    /// returns with another store id, so it can't be mistaken for the node that still had its data.
    StoreId
);

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn node_id_accepts_names_that_need_no_quoting() {
        for name in ["a", "node-1", "10.0.0.1", "A_b.c-d", &"x".repeat(64)] {
            assert_eq!(NodeId::new(name).map(|id| id.to_string()), Ok(name.to_string()));
        }
    }

    #[test]
    fn node_id_refuses_names_that_need_quoting() {
        let check = |name: &str, expect| assert_eq!(NodeId::new(name), Err(expect));
        check("", InvalidNodeId::Empty);
        check("-a", InvalidNodeId::FirstCharacter);
        check("a/b", InvalidNodeId::Character { character: '/' });
        check("a b", InvalidNodeId::Character { character: ' ' });
        check(&"x".repeat(65), InvalidNodeId::TooLong { bytes: 65 });
    }

    #[test]
    fn partition_id_parses_from_number_and_from_display_form() {
        let check = |text: &str, expect| assert_eq!(text.parse::<PartitionId>(), expect);
        check("5", Ok(PartitionId(5)));
        check("partition-5", Ok(PartitionId(5)));
        check("partition-", Err(InvalidPartitionId));
        check("-5", Err(InvalidPartitionId));
        assert_eq!(PartitionId(5).to_string(), "partition-5");
    }

    #[test]
    fn random_ids_parse_from_their_display_form() {
        let id = StoreId(0x00ab_cdef);
        assert_eq!(id.to_string(), "0000000000abcdef");
        assert_eq!(id.to_string().parse(), Ok(id));
    }
}
