//! Queries of a graph. A query is a JSON tree, the same over HTTP, gRPC, the command line and in Rust.

use std::fmt;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::json::ReachedLimit;
use super::limits::{
    ASKED_MAX, BUDGET_DEFAULT, BUDGET_MAX, DEPTH_MAX, LABELS_MAX, PAGE_MAX, QUERY_BYTES_MAX, WALK_MAX,
};
use super::{ElementId, Filter, Label, check_label};

/// The current version of queries.
const VERSION: u32 = 1;

/// A query of a graph, in JSON as in `{"find": {"nodes": {"filter": {"eq": {"property": "name", "value": "Ann"}}}}}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GraphQuery {
    /// Version of the query format: 1.
    #[serde(default = "version")]
    pub version: u32,
    /// The search. In JSON, it has one of the fields `nodes`, `edges`, `walk`, `path` and `count`.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Value>))]
    pub find: Find,
    /// Maximum number of nodes and edges to examine, at most 10,000,000. Default: 1,000,000.
    pub budget: Option<u64>,
    /// True to accept an incomplete result if partitions don't respond or a limit is reached. Otherwise the
    /// query fails.
    #[serde(default)]
    pub partial: bool,
}

fn version() -> u32 {
    VERSION
}

/// A search in a graph.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Find {
    /// Finds nodes by their properties.
    Nodes(FindNodes),
    /// Finds edges by their label, properties and nodes.
    Edges(FindEdges),
    /// Finds the nodes that can be reached from other nodes.
    Walk(Walk),
    /// Finds the shortest path between two nodes.
    Path(Path),
    /// Counts nodes or edges.
    Count(Count),
}

/// Finds nodes by their properties. The order of the results is unspecified.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FindNodes {
    /// Condition on the properties. `None` for all nodes.
    pub filter: Option<Filter>,
    /// Maximum number of nodes in a page, at most [`PAGE_MAX`]. Default: [`PAGE_DEFAULT`](super::limits::PAGE_DEFAULT).
    pub limit: Option<u32>,
    /// Cursor of the previous page. `None` for the first page.
    pub cursor: Option<String>,
}

/// Finds edges by their label, properties and nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FindEdges {
    /// Label of the edges. `None` for any label.
    pub label: Option<Label>,
    /// Source node. `None` for any node.
    pub from: Option<ElementId>,
    /// Target node. `None` for any node.
    pub to: Option<ElementId>,
    /// Condition on the properties. `None` for any properties.
    pub filter: Option<Filter>,
    /// Maximum number of edges in a page, at most [`PAGE_MAX`]. Default: [`PAGE_DEFAULT`](super::limits::PAGE_DEFAULT).
    pub limit: Option<u32>,
    /// Cursor of the previous page. `None` for the first page.
    pub cursor: Option<String>,
}

/// The direction in which edges are followed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// From the source node to the target node.
    #[default]
    Out,
    /// From the target node to the source node.
    In,
    /// Both directions.
    Both,
}

/// Finds the nodes that can be reached from other nodes along edges.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Walk {
    /// Start nodes.
    pub start: Vec<ElementId>,
    /// Maximum number of edges between a start node and a result, 1 to [`DEPTH_MAX`]. Default: 1.
    pub depth: Option<u32>,
    /// Direction in which edges are followed.
    #[serde(default)]
    pub direction: Direction,
    /// Labels of the edges to follow. Empty for any label.
    #[serde(default)]
    pub labels: Vec<Label>,
    /// Condition on the properties of the edges to follow.
    pub edges: Option<Filter>,
    /// Condition on the properties of nodes. Other nodes are neither returned nor passed through. Start nodes
    /// don't have to match.
    pub nodes: Option<Filter>,
    /// Maximum number of nodes to return. Default and maximum: [`WALK_MAX`].
    pub limit: Option<u32>,
}

/// Finds the shortest path from one node to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Path {
    /// First node of the path.
    pub from: ElementId,
    /// Last node of the path.
    pub to: ElementId,
    /// Maximum number of edges of the path, 1 to [`DEPTH_MAX`]. Default: no limit.
    pub depth: Option<u32>,
    /// Direction in which edges are followed.
    #[serde(default)]
    pub direction: Direction,
    /// Labels of the edges to follow. Empty for any label.
    #[serde(default)]
    pub labels: Vec<Label>,
    /// Condition on the properties of the edges to follow.
    pub edges: Option<Filter>,
    /// Condition on the properties of the nodes between both ends.
    pub nodes: Option<Filter>,
}

/// Counts nodes or edges.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Count {
    /// Elements to count.
    pub of: Counted,
    /// Condition on the properties. `None` to count all.
    pub filter: Option<Filter>,
    /// Property by which the count is grouped. Elements without this property aren't counted.
    pub by: Option<String>,
}

/// Elements that are counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Counted {
    /// Counts nodes.
    Nodes,
    /// Counts edges.
    Edges {
        /// Label of the edges. `None` for any label.
        label: Option<Label>,
    },
}

