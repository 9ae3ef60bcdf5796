//! Routes for partitions and for moving them.

use axum::Json;
use axum::extract::State;
use clusterkit_api::cluster::{Changed, Partition, PartitionDetail, PartitionMove, PartitionPage};
use clusterkit_core::id::{NodeId, PartitionId};

use super::explain::{ExplainedPartition, explain, what_blocks};
use super::nodes::changed;
use super::page::PageQuery;
use super::request::{Body, PartitionInPath, find_node, find_partition};
use super::stages::{OwnStage, history, stages};
use super::{Api, Endpoint, JsonResult, Problem, Query, code};
use crate::events::EVENTS_KEPT;

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/v1/partitions", list)
            .summary("Lists the partitions.")
            .query::<PageQuery>()
            .json::<PartitionPage>("Page of partitions.")
            .fails(&[code::INVALID_VALUE, code::UNKNOWN_FIELD]),
        Endpoint::get("/v1/partitions/{partition}", show)
            .summary("Returns a partition with its epochs, awaited hooks, and reasons for its state.")
            .json::<PartitionDetail>("Partition with details.")
            .fails(&[code::INVALID_VALUE, code::NOT_FORMED, code::UNKNOWN_PARTITION]),
        Endpoint::post("/v1/partitions/{partition}/move", move_partition)
            .summary("Moves a partition to a node, which becomes its leader.")
            .body::<PartitionMove>()
            .json::<Changed>("The move has started. The partition's details show the progress.")
            .changes(&[code::INVALID_VALUE, code::UNKNOWN_NODE, code::UNKNOWN_PARTITION]),
    ]
}

async fn move_partition(
    State(api): State<Api>,
    PartitionInPath(partition): PartitionInPath,
    Body(PartitionMove { to, keep }): Body<PartitionMove>,
) -> JsonResult<Changed> {
    let topology = api.ck.topology();
    find_partition(&topology, partition)?;
    let node = NodeId::new(&to).map_err(|error| Problem::invalid(error.to_string()))?;
    find_node(&topology, &node)?;
    let kept: Vec<_> = keep.into_iter().map(PartitionId).collect();
    for partition in &kept {
        find_partition(&topology, *partition)?;
    }
    changed(&api, api.ck.admin().move_partition(partition, &node, &kept).await)
}

async fn list(State(api): State<Api>, Query(page): Query<PageQuery>) -> JsonResult<PartitionPage> {
    let topology = api.ck.topology();
    let (records, next_cursor) = page.page(topology.partitions.iter(), |record| record.id.0)?;
    let items = records.into_iter().map(|record| Partition::new(&topology, record)).collect();
    Ok(Json(PartitionPage { items, next_cursor }))
}

async fn show(
    State(api): State<Api>,
    PartitionInPath(partition): PartitionInPath,
) -> JsonResult<PartitionDetail> {
    let topology = api.ck.topology();
    let record = find_partition(&topology, partition)?;
    let own = OwnStage::of(&api.ck, record.id);
    let subject = ExplainedPartition { topology: &topology, record, me: api.ck.node_id(), own: own.as_ref() };
    Ok(Json(PartitionDetail {
        record: Partition::new(&topology, record),
        tainted: record.tainted.iter().map(ToString::to_string).collect(),
        unclean_epoch: record.unclean.map(|epoch| epoch.0),
        history: history(record.id, &record.history, &api.ck.protocol().events_recent(EVENTS_KEPT)),
        stages: stages(&subject),
        blocked_by: what_blocks(&subject),
        reasons: explain(&subject),
    }))
}
