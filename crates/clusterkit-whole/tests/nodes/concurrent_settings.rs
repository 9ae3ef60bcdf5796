//! Concurrent requests that each write to several partitions.

use std::assert_matches;
use std::time::Duration;

use clusterkit_api::graph::PropertyIndex;
use clusterkit_api::queue::{Millis, QueueName, QueueSetting, RateLimit};
use clusterkit_services::graph::GraphStore;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::{Cluster, Progress};
use tokio::time::sleep;

use super::{NODES, Node, start};

const PARTITIONS: u32 = 3;

/// Forms a cluster in which the partitions are at different distances from each node.
fn cluster() -> Cluster<Node> {
    let mut cluster = Cluster::new(1, |environment| {
        start(environment.data(), environment.builder().partitions(PARTITIONS))
    });
    cluster.form(NODES);
    cluster.delay(1, 2, Duration::from_millis(20));
    cluster.delay(3, 1, Duration::from_millis(5));
    cluster
}

/// Runs `request` with one argument at node 1, and with the other at node 2. Node 1 starts `10 * run - 100` ms later.
fn race<T, F>(cluster: &mut Cluster<Node>, run: u64, arguments: [T; 2], request: impl Fn(Node, T) -> F)
where
    F: Future<Output = Result<(), ServiceError>> + Send + 'static,
{
    let starts = [(1, 10 * run), (2, 100)].into_iter().zip(arguments);
    let spawn = |((node, delay_ms), argument)| {
        cluster.spawn_on(node, |node| {
            let request = request(node, argument);
            async move {
                sleep(Duration::from_millis(delay_ms)).await; // tidy: the time is simulated
                request.await
            }
        })
    };
    for mut task in starts.map(spawn).collect::<Vec<_>>() {
        cluster.wait_until("the request has ended", |_| match task.progress() {
            Progress::Done(Ok(()) | Err(ServiceError::Queue(_) | ServiceError::Graph(_))) => true,
            Progress::Done(Err(error)) => panic!("run {run}: {error}"),
            _ => false,
        });
    }
}

async fn configure(node: Node, name: QueueName, change: QueueSetting) -> Result<(), ServiceError> {
    node.queue.configure(&name, change, &RequestOptions::default()).await
}

#[test]
fn lanes_agree_after_concurrent_changes_of_settings() {
    use QueueSetting::{Lanes, Paused, RetriesMax, Visibility};
    let rate = |capacity| QueueSetting::Rate(Some(RateLimit { capacity, refill_millis: 1_001 }));
    let races = [
        (Lanes(1), [Paused(true), Lanes(2)]),
        (Lanes(1), [rate(9), Lanes(2)]),
        (rate(99), [Lanes(2), Lanes(3)]),
        (RetriesMax(7), [Lanes(2), Lanes(3)]),
        (Visibility(Millis(Duration::from_secs(7))), [Lanes(2), Lanes(3)]),
        (Lanes(2), [Paused(true), Paused(false)]),
        (Lanes(2), [rate(9), rate(99)]),
    ];
    let mut cluster = cluster();
    for (case, (before, changes)) in races.into_iter().enumerate() {
        for run in 0..20 {
            let name = QueueName::new(format!("race-{case}-{run}")).unwrap();
            cluster.run_on(1, |node| configure(node, name.clone(), before)).unwrap().unwrap();
            race(&mut cluster, run, changes, |node, change| configure(node, name.clone(), change));
            let check = |node: Node| async move {
                let options = RequestOptions::default();
                let whole = node.queue.status(&name, &options).await.unwrap().settings;
                let capacity = |rate: Option<RateLimit>| rate.map_or(0, |rate| rate.capacity);
                // A share that is copied from the first lane can be rounded up.
                assert_matches!(capacity(whole.rate), 0 | 9 | 10 | 99 | 100, "{name}: {whole:?}");
                for partition in node.queue.partitions(&name, whole.lanes) {
                    let all = node.queue.everything(partition, &options).await.unwrap();
                    let lane = all.into_iter().find(|(_, queue, _)| *queue == name).unwrap().2.settings;
                    assert_eq!(lane.is_paused, whole.is_paused, "{name}");
                    assert_eq!(lane.retries_max, whole.retries_max, "{name}");
                    assert_eq!(lane.visibility, whole.visibility, "{name}");
                    assert!(capacity(lane.rate).abs_diff(capacity(whole.rate) / whole.lanes) <= 1, "{name}");
                }
            };
            cluster.run_on(1, check).unwrap();
        }
    }
}

#[test]
fn a_change_of_another_setting_does_not_round_up_a_concurrent_rate_limit() {
    let rate = Some(RateLimit { capacity: 4, refill_millis: 4 });
    let mut cluster = cluster();
    for run in 0..60 {
        let name = QueueName::new(format!("race-{run}")).unwrap();
        cluster.run_on(1, |node| configure(node, name.clone(), QueueSetting::Lanes(3))).unwrap().unwrap();
        let changes = [QueueSetting::Rate(rate), QueueSetting::RetriesMax(9)];
        race(&mut cluster, run, changes, |node, change| configure(node, name.clone(), change));
        let status = |node: Node| async move { node.queue.status(&name, &RequestOptions::default()).await };
        assert_eq!(cluster.run_on(1, status).unwrap().unwrap().settings.rate, rate, "run {run}");
    }
}

async fn set_index(node: Node, (number, exists): (usize, bool)) -> Result<(), ServiceError> {
    let index = PropertyIndex { label: None, property: format!("p{number}") };
    let (graph, options) = (GraphStore::new(node.data), RequestOptions::default());
    loop {
        match graph.set_index(&index, exists, &options).await {
            // A concurrent deletion hasn't made room in all partitions yet.
            Err(ServiceError::PartlyRefused(_)) => {}
            result => return result,
        }
    }
}

#[test]
fn no_index_remains_in_only_some_partitions_after_concurrent_requests() {
    let mut cluster = cluster();
    for node in 1..=NODES {
        drop(cluster.spawn_on(node, |node| async move { GraphStore::new(node.data).deliver().await }));
    }
    // Leaves room for one index.
    for number in 2..17 {
        cluster.run_on(1, |node| set_index(node, (number, true))).unwrap().unwrap();
    }
    let races = [[(0, true), (0, false)], [(0, true), (1, true)], [(2, false), (1, true)]];
    for (changes, run) in races.into_iter().flat_map(|changes| (0..20).map(move |run| (changes, run))) {
        if changes[0].0 == 2 {
            for number in [0, 2] {
                cluster.run_on(1, |node| set_index(node, (number, true))).unwrap().unwrap();
            }
        }
        race(&mut cluster, run, changes, set_index);
        cluster.wait_until("all listed indexes are built", |cluster| {
            let list = |node: Node| async move {
                GraphStore::new(node.data).indexes(&RequestOptions::default()).await
            };
            cluster.run_on(1, list).unwrap().unwrap().iter().all(|index| index.made)
        });
        for number in 0..2 {
            cluster.run_on(1, |node| set_index(node, (number, false))).unwrap().unwrap();
        }
    }
}
