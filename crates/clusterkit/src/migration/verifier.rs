//! Verifies received entries and collects them into batches for the store.

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use clusterkit_wire::grpc::migration::{checksum, v1};

use super::limits::{BATCH_BYTES_MAX, BATCH_KEYS_MAX};
use super::store::Entry;

/// A received stream differs from the sent one. The current message was discarded; all messages before it are
/// correct.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The checksum does not match the entries so far: an entry was changed, removed or inserted.
    #[error("the checksum does not match the entries")]
    Checksum,
    /// The stream ended without its final message, or has fewer or more entries than that message says.
    #[error("the stream is incomplete")]
    Incomplete,
    /// A key is not greater than the previous one.
    #[error("the keys are not in order")]
    Disordered,
    /// An entry belongs to another partition.
    #[error("an entry belongs to another partition")]
    OtherPartition,
}

/// State of one stream.
#[derive(Debug)]
pub(super) struct StreamVerifier {
    partition: PartitionId,
    /// Checksum of all entries so far.
    checksum: u32,
    keys: u64,
    key_last: Option<Bytes>,
    batch: Vec<Entry>,
    batch_bytes: usize,
    /// True after the final message.
    pub(super) is_complete: bool,
}

impl StreamVerifier {
    /// Creates the state for a stream that begins after `key_last`.
    pub(super) fn new(partition: PartitionId, key_last: Option<Bytes>) -> Self {
        let (batch, batch_bytes) = (Vec::new(), 0);
        Self { partition, checksum: 0, keys: 0, key_last, batch, batch_bytes, is_complete: false }
    }

    /// Verifies a message. Returns the entries that have to be stored now; empty if the batch isn't full yet.
    pub(super) fn take(&mut self, message: v1::KeyValue) -> Result<Vec<Entry>, StreamError> {
        if message.partition != self.partition.0 {
            return Err(StreamError::OtherPartition);
        }
        if let Some(keys) = message.keys {
            self.is_complete = keys == self.keys && message.checksum == self.checksum;
            return if self.is_complete { Ok(self.take_batch()) } else { Err(StreamError::Incomplete) };
        }
        let checksum = checksum(self.checksum, &message);
        if message.checksum != checksum {
            return Err(StreamError::Checksum);
        }
        if self.key_last.as_ref().is_some_and(|last| *last >= message.key) {
            return Err(StreamError::Disordered);
        }
        (self.checksum, self.keys, self.key_last) = (checksum, self.keys + 1, Some(message.key.clone()));
        let entry = Entry { key: message.key, value: message.value, timestamp: message.timestamp };
        self.batch_bytes += entry.bytes();
        self.batch.push(entry);
        let is_full = self.batch.len() >= BATCH_KEYS_MAX || self.batch_bytes >= BATCH_BYTES_MAX;
        Ok(if is_full { self.take_batch() } else { Vec::new() })
    }

    fn take_batch(&mut self) -> Vec<Entry> {
        self.batch_bytes = 0;
        std::mem::take(&mut self.batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: PartitionId = PartitionId(3);

    fn entry(key: &str) -> Entry {
        Entry { key: key.to_owned().into(), value: Bytes::from_static(b"v"), timestamp: 7 }
    }

    /// Returns the messages that a source sends for these keys, including the final one.
    fn messages(keys: &[&str]) -> Vec<v1::KeyValue> {
        let (mut before, mut messages) = (0, Vec::new());
        for key in keys {
            let mut message = entry(key).into_message(P);
            before = checksum(before, &message);
            message.checksum = before;
            messages.push(message);
        }
        let keys = Some(keys.len() as u64);
        messages.push(v1::KeyValue { partition: P.0, checksum: before, keys, ..v1::KeyValue::default() });
        messages
    }

    /// Returns the entries after the last message, and whether the stream is complete.
    fn last(messages: Vec<v1::KeyValue>) -> Result<(Vec<Entry>, bool), StreamError> {
        let mut intake = StreamVerifier::new(P, Some("a".into()));
        let last = messages.into_iter().try_fold(Vec::new(), |_, message| intake.take(message))?;
        Ok((last, intake.is_complete))
    }

    #[test]
    fn a_complete_stream_ends_with_all_entries() {
        assert_eq!(last(messages(&["b", "c"])), Ok((vec![entry("b"), entry("c")], true)));
        assert_eq!(last(messages(&[])), Ok((vec![], true)));
    }

    #[test]
    fn changed_missing_and_inserted_entries_are_detected() {
        let check = |change: fn(&mut Vec<v1::KeyValue>), expect| {
            let mut messages = messages(&["b", "c", "d"]);
            change(&mut messages);
            assert_eq!(last(messages), Err(expect));
        };
        check(|messages| messages[1].value = "w".into(), StreamError::Checksum);
        check(|messages| messages[1].timestamp = 8, StreamError::Checksum);
        check(|messages| drop(messages.remove(0)), StreamError::Checksum);
        check(|messages| messages.swap(0, 1), StreamError::Checksum);
        check(|messages| drop(messages.remove(2)), StreamError::Incomplete);
        check(|messages| messages[1].partition = 4, StreamError::OtherPartition);
    }

    #[test]
    fn keys_must_be_in_ascending_order() {
        assert_eq!(last(messages(&["a"])), Err(StreamError::Disordered));
        assert_eq!(last(messages(&["c", "b"])), Err(StreamError::Disordered));
        assert_eq!(last(messages(&["b", "b"])), Err(StreamError::Disordered));
    }

    #[test]
    fn batches_are_bounded() {
        let keys: Vec<_> = (0..=BATCH_KEYS_MAX).map(|number| format!("k{number:05}")).collect();
        let keys: Vec<_> = keys.iter().map(String::as_str).collect();
        let mut intake = StreamVerifier::new(P, None);
        let batches =
            messages(&keys).into_iter().map(|message| intake.take(message).expect("the stream is valid"));
        let sizes: Vec<_> = batches.map(|batch| batch.len()).filter(|size| *size > 0).collect();
        assert_eq!(sizes, [BATCH_KEYS_MAX, 1]);
    }
}
