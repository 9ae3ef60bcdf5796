//! The task that owns the replicas of one shard: it passes events to the [`Replicas`] state machine and carries out
//! its actions.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit::hooks::Context;
use clusterkit::messages::Lane;
use clusterkit::net::BoxFuture;
use clusterkit::{ClusterKit, TopologyWatch};
use clusterkit_core::handoff::Position;
use clusterkit_core::id::{Epoch, NodeId, PartitionId, PartitionVersion};
use clusterkit_core::replica::{
    Ack, Action, Alarm, ControlPlaneRequest, LogTime, Message, ProposeError, ReadConsistency, ReadError,
    ReadId, ReadMetadata, ReadOutcome, ReplicaKey, ReplicaStatus, Replicas, RequestId, RoleStatus,
    SnapshotHeader, Write, WriteOutcome,
};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;
use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;
use tokio_util::sync::DropGuard;

use crate::control_plane;
use crate::copies::ReceivedBytes;
use crate::error::{QueryError, WriteError};
use crate::lagging::{FollowerKey, LaggingFollowers};
use crate::limits::{
    CLOCK_WARNING_PAUSE, CONTROL_CALLS_MAX, NOTICE_BYTES_MAX, RESULTS_MAX, SWEEP_EVERY, TURN_MAX,
};
use crate::notice::Notice;
use crate::options::{QueryResponse, WriteResponse};
use crate::shards::Inbox;
use crate::shared::Shared;
use crate::snapshots;
use crate::space::DiskSpaces;
use crate::storage::{
    ApplyResult, Batch, DiskSpace, KeptTail, LogInput, QUEUED_BYTES_MAX, QueryResult, QueuedQuery,
    StateInput, StorageEvent, StorageHandles,
};

/// Inputs of the engine, besides topologies and events of the storage.
#[derive(Debug)]
pub(crate) enum Input {
    /// Replies `true` once this node leads the partition under this epoch and has committed a record in it.
    /// Replies `false` once a newer epoch has begun.
    AwaitActive(PendingActivation),
    /// Replies once the engine has adopted this version of the partition's record, or a later one.
    AwaitAdopted { partition: PartitionId, version: PartitionVersion, reply: oneshot::Sender<()> },
    /// Asks for the progress of the copy that this node is making.
    Copied { partition: PartitionId, reply: oneshot::Sender<Option<CatchUpProgress>> },
    /// Messages from another node, in order.
    Messages { from: NodeId, messages: Vec<Message> },
    /// Asks for the log position of a replica. The reply waits for the end of an installation or a salvage (rules T4, D4).
    Position { partition: PartitionId, reply: oneshot::Sender<Option<Position>> },
    /// A write of a client.
    Propose { partition: PartitionId, write: Write, reply: WriteReply },
    /// A query of a client.
    Read { partition: PartitionId, read: ReadRequest, reply: ReadReply },
    /// Asks this node's replica to give up the leadership.
    Resign { partition: PartitionId },
    /// A follower has stored another chunk of a snapshot.
    SnapshotAdvanced { key: ReplicaKey, to: NodeId, begun: Instant },
    /// Asks for the header to send with a snapshot of a replica that ends at `end`. The log keeps the records
    /// from `end` on.
    SnapshotHeader {
        key: ReplicaKey,
        to: NodeId,
        end: u64,
        tail: KeptTail,
        reply: oneshot::Sender<Option<SnapshotHeader>>,
    },
    /// Another node wants to send a snapshot. Replies `true` if the replica needs it.
    SnapshotOffered { header: SnapshotHeader, reply: oneshot::Sender<bool> },
    /// The transfer of a snapshot has ended. `end` is its end offset, if the follower accepted it.
    SnapshotSent { key: ReplicaKey, to: NodeId, number: u64, end: Option<u64> },
    /// A snapshot was received completely. Replies `true` if it is installed. `salvaged` is its source, if that
    /// is a replaced replica of this node.
    SnapshotReceived { header: SnapshotHeader, salvaged: Option<ReplicaKey>, reply: oneshot::Sender<bool> },
    /// A report about the disk space of another node.
    Space { from: NodeId, space: DiskSpace },
    /// Asks for the status of a replica.
    Status { partition: PartitionId, reply: oneshot::Sender<Option<ReplicaStatus>> },
    /// A request to the control plane was carried out, refused, or timed out.
    ControlRequestEnded { key: ControlRequestKey },
}

pub(crate) type WriteReply = oneshot::Sender<Result<WriteResponse, WriteError>>;
pub(crate) type ReadReply = oneshot::Sender<Result<QueryResponse, QueryError>>;
/// Partition, version of its record, and kind of a request to the control plane. Only one request per key is
/// in progress.
pub(crate) type ControlRequestKey = (PartitionId, PartitionVersion, u8);

