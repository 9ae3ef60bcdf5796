//! Simple HTTP clients without retries. Each client sends one request after the other to a single node, as
//! behind a load balancer that checks `/readyz`. They show how planned changes affect programs that do not
//! use the ClusterKit client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Request;
use bytes::Bytes;
use clusterkit_api::code;
use clusterkit_api::text::key_path;
use clusterkit_client::{Admin, Client, Error};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::ledger::{Ledger, Outcome, Wait};
use super::load::{Load, names};
use crate::failure::reason;

/// Number of clients.
const CLIENTS: u32 = 16;
/// Interval between two health checks of the load balancer.
const PROBE_PAUSE: Duration = Duration::from_millis(200);
/// Timeout of a health check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Value of `--shutdown-delay` of the nodes: longer than the load balancer takes to notice that a node is not
/// ready.
pub(crate) const SHUTDOWN_DELAY: Duration = Duration::from_secs(2);

/// The URLs of the nodes that are ready.
type ReadyNodes = Arc<BTreeSet<String>>;

/// Starts clients that write keys, and read them again. The nodes at `urls` may change during the load.
pub(super) fn write_keys(
    client: &Client,
    urls: watch::Receiver<Vec<String>>,
    rate: u32,
    partitions: u32,
) -> Load {
    let tags: Arc<[_]> = names(client, partitions, |number| format!("{{t{number}}}")).into();
    let (ready, seen) = watch::channel(ReadyNodes::default());
    let load = Load::default();
    load.tasks.spawn(balance(urls, ready, load.stop.clone()));
    for number in 0..CLIENTS {
        let client = RawClient {
            number,
            tags: tags.clone(),
            ready: seen.clone(),
            ledger: load.ledger.clone(),
            gap: Duration::from_secs(1) * CLIENTS / rate.max(1),
            node: None,
        };
        load.tasks.spawn(client.run(load.stop.clone()));
    }
    load
}

/// Checks regularly which nodes are ready.
async fn balance(
    urls: watch::Receiver<Vec<String>>,
    ready: watch::Sender<ReadyNodes>,
    stop: CancellationToken,
) {
    while !stop.is_cancelled() {
        let (urls, before) = (urls.borrow().clone(), ready.borrow().clone());
        let mut now = BTreeSet::new();
        for url in urls {
            let probe = async { request(&Admin::new(&url)?, "/readyz", None).await };
            let is_ready = match timeout(PROBE_TIMEOUT, probe).await {
                Ok(response) => response.is_ok(),
                // A single timeout does not change the state of a node.
                Err(_) => before.contains(&url),
            };
            if is_ready {
                now.insert(url);
            }
        }
        ready.send_replace(Arc::new(now));
        sleep(PROBE_PAUSE).await;
    }
}

/// Sends a `PUT` with the value, or a `GET` if no value is given.
async fn request(node: &Admin, path: &str, value: Option<&str>) -> Result<Bytes, Error> {
    let request = if value.is_some() { Request::put(path) } else { Request::get(path) };
    let body = Bytes::from(value.unwrap_or_default().to_owned());
    let response = node.request(request.body(body).expect("an escaped path is valid")).await?;
    Ok(response.into_body())
}

struct RawClient {
    number: u32,
    /// A name in each partition.
    tags: Arc<[(u32, String)]>,
    ready: watch::Receiver<ReadyNodes>,
    ledger: Arc<Mutex<Ledger>>,
    /// Time between two writes of this client.
    gap: Duration,
    /// The URL of the node that this client uses, and the connection to it.
    node: Option<(String, Admin)>,
}

impl RawClient {
    async fn run(mut self, stop: CancellationToken) {
        while self.ready.borrow().is_empty() && !stop.is_cancelled() {
            sleep(PROBE_PAUSE / 10).await;
        }
        let begun = Instant::now();
        for count in 0.. {
            sleep_until((begun + self.gap * count).into()).await;
            if stop.is_cancelled() {
                return;
            }
            self.write(count).await;
        }
    }

    /// Sets a new key, and reads it again.
    async fn write(&mut self, count: u32) {
        let (partition, tag) = self.tags[(count + self.number) as usize % self.tags.len()].clone();
        // Writes with an even number set keys.
        let number = 2 * (count * CLIENTS + self.number);
        let key = format!("{tag}.{number}");
        let sent = Instant::now();
        let put = self.send(Some(&key), &key).await;
        let at = Instant::now();
        let read = match &put {
            Ok(_) => self.send(None, &key).await,
            Err(_) => Ok(Bytes::from(key.clone())),
        };
        let outcome = match (&put, &read) {
            // After an error, the client cannot know whether the write was applied.
            (Err(_), _) => Outcome::Unknown,
            (_, Ok(found)) if found != key.as_bytes() => Outcome::Lost,
            (_, Err(error)) if error == code::KEY_NOT_FOUND.name() => Outcome::Lost,
            _ => Outcome::Acked,
        };
        let mut ledger = self.ledger.lock();
        ledger.writes.insert((tag, number), outcome);
        ledger.note_wait(Wait { partition, due: sent, at }, put.is_ok());
        for error in [put.err(), read.err()].into_iter().flatten() {
            *ledger.errors.entry(error).or_default() += 1;
        }
    }

    /// Sends a request. An error is a short text without addresses, so that equal errors can be counted.
    async fn send(&mut self, value: Option<&str>, key: &str) -> Result<Bytes, String> {
        let result = request(self.node()?, &key_path(key.as_bytes()), value).await;
        result.map_err(|error| match &error {
            Error::OutcomeUnknown { reasons } | Error::Unavailable { reasons } => {
                reasons.iter().last().map_or_else(|| error.to_string(), |attempt| reason(&attempt.cause))
            }
            _ => error.code().to_owned(),
        })
    }

    /// Returns the node for the next request. The client keeps using the same node while that is ready.
    fn node(&mut self) -> Result<&Admin, String> {
        let ready = self.ready.borrow().clone();
        if self.node.as_ref().is_none_or(|(url, _)| !ready.contains(url)) {
            let url =
                ready.iter().nth(self.number as usize % ready.len().max(1)).ok_or("no node is ready")?;
            self.node = Some((url.clone(), Admin::new(url).map_err(|error| error.to_string())?));
        }
        Ok(&self.node.as_ref().expect("a node was chosen").1)
    }
}
