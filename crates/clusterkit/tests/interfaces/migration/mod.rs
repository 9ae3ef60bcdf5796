//! Tests of copying partitions of a program's own storage between its nodes.
#![cfg(feature = "grpc")]
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

mod nodes;
mod service;
mod store;
