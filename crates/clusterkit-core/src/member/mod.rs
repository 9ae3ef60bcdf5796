//! Failure detector of the controller: decides which nodes are alive, suspect or dead.
//!
//! Every node sends heartbeats to the controller, and the controller alone judges missing ones. There is no
//! gossip and no vote, because a single authority must record the result anyway. A [`Detector`] is created
//! when a node becomes the controller and dropped when another node takes over.
//!
//! For replicated partitions, a wrong decision costs only availability: a leader that is declared dead while it
//! is alive can neither commit nor serve reads after its lease has expired. The leases of programs with their
//! own storage rely on the silence that this module measures.
//!
//! Three mechanisms make detection faster or more accurate:
//! - a connection that was reset is a *hint* and triggers one direct probe. A killed process refuses the
//!   probe and is declared dead at once instead of after [`Config::dead_after`];
//! - a new controller counts the silence of the old one from its own last contact with it
//!   ([`Detector::assume_heard`]), so that a frozen controller costs no second timeout;
//! - pauses of the detector's own process don't count as silence of other nodes.

mod config;
mod watch;

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

pub use self::config::{Config, InvalidConfig};
use self::watch::MonitoredNode;
use crate::id::{Incarnation, NodeId};
use crate::time::Instant;
use crate::topology::Liveness;

/// The controller's failure detector.
///
/// The caller passes in the nodes to watch and network events, carries out the actions returned by
/// [`Self::poll_action`], and calls [`Self::handle_timeout`] at the time returned by [`Self::poll_timeout`].
/// All calls are cheap: a heartbeat costs one lookup in an ordered map.
///
/// Invariants:
/// - the liveness of a node gets worse (alive, suspect, dead) only because of silence, a refused probe, a
///   newer incarnation or the node's own announcement. It gets better only because of a heartbeat of the
///   watched incarnation or a newer one;
/// - heartbeats of a run that announced it has stopped are ignored;
/// - at most one probe for each node is outstanding;
/// - `wake_at` is not later than the next change that silence alone would cause.
#[derive(Debug)]
pub struct Detector {
    config: Config,
    /// Latest time that was passed in.
    now: Instant,
    watched: BTreeMap<NodeId, MonitoredNode>,
    /// Nodes whose liveness may have to be reported.
    unreported: BTreeSet<NodeId>,
    /// Nodes that must be probed.
    unprobed: BTreeSet<NodeId>,
    token_last: ProbeToken,
    wake_at: Instant,
    /// Silence makes no node dead before this time.
    deaths_from: Instant,
}

impl Detector {
    /// Creates a detector that watches no nodes yet.
    ///
    /// # Panics
    ///
    /// Panics if [`Config::check`] rejects `config`.
    #[must_use]
    pub fn new(config: Config, now: Instant) -> Self {
        assert_eq!(config.check(), Ok(()), "the configuration must be valid");
        Self {
            wake_at: now + config.tick(),
            config,
            now,
            watched: BTreeMap::new(),
            unreported: BTreeSet::new(),
            unprobed: BTreeSet::new(),
            token_last: ProbeToken(0),
            deaths_from: Instant::ORIGIN,
        }
    }

    /// Sets the nodes to watch. The caller must call this after every change of the topology, without the
    /// controller's own node and without nodes that have left.
    ///
    /// A new member counts as heard now and starts with its recorded liveness; a member recorded as dead
    /// stays dead until a heartbeat arrives. Nodes that are missing in `members` are forgotten. A member with
    /// a newer incarnation is watched like a new one. An older incarnation than the watched one is ignored,
    /// because a heartbeat of the newer one arrived before the topology.
    pub fn handle_members(&mut self, now: Instant, members: impl IntoIterator<Item = Member>) {
        self.advance(now);
        let mut forgotten = core::mem::take(&mut self.watched);
        for member in members {
            let node = member.node.clone();
            let mut watch =
                forgotten.remove(&node).unwrap_or_else(|| MonitoredNode::new(now, member.clone()));
            watch.record(now, member);
            if watch.wants_report(self.now, &self.config) {
                self.unreported.insert(node.clone());
            }
            self.wake_by(watch.verdict_at(&self.config, self.deaths_from));
            self.watched.insert(node, watch);
        }
        self.unprobed.retain(|node| self.watched.contains_key(node));
    }

