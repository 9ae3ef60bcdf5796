//! Generates the load of benchmarks, and measures it.

pub mod graph;
mod keys;
pub mod kv;
mod load;
mod pace;
pub mod queue;
mod report;

pub use self::keys::{KeyOptions, run_id};
pub use self::load::Part;
pub use self::pace::Bounds;
pub use self::report::{Jobs, Report};
