//! Whole nodes under faults that each test selects.
#![allow(clippy::unwrap_used, reason = "steps of a test that cannot go on without the value")]

mod blocked_partitions;
mod broken_disks;
mod bulk_work;
mod clocks;
mod concurrent_settings;
mod dead_partitions;
mod deposed;
mod full_disks;
mod handoffs;
mod lanes;
mod long_polls;
mod losses;
mod metrics;
mod queue_http;
mod reads;
mod slow_copies;
mod slow_disks;
mod slow_lanes;
mod watches;

use clusterkit::{Builder, ClusterKit, NodeId, StartError};
use clusterkit_api::kv::Write;
use clusterkit_data::{Data, Options};
use clusterkit_services::RequestOptions;
use clusterkit_services::Services;
use clusterkit_services::kv::KvStore;
use clusterkit_services::queue::QueueStore;
use clusterkit_sim::cluster::Cluster;

const NODES: u32 = 3;

#[derive(Clone)]
struct Node {
    kit: ClusterKit,
    data: Data,
    kv: KvStore,
    queue: QueueStore,
}

async fn start(options: Options, builder: Builder) -> Result<Node, StartError> {
    let node = launch(options, builder).await?;
    node.kit.ready().await?;
    Ok(node)
}

/// Starts a node, without waiting until it has found its cluster.
async fn launch(options: Options, builder: Builder) -> Result<Node, StartError> {
    let data = Data::new(options, Services::new());
    let kit = data.attach(builder).launch().await?;
    data.run(&kit);
    let (kv, queue) = (KvStore::new(data.clone()), QueueStore::new(data.clone()));
    let ticking = queue.clone();
    tokio::spawn(async move { ticking.tick().await });
    Ok(Node { kit, data, kv, queue })
}

/// Starts three nodes, each with a replica of one partition.
fn cluster() -> Cluster<Node> {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(1)));
    cluster.form(NODES);
    cluster
}

/// Returns the leader of the first partition.
fn leader(cluster: &Cluster<Node>) -> Option<u32> {
    let up = cluster.running().into_iter().find_map(|number| cluster.node(number))?;
    up.kit.topology().partitions[0].leader.as_ref().map(number)
}

fn number(node: &NodeId) -> u32 {
    node.as_str().rsplit('-').next().unwrap().parse().unwrap()
}

fn put(cluster: &mut Cluster<Node>, at: u32, value: &'static str) {
    let written = cluster.run_on(at, move |node| async move {
        node.kv.write(Write::put("key", value), &RequestOptions::default()).await
    });
    written.unwrap().unwrap();
}
