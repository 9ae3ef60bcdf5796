//! The JSON bodies of the routes for roles, users, tokens and the certificate authority.

use serde::{Deserialize, Serialize};
#[cfg(feature = "openapi")]
use utoipa::ToSchema;

/// A named set of permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Role {
    /// Name of the role.
    pub name: String,
    /// Permissions as `service:namespace:verb`.
    pub permissions: Vec<String>,
    /// True if the role always exists and can't be changed.
    pub built_in: bool,
}

/// All roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct RoleList {
    /// The built-in roles, then the others by name.
    pub items: Vec<Role>,
}

/// The new permissions of a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RolePermissions {
    /// At most 32 permissions as `service:namespace:verb`, as in `kv:team-*:write`.
    pub permissions: Vec<String>,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct UserInfo {
    /// Name of the user.
    pub name: String,
    /// Names of the user's roles.
    pub roles: Vec<String>,
}

/// All users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct UserList {
    /// The users, by name.
    pub items: Vec<UserInfo>,
}

/// The new roles of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserRoles {
    /// Names of at most 32 existing roles.
    pub roles: Vec<String>,
}

/// The purpose of a token.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TokenKind {
    /// Authenticates the requests of a user.
    #[default]
    User,
    /// Lets any number of nodes join.
    Join,
    /// Lets one node join.
    JoinOnce,
}

/// A request for a token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct NewToken {
    /// Purpose of the token. Default `user`.
    pub kind: TokenKind,
    /// Name of an existing user, for the kind `user`.
    pub user: Option<String>,
    /// Lifetime, as in `720h`. Default: one hour for join tokens, unlimited for users.
    pub ttl: Option<String>,
}

/// A token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct TokenInfo {
    /// Id of the token: the first 12 hexadecimal digits of its SHA-256 hash.
    pub id: String,
    /// Purpose of the token.
    pub kind: TokenKind,
    /// Name of the user, for the kind `user`.
    pub user: Option<String>,
    /// Time of the creation (RFC 3339).
    pub created_at: String,
    /// Time from which the token is refused (RFC 3339). Null if it never expires.
    pub expires_at: Option<String>,
}

/// All tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct TokenList {
    /// The tokens, oldest first.
    pub items: Vec<TokenInfo>,
}

/// A new token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct CreatedToken {
    /// The secret text of the token.
    pub token: String,
    /// Id, purpose and lifetime of the token.
    pub info: TokenInfo,
    /// Access key of the token, for clients that use AWS Signature Version 4. Null for join tokens.
    pub access_key: Option<AccessKey>,
}

/// A key for AWS Signature Version 4. It has the permissions and the lifetime of its token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct AccessKey {
    /// The value for `AWS_ACCESS_KEY_ID`.
    pub id: String,
    /// The value for `AWS_SECRET_ACCESS_KEY`.
    pub secret: String,
}

/// Doesn't show the secret.
impl std::fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AccessKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Doesn't show the secret.
impl std::fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreatedToken").field("info", &self.info).finish_non_exhaustive()
    }
}

/// The certificate authority (CA) of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct CertificateAuthority {
    /// Generation of the CA. Starts at 1 and grows by one with each rotation.
    pub generation: u64,
    /// Certificate of the CA in PEM format, which clients need to verify nodes.
    pub certificate: String,
}

/// A request to replace the CA.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RotateAuthority {
    /// True to retire the previous CA even if some nodes don't use the new one. These nodes need a join token afterwards.
    pub force: bool,
}
