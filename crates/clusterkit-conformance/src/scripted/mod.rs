//! Cases with scripted nodes, which fail in chosen ways.

mod cuts;
mod nodes;
mod session_reads;
mod watches;
mod workers;
mod writes;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hyper::StatusCode;
use serde_json::{Value, json};

use self::cuts::{
    a_dead_node_is_asked_if_no_other_node_responds, calls_with_short_deadlines_open_the_circuit_breaker,
    requests_that_wait_for_the_limit_respect_the_circuit_breaker, the_end_of_a_stream_refreshes_the_topology,
    watches_at_another_server_open_the_circuit_breaker,
};
use self::nodes::{Cluster, Reaction, RecordedRequest};
use self::session_reads::{
    a_session_read_names_the_offset_of_an_earlier_prefix_delete,
    a_session_read_names_the_offset_of_an_earlier_read_of_many_keys,
    a_session_read_names_the_offset_of_an_earlier_scan, a_session_read_names_the_offset_of_the_last_write,
};
use self::watches::{
    a_watch_reports_lost_changes_and_resumes_in_all_partitions, a_watch_resumes_after_its_last_position,
};
use self::workers::{
    a_handler_outlives_its_first_lease_despite_a_failed_extension,
    a_repeated_wait_for_jobs_asks_only_for_the_remaining_time,
    a_stopping_worker_runs_the_job_of_a_lease_that_is_under_way,
    a_worker_asks_for_no_more_jobs_than_one_lease_allows,
    a_worker_cancels_the_handler_when_its_lease_runs_out,
    a_worker_counts_a_lease_from_the_start_of_its_request,
    a_worker_extends_a_lease_and_cancels_the_handler_when_it_is_lost,
    a_worker_extends_a_lease_that_took_long_to_get, a_worker_pauses_if_its_queue_is_missing_at_once,
    a_worker_repeats_a_failed_lease_and_stops_after_repeating_a_failed_ack,
};
use self::writes::{
    a_request_about_a_job_in_another_lane_is_not_repeated,
    durations_of_leases_and_retries_are_sent_in_milliseconds,
    each_kind_of_write_is_repeated_with_the_same_number,
};
use crate::driver::{Driver, Language, latin1};
use crate::{Case, cases};

/// Deadline of calls that are not meant to reach it, in milliseconds.
const DEADLINE_MS: u64 = 20_000;
/// Interval at which the state of the nodes is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Number of attempts of a check that needs a response within a short deadline.
const ATTEMPTS_MAX: u64 = 8;
/// The request that opens a session for the key `a`.
const OPEN: &str = "n1 POST /v1/kv/sessions?key=a direct";

pub(crate) const CASES: &[Case<Language>] = cases![
    a_client_switches_to_a_recovered_cluster_at_the_same_addresses,
    a_client_switches_to_a_new_cluster_with_the_same_route_version,
    a_write_that_spans_a_switch_of_clusters_leaves_no_session_behind,
    keys_are_hashed_as_in_the_shared_vectors,
    responses_become_the_errors_of_the_shared_vectors,
    invalid_unreachable_and_foreign_seeds_are_different_errors,
    a_foreign_seed_does_not_end_the_wait_for_another_seed,
    seeds_that_hang_leave_time_for_the_others,
    seeds_that_hang_do_not_extend_the_deadline,
    a_refused_host_name_is_reported_with_the_advice_of_the_node,
    a_node_without_a_cluster_does_not_count_as_connected,
    a_token_is_not_sent_to_another_machine_without_tls,
    the_data_of_a_secure_cluster_is_not_sent_to_another_machine_without_tls,
    writes_go_to_the_leader_with_increasing_request_numbers,
    a_write_without_a_whole_response_is_repeated_with_the_same_number,
    each_kind_of_write_is_repeated_with_the_same_number,
    a_lease_without_a_response_is_not_repeated,
    a_request_about_a_job_in_another_lane_is_not_repeated,
    a_rate_limited_write_gets_a_new_number_unless_it_was_perhaps_executed,
    request_numbers_in_use_stay_within_the_window,
    one_redirect_is_followed_and_then_nodes_forward_the_request,
    the_leader_of_a_redirect_is_remembered,
    a_redirect_with_an_older_epoch_is_not_followed,
    a_dead_node_gets_no_requests_while_there_is_no_leader,
    a_dead_node_gets_no_requests_after_the_others_have_refused,
    a_dead_node_gets_no_watches,
    a_watch_leaves_a_node_that_is_declared_dead,
    a_leader_at_the_address_of_a_dead_node_gets_its_requests,
    a_read_moves_on_from_a_replica_that_hangs,
    another_node_is_asked_instead_of_waiting_for_a_stopping_one,
    an_expired_session_is_replaced_if_no_write_has_used_it,
    replacing_expired_sessions_is_rate_limited,
    a_write_is_unknown_if_its_session_expires_after_an_unknown_attempt,
    a_write_with_an_unknown_attempt_is_repeated_despite_a_refusal,
    without_a_response_a_write_is_unknown_and_a_read_is_unavailable,
    a_retry_after_beyond_the_deadline_ends_the_call_at_once,
    the_retry_budget_limits_the_retries_of_all_calls,
    the_circuit_breaker_keeps_requests_from_a_failing_node,
    requests_that_fail_together_open_the_circuit_breaker_only_briefly,
    requests_to_an_unreachable_leader_go_to_other_nodes,
    a_dead_node_is_asked_if_no_other_node_responds,
    calls_with_short_deadlines_open_the_circuit_breaker,
    requests_that_wait_for_the_limit_respect_the_circuit_breaker,
    watches_at_another_server_open_the_circuit_breaker,
    the_end_of_a_stream_refreshes_the_topology,
    a_hanging_write_is_sent_to_the_new_leader,
    a_client_of_a_cut_off_node_learns_the_new_topology_from_others,
    a_client_whose_calls_are_cancelled_early_learns_the_new_topology,
    the_topology_is_followed_until_the_client_is_closed,
    a_response_with_a_newer_epoch_or_version_refreshes_the_topology,
    with_an_unknown_hash_requests_go_to_any_node_and_writes_are_not_repeated,
    connections_are_reused,
    concurrent_requests_to_a_node_are_limited,
    a_request_that_has_waited_for_the_limit_goes_to_the_new_leader,
    a_session_read_names_the_offset_of_the_last_write,
    a_session_read_names_the_offset_of_an_earlier_read_of_many_keys,
    a_session_read_names_the_offset_of_an_earlier_scan,
    a_session_read_names_the_offset_of_an_earlier_prefix_delete,
    a_key_that_is_read_twice_from_any_replica_needs_no_leader,
    batch_reads_are_grouped_by_node_and_batch_writes_by_partition,
    an_invalid_key_in_a_batch_fails_alone,
    the_deadlines_of_unavailable_keys_in_a_batch_do_not_add_up,
    batches_of_large_values_fit_into_the_limits,
    a_refusal_without_a_body_is_denied,
    a_404_of_another_server_does_not_mean_that_a_key_is_missing,
    the_response_of_another_route_does_not_mean_that_a_key_exists,
    a_404_of_another_server_leaves_no_doubt_about_a_prefix_delete,
    a_worker_asks_for_no_more_jobs_than_one_lease_allows,
    a_worker_pauses_if_its_queue_is_missing_at_once,
    a_repeated_wait_for_jobs_asks_only_for_the_remaining_time,
    a_scan_continues_with_the_cursor_after_an_error,
    a_scan_continues_after_an_empty_page,
    a_partly_executed_prefix_delete_has_an_unknown_outcome,
    a_prefix_delete_is_repeated_after_a_refusal,
    a_prefix_delete_that_may_be_under_way_is_not_repeated,
    a_watch_resumes_after_its_last_position,
    a_watch_reports_lost_changes_and_resumes_in_all_partitions,
    a_worker_extends_a_lease_and_cancels_the_handler_when_it_is_lost,
    a_worker_extends_a_lease_that_took_long_to_get,
    a_worker_counts_a_lease_from_the_start_of_its_request,
    a_worker_cancels_the_handler_when_its_lease_runs_out,
    a_handler_outlives_its_first_lease_despite_a_failed_extension,
    a_worker_repeats_a_failed_lease_and_stops_after_repeating_a_failed_ack,
    a_stopping_worker_runs_the_job_of_a_lease_that_is_under_way,
    durations_of_leases_and_retries_are_sent_in_milliseconds,
];

