//! Settings of a node, their validation, and starting the node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::control::ControllerConfig;
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::{ClusterId, NodeId, PartitionId, ReplicaUid, StoreId};
use clusterkit_core::limits::{
    CLUSTER_NAME_BYTES_MAX, EXPECT_MAX, METADATA_ENTRIES_MAX, PARTITIONS_MAX, REPLICATION_FACTOR_MAX,
    TEXT_BYTES_MAX, WEIGHT_MAX,
};
use clusterkit_core::placement::Strategy;
use clusterkit_core::topology::{Node, RaftRole};
use clusterkit_storage::disk::{Disk, RealDisk};
use clusterkit_storage::worker::IoMode;
use hyper::header::HeaderValue;
#[cfg(any(test, feature = "testing"))]
use tokio::sync::watch;

use crate::error::{BoxError, InvalidSettings, StartError};
use crate::handle::ClusterKit;
use crate::hooks::{AnyHandler, HookConfig, HookResult, NoData, PartitionHandler, PartitionHooks};
use crate::messages::{self, MessageHandler};
use crate::metrics::{Metric, MetricSource};
use crate::net::{BoxFuture, Clock, Net, SystemClock, TcpNet};
#[cfg(any(test, feature = "faults"))]
use crate::net::{FaultNet, FaultSwitch};
use crate::security::Security;

/// Default address for connections from other nodes. Only reachable from this machine.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:7000";
/// Default data directory.
pub const DATA_DIR_DEFAULT: &str = "./clusterkit-data";
/// Default cluster name.
pub const CLUSTER_NAME_DEFAULT: &str = "clusterkit-cluster";
/// Default memory for the requests and responses of the public port, in bytes.
pub const REQUEST_MEMORY_BYTES_DEFAULT: usize = 256 << 20;
/// Minimum memory for requests and responses, in bytes. One client gets half of it. A read with a larger response, such as
/// a graph query whose strings need many escapes in JSON, fails with `too_large`.
pub const REQUEST_MEMORY_BYTES_MIN: usize = 192 << 20;
/// Default time that a node searches for its cluster before [`Builder::start`] fails.
pub const JOIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(120);
/// Longer timeouts are cut to this one, so that adding them to the current time can't overflow.
const TIMEOUT_MAX: Duration = Duration::from_hours(365 * 24);

/// Configures and starts a node. The node id and the public address are required; everything else has a
/// default.
///
/// ```no_run
/// # async fn example() -> Result<(), clusterkit::StartError> {
/// let ck = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080").start().await?;
/// println!("{:?}", ck.partition(b"user:1"));
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    pub(crate) settings: Settings,
    open_storage: Option<OpenStorage>,
}

/// Opens the program's own storage, and returns the damaged replicas.
pub(crate) type OpenStorage =
    Box<dyn FnOnce(&Path, &EarlierRun) -> Result<BTreeMap<PartitionId, ReplicaUid>, BoxError> + Send>;

/// Information about earlier runs of a node, passed to the function of [`Builder::open_storage`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EarlierRun {
    /// Replicas of which the program may have stored data.
    pub replicas: BTreeMap<PartitionId, ReplicaUid>,
    /// True if this node formed its cluster alone. Other nodes may have joined since. False if the node
    /// formed the cluster together with others, joined an existing one, or never was a member of a cluster.
    pub founded_alone: bool,
    /// Random id of the data directory. Store it with the program's data, and refuse data with another id: that data is
    /// from another node or cluster, whose replicas can have the same uids.
    pub store: StoreId,
}

impl Default for EarlierRun {
    fn default() -> Self {
        Self { replicas: BTreeMap::new(), founded_alone: false, store: StoreId(0) }
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("node", &self.settings.node).finish_non_exhaustive()
    }
}

