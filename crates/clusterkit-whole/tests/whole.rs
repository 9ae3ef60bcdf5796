//! A short simulation of whole nodes: there are no violations, everything recovers, and seeds are
//! reproducible.

use std::process::Command;

/// Runs the simulation, and returns its output.
fn whole(arguments: &[&str]) -> String {
    let output =
        Command::new(env!("CARGO_BIN_EXE_whole")).args(arguments).output().expect("the binary was built");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{arguments:?}: {text}\n{}", String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn seeds_have_no_violations_and_are_reproducible() {
    whole(&["--seeds", "2", "--minutes", "0.1", "--twice"]);
}

#[test]
fn planted_mistakes_are_detected() {
    for mutant in ["ForgetsKeys", "OneDiffers"] {
        whole(&["--mutants", "--mutant", mutant, "--seeds", "5", "--minutes", "0.2"]);
    }
}
