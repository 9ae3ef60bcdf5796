//! Work queues, through commands, plain HTTP, gRPC and the worker of the Rust client.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::future::poll_fn;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clusterkit_api::queue::limits::JOB_BYTES_MAX;
use clusterkit_client::{Client, Error, Job, LeaseOptions, NewJob, Options, WorkerOptions};
use clusterkit_wire::grpc::kv::v1::Failure;
use clusterkit_wire::grpc::queue::v1;
use clusterkit_wire::grpc::queue::v1::queue_service_client::QueueServiceClient;
use futures_util::future::{join_all, try_join_all};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tonic::Code;
use tonic::body::Body;
use tonic::client::GrpcService as _;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};

use crate::harness::{
    DEADLINE, NodePlan, Running, clusterkit, eventually, finish, full_socket, plans, signal, through_env,
    with_sighup,
};
use crate::http::{Reply, ask, serves, single};

const JSON: &str = "content-type: application/json";

/// Sends a request with a JSON body.
pub(crate) fn call(addr: &str, method: &str, target: &str, body: &Value) -> Reply {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    ask(addr, method, target, &[JSON], &body)
}

/// Sends a request that must succeed, and returns the response body.
pub(crate) fn fine(addr: &str, method: &str, target: &str, body: &Value) -> Value {
    let reply = call(addr, method, target, body);
    assert_eq!(reply.status(), 200, "{method} {target}: {}", reply.body);
    reply.json()
}

/// Returns the id and the lease id of a leased job.
fn held(job: &Value) -> Value {
    json!({ "job_id": job["id"], "lease_id": job["lease_id"] })
}

/// Otherwise the client would neither repeat the batch nor replace the session.
#[test]
fn a_batch_of_acknowledgements_in_a_session_fails_as_a_whole() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.http, "POST", "/v1/queues/a/enqueue", &json!({ "payload": 1 }));
    let leased = fine(&plan.http, "POST", "/v1/queues/a/lease?wait=10s", &Value::Null);
    let opened = fine(&plan.http, "POST", "/v1/kv/sessions?key=a", &Value::Null);
    let session = opened["session"].as_str().expect("a session");
    let jobs = json!({ "jobs": [held(&leased["jobs"][0])] }).to_string();
    let ack = |number: u32| {
        ask(&plan.http, "POST", "/v1/ack/batch", &[JSON, &format!("ck-request: {session}.{number}")], &jobs)
    };
    // The session keeps only the latest 64 responses.
    for number in 1..=65 {
        assert_eq!(ack(number).json()["results"][0]["success"], number == 1);
    }
    let too_old = ack(1);
    assert_eq!(too_old.status(), 410, "{}", too_old.body);
}

#[test]
fn a_job_is_delivered_until_it_is_acknowledged() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fine = |method: &str, target: &str, body: Value| fine(&plan.http, method, target, &body);
    let payload = json!({ "to": "ann", "n": 1 });
    let put = fine("POST", "/v1/queues/a/enqueue", json!({ "payload": payload, "headers": { "h": "1" } }));
    let high = fine("POST", "/v1/queues/a/enqueue", json!({ "payload": 2, "priority": 9 }));
    assert_eq!(put["duplicate"], false);
    let batch = json!({ "jobs": [
        { "payload_base64": "/w==", "idempotency_key": "k" }, { "idempotency_key": "k" }, { "delay_ms": 3_600_000 },
    ] });
    let batch = fine("POST", "/v1/queues/a/enqueue/batch", batch);
    let known: Vec<_> = batch["jobs"].as_array().expect("jobs").iter().map(|job| &job["duplicate"]).collect();
    assert_eq!(known, [false, true, false]);
    let ids = |jobs: &Value| -> Vec<Value> {
        jobs.as_array().expect("jobs").iter().map(|job| job["id"].clone()).collect()
    };
    let line = [&high["job_id"], &put["job_id"], &batch["jobs"][0]["job_id"]];
    assert_eq!(ids(&fine("GET", "/v1/queues/a/peek", Value::Null)["items"]), line.map(Clone::clone));
    let page = fine("GET", "/v1/queues/a/peek?limit=1", Value::Null);
    let cursor = page["next_cursor"].as_str().expect("there are more");
    let rest = fine("GET", &format!("/v1/queues/a/peek?cursor={cursor}"), Value::Null);
    assert_eq!(
        (ids(&rest["items"]), &rest["next_cursor"]),
        (line[1..].iter().map(|id| (*id).clone()).collect(), &Value::Null)
    );
    assert_eq!(fine("GET", "/v1/queues/a/ready", Value::Null)["ready"], true);

    let leased = fine("POST", "/v1/queues/a/lease", json!({ "max_jobs": 3, "visibility_ms": 60_000 }));
    assert_eq!(ids(&leased["jobs"]), line.map(Clone::clone));
    let [first, second, third] = [0, 1, 2].map(|at| leased["jobs"][at].clone());
    assert_eq!(
        (&second["payload"], &second["headers"], &second["tries"]),
        (&payload, &json!({ "h": "1" }), &json!(1))
    );
    assert_eq!((&third["payload_base64"], third.get("payload")), (&json!("/w=="), None));
    assert_eq!(fine("POST", "/v1/queues/a/lease", Value::Null)["jobs"], json!([]));
    let stats = fine("GET", "/v1/queues/a/stats", Value::Null);
    let expect = json!({
        "ready": 0, "blocked": 0, "inflight": 3, "delayed": 1, "dlq": 0, "oldest_ready_ms": null,
    });
    assert_eq!(stats, expect);

    assert_eq!(fine("POST", "/v1/ack", held(&first)), json!({ "success": true }));
    let again = call(&plan.http, "POST", "/v1/ack", &held(&first));
    assert_eq!((again.status(), again.json()["code"].as_str()), (404, Some("not_found_job")));
    let mut longer = held(&second);
    longer["visibility_ms"] = json!(120_000);
    fine("POST", "/v1/extend", longer);
    let id = second["id"].as_str().expect("an id");
    let extended = fine("GET", &format!("/v1/jobs/{id}"), Value::Null);
    assert_eq!(extended["state"], "leased");
    assert!(extended["at_ms"].as_u64() > second["leased_until_ms"].as_u64(), "{extended} {second}");
    let many = json!({ "jobs": [held(&second), held(&first)], "visibility_ms": 60_000 });
    let many = fine("POST", "/v1/extend/batch", many);
    assert_eq!(
        (&many["results"][0]["success"], &many["results"][1]["error"]["code"]),
        (&json!(true), &json!("not_found_job"))
    );

    let mut failed = held(&second);
    (failed["reason"], failed["delay_ms"]) = (json!("it broke"), json!(0));
    fine("POST", "/v1/nack", failed);
    let retried = fine("POST", "/v1/queues/a/lease?wait=10s", Value::Null)["jobs"][0].clone();
    assert_eq!((&retried["id"], &retried["tries"]), (&second["id"], &json!(2)));
    let stale = call(&plan.http, "POST", "/v1/ack", &held(&second));
    assert_eq!((stale.status(), stale.json()["code"].as_str()), (409, Some("stale_lease")));
    let nacked = fine("POST", "/v1/nack/batch", json!({ "jobs": [held(&third)], "delay_ms": 0 }));
    assert_eq!(nacked["results"], json!([{ "success": true }]));
    let third = fine("POST", "/v1/queues/a/lease?wait=10s", Value::Null)["jobs"][0].clone();
    let done =
        fine("POST", "/v1/ack/batch", json!({ "jobs": [held(&retried), held(&third), held(&second)] }));
    let done: Vec<_> =
        done["results"].as_array().expect("results").iter().map(|job| &job["success"]).collect();
    assert_eq!(done, [true, true, false]);

    let delayed = batch["jobs"][2]["job_id"].as_str().expect("an id");
    fine("DELETE", &format!("/v1/jobs/{delayed}"), Value::Null);
    assert_eq!(call(&plan.http, "GET", &format!("/v1/jobs/{delayed}"), &Value::Null).status(), 404);
    assert_eq!(fine("DELETE", "/v1/queues/a", Value::Null), json!({ "removed": 0 }));
    assert_eq!(call(&plan.http, "GET", "/v1/queues/a", &Value::Null).status(), 404);
}

