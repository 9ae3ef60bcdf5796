//! `clusterkit queue ...`: manages work queues and their jobs.

mod transfer;
mod worker;

use std::time::{Duration, Instant};

use axum::http::{Method, Request, StatusCode};
use bytes::Bytes;
use clusterkit_api::cluster::PartitionMove;
use clusterkit_api::queue::QueueName;
use clusterkit_api::queue::json::{
    Queue, QueueDead, QueueEnqueued, QueueHeldJob, QueueJobs, QueueLease, QueueLeased, QueueNack,
    QueueNewJob, QueueRate, QueueRemoved, QueueReplayed, QueueSettings, QueueSuccess, Queues,
};
use clusterkit_api::queue::limits::JOB_BYTES_MAX;
use clusterkit_api::text::{Query, counted, json_or_base64, to_base64};
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::kv::{readable, shown, write_value};
use super::partition::move_text;
use super::table::{self, or_dash, row};
use super::{EMPTY, Target, argument_or_input, body, print, print_only_copy, show};
use crate::cli::{
    self, ConfirmedQueue, DeadJobs, Dlq, Enqueue, HeldJob, KvRemote, Lease, Output, Peek, QueueOnly,
    RemoteCommand,
};
use crate::config::Span;
use crate::failure::{EXIT_FAILED, Failure, Result};
use crate::terminal;

/// Maximum time that a single request waits for jobs. Must be less than the timeout of a request.
const WAIT_AT_ONCE: Duration = Duration::from_secs(5);

pub(crate) async fn run(RemoteCommand { command, to }: RemoteCommand<cli::Queue>) -> Result {
    let to = &to;
    match command {
        cli::Queue::List => {
            show(to, Method::GET, "/v1/queues", EMPTY, |queues: &Queues| {
                table::columns(HEAD, queues.items.iter().map(cells))
            })
            .await
        }
        cli::Queue::Stats(QueueOnly { queue }) => {
            show(to, Method::GET, &path(&queue, ""), EMPTY, properties).await
        }
        cli::Queue::Set { queue, lanes, max_retries, visibility } => {
            let visibility_ms = visibility.map(millis);
            let settings = body(&QueueSettings { paused: None, max_retries, visibility_ms, lanes });
            // Each setting is a write to each lane.
            let path = path(&queue, "");
            let done =
                Target::new(to)?.long_request(Method::PUT, &path, settings, "changing settings").await?;
            print(to.remote.output(), &done, |_: &QueueSuccess| format!("{queue} is configured"))
        }
        cli::Queue::Enqueue(options) => enqueue(options, to).await,
        cli::Queue::Lease(options) => lease(options, to).await,
        cli::Queue::Pop { queue, wait } => pop(&queue, wait, to).await,
        cli::Queue::Ack(HeldJob { job, lease }) => {
            let held = QueueHeldJob { job_id: job.to_string(), lease_id: lease.to_string() };
            change(to, Method::POST, "/v1/ack", body(&held), format!("{job} is done")).await
        }
        cli::Queue::Nack { reason, delay, held: HeldJob { job, lease } } => {
            let (job_id, lease_id, delay_ms) = (job.to_string(), lease.to_string(), delay.map(millis));
            let failed = QueueNack { job_id, lease_id, reason, delay_ms };
            change(to, Method::POST, "/v1/nack", body(&failed), format!("{job} is marked as failed")).await
        }
        cli::Queue::Cancel { job } => {
            change(to, Method::DELETE, &format!("/v1/jobs/{job}"), EMPTY, format!("{job} is removed")).await
        }
        cli::Queue::Peek(options) => page(options, false, to).await,
        cli::Queue::Dlq(command) => dlq(command, to).await,
        cli::Queue::Purge(ConfirmedQueue { queue, yes: _ }) => {
            show(to, Method::POST, &path(&queue, "/purge"), EMPTY, |done: &QueueRemoved| {
                format!("{} removed", jobs(done.removed))
            })
            .await
            .map_err(Failure::of_deletion)
        }
        cli::Queue::Delete(ConfirmedQueue { queue, yes: _ }) => {
            show(to, Method::DELETE, &path(&queue, ""), EMPTY, |done: &QueueRemoved| {
                format!("{queue} is removed with {}", jobs(done.removed))
            })
            .await
            .map_err(Failure::of_deletion)
        }
        cli::Queue::Move { queue, node } => move_queue(&queue, &node, to).await,
        cli::Queue::Export { queue, dead, freshness } => transfer::export(&queue, dead, freshness, to).await,
        cli::Queue::Import { queue, file } => transfer::import(&queue, &file, to).await,
        cli::Queue::Pause(QueueOnly { queue }) => {
            change(to, Method::POST, &path(&queue, "/pause"), EMPTY, format!("{queue} is paused")).await
        }
        cli::Queue::Resume(QueueOnly { queue }) => {
            change(to, Method::POST, &path(&queue, "/resume"), EMPTY, format!("{queue} is resumed")).await
        }
        cli::Queue::RateLimit { queue, per_second, burst, off: _ } => {
            let path = path(&queue, "/rate_limit");
            let (Some(refill_rate), Some(capacity)) = (per_second, burst) else {
                return change(to, Method::DELETE, &path, EMPTY, format!("{queue} has no rate limit")).await;
            };
            let text = format!("{queue} accepts {refill_rate} jobs per second, and bursts of {capacity}");
            change(to, Method::POST, &path, body(&QueueRate { capacity, refill_rate }), text).await
        }
        cli::Queue::Worker(options) => worker::worker(options, to).await,
    }
}

