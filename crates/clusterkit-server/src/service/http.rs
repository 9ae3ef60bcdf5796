//! HTTP: each route is one row of a table. The row documents the route, and has a function that turns the
//! request into an [`Operation`] and one that turns the result into a response.
//!
//! All rows share one handler, so a new route costs no further copy of the HTTP code in the binary.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use clusterkit::http::{
    BatchErrors, ClientConnection, Endpoint, HttpMethod, Requirement, check_media_type, parse_json,
    parse_query, read_body, refuse_body,
};
use clusterkit_api::Reply;
use clusterkit_api::code::{self, Code};
use clusterkit_api::graph::{Direction, ElementId};
use clusterkit_api::text::unescaped;
use clusterkit_data::Ack;
use futures_util::future::BoxFuture;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::IntoParams;

use super::call::{CallOptions, Caller, Operation, Redirect};
use super::error::{CallError, Result, invalid, parse};
use super::options::{AckParam, ReadParam, consistency, duration, namespace, session_request};
use super::position::position_headers;
use super::{Server, check_json};

/// Header that is `direct` if the request must not be forwarded.
pub(crate) const CK_ROUTE: &str = "ck-route";
/// Header with the session and the request number of a write.
const CK_REQUEST: &str = "ck-request";
const CK_REQUEST_NOTE: &str = "The name of a session, a dot and the number of the request, as in `16389.17.1`. The request takes effect only once, even if it is sent again.";

/// Codes that every read can fail with.
pub(crate) const READ_CODES: &[Code] = &[
    code::INTERNAL,
    code::INVALID_VALUE,
    code::NODE_STOPPED,
    code::NOT_FORMED,
    code::NOT_LEADER,
    code::OVERLOADED,
    code::UNAVAILABLE,
    code::UNKNOWN_FIELD,
];
/// Codes that every write can fail with.
pub(crate) const WRITE_CODES: &[Code] = &[
    code::CROSS_SITE,
    code::INTERNAL,
    code::INVALID_VALUE,
    code::NODE_STOPPED,
    code::NO_SPACE,
    code::NOT_ENOUGH_REPLICAS,
    code::NOT_FORMED,
    code::NOT_LEADER,
    code::OUTCOME_UNKNOWN,
    code::OVERLOADED,
    code::SESSION_EXPIRED,
    code::TOO_LARGE,
    code::UNAVAILABLE,
    code::UNKNOWN_FIELD,
];

/// The query parameters of all routes. A route accepts those that it documents.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
pub(crate) struct QueryParams {
    /// The key. Percent-encode bytes that aren't text.
    key: Option<String>,
    /// Prefix of the keys. Percent-encode bytes that aren't text.
    prefix: Option<String>,
    /// Name of the topic.
    pub(crate) topic: Option<String>,
    /// The message. Percent-encode bytes that aren't text.
    pub(crate) payload: Option<String>,
    /// With `prefix`: only keys of this partition.
    pub(crate) partition: Option<u32>,
    /// The amount, 1 by default. It can be negative.
    pub(crate) by: Option<i64>,
    /// The time to live, as in `30s`; the key doesn't expire by default.
    pub(crate) ttl: Option<String>,
    /// True to keep the expiry of the value that is replaced.
    #[serde(deserialize_with = "flag")]
    #[param(value_type = Option<bool>)]
    pub(crate) keep_ttl: bool,
    /// True to confirm that an empty prefix deletes every key of the namespace.
    #[serde(deserialize_with = "flag")]
    #[param(value_type = Option<bool>)]
    pub(crate) all: bool,
    /// `out` for outgoing edges, which is the default, or `in` for incoming edges.
    #[param(value_type = Option<String>)]
    pub(crate) direction: Option<Direction>,
    /// Only edges with this label.
    pub(crate) label: Option<String>,
    /// Maximum number of results of the page: 10 jobs by default, 256 at most; 100 edges by default, 1,024 at most.
    pub(crate) limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    pub(crate) cursor: Option<String>,
    /// True to return values, too.
    #[serde(deserialize_with = "flag")]
    #[param(value_type = Option<bool>)]
    pub(crate) values: bool,
    /// The id of a node: search only its partition.
    #[param(value_type = Option<String>)]
    pub(crate) near: Option<ElementId>,
    /// The id of the last received event, for clients that can't set the header `last-event-id`.
    pub(crate) after: Option<String>,
    /// The namespace, `default` by default.
    ns: Option<String>,
    /// How long to wait if no job is ready, as in `20s`; 0 s by default, 60 s at most.
    pub(crate) wait: Option<String>,
    /// Which replicas must have the write before it is acknowledged, `quorum` by default. `leader` is refused for
    /// graphs, conditions, `getset` and deletions by prefix.
    #[param(inline)]
    pub(crate) ack: Option<AckParam>,
    /// How recent the response must be, `linearizable` by default. Only reads of one partition accept `session`, and graph
    /// queries with `seen`.
    #[param(inline)]
    pub(crate) read: Option<ReadParam>,
    /// With `read=session`: the `ck-index` of the last response of this partition.
    min_index: Option<u64>,
    /// Log positions that partitions must have reached, from `places` of earlier results, as in `3:170,5:12`.
    pub(crate) seen: Option<String>,
    /// Timeout of the request in addition to `wait`, as in `500ms`; 5 s by default, 60 s at most.
    timeout: Option<String>,
    /// True to redirect to the leader (status 307) instead of forwarding the request.
    #[serde(deserialize_with = "flag")]
    #[param(value_type = Option<bool>)]
    redirect: bool,
}

