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
    use std::time::Duration;

    use clusterkit_api::graph::{ElementId, GraphOperation, Layout};
    use clusterkit_api::kv::{Change, Write};
    use clusterkit_api::queue::QueueName;
    use clusterkit_core::hash::KeyHash;

    use super::*;

    fn may_grow(command: &impl ServiceRequest) -> bool {
        Services::new().may_grow(&command.encode(&Namespace::default()))
    }

    #[test]
    fn keys_can_be_removed_but_not_written_on_a_full_disk() {
        let change = |change| Write::new("a", change);
        for write in [
            Write::put("a", "b"),
            change(Change::Append("b".into())),
            change(Change::Increment { by: 1 }),
            change(Change::Decrement { by: 1 }),
        ] {
            assert!(may_grow(&KvCommand::Batch(vec![Write::delete("a"), write.clone()])), "{write:?}");
            assert!(may_grow(&KvCommand::Write(write)));
        }
        for command in [
            KvCommand::Batch(vec![Write::delete("a"), change(Change::Check), change(Change::Persist)]),
            KvCommand::DeletePrefix { prefix: "a".into(), entries_max: 1 },
            KvCommand::Sweep { entries_max: 1 },
            KvCommand::Write(Write::delete("a")),
        ] {
            assert!(!may_grow(&command), "{command:?}");
        }
    }

    #[test]
    fn workers_and_operators_can_empty_a_queue_on_a_full_disk() {
        let queue = || QueueName::new("jobs").expect("a name");
        assert!(may_grow(&QueueCommand::Enqueue { queue: queue(), jobs: Vec::new(), lanes: None }));
        for command in [
            QueueCommand::Ack(Vec::new()),
            QueueCommand::Cancel(Vec::new()),
            QueueCommand::Delete(queue()),
            QueueCommand::Extend { jobs: Vec::new(), visibility: Duration::from_secs(1) },
            QueueCommand::Lease { queue: queue(), jobs_max: 1, visibility: None, lanes: None },
            QueueCommand::Nack { jobs: Vec::new(), reason: String::new(), delay: None, random: 0 },
            QueueCommand::Purge(queue()),
            QueueCommand::PurgeDead { queue: queue(), jobs_max: 1 },
            QueueCommand::Tick,
        ] {
            assert!(!may_grow(&command), "{command:?}");
        }
    }

    #[test]
    fn graph_nodes_can_be_removed_but_not_created_on_a_full_disk() {
        let layout = Layout { key_hash: KeyHash::default(), partition_count: 1 };
        let execute = |operations| GraphCommand::Execute { operations, layout };
        let remove = GraphOperation::DeleteNode { id: ElementId::random(), expect: None };
        assert!(!may_grow(&execute(vec![remove.clone()])));
        assert!(may_grow(&execute(vec![remove, GraphOperation::create_node([("name", "ann")])])));
    }
}
