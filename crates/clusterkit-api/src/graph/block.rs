//! Blocks: nodes and edges in their canonical encoding.

use std::collections::BTreeMap;

use bytes::Bytes;
use ipld_core::ipld::Ipld;
use serde::{Deserialize, Serialize};

use super::value::canonical;
use super::{Cid, ElementId, Properties, PropertyValue, check_label};

/// A version of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GraphNode))]
pub struct Node {
    /// Id of the node. It never changes.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub id: ElementId,
    /// CID of this version: a hash of the id and the properties.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub cid: Cid,
    /// Properties of the node.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub properties: Properties,
    /// In results of queries: number of edges between the start of the query and the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub depth: Option<u32>,
}

/// A version of an edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GraphEdge))]
pub struct Edge {
    /// Id of the edge. It never changes.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub id: ElementId,
    /// CID of this version: a hash of all other fields.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub cid: Cid,
    /// Label of the edge.
    pub label: String,
    /// Source node.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub from: ElementId,
    /// Target node. It may be missing.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub to: ElementId,
    /// Properties of the edge.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub properties: Properties,
}

/// Type of an edge, such as `KNOWS`: 1 to [`LABEL_BYTES_MAX`](super::limits::LABEL_BYTES_MAX) bytes of text.
pub type Label = String;

/// A version of a node or an edge.
///
/// It is encoded as DAG-CBOR (<https://ipld.io/specs/codecs/dag-cbor/spec/>): a map with `id` and
/// `properties`, and for an edge also `from`, `label` and `to`. Keys are sorted by length, then by bytes.
/// Integers have the shortest encoding, other numbers 64 bits. So the same content always has the same bytes
/// and the same [`Cid`].
#[derive(Debug, Clone, PartialEq)]
pub enum Block {
    /// An edge.
    Edge(Edge),
    /// A node.
    Node(Node),
}

/// Distinguishes nodes from edges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ElementKind {
    /// An edge.
    Edge,
    /// A node.
    Node,
}

/// Encodes the block of a node.
#[must_use]
pub fn node_block(id: &ElementId, properties: &Properties) -> Bytes {
    write(id, properties, &[])
}

/// Encodes the block of an edge.
#[must_use]
pub fn edge_block(
    id: &ElementId,
    label: &str,
    from: &ElementId,
    to: &ElementId,
    properties: &Properties,
) -> Bytes {
    write(id, properties, &[("from", from.as_str()), ("label", label), ("to", to.as_str())])
}

fn write(id: &ElementId, properties: &Properties, more: &[(&str, &str)]) -> Bytes {
    let parts = more.iter().map(|&(name, text)| (name, BlockField::Text(text)));
    let own = [("id", BlockField::Text(id.as_str())), ("properties", BlockField::Properties(properties))];
    let parts: BTreeMap<&str, BlockField<'_>> = parts.chain(own).collect();
    serde_ipld_dagcbor::to_vec(&parts).expect("encoding to memory doesn't fail").into()
}

/// A value in the map of a block.
#[derive(Serialize)]
#[serde(untagged)]
enum BlockField<'a> {
    Text(&'a str),
    Properties(#[serde(serialize_with = "canonical")] &'a Properties),
}

impl Edge {
    /// Returns the node at the other end of the edge.
    #[must_use]
    pub fn other(&self, node: &ElementId) -> &ElementId {
        if self.from == *node { &self.to } else { &self.from }
    }
}

impl Block {
    /// Decodes a block. Returns `None` if the bytes aren't a valid block.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        Self::read_named(Cid::of(bytes), bytes)
    }

    /// Decodes a block whose CID is known.
    pub fn read_named(cid: Cid, bytes: &[u8]) -> Option<Self> {
        let Ipld::Map(mut block) = serde_ipld_dagcbor::from_slice(bytes).ok()? else { return None };
        let mut text = |name: &str| match block.remove(name) {
            Some(Ipld::String(text)) => Some(text),
            _ => None,
        };
        let (id, label, from, to) = (text("id")?, text("label"), text("from"), text("to"));
        let id = ElementId::new(id).ok()?;
        let PropertyValue::Map(properties) = PropertyValue::of_ipld(block.remove("properties")?)? else {
            return None;
        };
        Some(match (label, from, to) {
            (None, None, None) => Self::Node(Node { id, cid, properties, depth: None }),
            (Some(label), Some(from), Some(to)) => {
                check_label(&label).ok()?;
                let (from, to) = (ElementId::new(from).ok()?, ElementId::new(to).ok()?);
                Self::Edge(Edge { id, cid, label, from, to, properties })
            }
            _ => return None,
        })
    }

    /// Returns the CID of the block.
    #[must_use]
    pub fn cid(&self) -> Cid {
        match self {
            Self::Edge(edge) => edge.cid,
            Self::Node(node) => node.cid,
        }
    }

    /// Returns the properties of the node or edge.
    #[must_use]
    pub fn properties(&self) -> &Properties {
        match self {
            Self::Edge(edge) => &edge.properties,
            Self::Node(node) => &node.properties,
        }
    }

    /// Returns the node, or `None` for an edge.
    #[must_use]
    pub fn node(self) -> Option<Node> {
        if let Self::Node(node) = self { Some(node) } else { None }
    }

    /// Returns the edge, or `None` for a node.
    #[must_use]
    pub fn edge(self) -> Option<Edge> {
        if let Self::Edge(edge) = self { Some(edge) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::to_hex;

    fn id(text: &str) -> ElementId {
        ElementId::new(text).expect("an id")
    }

    /// The encoding must not change: users have stored these bytes.
    #[test]
    fn the_encoding_of_blocks_is_stable() {
        let properties = Properties::from([
            ("name".to_owned(), "Ann".into()),
            ("age".to_owned(), 30.into()),
            ("height".to_owned(), 1.5.into()),
        ]);
        let node = node_block(&id("ann"), &properties);
        let expect = "a262696463616e6e6a70726f70657274696573a363616765181e646e616d6563416e6e66686569676874fb3ff8000000000000";
        assert_eq!(to_hex(&node), expect);
        let block = Block::read(&node).expect("a block");
        let expect = Node { id: id("ann"), cid: Cid::of(&node), properties, depth: None };
        assert_eq!(block, Block::Node(expect));

        let edge = edge_block(&id("{ann}1"), "KNOWS", &id("ann"), &id("ben"), &Properties::new());
        let expect = "a5626964667b616e6e7d3162746f6362656e6466726f6d63616e6e656c6162656c654b4e4f57536a70726f70657274696573a0";
        assert_eq!(to_hex(&edge), expect);
        let Some(Block::Edge(read)) = Block::read(&edge) else { panic!("an edge") };
        assert_eq!((read.label.as_str(), read.from, read.to), ("KNOWS", id("ann"), id("ben")));
    }

    #[test]
    fn invalid_bytes_are_not_a_block() {
        for bytes in [&b""[..], b"\xa0", b"\x01", b"\xa1\x62id\x01"] {
            assert_eq!(Block::read(bytes), None, "{bytes:?}");
        }
    }
}
