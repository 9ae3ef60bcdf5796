//! State machine for all replicas of one node: adopts topologies, grants support, and passes events to
//! replicas.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::action::{
    Action, FetchToken, ProposeError, ReadConsistency, ReadError, ReadId, ReadOutcome, ReplicaKey, RequestId,
};
use super::config::Config;
use super::leader::{FollowerProgress, StepDown, Write};
use super::log::LogChangeId;
use super::message::{Message, ReplicaMessage, ReplicaMessageBody, SnapshotHeader};
use super::mistake::Mistake;
use super::record::{EpochIndex, LogTime, Record};
use super::shard::Shard;
use super::support::Support;
use super::window::SendWindows;
use super::{Context, Replica, Role};
use crate::handoff::Position;
use crate::id::{Epoch, Incarnation, NodeId, PartitionId};
use crate::time::Instant;
use crate::topology::Topology;

/// Minimum time for which a stalled leader waits for the next chunk of a copy, or for its installation (rule F6).
const COPY_GRACE_MIN: Duration = Duration::from_secs(5);
/// Maximum time for which a stalled leader waits for the next chunk of a copy, or for its installation.
const COPY_GRACE_MAX: Duration = Duration::from_secs(30);

/// All replicas of one node, or of [one of its shards](Self::for_shard).
///
/// Inputs go in through the `handle_*` methods. [`poll_action`](Self::poll_action) returns the work to do,
/// and [`poll_timeout`](Self::poll_timeout) returns the time at which
/// [`handle_timeout`](Self::handle_timeout) has to be called. Inputs may be late or repeated, except those
/// about this node's own disk, which must come in the order of the changes.
///
/// The caller has to guarantee:
/// - changes of a log are carried out in the order of their numbers;
/// - metadata of a replica (its commit offset, a checkpoint of its state) becomes durable no earlier than
///   the records that it covers;
/// - actions begin in the order in which they are returned, so that a published lease is withdrawn before another
///   replica can lead;
/// - every fetch, every batch to apply and every awaited snapshot is reported as complete, even if it failed;
/// - the clock continues while the machine sleeps.
///
/// Invariants:
/// - all replicas adopt a topology in one step, and never an older one or one without this run of the node;
/// - nothing is acknowledged, served or answered before the first topology is adopted (rule R1);
/// - data of a replica is removed only after a topology without its uid was adopted (rule M5).
#[derive(Debug)]
pub struct Replicas {
    config: Config,
    me: NodeId,
    incarnation: Incarnation,
    shard: Shard,
    topology: Arc<Topology>,
    support: Support,
    windows: SendWindows,
    replicas: BTreeMap<PartitionId, Replica>,
    /// Total size of the records that all replicas keep in memory, in bytes.
    tails_bytes: usize,
    /// Replicas of an earlier run. The first topology decides which of them are kept.
    recovered: BTreeMap<ReplicaKey, RecoveredReplica>,
    /// Replicas that are no longer placed on this node, with the time at which their data is removed.
    leaving: BTreeMap<ReplicaKey, Instant>,
    reads: BTreeMap<ReadId, PartitionId>,
    number_last: u64,
    /// Times of the last linearizable read of each partition, of the last one of all, and of the last
    /// request for support.
    read_at: BTreeMap<PartitionId, Instant>,
    last_read: Option<Instant>,
    asked_at: Option<Instant>,
    timeouts: BTreeMap<PartitionId, Instant>,
    alarms: BTreeSet<(Instant, PartitionId)>,
    actions: VecDeque<Action>,
}

/// Data of a replica that an earlier run left on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredReplica {
    /// First offset in the log.
    pub log_start: u64,
    /// End of the log. All records below are durable.
    pub log_end: u64,
    /// Epochs of the log, including those before `log_start`.
    pub epochs: EpochIndex,
    /// Timestamp of the last record, or a later time.
    pub time_last: LogTime,
    /// Stored commit offset: a value that [`ReplicaStatus::commit_durable`] had, never more.
    pub commit: u64,
    /// Offset up to which the state is applied. The log must not begin after this offset.
    pub applied: u64,
    /// True if required data is missing or wrong.
    pub damaged: bool,
}

impl RecoveredReplica {
    /// Returns the value for a replica that was created on this node but whose data can't be found.
    #[must_use]
    pub fn missing() -> Self {
        Self { damaged: true, ..Self::default() }
    }

    /// Returns true if the replica must no longer take part (rule D2). The node reports damaged replicas
    /// when it registers, and deletes their data once they are replaced.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.damaged || self.log_end < self.commit.max(self.applied) || self.applied < self.log_start
    }
}

