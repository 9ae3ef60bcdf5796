//! The kinds of hostile clients. They ignore all errors: a node defends itself by closing their connections.

use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

use super::http2;
use crate::nodes::{Client, TIMEOUT, head, probe_stream, read_response};

/// Number of values of 4 MiB. They are in several partitions, so that the node also forwards requests for them.
pub(super) const LARGE_KEYS: u32 = 6;
/// How long an attacker keeps its connections before it replaces them.
const HOLD: Duration = Duration::from_secs(15);
/// Pause of a flood between two connections. The attackers share the cores with the node.
const FLOOD_PAUSE: Duration = Duration::from_millis(50);
/// How long an attacker tries to send or to receive.
const IO_TIMEOUT: Duration = Duration::from_secs(1);

const WATCH: &str = "GET /v1/kv/watch?key=k";
const OPEN_SESSION: &str = "POST /v1/kv/sessions?key=k";
const GRAPH_QUERY: (&str, &str) =
    ("POST /v1/graph/query", r#"{"find":{"count":{"of":"nodes","by":"kind"}}}"#);

pub(super) type Attack = (&'static str, fn(&Attacker<'_>));

pub(super) const ATTACKS: &[Attack] = &[
    ("unread GET responses", |attacker| attacker.hold(attacker.public, 4, &http2_connection(100, get))),
    ("unread BatchGet responses", |attacker| {
        attacker.hold(attacker.public, 4, &http2_connection(100, batch_get));
    }),
    ("stalled request bodies", |attacker| {
        attacker.hold(
            attacker.public,
            400,
            &[head("PUT /v1/kv/stalled", 4 << 20).as_bytes(), &vec![0; 3 << 20]].concat(),
        );
    }),
    ("strangers on the node port", |attacker| attacker.hold(attacker.node, 500, b"\0CKNODE1\x03\xff\xff")),
    ("idle connections", |attacker| attacker.hold(attacker.public, 10_500, b"")),
    ("watches", |attacker| {
        attacker.hold(attacker.public, 1_500, head(WATCH, 0).as_bytes());
    }),
    ("sessions", |attacker| attacker.repeat(2, OPEN_SESSION, "")),
    ("graph queries", |attacker| attacker.repeat(60, GRAPH_QUERY.0, GRAPH_QUERY.1)),
    ("HTTP/2 rapid reset", |attacker| {
        attacker.flood(&http2_connection(1_000, |number| {
            [http2::request(number, "/v1/kv/k", None), http2::reset(number)].concat()
        }));
    }),
    ("HTTP/2 pings and headers", |attacker| {
        attacker.flood(&[http2_connection(1_000, |_| http2::ping()), http2::endless_headers(1_000)].concat());
    }),
];

/// Sends the requests of the attacks once, and fails unless the node accepts them. Invalid requests would cost it nothing.
pub(super) fn check_requests(public: SocketAddr) -> io::Result<()> {
    let mut client = Client::new(public);
    client.request(OPEN_SESSION, b"")?;
    client.request(GRAPH_QUERY.0, GRAPH_QUERY.1.as_bytes())?;
    probe_stream(public, WATCH)?;
    for request in [get, batch_get] {
        let mut connection = TcpStream::connect_timeout(&public, TIMEOUT)?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.write_all(&http2_connection(1, request))?;
        http2::expect_body(&mut connection)?;
    }
    Ok(())
}

fn get(number: u32) -> Vec<u8> {
    http2::request(number, &format!("/v1/kv/large-{}", number % LARGE_KEYS), None)
}

fn batch_get(number: u32) -> Vec<u8> {
    let keys = [b"\x0a\x07", format!("large-{}", number % LARGE_KEYS).as_bytes()].concat().repeat(8);
    http2::request(number, "/clusterkit.kv.v1.KvService/BatchGet", Some(&keys))
}

pub(super) struct Attacker<'a> {
    pub(super) source: Ipv4Addr,
    pub(super) public: SocketAddr,
    pub(super) node: SocketAddr,
    pub(super) end: Instant,
    /// Number of connections on which attackers have sent all their bytes.
    pub(super) connection_count: &'a AtomicUsize,
}

impl Attacker<'_> {
    /// Keeps `count` connections, on each of which it has sent `bytes` and reads nothing.
    fn hold(&self, addr: SocketAddr, count: usize, bytes: &[u8]) {
        while self.is_running() {
            let opened =
                (0..count).take_while(|_| self.is_running()).filter_map(|_| self.send(addr, bytes).ok());
            let _held: Vec<_> = opened.collect();
            sleep(HOLD.min(self.end.saturating_duration_since(Instant::now())));
        }
    }

    /// Sends `bytes` on one new connection after the other.
    fn flood(&self, bytes: &[u8]) {
        while self.is_running() {
            let _connection = self.send(self.public, bytes);
            sleep(FLOOD_PAUSE);
        }
    }

    /// Sends a request again and again on `count` connections, and reads the responses.
    fn repeat(&self, count: usize, request: &str, body: &str) {
        let request = head(request, body.len()) + body;
        let exchange = || -> io::Result<()> {
            let mut connection = BufReader::new(self.send(self.public, b"")?);
            connection.get_ref().set_read_timeout(Some(10 * IO_TIMEOUT))?;
            while self.is_running() {
                connection.get_mut().write_all(request.as_bytes())?;
                read_response(&mut connection)?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            for _ in 0..count {
                scope.spawn(|| {
                    while self.is_running() && exchange().is_err() {
                        sleep(FLOOD_PAUSE);
                    }
                });
            }
        });
    }

    fn send(&self, addr: SocketAddr, bytes: &[u8]) -> io::Result<TcpStream> {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
        bind(&socket, &SocketAddr::from((self.source, 0)))?;
        connect(&socket, &addr)?;
        let mut stream = TcpStream::from(socket);
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        stream.write_all(bytes)?;
        self.connection_count.fetch_add(1, Ordering::Relaxed);
        Ok(stream)
    }

    fn is_running(&self) -> bool {
        Instant::now() < self.end
    }
}

fn http2_connection(count: u32, frames: impl Fn(u32) -> Vec<u8>) -> Vec<u8> {
    [http2::preface_with_zero_window()].into_iter().chain((0..count).map(frames)).collect::<Vec<_>>().concat()
}
