//! The routes below `/v1/kv`.

use axum::Json;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clusterkit::http::Endpoint;
use clusterkit_api::kv::json::{
    KvBatch, KvDeleted, KvPage, KvResult, KvResults, KvSession, KvTtl, KvWritten,
};
use clusterkit_api::kv::limits::VALUE_BYTES_MAX;
use clusterkit_api::kv::{
    Batch, BatchOutcome, Change, Condition, Deadline, DeletePrefix, EntryInfo, Expiry, Get, GetInfo,
    ListKeys, OpenSession, StoredValue, Version, Write, WriteAtomic, WriteOutcome,
};
use clusterkit_api::time::{format_duration, parse_duration, rfc3339};
use clusterkit_api::{LogPosition, Reply, code};
use clusterkit_data::{Ack, LogTime};
use utoipa::IntoParams;

use super::limits::{BATCH_BODY_BYTES_MAX, PAGE_LIMIT_DEFAULT};
use super::operations::split_places;
use super::{batch, parse_cursor, watch};
use crate::service::http::{
    CK_ROUTE, HttpRequest, Route, WRITE_CODES, batch_errors, delete, get, json_at, post, put,
};
use crate::service::{CallError, Result, Server, invalid, missing, position_headers};

/// Media type of values.
const BYTES: &str = "application/octet-stream";
const ROUTE_NOTE: &str = "`direct`: respond with status 421 instead of forwarding the request.";
const BATCH_ROUTE_NOTE: &str = "`direct`: operations that belong to another node fail with `not_leader`.";
const IF_MATCH_NOTE: &str = "Write only if the key has this version, or with `*` only if it exists.";
const IF_ABSENT_NOTE: &str = "`*`: write only if the key doesn't exist.";
const UNCONFIRMED_NOTE: &str =
    "With `ack=leader`: the leader has accepted the request. The outcome of its writes is unknown.";

/// Returns the routes of the key-value store.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    of_one_key().into_iter().chain(of_many_keys()).chain(watch::endpoints()).collect()
}

fn of_one_key() -> Vec<Endpoint<Server>> {
    let routed = |endpoint: Endpoint<Server>| {
        endpoint.accepts(&["redirect"]).header(CK_ROUTE, ROUTE_NOTE).empty_response(
            StatusCode::TEMPORARY_REDIRECT,
            "With `redirect`: another node leads the partition. The header `location` has the URL.",
        )
    };
    let read = |endpoint: Endpoint<Server>| {
        routed(endpoint.reads().accepts(&["min_index"])).fails(&[
            code::KEY_NOT_FOUND,
            code::MISSING_PARAMETER,
            code::TOO_LARGE,
        ])
    };
    let write = |endpoint: Endpoint<Server>| {
        routed(endpoint.writes().accepts(&["ack"]))
            .in_session()
            .header("if-match", IF_MATCH_NOTE)
            .json::<KvWritten>("The result of the write.")
            .other_status(StatusCode::ACCEPTED, UNCONFIRMED_NOTE)
            .fails(&[code::EXISTS, code::KEY_NOT_FOUND, code::NOT_ALL_REPLICAS, code::VERSION_MISMATCH])
    };
    vec![
        read(get("/v1/kv/{key}"))
            .summary("Returns the value of a key.")
            .conditional()
            .text(BYTES, "The value. Its version is in the header `etag`.")
            .call(|request| Ok(Get(request.name.clone())), value),
        read(get("/v1/kv/{key}/ttl"))
            .summary("Returns the remaining time to live of a key, with its version and size.")
            .json::<KvTtl>("The remaining time to live.")
            .call(|request| Ok(GetInfo(request.name.clone())), |reply, _| time_to_live(&reply)),
        write(put("/v1/kv/{key}"))
            .summary("Sets the value of a key.")
            .accepts(&["ttl", "keep_ttl"])
            .header("if-none-match", IF_ABSENT_NOTE)
            .body_bytes(BYTES)
            .body_bytes_max(VALUE_BYTES_MAX)
            .call(set, written),
        write(delete("/v1/kv/{key}"))
            .summary("Deletes a key. Succeeds if the key doesn't exist.")
            .call(|request| change(request, Change::Delete), written),
        write(post("/v1/kv/{key}/incr"))
            .summary("Adds to the number in a key. A missing key counts as 0.")
            .accepts(&["by"])
            .fails(&[code::NOT_A_NUMBER, code::NUMBER_OVERFLOW])
            .call(|request| change(request, Change::Increment { by: by(request) }), written),
        write(post("/v1/kv/{key}/decr"))
            .summary("Subtracts from the number in a key. A missing key counts as 0.")
            .accepts(&["by"])
            .fails(&[code::NOT_A_NUMBER, code::NUMBER_OVERFLOW])
            .call(|request| change(request, Change::Decrement { by: by(request) }), written),
        write(post("/v1/kv/{key}/append"))
            .summary("Appends the request body to the value of a key. A missing key counts as empty.")
            .body_bytes(BYTES)
            .body_bytes_max(VALUE_BYTES_MAX)
            .call(|request| change(request, Change::Append(request.body.clone())), written),
        write(post("/v1/kv/{key}/getset"))
            .summary("Sets the value of a key, and returns the old value, of at most 16 KiB.")
            .accepts(&["ttl", "keep_ttl"])
            .body_bytes(BYTES)
            .body_bytes_max(VALUE_BYTES_MAX)
            .call(get_and_set, written),
        write(post("/v1/kv/{key}/expire"))
            .summary("Sets the time to live of a key.")
            .query::<TtlParam>()
            .fails(&[code::MISSING_PARAMETER])
            .call(expire, written),
        write(post("/v1/kv/{key}/persist"))
            .summary("Removes the time to live of a key.")
            .call(|request| change(request, Change::Persist), written),
    ]
}