/// Reads a boolean parameter: `true` or `1`, `false` or `0`. The name alone means true.
fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "" | "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(de::Error::custom("use true or false")),
    }
}

/// Returns the part of a response that tells the port which operations of a batch have failed.
pub(crate) fn batch_errors<T>(results: &[Result<T>]) -> Extension<BatchErrors> {
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    Extension(BatchErrors(errors.map(CallError::code).collect()))
}

/// A request with its whole body.
pub(crate) struct HttpRequest {
    pub(crate) caller: Caller,
    pub(crate) method: Method,
    pub(crate) query: QueryParams,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// Value of the path parameter in braces. It can have any bytes.
    pub(crate) name: Bytes,
    uri: Uri,
    scheme: &'static str,
}

impl HttpRequest {
    /// Parses the name in the path.
    pub(crate) fn name<T: FromStr<Err: fmt::Display>>(&self) -> Result<T> {
        parse(std::str::from_utf8(&self.name).unwrap_or_default())
    }

    /// Parses a JSON body.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        check_media_type(&self.headers, &self.body)?;
        check_json(&self.body, self.uri.path().starts_with("/v1/queues/").then_some("payload"))?;
        Ok(parse_json(&self.body)?)
    }

    /// Returns a query parameter that can have any bytes.
    pub(crate) fn bytes(&self, name: &str) -> Result<Option<Bytes>> {
        bytes_in_query(self.uri.query(), name)
    }

    /// Returns how long the request waits for a job.
    pub(crate) fn wait(&self) -> Result<Duration> {
        self.query.wait.as_deref().map_or(Ok(Duration::ZERO), |text| duration("wait", text, Duration::ZERO))
    }

    /// Returns whether the request is one of a session.
    pub(crate) fn has_session(&self) -> bool {
        self.headers.contains_key(CK_REQUEST)
    }

    /// Returns how the request is carried out.
    pub(crate) fn options(&self) -> Result<CallOptions> {
        let (query, mut options) = (&self.query, CallOptions::default());
        let request = &mut options.request;
        request.namespace = namespace(query.ns.as_deref())?;
        request.read = consistency(query.read, query.min_index)?;
        request.ack = match query.ack {
            Some(AckParam::Leader) => Ack::Leader,
            Some(AckParam::Quorum) | None => Ack::InSync,
            Some(AckParam::All) => Ack::All,
        };
        if let Some(text) = &query.timeout {
            request.deadline = duration("timeout", text, Duration::from_millis(1))?;
        }
        request.forward = !query.redirect && self.headers.get(CK_ROUTE).is_none_or(|route| route != "direct");
        if let Some(text) = self.headers.get(CK_REQUEST) {
            let (name, session) = session_request(text.to_str().unwrap_or_default())?;
            (options.session, request.session) = (Some(name), Some(session));
        }
        options.redirect = query
            .redirect
            .then(|| Redirect { scheme: self.scheme, path_and_query: path_and_query(&self.uri) });
        Ok(options)
    }
}

/// Returns the URI without the scheme and the host, which it has over HTTP/2.
fn path_and_query(uri: &Uri) -> String {
    uri.path_and_query().map_or_default(ToString::to_string)
}

