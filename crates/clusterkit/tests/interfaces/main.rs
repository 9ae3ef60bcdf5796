//! Integration tests of HTTP, gRPC and migration. Most of them use real ports and real time.

mod grpc;
mod http;
mod migration;
