//! Checks that `clusterkit-core` and its dependencies do not link the standard library.
//!
//! A program can have only one panic handler, and std contains one. So the check builds core without
//! features, and compiles a probe crate against it that defines its own panic handler. This fails if core or
//! any of its dependencies links std. The check needs neither another target nor a network.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use serde::Deserialize;

use crate::metadata::cargo;

/// The package that must not link std.
pub const CORE: &str = "clusterkit-core";

/// The name of its library in code.
const CORE_IN_CODE: &str = "clusterkit_core";

/// Builds core without features in the workspace at `root`, and compiles the probe against it. `target` is
/// cargo's target directory; all output goes there.
pub fn check(root: &Path, target: &Path) -> Result<(), NoStdError> {
    probe(CORE_IN_CODE, &build(root)?, &target.join("no-std"))
}

/// Checks core without generating code.
fn build(root: &Path) -> Result<Artifacts, NoStdError> {
    let output = cargo()
        .args(["check", "--package", CORE, "--no-default-features"])
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .arg("--message-format=json-render-diagnostics")
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()
        .map_err(NoStdError::Spawn)?;
    if !output.status.success() {
        return Err(NoStdError::Build { status: output.status });
    }
    artifacts(&String::from_utf8_lossy(&output.stdout)).ok_or(NoStdError::NoLibrary)
}

/// Results of a build.
#[derive(Debug, PartialEq)]
struct Artifacts {
    library: PathBuf,
    /// Directories of all built crates. Cargo gives each crate its own.
    directories: BTreeSet<PathBuf>,
}

/// Reads the JSON messages of cargo. Returns `None` if they don't name the metadata of core.
fn artifacts(output: &str) -> Option<Artifacts> {
    let messages: Vec<Message> = output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let core = messages
        .iter()
        .find(|message| message.target.as_ref().is_some_and(|target| target.name == CORE_IN_CODE))?;
    let library = core.filenames.iter().find(|file| file.extension().is_some_and(|end| end == "rmeta"))?;
    let files = messages.iter().flat_map(|message| &message.filenames);
    Some(Artifacts {
        library: library.clone(),
        directories: files.map(|file| file.with_file_name("")).collect(),
    })
}

/// A JSON message of `cargo check`, limited to the fields used here.
#[derive(Deserialize)]
struct Message {
    target: Option<Target>,
    #[serde(default)]
    filenames: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

/// Compiles the probe against the crate `name`. `folder` receives the output.
fn probe(name: &str, artifacts: &Artifacts, folder: &Path) -> Result<(), NoStdError> {
    fs::create_dir_all(folder).map_err(NoStdError::Probe)?;
    let source = folder.join("probe.rs");
    fs::write(&source, text(name)).map_err(NoStdError::Probe)?;
    let output = Command::new(rustc())
        .args(["--edition=2024", "--crate-type=lib", "--emit=metadata"])
        .args([
            OsString::from("--out-dir"),
            folder.into(),
            "--extern".into(),
            joined(&format!("{name}="), &artifacts.library),
            source.into(),
        ])
        .args(artifacts.directories.iter().map(|directory| joined("-Ldependency=", directory)))
        .output()
        .map_err(NoStdError::Spawn)?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(NoStdError::LinksStd { stderr })
}

fn text(name: &str) -> String {
    format!(
        "#![no_std]\nextern crate {name};\n\n\
         #[panic_handler]\nfn panic(_: &core::panic::PanicInfo<'_>) -> ! {{\n    loop {{}}\n}}\n"
    )
}

fn joined(prefix: &str, path: &Path) -> OsString {
    let mut argument = OsString::from(prefix);
    argument.push(path);
    argument
}

fn rustc() -> OsString {
    std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into())
}

/// The check failed. Only build outputs changed, so it is safe to run it again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoStdError {
    /// Core does not build without features; the compiler's output says why.
    #[error("{CORE} does not build without features: {status}")]
    Build {
        /// Exit status of cargo.
        status: ExitStatus,
    },
    /// The probe does not compile. If the output mentions a duplicate `panic_impl`, std is linked.
    #[error("{CORE} or one of its dependencies links std:\n{stderr}")]
    LinksStd {
        /// Standard error of the compiler.
        stderr: String,
    },
    /// Cargo built core, but its output names no library.
    #[error("the output of `cargo check` names no library of {CORE}")]
    NoLibrary,
    /// The source of the probe could not be written.
    #[error("could not write the probe: {0}")]
    Probe(#[source] io::Error),
    /// Cargo or rustc could not be started.
    #[error("could not start the compiler: {0}")]
    Spawn(#[source] io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_library_and_its_dependencies_are_found_in_cargo_messages() {
        let others = r#"{"target":{"name":"serde"},"filenames":["serde/out/libserde.rmeta"]}
            {"reason":"build-finished","success":true}
            no json"#;
        let core = r#"{"target":{"name":"clusterkit_core"},"filenames":["core/out/a.d","core/out/a.rmeta"]}"#;
        let directories = ["core/out".into(), "serde/out".into()].into();
        let expected = Artifacts { library: "core/out/a.rmeta".into(), directories };
        assert_eq!(artifacts(&format!("{others}\n{core}")), Some(expected));
        assert_eq!(artifacts(others), None);
    }

    #[test]
    fn a_library_that_links_std_fails() {
        let check = |text: &str, passes: bool| {
            let folder = tempfile::tempdir().expect("a directory");
            let source = folder.path().join("probed.rs");
            fs::write(&source, text).expect("a file");
            let built = Command::new(rustc())
                .args(["--edition=2024", "--crate-type=rlib", "--out-dir"])
                .args([folder.path(), &source])
                .status()
                .expect("rustc runs");
            assert!(built.success());
            let library = folder.path().join("libprobed.rlib");
            let result = probe(
                "probed",
                &Artifacts { library, directories: BTreeSet::new() },
                &folder.path().join("no-std"),
            );
            assert_eq!(result.is_ok(), passes, "{text}: {result:?}");
        };
        check("#![no_std]\npub fn a() {}\n", true);
        check(
            "#![no_std]\nextern crate alloc;\npub fn a() -> alloc::vec::Vec<u8> { alloc::vec::Vec::new() }\n",
            true,
        );
        check("pub fn a() {}\n", false);
        check("#![no_std]\nextern crate std;\npub fn a() {}\n", false);
    }
}
