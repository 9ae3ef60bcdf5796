//! Keys and values. Each entry has a version, and optionally an expiry.
//!
//! - A [`KvCommand`] changes entries and returns a [`KvResponse`]. A [`KvQuery`] reads entries and returns a
//!   [`KvQueryResult`]. A [`KvEvent`] reports a change to watchers.
//! - Each change gives an entry a higher version. A write with the condition
//!   [`Condition::VersionIs`] is a compare-and-set.
//! - The clock is the one of the partition's log. Commands and queries treat expired entries as missing.
//!   [`KvCommand::Sweep`] frees their space; the leader of the partition proposes it at the time that
//!   [`KvQuery::ExpiryDue`] returns.
//! - A refused request changes nothing; the [`KvRefusal`] has the reason. All limits are in [`limits`].

mod command;
mod cursor;
mod event;
pub mod json;
pub mod limits;
mod query;
mod request;
mod response;

use serde::{Deserialize, Serialize};

pub use command::*;
pub use cursor::ScanCursor;
pub use event::*;
pub use query::*;
pub use request::*;
pub use response::*;

/// Version of an entry: the offset in the partition's log of the command that wrote it, plus one.
///
/// It is higher than the versions of all earlier changes in the partition. Entries written by the same
/// command have the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u64);
