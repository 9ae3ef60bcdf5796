//! Routes compatible with the Raft edition, for clients that already use them: `/cluster`, `/partitions`,
//! `/consensus/...`, `/nodes`, `/join`. They call the leader of a partition `primary`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use clusterkit_core::hash::{KeyHash, SLOT_COUNT};
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::{Cluster, Partition, Topology};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::rivetq::check_member;
use crate::http::conditional::{IfNoneMatch, unless_known};
use crate::http::limits::NODES_PAGE_LIMIT_DEFAULT;
use crate::http::page::checked_limit;
use crate::http::request::{Body, Key, find_partition};
use crate::http::topology::{KEY_ERRORS, KeyQuery};
use crate::http::{Api, Endpoint, JsonResult, Problem, Query, code};

/// How long HTTP caches may reuse a response without revalidation.
const CACHE_CONTROL: &str = "max-age=30";

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/cluster", cluster)
            .summary("Returns the cluster with its nodes and partitions.")
            .conditional()
            .json::<ClusterResponse>("Cluster with its nodes and partitions."),
        Endpoint::get("/partitions", partitions)
            .summary("Lists the partitions with the nodes that hold them.")
            .conditional()
            .json::<PartitionList>("List of partitions."),
        Endpoint::get("/partitions/stats", partition_stats)
            .summary("Returns how many partitions each node leads and holds.")
            .json::<PartitionStats>("Number of partitions per node."),
        Endpoint::get("/partitions/key", partition_of_key)
            .summary("Returns the partition of a key.")
            .query::<KeyQuery>()
            .json::<PartitionEntry>("Partition of the key.")
            .fails(KEY_ERRORS),
        Endpoint::get("/consensus/leader", consensus_leader)
            .summary("Returns the controller of the cluster.")
            .json::<ConsensusLeader>("Controller of the cluster.")
            .fails(&[code::CONTROLLER_UNKNOWN]),
        Endpoint::get("/consensus/stats", consensus_stats)
            .summary("Returns the state of this node in the control plane.")
            .json::<ConsensusStats>("State of this node."),
        Endpoint::get("/nodes", nodes)
            .summary("Lists the nodes in pages.")
            .query::<NodesQuery>()
            .json::<NodeList>("Page of nodes.")
            .fails(&[code::INVALID_VALUE, code::UNKNOWN_FIELD]),
        Endpoint::post("/join", join)
            .summary("Checks that a node is a member. Doesn't add the node: nodes join by themselves.")
            .body::<JoinRequest>()
            .json::<JoinResponse>("The node is a member.")
            .fails(&[code::CROSS_SITE, code::INVALID_VALUE, code::JOIN_FROM_NODE, code::MISSING_PARAMETER]),
    ]
}

/// A cluster, and how its keys are mapped to partitions.
#[derive(Debug, Serialize, ToSchema)]
struct ClusterResponse {
    cluster: ClusterEntry,
    /// How keys are mapped to partitions. Null before the cluster has formed.
    hash_config: Option<HashFormat>,
}

/// A cluster with its nodes and partitions.
#[derive(Debug, Serialize, ToSchema)]
struct ClusterEntry {
    id: String,
    name: String,
    nodes: Vec<NodeEntry>,
    partition_map: PartitionMap,
    config: ClusterSettings,
}

/// Partitions by name.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionMap {
    partitions: BTreeMap<String, PartitionEntry>,
}

/// Settings of a cluster.
#[derive(Debug, Serialize, ToSchema)]
struct ClusterSettings {
    cluster_name: String,
    partition_count: usize,
    replication_factor: u32,
}

/// A node of the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct NodeEntry {
    id: String,
    /// Address for connections from clients, as `host:port`.
    ip: String,
    port: Option<u16>,
    name: String,
    status: &'static str,
}

fn node_entries(topology: &Topology) -> impl Iterator<Item = NodeEntry> {
    topology.nodes.values().map(|node| NodeEntry {
        id: node.id.to_string(),
        ip: node.public_addr.clone(),
        port: node.public_addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok()),
        name: node.id.to_string(),
        status: node.status().as_str(),
    })
}

/// A partition and the nodes that hold it.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionEntry {
    /// Name of the partition, for example `partition-5`.
    id: String,
    /// Node that leads the partition. Empty if there is no leader.
    primary_node: String,
    /// Other nodes that hold a replica.
    replica_nodes: Vec<String>,
}

