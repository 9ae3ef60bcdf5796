//! The benchmark of graphs: creates, reads and traverses nodes and edges.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use clusterkit_client::{ElementId, Error, Graph, GraphOperation, Properties, PropertyValue};
use futures_util::{StreamExt as _, stream};
use serde_json::json;

use super::keys::{mixed, run_id};
use super::load;
use super::pace::Bounds;
use super::report::Report;
use super::{NAMESPACE, WARM_UP, cluster, finish};
use crate::cli::{BenchGraph, value_name};
use crate::failure::{Failure, Result};
use crate::local_cluster::unless_interrupted;
use crate::terminal::Meter;

/// Depth of traversals, in edges.
const DEPTH: u32 = 2;
/// Number of concurrent requests that remove the nodes after the benchmark.
const DELETES_AT_ONCE: usize = 32;

/// Kind of requests.
#[derive(Debug, Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Op {
    CreateNode,
    CreateEdge,
    ReadNode,
    Walk,
}

/// Runs the benchmark, and prints the results.
pub(super) async fn measure(options: &BenchGraph) -> Result {
    let (fleet, client) = unless_interrupted(cluster(&options.target, None)).await?;
    let graph = client.graph().namespace(NAMESPACE).map_err(Failure::Load)?;
    let load = Arc::new(Load::new(options, graph));
    finish(parts(options, &load), options.format, fleet.is_none().then_some(load.remove())).await
}

async fn parts(options: &BenchGraph, load: &Arc<Load>) -> Result<Vec<Report>> {
    let run = async |op: Op, time| {
        let request = move |load: Arc<Load>, _| async move { Some(load.request(op).await) };
        let bounds = Bounds::time(time, None);
        load::run(load, options.target.clients, bounds, &[&value_name(&op)], |_| 0, request).await
    };
    run(Op::CreateNode, WARM_UP).await;
    let mut reports = Vec::new();
    for op in [Op::CreateNode, Op::CreateEdge, Op::ReadNode, Op::Walk] {
        reports.extend(run(op, Duration::from_secs(options.seconds)).await);
    }
    Ok(reports)
}

/// The state that all clients share.
struct Load {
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
    fn new(options: &BenchGraph, graph: Graph) -> Self {
        let (groups, edges, turn) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        Self { graph, run: run_id(), batch: options.batch.into(), groups, edges, turn }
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
                let node = |place: u64| GraphOperation::CreateNode {
                    id: self.id(group, place),
                    properties: Properties::from_iter([
                        ("name".to_owned(), format!("node {group}.{place}").into()),
                        // Integer properties are signed, so the number must fit into 63 bits.
                        ("number".to_owned(), PropertyValue::Int((mixed(group ^ place) >> 1) as i64)),
                    ]),
                };
                let nodes: Vec<_> = (0..self.batch).map(node).collect();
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

    /// Deletes all nodes and their edges.
    async fn remove(&self) -> Result {
        let (mut meter, groups) = (Meter::default(), self.groups.load(Ordering::Relaxed));
        let ids = (0..groups).flat_map(|group| (0..self.batch).map(move |place| self.id(group, place)));
        let delete =
            |id| async move { self.graph.execute(&[GraphOperation::DeleteNode { id, expect: None }]).await };
        let mut results = stream::iter(ids).map(delete).buffer_unordered(DELETES_AT_ONCE);
        meter.show("removing the nodes");
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(Failure::Load(error)),
            }
        }
        Ok(())
    }
}
