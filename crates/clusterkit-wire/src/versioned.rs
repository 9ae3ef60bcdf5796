//! Small records: a version byte, followed by the fields in the format of
//! [postcard](https://postcard.rs/wire/1.1/).
//!
//! Use this module for messages and metadata that are rare or small; frequent data has formats of its own.
//! Rules that keep records compatible with later versions:
//!
//! * Never reorder fields or variants; add new variants at the end.
//! * To add a field, add a new version: keep the old type and convert it.
//! * A type must not contain a sequence of elements without bytes, such as `Vec<()>`, because its decoding
//!   loop wouldn't be limited by the size of the input. A type must not contain itself, because its depth
//!   wouldn't be limited either.

use std::ops::RangeInclusive;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes `value` after its `version`.
///
/// # Panics
///
/// Panics if a sequence or map in `value` doesn't know its length, or if its `Serialize` implementation
/// fails. Both are bugs of the type, which its first test finds.
pub fn encode<T: Serialize + ?Sized>(version: u8, value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, vec![version])
        .expect("all sequences of a record know their lengths")
}

/// Decodes a record. Its version must be in `supported`, and the record must fill `bytes` completely.
///
/// The size of `bytes` limits how much memory is allocated: a length field that exceeds the remaining bytes
/// is an error before anything is allocated for it.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], supported: RangeInclusive<u8>) -> Result<T, DecodeError> {
    let (&version, fields) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if !supported.contains(&version) {
        return Err(DecodeError::Version { version, supported });
    }
    let (value, rest) = postcard::take_from_bytes(fields)?;
    match rest.len() {
        0 => Ok(value),
        count => Err(DecodeError::Trailing { count }),
    }
}

/// Error of decoding a record. Nothing changed; decoding the same bytes again fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The input is empty: there isn't even a version byte.
    #[error("the record is empty")]
    Empty,
    /// The fields are incomplete or have invalid values. The bytes are damaged, or are not a record of this
    /// type.
    #[error("the record is malformed")]
    Malformed(#[from] postcard::DeserializerError<postcard::UnexpectedEnd, !>),
    /// Bytes are left after the last field.
    #[error("{count} unexpected bytes after the record")]
    Trailing {
        /// Number of bytes that are left.
        count: usize,
    },
    /// Another version of ClusterKit wrote the record. Use that version or a newer one.
    #[error("unsupported record version {version} (supported: {} to {})", supported.start(), supported.end())]
    Version {
        /// Version of the record.
        version: u8,
        /// Versions that the reader supports.
        supported: RangeInclusive<u8>,
    },
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Sample {
        number: u64,
        name: String,
        list: Vec<Option<u32>>,
        table: BTreeMap<u8, String>,
    }

    fn sample() -> Sample {
        Sample { number: 300, name: "ab".into(), list: vec![None, Some(7)], table: BTreeMap::new() }
    }

    #[test]
    fn record_starts_with_its_version() {
        let expect = [9, 0xac, 0x02, 2, b'a', b'b', 2, 0, 1, 7, 0];
        assert_eq!(encode(9, &sample()), expect);
        assert_eq!(decode(&expect, 1..=9), Ok(sample()));
    }

    #[test]
    fn record_of_an_unsupported_version_is_refused() {
        let bytes = encode(3, &sample());
        let expect = DecodeError::Version { version: 3, supported: 1..=2 };
        assert_eq!(expect.to_string(), "unsupported record version 3 (supported: 1 to 2)");
        assert_eq!(decode::<Sample>(&bytes, 1..=2), Err(expect));
    }

    #[test]
    fn record_that_does_not_fill_its_input_is_refused() {
        let mut bytes = encode(1, &7_u8);
        bytes.extend([1, 2]);
        assert_eq!(decode::<u8>(&bytes, 1..=1), Err(DecodeError::Trailing { count: 2 }));
        assert_eq!(decode::<u8>(&[], 1..=1), Err(DecodeError::Empty));
        assert_matches!(decode::<u8>(&[1], 1..=1), Err(DecodeError::Malformed(_)));
    }

    #[test]
    fn length_beyond_the_input_is_refused_before_memory_is_allocated() {
        let mut bytes = vec![1];
        bytes.extend([0xff; 9]);
        bytes.push(1);
        assert_matches!(decode::<Vec<u64>>(&bytes, 1..=1), Err(DecodeError::Malformed(_)));
        assert_matches!(decode::<String>(&bytes, 1..=1), Err(DecodeError::Malformed(_)));
    }

    proptest! {
        #[test]
        fn record_round_trips(
            number: u64,
            name: String,
            list: Vec<Option<u32>>,
            table: BTreeMap<u8, String>,
        ) {
            let value = Sample { number, name, list, table };
            prop_assert_eq!(decode(&encode(1, &value), 1..=1), Ok(value));
        }

        #[test]
        fn random_bytes_never_panic(bytes: Vec<u8>) {
            let _ = decode::<Sample>(&bytes, 0..=255);
        }
    }
}
