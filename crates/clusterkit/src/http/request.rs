//! Extractors that parse and validate the parts of a request.

use axum::body::HttpBody as _;
use axum::extract::{FromRequest, FromRequestParts, Path, Query as AxumQuery, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use bytes::Bytes;
use clusterkit_api::text::{shortened, unescaped};
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::topology::{Node, Partition, Topology};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::limits::{
    BODY_BYTES_MAX, BODY_REFUSED_BYTES_MAX, BODY_TIMEOUT, EMPTY_BODY_BYTES_MAX, KEY_BYTES_MAX,
};
use super::text::from_hex;
use super::{Problem, code, nearest};

/// Extension of requests to a route with its own limit: the maximum size of the body, in bytes.
#[derive(Clone, Copy)]
pub(super) struct BodyLimit(pub(super) usize);

/// Extracts a JSON request body of at most [`BODY_BYTES_MAX`] bytes, unless the route has
/// [another limit](super::Endpoint::body_bytes_max).
///
/// Unknown fields are errors if `T` denies them. An empty body counts as `{}`. The `content-type` must be
/// `application/json`.
#[derive(Debug)]
pub struct Body<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let (parts, body) = request.into_parts();
        let bytes_max = parts.extensions.get().map_or(BODY_BYTES_MAX, |BodyLimit(bytes_max)| *bytes_max);
        let body = read_body(&parts.headers, body, bytes_max).await?;
        check_media_type(&parts.headers, &body)?;
        parse_json(&body).map(Self)
    }
}

/// Parses a JSON request body. Unknown fields are errors if `T` denies them. An empty body counts as `{}`.
///
/// # Errors
///
/// Names the field that is unknown or missing, or quotes the text up to a wrong value.
pub fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let body = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body).map_err(|error| json_problem(&error, body))
}

fn json_problem(error: &serde_json::Error, body: &[u8]) -> Problem {
    const EXCERPT_BYTES: usize = 40;
    let text = error.to_string();
    if !error.is_data() {
        return Problem::new(
            code::MALFORMED_JSON,
            format!("cannot parse the body as JSON: {text}; correct it"),
        );
    }
    if !text.starts_with("invalid ") || error.column() == 0 {
        return field_problem(text);
    }
    // Serde doesn't name the field of a wrong value. Tracking the path would compile each parser a second time.
    let line = body.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let end = error.column().min(line.len());
    let excerpt = String::from_utf8_lossy(&line[end.saturating_sub(EXCERPT_BYTES)..end]);
    Problem::invalid(format!("{}; correct the value at the end of: {}", shortened(text), excerpt.trim()))
}

/// Checks that the `content-type` of a JSON body is `application/json`. An empty body needs no `content-type`. This
/// protects against cross-site requests: a browser sends JSON to another site only after a CORS preflight
/// request, which this server allows only for the admin pages of its cluster.
///
/// # Errors
///
/// Returns an error if the body has another media type.
pub fn check_media_type(headers: &HeaderMap, body: &[u8]) -> Result<(), Problem> {
    let wrong = match headers.get(header::CONTENT_TYPE) {
        None if body.is_empty() => return Ok(()),
        None => "the body has no media type".to_owned(),
        Some(media_type) => {
            let essence =
                media_type.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
            if essence.eq_ignore_ascii_case("application/json") {
                return Ok(());
            }
            format!("the body must be application/json, not {essence:?}")
        }
    };
    let detail = format!("{wrong}: send it with `content-type: application/json`");
    Err(Problem::new(code::UNSUPPORTED_MEDIA_TYPE, detail))
}

/// Reads a request body of at most `bytes_max` bytes.
///
/// # Errors
///
/// Returns an error if the body is larger, incomplete, or doesn't arrive within [`BODY_TIMEOUT`].
pub async fn read_body(
    headers: &HeaderMap,
    mut body: axum::body::Body,
    bytes_max: usize,
) -> Result<Bytes, Problem> {
    let too_large =
        || Problem::new(code::BODY_TOO_LARGE, format!("the body has more than {bytes_max} bytes; send less"));
    let declared = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if headers.contains_key(header::EXPECT) && declared.is_some_and(|bytes: usize| bytes > bytes_max) {
        // The client waits for `100 Continue` and hasn't sent any of the body.
        return Err(too_large());
    }
    match timeout(BODY_TIMEOUT, copy_frames(Limited::new(&mut body, bytes_max))).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            // The response is the same, whether or not the rest of the body could be read.
            drop(timeout(BODY_TIMEOUT, read_over(body)).await);
            Err(too_large())
        }
        Ok(Err(error)) => Err(Problem::new(
            code::MALFORMED_JSON,
            format!("the request body is incomplete: {error}; send it again"),
        )),
        Err(_) => {
            let detail =
                format!("the body did not arrive within {} s; send it again", BODY_TIMEOUT.as_secs());
            Err(Problem::new(code::BODY_TOO_SLOW, detail))
        }
    }
}

