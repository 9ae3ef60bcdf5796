//! The state machine of a node. It passes each command and query to its service.

use bytes::Bytes;
use clusterkit_api::graph::{GraphCommand, GraphResponse};
use clusterkit_api::kv::{KvCommand, KvResponse};
use clusterkit_api::queue::{QueueCommand, QueueResponse};
use clusterkit_api::{
    Namespace, Refused, SERVICE_GRAPH, SERVICE_QUEUE, ServiceRequest, ServiceResponse, encode_error, service,
};
use clusterkit_data::{LogEntry, QueryRequest, StateMachine, Transaction, View};
use clusterkit_storage::state_store::StateError;

use crate::{graph, kv, queue};

/// All services of a node as one state machine.
///
/// If a request is malformed, has an unknown version, or is for an unknown service, it changes nothing and
/// returns a [`RequestError`](clusterkit_api::RequestError), the same on all replicas with the same software
/// version.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Services;

impl Services {
    /// Returns the state machine of all services.
    #[must_use]
    pub fn new() -> Self {
        Self
    }
}

impl StateMachine for Services {
    fn apply(&self, entry: &LogEntry<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        match service(entry.command) {
            Some(SERVICE_QUEUE) => apply(entry, state, queue::apply, QueueResponse::Refused),
            Some(SERVICE_GRAPH) => apply(entry, state, graph::apply, GraphResponse::Refused),
            _ => apply(entry, state, kv::apply, KvResponse::Refused),
        }
    }

    fn may_grow(&self, command: &Bytes) -> bool {
        /// A command that can't be decoded changes nothing, so it can't add data.
        fn is<C: ServiceRequest>(command: &Bytes, may_grow: fn(&C) -> bool) -> bool {
            C::decode(command).is_ok_and(|(_, command)| may_grow(&command))
        }
        match service(command) {
            Some(SERVICE_QUEUE) => is(command, QueueCommand::may_grow),
            Some(SERVICE_GRAPH) => is(command, GraphCommand::may_grow),
            _ => is(command, KvCommand::may_grow),
        }
    }

    /// Most commands of graphs look up new ids, which are never in memory, so the attempt would be in vain.
    fn is_quick(&self, command: &Bytes) -> bool {
        service(command) != Some(SERVICE_GRAPH)
    }

    fn query(&self, request: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        match service(request.payload) {
            Some(SERVICE_QUEUE) => respond(request.payload, |namespace, query| {
                queue::query(namespace, query, request.now, state)
            }),
            Some(SERVICE_GRAPH) => {
                respond(request.payload, |namespace, query| graph::query(namespace, query, state))
            }
            _ => respond(request.payload, |namespace, query| kv::query(namespace, query, request, state)),
        }
    }
}

/// Reason why a command of a service stops early.
pub(crate) enum Abort<R> {
    Refused(R),
    State(StateError),
}

impl<R> From<StateError> for Abort<R> {
    fn from(error: StateError) -> Self {
        Self::State(error)
    }
}

impl<R> Abort<Refused<R>> {
    /// Sets the position of the refused operation.
    pub(crate) fn at(self, position: usize) -> Self {
        match self {
            Self::Refused(Refused { refusal, .. }) => Self::Refused(Refused::at(position, refusal)),
            Self::State(error) => Self::State(error),
        }
    }
}

/// Carries out the command `C` of a service. `R` is the response, `E` the reason of a refusal.
type ApplyFn<C, R, E> = fn(&Namespace, &C, &LogEntry<'_>, &mut Transaction<'_>) -> Result<R, Abort<E>>;

/// Applies a command. If it is refused, it changes nothing, and `refused` creates the response.
fn apply<C: ServiceRequest, R: ServiceResponse, E>(
    entry: &LogEntry<'_>,
    state: &mut Transaction<'_>,
    run: ApplyFn<C, R, E>,
    refused: fn(E) -> R,
) -> Result<Bytes, StateError> {
    respond(entry.command, |namespace, command| match run(namespace, command, entry, state) {
        Err(Abort::Refused(refusal)) => {
            state.rollback();
            Ok(refused(refusal))
        }
        Err(Abort::State(error)) => Err(error),
        Ok(response) => Ok(response),
    })
}

/// Decodes a request, runs it, and encodes the response.
fn respond<Q: ServiceRequest, R: ServiceResponse>(
    request: &[u8],
    run: impl FnOnce(&Namespace, &Q) -> Result<R, StateError>,
) -> Result<Bytes, StateError> {
    match Q::decode(request) {
        Ok((namespace, request)) => Ok(run(&namespace, &request)?.encode()),
        Err(error) => Ok(encode_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_grow(command: &Bytes) -> bool {
        Services::new().may_grow(command)
    }

    #[test]
    fn commands_that_only_remove_are_allowed_on_a_full_disk() {
        use clusterkit_api::kv::{Change, KvCommand, Write};
        let kv = |command: KvCommand| may_grow(&command.encode(&Namespace::default()));
        assert!(kv(KvCommand::Write(Write::put("a", "b"))));
        assert!(kv(KvCommand::Batch(vec![Write::delete("a"), Write::put("a", "b")])));
        assert!(!kv(KvCommand::Batch(vec![Write::delete("a"), Write::new("b", Change::Persist)])));
        assert!(!kv(KvCommand::Write(Write::delete("a"))));
        assert!(!kv(KvCommand::Sweep { entries_max: 1 }));

        let queue =
            |command: clusterkit_api::queue::QueueCommand| may_grow(&command.encode(&Namespace::default()));
        let name = || clusterkit_api::queue::QueueName::new("jobs").expect("a name");
        assert!(queue(clusterkit_api::queue::QueueCommand::Enqueue {
            queue: name(),
            jobs: Vec::new(),
            lanes: None
        }));
        assert!(!queue(clusterkit_api::queue::QueueCommand::Ack(Vec::new())));
        assert!(!queue(clusterkit_api::queue::QueueCommand::Purge(name())));

        let graph = |operations: Vec<clusterkit_api::graph::GraphOperation>| {
            let layout = clusterkit_api::graph::Layout {
                key_hash: clusterkit_core::hash::KeyHash::default(),
                partition_count: 1,
            };
            may_grow(
                &clusterkit_api::graph::GraphCommand::Execute { operations, layout }
                    .encode(&Namespace::default()),
            )
        };
        let id = clusterkit_api::graph::ElementId::random();
        let remove = clusterkit_api::graph::GraphOperation::DeleteNode { id: id.clone(), expect: None };
        assert!(!graph(vec![remove.clone()]));
        assert!(graph(vec![remove, clusterkit_api::graph::GraphOperation::create_node([("name", "ann")])]));
    }
}