impl From<Find> for GraphQuery {
    fn from(find: Find) -> Self {
        Self { version: VERSION, find, budget: None, partial: false }
    }
}

/// A limit of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueryLimit {
    /// Number of nodes and edges to examine: the `budget` of the query.
    Budget,
    /// Size of all data that the query reads, in bytes.
    Bytes,
    /// Number of edges of a path: the `depth` of the query.
    Depth,
    /// Number of distinct values in a grouped count.
    Groups,
    /// Number of nodes that a walk returns, or that the search for a path visits.
    Nodes,
    /// Timeout of the request, in milliseconds.
    Time,
}

impl QueryLimit {
    /// Returns the name of the limit in lower case, as in responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Budget => "budget",
            Self::Bytes => "bytes",
            Self::Depth => "depth",
            Self::Groups => "groups",
            Self::Nodes => "nodes",
            Self::Time => "time",
        }
    }
}

impl fmt::Display for ReachedLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = self.max;
        let part = "narrow the query, or set `partial` to get what was found so far";
        let (budget, timeout) = ("narrow it, or raise its `budget`", "narrow it, or raise the timeout");
        match self.limit {
            QueryLimit::Budget => write!(f, "the query examines more than {max} nodes and edges; {budget}"),
            QueryLimit::Bytes => write!(f, "the query reads more than {max} bytes; {part}"),
            QueryLimit::Depth => {
                write!(f, "the query follows more than {max} edges in a row; raise its `depth`")
            }
            QueryLimit::Groups => write!(f, "the query counts more than {max} distinct values; {part}"),
            QueryLimit::Nodes => write!(f, "the query reaches more than {max} nodes; {part}"),
            QueryLimit::Time => write!(f, "the query took longer than its timeout of {max} ms; {timeout}"),
        }
    }
}

/// A query is invalid. It wasn't carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid query at {}: {problem}", if pointer.is_empty() { "the top level" } else { pointer })]
pub struct InvalidQuery {
    /// Position of the error in the query, as a JSON pointer (RFC 6901).
    pub pointer: String,
    /// Description of the error.
    pub problem: String,
}

impl InvalidQuery {
    fn new(pointer: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { pointer: pointer.into(), problem: problem.into() }
    }
}

impl GraphQuery {
    /// Parses and checks a query in JSON.
    ///
    /// # Errors
    ///
    /// Returns the position and description of the first error.
    pub fn from_json(json: &[u8]) -> Result<Self, InvalidQuery> {
        if json.len() > QUERY_BYTES_MAX {
            return Err(InvalidQuery::new("", format!("too long; use at most {QUERY_BYTES_MAX} bytes")));
        }
        let describe = |error: &serde_json::Error| {
            // Serde reports an enum without exactly one field as a syntax error.
            let (text, is_json) = (error.to_string(), serde_json::from_slice::<IgnoredAny>(json).is_ok());
            let is_enum = is_json && text.starts_with("expected value")
                || text.starts_with("invalid type: unit variant");
            let text = if is_enum { "expected an object with exactly one field" } else { &text };
            format!("{text}; see \"Queries\" in docs/graph.md")
        };
        let mut reader = serde_json::Deserializer::from_slice(json);
        let query: Self = serde_path_to_error::deserialize(&mut reader)
            .map_err(|error| InvalidQuery::new(pointer(error.path()), describe(error.inner())))?;
        reader.end().map_err(|error| InvalidQuery::new("", describe(&error)))?;
        query.check()?;
        Ok(query)
    }

    /// Checks the query.
    ///
    /// # Errors
    ///
    /// Returns the position and description of the first error.
    pub fn check(&self) -> Result<(), InvalidQuery> {
        if self.version != VERSION {
            return Err(InvalidQuery::new("/version", format!("unsupported version; use {VERSION}")));
        }
        if self.budget() > BUDGET_MAX {
            return Err(InvalidQuery::new("/budget", format!("too large; use at most {BUDGET_MAX}")));
        }
        match &self.find {
            Find::Nodes(FindNodes { filter, limit, .. }) => {
                check_filter("/find/nodes/filter", filter.as_ref())?;
                check_range("/find/nodes/limit", *limit, PAGE_MAX)
            }
            Find::Edges(FindEdges { label, filter, limit, .. }) => {
                check_labels("/find/edges/label", label.as_slice())?;
                check_filter("/find/edges/filter", filter.as_ref())?;
                check_range("/find/edges/limit", *limit, PAGE_MAX)
            }
            Find::Walk(Walk { start, depth, labels, edges, nodes, limit, .. }) => {
                if !(1..=ASKED_MAX).contains(&start.len()) {
                    let problem = format!("wrong number of start nodes; use 1 to {ASKED_MAX}");
                    return Err(InvalidQuery::new("/find/walk/start", problem));
                }
                check_range("/find/walk/depth", *depth, DEPTH_MAX)?;
                check_labels("/find/walk/labels", labels)?;
                check_filter("/find/walk/edges", edges.as_ref())?;
                check_filter("/find/walk/nodes", nodes.as_ref())?;
                check_range("/find/walk/limit", *limit, WALK_MAX)
            }
            Find::Path(Path { depth, labels, edges, nodes, .. }) => {
                check_range("/find/path/depth", *depth, DEPTH_MAX)?;
                check_labels("/find/path/labels", labels)?;
                check_filter("/find/path/edges", edges.as_ref())?;
                check_filter("/find/path/nodes", nodes.as_ref())
            }
            Find::Count(Count { of, filter, .. }) => {
                if let Counted::Edges { label } = of {
                    check_labels("/find/count/of/edges/label", label.as_slice())?;
                }
                check_filter("/find/count/filter", filter.as_ref())
            }
        }
    }

