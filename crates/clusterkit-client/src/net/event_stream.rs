//! Streams of server-sent events (WHATWG HTML Living Standard, section 9.2).

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::ACCEPT;
use hyper::{Request, StatusCode};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::http::collect;
use super::reply::{AttemptOutcome, classify, refuse_foreign_404};
use super::{Shared, new_request_id, random};
use crate::error::{AttemptError, Error, FailedAttempts, ProtocolFault};
use crate::limits::{
    DEAD_STREAM_SILENCE_MAX, DEADLINE_MAX, EVENT_BYTES_MAX, STREAM_OPEN_TIMEOUT, STREAM_SILENCE_MAX,
};
use crate::plan::backoff;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An event of an [`EventStream`]. Either field may be missing.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEvent {
    /// The id, after which another stream can continue.
    pub id: Option<String>,
    /// The data, usually JSON.
    pub data: Option<String>,
}

/// An open stream of server-sent events. Returned by [`Admin::stream`](crate::Admin::stream).
#[derive(Debug)]
pub struct EventStream {
    body: Incoming,
    parser: Parser,
    /// When the stream counts as broken, unless the node sends something. Outlasts a dropped call of `next`.
    broken_at: Option<Instant>,
    silence_max: Duration,
    /// Address of the node, if a client follows its liveness and it hasn't been declared dead.
    live_addr: Option<String>,
}

impl EventStream {
    pub(crate) fn new(body: Incoming) -> Self {
        Self {
            body,
            parser: Parser::default(),
            broken_at: None,
            silence_max: STREAM_SILENCE_MAX,
            live_addr: None,
        }
    }

    /// Waits for the next event. Returns `None` if the stream has ended, or the node has sent nothing for 40 s; a working
    /// node sends something every 15 s. Dropping the future loses no event.
    pub async fn next(&mut self) -> Option<StreamEvent> {
        loop {
            if let Some(event) = self.parser.next() {
                return Some(event);
            }
            let broken_at = *self.broken_at.get_or_insert_with(|| Instant::now() + self.silence_max);
            let frame = timeout_at(broken_at, self.body.frame()).await.ok()??.ok()?;
            self.broken_at = None;
            if let Some(bytes) = frame.data_ref() {
                self.parser.push(bytes)?;
            }
        }
    }
}

impl Shared {
    /// Like [`EventStream::next`], but gives up sooner once the node of the stream is declared dead.
    pub(crate) async fn next_event(&self, stream: &mut EventStream) -> Option<StreamEvent> {
        if let Some(addr) = stream.live_addr.clone() {
            let is_dead = || self.cache.routes().dead.contains(&addr);
            tokio::select! {
                biased;
                event = stream.next() => return event,
                () = self.until_outdated(is_dead, STREAM_SILENCE_MAX) => {}
            }
            (stream.live_addr, stream.silence_max, stream.broken_at) = (None, DEAD_STREAM_SILENCE_MAX, None);
        }
        stream.next().await
    }

    /// Asks for a newer topology, because a node ends its streams when it is cut off from the cluster.
    pub(crate) fn note_stream_ended(&self) {
        self.cache.wanted.notify_one();
    }

    /// Opens a stream at any node, with a `POST` request, and returns it with its first event. Tries other nodes until the deadline.
    pub(crate) async fn open_stream(
        &self,
        path: &str,
        body: Bytes,
        deadline: Duration,
    ) -> Result<(EventStream, StreamEvent), Error> {
        let until = Instant::now() + deadline.min(DEADLINE_MAX);
        let mut reasons = FailedAttempts::new(new_request_id());
        let (mut waits, mut failed) = (0, Vec::new());
        loop {
            let addr = self.any_node(&failed);
            // A node that is already dead was the last choice, so another stream would end up there again.
            let live_addr = (!self.cache.routes().dead.contains(&addr)).then(|| addr.clone());
            let request = Request::post(path).header(ACCEPT, "text/event-stream");
            let request = request.header("x-request-id", reasons.request_id()).body(body.clone());
            let request =
                request.map_err(|_| Error::invalid("the prefix makes no valid URL; use a shorter prefix"))?;
            // Half of the remaining time, so that a node that hangs leaves some for others.
            let patience = (until.saturating_duration_since(Instant::now()) / 2).min(STREAM_OPEN_TIMEOUT);
            match timeout(patience, self.try_stream(&addr, request, reasons.request_id())).await {
                Ok(Ok(opened)) => {
                    return opened.map(|(stream, first)| (EventStream { live_addr, ..stream }, first));
                }
                Ok(Err(cause)) => reasons.push(&addr, cause),
                Err(_) => {
                    self.nodes.failed(&addr);
                    reasons.push(&addr, AttemptError::TimedOut);
                }
            }
            if !failed.contains(&addr) {
                failed.push(addr);
            }
            let pause = backoff(waits, random());
            if Instant::now() + pause >= until {
                return Err(Error::Unavailable { reasons: Box::new(reasons) });
            }
            sleep(pause).await;
            waits += 1;
        }
    }

