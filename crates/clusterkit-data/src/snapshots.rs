//! Transfers snapshots between nodes, or between two replicas of one node, in chunks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use clusterkit::messages::{Lane, MessageError};
use clusterkit::{BoxError, ClusterKit};
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::replica::{ReplicaKey, SnapshotHeader};
use clusterkit_core::text::ErrorChain;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;
use clusterkit_storage::state_store::{Digest, StateError};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::copies::SnapshotProgress;
use crate::engine::Input;
use crate::limits::{
    SALVAGE_PAUSE, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNK_TIMEOUT, SNAPSHOT_IDLE_MAX, SNAPSHOT_RETRY_PAUSE,
    SNAPSHOT_URGENT_TURN_BYTES, SNAPSHOTS_MAX, SNAPSHOTS_PER_RECEIVER_MAX, SNAPSHOTS_URGENT_MAX,
};
use crate::shared::Shared;
use crate::storage::Receiver;
use crate::wire::{self, Request, Response};

/// Sends a snapshot of a replica to a follower. Returns the end of the snapshot if the follower accepted it.
pub(crate) async fn send(
    shared: &Arc<Shared>,
    node: &ClusterKit,
    key: ReplicaKey,
    to: &NodeId,
) -> Option<u64> {
    let _permit = shared.copy_permits.acquire(node, key.partition, to).await?;
    let sent = try_send(shared, node, key, to).await;
    if let Err(error) = &sent {
        tracing::info!(target: "clusterkit::data", partition = %key.partition, %to, error = %ErrorChain(&**error), "a snapshot could not be sent; the leader retries while the follower needs it; if this repeats, see the logs of both nodes");
    }
    sent.ok()
}

/// Limits the number of snapshots that this node sends.
pub(crate) struct SendPermits {
    ordinary: Semaphore,
    /// Further permits, for snapshots that writes wait for.
    urgent: Semaphore,
    /// Each receiver's share of `ordinary`.
    shares: Mutex<BTreeMap<NodeId, Weak<Semaphore>>>,
}

type SendPermit<'a> = (SemaphorePermit<'a>, Option<OwnedSemaphorePermit>);

impl SendPermits {
    pub(crate) fn new() -> Self {
        Self {
            ordinary: Semaphore::new(SNAPSHOTS_MAX),
            urgent: Semaphore::new(SNAPSHOTS_URGENT_MAX),
            shares: Mutex::default(),
        }
    }

    /// Waits until a transfer may begin. A transfer to a dead node takes no permit, because it would hold the permit until its
    /// timeout. Returns `None` if this node stops.
    async fn acquire(
        &self,
        node: &ClusterKit,
        partition: PartitionId,
        to: &NodeId,
    ) -> Option<SendPermit<'_>> {
        let mut watch = node.watch();
        let observe = |topology: &Topology| (topology.is_live(to), topology.awaits_replica(partition));
        let mut topology = watch.current();
        loop {
            let observed @ (is_live, is_urgent) = observe(&topology);
            tokio::select! {
                biased;
                newer = watch.wait_for(|newer| observe(newer) != observed) => topology = newer?,
                permit = self.acquire_ordinary(to), if is_live => return permit,
                permit = self.urgent.acquire(), if is_live && is_urgent => return Some((permit.ok()?, None)),
            }
        }
    }

    async fn acquire_ordinary(&self, to: &NodeId) -> Option<SendPermit<'_>> {
        let share = self.share(to).acquire_owned().await.ok()?;
        Some((self.ordinary.acquire().await.ok()?, Some(share)))
    }

    fn share(&self, to: &NodeId) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        let share = shares.get(to).and_then(Weak::upgrade);
        let share = share.unwrap_or_else(|| Arc::new(Semaphore::new(SNAPSHOTS_PER_RECEIVER_MAX)));
        shares.insert(to.clone(), Arc::downgrade(&share));
        share
    }
}

