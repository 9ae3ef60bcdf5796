//! Commands with unusual keys, and their error messages.

use std::fs::File;

use crate::harness::{Finished, NodePlan, clusterkit, finish};
use crate::http::single;

fn done(plan: &NodePlan, args: &[&str]) -> String {
    let finished: Finished = plan.ask(args);
    assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""), "{finished:?}");
    finished.stdout
}

#[test]
fn keys_can_be_used_as_printed_by_a_scan() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let keys =
        ["sessions", "batch", "watch", ".", "..", "a/b c", "base64:/wA=", "\u{1b}[31mred", " x", "\\x41"];
    for key in keys {
        assert!(!done(&plan, &["kv", "put", key, "v"]).contains('\u{1b}'), "{key:?}");
    }
    let scan = done(&plan, &["kv", "scan"]);
    assert!(!scan.contains('\u{1b}'), "{scan:?}");
    let shown: Vec<_> = scan.lines().skip(1).filter_map(|row| Some(row.split_once("  ")?.0)).collect();
    assert_eq!(shown.len(), keys.len(), "{scan}");
    for name in shown {
        assert_eq!(done(&plan, &["kv", "get", name]), "v", "{name}");
        assert!(done(&plan, &["partition", "who", name]).starts_with(&format!("{name} is in partition-")));
        assert_eq!(done(&plan, &["kv", "del", name]), format!("{name} is removed\n"));
    }
    assert_eq!(done(&plan, &["kv", "scan"]).lines().count(), 1, "all keys are removed");
}

#[test]
fn errors_of_commands_say_how_to_continue() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    done(&plan, &["kv", "put", "k", "text"]);
    let check = |code: i32, args: &[&str], part: &str| plan.ask(args).assert_refused(code, part);
    check(2, &["kv", "get", ""], "the key is empty; use at least one byte");
    check(2, &["kv", "watch", "--key", ""], "the key is empty; use at least one byte");
    check(2, &["kv", "watch", "--key", &"k".repeat(5_000)], "5000, limit 4096");
    check(2, &["queue", "rate-limit", "q", "--per-second", "nan", "--burst", "1"], "from 0.001");
    check(2, &["kv", "del", "--prefix", ""], "use --all");
    check(2, &["kv", "put", "k", "x", "--if-version", "new"], "a version is a number");
    check(2, &["kv", "incr", "k", "--by", "1.5"], "expected an integer");
    check(1, &["kv", "put", "k", "x", "--ttl", "0s"], "invalid time to live");
    check(1, &["kv", "put", "k", "x", "--if-version", "1"], "not the expected version");
    check(1, &["kv", "del", "k", "--if-version", "1"], "not the expected version");
    check(1, &["kv", "incr", "k"], "isn't a 64-bit integer");
    check(1, &["kv", "put", "none", "x", "--if-version", "1"], "there is no such key");
    assert_eq!(done(&plan, &["kv", "get", "k"]), "text");
    assert_eq!(done(&plan, &["kv", "del", "--all"]), "1 key removed\n");

    let mut put = clusterkit(&["kv", "put", "k", "--url", &plan.http]);
    // This input never ends.
    put.stdin(File::open("/dev/zero").expect("a device"));
    finish(put).assert_refused(1, "value too large; the maximum is 4194304 bytes");
}

#[test]
fn the_first_address_of_a_list_for_client_libraries_is_used() {
    let mut command = clusterkit(&["kv", "scan"]);
    command.env("CK_URL", "http://127.0.0.1:1,http://127.0.0.1:2");
    finish(command).assert_refused(3, "cannot reach 127.0.0.1:1:");
}

#[test]
fn unknown_ck_variables_are_refused() {
    let mut command = clusterkit(&["kv", "scan"]);
    command.env("CK_ULR", "http://127.0.0.1:1");
    finish(command).assert_refused(2, "CK_ULR is not a setting; did you mean \"CK_URL\"?");
}
