//! Checks that the compiler wrapper of `cargo xtask test` rejects each kind of warning in each kind of target.

use std::fs;

use xtask::checkout::repository_root;
use xtask::metadata::cargo;

const MANIFEST: &str = r#"
package = { name = "sample", edition = "2024" }
bench = [{ name = "speed", harness = false }]
lints.clippy.unwrap_used = "warn"
lints.rust.missing_docs = "warn"
workspace = {}
"#;

const FILES: [&str; 5] = ["src/lib.rs", "src/main.rs", "examples/use.rs", "tests/it.rs", "benches/speed.rs"];

/// Builds all targets of a package that has `code` in `file`. Returns the output of cargo if it fails.
fn build(file: &str, code: &str) -> Result<(), String> {
    let package = tempfile::tempdir().expect("a directory");
    let manifest = package.path().join("Cargo.toml");
    fs::write(&manifest, MANIFEST).expect("a file");
    for name in FILES {
        let (path, code) = (package.path().join(name), if name == file { code } else { "" });
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, format!("//! Crate.\n/// Runs.\npub fn main() {{}}\n{code}")).expect("a file");
    }
    let output = cargo()
        .args(["build", "--all-targets", "--color=never", "--manifest-path"])
        .arg(manifest)
        .env("CARGO_TARGET_DIR", package.path().join("target"))
        .env("RUSTC_WORKSPACE_WRAPPER", repository_root().join("tools/rustc-with-lints.sh"))
        .output()
        .expect("cargo runs");
    output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

fn assert_rejected(files: &[&str], code: &str, message: &str) {
    for file in files {
        let output = build(file, code).expect_err(file);
        assert!(output.contains(&format!("error: {message}")), "{file}: {output}");
    }
}

#[test]
fn a_package_without_warnings_is_built() {
    assert_eq!(build("src/lib.rs", ""), Ok(()));
}

#[test]
fn warnings_of_rustc_are_errors() {
    assert_rejected(&FILES[..1], "pub fn a() {}", "missing documentation");
}

#[test]
fn warnings_of_clippy_are_errors() {
    assert_rejected(&FILES, "/// A.\npub fn a(b: Option<u8>) -> u8 { b.unwrap() }", "used `unwrap()`");
}

#[test]
fn warnings_of_rustdoc_are_errors() {
    assert_rejected(&FILES[..2], "/// See [`b`].\npub fn a() {}", "unresolved link");
}
