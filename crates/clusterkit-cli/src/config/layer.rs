//! The schema of all settings, shared by files, environment variables and command line options.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::Args;
use clusterkit::{KeyHash, Strategy};
use serde::Deserialize;

use super::value::{self, ByteSize, Cluster, LogFormat, MetadataEntry, Role, Span};

/// The settings of one source. In a file, the keys are the names of the fields. In the environment, the names
/// are in capitals after `CK_`. On the command line, they have dashes. A setting that is missing in one
/// source is taken from the source with the next lower priority.
///
/// `clusterkit serve --help` shows the comments of the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Layer {
    /// Id of this node, unique in the cluster; it can never change. Required
    #[arg(long, value_name = "ID")]
    pub(crate) node_id: Option<String>,
    /// Listen address for clients: HTTP, gRPC and metrics [default: 127.0.0.1:8080]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http_addr: Option<String>,
    /// Second listen address with the same services, for clients that need a separate gRPC port [default:
    /// none]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) grpc_addr: Option<String>,
    /// Listen address for connections from other nodes [default: 127.0.0.1:7000]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Address that other nodes use to connect to this node, if it differs from --listen [default: --listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Address that clients use to connect to this node, if it differs from --http-addr [default:
    /// --http-addr]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise_http: Option<String>,
    /// Further host names of the public port, separated by commas, as in kv.example.com or *.example.com; IP
    /// addresses, localhost, the node id and advertised names are always allowed
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[serde(default, deserialize_with = "value::null_as_empty")]
    pub(crate) allowed_hosts: Vec<String>,
    /// Maximum number of connections from one IP address to a public port; raise it behind a load balancer [default: 512]
    #[arg(long, value_name = "N")]
    pub(crate) connections_per_address: Option<NonZeroUsize>,
    /// Data directory; never share it between nodes or clusters [default: ./clusterkit-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Size of the memory cache that all partitions share [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) cache_size: Option<ByteSize>,
    /// Memory for the requests and responses of all clients, at least 192MiB; a client that holds half is refused [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) request_memory: Option<ByteSize>,
    /// Number of tasks that share the partitions of this node: 1, 2, 4, 8 or 16 [default: half of the cores]
    #[arg(long, value_name = "N")]
    pub(crate) shards: Option<usize>,
    /// Free disk space below which writes that add data are refused [default: 192MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) disk_reserve: Option<ByteSize>,
    /// Size of each file of the log, 8MiB to 64MiB; an empty node has three such files [default: 64MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) segment_size: Option<ByteSize>,
    /// Name of the cluster; nodes with another cluster name cannot join [default: clusterkit-cluster]
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster_name: Option<String>,
    /// Id of the existing cluster to join, as shown by status; prevents the node from forming a new cluster
    #[arg(long, value_name = "ID")]
    pub(crate) cluster_id: Option<Cluster>,
    /// Addresses of other nodes, separated by commas; one reachable node is enough to join
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[serde(default, deserialize_with = "value::null_as_empty")]
    pub(crate) seeds: Vec<String>,
    /// Number of nodes that form a new cluster together; must be the same on all of them
    #[arg(long, value_name = "N")]
    pub(crate) expect: Option<u32>,
    /// Form a new cluster with only this node, like --expect 1 [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = value::switch)]
    pub(crate) bootstrap: Option<bool>,
    /// Number of partitions; cannot change after the cluster has formed [default: 64]
    #[arg(long, value_name = "N")]
    pub(crate) partitions: Option<u32>,
    /// Number of replicas of each partition, including the leader [default: 3]
    #[arg(long, value_name = "N")]
    pub(crate) replication_factor: Option<u32>,
    /// Number of replicas that must store a write before it is acknowledged [default: half of the replicas,
    /// rounded up]
    #[arg(long, value_name = "N")]
    pub(crate) min_in_sync: Option<u32>,
    /// Hash function that assigns keys to partitions: crc16-slots, fnv1a32, md5-be32, sha256-be32 or xxh3-64;
    /// cannot change after the cluster has formed [default: crc16-slots]
    #[arg(long, value_name = "NAME")]
    pub(crate) key_hash: Option<KeyHash>,
    /// Initial assignment of partitions to nodes: balanced, ring, rendezvous or round-robin [default:
    /// balanced]
    #[arg(long, value_name = "NAME")]
    pub(crate) strategy: Option<Strategy>,
    /// Failure domain, such as a rack; replicas of a partition are placed in different zones if possible
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// Weight of this node, 1 to 1000; a node with twice the weight gets twice the partitions [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) weight: Option<u32>,
    /// Role in the control plane; a learner never votes [default: voter]
    #[arg(long, value_name = "ROLE", ignore_case = true)]
    pub(crate) role: Option<Role>,
    /// Place no replicas on this node [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = value::switch)]
    pub(crate) no_data: Option<bool>,
    /// Metadata entry that is displayed with the node; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = value::pair)]
    #[serde(default, deserialize_with = "value::pairs_of_map")]
    pub(crate) metadata: Vec<MetadataEntry>,
    /// Interval between heartbeats [default: 200ms]
    #[arg(long, value_name = "TIME")]
    pub(crate) heartbeat: Option<Span>,
    /// Time without heartbeats after which a node is dead and loses its leaderships [default: 1s]
    #[arg(long, value_name = "TIME")]
    pub(crate) dead_after: Option<Span>,
    /// Time after which the replicas of a dead node are rebuilt on other nodes [default: 30s]
    #[arg(long, value_name = "TIME")]
    pub(crate) gone_after: Option<Span>,
    /// Time without membership changes and manual moves before the load is balanced [default: 5s]
    #[arg(long, value_name = "TIME")]
    pub(crate) rebalance_delay: Option<Span>,
    /// Maximum rate at which this node sends full copies of partitions, per second [default: 64MiB]
    #[arg(long, value_name = "SIZE")]
    pub(crate) copy_rate: Option<ByteSize>,
    /// Maximum time to find and join the cluster before the start fails [default: 2m]
    #[arg(long, value_name = "TIME")]
    pub(crate) join_timeout: Option<Span>,
    /// Time that /readyz returns 503 before the public port closes, so that load balancers notice the stop
    /// [default: 5s]
    #[arg(long, value_name = "TIME")]
    pub(crate) shutdown_delay: Option<Span>,
    /// Maximum duration of an orderly stop, in addition to --shutdown-delay [default: 30s]
    #[arg(long, value_name = "TIME")]
    pub(crate) grace: Option<Span>,
    /// Log level: error, warn, info, debug, trace or off, optionally per module, as in info,openraft=debug
    /// [default: info]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
    /// Log format [default: text on a terminal, otherwise json]
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    pub(crate) log_format: Option<LogFormat>,
    /// File with the token of `token create --join` or `--founding`, or - for standard input; the token can also be
    /// in CK_JOIN_TOKEN
    #[arg(long, value_name = "FILE")]
    pub(crate) join_token_file: Option<PathBuf>,
    /// Accept connections from this machine without credentials, as those of an administrator [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = value::switch)]
    pub(crate) trust_local: Option<bool>,
    /// Lifetime of the certificates that this node issues for itself [default: 720h]
    #[arg(long, value_name = "TIME")]
    pub(crate) cert_lifetime: Option<Span>,
    /// Your own certificate for this node, in PEM format, instead of one of the cluster's CA
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Certificates of the CAs that have signed the --tls-cert of all nodes
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Your own certificate for the public port, in PEM format [default: the certificate of the node]
    #[arg(long, value_name = "FILE")]
    pub(crate) public_cert: Option<PathBuf>,
    /// Private key of --public-cert
    #[arg(long, value_name = "FILE")]
    pub(crate) public_key: Option<PathBuf>,
    /// Turn off TLS, tokens and permissions; anyone who reaches the node controls the cluster [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = value::switch)]
    pub(crate) insecure: Option<bool>,

    #[arg(skip)]
    pub(super) cluster: Option<ClusterBlock>,
    #[arg(skip)]
    pub(super) server: Option<ServerBlock>,
    #[arg(skip)]
    pub(super) storage: Option<StorageBlock>,
}

