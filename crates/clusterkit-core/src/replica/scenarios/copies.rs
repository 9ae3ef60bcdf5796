//! Transfers of snapshots that take time (rules T4 and F6).

use core::time::Duration;

use super::lab::{P0, TestCluster};
use super::{node, write_more_than_memory_keeps};

/// Returns a cluster whose members are a and b, and in which a sends snapshots to c and d.
fn copying() -> TestCluster {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c", "d"]);
    lab.holds_snapshots = true;
    lab.cut("c");
    lab.cut("d");
    write_more_than_memory_keeps(&mut lab);
    lab.compact("a");
    lab.pass(5_000);
    lab
}

/// Reports a chunk of a transfer that has taken `secs` seconds.
fn advance(lab: &mut TestCluster, to: &str, secs: u64) {
    let begun = lab.now();
    lab.pass(secs * 1_000);
    let (now, key) = (lab.now(), lab.key("a"));
    lab.replicas("a").handle_snapshot_advanced(now, key, &node(to), begun);
}

fn fail(lab: &mut TestCluster, to: &str) {
    let key = lab.key("a");
    lab.replicas("a").handle_snapshot_ended(key, &node(to), None);
}

/// Returns how long a keeps leading if it stalls, in seconds.
fn grace_secs(lab: &mut TestCluster) -> usize {
    let now = lab.now();
    (0..100).filter(|secs| lab.replicas("a").keeps_leading(now + Duration::from_secs(*secs), P0)).count()
}

#[test]
fn a_stalled_leader_waits_about_as_long_as_its_copy_has_taken() {
    let mut lab = copying();
    assert_eq!(grace_secs(&mut lab), 0);
    for (taken, expect) in [(1, 5), (12, 12), (40, 30)] {
        advance(&mut lab, "c", taken);
        assert_eq!(grace_secs(&mut lab), expect);
    }
    lab.record(|record| record.min_in_sync = 1);
    assert_eq!(grace_secs(&mut lab), 0, "b could commit alone");
}

#[test]
fn a_stalled_leader_waits_for_each_copy_separately() {
    let mut lab = copying();
    advance(&mut lab, "c", 20);
    advance(&mut lab, "d", 0);
    assert_eq!(grace_secs(&mut lab), 20);
    fail(&mut lab, "d");
    assert_eq!(grace_secs(&mut lab), 20);
    fail(&mut lab, "c");
    assert_eq!(grace_secs(&mut lab), 0);
}

#[test]
fn a_new_epoch_ends_a_transfer_on_both_nodes() {
    let mut lab = copying();
    let (key, to) = (lab.key("a"), node("c"));
    let header = lab.replicas("a").snapshot_header(key, &to, 7).unwrap();
    assert!(lab.replicas("a").awaits_snapshot(key, &to) && lab.replicas("c").needs_snapshot(&header));
    lab.elect("b", "a");
    assert!(!lab.replicas("a").awaits_snapshot(key, &to) && !lab.replicas("c").needs_snapshot(&header));
}
