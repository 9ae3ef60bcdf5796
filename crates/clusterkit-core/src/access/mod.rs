//! Access control of a cluster: its certificate authorities, roles, users and tokens.
//!
//! [`Access`] is part of the control state, so all nodes have the same. This module stores keys, certificates and
//! hashes, and never computes them.

mod permission;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use self::permission::is_name;
pub use self::permission::{CLUSTER_SERVICE, InvalidPermission, Permission, Verb};
use crate::id::StoreId;
use crate::limits::{AUTHORITIES_MAX, ROLE_ENTRIES_MAX, ROLES_MAX, TOKENS_MAX, USERS_MAX};

/// The roles that always exist. Each has its verb for all services and namespaces.
pub const BUILT_IN_ROLES: [(&str, Verb); 3] =
    [("admin", Verb::Admin), ("reader", Verb::Read), ("writer", Verb::Write)];
/// The user of the token with which a cluster was founded.
pub const FOUNDER: &str = "founder";

/// The certificate authorities, roles, users and tokens of a cluster.
///
/// Invariants:
/// - only the last authority has its key, and that authority is never retired;
/// - every role of a user exists, and so does the user of every token;
/// - `version` grows with every change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Number of changes so far.
    pub version: u64,
    /// The certificate authorities, oldest first. The last one signs the certificates of nodes.
    pub authorities: Vec<Authority>,
    /// The permissions of each role, except the [built-in roles](BUILT_IN_ROLES).
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
    /// The tokens, by their hash.
    pub tokens: BTreeMap<TokenHash, Token>,
}

/// A certificate authority (CA) of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// 1 for the first authority of a cluster, and one more for each successor.
    pub generation: u64,
    /// Common name in the certificate.
    pub name: String,
    /// The self-signed certificate, in DER.
    pub certificate: Vec<u8>,
    /// The certificate as signed by the previous authority, in DER, so that clients and nodes that know only an
    /// earlier authority accept this one. Empty for the first authority.
    pub cross_certificate: Vec<u8>,
    /// The private key, in PKCS #8. Empty once the authority has a successor.
    pub key: Secret,
    /// True if nodes no longer accept certificates of this authority.
    pub is_retired: bool,
}

/// A user of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Names of the user's roles.
    pub roles: BTreeSet<String>,
    /// Key that signs values that only this user may present, such as session names. Never changes.
    pub key: Secret,
}

/// The stored record of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Purpose of the token.
    pub purpose: TokenPurpose,
    /// Time of the creation, in milliseconds since 1970.
    pub created_at: u64,
    /// Time from which the token is refused, in milliseconds since 1970. `None` if it never expires.
    pub expires_at: Option<u64>,
}

impl Token {
    /// Returns true if the token has expired at `now`, in milliseconds since 1970.
    #[must_use]
    pub fn is_expired(&self, now: u64) -> bool {
        self.expires_at.is_some_and(|expires_at| expires_at <= now)
    }
}

/// The purpose of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenPurpose {
    /// Authenticates requests of the user with this name.
    User(String),
    /// Lets any number of nodes join.
    Join,
    /// Lets one node join. Has the data directory of that node after the first use, so that the node can ask again.
    JoinOnce(Option<StoreId>),
}

/// The SHA-256 hash of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

/// Shows the id of the token: the first 12 hexadecimal digits.
impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..6].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Bytes that never appear in logs.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A change of [`Access`]. New variants must be added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Adds the first authority, or the successor of the last one. Revokes all join tokens, because they trust the
    /// previous authority.
    AddAuthority {
        /// The authority. Refused unless its generation is the next one.
        authority: Authority,
        /// The token with which the cluster was founded, and the key of its user, the [`FOUNDER`].
        founder: Option<(TokenHash, Token, Secret)>,
    },
    /// Retires all authorities before a generation.
    RetireAuthorities {
        /// The first generation that stays.
        before: u64,
    },
    /// Creates a role, or replaces its permissions.
    SetRole {
        /// Name of the role.
        name: String,
        /// All permissions of the role.
        permissions: Vec<Permission>,
    },
    /// Deletes a role that no user has.
    DeleteRole {
        /// Name of the role.
        name: String,
    },
    /// Creates a user, or replaces the roles of an existing user, who keeps the key and the tokens.
    SetUser {
        /// Name of the user.
        name: String,
        /// The roles, and the key if the user is new.
        user: User,
    },
    /// Deletes a user and revokes the user's tokens.
    DeleteUser {
        /// Name of the user.
        name: String,
    },
    /// Adds a token, and removes the tokens that had expired when it was created.
    AddToken {
        /// Hash of the token.
        hash: TokenHash,
        /// Record of the token.
        token: Token,
    },
    /// Revokes a token.
    RevokeToken {
        /// Hash of the token.
        hash: TokenHash,
    },
    /// Checks a join token, and binds it to a node if only one node may use it.
    UseJoinToken {
        /// Hash of the token.
        hash: TokenHash,
        /// Data directory of the joining node.
        store: StoreId,
        /// Current time, in milliseconds since 1970.
        now: u64,
    },
}

