//! The partition hooks: copy a replica, activate it on the leader, and release it.

use std::sync::Arc;

use clusterkit::hooks::{Activate, CatchUp, HookError, HookResult, PartitionHandler, Prepare, Release};
use clusterkit::migration::{self, Migration, Page, PartitionStore, Size};
use clusterkit::{Node, Partition, PartitionId};
use futures_util::future::join_all;

use crate::limits::COPY_PAUSE;
use crate::quorum;
use crate::store::{Store, StoreError};

/// Replicas from which a new replica is copied, so that it gets all acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyFrom {
    /// The leader, since it takes all writes.
    Leader,
    /// As many in-sync replicas as a read needs. Clients write the replicas themselves and a majority is
    /// enough, so no single replica is sure to have all acknowledged writes.
    Majority,
}

/// Partition hooks of the examples. They manage the replicas in the store of this node.
#[derive(Debug)]
pub struct ReplicaHooks {
    store: Arc<Store>,
    migration: Migration,
    from: CopyFrom,
}

impl ReplicaHooks {
    /// Creates the hooks for `store`, whose partitions are copied by `migration`.
    #[must_use]
    pub fn new(store: Arc<Store>, migration: Migration, from: CopyFrom) -> Self {
        Self { store, migration, from }
    }

    /// Copies from enough replicas that together they have all acknowledged writes. If they differ in a
    /// key, the newer version wins.
    async fn copy_majority(&self, stage: &CatchUp) -> Result<(), CopyError> {
        let topology = stage.context.topology();
        let record = topology.partition(stage.partition).ok_or(CopyError::NotEnough)?;
        // A tainted member counts although it may be empty: no other replica is known to have its writes, so waiting wouldn't help.
        let is_in_sync = |source: &&Arc<Node>| record.in_sync.contains(&source.id);
        let sources = stage.sources.iter().filter(is_in_sync);
        let copies = sources.map(|source| self.migration.copy(stage, source));
        let copied = join_all(copies).await.into_iter().filter(Result::is_ok).count();
        if copied >= needed(record) { Ok(()) } else { Err(CopyError::NotEnough) }
    }
}

fn needed(record: &Partition) -> usize {
    quorum::for_read(record.replicas.len(), record.in_sync.len())
}

impl PartitionHandler for ReplicaHooks {
    /// Creates the replica in the store, which accepts writes for it from now on.
    async fn prepare(&self, stage: Prepare) -> HookResult {
        self.store.open(stage.partition, stage.uid);
        Ok(())
    }

    /// Copies the partition. If that fails, the hook is called again after [`COPY_PAUSE`]; until then the
    /// replica is not in sync.
    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        if self.from == CopyFrom::Leader {
            return self.migration.catch_up(&stage).await;
        }
        tokio::select! {
            copied = self.copy_majority(&stage) => copied.map_err(|_| HookError::defer(COPY_PAUSE)),
            () = stage.context.cancelled().cancelled() => Err(HookError::defer(COPY_PAUSE)),
        }
    }

    /// Refuses writes of older leaders from now on.
    async fn activate(&self, stage: Activate) -> HookResult {
        Ok(self.store.activate(stage.partition, stage.epoch)?)
    }

    /// Deletes the data of this replica, but not of a newer replica of the same partition.
    async fn release(&self, stage: Release) -> HookResult {
        self.store.close(stage.partition, stage.uid);
        Ok(())
    }
}

/// Lets ClusterKit copy partitions of this store. Entries and tombstones are sent as JSON.
impl PartitionStore for Store {
    type Error = CopyError;

    async fn read(&self, page: &Page) -> Result<Vec<migration::Entry>, CopyError> {
        let after = page.after.as_deref().map(std::str::from_utf8).transpose()?;
        Ok(self.copy(page, after)?)
    }

    async fn write(&self, partition: PartitionId, entries: Vec<migration::Entry>) -> Result<(), CopyError> {
        let read = |entry: &migration::Entry| {
            Ok((std::str::from_utf8(&entry.key)?.to_owned(), serde_json::from_slice(&entry.value)?))
        };
        let entries = entries.iter().map(read).collect::<Result<_, CopyError>>()?;
        Ok(self.merge(partition, entries)?)
    }

    async fn clear(&self, partition: PartitionId) -> Result<(), CopyError> {
        Ok(Self::clear(self, partition)?)
    }

    async fn size(&self, partition: PartitionId) -> Result<Size, CopyError> {
        Ok(Self::size(self, partition)?)
    }
}

/// A copy failed. Entries copied so far stay in the store, which is harmless.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// A received key is not UTF-8, so it is not from this store.
    #[error("a received key is not valid UTF-8")]
    Key(#[from] std::str::Utf8Error),
    /// Too few in-sync replicas could be copied.
    #[error("too few in-sync replicas could be copied")]
    NotEnough,
    /// This node no longer holds a replica of the partition.
    #[error("the store refused the copy")]
    Store(#[from] StoreError),
    /// A received value is not an entry of this store.
    #[error("a received value is not valid")]
    Value(#[from] serde_json::Error),
}
