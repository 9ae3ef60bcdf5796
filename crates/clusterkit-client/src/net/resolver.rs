//! Resolves host names with a timeout.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::{GaiAddrs, GaiResolver, Name};
use tower::Service;

/// The resolver of the operating system. The connect timeout of hyper doesn't cover DNS, so without `timeout`, a request that
/// was never sent would end with an unknown outcome.
#[derive(Debug, Clone)]
pub(super) struct Resolver {
    pub(super) timeout: Duration,
}

impl Service<Name> for Resolver {
    type Response = GaiAddrs;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<GaiAddrs>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let lookup = tokio::time::timeout(self.timeout, GaiResolver::new().call(name));
        Box::pin(async { lookup.await.map_err(|_| io::Error::other("DNS did not respond in time"))? })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::http::Http;
    use crate::error::AttemptError;
    use crate::limits::{ATTEMPT_TIMEOUT, CONNECT_TIMEOUT, DNS_TIMEOUT};
    use crate::options::Options;

    #[test]
    fn a_request_whose_lookup_hangs_counts_as_not_sent() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            // Takes the only thread on which a lookup can run.
            let (_release, released) = std::sync::mpsc::sync_channel::<()>(0);
            tokio::task::spawn_blocking(move || released.recv());
            let http = Http::new(&[], &Options::default(), CONNECT_TIMEOUT, DNS_TIMEOUT).unwrap();
            let result = http.send("localhost:9", hyper::Request::default(), 10 * ATTEMPT_TIMEOUT).await;
            assert_matches!(result, Err(AttemptError::Unreachable(_)));
        });
    }
}