fn path(queue: &QueueName, below: &str) -> String {
    format!("/v1/queues/{queue}{below}")
}

fn millis(Span(time): Span) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn jobs(count: u64) -> String {
    counted(count, "job")
}

/// Sends a change whose response has no details, and prints `text`.
async fn change(to: &KvRemote, method: Method, path: &str, body: Bytes, text: String) -> Result {
    show(to, method, path, body, |_: &QueueSuccess| text).await
}

fn oldest(queue: &Queue) -> String {
    or_dash(queue.stats.oldest_ready_ms.map(|age| readable(&format!("{age}ms"))))
}

fn state(queue: &Queue) -> &'static str {
    if queue.paused { "paused" } else { "active" }
}

fn cells(queue: &Queue) -> [String; 8] {
    let Queue { name, stats, .. } = queue;
    let (oldest, state) = (oldest(queue), state(queue));
    row([name, &stats.ready, &stats.blocked, &stats.inflight, &stats.delayed, &stats.dlq, &oldest, &state])
}

fn properties(queue: &Queue) -> String {
    let rate = queue.rate_limit.map_or_else(
        || "none".to_owned(),
        |rate| format!("{} per second, bursts of {}", rate.refill_rate, rate.capacity),
    );
    table::properties([
        ("ready", queue.stats.ready.to_string()),
        ("blocked", queue.stats.blocked.to_string()),
        ("leased", queue.stats.inflight.to_string()),
        ("delayed", queue.stats.delayed.to_string()),
        ("dead", queue.stats.dlq.to_string()),
        ("oldest ready", oldest(queue)),
        ("state", state(queue).to_owned()),
        ("retries", queue.max_retries.to_string()),
        ("visibility", readable(&format!("{}ms", queue.visibility_ms))),
        ("rate limit", rate),
        ("lanes", queue.lanes.to_string()),
        ("partitions", queue.partitions.iter().map(u32::to_string).collect::<Vec<_>>().join(" ")),
    ])
}

const HEAD: [&str; 8] = ["QUEUE", "READY", "BLOCKED", "LEASED", "DELAYED", "DEAD", "OLDEST", "STATE"];

async fn move_queue(queue: &QueueName, node: &str, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let known: Queue = target.request(Method::GET, &path(queue, ""), EMPTY).await?;
    let place = PartitionMove { to: node.to_owned(), keep: known.partitions.clone() };
    let (output, mut items) = (to.remote.output(), Vec::new());
    for partition in known.partitions {
        let changed = target.admin.move_partition(&partition.to_string(), &place).await?;
        match output {
            Output::Json => items.push(json!({ "partition": partition, "changed": changed.changed })),
            Output::Table => terminal::print(&move_text(&changed, &partition.to_string(), node))?,
        }
    }
    if output == Output::Json { print(output, &json!({ "items": items }), |_| String::new()) } else { Ok(()) }
}

async fn enqueue(options: Enqueue, to: &KvRemote) -> Result {
    let is_input = options.payload.is_none();
    // `echo` adds a line break, which is not part of the payload.
    let mut payload = argument_or_input(options.payload, JOB_BYTES_MAX + 1)?;
    payload.pop_if(|last| is_input && *last == b'\n');
    if payload.len() > JOB_BYTES_MAX {
        return Err(Failure::PayloadTooLarge);
    }
    let job = QueueNewJob {
        payload: None,
        payload_base64: Some(to_base64(&payload)),
        headers: options.header.into_iter().collect(),
        priority: options.priority,
        delay_ms: options.delay.map_or(0, millis),
        max_retries: options.max_retries,
        idempotency_key: options.key,
        group: options.group,
    };
    show(to, Method::POST, &path(&options.queue, "/enqueue"), body(&job), |enqueued: &QueueEnqueued| {
        let QueueEnqueued { job_id, duplicate } = enqueued;
        format!("{job_id} {}", if *duplicate { "was already added" } else { "is added to the queue" })
    })
    .await
}

/// Formats a payload for display, in one line.
fn display(payload: Option<&RawValue>, encoded: Option<&str>) -> String {
    match encoded {
        Some(encoded) => shown(encoded),
        None => table::printable(payload.map_or("null", RawValue::get)),
    }
}

