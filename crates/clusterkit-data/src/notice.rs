//! Encoding of the messages between the replicas of two nodes. Many messages are sent together in a notice.
//!
//! A notice is [compressed](crate::compression) if that saves enough. It consists of a version (1 byte) and the
//! messages, each with its length (4 bytes) and its kind (1 byte). The messages that are sent for every write
//! have their own layout, so that they are cheap to encode and their payloads are slices of the received
//! notice. All other messages are encoded by postcard. Numbers are little-endian.
//!
//! | kind | content (sizes in bytes) |
//! | --- | --- |
//! | 0 | any message, encoded by postcard |
//! | 1, `Append` | partition (4), epoch (8), uid (8), incarnation (8), start (8), previous epoch (8), commit (8), and the records, each with its length (4) and encoded as in the log |
//! | 2, `Ack` | partition (4), epoch (8), uid (8), incarnation (8), durable (8), commit (8) |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use clusterkit_core::id::{Epoch, Incarnation, PartitionId, ReplicaUid};
use clusterkit_core::replica::{Message, Record, ReplicaMessage, ReplicaMessageBody};

use crate::compression;
use crate::storage::{decode_record, put_record};

const VERSION: u8 = 3;
const KIND_OTHER: u8 = 0;
const KIND_APPEND: u8 = 1;
const KIND_ACK: u8 = 2;
/// Initial capacity of a notice, in bytes. Most notices fit in.
const NOTICE_BYTES: usize = 512;

/// Messages to one node that are sent together.
#[derive(Debug, Default)]
pub(crate) struct Notice {
    bytes: BytesMut,
}

impl Notice {
    pub(crate) fn push(&mut self, message: &Message) {
        if self.bytes.is_empty() {
            self.bytes = compression::begin(NOTICE_BYTES);
            self.bytes.put_u8(VERSION);
        }
        put_prefixed(&mut self.bytes, |bytes| put_message(message, bytes));
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        compression::compress(self.bytes)
    }
}

/// Writes the length of the data that `put` writes, and then the data.
fn put_prefixed(bytes: &mut BytesMut, put: impl FnOnce(&mut BytesMut)) {
    let at = bytes.len();
    bytes.put_u32_le(0);
    put(bytes);
    let length = u32::try_from(bytes.len() - at - 4).expect("a message is far smaller than 4 GiB");
    bytes[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

fn put_message(message: &Message, bytes: &mut BytesMut) {
    match message {
        Message::Replica(replica) => match &replica.body {
            ReplicaMessageBody::Append { start, previous_epoch, records, commit } => {
                put_head(KIND_APPEND, replica, bytes);
                bytes.put_u64_le(*start);
                bytes.put_u64_le(previous_epoch.0);
                bytes.put_u64_le(*commit);
                records.iter().for_each(|record| put_prefixed(bytes, |bytes| put_record(record, bytes)));
            }
            ReplicaMessageBody::Ack { durable, commit } => {
                put_head(KIND_ACK, replica, bytes);
                bytes.put_u64_le(*durable);
                bytes.put_u64_le(*commit);
            }
            _ => put_other(message, bytes),
        },
        Message::Support { .. } | Message::SupportRequest { .. } => put_other(message, bytes),
    }
}

fn put_head(kind: u8, message: &ReplicaMessage, bytes: &mut BytesMut) {
    bytes.put_u8(kind);
    bytes.put_u32_le(message.partition.0);
    bytes.put_u64_le(message.epoch.0);
    bytes.put_u64_le(message.uid.0);
    bytes.put_u64_le(message.incarnation.0);
}

fn put_other(message: &Message, bytes: &mut BytesMut) {
    bytes.put_u8(KIND_OTHER);
    let encoded = postcard::to_vec(message).expect("encoding into memory cannot fail");
    bytes.put_slice(&encoded);
}

/// Decodes the messages of a notice, up to the first one that is not understood. Their payloads are slices of
/// the notice.
pub(crate) fn messages(notice: &Bytes) -> impl Iterator<Item = Message> + use<> {
    let notice = compression::decompress(notice).unwrap_or_default();
    let is_known = notice.first() == Some(&VERSION);
    let mut at = if is_known { 1 } else { notice.len() };
    std::iter::from_fn(move || {
        let mut rest = &notice[at..];
        let message = take_prefixed(&mut rest).and_then(|fields| read_message(&notice, fields));
        // Nothing after a message that is not understood is decoded.
        at = if message.is_some() { notice.len() - rest.len() } else { notice.len() };
        message
    })
}

/// Reads data that [`put_prefixed`] wrote.
fn take_prefixed<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    let (taken, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(taken)
}

/// Decodes a message from its fields, which are a slice of `notice`.
fn read_message(notice: &Bytes, mut fields: &[u8]) -> Option<Message> {
    match fields.try_get_u8().ok()? {
        KIND_ACK => {
            let message = read_head(&mut fields)?;
            let (durable, commit) = (number(&mut fields)?, number(&mut fields)?);
            fields.is_empty().then(|| message(ReplicaMessageBody::Ack { durable, commit }))
        }
        KIND_APPEND => {
            let message = read_head(&mut fields)?;
            let (start, previous_epoch) = (number(&mut fields)?, Epoch(number(&mut fields)?));
            let commit = number(&mut fields)?;
            let records = read_records(notice, fields)?;
            Some(message(ReplicaMessageBody::Append { start, previous_epoch, records, commit }))
        }
        KIND_OTHER => postcard::from_bytes_exact(fields).ok(),
        _ => None,
    }
}

fn read_head(fields: &mut &[u8]) -> Option<impl FnOnce(ReplicaMessageBody) -> Message + use<>> {
    let partition = PartitionId(fields.try_get_u32_le().ok()?);
    let (epoch, uid) = (Epoch(number(fields)?), ReplicaUid(number(fields)?));
    let incarnation = Incarnation(number(fields)?);
    Some(move |body| Message::Replica(ReplicaMessage { partition, epoch, uid, incarnation, body }))
}

fn read_records(notice: &Bytes, mut fields: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !fields.is_empty() {
        let record = take_prefixed(&mut fields)?;
        records.push(decode_record(notice.slice_ref(record)).ok()?);
    }
    Some(records)
}

fn number(fields: &mut &[u8]) -> Option<u64> {
    fields.try_get_u64_le().ok()
}

#[cfg(test)]
mod tests;
