//! Decides whether this node may write a partition, and tracks the writes in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::{Epoch, PartitionId, PartitionVersion};
use clusterkit_core::time::Instant;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::copies::Replicas;
use super::support::ControllerSupport;
use super::{LeaseLost, Leases};

/// Write access to a partition that this node leads or has led. Knows the current epoch and all outstanding
/// permits.
///
/// Invariants:
/// - The epoch of each opening is greater than all epochs that this gate led before, so an epoch that was
///   [closed](Self::close) stays closed. It is also not older than any epoch that the gate knows of. It can
///   be equal: the epoch that ended this node's last one may have this node as its leader.
/// - After an epoch was given up, no permit is issued or confirmed until a record is adopted that is newer
///   than the one at that time.
/// - The version of the record only grows, so the permit with the lowest serial number has the oldest version.
/// - Permits are issued only while the gate is open.
/// - A permit is outstanding from its issue until it is dropped, whatever happens to the gate.
#[derive(Debug)]
pub(crate) struct Gate {
    pub(super) partition: PartitionId,
    pub(super) support: Arc<ControllerSupport>,
    /// The replicas to which this node sends writes.
    pub(crate) replicas: Replicas,
    /// See [`Leases::has_own_protocol`].
    pub(super) has_own_protocol: bool,
    state: Mutex<LeaseGateState>,
    /// Notified when leases of the last epoch end.
    pub(super) ended: Notify,
    /// Notified when the last outstanding permit was dropped, and when the version of the oldest one changed.
    permits_changed: Notify,
}

#[derive(Debug, Default)]
struct LeaseGateState {
    /// Why no write may begin. `None` while the gate is open. During a handover, which keeps the epoch, writes in
    /// progress may finish; with any other reason, the gate is closed.
    refusal: Option<LeaseLost>,
    /// The epoch in which this node leads, or led last.
    epoch_led: Epoch,
    /// The greatest epoch that this gate led or knows of.
    epoch_seen: Epoch,
    version: PartitionVersion,
    /// The greatest epoch and version passed to [`give_up`](Gate::give_up).
    given_up: Option<(Epoch, PartitionVersion)>,
    /// Outstanding permits by serial number. Bounded by the caller, because each entry belongs to a
    /// [`Permit`] in the program's memory.
    ///
    /// [`Permit`]: super::Permit
    out: BTreeMap<u64, OutstandingPermit>,
    issued_count: u64,
}

/// An outstanding permit.
#[derive(Debug, Clone, Copy)]
struct OutstandingPermit {
    version: PartitionVersion,
    since: Instant,
}

// Called by the node when the partition's record changes.
impl Gate {
    /// Creates a closed gate, for a partition that this node has not led yet.
    pub(super) fn new(partition: PartitionId, leases: &Leases) -> Self {
        Self {
            partition,
            support: Arc::clone(&leases.support),
            replicas: Replicas::new(partition, leases.topology.clone()),
            has_own_protocol: leases.has_own_protocol,
            state: Mutex::new(LeaseGateState {
                refusal: Some(LeaseLost::NotLeader),
                ..LeaseGateState::default()
            }),
            ended: Notify::new(),
            permits_changed: Notify::new(),
        }
    }