/// A change of [`Access`] was refused. Nothing changed. New variants must be added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum AccessRefusal {
    /// The role is built in.
    #[error("the role {0} is built in and cannot be changed or deleted; give your own role another name")]
    BuiltInRole(String),
    /// The name of a user or role is invalid.
    #[error("invalid name of a user or role; use 1 to 64 letters, digits, `.`, `_` and `-`")]
    InvalidName,
    /// The join token is unknown, has expired, or was used by another node.
    #[error(
        "the join token is unknown, expired or used up, or was revoked, for example by a rotation of the CA; create a new one with `clusterkit token create --join`"
    )]
    JoinToken,
    /// Another authority was added in the meantime.
    #[error(
        "another rotation has just replaced the CA, so this rotation was refused; repeat it only if you need yet another CA"
    )]
    OtherAuthority,
    /// A user has the role.
    #[error("the role is still in use by the user {0}; change or delete the user first")]
    RoleInUse(String),
    /// A limit is reached.
    #[error(
        "too many entries; the limits are {ROLES_MAX} roles, {USERS_MAX} users, {TOKENS_MAX} tokens, and {ROLE_ENTRIES_MAX} permissions per role and roles per user; remove unused ones"
    )]
    TooMany,
    /// There is no role with this name.
    #[error("there is no role {0}; `clusterkit role list` shows all roles")]
    UnknownRole(String),
    /// There is no user with this name.
    #[error("there is no user {0}; `clusterkit user list` shows all users")]
    UnknownUser(String),
    /// The token of the request was revoked, or has lost its permission.
    #[error("the token was revoked or lost its permission; use the token of an administrator")]
    NoAdministrator,
}

type Outcome = Result<(), AccessRefusal>;

impl Access {
    /// Applies a change. Returns true if anything differs afterwards.
    ///
    /// # Errors
    ///
    /// Returns why the change was refused. Nothing changed.
    pub fn apply(&mut self, change: &AccessChange) -> Result<bool, AccessRefusal> {
        let mut next = self.clone();
        match change {
            AccessChange::AddAuthority { authority, founder } => {
                next.add_authority(authority)?;
                if let Some((hash, token, key)) = founder {
                    let roles = BTreeSet::from(["admin".to_string()]);
                    next.set_user(FOUNDER, &User { roles, key: key.clone() })?;
                    next.add_token(*hash, token)?;
                }
            }
            AccessChange::RetireAuthorities { before } => {
                let earlier = next.authorities.iter_mut().rev().skip(1);
                earlier.for_each(|authority| authority.is_retired |= authority.generation < *before);
            }
            AccessChange::SetRole { name, permissions } => next.set_role(name, permissions)?,
            AccessChange::DeleteRole { name } => next.delete_role(name)?,
            AccessChange::SetUser { name, user } => next.set_user(name, user)?,
            AccessChange::DeleteUser { name } => {
                next.users.remove(name).ok_or_else(|| AccessRefusal::UnknownUser(name.clone()))?;
                next.tokens
                    .retain(|_, token| !matches!(&token.purpose, TokenPurpose::User(user) if user == name));
            }
            AccessChange::AddToken { hash, token } => next.add_token(*hash, token)?,
            AccessChange::RevokeToken { hash } => drop(next.tokens.remove(hash)),
            AccessChange::UseJoinToken { hash, store, now } => {
                self.check_join_token(hash, *store, *now)?;
                if let Some(Token { purpose: TokenPurpose::JoinOnce(used_by), .. }) =
                    next.tokens.get_mut(hash)
                {
                    *used_by = Some(*store);
                }
            }
        }
        let is_changed = next != *self;
        next.version += u64::from(is_changed);
        *self = next;
        Ok(is_changed)
    }

    /// Returns the authority that signs certificates.
    #[must_use]
    pub fn authority(&self) -> Option<&Authority> {
        self.authorities.last()
    }

    /// Returns the permissions of all roles of a user.
    #[must_use]
    pub fn permissions(&self, user: &User) -> Vec<Permission> {
        let built_in = BUILT_IN_ROLES.iter().filter(|(name, _)| user.roles.contains(*name));
        let built_in = built_in.map(|(_, verb)| Permission::everywhere("*", *verb));
        built_in.chain(user.roles.iter().filter_map(|role| self.roles.get(role)).flatten().cloned()).collect()
    }

