//! Tests of the shared log: crashes, damage, disk failures and full disks.

#![allow(clippy::unwrap_used, reason = "steps of a test that cannot go on without the value")]

mod conformance;
mod crash;
mod damage;
mod faults;
mod lying;
mod model;
mod space;
#[path = "../support/mod.rs"]
mod support;