/// Progress of a replica that is catching up.
#[derive(Debug)]
pub(crate) struct CatchUpProgress {
    pub(crate) key: ReplicaKey,
    /// Size of the received log records, in bytes, since the progress was first asked for.
    pub(crate) streamed: u64,
    pub(crate) applied: u64,
}

/// An `activate` hook that waits for the first commit of its epoch.
#[derive(Debug)]
pub(crate) struct PendingActivation {
    pub(crate) partition: PartitionId,
    pub(crate) epoch: Epoch,
    pub(crate) context: Context,
    pub(crate) reply: oneshot::Sender<bool>,
}

/// A leader whose commit offset doesn't advance.
struct StallReport {
    epoch: Epoch,
    commit: u64,
    /// Whether the stall is reported to the controller. `None` until that is decided.
    is_reported: Option<bool>,
}

/// A query and its options.
#[derive(Debug)]
pub(crate) struct ReadRequest {
    pub(crate) read: ReadConsistency,
    pub(crate) deadline: Instant,
    pub(crate) query: Bytes,
}

#[derive(Debug)]
struct PendingWrite {
    partition: PartitionId,
    ack: Ack,
    reply: WriteReply,
}

#[derive(Debug)]
struct PendingRead {
    read: ReadConsistency,
    query: Bytes,
    reply: ReadReply,
    /// Dropped with this struct, which shows the storage that the client no longer waits for the response.
    awaited: Arc<()>,
}

/// Responses of the state machine to the applied records of a partition, while writes wait for some of them.
#[derive(Default)]
struct ApplyResults {
    /// The responses by offset. Those up to the last replied write are removed, unless a write still waits for all
    /// replicas.
    kept: BTreeMap<u64, ApplyResult>,
    /// Offset of the last write that was replied to in this turn.
    replied: Option<u64>,
    /// Number of writes that wait for a response.
    waiting: usize,
    /// Number of writes among them that wait for all replicas.
    waiting_for_all: usize,
}

impl ApplyResults {
    /// Removes the response to a write that is replied to now.
    fn take(&mut self, offset: u64) -> Option<ApplyResult> {
        self.replied = Some(offset);
        self.kept.remove(&offset)
    }
}

/// Owner of the replicas of one shard.
///
/// Invariant: `results` has an entry for each partition with `writes` that wait for a response of the state machine.
pub(crate) struct Engine {
    shared: Arc<Shared>,
    storage: StorageHandles,
    node: ClusterKit,
    replicas: Replicas,
    inbox: Inbox,
    topology: TopologyWatch,
    /// Timer and its deadline, which may be earlier than the next timeout.
    timer: Option<(Instant, BoxFuture<'static, ()>)>,
    /// True if the queues of the storage were so long at the start of this turn that writes are refused.
    is_storage_behind: bool,
    /// Inputs for the log, passed on together so that one sync covers them.
    log_inputs: Vec<LogInput>,
    /// Committed records, applied after the log and the other nodes have got their work.
    committed: Vec<Batch>,
    writes: BTreeMap<RequestId, PendingWrite>,
    results: BTreeMap<PartitionId, ApplyResults>,
    reads: BTreeMap<ReadId, PendingRead>,
    outbox: BTreeMap<NodeId, Notice>,
    control_requests: BTreeSet<ControlRequestKey>,
    stalled: BTreeMap<PartitionId, StallReport>,
    /// Snapshots that are being sent, by replica and receiver, each with the number of its transfer.
    /// Removing an entry aborts the transfer.
    sending: BTreeMap<FollowerKey, (u64, DropGuard)>,
    snapshot_last: u64,
    disks: DiskSpaces,
    lagging: LaggingFollowers,
    streamed: ReceivedBytes,
    awaiting_active: Vec<PendingActivation>,
    awaiting_adopted: Vec<(PartitionId, PartitionVersion, oneshot::Sender<()>)>,
    awaiting_position: Vec<(PartitionId, oneshot::Sender<Option<Position>>)>,
    /// Partitions whose commit offsets have advanced since they were last noted in the log.
    moved: BTreeSet<PartitionId>,
    sweep_at: Instant,
    clock_warned_at: Option<Instant>,
}

impl Engine {
    /// Creates the engine, and adopts the current topology.
    pub(crate) fn new(
        shared: Arc<Shared>,
        storage: StorageHandles,
        node: ClusterKit,
        replicas: Replicas,
        inbox: Inbox,
    ) -> Self {
        let mut engine = Self {
            topology: node.watch(),
            sweep_at: shared.clock.now() + SWEEP_EVERY,
            clock_warned_at: None,
            disks: DiskSpaces::new(node.node_id().clone()),
            shared,
            storage,
            node,
            replicas,
            inbox,
            timer: None,
            is_storage_behind: false,
            log_inputs: Vec::new(),
            committed: Vec::new(),
            writes: BTreeMap::new(),
            results: BTreeMap::new(),
            reads: BTreeMap::new(),
            outbox: BTreeMap::new(),
            control_requests: BTreeSet::new(),
            stalled: BTreeMap::new(),
            sending: BTreeMap::new(),
            snapshot_last: 0,
            lagging: LaggingFollowers::default(),
            streamed: ReceivedBytes::default(),
            awaiting_active: Vec::new(),
            awaiting_adopted: Vec::new(),
            awaiting_position: Vec::new(),
            moved: BTreeSet::new(),
        };
        engine.adopt(&engine.topology.current());
        engine.update_disks();
        engine
    }

