//! Reads and writes frames on the halves of a connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clusterkit_core::id::{ClusterId, Epoch};
use clusterkit_wire::frame::{CallId, Frame, FrameError, MessageType, kind};
use clusterkit_wire::hello::{PREFACE, TrafficClass};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::limits::{
    ARRIVING_BYTES_MAX, FRAME_TIMEOUT, IMMEDIATE_FRAME_BYTES_MAX, PING_EVERY, READ_CHUNK_BYTES,
    READ_ROOM_BYTES_MIN, WRITE_BUFFER_BYTES,
};
use crate::net::{Connection, ReadHalf, WriteHalf};
use crate::shares::{FairShares, Share};

/// Splits a connection into a reader and a writer. The arguments are their maximum frame sizes, in bytes.
pub(super) fn split(connection: Connection, read_max: usize, write_max: usize) -> (FrameReader, FrameWriter) {
    let (read_half, write_half) = connection.into_halves();
    let reader = FrameReader {
        half: read_half,
        buffer: BytesMut::new(),
        incomplete_since: None,
        bytes_max: read_max,
        memory: None,
        reserved: None,
    };
    let half = BufWriter::with_capacity(WRITE_BUFFER_BYTES, write_half);
    (reader, FrameWriter { half, bytes_max: write_max, written_at: Instant::now() })
}

/// Memory for the large frames that are arriving on all connections of one class.
///
/// A frame holds its part only until it is complete. If it held it until it was handled, forwarded writes could use up
/// the memory that their own replication needs.
#[derive(Clone)]
pub(super) struct FrameMemory {
    permits: Arc<Semaphore>,
    budget: Arc<FairShares>,
}

impl FrameMemory {
    pub(super) fn new(budget: Arc<FairShares>) -> Self {
        Self { permits: Arc::new(Semaphore::new(ARRIVING_BYTES_MAX)), budget }
    }

    async fn take(&self, bytes: usize) -> (OwnedSemaphorePermit, Share) {
        let count = if bytes > IMMEDIATE_FRAME_BYTES_MAX { bytes } else { 0 };
        let count = u32::try_from(count).expect("the size of a frame fits into its length field");
        let permits = Arc::clone(&self.permits).acquire_many_owned(count).await.expect("never closed");
        (permits, self.budget.take_for_node(bytes))
    }
}

/// Reads frames from a connection.
///
/// Invariant: the buffer holds at most one frame of the maximum size and one chunk, whatever length the other
/// side announces.
pub(super) struct FrameReader {
    half: ReadHalf,
    buffer: BytesMut,
    /// Since when the reader has been waiting for the rest of a frame.
    incomplete_since: Option<Instant>,
    /// Maximum size of the next frames.
    bytes_max: usize,
    /// `None` until the handshake is complete.
    memory: Option<FrameMemory>,
    /// The memory of the large frame that is arriving.
    reserved: Option<(OwnedSemaphorePermit, Share)>,
}

impl FrameReader {
    /// Accepts the frames of `class` from now on. Large ones wait for `memory` before they are read.
    pub(super) fn allow(&mut self, class: TrafficClass, memory: FrameMemory) {
        (self.bytes_max, self.memory) = (class.frame_bytes_max(), Some(memory));
    }

