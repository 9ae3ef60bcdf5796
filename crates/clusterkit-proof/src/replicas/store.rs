//! The data of one replica on a disk: its log, a checkpoint of its state, and the noted commit.

use std::collections::VecDeque;
use std::rc::Rc;

use clusterkit_core::id::Epoch;
use clusterkit_core::replica::{LogTime, Record, RecoveredReplica, ReplicaKey, SnapshotHeader};

use super::hash::roll;
use super::machine::{RegisterMachine, fingerprint};

/// Log and state of a replica, as the operating system shows them.
#[derive(Debug, Clone)]
pub(super) struct Store {
    start: u64,
    records: VecDeque<Record>,
    /// At index n: the hash of the first n records, including those before the start of the log.
    hashes: Vec<u64>,
    epochs: Vec<(Epoch, u64)>,
    time_base: LogTime,
    pub(super) commit_noted: u64,
    pub(super) checkpoint: Rc<RegisterMachine>,
    /// A power failure keeps all records below this offset.
    pub(super) durable: u64,
    /// True if a part of the data is unreadable.
    pub(super) damaged: bool,
}

/// A snapshot on its way to another node.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    /// The replica that this state belongs to.
    pub(super) of: ReplicaKey,
    pub(super) header: SnapshotHeader,
    pub(super) machine: RegisterMachine,
    hashes: Vec<u64>,
}

/// The end of a log that was truncated.
#[derive(Debug, Clone)]
pub(super) struct TruncatedRecords {
    records: Vec<Record>,
    durable: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self {
            start: 0,
            records: VecDeque::new(),
            hashes: vec![0],
            epochs: Vec::new(),
            time_base: LogTime(0),
            commit_noted: 0,
            checkpoint: Rc::default(),
            durable: 0,
            damaged: false,
        }
    }
}

impl Store {
    /// Returns the data of a replica after a snapshot was installed.
    pub(super) fn installed(package: &Snapshot) -> Self {
        let end = package.header.end;
        Self {
            start: end,
            records: VecDeque::new(),
            hashes: package.hashes.clone(),
            epochs: entries(package),
            time_base: package.header.time_last,
            commit_noted: end,
            checkpoint: Rc::new(package.machine.clone()),
            durable: 0,
            damaged: false,
        }
    }

    pub(super) fn start(&self) -> u64 {
        self.start
    }

    pub(super) fn end(&self) -> u64 {
        self.start + self.records.len() as u64
    }

    /// Returns the hash of the first `end` records, or `None` if there are fewer.
    pub(super) fn hash(&self, end: u64) -> Option<u64> {
        usize::try_from(end).ok().and_then(|end| self.hashes.get(end)).copied()
    }

    pub(super) fn record(&self, offset: u64) -> Option<&Record> {
        self.records.get(usize::try_from(offset.checked_sub(self.start)?).ok()?)
    }

    /// Returns the time of the last record, if that is still in the log.
    pub(super) fn time_of_last(&self) -> Option<LogTime> {
        self.records.back().map(|record| record.time)
    }

    fn time_last(&self) -> LogTime {
        self.records.back().map_or(self.time_base, |record| record.time)
    }

    pub(super) fn append(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            let before = self.hashes.last().copied().unwrap_or(0);
            self.hashes.push(roll(before, fingerprint(&record)));
            if self.epochs.last().is_none_or(|(epoch, _)| *epoch < record.epoch) {
                self.epochs.push((record.epoch, self.end()));
            }
            self.records.push_back(record);
        }
    }

    /// Truncates the log at `end`, which must not be below its start. Returns the removed records.
    pub(super) fn truncate(&mut self, end: u64) -> TruncatedRecords {
        let kept = usize::try_from(end.saturating_sub(self.start)).unwrap_or(usize::MAX);
        let records = self.records.split_off(kept.min(self.records.len())).into();
        let cut = TruncatedRecords { records, durable: self.durable };
        self.hashes.truncate(usize::try_from(self.end()).unwrap_or(usize::MAX).saturating_add(1));
        let end = self.end();
        self.epochs.retain(|(_, start)| *start < end);
        self.durable = self.durable.min(end);
        cut
    }

    /// Undoes a truncation.
    pub(super) fn restore(&mut self, cut: TruncatedRecords) {
        self.durable = cut.durable;
        self.append(cut.records);
    }

    /// Removes records below `start` that a checkpoint covers.
    pub(super) fn release(&mut self, start: u64) {
        while self.start < start.min(self.checkpoint.applied) {
            let Some(record) = self.records.pop_front() else { return };
            self.time_base = record.time;
            self.start += 1;
        }
    }

    /// Returns records from `first` on, with up to `bytes_max` bytes but at least one record. Returns none
    /// if they are no longer in the log.
    pub(super) fn read(&self, first: u64, end: u64, bytes_max: usize) -> Vec<Record> {
        let Some(skipped) = first.checked_sub(self.start) else { return Vec::new() };
        let (skipped, count) = (skipped as usize, end.saturating_sub(first) as usize);
        let mut bytes = 0;
        let records = self.records.iter().skip(skipped).take(count).take_while(|record| {
            let fits = bytes == 0 || bytes + record.bytes() <= bytes_max;
            bytes += record.bytes();
            fits
        });
        records.cloned().collect()
    }

    /// Returns what a starting process reads from the disk.
    pub(super) fn recovered(&self) -> RecoveredReplica {
        RecoveredReplica {
            log_start: self.start,
            log_end: self.end(),
            epochs: self.epochs.iter().copied().collect(),
            time_last: self.time_last(),
            commit: self.commit_noted,
            applied: self.checkpoint.applied,
            damaged: self.damaged,
        }
    }

    /// Returns a snapshot of the last checkpoint (rule D4). It is empty if the simulation no longer knows the history
    /// of the checkpoint.
    pub(super) fn salvage(&self, of: ReplicaKey, mut header: SnapshotHeader) -> Snapshot {
        let end = self.checkpoint.applied;
        if end <= self.end() {
            header.epochs = self.epochs.iter().copied().filter(|(_, start)| *start < end).collect();
            (header.end, header.time_last) = (end, self.time_last());
        }
        self.package(of, header, RegisterMachine::clone(&self.checkpoint))
    }

    /// Returns a snapshot of the state at the header's end.
    pub(super) fn package(
        &self,
        of: ReplicaKey,
        header: SnapshotHeader,
        machine: RegisterMachine,
    ) -> Snapshot {
        let hashes = self.hashes[..=(header.end as usize).min(self.hashes.len() - 1)].to_vec();
        Snapshot { of, header, machine, hashes }
    }
}

/// Returns the epochs in a snapshot with their first offsets, in ascending order.
fn entries(package: &Snapshot) -> Vec<(Epoch, u64)> {
    let (index, mut end) = (&package.header.epochs, package.header.end);
    let mut entries = Vec::new();
    while end > 0 {
        let epoch = index.before(end);
        let Some(below) = epoch.0.checked_sub(1) else { break };
        let (_, start) = index.end_of(Epoch(below), end);
        entries.push((epoch, start));
        end = start;
    }
    entries.reverse();
    entries
}
