//! Leader of a partition: accepts writes, replicates and commits them, responds to clients, changes the
//! in-sync set, and gives up leadership.

mod in_sync;
mod progress;
mod read;
mod step_down;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use self::in_sync::Proposal;
pub(super) use self::progress::FollowerProgress;
pub(super) use self::read::{Barrier, Reads};
pub(super) use self::step_down::StepDown;
use super::action::{Ack, Action, Alarm, FetchToken, ProposeError, RequestId, WriteOutcome};
use super::config::{Config, PAYLOAD_BYTES_MAX, WRITES_MAX};
use super::log_clock::LeaderClock;
use super::message::ReplicaMessageBody;
use super::mistake::Mistake;
use super::record::{LogTime, Operation, Record};
use super::{Context, Replica, Role};
use crate::id::{Epoch, Incarnation, NodeId, ReplicaUid};
use crate::time::Instant;

/// State of a replica while it leads.
///
/// Invariants:
/// - the progress of a follower belongs to this epoch, to the replica's current uid and to the run that
///   attached;
/// - a proposal that was sent is kept until a record with a higher version is known, and so is a handover
///   or a resignation;
/// - until `wait_until`, nothing is committed, proposed, read, handed over or answered.
#[derive(Debug, Default)]
pub(super) struct Leader {
    /// End of the log when this replica was elected (LESO).
    epoch_start: u64,
    pub(super) followers: BTreeMap<NodeId, FollowerProgress>,
    proposal: Option<Proposal>,
    pub(super) step_down: StepDown,
    /// Time before which the leader must stay inactive (rule L3).
    pub(super) wait_until: Instant,
    pub(super) barrier: Barrier,
    /// Time until which the lease of this leader may be published. Set by reads, because the node asks for
    /// support only while there are some.
    publish_until: Instant,
    stamps: LeaderClock,
    /// Writes that wait for a response, by the requested [`Ack`] and in the order of the log.
    writes: [VecDeque<UnansweredWrite>; 3],
    /// End of the log after the latest write of a client.
    writes_end: u64,
    /// Sizes of the uncommitted records, in bytes.
    uncommitted: VecDeque<usize>,
    uncommitted_bytes: usize,
    stall: Stall,
}

/// Write that waits for a response.
#[derive(Debug)]
pub(super) struct UnansweredWrite {
    request: RequestId,
    offset: u64,
}

/// Tracks since when nothing was committed, and how often that was reported.
#[derive(Debug, Default)]
struct Stall {
    since: Instant,
    reports: u32,
}

/// Write request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// Operation to write.
    pub entry: Operation,
    /// Condition for acknowledging the write.
    pub ack: Ack,
    /// Current wall-clock time, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl Leader {
    fn is_quiet(&self, now: Instant) -> bool {
        now < self.wait_until || !self.step_down.accepts_writes()
    }
}

// Beginning and end of leadership.
impl Replica {
    /// Begins to lead after an election (rule F4).
    pub(super) fn lead(&mut self, cx: &Context<'_>) {
        let (stamps, behind_ms) = LeaderClock::new(cx.now, cx.wall_ms, self.log.time(cx.now));
        if let Some(behind_ms) = behind_ms {
            self.raise_alarm(Alarm::ClockBehind { behind_ms });
        }
        self.role = Role::Leader(Box::new(Leader {
            epoch_start: self.log.end,
            wait_until: cx.support.owed(cx, &self.record),
            stamps,
            stall: Stall { since: cx.now, reports: 0 },
            ..Leader::default()
        }));
        self.learn_as_leader(cx);
        self.append_own(cx, Operation::NoOp);
    }

    /// Adopts the record of a partition that this node leads: the first one of its epoch, or a newer version.
    pub(super) fn learn_as_leader(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.proposal = None;
        leader.step_down = leader.step_down.after_version(cx.now + cx.config.drain_pause);
        leader.followers.retain(|node, progress| {
            let uid = self.record.replica(node).map(|replica| replica.uid);
            uid == Some(progress.uid) || uid.is_some() && cx.makes(Mistake::ProgressKeptAcrossUid)
        });
        for replica in self.record.replicas.iter().filter(|replica| replica.node != *cx.me) {
            let entry = leader.followers.entry(replica.node.clone());
            entry.or_insert_with(|| FollowerProgress::new(cx.now, replica.uid)).uid = replica.uid;
        }
        self.ask_anew();
    }

