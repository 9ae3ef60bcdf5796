//! Tests of the work queues.

mod attributes;
mod bytes;
mod groups;
mod lab;
mod leases;
mod model;
mod random_commands;
mod stories;
