//! The key-value store over gRPC: `clusterkit.kv.v1.KvService`. Each call does the same as the HTTP route of its name.

mod convert;

use clusterkit_api::LogPosition;
use clusterkit_api::kv::{
    Batch, BatchOperation, BatchOutcome, Change, DeletePrefix, Get, GetInfo, ListKeys, OpenSession, Write,
    WriteAtomic,
};
use clusterkit_wire::grpc::kv::v1;
use clusterkit_wire::grpc::kv::v1::kv_service_server::SERVICE_NAME;
use futures_util::stream::{self, StreamExt};
use tonic::Response;

use super::follow::{Keys, WatchKeys};
use super::limits::{BATCH_BODY_BYTES_MAX, GRPC_RESPONSE_BYTES_MAX, PAGE_LIMIT_DEFAULT};
use super::operations::split_places;
use super::parse_cursor;
use crate::service::{
    CallError, CallOptions, Caller, GrpcMessage, GrpcMessages, GrpcResult, Result, Server, grpc_position,
    grpc_read, grpc_read_many, grpc_service, grpc_write, invalid,
};

/// Carries out a write of one key.
async fn write(
    caller: &Caller,
    write: Write,
    condition: Option<v1::Condition>,
    options: &CallOptions,
) -> Result<v1::WriteResponse> {
    let reply = caller.call(write.only_if(convert::condition(condition)?), options).await?;
    Ok(v1::WriteResponse {
        written: Some(reply.value.map_or_default(convert::outcome)),
        place: Some(grpc_position(reply.position)),
        replayed: reply.replayed,
    })
}

async fn watch(caller: &Caller, request: v1::WatchRequest) -> GrpcResult<GrpcMessages> {
    let v1::WatchRequest { target, partition, namespace, resume } = request;
    let keys = match target {
        Some(v1::watch_request::Target::Key(key)) => Keys::One(key),
        Some(v1::watch_request::Target::Prefix(prefix)) => Keys::Prefix(prefix),
        None => return Err(invalid("`target` is missing; set `key` or `prefix`").into()),
    };
    let watch = caller.call_in(&namespace, WatchKeys { keys, partition, resume }).await?;
    // The first message tells the client that the watch has begun, and where to resume it.
    let first = v1::WatchResponse { resume: watch.position(), ..v1::WatchResponse::default() };
    let rest = stream::unfold(watch, |mut watch| async move {
        let batch = watch.next().await?;
        // Clients may keep only the `resume` of the last message. So it is left out only where it would be long.
        let has_resume = batch.is_position_due || watch.is_small();
        let resume = if has_resume { watch.position() } else { String::new() };
        Some((convert::batch(batch, resume), watch))
    });
    Ok(Response::new(stream::iter([first]).chain(rest).map(GrpcMessage::new).map(Ok).boxed()))
}

