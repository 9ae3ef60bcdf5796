//! Small files in the data directory that are replaced as a whole whenever their content changes.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clusterkit_core::forming::Candidate;
use clusterkit_core::id::{PartitionId, ReplicaUid};
use clusterkit_storage::checked::{read_checked, write_checked};
use clusterkit_storage::disk::{Disk, DiskLock};
use clusterkit_storage::worker::IoMode;
use clusterkit_wire::versioned;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::task::TaskTracker;

use super::identity::DataDir;
use super::shared::Shared;
use crate::error::{DataDirError, DirResult};

/// Format version of the files, including the identity.
pub(super) const RECORD_VERSION: u8 = 1;

/// Replicas for which the hooks of the embedding program may hold resources.
pub(super) type ReplicaNotes = StoredRecord<Vec<(PartitionId, ReplicaUid)>>;

/// Last known other members of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownMembers {
    /// Members, each with the last address at which it was reached.
    pub(crate) members: Vec<Candidate>,
    /// Time at which this node formed the cluster, in milliseconds since 1970. `None` if the node joined an
    /// existing cluster, or has lost this file.
    pub(crate) formed_at: Option<u64>,
    /// True if an older cluster claimed this node: see
    /// [`StartError::Superseded`](crate::StartError::Superseded).
    pub(crate) is_superseded: bool,
}

/// Reads the file `name` in the data directory `dir`. Returns `None` if it doesn't exist.
pub(crate) fn read<T: DeserializeOwned>(disk: &dyn Disk, dir: &Path, name: &str) -> DirResult<Option<T>> {
    let file = dir.join(name);
    let bytes = read_checked(disk, &file).map_err(|source| DataDirError::of_read(dir, &file, source))?;
    let record = bytes.map(|bytes| versioned::decode(&bytes, RECORD_VERSION..=RECORD_VERSION)).transpose();
    record.map_err(|error| DataDirError::of_decode(&file, error))
}

/// Replaces a file. The new content is durable when the function returns.
pub(crate) fn write<T: Serialize>(disk: &dyn Disk, file: PathBuf, record: &T) -> DirResult<()> {
    write_checked(disk, &file, &versioned::encode(RECORD_VERSION, record))
        .map_err(|source| DataDirError::Write { file, source })
}

/// One file, which contains a `T`.
#[derive(Debug, Clone)]
pub(super) struct StoredRecord<T> {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    name: &'static str,
    io: IoMode,
    /// Lock of the data directory. Held during each write, even if the caller no longer waits for the
    /// write.
    lock: Arc<DiskLock>,
    /// Makes a stop wait for each write, so that the directory is free afterwards.
    tracker: TaskTracker,
    holds: PhantomData<T>,
}

impl<T: Default + Serialize + DeserializeOwned + Send + 'static> StoredRecord<T> {
    pub(super) fn new(shared: &Shared, data_dir: &DataDir, name: &'static str) -> Self {
        let (settings, tracker) = (&shared.settings, shared.tracker.clone());
        let (disk, dir) = (Arc::clone(&settings.disk), settings.data_dir.clone());
        Self { disk, dir, name, io: settings.io.clone(), lock: data_dir.lock(), tracker, holds: PhantomData }
    }

    /// Reads the file. Returns the default value if the file doesn't exist.
    pub(super) fn load(&self) -> DirResult<T> {
        Ok(read(self.disk.as_ref(), &self.dir, self.name)?.unwrap_or_default())
    }

    /// Replaces the file. `notes` are durable when the function returns.
    pub(super) async fn save(&self, notes: T) -> DirResult<()> {
        let (disk, file, lock) = (Arc::clone(&self.disk), self.dir.join(self.name), Arc::clone(&self.lock));
        let running = self.tracker.token();
        // Runs outside the async runtime, because a sync can block.
        let write = move || {
            let written = write(disk.as_ref(), file, &notes);
            drop((lock, running));
            written
        };
        self.io.run(1, write).await
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_sim_disk::SimDisk;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_stop_waits_for_an_abandoned_write() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            let (disk, dir) = (Arc::new(SimDisk::new()), PathBuf::from("/data"));
            disk.create_dir_all(&dir).unwrap();
            let (lock, tracker) = (Arc::new(disk.lock(&dir.join("lock")).unwrap()), TaskTracker::new());
            let record = StoredRecord {
                disk,
                dir,
                name: "number",
                io: IoMode::Threads,
                lock,
                tracker,
                holds: PhantomData,
            };
            let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
            tokio::task::spawn_blocking(move || released.recv());
            assert!(record.save(7_u8).now_or_never().is_none());
            record.tracker.close();
            assert!(record.tracker.wait().now_or_never().is_none());
            release.send(()).unwrap();
            record.tracker.wait().await;
            assert_eq!((record.load().unwrap(), Arc::strong_count(&record.lock)), (7, 1));
        });
    }
}
