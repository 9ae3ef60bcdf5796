//! Simulation of partition ownership in virtual time, with failing nodes, misbehaving hooks and changing
//! controllers. Every step checks the guarantees that hooks get, and that a storage built by a user on
//! these hooks loses no acknowledged write.
//!
//! - `seeds`: clusters with random faults that must recover afterwards; every test run covers 60 seeds;
//! - `directed`: one move or one hook, with a fault at a chosen moment;
//! - `planted`: deliberate bugs, each of which a check must detect.
//!
//! To repeat a run, pass its seed; to run more seeds, pass a range:
//!
//! ```text
//! HANDOFF_SEEDS=17 HANDOFF_TRACE=1 cargo test -p clusterkit-core --test handoff random_faults
//! HANDOFF_SEEDS=60..5000 cargo test --release -p clusterkit-core --test handoff random_faults -- --nocapture
//! ```
//!
//! With `HANDOFF_TRACE=1`, a failing run prints all its events.

mod checks;
mod control;
mod directed;
mod faults;
mod hooks;
mod node;
mod planted;
mod seeds;
mod settled;
mod store;
mod world;