    /// Checks whether the node with the data directory `store` may join with a token.
    ///
    /// # Errors
    ///
    /// [`AccessRefusal::JoinToken`].
    pub fn check_join_token(&self, hash: &TokenHash, store: StoreId, now: u64) -> Result<(), AccessRefusal> {
        match self.tokens.get(hash).filter(|token| !token.is_expired(now)).map(|token| &token.purpose) {
            Some(TokenPurpose::Join) => Ok(()),
            Some(TokenPurpose::JoinOnce(used_by)) if used_by.is_none_or(|user| user == store) => Ok(()),
            _ => Err(AccessRefusal::JoinToken),
        }
    }

    /// Checks that a token exists, and that its user may administer the cluster.
    ///
    /// # Errors
    ///
    /// [`AccessRefusal::NoAdministrator`].
    pub fn check_administrator(&self, hash: &TokenHash) -> Result<(), AccessRefusal> {
        let user = match self.tokens.get(hash).map(|token| &token.purpose) {
            Some(TokenPurpose::User(name)) => self.users.get(name),
            _ => None,
        };
        let mut permissions = user.into_iter().flat_map(|user| self.permissions(user));
        let is_allowed = permissions.any(|permission| permission.allows(CLUSTER_SERVICE, "", Verb::Admin));
        if is_allowed { Ok(()) } else { Err(AccessRefusal::NoAdministrator) }
    }

    fn add_authority(&mut self, authority: &Authority) -> Outcome {
        if authority.generation != self.authority().map_or(0, |last| last.generation) + 1 {
            return Err(AccessRefusal::OtherAuthority);
        }
        self.authorities.iter_mut().for_each(|earlier| earlier.key = Secret::default());
        self.authorities.push(Authority { is_retired: false, ..authority.clone() });
        self.authorities.drain(..self.authorities.len().saturating_sub(AUTHORITIES_MAX));
        self.tokens.retain(|_, token| matches!(token.purpose, TokenPurpose::User(_)));
        Ok(())
    }

    fn set_role(&mut self, name: &str, permissions: &[Permission]) -> Outcome {
        check_role_name(name)?;
        self.roles.insert(name.to_string(), permissions.to_vec());
        check_count(permissions.len(), ROLE_ENTRIES_MAX).and(check_count(self.roles.len(), ROLES_MAX))
    }

    fn delete_role(&mut self, name: &str) -> Outcome {
        check_role_name(name)?;
        if let Some((user, _)) = self.users.iter().find(|(_, user)| user.roles.contains(name)) {
            return Err(AccessRefusal::RoleInUse(user.clone()));
        }
        self.roles.remove(name).map(drop).ok_or_else(|| AccessRefusal::UnknownRole(name.to_string()))
    }

    fn set_user(&mut self, name: &str, user: &User) -> Outcome {
        if !is_name(name) || !user.roles.iter().all(|role| is_name(role)) {
            return Err(AccessRefusal::InvalidName);
        }
        if let Some(role) =
            user.roles.iter().find(|role| !is_built_in(role) && !self.roles.contains_key(*role))
        {
            return Err(AccessRefusal::UnknownRole(role.clone()));
        }
        self.users.entry(name.to_string()).or_insert_with(|| user.clone()).roles.clone_from(&user.roles);
        check_count(user.roles.len(), ROLE_ENTRIES_MAX).and(check_count(self.users.len(), USERS_MAX))
    }

    fn add_token(&mut self, hash: TokenHash, token: &Token) -> Outcome {
        if let TokenPurpose::User(user) = &token.purpose
            && !self.users.contains_key(user)
        {
            return Err(AccessRefusal::UnknownUser(user.clone()));
        }
        self.tokens.retain(|_, other| !other.is_expired(token.created_at));
        self.tokens.entry(hash).or_insert_with(|| token.clone());
        check_count(self.tokens.len(), TOKENS_MAX)
    }
}

fn is_built_in(role: &str) -> bool {
    BUILT_IN_ROLES.iter().any(|(name, _)| *name == role)
}

fn check_role_name(name: &str) -> Outcome {
    if is_built_in(name) {
        return Err(AccessRefusal::BuiltInRole(name.to_string()));
    }
    if is_name(name) { Ok(()) } else { Err(AccessRefusal::InvalidName) }
}

fn check_count(count: usize, count_max: usize) -> Outcome {
    if count <= count_max { Ok(()) } else { Err(AccessRefusal::TooMany) }
}

#[cfg(test)]
mod tests;
