//! Parses the options of HTTP and gRPC requests: namespace, acknowledgement, consistency, timeout and session.

use std::time::Duration;

use clusterkit::core::hash::SLOT_COUNT;
use clusterkit::core::id::ClusterId;
use clusterkit::security::Principal;
use clusterkit::{Epoch, PartitionId};
use clusterkit_api::Namespace;
use clusterkit_api::time::parse_duration;
use clusterkit_data::{Ack, ReadConsistency, SessionId, SessionRequest};
use clusterkit_wire::grpc::kv::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::call::{CallOptions, SessionName};
use super::error::{Result, invalid, missing};

/// Maximum duration that a client may set for a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Number of partitions that a cluster can have: the factor in the names of sessions.
const PARTITIONS: u64 = SLOT_COUNT as u64;

/// Which replicas must have a write before it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AckParam {
    /// The leader alone: the write can be lost with it.
    Leader,
    /// All in-sync replicas: the write survives while one of them does.
    Quorum,
    /// Every replica.
    All,
}

/// How recent the response to a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReadParam {
    /// Any replica may respond.
    Any,
    /// The leader responds. It may have been replaced without knowing.
    Leader,
    /// The response reflects every acknowledged write.
    Linearizable,
    /// The response reflects everything up to `min_index`.
    Session,
}

/// Returns how recent the response to a read must be.
pub(super) fn consistency(read: Option<ReadParam>, min_index: Option<u64>) -> Result<ReadConsistency> {
    match (read, min_index) {
        (Some(ReadParam::Session) | None, Some(min_end)) => Ok(ReadConsistency::Session { min_end }),
        (_, Some(_)) => Err(invalid("`min_index` conflicts with `read`; use `read=session`")),
        (Some(ReadParam::Session), None) => Err(missing(
            "`min_index` is missing; pass this partition's last `ck-index` (gRPC: `place.index`)",
        )),
        (Some(ReadParam::Any), None) => Ok(ReadConsistency::Any),
        (Some(ReadParam::Leader), None) => Ok(ReadConsistency::Leader),
        (Some(ReadParam::Linearizable) | None, None) => Ok(ReadConsistency::Linearizable),
    }
}

/// Parses a duration of at most [`TIMEOUT_MAX`].
pub(super) fn duration(name: &str, text: &str, min: Duration) -> Result<Duration> {
    parse_duration(text).filter(|found| (min..=TIMEOUT_MAX).contains(found)).ok_or_else(|| {
        let (min, max) = (min.as_millis(), TIMEOUT_MAX.as_secs());
        invalid(format!(
            "invalid `{name}` \"{text}\"; use a whole number with a unit, from {min}ms up to {max}s"
        ))
    })
}

/// Reads the name of a namespace; without one, the default namespace.
pub(crate) fn namespace(name: Option<&str>) -> Result<Namespace> {
    let Some(name) = name else { return Ok(Namespace::default()) };
    name.parse().map_err(|error| invalid(format!("`ns`: {error}")))
}

/// Returns the name of a session for clients. It contains the partition, so that a session can't be used with another one,
/// and for a user a signature, so that no other user can use it. Without a user, the id of the cluster takes the place of
/// the signature, because a new cluster at the same addresses gives out the same session ids again.
pub(crate) fn session_name(
    principal: &Principal,
    cluster: Option<ClusterId>,
    partition: PartitionId,
    session: SessionId,
) -> String {
    let name = format!("{}.{}", session.epoch.0 * PARTITIONS + u64::from(partition.0), session.offset);
    match session_signature(principal, partition, session).or(cluster.map(|cluster| cluster.0)) {
        Some(signature) => format!("{name}.{signature}"),
        None => name,
    }
}

pub(super) fn session_signature(
    principal: &Principal,
    partition: PartitionId,
    session: SessionId,
) -> Option<u64> {
    principal
        .signature([partition.0.into(), session.epoch.0, session.offset].map(u64::to_le_bytes).as_flattened())
}

