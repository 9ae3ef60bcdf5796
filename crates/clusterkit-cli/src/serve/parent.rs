//! The connection to a parent process, such as `dev` or `demo`, over standard input.

use std::io::{self, BufRead, Read};
use std::thread;

use clusterkit::net::FaultSwitch;
use tokio_util::sync::CancellationToken;

use crate::faults;

/// Maximum length of a line, in bytes.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The connection to the parent process. It exists only if hidden command line options request it. Neither an
/// environment variable nor a configuration file can do that.
pub(super) struct Parent {
    is_there: bool,
    /// The switch with which the parent injects faults.
    pub(super) faults: Option<FaultSwitch>,
}

impl Parent {
    /// With `pipe`, this process stops when its parent ends. With `faults`, the parent can also inject faults
    /// into the connections to other nodes.
    pub(super) fn new(pipe: bool, faults: bool) -> Self {
        Self { is_there: pipe, faults: (pipe && faults).then(FaultSwitch::default) }
    }

    /// Starts to read faults from standard input. The returned token is cancelled when the parent has closed the pipe. A
    /// read error counts as the end, too.
    pub(super) fn listen(&self) -> io::Result<CancellationToken> {
        let gone = CancellationToken::new();
        if self.is_there {
            let (switch, gone) = (self.faults.clone(), gone.clone());
            thread::Builder::new().name("parent-pipe".to_owned()).spawn(move || {
                let mut line = Vec::new();
                while let Ok(1..) = io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                    if let (Some(switch), Some(links)) = (&switch, faults::read(&line)) {
                        switch.set(links);
                    }
                    line.clear();
                }
                gone.cancel();
            })?;
        }
        Ok(gone)
    }
}
