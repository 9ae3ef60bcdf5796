//! The decisions of ClusterKit, as state machines without I/O.
//!
//! This crate has no clock, I/O, async code, threads or randomness of its own. Time and random seeds are
//! arguments, events go in through `handle_*` methods, and work comes out of `poll_*` methods. So a whole
//! cluster can be tested in one thread, step by step and reproducibly from a seed.
//!
//! | module | decides |
//! | --- | --- |
//! | [`hash`] | which partition a key belongs to |
//! | [`topology`] | what one version of the cluster looks like, and how two versions differ |
//! | [`placement`] | which nodes hold which partitions, with the fewest moves |
//! | [`control`] | what a control-plane command changes, and which commands the controller proposes next |
//! | [`access`] | which users and nodes may use the cluster |
//! | [`member`] | which nodes are alive, suspect or dead |
//! | [`cluster_clock`] | which wall-clock time counts if the clocks of nodes differ |
//! | [`forming`] | which nodes form a cluster |
//! | [`handoff`] | which hook of which partition a node calls next |
//! | [`replica`] | what a node does with its replicas |

#![no_std]
#![warn(clippy::std_instead_of_core, clippy::std_instead_of_alloc)]

extern crate alloc;

pub mod access;
pub mod cluster_clock;
pub mod control;
pub mod forming;
pub mod handoff;
pub mod hash;
pub mod id;
pub mod limits;
pub mod member;
pub mod placement;
pub mod replica;
pub mod text;
pub mod time;
pub mod topology;
