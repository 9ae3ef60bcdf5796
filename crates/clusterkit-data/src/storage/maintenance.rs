//! Regular maintenance: makes states durable, frees unused space, and finds and repairs damage.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_storage::state_store::{Damage, DiskPressure, ReplicaKey as StateKey, StateError};

use super::disk_space::{SpaceLevel, state_headroom};
use super::limits::{COMPACT_FILES, RECLAIM_ENTRIES, SCRUB_PAUSE_STEPS, SCRUB_UNITS};
use super::shared::Shared;
use super::snapshot::Installation;
use super::{LogInput, StorageError};

/// Maintains the state store.
pub(crate) struct Maintenance {
    shared: Arc<Shared>,
    /// Number of steps until the next check for damage.
    scrub_pause: u32,
    /// Snapshots that wait until the disk has room for a checkpoint. There is at most one per replica.
    waiting: Vec<Installation>,
    /// The offsets of the last checkpoint.
    durable: BTreeMap<StateKey, u64>,
}

impl Maintenance {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, scrub_pause: 0, waiting: Vec::new(), durable: BTreeMap::new() }
    }

    /// Installs snapshots, makes all states durable, and does a part of the other maintenance. Returns inputs
    /// for the log worker, or an empty list after a failure.
    pub(crate) fn step(&mut self, installations: Vec<Installation>) -> Vec<LogInput> {
        if self.shared.has_failed() {
            return Vec::new();
        }
        self.waiting.extend(installations);
        self.shared.measure_disk();
        if !self.has_room() {
            // The log makes room by releasing the records that it has kept for followers.
            return vec![LogInput::Checkpointed(self.durable.clone())];
        }
        self.shared.disk.keep_spare();
        let installations = std::mem::take(&mut self.waiting);
        self.run(installations).unwrap_or_else(|error| {
            self.shared.fail(StorageError::State(error));
            Vec::new()
        })
    }

    fn run(&mut self, installations: Vec<Installation>) -> Result<Vec<LogInput>, StateError> {
        let found = self.scrub()?;
        let store = &self.shared.store;
        let installed: Vec<_> =
            installations.into_iter().map(|installation| installation.run(&self.shared)).collect();
        let durable = store.checkpoint()?;
        let installed = installed.into_iter().map(|installed| LogInput::Installed(installed.after(&durable)));
        let mut inputs: Vec<_> = installed.collect();
        let reclaimed = store.reclaim(RECLAIM_ENTRIES)?;
        self.compact()?;
        let damages = [durable.damages, reclaimed.damages, found].concat();
        damages.into_iter().for_each(|damage| self.shared.note_damage(damage));
        if self.shared.has_failed() {
            return Ok(Vec::new());
        }
        self.shared.take_damages().iter().try_for_each(|damage| self.repair(damage))?;
        self.durable.clone_from(&durable.offsets);
        inputs.push(LogInput::Checkpointed(durable.offsets));
        Ok(inputs)
    }

    /// Returns true if the disk has room for a checkpoint. A checkpoint without enough room would stop the
    /// storage. The store's estimate of the data to be written is usually much too high. While disk space is
    /// short, the real size is smaller than the space that states leave free, so that much free space is
    /// enough.
    fn has_room(&self) -> bool {
        let needed = self.shared.store.disk_use().unwritten_bytes;
        let space = self.shared.disk.space();
        space.free_bytes >= needed.min(state_headroom(space.reserve_bytes))
    }

    /// Returns the space of removed entries to the disk.
    fn compact(&self) -> Result<(), StateError> {
        let pressure = match self.shared.disk.space().level {
            SpaceLevel::Ample => DiskPressure::None,
            SpaceLevel::Scarce => DiskPressure::Moderate,
            SpaceLevel::Low | SpaceLevel::Exhausted => DiskPressure::High,
        };
        for _ in 0..COMPACT_FILES {
            if !self.shared.store.compact(pressure)? {
                break;
            }
        }
        Ok(())
    }

    /// Checks a part of the stored data for damage. Pauses after a complete check, because a small store
    /// would otherwise be read all the time.
    fn scrub(&mut self) -> Result<Vec<Damage>, StateError> {
        if self.scrub_pause > 0 {
            self.scrub_pause -= 1;
            return Ok(Vec::new());
        }
        let scrubbed = self.shared.store.scrub(SCRUB_UNITS)?;
        self.scrub_pause = if scrubbed.is_complete { SCRUB_PAUSE_STEPS } else { 0 };
        Ok(scrubbed.damages)
    }

    /// Deletes damaged data. The affected replicas have been out of service since the damage was noted.
    fn repair(&self, damage: &Damage) -> Result<(), StateError> {
        if let Some(state) = damage.replica
            && let Some(key) = self.shared.key_of(state)
        {
            let slot = self.shared.slot(key);
            let mut slot = slot.lock();
            *slot = None;
            ignore_damage(self.shared.store.drop_replica(state))?;
        }
        ignore_damage(self.shared.store.replace_damaged(damage))
    }
}

/// Ignores errors caused by damage: data that is already damaged is no reason to stop.
fn ignore_damage(outcome: Result<(), StateError>) -> Result<(), StateError> {
    match outcome {
        Err(StateError::Damaged(_)) => Ok(()),
        outcome => outcome,
    }
}
