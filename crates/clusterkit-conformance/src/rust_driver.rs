//! The driver of the Rust client.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_client::{
    Client, Entry, Error, GraphOperation, Job, Kv, LeaseOptions, Member, NewJob, Options, PutCondition,
    PutOptions, Queue, Read, Ttl, Version, Watch, WatchEvent, WorkerOptions,
};
use futures_util::FutureExt as _;
use serde_json::{Value, json};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::driver::latin1;

/// Maximum number of commands, and of events of a worker, that wait to be read.
const QUEUED_MAX: usize = 1_024;

#[derive(Default)]
struct State {
    client: Mutex<Option<Client>>,
    watch: AsyncMutex<Option<Watch>>,
    leased: Mutex<HashMap<String, Job>>,
    worker: Mutex<Option<Arc<Worker>>>,
}

/// Ends a handler with a result.
type Finish = oneshot::Sender<Result<(), String>>;

struct Worker {
    stop: CancellationToken,
    task: AsyncMutex<JoinHandle<Result<(), Error>>>,
    started: AsyncMutex<mpsc::Receiver<(Value, Finish)>>,
    cancelled: AsyncMutex<mpsc::Receiver<String>>,
    /// Ends the running handlers, by the ids of their jobs.
    running: Mutex<HashMap<String, Finish>>,
}

/// Reports the cancellation of a handler when it is dropped, unless the id was taken out.
struct Unfinished(Option<String>, mpsc::Sender<String>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|id| drop(self.1.try_send(id)));
    }
}

/// Runs the commands of standard input until it ends.
pub(crate) async fn run() {
    let (state, (sender, mut lines)) = (Arc::new(State::default()), mpsc::channel(QUEUED_MAX));
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    while let Some(line) = lines.recv().await {
        let (state, command): (_, Value) = (state.clone(), serde_json::from_str(&line).unwrap());
        tokio::spawn(async move {
            let mut response = outcome(Box::pin(state.execute(&command)).await);
            response["id"] = command["id"].clone();
            println!("{response}");
        });
    }
}

impl State {
    async fn execute(&self, command: &Value) -> Result<Value, Error> {
        let op = text(&command["op"]);
        if op == "connect" {
            let mut options = Options::default();
            options.deadline = millis(&command["deadline_ms"]).unwrap_or(options.deadline);
            options.requests_per_node_max = command["requests_per_node_max"]
                .as_u64()
                .map_or(options.requests_per_node_max, |max| max as usize);
            options.partitions = command["partitions"].as_u64().map(|count| count as u32);
            options = command["token"].as_str().into_iter().fold(options, Options::bearer_token);
            options = command["ca"].as_str().into_iter().fold(options, Options::ca_certificates);
            let client = Client::connect(list(&command["seeds"]).map(text), options).await?;
            *self.client.lock().unwrap() = Some(client);
            return Ok(Value::Null);
        }
        let client = self.client.lock().unwrap().clone().expect("a client is connected");
        let (namespace, deadline) =
            (command["ns"].as_str().unwrap_or("default"), millis(&command["deadline_ms"]));
        let ids = |members: Vec<Member>| members.into_iter().map(|member| member.id).collect::<Vec<_>>();
        Ok(match op {
            "close" => json!(drop(self.client.lock().unwrap().take())),
            "set_token" => json!(client.set_bearer_token(text(&command["token"]))?),
            "partitions" => {
                list(&command["keys"]).map(|key| client.partition_of(&bytes(key)).map(|id| id.0)).collect()
            }
            "route" => {
                let partition = client.partition_of(&bytes(&command["key"])).expect("a known hash function");
                let leader = client.leader(partition).map(|leader| leader.id);
                json!({"partition": partition.0, "leader": leader, "replicas": ids(client.replicas(partition))})
            }
            "nodes" => json!(ids(client.nodes())),
            "route_version" => json!(client.route_version()),
            _ if op.starts_with("graph_") => graph(&client, namespace, command).await?,
            _ if command["queue"].is_string() => {
                let queue = client.queue(text(&command["queue"]))?.namespace(namespace)?;
                self.queue(deadline.into_iter().fold(queue, Queue::deadline), command).await?
            }
            _ if op.starts_with("worker_") => self.worker(command).await?,
            _ => {
                let kv = client.kv().namespace(namespace)?.read(match command["read"].as_str() {
                    Some("any") => Read::Any,
                    Some("leader") => Read::Leader,
                    Some("session") => Read::Session,
                    _ => Read::Linearizable,
                });
                self.kv(deadline.into_iter().fold(kv, Kv::deadline), command).await?
            }
        })
    }

