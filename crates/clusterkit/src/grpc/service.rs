//! Implements `clusterkit.cluster.v1.ClusterService` for a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::{NodeId, PartitionId, TopologyVersion};
use clusterkit_core::topology::{NodeStatus, Partition, PartitionHealth, Topology};
use clusterkit_wire::grpc::cluster::v1::cluster_service_server::ClusterService;
use clusterkit_wire::grpc::cluster::v1::get_partition_request::Selector;
use clusterkit_wire::grpc::cluster::v1::get_topology_response::Result as TopologyResult;
use clusterkit_wire::grpc::cluster::v1::{
    self, GetNodeRequest, GetNodeResponse, GetPartitionRequest, GetPartitionResponse, GetRouteRequest,
    GetRouteResponse, GetStatsRequest, GetStatsResponse, GetStatusRequest, GetStatusResponse,
    GetTopologyRequest, GetTopologyResponse, ListNodesRequest, ListNodesResponse, WatchTopologyRequest,
};
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Status};

use super::watch::TopologyStream;
use super::{RpcResult, open_stream, stopping};
use crate::handle::ClusterKit;
use crate::http::FairShares;
use crate::status::{ControlPlaneStatus, Stats};

/// Cluster service of a node. Answers from the topology that the node has applied.
pub(super) struct ClusterApi {
    pub(super) node: ClusterKit,
    pub(super) streams: Arc<FairShares>,
}

impl ClusterApi {
    /// Returns the current topology. Fails if the node is stopping or the cluster hasn't formed.
    fn topology(&self) -> Result<Arc<Topology>, Status> {
        if self.node.shared().stop.is_cancelled() {
            return Err(stopping());
        }
        let topology = self.node.topology();
        if topology.cluster.is_none() { Err(not_formed()) } else { Ok(topology) }
    }
}

fn not_formed() -> Status {
    Status::unavailable(
        "the cluster has not formed yet, or this node is still starting; try again later or use another node",
    )
}

/// Returns true if a version that a client knows belongs to this cluster. Versions of different clusters
/// can't be compared.
fn is_of(topology: &Topology, cluster: Option<&str>) -> bool {
    cluster.is_none_or(|cluster| cluster_id(topology).as_deref() == Some(cluster))
}

fn cluster_id(topology: &Topology) -> Option<String> {
    topology.cluster.as_ref().map(|cluster| cluster.id.to_string())
}

fn partition_of(topology: &Topology, key: &[u8]) -> Result<PartitionId, Status> {
    if key.is_empty() {
        return Err(Status::invalid_argument("`key` is empty; use at least one byte"));
    }
    topology.partition_of(key).ok_or_else(not_formed)
}

fn record(topology: &Topology, partition: PartitionId) -> Result<&Partition, Status> {
    topology.partition(partition).ok_or_else(|| {
        let count = topology.partitions.len();
        let message = format!("there is no {partition}; use a number below {count}, the partition count");
        Status::not_found(message)
    })
}

#[tonic::async_trait]
impl ClusterService for ClusterApi {
    type WatchTopologyStream = BoxStream<'static, Result<v1::TopologyUpdate, Status>>;

    async fn get_topology(&self, request: Request<GetTopologyRequest>) -> RpcResult<GetTopologyResponse> {
        let (topology, request) = (self.topology()?, request.get_ref());
        let is_known = request.known_route_version == Some(topology.route_version.0)
            && is_of(&topology, request.cluster_id.as_deref());
        let result = if is_known {
            TopologyResult::NotModified(v1::NotModified {
                version: topology.version.0,
                route_version: topology.route_version.0,
                cluster_id: cluster_id(&topology).unwrap_or_default(),
            })
        } else {
            TopologyResult::Topology(topology.as_ref().into())
        };
        Ok(Response::new(GetTopologyResponse { result: Some(result) }))
    }

    async fn watch_topology(
        &self,
        request: Request<WatchTopologyRequest>,
    ) -> RpcResult<Self::WatchTopologyStream> {
        let (topology, WatchTopologyRequest { from_version, cluster_id }) =
            (self.topology()?, request.get_ref());
        let known = from_version.filter(|_| is_of(&topology, cluster_id.as_deref()));
        let stream = TopologyStream {
            watch: self.node.watch(),
            stop: self.node.shared().stop.clone(),
            known: known.map(TopologyVersion),
            sent: None,
        };
        let updates = open_stream(&self.streams, &request, stream.updates())?;
        Ok(Response::new(updates.chain(stream::iter([Err(stopping())])).boxed()))
    }

    async fn list_nodes(&self, request: Request<ListNodesRequest>) -> RpcResult<ListNodesResponse> {
        let (topology, statuses) = (self.topology()?, &request.get_ref().statuses);
        let is_invalid = |number: &&i32| {
            matches!(v1::NodeStatus::try_from(**number), Err(_) | Ok(v1::NodeStatus::Unspecified))
        };
        if let Some(number) = statuses.iter().find(is_invalid) {
            return Err(Status::invalid_argument(format!(
                "invalid status {number} in `statuses`; use a value of `NodeStatus` other than NODE_STATUS_UNSPECIFIED"
            )));
        }
        let is_wanted =
            |status| statuses.is_empty() || statuses.contains(&v1::NodeStatus::from(status).into());
        let nodes = topology.nodes.values().filter(|node| is_wanted(node.status()));
        let nodes = nodes.map(|node| node.as_ref().into()).collect();
        Ok(Response::new(ListNodesResponse { nodes, version: topology.version.0 }))
    }

