//! Tests of each guarantee of the work queues.

use std::assert_matches;
use std::time::Duration;

use clusterkit_api::{Namespace, ServiceRequest as _};
use clusterkit_core::replica::LogTime;

use super::lab::{Lab, held, name};
use crate::queue::JobSelection;
use crate::queue::limits::{DUE_MAX, KEY_LIFETIME, REQUEST_KEY};
use crate::queue::{
    EnqueuedJob, JobId, JobState, NewJob, PeekRequest, QueueCommand, QueueEvent, QueueQuery,
    QueueQueryResult, QueueRefusal, QueueResponse, QueueSetting, RateLimit, SettleOutcome,
};

#[test]
fn an_acknowledged_job_is_never_leased_again() {
    let mut lab = Lab::default();
    lab.put("a");
    let leased = lab.lease(10);
    assert_eq!((leased.len(), leased[0].tries, lab.counts()), (1, 1, (0, 0, 1, 0)));
    assert_eq!(lab.ack(&leased[0]), SettleOutcome::Done);
    assert_eq!(lab.ack(&leased[0]), SettleOutcome::Unknown);
    lab.now += 1_000_000;
    lab.run(&QueueCommand::Tick);
    assert_eq!((lab.next(10), lab.counts()), (vec![], (0, 0, 0, 0)));
}

#[test]
fn an_expired_lease_is_fenced_by_the_next_one() {
    let mut lab = Lab::default();
    lab.put("a");
    let first = lab.lease(1).remove(0);
    lab.now = 9_999;
    assert_eq!(lab.next(1), [""; 0]);
    lab.now = 10_000;
    let second = lab.lease(1).remove(0);
    assert!(second.lease > first.lease && second.tries == 2);
    for command in [
        QueueCommand::Ack(vec![held(&first)]),
        QueueCommand::Extend { jobs: vec![held(&first)], visibility: Duration::from_secs(1) },
    ] {
        assert_eq!(lab.settle(&command), SettleOutcome::Stale);
    }
    assert_eq!(lab.nack(&first), SettleOutcome::Stale);
    assert_eq!(lab.ack(&second), SettleOutcome::Done);
}

#[test]
fn an_extended_lease_lasts_longer() {
    let mut lab = Lab::default();
    lab.put("a");
    let leased = lab.lease(1).remove(0);
    lab.now = 9_000;
    let jobs = vec![held(&leased)];
    assert_eq!(
        lab.settle(&QueueCommand::Extend { jobs, visibility: Duration::from_secs(10) }),
        SettleOutcome::Done
    );
    lab.now = 18_999;
    assert_eq!(lab.next(1), [""; 0]);
    lab.now = 19_000;
    assert_eq!(lab.next(1), ["a"]);
}

#[test]
fn a_failing_job_is_retried_with_backoff_until_it_is_dead() {
    let mut lab = Lab::default();
    lab.put("a");
    for wait in [90, 180, 360] {
        let leased = lab.lease(1).remove(0);
        assert_eq!(lab.nack(&leased), SettleOutcome::Done);
        let QueueQueryResult::Job(Some(job)) = lab.ask(&QueueQuery::Job(leased.job)) else { panic!("a job") };
        let JobState::Delayed { until } = job.state else { panic!("the job waits for its retry") };
        assert!((wait..=wait * 11 / 9).contains(&(until.0 - lab.now)), "{until:?}");
        lab.now = until.0;
    }
    let leased = lab.lease(1).remove(0);
    lab.nack(&leased);
    assert_eq!(lab.counts(), (0, 0, 0, 1));
    let page = PeekRequest { selection: JobSelection::Dead, jobs_max: 9, cursor: None };
    let dead = QueueQuery::Peek { queue: name("jobs"), page };
    let QueueQueryResult::Page { jobs, cursor: None } = lab.ask(&dead) else { panic!("a page") };
    let reason = "it broke".to_owned();
    assert_eq!((jobs.len(), &jobs[0].state), (1, &JobState::Dead { at: LogTime(lab.now), reason }));
    let replay = QueueCommand::Replay { queue: name("jobs"), jobs_max: 9 };
    assert_eq!(lab.run(&replay), QueueResponse::Done { jobs: 1, more: false });
    assert_eq!(lab.lease(1)[0].tries, 1);
}

