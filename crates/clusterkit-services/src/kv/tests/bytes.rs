//! Tests of the encoding. Logs contain these bytes, so they must not change.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use proptest::prelude::{ProptestConfig, any, prop, proptest};

use super::lab::{Lab, version};
use crate::kv::{
    Change, Condition, Deadline, EntryInfo, EventValue, Expiry, KvCommand, KvEvent, KvEventKind, KvLimit,
    KvQuery, KvQueryResult, KvRefusal, KvResponse, KvStats, RefusedWrite, Scan, ScanEntry, StoredValue,
    Write, WriteOutcome,
};
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};
use clusterkit_api::{RequestError, ResponseError};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Header of requests in the namespace `n`.
const HEADER: &str = "0101016e";

fn n() -> Namespace {
    Namespace::new("n").expect("a name")
}

#[test]
fn the_encoding_of_commands_is_stable() {
    let check = |command: KvCommand, expect: &str| {
        let bytes = command.encode(&n());
        assert_eq!(hex(&bytes), format!("{HEADER}{expect}"), "{command:?}");
        assert_eq!(KvCommand::decode(&bytes), Ok((n(), command)));
    };
    let write = |change| KvCommand::Write(Write::new("k", change));
    let ttl = Deadline::After(Duration::from_millis(300));
    check(KvCommand::Batch(vec![Write::delete("k")]), "0001016b0003");
    check(KvCommand::DeletePrefix { prefix: "p".into(), entries_max: 300 }, "010170ac02");
    check(KvCommand::Sweep { entries_max: 9 }, "0209");
    check(write(Change::Append("s".into())), "03016b00000173");
    check(write(Change::Check), "03016b0001");
    check(write(Change::Decrement { by: -1 }), "03016b000201");
    check(write(Change::Delete), "03016b0003");
    check(write(Change::Expire(ttl)), "03016b000400ac02");
    check(write(Change::Increment { by: 1 }), "03016b000502");
    check(write(Change::Persist), "03016b0006");
    let put = |expiry| write(Change::Put { value: "v".into(), expiry });
    check(put(Expiry::Keep), "03016b0007017600");
    check(put(Expiry::Never), "03016b0007017601");
    check(put(Expiry::Set(ttl)), "03016b000701760200ac02");
    check(put(Expiry::Set(Deadline::At(LogTime(5)))), "03016b00070176020105");
    check(write(Change::GetSet { value: "v".into(), expiry: Expiry::Never }), "03016b0008017601");
    let only_if = |condition| KvCommand::Write(Write::delete("k").only_if(condition));
    check(only_if(Condition::MustExist), "03016b0103");
    check(only_if(Condition::MustNotExist), "03016b0203");
    check(only_if(Condition::VersionIs(version(300))), "03016b03ac0203");
}

#[test]
fn the_encoding_of_responses_is_stable() {
    let check = |answer: KvResponse, expect: &str| {
        assert_eq!(hex(&answer.encode()), format!("0101{expect}"), "{answer:?}");
        assert_eq!(KvResponse::decode(&answer.encode()), Ok(answer));
    };
    check(KvResponse::BatchWritten(vec![WriteOutcome::Checked]), "000101");
    check(KvResponse::PrefixDeleted { deleted: 3, more: true }, "010301");
    check(KvResponse::Swept { expired: 3, more: false }, "030300");
    check(
        KvResponse::Written(WriteOutcome::Appended { value_bytes: 4, version: version(300) }),
        "040004ac02",
    );
    check(KvResponse::Written(WriteOutcome::Checked), "0401");
    check(KvResponse::Written(WriteOutcome::Deleted { existed: true }), "040201");
    check(
        KvResponse::Written(WriteOutcome::Expires { expires_at: LogTime(5), version: version(1) }),
        "04030501",
    );
    check(KvResponse::Written(WriteOutcome::Persisted { changed: true, version: version(7) }), "04040107");
    check(KvResponse::Written(WriteOutcome::Number { value: -1, version: version(7) }), "04050107");
    check(KvResponse::Written(WriteOutcome::Put { replaced: true, version: version(7) }), "04060107");
    let old_value = Some("v".into());
    check(KvResponse::Written(WriteOutcome::GetSet { old_value, version: version(1) }), "040701017601");
    let refused = |refusal| KvResponse::Refused(RefusedWrite { position: 2, refusal });
    check(refused(KvRefusal::CursorInvalid), "020200");
    check(refused(KvRefusal::DeadlineInvalid), "020201");
    check(refused(KvRefusal::Exists { version: version(1) }), "02020201");
    check(refused(KvRefusal::KeyEmpty), "020203");
    check(refused(KvRefusal::NotANumber), "020204");
    check(refused(KvRefusal::NotFound), "020205");
    check(refused(KvRefusal::NumberOverflow), "020206");
    check(refused(KvRefusal::VersionMismatch { current: Some(version(1)) }), "0202080101");
    let too_large = |what| refused(KvRefusal::TooLarge { what, size: 300, limit: 5 });
    check(too_large(KvLimit::BatchBytes), "02020700ac0205");
    check(too_large(KvLimit::BatchWrites), "02020701ac0205");
    check(too_large(KvLimit::BatchWrittenBytes), "02020702ac0205");
    check(too_large(KvLimit::KeyBytes), "02020703ac0205");
    check(too_large(KvLimit::Keys), "02020704ac0205");
    check(too_large(KvLimit::ValueBytes), "02020705ac0205");
    check(too_large(KvLimit::OldValueBytes), "02020706ac0205");
}

