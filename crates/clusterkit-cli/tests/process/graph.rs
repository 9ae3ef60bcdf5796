//! The graph store, through plain HTTP, gRPC, commands and the Rust client.

use std::assert_matches;

use clusterkit_client::{Client, ElementId, Error, GraphOperation, Options, Properties};
use clusterkit_wire::grpc::graph::v1;
use clusterkit_wire::grpc::graph::v1::graph_service_client::GraphServiceClient;
use clusterkit_wire::grpc::graph::v1::operation::Kind;
use clusterkit_wire::grpc::kv::v1::{SessionRequest, WriteOptions};
use serde_json::{Value, json};
use tonic::Code;

use crate::harness::{DEADLINE, NodePlan, eventually, plans};
use crate::http::{Reply, ask, serves, single};
use crate::queue::{call, fine};

/// Returns the ids of the elements, in order.
fn ids(found: &Value) -> Vec<&str> {
    found.as_array().expect("a list").iter().map(|found| found["id"].as_str().expect("an id")).collect()
}

fn code(reply: &Reply) -> (u16, String) {
    (reply.status(), reply.json()["code"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn nodes_and_edges_are_created_changed_found_and_deleted() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fine = |method: &str, target: &str, body: Value| fine(&plan.http, method, target, &body);
    let ask = |method: &str, target: &str, body: Value| call(&plan.http, method, target, &body);

    let ann = json!({ "id": "ann", "properties": { "name": "Ann", "age": 30 } });
    let made = fine("POST", "/v1/graph/nodes", ann.clone());
    let cid = made["cid"].as_str().expect("a name").to_owned();
    assert!(cid.starts_with("bafyr4i"), "{made}");
    assert_eq!(code(&ask("POST", "/v1/graph/nodes", ann)), (412, "exists".to_owned()));
    let drawn = fine(
        "POST",
        "/v1/graph/nodes",
        json!({ "properties": { "name": "Ben", "raw": { "/": { "bytes": "AAE" } } } }),
    );
    let ben = drawn["id"].as_str().expect("an id").to_owned();

    let edge = json!({ "label": "KNOWS", "from": "ann", "to": ben, "properties": { "since": 2019 } });
    let edge = fine("POST", "/v1/graph/edges", edge)["id"].as_str().expect("an id").to_owned();
    fine(
        "POST",
        "/v1/graph/edges",
        json!({ "id": "{ann}2", "label": "KNOWS", "from": "ann", "to": "nobody" }),
    );
    assert_eq!(
        code(&ask("POST", "/v1/graph/edges", json!({ "label": "L", "from": "x", "to": "ann" }))).1,
        "not_found_element"
    );

    let node = ask("GET", "/v1/graph/nodes/ann", Value::Null);
    let (partition, index) =
        (node.header("ck-partition"), node.header("ck-index").expect("a place").to_owned());
    let seen = format!("read=session&seen={}:{index}", partition.expect("a place"));
    let session =
        fine("POST", &format!("/v1/graph/query?{seen}"), json!({ "find": { "count": { "of": "nodes" } } }));
    assert_eq!(session["groups"][0]["count"], 2);
    let twice = format!("/v1/graph/query?timeout=200ms&seen={0}:999999,{0}:0", partition.expect("a place"));
    assert_eq!(ask("POST", &twice, json!({ "find": { "count": { "of": "nodes" } } })).status(), 503);
    fine("GET", &format!("/v1/graph/nodes/ann?read=session&min_index={index}"), Value::Null);
    assert_eq!(code(&ask("GET", "/v1/graph/stats?read=session", Value::Null)).1, "invalid_value");
    let node = node.json();
    assert_eq!((&node["cid"], &node["properties"]["age"]), (&json!(cid), &json!(30)));
    let shown = fine("GET", &format!("/v1/graph/edges/{}", escaped(&edge)), Value::Null);
    assert_eq!((&shown["from"], &shown["to"]), (&json!("ann"), &json!(ben)));
    let out = fine("GET", "/v1/graph/nodes/ann/edges?label=KNOWS", Value::Null);
    assert_eq!(out["edges"].as_array().map(Vec::len), Some(2));
    eventually("the edge is visible from its other end", || {
        let found =
            self::fine(&plan.http, "GET", &format!("/v1/graph/nodes/{ben}/edges?direction=in"), &Value::Null);
        (ids(&found["edges"]) == [edge.as_str()]).then_some(())
    });

    let walk = json!({ "find": { "walk": { "start": ["ann"], "depth": 2 } } });
    let reached = fine("POST", "/v1/graph/query", walk);
    assert_eq!(
        (ids(&reached["nodes"]), &reached["dangling"]),
        (vec!["ann", ben.as_str()], &json!(["nobody"]))
    );
    let path = json!({ "find": { "path": { "from": ben, "to": "ann", "direction": "both" } } });
    let path = fine("POST", "/v1/graph/query", path);
    assert_eq!((ids(&path["nodes"]), ids(&path["edges"])), (vec![ben.as_str(), "ann"], vec![edge.as_str()]));

    let changed = fine("PUT", "/v1/graph/nodes/ann", json!({ "properties": { "name": "Anna", "age": 31 } }));
    let history = fine("GET", "/v1/graph/nodes/ann/history", Value::Null);
    assert_eq!(history["cids"], json!([changed["cid"], cid]));
    let history = fine("GET", "/v1/graph/edges/%7Bann%7D2/history", Value::Null);
    assert_eq!(history["cids"].as_array().map(Vec::len), Some(1));
    let block = ask("GET", &format!("/v1/graph/blocks/{cid}"), Value::Null);
    assert!(block.status() == 200 && block.body.contains("Ann"), "{}", block.body);
    assert_eq!(code(&ask("GET", "/v1/graph/blocks/x", Value::Null)).1, "invalid_value");

    fine("PUT", "/v1/graph/edges/%7Bann%7D2", json!({ "properties": { "since": 2001 } }));
    let operations = json!({ "operations": [
        { "delete_edge": { "id": "{ann}2" } },
        { "create_node": { "id": "{ann}friend", "properties": { "age": 40 } } },
    ] });
    assert_eq!(ids(&fine("POST", "/v1/graph/operations", operations)["changed"]), ["{ann}2", "{ann}friend"]);
    // With this many nodes, some are in another partition.
    let many: Vec<_> = (0..40).map(|number| json!({ "delete_node": { "id": number.to_string() } })).collect();
    assert_eq!(
        code(&ask("POST", "/v1/graph/operations", json!({ "operations": many }))).1,
        "cross_partition"
    );
    fine("DELETE", &format!("/v1/graph/edges/{}", escaped(&edge)), Value::Null);
    fine("DELETE", "/v1/graph/nodes/ann", Value::Null);
    assert_eq!(code(&ask("GET", "/v1/graph/nodes/ann", Value::Null)), (404, "not_found_element".to_owned()));
    assert_eq!(code(&ask("DELETE", "/v1/graph/nodes/ann", Value::Null)).0, 404);
    let stats = fine("GET", "/v1/graph/stats", Value::Null);
    assert_eq!((&stats["nodes"], &stats["edges"]), (&json!(2), &json!(0)));
    eventually("both ends of all edges match", || {
        let check = self::fine(&plan.http, "GET", "/v1/graph/check", &Value::Null);
        (check == json!({ "equal": true, "out": 0, "in": 0 })).then_some(())
    });
}

#[test]
fn an_update_can_require_the_current_version() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let first = fine(&plan.http, "POST", "/v1/graph/nodes", &json!({ "id": "a" }));
    let tag = format!("if-match: \"{}\"", first["cid"].as_str().expect("a name"));
    let change = |number: u32| {
        let body = json!({ "properties": { "p": number } }).to_string();
        ask(&plan.http, "PUT", "/v1/graph/nodes/a", &["content-type: application/json", &tag], &body)
    };
    assert_eq!(change(1).status(), 200);
    let late = change(2);
    assert_eq!(code(&late), (412, "version_mismatch".to_owned()));
    let node = fine(&plan.http, "GET", "/v1/graph/nodes/a", &Value::Null);
    let current = format!("\"{}\"", node["cid"].as_str().expect("a name"));
    assert_eq!((late.header("etag"), &node["properties"]["p"]), (Some(current.as_str()), &json!(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_update_and_deletion_refuses_another_version() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    create_star(&plan, "default");
    let other = fine(&plan.http, "POST", "/v1/graph/nodes", &json!({ "id": "other" }));
    let cid = other["cid"].as_str().expect("a CID");
    for path in ["/v1/graph/nodes/a", "/v1/graph/edges/%7Ba%7D000"] {
        for (method, body) in [("PUT", r#"{"properties":{}}"#), ("DELETE", "")] {
            let reply = ask(&plan.http, method, path, &[&format!("if-match: \"{cid}\"")], body);
            assert_eq!(code(&reply), (412, "version_mismatch".to_owned()), "{method} {path}");
        }
    }
    let update =
        |id: &str| v1::Update { id: id.to_owned(), expect_cid: cid.to_owned(), ..Default::default() };
    let delete = |id: &str| v1::Delete { id: id.to_owned(), expect_cid: cid.to_owned() };
    let mut client = GraphServiceClient::new(crate::grpc::channel(&plan).await);
    for kind in [
        Kind::UpdateNode(update("a")),
        Kind::DeleteNode(delete("a")),
        Kind::UpdateEdge(update("{a}000")),
        Kind::DeleteEdge(delete("{a}000")),
    ] {
        let operations = vec![v1::Operation { kind: Some(kind.clone()) }];
        let result = client.execute(v1::ExecuteRequest { operations, ..Default::default() }).await;
        assert_eq!(result.map(drop).map_err(|status| status.code()), Err(Code::Aborted), "{kind:?}");
    }
}

#[test]
fn a_path_avoids_the_labels_edges_and_nodes_that_are_excluded() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    for id in ["a", "z"] {
        fine(&plan.http, "POST", "/v1/graph/nodes", &json!({ "id": id }));
    }
    for (route, label) in [(&["a", "b", "z"][..], "SHORT"), (&["a", "c", "d", "z"], "LONG")] {
        let properties = json!({ "route": label });
        for id in &route[1..route.len() - 1] {
            fine(&plan.http, "POST", "/v1/graph/nodes", &json!({ "id": id, "properties": properties }));
        }
        for [from, to] in route.array_windows() {
            let edge = json!({ "label": label, "from": from, "to": to, "properties": properties });
            fine(&plan.http, "POST", "/v1/graph/edges", &edge);
        }
    }
    let check = |mut path: Value, expect: &[&str]| {
        (path["from"], path["to"]) = (json!("a"), json!("z"));
        let found = fine(&plan.http, "POST", "/v1/graph/query", &json!({ "find": { "path": path } }));
        assert_eq!(ids(&found["nodes"]), expect, "{path}");
    };
    let is_long = json!({ "eq": { "property": "route", "value": "LONG" } });
    check(json!({}), &["a", "b", "z"]);
    check(json!({ "labels": ["LONG"] }), &["a", "c", "d", "z"]);
    check(json!({ "edges": is_long }), &["a", "c", "d", "z"]);
    check(json!({ "nodes": is_long }), &["a", "c", "d", "z"]);
}

#[test]
fn a_count_with_too_many_groups_is_refused_or_incomplete() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    for batch in 0..21 {
        let create = |number| json!({ "create_node": { "id": format!("{{{batch}}}{number}"), "properties": { "p": number } } });
        let operations: Vec<_> = (200 * batch..200 * (batch + 1)).map(create).collect();
        fine(&plan.http, "POST", "/v1/graph/operations", &json!({ "operations": operations }));
    }
    let count = |partial: bool| {
        let query = json!({ "find": { "count": { "of": "nodes", "by": "p" } }, "partial": partial });
        call(&plan.http, "POST", "/v1/graph/query", &query)
    };
    assert_eq!(code(&count(false)), (413, "too_large".to_owned()));
    let found = count(true).json();
    assert_eq!((&found["complete"], &found["limits_reached"][0]["limit"]), (&json!(false), &json!("groups")));
}

#[test]
fn queries_use_indexes_are_paged_and_locate_errors() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fine = |method: &str, target: &str, body: Value| fine(&plan.http, method, target, &body);
    for number in 0..30 {
        let node =
            json!({ "id": format!("n{number}"), "properties": { "number": number, "third": number % 3 } });
        fine("POST", "/v1/graph/nodes", node);
    }
    let filter = json!({ "range": { "property": "number", "ge": 10, "lt": 25 } });
    let find =
        |cursor: Value| json!({ "find": { "nodes": { "filter": filter, "limit": 4, "cursor": cursor } } });
    let all = || {
        let (mut found, mut cursor, mut indexes) = (Vec::new(), Value::Null, Value::Null);
        loop {
            let page = fine("POST", "/v1/graph/query", find(cursor));
            found.extend(
                page["nodes"]
                    .as_array()
                    .expect("nodes")
                    .iter()
                    .map(|node| node["properties"]["number"].as_u64().expect("a number")),
            );
            (cursor, indexes) = (
                page["next_cursor"].clone(),
                if indexes.is_null() { page["indexes"].clone() } else { indexes },
            );
            if cursor.is_null() {
                found.sort_unstable();
                return (found, indexes);
            }
        }
    };
    let expect: Vec<u64> = (10..25).collect();
    assert_eq!(all(), (expect.clone(), json!([])));
    let explain = || fine("POST", "/v1/graph/explain", find(Value::Null));
    assert_eq!(explain()["indexes"], json!({}));
    fine("POST", "/v1/graph/indexes", json!({ "property": "number" }));
    eventually("the index is built", || {
        let indexes = self::fine(&plan.http, "GET", "/v1/graph/indexes", &Value::Null);
        (indexes["indexes"][0]["made"] == true).then_some(())
    });
    assert_eq!((explain()["scans"].clone(), all().0), (json!(0), expect));
    fine("POST", "/v1/graph/indexes/delete", json!({ "property": "number" }));
    assert_eq!(fine("GET", "/v1/graph/indexes", Value::Null)["indexes"], json!([]));

    let count = json!({ "find": { "count": { "of": "nodes", "by": "third", "filter": filter } } });
    assert_eq!(
        fine("POST", "/v1/graph/query?near=n1", json!({ "find": { "count": { "of": "nodes" } } }))["places"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    let groups = fine("POST", "/v1/graph/query", count)["groups"].clone();
    assert_eq!(
        groups,
        json!([{ "value": 0, "count": 5 }, { "value": 1, "count": 5 }, { "value": 2, "count": 5 }])
    );

    let wrong = |query: Value| {
        let reply = call(&plan.http, "POST", "/v1/graph/query", &query);
        let problem = reply.json();
        (reply.status(), problem["code"].clone(), problem["pointer"].clone())
    };
    let limit = json!({ "find": { "nodes": { "limit": 0 } } });
    assert_eq!(wrong(limit), (400, json!("invalid_value"), json!("/find/nodes/limit")));
    let unknown = json!({ "find": { "nodes": { "filter": { "and": [{ "like": {} }] } } } });
    assert_eq!(wrong(unknown), (400, json!("invalid_value"), json!("/find/nodes/filter/and/0")));
    let mut dear = json!({ "budget": 5, "find": { "nodes": {} } });
    assert_eq!(wrong(dear.clone()).1, "too_large");
    dear["partial"] = true.into();
    let part = fine("POST", "/v1/graph/query", dear);
    assert_eq!(part["complete"], false);
    assert_eq!(part["limits_reached"], json!([{ "limit": "budget", "max": 5 }]));
    let page = fine("POST", "/v1/graph/query", json!({ "find": { "nodes": { "limit": 3 } } }));
    assert_eq!((&page["complete"], page["next_cursor"].is_string()), (&json!(false), true));
}

#[test]
fn long_paths_are_found_and_an_incomplete_search_names_its_limit() {
    const EDGES: usize = 50;
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let mut operations = vec![json!({ "create_node": { "id": "{chain}0" } })];
    for number in 1..=EDGES {
        let (from, to) = (format!("{{chain}}{}", number - 1), format!("{{chain}}{number}"));
        operations.push(json!({ "create_node": { "id": to } }));
        let edge = json!({ "id": format!("{{chain}}e{number}"), "label": "NEXT", "from": from, "to": to });
        operations.push(json!({ "create_edge": edge }));
    }
    fine(&plan.http, "POST", "/v1/graph/operations", &json!({ "operations": operations }));
    let path = |mut query: Value, depth: Option<u32>| {
        let path = json!({ "from": "{chain}0", "to": format!("{{chain}}{EDGES}"), "depth": depth });
        query["find"] = json!({ "path": path });
        call(&plan.http, "POST", "/v1/graph/query", &query)
    };
    let check = |query: Value, depth, edges: usize, limits: Value| {
        let found = path(query, depth).json();
        let is_complete = limits.as_array().is_some_and(Vec::is_empty);
        assert_eq!(found["edges"].as_array().map(Vec::len), Some(edges), "{found}");
        assert_eq!((&found["complete"], &found["limits_reached"]), (&json!(is_complete), &limits));
    };
    check(json!({}), None, EDGES, json!([]));
    check(json!({}), Some(50), EDGES, json!([]));
    check(json!({}), Some(49), 0, json!([{ "limit": "depth", "max": 49 }]));
    check(json!({ "budget": 9, "partial": true }), None, 0, json!([{ "limit": "budget", "max": 9 }]));
    assert_eq!(code(&path(json!({ "budget": 9 }), None)), (413, "too_large".to_owned()));
}

#[test]
fn a_path_that_was_found_within_the_budget_has_all_its_nodes() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let chain = ["a", "b", "c", "d", "e", "f"];
    for id in chain {
        fine(&plan.http, "POST", "/v1/graph/nodes", &json!({ "id": id }));
    }
    for [from, to] in chain.array_windows() {
        fine(&plan.http, "POST", "/v1/graph/edges", &json!({ "label": "L", "from": from, "to": to }));
    }
    // The search examines five edges, and the four nodes between them.
    let query = json!({ "find": { "path": { "from": "a", "to": "f" } }, "budget": 9, "partial": true });
    let found = fine(&plan.http, "POST", "/v1/graph/query", &query);
    assert_eq!((ids(&found["nodes"]), &found["complete"]), (chain.to_vec(), &json!(true)));
}

#[test]
fn a_query_with_too_many_results_is_refused_or_truncated() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    // Together, the nodes exceed the limit of 64 MiB for a query.
    let text = "x".repeat(250_000);
    let ids: Vec<_> = (0..275).map(|number| format!("n{number}")).collect();
    for id in &ids {
        let node = json!({ "id": id, "properties": { "text": text } });
        fine(&plan.http, "POST", "/v1/graph/nodes?timeout=60s", &node);
    }
    let ask = |query: Value| call(&plan.http, "POST", "/v1/graph/query?timeout=60s", &query);
    let refused = ask(json!({ "find": { "walk": { "start": ids } } }));
    assert_eq!(code(&refused), (413, "too_large".to_owned()));
    assert!(
        refused.json()["detail"].as_str().is_some_and(|detail| detail.contains("bytes")),
        "{}",
        refused.body
    );
    let few = json!({ "start": ids[..3], "limit": 2 });
    assert_eq!(code(&ask(json!({ "find": { "walk": few } }))).0, 413);
    let part = ask(json!({ "find": { "walk": few }, "partial": true })).json();
    assert_eq!((part["nodes"].as_array().map(Vec::len), &part["complete"]), (Some(2), &json!(false)));
    assert_eq!(part["limits_reached"], json!([{ "limit": "nodes", "max": 2 }]));
    let deep = ask(json!({ "find": { "walk": { "start": ["n0"], "depth": 10_001 } } }));
    assert_eq!(deep.json()["pointer"], "/find/walk/depth");
}

#[test]
fn a_walk_reads_few_nodes_beyond_its_limit() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let post =
        |path: &str, body: Value| fine(&plan.http, "POST", &format!("/v1/graph/{path}?timeout=60s"), &body);
    post("nodes", json!({ "id": "hub" }));
    for number in 10..40 {
        post("nodes", json!({ "id": format!("n{number}"), "properties": { "is_last": number >= 38 } }));
        post("edges", json!({ "label": "L", "from": "hub", "to": format!("n{number}") }));
    }
    let first =
        post("query", json!({ "find": { "walk": { "start": ["hub"], "limit": 3 } }, "partial": true }));
    assert_eq!(ids(&first["nodes"]), ["hub", "n10", "n11"]);
    assert_eq!(first["examined"], 34, "the hub, its 30 edges, and three neighbours");
    let walk =
        json!({ "start": ["hub"], "limit": 3, "nodes": { "eq": { "property": "is_last", "value": true } } });
    let last = post("query", json!({ "find": { "walk": walk } }));
    assert_eq!(ids(&last["nodes"]), ["hub", "n38", "n39"]);
}

#[test]
fn tiny_maps_count_by_their_memory_against_the_limits_of_a_query() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    // Each node has 120 kB in its block, and takes 30 MB once it is decoded.
    let ids: Vec<_> = (0..12).map(|number| format!("n{number}")).collect();
    for id in &ids {
        let node = json!({ "id": id, "properties": { "maps": vec![json!({ "": 0 }); 40_000] } });
        fine(&plan.http, "POST", "/v1/graph/nodes?timeout=60s", &node);
    }
    let ask = |find| call(&plan.http, "POST", "/v1/graph/query?timeout=60s", &json!({ "find": find }));
    assert_eq!(ask(json!({ "walk": { "start": ids } })).status(), 413);
    assert_eq!(ask(json!({ "count": { "of": "nodes", "by": "maps" } })).status(), 413);
    let page = ask(json!({ "nodes": {} })).json();
    assert_eq!((self::ids(&page["nodes"]).len(), page["next_cursor"].is_string()), (1, true));

    // The nodes of a path count once, although they are read for the search and again for the results.
    for [from, to] in ids.array_windows() {
        fine(&plan.http, "POST", "/v1/graph/edges", &json!({ "label": "L", "from": from, "to": to }));
    }
    let path = ask(json!({ "path": { "from": "n0", "to": "n7" } }));
    assert_eq!(path.status(), 200, "{}", path.body);
    assert_eq!(self::ids(&path.json()["nodes"]), ids[..8]);
}

