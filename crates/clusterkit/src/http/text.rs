//! Formats times, decodes hexadecimal digits, and finds misspelled names.

use clusterkit_api::time;
use clusterkit_core::replica::LogTime;
use strsim::osa_distance;

use crate::net::WallTime;

/// Formats a time as RFC 3339 in UTC with milliseconds, for example `2026-01-31T12:00:00.250Z`.
pub(super) fn rfc3339(at: WallTime) -> String {
    time::rfc3339(LogTime(at.0))
}

/// Decodes hexadecimal digits of either case; `None` unless there are two for each byte.
pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    text.as_bytes()
        .chunks(2)
        .map(|pair| match pair {
            [high, low] => u8::try_from(digit(high)? * 16 + digit(low)?).ok(),
            _ => None,
        })
        .collect()
}

/// Returns the entry of `known` that `name` is probably a misspelling of.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    /// Longer names are not compared, because a comparison takes quadratic time.
    const NAME_BYTES_MAX: usize = 128;
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let bare = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let name = bare(name);
    let ranked = known.into_iter().map(|candidate| (osa_distance(&name, &bare(candidate)), candidate));
    let (distance, candidate) = ranked.min()?;
    (distance <= (name.len() / 3).max(1)).then_some(candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_finds_misspelled_names_and_ignores_distant_ones() {
        let known = ["node_id", "addr", "raft_addr"];
        let check = |name: &str, expect: Option<&str>| assert_eq!(nearest(name, known), expect, "{name}");
        check("nodeId", Some("node_id"));
        check("node-id", Some("node_id"));
        check("nod_id", Some("node_id"));
        check("raft_adr", Some("raft_addr"));
        check("addr", Some("addr"));
        check("adrd", Some("addr"));
        check("colour", None);
        check("", None);
        let long = "a".repeat(129);
        assert_eq!(nearest(&long, [&*long]), None, "long names take too long to compare");
    }
}
