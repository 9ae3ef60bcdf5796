//! The requests of the key-value store as [`Operation`]s.

use std::cmp::Reverse;

use bytes::Bytes;
use clusterkit::PartitionId;
use clusterkit::security::Verb;
use clusterkit_api::kv::json::KvDeleted;
use clusterkit_api::kv::limits::{PAGE_LIMIT_MAX, READ_BYTES_MAX};
use clusterkit_api::kv::{
    Batch, BatchOperation, BatchOutcome, Change, Condition, CountKeys, DeletePrefix, EntryInfo, Get, GetInfo,
    KvQuery, KvRefusal, KvStats, ListKeys, OpenSession, RefusedWrite, Scan, StoredValue, Write, WriteAtomic,
    WriteOutcome,
};
use clusterkit_api::{LogPosition, Reply, code};
use clusterkit_data::{Ack, LogTime, WriteError};
use clusterkit_services::kv::ScanPage;
use clusterkit_services::{RequestOptions, ServiceError};

use super::follow::{KeyWatch, WatchKeys, watch};
use super::limits::OPERATIONS_MAX;
use super::read::{read_many, read_one};
use crate::service::{
    Access, Call, CallError, Operation, OperationKind, ReadSize, Result, Server, invalid, operations,
    session_name,
};

impl From<KvRefusal> for CallError {
    fn from(refusal: KvRefusal) -> Self {
        let (code, version) = match refusal {
            KvRefusal::Exists { version } => (code::EXISTS, Some(version)),
            KvRefusal::NotANumber => (code::NOT_A_NUMBER, None),
            KvRefusal::NotFound => (code::KEY_NOT_FOUND, None),
            KvRefusal::NumberOverflow => (code::NUMBER_OVERFLOW, None),
            KvRefusal::TooLarge { .. } => (code::TOO_LARGE, None),
            KvRefusal::VersionMismatch { current } => (code::VERSION_MISMATCH, current),
            KvRefusal::CursorInvalid | KvRefusal::DeadlineInvalid | KvRefusal::KeyEmpty => {
                (code::INVALID_VALUE, None)
            }
        };
        Self::new(code, refusal.to_string()).etag(version.map(|version| version.0))
    }
}

/// Converts the error of a batch, and adds the position of the refused operation.
fn in_batch(error: ServiceError) -> CallError {
    match error {
        ServiceError::Kv(RefusedWrite { position, refusal }) if !refusal.is_of_all() => {
            CallError::from(refusal).within(format_args!("operation {position}"))
        }
        other => other.into(),
    }
}

/// With `ack=leader` a write is acknowledged before its condition is checked and its result is known.
fn check_ack(writes: &[Write], options: &RequestOptions) -> Result<()> {
    if options.ack != Ack::Leader {
        return Ok(());
    }
    if writes.iter().any(|write| write.condition != Condition::Any) {
        return Err(invalid("`ack=leader` can't report a condition's result; use `ack=quorum` or `ack=all`"));
    }
    if writes.iter().any(|write| matches!(write.change, Change::GetSet { .. })) {
        return Err(invalid("`ack=leader` can't return the old value; use `ack=quorum` or `ack=all`"));
    }
    Ok(())
}

fn partition_of(server: &Server, key: &[u8]) -> Option<PartitionId> {
    server.kv.partition(key).ok()
}

operations! {
    // Returns a result for each operation.
    Batch => Vec<Result<Reply<BatchOutcome>>>: "kv.batch", needs (batch_access) parts (<[_]>::iter),
        Write, |Batch(operations), call| batch(operations, call);
    DeletePrefix => KvDeleted: "kv.delete_prefix", needs Write, Write,
        |request, call| delete_prefix(request, call);
    ListKeys => ScanPage: "kv.list", needs Read reads (list_size),
        Read, |request, call| list(request, call);
    // Returns the name of the session.
    OpenSession => Reply<String>: "kv.open_session", needs (|_| Access::AnyWrite), Read [0],
        |OpenSession(key), call| open_session(&key, call);
    WatchKeys => KeyWatch: "kv.watch", needs Read, Read, |request, call| watch(request, call);
    Write => Reply<Option<WriteOutcome>>: "kv.write", needs Write, SessionWrite [key],
        |request, call| write(request, call);
    WriteAtomic => Reply<Vec<WriteOutcome>>: "kv.write_atomic", needs Write,
        SessionWrite (|WriteAtomic(writes), server| partition_of(server, &writes.first()?.key)),
        |WriteAtomic(writes), call| write_atomic(writes, call);
    CountKeys => KvStats: "kv.count", needs Read, Read, |_, call| call.server.kv.stats(call.options);
    Get => Reply<Option<StoredValue>>: "kv.get", needs Read, Read [0], |Get(key), call| read_one(&key, call);
    GetInfo => Reply<(Option<EntryInfo>, LogTime)>: "kv.get_info", needs Read, Read [0],
        |GetInfo(key), call| call.server.kv.describe(&key, call.options);
}

