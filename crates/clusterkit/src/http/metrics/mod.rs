//! Metrics of a node, in the text format of Prometheus and as JSON.

mod node;
mod observe;
mod text;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderName, header};
use clusterkit_api::cluster::PartitionCounts;
use parking_lot::Mutex;
use serde::Serialize;
use tokio_util::task::AbortOnDropHandle;
use utoipa::ToSchema;

pub(super) use self::observe::EventCounts;
use self::text::HISTOGRAM;
pub(super) use self::text::{COUNTER, GAUGE, MetricsText, UNTYPED};
use super::endpoint::TEXT;
use super::status::partition_counts;
use super::{Api, Endpoint, compat};
use crate::handle::ClusterKit;
use crate::metrics::DurationHistogram;

/// Text format that every version of Prometheus and its tools can read.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Upper bounds of the buckets for request durations, in microseconds. Responses from memory take well under
/// a millisecond, long polls up to a minute.
const REQUEST_MICROS: [u64; 13] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000, 15_000_000,
    60_000_000,
];

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/metrics", text)
            .summary("Returns the metrics for Prometheus.")
            .text(TEXT, "Node metrics."),
        Endpoint::get("/metrics/partitions", partitions_text)
            .summary("Returns metrics for each partition. The response can be large.")
            .text(TEXT, "Node metrics."),
        Endpoint::get("/v1/metrics", json)
            .summary("Returns the main metrics as JSON.")
            .json::<MetricsDto>("Node metrics."),
    ]
}

/// Metrics of one router: durations of its requests, and counts of the node's events.
#[derive(Debug)]
pub(super) struct Metrics {
    requests: Mutex<BTreeMap<HttpLabels, DurationHistogram>>,
    events: Arc<Mutex<EventCounts>>,
    /// Start of the counters, as time since 1970.
    start: Duration,
    /// Task that follows the node's events. Aborted when the router is dropped.
    _observer: AbortOnDropHandle<()>,
}

/// Labels of request metrics. The route is the matched pattern, never the path, so that the number of time
/// series stays small.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HttpLabels {
    pub(super) route: String,
    pub(super) method: &'static str,
    pub(super) code: u16,
}

impl Metrics {
    pub(super) fn new(ck: &ClusterKit) -> Self {
        let events = Arc::<Mutex<EventCounts>>::default();
        let observer = ck.shared().tracker.spawn(observe::follow(ck, Arc::clone(&events)));
        Self {
            requests: Mutex::default(),
            events,
            start: Duration::from_millis(ck.shared().settings.clock.wall().0),
            _observer: AbortOnDropHandle::new(observer),
        }
    }

    pub(super) fn observe_request(&self, labels: HttpLabels, took: Duration) {
        self.requests
            .lock()
            .entry(labels)
            .or_insert_with(|| DurationHistogram::new(REQUEST_MICROS.map(Duration::from_micros)))
            .observe(took);
    }
}

async fn text(State(api): State<Api>) -> ([(HeaderName, &'static str); 1], String) {
    let (mut text, metrics) = (MetricsText::default(), &api.metrics);
    let name = "clusterkit_http_request_duration_seconds";
    text.family(HISTOGRAM, name, "Time from the start of a request to the start of its response.");
    for (HttpLabels { route, method, code }, durations) in metrics.requests.lock().iter() {
        let labels = [("route", route.as_str()), ("method", method), ("code", &code.to_string())];
        text.histogram(name, &labels, &durations.value());
    }
    let events = metrics.events.lock();
    let rows = events.by_kind.iter().map(|(kind, count)| (*kind, *count));
    text.values(COUNTER, "clusterkit_events_total", "Events that this node observed.", "kind", rows);
    let help =
        "Events that are missing in the metrics, because they arrived too fast or the node was far behind.";
    text.value(COUNTER, "clusterkit_events_lost_total", help, events.lost);
    let help = "Start of this node's counters, in seconds since 1970.";
    text.seconds("process_start_time_seconds", help, metrics.start);
    let now = Duration::from_millis(api.ck.shared().settings.clock.wall().0);
    text.seconds("clusterkit_time_seconds", "Wall-clock time of this node, in seconds since 1970.", now);
    node::write(&mut text, &api.ck);
    for measures in &api.ck.shared().settings.metrics {
        measures().iter().for_each(|metric| text.metric(metric));
    }
    compat::write_metrics(&mut text, &api.ck, &events);
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text.0)
}

async fn partitions_text(State(api): State<Api>) -> ([(HeaderName, &'static str); 1], String) {
    let mut text = MetricsText::default();
    node::write_partitions(&mut text, &api.ck.topology());
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text.0)
}

/// Main metrics of a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Metrics)]
struct MetricsDto {
    node_count: usize,
    partition_count: usize,
    /// Number of requests answered by this interface.
    request_count: u64,
    /// Number of requests answered with a status of 500 or higher.
    error_count: u64,
    /// True if this node is the controller.
    is_leader: bool,
    /// State of this node in the control plane's Raft group.
    raft_state: &'static str,
    raft_term: u64,
    index_committed: u64,
    index_applied: u64,
    /// How long the node has served this interface, in seconds.
    uptime_seconds: u64,
    topology_version: u64,
    route_version: u64,
    partitions: PartitionCounts,
    /// Number of replica moves in progress.
    moves: u32,
}

async fn json(State(api): State<Api>) -> Json<MetricsDto> {
    let (topology, control_plane) = (api.ck.topology(), api.ck.protocol().control_plane());
    let stats = api.ck.protocol().stats();
    let requests = api.metrics.requests.lock();
    let count = |is_counted: fn(&HttpLabels) -> bool| {
        requests.iter().filter(|(labels, _)| is_counted(labels)).map(|(_, durations)| durations.count()).sum()
    };
    Json(MetricsDto {
        node_count: topology.nodes.len(),
        partition_count: topology.partitions.len(),
        request_count: count(|_| true),
        error_count: count(|labels| labels.code >= 500),
        is_leader: control_plane.controller.as_ref() == Some(api.ck.node_id()),
        raft_state: control_plane.state,
        raft_term: control_plane.term,
        index_committed: control_plane.index_committed,
        index_applied: control_plane.index_applied,
        uptime_seconds: api.ck.shared().now().since(api.start).as_secs(),
        topology_version: topology.version.0,
        route_version: topology.route_version.0,
        partitions: partition_counts(&stats),
        moves: stats.moves,
    })
}
