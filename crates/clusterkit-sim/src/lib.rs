//! A test kit for programs that use ClusterKit: runs a whole cluster in `cargo test`, with simulated
//! machines, networks, disks and clocks, in virtual time.
//!
//! | module | purpose |
//! | --- | --- |
//! | `cluster` | runs whole nodes with your program, and injects faults (default feature `cluster`) |
//! | [`linearizability`] | checks whether the responses that clients received are consistent |
//! | [`Random`] | random numbers from a seed, for faults and loads |
//!
//! The guide is `docs/testing.md`.

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod linearizability;

/// The examples of the guide, compiled as tests.
#[cfg(all(doctest, feature = "cluster"))]
#[doc = include_str!("../../../docs/testing.md")]
struct Guide;

pub use clusterkit_random::Random;