/// Status of a replica, for monitoring and tests.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// Id of the replica.
    pub key: ReplicaKey,
    /// Epoch of the configuration that the replica knows.
    pub epoch: Epoch,
    /// Role of the replica.
    pub role: RoleStatus,
    /// First offset in the log.
    pub log_start: u64,
    /// End of the log.
    pub log_end: u64,
    /// Offset up to which the log is durable on this node.
    pub durable: u64,
    /// Offset up to which the log is committed, as far as the replica knows.
    pub commit: u64,
    /// Commit offset that may be stored on disk: `commit`, limited to the durable part of the log.
    pub commit_durable: u64,
    /// Offset up to which records are applied.
    pub applied: u64,
    /// True if required data is missing or wrong.
    pub damaged: bool,
    /// If the replica leads: members of the current and of the proposed in-sync set. Otherwise empty.
    pub maximal: BTreeSet<NodeId>,
}

/// Role of a replica in its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoleStatus {
    /// The replica follows a leader and takes records from it.
    Follower,
    /// There is no leader, or the replica is damaged.
    Idle,
    /// The replica leads the partition.
    Leader {
        /// True if the leader has committed a record of its own epoch.
        active: bool,
        /// True if the leader may serve linearizable reads by its lease, without asking other nodes.
        leased: bool,
        /// True unless the leader is handing over, resigning, or pausing between two such attempts.
        writable: bool,
    },
}

impl Replicas {
    /// Creates the state machine for run `incarnation` of node `me`. `started_at` is the start of the
    /// process, by the same clock as all later times.
    ///
    /// `recovered` must contain every replica that was created on this node and not removed, according to
    /// the node's own metadata. If the data of such a replica can't be found, pass [`RecoveredReplica::missing`].
    /// If the replica were left out, it would start again with an empty log, while the cluster still
    /// considers it an in-sync member.
    ///
    /// # Panics
    ///
    /// Panics if `config` is invalid, see the relations between its fields.
    #[must_use]
    pub fn new(
        config: Config,
        me: NodeId,
        incarnation: Incarnation,
        started_at: Instant,
        recovered: BTreeMap<ReplicaKey, RecoveredReplica>,
    ) -> Self {
        config.check().expect("invalid configuration");
        Self {
            support: Support::new(&config, started_at),
            config,
            me,
            incarnation,
            shard: Shard::WHOLE,
            topology: Arc::default(),
            windows: SendWindows::default(),
            replicas: BTreeMap::new(),
            tails_bytes: 0,
            recovered,
            leaving: BTreeMap::new(),
            reads: BTreeMap::new(),
            number_last: 0,
            read_at: BTreeMap::new(),
            last_read: None,
            asked_at: None,
            timeouts: BTreeMap::new(),
            alarms: BTreeSet::new(),
            actions: VecDeque::new(),
        }
    }

    /// Restricts a new state machine to the partitions of one shard. The node needs one for each of its shards.
    /// They are independent: each gets all topologies, the messages [for it](Message::is_for), and an equal part
    /// of the limits that [`Config`] has for the whole node, but no less than the window of one partition.
    ///
    /// # Panics
    ///
    /// Panics if the state machine has already adopted a topology.
    #[must_use]
    pub fn for_shard(mut self, shard: Shard) -> Self {
        assert!(self.topology.cluster.is_none(), "the shard is chosen before the first topology");
        self.shard = shard;
        self.number_last = shard.index() as u64;
        self.recovered.retain(|key, _| shard.contains(key.partition));
        let Config { window_bytes, node_window_bytes, tails_bytes_max, .. } = &mut self.config;
        // A busy partition must still be able to fill its own window.
        *node_window_bytes = (*node_window_bytes / shard.count()).max(*window_bytes).min(*node_window_bytes);
        *tails_bytes_max = tails_bytes_max.div_ceil(shard.count());
        self
    }