/// Creates the node `a`, with an edge to each of the nodes `n0` to `n199`.
fn create_star(plan: &NodePlan, ns: &str) {
    let mut operations = vec![json!({ "create_node": { "id": "a" } })];
    operations.extend((0..200).map(|number| {
        let (id, to) = (format!("{{a}}{number:03}"), format!("n{number}"));
        json!({ "create_edge": { "id": id, "label": "L", "from": "a", "to": to } })
    }));
    fine(&plan.http, "POST", &format!("/v1/graph/operations?ns={ns}"), &json!({ "operations": operations }));
}

#[test]
fn edges_to_other_nodes_do_not_fill_a_page() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    create_star(&plan, "default");
    let query = json!({ "find": { "edges": { "from": "a", "to": "n150", "limit": 2 } } });
    let found = fine(&plan.http, "POST", "/v1/graph/query", &query);
    assert_eq!((ids(&found["edges"]), &found["complete"]), (vec!["{a}150"], &json!(true)));
    let query = json!({ "find": { "edges": { "from": "a", "to": "n0", "limit": 1 } }, "budget": 100 });
    assert_eq!(ids(&fine(&plan.http, "POST", "/v1/graph/query", &query)["edges"]), ["{a}000"]);
}

#[test]
fn a_partition_stops_at_the_first_element_beyond_the_budget() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    create_star(&plan, "default");
    let examined = |find| {
        let query = json!({ "find": find, "budget": 10, "partial": true });
        fine(&plan.http, "POST", "/v1/graph/query", &query)["examined"].as_u64()
    };
    let filter = json!({ "eq": { "property": "p", "value": 1 } });
    assert_eq!(examined(json!({ "edges": { "filter": filter } })), Some(11));
    assert_eq!(examined(json!({ "count": { "of": { "edges": {} }, "filter": filter } })), Some(11));
    assert_eq!(examined(json!({ "count": { "of": "nodes" } })), Some(0), "partitions know their sizes");
}

