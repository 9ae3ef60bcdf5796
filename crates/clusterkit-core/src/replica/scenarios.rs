//! Scenario tests of the replicas: each test runs a sequence of events and checks the results.

mod copies;
mod credit;
mod lab;
mod salvage;
mod shards;

use super::*;
use crate::id::NodeId;
use alloc::string::String;
use alloc::vec;
use lab::TestCluster;

#[test]
fn a_write_is_acknowledged_when_it_is_durable_on_every_in_sync_replica() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.hold_disk("c");
    let write = lab.write("a", "x", Ack::InSync);
    lab.settle();
    assert_eq!(lab.outcome(&write), None, "the record isn't durable on c yet");
    lab.release_disk("c");
    lab.settle();
    assert!(lab.is_done(&write));
    lab.assert_state(&["a", "b", "c"], &["x"]);
}

#[test]
fn ack_leader_acknowledges_a_write_before_it_is_committed() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.hold_disk("b");
    let write = lab.write("a", "x", Ack::Leader);
    lab.settle();
    assert!(lab.is_done(&write));
    lab.assert_state(&["a", "b"], &[]);
}

#[test]
fn ack_all_waits_for_replicas_outside_of_the_in_sync_set() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.settle();
    lab.record(|record| {
        record.in_sync.remove(&node("c"));
    });
    lab.cut("c");
    let write = lab.write("a", "x", Ack::All);
    lab.settle();
    assert_eq!(lab.outcome(&write), None, "c is out of sync, but still a replica");
    lab.join("c");
    lab.pass(200);
    assert!(lab.is_done(&write));
}

#[test]
fn a_deposed_leader_reports_an_unknown_outcome() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.cut("b");
    let write = lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.elect("b", "a");
    assert_eq!(lab.outcome(&write), Some(WriteOutcome::Unknown));
    let refused = lab.try_write("a", "y", Ack::InSync);
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(node("b")), epoch: crate::id::Epoch(2) }));
}

#[test]
fn a_diverged_log_is_truncated_where_it_diverges() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.write("a", "both", Ack::InSync);
    lab.settle();
    for other in ["b", "c"] {
        lab.cut(other);
    }
    lab.write("a", "lost", Ack::Leader);
    lab.settle();
    lab.cut("a");
    lab.join("b");
    lab.join("c");
    lab.elect("b", "a");
    lab.write("b", "kept", Ack::InSync);
    lab.pass(300);
    lab.join("a");
    lab.pass(2_000);
    lab.assert_state(&["a", "b", "c"], &["both", "kept"]);
    assert_eq!(lab.log("a"), lab.log("b"));
}

#[test]
fn a_leader_without_reachable_followers_removes_no_member() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.settle();
    lab.cut("b");
    lab.cut("c");
    let write = lab.write("a", "x", Ack::InSync);
    lab.pass(2_000);
    assert_eq!(lab.proposals(), [], "nothing could be committed without b, nor without c");
    lab.join("c");
    lab.pass(2_000);
    let proposal = lab.proposals().pop().expect("b lags");
    assert_eq!(proposal.in_sync, [node("a"), node("c")].into());
    lab.accept(&proposal);
    lab.settle();
    assert!(lab.is_done(&write));
}

#[test]
fn a_leader_removes_no_member_if_its_followers_fail_one_after_the_other() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.settle();
    lab.cut("c");
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.pass(50);
    lab.cut("b");
    lab.write("a", "y", Ack::InSync);
    lab.pass(2_000);
    assert_eq!(lab.proposals(), [], "b doesn't respond either by the time that c lags");
}

#[test]
fn a_dead_member_that_was_kept_for_the_minimum_is_replaced_at_once() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.settle();
    lab.record(|record| record.in_sync = [node("a"), node("b")].into());
    lab.cut("a");
    lab.declare_dead("a");
    lab.elect("b", "a");
    let write = lab.write("b", "x", Ack::InSync);
    lab.settle();
    let proposal = lab.proposals().pop().expect("c has all records");
    assert_eq!(proposal.in_sync, [node("b"), node("c")].into());
    lab.accept(&proposal);
    lab.settle();
    assert!(lab.is_done(&write));
}

