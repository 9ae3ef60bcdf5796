//! The client of the graph store inside a node.

mod deliver;
mod find;
mod reach;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use clusterkit_api::graph::json::{GraphCheck, GraphCounts, GraphIndexState, GraphResults, ReachedLimit};
use clusterkit_api::graph::{
    Block, ChangedElement, Cid, Edge, ElementId, ElementKind, ElementLookup, GraphCommand, GraphOperation,
    GraphPartitionQuery, GraphPartitionResult, GraphResponse, Layout, Node, PropertyIndex, QueryLimit,
};
use clusterkit_api::{LogPosition, Reply};
use clusterkit_core::id::PartitionId;
use clusterkit_core::time::Instant;
use clusterkit_data::{Data, QueryError, ReadConsistency};
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};

use super::limits::PARTITIONS_AT_ONCE_MAX;
use super::size;
use crate::request::{RequestOptions, Result, ServiceError, UNEXPECTED};

/// The partition that decides whether an index exists. The other partitions follow it.
const INDEX_OWNER: PartitionId = PartitionId(0);

/// The graphs of a cluster. Every node accepts requests for all graphs and forwards them to the leader of the
/// partition. Clones share their state.
///
/// Each node also has to run [`deliver`](Self::deliver).
#[derive(Debug, Clone)]
pub struct GraphStore {
    data: Data,
}

// Writes.
impl GraphStore {
    /// Creates the service for the partitions of a node. Their state machine has to be
    /// [`Services`](crate::Services).
    #[must_use]
    pub fn new(data: Data) -> Self {
        Self { data }
    }

    /// Returns the mapping of ids to partitions.
    ///
    /// # Errors
    ///
    /// Fails if the cluster hasn't formed yet.
    pub fn layout(&self) -> Result<Layout> {
        let node = self.data.node().ok_or(QueryError::NoPartition)?;
        let config = node.protocol().config().ok_or(QueryError::NoPartition)?;
        Ok(Layout { key_hash: config.key_hash, partition_count: config.partition_count })
    }

    /// Returns the partition of a node or an edge.
    ///
    /// # Errors
    ///
    /// Fails if the cluster hasn't formed yet.
    pub fn partition(&self, id: &ElementId) -> Result<PartitionId> {
        Ok(self.layout()?.of(id))
    }

    async fn run(
        &self,
        partition: PartitionId,
        command: &GraphCommand,
        options: &RequestOptions,
    ) -> Result<Reply<Option<GraphResponse>>> {
        command.check()?;
        match options.write(&self.data, partition, command).await? {
            Reply { value: Some(GraphResponse::Refused(refused)), .. } => Err(refused.into()),
            reply => Ok(reply),
        }
    }

    /// Changes nodes and edges of one partition in order, all or none.
    ///
    /// # Errors
    ///
    /// Fails if the operations belong to several partitions ([`ServiceError::CrossPartition`]), or if one is
    /// refused ([`ServiceError::Graph`]) or not confirmed ([`ServiceError::Write`]).
    pub async fn execute(
        &self,
        operations: Vec<GraphOperation>,
        options: &RequestOptions,
    ) -> Result<Reply<Vec<ChangedElement>>> {
        let layout = self.layout()?;
        let mut partitions = operations.iter().map(|operation| layout.of(operation.id()));
        let first = partitions.next().unwrap_or(PartitionId(0));
        if let Some(other) = partitions.find(|other| *other != first) {
            return Err(ServiceError::CrossPartition { first, other });
        }
        let reply = self.run(first, &GraphCommand::Execute { operations, layout }, options).await?;
        reply.try_map(|response| match response {
            Some(GraphResponse::Executed(changed)) => Ok(changed),
            Some(_) => Err(UNEXPECTED),
            None => Ok(Vec::new()),
        })
    }