#[test]
fn jobs_of_a_group_are_leased_one_at_a_time() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fine = |method: &str, target: &str, body: Value| fine(&plan.http, method, target, &body);
    let jobs: Vec<_> = (1..=3).map(|number| json!({ "payload": number, "group": "ann" })).collect();
    fine("POST", "/v1/queues/a/enqueue/batch", json!({ "jobs": jobs }));
    let lease = |wait: &str| {
        fine("POST", &format!("/v1/queues/a/lease{wait}"), json!({ "max_jobs": 9 }))["jobs"].clone()
    };
    let first = lease("");
    assert_eq!((first.as_array().map(Vec::len), &first[0]["payload"]), (Some(1), &json!(1)));
    assert_eq!(lease(""), json!([]));
    let all = fine("GET", "/v1/queues/a/jobs", Value::Null);
    assert_eq!((&all["items"][1]["state"], &all["items"][1]["group"]), (&json!("blocked"), &json!("ann")));
    let mut failed = held(&first[0]);
    failed["delay_ms"] = json!(1);
    fine("POST", "/v1/nack", failed);
    for number in 1..=3 {
        let jobs = lease("?wait=60s");
        assert_eq!((jobs.as_array().map(Vec::len), &jobs[0]["payload"]), (Some(1), &json!(number)));
        fine("POST", "/v1/ack", held(&jobs[0]));
    }
}

#[test]
fn queue_settings_rate_limits_pauses_and_dead_letters_work() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fine = |method: &str, target: &str, body: Value| fine(&plan.http, method, target, &body);
    fine("PUT", "/v1/queues/b", json!({ "max_retries": 0, "visibility_ms": 50 }));
    fine("POST", "/v1/queues/b/rate_limit", json!({ "capacity": 2, "refill_rate": 0.001 }));
    let limit = fine("GET", "/v1/queues/b/rate_limit", Value::Null);
    assert_eq!(limit, json!({ "capacity": 2, "refill_rate": 0.001, "exists": true }));
    for number in [1, 2] {
        fine("POST", "/v1/queues/b/enqueue", json!({ "payload": number }));
    }
    let refused = call(&plan.http, "POST", "/v1/queues/b/enqueue", &json!({}));
    assert_eq!((refused.status(), refused.json()["code"].as_str()), (429, Some("rate_limited")));
    let after: u64 = refused.header("retry-after").expect("when").parse().expect("seconds");
    assert!((900..=1_000).contains(&after), "{after}");
    fine("DELETE", "/v1/queues/b/rate_limit", Value::Null);
    assert_eq!(fine("GET", "/v1/queues/b/rate_limit", Value::Null)["exists"], false);
    fine("POST", "/v1/queues/b/enqueue", json!({ "payload": 3 }));

    fine("POST", "/v1/queues/b/pause", Value::Null);
    assert_eq!(fine("POST", "/v1/queues/b/lease?wait=50ms", Value::Null)["jobs"], json!([]));
    fine("POST", "/v1/queues/b/resume", Value::Null);
    let leased = fine("POST", "/v1/queues/b/lease", json!({ "max_jobs": 2 }))["jobs"].clone();
    eventually("the leases to run out", || {
        let shown = fine("GET", "/v1/queues/b", Value::Null);
        (shown["totals"]["expired"] == 2).then_some(())
    });
    // The jobs have not been leased again, so the holders of the expired leases can still report a failure.
    let jobs = [held(&leased[0]), held(&leased[1])];
    let failed = fine("POST", "/v1/nack/batch", json!({ "jobs": jobs, "reason": "it broke" }));
    assert_eq!(failed["results"], json!([{ "success": true }, { "success": true }]));
    let dead = fine("GET", "/v1/queues/b/dlq", Value::Null)["items"].clone();
    assert_eq!((&dead[1]["state"], &dead[1]["reason"]), (&json!("dead"), &json!("it broke")));
    assert_eq!(fine("POST", "/v1/queues/b/dlq/replay", json!({ "max_jobs": 1 })), json!({ "replayed": 1 }));
    assert_eq!(fine("POST", "/v1/queues/b/dlq/purge", Value::Null), json!({ "removed": 1 }));
    let shown = fine("GET", "/v1/queues/b", Value::Null);
    assert_eq!(
        (&shown["ready"], &shown["max_retries"], &shown["totals"]["expired"]),
        (&json!(2), &json!(0), &json!(2))
    );
    for path in ["/v1/queues", "/v1/queues/"] {
        assert_eq!(fine("GET", path, Value::Null)["queues"], json!(["b"]));
        assert_eq!(fine("GET", &format!("{path}?ns=other"), Value::Null)["queues"], json!([]));
    }
    eventually("the queue to be measured", || {
        let metrics = ask(&plan.http, "GET", "/metrics", &[], "").body;
        let has = |series: &str| metrics.lines().any(|line| line == series);
        let is_counted = has("rivetq_jobs_enqueued_total{queue=\"b\"} 3")
            && has("rivetq_wal_segments 1")
            && has("rivetq_jobs_ready{queue=\"b\"} 2");
        (is_counted && has("rivetq_rate_limit_rejections_total{queue=\"b\"} 1")).then_some(())
    });
    assert_eq!(fine("POST", "/v1/queues/b/purge", Value::Null), json!({ "removed": 2 }));
}

