//! Progress of the copies that a node receives.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use clusterkit_wire::grpc::migration::v1::{CheckMigrationStatusResponse, MigrationState};
use parking_lot::Mutex;

use super::fence::Fence;

/// The latest copy of each partition that this node has received. Bounded by the number of partitions.
#[derive(Debug, Default)]
pub(super) struct CopyProgress(Mutex<BTreeMap<PartitionId, CheckMigrationStatusResponse>>);

impl CopyProgress {
    pub(super) fn status(&self, partition: PartitionId) -> CheckMigrationStatusResponse {
        let state = MigrationState::None.into();
        self.0.lock().get(&partition).cloned().unwrap_or_else(|| CheckMigrationStatusResponse {
            state,
            ..CheckMigrationStatusResponse::default()
        })
    }
}

/// A copy that is being received. Counts as failed if it is dropped before its state is `Done`.
#[derive(Debug)]
pub(super) struct IncomingCopy {
    journal: Arc<CopyProgress>,
    pub(super) partition: PartitionId,
    pub(super) progress: CheckMigrationStatusResponse,
}

impl IncomingCopy {
    pub(super) fn begin(journal: &Arc<CopyProgress>, fence: &Fence) -> Self {
        let progress = CheckMigrationStatusResponse {
            state: MigrationState::Running.into(),
            epoch: fence.epoch.0,
            source: fence.source.to_string(),
            ..CheckMigrationStatusResponse::default()
        };
        let copying = Self { journal: Arc::clone(journal), partition: fence.partition, progress };
        copying.note();
        copying
    }

    /// Records that the store has written more entries.
    pub(super) fn took(&mut self, keys: usize, bytes: usize, key_last: Bytes) {
        self.progress.keys_received += keys as u64;
        self.progress.bytes_received += bytes as u64;
        self.progress.last_key = Some(key_last);
        self.note();
    }

    fn note(&self) {
        self.journal.0.lock().insert(self.partition, self.progress.clone());
    }
}

impl Drop for IncomingCopy {
    fn drop(&mut self) {
        if self.progress.state() != MigrationState::Done {
            self.progress.set_state(MigrationState::Failed);
        }
        self.note();
    }
}
