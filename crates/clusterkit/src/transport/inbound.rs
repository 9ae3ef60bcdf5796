//! Incoming connections: receive the requests of other nodes and send the responses.

use std::future::ready;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::id::Epoch;
use clusterkit_wire::frame::{Frame, MessageType, kind};
use clusterkit_wire::hello::{Identity, TrafficClass};
use clusterkit_wire::limits::FRAME_HEADER_BYTES;
use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, error, warn};

use super::call::permits;
use super::handshake::{EstablishedConnection, answer, differ};
use super::limits::{ACCEPT_RETRY, BATCH_MAX, BODY_BYTES_MAX, DISTRUST_GRACE, HELLO_TIMEOUT, SILENCE_MAX};
use super::link::ConnectionError;
use super::stream::{FrameReader, FrameWriter, own_frame};
use super::{Peer, ServiceError, ServiceResult, Shared};
use crate::net::{Connection, Listener, Slot, Usage};

/// Accepts connections until the transport stops.
pub(super) async fn accept(shared: Arc<Shared>, mut listener: Box<dyn Listener>) {
    let stop = shared.options.stop.clone();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok(connection) => admit(&shared, connection),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                warn!(%error, "could not accept a connection; trying again; if this repeats, check the limit of open files");
                stop.run_until_cancelled(sleep(ACCEPT_RETRY)).await;
            }
        }
    }
}

fn admit(shared: &Arc<Shared>, connection: Connection) {
    let host = connection.peer_host().to_owned();
    let own_max = shared.options.limits.handshakes_per_host_max;
    // A node sends its hello at once, so every connection that still waits for one can be evicted.
    if let Some(slot) = shared.handshakes.admit(host, own_max, || Usage::New) {
        shared.spawn(serve(shared.clone(), connection, slot));
    }
}

async fn serve(shared: Arc<Shared>, connection: Connection, slot: Slot<String>) {
    let connected_at = Instant::now();
    let peer_addr = connection.peer_addr().to_owned();
    let answering = timeout(HELLO_TIMEOUT, Box::pin(answer(&shared, connection, &slot.evicted)));
    let Some(answered) = shared.options.stop.run_until_cancelled(answering).await else { return };
    drop(slot);
    match answered {
        Ok(Ok((accepted, permit))) => run_connection(shared, accepted, connected_at, permit).await,
        Ok(Err(error)) => debug!(peer = peer_addr, %error, "incoming connection refused"),
        Err(_) => debug!(peer = peer_addr, "handshake timed out"),
    }
}

/// Handles the requests of a connection until it ends.
async fn run_connection(
    shared: Arc<Shared>,
    accepted: EstablishedConnection,
    connected_at: Instant,
    _permit: OwnedSemaphorePermit,
) {
    let EstablishedConnection { reader, writer, peer, class, distrusted } = accepted;
    let closed = shared.options.stop.child_token();
    let (queue, responses) = mpsc::channel(shared.options.limits.in_flight_max);
    let writing = write_responses(shared.clone(), writer, responses);
    let writer_closed = closed.clone();
    shared.spawn(async move {
        if let Some(Err(error)) = writer_closed.run_until_cancelled(writing).await {
            debug!(%error, "could not send responses to a node");
        }
        writer_closed.cancel();
    });
    let responses = ResponseQueue { queue, room: Arc::new(Semaphore::new(BODY_BYTES_MAX)), class };
    // One frame more than the sender's window of requests, so that a one-way message always fits.
    let in_flight = Arc::new(Semaphore::new(shared.options.limits.in_flight_max + 1));
    let bodies = Arc::new(Semaphore::new(BODY_BYTES_MAX + class.frame_bytes_max()));
    let mut request_reader = RequestReader {
        shared: shared.clone(),
        reader,
        peer: peer.clone(),
        connected_at,
        in_flight,
        bodies,
        responses,
    };
    let hearing = shared.heard.begin(peer.store);
    shared.links.note_heard(&peer.node_addr);
    let heard = tokio::select! {
        biased;
        heard = closed.run_until_cancelled(request_reader.read_requests()) => heard,
        () = async { distrusted.cancelled().await; sleep(2 * DISTRUST_GRACE).await } => None,
    };
    closed.cancel();
    // Must happen first: when the loss is reported, `heard` must already ignore this connection.
    drop(hearing);
    if let Some(Err(error)) = &heard {
        debug!(node = %peer.node, %error, "incoming connection ended");
    }
    if !matches!(heard, Some(Ok(()))) && !distrusted.is_cancelled() {
        shared.report_loss(&peer.node);
    }
}

/// The reading side of a connection: passes requests to the service.
struct RequestReader {
    shared: Arc<Shared>,
    reader: FrameReader,
    peer: Arc<Identity>,
    connected_at: Instant,
    /// One permit for each request in progress.
    in_flight: Arc<Semaphore>,
    /// Permits for the bytes of their bodies.
    bodies: Arc<Semaphore>,
    responses: ResponseQueue,
}

