//! Runs queries over several partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use clusterkit_api::Reply;
use clusterkit_api::graph::json::{GraphExplained, GraphGroup, GraphResults};
use clusterkit_api::graph::{
    Block, Count, Counted, Direction, ElementId, ElementKind, ElementSelection, Find, FindEdges, FindNodes,
    GraphPartitionQuery, GraphPartitionResult, GraphQuery, PartitionPage, Path, PropertyIndex, PropertyValue,
    QueryLimit, RunQuery, Walk,
};
use clusterkit_api::text::{from_base64, to_base64_url};
use clusterkit_core::id::PartitionId;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};

use super::super::{index, size};
use super::{GraphStore, PartResult, PartitionReader, QueryExecution, ReachedLimit, at_once};
use crate::graph::limits::{
    EXAMINED_AT_ONCE_MAX, GATHERED_BYTES_MAX, GROUPS_MAX, PAGE_DEFAULT, PAGE_MAX, PARTITIONS_AT_ONCE_MAX,
    RETURNED_BYTES_MAX,
};
use crate::request::{RequestOptions, Result, ServiceError, UNEXPECTED};

/// The results of one partition for a page.
pub(super) struct Page {
    pub(super) blocks: Vec<(Bytes, Bytes)>,
    /// Cursor of the remaining results. `None` if there are no more.
    cursor: Option<Bytes>,
    index: Option<PropertyIndex>,
    /// The limit at which a partial query stopped reading the partition.
    reached: Option<ReachedLimit>,
}

impl GraphStore {
    /// Runs a query.
    ///
    /// # Errors
    ///
    /// Fails if the query is invalid ([`ServiceError::QueryInvalid`]). Also fails if it reaches a limit
    /// ([`ServiceError::LimitReached`]) or a partition doesn't respond ([`ServiceError::Query`]), unless the
    /// query accepts incomplete results.
    pub async fn query(
        &self,
        RunQuery { query, near, seen }: &RunQuery,
        options: &RequestOptions,
    ) -> Result<GraphResults> {
        query.check()?;
        let near = near.as_ref().map(|near| self.partition(near)).transpose()?;
        let (until, budget) = (self.data.now() + options.deadline, query.budget());
        let (is_partial, bytes) = (query.partial, AtomicUsize::new(0));
        // A page limits its own size. It must not fail because of the partitions that were read ahead.
        let has_pages = matches!(query.find, Find::Edges(_) | Find::Nodes(_));
        let bytes_max = if has_pages { usize::MAX } else { GATHERED_BYTES_MAX };
        let reader =
            &PartitionReader { store: self, options, seen, until, budget, is_partial, bytes, bytes_max };
        let results = GraphResults { complete: true, ..GraphResults::default() };
        let mut execution = QueryExecution { reader, results, positions: BTreeMap::new() };
        execution.start(&query.find, near).await?;
        let QueryExecution { results, positions, .. } = execution;
        let complete = results.complete && results.next_cursor.is_none();
        Ok(GraphResults { complete, places: positions.into_values().collect(), ..results })
    }

    /// Returns the execution plan of a query without running it.
    ///
    /// # Errors
    ///
    /// Fails if the query is invalid ([`ServiceError::QueryInvalid`]) or a partition doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn explain(&self, query: &GraphQuery, options: &RequestOptions) -> Result<GraphExplained> {
        query.check()?;
        let partitions = match &query.find {
            Find::Walk(walk) => {
                let partitions = walk.start.iter().map(|id| self.partition(id));
                Some(partitions.collect::<Result<BTreeSet<_>>>()?.len())
            }
            Find::Edges(FindEdges { from: None, to: None, .. }) | Find::Count(_) | Find::Nodes(_) => None,
            // All edges of a node are in one partition.
            Find::Edges(_) | Find::Path(_) => Some(1),
        };
        if let Some(partitions) = partitions {
            let partitions = u32::try_from(partitions).expect("there are few partitions");
            return Ok(GraphExplained { partitions, ..GraphExplained::default() });
        }
        let (selection, mut explained) = (selection(&query.find), GraphExplained::default());
        for found in self.query_all(&GraphPartitionQuery::Indexes, options).await? {
            let GraphPartitionResult::Indexes(indexes) = found else { return Err(UNEXPECTED) };
            explained.partitions += 1;
            let built = indexes.into_iter().filter(|(_, is_built)| *is_built);
            let ranked =
                built.filter_map(|(index, _)| Some((index::selected(&selection, &index)?.rank, index)));
            match ranked.min_by_key(|(rank, _)| *rank) {
                Some((_, index)) => *explained.indexes.entry(index.to_string()).or_default() += 1,
                None => explained.scans += 1,
            }
        }
        Ok(explained)
    }
}