async fn try_send(
    shared: &Arc<Shared>,
    node: &ClusterKit,
    key: ReplicaKey,
    to: &NodeId,
) -> Result<u64, BoxError> {
    let snapshots =
        shared.storage_handles().ok_or("the storage is not open; report this as a bug")?.snapshots;
    let tail = snapshots.keep_tail(key);
    let opened = shared.io.run(0, move || snapshots.open_snapshot(key)).await?;
    let (end, mut reader) = opened.ok_or("the replica has no state")?;
    let digest = reader.digest();
    let header = shared
        .ask_engine(key.partition, |reply| Input::SnapshotHeader { key, to: to.clone(), end, tail, reply })
        .await;
    let header = header.flatten().ok_or("the follower no longer needs the snapshot")?;
    let transfer = shared.incoming.transfer_next();
    call(node, to, &Request::SnapshotBegin { transfer, header, digest }).await?;
    let begun = shared.clock.now();
    let (mut turn_bytes, mut next_at) = (0, begun);
    for number in 0.. {
        let read_chunk = move || reader.next_chunk(SNAPSHOT_CHUNK_BYTES).map(|entries| (entries, reader));
        let (entries, rest) = shared.io.run(0, read_chunk).await?;
        reader = rest;
        let Some(entries) = entries else { break };
        let bytes: usize = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
        next_at = shared.copy_limiter.take(shared.clock.now(), bytes);
        let chunk = Request::SnapshotChunk { transfer, number, entries };
        if let Err(error) = call_with_retries(shared, node, to, &chunk).await {
            // Otherwise, failed attempts would take more than the rate, and all later snapshots would wait for the excess.
            shared.clock.sleep_until(next_at).await;
            return Err(error);
        }
        shared.counters.copied_out.add(bytes as u64);
        shared.send_input(key.partition, Input::SnapshotAdvanced { key, to: to.clone(), begun }).await;
        turn_bytes += bytes;
        if turn_bytes >= SNAPSHOT_URGENT_TURN_BYTES || !node.topology().awaits_replica(key.partition) {
            turn_bytes = 0;
            shared.clock.sleep_until(next_at).await;
        }
    }
    // Otherwise, a series of small urgent snapshots would ignore the rate.
    shared.clock.sleep_until(next_at).await;
    call_with_retries(shared, node, to, &Request::SnapshotEnd { transfer }).await?;
    Ok(end)
}

/// Repeats a request after connection failures, because a failed transfer starts again from the first chunk.
async fn call_with_retries(
    shared: &Shared,
    node: &ClusterKit,
    to: &NodeId,
    request: &Request,
) -> Result<(), BoxError> {
    let deadline = shared.clock.now() + SNAPSHOT_CHUNK_TIMEOUT;
    loop {
        let Err(error) = call(node, to, request).await else { return Ok(()) };
        let is_transient =
            matches!(error.downcast_ref(), Some(MessageError::Lost | MessageError::NotSent { .. }));
        if !is_transient || shared.clock.now() >= deadline {
            return Err(error);
        }
        shared.sleep(SNAPSHOT_RETRY_PAUSE).await;
    }
}

/// Sends a request of a snapshot transfer, and waits until the receiver has accepted it.
async fn call(node: &ClusterKit, to: &NodeId, request: &Request) -> Result<(), BoxError> {
    let response = node.request(to, Lane::Bulk, wire::encode(request), SNAPSHOT_CHUNK_TIMEOUT).await?;
    match wire::decode(&response) {
        Some(Response::Snapshot(true)) => Ok(()),
        _ => Err("the receiver refused the snapshot".into()),
    }
}

/// Passes a complete snapshot to the engine. Returns true if the snapshot is installed, and discards it otherwise.
async fn offer(shared: &Shared, header: SnapshotHeader, salvaged: Option<ReplicaKey>) -> bool {
    let (key, end) = (header.receiver(), header.end);
    let installs =
        shared.ask_engine(key.partition, |reply| Input::SnapshotReceived { header, salvaged, reply });
    let installs = installs.await.unwrap_or(false);
    if !installs && let Some(storage) = shared.storage_handles() {
        storage.snapshots.discard(key, end);
    }
    installs
}

