//! Sets up the log of a node. It goes to standard output, so that standard error has only the line with the
//! error that ended the process.
//!
//! A separate thread writes the log, so logging never waits for the reader. If the reader is too slow, lines are dropped and
//! counted. Call [`flush`] before the process ends.

mod queue;

use std::io::{self, Write};
use std::sync::LazyLock;
use std::time::Duration;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{fmt, registry};

use self::queue::LogQueue;

/// Maximum time that [`flush`] waits for the reader of the log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two attempts to write to a non-blocking output that is full.
const WRITE_RETRY_PAUSE: Duration = Duration::from_millis(5);

static QUEUE: LazyLock<LogQueue> = LazyLock::new(LogQueue::default);

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    /// Text for people.
    Text {
        /// True to use ANSI colours.
        has_colours: bool,
    },
    /// One JSON object per line.
    Json,
}

/// Selects the lines of the log.
#[derive(Debug)]
pub struct Filter(Targets);

impl Filter {
    /// Parses a list of levels and of `module=level`, separated by commas.
    pub fn parse(level: &str) -> Result<Self, InvalidLevel> {
        let directives: Option<Vec<String>> = level.split(',').map(str::trim).map(directive).collect();
        let targets: Targets = directives.and_then(|all| all.join(",").parse().ok()).ok_or(InvalidLevel)?;
        // No level hides the report of dropped lines.
        Ok(Self(targets.with_target(module_path!(), LevelFilter::ERROR)))
    }
}

/// The log level can't be parsed.
#[derive(Debug, thiserror::Error)]
#[error("use error, warn, info, debug, trace, off or module=level")]
#[non_exhaustive]
pub struct InvalidLevel;

/// Starts logging. Fails if the thread that writes the log can't be started.
pub fn start(Filter(targets): Filter, output: Output) -> io::Result<()> {
    let filtered = registry().with(targets);
    let lines = fmt::layer().with_writer(|| &*QUEUE);
    match output {
        Output::Text { has_colours } => filtered.with(lines.with_ansi(has_colours)).init(),
        Output::Json => {
            filtered
                .with(lines.json().flatten_event(true).with_current_span(false).with_span_list(false))
                .init();
        }
    }
    spawn_writer(io::stdout())
}

/// Like [`start`], but logs only warnings, as text to standard error. For commands whose standard output has other content.
pub fn start_warnings() -> io::Result<()> {
    registry().with(LevelFilter::WARN).with(fmt::layer().with_writer(|| &*QUEUE).with_ansi(false)).init();
    spawn_writer(io::stderr())
}

/// Adds `text` and a line break to the log, regardless of the log level and format.
pub fn print(text: &str) {
    QUEUE.push(format!("{}\n", text.trim_end_matches('\n')).as_bytes());
}

/// Waits until the log is written, at most 2 s. Returns at once if logging was not started.
pub fn flush() {
    QUEUE.wait_until_written(FLUSH_TIMEOUT);
}

fn spawn_writer(mut out: impl Write + Send + 'static) -> io::Result<()> {
    let mut write = move |lines: &[u8], dropped_count| {
        if dropped_count > 0 {
            tracing::error!(
                dropped_count,
                "log lines were dropped; check the program or disk that receives the log"
            );
        }
        if let Err(error) = write_lines(&mut out, lines) {
            drop(writeln!(
                io::stderr(),
                "cannot write the log: {error}; check the pipe or file that receives it"
            ));
        }
    };
    let run = move || loop {
        QUEUE.write_next(&mut write);
    };
    std::thread::Builder::new().name("log".to_owned()).spawn(run).map(drop)
}

/// Writes each line with a call of its own. A pipe keeps only writes up to `PIPE_BUF` in one piece (see `pipe(7)`), and other
/// processes may write to the same pipe.
fn write_lines(out: &mut impl Write, lines: &[u8]) -> io::Result<()> {
    for mut line in lines.split_inclusive(|byte| *byte == b'\n') {
        while !line.is_empty() {
            match when_writable(|| out.write(line))? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => line = &line[count..],
            }
        }
    }
    when_writable(|| out.flush())
}

