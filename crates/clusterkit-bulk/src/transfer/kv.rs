//! Exports and imports of keys.

use clusterkit_api::kv::json::{KvBatch, KvOperation, KvOperationKind, KvResults};
use clusterkit_api::kv::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use clusterkit_api::kv::{KvLimit, KvRefusal};
use clusterkit_api::text::from_base64;
use clusterkit_client::{Admin, Error};
use futures_util::future::BoxFuture;
use http::Method;
use serde::{Deserialize, Serialize};

use super::{InvalidLine, Listing, Page};

/// A line of an export: a key, its value and its expiry time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The key, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    value_base64: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

/// A [`Line`] without other fields, so that a misspelled expiry isn't dropped. The listings of nodes have more fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportedLine {
    key: Option<String>,
    key_base64: Option<String>,
    value_base64: String,
    expires_at_ms: Option<u64>,
}

impl Line {
    /// Parses and checks a line.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidLine> {
        let ImportedLine { key, key_base64, value_base64, expires_at_ms } = serde_json::from_slice(text)?;
        let line = Self { key, key_base64, value_base64, expires_at_ms };
        line.check().map(|()| line)
    }

    /// Checks everything that a node would refuse. An error from a node would concern a whole batch, and not name the
    /// line.
    fn check(&self) -> Result<(), InvalidLine> {
        let invalid = |what: String| Err(InvalidLine::Field(what));
        let key_bytes = match (&self.key, self.key_base64.as_deref().map(from_base64)) {
            (Some(key), None) => key.len(),
            (None, Some(Some(key))) => key.len(),
            (None, Some(None)) => {
                return invalid("`key_base64` is not base64; encode it as in /wA=".to_owned());
            }
            _ => return invalid("exactly one of `key` and `key_base64` is required".to_owned()),
        };
        if key_bytes == 0 {
            return invalid(KvRefusal::KeyEmpty.to_string());
        }
        if self.expires_at_ms == Some(u64::MAX) {
            return invalid("`expires_at_ms` is too large; omit it if the key doesn't expire".to_owned());
        }
        let Some(value) = from_base64(&self.value_base64) else {
            return invalid("`value_base64` is not base64; encode it as in /wA=".to_owned());
        };
        KvLimit::KeyBytes
            .check(key_bytes, KEY_BYTES_MAX)
            .and(KvLimit::ValueBytes.check(value.len(), VALUE_BYTES_MAX))
            .or_else(|refusal| invalid(refusal.to_string()))
    }
}

/// Requests a page of keys with their values.
pub fn export(admin: Admin, path: String) -> BoxFuture<'static, Result<Listing<Line>, Error>> {
    Box::pin(async move { admin.get(&path).await })
}

/// Formats a page of keys. This is a separate step, so that the next page can be requested before.
#[must_use]
pub fn format(listing: Listing<Line>) -> Page {
    Page::new(listing.items, listing.next_cursor)
}

/// Sets keys with one batch request. Each key has its own result.
pub fn put<'a>(admin: &'a Admin, path: &'a str, lines: &[Line]) -> BoxFuture<'a, Result<KvResults, Error>> {
    let batch = KvBatch { atomic: false, operations: lines.iter().map(operation).collect() };
    Box::pin(async move { admin.send(Method::POST, path, &batch).await })
}

fn operation(line: &Line) -> KvOperation {
    KvOperation {
        op: KvOperationKind::Put,
        key: line.key.clone(),
        key_base64: line.key_base64.clone(),
        value_base64: Some(line.value_base64.clone()),
        expires_at_ms: line.expires_at_ms,
        ..KvOperation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_becomes_a_put_operation() {
        let check = |fields: &str| {
            let line = Line::parse(format!("{{{fields}}}").as_bytes()).expect("a line");
            assert_eq!(serde_json::to_string(&line).expect("JSON"), format!("{{{fields}}}"));
            let operation = serde_json::to_string(&operation(&line)).expect("JSON");
            assert_eq!(operation, format!(r#"{{"op":"put",{fields}}}"#));
        };
        check(r#""key":"a","value_base64":"aGk=""#);
        check(r#""key_base64":"/w==","value_base64":"","expires_at_ms":5"#);
    }

    #[test]
    fn a_line_with_an_unknown_field_is_invalid() {
        let error = Line::parse(br#"{"key":"a","value_base64":"","ttl":"30s"}"#).expect_err("refused");
        assert!(error.to_string().contains("unknown field `ttl`"), "{error}");
    }

    #[test]
    fn lines_that_a_node_would_refuse_are_invalid() {
        let check = |text: &str, expect: &str| {
            assert_eq!(Line::parse(text.as_bytes()).expect_err("refused").to_string(), expect);
        };
        check(r#"{"value_base64":""}"#, "exactly one of `key` and `key_base64` is required");
        check(
            r#"{"key":"a","key_base64":"YQ==","value_base64":""}"#,
            "exactly one of `key` and `key_base64` is required",
        );
        check(r#"{"key_base64":"?","value_base64":""}"#, "`key_base64` is not base64; encode it as in /wA=");
        check(r#"{"key":"a","value_base64":"?"}"#, "`value_base64` is not base64; encode it as in /wA=");
        check(r#"{"key":"","value_base64":""}"#, "the key is empty; use at least one byte");
        check(
            &format!(r#"{{"key":"a","value_base64":"","expires_at_ms":{}}}"#, u64::MAX),
            "`expires_at_ms` is too large; omit it if the key doesn't expire",
        );
        let value = "A".repeat(VALUE_BYTES_MAX / 3 * 4 + 4);
        let long = format!(r#"{{"key":"a","value_base64":"{value}"}}"#);
        check(
            &long,
            "the value has too many bytes (4194306, limit 4194304); split the value across several keys",
        );
    }
}
