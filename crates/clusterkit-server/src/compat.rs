//! Names of earlier products, so that their clients and dashboards keep working: the routes `/kv/...` with text as values,
//! `/publish`, `/consume` and `/topics`, and metrics that begin with `rivetq_`. New clients use the routes below `/v1`.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, HeaderName, Method, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use clusterkit::PartitionId;
use clusterkit::http::{Endpoint, Requirement, parse_json};
use clusterkit::metrics::{Metric, MetricValue};
use clusterkit::security::Verb;
use clusterkit_api::code;
use clusterkit_api::kv::{CountKeys, Get, Write};
use clusterkit_api::queue::{Enqueue, JobHandle, ListQueues, NewJob, Pop, QueueName};
use clusterkit_data::LogSize;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::kv;
use crate::service::http::{HttpRequest, READ_CODES, Route, WRITE_CODES, delete, get, post};
use crate::service::{CallError, Result, Server, invalid, missing, parse};

/// Maximum size of the body of `/kv/set`.
const SET_BODY_BYTES_MAX: usize = 8 << 20;
/// How requests find their node: any node accepts them.
const MODE: &str = "server-side";
/// Header in which browsers say whether another site caused a request.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Metrics of queues that earlier products also had: the current name and the old name.
const METRICS: [(&str, &str); 8] = [
    ("clusterkit_queue_ready_jobs", "rivetq_jobs_ready"),
    ("clusterkit_queue_leased_jobs", "rivetq_jobs_inflight"),
    ("clusterkit_queue_dead_jobs", "rivetq_jobs_dlq"),
    ("clusterkit_queue_enqueued_jobs", "rivetq_jobs_enqueued"),
    ("clusterkit_queue_given_out_jobs", "rivetq_jobs_leased"),
    ("clusterkit_queue_acked_jobs", "rivetq_jobs_acked"),
    ("clusterkit_queue_nacked_jobs", "rivetq_jobs_nacked"),
    ("clusterkit_queue_rate_limited_requests", "rivetq_rate_limit_rejections"),
];

/// Returns the metrics that earlier products also had, under their old names.
pub(crate) fn metrics(metrics: &[Metric], log: Option<LogSize>) -> Vec<Metric> {
    let renamed = metrics.iter().filter_map(|metric| {
        let (_, name) = METRICS.iter().find(|(name, _)| *name == metric.name)?;
        Some(Metric { name, ..metric.clone() })
    });
    let gauge = |name, help, value| Metric { name, help, value: MetricValue::Gauge(value) };
    let log = log.into_iter().flat_map(|LogSize { segments, bytes }| {
        [
            gauge("rivetq_wal_segments", "As `clusterkit_data_log_segments`.", segments),
            gauge("rivetq_wal_size_bytes", "As `clusterkit_data_log_bytes`.", bytes),
        ]
    });
    renamed.chain(log).collect()
}

/// Returns the routes.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    of_keys().into_iter().chain(of_topics()).collect()
}

