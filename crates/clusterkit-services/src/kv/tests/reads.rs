use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_data::{Transaction, View};
use clusterkit_storage::state_store::StateStore;

use super::lab::{Lab, REPLICA, put_until};
use crate::kv::limits::*;
use crate::kv::row;
use crate::kv::{
    Change, Deadline, KvCommand, KvLimit, KvQuery, KvQueryResult, KvRefusal, KvStats, Scan, Write,
};
use clusterkit_api::{Namespace, ServiceRequest};

fn lab() -> Lab {
    let mut lab = Lab::default();
    for key in ["a", "b/1", "b/2", "b/3", "c"] {
        lab.write(Write::put(key, "value"));
    }
    lab.write(put_until("b/0", "old", 10));
    lab.write(put_until("b/20", "old", 10));
    lab.now = 10;
    lab
}

fn page(lab: &Lab, scan: Scan) -> (Vec<String>, Option<Bytes>) {
    let KvQueryResult::Page { entries, cursor } = lab.ask(&KvQuery::Scan(scan)) else { panic!("a page") };
    (entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()).collect(), cursor)
}

#[test]
fn a_scan_returns_live_entries_with_the_prefix() {
    let check = |prefix: &'static str, expect: &[&str]| {
        let (keys, cursor) = page(&lab(), Scan::new(prefix));
        assert_eq!((keys.iter().map(String::as_str).collect::<Vec<_>>(), cursor), (expect.to_vec(), None));
    };
    check("", &["a", "b/1", "b/2", "b/3", "c"]);
    check("b/", &["b/1", "b/2", "b/3"]);
    check("b/2", &["b/2"]);
    check("d", &[]);
}

/// With little room in the page, each step of the scan reads one row.
#[test]
fn a_scan_of_a_nearly_full_page_ends_after_many_expired_entries() {
    let mut lab = Lab::default();
    for number in 0..100 {
        lab.write(put_until(format!("k{number}").leak(), "old", 10));
    }
    lab.write(Write::put("z", "value"));
    lab.now = 10;
    let scan = Scan { bytes_max: 1, with_values: true, ..Scan::new("") };
    assert_eq!(page(&lab, scan), (vec!["z".to_owned()], None));
}

#[test]
fn the_pages_of_a_scan_return_every_entry_once() {
    for (entries_max, bytes_max) in [(1, u32::MAX), (2, u32::MAX), (9, 1), (9, 6), (2, 16)] {
        for with_values in [false, true] {
            let (lab, mut all, mut cursor) = (lab(), Vec::new(), None);
            loop {
                let scan = Scan { cursor, entries_max, bytes_max, with_values, ..Scan::new("b/") };
                let (keys, next) = page(&lab, scan);
                assert!(keys.len() <= 2, "{keys:?}");
                all.extend(keys);
                cursor = next;
                if cursor.is_none() {
                    break;
                }
            }
            assert_eq!(all, ["b/1", "b/2", "b/3"]);
        }
    }
}

#[test]
fn a_scan_of_many_expired_entries_returns_an_empty_page_with_a_cursor() {
    let mut lab = Lab::default();
    let expired = |at: usize| Write { key: format!("k{at:05}").into(), ..put_until("", "v", 1) };
    for start in (0..EXAMINED_ENTRIES_MAX + 1_024).step_by(1_024) {
        lab.run(&KvCommand::Batch((start..start + 1_024).map(expired).collect()));
    }
    lab.write(Write::put("z", "v"));
    lab.now = 1;
    let (keys, cursor) = page(&lab, Scan { entries_max: 1, ..Scan::new("") });
    assert_eq!((keys.len(), &cursor), (0, &Some("k04095".into())));
    assert_eq!(page(&lab, Scan { cursor, ..Scan::new("") }), (vec!["z".to_owned()], None));
}

#[test]
fn a_cursor_of_another_scan_is_refused() {
    let scan = Scan { cursor: Some("a".into()), ..Scan::new("b") };
    assert_eq!(lab().ask(&KvQuery::Scan(scan)), KvQueryResult::Refused(KvRefusal::CursorInvalid));
}

#[test]
fn several_entries_are_returned_in_the_order_of_the_request() {
    let keys = vec!["c".into(), "none".into(), "b/0".into(), "a".into()];
    let KvQueryResult::ReadMany(entries) = lab().ask(&KvQuery::ReadMany(keys.clone())) else {
        panic!("entries")
    };
    let versions: Vec<_> = entries.iter().map(|entry| entry.as_ref().map(|entry| entry.version.0)).collect();
    assert_eq!(versions, [Some(5), None, None, Some(1)]);
    let mut lab = lab();
    lab.now = 4;
    let KvQueryResult::Described { entries, now } = lab.ask(&KvQuery::Describe(keys)) else {
        panic!("entries")
    };
    let old = entries[2].expect("the entry exists");
    assert_eq!((old.value_bytes, old.expires_at, now), (3, Some(LogTime(10)), LogTime(4)));
    assert_eq!(old.ttl(now), Some(Duration::from_millis(6)));
    assert_eq!(entries[0].expect("the entry exists").ttl(now), None);
}

