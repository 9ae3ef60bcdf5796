//! Ids of nodes and edges.

use clusterkit_core::hash::tag;
use serde::{Deserialize, Serialize};

use super::limits::{ID_BYTES_MAX, TAG_BYTES_MAX};
use crate::text::{checked_text, to_hex};

/// Id of a node or an edge. It never changes. 1 to [`ID_BYTES_MAX`] bytes of text without control characters.
/// The tag, or an id without a tag, has at most [`TAG_BYTES_MAX`] bytes.
///
/// The id determines the partition, as a key does: ids with the same tag, such as `{team1}ann` and
/// `{team1}ben`, are in the same partition. Braces are allowed only around a single tag. An edge is in the
/// partition of its source node, so it has the tag of that node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ElementId(String);

impl ElementId {
    /// Checks an id.
    ///
    /// # Errors
    ///
    /// Returns an error if the text is empty, too long, or has invalid characters.
    pub fn new(text: impl Into<String>) -> Result<Self, InvalidId> {
        let text = text.into();
        let is_short =
            (1..=ID_BYTES_MAX).contains(&text.len()) && tag(text.as_bytes()).len() <= TAG_BYTES_MAX;
        if is_short && !text.contains(char::is_control) && has_plain_tag(&text) {
            Ok(Self(text))
        } else {
            Err(InvalidId)
        }
    }

    /// Returns a random id.
    ///
    /// # Panics
    ///
    /// Panics if the system has no source of randomness.
    #[must_use]
    pub fn random() -> Self {
        Self(random_name())
    }

    /// Returns a random id in the partition of this id.
    ///
    /// # Panics
    ///
    /// Panics if the system has no source of randomness.
    #[must_use]
    pub fn random_beside(&self) -> Self {
        let tag = std::str::from_utf8(tag(self.0.as_bytes())).expect("the tag ends at ASCII braces");
        Self(format!("{{{tag}}}{}", random_name()))
    }
}

/// Returns 80 random bits as text. Among a billion ids, the probability of a collision is about one in two
/// million.
fn random_name() -> String {
    let mut bytes = [0; 10];
    getrandom::fill(&mut bytes).expect("the system has a source of randomness");
    to_hex(&bytes)
}

/// Returns true if the text has no braces, or only those around one tag. Then an edge can always use the same
/// tag.
fn has_plain_tag(text: &str) -> bool {
    let braces: Vec<(usize, char)> = text.char_indices().filter(|(_, c)| matches!(c, '{' | '}')).collect();
    match braces[..] {
        [] => true,
        [(open, '{'), (close, '}')] => close > open + 1,
        _ => false,
    }
}

checked_text!(ElementId, InvalidId);

impl From<ElementId> for String {
    fn from(id: ElementId) -> Self {
        id.0
    }
}

/// The text isn't a valid id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid id; use 1 to {ID_BYTES_MAX} bytes without control characters, and braces only around one tag, \
     as in {{team1}}ann. The tag, or an id without a tag, has at most {TAG_BYTES_MAX} bytes"
)]
#[non_exhaustive]
pub struct InvalidId;

#[cfg(test)]
mod tests {
    use clusterkit_core::hash::KeyHash;

    use super::*;

    #[test]
    fn braces_are_allowed_only_around_one_tag() {
        let check = |text: &str, expect: bool| assert_eq!(ElementId::new(text).is_ok(), expect, "{text}");
        check("ann", true);
        check("{team1}ann", true);
        check("a/b c ä", true);
        for text in ["", "{}ann", "a}b", "a{b", "}{", "{a}{b}", "a\nb", &"a".repeat(TAG_BYTES_MAX + 1)] {
            check(text, false);
        }
    }

    #[test]
    fn random_beside_returns_an_id_of_the_same_partition() {
        let long = "a".repeat(TAG_BYTES_MAX);
        for text in ["ann", "{team1}ann", "x{team1}", &long] {
            let (id, hash) = (ElementId::new(text).expect("an id"), KeyHash::default());
            let (one, other) = (id.random_beside(), id.random_beside());
            assert_ne!(one, other);
            assert_eq!(ElementId::new(one.as_str()), Ok(one.clone()));
            let of = |id: &ElementId| hash.partition_of(id.as_str().as_bytes(), 1_024);
            assert_eq!(of(&one), of(&id), "{text}");
        }
    }
}