/// Repeats a write until the output has room. Any process that shares a pipe can make it non-blocking.
fn when_writable<T>(mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match write() {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                std::thread::sleep(WRITE_RETRY_PAUSE);
            }
            outcome => return outcome,
        }
    }
}

/// Converts one part of the log level to directives of the filter.
///
/// A level without a module applies to ClusterKit. Libraries log much more, so they log at most warnings
/// unless they are named. For openraft only errors are logged, since it warns ten times a second about each
/// node that is down, which ClusterKit already reports once. Returns `None` for a misspelled level or an
/// impossible name: the filter would take it for the name of a module, and log almost nothing.
fn directive(part: &str) -> Option<String> {
    if let Some((module, level)) = part.split_once('=') {
        let is_name = !module.is_empty() && module.chars().all(|c| c.is_alphanumeric() || "_:-".contains(c));
        return (is_name && !level.is_empty()).then(|| part.to_owned());
    }
    let own: LevelFilter = if part.is_empty() { None } else { part.parse().ok() }?;
    let others = own.min(LevelFilter::WARN);
    let raft = own.min(LevelFilter::ERROR);
    Some(format!("{others},openraft={raft},clusterkit={own}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_without_a_module_applies_to_clusterkit() {
        let check =
            |part: &str, expect: Option<&str>| assert_eq!(directive(part).as_deref(), expect, "{part}");
        check("info", Some("warn,openraft=error,clusterkit=info"));
        check("DEBUG", Some("warn,openraft=error,clusterkit=debug"));
        check("error", Some("error,openraft=error,clusterkit=error"));
        check("off", Some("off,openraft=off,clusterkit=off"));
        check("openraft=debug", Some("openraft=debug"));
        check("loud", None);
        check("", None);
    }

    #[test]
    fn the_level_of_a_module_overrides_the_general_level() {
        let check = |level: &str, module: &str, expect: bool| {
            let Filter(filter) = Filter::parse(level).expect("a valid level");
            assert_eq!(filter.would_enable(module, &tracing::Level::INFO), expect, "{module} with {level}");
        };
        check("info", "clusterkit_data::engine", true);
        check("info", "hyper", false);
        check("info,openraft=debug", "openraft::core", true);
        check("warn,clusterkit::audit=info", "clusterkit::audit", true);
        check("warn,clusterkit::audit=info", "clusterkit::node", false);
    }

    #[test]
    fn dropped_lines_are_reported_at_any_level() {
        let Filter(filter) = Filter::parse("off,clusterkit::audit=info").expect("a valid level");
        assert!(filter.would_enable("clusterkit_server::logging", &tracing::Level::ERROR));
    }

    #[test]
    fn each_line_is_one_write() {
        struct Writes(Vec<Vec<u8>>);
        impl Write for Writes {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.push(bytes.to_vec());
                Ok(bytes.len())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut writes = Writes(Vec::new());
        write_lines(&mut writes, b"a\nb\n").expect("written");
        assert_eq!(writes.0, [b"a\n", b"b\n"]);
    }

    #[test]
    fn a_non_blocking_output_that_is_full_loses_no_lines() {
        /// Refuses every other write, and otherwise takes two bytes.
        struct SlowPipe {
            bytes: Vec<u8>,
            is_full: bool,
        }
        impl Write for SlowPipe {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.is_full = !self.is_full;
                if self.is_full {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                self.bytes.write(&bytes[..bytes.len().min(2)])
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        // Standard output has such a buffer.
        let mut out = io::LineWriter::new(SlowPipe { bytes: Vec::new(), is_full: false });
        write_lines(&mut out, b"first\nsecond\n").expect("written");
        assert_eq!(out.get_ref().bytes, b"first\nsecond\n");
    }

    #[test]
    fn invalid_log_levels_are_refused() {
        let check = |level: &str, expect: bool| assert_eq!(Filter::parse(level).is_ok(), expect, "{level}");
        check("info", true);
        check("WARN", true);
        check("off", true);
        check("info,clusterkit::node=debug", true);
        check("clusterkit=trace", true);
        check("infoo", false);
        check("clusterkit::node", false);
        check("clusterkit=loud", false);
        check("clusterkit=", false);
        check("clusterkit[span]=debug", false);
        check("*=debug", false);
        check("=debug", false);
        check("", false);
    }
}
