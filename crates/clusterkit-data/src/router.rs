//! Routes requests to this node's replica or to another node, and repeats them until they succeed or their
//! deadline passes. A request makes one hop, or two if it has to go around a broken link
//! ([`detour`](crate::detour)).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit::messages::{Lane, MessageError, NotSent};
use clusterkit::{ClusterKit, TopologyWatch};
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::replica::{
    Ack, AcquireResult, Operation, ReadConsistency, SessionId, SessionRequest, Write,
};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{MembershipStage, Partition, Topology};
use futures_util::future::join_all;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::engine::{Input, ReadRequest};
use crate::error::{QueryError, WriteError};
use crate::limits::{
    DEADLINE_MAX, PROBE_EVERY, PROBE_TIMEOUT, ROUTE_PAUSE, SESSION_ATTEMPTS_MAX, SESSION_READ_LAG_MAX,
    STALL_PAUSE_MAX, TOPOLOGY_POLL, TOPOLOGY_SOURCES_MAX,
};
use crate::options::{QueryResponse, ReadOptions, WriteOptions, WriteResponse};
use crate::sessions::NodeSessions;
use crate::shared::Shared;
use crate::wire::{self, Request, Response};

/// Routes the requests of clients, and those that other nodes send through this node.
pub(crate) struct Router<'a> {
    shared: &'a Arc<Shared>,
    /// True if requests may go through a third node when the leader can't be reached.
    makes_detours: bool,
}

/// The next node that gets a request.
struct Hop {
    node: NodeId,
    /// True if this node has to route the request itself.
    is_detour: bool,
}

/// Result of an attempt.
enum Attempt<T, E> {
    Done(Result<T, E>),
    /// Nothing was done, for this reason. Another attempt may succeed after a short time, or once the
    /// topology has changed.
    Retry(E),
}

impl<T, E> Attempt<T, E> {
    /// Returns the result for a caller that makes no further attempt.
    fn into_result(self) -> Result<T, E> {
        match self {
            Self::Done(result) => result,
            Self::Retry(reason) => Err(reason),
        }
    }
}

impl<'a> Router<'a> {
    pub(crate) fn new(shared: &'a Arc<Shared>) -> Self {
        Self { shared, makes_detours: true }
    }

    /// Creates a router for requests that another node sent through this one. It makes no detours, so
    /// requests never go in circles.
    pub(crate) fn for_other_node(shared: &'a Arc<Shared>) -> Self {
        Self { shared, makes_detours: false }
    }

    /// Writes through the leader, wherever it is. If the client has no session request, the write gets one of
    /// this node's own.
    pub(crate) async fn write(
        &self,
        partition: PartitionId,
        entry: Operation,
        options: &WriteOptions,
    ) -> Result<WriteResponse, WriteError> {
        let Ok(_permit) = self.shared.requests.try_acquire() else { return Err(WriteError::Overloaded) };
        if self.is_offline() {
            return Err(WriteError::NoPartition);
        }
        let deadline = self.shared.clock.now() + options.deadline.min(DEADLINE_MAX);
        // A write that must not be forwarded can't be repeated at the next leader.
        let repeats = options.repeat && options.forward && options.ack != Ack::Leader;
        match entry {
            Operation::Write { request: None, payload } if repeats => {
                self.write_in_session(partition, payload, options, deadline).await
            }
            entry => self.route_write(partition, entry, options, deadline).await,
        }
    }

    async fn write_in_session(
        &self,
        partition: PartitionId,
        payload: Bytes,
        options: &WriteOptions,
        deadline: Instant,
    ) -> Result<WriteResponse, WriteError> {
        for _ in 0..SESSION_ATTEMPTS_MAX {
            let guard = self.acquire_session(partition, options, deadline).await?;
            let entry = Operation::Write { request: Some(guard.request), payload: payload.clone() };
            match self.route_write(partition, entry, options, deadline).await {
                // The session was idle for too long, or was removed to make room. No attempt of the write
                // took effect.
                Err(WriteError::SessionExpired | WriteError::SessionTooOld) => {
                    self.shared.sessions.pool(partition).remove(guard.request.session);
                }
                result => return result,
            }
        }
        Err(WriteError::Unavailable)
    }

