//! What a node and the command line do for a load balancer or another proxy between them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use serde_json::{Value, json};

use crate::harness::{DEADLINE, eventually, formed, plans, run};
use crate::http::{Reply, ask, single};
use crate::transfer::request;

/// Returns the address of a proxy that responds to one request with a status, and with headers that end in a line break.
fn proxy(status: u16, headers: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        let mut stream = listener.accept()?.0;
        request(&stream)?;
        write!(stream, "HTTP/1.1 {status} \r\n{headers}content-length: 2\r\n\r\n{{}}")
    });
    addr
}

#[test]
fn a_write_that_times_out_in_a_proxy_may_have_taken_effect() {
    for status in [408, 504] {
        let failed = run(&["kv", "incr", "k", "--url", &proxy(status, "")]);
        failed.assert_refused(3, "may have taken effect");
        failed.assert_refused(3, &format!("status {status}"));
    }
}

#[test]
fn a_successful_write_whose_headers_a_proxy_has_removed_may_have_taken_effect() {
    run(&["kv", "incr", "k", "--url", &proxy(200, "")]).assert_refused(3, "may have taken effect");
}

#[test]
fn a_read_with_the_method_post_is_not_reported_as_a_write() {
    for command in [&["graph", "walk", "a"][..], &["node", "drain", "a", "--dry-run"]] {
        run(&[command, &["--url", &proxy(502, "")]].concat())
            .assert_refused(3, "status 502; if it is a proxy");
    }
}

#[test]
fn the_error_of_a_proxy_is_reported_with_its_status() {
    run(&["kv", "get", "k", "--url", &proxy(502, "")]).assert_refused(3, "status 502; if it is a proxy");
    run(&["kv", "put", "k", "v", "--url", &proxy(413, "")]).assert_refused(3, "status 413; if it is a proxy");
}

/// A proxy that normalizes paths turns `/v1/kv/%2E` into `/v1/kv`, which lists keys.
#[test]
fn the_response_of_another_route_is_not_printed_as_a_value() {
    run(&["kv", "get", ".", "--url", &proxy(200, "ck-topology: 1\r\n")]).assert_refused(1, "is not a value");
}

/// Otherwise a failure between the two requests would lose the only copy of the token.
#[test]
fn the_command_line_reads_the_topology_before_it_creates_a_join_token() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    let first_line = thread::spawn(move || BufReader::new(listener.accept()?.0).lines().next().transpose());
    run(&["token", "create", "--join", "--url", &addr]);

    let first_line = first_line.join().expect("no panic").expect("a connection").expect("a request");
    assert!(first_line.starts_with("GET /v1/topology"), "{first_line}");
}

#[test]
fn event_streams_ask_proxies_not_to_buffer_them() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let is_unbuffered = |route: &str| {
        let mut stream = TcpStream::connect(&plan.http).expect("a connection");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        write!(stream, "{route} HTTP/1.0\r\ncontent-length: 0\r\n\r\n").expect("sent");
        let lines = BufReader::new(stream).lines().map(|line| line.expect("a header"));
        lines.take_while(|line| !line.is_empty()).any(|line| line == "x-accel-buffering: no")
    };
    let routes = ["GET /v1/events", "GET /v1/kv/watch?key=k", "POST /v1/kv/watch?key=k", "GET /v1/kv"];
    assert_eq!(routes.map(is_unbuffered), [true, true, true, false]);
}

#[test]
fn the_url_of_a_queue_has_the_scheme_that_the_client_used_with_its_proxy() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let check = |forwarded: &str, scheme: &str| {
        let headers = ["x-amz-target: AmazonSQS.CreateQueue", forwarded];
        let created = ask(&plan.http, "POST", "/sqs", &headers, r#"{"QueueName":"q"}"#).json();
        assert_eq!(created["QueueUrl"], format!("{scheme}://{}/sqs/default/q", plan.http), "{forwarded}");
    };
    check("x-forwarded-proto: https", "https");
    check("x-forwarded-proto: https, http", "https");
    check("x-forwarded-proto: http", "http");
    check("x-forwarded-proto: ftp", "http");
    check("accept: */*", "http");
}

/// Sends a request on a persistent connection.
fn post(connection: &mut BufReader<TcpStream>, target: &str, body: &Value) -> Reply {
    let body = body.to_string();
    let headers =
        format!("host: localhost\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    let request = format!("POST {target} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    connection.get_mut().write_all(request.as_bytes()).expect("sent");
    let lines = connection.lines().map(|line| line.expect("a header") + "\n");
    let mut reply = Reply { head: lines.take_while(|line| line != "\n").collect(), body: String::new() };
    let length = reply.header("content-length").and_then(|length| length.parse().ok()).expect("a length");
    connection.take(length).read_to_string(&mut reply.body).expect("a body");
    reply
}

#[test]
fn a_node_that_is_cut_off_asks_clients_of_failed_batches_to_reconnect() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "4"]);
    let mut nodes = formed(&plans);
    let job = eventually("a job", || {
        ask(&plans[0].http, "POST", "/v1/queues/q/push", &[], "job").json().get("job_id").cloned()
    });
    nodes[1].kill();
    nodes[2].kill();
    for (path, body) in [
        ("/v1/kv/batch", json!({"operations": [{"op": "put", "key": "k", "value": "v"}]})),
        ("/v1/ack/batch", json!({"jobs": [{"job_id": job, "lease_id": "1"}]})),
    ] {
        let stream = TcpStream::connect(&plans[0].http).expect("a connection");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        let mut connection = BufReader::new(stream);
        let last = eventually("a response with `connection: close`", || {
            let reply = post(&mut connection, &format!("{path}?timeout=100ms"), &body);
            (reply.header("connection") == Some("close")).then_some(reply)
        });
        assert_eq!(last.status(), 200, "{}", last.body);
    }
}