fn of_keys() -> Vec<Endpoint<Server>> {
    let delete_key = |endpoint: Endpoint<Server>| {
        endpoint
            .summary("Deletes a key.")
            .query::<KeyParam>()
            .json::<CompatStatus>("The key doesn't exist any more.")
            .fails(WRITE_CODES)
            .fails(&[code::MISSING_PARAMETER, code::NOT_ALL_REPLICAS])
            .call(
                |request| Ok(Write::delete(key(request)?)),
                |_, _| Json(CompatStatus { status: "ok".into() }),
            )
    };
    vec![
        post("/kv/set")
            .summary("Sets the value of a key: `{\"key\": ..., \"value\": ...}`.")
            .body_bytes("application/json")
            .body_bytes_max(SET_BODY_BYTES_MAX)
            .json::<CompatSet>("The value is stored.")
            .fails(WRITE_CODES)
            .fails(&[code::MALFORMED_JSON, code::MISSING_PARAMETER, code::NOT_ALL_REPLICAS])
            .call(set, |reply, request| {
                let role = role(&request.caller.server, reply.position.partition);
                Json(CompatSet { status: "ok".into(), role })
            }),
        get("/kv/get")
            .summary("Returns the value of a key as text.")
            .query::<KeyParam>()
            .json::<CompatGet>("The value.")
            .fails(READ_CODES)
            .fails(&[code::KEY_NOT_FOUND, code::MISSING_PARAMETER, code::TOO_LARGE])
            .call(
                |request| key(request).map(Get),
                |reply, request| match reply.value {
                    Some(value) => text_value(request, value.bytes).into_response(),
                    None => kv::not_found(reply.position),
                },
            ),
        delete_key(delete("/kv/delete")),
        delete_key(post("/kv/delete")),
        get("/kv/stats")
            .summary("Counts the keys.")
            .json::<CompatStats>("The number of keys.")
            .fails(READ_CODES)
            .fails(&[code::MISSING_PARAMETER, code::TOO_LARGE])
            .call(
                |_| Ok(CountKeys),
                |stats, request| {
                    let node_id = request.caller.server.ck.node_id().to_string();
                    Json(CompatStats { node_id, keys: stats.keys, mode: MODE.into() })
                },
            ),
        get("/kv/partitions")
            .summary("Lists the partitions of which this node has a replica.")
            .json::<CompatPartitions>("The partitions of which this node has a replica.")
            .run(Box::new(|request| Box::pin(partitions(request))))
            .requires(Requirement::Cluster(Verb::Read)),
    ]
}

fn of_topics() -> Vec<Endpoint<Server>> {
    vec![
        post("/publish")
            .summary("Adds a message to the queue of a topic.")
            .accepts(&["topic", "payload"])
            .json::<CompatPublished>("The message is in the queue.")
            .fails(WRITE_CODES)
            .fails(&[code::MISSING_PARAMETER, code::RATE_LIMITED])
            .call(publish, published),
        get("/consume")
            .summary("Removes the next message of a topic, and returns the message.")
            .accepts(&["topic"])
            .json::<CompatConsumed>("The message; null if the topic has no message.")
            .fails(WRITE_CODES)
            .fails(&[code::MISSING_PARAMETER])
            .run(Box::new(|request| Box::pin(consume(request)))),
        get("/topics")
            .summary("Lists the names of all queues.")
            .json::<CompatTopics>("The names of all queues.")
            .fails(READ_CODES)
            .call(
                |_| Ok(ListQueues),
                |queues, _| {
                    let topics: Vec<_> = queues.keys().map(ToString::to_string).collect();
                    Json(CompatTopics { count: topics.len(), topics })
                },
            ),
    ]
}

