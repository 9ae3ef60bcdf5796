//! Reads values within the memory of the client's share.
//!
//! The size of a value is known only on its node. So a read first asks for small values only, and is repeated with higher
//! limits if they are larger. Each attempt takes its memory before it starts, and only the later ones wait for their turn.

use bytes::Bytes;
use clusterkit_api::Reply;
use clusterkit_api::kv::StoredValue;
use clusterkit_api::kv::limits::{GATHERED_BYTES_MAX, VALUE_BYTES_MAX};
use clusterkit_services::{RequestOptions, ServiceError};
use tokio::time::Instant;

use super::limits::{FIRST_READ_BYTES_MIN, FIRST_READ_BYTES_PER_KEY, SECOND_READ_FACTOR};
use crate::service::{Call, CallError, ReadSize, Result};

/// Reads the value of a key.
pub(super) async fn read_one(key: &Bytes, call: Call<'_>) -> Result<Reply<Option<StoredValue>>> {
    let start = Instant::now();
    for size in attempts(1) {
        let _permit = call.admit(size).await?;
        match call.server.kv.read_up_to(key, size.bytes(), &with_time_left(call.options, start)).await {
            Err(ServiceError::ResponseTooLarge) => {}
            result => return Ok(result?),
        }
    }
    Err(ServiceError::ResponseTooLarge.into())
}

/// Reads the values of keys, in their order. Fails as a whole if the client gets no memory or no turn.
pub(super) async fn read_many(keys: &[Bytes], call: Call<'_>) -> Result<Vec<Result<Option<StoredValue>>>> {
    let (start, kv, sizes) = (Instant::now(), &call.server.kv, attempts(keys.len()));
    let mut values = Vec::new();
    for size in sizes.into_iter().filter(|_| !keys.is_empty()) {
        values.clear();
        let _permit = call.admit(size).await?;
        let options = with_time_left(call.options, start);
        values = match size == sizes[2] {
            false => kv.read_many_up_to(keys, size.bytes(), &options).await,
            true => kv.read_many(keys, &options).await,
        };
        if !values.contains(&Err(ServiceError::ResponseTooLarge)) {
            break;
        }
    }
    Ok(values.into_iter().map(|value| value.map_err(CallError::from)).collect())
}

/// Returns the limit of each attempt to read `key_count` keys. The last has room for the largest response.
fn attempts(key_count: usize) -> [ReadSize; 3] {
    let first = FIRST_READ_BYTES_MIN.max(key_count * FIRST_READ_BYTES_PER_KEY);
    let last = GATHERED_BYTES_MAX.min(key_count * VALUE_BYTES_MAX);
    [ReadSize::Small(first), ReadSize::Large(first * SECOND_READ_FACTOR), ReadSize::Large(last)]
}

fn with_time_left(options: &RequestOptions, start: Instant) -> RequestOptions {
    RequestOptions { deadline: options.deadline.saturating_sub(start.elapsed()), ..options.clone() }
}
