//! The stream of a connection as hyper sees it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_write_buf;

use super::activity::Activity;
use crate::http::limits::HEADER_BYTES_MAX;
use crate::http::{Problem, code};

/// Reports received bytes to the [`Activity`], and adds a problem document to the errors that hyper sends itself.
///
/// Hyper answers a request that it can't parse without calling the service, and has no hook for that response. It is
/// recognized because no request has begun since the last flush. So the body of another response is never taken for it.
pub(super) struct ClientStream<S> {
    stream: S,
    activity: Activity,
    /// The number of requests at the last flush; `None` if one was in progress.
    flushed_count: Option<u64>,
    /// The unsent part of a response that replaces hyper's.
    replacement: Bytes,
}

impl<S: AsyncWrite + Unpin> ClientStream<S> {
    pub(super) fn new(stream: S, activity: Activity) -> Self {
        Self { stream, activity, flushed_count: Some(0), replacement: Bytes::new() }
    }

    /// Returns true if `bytes` are an error of hyper. The next flush then sends the replacement.
    fn replace(&mut self, bytes: &[u8]) -> bool {
        let Some(status) = bytes.strip_prefix(b"HTTP/1.1 4") else { return false };
        if self.flushed_count.is_none() || self.flushed_count != self.activity.finished_count() {
            return false;
        }
        let problem = if status.starts_with(b"00") {
            Problem::new(
                code::MALFORMED_REQUEST,
                "the request is not valid HTTP/1.1; check its first line and headers",
            )
        } else {
            let detail = format!(
                "the URL and at most 100 headers must fit into {HEADER_BYTES_MAX} bytes; shorten them"
            );
            Problem::new(code::HEADERS_TOO_LARGE, detail)
        };
        self.replacement = problem.to_closing_response().into();
        true
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if buffer.filled().len() > before {
            self.activity.read();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match slices {
            [head] if self.replace(head) => Poll::Ready(Ok(head.len())),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, activity, flushed_count, replacement } = self.get_mut();
        while !replacement.is_empty() {
            if ready!(poll_write_buf(Pin::new(&mut *stream), context, replacement))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
        }
        *flushed_count = activity.finished_count();
        Pin::new(stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use hyper::Version;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    const ERROR: &[u8] = b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\n\r\n";

    #[tokio::test]
    async fn only_an_error_without_a_request_is_replaced() {
        let activity = Activity::new();
        let mut stream = ClientStream::new(Vec::new(), activity.clone());
        drop(activity.begin(Version::HTTP_11));
        for _ in 0..2 {
            stream.write_all(ERROR).await.unwrap();
            stream.flush().await.unwrap();
        }
        let second = String::from_utf8(stream.stream.strip_prefix(ERROR).unwrap().to_vec()).unwrap();
        assert!(second.starts_with("HTTP/1.1 431 ") && second.contains("headers_too_large"), "{second}");
    }
}
