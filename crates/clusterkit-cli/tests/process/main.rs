//! Tests of the built binary, with real processes, sockets and disks.

mod authz;
mod bench;
mod blocking;
mod browser;
mod cluster;
mod damage;
mod demo;
mod dev;
mod formation;
mod graph;
mod grpc;
mod harness;
mod http;
mod keys;
mod kv;
mod lanes;
mod machines;
mod queue;
mod refusals;
mod requests;
mod secure;
mod security;
mod serve;
mod stop;
mod transfer;
mod watch;
