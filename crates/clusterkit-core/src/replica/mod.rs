//! Replication of partitions: writes, replication to followers, commits, reads and changes of the in-sync
//! set.
//!
//! [`Replicas`] is the state machine for all replicas of one node. Its inputs are topologies, messages from
//! other nodes, completed disk operations, and requests of clients. Its outputs are [`Action`]s: write to a
//! log, send a message, apply records, answer a request, send a request to the control plane.
//!
//! The control plane owns the configuration of a partition, and the leader owns the log. A record is
//! committed when every member of the maximal in-sync set (the current set and a proposed one) has the
//! record on disk. The protocol is based on PacificA, on Kafka's in-sync set (KIP-966), on the detection of
//! diverged logs by epoch (KIP-101 and KIP-279), and on leases backed by promises between nodes. Rule ids
//! in comments (W5, T3, ..) refer to the rules of this protocol; see docs/protocol.md.
//!
//! There is one state machine per node, or per [`Shard`] of a node, not one per partition: its partitions
//! adopt a topology at the same time, so that one promise of support can cover all of them (rules L3, L7).
//!
//! | module | responsibility |
//! | --- | --- |
//! | `host` | adopts topologies, grants support, passes messages to replicas |
//! | `leader` | writes, replication to followers, commits, responses, in-sync set, end of leadership, reads |
//! | `follower` | attaching to a leader, taking records, truncation, snapshots |
//! | `log` | end of the log, durable part of the log, newest records |
//! | `support` | promises of support between nodes |
//! | `shard` | divides the partitions of a node among several state machines |
//! | `window` | limits the data in flight to each node; partitions take turns |
//! | `session` | applies each client request at most once |
//! | `log_clock` | timestamps of records |

mod action;
mod config;
mod follower;
mod host;
mod leader;
mod log;
mod log_clock;
mod message;
mod mistake;
mod record;
mod salvage;
#[cfg(test)]
mod scenarios;
mod session;
mod session_pool;
mod shard;
mod support;
mod window;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use self::action::{
    Ack, Action, Alarm, ControlPlaneRequest, FetchToken, LogChange, ProposeError, ReadConsistency, ReadError,
    ReadId, ReadLease, ReadMetadata, ReadOutcome, ReplicaKey, RequestId, WriteOutcome,
};
pub use self::config::{Config, PAYLOAD_BYTES_MAX, READS_MAX, SUPPORT_MAX, WRITES_MAX};
use self::follower::Follower;
pub use self::host::{RecoveredReplica, ReplicaStatus, Replicas, RoleStatus};
pub use self::leader::Write;
use self::leader::{Leader, Peer, Reads, UnansweredWrite};
use self::log::Log;
pub use self::log::LogChangeId;
use self::log_clock::follower_time;
pub use self::message::{Message, ReplicaMessage, ReplicaMessageBody, SnapshotHeader};
pub use self::mistake::{DisabledRules, Mistake};
pub use self::record::{
    EPOCHS_MAX, EpochIndex, LogTime, Operation, RECORD_BYTES, Record, SessionId, SessionRequest,
};
pub use self::session::{
    SESSIONS_ENDED_MAX, SessionChanges, SessionConfig, SessionDecision, SessionRow, Sessions,
};
pub use self::session_pool::{AcquireResult, SESSION_WINDOW, SessionPool};
pub use self::shard::{SHARDS_MAX, Shard};
use self::support::Support;
use self::window::SendWindows;
use crate::handoff::Position;
use crate::id::{Incarnation, NodeId, ReplicaUid};
use crate::time::Instant;
use crate::topology::{Partition, Topology};

/// Environment that a replica gets with every event.
struct Context<'a> {
    config: &'a Config,
    me: &'a NodeId,
    /// Incarnation of the current run of this node.
    incarnation: Incarnation,
    now: Instant,
    wall_ms: u64,
    topology: &'a Topology,
    support: &'a Support,
    windows: &'a SendWindows,
    /// Maximum size of the records that the replica may keep in memory for slow followers, in bytes.
    tail_bytes_max: usize,
}

