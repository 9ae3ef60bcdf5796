//! Reports about disk space between nodes, so that a leader accepts no data that its followers have no room
//! for.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit::messages::Lane;
use clusterkit::{ClusterKit, HealthReason};
use clusterkit_core::id::NodeId;
use clusterkit_core::replica::Operation;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{Partition, Topology};

use crate::limits::{SPACE_REPORT_EVERY, SPACE_REPORT_TIMEOUT, SPACE_REPORT_TTL};
use crate::machine::StateMachine;
use crate::shared::Shared;
use crate::storage::{DiskSpace, SpaceLevel};
use crate::wire::{self, Request};

/// Disk space of the nodes of a cluster, as one node knows it.
#[derive(Debug)]
pub(crate) struct DiskSpaces {
    me: NodeId,
    own: DiskSpace,
    /// Last report of each other node, and when it arrived. Disks with ample space are not included.
    others: BTreeMap<NodeId, (DiskSpace, Instant)>,
    /// Level that this node last reported, and when.
    reported: (SpaceLevel, Instant),
}

impl DiskSpaces {
    pub(crate) fn new(me: NodeId) -> Self {
        let reported = (SpaceLevel::Ample, Instant::ORIGIN);
        Self { me, own: DiskSpace::default(), others: BTreeMap::new(), reported }
    }

    /// Handles a report of another node.
    pub(crate) fn handle_report(&mut self, now: Instant, from: NodeId, space: DiskSpace) {
        if space.level == SpaceLevel::Ample {
            self.others.remove(&from);
        } else {
            self.others.insert(from, (space, now));
        }
    }

    /// Updates the disk space of this node. Returns true if the other nodes must be informed: at once when
    /// the level changes, and repeatedly while space is short, because reports can get lost and nodes can
    /// restart.
    #[must_use]
    pub(crate) fn handle_own(&mut self, now: Instant, own: DiskSpace) -> bool {
        self.own = own;
        self.others.retain(|_, (_, received_at)| now.since(*received_at) < SPACE_REPORT_TTL);
        let (level, reported_at) = self.reported;
        let is_repeated = own.level != SpaceLevel::Ample && now.since(reported_at) >= SPACE_REPORT_EVERY;
        let is_due = own.level != level || is_repeated;
        if is_due {
            self.reported = (own.level, now);
        }
        is_due
    }

    /// Updates the disk space of this node, informs the other nodes if necessary, and updates the node's
    /// health.
    pub(crate) fn update(&mut self, shared: &Arc<Shared>, node: &ClusterKit, own: DiskSpace) {
        let must_report = self.handle_own(shared.clock.now(), own);
        let topology = node.topology();
        node.protocol().set_health_reasons(self.health_reasons(&topology));
        if !must_report {
            return;
        }
        let body = wire::encode(&Request::Space(own));
        let others = topology.nodes.keys().filter(|id| **id != self.me && topology.is_live(id));
        for to in others {
            let (to, stop, node, body) = (to.clone(), shared.stop.clone(), node.clone(), body.clone());
            shared.spawn(async move {
                let report = node.request(&to, Lane::Data, body, SPACE_REPORT_TIMEOUT);
                // A lost report is repeated later.
                drop(stop.run_until_cancelled(report).await);
            });
        }
    }

    /// Returns the nodes whose disks have no room for the data that an entry adds to a partition, if this
    /// node leads it.
    pub(crate) fn without_room(
        &self,
        record: Option<&Partition>,
        entry: &Operation,
        machine: &dyn StateMachine,
    ) -> Vec<NodeId> {
        let Some(record) = record.filter(|record| record.is_led_by(&self.me)) else {
            return Vec::new();
        };
        if self.own.level == SpaceLevel::Exhausted {
            return vec![self.me.clone()];
        }
        let full = self.full_among(&record.in_sync);
        let is_refused = match entry {
            Operation::Write { payload, .. } => !full.is_empty() && machine.may_grow(payload),
            // A session adds hardly any data, and a client may need it to delete data.
            Operation::NoOp | Operation::OpenSession => false,
        };
        if is_refused { full } else { Vec::new() }
    }

