//! The routes below `/v1/graph`.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use clusterkit::PartitionId;
use clusterkit::http::Endpoint;
use clusterkit_api::graph::json::{
    GraphCheck, GraphCounts, GraphExecuted, GraphExplained, GraphHistory, GraphIndexes, GraphProperties,
    GraphResults, NewGraphEdge, NewGraphNode,
};
use clusterkit_api::graph::limits::QUERY_BYTES_MAX;
use clusterkit_api::graph::{
    ChangedElement, CheckEdges, Cid, CountElements, Direction, Edge, ElementId, ElementKind, Execute,
    ExplainQuery, Find, FindEdges, GetBlock, GetEdge, GetHistory, GetNode, GraphOperation, GraphQuery,
    ListIndexes, Node, PropertyIndex, RunQuery, SetIndex,
};
use clusterkit_api::{Reply, code};

use super::operations::{highest_offsets, new_node_id, parse_query};
use crate::service::http::{HttpRequest, Route, delete, get, json_at, post, put};
use crate::service::{ReadParam, Result, Server, invalid, position_headers};

/// The media type of a block.
const DAG_CBOR: &str = "application/vnd.ipld.dag-cbor";
/// Maximum size of the JSON of several operations.
const BATCH_BODY_BYTES_MAX: usize = 16 << 20;
const IF_MATCH_NOTE: &str = "An `ETag`: change the node or edge only if it still has this block.";

/// Returns the routes of the graph store.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    changes().into_iter().chain(reads()).chain(indexes()).collect()
}

/// The routes that change nodes and edges.
fn changes() -> Vec<Endpoint<Server>> {
    let change = |endpoint: Endpoint<Server>| {
        endpoint.writes().accepts(&["ack"]).in_session().fails(&[code::NOT_ALL_REPLICAS, code::TOO_BUSY])
    };
    let create = |endpoint| {
        change(endpoint)
            .json::<ChangedElement>("The id and CID of the new node or edge.")
            .fails(&[code::EXISTS])
    };
    let update = |endpoint| {
        change(endpoint)
            .header("if-match", IF_MATCH_NOTE)
            .json::<ChangedElement>("The id and CID of the changed node or edge.")
            .fails(&[code::ELEMENT_NOT_FOUND, code::VERSION_MISMATCH])
    };
    vec![
        create(post("/v1/graph/nodes"))
            .summary("Creates a node.")
            .body::<NewGraphNode>()
            .fails(&[code::MISSING_PARAMETER])
            .call(create_node, changed),
        update(put("/v1/graph/nodes/{id}"))
            .summary("Replaces the properties of a node.")
            .body::<GraphProperties>()
            .call(update_node, changed),
        update(delete("/v1/graph/nodes/{id}")).summary("Deletes a node with its outgoing edges.").call(
            |request| element(request).map(|(id, expect)| one(GraphOperation::DeleteNode { id, expect })),
            changed,
        ),
        create(post("/v1/graph/edges"))
            .summary("Creates an edge. The source node must exist, the target node doesn't have to.")
            .body::<NewGraphEdge>()
            .fails(&[code::ELEMENT_NOT_FOUND])
            .call(create_edge, changed),
        update(put("/v1/graph/edges/{id}"))
            .summary("Replaces the properties of an edge.")
            .body::<GraphProperties>()
            .call(update_edge, changed),
        update(delete("/v1/graph/edges/{id}")).summary("Deletes an edge.").call(
            |request| element(request).map(|(id, expect)| one(GraphOperation::DeleteEdge { id, expect })),
            changed,
        ),
        change(post("/v1/graph/operations"))
            .summary("Carries out several operations on one partition, all or none.")
            .body::<Execute>()
            .body_bytes_max(BATCH_BODY_BYTES_MAX)
            .json::<GraphExecuted>("The results, in the order of the operations.")
            .fails(&[code::CROSS_PARTITION, code::ELEMENT_NOT_FOUND, code::EXISTS, code::VERSION_MISMATCH])
            .call(
                |request| request.json::<Execute>(),
                |reply, _| json_at(reply, |changed| GraphExecuted { changed }),
            ),
    ]
}