/// Parses the name of a session, a dot and the number of a request.
pub(super) fn session_request(text: &str) -> Result<(SessionName, SessionRequest)> {
    let request =
        text.rsplit_once('.').and_then(|(name, number)| numbered_request(name, number.parse().ok()?));
    request.ok_or_else(|| {
        invalid(format!(
            "invalid session request \"{text}\"; use the name of the session, a dot and a number from 1, as in 16389.17.1"
        ))
    })
}

/// Returns the request with this number in a session. `None` if the name is invalid or the number is 0.
fn numbered_request(name: &str, sequence: u64) -> Option<(SessionName, SessionRequest)> {
    let (epoch_and_partition, rest) = name.split_once('.')?;
    let (offset, signature) = match rest.split_once('.') {
        Some((offset, signature)) => (offset, Some(signature.parse().ok()?)),
        None => (rest, None),
    };
    let epoch_and_partition: u64 = epoch_and_partition.parse().ok()?;
    let partition = PartitionId(u32::try_from(epoch_and_partition % PARTITIONS).ok()?);
    let session = SessionId { epoch: Epoch(epoch_and_partition / PARTITIONS), offset: offset.parse().ok()? };
    (sequence > 0)
        .then_some((SessionName { partition, id: session, signature }, SessionRequest { session, sequence }))
}

/// Options of a read over gRPC.
pub(crate) fn grpc_read(namespace: &str, options: Option<v1::ReadOptions>) -> Result<CallOptions> {
    let v1::ReadOptions { read, min_index, timeout_ms, route } = options.unwrap_or_default();
    let read = match v1::Read::try_from(read) {
        Ok(v1::Read::Unspecified) => None,
        Ok(v1::Read::Linearizable) => Some(ReadParam::Linearizable),
        Ok(v1::Read::Leader) => Some(ReadParam::Leader),
        Ok(v1::Read::Session) => Some(ReadParam::Session),
        Ok(v1::Read::Any) => Some(ReadParam::Any),
        Err(_) => return Err(invalid(format!("unknown `read` value {read}; omit it for the default"))),
    };
    let mut options = grpc_options(namespace, timeout_ms, route)?;
    options.request.read = consistency(read, min_index)?;
    Ok(options)
}

/// Options of a read of several partitions over gRPC.
pub(crate) fn grpc_read_many(namespace: &str, options: Option<v1::ReadOptions>) -> Result<CallOptions> {
    let options = grpc_read(namespace, options)?;
    match options.request.read {
        ReadConsistency::Session { .. } => {
            Err(invalid("this request may read several partitions; omit `min_index` and READ_SESSION"))
        }
        _ => Ok(options),
    }
}

/// Options of a write over gRPC.
pub(crate) fn grpc_write(namespace: &str, options: Option<v1::WriteOptions>) -> Result<CallOptions> {
    let v1::WriteOptions { ack, timeout_ms, route, request } = options.unwrap_or_default();
    let mut options = grpc_options(namespace, timeout_ms, route)?;
    options.request.ack = match v1::Ack::try_from(ack) {
        Ok(v1::Ack::Unspecified | v1::Ack::Quorum) => Ack::InSync,
        Ok(v1::Ack::Leader) => Ack::Leader,
        Ok(v1::Ack::All) => Ack::All,
        Err(_) => {
            return Err(invalid(format!("unknown `ack` value {ack}; use ACK_LEADER, ACK_QUORUM or ACK_ALL")));
        }
    };
    if let Some(v1::SessionRequest { session, number }) = request {
        let (name, request) = numbered_request(&session, number).ok_or_else(|| {
            invalid(format!(
                "invalid session request {number} in \"{session}\"; use the name of an open session and a number from 1"
            ))
        })?;
        (options.session, options.request.session) = (Some(name), Some(request));
    }
    Ok(options)
}