    /// Adopts a new topology. Older topologies, and topologies that don't contain this run of the node, are
    /// ignored.
    pub fn handle_topology(&mut self, now: Instant, wall_ms: u64, topology: &Arc<Topology>) {
        let is_older =
            topology.version <= self.topology.version && !self.config.mistakes.has(Mistake::StaleTopology);
        let outlives = self.config.mistakes.has(Mistake::LeaderOutlivesRestart);
        let knows_run =
            topology.node(&self.me).is_some_and(|node| node.incarnation == self.incarnation || outlives);
        if is_older || !knows_run || topology.version == self.topology.version {
            return;
        }
        let before = core::mem::replace(&mut self.topology, topology.clone());
        let is_first = before.cluster.is_none();
        let shard = self.shard;
        for record in topology.partitions.iter().filter(|record| shard.contains(record.id)) {
            let known = before.partition(record.id);
            if is_first || known.is_none_or(|known| known.version != record.version) {
                self.adopt(now, wall_ms, record.id, is_first);
            }
        }
        if before.nodes != topology.nodes {
            // Nodes were added, removed or declared dead, so leaders have to check their in-sync sets.
            let led = self.replicas.values().filter(|replica| replica.leader().is_some());
            let led: Vec<_> = led.map(|replica| replica.key.partition).collect();
            for partition in led {
                self.with(now, wall_ms, partition, Replica::advance);
            }
        }
        // Replicas of an earlier run that the topology doesn't contain are removed.
        let removal_at = now + self.config.removal_grace;
        self.leaving.extend(core::mem::take(&mut self.recovered).into_keys().map(|key| (key, removal_at)));
        self.begin_salvages(now, wall_ms);
        self.support.handle_applied(topology.version);
        self.support.forget(now, topology);
        self.windows.forget(topology);
        // Promises of support may have become valid, so reads may proceed.
        self.advance_readers(now, wall_ms);
    }

    /// Handles a message from another node. Ignores messages for other shards.
    pub fn handle_message(&mut self, now: Instant, wall_ms: u64, from: &NodeId, message: Message) {
        if self.topology.cluster.is_none() || !message.is_for(self.shard) {
            return;
        }
        match message {
            Message::Replica(message) => self.handle_replica_message(now, wall_ms, from, message),
            Message::SupportRequest { incarnation, sent_at, .. } => {
                if self.support.promise(now + self.config.support, from, incarnation) {
                    let (version, lasts) = (self.topology.version, self.config.support);
                    let message =
                        Message::Support { incarnation, sent_at, version, lasts, shard: self.shard };
                    self.actions.push_back(Action::Send { to: from.clone(), message });
                }
            }
            Message::Support { incarnation, sent_at, version, lasts, shard }
                if incarnation == self.incarnation =>
            {
                let mistakes = self.config.mistakes;
                let sent_at = if mistakes.has(Mistake::MarginIgnored) { now } else { Instant::at(sent_at) };
                // The promise lasts by the clock of the node that gave it.
                let counted = lasts.min(self.config.support) * (100 - self.config.clock_margin_percent) / 100;
                let until = sent_at + counted;
                let is_valid =
                    version <= self.topology.version || mistakes.has(Mistake::PromiseAheadOfTopology);
                self.support.handle_promise(from, shard, until, (!is_valid).then_some(version));
                self.advance_readers(now, wall_ms);
            }
            Message::Support { .. } => {}
        }
    }

    fn handle_replica_message(&mut self, now: Instant, wall_ms: u64, from: &NodeId, message: ReplicaMessage) {
        let Some(record) = self.topology.partition(message.partition) else { return };
        let known = record.epoch;
        let ReplicaMessage { partition, epoch, .. } = message;
        if epoch > known {
            return self.actions.push_back(Action::RefreshTopology { partition, epoch });
        }
        if epoch < known {
            if message.body != ReplicaMessageBody::Fenced {
                let body = ReplicaMessageBody::Fenced;
                let message = Message::Replica(ReplicaMessage { epoch: known, body, ..message });
                self.actions.push_back(Action::Send { to: from.clone(), message });
            }
            return;
        }
        self.with(now, wall_ms, partition, |replica, cx| replica.handle_message(cx, from, message));
    }

    /// Handles the completion of `op`: this change and all earlier changes of the log are durable.
    pub fn handle_durable(&mut self, now: Instant, wall_ms: u64, key: ReplicaKey, op: LogChangeId) {
        self.with_key(now, wall_ms, key, |replica, cx| replica.handle_durable(cx, op));
    }

    /// Handles the progress of an [`Action::Apply`]: its records below the offset `end` are applied.
    pub fn handle_applied(&mut self, now: Instant, wall_ms: u64, key: ReplicaKey, end: u64) {
        self.with_key(now, wall_ms, key, |replica, cx| replica.handle_applied(cx, end));
    }

    /// Handles records that were read from the disk, beginning at offset `first`. Pass no records if they
    /// don't exist any more.
    pub fn handle_fetched(
        &mut self,
        now: Instant,
        wall_ms: u64,
        key: ReplicaKey,
        token: FetchToken,
        first: u64,
        records: Vec<Record>,
    ) {
        self.with_key(now, wall_ms, key, |replica, cx| replica.handle_fetched(cx, token, first, records));
    }

