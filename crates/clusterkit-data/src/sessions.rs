//! Sessions of the node itself, so that it can repeat a client's write after a leader has failed.
//!
//! If a leader fails after a write was sent to it, the write may or may not be in the log. With a session
//! request, the write can be sent again to the next leader and takes effect only once. Clients may use
//! sessions of their own. For writes without a session, the node that received the write uses one of its own
//! sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{SessionId, SessionPool};
use parking_lot::{MappedMutexGuard, MutexGuard};
use tokio::sync::Mutex as AsyncMutex;

use crate::limits::POOL_SESSIONS_MAX;
use crate::shards::Striped;

/// The sessions that this node has open, by partition.
#[derive(Debug, Default)]
pub(crate) struct NodeSessions {
    pools: Striped<BTreeMap<PartitionId, SessionPool<SessionId>>>,
    opening_locks: Striped<BTreeMap<PartitionId, Arc<AsyncMutex<()>>>>,
}

impl NodeSessions {
    /// Locks the pool of a partition.
    pub(crate) fn pool(&self, partition: PartitionId) -> MappedMutexGuard<'_, SessionPool<SessionId>> {
        MutexGuard::map(self.pools.lock(partition), |pools| {
            pools.entry(partition).or_insert_with(|| SessionPool::new(POOL_SESSIONS_MAX))
        })
    }

    /// Returns the lock for opening a session with a partition: one task opens it, and the others wait.
    pub(crate) fn opening_lock(&self, partition: PartitionId) -> Arc<AsyncMutex<()>> {
        self.opening_locks.lock(partition).entry(partition).or_default().clone()
    }
}