/// Copies the state of a replaced replica to its successor (rule D4). The state may be the last copy of the data,
/// so the attempts end only when it is copied, unreadable or removed.
pub(crate) async fn salvage(shared: Arc<Shared>, from: ReplicaKey, empty: SnapshotHeader) {
    let partition = from.partition;
    let header = loop {
        match try_salvage(&shared, from, empty.clone()).await {
            Ok(header) => break header.unwrap_or(empty),
            Err(error) => {
                tracing::error!(target: "clusterkit::data", %partition, error = %ErrorChain(&*error), "could not copy the state of a replaced replica; trying again; if this repeats, check the disk and its free space");
            }
        }
        shared.sleep(SALVAGE_PAUSE).await;
    };
    if shared.storage_handles().is_some_and(|storage| !storage.snapshots.has_failed()) {
        offer(&shared, header, Some(from)).await;
    }
}

/// Returns the header of the copy, or `None` if there is no intact state.
async fn try_salvage(
    shared: &Shared,
    from: ReplicaKey,
    mut header: SnapshotHeader,
) -> Result<Option<SnapshotHeader>, BoxError> {
    let _permit = shared.salvage_permit.acquire().await?;
    let snapshots =
        shared.storage_handles().ok_or("the storage is not open; report this as a bug")?.snapshots;
    let opened = shared.io.run(0, move || {
        let reader = snapshots.open_replaced(from, &mut header)?;
        Some(snapshots.begin_install(header.receiver()).map(|receiver| (reader, receiver, header)))
    });
    let Some((mut reader, mut receiver, header)) = opened.await.transpose()? else { return Ok(None) };
    let (digest, mut copied) = (reader.digest(), Digest::empty(header.end));
    tracing::warn!(
        target: "clusterkit::data", partition = %from.partition, offset = header.end, entries = digest.entries,
        "no complete replica is available; copying the state of this node's earlier replica, which may lack the newest writes; if the partition stays unavailable, see \"Partitions that wait for missing data\" in docs/operations.md"
    );
    loop {
        let chunk;
        (chunk, reader) = shared.io.run(0, move || (reader.next_chunk(SNAPSHOT_CHUNK_BYTES), reader)).await;
        if matches!(chunk, Err(StateError::Damaged(_))) {
            return Ok(None);
        }
        let Some(entries) = chunk? else { break };
        entries.iter().for_each(|(key, value)| copied.add(key, value));
        receiver = shared.io.run(0, move || receiver.push(&entries).map(|()| receiver)).await?;
    }
    // A failed installation would replace the successor, and the next one would copy the same state.
    if copied != digest {
        return Ok(None);
    }
    if receiver.ready(digest) { Ok(Some(header)) } else { Err("another snapshot is being installed".into()) }
}

/// Snapshots that this node is receiving.
///
/// Invariant: at most [`SNAPSHOTS_MAX`] plus [`SNAPSHOTS_URGENT_MAX`], and one per replica.
#[derive(Default)]
pub(crate) struct IncomingSnapshots {
    state: Mutex<IncomingState>,
}

#[derive(Default)]
struct IncomingState {
    /// True once the storage is closing. Nothing more may be opened in it.
    is_closed: bool,
    transfer_last: u64,
    receiving: BTreeMap<ReplicaKey, IncomingSnapshot>,
}

struct IncomingSnapshot {
    from: NodeId,
    transfer: u64,
    header: SnapshotHeader,
    digest: Digest,
    /// Locked while a chunk is being stored, so that a repeated chunk waits for the result. `None` after a failure.
    chunks: Arc<tokio::sync::Mutex<Option<StoredChunks>>>,
    progress: SnapshotProgress,
    received_at: Instant,
}

struct StoredChunks {
    receiver: Receiver,
    count: u64,
}

impl IncomingSnapshots {
    fn transfer_next(&self) -> u64 {
        let mut state = self.state.lock();
        state.transfer_last += 1;
        state.transfer_last
    }