    async fn acquire_session(
        &self,
        partition: PartitionId,
        options: &WriteOptions,
        deadline: Instant,
    ) -> Result<SessionGuard<'_>, WriteError> {
        let sessions = &self.shared.sessions;
        // One task opens the session for all writes that need it.
        let mut turn = None;
        // The first round only waits for the turn.
        for _ in 0..=SESSION_ATTEMPTS_MAX {
            let now = self.shared.clock.now();
            let acquired = sessions.pool(partition).acquire(now);
            match acquired {
                AcquireResult::Acquired { session, sequence } => {
                    let request = SessionRequest { session, sequence };
                    return Ok(SessionGuard { sessions, partition, request });
                }
                AcquireResult::Exhausted => return Err(WriteError::Overloaded),
                AcquireResult::OpenAnother if turn.is_none() => {
                    let lock = sessions.opening_lock(partition);
                    turn = self.shared.within(deadline.since(now), lock.lock_owned()).await;
                    if turn.is_none() {
                        return Err(WriteError::Unavailable);
                    }
                }
                AcquireResult::OpenAnother => {
                    let options = WriteOptions { ack: Ack::InSync, ..options.clone() };
                    let opened =
                        self.route_write(partition, Operation::OpenSession, &options, deadline).await;
                    let WriteResponse { epoch, offset, .. } = opened.map_err(|error| match error {
                        // Whether the session was opened doesn't matter: nothing was written in it.
                        WriteError::OutcomeUnknown => WriteError::Unavailable,
                        error => error,
                    })?;
                    sessions.pool(partition).add(self.shared.clock.now(), SessionId { epoch, offset });
                }
            }
        }
        Err(WriteError::Overloaded)
    }

    async fn route_write(
        &self,
        partition: PartitionId,
        entry: Operation,
        options: &WriteOptions,
        deadline: Instant,
    ) -> Result<WriteResponse, WriteError> {
        let node = self.node(deadline).await.ok_or(WriteError::Unavailable)?;
        let mut topology = node.watch();
        let mut last_error = WriteError::Unavailable;
        let (mut tries, mut pause) = (0, ROUTE_PAUSE);
        loop {
            let seen = topology.current();
            let Some(record) = seen.partition(partition) else { return Err(WriteError::NoPartition) };
            tries += 1;
            let timeout = deadline.since(self.shared.clock.now());
            let is_stopped = self.shared.stop.is_cancelled();
            if is_stopped && last_error != WriteError::OutcomeUnknown {
                last_error = WriteError::Stopped;
            }
            if is_stopped || timeout.is_zero() {
                return Err(last_error);
            }
            let attempt = match self.next_hop(node, &seen, partition, record.leader.as_ref(), tries) {
                Some(hop) if hop.is_here(node) => {
                    self.write_once(partition, entry.clone(), options.ack, timeout).await
                }
                // `NotLeader` would tell the client that nothing was written.
                _ if !options.forward && last_error == WriteError::OutcomeUnknown => return Err(last_error),
                _ if !options.forward => {
                    let leader = record.leader.clone().filter(|leader| leader != node.node_id());
                    return Err(WriteError::NotLeader { leader, epoch: record.epoch });
                }
                Some(hop) => self.forward_write(node, &hop, partition, &entry, options.ack, timeout).await,
                // The sender of the detour tries another node.
                None if !self.makes_detours => return Err(last_error),
                None => Attempt::Retry(WriteError::Unavailable),
            };
            if let Attempt::Retry(WriteError::NotLeader { epoch, .. }) = &attempt {
                self.shared.detours.note_outdated(self.shared.clock.now(), partition, *epoch);
            }
            match attempt {
                Attempt::Done(Ok(written)) => return Ok(written),
                Attempt::Done(Err(WriteError::OutcomeUnknown)) if can_repeat(&entry) => {
                    last_error = WriteError::OutcomeUnknown;
                }
                // The session returns the same error to every attempt of the write.
                Attempt::Done(Err(error @ WriteError::EffectTooLarge(_))) => return Err(error),
                // Once an attempt may have taken effect, a later refusal doesn't change that.
                Attempt::Done(Err(WriteError::SessionExpired | WriteError::SessionTooOld))
                    if last_error == WriteError::OutcomeUnknown =>
                {
                    return Err(last_error);
                }
                Attempt::Done(Err(_)) | Attempt::Retry(_) if last_error == WriteError::OutcomeUnknown => {}
                Attempt::Done(Err(error)) if lacks_only_live_replicas(&error, node, &seen, record) => {
                    pause = (2 * pause).min(STALL_PAUSE_MAX);
                    // An attempt without time for its response would end with an unknown outcome.
                    if deadline.since(self.shared.clock.now()) < 2 * pause {
                        return Err(error);
                    }
                    last_error = error;
                }
                Attempt::Done(Err(error)) => return Err(error),
                // A client that asked for forwarding doesn't have to find the leader itself.
                Attempt::Retry(WriteError::NotLeader { .. }) if options.forward => {
                    last_error = WriteError::Unavailable;
                }
                Attempt::Retry(reason) => last_error = reason,
            }
            self.pause(&mut topology, record, pause, deadline).await;
        }
    }

    /// Writes for another node. A detour, whose sender can't reach the leader, is routed to the leader. Any other
    /// write is never forwarded, and fails unless this node leads the partition.
    pub(crate) async fn write_for_node(
        &self,
        partition: PartitionId,
        entry: Operation,
        ack: Ack,
        deadline_ms: u32,
        is_detour: bool,
    ) -> Result<WriteResponse, WriteError> {
        if !is_detour {
            return self.write_once(partition, entry, ack, duration(deadline_ms)).await.into_result();
        }
        let Ok(_permit) = self.shared.requests.try_acquire() else { return Err(WriteError::Overloaded) };
        let deadline = self.shared.clock.now() + duration(deadline_ms);
        self.route_write(partition, entry, &WriteOptions { ack, ..WriteOptions::default() }, deadline).await
    }

    async fn write_once(
        &self,
        partition: PartitionId,
        entry: Operation,
        ack: Ack,
        timeout: Duration,
    ) -> Attempt<WriteResponse, WriteError> {
        // The sender may be cut off from the controller too. The epoch tells the sender to make a detour.
        if let Some(epoch) = self.shared.detours.missed_epoch(self.shared.clock.now(), partition) {
            return Attempt::Retry(WriteError::NotLeader { leader: None, epoch });
        }
        let (reply, received) = oneshot::channel();
        let write = Write { entry, ack, wall_ms: self.shared.wall_ms() };
        // If the inbox is full, the write fails at once: it would wait in vain.
        match self.shared.shards.inputs(partition).try_send(Input::Propose { partition, write, reply }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Attempt::Done(Err(WriteError::Overloaded)),
            // This node is stopping; another node will lead.
            Err(TrySendError::Closed(_)) => return Attempt::Retry(WriteError::Unavailable),
        }
        let received = tokio::select! {
            biased;
            received = self.shared.within(timeout, received) => received,
            // Another node leads by now. It may have received the record that was proposed here.
            () = self.shared.until_outdated(partition) => None,
        };
        match received {
            Some(Ok(Err(error @ WriteError::NotLeader { .. }))) => Attempt::Retry(error),
            Some(Ok(result)) => Attempt::Done(result),
            // The engine has ended, or the time is up. The proposed record may still be committed.
            Some(Err(_)) | None => Attempt::Done(Err(WriteError::OutcomeUnknown)),
        }
    }

    async fn forward_write(
        &self,
        node: &ClusterKit,
        hop: &Hop,
        partition: PartitionId,
        entry: &Operation,
        ack: Ack,
        timeout: Duration,
    ) -> Attempt<WriteResponse, WriteError> {
        let (deadline_ms, detour) = (millis(timeout), hop.is_detour);
        let request = Request::Write { partition, entry: entry.clone(), ack, deadline_ms, detour };
        let exchange = self.exchange(node, &hop.node, &request, timeout);
        let unknown = Attempt::Done(Err(WriteError::OutcomeUnknown));
        let replaced = async {
            node.watch().leader_replaced(partition, &hop.node).await;
            // After a handover the old leader still responds, and no other node knows the outcome.
            if !can_repeat(entry) {
                self.until_silent(node, &hop.node).await;
            }
        };
        let silent = async {
            self.until_silent(node, &hop.node).await;
            // A write that can't be repeated keeps waiting for the response, but later requests make a detour.
            if !can_repeat(entry) {
                std::future::pending::<()>().await;
            }
        };
        let response = tokio::select! {
            biased;
            response = exchange => response,
            () = replaced, if !hop.is_detour => return unknown,
            () = silent => return unknown,
        };
        if response.is_ok() {
            node.protocol().note_forwarded(&hop.node);
        }
        match response {
            Ok(Some(Response::Write(Err(error @ WriteError::NotLeader { .. })))) => Attempt::Retry(error),
            // Nothing was written: after an attempt that may have taken effect, the error is `OutcomeUnknown`.
            Ok(Some(Response::Write(Err(WriteError::Stopped | WriteError::Unavailable)))) => {
                Attempt::Retry(WriteError::Unavailable)
            }
            Ok(Some(Response::Write(result))) => Attempt::Done(result),
            Ok(Some(Response::Refused)) => Attempt::Retry(WriteError::Unavailable),
            // The receiver may run a newer release, and may have carried out the write.
            Ok(_) => unknown,
            Err(MessageError::TooLarge { bytes, bytes_max: limit }) => {
                Attempt::Done(Err(WriteError::TooLarge { bytes, limit }))
            }
            Err(MessageError::NotReady | MessageError::NoHandler) => Attempt::Retry(WriteError::Unavailable),
            Err(error) if error.was_sent() => unknown,
            Err(_) => Attempt::Retry(WriteError::Unavailable),
        }
    }
}

