//! The state of the model: control plane, nodes, replicas, leaders, messages, and data that only the checks
//! use.

use super::limits::{NODES_MAX, PARTITIONS, RATE, TOPOLOGIES_KEPT, TOPOLOGY_MAX};
use super::message::{Message, MessagesInFlight};
use super::record::{ROOT, Records};
use super::rules::{DisabledRules, Invariant, Rule};
use super::set::NodeSet;

/// Stands for no node, in a partition without a leader or a move target.
pub(crate) const NONE: u8 = u8::MAX;

/// How an epoch began. This decides for which promises of support a new leader has to wait (L3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub(crate) enum EpochCause {
    #[default]
    Election,
    Handoff,
    /// The previous leader, given here, sent a Stop.
    Stop(u8),
}

/// The control plane's record of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Configuration {
    pub(crate) version: u8,
    pub(crate) epoch: u8,
    pub(crate) leader: u8,
    /// The previous leader. Used only if [`Rule::WaitForAllPromises`] is disabled.
    pub(crate) predecessor: u8,
    pub(crate) cause: EpochCause,
    pub(crate) replicas: NodeSet,
    pub(crate) in_sync: NodeSet,
    pub(crate) tainted: NodeSet,
    pub(crate) target: u8,
    pub(crate) uid: [u8; NODES_MAX],
}

impl Configuration {
    pub(crate) fn electable(&self) -> NodeSet {
        self.in_sync.minus(self.tainted)
    }

    pub(crate) fn is_led_by(&self, node: usize) -> bool {
        usize::from(self.leader) == node
    }
}

/// A version of the control plane's state, which nodes adopt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Topology {
    pub(crate) partitions: [Configuration; PARTITIONS],
    pub(crate) inc: [u8; NODES_MAX],
    pub(crate) live: NodeSet,
}

/// A node: its memory, and whether its process is running.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Node {
    pub(crate) is_up: bool,
    pub(crate) is_paused: bool,
    /// Incarnation of this process; 0 until the node has registered.
    pub(crate) inc: u8,
    /// True if the node may have lost acknowledged records since its last registration.
    pub(crate) has_lost: bool,
    /// Time of day as seen by the node. It may jump.
    pub(crate) wall: u8,
    /// Clock ticks per unit of true time.
    pub(crate) rate: u8,
    /// Version of `topology`. If [`Rule::AdoptAtOnce`] is disabled, partitions of `topology` may have other
    /// versions.
    pub(crate) adopted: u8,
    pub(crate) topology: Topology,
    /// For each node: until when this node has promised to support it, by this node's clock.
    pub(crate) promised: [u32; NODES_MAX],
    /// For each node: the incarnation to which the promise was given.
    pub(crate) promised_inc: [u8; NODES_MAX],
    /// For each node: until when that node supports this one, by this node's clock.
    pub(crate) support: [u32; NODES_MAX],
}

/// A replica of a partition on a node's disk, together with the state that its process keeps in memory.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Replica {
    /// Unique id of the replica; 0 if the node has none.
    pub(crate) uid: u8,
    pub(crate) tip: u16,
    pub(crate) commit: u8,
    /// End of the records that the node believes to be durable.
    pub(crate) durable: u8,
    /// End of the records that remain after a power failure.
    pub(crate) power_safe_end: u8,
    /// Last commit offset that was noted on disk.
    pub(crate) mark: u8,
    pub(crate) log_start: u8,
    /// Offset from which on the session table knows the clients' writes. 0 unless a rule is disabled.
    pub(crate) sessions_from: u8,
    /// True if the replica has accepted records in this epoch and incarnation.
    pub(crate) is_streaming: bool,
    pub(crate) is_damaged: bool,
}

impl Replica {
    /// Returns a replica with an empty log, whose state has the `len` records up to `tip`.
    pub(crate) fn installed(uid: u8, tip: u16, len: u8) -> Self {
        Self {
            uid,
            tip,
            commit: len,
            durable: len,
            power_safe_end: len,
            mark: len,
            log_start: len,
            ..Self::default()
        }
    }
}

/// A proposal that the leader has sent. `version` is 0 if there is none.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Proposal {
    pub(crate) version: u8,
    pub(crate) in_sync: NodeSet,
    pub(crate) message: Message,
}

