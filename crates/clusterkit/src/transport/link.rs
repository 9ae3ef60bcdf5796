//! Outgoing connections: one per address and class, opened when the first message is sent.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::Epoch;
use clusterkit_wire::frame::{CallId, Frame, MessageType, kind};
use clusterkit_wire::hello::{Hello, Identity, Refusal, TrafficClass};
use futures_util::FutureExt as _;
use futures_util::future::Fuse;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::call::{Call, OutgoingMessage, PendingCalls, SendClaim, permits};
use super::handshake::{DialError, DialResult, EstablishedConnection, connect, differ, shake_hands};
use super::limits::{
    BATCH_MAX, BODY_BYTES_MAX, CALL_QUEUE_MAX, CONNECT_AGAIN_AFTER, DIAL_BACKOFF_MAX, DIAL_BACKOFF_MIN,
    DISTRUST_GRACE, HANDSHAKE_FAILURES_BEFORE_WARNING, LINK_ADDRS_MAX, LINK_IDLE_MAX, MISDIRECTED_MAX,
    SILENCE_MAX,
};
use super::stream::{FrameReader, FrameWriter, ReadError, own_frame};
use super::{CallError, CallResult, NotSent, Shared};

/// The links of this node, by address.
#[derive(Default)]
pub(super) struct Links {
    table: Mutex<BTreeMap<String, [Option<LinkHandle>; TrafficClass::ALL.len()]>>,
}

impl Links {
    /// Returns the link to `addr`, and creates it if it does not exist.
    pub(super) fn open(shared: &Arc<Shared>, addr: &str, class: TrafficClass) -> Result<LinkHandle, NotSent> {
        let mut table = shared.links.table.lock();
        if let Some(link) = table.get(addr).and_then(|links| links[class.index()].as_ref()) {
            if !link.calls.is_closed() {
                return Ok(link.clone());
            }
        } else if table.len() >= LINK_ADDRS_MAX && !table.contains_key(addr) {
            return Err(NotSent::Busy);
        }
        let link = Link::spawn(shared, addr, class);
        table.entry(addr.to_owned()).or_default()[class.index()] = Some(link.clone());
        Ok(link)
    }

    #[cfg(test)]
    pub(super) fn addrs_count(&self) -> usize {
        self.table.lock().len()
    }

    /// Called when the node at `addr` has connected to this node. Links that pause after a failed attempt, wait
    /// for a slow attempt, or have reached another node, connect again.
    pub(super) fn note_heard(&self, addr: &str) {
        let table = self.table.lock();
        for link in table.get(addr).into_iter().flatten().flatten() {
            link.heard.notify_one();
        }
    }

    /// Removes the link to `addr` if it has ended. A new link in its place remains.
    fn forget_ended(&self, addr: &str, class: TrafficClass) {
        let mut table = self.table.lock();
        let Some(links) = table.get_mut(addr) else { return };
        links[class.index()].take_if(|link| link.calls.is_closed());
        if links.iter().all(Option::is_none) {
            table.remove(addr);
        }
    }
}

/// The callers' handle of a link.
#[derive(Clone)]
pub(super) struct LinkHandle {
    calls: mpsc::Sender<Call>,
    /// Permits for the bytes of queued one-way messages.
    room: Arc<Semaphore>,
    /// Permits for the bytes of unanswered requests. Further requests wait here, and not in the queue or in the socket,
    /// where they would delay the one-way messages that the earlier requests may be waiting for.
    window: Arc<Semaphore>,
    /// Permits of the window that each request takes at least, which limits the number of requests.
    request_bytes_min: u32,
    /// Notified when the other node has connected to this one.
    heard: Arc<Notify>,
}

impl LinkHandle {
    /// Sends a request and waits for its response. Returns `None` if nothing was sent, and the link has
    /// ended. Then retry with a new link.
    pub(super) async fn call(&self, message: OutgoingMessage, deadline: Instant) -> Option<CallResult> {
        let claim = Arc::new(SendClaim::default());
        match timeout_at(deadline, self.exchange(message, claim.clone())).await {
            Ok(Some(result)) => Some(result),
            Ok(None) if claim.win() => None,
            Ok(None) => Some(Err(CallError::Lost)),
            Err(_) if claim.win() => Some(Err(NotSent::TimedOut.into())),
            Err(_) => Some(Err(CallError::TimedOut)),
        }
    }

    /// Queues the call and waits for its result. Returns `None` if the link or the connection ended before.
    async fn exchange(&self, message: OutgoingMessage, claim: Arc<SendClaim>) -> Option<CallResult> {
        let (answer, answered) = oneshot::channel();
        let bytes = permits(&message.body).max(self.request_bytes_min);
        let share = self.window.clone().acquire_many_owned(bytes).await.ok()?;
        let call = Call { message, claim, answer: Some((answer, share)), room: None };
        self.calls.send(call).await.ok()?;
        answered.await.ok()
    }