    /// Returns those of the nodes whose disks accept no more data.
    fn full_among<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<NodeId> {
        if self.own.level < SpaceLevel::Low && self.others.is_empty() {
            return Vec::new();
        }
        let level = |node: &NodeId| match self.others.get(node) {
            _ if *node == self.me => self.own.level,
            Some((space, _)) => space.level,
            None => SpaceLevel::Ample,
        };
        nodes.into_iter().filter(|node| level(node) >= SpaceLevel::Low).cloned().collect()
    }

    /// Returns the problems with disk space that the health of this node shows.
    fn health_reasons(&self, topology: &Topology) -> Vec<HealthReason> {
        let others = self.others.iter().map(|(node, (space, _))| (node, space));
        others
            .chain([(&self.me, &self.own)])
            .filter_map(|(node, space)| health_reason(topology, node, space))
            .collect()
    }
}

fn health_reason(topology: &Topology, node: &NodeId, space: &DiskSpace) -> Option<HealthReason> {
    // A full disk stops writes only to partitions in which its node is in sync.
    let is_needed = || topology.partitions.iter().any(|record| record.in_sync.contains(node));
    let (node, free_bytes) = (node.clone(), space.free_bytes);
    match space.level {
        SpaceLevel::Ample => None,
        SpaceLevel::Low | SpaceLevel::Exhausted if is_needed() => {
            Some(HealthReason::DiskFull { node, free_bytes, needed_bytes: space.resume_bytes() })
        }
        SpaceLevel::Scarce | SpaceLevel::Low | SpaceLevel::Exhausted => {
            Some(HealthReason::DiskScarce { node, free_bytes, reserve_bytes: space.reserve_bytes })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).expect("a valid name")
    }

    fn space(level: SpaceLevel) -> DiskSpace {
        DiskSpace { level, free_bytes: 1 << 20, reserve_bytes: 8 << 20 }
    }

    #[test]
    fn a_disk_counts_as_full_until_a_new_report_or_until_the_report_expires() {
        let (now, other) = (Instant::ORIGIN, node("b"));
        let mut spaces = DiskSpaces::new(node("a"));
        let full = |spaces: &DiskSpaces| spaces.full_among([&node("a"), &other]);
        spaces.handle_report(now, other.clone(), space(SpaceLevel::Scarce));
        assert_eq!(full(&spaces), []);
        spaces.handle_report(now, other.clone(), space(SpaceLevel::Low));
        assert_eq!(full(&spaces), [node("b")]);
        assert_eq!(spaces.full_among([&node("c")]), []);
        spaces.handle_report(now, other.clone(), space(SpaceLevel::Ample));
        assert_eq!(full(&spaces), []);
        spaces.handle_report(now, other.clone(), space(SpaceLevel::Low));
        let _ = spaces.handle_own(now + SPACE_REPORT_TTL, space(SpaceLevel::Low));
        assert_eq!(full(&spaces), [node("a")]);
    }

    #[test]
    fn changes_are_reported_at_once_and_shortages_repeatedly() {
        let mut spaces = DiskSpaces::new(node("a"));
        let now = Instant::ORIGIN + SPACE_REPORT_EVERY * 5;
        let steps = [
            (now, SpaceLevel::Ample, false),
            (now, SpaceLevel::Low, true),
            (now, SpaceLevel::Low, false),
            (now + SPACE_REPORT_EVERY, SpaceLevel::Low, true),
            (now + SPACE_REPORT_EVERY, SpaceLevel::Ample, true),
            (now + SPACE_REPORT_EVERY * 9, SpaceLevel::Ample, false),
        ];
        for (at, level, expect) in steps {
            assert_eq!(spaces.handle_own(at, space(level)), expect, "{at:?} {level:?}");
        }
    }
}
