//! `clusterkit sidecar`: runs a node whose data another process keeps. docs/sidecar.md describes it.

mod program;
mod service;

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io};

use clusterkit::security::Security;
use clusterkit_wire::grpc::cluster::v1::owner_service_server::OwnerServiceServer;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use self::program::Program;
use self::service::{MESSAGE_BYTES_MAX, Owner};
use super::parent::Parent;
use super::summary::Started;
use super::{Prepared, handle_stop_requests, prepare, serve_clients, shutdown_delay, stop, until_ended};
use crate::cli::Sidecar;
use crate::config::{self, Config};
use crate::failure::{Failure, Result};

/// Default name of the cluster. It differs from that of `serve`, so that the two kinds of nodes refuse each other.
const CLUSTER_NAME_DEFAULT: &str = "clusterkit-sidecars";
/// Interval between two pings of the program.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Time without the response to a ping after which the program counts as failed.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Runs a node until it is stopped, has left its cluster, or its program has ended.
pub(crate) fn run(Sidecar { socket, in_memory, node }: Sidecar) -> Result {
    let mut config = config::resolve(node.settings, node.config.as_deref(), |name| std::env::var(name).ok())?;
    if config.settings.cluster_name.is_none() {
        CLUSTER_NAME_DEFAULT.clone_into(&mut config.cluster_name);
    }
    let security = config::security(&config.settings)?;
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::Runtime)?;
    let parent = Parent::new(node.parent_pipe, false);
    let outcome = runtime.block_on(Box::pin(serve(&config, security, &parent, &socket, in_memory)));
    runtime.shutdown_background();
    outcome
}

async fn serve(
    config: &Config,
    security: Option<Security>,
    parent: &Parent,
    socket: &Path,
    in_memory: bool,
) -> Result {
    let Prepared { builder, listeners, http_local, format, mut stop_requests, hangups } =
        prepare(config, security, parent).await?;
    let unusable =
        |source| Failure::Listen { option: "--socket", addr: socket.display().to_string(), source };
    let (program, handle) = (Arc::new(Program::default()), Arc::new(OnceLock::new()));
    tokio::spawn(serve_program(bind(socket).map_err(unusable)?, Owner::new(program.clone(), handle.clone())));
    tracing::info!(socket = %socket.display(), "waiting for the program to attach");
    tokio::select! {
        () = program.attached.cancelled() => {}
        _ = stop_requests.first() => return Ok(()),
    }

    let begun = Instant::now();
    let builder = if in_memory { builder.in_memory() } else { builder };
    let node = builder.handler(program.clone()).messages(program.clone()).launch().await?;
    let node = handle.get_or_init(|| node);
    let started = Started { config, node, http_local: &http_local, format };
    started.announce()?;
    let (hurry, app) =
        (CancellationToken::new(), clusterkit::http::router(node).merge(clusterkit::grpc::routes(node)));
    let delay = shutdown_delay(config.shutdown_delay, hurry.cancelled());
    let clients = serve_clients(node, app, listeners, delay);
    tokio::select! {
        outcome = async { tokio::try_join!(clients, until_ended(&started, begun)) } => {
            outcome?;
            Ok(started.ended().await?)
        }
        () = program.detached.cancelled() => Err(Failure::ProgramEnded),
        failure = handle_stop_requests(&mut stop_requests, node, config, &hurry) => Err(failure),
        () = stop::ignore(hangups) => unreachable!("the future never completes"),
    }
}

/// Creates the socket for this user only. Replaces the socket of an earlier run, but not a socket that is in use.
fn bind(path: &Path) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn serve_program(listener: UnixListener, owner: Owner) {
    let connections = futures_util::stream::unfold(listener, async |listener| {
        loop {
            match listener.accept().await {
                // Another user could have connected before the socket had its permissions.
                Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| is_own_user(peer.uid())) => {
                    return Some((Ok::<_, io::Error>(stream), listener));
                }
                _ => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    let service = OwnerServiceServer::new(owner).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_TIMEOUT));
    if let Err(error) = server.serve_with_incoming(service, connections).await {
        tracing::error!(%error, "the socket for the program has failed");
    }
}

fn is_own_user(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}
