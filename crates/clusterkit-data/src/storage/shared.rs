//! State that the workers share: the store, the damaged replicas, and whether the storage has failed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clusterkit_core::id::ReplicaUid;
use clusterkit_core::replica::{ReplicaKey, Sessions};
use clusterkit_core::text::ErrorChain;
use clusterkit_storage::disk::DiskLock;
use clusterkit_storage::state_store::{Damage, DamageKind, ReplicaKey as StateKey, StateError, StateStore};
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::error;

use super::disk_space::DiskGauge;
use super::limits::DAMAGES_MAX;
use super::rows::{Applied, RowError, read_sessions};
use super::snapshot::ReceivedSnapshot;
use super::tails::Tails;
use super::{EventSink, StorageError, StorageEvent};
use crate::metrics::LogMetrics;
use crate::shards::Striped;

/// State that the workers share.
///
/// Invariants:
/// - a batch is applied, and a state replaced or deleted, only while the replica's slot is locked;
/// - a damaged replica stays damaged until it is removed, and is reported once;
/// - no event is reported, and the store is not called, while a table is locked.
pub(crate) struct Shared {
    pub(super) store: Arc<dyn StateStore>,
    emit: EventSink,
    failed: AtomicBool,
    /// Measurements of the log.
    pub(super) log_metrics: Arc<LogMetrics>,
    pub(super) tails: Arc<Tails>,
    pub(super) disk: Arc<DiskGauge>,
    table: Mutex<ReplicaRegistry>,
    replicas: Striped<ReplicaTable>,
    /// Cancelled once nothing of the storage is open any more and the directory is unlocked.
    pub(super) closed: CancellationToken,
    /// After the other fields, so that everything is closed before the directory is unlocked.
    _lock: DiskLock,
    /// Cancels `closed`. The last field, so that the directory is unlocked before.
    _closed_guard: DropGuard,
}

#[derive(Debug, Default)]
struct ReplicaRegistry {
    keys: BTreeMap<ReplicaUid, ReplicaKey>,
    received: BTreeMap<(ReplicaKey, u64), ReceivedSnapshot>,
    damages: Vec<Damage>,
}

/// Per-replica data that every command and every query looks up.
#[derive(Debug, Default)]
struct ReplicaTable {
    damaged: BTreeSet<ReplicaKey>,
    slots: BTreeMap<ReplicaKey, Arc<Mutex<Slot>>>,
}

/// The loaded rows of a state. `None` before the state is first used.
pub(super) type Slot = Option<LoadedState>;

/// Position and sessions of a state, according to its rows.
#[derive(Debug)]
pub(super) struct LoadedState {
    pub(super) applied: Applied,
    pub(super) sessions: Sessions,
}

impl Shared {
    pub(super) fn new(
        store: Arc<dyn StateStore>,
        lock: DiskLock,
        disk: DiskGauge,
        emit: EventSink,
        keys: BTreeSet<ReplicaKey>,
        damaged: BTreeSet<ReplicaKey>,
        damages: Vec<Damage>,
    ) -> Self {
        let keys = keys.into_iter().map(|key| (key.uid, key)).collect();
        let table = ReplicaRegistry { keys, damages, ..ReplicaRegistry::default() };
        let replicas = Striped::<ReplicaTable>::default();
        for key in damaged {
            replicas.lock(key.partition).damaged.insert(key);
        }
        let closed = CancellationToken::new();
        Self {
            store,
            emit,
            failed: AtomicBool::new(false),
            log_metrics: Arc::default(),
            tails: Arc::default(),
            disk: Arc::new(disk),
            table: Mutex::new(table),
            replicas,
            closed: closed.clone(),
            _lock: lock,
            _closed_guard: closed.drop_guard(),
        }
    }

    pub(super) fn emit(&self, event: StorageEvent) {
        (self.emit)(event);
    }

    /// Measures the free disk space, and reports if the level has changed.
    pub(super) fn measure_disk(&self) {
        if self.disk.measure() {
            self.emit(StorageEvent::SpaceChanged);
        }
    }

    /// Notes that a worker has begun or stopped to wait for disk space.
    pub(super) fn note_stalled(&self, is_stalled: bool) {
        self.disk.note_stalled(is_stalled);
        self.measure_disk();
    }

