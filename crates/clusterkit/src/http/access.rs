//! Routes for roles, users, tokens and the certificate authority.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use clusterkit_api::access::{
    AccessKey, CertificateAuthority, CreatedToken, NewToken, Role, RoleList, RolePermissions,
    RotateAuthority, TokenInfo, TokenKind, TokenList, UserInfo, UserList, UserRoles,
};
use clusterkit_api::cluster::Changed;
use clusterkit_api::time::{parse_duration, rfc3339};
use clusterkit_core::access::{
    Access, AccessChange, Authority, BUILT_IN_ROLES, Permission, Token, TokenHash, TokenPurpose, User, Verb,
};
use clusterkit_core::replica::LogTime;
use clusterkit_core::text::without_secrets;
use ring::hmac;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::auth::unconfirmed;
use super::limits::{JOIN_TOKEN_LIFETIME, ROTATION_TIMEOUT};
use super::request::Body;
use super::{Api, Endpoint, JsonResult, Problem, Requirement, code, signature};
use crate::error::ChangeError;
use crate::net::millis;
use crate::security::{
    AUDIT_LOG, CertificateError, Principal, create_authority, hash_token, new_token, pem, random_secret,
};

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    let endpoints = [
        Endpoint::get("/v1/roles", roles).summary("Lists the roles.").json::<RoleList>("All roles."),
        Endpoint::put("/v1/roles/{name}", set_role)
            .summary("Creates a role, or replaces its permissions.")
            .body::<RolePermissions>()
            .json::<Changed>("The role has these permissions.")
            .changes(&[code::INVALID_VALUE]),
        Endpoint::delete("/v1/roles/{name}", delete_role)
            .summary("Deletes a role that no user has.")
            .json::<Changed>("The role is deleted.")
            .changes(&[code::INVALID_VALUE]),
        Endpoint::get("/v1/users", users).summary("Lists the users.").json::<UserList>("All users."),
        Endpoint::put("/v1/users/{name}", set_user)
            .summary("Creates a user, or replaces the roles of a user.")
            .body::<UserRoles>()
            .json::<Changed>("The user has these roles.")
            .changes(&[code::INVALID_VALUE]),
        Endpoint::delete("/v1/users/{name}", delete_user)
            .summary("Deletes a user, and revokes the user's tokens.")
            .json::<Changed>("The user is deleted.")
            .changes(&[code::INVALID_VALUE]),
        Endpoint::get("/v1/tokens", tokens)
            .summary("Lists the tokens, without their secrets.")
            .json::<TokenList>("All tokens that have not expired."),
        Endpoint::post("/v1/tokens", create_token)
            .summary("Creates a token for a user, or for nodes that join.")
            .body::<NewToken>()
            .json::<CreatedToken>("The token. The cluster stores only its hash, and can't show it again.")
            .changes(&[code::INVALID_VALUE]),
        Endpoint::delete("/v1/tokens/{name}", revoke_token)
            .summary("Revokes the token with this id, and ends its open requests.")
            .json::<Changed>("The token is revoked.")
            .changes(&[code::INVALID_VALUE]),
        Endpoint::post("/v1/ca/rotate", rotate)
            .summary("Replaces the certificate authority, and retires earlier ones once all nodes use the new one.")
            .body::<RotateAuthority>()
            .json::<CertificateAuthority>("The new certificate authority.")
            .changes(&[code::UNDER_WAY]),
    ];
    let authority = Endpoint::get("/v1/ca", authority)
        .summary("Returns the certificate of the cluster's certificate authority.")
        .json::<CertificateAuthority>("The certificate authority.")
        .fails(&[code::NOT_FORMED, code::REFUSED])
        .requires(Requirement::Credential);
    let restrict = |endpoint: Endpoint<Api>| {
        let description = "Name of a role or user, or id of a token.";
        let endpoint = endpoint.path_parameter("name", description, "^[A-Za-z0-9._-]{1,64}$");
        endpoint.fails(&[code::REFUSED]).requires(Requirement::Cluster(Verb::Admin))
    };
    endpoints.into_iter().map(restrict).chain([authority]).collect()
}