    /// Runs until the node stops or its storage fails.
    pub(crate) async fn run(mut self) {
        self.end_turn();
        let mut inputs = Vec::with_capacity(TURN_MAX);
        while self.wait(&mut inputs).await && self.turn(&mut inputs) {
            self.end_turn();
        }
    }

    /// Waits until there is work. Returns `false` if the engine must end.
    async fn wait(&mut self, inputs: &mut Vec<Input>) -> bool {
        // Yields to the other tasks of this thread, however much work there is.
        consume_budget().await;
        let due = self.replicas.poll_timeout().map_or(self.sweep_at, |due| due.min(self.sweep_at));
        self.timer.take_if(|(deadline, _)| *deadline > due);
        let (_, timer) = self.timer.get_or_insert_with(|| (due, self.shared.clock.sleep_until(due)));
        tokio::select! {
            biased;
            () = self.shared.stop.cancelled() => return false,
            newer = self.topology.changed() => match newer {
                Some(newer) => self.adopt(&newer),
                None => return false,
            },
            count = self.inbox.inputs.recv_many(inputs, TURN_MAX) => return count > 0,
            () = self.inbox.events.ready() => {}
            () = timer => self.timer = None,
        }
        true
    }

    /// Handles the events of the storage, the inputs, and the timeouts. Returns `false` if the engine must end.
    fn turn(&mut self, inputs: &mut Vec<Input>) -> bool {
        if !self.inbox.events.take(TURN_MAX).into_iter().all(|event| self.handle_event(event)) {
            return false;
        }
        self.is_storage_behind = self.storage.log.bytes().max(self.storage.states.bytes()) > QUEUED_BYTES_MAX;
        inputs.drain(..).for_each(|input| self.handle_input(input));
        self.handle_time();
        true
    }

    fn handle_time(&mut self) {
        let (now, wall_ms) = self.time();
        if self.replicas.poll_timeout().is_some_and(|due| due <= now) {
            self.replicas.handle_timeout(now, wall_ms);
        }
        if self.sweep_at <= now {
            self.sweep_at = now + SWEEP_EVERY;
            self.sweep();
            self.sweep_snapshots(now);
            self.extend_activations(now);
            self.streamed.retain(self.node.node_id(), self.replicas.topology());
            self.note_commits();
            self.update_disks();
        }
    }

    fn abandon_snapshots(&self, now: Instant) {
        self.shared.incoming.abandon_stale(now, |header| {
            self.replicas.shard().contains(header.partition) && !self.replicas.needs_snapshot(header)
        });
    }

    /// Ends transfers that are no longer needed, and releases the log records that were kept for them.
    fn sweep_snapshots(&mut self, now: Instant) {
        self.abandon_snapshots(now);
        let (sending, replicas) = (&mut self.sending, &self.replicas);
        sending.retain(|(key, follower), _| replicas.awaits_snapshot(*key, follower));
        let first_missing = |(key, follower): &FollowerKey| replicas.first_missing_offset(*key, follower);
        // A transfer to a dead node waits until the node returns.
        let is_sending = |follower: &FollowerKey| {
            sending.contains_key(follower) && replicas.topology().is_live(&follower.1)
        };
        self.lagging.release(now, is_sending, first_missing);
    }

    /// Extends the deadline of `activate` for leaders that wait for a copy. The receiver reports the copied bytes.
    fn extend_activations(&self, now: Instant) {
        for activation in &self.awaiting_active {
            if self.replicas.keeps_leading(now, activation.partition) {
                activation.context.progress(0, None);
            }
        }
    }

    /// Notes the commit offsets in the log, for partitions where they have advanced.
    fn note_commits(&mut self) {
        let now = self.shared.clock.now();
        for partition in std::mem::take(&mut self.moved) {
            if let Some(status) = self.replicas.status(now, partition) {
                let (key, commit) = (status.key, status.commit_durable);
                self.log_inputs.push(LogInput::NoteCommit { key, commit });
            }
        }
    }

    /// Updates the free space of this node's disk. The first shard also reports it for the node.
    fn update_disks(&mut self) {
        let space = self.storage.disk.space();
        if self.replicas.shard().index() == 0 {
            self.disks.update(&self.shared, &self.node, space);
        } else {
            let _is_report_due = self.disks.handle_own(self.shared.clock.now(), space);
        }
    }

