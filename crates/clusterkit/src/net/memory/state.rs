//! State of the simulated network: hosts, listeners, faults and data in transit.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::super::Connection;

/// Maximum number of bytes in transit per direction of a connection before the writer has to wait.
const PIPE_BYTES_MAX: usize = 256 * 1024;
/// First port that is assigned automatically.
const PORT_FIRST: u16 = 49_152;

pub(super) type Backlog = mpsc::Sender<Connection>;

/// Panic message: a pipe exists until both of its ends have been dropped.
const HELD: &str = "a pipe exists until both of its ends have been dropped";

/// Counts how often a host was killed. Identifies the time between two kills.
type Generation = u64;

/// State behind the lock of the network.
///
/// Invariants:
///
/// * A pipe exists until both of its ends have been dropped.
/// * A killed host has no listeners until it is started again.
/// * Nothing is woken or dropped under the lock if its code could access this state again. It is collected in
///   `released` until the lock is free.
#[derive(Default)]
pub(super) struct NetworkState {
    hosts: BTreeMap<Arc<str>, Host>,
    links: BTreeMap<Arc<str>, BTreeMap<Arc<str>, LinkFaults>>,
    listeners: BTreeMap<(Arc<str>, u16), Backlog>,
    pipes: BTreeMap<PipeId, Pipe>,
    pipe_next: u64,
    pub(super) released: DeferredWakeups,
    /// The current time of a stepped network.
    pub(super) stepped: Option<Instant>,
}

/// Wakers and backlogs that have to be woken or dropped after the lock was released.
#[derive(Default)]
pub(super) struct DeferredWakeups {
    pub(super) wakers: Vec<Waker>,
    pub(super) backlogs: Vec<Backlog>,
}

impl NetworkState {
    pub(super) fn step(&mut self, time: Duration) {
        let Some(before) = self.stepped else { return };
        let now = before + time;
        self.stepped = Some(now);
        let is_due = |pipe: &&mut Pipe| pipe.due().is_some_and(|due| due > before && due <= now);
        let readers = self.pipes.values_mut().filter(is_due).filter_map(|pipe| pipe.reader.take());
        self.released.wakers.extend(readers);
    }

    fn now(&self) -> Instant {
        self.stepped.unwrap_or_else(Instant::now)
    }

    /// Returns the current generation of `host`.
    pub(super) fn generation(&self, host: &str) -> Generation {
        self.hosts.get(host).map_or(0, |host| host.generation)
    }

    fn host(&mut self, host: &str) -> &mut Host {
        self.hosts.entry(host.into()).or_insert(Host { generation: 0, port_next: PORT_FIRST })
    }

    /// Returns an error if `host` was killed since `generation`.
    pub(super) fn check_alive(&self, host: &str, generation: Generation) -> io::Result<()> {
        if self.generation(host) == generation { Ok(()) } else { Err(io::ErrorKind::NetworkDown.into()) }
    }

    /// Returns a port of `host` without a listener.
    pub(super) fn port(&mut self, host: &str) -> u16 {
        loop {
            let entry = self.host(host);
            let port = entry.port_next;
            entry.port_next = port.checked_add(1).unwrap_or(PORT_FIRST);
            if self.listener(host, port).is_none() {
                return port;
            }
        }
    }

    pub(super) fn link(&mut self, from: &str, to: &str) -> &mut LinkFaults {
        self.links.entry(from.into()).or_default().entry(to.into()).or_default()
    }

    fn faults(&self, from: &str, to: &str) -> LinkFaults {
        self.links.get(from).and_then(|links| links.get(to)).copied().unwrap_or_default()
    }

    pub(super) fn is_blocked(&self, from: &str, to: &str) -> bool {
        self.faults(from, to).blocked
    }

    pub(super) fn round_trip(&self, from: &str, to: &str) -> Duration {
        self.faults(from, to).latency + self.faults(to, from).latency
    }