#[test]
fn a_proposal_is_repeated_unchanged_until_a_higher_version_is_known() {
    let mut lab = TestCluster::without_c();
    let write = lab.write("a", "x", Ack::InSync);
    lab.pass(1_000);
    let proposals = lab.proposals();
    assert!(proposals.len() > 1 && proposals.iter().all(|other| *other == proposals[0]), "{proposals:?}");
    assert_eq!(lab.outcome(&write), None);
    lab.accept(&proposals[0]);
    lab.settle();
    assert!(lab.is_done(&write));
}

#[test]
fn a_write_is_refused_if_nothing_can_be_committed() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.cut("b");
    lab.write("a", "x", Ack::InSync);
    lab.pass(600);
    assert_eq!(lab.try_write("a", "y", Ack::InSync), Err(ProposeError::NotEnoughReplicas));
    assert!(lab.try_write("a", "z", Ack::Leader).is_ok());
}

#[test]
fn a_new_leader_waits_until_its_promises_have_expired() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.read("a");
    lab.settle();
    lab.pass(50);
    lab.elect("b", "a");
    let write = lab.write("b", "x", Ack::InSync);
    lab.settle();
    assert_eq!(lab.outcome(&write), None, "b promised to support a");
    lab.pass(200);
    assert!(lab.is_done(&write));
}

#[test]
fn a_new_leader_waits_for_a_process_whose_id_was_registered_again() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.pass(1_000);
    lab.read("a");
    lab.settle();
    lab.cut("a");
    lab.register_again("a");
    lab.elect("b", "a");
    lab.record(|record| record.in_sync = [node("b"), node("c")].into());
    let write = lab.write("b", "x", Ack::InSync);
    lab.settle();
    assert_eq!(lab.outcome(&write), None, "the earlier process of a may still read under its lease");
    lab.pass(200);
    assert!(lab.is_done(&write));
}

#[test]
fn a_new_leader_without_valid_promises_does_not_wait() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.pass(1_000);
    lab.elect("b", "a");
    let write = lab.write("b", "x", Ack::InSync);
    lab.settle();
    assert!(lab.is_done(&write));
}

#[test]
fn a_new_leader_does_not_wait_after_a_resignation() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.read("a");
    lab.settle();
    lab.resign("a");
    assert!(matches!(lab.control_requests().as_slice(), [ControlPlaneRequest::Resign { .. }]));
    lab.elect_yielded("b", "a");
    let write = lab.write("b", "x", Ack::InSync);
    lab.settle();
    assert!(lab.is_done(&write));
}

#[test]
fn a_read_is_served_by_lease_while_support_lasts_and_by_barrier_otherwise() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    let first = lab.read("a");
    lab.settle();
    assert_eq!(lab.answer(&first), Some(vec!["x"]));
    lab.cut("b");
    lab.pass(50);
    let leased = lab.read("a");
    lab.settle();
    assert_eq!(lab.answer(&leased), Some(vec!["x"]), "b supports a for 135 ms");
    lab.pass(150);
    let late = lab.read("a");
    lab.settle();
    assert_eq!(lab.answer(&late), None, "no follower confirms that a still leads");
    lab.join("b");
    lab.pass(300);
    assert_eq!(lab.answer(&late), Some(vec!["x"]));
}

#[test]
fn a_lease_is_checked_again_after_the_read_was_evaluated() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.read("a");
    lab.settle();
    lab.hold_reads();
    let read = lab.read("a");
    lab.settle();
    lab.cut("b");
    lab.pass(200);
    lab.release_reads();
    lab.settle();
    assert_eq!(lab.answer(&read), None, "the lease expired during the evaluation");
}