    /// Removes reads and writes whose clients no longer wait.
    fn sweep(&mut self) {
        let gone = self.reads.iter().filter(|(_, read)| read.reply.is_closed());
        for read in gone.map(|(read, _)| *read).collect::<Vec<_>>() {
            self.finish_read(read, Err(QueryError::Unavailable));
        }
        let gone = self.writes.iter().filter(|(_, write)| write.reply.is_closed());
        let gone: Vec<_> = gone.map(|(request, _)| *request).collect();
        for request in gone {
            self.replicas.forget_write(request);
            self.end_write(request);
        }
    }

    fn time(&self) -> (Instant, u64) {
        (self.shared.clock.now(), self.shared.wall_ms())
    }
}

// Inputs.
impl Engine {
    fn adopt(&mut self, topology: &Arc<Topology>) {
        let (now, wall_ms) = self.time();
        self.shared.detours.note_adopted(topology);
        self.replicas.handle_topology(now, wall_ms, topology);
        let shard = self.replicas.shard();
        for record in topology.partitions.iter().filter(|record| shard.contains(record.id)) {
            let status = self.replicas.status(now, record.id);
            let known = status.and_then(|status| Some((self.replicas.epochs(status.key)?, status)));
            match known {
                Some((epochs, status)) => self.shared.events.begin(status.key, status.applied, epochs),
                None => self.shared.events.forget(record.id),
            }
        }
    }

    fn handle_event(&mut self, event: StorageEvent) -> bool {
        let (now, wall_ms) = self.time();
        match event {
            StorageEvent::Applied { key, first, end, results, events } => {
                self.keep_results(key.partition, results);
                self.moved.insert(key.partition);
                // Events of a replica that was removed are ignored.
                if let Some(epochs) = self.replicas.epochs(key) {
                    self.shared.events.publish(key, first..end, events, epochs);
                }
                // Counted only after the events are published: a reader that sees the new count also sees the
                // new offset.
                self.shared.counters.applied.add(end - first);
                self.replicas.handle_applied(now, wall_ms, key, end);
            }
            StorageEvent::Damaged { key } => self.replicas.handle_damage(now, wall_ms, key),
            StorageEvent::Durable(changes) => {
                for (key, op) in changes {
                    self.replicas.handle_durable(now, wall_ms, key, op);
                }
            }
            StorageEvent::QueryDone { read, result, .. } => self.finish_read(read, result),
            StorageEvent::Failed(error) => {
                self.shared.fail(&error);
                return false;
            }
            StorageEvent::Fetched { key, token, first, records } => {
                self.replicas.handle_fetched(now, wall_ms, key, token, first, records);
            }
            StorageEvent::Released { key, start } => self.replicas.handle_released(key, start),
            StorageEvent::SpaceChanged => self.update_disks(),
        }
        true
    }

    fn keep_results(&mut self, partition: PartitionId, results: Vec<(u64, ApplyResult)>) {
        if let Some(ApplyResults { kept, .. }) = self.results.get_mut(&partition) {
            kept.extend(results);
            // There are more responses than writes that can wait. The oldest ones belong to writes whose
            // clients gave up, or that were acknowledged without a response.
            while kept.len() > RESULTS_MAX {
                kept.pop_first();
            }
        }
    }

    fn handle_input(&mut self, input: Input) {
        let (now, wall_ms) = self.time();
        match input {
            Input::AwaitActive(activation) => self.awaiting_active.push(activation),
            Input::AwaitAdopted { partition, version, reply } => {
                self.awaiting_adopted.push((partition, version, reply));
            }
            Input::Messages { from, messages } => {
                for message in messages {
                    self.replicas.handle_message(now, wall_ms, &from, message);
                }
            }
            // The receiver of a reply may be gone, here and below.
            Input::Copied { partition, reply } => drop(reply.send(self.copied(now, partition))),
            Input::Position { partition, reply } => self.awaiting_position.push((partition, reply)),
            Input::Propose { partition, write, reply } => self.propose(now, partition, write, reply),
            Input::Read { partition, read, reply } => self.begin_read(partition, read, reply),
            Input::Resign { partition } => self.replicas.resign(now, wall_ms, partition),
            Input::SnapshotAdvanced { key, to, begun } => {
                self.replicas.handle_snapshot_advanced(now, key, &to, begun);
            }
            Input::SnapshotHeader { key, to, end, tail, reply } => {
                let header = self.replicas.snapshot_header(key, &to, end);
                if header.is_some() {
                    self.lagging.insert(now, (key, to), end, tail);
                }
                drop(reply.send(header));
            }
            Input::SnapshotOffered { header, reply } => {
                self.abandon_snapshots(now);
                // The task that asked may be gone.
                let _ = reply.send(self.replicas.needs_snapshot(&header));
            }
            Input::SnapshotSent { key, to, number, end } => self.end_snapshot(&(key, to), number, end),
            Input::SnapshotReceived { header, salvaged, reply } => {
                let installs = match salvaged {
                    Some(from) => self.replicas.handle_salvaged(now, wall_ms, from, &header),
                    None => self.replicas.handle_snapshot(now, wall_ms, &header),
                };
                if installs {
                    self.shared.events.begin(header.receiver(), header.end, &header.epochs);
                }
                // The task that received the snapshot may be gone.
                let _ = reply.send(installs);
            }
            Input::Space { from, space } => self.disks.handle_report(now, from, space),
            Input::Status { partition, reply } => {
                // A read that begins after this response must see everything that the status shows as committed.
                self.execute_actions();
                drop(reply.send(self.replicas.status(now, partition)));
            }
            Input::ControlRequestEnded { key } => drop(self.control_requests.remove(&key)),
        }
    }
}

// Writes and reads.
impl Engine {
    fn copied(&mut self, now: Instant, partition: PartitionId) -> Option<CatchUpProgress> {
        let ReplicaStatus { key, applied, .. } = self.replicas.status(now, partition)?;
        Some(CatchUpProgress { key, streamed: self.streamed.bytes(key), applied })
    }

