//! Linearizable queries that are answered in the caller's task. This is possible while the leader's lease is
//! published, if everything that the query reads is in memory. All other queries go through the engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit::net::Clock;
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{LogTime, ReadLease, ReplicaKey};

use crate::options::QueryResponse;
use crate::shards::Striped;
use crate::storage::{QueryResult, QueryWorker};

/// Published leases of the partitions that this node leads and that were queried lately.
#[derive(Default)]
pub(crate) struct PublishedLeases(Striped<BTreeMap<PartitionId, Arc<PublishedLease>>>);

struct PublishedLease {
    key: ReplicaKey,
    lease: ReadLease,
    worker: Arc<QueryWorker>,
}

impl PublishedLeases {
    /// Replaces the lease of a replica.
    pub(crate) fn publish(&self, key: ReplicaKey, lease: Option<ReadLease>, worker: &Arc<QueryWorker>) {
        let published = lease.map(|lease| Arc::new(PublishedLease { key, lease, worker: worker.clone() }));
        let before = match published {
            Some(published) => self.0.lock(key.partition).insert(key.partition, published),
            None => self.0.lock(key.partition).remove(&key.partition),
        };
        // Dropped after the table is unlocked.
        drop(before);
    }

    /// Withdraws all leases. The storage can't be closed before that.
    pub(crate) fn clear(&self) {
        self.0.lock_each().for_each(|mut leases| leases.clear());
    }

    /// Answers a query, if possible. Returns `None` if the engine has to answer it.
    pub(crate) fn query(
        &self,
        clock: &dyn Clock,
        partition: PartitionId,
        query: &Bytes,
    ) -> Option<QueryResponse> {
        let initial = self.get(partition)?;
        let now = clock.now();
        if !initial.lease.is_valid(now) {
            return None;
        }
        let QueryResult { response, applied, time, passed } = initial.worker.query_in_memory(
            initial.key,
            query,
            initial.lease.time(now),
            initial.lease.commit,
        )?;
        let current = self.get(partition)?;
        // Before something is shown as expired, the engine may have to commit a record with that time.
        let is_valid = passed == LogTime(0) && current.lease.confirms(&initial.lease, clock.now());
        is_valid.then(|| QueryResponse { epoch: initial.lease.epoch, applied, time, response })
    }

    fn get(&self, partition: PartitionId) -> Option<Arc<PublishedLease>> {
        self.0.lock(partition).get(&partition).cloned()
    }
}
