//! Routes and metric names of earlier products, for clients and dashboards that already use them.

mod etcd;
mod raft;
mod rivetq;

use axum::extract::Request;
use axum::http::{Method, header};

use super::metrics::{COUNTER, EventCounts, GAUGE, MetricsText, UNTYPED};
use super::{Api, Endpoint};
use crate::handle::ClusterKit;
use crate::metrics::Metric;

/// Names of other products for metrics of this node.
const METRIC_ALIASES: [(&str, &str); 9] = [
    ("clusterkit_partitions_assigned", "clusterkit_partition_replicas"),
    ("clusterkit_partitions_leader", "clusterkit_partition_leaders"),
    ("clusterkit_etcd_operations_total", "clusterkit_control_operations_total"),
    ("clusterkit_etcd_operation_duration_seconds", "clusterkit_control_operation_duration_seconds"),
    ("rivetq_cluster_is_leader", "clusterkit_is_controller"),
    ("rivetq_raft_committed_index", "clusterkit_raft_index_committed"),
    ("rivetq_raft_applied_index", "clusterkit_raft_index_applied"),
    ("rivetq_proxy_forwarded_total", "clusterkit_forwarded_requests_total"),
    ("rivetq_proxy_forward_errors_total", "clusterkit_forward_errors_total"),
];

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    [rivetq::endpoints(), raft::endpoints(), etcd::endpoints()].into_iter().flatten().collect()
}

/// Returns true if a browser asks for `/cluster`, where RivetQ has its admin page.
pub(super) fn asks_for_page(request: &Request) -> bool {
    let accepted = || request.headers().get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    request.uri().path() == "/cluster"
        && request.method() == Method::GET
        && accepted().is_some_and(|accepted| accepted.starts_with("text/html,application/xhtml+xml"))
}

/// Writes the metrics that other products have under other names, or that only they have.
pub(super) fn write_metrics(text: &mut MetricsText, ck: &ClusterKit, events: &EventCounts) {
    let nodes = ck.nodes().len() as u64;
    text.value(UNTYPED, "clusterkit_nodes_total", "Alias: number of live nodes.", nodes);
    text.value(GAUGE, "rivetq_cluster_nodes", "Alias: number of live nodes.", nodes);
    let help = "Finished rebalances. Each lasts from the first replica move to the last.";
    text.value(COUNTER, "clusterkit_rebalance_total", help, events.rebalances.count());
    let (name, help) = ("clusterkit_rebalance_duration_seconds", "Duration of rebalances.");
    text.metric(&Metric { name, help, value: events.rebalances.value() });
    let help = "Replicas that were moved to another node.";
    text.value(COUNTER, "clusterkit_partition_migrations_total", help, events.migrations);
    for (alias, name) in METRIC_ALIASES {
        text.alias(alias, name);
    }
}