    fn propose(&mut self, now: Instant, partition: PartitionId, write: Write, reply: WriteReply) {
        let record = self.replicas.topology().partition(partition);
        let nodes = self.disks.without_room(record, &write.entry, &*self.shared.machine);
        if !nodes.is_empty() {
            self.shared.counters.writes_without_space.add(1);
            return drop(reply.send(Err(WriteError::NoSpace { nodes })));
        }
        let ack = write.ack;
        let outcome = if self.is_storage_behind {
            Err(ProposeError::Overloaded)
        } else {
            self.replicas.propose(now, partition, write)
        };
        match outcome {
            Ok(request) => {
                self.writes.insert(request, PendingWrite { partition, ack, reply });
                if ack != Ack::Leader {
                    let results = self.results.entry(partition).or_default();
                    results.waiting += 1;
                    results.waiting_for_all += usize::from(ack == Ack::All);
                }
            }
            Err(error) => drop(reply.send(Err(self.refusal(partition, error)))),
        }
    }

    fn refusal(&self, partition: PartitionId, error: ProposeError) -> WriteError {
        match error {
            ProposeError::NotLeader { leader, epoch } => WriteError::NotLeader { leader, epoch },
            ProposeError::NotAllReplicas => WriteError::NotAllReplicas,
            ProposeError::NotEnoughReplicas => {
                WriteError::NotEnoughReplicas { missing: self.missing(partition) }
            }
            ProposeError::SessionNeedsInSync => WriteError::SessionNeedsInSync,
            ProposeError::TooLarge { bytes, limit } => WriteError::TooLarge { bytes, limit },
            ProposeError::HandingOver => {
                let epoch =
                    self.replicas.topology().partition(partition).map_or(Epoch(0), |record| record.epoch);
                WriteError::NotLeader { leader: None, epoch }
            }
            _ => WriteError::Overloaded,
        }
    }

    /// Returns the nodes whose replicas are unavailable. If the control plane has no majority either, the
    /// topology doesn't show which nodes failed, so followers that no longer respond are included.
    fn missing(&self, partition: PartitionId) -> Vec<NodeId> {
        let topology = self.replicas.topology();
        let Some(record) = topology.partition(partition) else { return Vec::new() };
        let unavailable = self.replicas.unavailable_followers(self.shared.clock.now(), partition);
        let is_missing = |node: &&NodeId| {
            !topology.is_live(node) || !record.in_sync.contains(*node) || unavailable.contains(*node)
        };
        record.replicas.iter().map(|replica| &replica.node).filter(is_missing).cloned().collect()
    }

    fn end_write(&mut self, request: RequestId) -> Option<PendingWrite> {
        let write = self.writes.remove(&request)?;
        if write.ack != Ack::Leader
            && let Some(results) = self.results.get_mut(&write.partition)
        {
            results.waiting -= 1;
            results.waiting_for_all -= usize::from(write.ack == Ack::All);
        }
        Some(write)
    }

    fn reply(&mut self, request: RequestId, outcome: WriteOutcome) {
        let Some(write) = self.end_write(request) else { return };
        let is_done = outcome != WriteOutcome::Unknown;
        let result = match outcome {
            WriteOutcome::Unknown => {
                let partition = write.partition;
                self.shared.counters.writes_unknown.add(1);
                tracing::debug!(target: "clusterkit::data", %partition, "the outcome of a write is unknown");
                Err(WriteError::OutcomeUnknown)
            }
            WriteOutcome::Done { epoch, offset } if write.ack == Ack::Leader => {
                Ok(WriteResponse { epoch, offset, response: None, replayed: false })
            }
            WriteOutcome::Done { epoch, offset } => {
                let applied = self.results.entry(write.partition).or_default().take(offset);
                // Without a result, the record was applied, but its response is no longer known. This is the
                // same as a lost response.
                applied.unwrap_or(Err(WriteError::OutcomeUnknown)).map(|(response, replayed)| WriteResponse {
                    epoch,
                    offset,
                    response: Some(response),
                    replayed,
                })
            }
        };
        self.shared.counters.writes_done.add(u64::from(is_done));
        // The client may be gone.
        drop(write.reply.send(result));
    }

