//! Error responses in the format of RFC 9457.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clusterkit_api::text::shortened;
use clusterkit_core::access::AccessRefusal;
use clusterkit_core::control::Rejected;
use clusterkit_core::id::{Epoch, PartitionId};
use serde::Serialize;
use utoipa::ToSchema;

use super::code::{self, Code};
use crate::error::ChangeError;

/// Media type of a [`ProblemBody`].
pub(super) const PROBLEM_JSON: &str = "application/problem+json";
/// Start of the URL that documents an error code.
const TYPE_PREFIX: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/http.md#");

/// Value of the `retry-after` header for temporary errors. An election takes about a second.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Error that a handler returns instead of a response.
///
/// The client gets a JSON body in the format of RFC 9457 and, for temporary errors with status 429 or 503,
/// the header `retry-after`.
#[derive(Debug, Clone)]
#[must_use]
pub struct Problem {
    code: Code,
    body: Box<ProblemBody>,
}

/// An error in the format of RFC 9457.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[schema(as = Problem)]
pub(super) struct ProblemBody {
    /// URL of the documentation of the error code.
    r#type: String,
    /// Short description of the error code.
    title: &'static str,
    /// HTTP status code.
    status: u16,
    /// Description of what is wrong with this request and how to fix it.
    detail: String,
    /// Path of the request.
    instance: String,
    /// Machine-readable error code.
    code: &'static str,
    /// Id of the request, the same as in the header `x-request-id`.
    request_id: String,
    /// True if the same request may succeed later.
    retryable: bool,
    /// Number of the partition that the error is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    /// Public address of the node that leads the partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<String>,
    /// Fencing epoch of the partition, as known by the node that answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
    /// Position of the error in the request body, as a JSON pointer (RFC 6901).
    #[serde(skip_serializing_if = "Option::is_none")]
    pointer: Option<String>,
    /// Reasons for the error, one sentence each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reasons: Vec<String>,
}

impl Problem {
    /// Creates a problem. `detail` says what is wrong with this request and how to fix it, in one sentence
    /// without a full stop.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let body = ProblemBody {
            r#type: format!("{TYPE_PREFIX}{}", code.name()),
            title: code.title(),
            status: code.status().as_u16(),
            detail: shortened(detail.into()),
            code: code.name(),
            retryable: code.is_retryable(),
            ..ProblemBody::default()
        };
        Self { code, body: Box::new(body) }
    }

    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(code::INVALID_VALUE, detail)
    }

    pub(super) fn not_formed() -> Self {
        Self::new(code::NOT_FORMED, "the cluster has not formed yet and has no partitions; try again later")
    }

    /// Returns the code of the problem.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the description of what is wrong with this request.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.body.detail
    }

    /// Sets the partition that the problem is about.
    pub fn partition(mut self, partition: PartitionId) -> Self {
        self.body.partition = Some(partition.0);
        self
    }

    /// Sets the public address of the node that leads the partition.
    pub fn leader(mut self, public_addr: impl Into<String>) -> Self {
        self.body.leader = Some(public_addr.into());
        self
    }

    /// Sets the fencing epoch of the partition, as known by this node. If two responses name different
    /// leaders, the one with the higher epoch is right.
    pub fn epoch(mut self, epoch: Epoch) -> Self {
        self.body.epoch = Some(epoch.0);
        self
    }

    /// Sets the position of the error in the request body, as a JSON pointer (RFC 6901).
    pub fn pointer(mut self, pointer: impl Into<String>) -> Self {
        self.body.pointer = Some(shortened(pointer.into()));
        self
    }

    /// Sets the reasons for the problem, one sentence each.
    pub fn reasons(mut self, reasons: impl IntoIterator<Item = String>) -> Self {
        self.body.reasons = reasons.into_iter().collect();
        self
    }

    /// Returns a whole HTTP/1.1 response, for a request that could not be parsed.
    pub(super) fn to_closing_response(&self) -> String {
        let (status, body) = (self.code.status(), serde_json::to_string(&self.body).unwrap_or_default());
        let headers = format!("content-type: {PROBLEM_JSON}\r\ncontent-length: {}", body.len());
        format!("HTTP/1.1 {status}\r\nconnection: close\r\n{headers}\r\n\r\n{body}")
    }
}