    /// Queues a one-way message. Returns `None` if the link has ended. Then retry with a new link.
    pub(super) fn notify(&self, message: OutgoingMessage) -> Option<Result<(), CallError>> {
        let Ok(room) = self.room.clone().try_acquire_many_owned(permits(&message.body)) else {
            return Some(Err(NotSent::Busy.into()));
        };
        match self.calls.try_send(Call { message, claim: Arc::default(), answer: None, room: Some(room) }) {
            Ok(()) => Some(Ok(())),
            Err(TrySendError::Full(_)) => Some(Err(NotSent::Busy.into())),
            Err(TrySendError::Closed(_)) => None,
        }
    }
}

/// The task of a link: connects, sends the calls, and connects again after a loss.
struct Link {
    shared: Arc<Shared>,
    addr: String,
    class: TrafficClass,
    calls: mpsc::Receiver<Call>,
    /// A call that was taken from the queue before there was a connection.
    held: Option<Call>,
    /// Failed attempts to connect since the last success, or since the other node connected to this one.
    failures: u32,
    /// Consecutive attempts to connect whose handshake failed because of TLS or incompatible releases.
    handshake_failures: u32,
    heard: Arc<Notify>,
}

impl Link {
    fn spawn(shared: &Arc<Shared>, addr: &str, class: TrafficClass) -> LinkHandle {
        let (sender, calls) = mpsc::channel(CALL_QUEUE_MAX);
        let room = Arc::new(Semaphore::new(BODY_BYTES_MAX));
        let heard = Arc::new(Notify::new());
        let (addr, held) = (addr.to_owned(), None);
        let link = Self {
            shared: shared.clone(),
            addr,
            class,
            calls,
            held,
            failures: 0,
            handshake_failures: 0,
            heard: heard.clone(),
        };
        let stop = shared.options.stop.clone();
        shared.spawn(stop.run_until_cancelled_owned(link.run()).map(drop));
        let window = Arc::new(Semaphore::new(BODY_BYTES_MAX));
        let request_bytes_min = (BODY_BYTES_MAX / shared.options.limits.in_flight_max) as u32;
        LinkHandle { calls: sender, room, window, request_bytes_min, heard }
    }

    async fn run(mut self) {
        while self.has_call().await {
            let dialed = self.dial().await;
            self.warn_of_handshake_failures(&dialed);
            match dialed {
                Ok(connection) => {
                    let is_idle = self.run_connection(connection).await;
                    if is_idle && self.calls.is_empty() {
                        break;
                    }
                }
                Err(error) => self.back_off(&error).await,
            }
        }
        // A call that was queued in the meantime is dropped unsent, and its caller retries with a new link.
        self.calls.close();
        self.shared.links.forget_ended(&self.addr, self.class);
    }

    /// Connects and performs the handshake. If the other node connects to this one while the attempt is slow, a second attempt
    /// starts: the first may have lost a packet, or may go to the IP address that the node had before a restart.
    async fn dial(&self) -> DialResult {
        let (shared, addr) = (&self.shared, &self.addr);
        let slow_at = Instant::now() + CONNECT_AGAIN_AFTER;
        let (mut first, mut second) = (pin!(connect(shared, addr)), pin!(Fuse::terminated()));
        let mut was_heard = false;
        // The timeout of the first attempt ends the loop.
        let connected = loop {
            tokio::select! {
                biased;
                connected = &mut first => break connected,
                Ok(connection) = &mut second => break Ok(connection),
                () = self.heard.notified() => {
                    was_heard = true;
                    second.set(sleep_until(slow_at).then(|()| connect(shared, addr)).fuse());
                }
            }
        };
        if was_heard {
            // Keeps the notification for the case that this attempt fails, or has reached another node.
            self.heard.notify_one();
        }
        shake_hands(shared, addr, connected?, Hello::new(self.class, shared.own())).await
    }

    /// Warns once if handshakes keep failing because of TLS or incompatible releases. Otherwise the other node would only
    /// appear to be dead.
    fn warn_of_handshake_failures(&mut self, dialed: &DialResult) {
        let error: &dyn std::error::Error = match dialed {
            Err(DialError::InvalidResponse(error) | DialError::Tls(error)) => error,
            Err(DialError::Refused(refused)) if is_incompatibility(&refused.reason) => &refused.reason,
            _ => return self.handshake_failures = 0,
        };
        self.handshake_failures = self.handshake_failures.saturating_add(1);
        if self.handshake_failures == HANDSHAKE_FAILURES_BEFORE_WARNING && self.class == TrafficClass::Control
        {
            warn!(
                target: "clusterkit::security", addr = self.addr, %error,
                "handshakes with a node keep failing; check the TLS settings, clocks and releases of both nodes"
            );
        }
    }

