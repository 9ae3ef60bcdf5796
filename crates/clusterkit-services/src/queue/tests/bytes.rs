//! Tests of the encoding. Logs and disks contain these bytes, so a change breaks the format.

use std::time::Duration;

use clusterkit_core::replica::LogTime;
use serde::Serialize;

use super::lab::name;
use crate::golden::Golden;
use crate::queue::row::{self, Bucket, Job, Queue};
use crate::queue::{JobId, JobState, LeaseId, NewJob, QueueCommand, QueueId};
use clusterkit_api::queue::{
    EnqueuedJob, JobCounts, JobLease, JobTotals, LeasedJob, Millis, QueueAttributes, QueueLimit,
    QueueRefusal, QueueResponse, QueueSetting, QueueSettings, RateLimit, SettleOutcome,
};
use clusterkit_api::{Namespace, ServiceRequest, codec};

const JOB: JobId = JobId { queue: QueueId(1), entry: 2, index: 3 };

fn check(value: &impl Serialize, expect: &str) {
    assert_eq!(hex(&codec::write(value, Vec::new())), expect);
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn the_encoding_of_rows_is_stable() {
    let job = Job {
        state: JobState::Leased { lease: LeaseId(7), until: LogTime(300) },
        priority: 9,
        lease: Some(LeaseId(7)),
        tries: 2,
        failures: 1,
        lost_leases: 0,
        retries_max: 3,
        enqueued_at: LogTime(5),
        key: Some("k".into()),
        group: Some("g".into()),
    };
    check(&job, "0207ac02090107020100030501016b010167");
    check(&JobState::Blocked { since: LogTime(4) }, "0404");
    let queue = Queue {
        namespace: "n".to_owned(),
        name: name("q"),
        settings: QueueSettings::default(),
        counts: JobCounts { blocked: 1, dead: 2, delayed: 3, leased: 4, ready: 5 },
        totals: JobTotals { acked: 1, enqueued: 2, expired: 3, leased: 4, nacked: 5 },
        bucket: Bucket { tokens_micros: 6, filled_at: LogTime(7) },
    };
    check(&queue, "016e0171000003b0ea0101010203040501020304050607");
}

#[test]
fn the_encoding_of_row_keys_is_stable() {
    let check = |row: &[u8], expect: &str| assert_eq!(hex(row), expect);
    check(&row::head(QueueId(1), b"g"), "0268000000000000000167");
    let place = "0000000000000004000000000000000200000003";
    check(&row::blocked(JOB, b"g", LogTime(4)), &format!("027700000000000000010167{place}"));
    check(&row::ready(JOB, 9, LogTime(4)), &format!("0272000000000000000100{place}"));
}

#[test]
fn the_header_of_commands_is_stable() {
    assert_eq!(hex(&QueueCommand::Tick.encode(&Namespace::default())), "01020764656661756c740b");
}

#[test]
fn the_encoding_of_commands_is_stable() {
    let mut golden = Golden::default();
    let mut check = |command: QueueCommand, expect: &str| golden.command(&command, expect);
    let time = Duration::from_millis(300);
    let jobs = || vec![JobLease { job: JOB, lease: LeaseId(4) }];
    let configure = |change| QueueCommand::Configure { queue: name("q"), change };
    let rate = RateLimit { capacity: 5, refill_millis: 300 };
    let job = NewJob {
        payload: "a".into(),
        headers: vec![("h".into(), "v".into())],
        priority: 9,
        delay: Duration::from_millis(5),
        retries_max: Some(2),
        key: Some("k".into()),
        group: Some("g".into()),
    };
    let enqueue = QueueCommand::Enqueue { queue: name("q"), jobs: vec![job], lanes: Some(4) };
    let (visibility, delay) = (Some(Millis(time)), Some(Millis(time)));
    let lease = QueueCommand::Lease { queue: name("q"), jobs_max: 5, visibility, lanes: Some(6) };
    let nack = QueueCommand::Nack { jobs: jobs(), reason: "r".into(), delay, random: 6 };
    let (set, remove) = (QueueAttributes::from([("a".to_owned(), "b".to_owned())]), vec!["c".to_owned()]);
    check(QueueCommand::Ack(jobs()), "00 01 010203 04");
    check(QueueCommand::Cancel(vec![JOB]), "01 01 010203");
    check(configure(QueueSetting::Paused(true)), "02 0171 00 01");
    check(configure(QueueSetting::Rate(Some(rate))), "02 0171 01 01 05 ac02");
    check(configure(QueueSetting::RetriesMax(5)), "02 0171 02 05");
    check(configure(QueueSetting::Visibility(Millis(time))), "02 0171 03 ac02");
    check(configure(QueueSetting::Lanes(5)), "02 0171 04 05");
    check(QueueCommand::Delete(name("q")), "03 0171");
    check(enqueue, "04 0171 01 0161 0101680176 09 05 0102 01016b 010167 0104");
    check(QueueCommand::Extend { jobs: jobs(), visibility: time }, "05 01 010203 04 ac02");
    check(lease, "06 0171 05 01ac02 0106");
    check(nack, "07 01 010203 04 0172 01ac02 06");
    check(QueueCommand::Purge(name("q")), "08 0171");
    check(QueueCommand::PurgeDead { queue: name("q"), jobs_max: 5 }, "09 0171 05");
    check(QueueCommand::Replay { queue: name("q"), jobs_max: 5 }, "0a 0171 05");
    check(QueueCommand::Tick, "0b");
    check(QueueCommand::Create { queue: name("q"), attributes: set.clone() }, "0c 0171 0101610162");
    check(QueueCommand::SetAttributes { queue: name("q"), set, remove }, "0d 0171 0101610162 010163");
    golden.finish();
}

/// Sessions store responses, to return them again for repeated requests.
#[test]
fn the_encoding_of_responses_is_stable() {
    let mut golden = Golden::default();
    let mut check = |response: QueueResponse, expect: &str| golden.response(&response, expect);
    let leased = LeasedJob {
        job: JOB,
        lease: LeaseId(4),
        until: LogTime(5),
        payload: "a".into(),
        headers: vec![("h".into(), "v".into())],
        priority: 6,
        tries: 7,
        enqueued_at: LogTime(8),
    };
    let refused = QueueResponse::Refused;
    let too_large = |what| refused(QueueRefusal::TooLarge { what, size: 300, limit: 12 });
    check(QueueResponse::Done { jobs: 5, more: true }, "00 05 01");
    check(QueueResponse::Enqueued(vec![EnqueuedJob { job: JOB, is_known: true }]), "01 01 010203 01");
    check(QueueResponse::Leased(vec![leased]), "02 01 010203 04 05 0161 0101680176 06 07 08");
    check(refused(QueueRefusal::DelayInvalid), "03 00");
    check(refused(QueueRefusal::KeyEmpty), "03 01");
    check(refused(QueueRefusal::LanesFixed(5)), "03 02 05");
    check(refused(QueueRefusal::LanesInvalid), "03 03");
    check(refused(QueueRefusal::LanesOther(5)), "03 04 05");
    check(refused(QueueRefusal::QueueUnknown), "03 05");
    check(refused(QueueRefusal::RateLimited { after_millis: 300 }), "03 06 ac02");
    check(refused(QueueRefusal::RateInvalid), "03 07");
    check(too_large(QueueLimit::BatchBytes), "03 08 00 ac02 0c");
    check(too_large(QueueLimit::Headers), "03 08 01 ac02 0c");
    check(too_large(QueueLimit::JobBytes), "03 08 02 ac02 0c");
    check(too_large(QueueLimit::Jobs), "03 08 03 ac02 0c");
    check(too_large(QueueLimit::JobsAtOnce), "03 08 04 ac02 0c");
    check(too_large(QueueLimit::KeyBytes), "03 08 05 ac02 0c");
    check(too_large(QueueLimit::Priority), "03 08 06 ac02 0c");
    check(too_large(QueueLimit::ReasonBytes), "03 08 07 ac02 0c");
    check(too_large(QueueLimit::GroupBytes), "03 08 08 ac02 0c");
    check(too_large(QueueLimit::AttributesBytes), "03 08 09 ac02 0c");
    check(refused(QueueRefusal::VisibilityInvalid), "03 09");
    check(refused(QueueRefusal::GroupEmpty), "03 0a");
    check(QueueResponse::Settled(vec![SettleOutcome::Done]), "04 01 00");
    check(QueueResponse::Settled(vec![SettleOutcome::Stale]), "04 01 01");
    check(QueueResponse::Settled(vec![SettleOutcome::Unknown]), "04 01 02");
    golden.finish();
}