/// Returns the nodes or edges that a query finds or counts.
fn selection(find: &Find) -> ElementSelection {
    let (kind, label, filter) = match find {
        Find::Count(Count { of: Counted::Edges { label }, filter, .. })
        | Find::Edges(FindEdges { label, filter, .. }) => (ElementKind::Edge, label, filter),
        Find::Count(Count { of: Counted::Nodes, filter, .. })
        | Find::Nodes(FindNodes { filter, .. })
        | Find::Path(Path { nodes: filter, .. })
        | Find::Walk(Walk { nodes: filter, .. }) => (ElementKind::Node, &None, filter),
    };
    ElementSelection { kind, label: label.clone(), filter: filter.clone() }
}

/// Encodes a cursor: the partition, and the cursor within the partition.
fn cursor(partition: PartitionId, after: &[u8]) -> String {
    format!("{}.{}", partition.0, to_base64_url(after))
}

fn read_cursor(text: Option<&String>) -> Result<(PartitionId, Option<Bytes>)> {
    let Some(text) = text else { return Ok((PartitionId(0), None)) };
    let parts = text.split_once('.').and_then(|(partition, after)| {
        Some((PartitionId(partition.parse().ok()?), Some(from_base64(after)?)))
    });
    parts.ok_or(ServiceError::CursorInvalid)
}