fn of_many_keys() -> Vec<Endpoint<Server>> {
    vec![
        get("/v1/kv")
            .summary("Lists the keys that begin with a prefix, in pages: partition by partition, sorted within each.")
            .reads()
            .accepts(&["prefix", "cursor", "values"])
            .query::<LimitParam>()
            .json::<KvPage>("A page of keys. It may be empty although more pages follow.")
            .fails(&[code::MISSING_PARAMETER, code::TOO_LARGE])
            .call(list, |page, _| Json(KvPage {
                items: page.entries.into_iter().map(Into::into).collect(),
                next_cursor: page.cursor.as_ref().map(ToString::to_string),
                places: page.places,
            })),
        delete("/v1/kv")
            .summary("Deletes all keys that begin with a prefix.")
            .writes()
            .accepts(&["prefix", "all", "ack"])
            .json::<KvDeleted>("The number of deleted keys.")
            .fails(&[code::NOT_ALL_REPLICAS])
            .call(|request| {
                let prefix = request.bytes("prefix")?.unwrap_or_default();
                Ok(DeletePrefix { prefix, all: request.query.all })
            }, |deleted, _| Json(deleted)),
        post("/v1/kv/sessions")
            .summary("Opens a session with the partition of a key, for writes that take effect once.")
            .accepts(&["key", "timeout"])
            .header(CK_ROUTE, ROUTE_NOTE)
            .json::<KvSession>("The session. It expires after ten minutes without a request.")
            .fails(WRITE_CODES)
            .fails(&[code::MISSING_PARAMETER, code::NOT_ALL_REPLICAS])
            .call(|request| {
                let key = request.bytes("key")?;
                key.map(OpenSession).ok_or_else(|| missing("`key` is missing; pass any key of the partition"))
            }, |reply, _| json_at(reply, |session| KvSession { session })),
        post("/v1/kv/batch")
            .summary("Carries out several operations: all or none with `atomic`, otherwise all writes before all reads.")
            .writes()
            .accepts(&["ack"])
            .header(CK_ROUTE, BATCH_ROUTE_NOTE)
            .in_session()
            .body::<KvBatch>()
            .json::<KvResults>("The results, in the order of the operations.")
            .other_status(StatusCode::ACCEPTED, UNCONFIRMED_NOTE)
            .fails(&[code::BODY_TOO_SLOW, code::CROSS_PARTITION, code::EXISTS, code::KEY_NOT_FOUND])
            .fails(&[code::MISSING_PARAMETER, code::NOT_A_NUMBER, code::NOT_ALL_REPLICAS, code::NUMBER_OVERFLOW])
            .fails(&[code::VERSION_MISMATCH])
            .body_bytes_max(BATCH_BODY_BYTES_MAX)
            .run(Box::new(|request| Box::pin(run_batch(request)))),
    ]
}

