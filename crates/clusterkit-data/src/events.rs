//! Keeps the newest events of each partition, for watches.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicU64};

use bytes::Bytes;
use clusterkit_core::id::{PartitionId, ReplicaUid};
use clusterkit_core::replica::{EpochIndex, ReplicaKey};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::limits::{EVENTS_BYTES_MAX, EVENTS_KEPT, FILTER_CALLS_MAX};
use crate::shards::Striped;
use crate::watch::{EventPredicate, WatchPosition};
use crate::wire::PartitionEvents;

/// The newest events of each partition, and the watches that wait for more.
///
/// Invariants of each partition:
/// - `events` has the events of all commands from `start` up to `end`, in order;
/// - `start` is where this node began to apply commands, where a snapshot ended, or where the removed events
///   end;
/// - `epochs` has the epochs of all commands from the one before `start` up to `end`.
#[derive(Default)]
pub(crate) struct EventHub {
    partitions: Striped<BTreeMap<PartitionId, EventBuffer>>,
}

#[derive(Default)]
struct EventBuffer {
    /// The replica whose events are kept. `None` if this node has no replica.
    uid: Option<ReplicaUid>,
    start: u64,
    end: u64,
    epochs: EpochIndex,
    events: VecDeque<(u64, Bytes)>,
    bytes: usize,
    changed: watch::Sender<()>,
    /// The filters of the watches that skip events, by id. These watches want no event before `end`.
    skipping: BTreeMap<u64, Filter>,
}

/// Selects the events of a watch, which skips all others without being woken. Waking a watch costs far more than a call of its filter.
#[derive(Clone)]
pub(crate) struct Filter {
    id: u64,
    pub(crate) is_wanted: EventPredicate,
    pub(crate) stop: Arc<SkipStop>,
}

/// Tells a watch that it has stopped skipping events.
#[derive(Default)]
pub(crate) struct SkipStop {
    /// Position at which the skipping has ended, until the watch continues there.
    pub(crate) position: Mutex<Option<WatchPosition>>,
    pub(crate) wake: Notify,
}

impl Filter {
    pub(crate) fn new(is_wanted: EventPredicate) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT_ID.fetch_add(1, atomic::Ordering::Relaxed), is_wanted, stop: Arc::default() }
    }
}

impl EventBuffer {
    fn position(&self) -> WatchPosition {
        WatchPosition::within(self.end, &self.epochs)
    }

    /// Wakes the skipping watches for which `is_due` returns true. They continue at the present end.
    fn wake(&mut self, is_due: impl Fn(&Filter) -> bool) {
        for (_, filter) in self.skipping.extract_if(.., |_, filter| is_due(filter)) {
            *filter.stop.position.lock() = Some(WatchPosition::within(self.end, &self.epochs));
            filter.stop.wake.notify_one();
        }
    }

    /// Starts at `applied`: earlier events are missing, and all later ones will be added.
    fn begin(&mut self, uid: ReplicaUid, applied: u64, epochs: &EpochIndex) {
        self.wake(|_| true);
        let changed = self.changed.clone();
        let epochs = epochs.between(applied, applied).collect();
        *self = Self { uid: Some(uid), start: applied, end: applied, epochs, changed, ..Self::default() };
        self.changed.send_replace(());
    }

    fn push(&mut self, end: u64, events: Vec<(u64, Bytes)>, epochs: &EpochIndex) {
        if events.len() * self.skipping.len() > FILTER_CALLS_MAX {
            self.wake(|_| true);
        } else if !events.is_empty() {
            self.wake(|filter| events.iter().any(|(_, event)| (filter.is_wanted)(event)));
        }
        epochs.between(self.end, end).for_each(|(epoch, start)| self.epochs.note(epoch, start));
        self.end = end;
        for (offset, event) in events {
            self.bytes += event.len();
            self.events.push_back((offset, event));
        }
        // Events of the same command are kept or removed together.
        let is_old = |kept: &Self, offset| {
            offset < kept.start || kept.events.len() > EVENTS_KEPT || kept.bytes > EVENTS_BYTES_MAX
        };
        while let Some(offset) = self.events.front().map(|(offset, _)| *offset).filter(|at| is_old(self, *at))
        {
            self.start = offset + 1;
            self.bytes -= self.events.pop_front().map_or(0, |(_, event)| event.len());
        }
        self.changed.send_replace(());
    }

