//! Tests of the key-value service.

mod bytes;
mod lab;
mod model;
mod random_commands;
mod reads;
mod removals;
mod writes;
