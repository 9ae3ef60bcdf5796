//! Reads values within the memory of the client's share.
//!
//! The size of a value is known only on its node. So a read first asks for small values only, and is repeated with higher
//! limits if they are larger. Each attempt takes its memory before it starts, and only the later ones wait for their turn.

use bytes::Bytes;
use clusterkit_api::Reply;
use clusterkit_api::kv::StoredValue;
use clusterkit_api::kv::limits::{GATHERED_BYTES_MAX, VALUE_BYTES_MAX};
use clusterkit_services::ServiceError;
use tokio::time::Instant;

use super::limits::{
    FIRST_READ_BYTES_MAX, FIRST_READ_BYTES_MIN, FIRST_READ_BYTES_PER_KEY, SECOND_READ_FACTOR,
};
use crate::service::{Call, CallError, ReadSize, Result};

const _: () = assert!(FIRST_READ_BYTES_MAX * SECOND_READ_FACTOR < GATHERED_BYTES_MAX);

/// Reads the value of a key.
pub(super) async fn read_one(key: &Bytes, call: Call<'_>) -> Result<Reply<Option<StoredValue>>> {
    let start = Instant::now();
    let options = || call.with_time_left(start);
    for size in attempts(1) {
        let read = Box::pin(async { call.server.kv.read_up_to(key, size.bytes(), &options()).await });
        match call.admit(size, options().deadline, read).await? {
            Err(ServiceError::ResponseTooLarge) => {}
            result => return Ok(result?),
        }
    }
    Err(ServiceError::ResponseTooLarge.into())
}

/// Reads the values of keys, in their order. Fails as a whole if the client gets no memory or no turn.
pub(super) async fn read_many(
    keys: &[Bytes],
    call: Call<'_>,
) -> Result<Vec<Result<Reply<Option<StoredValue>>>>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let (start, kv) = (Instant::now(), &call.server.kv);
    let [first, second, last] = attempts(keys.len());
    let options = || call.with_time_left(start);
    let values = 'read: {
        for size in [first, second] {
            let read = async { kv.read_many_up_to(keys, size.bytes(), &options()).await };
            if let Some(values) = call.admit(size, options().deadline, Box::pin(read)).await? {
                break 'read values;
            }
        }
        call.admit(last, options().deadline, Box::pin(async { kv.read_many(keys, &options()).await })).await?
    };
    Ok(values.into_iter().map(|value| value.map_err(CallError::from)).collect())
}

/// Returns the limit of each attempt to read `key_count` keys. The last has room for the largest response.
fn attempts(key_count: usize) -> [ReadSize; 3] {
    let first = (key_count * FIRST_READ_BYTES_PER_KEY).clamp(FIRST_READ_BYTES_MIN, FIRST_READ_BYTES_MAX);
    let last = GATHERED_BYTES_MAX.min(key_count * VALUE_BYTES_MAX);
    [ReadSize::Small(first), ReadSize::Large(first * SECOND_READ_FACTOR), ReadSize::Large(last)]
}
