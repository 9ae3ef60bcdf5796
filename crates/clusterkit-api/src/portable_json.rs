//! Checks that common parsers can read a JSON text (RFC 7493). The syntax of JSON allows more: any depth, halves of
//! surrogate pairs, and numbers of any size. One such payload would make a whole response unreadable.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::queue::limits::PAYLOAD_DEPTH_MAX;

/// Returns why a JSON text is not portable.
pub(crate) fn check(json: &str) -> serde_json::Result<()> {
    DepthLimit(PAYLOAD_DEPTH_MAX).deserialize(&mut serde_json::Deserializer::from_str(json))
}

/// Reads and drops a value with at most this many levels of arrays and objects. `serde_json` checks the strings and
/// numbers, which it wouldn't do for `IgnoredAny`.
#[derive(Clone, Copy)]
struct DepthLimit(usize);

impl DepthLimit {
    fn inner<E: Error>(self) -> Result<Self, E> {
        self.0.checked_sub(1).map(Self).ok_or_else(|| {
            E::custom(format_args!("more than {PAYLOAD_DEPTH_MAX} levels of arrays and objects"))
        })
    }
}

impl<'de> DeserializeSeed<'de> for DepthLimit {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for DepthLimit {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let inner = self.inner()?;
        while items.next_element_seed(inner)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let inner = self.inner()?;
        while entries.next_entry_seed(inner, inner)?.is_some() {}
        Ok(())
    }
}
