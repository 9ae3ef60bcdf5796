//! The API of the key-value store.

mod many;
mod scan;
mod watch;
mod write;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clusterkit_api::kv::json::{KvTtl, KvWritten};
use clusterkit_api::text::key_path;
use clusterkit_api::time::parse_duration;
use hyper::Method;

use crate::client::Client;
use crate::error::Error;
use crate::limits::KEY_BYTES_MAX;
use crate::net::{Call, CallKind, CallTarget};
use crate::options::{Ack, Read};
use crate::scope::Scope;
use crate::token::Token;

pub use scan::{Scan, ScanEntry};
pub use watch::{Watch, WatchEvent};
pub use write::{PutCondition, PutOptions};

/// The version of an entry. Each change of the entry gives it a higher version. Versions of different keys
/// can't be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

/// A value with its version and expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The value.
    pub value: Bytes,
    /// The version of the entry, for [`Kv::compare_and_set`] and [`Kv::delete_version`].
    pub version: Version,
    /// When the entry expires, by the clocks of the nodes. `None` if it doesn't expire.
    pub expires_at: Option<SystemTime>,
}

/// The remaining time to live of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ttl {
    /// The key expires after this time.
    Expires(Duration),
    /// The key doesn't exist.
    Missing,
    /// The key exists and doesn't expire.
    Never,
}

/// The key-value store, limited to one namespace. Returned by [`Client::kv`]. Cheap to clone.
///
/// A key has 1 to [`KEY_BYTES_MAX`] bytes. Keys with the same text between `{` and `}`, such as
/// `{user1}.name` and `{user1}.mail`, are in the same partition.
///
/// Every call can fail with [`Error::Unavailable`], [`Error::Overloaded`], [`Error::Denied`],
/// [`Error::Protocol`], and [`Error::TooLarge`] for a key or value above its limit. Writes can also fail with
/// [`Error::NoSpace`] and [`Error::OutcomeUnknown`]. A failed write may have taken effect only after
/// `OutcomeUnknown` and `Protocol`.
#[derive(Debug, Clone)]
pub struct Kv {
    scope: Scope,
    read: Read,
    ack: Ack,
}

impl Kv {
    pub(crate) fn new(client: Client) -> Self {
        Self { scope: Scope::new(client), read: Read::default(), ack: Ack::default() }
    }

    /// Returns the keys of another namespace, with the same settings.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] unless the name has 1 to 64 letters, digits, `.`, `_` and `-`.
    pub fn namespace(&self, name: &str) -> Result<Self, Error> {
        Ok(Self { scope: self.scope.namespace(name)?, ..self.clone() })
    }

    /// Sets the maximum duration of each call, including retries. The default is
    /// [`Options::deadline`](crate::Options::deadline()).
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.scope.deadline = deadline;
        self
    }

    /// Sets how recent the results of reads are. The default is [`Read::Linearizable`].
    #[must_use]
    pub fn read(mut self, read: Read) -> Self {
        self.read = read;
        self
    }

    /// Sets when writes are acknowledged. The default is [`Ack::InSync`].
    #[must_use]
    pub fn ack(mut self, ack: Ack) -> Self {
        self.ack = ack;
        self
    }

    /// Returns a token for everything that this client and its clones have written and read so far. Another
    /// client that reads with [`Read::After`] and this token sees at least as much. Events of watches don't count.
    #[must_use]
    pub fn token(&self) -> Token {
        self.scope.client.shared.token()
    }

    /// Returns the value of `key`. `None` if the key doesn't exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        let call = self.read_call(Method::GET, key.as_ref(), "")?;
        let Some(reply) = self.scope.run(&call).await?.unless_missing() else { return Ok(None) };
        let (version, expires_at) = (reply.version()?, reply.expires_at()?);
        Ok(Some(Entry { value: reply.response.into_body(), version, expires_at }))
    }

    /// Returns true if `key` exists.
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let call = self.read_call(Method::HEAD, key.as_ref(), "")?;
        let Some(reply) = self.scope.run(&call).await?.unless_missing() else { return Ok(false) };
        // A response without a version comes from another route, because a proxy has changed the path.
        reply.version().map(|_| true)
    }

    /// Returns the remaining time to live of `key`.
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, Error> {
        let call = self.read_call(Method::GET, key.as_ref(), "/ttl")?;
        let Some(reply) = self.scope.run(&call).await?.unless_missing() else {
            return Ok(Ttl::Missing);
        };
        let Some(ttl) = reply.json::<KvTtl>()?.ttl else { return Ok(Ttl::Never) };
        parse_duration(&ttl).map(Ttl::Expires).ok_or_else(|| reply.malformed())
    }

    fn read_call(&self, method: Method, key: &[u8], noun: &str) -> Result<Call, Error> {
        let path = key_path(checked_key(key)?) + noun;
        let kind = CallKind::Read(self.read.clone());
        Ok(self.scope.call(method, self.scope.query().after(&path), kind, CallTarget::key(key)))
    }

    /// Executes a write and returns one field of its result.
    async fn written<T>(&self, call: &Call, field: impl FnOnce(KvWritten) -> Option<T>) -> Result<T, Error> {
        let reply = self.scope.run(call).await?.done()?;
        field(reply.json()?).ok_or_else(|| reply.malformed())
    }
}

fn checked_key(key: &[u8]) -> Result<&[u8], Error> {
    match key.len() {
        0 => Err(Error::invalid("the key is empty; use at least one byte")),
        1..=KEY_BYTES_MAX => Ok(key),
        _ => Err(Error::too_large("the key exceeds 4 KiB; use a shorter key")),
    }
}
