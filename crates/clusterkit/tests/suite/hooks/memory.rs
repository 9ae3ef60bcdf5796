//! Programs that keep their partitions in memory only.

use clusterkit::hooks::Stage;
use clusterkit::testing::Cluster;
use clusterkit::{Builder, Topology};
use clusterkit_storage::checked::write_checked;

use super::recorder::Recorders;
use super::{led, node};

async fn launch(cluster: &mut Cluster, recorders: &Recorders, number: u32, in_memory: bool) {
    let handler = recorders.of(number);
    let configure = |builder: Builder| {
        let builder = builder
            .expect(3)
            .partitions(1)
            .replication_factor(3)
            .handler(std::sync::Arc::new(handler.clone()));
        if in_memory { builder.in_memory() } else { builder }
    };
    cluster.launch([number], configure).await;
}

/// Restarts a follower, and returns the hooks that are called until all replicas are in sync again.
async fn stages_after_a_restart(in_memory: bool, keeps_list: bool) -> Vec<Stage> {
    let (mut cluster, recorders) = (Cluster::new(), Recorders::default());
    for number in 1..=3 {
        launch(&mut cluster, &recorders, number, in_memory).await;
    }
    for number in 1..=3 {
        cluster.ready(number).await.expect("node is ready");
    }
    let leader = led(&cluster).await;
    let follower = (1..=3).find(|number| *number != leader).expect("two nodes follow");
    recorders.answered(follower, Stage::Prepare).await;
    let uid =
        |topology: &Topology| topology.partitions[0].replica(&node(follower)).map(|replica| replica.uid);
    let before = uid(&cluster.node(leader).topology());
    if keeps_list {
        cluster.stop(follower).await;
    } else {
        cluster.kill(follower).await;
        let empty = clusterkit_wire::versioned::encode(1, &Vec::<()>::new());
        write_checked(cluster.disk(follower), "/data/replicas".as_ref(), &empty).expect("written");
    }
    recorders.forget(follower);
    launch(&mut cluster, &recorders, follower, in_memory).await;
    cluster.ready(follower).await.expect("node is ready");
    recorders.answered(follower, Stage::Prepare).await;
    let whole = |topology: &Topology| topology.partitions[0].in_sync.len() == 3;
    let topology = cluster.until(follower, "all replicas are in sync", whole).await;
    assert_eq!(uid(&topology) == before, !in_memory || !keeps_list);
    recorders.stages(follower)
}

#[tokio::test(start_paused = true)]
async fn a_restarted_replica_in_memory_is_released_and_copied_again() {
    let stages = stages_after_a_restart(true, true).await;
    assert_eq!(stages, [Stage::Release, Stage::Prepare, Stage::CatchUp]);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_replica_on_disk_is_opened_again() {
    let stages = stages_after_a_restart(false, true).await;
    assert!(!stages.contains(&Stage::Release), "{stages:?}");
}

#[tokio::test(start_paused = true)]
async fn a_replica_in_memory_is_copied_again_although_the_node_had_not_recorded_it() {
    assert_eq!(stages_after_a_restart(true, false).await, [Stage::Prepare, Stage::CatchUp]);
}
