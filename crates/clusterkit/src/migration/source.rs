//! Reads the entries of a partition and sends them to another node.

use std::sync::Arc;

use bytes::Bytes;
use clusterkit_wire::grpc::migration::{checksum, v1};
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::fence::Fence;
use super::limits::{BATCH_BYTES_MAX, ENTRY_BYTES_MAX};
use super::refusal;
use super::store::{Entry, Page};
use super::{Inner, acquire_permit};
use crate::handle::ClusterKit;

/// Reads a partition in batches. The next batch is read after the previous one was sent and when the rate
/// limit allows it.
pub(super) struct MigrationSource {
    migration: Arc<Inner>,
    node: ClusterKit,
    fence: Fence,
    /// The key after which the next batch begins.
    after: Option<Bytes>,
    /// Maximum number of entries in a batch.
    keys_max: usize,
    /// Checksum of all entries that have been sent.
    checksum: u32,
    /// Number of entries that have been sent.
    keys_sent: u64,
    /// True after the final message.
    is_over: bool,
    /// Permit that limits the number of concurrent copies.
    _permit: OwnedSemaphorePermit,
}

impl MigrationSource {
    /// Waits until another copy may start. A `batch_size` of 0 means the largest batches that the rate
    /// allows.
    pub(super) async fn begin(
        migration: &Arc<Inner>,
        node: &ClusterKit,
        fence: Fence,
        after: Option<Bytes>,
        batch_size: usize,
    ) -> Self {
        let keys_max = match (batch_size, migration.rate.batch_keys()) {
            (0, most) => most,
            (wanted, most) => wanted.min(most),
        };
        let (migration, node, _permit) =
            (Arc::clone(migration), node.clone(), acquire_permit(&migration.sources).await);
        let (checksum, keys_sent, is_over) = (0, 0, false);
        Self { migration, node, fence, after, keys_max, checksum, keys_sent, is_over, _permit }
    }

    /// Returns all entries as messages, followed by the final message that confirms completeness.
    pub(super) fn messages(self) -> impl Stream<Item = Result<v1::KeyValue, Status>> + Send + 'static {
        let batches = stream::try_unfold(self, |mut source| async move {
            if source.is_over {
                return Ok::<_, Status>(None);
            }
            let batch = source.batch().await?;
            Ok(Some((source.seal(batch), source)))
        });
        batches.map_ok(|batch| stream::iter(batch).map(Ok)).try_flatten()
    }

    /// Reads the next entries. Returns an empty list at the end of the partition.
    async fn batch(&mut self) -> Result<Vec<Entry>, Status> {
        let copier = self.fence.check_at_source(&self.node.topology())?;
        let partition = self.fence.partition;
        let (keys_max, bytes_max) = (self.keys_max, BATCH_BYTES_MAX);
        let page = Page { partition, after: self.after.clone(), keys_max, bytes_max, copier };
        let read = self.migration.store.read(&page).await;
        // If a hook has deleted the data during the read, an empty page isn't the end of the partition.
        self.fence.check_at_source(&self.node.topology())?;
        let entries = read.map_err(|error| refusal::store_failed(self.node.node_id(), &*error))?;
        for entry in &entries {
            if entry.bytes() > ENTRY_BYTES_MAX {
                let bytes = entry.bytes();
                return Err(Status::out_of_range(format!(
                    "cannot copy {partition}: an entry has {bytes} bytes (limit {ENTRY_BYTES_MAX}); split the entry"
                )));
            }
            if self.after.as_ref().is_some_and(|last| *last >= entry.key) {
                let message = format!(
                    "the store returned the entries of {partition} out of order; return them sorted by key"
                );
                return Err(Status::internal(message));
            }
            self.after = Some(entry.key.clone());
        }
        let shared = self.node.shared();
        let now = shared.now();
        let (keys, bytes) = (entries.len(), entries.iter().map(Entry::bytes).sum());
        let Inner { rate, free_at, .. } = &*self.migration;
        let turn = rate.book(&mut free_at.lock(), now, keys, bytes);
        tokio::select! {
            () = shared.settings.clock.sleep_until(turn) => Ok(entries),
            () = shared.stop.cancelled() => Err(refusal::stopping()),
        }
    }

    /// Converts entries to messages, each with the checksum of all entries up to it. Without entries, returns
    /// the final message.
    fn seal(&mut self, entries: Vec<Entry>) -> Vec<v1::KeyValue> {
        let partition = self.fence.partition;
        if entries.is_empty() {
            self.is_over = true;
            let (checksum, keys) = (self.checksum, Some(self.keys_sent));
            return vec![v1::KeyValue { partition: partition.0, checksum, keys, ..v1::KeyValue::default() }];
        }
        self.keys_sent += entries.len() as u64;
        let mut messages = Vec::with_capacity(entries.len());
        for entry in entries {
            let mut message = entry.into_message(partition);
            self.checksum = checksum(self.checksum, &message);
            message.checksum = self.checksum;
            messages.push(message);
        }
        messages
    }
}
