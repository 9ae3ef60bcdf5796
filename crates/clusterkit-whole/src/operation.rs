//! Requests of clients to the key-value service, and the responses.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_api::kv::{Condition, KvRefusal, Version, Write, WriteOutcome};
use clusterkit_data::{ReadConsistency, WriteError};
use clusterkit_services::kv::KvStore;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::linearizability::{RegisterInput, RegisterOutput, Value};

/// Maximum time that a client waits for a response.
const DEADLINE: Duration = Duration::from_secs(3);

/// A request of a client: an operation on a register, as the service offers it.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) key: u64,
    pub(crate) input: RegisterInput,
    /// Version of the value that a compare-and-set expects.
    pub(crate) version: Option<Version>,
}

/// Response to a client.
#[derive(Debug, Clone)]
pub(crate) enum Response {
    /// The output, and the version of the entry.
    Known(RegisterOutput, Option<Version>),
    /// Nothing was done, for this reason.
    Refused(String),
    /// It is unknown whether anything was done.
    Unknown,
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(output, Some(Version(version))) => write!(f, "{output}, version {version}"),
            Self::Known(output, None) => output.fmt(f),
            Self::Refused(why) => write!(f, "refused: {why}"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

pub(crate) fn name(key: u64) -> Bytes {
    Bytes::from(format!("key-{key}"))
}

fn text(value: Value) -> Bytes {
    Bytes::from(value.0.to_string())
}

fn value(bytes: &Bytes) -> Value {
    let text = std::str::from_utf8(bytes).expect("only text was written");
    Value(text.parse().expect("only numbers were written"))
}

pub(crate) async fn execute(kv: KvStore, ask: Request) -> Response {
    let key = name(ask.key);
    let write = match ask.input {
        RegisterInput::Read => return read(&kv, &key, ReadConsistency::Linearizable).await,
        RegisterInput::Delete => Write::delete(key),
        RegisterInput::Write(value) => Write::put(key, text(value)),
        RegisterInput::CompareAndSet { value, .. } => {
            let condition = ask.version.map_or(Condition::MustNotExist, Condition::VersionIs);
            Write { condition, ..Write::put(key, text(value)) }
        }
    };
    let is_swap = write.condition != Condition::Any;
    let options = RequestOptions { deadline: DEADLINE, ..RequestOptions::default() };
    match kv.write(write, &options).await {
        Ok(done) => written(done.value, is_swap),
        Err(ServiceError::Kv(refused)) if is_swap && is_other(refused.refusal) => {
            Response::Known(RegisterOutput::Kept, None)
        }
        Err(ServiceError::Write(WriteError::OutcomeUnknown) | ServiceError::Response(_)) => Response::Unknown,
        Err(error) => Response::Refused(error.to_string()),
    }
}

fn written(outcome: Option<WriteOutcome>, is_swap: bool) -> Response {
    let output = if is_swap { RegisterOutput::Swapped } else { RegisterOutput::Done };
    match outcome {
        Some(WriteOutcome::Put { version, .. }) => Response::Known(output, Some(version)),
        Some(WriteOutcome::Deleted { .. }) => Response::Known(output, None),
        other => panic!("unexpected response to a write: {other:?}"),
    }
}

/// Returns true if a condition did not hold. No value is written twice, so a different version means a
/// different value.
fn is_other(refusal: KvRefusal) -> bool {
    matches!(refusal, KvRefusal::Exists { .. } | KvRefusal::NotFound | KvRefusal::VersionMismatch { .. })
}

pub(crate) async fn read(kv: &KvStore, key: &Bytes, read: ReadConsistency) -> Response {
    let options = RequestOptions { read, deadline: DEADLINE, ..RequestOptions::default() };
    match kv.read(key, &options).await {
        Ok(seen) => {
            let version = seen.value.as_ref().map(|entry| entry.version);
            let found = seen.value.as_ref().map(|entry| value(&entry.bytes));
            Response::Known(RegisterOutput::Value(found), version)
        }
        Err(error) => Response::Refused(error.to_string()),
    }
}