#[test]
fn the_check_of_a_graph_does_not_count_other_namespaces() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    create_star(&plan, "other");
    let check = |ns| fine(&plan.http, "GET", &format!("/v1/graph/check?ns={ns}"), &Value::Null);
    let is_delivered = || (check("other") == json!({ "equal": true, "out": 200, "in": 200 })).then_some(());
    eventually("all edges have reached their targets", is_delivered);
    assert_eq!(check("default"), json!({ "equal": true, "out": 0, "in": 0 }));
}

#[test]
fn graph_commands_work_like_the_http_routes() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let done = |args: &[&str]| {
        let args: Vec<&str> = ["graph"].iter().chain(args).copied().collect();
        let finished = plan.ask(&args);
        assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""), "{finished:?}");
        finished.stdout
    };
    assert!(done(&["sample"]).contains("28 lines imported"));
    assert!(done(&["sample"]).contains("28 already existed"));
    assert!(done(&["walk", "ann", "--depth", "2", "--label", "KNOWS"]).contains("cleo"));
    assert!(done(&["path", "ann", "dan", "--label", "KNOWS"]).contains("2009"));
    assert!(done(&["path", "ann", "dan", "--depth", "1"]).contains("may be a path with more than 1 edges"));
    done(&["create", "{\"name\": \"Ida\"}", "--id", "ida"]);
    done(&["link", "ida", "KNOWS", "ann", "{\"since\": 2025}"]);
    done(&["set", "ida", "{\"name\": \"Ilse\"}"]);
    assert!(done(&["get", "ida"]).contains("Ilse"));
    done(&["index", "create", "age"]);
    assert!(done(&["index", "list"]).contains("age"));
    done(&["index", "delete", "age"]);
    let query = "{\"find\": {\"count\": {\"of\": \"nodes\", \"by\": \"kind\"}}}";
    assert!(done(&["query", query]).contains("\"person\"  8"));
    assert!(done(&["query", "--explain", query]).contains("with a full scan"));
    assert!(done(&["stats"]).contains("edges             18"));

    let exported = plan.ask(&["graph", "export"]);
    let file = home.path().join("graph.ndjson");
    std::fs::write(&file, &exported.stdout).expect("a file");
    done(&["delete", "ida"]);
    let file = file.to_str().expect("text");
    assert!(done(&["import", file, "--ns", "copy"]).contains("30 lines imported"));
    let again = plan.ask(&["graph", "export", "--ns", "copy"]);
    let sorted = |text: &str| {
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    assert_eq!(sorted(&again.stdout), sorted(&exported.stdout));
    plan.ask(&["graph", "get", "ida"]).assert_refused(1, "there is no node ida");
    plan.ask(&["graph", "query", "{"]).assert_refused(1, "not JSON");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graph_survives_a_crash_of_all_nodes() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "8"]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    let urls = plans.iter().map(|plan| format!("http://{}", plan.http));
    let client = Client::connect(urls, Options::default().deadline(DEADLINE)).await.expect("a cluster");
    let graph = client.graph();
    let mut cids = Vec::new();
    for number in 0..20 {
        let node = |number: u32| ElementId::new(format!("n{number}")).expect("an id");
        let id = node(number);
        let make = GraphOperation::CreateNode { id: id.clone(), properties: Properties::new() };
        let link = GraphOperation::CreateEdge {
            id: id.random_beside(),
            label: "NEXT".to_owned(),
            from: id,
            to: node((number + 1) % 20),
            properties: Properties::new(),
        };
        cids.extend(graph.execute(&[make, link]).await.expect("made"));
    }
    for node in &mut nodes {
        node.kill();
    }
    let _nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    plans[0].wait_until("healthy");
    for changed in &cids[..2] {
        let node = graph.node(changed.id.as_str()).await.expect("an answer").map(|node| node.cid);
        let edge = graph.edge(changed.id.as_str()).await.expect("an answer").map(|edge| edge.cid);
        assert_eq!(node.or(edge).as_ref(), Some(&changed.cid), "elements are unchanged after the crash");
    }
    for plan in &plans {
        eventually("each replica has the same block", || {
            let reply = call(&plan.http, "GET", "/v1/graph/nodes/n0?read=any", &Value::Null);
            (reply.json()["cid"] == json!(cids[0].cid)).then_some(())
        });
    }
    let before = json!({ "find": { "walk": { "start": ["n0"], "depth": 19, "direction": "in" } } });
    let mut waited = tokio::time::interval(std::time::Duration::from_millis(50));
    let ring = async {
        while !graph.check().await.expect("an answer").equal {
            waited.tick().await;
        }
    };
    tokio::time::timeout(DEADLINE, ring).await.expect("both ends of all edges match");
    let found = graph.query(&before).await.expect("an answer");
    assert_eq!((found.nodes.len(), found.nodes[19].depth, found.complete), (20, Some(19), true));
    let twice =
        GraphOperation::CreateNode { id: "n0".parse().expect("an id"), properties: Properties::new() };
    assert_matches!(graph.execute(&[twice]).await, Err(Error::AlreadyExists { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graphs_can_be_used_over_grpc() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", plan.http)).expect("an address");
    let mut client = GraphServiceClient::new(endpoint.connect().await.expect("a connection"));
    let of = |kind| v1::Operation { kind: Some(kind) };
    let number = v1::Value { kind: Some(v1::value::Kind::Int(-7)) };
    let properties = [("p".to_owned(), number.clone())].into();
    let operations = vec![
        of(Kind::CreateNode(v1::NewNode { id: "a".to_owned(), properties })),
        of(Kind::CreateEdge(v1::NewEdge {
            label: "L".to_owned(),
            from: "a".to_owned(),
            to: "a".to_owned(),
            ..v1::NewEdge::default()
        })),
    ];
    let request = v1::ExecuteRequest { operations, ..v1::ExecuteRequest::default() };
    let changed = client.execute(request).await.expect("made").into_inner().changed;
    let get = |id: &str| v1::GetRequest { id: id.to_owned(), ..v1::GetRequest::default() };
    let node = client.get_node(get("a")).await.expect("there").into_inner();
    assert_eq!((&node.cid, &node.properties["p"]), (&changed[0].cid, &number));
    let edge = client.get_edge(get(&changed[1].id)).await.expect("there").into_inner();
    assert_eq!((edge.from.as_str(), edge.to.as_str()), ("a", "a"));
    let block = v1::GetBlockRequest { cid: node.cid, namespace: String::new() };
    assert!(!client.get_block(block).await.expect("there").into_inner().block.is_empty());
    let query = |query: &str| v1::QueryRequest { query: query.to_owned(), ..v1::QueryRequest::default() };
    let found = client.query(query(r#"{"find": {"nodes": {}}}"#)).await.expect("found").into_inner();
    assert_eq!((found.nodes.len(), found.complete), (1, true));
    let explained =
        client.explain(query(r#"{"find": {"nodes": {}}}"#)).await.expect("explained").into_inner();
    assert_eq!((explained.partitions, explained.scans), (explained.scans, explained.partitions));
    let history = v1::GetHistoryRequest { id: "a".to_owned(), ..v1::GetHistoryRequest::default() };
    assert_eq!(client.get_history(history).await.expect("there").into_inner().cids.len(), 1);
    let index = Some(v1::Index { property: "p".to_owned(), ..v1::Index::default() });
    client.set_index(v1::SetIndexRequest { index, ..v1::SetIndexRequest::default() }).await.expect("kept");
    let indexes = client.list_indexes(v1::ListIndexesRequest::default()).await.expect("a list").into_inner();
    assert_eq!(indexes.indexes.len(), 1);
    let stats = client.stats(v1::StatsRequest::default()).await.expect("counts").into_inner();
    assert_eq!((stats.nodes, stats.edges), (1, 1));
    let missing = client.get_node(get("b")).await.expect_err("missing");
    assert_eq!(missing.code(), Code::NotFound);
    let wrong = client.query(query("{}")).await.expect_err("no query");
    assert_eq!(wrong.code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_in_a_session_needs_an_id_over_grpc() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let opened = fine(&plan.http, "POST", "/v1/kv/sessions?key=a", &Value::Null);
    let session = opened["session"].as_str().expect("a name").to_owned();
    let options = WriteOptions { request: Some(SessionRequest { session, number: 1 }), ..Default::default() };
    let operations = vec![v1::Operation { kind: Some(Kind::CreateNode(v1::NewNode::default())) }];
    let request = v1::ExecuteRequest { operations, options: Some(options), ..Default::default() };
    let result = GraphServiceClient::new(crate::grpc::channel(&plan).await).execute(request).await;
    assert!(result.expect_err("no id").message().contains("`id` is missing"));
}

#[test]
fn an_import_continues_after_refused_edges() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let orphan = json!({"edge": {"id": "{x}e", "label": "L", "from": "x", "to": "n", "properties": {}}});
    let misplaced = json!({"edge": {"id": "{x}f", "label": "L", "from": "n", "to": "n", "properties": {}}});
    let node = |id| format!("{}\n", json!({"node": {"id": id, "properties": {}}}));
    let file = home.path().join("graph.ndjson");
    // The last line is in another batch than the edges.
    std::fs::write(&file, format!("{orphan}\n{misplaced}\n{}{}", node("n").repeat(512), node("last")))
        .expect("a file");
    let import = plan.ask(&["graph", "import", file.to_str().expect("text")]);
    assert_eq!((import.code, import.stdout.trim()), (Some(1), "2 lines imported, 511 already existed"));
    assert!(import.stderr.contains("2 elements, such as {x}"), "{}", import.stderr);
}

/// Escapes an id for use in a path.
fn escaped(id: &str) -> String {
    id.replace('{', "%7B").replace('}', "%7D")
}