#[test]
fn jobs_are_leased_by_priority_then_due_time_then_order() {
    let mut lab = Lab::default();
    let job = |payload, priority, delay| {
        let delay = Duration::from_millis(delay);
        NewJob { priority, delay, ..NewJob::new(payload) }
    };
    let jobs = vec![
        job("late but urgent", 9, 50),
        job("1", 0, 0),
        job("2", 0, 0),
        job("first", 5, 0),
        job("between", 0, 10),
    ];
    lab.enqueue(jobs);
    assert_eq!(lab.next(1), ["first"], "a delayed job doesn't block others");
    lab.now = 20;
    lab.put("3");
    lab.now = 50;
    assert_eq!(lab.next(9), ["late but urgent", "1", "2", "between", "3"]);
}

#[test]
fn an_event_is_sent_when_jobs_become_ready() {
    let mut lab = Lab::default();
    lab.put("a");
    assert_eq!(lab.woken(), 1);
    lab.enqueue(vec![NewJob { delay: Duration::from_millis(5), ..NewJob::new("b") }]);
    assert_eq!((lab.woken(), lab.ask(&QueueQuery::Due)), (0, QueueQueryResult::Due(Some(LogTime(5)))));
    lab.now = 5;
    lab.run(&QueueCommand::Tick);
    assert_eq!((lab.woken(), lab.ask(&QueueQuery::Due)), (1, QueueQueryResult::Due(None)));
}

#[test]
fn a_tick_wakes_the_workers_of_other_namespaces() {
    let (mut lab, other) = (Lab::default(), Namespace::new("other").expect("a name"));
    let jobs = vec![NewJob { delay: Duration::from_millis(5), ..NewJob::new("a") }];
    lab.batch(&[(0, QueueCommand::Enqueue { queue: name("jobs"), jobs, lanes: None }.encode(&other))]);
    lab.events.clear();
    lab.now = 5;
    lab.run(&QueueCommand::Tick);
    assert_eq!(lab.events, [(other, QueueEvent::Ready(name("jobs")))]);
}

#[test]
fn an_idempotency_key_prevents_duplicates_for_a_day() {
    let mut lab = Lab::default();
    let job = || NewJob { key: Some("order 7".into()), ..NewJob::new("a") };
    let first = lab.enqueue(vec![job()])[0];
    let leased = lab.lease(1).remove(0);
    lab.ack(&leased);
    let command = QueueCommand::Enqueue {
        queue: name("jobs"),
        jobs: vec![job(), NewJob::new("b"), job()],
        lanes: None,
    };
    let QueueResponse::Enqueued(jobs) = lab.run(&command) else { panic!("the jobs are accepted") };
    let known = EnqueuedJob { job: first, is_known: true };
    assert_eq!((jobs[0], jobs[2], jobs[1].is_known), (known, known, false));
    lab.now = u64::try_from(KEY_LIFETIME.as_millis()).expect("a day");
    assert_ne!(lab.enqueue(vec![job()])[0], first, "the key has expired, even if it wasn't removed yet");
    lab.run(&QueueCommand::Tick);
    assert_eq!(lab.counts().0, 2);
}