fn wrong_escape(name: &str) -> CallError {
    invalid(format!("invalid escape in `{name}`; write a percent sign as %25"))
}

fn bytes_in_query(query: Option<&str>, name: &str) -> Result<Option<Bytes>> {
    let pairs = query.unwrap_or_default().split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let is_named = |(found, _): &(&str, &str)| unescaped(found).is_some_and(|found| found == name);
    let Some((_, text)) = pairs.into_iter().find(is_named) else { return Ok(None) };
    unescaped(&text.replace('+', " ")).map(Some).ok_or_else(|| wrong_escape(name))
}

/// Handles the requests of a route.
type RouteHandler = Box<dyn Fn(HttpRequest) -> BoxFuture<'static, Result<Response>> + Send + Sync>;

struct Handler {
    /// Names of the accepted query parameters.
    parameters: Vec<String>,
    /// The index and the name of the path segment in braces, if the path has a parameter.
    segment: Option<(usize, &'static str)>,
    /// True for the routes of `compat`, which aren't below `/v1`. They ignore `ck-route` and `ck-request`, and reads
    /// without parameters ignore a query that names no namespace.
    is_compat: bool,
    /// True if the route checks `If-Match` and `If-None-Match` of a write.
    is_conditional: bool,
    /// Maximum size of the body; `None` if the route has no body.
    body_limit: Option<usize>,
    run: RouteHandler,
}

impl Handler {
    async fn handle(&self, server: Server, request: Request) -> Result<Response> {
        let (Parts { method, uri, mut headers, mut extensions, .. }, body) = request.into_parts();
        if self.is_compat {
            headers.remove(CK_ROUTE);
            headers.remove(CK_REQUEST);
        }
        let is_ignored = self.is_compat
            && self.parameters.is_empty()
            && method.is_safe()
            && !uri.query().unwrap_or_default().split('&').any(|pair| pair.starts_with("ns="));
        let query = match uri.query().is_none() || is_ignored {
            true => QueryParams::default(),
            false => parse_query(&uri, &self.parameters)?,
        };
        if query.read == Some(ReadParam::Session)
            && !self.parameters.iter().any(|name| name == "min_index" || name == "seen")
        {
            return Err(invalid(
                "this route doesn't support `read=session`; omit `read`, or use another value",
            ));
        }
        // A write must not ignore a condition or a body that was meant to restrict it.
        let is_strict = !self.is_compat && !method.is_safe();
        for name in [header::IF_MATCH, header::IF_NONE_MATCH].iter().filter(|_| is_strict) {
            let count = headers.get_all(name).iter().count();
            if count > 0 && !self.is_conditional {
                return Err(invalid("this route doesn't support `if-match` and `if-none-match`; omit them"));
            }
            if count > 1 {
                return Err(invalid(format!("the header `{name}` is repeated; send it only once")));
            }
        }
        let name = match self.segment {
            Some((index, name)) => {
                let segment = uri.path().split('/').nth(index).unwrap_or_default();
                unescaped(segment).ok_or_else(|| wrong_escape(name))?
            }
            None => Bytes::new(),
        };
        let request = HttpRequest {
            caller: Caller::new(server, &mut extensions),
            scheme: extensions.get().map_or("http", ClientConnection::scheme),
            method,
            query,
            name,
            body: match self.body_limit {
                Some(bytes_max) => read_body(&headers, body, bytes_max).await?,
                None if is_strict => refuse_body(&headers, body).await.map(|()| Bytes::new())?,
                None => Bytes::new(),
            },
            headers,
            uri,
        };
        (self.run)(request).await
    }
}

/// Creates a `GET` route.
pub(crate) fn get(path: &'static str) -> Endpoint<Server> {
    Endpoint::new(HttpMethod::Get, path)
}

/// Creates a `POST` route, for an action.
pub(crate) fn post(path: &'static str) -> Endpoint<Server> {
    Endpoint::new(HttpMethod::Post, path)
}

/// Creates a `PUT` route, for setting a value.
pub(crate) fn put(path: &'static str) -> Endpoint<Server> {
    Endpoint::new(HttpMethod::Put, path)
}

/// Creates a `DELETE` route.
pub(crate) fn delete(path: &'static str) -> Endpoint<Server> {
    Endpoint::new(HttpMethod::Delete, path)
}

/// Turns a request into an operation.
type Read<O> = fn(&mut HttpRequest) -> Result<O>;
/// Turns the result into a response.
type Respond<O, R> = fn(<O as Operation>::Output, &HttpRequest) -> R;

/// The parts of a row that are specific to the services.
pub(crate) trait Route: Sized {
    /// Accepts these query parameters.
    fn accepts(self, parameters: &[&str]) -> Self;

