//! Limits of the public port: sizes, counts and timeouts, with compile-time checks of how they relate.

use std::time::Duration;

/// Maximum size of a JSON request body, in bytes.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a body that has no content, such as `{}` and a line break, in bytes.
pub(super) const EMPTY_BODY_BYTES_MAX: usize = 16;
/// Timeout for receiving a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bytes that are read and discarded of a request body which is too large. Reading them
/// lets the client finish sending and then read the error response.
pub(crate) const BODY_REFUSED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of connections to the port. A further connection replaces the oldest one without a
/// request in progress, of the address that has the most. If all are busy, the new connection is closed.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Default limit of the connections from one IPv4 address or one IPv6 /64 network (one machine usually has a
/// whole /64). Connections from this machine itself count only towards [`CONNECTIONS_MAX`].
///
/// A busy client opens about 65 connections. Several programs, or an office behind one router, can share an
/// address. A load balancer can need more: see [`Builder::connections_per_address`](crate::Builder::connections_per_address).
pub const CONNECTIONS_PER_ADDRESS_DEFAULT: usize = 512;
/// Maximum size of a response that `HttpClient` reads, in bytes.
pub const CLIENT_RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Timeout for opening a connection to another node.
pub const CLIENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `HttpClient` keeps an unused connection open.
pub const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent requests of one `HttpClient` to one node. Each needs a
/// connection.
pub const CLIENT_REQUESTS_PER_NODE_MAX: usize = 32;
/// Default timeout of a request of `HttpClient`.
pub const CLIENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an idle or silent connection may take to shut down gracefully before it is dropped.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of connections that may wait to be accepted, if the operating system allows so many (`net.core.somaxconn` on Linux). It ignores
/// further attempts to connect, which clients repeat only after a second. Many clients connect at once when another node has failed.
pub(crate) const LISTEN_BACKLOG: i32 = 1_024;
/// Maximum number of connections that are accepted before other tasks run.
pub(crate) const ACCEPT_BATCH_MAX: usize = 8;
/// Pause after a connection couldn't be accepted, for example because no file descriptors were left.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of controller rounds that are simulated for the plan of a drain. A round has up to 256 commands, and
/// each of up to 16,384 partitions needs about five.
pub const DRAIN_ROUNDS_MAX: usize = 1_024;
/// Maximum number of drain plans that are calculated at the same time.
pub const DRAIN_PLANS_MAX: usize = 2;
/// Interval of the comments that keep an event stream without events alive, so that proxies don't close it.
pub const EVENT_KEEP_ALIVE: Duration = Duration::from_secs(15);
/// How long a client should wait before it reconnects to a broken event stream.
pub const EVENT_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of open event streams. One client gets at most half.
pub const EVENT_STREAMS_MAX: usize = 1_024;
/// How long a new connection may stay open without sending the first byte of a request.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a request's headers, in bytes.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;
/// Timeout for receiving the headers of a request, counted from the first byte.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may stay open without a request after the previous response.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Default lifetime of a join token.
pub const JOIN_TOKEN_LIFETIME: Duration = Duration::from_hours(1);
/// Maximum size of the body of a signed request, in bytes. A text of 1 MiB fits in JSON, even if all characters
/// beyond ASCII are escaped.
pub const SIGNED_BODY_BYTES_MAX: usize = 4 << 20;
/// Maximum difference between the time of a signature and the clock of the node.
pub const SIGNATURE_SKEW_MAX: Duration = Duration::from_mins(15);
/// How long a request with an unknown token waits, because another node may just have created the token. Then the
/// node asks the controller whether it has missed a change.
pub const NEW_TOKEN_WAIT: Duration = Duration::from_millis(500);
/// How long a request may continue after its token was revoked. Streams end at once.
pub const REVOCATION_GRACE: Duration = Duration::from_secs(2);
/// How long a rotation of the CA waits until all nodes use the new one.
pub const ROTATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without packets after which the kernel probes a connection, and between further probes.
pub(crate) const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Number of unanswered probes after which a connection is closed.
pub(crate) const TCP_KEEPALIVE_PROBES_MAX: u32 = 3;
/// Timeout of the TLS handshake, counted from the client's first byte.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a key in a query, in bytes.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// Default number of items on a page.
pub const PAGE_LIMIT_DEFAULT: usize = 1_000;
/// Maximum number of items on a page.
pub const PAGE_LIMIT_MAX: usize = 1_000;
/// Default number of nodes on a page of `/nodes`.
pub const NODES_PAGE_LIMIT_DEFAULT: usize = 50;
/// Time without a controller after which a node asks its clients to connect again. Longer than an election.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_secs(3);
/// Minimum age of a connection whose client is asked to connect again. Limits the handshakes while no node has a controller.
pub(crate) const RECONNECT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Memory that is counted for every request in addition to a large body and response, in bytes.
pub const REQUEST_BASE_BYTES: usize = 8 * 1024;
/// Maximum length of a request id that a client sends, in bytes. A longer id is replaced by a new one.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Maximum number of requests of an HTTP/2 connection that were cancelled before the node saw them. More close the
/// connection, as a defence against CVE-2023-44487. Ordinary clients cancel many requests while a node stalls.
pub(crate) const RESET_STREAMS_MAX: usize = 256;
/// Size of the chunks in which a response is sent, in bytes.
pub const SEND_CHUNK_BYTES: usize = 256 * 1024;
/// Maximum time to wait until a client accepts the next chunk of a response. Then the connection is closed.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long running requests may take to finish when the port closes.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);
/// Pause between two checks whether a new connection of a closing port has begun its first request.
pub(crate) const FIRST_REQUEST_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Longest pause between two checks whether a connection has been silent for too long. At most the shortest
/// of the timeouts that the checks enforce.
pub(crate) const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of replica moves, and of overdue hooks, in the status response.
pub const STATUS_ROWS_MAX: usize = 100;
/// Maximum number of concurrent requests on one HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 100;
/// Longest allowed value of `?wait=`.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

const _: () = assert!(CONNECTIONS_PER_ADDRESS_DEFAULT < CONNECTIONS_MAX);
const _: () = assert!(
    CLIENT_IDLE_TIMEOUT.as_millis() < IDLE_TIMEOUT.as_millis(),
    "the client closes idle connections before the server does"
);
const _: () = assert!(CLIENT_REQUESTS_PER_NODE_MAX < CONNECTIONS_PER_ADDRESS_DEFAULT);
const _: () = assert!(HEADER_BYTES_MAX >= 8 * 1024, "hyper needs a read buffer of at least 8 KiB");
const _: () = assert!(KEY_BYTES_MAX * 3 < HEADER_BYTES_MAX, "a percent-encoded key fits into the headers");
const _: () = assert!(HEADER_TIMEOUT.as_millis() < IDLE_TIMEOUT.as_millis());
const _: () = assert!(SILENCE_CHECK_INTERVAL.as_millis() <= HEADER_TIMEOUT.as_millis());
const _: () = assert!(SILENCE_CHECK_INTERVAL.as_millis() <= FIRST_REQUEST_TIMEOUT.as_millis());
const _: () = assert!(SILENCE_CHECK_INTERVAL.as_millis() <= SEND_TIMEOUT.as_millis());
const _: () = assert!(PAGE_LIMIT_DEFAULT <= PAGE_LIMIT_MAX && NODES_PAGE_LIMIT_DEFAULT <= PAGE_LIMIT_MAX);
const _: () = assert!(EVENT_STREAMS_MAX < CONNECTIONS_MAX);
