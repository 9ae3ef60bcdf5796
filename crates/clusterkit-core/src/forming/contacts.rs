//! Schedules greetings: which address is next, and when.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::{BACKOFF_MAX, CANDIDATES_MAX, SEEDS_MAX, TICK};
use crate::time::Instant;

/// Maximum number of addresses that are not seeds. Further ones are ignored until others are forgotten.
const HINTS_MAX: usize = CANDIDATES_MAX * 2;
/// Number of intervals after which a greeting without an outcome counts as lost.
const LOST_AFTER_TICKS: u32 = 5;

/// Addresses to greet. Seeds are kept; other addresses are forgotten when no node mentions them any more.
#[derive(Debug)]
pub(super) struct GreetingSchedule {
    /// This node's own address, which is never greeted.
    me: String,
    by_addr: BTreeMap<String, Contact>,
}

#[derive(Debug)]
struct Contact {
    is_seed: bool,
    /// When the address is forgotten, unless it is a seed.
    until: Instant,
    next_at: Instant,
    failing_since: Option<Instant>,
    failures: u32,
    /// True if a greeting to the address had any outcome, also a failure.
    was_asked: bool,
}

impl GreetingSchedule {
    pub(super) fn new(me: String) -> Self {
        Self { me, by_addr: BTreeMap::new() }
    }

    /// Replaces the list of seeds, of which at most [`SEEDS_MAX`] different ones are used. A previous seed is now
    /// treated like any other address.
    pub(super) fn replace_seeds(&mut self, now: Instant, seeds: impl IntoIterator<Item = String>) {
        for contact in self.by_addr.values_mut() {
            contact.is_seed = false;
        }
        let mut seen = BTreeSet::from([self.me.clone()]);
        for seed in seeds.into_iter().filter(|seed| seen.insert(seed.clone())).take(SEEDS_MAX) {
            self.by_addr.entry(seed).or_insert_with(|| Contact::new(now, now)).is_seed = true;
        }
    }

    /// Adds `addr` if there is room, and keeps it at least until `until`.
    pub(super) fn mention(&mut self, now: Instant, addr: &str, until: Instant) {
        if let Some(contact) = self.by_addr.get_mut(addr) {
            contact.until = contact.until.max(until);
        } else if addr != self.me && self.has_room(now) {
            self.by_addr.insert(addr.to_string(), Contact::new(now, until));
        }
    }

    /// Handles a response from `addr` of the node whose own address is `node_addr`. If the two differ, `addr`
    /// is an alias and is greeted only occasionally.
    pub(super) fn answered(&mut self, now: Instant, addr: &str, node_addr: &str) {
        let pause = if addr == node_addr { TICK / 2 } else { BACKOFF_MAX };
        if let Some(contact) = self.by_addr.get_mut(addr) {
            contact.next_at = now + pause;
            contact.failures = 0;
            contact.failing_since = None;
            contact.was_asked = true;
        }
    }

    /// Handles a missing response from `addr`, which is greeted again after `pause`. Returns since when `addr`
    /// has not responded.
    pub(super) fn failed(&mut self, now: Instant, addr: &str, pause: Duration) -> Option<Instant> {
        let contact = self.by_addr.get_mut(addr)?;
        contact.next_at = now + pause;
        contact.failures = contact.failures.saturating_add(1);
        contact.was_asked = true;
        Some(*contact.failing_since.get_or_insert(now))
    }

    /// Returns how many greetings to `addr` have failed in a row.
    pub(super) fn failures(&self, addr: &str) -> u32 {
        self.by_addr.get(addr).map_or(0, |contact| contact.failures)
    }

    /// Removes `addr`, because it is an address of this node.
    pub(super) fn forget(&mut self, addr: &str) {
        self.by_addr.remove(addr);
    }

    /// Returns true if a seed has neither responded nor failed yet.
    pub(super) fn awaits_seeds(&self) -> bool {
        self.by_addr.values().any(|contact| contact.is_seed && !contact.was_asked)
    }

    /// Schedules the next greeting to `addr`.
    pub(super) fn greet_at(&mut self, at: Instant, addr: &str) {
        if let Some(contact) = self.by_addr.get_mut(addr) {
            contact.next_at = at;
        }
    }

    /// Returns the addresses that are due, at most `count`, those that have waited longest first.
    pub(super) fn take_due(&mut self, now: Instant, count: usize) -> Vec<String> {
        self.by_addr.retain(|_, contact| contact.is_wanted(now));
        let due = self.by_addr.iter().filter(|(_, contact)| contact.next_at <= now);
        let mut due: Vec<_> = due.map(|(addr, contact)| (contact.next_at, addr.clone())).collect();
        due.sort();
        due.truncate(count);
        let lost_at = now + TICK * LOST_AFTER_TICKS;
        for (_, addr) in &due {
            self.greet_at(lost_at, addr);
        }
        due.into_iter().map(|(_, addr)| addr).collect()
    }

    fn has_room(&mut self, now: Instant) -> bool {
        self.by_addr.retain(|_, contact| contact.is_wanted(now));
        self.by_addr.values().filter(|contact| !contact.is_seed).count() < HINTS_MAX
    }
}

impl Contact {
    fn new(now: Instant, until: Instant) -> Self {
        Self { is_seed: false, until, next_at: now, failing_since: None, failures: 0, was_asked: false }
    }

    fn is_wanted(&self, now: Instant) -> bool {
        self.is_seed || self.until >= now
    }
}
