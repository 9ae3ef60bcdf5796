//! The graph store over gRPC: `clusterkit.graph.v1.GraphService`. Each call does the same as the HTTP route of its name.

use std::collections::BTreeMap;

use clusterkit_api::graph::json::{
    GraphCounts, GraphExplained, GraphGroup, GraphIndexState, GraphResults, ReachedLimit,
};
use clusterkit_api::graph::{
    ChangedElement, CountElements, Edge, ElementId, ElementKind, Execute, ExplainQuery, GetBlock, GetEdge,
    GetHistory, GetNode, GraphOperation, ListIndexes, Node, Properties, PropertyIndex, PropertyValue,
    RunQuery, SetIndex,
};
use clusterkit_wire::grpc::graph::v1;
use clusterkit_wire::grpc::graph::v1::graph_service_server::SERVICE_NAME;

use super::operations::{highest_offsets, new_node_id, parse_query};
use crate::service::{
    Result, Server, grpc_position, grpc_read, grpc_read_many, grpc_service, grpc_write, missing, parse,
};

/// Maximum size of a request.
const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a response: that of the results of a query.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

fn some(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

fn value(value: v1::Value) -> Result<PropertyValue> {
    use v1::value::Kind;
    Ok(match value.kind {
        None => PropertyValue::Null,
        Some(Kind::Bool(value)) => value.into(),
        Some(Kind::Int(number)) => number.into(),
        Some(Kind::Float(number)) => number.into(),
        Some(Kind::String(text)) => text.into(),
        Some(Kind::Bytes(bytes)) => PropertyValue::Bytes(bytes),
        Some(Kind::Link(text)) => PropertyValue::Link(parse(&text)?),
        Some(Kind::Array(array)) => {
            PropertyValue::Array(array.values.into_iter().map(self::value).collect::<Result<_, _>>()?)
        }
        Some(Kind::Map(map)) => PropertyValue::Map(properties(map.values)?),
    })
}

fn properties(values: BTreeMap<String, v1::Value>) -> Result<Properties> {
    values.into_iter().map(|(name, found)| Ok((name, value(found)?))).collect()
}

fn message(value: PropertyValue) -> v1::Value {
    use v1::value::Kind;
    let kind = match value {
        PropertyValue::Null => None,
        PropertyValue::Bool(value) => Some(Kind::Bool(value)),
        PropertyValue::Int(number) => Some(Kind::Int(number)),
        PropertyValue::Float(number) => Some(Kind::Float(number)),
        PropertyValue::String(text) => Some(Kind::String(text)),
        PropertyValue::Bytes(bytes) => Some(Kind::Bytes(bytes)),
        PropertyValue::Link(cid) => Some(Kind::Link(cid.to_string())),
        PropertyValue::Array(values) => {
            Some(Kind::Array(v1::Array { values: values.into_iter().map(message).collect() }))
        }
        PropertyValue::Map(values) => Some(Kind::Map(v1::Map { values: messages(values) })),
    };
    v1::Value { kind }
}

fn messages(properties: Properties) -> BTreeMap<String, v1::Value> {
    properties.into_iter().map(|(name, value)| (name, message(value))).collect()
}

fn node(Node { id, cid, properties, depth }: Node) -> v1::Node {
    let depth = depth.unwrap_or_default();
    v1::Node { id: id.into(), cid: cid.to_string(), properties: messages(properties), depth }
}

fn edge(Edge { id, cid, label, from, to, properties }: Edge) -> v1::Edge {
    let (from, to) = (from.into(), to.into());
    v1::Edge { id: id.into(), cid: cid.to_string(), label, from, to, properties: messages(properties) }
}

fn operation(operation: v1::Operation, has_session: bool) -> Result<GraphOperation> {
    use v1::operation::Kind;
    let expect = |text: &str| some(text).map(parse).transpose();
    Ok(match operation.kind.ok_or_else(|| missing("the operation is missing; set one"))? {
        Kind::CreateNode(v1::NewNode { id: name, properties: known }) => GraphOperation::CreateNode {
            id: new_node_id(some(&name).map(parse).transpose()?, has_session)?,
            properties: properties(known)?,
        },
        Kind::UpdateNode(v1::Update { id, properties: known, expect_cid }) => {
            let (id, properties, expect) = (parse(&id)?, properties(known)?, expect(&expect_cid)?);
            GraphOperation::UpdateNode { id, properties, expect }
        }
        Kind::DeleteNode(v1::Delete { id: name, expect_cid }) => {
            GraphOperation::DeleteNode { id: parse(&name)?, expect: expect(&expect_cid)? }
        }
        Kind::CreateEdge(v1::NewEdge { id, label, from, to, properties: known }) => {
            let from: ElementId = parse(&from)?;
            let id = some(&id).map_or_else(|| Ok(from.random_beside()), parse)?;
            let (to, properties) = (parse(&to)?, properties(known)?);
            GraphOperation::CreateEdge { id, label, from, to, properties }
        }
        Kind::UpdateEdge(v1::Update { id, properties: known, expect_cid }) => {
            let (id, properties, expect) = (parse(&id)?, properties(known)?, expect(&expect_cid)?);
            GraphOperation::UpdateEdge { id, properties, expect }
        }
        Kind::DeleteEdge(v1::Delete { id: name, expect_cid }) => {
            GraphOperation::DeleteEdge { id: parse(&name)?, expect: expect(&expect_cid)? }
        }
    })
}

fn results(results: GraphResults) -> v1::QueryResponse {
    let group = |GraphGroup { value, count }| v1::Group { value: Some(message(value)), count };
    let limit = |ReachedLimit { limit, max }| v1::ReachedLimit { limit: limit.name().to_owned(), max };
    v1::QueryResponse {
        nodes: results.nodes.into_iter().map(node).collect(),
        edges: results.edges.into_iter().map(edge).collect(),
        dangling: results.dangling.into_iter().map(Into::into).collect(),
        groups: results.groups.into_iter().map(group).collect(),
        next_cursor: results.next_cursor.unwrap_or_default(),
        complete: results.complete,
        missing_partitions: results.missing_partitions.iter().map(|partition| partition.0).collect(),
        examined: results.examined,
        indexes: results.indexes.into_iter().collect(),
        places: results.places.into_iter().map(grpc_position).collect(),
        limits_reached: results.limits_reached.into_iter().map(limit).collect(),
    }
}

grpc_service! {
    SERVICE_NAME, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX;
    streams []
    |caller|

    Execute(ExecuteRequest { operations, namespace, options }) -> ExecuteResponse {
        let options = grpc_write(&namespace, options)?;
        let operations = operations.into_iter().map(|message| operation(message, options.session.is_some()));
        let operations = operations.collect::<Result<_>>()?;
        let reply = caller.call(Execute { operations }, &options).await?;
        let changed = reply
            .value
            .into_iter()
            .map(|ChangedElement { id, cid }| v1::Changed { id: id.into(), cid: cid.to_string() })
            .collect();
        v1::ExecuteResponse { changed, place: Some(grpc_position(reply.position)) }
    }

    GetNode(GetRequest { id, namespace, options }) -> Node {
        let options = grpc_read(&namespace, options)?;
        node(caller.call(GetNode(parse(&id)?), &options).await?.value)
    }

    GetEdge(GetRequest { id, namespace, options }) -> Edge {
        let options = grpc_read(&namespace, options)?;
        edge(caller.call(GetEdge(parse(&id)?), &options).await?.value)
    }

    GetHistory(GetHistoryRequest { id, edge, namespace, options }) -> GetHistoryResponse {
        let options = grpc_read(&namespace, options)?;
        let kind = if edge { ElementKind::Edge } else { ElementKind::Node };
        let cids = caller.call(GetHistory { kind, id: parse(&id)? }, &options).await?;
        v1::GetHistoryResponse { cids: cids.iter().map(ToString::to_string).collect() }
    }

    GetBlock(GetBlockRequest { cid, namespace }) -> GetBlockResponse {
        v1::GetBlockResponse { block: caller.call_in(&namespace, GetBlock(parse(&cid)?)).await? }
    }

    Query(QueryRequest { query, namespace, near, options, seen }) -> QueryResponse {
        let options = grpc_read_many(&namespace, options)?;
        let query = parse_query(query.as_bytes())?;
        let near = some(&near).map(parse).transpose()?;
        let seen = highest_offsets(seen.iter().map(|place| (place.partition, place.index)).collect());
        results(caller.call(RunQuery { query, near, seen }, &options).await?)
    }

    Explain(QueryRequest { query, namespace, options, .. }) -> ExplainResponse {
        let options = grpc_read_many(&namespace, options)?;
        let query = parse_query(query.as_bytes())?;
        let GraphExplained { partitions, indexes, scans } = caller.call(ExplainQuery(query), &options).await?;
        v1::ExplainResponse { partitions, indexes, scans }
    }

    SetIndex(SetIndexRequest { index, delete, namespace }) -> SetIndexResponse {
        let v1::Index { label, property, .. } = index.ok_or_else(|| missing("`index` is missing; set it"))?;
        let index = PropertyIndex { label: some(&label).map(str::to_owned), property };
        caller.call_in(&namespace, SetIndex { index, exists: !delete }).await?;
        v1::SetIndexResponse {}
    }

    ListIndexes(ListIndexesRequest { namespace }) -> ListIndexesResponse {
        let states = caller.call_in(&namespace, ListIndexes).await?;
        let indexes = states
            .into_iter()
            .map(|GraphIndexState { label, property, made, .. }| v1::Index {
                label: label.unwrap_or_default(),
                property,
                made,
            })
            .collect();
        v1::ListIndexesResponse { indexes }
    }

    Stats(StatsRequest { namespace }) -> StatsResponse {
        let GraphCounts { nodes, edges, waiting } = caller.call_in(&namespace, CountElements).await?;
        v1::StatsResponse { nodes, edges, waiting }
    }
}
