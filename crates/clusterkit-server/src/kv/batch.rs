//! The operations of a batch in JSON: `POST /v1/kv/batch`.

use bytes::Bytes;
use clusterkit_api::kv::json::{KvOperation, KvOperationKind};
use clusterkit_api::kv::{BatchOperation, Change, Condition, Deadline, Expiry, Version, Write};
use clusterkit_api::text::bytes_of;
use clusterkit_data::LogTime;

use super::http::{expiry, ttl};
use crate::service::{Result, invalid, missing};

/// Returns the writes of an atomic batch.
pub(super) fn writes(operations: Vec<BatchOperation>) -> Result<Vec<Write>> {
    operations
        .into_iter()
        .map(|operation| match operation {
            BatchOperation::Write(write) => Ok(write),
            BatchOperation::Get(_) => {
                Err(invalid("an atomic batch can't read; omit `get`, or test a version with `check`"))
            }
        })
        .collect()
}

/// Parses the operations.
pub(super) fn parse(operations: Vec<KvOperation>) -> Result<Vec<BatchOperation>> {
    operations
        .into_iter()
        .enumerate()
        .map(|(position, operation)| {
            parse_one(operation).map_err(|error| error.within(format_args!("operation {position}")))
        })
        .collect()
}

fn parse_one(mut operation: KvOperation) -> Result<BatchOperation> {
    let key = bytes_of("key", operation.key.take(), operation.key_base64.take().as_deref())?;
    let key = key.ok_or_else(|| missing("`key` is missing; give `key` or `key_base64`"))?;
    let condition = condition(&mut operation)?;
    let parsed = match change(&mut operation)? {
        None if condition != Condition::Any => return Err(invalid("`get` can't have a condition; omit it")),
        None => BatchOperation::Get(key),
        Some(change) => BatchOperation::Write(Write::new(key, change).only_if(condition)),
    };
    match unused_field(&operation) {
        Some(field) => Err(invalid(format!("`{field}` doesn't apply to this kind of operation; omit it"))),
        None => Ok(parsed),
    }
}

fn condition(operation: &mut KvOperation) -> Result<Condition> {
    let absent = operation.if_absent.take().unwrap_or_default();
    let exists = operation.if_exists.take().unwrap_or_default();
    match (operation.if_version.take(), absent, exists) {
        (None, false, false) => Ok(Condition::Any),
        (Some(version), false, _) => Ok(Condition::VersionIs(Version(version))),
        (None, true, false) => Ok(Condition::MustNotExist),
        (None, false, true) => Ok(Condition::MustExist),
        _ => Err(invalid("`if_absent` conflicts with `if_version` and `if_exists`; give only one")),
    }
}

/// Returns the change of a write; `None` for a `get`.
fn change(operation: &mut KvOperation) -> Result<Option<Change>> {
    let change = match operation.op {
        KvOperationKind::Get => return Ok(None),
        KvOperationKind::Append => Change::Append(value(operation)?),
        KvOperationKind::Check => Change::Check,
        KvOperationKind::Decr => Change::Decrement { by: operation.by.take().unwrap_or(1) },
        KvOperationKind::Delete => Change::Delete,
        KvOperationKind::Expire => Change::Expire(deadline(operation)?),
        KvOperationKind::Getset => {
            Change::GetSet { value: value(operation)?, expiry: put_expiry(operation)? }
        }
        KvOperationKind::Incr => Change::Increment { by: operation.by.take().unwrap_or(1) },
        KvOperationKind::Persist => Change::Persist,
        KvOperationKind::Put => Change::Put { value: value(operation)?, expiry: put_expiry(operation)? },
    };
    Ok(Some(change))
}

fn value(operation: &mut KvOperation) -> Result<Bytes> {
    let value = bytes_of("value", operation.value.take(), operation.value_base64.take().as_deref())?;
    value.ok_or_else(|| missing("`value` is missing; give `value` or `value_base64`"))
}

fn deadline(operation: &mut KvOperation) -> Result<Deadline> {
    match (operation.ttl.take(), operation.expires_at_ms.take()) {
        (Some(text), None) => ttl(&text),
        (None, Some(at)) => Ok(Deadline::At(LogTime(at))),
        (Some(_), Some(_)) => Err(invalid("both `ttl` and `expires_at_ms` are set; omit one")),
        (None, None) => Err(missing("`ttl` is missing; give `ttl` or `expires_at_ms`")),
    }
}

