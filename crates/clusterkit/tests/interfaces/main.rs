//! Integration tests of HTTP, gRPC and migration. Most of them use real ports and real time.

mod grpc;
mod http;
mod migration;

/// Returns timeouts with which a pause of the machine makes no node suspect.
fn patient_controller() -> clusterkit::ControllerConfig {
    let mut config = clusterkit::ControllerConfig::default();
    config.detector.suspect_after = std::time::Duration::from_secs(4);
    config.detector.dead_after = std::time::Duration::from_secs(5);
    config
}
