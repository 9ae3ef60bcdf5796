//! Routes for nodes: list, drain and remove them.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use clusterkit_api::cluster::{Changed, DrainPlan, Node, NodePage, Remove, StopCheck, StopReason};
use clusterkit_core::control::{Applied, Command, Rejected, check_departure};
use clusterkit_core::id::PartitionId;
use clusterkit_core::text::without_secrets;
use serde::Deserialize;
use utoipa::IntoParams;

use super::drain_plan::drain_plan;
use super::page::PageQuery;
use super::request::{Body, NodeInPath, find_node, unknown_node};
use super::{Api, Endpoint, JsonResult, Problem, Query, code};
use crate::error::ChangeError;
use crate::security::{AUDIT_LOG, Principal};
use crate::stop_check::StopObstacle;

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/v1/nodes", list)
            .summary("Lists the registered nodes.")
            .query::<PageQuery>()
            .json::<NodePage>("Page of nodes.")
            .fails(&[code::INVALID_VALUE, code::UNKNOWN_FIELD]),
        Endpoint::get("/v1/nodes/{node}", show)
            .summary("Returns a node.")
            .json::<Node>("The requested node.")
            .fails(&[code::NOT_FORMED, code::UNKNOWN_NODE]),
        Endpoint::get("/v1/nodes/{node}/stop-check", stop_check)
            .summary("Checks whether the node can be stopped safely now.")
            .json::<StopCheck>("Consequences of stopping the node.")
            .fails(&[code::NOT_FORMED, code::UNKNOWN_NODE]),
        Endpoint::post("/v1/nodes/{node}/drain", drain)
            .summary(
                "Drains a node: moves its partitions away and removes it. `dry_run` only returns the plan.",
            )
            .query::<DrainQuery>()
            .json::<Changed>("The drain has started.")
            .json_or::<DrainPlan>()
            .changes(&[code::INVALID_VALUE, code::TOO_BUSY, code::UNKNOWN_NODE]),
        Endpoint::post("/v1/nodes/{node}/cancel-drain", cancel_drain)
            .summary("Cancels a drain, or lets a drained node join again.")
            .json::<Changed>("The drain is cancelled, or the node may join again.")
            .changes(&[code::INVALID_VALUE, code::UNKNOWN_NODE]),
        Endpoint::delete("/v1/nodes/{node}", delete)
            .summary("Deletes the record of a node without replicas.")
            .json::<Changed>("The record is deleted.")
            .changes(&[code::HOLDS_REPLICAS, code::UNDER_WAY, code::UNKNOWN_NODE]),
        Endpoint::post("/v1/nodes/{node}/remove", remove)
            .summary("Deletes the record of a node; with `force`, even if it still holds replicas.")
            .body::<Remove>()
            .json::<Changed>("The record is deleted.")
            .changes(&[code::HOLDS_REPLICAS, code::UNDER_WAY, code::UNKNOWN_NODE, code::WOULD_LOSE_DATA]),
    ]
}

async fn list(State(api): State<Api>, Query(page): Query<PageQuery>) -> JsonResult<NodePage> {
    let topology = api.ck.topology();
    let (nodes, next_cursor) = page.page(topology.nodes.values(), |node| node.id.clone())?;
    let items = nodes.into_iter().map(|node| Node::from(node.as_ref())).collect();
    Ok(Json(NodePage { items, next_cursor }))
}

async fn show(State(api): State<Api>, NodeInPath(node): NodeInPath) -> JsonResult<Node> {
    let topology = api.ck.topology();
    Ok(Json(find_node(&topology, &node)?.into()))
}

