//! Short runs of the model: a random walk without violations, rules whose absence is detected quickly, and
//! traces of earlier violations.

use std::time::Duration;

use clusterkit_proof::model::{Bounds, Invariant, Purpose, Rule, Walk, exhaust, find_violation, replay};

/// Number of steps of the short walk, which takes a few seconds in a debug build.
const STEPS: u64 = 400_000;

/// Number of steps within which the absence of the rules in [`QUICK`] is detected.
const QUICK_STEPS: u64 = 150_000;

const QUICK: &[Rule] = &[
    Rule::CommitByMaximalSet,
    Rule::CommitOwnDurable,
    Rule::NoOpOnElection,
    Rule::AppendChecksStart,
    Rule::AckDurable,
    Rule::DeduplicateOnApply,
    Rule::ReplyAfterCommit,
    Rule::LogTimeForward,
    Rule::AttachDurable,
    Rule::TruncateByEpoch,
    Rule::TruncateAtAll,
    Rule::TruncateUntilMatch,
    Rule::SnapshotOfCommitted,
    Rule::ProposalKeptUntilVersion,
    Rule::InSyncAtLeastMinimum,
    Rule::DeleteAfterConfiguration,
    Rule::AdoptForward,
    Rule::RestartEndsEpoch,
    Rule::TaintAfterLoss,
    Rule::DamageStepsOut,
    Rule::ReadsNeedActive,
];

#[test]
fn a_short_walk_finds_no_violation() {
    let mut walk = Walk::new(1, &[]);
    let trace = walk.until(STEPS);
    assert!(trace.is_none(), "{}", trace.expect("a trace"));
    assert!(walk.healings() > 0);
}

/// Time limit of a search. The searches here need far less.
const SEARCH_TIME: Duration = Duration::from_hours(1);

#[test]
fn no_order_of_a_few_events_violates_an_invariant() {
    let exhaustion = exhaust(Bounds::SETS[0].1, &[], 2, SEARCH_TIME);
    assert!(exhaustion.is_complete, "{exhaustion}\n{:?}", exhaustion.broken);
    assert!(exhaustion.states > 10_000, "{exhaustion}");
}

#[test]
fn an_exhaustive_search_detects_a_disabled_rule() {
    for (set, rule) in [(2, Rule::AppendChecksStart), (3, Rule::CommitByMaximalSet)] {
        let exhaustion = exhaust(Bounds::SETS[set].1, &[rule], 2, SEARCH_TIME);
        assert!(exhaustion.broken.is_some(), "{}: {exhaustion}", rule.name());
    }
}

#[test]
fn a_random_walk_detects_disabled_rules() {
    for rule in QUICK {
        let finding = find_violation(*rule, 1, QUICK_STEPS);
        assert!(finding.is_some(), "no violation found without {}", rule.name());
        assert_ne!(rule.purpose(), Purpose::Optimization, "{}", rule.name());
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let trace = || find_violation(Rule::TruncateAtAll, 7, QUICK_STEPS).expect("a trace").trace.to_string();
    assert_eq!(trace(), trace());
}

/// Replays a stored trace. It must violate `invariant` with `rule` disabled, and nothing with all rules
/// enabled.
fn check(trace: &str, rule: Rule, invariant: Invariant) {
    assert_eq!(replay(trace, &[rule]), Ok(Some(invariant)), "without {}", rule.name());
    assert_eq!(replay(trace, &[]), Ok(None), "with {}", rule.name());
}

#[test]
fn an_attach_of_an_earlier_incarnation_is_dropped() {
    let trace = include_str!("traces/late_attach_of_an_earlier_run.txt");
    check(trace, Rule::AttachChecksIncarnation, Invariant::I15);
}

#[test]
fn a_handoff_or_stop_without_a_successor_is_refused() {
    let trace = include_str!("traces/farewell_that_nobody_can_follow.txt");
    check(trace, Rule::RefusedHandoverRaisesVersion, Invariant::I15);
}

#[test]
fn a_snapshot_keeps_the_epoch_index() {
    let trace = include_str!("traces/snapshot_without_epoch_index.txt");
    check(trace, Rule::SnapshotKeepsEpochIndex, Invariant::I6);
}

#[test]
fn a_failed_sync_taints_the_replica_without_a_machine_restart() {
    let trace = include_str!("traces/failed_sync_without_restart_of_the_machine.txt");
    check(trace, Rule::TaintAfterSyncError, Invariant::I3);
}

#[test]
fn a_status_of_an_earlier_incarnation_does_not_count() {
    let trace = include_str!("traces/status_of_an_earlier_run.txt");
    check(trace, Rule::UncleanChecksIncarnation, Invariant::I3);
}

#[test]
fn a_status_of_an_earlier_epoch_does_not_count() {
    let trace = include_str!("traces/status_of_an_earlier_epoch.txt");
    check(trace, Rule::UncleanChecksEpoch, Invariant::I12);
}

#[test]
fn an_invalid_trace_is_reported_with_its_line() {
    let trace = "I1 breaks\nworld nodes 3 copies 3 minimum 2 warm 1 synced 1 clocks 0 0 0 0 0\n1. Dance";
    assert_eq!(replay(trace, &[]).expect_err("the trace is invalid").line, 3);
}
