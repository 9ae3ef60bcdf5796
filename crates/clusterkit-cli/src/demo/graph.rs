//! Clients that create nodes and edges at a fixed rate, and a check of every element.

use std::time::{Duration, Instant};

use clusterkit_client::{Client, GraphCheck, GraphOperation, Properties};

use super::ledger::{Ledger, Verdict};
use super::load::{Load, names};
use crate::failure::{Failure, Result};

/// Maximum time until the last edges are stored at both of their nodes.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two checks.
const SETTLE_PAUSE: Duration = Duration::from_millis(200);

/// Reads all nodes and edges, and compares them with the recorded writes. A write has created a node and an edge from it to
/// the previous node.
pub(super) async fn check(ledger: &Ledger, client: &Client) -> Result<Verdict> {
    let (graph, mut verdict) = (client.graph(), Verdict::default());
    for ((tag, number), outcome) in &ledger.writes {
        if verdict.count(*outcome) {
            let node = graph.node(&node(tag, *number)).await.map_err(Failure::Demo)?;
            let edge = graph.edge(&edge(tag, *number)).await.map_err(Failure::Demo)?;
            let number = i64::from(*number).into();
            let is_there = node.is_some_and(|node| node.properties.get("number") == Some(&number));
            verdict.lost += u64::from(!is_there || edge.is_none());
        }
    }
    let begun = Instant::now();
    loop {
        let GraphCheck { equal, out, incoming } = graph.check().await.map_err(Failure::Demo)?;
        if equal || begun.elapsed() > SETTLE_TIMEOUT {
            return Ok(Verdict { edges_out: out, edges_in: incoming, edges_differ: !equal, ..verdict });
        }
        tokio::time::sleep(SETTLE_PAUSE).await;
    }
}

fn node(tag: &str, number: u32) -> String {
    format!("{{{tag}}}n{number}")
}

fn edge(tag: &str, number: u32) -> String {
    format!("{{{tag}}}e{number}")
}

/// Starts a load that creates nodes. Each node has an edge to the previous one.
pub(super) fn create_nodes(client: &Client, rate: u32, partitions: u32) -> Load {
    let graph = client.graph();
    let tags = names(client, partitions, |number| format!("t{number}"));
    Load::start(rate, tags.clone(), move |tag, number| {
        let before = number.saturating_sub(1);
        let operations = operations(&tag, number, &node(&tags[before as usize % tags.len()].1, before));
        let graph = graph.clone();
        async move { graph.execute(&operations).await.map(drop) }
    })
}

fn operations(tag: &str, number: u32, to: &str) -> [GraphOperation; 2] {
    let id = |text: &str| text.parse().expect("tags and numbers are valid ids");
    let from = node(tag, number);
    let properties = Properties::from_iter([("number".to_owned(), i64::from(number).into())]);
    let edge = GraphOperation::CreateEdge {
        id: id(&edge(tag, number)),
        label: "AFTER".into(),
        from: id(&from),
        to: id(to),
        properties: Properties::new(),
    };
    [GraphOperation::CreateNode { id: id(&from), properties }, edge]
}
