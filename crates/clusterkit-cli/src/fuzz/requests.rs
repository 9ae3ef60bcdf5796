//! Sends HTTP and gRPC requests to the routes of a node. No request may end in a panic or an internal error. A route
//! that requires a credential may not accept a false credential.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::ConnectInfo;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{HeaderValue, Request, StatusCode};
use bytes::Bytes;
use clusterkit::{ClusterKit, StartError};
use clusterkit_api::access::CreatedToken;
use clusterkit_api::code;
use clusterkit_data::Options;
use clusterkit_server::Stores;
use futures_util::FutureExt as _;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::{Code, Status};

use super::split;

/// Number of inputs after which the node is replaced, because requests can fill it or change its cluster.
const INPUTS_PER_NODE: usize = 2_000;
/// Size of the files of the log, in bytes. Small files let a node start quickly.
const SEGMENT_BYTES: u64 = 1 << 20;
/// Time after which a request is dropped. Watches and long polls don't end by themselves.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 20 });
/// Requests that create a user with few permissions. The last response has the user's token.
const CREATE_USER: &[u8] = br#"PUT /v1/roles/limited

{"permissions":["kv:default:write","queue:default:write"]}
---
PUT /v1/users/limited

{"roles":["limited"]}
---
POST /v1/tokens

{"user":"limited"}"#;
/// Separates the requests of an input.
const SEPARATOR: &[u8] = b"\n---\n";

/// Errors that say that a request doesn't fit the API, regardless of the node's data.
const MALFORMED_CODES: [code::Code; 3] =
    [code::MALFORMED_JSON, code::METHOD_NOT_ALLOWED, code::UNKNOWN_FIELD];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Succeeded,
    Refused,
    Malformed,
}

struct Node {
    app: Router,
    ck: ClusterKit,
    /// The token of the user `limited`.
    token: CreatedToken,
    input_count: usize,
    _home: TempDir,
}

/// Sends the requests of an input, which lines `---` separate. A request has a line with its method and target, lines with
/// headers, an empty line, and its body. In headers, `{token}` and `{key}` stand for the token and the access key id of the
/// user `limited`, and `{date}` for the time in the format of `x-amz-date`.
///
/// A request with the header `authorization` comes from another machine. All others come from the node's own machine, and
/// may do everything.
///
/// Returns true if no request is malformed.
pub(super) fn send(input: &[u8]) -> bool {
    thread_local! {
        static NODE: RefCell<Option<(Node, Runtime)>> = const { RefCell::new(None) };
    }
    NODE.with_borrow_mut(|current| {
        if let Some((node, runtime)) = current.take_if(|(node, _)| node.input_count == INPUTS_PER_NODE) {
            runtime.block_on(async { drop(timeout(Duration::from_secs(1), node.ck.stop()).await) });
        }
        let (node, runtime) = current.get_or_insert_with(|| {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            (runtime.block_on(Box::pin(start())), runtime)
        });
        node.input_count += 1;
        let mut is_well_formed = true;
        for request in split(input, SEPARATOR).map(parse) {
            is_well_formed &= request.is_some_and(|request| {
                let outcome = runtime.block_on(async { timeout(REQUEST_TIMEOUT, node.check(request)).await });
                outcome != Ok(Outcome::Malformed)
            });
        }
        // A node catches a panic of its state machine, and stops. Later requests would only be refused.
        if let Some(stopped) = node.ck.stopped().now_or_never() {
            assert!(matches!(stopped, Ok(()) | Err(StartError::Removed)), "the node has failed: {stopped:?}");
            node.input_count = INPUTS_PER_NODE;
        }
        is_well_formed
    })
}

async fn start() -> Node {
    let home = tempfile::tempdir().expect("a directory");
    let options = Options::new("partitions").in_memory().segment_bytes(SEGMENT_BYTES).shards(1);
    let stores = Stores::new(options);
    let builder = ClusterKit::builder("node-1", "127.0.0.1:8080").listen("127.0.0.1:0").data_dir(home.path());
    let builder = builder.expect(1).partitions(2).replication_factor(1);
    let ck = stores.attach(builder).launch().await.expect("the node starts");
    let (mut app, _) = stores.run(&ck);
    ck.ready().await.expect("the node forms a cluster");
    ck.protocol().wait_until_serving().await;
    let mut body = Bytes::new();
    for request in split(CREATE_USER, SEPARATOR).filter_map(parse) {
        let Ok(response) = app.call(request.map(Body::from)).await;
        body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
    }
    let token = serde_json::from_slice(&body).unwrap_or_else(|_| panic!("no token in {body:?}"));
    Node { app, ck, token, input_count: 0, _home: home }
}