/// Checks that a request has no body, so that a route doesn't ignore options that were meant to restrict a change.
///
/// # Errors
///
/// Returns an error if the body isn't empty, `{}` or `null`, which some HTTP libraries always send, or if it can't be read.
pub async fn refuse_body(headers: &HeaderMap, body: axum::body::Body) -> Result<(), Problem> {
    if body.is_end_stream() {
        return Ok(());
    }
    match read_body(headers, body, EMPTY_BODY_BYTES_MAX).await {
        Ok(bytes) if matches!(bytes.trim_ascii(), b"" | b"{}" | b"null") => Ok(()),
        Err(problem) if problem.code() != code::BODY_TOO_LARGE => Err(problem),
        _ => Err(Problem::new(code::UNKNOWN_FIELD, "this route takes no body; put options in the query")),
    }
}

/// Copies each frame as it arrives. A frame of one byte would otherwise keep a whole read buffer of the connection.
async fn copy_frames(mut body: Limited<&mut axum::body::Body>) -> Result<Bytes, axum::BoxError> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(bytes.into_boxed_slice().into())
}

/// Reads and discards the rest of a body that is too large. Otherwise the connection would close while the
/// client is still writing, and the client would see a broken pipe instead of the error response.
async fn read_over(mut body: axum::body::Body) {
    let mut left = BODY_REFUSED_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        let Some(rest) = left.checked_sub(bytes) else { return };
        left = rest;
    }
}

/// Converts an error message of serde to a problem that names the wrong field. Serde puts the unknown field
/// and the known fields in backticks, and offers no other way to get them.
fn field_problem(text: String) -> Problem {
    let text = shortened(text);
    let names: Vec<&str> = text.split('`').skip(1).step_by(2).collect();
    match names.split_first() {
        Some((unknown, known)) if text.contains("unknown field") => {
            Problem::new(code::UNKNOWN_FIELD, unknown_field(unknown, known))
        }
        Some((missing, _)) if text.contains("missing field") => {
            Problem::new(code::MISSING_PARAMETER, format!("`{missing}` is missing; add it to the request"))
        }
        _ if text.contains("expected") || text.contains("use ") => Problem::invalid(text),
        _ => Problem::invalid(format!("{text}; compare the request with /v1/openapi.json")),
    }
}

fn unknown_field(unknown: &str, known: &[&str]) -> String {
    if let Some(meant) = nearest(unknown, known.iter().copied()) {
        return format!("unknown field `{unknown}`; did you mean `{meant}`?");
    }
    let known: Vec<_> = known.iter().map(|name| format!("`{name}`")).collect();
    match known.is_empty() {
        true => format!("unknown field `{unknown}`; remove it, this request takes no fields"),
        false => format!("unknown field `{unknown}`; use one of {}", known.join(", ")),
    }
}

/// Extracts the query string. Unknown parameters are errors if `T` denies them; the message suggests the
/// parameter with the most similar name.
#[derive(Debug)]
pub struct Query<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        decode_query(&parts.uri).map(Self)
    }
}

/// Parses the query string of a request. Parameters that aren't in `known` are errors.
///
/// # Errors
///
/// Names the parameter that is wrong or unknown.
pub fn parse_query<T: DeserializeOwned>(uri: &Uri, known: &[String]) -> Result<T, Problem> {
    let pairs: Vec<(String, String)> = decode_query(uri)?;
    if let Some((unknown, _)) = pairs.iter().find(|(name, _)| !known.contains(name)) {
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        return Err(Problem::new(code::UNKNOWN_FIELD, unknown_field(unknown, &known)));
    }
    decode_query(uri)
}

fn decode_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Problem> {
    AxumQuery::try_from_uri(uri).map(|AxumQuery(query)| query).map_err(|rejection| {
        let text = rejection.body_text();
        field_problem(text.strip_prefix("Failed to deserialize query string: ").unwrap_or(&text).to_owned())
    })
}

