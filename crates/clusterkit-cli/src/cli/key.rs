//! Keys as text: parsing of arguments, and display.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt;

use clap::builder::{OsStringValueParser, TypedValueParser, ValueParser, ValueParserFactory};
use clusterkit_api::kv::limits::KEY_BYTES_MAX;

use clusterkit_api::text::{from_base64, to_base64};

/// Prefix of a key that is written in base64.
const BASE64: &str = "base64:";

/// A key, or a prefix of keys.
///
/// Users type a key as text, or as `base64:` and its bytes in base64. A key is displayed as text if a
/// terminal can print every character of the text, and in base64 otherwise. So a displayed key can always be
/// used as an argument again, and is the same key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyText(Vec<u8>);

impl KeyText {
    pub(crate) fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Parses a prefix. An empty prefix is valid.
    pub(super) fn prefix() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().try_map(read)
    }

    /// Parses a prefix of at least one byte, for commands that must not affect all keys by mistake.
    pub(super) fn prefix_of_some() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().try_map(|typed| match read(typed) {
            Ok(Self(bytes)) if bytes.is_empty() => Err(InvalidKey::EveryKey),
            read => read,
        })
    }
}

/// Parses a key, which has at least one byte.
impl ValueParserFactory for KeyText {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        ValueParser::new(OsStringValueParser::new().try_map(|typed| match read(typed) {
            Ok(Self(bytes)) if bytes.is_empty() => Err(InvalidKey::Empty),
            read => read,
        }))
    }
}

fn read(typed: OsString) -> Result<KeyText, InvalidKey> {
    let typed = typed.into_vec();
    let bytes = match typed.strip_prefix(BASE64.as_bytes()) {
        Some(digits) => {
            let digits = std::str::from_utf8(digits).map_err(|_| InvalidKey::Base64)?;
            from_base64(digits).ok_or(InvalidKey::Base64)?.into()
        }
        None => typed,
    };
    if bytes.len() > KEY_BYTES_MAX { Err(InvalidKey::TooLong(bytes.len())) } else { Ok(KeyText(bytes)) }
}

impl fmt::Display for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if is_visible(text) && text.trim() == text && !text.starts_with(BASE64) => {
                f.write_str(text)
            }
            _ => write!(f, "{BASE64}{}", to_base64(&self.0)),
        }
    }
}

/// Returns whether `text` has only printable characters, so that a terminal shows it unchanged.
pub(crate) fn is_visible(text: &str) -> bool {
    // `escape_debug` also escapes these three characters, but they are printable.
    text.split(['\\', '\'', '"']).all(|part| part.escape_debug().eq(part.chars()))
}

/// An argument is not a valid key. No request was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidKey {
    #[error("invalid base64 after base64:; write a key as in base64:/wA=")]
    Base64,
    #[error("the key is empty; use at least one byte")]
    Empty,
    #[error("the prefix is empty; give one, or use --all to delete all keys")]
    EveryKey,
    #[error("the key has too many bytes ({0}, limit {KEY_BYTES_MAX}); use a shorter key")]
    TooLong(usize),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_displayed_key_can_be_parsed_again() {
        let check = |bytes: &[u8], expect: &str| {
            let shown = KeyText::new(bytes).to_string();
            assert_eq!(shown, expect);
            assert_eq!(read(shown.into()), Ok(KeyText::new(bytes)));
        };
        check(b"user:1", "user:1");
        check("\u{e4}\u{1f600} 'x' \"y\" \\z".as_bytes(), "\u{e4}\u{1f600} 'x' \"y\" \\z");
        check(b"", "");
        check(b"\xff\0", "base64:/wA=");
        check(b"\x1b[31mred", "base64:G1szMW1yZWQ=");
        check("a\u{9b}31m".as_bytes(), "base64:YcKbMzFt");
        check("a\u{202e}b".as_bytes(), "base64:YeKArmI=");
        check(b"a ", "base64:YSA=");
        check(b"base64:/wA=", "base64:YmFzZTY0Oi93QT0=");
    }

    #[test]
    fn invalid_keys_are_refused() {
        assert_eq!(read("base64:?".into()), Err(InvalidKey::Base64));
        assert_eq!(read("a".repeat(KEY_BYTES_MAX + 1).into()), Err(InvalidKey::TooLong(KEY_BYTES_MAX + 1)));
        assert_eq!(
            read(OsString::from_vec(vec![0xff])),
            Ok(KeyText::new([0xff])),
            "a shell can write any bytes"
        );
    }
}
