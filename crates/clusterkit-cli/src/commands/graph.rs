//! `clusterkit graph ...`: creates, reads, queries, exports and imports nodes and edges.

use std::fmt::Display;

use axum::http::Method;
use clusterkit_api::graph::json::{
    GraphCheck, GraphCounts, GraphExplained, GraphIndexes, GraphProperties, GraphResults, NewGraphEdge,
    NewGraphNode, ReachedLimit,
};
use clusterkit_api::graph::limits::QUERY_BYTES_MAX;
use clusterkit_api::graph::{ChangedElement, Edge, ElementId, Node, Properties, PropertyIndex, QueryLimit};
use clusterkit_api::text::{Query, counted, escaped};
use clusterkit_bulk::transfer::graph::{self as elements, Created, Importer, Line};
use clusterkit_client::Admin;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::failover::KnownNodes;
use super::status::warn_of_stale_export;
use super::table::{self, row};
use super::transfer::{LineReader, export_lines, import_lines};
use super::{EMPTY, Target, argument_or_input, body, print, show};
use crate::cli::{Freshness, Graph, GraphIndex, KvRemote, OneElement, OneIndex, RemoteCommand, value_name};
use crate::failure::{Failure, Result};

/// Number of lines that an import reads before it sends them.
const LINES_AT_ONCE: usize = 512;
/// Describes a line of an import.
const LINE: &str = "a node or edge from an export";
/// Sample data: a few people, and the cities where they live.
const SAMPLE: &str = include_str!("graph/sample.ndjson");

pub(crate) async fn run(RemoteCommand { command, to }: RemoteCommand<Graph>) -> Result {
    let to = &to;
    match command {
        Graph::Create { properties, id } => {
            let node = NewGraphNode { id, properties };
            show(to, Method::POST, "/v1/graph/nodes", body(&node), |made: &ChangedElement| {
                format!("{} is created, cid {}", made.id, made.cid)
            })
            .await
        }
        Graph::Link { from, label, node, properties } => {
            let ends = format!("from {from} to {node}");
            let edge = NewGraphEdge { id: None, label, from, to: node, properties };
            show(to, Method::POST, "/v1/graph/edges", body(&edge), |made: &ChangedElement| {
                format!("edge {} goes {ends}", made.id)
            })
            .await
        }
        Graph::Get(options) => get(&options, to).await,
        Graph::Set { id, properties, edge } => {
            let properties = GraphProperties { properties };
            show(to, Method::PUT, &address(&id, edge), body(&properties), |changed: &ChangedElement| {
                format!("{} is changed, cid {}", changed.id, changed.cid)
            })
            .await
        }
        Graph::Delete(OneElement { id, edge }) => {
            show(to, Method::DELETE, &address(&id, edge), EMPTY, |gone: &ChangedElement| {
                format!("{} is removed", gone.id)
            })
            .await
        }
        Graph::Walk { id, depth, edges } => {
            let walk =
                json!({ "start": [id], "depth": depth, "direction": edges.direction, "labels": edges.label });
            ask(to, &json!({ "find": { "walk": walk } })).await
        }
        Graph::Path { from, node, depth, edges } => {
            let path = json!({
                "from": from, "to": node, "depth": depth, "direction": edges.direction, "labels": edges.label,
            });
            ask(to, &json!({ "find": { "path": path } })).await
        }
        Graph::Query { query: text, explain } => query(text, explain, to).await,
        Graph::Index(command) => index(command, to).await,
        Graph::Stats => stats(to).await,
        Graph::Export { freshness } => export(freshness, to).await,
        Graph::Import { file } => load(to, LineReader::open(&file, LINE).await?.0).await,
        Graph::Sample => load(to, LineReader::new(SAMPLE.as_bytes(), LINE)).await,
    }
}

fn address(id: &ElementId, is_edge: bool) -> String {
    let kind = if is_edge { "edges" } else { "nodes" };
    format!("/v1/graph/{kind}/{}", escaped(id.as_str()))
}

