//! Parts of messages for people.

use alloc::format;
use alloc::string::{String, ToString};
use core::error::Error;
use core::fmt::{self, Display};

/// Formats a number with a noun whose plural ends in `s`, as in `1 node` and `3 nodes`.
#[must_use]
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Returns an error message up to its first semicolon: what failed, without what to do next. Use it in an error that
/// contains the message and has other advice.
#[must_use]
pub fn without_advice(message: &str) -> &str {
    message.split_once("; ").map_or(message, |(failure, _)| failure)
}

/// Hides the tokens and the private keys in PEM format in a text. Use it for errors and log lines that quote input, because
/// users pass secrets in place of ids and file names.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    const KEY_MARK: &str = "PRIVATE KEY-----";
    /// Length of the shortest token.
    const TOKEN_BYTES_MIN: usize = 46;
    let text = text.split_once(KEY_MARK).map_or(text.to_string(), |(before, key)| {
        let after = key.rsplit_once(KEY_MARK).map_or("", |(_, after)| after);
        format!("{before}[hidden private key]{after}")
    });
    let is_separator = |symbol: char| !symbol.is_ascii_alphanumeric() && !matches!(symbol, '_' | '-');
    let hide = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        // In a URL, a token can follow an escape such as `%20`.
        let word = if word.starts_with(|symbol: char| symbol.is_ascii_digit()) {
            word.get(2..).unwrap_or(word)
        } else {
            word
        };
        let has_prefix = ["ck_", "ckj_", "ckf_"].iter().any(|prefix| word.starts_with(prefix));
        let is_token = has_prefix && word.len() >= TOKEN_BYTES_MIN;
        if is_token { part.replacen(word, "[hidden token]", 1) } else { part.to_string() }
    };
    text.split_inclusive(is_separator).map(hide).collect()
}

/// Displays an error followed by all of its sources, in one line. `{:#}` labels each source, for errors that end with advice.
///
/// Use it in log lines too: the JSON format of `tracing-subscriber` leaves out the sources of a `&dyn Error`.
#[derive(Debug)]
pub struct ErrorChain<'a, E: ?Sized>(pub &'a E);

impl<E: Error + ?Sized> Display for ErrorChain<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let separator = if f.alternate() { "; cause: " } else { ": " };
        let mut causes = core::iter::successors(self.0.source(), |&cause| cause.source());
        causes.try_for_each(|cause| write!(f, "{separator}{cause}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_private_keys_are_hidden() {
        let random = "a-_9".repeat(11);
        let check = |text: &str, expect: &str| {
            assert_eq!(without_secrets(&text.replace('*', &random)), expect.replace('*', &random));
        };
        check("/v1/tokens/ck_*?join=ckj_*", "/v1/tokens/[hidden token]?join=[hidden token]");
        check("cannot read ckf_*: «ck_*»", "cannot read [hidden token]: «[hidden token]»");
        check("?a=Bearer%20ck_*&b=1", "?a=Bearer%20[hidden token]&b=1");
        check("stack_* or ck_short", "stack_* or ck_short");
        check(
            "read -----BEGIN EC PRIVATE KEY-----\n*\n-----END EC PRIVATE KEY-----: no file",
            "read -----BEGIN EC [hidden private key]: no file",
        );
        check("read -----BEGIN PRIVATE KEY-----\n*", "read -----BEGIN [hidden private key]");
    }
}
