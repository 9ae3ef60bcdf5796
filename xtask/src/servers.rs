//! Installs the programs that some tests use: the servers of the example `fencing`, and a browser. These tests are skipped if
//! a program is missing, so a failed installation is no error.

use std::io;
use std::path::Path;
use std::process::Command;

const SCRIPTS: [&str; 2] = ["examples/fencing/install-servers.sh", "tools/install-chromium.sh"];

/// Runs the installation scripts if this process runs as root. Otherwise prints that tests will be skipped.
///
/// Fails only if a command cannot be started. It is safe to retry.
pub fn install(root: &Path) -> io::Result<()> {
    let is_root = Command::new("id").arg("-u").output()?.stdout.trim_ascii() == b"0";
    for script in SCRIPTS {
        if !is_root {
            println!(
                "not running as root: tests skip programs that are missing; to install them, run {script} as root"
            );
            continue;
        }
        let status = Command::new("sh").arg(script).current_dir(root).status()?;
        if !status.success() {
            println!("{script} failed ({status}): tests skip programs that are missing");
        }
    }
    Ok(())
}

/// Returns true if Chromium can be started.
#[must_use]
pub fn has_browser() -> bool {
    Command::new("chromium").arg("--version").output().is_ok()
}
