//! Clients that read registers from a single node, which must not forward the requests. They use a short
//! timeout.
//!
//! If the node is suspended, a recent read is always waiting for it. The node finds this read first when it
//! resumes, and its response must not be older than writes that others have acknowledged in the meantime.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use clusterkit_sim::linearizability::{Operation as AnyOperation, Outcome, Process, RegisterInput};

use super::LoadState;
use super::registers::{Keys, Operation, outcome, target, unexpected_response};
use crate::http::{Connection, Request};
use clusterkit_random::Random;

/// Timeout of a read.
const TIMEOUT: Duration = Duration::from_millis(150);
/// Minimum pause between two reads.
const PAUSE: Duration = Duration::from_millis(5);

/// Reads registers from `node` until the load ends.
pub(super) fn run(
    traffic: &LoadState,
    keys: &Keys,
    mut random: Random,
    process: u32,
    node: usize,
) -> Vec<Operation> {
    let mut connection = Connection::new(traffic.nodes[node].addr);
    let mut operations = Vec::new();
    while !traffic.is_over() {
        thread::sleep(random.duration(&(PAUSE..PAUSE * 3)));
        let (key, input) = (keys.draw(&mut random), RegisterInput::Read);
        let (target, invoked) = (target(key), traffic.now());
        let headers = [("ck-route", "direct")];
        let answer = connection.ask(&Request { headers: &headers, ..Request::get(&target) }, TIMEOUT);
        let outcome = outcome(&input, answer.as_ref(), traffic.now());
        if let Some(absurd) = unexpected_response(&input, answer.as_ref()) {
            traffic.find(absurd);
        }
        // A read without a response says nothing about the register.
        if matches!(outcome, Outcome::Known { .. }) {
            traffic.nodes[node].direct.fetch_add(1, Ordering::Relaxed);
            operations.push(AnyOperation { process: Process(process), key, invoked, input, outcome });
        }
    }
    operations
}
