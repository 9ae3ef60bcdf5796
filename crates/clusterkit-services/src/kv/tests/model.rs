//! A simple reference model of the service: a map that is copied for each batch.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::{
    Change, Condition, Deadline, EventValue, Expiry, KvCommand, KvEvent, KvEventKind, KvRefusal, KvResponse,
    RefusedWrite, Version, Write, WriteOutcome,
};
use clusterkit_api::Namespace;
use clusterkit_api::codec::millis;

/// A value, its version and its expiry.
pub(super) type Held = (Bytes, u64, Option<u64>);
/// Entries by namespace and key, including expired entries that weren't swept.
pub(super) type Entries = BTreeMap<(String, Bytes), Held>;

#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    pub(super) entries: Entries,
}

impl ReferenceModel {
    pub(super) fn apply(
        &mut self,
        namespace: &Namespace,
        command: &KvCommand,
        offset: u64,
        now: u64,
    ) -> KvResponse {
        let name = namespace.as_str();
        match command {
            KvCommand::Batch(writes) => match self.write_all(name, writes, offset + 1, now) {
                Ok(outcomes) => KvResponse::BatchWritten(outcomes),
                Err(refused) => KvResponse::Refused(refused),
            },
            KvCommand::Write(write) => {
                match self.write_all(name, std::slice::from_ref(write), offset + 1, now) {
                    Ok(outcomes) => KvResponse::Written(outcomes[0].clone()),
                    Err(refused) => KvResponse::Refused(refused),
                }
            }
            KvCommand::DeletePrefix { prefix, entries_max } => {
                let has_prefix = |(space, key): &&(String, Bytes)| space == name && key.starts_with(prefix);
                let keys: Vec<_> = self.entries.keys().filter(has_prefix).cloned().collect();
                let count = (*entries_max as usize).max(1);
                let mut deleted = 0;
                for key in keys.iter().take(count) {
                    let (_, _, at) = self.entries.remove(key).expect("the key was found above");
                    deleted += u32::from(at.is_none_or(|at| at > now));
                }
                KvResponse::PrefixDeleted { deleted, more: keys.len() > count }
            }
            KvCommand::Sweep { entries_max } => {
                let mut due: Vec<_> =
                    self.entries.iter().filter_map(|(key, held)| Some((held.2?, key.clone()))).collect();
                due.retain(|(at, _)| *at <= now);
                due.sort_by_key(|(at, (name, key))| (*at, name.len(), name.clone(), key.clone()));
                let count = (*entries_max as usize).max(1);
                let expired =
                    due.iter().take(count).filter(|(_, key)| self.entries.remove(key).is_some()).count();
                KvResponse::Swept { expired: u32::try_from(expired).expect("few"), more: due.len() > count }
            }
        }
    }

    fn write_all(
        &mut self,
        name: &str,
        writes: &[Write],
        version: u64,
        now: u64,
    ) -> Result<Vec<WriteOutcome>, RefusedWrite> {
        let at = |position: usize, refusal| RefusedWrite {
            position: u32::try_from(position).expect("few"),
            refusal,
        };
        for (position, write) in writes.iter().enumerate() {
            let current = self.live(name, &write.key, now).map(|held| Version(held.1));
            check(write.condition, current).map_err(|refusal| at(position, refusal))?;
        }
        let before = self.entries.clone();
        let mut outcomes = Vec::new();
        for (position, write) in writes.iter().enumerate() {
            match self.write(name, write, version, now) {
                Ok(outcome) => outcomes.push(outcome),
                Err(refusal) => {
                    self.entries = before;
                    return Err(at(position, refusal));
                }
            }
        }
        // An expired entry stays until it is swept, even if it was deleted.
        for write in writes {
            let key = (name.to_owned(), write.key.clone());
            if let Some(held) = before.get(&key).filter(|held| held.2.is_some_and(|at| at <= now)) {
                self.entries.entry(key).or_insert_with(|| held.clone());
            }
        }
        Ok(outcomes)
    }

    pub(super) fn live(&self, name: &str, key: &Bytes, now: u64) -> Option<&Held> {
        let held = self.entries.get(&(name.to_owned(), key.clone()))?;
        held.2.is_none_or(|at| at > now).then_some(held)
    }