/// The routes that read nodes, edges and blocks, and that run queries.
fn reads() -> Vec<Endpoint<Server>> {
    let one = |endpoint: Endpoint<Server>| {
        let endpoint = endpoint.reads().accepts(&["min_index"]);
        endpoint.fails(&[code::ELEMENT_NOT_FOUND, code::MISSING_PARAMETER])
    };
    let many = |endpoint: Endpoint<Server>| endpoint.reads().fails(&[code::MISSING_PARAMETER]);
    let history = |endpoint| one(endpoint).json::<GraphHistory>("The CIDs of the blocks, the newest first.");
    vec![
        one(get("/v1/graph/nodes/{id}")).summary("Returns a node.").json::<Node>("The node.").call(
            |request| request.name().map(GetNode),
            |reply, _| with_etag(reply.value.cid, json_at(reply, std::convert::identity)),
        ),
        one(get("/v1/graph/edges/{id}")).summary("Returns an edge.").json::<Edge>("The edge.").call(
            |request| request.name().map(GetEdge),
            |reply, _| with_etag(reply.value.cid, json_at(reply, std::convert::identity)),
        ),
        history(get("/v1/graph/nodes/{id}/history"))
            .summary("Lists the CIDs of the latest blocks of a node.")
            .call(|request| Ok(GetHistory { kind: ElementKind::Node, id: request.name()? }), cids),
        history(get("/v1/graph/edges/{id}/history"))
            .summary("Lists the CIDs of the latest blocks of an edge.")
            .call(|request| Ok(GetHistory { kind: ElementKind::Edge, id: request.name()? }), cids),
        many(get("/v1/graph/blocks/{cid}"))
            .summary("Returns a block by its content identifier (CID).")
            .fails(&[code::ELEMENT_NOT_FOUND])
            .text(DAG_CBOR, "The block in DAG-CBOR encoding. The CID contains the hash of these bytes.")
            .call(
                |request| request.name().map(GetBlock),
                |block, _| ([(header::CONTENT_TYPE, DAG_CBOR)], block),
            ),
        many(get("/v1/graph/nodes/{id}/edges"))
            .summary("Lists the edges of a node.")
            .accepts(&["direction", "label", "limit", "cursor"])
            .json::<GraphResults>("A page of edges.")
            .call(edges, |results, _| Json(results)),
        many(post("/v1/graph/query"))
            .summary(
                "Finds nodes and edges by their properties and along edges. docs/graph.md has the language.",
            )
            .accepts(&["near", "seen"])
            .body::<GraphQuery>()
            .body_bytes_max(QUERY_BYTES_MAX)
            .json::<GraphResults>("The results of the query.")
            .fails(&[code::CROSS_SITE, code::TOO_LARGE])
            .call(query, |results, _| Json(results)),
        many(post("/v1/graph/explain"))
            .summary("Describes how a query would be carried out: with an index, or with a full scan.")
            .body::<GraphQuery>()
            .body_bytes_max(QUERY_BYTES_MAX)
            .json::<GraphExplained>("The number of partitions that use each index or a full scan.")
            .fails(&[code::CROSS_SITE])
            .call(|request| Ok(ExplainQuery(parse_query(&request.body)?)), |explained, _| Json(explained)),
    ]
}

/// The routes of indexes and counts.
fn indexes() -> Vec<Endpoint<Server>> {
    let read = |endpoint: Endpoint<Server>| endpoint.reads().fails(&[code::MISSING_PARAMETER]);
    let set = |endpoint: Endpoint<Server>| {
        let endpoint = endpoint.writes().fails(&[code::NOT_ALL_REPLICAS, code::TOO_BUSY]);
        endpoint.body::<PropertyIndex>().json::<PropertyIndex>("The index.")
    };
    vec![
        read(get("/v1/graph/indexes"))
            .summary("Lists the indexes of a namespace.")
            .json::<GraphIndexes>("The indexes.")
            .call(|_| Ok(ListIndexes), |indexes, _| Json(GraphIndexes { indexes })),
        set(post("/v1/graph/indexes"))
            .summary("Creates an index of a property. Existing nodes and edges are added in the background.")
            .call(|request| Ok(SetIndex { index: request.json()?, exists: true }), index),
        set(post("/v1/graph/indexes/delete"))
            .summary("Deletes an index.")
            .call(|request| Ok(SetIndex { index: request.json()?, exists: false }), index),
        read(get("/v1/graph/stats"))
            .summary("Counts the nodes and edges of a namespace.")
            .json::<GraphCounts>("The number of nodes and edges.")
            .call(|_| Ok(CountElements), |counts, _| Json(counts)),
        read(get("/v1/graph/check"))
            .summary("Compares the outgoing with the incoming edges of a namespace. Examines every edge.")
            .json::<GraphCheck>("The number of outgoing and incoming edges, and whether they match.")
            .call(|_| Ok(CheckEdges), |check, _| Json(check)),
    ]
}

fn one(operation: GraphOperation) -> Execute {
    Execute { operations: vec![operation] }
}

