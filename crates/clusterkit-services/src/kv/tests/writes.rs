use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;

use clusterkit_api::ServiceRequest;

use super::lab::{Lab, put_until, version};
use crate::kv::limits::*;
use crate::kv::{
    Change, Condition, Deadline, EventValue, Expiry, KvCommand, KvEventKind, KvLimit, KvRefusal, KvResponse,
    RefusedWrite, Write, WriteOutcome,
};

fn refused(refusal: KvRefusal) -> KvResponse {
    KvResponse::Refused(RefusedWrite { position: 0, refusal })
}

/// Checks the result of a write and the entry after it. Before the write, the time is 50, `n` is 7 at version
/// 1, and `s` is `x` at version 2 and expires at 100.
fn check(write: Write, expect: &KvResponse, after: Option<(&str, u64, Option<u64>)>) {
    let mut lab = Lab { now: 50, ..Lab::default() };
    lab.write(Write::put("n", "7"));
    lab.write(put_until("s", "x", 100));
    let key = if write.key == "n" { "n" } else { "s" };
    assert_eq!(&lab.write(write), expect);
    let after = after.map(|(text, version, at)| (text.to_owned(), version, at));
    assert_eq!(lab.read(key), after);
}

#[test]
fn a_put_replaces_the_expiry_unless_it_is_kept() {
    let put = |expiry| Write::new("s", Change::Put { value: "y".into(), expiry });
    let done = KvResponse::Written(WriteOutcome::Put { replaced: true, version: version(3) });
    check(put(Expiry::Never), &done, Some(("y", 3, None)));
    check(put(Expiry::Keep), &done, Some(("y", 3, Some(100))));
    let after = Expiry::Set(Deadline::After(Duration::from_millis(7)));
    check(put(after), &done, Some(("y", 3, Some(57))));
    check(put(Expiry::Set(Deadline::At(LogTime(50)))), &done, None);
}

#[test]
fn a_getset_returns_the_old_value() {
    let set = |key| Write::new(key, Change::GetSet { value: "y".into(), expiry: Expiry::Keep });
    let done = |old_value| KvResponse::Written(WriteOutcome::GetSet { old_value, version: version(3) });
    check(set("s"), &done(Some("x".into())), Some(("y", 3, Some(100))));
    check(set("t"), &done(None), Some(("x", 2, Some(100))));
}

#[test]
fn a_getset_of_a_large_value_changes_nothing() {
    let mut lab = Lab::default();
    let large = Bytes::from(vec![0; OLD_VALUE_BYTES_MAX / 2 + 1]);
    lab.write(Write::put("a", large.clone()));
    let set = || Write::new("a", Change::GetSet { value: large.clone(), expiry: Expiry::Never });
    let both = lab.run(&KvCommand::Batch(vec![set(), set()]));
    let (size, limit) = (OLD_VALUE_BYTES_MAX as u64 + 2, OLD_VALUE_BYTES_MAX as u64);
    let refusal = KvRefusal::TooLarge { what: KvLimit::OldValueBytes, size, limit };
    assert_eq!(both, KvResponse::Refused(RefusedWrite { position: 1, refusal }));
    assert_eq!(lab.read("a").map(|entry| entry.1), Some(1));
}

#[test]
fn a_delete_returns_whether_the_entry_existed() {
    let mut lab = Lab::default();
    lab.write(Write::put("a", "1"));
    assert_eq!(lab.write(Write::delete("a")), KvResponse::Written(WriteOutcome::Deleted { existed: true }));
    assert_eq!(lab.write(Write::delete("a")), KvResponse::Written(WriteOutcome::Deleted { existed: false }));
    assert_eq!(lab.take_events(), ["a Put 1", "a Deleted 2"]);
}

#[test]
fn increments_keep_the_expiry() {
    let number = |value| KvResponse::Written(WriteOutcome::Number { value, version: version(3) });
    let add = |by| Write::new("n", Change::Increment { by });
    check(add(5), &number(12), Some(("12", 3, None)));
    check(Write::new("n", Change::Decrement { by: 8 }), &number(-1), Some(("-1", 3, None)));
    check(add(i64::MAX), &refused(KvRefusal::NumberOverflow), Some(("7", 1, None)));
    let text = Write::new("s", Change::Increment { by: 1 });
    check(text, &refused(KvRefusal::NotANumber), Some(("x", 2, Some(100))));
    let mut lab = Lab::default();
    let first = lab.write(Write::new("new", Change::Decrement { by: 3 }));
    assert_eq!(first, KvResponse::Written(WriteOutcome::Number { value: -3, version: version(1) }));
}

#[test]
fn appends_keep_the_expiry() {
    let done = KvResponse::Written(WriteOutcome::Appended { value_bytes: 3, version: version(3) });
    check(Write::new("s", Change::Append("yz".into())), &done, Some(("xyz", 3, Some(100))));
}

