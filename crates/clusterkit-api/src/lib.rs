//! Requests, responses, limits and error codes of ClusterKit's services and of the cluster. Only types: no clock, disk
//! or network. The only I/O is for random ids: [`graph::ElementId::random`],
//! [`random_beside`](graph::ElementId::random_beside) and their callers read random bytes from the operating system.
//!
//! Each operation is defined here once. The state machines read these types from the log. HTTP, gRPC, the
//! command line and the clients convert to and from them.
//!
//! | module | service |
//! | --- | --- |
//! | [`kv`] | keys and values, with versions, conditions, expiry, prefixes and atomic batches |
//! | [`queue`] | jobs that workers lease, with priorities, delays, retries and a dead-letter queue |
//! | [`graph`] | nodes and edges with properties, found by property and along edges |
//!
//! The modules [`cluster`] and [`access`] have the JSON bodies about the cluster itself, which every program that embeds a node serves, too.
//! The module [`code`] has all error codes.
//!
//! Each [`ServiceRequest`] is written to logs and sent between nodes. Within one version of the encoding,
//! variants and fields keep their positions, and new ones are added at the end, so that existing log entries
//! can still be decoded.

pub mod access;
pub mod activity;
pub mod cluster;
pub mod code;
pub mod codec;
mod envelope;
pub mod graph;
pub mod kv;
mod namespace;
mod portable_json;
pub mod queue;
mod reply;
pub mod text;
pub mod time;

pub use envelope::*;
pub use namespace::*;
pub use reply::*;