/// Extracts a key from `?key=` or, in hexadecimal digits, from `?key_hex=`.
pub(super) struct Key(pub(super) Vec<u8>);

impl<S: Sync> FromRequestParts<S> for Key {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        key_of(parts.uri.query().unwrap_or_default()).map(Self)
    }
}

/// Decodes the key from a query string. The usual query decoders replace bytes that aren't UTF-8, but a key
/// can have any bytes.
fn key_of(query: &str) -> Result<Vec<u8>, Problem> {
    let mut keys = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let key = match pair.split_once('=').unwrap_or((pair, "")) {
            ("key", text) => unescaped(&text.replace('+', " "))
                .map(Vec::from)
                .ok_or("invalid escape in `key`; write a percent sign as %25"),
            ("key_hex", text) => from_hex(text).ok_or("invalid `key_hex`; use two hex digits for each byte"),
            (unknown, _) => {
                return Err(Problem::new(code::UNKNOWN_FIELD, unknown_field(unknown, &["key", "key_hex"])));
            }
        };
        keys.push(key.map_err(Problem::invalid)?);
    }
    match <[Vec<u8>; 1]>::try_from(keys) {
        Ok([key]) if key.len() <= KEY_BYTES_MAX => Ok(key),
        Ok(_) => Err(Problem::invalid(format!("the key is too long; use at most {KEY_BYTES_MAX} bytes"))),
        Err(keys) if keys.is_empty() => {
            Err(Problem::new(code::MISSING_PARAMETER, "`key` is missing; pass `?key=` or `?key_hex=`"))
        }
        Err(_) => Err(Problem::invalid("the request has several keys; pass one, as `key` or as `key_hex`")),
    }
}

/// Extracts a node id from the path. Doesn't check whether the node exists.
pub(super) struct NodeInPath(pub(super) NodeId);

impl<S: Sync + Send> FromRequestParts<S> for NodeInPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let name = text_in_path(parts, state).await?;
        NodeId::new(&name).map(Self).map_err(|_| {
            Problem::new(
                code::UNKNOWN_NODE,
                format!("there is no node \"{name}\"; use an id from the list of nodes"),
            )
        })
    }
}

/// Extracts the number or name of a partition from the path. Doesn't check whether the partition exists.
pub(super) struct PartitionInPath(pub(super) PartitionId);

impl<S: Sync + Send> FromRequestParts<S> for PartitionInPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        parse_partition(&text_in_path(parts, state).await?).map(Self)
    }
}

async fn text_in_path<S: Sync + Send>(parts: &mut Parts, state: &S) -> Result<String, Problem> {
    let path = Path::<String>::from_request_parts(parts, state).await;
    let invalid = |reason| Problem::invalid(format!("{reason}; percent-encode the path as UTF-8"));
    path.map(|Path(text)| text).map_err(|rejection| invalid(rejection.body_text()))
}

pub(super) fn parse_partition(text: &str) -> Result<PartitionId, Problem> {
    text.parse().map_err(|error| Problem::invalid(format!("{error}, not \"{text}\"")))
}

/// Returns the record of a partition, or an error for the client if it doesn't exist.
pub(super) fn find_partition(topology: &Topology, partition: PartitionId) -> Result<&Partition, Problem> {
    let count = topology.partitions.len();
    if count == 0 {
        return Err(Problem::not_formed());
    }
    topology.partition(partition).ok_or_else(|| {
        let detail = format!("there is no {partition}; use a number from 0 to {}", count - 1);
        Problem::new(code::UNKNOWN_PARTITION, detail).partition(partition)
    })
}

/// Returns the record of a node, or an error for the client if it doesn't exist.
pub(super) fn find_node<'a>(topology: &'a Topology, node: &NodeId) -> Result<&'a Node, Problem> {
    topology.node(node).ok_or_else(|| unknown_node(topology, node))
}

/// Returns the error for a node that doesn't exist. It suggests the node with the most similar id.
pub(super) fn unknown_node(topology: &Topology, node: &NodeId) -> Problem {
    if topology.cluster.is_none() {
        return Problem::not_formed();
    }
    let meant = nearest(node.as_str(), topology.nodes.keys().map(NodeId::as_str));
    let hint = meant.map(|meant| format!("; did you mean `{meant}`?"));
    let hint = hint.unwrap_or_else(|| "; use an id from the list of nodes".to_owned());
    Problem::new(code::UNKNOWN_NODE, format!("there is no node \"{node}\"{hint}"))
}

