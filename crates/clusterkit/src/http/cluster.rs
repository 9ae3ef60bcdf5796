//! Routes for settings of the whole cluster, and for partitions whose data is on missing disks.

use axum::Json;
use axum::extract::State;
use clusterkit_api::cluster::{
    self, Changed, MinInSync, MissingCopy, PartitionLoss, Partitions, ReplicationFactor,
};
use clusterkit_core::id::PartitionId;
use clusterkit_core::topology::DataLoss;

use super::nodes::changed;
use super::request::{Body, find_partition};
use super::{Api, Endpoint, JsonResult, Problem, code};

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::put("/v1/cluster/replication_factor", set_replication_factor)
            .summary("Sets the number of replicas of every partition.")
            .body::<ReplicationFactor>()
            .json::<Changed>("The setting is stored. Replicas are added or removed in the background.")
            .changes(&[code::INVALID_VALUE, code::MISSING_PARAMETER]),
        Endpoint::put("/v1/cluster/min_in_sync", set_min_in_sync)
            .summary("Sets how many in-sync replicas a write needs.")
            .body::<MinInSync>()
            .json::<Changed>(
                "The setting is stored. A partition applies the minimum once enough replicas are in sync.",
            )
            .changes(&[code::INVALID_VALUE]),
        Endpoint::get("/v1/data_loss", list)
            .summary("Lists the partitions that wait for missing replicas or have lost data.")
            .json::<cluster::DataLoss>("Partitions with missing data. Empty if there are none.")
            .fails(&[code::NOT_FORMED]),
        Endpoint::post("/v1/data_loss/accept", accept)
            .summary("Accepts the loss of acknowledged writes that only missing replicas have.")
            .body::<Partitions>()
            .json::<Changed>("Each partition continues with the live replica that has the most data.")
            .changes(&[code::INVALID_VALUE, code::UNKNOWN_PARTITION]),
        Endpoint::post("/v1/data_loss/dismiss", dismiss)
            .summary("Clears the health warnings about lost data.")
            .body::<Partitions>()
            .json::<Changed>("The warnings are cleared.")
            .changes(&[code::INVALID_VALUE, code::UNKNOWN_PARTITION]),
    ]
}

async fn set_replication_factor(
    State(api): State<Api>,
    Body(body): Body<ReplicationFactor>,
) -> JsonResult<Changed> {
    changed(&api, api.ck.admin().set_replication_factor(body.replication_factor).await)
}

async fn set_min_in_sync(State(api): State<Api>, Body(body): Body<MinInSync>) -> JsonResult<Changed> {
    changed(&api, api.ck.admin().set_min_in_sync(body.min_in_sync).await)
}

async fn list(State(api): State<Api>) -> JsonResult<cluster::DataLoss> {
    let topology = api.ck.topology();
    // An empty list would claim that no data is missing.
    topology.cluster.as_ref().ok_or_else(Problem::not_formed)?;
    let losses = topology.partitions.iter().filter_map(|record| {
        let lacks_data = record.lacks_data(&topology);
        let state = match record.loss {
            DataLoss::Accepted if lacks_data => "accepted",
            _ if lacks_data => "waiting",
            DataLoss::Suffered => "suffered",
            DataLoss::Dismissed => "dismissed",
            DataLoss::None | DataLoss::Accepted => return None,
        };
        let copies = record.unavailable_complete_replicas(&topology).filter(|_| lacks_data);
        let copies = copies.map(|copy| MissingCopy {
            node: copy.node.to_string(),
            store: copy.store.to_string(),
            exchanged: copy.is_exchanged,
        });
        let holders = record.replicas.iter().map(|replica| &replica.node);
        let living = holders.filter(|node| lacks_data && topology.is_live(node));
        Some(PartitionLoss {
            partition: record.id.0,
            state: state.to_owned(),
            copies: copies.collect(),
            incomplete: living.map(ToString::to_string).collect(),
            epoch: record.unclean.map(|epoch| epoch.0),
        })
    });
    Ok(Json(cluster::DataLoss { partitions: losses.collect() }))
}

fn find(api: &Api, Partitions { partitions }: Partitions) -> Result<Vec<PartitionId>, Problem> {
    let topology = api.ck.topology();
    partitions.into_iter().map(|number| Ok(find_partition(&topology, PartitionId(number))?.id)).collect()
}

async fn accept(State(api): State<Api>, Body(body): Body<Partitions>) -> JsonResult<Changed> {
    changed(&api, api.ck.admin().accept_loss(&find(&api, body)?).await)
}

async fn dismiss(State(api): State<Api>, Body(body): Body<Partitions>) -> JsonResult<Changed> {
    changed(&api, api.ck.admin().acknowledge_loss(&find(&api, body)?).await)
}
