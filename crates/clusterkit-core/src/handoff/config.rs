//! Deadlines and limits for the hooks of user code.

use core::time::Duration;

use super::call::Stage;

/// Minimum pause after a deferral. A hook that is never ready is called at most a hundred times a second, and
/// other hooks can run in between.
pub(super) const DEFERRAL_MIN: Duration = Duration::from_millis(10);

/// Deadlines and limits for the hooks of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookConfig {
    /// Deadline of `prepare`, default 30 s. A hook that takes longer continues and is reported as late.
    pub prepare_deadline: Duration,
    /// Maximum time that `catch_up` may run without reporting progress, default 60 s. A hook that takes
    /// longer continues and is reported as late. There is no limit while progress is reported.
    pub catch_up_deadline: Duration,
    /// Deadline of `seal`, default 2 s. Clients wait while `seal` runs, so a hook that takes longer cancels
    /// the handover, and the old leader continues.
    pub seal_deadline: Duration,
    /// Deadline of `activate`, default 5 s. No node serves the partition while `activate` runs, so a leader
    /// whose hook takes longer gives up its leadership. The same happens if `activate` can't start in time,
    /// because earlier stages have used up their own deadlines and this one. With `leads_without_activate`,
    /// the deadline doesn't run while the partition has too few complete, live replicas.
    pub activate_deadline: Duration,
    /// Deadline of `release`, default 60 s. A hook that takes longer continues and is reported as late.
    pub release_deadline: Duration,
    /// Time that a cancelled hook has to end before it is aborted, default 1 s.
    pub cancel_grace: Duration,
    /// Pause after the first refusal of a hook, default 500 ms. It doubles with each further refusal.
    pub retry_min: Duration,
    /// Maximum pause between two calls of a hook, also after a deferral, default 30 s.
    pub retry_max: Duration,
    /// Maximum number of replicas that one node prepares, catches up or releases at once, default 8. Replicas
    /// in the in-sync set don't count towards this limit: up to the same number of them is prepared in
    /// addition, those that this node should lead first, and hooks that are late don't count. `seal` and
    /// `activate` are never delayed.
    pub copies_max: usize,
}

impl Default for HookConfig {
    fn default() -> Self {
        Self {
            prepare_deadline: Duration::from_secs(30),
            catch_up_deadline: Duration::from_secs(60),
            seal_deadline: Duration::from_secs(2),
            activate_deadline: Duration::from_secs(5),
            release_deadline: Duration::from_secs(60),
            cancel_grace: Duration::from_secs(1),
            retry_min: Duration::from_millis(500),
            retry_max: Duration::from_secs(30),
            copies_max: 8,
        }
    }
}

impl HookConfig {
    /// Returns the deadline of the hook for `stage`.
    #[must_use]
    pub fn deadline_of(&self, stage: Stage) -> Duration {
        match stage {
            Stage::Prepare => self.prepare_deadline,
            Stage::CatchUp => self.catch_up_deadline,
            Stage::Seal => self.seal_deadline,
            Stage::Activate => self.activate_deadline,
            Stage::Release => self.release_deadline,
        }
    }

    /// Checks that the deadlines and limits are valid.
    ///
    /// # Errors
    ///
    /// Returns the first rule that is violated.
    pub fn check(&self) -> Result<(), InvalidConfig> {
        let deadlines = [
            self.prepare_deadline,
            self.catch_up_deadline,
            self.seal_deadline,
            self.activate_deadline,
            self.release_deadline,
        ];
        let errors = [
            (deadlines.iter().any(Duration::is_zero), InvalidConfig::NoTime),
            (self.retry_min.is_zero() || self.retry_min > self.retry_max, InvalidConfig::Retry),
            (self.copies_max == 0, InvalidConfig::NoCopies),
        ];
        errors.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, error)| Err(error))
    }
}

/// The hook configuration is invalid. Nothing changed; correct the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConfig {
    /// `copies_max` is zero, so no replica could ever be copied.
    #[error("`copies_max` is 0, so no replica could be copied; use at least 1")]
    NoCopies,
    /// A deadline is zero.
    #[error(
        "`prepare_deadline`, `catch_up_deadline`, `seal_deadline`, `activate_deadline` or \
         `release_deadline` is zero; use a longer duration"
    )]
    NoTime,
    /// `retry_min` is zero or longer than `retry_max`.
    #[error("`retry_min` is out of range; use a duration above zero and of at most `retry_max`")]
    Retry,
}
