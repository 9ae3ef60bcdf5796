//! Authenticates the requests of HTTP routes and gRPC services, and ends them when their token is revoked.

use std::fmt;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, FORWARDED};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use axum::response::Response;
use bytes::Bytes;
use clusterkit_core::access::TokenHash;
use clusterkit_core::text::without_secrets;
use hyper::body::{Body as _, Frame};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::limits::{NEW_TOKEN_WAIT, REVOCATION_GRACE, SIGNED_BODY_BYTES_MAX};
use super::serve::Activity;
use super::signature::{Signature, access_key};
use super::{ClientId, Problem, code, memory, read_body};
use crate::node::{CONTROLLER_TIMEOUT, Shared};
use crate::security::{
    Authenticated, CLUSTER_SERVICE, Denied, Directory, Principal, PrincipalKind, TokenUser, Verb, hash_token,
    log_denial,
};

/// Headers by which a proxy says that it has forwarded a request.
const PROXY_HEADERS: [HeaderName; 3] =
    [FORWARDED, HeaderName::from_static("x-forwarded-for"), HeaderName::from_static("x-real-ip")];

/// Number of frames in the response of a gRPC call that is not a stream: the message and the trailers.
const UNARY_FRAMES: u8 = 2;
const GRPC_UNAUTHENTICATED: &str = "16";

/// The credentials that a route or a gRPC service requires of the sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Requirement {
    /// No credentials, and no TLS. For health probes.
    Nothing,
    /// Any valid credential. The handler checks the permissions of the [`Principal`] in the extensions of the request.
    Credential,
    /// As [`Credential`](Self::Credential), or an AWS Signature Version 4 with the access key of a token. AWS SDKs sign
    /// every request, so the signature of any other access key counts as no credential.
    CredentialOrSignature {
        /// Header that says what a request does, in lower case. If a request has this header, the signature must
        /// cover it.
        action_header: &'static str,
    },
    /// A credential with the given permission for the cluster itself. For a change that needs [`Verb::Admin`], the node
    /// first asks the controller whether the token was revoked, and responds with 503 if there is no controller.
    Cluster(Verb),
    /// The certificate of a node, or the permission to administer the cluster.
    Node,
}

/// The connection on which a request has arrived. [`serve`](super::serve()) adds it to the extensions of each request.
#[derive(Debug, Clone, Default)]
pub struct ClientConnection {
    pub(super) peer: Option<SocketAddr>,
    pub(super) is_local: bool,
    pub(super) is_tls: bool,
    pub(super) node: Option<Authenticated>,
    pub(super) activity: Option<Activity>,
}

impl ClientConnection {
    /// Returns the scheme of URLs that the client uses: `https` or `http`.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }

    /// Returns the connection of a request. If the program serves the routes itself, it is responsible for encryption, and
    /// only axum's `ConnectInfo` can show that a client is on this machine.
    fn of(request: &Request) -> Self {
        request.extensions().get().cloned().unwrap_or_else(|| {
            let peer = request.extensions().get().map(|ConnectInfo::<SocketAddr>(peer)| *peer);
            let is_local = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
            Self { peer, is_local, is_tls: true, ..Self::default() }
        })
    }
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        Self::new(code::PERMISSION_DENIED, denied.to_string())
    }
}