/// The reason why a leader does not write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub(crate) enum PendingHandover {
    #[default]
    None,
    Handoff,
    Stop,
}

/// State of a leader during one epoch.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Leader {
    pub(crate) epoch_start: u8,
    pub(crate) attached: NodeSet,
    pub(crate) matched: [u8; NODES_MAX],
    /// For each follower: end of the records sent to it. More records may be in flight than are
    /// acknowledged.
    pub(crate) sent: [u8; NODES_MAX],
    pub(crate) matched_inc: [u8; NODES_MAX],
    pub(crate) proposal: Proposal,
    pub(crate) silence: PendingHandover,
    /// The Handoff or Stop that the leader has sent.
    pub(crate) handover_message: Message,
    /// End of the wait for promises of support after the election, by the leader's clock.
    pub(crate) wait: u32,
    pub(crate) barrier: Barrier,
}

/// A barrier read in progress.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Barrier {
    pub(crate) round: u8,
    pub(crate) is_open: bool,
    pub(crate) index: u8,
    pub(crate) missing: NodeSet,
    /// Length of the committed log when the barrier started. Used only by the checks.
    pub(crate) floor: u8,
}

/// Log end of a replica, as reported for an unclean election. Only the controller knows these, so they are
/// lost when the controller changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub(crate) struct Status {
    pub(crate) epoch: u8,
    pub(crate) inc: u8,
    pub(crate) last_epoch: u8,
    pub(crate) log_end: u8,
    /// The log itself. Used only by the checks.
    pub(crate) tip: u16,
}

/// Data about a partition that only the checks use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CheckState {
    /// The committed log: all records that any leader has committed.
    pub(crate) committed: u16,
    /// The leader of each epoch.
    pub(crate) led_by: [u8; 256],
    /// For each epoch: end of the records written in it. Each offset of an epoch must be written only once.
    pub(crate) made: [u8; 256],
    /// Nodes whose disks have lost data that was not restored since.
    pub(crate) lost: NodeSet,
    /// Writes that were acknowledged to clients before they were committed.
    pub(crate) answered: [u16; 4],
    /// Last sequence number of each client.
    pub(crate) seq: [u8; 4],
}

/// Settings of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setting {
    pub(crate) nodes: usize,
    pub(crate) copies: usize,
    pub(crate) minimum: usize,
    /// True if the run starts with all followers attached and the leader's no-op committed.
    pub(crate) is_warm: bool,
    /// True if records are acknowledged after the sync, false if before.
    pub(crate) is_synced: bool,
    pub(crate) without: DisabledRules,
    /// Clock rate of each node, as an offset from the true rate.
    pub(crate) rates: [i8; NODES_MAX],
}

/// State of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Fine,
    /// The run has reached a bound of the model, or has lost data in an allowed way. Further steps would
    /// not find anything.
    Over,
    Broken(Invariant),
}

/// The whole state of the model.
#[derive(Debug, Clone)]
pub(crate) struct ModelState {
    pub(crate) setting: Setting,
    pub(crate) now: u32,
    pub(crate) verdict: Verdict,
    pub(crate) version: u8,
    pub(crate) control: Topology,
    pub(crate) history: [Topology; TOPOLOGIES_KEPT],
    pub(crate) next_uid: u8,
    pub(crate) status: [[Status; NODES_MAX]; PARTITIONS],
    pub(crate) nodes: [Node; NODES_MAX],
    pub(crate) replicas: [[Replica; NODES_MAX]; PARTITIONS],
    pub(crate) leaders: [[Leader; NODES_MAX]; PARTITIONS],
    /// For each partition: nodes that believe that they lead it.
    pub(crate) leading: [NodeSet; PARTITIONS],
    pub(crate) records: [Records; PARTITIONS],
    pub(crate) in_flight: MessagesInFlight,
    pub(crate) ghosts: [CheckState; PARTITIONS],
    /// For each partition: replicas that the last step has changed.
    pub(crate) touched: [NodeSet; PARTITIONS],
    pub(crate) is_touched: bool,
}

