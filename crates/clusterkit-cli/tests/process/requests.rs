//! Invalid requests get an error response with the right code, and change nothing.

use std::io::{Read, Write};
use std::net::TcpStream;

use clusterkit_api::text::to_base64;
use serde_json::{Value, json};

use crate::harness::{DEADLINE, NodePlan, eventually, plans};
use crate::http::{Reply, ask, serves, single};

const JSON: &str = "content-type: application/json";
/// One byte more than the maximum size of a value.
const TOO_LONG: usize = (4 << 20) + 1;

/// A request, and the expected response: the status and the error code.
type Case<'a> = (&'a str, &'a str, &'a [&'a str], &'a str, (u16, &'a str));

/// Returns all entries of the node, with their versions.
fn entries(addr: &str) -> Value {
    ask(addr, "GET", "/v1/kv?values=1", &[], "").json()["items"].clone()
}

#[test]
fn a_session_of_another_cluster_is_refused() {
    let homes = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [(old, _old_node), (new, _new_node)] = homes.each_ref().map(single);
    let [stale, current] = [&old, &new].map(|plan| {
        let opened = ask(&plan.http, "POST", "/v1/kv/sessions?key=k", &[], "").json();
        format!("ck-request: {}.1", opened["session"].as_str().expect("a session"))
    });
    assert_eq!(ask(&new.http, "PUT", "/v1/kv/k", &[&current], "first").status(), 200);
    assert_eq!(ask(&new.http, "PUT", "/v1/kv/k", &[&stale], "second").status(), 410);
}

/// Sessions of different partitions can have the same id, so such a request could reach the session of another user.
#[test]
fn a_write_without_a_partition_cannot_use_a_session() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    for key in ["a", "b", "c"] {
        let opened = ask(&plan.http, "POST", &format!("/v1/kv/sessions?key={key}"), &[], "").json();
        let number = format!("ck-request: {}.1", opened["session"].as_str().expect("a session"));
        let reply = ask(&plan.http, "POST", "/v1/graph/operations", &[JSON, &number], r#"{"operations":[]}"#);
        assert_eq!(reply.status(), 400, "{}", reply.body);
    }
}

#[test]
fn invalid_requests_get_the_right_error_code_and_change_nothing() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let ask = |method: &str, target: &str, headers: &[&str], body: &str| {
        ask(&plan.http, method, target, headers, body)
    };
    let sent = |reply: Reply| assert_eq!(reply.status(), 200, "{}", reply.body);
    sent(ask("PUT", "/v1/kv/k", &[], "kept"));
    let old = ask("PUT", "/v1/kv/k", &[], "kept").header("etag").expect("a version").to_owned();
    sent(ask("PUT", "/v1/kv/k", &[], "kept"));
    sent(ask("PUT", "/v1/kv/full", &[], &"x".repeat(TOO_LONG - 1)));
    sent(ask("PUT", "/v1/kv/brief?ttl=1ms", &[], "gone"));
    eventually("a key to expire", || (ask("GET", "/v1/kv/brief", &[], "").status() == 404).then_some(()));

    let session = ask("POST", "/v1/kv/sessions?key=k", &[], "").json()["session"].clone();
    let session = session.as_str().expect("a session");
    let (place, offset) = session.split_once('.').expect("place and offset");
    let place: u64 = place.parse().expect("a number");
    let request = |place: u64, number: &str| format!("ck-request: {place}.{offset}.{number}");
    let (stale, later) = (request(place - 16_384, "1"), request(place + 16_384, "1"));
    let (elsewhere, numberless) = (request(place ^ 1, "1"), request(place, "0"));
    let (old, too_long) = (format!("if-match: {old}"), "x".repeat(TOO_LONG));
    let long_key = format!("/v1/kv/{}", "k".repeat((4 << 10) + 1));
    let many: Vec<Value> = (0..=4_096).map(|_| json!({"op": "delete", "key": "k"})).collect();
    let many = json!({ "operations": many }).to_string();
    let batch = |operations: Value| json!({"atomic": true, "operations": operations}).to_string();
    let half = batch(json!([{"op": "delete", "key": "k"}, {"op": "put", "key": "k"}]));
    let strange = batch(json!([{"op": "delete", "key": "k", "colour": "red"}]));
    let unknown = batch(json!([{"op": "delete", "key": "k"}, {"op": "explode", "key": "k"}]));
    let blind = json!({"operations": [{"op": "delete", "key": "k", "if_exists": true}]}).to_string();
    let blind_atomic = batch(json!([{"op": "delete", "key": "k", "if_exists": true}]));
    let swap = json!({"operations": [{"op": "getset", "key": "k", "value": "x"}]}).to_string();

    let cases: &[Case<'_>] = &[
        // Too large.
        ("PUT", "/v1/kv/k", &[], &too_long, (413, "body_too_large")),
        ("POST", "/v1/kv/full/append", &[], "x", (413, "too_large")),
        ("PUT", &long_key, &[], "x", (413, "too_large")),
        ("POST", "/v1/kv/batch", &[JSON], &many, (413, "too_large")),
        // Malformed.
        ("PUT", "/v1/kv/", &[], "x", (400, "invalid_value")),
        ("GET", "/v1/kv//ttl", &[], "", (400, "invalid_value")),
        ("GET", "/v1/kv/watch?key=", &[], "", (400, "invalid_value")),
        ("POST", "/v1/kv/watch?prefix=", &[], "5:1,6", (400, "invalid_value")),
        ("POST", "/kv/set", &[], r#"{"key":"","value":"x"}"#, (400, "invalid_value")),
        ("POST", "/kv/set", &[], r#"{"key":"k"}"#, (400, "missing_parameter")),
        ("POST", "/kv/set", &[], "key=k", (400, "malformed_json")),
        ("DELETE", "/v1/kv/%zz", &[], "", (400, "invalid_value")),
        ("PUT", "/v1/kv/k?ttl=soon", &[], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k?timeout=2h", &[], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k?ack=most", &[], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k?ns=a%2Fb", &[], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k", &["if-match: 7"], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k", &["if-match: *", "if-match: \"1\""], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k", &["ck-request: 1.2"], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k", &[&numberless], "x", (400, "invalid_value")),
        ("PUT", "/v1/kv/k", &[&elsewhere], "x", (400, "invalid_value")),
        ("POST", "/v1/kv/batch", &[JSON], "{\"operations\": [", (400, "malformed_json")),
        ("POST", "/v1/kv/batch", &[], "{}", (400, "missing_parameter")),
        ("POST", "/v1/kv/batch", &[JSON], &half, (400, "missing_parameter")),
        ("POST", "/v1/kv/batch?ack=leader", &[JSON], &blind, (400, "invalid_value")),
        ("POST", "/v1/kv/batch?ack=leader", &[JSON], &swap, (400, "invalid_value")),
        ("POST", "/v1/kv/batch?ack=leader", &[JSON], &blind_atomic, (400, "invalid_value")),
        ("DELETE", "/v1/kv?prefix=k&ack=leader", &[], "", (400, "invalid_value")),
        ("POST", "/v1/kv/k/getset?ack=leader", &[], "x", (400, "invalid_value")),
        // Conditions that the route can't check.
        ("DELETE", "/v1/kv?prefix=k", &[&old], "", (400, "invalid_value")),
        ("POST", "/v1/kv/batch", &[JSON, "if-none-match: *"], &swap, (400, "invalid_value")),
        ("DELETE", "/v1/graph/nodes/a", &["if-none-match: *"], "", (400, "invalid_value")),
        // Unknown.
        ("POST", "/v1/kv/n/incr", &[JSON], r#"{"by":5}"#, (400, "unknown_field")),
        ("POST", "/v1/queues/q/purge", &[JSON], r#"{"max_jobs":10}"#, (400, "unknown_field")),
        ("POST", "/kv/set", &[], r#"{"key":"k","value":"x","ttl":"1s"}"#, (400, "unknown_field")),
        ("POST", "/kv/set?ns=other", &[], r#"{"key":"k","value":"x"}"#, (400, "unknown_field")),
        ("POST", "/kv/set?ttl=1s", &[], r#"{"key":"k","value":"x"}"#, (400, "unknown_field")),
        ("GET", "/kv/stats?ns=other", &[], "", (400, "unknown_field")),
        ("DELETE", "/kv/delete?key=k&ns=other", &[], "", (400, "unknown_field")),
        ("DELETE", "/v1/kv/k?colour=red", &[], "", (400, "unknown_field")),
        ("POST", "/v1/kv/batch", &[JSON], &strange, (400, "unknown_field")),
        ("POST", "/v1/kv/batch", &[JSON], &unknown, (400, "invalid_value")),
        ("POST", "/v1/kv/k/explode", &[], "", (404, "not_found")),
        ("PATCH", "/v1/kv/k", &[], "x", (405, "method_not_allowed")),
        ("GET", "/v1/partitions/99", &[], "", (404, "unknown_partition")),
        ("POST", "/v1/nodes/node-9/drain", &[JSON], "{}", (404, "unknown_node")),
        // Expired.
        ("PUT", "/v1/kv/brief", &["if-match: *"], "x", (412, "version_mismatch")),
        ("POST", "/v1/kv/brief/persist", &[], "", (404, "not_found_key")),
        // Stale: a session of an old epoch, a session of an epoch that never existed, and a replaced
        // version.
        ("DELETE", "/v1/kv/k", &[&stale], "", (410, "session_expired")),
        ("DELETE", "/v1/kv/k", &[&later], "", (410, "session_expired")),
        ("DELETE", "/v1/kv/k", &[&old], "", (412, "version_mismatch")),
    ];
    let before = entries(&plan.http);
    assert_eq!(before.as_array().map(Vec::len), Some(2));
    for (method, target, headers, body, expect) in cases {
        let reply = ask(method, target, headers, body);
        let shown: String = format!("{method} {target} {headers:?} {body}").chars().take(200).collect();
        let problem = reply.json();
        assert_eq!(
            (reply.status(), problem["code"].as_str()),
            (expect.0, Some(expect.1)),
            "{shown}: {problem}"
        );
        assert_eq!(reply.header("content-type"), Some("application/problem+json"), "{shown}");
    }
    assert_eq!(entries(&plan.http), before);
    let detail = ask("DELETE", "/v1/jobs/%zz", &[], "").json()["detail"].to_string();
    assert!(detail.contains("invalid escape in `job`"), "{detail}");
}

#[test]
fn a_too_large_body_is_refused_before_the_client_sends_it() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut stream = TcpStream::connect(&plan.http).expect("connected");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let head = format!(
        "PUT /v1/kv/k HTTP/1.1\r\nhost: {}\r\nexpect: 100-continue\r\ncontent-length: {TOO_LONG}\r\n\r\n",
        plan.http
    );
    stream.write_all(head.as_bytes()).expect("sent");
    let mut start = [0; 12];
    stream.read_exact(&mut start).expect("a response");
    assert_eq!(String::from_utf8_lossy(&start), "HTTP/1.1 413");
}

#[test]
fn a_batch_refuses_reads_beyond_its_size_limit() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let put = ask(&plan.http, "PUT", "/v1/kv/full", &[], &"x".repeat(TOO_LONG - 1));
    assert_eq!(put.status(), 200, "{}", put.body);
    let gets = json!({ "operations": vec![json!({"op": "get", "key": "full"}); 12] }).to_string();
    let reply = ask(&plan.http, "POST", "/v1/kv/batch", &[JSON], &gets);
    let count = |text| reply.body.matches(text).count();
    let counts = (count("\"found\":true"), count("\"code\":\"too_large\""), count("fewer keys at a time"));
    assert_eq!((reply.status(), counts), (200, (8, 4, 4)));
}

#[test]
fn values_are_read_whichever_attempt_has_room_for_them() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    for bytes in [32 << 10, (32 << 10) + 1, (512 << 10) + 1, 4 << 20] {
        let value = "x".repeat(bytes);
        assert_eq!(ask(&plan.http, "PUT", "/v1/kv/k", &[], &value).status(), 200);
        assert!(ask(&plan.http, "GET", "/v1/kv/k", &[], "").body == value, "{bytes} bytes");
        let gets = json!({ "operations": [{"op": "get", "key": "k"}, {"op": "get", "key": "none"}] });
        let batch = ask(&plan.http, "POST", "/v1/kv/batch", &[JSON], &gets.to_string()).body;
        assert!(
            batch.contains(&to_base64(value.as_bytes())) && batch.contains("\"found\":false"),
            "{bytes} bytes"
        );
    }
}

#[test]
fn a_dead_partition_does_not_fail_the_large_values_of_other_partitions() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--replication-factor=1", "--partitions=6"]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    serves(&plans[0]);
    let (addr, keys) = (&plans[0].http, (0..24).map(|number| format!("key-{number}")));
    for key in keys.clone() {
        assert_eq!(ask(addr, "PUT", &format!("/v1/kv/{key}"), &[], &"x".repeat(15_000)).status(), 200);
    }
    nodes[2].kill();
    let gets = json!({ "operations": keys.map(|key| json!({"op": "get", "key": key})).collect::<Vec<_>>() });
    eventually("the batch has values and errors", || {
        let body = ask(addr, "POST", "/v1/kv/batch?timeout=2s", &[JSON], &gets.to_string()).body;
        (body.contains("\"found\":true") && body.contains("unavailable")).then_some(())
    });
}

#[test]
fn an_invalid_key_does_not_fail_other_reads_of_its_partition() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let gets = [5_000, 1].map(|bytes| json!({"op": "get", "key": format!("{{a}}{}", "x".repeat(bytes))}));
    let batch =
        ask(&plan.http, "POST", "/v1/kv/batch", &[JSON], &json!({"operations": gets}).to_string()).json();
    assert!(batch["results"][0].to_string().contains("too_large"), "{batch}");
    assert_eq!(batch["results"][1]["entry"]["found"], false, "{batch}");
}

#[test]
fn a_head_request_consumes_no_message() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(ask(&plan.http, "POST", "/publish?topic=a&payload=hello", &[], "").status(), 200);
    assert_eq!(ask(&plan.http, "HEAD", "/consume?topic=a", &[], "").status(), 405);
    assert!(ask(&plan.http, "GET", "/consume?topic=a", &[], "").body.contains("hello"));
}

#[test]
fn a_queue_is_created_without_settings() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(ask(&plan.http, "PUT", "/v1/queues/q", &[JSON], "{}").status(), 200);
    assert_eq!(ask(&plan.http, "GET", "/v1/queues/q", &[], "").status(), 200);
}
