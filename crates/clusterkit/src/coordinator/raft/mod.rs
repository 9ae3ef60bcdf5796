//! The control plane as a Raft group on openraft. Types of openraft are only used inside this module.

mod config;
mod files;
mod group;
mod log_store;
mod log_worker;
mod network;
mod quorum;
mod quorum_check;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use self::config::ELECTION_TIMEOUT_MAX;
pub(crate) use self::files::RaftFiles;
pub(crate) use self::group::{
    ControlView, Leadership, ProposeError, ProposeResult, RaftGroup, RaftMessageError,
};
pub(crate) use self::network::AddressBook;
pub(crate) use self::state_machine::decode_for_fuzzing;