    /// Ends the role of this replica. If it led (rule F7), the writes that it committed stay committed under
    /// any leader. They are answered once they are applied here, so that a planned change of leader causes no
    /// unknown outcomes.
    pub(super) fn depose(&mut self) {
        let Role::Leader(mut leader) = core::mem::replace(&mut self.role, Role::Idle) else { return };
        let writes = &mut leader.writes[Ack::InSync as usize];
        let committed_count = writes.partition_point(|write| write.offset < self.commit);
        self.committed_unanswered.extend(writes.drain(..committed_count));
        self.respond_outcome_unknown(leader.writes.into_iter().flatten());
        self.depose_reads();
    }

    /// Answers the remaining committed writes with an unknown outcome, because nothing is applied here any
    /// more.
    pub(super) fn fail_unanswered(&mut self) {
        let owed = core::mem::take(&mut self.committed_unanswered);
        self.respond_outcome_unknown(owed.into_iter());
    }

    fn respond_outcome_unknown(&mut self, writes: impl Iterator<Item = UnansweredWrite>) {
        self.actions.extend(
            writes.map(|write| Action::Reply { request: write.request, outcome: WriteOutcome::Unknown }),
        );
    }

    /// Answers applied writes that were committed under earlier leaderships of this node.
    pub(super) fn respond_to_committed(&mut self) {
        while let Some(write) = self.committed_unanswered.pop_front_if(|write| write.offset < self.applied) {
            let epoch = self.log.epochs.before(write.offset + 1);
            let outcome = WriteOutcome::Done { epoch, offset: write.offset };
            self.actions.push_back(Action::Reply { request: write.request, outcome });
        }
    }
}

// Writes.
impl Replica {
    /// Accepts a write (rules W1 to W3). The response follows as `Action::Reply`.
    pub(super) fn propose(
        &mut self,
        cx: &Context<'_>,
        request: RequestId,
        write: Write,
    ) -> Result<(), ProposeError> {
        self.check_write(cx, &write)?;
        let offset = self.log.end;
        self.append_own(cx, write.entry);
        if let Role::Leader(leader) = &mut self.role {
            leader.writes[write.ack as usize].push_back(UnansweredWrite { request, offset });
            leader.writes_end = self.log.end;
        }
        self.advance(cx);
        Ok(())
    }

    fn check_write(&self, cx: &Context<'_>, write: &Write) -> Result<(), ProposeError> {
        let Role::Leader(leader) = &self.role else {
            return Err(ProposeError::NotLeader { leader: self.known_leader(cx), epoch: self.record.epoch });
        };
        if let Operation::Write { payload, .. } = &write.entry
            && payload.len() > PAYLOAD_BYTES_MAX
        {
            return Err(ProposeError::TooLarge { bytes: payload.len(), limit: PAYLOAD_BYTES_MAX });
        }
        if write.entry == Operation::OpenSession && write.ack == Ack::Leader {
            return Err(ProposeError::SessionNeedsInSync);
        }
        if !leader.step_down.accepts_writes() {
            return Err(ProposeError::HandingOver);
        }
        let pending = leader.writes.iter().chain([&self.committed_unanswered]);
        let is_full = pending.map(VecDeque::len).sum::<usize>() >= WRITES_MAX;
        if is_full || leader.uncommitted_bytes >= cx.config.uncommitted_bytes_max {
            return Err(ProposeError::Overloaded);
        }
        match write.ack {
            Ack::Leader => Ok(()),
            Ack::All
                if leader.followers.iter().any(|(node, progress)| is_unavailable(cx, node, progress)) =>
            {
                Err(ProposeError::NotAllReplicas)
            }
            Ack::All | Ack::InSync if self.is_stuck(cx, leader) => Err(ProposeError::NotEnoughReplicas),
            Ack::All | Ack::InSync => Ok(()),
        }
    }

    /// Returns true if members make no progress and can't be removed from the in-sync set, because too few
    /// would be left. A new write would not be committed then.
    fn is_stuck(&self, cx: &Context<'_>, leader: &Leader) -> bool {
        let lags = |member: &NodeId| leader.followers.get(member).is_some_and(|follower| follower.lags(cx));
        let healthy = self.record.in_sync.iter().filter(|member| !lags(member)).count();
        healthy < self.record.min_in_sync as usize
    }

    pub(super) fn append_own(&mut self, cx: &Context<'_>, entry: Operation) {
        let Role::Leader(leader) = &mut self.role else { return };
        if self.commit == self.log.end {
            leader.stall.since = cx.now;
        }
        let time = if cx.makes(Mistake::StampBackwards) {
            LogTime(cx.wall_ms)
        } else {
            leader.stamps.stamp(cx.now, cx.wall_ms, self.log.time_last)
        };
        let record = Record { epoch: self.record.epoch, time, entry };
        leader.uncommitted_bytes += record.bytes();
        leader.uncommitted.push_back(record.bytes());
        self.log.push(cx.now, record);
    }
}

