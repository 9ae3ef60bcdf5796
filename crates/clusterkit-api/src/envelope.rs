//! The binary encoding of requests and responses: a version, the service, the namespace of a request, then the value in
//! postcard's format.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::graph::{GraphCommand, GraphPartitionQuery, GraphPartitionResult, GraphResponse};
use crate::kv::{KvCommand, KvEvent, KvQuery, KvQueryResult, KvResponse};
use crate::queue::{QueueCommand, QueueEvent, QueueQuery, QueueQueryResult, QueueResponse};
use crate::{Namespace, codec};

/// The version of the encoding.
const VERSION: u8 = 1;
/// In a response: no service was reached, and a [`RequestError`] follows.
const SERVICE_NONE: u8 = 0;
/// The number of the key-value store in requests, responses and rows.
pub const SERVICE_KV: u8 = 1;
/// The number of the work queues in requests, responses and rows.
pub const SERVICE_QUEUE: u8 = 2;
/// The number of the graph store in requests, responses and rows.
pub const SERVICE_GRAPH: u8 = 3;

/// A command, query or event of one service and one [`Namespace`], as it is written to logs and sent between nodes.
pub trait ServiceRequest: Serialize + DeserializeOwned {
    /// The number of the service.
    const SERVICE: u8;

    /// Encodes the request.
    fn encode(&self, namespace: &Namespace) -> Bytes {
        let mut bytes = vec![VERSION, Self::SERVICE];
        namespace.write(&mut bytes);
        codec::write(self, bytes).into()
    }

    /// Decodes a request and its namespace from the format of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// If the bytes are malformed, of a newer version or for another service.
    fn decode(bytes: &[u8]) -> Result<(Namespace, Self), RequestError> {
        let (found, rest) = match bytes {
            [VERSION, found, rest @ ..] => (*found, rest),
            [VERSION] | [] => return Err(RequestError::Malformed),
            [version, ..] => return Err(RequestError::VersionUnknown(*version)),
        };
        if found != Self::SERVICE {
            return Err(RequestError::ServiceUnknown(found));
        }
        let (count, rest) = rest.split_first().ok_or(RequestError::Malformed)?;
        let (name, body) = rest.split_at_checked(usize::from(*count)).ok_or(RequestError::Malformed)?;
        let namespace = Namespace::read(name).map_err(|_| RequestError::NamespaceInvalid)?;
        Ok((namespace, codec::read(body).ok_or(RequestError::Malformed)?))
    }
}

/// The response of a service to a [`ServiceRequest`].
pub trait ServiceResponse: Serialize + DeserializeOwned {
    /// The number of the service.
    const SERVICE: u8;

    /// Encodes the response.
    fn encode(&self) -> Bytes {
        codec::write(self, vec![VERSION, Self::SERVICE]).into()
    }

    /// Decodes a response from the format of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// If no service could read the request, or the bytes are malformed.
    fn decode(bytes: &[u8]) -> Result<Self, ResponseError> {
        match bytes {
            [VERSION, SERVICE_NONE, body @ ..] => {
                Err(codec::read(body).map_or(ResponseError::Malformed, ResponseError::Request))
            }
            [VERSION, found, body @ ..] if *found == Self::SERVICE => {
                codec::read(body).ok_or(ResponseError::Malformed)
            }
            _ => Err(ResponseError::Malformed),
        }
    }
}

macro_rules! services {
    ($($service:ident: [$($request:ty),+] -> [$($response:ty),+];)+) => {
        $(
            $(impl ServiceRequest for $request { const SERVICE: u8 = $service; })+
            $(impl ServiceResponse for $response { const SERVICE: u8 = $service; })+
        )+
    };
}

// The requests and responses of each service.
services! {
    SERVICE_KV: [KvCommand, KvEvent, KvQuery] -> [KvResponse, KvQueryResult];
    SERVICE_QUEUE: [QueueCommand, QueueEvent, QueueQuery] -> [QueueResponse, QueueQueryResult];
    SERVICE_GRAPH: [GraphCommand, GraphPartitionQuery] -> [GraphResponse, GraphPartitionResult];
}

impl KvEvent {
    /// Returns the name of the namespace and the key of an encoded event, without allocating. `None` for events of other services.
    #[must_use]
    pub fn peek(event: &[u8]) -> Option<(&[u8], &[u8])> {
        let [VERSION, SERVICE_KV, count, rest @ ..] = event else { return None };
        let (namespace, body) = rest.split_at_checked(usize::from(*count))?;
        let (key, _) = postcard::take_from_bytes(body).ok()?;
        Some((namespace, key))
    }
}

/// Returns the number of the service that an encoded request is for; `None` if the request is too short.
#[must_use]
pub fn service(request: &[u8]) -> Option<u8> {
    request.get(1).copied()
}

/// Encodes the response to a request that no service could read.
#[must_use]
pub fn encode_error(error: RequestError) -> Bytes {
    codec::write(&error, vec![VERSION, SERVICE_NONE]).into()
}

/// No service could read the request. Nothing changed, and the same bytes fail again on this version of the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request ends early, or this version doesn't know its variant or fields.
    #[error("the request is malformed; check that all nodes run compatible versions")]
    Malformed,
    /// The name of the namespace is invalid.
    #[error("the name of the namespace is invalid; use ASCII letters, digits, `.`, `_` and `-`")]
    NamespaceInvalid,
    /// No service has this number.
    #[error("there is no service {0}; check that all nodes run compatible versions")]
    ServiceUnknown(u8),
    /// A newer version of the program wrote the request. Has the version of the request.
    #[error("the request has version {0}; this node reads version {VERSION}; upgrade this node")]
    VersionUnknown(u8),
}

/// A response could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResponseError {
    /// This version doesn't know the response. The request may have taken effect.
    #[error("the response is malformed; check that all nodes run compatible versions")]
    Malformed,
    /// No service could read the request. Nothing changed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{KvEventKind, Version};
    use crate::queue::QueueName;

    #[test]
    fn only_an_event_of_the_key_value_store_has_a_key() {
        let own = Namespace::default();
        let key = Bytes::from(vec![0xff; 300]);
        let event =
            KvEvent { key: key.clone(), version: Version(1), kind: KvEventKind::Deleted }.encode(&own);
        assert_eq!(KvEvent::peek(&event), Some((own.as_str().as_bytes(), &*key)));
        assert_eq!(KvEvent::peek(&event[..100]), None);
        let ready = QueueEvent::Ready(QueueName::new("jobs").expect("a name")).encode(&own);
        assert_eq!(KvEvent::peek(&ready), None);
    }
}
