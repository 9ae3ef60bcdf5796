//! Decisions of the control plane: what each command changes, and which commands come next.
//!
//! [`ControlState`] is the replicated state machine: every node applies the same commands in the same order
//! and so has the same state. [`Controller`] runs only on the node that leads the control plane. It evaluates
//! events such as heartbeats and reports, and proposes commands.

mod apply;
mod check;
mod command;
mod controller;
mod departure;
mod election;
mod form;
mod loss;
mod manual_move;
mod pauses;
mod reachability;
mod reconcile;
mod recover;
mod reports;
mod state;
mod taint;
mod voters;

pub use self::check::InvalidState;
pub use self::command::{
    Applied, Command, InSyncProposal, InvalidReason, LivenessChange, MemberStatus, Registration, Rejected,
};
pub use self::controller::{Action, Controller, ControllerConfig};
pub use self::departure::{DrainBlocker, check_departure, departing_node, drain_blocker};
pub use self::form::{FirstTable, MemberIndex};
pub use self::manual_move::manual_move;
pub use self::reconcile::{Declined, ElectionStatuses, Limits, ReconcileInput, reconcile};
pub use self::recover::RecoveredData;
pub use self::state::ControlState;
pub use self::voters::{VoterAction, VoterSet, VoterStep, next_voter_step, voters_wanted};

#[cfg(test)]
mod tests;
