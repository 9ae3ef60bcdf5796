//! Tests of the work queues.

mod attributes;
mod bytes;
mod chance;
mod groups;
mod lab;
mod leases;
mod stories;
mod twin;
