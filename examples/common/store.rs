//! A store of versioned values in memory, separate for each partition.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use clusterkit::core::id::ReplicaUid;
use clusterkit::migration::{self, Page, Size};
use clusterkit::{Epoch, PartitionId, PartitionVersion};
use serde::{Deserialize, Serialize};

/// Version of a value. Of two values of a key, the greater version is the newer one.
///
/// A leader numbers its writes by epoch and a counter. A client that writes the replicas itself uses the
/// time in microseconds and its client number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ValueVersion(pub u64, pub u64);

/// Entry of a key: a value, or a tombstone after a deletion. The tombstone keeps an older value that
/// arrives late from reappearing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Version of the entry.
    pub version: ValueVersion,
    /// The value; `None` is a tombstone.
    pub value: Option<String>,
}

impl Entry {
    /// Converts the entry to the form in which it is copied to another replica.
    fn to_copied(&self, key: &str) -> migration::Entry {
        let value = serde_json::to_vec(self).expect("an entry is valid JSON");
        migration::Entry { key: key.to_owned().into(), value: value.into(), timestamp: self.version.0 }
    }
}

/// A change of a key by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Deletes the key.
    Delete,
    /// Deletes the key if it still has this version.
    DeleteIf(ValueVersion),
    /// Sets the value of the key.
    Set(String),
}

/// Epoch and version of the partition record by which a request was routed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteVersion {
    /// Fencing epoch.
    pub epoch: Epoch,
    /// Version of the partition record.
    pub version: PartitionVersion,
}

/// A key with a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The key.
    pub key: String,
    /// The value of the key.
    pub value: String,
    /// Version of the value.
    pub version: ValueVersion,
}

/// The store refused a request. Nothing changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The key has another version than the one given in the request.
    #[error("the key has been changed by another write")]
    Changed,
    /// This node has no replica of the partition, or not yet. Retry with a newer topology.
    #[error("this node has no replica of the partition")]
    NotHeld,
    /// The request was routed by an older record than this replica has seen. Retry with a newer topology.
    #[error("stale route; epoch {} and version {} or later are required", floor.epoch, floor.version)]
    Stale {
        /// Oldest epoch and version that the replica accepts.
        floor: RouteVersion,
    },
}

/// The replicas of one node.
///
/// Invariants of each replica:
/// - Its floor never decreases. Requests with an older epoch or version are refused.
/// - An entry is only replaced by a newer version, so the order in which writes arrive does not matter.
#[derive(Debug, Default)]
pub struct Store {
    partitions: Mutex<BTreeMap<PartitionId, Replica>>,
}

#[derive(Debug, Default)]
struct Replica {
    uid: Option<ReplicaUid>,
    floor: RouteVersion,
    entries: BTreeMap<String, Entry>,
    /// Version of the last write by this node as the leader.
    numbered: ValueVersion,
}

// Methods for the partition hooks.
impl Store {
    /// Creates an empty replica. Data of an earlier placement is deleted.
    pub fn open(&self, partition: PartitionId, uid: ReplicaUid) {
        let mut partitions = self.partitions();
        let held = partitions.entry(partition).or_default();
        if held.uid != Some(uid) {
            *held = Replica { uid: Some(uid), ..Replica::default() };
        }
    }

    /// Deletes all entries of a replica before it is copied, since they may be writes of a deposed leader
    /// that were never acknowledged.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] if there is no replica of the partition.
    pub fn clear(&self, partition: PartitionId) -> Result<(), StoreError> {
        self.with(partition, |held| held.entries.clear())
    }

    /// Deletes the replica `uid`. Another replica of the same partition is kept.
    pub fn close(&self, partition: PartitionId, uid: ReplicaUid) {
        let mut partitions = self.partitions();
        if partitions.get(&partition).is_some_and(|held| held.uid == Some(uid)) {
            partitions.remove(&partition);
        }
    }

