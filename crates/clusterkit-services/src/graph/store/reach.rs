//! Follows edges: finds all reachable nodes, and the shortest path between two nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use clusterkit_api::Reply;
use clusterkit_api::graph::json::ReachedLimit;
use clusterkit_api::graph::{
    Block, Direction, Edge, ElementId, ElementKind, ElementLookup, Filter, GraphPartitionQuery,
    GraphPartitionResult, Path, QueryLimit, Walk,
};
use clusterkit_core::id::PartitionId;

use super::{PartResult, PartitionReader, QueryExecution};
use crate::graph::limits::{ASKED_MAX, PATH_NODES_MAX, WALK_MAX};
use crate::request::{Result, UNEXPECTED};

/// How a read of nodes counts against the budget of the query.
#[derive(Clone, Copy)]
enum Cost {
    Examined,
    /// The nodes are on a path that was found within the budget. A stop would leave gaps in the path.
    Free,
}

impl QueryExecution<'_> {
    /// Finds all nodes that can be reached, the nearest first.
    pub(super) async fn walk(&mut self, walk: &Walk) -> Result<()> {
        let limit = walk.limit.unwrap_or(WALK_MAX) as usize;
        let mut known: BTreeSet<ElementId> = walk.start.iter().cloned().collect();
        let mut followed: BTreeSet<ElementId> = BTreeSet::new();
        let mut reached = self.add_nodes(known.iter().cloned().collect(), None, 0).await?;
        for depth in 1..=walk.depth.unwrap_or(1) {
            if reached.is_empty() || !self.has_room(limit)? {
                break;
            }
            let Some(edges) = self.edges_of(&reached, walk).await? else { break };
            let mut next = BTreeSet::new();
            for edge in edges {
                next.extend([&edge.from, &edge.to].into_iter().filter(|id| !known.contains(*id)).cloned());
                if followed.insert(edge.id.clone()) {
                    self.results.edges.push(edge);
                }
            }
            known.extend(next.iter().cloned());
            // A level can be far larger than the limit. The batches grow, in case the filter rejects most nodes.
            let (mut next, mut batch_size) = (next.into_iter(), limit + 1 - self.results.nodes.len());
            reached.clear();
            loop {
                let batch = next.by_ref().take(batch_size).collect();
                reached.extend(self.add_nodes(batch, walk.nodes.as_ref(), depth).await?);
                let is_over = self.results.nodes.len() > limit || self.results.examined > self.reader.budget;
                if is_over || next.len() == 0 {
                    break;
                }
                batch_size *= 2;
            }
        }
        self.has_room(limit)?;
        self.results.nodes.truncate(limit);
        self.prune_edges();
        Ok(())
    }

    /// Returns true if the number of nodes is within the limit.
    fn has_room(&mut self, limit: usize) -> Result<bool> {
        if self.results.nodes.len() <= limit {
            return Ok(true);
        }
        self.stop(QueryLimit::Nodes, limit as u64)
    }

    /// Removes edges to nodes that aren't part of the results. Edges to missing nodes are kept.
    fn prune_edges(&mut self) {
        let nodes: BTreeSet<&ElementId> = self.results.nodes.iter().map(|node| &node.id).collect();
        let dangling: BTreeSet<&ElementId> = self.results.dangling.iter().collect();
        let is_kept = |id: &ElementId| nodes.contains(id) || dangling.contains(id);
        self.results.edges.retain(|edge| is_kept(&edge.from) && is_kept(&edge.to));
    }

    /// Adds the nodes that match the filter to the results, and returns their ids.
    async fn add_nodes(
        &mut self,
        ids: Vec<ElementId>,
        filter: Option<&Filter>,
        depth: u32,
    ) -> Result<Vec<ElementId>> {
        let mut added = Vec::new();
        for (id, each) in self.nodes_of(ids, filter, Cost::Examined).await? {
            match each {
                ElementLookup::Block(block) => {
                    self.push(&block, depth)?;
                    added.push(id);
                }
                ElementLookup::Missing => self.results.dangling.push(id),
                ElementLookup::Other => {}
            }
        }
        Ok(added)
    }

    /// Finds the shortest path, if there is one.
    pub(super) async fn path(&mut self, path: &Path) -> Result<()> {
        let Path { from, to, depth, direction, labels, edges, nodes } = path.clone();
        // The edges are followed as in a walk.
        let walk = &Walk { start: Vec::new(), depth: None, direction, labels, edges, nodes, limit: None };
        // For each visited node, the edge and the previous node. None for the start.
        let mut reached_by: BTreeMap<ElementId, Option<(Edge, ElementId)>> =
            BTreeMap::from([(from.clone(), None)]);
        let (mut reached, mut followed) = (vec![from], 0);
        while !reached.is_empty() && !reached_by.contains_key(&to) {
            if let Some(depth) = depth.filter(|depth| followed == *depth) {
                // Mark the result as incomplete, because a longer path may exist.
                self.cut_short(ReachedLimit { limit: QueryLimit::Depth, max: depth.into() });
                break;
            }
            if reached_by.len() > PATH_NODES_MAX && !self.stop(QueryLimit::Nodes, PATH_NODES_MAX as u64)? {
                break;
            }
            let Some(found) = self.edges_of(&reached, walk).await? else { break };
            followed += 1;
            let here: BTreeSet<&ElementId> = reached.iter().collect();
            let mut next = BTreeSet::new();
            for edge in found {
                let ends = [(&edge.from, &edge.to), (&edge.to, &edge.from)];
                let ways = match walk.direction {
                    Direction::Out => &ends[..1],
                    Direction::In => &ends[1..],
                    Direction::Both => &ends[..],
                };
                for (before, after) in ways {
                    if here.contains(before) && !reached_by.contains_key(*after) {
                        reached_by.insert((*after).clone(), Some((edge.clone(), (*before).clone())));
                        next.insert((*after).clone());
                    }
                }
            }
            if next.contains(&to) {
                break;
            }
            let through =
                self.nodes_of(next.into_iter().collect(), walk.nodes.as_ref(), Cost::Examined).await?;
            reached = through
                .into_iter()
                .filter_map(|(id, each)| matches!(each, ElementLookup::Block(_)).then_some(id))
                .collect();
        }
        self.trace(&to, &mut reached_by).await
    }

    /// Follows the path back from its end, and adds its nodes and edges to the results.
    async fn trace(
        &mut self,
        to: &ElementId,
        reached_by: &mut BTreeMap<ElementId, Option<(Edge, ElementId)>>,
    ) -> Result<()> {
        let (mut ids, mut edges, mut at) = (Vec::new(), Vec::new(), Some(to.clone()));
        while let Some(id) = at {
            let Some(by) = reached_by.remove(&id) else { return Ok(()) };
            ids.push(id);
            at = by.map(|(edge, before)| {
                edges.push(edge);
                before
            });
        }
        ids.reverse();
        edges.reverse();
        // The search has dropped the nodes that it has read, so they don't count twice.
        self.reader.bytes.store(0, Ordering::Relaxed);
        let mut found = self.nodes_of(ids.clone(), None, Cost::Free).await?;
        let node_count = ids.len();
        for (depth, id) in ids.into_iter().enumerate() {
            match found.remove(&id) {
                Some(ElementLookup::Block(block)) => {
                    self.push(&block, u32::try_from(depth).expect("the length of a path is limited"))?;
                }
                Some(ElementLookup::Missing) => self.results.dangling.push(id),
                // The node wasn't read. The results name the limit or the partition.
                Some(ElementLookup::Other) | None => {}
            }
        }
        // If none of the nodes exists, there is no path.
        if self.results.dangling.len() < node_count {
            self.results.edges = edges;
        }
        Ok(())
    }

    /// Returns the edges of several nodes. Returns `None` if the query has to stop.
    async fn edges_of(&mut self, nodes: &[ElementId], walk: &Walk) -> Result<Option<Vec<Edge>>> {
        let reader = self.reader;
        let parts = reader.grouped(nodes)?.into_iter().map(|(partition, nodes)| {
            let query = move |page| GraphPartitionQuery::Edges {
                nodes: nodes.clone(),
                direction: walk.direction,
                labels: walk.labels.clone(),
                filter: walk.edges.clone(),
                page,
            };
            (partition, reader.part(partition, query, None, None, None))
        });
        let (pages, proceed) = self.accept_all(parts).await?;
        let mut edges = BTreeMap::new();
        for (_, block) in pages.into_iter().flat_map(|page| page.blocks) {
            let edge = Block::read(&block).and_then(Block::edge).ok_or(UNEXPECTED)?;
            edges.insert(edge.id.clone(), edge);
        }
        Ok(proceed.then(|| edges.into_values().collect()))
    }

    /// Reads several nodes.
    async fn nodes_of(
        &mut self,
        ids: Vec<ElementId>,
        filter: Option<&Filter>,
        cost: Cost,
    ) -> Result<BTreeMap<ElementId, ElementLookup>> {
        let reader = self.reader;
        let groups = reader.grouped(&ids)?.into_iter();
        let parts = groups.map(|(partition, ids)| (partition, reader.nodes_in(partition, ids, filter, cost)));
        let (parts, _) = self.accept_all(parts).await?;
        Ok(parts.into_iter().flatten().collect())
    }
}

