//! Serves the admin page. Its sources are in `ui/`; `cargo xtask ui build` writes the two files that are embedded here.

use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY,
    VARY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use clusterkit::http::{Endpoint, PAGE_PATH, Requirement};

use crate::service::Server;

const PAGE: &[u8] = include_bytes!("index.html");
const PAGE_GZIP: &[u8] = include_bytes!("index.html.gz");

/// Response headers that the page may read if it was loaded from another node.
pub(crate) const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static("etag, ck-expires-at");

/// Returns the routes of the page. It has no data of the cluster, so it needs no credentials.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    ["/", PAGE_PATH, "/ui/"]
        .map(|path| {
            Endpoint::get(path, page)
                .summary("Returns the admin page.")
                .text("text/html", "The admin page.")
                .requires(Requirement::Nothing)
        })
        .into()
}

async fn page(request: HeaderMap) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CACHE_CONTROL, "no-cache"),
        // The page has the rest of the policy, with the hashes of its script and its styles.
        (CONTENT_SECURITY_POLICY, "frame-ancestors 'none'"),
        (REFERRER_POLICY, "same-origin"),
        (VARY, "accept-encoding"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let encodings = request.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if encodings.split(',').any(|encoding| encoding.trim() == "gzip") {
        (headers, [(CONTENT_ENCODING, "gzip")], PAGE_GZIP).into_response()
    } else {
        (headers, PAGE).into_response()
    }
}