/// Repeats a request that waits for jobs until it returns some or the time is up. `request` gets the path with the time
/// that the node should wait.
async fn until_ready<T>(
    wait: Option<Span>,
    queue: &QueueName,
    below: &str,
    mut request: impl AsyncFnMut(String) -> Result<Option<T>>,
) -> Result<Option<T>> {
    let until = Instant::now() + wait.map_or(Duration::ZERO, |wait| wait.0);
    loop {
        let wait = Span(until.saturating_duration_since(Instant::now()).min(WAIT_AT_ONCE));
        let found = request(Query::new().set("wait", wait).after(&path(queue, below))).await?;
        if found.is_some() || Instant::now() >= until {
            return Ok(found);
        }
    }
}

async fn lease(Lease { queue, jobs, wait, visibility }: Lease, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let parameters = QueueLease { max_jobs: Some(jobs), visibility_ms: visibility.map(millis) };
    let leased = until_ready(wait, &queue, "/lease", async |path| {
        let leased: QueueLeased = target.request(Method::POST, &path, body(&parameters)).await?;
        Ok(Some(leased).filter(|leased| !leased.jobs.is_empty()))
    });
    let leased = leased.await?.unwrap_or_default();
    print(to.remote.output(), &leased, |leased| {
        let rows = leased.jobs.iter().map(|job| {
            let payload = display(job.payload.as_deref(), job.payload_base64.as_deref());
            row([&job.id, &job.lease_id, &job.priority, &job.tries, &payload])
        });
        table::columns(["JOB", "LEASE", "PRIORITY", "TRIES", "PAYLOAD"], rows)
    })?;
    if leased.jobs.is_empty() { Err(Failure::Negative(EXIT_FAILED)) } else { Ok(()) }
}

/// The output of `pop` in JSON.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Popped {
    Payload(Box<RawValue>),
    PayloadBase64(String),
}

async fn pop(queue: &QueueName, wait: Option<Span>, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let payload = until_ready(wait, queue, "/pop", async |path| {
        let request = Request::post(target.path(&path)).body(EMPTY).expect("an escaped path is valid");
        let response = target.admin.request(request).await?;
        Ok((response.status() != StatusCode::NO_CONTENT).then(|| response.into_body()))
    });
    let payload = payload.await?.ok_or(Failure::Negative(EXIT_FAILED))?;
    if to.remote.output() == Output::Json {
        let job = match json_or_base64(&payload) {
            (Some(json), _) => Popped::Payload(json),
            (None, _) => Popped::PayloadBase64(to_base64(&payload)),
        };
        return print_only_copy("job", Output::Json, &job, |_| String::new());
    }
    // The job is gone, so a closed pipe is a failure, too.
    write_value(&payload).map_err(|error| Failure::OutputLost("job", error))
}

/// Prints a page of the next jobs of a queue, or of its dead jobs.
async fn page(Peek { queue, limit, cursor }: Peek, is_dead: bool, to: &KvRemote) -> Result {
    let (below, head) = match is_dead {
        true => ("/dlq", ["JOB", "TRIES", "REASON", "PAYLOAD"]),
        false => ("/peek", ["JOB", "PRIORITY", "TRIES", "PAYLOAD"]),
    };
    let path = Query::new().set("limit", limit).option("cursor", cursor).after(&path(&queue, below));
    show(to, Method::GET, &path, EMPTY, |page: &QueueJobs| {
        let rows = page.items.iter().map(|job| {
            let payload = display(job.payload.as_deref(), job.payload_base64.as_deref());
            match is_dead {
                true => row([&job.id, &job.tries, &or_dash(job.reason.as_deref()), &payload]),
                false => row([&job.id, &job.priority, &job.tries, &payload]),
            }
        });
        table::columns(head, rows) + &table::more(page.next_cursor.as_ref())
    })
    .await
}

async fn dlq(command: Dlq, to: &KvRemote) -> Result {
    // The beginning of a sentence, as in `2 jobs are`.
    let jobs_are = |count: u64| format!("{} {}", jobs(count), if count == 1 { "is" } else { "are" });
    match command {
        Dlq::List(options) => page(options, true, to).await,
        Dlq::Replay(DeadJobs { queue, jobs }) => {
            let dead = body(&QueueDead { max_jobs: jobs });
            let path = path(&queue, "/dlq/replay");
            let done = Target::new(to)?.long_request(Method::POST, &path, dead, "requeuing jobs").await?;
            print(to.remote.output(), &done, |done: &QueueReplayed| {
                format!("{} requeued", jobs_are(done.replayed))
            })
        }
        Dlq::Purge(DeadJobs { queue, jobs }) => {
            let dead = body(&QueueDead { max_jobs: jobs });
            let path = path(&queue, "/dlq/purge");
            let done = Target::new(to)?.long_request(Method::POST, &path, dead, "removing jobs").await?;
            print(to.remote.output(), &done, |done: &QueueRemoved| {
                format!("{} removed", jobs_are(done.removed))
            })
        }
    }
}
