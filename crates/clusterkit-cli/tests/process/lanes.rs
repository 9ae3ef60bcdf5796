//! Queues with several lanes, and commands that move jobs and queues.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use clusterkit_client::{Error, Job, LeaseOptions, NewJob, Queue};
use serde_json::{Value, json};

use crate::harness::{DEADLINE, NO_FAILOVER, NodePlan, eventually, plans, without_reader};
use crate::http::{ask, serves, single};
use crate::queue::{call, connect, fine};

fn refused(addr: &str, method: &str, target: &str, body: &Value) -> (u16, Value) {
    let reply = call(addr, method, target, body);
    (reply.status(), reply.json()["code"].clone())
}

/// Leases at least one job. A single request can return none, because it skips lanes that respond late.
async fn lease_some(queue: &Queue, options: &LeaseOptions) -> Vec<Job> {
    let leased = async {
        loop {
            let jobs = queue.lease(options).await.expect("leased");
            if !jobs.is_empty() {
                return jobs;
            }
        }
    };
    tokio::time::timeout(DEADLINE, leased).await.expect("there are more jobs")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_with_lanes_uses_several_partitions_and_keeps_groups_in_order() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 2, &["--partitions", "8", "--replication-factor", "2", NO_FAILOVER]);
    let _nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    // The number of lanes is set at one node. The other node has to learn it by itself.
    let [here, there] = [&plans[0].http, &plans[1].http];
    fine(there, "POST", "/v1/queues/a/enqueue", &Value::Null);
    assert_eq!(refused(here, "PUT", "/v1/queues/a", &json!({ "lanes": 4 })), (400, json!("invalid_value")));
    fine(there, "POST", "/v1/queues/a/purge", &Value::Null);
    assert_eq!(refused(here, "PUT", "/v1/queues/a", &json!({ "lanes": 9 })), (400, json!("invalid_value")));
    fine(here, "PUT", "/v1/queues/a", &json!({ "max_retries": 7 }));
    fine(here, "PUT", "/v1/queues/a", &json!({ "lanes": 4 }));

    let queue = connect(&plans).await.queue("a").expect("a name");
    let groups = ["a", "b", "c", "d", "e", "f"];
    for number in 0..5 {
        let jobs = groups.map(|group| NewJob::new(format!("{group}{number}")).group(group));
        queue.enqueue_many(jobs).await.expect("enqueued");
    }
    let shown = fine(there, "GET", "/v1/queues/a", &Value::Null);
    assert_eq!((&shown["ready"], &shown["blocked"]), (&json!(6), &json!(24)));
    assert_eq!((&shown["lanes"], &shown["max_retries"]), (&json!(4), &json!(7)));
    assert_eq!(shown["partitions"].as_array().map(Vec::len), Some(4));
    assert_eq!(fine(there, "GET", "/v1/queues", &Value::Null)["items"][0]["blocked"], 24);

    let (mut seen, mut partitions) = (BTreeMap::<char, Vec<String>>::new(), BTreeSet::new());
    while seen.values().map(Vec::len).sum::<usize>() < 30 {
        let jobs = lease_some(&queue, &LeaseOptions::default().jobs_max(4)).await;
        for job in &jobs {
            let name = String::from_utf8_lossy(&job.payload).into_owned();
            seen.entry(name.chars().next().expect("a group")).or_default().push(name);
            partitions.insert(job.id.partition);
        }
        assert!(queue.ack_many(&jobs).await.iter().all(Result::is_ok));
    }
    assert!(partitions.len() > 1, "{partitions:?}");
    for (group, names) in seen {
        assert_eq!(names, [0, 1, 2, 3, 4].map(|number| format!("{group}{number}")));
    }
    let job = queue.enqueue("once").await.expect("enqueued");
    let held = lease_some(&queue, &LeaseOptions::default()).await;
    assert_eq!(held[0].id, job);
    queue.ack(&held[0]).await.expect("held");
    assert_matches!(queue.ack(&held[0]).await, Err(Error::LeaseLost { .. }));

    // Both jobs are in one lane, which only one of the nodes leads.
    for node in [here, there] {
        queue.enqueue(NewJob::new("popped").group("a")).await.expect("enqueued");
        let pop = || ask(node, "POST", "/v1/queues/a/pop", &["ck-route: direct"], "");
        let popped = eventually("a job", || Some(pop()).filter(|reply| reply.status() != 204));
        assert_eq!((popped.status(), popped.body.as_str()), (200, "popped"));
    }

    // After a queue is deleted, its name keeps only the number of lanes.
    queue.enqueue_many(["x", "y", "z"]).await.expect("enqueued");
    assert_eq!(fine(here, "DELETE", "/v1/queues/a", &Value::Null), json!({ "removed": 3 }));
    let shown = fine(there, "GET", "/v1/queues/a", &Value::Null);
    assert_eq!((&shown["ready"], &shown["lanes"], &shown["max_retries"]), (&json!(0), &json!(4), &json!(3)));
}

