//! Routes compatible with the etcd edition, such as `/cluster/nodes` and `/cluster/partitions`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::Extensions;
use clusterkit_core::topology::Node;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::http::request::{Key, find_partition, parse_partition};
use crate::http::topology::{KEY_ERRORS, KeyQuery};
use crate::http::{Api, ClientConnection, Endpoint, JsonResult, Problem, Query, code};

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    let by_partition = [KEY_ERRORS, &[code::UNKNOWN_PARTITION]].concat();
    vec![
        Endpoint::get("/cluster/nodes", nodes)
            .summary("Lists the live nodes.")
            .json::<EdgeNodes>("List of live nodes."),
        Endpoint::get("/cluster/partitions", partitions)
            .summary("Returns the nodes that hold each partition, the leader first.")
            .json::<HolderMap>("Nodes by partition."),
        Endpoint::get("/cluster/stats", stats)
            .summary("Returns the number of nodes and partitions, in total and on this node.")
            .json::<NodeStats>("Number of nodes and partitions."),
        Endpoint::get("/cluster/partition", partition)
            .summary("Returns the partition of a key.")
            .query::<KeyQuery>()
            .json::<KeyPartition>("Partition of the key.")
            .fails(KEY_ERRORS),
        Endpoint::get("/cluster/leader", leader)
            .summary("Returns the leader of a partition.")
            .query::<PartitionQuery>()
            .json::<PartitionLeader>("Leader of the partition. Null during an election.")
            .fails(&by_partition),
        Endpoint::get("/cluster/replicas", replicas)
            .summary("Lists the nodes that hold a partition, the leader first.")
            .query::<PartitionQuery>()
            .json::<PartitionReplicas>("Nodes that hold the partition.")
            .fails(&by_partition),
    ]
}

/// A node and its addresses.
#[derive(Debug, Serialize, ToSchema)]
struct EdgeNode {
    id: String,
    /// Address for connections from clients, as `host:port`.
    addr: String,
    /// URL for HTTP requests.
    http_endpoint: String,
    /// Address for gRPC requests, as `host:port`. HTTP and gRPC share a port.
    grpc_endpoint: String,
    metadata: BTreeMap<String, String>,
}

fn edge_node(node: &Node, request: &Extensions) -> EdgeNode {
    let scheme = request.get().map_or("http", ClientConnection::scheme);
    EdgeNode {
        id: node.id.to_string(),
        addr: node.public_addr.clone(),
        http_endpoint: format!("{scheme}://{}", node.public_addr),
        grpc_endpoint: node.public_addr.clone(),
        metadata: node.metadata.clone(),
    }
}

/// A list of the live nodes.
#[derive(Debug, Serialize, ToSchema)]
struct EdgeNodes {
    nodes: Vec<EdgeNode>,
    count: usize,
}

async fn nodes(State(api): State<Api>, request: Extensions) -> Json<EdgeNodes> {
    let nodes: Vec<_> = api.ck.nodes().iter().map(|node| edge_node(node, &request)).collect();
    Json(EdgeNodes { count: nodes.len(), nodes })
}

/// Nodes that hold each partition.
#[derive(Debug, Serialize, ToSchema)]
struct HolderMap {
    /// Nodes by partition number, the leader first.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    partitions: BTreeMap<u32, Vec<String>>,
    count: usize,
}

async fn partitions(State(api): State<Api>) -> Json<HolderMap> {
    let map = api.ck.protocol().partition_map().into_iter();
    let partitions: BTreeMap<_, _> = map
        .map(|(partition, nodes)| (partition.0, nodes.iter().map(ToString::to_string).collect()))
        .collect();
    Json(HolderMap { count: partitions.len(), partitions })
}

/// Number of nodes and partitions.
#[derive(Debug, Serialize, ToSchema)]
struct NodeStats {
    /// Number of live nodes.
    node_count: usize,
    partition_count: u32,
    /// Number of partitions that this node holds.
    local_partitions: u32,
    /// Number of partitions that this node leads.
    leader_partitions: u32,
    replica_factor: u32,
}

async fn stats(State(api): State<Api>) -> Json<NodeStats> {
    let stats = api.ck.protocol().stats();
    let own = stats.nodes.get(api.ck.node_id()).copied().unwrap_or_default();
    Json(NodeStats {
        node_count: api.ck.nodes().len(),
        partition_count: stats.partitions,
        local_partitions: own.replicas,
        leader_partitions: own.leaders,
        replica_factor: api.ck.protocol().config().map_or(0, |config| config.replication_factor),
    })
}

/// A key and its partition.
#[derive(Debug, Serialize, ToSchema)]
struct KeyPartition {
    /// The key. Bytes that aren't valid text are escaped.
    key: String,
    partition: u32,
}

async fn partition(State(api): State<Api>, Key(key): Key) -> JsonResult<KeyPartition> {
    let partition = api.ck.partition(&key).ok_or_else(Problem::not_formed)?;
    let key = String::from_utf8(key).unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string());
    Ok(Json(KeyPartition { key, partition: partition.0 }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct PartitionQuery {
    /// Number or name of a partition: `5` or `partition-5`.
    #[param(pattern = "^(partition-)?[0-9]{1,9}$")]
    partition: String,
}

/// The leader of a partition.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionLeader {
    partition: u32,
    epoch: u64,
    leader: Option<EdgeNode>,
}

async fn leader(
    State(api): State<Api>,
    request: Extensions,
    Query(query): Query<PartitionQuery>,
) -> JsonResult<PartitionLeader> {
    let topology = api.ck.topology();
    let record = find_partition(&topology, parse_partition(&query.partition)?)?;
    let leader =
        record.leader.as_ref().and_then(|leader| topology.node(leader)).map(|node| edge_node(node, &request));
    Ok(Json(PartitionLeader { partition: record.id.0, epoch: record.epoch.0, leader }))
}

/// The nodes that hold a partition.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionReplicas {
    partition: u32,
    /// Nodes that hold a replica, the leader first.
    replicas: Vec<EdgeNode>,
}

async fn replicas(
    State(api): State<Api>,
    request: Extensions,
    Query(query): Query<PartitionQuery>,
) -> JsonResult<PartitionReplicas> {
    let topology = api.ck.topology();
    let record = find_partition(&topology, parse_partition(&query.partition)?)?;
    let replicas = record
        .holders()
        .filter_map(|node| topology.node(node))
        .map(|node| edge_node(node, &request))
        .collect();
    Ok(Json(PartitionReplicas { partition: record.id.0, replicas }))
}
