//! The code of the `clusterkit` binary that runs for each request of a benchmark, and for each line of an export or import.
//!
//! Release builds optimize this crate, but not `clusterkit-cli`. A generic or `async` function is compiled in the crate that
//! calls it, so the functions that need to be fast have no type parameters, and return boxed futures.

pub mod bench;
pub mod transfer;
