//! Text: counts, base64 (RFC 4648), percent-encoding (RFC 3986) and JSON fields that hold either text or bytes.

use std::fmt::{Display, Write as _};

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
pub use clusterkit_core::text::counted;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::value::RawValue;

use crate::portable_json;

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const PADDED: GeneralPurpose = GeneralPurpose::new(&STANDARD, LENIENT);
const FOR_URLS: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, LENIENT.with_encode_padding(false));
/// Every byte that may have a meaning in a path or a query. A dot is escaped, too: a key `..` is no step in a path.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~');

/// Encodes bytes in base64 with padding.
#[must_use]
pub fn to_base64(bytes: &[u8]) -> String {
    PADDED.encode(bytes)
}

/// Encodes bytes in the base64 alphabet for URLs, without padding.
#[must_use]
pub fn to_base64_url(bytes: &[u8]) -> String {
    FOR_URLS.encode(bytes)
}

/// Decodes base64 of either alphabet, with or without padding; `None` if the text is not base64.
#[must_use]
pub fn from_base64(text: &str) -> Option<Bytes> {
    // A search for one character uses memchr; a search for a set looks at each character.
    let engine = if text.contains('-') || text.contains('_') { FOR_URLS } else { PADDED };
    engine.decode(text).ok().map(Bytes::from)
}

/// Encodes bytes as lowercase hexadecimal digits.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Escapes bytes for a path segment or a query parameter.
#[must_use]
pub fn escaped(bytes: impl AsRef<[u8]>) -> String {
    percent_encode(bytes.as_ref(), RESERVED).to_string()
}

/// Returns the path of a key below `/v1/kv/`.
///
/// The first byte is always escaped. Fixed routes such as `/v1/kv/batch` begin with a plain letter, so no key is taken for a
/// route, whatever routes a later version has.
#[must_use]
pub fn key_path(key: &[u8]) -> String {
    let first = key.first().map_or_default(|first| format!("%{first:02X}"));
    format!("/v1/kv/{first}{}", escaped(key.get(1..).unwrap_or_default()))
}

/// Decodes the escapes of a path segment or a query parameter; `None` if a `%` isn't followed by two hexadecimal digits.
#[must_use]
pub fn unescaped(text: &str) -> Option<Bytes> {
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|pair| pair.iter().all(u8::is_ascii_hexdigit));
    let is_valid = text.split('%').skip(1).all(is_escape);
    is_valid.then(|| Bytes::from(percent_decode_str(text).collect::<Vec<_>>()))
}

/// The query of a URL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Query(String);

impl Query {
    /// Creates a query without parameters.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a parameter. Its value can have any bytes.
    pub fn bytes(mut self, name: &str, value: &[u8]) -> Self {
        let separator = if self.0.is_empty() { "" } else { "&" };
        write!(self.0, "{separator}{name}={}", escaped(value)).expect("writing to a string succeeds");
        self
    }

    /// Adds a parameter.
    pub fn set(self, name: &str, value: impl Display) -> Self {
        self.bytes(name, value.to_string().as_bytes())
    }

    /// Adds a parameter if there is a value.
    pub fn option(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.set(name, value),
            None => self,
        }
    }

    /// Adds a parameter with the value `true`, if `value` is true.
    pub fn flag(self, name: &str, value: bool) -> Self {
        self.option(name, value.then_some(true))
    }

    /// Returns `path`, which may have a query already, with this query.
    #[must_use]
    pub fn after(&self, path: &str) -> String {
        match self.0.as_str() {
            "" => path.to_owned(),
            query if path.contains('?') => format!("{path}&{query}"),
            query => format!("{path}?{query}"),
        }
    }
}

/// Converts bytes to a pair of JSON fields: text if the bytes are UTF-8, and otherwise base64.
#[must_use]
pub fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(to_base64(bytes))),
    }
}

