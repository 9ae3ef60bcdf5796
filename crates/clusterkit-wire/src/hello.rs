//! The handshake of a new connection between nodes.
//!
//! Both sides start with [`PREFACE`], so that other protocols are recognized by their first bytes. Then the
//! connecting node sends a [`Hello`], and the accepting node responds with a [`Welcome`] or a [`Refused`].
//! Each is the body of one frame ([`kind`]) of at most [`HELLO_BYTES_MAX`].
//!
//! [`kind`]: crate::frame::kind
//! [`HELLO_BYTES_MAX`]: crate::limits::HELLO_BYTES_MAX
//!
//! Every version of ClusterKit can read version 1 of these three messages, so that nodes without a common
//! protocol version can still report that to each other.

use std::ops::RangeInclusive;

use clusterkit_core::id::{ClusterId, Incarnation, NodeId, StoreId};
use clusterkit_core::limits::{CLUSTER_NAME_BYTES_MAX, TEXT_BYTES_MAX};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::limits::{FRAME_BYTES_MAX_BULK, FRAME_BYTES_MAX_CONTROL, FRAME_BYTES_MAX_DATA};
use crate::versioned::{self, DecodeError};

/// First bytes on a connection between nodes, sent by both sides.
pub const PREFACE: [u8; 8] = *b"\0CKNODE1";

/// Protocol versions that this version of ClusterKit supports.
pub const PROTOCOLS: RangeInclusive<u16> = 1..=1;

/// Version of the three messages in this module.
const HELLO_VERSION: u8 = 1;

/// Returns the highest protocol version that both nodes support, or `None` if there is none.
#[must_use]
pub fn common_protocol(ours: &RangeInclusive<u16>, theirs: &RangeInclusive<u16>) -> Option<u16> {
    let highest = *ours.end().min(theirs.end());
    (highest >= *ours.start().max(theirs.start())).then_some(highest)
}

/// Traffic class of a connection. Two nodes have one connection for each class and direction, so that a
/// snapshot never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TrafficClass {
    /// Heartbeats, control plane, moves of partitions: small and urgent.
    Control,
    /// Writes and reads of partitions.
    Data,
    /// Snapshots of partitions and other large data that can wait.
    Bulk,
}

impl TrafficClass {
    /// All classes, ordered by their [`index`](Self::index).
    pub const ALL: [Self; 3] = [Self::Control, Self::Data, Self::Bulk];

    /// Returns the position of this class in a table with one row for each class.
    #[must_use]
    pub fn index(self) -> usize {
        self as usize
    }

    /// Returns the maximum size of a frame on a connection of this class, in bytes.
    #[must_use]
    pub fn frame_bytes_max(self) -> usize {
        match self {
            Self::Control => FRAME_BYTES_MAX_CONTROL,
            Self::Data => FRAME_BYTES_MAX_DATA,
            Self::Bulk => FRAME_BYTES_MAX_BULK,
        }
    }
}

/// Identity of a node, as the node states it. It is verified only if the connection uses TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's cluster, or `None` if it hasn't formed or joined one yet.
    pub cluster: Option<ClusterId>,
    /// Name of the cluster, chosen by its operator. Nodes with different cluster names never form a cluster
    /// together.
    pub cluster_name: String,
    /// Id of the node.
    pub node: NodeId,
    /// Id of the node's data directory.
    pub store: StoreId,
    /// Number of times that the node registered; zero before the first registration.
    pub incarnation: Incarnation,
    /// Address for other nodes.
    pub node_addr: String,
    /// Address for clients.
    pub public_addr: String,
    /// Name and version of the program, for people.
    pub software: String,
}

impl Identity {
    /// Checks the texts. They come from untrusted peers and appear in logs and tables.
    ///
    /// A node checks its own identity when it starts, because other nodes refuse an invalid one.
    pub fn check(&self) -> Result<(), HelloError> {
        check_text("cluster_name", &self.cluster_name, CLUSTER_NAME_BYTES_MAX)?;
        check_text("node_addr", &self.node_addr, TEXT_BYTES_MAX)?;
        check_text("public_addr", &self.public_addr, TEXT_BYTES_MAX)?;
        check_text("software", &self.software, TEXT_BYTES_MAX)
    }
}

fn check_text(field: &'static str, text: &str, bytes_max: usize) -> Result<(), HelloError> {
    if text.len() > bytes_max {
        return Err(HelloError::TextTooLong { field, bytes: text.len(), bytes_max });
    }
    if text.contains(char::is_control) {
        return Err(HelloError::TextControl { field });
    }
    Ok(())
}

