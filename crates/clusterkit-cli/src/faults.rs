//! Network partitions between nodes that are child processes, and the messages that tell them about the
//! faults.

use std::collections::BTreeMap;

use clusterkit::net::{DirectionFaults, LinkFaults};

/// The directions in which a node is disconnected from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockedDirections {
    /// No messages in either direction.
    Both,
    /// The node receives no messages, but the others receive its messages.
    Deaf,
    /// The others receive no messages of the node, but the node receives theirs.
    Mute,
}

impl BlockedDirections {
    /// Returns the faults that `node` applies to its link to `other` while `victim` is disconnected.
    pub(crate) fn between(self, victim: usize, node: usize, other: usize) -> LinkFaults {
        let is_cut =
            |from, to| (from == victim && self != Self::Deaf) || (to == victim && self != Self::Mute);
        let way = |from, to| DirectionFaults { is_cut: is_cut(from, to), ..DirectionFaults::default() };
        LinkFaults { sending: way(node, other), receiving: way(other, node) }
    }
}

/// Formats the faults of all links as one line. The keys are the addresses of the other nodes.
pub(crate) fn line(links: &BTreeMap<String, LinkFaults>) -> String {
    serde_json::to_string(links).expect("the faults contain only text, numbers and booleans") + "\n"
}

/// Parses a line from [`line()`].
pub(crate) fn read(line: &[u8]) -> Option<BTreeMap<String, LinkFaults>> {
    serde_json::from_slice(line).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_of_a_link_apply_the_fault() {
        let check = |cut: BlockedDirections, node, other, expect: (bool, bool)| {
            let faults = cut.between(1, node, other);
            assert_eq!((faults.sending.is_cut, faults.receiving.is_cut), expect, "{cut:?} {node} {other}");
        };
        check(BlockedDirections::Both, 1, 2, (true, true));
        check(BlockedDirections::Both, 2, 1, (true, true));
        check(BlockedDirections::Deaf, 1, 2, (false, true));
        check(BlockedDirections::Deaf, 2, 1, (true, false));
        check(BlockedDirections::Mute, 1, 2, (true, false));
        check(BlockedDirections::Mute, 2, 1, (false, true));
        check(BlockedDirections::Both, 2, 3, (false, false));
    }

    #[test]
    fn a_line_can_be_parsed_again() {
        let links = BTreeMap::from([("127.0.0.1:7000".to_owned(), BlockedDirections::Deaf.between(1, 1, 2))]);
        let line = line(&links);
        assert_eq!((line.lines().count(), read(line.as_bytes())), (1, Some(links)));
        assert_eq!(read(b"\n"), None);
    }
}
