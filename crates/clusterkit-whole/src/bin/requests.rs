//! Sends requests to a cluster of three nodes in virtual time, so that `cargo xtask bench --instructions` can
//! count their instructions.
//!
//! xtask runs this program under callgrind, which writes a profile of each call of [`measure`]. The program
//! prints the name of each profile. Everything runs in one thread and is reproducible.

#[path = "../entropy.rs"]
mod entropy;

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clusterkit::{ClusterKit, StartError};
use clusterkit_api::kv::Write;
use clusterkit_api::queue::{HeldJob, NewJob, QueueName, SettleAction};
use clusterkit_data::Data;
use clusterkit_services::kv::KvStore;
use clusterkit_services::queue::{LeaseRequest, QueueStore};
use clusterkit_services::{RequestOptions, ServiceError, Services};
use clusterkit_sim::cluster::{Cluster, NodeEnvironment};

const NODES: u32 = 3;
/// Size of a value and of the payload of a job, in bytes.
const VALUE_BYTES: usize = 256;
/// Virtual time from one request to the next. It is the same for all kinds of requests, so that the
/// background work of the nodes is the same, too.
const INTERVAL: Duration = Duration::from_millis(20);
/// Virtual time from one kind of requests to the next. It equals the checkpoint interval of the nodes.
const ROUND: Duration = Duration::from_secs(5);
/// Virtual time from a checkpoint to the first request, so that no checkpoint occurs during the requests.
const REST: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Node {
    kit: ClusterKit,
    kv: KvStore,
    queue: QueueStore,
}

#[derive(Debug, Clone, Copy)]
enum Request {
    /// No request: only the background work of the nodes.
    Idle,
    Put,
    Get,
    Enqueue,
    LeaseAndAck,
}

fn main() -> ExitCode {
    let Some(count) = std::env::args().nth(1).and_then(|count| count.parse().ok()) else {
        eprintln!("Usage: requests <COUNT>");
        return ExitCode::from(2);
    };
    entropy::seed(1);
    let mut cluster = Cluster::new(1, start);
    cluster.form(NODES);
    let leader = leader(&cluster);
    let follower = leader % NODES + 1;
    let kinds = [
        ("idle", leader, Request::Idle),
        ("put", leader, Request::Put),
        ("put-forwarded", follower, Request::Put),
        ("get", leader, Request::Get),
        ("get-forwarded", follower, Request::Get),
        ("enqueue", leader, Request::Enqueue),
        ("lease-and-ack", leader, Request::LeaseAndAck),
    ];
    for (round, (name, node, request)) in (1..).zip(kinds) {
        cluster.run_for(ROUND * round + REST - cluster.elapsed());
        measure(&mut cluster, name, node, request, count);
    }
    ExitCode::SUCCESS
}

async fn start(machine: NodeEnvironment) -> Result<Node, StartError> {
    let data = Data::new(machine.data(), Services::new());
    let kit = data.start(machine.builder().partitions(1)).await?;
    let (kv, queue) = (KvStore::new(data.clone()), QueueStore::new(data));
    let (expiring, ticking) = (kv.clone(), queue.clone());
    tokio::spawn(async move { expiring.expire().await });
    tokio::spawn(async move { ticking.tick().await });
    Ok(Node { kit, kv, queue })
}

/// Returns the leader of the only partition.
fn leader(cluster: &Cluster<Node>) -> u32 {
    let topology = cluster.node(1).expect("all nodes are up").kit.topology();
    let is_leader = |number: &u32| {
        topology.partitions[0]
            .leader
            .as_ref()
            .is_some_and(|leader| *leader.as_str() == format!("node-{number}"))
    };
    (1..=NODES).find(is_leader).expect("the partition has a leader")
}

/// Sends requests to a node, one after the other. Callgrind finds this function by its name.
#[inline(never)]
fn measure(cluster: &mut Cluster<Node>, name: &str, node: u32, request: Request, count: u32) {
    for number in 0..count {
        let end = cluster.elapsed() + INTERVAL;
        let outcome = cluster.run_on(node, |node| execute(node, request, number));
        outcome.expect("the node is running").expect("the cluster is healthy");
        assert!(cluster.elapsed() < end, "{name} took longer than {INTERVAL:?}");
        cluster.run_for(end - cluster.elapsed());
    }
    println!("{name}");
}

async fn execute(node: Node, request: Request, number: u32) -> Result<(), ServiceError> {
    let options = RequestOptions::default();
    let key = Bytes::from(format!("key-{number}"));
    let value = vec![7; VALUE_BYTES];
    let queue = QueueName::new("queue").expect("the name is valid");
    match request {
        Request::Idle => {}
        Request::Put => drop(node.kv.write(Write::put(key, value), &options).await?),
        Request::Get => {
            let found = node.kv.read(&key, &options).await?;
            assert!(found.value.is_some(), "the key was written before");
        }
        Request::Enqueue => drop(node.queue.enqueue(&queue, vec![NewJob::new(value)], &options).await?),
        Request::LeaseAndAck => {
            let wanted = LeaseRequest { jobs_max: 1, visibility: None };
            let leased = node.queue.lease(&queue, &wanted, &options).await?;
            let (job, leased) = leased.first().expect("there is a job for each request");
            let held = HeldJob { job: *job, lease: leased.lease };
            for outcome in node.queue.settle(&[held], &SettleAction::Ack, 0, &options).await {
                outcome?;
            }
        }
    }
    Ok(())
}
