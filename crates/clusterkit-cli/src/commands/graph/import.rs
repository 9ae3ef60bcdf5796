//! `clusterkit graph import`: creates the nodes and edges of an export, in batches for each partition.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use axum::http::Method;
use clusterkit_api::code;
use clusterkit_api::graph::Layout;
use clusterkit_client::Error;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::super::transfer::{LineReader, import_lines};
use super::super::{Target, body};
use super::Line;
use crate::cli::KvRemote;
use crate::failure::{Failure, Result};

/// Number of lines that an import reads before it sends them.
const LINES_AT_ONCE: usize = 512;
/// Maximum number of lines in a request. If one line is refused, all of them are sent again separately.
const BATCH_LINES_MAX: usize = 128;
/// Number of concurrent requests.
const REQUESTS_AT_ONCE: usize = 16;
/// Maximum number of retries of a request that the node is too busy for.
const BUSY_RETRIES_MAX: u32 = 60;
/// Pause before each of these retries.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Creates the nodes and edges of an import. An export during writes can have an edge without its source, and an edge without
/// its source's tag may belong to another partition in this cluster. Such an edge fails
/// the import only at the end, so that all other lines are restored.
pub(super) async fn load(to: &KvRemote, input: LineReader) -> Result {
    let (importer, left_out) = (Importer::new(Target::new(to)?).await?, Mutex::new(None));
    let create = async |lines| {
        let (stored, refused) = importer.create_all(lines).await?;
        for edge in refused {
            left_out.lock().get_or_insert((edge, 0)).1 += 1;
        }
        Ok(stored)
    };
    import_lines(input, LINES_AT_ONCE, create, "line", "already existed", to.remote.output()).await?;
    left_out.into_inner().map_or(Ok(()), |(first, count)| Err(Failure::EdgesLeftOut { first, count }))
}

pub(super) struct Importer {
    target: Target,
    /// `None` if the cluster hasn't formed, or has an unknown hash function.
    layout: Option<Layout>,
}

impl Importer {
    pub(super) async fn new(target: Target) -> Result<Self> {
        let layout = target.admin.topology().await?.hash_config.and_then(|config| {
            Some(Layout { key_hash: config.algorithm.parse().ok()?, partition_count: config.partition_count })
        });
        Ok(Self { target, layout })
    }

    /// Creates nodes, and then edges. Returns for each stored element whether it is new, and a description of each refused edge.
    pub(super) async fn create_all(&self, lines: Vec<Line>) -> Result<(Vec<bool>, Vec<String>)> {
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
                    (Err(Failure::Client(Error::AlreadyExists { .. })), _) => stored.push(false),
                    (Err(Failure::Client(Error::NotFound { .. })), Line::Edge { id, .. }) => {
                        left_out.push(format!("{id} (its source node is missing)"));
                    }
                    (Err(Failure::Client(error @ Error::InvalidArgument { .. })), Line::Edge { id, .. }) => {
                        left_out.push(format!("{id} ({error})"));
                    }
                    (Err(failure), _) => return Err(failure),
                }
            }
        }
        Ok((stored, left_out))
    }

    /// Creates elements in batches. Returns the lines of refused batches, which have changed nothing.
    async fn create_batches<'a>(&self, lines: &[&'a Line]) -> Result<Vec<&'a Line>> {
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
                Err(Failure::Client(
                    Error::AlreadyExists { .. }
                    | Error::InvalidArgument { .. }
                    | Error::NotFound { .. }
                    | Error::TooLarge { .. },
                )) => remaining.extend(batch),
                result => result?,
            }
        }
        Ok(remaining)
    }

    /// Creates elements of one partition, all or none. Waits while the node is too busy: an import can be faster than the
    /// delivery of edges to other partitions.
    async fn create(&self, lines: &[&Line]) -> Result {
        let operation = |line: &&Line| match line {
            Line::Node { .. } => json!({ "create_node": json!(line)["node"] }),
            Line::Edge { .. } => json!({ "create_edge": json!(line)["edge"] }),
        };
        let body = body(&json!({ "operations": lines.iter().map(operation).collect::<Value>() }));
        let mut retries = 0..BUSY_RETRIES_MAX;
        loop {
            match self.target.request::<Value>(Method::POST, "/v1/graph/operations", body.clone()).await {
                Err(Failure::Client(Error::Refused { problem }))
                    if problem.code() == code::TOO_BUSY.name() && retries.next().is_some() =>
                {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                result => return result.map(drop),
            }
        }
    }
}