    /// Reads the next frame. Fails if nothing is received for `silence_max`, or if the frame takes longer than
    /// [`FRAME_TIMEOUT`]. Dropping the future loses no data.
    pub(super) async fn next(&mut self, silence_max: Duration) -> Result<Frame, ReadError> {
        loop {
            if let Some(frame) = Frame::take_from(&mut self.buffer, self.bytes_max)? {
                self.incomplete_since = None;
                if self.reserved.take().is_some() {
                    // Otherwise the connection keeps the allocation of its largest frame.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return Ok(frame);
            }
            if let (Some(memory), None) = (&self.memory, &self.reserved)
                && let Some(bytes) = Frame::size_of_next(&self.buffer, self.bytes_max)?
                && bytes > READ_CHUNK_BYTES
            {
                self.reserved = Some(memory.take(bytes).await);
                self.buffer.reserve(bytes - self.buffer.len() + READ_ROOM_BYTES_MIN);
            }
            if !self.buffer.is_empty()
                && self.incomplete_since.get_or_insert_with(Instant::now).elapsed() > FRAME_TIMEOUT
            {
                return Err(ReadError::TooSlow);
            }
            self.fill(silence_max).await?;
        }
    }

    /// Reads the preface of the other side, and its first frame.
    pub(super) async fn first(&mut self, silence_max: Duration) -> Result<Frame, ReadError> {
        while self.buffer.len() < PREFACE.len() {
            match self.fill(silence_max).await {
                Ok(()) => {}
                Err(ReadError::Ended) if !self.buffer.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        if !self.buffer.starts_with(&PREFACE) {
            return Err(ReadError::Stranger);
        }
        let _ = self.buffer.split_to(PREFACE.len());
        self.next(silence_max).await
    }

    async fn fill(&mut self, silence_max: Duration) -> Result<(), ReadError> {
        if self.buffer.capacity() - self.buffer.len() < READ_ROOM_BYTES_MIN {
            self.buffer.reserve(READ_CHUNK_BYTES.min(self.bytes_max));
        }
        let read = timeout(silence_max, self.half.read_buf(&mut self.buffer)).await;
        let count = read.map_err(|_| ReadError::Silent)?.map_err(ReadError::Io)?;
        if count == 0 { Err(ReadError::Ended) } else { Ok(()) }
    }
}

/// The connection returns no more frames.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the other side closed the connection; if this recurs, check its log and the network")]
    Ended,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Io(io::Error),
    #[error("the other node sent nothing before the timeout; check that node and the network")]
    Silent,
    #[error("the first bytes are not those of a ClusterKit node; point clients at the public port instead")]
    Stranger,
    #[error("no complete frame within {} s; check the sender and the network", FRAME_TIMEOUT.as_secs())]
    TooSlow,
}

/// Writes frames. Combines small frames into one write, and does not copy large bodies.
pub(super) struct FrameWriter {
    half: BufWriter<WriteHalf>,
    /// Maximum size of the next frames.
    pub(super) bytes_max: usize,
    written_at: Instant,
}

impl FrameWriter {
    /// Writes the preface and the first frame, and flushes.
    pub(super) async fn send_first(&mut self, frame: &Frame) -> io::Result<()> {
        self.half.write_all(&PREFACE).await?;
        self.send(frame).await
    }

    /// Writes a frame, which may remain in the buffer until [`flush`](Self::flush).
    pub(super) async fn write(&mut self, frame: &Frame) -> io::Result<()> {
        let header = frame.header(self.bytes_max).map_err(io::Error::other)?;
        self.half.write_all(&header).await?;
        self.half.write_all(&frame.body).await
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.half.flush().await?;
        self.written_at = Instant::now();
        Ok(())
    }

    /// Writes a frame and flushes.
    pub(super) async fn send(&mut self, frame: &Frame) -> io::Result<()> {
        self.write(frame).await?;
        self.flush().await
    }

    /// Closes the connection in this direction.
    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.half.shutdown().await
    }

    /// Returns when the next ping has to be sent.
    pub(super) fn ping_due(&self) -> Instant {
        self.written_at + PING_EVERY
    }
}

/// Creates a frame of the transport itself.
pub(super) fn own_frame(kind: u8, cluster: Option<ClusterId>, body: Vec<u8>) -> Frame {
    let exchange = match kind {
        kind::HELLO => MessageType::Request,
        kind::WELCOME => MessageType::Response,
        kind::REFUSED => MessageType::ErrorResponse,
        _ => MessageType::OneWay,
    };
    let body = Bytes::from(body);
    Frame { kind, exchange, call: CallId::default(), cluster, epoch: Epoch::default(), body }
}