/// The block `cluster` in the nested form of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterBlock {
    pub(super) enabled: Option<bool>,
    node_id: Option<String>,
    raft_addr: Option<String>,
    bootstrap: Option<bool>,
    #[serde(default, deserialize_with = "value::null_as_empty")]
    seed_nodes: Vec<String>,
    replication: Option<u32>,
}

/// The block `server` in the nested form of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ServerBlock {
    http_addr: Option<String>,
    grpc_addr: Option<String>,
}

/// The block `storage` in the nested form of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StorageBlock {
    data_dir: Option<PathBuf>,
}

impl Layer {
    /// Merges two layers. Settings of this layer take precedence over those of `lower`. Metadata entries of
    /// both layers are combined.
    pub(crate) fn over(self, lower: Self) -> Self {
        // `bootstrap` means `expect: 1`, so a layer that sets one of the two overrides both. But `bootstrap: false`
        // doesn't contradict a larger `expect`.
        let (expect, bootstrap) = match (self.expect, self.bootstrap) {
            (None, None) => (lower.expect, lower.bootstrap),
            (None, Some(false)) => (lower.expect.filter(|count| *count != 1), Some(false)),
            stated => stated,
        };
        let seeds = if self.seeds.is_empty() { lower.seeds } else { self.seeds };
        let allowed_hosts =
            if self.allowed_hosts.is_empty() { lower.allowed_hosts } else { self.allowed_hosts };
        let metadata = lower.metadata.into_iter().chain(self.metadata).collect();
        /// Takes the settings in brackets from `lower` if `self` doesn't have them.
        macro_rules! merged {
            ([$($setting:ident)+], $($rest:tt)+) => {
                Self { $($setting: self.$setting.or(lower.$setting),)+ $($rest)+ }
            };
        }
        merged!(
            [
                node_id http_addr grpc_addr listen advertise advertise_http data_dir cache_size request_memory shards disk_reserve
                cluster_name cluster_id partitions replication_factor min_in_sync key_hash strategy zone weight role
                no_data heartbeat dead_after gone_after rebalance_delay copy_rate join_timeout shutdown_delay grace
                log_level log_format join_token_file trust_local cert_lifetime tls_cert tls_key tls_ca public_cert public_key
                insecure segment_size connections_per_address
            ],
            allowed_hosts, expect, bootstrap, seeds, metadata, cluster: None, server: None, storage: None
        )
    }