    fn begin_read(&mut self, partition: PartitionId, request: ReadRequest, reply: ReadReply) {
        if self.storage.query_queue.bytes() > QUEUED_BYTES_MAX {
            return drop(reply.send(Err(QueryError::Overloaded)));
        }
        let (now, wall_ms) = self.time();
        let ReadRequest { read, deadline, query } = request;
        match self.replicas.read(now, wall_ms, partition, read, deadline) {
            Ok(id) => {
                let pending = PendingRead { read, query, reply, awaited: Arc::default() };
                self.reads.insert(id, pending);
            }
            Err(error) => drop(reply.send(Err(query_error(error)))),
        }
    }

    fn finish_read(&mut self, read: ReadId, result: Result<QueryResult, QueryError>) {
        let (now, wall_ms) = self.time();
        let passed = result.as_ref().map_or(LogTime(0), |result| result.passed);
        let outcome = self.replicas.finish_read(now, wall_ms, read, passed);
        let ReadOutcome::Done(ReadMetadata { epoch, applied, by_lease }) = outcome else { return };
        let Some(pending) = self.reads.remove(&read) else { return };
        self.count_read(pending.read, by_lease);
        let response = result.map(|result| {
            // Commands may have been applied while the query waited for its turn.
            let applied = applied.max(result.applied);
            QueryResponse { epoch, applied, time: result.time, response: result.response }
        });
        // The client may be gone.
        drop(pending.reply.send(response));
    }

    fn count_read(&self, read: ReadConsistency, by_lease: bool) {
        let counts = &self.shared.counters;
        let count = match read {
            ReadConsistency::Linearizable if by_lease => &counts.reads_by_lease,
            ReadConsistency::Linearizable => &counts.reads_by_barrier,
            _ => &counts.reads_by_replica,
        };
        count.add(1);
    }

    fn fail_read(&mut self, read: ReadId, error: ReadError) {
        if let Some(pending) = self.reads.remove(&read) {
            // The client may be gone.
            drop(pending.reply.send(Err(query_error(error))));
        }
    }

    fn serve(&mut self, key: ReplicaKey, read: ReadId, time: LogTime) {
        let Some(pending) = self.reads.get(&read) else { return };
        let (query, is_awaited) = (pending.query.clone(), Arc::downgrade(&pending.awaited));
        self.storage.query_queue.push(QueuedQuery { key, read, query, time, is_awaited });
    }
}

// Actions.
impl Engine {
    /// Carries out all actions of the replicas, and notifies waiting hooks.
    fn end_turn(&mut self) {
        loop {
            self.execute_actions();
            self.storage.log.extend(self.log_inputs.drain(..));
            for (to, notice) in std::mem::take(&mut self.outbox) {
                self.send(&to, notice);
            }
            // Ends because nothing is committed meanwhile, and only a small batch is applied here.
            if self.committed.is_empty() {
                break;
            }
            self.apply_committed();
        }
        self.prune_results();
        self.check_stalled();
        self.notify_waiters();
    }

    /// Applies batches in this task as far as that is quick, and passes the rest to the state workers.
    fn apply_committed(&mut self) {
        for batch in std::mem::take(&mut self.committed) {
            match self.storage.state_worker.apply_in_memory(batch) {
                Ok(applied) => drop(self.handle_event(applied)),
                Err(rest) => self.storage.states.push(StateInput::Apply(rest)),
            }
        }
    }

    fn execute_actions(&mut self) {
        while let Some(action) = self.replicas.poll_action() {
            self.execute(action);
        }
    }

