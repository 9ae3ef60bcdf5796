//! `clusterkit serve`: runs one node.

pub(crate) mod descriptors;
mod disk_space;
mod parent;
pub(crate) mod sidecar;
mod stop;
mod summary;
mod systemd;

use std::time::{Duration, Instant};

use axum::Router;
use clusterkit::{Builder, ClusterKit, RaftRole, StartError};
use clusterkit_data::Options;
use clusterkit_server::{Stores, logging};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::parent::Parent;
use self::stop::StopRequests;
use self::summary::StartedNode;
use crate::cli::Serve;
use crate::config::{self, ByteSize, Cluster, Config, LOG_LEVEL_DEFAULT, Layer, LogFormat, Role, Span};
use crate::failure::{Failure, Result};
use crate::terminal;

/// Maximum time to finish open requests before the node stops: as long as a change of the cluster may take.
/// With the default shutdown delay, this stays below the 10 s that `docker stop` allows.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(3);
/// Directory of the replicated partitions, in the data directory.
pub(crate) const PARTITIONS_DIR: &str = "partitions";

/// Runs a node until it is stopped, has left its cluster, or fails.
pub(crate) async fn run(options: Serve) -> Result {
    let parent = Parent::new(options.parent_pipe, options.parent_faults);
    let config = config_of(options)?;
    let (prepared, mut stop_requests) = prepare(&config, &parent).await?;
    let outcome = Box::pin(serve(&config, prepared, &mut stop_requests)).await;
    disk_space::restart_if_full(outcome, &config, stop_requests).await
}

fn config_of(options: Serve) -> Result<Config> {
    Ok(config::resolve(options.settings, options.config.as_deref(), |name| std::env::var(name).ok())?)
}

/// The resources that every node needs before it starts.
struct NodeResources {
    builder: Builder,
    /// The public ports.
    listeners: Vec<TcpListener>,
    /// The local address of the first public port.
    http_local: String,
    format: LogFormat,
    hangups: Signal,
}

/// Reads the join token, starts the log, and opens the public ports.
async fn prepare(config: &Config, parent: &Parent) -> Result<(NodeResources, StopRequests)> {
    let settings = &config.settings;
    let security = config::security(settings)?;
    let format = start_logging(settings)?;
    let connections_max = descriptors::raise(1 + u64::from(settings.grpc_addr.is_some()))?;
    systemd::feed_watchdog();
    let stop_requests = StopRequests::listen(parent).map_err(Failure::Runtime)?;
    let hangups = signal(SignalKind::hangup()).map_err(Failure::Runtime)?;
    let (listener, http_local) = listen("--http-addr", &config.http_addr).await?;
    let mut listeners = vec![listener];
    if let Some(addr) = &settings.grpc_addr {
        listeners.push(listen("--grpc-addr", addr).await?.0);
    }
    let builder = builder(config, &public_addr(config, &http_local)).connections_max(connections_max);
    let builder = option(builder, parent.faults.as_ref(), Builder::faults);
    let builder = match security {
        Some(security) => builder.security(security),
        None => builder.insecure(),
    };
    Ok((NodeResources { builder, listeners, http_local, format, hangups }, stop_requests))
}

/// Returns the format of the log: the configured one, or text on a terminal and JSON otherwise.
fn start_logging(settings: &Layer) -> Result<LogFormat> {
    let default = if terminal::is_terminal() { LogFormat::Text } else { LogFormat::Json };
    let format = settings.log_format.unwrap_or(default);
    let output = match format {
        LogFormat::Text => logging::Output::Text { has_colours: terminal::has_colours() },
        LogFormat::Json => logging::Output::Json,
    };
    let level = settings.log_level.as_deref().unwrap_or(LOG_LEVEL_DEFAULT);
    let filter = logging::Filter::parse(level)
        .map_err(|reason| Failure::LogLevel { text: level.to_owned(), reason })?;
    logging::start(filter, output).map_err(Failure::Runtime)?;
    Ok(format)
}