// Reads.
impl Router<'_> {
    /// Queries a partition at a node that can answer.
    pub(crate) async fn query(
        &self,
        partition: PartitionId,
        query: Bytes,
        options: &ReadOptions,
    ) -> Result<QueryResponse, QueryError> {
        let Ok(_permit) = self.shared.requests.try_acquire() else { return Err(QueryError::Overloaded) };
        let deadline = self.shared.clock.now() + options.deadline.min(DEADLINE_MAX);
        if self.is_offline() {
            if options.read != ReadConsistency::Any {
                return Err(QueryError::NoPartition);
            }
            // The replicas of the previous run answer: see `offline`.
            let timeout = duration(millis(options.deadline));
            let result = self.query_once(partition, query.clone(), options.read, timeout).await.into_result();
            if result.is_ok() || self.is_offline() {
                return result;
            }
        }
        self.route_query(partition, query, options, deadline).await
    }

    async fn route_query(
        &self,
        partition: PartitionId,
        query: Bytes,
        options: &ReadOptions,
        deadline: Instant,
    ) -> Result<QueryResponse, QueryError> {
        let node = self.node(deadline).await.ok_or(QueryError::Unavailable)?;
        let mut topology = node.watch();
        let mut last_error = QueryError::Unavailable;
        let mut tries = 0;
        loop {
            let seen = topology.current();
            let Some(record) = seen.partition(partition) else { return Err(QueryError::NoPartition) };
            let timeout = deadline.since(self.shared.clock.now());
            if self.shared.stop.is_cancelled() {
                return Err(QueryError::Stopped);
            }
            if timeout.is_zero() {
                return Err(last_error);
            }
            // A session read would wait at a lagging replica until its deadline.
            let avoids_lag = options.forward && matches!(options.read, ReadConsistency::Session { .. });
            let is_outdated =
                avoids_lag && self.shared.detours.is_outdated(self.shared.clock.now(), partition);
            let target = target(node, record, options.read, avoids_lag, tries);
            let is_here = target.as_ref() == Some(node.node_id());
            // If this node has a replica, it answers, whichever node leads.
            let hop = match &target {
                Some(target) if is_here && !is_outdated && !needs_leader(options.read) => {
                    Some(Hop::to(target))
                }
                target => self.next_hop(node, &seen, partition, target.as_ref(), tries),
            };
            let attempt = match hop {
                Some(hop) if hop.is_here(node) && avoids_lag => {
                    self.query_unless_lagging(partition, query.clone(), options.read, timeout).await
                }
                Some(hop) if hop.is_here(node) => {
                    self.query_once(partition, query.clone(), options.read, timeout).await
                }
                _ if !options.forward => {
                    let leader = target.filter(|_| !is_here);
                    return Err(QueryError::NotLeader { leader, epoch: record.epoch });
                }
                Some(hop) => self.forward_query(node, &hop, partition, &query, options.read, timeout).await,
                // The sender of the detour tries another node, once each possible target has had its turn.
                None if !self.makes_detours
                    && (needs_leader(options.read) || tries + 1 >= record.holders().count()) =>
                {
                    return Err(last_error);
                }
                None => Attempt::Retry(QueryError::Unavailable),
            };
            if let Attempt::Retry(QueryError::NotLeader { epoch, .. }) = &attempt {
                self.shared.detours.note_outdated(self.shared.clock.now(), partition, *epoch);
            }
            match attempt {
                Attempt::Done(result) => return result,
                Attempt::Retry(QueryError::NotLeader { .. }) if options.forward => {
                    last_error = QueryError::Unavailable;
                }
                Attempt::Retry(reason) => last_error = reason,
            }
            tries += 1;
            self.pause(&mut topology, record, ROUTE_PAUSE, deadline).await;
        }
    }

    /// Queries for another node. A detour is routed to a node that can answer. Any other query is answered from
    /// this node's replica.
    pub(crate) async fn query_for_node(
        &self,
        partition: PartitionId,
        query: Bytes,
        read: ReadConsistency,
        deadline_ms: u32,
        is_detour: bool,
    ) -> Result<QueryResponse, QueryError> {
        if !is_detour {
            return self
                .query_unless_lagging(partition, query, read, duration(deadline_ms))
                .await
                .into_result();
        }
        let Ok(_permit) = self.shared.requests.try_acquire() else { return Err(QueryError::Overloaded) };
        let deadline = self.shared.clock.now() + duration(deadline_ms);
        self.route_query(partition, query, &ReadOptions { read, ..ReadOptions::default() }, deadline).await
    }

    /// Queries this node's replica. A session read waits only briefly for its offset, so that another replica can answer.
    async fn query_unless_lagging(
        &self,
        partition: PartitionId,
        query: Bytes,
        read: ReadConsistency,
        mut timeout: Duration,
    ) -> Attempt<QueryResponse, QueryError> {
        let is_behind = || {
            let ReadConsistency::Session { min_end } = read else { return false };
            self.shared.events.position(partition).is_some_and(|applied| applied.offset < min_end)
        };
        if is_behind() {
            let (deadline, wait) = (self.shared.clock.now() + timeout, timeout.min(SESSION_READ_LAG_MAX));
            if self.leads(partition) {
                // The leader also answers if the offset was lost (rule L6), unless it has been deposed.
                return match self.query_once(partition, query, read, wait).await {
                    Attempt::Done(Err(QueryError::Unavailable)) => Attempt::Retry(QueryError::Unavailable),
                    attempt => attempt,
                };
            }
            let mut applied = self.shared.events.watch(partition);
            let caught_up = async { while is_behind() && applied.changed().await.is_ok() {} };
            if self.shared.within(wait, caught_up).await.is_none() {
                return Attempt::Retry(QueryError::Unavailable);
            }
            timeout = deadline.since(self.shared.clock.now());
        }
        self.query_once(partition, query, read, timeout).await
    }

    fn leads(&self, partition: PartitionId) -> bool {
        let Some(node) = self.shared.node.get() else { return false };
        node.topology().partition(partition).is_some_and(|record| record.is_led_by(node.node_id()))
    }

    async fn query_once(
        &self,
        partition: PartitionId,
        query: Bytes,
        read: ReadConsistency,
        timeout: Duration,
    ) -> Attempt<QueryResponse, QueryError> {
        if read == ReadConsistency::Linearizable
            && let Some(response) = self.shared.leases.query(&*self.shared.clock, partition, &query)
        {
            self.shared.counters.reads_by_lease.add(1);
            return Attempt::Done(Ok(response));
        }
        let (now, by_leader) = (self.shared.clock.now(), needs_leader(read));
        if by_leader && let Some(epoch) = self.shared.detours.missed_epoch(now, partition) {
            return Attempt::Retry(QueryError::NotLeader { leader: None, epoch });
        }
        let read = ReadRequest { read, deadline: now + timeout, query };
        let (reply, received) = oneshot::channel();
        match self.shared.shards.inputs(partition).try_send(Input::Read { partition, read, reply }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Attempt::Done(Err(QueryError::Overloaded)),
            Err(TrySendError::Closed(_)) => return Attempt::Retry(QueryError::Unavailable),
        }
        let received = tokio::select! {
            biased;
            received = self.shared.within(timeout, received) => received,
            () = self.shared.until_outdated(partition), if by_leader => return Attempt::Retry(QueryError::Unavailable),
        };
        match received {
            Some(Ok(Err(error @ (QueryError::NotLeader { .. } | QueryError::Damaged)))) => {
                Attempt::Retry(error)
            }
            Some(Ok(result)) => Attempt::Done(result),
            Some(Err(_)) => Attempt::Done(Err(QueryError::Stopped)),
            None => Attempt::Done(Err(QueryError::Unavailable)),
        }
    }

    async fn forward_query(
        &self,
        node: &ClusterKit,
        hop: &Hop,
        partition: PartitionId,
        query: &Bytes,
        read: ReadConsistency,
        timeout: Duration,
    ) -> Attempt<QueryResponse, QueryError> {
        let (deadline_ms, detour) = (millis(timeout), hop.is_detour);
        let request = Request::Query { partition, query: query.clone(), read, deadline_ms, detour };
        let exchange = self.exchange(node, &hop.node, &request, timeout);
        let by_leader = needs_leader(read) && !hop.is_detour;
        let response = tokio::select! {
            biased;
            response = exchange => response,
            () = node.watch().leader_replaced(partition, &hop.node), if by_leader => {
                return Attempt::Retry(QueryError::Unavailable);
            }
            () = self.until_silent(node, &hop.node) => return Attempt::Retry(QueryError::Unavailable),
        };
        if response.is_ok() {
            node.protocol().note_forwarded(&hop.node);
        }
        match response {
            Ok(Some(Response::Query(Err(error)))) => match error {
                QueryError::Overloaded
                | QueryError::NoPartition
                | QueryError::TooLarge { .. }
                | QueryError::Panicked => Attempt::Done(Err(error)),
                _ => Attempt::Retry(error),
            },
            Ok(Some(Response::Query(result))) => Attempt::Done(result),
            Err(MessageError::TooLarge { bytes, bytes_max: limit }) => {
                Attempt::Done(Err(QueryError::TooLarge { bytes, limit }))
            }
            // A query changes nothing, so it may be repeated.
            _ => Attempt::Retry(QueryError::Unavailable),
        }
    }
}