// Replication to followers.
impl Replica {
    /// Handles the request of a follower to compare its log (rule T2), which ends at `log_end` in `last_epoch`.
    pub(super) fn handle_attach(
        &mut self,
        cx: &Context<'_>,
        from: &Peer<'_>,
        log_end: u64,
        last_epoch: Epoch,
    ) {
        let (log_start, own_end) = (self.log.start, self.log.end);
        let (epoch, epoch_end) = self.log.epochs.end_of(last_epoch, own_end);
        let end = epoch_end.min(log_end);
        let matches =
            epoch == last_epoch && end == log_end || cx.makes(Mistake::AttachUnchecked) && log_end <= own_end;
        let Some(progress) = self.progress(from.node) else { return };
        if from.incarnation < progress.incarnation {
            return;
        }
        if !matches {
            return self.send(from, ReplicaMessageBody::Diverge { epoch, end, log_end, last_epoch });
        }
        if !progress.is_late(from.incarnation, log_end) {
            progress.attach(cx, from.incarnation, log_end, log_start);
        }
    }

    /// Handles the report of a follower that this leader lacks committed records, up to one of `commit_epoch` (rule D5).
    pub(super) fn handle_conflict(&mut self, from: &Peer<'_>, commit_epoch: Epoch) {
        if self.log.epochs.before(self.commit) > commit_epoch {
            return self.send(from, ReplicaMessageBody::Superseded);
        }
        self.raise_alarm(Alarm::LeaderOutdated { follower: from.node.clone() });
        self.become_damaged();
    }

    pub(super) fn send_records(&mut self, cx: &Context<'_>, to: &NodeId, start: u64, records: Vec<Record>) {
        let (previous_epoch, commit) = (self.log.epochs.before(start), self.commit);
        let Some(progress) = self.progress(to) else { return };
        progress.note_sent(cx.now, start, &records, commit);
        let peer = Peer { node: to, uid: progress.uid, incarnation: progress.incarnation };
        self.send(&peer, ReplicaMessageBody::Append { start, previous_epoch, records, commit });
    }

    /// Sends a snapshot to a follower, because the log no longer has the records that the follower needs
    /// next (rule T4). Also sends a message without records. The follower's response reports its position,
    /// in case an earlier acknowledgement was lost.
    pub(super) fn replace_log(&mut self, cx: &Context<'_>, follower: &NodeId) {
        let commit = self.commit;
        let Some(progress) = self.progress(follower) else { return };
        progress.await_snapshot(cx.now);
        let start = progress.matched;
        let peer = Peer { node: follower, uid: progress.uid, incarnation: progress.incarnation };
        let previous_epoch = self.log.epochs.before(start);
        self.send(&peer, ReplicaMessageBody::Append { start, previous_epoch, records: Vec::new(), commit });
        let (replica, to) = (self.key, follower.clone());
        self.actions.push_back(Action::SendSnapshot { replica, to });
    }

    /// Sends every attached follower the records that it lacks, as far as the windows of the follower and
    /// of its node allow (rule W4).
    fn stream(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let room_if_behind = |(node, progress): (&NodeId, &mut FollowerProgress)| {
            progress.resend_if_due(cx);
            progress.next_start(cx, self.log.end, self.commit, true)?;
            Some((node.clone(), cx.windows.room(cx.config, node, progress.window_used(cx.config))))
        };
        // Usually no follower lacks anything, and the vector stays empty.
        let followers: Vec<(NodeId, usize)> =
            leader.followers.iter_mut().filter_map(room_if_behind).collect();
        for (follower, mut room) in followers {
            while let Some(sent_bytes) = self.stream_to(cx, &follower, room) {
                room = room.saturating_sub(sent_bytes);
            }
        }
    }

    /// Sends one message with up to `room` bytes of records, but with at least one record. Without room,
    /// the message has no records. Returns the size of the records, or `None` if there was nothing to send.
    fn stream_to(&mut self, cx: &Context<'_>, follower: &NodeId, room: usize) -> Option<usize> {
        let (end, commit) = (self.log.end, self.commit);
        let start = self.progress(follower)?.next_start(cx, end, commit, room > 0)?;
        let bytes_max = cx.config.batch_bytes.min(room);
        let records = if room > 0 { self.log.records(start..end, bytes_max) } else { Some(Vec::new()) };
        let Some(records) = records else {
            self.fetch_for(cx, follower, start);
            return None;
        };
        let sent_bytes = records.iter().map(Record::bytes).sum();
        self.send_records(cx, follower, start, records);
        Some(sent_bytes)
    }