async fn serve(config: &Config, prepared: NodeResources, stop_requests: &mut StopRequests) -> Result {
    let (begun, settings) = (Instant::now(), &config.settings);
    let NodeResources { builder, listeners, http_local, format, hangups } = prepared;
    let bytes = |ByteSize(bytes): ByteSize| bytes.get();
    let options = Options::new(PARTITIONS_DIR);
    let options = option(options, settings.cache_size.map(ByteSize::in_memory), Options::cache_bytes);
    let options = option(options, settings.shards, Options::shards);
    let options = option(options, settings.copy_rate.map(bytes), Options::copy_rate);
    let options = option(options, settings.disk_reserve.map(bytes), Options::disk_reserve);
    let options = option(options, settings.segment_size.map(bytes), Options::segment_bytes);
    let stores = Stores::new(options);
    let node = stores.attach(builder).launch().await?;
    let (app, background) = stores.run(&node);
    let data = stores.data();
    let started = StartedNode { config, node: &node, http_local: &http_local, format };
    started.announce();
    let hurry = CancellationToken::new();
    // A node that cannot serve data anymore doesn't wait for load balancers.
    let clients = serve_clients(&started, app, listeners, hurry.run_until_cancelled(data.stopped()));
    let life = async {
        match until_ended(&started, begun).await {
            // The files of a failed storage must be closed before the node starts again.
            Ok(()) | Err(Failure::NodeFailed(StartError::Storage { .. })) => {
                data.stopped().await.map_err(Failure::Storage)
            }
            failed => failed,
        }
    };
    tokio::select! {
        outcome = async { tokio::try_join!(clients, life) } => {
            outcome?;
            started.ended().await;
            Ok(())
        }
        failure = handle_stop_requests(stop_requests, &node, config, &hurry) => Err(failure),
        () = stop::ignore(hangups) => unreachable!("the future never completes"),
        () = background => unreachable!("the future never completes"),
    }
}

/// Joins the cluster, and waits until the node has stopped, failed, or left the cluster.
async fn until_ended(started: &StartedNode<'_>, begun: Instant) -> Result {
    // The boot of the machine must not wait for a majority of the cluster, nor for a drained node.
    systemd::notify(NotifyState::Ready);
    let life = async {
        match started.node.ready().await {
            // The node has stopped before it was ready, or it had already left the cluster.
            Err(StartError::Left | StartError::Stopped | StartError::Storage { .. }) => {}
            outcome => {
                outcome?;
                started.node.protocol().wait_until_serving().await;
                started.ready(begun.elapsed());
            }
        }
        started.node.stopped().await.map_err(Failure::NodeFailed)
    };
    tokio::select! {
        outcome = life => outcome,
        () = systemd::report_health(started.node) => unreachable!("the future never completes"),
    }
}

/// Waits for a stop request, and then stops the node in order. Returns only if the stop is aborted, by a
/// second signal or by the time limit `grace`.
async fn handle_stop_requests(
    stop_requests: &mut StopRequests,
    node: &ClusterKit,
    config: &Config,
    hurry: &CancellationToken,
) -> Failure {
    let signal = stop_requests.first().await;
    let is_terminate = signal == Some(SignalKind::terminate());
    let reason = match signal {
        None => "parent process ended",
        Some(_) if is_terminate => "SIGTERM",
        Some(_) => "SIGINT",
    };
    tracing::info!(%reason, "stopping: handing over leadership, then finishing open requests");
    systemd::notify(NotifyState::Stopping);
    let mut patience = config.grace;
    // SIGTERM usually comes from a supervisor. Clients may use a load balancer, so the shutdown delay applies.
    if is_terminate {
        patience += config.shutdown_delay;
    } else {
        hurry.cancel();
    }
    tokio::select! {
        // The end of the parent is ignored here, so that it cannot abort the stop that it has started.
        _ = stop_requests.signals.next() => Failure::StoppedAtOnce { reason: "by a second signal (send only one for an orderly stop)" },
        () = tokio::time::sleep(patience) => Failure::StoppedAtOnce { reason: "because --grace has elapsed (raise it if this repeats)" },
        // `until_ended` notices the end of the node.
        () = async { node.stop().await; std::future::pending().await } => unreachable!("the future never completes"),
    }
}

