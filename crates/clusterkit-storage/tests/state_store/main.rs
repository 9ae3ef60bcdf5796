//! Tests of state stores: conformance, comparison with a reference model, crashes, damage and disk failures.

#![allow(clippy::unwrap_used, reason = "steps of a test that cannot go on without the value")]

mod conform;
mod crash;
mod damage;
mod faults;
mod model;
mod renew;
mod shape;
mod space;
#[path = "../support/mod.rs"]
mod support;