/// Options that all requests over gRPC share. An empty name stands for the default namespace.
pub(crate) fn grpc_options(name: &str, timeout_ms: Option<u32>, route: i32) -> Result<CallOptions> {
    let mut options = CallOptions::default();
    options.request.namespace = namespace(Some(name).filter(|name| !name.is_empty()))?;
    if let Some(millis) = timeout_ms {
        let (timeout, max) = (Duration::from_millis(millis.into()), TIMEOUT_MAX.as_millis());
        if timeout.is_zero() || timeout > TIMEOUT_MAX {
            return Err(invalid(format!("invalid `timeout_ms` {millis}; use 1 to {max}")));
        }
        options.request.deadline = timeout;
    }
    options.request.forward = match v1::Route::try_from(route) {
        Ok(v1::Route::Unspecified | v1::Route::Forward) => true,
        Ok(v1::Route::Direct) => false,
        Err(_) => {
            return Err(invalid(format!("unknown `route` value {route}; use ROUTE_FORWARD or ROUTE_DIRECT")));
        }
    };
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_of_a_session_need_an_index() {
        let check = |read, min_index, expect: Option<ReadConsistency>| {
            assert_eq!(consistency(read, min_index).ok(), expect, "{read:?} {min_index:?}");
        };
        check(None, None, Some(ReadConsistency::Linearizable));
        check(None, Some(5), Some(ReadConsistency::Session { min_end: 5 }));
        check(Some(ReadParam::Session), Some(5), Some(ReadConsistency::Session { min_end: 5 }));
        check(Some(ReadParam::Any), None, Some(ReadConsistency::Any));
        check(Some(ReadParam::Session), None, None);
        check(Some(ReadParam::Leader), Some(5), None);
    }

    #[test]
    fn timeouts_are_bounded() {
        let millisecond = Duration::from_millis(1);
        for text in ["", "0s", "61s", "5", "-1s", "soon"] {
            assert!(duration("timeout", text, millisecond).is_err(), "{text}");
        }
        assert_eq!(duration("timeout", "250ms", millisecond).ok(), Some(Duration::from_millis(250)));
        assert_eq!(duration("wait", "0s", Duration::ZERO).ok(), Some(Duration::ZERO));
    }

    #[test]
    fn a_request_of_a_session_names_the_session_and_a_number() {
        let session = SessionId { epoch: Epoch(3), offset: 17 };
        let name = session_name(&Principal::default(), None, PartitionId(5), session);
        let expect = (
            SessionName { partition: PartitionId(5), id: session, signature: None },
            SessionRequest { session, sequence: 1 },
        );
        assert_eq!(session_request(&format!("{name}.1")).ok(), Some(expect));
        for text in ["5.17", "5.17.1.2.3", "5.-1.1", "", &format!("{name}.0")] {
            assert!(session_request(text).is_err(), "{text}");
        }
    }

    #[test]
    fn grpc_options_select_the_requested_durability_and_consistency() {
        let ack = |ack: v1::Ack| {
            let options = v1::WriteOptions { ack: ack.into(), ..v1::WriteOptions::default() };
            grpc_write("", Some(options)).expect("valid").request.ack
        };
        assert_eq!(
            [v1::Ack::Leader, v1::Ack::Quorum, v1::Ack::All].map(ack),
            [Ack::Leader, Ack::InSync, Ack::All]
        );
        let read = |read: v1::Read| {
            let options = v1::ReadOptions { read: read.into(), ..v1::ReadOptions::default() };
            grpc_read("", Some(options)).expect("valid").request.read
        };
        assert_eq!(read(v1::Read::Unspecified), ReadConsistency::Linearizable);
        assert_eq!(read(v1::Read::Linearizable), ReadConsistency::Linearizable);
        assert_eq!(read(v1::Read::Leader), ReadConsistency::Leader);
        assert_eq!(read(v1::Read::Any), ReadConsistency::Any);
    }

    #[test]
    fn grpc_options_have_the_same_defaults_and_refuse_unknown_values() {
        assert_eq!(grpc_write("", None).expect("valid").request, CallOptions::default().request);
        let write = |ack, route| Some(v1::WriteOptions { ack, route, ..v1::WriteOptions::default() });
        assert!(grpc_write("", write(9, 0)).is_err() && grpc_write("", write(0, 9)).is_err());
        assert!(grpc_options("", Some(0), 0).is_err() && grpc_options("", Some(60_001), 0).is_err());
        let read = |read, min_index| Some(v1::ReadOptions { read, min_index, ..v1::ReadOptions::default() });
        assert!(grpc_read("", read(9, None)).is_err());
        assert!(grpc_read("", read(0, Some(9))).is_ok() && grpc_read_many("", read(0, Some(9))).is_err());
    }
}