async fn roles(State(api): State<Api>) -> JsonResult<RoleList> {
    let role = |name: &str, permissions: &[Permission], built_in| Role {
        name: name.to_owned(),
        permissions: permissions.iter().map(ToString::to_string).collect(),
        built_in,
    };
    let built_in = BUILT_IN_ROLES.map(|(name, verb)| role(name, &[Permission::everywhere("*", verb)], true));
    let access = access(&api)?;
    let own = access.roles.iter().map(|(name, permissions)| role(name, permissions, false));
    Ok(Json(RoleList { items: built_in.into_iter().chain(own).collect() }))
}

async fn set_role(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Path(name): Path<String>,
    Body(body): Body<RolePermissions>,
) -> JsonResult<Changed> {
    let permissions = body
        .permissions
        .iter()
        .map(|text| text.parse().map_err(|error| Problem::invalid(format!("{text:?}: {error}"))))
        .collect::<Result<_, _>>()?;
    let summary = format!("role {name:?} has the permissions {:?}", body.permissions);
    change(&api, &by, AccessChange::SetRole { name, permissions }, &summary).await
}

async fn delete_role(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Path(name): Path<String>,
) -> JsonResult<Changed> {
    let summary = format!("role {name:?} is deleted");
    change(&api, &by, AccessChange::DeleteRole { name }, &summary).await
}

async fn users(State(api): State<Api>) -> JsonResult<UserList> {
    let items = access(&api)?
        .users
        .iter()
        .map(|(name, user)| UserInfo { name: name.clone(), roles: user.roles.iter().cloned().collect() })
        .collect();
    Ok(Json(UserList { items }))
}

async fn set_user(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Path(name): Path<String>,
    Body(body): Body<UserRoles>,
) -> JsonResult<Changed> {
    let summary = format!("user {name:?} has the roles {:?}", body.roles);
    let user = User { roles: body.roles.into_iter().collect(), key: random_secret()? };
    change(&api, &by, AccessChange::SetUser { name, user }, &summary).await
}

async fn delete_user(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Path(name): Path<String>,
) -> JsonResult<Changed> {
    let summary = format!("user {name:?} is deleted");
    change(&api, &by, AccessChange::DeleteUser { name }, &summary).await
}

async fn tokens(State(api): State<Api>) -> JsonResult<TokenList> {
    let (access, now) = (access(&api)?, api.ck.shared().settings.clock.wall().0);
    let mut valid: Vec<_> = access.tokens.iter().filter(|(_, token)| !token.is_expired(now)).collect();
    valid.sort_by_key(|(_, token)| token.created_at);
    Ok(Json(TokenList { items: valid.into_iter().map(|(hash, token)| token_info(hash, token)).collect() }))
}

