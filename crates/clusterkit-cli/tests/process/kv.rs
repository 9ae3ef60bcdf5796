//! The key-value store, through commands and plain HTTP.

use std::io::Write;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::harness::{Finished, NO_FAILOVER, NodePlan, Running, clusterkit, eventually, plans};
use crate::http::{Reply, ask, serves, single};

fn fine(finished: &Finished) -> &str {
    assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""), "{finished:?}");
    &finished.stdout
}

#[test]
fn metrics_of_the_partitions_are_exported() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(ask(&plan.http, "PUT", "/v1/kv/a", &[], "one").status(), 200);
    assert_eq!(ask(&plan.http, "GET", "/v1/kv/a", &[], "").status(), 200);
    let metrics = ask(&plan.http, "GET", "/metrics", &[], "").body;
    let value = |series: &str| {
        let line = metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {series} in {metrics}")).parse::<f64>().expect("a number")
    };
    let above_zero = [
        "clusterkit_data_applied_records_total",
        "clusterkit_data_writes_total{outcome=\"done\"}",
        "clusterkit_data_sync_duration_seconds_count",
        "clusterkit_data_sync_duration_seconds_sum",
    ];
    for series in above_zero {
        assert!(value(series) > 0.0, "{series}");
    }
    let reads = ["barrier", "lease"].map(|by| value(&format!("clusterkit_data_reads_total{{by=\"{by}\"}}")));
    assert!(reads.iter().sum::<f64>() > 0.0);
    let zero = [
        "clusterkit_data_copied_bytes_total{direction=\"received\"}",
        "clusterkit_data_copied_bytes_total{direction=\"sent\"}",
        "clusterkit_data_replicas_behind",
    ];
    for series in zero {
        assert!(value(series).abs() < f64::EPSILON, "{series}");
    }
    for queue in ["log", "queries", "states"] {
        value(&format!("clusterkit_data_queued_bytes{{queue=\"{queue}\"}}"));
    }
    value("clusterkit_data_inbox_messages");
}

#[test]
fn values_are_written_read_changed_and_deleted_over_http() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let ask = |method: &str, target: &str, headers: &[&str], body: &str| {
        ask(&plan.http, method, target, headers, body)
    };

    let put = ask("PUT", "/v1/kv/a%2Fb%ff?ttl=1h", &[], "one");
    assert_eq!((put.status(), put.json()["replaced"].clone()), (200, json!(false)));
    let tag = put.header("etag").expect("a version").to_owned();
    let got = ask("GET", "/v1/kv/a%2Fb%ff", &[], "");
    assert_eq!((got.status(), got.body.as_str(), got.header("etag")), (200, "one", Some(tag.as_str())));
    for name in ["ck-partition", "ck-epoch", "ck-index", "ck-expires-at"] {
        assert!(got.header(name).is_some(), "{name}: {}", got.head);
    }
    let known = format!("if-none-match: {tag}");
    assert_eq!(ask("GET", "/v1/kv/a%2Fb%ff", &[&known], "").status(), 304);
    let head = ask("HEAD", "/v1/kv/a%2Fb%ff", &[], "");
    assert_eq!((head.status(), head.body.as_str(), head.header("content-length")), (200, "", Some("3")));

    let stale = ask("PUT", "/v1/kv/a%2Fb%ff", &["if-match: \"0\""], "two");
    assert_eq!((stale.status(), stale.json()["code"].clone()), (412, json!("version_mismatch")));
    assert_eq!(stale.header("etag"), Some(tag.as_str()));
    let again = ask("PUT", "/v1/kv/a%2Fb%ff", &["if-none-match: *"], "two");
    assert_eq!((again.status(), again.json()["code"].clone()), (412, json!("exists")));
    let matched = ask("PUT", "/v1/kv/a%2Fb%ff?keep_ttl=1", &[&format!("if-match: {tag}")], "two");
    assert_eq!((matched.status(), matched.json()["replaced"].clone()), (200, json!(true)));

    let index = matched.header("ck-index").expect("a place").to_owned();
    let session = ask("GET", &format!("/v1/kv/a%2Fb%ff?min_index={index}"), &[], "");
    assert_eq!((session.status(), session.body.as_str()), (200, "two"));
    assert!(ask("GET", "/v1/kv/a%2Fb%ff/ttl", &[], "").json()["ttl"].is_string());
    assert_eq!(ask("POST", "/v1/kv/a%2Fb%ff/persist", &[], "").json()["changed"], true);
    assert_eq!(ask("GET", "/v1/kv/a%2Fb%ff/ttl", &[], "").json()["ttl"], json!(null));
    assert_eq!(ask("POST", "/v1/kv/a%2Fb%ff/append", &[], "!").json()["value_bytes"], 4);
    let replaced = ask("POST", "/v1/kv/a%2Fb%ff/getset", &[], "one").json();
    assert_eq!((&replaced["replaced"], &replaced["old_value_base64"]), (&json!(true), &json!("dHdvIQ==")));
    let number = ask("POST", "/v1/kv/a%2Fb%ff/incr", &[], "");
    assert_eq!((number.status(), number.json()["code"].clone()), (409, json!("not_a_number")));
    assert_eq!(ask("POST", "/v1/kv/n/incr?by=5", &[], "").json()["number"], 5);
    assert_eq!(ask("POST", "/v1/kv/n/decr", &[], "").json()["number"], 4);

    assert_eq!(ask("DELETE", "/v1/kv/a%2Fb%ff", &[], "").json()["existed"], true);
    let missing = ask("GET", "/v1/kv/a%2Fb%ff", &[], "");
    assert_eq!((missing.status(), missing.json()["code"].clone()), (404, json!("not_found_key")));
    let misspelt = ask("PUT", "/v1/kv/a?tll=1s", &[], "");
    assert!(misspelt.json()["detail"].as_str().is_some_and(|detail| detail.contains("did you mean `ttl`?")));
    assert_eq!(
        ask("PUT", "/v1/kv/a", &[], &"x".repeat(40 << 20)).status(),
        413,
        "the response arrives although the request is still being sent"
    );
}