async fn connect(language: &Language, cluster: &Cluster) -> Driver {
    let driver = language.driver();
    driver.ok("connect", json!({"seeds": [cluster.addrs["n2"]], "deadline_ms": DEADLINE_MS})).await;
    driver
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Repeats a check that a stalled machine can fail, until it returns true.
async fn retry_until_true(check: impl AsyncFn() -> bool) {
    for _ in 0..ATTEMPTS_MAX {
        if check().await {
            return;
        }
    }
    panic!("the check has failed {ATTEMPTS_MAX} times");
}

fn put_a() -> Value {
    json!({"key": "a", "value": "x"})
}

/// Reads the key `a`, and checks that the result is the response for success.
async fn get_a(client: &Driver) {
    assert_eq!(client.ok("get", json!({"key": "a"})).await["version"], 9);
}

fn redirect(addr: &str, epoch: u64) -> Reaction {
    Reaction::problem(421, "not_leader", &format!(r#","leader":"{addr}","epoch":{epoch}"#))
}

fn hanging_leader(seen: &RecordedRequest, _: usize) -> Reaction {
    if seen.node == "n1" { Reaction::Hang } else { Reaction::put(9) }
}

fn vectors(text: &str) -> Vec<Value> {
    serde_json::from_value(serde_json::from_str::<Value>(text).unwrap()["cases"].take()).unwrap()
}

async fn keys_are_hashed_as_in_the_shared_vectors(language: Language) {
    let cases = vectors(include_str!("../../../../proto/vectors/key_hash.json"));
    let key = |case: &Value| match (case["key_utf8"].as_str(), case["key_hex"].as_str().unwrap_or_default()) {
        (Some(text), _) => latin1(text.as_bytes()),
        (None, hex) => (0..hex.len() / 2)
            .map(|at| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap() as char)
            .collect(),
    };
    let (keys, cluster) = (cases.iter().map(key).collect::<Vec<_>>(), Cluster::with_reactions([]).await);
    let client = language.driver();
    for hash in ["crc16-slots", "fnv1a32", "md5-be32", "sha256-be32"] {
        for count in [7, 1_000] {
            cluster.publish(2, hash, &vec![("n1", 1); count]);
            client.ok("connect", json!({"seeds": [cluster.addrs["n1"]], "deadline_ms": DEADLINE_MS})).await;
            let expect: Value =
                cases.iter().map(|case| case["partitions"][count.to_string()][hash].clone()).collect();
            assert_eq!(client.ok("partitions", json!({"keys": keys})).await, expect, "{hash}, {count}");
        }
    }
}

async fn responses_become_the_errors_of_the_shared_vectors(language: Language) {
    let cases = vectors(include_str!("../../../../proto/vectors/errors.json"));
    let reaction =
        |case: &Value| match (case["status"].as_u64().unwrap() as u16, case["code"].as_str().unwrap()) {
            (status, "") => {
                Reaction::Respond(status, Vec::new(), "<html>".into()).with("location", "/elsewhere")
            }
            (status, code) => Reaction::problem(status, code, ""),
        };
    let reactions: Vec<_> = cases.iter().map(reaction).collect();
    let cluster = Cluster::start(move |seen, _| reactions[seen.body.parse::<usize>().unwrap()].clone()).await;
    let client = connect(&language, &cluster).await;
    let check = async |(at, case): (usize, &Value)| {
        let mut error = Value::Null;
        // If the deadline passes during an attempt, the outcome is unknown, regardless of earlier responses.
        for attempt in 1..=ATTEMPTS_MAX {
            let deadline_ms = if case["retryable"] == true { 1_000 * attempt } else { DEADLINE_MS };
            let put = json!({"key": "a", "value": at.to_string(), "deadline_ms": deadline_ms});
            error = client.call("put", put).await.unwrap_err();
            if error["kind"] == case["kind"] {
                break;
            }
        }
        for name in ["kind", "retryable", "maybe_applied"] {
            assert_eq!(error[name], case[name], "{name} of {case}: {error}");
        }
        if case["retryable"] == false && case["kind"] != "protocol" {
            assert_eq!([&error["code"], &error["request_id"]], [&case["code"], &json!("r1")]);
        }
    };
    join_all(cases.iter().enumerate().map(check)).await;
}

async fn invalid_unreachable_and_foreign_seeds_are_different_errors(language: Language) {
    let (client, mut cluster) = (language.driver(), Cluster::with_reactions([]).await);
    for seeds in [json!(["nowhere"]), json!(["ftp://a:1"]), json!(["http://a:1", "https://b:1"])] {
        client.fails("connect", json!({"seeds": seeds}), "invalid_argument").await;
    }
    cluster.move_away("n1").await;
    client.fails("connect", json!({"seeds": [cluster.addrs["n1"]], "deadline_ms": 200}), "unavailable").await;
    let seeds = [&cluster.addrs["n1"], &cluster.addrs["n2"]];
    client.ok("connect", json!({"seeds": seeds, "deadline_ms": DEADLINE_MS})).await;
    // The timeout of a proxy says nothing about the server behind the proxy.
    cluster.publish_text(StatusCode::REQUEST_TIMEOUT, "<html>");
    client.fails("connect", json!({"seeds": [cluster.addrs["n2"]], "deadline_ms": 200}), "unavailable").await;
    cluster.publish_text(StatusCode::OK, "<html>");
    client
        .fails("connect", json!({"seeds": [cluster.addrs["n2"]], "deadline_ms": DEADLINE_MS}), "protocol")
        .await;
}

async fn a_foreign_seed_does_not_end_the_wait_for_another_seed(language: Language) {
    let (starting, foreign) = (Cluster::with_reactions([]).await, Cluster::with_reactions([]).await);
    starting.publish(0, "crc16-slots", &[]);
    foreign.publish_text(StatusCode::OK, "<html>");
    let (client, starting, foreign) = (language.driver(), &starting.addrs["n1"], &foreign.addrs["n1"]);
    for seeds in [[starting, foreign], [foreign, starting]] {
        client.fails("connect", json!({"seeds": seeds, "deadline_ms": 500}), "unavailable").await;
    }
}

async fn a_node_without_a_cluster_does_not_count_as_connected(language: Language) {
    let cluster = Cluster::with_reactions([]).await;
    // Like a real node, a scripted node responds with 304 to a client that has no topology either.
    cluster.publish(0, "crc16-slots", &[]);
    let connect = json!({"seeds": [cluster.addrs["n1"]], "deadline_ms": 500});
    language.driver().fails("connect", connect, "unavailable").await;
}

async fn seeds_that_hang_do_not_extend_the_deadline(language: Language) {
    let cluster = Cluster::with_reactions([]).await;
    let hanging = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = hanging.each_ref().map(|listener| listener.local_addr().unwrap());
    // Each seed gets at least 500 ms, so the last seed is never asked.
    let options = json!({"seeds": [first, second, cluster.addrs["n1"]], "deadline_ms": 500});
    language.driver().fails("connect", options, "unavailable").await;
}

async fn a_refused_host_name_is_reported_with_the_advice_of_the_node(language: Language) {
    let cluster = Cluster::with_reactions([]).await;
    let problem = json!({"code": "unknown_host", "detail": "set `allowed_hosts`", "request_id": "r1"});
    cluster.publish_text(StatusCode::MISDIRECTED_REQUEST, &problem.to_string());
    let options = json!({"seeds": [cluster.addrs["n1"]], "deadline_ms": DEADLINE_MS});
    let error = language.driver().fails("connect", options, "protocol").await;
    assert!(error["message"].as_str().unwrap().contains("set `allowed_hosts`"), "{error}");
}

async fn seeds_that_hang_leave_time_for_the_others(language: Language) {
    let cluster = Cluster::with_reactions([]).await;
    let hanging = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = hanging.each_ref().map(|listener| listener.local_addr().unwrap());
    let options = json!({"seeds": [first, second, cluster.addrs["n1"]], "deadline_ms": 4_000});
    let client = language.driver();
    retry_until_true(async || client.call("connect", options.clone()).await.is_ok()).await;
}

/// Gives the leader an address that isn't a loopback address, although connections to it reach this machine.
fn move_leader_to_another_machine(cluster: &mut Cluster) {
    cluster.addrs.insert("n1", cluster.addrs["n1"].replace("127.0.0.1", "0.0.0.0"));
    cluster.publish(2, "crc16-slots", &[("n1", 1)]);
}

async fn the_data_of_a_secure_cluster_is_not_sent_to_another_machine_without_tls(language: Language) {
    let mut cluster = Cluster::start(|_, _| Reaction::put(9).with("ck-secure", "1")).await;
    let client = connect(&language, &cluster).await;
    get_a(&client).await;
    move_leader_to_another_machine(&mut cluster);
    while client.ok("route_version", json!({})).await != 2 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    get_a(&client).await;
    assert_ne!(cluster.seen()[1].node, "n1");
}

async fn a_token_is_not_sent_to_another_machine_without_tls(language: Language) {
    let mut cluster = Cluster::with_reactions([]).await;
    move_leader_to_another_machine(&mut cluster);
    let (client, seed) = (language.driver(), format!("http://{}", cluster.addrs["n2"]));
    client.ok("connect", json!({"seeds": [seed], "token": "ck_secret", "deadline_ms": DEADLINE_MS})).await;
    get_a(&client).await;
    assert!(cluster.seen().iter().all(|seen| seen.node != "n1"), "{:?}", cluster.lines());
}

async fn writes_go_to_the_leader_with_increasing_request_numbers(language: Language) {
    let cluster = Cluster::with_reactions([Reaction::put(7), Reaction::json(r#"{"existed":true}"#)]).await;
    let client = connect(&language, &cluster).await;
    assert_eq!(client.ok("put", put_a()).await, 7);
    assert_eq!(client.ok("delete", json!({"key": "a"})).await, true);
    assert_eq!(cluster.lines(), [OPEN, "n1 PUT /v1/kv/a direct 1.1.1", "n1 DELETE /v1/kv/a direct 1.1.2"]);
}

async fn a_write_without_a_whole_response_is_repeated_with_the_same_number(language: Language) {
    for reaction in [Reaction::Cut, Reaction::CutHalfWay] {
        let cluster = Cluster::with_reactions([reaction]).await;
        assert_eq!(connect(&language, &cluster).await.ok("put", put_a()).await, 9);
        let (lines, seen) = (cluster.lines(), cluster.seen());
        assert_eq!(lines[..2], [OPEN, "n1 PUT /v1/kv/a direct 1.1.1"]);
        // Another replica than the leader forwards the request.
        assert!(
            lines.len() == 3 && seen[2].node != "n1" && seen[2].line == "PUT /v1/kv/a 1.1.1",
            "{lines:?}"
        );
        assert!(!seen[1].request_id.is_empty() && seen[1].request_id == seen[2].request_id, "{seen:?}");
    }
}

async fn a_lease_without_a_response_is_not_repeated(language: Language) {
    let cluster = Cluster::with_reactions([Reaction::put(9), Reaction::Cut]).await;
    let client = connect(&language, &cluster).await;
    // Some HTTP libraries resend a request that fails on a connection that was used before.
    get_a(&client).await;
    client
        .fails("lease", json!({"queue": "q", "jobs_max": 1, "visibility_ms": 1_000}), "outcome_unknown")
        .await;
    assert_eq!(cluster.lines()[1..], ["n1 POST /v1/queues/q/lease direct"]);
}

async fn a_rate_limited_write_gets_a_new_number_unless_it_was_perhaps_executed(language: Language) {
    let limited = Reaction::problem(429, "rate_limited", "");
    let cluster =
        Cluster::with_reactions([limited.clone(), Reaction::problem(504, "outcome_unknown", ""), limited])
            .await;
    assert_eq!(connect(&language, &cluster).await.ok("put", put_a()).await, 9);
    assert_eq!(
        cluster.lines()[1..],
        [1, 2, 2, 2].map(|number| format!("n1 PUT /v1/kv/a direct 1.1.{number}"))
    );
}

async fn request_numbers_in_use_stay_within_the_window(language: Language) {
    let script =
        |seen: &RecordedRequest, _| if seen.body == "slow" { Reaction::Hang } else { Reaction::put(9) };
    let cluster = Cluster::start(script).await;
    let client = connect(&language, &cluster).await;
    let others = async {
        until(|| cluster.lines().len() >= 2).await;
        for _ in 0..48 {
            client.ok("put", put_a()).await;
        }
    };
    tokio::select! {
        _ = client.call("put", json!({"key": "a", "value": "slow", "deadline_ms": 150_000})) => panic!("no response was sent"),
        () = others => {}
    }
    let lines = cluster.lines();
    let has = |number: &str| lines.iter().any(|line| line.ends_with(number));
    assert!(has(" 1.1.48") && !has(" 1.1.49") && has(" 1.2.1"), "{lines:?}");
}

/// Starts nodes of which `n1` names `n3` as the leader. If `is_circle`, `n3` names `n1`.
async fn redirecting(is_circle: bool) -> Cluster {
    let addrs = Arc::new(OnceLock::<[String; 2]>::new());
    let known = addrs.clone();
    let cluster = Cluster::start(move |seen, _| match (seen.node, known.get()) {
        ("n1", Some([_, n3])) if seen.line.contains("direct") => redirect(n3, 2),
        ("n3", Some([n1, _])) if seen.line.contains("direct") && is_circle => redirect(n1, 2),
        _ => Reaction::put(9),
    });
    let cluster = cluster.await;
    addrs.set(["n1", "n3"].map(|name| cluster.addrs[name].clone())).unwrap();
    cluster
}

async fn one_redirect_is_followed_and_then_nodes_forward_the_request(language: Language) {
    let cluster = redirecting(true).await;
    get_a(&connect(&language, &cluster).await).await;
    let lines = cluster.lines();
    assert_eq!(lines[..2], ["n1 GET /v1/kv/a direct", "n3 GET /v1/kv/a direct"]);
    assert!(lines.len() == 3 && !lines[2].contains("direct"), "{lines:?}");
}

async fn the_leader_of_a_redirect_is_remembered(language: Language) {
    let cluster = redirecting(false).await;
    let client = connect(&language, &cluster).await;
    get_a(&client).await;
    get_a(&client).await;
    assert_eq!(
        cluster.lines(),
        ["n1 GET /v1/kv/a direct", "n3 GET /v1/kv/a direct", "n3 GET /v1/kv/a direct"]
    );
}

async fn a_redirect_with_an_older_epoch_is_not_followed(language: Language) {
    let cluster = Cluster::with_reactions([redirect("nowhere:1", 4)]).await;
    cluster.publish(2, "crc16-slots", &[("n1", 5)]);
    get_a(&connect(&language, &cluster).await).await;
    assert_eq!(cluster.lines(), ["n1 GET /v1/kv/a direct", "n1 GET /v1/kv/a"]);
}

async fn a_write_that_spans_a_switch_of_clusters_leaves_no_session_behind(language: Language) {
    let switched = Arc::new(OnceLock::new());
    let seen_switched = Arc::clone(&switched);
    let mut cluster = Cluster::start(move |seen, _| match seen_switched.get() {
        None => Reaction::problem(503, "unavailable", ""),
        Some(()) if seen.line.ends_with(" 1.1.1") => Reaction::problem(410, "session_expired", ""),
        Some(()) => Reaction::put(9),
    })
    .await;
    let client = connect(&language, &cluster).await;
    let switch = async {
        until(|| cluster.seen().len() > 1).await;
        cluster.id = "new";
        // The key `a` moves to partition 1, and `b` stays in partition 0. The leader stays: with another one, the client
        // would cancel an attempt in progress, and the outcome of the write would be unknown.
        cluster.publish(1_000, "crc16-slots", &[("n1", 1), ("n1", 1)]);
        until_route_has(&client, "partition", 1.into()).await;
        switched.get_or_init(|| ());
    };
    tokio::join!(client.ok("put", put_a()), switch);
    client.ok("put", json!({"key": "b", "value": "x"})).await;
    assert!(cluster.lines().contains(&"n1 POST /v1/kv/sessions?key=b direct".to_owned()));
}

async fn a_client_switches_to_a_new_cluster_with_the_same_route_version(language: Language) {
    let mut cluster = Cluster::with_reactions([]).await;
    let client = connect(&language, &cluster).await;
    cluster.id = "new";
    cluster.publish(1, "crc16-slots", &[("n3", 1)]);
    until_route_has(&client, "leader", "n3".into()).await;
}

/// Waits until a field of the client's route for the key `a` has this value.
async fn until_route_has(client: &Driver, field: &str, value: Value) {
    while client.ok("route", json!({"key": "a"})).await[field] != value {
        tokio::time::sleep(20 * POLL_INTERVAL).await;
    }
}

/// After the loss of its majority, a cluster can be recovered from a surviving node. It then has another id.
async fn a_client_switches_to_a_recovered_cluster_at_the_same_addresses(language: Language) {
    let mut cluster =
        Cluster::with_reactions([Reaction::put(9).with("ck-partition", "0").with("ck-index", "17")]).await;
    let client = connect(&language, &cluster).await;
    client.ok("put", put_a()).await;
    cluster.id = "recovered";
    cluster.publish(1_000, "crc16-slots", &[("n3", 1_000)]);
    until_route_has(&client, "leader", "n3".into()).await;
    // The sessions and log offsets of the old cluster mean nothing in the new one.
    client.ok("put", put_a()).await;
    client.ok("get", json!({"key": "a", "read": "session"})).await;
    let lines = cluster.lines();
    assert_eq!(lines[2..4], ["n3 POST /v1/kv/sessions?key=a direct", "n3 PUT /v1/kv/a direct 1.2.1"]);
    assert!(!lines[4].contains("min_index=17"), "{lines:?}");
}

async fn a_dead_node_gets_no_requests_while_there_is_no_leader(language: Language) {
    let mut cluster = Cluster::with_reactions([]).await;
    cluster.dead = Some("n1");
    cluster.publish(2, "crc16-slots", &[("", 1)]);
    let client = connect(&language, &cluster).await;
    assert_eq!(client.ok("route", json!({"key": "a"})).await["leader"], json!(null));
    for _ in 0..16 {
        get_a(&client).await;
    }
    assert!(cluster.seen().iter().all(|seen| seen.node != "n1"), "{:?}", cluster.lines());
}

async fn a_dead_node_gets_no_requests_after_the_others_have_refused(language: Language) {
    let refusal = Reaction::problem(503, "unavailable", "").with("retry-after", "0");
    let expired = Reaction::problem(410, "session_expired", "");
    let mut cluster = Cluster::with_reactions([refusal.clone(), refusal, expired]).await;
    cluster.dead = Some("n1");
    cluster.publish(2, "crc16-slots", &[("n1", 1)]);
    // The session is replaced only if no attempt has an unknown outcome.
    assert_eq!(connect(&language, &cluster).await.ok("put", put_a()).await, 9);
    assert!(cluster.seen().iter().all(|seen| seen.node != "n1"), "{:?}", cluster.lines());
}

async fn a_leader_at_the_address_of_a_dead_node_gets_its_requests(language: Language) {
    let mut cluster = Cluster::with_reactions([]).await;
    cluster.addrs.insert("old", cluster.addrs["n1"].clone());
    cluster.dead = Some("old");
    cluster.publish(2, "crc16-slots", &[("n1", 1)]);
    connect(&language, &cluster).await.ok("put", put_a()).await;
    assert!(cluster.seen().iter().all(|seen| seen.node == "n1"), "{:?}", cluster.lines());
}

async fn a_dead_node_gets_no_watches(language: Language) {
    let mut cluster = Cluster::start(|_, _| Reaction::problem(401, "unauthenticated", "")).await;
    cluster.dead = Some("n1");
    cluster.publish(2, "crc16-slots", &[("n2", 1)]);
    let client = connect(&language, &cluster).await;
    for _ in 0..32 {
        client.fails("watch", json!({"prefix": ""}), "denied").await;
    }
    assert!(cluster.seen().iter().all(|seen| seen.node != "n1"), "{:?}", cluster.lines());
}

async fn a_watch_leaves_a_node_that_is_declared_dead(language: Language) {
    retry_until_true(async || {
        let stream = |key: &str, offset: u64| {
            let position = format!("0:{}:1", offset + 1);
            let change = json!({"kind": "deleted", "partition": 0, "key": key, "version": offset, "position": position});
            Reaction::HangAfter(format!("id: 0:{offset}:1\n\ndata: {change}\n\n"))
        };
        let mut cluster = Cluster::with_reactions([stream("a", 5), stream("b", 6)]).await;
        let client = connect(&language, &cluster).await;
        client.ok("watch", json!({"prefix": ""})).await;
        cluster.dead = Some(cluster.seen()[0].node);
        cluster.publish(2, "crc16-slots", &[("", 1)]);
        assert_eq!(client.ok("watch_next", json!({})).await["key"], "a", "received changes are kept");
        // After 40 s of silence, a client leaves any node.
        let next = tokio::time::timeout(Duration::from_secs(30), client.ok("watch_next", json!({}))).await;
        let Ok(next) = next else { return false };
        let seen = cluster.seen();
        assert!(next["key"] == "b" && seen[1].body == "0:6:1" && seen[1].node != seen[0].node, "{seen:?}");
        true
    })
    .await;
}

async fn a_read_moves_on_from_a_replica_that_hangs(language: Language) {
    let cluster = Cluster::with_reactions([Reaction::Hang]).await;
    let client = connect(&language, &cluster).await;
    // Shorter than the time that a leader gets for one attempt.
    let entry = client.ok("get", json!({"key": "a", "read": "any", "deadline_ms": 2_400})).await;
    let seen = cluster.seen();
    assert!(entry["version"] == 9 && seen[0].node != seen[1].node, "{seen:?}");
    assert_eq!(seen[1].line, "GET /v1/kv/a?read=any");
}

async fn another_node_is_asked_instead_of_waiting_for_a_stopping_one(language: Language) {
    let cluster =
        Cluster::with_reactions([Reaction::problem(503, "unavailable", "").with("retry-after", "30")]).await;
    get_a(&connect(&language, &cluster).await).await;
    let seen = cluster.seen();
    assert!(seen.len() == 2 && seen[1].node != "n1", "{seen:?}");
}

async fn an_expired_session_is_replaced_if_no_write_has_used_it(language: Language) {
    let cluster = Cluster::with_reactions([Reaction::problem(410, "session_expired", "")]).await;
    assert_eq!(connect(&language, &cluster).await.ok("put", put_a()).await, 9);
    assert_eq!(cluster.lines(), [OPEN, "n1 PUT /v1/kv/a direct 1.1.1", OPEN, "n1 PUT /v1/kv/a direct 1.2.1"]);
}

async fn replacing_expired_sessions_is_rate_limited(language: Language) {
    let cluster = Cluster::start(|_, _| Reaction::problem(410, "session_expired", "")).await;
    let put = json!({"key": "a", "value": "x", "deadline_ms": 400});
    connect(&language, &cluster).await.call("put", put).await.unwrap_err();
    assert!(cluster.lines().len() < 40, "{} requests", cluster.lines().len());
}

async fn a_write_is_unknown_if_its_session_expires_after_an_unknown_attempt(language: Language) {
    let reactions =
        [Reaction::problem(504, "outcome_unknown", ""), Reaction::problem(410, "session_expired", "")];
    let cluster = Cluster::with_reactions(reactions).await;
    let error = connect(&language, &cluster).await.fails("put", put_a(), "outcome_unknown").await;
    assert_eq!(cluster.lines(), [OPEN, "n1 PUT /v1/kv/a direct 1.1.1", "n1 PUT /v1/kv/a direct 1.1.1"]);
    assert_eq!(error["request_id"], cluster.seen()[1].request_id);
}

async fn a_write_with_an_unknown_attempt_is_repeated_despite_a_refusal(language: Language) {
    let reactions = [
        (504, "outcome_unknown"),
        (507, "no_space"),
        (401, "unauthenticated"),
        (421, "unknown_host"),
        (404, ""),
    ];
    let cluster =
        Cluster::with_reactions(reactions.map(|(status, code)| Reaction::problem(status, code, ""))).await;
    assert_eq!(connect(&language, &cluster).await.ok("put", put_a()).await, 9);
    assert_eq!(cluster.lines()[1..], ["n1 PUT /v1/kv/a direct 1.1.1"; 6]);
}

async fn without_a_response_a_write_is_unknown_and_a_read_is_unavailable(language: Language) {
    let cluster =
        Cluster::start(|_, before| if before == 0 { Reaction::put(9) } else { Reaction::Hang }).await;
    let client = connect(&language, &cluster).await;
    client.ok("put", put_a()).await;
    client.fails("put", json!({"key": "a", "value": "x", "deadline_ms": 1_000}), "outcome_unknown").await;
    let error = client.fails("get", json!({"key": "a", "deadline_ms": 300}), "unavailable").await;
    assert_eq!(error["maybe_applied"], false);
}

async fn a_retry_after_beyond_the_deadline_ends_the_call_at_once(language: Language) {
    let cluster =
        Cluster::with_reactions([Reaction::problem(429, "overloaded", "").with("retry-after", "30")]).await;
    let (client, started) = (connect(&language, &cluster).await, Instant::now());
    let error = client.fails("get", json!({"key": "a"}), "overloaded").await;
    assert!(started.elapsed() < Duration::from_millis(DEADLINE_MS));
    assert!(
        error["retry_after_ms"] == 30_000 && error["message"].to_string().contains("it is overloaded"),
        "{error}"
    );
}

async fn the_retry_budget_limits_the_retries_of_all_calls(language: Language) {
    const CALLS: usize = 50;
    let cluster = Cluster::start(|_, _| Reaction::problem(503, "unavailable", "")).await;
    let (client, started) = (connect(&language, &cluster).await, Instant::now());
    // Without a budget, each call would have about seven retries.
    join_all((0..CALLS).map(|_| client.call("get", json!({"key": "a", "deadline_ms": 2_000})))).await;
    let allowed = 100 + CALLS / 10 + started.elapsed().as_millis() as usize / 100 + 1;
    let count = cluster.lines().len();
    assert!(count > CALLS && count <= CALLS + allowed, "{count} requests, {allowed} retries allowed");
}

async fn requests_that_fail_together_open_the_circuit_breaker_only_briefly(language: Language) {
    const CALL_COUNT: usize = 12;
    retry_until_true(async || {
        let cluster =
            Cluster::start(|_, before| if before < CALL_COUNT { Reaction::Hang } else { Reaction::put(9) })
                .await;
        let client = connect(&language, &cluster).await;
        // The first attempts time out together, and other nodes respond to the retries.
        join_all([&client; CALL_COUNT].map(get_a)).await;
        let started = Instant::now();
        while cluster.seen()[CALL_COUNT..].iter().all(|seen| seen.node != "n1") {
            get_a(&client).await;
        }
        started.elapsed() < Duration::from_secs(2)
    })
    .await;
}

async fn the_circuit_breaker_keeps_requests_from_a_failing_node(language: Language) {
    let cluster =
        Cluster::start(|seen, _| if seen.node == "n1" { Reaction::Cut } else { Reaction::put(9) }).await;
    let (client, started) = (connect(&language, &cluster).await, Instant::now());
    for _ in 0..30 {
        client.ok("put", put_a()).await;
    }
    let count =
        cluster.seen().iter().filter(|seen| seen.node == "n1" && seen.line.starts_with("PUT")).count();
    assert!(count >= 3 && count <= 3 + started.elapsed().as_millis() as usize / 250, "{count} requests");
}

async fn requests_to_an_unreachable_leader_go_to_other_nodes(language: Language) {
    let mut cluster = Cluster::with_reactions([Reaction::json(r#"{"jobs":[]}"#)]).await;
    cluster.move_away("n1").await;
    cluster.publish(2, "crc16-slots", &[("n1", 1)]);
    let client = connect(&language, &cluster).await;
    // Nothing was sent, so even a request that isn't repeatable is retried.
    client.ok("lease", json!({"queue": "q", "jobs_max": 1, "visibility_ms": 1_000})).await;
    assert_eq!(client.ok("put", put_a()).await, 9);
    assert!(cluster.lines().iter().all(|line| !line.contains("direct")), "{:?}", cluster.lines());
}

async fn a_hanging_write_is_sent_to_the_new_leader(language: Language) {
    let cluster = Cluster::start(hanging_leader).await;
    let client = connect(&language, &cluster).await;
    let elect = async {
        until(|| cluster.lines().len() >= 2).await;
        cluster.publish(2, "crc16-slots", &[("n3", 2)]);
    };
    // The deadline is shorter than the timeout of an attempt.
    let put = client.ok("put", json!({"key": "a", "value": "x", "deadline_ms": 2_400}));
    assert_eq!(tokio::join!(put, elect).0, 9);
    assert_eq!(cluster.lines()[1..], ["n1 PUT /v1/kv/a direct 1.1.1", "n3 PUT /v1/kv/a direct 1.1.1"]);
}

async fn a_client_of_a_cut_off_node_learns_the_new_topology_from_others(language: Language) {
    let (cluster, client) = (Cluster::start(hanging_leader).await, language.driver());
    client.ok("connect", json!({"seeds": [cluster.addrs["n1"]], "deadline_ms": DEADLINE_MS})).await;
    until(|| cluster.waiting() == 1).await;
    cluster.cut_off.set("n1").unwrap();
    let elect = async {
        until(|| !cluster.lines().is_empty()).await;
        cluster.publish(2, "crc16-slots", &[("n3", 2)]);
    };
    tokio::join!(get_a(&client), elect);
    assert_eq!(cluster.lines(), ["n1 GET /v1/kv/a direct", "n3 GET /v1/kv/a direct"]);
}

async fn a_client_whose_calls_are_cancelled_early_learns_the_new_topology(language: Language) {
    let (cluster, client) = (Cluster::start(hanging_leader).await, language.driver());
    client.ok("connect", json!({"seeds": [cluster.addrs["n1"]], "deadline_ms": DEADLINE_MS})).await;
    until(|| cluster.waiting() == 1).await;
    cluster.cut_off.set("n1").unwrap();
    cluster.publish(2, "crc16-slots", &[("n3", 2)]);
    // Together, the calls take less time than the request for the topology that hangs at n1.
    for _ in 0..200 {
        client.ok("cancel_get", json!({"key": "a", "delay_ms": 100})).await;
        if client.ok("route_version", json!({})).await == 2 {
            return;
        }
    }
    panic!("the client still uses the old topology");
}

async fn the_topology_is_followed_until_the_client_is_closed(language: Language) {
    let cluster = Cluster::with_reactions([]).await;
    let client = connect(&language, &cluster).await;
    cluster.publish(5, "crc16-slots", &[("n2", 2)]);
    while client.ok("route_version", json!({})).await != 5 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    get_a(&client).await;
    assert_eq!(cluster.lines(), ["n2 GET /v1/kv/a direct"]);
    until(|| cluster.waiting() == 1).await;
    client.ok("close", json!({})).await;
    until(|| cluster.waiting() == 0).await;
}

async fn a_response_with_a_newer_epoch_or_version_refreshes_the_topology(language: Language) {
    for header in ["ck-epoch", "ck-topology"] {
        let cluster =
            Cluster::with_reactions([Reaction::put(9).with("ck-partition", "0").with(header, "8")]).await;
        let client = connect(&language, &cluster).await;
        until(|| cluster.waiting() == 1).await;
        get_a(&client).await;
        // Two nodes are asked for the topology.
        until(|| cluster.waiting() >= 2).await;
    }
}

async fn with_an_unknown_hash_requests_go_to_any_node_and_writes_are_not_repeated(language: Language) {
    let cluster = Cluster::with_reactions([Reaction::put(9), Reaction::Cut]).await;
    cluster.publish(2, "of-tomorrow", &[("n1", 1)]);
    let client = connect(&language, &cluster).await;
    assert_eq!(client.ok("partitions", json!({"keys": ["a"]})).await, json!([null]));
    assert_eq!(client.ok("put", put_a()).await, 9);
    client.fails("put", put_a(), "outcome_unknown").await;
    assert_eq!(cluster.seen().into_iter().map(|seen| seen.line).collect::<Vec<_>>(), ["PUT /v1/kv/a"; 2]);
}

async fn connections_are_reused(language: Language) {
    let cluster = Cluster::with_reactions([]).await;
    let client = connect(&language, &cluster).await;
    for _ in 0..20 {
        get_a(&client).await;
        client.ok("put", put_a()).await;
    }
    let ports: BTreeSet<_> = cluster.seen().iter().map(|seen| seen.port).collect();
    assert!(ports.len() <= 5, "{} connections", ports.len());
}

async fn concurrent_requests_to_a_node_are_limited(language: Language) {
    let (cluster, client) = (Cluster::start(|_, _| Reaction::Hang).await, language.driver());
    let options =
        json!({"seeds": [cluster.addrs["n1"]], "requests_per_node_max": 2, "deadline_ms": DEADLINE_MS});
    client.ok("connect", options).await;
    let further = async {
        until(|| cluster.lines().len() >= 2).await;
        client.fails("get", json!({"key": "b", "deadline_ms": 50}), "overloaded").await
    };
    tokio::select! {
        _ = join_all((0..2).map(|_| client.call("get", json!({"key": "a"})))) => panic!("no response was sent"),
        error = further => assert_eq!(error["retry_after_ms"], json!(null)),
    }
    assert!(cluster.lines().iter().all(|line| line.contains("/v1/kv/a")), "{:?}", cluster.lines());
}

async fn a_request_that_has_waited_for_the_limit_goes_to_the_new_leader(language: Language) {
    retry_until_true(async || {
        let no_jobs = Reaction::json(r#"{"jobs":[]}"#).with("etag", "\"9\"");
        let cluster =
            Cluster::start(move |seen, _| if seen.node == "n1" { Reaction::Hang } else { no_jobs.clone() })
                .await;
        let client = language.driver();
        let options =
            json!({"seeds": [cluster.addrs["n2"]], "requests_per_node_max": 1, "deadline_ms": DEADLINE_MS});
        client.ok("connect", options).await;
        let elect = async {
            // This call starts after the lease, so the lease is waiting by the time it has failed.
            drop(client.call("get", json!({"key": "b", "deadline_ms": 50})).await);
            cluster.publish(2, "crc16-slots", &[("n3", 2)]);
        };
        let lease = async {
            until(|| !cluster.lines().is_empty()).await;
            tokio::join!(
                client.call("lease", json!({"queue": "q", "jobs_max": 1, "visibility_ms": 1_000})),
                elect
            )
        };
        let ((), (leased, ())) = tokio::join!(get_a(&client), lease);
        leased.is_ok() && cluster.seen().iter().filter(|seen| seen.node == "n1").count() == 1
    })
    .await;
}

async fn a_key_that_is_read_twice_from_any_replica_needs_no_leader(language: Language) {
    let cluster = Cluster::start(batch).await;
    let client = connect(&language, &cluster).await;
    let found = client.ok("get_many", json!({"keys": ["a", "a"], "read": "any"})).await;
    assert_eq!(found, json!([{"ok": null}, {"ok": null}]));
    assert!(cluster.seen().iter().all(|seen| seen.line == "GET /v1/kv/a?read=any"), "{:?}", cluster.seen());
}

/// Responds to a batch: each read finds nothing, and each write gets version 4.
fn batch(seen: &RecordedRequest, _: usize) -> Reaction {
    let Ok(batch) = serde_json::from_str::<Value>(&seen.body) else {
        return Reaction::problem(404, "not_found_key", "");
    };
    let result = |it: &Value| {
        if it["op"] == "get" { json!({"entry": {"found": false}}) } else { json!({"version": 4}) }
    };
    let results: Vec<_> = batch["operations"].as_array().unwrap().iter().map(result).collect();
    Reaction::json(&json!({"results": results}).to_string())
}

async fn batch_reads_are_grouped_by_node_and_batch_writes_by_partition(language: Language) {
    let cluster = Cluster::start(batch).await;
    cluster.publish(2, "crc16-slots", &[("n1", 1), ("n1", 1), ("n2", 1), ("n2", 1)]);
    let client = connect(&language, &cluster).await;
    let keys: Vec<_> = (0..40).map(|number| format!("key-{number}")).collect();
    assert_eq!(client.ok("get_many", json!({"keys": keys})).await, json!(vec![json!({"ok": null}); 40]));
    let mut nodes: Vec<_> = cluster.seen().iter().map(|seen| seen.node).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["n1", "n2"]);
    let pairs: Vec<_> = keys.iter().map(|key| (key, "\u{ff}")).collect();
    assert_eq!(client.ok("put_many", json!({"pairs": pairs})).await, json!(vec![json!({"ok": 4}); 40]));
    let writes: Vec<_> = cluster.seen().into_iter().filter(|seen| seen.body.contains("/w==")).collect();
    assert!(writes.len() == 4 && writes.iter().all(|seen| seen.line.ends_with(".1")), "{writes:?}");
}

async fn an_invalid_key_in_a_batch_fails_alone(language: Language) {
    let cluster = Cluster::start(batch).await;
    let found = connect(&language, &cluster).await.ok("get_many", json!({"keys": ["a", ""]})).await;
    assert!(found[0] == json!({"ok": null}) && found[1]["error"]["kind"] == "invalid_argument", "{found}");
}

async fn the_deadlines_of_unavailable_keys_in_a_batch_do_not_add_up(language: Language) {
    retry_until_true(async || {
        let [unavailable, too_large] =
            ["unavailable", "too_large"].map(|code| json!({"error": {"code": code, "detail": code}}));
        let results = json!({"results": [unavailable, unavailable, too_large, {"entry": {"found": false}}]});
        let cluster = Cluster::start(move |seen, _| {
            if seen.line.contains("/kv/c") {
                Reaction::problem(404, "not_found_key", "")
            } else if seen.body.is_empty() {
                Reaction::problem(503, "unavailable", "")
            } else {
                Reaction::json(&results.to_string())
            }
        })
        .await;
        let arguments = json!({"keys": ["a", "b", "c", "d"], "deadline_ms": 500});
        let found = connect(&language, &cluster).await.ok("get_many", arguments).await;
        let lines = cluster.lines();
        assert!(lines.iter().all(|line| line.contains("/kv/batch") || !line.contains("/kv/b")), "{lines:?}");
        found[1]["error"]["kind"] == "unavailable" && [&found[2], &found[3]] == [&json!({"ok": null}); 2]
    })
    .await;
}

async fn batches_of_large_values_fit_into_the_limits(language: Language) {
    // Base64 of a little less than 4 MiB. Four of these exceed 16 MiB.
    let entry =
        format!(r#"{{"entry":{{"found":true,"version":1,"value_base64":"{}"}}}}"#, "eHh4".repeat(1_200_000));
    let found = Reaction::json(&format!(r#"{{"results":[{}]}}"#, [entry.as_str(); 4].join(",")));
    let cluster =
        Cluster::with_reactions([found, Reaction::json(r#"{"results":[{"version":4},{"version":4}]}"#)])
            .await;
    let client = connect(&language, &cluster).await;
    let read = client.ok("get_many", json!({"keys": ["a", "b", "c", "d"]})).await;
    assert_eq!(
        read[3]["ok"]["value"].as_str().map(str::len),
        Some(3_600_000),
        "{:.300}",
        read[3].to_string()
    );
    // As text in JSON, each of these bytes would take six.
    client.ok("put_many", json!({"pairs": [["a", "\0".repeat(30_000)], ["b", ""]]})).await;
    assert!(cluster.seen().iter().all(|seen| seen.body.len() < 60_000));
}

async fn a_refusal_without_a_body_is_denied(language: Language) {
    for status in [401, 403] {
        let cluster = Cluster::with_reactions([Reaction::Respond(status, Vec::new(), String::new())]).await;
        connect(&language, &cluster).await.fails("exists", json!({"key": "a"}), "denied").await;
    }
}

async fn a_404_of_another_server_does_not_mean_that_a_key_is_missing(language: Language) {
    let foreign = || Reaction::Respond(404, Vec::new(), String::new());
    let cluster =
        Cluster::start(move |seen, _| if seen.node == "n1" { foreign() } else { Reaction::put(9) }).await;
    let client = connect(&language, &cluster).await;
    get_a(&client).await;
    assert_eq!(client.ok("exists", json!({"key": "a"})).await, true);
}

/// A proxy that normalizes paths turns `/v1/kv/%2E` into `/v1/kv`, which lists keys.
async fn the_response_of_another_route_does_not_mean_that_a_key_exists(language: Language) {
    for operation in ["get", "exists"] {
        let cluster = Cluster::with_reactions([Reaction::json("")]).await;
        connect(&language, &cluster).await.fails(operation, json!({"key": "."}), "protocol").await;
    }
}

async fn a_404_of_another_server_leaves_no_doubt_about_a_prefix_delete(language: Language) {
    let foreign = Reaction::Respond(404, Vec::new(), String::new());
    let cluster = Cluster::with_reactions([foreign, Reaction::problem(403, "permission_denied", "")]).await;
    connect(&language, &cluster).await.fails("delete_prefix", json!({"prefix": "u:"}), "denied").await;
}

async fn a_scan_continues_after_an_empty_page(language: Language) {
    let empty = Reaction::json(r#"{"items":[],"next_cursor":"c1"}"#);
    let last =
        r#"{"items":[{"key":"u:1","version":3,"value_bytes":1,"value_base64":"dg=="}],"next_cursor":null}"#;
    let cluster = Cluster::with_reactions([empty, Reaction::json(last)]).await;
    let scan = json!({"prefix": "u:", "page_entries": 10});
    assert_eq!(connect(&language, &cluster).await.ok("scan", scan).await, json!([["u:1", "v"]]));
}

async fn a_scan_continues_with_the_cursor_after_an_error(language: Language) {
    let page =
        r#"{"items":[{"key":"u:1","version":3,"value_bytes":1,"value_base64":"dg=="}],"next_cursor":"c1"}"#;
    let last = Reaction::json(r#"{"items":[],"next_cursor":null}"#);
    let cluster = Cluster::with_reactions([Reaction::json(page), Reaction::Cut, last]).await;
    let scan = json!({"prefix": "u:", "page_entries": 10, "ns": "blue"});
    assert_eq!(connect(&language, &cluster).await.ok("scan", scan).await, json!([["u:1", "v"]]));
    let first = "GET /v1/kv?limit=10&ns=blue&prefix=u:&values=true";
    let next = "GET /v1/kv?cursor=c1&limit=10&ns=blue&prefix=u:&values=true";
    assert_eq!(cluster.seen().into_iter().map(|seen| seen.line).collect::<Vec<_>>(), [first, next, next]);
}

async fn a_partly_executed_prefix_delete_has_an_unknown_outcome(language: Language) {
    let cluster = Cluster::start(|_, _| Reaction::problem(503, "unavailable", "")).await;
    let delete = json!({"prefix": "u:", "deadline_ms": 1_000});
    connect(&language, &cluster).await.fails("delete_prefix", delete, "outcome_unknown").await;
}

async fn a_prefix_delete_is_repeated_after_a_refusal(language: Language) {
    let cluster = Cluster::with_reactions([
        Reaction::problem(503, "unavailable", ""),
        Reaction::json(r#"{"deleted":2}"#),
    ])
    .await;
    assert_eq!(connect(&language, &cluster).await.ok("delete_prefix", json!({"prefix": "u:"})).await, 2);
}

async fn a_prefix_delete_that_may_be_under_way_is_not_repeated(language: Language) {
    for unknown in [Reaction::Cut, Reaction::problem(504, "outcome_unknown", "")] {
        let refusal = Reaction::problem(503, "unavailable", "");
        let cluster = Cluster::with_reactions([refusal, unknown, Reaction::json(r#"{"deleted":2}"#)]).await;
        let client = connect(&language, &cluster).await;
        client.fails("delete_prefix", json!({"prefix": "u:"}), "outcome_unknown").await;
        assert_eq!(cluster.seen().len(), 2);
    }
}
