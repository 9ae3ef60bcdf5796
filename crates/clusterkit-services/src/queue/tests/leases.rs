//! Tests of expired leases.

use std::time::Duration;

use super::lab::{Lab, held, name, text};
use crate::queue::limits::{LOST_LEASES_MAX, RETRIES_UNLIMITED};
use crate::queue::{
    JobInfo, JobState, LeasedJob, NewJob, QueueCommand, QueueQuery, QueueQueryResult, QueueResponse,
    SettleOutcome,
};

fn shown(lab: &Lab, job: &LeasedJob) -> JobInfo {
    let QueueQueryResult::Job(Some(job)) = lab.ask(&QueueQuery::Job(job.job)) else { panic!("a job") };
    job
}

/// Leases a job, lets the lease expire, and applies a tick.
fn lose(lab: &mut Lab) -> LeasedJob {
    let job = lab.lease(1).remove(0);
    lab.now += 10_000;
    assert_eq!(lab.run(&QueueCommand::Tick), QueueResponse::Done { jobs: 1, more: false });
    job
}

fn extend(lab: &mut Lab, job: &LeasedJob) -> SettleOutcome {
    lab.settle(&QueueCommand::Extend { jobs: vec![held(job)], visibility: Duration::from_secs(10) })
}

#[test]
fn an_expired_lease_does_not_use_up_a_retry() {
    let mut lab = Lab::default();
    lab.enqueue(vec![NewJob { retries_max: Some(1), ..NewJob::new("a") }]);
    (0..5).for_each(|_| drop(lose(&mut lab)));
    let sixth = lab.lease(1).remove(0);
    assert_eq!((sixth.tries, shown(&lab, &sixth).lost_leases), (6, 5));
    lab.nack(&sixth);
    let JobState::Delayed { until } = shown(&lab, &sixth).state else { panic!("the job has a retry left") };
    assert!(until.0 - lab.now <= 110, "it waits as after its first failure");
    lab.now = until.0;
    lab.take_and_nack();
    assert_eq!(lab.counts(), (0, 0, 0, 1));
}

#[test]
fn a_job_is_dead_after_too_many_expired_leases() {
    let mut lab = Lab::default();
    lab.enqueue(vec![NewJob { retries_max: Some(1_000), ..NewJob::new("a") }]);
    for lost in 1..=LOST_LEASES_MAX {
        assert_eq!(lab.counts(), (1, 0, 0, 0), "{lost}");
        lose(&mut lab);
    }
    assert_eq!(lab.counts(), (0, 0, 0, 1));
    lab.run(&QueueCommand::Replay { queue: name("jobs"), jobs_max: 1 });
    lose(&mut lab);
    assert_eq!(lab.counts(), (1, 0, 0, 0), "the count of expired leases starts again");
}

#[test]
fn a_job_with_unlimited_retries_outlives_any_number_of_expired_leases() {
    let mut lab = Lab::default();
    lab.enqueue(vec![NewJob { retries_max: Some(RETRIES_UNLIMITED), ..NewJob::new("a") }]);
    (0..2 * LOST_LEASES_MAX).for_each(|_| drop(lose(&mut lab)));
    assert_eq!(lab.counts(), (1, 0, 0, 0));
}

#[test]
fn the_last_worker_can_acknowledge_return_or_extend_after_expiry() {
    let mut lab = Lab::default();
    lab.put("a");
    let job = lose(&mut lab);
    assert_eq!((extend(&mut lab, &job), lab.counts()), (SettleOutcome::Done, (0, 0, 1, 0)));
    assert_eq!((lab.lease(1).len(), shown(&lab, &job).lost_leases), (0, 0));
    lab.now += 10_000;
    lab.run(&QueueCommand::Tick);
    assert_eq!((lab.nack(&job), lab.counts()), (SettleOutcome::Done, (0, 1, 0, 0)));
    assert_eq!(
        (lab.ack(&job), extend(&mut lab, &job)),
        (SettleOutcome::Stale, SettleOutcome::Stale),
        "the job was returned"
    );
    lab.now += 1_000;
    let job = lose(&mut lab);
    assert_eq!((lab.ack(&job), lab.counts()), (SettleOutcome::Done, (0, 0, 0, 0)));
}

#[test]
fn earlier_leases_of_a_job_are_stale() {
    let mut lab = Lab::default();
    lab.put("a");
    let (first, second) = (lose(&mut lab), lose(&mut lab));
    assert_eq!(
        (lab.ack(&first), lab.nack(&first), extend(&mut lab, &first)),
        (SettleOutcome::Stale, SettleOutcome::Stale, SettleOutcome::Stale)
    );
    assert_eq!(lab.ack(&second), SettleOutcome::Done);
}

#[test]
fn an_expired_lease_cannot_be_extended_after_a_later_job_of_the_group_started() {
    let mut lab = Lab::default();
    lab.put_group("a", &["a1", "a2"]);
    (1..LOST_LEASES_MAX).for_each(|_| drop(lose(&mut lab)));
    let first = lose(&mut lab);
    assert_eq!(lab.counts(), (1, 0, 0, 1));
    let second = lab.lease(1).remove(0);
    assert_eq!((text(&second).as_str(), extend(&mut lab, &first)), ("a2", SettleOutcome::Stale));
    assert_eq!(
        (lab.ack(&first), lab.ack(&second)),
        (SettleOutcome::Done, SettleOutcome::Done),
        "finished work is accepted"
    );
}
