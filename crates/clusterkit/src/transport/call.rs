//! A call on its way to a link, and the calls that wait for responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clusterkit_core::id::NodeId;
use clusterkit_wire::frame::{CallId, kind as frame_kind};
use clusterkit_wire::hello::TrafficClass;
use clusterkit_wire::limits::FRAME_HEADER_BYTES;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{CallError, CallResult, Target};

/// A message and its expected receiver.
#[derive(Clone)]
pub(super) struct OutgoingMessage {
    pub(super) kind: u8,
    pub(super) body: Bytes,
    expected: Option<NodeId>,
}

impl OutgoingMessage {
    pub(super) fn new(to: &Target, class: TrafficClass, kind: u8, body: Bytes) -> Result<Self, CallError> {
        assert!(kind < frame_kind::TRANSPORT_FIRST, "kind {kind:#x} belongs to the transport");
        let (bytes, bytes_max) = (FRAME_HEADER_BYTES + body.len(), class.frame_bytes_max());
        if bytes > bytes_max {
            return Err(CallError::TooLarge { bytes, bytes_max });
        }
        Ok(Self { kind, body, expected: to.node.clone() })
    }
}

/// Returns the number of permits that `body` needs from a semaphore that counts bytes. A body always fits in
/// a frame, and a frame in the semaphore.
pub(super) fn permits(body: &Bytes) -> u32 {
    u32::try_from(body.len()).unwrap_or(u32::MAX)
}

/// Decides exactly once whether a call is sent: either the link claims it for sending, or the caller claims
/// it back and nothing is sent.
#[derive(Default)]
pub(super) struct SendClaim(AtomicBool);

impl SendClaim {
    /// Returns true if this caller is the first to claim.
    pub(super) fn win(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

/// A call in the queue of a link. If it is dropped before it was sent, the caller retries with another link.
pub(super) struct Call {
    pub(super) message: OutgoingMessage,
    pub(super) claim: Arc<SendClaim>,
    /// `None` for one-way messages.
    pub(super) answer: Option<AwaitedResponse>,
    /// Permits for the bytes of a one-way message in the link's queue.
    pub(super) room: Option<OwnedSemaphorePermit>,
}

/// The channel for the response to a request, and the request's share of the link's window.
pub(super) type AwaitedResponse = (oneshot::Sender<CallResult>, OwnedSemaphorePermit);

impl Call {
    /// Fails a call that was not sent.
    pub(super) fn fail(self, error: CallError) {
        if let Some((answer, _)) = self.answer {
            // Fails if the caller no longer waits.
            let _ = answer.send(Err(error));
        }
    }

    /// Returns true if the call may be sent to `node`.
    pub(super) fn is_for(&self, node: &NodeId) -> bool {
        self.message.expected.as_ref().is_none_or(|expected| expected == node)
    }
}

/// Calls of a connection that were sent and have no response yet.
///
/// If a caller gives up, its entry stays until the response arrives or the connection ends. The other node is
/// still working on the request, so it counts as in flight.
#[derive(Default)]
pub(super) struct PendingCalls {
    calls: Mutex<BTreeMap<CallId, AwaitedResponse>>,
}

impl PendingCalls {
    pub(super) fn insert(&self, id: CallId, answer: AwaitedResponse) {
        self.calls.lock().insert(id, answer);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.lock().is_empty()
    }

    /// Passes the response to the waiting call, if there is one with this id.
    pub(super) fn resolve(&self, id: CallId, result: CallResult) {
        let waiting = self.calls.lock().remove(&id);
        if let Some((answer, _)) = waiting {
            // Fails if the caller no longer waits.
            let _ = answer.send(result);
        }
    }

    /// Drops all calls. Their callers get [`CallError::Lost`].
    pub(super) fn lose_all(&self) {
        let lost = std::mem::take(&mut *self.calls.lock());
        drop(lost);
    }
}