    /// Returns the maximum number of nodes and edges to examine.
    #[must_use]
    pub fn budget(&self) -> u64 {
        self.budget.unwrap_or(BUDGET_DEFAULT)
    }
}

fn check_filter(at: &str, filter: Option<&Filter>) -> Result<(), InvalidQuery> {
    let Some(filter) = filter else { return Ok(()) };
    filter.check().map_err(|(below, problem)| InvalidQuery::new(format!("{at}{below}"), problem))
}

fn check_range(at: &str, number: Option<u32>, most: u32) -> Result<(), InvalidQuery> {
    let is_valid = number.is_none_or(|number| (1..=most).contains(&number));
    if is_valid { Ok(()) } else { Err(InvalidQuery::new(at, format!("out of range; use 1 to {most}"))) }
}

fn check_labels(at: &str, labels: &[Label]) -> Result<(), InvalidQuery> {
    if labels.len() > LABELS_MAX {
        return Err(InvalidQuery::new(at, format!("too many labels; use at most {LABELS_MAX}")));
    }
    let checked = labels.iter().try_for_each(|label| check_label(label));
    checked.map_err(|refusal| InvalidQuery::new(at, refusal.to_string()))
}

/// Converts the position of an error to a JSON pointer.
fn pointer(path: &serde_path_to_error::Path) -> String {
    use serde_path_to_error::Segment;
    let escaped = |name: &str| name.replace('~', "~0").replace('/', "~1");
    let segments = path.iter().filter_map(|segment| match segment {
        Segment::Seq { index } => Some(index.to_string()),
        Segment::Map { key } => Some(escaped(key)),
        Segment::Enum { variant } => Some(escaped(variant)),
        Segment::Unknown => None,
    });
    segments.map(|segment| format!("/{segment}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_second_variant_is_not_reported_as_invalid_json() {
        let check = |json: &str, expect: &str| {
            let problem = GraphQuery::from_json(json.as_bytes()).expect_err("invalid").problem;
            assert!(problem.starts_with(expect), "{json}: {problem}");
        };
        check(r#"{"find":{}}"#, "expected an object with exactly one field");
        check(r#"{"find":{"nodes":{},"limit":5}}"#, "expected an object with exactly one field");
        check(r#"{"find":{"count":{"of":"edges"}}}"#, "expected an object with exactly one field");
        check(r#"{"find":}"#, "expected value");
    }

    #[test]
    fn errors_have_the_position_as_a_json_pointer() {
        let check = |json: &str, expect: Option<&str>| {
            let wrong = GraphQuery::from_json(json.as_bytes()).err().map(|error| error.pointer);
            assert_eq!(wrong.as_deref(), expect, "{json}");
        };
        check(r#"{"find":{"nodes":{}}}"#, None);
        check(r#"{"version":1,"find":{"count":{"of":{"edges":{}}}},"partial":true,"budget":5}"#, None);
        check(r#"{"version":1,"find":{"nodes":{}},"budget":10000001}"#, Some("/budget"));
        check(r#"{"find":{"walk":{"start":["a"],"direction":"both","depth":3}}}"#, None);
        check(r#"{"version":2,"find":{"nodes":{}}}"#, Some("/version"));
        check(r#"{"find":{"nodes":{"limit":5000}}}"#, Some("/find/nodes/limit"));
        check(r#"{"find":{"nodes":{"limit":"x"}}}"#, Some("/find/nodes/limit"));
        check(r#"{"find":{"walk":{"start":["a{"]}}}"#, Some("/find/walk/start/0"));
        check(r#"{"find":{"walk":{"start":[]}}}"#, Some("/find/walk/start"));
        let filter = r#"{"find":{"nodes":{"filter":{"and":[{"eq":{"property":"a","value":{"/":1}}}]}}}}"#;
        check(filter, Some("/find/nodes/filter/and/0/eq/value"));
        check(
            r#"{"find":{"nodes":{"filter":{"range":{"property":"a"}}}}}"#,
            Some("/find/nodes/filter/range"),
        );
        let labels = vec!["L"; LABELS_MAX + 1];
        let many = serde_json::json!({ "find": { "walk": { "start": ["a"], "labels": labels } } });
        check(&many.to_string(), Some("/find/walk/labels"));
        check("{", Some(""));
    }
}
