//! Tests of the order of jobs within a group.

use std::assert_matches;
use std::time::Duration;

use super::lab::{Lab, name, text};
use crate::queue::limits::DUE_MAX;
use crate::queue::{
    JobId, LeasedJob, NewJob, QueueCommand, QueueLimit, QueueRefusal, QueueResponse, SettleOutcome,
};

const NOTHING: [&str; 0] = [];

/// Leases the only job that is ready.
fn only(lab: &mut Lab, payload: &str) -> LeasedJob {
    let mut jobs = lab.lease(9);
    assert_eq!(jobs.iter().map(text).collect::<Vec<_>>(), [payload]);
    jobs.remove(0)
}

#[test]
fn jobs_of_a_group_are_leased_one_at_a_time_and_in_order() {
    let mut lab = Lab::default();
    lab.put_group("a", &["a1", "a2", "a3"]);
    lab.put_group("b", &["b1", "b2"]);
    lab.put("free");
    assert_eq!((lab.counts(), lab.status().counts.blocked), ((3, 0, 0, 0), 3));
    let first = lab.lease(9);
    assert_eq!(first.iter().map(text).collect::<Vec<_>>(), ["a1", "b1", "free"]);
    assert_eq!(lab.next(9), NOTHING);
    lab.woken();
    lab.ack(&first[0]);
    assert_eq!(lab.woken(), 1, "an event reports the next job");
    let second = only(&mut lab, "a2");
    lab.ack(&second);
    only(&mut lab, "a3");
}

#[test]
fn a_failed_job_blocks_later_jobs_of_its_group() {
    let mut lab = Lab::default();
    lab.put_group("a", &["a1", "a2"]);
    for _ in 0..4 {
        let job = only(&mut lab, "a1");
        assert_eq!(lab.nack(&job), SettleOutcome::Done);
        lab.put_group("a", &["later"]);
        if lab.counts().3 == 0 {
            assert_eq!(lab.next(9), NOTHING);
        }
        lab.now += 1_000;
    }
    only(&mut lab, "a2");
    assert_eq!(lab.counts().3, 1, "a dead job doesn't block others");
}

#[test]
fn a_job_with_an_expired_lease_precedes_later_jobs_of_its_group() {
    let mut lab = Lab::default();
    lab.put_group("a", &["a1", "a2"]);
    only(&mut lab, "a1");
    lab.now += 10_000;
    only(&mut lab, "a1");
}

#[test]
fn the_next_job_of_a_group_is_ready_when_the_first_one_ends() {
    type Ending<'a> = &'a dyn Fn(&mut Lab, &LeasedJob);
    let endings: [(&str, Ending<'_>); 3] = [
        ("acknowledged", &|lab, job| assert_eq!(lab.ack(job), SettleOutcome::Done)),
        ("cancelled", &|lab, job| drop(lab.run(&QueueCommand::Cancel(vec![job.job])))),
        ("dead", &|lab, job| assert_eq!(lab.nack(job), SettleOutcome::Done)),
    ];
    for (how, end) in endings {
        let mut lab = Lab::default();
        let job = |payload| NewJob { retries_max: Some(0), group: Some("a".into()), ..NewJob::new(payload) };
        lab.enqueue(vec![job("a1"), job("a2")]);
        let first = lab.lease(9).remove(0);
        end(&mut lab, &first);
        assert_eq!(lab.next(9), ["a2"], "{how}");
    }
}

#[test]
fn priority_does_not_change_the_order_within_a_group() {
    let mut lab = Lab::default();
    let job = |payload, group: &'static str, priority| NewJob {
        priority,
        group: Some(group.into()),
        ..NewJob::new(payload)
    };
    lab.enqueue(vec![job("a1", "a", 0), job("a2", "a", 9), job("b1", "b", 5)]);
    let leased = lab.lease(9);
    assert_eq!(leased.iter().map(text).collect::<Vec<_>>(), ["b1", "a1"]);
}

#[test]
fn a_delayed_job_joins_its_group_when_it_is_due() {
    let mut lab = Lab::default();
    let late = |payload, delay| NewJob {
        delay: Duration::from_millis(delay),
        group: Some("a".into()),
        ..NewJob::new(payload)
    };
    lab.enqueue(vec![late("third", 70), late("first", 50)]);
    lab.now = 60;
    // The tick that processes the other job's delay hasn't run yet.
    lab.put_group("a", &["second"]);
    lab.now = 80;
    for payload in ["first", "second", "third"] {
        let job = only(&mut lab, payload);
        lab.ack(&job);
    }
}

