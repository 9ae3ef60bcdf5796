//! Messages about the start and the end of a node, as text or as JSON log lines.

use std::time::Duration;

use clusterkit::{ClusterKit, StartError};
use clusterkit_api::text::counted;
use clusterkit_server::logging;

use crate::config::{Cluster, Config, LogFormat};

/// The data for the messages.
#[derive(Debug, Clone)]
pub(super) struct StartedNode<'a> {
    pub(super) config: &'a Config,
    pub(super) node: &'a ClusterKit,
    pub(super) http_local: &'a str,
    pub(super) format: LogFormat,
}

impl StartedNode<'_> {
    /// Prints the settings of the node, before it joins its cluster.
    pub(super) fn announce(&self) {
        if self.format == LogFormat::Text {
            return logging::print(&self.block());
        }
        tracing::info!(
            version = env!("CARGO_PKG_VERSION"),
            node = %self.node.node_id(),
            settings = %self.config.sources,
            data_dir = %self.config.data_dir.display(),
            store = %self.node.protocol().store_id(),
            public_addr = self.node.protocol().public_addr(),
            http_local = self.http_local,
            node_addr = self.node.protocol().node_addr(),
            cluster_name = %self.config.cluster_name,
            seeds = %self.config.settings.seeds.join(","),
            security = security_text(self.config),
            "starting"
        );
    }

    /// Reports that the node is ready.
    pub(super) fn ready(&self, took: Duration) {
        let topology = self.node.topology();
        let cluster = topology.cluster.as_ref();
        let (cluster, name) =
            cluster.map_or_default(|cluster| (cluster.id.to_string(), cluster.name.as_str()));
        // The controller may not have recorded this node's first heartbeat yet.
        let others = self.node.nodes().iter().filter(|node| node.id != *self.node.node_id()).count();
        let (milliseconds, nodes) = (took.as_millis(), others + 1);
        if self.format == LogFormat::Json {
            tracing::info!(%cluster, cluster_name = name, nodes, "ready in {milliseconds} ms");
            return;
        }
        let alive = counted(nodes, "node");
        logging::print(&format!("ready in {milliseconds} ms: cluster {cluster} ({name:?}), {alive} alive"));
    }

    /// Reports why the node has ended: it was stopped, or it was drained and has left the cluster. In the
    /// second case, the JSON log already has a message.
    pub(super) async fn ended(&self) {
        match (self.node.ready().await, self.format) {
            (Err(StartError::Left), LogFormat::Text) => logging::print("this node has left the cluster"),
            (Err(StartError::Left), LogFormat::Json) => {}
            _ => tracing::info!("stopped"),
        }
    }

    fn block(&self) -> String {
        let (config, node) = (self.config, self.node);
        let mut block = format!("clusterkit {} {}\n", env!("CARGO_PKG_VERSION"), node.node_id());
        let mut row = |name: &str, text: &str| block.push_str(&format!("  {name:<9} {text}\n"));
        row("settings", &config.sources.to_string());
        row("data", &format!("{}, store {}", config.data_dir.display(), node.protocol().store_id()));
        row("clients", &address_text(self.http_local, &node.protocol().public_addr()));
        row("nodes", &address_text(&config.listen, &node.protocol().node_addr()));
        row("cluster", &format!("{:?}, {}", config.cluster_name, intent(config)));
        row("security", security_text(config));
        block
    }
}

fn security_text(config: &Config) -> &'static str {
    match (config.settings.insecure, config.settings.trust_local) {
        (Some(true), _) => "none: anyone who reaches this node controls the cluster",
        (_, Some(false)) => "every connection needs a token or a certificate",
        _ => "this machine is trusted; other machines need TLS and a token",
    }
}

fn address_text(local: &str, advertised: &str) -> String {
    if local == advertised { local.to_owned() } else { format!("{local}, advertised as {advertised}") }
}

/// Describes how a node without a cluster finds or forms one.
fn intent(config: &Config) -> String {
    let seeds = config.settings.seeds.join(", ");
    if let Some(Cluster(cluster)) = config.settings.cluster_id {
        return format!("joins only cluster {cluster}");
    }
    match config.expect {
        Some(1) => "formed by this node".to_owned(),
        None if config.settings.seeds.is_empty() => "formed by this node".to_owned(),
        Some(count) => format!("formed by {count} nodes, seeds {seeds}"),
        None => format!("joins through {seeds}"),
    }
}
