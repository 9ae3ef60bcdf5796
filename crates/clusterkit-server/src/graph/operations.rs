//! The requests of graphs as [`Operation`]s.

use std::collections::BTreeMap;

use bytes::Bytes;
use clusterkit::PartitionId;
use clusterkit_api::graph::json::{GraphCheck, GraphCounts, GraphExplained, GraphIndexState, GraphResults};
use clusterkit_api::graph::{
    ChangedElement, CheckEdges, Cid, CountElements, Edge, ElementId, Execute, ExplainQuery, Find, GetBlock,
    GetEdge, GetHistory, GetNode, GraphOperation, GraphQuery, GraphRefusal, InvalidQuery, ListIndexes, Node,
    RunQuery, SetIndex,
};
use clusterkit_api::{Reply, code};
use clusterkit_data::{Ack, ReadConsistency};
use clusterkit_services::ServiceError;

use crate::service::{
    Call, CallError, Operation, OperationKind, ReadSize, Result, Server, check_json, invalid, missing,
    operations,
};

/// A query that reads all nodes or edges, in all partitions at once. A client runs one such query at a time.
const WHOLE_GRAPH: ReadSize = ReadSize::Graph(8 << 20);
/// Any other query. Most are small and wait for other nodes, so one client runs 16 at a time.
const PART_OF_GRAPH: ReadSize = ReadSize::Graph(512 << 10);

/// Returns the highest offset of each partition, because clients may list the positions of several responses.
pub(super) fn highest_offsets(positions: Vec<(u32, u64)>) -> BTreeMap<PartitionId, u64> {
    let mut highest = BTreeMap::new();
    for (partition, offset) in positions {
        let known = highest.entry(PartitionId(partition)).or_default();
        *known = offset.max(*known);
    }
    highest
}

impl From<GraphRefusal> for CallError {
    fn from(refusal: GraphRefusal) -> Self {
        let (code, cid) = match refusal {
            GraphRefusal::Changed { current, .. } => (code::VERSION_MISMATCH, Some(current)),
            GraphRefusal::Exists { cid, .. } => (code::EXISTS, Some(cid)),
            GraphRefusal::NotFound(..) => (code::ELEMENT_NOT_FOUND, None),
            GraphRefusal::OutboxFull => (code::TOO_BUSY, None),
            GraphRefusal::IndexesFull | GraphRefusal::TooLarge { .. } | GraphRefusal::TooManyEdges(..) => {
                (code::TOO_LARGE, None)
            }
            _ => (code::INVALID_VALUE, None),
        };
        Self::new(code, refusal.to_string()).etag(cid)
    }
}

impl From<InvalidQuery> for CallError {
    fn from(error: InvalidQuery) -> Self {
        invalid(error.to_string()).pointer(&error.pointer)
    }
}

/// Parses the JSON of a query.
pub(super) fn parse_query(json: &[u8]) -> Result<GraphQuery> {
    check_json(json, None)?;
    Ok(GraphQuery::from_json(json)?)
}

/// Returns the given id of a new node, or a random id.
pub(super) fn new_node_id(id: Option<ElementId>, has_session: bool) -> Result<ElementId> {
    if id.is_none() && has_session {
        // Each attempt would draw another id, and so create another node.
        return Err(missing("`id` is missing; set it, or send the request without a session"));
    }
    Ok(id.unwrap_or_else(ElementId::random))
}

fn not_found(what: &str, id: impl std::fmt::Display) -> CallError {
    CallError::new(
        code::ELEMENT_NOT_FOUND,
        format!("there is no {what} {id}; check the id and the namespace"),
    )
}

/// Returns the partition of a node or edge.
fn partition_of(server: &Server, id: &ElementId) -> Option<PartitionId> {
    server.graph.partition(id).ok()
}