async fn get(OneElement { id, edge }: &OneElement, to: &KvRemote) -> Result {
    let path = address(id, *edge);
    if *edge {
        return show(to, Method::GET, &path, EMPTY, |edge: &Edge| {
            let Edge { id, cid, label, from, to, properties } = edge;
            described(&[("id", id), ("cid", cid), ("label", label), ("from", from), ("to", to)], properties)
        })
        .await;
    }
    show(to, Method::GET, &path, EMPTY, |node: &Node| {
        described(&[("id", &node.id), ("cid", &node.cid)], &node.properties)
    })
    .await
}

fn described(own: &[(&str, &dyn Display)], properties: &Properties) -> String {
    let own = own.iter().map(|(name, value)| (*name, value.to_string()));
    table::properties(
        own.chain(properties.iter().map(|(name, value)| (name.as_str(), json!(value).to_string()))),
    )
}

fn tables(results: &GraphResults) -> String {
    let mut tables = Vec::new();
    if !results.nodes.is_empty() {
        let rows = results
            .nodes
            .iter()
            .map(|node| row([&node.id, &node.depth.unwrap_or_default(), &json!(node.properties)]));
        tables.push(table::columns(["NODE", "DEPTH", "PROPERTIES"], rows));
    }
    if !results.edges.is_empty() {
        let rows = results.edges.iter().map(|Edge { id, label, from, to, properties, .. }| {
            row([from, label, to, &json!(properties), id])
        });
        tables.push(table::columns(["FROM", "LABEL", "TO", "PROPERTIES", "EDGE"], rows));
    }
    if !results.groups.is_empty() {
        let rows = results.groups.iter().map(|group| row([&json!(group.value), &group.count]));
        tables.push(table::columns(["VALUE", "COUNT"], rows));
    }
    if !results.dangling.is_empty() {
        let missing: Vec<_> = results.dangling.iter().map(ElementId::as_str).collect();
        tables.push(format!("nodes that don't exist: {}\n", missing.join(", ")));
    }
    if tables.is_empty() {
        tables.push("no results\n".to_owned());
    }
    let reasons = reasons(results);
    if !reasons.is_empty() {
        tables.push(format!("incomplete: {}\n", reasons.join("; ")));
    }
    if let Some(cursor) = &results.next_cursor {
        tables.push(format!("there may be more results; continue with \"cursor\": \"{cursor}\"\n"));
    }
    tables.join("\n")
}

/// Returns the reasons why the results are incomplete, other than more pages.
fn reasons(results: &GraphResults) -> Vec<String> {
    let limits = results.limits_reached.iter().map(|ReachedLimit { limit, max }| match limit {
        QueryLimit::Depth => format!("there may be a path with more than {max} edges"),
        _ => format!("the query reached its limit `{}` of {max}", limit.name()),
    });
    let missing = results.missing_partitions.iter();
    limits.chain(missing.map(|partition| format!("partition {} did not respond", partition.0))).collect()
}

async fn ask(to: &KvRemote, query: &impl Serialize) -> Result {
    show(to, Method::POST, "/v1/graph/query", body(query), tables).await
}

fn plan(explained: &GraphExplained) -> String {
    let GraphExplained { partitions, indexes, scans } = explained;
    let mut ways: Vec<_> = indexes
        .iter()
        .map(|(name, count)| format!("{count} with the index {}", table::printable(name)))
        .collect();
    if *scans > 0 {
        ways.push(format!("{scans} with a full scan"));
    }
    if ways.is_empty() {
        ways.push("by following edges from node to node".to_owned());
    }
    format!("the query starts in {}: {}", counted(partitions, "partition"), ways.join(", "))
}

async fn query(query: Option<String>, explain: bool, to: &KvRemote) -> Result {
    let text = argument_or_input(query, QUERY_BYTES_MAX)?;
    if text.len() > QUERY_BYTES_MAX {
        return Err(Failure::QueryTooLarge);
    }
    let query: &RawValue = serde_json::from_slice(&text).map_err(Failure::NoJson)?;
    if explain {
        return show(to, Method::POST, "/v1/graph/explain", body(&query), plan).await;
    }
    ask(to, &query).await
}