    /// Returns the epoch in which this node leads the partition, also during a handover.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        let state = self.state.lock();
        (!state.is_closed()).then_some(state.epoch_led)
    }

    /// Starts the leadership of this node. Leases of earlier epochs end, if they had not ended before. Their
    /// permits may still be outstanding, but can no longer be confirmed.
    pub(crate) fn open(&self, epoch: Epoch, version: PartitionVersion) {
        let mut state = self.state.lock();
        let (led, seen) = (state.epoch_led, state.epoch_seen);
        assert!(epoch > led && epoch >= seen, "{}: led at epoch {epoch} after epoch {seen}", self.partition);
        self.set_version(&mut state, version);
        state.epoch_led = epoch;
        state.epoch_seen = epoch;
        state.refusal = None;
        drop(state);
        self.ended.notify_waiters();
    }

    /// Adopts a changed record with the same leader: new permits carry `version`. Does nothing
    /// if the gate is closed. Returns true if the epoch had been given up and becomes valid again.
    pub(crate) fn adopt(&self, version: PartitionVersion) -> bool {
        let mut state = self.state.lock();
        if state.is_closed() {
            return false;
        }
        let was_given_up = state.is_given_up();
        self.set_version(&mut state, version);
        was_given_up && !state.is_given_up()
    }

    /// Invalidates `epoch` before this node asks the controller to replace it as leader. The request only
    /// succeeds while the record is at `version`, but another node may then lead before this node learns of
    /// it. So no permit of that epoch is issued or confirmed until a newer record is adopted: by then the
    /// request has either succeeded or can no longer succeed.
    pub(crate) fn give_up(&self, epoch: Epoch, version: PartitionVersion) {
        let mut state = self.state.lock();
        state.given_up = state.given_up.max(Some((epoch, version)));
        drop(state);
        self.ended.notify_waiters();
    }

    fn set_version(&self, state: &mut LeaseGateState, version: PartitionVersion) {
        assert!(version >= state.version, "{}: version {version} after {}", self.partition, state.version);
        state.version = version;
    }

    /// Begins a handover: no new permits are issued, but outstanding ones can still be confirmed. Returns
    /// false and changes nothing unless the gate is open at `epoch`.
    pub(crate) fn suspend(&self, epoch: Epoch) -> bool {
        let mut state = self.state.lock();
        let is_open = state.refusal.is_none() && state.epoch_led == epoch;
        if is_open {
            state.refusal = Some(LeaseLost::HandingOver);
        }
        is_open
    }

    /// Cancels a handover: the leases of `epoch` are valid as before. Returns false and changes nothing unless
    /// a handover at `epoch` is in progress.
    pub(crate) fn reopen(&self, epoch: Epoch) -> bool {
        let mut state = self.state.lock();
        let is_draining = state.refusal == Some(LeaseLost::HandingOver) && state.epoch_led == epoch;
        if is_draining {
            state.refusal = None;
        }
        is_draining
    }

    /// Ends the leadership of this node: its leases end with the reason `why`, and outstanding permits can no
    /// longer be confirmed. If the gate is already closed, only the reason changes.
    pub(crate) fn close(&self, why: LeaseLost) {
        assert!(why != LeaseLost::HandingOver, "{}: a handover suspends, it does not close", self.partition);
        let mut state = self.state.lock();
        if let LeaseLost::Superseded { epoch } = why {
            let led = state.epoch_led;
            assert!(epoch > led, "{}: epoch {epoch} ended epoch {led}", self.partition);
            state.epoch_seen = state.epoch_seen.max(epoch);
        }
        state.refusal = Some(why);
        drop(state);
        self.ended.notify_waiters();
    }

    /// Waits until no permit with a version older than `version` is outstanding. Call it after
    /// [`adopt`](Self::adopt) or [`open`](Self::open) with that version; otherwise new permits with older
    /// versions could follow.
    pub(crate) async fn adopted(&self, version: PartitionVersion) {
        self.settled(|state| state.version_oldest().is_none_or(|oldest| oldest >= version)).await;
    }

    /// Waits until no permit is outstanding. Call it after [`suspend`](Self::suspend) or
    /// [`close`](Self::close); otherwise new permits could follow.
    pub(crate) async fn drained(&self) {
        self.settled(|state| state.out.is_empty()).await;
    }

    async fn settled(&self, is_settled: impl Fn(&LeaseGateState) -> bool) {
        loop {
            // Created before the check, so that a change after the check is not missed.
            let change = self.permits_changed.notified();
            if is_settled(&self.state.lock()) {
                return;
            }
            change.await;
        }
    }

    /// Returns the number of outstanding permits and the time when the oldest was issued, or `None` if there
    /// are no outstanding permits.
    pub(crate) fn outstanding(&self) -> Option<(usize, Instant)> {
        let state = self.state.lock();
        Some((state.out.len(), state.out.values().map(|out| out.since).min()?))
    }
}

