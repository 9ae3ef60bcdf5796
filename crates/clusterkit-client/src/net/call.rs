//! Requests, independent of the node that they are sent to.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderName};
use serde::Serialize;
use tokio::time::Instant;

use crate::limits::{ATTEMPT_TIMEOUT, DEADLINE_MAX, SLOW_AFTER};
use crate::options::Read;

/// A request, independent of the node that it is sent to.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) method: Method,
    /// The path, including the query.
    pub(crate) path: String,
    pub(crate) body: Bytes,
    pub(crate) headers: Vec<(HeaderName, String)>,
    pub(crate) kind: CallKind,
    pub(crate) target: CallTarget,
    pub(crate) deadline: Duration,
    /// Time for which nodes are asked to wait for an event, in all attempts together. The deadline includes it.
    pub(crate) wait: Duration,
}

/// How a call can be retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// Opens a session. Can be repeated; an unused session expires.
    Open,
    /// Reads. Can be repeated.
    Read(Read),
    /// Deletes many keys or jobs in several steps. Is repeated only if the earlier attempts are known to have ended.
    Sweep,
    /// Writes without a request number. Isn't sent again once it may have arrived.
    Unnumbered,
    /// Writes with a request number, so it takes effect once even if it is sent several times.
    Write,
}

/// The nodes that a call can be sent to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallTarget {
    /// Any node.
    Any,
    /// The replicas of the partition of this key.
    Key(Bytes),
    /// Preferably the node at this address.
    Node(String),
}

impl CallTarget {
    pub(crate) fn key(key: &[u8]) -> Self {
        Self::Key(Bytes::copy_from_slice(key))
    }
}

impl Call {
    pub(crate) fn new(
        method: Method,
        path: String,
        kind: CallKind,
        target: CallTarget,
        deadline: Duration,
    ) -> Self {
        let (body, headers, wait) = (Bytes::new(), Vec::new(), Duration::ZERO);
        Self { method, path, body, headers, kind, target, deadline: deadline.min(DEADLINE_MAX), wait }
    }

    /// Sets the body to the JSON of `value`.
    pub(crate) fn json(mut self, value: &impl Serialize) -> Self {
        self.headers.push((CONTENT_TYPE, "application/json".to_owned()));
        self.body = serde_json::to_vec(value).expect("text and numbers make JSON").into();
        self
    }

    pub(super) fn needs_leader(&self) -> bool {
        !matches!(self.kind, CallKind::Sweep | CallKind::Read(Read::After(_) | Read::Any | Read::Session))
    }

    /// Returns the time that a node has to respond. Requests to all partitions and sweeps have until the
    /// deadline. If any replica can respond, the client soon tries another one; this time doubles with each failed node.
    pub(super) fn attempt_timeout(&self, deadline: Instant, wait: Duration, failed_nodes: usize) -> Duration {
        let rest = deadline.saturating_duration_since(Instant::now());
        if self.target == CallTarget::Any || self.kind == CallKind::Sweep {
            return rest;
        }
        let longest = match &self.kind {
            CallKind::Read(_) if !self.needs_leader() => SLOW_AFTER.saturating_mul(1 << failed_nodes.min(8)),
            _ => ATTEMPT_TIMEOUT,
        };
        rest.min(longest.min(ATTEMPT_TIMEOUT) + wait)
    }
}