fn batch_access(Batch(operations): &Batch) -> Access {
    let only_reads = operations.iter().all(|operation| matches!(operation, BatchOperation::Get(_)));
    Access::Verb(if only_reads { Verb::Read } else { Verb::Write })
}

fn list_size(list: &ListKeys) -> ReadSize {
    if list.with_values { ReadSize::Large(READ_BYTES_MAX) } else { ReadSize::Small(0) }
}

async fn write(write: Write, call: Call<'_>) -> Result<Reply<Option<WriteOutcome>>> {
    check_ack(std::slice::from_ref(&write), call.options)?;
    Ok(call.server.kv.write(write, call.options).await?)
}

/// With `ack=leader`, the results aren't waited for, and each is [`WriteOutcome::Checked`].
async fn write_atomic(writes: Vec<Write>, call: Call<'_>) -> Result<Reply<Vec<WriteOutcome>>> {
    check_ack(&writes, call.options)?;
    let count = writes.len();
    let reply = call.server.kv.write_atomic(writes, call.options).await.map_err(in_batch)?;
    Ok(reply.map(|outcomes| outcomes.unwrap_or_else(|| vec![WriteOutcome::Checked; count])))
}

async fn batch(operations: Vec<BatchOperation>, call: Call<'_>) -> Result<Vec<Result<Reply<BatchOutcome>>>> {
    let count = operations.len();
    if count > OPERATIONS_MAX {
        let detail = format!("too many operations ({count}, limit {OPERATIONS_MAX}); split the request");
        return Err(CallError::new(code::TOO_LARGE, detail));
    }
    let keys: Vec<_> = operations.iter().map(|operation| operation.key().clone()).collect();
    let (mut reads, mut writes, mut results) = (Vec::new(), Vec::new(), Vec::new());
    for (position, operation) in operations.into_iter().enumerate() {
        match operation {
            // An invalid key would fail the query for all keys of its partition.
            BatchOperation::Get(key) => match KvQuery::Read(key.clone()).check() {
                Ok(()) => reads.push((position, key)),
                Err(refusal) => results.push((position, Err(ServiceError::from(refusal).into()))),
            },
            BatchOperation::Write(write) => writes.push((position, write)),
        }
    }
    let (read, reads): (Vec<_>, Vec<_>) = reads.into_iter().unzip();
    let (written, writes): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
    check_ack(&writes, call.options)?;
    let Call { server, options, .. } = call;
    let outcomes = server.kv.write_many(writes, options).await;
    let outcomes = outcomes.into_iter().map(|outcome| match outcome {
        Ok(reply) => Ok(reply.map(BatchOutcome::Written)),
        Err(ServiceError::Kv(refused)) => Err(in_batch(refused.among(&written).into())),
        Err(error) => Err(error.into()),
    });
    results.extend(written.iter().copied().zip(outcomes));
    let values = match read_many(&reads, call).await {
        Ok(values) => values,
        // The client has to learn the results of the writes.
        Err(refusal) if !written.is_empty() => vec![Err(refusal); reads.len()],
        Err(refusal) => return Err(refusal),
    };
    let values = values.into_iter().map(|value| Ok(value?.map(BatchOutcome::Read)));
    results.extend(read.into_iter().zip(values));
    results.sort_unstable_by_key(|(position, _)| *position);
    let explain =
        |error: CallError, key: &Bytes| error.at(partition_of(server, key)).explain(&server.ck, None);
    let results = results.into_iter().zip(&keys);
    Ok(results.map(|((_, result), key)| result.map_err(|error| explain(error, key))).collect())
}

