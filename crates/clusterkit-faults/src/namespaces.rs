//! Namespaces for mounts and networks. They disappear together with the process of the test suite, however
//! it ends.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::failure::Failure;
use crate::system;

/// Environment variable that marks a process in its own namespaces.
const MARK: &str = "CLUSTERKIT_FAULTS_APART";
/// Command that creates the namespaces.
const WAY: &str = "unshare --mount --net --propagation private";

/// Restarts this program in its own mount and network namespaces, if the system allows that. Returns only
/// in the restarted process, or if namespaces are not available.
pub(crate) fn enter() -> io::Result<()> {
    if is_unshared() {
        // A new network namespace has no working loopback interface yet.
        return system::run("ip link set lo up").map(drop).map_err(io::Error::other);
    }
    if !system::has("ip") || system::run(&format!("{WAY} true")).is_err() {
        return Ok(());
    }
    let mut words = WAY.split(' ');
    let program = words.next().expect("the command has at least one word");
    let mut command = Command::new(program);
    command.args(words).arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(MARK, "1");
    Err(command.exec())
}

fn is_unshared() -> bool {
    std::env::var_os(MARK).is_some()
}

/// Returns an error if this process does not have its own namespaces. Mounts and networks may only be
/// created there.
pub(crate) fn require() -> Result<(), Failure> {
    let lacking = "needs root, `unshare` and `ip` to create mounts and networks in its own namespaces";
    if is_unshared() { Ok(()) } else { Err(Failure::Lacking(lacking.to_owned())) }
}
