//! A client with a connection to each node. It avoids nodes that did not respond recently.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use super::LoadState;
use crate::http::{Connection, Request, RequestError, Response};
use crate::limits::{ANSWER_TIMEOUT, RETRY_PAUSE};
use clusterkit_random::Random;

pub(super) struct Client {
    pub(super) traffic: Arc<LoadState>,
    pub(super) random: Random,
    connections: Vec<Connection>,
}

impl Client {
    pub(super) fn new(traffic: Arc<LoadState>, random: Random) -> Self {
        let connections = traffic.nodes.iter().map(|node| Connection::new(node.addr)).collect();
        Self { traffic, random, connections }
    }

    /// Sends a request to a random node, preferably one that has responded recently.
    pub(super) fn ask(&mut self, request: &Request<'_>) -> Result<Response, RequestError> {
        let node = self.choose();
        let answer = self.connections[node].ask(request, ANSWER_TIMEOUT);
        if let Err(silence) = &answer {
            self.traffic.avoid(node);
            if *silence == RequestError::Unsent {
                thread::sleep(RETRY_PAUSE);
            }
        }
        answer
    }

    fn choose(&mut self) -> usize {
        let all = 0..self.connections.len();
        let near: Vec<usize> = all.clone().filter(|node| !self.traffic.is_avoided(*node)).collect();
        let choice = if near.is_empty() { all.collect() } else { near };
        choice[self.random.index(choice.len())]
    }

    pub(super) fn note_written(&self, count: u64) {
        self.traffic.written.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn note_read(&self) {
        self.traffic.read.fetch_add(1, Ordering::Relaxed);
    }
}