async fn create_token(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Body(body): Body<NewToken>,
) -> JsonResult<CreatedToken> {
    let purpose = match (body.kind, body.user) {
        (TokenKind::User, Some(user)) => TokenPurpose::User(user),
        (TokenKind::Join, None) => TokenPurpose::Join,
        (TokenKind::JoinOnce, None) => TokenPurpose::JoinOnce(None),
        _ => {
            return Err(Problem::invalid(
                "`user` doesn't fit `kind`; set `user` for the token of a user, and omit it for a join token",
            ));
        }
    };
    // The response needs the key of the user. Checked before the change, so that retries leave no unused tokens.
    if let TokenPurpose::User(user) = &purpose
        && !access(&api)?.users.contains_key(user)
        && !api.ck.shared().confirm_access(Instant::now()).await
    {
        return Err(unconfirmed("user"));
    }
    let joins = if body.kind == TokenKind::User { None } else { Some(current_authority(&api).await?) };
    let lifetime = match body.ttl {
        Some(text) => {
            let Some(lifetime) = parse_duration(&text).filter(|lifetime| !lifetime.is_zero()) else {
                return Err(Problem::invalid(format!(
                    "invalid `ttl` {text:?}; use a duration as in 30m or 720h"
                )));
            };
            Some(lifetime)
        }
        None => joins.as_ref().map(|_| JOIN_TOKEN_LIFETIME),
    };
    let text = new_token(joins.as_ref())?;
    let now = api.ck.shared().settings.clock.wall().0;
    let expires_at = lifetime.map(|lifetime| now.saturating_add(millis(lifetime)));
    // The change deletes all tokens that have expired by `created_at`, so a clock that is ahead must not set it.
    let created_at = now.min(api.ck.shared().cluster_time().0);
    let hash = hash_token(text.as_bytes());
    let token = Token { purpose, created_at, expires_at };
    let (info, summary) =
        (token_info(&hash, &token), format!("token {hash} is created: {:?}", token.purpose));
    drop(change(&api, &by, AccessChange::AddToken { hash, token }, &summary).await?);
    // If this node lags, the token may name a replaced CA, whose key could be used to intercept the token.
    let adopted = access(&api)?;
    if joins.is_some_and(|ca| !adopted.tokens.contains_key(&hash) || adopted.authority() != Some(&ca)) {
        return Err(unconfirmed("latest CA"));
    }
    let access_key = info.user.as_ref().map(|user| access_key(&api, user, &hash)).transpose()?;
    Ok(Json(CreatedToken { token: text, info, access_key }))
}

fn access_key(api: &Api, user: &str, token: &TokenHash) -> Result<AccessKey, Problem> {
    let access = access(api)?;
    let user = access.users.get(user).ok_or_else(|| unconfirmed("user"))?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, &user.key.0);
    Ok(signature::access_key(&key, token))
}

async fn revoke_token(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Path(id): Path<String>,
) -> JsonResult<Changed> {
    let find = |access: Arc<Access>| access.tokens.keys().find(|hash| hash.to_string() == id).copied();
    if find(access(&api)?).is_none() && !api.ck.shared().confirm_access(Instant::now()).await {
        return Err(unconfirmed("token"));
    }
    let hash = find(access(&api)?).ok_or_else(|| {
        Problem::invalid("there is no token with this id; `clusterkit token list` shows the ids")
    })?;
    change(&api, &by, AccessChange::RevokeToken { hash }, &format!("token {hash} is revoked")).await
}

fn token_info(hash: &TokenHash, token: &Token) -> TokenInfo {
    let (kind, user) = match &token.purpose {
        TokenPurpose::User(user) => (TokenKind::User, Some(user.clone())),
        TokenPurpose::Join => (TokenKind::Join, None),
        TokenPurpose::JoinOnce(_) => (TokenKind::JoinOnce, None),
    };
    let time = |at| rfc3339(LogTime(at));
    TokenInfo {
        id: hash.to_string(),
        kind,
        user,
        created_at: time(token.created_at),
        expires_at: token.expires_at.map(time),
    }
}

async fn authority(State(api): State<Api>) -> JsonResult<CertificateAuthority> {
    Ok(Json(describe(&current_authority(&api).await?)))
}

async fn rotate(
    State(api): State<Api>,
    Extension(by): Extension<Principal>,
    Body(body): Body<RotateAuthority>,
) -> JsonResult<CertificateAuthority> {
    // In a task, so that the old CA is retired even if the client disconnects.
    let (sender, result) = oneshot::channel();
    let shared = Arc::clone(api.ck.shared());
    let rotation = async move { drop(sender.send(replace_authority(&api, &by, body.force).await)) };
    shared.spawn_until_stop(rotation.in_current_span());
    result.await.map_err(|_| ChangeError::OutcomeUnknown)?
}