#[test]
fn the_expiry_can_be_set_and_removed() {
    let expires = KvResponse::Written(WriteOutcome::Expires { expires_at: LogTime(90), version: version(3) });
    let deadline = Deadline::After(Duration::from_millis(40));
    check(Write::new("s", Change::Expire(deadline)), &expires, Some(("x", 3, Some(90))));
    check(Write::new("n", Change::Expire(deadline)), &expires, Some(("7", 3, Some(90))));
    check(
        Write::new("t", Change::Expire(deadline)),
        &refused(KvRefusal::NotFound),
        Some(("x", 2, Some(100))),
    );
    let persisted =
        |changed, at| KvResponse::Written(WriteOutcome::Persisted { changed, version: version(at) });
    check(Write::new("s", Change::Persist), &persisted(true, 3), Some(("x", 3, None)));
    check(Write::new("n", Change::Persist), &persisted(false, 1), Some(("7", 1, None)));
    check(Write::new("t", Change::Persist), &refused(KvRefusal::NotFound), Some(("x", 2, Some(100))));
}

#[test]
fn a_write_is_done_only_if_its_condition_holds() {
    let only_if = |key: &'static str, condition| Write::new(key, Change::Check).only_if(condition);
    let held = KvResponse::Written(WriteOutcome::Checked);
    let (n, s) = (Some(("7", 1, None)), Some(("x", 2, Some(100))));
    check(only_if("n", Condition::MustExist), &held, n);
    check(only_if("t", Condition::MustExist), &refused(KvRefusal::NotFound), s);
    check(only_if("n", Condition::MustNotExist), &refused(KvRefusal::Exists { version: version(1) }), n);
    check(only_if("t", Condition::MustNotExist), &held, s);
    check(only_if("n", Condition::VersionIs(version(1))), &held, n);
    let mismatch = |current| refused(KvRefusal::VersionMismatch { current });
    check(only_if("n", Condition::VersionIs(version(2))), &mismatch(Some(version(1))), n);
    check(only_if("t", Condition::VersionIs(version(2))), &mismatch(None), s);
}

#[test]
fn an_expired_entry_is_missing_and_its_event_precedes_the_next_entry() {
    let mut lab = Lab::default();
    lab.write(put_until("a", "1", 10));
    lab.now = 9;
    assert_eq!(lab.read("a"), Some(("1".into(), 1, Some(10))));
    lab.now = 10;
    assert_eq!(lab.read("a"), None);
    assert_eq!(lab.write(Write::delete("a")), KvResponse::Written(WriteOutcome::Deleted { existed: false }));
    let put = Write::put("a", "2").only_if(Condition::MustNotExist);
    assert_eq!(
        lab.write(put),
        KvResponse::Written(WriteOutcome::Put { replaced: false, version: version(3) })
    );
    assert_eq!(lab.take_events(), ["a Put 1", "a Expired 3", "a Put 3"]);
}

#[test]
fn a_batch_is_atomic() {
    let mut lab = Lab::default();
    lab.write(Write::put("a", "1"));
    let digest = lab.digest();
    let add = |key: &'static str| Write::new(key, Change::Increment { by: 1 });
    let writes = vec![add("a"), Write::put("t", "text"), add("t")];
    let answer = lab.run(&KvCommand::Batch(writes));
    assert_eq!(answer, KvResponse::Refused(RefusedWrite { position: 2, refusal: KvRefusal::NotANumber }));
    assert_eq!((lab.digest().sum, lab.digest().entries), (digest.sum, digest.entries));
    let writes = vec![add("a"), add("a"), Write::put("b", "2"), Write::delete("b"), add("c")];
    let number = |value| WriteOutcome::Number { value, version: version(3) };
    let outcomes = vec![
        number(2),
        number(3),
        WriteOutcome::Put { replaced: false, version: version(3) },
        WriteOutcome::Deleted { existed: true },
        number(1),
    ];
    assert_eq!(lab.run(&KvCommand::Batch(writes)), KvResponse::BatchWritten(outcomes));
    assert_eq!(lab.take_events(), ["a Put 1", "a Put 3", "c Put 3"]);
}

#[test]
fn conditions_of_a_batch_apply_to_the_state_before_it() {
    let mut lab = Lab::default();
    let fresh = |value: &'static str| Write::put("a", value).only_if(Condition::MustNotExist);
    let answer = lab.run(&KvCommand::Batch(vec![fresh("1"), fresh("2")]));
    assert_matches!(answer, KvResponse::BatchWritten(..));
    let answer = lab.run(&KvCommand::Batch(vec![Write::put("b", "1"), fresh("3")]));
    let refusal = KvRefusal::Exists { version: version(1) };
    assert_eq!(answer, KvResponse::Refused(RefusedWrite { position: 1, refusal }));
    assert_eq!(lab.read("b"), None);
}

