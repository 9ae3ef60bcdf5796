//! An executable model of the replication protocol.
//!
//! The model has three to five nodes, two partitions, a control plane and a set of messages in flight. A
//! step is a single action of a node or the control plane, or a single fault. Steps are drawn at random
//! from a seed, and the invariants are checked after each step. If an invariant is violated, the walk ends
//! with a trace. Each [`Rule`] of the protocol can be disabled, and a walk without a rule must find the
//! violation that the rule prevents.
//!
//! These parts are abstract:
//!
//! - Payloads: a record consists of its writer, a sequence number and a timestamp.
//! - Disks: a log has a durable end, and an end that remains after a power failure.
//! - Clocks: each node's clock runs at a constant rate within 5 % of true time.
//! - The replication of the control plane: it is a single log, applied in order. A controller's decision
//!   may arrive there late, twice or never.

mod checks;
mod control;
mod exhaust;
mod faults;
mod follower;
mod heal;
mod leader;
mod limits;
mod message;
mod reads;
mod record;
mod report;
mod rules;
mod set;
mod state;
mod step;
mod trace;
mod transcript;
mod walk;

pub use exhaust::{Bounds, Exhaustion, exhaust};
pub use report::{Finding, Walk, find_violation};
pub use rules::{Invariant, Purpose, Rule};
pub use trace::Trace;
pub use transcript::{TraceError, replay};
