//! The configuration of a node. Command line options override environment variables, which override the
//! configuration file, which overrides the defaults.

pub(crate) mod environment;
mod file;
mod layer;
mod security;
mod value;

use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clusterkit::core::id::{InvalidNodeId, NodeId};
use clusterkit::core::member;
use clusterkit::{ControllerConfig, REQUEST_MEMORY_BYTES_MIN};
use clusterkit_data::{COPY_RATE_MIN, SHARDS_MAX};

#[cfg(any(test, fuzzing))]
pub(crate) use self::file::{parse_toml, parse_yaml};
pub(crate) use self::layer::Layer;
pub(crate) use self::security::{read_secret, security, text_of_variable};
pub(crate) use self::value::{ByteSize, Cluster, LogFormat, Role, Span, port_of};

/// Default listen address for clients, reachable only from this machine.
pub(crate) const HTTP_ADDR_DEFAULT: &str = "127.0.0.1:8080";
/// Possible sizes of a log segment, in bytes. A smaller segment may not list all replicas of a large node, and the
/// default disk reserve is too small for a larger one.
const SEGMENT_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 20;
/// Default time between a failing readiness check and the end of the public port: a few health checks of a
/// load balancer.
pub(crate) const SHUTDOWN_DELAY_DEFAULT: Duration = Duration::from_secs(5);
/// Default maximum duration of an orderly stop.
pub(crate) const GRACE_DEFAULT: Duration = Duration::from_secs(30);
/// Default log level.
pub(crate) const LOG_LEVEL_DEFAULT: &str = "info";

/// A complete configuration. It was checked as far as possible without access to disk or network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Config {
    /// The merged settings of all sources. The other fields are derived from these settings.
    pub(crate) settings: Layer,
    pub(crate) node_id: String,
    pub(crate) http_addr: String,
    pub(crate) listen: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) cluster_name: String,
    pub(crate) expect: Option<u32>,
    pub(crate) controller: ControllerConfig,
    pub(crate) shutdown_delay: Duration,
    pub(crate) grace: Duration,
    pub(crate) sources: Sources,
}

/// The sources of the settings, in order of increasing priority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sources {
    pub(crate) file: Option<PathBuf>,
    pub(crate) variables: Vec<String>,
    pub(crate) options: bool,
}

impl fmt::Display for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.as_ref().map(|file| file.display().to_string());
        let variables = (!self.variables.is_empty()).then(|| self.variables.join(", "));
        let variables = variables.map(|names| format!("environment ({names})"));
        let options = self.options.then(|| "options".to_owned());
        let sources = [Some("defaults".to_owned()), file, variables, options];
        f.write_str(&sources.into_iter().flatten().collect::<Vec<_>>().join(" < "))
    }
}

