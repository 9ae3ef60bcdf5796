use super::*;

/// Runs a future that owns the gate.
fn waiting<F>(house: &LeaseFixture, wait: impl FnOnce(Arc<Gate>) -> F) -> Waiting<()>
where
    F: Future<Output = ()> + 'static,
{
    Waiting::new(wait(Arc::clone(&house.gate)))
}

fn drained(house: &LeaseFixture) -> Waiting<()> {
    waiting(house, |gate| async move { gate.drained().await })
}

fn adopted(house: &LeaseFixture, version: u64) -> Waiting<()> {
    waiting(house, move |gate| async move { gate.adopted(PartitionVersion(version)).await })
}

#[test]
fn permits_carry_the_newest_adopted_record() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let before = lease.begin().expect("the node leads");
    house.adopt(3);
    let after = lease.begin().expect("the node leads");
    assert_eq!(before.version(), PartitionVersion(1));
    assert_eq!(after.version(), PartitionVersion(3));
    assert_eq!(before.confirm(), Ok(()), "neither the leader nor the epoch changed");
}

#[test]
fn adoption_waits_only_for_older_permits() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let [first, second] = [(); 2].map(|()| lease.begin().expect("the node leads"));
    house.adopt(2);
    let later = lease.begin().expect("the node leads");
    let mut adopted = adopted(&house, 2);
    assert_eq!(adopted.poll(), Poll::Pending);
    drop(second);
    assert_eq!(adopted.poll(), Poll::Pending);
    assert_eq!(first.confirm(), Ok(()));
    assert_eq!(adopted.poll(), Poll::Ready(()));
    drop(later);
}

#[test]
fn during_a_handoff_writes_can_finish_but_not_begin() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let permit = lease.begin().expect("the node leads");
    assert!(house.gate.suspend(Epoch(1)));
    let mut drained = drained(&house);
    assert_eq!(lease.begin().map(drop), Err(LeaseLost::HandingOver));
    assert_eq!(lease.check(), Err(LeaseLost::HandingOver));
    assert_eq!(lease.remaining(), Duration::ZERO);
    assert_eq!(house.leases.lead(PARTITION).map(drop), Err(LeaseLost::HandingOver));
    assert_eq!(drained.poll(), Poll::Pending);
    assert_eq!(permit.check(), Ok(()));
    assert_eq!(permit.confirm(), Ok(()));
    assert_eq!(drained.poll(), Poll::Ready(()));
}

#[test]
fn a_cancelled_handoff_leaves_leases_valid() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    assert!(house.gate.suspend(Epoch(1)));
    house.adopt(2);
    assert!(house.gate.reopen(Epoch(1)));
    assert_eq!(lease.check(), Ok(()));
    let permit = lease.begin().expect("the node leads");
    assert_eq!(permit.version(), PartitionVersion(2), "the record was adopted during the handoff");
}

#[test]
fn calls_for_another_epoch_change_nothing() {
    let house = LeaseFixture::leading(at(10));
    assert!(!house.gate.reopen(Epoch(1)), "no handoff is in progress");
    assert!(!house.gate.suspend(Epoch(2)));
    assert_eq!(house.lead().check(), Ok(()));
    assert!(house.gate.suspend(Epoch(1)));
    assert!(!house.gate.suspend(Epoch(1)), "a handoff is already in progress");
    assert!(!house.gate.reopen(Epoch(2)));
    house.gate.close(LeaseLost::Superseded { epoch: Epoch(2) });
    assert!(!house.gate.suspend(Epoch(1)) && !house.gate.reopen(Epoch(1)), "the node does not lead");
    house.adopt(9);
    house.open(3, 2);
    assert_eq!(house.gate.epoch(), Some(Epoch(3)));
    assert!(house.gate.suspend(Epoch(3)));
    assert!(!house.gate.reopen(Epoch(1)), "the call belongs to an earlier handoff");
}

#[test]
fn a_closed_gate_issues_and_confirms_no_permits() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let permit = lease.begin().expect("the node leads");
    let lost = LeaseLost::Superseded { epoch: Epoch(2) };
    house.gate.close(lost.clone());
    let mut drained = drained(&house);
    assert_eq!(house.gate.epoch(), None);
    assert_eq!(lease.begin().map(drop), Err(lost.clone()));
    assert_eq!(drained.poll(), Poll::Pending, "a write is still in progress");
    assert_eq!(permit.confirm(), Err(lost));
    assert_eq!(drained.poll(), Poll::Ready(()));
    assert_eq!(house.leases.lead(PARTITION).map(drop), Err(LeaseLost::NotLeader));
}