#[test]
fn a_read_with_a_limit_returns_all_values_or_none() {
    let mut lab = Lab::default();
    lab.write(Write::put("a", "123"));
    let keys = vec!["a".into(), "none".into(), "a".into()];
    let read = |bytes_max| lab.ask(&KvQuery::ReadUpTo { keys: keys.clone(), bytes_max });
    assert_eq!(read(6), lab.ask(&KvQuery::ReadMany(keys.clone())));
    let refusal = KvRefusal::TooLarge { what: KvLimit::ValueBytes, size: 6, limit: 5 };
    assert_eq!(read(5), KvQueryResult::Refused(refusal));
}

#[test]
fn results_are_truncated_to_the_maximum_size_of_a_response() {
    let mut lab = Lab::default();
    for key in ["a", "b", "c"] {
        lab.write(Write::put(key, vec![0; VALUE_BYTES_MAX]));
    }
    let keys = vec!["a".into(), "b".into(), "c".into()];
    let KvQueryResult::ReadMany(entries) = lab.ask(&KvQuery::ReadMany(keys)) else { panic!("entries") };
    assert_eq!(entries.len(), 2);
    assert_eq!(page(&lab, Scan::new("")), (vec!["a".to_owned()], Some("a".into())));
    assert_eq!(page(&lab, Scan { with_values: false, ..Scan::new("") }).0, ["a", "b", "c"]);
}

#[test]
fn queries_with_invalid_keys_are_refused() {
    let check = |query: KvQuery, expect: KvRefusal| {
        assert_eq!(query.check(), Err(expect));
        assert_eq!(lab().ask(&query), KvQueryResult::Refused(expect));
    };
    check(KvQuery::Read(Bytes::new()), KvRefusal::KeyEmpty);
    let (size, limit) = (KEY_BYTES_MAX as u64 + 1, KEY_BYTES_MAX as u64);
    let key = Bytes::from(vec![0; KEY_BYTES_MAX + 1]);
    check(KvQuery::Read(key), KvRefusal::TooLarge { what: KvLimit::KeyBytes, size, limit });
}

#[test]
fn namespaces_have_separate_entries_and_stats() {
    let mut lab = lab();
    let other = Namespace::new("other").expect("a name");
    let command = KvCommand::Write(Write::put("a", "12")).encode(&other);
    lab.batch(&[(10, command)]);
    let stats = |keys, value_bytes| KvQueryResult::Stats(KvStats { keys, value_bytes });
    assert_eq!(lab.ask(&KvQuery::Stats), stats(7, 5 * 5 + 2 * 3));
    assert_eq!(lab.ask_in(&other, &KvQuery::Stats), stats(1, 2));
    let KvQueryResult::Page { entries, .. } = lab.ask_in(&other, &KvQuery::Scan(Scan::new(""))) else {
        panic!("a page")
    };
    assert_eq!(entries.len(), 1);
    lab.batch(&[(10, KvCommand::Write(Write::delete("a")).encode(&other))]);
    assert_eq!(lab.ask_in(&other, &KvQuery::Stats), stats(0, 0));
    assert_eq!(lab.events.last().map(|(namespace, _)| namespace), Some(&other));
}

#[test]
fn a_large_value_leaves_no_row_behind() {
    let (mut lab, large) = (Lab::default(), Bytes::from(vec![b'x'; INLINE_BYTES_MAX + 1]));
    let expiring = Change::Expire(Deadline::At(LogTime(5)));
    for key in ["deleted", "expired", "prefix", "replaced"] {
        lab.write(Write::put(key, large.slice(1..)));
        lab.write(Write::new(key, Change::Append("x".into())));
        lab.write(Write::new(key, Change::Append("y".into())));
        assert_eq!(lab.read(key).map(|(value, ..)| value.into_bytes()), Some([&large[..], b"y"].concat()));
    }
    assert_eq!(lab.digest().entries, 4 * 2 + 1, "an entry and a value for each key, and the stats");
    lab.write(Write::new("deleted", Change::Delete));
    lab.write(Write::new("expired", expiring));
    lab.write(Write::put("replaced", "small"));
    lab.now = 9;
    lab.run(&KvCommand::Sweep { entries_max: 9 });
    lab.run(&KvCommand::DeletePrefix { prefix: "pre".into(), entries_max: 9 });
    assert_eq!(lab.digest().entries, 2, "one small entry, and the stats");
}

#[test]
fn a_large_value_in_the_row_of_its_entry_can_be_changed() {
    let (mut lab, value) = (Lab::default(), vec![b'x'; INLINE_BYTES_MAX + 1]);
    lab.write(Write::put("old", value.clone()));
    // Rewrites the entry in the earlier format.
    let (namespace, mut state) = (Namespace::default(), Transaction::new(View::new(&lab.store, REPLICA)));
    state.put(
        row::entry_key(&namespace, b"old"),
        [&1_u64.to_be_bytes()[..], &u64::MAX.to_be_bytes(), &value].concat(),
    );
    state.delete(row::value_key(&namespace, b"old"));
    lab.offset += 1;
    lab.store.apply(REPLICA, &state.into_changes(), lab.offset).unwrap();
    assert_eq!(lab.read("old").map(|(value, version, _)| (value.len(), version)), Some((value.len(), 1)));
    lab.write(Write::new("old", Change::Append("y".into())));
    assert_eq!(lab.read("old").map(|(value, ..)| value.into_bytes()), Some([&value[..], b"y"].concat()));
}
