//! Answers queries with [`ReadConsistency::Any`] on a restarted node that can't find a majority of its
//! cluster. The responses come from the replicas that the previous run left on the disk.
//!
//! The node can't know whether these replicas are current, so the responses are marked as stale. Nothing is
//! written, and no messages from other nodes are handled, until the node is a member of its cluster and the
//! engine takes over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clusterkit::ClusterKit;
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{FetchToken, LogTime, ReadConsistency, ReadId, RecoveredReplica, ReplicaKey};

use crate::engine::{Input, ReadReply, ReadRequest};
use crate::error::QueryError;
use crate::limits::TURN_MAX;
use crate::options::QueryResponse;
use crate::shards::Inbox;
use crate::shared::Shared;
use crate::storage::{
    Batch, LogInput, QUEUED_BYTES_MAX, QueryResult, QueuedQuery, SpaceLevel, StateInput, StorageEvent,
    StorageHandles,
};

/// How often a starting node checks whether it has to answer queries alone.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Size of the records that are applied in one step, in bytes.
const STEP_BYTES: usize = 1 << 20;

/// The replicas of the previous run in one shard, until its engine runs.
pub(crate) struct OfflineReader {
    shared: Arc<Shared>,
    storage: StorageHandles,
    node: ClusterKit,
    recovered: BTreeMap<ReplicaKey, RecoveredReplica>,
    /// The replica that is applying committed records.
    applying: Option<ReplicaKey>,
    /// Offset after the last record of its batch.
    batch_end: u64,
    /// Replicas whose committed records can't be read. They answer from the state that they have.
    unreadable: BTreeSet<ReplicaKey>,
    damaged: BTreeSet<ReplicaKey>,
    queries: BTreeMap<ReadId, PendingQuery>,
    /// Counts down, so that the engine never takes a late response for one of its own.
    read_next: ReadId,
}

struct PendingQuery {
    partition: PartitionId,
    reply: ReadReply,
    /// Dropped with this struct, which shows the storage that the client no longer waits for the response.
    awaited: Arc<()>,
}

impl OfflineReader {
    pub(crate) fn new(
        shared: Arc<Shared>,
        storage: StorageHandles,
        node: ClusterKit,
        recovered: BTreeMap<ReplicaKey, RecoveredReplica>,
    ) -> Self {
        Self {
            shared,
            storage,
            node,
            recovered,
            applying: None,
            batch_end: 0,
            unreadable: BTreeSet::new(),
            damaged: BTreeSet::new(),
            queries: BTreeMap::new(),
            read_next: ReadId(u64::MAX),
        }
    }

    /// Answers queries until the node is a member of its cluster. Returns the recovered replicas for the
    /// engine, or `None` if the node stops first.
    pub(crate) async fn serve(mut self, inbox: &mut Inbox) -> Option<BTreeMap<ReplicaKey, RecoveredReplica>> {
        while self.node.protocol().last_known_topology().is_none() {
            tokio::select! {
                () = self.shared.stop.cancelled() => return None,
                ready = self.node.ready() => return ready.is_ok().then_some(self.recovered),
                () = self.shared.sleep(CHECK_EVERY) => {}
            }
        }
        if inbox.shard.index() == 0 {
            tracing::warn!(
                target: "clusterkit::data",
                "no majority of the cluster found; until there is one, this node only answers queries with `read=any`, from the data of its previous run; start the other nodes, check the network, or set the seeds if addresses have changed"
            );
        }
        loop {
            let is_ready = self.node.protocol().is_ready();
            if !is_ready {
                self.apply_more();
            }
            let is_idle = self.applying.is_none();
            tokio::select! {
                biased;
                _ = self.shared.stop.run_until_cancelled(self.node.stopped()) => return None,
                ready = self.node.ready(), if is_idle => return ready.is_ok().then(|| self.hand_over(inbox)),
                () = inbox.events.ready() => {
                    for event in inbox.events.take(TURN_MAX) {
                        self.handle_event(event);
                    }
                }
                // Queries wait until all committed records are applied.
                Some(input) = inbox.inputs.recv(), if is_idle => self.handle_input(input),
            }
        }
    }

    fn hand_over(self, inbox: &Inbox) -> BTreeMap<ReplicaKey, RecoveredReplica> {
        // The storage reports damage only once, and the engine has to know it.
        for key in self.damaged {
            inbox.events.push(StorageEvent::Damaged { key });
        }
        self.recovered
    }

