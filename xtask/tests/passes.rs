//! Checks which builds get the short pipeline of `tools/rustc-with-fewer-passes.sh`.

use std::fs;
use std::process::Command;

use xtask::checkout::repository_root;

/// Both pipelines move all variables to registers. Only that of LLVM vectorizes the loop.
const SAMPLE: &str =
    "#[no_mangle] pub fn sum(numbers: &[u32]) -> u32 { numbers.iter().fold(0, |a, b| a ^ b) }";

#[derive(Debug, PartialEq)]
enum Pipeline {
    Unoptimized,
    Short,
    Full,
}

fn pipeline(options: &[&str]) -> Pipeline {
    let directory = tempfile::tempdir().expect("a directory");
    let source = directory.path().join("sample.rs");
    fs::write(&source, SAMPLE).expect("a file");
    let output = Command::new(repository_root().join("tools/rustc-with-fewer-passes.sh"))
        .args(["rustc", "--crate-type=lib", "--emit=llvm-ir", "--out-dir"])
        .args([directory.path(), &source])
        .args(options.iter().flat_map(|option| ["-C", option]))
        .output()
        .expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let code = fs::read_to_string(source.with_extension("ll")).expect("the generated code");
    match (code.contains("alloca"), code.contains(" x i32>")) {
        (true, _) => Pipeline::Unoptimized,
        (false, false) => Pipeline::Short,
        (false, true) => Pipeline::Full,
    }
}

#[test]
fn release_builds_use_the_short_pipeline() {
    let advice = "after an update of Rust, update `llvm_release` in the script";
    assert_eq!(pipeline(&["opt-level=3", "lto=off"]), Pipeline::Short, "{advice}");
}

#[test]
fn other_builds_keep_their_pipeline() {
    assert_eq!(pipeline(&["lto=off"]), Pipeline::Unoptimized);
    assert_eq!(pipeline(&["opt-level=3"]), Pipeline::Full);
    assert_eq!(pipeline(&["opt-level=3", "lto=off", "passes=verify"]), Pipeline::Full);
    assert_eq!(pipeline(&["opt-level=3", "lto=off", "profile-generate"]), Pipeline::Full);
}