/// All settings of a node. The methods of [`Builder`] document each of them.
pub(crate) struct Settings {
    pub(crate) node: String,
    pub(crate) public_addr: String,
    pub(crate) listen: String,
    pub(crate) advertise: Option<String>,
    pub(crate) allowed_hosts: Vec<String>,
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "pages use the public port"))]
    pub(crate) exposed_headers: HeaderValue,
    /// `None` if the node is insecure.
    pub(crate) security: Option<Security>,
    pub(crate) request_memory_bytes: usize,
    pub(crate) data_dir: PathBuf,
    pub(crate) cluster_name: String,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) seeds: Vec<String>,
    pub(crate) expect: Option<u32>,
    pub(crate) partitions: Option<u32>,
    pub(crate) replication_factor: Option<u32>,
    pub(crate) min_in_sync: Option<u32>,
    pub(crate) key_hash: Option<KeyHash>,
    pub(crate) strategy: Option<Strategy>,
    pub(crate) zone: Option<String>,
    pub(crate) weight: u32,
    pub(crate) role: RaftRole,
    pub(crate) holds_data: bool,
    pub(crate) metadata: BTreeMap<String, String>,
    pub(crate) controller: ControllerConfig,
    pub(crate) join_timeout: Duration,
    #[cfg(feature = "http")]
    pub(crate) connections_max: usize,
    #[cfg(feature = "http")]
    pub(crate) connections_per_address: usize,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) net: Arc<dyn Net>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) io: IoMode,
    pub(crate) software: String,
    pub(crate) handler: Arc<dyn AnyHandler>,
    pub(crate) hooks: HookConfig,
    pub(crate) messages: Option<Arc<dyn messages::AnyHandler>>,
    /// Sources of the metrics of the embedding program.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "metrics are served over HTTP"))]
    pub(crate) metrics: Vec<MetricSource>,
    pub(crate) in_memory: bool,
    /// Names of the callbacks that were set and of which a node has only one, with repetitions.
    callbacks_set: Vec<&'static str>,
    /// Replicas that the opening step reported as damaged.
    pub(crate) replicas_damaged: BTreeMap<PartitionId, ReplicaUid>,
}

impl Builder {
    pub(crate) fn new(node: &str, public_addr: &str) -> Self {
        Self {
            settings: Settings {
                node: node.to_owned(),
                public_addr: public_addr.to_owned(),
                listen: LISTEN_DEFAULT.to_owned(),
                advertise: None,
                allowed_hosts: Vec::new(),
                exposed_headers: HeaderValue::from_static("etag"),
                security: Some(Security::default()),
                request_memory_bytes: REQUEST_MEMORY_BYTES_DEFAULT,
                data_dir: PathBuf::from(DATA_DIR_DEFAULT),
                cluster_name: CLUSTER_NAME_DEFAULT.to_owned(),
                cluster: None,
                seeds: Vec::new(),
                expect: None,
                partitions: None,
                replication_factor: None,
                min_in_sync: None,
                key_hash: None,
                strategy: None,
                zone: None,
                weight: 1,
                role: RaftRole::Voter,
                holds_data: true,
                metadata: BTreeMap::new(),
                controller: ControllerConfig::default(),
                join_timeout: JOIN_TIMEOUT_DEFAULT,
                #[cfg(feature = "http")]
                connections_max: usize::MAX,
                #[cfg(feature = "http")]
                connections_per_address: crate::http::limits::CONNECTIONS_PER_ADDRESS_DEFAULT,
                clock: Arc::new(SystemClock),
                net: Arc::new(TcpNet),
                disk: Arc::new(RealDisk::default()),
                io: IoMode::Threads,
                software: env!("CARGO_PKG_VERSION").to_owned(),
                handler: Arc::new(NoData),
                hooks: HookConfig::default(),
                messages: None,
                metrics: Vec::new(),
                in_memory: false,
                callbacks_set: Vec::new(),
                replicas_damaged: BTreeMap::new(),
            },
            open_storage: None,
        }
    }

    /// Sets the address on which this node listens for other nodes, as `host:port`. Default
    /// [`LISTEN_DEFAULT`]. Port 0 chooses a free port.
    pub fn listen(mut self, addr: &str) -> Self {
        addr.clone_into(&mut self.settings.listen);
        self
    }

