//! The key-value store: applies commands to the state and answers queries. The requests are defined in
//! [`clusterkit_api::kv`].
//!
//! # Rows
//!
//! The key of each row starts with the id of the service (1) and the kind of the row. `namespace` is the
//! length of the name in one byte, then the name. Numbers are big-endian, with their size in bytes in
//! parentheses.
//!
//! | row | key | value |
//! | --- | --- | --- |
//! | entry | `e` namespace key | version (8), expiry (8; the maximum for never), value |
//! | entry with a large value | `e` namespace key | version with the highest bit set (8), expiry (8), size of the value (4) |
//! | large value | `b` namespace key | value |
//! | expiry | `x` time (8) namespace key | size of the value (4) |
//! | stats | `s` namespace | number of keys (8), size of all values (8) |
//!
//! A value above 16 KiB has a row of its own, so that its size is known before it is read, and so that conditions, lists of keys
//! and descriptions don't read it at all.

mod change;
mod limits;
mod multi_read;
mod read;
mod remove;
mod row;
mod store;
mod write;

#[cfg(test)]
mod tests;

use clusterkit_api::Namespace;
use clusterkit_api::kv::*;
use clusterkit_data::{LogEntry, Transaction};

pub use store::{KvStore, ScanPage};

pub(crate) use read::query;

use change::Changes;

/// Reason why a command stops early.
type Abort = crate::Abort<RefusedWrite>;

impl From<KvRefusal> for Abort {
    fn from(refusal: KvRefusal) -> Self {
        Self::Refused(refusal.into())
    }
}

/// Applies a command.
pub(crate) fn apply(
    namespace: &Namespace,
    command: &KvCommand,
    entry: &LogEntry<'_>,
    state: &mut Transaction<'_>,
) -> Result<KvResponse, Abort> {
    command.check().map_err(Abort::Refused)?;
    let mut changes = Changes::new(namespace, state, entry);
    let response = match command {
        KvCommand::Batch(writes) => KvResponse::BatchWritten(changes.write(writes)?),
        KvCommand::DeletePrefix { prefix, entries_max } => changes.delete_prefix(prefix, *entries_max)?,
        KvCommand::Sweep { entries_max } => changes.sweep(*entries_max)?,
        KvCommand::Write(write) => {
            let outcome = changes.write(std::slice::from_ref(write))?.pop();
            KvResponse::Written(outcome.expect("there is a result for each write"))
        }
    };
    changes.finish()?;
    Ok(response)
}
