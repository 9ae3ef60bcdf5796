//! Verifies AWS Signature Version 4, as described in "AWS Signature Version 4 for API requests" of the IAM User Guide.
//!
//! Every token of a user is also an access key. Its secret is derived from the key of the user and the hash of the token,
//! so the cluster stores nothing further, and the access key ends with its token.

use std::ops::RangeInclusive;

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{AUTHORIZATION, HOST};
use clusterkit_api::access::AccessKey;
use clusterkit_api::text::to_hex;
use clusterkit_api::time::parse_rfc3339;
use clusterkit_core::access::TokenHash;
use ring::{digest, hmac};

use super::limits::SIGNATURE_SKEW_MAX;
use super::text::from_hex;
use crate::net::millis;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// Start of the id of an access key. The first bytes of the token's hash follow, as hexadecimal digits.
const ID_PREFIX: &str = "CK";
/// Number of these bytes. With them, the id has 20 characters, as those of AWS have.
const ID_BYTES: usize = 9;
const DATE: &str = "x-amz-date";

/// Returns the access key of a token.
pub(super) fn access_key(user_key: &hmac::Key, token: &TokenHash) -> AccessKey {
    let secret = hmac::sign(user_key, &[b"access key of token ", &token.0[..]].concat());
    let id = format!("{ID_PREFIX}{}", to_hex(&token.0[..ID_BYTES]).to_ascii_uppercase());
    AccessKey { id, secret: to_hex(secret.as_ref()) }
}

/// The header `authorization` of a signed request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Signature {
    key_id: String,
    /// Day, region, service and `aws4_request`, separated by slashes.
    scope: String,
    /// Names of the signed headers, separated by semicolons.
    headers: String,
    value: Vec<u8>,
    /// Header of the route that the signature must cover, in addition to the host and the date.
    action_header: &'static str,
}

impl Signature {
    /// Returns the signature of a request; `None` if the request has no well-formed one.
    pub(super) fn of(request: &Request, action_header: &'static str) -> Option<Self> {
        let fields = request.headers().get(AUTHORIZATION)?.to_str().ok()?.strip_prefix(ALGORITHM)?;
        let field = |name| fields.split(',').find_map(|field| field.trim().strip_prefix(name));
        let (key_id, scope) = field("Credential=")?.split_once('/')?;
        Some(Self {
            key_id: key_id.to_owned(),
            scope: scope.to_owned(),
            headers: field("SignedHeaders=")?.to_owned(),
            value: from_hex(field("Signature=")?)?,
            action_header,
        })
    }

    /// Returns the hashes of the tokens that the access key can belong to; `None` if it isn't a key of ClusterKit.
    pub(super) fn tokens(&self) -> Option<RangeInclusive<TokenHash>> {
        let start = from_hex(self.key_id.strip_prefix(ID_PREFIX)?).filter(|start| start.len() == ID_BYTES)?;
        let filled = |byte| TokenHash(std::array::from_fn(|index| start.get(index).copied().unwrap_or(byte)));
        Some(filled(0)..=filled(u8::MAX))
    }

    /// Checks the signature at the time `now`, in milliseconds since 1970. The error is the reason for the client.
    pub(super) fn verify(
        &self,
        request: &Request,
        body: &[u8],
        secret: &str,
        now: u64,
    ) -> Result<(), String> {
        // With repeated names, a small request could make the node hash megabytes.
        if !self.headers.split(';').is_sorted_by(|earlier, later| earlier < later)
            || self.headers.bytes().any(|byte| byte.is_ascii_uppercase())
        {
            return Err("invalid SignedHeaders; use sorted, distinct names in lower case".into());
        }
        // These headers decide what the request does.
        let is_covered = |name| self.headers.split(';').any(|signed| signed == name);
        let action = self.action_header;
        if ["host", DATE, action].into_iter().any(|name| header(request, name).is_some() && !is_covered(name))
        {
            return Err(format!("a required header isn't signed; sign `host`, `{DATE}` and `{action}`"));
        }
        let date = header(request, DATE).unwrap_or_default();
        if parse_date(&date).is_none_or(|at| at.abs_diff(now) > millis(SIGNATURE_SKEW_MAX)) {
            return Err(format!(
                "the signature has expired, or `{DATE}` is invalid; check the clocks of the client and the node"
            ));
        }
        let header_line = |name| format!("{name}:{}\n", header(request, name).unwrap_or_default());
        let canonical = [
            request.method().as_str(),
            request.uri().path().replace('%', "%25").replace(':', "%3A").as_str(),
            &canonical_query(request.uri().query().unwrap_or_default()),
            self.headers.split(';').map(header_line).collect::<String>().as_str(),
            &self.headers,
            &sha256_hex(body),
        ]
        .join("\n");
        let signed = format!("{ALGORITHM}\n{date}\n{}\n{}", self.scope, sha256_hex(canonical.as_bytes()));
        let first = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        let key = self.scope.splitn(4, '/').fold(first, |key, part| {
            hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref())
        });
        hmac::verify(&key, signed.as_bytes(), &self.value)
            .map_err(|_| "the signature doesn't match the request; check the secret access key".into())
    }
}

