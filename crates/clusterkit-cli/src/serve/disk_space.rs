//! Restarts a node that has stopped because its disk was full. The process waits until there is free space,
//! and then restarts itself. If it exited instead, a supervisor would restart it again and again without
//! success.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::statvfs;

use super::parent::Parent;
use super::stop::StopRequests;
use crate::config::Config;
use crate::failure::{Failure, Result};

/// Additional space that must become free before the restart, in bytes: enough for the control plane and for
/// responses.
const ROOM_BYTES: u64 = 16 << 20;
/// Free space that is always sufficient for a restart, in bytes: a new node creates the first files of its
/// log.
const ROOM_BYTES_MAX: u64 = 256 << 20;
/// Time between two checks of the free space, which is also the minimum time between two restarts.
const PAUSE: Duration = Duration::from_secs(10);
/// Number of checks between two log lines.
const CHECKS_PER_LOG_LINE: u32 = 6;

/// Returns `outcome`, unless the node has stopped because its disk was full. In that case, waits for free
/// space, and executes the program again in the same process with the same arguments. A stop request ends the
/// wait, and the function returns the error.
pub(super) async fn restart_if_full(outcome: Result, config: &Config, parent: &Parent) -> Result {
    let failure = match outcome {
        Err(failure) if failure.is_full_disk() => failure,
        outcome => return outcome,
    };
    tracing::error!(error = %failure, "the node has stopped because its disk is full; it restarts by itself when there is free space");
    let mut stop_requests = StopRequests::listen(parent).map_err(Failure::Runtime)?;
    tokio::select! {
        _ = stop_requests.first() => return Err(failure),
        () = wait_for_room(&config.data_dir) => {}
    }
    tracing::info!("the disk has free space again; restarting the node");
    let program = crate::own_program().map_err(Failure::Runtime)?;
    let mut command = Command::new(program);
    // The token has been read, and the node no longer needs it.
    if config.settings.join_token_file.as_deref() == Some(Path::new("-")) {
        command.stdin(Stdio::null());
    }
    // `exec` only returns if it has failed.
    Err(Failure::Runtime(command.args(std::env::args_os().skip(1)).exec()))
}

async fn wait_for_room(data_dir: &Path) {
    // If the free space is unknown, the disk counts as full.
    let free_bytes = || statvfs(data_dir).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    let needed_bytes = free_bytes().saturating_add(ROOM_BYTES).min(ROOM_BYTES_MAX);
    for check in 0_u32.. {
        if check.is_multiple_of(CHECKS_PER_LOG_LINE) {
            let data_dir = data_dir.display();
            tracing::warn!(%data_dir, needed_bytes, "waiting for free disk space; delete other files from the disk");
        }
        tokio::time::sleep(PAUSE).await;
        if free_bytes() >= needed_bytes {
            return;
        }
    }
}
