//! The sender of a request, and the sender's permissions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use clusterkit_core::access::{CLUSTER_SERVICE, Permission, TokenHash, Verb};
use clusterkit_core::text::without_secrets;
use ring::hmac;
use tokio_util::sync::CancellationToken;

use crate::net::{Clock, SystemClock};

/// Target of the log lines about administrative changes and denied requests.
pub const AUDIT_LOG: &str = "clusterkit::audit";
/// Maximum number of denials that are logged per second, so that strangers can't fill the disk.
const DENIALS_PER_SECOND_MAX: u64 = 20;

/// The sender of a request. Handlers of the public port find it in the extensions of the request.
///
/// The default is an anonymous sender without any permission.
#[derive(Debug, Clone, Default)]
pub struct Principal(pub(crate) PrincipalKind);

#[derive(Debug, Clone, Default)]
#[cfg_attr(not(feature = "http"), allow(dead_code, reason = "requests arrive at the public port"))]
pub(crate) enum PrincipalKind {
    #[default]
    Stranger,
    /// A process on the same machine, or anyone if the node is insecure.
    Trusted,
    /// A node of the cluster, by its id.
    Node(Arc<str>),
    User(Arc<TokenUser>),
}

/// The user of a token.
#[derive(Debug)]
pub(crate) struct TokenUser {
    pub(crate) name: String,
    pub(crate) token: TokenHash,
    pub(crate) permissions: Vec<Permission>,
    pub(crate) key: hmac::Key,
    pub(crate) expires_at: Option<u64>,
    /// Cancelled when the token is revoked or expires, or the user loses a permission.
    pub(crate) revoked: CancellationToken,
}

/// A principal lacks a permission. Nothing was done, and a retry doesn't help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{principal} lacks the permission {permission}; ask an administrator for a role that has it")]
pub struct Denied {
    principal: String,
    permission: String,
}

impl Principal {
    /// Checks that the principal may do something in a namespace of a service. The namespace of the
    /// [cluster itself](CLUSTER_SERVICE) is empty. `action` names the request in the [audit log](AUDIT_LOG), which gets
    /// denials, and everything that needs [`Verb::Admin`].
    ///
    /// # Errors
    ///
    /// The principal lacks the permission.
    pub fn authorize(
        &self,
        service: &str,
        namespace: &str,
        verb: Verb,
        action: impl fmt::Display,
    ) -> Result<(), Denied> {
        if !self.has_permission(service, namespace, verb) {
            let namespace = if namespace.is_empty() { "*" } else { namespace };
            return Err(self.deny(format!("{service}:{namespace}:{verb}"), &action));
        }
        if verb == Verb::Admin {
            let (action, namespace) = (without_secrets(&action.to_string()), without_secrets(namespace));
            tracing::info!(target: AUDIT_LOG, principal = %self, %action, namespace, "allowed");
        }
        Ok(())
    }

    /// Checks that the principal may write data in at least one namespace of one service.
    ///
    /// # Errors
    ///
    /// The principal may not write anywhere.
    pub fn authorize_any_write(&self, action: impl fmt::Display) -> Result<(), Denied> {
        let allows_writes = |permission: &Permission| {
            permission.verb() >= Verb::Write && permission.service() != CLUSTER_SERVICE
        };
        match &self.0 {
            PrincipalKind::Trusted => Ok(()),
            PrincipalKind::User(user) if user.permissions.iter().any(allows_writes) => Ok(()),
            _ => Err(self.deny("to write".to_owned(), &action)),
        }
    }

    /// Returns a signature of `bytes` that only requests of the same user get, on any node and with any token. Use it for
    /// ids that other users could guess. `None` if the principal isn't a user.
    #[must_use]
    pub fn signature(&self, bytes: &[u8]) -> Option<u64> {
        let PrincipalKind::User(user) = &self.0 else { return None };
        hmac::sign(&user.key, bytes).as_ref().first_chunk().copied().map(u64::from_le_bytes)
    }

    #[cfg(feature = "http")]
    pub(crate) fn token(&self) -> Option<TokenHash> {
        if let PrincipalKind::User(user) = &self.0 { Some(user.token) } else { None }
    }

    fn has_permission(&self, service: &str, namespace: &str, verb: Verb) -> bool {
        match &self.0 {
            PrincipalKind::Stranger => false,
            PrincipalKind::Trusted => true,
            PrincipalKind::Node(_) => (service, verb) == (CLUSTER_SERVICE, Verb::Read),
            PrincipalKind::User(user) => {
                user.permissions.iter().any(|it| it.allows(service, namespace, verb))
            }
        }
    }

    fn deny(&self, permission: String, action: &dyn fmt::Display) -> Denied {
        log_denial(self, action, &format_args!("lacks the permission {permission}"));
        Denied { principal: self.to_string(), permission }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            PrincipalKind::Stranger => f.write_str("a stranger"),
            PrincipalKind::Trusted => f.write_str("a trusted connection"),
            PrincipalKind::Node(node) => write!(f, "node {node}"),
            PrincipalKind::User(user) => write!(f, "user {} (token {})", user.name, user.token),
        }
    }
}

/// Writes a denial to the audit log, unless there have been too many in this second. The next line counts those.
pub(crate) fn log_denial(principal: &dyn fmt::Display, action: &dyn fmt::Display, reason: &dyn fmt::Display) {
    static SECOND: AtomicU64 = AtomicU64::new(0);
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let second = SystemClock.now().elapsed().as_secs();
    let earlier =
        if SECOND.swap(second, Ordering::Relaxed) == second { 0 } else { COUNT.swap(0, Ordering::Relaxed) };
    if COUNT.fetch_add(1, Ordering::Relaxed) < DENIALS_PER_SECOND_MAX {
        let omitted = earlier.saturating_sub(DENIALS_PER_SECOND_MAX);
        let [principal, action, reason] =
            [principal, action, reason].map(|it| without_secrets(&it.to_string()));
        tracing::warn!(target: AUDIT_LOG, %principal, %action, %reason, omitted, "denied");
    }
}
