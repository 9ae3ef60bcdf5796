//! Writes. First all conditions are checked, then each write is computed on the result of the previous ones,
//! then the rows are written.

use std::collections::BTreeMap;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_storage::state_store::StateError;

use super::change::Changes;
use super::limits::{BATCH_WRITTEN_BYTES_MAX, OLD_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use super::{Abort, Version, row};
use clusterkit_api::kv::{
    Change, Condition, EntryInfo, Expiry, KvEventKind, KvLimit, KvRefusal, Write, WriteOutcome,
};

impl Changes<'_, '_> {
    /// Carries out all writes or none. Returns the result of each.
    pub(super) fn write(&mut self, writes: &[Write]) -> Result<Vec<WriteOutcome>, Abort> {
        let mut draft = Draft { changes: self, slots: BTreeMap::new(), written_bytes: 0, returned_bytes: 0 };
        for (position, write) in writes.iter().enumerate() {
            draft.load(&write.key)?;
            draft.check(write).map_err(|refusal| Abort::from(refusal).at(position))?;
        }
        let mut outcomes = Vec::with_capacity(writes.len());
        for (position, write) in writes.iter().enumerate() {
            outcomes.push(draft.apply(write).map_err(|abort| abort.at(position))?);
        }
        for (key, slot) in draft.slots {
            slot.store(key, self);
        }
        Ok(outcomes)
    }
}

/// The result of several writes before it is stored.
struct Draft<'a, 'b, 's> {
    changes: &'b Changes<'b, 's>,
    slots: BTreeMap<&'a Bytes, Slot>,
    written_bytes: usize,
    returned_bytes: usize,
}

/// An entry before and after the writes.
struct Slot {
    stored: Option<EntryInfo>,
    /// The entry after the writes so far. It may have expired. `None` if it doesn't exist.
    entry: Option<DraftEntry>,
}

struct DraftEntry {
    /// The value. `None` if it is the stored value and large.
    value: Option<Bytes>,
    version: Version,
    expires_at: Option<LogTime>,
}

impl<'a> Draft<'a, '_, '_> {
    fn load(&mut self, key: &'a Bytes) -> Result<(), StateError> {
        if !self.slots.contains_key(key) {
            let row = self.changes.state.get(&row::entry_key(self.changes.namespace, key))?;
            let loaded = row.map(|row| {
                let (stored, value) = row::read_entry(row);
                let value = value.filter(|_| !row::is_large(stored.value_bytes));
                (stored, DraftEntry { value, version: stored.version, expires_at: stored.expires_at })
            });
            let (stored, entry) = loaded.unzip();
            self.slots.insert(key, Slot { stored, entry });
        }
        Ok(())
    }