fn put_expiry(operation: &mut KvOperation) -> Result<Expiry> {
    let keep_ttl = operation.keep_ttl.take().unwrap_or_default();
    if operation.expires_at_ms.is_none() {
        return expiry(operation.ttl.take().as_deref(), keep_ttl);
    }
    if keep_ttl {
        return Err(invalid("both `expires_at_ms` and `keep_ttl` are set; omit one"));
    }
    deadline(operation).map(Expiry::Set)
}

/// Returns a field that is set although the operation doesn't have it.
fn unused_field(operation: &KvOperation) -> Option<&'static str> {
    let fields = [
        ("value", operation.value.is_some() || operation.value_base64.is_some()),
        ("by", operation.by.is_some()),
        ("ttl", operation.ttl.is_some()),
        ("expires_at_ms", operation.expires_at_ms.is_some()),
        ("keep_ttl", operation.keep_ttl.is_some()),
    ];
    fields.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn operation(json: &str) -> Result<BatchOperation> {
        parse_one(serde_json::from_str(json).expect("an operation"))
    }

    #[test]
    fn operations_are_parsed() {
        let check =
            |json: &str, expect: BatchOperation| assert_eq!(operation(json).ok(), Some(expect), "{json}");
        let write = |change| Write::new("k", change);
        check(r#"{"op":"get","key":"k"}"#, BatchOperation::Get("k".into()));
        check(r#"{"op":"get","key_base64":"/w=="}"#, BatchOperation::Get(Bytes::from_static(&[0xff])));
        check(r#"{"op":"put","key":"k","value":"v"}"#, BatchOperation::Write(Write::put("k", "v")));
        let expiry = Expiry::Set(Deadline::After(Duration::from_secs(30)));
        let put = write(Change::Put { value: "v".into(), expiry }).only_if(Condition::MustNotExist);
        check(
            r#"{"op":"put","key":"k","value_base64":"dg==","ttl":"30s","if_absent":true}"#,
            BatchOperation::Write(put),
        );
        let put = write(Change::Put { value: "".into(), expiry: Expiry::Set(Deadline::At(LogTime(5))) });
        check(r#"{"op":"put","key":"k","value":"","expires_at_ms":5}"#, BatchOperation::Write(put));
        check(r#"{"op":"incr","key":"k"}"#, BatchOperation::Write(write(Change::Increment { by: 1 })));
        check(
            r#"{"op":"decr","key":"k","by":-2}"#,
            BatchOperation::Write(write(Change::Decrement { by: -2 })),
        );
        let check_version = write(Change::Check).only_if(Condition::VersionIs(Version(7)));
        check(r#"{"op":"check","key":"k","if_version":7}"#, BatchOperation::Write(check_version));
        let delete = write(Change::Delete).only_if(Condition::MustExist);
        check(r#"{"op":"delete","key":"k","if_exists":true}"#, BatchOperation::Write(delete));
    }

    #[test]
    fn invalid_operations_are_refused() {
        let check = |json: &str, expect: &str| {
            assert_eq!(operation(json).expect_err("refused").to_string(), expect, "{json}");
        };
        check(r#"{"op":"get"}"#, "`key` is missing; give `key` or `key_base64`");
        check(r#"{"op":"put","key":"k"}"#, "`value` is missing; give `value` or `value_base64`");
        check(
            r#"{"op":"get","key":"k","value":"v"}"#,
            "`value` doesn't apply to this kind of operation; omit it",
        );
        check(r#"{"op":"get","key":"k","if_version":1}"#, "`get` can't have a condition; omit it");
        check(
            r#"{"op":"put","key":"k","value":"v","by":2}"#,
            "`by` doesn't apply to this kind of operation; omit it",
        );
        check(
            r#"{"op":"get","key":"k","key_base64":"aw=="}"#,
            "both `key` and `key_base64` are set; omit one",
        );
        check(r#"{"op":"get","key_base64":"?"}"#, "`key_base64` is not base64; encode the bytes as in /wA=");
        let both = "`if_absent` conflicts with `if_version` and `if_exists`; give only one";
        check(r#"{"op":"delete","key":"k","if_absent":true,"if_exists":true}"#, both);
        check(r#"{"op":"expire","key":"k"}"#, "`ttl` is missing; give `ttl` or `expires_at_ms`");
        let second = parse(vec![KvOperation::new(KvOperationKind::Get, b"k"), KvOperation::default()]);
        assert_eq!(
            second.expect_err("refused").to_string(),
            "operation 1: `key` is missing; give `key` or `key_base64`"
        );
    }
}
