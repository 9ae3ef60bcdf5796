//! Storage of a ClusterKit node: a file system interface, checksummed files, logs and state stores.
//!
//! All functions block, so callers run them with a [`worker::IoMode`]. Outside of that module, the crate reads
//! no clock, draws no random numbers and starts no threads, so a test on a simulated disk runs the same way
//! every time.
//!
//! - [`disk`]: the interface to the file system, and its implementation by the operating system.
//! - [`checked`]: small checksummed files that are replaced atomically.
//! - [`shared_log`]: a log with many streams of records, such as the replicas of a node.
//! - [`state_store`]: the applied state of all replicas of a node, on disk or in memory.
//! - [`worker`]: runs blocking work in threads, or in tasks for simulations.
//! - [`limits`]: all limits of this crate.

pub mod checked;
pub mod disk;
pub mod limits;
pub mod shared_log;
pub mod state_store;
pub mod worker;

// The simulated disk is a crate of its own, which depends on this one. In unit tests, it would use another copy of
// the `Disk` trait than the tests. So they compile its source as a module.
#[cfg(test)]
extern crate self as clusterkit_storage;
#[cfg(test)]
#[path = "../../clusterkit-sim-disk/src/lib.rs"]
pub mod sim_disk;