impl Context<'_> {
    /// Returns true if a test makes this mistake on purpose.
    fn makes(&self, mistake: Mistake) -> bool {
        self.config.mistakes.has(mistake)
    }
}

/// Replica of a partition.
///
/// Invariants:
/// - `applied <= commit <= log.end`, and records below `commit` are never truncated;
/// - at most one batch is being applied at a time;
/// - a damaged replica has no role.
#[derive(Debug)]
struct Replica {
    key: ReplicaKey,
    /// Record of the partition in the adopted topology.
    record: Arc<Partition>,
    log: Log,
    commit: u64,
    /// Timestamp of the last record that was committed in this run, and the time at which this replica
    /// learned of the commit.
    time_committed: (LogTime, Instant),
    applied: u64,
    /// Offset up to which an earlier run or an earlier replica of this node may have shown records to readers: the end of the
    /// log at the start, or when the replica first joined the in-sync set.
    shown_max: u64,
    /// True if the replica has been an untainted member of the in-sync set in this run.
    was_electable: bool,
    /// End of the batch that is being applied, or that is being fetched in order to be applied.
    applying: Option<u64>,
    is_fetching: bool,
    /// Log operation that installs a snapshot. Nothing is applied or served until it is durable.
    installing: Option<LogChangeId>,
    /// Replaced replica whose state is being copied to this one (rule D4).
    predecessor: Option<ReplicaKey>,
    damaged: bool,
    /// Time at which a damaged replica that is leader tells the control plane again that it can't lead.
    resign_at: Instant,
    role: Role,
    reads: Reads,
    /// The published lease. It may have expired.
    read_lease: Option<ReadLease>,
    /// Writes that this node committed while it led, and that still have to be applied and answered.
    committed_unanswered: VecDeque<UnansweredWrite>,
    actions: VecDeque<Action>,
}

/// Role of a replica in its partition.
#[derive(Debug)]
enum Role {
    Follower(Follower),
    /// There is no leader, or the replica is damaged.
    Idle,
    Leader(Box<Leader>),
}

impl Replica {
    fn new(now: Instant, key: ReplicaKey, record: Arc<Partition>, recovered: RecoveredReplica) -> Self {
        let range = recovered.log_start..recovered.log_end;
        let mut replica = Self {
            key,
            record,
            commit: recovered.commit.max(recovered.applied).min(recovered.log_end),
            time_committed: (LogTime(0), now),
            applied: recovered.applied.min(recovered.log_end),
            shown_max: recovered.log_end,
            was_electable: false,
            damaged: recovered.is_damaged(),
            log: Log::new(now, range, recovered.epochs, recovered.time_last),
            applying: None,
            is_fetching: false,
            installing: None,
            predecessor: None,
            resign_at: Instant::ORIGIN,
            role: Role::Idle,
            reads: Reads::default(),
            read_lease: None,
            committed_unanswered: VecDeque::new(),
            actions: VecDeque::new(),
        };
        if replica.damaged {
            replica.raise_alarm(Alarm::Damaged);
        }
        replica
    }

    /// Creates an empty replica and requests the creation of its log.
    fn create(now: Instant, key: ReplicaKey, record: Arc<Partition>) -> Self {
        let mut replica = Self::new(now, key, record, RecoveredReplica::default());
        let op = replica.log.reset(Log::new(now, 0..0, EpochIndex::default(), LogTime(0)));
        replica.actions.push_back(Action::Log { replica: key, op, change: LogChange::Create });
        replica
    }

