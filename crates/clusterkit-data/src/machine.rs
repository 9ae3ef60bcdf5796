//! The interface that users implement: a deterministic state machine over ordered keys and values.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::LogTime;
use clusterkit_storage::limits::{STATE_BATCH_BYTES_MAX, STATE_ENTRIES_MAX};
use clusterkit_storage::state_store::{
    Change, Order, Query, RangeResult, ReplicaKey, StateError, StateStore, StateView,
};

use crate::error::LimitExceeded;
use crate::limits::{
    COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX, KEY_BYTES_MAX, RESPONSE_BYTES_MAX, VALUE_BYTES_MAX,
};

/// A state machine: defines how the commands in a partition's log change the partition's state.
///
/// Every replica applies the same commands in the same order, and all replicas must arrive at the same state.
/// So `apply` must be deterministic. It may use only the command, the other fields of its [`LogEntry`], and the
/// state. It must not use a clock, random numbers, the order of a hash map, or memory of its own. The current
/// time is the time of the entry.
///
/// One value serves all partitions of a node, from several threads.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies a command and returns the response for the client that sent it. A command that can't be
    /// carried out changes nothing and returns a response that says so, because the command is already in the
    /// log. If a command changes or returns more data than the limits allow, all its changes are undone, and
    /// the client gets a [`LimitExceeded`].
    ///
    /// # Errors
    ///
    /// May only return errors that `state` has returned. The replica is then taken out of service.
    fn apply(&self, entry: &LogEntry<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError>;

    /// Returns true if a command may add data to the state. While a disk is nearly full, such commands are
    /// refused with [`WriteError::NoSpace`](crate::WriteError::NoSpace) before they are written to the log.
    /// Other commands, mainly deletes, are still carried out. This method is called only while a disk is
    /// nearly full. By default, every command may add data.
    fn may_grow(&self, _command: &Bytes) -> bool {
        true
    }

    /// Returns true if [`apply`](Self::apply) takes only microseconds for this command, and waits for nothing but
    /// `state`. The command is then first tried in an asynchronous task, which avoids a round trip to a storage thread.
    /// If it reads a range, many entries, or an entry that isn't in memory, `state` returns an error, the changes are
    /// discarded, and the command runs again in a thread. By default, no command is quick.
    fn is_quick(&self, _command: &Bytes) -> bool {
        false
    }

    /// Answers a query of the state. A query can't change the state. If it only reads a few entries, it may run in an
    /// asynchronous task, so it must not wait for anything but `state`. It may also run twice for one request: pass on
    /// every error that `state` returns. Keep queries and responses below 16 MiB, so that other nodes can forward them.
    ///
    /// # Errors
    ///
    /// The same as those of [`apply`](Self::apply).
    fn query(&self, query: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError>;
}

/// A command and its position in the log.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct LogEntry<'a> {
    /// Partition of the command.
    pub partition: PartitionId,
    /// Offset of the command in the partition's log. It is the same on all replicas, and grows by at least
    /// one from command to command.
    pub offset: u64,
    /// Epoch in which the command was written.
    pub epoch: Epoch,
    /// Time when the command was written, in milliseconds since 1970. Never earlier than the time of any
    /// previous command.
    pub time: LogTime,
    /// The command. Its bytes may be a slice of a larger message. A state machine that keeps some of them in
    /// memory should copy them.
    pub command: &'a Bytes,
}

impl<'a> LogEntry<'a> {
    /// Creates an entry, for tests of a state machine.
    #[must_use]
    pub fn new(partition: PartitionId, epoch: Epoch, offset: u64, time: LogTime, command: &'a Bytes) -> Self {
        Self { partition, offset, epoch, time, command }
    }
}

/// A query of the state.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct QueryRequest<'a> {
    /// Partition that is queried.
    pub partition: PartitionId,
    /// All commands below this offset are applied to the state.
    pub applied: u64,
    /// Current time of the partition's log: never earlier than the time of the last applied command, and
    /// never later than the leader's time. Different nodes may have different times. Use
    /// [`has_passed`](Self::has_passed) to check whether something has expired.
    pub now: LogTime,
    /// Content of the query.
    pub payload: &'a Bytes,
    /// Time of the last applied record.
    logged: LogTime,
    /// Latest time after `logged` that `has_passed` returned true for.
    passed: Cell<LogTime>,
}

