//! Routes for the topology and for the partition of a key.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use clusterkit_api::cluster::{self, HashConfig, Node, Route, RouteNode};
use clusterkit_api::text::to_hex;
use clusterkit_api::time::parse_duration;
use clusterkit_core::hash::{KeyHash, slot_of};
use clusterkit_core::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use utoipa::{IntoParams, ToSchema};

use super::conditional::{IfNoneMatch, unless_known};
use super::limits::WAIT_MAX;
use super::request::{Key, find_partition};
use super::{Api, Code, Endpoint, JsonResult, PortClosing, Problem, Query, Requirement, code};

/// Header with the id of the cluster whose route version the client has.
const CK_CLUSTER: &str = "ck-cluster";

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/v1/topology", topology)
            .summary("Returns the topology; `wait` waits for a newer one than the client has.")
            .query::<TopologyQuery>()
            .conditional()
            .header(
                CK_CLUSTER,
                "Id of the client's cluster. A node of another cluster ignores `if-none-match`.",
            )
            .json::<cluster::Topology>("Topology of the cluster.")
            .fails(&[code::INVALID_VALUE, code::UNKNOWN_FIELD])
            .requires(Requirement::Credential),
        Endpoint::get("/v1/route", route)
            .summary("Returns the partition of a key and the nodes that hold it.")
            .query::<KeyQuery>()
            .json::<Route>("Partition of the key, its leader and its replicas.")
            .fails(KEY_ERRORS)
            .requires(Requirement::Credential),
        Endpoint::get("/v1/discovery", discovery)
            .summary("Returns the address for other nodes, so that a public address can serve as a seed.")
            .json::<Discovery>("The address for other nodes.")
            .requires(Requirement::Nothing),
    ]
}

/// How other nodes reach this node.
#[derive(Debug, Serialize, ToSchema)]
struct Discovery {
    /// The address for other nodes, as `host:port`.
    node_addr: String,
}

async fn discovery(State(api): State<Api>) -> Json<Discovery> {
    Json(Discovery { node_addr: api.ck.shared().node_addr() })
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct TopologyQuery {
    /// How long to wait for a topology newer than the one in `If-None-Match`, for example `30s`. At most 60
    /// s. Default: no waiting.
    #[param(pattern = "^[0-9]+(ms|s|m|h)$")]
    wait: Option<String>,
}

/// Errors of routes with a [`KeyQuery`].
pub(super) const KEY_ERRORS: &[Code] =
    &[code::INVALID_VALUE, code::MISSING_PARAMETER, code::NOT_FORMED, code::UNKNOWN_FIELD];

/// Query with a key. Handlers parse it by hand, because keys can have any bytes.
#[derive(IntoParams)]
#[allow(dead_code)]
pub(super) struct KeyQuery {
    /// Key, percent-encoded where needed.
    key: Option<String>,
    /// Key in hexadecimal digits, as an alternative to `key`.
    #[param(pattern = "^([0-9A-Fa-f]{2})*$")]
    key_hex: Option<String>,
}

async fn topology(
    State(api): State<Api>,
    headers: HeaderMap,
    Query(query): Query<TopologyQuery>,
    closing: PortClosing,
) -> Result<Response, Problem> {
    let wait = wait_of(&query)?;
    let known =
        if names_other_cluster(&api, &headers) { IfNoneMatch::default() } else { IfNoneMatch::of(&headers) };
    if let (IfNoneMatch { is_any: false, version: Some(version) }, Some(wait)) = (known, wait) {
        // Also waits if this node's topology is older than the client's; otherwise the client would repeat its
        // request in a busy loop.
        let mut watch = api.ck.watch();
        tokio::select! {
            newest = watch.wait_for(|topology| topology.route_version > version) => drop(newest),
            () = closing.0.cancelled() => {}
            () = api.ck.shared().stop.cancelled() => {}
            () = sleep(wait) => {}
        }
    }
    let topology = api.ck.topology();
    Ok(unless_known(known, topology.route_version, || {
        let cluster = topology.cluster.as_deref();
        let partitions = topology.partitions.iter().map(|record| cluster::Partition::new(&topology, record));
        Json(cluster::Topology {
            cluster: cluster.map(cluster::Cluster::from),
            version: topology.version.0,
            route_version: topology.route_version.0,
            replication_factor: cluster.map(|cluster| cluster.config.replication_factor),
            hash_config: cluster.map(HashConfig::from),
            nodes: topology.nodes.values().map(|node| Node::from(node.as_ref())).collect(),
            partitions: partitions.collect(),
        })
    }))
}

/// Returns true if the client knows another cluster, whose route versions say nothing about this cluster.
fn names_other_cluster(api: &Api, headers: &HeaderMap) -> bool {
    let (Some(named), Some(own)) = (headers.get(CK_CLUSTER), &api.ck.topology().cluster) else {
        return false;
    };
    !named.is_empty() && *named != own.id.to_string()
}

fn wait_of(query: &TopologyQuery) -> Result<Option<Duration>, Problem> {
    let Some(text) = &query.wait else { return Ok(None) };
    let wait = parse_duration(text).filter(|wait| *wait <= WAIT_MAX);
    wait.map(Some).ok_or_else(|| {
        let max = WAIT_MAX.as_secs();
        Problem::invalid(format!("invalid `wait` \"{text}\"; use a duration of at most {max} s, such as 30s"))
    })
}

async fn route(State(api): State<Api>, Key(key): Key) -> JsonResult<Route> {
    let topology = api.ck.topology();
    let (Some(cluster), Some(partition)) = (&topology.cluster, topology.partition_of(&key)) else {
        return Err(Problem::not_formed());
    };
    let record = find_partition(&topology, partition)?;
    let node = |id: &NodeId| {
        let node = topology.node(id)?;
        let status = node.status().as_str().to_owned();
        Some(RouteNode { id: node.id.to_string(), public_addr: node.public_addr.clone(), status })
    };
    Ok(Json(Route {
        slot: (cluster.config.key_hash == KeyHash::Crc16Slots).then(|| slot_of(&key)),
        key_hex: to_hex(&key),
        key: String::from_utf8(key).ok(),
        partition: partition.0,
        name: partition.to_string(),
        epoch: record.epoch.0,
        leader: record.leader.as_ref().and_then(node),
        replicas: record.holders().filter_map(node).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_accepts_durations_of_at_most_a_minute() {
        let check = |text: &str, expect: Option<u64>| {
            let wait = wait_of(&TopologyQuery { wait: Some(text.to_owned()) }).ok().flatten();
            assert_eq!(wait.map(|wait| wait.as_secs()), expect, "{text}");
        };
        check("30s", Some(30));
        check("1m", Some(60));
        check("61s", None);
        check("30", None);
        check("soon", None);
    }
}