#[test]
fn scans_and_batches_cover_all_partitions() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let json_type = "content-type: application/json";
    let batch = |body: Value| ask(&plan.http, "POST", "/v1/kv/batch", &[json_type], &body.to_string());

    let puts: Vec<_> =
        (0..50).map(|n| json!({"op": "put", "key": format!("k{n}"), "value": n.to_string()})).collect();
    let results = batch(json!({ "operations": puts })).json()["results"].clone();
    assert!(
        results
            .as_array()
            .is_some_and(|all| all.len() == 50 && all.iter().all(|one| one["version"].is_u64()))
    );
    let mixed = batch(
        json!({"operations": [{"op": "get", "key": "k7"}, {"op": "get", "key": "none"}, {"op": "incr", "key": "k7"}]}),
    );
    let mixed = mixed.json()["results"].clone();
    assert_eq!(mixed[0]["entry"]["value_base64"], "OA==", "writes are executed before reads");
    assert_eq!((mixed[1]["entry"]["found"].clone(), mixed[2]["number"].clone()), (json!(false), json!(8)));

    let atomic = |second: &str| {
        batch(json!({"atomic": true, "operations": [
        {"op": "put", "key": "{t}.a", "value": "1"}, {"op": "check", "key": second, "if_exists": true}]}))
    };
    let refused = atomic("{t}.b");
    assert_eq!((refused.status(), refused.json()["code"].clone()), (404, json!("not_found_key")));
    assert!(refused.json()["detail"].as_str().is_some_and(|detail| detail.starts_with("operation 1: ")));
    assert_eq!(
        ask(&plan.http, "GET", "/v1/kv/%7Bt%7D.a", &[], "").status(),
        404,
        "an atomic batch writes all keys or none"
    );
    let split = (0..)
        .map(|n| atomic(&format!("k{n}")))
        .find(|reply| reply.status() == 400)
        .expect("another partition");
    assert_eq!(split.json()["code"], "cross_partition");

    let (mut keys, mut target) = (Vec::new(), "/v1/kv?prefix=k&limit=7".to_owned());
    loop {
        let page = ask(&plan.http, "GET", &target, &[], "").json();
        keys.extend(page["items"].as_array().expect("items").iter().map(|item| item["key"].to_string()));
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        target = format!("/v1/kv?prefix=k&limit=7&cursor={cursor}");
    }
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), 50);
    assert_eq!(ask(&plan.http, "DELETE", "/v1/kv?prefix=k", &[], "").json()["deleted"], 50);
    assert_eq!(
        ask(&plan.http, "DELETE", "/v1/kv", &[], "").status(),
        400,
        "a delete without a prefix is refused"
    );
}

