//! Routes for the status of the cluster and for the OpenAPI document.

use axum::Json;
use axum::extract::State;
use clusterkit_api::cluster::{
    self, Cluster, ControlPlane, Health, Hook, Move, Movement, NodeStatus, Overrun, PartitionCounts,
};
use clusterkit_core::topology::PartitionHealth;

use super::endpoint::JSON;
use super::limits::STATUS_ROWS_MAX;
use super::{Api, Endpoint, openapi};
use crate::status::Stats;

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/v1/status", status)
            .summary("Returns the status of the cluster, as seen by this node.")
            .json::<cluster::Status>("Status of the cluster."),
        Endpoint::get("/v1/openapi.json", openapi::serve)
            .summary("Returns the OpenAPI document of this interface.")
            .text(JSON, "OpenAPI document."),
    ]
}

pub(super) fn partition_counts(stats: &Stats) -> PartitionCounts {
    let count = |health| stats.partitions_by_health.get(&health).copied().unwrap_or_default();
    PartitionCounts {
        total: stats.partitions,
        ok: count(PartitionHealth::Ok),
        under_replicated: count(PartitionHealth::UnderReplicated),
        below_min_in_sync: count(PartitionHealth::BelowMinInSync),
        leaderless: count(PartitionHealth::Leaderless),
    }
}

async fn status(State(api): State<Api>) -> Json<cluster::Status> {
    let status = api.ck.protocol().status();
    let (topology, control_plane) = (&status.topology, &status.control_plane);
    let movements = topology.partitions.iter().filter_map(|record| {
        let movement = Movement::new(record.replica_move.as_ref()?, record.hook_awaited_by_move());
        Some(Move { partition: record.id.0, movement })
    });
    let overruns = topology.partitions.iter().filter_map(|record| {
        Some(Overrun { partition: record.id.0, hook: record.overrun.as_ref().map(Hook::from)? })
    });
    let nodes = topology.nodes.values().map(|node| {
        let share = status.stats.nodes.get(&node.id).copied().unwrap_or_default();
        let raft = match &node.id {
            id if control_plane.voters.contains(id) => "voter",
            id if control_plane.learners.contains(id) => "learner",
            _ => "none",
        };
        NodeStatus {
            id: node.id.to_string(),
            status: node.status().as_str().to_owned(),
            public_addr: node.public_addr.clone(),
            node_addr: node.node_addr.clone(),
            zone: node.zone.clone(),
            weight: node.weight,
            holds_data: node.holds_data,
            is_controller: control_plane.controller.as_ref() == Some(&node.id),
            raft: raft.to_owned(),
            replicas: share.replicas,
            leaders: share.leaders,
            waits_for: api.ck.protocol().drain_obstacle(&node.id).map(|obstacle| obstacle.to_string()),
            incarnation: node.incarnation.0,
            software: node.software.clone(),
        }
    });
    Json(cluster::Status {
        node: api.ck.node_id().to_string(),
        ready: status.ready,
        uptime: api.uptime(),
        cluster: topology.cluster.as_deref().map(Cluster::from),
        version: topology.version.0,
        route_version: topology.route_version.0,
        health: Health::new(&status.health, topology),
        control_plane: ControlPlane {
            state: control_plane.state.to_owned(),
            term: control_plane.term,
            controller: control_plane.controller.as_ref().map(ToString::to_string),
            voters: control_plane.voters.iter().map(ToString::to_string).collect(),
            learners: control_plane.learners.iter().map(ToString::to_string).collect(),
            log_index_last: control_plane.log_index_last,
            index_committed: control_plane.index_committed,
            index_applied: control_plane.index_applied,
        },
        partitions: partition_counts(&status.stats),
        moves: status.stats.moves,
        movements: movements.take(STATUS_ROWS_MAX).collect(),
        overruns: overruns.take(STATUS_ROWS_MAX).collect(),
        variance: status.stats.variance,
        nodes: nodes.collect(),
    })
}
