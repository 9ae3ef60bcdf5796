//! The users of all valid tokens, prepared so that a request costs one hash and one lookup.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::access::{Access, Permission, TokenHash, TokenPurpose};
use ring::hmac;
use tokio_util::sync::CancellationToken;

use super::principal::TokenUser;

/// One version of the cluster's [`Access`], as this node has adopted it.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    pub(crate) access: Arc<Access>,
    pub(crate) users: BTreeMap<TokenHash, Arc<TokenUser>>,
}

impl Directory {
    /// Returns the directory of `access` at the time `now`. Ends the requests of tokens that allow less than in this one.
    pub(crate) fn succeed(&self, access: Arc<Access>, now: u64) -> Self {
        let mut users = BTreeMap::new();
        for (hash, token) in access.tokens.iter().filter(|(_, token)| !token.is_expired(now)) {
            let TokenPurpose::User(name) = &token.purpose else { continue };
            let Some(user) = access.users.get(name) else { continue };
            let permissions = access.permissions(user);
            let kept = self.users.get(hash).filter(|old| includes(&permissions, &old.permissions));
            let user = TokenUser {
                name: name.clone(),
                token: *hash,
                key: hmac::Key::new(hmac::HMAC_SHA256, &user.key.0),
                expires_at: token.expires_at,
                revoked: kept.map_or_else(CancellationToken::new, |old| old.revoked.clone()),
                permissions,
            };
            users.insert(*hash, Arc::new(user));
        }
        for (hash, old) in &self.users {
            if users.get(hash).is_none_or(|new| !includes(&new.permissions, &old.permissions)) {
                old.revoked.cancel();
            }
        }
        Self { access, users }
    }

    /// Returns when the next token expires, in milliseconds since 1970.
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        self.users.values().filter_map(|user| user.expires_at).min()
    }
}

fn includes(new: &[Permission], old: &[Permission]) -> bool {
    old.iter().all(|old| new.iter().any(|new| new.includes(old)))
}
