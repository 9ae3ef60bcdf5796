//! A replicated work queue. The messages of a topic are delivered in order and at least once. No published
//! message and no acknowledgement is lost when a leader dies.
//!
//! ```console
//! $ cargo run --release --example queue
//! ```
//!
//! This starts three nodes with 16 partitions of three replicas each, publishes messages, stops a worker
//! before it acknowledges its messages, kills a node, and processes all messages. With `-- --stay` the
//! nodes keep running, so that you can send requests yourself:
//!
//! ```console
//! $ NODE=http://127.0.0.1:40001
//! $ curl -L -X POST "$NODE/publish?topic=mail&payload=hello"
//! {"message_id":"2-41"}
//! $ curl -L -X POST "$NODE/consume?topic=mail"
//! {"message":{"id":"2-41","payload":"hello"}}
//! $ curl -L -X POST "$NODE/ack?topic=mail&id=2-41"
//! ```
//!
//! | request | response |
//! | --- | --- |
//! | `POST /publish?topic=&payload=` | 200 once every in-sync replica has the message |
//! | `POST /consume?topic=` | the first available message, hidden from other consumers for 3 s |
//! | `POST /ack?topic=&id=` | 200 once every in-sync replica has deleted the message; can be repeated |
//!
//! Each topic is in one partition, and only its leader publishes and delivers messages. The leader numbers
//! messages by its epoch and a counter, so messages of a new leader come after those of the old one. Only
//! the leader's memory knows which messages are in flight. So a message is delivered again if it isn't
//! acknowledged within 3 s, or if another node becomes leader. A client that repeats a publish request
//! after a lost response may publish the message twice.

use std::collections::{BTreeSet, HashMap};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Query, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use clusterkit::{Lease, LeaseLost};
use common::copies::CopyFrom;
use common::demo::{self, DemoError, check_guarantee};
use common::http::{HttpError, RetryingClient};
use common::limits::READY_TIMEOUT;
use common::process::Processes;
use common::serve::{ClusterConfig, Node};
use common::store::Change;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;

const SHAPE: ClusterConfig = ClusterConfig { partitions: 16, copies: 3, copy_from: CopyFrom::Leader };
/// Visibility timeout: how long a delivered message is hidden from other consumers. Short, so that the
/// demonstration doesn't take long.
const VISIBILITY: Duration = Duration::from_secs(3);
/// Maximum number of messages in flight. No more messages are delivered beyond this limit.
const IN_FLIGHT_MAX: usize = 100_000;
/// Topics of the demonstration.
const TOPICS: [&str; 3] = ["mail", "print", "resize"];
/// Number of messages published on each topic.
const MESSAGES: usize = 40;
/// Pause of a worker that received no message.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

#[tokio::main]
async fn main() -> ExitCode {
    demo::main(SHAPE, |node| routes(Queue::new(node)), story).await
}

/// Checks that all messages are processed in order, although a worker and a node died.
async fn story(cluster: &mut Processes, client: &RetryingClient) -> Result<(), DemoError> {
    for number in 0..MESSAGES {
        for topic in TOPICS {
            let path = format!("/publish?topic={topic}&payload={number}");
            client.ask(Method::POST, &path).await?.success::<Value>()?;
        }
    }
    println!("published {MESSAGES} messages on each of {} topics", TOPICS.len());
    let mut works = TOPICS.map(Work::new);
    for work in &mut works {
        work.process(client, MESSAGES / 2).await?;
        work.consume(client).await?;
    }
    println!("a worker processed half of the messages, received one more of each topic, and died");
    let view = cluster.wait_until_whole(READY_TIMEOUT).await?;
    let leader = view.partition_of(TOPICS[0]).and_then(|partition| partition.leader.as_ref());
    let leader = cluster
        .nodes()
        .iter()
        .position(|node| Some(&node.id) == leader)
        .expect("a whole cluster has leaders");
    println!("killed {}, the leader of the topic {}", cluster.kill(leader).await?, TOPICS[0]);
    for work in &mut works {
        work.process(client, MESSAGES).await?;
        work.consume(client).await?;
    }
    let count = |of: fn(&Work) -> usize| works.iter().map(of).sum();
    println!("all topics are empty; {} messages were delivered twice", count(|work| work.repeated));
    check_guarantee("every published message was processed", count(|work| MESSAGES - work.done.len()))?;
    check_guarantee("no acknowledged message was delivered again", count(|work| work.risen))?;
    let unordered = count(|work| usize::from(!work.delivered.is_sorted()));
    check_guarantee("messages were first delivered in order", unordered)
}

/// The messages of one topic that the workers have received.
#[derive(Debug)]
struct Work {
    topic: &'static str,
    /// Payloads in the order of their first delivery, without repetitions.
    delivered: Vec<usize>,
    done: BTreeSet<usize>,
    acknowledged: BTreeSet<String>,
    repeated: usize,
    /// Number of deliveries of messages that had been acknowledged before.
    risen: usize,
}

impl Work {
    fn new(topic: &'static str) -> Self {
        let (delivered, done, acknowledged) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        Self { topic, delivered, done, acknowledged, repeated: 0, risen: 0 }
    }

    async fn consume(&mut self, client: &RetryingClient) -> Result<Option<Message>, HttpError> {
        let path = format!("/consume?topic={}", self.topic);
        let message = client.ask(Method::POST, &path).await?.success::<Delivery>()?.message;
        if let Some(Message { id, payload }) = &message {
            self.risen += usize::from(self.acknowledged.contains(id));
            if self.delivered.contains(payload) {
                self.repeated += 1;
            } else {
                self.delivered.push(*payload);
            }
        }
        Ok(message)
    }

