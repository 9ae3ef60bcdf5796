//! The body of a response, which notices a client that has stopped reading.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use super::activity::RunningRequest;
use crate::http::RequestMemory;
use crate::http::limits::SEND_CHUNK_BYTES;

/// Passes a body to hyper in chunks. Hyper asks for the next chunk only when the client has made room for it, in the
/// socket and in the window of its HTTP/2 stream. So the time between two polls is the time that the client takes.
pub(super) struct ResponseBody {
    body: axum::body::Body,
    /// Data of the last frame of `body` that hyper hasn't taken yet.
    rest: Bytes,
    request: Arc<RunningRequest>,
    memory: Option<RequestMemory>,
}

/// Data that hyper has taken. Hyper drops the body when it has queued the last chunk, and the chunk when it has
/// written it. Until then the request is in progress.
struct Chunk {
    data: Bytes,
    _request: Arc<RunningRequest>,
    _memory: Option<RequestMemory>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl ResponseBody {
    pub(super) fn new(
        body: axum::body::Body,
        request: RunningRequest,
        memory: Option<RequestMemory>,
    ) -> Self {
        request.set_waits_for_client(true);
        Self { body, rest: Bytes::new(), request: Arc::new(request), memory }
    }

    fn next_chunk(&mut self) -> Frame<Bytes> {
        let data = self.rest.split_to(self.rest.len().min(SEND_CHUNK_BYTES));
        Frame::data(Bytes::from_owner(Chunk {
            data,
            _request: Arc::clone(&self.request),
            _memory: self.memory.clone(),
        }))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = match self.rest.is_empty() {
            false => Poll::Ready(Some(Ok(self.next_chunk()))),
            true => Pin::new(&mut self.body).poll_frame(context).map_ok(|frame| match frame.into_data() {
                Ok(data) => {
                    self.rest = data;
                    self.next_chunk()
                }
                Err(trailers) => trailers,
            }),
        };
        self.request.set_waits_for_client(polled.is_ready());
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (inner, rest) = (self.body.size_hint(), self.rest.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower() + rest);
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {

    use futures_util::stream;
    use http_body_util::BodyExt as _;
    use hyper::Version;
    use tokio::time::{Instant, timeout};

    use super::super::activity::Activity;
    use super::*;
    use crate::http::limits::SEND_TIMEOUT;

    fn respond(body: impl Into<axum::body::Body>) -> (Activity, ResponseBody) {
        let activity = Activity::new();
        let body = ResponseBody::new(body.into(), activity.begin(Version::HTTP_2), None);
        (activity, body)
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_is_never_read_times_out_while_other_requests_run() {
        let ((activity, _body), start) = (respond("value"), Instant::now());
        let _other = activity.begin(Version::HTTP_2);
        activity.silence().await;
        assert_eq!(start.elapsed().as_secs(), SEND_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn each_chunk_that_is_read_renews_the_timeout() {
        let (activity, mut body) = respond(vec![7; 2 * SEND_CHUNK_BYTES + 1]);
        for expect in [SEND_CHUNK_BYTES, SEND_CHUNK_BYTES, 1] {
            assert!(timeout(SEND_TIMEOUT * 3 / 4, activity.silence()).await.is_err());
            assert!(!body.is_end_stream());
            let left = body.size_hint().exact().expect("known length");
            let frame = body.frame().await.expect("a frame").expect("no error");
            assert_eq!(frame.data_ref().map(Bytes::len), Some(expect));
            assert_eq!(body.size_hint().exact(), Some(left - expect as u64));
        }
        assert!(body.is_end_stream());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_runs_until_its_last_chunk_is_written() {
        let (activity, mut body) = respond("value");
        let queued = body.frame().await;
        drop(body);
        assert_eq!(activity.finished_count(), None);
        drop(queued);
        assert_eq!(activity.finished_count(), Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_waits_for_events_has_no_timeout() {
        let (activity, mut body) =
            respond(axum::body::Body::from_stream(stream::pending::<Result<Bytes, !>>()));
        assert!(timeout(SEND_TIMEOUT / 2, body.frame()).await.is_err());
        assert!(timeout(SEND_TIMEOUT * 10, activity.silence()).await.is_err());
    }
}