#[test]
fn a_replayed_job_comes_after_the_due_jobs_of_its_group() {
    let mut lab = Lab::default();
    let job = |payload| NewJob { retries_max: Some(0), group: Some("a".into()), ..NewJob::new(payload) };
    lab.enqueue(vec![job("a1"), job("a2"), job("a3")]);
    lab.take_and_nack();
    let second = only(&mut lab, "a2");
    lab.now += 1;
    assert_eq!(
        lab.run(&QueueCommand::Replay { queue: name("jobs"), jobs_max: 9 }),
        QueueResponse::Done { jobs: 1, more: false }
    );
    assert_eq!(lab.next(9), NOTHING);
    lab.ack(&second);
    for payload in ["a3", "a1"] {
        let job = only(&mut lab, payload);
        lab.ack(&job);
    }
}

#[test]
fn no_job_overtakes_a_due_job_of_its_group_that_waits_behind_other_timers() {
    let joins: [fn(&mut Lab); 2] = [
        |lab| drop(lab.put_group("a", &["second"])),
        |lab| drop(lab.run(&QueueCommand::Replay { queue: name("jobs"), jobs_max: 1 })),
    ];
    for (join, batches) in joins.into_iter().flat_map(|join| [(join, 0), (join, 3)]) {
        let mut lab = Lab::default();
        let job = |payload| NewJob { retries_max: Some(0), group: Some("a".into()), ..NewJob::new(payload) };
        lab.enqueue(vec![job("second")]);
        lab.take_and_nack();
        let jobs = vec![NewJob { delay: Duration::from_millis(1), ..NewJob::new("other") }; DUE_MAX];
        for _ in 0..batches {
            lab.run(&QueueCommand::Enqueue { queue: name("other"), jobs: jobs.clone(), lanes: None });
        }
        lab.enqueue(vec![NewJob { delay: Duration::from_millis(2), ..job("first") }]);
        lab.now += 10;
        join(&mut lab);
        while matches!(lab.run(&QueueCommand::Tick), QueueResponse::Done { more: true, .. }) {}
        let first = only(&mut lab, "first");
        lab.ack(&first);
        only(&mut lab, "second");
    }
}

#[test]
fn many_jobs_of_a_group_can_be_cancelled_at_once() {
    let mut lab = Lab::default();
    let jobs: Vec<JobId> = lab.put_group("a", &["a"; 1_000]);
    lab.put_group("a", &["last"]);
    lab.run(&QueueCommand::Cancel(jobs));
    assert_eq!((lab.next(9), lab.status().counts.blocked), (vec!["last".to_owned()], 0));
}

#[test]
fn a_purged_group_leaves_no_rows() {
    let mut lab = Lab::default();
    let queue = || name("jobs");
    lab.put_group("a", &["a1", "a2"]);
    lab.lease(1);
    assert_eq!(lab.run(&QueueCommand::Purge(queue())), QueueResponse::Done { jobs: 2, more: false });
    lab.put_group("a", &["new"]);
    only(&mut lab, "new");
    lab.run(&QueueCommand::Delete(queue()));
    while lab.run(&QueueCommand::Tick) != (QueueResponse::Done { jobs: 0, more: false }) {}
    assert_eq!(lab.digest().entries, 0);
}

#[test]
fn the_name_of_a_group_has_a_maximum_length() {
    let mut lab = Lab::default();
    let mut put = |group: &str| {
        let jobs = vec![NewJob { group: Some(group.to_owned().into()), ..NewJob::new("a") }];
        lab.run(&QueueCommand::Enqueue { queue: name("jobs"), jobs, lanes: None })
    };
    assert_eq!(put(""), QueueResponse::Refused(QueueRefusal::GroupEmpty));
    let too_large = QueueRefusal::TooLarge { what: QueueLimit::GroupBytes, size: 129, limit: 128 };
    assert_eq!(put(&"a".repeat(129)), QueueResponse::Refused(too_large));
    assert_matches!(put(&"a".repeat(128)), QueueResponse::Enqueued(..));
}
