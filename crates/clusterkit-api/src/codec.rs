//! The encoding of values in logs, rows and messages: postcard, with durations in milliseconds and lists of bounded length.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error, SeqAccess, Visitor};
use serde::ser::Serialize;

/// Appends an encoded value to `into`.
///
/// # Panics
///
/// If the value has a sequence or a map of unknown length. No type of this crate has one.
#[must_use]
pub fn write<T: Serialize>(value: &T, into: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, into).expect("every value here knows its lengths")
}

/// Decodes a value; `None` if the bytes are malformed or continue after the value.
#[must_use]
pub fn read<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes_exact(bytes).ok()
}

/// Encodes a duration as whole milliseconds, rounded up so that nothing expires early.
pub mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    /// Returns the milliseconds of a duration.
    #[must_use]
    pub fn of(duration: Duration) -> u64 {
        u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
    }

    /// Writes a duration as a number of milliseconds.
    ///
    /// # Errors
    ///
    /// Returns the error of the serializer.
    pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(of(*duration))
    }

    /// Reads a duration from a number of milliseconds.
    ///
    /// # Errors
    ///
    /// Returns the error of the deserializer.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

/// Reads a list of at most `MAX` elements: in memory they may be many times larger than encoded.
///
/// # Errors
///
/// Fails if there are more elements, or if the deserializer fails.
pub fn bounded<'de, const MAX: usize, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    deserializer.deserialize_seq(Bounded::<T, MAX>(PhantomData))
}

struct Bounded<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Bounded<T, MAX> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX} elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let elements = std::iter::from_fn(|| list.next_element::<T>().transpose()).take(MAX + 1);
        let elements: Vec<T> = elements.collect::<Result<_, _>>()?;
        if elements.len() <= MAX { Ok(elements) } else { Err(A::Error::custom("too many elements")) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::millis;

    #[test]
    fn nothing_expires_early() {
        let check = |duration, expect| assert_eq!(millis::of(duration), expect);
        check(Duration::ZERO, 0);
        check(Duration::from_nanos(1), 1);
        check(Duration::from_millis(7), 7);
        check(Duration::from_micros(7_001), 8);
        check(Duration::MAX, u64::MAX);
    }
}