    /// Handles the release of old records: the log of a replica now begins at `start`, because a durable
    /// state covers all records below.
    pub fn handle_released(&mut self, key: ReplicaKey, start: u64) {
        if let Some(replica) = self.replicas.get_mut(&key.partition).filter(|replica| replica.key == key) {
            replica.log.start = replica.log.start.max(start.min(replica.applied));
        }
    }

    /// Returns true if [`handle_snapshot`](Self::handle_snapshot) would install this snapshot now. Otherwise, its
    /// transfer should be refused or abandoned.
    #[must_use]
    pub fn needs_snapshot(&self, header: &SnapshotHeader) -> bool {
        let replica = self.replicas.get(&header.partition);
        replica.is_some_and(|replica| replica.needs_snapshot(&self.config, self.incarnation, header))
    }

    /// Handles a snapshot that was received completely. Returns true if the snapshot is needed: then
    /// `Action::Log` with `LogChange::Install` follows. Otherwise the caller has to discard the snapshot.
    pub fn handle_snapshot(&mut self, now: Instant, wall_ms: u64, header: &SnapshotHeader) -> bool {
        self.with(now, wall_ms, header.partition, |replica, cx| replica.handle_snapshot(cx, header))
            == Some(true)
    }

    /// Returns the header for a snapshot that is sent to `to`, or `None` if this node doesn't lead or `to` isn't
    /// a follower. `state_end` is the offset up to which records are applied to the state that is sent. The
    /// caller has to pass it, because the state may be newer than the last `handle_applied`.
    ///
    /// # Panics
    ///
    /// Panics if the state contains uncommitted records.
    #[must_use]
    pub fn snapshot_header(&self, key: ReplicaKey, to: &NodeId, state_end: u64) -> Option<SnapshotHeader> {
        let replica = self.replica(key)?;
        let progress = replica.leader()?.followers.get(to)?;
        let ahead = self.config.mistakes.has(Mistake::SnapshotUncommitted);
        let end = if ahead { replica.log.end } else { state_end };
        assert!(ahead || end <= replica.commit, "only committed records are applied");
        Some(SnapshotHeader {
            partition: key.partition,
            epoch: replica.record.epoch,
            uid: progress.uid,
            incarnation: progress.incarnation,
            end,
            epochs: replica.log.epochs.up_to(end),
            time_last: replica.log.time_last,
        })
    }

    /// Handles the end of the transfer of a snapshot to `to`. Until then, nothing else is sent to that
    /// follower. If [`handle_snapshot`](Self::handle_snapshot) returned true on the receiver, `taken` is
    /// the end of the state, and no other snapshot is sent while that one is installed. If the transfer
    /// failed or the snapshot was not needed, `taken` is `None`.
    pub fn handle_snapshot_ended(&mut self, key: ReplicaKey, to: &NodeId, taken: Option<u64>) {
        if let Some(replica) = self.replicas.get_mut(&key.partition).filter(|replica| replica.key == key)
            && let Some(progress) = replica.progress(to)
        {
            progress.end_snapshot(taken);
        }
    }

    /// Handles a chunk that the follower `to` has stored, of a transfer that began at `begun`.
    pub fn handle_snapshot_advanced(&mut self, now: Instant, key: ReplicaKey, to: &NodeId, begun: Instant) {
        let Some(replica) = self.replicas.get_mut(&key.partition).filter(|replica| replica.key == key) else {
            return;
        };
        let Role::Leader(leader) = &mut replica.role else { return };
        // Another leader may be able to commit at once with a replica that needs no snapshot.
        let has_alternative = leader.followers.iter().any(|(node, progress)| {
            !replica.record.in_sync.contains(node)
                && self.topology.is_live(node)
                && !progress.awaits_snapshot()
        });
        if !has_alternative && let Some(progress) = leader.followers.get_mut(to) {
            // Waits about as long as it would take to repeat the copy.
            progress.copying_until = now + now.since(begun).clamp(COPY_GRACE_MIN, COPY_GRACE_MAX);
        }
    }

    /// Returns true if this node should keep leading a partition even if it stalls (rule F6): the only other member
    /// couldn't commit either, and a new epoch would restart a copy that is advancing.
    #[must_use]
    pub fn keeps_leading(&self, now: Instant, partition: PartitionId) -> bool {
        self.replicas.get(&partition).is_some_and(|replica| {
            let needs_both_members = replica.record.in_sync.len() == 2 && replica.record.min_in_sync == 2;
            let mut followers = replica.leader().into_iter().flat_map(|leader| leader.followers.values());
            needs_both_members && followers.any(|progress| now < progress.copying_until)
        })
    }