    /// Creates an index, or deletes it if `exists` is false. All partitions build the index in the
    /// background; see [`indexes`](Self::indexes) for the progress. After concurrent calls that succeed or are refused,
    /// all partitions have the same indexes.
    ///
    /// # Errors
    ///
    /// Fails if the index is refused ([`ServiceError::Graph`]) and nothing has changed. After any other error, such as
    /// [`ServiceError::PartlyRefused`], some partitions may have the change; repeat the call.
    pub async fn set_index(
        &self,
        index: &PropertyIndex,
        mut exists: bool,
        options: &RequestOptions,
    ) -> Result<()> {
        let until = self.data.now() + options.deadline;
        let set = async |partition, exists| {
            let command = if exists { GraphCommand::CreateIndex } else { GraphCommand::DeleteIndex };
            self.run(partition, &command(index.clone()), &options.until(until, &self.data)?).await.map(drop)
        };
        set(INDEX_OWNER, exists).await?;
        // Each request compares with the owner after its last write, so the request that writes last leaves all
        // partitions in agreement.
        loop {
            let copy = async |partition| {
                if partition == INDEX_OWNER { Ok(()) } else { set(partition, exists).await }
            };
            self.in_all_partitions(copy).await.map_err(|error| match error {
                // The partition has no room until another index is deleted there, too. The owner has already changed.
                ServiceError::Graph(_) => ServiceError::PartlyRefused(Box::new(error)),
                error => error,
            })?;
            let options =
                RequestOptions { read: ReadConsistency::Linearizable, ..options.until(until, &self.data)? };
            let found = self.read(INDEX_OWNER, &GraphPartitionQuery::Indexes, &options).await?.value;
            let GraphPartitionResult::Indexes(found) = found else { return Err(UNEXPECTED) };
            if found.iter().any(|(other, _)| other == index) == exists {
                return Ok(());
            }
            exists = !exists;
        }
    }
}

// Reads.
impl GraphStore {
    async fn read(
        &self,
        partition: PartitionId,
        query: &GraphPartitionQuery,
        options: &RequestOptions,
    ) -> Result<Reply<GraphPartitionResult>> {
        options.query(&self.data, partition, query).await
    }