    fn write(
        &mut self,
        name: &str,
        write: &Write,
        version: u64,
        now: u64,
    ) -> Result<WriteOutcome, KvRefusal> {
        let current = self.live(name, &write.key, now).cloned();
        let version = Version(version);
        let expires_at = current.as_ref().and_then(|held| held.2);
        let value = || current.as_ref().map(|held| held.0.clone());
        let (after, outcome) = match &write.change {
            Change::Append(suffix) => {
                let value = [&value().unwrap_or_default()[..], suffix].concat();
                let value_bytes = u32::try_from(value.len()).expect("small");
                (Some((value.into(), expires_at)), WriteOutcome::Appended { value_bytes, version })
            }
            Change::Check => return Ok(WriteOutcome::Checked),
            Change::Decrement { by } => number(value(), i128::from(-by), expires_at, version)?,
            Change::Increment { by } => number(value(), i128::from(*by), expires_at, version)?,
            Change::Delete => (None, WriteOutcome::Deleted { existed: current.is_some() }),
            Change::Expire(deadline) => {
                let at = time(*deadline, now);
                let expires_at = clusterkit_core::replica::LogTime(at);
                (
                    Some((value().ok_or(KvRefusal::NotFound)?, Some(at))),
                    WriteOutcome::Expires { expires_at, version },
                )
            }
            Change::Persist => {
                let held = current.as_ref().ok_or(KvRefusal::NotFound)?;
                if held.2.is_none() {
                    return Ok(WriteOutcome::Persisted { changed: false, version: Version(held.1) });
                }
                (Some((held.0.clone(), None)), WriteOutcome::Persisted { changed: true, version })
            }
            Change::Put { value, expiry } => {
                let at = match expiry {
                    Expiry::Keep => expires_at,
                    Expiry::Never => None,
                    Expiry::Set(deadline) => Some(time(*deadline, now)),
                };
                (Some((value.clone(), at)), WriteOutcome::Put { replaced: current.is_some(), version })
            }
            Change::GetSet { value: new, expiry: _ } => {
                (Some((new.clone(), None)), WriteOutcome::GetSet { old_value: value(), version })
            }
        };
        let key = (name.to_owned(), write.key.clone());
        match after {
            Some((value, at)) => drop(self.entries.insert(key, (value, version.0, at))),
            None => drop(self.entries.remove(&key)),
        }
        Ok(outcome)
    }
}

type Written = (Option<(Bytes, Option<u64>)>, WriteOutcome);

fn number(value: Option<Bytes>, by: i128, at: Option<u64>, version: Version) -> Result<Written, KvRefusal> {
    let text = value.map_or("0".to_owned(), |value| String::from_utf8_lossy(&value).into_owned());
    // Appending to 0 gives a leading zero.
    if text.len() > 1 && text.starts_with('0') {
        return Err(KvRefusal::NotANumber);
    }
    let number: i64 = text.parse().map_err(|_| KvRefusal::NotANumber)?;
    let value = i64::try_from(i128::from(number) + by).map_err(|_| KvRefusal::NumberOverflow)?;
    Ok((Some((value.to_string().into(), at)), WriteOutcome::Number { value, version }))
}

fn check(condition: Condition, current: Option<Version>) -> Result<(), KvRefusal> {
    match (condition, current) {
        (Condition::Any, _) | (Condition::MustExist, Some(_)) | (Condition::MustNotExist, None) => Ok(()),
        (Condition::MustExist, None) => Err(KvRefusal::NotFound),
        (Condition::MustNotExist, Some(version)) => Err(KvRefusal::Exists { version }),
        (Condition::VersionIs(version), _) if current == Some(version) => Ok(()),
        (Condition::VersionIs(_), current) => Err(KvRefusal::VersionMismatch { current }),
    }
}

fn time(deadline: Deadline, now: u64) -> u64 {
    match deadline {
        Deadline::After(ttl) => now + millis::of(ttl),
        Deadline::At(time) => time.0,
    }
}

/// A watcher that rebuilds the entries from all events.
#[derive(Debug, Default)]
pub(super) struct Watcher {
    pub(super) entries: Entries,
    version: u64,
}

impl Watcher {
    pub(super) fn see(&mut self, namespace: &Namespace, event: &KvEvent) {
        assert!(event.version.0 >= self.version, "events are in order");
        self.version = event.version.0;
        let key = (namespace.as_str().to_owned(), event.key.clone());
        match &event.kind {
            KvEventKind::Put { value: EventValue::Whole(value), expires_at } => {
                let held = (value.clone(), self.version, expires_at.map(|at| at.0));
                if let Some(before) = self.entries.insert(key, held) {
                    assert!(before.1 < self.version, "a command has at most one event for each key");
                }
            }
            KvEventKind::Put { .. } => panic!("values are small here"),
            KvEventKind::Deleted | KvEventKind::Expired => {
                assert!(self.entries.remove(&key).is_some(), "only existing entries are removed");
            }
        }
    }
}
