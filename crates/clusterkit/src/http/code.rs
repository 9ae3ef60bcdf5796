//! Error codes of the node's own routes. docs/http.md explains each code.

use axum::http::StatusCode;

/// Machine-readable error code of a response, with its HTTP status.
///
/// The constants of this module are the codes of the node's own routes. Programs that add routes define
/// further codes as constants of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Code {
    status: u16,
    name: &'static str,
    pub(super) title: &'static str,
    is_retryable: bool,
}

impl Code {
    /// Creates a code for errors that a retry doesn't resolve. `status` is the HTTP status, `name` the value
    /// of the JSON field `code`, and `title` a short description.
    #[must_use]
    pub const fn new(status: u16, name: &'static str, title: &'static str) -> Self {
        Self { status, name, title, is_retryable: false }
    }

    /// Creates a code for errors after which the same request may succeed later.
    #[must_use]
    pub const fn retryable(status: u16, name: &'static str, title: &'static str) -> Self {
        Self { status, name, title, is_retryable: true }
    }

    /// Returns the value of the JSON field `code`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Returns true if the same request may succeed later.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        self.is_retryable
    }

    pub(super) fn status(self) -> StatusCode {
        StatusCode::from_u16(self.status).expect("a code has a valid HTTP status")
    }
}

/// The request body is too large.
pub const BODY_TOO_LARGE: Code = Code::new(413, "body_too_large", "The request body is too large");
/// The request body didn't arrive in time.
pub const BODY_TOO_SLOW: Code =
    Code::retryable(408, "body_too_slow", "The request body did not arrive in time");
/// The node doesn't know the current controller.
pub const CONTROLLER_UNKNOWN: Code =
    Code::retryable(404, "controller_unknown", "The controller is not known");
/// A page of another web site tried to change something.
pub const CROSS_SITE: Code = Code::new(403, "cross_site", "Other web sites may not change anything");
/// The headers of the request, or its URL, are too large.
pub const HEADERS_TOO_LARGE: Code = Code::new(431, "headers_too_large", "The request headers are too large");
/// The node still holds replicas.
pub const HOLDS_REPLICAS: Code = Code::new(409, "holds_replicas", "The node still holds replicas");
/// Internal server error.
pub const INTERNAL: Code = Code::retryable(500, "internal", "Internal server error");
/// A value is invalid.
pub const INVALID_VALUE: Code = Code::new(400, "invalid_value", "Invalid value");
/// A node can't be added by others; it has to join by itself.
pub const JOIN_FROM_NODE: Code = Code::new(409, "join_from_node", "A node has to join by itself");
/// The request body isn't valid JSON.
pub const MALFORMED_JSON: Code = Code::new(400, "malformed_json", "The request body is not valid JSON");
/// The request isn't valid HTTP.
pub const MALFORMED_REQUEST: Code = Code::new(400, "malformed_request", "The request is not valid HTTP");
/// The route doesn't support the method.
pub const METHOD_NOT_ALLOWED: Code = Code::new(405, "method_not_allowed", "Method not allowed");
/// A required value is missing.
pub const MISSING_PARAMETER: Code = Code::new(400, "missing_parameter", "A required value is missing");
/// No controller can be reached.
pub const NO_CONTROLLER: Code = Code::retryable(503, "no_controller", "No controller can be reached");
/// The node is starting and doesn't know its cluster yet.
pub const NODE_STARTING: Code = Code::retryable(503, "node_starting", "This node is starting");
/// The node has stopped.
pub const NODE_STOPPED: Code = Code::retryable(503, "node_stopped", "This node has stopped");
/// The cluster hasn't formed yet.
pub const NOT_FORMED: Code = Code::retryable(503, "not_formed", "The cluster has not formed yet");
/// The route doesn't exist.
pub const NOT_FOUND: Code = Code::new(404, "not_found", "Route not found");
/// The response was lost, so the change may or may not have been made.
pub const OUTCOME_UNKNOWN: Code =
    Code::retryable(504, "outcome_unknown", "The outcome of the change is unknown");
/// Too many requests are in progress. Nothing was done.
pub const OVERLOADED: Code = Code::retryable(429, "overloaded", "Too many requests in progress");
/// The sender lacks a permission.
pub const PERMISSION_DENIED: Code = Code::new(403, "permission_denied", "A permission is missing");
/// The control plane refused the change.
pub const REFUSED: Code = Code::new(409, "refused", "The control plane refused the change");
/// The request came from another machine without TLS.
pub const TLS_REQUIRED: Code = Code::new(403, "tls_required", "The request needs TLS");
/// Too many operations of this kind are in progress.
pub const TOO_BUSY: Code = Code::retryable(429, "too_busy", "Too many operations of this kind");
/// The request has no valid token.
pub const UNAUTHENTICATED: Code = Code::new(401, "unauthenticated", "The request has no valid token");
/// The change was accepted and is still in progress.
pub const UNDER_WAY: Code = Code::retryable(504, "under_way", "The change is still in progress");
/// The request has an unknown field or parameter.
pub const UNKNOWN_FIELD: Code = Code::new(400, "unknown_field", "Unknown field or parameter");
/// The request names a host that the node doesn't answer to.
pub const UNKNOWN_HOST: Code = Code::new(421, "unknown_host", "Unknown host name");
/// The cluster has no such node.
pub const UNKNOWN_NODE: Code = Code::new(404, "unknown_node", "Node not found");
/// The cluster has no such partition.
pub const UNKNOWN_PARTITION: Code = Code::new(404, "unknown_partition", "Partition not found");
/// The request body must be JSON.
pub const UNSUPPORTED_MEDIA_TYPE: Code =
    Code::new(415, "unsupported_media_type", "The request body must be JSON");
/// The change would delete the last good copy of a partition.
pub const WOULD_LOSE_DATA: Code = Code::new(409, "would_lose_data", "The change would lose data");
