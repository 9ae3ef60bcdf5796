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
