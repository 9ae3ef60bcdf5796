//! Limits how many hooks run at once, and decides which waiting partition is next.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::id::PartitionId;
use crate::time::Instant;

/// The purpose of a stage, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SlotPriority {
    /// The partition has no active leader until the stage is done.
    Leader,
    /// Writes wait, because the replica is in the in-sync set.
    Writes,
    /// A replica is copied or removed.
    Copy,
}

/// Slots for the hooks of one node, in two pools.
///
/// Stages that leaders or writes wait for have a pool of their own. With a single pool, nodes could block
/// each other: copies that occupy all slots may wait for a leader on another node, which itself waits for a
/// slot that such copies occupy there. Hooks in the separate pool never wait for another node. A hook that is
/// late loses its slot, so that hooks that hang don't block others.
///
/// Invariants:
/// - at most `slots_max` slots of each pool are in use;
/// - a partition uses at most one slot, and waits for at most one.
#[derive(Debug, Default)]
pub(super) struct HookSlots {
    slots_max: usize,
    copies: BTreeSet<PartitionId>,
    /// Partitions in the pool for leaders and writes, each with the time when its hook is late.
    needed: BTreeMap<PartitionId, Instant>,
    waiting: BTreeSet<(SlotPriority, PartitionId)>,
    waiting_for: BTreeMap<PartitionId, SlotPriority>,
}

impl HookSlots {
    pub(super) fn new(slots_max: usize) -> Self {
        Self { slots_max, ..Self::default() }
    }

    pub(super) fn has_room(&self, need: SlotPriority) -> bool {
        match need {
            SlotPriority::Copy => self.copies.len() < self.slots_max,
            SlotPriority::Leader | SlotPriority::Writes => self.needed.len() < self.slots_max,
        }
    }

    /// Takes a slot. It is freed by [`leave`](Self::leave), or, in the pool for leaders and writes, at
    /// `late_at`.
    pub(super) fn take(&mut self, partition: PartitionId, need: SlotPriority, late_at: Instant) {
        assert!(self.has_room(need), "the caller must check for a free slot");
        match need {
            SlotPriority::Copy => _ = self.copies.insert(partition),
            SlotPriority::Leader | SlotPriority::Writes => _ = self.needed.insert(partition, late_at),
        }
    }

    pub(super) fn leave(&mut self, partition: PartitionId) {
        self.copies.remove(&partition);
        self.needed.remove(&partition);
    }

    /// Queues the partition for a slot. Replaces an earlier request.
    pub(super) fn wait(&mut self, partition: PartitionId, need: SlotPriority) {
        self.cancel_wait(partition);
        self.waiting.insert((need, partition));
        self.waiting_for.insert(partition, need);
    }

    pub(super) fn cancel_wait(&mut self, partition: PartitionId) {
        if let Some(need) = self.waiting_for.remove(&partition) {
            self.waiting.remove(&(need, partition));
        }
    }

    pub(super) fn waits(&self, partition: PartitionId) -> bool {
        self.waiting_for.contains_key(&partition)
    }

    /// Removes the next partition for which a slot is free from the queue, and returns it.
    pub(super) fn next(&mut self) -> Option<PartitionId> {
        let first_copy = (SlotPriority::Copy, PartitionId(0));
        let needed = self.waiting.range(..first_copy).next().filter(|_| self.has_room(SlotPriority::Writes));
        let copy = || self.waiting.range(first_copy..).next().filter(|_| self.has_room(SlotPriority::Copy));
        let (_, partition) = needed.or_else(copy).copied()?;
        self.cancel_wait(partition);
        Some(partition)
    }

    /// Frees the slots of late hooks in the pool for leaders and writes.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.needed.retain(|_, late_at| *late_at > now);
    }

    /// Returns when the next slot becomes free for a waiting partition, if no hook ends earlier.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let first = self.waiting.first()?;
        self.needed.values().min().copied().filter(|_| first.0 != SlotPriority::Copy)
    }
}