    /// Abandons all incoming snapshots, and refuses new ones.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let abandoned = std::mem::take(&mut state.receiving);
        drop(state);
        drop(abandoned);
    }

    /// Abandons snapshots that are outdated, or have received no chunk for too long. Their data takes up disk space,
    /// and they keep other snapshots from being received.
    pub(crate) fn abandon_stale(&self, now: Instant, is_outdated: impl Fn(&SnapshotHeader) -> bool) {
        let is_stale = |_: &ReplicaKey, receiving: &mut IncomingSnapshot| {
            now.since(receiving.received_at) >= SNAPSHOT_IDLE_MAX || is_outdated(&receiving.header)
        };
        let stale: Vec<_> = self.state.lock().receiving.extract_if(.., is_stale).collect();
        for (key, receiving) in stale {
            tracing::info!(target: "clusterkit::data", partition = %key.partition, from = %receiving.from, "abandoned an incoming snapshot that is outdated or received no more data");
        }
    }

    /// Returns the progress of the snapshot that is being received for a replica, if there is one.
    pub(crate) fn progress(&self, key: ReplicaKey) -> Option<SnapshotProgress> {
        self.state.lock().receiving.get(&key).map(|receiving| receiving.progress)
    }

    /// Handles a request of a snapshot transfer. Returns false if the snapshot or its chunk is refused.
    pub(crate) async fn handle(&self, shared: &Arc<Shared>, from: NodeId, request: Request) -> bool {
        match request {
            Request::SnapshotBegin { transfer, header, digest } => {
                // A late request of an earlier leader must not replace the current leader's snapshot. And the store
                // would reject a snapshot that began during the installation of another.
                let accepted = shared
                    .ask_engine(header.partition, |reply| Input::SnapshotOffered {
                        header: header.clone(),
                        reply,
                    })
                    .await;
                accepted == Some(true) && self.begin(shared, from, transfer, header, digest).await
            }
            Request::SnapshotChunk { transfer, number, entries } => {
                self.receive_chunk(shared, &from, transfer, number, entries).await
            }
            Request::SnapshotEnd { transfer } => self.end(shared, &from, transfer).await,
            _ => false,
        }
    }

    async fn begin(
        &self,
        shared: &Arc<Shared>,
        from: NodeId,
        transfer: u64,
        header: SnapshotHeader,
        digest: Digest,
    ) -> bool {
        let key = header.receiver();
        let now = shared.clock.now();
        // A sender that has restarted uses its numbers again.
        self.remove(&from, transfer);
        let is_urgent = shared.node.get().is_some_and(|node| node.topology().awaits_replica(key.partition));
        let count_max = SNAPSHOTS_MAX + if is_urgent { SNAPSHOTS_URGENT_MAX } else { 0 };
        {
            let mut state = self.state.lock();
            let replaced = state.receiving.remove(&key);
            let is_full = state.receiving.len() >= count_max;
            drop(state);
            drop(replaced);
            if is_full {
                return false;
            }
        }
        let Some(snapshots) = shared.storage_handles().map(|storage| storage.snapshots) else { return false };
        let opened = shared.io.run(0, move || snapshots.begin_install(key)).await;
        let Ok(receiver) = opened else { return false };
        let receiving = IncomingSnapshot {
            from,
            transfer,
            header,
            digest,
            chunks: Arc::new(Some(StoredChunks { receiver, count: 0 }).into()),
            progress: SnapshotProgress { entries_total: digest.entries, ..SnapshotProgress::default() },
            received_at: now,
        };
        let mut state = self.state.lock();
        // Other snapshots may have begun in the meantime.
        let has_room = state.receiving.len() < count_max || state.receiving.contains_key(&key);
        let is_kept = has_room && !state.is_closed;
        // A snapshot that isn't kept is dropped after the lock is released.
        let surplus = if is_kept { state.receiving.insert(key, receiving) } else { Some(receiving) };
        drop(state);
        drop(surplus);
        is_kept
    }

    async fn receive_chunk(
        &self,
        shared: &Arc<Shared>,
        from: &NodeId,
        transfer: u64,
        number: u64,
        entries: Vec<(Bytes, Bytes)>,
    ) -> bool {
        let chunks = self.update(from, transfer, |receiving| {
            receiving.received_at = shared.clock.now();
            receiving.chunks.clone()
        });
        let Some(chunks) = chunks else { return false };
        let mut chunks = chunks.lock().await;
        let Some(mut stored) = chunks.take_if(|stored| stored.count == number) else {
            // The sender repeats a chunk whose response was lost.
            return chunks.as_ref().is_some_and(|stored| number < stored.count);
        };
        let bytes: usize = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
        let count = entries.len() as u64;
        match shared.io.run(0, move || stored.receiver.push(&entries).map(|()| stored.receiver)).await {
            Ok(receiver) => *chunks = Some(StoredChunks { receiver, count: number + 1 }),
            Err(error) => {
                tracing::warn!(target: "clusterkit::data", %from, error = %ErrorChain(&error), "could not store an incoming snapshot; the leader sends it again; if this repeats, check the disk and its free space");
                self.remove(from, transfer);
                return false;
            }
        }
        shared.counters.copied_in.add(bytes as u64);
        let counted = self.update(from, transfer, |receiving| {
            receiving.progress.bytes += bytes as u64;
            receiving.progress.entries += count;
        });
        counted.is_some()
    }

    async fn end(&self, shared: &Arc<Shared>, from: &NodeId, transfer: u64) -> bool {
        let Some(IncomingSnapshot { header, digest, chunks, .. }) = self.remove(from, transfer) else {
            return false;
        };
        let stored = chunks.lock().await.take();
        stored.is_some_and(|stored| stored.receiver.ready(digest)) && offer(shared, header, None).await
    }

    /// Returns `None` if the transfer was abandoned or replaced.
    fn update<T>(
        &self,
        from: &NodeId,
        transfer: u64,
        change: impl FnOnce(&mut IncomingSnapshot) -> T,
    ) -> Option<T> {
        self.state
            .lock()
            .receiving
            .values_mut()
            .find(|receiving| receiving.is_transfer(from, transfer))
            .map(change)
    }

    fn remove(&self, from: &NodeId, transfer: u64) -> Option<IncomingSnapshot> {
        let removed = self
            .state
            .lock()
            .receiving
            .extract_if(.., |_, receiving| receiving.is_transfer(from, transfer))
            .next();
        removed.map(|(_, receiving)| receiving)
    }
}