#[test]
fn a_lease_is_published_while_reads_arrive_and_until_the_leader_gives_it_up() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    let written = lab.write("a", "x", Ack::InSync);
    // The first read asks for support. The lease is published after the first read that uses it.
    for _ in 0..2 {
        lab.read("a");
        lab.settle();
    }
    assert!(lab.is_done(&written));
    let applied = lab.status("a").applied;
    let lease = lab.lease("a").expect("a has the support of b and c");
    assert!(lease.is_valid(lab.now()));
    assert_eq!(lease.commit, applied);

    lab.write("a", "y", Ack::InSync);
    lab.settle();
    let newer = lab.lease("a").expect("the lease is still valid");
    assert_eq!(newer.commit, applied + 1, "the committed write must be visible");
    assert!(newer.confirms(&lease, lab.now()));
    lab.freeze(100);
    assert!(!newer.is_valid(lab.now()), "the next read has to ask for support");
    assert!(!newer.confirms(&lease, lab.now()));

    lab.read("a");
    lab.settle();
    assert!(lab.lease("a").is_some_and(|lease| lease.is_valid(lab.now())));
    lab.resign("a");
    assert_eq!(lab.lease("a"), None);
}

/// Removes c from the in-sync set, optionally replaces its replica, and adds c again while it has an uncommitted record.
fn with_c_added_again(is_replaced: bool) -> TestCluster {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.record(|record| {
        record.in_sync.remove(&node("c"));
        record.replicas[2].uid.0 += if is_replaced { 10 } else { 0 };
    });
    lab.hold_disk("b");
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.record(|record| record.in_sync.extend([node("c")]));
    lab
}

#[test]
fn a_replica_that_returns_to_the_in_sync_set_serves_reads_at_once() {
    assert!(with_c_added_again(false).try_read("c", ReadConsistency::Any).is_ok());
}

/// An earlier replica of the node may have shown records of which the new one doesn't know that they are committed.
#[test]
fn a_new_replica_serves_no_reads_before_it_knows_the_commit_offset() {
    let mut lab = with_c_added_again(true);
    assert!(matches!(lab.try_read("c", ReadConsistency::Any), Err(ReadError::NotLeader { .. })));
    lab.release_disk("b");
    lab.pass(1_000);
    let read = lab.try_read("c", ReadConsistency::Any).expect("c knows the commit offset");
    lab.settle();
    assert_eq!(lab.answer(&read), Some(vec!["x"]));
}

#[test]
fn a_restarted_replica_serves_no_reads_before_it_knows_the_commit_offset() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.cut("a");
    lab.restart("b");
    let refused = ReadError::NotLeader { leader: Some(node("a")), epoch: lab.status("b").epoch };
    assert_eq!(lab.try_read("b", ReadConsistency::Any), Err(refused));
    lab.join("a");
    lab.pass(1_000);
    let read = lab.try_read("b", ReadConsistency::Any).expect("b knows the commit offset");
    lab.settle();
    assert_eq!(lab.answer(&read), Some(vec!["x"]));
}

#[test]
fn a_new_leader_serves_no_reads_before_it_has_committed_a_record() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.restart("a");
    lab.restart("b");
    lab.cut("a");
    lab.elect("b", "a");
    let read = lab.try_read("b", ReadConsistency::Leader).expect("b leads");
    lab.settle();
    assert_eq!(lab.answer(&read), None, "no follower confirms the log");
    lab.join("a");
    lab.pass(1_000);
    assert_eq!(lab.answer(&read), Some(vec!["x"]));
}

#[test]
fn a_leader_commits_the_time_before_it_reports_an_entry_as_expired() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.hold_reads();
    let read = lab.read("a");
    lab.settle();
    lab.pass(500);
    let before = lab.log("b").len();
    assert_eq!(lab.finish_held("a", LogTime(500)), ReadOutcome::Again);
    lab.settle();
    assert!(
        lab.log("b")[before..].iter().any(|record| record.time >= LogTime(500)),
        "b has a record with that time"
    );
    lab.release_reads();
    assert_eq!(lab.answer(&read), Some(Vec::new()));
}

