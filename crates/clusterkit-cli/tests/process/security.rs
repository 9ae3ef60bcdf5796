//! Web pages, other users of the machine and holders of revoked tokens can't get at the data of a node.

use std::assert_matches;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use clusterkit::security::JoinToken;
use clusterkit_wire::grpc::kv::v1::kv_service_client::KvServiceClient;
use clusterkit_wire::grpc::kv::v1::watch_request::Target;
use clusterkit_wire::grpc::kv::v1::{Failure, WatchRequest};
use clusterkit_wire::grpc::queue::v1::queue_service_client::QueueServiceClient;
use clusterkit_wire::grpc::queue::v1::{EnqueueRequest, NewJob};

use crate::harness::{DEADLINE, NodePlan, Running, clusterkit, eventually, finish, run};
use crate::http::{ask, serves, single};
use crate::secure::{Credential, SecureCluster};

/// A gRPC call that deletes the key `k`: not compressed, 3 bytes, field 1 with one byte.
const GRPC_DELETE: &str = "\0\0\0\0\x03\x0a\x01k";

/// Sends a `POST` with exactly these headers, and returns the response.
fn post(addr: &str, target: &str, headers: &[&str], body: &str) -> String {
    let mut stream = TcpStream::connect(addr).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let (headers, length) = (headers.join("\r\n"), body.len());
    let request = format!(
        "POST {target} HTTP/1.1\r\n{headers}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).expect("sent");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("a response");
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn a_foreign_page_cannot_delete_a_key() {
    let home = tempfile::tempdir().expect("a directory");
    let options = [
        "--bootstrap",
        "--replication-factor",
        "1",
        "--partitions",
        "8",
        "--allowed-hosts",
        "a.example,b.example",
    ];
    let plan = NodePlan::new(home.path(), "node-1", &options);
    let _node = plan.start();
    serves(&plan);
    assert_eq!(ask(&plan.http, "PUT", "/v1/kv/k", &[], "kept").status(), 200);
    let check = |target: &str, headers: &[&str], body: &str, expect: &str| {
        let response = post(&plan.http, target, headers, body);
        assert!(response.contains(expect), "{headers:?}: {response}");
    };
    let (own, json) = ("host: b.example", "content-type: application/json");
    let batch = r#"{"operations":[{"op":"delete","key":"k"}]}"#;
    let grpc = "/clusterkit.kv.v1.KvService/Delete";
    let rebound = ["host: evil.example", "origin: http://evil.example", json];
    check("/v1/kv/batch", &rebound, batch, "HTTP/1.1 421");
    check(grpc, &rebound, GRPC_DELETE, "grpc-status: 7");
    let foreign = [own, "origin: http://evil.example", "content-type: text/plain"];
    check("/kv/delete?key=k", &foreign, "", "HTTP/1.1 403");
    check(grpc, &foreign, GRPC_DELETE, "grpc-status: 7");
    check("/v1/kv/batch", &[own], batch, "HTTP/1.1 415");
    assert_eq!(ask(&plan.http, "GET", "/v1/kv/k", &[], "").body, "kept");

    // The same bytes do delete the key if they come from the node's own origin.
    check(grpc, &[own, "origin: http://b.example", "content-type: text/plain"], GRPC_DELETE, "HTTP/1.1 200");
    assert_eq!(ask(&plan.http, "GET", "/v1/kv/k", &[], "").status(), 404);
}

/// Checks the permissions of `path` and everything in it. Returns the number of files.
fn check_private(path: &Path) -> usize {
    // Temporary files may be gone by now.
    let Ok(metadata) = fs::metadata(path) else { return 0 };
    assert_eq!(metadata.permissions().mode() & 0o077, 0, "{}", path.display());
    let Ok(entries) = fs::read_dir(path) else { return 1 };
    entries.map(|entry| check_private(&entry.expect("an entry").path())).sum()
}

#[test]
fn only_the_owner_has_access_to_the_data_directory() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert!(check_private(&plan.dir) >= 4, "identity, control plane, log and state");
}

#[test]
fn a_node_warns_that_a_new_founding_token_does_not_replace_the_old_one() {
    let mut cluster = SecureCluster::start(1);
    cluster.nodes[0].terminate();
    let new = finish(clusterkit(&["token", "create", "--founding"])).stdout;
    fs::write(cluster.home.path().join("founding"), new).expect("a file");
    let log = cluster.plans[0].start().wait_for("ignoring the");
    assert!(log.contains("existing tokens stay valid"), "{log}");
}

#[test]
fn streams_and_waiting_requests_end_when_their_token_loses_its_permission() {
    let mut cluster = SecureCluster::start(1);
    let check = |name: &str, revoke: &[&str]| {
        let user = cluster.user(name, "*:default:write");
        let mut watch = cluster.send(0, &user, "GET /v1/kv/watch?key=k", &[], b"");
        assert_eq!(watch.status(), 200);
        std::thread::scope(|scope| {
            let lease =
                scope.spawn(|| cluster.send(0, &user, "POST /v1/queues/q/lease?wait=60s", &[], b"").status());
            cluster.admin(revoke);
            // The response isn't `200`, whether the request has arrived before the change or after it.
            assert_matches!(lease.join().expect("no panic"), 401 | 403 | 504);
        });
        // Without the change, the stream would never end.
        drop(std::io::copy(&mut watch.body, &mut std::io::sink()));
    };
    check("ann", &["user", "delete", "ann"]);
    check("bob", &["role", "set", "of-bob", "--allow", "*:other:write"]);

    cluster.user("eve", "kv:*:read");
    let brief = Credential::Token(
        cluster.admin(&["token", "create", "--user", "eve", "--ttl", "1s"]).stdout.trim().to_owned(),
    );
    drop(std::io::copy(
        &mut cluster.send(0, &brief, "GET /v1/kv/watch?key=k", &[], b"").body,
        &mut std::io::sink(),
    ));
    assert_eq!(cluster.send(0, &brief, "GET /v1/kv/k", &[], b"").status(), 401);

    cluster.admin(&["queue", "enqueue", "orders", "x"]);
    cluster.admin(&["queue", "purge", "orders", "--yes"]);
    cluster.send(
        0,
        &cluster.user("ops", "cluster:*:admin"),
        "POST /v1/nodes/node-1/drain?dry_run=true",
        &[],
        b"",
    );
    let json = ["content-type: application/json"];
    cluster.send(
        0,
        &cluster.user("max", "cluster:*:admin"),
        "POST /v1/nodes/node-9/remove",
        &json,
        br#"{"force":true}"#,
    );
    let log = cluster.nodes[0].wait_for("remove node-9 by force");
    let audit: Vec<_> = log.lines().filter(|line| line.contains("clusterkit::audit")).collect();
    for parts in [
        ["user founder", "DELETE /v1/users/ann"],
        ["user founder", "queue.change orders Purge"],
        ["user ops", "/drain?dry_run=true"],
        ["user max", "remove node-9 by force"],
        ["proposing", "*:other:write"],
        ["changed", "*:other:write"],
        ["denied", "GET /v1/kv/k"],
    ] {
        assert!(
            audit.iter().any(|line| parts.iter().all(|part| line.contains(part))),
            "{parts:?} in {audit:#?}"
        );
    }
    assert!(!log.contains("ck_") && !log.contains("ckf_"), "the log has no token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grpc_watch_ends_as_unauthenticated_when_its_token_is_revoked() {
    let cluster = SecureCluster::start(1);
    let Credential::Token(token) = cluster.user("ann", "kv:*:read") else { panic!("a token") };
    let mut request =
        tonic::Request::new(WatchRequest { target: Some(Target::Prefix("k".into())), ..Default::default() });
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("a header"));
    let mut client = KvServiceClient::new(crate::grpc::channel(&cluster.plans[0]).await);
    let mut watch = client.watch(request).await.expect("a watch").into_inner();
    watch.message().await.expect("the first position");
    cluster.admin(&["user", "delete", "ann"]);
    let status =
        tokio::time::timeout(DEADLINE, watch.message()).await.expect("in time").expect_err("the end");
    assert!(
        status.code() == tonic::Code::Unauthenticated && status.message().contains("revoked"),
        "{status}"
    );
}

/// A copy of a partition is repeated after a broken stream, but not after `UNAUTHENTICATED`.
#[test]
fn a_grpc_stream_of_a_node_breaks_off_when_its_ca_is_retired() {
    let cluster = SecureCluster::start(1);
    let request = "POST /clusterkit.cluster.v1.ClusterService/WatchTopology";
    let mut watch =
        cluster.send(0, &cluster.node_certificate(), request, &["content-type: application/grpc"], &[0; 5]);
    assert!(watch.head.contains("chunked"), "{}", watch.head);
    cluster.admin(&["ca", "rotate"]);
    let mut chunks = Vec::new();
    drop(watch.body.read_to_end(&mut chunks));
    assert!(!chunks.is_empty() && !chunks.ends_with(b"\r\n0\r\n\r\n"), "the stream has ended in order");
}

#[test]
fn a_client_that_tries_a_token_and_hangs_up_is_in_the_audit_log() {
    let cluster = SecureCluster::start(1);
    eventually("the denial", || {
        send_and_hang_up(&cluster, "GET /v1/kv/probe", "ck_guess");
        find_audit_line(&cluster, &["GET /v1/kv/probe", "abandoned_with_unknown_token"])
    });
}

#[test]
fn a_token_in_a_url_is_hidden_in_the_audit_log() {
    let cluster = SecureCluster::start(1);
    let Credential::Token(token) = cluster.user("ann", "kv:*:read") else { panic!("a token") };
    for kind in ["users", "tokens"] {
        cluster.send(0, &cluster.founder(), &format!("DELETE /v1/{kind}/{token}"), &[], b"");
    }
    eventually("the request", || find_audit_line(&cluster, &["DELETE /v1/tokens/[hidden token] from"]));
    assert!(!cluster.nodes[0].stdout().contains(&token));
}

#[test]
fn a_token_in_place_of_a_name_is_hidden_in_the_audit_log() {
    let cluster = SecureCluster::start(1);
    let reader = cluster.user("ann", "kv:*:read");
    let Credential::Token(token) = &reader else { panic!("a token") };
    for credential in [&cluster.founder(), &reader] {
        cluster.command(0, credential, &["queue", "pause", token]);
        cluster.command(0, credential, &["queue", "pause", "mail", "--ns", token]);
    }
    let (removal, json) = (format!("POST /v1/nodes/{token}/remove"), "content-type: application/json");
    cluster.send(0, &cluster.founder(), &removal, &[json], br#"{"force":true}"#);
    for parts in [
        ["allowed", "queue.configure [hidden token]"],
        ["allowed", "queue.configure mail"],
        ["denied", "queue.configure [hidden token]"],
        ["denied", "queue:[hidden token]:admin"],
        ["allowed", "remove [hidden token] by force"],
    ] {
        eventually(parts[1], || find_audit_line(&cluster, &parts));
    }
    assert!(!cluster.nodes[0].stdout().contains(token));
}

#[test]
fn a_secret_in_place_of_a_file_name_or_an_id_is_not_printed() {
    let home = tempfile::tempdir().expect("a directory");
    let token = run(&["token", "create", "--founding"]).stdout.trim().to_owned();
    let key = "--tls-key=-----BEGIN PRIVATE KEY-----\nckf_\n-----END PRIVATE KEY-----\n";
    let serve = |more: &[&str]| NodePlan::new(home.path(), "node-1", more).command();
    let ca = home.path().join("ca.pem");
    fs::write(&ca, token.parse::<JoinToken>().expect("a token").authority_pem().expect("a CA"))
        .expect("a file");
    let ca = ca.to_str().expect("text");
    for (command, part) in [
        (clusterkit(&["token", "revoke", &token]), "not its id"),
        (clusterkit(&["kv", "scan", "--token-file", &token]), "cannot read [hidden token]"),
        (serve(&["--join-token-file", &token]), "cannot read [hidden token]"),
        (serve(&[key, "--tls-cert", ca, "--tls-ca", ca]), "[hidden private key]"),
    ] {
        let finished = finish(command);
        assert!(finished.stderr.contains(part) && !format!("{finished:?}").contains("ckf_"), "{finished:?}");
    }
}

#[test]
fn a_change_whose_token_is_not_confirmed_is_in_the_audit_log_with_its_user() {
    let mut cluster = SecureCluster::start(2);
    let user = cluster.user("ann", "kv:*:read");
    let Credential::Token(token) = &user else { panic!("a token") };
    eventually("the token", || (cluster.command(0, &user, &["kv", "scan"]).code == Some(0)).then_some(()));
    cluster.nodes[1].kill();
    eventually("the refusal", || {
        cluster.send(0, &user, "DELETE /v1/users/bob", &[], b"");
        find_audit_line(&cluster, &["user ann", "DELETE /v1/users/bob", "no_controller"])
    });
    eventually("the abandoned request", || {
        send_and_hang_up(&cluster, "DELETE /v1/users/eve", token);
        find_audit_line(&cluster, &["user ann", "DELETE /v1/users/eve", "abandoned_before_confirmation"])
    });
}

/// Sends a request to the first node, and gives up before the node has finished checking the token.
fn send_and_hang_up(cluster: &SecureCluster, line: &str, token: &str) {
    let mut stream = TcpStream::connect(&cluster.plans[0].http).expect("a connection");
    let request = format!("{line} HTTP/1.1\r\nauthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("sent");
    stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    drop(stream.read(&mut [0]));
}

/// Returns a line with all `parts` from the audit log of the first node.
fn find_audit_line(cluster: &SecureCluster, parts: &[&str]) -> Option<String> {
    let log = cluster.nodes[0].stdout();
    let mut audit = log.lines().filter(|line| line.contains("clusterkit::audit"));
    audit.find(|line| parts.iter().all(|part| line.contains(part))).map(str::to_owned)
}

#[test]
fn a_watch_with_a_token_for_keys_alone_continues_at_another_node() {
    let mut cluster = SecureCluster::start(3);
    let user = cluster.user("ann", "kv:*:read");
    for node in 0..3 {
        eventually("the token", || {
            (cluster.command(node, &user, &["kv", "scan"]).code == Some(0)).then_some(())
        });
    }
    let Credential::Token(token) = user else { panic!("a token") };
    let mut command =
        clusterkit(&["kv", "watch", "--key", "k", "--url", &format!("http://{}", cluster.plans[2].http)]);
    command.env("CK_TOKEN", token);
    let mut watch = Running::start(command, cluster.home.path(), "watch");
    eventually("the first change", || {
        cluster.admin(&["kv", "put", "k", "v"]);
        watch.stdout().contains("put ").then_some(())
    });
    cluster.nodes[2].kill();
    eventually("another node", || (watch.ended().is_some() || !watch.stderr().is_empty()).then_some(()));
    assert!(watch.stderr().starts_with("the watch continues at "), "{}", watch.stderr());
}

#[test]
fn the_metrics_say_when_the_certificates_expire() {
    let cluster = SecureCluster::start(1);
    let mut response = cluster.send(0, &cluster.user("ann", "cluster:*:read"), "GET /metrics", &[], b"");
    let metrics = std::io::read_to_string(&mut response.body).expect("text");
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    for port in ["node", "public"] {
        let name = format!("clusterkit_certificate_expiry_timestamp_seconds{{port=\"{port}\"}} ");
        let at: u64 = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).expect(&name);
        assert!((29..=30).contains(&((at - now) / 86_400)), "{at}");
    }
}

#[test]
fn a_request_through_a_proxy_on_the_same_machine_is_not_trusted() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(ask(&plan.http, "GET", "/v1/users", &[], "").status(), 200);
    for header in [
        "forwarded: for=192.0.2.1",
        "x-forwarded-for: 192.0.2.1",
        "x-real-ip: 192.0.2.1",
        "authorization: Basic YTpi",
    ] {
        let refused = ask(&plan.http, "GET", "/v1/users", &[header], "");
        assert_eq!((refused.status(), refused.header("www-authenticate")), (401, Some("Bearer")), "{header}");
    }
}

#[test]
fn concurrent_commands_lose_no_context() {
    let home = tempfile::tempdir().expect("a directory");
    let run = |args: &[&str]| {
        let mut command = clusterkit(args);
        command.env("XDG_CONFIG_HOME", home.path());
        finish(command)
    };
    std::thread::scope(|scope| {
        for number in 0..16 {
            scope.spawn(move || {
                run(&["context", "add", &format!("added-{number}"), "--url", "http://127.0.0.1:1"])
            });
        }
    });
    assert_eq!(run(&["context", "list"]).stdout.matches("added-").count(), 16);
}

#[test]
fn a_linked_file_of_contexts_stays_a_link() {
    let home = tempfile::tempdir().expect("a directory");
    fs::create_dir(home.path().join("clusterkit")).expect("a directory");
    let link = home.path().join("clusterkit/contexts.toml");
    std::os::unix::fs::symlink("../target.toml", link).expect("a link");
    // The first command creates the target of the link, and the second replaces it.
    for name in ["first", "second"] {
        let mut command = clusterkit(&["context", "add", name, "--url", "http://127.0.0.1:1"]);
        command.env("XDG_CONFIG_HOME", home.path());
        assert_eq!(finish(command).code, Some(0));
        assert!(fs::read_to_string(home.path().join("target.toml")).expect("the target").contains(name));
    }
}

#[test]
fn the_token_of_the_current_context_is_private_and_not_sent_to_another_url() {
    let cluster = SecureCluster::start(1);
    let (home, url) = (cluster.home.path(), format!("https://{}", cluster.plans[0].http));
    let Credential::Token(token) = cluster.user("ann", "*:*:read") else { unreachable!("users have tokens") };
    fs::write(home.join("ann.token"), token).expect("a file");
    fs::write(home.join("ca.pem"), cluster.admin(&["ca", "show"]).stdout).expect("a file");
    let run = |args: &[&str]| {
        let mut command = clusterkit(args);
        command.current_dir(home).env("XDG_CONFIG_HOME", home);
        finish(command)
    };
    assert_eq!(
        run(&["context", "add", "prod", "--url", &url, "--ca", "ca.pem", "--token-file", "ann.token"]).code,
        Some(0)
    );
    assert_eq!(check_private(&home.join("clusterkit")), 1);
    assert!(!run(&["context", "list", "--json"]).stdout.contains("ck_"));
    // The client has only the certificate of the first CA.
    cluster.admin(&["ca", "rotate"]);
    assert_eq!(run(&["kv", "scan"]).code, Some(0));
    let mut named = clusterkit(&["kv", "scan", "--context", "prod"]);
    named.env("XDG_CONFIG_HOME", home).env("CK_URL", "http://127.0.0.1:1").env("CK_TOKEN", "ck_other");
    assert_eq!(finish(named).code, Some(0), "a named context hides the environment");
    run(&["kv", "scan", "--url", &url, "--ca", "ca.pem"]).assert_refused(1, "no token");
    assert!(run(&["kv", "scan", "--url", &url, "--token-file", "ann.token"]).stderr.contains("ca show"));
    run(&["kv", "scan", "--context", "test"]).assert_refused(2, "there is no context \"test\"");
    run(&["kv", "scan", "--context", ""]).assert_refused(2, "the value is empty");
    run(&["queue", "worker", "mail", "--exec", " "]).assert_refused(2, "the value is empty");
}

#[test]
fn a_rotation_replaces_only_the_rotated_ca_in_a_context() {
    let [prod, test] = [(); 2].map(|()| SecureCluster::start(1));
    let home = prod.home.path();
    let run = |line: &str| {
        let mut command = clusterkit(&Vec::from_iter(line.split(' ')));
        command.current_dir(home).env("XDG_CONFIG_HOME", home);
        finish(command)
    };
    let [prod_to, test_to] = [&prod, &test].map(|cluster| {
        format!(
            "--url https://{} --token-file {}/founding",
            cluster.plans[0].http,
            cluster.home.path().display()
        )
    });
    let is_replaced = |line: &str| {
        let rotated = run(line);
        assert_eq!(rotated.code, Some(0), "{rotated:?}");
        rotated.stderr.contains("has the new certificate")
    };
    // Without padding, the base64 of two certificates is valid as a whole.
    let own = prod.admin(&["ca", "show"]).stdout;
    fs::write(home.join("two.pem"), format!("-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n{own}"))
        .expect("a file");
    run(&format!("context add prod {prod_to}"));
    run(&format!("context add two {prod_to} --ca two.pem"));
    assert!(!is_replaced(&format!("ca rotate --context prod {test_to}")));
    assert!(!is_replaced("ca rotate --context two"));
    assert!(is_replaced("ca rotate --context prod"));
    assert_eq!(run("kv scan --context prod").code, Some(0));
    run("kv scan --ca missing.pem").assert_refused(2, "cannot read missing.pem");
    run(&format!("context add  {prod_to}")).assert_refused(2, "the value is empty");
}

/// A shell passes `--token-file <(command)` as a pipe, which can be read only once.
#[test]
fn listings_read_their_token_only_once() {
    let cluster = SecureCluster::start(1);
    let (home, url) = (cluster.home.path(), format!("https://{}", cluster.plans[0].http));
    let Credential::Token(token) = cluster.user("ann", "*:*:admin") else {
        unreachable!("users have tokens")
    };
    fs::write(home.join("ca.pem"), cluster.admin(&["ca", "show"]).stdout).expect("a file");
    for noun in ["role", "user", "token"] {
        let (reader, mut writer) = std::io::pipe().expect("a pipe");
        writer.write_all(token.as_bytes()).expect("written");
        drop(writer);
        let mut list =
            clusterkit(&[noun, "list", "--url", &url, "--ca", "ca.pem", "--token-file", "/dev/stdin"]);
        list.current_dir(home).stdin(reader);
        let listed = finish(list);
        assert_eq!(listed.code, Some(0), "{listed:?}");
    }
}

/// The producer of the token may have failed. The command must not continue with other credentials, or with none.
#[test]
fn an_empty_token_on_standard_input_is_refused() {
    let home = tempfile::tempdir().expect("a directory");
    for line in ["context add prod", "kv del k"] {
        let mut command = clusterkit(&Vec::from_iter(line.split(' ')));
        command.args(["--url", "127.0.0.1:1", "--token-file", "-"]).env("XDG_CONFIG_HOME", home.path());
        finish(command).assert_refused(2, "standard input has no token");
    }
}

#[test]
fn unread_responses_use_up_only_the_share_of_their_client() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(ask(&plan.http, "PUT", "/v1/kv/large", &[], &"x".repeat(4 << 20)).status(), 200);
    // The response is larger than the buffers of a socket.
    let body = format!(r#"{{"operations":[{}]}}"#, [r#"{"op":"get","key":"large"}"#; 7].join(","));
    let request = format!(
        "POST /v1/kv/batch HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let begin = || {
        let (mut stream, mut status) = (TcpStream::connect(&plan.http).expect("a connection"), [0; 12]);
        stream
            .write_all(request.as_bytes())
            .and_then(|()| stream.read_exact(&mut status))
            .expect("a response");
        status.ends_with(b"200").then_some(stream)
    };
    let unread: Vec<_> = std::iter::from_fn(begin).take(8).collect();
    assert!((1..=4).contains(&unread.len()), "{} responses of at least 28 MiB", unread.len());
    assert_eq!(ask(&plan.http, "GET", "/livez", &[], "").status(), 200);
    // The client would repeat a batch that is refused as a whole, and count twice.
    let mixed = body.replacen('[', r#"[{"op":"incr","key":"n"},"#, 1);
    let response = ask(&plan.http, "POST", "/v1/kv/batch", &[], &mixed);
    assert_eq!(response.json()["results"][0]["number"], 1);
    drop(unread);
    crate::harness::eventually("the memory is free", begin);
}

/// Writes a PEM file, and returns its path.
fn write_pem(home: &tempfile::TempDir, name: &str, label: &str, der: &[u8]) -> String {
    let (file, text) = (home.path().join(name), clusterkit_api::text::to_base64(der));
    fs::write(&file, format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")).expect("a file");
    file.display().to_string()
}

#[test]
fn node_and_client_report_an_expired_certificate() {
    let home = tempfile::tempdir().expect("a directory");
    let signing_key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a valid name");
    params.not_after = rcgen::date_time_ymd(1980, 1, 1);
    let expired = params.self_signed(&signing_key).expect("a certificate");
    let certificate = write_pem(&home, "own.pem", "CERTIFICATE", expired.der());
    let key = write_pem(&home, "key.pem", "PRIVATE KEY", &signing_key.serialize_der());
    let options = [
        "--bootstrap",
        "--partitions=1",
        "--replication-factor=1",
        "--public-cert",
        &certificate,
        "--public-key",
        &key,
    ];
    let plan = NodePlan::new(home.path(), "node-1", &options);
    let mut node = plan.start();
    serves(&plan);
    let url = format!("https://{}", plan.http.replace("127.0.0.1", "localhost"));
    let status = crate::harness::run(&["status", "--url", &url, "--ca", &certificate]);
    assert!(status.stderr.contains("renew the node's certificate"), "{status:?}");
    let log = node.wait_for("certificate has expired");
    assert_eq!(log.matches("certificate has expired").count(), 1, "{log}");
}

#[test]
fn a_node_warns_if_tls_handshakes_with_a_member_keep_failing() {
    let mut cluster = SecureCluster::start(2);
    cluster.nodes[1].kill();
    // A node of another CA takes the address of the member.
    let options = ["--bootstrap", "--trust-local=false", "--replication-factor=1"];
    let stranger = NodePlan::new(cluster.home.path(), "stranger", &options);
    let _stranger = NodePlan { node: cluster.plans[1].node.clone(), ..stranger }.start();
    let log = cluster.nodes[0].wait_for("handshakes with a node keep failing");
    assert!(log.contains("the other node's certificate is of another CA"), "{log}");
}

#[test]
fn nodes_form_a_cluster_with_the_certificates_of_the_operator() {
    let home = tempfile::tempdir().expect("a directory");
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "CA of the operator");
    let ca = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().expect("a key"))
        .expect("a CA");
    let ca_file = write_pem(&home, "ca.pem", "CERTIFICATE", ca.der());
    let options = ["--cluster-name=own", "--partitions=1", "--replication-factor=2", "--tls-ca", &ca_file];
    let mut plans = crate::harness::plans(&home, 2, &options);
    for NodePlan { id, more, .. } in &mut plans {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
        let uri = format!("spiffe://own/node/{id}").try_into().expect("a URI");
        params.subject_alt_names.push(rcgen::SanType::URI(uri));
        let certificate = params.signed_by(&key, &ca).expect("a certificate");
        let certificate = write_pem(&home, &format!("{id}.pem"), "CERTIFICATE", certificate.der());
        let key = write_pem(&home, &format!("{id}.key"), "PRIVATE KEY", &key.serialize_der());
        more.extend([format!("--tls-cert={certificate}"), format!("--tls-key={key}")]);
    }
    let _nodes = crate::harness::formed(&plans);
    let status =
        crate::harness::run(&["status", "--url", &format!("https://{}", plans[0].http), "--ca", &ca_file]);
    assert!(status.stdout.contains("node-2"), "{status:?}");
}

#[test]
fn the_public_port_presents_the_certificate_of_the_operator() {
    let home = tempfile::tempdir().expect("a directory");
    let write = |name, label, der: &[u8]| write_pem(&home, name, label, der);
    let [own, other] = [(); 2].map(|()| {
        rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()])
            .expect("a certificate")
    });
    let certificate = write("own.pem", "CERTIFICATE", own.cert.der());
    let key = write("key.pem", "PRIVATE KEY", &own.signing_key.serialize_der());
    let options =
        ["--bootstrap", "--replication-factor=1", "--public-cert", &certificate, "--public-key", &key];
    let plan = NodePlan::new(home.path(), "node-1", &options);
    let _node = plan.start();
    serves(&plan);
    let url = format!("https://{}", plan.http.replace("127.0.0.1", "localhost"));
    let status = |ca: &str| crate::harness::run(&["status", "--url", &url, "--ca", ca]);
    assert!(status(&certificate).stdout.contains("node-1"));
    assert!(status(&write("other.pem", "CERTIFICATE", other.cert.der())).stderr.contains("certificate"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_with_too_many_values_are_refused_before_they_are_decoded() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let list = format!("[{}{{}}]", "{},".repeat(100_000));
    let headers = ["content-type: application/json", "x-amz-target: AmazonSQS.SendMessageBatch"];
    for (path, field) in [
        ("/v1/queues/q/enqueue/batch", "jobs"),
        ("/v1/kv/batch", "operations"),
        ("/v1/graph/operations", "payload"),
        ("/v1/graph/query", "find"),
        ("/sqs", "Entries"),
    ] {
        let problem = ask(&plan.http, "POST", path, &headers, &format!(r#"{{"{field}":{list}}}"#)).body;
        assert!(problem.contains("too many values"), "{path}: {problem}");
    }
    let job = format!(r#"{{"payload":{list}}}"#);
    assert_eq!(ask(&plan.http, "POST", "/v1/queues/q/enqueue", &headers, &job).status(), 200);

    let mut client = QueueServiceClient::new(crate::grpc::channel(&plan).await);
    let request =
        EnqueueRequest { queue: "q".into(), jobs: vec![NewJob::default(); 100_000], ..Default::default() };
    let status = client.enqueue(request).await.expect_err("too many jobs");
    assert!(
        status.code() == tonic::Code::OutOfRange && status.message().contains("too many values"),
        "{status}"
    );
    assert!(Failure::from_status(&status).is_some_and(|failure| !failure.maybe_written));
    let request = EnqueueRequest { queue: "q".repeat(16 << 20), ..Default::default() };
    assert_eq!(client.enqueue(request).await.expect_err("too many bytes").code(), tonic::Code::OutOfRange);
}

#[test]
fn a_node_that_has_missed_a_revocation_does_not_change_the_cluster() {
    let mut cluster = SecureCluster::start(3);
    cluster.admin(&["user", "set", "ann", "--role", "admin"]);
    let token =
        Credential::Token(cluster.admin(&["token", "create", "--user", "ann"]).stdout.trim().to_owned());
    assert_eq!(cluster.command(2, &token, &["status", "--wait", "healthy"]).code, Some(0));
    eventually("three voters", || {
        let status = cluster.admin(&["node", "list"]).stdout;
        (status.matches("voter").count() == 2 && status.contains("controller")).then_some(())
    });
    // In an orderly stop, the node stores the token.
    cluster.nodes[2].terminate();
    cluster.admin(&["user", "delete", "ann"]);
    cluster.nodes.iter_mut().for_each(Running::kill);
    cluster.nodes[2] = cluster.plans[2].start();
    let drain = || cluster.command(2, &token, &["node", "drain", "node-2", "--no-wait"]);
    eventually("a node without a majority", || (drain().code == Some(1)).then_some(()));
    let _majority = cluster.plans[0].start();
    eventually("the refusal of the token", || {
        let refused = drain();
        assert_ne!(refused.code, Some(0), "{refused:?}");
        refused.stderr.contains("revoked").then_some(())
    });
}

#[test]
fn a_drained_node_accepts_the_command_to_rejoin_with_a_token() {
    let mut cluster = SecureCluster::start(2);
    cluster.admin(&["node", "drain", "node-2"]);
    cluster.nodes[1].wait();
    cluster.nodes[1] = cluster.plans[1].start();
    let rejoin = || cluster.command(1, &cluster.founder(), &["node", "rejoin", "node-2"]).code;
    eventually("the command to succeed", || (rejoin() == Some(0)).then_some(()));
}

#[test]
fn an_access_key_that_is_revoked_during_the_upload_is_refused() {
    let cluster = SecureCluster::start(1);
    cluster.user("ann", "*:default:write");
    let created = cluster.admin(&["token", "create", "--user", "ann", "--aws"]).stdout;
    let key = created.lines().find_map(|line| line.strip_prefix("AWS_ACCESS_KEY_ID=")).expect("a key");
    let mut stream = TcpStream::connect(&cluster.plans[0].http).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let head = format!(
        "POST /sqs HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\
         authorization: AWS4-HMAC-SHA256 Credential={key}/scope, SignedHeaders=host, Signature=00\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("sent");
    // The node asks for the body once it has found the key.
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 100");
    cluster.admin(&["user", "delete", "ann"]);
    stream.write_all(b"{}").expect("sent");
    let response = std::io::read_to_string(stream).expect("a response");
    assert!(response.contains("revoked"), "{response}");
}
