//! Checks the dependencies against the RustSec advisory database, with cargo-deny.

use std::path::Path;
use std::process::Command;

use crate::metadata::cargo;
use crate::steps::{StepError, check};

const DATABASE: &str = "https://github.com/RustSec/advisory-db";

/// Runs cargo-deny, and installs it first if it is missing. Skipped if the database can't be reached.
pub fn run(root: &Path) -> Result<(), StepError> {
    let mut probe = Command::new("git");
    probe.args(["-c", "http.lowSpeedLimit=1", "-c", "http.lowSpeedTime=20", "ls-remote", DATABASE, "HEAD"]);
    let probed = probe.env("GIT_TERMINAL_PROMPT", "0").output().map_err(StepError::Spawn)?;
    if !probed.status.success() {
        let reason = String::from_utf8_lossy(&probed.stderr);
        return Err(StepError::Skipped(format!("could not fetch the advisory database: {}", reason.trim())));
    }
    if !cargo().args(["deny", "--version"]).output().map_err(StepError::Spawn)?.status.success() {
        check(cargo().args(["install", "--locked", "cargo-deny"]).status().map_err(StepError::Spawn)?)?;
    }
    check(cargo().args(["deny", "check", "advisories"]).current_dir(root).status().map_err(StepError::Spawn)?)
}
