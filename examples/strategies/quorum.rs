//! The client of mode `sync`, which writes all replicas itself and waits for a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use common::http::Http;
use common::limits::{RETRY_PAUSE, SEND_TIMEOUT};
use common::quorum;
use common::replica::{Read, Write};
use common::store::{Entry, ValueVersion};
use common::view::{PartitionView, TopologyCache, TopologyView};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::client::OP_PATIENCE;

/// Maximum number of concurrent writes to replicas. This includes writes that a majority has already
/// accepted.
const SENDS_MAX: usize = 512;

/// A client that replicates its own writes.
///
/// If two clients write the same key at the same time, the later timestamp wins. A client whose write
/// depends on a value it has read must use a greater version than that of the value.
#[derive(Debug)]
pub(crate) struct QuorumClient {
    http: Http,
    views: Arc<TopologyCache>,
    clock: VersionClock,
    sends: Arc<Semaphore>,
}

impl QuorumClient {
    pub(crate) fn new(http: Http, views: Arc<TopologyCache>, number: u64) -> Self {
        let clock = VersionClock { number, last: AtomicU64::new(0) };
        Self { http, views, clock, sends: Arc::new(Semaphore::new(SENDS_MAX)) }
    }

    /// Sets a key. Returns the version of the value, or `None` if the outcome is unknown.
    ///
    /// An attempt without a majority may still have written some replicas. The next attempt uses the same
    /// version, so it completes the first one.
    pub(crate) async fn set(&self, key: &str, value: String) -> Option<ValueVersion> {
        let entry = Entry { version: self.clock.next(), value: Some(value) };
        let deadline = Instant::now() + OP_PATIENCE;
        while Instant::now() < deadline {
            let view = self.views.current();
            if let Some(record) = view.partition_of(key)
                && self.write(&view, record, key, &entry).await
            {
                return Some(entry.version);
            }
            self.views.refresh().await;
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Returns the newest value from a read quorum, which includes every successful write. Returns `None`
    /// if too few replicas respond in time.
    pub(crate) async fn get(&self, key: &str) -> Option<Option<Entry>> {
        let deadline = Instant::now() + OP_PATIENCE;
        while Instant::now() < deadline {
            let view = self.views.current();
            if let Some(record) = view.partition_of(key)
                && let Some(newest) = self.read(&view, record, key).await
            {
                return Some(newest);
            }
            self.views.refresh().await;
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Writes all replicas in parallel. Returns true as soon as a majority has accepted the write.
    async fn write(&self, view: &TopologyView, record: &PartitionView, key: &str, entry: &Entry) -> bool {
        let write = Write {
            partition: record.id,
            routed: record.routed(),
            key: key.to_owned(),
            entry: entry.clone(),
        };
        let mut sends = JoinSet::new();
        for addr in record.replicas.iter().filter_map(|replica| view.addr(&replica.node)) {
            let place = Arc::clone(&self.sends).acquire_owned().await.expect("the semaphore is never closed");
            let (http, addr, write) = (self.http.clone(), addr.to_owned(), write.clone());
            sends.spawn(async move {
                let taken = http.write_copy(&addr, &write, SEND_TIMEOUT).await.is_ok();
                drop(place);
                taken
            });
        }
        let (needed, mut taken) = (quorum::for_write(record.replicas.len()), 0);
        while let Some(ended) = sends.join_next().await {
            taken += usize::from(matches!(ended, Ok(true)));
            if taken == needed {
                // The remaining replicas are written in the background.
                sends.detach_all();
                return true;
            }
        }
        false
    }

    async fn read(&self, view: &TopologyView, record: &PartitionView, key: &str) -> Option<Option<Entry>> {
        let read = Read { partition: record.id, routed: record.routed(), key: key.to_owned() };
        let addrs = record.in_sync.iter().filter_map(|node| view.addr(node));
        let mut asked: FuturesUnordered<_> =
            addrs.map(|addr| self.http.read_copy(addr, &read, SEND_TIMEOUT)).collect();
        let needed = quorum::for_read(record.replicas.len(), record.in_sync.len());
        let mut copies = Vec::new();
        while let Some(answer) = asked.next().await {
            copies.extend(answer.ok());
            if copies.len() == needed {
                return Some(copies.into_iter().flatten().max_by_key(|entry| entry.version));
            }
        }
        None
    }
}

/// Generates increasing versions from the time of day.
#[derive(Debug)]
struct VersionClock {
    /// Client number, which makes versions of different clients distinct.
    number: u64,
    last: AtomicU64,
}

impl VersionClock {
    fn next(&self) -> ValueVersion {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let micros = u64::try_from(since.as_micros()).unwrap_or(u64::MAX);
        let later = |last: u64| Some(micros.max(last + 1));
        let last = self.last.try_update(Ordering::Relaxed, Ordering::Relaxed, later);
        let last = last.expect("a later time is always given");
        ValueVersion(micros.max(last + 1), self.number)
    }
}