    async fn kv(&self, kv: Kv, command: &Value) -> Result<Value, Error> {
        let [key, value, prefix] = ["key", "value", "prefix"].map(|name| bytes(&command[name]));
        let ttl = millis(&command["ttl_ms"]);
        let entry = |entry: Option<Entry>| {
            json!(entry.map(|entry| json!({"value": latin1(&entry.value), "version": entry.version.0})))
        };
        Ok(match text(&command["op"]) {
            "get" => entry(kv.get(key).await?),
            "cancel_get" => {
                let delay = millis(&command["delay_ms"]).expect("a delay");
                json!(drop(tokio::time::timeout(delay, kv.get(key)).await))
            }
            "exists" => json!(kv.exists(key).await?),
            "ttl" => match kv.ttl(key).await? {
                Ttl::Expires(ttl) => json!(ttl.as_millis()),
                Ttl::Missing => json!("missing"),
                _ => json!("never"),
            },
            "put" => {
                let condition = match command["if_version"].as_u64() {
                    Some(version) => PutCondition::Version(Version(version)),
                    None if command["if_absent"] == true => PutCondition::Missing,
                    None if command["if_exists"] == true => PutCondition::Exists,
                    None => PutCondition::Any,
                };
                let options =
                    ttl.into_iter().fold(PutOptions::default().condition(condition), PutOptions::ttl);
                json!(kv.put_with(key, value, &options).await?.0)
            }
            "delete" => json!(kv.delete(key).await?),
            "persist" => json!(kv.persist(key).await?),
            "expire" => json!(kv.expire(key, ttl.unwrap()).await?),
            "incr" => json!(kv.incr(key, command["by"].as_i64().unwrap()).await?),
            "append" => json!(kv.append(key, value).await?),
            "getset" => json!(kv.getset(key, value).await?.as_deref().map(latin1)),
            "get_many" => {
                let results = kv.get_many(list(&command["keys"]).map(bytes).collect::<Vec<_>>()).await;
                results.into_iter().map(|result| outcome(result.map(entry))).collect()
            }
            "put_many" => {
                let pairs: Vec<_> =
                    list(&command["pairs"]).map(|pair| (bytes(&pair[0]), bytes(&pair[1]))).collect();
                let results = kv.put_many(pairs).await;
                results.into_iter().map(|result| outcome(result.map(|version| json!(version.0)))).collect()
            }
            "scan" => {
                let (mut scan, mut pairs) = (kv.scan(prefix)?, Vec::new());
                if let Some(entries) = command["page_entries"].as_u64() {
                    scan = scan.page_entries(entries as usize);
                }
                while let Some(page) = scan.next_page().await? {
                    pairs.extend(
                        page.iter().map(|it| json!([latin1(&it.key), it.value.as_deref().map(latin1)])),
                    );
                }
                json!(pairs)
            }
            "delete_prefix" => json!(kv.delete_prefix(prefix).await?),
            "watch" => json!(drop(self.watch.lock().await.replace(kv.watch(prefix).await?))),
            "watch_next" => match next_change(self.watch.lock().await.as_mut().unwrap()).await? {
                WatchEvent::Put { key, value, .. } => {
                    json!({"kind": "put", "key": latin1(&key), "value": value.as_deref().map(latin1)})
                }
                WatchEvent::Deleted { key, .. } => json!({"kind": "deleted", "key": latin1(&key)}),
                WatchEvent::Expired { key, .. } => json!({"kind": "expired", "key": latin1(&key)}),
                _ => json!({"kind": "lost"}),
            },
            op => panic!("unknown command {op}"),
        })
    }

    async fn queue(&self, queue: Queue, command: &Value) -> Result<Value, Error> {
        let held = || self.leased.lock().unwrap()[text(&command["job"])].clone();
        let (delay, visibility) = (millis(&command["delay_ms"]), millis(&command["visibility_ms"]));
        Ok(match text(&command["op"]) {
            "enqueue" => {
                let mut job = NewJob::new(bytes(&command["payload"])).delay(delay.unwrap_or_default());
                job.headers = serde_json::from_value(command["headers"].clone()).unwrap_or_default();
                job.priority = command["priority"].as_u64().unwrap_or_default() as u8;
                job.idempotency_key = command["idempotency_key"].as_str().map(str::to_owned);
                job.group = command["group"].as_str().map(str::to_owned);
                json!(queue.enqueue(job).await?.to_string())
            }
            "lease" => {
                let options = LeaseOptions::default().jobs_max(command["jobs_max"].as_u64().unwrap() as u32);
                let jobs = queue.lease(&options.visibility(visibility.unwrap())).await?;
                self.leased.lock().unwrap().extend(jobs.iter().map(|job| (job.id.to_string(), job.clone())));
                jobs.iter().map(job).collect()
            }
            "ack" => json!(queue.ack(&held()).await?),
            "nack" => json!(queue.nack(&held(), "failed", delay).await?),
            "extend" => json!(queue.extend(&held(), visibility.unwrap()).await?),
            "stats" => json!(queue.stats().await?),
            "worker_start" => {
                let options =
                    WorkerOptions::default().concurrency(command["concurrency"].as_u64().unwrap() as usize);
                let worker = Worker::start(&queue, options.visibility(visibility.unwrap()));
                json!(drop(self.worker.lock().unwrap().replace(Arc::new(worker))))
            }
            op => panic!("unknown command {op}"),
        })
    }