    /// Counts the silence of `node` from `at`, when it was last in contact and got responses. A new
    /// controller calls this for the previous controller, directly after taking over. Has no effect after a
    /// heartbeat of `node` has arrived.
    pub fn assume_heard(&mut self, node: &NodeId, at: Instant) {
        let Some(watch) = self.watched.get_mut(node) else { return };
        watch.assume_heard(at);
        let verdict_at = watch.verdict_at(&self.config, self.deaths_from);
        self.wake_by(verdict_at);
    }

    /// Handles a heartbeat of `node`. `unanswered` is how long the node has received no response to its
    /// heartbeats, by its own measurement. Heartbeats of an older incarnation are ignored. Any other
    /// heartbeat makes the node alive, unless the node receives no responses: such a node can neither commit
    /// nor keep its leases, so the time without a response counts as silence.
    pub fn handle_heartbeat(
        &mut self,
        now: Instant,
        node: &NodeId,
        incarnation: Incarnation,
        unanswered: Duration,
    ) {
        self.update(now, node, |watch| watch.record_heartbeat(now, incarnation, unanswered));
    }

    /// Handles a connection to `node` that was reset or refused, here or on another node. This is a hint,
    /// which one probe confirms. Further hints have no effect while that probe is outstanding.
    pub fn handle_connection_lost(&mut self, now: Instant, node: &NodeId) {
        self.advance(now);
        let Some(watch) = self.watched.get_mut(node) else { return };
        if watch.wants_probe(now, &self.config) {
            self.token_last.0 += 1;
            watch.begin_probe(now, self.token_last);
            self.unprobed.insert(node.clone());
        }
    }

    /// Handles the announcement of `node` that this run is about to end. The node is alive until then.
    pub fn handle_stopping(&mut self, now: Instant, node: &NodeId, incarnation: Incarnation) {
        self.update(now, node, |watch| watch.begin_stop(incarnation));
    }

    /// Handles the announcement of `node` that this run has ended. No probe is needed, and late heartbeats of
    /// this run are ignored.
    pub fn handle_stopped(&mut self, now: Instant, node: &NodeId, incarnation: Incarnation) {
        self.update(now, node, |watch| watch.stop(now, incarnation));
    }

    /// Handles the outcome of a probe of `node`. Ignored if `token` is not that of the outstanding probe.
    pub fn handle_probe(&mut self, now: Instant, node: &NodeId, token: ProbeToken, outcome: ProbeOutcome) {
        self.update(now, node, |watch| watch.end_probe(now, token, outcome));
    }