#[test]
fn batches_scans_and_prefix_deletes_name_their_log_positions() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let places = |method, target: &str, body: &str| {
        let reply = ask(&plan.http, method, target, &["content-type: application/json"], body);
        reply.json()["places"].as_array().expect("places").clone()
    };
    let batch = |body: Value| places("POST", "/v1/kv/batch", &body.to_string());
    let current = |key: &str| {
        let reply = ask(&plan.http, "GET", &format!("/v1/kv/{key}"), &[], "");
        let number = |name| reply.header(name).and_then(|text| text.parse::<u64>().ok());
        json!({"partition": number("ck-partition"), "epoch": number("ck-epoch"), "index": number("ck-index")})
    };
    let both = || {
        let mut both = [current("a"), current("b")];
        both.sort_by_key(|place| place["partition"].as_u64());
        both
    };
    let put = |key| json!({"op": "put", "key": key, "value": "1"});
    let get = |key| json!({"op": "get", "key": key});

    assert_eq!(batch(json!({"operations": [put("a"), put("b"), get("a")]})), both());
    assert_eq!(batch(json!({"atomic": true, "operations": [put("a")]})), [current("a")]);
    assert_eq!(batch(json!({"operations": [get("a"), get("b"), get("{a}.missing")]})), both());
    let scanned = places("GET", "/v1/kv?prefix=a", "");
    assert!(both().iter().all(|place| scanned.contains(place)), "{scanned:?}");
    // The partition of `b` has no key with the prefix.
    let deleted = places("DELETE", "/v1/kv?prefix=a", "");
    assert!(both().iter().all(|place| deleted.contains(place) && !scanned.contains(place)), "{deleted:?}");
    assert_eq!(deleted.len(), scanned.len());
}

#[test]
fn a_failed_batch_names_the_failed_operation() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let batch = |query: &str, body: Value| {
        let target = format!("/v1/kv/batch{query}");
        ask(&plan.http, "POST", &target, &["content-type: application/json"], &body.to_string())
    };
    let put = |key: &str| json!({"op": "put", "key": key, "value": "text"});
    let incr = json!({"op": "incr", "key": "{u}.b"});
    assert_eq!(batch("", json!({"operations": [put("{u}.b")]})).status(), 200);

    let get = json!({"op": "get", "key": "zz1"});
    let results = batch("", json!({"operations": [put("zz1"), get, put("{u}.a"), incr]})).json();
    let blamed = |results: &Value, position: usize, culprit: &str| {
        let detail = results["results"][position]["error"]["detail"].as_str().unwrap_or_default();
        assert!(detail.starts_with(culprit), "{results}");
    };
    assert!(results["results"][0]["version"].is_u64(), "operations in other partitions succeed: {results}");
    blamed(&results, 2, "operation 3: ");
    blamed(&results, 3, "operation 3: ");
    let results = batch("", json!({"operations": [incr, put("{u}.a")]})).json();
    blamed(&results, 0, "operation 0: ");
    blamed(&results, 1, "operation 0: ");
    let atomic = batch("", json!({"atomic": true, "operations": [incr, put("{u}.a")]})).json();
    assert!(atomic["detail"].as_str().is_some_and(|detail| detail.starts_with("operation 0: ")), "{atomic}");

    for atomic in [false, true] {
        let blind = batch("?ack=leader", json!({"atomic": atomic, "operations": [put("{u}.a")]}));
        assert_eq!(blind.status(), 202, "ack=leader returns 202, atomic: {atomic}");
    }
}

#[test]
fn compatible_routes_return_the_json_of_the_other_product() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let set = ask(&plan.http, "POST", "/kv/set", &[], r#"{"key":"user:789","value":"Jane Doe"}"#);
    assert_eq!((set.status(), set.json()), (200, json!({"status": "ok", "role": "primary"})));
    let got = ask(&plan.http, "GET", "/kv/get?key=user:789", &[], "");
    assert_eq!(got.json(), json!({"key": "user:789", "value": "Jane Doe"}));
    let stats = ask(&plan.http, "GET", "/kv/stats?pretty=1", &["ck-request: 1"], "").json();
    assert_eq!(stats, json!({"node_id": "node-1", "keys": 1, "mode": "server-side"}));
    assert_eq!(ask(&plan.http, "GET", "/kv/partitions", &[], "").json()["count"], 8);
    assert_eq!(ask(&plan.http, "DELETE", "/kv/delete?key=user:789", &[], "").json(), json!({"status": "ok"}));
    assert_eq!(ask(&plan.http, "GET", "/kv/get?key=user:789", &[], "").status(), 404);
}

