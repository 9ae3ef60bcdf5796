//! Tests of the encoding. Logs and disks contain these bytes, so a change breaks the format.

use std::time::Duration;

use clusterkit_core::replica::LogTime;
use serde::Serialize;

use super::lab::name;
use crate::queue::row::{self, Bucket, Job, Queue};
use crate::queue::{JobId, JobState, LeaseId, NewJob, QueueCommand, QueueId};
use clusterkit_api::codec;
use clusterkit_api::queue::{JobCounts, JobTotals, QueueAttributes, QueueSettings};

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
    let job = JobId { queue: QueueId(1), entry: 2, index: 3 };
    let check = |row: &[u8], expect: &str| assert_eq!(hex(row), expect);
    check(&row::head(QueueId(1), b"g"), "0268000000000000000167");
    let place = "0000000000000004000000000000000200000003";
    check(&row::blocked(job, b"g", LogTime(4)), &format!("027700000000000000010167{place}"));
    check(&row::ready(job, 9, LogTime(4)), &format!("0272000000000000000100{place}"));
}

#[test]
fn the_encoding_of_enqueue_commands_is_stable() {
    let job = NewJob {
        priority: 9,
        delay: Duration::from_millis(5),
        retries_max: Some(2),
        key: Some("k".into()),
        group: Some("g".into()),
        ..NewJob::new("a")
    };
    let command = QueueCommand::Enqueue { queue: name("q"), jobs: vec![job], lanes: Some(4) };
    check(&command, "040171010161000905010201016b0101670104");
}

#[test]
fn the_encoding_of_attribute_commands_is_stable() {
    let set = QueueAttributes::from([("a".to_owned(), "b".to_owned())]);
    check(&QueueCommand::Create { queue: name("q"), attributes: set.clone() }, "0c01710101610162");
    let remove = vec!["c".to_owned()];
    check(&QueueCommand::SetAttributes { queue: name("q"), set, remove }, "0d01710101610162010163");
}