impl<'a> QueryRequest<'a> {
    /// Creates a query, for tests of a state machine.
    #[must_use]
    pub fn new(partition: PartitionId, applied: u64, now: LogTime, query: &'a Bytes) -> Self {
        Self { partition, applied, now, payload: query, logged: now, passed: Cell::default() }
    }

    /// Sets the time of the last applied record, where it is earlier than `now`.
    pub(crate) fn logged(self, logged: LogTime) -> Self {
        Self { logged, ..self }
    }

    /// Returns true if the current time is `at` or later. Anything that a linearizable read shows as expired
    /// because of this stays expired, provided that the leader can commit. If only the leader's clock has reached `at`,
    /// the leader commits a record with that time before it responds, which costs as much as a write.
    #[must_use]
    pub fn has_passed(&self, at: LogTime) -> bool {
        let has_passed = at <= self.now;
        if has_passed && at > self.logged {
            self.passed.set(self.passed.get().max(at));
        }
        has_passed
    }

    /// Returns the latest time that was taken as passed although no applied record has reached it. Zero if
    /// there is none.
    pub(crate) fn passed(&self) -> LogTime {
        self.passed.get()
    }
}

/// First byte of every store key that belongs to the state machine. It separates these keys from the
/// library's own rows.
pub(crate) const USER_PREFIX: u8 = b'u';

/// Read access to the state of a replica.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    source: StateSource<'a>,
}