    fn since(&self, from: u64) -> PartitionEvents {
        let begin = self.events.partition_point(|(offset, _)| *offset < from);
        let events = self.events.iter().skip(begin).cloned().collect();
        let next = self.end.max(from);
        let epochs = self.epochs.between(from, next).collect();
        PartitionEvents::Events { first: from, events, next, epochs }
    }

    /// Compares the epoch of the last command before `from` in this log with the epoch that `from`
    /// contains.
    fn compare(&self, from: WatchPosition) -> Ordering {
        let own = self.epochs.before(from.offset.min(self.end));
        from.epoch.map_or(Ordering::Equal, |epoch| own.cmp(&epoch))
    }

    fn events_from(&self, from: Option<WatchPosition>) -> PartitionEvents {
        let Some(from) = from else { return self.since(self.end) };
        let applied = self.end;
        let epochs = || self.epochs.between(self.end, self.end).collect();
        match self.compare(from) {
            _ if from.offset < self.start => PartitionEvents::Forgotten { applied, epochs: epochs() },
            Ordering::Greater => PartitionEvents::Diverged { applied, epochs: epochs() },
            // An unclean election has undone what this replica has at that position.
            Ordering::Less if from.offset <= self.end => PartitionEvents::NotHeld,
            Ordering::Less | Ordering::Equal => self.since(from.offset),
        }
    }
}

impl EventHub {
    /// Notes that the state of a replica is at `applied`: when the node starts, when a replica is created, or
    /// after a snapshot. Does nothing if the position is already known.
    pub(crate) fn begin(&self, key: ReplicaKey, applied: u64, epochs: &EpochIndex) {
        let mut partitions = self.partitions.lock(key.partition);
        let kept = partitions.entry(key.partition).or_default();
        if kept.uid != Some(key.uid) || kept.end < applied {
            kept.begin(key.uid, applied, epochs);
        }
    }

    /// Starts again at `applied`, because an unclean election has undone the known commands.
    pub(crate) fn reset(&self, key: ReplicaKey, applied: u64, epochs: &EpochIndex) {
        self.partitions.lock(key.partition).entry(key.partition).or_default().begin(key.uid, applied, epochs);
    }

    /// Adds the `events` of the commands of a replica in `range`. `epochs` has the epochs of these commands.
    pub(crate) fn publish(
        &self,
        key: ReplicaKey,
        range: Range<u64>,
        events: Vec<(u64, Bytes)>,
        epochs: &EpochIndex,
    ) {
        let mut partitions = self.partitions.lock(key.partition);
        let kept = partitions.entry(key.partition).or_default();
        if kept.uid != Some(key.uid) || kept.end < range.start {
            kept.begin(key.uid, range.start, epochs);
        }
        // Ignores commands that were still being applied when a snapshot replaced the state.
        if range.start == kept.end {
            kept.push(range.end, events, epochs);
        }
    }

    /// Removes the events of a partition, because this node no longer has a replica of it.
    pub(crate) fn forget(&self, partition: PartitionId) {
        let mut partitions = self.partitions.lock(partition);
        if let Some(kept) = partitions.get_mut(&partition).filter(|kept| kept.uid.is_some()) {
            kept.wake(|_| true);
            *kept = EventBuffer { changed: kept.changed.clone(), ..EventBuffer::default() };
            kept.changed.send_replace(());
        }
    }

