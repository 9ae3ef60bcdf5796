//! Shared code of the exports and imports of all services: one JSON object per line.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

use clusterkit_api::text::counted;
use clusterkit_bulk::transfer::{InvalidLine, LINE_BYTES_MAX, Page};
use serde_json::json;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::signal::ctrl_c;

use super::print;
use crate::cli::Output;
use crate::failure::{EXIT_INTERRUPTED, Failure, Result};
use crate::terminal::{StderrProgress, note};

/// Size of the lines at which a batch of an import is full, in bytes. The last line may exceed it.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// How far the end of a line that is too long is searched, in bytes.
const SKIPPED_BYTES_MAX: u64 = 1 << 30;
/// Size of the buffer for input, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// Runs `work` until it has ended or Ctrl-C is pressed. A second Ctrl-C ends the process at once: the first one has no
/// effect while the output blocks, because nobody reads the pipe.
pub(super) async fn unless_ctrl_c<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let second = tokio::spawn(async {
        // Without a signal handler, the first Ctrl-C ends the process.
        drop((ctrl_c().await, ctrl_c().await));
        std::process::exit(EXIT_INTERRUPTED.into());
    });
    let outcome = tokio::select! {
        outcome = work => outcome,
        _ = ctrl_c() => Err(Failure::Interrupted),
    };
    second.abort();
    outcome
}

/// Writes lines of an export to standard output. A closed pipe is a failure, because the export is incomplete.
pub(super) fn write_export(lines: &[u8]) -> Result {
    let mut out = io::stdout().lock();
    out.write_all(lines).and_then(|()| out.flush()).map_err(|error| Failure::OutputLost("export", error))
}

/// Writes all pages of `listings` to standard output, and shows the number of lines on standard error. `noun` describes
/// a line, as in `job`. `request` returns the page of a listing at a cursor, or its first page.
pub(super) async fn export_lines<L>(
    noun: &str,
    listings: &[L],
    mut request: impl AsyncFnMut(&L, Option<&str>) -> Result<Page>,
) -> Result {
    let (mut meter, mut count) = (StderrProgress::default(), 0);
    let total = |count: usize| format!("{} exported", counted(count, noun));
    for listing in listings {
        let mut cursor = None::<String>;
        loop {
            let page = request(listing, cursor.as_deref()).await?;
            write_export(&page.lines)?;
            count += page.count;
            meter.show(&total(count));
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }
    }
    drop(meter);
    note(&total(count));
    Ok(())
}

/// Parses and checks a line of an import.
type Parse<T> = fn(&[u8]) -> Result<T, InvalidLine>;

/// Reads the lines of an import.
pub(super) struct LineReader {
    input: Box<dyn AsyncBufRead + Send + Unpin>,
    /// Describes a line for error messages, as in `a job from an export`.
    what: &'static str,
    /// Number of the last line that was read.
    pub(super) line: u64,
    /// Offset behind that line.
    pub(super) offset: u64,
    /// An error after the lines that were read. It is returned once these lines are imported.
    failure: Option<Failure>,
}

impl LineReader {
    /// Opens `file`, or standard input if it is `-`. Also returns its size in bytes, if it is a regular file.
    pub(super) async fn open(file: &Path, what: &'static str) -> Result<(Self, Option<u64>)> {
        let wrong = Failure::file("read", file);
        let opened = if file == Path::new("-") {
            io::stdin().as_fd().try_clone_to_owned().map(|input| File::from_std(input.into()))
        } else {
            File::open(file).await
        };
        let opened = opened.map_err(wrong)?;
        let about = opened.metadata().await.map_err(wrong)?;
        let input = BufReader::with_capacity(BUFFER_BYTES, opened);
        Ok((Self::new(input, what), about.is_file().then_some(about.len())))
    }

    pub(super) fn new(input: impl AsyncBufRead + Send + Unpin + 'static, what: &'static str) -> Self {
        Self { input: Box::new(input), what, line: 0, offset: 0, failure: None }
    }

    /// Skips the part that an earlier run has imported. Reads that part, since a pipe cannot seek, and since
    /// error messages need the line numbers.
    pub(super) async fn skip(&mut self, offset: u64) -> Result {
        let mut is_at_line = true;
        while self.offset < offset {
            let read = self.input.fill_buf().await.map_err(unreadable)?;
            let left = usize::try_from(offset - self.offset).unwrap_or(usize::MAX);
            let read = &read[..read.len().min(left)];
            let Some(last) = read.last() else { return Err(Failure::ImportOffset { offset }) };
            is_at_line = *last == b'\n';
            self.line += read.iter().filter(|byte| **byte == b'\n').count() as u64;
            let count = read.len();
            self.input.consume(count);
            self.offset += count as u64;
        }
        // The last line needs no line break.
        let is_valid = is_at_line || self.input.fill_buf().await.map_err(unreadable)?.is_empty();
        if is_valid { Ok(()) } else { Err(Failure::ImportOffset { offset }) }
    }

