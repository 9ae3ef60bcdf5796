//! Runs the example with real processes, signals and servers.
//!
//! Cargo builds the example together with this test, unless only this test is selected. In that case the
//! test runs the example of the last build.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::timeout;

/// Maximum duration of the example. It needs far less; the limit is there to end a run that hangs.
const TIMEOUT: Duration = Duration::from_secs(240);
const WRITES: u64 = 500;

/// Returns the path of the example. Cargo puts it into `target/<profile>/examples`, and this test deeper below that profile.
fn built() -> PathBuf {
    let test = std::env::current_exe().expect("the path of the running test");
    let mut candidates = test.ancestors().map(|directory| directory.join("examples").join("fencing"));
    candidates.find(|path| path.is_file()).expect("cannot find the example; build it first")
}

async fn run(args: &[&str]) -> Output {
    let mut command = Command::new(built());
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    timeout(TIMEOUT, command.output())
        .await
        .expect("the example must end in time")
        .expect("cannot run the example")
}

/// Checks the result of one store. A tested store has refused all stale writes and holds the last good
/// write. A skipped store has a reason.
fn check_store(store: &Value) {
    match store["skipped"].as_str() {
        Some(reason) => {
            assert!(!reason.is_empty(), "{store}");
            assert_eq!(store.get("stale"), None, "{store}");
            // The test harness hides the output of `eprintln!`.
            writeln!(io::stderr(), "skipped a store: {reason}").expect("standard error is open");
        }
        None => {
            assert_eq!(store["stale"], json!({ "tried": WRITES, "accepted": 0 }), "{store}");
            assert_eq!(store["holds_newest"], true, "{store}");
        }
    }
}

#[tokio::test]
async fn a_stopped_owner_cannot_write_with_its_old_lease() {
    let output = run(&["--stop-for", "3s", "--writes", &WRITES.to_string(), "--json"]).await;
    let words = String::from_utf8_lossy(&output.stderr);
    let outcome: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {words}"));
    assert!(output.status.success(), "{outcome} {words}");
    assert_eq!(outcome["ok"], true, "{outcome}");
    for look in ["confirm", "begin"] {
        assert_eq!(outcome["local"][look], json!({ "tried": WRITES, "accepted": 0 }), "{outcome}");
    }
    assert_eq!(outcome["local"]["in_flight"]["accepted"], 0, "{outcome}");
    assert!(outcome["good_writes"]["before"].as_u64() > Some(0), "{outcome}");
    assert!(outcome["good_writes"]["after"].as_u64() > Some(0), "{outcome}");
    assert!(outcome["epoch_new"].as_u64() > outcome["epoch_old"].as_u64(), "{outcome}");
    assert!(outcome["stopped_s"].as_f64() >= Some(3.0), "{outcome}");

    let stores = outcome["stores"].as_array().expect("a list");
    stores.iter().for_each(check_store);
    let mut names: Vec<_> = stores.iter().filter_map(|store| store["store"].as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["file", "postgres", "redis"], "{outcome}");
    let ran: Vec<_> = stores.iter().filter(|store| store.get("skipped").is_none()).collect();
    assert!(ran.iter().any(|store| store["store"] == "file"), "a file needs no server: {outcome}");
}