    /// Returns the events of a partition from a position on, or the current position if `from` is `None`.
    pub(crate) fn read(&self, partition: PartitionId, from: Option<WatchPosition>) -> PartitionEvents {
        let partitions = self.partitions.lock(partition);
        let kept = partitions.get(&partition).filter(|kept| kept.uid.is_some());
        kept.map_or(PartitionEvents::NotHeld, |kept| kept.events_from(from))
    }

    /// Returns the position up to which the events of a partition are known.
    pub(crate) fn position(&self, partition: PartitionId) -> Option<WatchPosition> {
        let partitions = self.partitions.lock(partition);
        partitions.get(&partition).filter(|kept| kept.uid.is_some()).map(EventBuffer::position)
    }

    /// Lets a watch skip the events that `filter` doesn't want. Returns false unless `from` is the end of the known events.
    pub(crate) fn skip(&self, partition: PartitionId, from: WatchPosition, filter: &Filter) -> bool {
        let mut partitions = self.partitions.lock(partition);
        let kept =
            partitions.get_mut(&partition).filter(|kept| kept.uid.is_some() && kept.position() == from);
        kept.map(|kept| kept.skipping.insert(filter.id, filter.clone())).is_some()
    }

    /// Returns the position of a watch while it skips events.
    pub(crate) fn skipped_to(&self, partition: PartitionId, filter: &Filter) -> Option<WatchPosition> {
        let partitions = self.partitions.lock(partition);
        partitions
            .get(&partition)
            .filter(|kept| kept.skipping.contains_key(&filter.id))
            .map(EventBuffer::position)
    }

    /// Ends the skipping of a watch, and notes its position in the filter. Does nothing if the watch doesn't skip events.
    pub(crate) fn stop_skipping(&self, partition: PartitionId, filter: &Filter) {
        let mut partitions = self.partitions.lock(partition);
        if let Some(kept) = partitions.get_mut(&partition)
            && kept.skipping.remove(&filter.id).is_some()
        {
            *filter.stop.position.lock() = Some(kept.position());
        }
    }

