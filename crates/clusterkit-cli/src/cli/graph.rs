//! The command line of `graph`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use clusterkit_api::graph::limits::DEPTH_MAX;
use clusterkit_api::graph::{ElementId, Properties};

use super::Freshness;

#[derive(Debug, Subcommand)]
pub(crate) enum Graph {
    /// Create a node
    #[command(after_help = "\
Properties are a JSON object. Nodes whose ids have the same tag in braces, as {team1}ann and {team1}ben, are in the same partition.

Examples:
  clusterkit graph create '{\"name\": \"Ann\", \"age\": 30}'
  clusterkit graph create '{\"name\": \"Ann\"}' --id ann")]
    Create {
        /// Properties, as a JSON object [default: none]
        #[arg(default_value = "{}", hide_default_value = true, value_parser = properties)]
        properties: Properties,
        /// Id of the new node [default: a random id]
        #[arg(long)]
        id: Option<ElementId>,
    },
    /// Create an edge from one node to another
    #[command(after_help = "Example:\n  clusterkit graph link ann KNOWS ben '{\"since\": 2019}'")]
    Link {
        /// Id of the node where the edge starts
        from: ElementId,
        /// Label of the edge, as in KNOWS
        label: String,
        /// Id of the node where the edge ends; the node need not exist
        #[arg(value_name = "TO")]
        node: ElementId,
        /// Properties, as a JSON object [default: none]
        #[arg(default_value = "{}", hide_default_value = true, value_parser = properties)]
        properties: Properties,
    },
    /// Show a node, or an edge with --edge
    #[command(
        after_help = "Examples:\n  clusterkit graph get ann\n  clusterkit graph get '{ann}3f5a' --edge"
    )]
    Get(OneElement),
    /// Replace all properties of a node, or of an edge with --edge
    #[command(after_help = "Example:\n  clusterkit graph set ann '{\"name\": \"Anna\"}'")]
    Set {
        /// Id of the node or edge
        id: ElementId,
        /// New properties, as a JSON object
        #[arg(value_parser = properties)]
        properties: Properties,
        /// Treat the id as an edge id, not a node id
        #[arg(long)]
        edge: bool,
    },
    /// Delete a node and its outgoing edges, or an edge with --edge
    #[command(after_help = "Example:\n  clusterkit graph delete ann")]
    Delete(OneElement),
    /// Show the nodes that can be reached from a node
    #[command(after_help = "\
Examples:
  clusterkit graph walk ann
  clusterkit graph walk ann --depth 3 --direction both --label KNOWS")]
    Walk {
        /// Id of the node where the traversal starts
        id: ElementId,
        /// Maximum number of edges between the start and a node
        #[arg(long, value_name = "N", default_value = "1", value_parser = depth())]
        depth: u32,
        #[command(flatten)]
        edges: FollowedEdges,
    },
    /// Show the shortest path between two nodes
    #[command(after_help = "Example:\n  clusterkit graph path ann zoe --label KNOWS")]
    Path {
        /// Id of the node where the path starts
        from: ElementId,
        /// Id of the node where the path ends
        #[arg(value_name = "TO")]
        node: ElementId,
        /// Maximum number of edges of the path [default: no limit]
        #[arg(long, value_name = "N", value_parser = depth())]
        depth: Option<u32>,
        #[command(flatten)]
        edges: FollowedEdges,
    },
    /// Run a graph query; docs/graph.md describes the query language
    #[command(after_help = "\
Examples:
  clusterkit graph query '{\"find\": {\"count\": {\"of\": \"nodes\", \"by\": \"kind\"}}}'
  clusterkit graph query --explain '{\"find\": {\"nodes\": {}}}'")]
    Query {
        /// Query, as JSON [default: read from standard input]
        query: Option<String>,
        /// Show the query plan instead of running the query
        #[arg(long)]
        explain: bool,
    },
    /// List, create and delete indexes of properties
    #[command(subcommand)]
    Index(GraphIndex),
    /// Count nodes and edges, and check that every edge is stored at both of its nodes
    #[command(after_help = "Example:\n  clusterkit graph stats")]
    Stats,
    /// Write all nodes and edges to standard output, one JSON object per line
    #[command(after_help = "Example:\n  clusterkit graph export > graph.ndjson")]
    Export {
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Create the nodes and edges of an export; existing ones stay unchanged
    #[command(after_help = "Example:\n  clusterkit graph import graph.ndjson")]
    Import {
        /// File written by graph export; - reads standard input
        file: PathBuf,
    },
    /// Create a few sample nodes and edges
    #[command(after_help = "Example:\n  clusterkit graph sample && clusterkit graph walk ann --depth 2")]
    Sample,
}

#[derive(Debug, Args)]
pub(crate) struct OneElement {
    /// Id of the node or edge
    pub(crate) id: ElementId,
    /// Treat the id as an edge id, not a node id
    #[arg(long)]
    pub(crate) edge: bool,
}

/// The edges that a traversal follows.
#[derive(Debug, Args)]
pub(crate) struct FollowedEdges {
    /// Direction in which edges are followed: out, in or both
    #[arg(long, default_value = "out", value_name = "WAY", hide_possible_values = true, value_parser = ["out", "in", "both"])]
    pub(crate) direction: String,
    /// Follow only edges with this label; can be repeated [default: all labels]
    #[arg(long)]
    pub(crate) label: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum GraphIndex {
    /// List all indexes
    #[command(after_help = "Example:\n  clusterkit graph index list")]
    List,
    /// Create an index of a property
    #[command(after_help = "\
Examples:
  clusterkit graph index create name
  clusterkit graph index create since --label KNOWS")]
    Create(OneIndex),
    /// Delete an index
    #[command(after_help = "Example:\n  clusterkit graph index delete name")]
    Delete(OneIndex),
}

#[derive(Debug, Args)]
pub(crate) struct OneIndex {
    /// Name of the property
    pub(crate) property: String,
    /// Index edges with this label [default: index nodes]
    #[arg(long)]
    pub(crate) label: Option<String>,
}

fn depth() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(DEPTH_MAX))
}

fn properties(text: &str) -> Result<Properties, String> {
    serde_json::from_str(text).map_err(|error| format!("properties must be a JSON object: {error}"))
}
