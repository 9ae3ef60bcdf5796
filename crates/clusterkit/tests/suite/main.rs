//! Integration tests, all in one program: linking a program takes longer than running most of these tests.

mod clocks;
mod cluster;
mod data_dir;
mod departure;
mod grpc;
mod harness;
mod hooks;
mod http;
mod identity;
mod messages;
mod migration;
mod rejoin;
mod security;
mod slow_disk;