    /// Returns the next lines, at most `lines_max`. They are empty at the end of the input. A batch ends before a line
    /// that is invalid or cannot be read. The next call returns the error of that line.
    pub(super) async fn batch<T>(&mut self, lines_max: usize, parse: Parse<T>) -> Result<Vec<T>> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let (mut lines, mut bytes) = (Vec::new(), 0);
        let reading = async {
            while lines.len() < lines_max && (lines.is_empty() || bytes < BATCH_BYTES_MAX) {
                let (text, length) = self.read_line().await.map_err(unreadable)?;
                if length == 0 {
                    break;
                }
                let (line, behind) = (self.line + 1, self.offset + length);
                let invalid = |source| Failure::ImportLine { line, behind, what: self.what, source };
                if length > LINE_BYTES_MAX {
                    return Err(invalid(InvalidLine::TooLong));
                }
                if !text.trim_ascii().is_empty() {
                    lines.push(parse(&text).map_err(invalid)?);
                }
                (self.line, self.offset) = (line, behind);
                bytes += text.len();
            }
            Ok(())
        };
        self.failure = reading.await.err();
        self.failure.take_if(|_| lines.is_empty()).map_or(Ok(lines), Err)
    }

    /// Returns the next line and its length in bytes. Keeps only the end of a line that is too long.
    async fn read_line(&mut self) -> io::Result<(Vec<u8>, u64)> {
        let (mut text, mut length) = (Vec::new(), 0);
        while length < SKIPPED_BYTES_MAX {
            text.clear();
            let read = (&mut self.input).take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut text).await? as u64;
            length += read;
            if read <= LINE_BYTES_MAX || text.ends_with(b"\n") {
                return Ok((text, length));
            }
        }
        Err(io::Error::other(format!("line {} doesn't end; write one JSON object per line", self.line + 1)))
    }
}

fn unreadable(source: io::Error) -> Failure {
    Failure::File { verb: "read", file: "the input".into(), source }
}

/// Imports all lines, and prints their number. `send` sends at most `lines_max` lines, and returns for each stored line whether it is new. `already`
/// describes the others, as in `already existed`.
pub(super) async fn import_lines<T>(
    mut input: LineReader,
    lines_max: usize,
    parse: Parse<T>,
    mut send: impl AsyncFnMut(Vec<T>) -> Result<Vec<bool>>,
    noun: &str,
    already: &str,
    output: Output,
) -> Result {
    let (mut meter, mut imported, mut known) = (StderrProgress::default(), 0, 0);
    loop {
        let lines = input.batch(lines_max, parse).await?;
        if lines.is_empty() {
            break;
        }
        let stored = send(lines).await?;
        let new = stored.iter().filter(|is_new| **is_new).count();
        (imported, known) = (imported + new, known + stored.len() - new);
        meter.show(&format!("{} imported", counted(imported, noun)));
    }
    drop(meter);
    print(output, &json!({ "imported": imported, "known": known }), |_| {
        let imported = format!("{} imported", counted(imported, noun));
        if known > 0 { format!("{imported}, {known} {already}") } else { imported }
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Cursor;

    use serde_json::Value;

    use super::*;

    fn reader(text: &str) -> LineReader {
        LineReader::new(Cursor::new(text.to_owned()), "a line")
    }

    async fn batch(input: &mut LineReader, lines_max: usize) -> Result<Vec<Value>> {
        input.batch(lines_max, |text| Ok(serde_json::from_slice(text)?)).await
    }

    #[tokio::test]
    async fn batches_are_bounded_by_lines_and_by_bytes() {
        let mut input = reader("1\n2\n3\n");
        assert_eq!(batch(&mut input, 2).await.expect("two lines").len(), 2);
        assert_eq!(batch(&mut input, 2).await.expect("a line").len(), 1);
        assert!(batch(&mut input, 2).await.expect("the end").is_empty());
        let long = format!("\"{}\"\n", "a".repeat(BATCH_BYTES_MAX));
        assert_eq!(batch(&mut reader(&long.repeat(2)), 9).await.expect("a line").len(), 1);
    }

    #[tokio::test]
    async fn many_blank_lines_are_not_taken_for_the_end() {
        let mut input = reader(&(" ".repeat(BATCH_BYTES_MAX) + "\n1\n"));
        assert_eq!(batch(&mut input, 9).await.expect("a line").len(), 1);
    }

    #[tokio::test]
    async fn lines_before_an_invalid_line_are_imported() {
        let mut input = reader("1\n\n2\nno line\n3\n");
        assert_eq!(batch(&mut input, 9).await.expect("the lines before it").len(), 2);
        assert_eq!(input.offset, 5);
        let failure = batch(&mut input, 9).await.expect_err("the error is returned by the next call");
        assert_matches!(failure, Failure::ImportLine { line: 4, behind: 13, .. }, "{failure}");
    }

    #[tokio::test]
    async fn a_line_that_is_too_long_can_be_skipped() {
        // The start of the second long line is valid JSON.
        for filler in ["a", " "] {
            let text = format!("1{}2\n3\n", filler.repeat(2 * LINE_BYTES_MAX as usize));
            let failure = batch(&mut reader(&text), 9).await.expect_err("the line is too long");
            let Failure::ImportLine { line: 1, behind, .. } = failure else { panic!("{failure}") };
            assert_eq!(&text[behind as usize..][..2], "3\n");
        }
    }

    #[tokio::test]
    async fn a_last_line_without_a_line_break_can_be_skipped() {
        reader("1\nno line").skip(9).await.expect("the end of the input");
    }

    #[tokio::test]
    async fn an_import_continues_only_at_the_start_of_a_line() {
        let text = "11\r\n\n22\nno line\n";
        for offset in [4, 5] {
            let mut input = reader(text);
            input.skip(offset).await.expect("the end of a line");
            assert_eq!(batch(&mut input, 9).await.expect("a line").len(), 1);
            let failure = batch(&mut input, 9).await.expect_err("there is a wrong line").to_string();
            assert!(failure.starts_with("line 4 is not a line: "), "{failure}");
        }
        for offset in [1, 3, text.len() as u64 + 1] {
            assert_matches!(reader(text).skip(offset).await, Err(Failure::ImportOffset { .. }), "{offset}");
        }
        let mut input = reader(text);
        input.skip(text.len() as u64).await.expect("the end");
        assert!(batch(&mut input, 9).await.expect("nothing is left").is_empty());
    }
}
