//! The disk of a node. Changes are passed to the operating system in order, and made durable together by
//! syncs. A power failure loses the changes that no sync has covered, except for a random number of the
//! first ones.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use clusterkit_core::replica::{LogChangeId, Record, ReplicaKey};

use super::machine::RegisterMachine;
use super::store::{Snapshot, Store, TruncatedRecords};

/// The disk of a node, which outlives its processes.
///
/// Invariants:
/// - `stores` is the state that the operating system shows. `journal` holds the changes that are not
///   durable yet, oldest first, with the information to undo them.
/// - A sync covers the oldest changes, and only one sync runs at a time.
#[derive(Debug, Default)]
pub(super) struct Disk {
    stores: BTreeMap<ReplicaKey, Store>,
    journal: VecDeque<Change>,
    /// Number of changes that the running sync covers.
    syncing: Option<usize>,
    /// Number of changes that were reported as durable before any sync.
    reported_count: usize,
    /// Number of the current process. Identifies syncs that an earlier process has started.
    pub(super) run: u64,
}

#[derive(Debug)]
struct Change {
    key: ReplicaKey,
    op: Option<LogChangeId>,
    undo: Undo,
}

#[derive(Debug)]
enum Undo {
    Append { first: u64, count: u64 },
    Checkpoint(Rc<RegisterMachine>),
    CommitNote(u64),
    Replace(Option<Box<Store>>),
    Truncate(TruncatedRecords),
}

/// A change that has become durable.
#[derive(Debug)]
pub(super) struct Durable {
    pub(super) key: ReplicaKey,
    pub(super) op: Option<LogChangeId>,
    /// All records below this offset are covered by a checkpoint.
    pub(super) covered: Option<u64>,
}

// Operations of the process.
impl Disk {
    pub(super) fn store(&self, key: ReplicaKey) -> Option<&Store> {
        self.stores.get(&key)
    }

    pub(super) fn store_mut(&mut self, key: ReplicaKey) -> Option<&mut Store> {
        self.stores.get_mut(&key)
    }

    pub(super) fn stores(&self) -> impl Iterator<Item = (&ReplicaKey, &Store)> {
        self.stores.iter()
    }

    pub(super) fn append(
        &mut self,
        key: ReplicaKey,
        op: LogChangeId,
        first: u64,
        records: Vec<Record>,
    ) -> bool {
        let Some(store) = self.stores.get_mut(&key) else { return false };
        if store.end() != first {
            return false;
        }
        let undo = Undo::Append { first, count: records.len() as u64 };
        store.append(records);
        self.journal.push_back(Change { key, op: Some(op), undo });
        true
    }

    pub(super) fn truncate(&mut self, key: ReplicaKey, op: LogChangeId, end: u64) -> bool {
        let Some(store) = self.stores.get_mut(&key) else { return false };
        if end < store.start() || end > store.end() {
            return false;
        }
        let undo = Undo::Truncate(store.truncate(end));
        // Pending appends must not report the removed records as durable.
        for change in self.journal.iter_mut().filter(|change| change.key == key) {
            if let Undo::Append { first, count } = &mut change.undo {
                *count = end.saturating_sub(*first).min(*count);
            }
        }
        self.journal.push_back(Change { key, op: Some(op), undo });
        true
    }

    pub(super) fn create(&mut self, key: ReplicaKey, op: LogChangeId) {
        self.replace(key, Some(op), Some(Store::default()));
    }

    pub(super) fn install(&mut self, key: ReplicaKey, op: LogChangeId, package: &Snapshot) {
        self.replace(key, Some(op), Some(Store::installed(package)));
    }

    pub(super) fn remove(&mut self, key: ReplicaKey) {
        self.replace(key, None, None);
    }

    fn replace(&mut self, key: ReplicaKey, op: Option<LogChangeId>, store: Option<Store>) {
        let before = match store {
            Some(store) => self.stores.insert(key, store),
            None => self.stores.remove(&key),
        };
        self.journal.push_back(Change { key, op, undo: Undo::Replace(before.map(Box::new)) });
    }

