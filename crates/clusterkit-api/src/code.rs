//! Error codes of the node's own routes and of the services. docs/http.md explains each code.

use http::StatusCode;

/// Machine-readable error code of a response, with its HTTP status.
///
/// Programs that add routes to a node define further codes as constants of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Code {
    status: u16,
    name: &'static str,
    title: &'static str,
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

    /// Returns the value of the JSON field `title`: a short description.
    #[must_use]
    pub const fn title(self) -> &'static str {
        self.title
    }

    /// Returns the HTTP status. Panics if the code was created with a status outside of 100 to 999.
    #[must_use]
    pub fn status(self) -> StatusCode {
        StatusCode::from_u16(self.status).expect("a code has a valid HTTP status")
    }
}

// Codes of the node's own routes.

/// The request body is too large.
pub const BODY_TOO_LARGE: Code = Code::new(413, "body_too_large", "The request body is too large");
/// The request body didn't arrive in time.
pub const BODY_TOO_SLOW: Code =
    Code::retryable(408, "body_too_slow", "The request body did not arrive in time");
/// The node doesn't know the current controller.
pub const CONTROLLER_UNKNOWN: Code =
    Code::retryable(404, "controller_unknown", "The controller is not known");
/// A page of another web site tried to change something, or to embed a response.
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

// Codes of the services.

/// The keys belong to different partitions.
pub const CROSS_PARTITION: Code =
    Code::new(400, "cross_partition", "The keys belong to different partitions");
/// The graph has no such node or edge.
pub const ELEMENT_NOT_FOUND: Code = Code::new(404, "not_found_element", "Graph node or edge not found");
/// The entry already exists.
pub const EXISTS: Code = Code::new(412, "exists", "The entry already exists");
/// The job doesn't exist.
pub const JOB_NOT_FOUND: Code = Code::new(404, "not_found_job", "Job not found");
/// The key doesn't exist.
pub const KEY_NOT_FOUND: Code = Code::new(404, "not_found_key", "Key not found");
/// A disk is nearly full.
pub const NO_SPACE: Code = Code::retryable(507, "no_space", "A disk is nearly full");
/// The stored value isn't a number.
pub const NOT_A_NUMBER: Code = Code::new(409, "not_a_number", "The value is not a number");
/// The write needs all replicas, and one of them is unavailable.
pub const NOT_ALL_REPLICAS: Code = Code::retryable(503, "not_all_replicas", "A replica is unavailable");
/// Fewer replicas are available than the write needs.
pub const NOT_ENOUGH_REPLICAS: Code =
    Code::retryable(503, "not_enough_replicas", "Not enough replicas are available");
/// Another node leads the partition.
pub const NOT_LEADER: Code = Code::retryable(421, "not_leader", "Another node leads the partition");
/// The result is outside the range of 64-bit numbers.
pub const NUMBER_OVERFLOW: Code = Code::new(409, "number_overflow", "The result is out of range");
/// The queue doesn't exist.
pub const QUEUE_NOT_FOUND: Code = Code::new(404, "not_found_queue", "Queue not found");
/// The request exceeds a rate limit.
pub const RATE_LIMITED: Code = Code::retryable(429, "rate_limited", "Rate limit exceeded");
/// The client's session has expired.
pub const SESSION_EXPIRED: Code = Code::new(410, "session_expired", "The session has expired");
/// The lease of the job has expired or was given up.
pub const STALE_LEASE: Code = Code::new(409, "stale_lease", "The lease is no longer valid");
/// A key, value, job or batch is larger than its limit.
pub const TOO_LARGE: Code = Code::new(413, "too_large", "A size limit is exceeded");
/// The partition has no leader that could answer in time.
pub const UNAVAILABLE: Code = Code::retryable(503, "unavailable", "The partition is not available");
/// The entry has another version than the request expects.
pub const VERSION_MISMATCH: Code = Code::new(412, "version_mismatch", "The entry has another version");

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn codes_have_unique_names_and_are_documented_in_http_md() {
        let sources = include_str!("code.rs").split("#[cfg(test)]").next().unwrap_or_default();
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/http.md");
        let page = std::fs::read_to_string(page).expect("docs/http.md is readable");
        let mut names = BTreeSet::new();
        let definitions = sources.split(": Code =").skip(1).filter_map(|code| code.split_once('('));
        for (status, rest) in definitions.filter_map(|(_, code)| code.split_once(", ")) {
            let name = rest.split('"').nth(1).expect("the name of a code");
            assert!(names.insert(name), "two codes have the name {name}");
            let heading = format!("### {name}\n\n{status} ");
            assert!(page.contains(&heading), "docs/http.md has no section that starts with {heading:?}");
        }
        assert!(names.len() > 40, "{names:?}");
    }
}