    async fn worker(&self, command: &Value) -> Result<Value, Error> {
        let worker = self.worker.lock().unwrap().clone().expect("a worker was started");
        Ok(match text(&command["op"]) {
            "worker_next" => {
                let (job, finish) = worker.started.lock().await.recv().await.unwrap();
                worker.running.lock().unwrap().insert(text(&job["id"]).to_owned(), finish);
                job
            }
            "worker_cancelled" => json!(worker.cancelled.lock().await.recv().await),
            "worker_finish" => {
                let finish = worker.running.lock().unwrap().remove(text(&command["job"])).unwrap();
                json!(drop(
                    finish.send(command["error"].as_str().map_or(Ok(()), |error| Err(error.to_owned())))
                ))
            }
            "worker_stop" => {
                worker.stop.cancel();
                json!((&mut *worker.task.lock().await).await.unwrap()?)
            }
            op => panic!("unknown command {op}"),
        })
    }
}

impl Worker {
    fn start(queue: &Queue, options: WorkerOptions) -> Self {
        let ((starts, started), (cancellations, cancelled)) =
            (mpsc::channel(QUEUED_MAX), mpsc::channel(QUEUED_MAX));
        let handler = move |leased: Job| {
            let (finish, finished) = oneshot::channel();
            let mut unfinished = Unfinished(Some(leased.id.to_string()), cancellations.clone());
            starts.try_send((job(&leased), finish)).unwrap();
            async move {
                let result = finished.await.unwrap_or(Ok(()));
                unfinished.0.take();
                drop(unfinished);
                result
            }
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(queue.worker(options, handler).run_until(stop.clone().cancelled_owned()));
        Self {
            stop,
            task: task.into(),
            started: started.into(),
            cancelled: cancelled.into(),
            running: Mutex::default(),
        }
    }
}

async fn graph(client: &Client, namespace: &str, command: &Value) -> Result<Value, Error> {
    let (graph, id) = (client.graph().namespace(namespace)?, text(&command["element"]));
    Ok(match text(&command["op"]) {
        "graph_execute" => {
            let operations: Vec<GraphOperation> =
                serde_json::from_value(command["operations"].clone()).unwrap();
            json!(graph.execute(&operations).await?.len())
        }
        "graph_node" => json!(graph.node(id).await?.map(|node| node.properties)),
        "graph_edge" => {
            json!(
                graph
                    .edge(id)
                    .await?
                    .map(|edge| json!({"label": edge.label, "from": edge.from, "to": edge.to}))
            )
        }
        _ => {
            let mut ids: Vec<_> =
                graph.query(&command["query"]).await?.nodes.into_iter().map(|node| node.id).collect();
            ids.sort();
            json!(ids)
        }
    })
}

fn outcome(result: Result<Value, Error>) -> Value {
    let error = match result {
        Ok(value) => return json!({"ok": value}),
        Err(error) => error,
    };
    let kind = match &error {
        Error::AlreadyExists { .. } => "already_exists",
        Error::Denied { .. } => "denied",
        Error::InvalidArgument { .. } => "invalid_argument",
        Error::LeaseLost { .. } => "lease_lost",
        Error::NotFound { .. } => "not_found",
        Error::Refused { .. } => "refused",
        Error::TooLarge { .. } => "too_large",
        Error::VersionMismatch { .. } => "version_mismatch",
        other => other.code(),
    };
    let (current, retry_after) = match &error {
        Error::AlreadyExists { current, .. } | Error::VersionMismatch { current, .. } => (*current, None),
        Error::Overloaded { retry_after, .. } => (None, *retry_after),
        _ => (None, None),
    };
    let message =
        std::error::Error::source(&error).map_or(error.to_string(), |source| format!("{error}: {source}"));
    json!({"error": {
        "kind": kind, "code": error.code(), "message": message, "request_id": error.request_id(),
        "retryable": error.is_retryable(), "maybe_applied": error.may_have_taken_effect(),
        "current": current.map(|version| version.0), "retry_after_ms": retry_after.map(|after| after.as_millis()),
    }})
}

fn job(job: &Job) -> Value {
    json!({"id": job.id.to_string(), "payload": latin1(&job.payload), "headers": job.headers, "tries": job.tries})
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn bytes(value: &Value) -> Bytes {
    text(value).chars().map(|character| character as u8).collect()
}

fn millis(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Waits for the next change. Keeps dropping the future, as a busy `select!` does.
async fn next_change(watch: &mut Watch) -> Result<WatchEvent, Error> {
    loop {
        if let Some(change) = watch.next().now_or_never() {
            return change;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