async fn listen(option: &'static str, addr: &str) -> Result<(TcpListener, String)> {
    let any_host = if addr.starts_with(':') { format!("0.0.0.0{addr}") } else { addr.to_owned() };
    let bound = async {
        let listener = TcpListener::bind(&any_host).await?;
        let local = listener.local_addr()?.to_string();
        Ok((listener, local))
    };
    bound.await.map_err(|source| Failure::Listen { option, addr: addr.to_owned(), source })
}

/// Returns the address that is advertised to clients. Port 0 is replaced by the port that was assigned.
fn public_addr(config: &Config, http_local: &str) -> String {
    let advertised = config.settings.advertise_http.as_deref().unwrap_or(&config.http_addr);
    match (advertised.rsplit_once(':'), http_local.rsplit_once(':')) {
        (Some((host, "0")), Some((_, port))) => format!("{host}:{port}"),
        _ => advertised.to_owned(),
    }
}

fn builder(config: &Config, public_addr: &str) -> Builder {
    let settings = &config.settings;
    let mut builder = ClusterKit::builder(&config.node_id, public_addr)
        .listen(&config.listen)
        .data_dir(&config.data_dir)
        .cluster_name(&config.cluster_name)
        .seeds(&settings.seeds)
        .allowed_hosts(settings.allowed_hosts.iter().chain([&config.http_addr]).chain(&settings.grpc_addr))
        .role(if settings.role == Some(Role::Learner) { RaftRole::Learner } else { RaftRole::Voter })
        .holds_data(!settings.no_data.unwrap_or(false))
        .controller(config.controller.clone());
    for (key, value) in &settings.metadata {
        builder = builder.metadata(key, value);
    }
    builder = option(builder, settings.advertise.as_deref(), Builder::advertise);
    builder =
        option(builder, settings.request_memory.map(ByteSize::in_memory), Builder::request_memory_bytes);
    builder =
        option(builder, settings.connections_per_address.map(usize::from), Builder::connections_per_address);
    builder = option(builder, settings.zone.as_deref(), Builder::zone);
    builder = option(builder, settings.cluster_id.map(|Cluster(id)| id), Builder::cluster_id);
    builder = option(builder, config.expect, Builder::expect);
    builder = option(builder, settings.partitions, Builder::partitions);
    builder = option(builder, settings.replication_factor, Builder::replication_factor);
    builder = option(builder, settings.min_in_sync, Builder::min_in_sync);
    builder = option(builder, settings.key_hash, Builder::key_hash);
    builder = option(builder, settings.strategy, Builder::strategy);
    builder = option(builder, settings.weight, Builder::weight);
    option(builder, settings.join_timeout.map(|Span(time)| time), Builder::join_timeout)
}

/// Sets an option of a builder if there is a value.
fn option<B, T>(builder: B, value: Option<T>, set: fn(B, T) -> B) -> B {
    match value {
        Some(value) => set(builder, value),
        None => builder,
    }
}

/// Serves HTTP and gRPC on the public ports until the node is about to stop. Then gives load balancers the shutdown delay to
/// notice that the node is not ready, unless `hurry` completes earlier. Then closes the ports, and waits for open requests,
/// at most [`REQUESTS_TIMEOUT`]. The node continues to stop when this function returns.
async fn serve_clients(
    &StartedNode { node, config, .. }: &StartedNode<'_>,
    app: Router,
    listeners: Vec<TcpListener>,
    hurry: impl Future,
) -> Result {
    let serving = node.register_server();
    let (mut tasks, stop) = (JoinSet::new(), CancellationToken::new());
    for listener in listeners {
        let (node, app, stop) = (node.clone(), app.clone(), stop.clone());
        tasks.spawn(async move { clusterkit::http::serve(&node, listener, app, stop).await });
    }
    tokio::select! {
        // The task also ends if it panics.
        _ = tasks.join_next() => return Err(Failure::PublicPortEnded),
        _ = async { serving.stopping().await; tokio::time::timeout(config.shutdown_delay, hurry).await } => {}
    }
    stop.cancel();
    let all = async { while tasks.join_next().await.is_some() {} };
    drop(tokio::time::timeout(REQUESTS_TIMEOUT, all).await);
    Ok(())
}