/// Separates the results of a batch from their log positions, of which it keeps the highest of each partition.
pub(super) fn split_places(
    replies: Vec<Result<Reply<BatchOutcome>>>,
) -> (Vec<Result<BatchOutcome>>, Vec<LogPosition>) {
    let mut places: Vec<_> = replies.iter().flatten().map(|reply| reply.position).collect();
    places.sort_unstable_by_key(|place| (place.partition, Reverse(place.end)));
    places.dedup_by_key(|place| place.partition);
    (replies.into_iter().map(|reply| Ok(reply?.value)).collect(), places)
}

async fn list(request: ListKeys, call: Call<'_>) -> Result<ScanPage> {
    let ListKeys { prefix, cursor, limit, with_values } = request;
    if !(1..=PAGE_LIMIT_MAX).contains(&limit) {
        return Err(invalid(format!("invalid `limit` {limit}; use 1 to {PAGE_LIMIT_MAX}")));
    }
    let bytes_max = READ_BYTES_MAX as u32;
    let scan = Scan { entries_max: limit, with_values, bytes_max, ..Scan::new(prefix) };
    Ok(call.server.kv.scan(cursor, &scan, call.options).await?)
}

async fn delete_prefix(DeletePrefix { prefix, all }: DeletePrefix, call: Call<'_>) -> Result<KvDeleted> {
    if prefix.is_empty() && !all {
        return Err(invalid("`prefix` is empty; set it, or pass `all=true` to empty the namespace"));
    }
    if call.options.ack == Ack::Leader {
        return Err(invalid("can't delete by prefix with `ack=leader`; use `ack=quorum` or `ack=all`"));
    }
    let deleted = call.server.kv.delete_prefix(&prefix, call.options).await;
    deleted.map_err(|error| match error {
        // Only the first command can be refused, so no key was deleted.
        ServiceError::Kv(_) => error.into(),
        ServiceError::Write(WriteError::OutcomeUnknown) => CallError::from(error)
            .partial("the deletion may be incomplete or still under way, so repeat it, and use a new prefix for new keys"),
        _ => CallError::from(error)
            .partial("some keys may already be deleted; send the same request again to delete the rest"),
    })
}

async fn open_session(key: &[u8], call: Call<'_>) -> Result<Reply<String>> {
    call.server.session_openings.count(call.client, call.server.kv.partition(key)?)?;
    let (session, position) = call.server.kv.open_session(key, call.options).await?;
    Ok(Reply::new(
        session_name(call.principal, call.server.cluster_id(), position.partition, session),
        position,
    ))
}

#[cfg(test)]
mod tests {
    use clusterkit_api::kv::{KvLimit, Version};

    use super::*;

    #[test]
    fn errors_of_a_batch_name_the_operation() {
        let refused = |position, refusal| ServiceError::Kv(RefusedWrite { position, refusal });
        let check = |error: ServiceError, expect| assert_eq!(in_batch(error).to_string(), expect);
        check(
            refused(3, KvRefusal::NotFound),
            "operation 3: there is no such key; check the key and the namespace",
        );
        let too_many = KvRefusal::TooLarge { what: KvLimit::BatchWrites, size: 9, limit: 8 };
        check(refused(0, too_many), "the batch has too many writes (9, limit 8); split the request");
        assert_eq!(in_batch(refused(3, KvRefusal::NotFound)).code(), code::KEY_NOT_FOUND);
    }

    #[test]
    fn a_batch_has_the_highest_position_of_each_partition() {
        let at = |partition, end| LogPosition {
            partition: PartitionId(partition),
            epoch: clusterkit::Epoch(1),
            end,
        };
        let read = |position| Ok(Reply::new(BatchOutcome::Read(None), position));
        let replies = vec![read(at(2, 5)), Err(invalid("")), read(at(1, 3)), read(at(2, 9)), read(at(2, 7))];
        assert_eq!(split_places(replies).1, [at(1, 3), at(2, 9)]);
    }

    #[test]
    fn a_mismatch_has_the_current_version() {
        let version = |refusal: KvRefusal| {
            clusterkit_wire::grpc::kv::v1::Failure::from(CallError::from(refusal)).current_version
        };
        assert_eq!(version(KvRefusal::VersionMismatch { current: Some(Version(9)) }), Some(9));
        assert_eq!(version(KvRefusal::VersionMismatch { current: None }), None);
        assert_eq!(version(KvRefusal::Exists { version: Version(4) }), Some(4));
    }
}