impl QueryExecution<'_> {
    /// Returns a box, because each crate that awaits a query would compile all kinds of queries again otherwise.
    fn start<'a>(&'a mut self, find: &'a Find, near: Option<PartitionId>) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(find, near))
    }

    async fn run(&mut self, find: &Find, near: Option<PartitionId>) -> Result<()> {
        let selection = selection(find);
        match find {
            Find::Edges(FindEdges { from, to, limit, cursor, .. }) if from.is_some() || to.is_some() => {
                let direction = if from.is_some() { Direction::Out } else { Direction::In };
                let nodes: Vec<_> = from.iter().chain(to).take(1).cloned().collect();
                let partition = self.reader.store.partition(&nodes[0])?;
                let query = |page| GraphPartitionQuery::Edges {
                    nodes: nodes.clone(),
                    direction,
                    labels: selection.label.iter().cloned().collect(),
                    filter: selection.filter.clone(),
                    page,
                };
                let target = from.as_ref().and(to.as_ref());
                self.gather(query, target, Some(partition), *limit, cursor.as_ref()).await
            }
            Find::Edges(FindEdges { limit, cursor, .. }) | Find::Nodes(FindNodes { limit, cursor, .. }) => {
                let query = |page| GraphPartitionQuery::Find { selection: selection.clone(), page };
                self.gather(query, None, near, *limit, cursor.as_ref()).await
            }
            Find::Walk(walk) => self.walk(walk).await,
            Find::Path(path) => self.path(path).await,
            Find::Count(Count { by, .. }) => self.count(&selection, by.as_ref(), near).await,
        }
    }

    /// Queries partitions in order until the page is full.
    async fn gather(
        &mut self,
        query: impl Fn(PartitionPage) -> GraphPartitionQuery,
        target: Option<&ElementId>,
        near: Option<PartitionId>,
        limit: Option<u32>,
        start_at: Option<&String>,
    ) -> Result<()> {
        let (reader, query) = (self.reader, &query);
        let (first, behind) = read_cursor(start_at)?;
        let partitions = reader.partitions(near)?;
        if start_at.is_some() && !partitions.contains(&first.0) {
            return Err(ServiceError::CursorInvalid);
        }
        let limit = limit.unwrap_or(PAGE_DEFAULT);
        let part = |partition| {
            let behind = behind.clone().filter(|behind| partition == first.0 && !behind.is_empty());
            let partition = PartitionId(partition);
            async move { (partition, reader.part(partition, query, target, Some(limit), behind).await) }
        };
        let parts = stream::iter(partitions.start.max(first.0)..partitions.end).map(part);
        let mut parts = parts.buffered(PARTITIONS_AT_ONCE_MAX);
        let (mut left, mut bytes) = (limit, 0);
        while let Some((partition, part)) = parts.next().await {
            // The next page starts with new limits. Each page has to get past its first partition.
            if let Err(ServiceError::LimitReached(reached)) = part
                && partition.0 > partitions.start.max(first.0)
            {
                self.stop(reached.limit, reached.max)?;
                self.results.next_cursor = Some(cursor(partition, &[]));
                return Ok(());
            }
            let Some((page, proceed)) = self.accept(partition, part)? else { continue };
            self.results.indexes.extend(page.index.as_ref().map(ToString::to_string));
            if let Some(reached) = page.reached {
                self.cut_short(reached);
            }
            for (at, block) in page.blocks {
                self.push(&block, 0)?;
                (left, bytes) = (left - 1, bytes + size::of_block(&block));
                if left == 0 || bytes >= RETURNED_BYTES_MAX {
                    self.results.next_cursor = Some(cursor(partition, &at));
                    return Ok(());
                }
            }
            if let Some(at) = page.cursor {
                self.results.next_cursor = Some(cursor(partition, &at));
                return Ok(());
            }
            if !proceed {
                let next = PartitionId(partition.0 + 1);
                self.results.next_cursor = partitions.contains(&next.0).then(|| cursor(next, &[]));
                return Ok(());
            }
        }
        Ok(())
    }

    async fn count(
        &mut self,
        selection: &ElementSelection,
        by: Option<&String>,
        near: Option<PartitionId>,
    ) -> Result<()> {
        let (reader, mut groups) = (self.reader, Groups::default());
        let partitions = reader.partitions(near)?.map(PartitionId);
        let mut parts =
            at_once(partitions.map(|partition| (partition, reader.count_in(partition, selection, by))));
        while let Some((partition, counted)) = parts.next().await {
            let Some((found, proceed)) = self.accept(partition, counted)? else { continue };
            groups.add(found.0.into_values());
            if !proceed || groups.0.len() > GROUPS_MAX && !self.stop(QueryLimit::Groups, GROUPS_MAX as u64)? {
                break;
            }
        }
        let groups = groups.0.into_values().take(GROUPS_MAX);
        self.results.groups = groups.map(|(value, count)| GraphGroup { value, count }).collect();
        Ok(())
    }
}

