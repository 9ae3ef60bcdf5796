//! The client, with one way of writing and reading for each mode.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clusterkit_api::text::escaped;
use common::http::{Http, HttpResponse};
use common::limits::RETRY_PAUSE;
use common::store::{Entry, ValueVersion};
use common::view::TopologyCache;
use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use crate::node::{Mode, SetBody, SetResponse};
use crate::quorum::QuorumClient;

/// Total time a client keeps retrying one operation.
pub(crate) const OP_PATIENCE: Duration = Duration::from_secs(30);

/// A client for one mode.
#[derive(Debug)]
pub(crate) struct Client {
    mode: Mode,
    http: Http,
    views: Arc<TopologyCache>,
    quorum: QuorumClient,
    /// Counter that spreads requests over the nodes.
    turn: AtomicUsize,
}

impl Client {
    pub(crate) async fn new(mode: Mode, addrs: Vec<String>) -> Self {
        let http = Http::new();
        let views = Arc::new(TopologyCache::new(http.clone(), addrs));
        views.refresh().await;
        let quorum = QuorumClient::new(http.clone(), Arc::clone(&views), 1);
        Self { mode, http, views, quorum, turn: AtomicUsize::new(0) }
    }

    /// Sets a key. Returns the version of the value, or `None` if the write was not acknowledged.
    pub(crate) async fn set(&self, key: &str, value: String) -> Option<ValueVersion> {
        if self.mode == Mode::Sync {
            return self.quorum.set(key, value).await;
        }
        let body = SetBody { key: key.to_owned(), value };
        let deadline = Instant::now() + OP_PATIENCE;
        while Instant::now() < deadline {
            if let Some(addr) = self.writer_of(key)
                && let Ok(reply) = self.http.post(&addr, "/kv/set", &body).await
                && let Ok(answer) = reply.success::<SetResponse>()
            {
                return Some(answer.version);
            }
            self.views.refresh().await;
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Reads a key in the way of the mode. Returns `None` if no node responded in time.
    pub(crate) async fn get(&self, key: &str) -> Option<Option<Entry>> {
        if self.mode == Mode::Sync {
            return self.quorum.get(key).await;
        }
        let path = format!("/kv/get?key={}", escaped(key));
        let deadline = Instant::now() + OP_PATIENCE;
        while Instant::now() < deadline {
            if let Some(addr) = self.reader_of(key)
                && let Ok(reply) = self.http.get(&addr, &path).await
                && let Some(found) = found(&reply)
            {
                return Some(found);
            }
            self.views.refresh().await;
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Reads a key from a majority of the replicas, in every mode. Returns `None` if there is no majority.
    pub(crate) async fn count(&self, key: &str) -> Option<Option<Entry>> {
        self.quorum.get(key).await
    }

    /// Fetches the newest topology, which the following reads use.
    pub(crate) async fn refresh(&self) {
        self.views.refresh().await;
    }

    /// Returns the address for a write: the leader, or any node in mode `server-side`.
    fn writer_of(&self, key: &str) -> Option<String> {
        if self.mode == Mode::ServerSide {
            return self.any_node();
        }
        let view = self.views.current();
        let leader = view.partition_of(key)?.leader.as_ref()?;
        view.addr(leader).map(ToOwned::to_owned)
    }

    /// Returns the address for a read: an in-sync replica, or any node in mode `server-side`.
    fn reader_of(&self, key: &str) -> Option<String> {
        if self.mode == Mode::ServerSide {
            return self.any_node();
        }
        let view = self.views.current();
        let in_sync = &view.partition_of(key)?.in_sync;
        view.addr(in_sync.get(self.turn() % in_sync.len().max(1))?).map(ToOwned::to_owned)
    }

    fn any_node(&self) -> Option<String> {
        let view = self.views.current();
        let alive: Vec<_> = view.nodes.iter().filter(|node| node.status == "alive").collect();
        alive.get(self.turn() % alive.len().max(1)).map(|node| node.public_addr.clone())
    }

    fn turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}

fn found(reply: &HttpResponse) -> Option<Option<Entry>> {
    if reply.status == StatusCode::NOT_FOUND { Some(None) } else { reply.success().ok().map(Some) }
}