#[derive(Debug, IntoParams)]
#[expect(dead_code, reason = "describes a parameter")]
struct KeyParam {
    /// The key.
    key: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetRequest {
    key: String,
    value: String,
    #[serde(default, rename = "replicate")]
    _replicate: bool,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatSet {
    status: String,
    /// The role of this node for the partition: `primary`, `replica` or `none`.
    role: &'static str,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatGet {
    key: String,
    value: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatStatus {
    status: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatStats {
    node_id: String,
    keys: u64,
    mode: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatPartitions {
    node_id: String,
    partitions: Vec<CompatReplica>,
    count: usize,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatReplica {
    id: String,
    role: &'static str,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatPublished {
    message_id: String,
    topic: String,
    status: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatConsumed {
    message: Option<CompatMessage>,
    /// `consumed` or `no_messages`.
    status: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatMessage {
    id: String,
    topic: String,
    /// The message. Bytes that aren't text are replaced; `/v1/queues/{queue}/pop` returns them unchanged.
    payload: String,
    created_at_ms: u64,
}

#[derive(Debug, Serialize, ToSchema)]
struct CompatTopics {
    topics: Vec<String>,
    count: usize,
}

fn required<T>(value: Option<T>, name: &str) -> Result<T> {
    value.ok_or_else(|| missing(format!("`{name}` is missing; pass `?{name}=`")))
}

fn key(request: &HttpRequest) -> Result<Bytes> {
    required(request.bytes("key")?, "key")
}

fn topic(request: &HttpRequest) -> Result<QueueName> {
    parse(required(request.query.topic.as_deref(), "topic")?)
}

fn role(server: &Server, partition: PartitionId) -> &'static str {
    match (server.ck.protocol().is_leader(partition), server.ck.protocol().holds(partition)) {
        (true, _) => "primary",
        (false, true) => "replica",
        (false, false) => "none",
    }
}

fn set(request: &mut HttpRequest) -> Result<Write> {
    // Clients such as `curl -d` send JSON with other media types.
    let SetRequest { key, value, .. } = parse_json(&request.body)?;
    Ok(Write::put(key, value))
}

fn publish(request: &mut HttpRequest) -> Result<Enqueue> {
    let queue = topic(request)?;
    // A payload with a `%` that isn't an escape is text.
    let payload = request.bytes("payload").unwrap_or_else(|_| request.query.payload.take().map(Bytes::from));
    let payload = required(payload, "payload")?;
    Ok(Enqueue { queue, jobs: vec![NewJob::new(payload)] })
}

fn published(jobs: Vec<(JobHandle, bool)>, request: &HttpRequest) -> Result<Json<CompatPublished>> {
    let message_id = jobs.into_iter().next().map_or_default(|(job, _)| job.to_string());
    let topic = topic(request)?.to_string();
    Ok(Json(CompatPublished { message_id, topic, status: "published".into() }))
}

fn text_value(request: &HttpRequest, value: Bytes) -> Result<Json<CompatGet>> {
    let text = |bytes: Bytes| {
        String::from_utf8(bytes.into()).map_err(|_| {
            invalid("the key or the value is not text; use GET /v1/kv/{key}, which returns bytes")
        })
    };
    Ok(Json(CompatGet { key: text(key(request)?)?, value: text(value)? }))
}

async fn partitions(request: HttpRequest) -> Result<Response> {
    let server = request.caller.server;
    let count = u32::try_from(server.ck.topology().partitions.len()).unwrap_or(u32::MAX);
    let held = (0..count).map(PartitionId).filter(|partition| server.ck.protocol().holds(*partition));
    let replicas = held.map(|held| CompatReplica { id: held.to_string(), role: role(&server, held) });
    let (node_id, partitions) = (server.ck.node_id().to_string(), replicas.collect::<Vec<_>>());
    Ok(Json(CompatPartitions { node_id, count: partitions.len(), partitions }).into_response())
}

/// Returns true if a page of another origin may have sent a `GET`. To addresses that are neither HTTPS nor loopback,
/// browsers send nothing about the page, so there every browser counts as foreign.
fn may_be_foreign(headers: &HeaderMap) -> bool {
    match headers.get(SEC_FETCH_SITE) {
        // A page can make the browser prefetch any address, as if the user had typed it.
        Some(site) => site != "same-origin" && (site != "none" || headers.contains_key("sec-purpose")),
        None => {
            headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        }
    }
}

async fn consume(request: HttpRequest) -> Result<Response> {
    // The router passes `HEAD` to the handler of `GET`, and drops the body of the response.
    if request.method == Method::HEAD {
        let refusal =
            CallError::new(code::METHOD_NOT_ALLOWED, "HEAD is refused: it would lose the message; use GET");
        return Ok(([(header::ALLOW, "GET")], refusal).into_response());
    }
    // This is the only `GET` that changes something, and any page can make a browser send one.
    if may_be_foreign(&request.headers) {
        return Err(CallError::new(
            code::CROSS_SITE,
            "refused a request that another web site may have caused; use a client that is not a browser, \
             and a `user-agent` that doesn't start with Mozilla/",
        ));
    }
    let (topic, options) = (topic(&request)?, request.options()?);
    let pop = Pop { queue: topic.clone(), wait: Duration::ZERO, is_escaped: true };
    let popped = match request.caller.call(pop, &options).await {
        Err(error) if error.code() == code::QUEUE_NOT_FOUND => None,
        popped => popped?,
    };
    let message = popped.map(|(handle, job)| CompatMessage {
        id: handle.to_string(),
        topic: topic.to_string(),
        payload: String::from_utf8_lossy(&job.payload).into_owned(),
        created_at_ms: job.enqueued_at.0,
    });
    let status = if message.is_some() { "consumed" } else { "no_messages" }.to_owned();
    Ok(Json(CompatConsumed { message, status }).into_response())
}