impl PartitionReader<'_> {
    /// Returns the partition of a query that names one, or else all partitions.
    fn partitions(&self, near: Option<PartitionId>) -> Result<Range<u32>> {
        Ok(match near {
            Some(near) => near.0..near.0 + 1,
            None => 0..self.store.layout()?.partition_count,
        })
    }

    /// Returns how many more rows a partition may examine in one read. One row beyond the budget shows that the budget is too small.
    fn examined_max(&self, examined: u32) -> u32 {
        (self.budget.saturating_sub(examined.into()) + 1).min(EXAMINED_AT_ONCE_MAX.into()) as u32
    }

    /// Reads the results of one partition. If there is a limit, stops once it has so many, or about the maximum
    /// size of a response. With a `target`, keeps only the edges to this node.
    pub(super) async fn part(
        &self,
        partition: PartitionId,
        query: impl Fn(PartitionPage) -> GraphPartitionQuery,
        target: Option<&ElementId>,
        limit: Option<u32>,
        start_at: Option<Bytes>,
    ) -> Result<PartResult<Page>> {
        let (mut blocks, mut total, mut behind) = (Vec::new(), 0_u32, start_at.clone());
        let (mut bytes, mut last_read) = (0, None);
        loop {
            let left = match target {
                // The partition also returns the edges to other nodes.
                Some(_) => self.budget.saturating_sub(total.into()).clamp(1, PAGE_MAX.into()) as u32,
                None => limit.map_or(PAGE_MAX, |limit| limit - blocks.len() as u32),
            };
            let page =
                PartitionPage { behind: behind.clone(), limit: left, examined_max: self.examined_max(total) };
            let read = self.read(partition, &query(page)).await;
            // The next page continues here. Otherwise no page would get through a large partition.
            if let Some((position, index)) = last_read.take().filter(|_| self.is_partial && limit.is_some())
                && let Err(ServiceError::LimitReached(reached)) = read
            {
                let found = Page { blocks, cursor: behind, index, reached: Some(reached) };
                return Ok(PartResult { found, position, examined: total });
            }
            let Reply { value: found, position, .. } = read?;
            let (mut more, cursor, examined, index) = match found {
                GraphPartitionResult::Blocks { blocks, cursor, examined, index } => {
                    (blocks, cursor, examined, index)
                }
                GraphPartitionResult::CursorInvalid if start_at.is_some() => {
                    return Err(ServiceError::CursorInvalid);
                }
                // The index that was used has been deleted. Start again.
                GraphPartitionResult::CursorInvalid => {
                    (blocks, bytes, behind) = (Vec::new(), 0, None);
                    continue;
                }
                _ => return Err(UNEXPECTED),
            };
            if let Some(target) = target {
                more.retain(
                    |(_, block)| matches!(Block::read(block), Some(Block::Edge(edge)) if edge.to == *target),
                );
            }
            if limit.is_some() {
                bytes += more.iter().map(|(_, block)| size::of_block(block)).sum::<usize>();
            }
            blocks.extend(more);
            total = total.saturating_add(examined);
            let is_full =
                limit.is_some_and(|limit| blocks.len() >= limit as usize || bytes >= RETURNED_BYTES_MAX);
            if cursor.is_none() || is_full || u64::from(total) > self.budget {
                let found = Page { blocks, cursor, index, reached: None };
                return Ok(PartResult { found, position, examined: total });
            }
            (behind, last_read) = (cursor, Some((position, index)));
        }
    }

    async fn count_in(
        &self,
        partition: PartitionId,
        selection: &ElementSelection,
        by: Option<&String>,
    ) -> Result<PartResult<Groups>> {
        let (mut all, mut total, mut behind) = (Groups::default(), 0_u32, None);
        loop {
            let page = PartitionPage { behind, limit: u32::MAX, examined_max: self.examined_max(total) };
            let query = GraphPartitionQuery::Count { selection: selection.clone(), by: by.cloned(), page };
            let Reply { value: found, position, .. } = self.read(partition, &query).await?;
            let (groups, cursor, examined) = match found {
                GraphPartitionResult::Counted { groups, cursor, examined } => (groups, cursor, examined),
                // The index that was used has been deleted. Start again.
                GraphPartitionResult::CursorInvalid => {
                    (all, behind) = (Groups::default(), None);
                    continue;
                }
                _ => return Err(UNEXPECTED),
            };
            all.add(groups);
            total = total.saturating_add(examined);
            if cursor.is_none() || u64::from(total) > self.budget {
                return Ok(PartResult { found: all, position, examined: total });
            }
            behind = cursor;
        }
    }
}

/// Counts by the JSON text of the value, because values of different types can't be compared.
#[derive(Debug, Default)]
struct Groups(BTreeMap<String, (PropertyValue, u64)>);

impl Groups {
    fn add(&mut self, groups: impl IntoIterator<Item = (PropertyValue, u64)>) {
        for (value, number) in groups {
            let name = serde_json::to_string(&value).unwrap_or_default();
            self.0.entry(name).or_insert((value, 0)).1 += number;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_survive_their_text_form() {
        let text = cursor(PartitionId(12), b"\x03n\x00");
        let read = read_cursor(Some(&text)).expect("a cursor");
        assert_eq!(read, (PartitionId(12), Some(Bytes::from_static(b"\x03n\x00"))));
        for text in ["", "12", "x.AA", "1.!"] {
            assert!(read_cursor(Some(&text.to_owned())).is_err(), "{text}");
        }
    }
}