// Called by leases and permits.
//
// Support must be checked before the gate. In the other order, a thread that is suspended between the two
// checks could see the gate before another node was elected, and the support that was renewed after the
// election. If the gate is checked last and is open, it was also open while the node was supported.
impl Gate {
    /// Returns the epoch in which writes may begin.
    pub(super) fn lead(&self) -> Result<Epoch, LeaseLost> {
        self.support.check(self.support.now())?;
        let state = self.state.lock();
        match state.check_begin(state.epoch_led) {
            Ok(()) => Ok(state.epoch_led),
            Err(LeaseLost::HandingOver) => Err(LeaseLost::HandingOver),
            Err(_) => Err(LeaseLost::NotLeader),
        }
    }

    /// Checks whether a write may begin in `epoch` at the time `now`.
    pub(super) fn check_begin(&self, epoch: Epoch, now: Instant) -> Result<(), LeaseLost> {
        self.support.check(now)?;
        self.state.lock().check_begin(epoch)
    }

    /// Checks whether a write that was begun in `epoch` may be acknowledged.
    pub(super) fn check_end(&self, epoch: Epoch) -> Result<(), LeaseLost> {
        self.support.check(self.support.now())?;
        self.state.lock().check_end(epoch)
    }

    /// Issues a permit. Returns its serial number, and the version of the partition's record.
    pub(super) fn issue(&self, epoch: Epoch) -> Result<(u64, PartitionVersion), LeaseLost> {
        let now = self.support.now();
        self.support.check(now)?;
        let mut state = self.state.lock();
        state.check_begin(epoch)?;
        let serial = state.issued_count;
        let out = OutstandingPermit { version: state.version, since: now };
        state.issued_count += 1;
        state.out.insert(serial, out);
        Ok((serial, state.version))
    }

    /// Gives a permit the current `version` of the record, and returns its new serial number. Changes nothing if the
    /// record has another version.
    pub(super) fn renew(&self, serial: u64, version: PartitionVersion) -> Option<u64> {
        let mut state = self.state.lock();
        let since = state.out.get(&serial).filter(|_| state.version == version)?.since;
        let renewed = state.issued_count;
        state.issued_count += 1;
        state.out.insert(renewed, OutstandingPermit { version, since });
        drop(state);
        self.settle(serial);
        Some(renewed)
    }

    /// Removes a dropped permit.
    pub(super) fn settle(&self, serial: u64) {
        let mut state = self.state.lock();
        let before = state.version_oldest();
        state.out.remove(&serial);
        let after = state.version_oldest();
        drop(state);
        if before != after {
            self.permits_changed.notify_waiters();
        }
    }
}

impl LeaseGateState {
    fn check_begin(&self, epoch: Epoch) -> Result<(), LeaseLost> {
        self.check_end(epoch)?;
        self.refusal.clone().map_or(Ok(()), Err)
    }

    fn check_end(&self, epoch: Epoch) -> Result<(), LeaseLost> {
        match &self.refusal {
            _ if epoch != self.epoch_led => Err(LeaseLost::Superseded { epoch: self.epoch_seen }),
            None | Some(LeaseLost::HandingOver) if self.is_given_up() => Err(LeaseLost::NotLeader),
            None | Some(LeaseLost::HandingOver) => Ok(()),
            Some(why) => Err(why.clone()),
        }
    }

    fn is_closed(&self) -> bool {
        !matches!(self.refusal, None | Some(LeaseLost::HandingOver))
    }

    fn is_given_up(&self) -> bool {
        // An epoch is also over if a later one was given up.
        self.given_up >= Some((self.epoch_led, self.version))
    }

    /// Returns the oldest version that an outstanding permit has.
    fn version_oldest(&self) -> Option<PartitionVersion> {
        self.out.first_key_value().map(|(_, out)| out.version)
    }
}