    /// Sends a request to each partition. Fails with the first error.
    async fn in_all_partitions<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn(PartitionId) -> F,
    ) -> Result<Vec<T>> {
        let requests = stream::iter(0..self.layout()?.partition_count).map(PartitionId).map(request);
        requests.buffer_unordered(PARTITIONS_AT_ONCE_MAX).try_collect().await
    }

    /// Sends a query to all partitions, with a common deadline.
    async fn query_all(
        &self,
        query: &GraphPartitionQuery,
        options: &RequestOptions,
    ) -> Result<Vec<GraphPartitionResult>> {
        let until = self.data.now() + options.deadline;
        self.in_all_partitions(async |partition| {
            Ok(self.read(partition, query, &options.until(until, &self.data)?).await?.value)
        })
        .await
    }

    async fn get(
        &self,
        kind: ElementKind,
        id: &ElementId,
        options: &RequestOptions,
    ) -> Result<Reply<Option<Block>>> {
        let query = GraphPartitionQuery::Get { kind, ids: vec![id.clone()], filter: None };
        let reply = self.read(self.partition(id)?, &query, options).await?;
        reply.try_map(|found| Ok(only(found)?.and_then(|bytes| Block::read(&bytes))))
    }

    /// Reads a node. Returns `None` if it is missing.
    ///
    /// # Errors
    ///
    /// Fails if the partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn node(&self, id: &ElementId, options: &RequestOptions) -> Result<Reply<Option<Node>>> {
        Ok(self.get(ElementKind::Node, id, options).await?.map(|block| block.and_then(Block::node)))
    }

    /// Reads an edge. Returns `None` if it is missing.
    ///
    /// # Errors
    ///
    /// Fails if the partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn edge(&self, id: &ElementId, options: &RequestOptions) -> Result<Reply<Option<Edge>>> {
        Ok(self.get(ElementKind::Edge, id, options).await?.map(|block| block.and_then(Block::edge)))
    }

    /// Lists the CIDs of a node or an edge, the latest first. Empty if it is missing. The current version and
    /// the last [`HISTORY_MAX`](clusterkit_api::graph::limits::HISTORY_MAX) previous versions are kept.
    ///
    /// # Errors
    ///
    /// Fails if the partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn history(
        &self,
        kind: ElementKind,
        id: &ElementId,
        options: &RequestOptions,
    ) -> Result<Vec<Cid>> {
        let query = GraphPartitionQuery::History { kind, id: id.clone() };
        let found = self.read(self.partition(id)?, &query, options).await?.value;
        let GraphPartitionResult::History(history) = found else { return Err(UNEXPECTED) };
        Ok(history)
    }

    /// Reads a block by its CID from any partition. Returns `None` if no partition has it.
    ///
    /// # Errors
    ///
    /// Fails if no partition returns the block and at least one doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn block(&self, cid: &Cid, options: &RequestOptions) -> Result<Option<Bytes>> {
        let (layout, until) = (self.layout()?, self.data.now() + options.deadline);
        let within = |part: u32| -> Result<RequestOptions> {
            let left = options.until(until, &self.data)?;
            Ok(RequestOptions { deadline: left.deadline / part, ..left })
        };
        let (owner_query, query) = (&GraphPartitionQuery::Owner(*cid), &GraphPartitionQuery::Block(*cid));
        // Use only a part of the time for the partition that knows the owner, to leave time for the others.
        let owner = self.read(layout.of_block(cid), owner_query, &within(4)?).await;
        if let Ok(Reply { value: GraphPartitionResult::Owner(Some((_, id))), .. }) = owner
            && let Ok(found) = self.read(layout.of(&id), query, &within(2)?).await
            && let Some(block) = only(found.value)?
        {
            return Ok(Some(block));
        }
        // The owner may not be known yet, so ask all partitions.
        let mut partitions: Vec<_> = (0..layout.partition_count).map(PartitionId).collect();
        let is_down = options.down_partitions(&self.data);
        partitions.sort_by_key(|partition| is_down(*partition));
        let mut responses = stream::iter(partitions)
            .map(|partition| async move { self.read(partition, query, &within(1)?).await })
            .buffer_unordered(PARTITIONS_AT_ONCE_MAX);
        let mut failure = None;
        while let Some(found) = responses.next().await {
            match found.and_then(|seen| only(seen.value)) {
                Ok(None) => {}
                Ok(block) => return Ok(block),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns the number of nodes and edges of a namespace, and the number of undelivered messages between
    /// partitions.
    ///
    /// # Errors
    ///
    /// Fails if a partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn stats(&self, options: &RequestOptions) -> Result<GraphCounts> {
        let mut counts = GraphCounts { nodes: 0, edges: 0, waiting: 0 };
        for found in self.query_all(&GraphPartitionQuery::Stats, options).await? {
            let GraphPartitionResult::Stats { stats, waiting } = found else { return Err(UNEXPECTED) };
            counts.nodes += stats.nodes;
            counts.edges += stats.edges;
            counts.waiting += waiting;
        }
        Ok(counts)
    }

    /// Returns the indexes of a namespace and their progress.
    ///
    /// # Errors
    ///
    /// Fails if a partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn indexes(&self, options: &RequestOptions) -> Result<Vec<GraphIndexState>> {
        let found = self.query_all(&GraphPartitionQuery::Indexes, options).await?;
        let partitions = found.len();
        let mut indexes: BTreeMap<PropertyIndex, u32> = BTreeMap::new();
        for found in found {
            let GraphPartitionResult::Indexes(found) = found else { return Err(UNEXPECTED) };
            for (index, is_built) in found {
                *indexes.entry(index).or_default() += u32::from(is_built);
            }
        }
        let states = indexes.into_iter().map(|(PropertyIndex { label, property }, partitions_made)| {
            GraphIndexState { label, property, partitions_made, made: partitions_made as usize == partitions }
        });
        Ok(states.collect())
    }

    /// Compares the outgoing with the incoming edges of a namespace. They are the same once all messages
    /// between partitions are delivered.
    ///
    /// # Errors
    ///
    /// Fails if a partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn compare_edges(&self, options: &RequestOptions) -> Result<GraphCheck> {
        let until = self.data.now() + options.deadline;
        let pages_of = async |partition| {
            let (mut pages, mut after) = (Vec::new(), None);
            loop {
                let query = GraphPartitionQuery::Sums(after);
                let found = self.read(partition, &query, &options.until(until, &self.data)?).await?.value;
                let GraphPartitionResult::Sums { out, incoming, cursor } = found else {
                    return Err(UNEXPECTED);
                };
                pages.push((out, incoming));
                if cursor.is_none() {
                    return Ok(pages);
                }
                after = cursor;
            }
        };
        let pages = self.in_all_partitions(pages_of).await?;
        let (out, incoming): (Vec<_>, Vec<_>) = pages.into_iter().flatten().unzip();
        // The number of edges, and the sum of the first 64 bits of their CIDs.
        let sum = |pages: Vec<(u64, u64)>| {
            pages.into_iter().fold((0, 0_u64), |sum, page| (sum.0 + page.0, sum.1.wrapping_add(page.1)))
        };
        let (out, incoming) = (sum(out), sum(incoming));
        Ok(GraphCheck { equal: out == incoming, out: out.0, incoming: incoming.0 })
    }
}