fn partition_entry(record: &Partition) -> PartitionEntry {
    PartitionEntry {
        id: record.id.to_string(),
        primary_node: record.leader.as_ref().map_or_default(ToString::to_string),
        replica_nodes: record.followers().map(ToString::to_string).collect(),
    }
}

/// How keys are mapped to partitions.
#[derive(Debug, Serialize, ToSchema)]
struct HashFormat {
    algorithm: &'static str,
    /// How the hash is converted to a number.
    encoding: &'static str,
    /// Divisor of the modulo operation on that number.
    modulo: u32,
    /// Format of a partition's name. `%d` is the number of the partition.
    format: &'static str,
}

fn hash_format(cluster: &Cluster) -> HashFormat {
    let (hash, partitions) = (cluster.config.key_hash, cluster.config.partition_count);
    let (encoding, modulo) = match hash {
        KeyHash::Crc16Slots => ("slot_times_partition_count_over_16384", SLOT_COUNT),
        KeyHash::Fnv1a32 => ("uint32", partitions),
        KeyHash::Md5Be32 | KeyHash::Sha256Be32 => ("big_endian_uint32_of_first_4_bytes", partitions),
        KeyHash::Xxh3_64 => ("uint64", partitions),
    };
    HashFormat { algorithm: hash.as_str(), encoding, modulo, format: "partition-%d" }
}

async fn cluster(State(api): State<Api>, headers: HeaderMap) -> Response {
    let topology = api.ck.topology();
    let mut response = cached(&headers, &topology, || {
        let cluster = topology.cluster.as_deref();
        let name = cluster.map_or_default(|cluster| cluster.name.clone());
        let partitions = topology.partitions.iter();
        let partitions = partitions.map(|record| (record.id.to_string(), partition_entry(record))).collect();
        let config = ClusterSettings {
            cluster_name: name.clone(),
            partition_count: topology.partitions.len(),
            replication_factor: cluster.map_or(0, |cluster| cluster.config.replication_factor),
        };
        let entry = ClusterEntry {
            id: cluster.map_or_default(|cluster| cluster.id.to_string()),
            name,
            nodes: node_entries(&topology).collect(),
            partition_map: PartitionMap { partitions },
            config,
        };
        ClusterResponse { cluster: entry, hash_config: cluster.map(hash_format) }
    });
    // Browsers get the admin page at the same path.
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept"));
    response
}

fn cached<T: Serialize>(headers: &HeaderMap, topology: &Topology, body: impl FnOnce() -> T) -> Response {
    let mut response = unless_known(IfNoneMatch::of(headers), topology.route_version, || Json(body()));
    let caching = if topology.cluster.is_some() { CACHE_CONTROL } else { "no-store" };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    response
}

/// A list of all partitions.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionList {
    partitions: Vec<PartitionEntry>,
    count: usize,
}

async fn partitions(State(api): State<Api>, headers: HeaderMap) -> Response {
    let topology = api.ck.topology();
    cached(&headers, &topology, || PartitionList {
        partitions: topology.partitions.iter().map(|record| partition_entry(record)).collect(),
        count: topology.partitions.len(),
    })
}

/// Number of partitions that each node leads and holds.
#[derive(Debug, Serialize, ToSchema)]
struct PartitionStats {
    total_partitions: u32,
    /// Number of partitions that each node leads.
    partitions_per_node: BTreeMap<String, u32>,
    /// Number of partitions that each node holds without leading them.
    replicas_per_node: BTreeMap<String, u32>,
}

async fn partition_stats(State(api): State<Api>) -> Json<PartitionStats> {
    let stats = api.ck.protocol().stats();
    let nodes = || stats.nodes.iter().map(|(node, share)| (node.to_string(), *share));
    Json(PartitionStats {
        total_partitions: stats.partitions,
        partitions_per_node: nodes().map(|(node, share)| (node, share.leaders)).collect(),
        replicas_per_node: nodes()
            .map(|(node, share)| (node, share.replicas.saturating_sub(share.leaders)))
            .collect(),
    })
}

async fn partition_of_key(State(api): State<Api>, Key(key): Key) -> JsonResult<PartitionEntry> {
    let topology = api.ck.topology();
    let partition = topology.partition_of(&key).ok_or_else(Problem::not_formed)?;
    Ok(Json(partition_entry(find_partition(&topology, partition)?)))
}

