//! Conditional requests. The `ETag` of a response is the quoted route version.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clusterkit_core::id::RouteVersion;

/// The versions that the client already has, from the header `If-None-Match`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct IfNoneMatch {
    /// True for `*`, which matches every version.
    pub(super) is_any: bool,
    /// The version of the client. `None` without the header, or if it has no valid version.
    pub(super) version: Option<RouteVersion>,
}

impl IfNoneMatch {
    /// Reads the header `If-None-Match`. If it lists several versions, the newest one counts. Weak tags are
    /// compared like strong ones, as RFC 9110 requires for this header.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let values = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
        let tags: Vec<&str> = values.flat_map(|value| value.split(',')).map(str::trim).collect();
        let version = tags.iter().copied().filter_map(version_of).max().map(RouteVersion);
        Self { is_any: tags.contains(&"*"), version }
    }
}

fn version_of(tag: &str) -> Option<u64> {
    let tag = tag.strip_prefix("W/").unwrap_or(tag);
    tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok()
}

/// Returns the response with its `ETag`, or status 304 if the client already has `version`.
pub(super) fn unless_known<T: IntoResponse>(
    known: IfNoneMatch,
    version: RouteVersion,
    body: impl FnOnce() -> T,
) -> Response {
    let tag = [(header::ETAG, format!("\"{version}\""))];
    if known.is_any || known.version == Some(version) {
        return (StatusCode::NOT_MODIFIED, tag).into_response();
    }
    (tag, body()).into_response()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn if_none_match_accepts_a_list_of_tags() {
        let check = |value: &'static str, expect: Option<u64>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static(value));
            let version = expect.map(RouteVersion);
            assert_eq!(IfNoneMatch::of(&headers), IfNoneMatch { is_any: value == "*", version }, "{value}");
        };
        check("\"7\"", Some(7));
        check("W/\"7\"", Some(7));
        check("\"7\", \"12\", \"x\"", Some(12));
        check("*", None);
        check("7", None);
        assert_eq!(IfNoneMatch::of(&HeaderMap::new()), IfNoneMatch { is_any: false, version: None });
    }
}
