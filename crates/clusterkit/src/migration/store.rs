//! The interface through which partitions of a program's storage are copied.

use std::error::Error;

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use clusterkit_wire::grpc::migration::v1;

use super::fence::CopyTarget;
use crate::error::BoxError;
use crate::net::BoxFuture;

/// A program's storage, by partition.
///
/// New writes arrive while a partition is being copied. Two rules make sure that the copy is complete:
/// - If there are two values for a key, the newer one must win, whichever arrives last. So
///   [`write`](Self::write) has to compare them, by [`Entry::timestamp`] or by information in the value.
/// - A leader must store a write before it sends it to the other holders. Nodes that copy from the leader
///   then receive it either in the copy or directly.
///
/// The future of a call can be dropped: that of `write` when a copy is interrupted, that of `clear` when the node stops, or
/// `cancel_grace` (1 s by default) after its hook was cancelled.
/// If the work then continues, in a thread or in another process, it must end before a later change of the partition begins.
/// For example, move the guard of a lock into the closure of `spawn_blocking`. Otherwise a late `clear` deletes entries of the next copy.
pub trait PartitionStore: Send + Sync + 'static {
    /// Error of the storage.
    type Error: Error + Send + Sync + 'static;

    /// Returns entries in ascending order of their keys, compared as bytes, within the limits of the page.
    /// [`Page::fill`] applies the limits. Returns an empty list if there are no more entries.
    fn read(&self, page: &Page) -> impl Future<Output = Result<Vec<Entry>, Self::Error>> + Send;

    /// Stores entries. Returns once they are as durable as writes that this program has acknowledged. The
    /// same entries may arrive more than once.
    fn write(
        &self,
        partition: PartitionId,
        entries: Vec<Entry>,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Deletes the entries of a partition before a full copy. Without this, entries that were deleted on
    /// other nodes would reappear. A store that keeps deletions as entries may do nothing.
    fn clear(&self, partition: PartitionId) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns the size of a partition, to show the progress of copies. An estimate is sufficient.
    fn size(&self, partition: PartitionId) -> impl Future<Output = Result<Size, Self::Error>> + Send;
}

/// Object-safe version of [`PartitionStore`], so that the code of copies is compiled only once.
pub(super) trait AnyStore: Send + Sync {
    fn read<'a>(&'a self, page: &'a Page) -> BoxFuture<'a, Result<Vec<Entry>, BoxError>>;
    fn write(&self, partition: PartitionId, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), BoxError>>;
    fn clear(&self, partition: PartitionId) -> BoxFuture<'_, Result<(), BoxError>>;
    fn size(&self, partition: PartitionId) -> BoxFuture<'_, Result<Size, BoxError>>;
}

impl<S: PartitionStore> AnyStore for S {
    fn read<'a>(&'a self, page: &'a Page) -> BoxFuture<'a, Result<Vec<Entry>, BoxError>> {
        Box::pin(async move { Ok(PartitionStore::read(self, page).await?) })
    }

    fn write(&self, partition: PartitionId, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), BoxError>> {
        Box::pin(async move { Ok(PartitionStore::write(self, partition, entries).await?) })
    }

    fn clear(&self, partition: PartitionId) -> BoxFuture<'_, Result<(), BoxError>> {
        Box::pin(async move { Ok(PartitionStore::clear(self, partition).await?) })
    }

    fn size(&self, partition: PartitionId) -> BoxFuture<'_, Result<Size, BoxError>> {
        Box::pin(async move { Ok(PartitionStore::size(self, partition).await?) })
    }
}

/// A key with its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value, in the format of the store.
    pub value: Bytes,
    /// Time of the write, or another number that grows with newer values of a key. 0 if the store doesn't
    /// need it.
    pub timestamp: u64,
}

impl Entry {
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Converts the entry to a message without checksum.
    pub(super) fn into_message(self, partition: PartitionId) -> v1::KeyValue {
        let Self { key, value, timestamp } = self;
        v1::KeyValue { key, value, timestamp, partition: partition.0, ..v1::KeyValue::default() }
    }
}

/// Selects the entries to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The partition.
    pub partition: PartitionId,
    /// Read entries after this key. `None` starts at the beginning.
    pub after: Option<Bytes>,
    /// Maximum number of entries.
    pub keys_max: usize,
    /// Maximum total size of keys and values, in bytes. The first entry may be larger.
    pub bytes_max: usize,
    /// The node that the entries are for.
    pub copier: CopyTarget,
}

impl Page {
    /// Returns the first of `entries`, as many as fit the limits of the page.
    pub fn fill(&self, entries: impl IntoIterator<Item = Entry>) -> Vec<Entry> {
        let mut bytes = 0;
        let fits = |(place, entry): &(usize, Entry)| {
            bytes += entry.bytes();
            *place == 0 || bytes <= self.bytes_max
        };
        let entries = entries.into_iter().take(self.keys_max).enumerate().take_while(fits);
        entries.map(|(_, entry)| entry).collect()
    }
}

/// Size of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Number of entries.
    pub keys: u64,
    /// Total size of keys and values, in bytes.
    pub bytes: u64,
}