/// The controller of the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct ConsensusLeader {
    leader_id: String,
    leader_name: String,
    leader_ip: String,
    term: u64,
}

async fn consensus_leader(State(api): State<Api>) -> JsonResult<ConsensusLeader> {
    let (control_plane, topology) = (api.ck.protocol().control_plane(), api.ck.topology());
    let controller = control_plane.controller.as_ref().and_then(|node| topology.node(node));
    let controller = controller
        .ok_or_else(|| Problem::new(code::CONTROLLER_UNKNOWN, "no controller is known; retry shortly"))?;
    Ok(Json(ConsensusLeader {
        leader_id: controller.id.to_string(),
        leader_name: controller.id.to_string(),
        leader_ip: controller.public_addr.clone(),
        term: control_plane.term,
    }))
}

/// State of a node in the control plane.
#[derive(Debug, Serialize, ToSchema)]
struct ConsensusStats {
    state: &'static str,
    term: u64,
    last_log_index: u64,
    last_log_term: u64,
    commit_index: u64,
    applied_index: u64,
    /// Number of other nodes in the control plane.
    num_peers: usize,
    /// Id of the controller. Empty if none is known.
    leader: String,
}

async fn consensus_stats(State(api): State<Api>) -> Json<ConsensusStats> {
    let status = api.ck.protocol().control_plane();
    let others = status.voters.union(&status.learners).filter(|node| *node != api.ck.node_id());
    Json(ConsensusStats {
        state: status.state,
        term: status.term,
        last_log_index: status.log_index_last,
        last_log_term: status.log_term_last,
        commit_index: status.index_committed,
        applied_index: status.index_applied,
        num_peers: others.count(),
        leader: status.controller.as_ref().map_or_default(ToString::to_string),
    })
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct NodesQuery {
    /// Maximum number of nodes on the page, 1 to 1,000. Default: 50.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// Number of nodes to skip.
    #[serde(default)]
    offset: usize,
}

/// A page of nodes.
#[derive(Debug, Serialize, ToSchema)]
struct NodeList {
    nodes: Vec<NodeEntry>,
    total: usize,
    offset: usize,
    limit: usize,
    has_more: bool,
    /// Offset of the next page. Equals the number of nodes on the last page.
    next_offset: usize,
}

async fn nodes(State(api): State<Api>, Query(query): Query<NodesQuery>) -> JsonResult<NodeList> {
    let limit = checked_limit(query.limit, NODES_PAGE_LIMIT_DEFAULT)?;
    let topology = api.ck.topology();
    let total = topology.nodes.len();
    let next_offset = query.offset.saturating_add(limit).min(total);
    Ok(Json(NodeList {
        nodes: node_entries(&topology).skip(query.offset).take(limit).collect(),
        total,
        offset: query.offset,
        limit,
        has_more: next_offset < total,
        next_offset,
    }))
}

/// Asks whether a node is a member of the cluster.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(dead_code)]
struct JoinRequest {
    node: JoiningNode,
    /// Address for connections from other nodes. Ignored: a node announces its address itself.
    raft_addr: Option<String>,
}

/// A node. Only the id is used.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(dead_code)]
struct JoiningNode {
    #[schema(value_type = String, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    id: NodeId,
    ip: Option<String>,
    port: Option<u16>,
    name: Option<String>,
    status: Option<String>,
}

/// Confirms that a node is a member of the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct JoinResponse {
    success: bool,
    message: &'static str,
    data: JoinedCluster,
}

/// Membership of a node in a cluster.
#[derive(Debug, Serialize, ToSchema)]
struct JoinedCluster {
    node_id: String,
    cluster_id: String,
    node_count: usize,
}

async fn join(State(api): State<Api>, Body(request): Body<JoinRequest>) -> JsonResult<JoinResponse> {
    check_member(&api, &request.node.id)?;
    let topology = api.ck.topology();
    let cluster_id = topology.cluster.as_ref().map_or_default(|cluster| cluster.id.to_string());
    let data =
        JoinedCluster { node_id: request.node.id.to_string(), cluster_id, node_count: topology.nodes.len() };
    Ok(Json(JoinResponse { success: true, message: "the node is a member", data }))
}
