//! Runs programs of the operating system.

use std::process::{Command, Stdio};

use crate::failure::Failure;

/// Runs a command given as words separated by spaces, and returns its output.
pub(crate) fn run(line: &str) -> Result<String, Failure> {
    run_words(&line.split(' ').collect::<Vec<_>>())
}

/// Runs a command whose words may contain spaces, and returns its output.
pub(crate) fn run_words(words: &[&str]) -> Result<String, Failure> {
    let (program, arguments) = words.split_first().expect("a command has at least one word");
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let failed = |stderr_text: String| Failure::Command { command: words.join(" "), stderr_text };
    let output = output.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// Returns true if a program of this name is in PATH.
pub(crate) fn has(program: &str) -> bool {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).any(|folder| folder.join(program).is_file())
}