/// Merges the settings of all sources: `options` from the command line, the environment variables that
/// `lookup` returns, and the configuration file that one of them names.
pub(crate) fn resolve(
    options: Layer,
    file: Option<&Path>,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<Config, ConfigError> {
    let named = || lookup(environment::CONFIG).filter(|name| !name.is_empty()).map(PathBuf::from);
    let file = file.map(Path::to_owned).or_else(named);
    let mut from_file = file.as_deref().map(file::read).transpose()?.unwrap_or_default();
    if lookup(environment::JOIN_TOKEN).is_some_and(|token| !token.trim().is_empty()) {
        from_file.join_token_file = None;
    }
    let (from_environment, variables) = environment::read(lookup)?;
    let sources = Sources { file, variables, options: options != Layer::default() };
    Config::of(options.over(from_environment).over(from_file), sources)
}

impl Config {
    fn of(settings: Layer, sources: Sources) -> Result<Self, ConfigError> {
        let text =
            |setting: &Option<String>, default: &str| setting.clone().unwrap_or_else(|| default.to_owned());
        let config = Self {
            controller: controller(&settings)?,
            node_id: settings.node_id.clone().ok_or(ConfigError::NoNodeId)?,
            http_addr: text(&settings.http_addr, HTTP_ADDR_DEFAULT),
            listen: text(&settings.listen, clusterkit::LISTEN_DEFAULT),
            data_dir: settings.data_dir.clone().unwrap_or_else(|| clusterkit::DATA_DIR_DEFAULT.into()),
            cluster_name: text(&settings.cluster_name, clusterkit::CLUSTER_NAME_DEFAULT),
            expect: expectation(settings.expect, settings.bootstrap)?,
            shutdown_delay: settings.shutdown_delay.map_or(SHUTDOWN_DELAY_DEFAULT, |Span(span)| span),
            grace: settings.grace.map_or(GRACE_DEFAULT, |Span(span)| span),
            settings,
            sources,
        };
        check(&config.settings)?;
        Ok(config)
    }
}

/// Checks the node id, the addresses, the sizes and the number of shards.
fn check(settings: &Layer) -> Result<(), ConfigError> {
    if let Some(name) = &settings.node_id {
        NodeId::new(name).map_err(|reason| ConfigError::NodeId { name: name.clone(), reason })?;
    }
    for (option, addrs) in [
        ("--advertise", settings.advertise.as_slice()),
        ("--advertise-http", settings.advertise_http.as_slice()),
        ("--seeds", settings.seeds.as_slice()),
        ("--grpc-addr", settings.grpc_addr.as_slice()),
        ("--http-addr", settings.http_addr.as_slice()),
        ("--listen", settings.listen.as_slice()),
    ] {
        if let Some(addr) = addrs.iter().find(|addr| port_of(addr).is_none()) {
            return Err(ConfigError::Address { option, addr: addr.clone() });
        }
    }
    if settings.segment_size.is_some_and(|ByteSize(bytes)| !SEGMENT_BYTES.contains(&bytes.get())) {
        return Err(ConfigError::SegmentSize);
    }
    for (option, size, bytes_min) in [
        ("--copy-rate", settings.copy_rate, COPY_RATE_MIN),
        ("--request-memory", settings.request_memory, REQUEST_MEMORY_BYTES_MIN as u64),
    ] {
        if size.is_some_and(|ByteSize(bytes)| bytes.get() < bytes_min) {
            return Err(ConfigError::TooSmall { option, bytes_min });
        }
    }
    match settings.shards {
        Some(shards) if !shards.is_power_of_two() || shards > SHARDS_MAX => {
            Err(ConfigError::Shards { shards })
        }
        _ => Ok(()),
    }
}

fn expectation(expect: Option<u32>, bootstrap: Option<bool>) -> Result<Option<u32>, ConfigError> {
    match (expect, bootstrap) {
        (Some(expect), Some(true)) if expect != 1 => Err(ConfigError::BootstrapOfSeveral { expect }),
        (None, Some(true)) => Ok(Some(1)),
        _ => Ok(expect),
    }
}

/// Returns the timing of the controller. Times without a setting are derived from `heartbeat` and
/// `dead_after`.
fn controller(layer: &Layer) -> Result<ControllerConfig, ConfigError> {
    let default = member::Config::default();
    let span = |given: Option<Span>, default: Duration| given.map_or(default, |Span(span)| span);
    let heartbeat = span(layer.heartbeat, default.heartbeat);
    let dead_after = span(layer.dead_after, default.dead_after);
    // A node is suspect after three heartbeats, or after two if it would be dead by then.
    let missed = if heartbeat.saturating_mul(3) < dead_after { 3 } else { 2 };
    let detector = member::Config {
        heartbeat,
        dead_after,
        gone_after: span(layer.gone_after, default.gone_after),
        suspect_after: heartbeat.saturating_mul(missed),
        probe_timeout: default.probe_timeout.min(dead_after / 2),
        ..default
    };
    detector.check()?;
    let default = ControllerConfig::default();
    Ok(ControllerConfig {
        detector,
        rebalance_delay: span(layer.rebalance_delay, default.rebalance_delay),
        ..default
    })
}

/// The configuration is invalid. No file was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// An address is not `host:port`.
    #[error("invalid {option} {addr:?}; use host:port, as in 127.0.0.1:7000")]
    Address { option: &'static str, addr: String },
    /// `bootstrap` forms a cluster of one node, but `expect` asks for several.
    #[error(
        "--bootstrap forms a cluster of one node, but --expect asks for {expect} nodes; use only one of the two"
    )]
    BootstrapOfSeveral { expect: u32 },
    /// A variable is not text. Its value may be a secret.
    #[error("{name} is not valid UTF-8; correct the variable")]
    Encoding { name: String },
    /// The nested form disables the cluster.
    #[error("{}: cluster.enabled: false is not supported; remove it, and for a single node set bootstrap: true and no seeds", file.display())]
    ClusterDisabled { file: PathBuf },
    /// The join token is malformed.
    #[error(transparent)]
    JoinToken(#[from] clusterkit::security::InvalidJoinToken),
    /// Security settings are incomplete or contradict each other.
    #[error("{0}")]
    Security(&'static str),
    /// The extension of the file is neither that of YAML nor that of TOML.
    #[error("{}: unknown type of configuration file; end its name in .yaml, .yml or .toml", file.display())]
    FileKind { file: PathBuf },
    /// The file is not valid YAML or TOML, or a value is invalid.
    #[error("{}:{line}: {message}, in {shown:?}; correct that line, or an unclosed quote or bracket or a `---` before it", file.display())]
    Malformed { file: PathBuf, line: u64, shown: String, message: String },
    /// The id of the node is invalid.
    #[error("invalid node id {name:?} in --node-id, CK_NODE_ID, NODE_ID or the --config file: {reason}")]
    NodeId { name: String, reason: InvalidNodeId },
    /// The id of the node is missing.
    #[error("missing node id; set --node-id, CK_NODE_ID, or node_id in the --config file")]
    NoNodeId,
    /// The size of log segments is out of range.
    #[error("--segment-size is out of range; use 8MiB to 64MiB")]
    SegmentSize,
    /// The number of shards is not possible.
    #[error("invalid --shards {shards}; use 1, 2, 4, 8 or 16")]
    Shards { shards: usize },
    /// A size is below its minimum.
    #[error("{option} is too small; use at least {}MiB", bytes_min >> 20)]
    TooSmall { option: &'static str, bytes_min: u64 },
    /// The times of the failure detector are 0 or contradict each other.
    #[error("invalid --heartbeat or --dead-after; use a heartbeat above 0 and below half of --dead-after")]
    Times(#[from] member::InvalidConfig),
    /// The file has a key that is not a setting.
    #[error("{}:{line}: unknown key {key:?}; {}", file.display(), hint(nearest.as_deref()))]
    UnknownKey { file: PathBuf, line: u64, key: String, nearest: Option<String> },
    /// A variable begins with `CK_`, but is not a setting.
    #[error("{name} is not a setting; {}", hint(nearest.as_deref()))]
    UnknownVariable { name: String, nearest: Option<String> },
    /// The file cannot be read.
    #[error("cannot read {}: {source}; check the path and the file", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    /// `--token-file -` was given, but standard input is empty or has been read as data.
    #[error(
        "standard input has no token; check the command that supplies it, and pass data as an argument or file"
    )]
    NoTokenInInput,
    /// A variable has an invalid value.
    #[error("{name}={text}: {reason}; correct or unset the variable")]
    Variable { name: String, text: String, reason: String },
}

fn hint(nearest: Option<&str>) -> String {
    match nearest {
        Some(name) => format!("did you mean {name:?}?"),
        None => "docs/configuration.md lists all settings".to_owned(),
    }
}

#[cfg(test)]
mod tests;
