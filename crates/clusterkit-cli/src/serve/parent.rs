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

    /// Starts to read standard input. Cancels `gone` when standard input ends.
    pub(super) fn listen(&self, gone: CancellationToken) -> io::Result<()> {
        if self.is_there {
            let faults = self.faults.clone();
            thread::Builder::new().name("parent-pipe".to_owned()).spawn(move || {
                read_commands(io::stdin().lock(), faults.as_ref());
                gone.cancel();
            })?;
        }
        Ok(())
    }
}

/// Reads faults until the parent has closed the pipe. A read error counts as the end, too.
fn read_commands(mut input: impl BufRead, switch: Option<&FaultSwitch>) {
    let mut line = Vec::new();
    while matches!(input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(count) if count > 0) {
        if let (Some(switch), Some(links)) = (switch, faults::read(&line)) {
            switch.set(links);
        }
        line.clear();
    }
}
