//! Replacing a damaged file with an empty one.
//!
//! First, the damaged file is renamed. Then the manifest marks the file as never checkpointed, so that the
//! next opening creates it again. A crash in between leaves a store that can't be opened because the file is
//! missing; [`RedbStore::set_aside`] repairs that. The damaged file is kept in any case.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::file::StateFile;
use super::manifest::Manifest;
use super::pages::{Identity, Pages};
use super::{Inner, Options, RedbStore, manifest_of, path_of};
use crate::disk::{Disk, DiskError};
use crate::state_store::{Damage, OpenError, StateError};

impl RedbStore {
    /// Sets aside a damaged file that prevented the store from opening, so that the next opening creates an
    /// empty one. The replicas in this file are then missing: copy them from other nodes. The damaged file is
    /// kept under another name, as in [`StateStore::replace_damaged`](crate::state_store::StateStore::replace_damaged). The store
    /// must not be open. Does nothing if the damage is not in a file of this store. Retries are safe.
    pub fn set_aside(
        disk: &dyn Disk,
        dir: &Path,
        options: &Options,
        damage: &Damage,
    ) -> Result<(), OpenError> {
        let mut manifest = manifest_of(disk, dir, options)?;
        let is_named = |number: &u16| damage.path.as_deref() == Some(&path_of(dir, *number));
        let Some(number) = (0..options.file_count).find(is_named) else { return Ok(()) };
        move_aside(disk, dir, number, &mut manifest)?;
        Ok(manifest.write(disk, dir)?)
    }
}

impl StateFile {
    /// Returns true if this file is to be replaced because of the damage. A file that was already replaced isn't
    /// damaged.
    pub(super) fn is_replaced_for(&self, damage: &Damage) -> bool {
        damage.path.as_deref() == Some(&*self.pages.path) && self.pages.is_damaged()
    }
}

impl Inner {
    /// Replaces a damaged file. Snapshots and installations that still use the old file fail from the moment
    /// it is taken out of service.
    pub(super) fn replace_damaged(&self, damage: &Damage) -> Result<(), StateError> {
        self.health.check()?;
        let mut manifest = self.manifest.lock();
        let replaced = (0..).zip(self.files()).find(|(_, file)| file.is_replaced_for(damage));
        let Some((number, old)) = replaced else { return Ok(()) };
        old.pages.take_out_of_service(damage.kind);
        move_aside(&*self.disk, &self.dir, number, &mut manifest).map_err(|error| self.fail(error))?;
        self.write_manifest(&manifest)?;
        let file = self.recreate(Identity { store: manifest.store, file: number })?;
        manifest.synced[usize::from(number)] = file.pages.synced();
        self.write_manifest(&manifest)?;
        *self.files[usize::from(number)].write() = Arc::new(file);
        Ok(())
    }

    fn recreate(&self, identity: Identity) -> Result<StateFile, StateError> {
        let path = path_of(&self.dir, identity.file);
        let pages = Pages::create(&*self.disk, &path, identity, Arc::clone(&self.health));
        let file = StateFile::open(pages.map_err(|error| self.fail(error))?, self.file_cache_bytes)?;
        self.sync_dir()?;
        file.checkpoint()?;
        Ok(file)
    }
}

/// Renames a damaged file, unless it was never checkpointed, and marks it as new in the manifest in memory.
fn move_aside(disk: &dyn Disk, dir: &Path, number: u16, manifest: &mut Manifest) -> Result<(), DiskError> {
    let synced = &mut manifest.synced[usize::from(number)];
    if *synced == 0 {
        return Ok(());
    }
    match disk.rename(&path_of(dir, number), &dir.join(format!("{number:03}.damaged"))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => other?,
    }
    disk.sync_dir(dir)?;
    *synced = 0;
    Ok(())
}