    /// Returns the stream or the final error; otherwise the reason to try another node.
    async fn try_stream(
        &self,
        addr: &str,
        request: Request<Bytes>,
        request_id: &str,
    ) -> Result<Result<(EventStream, StreamEvent), Error>, AttemptError> {
        self.nodes.sent(addr);
        let response = self.http.open(addr, request).await.and_then(refuse_foreign_404);
        let response = response.inspect_err(|_| self.nodes.failed(addr))?;
        self.nodes.responded(addr);
        if response.status() == StatusCode::OK {
            let mut stream = EventStream::new(response.into_body());
            let first = stream
                .next()
                .await
                .ok_or_else(|| AttemptError::Lost(BoxError::from("the stream is empty").into()))?;
            return Ok(Ok((stream, first)));
        }
        let fault = ProtocolFault::Status(response.status().as_u16());
        match classify(collect(response).await?, false, request_id) {
            AttemptOutcome::Again(_, problem) => Err(AttemptError::Refused(problem)),
            AttemptOutcome::Final(Err(error)) => Ok(Err(error)),
            AttemptOutcome::Final(Ok(_)) => Ok(Err(Error::protocol(fault, request_id))),
        }
    }
}

/// Splits the bytes of a stream into events.
#[derive(Debug, Default)]
struct Parser {
    buffer: Vec<u8>,
    event: StreamEvent,
}

impl Parser {
    /// Adds bytes; `None` if an event is too large.
    fn push(&mut self, bytes: &[u8]) -> Option<()> {
        self.buffer.extend_from_slice(bytes);
        (self.buffer.len() <= EVENT_BYTES_MAX).then_some(())
    }

    fn next(&mut self) -> Option<StreamEvent> {
        while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.buffer.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            match line.trim_end_matches(['\n', '\r']).split_once(':') {
                Some(("id", id)) => self.event.id = Some(value(id)),
                Some(("data", data)) => match &mut self.event.data {
                    Some(known) => known.extend(["\n", &value(data)]),
                    none => *none = Some(value(data)),
                },
                // Comments and other fields.
                Some(_) => {}
                None if self.event != StreamEvent::default() => return Some(std::mem::take(&mut self.event)),
                None => {}
            }
        }
        None
    }
}

/// Returns the value of a field, without the space after the colon.
fn value(text: &str) -> String {
    text.strip_prefix(' ').unwrap_or(text).to_owned()
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_ends_although_the_caller_keeps_dropping_the_future() {
        let (client, mut node) = duplex(1_024);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(client)).await.unwrap();
        tokio::spawn(connection);
        let response = sender.send_request(Request::new(String::new()));
        node.read_u8().await.unwrap();
        node.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let mut stream = EventStream::new(response.await.unwrap().into_body());
        let patience = STREAM_SILENCE_MAX * 2 / 3;
        assert!(timeout(patience, stream.next()).await.is_err());
        node.write_all(b": alive\n\n").await.unwrap();
        assert!(timeout(patience, stream.next()).await.is_err());
        assert_eq!(timeout(patience, stream.next()).await, Ok(None));
    }

    #[test]
    fn events_are_parsed_however_their_bytes_arrive() {
        let text = b": watching\nid: 5:16:3\nretry: 1000\n\nevent: put\ndata: {\"a\":1}\n\n:\n\ndata:x\r\nid: 5:17:3\r\n\r\n";
        let expect = [(Some("5:16:3"), None), (None, Some("{\"a\":1}")), (Some("5:17:3"), Some("x"))];
        for size in [1, 7, text.len()] {
            let (mut parser, mut events) = (Parser::default(), Vec::new());
            for bytes in text.chunks(size) {
                parser.push(bytes).expect("small");
                events.extend(std::iter::from_fn(|| parser.next()));
            }
            let events: Vec<_> =
                events.iter().map(|event| (event.id.as_deref(), event.data.as_deref())).collect();
            assert_eq!(events, expect, "{size}");
        }
        assert_eq!(Parser::default().push(&vec![0; EVENT_BYTES_MAX + 1]), None);
    }
}
