//! The decisions of the client. This code has no clock, I/O or random source: times and random numbers are
//! arguments.

mod breaker;
mod budget;
mod choice;
mod retry_policy;
mod routes;
mod sessions;

pub(crate) use breaker::CircuitBreaker;
pub(crate) use budget::RetryBudget;
pub(crate) use choice::{Candidates, NodeChoice, choose};
pub(crate) use retry_policy::{AttemptResult, NextStep, RetryPolicy, backoff, share};
pub(crate) use routes::{InvalidTopology, Routes};
pub(crate) use sessions::{SessionId, SessionRequest, parse_session, request_text};
