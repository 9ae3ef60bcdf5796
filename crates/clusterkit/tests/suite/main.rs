//! Integration tests in virtual time. They run at the lowest priority, so tests in real time belong to `interfaces`.

mod clocks;
mod cluster;
mod data_dir;
mod departure;
mod harness;
mod hooks;
mod identity;
mod messages;
mod reachability;
mod rejoin;
mod security;
mod slow_disk;
mod timing;
