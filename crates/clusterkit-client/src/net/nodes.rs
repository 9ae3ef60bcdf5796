//! The state of each address: the number of concurrent requests, and the circuit breaker.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::random;
use crate::plan::CircuitBreaker;

#[derive(Debug)]
pub(super) struct Nodes {
    requests_max: usize,
    started: Instant,
    nodes: Mutex<BTreeMap<String, Node>>,
}

#[derive(Debug)]
struct Node {
    permits: Arc<Semaphore>,
    breaker: CircuitBreaker,
}

impl Nodes {
    pub(super) fn new(requests_max: usize, started: Instant) -> Self {
        Self { requests_max: requests_max.clamp(1, Semaphore::MAX_PERMITS), started, nodes: Mutex::default() }
    }

    /// Waits until another request may be sent to `addr`. The permit counts as a request until it is dropped.
    pub(super) async fn permit(&self, addr: &str) -> OwnedSemaphorePermit {
        let permits = self.with(addr, |node| node.permits.clone());
        permits.acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns true if the circuit breaker allows requests to `addr`.
    pub(super) fn admits(&self, addr: &str) -> bool {
        let now = self.started.elapsed();
        self.nodes.lock().get(addr).is_none_or(|node| node.breaker.admits(now))
    }

    /// Returns a random address whose circuit breaker allows requests, or any address if none does.
    pub(super) fn any(&self, addrs: &[String]) -> String {
        let admitted: Vec<_> = addrs.iter().filter(|addr| self.admits(addr)).collect();
        let from = if admitted.is_empty() { addrs.iter().collect() } else { admitted };
        from[(random() % from.len() as u64) as usize].clone()
    }

    pub(super) fn sent(&self, addr: &str) {
        let now = self.started.elapsed();
        self.with(addr, |node| node.breaker.sent(now));
    }

    pub(super) fn responded(&self, addr: &str) {
        self.with(addr, |node| node.breaker.responded());
    }

    pub(super) fn failed(&self, addr: &str) {
        let now = self.started.elapsed();
        self.with(addr, |node| node.breaker.failed(now));
    }

    /// Removes the state of addresses that aren't in `addrs`, unless they have requests in progress.
    pub(super) fn keep(&self, addrs: &[String]) {
        self.nodes.lock().retain(|addr, node| {
            addrs.contains(addr) || node.permits.available_permits() < self.requests_max
        });
    }

    fn with<T>(&self, addr: &str, act: impl FnOnce(&mut Node) -> T) -> T {
        let mut nodes = self.nodes.lock();
        let node = nodes.entry(addr.to_owned()).or_insert_with(|| Node {
            permits: Arc::new(Semaphore::new(self.requests_max)),
            breaker: CircuitBreaker::new(),
        });
        act(node)
    }
}