grpc_service! {
    SERVICE_NAME, BATCH_BODY_BYTES_MAX, GRPC_RESPONSE_BYTES_MAX;
    streams [Watch(WatchRequest) => watch]
    |caller|

    Get(ReadRequest { key, namespace, options }) -> GetResponse {
        let reply = caller.call(Get(key), &grpc_read(&namespace, options)?).await?;
        v1::GetResponse { value: reply.value.map(convert::value), place: Some(grpc_position(reply.position)) }
    }

    Exists(ReadRequest { key, namespace, options }) -> ExistsResponse {
        let reply = caller.call(GetInfo(key), &grpc_read(&namespace, options)?).await?;
        let description = reply.value.0.map(convert::info);
        let place = Some(grpc_position(reply.position));
        v1::ExistsResponse { exists: description.is_some(), description, place }
    }

    Put(PutRequest { key, value, expiry, condition, namespace, options }) -> WriteResponse {
        let change = Change::Put { value, expiry: convert::expiry(expiry)? };
        write(caller, Write::new(key, change), condition, &grpc_write(&namespace, options)?).await?
    }

    GetSet(PutRequest { key, value, expiry, condition, namespace, options }) -> WriteResponse {
        let change = Change::GetSet { value, expiry: convert::expiry(expiry)? };
        write(caller, Write::new(key, change), condition, &grpc_write(&namespace, options)?).await?
    }

    Delete(DeleteRequest { key, condition, namespace, options }) -> WriteResponse {
        write(caller, Write::delete(key), condition, &grpc_write(&namespace, options)?).await?
    }

    Increment(IncrementRequest { key, by, condition, namespace, options }) -> WriteResponse {
        let change = Change::Increment { by: by.unwrap_or(1) };
        write(caller, Write::new(key, change), condition, &grpc_write(&namespace, options)?).await?
    }

    Decrement(IncrementRequest { key, by, condition, namespace, options }) -> WriteResponse {
        let change = Change::Decrement { by: by.unwrap_or(1) };
        write(caller, Write::new(key, change), condition, &grpc_write(&namespace, options)?).await?
    }

    Append(AppendRequest { key, suffix, condition, namespace, options }) -> WriteResponse {
        let change = Change::Append(suffix);
        write(caller, Write::new(key, change), condition, &grpc_write(&namespace, options)?).await?
    }

    GetTtl(ReadRequest { key, namespace, options }) -> GetTtlResponse {
        let reply = caller.call(GetInfo(key), &grpc_read(&namespace, options)?).await?;
        let (info, now) = reply.value;
        let ttl = info.and_then(|info| info.ttl(now));
        v1::GetTtlResponse {
            ttl_ms: ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            description: info.map(convert::info),
            place: Some(grpc_position(reply.position)),
        }
    }

    SetTtl(SetTtlRequest { key, expiry, condition, namespace, options }) -> WriteResponse {
        let change = convert::expire(expiry)?;
        write(caller, Write::new(key, change), condition, &grpc_write(&namespace, options)?).await?
    }

    RemoveTtl(RemoveTtlRequest { key, condition, namespace, options }) -> WriteResponse {
        write(caller, Write::new(key, Change::Persist), condition, &grpc_write(&namespace, options)?).await?
    }

    BatchGet(BatchGetRequest { keys, namespace, options }) -> BatchGetResponse {
        let operations = keys.into_iter().map(BatchOperation::Get).collect();
        let options = grpc_read_many(&namespace, options)?;
        let (results, places) = split_places(caller.call(Batch(operations), &options).await?);
        let results = results.into_iter().map(|result| match result {
            Ok(BatchOutcome::Read(value)) => v1::Found { value: value.map(convert::value), failure: None },
            Ok(BatchOutcome::Written(_)) => v1::Found::default(),
            Err(error) => v1::Found { value: None, failure: Some(error.into()) },
        });
        v1::BatchGetResponse { results: results.collect(), places: grpc_places(places) }
    }

    BatchWrite(BatchWriteRequest { writes, namespace, options }) -> BatchWriteResponse {
        let options = grpc_write(&namespace, options)?;
        let operations = convert::writes(writes)?.into_iter().map(BatchOperation::Write).collect();
        let (results, places) = split_places(caller.call(Batch(operations), &options).await?);
        let results = results.into_iter().map(|result| match result {
            Ok(BatchOutcome::Written(outcome)) => v1::write_result::Result::Written(convert::outcome(outcome)),
            Ok(BatchOutcome::Read(_)) => v1::write_result::Result::Written(v1::Written::default()),
            Err(error) => v1::write_result::Result::Failure(error.into()),
        });
        let results = results.map(|result| v1::WriteResult { result: Some(result) }).collect();
        v1::BatchWriteResponse { results, places: grpc_places(places) }
    }

    AtomicWrite(AtomicWriteRequest { writes, namespace, options }) -> AtomicWriteResponse {
        let options = grpc_write(&namespace, options)?;
        let writes = convert::writes(writes)?;
        if writes.is_empty() {
            return caller.respond(v1::AtomicWriteResponse::default());
        }
        let reply = caller.call(WriteAtomic(writes), &options).await?;
        v1::AtomicWriteResponse {
            written: reply.value.into_iter().map(convert::outcome).collect(),
            place: Some(grpc_position(reply.position)),
            replayed: reply.replayed,
        }
    }

    Scan(ScanRequest { prefix, limit, cursor, values, namespace, options }) -> ScanResponse {
        let options = grpc_read_many(&namespace, options)?;
        let (cursor, limit) = (parse_cursor(&cursor)?, limit.unwrap_or(PAGE_LIMIT_DEFAULT));
        let page = caller.call(ListKeys { prefix, cursor, limit, with_values: values }, &options).await?;
        v1::ScanResponse {
            entries: page.entries.into_iter().map(convert::entry).collect(),
            next_cursor: page.cursor.as_ref().map_or_default(ToString::to_string),
            places: grpc_places(page.places),
        }
    }

    DeletePrefix(DeletePrefixRequest { prefix, all, namespace, options }) -> DeletePrefixResponse {
        let done = caller.call(DeletePrefix { prefix, all }, &grpc_write(&namespace, options)?).await?;
        v1::DeletePrefixResponse { deleted: done.deleted, places: grpc_places(done.places) }
    }

    OpenSession(OpenSessionRequest { key, options }) -> OpenSessionResponse {
        let options = options.map(|options| v1::WriteOptions { request: None, ..options });
        let reply = caller.call(OpenSession(key), &grpc_write("", options)?).await?;
        v1::OpenSessionResponse { session: reply.value, place: Some(grpc_position(reply.position)) }
    }
}

fn grpc_places(places: Vec<LogPosition>) -> Vec<v1::Place> {
    places.into_iter().map(grpc_position).collect()
}

/// The error of a field that is empty, or has a value of a newer version.
fn unknown_value(field: &str) -> CallError {
    invalid(format!("unknown value of `{field}`; use one from the .proto file of this version"))
}