    /// Lets the next replica apply its committed records, if a replica is behind.
    fn apply_more(&mut self) {
        if self.applying.is_some() || self.storage.disk.space().level >= SpaceLevel::Low {
            return;
        }
        let is_behind = |(key, replica): &(&ReplicaKey, &RecoveredReplica)| {
            replica.applied < replica.commit && self.is_usable(**key) && !self.unreadable.contains(*key)
        };
        let Some((&key, replica)) = self.recovered.iter().find(is_behind) else { return };
        self.applying = Some(key);
        let (token, range) = (FetchToken::Apply, replica.applied..replica.commit);
        self.storage.log.push(LogInput::Fetch { key, token, range, bytes_max: STEP_BYTES });
    }

    fn handle_event(&mut self, event: StorageEvent) {
        match event {
            StorageEvent::Applied { key, end, .. } => {
                self.change(key, |replica| replica.applied = end);
                self.applying.take_if(|applying| *applying == key && end == self.batch_end);
            }
            StorageEvent::Damaged { key } => {
                self.damaged.insert(key);
                self.applying.take_if(|applying| *applying == key);
            }
            StorageEvent::QueryDone { read, result, .. } => {
                if let Some(PendingQuery { partition, reply, .. }) = self.queries.remove(&read) {
                    let result = result.map(|result| self.to_response(partition, result));
                    // The client may be gone.
                    drop(reply.send(result));
                }
            }
            StorageEvent::Failed(error) => self.shared.fail(&error),
            StorageEvent::Fetched { key, records, .. } if records.is_empty() => {
                self.unreadable.insert(key);
                self.applying.take_if(|applying| *applying == key);
            }
            StorageEvent::Fetched { key, first, records, .. } => {
                if self.applying == Some(key) {
                    self.batch_end = first + records.len() as u64;
                }
                self.storage.states.push(StateInput::Apply(Batch::new(key, first, records)));
            }
            StorageEvent::Released { key, start } => self.change(key, |replica| replica.log_start = start),
            StorageEvent::Durable(_) | StorageEvent::SpaceChanged => {}
        }
    }

    fn change(&mut self, key: ReplicaKey, change: impl FnOnce(&mut RecoveredReplica)) {
        self.recovered.get_mut(&key).map(change);
    }

    fn to_response(&self, partition: PartitionId, result: QueryResult) -> QueryResponse {
        let QueryResult { response, applied, time, .. } = result;
        let topology = self.node.protocol().last_known_topology();
        let epoch =
            topology.and_then(|topology| Some(topology.partition(partition)?.epoch)).unwrap_or_default();
        QueryResponse { epoch, applied, time, response }
    }

    /// Handles a query with [`ReadConsistency::Any`]. All other inputs are dropped.
    fn handle_input(&mut self, input: Input) {
        let Input::Read { partition, read: ReadRequest { read: ReadConsistency::Any, query, .. }, reply } =
            input
        else {
            return;
        };
        let Some(key) = self.key_of(partition) else {
            return drop(reply.send(Err(QueryError::Unavailable)));
        };
        self.queries.retain(|_, query| !query.reply.is_closed());
        if self.storage.query_queue.bytes() > QUEUED_BYTES_MAX {
            return drop(reply.send(Err(QueryError::Overloaded)));
        }
        let read = self.read_next;
        self.read_next.0 -= 1;
        let pending = PendingQuery { partition, reply, awaited: Arc::default() };
        let is_awaited = Arc::downgrade(&pending.awaited);
        self.queries.insert(read, pending);
        self.storage.query_queue.push(QueuedQuery { key, read, query, time: LogTime(0), is_awaited });
    }

    /// Returns this node's replica of a partition.
    fn key_of(&self, partition: PartitionId) -> Option<ReplicaKey> {
        let topology = self.node.protocol().last_known_topology()?;
        let uid = topology.partition(partition)?.replica(self.node.node_id())?.uid;
        Some(ReplicaKey { partition, uid }).filter(|key| self.is_usable(*key))
    }

    /// Returns true if a replica is undamaged and has data. A replica that was still being created would
    /// answer that nothing exists.
    fn is_usable(&self, key: ReplicaKey) -> bool {
        let has_data = |found: &RecoveredReplica| !found.is_damaged() && found.applied.max(found.commit) > 0;
        !self.damaged.contains(&key) && self.recovered.get(&key).is_some_and(has_data)
    }
}