    /// Begins leadership under `epoch`: refuses writes of older epochs from now on.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] if there is no replica of the partition.
    pub fn activate(&self, partition: PartitionId, epoch: Epoch) -> Result<(), StoreError> {
        self.with(partition, |held| held.floor.epoch = held.floor.epoch.max(epoch))
    }

    /// Merges entries of another replica: for each key the newer version wins.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] if there is no replica of the partition.
    pub fn merge(&self, partition: PartitionId, entries: BTreeMap<String, Entry>) -> Result<(), StoreError> {
        self.with(partition, |held| entries.into_iter().for_each(|(key, entry)| held.take(key, entry)))
    }

    /// Reads a page for a node that copies the replica. From now on requests that were routed by an older
    /// record than the copier's are refused.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] if there is no replica of the partition.
    pub fn copy(&self, page: &Page, after: Option<&str>) -> Result<Vec<migration::Entry>, StoreError> {
        self.with(page.partition, |held| {
            let copier = &page.copier;
            held.floor.epoch = held.floor.epoch.max(copier.epoch);
            held.floor.version = held.floor.version.max(copier.version);
            let rest = held.after(after.map_or(Bound::Unbounded, Bound::Excluded));
            page.fill(rest.map(|(key, entry)| entry.to_copied(key)))
        })
    }

    /// Returns the size of a replica, including tombstones.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] if there is no replica of the partition.
    pub fn size(&self, partition: PartitionId) -> Result<Size, StoreError> {
        self.with(partition, |held| {
            let bytes =
                |(key, entry): (&String, &Entry)| key.len() + entry.value.as_ref().map_or(0, String::len);
            let bytes = held.entries.iter().map(bytes).sum::<usize>() as u64;
            Size { keys: held.entries.len() as u64, bytes }
        })
    }
}

// Methods for request handlers.
impl Store {
    /// Writes an entry whose version was set by the sender. If the key already has a newer version, nothing
    /// changes and the call succeeds.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] or [`StoreError::Stale`].
    pub fn write(
        &self,
        partition: PartitionId,
        routed: RouteVersion,
        key: &str,
        entry: Entry,
    ) -> Result<(), StoreError> {
        self.with_routed(partition, routed, |held| held.take(key.to_owned(), entry))
    }

    /// Changes a key as the leader of the partition, and gives the entry the next version of the epoch.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the replica does not exist, the route is stale, or the key has another
    /// version than the change expects.
    pub fn write_as_leader(
        &self,
        partition: PartitionId,
        routed: RouteVersion,
        key: &str,
        change: Change,
    ) -> Result<Entry, StoreError> {
        self.with_routed(partition, routed, |held| {
            let value = match change {
                Change::Delete => None,
                Change::DeleteIf(version) if held.version(key) != Some(version) => {
                    return Err(StoreError::Changed);
                }
                Change::DeleteIf(_) => None,
                Change::Set(value) => Some(value),
            };
            let count = if held.numbered.0 == routed.epoch.0 { held.numbered.1 + 1 } else { 1 };
            held.numbered = ValueVersion(routed.epoch.0, count);
            let entry = Entry { version: held.numbered, value };
            held.take(key.to_owned(), entry.clone());
            Ok(entry)
        })?
    }

    /// Returns the entry of `key`, which may be a tombstone.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::NotHeld`] or [`StoreError::Stale`].
    pub fn read(
        &self,
        partition: PartitionId,
        routed: RouteVersion,
        key: &str,
    ) -> Result<Option<Entry>, StoreError> {
        self.with_routed(partition, routed, |held| held.entries.get(key).cloned())
    }

    /// Returns the entry of `key` in this replica, without checking the route.
    #[must_use]
    pub fn peek(&self, partition: PartitionId, key: &str) -> Option<Entry> {
        self.partitions().get(&partition)?.entries.get(key).cloned()
    }

