//! TCP connections through the operating system.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::resolver::{Freshness, Resolved, resolve};
use super::{BoxFuture, Connection, Listener, Net};

/// Time after which the next address of a host is tried as well (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The TCP network of the machine. Host names are resolved for every connection, so a node can move to
/// another IP address with the same name. Small writes are sent immediately (`TCP_NODELAY`).
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(unabbreviated(addr).as_str()).await?;
            let local = listener.local_addr()?.to_string();
            Ok(Box::new(Tcp { listener, local }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(connect_to_host(addr, Freshness::Current))
    }

    fn connect_allowing_stale<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(connect_to_host(addr, Freshness::MayBeStale))
    }

    /// Looks up the route in the operating system without sending a packet, so the other node does not have
    /// to be running.
    fn local_host_towards<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<String>> {
        Box::pin(async move { local_host_towards(resolve(addr, Freshness::Current).await?.addrs).await })
    }
}

/// Returns the local host of a route to one of `targets`. Prefers IPv4, which `[::]` accepts too, by default.
async fn local_host_towards(mut targets: Vec<SocketAddr>) -> io::Result<String> {
    targets.sort_by_key(SocketAddr::is_ipv6);
    let route = |target: SocketAddr| async move {
        let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
        socket.connect(target).await?;
        socket.local_addr()
    };
    let host = first_success(targets.into_iter().map(route)).await?.ip();
    Ok(if host.is_ipv6() { format!("[{host}]") } else { host.to_string() })
}

/// Starts each attempt when an earlier one has failed or is slow. Returns the first success, or the last error.
async fn first_success<T>(
    mut attempts: impl Iterator<Item: Future<Output = io::Result<T>>>,
) -> io::Result<T> {
    let (mut running, mut error_last) = (FuturesUnordered::new(), io::ErrorKind::AddrNotAvailable.into());
    loop {
        running.extend(attempts.next());
        match tokio::time::timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => error_last = error,
            Ok(None) => return Err(error_last),
            Err(_) => {}
        }
    }
}

/// Expands `:7000` to all addresses of the machine.
fn unabbreviated(addr: &str) -> String {
    if addr.starts_with(':') { format!("0.0.0.0{addr}") } else { addr.to_owned() }
}

async fn connect_to_host(addr: &str, freshness: Freshness) -> io::Result<Connection> {
    let Resolved { addrs, is_stale } = resolve(addr, freshness).await?;
    match first_success(addrs.into_iter().map(connect)).await {
        Ok(connection) => Ok(Connection { has_stale_addr: is_stale, ..connection }),
        // Hides the kind: the node may have moved, so a refusal doesn't prove its death.
        Err(error) if is_stale => Err(io::Error::other(format!(
            "{error} at the last known address; check the node and the DNS servers"
        ))),
        Err(error) => Err(error),
    }
}

async fn connect(addr: SocketAddr) -> io::Result<Connection> {
    let stream = TcpStream::connect(addr).await?;
    let peer = stream.peer_addr()?;
    connection(stream, peer)
}

fn connection(stream: TcpStream, peer: SocketAddr) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    let local = stream.local_addr()?.to_string();
    let (reader, writer) = stream.into_split();
    Ok(Connection::new(Box::new(reader), Box::new(writer), local, peer.to_string()))
}

#[derive(Debug)]
struct Tcp {
    listener: TcpListener,
    local: String,
}

impl Listener for Tcp {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            connection(stream, peer).map_err(|_| io::ErrorKind::ConnectionAborted.into())
        })
    }

    fn local_addr(&self) -> String {
        self.local.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_only_delays_the_next_one() {
        let attempt = |number| async move {
            match number {
                0 => std::future::pending().await,
                1 => Err(io::ErrorKind::ConnectionRefused.into()),
                _ => Ok(number),
            }
        };
        let connected = tokio::time::timeout(ATTEMPT_DELAY * 3 / 2, first_success((0..4).map(attempt)));
        assert_eq!(connected.await.unwrap().unwrap(), 2);
    }

    #[tokio::test]
    async fn the_local_host_towards_loopback_is_loopback() {
        let host = TcpNet.local_host_towards("127.0.0.1:9").await.unwrap();
        assert_eq!(host, "127.0.0.1", "no process has to listen there");
        assert!(TcpNet.local_host_towards("no such host:9").await.is_err());
    }

    #[tokio::test]
    async fn the_local_host_towards_a_name_with_both_kinds_of_addresses_is_ipv4() {
        let targets = ["[::1]:9", "127.0.0.1:9"].map(|addr| addr.parse().unwrap());
        assert_eq!(local_host_towards(targets.into()).await.unwrap(), "127.0.0.1");
    }

    #[tokio::test]
    async fn bytes_and_the_end_of_stream_arrive_in_both_directions() {
        let mut listener = TcpNet.listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr();
        let (client, server) = tokio::join!(TcpNet.connect(&addr), listener.accept());
        let (mut client, mut server) = (client.unwrap(), server.unwrap());
        assert_eq!(client.peer_addr(), addr);
        assert_eq!(client.local_addr(), server.peer_addr());
        assert_eq!(server.peer_host(), "127.0.0.1");

        client.write_all(b"ask").await.unwrap();
        let mut asked = [0; 3];
        server.read_exact(&mut asked).await.unwrap();
        server.write_all(b"answer").await.unwrap();
        drop(server);
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!((&asked, &answer[..]), (b"ask", &b"answer"[..]));
    }

    #[tokio::test]
    async fn connecting_to_a_closed_port_is_refused() {
        // Bound but not listening, so that no other process can take the port during the test.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = socket.local_addr().unwrap().to_string();
        let error = TcpNet.connect(&addr).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn an_address_without_host_listens_on_all_addresses() {
        let listener = TcpNet.listen(":0").await.unwrap();
        assert!(listener.local_addr().starts_with("0.0.0.0:"));
    }
}