/// Returns the parameters of a query, sorted by name and value.
fn canonical_query(query: &str) -> String {
    let parameters = query.split('&').filter(|parameter| !parameter.is_empty());
    let mut pairs: Vec<_> = parameters.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
    pairs.sort_unstable();
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// Returns the canonical value of a header. HTTP/2 has the host in the URI.
fn header(request: &Request, name: &str) -> Option<String> {
    if let Some(authority) = request.uri().authority().filter(|_| name == HOST) {
        return Some(authority.to_string());
    }
    let canonical = |value: &HeaderValue| {
        String::from_utf8_lossy(value.as_bytes()).split_ascii_whitespace().collect::<Vec<_>>().join(" ")
    };
    let values: Vec<_> = request.headers().get_all(name).iter().map(canonical).collect();
    (!values.is_empty()).then(|| values.join(","))
}

/// Parses a time as in `20150830T123600Z`. Returns milliseconds since 1970.
fn parse_date(text: &str) -> Option<u64> {
    let (year, month, day_and_hour) = (text.get(..4)?, text.get(4..6)?, text.get(6..11)?);
    let (minute, second_and_zone) = (text.get(11..13)?, text.get(13..)?);
    parse_rfc3339(&format!("{year}-{month}-{day_and_hour}:{minute}:{second_and_zone}")).map(|time| time.0)
}

fn sha256_hex(bytes: &[u8]) -> String {
    to_hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    const TARGET: &str = "x-amz-target";
    const SECRET: &str = "the secret";
    /// 2026-01-02T03:04:05Z.
    const SIGNED_AT: u64 = 1_767_323_045_000;
    /// A request that botocore has signed with `SECRET`. Its body is `{}`.
    const HEADERS: [(&str, &str); 4] = [
        ("host", "localhost:8080"),
        ("x-amz-date", "20260102T030405Z"),
        (TARGET, "AmazonSQS.ListQueues"),
        (
            "authorization",
            "AWS4-HMAC-SHA256 Credential=CK0123456789ABCDEF01/20260102/local/sqs/aws4_request, \
             SignedHeaders=host;x-amz-date;x-amz-target, Signature=ae3df3557ee2033f2684aabe5d4b042561e809ba61fb7fd959b3866fe8e59d7a",
        ),
    ];

    /// Returns the signed request, with `old` replaced by `new` in its path and headers.
    fn request(old: &str, new: &str) -> Request {
        let builder = Request::post("/sqs".replace(old, new));
        let builder =
            HEADERS.iter().fold(builder, |it, (name, value)| it.header(*name, value.replace(old, new)));
        builder.body(Body::empty()).unwrap()
    }

    fn is_valid(request: &Request, body: &str, secret: &str, now: u64) -> bool {
        Signature::of(request, TARGET).unwrap().verify(request, body.as_bytes(), secret, now).is_ok()
    }

    #[test]
    fn a_signature_is_valid_only_near_its_time() {
        let (request, skew) = (request("none", ""), millis(SIGNATURE_SKEW_MAX));
        let times = [SIGNED_AT - skew - 1, SIGNED_AT - skew, SIGNED_AT + skew, SIGNED_AT + skew + 1];
        assert_eq!(times.map(|now| is_valid(&request, "{}", SECRET, now)), [false, true, true, false]);
    }

    #[test]
    fn the_order_of_query_parameters_does_not_matter() {
        let with_query = "8259defb3cd13d6483b6660de8b6d8dfc37a10bb0faa9fbb5c660f9a972e2e78";
        let mut request = request(HEADERS[3].1.rsplit('=').next().unwrap(), with_query);
        for (query, is_signed) in [("b=1&a-b=3&a=2&c", true), ("a=2&a-b=3&b=1&c=", true), ("a=2&b=1", false)]
        {
            *request.uri_mut() = format!("/sqs?{query}").parse().unwrap();
            assert_eq!(is_valid(&request, "{}", SECRET, SIGNED_AT), is_signed, "{query}");
        }
    }

    #[test]
    fn any_change_breaks_the_signature() {
        assert!(!is_valid(&request("none", ""), "{ }", SECRET, SIGNED_AT));
        assert!(!is_valid(&request("none", ""), "{}", "another secret", SIGNED_AT));
        for (old, new) in [
            ("ListQueues", "DeleteQueue"),
            (";x-amz-target", ""),
            ("T030405Z", "T030406Z"),
            ("localhost", "other"),
            ("/sqs", "/sqs/team"),
        ] {
            assert!(!is_valid(&request(old, new), "{}", SECRET, SIGNED_AT), "{old}");
        }
    }

    #[test]
    fn repeated_headers_are_refused_before_they_are_hashed() {
        for names in ["=host;host;", "=HOST;host;"] {
            let request = request("=host;", names);
            let refusal = Signature::of(&request, TARGET)
                .unwrap()
                .verify(&request, b"{}", SECRET, SIGNED_AT)
                .unwrap_err();
            assert!(refusal.contains("distinct"), "{refusal}");
        }
    }

    #[test]
    fn the_id_of_an_access_key_finds_its_token() {
        let token = TokenHash([0xab; 32]);
        let key = access_key(&hmac::Key::new(hmac::HMAC_SHA256, b"user"), &token);
        let tokens = |id: &str| Signature::of(&request("CK0123456789ABCDEF01", id), TARGET).unwrap().tokens();
        assert!(tokens(&key.id).unwrap().contains(&token));
        assert!(!tokens("CK0123456789ABCDEF01").unwrap().contains(&token));
        assert_eq!((tokens("CK"), tokens("AKIAEXAMPLE")), (None, None));
    }
}