async fn stop_check(State(api): State<Api>, NodeInPath(node): NodeInPath) -> JsonResult<StopCheck> {
    let obstacles =
        api.ck.admin().stop_obstacles(&node).await.ok_or_else(|| unknown_node(&api.ck.topology(), &node))?;
    let mut check = StopCheck { node: node.to_string(), safe: obstacles.is_empty(), ..Default::default() };
    for obstacle in obstacles {
        check.reasons.push(StopReason { code: obstacle.code().to_owned(), message: obstacle.to_string() });
        let numbers =
            |partitions: Vec<PartitionId>| partitions.into_iter().map(|partition| partition.0).collect();
        match obstacle {
            StopObstacle::CatchingUp { partitions } => check.partitions_catching_up = numbers(partitions),
            StopObstacle::ControlPlane { .. } => check.control_plane_quorum_lost = true,
            StopObstacle::HandingOver { partitions } => check.partitions_handing_over = numbers(partitions),
            StopObstacle::Leaderless { partitions } => check.partitions_leaderless = numbers(partitions),
            StopObstacle::LosesQuorum { partitions } => check.partitions_losing_quorum = numbers(partitions),
            StopObstacle::NoController | StopObstacle::Unconfirmed { .. } => {}
        }
    }
    Ok(Json(check))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct DrainQuery {
    /// Returns the plan of the drain without starting it.
    #[serde(default)]
    dry_run: bool,
}

async fn drain(
    State(api): State<Api>,
    NodeInPath(node): NodeInPath,
    Query(query): Query<DrainQuery>,
) -> Result<Response, Problem> {
    if !query.dry_run {
        return Ok(changed(&api, api.ck.admin().drain(&node).await)?.into_response());
    }
    find_node(&api.ck.topology(), &node)?;
    let permit = Arc::clone(&api.drain_plans).try_acquire_owned().map_err(|_| {
        Problem::new(code::TOO_BUSY, "too many drain plans are being calculated; try again later")
    })?;
    let raft = api.ck.shared().raft.get().ok_or_else(Problem::not_formed)?;
    let (view, drain) = (raft.view(), Command::Drain { node: node.clone() });
    check_departure(&view.state, &raft.voter_set(), &drain).map_err(ChangeError::from)?;
    let rehearsal = tokio::task::spawn_blocking(move || {
        // Held until the calculation is done, even if the client has disconnected.
        let _permit = permit;
        drain_plan(&view.state, &node).map_err(ChangeError::from)
    });
    let plan = rehearsal.await.map_err(|_| {
        Problem::new(code::INTERNAL, "the drain plan could not be calculated; report this as a bug")
    })??;
    Ok(Json(plan).into_response())
}

async fn cancel_drain(State(api): State<Api>, NodeInPath(node): NodeInPath) -> JsonResult<Changed> {
    changed(&api, api.ck.admin().cancel_drain(&node).await)
}

async fn delete(State(api): State<Api>, NodeInPath(node): NodeInPath) -> JsonResult<Changed> {
    removed(api.ck.admin().remove(&node, false).await)
}

async fn remove(
    State(api): State<Api>,
    NodeInPath(node): NodeInPath,
    Extension(principal): Extension<Principal>,
    Body(request): Body<Remove>,
) -> JsonResult<Changed> {
    if request.force {
        let action = without_secrets(&format!("remove {node} by force"));
        tracing::info!(target: AUDIT_LOG, %principal, action, "allowed");
    }
    removed(api.ck.admin().remove(&node, request.force).await)
}

/// Like [`changed`], but suggests no similar id, because a repeated removal would name a healthy node.
fn removed(outcome: Result<Applied, ChangeError>) -> JsonResult<Changed> {
    if let Err(ChangeError::Rejected(Rejected::UnknownNode { node })) = outcome {
        let detail = format!(
            "there is no node \"{node}\"; it may have been removed already, so check the list of nodes"
        );
        return Err(Problem::new(code::UNKNOWN_NODE, detail));
    }
    if let Err(ChangeError::UnderWay { .. }) = outcome {
        let detail = "the node is removed, but its vote is still needed; keep its process running until it ends by itself";
        return Err(Problem::new(code::UNDER_WAY, detail));
    }
    Ok(Json(outcome?.into()))
}

/// Converts the outcome of a change to a response.
pub(super) fn changed(api: &Api, outcome: Result<Applied, ChangeError>) -> JsonResult<Changed> {
    match outcome {
        Ok(applied) => Ok(Json(applied.into())),
        Err(ChangeError::Rejected(Rejected::UnknownNode { node })) => {
            Err(unknown_node(&api.ck.topology(), &node))
        }
        Err(error) => Err(error.into()),
    }
}
