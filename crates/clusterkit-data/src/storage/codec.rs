//! Encoding of records and notes in the log, and of records in messages.
//!
//! A record consists of its version (1 byte), kind (1), epoch (8) and time (8). A request of a session
//! continues with the session's epoch (8), its offset (8) and the sequence number (8). The rest is the
//! payload, which is used without being copied. Numbers are little-endian. A note consists of its version (1
//! byte) and its fields, encoded by postcard.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::{LogTime, Operation, Record, SessionId, SessionRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::limits::RECORD_HEADER_BYTES_MAX;
use crate::error::LimitExceeded;

const VERSION: u8 = 1;
const KIND_NO_OP: u8 = 0;
const KIND_OPEN_SESSION: u8 = 1;
const KIND_WRITE: u8 = 2;
const KIND_REQUEST: u8 = 3;
const OUTCOME_RESPONSE: u8 = 0;
const OUTCOME_EXCESS: u8 = 1;
const HEADER_BYTES: usize = 18;
const REQUEST_BYTES: usize = 24;

const _: () = assert!(HEADER_BYTES + REQUEST_BYTES == RECORD_HEADER_BYTES_MAX);

/// Metadata of a stream in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamMetadata {
    /// Partition that the stream belongs to.
    pub(crate) partition: PartitionId,
    /// Last known commit offset.
    pub(crate) commit: u64,
    /// End of a snapshot that is about to replace the state and the log.
    pub(crate) installing: Option<u64>,
}

/// Stored bytes have a format that this version doesn't know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown format")]
pub(crate) struct UnknownFormat;

/// Encodes a record. Copies the payload.
pub(crate) fn encode_record(record: &Record) -> Bytes {
    let mut bytes = BytesMut::with_capacity(record.bytes());
    put_record(record, &mut bytes);
    bytes.freeze()
}

/// Appends an encoded record to `bytes`.
pub(crate) fn put_record(record: &Record, bytes: &mut BytesMut) {
    let (kind, request, payload) = match &record.entry {
        Operation::NoOp => (KIND_NO_OP, None, None),
        Operation::OpenSession => (KIND_OPEN_SESSION, None, None),
        Operation::Write { request: None, payload } => (KIND_WRITE, None, Some(payload)),
        Operation::Write { request: Some(request), payload } => (KIND_REQUEST, Some(request), Some(payload)),
    };
    let payload = payload.map_or(&[][..], Bytes::as_ref);
    bytes.put_u8(VERSION);
    bytes.put_u8(kind);
    bytes.put_u64_le(record.epoch.0);
    bytes.put_u64_le(record.time.0);
    if let Some(SessionRequest { session, sequence }) = request {
        bytes.put_u64_le(session.epoch.0);
        bytes.put_u64_le(session.offset);
        bytes.put_u64_le(*sequence);
    }
    bytes.put_slice(payload);
}

/// Decodes a record. Its payload is a slice of `bytes`.
pub(crate) fn decode_record(mut bytes: Bytes) -> Result<Record, UnknownFormat> {
    if bytes.len() < HEADER_BYTES || bytes.get_u8() != VERSION {
        return Err(UnknownFormat);
    }
    let kind = bytes.get_u8();
    let (epoch, time) = (Epoch(bytes.get_u64_le()), LogTime(bytes.get_u64_le()));
    let entry = match kind {
        KIND_NO_OP if bytes.is_empty() => Operation::NoOp,
        KIND_OPEN_SESSION if bytes.is_empty() => Operation::OpenSession,
        KIND_WRITE => Operation::Write { request: None, payload: bytes },
        KIND_REQUEST if bytes.len() >= REQUEST_BYTES => {
            let session = SessionId { epoch: Epoch(bytes.get_u64_le()), offset: bytes.get_u64_le() };
            let request = SessionRequest { session, sequence: bytes.get_u64_le() };
            Operation::Write { request: Some(request), payload: bytes }
        }
        _ => return Err(UnknownFormat),
    };
    Ok(Record { epoch, time, entry })
}

/// Encodes the result of a command for its session: a byte for the kind, and the response or the exceeded
/// limit.
pub(crate) fn encode_outcome(outcome: &Result<Bytes, LimitExceeded>) -> Bytes {
    match outcome {
        Ok(response) => [&[OUTCOME_RESPONSE], &response[..]].concat().into(),
        Err(excess) => postcard::serialize_with_flavor(excess, vec![OUTCOME_EXCESS])
            .expect("encoding into memory cannot fail")
            .into(),
    }
}

/// Decodes the result of a command that a session kept. The response is a slice of `bytes`.
pub(crate) fn decode_outcome(mut bytes: Bytes) -> Result<Result<Bytes, LimitExceeded>, UnknownFormat> {
    match bytes.try_get_u8() {
        Ok(OUTCOME_RESPONSE) => Ok(Ok(bytes)),
        Ok(OUTCOME_EXCESS) => postcard::from_bytes(&bytes).map(Err).map_err(|_| UnknownFormat),
        _ => Err(UnknownFormat),
    }
}

