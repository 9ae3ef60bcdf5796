//! Orderly end of a leadership: handover to another replica (rules M3, M4), or resignation (rule F6b). A leader
//! that can't commit anything reports it (rule F6).

use super::super::action::{Action, ControlPlaneRequest};
use super::super::mistake::Mistake;
use super::super::{Context, Replica, Role};
use super::Leader;
use crate::time::{Instant, backoff};

/// Whether, and how, the leader is giving up its leadership.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum StepDown {
    /// The leader doesn't give up its leadership.
    #[default]
    None,
    /// The leader should resign as soon as possible. It refuses new writes and first answers the accepted
    /// ones.
    Leaving { since: Instant },
    /// The leader resigned, but no other replica could take over. It accepts writes until it resigns again.
    LeavingLater { until: Instant },
    /// The leader refuses writes until the target of the handover has the complete log.
    Draining { since: Instant },
    /// The target did not catch up in time. The leader accepts writes until the next attempt.
    Paused { until: Instant },
    /// The handover was requested. The leader stays inactive until it knows a higher version of the record.
    HandedOff { sent_at: Instant },
    /// The leader resigned. It stays inactive until it knows a higher version of the record.
    Resigned { sent_at: Instant },
}

impl StepDown {
    /// Returns true if writes are accepted.
    pub(super) fn accepts_writes(self) -> bool {
        matches!(self, Self::None | Self::LeavingLater { .. } | Self::Paused { .. })
    }

    /// Returns true if this node has already given up the leadership and waits for the control plane.
    pub(crate) fn is_silent(self) -> bool {
        matches!(self, Self::HandedOff { .. } | Self::Resigned { .. })
    }

    /// Returns the next state after a higher version of the record arrived in which this node still leads.
    /// Either no other replica could take over, or the record changed for another reason. A leader that
    /// resigned tries again at `later`.
    pub(super) fn after_version(self, later: Instant) -> Self {
        match self {
            Self::Resigned { .. } => Self::LeavingLater { until: later },
            Self::HandedOff { .. } => Self::None,
            Self::None
            | Self::Leaving { .. }
            | Self::LeavingLater { .. }
            | Self::Draining { .. }
            | Self::Paused { .. } => self,
        }
    }

    pub(super) fn timeout(self, cx: &Context<'_>) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Draining { since } | Self::Leaving { since } => Some(since + cx.config.drain_max),
            Self::HandedOff { sent_at } | Self::Resigned { sent_at } => Some(sent_at + cx.config.resend),
            Self::LeavingLater { until } | Self::Paused { until } => Some(until),
        }
    }
}

impl Replica {
    /// Asks the control plane for another leader as soon as possible, and repeats the request until there
    /// is one.
    pub(in super::super) fn resign(&mut self, cx: &Context<'_>) {
        if let Role::Leader(leader) = &mut self.role
            && !leader.step_down.is_silent()
            && !matches!(leader.step_down, StepDown::Leaving { .. })
        {
            leader.step_down = StepDown::Leaving { since: cx.now };
            self.advance(cx);
        }
    }

    pub(super) fn advance_step_down(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        if cx.now < leader.wait_until {
            return;
        }
        match leader.step_down {
            // If the proposal took effect, the resignation would refer to an outdated version.
            StepDown::Leaving { .. } if leader.proposal.is_some() => {}
            StepDown::Leaving { since } if self.awaits_writes(cx, leader, since) => {}
            StepDown::Leaving { .. } => self.send_resignation(cx),
            StepDown::LeavingLater { until } if until <= cx.now => {
                self.set_step_down(StepDown::Leaving { since: cx.now });
                self.advance_step_down(cx);
            }
            StepDown::LeavingLater { .. } => {}
            StepDown::HandedOff { sent_at } | StepDown::Resigned { sent_at }
                if cx.now.since(sent_at) < cx.config.resend => {}
            StepDown::HandedOff { .. } if cx.makes(Mistake::ResumeAfterHandoff) => {
                self.set_step_down(StepDown::Paused { until: cx.now + cx.config.drain_pause });
            }
            StepDown::HandedOff { .. } => self.request_handoff(cx),
            StepDown::Resigned { .. } => self.send_resignation(cx),
            StepDown::None | StepDown::Draining { .. } | StepDown::Paused { .. } => self.hand_over(cx),
        }
    }

