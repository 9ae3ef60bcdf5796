//! Copying replicas into a store.

use std::sync::Arc;

use bytes::Bytes;

use super::Inner;
use super::file::StateFile;
use super::record::{Generation, Row};
use super::space::cost_bytes;
use crate::state_store::{Digest, Install, ReplicaKey, WriteError, check_entries};

/// A new generation of entries that will replace those of a replica.
#[derive(Debug)]
pub(super) struct FileInstall {
    inner: Arc<Inner>,
    file: Arc<StateFile>,
    replica: ReplicaKey,
    generation: Generation,
    /// The generation that may be replaced.
    replaced: Option<Generation>,
    /// Digest of the pushed entries.
    digest: Digest,
}

impl FileInstall {
    pub(super) fn begin(inner: Arc<Inner>, replica: ReplicaKey) -> Result<Self, WriteError> {
        let file = inner.file_of(replica);
        let admitted = inner.admit(cost_bytes(0, 0))?;
        let (generation, replaced) = file.begin_install(replica)?;
        drop(admitted);
        Ok(FileInstall { inner, file, replica, generation, replaced, digest: Digest::default() })
    }
}

impl Install for FileInstall {
    fn push(&mut self, entries: &[(Bytes, Bytes)]) -> Result<(), WriteError> {
        let bytes = check_entries(entries)?;
        let _admitted = self.inner.admit(cost_bytes(entries.len(), bytes))?;
        self.digest = self.file.push_installed(self.replica, self.generation, entries, self.digest)?;
        Ok(())
    }

    fn finish(self: Box<Self>, expected: Digest) -> Result<(), WriteError> {
        if (Digest { applied_offset: expected.applied_offset, ..self.digest }) != expected {
            return Err(WriteError::Different { pushed: self.digest.entries, expected: expected.entries });
        }
        let _admitted = self.inner.unwritten.admit(cost_bytes(0, 0));
        let row = Row { generation: self.generation, digest: expected };
        self.file.finish_install(self.replica, self.replaced, row)
    }
}

impl Drop for FileInstall {
    fn drop(&mut self) {
        self.file.end_install(self.generation);
    }
}