#[test]
fn commands_read_write_export_and_import_keys() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert!(
        fine(&plan.ask(&["kv", "put", "user:1", "Ada", "--ttl", "1h"]))
            .starts_with("user:1 is set, at version ")
    );
    assert_eq!(fine(&plan.ask(&["kv", "get", "user:1"])), "Ada");
    assert_eq!(plan.ask(&["kv", "get", "user:1", "-o", "json"]).json()["value"], "Ada");
    plan.ask(&["kv", "get", "user:2"]).assert_refused(1, "there is no such key");
    plan.ask(&["kv", "put", "user:1", "Eve", "--if-absent"]).assert_refused(1, "the key already exists");
    assert!(fine(&plan.ask(&["kv", "ttl", "user:1"])).ends_with("s\n"));
    assert_eq!(fine(&plan.ask(&["kv", "incr", "visits", "--by", "3"])), "3\n");
    fine(&plan.ask(&["kv", "put", "watch", "a word of its own"]));
    assert_eq!(fine(&plan.ask(&["kv", "get", "watch"])), "a word of its own");
    let scan = plan.ask(&["kv", "scan", "user:", "--values"]);
    assert!(
        fine(&scan).lines().nth(1).is_some_and(|row| row.starts_with("user:1") && row.ends_with("Ada")),
        "{scan:?}"
    );

    let exported = fine(&plan.ask(&["kv", "export"])).to_owned();
    assert_eq!(exported.lines().count(), 3, "{exported}");
    let file = home.path().join("all.ndjson");
    std::fs::write(&file, &exported).expect("written");
    let file = file.display().to_string();
    assert_eq!(fine(&plan.ask(&["kv", "import", &file, "--ns", "copy"])), "3 keys imported\n");
    assert_eq!(fine(&plan.ask(&["kv", "get", "user:1", "--ns", "copy"])), "Ada");
    let copied = plan.ask(&["kv", "export", "--ns", "copy"]);
    assert!(exported.contains("expires_at_ms"), "{exported}");
    assert_eq!(fine(&copied), exported, "the copy has the same values and expiry times");
    assert_eq!(fine(&plan.ask(&["kv", "del", "--prefix", "user:", "--ns", "copy"])), "1 key removed\n");
    assert_eq!(fine(&plan.ask(&["kv", "get", "user:1"])), "Ada", "the other namespace is unchanged");
    std::fs::write(&file, "{}\n").expect("written");
    plan.ask(&["kv", "import", &file]).assert_refused(1, "line 1 is not a valid line of an export");
}

#[test]
fn the_error_for_an_invalid_cursor_has_no_misleading_advice() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let check = |args: &[&str], misleading: &str| {
        let refused = plan.ask(args);
        assert!(refused.code == Some(1) && !refused.stderr.contains(misleading), "{}", refused.stderr);
    };
    check(&["kv", "watch", "--prefix", "a", "--after", "x"], "continue with");
    check(&["kv", "export", "--cursor", "x"], "continue with");
    check(&["kv", "scan", "--cursor", &"x".repeat(17_000)], "not a ClusterKit node");
}

#[test]
fn an_export_to_a_dash_goes_to_standard_output() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.ask(&["kv", "put", "a", "1"]));
    let mut export = clusterkit(&["kv", "export", "--file", "-", "--url", &plan.http]);
    export.current_dir(home.path());
    assert_eq!(crate::harness::finish(export).stdout, plan.ask(&["kv", "export"]).stdout);
}

#[test]
fn a_value_is_read_from_standard_input_unchanged() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut put = clusterkit(&["kv", "put", "raw", "--url", &plan.http]);
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("started");
    put.stdin.take().expect("a pipe").write_all(&[0, 255, b'\n', 7]).expect("written");
    assert!(put.wait().expect("ended").success());
    let got = clusterkit(&["kv", "get", "raw", "--url", &plan.http]).output().expect("ran");
    assert_eq!(got.stdout, [0, 255, b'\n', 7]);
}

#[test]
fn a_watch_prints_changes_of_its_prefix() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let command = clusterkit(&["kv", "watch", "--prefix", "user:", "-o", "json", "--url", &plan.http]);
    let mut watch = Running::start(command, home.path(), "watch");
    // Nothing shows when the watch has begun, so the key is written until the watch reports a change.
    let first = eventually("the first change", || {
        fine(&plan.ask(&["kv", "put", "user:1", "Ada"]));
        watch.stdout().lines().next().map(str::to_owned)
    });
    let first: Value = serde_json::from_str(&first).expect("JSON");
    assert_eq!((first["kind"].clone(), first["value_base64"].clone()), (json!("put"), json!("QWRh")));
    fine(&plan.ask(&["kv", "put", "other", "x"]));
    fine(&plan.ask(&["kv", "del", "user:1"]));
    let all = watch.wait_for("\"kind\":\"deleted\"");
    assert!(!all.contains("other") && !all.contains("\"lost\""), "{all}");
    let nowhere = plan.ask(&["kv", "watch", "--prefix", "user:", "--partition", "70000"]);
    assert!(nowhere.stderr.contains("invalid `partition` 70000"), "{nowhere:?}");
}

