//! Limits that keep one client from slowing down the others.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit::http::ClientId;
use clusterkit_api::kv::limits::{GATHERED_BYTES_MAX, VALUE_BYTES_MAX};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::{CallError, Result};
use crate::code;
use crate::lock::lock;

/// Maximum total weight of the large reads of one client that run at the same time.
const CLIENT_WEIGHT_MAX: usize = 128;
/// Maximum total weight of all large reads that run at the same time.
const NODE_WEIGHT_MAX: usize = 256;
/// Maximum number of reads of single values that one client starts at the same time.
const CLIENT_VALUE_READS_MAX: usize = 64;
/// After this time, the read of a single value no longer counts. It may wait for a failover, which must not delay the
/// client's reads of other partitions.
pub(super) const VALUE_TURN: Duration = Duration::from_millis(250);
/// Maximum number of sessions that one client opens with one partition in [`SESSION_WINDOW`]. A partition keeps 4,096
/// sessions, so it takes minutes to displace one that isn't used in the meantime.
const SESSIONS_PER_WINDOW_MAX: u32 = 128;
const SESSION_WINDOW: Duration = Duration::from_secs(10);

/// How much a request can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadSize {
    /// Little or nothing.
    Small,
    /// The value of a single key.
    Value,
    /// Much data. The weight is about the memory that the read can take while it runs, in MiB, and at most 128.
    Large { weight: u32 },
}

impl ReadSize {
    /// Returns the size of a read of up to `bytes`.
    pub(crate) fn up_to(bytes: usize) -> Self {
        if bytes == 0 { Self::Small } else { Self::Large { weight: bytes.div_ceil(1 << 20) as u32 } }
    }

    /// Returns how much room a client needs for the response, in bytes.
    pub(super) fn response_bytes(self) -> usize {
        match self {
            Self::Small => 0,
            Self::Value => VALUE_BYTES_MAX,
            Self::Large { weight } => GATHERED_BYTES_MAX.min((weight as usize) << 20),
        }
    }
}

/// Lets reads wait for their turn, because their size is known only afterwards. Each client has queues of its own in front
/// of the node's, so a client with many large reads delays others by only a few of them.
#[derive(Debug)]
pub(crate) struct ReadTurns {
    clients: Mutex<HashMap<(ClientId, usize), Weak<Semaphore>>>,
    node: Arc<Semaphore>,
}

/// The permits of a running read.
pub(super) type Turn = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Default for ReadTurns {
    fn default() -> Self {
        Self { clients: Mutex::default(), node: Arc::new(Semaphore::new(NODE_WEIGHT_MAX)) }
    }
}

impl ReadTurns {
    /// Waits until a read may run. The read counts until the result is dropped.
    pub(super) async fn enter(&self, client: ClientId, size: ReadSize, patience: Duration) -> Result<Turn> {
        let permits = async {
            let ReadSize::Large { weight } = size else {
                return Some((self.queue(client, CLIENT_VALUE_READS_MAX).acquire_owned().await.ok()?, None));
            };
            let own = self.queue(client, CLIENT_WEIGHT_MAX).acquire_many_owned(weight).await.ok()?;
            Some((own, Arc::clone(&self.node).acquire_many_owned(weight).await.ok()))
        };
        let busy = || {
            CallError::new(
                code::OVERLOADED,
                "too many reads of this client are waiting; send fewer at a time",
            )
        };
        timeout(patience, permits).await.ok().flatten().ok_or_else(busy)
    }

    /// Returns the client's queue with this number of permits.
    fn queue(&self, client: ClientId, permits: usize) -> Arc<Semaphore> {
        let mut clients = lock(&self.clients);
        clients.get(&(client, permits)).and_then(Weak::upgrade).unwrap_or_else(|| {
            if clients.len() == clients.capacity() {
                clients.retain(|_, queue| queue.strong_count() > 0);
            }
            let queue = Arc::new(Semaphore::new(permits));
            clients.insert((client, permits), Arc::downgrade(&queue));
            queue
        })
    }
}

/// Counts the sessions that each client has opened with each partition.
#[derive(Debug, Default)]
pub(crate) struct SessionOpenings(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    start: Option<Instant>,
    counts: HashMap<(ClientId, PartitionId), u32>,
}

impl SessionOpenings {
    /// Counts a new session. Fails if the client has opened too many.
    pub(crate) fn count(&self, client: ClientId, partition: PartitionId) -> Result<()> {
        let mut window = lock(&self.0);
        if window.start.is_none_or(|start| start.elapsed() >= SESSION_WINDOW) {
            *window = Window { start: Some(Instant::now()), counts: HashMap::new() };
        }
        let count = window.counts.entry((client, partition)).or_default();
        *count = count.saturating_add(1);
        if *count <= SESSIONS_PER_WINDOW_MAX {
            return Ok(());
        }
        Err(CallError::new(
            code::OVERLOADED,
            "this client opens too many sessions; use one session for many requests",
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn client(number: u8) -> ClientId {
        IpAddr::from([192, 0, 2, number]).into()
    }

    #[tokio::test]
    async fn the_large_reads_of_one_client_do_not_delay_another_client() {
        let reads = ReadTurns::default();
        let enter =
            async |number| reads.enter(client(number), ReadSize::Large { weight: 64 }, Duration::ZERO).await;
        let running = [enter(1).await.unwrap(), enter(1).await.unwrap()];
        assert_eq!(enter(1).await.unwrap_err().code(), code::OVERLOADED);
        assert!(enter(2).await.is_ok());
        assert!(reads.enter(client(1), ReadSize::Value, Duration::ZERO).await.is_ok());
        drop(running);
        assert!(enter(1).await.is_ok());
    }

    #[test]
    fn sessions_are_limited_per_client_and_partition() {
        let openings = SessionOpenings::default();
        let open = |number, partition| openings.count(client(number), PartitionId(partition)).is_ok();
        assert_eq!((0..200).filter(|_| open(1, 0)).count(), SESSIONS_PER_WINDOW_MAX as usize);
        assert!(open(1, 1) && open(2, 0));
    }
}
