//! Keys that are written once. In the end, each must have its value and the version that its client
//! received.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde_json::json;

use super::client::Client;
use super::outcome::{self, WriteOutcome};
use super::{LedgerResult, LoadState, Pace};
use crate::failure::Failure;
use crate::http::{Connection, Request, RequestError, Response};
use crate::limits::{ANSWER_TIMEOUT, COPIES_MAX, HEAL_TIMEOUT, PAGE_KEYS, REQUEST_TIMEOUT, RETRY_PAUSE};

/// Number of puts in a batch.
pub(super) const BATCH: u32 = 20;
/// Number of keys per client that are read from each node's own replicas.
const COPIES_PER_WRITER: usize = 100;
/// Maximum number of attempts to read a page.
const TRIES_MAX: u32 = 100;

/// The outcome of a put, as far as the client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Put {
    Acknowledged { version: u64 },
    Refused,
    Unknown,
}

/// All puts of a client, by number.
#[derive(Debug)]
pub(super) struct Puts {
    writer: u32,
    puts: Vec<Put>,
}

#[derive(Deserialize)]
struct Results {
    results: Vec<OneResult>,
}

#[derive(Deserialize)]
struct OneResult {
    version: Option<u64>,
    error: Option<OneError>,
}

#[derive(Deserialize)]
struct OneError {
    code: String,
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Entry>,
    next_cursor: Option<String>,
}

#[derive(Deserialize)]
struct Entry {
    key: String,
    #[serde(flatten)]
    found: Found,
}

/// The value and version of a key in the end.
#[derive(Debug, Clone, Deserialize)]
struct Found {
    version: u64,
    /// A missing value is treated like a wrong one.
    #[serde(default)]
    value_base64: String,
}

pub(super) fn run(mut client: Client, writer: u32, mut pace: Pace) -> Puts {
    let mut puts = Puts { writer, puts: Vec::new() };
    let target = format!("/v1/kv/batch?timeout={}ms", REQUEST_TIMEOUT.as_millis());
    let headers = [("content-type", "application/json")];
    while !client.traffic.is_over() {
        pace.wait();
        let body = puts.next_batch();
        let request = Request { method: "POST", target: &target, headers: &headers, body: body.as_bytes() };
        let answer = client.ask(&request);
        if answer.as_ref().is_err_and(|silence| *silence == RequestError::Unsent) {
            continue;
        }
        let outcomes = puts_of(&client, answer.as_ref());
        let written = outcomes.iter().filter(|put| matches!(put, Put::Acknowledged { .. })).count();
        client.note_written(written as u64);
        puts.puts.extend(outcomes);
    }
    puts
}

impl Puts {
    /// Returns true if no put was acknowledged.
    pub(super) fn is_idle(&self) -> bool {
        !self.puts.iter().any(|put| matches!(put, Put::Acknowledged { .. }))
    }

    fn next_batch(&self) -> String {
        let first = self.puts.len();
        let put = |number: usize| {
            let key = format!("p{}.{number}", self.writer);
            json!({ "op": "put", "value": key, "key": key })
        };
        let operations: Vec<_> = (first..first + BATCH as usize).map(put).collect();
        json!({ "operations": operations }).to_string()
    }
}

fn puts_of(client: &Client, answer: Result<&Response, &RequestError>) -> Vec<Put> {
    let all = |put| vec![put; BATCH as usize];
    let Ok(answer) = answer else { return all(Put::Unknown) };
    let results = answer.json::<Results>().filter(|_| answer.is_ok());
    match results.filter(|parsed| parsed.results.len() == BATCH as usize) {
        Some(parsed) => parsed.results.iter().map(|result| put_of(client, result)).collect(),
        None => all(refusal(client, &answer.code())),
    }
}

fn put_of(client: &Client, result: &OneResult) -> Put {
    match (result.version, &result.error) {
        (Some(version), None) => Put::Acknowledged { version },
        (_, Some(error)) => refusal(client, &error.code),
        (None, None) => refusal(client, ""),
    }
}