#[test]
fn the_encoding_of_queries_is_stable() {
    let check = |query: KvQuery, expect: &str| {
        let bytes = query.encode(&n());
        assert_eq!(hex(&bytes), format!("{HEADER}{expect}"), "{query:?}");
        assert_eq!(KvQuery::decode(&bytes), Ok((n(), query)));
    };
    check(KvQuery::Describe(vec!["k".into()]), "0001016b");
    check(KvQuery::ExpiryDue, "01");
    check(KvQuery::Read("k".into()), "02016b");
    check(KvQuery::ReadMany(vec!["k".into()]), "0301016b");
    check(KvQuery::ReadUpTo { keys: vec!["k".into()], bytes_max: 9 }, "0601016b09");
    let cursor = Some(Bytes::from_static(b"pc"));
    check(
        KvQuery::Scan(Scan { cursor, entries_max: 3, bytes_max: 4, ..Scan::new("p") }),
        "04017001027063030401",
    );
    check(KvQuery::Stats, "05");
}

#[test]
fn the_encoding_of_query_results_is_stable() {
    let check = |found: KvQueryResult, expect: &str| {
        assert_eq!(hex(&found.encode()), format!("0101{expect}"), "{found:?}");
        assert_eq!(KvQueryResult::decode(&found.encode()), Ok(found));
    };
    let description = EntryInfo { version: version(7), expires_at: Some(LogTime(5)), value_bytes: 1 };
    let entry = StoredValue { bytes: "v".into(), version: version(7), expires_at: None };
    check(
        KvQueryResult::Described { entries: vec![Some(description), None], now: LogTime(3) },
        "000201070105010003",
    );
    check(KvQueryResult::ExpiryDue(Some(LogTime(5))), "010105");
    let page = ScanEntry { key: "k".into(), description, value: Some("v".into()) };
    check(
        KvQueryResult::Page { entries: vec![page], cursor: Some("k".into()) },
        "0201016b0701050101017601016b",
    );
    check(KvQueryResult::Read(Some(entry.clone())), "030101760700");
    check(KvQueryResult::ReadMany(vec![Some(entry), None]), "0402010176070000");
    check(KvQueryResult::Refused(KvRefusal::KeyEmpty), "0503");
    check(KvQueryResult::Stats(KvStats { keys: 2, value_bytes: 300 }), "0602ac02");
}

#[test]
fn the_encoding_of_events_is_stable() {
    let check = |kind: KvEventKind, expect: &str| {
        let event = KvEvent { key: "k".into(), version: version(7), kind };
        let bytes = event.encode(&n());
        assert_eq!(hex(&bytes), format!("{HEADER}{expect}"), "{event:?}");
        assert_eq!(KvEvent::decode(&bytes), Ok((n(), event)));
    };
    check(KvEventKind::Deleted, "016b0700");
    check(KvEventKind::Expired, "016b0701");
    let put = |value| KvEventKind::Put { value, expires_at: Some(LogTime(5)) };
    check(put(EventValue::Omitted { value_bytes: 300 }), "016b070200ac020105");
    check(put(EventValue::Whole("v".into())), "016b07020101760105");
}

#[test]
fn invalid_requests_change_nothing_and_return_an_error() {
    let check = |bytes: &'static [u8], expect: RequestError, answer: &str| {
        let bytes = Bytes::from_static(bytes);
        let mut lab = Lab::default();
        let answers = [lab.batch(&[(1, bytes.clone())]).remove(0), lab.ask_bytes(&bytes)];
        assert_eq!(answers.map(|answer| hex(&answer)), [answer, answer]);
        assert_eq!(KvResponse::decode(&lab.ask_bytes(&bytes)), Err(ResponseError::Request(expect)));
        assert_eq!((lab.digest().entries, lab.events.len()), (0, 0));
    };
    check(b"", RequestError::Malformed, "010000");
    check(b"\x01", RequestError::Malformed, "010000");
    check(b"\x01\x01", RequestError::Malformed, "010000");
    check(b"\x01\x01\x02n", RequestError::Malformed, "010000");
    check(b"\x01\x01\x01n\x09", RequestError::Malformed, "010000");
    check(b"\x01\x01\x01n\x05\x00", RequestError::Malformed, "010000");
    check(b"\x01\x01\x01 \x02\x01", RequestError::NamespaceInvalid, "010001");
    check(b"\x01\x07", RequestError::ServiceUnknown(7), "01000207");
    check(b"\x02\x01", RequestError::VersionUnknown(2), "01000302");
}

#[test]
fn an_empty_name_is_the_default_namespace() {
    let (namespace, _) = KvCommand::decode(b"\x01\x01\x00\x02\x01").expect("a command");
    assert_eq!(namespace, Namespace::default());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_get_a_valid_response(body in prop::collection::vec(any::<u8>(), 0..64), has_header in any::<bool>()) {
        let header: &[u8] = if has_header { &[1, 1, 1, b'n'] } else { &[] };
        let bytes = Bytes::from([header, &body].concat());
        let mut lab = Lab::default();
        let answer = lab.batch(&[(1, bytes.clone())]).remove(0);
        assert_ne!(KvResponse::decode(&answer), Err(ResponseError::Malformed));
        assert_ne!(KvQueryResult::decode(&lab.ask_bytes(&bytes)), Err(ResponseError::Malformed));
        drop((KvResponse::decode(&bytes), KvQueryResult::decode(&bytes), KvEvent::decode(&bytes)));
    }
}
