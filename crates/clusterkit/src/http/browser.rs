//! Protects a node from web pages that a user with access to the node opens in a browser.
//!
//! - **DNS rebinding**: a page makes its own host name resolve to the node. The browser then sends that name as
//!   `host`, so the node answers only to names that it knows.
//! - **Cross-site request forgery**: any page can send a `POST` to any address. Browsers name the page in `origin`.
//!   They also send `sec-fetch-site`, but only to HTTPS and loopback addresses.
//! - **Cross-site inclusion**: any page can run a value as a `<script>`, or learn from the events of an `<object>` whether
//!   a key exists. So a foreign page may link to the node, but not embed its responses.
//!
//! The admin page of another member may use this node (CORS), so that the page survives the failure of its own node.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::header::{self, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};

use super::{Problem, code};
use crate::builder::Settings;
use crate::handle::ClusterKit;
use crate::net::host_of;

const CROSS_ORIGIN_RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Refuses a request that a foreign web page may have sent.
pub(crate) fn check(settings: &Settings, request: &Request) -> Result<(), Problem> {
    check_host(settings, request)?;
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    if (!is_read || is_embedded(request.headers())) && is_foreign(request) {
        let detail = "a page of another web site sent this request; use the CLI or the cluster's own page";
        return Err(Problem::new(code::CROSS_SITE, detail));
    }
    Ok(())
}

/// Returns true if a page uses the response without the node's consent. In the mode `cors`, the browser hides the response
/// unless the node or a proxy allows the page.
fn is_embedded(headers: &HeaderMap) -> bool {
    headers.get(SEC_FETCH_DEST).is_some_and(|destination| destination != "document")
        && headers.get(SEC_FETCH_MODE).is_none_or(|mode| mode != "cors")
}

/// Refuses a request for a host name that this node doesn't know. Browsers always send a host.
pub(super) fn check_host(settings: &Settings, request: &Request) -> Result<(), Problem> {
    let Some(host) = authority(request).map(host_of).filter(|host| !is_own(settings, host)) else {
        return Ok(());
    };
    let detail = format!(
        "this node does not answer to the name {host:?}; use its advertised address or its IP address, or add the \
         name to its setting `allowed_hosts`"
    );
    Err(Problem::new(code::UNKNOWN_HOST, detail))
}

/// Returns the origin of a request if a page at the public address of a member has sent it. A node that has left counts
/// until it is removed, because operators drain the node whose page they have open.
pub(super) fn member_origin(ck: &ClusterKit, request: &Request) -> Option<HeaderValue> {
    let origin = request.headers().get(ORIGIN)?;
    let text = origin.to_str().ok()?;
    let needs_tls = ck.shared().tls.is_some();
    let topology = ck.topology();
    topology.nodes.values().any(|node| is_page_of(text, &node.public_addr, needs_tls)).then(|| origin.clone())
}

/// Returns true if a page with this origin came from `public_addr`. Without TLS, anyone on the network can forge a page of
/// another machine.
fn is_page_of(origin: &str, public_addr: &str, needs_tls: bool) -> bool {
    let canonical = |addr: &str| match addr.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => addr.to_ascii_lowercase(),
    };
    let Some((scheme, page)) = origin.split_once("://") else { return false };
    let page = canonical(page);
    let is_loopback = host_of(&page).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let default_port = match scheme {
        "https" => 443,
        "http" if is_loopback || !needs_tls => 80,
        _ => return false,
    };
    let has_port = page.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    canonical(public_addr) == if has_port { page } else { format!("{page}:{default_port}") }
}