#[test]
fn an_expired_entry_is_reported_at_once_if_no_write_can_be_committed() {
    let mut lab = TestCluster::without_c();
    lab.cut("b");
    lab.write("a", "x", Ack::InSync);
    lab.pass(5_000);
    assert_eq!(lab.try_write("a", "y", Ack::InSync), Err(ProposeError::NotEnoughReplicas));
    lab.hold_reads();
    lab.read_session("a", 0);
    lab.settle();
    assert!(matches!(lab.finish_held("a", LogTime(5_000)), ReadOutcome::Done(_)));
}

/// The write has an earlier time than the expiry, and may extend it.
#[test]
fn a_linearizable_read_reports_no_expiry_before_a_stalled_write_is_applied() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.hold_disk("a");
    lab.write("a", "x", Ack::InSync);
    lab.pass(1_100);
    lab.hold_reads();
    let read = lab.read("a");
    lab.settle();
    assert_eq!(lab.finish_held("a", LogTime(1_000)), ReadOutcome::Again);
    lab.release_reads();
    assert_eq!(lab.answer(&read), None);
    lab.release_disk("a");
    lab.settle();
    assert_eq!(lab.answer(&read), Some(vec!["x"]));
}

/// Reads must work even if the disk accepts no more writes.
#[test]
fn an_expired_entry_is_reported_even_if_the_leader_cannot_write() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.hold_disk("a");
    lab.hold_reads();
    lab.read_session("a", 0);
    lab.settle();
    assert_eq!(
        lab.finish_held("a", LogTime(5_000)),
        ReadOutcome::Again,
        "a record with that time may still be committed"
    );
    lab.pass(1_100);
    assert!(matches!(lab.finish_held("a", LogTime(5_000)), ReadOutcome::Done(_)));
    lab.read_session("a", 0);
    lab.settle();
    assert!(
        matches!(lab.finish_held("a", LogTime(5_000)), ReadOutcome::Done(_)),
        "the second read doesn't wait again"
    );
}

/// A slow member can delay a commit while the time for readers continues.
#[test]
fn the_time_of_a_follower_does_not_decrease_when_an_old_record_is_committed() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.pass(1_000);
    lab.write("a", "y", Ack::InSync);
    lab.settle();
    lab.hold_reads();
    lab.hold_disk("a");
    lab.write("a", "z", Ack::InSync);
    lab.pass(800);
    let before = lab.time_for_readers("b");
    assert!(before > LogTime(0));
    lab.release_disk("a");
    lab.settle();
    assert!(lab.time_for_readers("b") >= before);
}

#[test]
fn a_handover_refuses_writes_until_a_higher_version_is_known() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.record(|record| record.transfer_target = Some(node("b")));
    lab.settle();
    let control_requests = lab.control_requests();
    assert!(
        matches!(control_requests.as_slice(), [ControlPlaneRequest::Handoff { log_end: 2, .. }]),
        "{control_requests:?}"
    );
    assert_eq!(lab.try_write("a", "y", Ack::InSync), Err(ProposeError::HandingOver));
    lab.pass(400);
    assert!(
        lab.control_requests().iter().all(|request| control_requests.contains(request)),
        "the same request is repeated"
    );
    lab.record(|record| record.transfer_target = None);
    assert!(
        lab.try_write("a", "y", Ack::InSync).is_ok(),
        "no other replica took over, so a continues to lead"
    );
}

/// Right after the change of leader, the replica may be removed, or its process may end.
#[test]
fn a_leader_answers_its_writes_before_it_steps_down() {
    let check = |leave: fn(&mut TestCluster)| {
        let mut lab = TestCluster::led_by("a", &["a", "b"]);
        lab.settle();
        lab.hold_states("a");
        let writes = [Ack::InSync, Ack::All].map(|ack| lab.write("a", "x", ack));
        leave(&mut lab);
        lab.settle();
        assert!(lab.control_requests().is_empty());
        lab.release_states("a");
        lab.settle();
        assert!(writes.iter().all(|write| lab.is_done(write)));
        assert_eq!(lab.control_requests().len(), 1);
    };
    check(|lab| lab.record(|record| record.transfer_target = Some(node("b"))));
    check(|lab| lab.resign("a"));
}

