//! Writes under a lease.

use std::sync::Arc;

use clusterkit::{Lease, LeaseLost, Node, NotReplicated, PartitionId, Permit};
use tokio::sync::Semaphore;

use crate::http::Http;
use crate::limits::{REPLICATION_TIMEOUT, SEND_TIMEOUT, WRITES_BEHIND_MAX};
use crate::replica::Write;
use crate::store::{Change, Entry, RouteVersion, Store, StoreError};

/// Writes to the partitions that this node leads, and replicates the writes. Clones share their state.
#[derive(Debug, Clone)]
pub struct ReplicatedWriter {
    store: Arc<Store>,
    http: Http,
    behind: Arc<Semaphore>,
}

impl ReplicatedWriter {
    /// Creates a writer for the partitions in `store` that this node leads.
    #[must_use]
    pub fn new(store: Arc<Store>, http: Http) -> Self {
        Self { store, http, behind: Arc::new(Semaphore::new(WRITES_BEHIND_MAX)) }
    }

    /// Writes a key, and returns once every replica that may be elected leader has the write. Readers of
    /// this node's replica may see the value earlier, while the outcome of the write is still unknown.
    ///
    /// # Errors
    ///
    /// Returns a [`WriteError`], which says whether the write may still take effect.
    pub async fn write(&self, lease: &Lease, key: &str, change: Change) -> Result<Entry, WriteError> {
        let permit = lease.begin().map_err(WriteError::NotBegun)?;
        let write = self.begin(&permit, lease.partition(), key, change)?;
        self.replicate(permit, &write).await?;
        Ok(write.entry)
    }

    /// Writes a key, and returns once this node has the write. It is replicated in the background, so a
    /// write is lost if this node dies before it was replicated. A handover waits for replication, so
    /// planned changes lose nothing.
    ///
    /// # Errors
    ///
    /// Returns a [`WriteError`], which says whether the write may still take effect.
    pub async fn write_behind(&self, lease: &Lease, key: &str, change: Change) -> Result<Entry, WriteError> {
        // Backpressure: waits here while too many writes are not replicated yet.
        let place = Arc::clone(&self.behind).acquire_owned().await.expect("the semaphore is never closed");
        let permit = lease.begin().map_err(WriteError::NotBegun)?;
        let write = self.begin(&permit, lease.partition(), key, change)?;
        permit.check().map_err(WriteError::Unconfirmed)?;
        let (leader, entry) = (self.clone(), write.entry.clone());
        tokio::spawn(async move {
            // Only this node's replica was promised, so a failed replication is not an error.
            drop(leader.replicate(permit, &write).await);
            drop(place);
        });
        Ok(entry)
    }

    fn begin(
        &self,
        permit: &Permit,
        partition: PartitionId,
        key: &str,
        change: Change,
    ) -> Result<Write, WriteError> {
        let routed = RouteVersion { epoch: permit.epoch(), version: permit.version() };
        let entry =
            self.store.write_as_leader(partition, routed, key, change).map_err(WriteError::Refused)?;
        Ok(Write { partition, routed, key: key.to_owned(), entry })
    }

    /// Sends a write to the other replicas. The local store has it already.
    async fn replicate(&self, permit: Permit, write: &Write) -> Result<(), WriteError> {
        let send = |node: Arc<Node>| async move {
            self.http.write_copy(&node.public_addr, write, SEND_TIMEOUT).await
        };
        permit.replicate(REPLICATION_TIMEOUT, send).await.map_err(WriteError::NotReplicated)
    }
}

/// The write was not acknowledged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Nothing changed. Retry at the current leader.
    #[error("the write was not started: this node does not hold the lease")]
    NotBegun(#[source] LeaseLost),
    /// The write may or may not take effect. Retry at the current leader.
    #[error(transparent)]
    NotReplicated(NotReplicated),
    /// Nothing changed: this store is not ready to lead, or the key has another version than expected.
    /// Retry at the current leader.
    #[error("the store refused the write")]
    Refused(#[source] StoreError),
    /// The write may or may not take effect: this node may have lost the lease before the write was
    /// complete. Retry at the current leader.
    #[error("the lease ended before the write was complete")]
    Unconfirmed(#[source] LeaseLost),
}
