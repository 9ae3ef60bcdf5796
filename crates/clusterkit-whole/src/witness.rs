//! The state machine of the services, extended by a comparison of what all nodes apply and return.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use clusterkit::PartitionId;
use clusterkit_api::ServiceRequest;
use clusterkit_api::kv::{Change, KvCommand};
use clusterkit_data::{
    Data, LogEntry, Query, QueryRequest, ReadConsistency, ReadOptions, StateError, StateMachine, Transaction,
    View,
};
use clusterkit_services::Services;

use crate::mutant::PlantedMistake;

/// Query for a hash of the whole state.
const DIGEST: &[u8] = b"a sum of all that there is";

/// Position of a command: its partition and its offset.
type Place = (PartitionId, u64);

/// The commands that all nodes of a cluster have applied, including those before restarts.
///
/// - All replicas apply the same command at the same position, also again after a restart, and return the
///   same response. This detects replicas whose states differ.
/// - Clients write no value twice. If a value is written at two positions, a write took effect twice.
#[derive(Debug, Clone, Default)]
pub(crate) struct ApplyChecker(Arc<Mutex<Applied>>);

#[derive(Debug, Default)]
struct Applied {
    commands: BTreeMap<Place, (Bytes, Bytes)>,
    values: BTreeMap<Bytes, Place>,
    violation: Option<String>,
}

impl ApplyChecker {
    fn applied(&self) -> MutexGuard<'_, Applied> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first violation, if there is one.
    pub(crate) fn violation(&self) -> Option<String> {
        self.applied().violation.clone()
    }
}

impl Applied {
    fn add(&mut self, place: Place, command: &[u8], answer: &Bytes) {
        let new = || (Bytes::copy_from_slice(command), answer.clone());
        let (known, answered) = self.commands.entry(place).or_insert_with(new);
        if **known != *command {
            self.violation.get_or_insert_with(|| format!("replicas applied different commands at {place:?}"));
        } else if answered != answer {
            self.violation
                .get_or_insert_with(|| format!("replicas returned different responses at {place:?}"));
        }
        let Some(value) = value(command) else { return };
        let first = *self.values.entry(value.clone()).or_insert(place);
        if first != place {
            self.violation
                .get_or_insert_with(|| format!("{value:?} was written at {first:?} and again at {place:?}"));
        }
    }
}

/// Returns the value that a command writes.
fn value(command: &[u8]) -> Option<Bytes> {
    let (_, KvCommand::Write(write)) = KvCommand::decode(command).ok()? else { return None };
    match write.change {
        Change::Put { value, .. } => Some(Bytes::copy_from_slice(&value)),
        _ => None,
    }
}

/// The state machine of a node.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    pub(crate) witness: ApplyChecker,
    pub(crate) number: u32,
    pub(crate) mutant: Option<PlantedMistake>,
}

impl StateMachine for Machine {
    fn apply(&self, entry: &LogEntry<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        let answer = Services::new().apply(entry, state)?;
        self.witness.applied().add((entry.partition, entry.offset), entry.command, &answer);
        if self.mutant.is_some_and(|mutant| mutant.forgets(self.number, entry.offset, entry.command)) {
            state.rollback();
        }
        Ok(answer)
    }

    fn may_grow(&self, command: &Bytes) -> bool {
        Services::new().may_grow(command)
    }

    fn is_quick(&self, command: &Bytes) -> bool {
        Services::new().is_quick(command)
    }

    fn query(&self, request: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        if **request.payload != *DIGEST {
            return Services::new().query(request, state);
        }
        let (mut hasher, mut start) = (DefaultHasher::new(), Bound::Unbounded);
        loop {
            let query = Query { start: start.as_ref().map(Bytes::as_ref), ..Query::default() };
            let found = state.range(&query)?;
            found.entries.hash(&mut hasher);
            match found.entries.last() {
                Some((last, _)) if !found.is_complete => start = Bound::Excluded(last.clone()),
                _ => break,
            }
        }
        Ok(Bytes::from_owner([request.applied, hasher.finish()].map(u64::to_le_bytes).concat()))
    }
}

/// Returns the offset up to which a node's replica of a partition is applied, and a hash of its state.
/// Returns `None` if the node has no replica that can be queried.
pub(crate) async fn digest(data: Data, partition: PartitionId) -> Option<(u64, u64)> {
    let options = ReadOptions { read: ReadConsistency::Any, forward: false, ..ReadOptions::default() };
    let answered = data.query(partition, DIGEST, &options).await.ok()?;
    let (applied, sum) = answered.response.split_first_chunk().expect("the response has two numbers");
    Some((
        u64::from_le_bytes(*applied),
        u64::from_le_bytes(sum.try_into().expect("the response has two numbers")),
    ))
}

#[cfg(test)]
mod tests {
    use clusterkit_api::Namespace;
    use clusterkit_api::kv::Write;

    use super::*;

    fn applied(commands: &[(u64, &'static str)]) -> Option<String> {
        let witness = ApplyChecker::default();
        for (offset, value) in commands {
            let write = KvCommand::Write(Write::put("key", *value)).encode(&Namespace::default());
            witness.applied().add((PartitionId(0), *offset), &write, &Bytes::from_static(b"done"));
        }
        witness.violation()
    }

    #[test]
    fn equal_replicas_are_no_violation() {
        assert_eq!(applied(&[(1, "a"), (2, "b"), (1, "a"), (2, "b")]), None);
    }

    #[test]
    fn different_commands_at_a_position_and_repeated_writes_are_violations() {
        assert!(applied(&[(1, "a"), (1, "b")]).expect("expected a violation").contains("differ"));
        assert!(applied(&[(1, "a"), (2, "a")]).expect("expected a violation").contains("again"));
    }
    #[test]
    fn different_responses_at_a_position_are_a_violation() {
        let (witness, place) = (ApplyChecker::default(), (PartitionId(0), 1));
        for answer in ["done", "done"] {
            witness.applied().add(place, b"?", &answer.into());
        }
        assert_eq!(witness.violation(), None);
        witness.applied().add(place, b"?", &"refused".into());
        assert!(witness.violation().expect("expected a violation").contains("response"));
    }
}