#[test]
fn a_waiting_lease_request_gets_jobs_of_lanes_added_later() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fine = |method: &str, target: &str, body: Value| fine(&plan.http, method, target, &body);
    fine("PUT", "/v1/queues/a", json!({ "max_retries": 1 }));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| fine("POST", "/v1/queues/a/lease?wait=60s", json!({ "max_jobs": 9 })));
        fine("PUT", "/v1/queues/a", json!({ "lanes": 4 }));
        fine("POST", "/v1/queues/a/enqueue", json!({ "payload": 1, "group": "not the first lane" }));
        assert_eq!(waiting.join().expect("an answer")["jobs"][0]["payload"], 1);
    });
    // The lanes share the rate limit of the queue.
    fine("POST", "/v1/queues/a/rate_limit", json!({ "capacity": 10, "refill_rate": 6 }));
    let limit = fine("GET", "/v1/queues/a/rate_limit", Value::Null);
    assert_eq!(limit, json!({ "capacity": 10, "refill_rate": 6.0, "exists": true }));
    let low = json!({ "capacity": 3, "refill_rate": 6 });
    assert_eq!(refused(&plan.http, "POST", "/v1/queues/a/rate_limit", &low), (400, json!("invalid_value")));
    // There is no lane to share the rate limit.
    fine("POST", "/v1/queues/b/rate_limit", json!({ "capacity": 10, "refill_rate": 6 }));
    let none = json!({ "lanes": 0 });
    assert_eq!(refused(&plan.http, "PUT", "/v1/queues/b", &none), (400, json!("invalid_value")));
}

#[test]
fn jobs_can_be_pushed_and_popped_without_leases() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let ask = |method: &str, target: &str, headers: &[&str], body: &str| {
        ask(&plan.http, method, target, headers, body)
    };
    let pushed = ask("POST", "/v1/queues/a/push", &["content-type: application/octet-stream"], "hello");
    assert_eq!((pushed.status(), pushed.json()["duplicate"].clone()), (200, json!(false)));
    let popped = ask("POST", "/v1/queues/a/pop", &[], "");
    assert_eq!((popped.status(), popped.body.as_str()), (200, "hello"));
    assert_eq!(ask("POST", "/v1/queues/a/pop", &[], "").status(), 204);

    let published = ask("POST", "/publish?topic=news&payload=a%20b", &[], "").json();
    assert_eq!((&published["topic"], &published["status"]), (&json!("news"), &json!("published")));
    assert_eq!(ask("GET", "/topics", &[], "").json(), json!({ "topics": ["a", "news"], "count": 2 }));
    let prefetch = "sec-fetch-site: none\r\nsec-purpose: prefetch";
    for browser in
        ["sec-fetch-site: cross-site", "sec-fetch-site: same-site", "user-agent: Mozilla/5.0", prefetch]
    {
        let foreign = ask("GET", "/consume?topic=news", &[browser], "");
        assert_eq!(
            (foreign.status(), foreign.json()["code"].clone()),
            (403, json!("cross_site")),
            "{browser}"
        );
    }
    let consumed = ask("GET", "/consume?topic=news", &[], "").json();
    assert_eq!((&consumed["message"]["payload"], &consumed["status"]), (&json!("a b"), &json!("consumed")));
    for topic in ["news", "nobody"] {
        let none = ask("GET", &format!("/consume?topic={topic}"), &[], "").json();
        assert_eq!(none, json!({ "message": null, "status": "no_messages" }));
    }
    assert_eq!(ask("GET", "/consume", &[], "").status(), 400);
    ask("POST", "/publish?topic=news&payload=%ff%00", &[], "");
    assert_eq!(ask("POST", "/v1/queues/news/lease", &[], "").json()["jobs"][0]["payload_base64"], "/wA=");
    assert_eq!(ask("POST", "/publish?topic=sale&payload=100%", &[], "").status(), 200);
    assert_eq!(ask("GET", "/consume?topic=sale", &[], "").json()["message"]["payload"], "100%");
}