impl RequestReader {
    /// Reads requests until the other node closes the connection in an orderly way.
    async fn read_requests(&mut self) -> Result<(), ConnectionError> {
        loop {
            let frame = self.reader.next(SILENCE_MAX).await?;
            if differ(frame.cluster, self.shared.cluster()) {
                return Err(ConnectionError::OtherCluster);
            }
            match (frame.kind, frame.exchange) {
                (kind::PING, MessageType::OneWay) => {}
                (kind::BYE, MessageType::OneWay) => return Ok(()),
                (..kind::TRANSPORT_FIRST, MessageType::Request | MessageType::OneWay) => {
                    self.begin(frame).await;
                }
                (kind, _) => return Err(ConnectionError::Unexpected { kind }),
            }
        }
    }

    /// Passes a request to the service once the limits allow it. Until then nothing is read, which slows down
    /// only the node at the other end.
    async fn begin(&mut self, frame: Frame) {
        let in_flight = self.in_flight.clone().acquire_owned().await;
        let room = self.bodies.clone().acquire_many_owned(permits(&frame.body)).await;
        let (Ok(in_flight), Ok(room)) = (in_flight, room) else { return };
        let Frame { kind, exchange, call, cluster, body, .. } = frame;
        let peer = Peer { identity: self.peer.clone(), cluster, connected_at: self.connected_at };
        let service = &self.shared.options.service;
        let begun = catch_unwind(AssertUnwindSafe(|| service.call(peer, kind, body)));
        let panicked = move |_| {
            error!(kind, "the service panicked; report the panic message as a bug");
            Err(ServiceError::of(ServiceError::PANICKED))
        };
        let future = begun.unwrap_or_else(|panic| Box::pin(ready(panicked(panic))));
        let mut response =
            AssertUnwindSafe(future).catch_unwind().map(move |end| end.unwrap_or_else(panicked));
        // Most one-way messages are handled by now, and need no task.
        if exchange == MessageType::OneWay && (&mut response).now_or_never().is_some() {
            return;
        }
        let (shared, responses) = (self.shared.clone(), self.responses.clone());
        let finish = async move {
            let response = response.await;
            drop(room);
            if exchange == MessageType::Request {
                let (exchange, body) = responses.fit(response);
                let (cluster, epoch) = (shared.cluster(), Epoch::default());
                responses.send(Frame { kind, exchange, call, cluster, epoch, body }).await;
            }
            drop(in_flight);
        };
        let stop = self.shared.options.stop.clone();
        self.shared.options.tracker.spawn(stop.run_until_cancelled_owned(finish));
    }
}

/// A response, with permits for its bytes in the queue.
type QueuedResponse = (Frame, OwnedSemaphorePermit);

/// Queues responses for a connection.
#[derive(Clone)]
struct ResponseQueue {
    queue: mpsc::Sender<QueuedResponse>,
    /// Permits for the bytes of queued responses.
    room: Arc<Semaphore>,
    class: TrafficClass,
}

impl ResponseQueue {
    /// Returns the body of a response. If it exceeds the frame size limit, returns an error response instead.
    fn fit(&self, outcome: ServiceResult) -> (MessageType, Bytes) {
        let (exchange, body) = encode(outcome);
        if FRAME_HEADER_BYTES + body.len() <= self.class.frame_bytes_max() {
            return (exchange, body);
        }
        encode(Err(ServiceError::of(ServiceError::RESPONSE_TOO_LARGE)))
    }

    async fn send(&self, frame: Frame) {
        if let Ok(room) = self.room.clone().acquire_many_owned(permits(&frame.body)).await {
            // Fails if the connection has ended.
            let _ = self.queue.send((frame, room)).await;
        }
    }
}

fn encode(outcome: ServiceResult) -> (MessageType, Bytes) {
    match outcome {
        Ok(body) => (MessageType::Response, body),
        Err(ServiceError { code, body }) => {
            (MessageType::ErrorResponse, [&[code], &body[..]].concat().into())
        }
    }
}

/// The writing side of a connection: sends responses and pings.
async fn write_responses(
    shared: Arc<Shared>,
    mut writer: FrameWriter,
    mut responses: mpsc::Receiver<QueuedResponse>,
) -> io::Result<()> {
    loop {
        match timeout_at(writer.ping_due(), responses.recv()).await {
            Ok(Some((frame, room))) => {
                writer.write(&frame).await?;
                drop(room);
                // Also write the queued responses, up to a limit, before the flush.
                for _ in 1..BATCH_MAX {
                    let Ok((frame, _room)) = responses.try_recv() else { break };
                    writer.write(&frame).await?;
                }
                writer.flush().await?;
            }
            Ok(None) => return Ok(()),
            Err(_) => writer.send(&own_frame(kind::PING, shared.cluster(), Vec::new())).await?,
        }
    }
}
