//! Rule D4: while no replica can lead, a new replica takes over the state of the one that it has replaced.

use super::action::{Action, ReplicaKey};
use super::message::SnapshotHeader;
use super::record::{EpochIndex, LogTime};
use super::{Context, Replica};

impl Replica {
    /// Begins to copy the state of `from`, if this replica is empty and no other one can fill it. Returns true if
    /// the copy has begun. This replica then removes `from` when the copy is durable or no longer needed.
    pub(super) fn begin_salvage(&mut self, cx: &Context<'_>, from: ReplicaKey) -> bool {
        let is_empty = self.log.end == 0 && !self.damaged && self.predecessor.is_none();
        if !is_empty || self.record.is_electable(cx.me) || !self.record.lacks_data(cx.topology) {
            return false;
        }
        self.predecessor = Some(from);
        let header = SnapshotHeader {
            partition: self.key.partition,
            epoch: self.record.epoch,
            uid: self.key.uid,
            incarnation: cx.incarnation,
            end: 0,
            epochs: EpochIndex::default(),
            time_last: LogTime(0),
        };
        self.actions.push_back(Action::Salvage { from, header });
        true
    }

    /// Handles the end of the copy. Returns true if the copied state is being installed.
    pub(super) fn handle_salvaged(
        &mut self,
        cx: &Context<'_>,
        from: ReplicaKey,
        header: &SnapshotHeader,
    ) -> bool {
        if self.predecessor != Some(from) || self.damaged {
            return false;
        }
        if header.end == 0 {
            self.remove_predecessor();
            return false;
        }
        self.install(cx, header);
        true
    }

    pub(super) fn remove_predecessor(&mut self) {
        self.actions.extend(self.predecessor.take().map(|replica| Action::Remove { replica }));
    }
}