    /// Returns a receiver that is notified of new events of a partition.
    pub(crate) fn watch(&self, partition: PartitionId) -> watch::Receiver<()> {
        self.partitions.lock(partition).entry(partition).or_default().changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clusterkit_core::id::Epoch;
    use futures_util::FutureExt as _;

    use super::*;

    const P: PartitionId = PartitionId(3);

    impl EventHub {
        /// Returns the events from `from` on and the next position. `None` if some of the events aren't
        /// known.
        fn since(&self, partition: PartitionId, from: u64) -> Option<(Vec<(u64, Bytes)>, u64)> {
            match self.read(partition, Some(from.into())) {
                PartitionEvents::Events { first, events, next, .. } => {
                    assert_eq!(first, from);
                    Some((events, next))
                }
                PartitionEvents::Forgotten { .. }
                | PartitionEvents::NotHeld
                | PartitionEvents::Diverged { .. } => None,
            }
        }
    }

    /// Epochs of a log whose records are all of epoch 1.
    fn first() -> EpochIndex {
        epochs(&[(1, 0)])
    }

    fn epochs(starts: &[(u64, u64)]) -> EpochIndex {
        starts.iter().map(|(epoch, start)| (Epoch(*epoch), *start)).collect()
    }

    fn event(offset: u64) -> (u64, Bytes) {
        (offset, Bytes::from(offset.to_string()))
    }

    fn key(uid: u64) -> ReplicaKey {
        ReplicaKey { partition: P, uid: ReplicaUid(uid) }
    }

    /// Returns a hub at offset 7, and the filter of a watch that skips all events except that of offset 9.
    fn skipping() -> (EventHub, Filter) {
        let (hub, filter) = (EventHub::default(), Filter::new(Arc::new(|event| event == b"9")));
        hub.begin(key(1), 7, &first());
        assert!(hub.skip(P, at(7), &filter));
        (hub, filter)
    }

    fn at(offset: u64) -> WatchPosition {
        WatchPosition::within(offset, &first())
    }

    #[test]
    fn a_watch_skips_events_until_one_is_wanted_or_the_replica_changes() {
        let check = |stop: fn(&EventHub)| {
            let (hub, filter) = skipping();
            let is_woken = || filter.stop.wake.notified().now_or_never().is_some();
            hub.publish(key(1), 7..8, vec![event(7)], &first());
            assert_eq!((hub.skipped_to(P, &filter), is_woken()), (Some(at(8)), false));
            stop(&hub);
            assert_eq!((hub.skipped_to(P, &filter), is_woken()), (None, true));
            assert_eq!(*filter.stop.position.lock(), Some(at(8)));
        };
        check(|hub| hub.publish(key(1), 8..10, vec![event(8), event(9)], &first()));
        check(|hub| hub.publish(key(1), 10..11, vec![event(10)], &first()));
        check(|hub| hub.begin(key(2), 8, &first()));
        check(|hub| hub.reset(key(1), 5, &first()));
        check(|hub| hub.forget(P));
        check(|hub| hub.publish(key(1), 8..9, vec![event(8); FILTER_CALLS_MAX + 1], &first()));
    }

    #[test]
    fn only_a_watch_at_the_end_of_the_same_log_skips_events() {
        let (hub, filter) = skipping();
        for from in [at(6), at(8), 7.into(), WatchPosition { offset: 7, epoch: Some(Epoch(2)) }] {
            assert!(!hub.skip(P, from, &filter), "{from:?}");
        }
    }

    #[test]
    fn a_resumed_watch_gets_the_events_it_missed_or_an_error() {
        let hub = EventHub::default();
        assert_eq!(hub.since(P, 0), None, "this node has no replica");
        hub.publish(key(1), 9..12, vec![event(10), event(11)], &first());
        assert_eq!(hub.since(P, 8), None);
        assert_eq!(hub.since(P, 9), Some((vec![event(10), event(11)], 12)));
        assert_eq!(hub.since(P, 11), Some((vec![event(11)], 12)));
        assert_eq!(hub.since(P, 12), Some((vec![], 12)));
    }

    #[test]
    fn a_watch_from_now_on_gets_the_current_position() {
        let hub = EventHub::default();
        assert_eq!(hub.read(P, None), PartitionEvents::NotHeld);
        hub.publish(key(1), 9..12, vec![event(10), event(11)], &first());
        let epochs = first();
        assert_eq!(
            hub.read(P, None),
            PartitionEvents::Events { first: 12, events: vec![], next: 12, epochs: epochs.clone() }
        );
        assert_eq!(hub.read(P, Some(8.into())), PartitionEvents::Forgotten { applied: 12, epochs });
    }

    #[test]
    fn a_watch_at_the_end_of_a_quiet_partition_waits() {
        let hub = EventHub::default();
        hub.begin(key(1), 7, &first());
        assert_eq!((hub.since(P, 6), hub.since(P, 7)), (None, Some((vec![], 7))));
        hub.publish(key(1), 7..9, vec![event(8)], &first());
        hub.begin(key(1), 7, &first());
        assert_eq!(hub.since(P, 7), Some((vec![event(8)], 9)), "the earlier start is kept");
        hub.forget(P);
        assert_eq!(hub.since(P, 9), None, "this node no longer has a replica");
    }

    #[test]
    fn the_oldest_events_are_removed_by_whole_commands() {
        let hub = EventHub::default();
        let count = EVENTS_KEPT as u64;
        let twice = (0..count).flat_map(|offset| [event(offset), event(offset)]);
        hub.publish(key(1), 0..count, twice.collect(), &first());
        let first =
            (count / 2..count).find(|from| hub.since(P, *from).is_some()).expect("some events are kept");
        let (events, end) = hub.since(P, first).expect("the event is kept");
        assert_eq!((events.len() as u64, end), (2 * (count - first), count));
        assert_eq!(hub.since(P, first - 1), None);
    }

    #[test]
    fn events_that_a_snapshot_skips_are_missing() {
        let hub = EventHub::default();
        hub.publish(key(1), 0..2, vec![event(1)], &first());
        hub.begin(key(1), 40, &first());
        assert_eq!((hub.since(P, 2), hub.since(P, 40)), (None, Some((vec![], 40))));
        hub.publish(key(1), 2..3, vec![event(2)], &first());
        assert_eq!(
            hub.since(P, 40),
            Some((vec![], 40)),
            "the command was being applied when the snapshot arrived"
        );
        hub.publish(key(1), 40..41, vec![event(40)], &first());
        assert_eq!(hub.since(P, 40), Some((vec![event(40)], 41)));
    }

    #[test]
    fn a_new_replica_is_followed_from_its_beginning() {
        let hub = EventHub::default();
        hub.publish(key(1), 0..5, vec![event(4)], &first());
        hub.begin(key(2), 0, &first());
        assert_eq!(hub.since(P, 5), Some((vec![], 5)), "the previous replica has applied these commands");
        hub.publish(key(2), 0..7, vec![event(4), event(6)], &first());
        assert_eq!(hub.since(P, 5), Some((vec![event(6)], 7)));
    }

    #[test]
    fn a_watch_that_saw_undone_commands_gets_an_error() {
        let hub = EventHub::default();
        // Epoch 2 began at offset 4. Its records from offset 6 on were undone, and epoch 4 continues there.
        hub.publish(key(1), 2..9, vec![event(3), event(7)], &epochs(&[(1, 0), (2, 4), (4, 6)]));
        let check = |offset, epoch, expect: Option<&[u64]>| {
            let events = hub.read(P, Some(WatchPosition { offset, epoch: Some(Epoch(epoch)) }));
            let events = match &events {
                PartitionEvents::Events { events, .. } => {
                    Some(events.iter().map(|(offset, _)| *offset).collect::<Vec<_>>())
                }
                PartitionEvents::Diverged { applied: 9, .. } => None,
                other => panic!("{other:?}"),
            };
            assert_eq!(events.as_deref(), expect, "{offset} of epoch {epoch}");
        };
        check(3, 1, Some(&[3, 7]));
        check(6, 2, Some(&[7]));
        check(7, 2, None);
        check(9, 2, None);
        check(20, 2, None);
        check(9, 4, Some(&[]));
        check(20, 4, Some(&[]));
        check(20, 5, Some(&[]));
        let behind = WatchPosition { offset: 8, epoch: Some(Epoch(5)) };
        assert_eq!(
            hub.read(P, Some(behind)),
            PartitionEvents::NotHeld,
            "this replica has commands there that will be undone"
        );
    }

    #[test]
    fn relayed_events_behave_like_local_events() {
        let (here, there) = (EventHub::default(), EventHub::default());
        here.publish(key(1), 0..9, vec![event(7)], &epochs(&[(1, 0), (2, 4), (4, 6)]));
        let relay = |from| match here.read(P, from) {
            PartitionEvents::Events { first, events, next, epochs } => {
                there.publish(key(0), first..next, events, &epochs);
            }
            PartitionEvents::Diverged { applied, epochs } => there.reset(key(0), applied, &epochs),
            other => panic!("{other:?}"),
        };
        relay(Some(5.into()));
        let places = (5..12).flat_map(|offset| (1..6).map(move |epoch| (offset, epoch)));
        for (offset, epoch) in places {
            let from = Some(WatchPosition { offset, epoch: Some(Epoch(epoch)) });
            assert_eq!(there.read(P, from), here.read(P, from), "{offset} of epoch {epoch}");
        }
        let lost = there.position(P);
        here.reset(key(2), 3, &epochs(&[(1, 0), (5, 2)]));
        relay(lost);
        assert_eq!(there.position(P), Some(WatchPosition { offset: 3, epoch: Some(Epoch(5)) }));
        assert_matches!(there.read(P, lost), PartitionEvents::Diverged { applied: 3, .. });
    }
}
