//! A replica's view of its log: its end, its durable part and its newest records.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use super::record::{EpochIndex, LogTime, Record};
use crate::time::Instant;

/// Number of a change of a log. Changes are written to disk in the order of their numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogChangeId(pub u64);

/// Log of one replica, as far as it is kept in memory.
///
/// Invariants:
/// - `start <= end`, `durable <= end`;
/// - `tail` contains the newest records, up to `end`; the last `unwritten` of them were not passed to the
///   disk yet;
/// - the offsets in `ops` never decrease: a truncation also limits all pending changes.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) durable: u64,
    pub(super) epochs: EpochIndex,
    pub(super) time_last: LogTime,
    /// Time at which `time_last` became known.
    time_last_at: Instant,
    tail: VecDeque<Record>,
    pub(super) tail_bytes: usize,
    unwritten: usize,
    ops: VecDeque<(LogChangeId, u64)>,
    op_last: LogChangeId,
}

impl Log {
    pub(super) fn new(now: Instant, range: Range<u64>, epochs: EpochIndex, time_last: LogTime) -> Self {
        let Range { start, end } = range;
        Self { start, end, durable: end, epochs, time_last, time_last_at: now, ..Self::default() }
    }

    /// Returns the timestamp of a record that is in memory.
    pub(super) fn time_of(&self, offset: u64) -> Option<LogTime> {
        let at = usize::try_from(offset.checked_sub(self.remembered())?).ok()?;
        self.tail.get(at).map(|record| record.time)
    }

    /// Returns the time that the log has reached, as far as this replica knows: the timestamp of the last
    /// record plus the time since the record arrived. Zero if there never was a record.
    pub(super) fn time(&self, now: Instant) -> LogTime {
        if self.time_last == LogTime(0) {
            return LogTime(0);
        }
        let passed_ms = u64::try_from(now.since(self.time_last_at).as_millis()).unwrap_or(u64::MAX);
        LogTime(self.time_last.0.saturating_add(passed_ms))
    }

    /// Returns true if no change is waiting for the disk.
    pub(super) fn is_flushed(&self) -> bool {
        self.ops.is_empty() && self.unwritten == 0
    }

    fn op_next(&mut self, end: u64) -> LogChangeId {
        self.op_last = LogChangeId(self.op_last.0 + 1);
        self.ops.push_back((self.op_last, end));
        self.op_last
    }

    pub(super) fn push(&mut self, now: Instant, record: Record) {
        self.epochs.note(record.epoch, self.end);
        (self.time_last, self.time_last_at) = (self.time_last.max(record.time), now);
        self.tail_bytes += record.bytes();
        self.tail.push_back(record);
        self.end += 1;
        self.unwritten += 1;
    }

    /// Returns the records that were not passed to the disk yet, with the number of the change and the
    /// first offset.
    pub(super) fn take_unwritten(&mut self) -> Option<(LogChangeId, u64, Vec<Record>)> {
        if self.unwritten == 0 {
            return None;
        }
        let first = self.end - self.unwritten as u64;
        let records = self.tail.iter().skip(self.tail.len() - self.unwritten).cloned().collect();
        self.unwritten = 0;
        Some((self.op_next(self.end), first, records))
    }

    /// Removes all records from `end` on. Returns `None` if none of them was passed to the disk.
    pub(super) fn truncate(&mut self, end: u64) -> Option<LogChangeId> {
        let written_end = self.end - self.unwritten as u64;
        while self.end > end {
            self.end -= 1;
            self.unwritten = self.unwritten.saturating_sub(1);
            if let Some(record) = self.tail.pop_back() {
                self.tail_bytes -= record.bytes();
            }
        }
        self.epochs.truncate(end);
        self.durable = self.durable.min(end);
        self.ops.iter_mut().for_each(|(_, reached)| *reached = end.min(*reached));
        (end < written_end).then(|| self.op_next(end))
    }

    /// Replaces the log by an empty one, which is not durable yet.
    pub(super) fn reset(&mut self, log: Self) -> LogChangeId {
        *self = Self { op_last: self.op_last, durable: 0, ..log };
        self.op_next(self.end)
    }

    /// Marks all changes up to `op` as durable.
    pub(super) fn handle_durable(&mut self, op: LogChangeId) {
        while let Some((_, end)) = self.ops.pop_front_if(|(first, _)| *first <= op) {
            self.durable = self.durable.max(end);
        }
    }

    /// Returns the offset of the first record in memory. All records below were passed to the disk.
    pub(super) fn remembered(&self) -> u64 {
        self.end - self.tail.len() as u64
    }