operations! {
    Execute => Reply<Vec<ChangedElement>>: "graph.execute", needs Write,
        SessionWrite (|execute, server| partition_of(server, execute.operations.first()?.id())),
        |Execute { operations }, call| execute(operations, call);
    GetNode => Reply<Node>: "graph.get_node", needs Read, Read [0], |GetNode(id), call| node(&id, call);
    GetEdge => Reply<Edge>: "graph.get_edge", needs Read, Read [0], |GetEdge(id), call| edge(&id, call);
    GetHistory => Vec<Cid>: "graph.get_history", needs Read, Read [id], |get, call| history(get, call);
    GetBlock => Bytes: "graph.get_block", needs Read, Read, |GetBlock(cid), call| block(cid, call);
    RunQuery => GraphResults: "graph.query", needs Read reads (query_size),
        Read, |run, call| query(run, call);
    CheckEdges => GraphCheck: "graph.check", needs Read reads (|_| WHOLE_GRAPH),
        Read, |_, call| call.server.graph.compare_edges(call.options);
    CountElements => GraphCounts: "graph.count", needs Read, Read, |_, call| call.server.graph.stats(call.options);
    ExplainQuery => GraphExplained: "graph.explain", needs Read, Read,
        |ExplainQuery(query), call| call.server.graph.explain(&query, call.options);
    ListIndexes => Vec<GraphIndexState>: "graph.list_indexes", needs Read, Read,
        |_, call| call.server.graph.indexes(call.options);
    SetIndex => (): "graph.set_index", needs Admin audits (|set| format!("exists={} {:?}", set.exists, set.index.to_string())),
        Write, |set, call| set_index(set, call);
}

fn query_size(run: &RunQuery) -> ReadSize {
    if matches!(run.query.find, Find::Count(_)) && run.near.is_none() { WHOLE_GRAPH } else { PART_OF_GRAPH }
}

async fn execute(operations: Vec<GraphOperation>, call: Call<'_>) -> Result<Reply<Vec<ChangedElement>>> {
    if call.options.ack == Ack::Leader {
        return Err(invalid("graph writes don't support `ack=leader`; use `ack=quorum` or `ack=all`"));
    }
    Ok(call.server.graph.execute(operations, call.options).await?)
}

async fn set_index(SetIndex { index, exists }: SetIndex, call: Call<'_>) -> Result<()> {
    call.server.graph.set_index(&index, exists, call.options).await.map_err(|error| match error {
        ServiceError::Graph(_) => error.into(),
        ServiceError::PartlyRefused(_) => {
            CallError::new(code::OUTCOME_UNKNOWN, "some partitions have no room for the index yet")
                .partial("repeat any deletion of an index that has failed, then send this request again")
        }
        _ => CallError::from(error)
            .partial("some partitions may already have the change; send the same request again"),
    })
}

async fn node(id: &ElementId, call: Call<'_>) -> Result<Reply<Node>> {
    let reply = call.server.graph.node(id, call.options).await?;
    reply.try_map(|node| node.ok_or_else(|| not_found("node", id)))
}

async fn edge(id: &ElementId, call: Call<'_>) -> Result<Reply<Edge>> {
    let reply = call.server.graph.edge(id, call.options).await?;
    reply.try_map(|edge| edge.ok_or_else(|| not_found("edge", id)))
}

async fn history(GetHistory { kind, id }: GetHistory, call: Call<'_>) -> Result<Vec<Cid>> {
    let cids = call.server.graph.history(kind, &id, call.options).await?;
    if cids.is_empty() { Err(not_found("node or edge", &id)) } else { Ok(cids) }
}

async fn block(cid: Cid, call: Call<'_>) -> Result<Bytes> {
    let block = call.server.graph.block(&cid, call.options).await?;
    block.ok_or_else(|| not_found("block", cid))
}

async fn query(run: RunQuery, call: Call<'_>) -> Result<GraphResults> {
    if !run.seen.is_empty() && call.options.read != ReadConsistency::Any {
        return Err(invalid("`seen` doesn't apply to this read consistency; use READ_ANY, or omit `seen`"));
    }
    Ok(call.server.graph.query(&run, call.options).await?)
}