    /// Returns true while this node leads the partition and `follower` waits for a snapshot. Otherwise, a transfer
    /// can be aborted without a call of [`handle_snapshot_ended`](Self::handle_snapshot_ended).
    #[must_use]
    pub fn awaits_snapshot(&self, key: ReplicaKey, follower: &NodeId) -> bool {
        let progress = self.replica(key).and_then(|replica| replica.leader()?.followers.get(follower));
        progress.is_some_and(FollowerProgress::awaits_snapshot)
    }

    /// Returns the offset of the first applied record that `follower` doesn't have yet. `None` if the
    /// follower has all of them, or if this node doesn't lead the partition.
    #[must_use]
    pub fn first_missing_offset(&self, key: ReplicaKey, follower: &NodeId) -> Option<u64> {
        let replica = self.replica(key)?;
        let matched = replica.leader()?.followers.get(follower)?.matched;
        (matched < replica.applied).then_some(matched)
    }

    /// Marks a replica as damaged (rule D2). It serves nothing any more.
    pub fn handle_damage(&mut self, now: Instant, wall_ms: u64, key: ReplicaKey) {
        self.with_key(now, wall_ms, key, |replica, cx| {
            if !cx.makes(Mistake::DamageIgnored) {
                replica.become_damaged();
            }
            replica.advance(cx);
        });
    }

    /// Handles the completion of an [`Action::Salvage`]. The result means the same as that of
    /// [`handle_snapshot`](Self::handle_snapshot).
    pub fn handle_salvaged(
        &mut self,
        now: Instant,
        wall_ms: u64,
        from: ReplicaKey,
        header: &SnapshotHeader,
    ) -> bool {
        let key = header.receiver();
        let installs =
            self.with_key(now, wall_ms, key, |replica, cx| replica.handle_salvaged(cx, from, header));
        // If the state was unreadable, an even older replica may still have one.
        self.begin_salvages(now, wall_ms);
        installs == Some(true)
    }

    /// Does everything that has become due.
    pub fn handle_timeout(&mut self, now: Instant, wall_ms: u64) {
        while let Some((_, partition)) = self.alarms.first().filter(|(due, _)| *due <= now).copied() {
            self.with(now, wall_ms, partition, |_, _| {});
        }
        for (replica, _) in self.leaving.extract_if(.., |_, due| *due <= now) {
            self.actions.push_back(Action::Remove { replica });
        }
        self.ask_support(now);
    }

    /// Returns the next action to begin, if there is one.
    pub fn poll_action(&mut self) -> Option<Action> {
        let action = self.actions.pop_front()?;
        if let Action::FailRead { read, .. } = &action {
            self.reads.remove(read);
        }
        Some(action)
    }

    /// Returns the time of the next call to [`handle_timeout`](Self::handle_timeout), if one is needed.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let replica = self.alarms.first().map(|(due, _)| *due);
        let removal = self.leaving.values().min().copied();
        [replica, removal, self.support_due()].into_iter().flatten().min()
    }
}

// Requests of clients.
impl Replicas {
    /// Writes to a partition that this node leads. The result follows as `Action::Reply`.
    ///
    /// # Errors
    ///
    /// Returns a [`ProposeError`] if the write was refused. Nothing was written.
    pub fn propose(
        &mut self,
        now: Instant,
        partition: PartitionId,
        write: Write,
    ) -> Result<RequestId, ProposeError> {
        let request = RequestId { number: self.number_next(), partition };
        let epoch = self.topology.partition(partition).map_or(Epoch(0), |record| record.epoch);
        let outcome =
            self.with(now, write.wall_ms, partition, |replica, cx| replica.propose(cx, request, write));
        outcome.unwrap_or(Err(ProposeError::NotLeader { leader: None, epoch })).map(|()| request)
    }

    /// Drops the pending response to a write, because no client waits for it any more. The write may still
    /// take effect.
    pub fn forget_write(&mut self, request: RequestId) {
        if let Some(replica) = self.replicas.get_mut(&request.partition) {
            replica.forget_write(request);
        }
    }

