//! Compatible routes under `/v1/cluster/`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use clusterkit_api::cluster::Health;
use clusterkit_core::control::Rejected;
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::{Node, NodeStatus, Topology};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::nodes::changed;
use crate::http::request::Body;
use crate::http::{Api, Endpoint, JsonResult, Problem, code};

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    let joining = [code::CROSS_SITE, code::INVALID_VALUE, code::JOIN_FROM_NODE, code::MISSING_PARAMETER];
    vec![
        Endpoint::get("/v1/cluster/info", info)
            .summary("Returns this node and the members of its cluster.")
            .json::<NodeAndMembers>("This node and the members of its cluster."),
        Endpoint::get("/v1/cluster/members", members)
            .summary("Lists the members of the cluster.")
            .json::<Vec<MemberEntry>>("List of members."),
        Endpoint::get("/v1/cluster/sharding", sharding)
            .summary("Returns how partitions are distributed over the nodes.")
            .json::<Sharding>("Distribution of partitions."),
        Endpoint::get("/v1/cluster/stats", stats)
            .summary("Returns the number of nodes and partitions, and the health of the cluster.")
            .json::<ClusterStats>("Number of nodes and partitions, and the health of the cluster."),
        Endpoint::post("/v1/cluster/join", join)
            .summary("Checks that a node is a member. Doesn't add the node: nodes join by themselves.")
            .body::<RivetqJoinRequest>()
            .json::<NodeResponse>("The node is a member. The status is `joined`.")
            .fails(&joining),
        Endpoint::post("/v1/cluster/announce", announce)
            .summary("Checks that a node is a member. Doesn't replace the node's own heartbeats.")
            .body::<RivetqAnnounceRequest>()
            .json::<Acknowledged>("The node is a member.")
            .fails(&joining),
        Endpoint::post("/v1/cluster/leave", leave)
            .summary("Drains a node: moves its partitions away and removes it from the cluster.")
            .body::<RivetqLeaveRequest>()
            .json::<NodeResponse>("The node is `leaving` or has `left`.")
            .changes(&[code::INVALID_VALUE, code::MISSING_PARAMETER, code::UNKNOWN_NODE]),
    ]
}

/// A node and the members of its cluster.
#[derive(Debug, Serialize, ToSchema)]
struct NodeAndMembers {
    /// Id of the node that answers.
    local_id: String,
    /// Address for connections from other nodes, as `host:port`. Use it in `--seeds` of a new node.
    node_addr: String,
    /// Address for connections from clients, as `host:port`.
    public_addr: String,
    /// Name of the cluster that the node belongs to or wants to join.
    cluster_name: String,
    /// Id of the cluster. Null before the cluster has formed.
    cluster_id: Option<String>,
    /// Id of the controller. Empty if none is known.
    leader: String,
    member_count: usize,
    members: Vec<MemberEntry>,
}

/// A member of the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct MemberEntry {
    id: String,
    /// Address for connections from clients, as `host:port`.
    addr: String,
    /// Address for connections from other nodes, as `host:port`.
    raft_addr: String,
    status: &'static str,
    /// True if the node is the controller.
    is_leader: bool,
    /// Software version that the node runs.
    version: String,
}

fn member_entries(topology: &Topology, controller: Option<&NodeId>) -> Vec<MemberEntry> {
    let nodes = topology.nodes.values().map(|node| MemberEntry {
        id: node.id.to_string(),
        addr: node.public_addr.clone(),
        raft_addr: node.node_addr.clone(),
        status: node.status().as_str(),
        is_leader: controller == Some(&node.id),
        version: node.software.clone(),
    });
    nodes.collect()
}

