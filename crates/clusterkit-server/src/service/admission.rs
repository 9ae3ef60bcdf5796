//! Limits that keep one client from slowing down the others.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit::http::ClientId;
use clusterkit_api::code;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::{CallError, Result};

/// Maximum total size of the large reads of one client that run at the same time, in bytes. Forwarded requests of other
/// clients wait behind this much data. A read that is larger runs alone.
const CLIENT_READ_BYTES_MAX: usize = 8 << 20;
/// Maximum total size of all large reads that run at the same time, in bytes.
const NODE_READ_BYTES_MAX: usize = 3 * CLIENT_READ_BYTES_MAX;
/// After this time, a large read counts only with its memory. It may wait for a failover, which must not delay the reads of
/// other partitions.
pub(super) const TURN_MAX: Duration = Duration::from_millis(250);
/// Maximum number of sessions that one client opens with one partition in [`SESSION_WINDOW`]. A partition keeps 4,096
/// sessions, so it takes minutes to displace one that isn't used in the meantime.
const SESSIONS_PER_WINDOW_MAX: u32 = 128;
const SESSION_WINDOW: Duration = Duration::from_secs(10);

/// How much a request can read, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadSize {
    /// The read starts at once.
    Small(usize),
    /// The read waits for its turn, and keeps it for at most [`TURN_MAX`].
    Large(usize),
    /// A graph query. It waits in a queue of its own, and keeps its turn until it ends, because it can compute that long.
    Graph(usize),
}

impl ReadSize {
    pub(crate) fn bytes(self) -> usize {
        let (Self::Small(bytes) | Self::Large(bytes) | Self::Graph(bytes)) = self;
        bytes
    }
}

/// Lets large reads wait for their turn. Each client has a queue of its own in front of the node's, so a client with
/// many large reads delays others by only a few of them.
#[derive(Debug)]
pub(crate) struct ReadTurns {
    clients: Mutex<HashMap<ClientId, Weak<Semaphore>>>,
    node: Arc<Semaphore>,
}

/// The permits of a running read.
type ReadPermits = [OwnedSemaphorePermit; 2];

impl Default for ReadTurns {
    fn default() -> Self {
        Self { clients: Mutex::default(), node: Arc::new(Semaphore::new(NODE_READ_BYTES_MAX)) }
    }
}

impl ReadTurns {
    /// Waits until a read of up to `bytes` may run. The read counts until the result is dropped.
    pub(super) async fn enter(
        &self,
        client: ClientId,
        bytes: usize,
        patience: Duration,
    ) -> Result<ReadPermits> {
        let bytes = bytes.min(CLIENT_READ_BYTES_MAX) as u32;
        let permits = async {
            let own = self.queue(client).acquire_many_owned(bytes).await.ok()?;
            Some([own, Arc::clone(&self.node).acquire_many_owned(bytes).await.ok()?])
        };
        timeout(patience, permits).await.ok().flatten().ok_or_else(|| {
            CallError::new(code::OVERLOADED, "too many large reads are waiting; send fewer at a time")
        })
    }

    fn queue(&self, client: ClientId) -> Arc<Semaphore> {
        let mut clients = self.clients.lock();
        clients.get(&client).and_then(Weak::upgrade).unwrap_or_else(|| {
            if clients.len() == clients.capacity() {
                clients.retain(|_, queue| queue.strong_count() > 0);
            }
            let queue = Arc::new(Semaphore::new(CLIENT_READ_BYTES_MAX));
            clients.insert(client, Arc::downgrade(&queue));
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
        let mut window = self.0.lock();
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
            async |number| reads.enter(client(number), CLIENT_READ_BYTES_MAX / 2, Duration::ZERO).await;
        let running = [enter(1).await.unwrap(), enter(1).await.unwrap()];
        assert_eq!(enter(1).await.unwrap_err().code(), code::OVERLOADED);
        assert!(enter(2).await.is_ok());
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