impl ModelState {
    /// Creates the initial state: every node is registered, and the first nodes of each partition have an
    /// empty in-sync replica.
    pub(crate) fn new(setting: Setting) -> Self {
        let control = first_topology(&setting);
        let node = first_node(&control);
        let ghost = CheckState {
            committed: ROOT,
            led_by: [NONE; 256],
            made: [0; 256],
            lost: NodeSet::EMPTY,
            answered: [ROOT; 4],
            seq: [0; 4],
        };
        let mut world = Self {
            setting,
            now: 0,
            verdict: Verdict::Fine,
            version: 1,
            control,
            history: [control; TOPOLOGIES_KEPT],
            next_uid: 2,
            status: Default::default(),
            nodes: [node; NODES_MAX],
            replicas: Default::default(),
            leaders: Default::default(),
            leading: [NodeSet::EMPTY; PARTITIONS],
            records: [Records::new(), Records::new()],
            in_flight: MessagesInFlight::new(),
            ghosts: [ghost; PARTITIONS],
            touched: [NodeSet::EMPTY; PARTITIONS],
            is_touched: false,
        };
        world.initialize_replicas();
        world
    }

    /// Resets the state for another run, without allocating memory.
    pub(crate) fn restart(&mut self, setting: Setting) {
        let control = first_topology(&setting);
        let node = first_node(&control);
        self.setting = setting;
        self.now = 0;
        self.verdict = Verdict::Fine;
        self.version = 1;
        self.control = control;
        self.history[1] = control;
        self.next_uid = 2;
        self.status = Default::default();
        self.nodes = [node; NODES_MAX];
        self.replicas = Default::default();
        self.leaders = Default::default();
        self.leading = [NodeSet::EMPTY; PARTITIONS];
        self.in_flight.clear();
        for partition in 0..PARTITIONS {
            self.records[partition].clear();
            let ghost = &mut self.ghosts[partition];
            ghost.committed = ROOT;
            ghost.led_by.fill(NONE);
            ghost.made.fill(0);
            ghost.lost = NodeSet::EMPTY;
            ghost.answered = [ROOT; 4];
            ghost.seq = [0; 4];
        }
        self.initialize_replicas();
    }

    fn initialize_replicas(&mut self) {
        for node in 0..self.setting.nodes {
            self.nodes[node].rate = (RATE as i8 + self.setting.rates[node]) as u8;
            for partition in 0..PARTITIONS {
                self.replicas[partition][node].uid = self.control.partitions[partition].uid[node];
            }
        }
        for partition in 0..PARTITIONS {
            self.lead(usize::from(self.control.partitions[partition].leader), partition);
            if self.setting.is_warm {
                self.warm(partition);
            }
        }
    }

    /// Brings the replicas to the state that they reach shortly after the start: all followers are attached
    /// and have all records.
    fn warm(&mut self, partition: usize) {
        let configuration = self.control.partitions[partition];
        let node = usize::from(configuration.leader);
        let tip = self.replicas[partition][node].tip;
        let len = self.records[partition].len(tip);
        for member in configuration.replicas {
            let replica = &mut self.replicas[partition][member];
            replica.tip = tip;
            (replica.durable, replica.power_safe_end, replica.commit) = (len, len, len);
            replica.is_streaming = member != node;
        }
        let leader = &mut self.leaders[partition][node];
        leader.attached = configuration.replicas.without(node);
        leader.matched = [len; NODES_MAX];
        leader.matched_inc = [1; NODES_MAX];
        self.ghosts[partition].committed = tip;
    }

    /// Returns true if `rule` is enabled.
    pub(crate) fn is_enabled(&self, rule: Rule) -> bool {
        !self.setting.without.has(rule)
    }

    pub(crate) fn all(&self) -> NodeSet {
        NodeSet::first(self.setting.nodes)
    }

    /// Returns the time of the clock of `node`. The clock also runs while the node is paused or down.
    pub(crate) fn clock(&self, node: usize) -> u32 {
        self.now * u32::from(self.nodes[node].rate)
    }

    /// Returns true if the process of `node` is running, not paused and registered.
    pub(crate) fn acts(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.is_up && !node.is_paused && node.inc != 0
    }

    /// Returns the configuration of `partition` that `node` knows.
    pub(crate) fn view(&self, node: usize, partition: usize) -> &Configuration {
        &self.nodes[node].topology.partitions[partition]
    }

