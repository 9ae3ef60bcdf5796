//! The output of `cargo metadata` and `cargo tree`: the packages of the workspace and their dependencies.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

/// The output of `cargo metadata`, limited to what the rules use.
#[derive(Debug, Clone, Deserialize)]
pub struct Metadata {
    /// The packages: the workspace members, or the members and all dependencies.
    pub packages: Vec<Package>,
    /// Cargo's target directory.
    pub target_directory: PathBuf,
}

impl Metadata {
    /// Returns the members of the workspace in `root`. Needs neither a network nor a lock file.
    pub fn of_members(root: &Path) -> Result<Self, MetadataError> {
        Self::ask(root, &["--no-deps"])
    }

    /// Returns every package in the lock file, for all platforms and features. Needs the sources of all of
    /// them; run `cargo fetch` if some are missing.
    pub fn of_everything(root: &Path) -> Result<Self, MetadataError> {
        Self::ask(root, &["--all-features"])
    }

    /// Returns the names of the integration tests of all packages.
    pub fn integration_tests(&self) -> impl Iterator<Item = &str> {
        let targets = self.packages.iter().flat_map(|package| &package.targets);
        targets.filter(|target| target.kind == ["test"]).map(|target| target.name.as_str())
    }

    fn ask(root: &Path, options: &[&str]) -> Result<Self, MetadataError> {
        let output = output(root, &[&["metadata", "--format-version", "1"], options].concat())?;
        serde_json::from_str(&output).map_err(MetadataError::Parse)
    }
}

/// Returns a line `name version|features` for each package that the default members reach through dependencies of
/// `kinds`, such as `normal,build`.
pub fn features(root: &Path, kinds: &str) -> Result<String, MetadataError> {
    output(root, &["tree", "--color", "never", "--prefix", "none", "--format", "{p}|{f}", "--edges", kinds])
}

fn output(root: &Path, arguments: &[&str]) -> Result<String, MetadataError> {
    let output = cargo().args(arguments).current_dir(root).output().map_err(MetadataError::Spawn)?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(MetadataError::Failed { stderr });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A package.
#[derive(Debug, Clone, Deserialize)]
pub struct Package {
    /// Name in the registry.
    pub name: String,
    /// Version of the package.
    pub version: String,
    /// Licence expression, if the manifest has one.
    pub license: Option<String>,
    /// Path of `Cargo.toml`.
    pub manifest_path: PathBuf,
    /// The dependencies listed in the manifest.
    pub dependencies: Vec<Dependency>,
    /// The library, programs, tests and benchmarks of the package.
    pub targets: Vec<Target>,
}

impl Package {
    /// Returns true if the package is in `crates/` below `root`, so that it is neither a tool nor an example.
    #[must_use]
    pub fn is_in_crates(&self, root: &Path) -> bool {
        self.manifest_path.starts_with(root.join("crates"))
    }

    /// Returns the root file of the package's library, if it has one.
    #[must_use]
    pub fn library(&self) -> Option<PathBuf> {
        let file = self.manifest_path.with_file_name("src").join("lib.rs");
        file.is_file().then_some(file)
    }
}

/// A crate of a package.
#[derive(Debug, Clone, Deserialize)]
pub struct Target {
    /// Name for options of cargo such as `--test`.
    pub name: String,
    /// For example `lib`, `bin` or `test`.
    pub kind: Vec<String>,
}

/// A dependency listed in a manifest.
#[derive(Debug, Clone, Deserialize)]
pub struct Dependency {
    /// Name in the registry, even if the manifest renames the package.
    pub name: String,
    /// Purpose of the dependency.
    #[serde(deserialize_with = "kind_or_normal")]
    pub kind: DependencyKind,
    /// Directory of the package, if it is part of this repository.
    pub path: Option<PathBuf>,
}

/// Purpose of a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DependencyKind {
    /// Used by build scripts.
    Build,
    /// Used by tests, benchmarks and examples.
    Dev,
    /// Used by the crate itself. Cargo writes this kind as null.
    Normal,
}

fn kind_or_normal<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<DependencyKind, D::Error> {
    Option::deserialize(deserializer).map(|kind| kind.unwrap_or(DependencyKind::Normal))
}

/// Cargo gave no usable output. Nothing changed; it is safe to retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// Cargo failed, usually because of an invalid manifest or a missing network.
    #[error("cargo could not list the packages: {stderr}")]
    Failed {
        /// Standard error of cargo.
        stderr: String,
    },
    /// The output has an unexpected format. A retry gives the same result.
    #[error("could not parse the output of `cargo metadata`: {0}")]
    Parse(#[source] serde_json::Error),
    /// Cargo could not be started.
    #[error("could not start cargo: {0}")]
    Spawn(#[source] std::io::Error),
}

/// Returns a command for the cargo that runs this program, or for the one in `PATH`.
#[must_use]
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` describes this package in variables. Build scripts that read them would run again after each switch
    // between `cargo` and `cargo xtask`.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_package)) {
        command.env_remove(name);
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_without_a_kind_is_normal() {
        let check = |kind: &str, expect| {
            let json = format!(r#"{{"name":"a","kind":{kind},"path":null}}"#);
            let dependency: Dependency = serde_json::from_str(&json).expect("a dependency");
            assert_eq!(dependency.kind, expect);
        };
        check("null", DependencyKind::Normal);
        check(r#""dev""#, DependencyKind::Dev);
        check(r#""build""#, DependencyKind::Build);
    }

    #[test]
    fn only_packages_in_crates_are_found() {
        let check = |manifest: &str, expect| {
            let json = format!(
                r#"{{"name":"a","version":"1.0.0","license":null,"manifest_path":"{manifest}","dependencies":[],"targets":[]}}"#
            );
            let package: Package = serde_json::from_str(&json).expect("a package");
            assert_eq!(package.is_in_crates(Path::new("/r")), expect);
        };
        check("/r/crates/a/Cargo.toml", true);
        check("/r/xtask/Cargo.toml", false);
        check("/elsewhere/crates/a/Cargo.toml", false);
    }
}
