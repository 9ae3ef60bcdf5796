//! In-memory storage for tests that can simulate errors.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Mutex;

use bytes::Bytes;
use clusterkit::PartitionId;
use clusterkit::migration::{Entry, Page, PartitionStore, Size};
use tokio::sync::{RwLock, RwLockWriteGuard};

type Entries = BTreeMap<Bytes, Entry>;

#[derive(Debug, Default)]
pub(crate) struct TestStore {
    inner: Mutex<Inner>,
    reads: RwLock<()>,
}

#[derive(Debug, Default)]
struct Inner {
    partitions: BTreeMap<PartitionId, Entries>,
    /// Keys after which pages were read.
    read_after: Vec<(PartitionId, Option<Bytes>)>,
    /// Number of calls that succeed, and number of calls that fail after them.
    works: usize,
    fails: usize,
}

impl TestStore {
    /// Creates a storage with `keys` entries in each of `partitions` partitions.
    pub(crate) fn with(partitions: u32, keys: u64) -> Self {
        let entry = |number: u64| {
            let (key, value) = (format!("key-{number:08}").into(), vec![b'v'; 100].into());
            Entry { key, value, timestamp: number }
        };
        let entries: Entries = (0..keys).map(entry).map(|entry| (entry.key.clone(), entry)).collect();
        let store = Self::default();
        store.inner.lock().unwrap().partitions =
            (0..partitions).map(|number| (PartitionId(number), entries.clone())).collect();
        store
    }

    /// Lets `works` more reads and writes succeed, and the next `fails` fail.
    pub(crate) fn fail(&self, works: usize, fails: usize) {
        let mut inner = self.inner.lock().unwrap();
        (inner.works, inner.fails) = (works, fails);
    }

    /// Lets reads wait until the result is dropped.
    pub(crate) async fn block_reads(&self) -> RwLockWriteGuard<'_, ()> {
        self.reads.write().await
    }

    pub(crate) fn fails_left(&self) -> usize {
        self.inner.lock().unwrap().fails
    }

    pub(crate) fn entries(&self, partition: PartitionId) -> Entries {
        self.inner.lock().unwrap().partitions.get(&partition).cloned().unwrap_or_default()
    }

    /// Returns the keys after which pages of a partition were read, in order.
    pub(crate) fn read_after(&self, partition: PartitionId) -> Vec<Option<Bytes>> {
        let inner = self.inner.lock().unwrap();
        inner.read_after.iter().filter(|(of, _)| *of == partition).map(|(_, after)| after.clone()).collect()
    }
}

impl Inner {
    fn work(&mut self) -> io::Result<()> {
        if self.works > 0 {
            self.works -= 1;
        } else if self.fails > 0 {
            self.fails -= 1;
            return Err(io::Error::other("the store broke"));
        }
        Ok(())
    }
}

impl PartitionStore for TestStore {
    type Error = io::Error;

    async fn read(&self, page: &Page) -> io::Result<Vec<Entry>> {
        drop(self.reads.read().await);
        let mut inner = self.inner.lock().unwrap();
        inner.work()?;
        inner.read_after.push((page.partition, page.after.clone()));
        let Some(entries) = inner.partitions.get(&page.partition) else { return Ok(Vec::new()) };
        let start = page.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = entries.range::<Bytes, _>((start, Bound::Unbounded));
        Ok(page.fill(rest.map(|(_, entry)| entry.clone())))
    }

    async fn write(&self, partition: PartitionId, entries: Vec<Entry>) -> io::Result<()> {
        let mut inner = self.inner.lock().unwrap();
        inner.work()?;
        let held = inner.partitions.entry(partition).or_default();
        for entry in entries {
            let known = held.entry(entry.key.clone()).or_insert_with(|| entry.clone());
            if entry.timestamp > known.timestamp {
                *known = entry;
            }
        }
        Ok(())
    }

    async fn clear(&self, partition: PartitionId) -> io::Result<()> {
        tokio::task::yield_now().await;
        self.inner.lock().unwrap().partitions.remove(&partition);
        Ok(())
    }

    async fn size(&self, partition: PartitionId) -> io::Result<Size> {
        let entries = self.entries(partition);
        let bytes = entries.values().map(|entry| entry.key.len() + entry.value.len()).sum::<usize>();
        Ok(Size { keys: entries.len() as u64, bytes: bytes as u64 })
    }
}
