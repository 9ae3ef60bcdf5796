//! Timeouts of the failure detector.

use core::time::Duration;

/// Timeouts of the failure detector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Interval between heartbeats of a node, default 200 ms. A shorter interval costs the controller more
    /// messages: one from each node per interval.
    pub heartbeat: Duration,
    /// Silence after which a node is suspect, default 600 ms. Three heartbeats are a good value. Two are the
    /// minimum: with fewer, one lost message would make a node suspect. A suspect node keeps its leaderships.
    pub suspect_after: Duration,
    /// Silence after which a node is dead and loses its leaderships, default 1 s. Five heartbeats are a good
    /// value. Must be longer than `suspect_after`, and should be longer than typical pauses of the nodes
    /// (garbage collection, paging, live migration of a virtual machine); otherwise nodes that are alive are
    /// declared dead. A new node without replicas has ten times as long for its first heartbeat.
    pub dead_after: Duration,
    /// Timeout of a probe, default 300 ms. Must be shorter than `dead_after`, because a probe that takes
    /// longer is useless.
    pub probe_timeout: Duration,
    /// Time after which a dead node counts as gone and its replicas are rebuilt elsewhere, default 30 s.
    /// Should be longer than a restart takes; otherwise every restart copies data.
    pub gone_after: Duration,
    /// Time after which a report that the record doesn't show yet is repeated, default 1 s. Should be longer
    /// than a commit of the control plane takes; otherwise every report is sent twice.
    pub report_again_after: Duration,
}

impl Config {
    /// Checks that the timeouts are consistent.
    ///
    /// # Errors
    ///
    /// Returns the first rule that is violated.
    pub fn check(&self) -> Result<(), InvalidConfig> {
        let errors = [
            (self.tick().is_zero() || self.pause_min().is_zero(), InvalidConfig::HeartbeatTooShort),
            (self.suspect_after < self.heartbeat * 2, InvalidConfig::SuspectWithinTwoHeartbeats),
            (self.dead_after <= self.suspect_after, InvalidConfig::DeadBeforeSuspect),
            (self.probe_timeout >= self.dead_after, InvalidConfig::ProbeOutlastsSilence),
        ];
        errors.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Maximum time between two wake-ups of the detector. A pause of the process is noticed by a late
    /// wake-up. The part of the pause before the wake-up was due still counts as silence; it is at most this
    /// long.
    pub(super) fn tick(&self) -> Duration {
        self.heartbeat / 2
    }

    /// Minimum delay of a wake-up that counts as a pause of the process. Longer than the usual delay of a
    /// timer, and short, because only counted pauses are excluded from silence.
    pub(super) fn pause_min(&self) -> Duration {
        self.heartbeat / 4
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            suspect_after: Duration::from_millis(600),
            dead_after: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(300),
            gone_after: Duration::from_secs(30),
            report_again_after: Duration::from_secs(1),
        }
    }
}

/// The timeouts are inconsistent. Nothing changed; correct the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConfig {
    /// `dead_after` is not longer than `suspect_after`.
    #[error("the dead timeout must be longer than the suspicion timeout; raise the dead timeout")]
    DeadBeforeSuspect,
    /// `heartbeat` is too short to be divided into timer intervals.
    #[error("the heartbeat interval is too short; use a longer one, such as 100ms")]
    HeartbeatTooShort,
    /// `probe_timeout` is not shorter than `dead_after`.
    #[error("the probe timeout must be shorter than the dead timeout; lower the probe timeout")]
    ProbeOutlastsSilence,
    /// `suspect_after` is shorter than two heartbeats, so one lost heartbeat would make a node suspect.
    #[error("the suspicion timeout must be at least two heartbeat intervals; raise that timeout")]
    SuspectWithinTwoHeartbeats,
}
