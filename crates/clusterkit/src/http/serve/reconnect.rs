//! Asks the clients of a node that is cut off from its cluster to connect again.
//!
//! A load balancer that forwards TCP sends no new connections to a node whose `/readyz` fails, but keeps the existing ones.
//! Their clients would get errors until the node is back, although the other nodes could serve them.

use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode, Version};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::handle::ClusterKit;
use crate::http::Code;
use crate::http::endpoint::EVENT_STREAM;
use crate::http::limits::{RECONNECT_DELAY, RECONNECT_INTERVAL_MIN};

/// Response extension with the error codes of a batch, whose own status is a success even if its operations have failed.
///
/// When [`serve`](super::serve) decides whether to ask the client for a new connection, these codes count like the status.
#[derive(Debug, Clone)]
pub struct BatchErrors(pub Vec<Code>);

/// Decides when the client of one connection should connect again.
pub(super) struct Reconnect {
    ck: ClusterKit,
    opened_at: Instant,
    go_away: Notify,
}

impl Reconnect {
    pub(super) fn new(ck: ClusterKit) -> Self {
        Self { ck, opened_at: Instant::now(), go_away: Notify::new() }
    }

    /// Asks for a new connection if this node has lost its controller, and the response [suggests another node](suggests_another_node).
    pub(super) fn handle_response<B>(&self, version: Version, response: &mut Response<B>) {
        if !suggests_another_node(response)
            || self.opened_at.elapsed() < RECONNECT_INTERVAL_MIN
            || !self.has_lost_controller()
        {
            return;
        }
        if version == Version::HTTP_2 {
            self.go_away.notify_one();
        } else {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }

    /// Returns when an HTTP/2 connection has to send `GOAWAY`.
    pub(super) async fn go_away(&self) {
        self.go_away.notified().await;
    }

    fn has_lost_controller(&self) -> bool {
        let shared = self.ck.shared();
        let had_controller_at = shared.contacts().had_controller_at;
        had_controller_at.is_some_and(|at| shared.now().since(at) >= RECONNECT_DELAY)
            && !shared.has_controller()
    }
}

/// Returns true for 503 and 504, also within a batch, and for an event stream, which stalls without an error.
/// Other responses keep their connections, because partitions can work while no node has a controller.
/// gRPC errors keep their connections too: after `GOAWAY`, a tonic channel with an open stream fails its next call with `CANCELLED`.
fn suggests_another_node<B>(response: &Response<B>) -> bool {
    let is_unavailable =
        |status| matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
    let batch_errors = response.extensions().get().map_or(&[][..], |BatchErrors(codes)| codes);
    is_unavailable(response.status())
        || batch_errors.iter().any(|code| is_unavailable(code.status()))
        || response.headers().get(CONTENT_TYPE).is_some_and(|media_type| media_type == EVENT_STREAM)
}