fn create_node(request: &mut HttpRequest) -> Result<Execute> {
    let NewGraphNode { id, properties } = request.json()?;
    Ok(one(GraphOperation::CreateNode { id: new_node_id(id, request.has_session())?, properties }))
}

fn update_node(request: &mut HttpRequest) -> Result<Execute> {
    let GraphProperties { properties } = request.json()?;
    let (id, expect) = element(request)?;
    Ok(one(GraphOperation::UpdateNode { id, properties, expect }))
}

fn create_edge(request: &mut HttpRequest) -> Result<Execute> {
    let NewGraphEdge { id, label, from, to, properties } = request.json()?;
    let id = id.unwrap_or_else(|| from.random_beside());
    Ok(one(GraphOperation::CreateEdge { id, label, from, to, properties }))
}

fn update_edge(request: &mut HttpRequest) -> Result<Execute> {
    let GraphProperties { properties } = request.json()?;
    let (id, expect) = element(request)?;
    Ok(one(GraphOperation::UpdateEdge { id, properties, expect }))
}

/// Returns the id in the path, and the block that the node or edge must still have.
fn element(request: &HttpRequest) -> Result<(ElementId, Option<Cid>)> {
    let id = request.name()?;
    if request.headers.contains_key(header::IF_NONE_MATCH) {
        return Err(invalid("this route doesn't support `if-none-match`; omit it, or use POST to create"));
    }
    let Some(tag) = request.headers.get(header::IF_MATCH) else { return Ok((id, None)) };
    let tag = tag.to_str().unwrap_or_default().trim();
    let cid = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')?.parse().ok());
    let cid = cid.ok_or_else(|| invalid(format!("invalid `if-match` {tag}; use one `etag` in quotes")))?;
    Ok((id, Some(cid)))
}

/// The response to a change of one node or edge.
fn changed(reply: Reply<Vec<ChangedElement>>, _: &HttpRequest) -> Result<Response> {
    let changed = reply.value.into_iter().next().ok_or_else(|| {
        invalid("the session already used this number for another request; use a new number")
    })?;
    Ok(with_etag(changed.cid, (position_headers(reply.position), Json(changed))))
}

/// Adds the CID of a block as `ETag`.
fn with_etag(cid: Cid, response: impl IntoResponse) -> Response {
    ([(header::ETAG, format!("\"{cid}\""))], response).into_response()
}

fn cids(cids: Vec<Cid>, _: &HttpRequest) -> Json<GraphHistory> {
    Json(GraphHistory { cids })
}

/// The response to a change of an index: the same index.
fn index((): (), request: &HttpRequest) -> Result<Json<PropertyIndex>> {
    request.json().map(Json)
}

fn edges(request: &mut HttpRequest) -> Result<RunQuery> {
    let (id, query) = (request.name()?, &mut request.query);
    let (from, to) = match query.direction.unwrap_or_default() {
        Direction::Out => (Some(id), None),
        Direction::In => (None, Some(id)),
        Direction::Both => return Err(invalid("invalid `direction` \"both\"; use \"out\" or \"in\"")),
    };
    let (label, limit, cursor) = (query.label.take(), query.limit, query.cursor.take());
    Ok(Find::Edges(FindEdges { label, from, to, limit, cursor, filter: None }).into())
}

fn query(request: &mut HttpRequest) -> Result<RunQuery> {
    let (query, parameters) = (parse_query(&request.body)?, &mut request.query);
    let seen = match (parameters.seen.take(), parameters.read) {
        (Some(seen), None | Some(ReadParam::Session)) => parse_seen(&seen)?,
        (Some(_), Some(_)) => return Err(invalid("`seen` conflicts with `read`; use `read=session`")),
        (None, _) => BTreeMap::new(),
    };
    if !seen.is_empty() || parameters.read == Some(ReadParam::Session) {
        // Any replica may respond for partitions that `seen` doesn't name.
        parameters.read = Some(ReadParam::Any);
    }
    Ok(RunQuery { query, near: parameters.near.take(), seen })
}

/// Parses the positions that partitions must have reached.
fn parse_seen(text: &str) -> Result<BTreeMap<PartitionId, u64>> {
    let pairs: Option<_> = text
        .split(',')
        .map(|pair| {
            let (partition, index) = pair.split_once(':')?;
            Some((partition.parse().ok()?, index.parse().ok()?))
        })
        .collect();
    pairs.map(highest_offsets).ok_or_else(|| {
        invalid(format!("invalid `seen` \"{text}\"; use partitions and offsets as in 3:170,5:12"))
    })
}