    /// Reads records from the disk that a follower needs next and that are no longer in memory.
    fn fetch_for(&mut self, cx: &Context<'_>, follower: &NodeId, start: u64) {
        if start < self.log.start {
            return self.replace_log(cx, follower);
        }
        let Some(progress) = self.progress(follower) else { return };
        progress.is_fetching = true;
        let (incarnation, epoch) = (progress.incarnation, self.record.epoch);
        let token = FetchToken::Stream { follower: follower.clone(), incarnation, epoch };
        let (replica, bytes_max) = (self.key, cx.config.batch_bytes);
        let range = start..self.log.end.min(self.log.remembered());
        self.actions.push_back(Action::Fetch { replica, token, range, bytes_max });
    }

    /// Returns the size of the records in flight to each follower, in bytes.
    pub(super) fn window_usage(&self, config: &Config) -> impl Iterator<Item = (&NodeId, usize)> {
        self.followers().map(|(node, progress)| (node, progress.window_used(config)))
    }

    /// Returns the followers for which there are records that wait for room in the window.
    pub(super) fn held_up(&self, config: &Config) -> impl Iterator<Item = &NodeId> {
        let end = self.log.end;
        let followers = self.followers().filter(move |(_, progress)| progress.wants_records(config, end));
        followers.map(|(node, _)| node)
    }

    /// Returns the state of the leader, if this replica leads.
    pub(super) fn leader(&self) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.role { Some(leader) } else { None }
    }

    /// Returns the progress of all followers, if this replica leads.
    pub(super) fn followers(&self) -> impl Iterator<Item = (&NodeId, &FollowerProgress)> {
        self.leader().into_iter().flat_map(|leader| &leader.followers)
    }

    /// Returns the progress of a follower, if this replica leads.
    pub(super) fn progress(&mut self, follower: &NodeId) -> Option<&mut FollowerProgress> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.followers.get_mut(follower)
    }

    /// Sends a message to a follower.
    pub(super) fn send(&mut self, to: &Peer<'_>, body: ReplicaMessageBody) {
        let message = self.message(to.uid, to.incarnation, body);
        self.actions.push_back(Action::Send { to: to.node.clone(), message });
    }
}

// Commits and responses.
impl Replica {
    /// Does everything that a leader may have to do after an event.
    pub(super) fn advance_leader(&mut self, cx: &Context<'_>) {
        self.move_commit(cx);
        self.change_in_sync(cx);
        self.advance_step_down(cx);
        self.stream(cx);
        self.answer(cx);
        self.report_stall(cx);
    }

    /// Returns the maximal in-sync set: the members of the current and of the proposed in-sync set.
    pub(super) fn maximal(&self) -> impl Iterator<Item = &NodeId> {
        let proposal = self.leader().and_then(|leader| leader.proposal.as_ref());
        let in_sync = &self.record.in_sync;
        let proposed = proposal.into_iter().flat_map(|proposal| &proposal.sent.in_sync);
        in_sync.iter().chain(proposed.filter(|member| !in_sync.contains(*member)))
    }

    /// Returns the members of the maximal in-sync set except this node. If the rule of `forgetting` is
    /// disabled, only members of the current in-sync set.
    pub(super) fn others(&self, cx: &Context<'_>, forgetting: Mistake) -> impl Iterator<Item = &NodeId> {
        let in_sync_only = cx.makes(forgetting);
        self.maximal()
            .filter(|member| *member != cx.me)
            .filter(move |member| !in_sync_only || self.record.in_sync.contains(*member))
    }

    /// Advances the commit offset (rule W6, second part).
    fn move_commit(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        let waits = cx.now < leader.wait_until && !cx.makes(Mistake::CommitWhileWaiting);
        let is_enough = self.record.in_sync.len() >= self.record.min_in_sync as usize;
        let reached = self.reached(cx, leader);
        if waits || leader.step_down.is_silent() || !is_enough || reached <= self.commit {
            return;
        }
        self.commit_to(cx.now, reached);
        let Role::Leader(leader) = &mut self.role else { return };
        let first_uncommitted = self.log.end - leader.uncommitted.len() as u64;
        for _ in first_uncommitted..reached {
            leader.uncommitted_bytes -= leader.uncommitted.pop_front().unwrap_or(0);
        }
        leader.stall = Stall { since: cx.now, reports: 0 };
    }

