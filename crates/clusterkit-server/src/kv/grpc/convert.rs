//! Conversions between the messages of gRPC and the types of the store.

use std::time::Duration;

use clusterkit_api::kv::{
    self, Change, Deadline, EntryInfo, EventValue, KvEvent, KvEventKind, ScanEntry, StoredValue, Version,
    WriteOutcome,
};
use clusterkit_data::LogTime;
use clusterkit_wire::grpc::kv::v1;

use super::super::follow::WatchBatch;
use super::unknown_value;
use crate::service::{Result, invalid};

pub(super) fn value(value: StoredValue) -> v1::Value {
    v1::Value { value: value.bytes, version: value.version.0, expires_at_ms: value.expires_at.map(|at| at.0) }
}

pub(super) fn info(info: EntryInfo) -> v1::Description {
    let EntryInfo { version, expires_at, value_bytes } = info;
    v1::Description { version: version.0, value_bytes, expires_at_ms: expires_at.map(|at| at.0) }
}

pub(super) fn entry(entry: ScanEntry) -> v1::Entry {
    v1::Entry { key: entry.key, description: Some(info(entry.description)), value: entry.value }
}

pub(super) fn outcome(outcome: WriteOutcome) -> v1::Written {
    let version = outcome.version().map(|version| version.0);
    let mut written = v1::Written { version, ..v1::Written::default() };
    match outcome {
        WriteOutcome::Appended { value_bytes, .. } => written.value_bytes = Some(value_bytes),
        WriteOutcome::Checked => {}
        WriteOutcome::Deleted { existed } => written.existed = Some(existed),
        WriteOutcome::Expires { expires_at, .. } => written.expires_at_ms = Some(expires_at.0),
        WriteOutcome::GetSet { old_value, .. } => {
            written.replaced = Some(old_value.is_some());
            written.old_value = old_value;
        }
        WriteOutcome::Number { value, .. } => written.number = Some(value),
        WriteOutcome::Persisted { changed, .. } => written.changed = Some(changed),
        WriteOutcome::Put { replaced, .. } => written.replaced = Some(replaced),
    }
    written
}

pub(super) fn batch(batch: WatchBatch, resume: String) -> v1::WatchResponse {
    v1::WatchResponse {
        partition: Some(batch.partition.0),
        changes: batch.changes.into_iter().map(change).collect(),
        lost: batch.is_lost,
        resume,
        position: batch.position,
    }
}

fn change(event: KvEvent) -> v1::Change {
    let KvEvent { key, version, kind } = event;
    let mut change = v1::Change { key, version: version.0, ..v1::Change::default() };
    match kind {
        KvEventKind::Deleted => change.kind = v1::ChangeKind::Deleted.into(),
        KvEventKind::Expired => change.kind = v1::ChangeKind::Expired.into(),
        KvEventKind::Put { value, expires_at } => {
            change.kind = v1::ChangeKind::Put.into();
            change.expires_at_ms = expires_at.map(|at| at.0);
            match value {
                EventValue::Whole(value) => {
                    change.value_bytes = u32::try_from(value.len()).ok();
                    change.value = Some(value);
                }
                EventValue::Omitted { value_bytes } => change.value_bytes = Some(value_bytes),
            }
        }
    }
    change
}

/// Reads a condition. An unknown one is an error: ignoring it could overwrite a value.
pub(super) fn condition(condition: Option<v1::Condition>) -> Result<kv::Condition> {
    use v1::condition::Condition as Message;
    match condition.map(|condition| condition.condition) {
        None => Ok(kv::Condition::Any),
        Some(Some(Message::Version(version))) => Ok(kv::Condition::VersionIs(Version(version))),
        Some(Some(Message::Exists(true))) => Ok(kv::Condition::MustExist),
        Some(Some(Message::Exists(false))) => Ok(kv::Condition::MustNotExist),
        Some(None) => Err(unknown_value("condition")),
    }
}

pub(super) fn expiry(expiry: Option<v1::Expiry>) -> Result<kv::Expiry> {
    use v1::expiry::Expiry as Message;
    match expiry.map(|expiry| expiry.expiry) {
        None => Ok(kv::Expiry::Never),
        Some(Some(Message::TtlMs(ttl))) => Ok(kv::Expiry::Set(Deadline::After(Duration::from_millis(ttl)))),
        Some(Some(Message::AtMs(at))) => Ok(kv::Expiry::Set(Deadline::At(LogTime(at)))),
        Some(Some(Message::Keep(true))) => Ok(kv::Expiry::Keep),
        Some(Some(Message::Keep(false)) | None) => Err(unknown_value("expiry")),
    }
}

/// Reads the change that sets when a key expires.
pub(super) fn expire(at: Option<v1::Expiry>) -> Result<Change> {
    match expiry(at)? {
        kv::Expiry::Set(deadline) => Ok(Change::Expire(deadline)),
        _ => Err(invalid("`expiry` has no time; set `ttl_ms` or `at_ms`")),
    }
}

pub(super) fn writes(writes: Vec<v1::Write>) -> Result<Vec<kv::Write>> {
    writes
        .into_iter()
        .enumerate()
        .map(|(position, one)| write(one).map_err(|error| error.within(format_args!("write {position}"))))
        .collect()
}

fn write(write: v1::Write) -> Result<kv::Write> {
    use v1::write::Change as Message;
    let change = match write.change {
        Some(Message::Append(suffix)) => Change::Append(suffix),
        Some(Message::Check(true)) => Change::Check,
        Some(Message::Delete(true)) => Change::Delete,
        Some(Message::Increment(by)) => Change::Increment { by },
        Some(Message::Put(v1::Put { value, expiry: at })) => Change::Put { value, expiry: expiry(at)? },
        Some(Message::RemoveTtl(true)) => Change::Persist,
        Some(Message::SetTtl(at)) => expire(Some(at))?,
        Some(Message::Check(false) | Message::Delete(false) | Message::RemoveTtl(false)) | None => {
            return Err(unknown_value("change"));
        }
    };
    Ok(kv::Write::new(write.key, change).only_if(condition(write.condition)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_newer_versions_are_refused() {
        assert_eq!(condition(None).ok(), Some(kv::Condition::Any));
        assert!(condition(Some(v1::Condition { condition: None })).is_err());
        assert!(expiry(Some(v1::Expiry { expiry: None })).is_err());
        let writes = writes(vec![v1::Write { key: "k".into(), condition: None, change: None }]);
        assert!(writes.expect_err("refused").to_string().starts_with("write 0: "));
    }
}
