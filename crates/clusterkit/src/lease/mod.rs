//! Leases and fencing, for programs that keep their own storage.
//!
//! A [`Lease`] is valid as long as two conditions hold: the controller supports this run of the node, which
//! is limited by time ([`ControllerSupport`]), and there is no newer epoch of the partition ([`Gate`]). Each
//! write takes a [`Permit`] and confirms it before the write is acknowledged. A handover, or a change of the
//! partition's record, waits until the affected permits have been dropped.
//!
//! Invariants:
//! - On each node, leases of different epochs of one partition are never valid at the same time.
//! - A permit is confirmed only if, at some moment during [`Permit::confirm`], the node was supported and its
//!   gate was at the permit's epoch.

mod copies;
mod gate;
mod replicate;
mod support;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::id::{Epoch, PartitionId, PartitionVersion};
use clusterkit_core::topology::Topology;
use parking_lot::RwLock;
use tokio::sync::watch;

pub(crate) use self::copies::CopyId;
pub(crate) use self::gate::Gate;
pub use self::replicate::NotReplicated;
pub(crate) use self::support::ControllerSupport;

/// The right of this node to write one partition in one epoch.
///
/// A lease ends when a newer epoch begins, when the controller's support for this node expires, or when the
/// node stops. Support is renewed in the background, so a lease lasts as long as the node leads the partition
/// and is connected to its cluster. If the node is disconnected or its process is suspended, the lease
/// expires before another node may write.
///
/// An expired lease becomes valid again when support is renewed and no other node was elected in the
/// meantime. A lease of an older epoch never becomes valid again. Clones refer to the same lease.
///
/// To write, [begin](Self::begin) a write, store it on this node, and [replicate](Permit::replicate) it. If all
/// data is in an external store, [confirm](Permit::confirm) the write instead:
///
/// ```
/// fn write(lease: &clusterkit::Lease) -> Result<(), clusterkit::LeaseLost> {
///     let permit = lease.begin()?;
///     // Write to the external store with `permit.epoch()`. The store must reject epochs older than the
///     // newest one that it has seen.
///     permit.confirm()
///     // Only now tell your client that the write succeeded.
/// }
/// ```
#[derive(Clone)]
pub struct Lease {
    gate: Arc<Gate>,
    epoch: Epoch,
}