    /// Waits for a call. Returns false if none arrives for a long time.
    async fn has_call(&mut self) -> bool {
        if self.held.is_none() {
            self.held = timeout(LINK_IDLE_MAX, self.calls.recv()).await.ok().flatten();
        }
        self.held.is_some()
    }

    /// Fails all calls until the next attempt to connect is due, so that callers can immediately use another
    /// node instead. If the other node connects to this one, the next attempt is due at once.
    async fn back_off(&mut self, error: &DialError) {
        debug!(addr = self.addr, class = ?self.class, ?error, "cannot connect to a node");
        self.failures = self.failures.saturating_add(1);
        let due = Instant::now() + backoff(self.failures);
        let mut next = self.held.take();
        while let Some(call) = next {
            call.fail(error.clone().into());
            next = tokio::select! {
                biased;
                () = self.heard.notified() => {
                    self.failures = 0;
                    return;
                }
                call = timeout_at(due, self.calls.recv()) => call.ok().flatten(),
            };
        }
    }

    /// Uses a connection until it ends. Returns true if it ended because it was idle, and false if it was
    /// lost.
    async fn run_connection(&mut self, connection: EstablishedConnection) -> bool {
        self.failures = 0;
        let EstablishedConnection { reader, writer, peer, distrusted, .. } = connection;
        let closed = self.shared.options.stop.child_token();
        let waiting = Arc::new(PendingCalls::default());
        let reading = read_responses(self.shared.clone(), reader, waiting.clone());
        let (addr, reader_closed) = (self.addr.clone(), closed.clone());
        self.shared.spawn(async move {
            if let Some(Err(error)) = reader_closed.run_until_cancelled(reading).await {
                debug!(addr, %error, "outgoing connection ended");
            }
            reader_closed.cancel();
        });
        let mut sender = RequestWriter {
            shared: self.shared.clone(),
            writer,
            waiting: waiting.clone(),
            peer: peer.clone(),
            call_next: CallId::default().next(),
            called_at: Instant::now(),
            is_misdirected: false,
        };
        let written = closed.run_until_cancelled(self.write_calls(&mut sender, &distrusted)).await;
        if matches!(written, Some(Ok(()))) && distrusted.is_cancelled() {
            // New calls use a new connection at once, while those in flight complete on this one.
            self.shared.spawn(async move {
                closed.run_until_cancelled(tokio::time::sleep(DISTRUST_GRACE)).await;
                drop(timeout(DISTRUST_GRACE, closed.run_until_cancelled(sender.send(kind::BYE))).await);
                closed.cancel();
                waiting.lose_all();
            });
            return false;
        }
        closed.cancel();
        waiting.lose_all();
        let is_idle = matches!(written, Some(Ok(())));
        if !is_idle {
            self.shared.report_loss(&peer.node);
        }
        is_idle
    }

    /// Sends calls and pings until the link is idle, or `distrusted` is cancelled.
    async fn write_calls(
        &mut self,
        sender: &mut RequestWriter,
        distrusted: &CancellationToken,
    ) -> io::Result<()> {
        let heard = self.heard.clone();
        while !distrusted.is_cancelled() {
            let is_useless =
                sender.is_misdirected && sender.peer.node_addr != self.addr && sender.waiting.is_empty();
            let next = tokio::select! {
                biased;
                // The node that has this link's address is running, so a new connection can reach it.
                () = heard.notified(), if is_useless => Ok(None),
                next = timeout_at(sender.writer.ping_due(), self.next_call()) => next,
            };
            match next {
                // Doesn't postpone the next ping, which closes the connection if it is of no other use.
                Ok(Some(call)) if !call.is_for(&sender.peer.node) => sender.refuse(call),
                Ok(Some(call)) => {
                    sender.write_call(call).await?;
                    // Also write the queued calls, up to a limit, before the flush.
                    for _ in 1..BATCH_MAX {
                        let Ok(call) = self.calls.try_recv() else { break };
                        sender.write_call(call).await?;
                    }
                    sender.writer.flush().await?;
                    (sender.called_at, sender.is_misdirected) = (Instant::now(), false);
                }
                Err(_) if !sender.is_idle() => sender.send(kind::PING).await?,
                Ok(None) | Err(_) => {
                    sender.send(kind::BYE).await?;
                    return sender.writer.shutdown().await;
                }
            }
        }
        Ok(())
    }

    /// Waits for the next call. Dropping the future loses no call.
    async fn next_call(&mut self) -> Option<Call> {
        match self.held.take() {
            None => self.calls.recv().await,
            held => held,
        }
    }
}

