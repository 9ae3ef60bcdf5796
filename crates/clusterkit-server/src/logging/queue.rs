//! The queue between the threads that log and the thread that writes the log.
//!
//! A write blocks while a log collector hangs or a terminal is paused. If the threads of the runtime wrote the log
//! themselves, the node would then stop responding, and so would all other nodes with the same collector.

use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Maximum size of the lines that wait for the writer, in bytes.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// Log lines that wait to be written. Writing to the queue never blocks: each call adds one line, or drops it.
///
/// Invariants:
/// - the writer gets whole lines, in order;
/// - after a line was dropped, further lines are dropped until the writer takes the waiting ones. So each report of dropped
///   lines stands for one gap.
#[derive(Debug, Default)]
pub(super) struct LogQueue {
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    lines: Vec<u8>,
    dropped_count: u64,
    /// True while the writer has lines that it has not written yet.
    is_writing: bool,
}

impl Backlog {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped_count == 0
    }
}

impl LogQueue {
    pub(super) fn push(&self, line: &[u8]) {
        let mut backlog = self.backlog.lock();
        if backlog.dropped_count > 0 || backlog.lines.len() + line.len() > WAITING_BYTES_MAX {
            backlog.dropped_count += 1;
        } else {
            backlog.lines.extend_from_slice(line);
        }
        self.changed.notify_all();
    }

    /// Waits for lines, and passes all of them to `write`, with the number of lines that were dropped after them. Only one
    /// thread may call this function.
    pub(super) fn write_next(&self, write: impl FnOnce(&[u8], u64)) {
        let mut backlog = self.backlog.lock();
        self.changed.wait_while(&mut backlog, |backlog| backlog.is_empty());
        let taken = mem::replace(&mut *backlog, Backlog { is_writing: true, ..Backlog::default() });
        drop(backlog);
        write(&taken.lines, taken.dropped_count);
        self.backlog.lock().is_writing = false;
        self.changed.notify_all();
    }

    /// Waits until all lines are written. Returns false after `timeout`.
    pub(super) fn wait_until_written(&self, timeout: Duration) -> bool {
        let is_busy = |backlog: &mut Backlog| backlog.is_writing || !backlog.is_empty();
        !self.changed.wait_while_for(&mut self.backlog.lock(), is_busy, timeout).timed_out()
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(queue: &LogQueue) -> (Vec<u8>, u64) {
        let mut taken = None;
        queue.write_next(|lines, dropped_count| taken = Some((lines.to_vec(), dropped_count)));
        taken.expect("the function is called")
    }

    #[test]
    fn lines_are_written_in_order() {
        let queue = LogQueue::default();
        queue.push(b"a\n");
        queue.push(b"b\n");
        assert_eq!(take(&queue), (b"a\nb\n".to_vec(), 0));
    }

    #[test]
    fn a_full_queue_drops_and_counts_lines_until_it_is_emptied() {
        let queue = LogQueue::default();
        queue.push(&vec![b'a'; WAITING_BYTES_MAX - 2]);
        queue.push(b"long\n");
        queue.push(b"b\n");
        let (lines, dropped_count) = take(&queue);
        assert_eq!((lines.len(), dropped_count), (WAITING_BYTES_MAX - 2, 2));
        queue.push(b"c\n");
        assert_eq!(take(&queue), (b"c\n".to_vec(), 0));
    }

    #[test]
    fn lines_count_as_written_only_after_the_write_has_returned() {
        let queue = LogQueue::default();
        let is_written = || queue.wait_until_written(Duration::ZERO);
        assert!(is_written());
        queue.push(b"a\n");
        assert!(!is_written());
        queue.write_next(|_, _| assert!(!is_written()));
        assert!(is_written());
    }
}