/// First message of the connecting node, right after its preface. The accepting node checks it and responds
/// with [`Welcome`] or [`Refused`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Lowest protocol version that the connecting node supports.
    pub protocol_min: u16,
    /// Highest protocol version that the connecting node supports. Not lower than `protocol_min`.
    pub protocol_max: u16,
    /// Requested traffic class of the connection.
    pub class: TrafficClass,
    /// Identity of the connecting node.
    pub identity: Identity,
}

impl Hello {
    /// Creates a hello with the protocol versions that this version of ClusterKit supports.
    #[must_use]
    pub fn new(class: TrafficClass, identity: Identity) -> Self {
        Self { protocol_min: *PROTOCOLS.start(), protocol_max: *PROTOCOLS.end(), class, identity }
    }

    /// Returns the protocol versions that the connecting node supports.
    #[must_use]
    pub fn protocols(&self) -> RangeInclusive<u16> {
        self.protocol_min..=self.protocol_max
    }

    /// Encodes the message as the body of a frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        versioned::encode(HELLO_VERSION, self)
    }

    /// Decodes and checks a message from an untrusted peer.
    pub fn decode(bytes: &[u8]) -> Result<Self, HelloError> {
        let hello: Self = decode(bytes)?;
        if hello.protocol_min > hello.protocol_max {
            return Err(HelloError::Protocols { min: hello.protocol_min, max: hello.protocol_max });
        }
        hello.identity.check()?;
        Ok(hello)
    }
}

/// Response of the accepting node: the connection is established, and requests may follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Protocol version that both nodes use from now on.
    pub protocol: u16,
    /// Identity of the accepting node.
    pub identity: Identity,
}

impl Welcome {
    /// Encodes the message as the body of a frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        versioned::encode(HELLO_VERSION, self)
    }

    /// Decodes and checks a message from the accepting node.
    pub fn decode(bytes: &[u8]) -> Result<Self, HelloError> {
        let welcome: Self = decode(bytes)?;
        welcome.identity.check()?;
        Ok(welcome)
    }
}

/// Last message of the accepting node before it closes the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// Reason of the refusal.
    pub reason: Refusal,
    /// Identity of the accepting node.
    pub identity: Identity,
}

impl Refused {
    /// Encodes the message as the body of a frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        versioned::encode(HELLO_VERSION, self)
    }

    /// Decodes and checks a message from the accepting node.
    pub fn decode(bytes: &[u8]) -> Result<Self, HelloError> {
        let refused: Self = decode(bytes)?;
        refused.reason.check()?;
        refused.identity.check()?;
        Ok(refused)
    }
}

/// Reason why a node refuses a connection. No request was carried out on the connection. New variants must be
/// added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The nodes belong to different clusters. Connecting again doesn't help: one of the addresses or data
    /// directories is wrong.
    #[error(
        "the node belongs to another cluster, {name:?} ({cluster}); check the address and the data directories"
    )]
    OtherCluster {
        /// Cluster of the accepting node.
        cluster: ClusterId,
        /// Name of that cluster.
        name: String,
    },
    /// The nodes have no protocol version in common: their versions of ClusterKit are too far apart.
    #[error("no common protocol version: the node supports {min} to {max}; run compatible releases")]
    ProtocolUnknown {
        /// Lowest protocol version of the accepting node.
        min: u16,
        /// Highest protocol version of the accepting node.
        max: u16,
    },
    /// Two nodes with different data directories use the same node id. Give one of them another id.
    #[error("node id {node} is in use by {addr}; use another node id and a new data directory")]
    NodeIdClash {
        /// The duplicate node id.
        node: NodeId,
        /// Node address of the accepting node.
        addr: String,
    },
    /// The node has reached its limit of connections. Connect again later.
    #[error("the node has too many connections; try again later")]
    Busy,
    /// The node could not decode the hello.
    #[error("the node could not decode the hello message; run compatible releases")]
    Malformed,
    /// The hello exceeded its maximum size.
    #[error("the hello message is too large; run compatible releases")]
    MessageTooLarge,
    /// The connection comes from another machine without TLS, or its certificate is that of another node. The identity in
    /// the refusal says nothing about the refusing node.
    #[error(
        "the node requires TLS with the certificate of this node; start this node with a join token or its own certificate, \
         without --insecure, and with the same --trust-local as that node"
    )]
    Unauthenticated,
}