/// Otherwise a client would not learn the result of its write in a planned change of leader.
#[test]
fn committed_writes_are_acknowledged_after_a_change_of_leader() {
    let check = |leave: fn(&mut TestCluster), is_expected: fn(&ControlPlaneRequest) -> bool| {
        let mut lab = TestCluster::led_by("a", &["a", "b"]);
        lab.settle();
        lab.hold_states("a");
        let write = lab.write("a", "x", Ack::InSync);
        leave(&mut lab);
        lab.pass(600);
        assert!(
            lab.control_requests().iter().all(is_expected) && !lab.control_requests().is_empty(),
            "the wait for the state machine is limited"
        );
        lab.elect("b", "a");
        lab.settle();
        assert!(!lab.is_done(&write), "the write isn't applied on a yet");
        lab.release_states("a");
        lab.settle();
        assert!(lab.is_done(&write));
    };
    let hand_over = |lab: &mut TestCluster| lab.record(|record| record.transfer_target = Some(node("b")));
    check(hand_over, |request| matches!(request, ControlPlaneRequest::Handoff { log_end: 2, .. }));
    check(|lab| lab.resign("a"), |request| matches!(request, ControlPlaneRequest::Resign { .. }));
}

#[test]
fn a_follower_behind_the_start_of_the_log_gets_a_snapshot() {
    let mut lab = TestCluster::without_c();
    let values = write_more_than_memory_keeps(&mut lab);
    lab.restart("c");
    lab.compact("a");
    lab.join("c");
    lab.pass(2_000);
    lab.assert_state(&["a", "b", "c"], &values.each_ref().map(String::as_str));
    assert_eq!(lab.status("c").log_start, 7, "c got a snapshot, not the records");
}

#[test]
fn an_attached_follower_that_falls_behind_the_start_of_the_log_gets_a_snapshot() {
    let mut lab = TestCluster::without_c();
    let values = write_more_than_memory_keeps(&mut lab);
    lab.compact("a");
    lab.pass(5_000);
    lab.join("c");
    lab.pass(3_000);
    lab.assert_state(&["a", "b", "c"], &values.each_ref().map(String::as_str));
}

#[test]
fn a_follower_behind_the_start_of_the_log_gets_records_that_are_still_in_memory() {
    let mut lab = TestCluster::without_c();
    lab.write("a", "x", Ack::InSync);
    leave_out(&mut lab);
    lab.compact("a");
    lab.join("c");
    lab.pass(3_000);
    lab.assert_state(&["a", "b", "c"], &["x"]);
    assert_eq!(lab.status("c").log_start, 0);
}

/// Writes more data than the leader keeps in memory and lets it commit without c. Returns the values.
fn write_more_than_memory_keeps(lab: &mut TestCluster) -> [String; 6] {
    let values = ["1", "2", "3", "4", "5", "6"].map(|value| value.repeat(1 << 20));
    values.iter().for_each(|value| drop(lab.write("a", value, Ack::InSync)));
    leave_out(lab);
    values
}

/// Waits until c lags, and removes c from the in-sync set as the control plane would.
fn leave_out(lab: &mut TestCluster) {
    lab.pass(600);
    let left_out = lab.proposals().pop().expect("c lags");
    lab.accept(&left_out);
}

/// Removes c six times, so that its trial period is the longest, and lets it catch up again.
fn with_c_on_trial() -> TestCluster {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    for _ in 0..6 {
        lab.record(|record| record.in_sync = [node("a"), node("b"), node("c")].into());
        lab.hold_disk("c");
        lab.write("a", "x", Ack::InSync);
        leave_out(&mut lab);
        lab.release_disk("c");
        lab.pass(10);
    }
    lab
}

