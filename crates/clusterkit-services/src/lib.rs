//! The services of a node: keys and values, work queues, and graphs.
//!
//! [`Services`] is the [`StateMachine`](clusterkit_data::StateMachine) of a node. It is deterministic and has
//! no clock, disk or network. The stores ([`KvStore`](kv::KvStore), [`QueueStore`](queue::QueueStore) and
//! [`GraphStore`](graph::GraphStore)) send requests to the partitions of a running cluster. Commands and
//! queries are defined in [`clusterkit_api`].
//!
//! - [`kv`]: keys and values, with versions, conditions, expiry, prefixes and atomic batches.
//! - [`graph`]: nodes and edges with properties, found by property and along edges.
//! - [`queue`]: jobs that workers lease, with priorities, delays, retries and a dead-letter queue.

#[cfg(test)]
mod golden;
pub mod graph;
pub mod kv;
mod maintenance;
pub mod queue;
mod request;
mod rows;
mod services;

pub use request::{RequestOptions, Result, ServiceError};
pub(crate) use services::Abort;
pub use services::Services;