async fn index(command: GraphIndex, to: &KvRemote) -> Result {
    let (OneIndex { property, label }, path, sentence) = match command {
        GraphIndex::List => {
            return show(to, Method::GET, "/v1/graph/indexes", EMPTY, |found: &GraphIndexes| {
                let rows = found.indexes.iter().map(|index| {
                    let state = if index.made { "ready" } else { "building" };
                    row([&index.label.as_deref().unwrap_or("nodes"), &index.property, &state])
                });
                table::columns(["OF", "PROPERTY", "STATE"], rows)
            })
            .await;
        }
        GraphIndex::Create(options) => (options, "/v1/graph/indexes", "is being built"),
        GraphIndex::Delete(options) => (options, "/v1/graph/indexes/delete", "is deleted"),
    };
    show(to, Method::POST, path, body(&PropertyIndex { label, property }), |index: &PropertyIndex| {
        format!("the index of {} {sentence}", index.property)
    })
    .await
}

async fn stats(to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let counts: GraphCounts = target.request(Method::GET, "/v1/graph/stats", EMPTY).await?;
    let check: GraphCheck =
        target.long_request(Method::GET, "/v1/graph/check", EMPTY, "comparing edges").await?;
    let mut stats = json!(counts);
    stats["equal"] = check.equal.into();
    print(to.remote.output(), &stats, |_| {
        let ends = match (check.equal, counts.waiting) {
            (true, _) => "stored at both nodes",
            (false, 0) => {
                "some differ at their two nodes; if this persists without writes, see docs/graph.md"
            }
            (false, _) => "some are not yet stored at both nodes",
        };
        table::properties([
            ("nodes", counts.nodes.to_string()),
            ("edges", counts.edges.to_string()),
            ("all edges", ends.to_owned()),
            ("pending messages", counts.waiting.to_string()),
        ])
    })
}

async fn export(freshness: Freshness, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    warn_of_stale_export(&target.admin, freshness.read).await;
    let path = target.path(&Query::new().set("read", value_name(&freshness.read)).after("/v1/graph/query"));
    let mut cluster = KnownNodes::new(target.admin);
    // Nodes are exported first, since an edge can only be created if its start node exists.
    export_lines("line", &["nodes", "edges"], async |kind, cursor| {
        cluster.request(async |admin| elements::export(admin, &path, kind, cursor).await).await
    })
    .await
}

/// Creates the nodes and edges of an import. An export during writes can have an edge without its source, and an edge without
/// its source's tag may belong to another partition in this cluster. Such an edge, or an oversized element, fails
/// the import only at the end, so that all other lines are restored.
async fn load(to: &KvRemote, input: LineReader) -> Result {
    let target = Target::new(to)?;
    let mut cluster = KnownNodes::new(target.admin.clone());
    let (importer, mut left_out) = (importer(target).await?, None);
    let create = async |lines: Vec<Line>| {
        let Created { stored, left_out: refused } =
            cluster.request(async |admin| importer.at(admin).create_all(&lines).await).await?;
        for element in refused {
            left_out.get_or_insert((element, 0)).1 += 1;
        }
        Ok(stored)
    };
    import_lines(input, LINES_AT_ONCE, Line::parse, create, "line", "already existed", to.remote.output())
        .await
        .map_err(|failure| {
            failure.advise_if_unknown("run the import again; existing nodes and edges stay unchanged")
        })?;
    left_out.map_or(Ok(()), |(first, count)| Err(Failure::ElementsLeftOut { first, count }))
}

async fn importer(target: Target) -> Result<Importer> {
    let path = target.path("/v1/graph/operations");
    Ok(Importer::new(target.admin, path).await?)
}

/// Creates the sample graph in the default namespace.
pub(crate) async fn create_sample(admin: Admin) -> Result {
    let lines = SAMPLE.lines().map(|line| Line::parse(line.as_bytes()).expect("the sample is valid"));
    importer(Target { admin, ns: None }).await?.create_all(&lines.collect::<Vec<_>>()).await?;
    Ok(())
}