fn backoff(failures: u32) -> Duration {
    let doubled = DIAL_BACKOFF_MIN.saturating_mul(1_u32.checked_shl(failures - 1).unwrap_or(u32::MAX));
    doubled.min(DIAL_BACKOFF_MAX)
}

/// The writing side of a connection.
struct RequestWriter {
    shared: Arc<Shared>,
    writer: FrameWriter,
    waiting: Arc<PendingCalls>,
    peer: Arc<Identity>,
    call_next: CallId,
    called_at: Instant,
    /// True if a call for another node has arrived since `called_at`.
    is_misdirected: bool,
}

impl RequestWriter {
    /// Writes a call. From here on it counts as sent, even if writing fails.
    async fn write_call(&mut self, call: Call) -> io::Result<()> {
        if !call.is_for(&self.peer.node) {
            self.refuse(call);
            return Ok(());
        }
        // The caller may have given up.
        if !call.claim.win() {
            return Ok(());
        }
        let id = self.call_next;
        self.call_next = id.next();
        let exchange = if call.answer.is_some() { MessageType::Request } else { MessageType::OneWay };
        if let Some(answer) = call.answer {
            self.waiting.insert(id, answer);
        }
        let (kind, body) = (call.message.kind, call.message.body);
        let cluster = self.shared.cluster();
        let frame = Frame { kind, exchange, call: id, cluster, epoch: Epoch::default(), body };
        self.writer.write(&frame).await?;
        drop(call.room);
        Ok(())
    }

    /// Fails a call for another node.
    fn refuse(&mut self, call: Call) {
        self.is_misdirected = true;
        call.fail(NotSent::OtherNode { found: self.peer.node.clone() }.into());
    }

    fn is_idle(&self) -> bool {
        let idle_max = if self.is_misdirected { MISDIRECTED_MAX } else { LINK_IDLE_MAX };
        self.called_at.elapsed() >= idle_max && self.waiting.is_empty()
    }

    async fn send(&mut self, kind: u8) -> io::Result<()> {
        self.writer.send(&own_frame(kind, self.shared.cluster(), Vec::new())).await
    }
}

/// The reading side of a connection: passes responses to the waiting callers.
async fn read_responses(
    shared: Arc<Shared>,
    mut reader: FrameReader,
    waiting: Arc<PendingCalls>,
) -> Result<(), ConnectionError> {
    loop {
        let frame = reader.next(SILENCE_MAX).await?;
        if differ(frame.cluster, shared.cluster()) {
            return Err(ConnectionError::OtherCluster);
        }
        match frame.exchange {
            MessageType::Response => waiting.resolve(frame.call, Ok(frame.body)),
            MessageType::ErrorResponse => waiting.resolve(frame.call, Err(remote(&frame.body)?)),
            MessageType::OneWay if frame.kind == kind::PING => {}
            MessageType::OneWay | MessageType::Request => {
                return Err(ConnectionError::Unexpected { kind: frame.kind });
            }
        }
    }
}

pub(super) fn remote(body: &Bytes) -> Result<CallError, ConnectionError> {
    let code = *body.first().ok_or(ConnectionError::NoCode)?;
    Ok(CallError::Remote { code, body: body.slice(1..) })
}

/// Returns true if the releases or the TLS settings of the two nodes don't fit together.
fn is_incompatibility(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Malformed
            | Refusal::MessageTooLarge
            | Refusal::ProtocolUnknown { .. }
            | Refusal::Unauthenticated
    )
}

/// The reason why a connection was refused or ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("the other node has no certificate yet; if this lasts, check its join token")]
    Enrolment,
    #[error("an error response has no code; check that all nodes run compatible versions")]
    NoCode,
    #[error("the other node joined another cluster; check its seeds and its data directory")]
    OtherCluster,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("refused: {0}")]
    Refused(Refusal),
    #[error("unexpected frame of kind {kind}; check that all nodes run compatible versions")]
    Unexpected { kind: u8 },
}

impl From<DialError> for CallError {
    fn from(error: DialError) -> Self {
        let reason = match error {
            DialError::InvalidResponse(error) => NotSent::InvalidHandshake(error),
            DialError::Io(error) => NotSent::Unreachable(error),
            DialError::NotClusterKit => NotSent::NotClusterKit,
            DialError::Refused(refused) => NotSent::Refused { reason: refused.reason },
            DialError::TimedOut => NotSent::TimedOut,
            DialError::Tls(error) => NotSent::Tls(error),
        };
        reason.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_bound() {
        let check = |failures, millis| assert_eq!(backoff(failures), Duration::from_millis(millis));
        check(1, 20);
        check(2, 40);
        check(6, 640);
        check(7, 1_000);
        check(u32::MAX, 1_000);
    }
}
