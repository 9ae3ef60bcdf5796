//! Sends a write to all replicas that must have it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::id::{NodeId, ReplicaUid};
use clusterkit_core::topology::Node;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::copies::WriteProgress;
use super::{Lease, LeaseLost, Permit};
use crate::error::{BoxError, reason_of};

/// Timeout of the first attempt to send a write to a node. After each timeout, the next attempt gets twice as long.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a write may take in total.
const TIMEOUT_MAX: Duration = Duration::from_hours(24);
/// Pause before a failed attempt is repeated.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);
/// Maximum time that a write waits for replicas that are still being copied. If it takes longer, those
/// replicas are copied again.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);

impl Permit {
    /// Sends a write to the other replicas, and returns `Ok` when the client may be told that the write has
    /// succeeded. Write to this node's own storage first. `patience` limits the total time, to at most a day.
    ///
    /// Calls `send` for every node that must have the write. `send` transfers the write to that node and
    /// returns `Ok` once the node has stored it, as durably as you promise your clients. After an error, or
    /// if it takes longer than a second (then two, four, ...), `send` is called again for the same node. So a node
    /// may receive a write several times, and writes may arrive in another order than they were begun: let your
    /// storage keep the newer version of each value, and refuse epochs older than the newest one that it has seen.
    ///
    /// After `Ok`, every replica that can be elected leader has the write: it survives as long as one of them
    /// does. The minimum number of such replicas is set by [`min_in_sync`](crate::Builder::min_in_sync). If a node dies,
    /// the write waits until the cluster has removed it from the in-sync set, which takes about a second, and then
    /// completes without it, unless fewer than `min_in_sync` replicas would remain.
    /// Replicas that are being copied get the write too. A replica that is alive but does not
    /// accept writes is not removed, and writes fail until its node is repaired or stopped.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn send_to(_: &str, _: clusterkit::Epoch, _: &[u8]) -> std::io::Result<()> { Ok(()) }
    /// # fn store(_: clusterkit::Epoch, _: &[u8]) -> std::io::Result<()> { Ok(()) }
    /// async fn write(lease: &clusterkit::Lease, value: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    ///     let permit = lease.begin()?;
    ///     let epoch = permit.epoch();
    ///     store(epoch, value)?;
    ///     let send = |node: std::sync::Arc<clusterkit::Node>| async move {
    ///         send_to(&node.public_addr, epoch, value).await
    ///     };
    ///     permit.replicate(Duration::from_secs(5), send).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`NotReplicated`]. The outcome of the write is then unknown, also if the future is dropped: some
    /// replicas may have the write, and the next leader may be one of them. Report it to the client as
    /// unknown. It is safe to repeat the write if applying it twice has the same result as applying it once.
    pub async fn replicate<R, T, E>(
        mut self,
        patience: Duration,
        send: impl Fn(Arc<Node>) -> R,
    ) -> Result<(), NotReplicated>
    where
        R: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        if self.gate.has_own_protocol {
            return Err(NotReplicated::Unsupported);
        }
        let patience = patience.min(TIMEOUT_MAX);
        let mut topology = self.gate.replicas.topology.clone();
        let mut write =
            WriteProgress { begun: Instant::now(), accepted: BTreeSet::new(), skip_copies: false };
        let lease = Lease { gate: Arc::clone(&self.gate), epoch: self.epoch };
        let mut lost = pin!(lease.lost());
        let attempt = |node: Arc<Node>, pause: Option<Duration>, limit: Duration| {
            let send = &send;
            async move {
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                let id = node.id.clone();
                match timeout(limit, send(node)).await {
                    Ok(sent) => (id, limit, sent.map_err(Into::into)),
                    Err(elapsed) => (id, limit * 2, Err(BoxError::from(elapsed))),
                }
            }
        };
        let mut attempts = FuturesUnordered::new();
        // The nodes with an attempt in progress, and the replicas that they had when it began.
        let mut sending = BTreeMap::<NodeId, Option<ReplicaUid>>::new();
        // The last error of each node, and the timeout of its next attempt.
        let mut failures = BTreeMap::<NodeId, (BoxError, Duration)>::new();
        loop {
            self.check()?;
            let nodes = Arc::clone(&topology.borrow_and_update());
            write.skip_copies = write.begun.elapsed() >= COPY_TIMEOUT.min(patience);
            let missing = self.gate.replicas.missing(self.epoch, &write);
            if missing.as_ref().is_some_and(BTreeSet::is_empty) {
                return Ok(self.confirm()?);
            }
            if write.begun.elapsed() >= patience {
                let node = missing.into_iter().flatten().next();
                let source = node.as_ref().and_then(|node| failures.remove(node)).map(|(error, _)| error);
                return Err(NotReplicated::TimedOut { node, source });
            }
            let record = nodes.partition(self.gate.partition);
            let uid_on = |node: &NodeId| Some(record?.replica(node)?.uid);
            // A copy waits for permits of older versions, and this write may be waiting for that copy. Removed replicas
            // wait for the same permits before they are released, so attempts to reach them have to end first.
            if let Some(record) = record.filter(|record| record.version > self.version)
                && sending.iter().all(|(node, uid)| uid.is_some() && uid_on(node) == *uid)
                && let Some(serial) = self.gate.renew(self.serial, record.version)
            {
                (self.serial, self.version) = (serial, record.version);
            }
            for node in missing.into_iter().flatten().filter_map(|id| nodes.nodes.get(&id)) {
                if let Entry::Vacant(entry) = sending.entry(node.id.clone()) {
                    entry.insert(uid_on(&node.id));
                    let failure = failures.get(&node.id);
                    let limit = failure.map_or(ATTEMPT_TIMEOUT, |(_, limit)| *limit);
                    attempts.push(attempt(Arc::clone(node), failure.map(|_| ATTEMPT_PAUSE), limit));
                }
            }
            let limit = if write.skip_copies { patience } else { patience.min(COPY_TIMEOUT) };
            tokio::select! {
                Some((node, limit, sent)) = attempts.next() => {
                    sending.remove(&node);
                    match sent {
                        Ok(_) => drop(write.accepted.insert(node)),
                        Err(error) => drop(failures.insert(node, (error, limit))),
                    }
                }
                changed = topology.changed() => if changed.is_err() {
                    return Err(LeaseLost::Stopped.into());
                },
                lost = &mut lost => return Err(lost.into()),
                () = sleep_until(write.begun + limit) => {}
            }
        }
    }
}