#[test]
fn cancelled_and_purged_jobs_release_their_key() {
    let job = || NewJob { key: Some("order 7".into()), retries_max: Some(0), ..NewJob::new("a") };
    let (cancel, queue) = (|job| QueueCommand::Cancel(vec![job]), || name("jobs"));
    type Ending<'a> = &'a dyn Fn(&mut Lab, JobId);
    let endings: [(&str, Ending<'_>, bool); 6] = [
        ("cancelled", &|lab, job| drop(lab.run(&cancel(job))), true),
        ("purged", &|lab, _| drop(lab.run(&QueueCommand::Purge(queue()))), true),
        ("deleted", &|lab, _| drop(lab.run(&QueueCommand::Delete(queue()))), true),
        ("acknowledged", &|lab, _| lab.take_and_ack(), false),
        ("dead", &|lab, _| lab.take_and_nack(), false),
        (
            "dead and purged",
            &|lab, _| {
                lab.take_and_nack();
                lab.run(&QueueCommand::PurgeDead { queue: queue(), jobs_max: 9 });
            },
            true,
        ),
    ];
    for (how, end, is_free) in endings {
        let mut lab = Lab::default();
        let first = lab.enqueue(vec![job()])[0];
        end(&mut lab, first);
        let second = lab.enqueue(vec![job()])[0];
        assert_eq!(second != first, is_free, "{how}");
    }
}

#[test]
fn cancelling_a_job_does_not_release_the_key_of_a_later_job() {
    let mut lab = Lab::default();
    let job = || NewJob { key: Some("k".into()), ..NewJob::new("a") };
    let first = lab.enqueue(vec![job()])[0];
    lab.now = u64::try_from(KEY_LIFETIME.as_millis()).expect("a day");
    let second = lab.enqueue(vec![job()])[0];
    lab.run(&QueueCommand::Cancel(vec![first]));
    assert_eq!(lab.enqueue(vec![job()])[0], second);
}

#[test]
fn a_repeated_request_adds_nothing_after_its_job_was_cancelled() {
    let mut lab = Lab::default();
    let job = || NewJob { key: Some([&[REQUEST_KEY][..], b"1.2.3.0"].concat().into()), ..NewJob::new("a") };
    let first = lab.enqueue(vec![job()])[0];
    lab.run(&QueueCommand::Cancel(vec![first]));
    assert_eq!((lab.enqueue(vec![job()])[0], lab.counts()), (first, (0, 0, 0, 0)));
}

#[test]
fn the_rate_limit_does_not_count_duplicates() {
    let mut lab = Lab::default();
    let rate = RateLimit { capacity: 2, refill_millis: 1_000 };
    lab.run(&QueueCommand::Configure { queue: name("jobs"), change: QueueSetting::Rate(Some(rate)) });
    let job = NewJob { key: Some("k".into()), ..NewJob::new("a") };
    lab.enqueue(vec![job.clone(), NewJob::new("b")]);
    lab.enqueue(vec![job]);
    let more = QueueCommand::Enqueue { queue: name("jobs"), jobs: vec![NewJob::new("c")], lanes: None };
    assert_eq!(lab.run(&more), QueueResponse::Refused(QueueRefusal::RateLimited { after_millis: 1_000 }));
    assert_eq!(lab.counts(), (2, 0, 0, 0));
}

#[test]
fn setting_the_same_rate_limit_again_adds_no_tokens() {
    let mut lab = Lab::default();
    let rate = RateLimit { capacity: 1, refill_millis: 1_000 };
    let limit = QueueCommand::Configure { queue: name("jobs"), change: QueueSetting::Rate(Some(rate)) };
    lab.run(&limit);
    lab.put("a");
    lab.run(&limit);
    let more = QueueCommand::Enqueue { queue: name("jobs"), jobs: vec![NewJob::new("b")], lanes: None };
    assert_eq!(lab.run(&more), QueueResponse::Refused(QueueRefusal::RateLimited { after_millis: 1_000 }));
}

#[test]
fn a_paused_queue_accepts_jobs_but_leases_none() {
    let mut lab = Lab::default();
    lab.run(&QueueCommand::Configure { queue: name("jobs"), change: QueueSetting::Paused(true) });
    lab.put("a");
    assert_eq!(lab.next(1), [""; 0]);
    lab.run(&QueueCommand::Configure { queue: name("jobs"), change: QueueSetting::Paused(false) });
    assert_eq!(lab.next(1), ["a"]);
}

#[test]
fn purged_jobs_are_gone_immediately_and_leave_no_rows() {
    let mut lab = Lab::default();
    let queue = || name("jobs");
    let delay = Duration::from_millis(500);
    let key = Some("k".into());
    lab.enqueue(vec![NewJob { delay, ..NewJob::new("late") }, NewJob { key, ..NewJob::new("a") }]);
    (0..3 * DUE_MAX / 1_000).for_each(|_| drop(lab.enqueue(vec![NewJob::new("b"); 1_000])));
    let leased = lab.lease(1).remove(0);
    assert_eq!(lab.run(&QueueCommand::Purge(queue())), QueueResponse::Done { jobs: 3_002, more: false });
    assert_eq!((lab.counts(), lab.ack(&leased)), ((0, 0, 0, 0), SettleOutcome::Unknown));
    lab.put("new");
    assert_eq!(lab.next(9), ["new"]);
    assert_eq!(lab.run(&QueueCommand::Delete(queue())), QueueResponse::Done { jobs: 1, more: false });
    assert_eq!(lab.ask(&QueueQuery::Status(queue())), QueueQueryResult::QueueUnknown);
    // Timers of purged jobs are removed, too.
    while lab.run(&QueueCommand::Tick) != (QueueResponse::Done { jobs: 0, more: false }) {}
    assert_eq!(lab.digest().entries, 0);
}

#[test]
fn leasing_from_a_missing_queue_is_refused() {
    let mut lab = Lab::default();
    let lease = QueueCommand::Lease { queue: name("jobs"), jobs_max: 1, visibility: None, lanes: None };
    assert_eq!(lab.run(&lease), QueueResponse::Refused(QueueRefusal::QueueUnknown));
}

#[test]
fn the_first_lane_keeps_its_share_of_the_rate_limit() {
    let mut lab = Lab::default();
    let set = |lab: &mut Lab, change| lab.run(&QueueCommand::Configure { queue: name("jobs"), change });
    set(&mut lab, QueueSetting::Rate(Some(RateLimit { capacity: 8, refill_millis: 4_000 })));
    for _ in 0..2 {
        set(&mut lab, QueueSetting::Lanes(4));
        let QueueQueryResult::Status(status) = lab.ask(&QueueQuery::Status(name("jobs"))) else {
            panic!("the queue exists")
        };
        assert_eq!(status.settings.rate, Some(RateLimit { capacity: 2, refill_millis: 1_000 }));
    }
    let more = QueueCommand::Enqueue { queue: name("jobs"), jobs: vec![NewJob::new("a"); 3], lanes: Some(4) };
    assert_matches!(lab.run(&more), QueueResponse::Refused(_), "the bucket has shrunk, too");
}

#[test]
fn the_number_of_lanes_can_be_set_once_and_is_checked() {
    let mut lab = Lab::default();
    let set = |lab: &mut Lab, lanes| {
        lab.run(&QueueCommand::Configure { queue: name("jobs"), change: QueueSetting::Lanes(lanes) })
    };
    let put = |lab: &mut Lab, lanes| {
        lab.run(&QueueCommand::Enqueue { queue: name("jobs"), jobs: vec![NewJob::new("a")], lanes })
    };
    let refused = |refusal| QueueResponse::Refused(refusal);
    assert_eq!(set(&mut lab, 0), refused(QueueRefusal::LanesInvalid));
    put(&mut lab, Some(1));
    assert_eq!(set(&mut lab, 4), refused(QueueRefusal::LanesFixed(1)), "it has a job");
    lab.run(&QueueCommand::Purge(name("jobs")));
    lab.woken();
    assert_eq!(set(&mut lab, 4), QueueResponse::Done { jobs: 0, more: false });
    assert_eq!(lab.woken(), 1, "waiting workers have to watch the new lanes");
    assert_eq!(put(&mut lab, Some(1)), refused(QueueRefusal::LanesOther(4)));
    let lease = QueueCommand::Lease { queue: name("jobs"), jobs_max: 1, visibility: None, lanes: Some(1) };
    assert_eq!(lab.run(&lease), refused(QueueRefusal::LanesOther(4)));
    assert_matches!(put(&mut lab, Some(4)), QueueResponse::Enqueued(..));
    assert_eq!(set(&mut lab, 8), refused(QueueRefusal::LanesFixed(4)));
    lab.run(&QueueCommand::Delete(name("jobs")));
    assert_eq!(lab.counts(), (0, 0, 0, 0));
    assert_eq!(set(&mut lab, 2), refused(QueueRefusal::LanesFixed(4)), "a deleted queue keeps its lanes");
    assert_matches!(put(&mut lab, Some(4)), QueueResponse::Enqueued(..));
    assert_eq!(
        lab.ask(&QueueQuery::Ready(name("jobs"))),
        QueueQueryResult::Ready { is_ready: true, lanes: 4 }
    );
}