    /// Removes responses that no write waits for. Replies are sent in the order of the log, except for writes
    /// that wait for all replicas. A new leader may reply long after it has applied a record (rule L3).
    fn prune_results(&mut self) {
        self.results.retain(|_, results| {
            if let Some(offset) = results.replied.take()
                && results.waiting_for_all == 0
            {
                results.kept = results.kept.split_off(&(offset + 1));
            }
            results.waiting > 0
        });
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Alarm { partition, alarm } => self.handle_alarm(partition, &alarm),
            Action::Apply { replica, first, records } => {
                self.committed.push(Batch::new(replica, first, records));
            }
            Action::FailRead { read, error } => self.fail_read(read, error),
            Action::Fetch { replica, token, range, bytes_max } => {
                self.log_inputs.push(LogInput::Fetch { key: replica, token, range, bytes_max });
            }
            Action::Log { replica, op, change } => {
                self.streamed.count(replica, &change);
                self.log_inputs.push(LogInput::Change { key: replica, op, change });
            }
            // The topology arrives without a request, unless the control plane can't reach this node.
            Action::RefreshTopology { partition, epoch } => {
                self.shared.detours.note_outdated(self.shared.clock.now(), partition, epoch);
            }
            Action::PublishLease { replica, lease } => {
                self.shared.leases.publish(replica, lease, &self.storage.query_worker);
            }
            Action::Remove { replica } => {
                self.committed.retain(|batch| batch.key != replica);
                self.log_inputs.push(LogInput::Remove { key: replica });
                self.storage.states.push(StateInput::Remove { key: replica });
            }
            Action::Reply { request, outcome } => self.reply(request, outcome),
            Action::Salvage { from, header } => {
                let salvage = snapshots::salvage(self.shared.clone(), from, header);
                self.shared.spawn(self.shared.stop.clone().run_until_cancelled_owned(salvage).map(drop));
            }
            Action::Send { to, message } => self.enqueue(&to, &message),
            Action::SendSnapshot { replica, to } => self.send_snapshot(replica, to),
            Action::Serve { replica, read, time } => self.serve(replica, read, time),
            Action::RequestControlPlane(request) => self.request_control_plane(request),
        }
    }

    fn handle_alarm(&mut self, partition: PartitionId, alarm: &Alarm) {
        match alarm {
            Alarm::Damaged => {
                let record = self.replicas.topology().partition(partition);
                let replica = record.and_then(|record| record.replica(self.node.node_id()));
                let Some(uid) = replica.map(|replica| replica.uid) else { return };
                tracing::error!(target: "clusterkit::data", %partition, "a replica is damaged; it will be copied from another node, if one has it; check the disk");
                self.node.protocol().report_damaged(partition, uid);
            }
            Alarm::CommittedRecordsLost => tracing::error!(
                target: "clusterkit::data", %partition,
                "acknowledged writes are lost, because the partition has continued from an outdated replica; check whether a data directory was restored from a copy, and write the data again"
            ),
            Alarm::LeaderOutdated { follower } => tracing::error!(
                target: "clusterkit::data", %partition, %follower,
                "this leader lacks acknowledged writes that a follower has, and steps down; unless its data directory was restored from a copy, check that its disk keeps synced writes"
            ),
            Alarm::ClockBehind { behind_ms } => {
                // All partitions that this node starts to lead at the same time raise this alarm.
                let now = self.shared.clock.now();
                let has_warned = self.clock_warned_at.is_some_and(|at| now.since(at) < CLOCK_WARNING_PAUSE);
                if !has_warned {
                    self.clock_warned_at = Some(now);
                    tracing::warn!(
                        target: "clusterkit::data", %partition, behind_ms,
                        "the time of the partition's log is ahead of the wall clocks; if an earlier leader's time was ahead, data may have expired early; check the time synchronization of all machines"
                    );
                }
            }
            _ => {
                tracing::warn!(target: "clusterkit::data", %partition, ?alarm, "a replica raised an unknown alarm; report this as a bug");
            }
        }
    }

    fn enqueue(&mut self, to: &NodeId, message: &Message) {
        let notice = self.outbox.entry(to.clone()).or_default();
        notice.push(message);
        if notice.len() >= NOTICE_BYTES_MAX
            && let Some(full) = self.outbox.remove(to)
        {
            self.send(to, full);
        }
    }

    fn send(&self, to: &NodeId, notice: Notice) {
        // A lost notice does no harm: the replicas repeat their messages until they get a response.
        if let Err(error) = self.node.protocol().notify(to, Lane::Data, notice.into_bytes()) {
            tracing::debug!(target: "clusterkit::data", %to, %error, "could not send messages to a node");
        }
    }

    /// Sends a snapshot to a follower. Aborts an earlier transfer to the same follower, which was started for
    /// an earlier run or epoch.
    fn send_snapshot(&mut self, key: ReplicaKey, to: NodeId) {
        self.snapshot_last += 1;
        let number = self.snapshot_last;
        let aborted = self.shared.stop.child_token();
        self.sending.insert((key, to.clone()), (number, aborted.clone().drop_guard()));
        let (shared, node) = (self.shared.clone(), self.node.clone());
        self.shared.spawn(async move {
            let sent = snapshots::send(&shared, &node, key, &to);
            // A panic, for example of the store, counts as a failed transfer, so that the next one can begin.
            let sent = AssertUnwindSafe(sent.boxed()).catch_unwind();
            // The replica no longer waits for the end of an aborted transfer.
            if let Some(sent) = aborted.run_until_cancelled(sent).await {
                let end = sent.ok().flatten();
                shared.send_input(key.partition, Input::SnapshotSent { key, to, number, end }).await;
            }
        });
    }