    /// Returns the offset up to which all required members have the log on disk.
    fn reached(&self, cx: &Context<'_>, leader: &Leader) -> u64 {
        let own = if cx.makes(Mistake::CommitOwnUnsynced) { self.log.end } else { self.log.durable };
        let others = self
            .others(cx, Mistake::CommitByInSync)
            .map(|member| leader.followers.get(member).map_or(0, |progress| progress.matched));
        if cx.makes(Mistake::CommitByMajority) || cx.makes(Mistake::CommitByAnyMember) {
            let mut ends: Vec<u64> = others.chain([own]).collect();
            ends.sort_unstable();
            let count = if cx.makes(Mistake::CommitByMajority) { ends.len().div_ceil(2) } else { ends.len() };
            return ends[count - 1];
        }
        others.fold(own, u64::min)
    }

    /// Returns true if the leader has committed a record of its own epoch.
    pub(super) fn is_active(&self) -> bool {
        self.leader().is_some_and(|leader| self.commit > leader.epoch_start)
    }

    /// Responds to writes (rule W7). A leader that has handed over continues to respond, because the
    /// answered writes are committed.
    fn answer(&mut self, cx: &Context<'_>) {
        let (durable, applied, epoch) = (self.log.durable, self.applied, self.record.epoch);
        let Role::Leader(leader) = &mut self.role else { return };
        if cx.now < leader.wait_until {
            return;
        }
        let all = leader.followers.values().map(|progress| progress.matched).fold(applied, u64::min);
        let quorum = if cx.makes(Mistake::ReplyBeforeCommit) { applied.max(durable) } else { applied };
        let own = if cx.makes(Mistake::LeaderAckBeforeDurable) { self.log.end } else { durable };
        for (ack, end) in [(Ack::All, all), (Ack::Leader, own), (Ack::InSync, quorum)] {
            while let Some(write) = leader.writes[ack as usize].pop_front_if(|write| write.offset < end) {
                let outcome = WriteOutcome::Done { epoch, offset: write.offset };
                self.actions.push_back(Action::Reply { request: write.request, outcome });
            }
        }
    }

    /// Drops the pending response to a write.
    pub(super) fn forget_write(&mut self, request: RequestId) {
        self.committed_unanswered.retain(|write| write.request != request);
        if let Role::Leader(leader) = &mut self.role {
            leader.writes.iter_mut().for_each(|writes| writes.retain(|write| write.request != request));
        }
    }

    /// Returns the lowest offset from which live followers still need records, which should be kept in
    /// memory.
    pub(super) fn needed_by_followers(&self, cx: &Context<'_>) -> u64 {
        let here =
            self.followers().filter(|(node, progress)| progress.is_attached && cx.topology.is_live(node));
        here.map(|(_, progress)| progress.matched).fold(self.log.end, u64::min)
    }

    /// Returns the next time at which the leader has something to do.
    pub(super) fn poll_leader(&self, cx: &Context<'_>) -> Option<Instant> {
        let leader = self.leader()?;
        let progress = leader.followers.values().flat_map(|progress| progress.timeouts(cx));
        let own = [
            Some(leader.wait_until),
            leader.proposal.as_ref().map(|proposal| proposal.resend_at),
            leader.step_down.timeout(cx),
            leader.barrier.timeout(cx),
            self.stall_timeout(cx, leader),
        ];
        progress.chain(own.into_iter().flatten()).filter(|time| *time > cx.now).min()
    }

    /// Returns the followers that are currently unavailable.
    pub(super) fn unavailable_followers(&self, cx: &Context<'_>) -> Vec<NodeId> {
        let unavailable = self.followers().filter(|(node, progress)| is_unavailable(cx, node, progress));
        unavailable.map(|(node, _)| node.clone()).collect()
    }

    /// Returns the leader, if known and if it isn't this node.
    pub(super) fn known_leader(&self, cx: &Context<'_>) -> Option<NodeId> {
        self.record.leader.clone().filter(|leader| leader != cx.me)
    }
}

/// Returns true if a follower is unavailable: it has not attached, makes no progress, or is declared dead.
fn is_unavailable(cx: &Context<'_>, node: &NodeId, progress: &FollowerProgress) -> bool {
    !progress.is_attached || progress.lags(cx) || !cx.topology.is_live(node)
}

/// Follower, as identified in messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer<'a> {
    pub(super) node: &'a NodeId,
    pub(super) uid: ReplicaUid,
    pub(super) incarnation: Incarnation,
}