/// Returns the response to a browser that asks whether the page of a member may send a request.
pub(super) fn preflight() -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, content-type, if-match, if-none-match"),
        (header::ACCESS_CONTROL_MAX_AGE, "60"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

/// Keeps foreign pages from using a response as a script or an image, also where browsers send no `sec-fetch-dest`.
pub(super) fn forbid_embedding(headers: &mut HeaderMap) {
    headers.insert(CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
}

/// Lets the page at `origin` read a response.
pub(super) fn allow_origin(settings: &Settings, headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, settings.exposed_headers.clone());
    headers.append(header::VARY, HeaderValue::from_static("origin"));
}

/// Returns the host and port to which the client sent the request. HTTP/2 has them in the URI.
fn authority(request: &Request) -> Option<&str> {
    let authority = match request.uri().authority() {
        Some(authority) => authority.as_str(),
        None => request.headers().get(HOST)?.to_str().unwrap_or("?"),
    };
    (!authority.is_empty()).then_some(authority)
}

/// Returns true if no foreign page can have this host, or the operator has allowed it.
fn is_own(settings: &Settings, host: &str) -> bool {
    let addrs = [&settings.public_addr, &settings.listen].into_iter().chain(&settings.advertise);
    let mut names = ["localhost", "*.localhost", &settings.node]
        .into_iter()
        .chain(addrs.chain(&settings.allowed_hosts).map(|addr| host_of(addr)));
    host.parse::<IpAddr>().is_ok() || names.any(|pattern| matches(pattern, host))
}

/// Compares a host with a name, with `*.domain` for all names below a domain, or with `*` for all names.
fn matches(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some("") => true,
        Some(domain) if domain.starts_with('.') => {
            let end = host.len().checked_sub(domain.len()).and_then(|start| host.get(start..));
            end.is_some_and(|end| end.eq_ignore_ascii_case(domain))
        }
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

/// Returns true if a browser says that a page of another origin sent the request. Another port of the same host is
/// another origin.
fn is_foreign(request: &Request) -> bool {
    let headers = request.headers();
    let is_other_site =
        headers.get(SEC_FETCH_SITE).is_some_and(|site| site != "same-origin" && site != "none");
    let is_other_origin = headers.get(ORIGIN).is_some_and(|origin| {
        let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        page.zip(authority(request)).is_none_or(|((_, page), own)| !page.eq_ignore_ascii_case(own))
    });
    is_other_site || is_other_origin
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;
    use crate::ClusterKit;

    /// Returns the code of the refusal, or `ok`.
    fn outcome(method: &str, uri: &str, headers: &[(&str, &str)]) -> &'static str {
        let builder =
            ClusterKit::builder("node-1", "kv.example.com:8080").advertise("inner.example.com:7000");
        let settings =
            builder.allowed_hosts(["proxy.example.com", "*.svc.example.com", "*typo.com"]).settings;
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let checked = check(&settings, &request.body(Body::empty()).expect("valid request"));
        checked.map_or_else(|problem| problem.code().name(), |()| "ok")
    }

    #[test]
    fn addresses_and_own_names_are_answered() {
        for host in [
            "127.0.0.1:8080",
            "192.0.2.1",
            "[::1]:8080",
            "[2001:db8::1]",
            "LocalHost:1",
            "app.localhost",
            "node-1:8080",
            "kv.example.com.:443",
            "inner.example.com",
            "proxy.example.com",
            "a.b.svc.example.com:80",
            "",
        ] {
            assert_eq!(outcome("GET", "/", &[("host", host)]), "ok", "{host}");
        }
        assert_eq!(outcome("GET", "/", &[]), "ok");
        assert!(matches("*", "any.example"));
    }

    /// The certificate of the node is valid for these hosts.
    #[test]
    fn the_last_group_of_an_allowed_ipv6_address_is_no_port() {
        for host in ["2001:db8::1", "[2001:db8::1]", "[2001:db8::1]:8080"] {
            let settings = ClusterKit::builder("node-1", "a:1").allowed_hosts([host]).settings;
            assert_eq!(host_of(&settings.allowed_hosts[0]), "2001:db8::1");
        }
    }

    #[test]
    fn other_names_are_refused() {
        for host in [
            "evil.example:8080",
            "evil",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "evillocalhost",
            "kv.example.com.evil.example",
            "svc.example.com",
            "eviltypo.com",
            "evil.example:x",
        ] {
            assert_eq!(outcome("GET", "/", &[("host", host)]), "unknown_host", "{host}");
        }
        assert_eq!(outcome("GET", "http://evil.example/", &[("host", "localhost")]), "unknown_host");
    }

    #[test]
    fn only_pages_that_cannot_be_forged_count_as_pages_of_a_member() {
        let check = |origin, public_addr, secure: bool, insecure: bool| {
            let found = [true, false].map(|needs_tls| is_page_of(origin, public_addr, needs_tls));
            assert_eq!(found, [secure, insecure], "{origin} {public_addr}");
        };
        check("https://10.0.0.1:8080", "10.0.0.1:8080", true, true);
        check("https://kv.example", "KV.example:443", true, true);
        check("http://localhost:8080", "127.0.0.1:8080", true, true);
        check("http://[::1]:8080", "[::1]:8080", true, true);
        check("http://10.0.0.1:8080", "10.0.0.1:8080", false, true);
        check("http://kv.example", "kv.example:443", false, false);
        check("http://127.0.0.1:3000", "127.0.0.1:8080", false, false);
        check("https://10.0.0.1:8080.evil.example", "10.0.0.1:8080", false, false);
        check("null", "127.0.0.1:8080", false, false);
    }

    #[test]
    fn only_pages_of_the_same_origin_change_something() {
        let check = |header: (&str, &str), expect: &str| {
            let headers = [("host", "192.0.2.1:8080"), header];
            assert_eq!(outcome("POST", "/", &headers), expect, "{header:?}");
            assert_eq!(outcome("GET", "/", &headers), "ok", "{header:?}");
        };
        check(("origin", "http://192.0.2.1:8080"), "ok");
        check(("origin", "http://192.0.2.1:8081"), "cross_site");
        check(("origin", "http://192.0.2.1"), "cross_site");
        check(("origin", "http://evil.example"), "cross_site");
        check(("origin", "null"), "cross_site");
        check(("sec-fetch-site", "same-origin"), "ok");
        check(("sec-fetch-site", "none"), "ok");
        check(("sec-fetch-site", "same-site"), "cross_site");
        check(("sec-fetch-site", "cross-site"), "cross_site");
    }
}
