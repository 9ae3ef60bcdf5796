//! Clients must not notice planned changes: nodes leave while clients write, and no write fails.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::hooks::{CatchUp, HookResult, PartitionHandler, Seal, Stage};
use clusterkit::testing::Cluster;
use clusterkit::{ClusterKit, NodeId, NodeStatus, PartitionId, Route, Topology};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::node;
use super::recorder::Rule;

const NODES: u32 = 5;
const PARTITIONS: u32 = 16;
const CLIENTS: u32 = 12;
/// Timeout of a write, including all retries.
const CLIENT_PATIENCE: Duration = Duration::from_secs(2);
/// Duration of a write, without waiting.
const WRITE: Duration = Duration::from_millis(3);
/// Pause between two writes, and between two attempts of one write.
const PAUSE: Duration = Duration::from_millis(2);

/// Handler that takes some time to copy data and to seal.
#[derive(Debug, Clone, Copy)]
struct Slow;

impl PartitionHandler for Slow {
    async fn catch_up(&self, _: CatchUp) -> HookResult {
        sleep(Duration::from_millis(40)).await; // tidy: the clock is paused
        Ok(())
    }

    async fn seal(&self, _: Seal) -> HookResult {
        sleep(Duration::from_millis(10)).await; // tidy: the clock is paused
        Ok(())
    }
}

struct World {
    nodes: BTreeMap<NodeId, ClusterKit>,
    over: Cell<bool>,
    writes: Cell<u64>,
    longest: Cell<Duration>,
}

impl World {
    /// Sends a write to `entry`, which forwards it to the leader, as any node of a program does.
    async fn write(&self, entry: &ClusterKit, partition: PartitionId) -> Result<(), String> {
        let mut at = entry;
        loop {
            match at.protocol().route_partition_settled(partition, CLIENT_PATIENCE).await {
                Route::Local(lease) => {
                    // If a handover has just begun, the next attempt waits for it.
                    if let Ok(permit) = lease.begin() {
                        sleep(WRITE).await; // tidy: the clock is paused
                        return permit.confirm().map_err(|lost| format!("outcome unknown: {lost}"));
                    }
                }
                Route::Remote { leader, .. } => at = &self.nodes[&leader.id],
                other => return Err(format!("{other:?}")),
            }
            sleep(PAUSE).await; // tidy: the clock is paused
        }
    }

    /// Returns the nodes that a load balancer would use: those that are ready and not about to leave.
    fn entries(&self) -> Vec<&ClusterKit> {
        let stays = |ck: &&ClusterKit| {
            let topology = ck.topology();
            ck.protocol().is_ready()
                && topology.node(ck.node_id()).is_some_and(|node| node.status() == NodeStatus::Alive)
        };
        self.nodes.values().filter(stays).collect()
    }

    async fn client(&self, number: u32) {
        let mut turn = number;
        while !self.over.get() {
            turn = turn.wrapping_add(7);
            let entries = self.entries();
            let entry = entries[turn as usize % entries.len()];
            let (begun, partition) = (Instant::now(), PartitionId(turn % PARTITIONS));
            let written = timeout(CLIENT_PATIENCE, self.write(entry, partition)).await;
            let wrong = |error| panic!("{partition} through {}: {error}", entry.node_id());
            written.unwrap_or_else(|_| Err("timed out".to_owned())).unwrap_or_else(wrong);
            self.writes.set(self.writes.get() + 1);
            self.longest.set(self.longest.get().max(begun.elapsed()));
            sleep(PAUSE).await; // tidy: the clock is paused
        }
    }
}