    /// Returns the first `count` values, in key order, whose key starts with `prefix` and for which
    /// `wanted` returns true.
    pub fn find(
        &self,
        partition: PartitionId,
        prefix: &str,
        count: usize,
        mut wanted: impl FnMut(&str, &str) -> bool,
    ) -> Vec<Found> {
        let partitions = self.partitions();
        let Some(held) = partitions.get(&partition) else { return Vec::new() };
        let entries = held.after(Bound::Included(prefix)).take_while(|(key, _)| key.starts_with(prefix));
        let found = entries.filter_map(|(key, entry)| {
            let value = entry.value.as_ref().filter(|value| wanted(key, value))?;
            Some(Found { key: key.clone(), value: value.clone(), version: entry.version })
        });
        found.take(count).collect()
    }

    /// Returns the partitions of which this node has a replica.
    #[must_use]
    pub fn held(&self) -> Vec<PartitionId> {
        self.partitions().keys().copied().collect()
    }

    fn with_routed<T>(
        &self,
        partition: PartitionId,
        routed: RouteVersion,
        act: impl FnOnce(&mut Replica) -> T,
    ) -> Result<T, StoreError> {
        self.with(partition, |held| held.admit(routed).map(|()| act(held)))?
    }

    fn with<T>(&self, partition: PartitionId, act: impl FnOnce(&mut Replica) -> T) -> Result<T, StoreError> {
        self.partitions().get_mut(&partition).map(act).ok_or(StoreError::NotHeld)
    }