    /// Processes messages until `count` are done, or until none has been delivered for twice the visibility
    /// timeout.
    async fn process(&mut self, client: &RetryingClient, count: usize) -> Result<(), HttpError> {
        let mut idle_since = Instant::now();
        while self.done.len() < count && idle_since.elapsed() < 2 * VISIBILITY {
            let Some(message) = self.consume(client).await? else {
                sleep(IDLE_PAUSE).await;
                continue;
            };
            let path = format!("/ack?topic={}&id={}", self.topic, message.id);
            client.ask(Method::POST, &path).await?.success::<Value>()?;
            self.done.insert(message.payload);
            self.acknowledged.insert(message.id);
            idle_since = Instant::now();
        }
        Ok(())
    }
}

/// Response to a consume request.
#[derive(Debug, Deserialize)]
struct Delivery {
    message: Option<Message>,
}

#[derive(Debug, Deserialize)]
struct Message {
    id: String,
    #[serde(deserialize_with = "number")]
    payload: usize,
}

/// Parses the payload: the demonstration publishes numbers.
fn number<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
}

fn routes(queue: Queue) -> Router {
    Router::new()
        .route("/publish", post(publish))
        .route("/consume", post(consume))
        .route("/ack", post(acknowledge))
        .with_state(queue)
}

#[derive(Debug, Clone)]
struct Queue {
    node: Node,
    published: Arc<AtomicU64>,
    /// Keys of the messages in flight, with the time at which they become visible again.
    in_flight: Arc<Mutex<HashMap<String, Instant>>>,
}

#[derive(Debug, Deserialize)]
struct Publish {
    topic: String,
    payload: String,
}

#[derive(Debug, Deserialize)]
struct Topic {
    topic: String,
}

#[derive(Debug, Deserialize)]
struct Ack {
    topic: String,
    id: String,
}

async fn publish(State(queue): State<Queue>, uri: Uri, Query(ask): Query<Publish>) -> Response {
    if ask.topic.contains(char::is_control) {
        return StatusCode::BAD_REQUEST.into_response();
    }
    let node = &queue.node;
    node.serve_or_redirect(&ask.topic, &uri, async |lease| {
        let id = MessageId(lease.epoch().0, queue.published.fetch_add(1, Ordering::Relaxed));
        node.leader.write(&lease, &id.key(&ask.topic), Change::Set(ask.payload.clone())).await?;
        Ok(Json(json!({ "message_id": id.text() })).into_response())
    })
    .await
}

async fn consume(State(queue): State<Queue>, uri: Uri, Query(ask): Query<Topic>) -> Response {
    let node = &queue.node;
    node.serve_or_redirect(&ask.topic, &uri, async |lease| {
        let message = queue.take(&lease, &ask.topic)?;
        Ok(Json(json!({ "message": message })).into_response())
    })
    .await
}

async fn acknowledge(State(queue): State<Queue>, uri: Uri, Query(ask): Query<Ack>) -> Response {
    let Some(key) = MessageId::parse(&ask.id).map(|id| id.key(&ask.topic)) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let node = &queue.node;
    node.serve_or_redirect(&ask.topic, &uri, async |lease| {
        // A message that doesn't exist any more was acknowledged earlier.
        if node.read(&lease, &key)?.is_some() {
            node.leader.write(&lease, &key, Change::Delete).await?;
        }
        queue.in_flight().remove(&key);
        Ok(Json(json!({ "acknowledged": ask.id })).into_response())
    })
    .await
}

impl Queue {
    fn new(node: Node) -> Self {
        Self { node, published: Arc::new(AtomicU64::new(1)), in_flight: Arc::default() }
    }

    /// Takes the first available message of `topic`, and hides it from other consumers for [`VISIBILITY`].
    /// After an error, no message is hidden.
    fn take(&self, lease: &Lease, topic: &str) -> Result<Option<Value>, LeaseLost> {
        let now = Instant::now();
        let mut in_flight = self.in_flight();
        in_flight.retain(|_, until| *until > now);
        if in_flight.len() >= IN_FLIGHT_MAX {
            return Ok(None);
        }
        let prefix = format!("{topic}\0");
        let free = |key: &str, _: &str| !in_flight.contains_key(key);
        let found = self.node.store.find(lease.partition(), &prefix, 1, free).pop();
        // The lease is checked after the read: if it is still valid, no other node has delivered messages meanwhile.
        lease.check()?;
        Ok(found.and_then(|found| {
            let id = MessageId::of_key(&found.key)?.text();
            in_flight.insert(found.key, now + VISIBILITY);
            Some(json!({ "id": id, "payload": found.value }))
        }))
    }

    fn in_flight(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Id of a message: the epoch of the leader that published it, and the leader's counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MessageId(u64, u64);

impl MessageId {
    /// Returns the key of the message in the store. Keys sort in the same order as ids.
    fn key(self, topic: &str) -> String {
        format!("{topic}\0{:020}-{:020}", self.0, self.1)
    }

    fn of_key(key: &str) -> Option<Self> {
        Self::parse(key.rsplit_once('\0')?.1)
    }

    fn parse(text: &str) -> Option<Self> {
        let (epoch, number) = text.split_once('-')?;
        Some(Self(epoch.parse().ok()?, number.parse().ok()?))
    }

    fn text(self) -> String {
        format!("{}-{}", self.0, self.1)
    }
}