#[test]
fn a_lease_of_an_earlier_epoch_never_becomes_valid_again() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let permit = lease.begin().expect("the node leads");
    house.gate.close(LeaseLost::NotLeader);
    assert_eq!(lease.check(), Err(LeaseLost::NotLeader));
    house.open(4, 7);
    let lost = LeaseLost::Superseded { epoch: Epoch(4) };
    assert_eq!(lease.check(), Err(lost.clone()));
    assert_eq!(lease.begin().map(drop), Err(lost.clone()));
    assert_eq!(permit.check(), Err(lost.clone()));
    let mut adopted = adopted(&house, 7);
    assert_eq!(adopted.poll(), Poll::Pending, "a write is still in progress");
    assert_eq!(permit.confirm(), Err(lost));
    assert_eq!(adopted.poll(), Poll::Ready(()));
    assert_eq!(house.lead().epoch(), Epoch(4));
}

#[test]
fn a_node_may_lead_the_epoch_that_superseded_its_own() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let lost = LeaseLost::Superseded { epoch: Epoch(2) };
    house.gate.close(lost.clone());
    house.open(2, 2);
    assert_eq!(lease.check(), Err(lost));
    assert_eq!(house.lead().epoch(), Epoch(2));
}

#[test]
fn a_given_up_epoch_is_invalid_until_a_newer_record_is_adopted() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    let permit = lease.begin().expect("the node leads");
    house.adopt(2);
    house.gate.give_up(Epoch(1), PartitionVersion(2));
    assert_eq!(lease.check(), Err(LeaseLost::NotLeader));
    assert_eq!(permit.check(), Err(LeaseLost::NotLeader));
    assert_eq!(house.leases.lead(PARTITION).map(drop), Err(LeaseLost::NotLeader));
    assert!(house.gate.suspend(Epoch(1)) && house.gate.reopen(Epoch(1)), "hooks are still called");
    assert_eq!(lease.check(), Err(LeaseLost::NotLeader));
    house.adopt(2);
    assert_eq!(lease.check(), Err(LeaseLost::NotLeader), "the record is unchanged");
    house.adopt(3);
    assert_eq!(permit.confirm(), Ok(()));
    assert_eq!(house.lead().check(), Ok(()));
}

#[test]
fn giving_up_an_epoch_ends_older_epochs_but_no_newer_ones() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    house.gate.give_up(Epoch(1), PartitionVersion(1));
    house.gate.give_up(Epoch(2), PartitionVersion(4));
    house.gate.give_up(Epoch(1), PartitionVersion(9));
    assert_eq!(lease.check(), Err(LeaseLost::NotLeader));
    house.open(2, 4);
    assert_eq!(house.leases.lead(PARTITION).map(drop), Err(LeaseLost::NotLeader));
    house.open(3, 4);
    assert_eq!(house.lead().check(), Ok(()));
}

#[test]
fn closing_again_gives_the_newer_reason() {
    let house = LeaseFixture::leading(at(10));
    let lease = house.lead();
    house.gate.close(LeaseLost::NotLeader);
    let lost = LeaseLost::Superseded { epoch: Epoch(2) };
    house.gate.close(lost.clone());
    assert_eq!(lease.check(), Err(lost));
}

#[test]
fn outstanding_permits_are_reported_with_the_time_of_the_oldest() {
    let house = LeaseFixture::leading(at(100));
    let lease = house.lead();
    assert_eq!(house.gate.outstanding(), None);
    house.clock.set(at(10));
    let first = lease.begin().expect("the node leads");
    house.clock.set(at(20));
    let second = lease.begin().expect("the node leads");
    assert_eq!(house.gate.outstanding(), Some((2, at(10))));
    drop(first);
    assert_eq!(house.gate.outstanding(), Some((1, at(20))));
    drop(second);
    assert_eq!(house.gate.outstanding(), None);
}

#[test]
#[should_panic(expected = "partition-5: led at epoch 1 after epoch 2")]
fn opening_an_epoch_older_than_a_known_one_panics() {
    let house = LeaseFixture::new();
    house.gate.close(LeaseLost::Superseded { epoch: Epoch(2) });
    house.open(1, 1);
}

#[test]
#[should_panic(expected = "partition-5: led at epoch 1 after epoch 1")]
fn opening_a_closed_epoch_again_panics() {
    let house = LeaseFixture::leading(at(10));
    house.gate.close(LeaseLost::NotLeader);
    house.open(1, 2);
}

#[test]
#[should_panic(expected = "partition-5: version 1 after 2")]
fn adopting_an_older_record_panics() {
    let house = LeaseFixture::leading(at(10));
    house.adopt(2);
    house.adopt(1);
}

#[test]
#[should_panic(expected = "partition-5: epoch 1 ended epoch 1")]
fn superseding_an_epoch_by_itself_panics() {
    LeaseFixture::leading(at(10)).gate.close(LeaseLost::Superseded { epoch: Epoch(1) });
}

#[test]
#[should_panic(expected = "partition-5: a handover suspends, it does not close")]
fn closing_for_a_handover_panics() {
    LeaseFixture::leading(at(10)).gate.close(LeaseLost::HandingOver);
}
