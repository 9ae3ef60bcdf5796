//! Copies that take time (rules T4, S2 and F6).

use core::time::Duration;

use super::lab::{P0, TestCluster};
use super::{Ack, leave_out, node, write_more_than_memory_keeps};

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

/// Returns a cluster in which c has received a snapshot, which isn't durable yet.
fn installing() -> TestCluster {
    let mut lab = TestCluster::without_c();
    write_more_than_memory_keeps(&mut lab);
    lab.restart("c");
    lab.compact("a");
    lab.hold_disk("c");
    lab.join("c");
    lab.pass(1_500);
    lab
}

#[test]
fn a_replica_withholds_its_position_while_it_installs_a_snapshot() {
    let mut lab = installing();
    assert!(lab.withholds_position("c"), "an election would take its log for empty");
    lab.release_disk("c");
    assert!(!lab.withholds_position("c"));
    assert_eq!(lab.replicas("c").position(P0).unwrap().log_end, 7);
}

#[test]
fn a_replica_reports_its_position_after_a_failed_installation() {
    let mut lab = installing();
    lab.damage("c");
    assert!(!lab.withholds_position("c"));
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

/// Returns a cluster in which c has received the records that it missed, but not applied them.
fn applying() -> TestCluster {
    let mut lab = TestCluster::without_c();
    lab.write("a", "x", Ack::InSync);
    leave_out(&mut lab);
    lab.hold_states("c");
    lab.join("c");
    lab.pass(10_000);
    lab
}

fn is_proposed(lab: &TestCluster) -> bool {
    lab.proposals().pop().unwrap().in_sync.contains(&node("c"))
}

#[test]
fn a_replica_joins_when_it_has_applied_the_records_that_it_missed() {
    let mut lab = applying();
    let write = lab.write("a", "later", Ack::All);
    lab.settle();
    assert!(lab.is_done(&write) && !is_proposed(&lab));
    lab.release_states("c");
    lab.settle();
    assert!(is_proposed(&lab));
}

#[test]
fn a_write_is_answered_before_the_rest_of_its_batch_is_applied() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.hold_states("a");
    let first = lab.status("a").applied;
    let writes = ["x", "y"].map(|value| lab.write("a", value, Ack::InSync));
    lab.settle();
    let (now, key) = (lab.now(), lab.key("a"));
    // Only the first report is within the rest of the batch.
    for end in [first + 1, first, first + 3] {
        lab.replicas("a").handle_applied(now, 0, key, end);
        lab.settle();
        assert_eq!(
            (lab.status("a").applied, writes.each_ref().map(|write| lab.is_done(write))),
            (first + 1, [true, false])
        );
    }
    lab.release_states("a");
    lab.settle();
    assert!(lab.is_done(&writes[1]));
    lab.assert_state(&["a"], &["x", "y"]);
}

#[test]
fn a_replica_joins_although_its_report_of_applied_records_was_lost() {
    let mut lab = applying();
    lab.cut("c");
    lab.release_states("c");
    lab.settle();
    lab.join("c");
    assert!(!is_proposed(&lab));
    lab.pass(200);
    assert!(is_proposed(&lab));
}

#[test]
fn a_replica_that_writes_wait_for_joins_before_it_has_applied_its_log() {
    let mut lab = applying();
    lab.cut("b");
    lab.write("a", "later", Ack::InSync);
    lab.pass(600);
    assert!(is_proposed(&lab));
}

#[test]
fn a_report_of_applied_records_does_not_delay_the_repetition_of_a_lost_record() {
    let mut lab = applying();
    lab.cut("c");
    let write = lab.write("a", "lost", Ack::All);
    lab.settle();
    let resend_at = lab.now() + Duration::from_millis(100);
    lab.freeze(90);
    lab.join("c");
    lab.release_states("c");
    lab.settle();
    lab.skip_to(resend_at);
    lab.tell_time("a");
    assert!(lab.is_done(&write));
}