/// Passes a request to `handler`, if the sender meets the requirement and has memory left. Adds the
/// [`Principal`], the [`ClientId`] and the [`RequestMemory`](super::RequestMemory) to its extensions.
pub(crate) async fn guard<F: Future<Output = Response>>(
    shared: &Shared,
    requirement: Requirement,
    mut request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Result<Response, Problem> {
    if requirement == Requirement::Nothing {
        return Ok(handler(request).await);
    }
    let connection = ClientConnection::of(&request);
    let client = connection.peer.map_or_default(|peer| ClientId::from(peer.ip()));
    request.extensions_mut().insert(client);
    // Nodes stream whole partitions in one request.
    let counted = (requirement != Requirement::Node)
        .then(|| memory::begin(&shared.request_memory, client, &mut request));
    let counted = counted.transpose()?;
    let finish = |response| match counted {
        Some(counted) => memory::end(counted, response),
        None => Ok(response),
    };
    let authenticated = authenticate(shared, &connection, requirement, &mut request).await;
    // Parameters such as `dry_run` change what an administrator's request does.
    let with_query =
        request.uri().path_and_query().filter(|_| requirement == Requirement::Cluster(Verb::Admin));
    let path = with_query.map_or(request.uri().path(), |target| target.as_str());
    let action = Action { method: request.method(), path, peer: connection.peer };
    let (mut principal, mut revoked) = authenticated.inspect_err(|problem| {
        log_denial(&Principal::default(), &action, &problem.code().name());
    })?;
    if let Some(activity) = &connection.activity {
        activity.set_known();
    }
    // A node that was cut off may have missed the revocation, and the change would outlast that moment.
    if requirement == Requirement::Cluster(Verb::Admin)
        && !action.method.is_safe()
        && let Some(token) = principal.token()
    {
        let confirmed = confirm_token(shared, token, &principal, &action).await;
        (principal, revoked) = of_user(
            confirmed.inspect_err(|problem| log_denial(&principal, &action, &problem.code().name()))?,
        );
    }
    match (requirement, &principal.0) {
        (Requirement::Node, PrincipalKind::Node(_) | PrincipalKind::Trusted)
        | (Requirement::Credential | Requirement::CredentialOrSignature { .. } | Requirement::Nothing, _) => {
        }
        (Requirement::Node, _) => principal.authorize(CLUSTER_SERVICE, "", Verb::Admin, action)?,
        (Requirement::Cluster(verb), _) => principal.authorize(CLUSTER_SERVICE, "", verb, action)?,
    }
    let has_token = principal.token().is_some();
    request.extensions_mut().insert(principal);
    let Some(revoked) = revoked else { return finish(handler(request).await) };
    let response = tokio::select! {
        biased;
        response = handler(request) => finish(response)?,
        // Most requests end within the grace period, with a known outcome.
        () = async { revoked.cancelled().await; sleep(REVOCATION_GRACE).await } => {
            let detail = "the credential was revoked or lost a permission during the request, which may have \
                taken effect; check the result with a valid credential";
            return Err(Problem::new(code::OUTCOME_UNKNOWN, detail));
        }
    };
    if response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    // A node whose CA was retired has to connect again, and would take `UNAUTHENTICATED` for final.
    let ends_with_status =
        has_token && response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/grpc");
    Ok(response.map(|body| {
        Body::new(RevocableBody { body, revoked, ends_with_status, frames_left: UNARY_FRAMES, waiting: None })
    }))
}

/// Returns the sender of a request, and a token that is cancelled when its credential is no longer valid.
async fn authenticate(
    shared: &Shared,
    connection: &ClientConnection,
    requirement: Requirement,
    request: &mut Request,
) -> Result<(Principal, Option<CancellationToken>), Problem> {
    let Some(tls) = &shared.tls else { return Ok((Principal(PrincipalKind::Trusted), None)) };
    if !connection.is_tls && !connection.is_local {
        let detail = "requests from other machines need TLS; use https://, with your own CA or that of `clusterkit ca show`";
        return Err(Problem::new(code::TLS_REQUIRED, detail));
    }
    let is_forwarded = PROXY_HEADERS.iter().any(|name| request.headers().contains_key(name));
    let is_trusted = connection.is_local && tls.options.trusts_local && !is_forwarded;
    let action = Action { method: request.method(), path: request.uri().path(), peer: connection.peer };
    if let Requirement::CredentialOrSignature { action_header } = requirement
        && let Some(signature) = Signature::of(request, action_header)
    {
        return match signature.tokens() {
            Some(tokens) => {
                let user = find_user(shared, tokens, &action).await?.ok_or_else(unknown_access_key)?;
                Box::pin(verify_signature(shared, &signature, user, request)).await.map(of_user)
            }
            None if is_trusted => Ok((Principal(PrincipalKind::Trusted), None)),
            None => Err(unknown_access_key()),
        };
    }
    let Some(header) = request.headers().get(AUTHORIZATION) else {
        return match &connection.node {
            Some(Authenticated { distrusted, .. }) if distrusted.is_cancelled() => Err(Problem::new(
                code::NODE_STARTING,
                "a CA was retired since this connection began; connect again",
            )),
            Some(Authenticated { node, distrusted }) => {
                Ok((Principal(PrincipalKind::Node(node.as_str().into())), Some(distrusted.clone())))
            }
            None if is_trusted => Ok((Principal(PrincipalKind::Trusted), None)),
            None => Err(unauthenticated("the request has no token")),
        };
    };
    let (scheme, token) = header.as_bytes().split_at_checked("bearer ".len()).unwrap_or_default();
    if !scheme.eq_ignore_ascii_case(b"bearer ") {
        return Err(unauthenticated("the header `authorization` has no bearer token"));
    }
    let hash = hash_token(token.trim_ascii());
    find_user(shared, hash..=hash, &action).await?.map(of_user).ok_or_else(unknown_token)
}

fn of_user(user: Arc<TokenUser>) -> (Principal, Option<CancellationToken>) {
    let revoked = user.revoked.clone();
    (Principal(PrincipalKind::User(user)), Some(revoked))
}

/// Returns the user of the token of `principal`, once this node has all changes of access that the controller has.
async fn confirm_token(
    shared: &Shared,
    token: TokenHash,
    principal: &Principal,
    action: &Action<'_>,
) -> Result<Arc<TokenUser>, Problem> {
    let confirmation = shared.confirm_access_within(Instant::now(), CONTROLLER_TIMEOUT);
    if !log_if_abandoned(confirmation, principal, action, "abandoned_before_confirmation").await {
        let detail = "this node can't check the token, because it lags or reaches no controller; nothing changed, try again or use another node";
        return Err(Problem::new(code::NO_CONTROLLER, detail));
    }
    find_user(shared, token..=token, action).await?.ok_or_else(unknown_token)
}

/// Returns `user` if that user has signed the request. Reads the body, which the signature covers.
async fn verify_signature(
    shared: &Shared,
    signature: &Signature,
    user: Arc<TokenUser>,
    request: &mut Request,
) -> Result<Arc<TokenUser>, Problem> {
    let (headers, body) = (request.headers().clone(), std::mem::take(request.body_mut()));
    let body = read_body(&headers, body, SIGNED_BODY_BYTES_MAX).await?;
    if user.revoked.is_cancelled() {
        return Err(unknown_access_key());
    }
    let secret = access_key(&user.key, &user.token).secret;
    let verified = signature.verify(request, &body, &secret, shared.settings.clock.wall().0);
    verified.map_err(|reason| Problem::new(code::UNAUTHENTICATED, reason))?;
    *request.body_mut() = body.into();
    Ok(user)
}

/// Returns the user of a valid token whose hash is in `hashes`. Fails if this node can't rule out such a token.
async fn find_user(
    shared: &Shared,
    hashes: RangeInclusive<TokenHash>,
    action: &Action<'_>,
) -> Result<Option<Arc<TokenUser>>, Problem> {
    let find =
        |directory: &Directory| directory.users.range(hashes.clone()).next().map(|(_, user)| user.clone());
    let has_token =
        |directory: &Arc<Directory>| directory.access.tokens.range(hashes.clone()).next().is_some();
    let mut user = find(&shared.directory.borrow());
    if user.is_none() {
        let (arrived_at, mut directories) = (Instant::now(), shared.directory.subscribe());
        let is_current = async {
            timeout(NEW_TOKEN_WAIT, directories.wait_for(has_token)).await.is_ok()
                || shared.confirm_access(arrived_at).await
        };
        // The wait alone shows that the token is invalid, so a client could otherwise try tokens without a trace.
        if !log_if_abandoned(is_current, &Principal::default(), action, "abandoned_with_unknown_token").await
        {
            return Err(unconfirmed("token"));
        }
        let directory = shared.directory();
        user = find(&directory);
        if user.is_none() && directory.missed.is_some() {
            return Err(unconfirmed("token"));
        }
    }
    Ok(user.filter(|user| user.expires_at.is_none_or(|at| shared.settings.clock.wall().0 < at)))
}

/// Returns the error of a node that doesn't know a token or a user, and can't rule out that it is new.
pub(super) fn unconfirmed(subject: &str) -> Problem {
    let detail = format!(
        "this node doesn't know the {subject}, and lags or has no contact with the controller; try again, or use \
         another node"
    );
    Problem::new(code::NO_CONTROLLER, detail)
}

fn unknown_token() -> Problem {
    unauthenticated("the token is unknown, expired or revoked")
}

fn unknown_access_key() -> Problem {
    let detail = "the access key is unknown, expired or revoked; create one with `clusterkit token create --user NAME --aws`";
    Problem::new(code::UNAUTHENTICATED, detail)
}

fn unauthenticated(reason: &str) -> Problem {
    let detail = format!(
        "{reason}; send `authorization: Bearer <token>` with a token of `clusterkit token create --user NAME`, or set CK_TOKEN for the command line"
    );
    Problem::new(code::UNAUTHENTICATED, detail)
}

/// A request as the audit log shows it. The query of a request for data is left out, because it can have keys and values.
struct Action<'a> {
    method: &'a Method,
    path: &'a str,
    peer: Option<SocketAddr>,
}

