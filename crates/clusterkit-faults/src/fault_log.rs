//! The log of a run's faults. It uses the same time as the histories, to help with the analysis of failed
//! runs.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Instant;

#[derive(Debug)]
pub(crate) struct FaultLog {
    origin: Instant,
    file: File,
    is_shown: bool,
}

impl FaultLog {
    /// Creates a log at `path`. The lines are also printed to the terminal if `is_shown` is true.
    pub(crate) fn new(path: &Path, is_shown: bool) -> io::Result<Self> {
        Ok(Self { origin: Instant::now(), file: File::create(path)?, is_shown })
    }

    /// Counts times from `origin` on.
    pub(crate) fn begin(&mut self, origin: Instant) {
        self.origin = origin;
    }

    pub(crate) fn record(&mut self, what: impl AsRef<str>) {
        let line = format!("{:>9.3} s  {}", self.origin.elapsed().as_secs_f64(), what.as_ref());
        // Write errors are ignored, since a run does not depend on its log.
        drop(writeln!(self.file, "{line}"));
        if self.is_shown {
            eprintln!("{line}");
        }
    }
}