impl Lease {
    /// Returns the partition that may be written.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.gate.partition
    }

    /// Returns the fencing token, which is greater than that of all earlier leases of this partition. Send it
    /// to external stores with each write, and let them reject tokens older than the newest one that they
    /// have seen.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Checks whether a write may begin now. The result can be outdated immediately: use a [`Permit`] for
    /// everything that must not happen without the lease.
    ///
    /// Cheap: reads the clock and one atomic, and locks the partition's state for a few instructions.
    ///
    /// # Errors
    ///
    /// The reason why no write may begin. Nothing changed.
    pub fn check(&self) -> Result<(), LeaseLost> {
        self.gate.check_begin(self.epoch, self.gate.support.now())
    }

    /// Returns true if [`check`](Self::check) succeeds.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.check().is_ok()
    }

    /// Returns how long the lease remains valid without any further contact to the controller, unless this
    /// node itself hands the partition over or stops. Zero if [`check`](Self::check) fails.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let now = self.gate.support.now();
        let until = self.gate.support.until();
        self.gate.check_begin(self.epoch, now).map_or(Duration::ZERO, |()| until.since(now))
    }

    /// Waits until the lease has ended, and returns the reason. Returns immediately if it has already ended.
    /// A handover in progress does not end the lease, because it may be cancelled.
    ///
    /// A suspended process notices the end only when it resumes. So use this to stop work in time, not as a
    /// replacement for [`Permit::confirm`]. The future can be dropped and the method called again.
    pub async fn lost(&self) -> LeaseLost {
        loop {
            // Created before the check, so that a change after the check is not missed.
            let superseded = self.gate.ended.notified();
            let stopped = self.gate.support.ended.notified();
            if let Err(lost) = self.gate.check_end(self.epoch) {
                return lost;
            }
            tokio::select! {
                () = superseded => {}
                () = stopped => {}
                () = self.gate.support.run_out() => {}
            }
        }
    }

    /// Begins a write. Hold the permit until the write has finished, but no longer.
    ///
    /// Costs as much as [`check`](Self::check), plus an entry in the partition's list of permits.
    ///
    /// # Errors
    ///
    /// The reason why no write may begin. Nothing changed.
    pub fn begin(&self) -> Result<Permit, LeaseLost> {
        let (serial, version) = self.gate.issue(self.epoch)?;
        Ok(Permit { gate: Arc::clone(&self.gate), epoch: self.epoch, serial, version })
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("partition", &self.partition())
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

/// A write in progress under a [`Lease`].
///
/// As long as a permit exists, the partition is not handed over to another node, and changes of its replicas
/// do not complete. So a permit that is held for a long time delays them, and a leaked permit blocks them
/// until the node restarts. Take one permit per write, not one per connection.
///
/// Dropping the permit ends the write, whether it was confirmed or not.
#[must_use = "a write ends when its permit is dropped: hold it until then, and confirm it"]
pub struct Permit {
    gate: Arc<Gate>,
    epoch: Epoch,
    /// Number of the permit at its gate.
    serial: u64,
    version: PartitionVersion,
}

impl Permit {
    /// Returns the fencing token of the lease.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the version of the partition's record at the time when the permit was issued.
    #[must_use]
    pub fn version(&self) -> PartitionVersion {
        self.version
    }

    /// Checks whether the write could be acknowledged now. Use it to abort long writes early; only
    /// [`confirm`](Self::confirm) gives the final result.
    ///
    /// # Errors
    ///
    /// The reason why the write cannot be acknowledged. Nothing changed.
    pub fn check(&self) -> Result<(), LeaseLost> {
        self.gate.check_end(self.epoch)
    }

    /// Performs the final check before a write is acknowledged. `Ok` means that the lease was valid at a
    /// moment after this call began. So no other node has led the partition since the write began, even if
    /// this process was suspended in between. Also succeeds while a handover is waiting for this permit.
    /// `docs/hooks.md` lists the exceptions under "Leases".
    ///
    /// This says nothing about the other replicas. [`replicate`](Self::replicate) sends them the write, and
    /// includes this check.
    ///
    /// Costs as much as [`Lease::check`].
    ///
    /// # Errors
    ///
    /// The reason why the lease is not valid. The outcome of the write is then unknown: the written data may
    /// remain, or may be overwritten by the next leader. Report it to the client as unknown, not as failed.
    pub fn confirm(self) -> Result<(), LeaseLost> {
        // Checked before `self` is dropped, because a waiting handover continues after the drop.
        self.check()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.settle(self.serial);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit")
            .field("partition", &self.gate.partition)
            .field("epoch", &self.epoch)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

/// This node may not write the partition, or may no longer write it.
///
/// If the program gets this error instead of a [`Permit`], no write was begun. If the program already holds a permit, the
/// outcome of its write is unknown, whatever the variant. If several reasons apply, any of them is returned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseLost {
    /// The controller's support expired, because this node was disconnected or its process was suspended.
    /// Another node may already lead the partition. Route the request again once this node is connected to
    /// its cluster.
    #[error("the lease expired: this node is or was disconnected from its cluster; retry later, {IF_BEGUN}")]
    Expired,
    /// The partition is being handed over to another node. Retry after a moment: route the request again for
    /// the new leader, or use this node if the handover was cancelled.
    #[error("the partition is being handed over to another node; retry shortly")]
    HandingOver,
    /// This node does not lead the partition. Retry on the leader that the route names.
    #[error("this node does not lead the partition; retry on the leader, {IF_BEGUN}")]
    NotLeader,
    /// This node is stopping or has stopped. Retry on another node.
    #[error("this node is stopping; retry on another node, {IF_BEGUN}")]
    Stopped,
    /// A newer epoch has begun, so this lease never becomes valid again. Retry on the leader that the route
    /// names. That may be this node, in the newer epoch.
    #[error("the lease ended because epoch {epoch} began; retry on the leader, {IF_BEGUN}")]
    Superseded {
        /// The newest epoch that this node knows.
        epoch: Epoch,
    },
}

const IF_BEGUN: &str = "but repeat a write that has begun only if it is idempotent";

/// All leases of a node.
#[derive(Debug)]
pub(crate) struct Leases {
    pub(crate) support: Arc<ControllerSupport>,
    topology: watch::Receiver<Arc<Topology>>,
    /// At most one gate per partition. Gates are never removed, because leases refer to them.
    gates: RwLock<BTreeMap<PartitionId, Arc<Gate>>>,
    /// True if the program replicates by itself, so that leaders aren't told about copies.
    has_own_protocol: bool,
}

impl Leases {
    /// Creates closed leases. `topology` must show a new version only after the leases were updated for it.
    pub(crate) fn new(support: Arc<ControllerSupport>, topology: watch::Receiver<Arc<Topology>>) -> Self {
        Self { support, topology, gates: RwLock::new(BTreeMap::new()), has_own_protocol: false }
    }

    pub(crate) fn with_own_protocol(self, has_own_protocol: bool) -> Self {
        Self { has_own_protocol, ..self }
    }

    /// Returns the gate of `partition`, and creates it if it does not exist.
    pub(crate) fn gate(&self, partition: PartitionId) -> Arc<Gate> {
        let mut gates = self.gates.write();
        Arc::clone(gates.entry(partition).or_insert_with(|| Arc::new(Gate::new(partition, self))))
    }

    /// Returns the current lease of `partition`.
    pub(crate) fn lead(&self, partition: PartitionId) -> Result<Lease, LeaseLost> {
        let gates = self.gates.read();
        let gate = gates.get(&partition).ok_or(LeaseLost::NotLeader)?;
        Ok(Lease { epoch: gate.lead()?, gate: Arc::clone(gate) })
    }

    /// Returns the number of partitions that can be written on this node now.
    #[cfg(feature = "http")]
    pub(crate) fn open_count(&self) -> usize {
        let gates = self.gates.read();
        gates.values().filter(|gate| gate.lead().is_ok()).count()
    }
}
