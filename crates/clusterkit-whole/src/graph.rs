//! Clients that create nodes of a graph with edges between them, and delete some, and rules that must hold
//! for each node and edge whatever happens to the nodes of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_api::graph::{ElementId, GraphOperation, named};
use clusterkit_data::WriteError;
use clusterkit_services::graph::GraphStore;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::Random;
use clusterkit_sim::cluster::{Cluster, Progress, Task};

use crate::run::Node;

/// Number of clients. Each has one request at a time.
const CLIENTS: usize = 3;
/// In how many of a thousand steps an idle client sends a request.
const ASKS_PERMILLE: u64 = 6;
/// Maximum time that a client waits for a response.
const DEADLINE: Duration = Duration::from_secs(3);

/// A request of a client.
#[derive(Debug, Clone, Copy)]
enum Request {
    /// Creates a graph node with an edge to another one, which may be missing.
    Make { number: u64, to: u64 },
    /// Deletes a graph node together with its edge.
    Remove { number: u64 },
}

/// Response to a client.
#[derive(Debug, Clone)]
enum Response {
    Done,
    /// Nothing was done.
    Refused(String),
    Unknown,
}

/// State of a graph node, as far as clients know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Known {
    There,
    Gone,
    Unclear,
}

/// The clients, and what they know of graph nodes.
#[derive(Default)]
pub(crate) struct Graphs {
    clients: [Option<(Request, Task<Response>)>; CLIENTS],
    number_next: u64,
    known: BTreeMap<u64, Known>,
    /// Total number of changes that were acknowledged.
    pub(crate) done: u64,
}

impl Graphs {
    /// Returns true if no client waits for a response.
    pub(crate) fn is_idle(&self) -> bool {
        self.clients.iter().all(Option::is_none)
    }

    /// Handles the responses to clients, and returns them as lines for the trace. Lets idle clients send
    /// requests, unless `ends` is true.
    ///
    /// # Errors
    ///
    /// A violation of the rules.
    pub(crate) fn step(
        &mut self,
        cluster: &Cluster<Node>,
        random: &mut Random,
        ends: bool,
    ) -> Result<Vec<String>, String> {
        let mut trace_lines = Vec::new();
        for client in 0..CLIENTS {
            if let Some((ask, reply)) = self.take_completed(client) {
                trace_lines.push(format!("graph client {client}: {ask:?} -> {reply:?}"));
                self.note(ask, &reply)?;
            }
            if self.clients[client].is_none() && !ends && random.permille(ASKS_PERMILLE) {
                self.ask(cluster, random, client);
            }
        }
        Ok(trace_lines)
    }

    fn take_completed(&mut self, client: usize) -> Option<(Request, Response)> {
        let (_, task) = self.clients[client].as_mut()?;
        let reply = match task.progress() {
            Progress::Done(reply) => reply,
            Progress::Lost => Response::Unknown,
            Progress::Running => return None,
        };
        let (ask, _) = self.clients[client].take()?;
        Some((ask, reply))
    }

    fn ask(&mut self, cluster: &Cluster<Node>, random: &mut Random, client: usize) {
        let up: Vec<u32> =
            cluster.running().into_iter().filter(|number| cluster.node(*number).is_some()).collect();
        let Some(node) = random.pick(&up) else { return };
        let there: Vec<u64> = self
            .known
            .iter()
            .filter(|(_, known)| **known == Known::There)
            .map(|(number, _)| *number)
            .collect();
        let ask = match random.pick(&there) {
            Some(number) if random.permille(250) => {
                self.known.insert(number, Known::Unclear);
                Request::Remove { number }
            }
            _ => {
                self.number_next += 1;
                Request::Make { number: self.number_next, to: random.below(self.number_next + 1) }
            }
        };
        let task = cluster.spawn_on(node, move |node| execute(node.graph, ask));
        self.clients[client] = Some((ask, task));
    }

    fn note(&mut self, ask: Request, reply: &Response) -> Result<(), String> {
        let (number, before, after) = match ask {
            Request::Make { number, .. } => (number, Known::Gone, Known::There),
            Request::Remove { number } => (number, Known::There, Known::Gone),
        };
        let known = match reply {
            Response::Done => after,
            Response::Refused(why) if why.starts_with("there is") || why.contains("already exists") => {
                return Err(format!("{ask:?} was refused, although no other client did the same: {why}"));
            }
            Response::Refused(_) => before,
            Response::Unknown => Known::Unclear,
        };
        self.known.insert(number, known);
        self.done += u64::from(matches!(reply, Response::Done));
        Ok(())
    }

    /// Returns the numbers of all graph nodes, and whether they must exist. `None` if this is unknown.
    pub(crate) fn expected(&self) -> Vec<(u64, Option<bool>)> {
        let is_there = |known: Known| (known != Known::Unclear).then_some(known == Known::There);
        self.known.iter().map(|(number, known)| (*number, is_there(*known))).collect()
    }

    /// Notes what a check has found. Later checks must find the same, even after a request with an unknown outcome.
    pub(crate) fn note_found(&mut self, number: u64, is_there: bool) {
        self.known.insert(number, if is_there { Known::There } else { Known::Gone });
    }
}

fn node(number: u64) -> ElementId {
    ElementId::new(format!("n{number}")).expect("the id is valid")
}

fn edge(number: u64) -> ElementId {
    ElementId::new(format!("{{n{number}}}e")).expect("the id is valid")
}

async fn execute(graph: GraphStore, ask: Request) -> Response {
    let options = RequestOptions { deadline: DEADLINE, ..RequestOptions::default() };
    let operations = match ask {
        Request::Make { number, to } => vec![
            GraphOperation::CreateNode { id: node(number), properties: named([("number", number as i64)]) },
            GraphOperation::CreateEdge {
                id: edge(number),
                label: "TO".to_owned(),
                from: node(number),
                to: node(to),
                properties: named::<&str, bool>([]),
            },
        ],
        Request::Remove { number } => vec![GraphOperation::DeleteNode { id: node(number), expect: None }],
    };
    match graph.execute(operations, &options).await {
        Ok(_) => Response::Done,
        Err(ServiceError::Write(WriteError::OutcomeUnknown) | ServiceError::Response(_)) => Response::Unknown,
        Err(ServiceError::Graph(refused)) => Response::Refused(refused.refusal.to_string()),
        Err(error) => Response::Refused(error.to_string()),
    }
}

/// Returns whether a graph node and its edge exist.
pub(crate) async fn look(graph: GraphStore, number: u64) -> Result<(bool, bool), ServiceError> {
    let options = RequestOptions::default();
    let has_node = graph.node(&node(number), &options).await?.value.is_some();
    Ok((has_node, graph.edge(&edge(number), &options).await?.value.is_some()))
}

/// Returns true if all edges are known at both ends. Returns false if this can't be determined.
pub(crate) async fn are_edges_complete(graph: GraphStore) -> bool {
    let check = graph.compare_edges(&RequestOptions::default()).await;
    check.is_ok_and(|check| check.equal)
}