#[test]
fn invalid_queue_requests_are_refused_and_create_no_queue() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let too_large = json!({ "payload": "x".repeat(1 << 20) });
    let too_many = json!({ "jobs": vec![json!({ "job_id": "1-1-1-1", "lease_id": "1" }); 1_025] });
    let cases = [
        ("/v1/ack/batch", too_many, (413, "too_large")),
        ("/v1/queues/none/lease", json!({}), (404, "not_found_queue")),
        ("/v1/queues/none/purge", json!({}), (404, "not_found_queue")),
        ("/v1/queues/none/lease?wait=20ms", json!({}), (404, "not_found_queue")),
        ("/v1/queues/a/enqueue", too_large, (413, "too_large")),
        ("/v1/queues/a/enqueue", json!({ "payload": "x".repeat(2 << 20) }), (413, "body_too_large")),
        ("/v1/queues/a/enqueue", json!({ "priority": 10 }), (400, "invalid_value")),
        ("/v1/queues/a/enqueue", json!({ "idempotency_key": "" }), (400, "invalid_value")),
        ("/v1/queues/a/enqueue", json!({ "payload": 1, "payload_base64": "" }), (400, "invalid_value")),
        ("/v1/queues/a/enqueue", json!({ "payloda": 1 }), (400, "unknown_field")),
        ("/v1/queues/a%20b/enqueue", json!({}), (400, "invalid_value")),
        ("/v1/queues/a/lease?wait=61s", json!({}), (400, "invalid_value")),
        ("/v1/queues/a/rate_limit", json!({ "capacity": 0, "refill_rate": 1 }), (400, "invalid_value")),
        ("/v1/ack", json!({ "job_id": "1-1-1", "lease_id": "1" }), (400, "invalid_value")),
        ("/v1/ack", json!({ "job_id": "1-1-1-1", "lease_id": "x" }), (400, "invalid_value")),
        ("/v1/ack", json!({ "job_id": "1-1-1-1" }), (400, "missing_parameter")),
        ("/v1/ack", json!({ "job_id": "1-1-1-1", "lease_id": "1" }), (404, "not_found_job")),
    ];
    for (target, body, expect) in cases {
        let reply = call(&plan.http, "POST", target, &body);
        let problem = reply.json();
        assert_eq!(
            (reply.status(), problem["code"].as_str().unwrap_or_default()),
            expect,
            "{target}: {problem}"
        );
    }
    assert_eq!(fine(&plan.http, "GET", "/v1/queues", &Value::Null)["queues"], json!([]));
}

#[test]
fn queue_commands_work_like_the_http_routes() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let done = |args: &[&str]| {
        let args: Vec<&str> = ["queue"].iter().chain(args).copied().collect();
        let finished = plan.ask(&args);
        assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""), "{finished:?}");
        finished.stdout
    };
    done(&["enqueue", "mail", "{\"to\": \"ann\"}", "--priority", "3", "--header", "a=b", "--key", "k"]);
    assert!(done(&["enqueue", "mail", "x", "--key", "k"]).contains("already"));
    done(&["enqueue", "mail", "hello", "--delay", "1h", "--max-retries", "0"]);
    assert!(done(&["peek", "mail"]).contains("{\"to\": \"ann\"}"));
    assert!(done(&["list"]).contains("mail   1      0        0       1"));
    let leased: Value = serde_json::from_str(&done(&["lease", "mail", "-o", "json"])).expect("JSON");
    let job = &leased["jobs"][0];
    let (id, lease) = (job["id"].as_str().expect("an id"), job["lease_id"].as_str().expect("a lease"));
    done(&["nack", id, lease, "--reason", "it broke", "--delay", "0s"]);
    let nothing = plan.ask(&["queue", "ack", id, lease]);
    assert_eq!(
        (nothing.code, nothing.stderr.contains("the lease has ended")),
        (Some(1), true),
        "{nothing:?}"
    );
    let leased: Value =
        serde_json::from_str(&done(&["lease", "mail", "--wait", "9s", "--json"])).expect("JSON");
    done(&["ack", id, leased["jobs"][0]["lease_id"].as_str().expect("a lease")]);
    let none = plan.ask(&["queue", "lease", "mail"]);
    assert_eq!((none.code, none.stderr.as_str()), (Some(1), ""), "{none:?}");
    done(&["pause", "mail"]);
    assert!(done(&["stats", "mail"]).contains("paused"));
    done(&["resume", "mail"]);
    done(&["rate-limit", "mail", "--per-second", "2.5", "--burst", "10"]);
    assert!(done(&["stats", "mail"]).contains("2.5 per second, bursts of 10"));
    done(&["rate-limit", "mail", "--off"]);
    for _ in 0..4 {
        done(&["enqueue", "mail", "x", "--max-retries", "0"]);
        let leased: Value = serde_json::from_str(&done(&["lease", "mail", "--json"])).expect("JSON");
        let [id, lease] = ["id", "lease_id"].map(|field| leased["jobs"][0][field].as_str().expect("text"));
        done(&["nack", id, lease]);
    }
    done(&["dlq", "list", "mail"]);
    assert!(done(&["dlq", "replay", "mail", "--jobs", "1"]).contains("1 job is requeued"));
    assert!(done(&["dlq", "purge", "mail", "--jobs", "1"]).contains("1 job is removed"));
    assert!(done(&["dlq", "purge", "mail"]).contains("2 jobs are removed"));
    assert!(done(&["purge", "mail", "--yes"]).contains("2 jobs removed"));
    done(&["delete", "mail", "--yes"]);
    plan.ask(&["queue", "stats", "mail"]).assert_refused(1, "no such queue");
}

