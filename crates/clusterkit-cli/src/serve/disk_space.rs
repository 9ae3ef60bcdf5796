//! Restarts a node that has stopped because its disk was full. The process waits until there is free space,
//! and then restarts itself. If it exited instead, a supervisor would restart it again and again without
//! success.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use clusterkit_data::DISK_RESERVE_DEFAULT;
use clusterkit_server::logging;
use rustix::fs::statvfs;
use sd_notify::NotifyState;

use super::stop::StopRequests;
use super::systemd;
use crate::config::Config;
use crate::failure::{Failure, Result, is_out_of_space};

/// Additional space that must become free before the restart, in bytes: enough for the control plane and for
/// responses.
const ROOM_BYTES: u64 = 16 << 20;
/// Free space that is sufficient for a restart, in addition to half of `disk_reserve`, in bytes: a new node creates the
/// first files of its log.
const FIRST_FILES_BYTES: u64 = 160 << 20;
/// Time between two checks of the free space, which is also the minimum time between two restarts.
const PAUSE: Duration = Duration::from_secs(10);
/// Number of checks between two log lines.
const CHECKS_PER_LOG_LINE: u32 = 6;

/// Returns `outcome`, unless the node has stopped because its disk was full. In that case, waits for free
/// space, and executes the program again in the same process with the same arguments. A stop request, also an
/// earlier one, ends the wait, and the function returns the error.
pub(super) async fn restart_if_full(
    outcome: Result,
    config: &Config,
    mut stop_requests: StopRequests,
) -> Result {
    let failure = match outcome {
        Err(failure) if can_restart(&failure, config) => failure,
        outcome => return outcome,
    };
    tracing::error!(error = %failure, "the node has stopped because its disk is full; delete other files from the disk, and the node restarts by itself unless it is asked to stop");
    // The boot of the machine must not wait for free space.
    systemd::notify(NotifyState::Status("waiting for free disk space"));
    systemd::notify(NotifyState::Ready);
    // `exec` discards the signals that were caught, so nothing may wait after the last check for a stop request.
    tokio::select! {
        biased;
        _ = stop_requests.first() => return Err(failure),
        () = async {
            wait_for_room(config).await;
            tracing::info!("the disk has free space again; restarting the node");
            drop(tokio::task::spawn_blocking(logging::flush).await);
        } => {}
    }
    let program = crate::own_program().map_err(Failure::Spawn)?;
    let mut command = Command::new(program);
    // The token has been read, and the node no longer needs it.
    if has_token_from_input(config) {
        command.stdin(Stdio::null());
    }
    // `exec` only returns if it has failed.
    Err(Failure::Spawn(command.args(std::env::args_os().skip(1)).exec()))
}

/// A node that has failed to start may still need its join token, but standard input can be read only once.
fn can_restart(failure: &Failure, config: &Config) -> bool {
    failure.is_full_disk() && !(matches!(failure, Failure::Start(_)) && has_token_from_input(config))
}

fn has_token_from_input(config: &Config) -> bool {
    config.settings.join_token_file.as_deref() == Some(Path::new("-"))
}

/// Returns the free space at which a node restarts, in bytes.
fn needed_bytes(free_bytes: u64, config: &Config) -> u64 {
    let reserve = config.settings.disk_reserve.map_or(DISK_RESERVE_DEFAULT, |size| size.0.get());
    free_bytes.saturating_add(ROOM_BYTES).min(reserve / 2 + FIRST_FILES_BYTES)
}

async fn wait_for_room(config: &Config) {
    let data_dir = &config.data_dir;
    let needed_bytes = needed_bytes(free_bytes(data_dir), config);
    for check in 0_u32.. {
        if check.is_multiple_of(CHECKS_PER_LOG_LINE) {
            let advice = if has_room_for_a_file(data_dir) {
                "delete other files from the disk, or lower a large disk_reserve and restart the node"
            } else {
                "no file can be created, so also check the inodes (`df -i`) and quotas; delete other files from the disk"
            };
            tracing::warn!(data_dir = %data_dir.display(), needed_bytes, "waiting for free disk space; {advice}");
        }
        tokio::time::sleep(PAUSE).await;
        if free_bytes(data_dir) >= needed_bytes && has_room_for_a_file(data_dir) {
            return;
        }
    }
}

/// Returns the free space for `data_dir`, or 0 if it is unknown.
fn free_bytes(data_dir: &Path) -> u64 {
    statvfs(nearest_existing(data_dir)).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Tries to create a file, because `statvfs` ignores quotas of users, and some file systems don't count their inodes.
/// Errors other than a lack of room are left to the restart, which reports them.
fn has_room_for_a_file(data_dir: &Path) -> bool {
    !tempfile::tempfile_in(nearest_existing(data_dir)).is_err_and(|error| is_out_of_space(&error))
}

/// Returns `dir`, or an ancestor if the disk was too full to create `dir`.
fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clusterkit::StartError;

    use super::*;
    use crate::config::{self, Layer};

    #[test]
    fn the_space_is_measured_for_a_directory_that_could_not_be_created() {
        let home = tempfile::tempdir().expect("a directory");
        assert!(free_bytes(&home.path().join("missing/data")) > 0);
    }

    #[test]
    fn a_node_with_a_large_reserve_does_not_restart_until_more_space_is_free() {
        let needed = |reserve: &str| {
            let mut settings = Layer::default();
            (settings.node_id, settings.disk_reserve) = (Some("a".to_owned()), reserve.parse().ok());
            needed_bytes(50 << 30, &config::resolve(settings, None, |_| None).expect("valid settings"))
        };
        assert!(needed("200GiB") > 50 << 30);
        assert!(needed("192MiB") < 1 << 30);
    }

    #[test]
    fn a_start_with_a_token_from_standard_input_is_not_repeated() {
        let cause = || Failure::file("write", Path::new("log"))(std::io::ErrorKind::StorageFull.into());
        let full = || StartError::OpenStorage { source: Arc::new(cause()) };
        let mut settings = Layer::default();
        (settings.node_id, settings.join_token_file) = (Some("a".to_owned()), Some("-".into()));
        let config = config::resolve(settings, None, |_| None).expect("valid settings");
        assert!(!can_restart(&Failure::Start(full()), &config));
        assert!(can_restart(&Failure::NodeFailed(full()), &config));
    }
}
