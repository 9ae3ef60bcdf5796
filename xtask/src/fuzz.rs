//! Runs the fuzz targets of the server with libFuzzer.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use crate::metadata::cargo;

/// The directory that has one directory of inputs for each target.
const CORPUS: &str = "crates/clusterkit-cli/corpus";
/// Instrumentation for libFuzzer, which works with the stable compiler. The code is safe Rust, so checks of overflows and
/// debug assertions take the place of a sanitizer.
const RUSTFLAGS: &str = "--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";
/// Limits of one input: size in bytes, time in seconds, and memory in MiB.
const LIMITS: [&str; 4] = ["-max_len=4096", "-timeout=30", "-malloc_limit_mb=256", "-rss_limit_mb=4096"];

/// Runs each target for `seconds`, or only the target `only`. Returns true if none has found a bug. New inputs are kept in
/// `target_directory` for the next run.
///
/// Fails if a program can't be started, or if there is no such target.
pub fn run(root: &Path, target_directory: &Path, seconds: u64, only: Option<&str>) -> io::Result<bool> {
    let entries = fs::read_dir(root.join(CORPUS))?.map(|entry| Ok(entry?.file_name().display().to_string()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    if let Some(only) = only.filter(|only| !names.iter().any(|name| name == only)) {
        return Err(io::Error::other(format!("there is no target {only}; use one of {}", names.join(", "))));
    }
    let (home, host) = (target_directory.join("fuzz"), host()?);
    let mut build = cargo();
    // With an explicit target, build scripts and macros are not instrumented.
    build.args(["build", "--package", "clusterkit-cli", "--profile", "fuzz", "--target", &host]);
    if !build.arg("--target-dir").arg(&home).env("RUSTFLAGS", RUSTFLAGS).current_dir(root).status()?.success()
    {
        return Ok(false);
    }
    println!("{:<12}{:>12}{:>16}  result", "target", "inputs", "covered edges");
    let mut has_passed = true;
    for name in names.iter().filter(|name| only.is_none_or(|only| only == *name)) {
        let (found, log) = (home.join("corpus").join(name), home.join(format!("{name}.log")));
        let temporary = home.join("tmp");
        fs::create_dir_all(&found).and_then(|()| fs::create_dir_all(&temporary))?;
        let status = Command::new(home.join(&host).join("fuzz/clusterkit"))
            .args([found, root.join(CORPUS).join(name)])
            .args([format!("-max_total_time={}", seconds.max(1)), format!("-artifact_prefix={name}-")])
            .args(LIMITS)
            .env("FUZZ_TARGET", name)
            .env("TMPDIR", &temporary)
            .current_dir(&home)
            .stderr(File::create(&log)?)
            .status()?;
        fs::remove_dir_all(temporary)?;
        let (inputs, edges) = progress(&String::from_utf8_lossy(&fs::read(&log)?)).unwrap_or_default();
        let result =
            if status.success() { "ok".to_owned() } else { format!("FAILED, see {}", log.display()) };
        println!("{name:<12}{inputs:>12}{edges:>16}  {result}");
        has_passed &= status.success();
    }
    Ok(has_passed)
}

/// Returns the target triple of this machine.
fn host() -> io::Result<String> {
    let version = String::from_utf8_lossy(&cargo().arg("-vV").output()?.stdout).into_owned();
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    host.map(str::to_owned).ok_or_else(|| io::Error::other("`cargo -vV` names no host"))
}

/// Returns the numbers of inputs and of covered edges from libFuzzer's last line of progress.
fn progress(log: &str) -> Option<(u64, u64)> {
    log.lines().rev().find_map(|line| {
        let number = |text: &str| text.split_whitespace().next()?.parse().ok();
        Some((number(line.strip_prefix('#')?)?, number(line.split_once(" cov: ")?.1)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_that_of_the_last_line() {
        let log = "#2\tINITED cov: 7 ft: 9\n#512\tDONE   cov: 31 ft: 40\nDone 512 runs in 2 second(s)\n";
        assert_eq!((progress(log), progress("INFO: Seed: 1\n")), (Some((512, 31)), None));
    }
}