    pub(super) fn unblock_all(&mut self) {
        self.links.values_mut().flat_map(BTreeMap::values_mut).for_each(|link| link.blocked = false);
    }

    pub(super) fn listener(&self, host: &str, port: u16) -> Option<Backlog> {
        self.listeners.get(&(host.into(), port)).cloned()
    }

    pub(super) fn listen(&mut self, host: &str, port: u16, backlog: Backlog) -> io::Result<()> {
        if self.listener(host, port).is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.listeners.insert((host.into(), port), backlog);
        Ok(())
    }

    /// Removes a closed listener. A listener that has been opened at the same address since then remains.
    pub(super) fn unlisten(&mut self, host: &str, port: u16) {
        let at = (Arc::from(host), port);
        if self.listeners.get(&at).is_some_and(Backlog::is_closed) {
            self.released.backlogs.extend(self.listeners.remove(&at));
        }
    }

    pub(super) fn kill(&mut self, host: &str) {
        self.host(host).generation += 1;
        let gone = self.listeners.extract_if(.., |(listening, _), _| &**listening == host);
        self.released.backlogs.extend(gone.map(|(_, backlog)| backlog));
        for pipe in self.pipes.values_mut().filter(|pipe| pipe.ends.includes(host)) {
            pipe.reset = true;
        }
    }

    pub(super) fn reset(&mut self, one: &str, other: &str) {
        for pipe in self.pipes.values_mut() {
            if pipe.ends.includes(one) && pipe.ends.includes(other) {
                pipe.reset = true;
            }
        }
    }

    /// Wakes all waiting readers and writers, so that they check the changed faults.
    pub(super) fn wake_all(&mut self) {
        self.released.wakers.extend(self.pipes.values_mut().flat_map(Pipe::take_wakers));
    }

    pub(super) fn open(&mut self, ends: PipeEnds) -> PipeId {
        let id = PipeId(self.pipe_next);
        self.pipe_next += 1;
        self.pipes.insert(id, Pipe { ends, ..Pipe::default() });
        id
    }

