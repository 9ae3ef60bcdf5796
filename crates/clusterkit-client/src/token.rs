//! Tokens for reads that reflect the writes of another client.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use clusterkit_core::id::PartitionId;

/// The latest log offset that a client has written or read, for each partition. A read with
/// [`Read::After`](crate::Read::After) reflects everything up to these offsets.
///
/// Get a token from [`Kv::token`](crate::Kv::token). Its text has the form `partition:offset,...`, such as
/// `3:17,5:9`. Use it to send the token to another process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Token {
    offsets: BTreeMap<PartitionId, u64>,
}

impl Token {
    /// Extends this token so that it also covers everything that `other` covers.
    pub fn merge(&mut self, other: &Self) {
        for (partition, offset) in &other.offsets {
            self.note(*partition, *offset);
        }
    }

    /// Returns the log offset in `partition`. `None` if nothing was written or read there.
    #[must_use]
    pub fn offset(&self, partition: PartitionId) -> Option<u64> {
        self.offsets.get(&partition).copied()
    }

    /// Returns true if nothing has been written or read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(crate) fn note(&mut self, partition: PartitionId, offset: u64) {
        let newest = self.offsets.entry(partition).or_default();
        *newest = offset.max(*newest);
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offsets = self.offsets.iter().map(|(partition, offset)| format!("{}:{offset}", partition.0));
        f.write_str(&offsets.collect::<Vec<_>>().join(","))
    }
}

/// The text isn't a valid [`Token`]. Use the text that [`Token`]'s `Display` implementation returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid session token; use the text of an earlier token, as in 3:17,5:9")]
pub struct InvalidToken;

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let mut token = Self::default();
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let (partition, offset) = part.split_once(':').ok_or(InvalidToken)?;
            let partition = partition.parse().map_err(|_| InvalidToken)?;
            token.note(PartitionId(partition), offset.parse().map_err(|_| InvalidToken)?);
        }
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_token_can_be_parsed() {
        let check = |text: &str, expect: Option<&str>| {
            let token = text.parse::<Token>().ok().map(|token| token.to_string());
            assert_eq!(token.as_deref(), expect, "{text}");
        };
        check("", Some(""));
        check("3:17,5:9", Some("3:17,5:9"));
        check("5:9,3:17,5:12", Some("3:17,5:12"));
        check("3", None);
        check("3:x", None);
        check("3:17,", None);
    }

    #[test]
    fn merging_keeps_the_highest_offset_of_each_partition() {
        let mut token: Token = "1:5,2:7".parse().unwrap();
        token.merge(&"2:6,3:1".parse().unwrap());
        assert_eq!(token.to_string(), "1:5,2:7,3:1");
        assert_eq!(token.offset(PartitionId(2)), Some(7));
        assert_eq!(token.offset(PartitionId(9)), None);
    }
}