/// A write was not confirmed by all replicas that must have it. The outcome of the write is unknown.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NotReplicated {
    /// The lease ended before the write was complete. Repeat the write at the leader that the route names.
    #[error(
        "the lease ended before all replicas had the write; if it is idempotent, repeat it at the leader"
    )]
    LeaseLost(#[from] LeaseLost),
    /// A replica did not accept the write in time. Repeat the write. The message includes the node and the cause.
    #[error("{}; repeat the write if it is idempotent", timeout_reason(node.as_ref(), source.as_ref()))]
    TimedOut {
        /// A node that did not accept the write, if one is known.
        node: Option<NodeId>,
        /// Why the last attempt to send the write to that node failed.
        source: Option<BoxError>,
    },
    /// The handler sets `leads_without_activate`, so the leader doesn't know which replicas are being copied. Nothing
    /// was sent. Don't retry.
    #[error(
        "`replicate` doesn't work with `leads_without_activate`; return false from that method, or replicate with your own protocol"
    )]
    Unsupported,
}

fn timeout_reason(node: Option<&NodeId>, source: Option<&BoxError>) -> String {
    let Some(node) = node else { return "not all replicas accepted the write in time".to_owned() };
    let cause = source.map_or_default(|source| format!(" ({})", reason_of(&**source)));
    format!("node {node} did not accept the write in time{cause}")
}