impl IncomingSnapshot {
    fn is_transfer(&self, from: &NodeId, transfer: u64) -> bool {
        self.from == *from && self.transfer == transfer
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use clusterkit::EarlierRun;
    use clusterkit::net::SystemClock;
    use clusterkit_sim_disk::SimDisk;
    use clusterkit_storage::disk::Operation;
    use clusterkit_storage::worker::IoMode;
    use futures_util::future::join_all;

    use super::*;
    use crate::storage::state_headroom;
    use crate::storage::tests::{DIR, Node, Registers, header, key, leave, record, set};
    use crate::{Data, Options};

    async fn begin(shared: &Arc<Shared>, from: &NodeId, transfer: u64, key: ReplicaKey) -> bool {
        let header = SnapshotHeader { end: 9, ..header(key, &[]) };
        shared.incoming.begin(shared, from.clone(), transfer, header, Digest::empty(9)).await
    }

    fn opened() -> Data {
        opened_on(&SimDisk::new())
    }

    fn opened_on(disk: &SimDisk) -> Data {
        let mut options = Options::new(DIR).environment(Arc::new(SystemClock), Arc::new(disk.clone()));
        options.io = IoMode::Threads;
        let data = Data::new(options, Registers);
        data.open(Path::new("/"), &EarlierRun::default()).unwrap();
        data
    }

    /// Returns a disk on which replica 1 has a state of several chunks, which ends at offset 6.
    fn disk_with_state() -> SimDisk {
        let disk = SimDisk::new();
        let mut node = Node::with_default_states(&disk);
        let value = "v".repeat(SNAPSHOT_CHUNK_BYTES / 3);
        let records: Vec<_> = (0..6).map(|name| record(1, 1, set(format!("{name}={value}")))).collect();
        node.create(key(1));
        node.append(key(1), 0, &records);
        node.apply(key(1), 0, &records);
        node.maintain();
        disk
    }

    /// Copies the state of replica 1 to replica 2. Returns the end of the copy.
    async fn salvaged_end(data: &Data) -> Result<Option<u64>, BoxError> {
        let copied = try_salvage(data.shared(), key(1), header(key(2), &[])).await?;
        Ok(copied.map(|header| header.end))
    }

    #[tokio::test]
    async fn a_salvage_without_room_can_be_repeated() {
        let disk = disk_with_state();
        let data = opened_on(&disk);
        let reserve_bytes = data.shared().storage_handles().unwrap().disk.space().reserve_bytes;
        // The copy can't begin, or can't finish.
        for room_bytes in [0, SNAPSHOT_CHUNK_BYTES as u64] {
            leave(&disk, state_headroom(reserve_bytes) + room_bytes);
            assert_matches!(salvaged_end(&data).await, Err(_));
        }
        disk.set_capacity_bytes(None);
        assert_matches!(salvaged_end(&data).await, Ok(Some(6)));
    }

    /// The engine removes a state that is reported as missing, unless the storage has failed.
    #[tokio::test]
    async fn a_salvage_does_not_report_a_state_as_missing_after_a_failed_read() {
        let stored = disk_with_state();
        for read_count in 0.. {
            let disk = stored.fork();
            let data = opened_on(&disk);
            disk.fail(Operation::Read, read_count);
            let end = salvaged_end(&data).await;
            if disk.will_fail(Operation::Read) {
                assert_matches!((read_count, end), (1.., Ok(Some(6))));
                break;
            }
            let has_failed = data.shared().storage_handles().unwrap().snapshots.has_failed();
            assert!(has_failed || !matches!(end, Ok(None)), "read {read_count}");
        }
    }

    /// The only thread for disk work is busy until all snapshots have passed the first check of the limit.
    #[test]
    fn snapshots_that_begin_together_keep_the_limit() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            let data = opened();
            let (shared, from) = (data.shared(), NodeId::new("a").unwrap());
            let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
            let busy = tokio::task::spawn_blocking(move || released.recv());
            let begin = |number| begin(shared, &from, number, key(number));
            let begun = join_all((0..=SNAPSHOTS_MAX as u64).map(begin));
            let (begun, ()) = tokio::join!(biased; begun, async { release.send(()).unwrap() });
            busy.await.unwrap().unwrap();
            assert_eq!(begun.into_iter().filter(|is_accepted| *is_accepted).count(), SNAPSHOTS_MAX);
        });
    }

    #[tokio::test]
    async fn chunks_of_a_restarted_sender_do_not_reach_its_earlier_snapshot() {
        let data = opened();
        let (shared, from) = (data.shared(), NodeId::new("a").unwrap());
        let chunk =
            Request::SnapshotChunk { transfer: 1, number: 0, entries: vec![("key".into(), "value".into())] };
        assert!(begin(shared, &from, 1, key(1)).await && begin(shared, &from, 1, key(2)).await);
        for request in [chunk.clone(), chunk] {
            assert!(shared.incoming.handle(shared, from.clone(), request).await);
        }
        assert_eq!(shared.incoming.progress(key(1)), None);
        assert_eq!(shared.incoming.progress(key(2)).unwrap().entries, 1);
    }

    /// If no other node sent a snapshot, the received data would stay forever.
    #[tokio::test]
    async fn a_snapshot_that_receives_no_more_chunks_is_abandoned() {
        let data = opened();
        let (shared, from) = (data.shared(), NodeId::new("a").unwrap());
        let incoming = &shared.incoming;
        for number in 0..SNAPSHOTS_MAX as u64 {
            assert!(begin(shared, &from, number, key(number)).await);
        }
        assert!(!begin(shared, &from, 9, key(9)).await, "too many snapshots are being received");
        let now = shared.clock.now();
        incoming.abandon_stale(now, |_| false);
        assert_eq!(incoming.state.lock().receiving.len(), SNAPSHOTS_MAX);
        incoming.abandon_stale(now + SNAPSHOT_IDLE_MAX, |_| false);
        assert!(incoming.state.lock().receiving.is_empty());
        assert!(!incoming.handle(shared, from, Request::SnapshotEnd { transfer: 0 }).await);
    }
}
