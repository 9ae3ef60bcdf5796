//! The background task that keeps the cached topology up to date.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::header::IF_NONE_MATCH;
use hyper::{Request, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::cache::Cache;
use super::http::Http;
use super::nodes::Nodes;
use super::reply::problem;
use super::{new_request_id, random};
use crate::error::{AttemptError, Error, FailedAttempts};
use crate::limits::{
    CLUSTER_SWITCH_DELAY, REFRESH_GRACE, REFRESH_WAIT, SEED_TIMEOUT_MIN, TOPOLOGY_GRACE,
    TOPOLOGY_INTERVAL_MIN, TOPOLOGY_TIMEOUT, TOPOLOGY_WAIT,
};
use crate::plan::{InvalidTopology, Routes, backoff, share};

pub(super) struct TopologyRefresher {
    cache: Arc<Cache>,
    http: Http,
    nodes: Arc<Nodes>,
    /// The address that responded last.
    addr: Option<String>,
    failures: u32,
    /// The topology of another cluster, if its nodes respond at the known addresses and no node of this
    /// cluster does; and the time of the first such response.
    foreign: Mutex<Option<(Instant, Routes)>>,
}

/// The reason why a node returned no topology.
enum PollError {
    /// The response isn't a topology of this cluster.
    Foreign(Box<dyn std::error::Error + Send + Sync>),
    Failed(AttemptError),
    /// The node doesn't accept the credentials.
    Denied(Error),
}

impl TopologyRefresher {
    pub(super) fn new(cache: Arc<Cache>, http: Http, nodes: Arc<Nodes>) -> Self {
        Self { cache, http, nodes, addr: None, failures: 0, foreign: Mutex::default() }
    }

    /// Asks the seeds in turn until one returns a topology. Fails at once if no seed is a ClusterKit node.
    pub(super) async fn first(&mut self, deadline: Duration) -> Result<(), Error> {
        let (seeds, started) = (self.cache.addrs(), Instant::now());
        let mut reasons = FailedAttempts::new(new_request_id());
        loop {
            let mut foreign_count = 0;
            for seed in &seeds {
                let rest = deadline.saturating_sub(started.elapsed());
                if rest.is_zero() {
                    break;
                }
                // A seed that hangs leaves half of the time for the others.
                let patience =
                    if seeds.last() == Some(seed) { rest } else { (rest / 2).max(SEED_TIMEOUT_MIN) };
                match self.fetch(seed, "/v1/topology", patience.min(rest).min(TOPOLOGY_TIMEOUT)).await {
                    Ok(true) => {
                        self.addr = Some(seed.clone());
                        return Ok(());
                    }
                    // The node has no topology either.
                    Ok(false) => reasons.push(seed, AttemptError::NotFormed),
                    Err(PollError::Denied(error)) => return Err(error),
                    Err(PollError::Foreign(source)) => {
                        foreign_count += 1;
                        if foreign_count == seeds.len() {
                            return Err(Error::malformed(source, reasons.request_id()));
                        }
                        reasons.push(seed, AttemptError::InvalidTopology(source.into()));
                    }
                    Err(PollError::Failed(cause)) => reasons.push(seed, cause),
                }
            }
            self.failures += 1;
            let pause = self.pause();
            if started.elapsed() + pause >= deadline {
                return Err(Error::Unavailable { reasons: Box::new(reasons) });
            }
            sleep(pause).await;
        }
    }

    /// Follows the topology until the task is aborted.
    pub(super) async fn run(mut self) {
        loop {
            let cache = self.cache.clone();
            tokio::select! {
                () = self.follow() => {}
                () = cache.wanted.notified() => self.refresh_now().await,
            }
            self.switch_cluster().await;
            sleep(self.pause()).await;
        }
    }

    /// Requests a newer topology from two nodes at once, because one of them may be cut off from the cluster.
    /// The first newer topology counts. Both nodes may hold the request for a while, because a newer topology
    /// is often needed during an election.
    async fn refresh_now(&mut self) {
        let addrs = self.http.allowed(self.cache.addrs());
        let one = self.nodes.any(&addrs);
        let others: Vec<_> = addrs.into_iter().filter(|addr| *addr != one).collect();
        let at = random() % (others.len() as u64).max(1);
        let other = others.get(at as usize).cloned().unwrap_or_else(|| one.clone());
        let ask = async |addr: String| (self.poll(&addr, REFRESH_WAIT).await, addr);
        let mut asked: FuturesUnordered<_> = [one, other].map(ask).into_iter().collect();
        let (mut found, mut patience, mut failures) = (None, TOPOLOGY_TIMEOUT, self.failures + 1);
        while found.is_none()
            && let Ok(Some((polled, addr))) = timeout(patience, asked.next()).await
        {
            if let Ok(is_newer) = polled {
                (found, patience, failures) = (is_newer.then_some(addr), REFRESH_GRACE, 0);
            }
        }
        drop(asked);
        (self.addr, self.failures) = (found, failures);
    }

    async fn follow(&mut self) {
        let addr = self.addr.take().unwrap_or_else(|| self.nodes.any(&self.http.allowed(self.cache.addrs())));
        match self.poll(&addr, TOPOLOGY_WAIT).await {
            Ok(_) => {
                self.failures = 0;
                self.addr = Some(addr);
            }
            Err(_) => self.failures += 1,
        }
    }

    /// Returns the delay before the next request. It grows with each failure, and has random jitter.
    fn pause(&self) -> Duration {
        let jitter = match self.failures {
            0 => share(TOPOLOGY_INTERVAL_MIN, random()),
            failures => backoff(failures, random()),
        };
        TOPOLOGY_INTERVAL_MIN + jitter
    }

    /// Requests the topology from `addr`. Returns true if it is newer. The node holds the
    /// request for at most `wait`, until there is a newer topology.
    async fn poll(&self, addr: &str, wait: Duration) -> Result<bool, PollError> {
        self.fetch(addr, &format!("/v1/topology?wait={}s", wait.as_secs()), wait + TOPOLOGY_GRACE).await
    }

    async fn fetch(&self, addr: &str, path: &str, patience: Duration) -> Result<bool, PollError> {
        let known = self.cache.routes();
        let request = Request::get(path).header(IF_NONE_MATCH, format!("\"{}\"", known.version));
        let request = request.header("ck-cluster", &known.cluster).body(Bytes::new());
        let request = request.map_err(|error| PollError::Foreign(error.into()))?;
        let response = self.http.send(addr, request, patience).await.map_err(PollError::Failed)?;
        match response.status() {
            StatusCode::NOT_MODIFIED => {
                self.foreign.lock().take();
                Ok(false)
            }
            StatusCode::OK => self.adopt(response.body()),
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => {
                Err(PollError::Denied(Error::Denied { problem: problem(&response, "") }))
            }
            status if status.is_server_error() || matches!(status.as_u16(), 408 | 429) => {
                Err(PollError::Failed(AttemptError::Refused(problem(&response, ""))))
            }
            _ => {
                let detail = format!("{addr} responded with: {}", problem(&response, "").body.detail);
                Err(PollError::Foreign(detail.into()))
            }
        }
    }

    /// Switches to another cluster that responds at the known addresses, if no node of this cluster has
    /// responded for a while.
    async fn switch_cluster(&self) {
        if self.foreign.lock().as_ref().is_none_or(|(since, _)| since.elapsed() < CLUSTER_SWITCH_DELAY) {
            return;
        }
        for addr in self.cache.addrs() {
            if self.fetch(&addr, "/v1/topology", TOPOLOGY_TIMEOUT).await.is_ok() {
                return;
            }
        }
        let foreign = self.foreign.lock().take();
        if let Some((_, routes)) = foreign {
            self.cache.adopt(routes);
            self.nodes.keep(&self.cache.addrs());
        }
    }

    fn adopt(&self, body: &Bytes) -> Result<bool, PollError> {
        let routes = Routes::read(body).map_err(|error| match error {
            InvalidTopology::NotFormed => PollError::Failed(AttemptError::NotFormed),
            error => PollError::Foreign(error.into()),
        })?;
        if routes.is_foreign_to(&self.cache.routes()) {
            let mut foreign = self.foreign.lock();
            let since = foreign.as_ref().map_or_else(Instant::now, |(since, _)| *since);
            *foreign = Some((since, routes));
            return Err(PollError::Foreign("the node belongs to another cluster".into()));
        }
        self.foreign.lock().take();
        let is_newer = self.cache.adopt(routes);
        self.nodes.keep(&self.cache.addrs());
        Ok(is_newer)
    }
}
