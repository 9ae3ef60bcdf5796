//! Faults: crashes, pauses, damage, failing disks and clock jumps.

use super::limits::{NODES_MAX, PARTITIONS};
use super::rules::Rule;
use super::state::ModelState;

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process is killed. Data it has written remains in the page cache.
    Process,
    /// The machine loses power. Data that was not synced may be lost.
    Power,
}

impl ModelState {
    /// Ends the process of `node`. After a power failure, `keeps` determines how many unsynced records
    /// remain.
    pub(crate) fn crash(&mut self, node: usize, end: CrashKind, keeps: u8) -> bool {
        if !self.nodes[node].is_up {
            return false;
        }
        let state = &mut self.nodes[node];
        state.is_up = false;
        state.is_paused = false;
        state.inc = 0;
        state.promised = [0; NODES_MAX];
        state.promised_inc = [0; NODES_MAX];
        state.support = [0; NODES_MAX];
        if end == CrashKind::Power && !self.setting.is_synced {
            self.nodes[node].has_lost = true;
        }
        for partition in 0..PARTITIONS {
            self.leading[partition] = self.leading[partition].without(node);
            if end == CrashKind::Power {
                self.cut_power(node, partition, keeps);
            }
            let replica = &mut self.replicas[partition][node];
            replica.is_streaming = false;
            replica.commit = replica.mark;
            self.touch(node, partition);
        }
        true
    }

    /// Removes unsynced records from the end of the log, which may include acknowledged ones.
    fn cut_power(&mut self, node: usize, partition: usize, keeps: u8) {
        let before = self.log_end(node, partition);
        let held = self.held_end(node, partition);
        let on_disk = self.replicas[partition][node].power_safe_end;
        let left = (before - on_disk).saturating_sub(keeps % 4);
        let to = before - left;
        if to < held {
            let ghost = &mut self.ghosts[partition];
            ghost.lost = ghost.lost.with(node);
        }
        self.truncate(node, partition, to);
    }

    /// D1, D2: starts the process of `node`, which opens its logs. A log that lacks records noted as
    /// committed is damaged.
    pub(crate) fn start(&mut self, node: usize) -> bool {
        if self.nodes[node].is_up {
            return false;
        }
        self.nodes[node].is_up = true;
        self.promise_all_nodes(node);
        for partition in 0..PARTITIONS {
            let end = self.log_end(node, partition);
            let notices = self.is_enabled(Rule::DamageStepsOut);
            let replica = &mut self.replicas[partition][node];
            replica.durable = end;
            replica.power_safe_end = end;
            replica.is_damaged |= end < replica.mark && notices;
            replica.mark = replica.mark.min(end);
            replica.log_start = replica.log_start.min(end);
            replica.commit = replica.mark;
        }
        true
    }

    pub(crate) fn pause(&mut self, node: usize) -> bool {
        let is_changed = self.nodes[node].is_up && !self.nodes[node].is_paused;
        self.nodes[node].is_paused |= is_changed;
        is_changed
    }

    pub(crate) fn wake(&mut self, node: usize) -> bool {
        std::mem::take(&mut self.nodes[node].is_paused)
    }

    /// D2: makes durable records unreadable while the node is down. The damage is found at the next start.
    pub(crate) fn damage(&mut self, node: usize, partition: usize, loses: u8) -> bool {
        let end = self.log_end(node, partition);
        if self.nodes[node].is_up || end == 0 || self.replicas[partition][node].uid == 0 {
            return false;
        }
        let ghost = &mut self.ghosts[partition];
        ghost.lost = ghost.lost.with(node);
        let notices = self.is_enabled(Rule::DamageStepsOut);
        self.truncate(node, partition, end.saturating_sub(1 + loses % 4));
        let replica = &mut self.replicas[partition][node];
        replica.is_damaged |= notices;
        if !notices {
            // The damage looks like a torn tail and is cut off.
            replica.mark = replica.mark.min(end.saturating_sub(1 + loses % 4));
        }
        replica.commit = replica.mark;
        true
    }

    /// D3: a sync fails, and the operating system drops the unwritten data.
    pub(crate) fn fail_sync(&mut self, node: usize, partition: usize) -> bool {
        let end = self.log_end(node, partition);
        let replica = &mut self.replicas[partition][node];
        if !self.nodes[node].is_up || replica.uid == 0 || replica.power_safe_end == end {
            return false;
        }
        if !self.is_enabled(Rule::SyncErrorStops) {
            // The next sync reports success.
            self.replicas[partition][node].durable = end;
            return true;
        }
        self.cut_power(node, partition, 0);
        self.crash(node, CrashKind::Process, 0);
        if !self.setting.is_synced && self.is_enabled(Rule::TaintAfterSyncError) {
            self.nodes[node].has_lost = true;
        }
        true
    }

    pub(crate) fn jump_wall(&mut self, node: usize, to: u8) -> bool {
        let is_changed = self.nodes[node].wall != to;
        self.nodes[node].wall = to;
        is_changed
    }

    /// Lets time pass. Each node's clock advances at its own rate.
    pub(crate) fn pass(&mut self, units: u32) -> bool {
        self.now += units;
        true
    }
}
