//! Tests of the attributes of queues, and of the lifetimes of idempotency keys.

use std::assert_matches;

use super::lab::{Lab, name};
use crate::queue::limits::{ATTRIBUTES_BYTES_MAX, SHORT_KEY_PREFIX};
use crate::queue::{
    NewJob, QueueAttributes, QueueCommand, QueueQuery, QueueQueryResult, QueueRefusal, QueueResponse,
};

fn map(pairs: &[(&str, &str)]) -> QueueAttributes {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn create(lab: &mut Lab, attributes: &[(&str, &str)]) {
    lab.run(&QueueCommand::Create { queue: name("jobs"), attributes: map(attributes) });
}

fn set(lab: &mut Lab, set: &[(&str, &str)], remove: &[&str]) -> QueueResponse {
    let remove = remove.iter().map(ToString::to_string).collect();
    lab.run(&QueueCommand::SetAttributes { queue: name("jobs"), set: map(set), remove })
}

#[track_caller]
fn expect(lab: &Lab, attributes: &[(&str, &str)]) {
    assert_eq!(lab.ask(&QueueQuery::Attributes(name("jobs"))), QueueQueryResult::Attributes(map(attributes)));
}

#[test]
fn creating_an_existing_queue_changes_nothing() {
    let mut lab = Lab::default();
    create(&mut lab, &[("a", "1")]);
    create(&mut lab, &[("a", "2"), ("b", "2")]);
    expect(&lab, &[("a", "1")]);
}

#[test]
fn attributes_outlive_a_purge_but_not_a_deletion() {
    let mut lab = Lab::default();
    create(&mut lab, &[("a", "1"), ("b", "1")]);
    set(&mut lab, &[("c", "1")], &["a"]);
    lab.run(&QueueCommand::Purge(name("jobs")));
    expect(&lab, &[("b", "1"), ("c", "1")]);
    lab.run(&QueueCommand::Delete(name("jobs")));
    assert_eq!(set(&mut lab, &[("d", "1")], &[]), QueueResponse::Refused(QueueRefusal::QueueUnknown));
    lab.put("a");
    expect(&lab, &[]);
}

#[test]
fn all_attributes_of_a_queue_share_one_limit() {
    let (mut lab, half) = (Lab::default(), "x".repeat(ATTRIBUTES_BYTES_MAX / 2));
    create(&mut lab, &[("a", &half)]);
    assert_matches!(
        set(&mut lab, &[("b", &half)], &[]),
        QueueResponse::Refused(QueueRefusal::TooLarge { .. })
    );
    expect(&lab, &[("a", &half)]);
}

#[test]
fn a_key_prevents_duplicates_for_the_lifetime_of_its_kind() {
    let check = |key: &[u8], minutes: u64| {
        let (mut lab, job) = (Lab::default(), NewJob { key: Some(key.to_vec().into()), ..NewJob::new("a") });
        let first = lab.enqueue(vec![job.clone()]);
        lab.now += minutes * 60_000 - 1;
        assert_eq!(lab.enqueue(vec![job.clone()]), first, "{key:?}");
        lab.now += 1;
        assert_ne!(lab.enqueue(vec![job]), first, "{key:?}");
    };
    check(b"order-7", 24 * 60);
    check(b"\0\x9c\x41 binary id", 24 * 60);
    check(b"\x003.7.4.0", 10);
    check(&[SHORT_KEY_PREFIX, b"a"].concat(), 5);
}
