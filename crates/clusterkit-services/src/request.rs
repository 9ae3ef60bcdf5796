//! How the stores send requests to partitions: options and errors that all services share.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_api::graph::json::ReachedLimit;
use clusterkit_api::graph::{InvalidQuery, RefusedOperation};
use clusterkit_api::kv::limits::GATHERED_BYTES_MAX;
use clusterkit_api::kv::{KvRefusal, RefusedWrite};
use clusterkit_api::queue::QueueRefusal;
use clusterkit_api::{LogPosition, Namespace, Reply, ResponseError, ServiceRequest, ServiceResponse};
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{Ack, SessionRequest};
use clusterkit_core::text::without_advice;
use clusterkit_core::time::Instant;
use clusterkit_data::{Data, QueryError, ReadConsistency, ReadOptions, WriteError, WriteOptions};
use futures_util::stream::{self, StreamExt};

/// How a request is carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestOptions {
    /// The namespace, `default` by default.
    pub namespace: Namespace,
    /// For reads: how recent the response must be, linearizable by default.
    pub read: ReadConsistency,
    /// For writes: which replicas must have the write before it is acknowledged, all in-sync replicas by default.
    pub ack: Ack,
    /// For writes: the session's request that this is, so that the write takes effect once however often it is sent.
    pub session: Option<SessionRequest>,
    /// Maximum duration of the request, 5 s by default.
    pub deadline: Duration,
    /// Whether this node may forward the request to the leader, true by default.
    pub forward: bool,
    /// Whether this node may repeat a write when the leader fails, true by default; see [`WriteOptions::repeat`].
    pub repeat: bool,
}

impl Default for RequestOptions {
    fn default() -> Self {
        let WriteOptions { ack, request, deadline, forward, repeat } = WriteOptions::default();
        let (namespace, read) = (Namespace::default(), ReadConsistency::default());
        Self { namespace, read, ack, session: request, deadline, forward, repeat }
    }
}

impl RequestOptions {
    /// Returns the options of background work in the partitions that this node leads.
    pub fn of_leader(deadline: Duration) -> Self {
        Self { read: ReadConsistency::Leader, deadline, forward: false, repeat: false, ..Self::default() }
    }

    /// Returns the options for a request to this number of partitions. No node leads all of several partitions, so
    /// such a request is always forwarded.
    pub(crate) fn across(&self, partitions: u32) -> Self {
        Self { forward: self.forward || partitions > 1, ..self.clone() }
    }

    /// Returns the same options with the time that is left until a deadline, or an error after the deadline.
    pub(crate) fn until(&self, deadline: Instant, data: &Data) -> Result<Self, QueryError> {
        let left = deadline.since(data.now());
        if left.is_zero() {
            Err(QueryError::Unavailable)
        } else {
            Ok(Self { deadline: left, ..self.clone() })
        }
    }

    /// Returns a function that tells whether all nodes that could serve this read of a partition are down at the moment.
    pub(crate) fn down_partitions(&self, data: &Data) -> impl Fn(PartitionId) -> bool + use<> {
        #[expect(
            clippy::redundant_closure_for_method_calls,
            reason = "this crate can't name the type of a node"
        )]
        let topology = data.node().map(|node| node.topology());
        let needs_leader = matches!(self.read, ReadConsistency::Leader | ReadConsistency::Linearizable);
        move |partition| {
            let Some(topology) = &topology else { return false };
            topology.partition(partition).is_some_and(|partition| {
                !partition
                    .holders()
                    .any(|node| topology.is_live(node) && (!needs_leader || partition.is_led_by(node)))
            })
        }
    }

    /// Sends a command to a partition. There is no response if the write is acknowledged before it is carried out.
    pub(crate) async fn write<C: ServiceRequest, R: ServiceResponse>(
        &self,
        data: &Data,
        partition: PartitionId,
        command: &C,
    ) -> Result<Reply<Option<R>>> {
        let Self { ack, session: request, deadline, forward, repeat, .. } = *self;
        let options = WriteOptions { ack, request, deadline, forward, repeat };
        let written = data.write(partition, command.encode(&self.namespace), &options).await?;
        let value = written.response.as_deref().map(R::decode).transpose()?;
        let position = LogPosition { partition, epoch: written.epoch, end: written.offset + 1 };
        Ok(Reply { value, position, replayed: written.replayed })
    }

    /// Sends a query to a partition.
    pub(crate) async fn query<Q: ServiceRequest, R: ServiceResponse>(
        &self,
        data: &Data,
        partition: PartitionId,
        query: &Q,
    ) -> Result<Reply<R>> {
        let Self { read, deadline, forward, .. } = *self;
        let options = ReadOptions { read, deadline, forward };
        let found = data.query(partition, query.encode(&self.namespace), &options).await?;
        let position = LogPosition { partition, epoch: found.epoch, end: found.applied };
        Ok(Reply::new(R::decode(&found.response)?, position))
    }
}