    pub(crate) fn log_end(&self, node: usize, partition: usize) -> u8 {
        self.records[partition].len(self.replicas[partition][node].tip)
    }

    /// Returns true if the replica on `node` is intact and the one named in the configuration that `node`
    /// knows.
    pub(crate) fn is_replica(&self, node: usize, partition: usize) -> bool {
        let replica = &self.replicas[partition][node];
        replica.uid != 0 && replica.uid == self.view(node, partition).uid[node] && !replica.is_damaged
    }

    pub(crate) fn is_leading(&self, node: usize, partition: usize) -> bool {
        self.leading[partition].has(node) && self.acts(node)
    }

    pub(crate) fn is_waiting(&self, node: usize, partition: usize) -> bool {
        self.clock(node) < self.leaders[partition][node].wait
    }

    pub(crate) fn is_active(&self, node: usize, partition: usize) -> bool {
        self.replicas[partition][node].commit > self.leaders[partition][node].epoch_start
    }

    /// Returns the maximal set: the in-sync set that `node` knows, together with the one that it has
    /// proposed as the leader.
    pub(crate) fn maximal(&self, node: usize, partition: usize) -> NodeSet {
        let proposal = &self.leaders[partition][node].proposal;
        let in_sync = self.view(node, partition).in_sync;
        if proposal.version == 0 { in_sync } else { in_sync.or(proposal.in_sync) }
    }

    pub(crate) fn fail(&mut self, invariant: Invariant) {
        if self.verdict == Verdict::Fine {
            self.verdict = Verdict::Broken(invariant);
        }
    }

    /// Ends the run, because further steps would not find anything.
    pub(crate) fn end(&mut self) {
        if self.verdict == Verdict::Fine {
            self.verdict = Verdict::Over;
        }
    }

    /// Marks the replica of `partition` on `node` for the next check.
    pub(crate) fn touch(&mut self, node: usize, partition: usize) {
        self.touched[partition] = self.touched[partition].with(node);
        self.is_touched = true;
    }

    /// Commits a new version of the control plane's state. The caller has already raised the versions of
    /// the changed partitions.
    pub(crate) fn commit_topology(&mut self) {
        self.version += 1;
        self.history[usize::from(self.version) % TOPOLOGIES_KEPT] = self.control;
        self.touched = [self.all(); PARTITIONS];
        self.is_touched = true;
        if self.version == TOPOLOGY_MAX {
            self.end();
        }
    }

    /// Returns the control plane's state at `version`, or the oldest one in the history if that is newer.
    pub(crate) fn topology_at(&self, version: u8) -> (u8, &Topology) {
        let oldest = self.version.saturating_sub(TOPOLOGIES_KEPT as u8 - 1).max(1);
        let version = version.max(oldest);
        (version, &self.history[usize::from(version) % TOPOLOGIES_KEPT])
    }
}

fn first_topology(setting: &Setting) -> Topology {
    let mut topology = Topology {
        partitions: [Configuration {
            version: 1,
            epoch: 1,
            leader: NONE,
            predecessor: NONE,
            cause: EpochCause::Election,
            replicas: NodeSet::EMPTY,
            in_sync: NodeSet::EMPTY,
            tainted: NodeSet::EMPTY,
            target: NONE,
            uid: [0; NODES_MAX],
        }; PARTITIONS],
        inc: [0; NODES_MAX],
        live: NodeSet::first(setting.nodes),
    };
    for (number, partition) in topology.partitions.iter_mut().enumerate() {
        for copy in 0..setting.copies {
            let node = (number + copy) % setting.nodes;
            partition.replicas = partition.replicas.with(node);
            partition.uid[node] = 1;
        }
        partition.in_sync = partition.replicas;
        partition.leader = number as u8;
    }
    topology.inc[..setting.nodes].fill(1);
    topology
}

fn first_node(topology: &Topology) -> Node {
    Node {
        is_up: true,
        is_paused: false,
        inc: 1,
        has_lost: false,
        wall: 0,
        rate: RATE as u8,
        adopted: 1,
        topology: *topology,
        promised: [0; NODES_MAX],
        promised_inc: [0; NODES_MAX],
        support: [0; NODES_MAX],
    }
}