    /// Adopts a new configuration of the partition. `is_first` is true for a new replica and for the first
    /// topology after a start: then there is no earlier role to continue.
    fn adopt(&mut self, cx: &Context<'_>, record: Arc<Partition>, is_first: bool) {
        let before = core::mem::replace(&mut self.record, record);
        if !self.was_electable && self.record.is_electable(cx.me) {
            self.was_electable = true;
            self.shown_max = self.shown_max.max(self.log.end);
        }
        if self.record.leader.is_some() && self.installing.is_none() {
            self.remove_predecessor();
        }
        let is_leader = self.record.is_led_by(cx.me);
        let same_epoch = self.record.epoch == before.epoch && !is_first;
        if self.leader().is_some() && is_leader && same_epoch {
            self.learn_as_leader(cx);
        } else if !(same_epoch && self.record.leader == before.leader) {
            self.depose();
            match self.record.leader.clone() {
                _ if self.damaged => {}
                Some(_) if is_leader && !same_epoch => self.lead(cx),
                Some(leader) if !is_leader => self.follow(cx, leader),
                _ => {}
            }
        }
        // A resignation that was sent before refers to an older version of the record, so send it again at
        // once.
        self.resign_at = cx.now;
        self.advance(cx);
    }

    /// Does everything that may have become possible after an event.
    fn advance(&mut self, cx: &Context<'_>) {
        match &self.role {
            Role::Follower(_) => self.advance_follower(cx),
            Role::Idle => self.decline_to_lead(cx),
            Role::Leader(_) => self.advance_leader(cx),
        }
        self.respond_to_committed();
        self.advance_apply(cx);
        self.advance_reads(cx);
        self.flush_log();
        self.log.trim(self.needed_by_followers(cx).min(self.applied), cx.tail_bytes_max);
    }

    /// If the replica is damaged but named as leader, asks the control plane for another leader, again and
    /// again until there is one.
    fn decline_to_lead(&mut self, cx: &Context<'_>) {
        if self.is_unfit_leader(cx) && self.resign_at <= cx.now {
            self.resign_at = cx.now + cx.config.drain_pause;
            self.request_other_leader();
        }
    }

    fn is_unfit_leader(&self, cx: &Context<'_>) -> bool {
        self.damaged && self.record.is_led_by(cx.me)
    }

    fn flush_log(&mut self) {
        if let Some((op, first, records)) = self.log.take_unwritten() {
            let change = LogChange::Append { first, records };
            self.actions.push_back(Action::Log { replica: self.key, op, change });
        }
    }

    fn handle_timeout(&mut self, cx: &Context<'_>) {
        self.expire_reads(cx.now);
        self.advance(cx);
    }

    fn poll_timeout(&self, cx: &Context<'_>) -> Option<Instant> {
        let role = match &self.role {
            Role::Follower(_) => self.poll_follower(),
            Role::Idle => self.is_unfit_leader(cx).then_some(self.resign_at),
            Role::Leader(_) => self.poll_leader(cx),
        };
        [role, self.reads.timeout()].into_iter().flatten().filter(|time| *time > cx.now).min()
    }

    fn handle_durable(&mut self, cx: &Context<'_>, op: LogChangeId) {
        self.log.handle_durable(op);
        if self.installing.take_if(|awaited| *awaited <= op).is_some() {
            self.applied = self.commit;
            self.note_installed();
            self.remove_predecessor();
        }
        self.advance(cx);
    }

    fn position(&self) -> Position {
        let log_end = self.log.durable;
        Position { last_epoch: self.log.epochs.before(log_end), log_end, damaged: self.damaged }
    }
}

// Applying records (rule W8).
impl Replica {
    /// Advances the commit offset to `end`.
    fn commit_to(&mut self, now: Instant, end: u64) {
        if end <= self.commit {
            return;
        }
        self.commit = end;
        let (last, heard_at) = self.time_committed;
        // The record may have been written long ago, and readers may have seen later times since.
        if let Some(time) = self.log.time_of(end - 1)
            && time > follower_time(now, last, heard_at)
        {
            self.time_committed = (time, now);
        }
    }

    fn advance_apply(&mut self, cx: &Context<'_>) {
        // Only records that are durable on this disk are applied, so that the state is never ahead of the
        // log after a crash.
        let to = if cx.makes(Mistake::ApplyUncommitted) {
            self.log.end
        } else {
            self.commit.min(self.log.durable)
        };
        if self.damaged || self.applying.is_some() || self.installing.is_some() || self.applied >= to {
            return;
        }
        let (range, bytes_max) = (self.applied..to, cx.config.batch_bytes);
        match self.log.records(range.clone(), bytes_max) {
            Some(records) => self.apply(records),
            None => {
                self.applying = Some(to);
                self.is_fetching = true;
                let (replica, token) = (self.key, FetchToken::Apply);
                let range = range.start..to.min(self.log.remembered());
                self.actions.push_back(Action::Fetch { replica, token, range, bytes_max });
            }
        }
    }

