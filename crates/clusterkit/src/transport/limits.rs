//! All limits and timeouts of the transport. Compile-time checks guarantee that they are consistent.

use std::time::Duration;

use clusterkit_core::limits::NODES_MAX;
use clusterkit_wire::hello::TrafficClass;
use clusterkit_wire::limits::{FRAME_BYTES_MAX_BULK, HELLO_BYTES_MAX};

/// Timeout for establishing a connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A link whose attempt to connect takes this long starts a second one, if the other node has connected to this one.
pub(super) const CONNECT_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Timeout for each side of the handshake.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// A side that has sent nothing for this time sends a ping.
pub(super) const PING_EVERY: Duration = Duration::from_secs(1);
/// A connection on which nothing was received for this time is closed.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Longest time in which a frame has to arrive, counted from its first bytes. Without it, a peer that sends a byte
/// now and then could hold the memory of a frame forever.
pub(super) const FRAME_TIMEOUT: Duration = Duration::from_secs(120);
/// After a CA was retired, calls in flight have this long to complete on their old connection. The accepting node closes
/// the connection after twice this time.
pub(super) const DISTRUST_GRACE: Duration = Duration::from_secs(2);
/// A link without calls is closed after this time. The next call connects again.
pub(super) const LINK_IDLE_MAX: Duration = Duration::from_secs(60);
/// A connection whose calls were all for other nodes is closed after this time, because its host name may have resolved
/// to an outdated address. The next call connects again.
pub(super) const MISDIRECTED_MAX: Duration = Duration::from_secs(1);
/// Number of consecutive failed handshakes, about 5 s, that causes a warning. A starting or busy node fails a few.
pub(super) const HANDSHAKE_FAILURES_BEFORE_WARNING: u32 = 10;
/// Number of connections on which a probe must find another kind of server. A single response with damaged first bytes
/// looks like one, and would count as the death of a node.
pub(super) const STRANGER_PROBES: u32 = 2;
/// Pause after the first failed attempt to connect. Doubles with each further failure.
pub(super) const DIAL_BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Longest pause between two attempts to connect, and so the maximum delay until a returning node is noticed.
pub(super) const DIAL_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Pause after a connection could not be accepted, for example because the process has no file descriptors
/// left.
pub(super) const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Maximum duration of a call. Longer timeouts are reduced to it.
pub(super) const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(3_600);

/// Maximum number of addresses to which this node has links at the same time.
pub(super) const LINK_ADDRS_MAX: usize = 4 * NODES_MAX;
/// Maximum number of queued calls per link. Requests can fill only half of the queue.
pub(super) const CALL_QUEUE_MAX: usize = 2 * Limits::DEFAULT.in_flight_max;
/// Maximum number of links that a call tries, if each of them ends before the call was sent.
pub(super) const LINK_ATTEMPTS_MAX: usize = 3;
/// Maximum total size of the queued or unanswered bodies of a connection, in bytes.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of frames that are written before a flush.
pub(super) const BATCH_MAX: usize = 64;
/// Number of connection losses that are kept for a slow subscriber. The oldest are dropped first.
pub(super) const LOSSES_MAX: usize = 256;

/// Frames up to this size never wait for memory, in bytes. Batches of small writes are below it, so that they aren't delayed
/// by nodes that have stopped in the middle of a frame.
pub(super) const IMMEDIATE_FRAME_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum total size of the larger frames of one class that all connections receive at the same time, in bytes.
pub(super) const ARRIVING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes that a reader allocates at once. A frame that exceeds this size is large.
pub(super) const READ_CHUNK_BYTES: usize = 64 * 1024;
/// A reader allocates more memory when less than this is free, in bytes.
pub(super) const READ_ROOM_BYTES_MIN: usize = 4 * 1024;
/// Size of the buffer that combines small frames into one write, in bytes.
pub(super) const WRITE_BUFFER_BYTES: usize = 64 * 1024;

/// Maximum size of a response from the public address of a node, in bytes.
pub(super) const PUBLIC_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the head of that response, in bytes.
pub(super) const PUBLIC_HEAD_BYTES_MAX: usize = 16 * 1024;

const _: () = assert!(HELLO_BYTES_MAX <= READ_CHUNK_BYTES);
const _: () = assert!(READ_ROOM_BYTES_MIN <= READ_CHUNK_BYTES);
const _: () = assert!(FRAME_BYTES_MAX_BULK <= BODY_BYTES_MAX);
const _: () = assert!(FRAME_BYTES_MAX_BULK <= ARRIVING_BYTES_MAX);
const _: () = assert!(BODY_BYTES_MAX <= u32::MAX as usize);
const _: () = assert!(BATCH_MAX <= CALL_QUEUE_MAX);
const _: () = assert!(DIAL_BACKOFF_MIN.as_millis() <= DIAL_BACKOFF_MAX.as_millis());
const _: () = assert!(2 * PING_EVERY.as_millis() < SILENCE_MAX.as_millis());
const _: () = assert!(PING_EVERY.as_millis() + DISTRUST_GRACE.as_millis() < SILENCE_MAX.as_millis());
const _: () = assert!(SILENCE_MAX.as_millis() < LINK_IDLE_MAX.as_millis());

/// Limits of incoming connections and requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Established connections from all nodes together. Default 4,096: three classes from each node of the
    /// largest possible cluster, and some for connections that are being replaced. If this is less than three
    /// per node of the cluster, some nodes are refused as if this node were busy.
    pub connections_max: usize,
    /// Connections from all hosts together that have not completed the handshake. Default 1,024. A further
    /// connection replaces the oldest one of the host that has the most.
    pub handshakes_max: usize,
    /// Connections from one host that have not completed the handshake. Default 64. Must not exceed
    /// `handshakes_max`, otherwise one host could use up that limit.
    pub handshakes_per_host_max: usize,
    /// Requests per connection that are executed at the same time. Default 1,024. The next request is sent
    /// when one of them has finished.
    pub in_flight_max: usize,
}

impl Limits {
    /// The limits of nodes. Tests use lower ones.
    pub const DEFAULT: Self = Self {
        connections_max: 4 * NODES_MAX,
        handshakes_max: 1_024,
        handshakes_per_host_max: 64,
        in_flight_max: 1_024,
    };
}

const _: () = assert!(Limits::DEFAULT.connections_max >= TrafficClass::ALL.len() * NODES_MAX);
const _: () = assert!(Limits::DEFAULT.handshakes_per_host_max <= Limits::DEFAULT.handshakes_max);
