//! Terminals: colours, progress lines, shell quoting, and signals such as Ctrl-C.

use std::io::{self, IsTerminal, Write};
use std::pin::pin;

use futures_util::future::{FutureExt, select_all};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Returns whether to print colours: standard output is a terminal, and `NO_COLOR` is not set
/// (<https://no-color.org>).
pub(crate) fn has_colours() -> bool {
    is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Returns whether standard output is a terminal.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Formats a command with its arguments, quoted for a shell.
pub(crate) fn typed<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    words.into_iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Quotes `word` if necessary, so that a shell reads it as one word.
fn quoted(word: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:,+@%=".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Writes `text` and a line break to standard output, and flushes it. If the pipe is closed, the text is dropped, so that the
/// command finishes its work and exits with its own code.
pub(crate) fn print(text: &str) -> io::Result<()> {
    print_to_reader(text)
        .or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })
}

/// Like [`print()`], but writes in another thread, so that the caller can still handle signals while the output blocks.
pub(crate) async fn print_async(text: String) -> io::Result<()> {
    tokio::task::spawn_blocking(move || print(&text)).await?
}

/// Like [`print()`], but fails if the pipe is closed. For commands that would otherwise print forever.
pub(crate) fn print_to_reader(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", text.trim_end_matches('\n'))?;
    out.flush()
}

/// Writes `text` and a line break to standard error, in place of a [`StderrProgress`]. Unlike `eprintln!`, it doesn't panic if nobody
/// can read them.
pub(crate) fn note(text: &str) {
    StderrProgress::default().show("");
    drop(writeln!(io::stderr(), "{text}"));
}

/// Receives signals of some kinds.
pub(crate) struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    pub(crate) fn listen(kinds: impl IntoIterator<Item = SignalKind>) -> io::Result<Self> {
        kinds.into_iter().map(|kind| Ok((kind, signal(kind)?))).collect::<io::Result<_>>().map(Self)
    }

    /// Listens for the signals that end a command with child processes: Ctrl-C, SIGTERM and SIGHUP. Under `nohup`, SIGHUP
    /// stays ignored.
    pub(crate) fn listen_for_stop() -> io::Result<Self> {
        // If SIGCHLD is inherited as ignored, the kernel discards the exit statuses of children. The handler outlives its receiver.
        drop(signal(SignalKind::child())?);
        let hangup = Some(SignalKind::hangup()).filter(|kind| !may_be_ignored(*kind));
        Self::listen([SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup))
    }

    /// Runs `work` until it is done. Returns `None` if a signal arrives first.
    pub(crate) async fn unless_received<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            outcome = work => Some(outcome),
            _ = self.next() => None,
        }
    }

    /// Like [`unless_received`](Self::unless_received), but after SIGHUP, finishes `cleanup` before it returns `None`. A closing
    /// terminal sends SIGHUP twice, and the second must not abort the cleanup that the first has begun.
    pub(crate) async fn clean_up<T>(&mut self, cleanup: impl Future<Output = T>) -> Option<T> {
        let (mut cleanup, mut is_hung_up) = (pin!(cleanup), false);
        loop {
            tokio::select! {
                biased;
                kind = self.next() => if kind == SignalKind::hangup() { is_hung_up = true } else { return None },
                outcome = &mut cleanup => return (!is_hung_up).then_some(outcome),
            }
        }
    }

    /// Waits for the next signal, and returns its kind.
    pub(crate) async fn next(&mut self) -> SignalKind {
        let next = self.0.iter_mut().map(|(kind, signal)| Box::pin(signal.recv().map(move |_| *kind)));
        select_all(next).await.0
    }
}

/// Returns true if this process ignores signals of this kind; see `proc_pid_status(5)`. Also returns true on systems other than
/// Linux, where this is unknown.
fn may_be_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_none_or(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}

/// Makes a write beyond `ulimit -f` fail with an error. By default, SIGXFSZ ends the process without a message; see `setrlimit(2)`.
pub(crate) fn survive_file_size_limit() -> io::Result<()> {
    let kind = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    // Child processes inherit an ignored signal, but not a handler.
    if cfg!(target_os = "linux") && may_be_ignored(kind) {
        return Ok(());
    }
    // The handler outlives its receiver and the runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async { signal(kind).map(drop) })
}

/// Makes signals of these kinds end this process if it is process 1, as in a container. Linux discards the signals for which
/// that process has no handler; see `pid_namespaces(7)`.
pub(crate) fn end_process_1_at(kinds: Vec<SignalKind>) -> io::Result<()> {
    if std::process::id() != 1 || kinds.is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { Signals::listen(kinds) })?;
    // Shells report this exit code for a process that the signal has ended.
    let end = move || std::process::exit(128 + runtime.block_on(signals.next()).as_raw_value());
    std::thread::Builder::new().name("signals".to_owned()).spawn(end).map(drop)
}

/// A progress line on standard output that is updated in place. When it is dropped, the line ends, so that further
/// output starts on a new one.
#[derive(Debug, Default)]
pub(crate) struct StdoutProgress {
    shown: String,
}

impl StdoutProgress {
    /// Replaces the line on a terminal. Otherwise, prints a new line if the text has changed.
    pub(crate) fn show(&mut self, line: &str) -> io::Result<()> {
        if line == self.shown {
            return Ok(());
        }
        line.clone_into(&mut self.shown);
        if is_terminal() {
            let mut out = io::stdout().lock();
            write!(out, "\r\x1b[2K{line}")?;
            return out.flush();
        }
        print(line)
    }
}

impl Drop for StdoutProgress {
    fn drop(&mut self) {
        if is_terminal() && !self.shown.is_empty() {
            drop(print(""));
        }
    }
}

/// A progress line on standard error that is updated in place, and removed when this value is dropped. It is
/// only shown on terminals, and write errors are ignored.
#[derive(Debug, Default)]
pub(crate) struct StderrProgress {
    is_shown: bool,
}

impl StderrProgress {
    pub(crate) fn show(&mut self, line: &str) {
        let mut out = io::stderr().lock();
        if out.is_terminal() {
            self.is_shown = true;
            drop(write!(out, "\r\x1b[2K{line}").and_then(|()| out.flush()));
        }
    }
}

impl Drop for StderrProgress {
    fn drop(&mut self) {
        if self.is_shown {
            self.show("");
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{self, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn a_hangup_during_a_cleanup_is_reported_after_it() {
        let [mut signals, mut witness] =
            [(); 2].map(|()| Signals::listen([SignalKind::hangup()]).expect("a handler"));
        let mut is_finished = false;
        let cleanup = async {
            kill_process(getpid(), process::Signal::HUP).expect("sent");
            witness.next().await;
            tokio::task::yield_now().await;
            is_finished = true;
        };
        assert_eq!((signals.clean_up(cleanup).await, is_finished), (None, true));
    }
}
