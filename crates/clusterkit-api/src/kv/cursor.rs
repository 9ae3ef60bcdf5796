//! Cursors of scans as text. Clients pass them back as they are.

use std::fmt;

use bytes::Bytes;
use clusterkit_core::id::PartitionId;

use crate::text::{from_base64, to_base64_url};

/// First byte of a cursor at the beginning of a partition.
const AT_BEGINNING: u8 = 0;
/// First byte of a cursor after a key of a partition.
const AT_KEY: u8 = 1;

/// A position in a scan over all partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanCursor {
    /// The partition.
    pub partition: PartitionId,
    /// The last key that was returned; `None` at the beginning of the partition.
    pub key: Option<Bytes>,
}

impl ScanCursor {
    /// Parses the text of a cursor. Returns `None` if the text isn't a valid cursor.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = from_base64(text)?;
        let (kind, rest) = bytes.split_first()?;
        let (partition, key) = rest.split_first_chunk()?;
        let key = match *kind {
            AT_BEGINNING if key.is_empty() => None,
            AT_KEY => Some(Bytes::copy_from_slice(key)),
            _ => return None,
        };
        Some(Self { partition: PartitionId(u32::from_be_bytes(*partition)), key })
    }
}

impl fmt::Display for ScanCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![if self.key.is_some() { AT_KEY } else { AT_BEGINNING }];
        bytes.extend_from_slice(&self.partition.0.to_be_bytes());
        bytes.extend_from_slice(self.key.as_deref().unwrap_or_default());
        f.write_str(&to_base64_url(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_decoded_as_it_was_encoded() {
        let check = |partition, key: Option<&'static [u8]>| {
            let cursor = ScanCursor { partition: PartitionId(partition), key: key.map(Bytes::from_static) };
            let text = cursor.to_string();
            assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{text}");
            assert_eq!(ScanCursor::parse(&text), Some(cursor));
        };
        check(0, None);
        check(63, Some(b"user:1"));
        check(u32::MAX, Some(&[0xff, 0, 0xfe]));
        check(1, Some(b""));
        for text in ["", "AA", "AAAAAAAx", "AgAAAAA", "!"] {
            assert_eq!(ScanCursor::parse(text), None, "{text}");
        }
    }
}
