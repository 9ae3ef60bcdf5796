//! The users of all valid tokens, prepared so that a request costs one hash and one lookup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clusterkit_core::access::{Access, Permission, TokenHash, TokenPurpose};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::hash_token;
use super::principal::TokenUser;
use crate::node::message;

/// One version of the cluster's [`Access`], as this node has adopted it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory {
    pub(crate) access: Arc<Access>,
    pub(crate) users: BTreeMap<TokenHash, Arc<TokenUser>>,
    /// A version after `access`, which this node has heard of but not adopted. `users` lacks the tokens that differ in that version.
    pub(crate) missed: Option<ValidTokens>,
}

/// The valid tokens in one version of [`Access`]. Contains no secrets, because removed nodes can ask for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ValidTokens {
    version: u64,
    fingerprints: BTreeSet<TokenHash>,
}

impl ValidTokens {
    /// Includes expired tokens, because the clock of this node may be wrong.
    pub(crate) fn of(access: &Arc<Access>) -> Self {
        let users = Directory::default().succeed(Arc::clone(access), 0).users;
        Self { version: access.version, fingerprints: users.values().map(|user| fingerprint(user)).collect() }
    }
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
        let mut next = Self { access, users, missed: None };
        if let Some(missed) = &self.missed {
            next.restrict(missed.clone());
        }
        next
    }

    /// Returns the latest version of [`Access`] that this node has heard of.
    pub(crate) fn latest_version(&self) -> u64 {
        self.missed.as_ref().map_or(self.access.version, |missed| missed.version)
    }

    /// Returns the tokens of the latest version, if that version is after `version`.
    pub(crate) fn tokens_after(&self, version: u64) -> Option<ValidTokens> {
        (self.latest_version() > version)
            .then(|| self.missed.clone().unwrap_or_else(|| ValidTokens::of(&self.access)))
    }

    /// Undoes [`Self::restrict`], because the controller has confirmed that `access` is the latest version.
    pub(crate) fn confirm(&mut self, now: u64) {
        self.missed = None;
        *self = self.succeed(Arc::clone(&self.access), now);
    }

    /// Removes the tokens that a later version has revoked or changed, and ends their requests.
    pub(crate) fn restrict(&mut self, valid: ValidTokens) {
        if valid.version > self.latest_version() {
            for (_, user) in
                self.users.extract_if(.., |_, user| !valid.fingerprints.contains(&fingerprint(user)))
            {
                user.revoked.cancel();
            }
            self.missed = Some(valid);
        }
    }

    /// Returns when the next token expires, in milliseconds since 1970.
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        self.users.values().filter_map(|user| user.expires_at).min()
    }
}

/// Returns a hash of a token and its permissions.
fn fingerprint(user: &TokenUser) -> TokenHash {
    hash_token(&message::encode(&(user.token, &user.permissions)))
}

fn includes(new: &[Permission], old: &[Permission]) -> bool {
    old.iter().all(|old| new.iter().any(|new| new.includes(old)))
}

#[cfg(test)]
mod tests {
    use clusterkit_core::access::{Secret, Token, User};

    use super::*;

    const EXPIRES_AT: u64 = 100;

    /// Returns a directory with one token.
    fn directory(version: u64, now: u64) -> Directory {
        let user = User { roles: ["admin".to_owned()].into(), key: Secret(vec![1]) };
        let token = Token {
            purpose: TokenPurpose::User("ann".to_owned()),
            created_at: 0,
            expires_at: Some(EXPIRES_AT),
        };
        let (users, tokens) = ([("ann".to_owned(), user)].into(), [(hash_token(b"a"), token)].into());
        Directory::default().succeed(Arc::new(Access { version, users, tokens, ..Access::default() }), now)
    }

    #[test]
    fn the_clock_of_another_node_revokes_no_token() {
        let mut own = directory(1, 0);
        own.restrict(directory(2, EXPIRES_AT + 1).tokens_after(1).unwrap());
        assert_eq!((own.latest_version(), own.users.len()), (2, 1));
    }

    #[test]
    fn a_restriction_ends_requests_and_outlasts_older_versions_until_it_is_refuted() {
        let mut own = directory(1, 0);
        let revoked = own.users[&hash_token(b"a")].revoked.clone();
        own.restrict(ValidTokens { version: 9, fingerprints: BTreeSet::new() });
        let mut own = own.succeed(directory(2, 0).access, 0);
        assert!(revoked.is_cancelled() && own.users.is_empty());
        own.confirm(0);
        assert_eq!((own.latest_version(), own.users.len()), (2, 1));
    }
}
