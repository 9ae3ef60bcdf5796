//! The formats and requests of exports and imports: one JSON object per line.
//!
//! Each `path` is the route with its query, which includes the namespace.

pub mod graph;
pub mod kv;
pub mod queue;

use serde::{Deserialize, Serialize};

/// Maximum length of a line, in bytes: more than the largest key and value in base64.
pub const LINE_BYTES_MAX: u64 = 16 << 20;

/// A page of an export.
#[derive(Debug, Default)]
pub struct Page {
    /// The lines, each with its line break.
    pub lines: Vec<u8>,
    /// Number of lines.
    pub count: usize,
    /// The start of the next page; `None` after the last page.
    pub next_cursor: Option<String>,
}

impl Page {
    fn new(lines: impl IntoIterator<Item = impl Serialize>, next_cursor: Option<String>) -> Self {
        let mut page = Self { next_cursor, ..Self::default() };
        for line in lines {
            serde_json::to_writer(&mut page.lines, &line).expect("text and numbers make JSON");
            page.lines.push(b'\n');
            page.count += 1;
        }
        page
    }
}

/// A page of keys or jobs, as a node sends it.
#[derive(Debug, Deserialize)]
pub struct Listing<T> {
    items: Vec<T>,
    /// The start of the next page; `None` after the last page.
    pub next_cursor: Option<String>,
}

/// A line is not valid in an export.
#[derive(Debug, thiserror::Error)]
pub enum InvalidLine {
    /// A field has a value that a node would refuse.
    #[error("{0}")]
    Field(String),
    /// The line is not JSON of the expected form.
    #[error("{}", without_line(.0))]
    Json(#[from] serde_json::Error),
    /// The line is longer than [`LINE_BYTES_MAX`].
    #[error("the line is longer than {LINE_BYTES_MAX} bytes")]
    TooLong,
}

/// Formats a JSON error without its line number: only a single line was parsed, so the number would be wrong.
fn without_line(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((what, _)) => format!("{what} at column {}", error.column()),
        None => text,
    }
}