async fn replace_authority(api: &Api, by: &Principal, force: bool) -> JsonResult<CertificateAuthority> {
    let current = current_authority(api).await?;
    // With an empty or old topology, the rotation wouldn't wait for all members.
    if !api.ck.shared().is_up_to_date() {
        return Err(ChangeError::NoController.into());
    }
    // Completing an unfinished rotation isn't enough, because its key may have been stolen since.
    if access(api)?.authorities.iter().rev().skip(1).any(|earlier| !earlier.is_retired) {
        // The nodes have had time for this CA, and the client waits for both rotations.
        retire_before(api, by, &current, ROTATION_TIMEOUT / 2, force).await?;
    }
    let authority = create_authority(Some(&current), api.ck.shared().settings.clock.wall())?;
    let add = AccessChange::AddAuthority { authority: authority.clone(), founder: None };
    drop(change(api, by, add, &format!("{} signs certificates", authority.name)).await?);
    retire_before(api, by, &authority, ROTATION_TIMEOUT, force).await?;
    Ok(Json(describe(&authority)))
}

/// Retires the CAs before `authority` once all nodes use it, or with `force` after `timeout`.
async fn retire_before(
    api: &Api,
    by: &Principal,
    authority: &Authority,
    timeout: Duration,
    force: bool,
) -> Result<(), Problem> {
    let lagging =
        api.ck.shared().until_authority_is_used(authority.generation, Instant::now() + timeout).await;
    if !lagging.is_empty() && !force {
        let detail = "the previous CA is still trusted, because not all nodes use the new one; start or remove the \
                      nodes that don't and repeat the request, or force the rotation, after which those nodes need a join token";
        let reasons = lagging.iter().map(|node| format!("{node} has not confirmed the new CA"));
        return Err(Problem::new(code::UNDER_WAY, detail).reasons(reasons));
    }
    let retire = AccessChange::RetireAuthorities { before: authority.generation };
    let forced = if lagging.is_empty() { "" } else { " by force" };
    match change(api, by, retire, &format!("the CAs before {} are retired{forced}", authority.name)).await {
        // `no_controller` would say that nothing changed, although the new CA already signs certificates.
        Err(problem) if problem.code() == code::NO_CONTROLLER => {
            let detail = "the new CA is in use, but the previous CA is still trusted, because no controller is \
                          reachable; start the nodes that are down, and repeat the request";
            Err(Problem::new(code::UNDER_WAY, detail))
        }
        retired => retired.map(drop),
    }
}

fn describe(authority: &Authority) -> CertificateAuthority {
    CertificateAuthority { generation: authority.generation, certificate: pem(&authority.certificate) }
}

/// Returns the CA. The controller creates it a moment after the cluster has formed.
async fn current_authority(api: &Api) -> Result<Authority, Problem> {
    access(api)?;
    let shared = api.ck.shared();
    if shared.tls.as_ref().is_some_and(|tls| tls.options.node_files.is_some()) {
        let detail = "the nodes have your own certificates, so the cluster has no CA and no join tokens; \
            issue certificates with your own CA";
        return Err(Problem::new(code::REFUSED, detail));
    }
    let mut directories = shared.directory.subscribe();
    let created = directories.wait_for(|directory| directory.access.authority().is_some());
    let directory = tokio::time::timeout(ROTATION_TIMEOUT, created).await.ok().and_then(Result::ok);
    directory.and_then(|directory| directory.access.authority().cloned()).ok_or_else(Problem::not_formed)
}

fn access(api: &Api) -> Result<Arc<Access>, Problem> {
    let shared = api.ck.shared();
    let detail = "this node is insecure and has no users, tokens or certificates; see docs/security.md";
    shared.tls.as_ref().map(|_| shared.access()).ok_or_else(|| Problem::new(code::REFUSED, detail))
}

/// Makes a change, and writes `summary` to the audit log.
async fn change(api: &Api, by: &Principal, change: AccessChange, summary: &str) -> JsonResult<Changed> {
    access(api)?;
    let summary = &*without_secrets(summary);
    // The change can take effect without the second line, if the client disconnects or the outcome is unknown.
    tracing::info!(target: AUDIT_LOG, principal = %by, change = summary, "proposing");
    let applied = api.ck.shared().change_access(change, by.token()).await?;
    tracing::info!(target: AUDIT_LOG, principal = %by, change = summary, "changed");
    Ok(Json(applied.into()))
}

impl From<CertificateError> for Problem {
    fn from(error: CertificateError) -> Self {
        Self::new(code::INTERNAL, error.to_string())
    }
}