/// Error of a request to a service.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// The keys or ids of an atomic request are in different partitions. Use the same tag for all of them, such as `{user1}.a`.
    /// Nothing changed.
    #[error(
        "the atomic request spans several partitions; use keys or ids with the same tag, as in {{user1}}.a"
    )]
    CrossPartition {
        /// Partition of the first key or id.
        first: PartitionId,
        /// Partition of another key or id.
        other: PartitionId,
    },
    /// The cursor doesn't belong to this query. Start again without a cursor.
    #[error("the cursor doesn't belong to this query; start again without a cursor")]
    CursorInvalid,
    /// A change of nodes or edges was refused. Nothing changed.
    #[error(transparent)]
    Graph(#[from] RefusedOperation),
    /// A request for keys and values was refused. Nothing changed.
    #[error(transparent)]
    Kv(#[from] RefusedWrite),
    /// A graph query reached a limit before it was complete. Narrow the query, or accept an incomplete result with
    /// [`GraphQuery::partial`](clusterkit_api::graph::GraphQuery::partial).
    #[error("{0}")]
    LimitReached(ReachedLimit),
    /// One partition refused its part of an enqueue or of a change of an index, and others may have carried out theirs.
    /// Repeat an enqueue only in a session, or if the jobs have idempotency keys.
    #[error(
        "one partition refused its part: {}; other partitions may have carried out theirs, so repeat an \
         enqueue only if its jobs have idempotency keys",
        without_advice(&.0.to_string())
    )]
    PartlyRefused(Box<Self>),
    /// The read failed.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The graph query is invalid. It wasn't carried out.
    #[error(transparent)]
    QueryInvalid(#[from] InvalidQuery),
    /// A request to a queue was refused. Nothing changed.
    #[error(transparent)]
    Queue(#[from] QueueRefusal),
    /// The response has an unknown format. The request may have taken effect.
    #[error(
        "the response has an unknown format; the request may have taken effect; check that no other \
         request had the same session and number, and check the versions of the nodes"
    )]
    Response(#[from] ResponseError),
    /// The requested values have more than [`GATHERED_BYTES_MAX`] bytes together, or exceed the limit of the call, and this value was left out. Request fewer keys
    /// at a time.
    #[error(
        "the values exceed {} MiB together, or a lower limit that the call set; request fewer keys at a time, \
         or raise that lower limit",
        GATHERED_BYTES_MAX >> 20
    )]
    ResponseTooLarge,
    /// The write failed or wasn't confirmed.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// The result of a request to a service.
pub type Result<T, E = ServiceError> = std::result::Result<T, E>;

/// Error for a response that doesn't match the request.
pub(crate) const UNEXPECTED: ServiceError = ServiceError::Response(ResponseError::Malformed);

impl From<KvRefusal> for ServiceError {
    fn from(refusal: KvRefusal) -> Self {
        Self::Kv(refusal.into())
    }
}

/// Groups the items of a request, for example by partition. Each group has the positions of its items in the
/// request.
pub(crate) fn grouped<K: Ord, T>(
    items: impl IntoIterator<Item = (K, T)>,
) -> BTreeMap<K, (Vec<usize>, Vec<T>)> {
    let mut groups: BTreeMap<K, (Vec<usize>, Vec<T>)> = BTreeMap::new();
    for (position, (key, item)) in items.into_iter().enumerate() {
        let (positions, items) = groups.entry(key).or_default();
        positions.push(position);
        items.push(item);
    }
    groups
}

/// Splits the reply to a group into a reply for each item.
pub(crate) fn split<T>(Reply { value, position, replayed }: Reply<Vec<T>>) -> Vec<Reply<T>> {
    value.into_iter().map(|value| Reply { value, position, replayed }).collect()
}

/// Sends the [groups](grouped) of a request, several at once, and returns the result of each item in the order of the
/// request. `send` returns the results of a group in order. If it fails, each item of the group gets the error.
pub(crate) async fn send_grouped<K, T, R, F: Future<Output = Result<Vec<R>>>>(
    groups: BTreeMap<K, (Vec<usize>, Vec<T>)>,
    at_once_max: usize,
    send: impl Fn(K, Vec<T>) -> F,
) -> Vec<Result<R>> {
    let count = groups.values().map(|(positions, _)| positions.len()).sum();
    let mut results: Vec<_> = (0..count).map(|_| Err(UNEXPECTED)).collect();
    let sent = groups.into_iter().map(|(key, (positions, items))| {
        let sent = send(key, items);
        async move { (positions, sent.await) }
    });
    let mut sent = stream::iter(sent).buffer_unordered(at_once_max);
    while let Some((positions, found)) = sent.next().await {
        match found {
            Ok(found) => positions.into_iter().zip(found).for_each(|(at, found)| results[at] = Ok(found)),
            Err(error) => positions.into_iter().for_each(|at| results[at] = Err(error.clone())),
        }
    }
    results
}