/// Returns a response without a body. The middleware in `edge.rs` writes the body, because it knows the
/// path and the id of the request.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = self.code.status();
        let mut response = status.into_response();
        let is_soon = matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
        if self.code.is_retryable() && is_soon {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(RETRY_AFTER.as_secs()));
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Writes the problem body of an error response that has no body yet. Other headers of the response are
/// kept.
pub(super) fn render(mut response: Response, instance: &str, request_id: &str) -> Response {
    let carried = response.extensions_mut().remove::<Problem>();
    let Some(Problem { code, mut body }) = carried.or_else(|| bare(&response, instance)) else {
        return response;
    };
    (body.instance, body.request_id) = (instance.to_owned(), request_id.to_owned());
    let mut headers = std::mem::take(response.headers_mut());
    headers.remove(header::CONTENT_LENGTH);
    let mut rendered = (code.status(), Json(body)).into_response();
    rendered.headers_mut().extend(headers);
    rendered.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
    rendered
}

/// Returns the problem for an error response of the router itself, which has no body.
fn bare(response: &Response, instance: &str) -> Option<Problem> {
    if response.headers().contains_key(header::CONTENT_TYPE) {
        return None;
    }
    let codes = [code::NOT_FOUND, code::METHOD_NOT_ALLOWED, code::BODY_TOO_LARGE, code::INTERNAL];
    let code = codes.into_iter().find(|code| code.status() == response.status())?;
    let detail = match code {
        code::NOT_FOUND => {
            format!("there is no route {instance}; see /v1/openapi.json, and write `/` in a key or id as %2F")
        }
        code::METHOD_NOT_ALLOWED => {
            format!("{instance} does not support this method; see the header `allow`")
        }
        other => other.title().to_owned(),
    };
    Some(Problem::new(code, detail))
}

impl From<ChangeError> for Problem {
    fn from(error: ChangeError) -> Self {
        let code = match &error {
            ChangeError::NoController => code::NO_CONTROLLER,
            ChangeError::OutcomeUnknown => code::OUTCOME_UNKNOWN,
            ChangeError::UnderWay { .. } => code::UNDER_WAY,
            ChangeError::Stopped => code::NODE_STOPPED,
            ChangeError::Rejected(rejected) => match rejected {
                Rejected::HoldsReplicas { .. } => code::HOLDS_REPLICAS,
                Rejected::Access(AccessRefusal::NoAdministrator) => code::PERMISSION_DENIED,
                Rejected::Access(_) | Rejected::Invalid { .. } => code::INVALID_VALUE,
                Rejected::NotFormed => code::NOT_FORMED,
                Rejected::UnknownNode { .. } => code::UNKNOWN_NODE,
                Rejected::UnknownPartition { .. } => code::UNKNOWN_PARTITION,
                Rejected::WouldLoseData { .. } => code::WOULD_LOSE_DATA,
                _ => code::REFUSED,
            },
        };
        let problem = Self::new(code, error.to_string());
        match error {
            ChangeError::Rejected(Rejected::UnknownPartition { partition }) => problem.partition(partition),
            ChangeError::Rejected(Rejected::WouldLoseData { partitions }) => {
                let reasons = partitions
                    .iter()
                    .map(|partition| format!("{partition} has no complete copy on another running node"));
                problem.reasons(reasons)
            }
            _ => problem,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rendering_a_problem_keeps_the_headers() {
        let mut bare = StatusCode::METHOD_NOT_ALLOWED.into_response();
        bare.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET,HEAD"));
        for cookie in ["a=1", "b=2"] {
            bare.headers_mut().append(header::SET_COOKIE, HeaderValue::from_static(cookie));
        }
        let rendered = render(bare, "/livez", "r1");
        assert_eq!(rendered.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(rendered.headers()[header::ALLOW], "GET,HEAD");
        assert_eq!(Vec::from_iter(rendered.headers().get_all(header::SET_COOKIE)), ["a=1", "b=2"]);
        assert_eq!(rendered.headers()[header::CONTENT_TYPE], PROBLEM_JSON);
    }

    #[test]
    fn error_responses_that_have_a_body_are_not_changed() {
        let answer = (StatusCode::NOT_FOUND, "no such file").into_response();
        let rendered = render(answer, "/ui/x", "r1");
        assert_eq!(rendered.headers()[header::CONTENT_TYPE], "text/plain; charset=utf-8");
    }
}
