//! The durable list of replicas of which this node may hold data. A replica is added before its first hook is
//! called and removed after its last one, so that a restart forgets none.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::call::Token;
use crate::id::{PartitionId, ReplicaUid};

type ListedReplica = (PartitionId, ReplicaUid);

/// The list, with at most one write in progress.
#[derive(Debug)]
pub(super) struct DurableReplicaList {
    /// The list as it should be.
    wanted: BTreeSet<ListedReplica>,
    /// True if `wanted` has changed since it was last compared with `saved`, which takes a pass over all replicas.
    has_changed: bool,
    /// The list as it would be after a crash.
    pub(super) saved: BTreeSet<ListedReplica>,
    saving: Option<(Token, BTreeSet<ListedReplica>)>,
}

impl DurableReplicaList {
    pub(super) fn new(recovered: impl IntoIterator<Item = ListedReplica>) -> Self {
        let saved: BTreeSet<_> = recovered.into_iter().collect();
        Self { wanted: saved.clone(), has_changed: false, saved, saving: None }
    }

    pub(super) fn insert(&mut self, replica: ListedReplica) {
        self.has_changed |= self.wanted.insert(replica);
    }

    pub(super) fn remove(&mut self, replica: ListedReplica) {
        self.has_changed |= self.wanted.remove(&replica);
    }

    /// Returns the list to write now, or `None` if nothing changed or a write is in progress.
    pub(super) fn begin(&mut self, token: Token) -> Option<Vec<ListedReplica>> {
        if self.saving.is_some() || !core::mem::take(&mut self.has_changed) || self.wanted == self.saved {
            return None;
        }
        self.saving = Some((token, self.wanted.clone()));
        Some(self.wanted.iter().copied().collect())
    }

    /// Handles the end of the write with `token`. Returns the entries that have become durable.
    pub(super) fn end(&mut self, token: Token) -> Vec<ListedReplica> {
        let Some((_, list)) = self.saving.take_if(|(saving, _)| *saving == token) else { return Vec::new() };
        let new = list.difference(&self.saved).copied().collect();
        self.saved = list;
        new
    }
}
