//! The clock and the network of a node, as traits that tests can replace.
//!
//! A node uses [`Clock`] for time and [`Net`] for connections, and nothing else. In production these are
//! [`SystemClock`] and [`TcpNet`]. Tests can pass other implementations, which simulate time and network
//! failures.

mod clock;
#[cfg(any(test, feature = "faults"))]
mod faults;
#[cfg(any(test, feature = "testing"))]
mod memory;
mod resolver;
mod slots;
mod tcp;

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader, ReadBuf};

#[cfg(test)]
pub(crate) use self::clock::SuspendClock;
#[cfg(any(test, feature = "testing"))]
pub use self::clock::TokioClock;
pub(crate) use self::clock::millis;
pub use self::clock::{Clock, SystemClock, WallTime};
#[cfg(any(test, feature = "faults"))]
pub(crate) use self::faults::FaultNet;
#[cfg(any(test, feature = "faults"))]
pub use self::faults::{DirectionFaults, FaultSwitch, LinkFaults};
#[cfg(any(test, feature = "testing"))]
pub use self::memory::{MemHost, MemNet};
#[cfg(test)]
pub(crate) use self::resolver::insert_stale_host;
pub(crate) use self::slots::{ConnectionSlots, Slot, Usage};
pub use self::tcp::TcpNet;

/// A boxed future, as returned by the object-safe traits of this crate.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// The readable half of a connection. Reading ends when the peer closes the connection, and fails when the
/// connection breaks.
pub type ReadHalf = Box<dyn AsyncRead + Send + Sync + Unpin>;
/// The writable half of a connection. Dropping it closes the connection in this direction.
pub type WriteHalf = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A network: listens for connections and opens them.
pub trait Net: Send + Sync + fmt::Debug + 'static {
    /// Listens at `addr` (`host:port`). Port 0 chooses a free port.
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// Connects to `addr` (`host:port`). Has no timeout of its own and may wait forever if there is no
    /// response, so the caller must set a deadline.
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>>;

    /// Like [`connect`](Self::connect), but may use the last known addresses of the host if DNS fails or is slow. The caller
    /// must check which node answers. If your network wraps another one, forward this method only if you return its
    /// connections unchanged. [`Connection::new`] drops the mark of a stale address, so a live node could count as dead.
    fn connect_allowing_stale<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.connect(addr)
    }

    /// Returns the host part of the local address that is used for connections to `addr`. A node that listens
    /// on all addresses advertises this host. The caller must set a deadline.
    fn local_host_towards<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<String>> {
        Box::pin(async move {
            let connection = self.connect(addr).await?;
            let local = connection.local_addr();
            Ok(local.rsplit_once(':').map_or(local, |(host, _)| host).to_owned())
        })
    }
}

/// Accepts incoming connections. Dropping it stops listening.
pub trait Listener: Send + Sync + fmt::Debug {
    /// Waits for the next connection. The error [`ConnectionAborted`](io::ErrorKind::ConnectionAborted)
    /// concerns only a connection that ended before it was accepted. After any other error, wait a moment
    /// before the next call, because the cause may be a temporary lack of file descriptors or memory.
    /// Dropping the future loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>>;

    /// Returns the local address as `host:port`, with the actual port.
    fn local_addr(&self) -> String;
}

/// A bidirectional byte stream with the addresses of both ends.
pub struct Connection {
    reader: ReadHalf,
    writer: WriteHalf,
    local: String,
    peer: String,
    /// True if DNS didn't respond, and the connection goes to the last known address of the host.
    pub(crate) has_stale_addr: bool,
}

impl Connection {
    /// Creates a connection from its two halves and the addresses `local` and `peer`.
    #[must_use]
    pub fn new(reader: ReadHalf, writer: WriteHalf, local: String, peer: String) -> Self {
        Self { reader, writer, local, peer, has_stale_addr: false }
    }

    /// Returns the address of this end.
    #[must_use]
    pub fn local_addr(&self) -> &str {
        &self.local
    }

    /// Returns the address of the other end, as seen by the network.
    #[must_use]
    pub fn peer_addr(&self) -> &str {
        &self.peer
    }

    /// Returns the host part of the other end's address.
    #[must_use]
    pub fn peer_host(&self) -> &str {
        self.peer.rsplit_once(':').map_or(&self.peer, |(host, _)| host)
    }

    /// Returns true if both ends are on this machine.
    pub(crate) fn is_local(&self) -> bool {
        let ip = |addr: &str| addr.parse().ok().map(|addr: SocketAddr| addr.ip());
        ip(&self.local).zip(ip(&self.peer)).is_some_and(|(local, peer)| is_same_machine(local, peer))
    }

    /// Waits for the next byte, and leaves it to be read. Dropping the future loses no data.
    pub(crate) async fn peek(&mut self) -> io::Result<u8> {
        let byte = self.reader.read_u8().await?;
        let rest = std::mem::replace(&mut self.reader, Box::new(tokio::io::empty()));
        self.reader = Box::new(io::Cursor::new([byte]).chain(rest));
        Ok(byte)
    }

    /// Reads up to `bytes` at once from now on, however little the caller asks for.
    pub(crate) fn buffer_reads(&mut self, bytes: usize) {
        let reader = std::mem::replace(&mut self.reader, Box::new(tokio::io::empty()));
        self.reader = Box::new(BufReader::with_capacity(bytes, reader));
    }

    /// Splits the connection into its halves, which can be used by different tasks.
    #[must_use]
    pub fn into_halves(self) -> (ReadHalf, WriteHalf) {
        (self.reader, self.writer)
    }
}

/// Returns true if a TCP connection between these addresses doesn't leave the machine. Another machine can't complete a
/// TCP handshake with such a source address, because the responses would stay here.
pub(crate) fn is_same_machine(local: IpAddr, peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || peer.to_canonical() == local.to_canonical()
}

/// Returns true if the host of `host` or `host:port` is `localhost` or a loopback address. Resolves no names.
pub(crate) fn is_loopback(authority: &str) -> bool {
    let host = host_of(authority);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the host of `host` or `host:port`, without the brackets of an IPv6 address and the final dot of a name.
pub(crate) fn host_of(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    bare.or_else(|| host.strip_suffix('.')).unwrap_or(host)
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("local", &self.local).field("peer", &self.peer).finish()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_the_own_address_are_on_the_same_machine() {
        let is_same = |peer: &str| is_same_machine([10, 0, 0, 1].into(), peer.parse().unwrap());
        assert_eq!(["127.0.0.2", "::1", "10.0.0.1", "::ffff:10.0.0.1"].map(is_same), [true; 4]);
        assert_eq!(["10.0.0.2", "::ffff:10.0.0.2", "fe80::1"].map(is_same), [false; 3]);
    }
}