/// Documents that `ttl` is required.
#[derive(Debug, IntoParams)]
#[expect(dead_code, reason = "describes a parameter")]
struct TtlParam {
    /// The time to live from now on, as in `30s`.
    ttl: String,
}

/// Documents the limit of a page of keys.
#[derive(Debug, IntoParams)]
#[expect(dead_code, reason = "describes a parameter")]
struct LimitParam {
    /// Maximum number of keys of the page, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
}

/// Returns the write of a request for one key, under the conditions of its headers.
fn change(request: &HttpRequest, change: Change) -> Result<Write> {
    Ok(Write::new(request.name.clone(), change).only_if(condition(&request.headers)?))
}

fn set(request: &mut HttpRequest) -> Result<Write> {
    let expiry = expiry(request.query.ttl.as_deref(), request.query.keep_ttl)?;
    change(request, Change::Put { value: request.body.clone(), expiry })
}

fn get_and_set(request: &mut HttpRequest) -> Result<Write> {
    let expiry = expiry(request.query.ttl.as_deref(), request.query.keep_ttl)?;
    change(request, Change::GetSet { value: request.body.clone(), expiry })
}

fn expire(request: &mut HttpRequest) -> Result<Write> {
    let text =
        request.query.ttl.as_deref().ok_or_else(|| missing("`ttl` is missing; pass it as in `?ttl=30s`"))?;
    change(request, Change::Expire(ttl(text)?))
}

/// Returns the amount to add or subtract.
fn by(request: &HttpRequest) -> i64 {
    request.query.by.unwrap_or(1)
}

fn list(request: &mut HttpRequest) -> Result<ListKeys> {
    Ok(ListKeys {
        prefix: request.bytes("prefix")?.unwrap_or_default(),
        cursor: parse_cursor(request.query.cursor.as_deref().unwrap_or_default())?,
        limit: request.query.limit.unwrap_or(PAGE_LIMIT_DEFAULT),
        with_values: request.query.values,
    })
}