fn refusal(client: &Client, code: &str) -> Put {
    match outcome::of_code(code) {
        WriteOutcome::UnexpectedError => {
            client.traffic.find(format!("unexpected response to a batch of puts: `{code}`"));
            Put::Unknown
        }
        WriteOutcome::Unknown => Put::Unknown,
        WriteOutcome::Unwritten => Put::Refused,
    }
}

/// Compares the data in the cluster with the responses that clients received.
pub(super) fn check(client: &mut Client, all: &[Puts], sum: &mut LedgerResult) -> Result<(), Failure> {
    let mut found = HashMap::new();
    let mut cursor = Some(String::new());
    while let Some(from) = cursor {
        let page = page(client, &from)?;
        found.extend(page.items.into_iter().map(|entry| (entry.key, entry.found)));
        cursor = page.next_cursor;
    }
    for puts in all {
        for (number, put) in puts.puts.iter().enumerate() {
            let key = format!("p{}.{number}", puts.writer);
            check_outcome(&key, *put, found.remove(&key).as_ref(), sum);
        }
    }
    // A batch that was interrupted has either been recorded completely, or was never sent.
    found.keys().for_each(|key| sum.findings.add(format!("{key} exists, but no client has written it")));
    Ok(())
}

/// Reads some acknowledged keys from each of their replicas, and waits up to `timeout` for a missing replica.
pub(super) fn check_copies(
    traffic: &LoadState,
    all: &[Puts],
    timeout: Duration,
    sum: &mut LedgerResult,
) -> Result<(), Failure> {
    let mut connections: Vec<_> = traffic.nodes.iter().map(|node| Connection::new(node.addr)).collect();
    for puts in all {
        let every = puts.puts.len().div_ceil(COPIES_PER_WRITER).max(1);
        let looked = puts.puts.iter().enumerate().step_by(every);
        for (number, _) in looked.filter(|(_, put)| matches!(put, Put::Acknowledged { .. })) {
            let key = format!("p{}.{number}", puts.writer);
            for (node, answer) in read_copies(&mut connections, &key, timeout)? {
                if answer.is_ok() && answer.body == key.as_bytes() {
                    sum.copies += 1;
                } else {
                    let (addr, found) = (traffic.nodes[node].addr, String::from_utf8_lossy(&answer.body));
                    sum.findings.add(format!("{addr} returns `{found}` for the acknowledged key {key}"));
                }
            }
        }
    }
    Ok(())
}