async fn start() -> Cluster {
    let mut cluster = Cluster::new();
    let configure = |builder: clusterkit::Builder| {
        builder.expect(NODES).partitions(PARTITIONS).replication_factor(3).handler(Arc::new(Slow))
    };
    cluster.launch(1..=NODES, configure).await;
    for number in 1..=NODES {
        cluster.ready(number).await.expect("node is ready");
    }
    let whole = |topology: &Topology| {
        let whole = |record: &clusterkit::Partition| record.leader.is_some() && record.in_sync.len() == 3;
        topology.partitions.iter().all(|record| whole(record))
    };
    cluster.until(1, "every partition has three in-sync replicas", whole).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn nodes_leave_one_after_the_other_and_no_write_fails() {
    let cluster = start().await;
    let nodes = (1..=NODES).map(|number| (node(number), cluster.node(number).clone())).collect();
    let (over, writes, longest) = (Cell::new(false), Cell::new(0), Cell::new(Duration::ZERO));
    let world = World { nodes, over, writes, longest };
    let leaving = async {
        for number in [2, 1] {
            sleep(Duration::from_millis(300)).await; // tidy: the clock is paused
            cluster.node(4).admin().drain(&node(number)).await.expect("request accepted");
            cluster.node(number).stopped().await.expect("node leaves");
        }
        sleep(Duration::from_millis(300)).await; // tidy: the clock is paused
        world.over.set(true);
    };
    timeout(Duration::from_secs(120), async {
        tokio::join!(leaving, join_all((0..CLIENTS).map(|number| world.client(number))));
    })
    .await
    .expect("both nodes leave in time");
    let (writes, longest) = (world.writes.get(), world.longest.get());
    println!("{writes} writes, the longest took {longest:?}");
    assert!(writes > 1_000, "only {writes}");
    assert!(longest < Duration::from_secs(1), "{longest:?}");
}

/// A learner may be the last node to find out that it holds nothing any more.
#[tokio::test(start_paused = true)]
async fn a_node_that_learns_late_that_it_has_left_releases_its_replicas_first() {
    let (mut cluster, recorders) = super::start(6, 3).await;
    let voters = cluster.node(1).protocol().control_plane().voters;
    let learner =
        (1..=6).find(|number| !voters.contains(&node(*number))).expect("one of six nodes is a learner");
    let other = cluster.running().into_iter().find(|number| *number != learner).expect("another node runs");
    // Drain nodes that hold the partition until the learner holds a replica.
    let holds = |topology: &Topology| topology.partitions[0].in_sync.contains(&node(learner));
    if !holds(&cluster.node(other).topology()) {
        let topology = cluster.node(other).topology();
        let holder = topology.partitions[0].replicas.iter().find(|replica| replica.node != node(other));
        let holder = holder.expect("three nodes hold the partition").node.clone();
        let number = (1..=6).find(|number| node(*number) == holder).expect("a running node");
        cluster.node(other).admin().drain(&holder).await.expect("request accepted");
        cluster.node(number).stopped().await.expect("node leaves");
        cluster.stop(number).await;
    }
    cluster.until(other, "the learner holds a replica", holds).await;
    for number in cluster.running().into_iter().filter(|number| *number != learner) {
        cluster.net().delay(node(number).as_str(), node(learner).as_str(), Duration::from_millis(50));
    }
    recorders.forget(learner);
    cluster.node(other).admin().drain(&node(learner)).await.expect("request accepted");
    cluster.node(learner).stopped().await.expect("node leaves");
    assert!(recorders.stages(learner).contains(&Stage::Release), "{:?}", recorders.stages(learner));
}

#[tokio::test(start_paused = true)]
async fn a_drained_node_that_is_removed_finishes_its_running_release() {
    // Depending on the time of its next heartbeat, the node learns of the removal from the log or from the response.
    for delay_ms in [0, 10, 60, 110, 160] {
        let (mut cluster, recorders) = super::start(4, 2).await;
        super::led(&cluster).await;
        let plane = cluster.node(1).protocol().control_plane();
        let controller =
            (1..=4).find(|number| plane.controller == Some(node(*number))).expect("a controller");
        // Without a learner to replace it, the drained node remains a voter.
        let learner = (1..=4).find(|number| !plane.voters.contains(&node(*number))).expect("a learner");
        cluster.kill(learner).await;
        let topology = cluster.node(controller).topology();
        let holds = |number: &u32| *number != controller && topology.partitions[0].holds(&node(*number));
        let drained = cluster.running().into_iter().find(holds).expect("another voter has a replica");
        recorders.rule(drained, Stage::Release, Rule::Hang);
        let admin = cluster.node(controller).admin();
        admin.drain(&node(drained)).await.expect("request accepted");
        assert_eq!(recorders.called(Stage::Release).await, drained);
        sleep(Duration::from_millis(delay_ms)).await; // tidy: the clock is paused
        admin.remove(&node(drained), true).await.expect("request accepted");
        sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
        recorders.rule(drained, Stage::Release, Rule::Agree);
        let released = timeout(Duration::from_secs(1), recorders.answered(drained, Stage::Release)).await;
        released.expect("the hook finishes");
        cluster.node(drained).stopped().await.expect("node leaves");
    }
}
