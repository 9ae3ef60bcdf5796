//! Runs each example with real processes. An example exits with an error if one of its checks fails.
//!
//! Cargo builds the examples together with this test, unless only this test is selected. In that case the
//! test runs the examples of the last build.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Maximum duration of an example. Examples need far less; the limit is there to end a run that hangs.
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(240);

/// Maximum number of nodes that run at the same time. With more, heartbeats would be late on a small
/// machine.
const NODES_MAX: usize = 10;
/// One permit for each running node.
static PLACES: Semaphore = Semaphore::const_new(NODES_MAX);

async fn run(example: &str, nodes: u32, args: &[&str]) -> Output {
    let _places = PLACES.acquire_many(nodes).await.expect("the semaphore is never closed");
    let mut command = Command::new(built(example));
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    let ended = timeout(EXAMPLE_TIMEOUT, command.output()).await;
    let output = ended.expect("the example must end in time").expect("cannot run the example");
    let words = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{example} {args:?}: {}\n{words}", output.status);
    output
}

/// Returns the path of an example. Cargo puts it into `target/<profile>/examples`, and this test deeper below that profile.
fn built(example: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the path of the running test");
    let mut candidates = test.ancestors().map(|directory| directory.join("examples").join(example));
    candidates.find(|path| path.is_file()).expect("cannot find the example; build it first")
}

async fn compare(mode: &str) -> Value {
    let args = [mode, "--nodes", "6", "--ops", "200", "--kill", "1", "--add", "1", "--json"];
    let output = run("strategies", 7, &args).await;
    let report: Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    assert_eq!(report["mode"], mode);
    assert_eq!((&report["nodes"], &report["ops"]), (&6.into(), &200.into()));
    assert_eq!(number(&report, "success") + number(&report, "failed"), 200, "{report}");
    assert!(number(&report, "success") > 0, "{report}");
    for rate in ["duration_s", "writes_per_s", "reads_per_s"] {
        assert!(report[rate].as_f64() > Some(0.0), "{report}");
    }
    report
}

fn number(report: &Value, name: &str) -> u64 {
    report[name].as_u64().expect("the field is a number")
}

#[tokio::test]
async fn strategies_sync_loses_no_write_acknowledged_by_a_majority() {
    let report = compare("sync").await;
    assert_eq!(number(&report, "lost"), 0, "{report}");
}

#[tokio::test]
async fn strategies_async_reports_the_number_of_lost_writes() {
    let report = compare("async").await;
    assert!(number(&report, "lost") <= number(&report, "success"), "{report}");
}

#[tokio::test]
async fn strategies_server_side_loses_no_acknowledged_write() {
    let report = compare("server-side").await;
    assert_eq!(number(&report, "lost"), 0, "{report}");
}

#[tokio::test]
async fn kv_store_passes_its_checks() {
    run("kv-store", 3, &[]).await;
}

#[tokio::test]
async fn queue_passes_its_checks() {
    run("queue", 3, &[]).await;
}

#[tokio::test]
async fn cache_passes_its_checks() {
    run("cache", 3, &[]).await;
}

#[tokio::test]
async fn session_cache_passes_its_checks() {
    run("session-cache", 4, &[]).await;
}

#[tokio::test]
async fn graph_runs_without_errors() {
    run("graph", 3, &[]).await;
}

#[tokio::test]
async fn ledger_passes_its_checks() {
    run("ledger", 3, &[]).await;
}
