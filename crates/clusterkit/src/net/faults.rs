//! Injects network faults between nodes on real sockets, without root privileges.
//!
//! Only nodes built with [`Builder::faults`](crate::Builder::faults) use a [`FaultSwitch`]. The faults affect
//! the connections that this node opened. Connections that other nodes opened are affected by the faults of
//! those nodes. So to cut the network between two nodes, set the fault on both.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{BoxFuture, Connection, Listener, Net, ReadHalf};

/// Maximum number of bytes buffered per direction of a connection before the sender has to wait.
const HELD_BYTES_MAX: usize = 256 * 1024;
/// Size of the copy buffer, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;

/// Faults in one direction of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectionFaults {
    /// Nothing arrives, and neither side is notified. Data and the end of the connection are delivered when
    /// the cut is lifted.
    pub is_cut: bool,
    /// Additional latency of all data. Data that is sent while earlier data waits is delayed up to twice as long.
    pub delay: Duration,
}

/// Faults between this node and another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFaults {
    /// Faults of the data that this node sends.
    pub sending: DirectionFaults,
    /// Faults of the data that the other node sends.
    pub receiving: DirectionFaults,
}

/// Controls the faults of a node. Clones control the same faults. Initially there are no faults.
#[derive(Debug, Clone, Default)]
pub struct FaultSwitch {
    links: watch::Sender<BTreeMap<String, LinkFaults>>,
}

impl FaultSwitch {
    /// Replaces all faults. The keys are the addresses that the other nodes advertise. Addresses without an
    /// entry have no faults.
    pub fn set(&self, links: BTreeMap<String, LinkFaults>) {
        self.links.send_replace(links);
    }

    fn direction(&self, addr: &str, part: fn(&LinkFaults) -> DirectionFaults) -> FaultyDirection {
        FaultyDirection { links: self.links.subscribe(), addr: addr.to_owned(), part }
    }
}

/// Wraps a network and applies the faults of a switch to it.
#[derive(Debug)]
pub(crate) struct FaultNet {
    net: Arc<dyn Net>,
    switch: FaultSwitch,
}

impl FaultNet {
    pub(crate) fn new(net: Arc<dyn Net>, switch: &FaultSwitch) -> Self {
        Self { net, switch: switch.clone() }
    }

    /// Connecting needs a packet in each direction, so it waits for both.
    async fn connect_with_faults(
        &self,
        addr: &str,
        connecting: BoxFuture<'_, io::Result<Connection>>,
    ) -> io::Result<Connection> {
        let mut sending = self.switch.direction(addr, |faults| faults.sending);
        let mut receiving = self.switch.direction(addr, |faults| faults.receiving);
        sending.pass().await;
        receiving.pass().await;
        let connection = connecting.await?;
        Ok(Connection {
            has_stale_addr: connection.has_stale_addr,
            ..with_faults(connection, sending, receiving)
        })
    }
}

impl Net for FaultNet {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.net.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(self.connect_with_faults(addr, self.net.connect(addr)))
    }

    fn connect_allowing_stale<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(self.connect_with_faults(addr, self.net.connect_allowing_stale(addr)))
    }

    fn local_host_towards<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<String>> {
        self.net.local_host_towards(addr)
    }
}

/// Passes the data of a connection through two tasks that apply the faults. The tasks end with the
/// connection. If a direction is cut, its task ends when the cut is lifted, because the other side must not
/// notice the end earlier.
fn with_faults(connection: Connection, sending: FaultyDirection, receiving: FaultyDirection) -> Connection {
    let (local, peer) = (connection.local_addr().to_owned(), connection.peer_addr().to_owned());
    let (reader, writer) = connection.into_halves();
    let (near_writer, far_reader) = tokio::io::duplex(HELD_BYTES_MAX);
    let (near_reader, far_writer) = tokio::io::duplex(HELD_BYTES_MAX);
    tokio::spawn(relay(far_reader, writer, sending));
    tokio::spawn(relay_inbound(reader, far_writer, receiving));
    Connection::new(Box::new(near_reader), Box::new(near_writer), local, peer)
}

/// Relays received data until the local reader is dropped.
async fn relay_inbound(from: ReadHalf, to: DuplexStream, direction: FaultyDirection) {
    let (mut unread, to) = tokio::io::split(to);
    // Never receives anything: completes when the reader is dropped.
    let reader_gone = unread.read_u8();
    tokio::select! {
        _ = relay(from, to, direction) => {}
        _ = reader_gone => {}
    }
}

/// Relays data and the end of the stream, delayed by the faults. If the connection is reset, the other side
/// sees a normal end.
async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut direction: FaultyDirection,
) -> io::Result<()> {
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    loop {
        chunk.clear();
        let count = from.read_buf(&mut chunk).await?;
        direction.pass().await;
        if count == 0 {
            return to.shutdown().await;
        }
        to.write_all(&chunk).await?;
    }
}

