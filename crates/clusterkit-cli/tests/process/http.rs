//! A simple HTTP client over plain sockets, and a single node for tests of the HTTP interface.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::harness::{DEADLINE, NodePlan, Running, eventually};

/// Starts a cluster of one node, and waits until it accepts requests for keys.
pub(crate) fn single(home: &tempfile::TempDir) -> (NodePlan, Running) {
    let plan = NodePlan::new(
        home.path(),
        "node-1",
        &["--bootstrap", "--replication-factor", "1", "--partitions", "8"],
    );
    let node = plan.start();
    plan.wait_until("healthy");
    serves(&plan);
    (plan, node)
}

/// Waits until a node accepts requests for keys, which is shortly after it has joined.
pub(crate) fn serves(plan: &NodePlan) {
    eventually("keys are served", || {
        plan.ask(&["kv", "get", "none"]).stderr.contains("there is no such key").then_some(())
    });
}

/// The response of a node.
pub(crate) struct Reply {
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Reply {
    pub(crate) fn status(&self) -> u16 {
        self.head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status")
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.into_iter().find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}

/// Sends a request. Each element of `headers` is a header line. A body that begins with `{` is JSON, unless a header
/// says otherwise.
pub(crate) fn ask(addr: &str, method: &str, target: &str, headers: &[&str], body: &str) -> Reply {
    try_ask(addr, method, target, headers, body).expect("a response")
}

/// Like [`ask`], but returns an error if the node is not reachable.
pub(crate) fn try_ask(
    addr: &str,
    method: &str,
    target: &str,
    headers: &[&str],
    body: &str,
) -> io::Result<Reply> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let is_json = body.starts_with('{') && !headers.iter().any(|header| header.starts_with("content-type"));
    let json = is_json.then_some(&"content-type: application/json");
    let headers: String = headers.iter().chain(json).map(|header| format!("{header}\r\n")).collect();
    let head = format!(
        "{method} {target} HTTP/1.0\r\nhost: {addr}\r\n{headers}content-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all((head + body).as_bytes())?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply)?;
    let reply = String::from_utf8_lossy(&reply);
    let (head, body) = reply.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(Reply { head: head.to_owned(), body: body.to_owned() })
}
