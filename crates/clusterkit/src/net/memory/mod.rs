//! A simulated network in memory with controllable faults, for tests.

mod pipe;
mod state;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use self::pipe::{PipeReader, PipeWriter};
use self::state::{Backlog, DeferredWakeups, NetworkState, PipeEnd, PipeEnds, PipeId};
use super::{BoxFuture, Connection, Listener, Net, is_loopback};

/// Maximum number of connections per address that wait to be accepted.
const BACKLOG_MAX: usize = 128;

/// A simulated network of named hosts in one process, with controllable faults.
///
/// Addresses have the form `host:port`. As with TCP, bytes arrive in order and without loss. Faults:
///
/// * **Block** from one host to another: bytes, and the end of a connection, arrive only after the block is
///   lifted. Neither side is notified. Connecting requires both directions.
/// * **Kill** of a host: all of its connections are reset and its listeners are closed. [`MemHost`]s created
///   before stay unusable, so that code that still uses them reaches nobody. To restart the host, call
///   [`host`](Self::host) again. A block also hides the reset.
/// * **Delay** from one host to another: all data takes longer in that direction.
///
/// In a paused tokio runtime, the network runs in virtual time. If the hosts have separate runtimes, they
/// share no clock: use a [stepped](Self::stepped) network.
#[derive(Clone, Default)]
pub struct MemNet {
    shared: Arc<Shared>,
}

impl MemNet {
    /// Creates a network without hosts and faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a network whose time only advances with [`step`](Self::step).
    #[must_use]
    pub fn stepped() -> Self {
        let net = Self::default();
        net.shared.with(|state| state.stepped = Some(tokio::time::Instant::now()));
        net
    }

    /// Advances the time of a [stepped](Self::stepped) network, and wakes all readers whose data has arrived
    /// by then.
    pub fn step(&self, time: Duration) {
        self.shared.with(|state| state.step(time));
    }

    /// Returns the network as seen by the host `name`.
    #[must_use]
    pub fn host(&self, name: &str) -> MemHost {
        let generation = self.shared.with(|state| state.generation(name));
        MemHost { shared: self.shared.clone(), name: name.into(), generation }
    }

    /// Blocks data from `from` to `to`. The other direction is not affected.
    pub fn block(&self, from: &str, to: &str) {
        self.shared.change(|state| state.link(from, to).blocked = true);
    }

    /// Lifts the block from `from` to `to`.
    pub fn unblock(&self, from: &str, to: &str) {
        self.shared.change(|state| state.link(from, to).blocked = false);
    }

    /// Blocks both directions between hosts of different groups. Hosts that are in no group still reach all
    /// others.
    pub fn partition(&self, groups: &[&[&str]]) {
        self.shared.change(|state| {
            for (index, group) in groups.iter().enumerate() {
                let others = groups.iter().enumerate().filter(|(other, _)| *other != index);
                for (from, to) in others.flat_map(|(_, other)| pairs(group, other)) {
                    state.link(from, to).blocked = true;
                }
            }
        });
    }

    /// Lifts all blocks. Delays remain.
    pub fn heal(&self) {
        self.shared.change(NetworkState::unblock_all);
    }

    /// Sets the latency of data from `from` to `to`.
    pub fn delay(&self, from: &str, to: &str, latency: Duration) {
        self.shared.change(|state| state.link(from, to).latency = latency);
    }

    /// Resets all connections between two hosts. New connections are possible.
    pub fn reset(&self, one: &str, other: &str) {
        self.shared.change(|state| state.reset(one, other));
    }

    /// Resets all connections of `host` and closes its listeners.
    pub fn kill(&self, host: &str) {
        self.shared.change(|state| state.kill(host));
    }
}

impl fmt::Debug for MemNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemNet").finish_non_exhaustive()
    }
}