#[test]
fn a_follower_that_was_removed_often_has_a_long_trial_period() {
    let mut lab = with_c_on_trial();
    let before = lab.proposals().len();
    lab.pass(19_000);
    assert_eq!(lab.proposals().len(), before);
    lab.pass(1_100);
    assert!(lab.proposals()[before].added.contains_key(&node("c")));
}

#[test]
fn writes_do_not_wait_for_a_long_trial_period() {
    let mut lab = with_c_on_trial();
    lab.cut("b");
    lab.write("a", "y", Ack::InSync);
    lab.pass(1_100);
    assert_eq!(lab.proposals().pop().expect("a proposal").in_sync, [node("a"), node("c")].into());
}

#[test]
fn a_follower_with_a_short_delay_after_every_write_is_added_again() {
    let mut lab = TestCluster::without_c();
    lab.write("a", "x", Ack::InSync);
    leave_out(&mut lab);
    lab.join("c");
    let before = lab.proposals().len();
    for _ in 0..100 {
        lab.hold_disk("c");
        lab.write("a", "y", Ack::InSync);
        lab.pass(20);
        lab.release_disk("c");
        lab.pass(20);
    }
    let proposals = lab.proposals();
    let last = proposals[before..].last().expect("c kept up for four seconds");
    assert!(last.added.contains_key(&node("c")), "{last:?}");
}

#[test]
fn the_first_write_after_an_idle_period_is_not_reported_as_stalled_at_once() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.pass(5_000);
    lab.hold_disk("b");
    lab.write("a", "x", Ack::InSync);
    lab.pass(900);
    let stalled = |control_requests: &[ControlPlaneRequest]| {
        control_requests.iter().any(|request| matches!(request, ControlPlaneRequest::Stalled { .. }))
    };
    assert!(!stalled(&lab.control_requests()));
    lab.pass(200);
    assert!(stalled(&lab.control_requests()), "nothing was committed for twice lag_max");
}

#[test]
fn an_expired_timeout_is_handled_if_another_event_comes_before_the_late_timer() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.cut("a");
    lab.restart("b");
    lab.freeze(500);
    assert!(lab.try_write("b", "refused", Ack::InSync).is_err());
    lab.join("a");
    lab.pass(2_000);
    let write = lab.write("a", "x", Ack::InSync);
    lab.settle();
    assert!(lab.is_done(&write), "b attached again");
}

#[test]
fn idle_replicas_send_no_messages_and_need_no_timer() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.write("a", "x", Ack::InSync);
    lab.pass(5_000);
    let sent = lab.sent();
    lab.pass(60_000);
    assert_eq!(lab.sent(), sent);
    assert_eq!(lab.next_timeout(), None);
}

#[test]
fn a_late_timer_leaves_no_timeout_in_the_past() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    let read = lab.read("a");
    lab.settle();
    assert_eq!(lab.answer(&read), Some(vec![]));
    lab.freeze(10_000);
    lab.tell_time("a");
    assert_eq!(lab.next_timeout_of("a"), None);
}

#[test]
fn the_data_of_a_removed_replica_is_kept_for_the_grace_period() {
    let mut lab = TestCluster::led_by("a", &["a", "b", "c"]);
    lab.settle();
    lab.record(|record| {
        record.in_sync.remove(&node("c"));
        record.replicas.retain(|replica| replica.node != node("c"));
    });
    lab.pass(59_000);
    assert_eq!(lab.removed("c"), 0);
    lab.pass(2_000);
    assert_eq!(lab.removed("c"), 1);
}

#[test]
fn a_damaged_replica_serves_nothing_and_does_not_lead() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.damage("a");
    assert!(matches!(lab.control_requests().as_slice(), [ControlPlaneRequest::Resign { .. }]));
    assert!(lab.status("a").damaged);
    lab.elect("b", "a");
    lab.elect("a", "b");
    assert!(
        matches!(lab.control_requests().as_slice(), [.., ControlPlaneRequest::Resign { .. }]),
        "a was elected although it is damaged"
    );
    assert_eq!(lab.status("a").role, RoleStatus::Idle);
}

