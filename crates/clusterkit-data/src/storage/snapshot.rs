//! Snapshots of states that are sent to other nodes or received from them.

use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::replica::{LogChangeId, ReplicaKey, SnapshotHeader};
use clusterkit_storage::state_store::{Digest, Install, Replicas, Snapshot, StateError, WriteError};

use super::log_worker::{ChangeFailure, damaged};
use super::shared::{Shared, state_of};
use super::tails::KeptTail;

/// Opens snapshots to be sent, and receives snapshots. All calls block.
#[derive(Clone)]
pub(crate) struct Snapshots {
    shared: Arc<Shared>,
}

/// A snapshot that is sent: the state as it was when the snapshot was opened.
pub(crate) struct SnapshotReader {
    snapshot: Snapshot,
    shared: Arc<Shared>,
    key: ReplicaKey,
}

/// A snapshot that is being received. Dropping it changes nothing.
pub(crate) struct Receiver {
    install: Box<dyn Install>,
    shared: Arc<Shared>,
    key: ReplicaKey,
}

/// A snapshot that was received completely, but is not installed yet.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    install: Box<dyn Install>,
    digest: Digest,
}

impl Snapshots {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Keeps all records that the log of a replica has now. To be called before the snapshot is opened, so
    /// that its receiver can continue from its end.
    pub(crate) fn keep_tail(&self, key: ReplicaKey) -> KeptTail {
        self.shared.tails.keep(key)
    }

    /// Opens a snapshot of a replica's current state. Returns the end of the snapshot and its reader, or
    /// `None` if nothing was applied to the state or it is damaged.
    ///
    /// # Errors
    ///
    /// Errors of the store. Damage of the replica is also reported.
    pub(crate) fn open_snapshot(&self, key: ReplicaKey) -> Result<Option<(u64, SnapshotReader)>, StateError> {
        if self.shared.is_damaged(key) {
            return Ok(None);
        }
        let snapshot = self.shared.store.snapshot(state_of(key));
        let Some(snapshot) = noting_damage(&self.shared, key, snapshot)? else { return Ok(None) };
        let end = snapshot.digest().applied_offset;
        let reader = SnapshotReader { snapshot, shared: Arc::clone(&self.shared), key };
        Ok((end > 0).then_some((end, reader)))
    }

    /// Opens the state of a replaced replica, even of a damaged one, and describes it in `header` (rule D4). Returns
    /// `None` if the state is missing, empty or unreadable.
    pub(crate) fn open_replaced(
        &self,
        key: ReplicaKey,
        header: &mut SnapshotHeader,
    ) -> Option<SnapshotReader> {
        let slot = self.shared.slot(key);
        let mut slot = slot.lock();
        let applied = self.shared.load(key, &mut slot)?.applied.clone();
        let snapshot = self.shared.store.snapshot(state_of(key));
        let snapshot = snapshot.map_err(|error| self.shared.note_state_error(key, error)).ok()??;
        (header.end, header.epochs, header.time_last) = (applied.end, applied.epochs, applied.time);
        (applied.end > 0).then(|| SnapshotReader { snapshot, shared: Arc::clone(&self.shared), key })
    }

    /// Returns true if the storage has failed. Errors then say nothing about the data.
    pub(crate) fn has_failed(&self) -> bool {
        self.shared.has_failed()
    }

    /// Begins to receive a snapshot for a replica. Records may still be applied to the replica's current
    /// state.
    ///
    /// # Errors
    ///
    /// Errors of the store. Nothing changed.
    pub(crate) fn begin_install(&self, key: ReplicaKey) -> Result<Receiver, WriteError> {
        // A missing state is created now, because the store doesn't replace a state that was created during
        // the installation.
        match self.shared.store.apply(state_of(key), &[], 0) {
            Ok(()) | Err(WriteError::NotNewer { .. }) => {}
            Err(error) => return Err(error),
        }
        let install = self.shared.store.install(state_of(key))?;
        Ok(Receiver { install, shared: Arc::clone(&self.shared), key })
    }