// Other nodes.
impl Router<'_> {
    /// Returns the next node that gets a request for `target`: `target` itself, or another node that forwards
    /// the request. A router that makes no detours returns `None` if the sender should try another node.
    fn next_hop(
        &self,
        node: &ClusterKit,
        topology: &Topology,
        partition: PartitionId,
        target: Option<&NodeId>,
        tries: usize,
    ) -> Option<Hop> {
        let (detours, now) = (&self.shared.detours, self.shared.clock.now());
        if !detours.is_needed(now, partition, target) {
            return target.map(Hop::to);
        }
        // Silent nodes get no requests, so only a probe shows that they answer again.
        for peer in topology.nodes.keys().filter(|peer| topology.is_live(peer) || Some(*peer) == target) {
            if detours.is_silent(now, peer) {
                self.start_probe(node, peer, now);
            }
        }
        if !self.makes_detours {
            // An outdated record may still name the right leader, so the first attempts use it.
            let is_hopeless = tries > 1 && detours.is_outdated(now, partition);
            return target.filter(|target| !is_hopeless && !detours.is_silent(now, target)).map(Hop::to);
        }
        let around = detours.around(now, topology, node.node_id(), tries);
        around.map(|node| Hop { node, is_detour: true }).or_else(|| target.map(Hop::to))
    }

    /// Asks the other nodes for newer topologies, in turn, whenever this node has no controller. Never returns.
    pub(crate) async fn poll_topologies(&self, node: &ClusterKit) {
        let mut first = 0;
        loop {
            self.shared.sleep(TOPOLOGY_POLL).await;
            if node.protocol().has_controller() {
                continue;
            }
            let (detours, topology) = (&self.shared.detours, node.topology());
            let request = Request::Topology { after: detours.newest(topology.clone()).version };
            let members = topology.nodes.values().filter(|peer| peer.stage != MembershipStage::Left);
            let mut peers: Vec<_> = members.map(|peer| &peer.id).filter(|id| *id != node.node_id()).collect();
            first = (first + TOPOLOGY_SOURCES_MAX) % peers.len().max(1);
            peers.rotate_left(first);
            peers.truncate(TOPOLOGY_SOURCES_MAX);
            let begun = self.shared.clock.now();
            let requests = peers.into_iter().map(async |peer| {
                let response = self.exchange(node, peer, &request, TOPOLOGY_POLL).await;
                response.inspect_err(|_| detours.note_silent(begun, peer))
            });
            // Waits for all nodes, so that watches know the silent ones when they choose new sources.
            for response in join_all(requests).await {
                if let Ok(Some(Response::Topology(Some(newer)))) = response {
                    detours.note_missed(self.shared.clock.now(), newer);
                }
            }
        }
    }

    /// Sends a request and returns the response, or `None` if it can't be decoded. Notes whether the node can
    /// be reached.
    async fn exchange(
        &self,
        node: &ClusterKit,
        to: &NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Option<Response>, MessageError> {
        let begun = self.shared.clock.now();
        // This request would end before `until_silent` probes the node.
        if timeout <= PROBE_EVERY {
            self.start_probe(node, to, begun);
        }
        let response = node.request(to, Lane::Data, wire::encode(request), timeout).await;
        match &response {
            Ok(_) => self.shared.detours.note_response(self.shared.clock.now(), to),
            Err(MessageError::NotSent { reason: NotSent::TimedOut | NotSent::Unreachable(_) }) => {
                self.shared.detours.note_silent(begun, to);
            }
            Err(_) => {}
        }
        response.map(|body| wire::decode(&body))
    }

    /// Probes a node with a request that it answers at once, and notes whether it does. The node has been
    /// silent since `since`. The probe is a task, so that it outlasts the request that needed it. Returns `None` if no probe is due.
    fn start_probe(&self, node: &ClusterKit, peer: &NodeId, since: Instant) -> Option<JoinHandle<()>> {
        if !self.shared.detours.is_probe_due(self.shared.clock.now(), peer) {
            return None;
        }
        let (shared, node, peer) = (self.shared.clone(), node.clone(), peer.clone());
        let probe = async move {
            let request = Request::Events { cursors: Vec::new(), wait_ms: 0 };
            if Router::new(&shared).exchange(&node, &peer, &request, PROBE_TIMEOUT).await.is_err() {
                shared.detours.note_silent(since, &peer);
            }
        };
        Some(self.shared.spawn(probe))
    }

    /// Ends once a node turns out not to answer at all. Keeps waiting for a node that is only slow with one
    /// request.
    async fn until_silent(&self, node: &ClusterKit, peer: &NodeId) {
        let (detours, clock) = (&self.shared.detours, &self.shared.clock);
        let begun = clock.now();
        // The node was silent before, but gets the request all the same because no other node is left. It may
        // answer again. One of the waiting requests probes the node, and the others wait for the outcome.
        if detours.is_silent(begun, peer) {
            match self.start_probe(node, peer, begun) {
                Some(probe) => drop(probe.await),
                None => clock.sleep_until(begun + PROBE_TIMEOUT).await,
            }
        }
        while !detours.is_silent(clock.now(), peer) {
            self.shared.sleep(PROBE_EVERY).await;
            if !detours.is_silent(clock.now(), peer)
                && let Some(probe) = self.start_probe(node, peer, begun)
            {
                drop(probe.await);
            }
        }
    }
}