#[test]
fn exported_jobs_are_imported_only_once() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let done = |args: &[&str]| {
        let args: Vec<&str> = ["queue"].iter().chain(args).copied().collect();
        let finished = plan.ask(&args);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        finished.stdout
    };
    done(&["push", "old", "{\"n\": 1}", "--priority", "3", "--group", "g"]);
    done(&["push", "old", "later", "--delay", "1h"]);
    done(&["push", "old", "given up", "--max-retries", "0"]);
    let leased: Value =
        serde_json::from_str(&done(&["lease", "old", "--jobs", "2", "--json"])).expect("JSON");
    let dead = &leased["jobs"][1];
    done(&["nack", dead["id"].as_str().expect("an id"), dead["lease_id"].as_str().expect("a lease")]);
    let file = home.path().join("jobs");
    let file = file.to_str().expect("text");
    let lines = done(&["export", "old"]);
    assert_eq!(lines.lines().count(), 2, "{lines}");
    assert_eq!(done(&["export", "old", "--dead"]).lines().count(), 1);
    std::fs::write(file, &lines).expect("written");
    assert!(done(&["import", "new", file]).contains("2 jobs imported"));
    assert!(done(&["export", "new"]).contains("\"group\":\"g\""), "the group of a job is exported");
    assert!(done(&["import", "new", file]).contains("0 jobs imported, 2 already imported"));
    let stats = fine(&plan.http, "GET", "/v1/queues/new/stats", &Value::Null);
    assert_eq!((&stats["ready"], &stats["delayed"]), (&json!(1), &json!(1)));
    assert_eq!(done(&["pop", "new"]).trim_end(), "{\"n\": 1}");
    assert_eq!(plan.ask(&["queue", "pop", "new"]).code, Some(1));
    done(&["enqueue", "new", "unread"]);
    assert_eq!(without_reader(&plan, "queue pop new").wait().expect("ended").code(), Some(1));
    std::fs::write(file, "{}\n").expect("written");
    plan.ask(&["queue", "import", "new", file]).assert_refused(1, "line 1 is not a job");
    done(&["set", "new", "--max-retries", "9", "--visibility", "1m"]);
    assert!(done(&["stats", "new"]).contains("retries       9"));
}

#[test]
fn a_moved_queue_is_led_by_the_chosen_node() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "6", "--replication-factor", "2", NO_FAILOVER]);
    let _nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    let addr = &plans[0].http;
    fine(addr, "POST", "/v1/queues/mail/enqueue", &json!({ "payload": 7 }));
    let partition = fine(addr, "GET", "/v1/queues/mail", &Value::Null)["partitions"][0].clone();
    for plan in &plans {
        let moved = plan.ask(&["queue", "move", "mail", "--to", &plan.id]);
        assert_eq!((moved.code, moved.stderr.as_str()), (Some(0), ""), "{moved:?}");
        // The next move is refused until this one has ended, with the moves that make up for it.
        eventually("the node to lead it, and all moves to end", || {
            let shown = fine(addr, "GET", &format!("/v1/partitions/{partition}"), &Value::Null);
            let all = fine(addr, "GET", "/v1/partitions", &Value::Null);
            let is_stable = |one: &Value| one["movement"].is_null() && one["transfer"].is_null();
            let is_quiet = all["items"].as_array().expect("partitions").iter().all(is_stable);
            (shown["leader"] == plan.id.as_str() && shown["health"] == "ok" && is_quiet).then_some(())
        });
    }
    assert_eq!(fine(addr, "POST", "/v1/queues/mail/lease", &Value::Null)["jobs"][0]["payload"], 7);
    fine(addr, "PUT", "/v1/queues/wide", &json!({ "lanes": 2 }));
    let moved = plans[0].ask(&["queue", "move", "wide", "--to", "node-1", "--json"]).json();
    let moved =
        Vec::from_iter(moved["items"].as_array().expect("a list").iter().map(|lane| &lane["partition"]));
    assert_eq!(json!(moved), fine(addr, "GET", "/v1/queues/wide", &Value::Null)["partitions"]);
    let nowhere = plans[0].ask(&["partition", "move", "0", "--to", "node-9"]);
    nowhere.assert_refused(1, "node-9");
    let mistyped = plans[0].ask(&["partition", "move", "0", "--to", "node-1", "--keep", "1,99"]);
    mistyped.assert_refused(1, "there is no partition-99");
}
