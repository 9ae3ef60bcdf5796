//! State of one watched node.

use core::time::Duration;

use super::{Config, Member, ProbeOutcome, ProbeToken};
use crate::id::Incarnation;
use crate::time::Instant;
use crate::topology::Liveness;

/// The detector's state for one node.
///
/// There are three values for the liveness of the node: `verdict` is the detector's own decision, `reported`
/// is the value that it last reported (or found recorded), and `member.recorded` is the value in the control
/// plane's record. Reports make the record follow the decision.
#[derive(Debug)]
pub(super) struct MonitoredNode {
    member: Member,
    pub(super) verdict: Liveness,
    reported: Liveness,
    /// Time of the last report, `None` before the first one.
    reported_at: Option<Instant>,
    /// Start of the node's silence.
    pub(super) heard_at: Instant,
    /// True if `heard_at` is the time of a heartbeat, not an assumption.
    heard: bool,
    /// Time since when the detector has responded to the node's heartbeats without a pause. Responses before
    /// that time can't be missing.
    answering_since: Option<Instant>,
    dead_at: Instant,
    probe: Option<Probe>,
}

#[derive(Debug)]
struct Probe {
    token: ProbeToken,
    began_at: Instant,
}

impl MonitoredNode {
    pub(super) fn new(now: Instant, member: Member) -> Self {
        Self {
            verdict: member.recorded,
            reported: member.recorded,
            member,
            reported_at: None,
            heard_at: now,
            heard: false,
            answering_since: None,
            dead_at: now,
            probe: None,
        }
    }

    /// Takes over the values in the control plane's record.
    pub(super) fn record(&mut self, now: Instant, member: Member) {
        if member.incarnation > self.member.incarnation {
            *self = Self::new(now, member);
        } else if member.incarnation == self.member.incarnation {
            self.member = member;
        }
    }

    pub(super) fn assume_heard(&mut self, at: Instant) {
        if !self.heard {
            self.heard_at = at;
            self.answering_since = Some(at);
        }
    }

    /// Handles a heartbeat. The silence of the node ends at the time of the last response that the node
    /// received.
    pub(super) fn record_heartbeat(&mut self, now: Instant, incarnation: Incarnation, unanswered: Duration) {
        let has_stopped = self.verdict == Liveness::Stopped && incarnation == self.member.incarnation;
        if incarnation < self.member.incarnation || has_stopped {
            return;
        }
        if incarnation > self.member.incarnation {
            // The heartbeat arrived before the topology. The recorded liveness can only be `Joining`, and the
            // outstanding probe was for the earlier incarnation.
            let member = Member { incarnation, recorded: Liveness::Joining, ..self.member.clone() };
            *self = Self::new(now, member);
        }
        self.heard = true;
        let answering_since = *self.answering_since.get_or_insert(now);
        let deaf_since = answering_since.max(Instant::at(now.elapsed().saturating_sub(unanswered)));
        self.heard_at = self.heard_at.max(deaf_since);
        if deaf_since == now && self.verdict != Liveness::Stopping {
            self.verdict = Liveness::Alive;
        }
    }

    pub(super) fn wants_probe(&self, now: Instant, config: &Config) -> bool {
        let outstanding =
            self.probe.as_ref().is_some_and(|probe| now.since(probe.began_at) <= config.probe_timeout);
        !self.verdict.is_down() && !outstanding
    }

    pub(super) fn begin_probe(&mut self, now: Instant, token: ProbeToken) {
        self.probe = Some(Probe { token, began_at: now });
    }

    /// Handles the announcement that a run is about to end.
    pub(super) fn begin_stop(&mut self, incarnation: Incarnation) {
        if incarnation == self.member.incarnation && !self.verdict.is_down() {
            self.verdict = Liveness::Stopping;
        }
    }

    /// Handles the announcement that a run has ended.
    pub(super) fn stop(&mut self, now: Instant, incarnation: Incarnation) {
        if incarnation == self.member.incarnation && !self.verdict.is_down() {
            self.verdict = Liveness::Stopped;
            self.dead_at = now;
        }
    }

    /// Handles the outcome of the probe with `token`, which may prove that the watched incarnation no longer
    /// runs. Ignored if another probe is outstanding.
    pub(super) fn end_probe(&mut self, now: Instant, token: ProbeToken, outcome: ProbeOutcome) {
        let is_refuted = match outcome {
            ProbeOutcome::Answered(incarnation) => incarnation > self.member.incarnation,
            ProbeOutcome::Refused => true,
            ProbeOutcome::TimedOut => false,
        };
        if self.probe.take_if(|probe| probe.token == token).is_some() && is_refuted {
            self.die(now);
        }
    }

    pub(super) fn probe_token(&self) -> Option<ProbeToken> {
        self.probe.as_ref().map(|probe| probe.token)
    }

    fn die(&mut self, now: Instant) {
        if !self.verdict.is_down() {
            self.verdict = Liveness::Dead;
            self.dead_at = now;
        }
    }

    /// Marks the node as suspect or dead if it has been silent for too long, but not as dead before `deaths_from`.
    pub(super) fn update_liveness(&mut self, now: Instant, config: &Config, deaths_from: Instant) {
        let silence = now.since(self.heard_at);
        if silence >= self.silence_max(config) && now >= deaths_from {
            self.die(now);
        } else if silence >= config.suspect_after && self.verdict == Liveness::Alive {
            self.verdict = Liveness::Suspect;
        }
    }

    /// Returns when silence would next change the liveness. A node that has never sent a heartbeat doesn't
    /// become suspect, because a suspect node counts as live.
    pub(super) fn verdict_at(&self, config: &Config, deaths_from: Instant) -> Option<Instant> {
        match self.verdict {
            Liveness::Alive => Some(self.heard_at + config.suspect_after),
            Liveness::Joining | Liveness::Suspect | Liveness::Stopping => {
                Some(deaths_from.max(self.heard_at + self.silence_max(config)))
            }
            Liveness::Dead | Liveness::Stopped => None,
        }
    }

    /// Returns the silence after which the node is dead. It is longer for a new node that has sent no heartbeat
    /// yet and holds no replicas that others wait for: the node may have to open its data and catch up first.
    fn silence_max(&self, config: &Config) -> Duration {
        let is_patient = self.verdict == Liveness::Joining && !self.member.is_awaited;
        config.dead_after * if is_patient { 10 } else { 1 }
    }

    pub(super) fn is_gone(&self, now: Instant, config: &Config) -> bool {
        self.verdict.is_down() && now.since(self.dead_at) >= config.gone_after
    }

    /// Excludes a pause of the detector's process from all measured times.
    pub(super) fn exclude_pause(&mut self, now: Instant, pause: Duration) {
        self.heard_at = now.min(self.heard_at + pause);
        self.dead_at = now.min(self.dead_at + pause);
        self.answering_since = self.answering_since.map(|_| now);
        if let Some(probe) = &mut self.probe {
            probe.began_at = now.min(probe.began_at + pause);
        }
    }

    pub(super) fn differs_from_reported(&self) -> bool {
        self.verdict != self.reported
    }

    /// Returns true if the liveness must be reported: at once after a change, and again after a while if the
    /// record doesn't show it.
    pub(super) fn wants_report(&self, now: Instant, config: &Config) -> bool {
        self.differs_from_reported()
            || (self.verdict != self.member.recorded
                && self.reported_at.is_none_or(|at| now.since(at) >= config.report_again_after))
    }

    pub(super) fn report(&mut self, now: Instant) -> (Incarnation, Liveness) {
        self.reported = self.verdict;
        self.reported_at = Some(now);
        (self.member.incarnation, self.verdict)
    }
}