#[derive(Debug, Clone, Copy)]
enum StateSource<'a> {
    /// A state to which nothing was ever applied.
    Nothing,
    /// A state as it was at one moment.
    Pinned(&'a dyn StateView),
    Store(&'a dyn StateStore, ReplicaKey),
}

impl<'a> View<'a> {
    /// Creates a view of a replica in a store, for tests of a state machine.
    #[must_use]
    pub fn new(store: &'a dyn StateStore, replica: ReplicaKey) -> Self {
        Self { source: StateSource::Store(store, replica) }
    }

    /// Creates a view of a state at one moment, or of an empty state if `state` is `None`.
    pub(crate) fn of(state: Option<&'a dyn StateView>) -> Self {
        Self { source: state.map_or(StateSource::Nothing, StateSource::Pinned) }
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// Fails if the store can't read the state.
    pub fn get(&self, key: &(impl AsRef<[u8]> + ?Sized)) -> Result<Option<Bytes>, StateError> {
        let key = prefixed(key.as_ref());
        match self.source {
            StateSource::Nothing => Ok(None),
            StateSource::Pinned(state) => state.get(&key),
            StateSource::Store(store, replica) => store.get(replica, &key),
        }
    }

    /// Returns entries in the order of their keys. If there are more entries than the query allows,
    /// `is_complete` is false.
    ///
    /// # Errors
    ///
    /// Fails if the store can't read the state.
    pub fn range(&self, query: &Query<'_>) -> Result<RangeResult, StateError> {
        let start = match query.start {
            Bound::Unbounded => Bound::Included(prefixed(&[])),
            bound => bound.map(prefixed),
        };
        let end = match query.end {
            Bound::Unbounded => Bound::Excluded(Bytes::from_static(&[USER_PREFIX + 1])),
            bound => bound.map(prefixed),
        };
        let inner = Query { start: as_slice(&start), end: as_slice(&end), ..query.clone() };
        let mut found = match self.source {
            StateSource::Nothing => RangeResult { entries: Vec::new(), is_complete: true },
            StateSource::Pinned(state) => state.range(&inner)?,
            StateSource::Store(store, replica) => store.range(replica, &inner)?,
        };
        for (key, _) in &mut found.entries {
            *key = key.slice(1..);
        }
        Ok(found)
    }
}

/// Changes to the state of a replica by a batch of commands. The changes are stored as a whole or not at all.
/// Each command sees the changes of the commands before it.
#[derive(Debug)]
pub struct Transaction<'a> {
    view: View<'a>,
    /// New value of each changed key. `None` if the entry is deleted.
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// Size of the changes by the previous commands, in bytes.
    bytes: usize,
    effect: CommandEffect,
    events: Vec<Bytes>,
}

/// Effect of the command that is being applied.
#[derive(Debug, Default)]
struct CommandEffect {
    /// Previous value in `changes` of each key that the command changed, in the order of the changes.
    before: Vec<(Bytes, Option<Option<Bytes>>)>,
    bytes: usize,
    /// The first limit that the command exceeded.
    excess: Option<LimitExceeded>,
}

impl CommandEffect {
    fn note(&mut self, key: &Bytes, value_bytes: usize) {
        // The store's key has a prefix of one byte.
        self.bytes += 1 + key.len() + value_bytes;
        let checks = [
            (key.len(), KEY_BYTES_MAX, LimitExceeded::Key as fn(u64) -> LimitExceeded),
            (value_bytes, VALUE_BYTES_MAX, LimitExceeded::Value),
            (self.bytes, COMMAND_BYTES_MAX, LimitExceeded::Bytes),
            (self.before.len() + 1, COMMAND_CHANGES_MAX, LimitExceeded::Changes),
        ];
        let excess = checks.into_iter().find(|(size, limit, _)| size > limit);
        self.excess = self.excess.or(excess.map(|(size, _, excess)| excess(size as u64)));
    }
}

impl<'a> Transaction<'a> {
    /// Creates a transaction without changes, for tests of a state machine.
    #[must_use]
    pub fn new(view: View<'a>) -> Self {
        Self {
            view,
            changes: BTreeMap::new(),
            bytes: 0,
            effect: CommandEffect::default(),
            events: Vec::new(),
        }
    }

    /// Returns the value of a key, with the changes of this transaction.
    ///
    /// # Errors
    ///
    /// Fails if the store can't read the state.
    pub fn get(&self, key: &(impl AsRef<[u8]> + ?Sized)) -> Result<Option<Bytes>, StateError> {
        let key = key.as_ref();
        match self.changes.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.view.get(key),
        }
    }

    /// Inserts an entry, or replaces its value.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(key.into(), Some(value.into()));
    }

    /// Deletes an entry, if it exists.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.change(key.into(), None);
    }

    fn change(&mut self, key: Bytes, value: Option<Bytes>) {
        self.effect.note(&key, value.as_ref().map_or(0, Bytes::len));
        let before = self.changes.insert(key.clone(), value);
        self.effect.before.push((key, before));
    }

    /// Ends a command with its response. If the response or the changes exceed a limit, undoes all changes of
    /// the command. This depends only on the command itself, not on the commands before it in the batch.
    pub(crate) fn end_command(&mut self, response: &Bytes) -> Result<(), LimitExceeded> {
        let too_long =
            (response.len() > RESPONSE_BYTES_MAX).then_some(LimitExceeded::Response(response.len() as u64));
        let Some(excess) = self.effect.excess.or(too_long) else {
            self.bytes += std::mem::take(&mut self.effect).bytes;
            return Ok(());
        };
        self.rollback();
        Err(excess)
    }

    /// Undoes all changes and events of the current command. Use it to refuse a command that has already changed the state.
    pub fn rollback(&mut self) {
        for (key, before) in std::mem::take(&mut self.effect).before.into_iter().rev() {
            match before {
                Some(change) => drop(self.changes.insert(key, change)),
                None => drop(self.changes.remove(&key)),
            }
        }
        self.events.clear();
    }

    /// Emits an event to the watches of the partition. They receive it once the command has taken effect.
    pub fn emit(&mut self, event: impl Into<Bytes>) {
        // Events are kept for a while. A slice of the command would keep the whole message in memory that
        // contained the command.
        let event: Bytes = event.into();
        self.events.push(Bytes::copy_from_slice(&event));
    }

    /// Returns entries in the order of their keys, with the changes of this transaction. The result depends
    /// only on the query and the state, not on how commands are grouped into batches, so it is the same on
    /// every replica. An `entries_max` of 0 counts as 1.
    ///
    /// # Errors
    ///
    /// Fails if the store can't read the state.
    pub fn range(&self, query: &Query<'_>) -> Result<RangeResult, StateError> {
        let entries_max = query.entries_max.clamp(1, STATE_ENTRIES_MAX);
        let bytes_max = query.bytes_max.min(STATE_BATCH_BYTES_MAX);
        let (mut entries, mut bytes): (Vec<(Bytes, Bytes)>, usize) = (Vec::new(), 0);
        let own = |bound: Bound<&[u8]>| bound.map(Bytes::copy_from_slice);
        let (mut start, mut end) = (own(query.start), own(query.end));
        // Previous commands may have deleted many of the first entries, so each round reads more entries.
        let mut fetch_count = entries_max;
        loop {
            let bounds = Query { start: as_slice(&start), end: as_slice(&end), ..query.clone() };
            let rest = Query { entries_max: fetch_count, ..bounds };
            fetch_count = (2 * fetch_count).min(STATE_ENTRIES_MAX);
            let found = self.view.range(&rest)?;
            for (key, value) in self.overlay(&rest, &found) {
                bytes += key.len() + value.len();
                if entries.len() == entries_max || bytes > bytes_max && !entries.is_empty() {
                    return Ok(RangeResult { entries, is_complete: false });
                }
                entries.push((key, value));
            }
            let Some((last, _)) = found.entries.last().filter(|_| !found.is_complete) else {
                return Ok(RangeResult { entries, is_complete: true });
            };
            match query.order {
                Order::Ascending => start = Bound::Excluded(last.clone()),
                Order::Descending => end = Bound::Excluded(last.clone()),
            }
        }
    }

    /// Merges the changes of this transaction into the entries of the store, for the key range that `found`
    /// covers.
    fn overlay(&self, query: &Query<'_>, found: &RangeResult) -> Vec<(Bytes, Bytes)> {
        // An incomplete result covers the range only up to its last key.
        let mut covered = query.clone();
        match (found.entries.last().filter(|_| !found.is_complete), query.order) {
            (Some((last, _)), Order::Ascending) => covered.end = Bound::Included(last),
            (Some((last, _)), Order::Descending) => covered.start = Bound::Included(last),
            (None, _) => {}
        }
        let mut entries: BTreeMap<Bytes, Bytes> = found.entries.iter().cloned().collect();
        // The ranges of a map panic if no key can lie between the bounds.
        if !covered.is_empty() {
            for (key, change) in self.changes.range::<[u8], _>((covered.start, covered.end)) {
                match change {
                    Some(value) => drop(entries.insert(key.clone(), value.clone())),
                    None => drop(entries.remove(key)),
                }
            }
        }
        match query.order {
            Order::Ascending => entries.into_iter().collect(),
            Order::Descending => entries.into_iter().rev().collect(),
        }
    }

    /// Returns the size of the keys and values that finished commands changed, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of changed entries.
    pub(crate) fn count(&self) -> usize {
        self.changes.len()
    }

    /// Ends the current command and returns its events, for tests of a state machine. A later
    /// [`rollback`](Self::rollback) doesn't undo the command.
    #[must_use]
    pub fn take_events(&mut self) -> Vec<Bytes> {
        self.bytes += std::mem::take(&mut self.effect).bytes;
        std::mem::take(&mut self.events)
    }

    /// Returns the changes in the form that the store takes, for tests of a state machine.
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        self.changes.into_iter().map(|(key, value)| Change::new(prefixed(&key), value)).collect()
    }
}