#[test]
fn a_worker_runs_a_command_for_each_job_and_repeats_failed_ones() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    for number in 1..=3 {
        fine(&plan.http, "POST", "/v1/queues/work/enqueue?ns=other", &json!({ "payload": number }));
    }
    // The second job fails at its first attempt.
    let script = "read n; [ $n != 2 ] || [ $CK_JOB_TRIES != 1 ] || { echo no >&2; exit 3; }; echo did $n";
    let args = ["queue", "worker", "work", "--ns", "other", "--exec", script, "--url", &plan.http];
    let mut worker = Running::start(clusterkit(&args), home.path(), "worker");
    for number in [1, 2, 3] {
        worker.wait_for(&format!("did {number}"));
    }
    eventually("all jobs to be acknowledged", || {
        let shown = fine(&plan.http, "GET", "/v1/queues/work?ns=other", &Value::Null);
        (shown["totals"]["acked"] == 3 && shown["totals"]["nacked"] == 1).then_some(())
    });
    assert!(worker.terminate().success(), "the worker stops cleanly on SIGTERM");
}

/// Starts a worker for the queue `q`, with one job that doesn't fit into a pipe. Nobody reads its standard error.
fn worker_with_a_large_job(plan: &NodePlan, script: &str) -> Child {
    fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({ "payload": "x".repeat(200_000) }));
    let args = ["queue", "worker", "q", "--visibility", "6s", "--exec", script, "--url", &plan.http];
    clusterkit(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started")
}

#[test]
fn a_worker_kills_a_command_that_has_lost_its_lease_while_standard_error_blocks() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let fifo = home.path().join("fifo");
    let script = format!("mkfifo '{0}'; echo started; exec cat 3>'{0}' >&2", fifo.display());
    let mut worker = worker_with_a_large_job(&plan, &script);
    first_line(worker.stdout.take());
    let held = File::open(fifo).expect("the command opens the other end");
    let reading = std::thread::spawn(move || std::io::read_to_string(held));
    assert_eq!(plan.ask(&["queue", "purge", "q", "--yes"]).code, Some(0));
    eventually("the end of the command", || reading.is_finished().then_some(()));
    let warning = first_line(worker.stderr.take());
    worker.kill().and_then(|()| worker.wait()).expect("ended");
    assert!(warning.contains("lost a lease"), "{}", warning.trim_start_matches(['"', 'x']));
}

#[test]
fn a_worker_logs_why_it_cannot_extend_a_lease() {
    let cluster = crate::secure::SecureCluster::start(1);
    let ann = cluster.user("ann", "*:*:write");
    cluster.admin(&["queue", "enqueue", "q", "x"]);
    let started = cluster.home.path().join("started");
    let script = format!("touch '{}'; exec tail -f /dev/null", started.display());
    let args = ["queue", "worker", "q", "--visibility", "15s", "--exec", &script];
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| cluster.command(0, &ann, &args));
        eventually("the command", || started.exists().then_some(()));
        cluster.admin(&["role", "set", "of-ann", "--allow", "*:*:read"]);
        let log = worker.join().expect("no panic").stderr;
        assert_eq!(log.matches("could not extend a lease").count(), 1, "{log}");
    });
}

#[test]
fn a_worker_continues_after_a_warning_that_nobody_reads() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let enqueue =
        |number: u32| fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({ "payload": number }));
    let script = r#"job=$(cat); echo "started $job"; [ "$job" = 2 ] || exec sleep 600"#;
    let command =
        clusterkit(&["queue", "worker", "q", "--visibility", "6s", "--exec", script, "--url", &plan.http]);
    let (_unread, writer) = full_socket();
    let mut worker =
        Running::start_with(command, home.path(), "worker", |command| _ = command.stderr(writer));
    enqueue(1);
    worker.wait_for("started 1");
    // The worker warns of the lost lease.
    assert_eq!(plan.ask(&["queue", "purge", "q", "--yes"]).code, Some(0));
    enqueue(2);
    worker.wait_for("started 2");
}

#[test]
fn a_worker_acknowledges_jobs_although_it_inherits_an_ignored_sigchld() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({ "payload": 1 }));
    let args = ["queue", "worker", "q", "--exec", "echo done", "--url", &plan.http];
    let mut worker = Running::start(through_env("--ignore-signal=CHLD", &args), home.path(), "worker");
    worker.wait_for("done");
    assert_eq!(worker.terminate().code(), Some(0), "{}", worker.stderr());
    assert_eq!(fine(&plan.http, "GET", "/v1/queues/q", &Value::Null)["totals"]["acked"], 1);
}

#[test]
fn a_worker_that_cannot_run_commands_stops_instead_of_failing_all_jobs() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    for number in 0..10 {
        fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({ "payload": number }));
    }
    let shell = home.path().join("sh");
    let script = format!("/bin/rm '{}'", shell.display());
    let failed_attempts = || {
        let mut command = clusterkit(&["queue", "worker", "q", "--concurrency", "1", "--exec", &script]);
        command.args(["--url", &plan.http]).env("PATH", home.path());
        finish(command).assert_refused(1, "cannot run sh");
        fine(&plan.http, "GET", "/v1/queues/q", &Value::Null)["totals"]["nacked"].clone()
    };
    assert_eq!(failed_attempts(), 0);
    // The first job removes the shell.
    std::os::unix::fs::symlink("/bin/sh", &shell).expect("a link");
    assert_eq!(failed_attempts(), 1);
}

