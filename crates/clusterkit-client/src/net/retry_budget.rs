//! Delays retries while the retry budget is empty.

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::plan::RetryBudget;

/// The retry budget that all calls of a client share.
#[derive(Debug)]
pub(super) struct SharedRetryBudget {
    started: Instant,
    budget: Mutex<RetryBudget>,
    given_back: Notify,
}

impl SharedRetryBudget {
    pub(super) fn new(started: Instant) -> Self {
        Self { started, budget: Mutex::new(RetryBudget::new(started.elapsed())), given_back: Notify::new() }
    }

    /// Adds the share of a new call to the budget.
    pub(super) fn earn(&self) {
        self.budget.lock().earn();
    }

    /// Takes a retry from the budget. Waits while the budget is empty, until enough time has passed or a
    /// successful call returns its retries.
    pub(super) async fn take(&self) {
        loop {
            let taken = self.budget.lock().take(self.started.elapsed());
            let Err(missing) = taken else { return };
            // In both cases, check the budget again.
            drop(timeout(missing, self.given_back.notified()).await);
        }
    }

    /// Returns the retries of a successful call to the budget.
    pub(super) fn give_back(&self, retries: u32) {
        self.budget.lock().give_back(retries);
        (0..retries).for_each(|_| self.given_back.notify_one());
    }
}