    async fn get_node(&self, request: Request<GetNodeRequest>) -> RpcResult<GetNodeResponse> {
        let topology = self.topology()?;
        let id = NodeId::new(&request.get_ref().id)
            .map_err(|error| Status::invalid_argument(format!("invalid `id`: {error}")))?;
        let node = topology.node(&id).ok_or_else(|| {
            Status::not_found(format!("there is no node {id}; ListNodes returns all registered nodes"))
        })?;
        Ok(Response::new(GetNodeResponse { node: Some(node.into()), version: topology.version.0 }))
    }

    async fn get_partition(&self, request: Request<GetPartitionRequest>) -> RpcResult<GetPartitionResponse> {
        let topology = self.topology()?;
        let partition = match &request.get_ref().selector {
            Some(Selector::Id(number)) => PartitionId(*number),
            Some(Selector::Key(key)) => partition_of(&topology, key)?,
            None => {
                let message = "`selector` is missing; pass the id of a partition or a key";
                return Err(Status::invalid_argument(message));
            }
        };
        let record = record(&topology, partition)?;
        Ok(Response::new(GetPartitionResponse {
            partition: Some(v1::Partition::of(record, &topology)),
            version: topology.version.0,
            route_version: topology.route_version.0,
            history: record.history.iter().map(Into::into).collect(),
        }))
    }

    async fn get_route(&self, request: Request<GetRouteRequest>) -> RpcResult<GetRouteResponse> {
        let topology = self.topology()?;
        let partition = partition_of(&topology, &request.get_ref().key)?;
        let record = record(&topology, partition)?;
        let message = |id: &NodeId| topology.node(id).map(Into::into);
        Ok(Response::new(GetRouteResponse {
            partition: partition.0,
            epoch: record.epoch.0,
            leader: record.leader.as_ref().and_then(message),
            followers: record.followers().filter_map(message).collect(),
            route_version: topology.route_version.0,
        }))
    }

    async fn get_status(&self, _request: Request<GetStatusRequest>) -> RpcResult<GetStatusResponse> {
        let topology = self.node.topology();
        let (cluster, stats) = (topology.cluster.as_ref(), Stats::of(&topology));
        let mut nodes = BTreeMap::<NodeStatus, u32>::new();
        for node in topology.nodes.values() {
            *nodes.entry(node.status()).or_default() += 1;
        }
        let nodes = nodes
            .into_iter()
            .map(|(status, count)| v1::NodeCount { status: v1::NodeStatus::from(status).into(), count });
        Ok(Response::new(GetStatusResponse {
            node: self.node.node_id().to_string(),
            ready: self.node.protocol().is_ready(),
            cluster_id: cluster.map(|cluster| cluster.id.to_string()),
            cluster_name: cluster.map_or_default(|cluster| cluster.name.clone()),
            version: topology.version.0,
            route_version: topology.route_version.0,
            health: Some((&self.node.health_in(&topology)).into()),
            control_plane: Some((&self.node.protocol().control_plane()).into()),
            nodes: nodes.collect(),
            partitions: partition_counts(&stats.partitions_by_health),
            moves: stats.moves,
        }))
    }

    async fn get_stats(&self, _request: Request<GetStatsRequest>) -> RpcResult<GetStatsResponse> {
        let topology = self.topology()?;
        let (cluster, stats) = (topology.cluster.as_ref(), Stats::of(&topology));
        let nodes = stats.nodes.iter().map(|(node, share)| v1::NodeShare {
            node: node.to_string(),
            replicas: share.replicas,
            leaders: share.leaders,
        });
        Ok(Response::new(GetStatsResponse {
            version: topology.version.0,
            partitions: stats.partitions,
            partitions_by_health: partition_counts(&stats.partitions_by_health),
            replication_factor: cluster.map_or(0, |cluster| cluster.config.replication_factor),
            replication_factor_effective: topology.replication_factor_effective(),
            nodes: nodes.collect(),
            variance: stats.variance,
            most_loaded: stats.most_loaded.map(|node| node.to_string()),
            least_loaded: stats.least_loaded.map(|node| node.to_string()),
            moves: stats.moves,
        }))
    }
}

fn partition_counts(counts: &BTreeMap<PartitionHealth, u32>) -> Vec<v1::PartitionCount> {
    counts
        .iter()
        .map(|(&key, &count)| v1::PartitionCount { health: v1::PartitionHealth::from(key).into(), count })
        .collect()
}

impl From<&ControlPlaneStatus> for v1::ControlPlane {
    fn from(status: &ControlPlaneStatus) -> Self {
        Self {
            state: status.state.to_owned(),
            term: status.term,
            controller: status.controller.as_ref().map(ToString::to_string),
            voters: status.voters.iter().map(ToString::to_string).collect(),
            learners: status.learners.iter().map(ToString::to_string).collect(),
            log_index_last: status.log_index_last,
            log_term_last: status.log_term_last,
            index_committed: status.index_committed,
            index_applied: status.index_applied,
        }
    }
}
