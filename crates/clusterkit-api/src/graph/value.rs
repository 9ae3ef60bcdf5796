//! Values of properties.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use ipld_core::cid::multibase::Base;
use ipld_core::ipld::Ipld;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::cid::Cid;
use super::limits::VALUE_DEPTH_MAX;

/// The properties of a node or an edge, by name.
pub type Properties = BTreeMap<String, PropertyValue>;

/// The value of a property: the IPLD data model (<https://ipld.io/docs/data-model/>) with integers of 64
/// bits.
///
/// In JSON, values are written as in DAG-JSON: bytes are `{"/": {"bytes": "AAE"}}`, in base 64 without
/// padding, and a CID is `{"/": "bafyr4i..."}`. Other formats contain the canonical DAG-CBOR encoding.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum PropertyValue {
    /// Null.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A finite floating-point number.
    Float(f64),
    /// Text.
    String(String),
    /// Bytes.
    Bytes(Bytes),
    /// The CID of a block.
    Link(Cid),
    /// A list of values.
    Array(Vec<PropertyValue>),
    /// Values by name.
    Map(BTreeMap<String, PropertyValue>),
}

impl PropertyValue {
    /// Returns true if the value can be stored: all numbers are finite, lists and maps aren't nested too
    /// deeply, and no map looks like bytes or a CID in JSON.
    pub fn is_valid(&self) -> bool {
        self.is_valid_within(VALUE_DEPTH_MAX)
    }

    fn is_valid_within(&self, depth: usize) -> bool {
        match self {
            Self::Float(number) => number.is_finite(),
            Self::Array(values) => depth > 0 && values.iter().all(|value| value.is_valid_within(depth - 1)),
            // In JSON, this would be read as bytes or a CID.
            Self::Map(values) if values.len() == 1 && values.contains_key(SLASH) => false,
            Self::Map(values) => depth > 0 && values.values().all(|value| value.is_valid_within(depth - 1)),
            _ => true,
        }
    }

    /// Compares two values of the same type. Integers and floating-point numbers are compared by value, text
    /// and bytes byte by byte. Returns `None` for different types, lists and maps.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Null, Self::Null) => Some(Ordering::Equal),
            (Self::Bool(one), Self::Bool(other)) => Some(one.cmp(other)),
            (Self::Int(one), Self::Int(other)) => Some(one.cmp(other)),
            (Self::Float(one), Self::Float(other)) => one.partial_cmp(other),
            (Self::Int(one), Self::Float(other)) => Some(compare(*one, *other)),
            (Self::Float(one), Self::Int(other)) => Some(compare(*other, *one).reverse()),
            (Self::String(one), Self::String(other)) => Some(one.cmp(other)),
            (Self::Bytes(one), Self::Bytes(other)) => Some(one.cmp(other)),
            (Self::Link(one), Self::Link(other)) => Some(one.cmp(other)),
            _ => None,
        }
    }

    /// Converts a floating-point number without a fraction to an integer, so that equal values have the same
    /// encoding.
    pub fn plain(self) -> Self {
        match self {
            Self::Float(number) if compare(number as i64, number).is_eq() => Self::Int(number as i64),
            Self::Array(values) => Self::Array(values.into_iter().map(Self::plain).collect()),
            Self::Map(values) => {
                Self::Map(values.into_iter().map(|(key, value)| (key, value.plain())).collect())
            }
            other => other,
        }
    }

    /// Returns true if both values are equal. Integers and floating-point numbers are compared by value.
    pub fn equals(&self, other: &Self) -> bool {
        let equal = |(one, other): (&Self, &Self)| one.equals(other);
        match (self, other) {
            (Self::Array(one), Self::Array(other)) => {
                one.len() == other.len() && one.iter().zip(other).all(equal)
            }
            (Self::Map(one), Self::Map(other)) => {
                one.keys().eq(other.keys()) && one.values().zip(other.values()).all(equal)
            }
            _ => self.compare(other).is_some_and(Ordering::is_eq),
        }
    }
}

/// Compares an integer with a finite number without loss of precision. Every `i64` is between -2^63 and 2^63.
fn compare(whole: i64, number: f64) -> Ordering {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if number >= LIMIT {
        return Ordering::Less;
    }
    if number < -LIMIT {
        return Ordering::Greater;
    }
    let floor = number.floor();
    let rest = if number > floor { Ordering::Less } else { Ordering::Equal };
    whole.cmp(&(floor as i64)).then(rest)
}

/// Serializes a value in the canonical form of blocks.
pub(super) struct Canonical<'a>(pub &'a PropertyValue);

