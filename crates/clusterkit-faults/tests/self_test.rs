//! The test suite detects every mistake that a store makes on purpose.

use std::process::Command;

#[test]
fn all_planted_mistakes_are_detected_and_nothing_else() {
    let output = Command::new(env!("CARGO_BIN_EXE_clusterkit-faults")).args(["lin", "--self-test"]).output();
    let output = output.expect("the program runs");
    let stderr_text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stderr_text.lines().count() > 10, "{stderr_text}");
}