/// Reads bytes from a pair of JSON fields: text or base64.
///
/// # Errors
///
/// If both fields are set, or the second one is not base64.
pub fn bytes_of(
    name: &str,
    text: Option<String>,
    encoded: Option<&str>,
) -> Result<Option<Bytes>, InvalidBytes> {
    match (text, encoded) {
        (Some(_), Some(_)) => Err(InvalidBytes::Both(name.to_owned())),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(encoded)) => {
            from_base64(encoded).map(Some).ok_or_else(|| InvalidBytes::NotBase64(name.to_owned()))
        }
        (None, None) => Ok(None),
    }
}

/// Returns bytes as JSON if they are JSON that common parsers can read, and else in base64: the two fields of a payload.
#[must_use]
pub fn json_or_base64(bytes: &[u8]) -> (Option<Box<RawValue>>, Option<String>) {
    let text = std::str::from_utf8(bytes).ok().filter(|text| portable_json::check(text).is_ok());
    match text.and_then(|text| RawValue::from_string(text.to_owned()).ok()) {
        // Parsing drops white space around the value.
        Some(json) if json.get().len() == bytes.len() => (Some(json), None),
        _ => (None, Some(to_base64(bytes))),
    }
}

/// Reads a payload from its two fields. If both are missing, the payload is `null`, because serde can't tell a missing
/// field from `null`.
///
/// # Errors
///
/// If both fields are set, common parsers can't read the first one, or the second one is not base64.
pub fn payload_of(json: Option<Box<RawValue>>, encoded: Option<&str>) -> Result<Bytes, InvalidBytes> {
    if let Some(Err(error)) = json.as_deref().map(RawValue::get).map(portable_json::check) {
        return Err(InvalidBytes::NotPortable(error.to_string()));
    }
    let json = json.map(|json| Box::<str>::from(json).into_string());
    Ok(bytes_of("payload", json, encoded)?.unwrap_or(Bytes::from_static(b"null")))
}

/// Bytes in JSON are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBytes {
    /// Both fields are set. Has the name of the field for text.
    #[error("both `{0}` and `{0}_base64` are set; omit one")]
    Both(String),
    /// The field for base64 has invalid base64. Has the name of the field for text.
    #[error("`{0}_base64` is not base64; encode the bytes as in /wA=")]
    NotBase64(String),
    /// A JSON payload is nested too deeply, or has half a surrogate pair or a number out of range. Has the reason.
    #[error("workers could not parse `payload` ({0}); correct it, or send it as `payload_base64`")]
    NotPortable(String),
}

/// Returns true if a name has 1 to `bytes_max` bytes: ASCII letters, digits and `others`.
#[must_use]
pub fn is_name(name: &str, bytes_max: usize, others: &[u8]) -> bool {
    (1..=bytes_max).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}