#[test]
fn invalid_writes_are_refused_by_the_check_and_by_the_state_machine() {
    let check = |command: &KvCommand, expect: Option<(u32, KvRefusal)>| {
        let expect = expect.map(|(position, refusal)| RefusedWrite { position, refusal });
        assert_eq!(command.check().err(), expect);
        let answer = Lab::default().run(command);
        assert_eq!(matches!(answer, KvResponse::Refused(_)), expect.is_some(), "{answer:?}");
    };
    let too_large = |what, size: usize, limit: usize| KvRefusal::TooLarge {
        what,
        size: size as u64,
        limit: limit as u64,
    };
    let zeros = |count: usize| Bytes::from(vec![0; count]);
    let put = |key: usize, value: usize| Write::put(zeros(key), zeros(value));
    check(&KvCommand::Write(put(KEY_BYTES_MAX, VALUE_BYTES_MAX)), None);
    check(&KvCommand::Write(put(0, 1)), Some((0, KvRefusal::KeyEmpty)));
    let (key, value) = (KEY_BYTES_MAX + 1, VALUE_BYTES_MAX + 1);
    check(&KvCommand::Write(put(key, 1)), Some((0, too_large(KvLimit::KeyBytes, key, KEY_BYTES_MAX))));
    check(
        &KvCommand::Write(put(1, value)),
        Some((0, too_large(KvLimit::ValueBytes, value, VALUE_BYTES_MAX))),
    );
    check(&KvCommand::Batch(vec![put(1, 1); BATCH_WRITES_MAX]), None);
    check(&KvCommand::Batch(vec![put(1, 1), put(0, 1)]), Some((1, KvRefusal::KeyEmpty)));
    let size = 3 * (VALUE_BYTES_MAX - 1) + 3;
    let large = KvCommand::Batch(vec![put(1, VALUE_BYTES_MAX - 1); 3]);
    check(&large, Some((0, too_large(KvLimit::BatchBytes, size, BATCH_BYTES_MAX))));
    let expire = |deadline| KvCommand::Write(Write::new("a", Change::Expire(deadline)));
    check(&expire(Deadline::After(Duration::ZERO)), Some((0, KvRefusal::DeadlineInvalid)));
    check(&expire(Deadline::At(LogTime(u64::MAX))), Some((0, KvRefusal::DeadlineInvalid)));
}

#[test]
fn a_batch_with_too_many_writes_is_not_decoded() {
    let command = KvCommand::Batch(vec![Write::delete("a"); BATCH_WRITES_MAX + 1]);
    let size = (BATCH_WRITES_MAX + 1) as u64;
    let refusal = KvRefusal::TooLarge { what: KvLimit::BatchWrites, size, limit: BATCH_WRITES_MAX as u64 };
    assert_eq!(command.check(), Err(RefusedWrite { position: 0, refusal }));
    let bytes = command.encode(&clusterkit_api::Namespace::default());
    assert_eq!(KvCommand::decode(&bytes), Err(clusterkit_api::RequestError::Malformed));
}

#[test]
fn appended_values_and_all_bytes_of_a_batch_have_limits() {
    let mut lab = Lab::default();
    lab.write(Write::put("a", vec![0; VALUE_BYTES_MAX - 1]));
    let append = || Write::new("a", Change::Append("x".into()));
    let both = lab.run(&KvCommand::Batch(vec![append(), append()]));
    let too_large = |what, size: usize, limit: usize| {
        let refusal = KvRefusal::TooLarge { what, size: size as u64, limit: limit as u64 };
        KvResponse::Refused(RefusedWrite { position: 1, refusal })
    };
    assert_eq!(both, too_large(KvLimit::ValueBytes, VALUE_BYTES_MAX + 1, VALUE_BYTES_MAX));
    let expire = || Write::new("a", Change::Expire(Deadline::At(LogTime(9))));
    let answer = lab.run(&KvCommand::Batch(vec![expire(); 5]));
    let KvResponse::Refused(RefusedWrite { position: 4, refusal: KvRefusal::TooLarge { what, .. } }) = answer
    else {
        panic!("{answer:?}")
    };
    assert_eq!(what, KvLimit::BatchWrittenBytes);
}

#[test]
fn events_omit_large_values() {
    let check = |value_bytes: usize, expect: EventValue| {
        let mut lab = Lab::default();
        lab.write(Write::put("a", vec![0; value_bytes]));
        let (_, event) = lab.events.remove(0);
        assert_eq!(event.kind, KvEventKind::Put { value: expect, expires_at: None });
    };
    check(EVENT_VALUE_BYTES_MAX, EventValue::Whole(vec![0; EVENT_VALUE_BYTES_MAX].into()));
    let value_bytes = u32::try_from(EVENT_VALUE_BYTES_MAX + 1).expect("the size is small");
    check(EVENT_VALUE_BYTES_MAX + 1, EventValue::Omitted { value_bytes });
}
