//! Options of the client, of writes and of reads.

use std::time::Duration;

use clusterkit_core::access::Secret;

use crate::limits::{DEADLINE_DEFAULT, REQUESTS_PER_NODE_DEFAULT};

/// Options of a [`Client`](crate::Client). The defaults suit most programs.
///
/// The client gets the number of partitions and the hash function of keys from the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// Maximum duration of a call, including all retries. Default: 5 s. Keep it above 2 s, or calls fail
    /// while a partition elects a new leader. Each [`Kv`](crate::Kv) and [`Queue`](crate::Queue) can have
    /// another deadline.
    pub deadline: Duration,
    /// Maximum number of concurrent requests to one node, at least 1. Default: 64. Further requests wait, at
    /// most until their deadline.
    pub requests_per_node_max: usize,
    /// The number of partitions that the cluster must have, or connecting fails. Default: any number.
    pub partitions: Option<u32>,
    pub(crate) bearer_token: Option<Secret>,
    pub(crate) ca_certificates: Option<Vec<u8>>,
}

impl Options {
    /// Sets the maximum duration of a call.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets the maximum number of concurrent requests to one node. 0 counts as 1.
    #[must_use]
    pub fn requests_per_node_max(mut self, requests: usize) -> Self {
        self.requests_per_node_max = requests.max(1);
        self
    }

    /// Sets the token that authenticates requests, as created by `clusterkit token create`. Without TLS, the token is sent
    /// only to loopback addresses. [`Client::set_bearer_token`](crate::Client::set_bearer_token) replaces it later.
    #[must_use]
    pub fn bearer_token(mut self, token: impl AsRef<str>) -> Self {
        self.bearer_token = Some(Secret(token.as_ref().trim().into()));
        self
    }

    /// Sets the certificate authorities that nodes are verified with, in PEM format, as printed by `clusterkit ca show`.
    /// Default: those of the operating system.
    #[must_use]
    pub fn ca_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.ca_certificates = Some(pem.into());
        self
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            deadline: DEADLINE_DEFAULT,
            requests_per_node_max: REQUESTS_PER_NODE_DEFAULT,
            partitions: None,
            bearer_token: None,
            ca_certificates: None,
        }
    }
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ack {
    /// All replicas have the write on disk. Writes fail with
    /// [`Error::Unavailable`](crate::Error::Unavailable) while a replica is unavailable.
    All,
    /// All in-sync replicas have the write on disk. It isn't lost as long as one of them survives. In the HTTP
    /// and gRPC interfaces and on the command line, the name is `quorum`.
    #[default]
    InSync,
}

/// How recent the result of a read is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Read {
    /// Reflects the writes that some replica has applied; recent writes may be missing. The fastest option,
    /// and available while the partition has no leader.
    Any,
    /// Reflects the writes that the leader has applied. Right after a failover, a leader that is cut off may
    /// still respond without the writes of its successor.
    Leader,
    /// Reflects all writes that were acknowledged to any client before the read began, except those of
    /// [`put_unconfirmed`](crate::Kv::put_unconfirmed).
    #[default]
    Linearizable,
    /// Read-your-writes: reflects everything that this client and its clones have written or read, apart from
    /// the events of watches. Writes of other clients may be missing. Scans and batches are linearizable instead,
    /// except for a key that is alone at its leader.
    Session,
    /// Reflects everything that the owner of the token had written or read when the token was created,
    /// possibly in another process. See [`Kv::token`](crate::Kv::token).
    After(crate::Token),
}
