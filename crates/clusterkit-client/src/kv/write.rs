//! Writes of single keys.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_api::kv::json::KvWritten;
use clusterkit_api::text::{Query, from_base64, key_path};
use clusterkit_api::time::format_duration;
use hyper::Method;
use hyper::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::{Kv, Version, checked_key};
use crate::error::Error;
use crate::limits::VALUE_BYTES_MAX;
use crate::net::{Call, CallKind, CallTarget};
use crate::options::Ack;
use crate::wire::optional;

/// Options of [`Kv::put_with`]. By default the entry doesn't expire, and is written unconditionally.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutOptions {
    /// Time to live of the entry, in whole milliseconds. `None` if the entry doesn't expire, or keeps its
    /// expiry because of `keep_ttl`.
    pub ttl: Option<Duration>,
    /// If true, the entry keeps its previous expiry. Can't be combined with `ttl`.
    pub keep_ttl: bool,
    /// Condition for the write. If it doesn't hold, nothing is written.
    pub condition: PutCondition,
    /// When the write is acknowledged. `None` for the setting of the [`Kv`].
    pub ack: Option<Ack>,
}

/// The condition of a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PutCondition {
    /// No condition.
    #[default]
    Any,
    /// The key exists, with any version.
    Exists,
    /// The key doesn't exist.
    Missing,
    /// The key has this version.
    Version(Version),
}

impl PutOptions {
    /// Sets the time to live of the entry.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Keeps the previous expiry of the entry.
    #[must_use]
    pub fn keep_ttl(mut self) -> Self {
        self.keep_ttl = true;
        self
    }

    /// Writes only if `condition` holds.
    #[must_use]
    pub fn condition(mut self, condition: PutCondition) -> Self {
        self.condition = condition;
        self
    }

    /// Sets when the write is acknowledged.
    #[must_use]
    pub fn ack(mut self, ack: Ack) -> Self {
        self.ack = Some(ack);
        self
    }
}