#[test]
fn a_job_that_cannot_start_waits_for_the_running_commands() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let enqueue = || fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({ "payload": 1 }));
    let (shell, fifo) = (home.path().join("sh"), home.path().join("fifo"));
    let link_shell = || std::os::unix::fs::symlink("/bin/sh", &shell).expect("a link");
    link_shell();
    // The first job runs until the test writes to the FIFO.
    let script =
        format!("PATH=/bin:/usr/bin; mkfifo '{0}' || exit 0; echo started; cat '{0}'", fifo.display());
    let mut command = clusterkit(&["queue", "worker", "q", "--concurrency", "2", "--exec", &script]);
    command.args(["--url", &plan.http]).env("PATH", home.path());
    let mut worker = Running::start(command, home.path(), "worker");
    enqueue();
    worker.wait_for("started");

    fs::remove_file(&shell).expect("removed");
    enqueue();
    eventually("the warning", || worker.stderr().contains("a job waits for other commands").then_some(()));
    link_shell();
    fs::write(fifo, "").expect("the command reads the other end");
    assert_eq!(worker.terminate().code(), Some(0), "{}", worker.stderr());
    assert_eq!(fine(&plan.http, "GET", "/v1/queues/q", &Value::Null)["totals"]["acked"], 2);
}

#[test]
fn a_worker_leases_only_as_many_jobs_as_its_limit_of_open_files_allows() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    // Returns the warnings of a worker that has processed 100 jobs after `ulimit` was run with this option.
    let warnings = |queue: &str, option: &str| {
        let path = format!("/v1/queues/{queue}");
        let jobs = vec![json!({ "payload": 1 }); 100];
        fine(&plan.http, "POST", &format!("{path}/enqueue/batch"), &json!({ "jobs": jobs }));
        let args = ["queue", "worker", queue, "--concurrency", "100", "--exec", ":", "--url", &plan.http];
        let limited = through_env(&format!("-Ssh -c 'ulimit {option} 48 && exec \"$@\"' sh"), &args);
        let mut worker = Running::start(limited, home.path(), queue);
        let totals = || fine(&plan.http, "GET", &path, &Value::Null)["totals"].clone();
        eventually("all acknowledgements", || (totals()["acked"] == 100).then_some(()));
        assert_eq!((worker.terminate().code(), &totals()["nacked"]), (Some(0), &json!(0)));
        worker.stderr()
    };
    let soft = warnings("soft", "-Sn");
    assert!(!soft.contains("open files"), "{soft}");
    let hard = warnings("hard", "-n");
    assert!(hard.contains("fewer jobs run at once") && !hard.contains("a job waits"), "{hard}");
}

#[test]
fn a_worker_finishes_its_jobs_after_sighup() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({ "payload": 1 }));
    let fifo = home.path().join("fifo");
    let script = format!("mkfifo '{0}'; echo started; cat '{0}'", fifo.display());
    let command = with_sighup(false, &["queue", "worker", "q", "--exec", &script, "--url", &plan.http]);
    let mut worker = Running::start(command, home.path(), "worker");
    worker.wait_for("started");
    signal(worker.pid(), Signal::HUP);
    fs::write(fifo, "").expect("the command reads the other end");
    assert_eq!(worker.wait().code(), Some(0), "{}", worker.stderr());
    assert_eq!(fine(&plan.http, "GET", "/v1/queues/q", &Value::Null)["totals"]["acked"], 1);
}

#[test]
fn a_second_ctrl_c_ends_a_worker_and_its_hanging_command() {
    assert_killed_by_second_ctrl_c("echo started >&2; sleep 600");
}

#[test]
fn a_worker_kills_a_command_that_has_created_a_process_group() {
    // `timeout` creates a group. The commands `:` keep the shells from replacing themselves.
    assert_killed_by_second_ctrl_c("(timeout 600 sh -c 'echo started >&2; sleep 600'; :); :");
    // The first process of this pipeline creates the group, and ends.
    assert_killed_by_second_ctrl_c(
        r#"bash -c 'set -m; : | sh -c "cat; echo started >&2; exec sleep 600"; :'"#,
    );
}

fn assert_killed_by_second_ctrl_c(script: &str) {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({}));
    let args = ["queue", "worker", "q", "--exec", script, "--url", &plan.http];
    let (mut output, writer) = std::io::pipe().expect("a pipe");
    let mut worker =
        Running::start_with(clusterkit(&args), home.path(), "worker", |command| _ = command.stdout(writer));
    for awaited in ["started", "press Ctrl-C again"] {
        eventually(awaited, || worker.stderr().contains(awaited).then_some(()));
        signal(worker.pid(), Signal::INT);
    }
    assert_eq!(worker.wait().code(), Some(130), "{}", worker.stderr());
    // The pipe ends once all processes of the command have ended.
    let reader = std::thread::spawn(move || output.read_to_end(&mut Vec::new()));
    eventually("the end of the command", || reader.is_finished().then_some(()));
    assert_eq!(fine(&plan.http, "GET", "/v1/queues/q", &Value::Null)["totals"]["acked"], 0);
}

#[test]
fn a_worker_acknowledges_a_job_whose_input_a_background_process_keeps_open() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    // The background process ends with the test, when its output is closed.
    let mut worker = worker_with_a_large_job(&plan, "exec 3<&0; yes <&3 &");
    eventually("the acknowledgement", || {
        (fine(&plan.http, "GET", "/v1/queues/q", &Value::Null)["totals"]["acked"] == 1).then_some(())
    });
    worker.kill().and_then(|()| worker.wait()).expect("ended");
}

fn first_line(pipe: Option<impl Read>) -> String {
    BufReader::new(pipe.expect("a pipe")).lines().next().expect("a line").expect("text")
}

