//! Attacks one node of a cluster with hostile clients, one kind after the other and then all together, while an honest
//! client measures its latency.
//!
//! The attackers may read and write all data, and each kind has its own loopback address.

mod attacks;
mod http2;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use std::{env, fs};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::attacks::{ATTACKS, Attack, Attacker, LARGE_KEYS};
use crate::idle::field;
use crate::nodes::{self, Client, Node, TIMEOUT};

/// Default duration of all attacks together, in seconds.
pub const SECONDS_DEFAULT: u64 = 600;
/// Maximum resident memory of each node, in bytes.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// Maximum 99th percentile of the honest client's latency.
const LATENCY_MAX: Duration = Duration::from_millis(100);
/// Interval between two requests of the honest client.
const INTERVAL: Duration = Duration::from_millis(20);
/// Number of connections of the honest client, which take turns. With one, a slow request would delay the next ones.
const CONNECTIONS: u32 = 8;
/// Interval at which the honest client opens a watch, on a new connection.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long the honest client runs alone before the first attack.
const WARM_UP: Duration = Duration::from_secs(5);

/// Attacks a cluster of `program` for `seconds`, and prints the results. Returns true if they are within the limits.
///
/// Fails if the cluster does not start, or if `/proc` cannot be read.
pub fn run(program: &Path, seconds: u64) -> io::Result<bool> {
    let allowed = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: allowed, maximum: allowed })?;
    let home = env::temp_dir().join(format!("clusterkit-abuse-{}", std::process::id()));
    let outcome = start(program, &home).and_then(|nodes| attack(&nodes, Duration::from_secs(seconds)));
    fs::remove_dir_all(&home).and(outcome)
}

/// Starts the cluster, with the data that the attacks read.
fn start(program: &Path, home: &Path) -> io::Result<Vec<Node>> {
    let nodes = nodes::start(program, home, 16, &[])?;
    let mut client = Client::new(nodes[0].public);
    for key in 0..LARGE_KEYS {
        client.request(&format!("PUT /v1/kv/large-{key}"), &vec![b'x'; 4 << 20])?;
    }
    for batch in 0..40 {
        let create = |number| {
            format!(r#"{{"create_node":{{"id":"{{{batch}}}{number}","properties":{{"kind":{number}}}}}}}"#)
        };
        let operations = (0..500).map(create).collect::<Vec<_>>().join(",");
        client
            .request("POST /v1/graph/operations", format!(r#"{{"operations":[{operations}]}}"#).as_bytes())?;
    }
    attacks::check_requests(nodes[0].public)?;
    Ok(nodes)
}

fn attack(nodes: &[Node], duration: Duration) -> io::Result<bool> {
    // The checkpoint after the setup would count as the effect of the first attack.
    measure(&nodes[0], &[], Instant::now() + WARM_UP, &AtomicUsize::new(0));
    let each = duration / (ATTACKS.len() as u32 + 2);
    let alone = ATTACKS.iter().map(|attack| (attack.0, std::slice::from_ref(attack), each));
    println!(
        "{:<28}{:>12}{:>10}{:>10}{:>10}{:>10}{:>16}",
        "attack", "connections", "requests", "failed", "p50 ms", "p99 ms", "peak MiB"
    );
    let mut is_within_limits = true;
    for (name, attacks, duration) in alone.chain([("all together", ATTACKS, 2 * each)]) {
        let connections = AtomicUsize::new(0);
        let (latencies, failed) = measure(&nodes[0], attacks, Instant::now() + duration, &connections);
        let connections = connections.into_inner();
        let percentile =
            |percent: usize| latencies.get(latencies.len() * percent / 100).copied().unwrap_or(TIMEOUT);
        let peaks = nodes
            .iter()
            .map(|node| Ok(field(&format!("/proc/{}/status", node.process.id()), "VmHWM:")? << 10));
        let peaks = peaks.collect::<io::Result<Vec<_>>>()?;
        let shown = peaks.iter().map(|bytes| (bytes >> 20).to_string()).collect::<Vec<_>>().join("/");
        let (p50, p99) = (percentile(50).as_millis(), percentile(99).as_millis());
        println!(
            "{name:<28}{connections:>12}{:>10}{failed:>10}{p50:>10}{p99:>10}{shown:>16}",
            latencies.len()
        );
        is_within_limits &= connections > 0
            && failed == 0
            && percentile(99) < LATENCY_MAX
            && peaks.iter().all(|bytes| *bytes < MEMORY_BYTES_MAX);
    }
    let events = Client::new(nodes[1].public).request("GET /v1/events?follow=false", b"")?;
    let deaths = events.matches(r#""node_failed""#).count();
    println!("nodes declared dead: {deaths}");
    println!(
        "allowed: no attack without a connection, no failed request, no death, a p99 of {} ms, {} MiB",
        LATENCY_MAX.as_millis(),
        MEMORY_BYTES_MAX >> 20
    );
    Ok(is_within_limits && deaths == 0)
}

/// Runs attacks until `end`. Returns the sorted latencies of the honest client, and the number of its failed requests.
///
/// A latency counts from the time at which the request was due, so that a stall counts for all requests that it delays.
fn measure(
    node: &Node,
    attacks: &[Attack],
    end: Instant,
    connection_count: &AtomicUsize,
) -> (Vec<Duration>, usize) {
    thread::scope(|scope| {
        for (number, (_, attack)) in (1..).zip(attacks) {
            let attacker = Attacker {
                source: Ipv4Addr::new(127, 0, 1, number),
                public: node.public,
                node: node.node,
                end,
                connection_count,
            };
            scope.spawn(move || attack(&attacker));
        }
        let start = Instant::now();
        let honest = |number| scope.spawn(move || send_honest_requests(node.public, number, start, end));
        let connections: Vec<_> = (0..CONNECTIONS).map(honest).collect();
        let (mut latencies, mut failed) = (Vec::new(), count_failed_watches(node.public, end));
        for connection in connections {
            for (latency, has_failed) in connection.join().expect("the client doesn't panic") {
                latencies.push(latency);
                failed += usize::from(has_failed);
            }
        }
        latencies.sort_unstable();
        (latencies, failed)
    })
}

/// Opens one watch after the other until `end`, and returns the number of watches that could not be opened.
fn count_failed_watches(addr: SocketAddr, end: Instant) -> usize {
    let mut failed = 0;
    while Instant::now() + WATCH_INTERVAL < end {
        sleep(WATCH_INTERVAL);
        failed += usize::from(nodes::probe_stream(addr, "GET /v1/kv/watch?key=honest").is_err());
    }
    failed
}

/// Writes and reads keys in turn on one connection. Returns the latency of each request, and true if it failed.
fn send_honest_requests(
    addr: SocketAddr,
    connection: u32,
    start: Instant,
    end: Instant,
) -> Vec<(Duration, bool)> {
    let mut client = Client::new(addr);
    let due_times = (0..).map(|round| (round, start + (round * CONNECTIONS + connection) * INTERVAL));
    let send = |(round, due): (u32, Instant)| {
        sleep(due.saturating_duration_since(Instant::now()));
        let (method, body) = if round % 2 == 0 { ("PUT", &b"value"[..]) } else { ("GET", &b""[..]) };
        let result = client.request(&format!("{method} /v1/kv/honest-{connection}-{}", round / 2 % 8), body);
        (due.elapsed(), result.is_err())
    };
    due_times.take_while(|(_, due)| *due < end).map(send).collect()
}