fn pairs<'a>(group: &'a [&'a str], other: &'a [&'a str]) -> impl Iterator<Item = (&'a str, &'a str)> {
    group.iter().flat_map(move |from| other.iter().map(move |to| (*from, *to)))
}

#[derive(Default)]
struct Shared {
    state: Mutex<NetworkState>,
    /// Notifies connecting hosts of changed faults.
    changes: watch::Sender<()>,
}

impl Shared {
    /// Runs `work` with the locked state, then wakes and drops what it released.
    fn with<R>(&self, work: impl FnOnce(&mut NetworkState) -> R) -> R {
        let (result, DeferredWakeups { wakers, backlogs }) = {
            let mut state = self.state.lock();
            (work(&mut state), std::mem::take(&mut state.released))
        };
        wakers.into_iter().for_each(Waker::wake);
        drop(backlogs);
        result
    }

    /// Changes the faults and wakes all waiting readers and writers, so that they check the new state.
    fn change(&self, change: impl FnOnce(&mut NetworkState)) {
        self.with(|state| {
            change(state);
            state.wake_all();
        });
        self.changes.send_replace(());
    }
}

/// A [`MemNet`] as seen by one host. Unusable after the host was killed.
#[derive(Clone)]
pub struct MemHost {
    shared: Arc<Shared>,
    name: Arc<str>,
    generation: u64,
}

impl MemHost {
    /// Returns the backlog of the listener, or `None` if one of the directions is blocked.
    fn backlog(&self, host: &str, port: u16) -> io::Result<Option<Backlog>> {
        self.shared.with(|state| {
            state.check_alive(&self.name, self.generation)?;
            if state.is_blocked(&self.name, host) || state.is_blocked(host, &self.name) {
                return Ok(None);
            }
            let listener = state.listener(host, port);
            listener.map(Some).ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
        })
    }

    /// Creates both ends of a connection to `host`.
    fn join(&self, host: &str, port: u16) -> io::Result<(Connection, Connection)> {
        let (inbound, outbound, port_local) = self.shared.with(|state| {
            state.check_alive(&self.name, self.generation)?;
            let ours = PipeEnd { host: self.name.clone(), generation: self.generation };
            let theirs = PipeEnd { host: host.into(), generation: state.generation(host) };
            let inbound = state.open(PipeEnds { source: theirs.clone(), target: ours.clone() });
            let outbound = state.open(PipeEnds { source: ours, target: theirs });
            io::Result::Ok((inbound, outbound, state.port(&self.name)))
        })?;
        let local = format!("{}:{port_local}", self.name);
        let peer = format!("{host}:{port}");
        let ours = self.end(inbound, outbound, &local, &peer);
        Ok((ours, self.end(outbound, inbound, &peer, &local)))
    }

    fn end(&self, read: PipeId, write: PipeId, local: &str, peer: &str) -> Connection {
        let reader = PipeReader { shared: self.shared.clone(), id: read, timer: None };
        let writer = PipeWriter { shared: self.shared.clone(), id: write };
        Connection::new(Box::new(reader), Box::new(writer), local.to_owned(), peer.to_owned())
    }
}

impl fmt::Debug for MemHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemHost").field("name", &self.name).field("generation", &self.generation).finish()
    }
}

impl Net for MemHost {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (host, port) = split(addr)?;
            let is_unspecified = matches!(host, "" | "0.0.0.0" | "[::]");
            if !is_unspecified && !is_loopback(host) && host != &*self.name {
                return Err(io::ErrorKind::AddrNotAvailable.into());
            }
            let (sender, backlog) = mpsc::channel(BACKLOG_MAX);
            let port = self.shared.with(|state| {
                state.check_alive(&self.name, self.generation)?;
                let port = if port == 0 { state.port(&self.name) } else { port };
                state.listen(&self.name, port, sender).map(|()| port)
            })?;
            Ok(Box::new(MemListener { host: self.clone(), port, backlog }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let (host, port) = split(addr)?;
            let host = if is_loopback(host) { &*self.name } else { host };
            let mut changes = self.shared.changes.subscribe();
            let latency = self.shared.with(|state| state.round_trip(&self.name, host));
            if !latency.is_zero() {
                tokio::time::sleep(latency).await;
            }
            loop {
                changes.borrow_and_update();
                if let Some(backlog) = self.backlog(host, port)? {
                    let seat = backlog.reserve().await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
                    let (ours, theirs) = self.join(host, port)?;
                    seat.send(theirs);
                    return Ok(ours);
                }
                // Cannot fail, because this host keeps the sender alive.
                let _ = changes.changed().await;
            }
        })
    }
}

fn split(addr: &str) -> io::Result<(&str, u16)> {
    let parts = addr.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

#[derive(Debug)]
struct MemListener {
    host: MemHost,
    port: u16,
    backlog: mpsc::Receiver<Connection>,
}

impl Listener for MemListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async { self.backlog.recv().await.ok_or_else(|| io::ErrorKind::NetworkDown.into()) })
    }

    fn local_addr(&self) -> String {
        format!("{}:{}", self.host.name, self.port)
    }
}

impl Drop for MemListener {
    fn drop(&mut self) {
        self.backlog.close();
        self.host.shared.with(|state| state.unlisten(&self.host.name, self.port));
    }
}

#[cfg(test)]
mod tests;