pub(crate) async fn connect(plans: &[NodePlan]) -> Client {
    let addrs: Vec<_> = plans.iter().map(|plan| plan.http.clone()).collect();
    Client::connect(addrs, Options::default().deadline(DEADLINE)).await.expect("a cluster")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_completes_jobs_whose_handlers_fail_panic_or_exceed_the_lease() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let queue = connect(std::slice::from_ref(&plan)).await.queue("jobs").expect("a name");
    let visibility = Duration::from_secs(5);
    queue.enqueue_many(["fine", "fails", "panics", "slow"]).await.expect("enqueued");
    let ended: Arc<Mutex<BTreeMap<String, u32>>> = Arc::default();
    let all = Arc::new(Notify::new());
    let (ended_shared, woken) = (ended.clone(), all.clone());
    let handler = move |job: Job| {
        let (ended, all) = (ended_shared.clone(), woken.clone());
        async move {
            let name = String::from_utf8_lossy(&job.payload).into_owned();
            match (name.as_str(), job.tries) {
                ("fails", 1) => return Err("not yet"),
                ("panics", 1) => panic!("a bug of the handler"),
                // Longer than the lease, which the worker extends.
                ("slow", _) => tokio::time::sleep(visibility * 3 / 2).await, // tidy: a handler that outlasts its lease
                _ => {}
            }
            let mut ended = ended.lock().expect("nobody panics while holding it");
            ended.insert(name, job.tries);
            if ended.len() == 4 {
                all.notify_one();
            }
            Ok(())
        }
    };
    let options = WorkerOptions::default().concurrency(4).visibility(visibility);
    let stop = async { tokio::time::timeout(DEADLINE, all.notified()).await.expect("all jobs end") };
    queue.worker(options, handler).run_until(stop).await.expect("it worked");
    let ended = ended.lock().expect("nobody panics while holding it").clone();
    let expect = [("fails", 2), ("fine", 1), ("panics", 2), ("slow", 1)];
    assert_eq!(ended, expect.map(|(name, tries)| (name.to_owned(), tries)).into());
    let stats = queue.stats().await.expect("the queue is there");
    assert_eq!((stats.ready, stats.inflight, stats.delayed, stats.dlq), (0, 0, 0, 0));
}

/// Fills the queue `a` with 220 MiB, which is more than three quarters of the default memory for requests.
fn fill_queue(addr: &str) -> usize {
    const JOB_COUNT: usize = 220;
    let payload = "\u{1}".repeat(JOB_BYTES_MAX);
    for _ in 0..JOB_COUNT {
        assert_eq!(ask(addr, "POST", "/v1/queues/a/push", &[], &payload).status(), 200);
    }
    JOB_COUNT
}