    /// Checks the silence of every node. Calling this too early is harmless. If it is called too late, the
    /// delay doesn't count as silence.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
        self.wake_at = now + self.config.tick();
        for (node, watch) in &mut self.watched {
            watch.update_liveness(now, &self.config, self.deaths_from);
            if watch.wants_report(now, &self.config) {
                self.unreported.insert(node.clone());
            }
            if let Some(at) = watch.verdict_at(&self.config, self.deaths_from) {
                self.wake_at = self.wake_at.min(at);
            }
        }
    }

    /// Returns the next action, or `None` if there is none.
    pub fn poll_action(&mut self) -> Option<Action> {
        while let Some(node) = self.unreported.pop_first() {
            let Some(watch) = self.watched.get_mut(&node) else { continue };
            if watch.wants_report(self.now, &self.config) {
                let (incarnation, liveness) = watch.report(self.now);
                return Some(Action::Report { node, incarnation, liveness });
            }
        }
        while let Some(node) = self.unprobed.pop_first() {
            if let Some(token) = self.watched.get(&node).and_then(MonitoredNode::probe_token) {
                return Some(Action::Probe { node, token });
            }
        }
        None
    }

    /// Returns when [`Self::handle_timeout`] must be called, or `None` if no node is watched. Never more than
    /// half a heartbeat ahead, so that the detector notices pauses of its own process.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        (!self.watched.is_empty()).then_some(self.wake_at)
    }

    /// Returns the nodes that have been dead for [`Config::gone_after`], counted from when this detector
    /// noticed the death or took over. Their replicas should be rebuilt elsewhere.
    #[must_use]
    pub fn gone(&self, now: Instant) -> BTreeSet<NodeId> {
        let gone = self.watched.iter().filter(|(_, watch)| watch.is_gone(now, &self.config));
        gone.map(|(node, _)| node.clone()).collect()
    }

    /// Returns true if this detector considers `node` dead or stopped.
    pub(crate) fn is_down(&self, node: &NodeId) -> bool {
        self.watched.get(node).is_some_and(|watch| watch.verdict.is_down())
    }

    /// Returns the start of the silence of `node`, or `None` if the node isn't watched.
    pub(crate) fn heard_at(&self, node: &NodeId) -> Option<Instant> {
        self.watched.get(node).map(|watch| watch.heard_at)
    }

    /// Keeps silent nodes from being declared dead before `until`. Probes and announcements still take effect at once.
    pub(crate) fn postpone_deaths(&mut self, until: Instant) {
        self.deaths_from = self.deaths_from.max(until);
    }

    /// Applies `change` to the watch of `node`. A changed liveness is reported.
    fn update(&mut self, now: Instant, node: &NodeId, change: impl FnOnce(&mut MonitoredNode)) {
        self.advance(now);
        let Some(watch) = self.watched.get_mut(node) else { return };
        change(watch);
        if watch.differs_from_reported() {
            self.unreported.insert(node.clone());
        }
    }

    /// Updates the time and detects pauses of this process. The time between the requested and the actual
    /// wake-up doesn't count as silence of any node, because the detector could not receive heartbeats.
    pub(crate) fn advance(&mut self, now: Instant) {
        let late = now.since(self.wake_at);
        if late > self.config.pause_min() {
            self.watched.values_mut().for_each(|watch| watch.exclude_pause(now, late));
            self.wake_at = now;
        }
        self.now = self.now.max(now);
    }

    /// Moves the next wake-up forward to `at`, but never into the past: that would later look like a pause.
    fn wake_by(&mut self, at: Option<Instant>) {
        if let Some(at) = at {
            self.wake_at = self.wake_at.min(at.max(self.now));
        }
    }
}

/// Work for the caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Open a new connection to `node`, ask for its incarnation, and report the outcome with
    /// [`Detector::handle_probe`] and this token within [`Config::probe_timeout`].
    Probe {
        /// Node to probe.
        node: NodeId,
        /// Token of this probe.
        token: ProbeToken,
    },
    /// Propose this liveness to the control plane. The action is repeated after
    /// [`Config::report_again_after`] while the recorded liveness differs, so a lost proposal needs no retry.
    Report {
        /// The node.
        node: NodeId,
        /// Incarnation of the node. The control plane rejects an outdated one.
        incarnation: Incarnation,
        /// New liveness of the node.
        liveness: Liveness,
    },
}

/// A node to watch, as recorded by the control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Name of the node.
    pub node: NodeId,
    /// Number of times that the node has registered.
    pub incarnation: Incarnation,
    /// Recorded liveness.
    pub recorded: Liveness,
    /// True if the node holds replicas, so that partitions may wait for it.
    pub is_awaited: bool,
}

/// Outcome of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The node responded with this incarnation. If it is newer than the watched one, the watched one is
    /// dead. Otherwise nothing changes, and missing heartbeats continue to count as silence.
    Answered(Incarnation),
    /// No process listens at the node's address. The node is dead.
    Refused,
    /// No response arrived in time. Nothing changes; missing heartbeats decide.
    TimedOut,
}

/// Identifies the probe that an outcome belongs to. Outcomes of abandoned probes are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProbeToken(pub u64);

#[cfg(test)]
mod tests;