/// Returns the block from a response to a query for a single element.
fn only(found: GraphPartitionResult) -> Result<Option<Bytes>> {
    let GraphPartitionResult::Lookups(each) = found else { return Err(UNEXPECTED) };
    let Some(ElementLookup::Block(block)) = each.into_iter().next() else { return Ok(None) };
    Ok(Some(block))
}

/// Sends the parts of a query to partitions, with a common deadline and common limits.
struct PartitionReader<'a> {
    store: &'a GraphStore,
    options: &'a RequestOptions,
    /// For each partition, the offset that a read has to reflect, if the caller gave one.
    seen: &'a BTreeMap<PartitionId, u64>,
    until: Instant,
    budget: u64,
    /// True if the caller accepts incomplete results.
    is_partial: bool,
    /// Size of all responses so far, in bytes.
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// A query of several partitions, and its results so far.
struct QueryExecution<'a> {
    reader: &'a PartitionReader<'a>,
    /// The results so far, without `places`.
    results: GraphResults,
    positions: BTreeMap<PartitionId, LogPosition>,
}

/// The results of one partition.
struct PartResult<T> {
    found: T,
    /// The position in the log that the results reflect.
    position: LogPosition,
    /// Number of examined rows.
    examined: u32,
}

impl PartitionReader<'_> {
    /// Sends a query to a partition. The caller has to count the examined rows with
    /// [`accept`](QueryExecution::accept).
    async fn read(
        &self,
        partition: PartitionId,
        query: &GraphPartitionQuery,
    ) -> Result<Reply<GraphPartitionResult>> {
        self.count_bytes(0)?;
        let deadline = self.until.since(self.store.data.now());
        let timeout_ms = u64::try_from(self.options.deadline.as_millis()).unwrap_or(u64::MAX);
        if deadline.is_zero() {
            return Err(limit_reached(QueryLimit::Time, timeout_ms));
        }
        let read = match (self.options.read, self.seen.get(&partition)) {
            (ReadConsistency::Any, Some(min_end)) => ReadConsistency::Session { min_end: *min_end },
            (read, _) => read,
        };
        let mut options = RequestOptions { read, deadline, ..self.options.clone() };
        if self.is_partial && options.down_partitions(&self.store.data)(partition) {
            // The second half of the time is for the other partitions.
            options.deadline =
                deadline.checked_sub(self.options.deadline / 2).ok_or(QueryError::Unavailable)?;
        }
        let reply = match self.store.read(partition, query, &options).await {
            Err(ServiceError::Query(_)) if self.is_partial && self.store.data.now() >= self.until => {
                return Err(limit_reached(QueryLimit::Time, timeout_ms));
            }
            reply => reply?,
        };
        self.count_bytes(counted_size(&reply.value))?;
        Ok(reply)
    }

    /// Adds to the size of all responses. Fails if it then exceeds the limit.
    fn count_bytes(&self, more: usize) -> Result<()> {
        if self.bytes.fetch_add(more, Ordering::Relaxed).saturating_add(more) > self.bytes_max {
            return Err(limit_reached(QueryLimit::Bytes, self.bytes_max as u64));
        }
        Ok(())
    }
}

