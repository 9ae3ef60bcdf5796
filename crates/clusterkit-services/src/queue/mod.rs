//! The work queues: applies commands to the state and answers queries. The requests are defined in
//! [`clusterkit_api::queue`].
//!
//! # Rows
//!
//! The key of each row starts with the id of the service (2) and the kind of the row. `namespace` is the
//! length of the name in one byte, then the name. Numbers are big-endian, with their size in bytes in
//! parentheses. `queue` is the id of a queue (8), and `job` identifies a job within the queue (8 and 4).
//! Payloads and headers are in rows of their own, so that they are written only once.
//!
//! | row | key | value |
//! | --- | --- | --- |
//! | attributes | `a` namespace name | names and values, if there are any |
//! | body | `b` queue job | payload and headers |
//! | dead | `d` queue time (8) job | |
//! | garbage | `g` queue | the queue was deleted; its rows have to be removed |
//! | head | `h` queue group | the job of the group that is ready, leased or waits for a retry |
//! | job | `j` queue job | state, priority, number of tries |
//! | key | `k` queue idempotency-key | the job, and the time at which the key expires |
//! | name | `n` namespace name | queue |
//! | queue | `q` queue | settings, counts |
//! | ready | `r` queue rank (1) since (8) job | |
//! | blocked | `w` queue length-of-group (1) group since (8) job | |
//! | timer | `t` time (8) `j` queue job, or `k` queue idempotency-key | |

mod change;
mod due;
mod enqueue;
mod lanes;
mod lease;
mod limits;
mod manage;
mod read;
mod row;
mod store;

#[cfg(test)]
mod tests;

use std::time::Duration;

use clusterkit_api::Namespace;
use clusterkit_api::codec::millis;
use clusterkit_api::queue::*;
use clusterkit_core::replica::LogTime;
use clusterkit_data::{LogEntry, Transaction};

pub use enqueue::is_session_key;
pub use store::{JobPage, LeaseRequest, QueueStore, Readiness, ReadyWatch};

pub(crate) use read::query;

use change::Changes;

/// Reason why a command stops early.
type Abort = crate::Abort<QueueRefusal>;

impl From<QueueRefusal> for Abort {
    fn from(refusal: QueueRefusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Applies a command. If it is refused, the caller has to roll back the transaction.
pub(crate) fn apply(
    namespace: &Namespace,
    command: &QueueCommand,
    entry: &LogEntry<'_>,
    state: &mut Transaction<'_>,
) -> Result<QueueResponse, Abort> {
    command.check()?;
    let mut changes = Changes::new(namespace, state, entry);
    let response = match command {
        QueueCommand::Ack(jobs) => changes.ack(jobs),
        QueueCommand::Cancel(jobs) => changes.cancel(jobs),
        QueueCommand::Configure { queue, change } => changes.configure(queue, change),
        QueueCommand::Create { queue, attributes } => changes.create_with(queue, attributes),
        QueueCommand::Delete(queue) => changes.delete(queue),
        QueueCommand::Enqueue { queue, jobs, lanes } => changes.enqueue(queue, *lanes, jobs),
        QueueCommand::Extend { jobs, visibility } => changes.extend(jobs, *visibility),
        QueueCommand::Lease { queue, jobs_max, visibility, lanes } => {
            changes.lease(queue, *lanes, *jobs_max, *visibility)
        }
        QueueCommand::Nack { jobs, reason, delay, random } => changes.nack(jobs, reason, *delay, *random),
        QueueCommand::Purge(queue) => changes.purge(queue),
        QueueCommand::PurgeDead { queue, jobs_max } => changes.purge_dead(queue, *jobs_max),
        QueueCommand::Replay { queue, jobs_max } => changes.replay(queue, *jobs_max),
        QueueCommand::SetAttributes { queue, set, remove } => changes.set_attributes(queue, set, remove),
        QueueCommand::Tick => changes.tick(),
    }?;
    changes.finish()?;
    Ok(response)
}

/// Adds a duration to a log time. The result is below `u64::MAX`.
fn later(now: LogTime, time: Duration) -> LogTime {
    LogTime(now.0.saturating_add(millis::of(time)).min(u64::MAX - 1))
}
