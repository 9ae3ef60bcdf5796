//! Metrics that are read from the node at each scrape.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use clusterkit_core::handoff::Stage;
use clusterkit_core::topology::{DataLoss, HealthState, NodeStatus, Partition, PartitionHealth, Topology};

use super::text::{COUNTER, GAUGE, HISTOGRAM, MetricsText};
use crate::handle::ClusterKit;
use crate::status::NodeShare;

/// The only operation that the Raft backend of the control plane has.
const OPERATION: &str = "propose";
/// All stages. Each has a time series from the start, because a rate needs a value before the first event.
const STAGES: [Stage; 5] = [Stage::Prepare, Stage::CatchUp, Stage::Seal, Stage::Activate, Stage::Release];

/// Writes the metrics of the node and its cluster.
pub(super) fn write(text: &mut MetricsText, ck: &ClusterKit) {
    let version = ck.shared().settings.software.as_str();
    let help = "Software version of this node, as a label. Always 1.";
    text.values(GAUGE, "clusterkit_build_info", help, "version", [(version, 1)]);
    let help = "1 if this node is a working member of its cluster, else 0.";
    text.value(GAUGE, "clusterkit_ready", help, u64::from(crate::http::health::is_ready(ck.shared())));
    let help = "Time at which the certificate of a port expires, in seconds since 1970.";
    let expiries = ck.shared().tls.iter().flat_map(|tls| tls.expiries());
    text.values(GAUGE, "clusterkit_certificate_expiry_timestamp_seconds", help, "port", expiries);
    let help = "CAs of the cluster that this node trusts. Above 1 until a rotation is complete.";
    let trusted = ck.shared().access().authorities.iter().filter(|authority| !authority.is_retired).count();
    text.value(GAUGE, "clusterkit_trusted_authorities", help, trusted as u64);
    write_cluster(text, ck, &ck.topology());
    write_control_plane(text, ck);
    write_hooks(text, ck);
    let leases = &ck.shared().leases;
    let help = "Partitions for which this node has a lease.";
    text.value(GAUGE, "clusterkit_leases", help, leases.open_count() as u64);
    let help = "Seconds for which this node may still write without contact to the control plane.";
    let left = leases.support.until().since(ck.shared().now());
    text.seconds("clusterkit_lease_support_seconds", help, left);
    let counters = &ck.shared().counters;
    let forwarded = counters.forwarded.lock().clone();
    let help = "Requests that this node forwarded to another node.";
    text.values(COUNTER, "clusterkit_forwarded_requests_total", help, "target_node", forwarded);
    let help = "Forwarded requests that got no response.";
    let errors = counters.forward_errors.load(Ordering::Relaxed);
    text.value(COUNTER, "clusterkit_forward_errors_total", help, errors);
    let public = counters.connections_shed.load(Ordering::Relaxed);
    let rows = [("node", ck.shared().transport().connections_shed()), ("public", public)];
    let help = "Connections that were closed or refused because there were too many.";
    text.values(COUNTER, "clusterkit_connections_shed_total", help, "port", rows);
    let memory = &ck.shared().request_memory;
    let help = "Memory that requests and responses of the public port hold.";
    text.value(GAUGE, "clusterkit_request_memory_bytes", help, memory.used() as u64);
    let help =
        "Requests that were refused because their client had used up its share of the memory for requests.";
    text.value(COUNTER, "clusterkit_request_memory_refusals_total", help, memory.refused_count());
}

fn write_cluster(text: &mut MetricsText, ck: &ClusterKit, topology: &Topology) {
    let count = |status| topology.nodes.values().filter(|node| node.status() == status).count() as u64;
    let rows = NodeStatus::ALL.map(|status| (status.as_str(), count(status)));
    text.values(GAUGE, "clusterkit_nodes", "Number of nodes by status.", "status", rows);
    let help = "Version of the topology that this node has applied.";
    text.value(GAUGE, "clusterkit_topology_version", help, topology.version.0);
    let help = "Version of the routes that this node has applied.";
    text.value(GAUGE, "clusterkit_route_version", help, topology.route_version.0);
    let stats = ck.protocol().stats();
    let all = [
        PartitionHealth::Ok,
        PartitionHealth::UnderReplicated,
        PartitionHealth::BelowMinInSync,
        PartitionHealth::Leaderless,
    ];
    let rows = all.map(|health| {
        (health.as_str(), stats.partitions_by_health.get(&health).copied().unwrap_or_default().into())
    });
    text.values(GAUGE, "clusterkit_partitions", "Partitions by health.", "health", rows);
    let lossy = topology.partitions.iter().filter(|record| record.loss == DataLoss::Suffered).count();
    let help = "Partitions that may have lost acknowledged writes, until the loss is dismissed.";
    text.value(GAUGE, "clusterkit_partitions_with_data_loss", help, lossy as u64);
    let shares =
        |part: fn(&NodeShare) -> u32| stats.nodes.iter().map(move |(node, share)| (node, part(share).into()));
    let help = "Number of partitions that each node leads.";
    text.values(GAUGE, "clusterkit_partition_leaders", help, "node_id", shares(|share| share.leaders));
    let help = "Number of partitions that each node holds, including those that it leads.";
    text.values(GAUGE, "clusterkit_partition_replicas", help, "node_id", shares(|share| share.replicas));
    text.value(GAUGE, "clusterkit_moves_running", "Running replica moves.", stats.moves.into());
    let state = ck.health().state;
    let states = [HealthState::Healthy, HealthState::Degraded, HealthState::Unavailable];
    let rows = states.map(|other| (other.as_str(), u64::from(other == state)));
    let help = "Health of the cluster as seen by this node: 1 for the current state, else 0.";
    text.values(GAUGE, "clusterkit_health", help, "state", rows);
}