/// Faults of one direction between this node and an address.
struct FaultyDirection {
    links: watch::Receiver<BTreeMap<String, LinkFaults>>,
    addr: String,
    part: fn(&LinkFaults) -> DirectionFaults,
}

impl FaultyDirection {
    /// Waits until data that is sent now may arrive.
    async fn pass(&mut self) {
        let (addr, part, sent_at) = (&self.addr, self.part, Instant::now());
        let faults = |links: &BTreeMap<String, LinkFaults>| links.get(addr).map_or_default(part);
        // The switch was dropped during a cut, so the cut is permanent.
        if self.links.wait_for(|links| !faults(links).is_cut).await.is_err() {
            std::future::pending::<()>().await;
        }
        let delay = faults(&self.links.borrow()).delay;
        if !delay.is_zero() {
            sleep_until(sent_at + delay).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::MemNet;
    use super::*;

    const CUT: DirectionFaults = DirectionFaults { is_cut: true, delay: Duration::ZERO };
    const OPEN: DirectionFaults = DirectionFaults { is_cut: false, delay: Duration::ZERO };
    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns both ends of a connection that is controlled by `switch`.
    async fn joined(switch: &FaultSwitch) -> (Connection, Connection, Box<dyn Listener>, FaultNet) {
        let net = MemNet::new();
        let mut listener = net.host("b").listen("b:7000").await.unwrap();
        let net = FaultNet::new(Arc::new(net.host("a")), switch);
        let (near, far) = tokio::join!(net.connect("b:7000"), listener.accept());
        (near.unwrap(), far.unwrap(), listener, net)
    }

    fn set(switch: &FaultSwitch, sending: DirectionFaults, receiving: DirectionFaults) {
        switch.set(BTreeMap::from([("b:7000".to_owned(), LinkFaults { sending, receiving })]));
    }

    async fn hears(connection: &mut Connection) -> Option<u8> {
        tokio::time::timeout(MINUTE, connection.read_u8()).await.ok().map(Result::unwrap)
    }

    #[tokio::test(start_paused = true)]
    async fn a_cut_delays_one_direction_until_it_is_lifted() {
        let switch = FaultSwitch::default();
        let (mut near, mut far, ..) = joined(&switch).await;
        set(&switch, CUT, OPEN);
        near.write_u8(1).await.unwrap();
        far.write_u8(2).await.unwrap();
        assert_eq!((hears(&mut far).await, hears(&mut near).await), (None, Some(2)));
        set(&switch, OPEN, CUT);
        far.write_u8(3).await.unwrap();
        assert_eq!((hears(&mut far).await, hears(&mut near).await), (Some(1), None));
        switch.set(BTreeMap::new());
        assert_eq!(hears(&mut near).await, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_connection_is_not_visible_behind_a_cut() {
        let switch = FaultSwitch::default();
        let (mut near, mut far, ..) = joined(&switch).await;
        set(&switch, CUT, CUT);
        near.write_u8(1).await.unwrap();
        drop(near);
        assert_eq!(hears(&mut far).await, None);
        switch.set(BTreeMap::new());
        assert_eq!(hears(&mut far).await, Some(1));
        assert_eq!(far.read(&mut [0]).await.unwrap(), 0, "the connection has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_connection_ends_at_the_other_side() {
        let (near, mut far, ..) = joined(&FaultSwitch::default()).await;
        drop(near);
        assert_eq!(far.read(&mut [0]).await.unwrap(), 0);
        let written = async { while far.write_u8(1).await.is_ok() {} };
        tokio::time::timeout(MINUTE, written).await.expect("the reader was dropped as well");
    }

    #[tokio::test(start_paused = true)]
    async fn connecting_needs_both_directions() {
        let switch = FaultSwitch::default();
        let (_near, _far, mut listener, net) = joined(&switch).await;
        for (sending, receiving) in [(CUT, OPEN), (OPEN, CUT)] {
            set(&switch, sending, receiving);
            let connecting = tokio::time::timeout(MINUTE, net.connect("b:7000"));
            assert!(connecting.await.is_err(), "{sending:?} {receiving:?}");
        }
        switch.set(BTreeMap::from([("c:7000".to_owned(), LinkFaults { sending: CUT, receiving: CUT })]));
        let (near, far) = tokio::join!(net.connect("b:7000"), listener.accept());
        assert_eq!(
            (near.unwrap().peer_addr(), far.is_ok()),
            ("b:7000", true),
            "the cut affects another node"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn each_direction_has_its_own_delay() {
        let switch = FaultSwitch::default();
        let (mut near, mut far, ..) = joined(&switch).await;
        let late = |millis| DirectionFaults { is_cut: false, delay: Duration::from_millis(millis) };
        set(&switch, late(30), late(20));
        let start = Instant::now();
        near.write_u8(1).await.unwrap();
        assert_eq!((hears(&mut far).await, start.elapsed().as_millis()), (Some(1), 30));
        far.write_u8(2).await.unwrap();
        assert_eq!((hears(&mut near).await, start.elapsed().as_millis()), (Some(2), 50));
    }
}