impl Node {
    /// Sends a request, and checks the response.
    async fn check(&mut self, mut request: Request<Bytes>) -> Outcome {
        request.headers_mut().values_mut().for_each(|value| self.fill_in(value));
        // No input has a valid signature, because the secret access key differs for each node.
        let token = self.token.token.as_bytes();
        let is_false = |credential: &HeaderValue| !credential.as_bytes().trim_ascii().ends_with(token);
        if request.headers().get(AUTHORIZATION).is_some_and(is_false) && self.accepts(request.clone()).await {
            let mut anonymous = request.clone();
            anonymous.headers_mut().remove(AUTHORIZATION);
            assert!(self.accepts(anonymous).await, "a false credential was accepted: {request:?}");
        }
        exchange(&mut self.app, request).await
    }

    /// Returns true if the head of the response reports no error. Doesn't read the body, which can be endless.
    async fn accepts(&mut self, request: Request<Bytes>) -> bool {
        let Ok(response) = self.app.call(request.map(Body::from)).await;
        response.status().is_success()
            && Status::from_header_map(response.headers()).is_none_or(|status| status.code() == Code::Ok)
    }

    /// Replaces the placeholders in the value of a header.
    fn fill_in(&self, value: &mut HeaderValue) {
        let Some(text) = value.to_str().ok().filter(|text| text.contains('{')) else { return };
        let key = self.token.access_key.as_ref().expect("the token of a user is an access key");
        let date = format!("{:.15}Z", self.token.info.created_at.replace(['-', ':'], ""));
        let text = text.replace("{token}", &self.token.token).replace("{key}", &key.id);
        *value = text.replace("{date}", &date).parse().expect("the replacements are printable");
    }
}

fn parse(bytes: &[u8]) -> Option<Request<Bytes>> {
    let head = split(bytes, b"\n\n").next()?;
    let mut lines = str::from_utf8(head).ok()?.lines();
    let (method, target) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(target);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    let body = bytes.get(head.len() + 2..).unwrap_or_default();
    let is_grpc = target.starts_with("/clusterkit.");
    let prefix = if is_grpc { [&[0][..], &(body.len() as u32).to_be_bytes()].concat() } else { Vec::new() };
    let request =
        request.header("content-type", if is_grpc { "application/grpc" } else { "application/json" });
    let mut request = request.body([&prefix, body].concat().into()).ok()?;
    if !request.headers().contains_key(AUTHORIZATION) {
        request.extensions_mut().insert(ConnectInfo(SocketAddr::from((Ipv4Addr::LOCALHOST, 1))));
    }
    Some(request)
}

/// Sends a request and reads the whole response.
async fn exchange(app: &mut Router, request: Request<Bytes>) -> Outcome {
    let line = format!("{} {}", request.method(), request.uri());
    let Ok(response) = app.call(request.map(Body::from)).await;
    let (head, mut body) = response.into_parts();
    assert_ne!(head.status, StatusCode::INTERNAL_SERVER_ERROR, "{line}");
    if !head.status.is_success() {
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        let problem: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        // The router has no fallback, so it refuses an unknown route without a body.
        let is_malformed = head.status == StatusCode::NOT_FOUND && !head.headers.contains_key(CONTENT_TYPE)
            || MALFORMED_CODES.iter().any(|code| problem["code"] == code.name());
        return if is_malformed { Outcome::Malformed } else { Outcome::Refused };
    }
    let mut last_headers = head.headers;
    while let Some(Ok(frame)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        last_headers = frame.into_trailers().unwrap_or(last_headers);
    }
    let Some(status) = Status::from_header_map(&last_headers) else { return Outcome::Succeeded };
    // The list of gRPC status codes requires `INTERNAL` for a malformed message.
    let is_malformed = status.message().starts_with("failed to decode Protobuf message");
    assert!(is_malformed || !matches!(status.code(), Code::Internal | Code::Unknown), "{line}: {status}");
    match status.code() {
        Code::Ok => Outcome::Succeeded,
        Code::Internal | Code::Unimplemented => Outcome::Malformed,
        _ => Outcome::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the inputs with credentials would all be refused at once, and test nothing.
    #[tokio::test]
    async fn placeholders_become_the_credentials_of_a_limited_user() {
        let mut node = Box::pin(start()).await;
        let put = |ns| parse(format!("PUT /v1/kv/k?ns={ns}\nauthorization: Bearer {{token}}").as_bytes());
        assert_eq!(node.check(put("default").unwrap()).await, Outcome::Succeeded);
        assert_eq!(node.check(put("other").unwrap()).await, Outcome::Refused);
        let mut signed = parse(include_bytes!("../../corpus/requests/signature")).unwrap();
        signed.headers_mut().values_mut().for_each(|value| node.fill_in(value));
        let Ok(response) = node.app.call(signed.map(Body::from)).await;
        let refusal = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(String::from_utf8_lossy(&refusal).contains("the signature doesn't match"), "{refusal:?}");
    }
}