    /// Deletes a snapshot that was received completely but will not be installed.
    pub(crate) fn discard(&self, key: ReplicaKey, end: u64) {
        drop(self.shared.take_received(key, end));
    }
}

impl SnapshotReader {
    /// Returns the digest that the receiver has to compare.
    pub(crate) fn digest(&self) -> Digest {
        self.snapshot.digest()
    }

    /// Returns the next entries: as many as fit into `bytes_max`, but at least one. Returns `None` at the
    /// end.
    ///
    /// # Errors
    ///
    /// Errors of the store. Damage of the replica is also reported.
    pub(crate) fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, StateError> {
        let chunk = self.snapshot.next_chunk(bytes_max);
        noting_damage(&self.shared, self.key, chunk)
    }
}

impl Receiver {
    /// Adds entries, in any order.
    ///
    /// # Errors
    ///
    /// Errors of the store. Receive the snapshot again later.
    pub(crate) fn push(&mut self, entries: &[(Bytes, Bytes)]) -> Result<(), WriteError> {
        self.install.push(entries)
    }

    /// Ends the reception. The snapshot is kept until a
    /// [`LogChange::Install`](clusterkit_core::replica::LogChange::Install) with the same end is carried out,
    /// which compares the digest, or until the snapshot is discarded. Returns false, and keeps nothing, if
    /// there already is a snapshot with the same end, because that one may be about to be installed.
    #[must_use]
    pub(crate) fn ready(self, digest: Digest) -> bool {
        let Self { install, shared, key } = self;
        shared.keep_received(key, digest.applied_offset, ReceivedSnapshot { install, digest })
    }
}

/// A snapshot that is being installed.
#[derive(Debug)]
pub(crate) struct Installation {
    pub(super) key: ReplicaKey,
    /// The log change that requires the installation.
    pub(super) op: LogChangeId,
    pub(super) received: ReceivedSnapshot,
}

/// Result of an installation: the end of the new state, which is durable.
#[derive(Debug)]
pub(crate) struct InstalledSnapshot {
    pub(super) key: ReplicaKey,
    pub(super) op: LogChangeId,
    pub(super) outcome: Result<u64, ChangeFailure>,
}

/// A snapshot could not be installed.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot could not be installed")]
pub(super) struct InstallFailed;

impl Installation {
    /// Replaces the state by the snapshot, while nothing is being applied to the state.
    pub(super) fn run(self, shared: &Shared) -> InstalledSnapshot {
        let Self { key, op, received } = self;
        let slot = shared.slot(key);
        let mut slot = slot.lock();
        if shared.is_damaged(key) {
            return InstalledSnapshot { key, op, outcome: Err(damaged(InstallFailed)) };
        }
        *slot = None;
        let end = received.digest.applied_offset;
        let outcome = received.install.finish(received.digest).map(|()| end);
        drop(slot);
        let outcome = outcome.map_err(|error| match error {
            WriteError::State(error) => {
                shared.note_state_error(key, error);
                damaged(InstallFailed)
            }
            error => damaged(error),
        });
        InstalledSnapshot { key, op, outcome }
    }
}

impl InstalledSnapshot {
    /// Checks that a later checkpoint, `durable`, contains the new state.
    pub(super) fn after(mut self, durable: &Replicas) -> Self {
        if self.outcome.as_ref().is_ok_and(|end| durable.offsets.get(&state_of(self.key)) != Some(end)) {
            self.outcome = Err(damaged(InstallFailed));
        }
        self
    }
}

fn noting_damage<T>(
    shared: &Shared,
    key: ReplicaKey,
    outcome: Result<T, StateError>,
) -> Result<T, StateError> {
    if let Err(StateError::Damaged(damage)) = &outcome {
        shared.note_state_error(key, damage.clone().into());
    }
    outcome
}