async fn info(State(api): State<Api>) -> Json<NodeAndMembers> {
    let (topology, controller) = (api.ck.topology(), api.ck.shared().controller_node());
    let cluster = topology.cluster.as_deref();
    Json(NodeAndMembers {
        local_id: api.ck.node_id().to_string(),
        node_addr: api.ck.protocol().node_addr(),
        public_addr: api.ck.protocol().public_addr(),
        cluster_name: cluster
            .map_or_else(|| api.ck.shared().settings.cluster_name.clone(), |cluster| cluster.name.clone()),
        cluster_id: cluster.map(|cluster| cluster.id.to_string()),
        leader: controller.as_ref().map_or_default(ToString::to_string),
        member_count: topology.nodes.len(),
        members: member_entries(&topology, controller.as_ref()),
    })
}

async fn members(State(api): State<Api>) -> Json<Vec<MemberEntry>> {
    let controller = api.ck.shared().controller_node();
    Json(member_entries(&api.ck.topology(), controller.as_ref()))
}

/// Distribution of partitions over the nodes.
#[derive(Debug, Serialize, ToSchema)]
struct Sharding {
    node_count: usize,
    /// Number of replicas of each partition, leader included.
    replication: u32,
    /// Ids of the nodes that hold partitions or can hold partitions.
    nodes: Vec<String>,
    total_partitions: u32,
    /// Number of partitions that this node leads.
    local_partitions: u32,
    /// Number of partitions that each node leads.
    leaders_by_node: BTreeMap<String, u32>,
    /// Number of partitions that each node holds.
    replicas_by_node: BTreeMap<String, u32>,
    /// Variance of the number of replicas per node.
    variance: f64,
    most_loaded: Option<String>,
    least_loaded: Option<String>,
    /// Number of replica moves in progress.
    moves: u32,
}

async fn sharding(State(api): State<Api>) -> Json<Sharding> {
    let stats = api.ck.protocol().stats();
    let own = stats.nodes.get(api.ck.node_id()).copied().unwrap_or_default();
    let nodes = || stats.nodes.iter().map(|(node, share)| (node.to_string(), *share));
    Json(Sharding {
        node_count: stats.nodes.len(),
        replication: api.ck.protocol().config().map_or(0, |config| config.replication_factor),
        nodes: nodes().map(|(node, _)| node).collect(),
        total_partitions: stats.partitions,
        local_partitions: own.leaders,
        leaders_by_node: nodes().map(|(node, share)| (node, share.leaders)).collect(),
        replicas_by_node: nodes().map(|(node, share)| (node, share.replicas)).collect(),
        variance: stats.variance,
        most_loaded: stats.most_loaded.as_ref().map(ToString::to_string),
        least_loaded: stats.least_loaded.as_ref().map(ToString::to_string),
        moves: stats.moves,
    })
}

/// Number of nodes and partitions, and the health of the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct ClusterStats {
    total_nodes: usize,
    active_nodes: usize,
    suspected_nodes: usize,
    failed_nodes: usize,
    partition_count: usize,
    replication_factor: u32,
    /// True if this node can reach a majority of the voters.
    has_quorum: bool,
    health: Health,
}

async fn stats(State(api): State<Api>) -> Json<ClusterStats> {
    let topology = api.ck.topology();
    let count = |status: NodeStatus| topology.nodes.values().filter(|node| node.status() == status).count();
    Json(ClusterStats {
        total_nodes: topology.nodes.len(),
        active_nodes: count(NodeStatus::Alive) + count(NodeStatus::Leaving) + count(NodeStatus::Stopping),
        suspected_nodes: count(NodeStatus::Suspect),
        failed_nodes: count(NodeStatus::Dead) + count(NodeStatus::Stopped),
        partition_count: topology.partitions.len(),
        replication_factor: topology.cluster.as_ref().map_or(0, |cluster| cluster.config.replication_factor),
        has_quorum: api.ck.shared().has_controller(),
        health: Health::new(&api.ck.health(), &topology),
    })
}

/// Asks whether a node is a member of the cluster. Only the id is used: a node announces its addresses
/// itself.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(dead_code)]
struct RivetqJoinRequest {
    #[schema(value_type = String, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    node_id: NodeId,
    addr: Option<String>,
    raft_addr: Option<String>,
}

