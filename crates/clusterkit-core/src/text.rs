//! Parts of messages for people.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;

/// Formats a number with a noun whose plural ends in `s`, as in `1 node` and `3 nodes`.
#[must_use]
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}
