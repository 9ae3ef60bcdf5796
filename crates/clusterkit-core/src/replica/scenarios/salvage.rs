//! Rule D4: a new replica takes over the state of the one that it has replaced.

use super::*;

/// Damages the replica of a, and replaces it as the control plane would.
fn replace(lab: &mut TestCluster) {
    lab.damage("a");
    lab.record(|record| {
        record.leader = None;
        record.replicas[0].uid.0 += 10;
        record.tainted.insert(node("a"));
    });
}

fn only_replica_replaced() -> TestCluster {
    let mut lab = TestCluster::led_by("a", &["a"]);
    replace(&mut lab);
    lab
}

#[test]
fn a_replaced_replica_is_kept_until_its_copy_is_durable() {
    let mut lab = only_replica_replaced();
    lab.hold_disk("a");
    assert!(lab.finish_salvage("a", 1));
    lab.pass(600_000);
    assert_eq!((lab.withholds_position("a"), lab.removed("a")), (true, 0));
    lab.release_disk("a");
    lab.settle();
    assert_eq!((lab.withholds_position("a"), lab.removed("a"), lab.status("a").applied), (false, 1, 1));
}

#[test]
fn a_salvage_runs_only_while_no_replica_can_lead() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    replace(&mut lab);
    assert!(!lab.withholds_position("a"));
    lab.record(|record| record.tainted.extend([node("b")]));
    assert!(lab.withholds_position("a"));
    lab.record(|record| {
        record.tainted.remove(&node("b"));
        (record.leader, record.epoch) = (Some(node("b")), record.epoch.next());
    });
    assert!(!lab.finish_salvage("a", 1));
    assert_eq!(lab.removed("a"), 1);
}

#[test]
fn a_state_outlives_a_successor_that_is_damaged_during_the_copy() {
    let mut lab = only_replica_replaced();
    replace(&mut lab);
    assert!(!lab.finish_salvage("a", 1), "this copy was for the second replica");
    assert!(!lab.finish_salvage("a", 0), "the second replica is empty");
    assert!(lab.finish_salvage("a", 1));
    assert_eq!(lab.removed("a"), 2);
}

#[test]
fn a_state_outlives_a_successor_that_is_damaged_during_the_installation() {
    let mut lab = only_replica_replaced();
    lab.hold_disk("a");
    assert!(lab.finish_salvage("a", 1));
    replace(&mut lab);
    assert!(!lab.finish_salvage("a", 0), "the second replica is empty");
    assert_eq!((lab.withholds_position("a"), lab.removed("a")), (true, 1));
}

#[test]
fn the_state_of_a_removed_replica_is_salvaged_if_its_node_gets_the_partition_again() {
    let mut lab = TestCluster::led_by("a", &["a", "b"]);
    let mut removed = None;
    lab.record(|record| {
        removed = record.replicas.pop();
        record.in_sync.remove(&node("b"));
    });
    lab.declare_dead("a");
    lab.record(|record| {
        record.leader = None;
        record.replicas.extend(removed);
        record.replicas[1].uid.0 += 10;
    });
    assert!(lab.finish_salvage("b", 1));
    assert_eq!(lab.removed("b"), 1);
}