impl Hop {
    fn to(node: &NodeId) -> Self {
        Self { node: node.clone(), is_detour: false }
    }

    fn is_here(&self, node: &ClusterKit) -> bool {
        self.node == *node.node_id()
    }
}

// Waiting.
impl Router<'_> {
    /// Returns true if this node was restarted and finds no majority of its cluster.
    fn is_offline(&self) -> bool {
        let is_starting = !*self.shared.running.borrow();
        is_starting
            && self.shared.node.get().is_some_and(|node| node.protocol().last_known_topology().is_some())
    }

    async fn node(&self, deadline: Instant) -> Option<&ClusterKit> {
        if !*self.shared.running.borrow() {
            let timeout = deadline.since(self.shared.clock.now());
            self.shared.within(timeout, self.shared.is_running()).await.filter(|is_running| *is_running)?;
        }
        self.shared.node.get()
    }

    /// Waits until the partition's record differs from `seen`, for `pause` at most.
    async fn pause(
        &self,
        topology: &mut TopologyWatch,
        seen: &Partition,
        pause: Duration,
        deadline: Instant,
    ) {
        let timeout = deadline.since(self.shared.clock.now()).min(pause);
        let moved = topology
            .wait_for(|newer| newer.partition(seen.id).is_none_or(|record| record.version != seen.version));
        // In both cases the route is looked up again.
        drop(self.shared.within(timeout, moved).await);
    }
}

