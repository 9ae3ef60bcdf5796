//! Exports and imports of the nodes and edges of a graph.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use clusterkit_api::code;
use clusterkit_api::graph::json::GraphResults;
use clusterkit_api::graph::{Edge, ElementId, Execute, GraphOperation, Layout, Properties};
use clusterkit_client::{Admin, Error};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http::Method;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{InvalidLine, Page};

/// Number of nodes or edges per page of an export.
const PAGE: u32 = 1_000;
/// Maximum number of lines in a request. If one line is refused, all of them are sent again separately.
const BATCH_LINES_MAX: usize = 128;
/// Number of concurrent requests.
const REQUESTS_AT_ONCE: usize = 16;
/// Maximum number of retries of a request that the node is too busy for.
const BUSY_RETRIES_MAX: u32 = 60;
/// Pause before each of these retries.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// A line of an export: a node or an edge, with the fields of the request that creates it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are those of `GraphOperation`")]
pub enum Line {
    Node { id: ElementId, properties: Properties },
    Edge { id: ElementId, label: String, from: ElementId, to: ElementId, properties: Properties },
}

impl Line {
    /// Parses a line.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidLine> {
        Ok(serde_json::from_slice(text)?)
    }

    fn operation(&self) -> GraphOperation {
        match self.clone() {
            Self::Node { id, properties } => GraphOperation::CreateNode { id, properties },
            Self::Edge { id, label, from, to, properties } => {
                GraphOperation::CreateEdge { id, label, from, to, properties }
            }
        }
    }
}

/// Requests the page at `cursor`. `kind` is `nodes` or `edges`.
pub fn export<'a>(
    admin: &'a Admin,
    path: &'a str,
    kind: &str,
    cursor: Option<&str>,
) -> BoxFuture<'a, Result<Page, Error>> {
    let query = json!({ "find": { (kind): { "limit": PAGE, "cursor": cursor } } });
    Box::pin(async move {
        let page: GraphResults = admin.send(Method::POST, path, &query).await?;
        let nodes =
            page.nodes.into_iter().map(|node| Line::Node { id: node.id, properties: node.properties });
        let edges = page.edges.into_iter().map(|Edge { id, label, from, to, properties, cid: _ }| {
            Line::Edge { id, label, from, to, properties }
        });
        Ok(Page::new(nodes.chain(edges), page.next_cursor))
    })
}

/// The result of [`Importer::create_all`].
#[derive(Debug)]
pub struct Created {
    /// For each stored element, whether it is new.
    pub stored: Vec<bool>,
    /// A description of each refused element.
    pub left_out: Vec<String>,
}

/// Creates the nodes and edges of an export, in batches for each partition.
#[derive(Debug)]
pub struct Importer {
    admin: Admin,
    path: String,
    /// `None` if the cluster hasn't formed, or has an unknown hash function.
    layout: Option<Layout>,
}

impl Importer {
    /// Reads the topology, to learn which elements belong to the same partition.
    pub async fn new(admin: Admin, path: String) -> Result<Self, Error> {
        let layout = admin.topology().await?.hash_config.and_then(|config| {
            Some(Layout { key_hash: config.algorithm.parse().ok()?, partition_count: config.partition_count })
        });
        Ok(Self { admin, path, layout })
    }

    /// Returns an importer that sends its requests to another node of the same cluster.
    #[must_use]
    pub fn at(&self, admin: &Admin) -> Self {
        Self { admin: admin.clone(), path: self.path.clone(), layout: self.layout }
    }

    /// Creates nodes, and then edges.
    pub fn create_all<'a>(&'a self, lines: &'a [Line]) -> BoxFuture<'a, Result<Created, Error>> {
        Box::pin(self.create_in_order(lines))
    }

    async fn create_in_order(&self, lines: &[Line]) -> Result<Created, Error> {
        let (nodes, edges): (Vec<_>, Vec<_>) =
            lines.iter().partition(|line| matches!(line, Line::Node { .. }));
        let (mut stored, mut left_out) = (Vec::new(), Vec::new());
        for lines in [nodes, edges] {
            let remaining = self.create_batches(&lines).await?;
            stored.extend(vec![true; lines.len() - remaining.len()]);
            let create = async |line| (self.create(slice::from_ref(&line)).await, line);
            let requests: Vec<_> = remaining.into_iter().map(create).collect();
            let mut results = stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE);
            while let Some(result) = results.next().await {
                match result {
                    (Ok(()), _) => stored.push(true),
                    (Err(Error::AlreadyExists { .. }), _) => stored.push(false),
                    (Err(Error::NotFound { .. }), Line::Edge { id, .. }) => {
                        left_out.push(format!("{id} (its source node is missing)"));
                    }
                    (Err(error @ Error::InvalidArgument { .. }), Line::Edge { id, .. })
                    | (Err(error @ Error::TooLarge { .. }), Line::Node { id, .. } | Line::Edge { id, .. }) => {
                        left_out.push(format!("{id} ({error})"));
                    }
                    (Err(error), _) => return Err(error),
                }
            }
        }
        Ok(Created { stored, left_out })
    }

    /// Creates elements in batches. Returns the lines of refused batches, which have changed nothing.
    async fn create_batches<'a>(&self, lines: &[&'a Line]) -> Result<Vec<&'a Line>, Error> {
        let Some(layout) = self.layout else { return Ok(lines.to_vec()) };
        let mut partitions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for line @ (Line::Node { id, .. } | Line::Edge { id, .. }) in lines {
            partitions.entry(layout.of(id)).or_default().push(*line);
        }
        let batches = partitions.values().flat_map(|lines| lines.chunks(BATCH_LINES_MAX));
        let requests: Vec<_> =
            batches.map(|batch| async move { (self.create(batch).await, batch) }).collect();
        let mut results = stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE);
        let mut remaining = Vec::new();
        while let Some((result, batch)) = results.next().await {
            match result {
                Err(
                    Error::AlreadyExists { .. }
                    | Error::InvalidArgument { .. }
                    | Error::NotFound { .. }
                    | Error::TooLarge { .. },
                ) => remaining.extend(batch),
                result => result?,
            }
        }
        Ok(remaining)
    }

    /// Creates elements of one partition, all or none. Waits while the node is too busy: an import can be faster than the
    /// delivery of edges to other partitions.
    async fn create(&self, lines: &[&Line]) -> Result<(), Error> {
        let body = Execute { operations: lines.iter().map(|line| line.operation()).collect() };
        let mut retries = 0..BUSY_RETRIES_MAX;
        loop {
            match self.admin.send::<IgnoredAny>(Method::POST, &self.path, &body).await {
                Err(Error::Refused { problem })
                    if problem.code() == code::TOO_BUSY.name() && retries.next().is_some() =>
                {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                result => return result.map(drop),
            }
        }
    }
}