    fn end_snapshot(&mut self, follower: &FollowerKey, number: u64, end: Option<u64>) {
        if self.sending.get(follower).is_some_and(|(newest, _)| *newest == number) {
            self.sending.remove(follower);
            self.replicas.handle_snapshot_ended(follower.0, &follower.1, end);
        }
    }

    fn request_control_plane(&mut self, request: ControlPlaneRequest) {
        let key = match &request {
            ControlPlaneRequest::Handoff { partition, version, .. } => (*partition, *version, 0),
            ControlPlaneRequest::Resign { partition, version, .. } => (*partition, *version, 1),
            ControlPlaneRequest::SetInSync(proposal) => (proposal.partition, proposal.version, 2),
            ControlPlaneRequest::Stalled { partition, epoch, .. } => {
                return self.note_stall(*partition, *epoch);
            }
        };
        // The replicas repeat the request until the partition's record changes.
        let calls_max = CONTROL_CALLS_MAX / self.shared.shards.count();
        if self.control_requests.len() >= calls_max || !self.control_requests.insert(key) {
            return;
        }
        let (shared, node) = (self.shared.clone(), self.node.clone());
        self.shared.spawn(async move {
            control_plane::send(&shared, &node, request).await;
            shared.send_input(key.0, Input::ControlRequestEnded { key }).await;
        });
    }

    fn note_stall(&mut self, partition: PartitionId, epoch: Epoch) {
        if let Some(status) = self.replicas.status(self.shared.clock.now(), partition) {
            self.stalled.insert(partition, StallReport { epoch, commit: status.commit, is_reported: None });
        }
    }

    /// Reports stalled partitions to the controller, and withdraws the reports when they commit again or wait for a copy.
    fn check_stalled(&mut self) {
        let now = self.shared.clock.now();
        let (replicas, protocol) = (&self.replicas, self.node.protocol());
        self.stalled.retain(|partition, stall| {
            let status = replicas.status(now, *partition);
            let is_stalled = status.is_some_and(|status| {
                matches!(status.role, RoleStatus::Leader { .. }) && status.commit == stall.commit
            });
            let is_reported = is_stalled && !replicas.keeps_leading(now, *partition);
            match (stall.is_reported.replace(is_reported), is_reported) {
                (None | Some(false), true) => protocol.report_no_progress(*partition, stall.epoch),
                (None | Some(true), false) => protocol.report_progress(*partition),
                (Some(true), true) | (Some(false), false) => {}
            }
            is_stalled
        });
    }

    fn notify_waiters(&mut self) {
        let now = self.shared.clock.now();
        let (replicas, topology) = (&self.replicas, self.replicas.topology());
        let is_active = |partition: PartitionId, epoch: Epoch| {
            let known = topology.partition(partition)?.epoch;
            let status = replicas.status(now, partition)?;
            let active = matches!(status.role, RoleStatus::Leader { active: true, .. });
            (known > epoch || known == epoch && active).then_some(known == epoch)
        };
        // Hooks that have ended no longer wait.
        let finished =
            self.awaiting_active.extract_if(.., |PendingActivation { partition, epoch, reply, .. }| {
                reply.is_closed() || is_active(*partition, *epoch).is_some()
            });
        for PendingActivation { partition, epoch, reply, .. } in finished {
            // Fails if the hook has ended, which then needs no response.
            let _ = reply.send(is_active(partition, epoch).unwrap_or_default());
        }
        let finished = self.awaiting_adopted.extract_if(.., |(partition, version, reply)| {
            let record = topology.partition(*partition);
            reply.is_closed() || record.is_some_and(|record| record.version >= *version)
        });
        finished.for_each(|(_, _, reply)| reply.send(()).unwrap_or_default());
        let finished = self.awaiting_position.extract_if(.., |(partition, reply)| {
            reply.is_closed() || !replicas.withholds_position(*partition)
        });
        finished.for_each(|(partition, reply)| reply.send(replicas.position(partition)).unwrap_or_default());
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.shared.leases.clear();
    }
}

fn query_error(error: ReadError) -> QueryError {
    match error {
        ReadError::NotLeader { leader, epoch } => QueryError::NotLeader { leader, epoch },
        ReadError::Overloaded => QueryError::Overloaded,
        ReadError::NoReplica => QueryError::Damaged,
        _ => QueryError::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivered_response_is_not_kept_while_an_earlier_write_waits_for_all_replicas() {
        let kept = (1..=2).map(|offset| (offset, Ok((Bytes::new(), false)))).collect();
        let mut results = ApplyResults { kept, replied: None, waiting: 1, waiting_for_all: 1 };
        assert!(results.take(2).is_some());
        assert!(results.kept.into_keys().eq([1]));
    }
}