fn prefixed(key: &[u8]) -> Bytes {
    [&[USER_PREFIX], key].concat().into()
}

fn as_slice(bound: &Bound<Bytes>) -> Bound<&[u8]> {
    bound.as_ref().map(Bytes::as_ref)
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included};

    use clusterkit_storage::state_store::MemoryStore;

    use super::*;

    const REPLICA: ReplicaKey = ReplicaKey(1);

    fn store(keys: &[&'static str]) -> MemoryStore {
        let store = MemoryStore::new();
        let mut state = Transaction::new(View::new(&store, REPLICA));
        for key in keys {
            state.put(*key, *key);
        }
        let changes = state.into_changes();
        store.apply(REPLICA, &changes, 1).expect("the store has room");
        store
    }

    fn keys(found: &RangeResult) -> Vec<&str> {
        found.entries.iter().map(|(key, _)| std::str::from_utf8(key).expect("keys are text")).collect()
    }

    #[test]
    fn a_command_sees_the_changes_of_earlier_commands() {
        let store = store(&["a", "b", "d"]);
        let mut state = Transaction::new(View::new(&store, REPLICA));
        state.put("c", "c");
        state.delete("b");
        assert_eq!(state.get(b"b").expect("the state is readable"), None);
        assert_eq!(keys(&state.range(&Query::default()).expect("the state is readable")), ["a", "c", "d"]);
        let descending = Query { order: Order::Descending, ..Query::default() };
        assert_eq!(keys(&state.range(&descending).expect("the state is readable")), ["d", "c", "a"]);
    }

    #[test]
    fn a_command_that_exceeds_a_limit_is_undone_and_earlier_commands_stay() {
        let store = store(&["a", "b"]);
        let mut state = Transaction::new(View::new(&store, REPLICA));
        state.put("a", "1");
        state.delete("b");
        assert_eq!(state.end_command(&Bytes::new()), Ok(()));
        let (bytes, count) = (state.bytes(), state.count());
        let settled = state.range(&Query::default()).expect("the state is readable");
        state.delete("a");
        state.put("a", "2");
        state.put("b", "2");
        state.put("c", "2");
        state.emit("told");
        state.put("d", vec![0; VALUE_BYTES_MAX + 1]);
        assert_eq!(state.end_command(&Bytes::new()), Err(LimitExceeded::Value(VALUE_BYTES_MAX as u64 + 1)));
        assert_eq!((state.bytes(), state.count(), state.take_events()), (bytes, count, vec![]));
        assert_eq!(state.range(&Query::default()).expect("the state is readable"), settled);
    }

    #[test]
    fn paging_through_a_range_returns_every_entry_once() {
        let store = store(&["a", "c", "e", "g"]);
        let mut state = Transaction::new(View::new(&store, REPLICA));
        for key in ["b", "d", "h"] {
            state.put(key, key);
        }
        state.delete("c");
        let (mut all, mut last) = (Vec::new(), Bytes::new());
        loop {
            let query =
                Query { start: Excluded(&last[..]), end: Included(b"g"), entries_max: 2, ..Query::default() };
            let found = state.range(&query).expect("the state is readable");
            all.extend(keys(&found).iter().map(|key| (*key).to_owned()));
            let Some((key, _)) = found.entries.last().filter(|_| !found.is_complete) else { break };
            last = key.clone();
        }
        assert_eq!(all, ["a", "b", "d", "e", "g"]);
    }

    #[test]
    fn a_range_skips_deleted_entries() {
        let store = store(&["a", "b", "c"]);
        let mut state = Transaction::new(View::new(&store, REPLICA));
        state.delete("a");
        state.delete("c");
        let check = |order, expect: &str| {
            let found = state
                .range(&Query { entries_max: 1, order, ..Query::default() })
                .expect("the state is readable");
            assert_eq!(keys(&found), [expect]);
        };
        check(Order::Ascending, "b");
        check(Order::Descending, "b");
    }

    /// Replicas that group commands into different batches must get the same results.
    #[test]
    fn range_results_do_not_depend_on_how_commands_are_batched() {
        let keys = ["a", "b", "c", "d", "e", "f"];
        let whole = store(&keys);
        let half = store(&keys[..3]);
        let mut batch = Transaction::new(View::new(&half, REPLICA));
        keys[3..].iter().for_each(|key| batch.put(*key, *key));
        for entries_max in 1..8 {
            for bytes_max in 1..14 {
                for order in [Order::Ascending, Order::Descending] {
                    let query = Query { entries_max, bytes_max, order, ..Query::default() };
                    let expected = Transaction::new(View::new(&whole, REPLICA))
                        .range(&query)
                        .expect("the state is readable");
                    assert_eq!(batch.range(&query).expect("the state is readable"), expected, "{query:?}");
                }
            }
        }
    }

    #[test]
    fn a_view_hides_the_rows_of_the_library() {
        let store = store(&["a"]);
        let own = Change::Put { key: Bytes::from_static(b"s1"), value: Bytes::new() };
        let more = Change::Put { key: Bytes::from_static(b"v1"), value: Bytes::new() };
        store.apply(REPLICA, &[own, more], 2).expect("the store has room");
        assert_eq!(
            keys(&View::new(&store, REPLICA).range(&Query::default()).expect("the state is readable")),
            ["a"]
        );
    }
}