    fn apply(&mut self, records: Vec<Record>) {
        let first = self.applied;
        self.applying = Some(first + records.len() as u64);
        self.actions.push_back(Action::Apply { replica: self.key, first, records });
    }

    fn handle_applied(&mut self, cx: &Context<'_>, end: u64) {
        // A report from before a snapshot ends below `applied`.
        if self.applying.is_some_and(|to| self.applied < end && end <= to) && !self.is_fetching {
            self.applying.take_if(|to| *to == end);
            self.applied = end;
            self.report_applied(cx);
            self.advance(cx);
        }
    }

    /// Handles records that were read from the disk.
    fn handle_fetched(&mut self, cx: &Context<'_>, token: FetchToken, first: u64, records: Vec<Record>) {
        match token {
            FetchToken::Apply if self.is_fetching && first == self.applied => {
                self.is_fetching = false;
                if records.is_empty() {
                    self.become_damaged();
                } else {
                    self.apply(records);
                }
            }
            FetchToken::Stream { follower, incarnation, epoch } if epoch == self.record.epoch => {
                let progress = self.progress(&follower);
                let is_awaited = progress.is_some_and(|progress| progress.end_fetch(first, incarnation));
                if is_awaited && records.is_empty() {
                    self.replace_log(cx, &follower);
                } else if is_awaited {
                    self.send_records(cx, &follower, first, records);
                }
            }
            _ => {}
        }
        self.advance(cx);
    }
}

// Messages.
impl Replica {
    fn message(&self, uid: ReplicaUid, incarnation: Incarnation, body: ReplicaMessageBody) -> Message {
        let (partition, epoch) = (self.key.partition, self.record.epoch);
        Message::Replica(ReplicaMessage { partition, epoch, uid, incarnation, body })
    }

    /// Handles a message of the epoch that this replica knows.
    fn handle_message(&mut self, cx: &Context<'_>, from: &NodeId, message: ReplicaMessage) {
        let peer = Peer { node: from, uid: message.uid, incarnation: message.incarnation };
        let anybody = cx.makes(Mistake::UidUnchecked);
        let of_me = (message.uid == self.key.uid || anybody) && message.incarnation == cx.incarnation;
        let of_peer = self.record.replica(from).is_some_and(|replica| replica.uid == message.uid || anybody);
        match message.body {
            ReplicaMessageBody::Attach { log_end, last_epoch } if of_peer => {
                self.handle_attach(cx, &peer, log_end, last_epoch);
            }
            ReplicaMessageBody::Ack { durable, commit } if of_peer => {
                let durable = durable.min(self.log.end);
                if let Some(progress) = self.progress(from) {
                    progress.handle_ack(cx, &peer, durable, commit);
                }
            }
            ReplicaMessageBody::Append { start, previous_epoch, records, commit } if of_me => {
                self.handle_append(cx, start, previous_epoch, records, commit);
            }
            ReplicaMessageBody::Diverge { epoch, end, log_end, last_epoch } if of_me => {
                self.handle_diverge(cx, epoch, end, log_end, last_epoch);
            }
            ReplicaMessageBody::Conflict { commit_epoch } if of_peer && self.leader().is_some() => {
                self.handle_conflict(&peer, commit_epoch);
            }
            ReplicaMessageBody::Superseded if of_me && !self.damaged => {
                self.raise_alarm(Alarm::CommittedRecordsLost);
                self.become_damaged();
            }
            // Confirms that this replica still follows the leader (rule L5).
            ReplicaMessageBody::Barrier { round } if !self.damaged => {
                self.send(&peer, ReplicaMessageBody::BarrierAck { round });
            }
            ReplicaMessageBody::BarrierAck { round } => self.handle_barrier_ack(cx, from, round),
            _ => return,
        }
        self.advance(cx);
    }
}