    fn partitions(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Replica>> {
        // No critical section panics in the middle of a change, so the data is valid after a panic.
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Replica {
    fn admit(&mut self, routed: RouteVersion) -> Result<(), StoreError> {
        if routed.epoch < self.floor.epoch || routed.version < self.floor.version {
            return Err(StoreError::Stale { floor: self.floor });
        }
        self.floor.epoch = routed.epoch;
        Ok(())
    }

    fn version(&self, key: &str) -> Option<ValueVersion> {
        self.entries.get(key).map(|entry| entry.version)
    }

    fn take(&mut self, key: String, entry: Entry) {
        let known = self.entries.entry(key).or_insert_with(|| entry.clone());
        if entry.version > known.version {
            *known = entry;
        }
    }

    fn after(&self, key: Bound<&str>) -> Range<'_, String, Entry> {
        self.entries.range::<str, _>((key, Bound::Unbounded))
    }
}

#[cfg(test)]
mod tests {
    use clusterkit::NodeId;
    use clusterkit::core::id::Incarnation;
    use clusterkit::migration::CopyTarget;

    use super::*;

    const P: PartitionId = PartitionId(0);
    const UID: ReplicaUid = ReplicaUid(1);

    fn routed(epoch: u64, version: u64) -> RouteVersion {
        RouteVersion { epoch: Epoch(epoch), version: PartitionVersion(version) }
    }

    fn entry(number: u64, value: Option<&str>) -> Entry {
        Entry { version: ValueVersion(number, 0), value: value.map(ToOwned::to_owned) }
    }

    fn copier(name: &str, routed: RouteVersion) -> CopyTarget {
        let (node, RouteVersion { epoch, version }) = (NodeId::new(name).expect("a node id"), routed);
        CopyTarget { node, uid: ReplicaUid(2), incarnation: Incarnation(1), lapses: 0, epoch, version }
    }

    /// Copies the next page and returns its entries.
    fn copy(store: &Store, routed: RouteVersion, after: Option<&str>) -> Vec<migration::Entry> {
        let copier = copier("b", routed);
        let page = Page { partition: P, after: None, keys_max: 2, bytes_max: usize::MAX, copier };
        store.copy(&page, after).expect("held")
    }

    fn open() -> Store {
        let store = Store::default();
        store.open(P, UID);
        store
    }

    #[test]
    fn writes_with_an_older_epoch_or_version_are_refused() {
        let store = open();
        store.activate(P, Epoch(2)).expect("held");
        copy(&store, routed(2, 5), None);
        let check = |routed, expect: Result<(), StoreError>| {
            assert_eq!(store.write(P, routed, "k", entry(1, Some("v"))), expect, "{routed:?}");
        };
        let stale = Err(StoreError::Stale { floor: routed(2, 5) });
        check(routed(1, 5), stale);
        check(routed(2, 4), stale);
        check(routed(2, 5), Ok(()));
        check(routed(3, 9), Ok(()));
        check(routed(2, 9), Err(StoreError::Stale { floor: routed(3, 5) }));
    }

    #[test]
    fn the_newest_version_wins_in_any_order_of_arrival() {
        let check = |numbers: [u64; 3]| {
            let store = open();
            for number in numbers {
                store.write(P, routed(1, 1), "k", entry(number, Some(&number.to_string()))).expect("held");
            }
            assert_eq!(store.peek(P, "k"), Some(entry(3, Some("3"))), "{numbers:?}");
        };
        check([1, 2, 3]);
        check([3, 1, 2]);
        check([2, 3, 1]);
    }

    #[test]
    fn an_older_value_does_not_replace_a_tombstone() {
        let store = open();
        store.write(P, routed(1, 1), "k", entry(2, None)).expect("held");
        store.merge(P, [("k".to_owned(), entry(1, Some("old")))].into()).expect("held");
        assert_eq!(store.peek(P, "k"), Some(entry(2, None)));
    }

    #[test]
    fn versions_of_a_newer_epoch_are_greater_than_all_versions_of_older_epochs() {
        let store = open();
        let lead =
            |epoch| store.write_as_leader(P, routed(epoch, 1), "k", Change::Delete).expect("held").version;
        assert_eq!(
            [lead(1), lead(1), lead(2), lead(2)].map(|version| (version.0, version.1)),
            [(1, 1), (1, 2), (2, 1), (2, 2)]
        );
    }

    #[test]
    fn a_conditional_delete_does_not_delete_a_newer_version() {
        let store = open();
        let lead = |change| store.write_as_leader(P, routed(1, 1), "k", change);
        let first = lead(Change::Set("old".to_owned())).expect("held");
        lead(Change::Set("new".to_owned())).expect("held");
        assert_eq!(lead(Change::DeleteIf(first.version)), Err(StoreError::Changed));
        let newer = store.peek(P, "k").expect("the newer value is kept");
        assert_eq!(newer.value.as_deref(), Some("new"));
        assert_eq!(lead(Change::DeleteIf(newer.version)).map(|entry| entry.value), Ok(None));
    }

    #[test]
    fn a_new_placement_starts_empty_and_close_deletes_only_its_own_placement() {
        let store = open();
        store.write(P, routed(1, 1), "k", entry(1, Some("v"))).expect("held");
        store.open(P, UID);
        assert!(store.peek(P, "k").is_some(), "opening the same placement again keeps its data");
        store.close(P, ReplicaUid(9));
        assert!(store.peek(P, "k").is_some(), "releasing another placement must not delete this one");
        store.open(P, ReplicaUid(9));
        assert_eq!(store.peek(P, "k"), None);
        store.close(P, ReplicaUid(9));
        assert_eq!(store.read(P, routed(1, 1), "k"), Err(StoreError::NotHeld));
    }

    #[test]
    fn copies_are_paged_and_include_tombstones() {
        let store = open();
        for number in 1..=3 {
            let value = (number != 2).then_some("v");
            store.write(P, routed(1, 1), &format!("k{number}"), entry(number, value)).expect("held");
        }
        let check = |after, keys: &[&str]| {
            let page = copy(&store, routed(1, 1), after);
            assert!(page.iter().map(|entry| &entry.key).eq(keys), "{page:?}");
        };
        check(None, &["k1", "k2"]);
        check(Some("k2"), &["k3"]);
        check(Some("k3"), &[]);
    }
}
