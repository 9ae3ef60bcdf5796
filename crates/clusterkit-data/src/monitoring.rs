//! Requests to other nodes for dashboards: how far their replicas are, and reports of their programs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use clusterkit::ClusterKit;
use clusterkit::messages::Lane;
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::replica::ReplicaStatus;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use serde::{Deserialize, Serialize};

use crate::data::Data;
use crate::engine::Input;
use crate::shared::Shared;
use crate::wire::{self, Request, Response};

/// Returns the report of a node's program for a request.
pub(crate) type Reporter = Box<dyn Fn(&[u8]) -> Bytes + Send + Sync>;

/// Progress of a replica in its partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaOffsets {
    /// Offset up to which the log is on the replica's disk.
    pub durable: u64,
    /// Offset up to which records are applied to the replica's state.
    pub applied: u64,
}

/// A request that every node answers from memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MonitoringRequest {
    Offsets(PartitionId),
    Report(Bytes),
}

/// Response to a [`MonitoringRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MonitoringResponse {
    Offsets(ReplicaOffsets),
    Report(Bytes),
}

impl Data {
    /// Asks the replicas of a partition for their offsets. Leaves out replicas whose node is dead or doesn't respond within
    /// `timeout`. The replicas respond at slightly different times.
    pub async fn replica_offsets(
        &self,
        partition: PartitionId,
        timeout: Duration,
    ) -> BTreeMap<NodeId, ReplicaOffsets> {
        let Some(topology) = self.node().map(ClusterKit::topology) else {
            return BTreeMap::new();
        };
        let replicas = topology.partition(partition).into_iter().flat_map(|record| &record.replicas);
        let nodes = replicas.map(|replica| &replica.node).filter(|node| topology.is_live(node)).collect();
        let responses = self.ask_all(nodes, &MonitoringRequest::Offsets(partition), timeout).await;
        let offsets = responses.into_iter().filter_map(|(node, response)| match response {
            MonitoringResponse::Offsets(offsets) => Some((node, offsets)),
            MonitoringResponse::Report(_) => None,
        });
        offsets.collect()
    }

    /// Sets the function that answers [`reports`](Self::reports) on this node. The function must not block. Only the first
    /// call has an effect.
    pub fn set_reporter(&self, report: impl Fn(&[u8]) -> Bytes + Send + Sync + 'static) {
        drop(self.shared().reporter.set(Box::new(report)));
    }

    /// Passes `request` to the [reporter](Self::set_reporter) of each live node, and returns the reports, for example
    /// statistics for a dashboard. Leaves out nodes that have no reporter or don't respond within `timeout`.
    pub async fn reports(&self, request: Bytes, timeout: Duration) -> BTreeMap<NodeId, Bytes> {
        let Some(topology) = self.node().map(ClusterKit::topology) else {
            return BTreeMap::new();
        };
        let nodes = topology.nodes.keys().filter(|node| topology.is_live(node)).collect();
        let responses = self.ask_all(nodes, &MonitoringRequest::Report(request), timeout).await;
        let reports = responses.into_iter().filter_map(|(node, response)| match response {
            MonitoringResponse::Report(report) => Some((node, report)),
            MonitoringResponse::Offsets(_) => None,
        });
        reports.collect()
    }

    /// Asks nodes concurrently, and returns the responses that arrive within `timeout`. The future is boxed, so that other
    /// crates don't compile the encoding of messages again.
    fn ask_all<'a>(
        &'a self,
        nodes: Vec<&'a NodeId>,
        request: &MonitoringRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Vec<(NodeId, MonitoringResponse)>> {
        let asked = nodes.into_iter().map(|node| self.ask(node, request.clone(), timeout));
        Box::pin(join_all(asked).map(|responses| responses.into_iter().flatten().collect()))
    }

    async fn ask(
        &self,
        to: &NodeId,
        request: MonitoringRequest,
        timeout: Duration,
    ) -> Option<(NodeId, MonitoringResponse)> {
        let (shared, node) = (self.shared(), self.node()?);
        let response = if to == node.node_id() {
            shared.within(timeout, respond(shared, request)).await?
        } else {
            let body = wire::encode(&Request::Monitoring(request));
            match wire::decode(&node.request(to, Lane::Data, body, timeout).await.ok()?)? {
                Response::Monitoring(response) => response,
                _ => None,
            }
        };
        Some((to.clone(), response?))
    }
}

/// Answers a request of this node or another node. Returns `None` if this node has no such replica, or no reporter.
pub(crate) async fn respond(shared: &Shared, request: MonitoringRequest) -> Option<MonitoringResponse> {
    match request {
        MonitoringRequest::Offsets(partition) => {
            let status = shared.ask_engine(partition, |reply| Input::Status { partition, reply });
            let ReplicaStatus { durable, applied, .. } = status.await??;
            Some(MonitoringResponse::Offsets(ReplicaOffsets { durable, applied }))
        }
        MonitoringRequest::Report(request) => {
            shared.reporter.get().map(|report| MonitoringResponse::Report(report(&request)))
        }
    }
}
