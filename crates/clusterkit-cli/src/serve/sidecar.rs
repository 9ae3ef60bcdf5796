//! `clusterkit sidecar`: runs a node whose data another process keeps. docs/sidecar.md describes it.

use std::time::Instant;

use tokio_util::sync::CancellationToken;

use super::parent::Parent;
use super::summary::StartedNode;
use super::{NodeResources, config_of, handle_stop_requests, prepare, serve_clients, stop, until_ended};
use crate::cli::Sidecar;
use crate::failure::{Failure, Result};

/// Default name of the cluster. It differs from that of `serve`, so that the two kinds of nodes refuse each other.
const CLUSTER_NAME_DEFAULT: &str = "clusterkit-sidecars";

/// Runs a node until it is stopped, has left its cluster, or its program has ended.
pub(crate) async fn run(Sidecar { socket, in_memory, node }: Sidecar) -> Result {
    let parent = Parent::new(node.parent_pipe, false);
    let mut config = config_of(node)?;
    if config.settings.cluster_name.is_none() {
        CLUSTER_NAME_DEFAULT.clone_into(&mut config.cluster_name);
    }
    let (NodeResources { builder, listeners, http_local, format, hangups }, mut stop_requests) =
        prepare(&config, &parent).await?;
    let sidecar = clusterkit_server::Sidecar::listen(&socket).map_err(|source| Failure::Listen {
        option: "--socket",
        addr: socket.display().to_string(),
        source,
    })?;
    tracing::info!(socket = %socket.display(), "waiting for the program to attach");
    tokio::select! {
        () = sidecar.attached() => {}
        _ = stop_requests.first() => return Ok(()),
    }

    let begun = Instant::now();
    let builder = if in_memory { builder.in_memory() } else { builder };
    let node = &sidecar.attach(builder).launch().await?;
    let app = sidecar.run(node);
    let started = StartedNode { config: &config, node, http_local: &http_local, format };
    started.announce();
    let hurry = CancellationToken::new();
    let clients = serve_clients(&started, app, listeners, hurry.cancelled());
    tokio::select! {
        outcome = async { tokio::try_join!(clients, until_ended(&started, begun)) } => {
            outcome?;
            started.ended().await;
            Ok(())
        }
        () = sidecar.detached() => Err(Failure::ProgramEnded),
        failure = handle_stop_requests(&mut stop_requests, node, &config, &hurry) => Err(failure),
        () = stop::ignore(hangups) => unreachable!("the future never completes"),
    }
}