    /// Checks the condition against the stored entry, not against earlier writes of the batch.
    fn check(&self, write: &Write) -> Result<(), KvRefusal> {
        let current = self.live(&write.key).map(|entry| entry.version);
        match (write.condition, current) {
            (Condition::MustExist, None) => Err(KvRefusal::NotFound),
            (Condition::MustNotExist, Some(version)) => Err(KvRefusal::Exists { version }),
            (Condition::VersionIs(version), current) if current != Some(version) => {
                Err(KvRefusal::VersionMismatch { current })
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, write: &'a Write) -> Result<WriteOutcome, Abort> {
        let key = &write.key;
        match &write.change {
            Change::Append(suffix) => self.append(key, suffix),
            Change::Check => Ok(WriteOutcome::Checked),
            Change::Decrement { by } => self.count(key, |number| number.checked_sub(*by)),
            Change::Delete => Ok(self.delete(key)),
            Change::Expire(deadline) => self.expire(key, deadline.time(self.changes.now)),
            Change::GetSet { value, expiry } => self.get_set(key, value, *expiry),
            Change::Increment { by } => self.count(key, |number| number.checked_add(*by)),
            Change::Persist => self.persist(key),
            Change::Put { value, expiry } => self.put(key, value, *expiry),
        }
    }

    fn append(&mut self, key: &'a Bytes, suffix: &Bytes) -> Result<WriteOutcome, Abort> {
        let value = self.value(key)?.unwrap_or_default();
        KvLimit::ValueBytes.check(value.len() + suffix.len(), VALUE_BYTES_MAX)?;
        let value: Bytes = [&value[..], suffix].concat().into();
        let value_bytes = row::count(&value);
        self.set(key, value, self.expires_at(key))?;
        Ok(WriteOutcome::Appended { value_bytes, version: self.changes.version })
    }

    fn count(&mut self, key: &'a Bytes, step: impl Fn(i64) -> Option<i64>) -> Result<WriteOutcome, Abort> {
        let number = self.value(key)?.map_or(Some(0), |value| read_number(&value));
        let value = step(number.ok_or(KvRefusal::NotANumber)?).ok_or(KvRefusal::NumberOverflow)?;
        self.set(key, value.to_string().into(), self.expires_at(key))?;
        Ok(WriteOutcome::Number { value, version: self.changes.version })
    }

    fn delete(&mut self, key: &'a Bytes) -> WriteOutcome {
        let existed = self.live(key).is_some();
        self.slot_mut(key).entry = None;
        WriteOutcome::Deleted { existed }
    }

    fn expire(&mut self, key: &'a Bytes, expires_at: LogTime) -> Result<WriteOutcome, Abort> {
        let value = self.value(key)?.ok_or(KvRefusal::NotFound)?;
        self.set(key, value, Some(expires_at))?;
        Ok(WriteOutcome::Expires { expires_at, version: self.changes.version })
    }

    fn get_set(&mut self, key: &'a Bytes, value: &Bytes, expiry: Expiry) -> Result<WriteOutcome, Abort> {
        let old_value = self.value(key)?;
        self.returned_bytes += old_value.as_ref().map_or(0, Bytes::len);
        KvLimit::OldValueBytes.check(self.returned_bytes, OLD_VALUE_BYTES_MAX)?;
        self.put(key, value, expiry)?;
        Ok(WriteOutcome::GetSet { old_value, version: self.changes.version })
    }

    fn persist(&mut self, key: &'a Bytes) -> Result<WriteOutcome, Abort> {
        if let Some(DraftEntry { version, expires_at: None, .. }) = self.live(key) {
            return Ok(WriteOutcome::Persisted { changed: false, version: *version });
        }
        let value = self.value(key)?.ok_or(KvRefusal::NotFound)?;
        self.set(key, value, None)?;
        Ok(WriteOutcome::Persisted { changed: true, version: self.changes.version })
    }

    fn put(&mut self, key: &'a Bytes, value: &Bytes, expiry: Expiry) -> Result<WriteOutcome, Abort> {
        let replaced = self.live(key).is_some();
        let expires_at = match expiry {
            Expiry::Keep => self.expires_at(key),
            Expiry::Never => None,
            Expiry::Set(deadline) => Some(deadline.time(self.changes.now)),
        };
        self.set(key, value.clone(), expires_at)?;
        Ok(WriteOutcome::Put { replaced, version: self.changes.version })
    }

    fn set(&mut self, key: &'a Bytes, value: Bytes, expires_at: Option<LogTime>) -> Result<(), KvRefusal> {
        self.written_bytes += key.len() + value.len();
        KvLimit::BatchWrittenBytes.check(self.written_bytes, BATCH_WRITTEN_BYTES_MAX)?;
        let version = self.changes.version;
        self.slot_mut(key).entry = Some(DraftEntry { value: Some(value), version, expires_at });
        Ok(())
    }

    /// Returns the value after the writes so far.
    fn value(&self, key: &Bytes) -> Result<Option<Bytes>, StateError> {
        match self.live(key) {
            Some(DraftEntry { value: None, .. }) => {
                let Changes { namespace, state, .. } = self.changes;
                // Rows of an earlier format have large values in the row of the entry.
                let inline =
                    state.get(&row::entry_key(namespace, key))?.and_then(|row| row::read_entry(row).1);
                row::read_value(namespace, key, inline, |key| state.get(key)).map(Some)
            }
            live => Ok(live.and_then(|entry| entry.value.clone())),
        }
    }

    /// Returns the expiry after the writes so far. An expiry that has passed isn't kept for a new entry.
    fn expires_at(&self, key: &Bytes) -> Option<LogTime> {
        self.live(key)?.expires_at
    }

    /// Returns the entry after the writes so far, if it hasn't expired.
    fn live(&self, key: &Bytes) -> Option<&DraftEntry> {
        let entry = self.slots.get(key).expect("all keys were loaded").entry.as_ref();
        entry.filter(|entry| !row::has_expired(entry.expires_at, self.changes.now))
    }

    fn slot_mut(&mut self, key: &'a Bytes) -> &mut Slot {
        self.slots.get_mut(key).expect("all keys were loaded")
    }
}

impl Slot {
    /// Stores the result. If an expired entry is replaced, watchers first get the event of its expiry.
    fn store(self, key: &Bytes, changes: &mut Changes<'_, '_>) {
        let namespace = changes.namespace;
        let live = self.stored.filter(|stored| !row::has_expired(stored.expires_at, changes.now));
        match self.entry {
            // Only entries that were written have the version of the command: those of stored entries are lower.
            Some(DraftEntry { value: Some(value), version, expires_at }) if version == changes.version => {
                if self.stored.is_some() && live.is_none() {
                    changes.emit(namespace, key, KvEventKind::Expired);
                }
                changes.put(namespace, key, self.stored.as_ref(), &value, expires_at);
            }
            Some(_) => {}
            None => live.iter().for_each(|live| changes.remove(namespace, key, live, KvEventKind::Deleted)),
        }
    }
}

/// Parses a number. Only its canonical text is accepted, so that writing the number gives the same text.
fn read_number(value: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(value).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_text_of_a_number_is_accepted() {
        let check =
            |text: &str, expect: Option<i64>| assert_eq!(read_number(text.as_bytes()), expect, "{text}");
        check("0", Some(0));
        check("-12", Some(-12));
        check("9223372036854775807", Some(i64::MAX));
        check("-9223372036854775808", Some(i64::MIN));
        for text in ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808", "\u{661}"] {
            check(text, None);
        }
    }
}