/// Returns the responses of all replicas of a key, by node. Asks again while a replica is missing, because it may be
/// moving, or this read may have revealed its damage.
fn read_copies(
    connections: &mut [Connection],
    key: &str,
    timeout: Duration,
) -> Result<Vec<(usize, Response)>, Failure> {
    let (target, headers) = (format!("/v1/kv/{key}?read=any"), [("ck-route", "direct")]);
    let request = Request { headers: &headers, ..Request::get(&target) };
    let begun = Instant::now();
    loop {
        let (mut copies, mut errors) = (Vec::new(), Vec::new());
        for (node, connection) in connections.iter_mut().enumerate() {
            match connection.ask(&request, ANSWER_TIMEOUT) {
                Ok(answer) if answer.is_ok() || answer.status == 404 => copies.push((node, answer)),
                other => errors.push((node + 1, other.map(|answer| answer.code()))),
            }
        }
        if copies.len() >= connections.len().min(COPIES_MAX) {
            return Ok(copies);
        }
        if begun.elapsed() >= timeout {
            let last = format!("the errors for {key}, by node, are {errors:?}");
            return Err(Failure::Waited {
                wanted: "all replicas of a key to respond",
                waited: timeout,
                last,
            });
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

fn check_outcome(key: &str, put: Put, found: Option<&Found>, sum: &mut LedgerResult) {
    match put {
        Put::Acknowledged { .. } => sum.acknowledged += 1,
        Put::Refused => sum.refused += 1,
        Put::Unknown => sum.unknown += 1,
    }
    // Each key was written with its own name as the value.
    if let Some(found) = found.filter(|found| found.value_base64 != BASE64_STANDARD.encode(key.as_bytes())) {
        sum.wrong += 1;
        sum.findings
            .add(format!("{key} has a value that no client has written, in Base64 `{}`", found.value_base64));
    }
    match (put, found.map(|found| found.version)) {
        (Put::Acknowledged { version }, None) => {
            sum.lost += 1;
            sum.findings.add(format!("{key} is lost; it was acknowledged at version {version}"));
        }
        (Put::Acknowledged { version }, Some(found)) if found != version => {
            sum.duplicated += 1;
            sum.findings.add(format!("{key} has version {found}, but was acknowledged at {version}"));
        }
        (Put::Refused, Some(version)) => {
            sum.written_though_refused += 1;
            sum.findings.add(format!("{key} exists at version {version}, but the write was refused"));
        }
        _ => {}
    }
}

fn page(client: &mut Client, cursor: &str) -> Result<Page, Failure> {
    let from = if cursor.is_empty() { String::new() } else { format!("&cursor={cursor}") };
    let target = format!("/v1/kv?prefix=p&values=true&limit={PAGE_KEYS}{from}");
    let mut last = String::new();
    for _ in 0..TRIES_MAX {
        match client.ask(&Request::get(&target)) {
            Ok(answer) if answer.is_ok() => {
                if let Some(page) = answer.json() {
                    return Ok(page);
                }
            }
            Ok(answer) => last = String::from_utf8_lossy(&answer.body).into_owned(),
            Err(silence) => last = format!("{silence:?}"),
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Err(Failure::Waited { wanted: "a page of keys", waited: HEAL_TIMEOUT, last })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::TcpListener;

    use super::*;
    use crate::proof::store::{Mistake, Store};

    #[test]
    fn every_replica_has_to_respond() {
        let store = Store::start(Mistake::None).expect("a store");
        let closed = TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr()).expect("a port");
        let all = [Puts { writer: 0, puts: vec![Put::Acknowledged { version: 1 }] }];
        let check = |addrs: &[_]| {
            check_copies(&LoadState::new(addrs, 0), &all, Duration::ZERO, &mut LedgerResult::default())
        };
        assert_matches!(check(&[store.addr(), store.addr(), closed]), Err(Failure::Waited { .. }));
        assert_matches!(check(&[store.addr(), store.addr(), closed, store.addr()]), Ok(()));
    }

    #[test]
    fn lost_repeated_refused_and_wrong_writes_are_counted() {
        let check_value = |put, found: Option<(u64, &str)>, expect: [u64; 4]| {
            let mut sum = LedgerResult::default();
            let entry = found.map(|(version, value)| Found { version, value_base64: value.to_owned() });
            check_outcome("k", put, entry.as_ref(), &mut sum);
            assert_eq!(
                [sum.lost, sum.duplicated, sum.written_though_refused, sum.wrong],
                expect,
                "{put:?} {found:?}"
            );
            assert_eq!(sum.findings.count, expect.iter().sum::<u64>());
        };
        let check = |put, found: Option<u64>, [lost, duplicated, written_though_refused]: [u64; 3]| {
            check_value(
                put,
                found.map(|version| (version, "aw==")),
                [lost, duplicated, written_though_refused, 0],
            );
        };
        let acknowledged = Put::Acknowledged { version: 7 };
        check(acknowledged, Some(7), [0, 0, 0]);
        check(acknowledged, None, [1, 0, 0]);
        check(acknowledged, Some(9), [0, 1, 0]);
        check(Put::Refused, None, [0, 0, 0]);
        check(Put::Refused, Some(7), [0, 0, 1]);
        check(Put::Unknown, None, [0, 0, 0]);
        check(Put::Unknown, Some(7), [0, 0, 0]);
        check_value(acknowledged, Some((7, "bA==")), [0, 0, 0, 1]);
        check_value(acknowledged, Some((7, "")), [0, 0, 0, 1]);
        check_value(Put::Unknown, Some((7, "bA==")), [0, 0, 0, 1]);
    }
}