/// Opens a connection on which the node can send the status of a response, but has to keep the body.
async fn stalled_channel(addr: String) -> Channel {
    let endpoint = Endpoint::try_from(format!("http://{addr}")).expect("an address");
    let mut channel = endpoint.initial_stream_window_size(1).connect().await.expect("a connection");
    poll_fn(|context| channel.poll_ready(context)).await.expect("a ready connection");
    channel
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pop_keeps_a_job_for_whose_response_the_node_has_no_memory() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let job_count = fill_queue(&plan.http);
    fine(&plan.http, "POST", "/v1/queues/a/pause", &Value::Null);
    let mut pops = Vec::new();
    for _ in 0..job_count {
        let request = http::Request::post("/v1/queues/a/pop?wait=60s").body(Body::empty());
        pops.push(stalled_channel(plan.http.clone()).await.call(request.expect("a request")));
    }
    fine(&plan.http, "POST", "/v1/queues/a/resume", &Value::Null);
    let responses = try_join_all(pops).await.expect("responses");
    let sent_count = responses.iter().filter(|response| response.status() == 200).count();
    drop(responses);

    let stats = eventually("the memory is free again", || {
        Some(call(&plan.http, "GET", "/v1/queues/a/stats", &Value::Null))
            .filter(|reply| reply.status() == 200)
    });
    let kept = ["ready", "delayed", "inflight"].map(|state| stats.json()[state].as_u64().expect("a count"));
    assert!(sent_count < job_count, "the memory was never used up");
    assert_eq!(sent_count + kept.iter().sum::<u64>() as usize, job_count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn escaped_payloads_of_consume_stay_within_the_memory_for_requests() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let job_count = fill_queue(&plan.http);
    let mut channels = join_all((0..job_count).map(|_| stalled_channel(plan.http.clone()))).await;
    let request = || http::Request::get("/consume?topic=a").body(Body::empty()).expect("a request");
    let responses = try_join_all(channels.iter_mut().map(|channel| channel.call(request()))).await;

    let responses = responses.expect("responses");
    let sent_count = responses.iter().filter(|response| response.status() == 200).count();
    // Each response has 6 MiB.
    assert!((1..=256 / 6).contains(&sent_count), "{sent_count}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_worker_leases_no_jobs() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let queue = connect(&[plan]).await.queue("jobs").expect("a name");
    queue.enqueue("job").await.expect("enqueued");
    for _ in 0..32 {
        let worker = queue.worker(WorkerOptions::default(), async |_| Ok::<_, Error>(()));
        worker.run_until(async {}).await.expect("a clean stop");
    }
    assert_eq!(queue.stats().await.expect("the queue exists").ready, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_panics_before_it_returns_its_future_fails_the_job() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let queue = connect(&[plan]).await.queue("jobs").expect("a name");
    queue.enqueue("job").await.expect("enqueued");
    let called = Arc::new(Notify::new());
    let stop = called.clone().notified_owned();
    let handler = move |_| -> std::future::Ready<Result<(), Error>> {
        called.notify_one();
        panic!("a bug of the handler")
    };
    queue.worker(WorkerOptions::default(), handler).run_until(stop).await.expect("a clean stop");
    assert_eq!(queue.stats().await.expect("the queue exists").inflight, 0);
}

#[test]
fn a_waiting_lease_request_continues_if_another_one_gets_the_job() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.http, "POST", "/v1/queues/a/pause", &Value::Null);
    let lease = || fine(&plan.http, "POST", "/v1/queues/a/lease?wait=60s", &Value::Null);
    std::thread::scope(|scope| {
        let waiting = [0; 4].map(|_| scope.spawn(lease));
        fine(&plan.http, "POST", "/v1/queues/a/resume", &Value::Null);
        // The jobs are added one at a time, because each wakes all waiting requests.
        for number in 1..=4 {
            fine(&plan.http, "POST", "/v1/queues/a/enqueue", &json!({ "payload": number }));
            eventually("the job to be given out", || {
                let stats = fine(&plan.http, "GET", "/v1/queues/a/stats", &Value::Null);
                (stats["inflight"] == number).then_some(())
            });
        }
        for waiting in waiting {
            let jobs = waiting.join().expect("an answer")["jobs"].clone();
            assert_eq!(jobs.as_array().map(Vec::len), Some(1), "{jobs}");
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_waits_for_the_rate_limit_of_a_queue() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let limit = json!({ "capacity": 1, "refill_rate": 4 });
    fine(&plan.http, "POST", "/v1/queues/slow/rate_limit", &limit);
    let queue = connect(std::slice::from_ref(&plan)).await.queue("slow").expect("a name");
    for number in 0..3 {
        queue.enqueue(number.to_string()).await.expect("the client retries after the rate limit");
    }
    assert_eq!(queue.stats().await.expect("the queue is there").ready, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_and_acknowledgements_survive_a_crash_of_all_nodes() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "8"]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    let queue = connect(&plans).await.queue("jobs").expect("a name");
    queue.enqueue_many((0..10).map(|number| NewJob::new(number.to_string()))).await.expect("enqueued");
    let key = NewJob::new("keyed").priority(9).idempotency_key("k");
    let keyed = queue.enqueue(key.clone()).await.expect("enqueued");
    let long = LeaseOptions::default().visibility(Duration::from_hours(1));
    let held = queue.lease(&long.clone().jobs_max(4)).await.expect("leased");
    assert_eq!(
        held.iter().map(|job| &job.payload[..]).collect::<Vec<_>>(),
        [&b"keyed"[..], b"0", b"1", b"2"]
    );
    queue.ack(&held[0]).await.expect("held");
    queue.ack(&held[1]).await.expect("held");
    let limit = json!({ "capacity": 1, "refill_rate": 0.001 });
    fine(&plans[0].http, "POST", "/v1/queues/slow/rate_limit", &limit);
    fine(&plans[1].http, "POST", "/v1/queues/slow/enqueue", &json!({ "payload": 1 }));
    for node in &mut nodes {
        node.kill();
    }
    let _nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    plans.iter().for_each(serves);
    plans[2].wait_until("healthy");

    let refused = call(&plans[2].http, "POST", "/v1/queues/slow/enqueue", &json!({ "payload": 2 }));
    assert_eq!(refused.json()["code"], "rate_limited", "the rate limit survives the crash");
    assert_eq!(queue.enqueue(key).await.expect("known"), keyed, "the idempotency key survives the crash");
    let rest = queue.lease(&long.jobs_max(100)).await.expect("leased");
    let rest: Vec<_> = rest.iter().map(|job| String::from_utf8_lossy(&job.payload).into_owned()).collect();
    assert_eq!(
        rest,
        ["3", "4", "5", "6", "7", "8", "9"],
        "leased and acknowledged jobs are not delivered again"
    );
    queue.ack(&held[2]).await.expect("the lease survives the crash");
    assert_matches!(queue.ack(&held[0]).await, Err(Error::LeaseLost { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_can_be_used_over_grpc() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", plan.http)).expect("an address");
    let mut client = QueueServiceClient::new(endpoint.connect().await.expect("a connection"));
    macro_rules! call {
        ($method:ident, $request:ident { $($field:ident: $value:expr),* $(,)? }) => {{
            let request = v1::$request { $($field: $value,)* ..v1::$request::default() };
            tokio::time::timeout(DEADLINE, client.$method(request)).await.expect("in time").map(tonic::Response::into_inner)
        }};
    }
    let queue = || "a".to_owned();
    let job = |payload: &'static str| v1::NewJob { payload: payload.into(), ..v1::NewJob::default() };
    let jobs = vec![job("one"), v1::NewJob { priority: 1, ..job("two") }, job("three")];
    let enqueued = call!(enqueue, EnqueueRequest { queue: queue(), jobs: jobs }).expect("enqueued").jobs;
    assert_eq!(enqueued.len(), 3);
    let next = call!(peek, PeekRequest { queue: queue(), limit: 1 }).expect("the queue is there");
    assert_eq!((&next.jobs[0].payload[..], next.next_cursor.is_empty()), (&b"two"[..], false));
    let leased =
        call!(lease, LeaseRequest { queue: queue(), max_jobs: 2, wait_ms: 9_000 }).expect("leased").jobs;
    assert_eq!(leased.iter().map(|job| &job.payload[..]).collect::<Vec<_>>(), [&b"two"[..], b"one"]);
    let held = |at: usize| v1::HeldJob { job_id: leased[at].job_id.clone(), lease_id: leased[at].lease_id };
    let extended =
        call!(extend, ExtendRequest { jobs: vec![held(0)], visibility_ms: 60_000 }).expect("extended");
    assert!(extended.results[0].success);
    assert!(call!(ack, AckRequest { jobs: vec![held(0)] }).expect("acked").results[0].success);
    let again = call!(ack, AckRequest { jobs: vec![held(0)] }).expect("answered").results;
    assert_eq!((again[0].success, again[0].reason.as_str()), (false, "not_found_job"));
    call!(configure, ConfigureRequest { queue: queue(), max_retries: Some(0) }).expect("set");
    let nacked = call!(nack, NackRequest { jobs: vec![held(1)], reason: "no".to_owned(), delay_ms: Some(0) });
    assert!(nacked.expect("given back").results[0].success);
    let cancelled =
        call!(cancel, CancelRequest { job_ids: vec![enqueued[2].job_id.clone()] }).expect("answered");
    assert!(cancelled.results[0].success);
    let limit = Some(v1::RateLimit { capacity: 1, refill_rate: 0.001 });
    call!(set_rate_limit, SetRateLimitRequest { queue: queue(), rate_limit: limit }).expect("set");
    assert_eq!(
        call!(get_rate_limit, GetRateLimitRequest { queue: queue() }).expect("there").rate_limit,
        limit
    );
    call!(enqueue, EnqueueRequest { queue: queue(), jobs: vec![job("four")] }).expect("enqueued");
    let refused =
        call!(enqueue, EnqueueRequest { queue: queue(), jobs: vec![job("five")] }).expect_err("too fast");
    let reason = Failure::from_status(&refused).expect("details").reason;
    assert_eq!((refused.code(), reason.as_str()), (Code::ResourceExhausted, "rate_limited"));
    let stats = call!(stats, StatsRequest { queue: queue() }).expect("there").queue.expect("a queue");
    assert_eq!(
        (stats.enqueued_total, stats.acked_total, stats.nacked_total, stats.max_retries),
        (4, 1, 1, 0)
    );
    let all = call!(list_queues, ListQueuesRequest {}).expect("a list").queues;
    assert_eq!(all.iter().map(|queue| queue.name.as_str()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(call!(replay_dead, DeadRequest { queue: queue() }).expect("there").jobs, 0);
    assert_eq!(call!(purge_dead, DeadRequest { queue: queue() }).expect("there").jobs, 0);
    assert_eq!(call!(purge, QueueRequest { queue: queue() }).expect("there").jobs, 2);
    call!(delete, QueueRequest { queue: queue() }).expect("there");
    let gone = call!(stats, StatsRequest { queue: queue() }).expect_err("it is gone");
    assert_eq!(gone.code(), Code::NotFound);

    let grouped =
        |key: &'static str| v1::NewJob { idempotency_key: key.into(), group: "g".into(), ..job(key) };
    let jobs = ["one", "two", "one"].map(grouped).to_vec();
    let enqueued = call!(enqueue, EnqueueRequest { queue: queue(), jobs: jobs }).expect("enqueued").jobs;
    assert_eq!(enqueued.iter().map(|job| job.duplicate).collect::<Vec<_>>(), [false, false, true]);
    let leased = call!(lease, LeaseRequest { queue: queue(), max_jobs: 2 }).expect("leased").jobs;
    assert_eq!(leased.iter().map(|job| &job.payload[..]).collect::<Vec<_>>(), [b"one"]);
}

#[test]
fn a_job_that_is_too_large_is_not_cut_at_a_line_break() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let enqueue = |end: &str| {
        let input = home.path().join("input");
        fs::write(&input, "x".repeat(JOB_BYTES_MAX) + end).expect("written");
        let mut command = clusterkit(&["queue", "enqueue", "a", "--url", &plan.http]);
        command.stdin(File::open(input).expect("opened"));
        finish(command)
    };
    enqueue("\nmore").assert_refused(1, "the payload has more than 1048576 bytes");
    assert_eq!(enqueue("\n").code, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_deadline_does_not_overflow() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([plan.http], Options::default().deadline(Duration::MAX)).await;
    let client = client.expect("a cluster");
    let queue = client.queue("a").expect("a name");
    queue.enqueue("job").await.expect("enqueued");
    assert!(queue.ready(Duration::MAX).await.expect("a response"));
    client.kv().watch("a").await.expect("a watch");
}

#[test]
fn an_imported_job_that_waited_for_its_retry_stays_first_in_its_group() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let post = |path: &str, body: Value| fine(&plan.http, "POST", path, &body);
    for payload in [1, 2] {
        post("/v1/queues/q/enqueue", json!({"payload": payload, "group": "g"}));
    }
    let mut nack = held(&post("/v1/queues/q/lease", json!({}))["jobs"][0]);
    nack["delay_ms"] = 3_600_000.into();
    post("/v1/nack", nack);
    let file = home.path().join("jobs.ndjson");
    fs::write(&file, plan.ask(&["queue", "export", "q"]).stdout).expect("a file");
    assert_eq!(plan.ask(&["queue", "import", "copy", file.to_str().expect("text")]).code, Some(0));
    assert_eq!(post("/v1/queues/copy/lease", json!({}))["jobs"][0]["payload"], 1);
}

#[test]
fn an_import_keeps_to_the_rate_limit_of_its_queue() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let post = |path: &str, body: Value| fine(&plan.http, "POST", path, &body);
    post("/v1/queues/q/enqueue/batch", json!({"jobs": vec![json!({"group": "g"}); 7]}));
    let file = home.path().join("jobs.ndjson");
    fs::write(&file, plan.ask(&["queue", "export", "q"]).stdout).expect("a file");
    post("/v1/queues/copy/rate_limit", json!({"capacity": 4, "refill_rate": 100}));
    assert_eq!(plan.ask(&["queue", "set", "copy", "--lanes", "2"]).code, Some(0));
    let imported = plan.ask(&["queue", "import", "copy", file.to_str().expect("text")]);
    assert_eq!(imported.stdout, "7 jobs imported\n", "{imported:?}");
}

#[test]
fn the_command_of_a_worker_can_run_clusterkit() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    fine(&plan.http, "POST", "/v1/queues/q/enqueue", &json!({}));
    let script =
        format!("'{}' kv put a b --url {}; echo exit $?", env!("CARGO_BIN_EXE_clusterkit"), plan.http);
    let args = ["queue", "worker", "q", "--exec", &script, "--url", &plan.http];
    let mut worker = Running::start(clusterkit(&args), home.path(), "worker");
    worker.wait_for("exit ");
    assert!(worker.stdout().contains("exit 0"), "{}", worker.stderr());
}

#[test]
fn commands_print_payloads_unchanged() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let large_number = r#"{"n":12345678901234567890123,"a":1}"#;
    // serde_json refuses to embed this key.
    let reserved_key = r#"{"$serde_json::private::RawValue":1}"#;
    let reserved_base64 = clusterkit_api::text::to_base64(reserved_key.as_bytes());
    for (payload, in_json) in [(large_number, large_number), (reserved_key, &reserved_base64)] {
        assert_eq!(plan.ask(&["queue", "enqueue", "q", payload]).code, Some(0));
        for (args, expected) in
            [(&["queue", "peek", "q"][..], payload), (&["queue", "lease", "q", "--json"], in_json)]
        {
            let printed = plan.ask(args);
            assert!(printed.stdout.contains(expected), "{printed:?}");
        }
    }
    for (payload, field) in [(large_number, large_number), ("hello", r#""payload_base64": "aGVsbG8=""#)] {
        assert_eq!(plan.ask(&["queue", "enqueue", "q", payload]).code, Some(0));
        let popped = plan.ask(&["queue", "pop", "q", "--json"]);
        assert!(popped.stdout.contains(field) && popped.json().is_object(), "{popped:?}");
    }
}