    /// Stops the storage, and reports the first failure.
    pub(super) fn fail(&self, reason: StorageError) {
        if !self.failed.swap(true, Ordering::AcqRel) {
            error!(error = format_args!("{:#}", ErrorChain(&reason)), "the storage of this node has failed");
            self.emit(StorageEvent::Failed(Arc::new(reason)));
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Adds a new replica.
    pub(super) fn insert(&self, key: ReplicaKey) {
        self.table.lock().keys.insert(key.uid, key);
    }

    /// Removes a replica.
    pub(super) fn forget(&self, key: ReplicaKey) {
        let mut table = self.table.lock();
        table.keys.remove(&key.uid);
        let mut replicas = self.replicas.lock(key.partition);
        replicas.damaged.remove(&key);
        replicas.slots.remove(&key);
        drop(replicas);
        let dropped: Vec<_> = table.received.extract_if((key, 0)..=(key, u64::MAX), |_, _| true).collect();
        drop(table);
        drop(dropped);
    }

    pub(super) fn key_of(&self, state: StateKey) -> Option<ReplicaKey> {
        self.table.lock().keys.get(&ReplicaUid(state.0)).copied()
    }

    /// Returns the slot of a replica. It must be locked to change the replica's state.
    pub(super) fn slot(&self, key: ReplicaKey) -> Arc<Mutex<Slot>> {
        Arc::clone(self.replicas.lock(key.partition).slots.entry(key).or_default())
    }

    pub(super) fn is_damaged(&self, key: ReplicaKey) -> bool {
        self.replicas.lock(key.partition).damaged.contains(&key)
    }

    /// Marks a replica as damaged and emits an event. The replica is not served any more.
    pub(super) fn damage(&self, key: ReplicaKey, cause: &(dyn std::error::Error + 'static)) {
        // After a failure, errors say nothing about the data.
        let is_new = !self.has_failed() && self.replicas.lock(key.partition).damaged.insert(key);
        if is_new {
            error!(partition = %key.partition, uid = key.uid.0, error = %ErrorChain(cause), "a replica is damaged; it will be copied from another node, if one has it; check the disk");
            self.emit(StorageEvent::Damaged { key });
        }
    }

    /// Handles damage that the state store has found. Marks all replicas as damaged that its repair removes, or
    /// that can no longer be read.
    pub(super) fn note_damage(&self, damage: Damage) {
        if is_failed_read(&damage) {
            return self.fail(StorageError::State(damage.into()));
        }
        let keys: Vec<ReplicaKey> = self.table.lock().keys.values().copied().collect();
        for key in keys {
            let is_affected = self.store.is_affected(state_of(key), &damage);
            if is_affected
                || matches!(self.store.applied_offset(state_of(key)), Err(StateError::Damaged(own)) if !is_failed_read(&own))
            {
                self.damage(key, &damage);
            }
        }
        let mut table = self.table.lock();
        if table.damages.len() < DAMAGES_MAX && !table.damages.contains(&damage) {
            table.damages.push(damage);
        }
    }

    /// Returns the damages that have to be repaired.
    pub(super) fn take_damages(&self) -> Vec<Damage> {
        std::mem::take(&mut self.table.lock().damages)
    }

    /// Handles an error of the state store in a call for one replica. Marks only this replica as damaged if
    /// the store still works, and stops the storage otherwise. An error that the state machine made up
    /// damages only its replica.
    pub(super) fn note_state_error(&self, key: ReplicaKey, error: StateError) {
        if let StateError::Damaged(damage) = error {
            self.note_damage(damage.clone());
            return self.damage(key, &damage);
        }
        match self.store.applied_offset(state_of(key)) {
            Err(StateError::Damaged(damage)) if !is_failed_read(&damage) => {
                self.damage(key, &error);
                self.note_damage(damage);
            }
            Ok(_) => self.damage(key, &error),
            Err(_) => self.fail(StorageError::State(error)),
        }
    }

    /// Handles an error of reading the rows of a replica.
    pub(super) fn note_row_error(&self, key: ReplicaKey, error: RowError) {
        match error {
            RowError::Row(error) => self.damage(key, &error),
            RowError::State(error) => self.note_state_error(key, error),
        }
    }

    /// Returns the rows of a state whose slot is locked. If they can't be read, reports the damage
    /// and returns `None`.
    pub(super) fn load<'a>(&self, key: ReplicaKey, slot: &'a mut Slot) -> Option<&'a mut LoadedState> {
        if slot.is_none() {
            match self.read(key) {
                Ok(loaded) => *slot = Some(loaded),
                Err(error) => self.note_row_error(key, error),
            }
        }
        slot.as_mut()
    }

    fn read(&self, key: ReplicaKey) -> Result<LoadedState, RowError> {
        let (store, state) = (&*self.store, state_of(key));
        Ok(LoadedState { applied: Applied::read(store, state)?, sessions: read_sessions(store, state)? })
    }

    /// Keeps a snapshot that was received completely. Returns false if there already is one with the same
    /// end, because that one may be about to be installed.
    pub(super) fn keep_received(&self, key: ReplicaKey, end: u64, received: ReceivedSnapshot) -> bool {
        // A surplus snapshot is dropped after the table is unlocked, because dropping it calls the store.
        let mut table = self.table.lock();
        let Entry::Vacant(slot) = table.received.entry((key, end)) else { return false };
        slot.insert(received);
        true
    }

    pub(super) fn take_received(&self, key: ReplicaKey, end: u64) -> Option<ReceivedSnapshot> {
        self.table.lock().received.remove(&(key, end))
    }
}

/// Returns true if a file is out of service only because a read failed. This stops the storage. A repair would discard the file,
/// although the error may be transient, and may hit the only copy or the disks of all replicas.
pub(crate) fn is_failed_read(damage: &Damage) -> bool {
    damage.kind == DamageKind::Unreadable
}

/// Returns the state store's id of a replica.
pub(super) fn state_of(key: ReplicaKey) -> StateKey {
    StateKey(key.uid.0)
}
