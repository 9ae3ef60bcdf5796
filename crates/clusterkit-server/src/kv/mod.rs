//! The key-value store over HTTP and gRPC: the routes below `/v1/kv`, and `clusterkit.kv.v1`.

mod batch;
mod follow;
mod grpc;
mod http;
mod limits;
mod operations;
mod read;
mod watch;

use std::future::ready;

use axum::Router;
use axum::routing::any;
use clusterkit::http::Problem;
use clusterkit_api::code;
use clusterkit_api::kv::ScanCursor;

use crate::service::{Result, invalid};

pub(crate) use self::grpc::service;
pub(crate) use self::http::{endpoints, not_found};
pub(crate) use self::limits::WATCHES_MAX;

/// Returns the routes of an empty key, which a client that builds paths by hand may ask for. They explain the mistake.
pub(crate) fn keyless() -> Router {
    let detail = "the key is empty; use at least one byte, or list keys with GET /v1/kv?prefix=";
    let refuse = move || ready(Problem::new(code::INVALID_VALUE, detail));
    Router::new().route("/v1/kv/", any(refuse)).route("/v1/kv//{verb}", any(refuse))
}

/// Parses the cursor of a scan; an empty text is the beginning.
fn parse_cursor(text: &str) -> Result<Option<ScanCursor>> {
    match ScanCursor::parse(text) {
        None if !text.is_empty() => {
            Err(invalid("invalid `cursor`; pass the `next_cursor` of the previous page"))
        }
        cursor => Ok(cursor),
    }
}

#[cfg(test)]
mod tests {
    use clusterkit::http::openapi;

    use super::*;

    #[test]
    fn docs_name_every_key_that_is_spelled_like_a_route() {
        let described: serde_json::Value = serde_json::from_str(&openapi(&endpoints())).expect("JSON");
        let paths = described["paths"].as_object().expect("routes").keys();
        let words: Vec<_> = paths.filter_map(|path| path.strip_prefix("/v1/kv/")).collect();
        let words = words.into_iter().filter(|word| !word.starts_with('{'));
        let page = include_str!("../../../../docs/http.md");
        let escaped = words.map(|word| format!("`%{:02X}{}`", word.as_bytes()[0], &word[1..]));
        let missing: Vec<_> = escaped.filter(|word| !page.contains(word)).collect();
        assert!(missing.is_empty(), "docs/http.md does not name {missing:?}");
    }
}