    /// Moves the settings of the nested blocks to the top level. A top-level key takes precedence over a
    /// nested key.
    pub(super) fn unfolded(mut self) -> Self {
        let cluster = self.cluster.take().unwrap_or_default();
        let server = self.server.take().unwrap_or_default();
        let storage = self.storage.take().unwrap_or_default();
        let nested = Self {
            node_id: cluster.node_id,
            listen: cluster.raft_addr,
            // In the nested form, `bootstrap: false` means that the node joins through its seeds.
            bootstrap: cluster.bootstrap.filter(|bootstrap| *bootstrap),
            seeds: cluster.seed_nodes,
            replication_factor: cluster.replication,
            http_addr: server.http_addr,
            grpc_addr: server.grpc_addr,
            data_dir: storage.data_dir,
            ..Self::default()
        };
        self.over(nested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    #[test]
    fn settings_of_the_upper_layer_take_precedence() {
        let lower = Layer { node_id: text("low"), zone: text("low"), weight: Some(1), ..Layer::default() };
        let upper =
            Layer { node_id: text("up"), weight: Some(2), role: Some(Role::Learner), ..Layer::default() };
        let expect = Layer {
            node_id: text("up"),
            zone: text("low"),
            weight: Some(2),
            role: Some(Role::Learner),
            ..Layer::default()
        };
        assert_eq!(upper.over(lower), expect);
    }

    #[test]
    fn lists_are_replaced_and_metadata_is_combined() {
        let seeds = |seed: &str| Layer { seeds: vec![seed.to_owned()], ..Layer::default() };
        assert_eq!(seeds("a:1").over(seeds("b:1")).seeds, ["a:1"]);
        assert_eq!(Layer::default().over(seeds("b:1")).seeds, ["b:1"]);
        let pairs = |pair: (&str, &str)| Layer {
            metadata: vec![(pair.0.to_owned(), pair.1.to_owned())],
            ..Layer::default()
        };
        let both = pairs(("rack", "2")).over(pairs(("rack", "1"))).metadata;
        assert_eq!(
            both.last().map(|(_, value)| value.as_str()),
            Some("2"),
            "the upper layer takes precedence"
        );
    }

    #[test]
    fn expect_and_bootstrap_override_each_other() {
        let check = |upper: (Option<u32>, Option<bool>), lower: (Option<u32>, Option<bool>), expect| {
            let layer = |(expect, bootstrap)| Layer { expect, bootstrap, ..Layer::default() };
            let merged = layer(upper).over(layer(lower));
            assert_eq!((merged.expect, merged.bootstrap), expect, "{upper:?} over {lower:?}");
        };
        check((Some(3), None), (None, Some(true)), (Some(3), None));
        check((None, Some(true)), (Some(3), None), (None, Some(true)));
        check((None, Some(false)), (None, Some(true)), (None, Some(false)));
        check((None, Some(false)), (Some(3), None), (Some(3), Some(false)));
        check((None, Some(false)), (Some(1), None), (None, Some(false)));
        check((None, None), (None, Some(true)), (None, Some(true)));
        check((None, None), (Some(3), None), (Some(3), None));
    }
}