    /// Declares the parameters and errors of a read.
    fn reads(self) -> Self;

    /// Declares the parameters and errors of a write.
    fn writes(self) -> Self;

    /// Accepts the header `ck-request`, which makes the write one of a session.
    fn in_session(self) -> Self;

    /// Carries out an operation for each request.
    fn call<O: Operation, R: IntoResponse + 'static>(self, read: Read<O>, respond: Respond<O, R>) -> Self;

    /// Handles requests that aren't one operation each. Any user can send them, so `run` must use [`Caller::call`].
    fn run(self, run: RouteHandler) -> Self;
}

impl Route for Endpoint<Server> {
    fn accepts(self, parameters: &[&str]) -> Self {
        self.parameters::<QueryParams>(parameters)
    }

    fn reads(self) -> Self {
        self.accepts(&["ns", "read", "timeout"]).fails(READ_CODES)
    }

    fn writes(self) -> Self {
        self.accepts(&["ns", "timeout"]).fails(WRITE_CODES)
    }

    fn in_session(self) -> Self {
        self.header(CK_REQUEST, CK_REQUEST_NOTE)
    }

    fn call<O: Operation, R: IntoResponse + 'static>(self, read: Read<O>, respond: Respond<O, R>) -> Self {
        self.run(Box::new(move |mut request| {
            Box::pin(async move {
                let operation = read(&mut request)?;
                let options = request.options()?;
                let output = request.caller.call(operation, &options).await;
                let output = output.map_err(|error| as_failed_condition(error, &request.headers))?;
                Ok(respond(output, &request).into_response())
            })
        }))
    }

    fn run(self, run: RouteHandler) -> Self {
        let name = |segment: &'static str| segment.strip_prefix('{')?.strip_suffix('}');
        let mut segments = self.path().split('/').enumerate();
        let segment = segments.find_map(|(index, segment)| Some((index, name(segment)?)));
        let is_compat = !self.path().starts_with("/v1/");
        let (parameters, body_limit) = (self.parameter_names(), self.body_limit());
        let is_conditional = self.has_header("if-match");
        let handler = Arc::new(Handler { parameters, segment, is_compat, is_conditional, body_limit, run });
        self.requires(Requirement::Credential).handler(
            move |State(server): State<Server>, request: Request| async move {
                handler.handle(server, request).await
            },
        )
    }
}

/// With `If-Match`, a missing key is a condition that doesn't hold, and no missing resource (RFC 9110, 13.1.1).
fn as_failed_condition(error: CallError, headers: &HeaderMap) -> CallError {
    if error.code() != code::KEY_NOT_FOUND || !headers.contains_key(header::IF_MATCH) {
        return error;
    }
    let detail = "there is no such key, so `if-match` fails; read the key again, or omit `if-match`";
    error.instead(code::VERSION_MISMATCH, detail)
}

/// The response to a request for one partition: JSON, and the position in the log.
pub(crate) fn json_at<T, J: Serialize>(reply: Reply<T>, convert: fn(T) -> J) -> impl IntoResponse {
    (position_headers(reply.position), Json(convert(reply.value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_keep_only_the_path_and_the_query() {
        for uri in ["http://a:1/v1/kv/k?redirect=1", "/v1/kv/k?redirect=1"] {
            assert_eq!(path_and_query(&uri.parse().expect("a URI")), "/v1/kv/k?redirect=1");
        }
    }

    #[test]
    fn query_parameters_may_have_any_bytes() {
        let check = |query: &str, expect: Option<&[u8]>| {
            assert_eq!(bytes_in_query(Some(query), "prefix").expect("valid").as_deref(), expect, "{query}");
        };
        check("ns=a&prefix=a+b%ff&limit=1", Some(b"a b\xff"));
        check("prefix", Some(b""));
        check("%70refix=a", Some(b"a"));
        check("prefixes=a", None);
        check("", None);
        assert!(bytes_in_query(Some("prefix=%zz"), "prefix").is_err());
    }
}