impl Serialize for Canonical<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            PropertyValue::Null => serializer.serialize_none(),
            PropertyValue::Bool(value) => serializer.serialize_bool(*value),
            PropertyValue::Int(number) => serializer.serialize_i64(*number),
            PropertyValue::Float(number) => serializer.serialize_f64(*number),
            PropertyValue::String(text) => serializer.serialize_str(text),
            PropertyValue::Bytes(bytes) => serializer.serialize_bytes(bytes),
            PropertyValue::Link(cid) => cid.link().serialize(serializer),
            PropertyValue::Array(values) => serializer.collect_seq(values.iter().map(Canonical)),
            PropertyValue::Map(values) => canonical(values, serializer),
        }
    }
}

pub(super) fn canonical<S: Serializer>(values: &Properties, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(values.iter().map(|(name, value)| (name, Canonical(value))))
}

impl PropertyValue {
    /// Returns the canonical encoding, as in a block. It is empty if the value has a number that isn't finite.
    pub fn to_dag_cbor(&self) -> Vec<u8> {
        serde_ipld_dagcbor::to_vec(&Canonical(self)).unwrap_or_default()
    }

    /// Converts a value of IPLD. Returns `None` if it has an unsupported integer or link.
    pub fn of_ipld(value: Ipld) -> Option<Self> {
        Some(match value {
            Ipld::Null => Self::Null,
            Ipld::Bool(value) => Self::Bool(value),
            Ipld::Integer(number) => Self::Int(number.try_into().ok()?),
            Ipld::Float(number) => Self::Float(number),
            Ipld::String(text) => Self::String(text),
            Ipld::Bytes(bytes) => Self::Bytes(bytes.into()),
            Ipld::Link(link) => Self::Link(Cid::of_link(&link)?),
            Ipld::List(values) => {
                // A `Vec` would keep the larger allocation of `values`.
                let values: Box<[Self]> = values.into_iter().map(Self::of_ipld).collect::<Option<_>>()?;
                Self::Array(values.into())
            }
            Ipld::Map(values) => {
                let entries = values.into_iter().map(|(name, value)| Some((name, Self::of_ipld(value)?)));
                Self::Map(entries.collect::<Option<_>>()?)
            }
        })
    }
}

/// The only key of maps that stand for bytes or a CID in JSON.
const SLASH: &str = "/";
const BYTES: &str = "bytes";

impl Serialize for PropertyValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            let bytes = serde_ipld_dagcbor::to_vec(&Canonical(self)).map_err(serde::ser::Error::custom)?;
            return serializer.serialize_bytes(&bytes);
        }
        let special = |serializer: S, value: Self| serializer.collect_map([(SLASH, value)]);
        match self {
            Self::Bytes(bytes) => {
                let text = Self::String(Base::Base64.encode(bytes));
                special(serializer, Self::Map(BTreeMap::from([(BYTES.to_owned(), text)])))
            }
            Self::Link(cid) => special(serializer, Self::String(cid.to_string())),
            Self::Array(values) => serializer.collect_seq(values),
            Self::Map(values) => serializer.collect_map(values),
            _ => Canonical(self).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for PropertyValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return deserializer.deserialize_any(OfJson);
        }
        let value: Ipld =
            serde_ipld_dagcbor::from_slice(&Bytes::deserialize(deserializer)?).map_err(D::Error::custom)?;
        Self::of_ipld(value).ok_or_else(|| D::Error::custom("unsupported integer or link"))
    }
}

/// Reads JSON directly: `serde_json::Value` gives some keys a special meaning.
struct OfJson;