/// Returns true if the leader has refused a write for lack of replicas, although enough replicas are known to be alive.
/// These followers are new, slow or still catching up, so it is worth waiting for them.
fn lacks_only_live_replicas(
    error: &WriteError,
    node: &ClusterKit,
    topology: &Topology,
    record: &Partition,
) -> bool {
    let needed = match error {
        WriteError::NotEnoughReplicas { .. } => record.min_in_sync as usize,
        WriteError::NotAllReplicas => record.replicas.len(),
        _ => return false,
    };
    let live_count = record.holders().filter(|holder| topology.is_live(holder)).count();
    live_count >= needed && node.protocol().has_controller()
}

fn needs_leader(read: ReadConsistency) -> bool {
    matches!(read, ReadConsistency::Linearizable | ReadConsistency::Leader)
}

/// A session request of this node that a client's write uses until it is answered.
struct SessionGuard<'a> {
    sessions: &'a NodeSessions,
    partition: PartitionId,
    request: SessionRequest,
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.sessions.pool(self.partition).release(self.request.session, self.request.sequence);
    }
}

/// Returns true if the entry takes effect only once, however often it is sent. A session that was opened in
/// vain expires.
fn can_repeat(entry: &Operation) -> bool {
    match entry {
        Operation::NoOp | Operation::OpenSession => true,
        Operation::Write { request, .. } => request.is_some(),
    }
}

/// Returns a node that can answer. This is the leader if the read needs it. Otherwise it is any replica:
/// first the one on this node, then another one with each try. With `avoids_lag`, in-sync replicas come first.
fn target(
    node: &ClusterKit,
    record: &Partition,
    read: ReadConsistency,
    avoids_lag: bool,
    tries: usize,
) -> Option<NodeId> {
    if needs_leader(read) {
        return record.leader.clone();
    }
    let me = node.node_id();
    let mut holders: Vec<&NodeId> = record.holders().collect();
    holders.sort_by_key(|holder| (avoids_lag && !record.is_electable(holder), *holder != me));
    holders.get(tries % holders.len().max(1)).copied().cloned()
}

fn millis(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1)
}

fn duration(deadline_ms: u32) -> Duration {
    Duration::from_millis(u64::from(deadline_ms)).min(DEADLINE_MAX)
}