fn write_control_plane(text: &mut MetricsText, ck: &ClusterKit) {
    let status = ck.protocol().control_plane();
    let is_controller = status.controller.as_ref() == Some(ck.node_id());
    text.value(GAUGE, "clusterkit_is_controller", "1 if this node is the controller.", is_controller.into());
    text.value(GAUGE, "clusterkit_raft_voters", "Voters of the control plane.", status.voters.len() as u64);
    text.value(GAUGE, "clusterkit_raft_term", "Raft term of the control plane.", status.term);
    let help = "Highest log index of the control plane that is known to be committed.";
    text.value(GAUGE, "clusterkit_raft_index_committed", help, status.index_committed);
    let help = "Highest log index of the control plane that is applied.";
    text.value(GAUGE, "clusterkit_raft_index_applied", help, status.index_applied);
    let counters = &ck.shared().counters;
    let help = "Control-plane operations that this node processed as controller.";
    let rows = [(OPERATION, counters.proposals.count())];
    text.values(COUNTER, "clusterkit_control_operations_total", help, "op", rows);
    let help = "Control-plane operations that failed or have an unknown outcome.";
    let rows = [(OPERATION, counters.proposals_failed.load(Ordering::Relaxed))];
    text.values(COUNTER, "clusterkit_control_operation_errors_total", help, "op", rows);
    let name = "clusterkit_control_operation_duration_seconds";
    text.family(HISTOGRAM, name, "Duration of control-plane operations.");
    text.histogram(name, &[("op", OPERATION)], &counters.proposals.value());
}

/// Writes sums over the running hooks. There are no time series per partition, because there may be many
/// partitions.
fn write_hooks(text: &mut MetricsText, ck: &ClusterKit) {
    let hooks = ck.protocol().hooks_in_progress();
    let overruns = ck.shared().counters.overruns.lock().clone();
    let rows = |counts: BTreeMap<Stage, u64>| {
        STAGES.map(|stage| (stage.as_str(), counts.get(&stage).copied().unwrap_or_default()))
    };
    let help = "Hooks of this node that passed their deadline.";
    text.values(COUNTER, "clusterkit_hook_overruns_total", help, "stage", rows(overruns));
    let (mut running, mut overdue) = (BTreeMap::new(), BTreeMap::new());
    let (mut bytes_copied, mut bytes_left) = (0_u64, 0_u64);
    for hook in hooks {
        *running.entry(hook.stage).or_default() += u64::from(hook.running);
        *overdue.entry(hook.stage).or_default() += u64::from(hook.overdue_since.is_some());
        let progress = hook.progress.unwrap_or_default();
        bytes_copied = bytes_copied.saturating_add(progress.bytes);
        let left = progress.bytes_total.map_or(0, |total| total.saturating_sub(progress.bytes));
        bytes_left = bytes_left.saturating_add(left);
    }
    let help = "Hooks that are running on this node.";
    text.values(GAUGE, "clusterkit_hooks_running", help, "stage", rows(running));
    let help = "Hooks of this node that have passed their deadline and aren't done.";
    text.values(GAUGE, "clusterkit_hooks_overdue", help, "stage", rows(overdue));
    let help = "Bytes copied so far by the running hooks of this node.";
    text.value(GAUGE, "clusterkit_hook_copied_bytes", help, bytes_copied);
    let help = "Bytes left to copy for the running hooks of this node that report a total.";
    text.value(GAUGE, "clusterkit_hook_remaining_bytes", help, bytes_left);
}

/// Writes the metrics of each partition.
pub(super) fn write_partitions(text: &mut MetricsText, topology: &Topology) {
    let rows = |value: fn(&Partition) -> u64| {
        topology.partitions.iter().map(move |record| (record.id.0.to_string(), value(record)))
    };
    let help = "Epoch of each partition.";
    text.values(GAUGE, "clusterkit_partition_epoch", help, "partition", rows(|record| record.epoch.0));
    let help = "Number of in-sync replicas of each partition.";
    let in_sync = rows(|record| record.in_sync.len() as u64);
    text.values(GAUGE, "clusterkit_partition_in_sync_replicas", help, "partition", in_sync);
    let help = "1 if the partition has a leader.";
    let led = rows(|record| record.leader.is_some().into());
    text.values(GAUGE, "clusterkit_partition_led", help, "partition", led);
}