impl<'de> Visitor<'de> for OfJson {
    type Value = PropertyValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<PropertyValue, E> {
        Ok(PropertyValue::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<PropertyValue, E> {
        Ok(PropertyValue::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<PropertyValue, E> {
        Ok(PropertyValue::Int(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<PropertyValue, E> {
        number
            .try_into()
            .map(PropertyValue::Int)
            .map_err(|_| E::custom(format!("integer {number} is too large; use at most {}", i64::MAX)))
    }

    fn visit_f64<E>(self, number: f64) -> Result<PropertyValue, E> {
        Ok(PropertyValue::Float(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<PropertyValue, E> {
        Ok(PropertyValue::String(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<PropertyValue, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list)).map(PropertyValue::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<PropertyValue, A::Error> {
        let values = Properties::deserialize(MapAccessDeserializer::new(map))?;
        match values.get(SLASH) {
            Some(value) if values.len() == 1 => special(value).ok_or_else(|| {
                A::Error::custom("invalid value for the single key `/`; use a CID, or `bytes` in base64")
            }),
            _ => Ok(PropertyValue::Map(values)),
        }
    }
}

fn special(value: &PropertyValue) -> Option<PropertyValue> {
    match value {
        PropertyValue::String(cid) => cid.parse().ok().map(PropertyValue::Link),
        PropertyValue::Map(values) => match values.get(BYTES) {
            Some(PropertyValue::String(text)) if values.len() == 1 => {
                Base::Base64.decode(text).ok().map(|bytes| PropertyValue::Bytes(bytes.into()))
            }
            _ => None,
        },
        _ => None,
    }
}

macro_rules! from {
    ($($type:ty => $variant:ident),+) => {
        $(impl From<$type> for PropertyValue {
            fn from(value: $type) -> Self {
                Self::$variant(value)
            }
        })+
    };
}

from!(bool => Bool, i64 => Int, f64 => Float, String => String, Cid => Link);

impl From<&str> for PropertyValue {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn values_survive_json_and_the_log_encoding() {
        let cid = Cid::of(b"a");
        let check = |value: PropertyValue, json: &str| {
            assert_eq!(serde_json::to_string(&value).expect("JSON"), json);
            assert_eq!(serde_json::from_str::<PropertyValue>(json).expect("a value"), value);
            let bytes = crate::codec::write(&value, Vec::new());
            assert_eq!(crate::codec::read::<PropertyValue>(&bytes), Some(value));
        };
        check(PropertyValue::Null, "null");
        check(true.into(), "true");
        check(i64::MIN.into(), "-9223372036854775808");
        check(1.0.into(), "1.0");
        check(59.235331127844596.into(), "59.235331127844596");
        check("a".into(), "\"a\"");
        check(PropertyValue::Bytes(Bytes::from_static(&[0, 1])), r#"{"/":{"bytes":"AAE"}}"#);
        check(cid.into(), &format!(r#"{{"/":"{cid}"}}"#));
        check(PropertyValue::Array(vec![1.into(), PropertyValue::Null]), "[1,null]");
        check(PropertyValue::Map(BTreeMap::from([("a".to_owned(), 1.into())])), r#"{"a":1}"#);
        for json in ["9223372036854775808", r#"{"/":"x"}"#, r#"{"/":{"bytes":"!"}}"#, r#"{"/":1}"#] {
            assert!(serde_json::from_str::<PropertyValue>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn text_under_the_raw_value_key_of_serde_json_stays_text() {
        let key = "$serde_json::private::RawValue";
        let value: PropertyValue = serde_json::from_str(&format!(r#"{{"{key}":"[1]"}}"#)).expect("a value");
        assert_eq!(value, PropertyValue::Map(BTreeMap::from([(key.to_owned(), "[1]".into())])));
    }

    #[test]
    fn large_floats_are_counted_with_the_integers_that_they_equal() {
        assert_eq!(PropertyValue::Float(1e18).plain(), PropertyValue::Int(10_i64.pow(18)));
        assert_eq!(PropertyValue::Float(1e19).plain(), PropertyValue::Float(1e19));
    }

    #[test]
    fn numbers_are_compared_by_value_without_loss() {
        let check = |one: PropertyValue, other: PropertyValue, expect| {
            assert_eq!(one.compare(&other), expect, "{one:?} {other:?}");
            assert_eq!(other.compare(&one), expect.map(Ordering::reverse), "{other:?} {one:?}");
        };
        check(1.into(), 1.0.into(), Some(Ordering::Equal));
        check(1.into(), 1.5.into(), Some(Ordering::Less));
        check((-1).into(), (-1.5).into(), Some(Ordering::Greater));
        check(i64::MAX.into(), (i64::MAX as f64).into(), Some(Ordering::Less));
        check(((1 << 53) + 1).into(), ((1_i64 << 53) as f64).into(), Some(Ordering::Greater));
        check(i64::MIN.into(), f64::MIN.into(), Some(Ordering::Greater));
        check("1".into(), 1.into(), None);
        check(PropertyValue::Array(Vec::new()), PropertyValue::Array(Vec::new()), None);
    }

    #[test]
    fn numbers_in_lists_and_maps_are_compared_by_value() {
        let value = |json| serde_json::from_str::<PropertyValue>(json).expect("JSON");
        let one = value(r#"{"at": [1.0, 2.5]}"#);
        for (other, expect) in
            [(r#"{"at": [1, 2.5]}"#, true), (r#"{"at": [1]}"#, false), (r#"{"to": [1, 2.5]}"#, false)]
        {
            assert_eq!(one.equals(&value(other)), expect, "{other}");
            assert_eq!(one.clone().plain() == value(other).plain(), expect, "{other}");
        }
    }

    #[test]
    fn a_decoded_list_has_no_spare_capacity() {
        let list = PropertyValue::of_ipld(Ipld::List(vec![Ipld::Null]));
        assert_matches!(list, Some(PropertyValue::Array(values)) if values.capacity() == 1);
    }
}
