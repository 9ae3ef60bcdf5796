//! Web pages and other users of the machine can't get at the data of a node.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::harness::{DEADLINE, NodePlan};
use crate::http::{ask, serves, single};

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