impl Refusal {
    fn check(&self) -> Result<(), HelloError> {
        match self {
            Self::OtherCluster { name, .. } => check_text("name", name, CLUSTER_NAME_BYTES_MAX),
            Self::NodeIdClash { addr, .. } => check_text("addr", addr, TEXT_BYTES_MAX),
            Self::Busy
            | Self::Malformed
            | Self::MessageTooLarge
            | Self::ProtocolUnknown { .. }
            | Self::Unauthenticated => Ok(()),
        }
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, HelloError> {
    Ok(versioned::decode(bytes, HELLO_VERSION..=HELLO_VERSION)?)
}

/// Error of decoding a hello, welcome or refusal. Nothing changed; close the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HelloError {
    /// The bytes are not a valid record.
    #[error("{0}; run compatible releases")]
    Decode(#[from] DecodeError),
    /// The lowest protocol version is higher than the highest.
    #[error("invalid range of protocol versions: {min} to {max}; check that the sender is a ClusterKit node")]
    Protocols {
        /// Lowest protocol version in the message.
        min: u16,
        /// Highest protocol version in the message.
        max: u16,
    },
    /// A text contains a control character, such as a line feed.
    #[error("{field} contains a control character; remove it on the other node")]
    TextControl {
        /// Name of the field.
        field: &'static str,
    },
    /// A text exceeds its maximum length.
    #[error("{field} is too long: {bytes} bytes (limit {bytes_max}); shorten it on the other node")]
    TextTooLong {
        /// Name of the field.
        field: &'static str,
        /// Length of the text, in bytes.
        bytes: usize,
        /// Maximum length, in bytes.
        bytes_max: usize,
    },
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limits::{FRAME_HEADER_BYTES, HELLO_BYTES_MAX};

    fn identity() -> Identity {
        Identity {
            cluster: Some(ClusterId(5)),
            cluster_name: "demo".into(),
            node: NodeId::new("n1").unwrap(),
            store: StoreId(300),
            incarnation: Incarnation(2),
            node_addr: "h:7000".into(),
            public_addr: "h:80".into(),
            software: "ck".into(),
        }
    }

    const IDENTITY: &[u8] = b"\x01\x05\x04demo\x02n1\xac\x02\x02\x06h:7000\x04h:80\x02ck";

    fn hello() -> Hello {
        Hello { protocol_min: 1, protocol_max: 3, class: TrafficClass::Data, identity: identity() }
    }

    #[test]
    fn hello_encoding_is_stable() {
        let bytes = [b"\x01\x01\x03\x01", IDENTITY].concat();
        assert_eq!(hello().encode(), bytes);
        assert_eq!(Hello::decode(&bytes), Ok(hello()));
    }

    #[test]
    fn welcome_encoding_is_stable() {
        let welcome = Welcome { protocol: 1, identity: identity() };
        let bytes = [b"\x01\x01", IDENTITY].concat();
        assert_eq!(welcome.encode(), bytes);
        assert_eq!(Welcome::decode(&bytes), Ok(welcome));
    }

    #[test]
    fn refusal_encoding_is_stable() {
        let check = |reason: Refusal, expect: &[u8]| {
            let refused = Refused { reason, identity: identity() };
            let bytes = [b"\x01", expect, IDENTITY].concat();
            assert_eq!(refused.encode(), bytes);
            assert_eq!(Refused::decode(&bytes), Ok(refused));
        };
        check(Refusal::OtherCluster { cluster: ClusterId(6), name: "x".into() }, b"\x00\x06\x01x");
        check(Refusal::ProtocolUnknown { min: 1, max: 2 }, b"\x01\x01\x02");
        let clash = Refusal::NodeIdClash { node: NodeId::new("n1").unwrap(), addr: "h:1".into() };
        check(clash, b"\x02\x02n1\x03h:1");
        check(Refusal::Busy, b"\x03");
        check(Refusal::Malformed, b"\x04");
        check(Refusal::MessageTooLarge, b"\x05");
    }

    #[test]
    fn nodes_agree_on_the_highest_common_protocol() {
        let check = |ours, theirs, expect| assert_eq!(common_protocol(&ours, &theirs), expect);
        check(1..=1, 1..=1, Some(1));
        check(1..=3, 2..=9, Some(3));
        check(4..=9, 1..=5, Some(5));
        check(1..=2, 3..=4, None);
        check(3..=4, 1..=2, None);
    }

    #[test]
    fn classes_are_ordered_by_index() {
        for (index, class) in TrafficClass::ALL.into_iter().enumerate() {
            assert_eq!(class.index(), index);
        }
    }

    fn decode_changed(change: impl FnOnce(&mut Hello)) -> Result<Hello, HelloError> {
        let mut hello = hello();
        change(&mut hello);
        Hello::decode(&hello.encode())
    }

    #[test]
    fn hello_with_invalid_texts_is_refused() {
        let long = |field, bytes_max| Err(HelloError::TextTooLong { field, bytes: bytes_max + 1, bytes_max });
        let check = |change: fn(&mut Identity), expect| {
            assert_eq!(decode_changed(|hello| change(&mut hello.identity)), expect);
        };
        check(|identity| identity.cluster_name = "x".repeat(65), long("cluster_name", 64));
        check(|identity| identity.node_addr = "x".repeat(257), long("node_addr", 256));
        check(|identity| identity.public_addr = "x".repeat(257), long("public_addr", 256));
        check(|identity| identity.software = "x".repeat(257), long("software", 256));
        let control = Err(HelloError::TextControl { field: "software" });
        check(|identity| identity.software = "ck\nready".into(), control);
    }

    #[test]
    fn hello_with_inverted_protocol_range_is_refused() {
        let expect = Err(HelloError::Protocols { min: 4, max: 3 });
        assert_eq!(decode_changed(|hello| hello.protocol_min = 4), expect);
    }

    #[test]
    fn hello_of_a_later_version_is_reported_as_unsupported() {
        let mut bytes = hello().encode();
        bytes[0] = 2;
        let expect = DecodeError::Version { version: 2, supported: 1..=1 };
        assert_eq!(Hello::decode(&bytes), Err(HelloError::Decode(expect)));
    }

    #[test]
    fn longest_refusal_is_within_the_limit() {
        let node = NodeId::new(&"n".repeat(64)).unwrap();
        let identity = Identity {
            cluster: Some(ClusterId(u64::MAX)),
            cluster_name: "c".repeat(CLUSTER_NAME_BYTES_MAX),
            node: node.clone(),
            store: StoreId(u64::MAX),
            incarnation: Incarnation(u64::MAX),
            node_addr: "a".repeat(TEXT_BYTES_MAX),
            public_addr: "a".repeat(TEXT_BYTES_MAX),
            software: "s".repeat(TEXT_BYTES_MAX),
        };
        let reason = Refusal::NodeIdClash { node, addr: "a".repeat(TEXT_BYTES_MAX) };
        let refused = Refused { reason, identity };
        assert_eq!(refused.identity.check(), Ok(()));
        assert!(FRAME_HEADER_BYTES + refused.encode().len() <= HELLO_BYTES_MAX);
    }

    fn any_identity() -> impl Strategy<Value = Identity> {
        let ids = (any::<Option<u64>>(), "[a-z0-9][a-zA-Z0-9._-]{0,63}", any::<u64>(), any::<u64>());
        let texts = ("[a-z]{0,64}", "[a-z.:0-9]{0,256}", "[a-z.:0-9]{0,256}", "\\PC{0,60}");
        (ids, texts).prop_map(|((cluster, node, store, incarnation), texts)| Identity {
            cluster: cluster.map(ClusterId),
            cluster_name: texts.0,
            node: NodeId::new(&node).unwrap(),
            store: StoreId(store),
            incarnation: Incarnation(incarnation),
            node_addr: texts.1,
            public_addr: texts.2,
            software: texts.3,
        })
    }

    proptest! {
        #[test]
        fn hello_round_trips(min: u16, more: u16, class in 0_usize..3, identity in any_identity()) {
            let hello = Hello {
                protocol_min: min,
                protocol_max: min.saturating_add(more),
                class: TrafficClass::ALL[class],
                identity,
            };
            prop_assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
        }

        #[test]
        fn random_bytes_never_panic(mut bytes: Vec<u8>) {
            let _ = (Hello::decode(&bytes), Welcome::decode(&bytes), Refused::decode(&bytes));
            bytes.insert(0, HELLO_VERSION);
            let _ = (Hello::decode(&bytes), Welcome::decode(&bytes), Refused::decode(&bytes));
        }

        #[test]
        fn damaged_hello_never_panics(at in 0_usize..30, byte: u8) {
            let mut bytes = hello().encode();
            bytes[at] = byte;
            let _ = Hello::decode(&bytes);
        }
    }
}