    /// Sets the address under which other nodes reach this node. Default: the listen address. If the host is
    /// unspecified (`:7000`, `0.0.0.0:7000`), the node uses the local address of its connection to a seed,
    /// or else that of its default route.
    pub fn advertise(mut self, addr: &str) -> Self {
        self.settings.advertise = Some(addr.to_owned());
        self
    }

    /// Sets further host names under which clients reach the public port, such as the name of a load balancer.
    /// `*.example.com` stands for all names below a domain, and `*` for all names.
    ///
    /// The node always answers to IP addresses, `localhost`, its id, and the hosts of its own addresses. It refuses other
    /// names, because a web page could make its own name resolve to the node (DNS rebinding). The certificate of the node has
    /// these names too, but in TLS, `*.example.com` covers only one further label, and `*` covers nothing.
    pub fn allowed_hosts<S: Into<String>>(mut self, hosts: impl IntoIterator<Item = S>) -> Self {
        // Without brackets, the last group of an IPv6 address would be read as a port.
        let hosts = hosts.into_iter().map(Into::into);
        self.settings.allowed_hosts = hosts
            .map(|host| if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host })
            .collect();
        self
    }

    /// Sets the response headers that the program's admin page may read if it was loaded from another node, as the
    /// value of `access-control-expose-headers`. Default `etag`.
    pub fn exposed_headers(mut self, names: HeaderValue) -> Self {
        self.settings.exposed_headers = names;
        self
    }

    /// Sets how connections are encrypted and authenticated; see [`security`](crate::security).
    pub fn security(mut self, security: Security) -> Self {
        self.settings.security = Some(security);
        self
    }

    /// Turns off TLS, tokens and permissions: anyone who reaches a port of the node controls the cluster. Use it on all
    /// nodes or on none, and only in a network in which you trust every machine.
    pub fn insecure(mut self) -> Self {
        self.settings.security = None;
        self
    }

    /// Sets how much memory the requests and responses of the public port may hold together, in bytes. Default
    /// [`REQUEST_MEMORY_BYTES_DEFAULT`], at least [`REQUEST_MEMORY_BYTES_MIN`]. If one client holds half, its further
    /// requests fail with status 429. Large frames count, too, while they arrive from other nodes. Raise it if clients send
    /// many large values at a time.
    pub fn request_memory_bytes(mut self, bytes: usize) -> Self {
        self.settings.request_memory_bytes = bytes.max(REQUEST_MEMORY_BYTES_MIN);
        self
    }

    /// Sets the directory for the node's durable state. Default [`DATA_DIR_DEFAULT`]. A data directory
    /// belongs to one node of one cluster.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.data_dir = dir.into();
        self
    }

    /// Sets the name of the cluster. Default [`CLUSTER_NAME_DEFAULT`]. Nodes with different cluster names
    /// never join each other.
    pub fn cluster_name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.settings.cluster_name);
        self
    }

    /// Sets the id of the existing cluster that this node belongs to. The node then never forms a cluster,
    /// joins no other cluster, and refuses a data directory of another cluster.
    ///
    /// Without this setting, nodes that all start with empty data directories form a new cluster, even if
    /// they belonged to one before.
    pub fn cluster_id(mut self, cluster: ClusterId) -> Self {
        self.settings.cluster = Some(cluster);
        self
    }

    /// Sets the addresses of other nodes, through which this node finds its cluster. Node addresses and
    /// public addresses both work, and one reachable seed is enough. Without seeds, the node forms a cluster
    /// of its own.
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.settings.seeds = seeds.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how many nodes form the cluster together. All of them need the same number. Without this setting,
    /// a node with seeds only joins an existing cluster, and a node without seeds forms a cluster alone.
    pub fn expect(mut self, nodes: u32) -> Self {
        self.settings.expect = Some(nodes);
        self
    }

    /// Sets the number of partitions. Default 64. The number is fixed when the cluster forms; a node that
    /// joins later with another number is refused.
    pub fn partitions(mut self, count: u32) -> Self {
        self.settings.partitions = Some(count);
        self
    }

    /// Sets the number of replicas of each partition, including the leader. Default 3. Only used when the
    /// cluster forms; [`set_replication_factor`](crate::Admin::set_replication_factor) changes it later.
    pub fn replication_factor(mut self, replicas: u32) -> Self {
        self.settings.replication_factor = Some(replicas);
        self
    }

    /// Sets how many replicas must have a write before it is acknowledged. Default: half of the replicas,
    /// rounded up. Only used when the cluster forms; [`set_min_in_sync`](crate::Admin::set_min_in_sync)
    /// changes it later.
    ///
    /// With 2 of 3 replicas, every acknowledged write is on at least 2 disks, and a partition that loses two
    /// nodes rejects writes until another node has a replica. With 1, the partition accepts writes again at
    /// once, but writes from that period are lost if the last disk fails too. If the dead nodes don't return
    /// and no other node can take a replica, the cluster lowers the default, but never a value that is set
    /// here. The value in effect is at most the number of replicas and of nodes with data, so a cluster of one node
    /// acknowledges writes that are on one disk. After a recovery or an accepted loss of data, it is 1 until other
    /// replicas have caught up.
    pub fn min_in_sync(mut self, replicas: u32) -> Self {
        self.settings.min_in_sync = Some(replicas);
        self
    }

    /// Sets the function that maps keys to partitions. Default: CRC16 slots. The function is fixed when the
    /// cluster forms; a node that joins later with another function is refused.
    pub fn key_hash(mut self, key_hash: KeyHash) -> Self {
        self.settings.key_hash = Some(key_hash);
        self
    }

    /// Sets how partitions are first distributed over the nodes. Default: balanced. Only used when the
    /// cluster forms.
    pub fn strategy(mut self, strategy: Strategy) -> Self {
        self.settings.strategy = Some(strategy);
        self
    }

    /// Sets the failure domain of this node, such as a rack or an availability zone. Replicas of a partition
    /// are placed in different zones if possible.
    pub fn zone(mut self, zone: &str) -> Self {
        self.settings.zone = Some(zone.to_owned());
        self
    }

    /// Sets this node's share of the partitions relative to other nodes, from 1 to 1,000. Default 1.
    pub fn weight(mut self, weight: u32) -> Self {
        self.settings.weight = weight;
        self
    }

    /// Sets whether this node may vote in the control plane. Default: it may.
    pub fn role(mut self, role: RaftRole) -> Self {
        self.settings.role = role;
        self
    }

    /// Sets whether partitions are placed on this node. Default `true`. A voter that holds no data is a
    /// witness.
    pub fn holds_data(mut self, holds: bool) -> Self {
        self.settings.holds_data = holds;
        self
    }

    /// Adds a key and a value that are shown with this node. ClusterKit never interprets them. At most 64
    /// entries.
    pub fn metadata(mut self, key: &str, value: &str) -> Self {
        self.settings.metadata.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Sets the timeouts and limits of the controller. Use the same values on every node, since any node may
    /// become the controller.
    pub fn controller(mut self, config: ControllerConfig) -> Self {
        self.settings.controller = config;
        self
    }

    /// Sets how long the node searches for its cluster before [`start`](Self::start) fails with the response
    /// of each seed. Default: two minutes; at most a year. A node that is already a member waits without a limit.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.settings.join_timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Lowers the number of connections that each port of `http::serve` accepts. Default and maximum: 10,000. Keep it well
    /// below the process's limit of open files, because a node stops if it can't open a file.
    #[cfg(feature = "http")]
    pub fn connections_max(mut self, count: usize) -> Self {
        self.settings.connections_max = count;
        self
    }

    /// Sets the number of connections that each port of `http::serve` accepts from one IP address, other than loopback.
    /// Default: 512; at least 1, and at most seven eighths of the port's limit. Raise it if a load balancer connects on behalf of
    /// many clients: while all its connections are busy, the node refuses the next one, whichever client it is for. A secure node
    /// instead closes a connection that has never had a valid credential, even during a request.
    #[cfg(feature = "http")]
    pub fn connections_per_address(mut self, count: usize) -> Self {
        self.settings.connections_per_address = count.max(1);
        self
    }

    /// Sets the software version that is shown for this node. Default: the version of this library. Programs
    /// that embed the library can show their own version.
    pub fn software(mut self, version: &str) -> Self {
        version.clone_into(&mut self.settings.software);
        self
    }

    /// Sets the handler that manages this node's replicas. Its hooks are awaited before a replica
    /// or a leadership moves; see [`hooks`](crate::hooks). Without a handler, every move proceeds
    /// immediately.
    ///
    /// A node has one handler, which [`partition_hooks`](Self::partition_hooks) and
    /// [`on_partition_change`](Self::on_partition_change) set, too. With a second handler, the start fails with
    /// [`InvalidSettings::SetTwice`].
    pub fn handler(mut self, handler: Arc<impl PartitionHandler>) -> Self {
        self.settings.handler = handler;
        self.settings
            .callbacks_set
            .push("the partition handler (handler, partition_hooks or on_partition_change)");
        self
    }

    /// Sets a single hook instead of a handler. Its arguments are the handle of this node, the partition, the
    /// node to copy from, and the node to copy to.
    ///
    /// On the node that receives the copy the hook is awaited, and the copy counts as complete once the hook returns
    /// `Ok`. For a new replica, it is also called on all other nodes, for information only. After a restart, it is called
    /// without a source for each replica that is still in sync: keep the existing data.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), clusterkit::StartError> {
    /// let ck = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080")
    ///     .on_partition_change(|ck, partition, copy_from, copy_to| async move {
    ///         if let (Some(source), true) = (copy_from, copy_to.id == *ck.node_id()) {
    ///             println!("copying {partition} from {}", source.public_addr);
    ///         }
    ///         Ok(())
    ///     })
    ///     .start()
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn on_partition_change<F, R>(self, hook: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId, Option<Arc<Node>>, Arc<Node>) -> R + Send + Sync + 'static,
        R: Future<Output = HookResult> + Send + 'static,
    {
        self.partition_hooks(PartitionHooks::new().on_partition_change(hook))
    }

    /// Sets separate hooks instead of a handler. All of them are optional.
    pub fn partition_hooks(self, hooks: PartitionHooks) -> Self {
        self.handler(Arc::new(hooks))
    }

    /// Sets the deadlines of hooks and the number of replicas that are copied at the same time.
    /// Durations above a year count as a year.
    pub fn hook_config(mut self, mut config: HookConfig) -> Self {
        for duration in [
            &mut config.prepare_deadline,
            &mut config.catch_up_deadline,
            &mut config.seal_deadline,
            &mut config.activate_deadline,
            &mut config.release_deadline,
            &mut config.cancel_grace,
            &mut config.retry_min,
            &mut config.retry_max,
        ] {
            *duration = TIMEOUT_MAX.min(*duration);
        }
        self.settings.hooks = config;
        self
    }

    /// Sets the handler for messages from the programs on other nodes; see [`messages`](crate::messages).
    /// Without a handler, senders of requests get an error. With a second handler, the start fails with
    /// [`InvalidSettings::SetTwice`].
    pub fn messages(mut self, handler: Arc<impl MessageHandler>) -> Self {
        self.settings.messages = Some(handler);
        self.settings.callbacks_set.push("the message handler");
        self
    }

    /// Adds a source of metrics of the embedding program. It is called at every scrape, and its metrics are
    /// exported after the node's own [metrics](crate::metrics). The function must not block: return values
    /// from memory. Can be called several times to add several sources.
    pub fn metrics(mut self, source: impl Fn() -> Vec<Metric> + Send + Sync + 'static) -> Self {
        self.settings.metrics.push(Box::new(source));
        self
    }

    /// Declares that the program keeps its partitions in memory only. Without this setting, a restarted node
    /// counts as having kept its data, and may lead with an empty storage.
    ///
    /// With it, every start of the node is treated like the loss of its disk: its replicas are new and empty,
    /// and [`catch_up`](PartitionHandler::catch_up) copies them from the other nodes before they count. An
    /// acknowledged write survives as long as one in-sync replica of its partition is running. So restart one
    /// node after the other. In between, wait until the restarted node is ready, and then until it reports a
    /// healthy cluster. If all in-sync replicas of a partition have restarted, it has no leader until an
    /// operator [accepts the loss](crate::Admin::accept_loss).
    pub fn in_memory(mut self) -> Self {
        self.settings.in_memory = true;
        self
    }

    /// Sets a function that opens the program's own storage. It is called once, on a thread that may block,
    /// before the node contacts any other node. Its arguments are the data directory, which is already locked
    /// and belongs to this node, and information about an [earlier run](EarlierRun). With a second function, the
    /// start fails with [`InvalidSettings::SetTwice`].
    ///
    /// The function returns the replicas that it found damaged, each with its uid. They are replaced by new,
    /// empty replicas with other uids before any hook is called for them, and cannot lead until they have
    /// caught up. A replica that already has another uid is left alone. If there are more than 1,024 damaged
    /// replicas, the node reports all of its data as possibly damaged, so that none of its replicas is
    /// elected unchecked, and reports the remaining ones after it has started. Report damage that is found
    /// later with [`Protocol::report_damaged`](crate::Protocol::report_damaged).
    ///
    /// The replicas listed in [`EarlierRun`] were recorded before the first hook of each was called, and are
    /// removed from the list after the last one. So if the storage is empty although replicas are listed, its
    /// data was lost, and all of these replicas are damaged.
    ///
    /// ```no_run
    /// # use std::collections::BTreeMap;
    /// # async fn example() -> Result<(), clusterkit::StartError> {
    /// let ck = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080")
    ///     .open_storage(|data_dir, _earlier| {
    ///         std::fs::create_dir_all(data_dir.join("partitions"))?;
    ///         Ok(BTreeMap::new())
    ///     })
    ///     .start()
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn open_storage<F>(mut self, step: F) -> Self
    where
        F: FnOnce(&Path, &EarlierRun) -> Result<BTreeMap<PartitionId, ReplicaUid>, BoxError> + Send + 'static,
    {
        self.open_storage = Some(Box::new(step));
        self.settings.callbacks_set.push("open_storage");
        self
    }

    /// Replaces the clock, the network and the disk of the machine, for tests. Makes the node
    /// [insecure](Self::insecure), unless [`security`](Self::security) is called afterwards.
    #[cfg(any(test, feature = "testing"))]
    pub fn environment(mut self, clock: Arc<dyn Clock>, net: Arc<dyn Net>, disk: Arc<dyn Disk>) -> Self {
        self.settings.clock = clock;
        self.settings.net = net;
        self.settings.disk = disk;
        self.settings.io = IoMode::tasks();
        self.insecure()
    }

    /// Applies the faults of `switch` to all connections that this node opens to other nodes, for
    /// demonstrations and tests of network failures. Call it after [`environment`](Self::environment).
    #[cfg(any(test, feature = "faults"))]
    pub fn faults(mut self, switch: &FaultSwitch) -> Self {
        self.settings.net = Arc::new(FaultNet::new(self.settings.net, switch));
        self
    }

    /// Sets how long each sync of the control plane's files takes, in the time of the runtime, for tests of
    /// slow disks. Call it after [`environment`](Self::environment).
    #[cfg(any(test, feature = "testing"))]
    pub fn sync_time(mut self, sync_time: watch::Receiver<Duration>) -> Self {
        self.settings.io = IoMode::Tasks { sync_time };
        self
    }

    /// Starts the node and waits until it is a member of its cluster and knows the topology.
    ///
    /// # Errors
    ///
    /// If this fails, the node has stopped. After [`StartError::Settings`] nothing was changed;
    /// [`DataDirError`](crate::DataDirError) documents the effects of [`StartError::DataDir`]. After any
    /// other error, the data directory may have been created and keeps its state: a vote for forming a
    /// cluster, the cluster that was found, and its control-plane log. A later start continues from there.
    pub async fn start(self) -> Result<ClusterKit, StartError> {
        let node = self.launch().await?;
        node.ready().await?;
        Ok(node)
    }

    /// Starts the node and returns as soon as it listens, so that the program can serve the node's health
    /// while the node searches for its cluster. Await [`ClusterKit::ready`] before using the node.
    ///
    /// # Errors
    ///
    /// The errors of [`start`](Self::start) that occur before the node listens:
    /// [`Settings`](StartError::Settings), [`Certificate`](StartError::Certificate), [`DataDir`](StartError::DataDir),
    /// [`OpenStorage`](StartError::OpenStorage), [`Randomness`](StartError::Randomness) and
    /// [`Listen`](StartError::Listen).
    ///
    /// The future is boxed so that the code of a node is compiled once, in this crate, and not again in every
    /// program that awaits it.
    pub fn launch(self) -> BoxFuture<'static, Result<ClusterKit, StartError>> {
        Box::pin(crate::node::launch(self.settings, self.open_storage))
    }
}