/// Implements the shared traits of names and ids: text that `new` checks.
macro_rules! checked_text {
    ($name:ident, $error:ident) => {
        impl $name {
            /// Returns the text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl std::str::FromStr for $name {
            type Err = $error;

            fn from_str(text: &str) -> Result<Self, $error> {
                Self::new(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = $error;

            fn try_from(text: String) -> Result<Self, $error> {
                Self::new(text)
            }
        }
    };
}

pub(crate) use checked_text;

/// Removes the middle of an error message of more than 1 KiB. A message that quotes a request could be larger than the request.
/// A gRPC status takes up to six times the size of its message, and many clients refuse more than 8 KiB.
#[must_use]
pub fn shortened(message: String) -> String {
    const PART_BYTES_MAX: usize = 512;
    if message.len() <= 2 * PART_BYTES_MAX {
        return message;
    }
    let start = &message[..message.floor_char_boundary(PART_BYTES_MAX)];
    format!("{start}...{}", &message[message.ceil_char_boundary(message.len() - PART_BYTES_MAX)..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_read_in_both_alphabets_with_and_without_padding() {
        let check = |bytes: &[u8], text: &str| {
            assert_eq!(to_base64(bytes), text);
            assert_eq!(from_base64(text).as_deref(), Some(bytes), "{text}");
            assert_eq!(from_base64(&to_base64_url(bytes)).as_deref(), Some(bytes), "{text}");
        };
        check(b"", "");
        check(b"f", "Zg==");
        check(b"fo", "Zm8=");
        check(b"foobar", "Zm9vYmFy");
        check(&[0xfb, 0xff, 0xfe], "+//+");
        assert_eq!(to_base64_url(&[0xfb, 0xff, 0xfe, 0]), "-__-AA");
        for text in ["Z", "Zg=a", "Z!==", "Zg===", "Z\u{e4}"] {
            assert_eq!(from_base64(text), None, "{text}");
        }
    }

    #[test]
    fn keys_with_any_bytes_have_a_path_that_is_no_route() {
        let check = |key: &[u8], expect: &str| assert_eq!(key_path(key), format!("/v1/kv/{expect}"));
        check(b"user-1_~", "%75ser-1_~");
        check(b"batch", "%62atch");
        check(b"..", "%2E%2E");
        check(b"\xff/ ", "%FF%2F%20");
    }

    #[test]
    fn escapes_are_decoded_to_bytes() {
        let check =
            |text: &str, expect: Option<&[u8]>| assert_eq!(unescaped(text).as_deref(), expect, "{text}");
        check("a%2Fb%00%ff", Some(b"a/b\0\xff"));
        check("a+b", Some(b"a+b"));
        check("a%2", None);
        check("%zz", None);
    }

    #[test]
    fn queries_have_only_the_parameters_that_are_set() {
        let query = Query::new().option("ns", None::<&str>).bytes("key", b"a\xff").flag("all", false);
        assert_eq!(query.after("/p"), "/p?key=a%FF");
        assert_eq!(query.set("by", -3).after("/p?a=b"), "/p?a=b&key=a%FF&by=-3");
        assert_eq!(Query::new().after("/p"), "/p");
    }

    #[test]
    fn json_holds_bytes_in_one_of_two_fields() {
        assert_eq!(bytes_of("key", Some("a".to_owned()), None), Ok(Some("a".into())));
        assert_eq!(bytes_of("key", None, Some("/w==")), Ok(Some(Bytes::from_static(&[0xff]))));
        assert_eq!(bytes_of("key", None, None), Ok(None));
        let both = bytes_of("key", Some(String::new()), Some("")).expect_err("refused");
        assert_eq!(both.to_string(), "both `key` and `key_base64` are set; omit one");
        assert!(bytes_of("key", None, Some("?")).is_err());
    }

    #[test]
    fn payloads_keep_their_bytes() {
        let check = |payload: &[u8], json: Option<&str>| {
            let (found, encoded) = json_or_base64(payload);
            assert_eq!(found.as_deref().map(RawValue::get), json);
            assert_eq!(encoded.is_some(), json.is_none());
            assert_eq!(payload_of(found, encoded.as_deref()).expect("valid"), payload);
        };
        check(br#"{"n": 12345678901234567890, "a":1}"#, Some(r#"{"n": 12345678901234567890, "a":1}"#));
        check(b"null", Some("null"));
        check(b" 1", None);
        check(b"hello", None);
        check(b"", None);
        check(b"\xff", None);
        assert_eq!(payload_of(None, None).expect("valid"), "null");
        assert!(payload_of(None, Some("?")).is_err());
    }

    #[test]
    fn json_that_parsers_reject_is_refused_as_json_and_returned_as_base64() {
        let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let check = |json: &str, is_portable: bool| {
            let raw = RawValue::from_string(json.to_owned()).expect("valid syntax");
            assert_eq!(payload_of(Some(raw), None).is_ok(), is_portable, "{json:.80}");
            assert_eq!(json_or_base64(json.as_bytes()).0.is_some(), is_portable, "{json:.80}");
        };
        check(&nested(64), true);
        check(&nested(65), false);
        check(&format!(r#"{{"a":{}}}"#, nested(64)), false);
        check(&nested(100_000), false);
        check(r#"{"a":["\ud83d\ude00",true,null,-1,1.5]}"#, true);
        check(r#""\ud83d""#, false);
        check(r#"{"\ude00":1}"#, false);
        check("1e999", false);
    }
}