/// Commits "x" on a and b. Then elects b, whose disk was set back to `count` records. Node a is cut off.
fn with_outdated_leader(count: usize) -> TestCluster {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.write("a", "x", Ack::InSync);
    lab.settle();
    lab.cut("a");
    lab.restore("b", count);
    lab.elect("b", "a");
    lab
}

/// Reconnects node a, and returns whether a and b are damaged afterwards.
fn damaged_after_attach(lab: &mut TestCluster) -> [bool; 2] {
    lab.join("a");
    lab.pass(3_000);
    ["a", "b"].map(|name| lab.status(name).damaged)
}

#[test]
fn a_leader_that_lacks_committed_records_gives_way_to_its_follower() {
    for count in [0, 1] {
        let mut lab = with_outdated_leader(count);
        assert_eq!(damaged_after_attach(&mut lab), [false, true]);
        lab.assert_state(&["a"], &["x"]);
    }
}

#[test]
fn an_outdated_leader_that_has_committed_since_stays() {
    let mut lab = with_outdated_leader(1);
    lab.record(|record| (record.in_sync, record.min_in_sync) = ([node("b")].into(), 1));
    lab.pass(1_000);
    assert_eq!(damaged_after_attach(&mut lab), [true, false]);
}

#[test]
fn records_that_an_operator_gave_up_do_not_depose_the_leader() {
    let mut lab = with_outdated_leader(1);
    lab.record(|record| record.unclean = Some(record.epoch));
    assert_eq!(damaged_after_attach(&mut lab), [true, false]);
}

#[test]
fn a_session_read_of_lost_records_waits_only_for_the_log_of_the_leader() {
    let mut lab = TestCluster::led_by("b", &["a", "b"]);
    lab.elect("a", "b");
    lab.pass(2_000);
    lab.hold_disk("b");
    lab.write("a", "x", Ack::Leader);
    let (at_leader, at_follower) = (lab.read_session("a", 100), lab.read_session("b", 100));
    lab.settle();
    assert_eq!(lab.answer(&at_leader), None, "the client's own write isn't committed");
    lab.release_disk("b");
    lab.settle();
    assert_eq!((lab.answer(&at_leader), lab.answer(&at_follower)), (Some(vec!["x"]), None));
}

#[test]
fn a_leader_that_is_cut_off_does_not_treat_unknown_records_as_lost() {
    let mut lab = TestCluster::led_by("b", &["a", "b"]);
    lab.elect("a", "b");
    lab.pass(2_000);
    lab.cut("a");
    lab.pass(5_000);
    let read = lab.read_session("a", 100);
    lab.settle();
    assert_eq!(lab.answer(&read), None);
}

#[test]
fn a_refused_write_does_not_delay_an_expired_timeout() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.cut("a");
    lab.elect("b", "a");
    lab.elect("a", "b");
    let sent = lab.sent();
    let due = lab.next_timeout_of("b").expect("b attaches again");
    lab.skip_to(due);
    assert!(lab.try_write("b", "x", Ack::InSync).is_err());
    lab.settle();
    assert!(lab.sent() > sent, "b attaches although its timer was not handled");
}

#[test]
fn a_barrier_does_not_wait_for_a_removed_member() {
    let mut lab = TestCluster::without_c();
    let read = lab.read("a");
    lab.settle();
    assert_eq!(lab.answer(&read), None);
    lab.declare_dead("c");
    lab.record(|record| {
        record.in_sync.remove(&node("c"));
    });
    assert_eq!(lab.answer(&read), Some(vec![]));
}

#[test]
fn a_member_that_does_not_answer_a_barrier_is_removed_even_without_writes() {
    let mut lab = TestCluster::without_c();
    lab.read("a");
    lab.pass(2_000);
    let left_out = lab.proposals().pop().expect("c lags");
    assert!(!left_out.in_sync.contains(&node("c")));
}

