//! The load of the graph benchmark: creates, reads and traverses nodes and edges.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use clusterkit_client::{ElementId, Error, Graph, GraphOperation, Properties, PropertyValue};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use serde_json::json;

use super::keys::{mixed, run_id};
use super::{Part, Report, load};

/// Depth of traversals, in edges.
const DEPTH: u32 = 2;
/// Number of concurrent requests that remove the nodes after the benchmark.
const DELETES_AT_ONCE: usize = 32;

/// Kind of requests.
#[derive(Debug, Clone, Copy)]
pub enum Op {
    /// Creates nodes.
    CreateNode,
    /// Creates edges between random nodes.
    CreateEdge,
    /// Reads a random node.
    ReadNode,
    /// Follows the edges of a random node.
    Walk,
}

/// The state that all clients share.
#[derive(Debug)]
pub struct Load {
    graph: Graph,
    /// Random number of this run, so that runs do not share nodes.
    run: u64,
    batch: u64,
    /// Number of groups of nodes. The nodes of a group are in the same partition.
    groups: AtomicU64,
    edges: AtomicU64,
    turn: AtomicU64,
}

impl Load {
    /// Creates a load with `batch` nodes or edges per request, at least 1.
    #[must_use]
    pub fn new(graph: Graph, batch: u32) -> Self {
        let (groups, edges, turn) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        Self { graph, run: run_id(), batch: batch.into(), groups, edges, turn }
    }

    /// Sends requests of one kind, and returns their report.
    pub fn run(self: &Arc<Self>, op: Op, part: Part) -> BoxFuture<'_, Vec<Report>> {
        let name = match op {
            Op::CreateNode => &["create_node"],
            Op::CreateEdge => &["create_edge"],
            Op::ReadNode => &["read_node"],
            Op::Walk => &["walk"],
        };
        Box::pin(load::run(
            self,
            part,
            name,
            |_| 0,
            move |load, _| async move { Some(load.request(op).await) },
        ))
    }

    fn id(&self, group: u64, place: impl Display) -> ElementId {
        let id = format!("{{{:016x}.{group}}}{place}", self.run);
        id.parse().expect("numbers with a tag are a valid id")
    }

    /// Returns the group and the place of a random existing node.
    fn any(&self) -> (u64, u64) {
        let number = mixed(self.turn.fetch_add(1, Ordering::Relaxed));
        (number / self.batch % self.groups.load(Ordering::Relaxed).max(1), number % self.batch)
    }

    /// Sends a request, and returns the number of nodes or edges that it created or found.
    async fn request(&self, op: Op) -> Result<u32, Error> {
        match op {
            Op::CreateNode => {
                // The group is counted before its nodes exist, since reads start only after this part.
                let group = self.groups.fetch_add(1, Ordering::Relaxed);
                let nodes: Vec<_> = (0..self.batch)
                    .map(|place| GraphOperation::CreateNode {
                        id: self.id(group, place),
                        properties: Properties::from_iter([
                            ("name".to_owned(), format!("node {group}.{place}").into()),
                            // Integer properties are signed, so the number must fit into 63 bits.
                            ("number".to_owned(), PropertyValue::Int((mixed(group ^ place) >> 1) as i64)),
                        ]),
                    })
                    .collect();
                Ok(self.graph.execute(&nodes).await?.len() as u32)
            }
            Op::CreateEdge => {
                let (group, _) = self.any();
                let number = self.edges.fetch_add(self.batch, Ordering::Relaxed);
                let edge = |place: u64| {
                    let (other, at) = self.any();
                    GraphOperation::CreateEdge {
                        id: self.id(group, format_args!("0e{}", number + place)),
                        label: "LINKS".to_owned(),
                        from: self.id(group, place),
                        to: self.id(other, at),
                        properties: Properties::new(),
                    }
                };
                let edges: Vec<_> = (0..self.batch).map(edge).collect();
                Ok(self.graph.execute(&edges).await?.len() as u32)
            }
            Op::ReadNode => {
                let (group, place) = self.any();
                self.graph.node(self.id(group, place).as_str()).await.map(|found| u32::from(found.is_some()))
            }
            Op::Walk => {
                let (group, place) = self.any();
                let walk =
                    json!({ "start": [self.id(group, place).as_str()], "depth": DEPTH, "limit": 1_000 });
                let query = json!({ "find": { "walk": walk }, "partial": true });
                Ok(self.graph.query(&query).await?.nodes.len() as u32)
            }
        }
    }

    /// Deletes all nodes and their edges. Stops at the first error.
    pub fn remove(&self) -> BoxFuture<'_, Result<(), Error>> {
        let groups = self.groups.load(Ordering::Relaxed);
        let ids = (0..groups).flat_map(move |group| (0..self.batch).map(move |place| self.id(group, place)));
        let delete = move |id| async move {
            self.graph.execute(&[GraphOperation::DeleteNode { id, expect: None }]).await
        };
        let mut results = stream::iter(ids).map(delete).buffer_unordered(DELETES_AT_ONCE).boxed();
        Box::pin(async move {
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}