/// Asks whether a node is a member of the cluster. Only the id is used.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(dead_code)]
struct RivetqAnnounceRequest {
    #[schema(value_type = String, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    node_id: NodeId,
    addr: Option<String>,
    raft_addr: Option<String>,
    version: Option<String>,
}

/// The node to drain.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RivetqLeaveRequest {
    #[schema(value_type = String, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    node_id: NodeId,
}

/// Status of a node after a request.
#[derive(Debug, Serialize, ToSchema)]
struct NodeResponse {
    /// Status of the node: `joined`, `leaving` or `left`.
    status: &'static str,
    node_id: String,
}

/// Confirms that a node is a member of the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct Acknowledged {
    /// Always `acknowledged`.
    status: &'static str,
}

async fn join(State(api): State<Api>, Body(request): Body<RivetqJoinRequest>) -> JsonResult<NodeResponse> {
    check_member(&api, &request.node_id)?;
    Ok(Json(NodeResponse { status: "joined", node_id: request.node_id.to_string() }))
}

async fn announce(
    State(api): State<Api>,
    Body(request): Body<RivetqAnnounceRequest>,
) -> JsonResult<Acknowledged> {
    check_member(&api, &request.node_id)?;
    Ok(Json(Acknowledged { status: "acknowledged" }))
}

/// Checks that `node` is a member of the cluster. Only the node itself can join: it has to present the
/// identity of its data directory and answer at its address.
pub(super) fn check_member(api: &Api, node: &NodeId) -> Result<(), Problem> {
    let detail = match api.ck.topology().node(node).map(Node::status) {
        Some(NodeStatus::Left) => Rejected::HasLeft { node: node.clone() }.to_string(),
        Some(_) => return Ok(()),
        None => {
            let seed = api.ck.protocol().node_addr();
            format!("{node} is not a member yet; to join, start the node with `--seeds {seed}`")
        }
    };
    Err(Problem::new(code::JOIN_FROM_NODE, detail))
}

async fn leave(State(api): State<Api>, Body(request): Body<RivetqLeaveRequest>) -> JsonResult<NodeResponse> {
    // In an outdated topology, a node that has joined again still counts as left. A node that has left has no controller.
    let is_current = request.node_id == *api.ck.node_id() || api.ck.admin().catch_up().await;
    let topology = api.ck.topology();
    let has_left =
        is_current && topology.node(&request.node_id).is_some_and(|node| node.status() == NodeStatus::Left);
    if !has_left {
        drop(changed(&api, api.ck.admin().drain(&request.node_id).await)?);
    }
    let status = if has_left { "left" } else { "leaving" };
    Ok(Json(NodeResponse { status, node_id: request.node_id.to_string() }))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use clusterkit_core::topology::Topology;
    use tower::ServiceExt;

    use super::*;
    use crate::testing::{Cluster, PATIENCE};

    #[tokio::test(start_paused = true)]
    async fn an_isolated_node_does_not_report_that_a_readmitted_node_has_left() {
        let (cluster, node) = (Cluster::start(5).await, NodeId::new("node-5").unwrap());
        let has_left = |topology: &Topology| topology.node(&node).unwrap().status() == NodeStatus::Left;
        cluster.node(1).admin().drain(&node).await.unwrap();
        cluster.node(5).stopped().await.unwrap();
        cluster.until(4, "the node has left", has_left).await;
        cluster.net().partition(&[&["node-4"], &["node-1", "node-2", "node-3"]]);
        let readmitted = async { while cluster.node(1).admin().cancel_drain(&node).await.is_err() {} };
        tokio::time::timeout(PATIENCE, readmitted).await.expect("the majority has a controller");

        let request = Request::post("/v1/cluster/leave")
            .header("host", "localhost")
            .header("content-type", "application/json")
            .body(String::from(r#"{"node_id":"node-5"}"#));
        let response = crate::http::router(cluster.node(4)).oneshot(request.unwrap()).await.unwrap();
        assert!(response.status().is_server_error(), "{}", response.status());
    }
}