#[test]
fn expired_keys_are_deleted_and_reported_to_watches() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let command = clusterkit(&["kv", "watch", "--prefix", "", "-o", "json", "--url", &plan.http]);
    let watch = Running::start(command, home.path(), "watch");
    eventually("a key that expired", || {
        fine(&plan.ask(&["kv", "put", "brief", "x", "--ttl", "50ms"]));
        watch.stdout().contains("\"kind\":\"expired\"").then_some(())
    });
}

#[test]
fn any_node_serves_requests_and_names_the_leader_to_direct_requests() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "8", NO_FAILOVER]);
    let _nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    assert_eq!(ask(&plans[0].http, "PUT", "/v1/kv/a", &[], "1").status(), 200);
    for plan in &plans {
        assert_eq!(ask(&plan.http, "GET", "/v1/kv/a", &[], "").body, "1");
    }
    let direct: Vec<_> =
        plans.iter().map(|plan| ask(&plan.http, "GET", "/v1/kv/a", &["ck-route: direct"], "")).collect();
    let leads: Vec<_> = direct.iter().map(Reply::status).collect();
    assert_eq!(leads.iter().filter(|status| **status == 200).count(), 1, "{leads:?}");
    let leader = &plans[leads.iter().position(|status| *status == 200).expect("a leader")].http;
    for (plan, reply) in plans.iter().zip(&direct).filter(|(plan, _)| plan.http != *leader) {
        assert_eq!((reply.status(), reply.json()["leader"].clone()), (421, json!(leader)));
        let sent = ask(&plan.http, "PUT", "/v1/kv/a?redirect=1", &[], "2");
        let location = format!("http://{leader}/v1/kv/a?redirect=1");
        assert_eq!((sent.status(), sent.header("location")), (307, Some(location.as_str())));
        let headers = ["ck-route: direct", "content-type: application/json"];
        let batch = json!({"atomic": true, "operations": [{"op": "delete", "key": "a"}]}).to_string();
        let batch = ask(&plan.http, "POST", "/v1/kv/batch", &headers, &batch);
        assert_eq!((batch.status(), batch.json()["leader"].clone()), (421, json!(leader)));
        let batch = json!({"operations": [{"op": "delete", "key": "a"}]}).to_string();
        let batch = ask(&plan.http, "POST", "/v1/kv/batch", &headers, &batch);
        assert_eq!(batch.json()["results"][0]["error"]["code"], "not_leader", "{}", batch.body);
    }
    assert_eq!(ask(leader, "PUT", "/v1/kv/a?redirect=1", &[], "2").status(), 200);
}

#[test]
fn writes_without_enough_replicas_are_refused_until_nodes_return() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "8"]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    plans.iter().for_each(|plan| drop(plan.wait_until("healthy")));
    serves(&plans[0]);
    assert_eq!(ask(&plans[0].http, "PUT", "/v1/kv/a", &[], "1").status(), 200);
    let leads =
        |plan: &NodePlan| ask(&plan.http, "GET", "/v1/kv/a", &["ck-route: direct"], "").status() == 200;
    let leader = eventually("a leader", || plans.iter().position(leads));
    let others: Vec<_> = (0..3).filter(|index| *index != leader).collect();
    others.iter().for_each(|index| nodes[*index].kill());

    // The first write may still be in progress when the leader notices that there are too few replicas.
    // Later writes are refused at once.
    let put = || ask(&plans[leader].http, "PUT", "/v1/kv/a?timeout=1s", &[], "2");
    let is_refusal = |reply: &Reply| reply.status() == 503 && reply.json()["code"] == "not_enough_replicas";
    let refusal = eventually("a refusal", || Some(put()).filter(is_refusal));
    for index in &others {
        assert!(refusal.body.contains(&plans[*index].id), "{}", refusal.body);
    }
    let read = ask(&plans[leader].http, "GET", "/v1/kv/a?read=any", &[], "");
    assert_eq!((read.status(), read.body.as_str()), (200, "1"));

    others.iter().for_each(|index| nodes[*index] = plans[*index].start());
    eventually("writes succeed again", || (put().status() == 200).then_some(()));
    // One returned node is enough for the write, so this one may still be starting.
    serves(&plans[others[0]]);
    assert_eq!(ask(&plans[others[0]].http, "GET", "/v1/kv/a", &[], "").body, "2");
}