/// Extracts a token that signals when the port that serves this request closes. Handlers that wait for
/// something should stop waiting then.
#[derive(Debug, Clone, Default)]
pub struct PortClosing(
    /// Cancelled when the port starts to close.
    pub CancellationToken,
);

impl<S: Sync> FromRequestParts<S> for PortClosing {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use futures_util::stream;

    use super::*;

    fn code(problem: Problem) -> u16 {
        problem.into_response().status().as_u16()
    }

    #[tokio::test]
    async fn oversized_body_is_refused_before_a_client_with_expect_continue_sends_it() {
        let body = axum::body::Body::from_stream(stream::pending::<Result<Bytes, !>>());
        let request = Request::post("/").header("expect", "100-continue").header("content-length", "6");
        let (parts, body) = request.body(body).expect("valid request").into_parts();
        let refused = read_body(&parts.headers, body, 5).await.expect_err("too large");
        assert_eq!(refused.code(), code::BODY_TOO_LARGE);
    }

    #[test]
    fn the_error_for_a_wrong_value_shows_its_field() {
        let body = b"{\n  \"a\": 1,\n  \"priority\": 300\n}";
        let problem = parse_json::<std::collections::BTreeMap<String, u8>>(body).expect_err("too large");
        assert!(problem.detail().ends_with("at the end of: \"priority\": 300"), "{}", problem.detail());
    }

    #[test]
    fn keys_can_have_any_bytes() {
        let check =
            |query: &str, expect: &[u8]| assert_eq!(key_of(query).ok().as_deref(), Some(expect), "{query}");
        check("key=user%3A1", b"user:1");
        check("key=a+b%2Bc", b"a b+c");
        check("key=%ff%00", &[0xff, 0]);
        check("key_hex=FF00", &[0xff, 0]);
        check("key=", b"");
    }

    #[test]
    fn a_query_without_exactly_one_key_is_refused() {
        for query in
            ["", "key=a&key=b", "key=a&key_hex=61", "kye=a", "key=%f", "key=%zz", "key_hex=f", "key_hex=zz"]
        {
            assert_eq!(key_of(query).err().map(code), Some(400), "{query}");
        }
        let long = format!("key={}", "a".repeat(KEY_BYTES_MAX + 1));
        assert_eq!(key_of(&long).err().map(code), Some(400));
    }

    #[test]
    fn unknown_field_error_suggests_known_fields() {
        let check =
            |unknown: &str, known: &[&str], expect: &str| assert_eq!(unknown_field(unknown, known), expect);
        check("nodeId", &["node_id", "addr"], "unknown field `nodeId`; did you mean `node_id`?");
        check("colour", &["node_id", "addr"], "unknown field `colour`; use one of `node_id`, `addr`");
        check("colour", &[], "unknown field `colour`; remove it, this request takes no fields");
    }

    #[test]
    fn serde_errors_are_converted_to_problems() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Example {
            #[allow(dead_code)]
            node_id: String,
            #[allow(dead_code)]
            force: Option<bool>,
        }
        let check = |json: &str, expect: &str| {
            let problem = format!("{:?}", parse_json::<Example>(json.as_bytes()).expect_err("invalid body"));
            assert!(problem.contains(expect), "{json}: {problem}");
        };
        check(r#"{"node_id":"a","forec":true}"#, "unknown field `forec`; did you mean `force`?");
        check(r#"{"force":true}"#, "`node_id` is missing; add it to the request");
        check(r#"{"node_id":1}"#, "invalid_value");
        check(r#"{"node_id":"#, "malformed_json");
    }

    #[test]
    fn an_error_does_not_repeat_a_long_input() {
        let problem = parse_json::<u8>(format!("\"{}\"", "€".repeat(100_000)).as_bytes()).expect_err("text");
        assert!(problem.detail().len() < 3_000 && problem.detail().contains("expected u8"));
    }

    #[tokio::test]
    async fn small_frames_of_a_body_do_not_keep_the_read_buffer() {
        let buffer = Bytes::from(vec![7; 16_384]);
        let frames = (0..3).map(move |_| buffer.is_unique().then(|| buffer.slice(..1)).ok_or("still in use"));
        let body = read_body(&HeaderMap::new(), axum::body::Body::from_stream(stream::iter(frames)), 3).await;
        assert_eq!(body.expect("a body"), [7; 3][..]);
    }
}
