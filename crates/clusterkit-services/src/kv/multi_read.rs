//! Reads keys of several partitions.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use clusterkit_api::Reply;
use clusterkit_core::id::PartitionId;
use clusterkit_data::QueryError;

use super::StoredValue;
use super::limits::{GATHERED_BYTES_MAX, KEYS_MAX, QUERIES_AT_ONCE_MAX};
use crate::request::{Result, ServiceError, grouped, send_grouped, split};

/// The partition of a key. Partitions that are down sort last, so that their queries don't use up the time of the others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReadTarget {
    pub(super) is_down: bool,
    pub(super) partition: Option<PartitionId>,
}

/// Reads keys, each with its partition. `read` reads keys of one partition, and may return fewer values than
/// keys, but at least one. After a value exceeds [`GATHERED_BYTES_MAX`], no more keys are read, because their
/// values wouldn't fit, either.
pub(super) async fn read_all<F>(
    keys: Vec<(ReadTarget, Bytes)>,
    read: impl Fn(PartitionId, Vec<Bytes>) -> F,
) -> Vec<Result<Reply<Option<StoredValue>>>>
where
    F: Future<Output = Result<Reply<Vec<Option<StoredValue>>>>>,
{
    let bytes = AtomicUsize::new(0);
    let read_part = async |ReadTarget { partition, .. }, keys: Vec<Bytes>| {
        let partition = partition.ok_or(QueryError::NoPartition)?;
        let mut found = Vec::new();
        while found.len() < keys.len() {
            if bytes.load(Ordering::Relaxed) > GATHERED_BYTES_MAX {
                found.resize_with(keys.len(), || Err(ServiceError::ResponseTooLarge));
                break;
            }
            let next = keys[found.len()..].iter().take(KEYS_MAX).cloned().collect();
            match read(partition, next).await {
                Ok(values) => found.extend(split(values).into_iter().map(|reply| {
                    let size = reply.value.as_ref().map_or(0, |value| value.bytes.len());
                    let all = bytes.fetch_add(size, Ordering::Relaxed) + size;
                    if all > GATHERED_BYTES_MAX { Err(ServiceError::ResponseTooLarge) } else { Ok(reply) }
                })),
                Err(error) => found.resize_with(keys.len(), || Err(error.clone())),
            }
        }
        Ok(found)
    };
    let results = send_grouped(grouped(keys), QUERIES_AT_ONCE_MAX, read_part).await;
    results.into_iter().map(Result::flatten).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use clusterkit_api::LogPosition;
    use clusterkit_core::id::Epoch;
    use futures_util::FutureExt;

    use super::super::Version;
    use super::super::limits::VALUE_BYTES_MAX;
    use super::*;

    /// Number of the largest values that fit into a response.
    const ENOUGH: usize = GATHERED_BYTES_MAX / VALUE_BYTES_MAX;

    fn value(bytes: usize) -> Option<StoredValue> {
        Some(StoredValue { bytes: Bytes::from(vec![0; bytes]), version: Version(1), expires_at: None })
    }

    /// Reads keys of these partitions. Returns the number of keys of each query, and each result as a letter:
    /// found, missing, limit exceeded, or other error.
    fn read(
        partitions: &[Option<u32>],
        answer: impl Fn(PartitionId) -> Result<Vec<Option<StoredValue>>>,
    ) -> (Vec<usize>, String) {
        let queries = RefCell::new(Vec::new());
        let keys = partitions.iter().map(|partition| {
            (ReadTarget { is_down: false, partition: partition.map(PartitionId) }, Bytes::new())
        });
        let read = |partition, keys: Vec<Bytes>| {
            queries.borrow_mut().push(keys.len());
            let position = LogPosition { partition, epoch: Epoch(1), end: 1 };
            ready(answer(partition).map(|values| Reply::new(values, position)))
        };
        let results = read_all(keys.collect(), read).now_or_never().expect("all answers are ready");
        let letter = |result: &Result<Reply<Option<StoredValue>>>| match result {
            Ok(Reply { value: Some(_), .. }) => 'f',
            Ok(_) => 'm',
            Err(ServiceError::ResponseTooLarge) => 'l',
            Err(_) => 'e',
        };
        let shown = results.iter().map(letter).collect();
        (queries.into_inner(), shown)
    }

    #[test]
    fn keys_missing_from_a_response_are_read_again() {
        let answer = |partition| match partition {
            PartitionId(0) => Ok(vec![value(1)]),
            _ => Err(QueryError::Unavailable.into()),
        };
        let (mut queries, shown) = read(&[Some(0), Some(1), Some(0)], answer);
        queries.sort_unstable();
        assert_eq!((queries, shown.as_str()), (vec![1, 1, 2], "fef"));
    }

    #[test]
    fn reading_stops_after_a_value_exceeds_the_limit() {
        let (queries, shown) = read(&[Some(0); ENOUGH + 3], |_| Ok(vec![value(VALUE_BYTES_MAX)]));
        assert_eq!(queries.len(), ENOUGH + 1, "no query follows the value that didn't fit");
        assert_eq!(shown, format!("{}lll", "f".repeat(ENOUGH)));
    }

    #[test]
    fn a_query_has_a_maximum_number_of_keys() {
        let (queries, _) = read(&[Some(0); KEYS_MAX + 1], |_| Ok(vec![None; KEYS_MAX]));
        assert_eq!(queries, [KEYS_MAX, 1]);
    }

    #[test]
    fn keys_without_a_partition_fail_without_a_query() {
        assert_eq!(read(&[None], |_| Ok(vec![None])), (vec![], "e".to_owned()));
    }
}