    /// Returns records from the start of `range`: about `bytes_max` bytes, but at least one record. `None`
    /// if the first one is no longer in memory.
    pub(super) fn records(&self, range: Range<u64>, bytes_max: usize) -> Option<Vec<Record>> {
        let first = self.remembered();
        let skipped = usize::try_from(range.start.checked_sub(first)?).ok()?;
        let count = usize::try_from(range.end.saturating_sub(range.start)).ok()?;
        let mut bytes = 0;
        let fits = |record: &&Record| {
            let is_first = bytes == 0;
            bytes += record.bytes();
            is_first || bytes <= bytes_max
        };
        Some(self.tail.iter().skip(skipped).take(count).take_while(fits).cloned().collect())
    }

    /// Removes the oldest records from memory: those below `needed`, and also newer ones as long as the
    /// size exceeds `bytes_max`. The latter have to be read from the disk when they are needed. Records
    /// that are not durable yet stay in memory, because they could not be read from the disk.
    pub(super) fn trim(&mut self, needed: u64, bytes_max: usize) {
        while self.remembered() < self.durable
            && (self.remembered() < needed || self.tail_bytes > bytes_max)
            && let Some(record) = self.tail.pop_front()
        {
            self.tail_bytes -= record.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::id::Epoch;
    use crate::replica::record::Operation;

    fn record(epoch: u64) -> Record {
        Record { epoch: Epoch(epoch), time: LogTime(epoch), entry: Operation::NoOp }
    }

    fn log(epochs: &[u64]) -> Log {
        let mut log = Log::new(Instant::ORIGIN, 0..0, EpochIndex::default(), LogTime(0));
        epochs.iter().for_each(|epoch| log.push(Instant::ORIGIN, record(*epoch)));
        log
    }

    #[test]
    fn truncated_records_do_not_count_as_durable_when_their_write_completes() {
        let mut log = log(&[1, 1, 1]);
        let (first, ..) = log.take_unwritten().expect("three records");
        let cut = log.truncate(1).expect("the disk has it");
        log.push(Instant::ORIGIN, record(2));
        log.push(Instant::ORIGIN, record(2));
        let (second, ..) = log.take_unwritten().expect("two records");
        log.handle_durable(first);
        assert_eq!((log.durable, log.end), (1, 3));
        log.handle_durable(cut);
        assert_eq!((log.durable, log.is_flushed()), (1, false));
        log.handle_durable(second);
        assert_eq!((log.durable, log.is_flushed()), (3, true));
    }

    #[test]
    fn the_time_continues_from_the_last_record_or_snapshot() {
        let at = |ms| Instant::at(Duration::from_millis(ms));
        let mut log = log(&[]);
        assert_eq!(log.time(at(500)), LogTime(0), "there never was a record");
        log.push(at(1_000), record(7));
        assert_eq!(log.time(at(1_500)), LogTime(507));
        // The timestamp in a snapshot includes the time that passed before the snapshot arrived.
        log.reset(Log::new(at(9_000), 5..5, EpochIndex::default(), LogTime(8_000)));
        assert_eq!(log.time(at(9_200)), LogTime(8_200));
    }

    #[test]
    fn unwritten_records_are_truncated_in_memory_only() {
        let mut log = log(&[1, 1, 1]);
        assert_eq!(log.truncate(2), None);
        let (_, first, records) = log.take_unwritten().expect("two records");
        assert_eq!((first, records.len()), (0, 2));
    }

    #[test]
    fn records_stay_in_memory_until_they_are_durable() {
        let mut log = log(&[1, 1, 1]);
        log.trim(3, 0);
        assert_eq!(log.records(0..3, usize::MAX).map(|records| records.len()), Some(3));
        let (op, ..) = log.take_unwritten().expect("three records");
        log.trim(3, 0);
        assert_eq!(log.records(0..3, usize::MAX).map(|records| records.len()), Some(3), "not durable yet");
        log.handle_durable(op);
        log.trim(2, usize::MAX);
        assert_eq!(log.records(1..3, usize::MAX), None);
        assert_eq!(log.records(2..3, usize::MAX).map(|records| records.len()), Some(1));
    }

    #[test]
    fn a_batch_has_at_least_one_record() {
        let log = log(&[1, 1, 1]);
        assert_eq!(log.records(0..3, 1).map(|records| records.len()), Some(1));
        assert_eq!(log.records(3..3, 1), Some(Vec::new()));
    }
}