    /// Begins a read. `Action::Serve` follows when the read can be evaluated, or `Action::FailRead` if it
    /// can't be served before `deadline`.
    ///
    /// # Errors
    ///
    /// Returns a [`ReadError`] if this replica can't serve the read or has too many pending reads.
    pub fn read(
        &mut self,
        now: Instant,
        wall_ms: u64,
        partition: PartitionId,
        read: ReadConsistency,
        deadline: Instant,
    ) -> Result<ReadId, ReadError> {
        let id = ReadId(self.number_next());
        if read == ReadConsistency::Linearizable {
            self.read_at.insert(partition, now);
            self.last_read = Some(now);
        }
        // Registered before the read begins, because the read may be served at once.
        self.reads.insert(id, partition);
        let outcome = self
            .with(now, wall_ms, partition, |replica, cx| replica.read(cx, id, read, deadline))
            .unwrap_or(Err(ReadError::NoReplica));
        self.ask_support(now);
        if outcome.is_err() {
            self.reads.remove(&id);
        }
        outcome.map(|()| id)
    }

    /// Decides whether the result of an evaluated read may be returned. Take `now` after the evaluation.
    ///
    /// `passed` is the latest time that the result treats as past although no applied record has reached
    /// it, or zero. The leader commits a record with that time first, so that entries shown as expired stay
    /// expired under the next leader.
    pub fn finish_read(&mut self, now: Instant, wall_ms: u64, read: ReadId, passed: LogTime) -> ReadOutcome {
        let Some(partition) = self.reads.get(&read).copied() else { return ReadOutcome::Gone };
        let outcome = self
            .with(now, wall_ms, partition, |replica, cx| replica.finish_read(cx, read, passed))
            .unwrap_or(ReadOutcome::Gone);
        if outcome != ReadOutcome::Again {
            self.reads.remove(&read);
        }
        outcome
    }

    /// Asks the control plane for another leader of `partition`, repeatedly until there is one. Writes are
    /// refused while a request is pending. If no other replica can lead, writes are accepted again for a
    /// while between two requests.
    pub fn resign(&mut self, now: Instant, wall_ms: u64, partition: PartitionId) {
        self.with(now, wall_ms, partition, Replica::resign);
    }

    /// Returns a number for a request that no shard of this node has used.
    fn number_next(&mut self) -> u64 {
        self.number_last += self.shard.count() as u64;
        self.number_last
    }
}

// Queries.
impl Replicas {
    /// Returns the shard whose partitions this state machine has.
    #[must_use]
    pub fn shard(&self) -> Shard {
        self.shard
    }

    /// Returns the topology that all replicas have adopted.
    #[must_use]
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// Returns the position of a replica's log, for an election (rule F2).
    #[must_use]
    pub fn position(&self, partition: PartitionId) -> Option<Position> {
        self.replicas.get(&partition).map(Replica::position)
    }

    /// Returns true while a replica installs a snapshot (rule T4), or takes over the state of its predecessor (rule D4).
    /// Don't report its position meanwhile, or an election would treat the replica as empty.
    #[must_use]
    pub fn withholds_position(&self, partition: PartitionId) -> bool {
        self.replicas.get(&partition).is_some_and(|replica| {
            replica.predecessor.is_some() || replica.installing.is_some() && !replica.damaged
        })
    }

    /// Returns the status of a replica.
    #[must_use]
    pub fn status(&self, now: Instant, partition: PartitionId) -> Option<ReplicaStatus> {
        let replica = self.replicas.get(&partition)?;
        let cx = self.context(now, 0);
        let role = match &replica.role {
            Role::Follower(_) => RoleStatus::Follower,
            Role::Idle => RoleStatus::Idle,
            Role::Leader(leader) => RoleStatus::Leader {
                active: replica.is_active(),
                leased: replica.has_lease(&cx),
                writable: leader.step_down == StepDown::None,
            },
        };
        Some(ReplicaStatus {
            key: replica.key,
            epoch: replica.record.epoch,
            role,
            log_start: replica.log.start,
            log_end: replica.log.end,
            durable: replica.log.durable,
            commit: replica.commit,
            commit_durable: replica.commit.min(replica.log.durable),
            applied: replica.applied,
            damaged: replica.damaged,
            maximal: replica.maximal().filter(|_| replica.leader().is_some()).cloned().collect(),
        })
    }

    /// Returns the epochs of a replica's log, including those before the start of the log.
    #[must_use]
    pub fn epochs(&self, key: ReplicaKey) -> Option<&EpochIndex> {
        Some(&self.replica(key)?.log.epochs)
    }