    /// Returns true while a leader that has refused writes from `since` on waits to answer the earlier ones. After the
    /// change of leader, the replica may be removed or its process may end, which leaves their outcome unknown.
    fn awaits_writes(&self, cx: &Context<'_>, leader: &Leader, since: Instant) -> bool {
        let is_pending = self.commit < self.log.end || self.applied < leader.writes_end;
        is_pending && cx.now.since(since) < cx.config.drain_max
    }

    fn set_step_down(&mut self, step_down: StepDown) {
        if let Role::Leader(leader) = &mut self.role {
            leader.step_down = step_down;
            if step_down.is_silent() {
                leader.barrier.close();
            }
        }
    }

    fn send_resignation(&mut self, cx: &Context<'_>) {
        self.set_step_down(StepDown::Resigned { sent_at: cx.now });
        self.request_other_leader();
    }

    pub(in super::super) fn request_other_leader(&mut self) {
        let (partition, version, epoch) = (self.key.partition, self.record.version, self.record.epoch);
        let request = ControlPlaneRequest::Resign { partition, version, epoch };
        self.actions.push_back(Action::RequestControlPlane(request));
    }

    fn request_handoff(&mut self, cx: &Context<'_>) {
        self.set_step_down(StepDown::HandedOff { sent_at: cx.now });
        let (partition, version, epoch) = (self.key.partition, self.record.version, self.record.epoch);
        let request = ControlPlaneRequest::Handoff { partition, version, epoch, log_end: self.log.end };
        self.actions.push_back(Action::RequestControlPlane(request));
    }

    /// Waits until the target of the transfer has the complete log, and then requests the handover.
    fn hand_over(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        let target = self.record.transfer_target.as_ref().filter(|target| self.record.is_electable(target));
        let Some(progress) = target.and_then(|target| leader.followers.get(target)) else {
            return self.set_step_down(StepDown::None);
        };
        let end = self.log.end;
        let has_all = self.commit == end && progress.is_attached && progress.matched == end;
        match leader.step_down {
            StepDown::Paused { until } if cx.now < until => {}
            StepDown::Draining { since } if self.awaits_writes(cx, leader, since) => {}
            StepDown::Draining { .. } if has_all => self.request_handoff(cx),
            StepDown::Draining { since } if cx.now.since(since) >= cx.config.drain_max => {
                self.set_step_down(StepDown::Paused { until: cx.now + cx.config.drain_pause });
            }
            StepDown::Draining { .. } => {}
            _ if progress.is_attached => {
                self.set_step_down(StepDown::Draining { since: cx.now });
                self.hand_over(cx);
            }
            _ => {}
        }
    }

    /// Reports to the control plane if nothing is committed any more (rule F6).
    pub(super) fn report_stall(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        let due = self.stall_timeout(cx, leader).is_some_and(|due| due <= cx.now);
        let (partition, epoch, version) = (self.key.partition, self.record.epoch, self.record.version);
        let Role::Leader(leader) = &mut self.role else { return };
        if self.commit == self.log.end || cx.now < leader.wait_until {
            leader.stall.since = cx.now;
        }
        if due {
            leader.stall.reports = (leader.stall.reports + 1).min(16);
            leader.stall.since = cx.now;
            let request = ControlPlaneRequest::Stalled { partition, version, epoch };
            self.actions.push_back(Action::RequestControlPlane(request));
            self.read_without_log_time();
        }
    }

    pub(super) fn stall_timeout(&self, cx: &Context<'_>, leader: &Leader) -> Option<Instant> {
        let pause = backoff(cx.config.lag_max, leader.stall.reports + 1, cx.config.stall_pause_max);
        let waits = self.commit < self.log.end && !leader.is_quiet(cx.now);
        waits.then(|| leader.stall.since + pause)
    }
}
