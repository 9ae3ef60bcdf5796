//! The replicated state machine of the simulation: a register for each key, and the sessions of the
//! clients.

use bytes::{BufMut, Bytes, BytesMut};
use clusterkit_core::replica::{Operation, Record, SessionConfig, SessionDecision, SessionRequest, Sessions};

use super::hash::roll;
use super::requests::Evaluated;

/// Number of registers of a partition.
pub(super) const KEYS: usize = 4;
/// Size of a payload without its padding, in bytes.
const HEADER_BYTES: usize = 9;

/// The state of a replica.
#[derive(Debug, Clone, Default)]
pub(super) struct RegisterMachine {
    /// All records below this offset are applied.
    pub(super) applied: u64,
    /// For each register: the last operation that wrote it, or 0.
    pub(super) values: [u64; KEYS],
    /// Hash of the effects of all records, in order.
    pub(super) digest: u64,
    sessions: Sessions,
}

/// The effect of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The operation took effect.
    Applied { op: u64, key: usize, request: Option<SessionRequest> },
    /// The session of the request had expired.
    Expired,
    /// The record does not change registers.
    Nothing,
    /// The request had already taken effect at this offset.
    Repeated { first: u64 },
    /// The request is so old that its outcome is no longer known.
    TooOld { request: SessionRequest },
}

impl RegisterMachine {
    /// Applies the next record.
    pub(super) fn apply(&mut self, config: &SessionConfig, record: &Record) -> Effect {
        let offset = self.applied;
        self.applied += 1;
        let verdict = self.sessions.decide(config, offset, record);
        let effect = match (verdict, &record.entry) {
            (SessionDecision::Apply, Operation::Write { request, payload }) => {
                self.write(config, offset, *request, payload)
            }
            (SessionDecision::Repeated(answer), _) => Effect::Repeated { first: number(&answer) },
            (SessionDecision::SessionExpired, _) => Effect::Expired,
            (SessionDecision::TooOld, Operation::Write { request: Some(request), .. }) => {
                Effect::TooOld { request: *request }
            }
            _ => Effect::Nothing,
        };
        self.digest = roll(self.digest, effect.number());
        effect
    }

    fn write(
        &mut self,
        config: &SessionConfig,
        offset: u64,
        request: Option<SessionRequest>,
        payload: &Bytes,
    ) -> Effect {
        let (op, key) = decode(payload);
        self.values[key] = op;
        if let Some(request) = request {
            self.sessions.note_response(config, request, Bytes::copy_from_slice(&offset.to_be_bytes()));
        }
        Effect::Applied { op, key, request }
    }

    /// Returns the result of a read.
    pub(super) fn evaluated(&self) -> Evaluated {
        Evaluated { applied: self.applied, values: self.values }
    }

    /// Returns the offset at which a request took effect, if that is still known.
    pub(super) fn answer(&self, request: SessionRequest) -> Option<u64> {
        self.sessions.response(request).map(number)
    }
}

impl Effect {
    /// Returns a number for the digest.
    fn number(self) -> u64 {
        match self {
            Self::Applied { op, .. } => op << 3,
            Self::Expired => 1,
            Self::Nothing => 2,
            Self::Repeated { first } => 3 | first << 3,
            Self::TooOld { .. } => 4,
        }
    }
}

/// Encodes the payload of a write.
pub(super) fn encode(op: u64, key: usize, padding: usize) -> Bytes {
    let mut payload = BytesMut::with_capacity(HEADER_BYTES + padding);
    payload.put_u64(op);
    payload.put_u8(u8::try_from(key).unwrap_or(0));
    payload.put_bytes(0, padding);
    payload.freeze()
}

/// Decodes the operation and its key.
pub(super) fn decode(payload: &Bytes) -> (u64, usize) {
    (number(payload), usize::from(payload.get(8).copied().unwrap_or(0)) % KEYS)
}

fn number(bytes: &Bytes) -> u64 {
    bytes.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Returns a hash of a record.
pub(super) fn fingerprint(record: &Record) -> u64 {
    let entry = match &record.entry {
        Operation::NoOp => 1,
        Operation::OpenSession => 2,
        Operation::Write { request, payload } => {
            let request = request.map_or(0, |request| {
                let session = roll(request.session.epoch.0, request.session.offset + 1);
                roll(session, request.sequence)
            });
            roll(roll(request, number(payload)), payload.len() as u64)
        }
    };
    roll(roll(record.epoch.0, record.time.0), entry)
}