    /// Returns the size of all records that the logs keep in memory, in bytes. Checks the running total.
    #[cfg(test)]
    pub(super) fn tails_bytes(&self) -> usize {
        let counted = self.replicas.values().map(|replica| replica.log.tail_bytes).sum();
        assert_eq!(self.tails_bytes, counted);
        counted
    }

    /// Returns the followers of `partition` that don't acknowledge writes at the moment, whether they were
    /// declared dead or not. Empty if this node doesn't lead the partition.
    #[must_use]
    pub fn unavailable_followers(&self, now: Instant, partition: PartitionId) -> Vec<NodeId> {
        let replica = self.replicas.get(&partition);
        replica.map_or_else(Vec::new, |replica| replica.unavailable_followers(&self.context(now, 0)))
    }
}

// Adopting a topology.
impl Replicas {
    fn adopt(&mut self, now: Instant, wall_ms: u64, partition: PartitionId, is_first: bool) {
        let record = self.topology.partitions[partition.index()].clone();
        let placed = record.replica(&self.me).map(|replica| ReplicaKey { partition, uid: replica.uid });
        let here = self.replicas.get(&partition).map(|replica| replica.key);
        if let Some(old) = here.filter(|old| Some(*old) != placed) {
            self.retire(now, wall_ms, old, placed.is_some() && record.leader.is_some());
        }
        let Some(key) = placed else { return };
        let is_new = here != Some(key);
        if is_new {
            // A replica that waits for its removal has an older uid, so it can't be this one.
            let replica = match self.recovered.remove(&key) {
                Some(recovered) => Replica::new(now, key, record.clone(), recovered),
                None => Replica::create(now, key, record.clone()),
            };
            self.replicas.insert(partition, replica);
        }
        self.with(now, wall_ms, partition, |replica, cx| replica.adopt(cx, record, is_first || is_new));
    }

    /// Offers each replica that waits for its removal to its successor, the newest one first (rule D4).
    fn begin_salvages(&mut self, now: Instant, wall_ms: u64) {
        for from in self.leaving.keys().rev().copied().collect::<Vec<_>>() {
            let has_begun =
                self.with(now, wall_ms, from.partition, |replica, cx| replica.begin_salvage(cx, from));
            if has_begun == Some(true) {
                self.leaving.remove(&from);
            }
        }
    }

    /// Retires a replica that is no longer placed on this node.
    fn retire(&mut self, now: Instant, wall_ms: u64, key: ReplicaKey, at_once: bool) {
        self.with_key(now, wall_ms, key, |replica, _| {
            replica.depose();
            replica.respond_to_committed();
            replica.fail_unanswered();
            replica.fail_all_reads();
        });
        let removal_at = now + self.config.removal_grace;
        if let Some(removed) = self.replicas.remove(&key.partition) {
            self.tails_bytes -= removed.log.tail_bytes;
            self.leaving.extend(removed.predecessor.map(|key| (key, removal_at)));
        }
        self.set_alarm(key.partition, None);
        if at_once {
            self.actions.push_back(Action::Remove { replica: key });
        } else {
            self.leaving.insert(key, removal_at);
        }
    }

