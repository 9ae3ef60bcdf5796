//! Permissions: the operations that a role allows.

use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limits::ACCESS_NAME_BYTES_MAX;

/// The service of permissions for the cluster itself: its status, its nodes, its users and its certificates.
pub const CLUSTER_SERVICE: &str = "cluster";

/// How much a permission allows. Each verb includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Verb {
    /// Reads data or status.
    Read,
    /// Changes data.
    Write,
    /// Changes settings.
    Admin,
}

/// Allows a verb in some namespaces of a service. Written as `service:namespace:verb`, as in `kv:team-*:write`.
///
/// The service is a name, or `*` for all services. The namespace is a name, or a prefix followed by `*`. The
/// [cluster itself](CLUSTER_SERVICE) has no namespaces, so only the namespace `*` includes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Permission {
    service: String,
    namespace: String,
    verb: Verb,
}

impl Permission {
    /// Returns the permission for `verb` in all namespaces of `service`, which may be `*`.
    #[must_use]
    pub fn everywhere(service: &str, verb: Verb) -> Self {
        Self { service: service.to_string(), namespace: "*".to_string(), verb }
    }

    /// Returns true if this permission allows `verb` in a namespace of a service. Pass an empty namespace for the
    /// cluster itself.
    #[must_use]
    pub fn allows(&self, service: &str, namespace: &str, verb: Verb) -> bool {
        let has_namespace = match self.namespace.strip_suffix('*') {
            Some(prefix) => namespace.starts_with(prefix),
            None => namespace == self.namespace,
        };
        verb <= self.verb && (self.service == "*" || self.service == service) && has_namespace
    }

    /// Returns true if this permission allows everything that `other` allows.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.allows(&other.service, &other.namespace, other.verb)
    }

    /// Returns the service, or `*`.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Returns the verb.
    #[must_use]
    pub fn verb(&self) -> Verb {
        self.verb
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.service, self.namespace, self.verb)
    }
}

impl FromStr for Permission {
    type Err = InvalidPermission;

    fn from_str(text: &str) -> Result<Self, InvalidPermission> {
        let (service, rest) = text.split_once(':').ok_or(InvalidPermission)?;
        let (namespace, verb) = rest.split_once(':').ok_or(InvalidPermission)?;
        let verb = match verb {
            "read" => Verb::Read,
            "write" => Verb::Write,
            "admin" => Verb::Admin,
            _ => return Err(InvalidPermission),
        };
        let has_namespace = namespace == "*"
            || (service != CLUSTER_SERVICE && is_name(namespace.strip_suffix('*').unwrap_or(namespace)));
        if !has_namespace || !(service == "*" || is_name(service)) {
            return Err(InvalidPermission);
        }
        Ok(Self { service: service.to_string(), namespace: namespace.to_string(), verb })
    }
}

/// The text is not a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a permission; use service:namespace:verb, as in kv:team-*:write, where the namespace is a name, a prefix \
     followed by *, or * (only * for the service cluster), and the verb is read, write or admin"
)]
pub struct InvalidPermission;

/// Returns true if `name` can be the name of a user, a role, a service or a namespace.
pub(super) fn is_name(name: &str) -> bool {
    (1..=ACCESS_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
