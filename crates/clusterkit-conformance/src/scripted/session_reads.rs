//! Cases for session reads, which must reflect all earlier responses that the client has received.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use serde_json::{Value, json};

use super::nodes::{Cluster, Reaction, RecordedRequest};
use super::{connect, put_a};
use crate::driver::Language;

pub(super) async fn a_session_read_names_the_offset_of_the_last_write(language: Language) {
    let cluster =
        Cluster::with_reactions([Reaction::put(9).with("ck-partition", "0").with("ck-index", "17")]).await;
    let client = connect(&language, &cluster).await;
    client.ok("put", put_a()).await;
    client.ok("get", json!({"key": "a", "read": "session"})).await;
    assert_eq!(cluster.seen()[2].line, "GET /v1/kv/a?min_index=17&read=session");
}

/// Checks that a call isn't split into several, and that session reads then send the offsets in the `places` of its response.
async fn check_places(language: &Language, op: &str, arguments: Value, mut response: Value) {
    // The second offset has no exact floating-point number.
    response["places"] = json!([
        {"partition": 0, "epoch": 1, "index": 17},
        {"partition": 1, "epoch": 1, "index": 9_007_199_254_740_993_u64},
    ]);
    let newer = response.to_string();
    let older = newer.replace(":17", ":16");
    // After a slow response, a client repeats a session read at another replica. So requests are told apart by their ids.
    let is_single_read = |seen: &RecordedRequest| seen.line.starts_with("GET /v1/kv/");
    let first_id = OnceLock::new();
    let cluster = Cluster::start(move |seen, _| {
        let is_first = *first_id.get_or_init(|| seen.request_id.clone()) == seen.request_id;
        if is_single_read(seen) {
            Reaction::put(9)
        } else {
            Reaction::json(if is_first { &newer } else { &older })
        }
    })
    .await;
    cluster.publish(2, "crc16-slots", &[("n1", 1), ("n1", 1)]);
    let client = connect(language, &cluster).await;
    for _ in 0..2 {
        client.ok(op, arguments.clone()).await;
    }
    assert_eq!(client.ok("partitions", json!({"keys": ["b", "a"]})).await, json!([0, 1]));
    for key in ["b", "a"] {
        client.ok("get", json!({"key": key, "read": "session"})).await;
    }
    let seen = cluster.seen();
    assert_eq!(seen.iter().map(|seen| &seen.request_id).collect::<BTreeSet<_>>().len(), 4, "{seen:?}");
    assert_eq!(
        seen.iter()
            .filter(|seen| is_single_read(seen))
            .map(|seen| seen.line.as_str())
            .collect::<BTreeSet<_>>(),
        ["GET /v1/kv/b?min_index=17&read=session", "GET /v1/kv/a?min_index=9007199254740993&read=session"]
            .into()
    );
}

pub(super) async fn a_session_read_names_the_offset_of_an_earlier_read_of_many_keys(language: Language) {
    for read in ["linearizable", "session"] {
        let results = json!({"results": vec![json!({"entry": {"found": false}}); 2]});
        check_places(&language, "get_many", json!({"keys": ["a", "b"], "read": read}), results).await;
    }
}

pub(super) async fn a_session_read_names_the_offset_of_an_earlier_scan(language: Language) {
    check_places(&language, "scan", json!({"prefix": "u:"}), json!({"items": [], "next_cursor": null})).await;
}

pub(super) async fn a_session_read_names_the_offset_of_an_earlier_prefix_delete(language: Language) {
    check_places(&language, "delete_prefix", json!({"prefix": "u:"}), json!({"deleted": 0})).await;
}