impl Kv {
    /// Sets the value of `key`, and returns the new version. Replaces an existing value, and removes its
    /// expiry.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Version, Error> {
        self.put_with(key, value, &PutOptions::default()).await
    }

    /// Sets the value of `key` with options, and returns the new version.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. Also:
    ///
    /// - [`Error::AlreadyExists`]: the condition is [`PutCondition::Missing`], but the key exists.
    /// - [`Error::VersionMismatch`]: any other condition doesn't hold.
    /// - [`Error::InvalidArgument`]: both `ttl` and `keep_ttl` are set.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &PutOptions,
    ) -> Result<Version, Error> {
        if options.keep_ttl && options.ttl.is_some() {
            return Err(Error::invalid("`ttl` and `keep_ttl` are both set; use only one of them"));
        }
        let query = self.write_query(options.ack).option("ttl", options.ttl.map(format_duration));
        let query = query.flag("keep_ttl", options.keep_ttl);
        let mut call = self.write_call(Method::PUT, key.as_ref(), "", &query)?;
        call.body = checked_value(value.into())?;
        call.headers.extend(options.condition.header());
        self.scope.run(&call).await?.done()?.version()
    }

    /// Sets the value of `key`, and returns the old value. `None` if the key didn't exist. Removes the expiry.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. [`Error::TooLarge`] also if the old value is larger than 16 KiB.
    pub async fn getset(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        let mut call = self.write_call(Method::POST, key.as_ref(), "/getset", &self.write_query(None))?;
        call.body = checked_value(value.into())?;
        self.written(&call, |written| optional(written.old_value_base64, from_base64)).await
    }

    /// Sets the value of `key` without waiting for replication. The write may be lost if the leader fails. It
    /// isn't retried if it may have arrived. Until the write is committed, only a session read of this single key is
    /// sure to reflect it.
    pub async fn put_unconfirmed(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        let query = self.scope.query().set("ack", "leader").option("ttl", ttl.map(format_duration));
        let mut call = self.write_call(Method::PUT, key.as_ref(), "", &query)?;
        call.kind = CallKind::Unnumbered;
        call.body = checked_value(value.into())?;
        self.scope.run(&call).await?.done().map(drop)
    }

    /// Sets the value of `key` if it still has this version, and returns the new version.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. Also [`Error::VersionMismatch`] if the key has another version or doesn't exist.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        version: Version,
        value: impl Into<Bytes>,
    ) -> Result<Version, Error> {
        let options = PutOptions::default().condition(PutCondition::Version(version));
        self.put_with(key, value, &options).await
    }

    /// Deletes `key`. Returns true if it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.delete_on(key.as_ref(), PutCondition::Any).await
    }

    /// Deletes `key` if it still has this version.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. Also [`Error::VersionMismatch`] if the key has another version or doesn't exist.
    pub async fn delete_version(&self, key: impl AsRef<[u8]>, version: Version) -> Result<(), Error> {
        self.delete_on(key.as_ref(), PutCondition::Version(version)).await.map(drop)
    }

    async fn delete_on(&self, key: &[u8], condition: PutCondition) -> Result<bool, Error> {
        let mut call = self.write_call(Method::DELETE, key, "", &self.write_query(None))?;
        call.headers.extend(condition.header());
        self.written(&call, |written| written.existed).await
    }

    /// Adds `by` to the number at `key`, and returns the result. A missing key counts as 0. The number is
    /// stored as decimal text.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. Also [`Error::NotANumber`] if the value isn't a number, and [`Error::NumberOverflow`] if
    /// the result is out of the range of an `i64`.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.add(key.as_ref(), "/incr", by).await
    }

    /// Subtracts `by` from the number at `key`, and returns the result. A missing key counts as 0. The number
    /// is stored as decimal text.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. Also [`Error::NotANumber`] if the value isn't a number, and [`Error::NumberOverflow`] if
    /// the result is out of the range of an `i64`.
    pub async fn decr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.add(key.as_ref(), "/decr", by).await
    }

    async fn add(&self, key: &[u8], verb: &str, by: i64) -> Result<i64, Error> {
        let query = self.write_query(None).set("by", by);
        let call = self.write_call(Method::POST, key, verb, &query)?;
        self.written(&call, |written| written.number).await
    }

    /// Appends bytes to the value of `key`, and returns the new size in bytes. A missing key counts as empty.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. [`Error::TooLarge`] also if the resulting value would exceed the limit.
    pub async fn append(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<u64, Error> {
        let mut call = self.write_call(Method::POST, key.as_ref(), "/append", &self.write_query(None))?;
        call.body = checked_value(value.into())?;
        self.written(&call, |written| written.value_bytes.map(Into::into)).await
    }

    /// Sets the time to live of `key`. Returns false if the key doesn't exist.
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        let query = self.write_query(None).set("ttl", format_duration(ttl));
        let call = self.write_call(Method::POST, key.as_ref(), "/expire", &query)?;
        Ok(self.scope.run(&call).await?.unless_missing().is_some())
    }

    /// Removes the expiry of `key`. Returns false if the key had no expiry or doesn't exist.
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let call = self.write_call(Method::POST, key.as_ref(), "/persist", &self.write_query(None))?;
        let Some(reply) = self.scope.run(&call).await?.unless_missing() else { return Ok(false) };
        reply.json::<KvWritten>()?.changed.ok_or_else(|| reply.malformed())
    }

    pub(super) fn write_query(&self, ack: Option<Ack>) -> Query {
        let ack = match ack.unwrap_or(self.ack) {
            Ack::All => Some("all"),
            Ack::InSync => None,
        };
        self.scope.query().option("ack", ack)
    }

    fn write_call(&self, method: Method, key: &[u8], verb: &str, query: &Query) -> Result<Call, Error> {
        let path = key_path(checked_key(key)?) + verb;
        Ok(self.scope.call(method, query.after(&path), CallKind::Write, CallTarget::key(key)))
    }
}

impl PutCondition {
    fn header(self) -> Option<(HeaderName, String)> {
        match self {
            Self::Any => None,
            Self::Exists => Some((IF_MATCH, "*".to_owned())),
            Self::Missing => Some((IF_NONE_MATCH, "*".to_owned())),
            Self::Version(version) => Some((IF_MATCH, format!("\"{}\"", version.0))),
        }
    }
}

pub(super) fn checked_value(value: Bytes) -> Result<Bytes, Error> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(Error::too_large("the value exceeds 4 MiB; split the value across several keys"));
    }
    Ok(value)
}