    pub(super) fn checkpoint(&mut self, key: ReplicaKey, machine: RegisterMachine) {
        let Some(store) = self.stores.get_mut(&key) else { return };
        let before = std::mem::replace(&mut store.checkpoint, Rc::new(machine));
        self.journal.push_back(Change { key, op: None, undo: Undo::Checkpoint(before) });
    }

    pub(super) fn note_commit(&mut self, key: ReplicaKey, commit: u64) {
        let Some(store) = self.stores.get_mut(&key) else { return };
        let before = std::mem::replace(&mut store.commit_noted, commit);
        self.journal.push_back(Change { key, op: None, undo: Undo::CommitNote(before) });
    }

    /// Starts a sync of all changes so far. Returns false if a sync is running or there is nothing to sync.
    pub(super) fn begin_sync(&mut self) -> bool {
        let begins = self.syncing.is_none() && self.journal.len() > self.reported_count;
        if begins {
            self.syncing = Some(self.journal.len());
        }
        begins
    }

    /// Ends the running sync, and returns the changes that it has made durable.
    pub(super) fn end_sync(&mut self) -> Vec<Durable> {
        let count = self.syncing.take().unwrap_or(0);
        let changes: Vec<_> = self.journal.drain(..count).collect();
        changes.iter().map(|change| self.harden(change)).collect()
    }

    /// Reports all changes as durable that the operating system has, before any sync. Checkpoints still
    /// wait for a sync, because logs are truncated after them.
    pub(super) fn pretend_sync(&mut self) -> Vec<Durable> {
        self.syncing = None;
        let unreported = self.journal.drain(self.reported_count..).collect::<Vec<_>>();
        let durable =
            unreported.iter().map(|change| Durable { covered: None, ..self.harden(change) }).collect();
        self.journal.extend(unreported);
        self.reported_count = self.journal.len();
        durable
    }

    /// Syncs all changes that were reported as durable before.
    pub(super) fn sync_all(&mut self) -> Vec<Durable> {
        self.syncing = Some(std::mem::take(&mut self.reported_count));
        self.end_sync().into_iter().map(|durable| Durable { op: None, ..durable }).collect()
    }

    fn harden(&mut self, change: &Change) -> Durable {
        let mut durable = Durable { key: change.key, op: change.op, covered: None };
        let Some(store) = self.stores.get_mut(&change.key) else { return durable };
        match &change.undo {
            Undo::Append { first, count } => store.durable = store.durable.max(first + count),
            Undo::Replace(_) => store.durable = store.durable.max(store.start()),
            Undo::Checkpoint(_) => durable.covered = Some(store.checkpoint.applied),
            Undo::CommitNote(_) | Undo::Truncate(_) => {}
        }
        durable
    }
}

// Faults.
impl Disk {
    /// Returns the number of changes that no sync has covered.
    pub(super) fn unsynced(&self) -> usize {
        self.journal.len()
    }

    /// Stops the process or the machine. The first `kept` unsynced changes survive. If the next one is an
    /// append, its first `records` records survive as well.
    pub(super) fn crash(&mut self, kept: usize, records: u64) {
        while self.journal.len() > kept {
            let Some(change) = self.journal.pop_back() else { break };
            let is_first_lost = self.journal.len() == kept;
            self.undo(change, if is_first_lost { records } else { 0 });
        }
        self.journal.clear();
        (self.syncing, self.reported_count) = (None, 0);
        self.stores.values_mut().for_each(|store| store.durable = store.end());
        self.run += 1;
    }

    fn undo(&mut self, change: Change, records: u64) {
        if let Undo::Replace(before) = change.undo {
            match before {
                Some(store) => drop(self.stores.insert(change.key, *store)),
                None => drop(self.stores.remove(&change.key)),
            }
            return;
        }
        let Some(store) = self.stores.get_mut(&change.key) else { return };
        match change.undo {
            Undo::Append { first, count } => {
                store.truncate(first + records.min(count));
            }
            Undo::Checkpoint(before) => store.checkpoint = before,
            Undo::CommitNote(before) => store.commit_noted = before,
            Undo::Truncate(cut) => store.restore(cut),
            Undo::Replace(_) => {}
        }
    }

    /// Deletes the data of all replicas for which `which` returns true.
    pub(super) fn discard_stores(&mut self, which: impl Fn(&Store) -> bool) {
        self.stores.retain(|_, store| !which(store));
    }
}