impl PartitionReader<'_> {
    async fn nodes_in(
        &self,
        partition: PartitionId,
        mut ids: Vec<ElementId>,
        filter: Option<&Filter>,
        cost: Cost,
    ) -> Result<PartResult<Vec<(ElementId, ElementLookup)>>> {
        let examined = match cost {
            Cost::Examined => u32::try_from(ids.len()).expect("the number is limited"),
            Cost::Free => 0,
        };
        let mut all = Vec::new();
        loop {
            let (kind, filter) = (ElementKind::Node, filter.cloned());
            let query = GraphPartitionQuery::Get { kind, ids: ids.clone(), filter };
            let Reply { value: found, position, .. } = self.read(partition, &query).await?;
            let GraphPartitionResult::Lookups(each) = found else { return Err(UNEXPECTED) };
            if each.is_empty() {
                return Err(UNEXPECTED);
            }
            let rest = ids.split_off(each.len().min(ids.len()));
            all.extend(ids.into_iter().zip(each));
            if rest.is_empty() {
                return Ok(PartResult { found: all, position, examined });
            }
            ids = rest;
        }
    }

    /// Groups ids by partition. Each group fits into one query.
    fn grouped(&self, ids: &[ElementId]) -> Result<Vec<(PartitionId, Vec<ElementId>)>> {
        let layout = self.store.layout()?;
        let mut groups: BTreeMap<PartitionId, Vec<ElementId>> = BTreeMap::new();
        for id in ids {
            groups.entry(layout.of(id)).or_default().push(id.clone());
        }
        let chunks = groups.iter().flat_map(|(at, ids)| ids.chunks(ASKED_MAX).map(|ids| (*at, ids.to_vec())));
        Ok(chunks.collect())
    }
}
