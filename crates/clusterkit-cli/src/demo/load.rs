//! Clients that send requests at a fixed rate, and record the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clusterkit_client::{Client, Error, Kv};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ledger::{Ledger, Outcome, Wait};

/// The partition that gets all load in scenarios with a hot partition.
pub(super) const HOT: u32 = 0;
/// Maximum number of concurrent requests: more than become due while a partition has no leader.
const REQUESTS_MAX: usize = 4_096;
/// Interval at which requests that are due are sent.
const TICK: Duration = Duration::from_millis(2);
/// Maximum number of names that are tried to find one in each partition.
const NAMES_MAX: u32 = 100_000;

/// The tasks that send requests, and the results.
#[derive(Default)]
pub(super) struct Load {
    pub(super) ledger: Arc<Mutex<Ledger>>,
    pub(super) tasks: TaskTracker,
    /// Once this is cancelled, no further requests are sent.
    pub(super) stop: CancellationToken,
}

impl Load {
    /// Sends requests at a fixed rate, even if earlier ones have not finished. `request` gets one of the `names` in
    /// turn, and the number of the request.
    pub(super) fn start<F: Future<Output = Result<(), Error>> + Send + 'static>(
        rate: u32,
        names: Vec<(u32, String)>,
        request: impl Fn(String, u32) -> F + Send + 'static,
    ) -> Self {
        let load = Self::default();
        let (ledger, tasks, stop) = (load.ledger.clone(), load.tasks.clone(), load.stop.clone());
        let sending = async move {
            let (begun, permits) = (Instant::now(), Arc::new(Semaphore::new(REQUESTS_MAX)));
            let gap = Duration::from_secs(1) / rate.max(1);
            let mut tick = tokio::time::interval(TICK);
            let mut number = 0_u32;
            loop {
                tick.tick().await;
                while begun + gap * number <= Instant::now() {
                    let Ok(permit) = permits.clone().acquire_owned().await else { return };
                    let (partition, name) = names[number as usize % names.len()].clone();
                    let (due, ledger) = (begun + gap * number, ledger.clone());
                    let sent = request(name.clone(), number);
                    tasks.spawn(async move {
                        let result = sent.await;
                        let mut ledger = ledger.lock();
                        ledger.note_wait(Wait { partition, due, at: Instant::now() }, result.is_ok());
                        if let Err(error) = &result {
                            *ledger.errors.entry(error.to_string()).or_default() += 1;
                        }
                        ledger.writes.insert((name, number), Outcome::of(&result));
                        drop(permit);
                    });
                    number += 1;
                }
            }
        };
        load.tasks.spawn(async move { stop.run_until_cancelled(sending).await });
        load
    }

    /// Stops the load, waits for open requests, and returns the ledger.
    pub(super) async fn stop(self) -> Ledger {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        std::mem::take(&mut *self.ledger.lock())
    }
}

/// Starts a load on keys. Half of the writes set a new key, the others increment the counter of a partition.
pub(super) fn write_keys(client: &Client, kv: Kv, rate: u32, partitions: u32) -> Load {
    let tags = names(client, partitions, |number| format!("{{t{number}}}"));
    let twice = tags.into_iter().flat_map(|tag| [tag.clone(), tag]).collect();
    Load::start(rate, twice, move |tag, number| {
        let kv = kv.clone();
        async move {
            if !number.is_multiple_of(2) {
                return kv.incr(format!("{tag}.count"), 1).await.map(drop);
            }
            let key = format!("{tag}.{number}");
            kv.put(&key, Bytes::from(key.clone())).await.map(drop)
        }
    })
}

/// Returns a name in each partition.
pub(super) fn names(client: &Client, partitions: u32, name: impl Fn(u32) -> String) -> Vec<(u32, String)> {
    let mut names = BTreeMap::new();
    for name in (0..NAMES_MAX).map(name) {
        let partition = client.partition_of(name.as_bytes());
        if let Some(partition) = partition.filter(|partition| partition.0 < partitions) {
            names.entry(partition.0).or_insert(name);
        }
        if names.len() == partitions as usize {
            break;
        }
    }
    names.into_iter().collect()
}