impl StreamMetadata {
    /// Creates the note of a new replica.
    pub(crate) fn new(partition: PartitionId) -> Self {
        Self { partition, commit: 0, installing: None }
    }
}

/// Encodes a small value after a version byte.
pub(crate) fn versioned(value: &impl Serialize) -> Bytes {
    clusterkit_wire::versioned::encode(VERSION, value).into()
}

/// Decodes the value after a version byte.
pub(crate) fn unversioned<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, UnknownFormat> {
    clusterkit_wire::versioned::decode(bytes, VERSION..=VERSION).map_err(|_| UnknownFormat)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> SessionRequest {
        SessionRequest { session: SessionId { epoch: Epoch(3), offset: 4 }, sequence: 5 }
    }

    fn entries() -> Vec<Operation> {
        let write = |request, payload| Operation::Write { request, payload };
        vec![
            Operation::NoOp,
            Operation::OpenSession,
            write(None, Bytes::new()),
            write(None, Bytes::from_static(b"payload")),
            write(Some(request()), Bytes::new()),
            write(Some(request()), Bytes::from_static(b"payload")),
        ]
    }

    #[test]
    fn decoding_returns_the_encoded_value() {
        for entry in entries() {
            let record = Record { epoch: Epoch(u64::MAX), time: LogTime(u64::MAX - 1), entry };
            assert_eq!(decode_record(encode_record(&record)), Ok(record));
        }
        for installing in [None, Some(u64::MAX)] {
            let note = StreamMetadata { partition: PartitionId(u32::MAX), commit: u64::MAX, installing };
            assert!(versioned(&note).len() <= super::super::limits::NOTE_LENGTH_MAX);
            assert_eq!(unversioned::<StreamMetadata>(&versioned(&note)), Ok(note));
        }
    }

    #[test]
    fn decoding_returns_the_encoded_outcome() {
        for outcome in
            [Ok(Bytes::new()), Ok(Bytes::from_static(b"answer")), Err(LimitExceeded::Value(u64::MAX))]
        {
            assert_eq!(decode_outcome(encode_outcome(&outcome)), Ok(outcome));
        }
        assert_eq!(decode_outcome(Bytes::new()), Err(UnknownFormat));
        assert_eq!(decode_outcome(Bytes::from_static(b"\x02")), Err(UnknownFormat));
        assert_eq!(decode_outcome(Bytes::from_static(b"\x01\x09")), Err(UnknownFormat));
    }

    #[test]
    fn a_payload_is_not_copied() {
        let record =
            Record { epoch: Epoch(1), time: LogTime(2), entry: entries().pop().expect("there are entries") };
        let bytes = encode_record(&record);
        let Ok(Record { entry: Operation::Write { payload, .. }, .. }) = decode_record(bytes.clone()) else {
            panic!("expected a write")
        };
        assert_eq!(payload.as_ptr(), bytes[bytes.len() - payload.len()..].as_ptr());
    }

    #[test]
    fn the_format_does_not_change() {
        let record = |entry| Record { epoch: Epoch(1), time: LogTime(2), entry };
        let check = |entry, expect: &[u8]| assert_eq!(&encode_record(&record(entry))[..], expect);
        check(Operation::NoOp, b"\x01\x00\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0");
        check(Operation::OpenSession, b"\x01\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0");
        let write = Operation::Write { request: None, payload: Bytes::from_static(b"x") };
        check(write, b"\x01\x02\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0x");
        let write = Operation::Write { request: Some(request()), payload: Bytes::from_static(b"x") };
        let head = b"\x01\x03\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0";
        let tail = b"\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0x";
        check(write, &[&head[..], tail].concat());
        let note = StreamMetadata { partition: PartitionId(7), commit: 300, installing: Some(2) };
        assert_eq!(&versioned(&note)[..], b"\x01\x07\xac\x02\x01\x02");
    }

    #[test]
    fn malformed_bytes_are_refused() {
        let whole = encode_record(&Record {
            epoch: Epoch(1),
            time: LogTime(2),
            entry: Operation::Write { request: Some(request()), payload: Bytes::new() },
        });
        for length in 0..whole.len() {
            assert_eq!(decode_record(whole.slice(..length)), Err(UnknownFormat), "{length} bytes");
        }
        let changed = |at: usize, byte| {
            let mut bytes = whole.to_vec();
            bytes[at] = byte;
            decode_record(bytes.into())
        };
        assert_eq!(changed(0, 2), Err(UnknownFormat), "another version");
        assert_eq!(changed(1, 4), Err(UnknownFormat), "another kind");
        assert_eq!(changed(1, KIND_NO_OP), Err(UnknownFormat), "trailing bytes");
        assert_eq!(unversioned::<StreamMetadata>(b""), Err(UnknownFormat));
        assert_eq!(unversioned::<StreamMetadata>(b"\x02\x07\0\0"), Err(UnknownFormat));
        assert_eq!(unversioned::<StreamMetadata>(b"\x01\x07\0\0\0"), Err(UnknownFormat));
    }
}