    pub(super) fn poll_read(
        &mut self,
        id: PipeId,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<PipeRead>> {
        let ends = &self.pipe(id).ends;
        let blocked = self.is_blocked(&ends.source.host, &ends.target.host);
        let sees_reset = self.is_dead(&ends.target) || !blocked;
        let (now, is_stepped) = (self.now(), self.stepped.is_some());
        let pipe = self.pipes.get_mut(&id).expect(HELD);
        if pipe.reset && sees_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        // In a stepped network, the step that reaches the due time wakes the reader.
        if blocked || is_stepped && pipe.due().is_some_and(|due| due > now) {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let polled = pipe.poll_read(cx, buffer, now);
        if matches!(polled, Poll::Ready(PipeRead::Now)) {
            self.released.wakers.extend(pipe.writer.take());
        }
        polled.map(Ok)
    }

    pub(super) fn poll_write(
        &mut self,
        id: PipeId,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let ends = &self.pipe(id).ends;
        let link = self.faults(&ends.source.host, &ends.target.host);
        let hears = !link.blocked && !self.is_blocked(&ends.target.host, &ends.source.host);
        let sees_reset = self.is_dead(&ends.source) || hears;
        let now = self.now();
        let pipe = self.pipes.get_mut(&id).expect(HELD);
        if pipe.reset && sees_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if pipe.reader_gone && hears {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let polled = pipe.poll_write(cx, bytes, now + link.latency);
        if polled.is_ready() {
            self.released.wakers.extend(pipe.reader.take());
        }
        polled.map(Ok)
    }

    /// Marks the end of the stream, after the bytes in transit.
    pub(super) fn end(&mut self, id: PipeId) {
        let ends = &self.pipe(id).ends;
        let latency = self.faults(&ends.source.host, &ends.target.host).latency;
        let due = self.now() + latency;
        let pipe = self.pipes.get_mut(&id).expect(HELD);
        pipe.end.get_or_insert(due);
        self.released.wakers.extend(pipe.reader.take());
    }

    pub(super) fn drop_reader(&mut self, id: PipeId) {
        let pipe = self.pipes.get_mut(&id).expect(HELD);
        pipe.reader_gone = true;
        self.released.wakers.extend(pipe.writer.take());
        self.forget_unheld(id);
    }

    pub(super) fn drop_writer(&mut self, id: PipeId) {
        self.end(id);
        self.pipes.get_mut(&id).expect(HELD).writer_gone = true;
        self.forget_unheld(id);
    }

    fn forget_unheld(&mut self, id: PipeId) {
        if self.pipe(id).reader_gone && self.pipe(id).writer_gone {
            self.released.wakers.extend(self.pipes.remove(&id).expect(HELD).take_wakers());
        }
    }

    fn is_dead(&self, end: &PipeEnd) -> bool {
        self.generation(&end.host) != end.generation
    }

    fn pipe(&self, id: PipeId) -> &Pipe {
        self.pipes.get(&id).expect(HELD)
    }
}

struct Host {
    generation: Generation,
    port_next: u16,
}

/// Faults in one direction between two hosts.
#[derive(Clone, Copy, Default)]
pub(super) struct LinkFaults {
    pub(super) blocked: bool,
    pub(super) latency: Duration,
}

/// Id of one direction of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PipeId(u64);

/// The writing and the reading end of a pipe.
#[derive(Default)]
pub(super) struct PipeEnds {
    pub(super) source: PipeEnd,
    pub(super) target: PipeEnd,
}

impl PipeEnds {
    fn includes(&self, host: &str) -> bool {
        &*self.source.host == host || &*self.target.host == host
    }
}

/// A host that holds an end of a pipe, with its generation at that time.
#[derive(Clone, Default)]
pub(super) struct PipeEnd {
    pub(super) host: Arc<str>,
    pub(super) generation: Generation,
}

/// Result of a read.
pub(super) enum PipeRead {
    /// Bytes, or the end of the stream.
    Now,
    /// Nothing yet. The next bytes arrive at this time.
    At(Instant),
}

/// Bytes in transit, oldest first, each with its time of arrival.
#[derive(Default)]
struct Pipe {
    ends: PipeEnds,
    chunks: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    end: Option<Instant>,
    reset: bool,
    reader_gone: bool,
    writer_gone: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    /// Returns when the next bytes, or the end of the stream, arrive.
    fn due(&self) -> Option<Instant> {
        self.chunks.front().map(|(due, _)| *due).or(self.end)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>, now: Instant) -> Poll<PipeRead> {
        match self.due() {
            None => {
                self.reader = Some(cx.waker().clone());
                Poll::Pending
            }
            Some(due) if due > now => Poll::Ready(PipeRead::At(due)),
            Some(_) => {
                self.take_into(buffer);
                Poll::Ready(PipeRead::Now)
            }
        }
    }

    /// Moves the oldest bytes to `buffer`. Leaves `buffer` unchanged at the end of the stream.
    fn take_into(&mut self, buffer: &mut ReadBuf<'_>) {
        let Some((_, chunk)) = self.chunks.front_mut() else { return };
        let count = chunk.len().min(buffer.remaining());
        buffer.put_slice(&chunk[..count]);
        chunk.advance(count);
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        self.bytes -= count;
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8], due: Instant) -> Poll<usize> {
        if bytes.is_empty() {
            return Poll::Ready(0);
        }
        let count = bytes.len().min(PIPE_BYTES_MAX - self.bytes);
        if count == 0 {
            self.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        self.chunks.push_back((due, Bytes::copy_from_slice(&bytes[..count])));
        self.bytes += count;
        Poll::Ready(count)
    }

    fn take_wakers(&mut self) -> impl Iterator<Item = Waker> + use<> {
        self.reader.take().into_iter().chain(self.writer.take())
    }
}
