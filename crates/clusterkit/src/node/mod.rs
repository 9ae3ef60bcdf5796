//! A running node: its tasks and the state that they share.

mod access;
mod admission;
mod agent;
mod campaign;
mod clocks;
mod cluster;
mod controller;
mod heartbeat_schedule;
mod identity;
mod lifecycle;
pub(crate) mod message;
pub(crate) mod notes;
mod register;
mod replica_reports;
mod search;
mod service;
mod shared;
mod stages;
mod starting;
mod stop;

pub(crate) use self::access::ACCESS_FILE;
pub(crate) use self::identity::{DataDir, Membership};
pub(crate) use self::lifecycle::{MEMBERS_FILE, launch, random_u64};
pub(crate) use self::notes::KnownMembers;
pub(crate) use self::shared::{CONTROLLER_TIMEOUT, Phase, Shared, StopReason};
pub use self::starting::StartWait;