#[test]
fn ack_all_is_refused_while_an_attached_replica_lags() {
    let mut lab = TestCluster::without_c();
    lab.write("a", "x", Ack::InSync);
    lab.pass(600);
    assert_eq!(lab.try_write("a", "y", Ack::All), Err(ProposeError::NotAllReplicas));
}

#[test]
fn a_leader_resigns_again_if_no_other_replica_could_take_over() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    lab.settle();
    lab.resign("a");
    assert_eq!(lab.control_requests().len(), 1);
    lab.record(|_| {});
    assert!(lab.try_write("a", "x", Ack::InSync).is_ok(), "a still leads and accepts writes");
    lab.pass(1_000);
    assert!(
        matches!(lab.control_requests().as_slice(), [_, ControlPlaneRequest::Resign { .. }]),
        "{:?}",
        lab.control_requests()
    );
}

#[test]
fn a_snapshot_is_not_served_before_it_is_installed() {
    let mut lab = TestCluster::without_c();
    let values = write_more_than_memory_keeps(&mut lab);
    lab.restart("c");
    lab.compact("a");
    lab.hold_disk("c");
    lab.join("c");
    lab.pass(1_500);
    assert_eq!(lab.status("c").applied, 0, "the snapshot has arrived but isn't installed");
    let read = lab.read_session("c", 7);
    lab.settle();
    assert_eq!(lab.answer(&read), None);
    lab.release_disk("c");
    lab.settle();
    assert_eq!(lab.answer(&read).map(|state| state.len()), Some(values.len()));
}

#[test]
fn an_accepted_snapshot_is_not_sent_again_while_it_is_installed() {
    let mut lab = TestCluster::without_c();
    let values = write_more_than_memory_keeps(&mut lab);
    lab.compact("a");
    lab.hold_disk("c");
    // Snapshots that were sent to c while it was cut off.
    let before = lab.snapshots();
    lab.join("c");
    lab.pass(1_500);
    lab.write("a", "later", Ack::InSync);
    lab.pass(10_000);
    assert_eq!(lab.snapshots() - before, 1, "c attaches when the snapshot is installed");
    lab.release_disk("c");
    lab.pass(1_000);
    let all: Vec<&str> = values.iter().map(String::as_str).chain(["later"]).collect();
    lab.assert_state(&["a", "b", "c"], &all);
    assert_eq!(lab.snapshots() - before, 1, "later writes were sent as records");
}

#[test]
fn another_snapshot_is_sent_if_the_log_was_compacted_beyond_the_first() {
    let mut lab = TestCluster::without_c();
    let values = write_more_than_memory_keeps(&mut lab);
    lab.compact("a");
    lab.hold_disk("c");
    // Snapshots that were sent to c while it was cut off.
    let before = lab.snapshots();
    lab.join("c");
    lab.pass(1_500);
    values.iter().for_each(|value| drop(lab.write("a", value, Ack::InSync)));
    lab.pass(1_500);
    lab.compact("a");
    lab.release_disk("c");
    lab.pass(3_000);
    let all: Vec<&str> = values.iter().chain(&values).map(String::as_str).collect();
    lab.assert_state(&["a", "b", "c"], &all);
    assert_eq!(lab.snapshots() - before, 2);
}

#[test]
fn a_record_is_applied_only_once_it_is_durable_on_the_same_node() {
    let mut lab = TestCluster::without_c();
    lab.write("a", "x", Ack::InSync);
    leave_out(&mut lab);
    lab.hold_disk("c");
    lab.join("c");
    lab.pass(1_500);
    let status = lab.status("c");
    assert_eq!((status.commit, status.commit_durable, status.applied), (2, 1, 1));
}

#[test]
fn a_session_cannot_be_opened_with_ack_leader() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    assert_eq!(lab.open_session("a", Ack::Leader), Err(ProposeError::SessionNeedsInSync));
    assert!(lab.open_session("a", Ack::InSync).is_ok());
}

fn node(name: &str) -> NodeId {
    NodeId::new(name).expect("a name")
}