impl fmt::Display for Action<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:.200}", self.method, without_secrets(self.path))?;
        self.peer.map_or(Ok(()), |peer| write!(f, " from {peer}"))
    }
}

/// Waits for the check of a credential. Logs a denial if the request is dropped before the check ends.
async fn log_if_abandoned(
    check: impl Future<Output = bool>,
    principal: &Principal,
    action: &Action<'_>,
    reason: &str,
) -> bool {
    let denial = DropGuard::new((), |()| log_denial(principal, action, &reason));
    let has_passed = check.await;
    DropGuard::dismiss(denial);
    has_passed
}

/// A stream that ends when the credential of its request is revoked.
struct RevocableBody {
    body: Body,
    revoked: CancellationToken,
    /// Whether the stream ends with the gRPC status `UNAUTHENTICATED` instead of breaking off.
    ends_with_status: bool,
    /// Number of frames that are sent in any case, if they are ready.
    frames_left: u8,
    waiting: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl hyper::body::Body for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, revoked, ends_with_status, frames_left, waiting } = &mut *self;
        if (*frames_left > 0 || !revoked.is_cancelled())
            && let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(context)
        {
            *frames_left = frames_left.saturating_sub(1);
            return Poll::Ready(frame);
        }
        let waiting = waiting.get_or_insert_with(|| Box::pin(revoked.clone().cancelled_owned()));
        ready!(waiting.as_mut().poll(context));
        let reason =
            "the credential expired, was revoked or lost a permission; repeat the request with a valid one";
        if !*ends_with_status {
            return Poll::Ready(Some(Err(axum::Error::new(reason))));
        }
        // Nothing follows the trailers.
        (*body, *frames_left) = (Body::empty(), u8::MAX);
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static(GRPC_UNAUTHENTICATED));
        trailers.insert("grpc-message", HeaderValue::from_static(reason));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