    fn context(&self, now: Instant, wall_ms: u64) -> Context<'_> {
        Context {
            config: &self.config,
            me: &self.me,
            incarnation: self.incarnation,
            now,
            wall_ms,
            topology: &self.topology,
            support: &self.support,
            windows: &self.windows,
            tail_bytes_max: self.tail_bytes_max(),
        }
    }

    /// Returns the size of records that each replica may keep in memory. If all replicas together keep too
    /// much, each gets an equal part. Only replicas with a pending timeout are counted, because a leader
    /// that keeps records for its followers always has one.
    fn tail_bytes_max(&self) -> usize {
        let Config { tail_bytes_max, tails_bytes_max, .. } = self.config;
        if self.tails_bytes <= tails_bytes_max {
            return tail_bytes_max;
        }
        tail_bytes_max.min(tails_bytes_max / self.timeouts.len().max(1))
    }

    /// Calls `act` on the replica of a partition, if there is one. If this leaves room in the window to another
    /// node, the partitions that wait for room send next.
    fn with<T>(
        &mut self,
        now: Instant,
        wall_ms: u64,
        partition: PartitionId,
        act: impl FnOnce(&mut Replica, &Context<'_>) -> T,
    ) -> Option<T> {
        let (mut act, mut result) = (Some(act), None);
        self.ask(now, wall_ms, partition, &mut |replica, cx| result = act.take().map(|act| act(replica, cx)));
        while let Some(next) = self.windows.next_turn(&self.config) {
            self.ask(now, wall_ms, next, &mut Replica::advance);
        }
        result
    }

    /// Calls `act` at most once. Not generic, so that it is compiled only once.
    fn ask(
        &mut self,
        now: Instant,
        wall_ms: u64,
        partition: PartitionId,
        act: &mut dyn FnMut(&mut Replica, &Context<'_>),
    ) {
        // Takes the whole map out of `self`, so that `self` can be borrowed while a replica is changed. No
        // replica is moved.
        let mut replicas = core::mem::take(&mut self.replicas);
        let alarm = self.timeouts.get(&partition).copied();
        let timeout = replicas.get_mut(&partition).and_then(|replica| {
            let tail_bytes = replica.log.tail_bytes;
            replica.window_usage(&self.config).for_each(|(node, bytes)| self.windows.take_out(node, bytes));
            let cx = self.context(now, wall_ms);
            act(replica, &cx);
            // The timer may be late: handle an expired timeout before the replica returns a new one, or the
            // old one would be lost.
            if alarm.is_some_and(|due| due <= now) {
                replica.handle_timeout(&cx);
            }
            let timeout = replica.poll_timeout(&cx);
            self.actions.extend(replica.update_read_lease(&cx));
            self.actions.append(&mut replica.actions);
            replica.window_usage(&self.config).for_each(|(node, bytes)| self.windows.put_back(node, bytes));
            replica.held_up(&self.config).for_each(|node| self.windows.wait(node, partition));
            self.tails_bytes = self.tails_bytes + replica.log.tail_bytes - tail_bytes;
            timeout
        });
        self.replicas = replicas;
        // Most events postpone the timeout. An alarm that goes off too early is cheaper than moving it each time.
        let is_early_enough =
            alarm.zip(timeout).is_some_and(|(alarm, timeout)| now < alarm && alarm <= timeout);
        if !is_early_enough && alarm != timeout {
            self.set_alarm(partition, timeout);
        }
    }

    fn set_alarm(&mut self, partition: PartitionId, timeout: Option<Instant>) {
        let before = match timeout {
            Some(timeout) => self.timeouts.insert(partition, timeout),
            None => self.timeouts.remove(&partition),
        };
        if before != timeout {
            self.alarms.extend(timeout.map(|timeout| (timeout, partition)));
            if let Some(before) = before {
                self.alarms.remove(&(before, partition));
            }
        }
    }

    fn with_key<T>(
        &mut self,
        now: Instant,
        wall_ms: u64,
        key: ReplicaKey,
        act: impl FnOnce(&mut Replica, &Context<'_>) -> T,
    ) -> Option<T> {
        self.replica(key)?;
        self.with(now, wall_ms, key.partition, act)
    }

    fn replica(&self, key: ReplicaKey) -> Option<&Replica> {
        self.replicas.get(&key.partition).filter(|replica| replica.key == key)
    }
}

// Support.
impl Replicas {
    /// Returns the time of the next request for support. Support is requested only while linearizable reads
    /// arrive (rule L1).
    fn support_due(&self) -> Option<Instant> {
        let due = self.asked_at? + self.config.support / 3;
        (due <= self.last_read? + self.config.support).then_some(due)
    }

    fn ask_support(&mut self, now: Instant) {
        let window = self.config.support;
        if self.asked_at.is_some_and(|asked| now.since(asked) < window / 3) {
            return;
        }
        self.read_at.retain(|_, read_at| now.since(*read_at) <= window);
        if self.read_at.is_empty() {
            // The timer was late: the next read requests support.
            self.asked_at = None;
            return;
        }
        self.asked_at = Some(now);
        let read = self.read_at.keys().filter_map(|partition| self.replicas.get(partition));
        let led = read.filter(|replica| replica.leader().is_some());
        let members: BTreeSet<&NodeId> = led.flat_map(Replica::maximal).collect();
        for to in members.into_iter().filter(|member| **member != self.me).cloned() {
            let (incarnation, sent_at, shard) = (self.incarnation, now.elapsed(), self.shard);
            let message = Message::SupportRequest { incarnation, sent_at, shard };
            self.actions.push_back(Action::Send { to, message });
        }
    }

    /// Continues reads that waited for promises of support.
    fn advance_readers(&mut self, now: Instant, wall_ms: u64) {
        let awaits_support =
            |partition: &&PartitionId| self.replicas.get(partition).is_some_and(Replica::awaits_support);
        let readers: Vec<_> = self.read_at.keys().filter(awaits_support).copied().collect();
        for partition in readers {
            self.with(now, wall_ms, partition, Replica::advance);
        }
    }
}