/// Maximum length of an invalid text in an error message, in characters.
const SHOWN_CHARS_MAX: usize = 40;

impl Settings {
    /// Validates all settings and returns the node id. Changes nothing.
    pub(crate) fn check(&self) -> Result<NodeId, InvalidSettings> {
        let node = NodeId::new(&self.node)
            .map_err(|source| InvalidSettings::NodeId { name: self.node.clone(), source })?;
        let mut addrs = vec![("the public address", &self.public_addr), ("the listen address", &self.listen)];
        addrs.extend(self.advertise.iter().map(|addr| ("the advertised address", addr)));
        addrs.extend(self.seeds.iter().map(|addr| ("a seed", addr)));
        for (what, addr) in addrs {
            // `:port` stands for an unspecified host.
            if addr.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
                return Err(InvalidSettings::Address { what, addr: addr.clone() });
            }
        }
        if let Some(host) = self.allowed_hosts.iter().find(|host| host.contains(['/', ' ', '\t', ','])) {
            return Err(InvalidSettings::AllowedHost(host.clone()));
        }
        if self.cluster_name.is_empty()
            || self.cluster_name.len() > CLUSTER_NAME_BYTES_MAX
            || self.cluster_name.contains(char::is_control)
        {
            return Err(InvalidSettings::ClusterName);
        }
        check_range("expect", self.expect, EXPECT_MAX)?;
        check_range("partitions", self.partitions, PARTITIONS_MAX)?;
        check_range("replication_factor", self.replication_factor, REPLICATION_FACTOR_MAX)?;
        check_range("min_in_sync", self.min_in_sync, REPLICATION_FACTOR_MAX)?;
        check_range("weight", Some(self.weight), WEIGHT_MAX)?;
        let texts = [&self.public_addr, &self.listen, &self.cluster_name, &self.software];
        let texts = texts.into_iter().chain(&self.advertise).chain(&self.zone).chain(&self.seeds);
        for text in texts.chain(self.metadata.keys()).chain(self.metadata.values()) {
            if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
                return Err(InvalidSettings::Text { text: text.chars().take(SHOWN_CHARS_MAX).collect() });
            }
        }
        if self.metadata.len() > METADATA_ENTRIES_MAX {
            return Err(InvalidSettings::TooMuchMetadata { entries: self.metadata.len() });
        }
        self.controller.detector.check().map_err(InvalidSettings::Detector)?;
        self.hooks.check().map_err(InvalidSettings::Hooks)?;
        if self.expect.is_some_and(|expect| expect > 1) && self.seeds.is_empty() {
            return Err(InvalidSettings::ExpectWithoutSeeds);
        }
        let mut seen = BTreeSet::new();
        if let Some(what) = self.callbacks_set.iter().find(|what| !seen.insert(**what)) {
            return Err(InvalidSettings::SetTwice { what });
        }
        Ok(node)
    }
}

fn check_range(field: &'static str, value: Option<u32>, max: u32) -> Result<(), InvalidSettings> {
    match value {
        Some(value) if value == 0 || value > max => Err(InvalidSettings::OutOfRange { field, value, max }),
        _ => Ok(()),
    }
}