async fn run_batch(request: HttpRequest) -> Result<Response> {
    let KvBatch { atomic, operations } = request.json()?;
    let options = request.options()?;
    let (operations, mut headers) = (batch::parse(operations)?, HeaderMap::new());
    if atomic && operations.is_empty() {
        return Ok(Json(KvResults::default()).into_response());
    }
    let (results, places) = if atomic {
        let reply = request.caller.call(WriteAtomic(batch::writes(operations)?), &options).await?;
        headers = position_headers(reply.position);
        (
            reply.value.into_iter().map(|outcome| Ok(BatchOutcome::Written(outcome))).collect(),
            vec![reply.position],
        )
    } else {
        split_places(request.caller.call(Batch(operations), &options).await?)
    };
    let has_written = results.iter().any(|result| matches!(result, Ok(BatchOutcome::Written(_))));
    let errors = batch_errors(&results);
    let results = results
        .into_iter()
        .map(|result| match result {
            Ok(outcome) => outcome.into(),
            Err(error) => KvResult { error: Some(error.into()), ..KvResult::default() },
        })
        .collect();
    // Status 202 if the result of a write was not waited for.
    let is_unconfirmed = options.request.ack == Ack::Leader && has_written;
    let status = if is_unconfirmed { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok((status, headers, errors, Json(KvResults { results, places })).into_response())
}

/// The response to a read of a value.
fn value(reply: Reply<Option<StoredValue>>, request: &HttpRequest) -> Response {
    let Some(value) = reply.value else { return not_found(reply.position) };
    let about = entry_headers(reply.position, value.version, value.expires_at);
    if is_known(&request.headers, value.version) {
        return (StatusCode::NOT_MODIFIED, about).into_response();
    }
    (about, [(header::CONTENT_TYPE, BYTES)], value.bytes).into_response()
}

fn time_to_live(reply: &Reply<(Option<EntryInfo>, LogTime)>) -> Response {
    let (Some(info), now) = reply.value else { return not_found(reply.position) };
    let body = KvTtl {
        ttl: info.ttl(now).map(format_duration),
        expires_at: info.expires_at.map(rfc3339),
        version: info.version.0,
        value_bytes: info.value_bytes,
    };
    (entry_headers(reply.position, info.version, info.expires_at), Json(body)).into_response()
}

fn etag(version: Version) -> HeaderValue {
    HeaderValue::try_from(format!("\"{}\"", version.0)).expect("digits and quotes are valid in headers")
}

fn entry_headers(position: LogPosition, version: Version, expires_at: Option<LogTime>) -> HeaderMap {
    const CK_EXPIRES_AT: HeaderName = HeaderName::from_static("ck-expires-at");
    let mut headers = position_headers(position);
    headers.insert(header::ETAG, etag(version));
    if let Some(expiry) = expires_at.and_then(|at| HeaderValue::try_from(rfc3339(at)).ok()) {
        headers.insert(CK_EXPIRES_AT, expiry);
    }
    headers
}

/// The response to a read of a key that doesn't exist.
pub(crate) fn not_found(position: LogPosition) -> Response {
    let error = CallError::new(code::KEY_NOT_FOUND, "there is no such key; check the key and the namespace")
        .at(Some(position.partition));
    (position_headers(position), error).into_response()
}

fn written(reply: Reply<Option<WriteOutcome>>, _: &HttpRequest) -> Response {
    write_response(reply)
}

/// The response to a write: status 200, or 202 if its result was not waited for.
fn write_response(reply: Reply<Option<WriteOutcome>>) -> Response {
    const CK_REPLAYED: HeaderName = HeaderName::from_static("ck-replayed");
    let mut headers = position_headers(reply.position);
    if reply.replayed {
        headers.insert(CK_REPLAYED, HeaderValue::from_static("true"));
    }
    let Some(outcome) = reply.value else {
        return (StatusCode::ACCEPTED, headers, Json(KvWritten::default())).into_response();
    };
    if let Some(version) = outcome.version() {
        headers.insert(header::ETAG, etag(version));
    }
    (headers, Json(KvWritten::from(outcome))).into_response()
}

/// Parses a time to live.
pub(super) fn ttl(text: &str) -> Result<Deadline> {
    parse_duration(text).map(Deadline::After).ok_or_else(|| {
        invalid(format!("invalid `ttl` \"{text}\"; use a whole number and ms, s, m or h, as in 30s"))
    })
}

/// Returns when an entry expires that is put.
pub(super) fn expiry(time_to_live: Option<&str>, keep_ttl: bool) -> Result<Expiry> {
    match (time_to_live, keep_ttl) {
        (Some(_), true) => Err(invalid("both `ttl` and `keep_ttl` are set; omit one")),
        (Some(text), false) => Ok(Expiry::Set(ttl(text)?)),
        (None, true) => Ok(Expiry::Keep),
        (None, false) => Ok(Expiry::Never),
    }
}

/// Reads the condition of a write from its headers (RFC 9110, 13.1). Conditions that the store can't check are refused: ignoring
/// one would be worse.
fn condition(headers: &HeaderMap) -> Result<Condition> {
    let tag = |name: &HeaderName| headers.get(name).map(|tag| tag.to_str().unwrap_or_default().trim());
    match (tag(&header::IF_MATCH), tag(&header::IF_NONE_MATCH)) {
        (None, None) => Ok(Condition::Any),
        (Some("*"), None) => Ok(Condition::MustExist),
        (Some(tag), None) => {
            let version = version(tag).ok_or_else(|| {
                invalid(format!("invalid `if-match` {tag}; use `*` or one `etag` in quotes"))
            })?;
            Ok(Condition::VersionIs(version))
        }
        (None, Some("*")) => Ok(Condition::MustNotExist),
        (None, Some(tag)) => Err(invalid(format!("invalid `if-none-match` {tag}; use `*` in a write"))),
        (Some(_), Some(_)) => Err(invalid("both `if-match` and `if-none-match` are set; omit one")),
    }
}

fn version(tag: &str) -> Option<Version> {
    tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok().map(Version)
}

/// Returns whether a reader already has this version, according to its `If-None-Match`.
fn is_known(headers: &HeaderMap, current: Version) -> bool {
    let values = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    let mut tags = values.flat_map(|value| value.split(',')).map(str::trim);
    tags.any(|tag| tag == "*" || version(tag.strip_prefix("W/").unwrap_or(tag)) == Some(current))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clusterkit::{Epoch, PartitionId};

    use super::*;

    const POSITION: LogPosition = LogPosition { partition: PartitionId(5), epoch: Epoch(3), end: 18 };

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        pairs.collect()
    }

    #[test]
    fn conditions_that_cannot_be_checked_are_refused() {
        let check = |pairs: &[_], expect: Option<Condition>| {
            assert_eq!(condition(&headers(pairs)).ok(), expect, "{pairs:?}");
        };
        check(&[], Some(Condition::Any));
        check(&[("if-match", "\"17\"")], Some(Condition::VersionIs(Version(17))));
        check(&[("if-match", "*")], Some(Condition::MustExist));
        check(&[("if-none-match", "*")], Some(Condition::MustNotExist));
        check(&[("if-match", "17")], None);
        check(&[("if-match", "W/\"17\"")], None);
        check(&[("if-match", "\"1\", \"2\"")], None);
        check(&[("if-none-match", "\"17\"")], None);
        check(&[("if-match", "*"), ("if-none-match", "*")], None);
    }

    #[test]
    fn one_of_several_tags_matches() {
        let check = |tags: &'static str, expect: bool| {
            assert_eq!(is_known(&headers(&[("if-none-match", tags)]), Version(7)), expect, "{tags}");
        };
        check("\"7\"", true);
        check("\"1\", W/\"7\"", true);
        check("*", true);
        check("\"8\"", false);
        assert!(!is_known(&headers(&[]), Version(7)));
    }

    #[test]
    fn ttl_and_keep_ttl_exclude_each_other() {
        let half_a_minute = Deadline::After(Duration::from_secs(30));
        assert_eq!(expiry(Some("30s"), false).ok(), Some(Expiry::Set(half_a_minute)));
        assert_eq!(expiry(None, true).ok(), Some(Expiry::Keep));
        assert!(expiry(Some("30s"), true).is_err());
        assert!(expiry(Some("soon"), false).is_err());
    }

    #[test]
    fn responses_name_their_position_in_the_log() {
        let outcome = Some(WriteOutcome::Put { replaced: true, version: Version(18) });
        let response = write_response(Reply::new(outcome, POSITION));
        let headers =
            ["ck-partition", "ck-epoch", "ck-index", "etag"].map(|name| response.headers()[name].clone());
        assert_eq!(headers, ["5", "3", "18", "\"18\""]);
        let unconfirmed = write_response(Reply::new(None, POSITION));
        assert_eq!((unconfirmed.status(), unconfirmed.headers().get("etag")), (StatusCode::ACCEPTED, None));
        let expiring = entry_headers(POSITION, Version(1), Some(LogTime(1_000)));
        assert_eq!(expiring["ck-expires-at"], "1970-01-01T00:00:01.000Z");
    }
}
