//! Parsing of values in files, environment variables and command line options.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use clusterkit::core::id::ClusterId;
use clusterkit_api::time::{format_duration, parse_duration};
use serde::{Deserialize, Deserializer};

/// A duration with its unit, as in `200ms`, `30s`, `5m` or `2h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Span(pub(crate) Duration);

impl FromStr for Span {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let span = parse_duration(text).map(Self);
        span.ok_or("a duration is a whole number and ms, s, m or h, as in 30s or 24h")
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_duration(self.0))
    }
}

/// A size above zero with its unit, as in `512KiB`, `64MiB` or `1GiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ByteSize(pub(crate) NonZeroU64);

impl ByteSize {
    /// Returns the size in bytes, or the largest possible `usize` if it is too large for one.
    pub(crate) fn in_memory(self) -> usize {
        usize::try_from(self.0.get()).unwrap_or(usize::MAX)
    }
}

impl FromStr for ByteSize {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let unit_bytes = match unit {
            "KiB" => 1 << 10,
            "MiB" => 1 << 20,
            "GiB" => 1 << 30,
            _ => 0,
        };
        let bytes = number.parse().ok().and_then(|number: u64| number.checked_mul(unit_bytes));
        let size = bytes.and_then(NonZeroU64::new).map(Self);
        size.ok_or("a size is a whole number above zero and KiB, MiB or GiB, as in 512KiB or 64MiB")
    }
}

/// The id of a cluster, 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Cluster(pub(crate) ClusterId);

impl FromStr for Cluster {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = text.parse().ok().filter(|_| is_id).map(Self);
        id.ok_or("a cluster id has 16 hexadecimal digits; clusterkit status shows the id")
    }
}

/// Lets configuration files have the same text as options.
macro_rules! deserialize_as_parsed {
    ($($value:ty),+) => {$(
        impl TryFrom<String> for $value {
            type Error = &'static str;

            fn try_from(text: String) -> Result<Self, &'static str> {
                text.parse()
            }
        }
    )+};
}
deserialize_as_parsed!(Span, ByteSize, Cluster);

/// Role of the node in the control plane. A learner receives the log, but never votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Voter,
    Learner,
}

/// Format of log lines: text, or one JSON object per line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Parses a boolean.
pub(super) fn switch(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err("use true or false"),
    }
}

/// One entry of metadata.
pub(crate) type MetadataEntry = (String, String);

/// Parses a metadata entry, `key=value`.
pub(crate) fn pair(text: &str) -> Result<MetadataEntry, &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("metadata must be key=value, as in rack=r12")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Deserializes metadata, which is a map in files.
pub(super) fn pairs_of_map<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<MetadataEntry>, D::Error> {
    null_as_empty(deserializer).map(|map: BTreeMap<_, _>| map.into_iter().collect())
}

/// Deserializes a list or a map. In YAML, a key whose items are all commented out has the value null.
pub(super) fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Returns the port of `host:port`, or of `:port` for all interfaces. Returns `None` if the port is missing or invalid,
/// or if an IPv6 address has no brackets.
pub(crate) fn port_of(addr: &str) -> Option<u16> {
    let (host, port) = addr.rsplit_once(':')?;
    let is_ambiguous = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    port.parse().ok().filter(|_| !is_ambiguous)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        let check = |text: &str, milliseconds: Option<u64>| {
            let parsed = text.parse::<Span>().ok().map(|Span(span)| span);
            assert_eq!(parsed, milliseconds.map(Duration::from_millis), "{text}");
        };
        check("200ms", Some(200));
        check("30s", Some(30_000));
        check("5m", Some(300_000));
        check("2h", Some(7_200_000));
        check("0s", Some(0));
        check("30", None);
        check("", None);
        check("s", None);
        check("-1s", None);
        check("1.5s", None);
        check("1 s", None);
        check("1d", None);
        check("99999999999999999999s", None);
        check("18446744073709551615s", None);
        check("18446744073709551615h", None);
    }

    #[test]
    fn durations_are_displayed_as_they_are_written() {
        for text in ["200ms", "30s", "1500ms", "0s"] {
            assert_eq!(text.parse::<Span>().expect("valid").to_string(), text);
        }
    }

    #[test]
    fn a_cluster_id_has_16_digits() {
        let check = |text: &str, id: Option<u64>| {
            assert_eq!(text.parse::<Cluster>().ok().map(|Cluster(id)| id), id.map(ClusterId), "{text}");
        };
        check("2d5dd10ae99a758b", Some(0x2d5d_d10a_e99a_758b));
        check("2d5dd10ae99a758", None);
        check("+d5dd10ae99a758b", None);
        check("clusterkit-clust", None);
    }

    #[test]
    fn sizes_need_a_unit_and_are_not_zero() {
        let check = |text: &str, bytes: Option<u64>| {
            assert_eq!(text.parse::<ByteSize>().ok().map(|ByteSize(size)| size.get()), bytes, "{text}");
        };
        check("512KiB", Some(512 << 10));
        check("64MiB", Some(64 << 20));
        check("1GiB", Some(1 << 30));
        check("0MiB", None);
        check("64", None);
        check("64MB", None);
        check("MiB", None);
        check("18446744073709551615KiB", None);
    }

    #[test]
    fn addresses_need_a_port() {
        let check = |text: &str, expect: Option<u16>| assert_eq!(port_of(text), expect, "{text}");
        check("10.0.0.1:7000", Some(7000));
        check(":8080", Some(8080));
        check("[::1]:8080", Some(8080));
        check("host.example:0", Some(0));
        check("10.0.0.1", None);
        check("10.0.0.1:", None);
        check("10.0.0.1:http", None);
        check("10.0.0.1:70000", None);
        check("::1:8080", None);
        check("", None);
    }

    #[test]
    fn metadata_entries_are_key_and_value() {
        assert_eq!(pair("rack=r12"), Ok(("rack".to_owned(), "r12".to_owned())));
        assert_eq!(pair("query=a=b"), Ok(("query".to_owned(), "a=b".to_owned())));
        assert_eq!(pair("empty="), Ok(("empty".to_owned(), String::new())));
        assert!(pair("rack").is_err() && pair("=r12").is_err());
    }
}