impl QueryExecution<'_> {
    /// Waits for the results of several partitions. Returns false with them if the query has to stop; then some may be
    /// missing.
    async fn accept_all<T>(
        &mut self,
        parts: impl Iterator<Item = (PartitionId, impl Future<Output = Result<PartResult<T>>>)> + Send,
    ) -> Result<(Vec<T>, bool)> {
        let (mut parts, mut all) = (at_once(parts), Vec::new());
        while let Some((partition, part)) = parts.next().await {
            let Some((found, proceed)) = self.accept(partition, part)? else { continue };
            all.push(found);
            if !proceed {
                return Ok((all, false));
            }
        }
        Ok((all, true))
    }

    /// Adds the log position and cost of a response. Returns its results, and false if the query has to stop. If
    /// an incomplete result is accepted, returns nothing for a partition that failed, otherwise its error.
    fn accept<T>(
        &mut self,
        partition: PartitionId,
        result: Result<PartResult<T>>,
    ) -> Result<Option<(T, bool)>> {
        let PartResult { found, position, examined } = match result {
            Ok(result) => result,
            Err(ServiceError::LimitReached(reached)) if self.reader.is_partial => {
                self.cut_short(reached);
                if reached.limit == QueryLimit::Time {
                    self.results.missing_partitions.insert(partition);
                }
                return Ok(None);
            }
            Err(ServiceError::Query(error)) if self.reader.is_partial && error != QueryError::Panicked => {
                self.results.complete = false;
                self.results.missing_partitions.insert(partition);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        self.positions.insert(position.partition, position);
        self.results.examined += u64::from(examined);
        let budget = self.reader.budget;
        let proceed = self.results.examined <= budget || self.stop(QueryLimit::Budget, budget)?;
        Ok(Some((found, proceed)))
    }

    /// Stops the query at a limit. Returns false if an incomplete result is accepted, otherwise an error.
    fn stop(&mut self, limit: QueryLimit, max: u64) -> Result<bool> {
        if !self.reader.is_partial {
            return Err(limit_reached(limit, max));
        }
        self.cut_short(ReachedLimit { limit, max });
        Ok(false)
    }

    /// Marks the results as incomplete because of a limit.
    fn cut_short(&mut self, reached: ReachedLimit) {
        self.results.complete = false;
        if !self.results.limits_reached.contains(&reached) {
            self.results.limits_reached.push(reached);
        }
    }

    /// Adds a node or edge to the results.
    fn push(&mut self, block: &[u8], depth: u32) -> Result<()> {
        match Block::read(block).ok_or(UNEXPECTED)? {
            Block::Edge(edge) => self.results.edges.push(edge),
            Block::Node(node) => self.results.nodes.push(Node { depth: Some(depth), ..node }),
        }
        Ok(())
    }
}

/// Runs several requests concurrently.
fn at_once<'a, T>(
    requests: impl Iterator<Item = (PartitionId, impl Future<Output = T> + 'a)> + Send + 'a,
) -> impl Stream<Item = (PartitionId, T)> + Unpin {
    let requests = requests.map(|(partition, request)| async move { (partition, request.await) });
    // The compiler can't prove that the closures of the iterator can be sent to another thread if it sees their
    // types (https://github.com/rust-lang/rust/issues/126551).
    let requests: Box<dyn Iterator<Item = _> + Send + 'a> = Box::new(requests);
    stream::iter(requests).buffer_unordered(PARTITIONS_AT_ONCE_MAX)
}

fn limit_reached(limit: QueryLimit, max: u64) -> ServiceError {
    ServiceError::LimitReached(ReachedLimit { limit, max })
}

/// Returns the size of the blocks and values in a response, in bytes.
fn counted_size(found: &GraphPartitionResult) -> usize {
    match found {
        GraphPartitionResult::Blocks { blocks, .. } => {
            blocks.iter().map(|(_, block)| size::of_block(block)).sum()
        }
        GraphPartitionResult::Lookups(each) => each
            .iter()
            .map(|each| if let ElementLookup::Block(block) = each { size::of_block(block) } else { 0 })
            .sum(),
        GraphPartitionResult::Counted { groups, .. } => {
            groups.iter().map(|(value, _)| size::of_value(value)).sum()
        }
        _ => 0,
    }
}
