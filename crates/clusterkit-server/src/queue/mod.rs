//! Work queues over HTTP and gRPC: the routes below `/v1/queues` and `/v1/jobs`, those that end leases, and `clusterkit.queue.v1`.

mod grpc;
mod http;
mod limits;
mod measure;
mod operations;
mod wait;

use std::time::Duration;

use clusterkit_api::queue::json::QueueSettings;
use clusterkit_api::queue::{Millis, QueueSetting, RateLimit};

pub(crate) use self::grpc::service;
pub(crate) use self::http::endpoints;
pub(crate) use self::limits::WAITS_MAX;
pub(crate) use self::measure::QueueMeasures;
pub(crate) use self::wait::LeasePermits;

use crate::service::{Result, invalid};

/// Returns the settings that are given.
fn settings(QueueSettings { lanes, max_retries, visibility_ms, paused }: QueueSettings) -> Vec<QueueSetting> {
    let visibility = visibility_ms.map(Duration::from_millis).map(Millis);
    let settings = [
        lanes.map(QueueSetting::Lanes),
        max_retries.map(QueueSetting::RetriesMax),
        visibility.map(QueueSetting::Visibility),
        paused.map(QueueSetting::Paused),
    ];
    settings.into_iter().flatten().collect()
}

/// Returns the setting of a rate limit. `refill_rate` is the number of tokens that are added each second.
fn rate(capacity: u32, refill_rate: f64) -> Result<QueueSetting> {
    let Some(limit) = RateLimit::new(capacity, refill_rate) else {
        return Err(invalid("invalid `refill_rate`; use 0.001 to 1e15 tokens per second"));
    };
    Ok(QueueSetting::Rate(Some(limit)))
}
