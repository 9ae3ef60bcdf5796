//! `clusterkit kv import`: sets the keys of an export.

use std::path::Path;

use axum::http::Method;
use clusterkit_api::kv::json::{KvBatch, KvOperation, KvOperationKind, KvResults};
use clusterkit_api::kv::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use clusterkit_api::text::from_base64;
use serde::{Deserialize, Serialize};

use super::super::transfer::{InvalidLine, LineReader, unless_interrupted};
use super::super::{Target, body};
use super::name;
use super::progress::{Plan, Progress, Steps};
use super::resume::{command, resumable};
use crate::cli::KvRemote;
use crate::failure::{Failure, Result};

/// Maximum number of keys per batch.
const BATCH_KEYS_MAX: usize = 256;

/// A line of an export: a key, its value and its expiry time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    value_base64: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

impl Line {
    /// Checks everything that a node would refuse. An error from a node would concern a whole batch, and not name the
    /// line.
    fn check(&self) -> Result<(), InvalidLine> {
        let invalid = |what: String| Err(InvalidLine::Field(what));
        if self.key.is_some() == self.key_base64.is_some() {
            return invalid("exactly one of `key` and `key_base64` is required".to_owned());
        }
        if self.key_base64.as_ref().is_some_and(|text| from_base64(text).is_none()) {
            return invalid("`key_base64` is not base64; encode it as in /wA=".to_owned());
        }
        let key_bytes = name(self.key.as_deref(), self.key_base64.as_deref()).as_bytes().len();
        if !(1..=KEY_BYTES_MAX).contains(&key_bytes) {
            return invalid(format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {key_bytes}"));
        }
        match from_base64(&self.value_base64) {
            None => invalid("`value_base64` is not base64; encode it as in /wA=".to_owned()),
            Some(value) if value.len() > VALUE_BYTES_MAX => {
                invalid(format!("a value has at most {VALUE_BYTES_MAX} bytes, not {}", value.len()))
            }
            Some(_) => Ok(()),
        }
    }
}

pub(super) async fn import(file: &Path, offset: u64, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let (mut input, total) = LineReader::open(file, "a valid line of an export").await?;
    let plan = Plan { verb: "imported", steps: Steps::Bytes, done: offset, total };
    let mut progress = Progress::new(plan, to.remote.output());
    // All keys before this offset are set, now or by an earlier run.
    let mut done = 0;
    let importing = async {
        input.skip(offset).await?;
        loop {
            done = input.offset;
            let lines = input.batch(BATCH_KEYS_MAX, Line::check).await?;
            if lines.is_empty() {
                return Ok(());
            }
            send(&target, &lines, input.line).await?;
            progress.advance(lines.len(), input.offset);
        }
    };
    let outcome = unless_interrupted(importing).await;
    outcome.map_err(|failure| resumable(failure, |failure| resume(file, to, done, failure)))?;
    progress.report()
}

/// Describes how to continue the import after the acknowledged bytes.
fn resume(file: &Path, to: &KvRemote, offset: u64, failure: &Failure) -> Option<String> {
    let input = if file == Path::new("-") { " and the same input" } else { "" };
    let at = |offset: u64| {
        let offset = offset.to_string();
        let words = if offset == "0" { vec![] } else { vec!["--offset", &offset] };
        format!("`{}`{input}", command("import", &file.display().to_string(), &words, to))
    };
    match failure {
        Failure::ImportLine { behind, .. } => {
            Some(format!("{} after the line is corrected, or skip the line with {}", at(offset), at(*behind)))
        }
        _ => (offset > 0).then(|| at(offset)),
    }
}

/// Sends a batch whose last line has the number `line`.
async fn send(target: &Target, lines: &[Line], line: u64) -> Result {
    let batch = KvBatch { atomic: false, operations: lines.iter().map(operation).collect() };
    let results: KvResults = target.request(Method::POST, "/v1/kv/batch", body(&batch)).await?;
    let results = lines.iter().zip(results.results);
    let mut failed = results.filter_map(|(line, result)| Some((line, result.error?)));
    let Some((first, error)) = failed.next() else { return Ok(()) };
    let key = name(first.key.as_deref(), first.key_base64.as_deref()).to_string();
    let count = 1 + failed.count();
    Err(Failure::ImportRefused { line, count, key, detail: error.detail })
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
            let line: Line = serde_json::from_str(&format!("{{{fields}}}")).expect("a line");
            assert_eq!(serde_json::to_string(&line).expect("JSON"), format!("{{{fields}}}"));
            let operation = serde_json::to_string(&operation(&line)).expect("JSON");
            assert_eq!(operation, format!(r#"{{"op":"put",{fields}}}"#));
        };
        check(r#""key":"a","value_base64":"aGk=""#);
        check(r#""key_base64":"/w==","value_base64":"","expires_at_ms":5"#);
    }

    #[test]
    fn lines_that_a_node_would_refuse_are_invalid() {
        let check = |text: &str, expect: &str| {
            let line: Line = serde_json::from_str(text).expect("a line");
            assert_eq!(line.check().expect_err("refused").to_string(), expect);
        };
        check(r#"{"value_base64":""}"#, "exactly one of `key` and `key_base64` is required");
        check(
            r#"{"key":"a","key_base64":"YQ==","value_base64":""}"#,
            "exactly one of `key` and `key_base64` is required",
        );
        check(r#"{"key_base64":"?","value_base64":""}"#, "`key_base64` is not base64; encode it as in /wA=");
        check(r#"{"key":"a","value_base64":"?"}"#, "`value_base64` is not base64; encode it as in /wA=");
        check(r#"{"key":"","value_base64":""}"#, "a key has 1 to 4096 bytes, not 0");
        let value = "A".repeat(VALUE_BYTES_MAX / 3 * 4 + 4);
        let long = format!(r#"{{"key":"a","value_base64":"{value}"}}"#);
        check(&long, "a value has at most 4194304 bytes, not 4194306");
    }
}
