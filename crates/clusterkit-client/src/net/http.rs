//! HTTP requests over pooled connections.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{Request, Response, Uri};
use hyper_rustls::{ConfigBuilderExt as _, HttpsConnector};
use hyper_util::client::legacy::{Client, ResponseFuture, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;

use super::resolver::Resolver;
use crate::error::{AttemptError, Error};
use crate::limits::{IDLE_TIMEOUT, RESPONSE_BYTES_MAX};
use crate::options::Options;

#[derive(Debug, Clone)]
pub(crate) struct Http {
    connections: Client<HttpsConnector<HttpConnector<Resolver>>, Full<Bytes>>,
    pub(crate) scheme: Scheme,
    /// The value of the header `authorization`, which all clones share.
    authorization: Arc<Mutex<Option<HeaderValue>>>,
    /// True if there is a token, or a node has said that the cluster is secure.
    is_confidential: Arc<AtomicBool>,
}

impl Http {
    /// Uses TLS if `urls` begin with `https://`, or have no scheme and `options` have credentials.
    pub(crate) fn new(
        urls: &[String],
        options: &Options,
        connect_timeout: Duration,
        dns_timeout: Duration,
    ) -> Result<Self, Error> {
        let has = |scheme| urls.iter().any(|url| url.trim().starts_with(scheme));
        let is_tls = match (has("http://"), has("https://")) {
            (true, true) => {
                return Err(Error::invalid("some seeds have http:// and some https://; use one of the two"));
            }
            (false, false) => options.bearer_token.is_some() || options.ca_certificates.is_some(),
            (_, is_tls) => is_tls,
        };
        let mut connector = HttpConnector::new_with_resolver(Resolver { timeout: dns_timeout });
        connector.set_connect_timeout(Some(connect_timeout));
        connector.set_nodelay(true);
        connector.enforce_http(false);
        let connections = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(options.requests_per_node_max)
            .build(HttpsConnector::from((
                connector,
                tls_config(is_tls, options.ca_certificates.as_deref())?,
            )));
        let scheme = if is_tls { Scheme::HTTPS } else { Scheme::HTTP };
        let http =
            Self { connections, scheme, authorization: Arc::default(), is_confidential: Arc::default() };
        options.bearer_token.iter().try_for_each(|token| http.set_token(&token.0))?;
        Ok(http)
    }

    pub(crate) fn set_token(&self, token: &[u8]) -> Result<(), Error> {
        let value = HeaderValue::from_bytes(&[b"Bearer ", token].concat());
        let mut value =
            value.map_err(|_| Error::invalid("the token has invalid characters; copy it again"))?;
        value.set_sensitive(true);
        self.is_confidential.store(true, Ordering::Relaxed);
        *self.authorization.lock() = Some(value);
        Ok(())
    }

    /// Returns false if a request to `addr` could carry a token or the data of a secure cluster over a network without TLS.
    pub(crate) fn may_ask(&self, addr: &str) -> bool {
        self.scheme == Scheme::HTTPS || !self.is_confidential.load(Ordering::Relaxed) || is_loopback(addr)
    }

    /// Returns the addresses that [may be asked](Self::may_ask), or all addresses if no address may be asked.
    pub(crate) fn allowed(&self, addrs: Vec<String>) -> Vec<String> {
        let (allowed, others): (Vec<_>, Vec<_>) = addrs.into_iter().partition(|addr| self.may_ask(addr));
        if allowed.is_empty() { others } else { allowed }
    }

    /// Sends a request to `addr` and reads the whole response, for which the node has `patience`. The URI of the
    /// request has only a path.
    pub(crate) async fn send(
        &self,
        addr: &str,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Result<Response<Bytes>, AttemptError> {
        let response = async { collect(self.open(addr, request).await?).await };
        timeout(patience, response).await.unwrap_or(Err(AttemptError::TimedOut))
    }

    /// Sends a request to `addr` and reads only the head of the response. The URI of the request has only a
    /// path.
    pub(crate) async fn open(
        &self,
        addr: &str,
        request: Request<Bytes>,
    ) -> Result<Response<Incoming>, AttemptError> {
        let (mut head, body) = request.into_parts();
        let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(addr).path_and_query(path).build();
        head.uri = uri.map_err(|error| AttemptError::Unreachable(Arc::new(error)))?;
        // Read before the check, because another thread may set the first token in between.
        let authorization = self.authorization.lock().clone();
        if !self.may_ask(addr) {
            return Err(AttemptError::TlsRequired);
        }
        head.headers.extend(authorization.map(|value| (AUTHORIZATION, value)));
        let request = Request::from_parts(head, Full::new(body));
        let response = self.start(request).await.map_err(|error| match error.is_connect() {
            true => AttemptError::Unreachable(Arc::new(error)),
            false => AttemptError::Lost(Arc::new(error)),
        })?;
        // Otherwise the client could no longer use the node that has answered.
        if self.scheme == Scheme::HTTP && response.headers().contains_key("ck-secure") && is_loopback(addr) {
            self.is_confidential.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Isn't async, so that hyper's client is compiled only in this crate.
    fn start(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        self.connections.request(request)
    }
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange; ARCHITECTURE.md says why it is used")]
fn tls_config(is_tls: bool, ca_certificates: Option<&[u8]>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().expect("the provider supports TLS 1.2 and 1.3");
    let mut roots = RootCertStore::empty();
    let builder = match ca_certificates {
        Some(pem) => {
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
            if roots.is_empty() {
                return Err(Error::invalid(
                    "the CA has no certificate in PEM format; use the output of `clusterkit ca show`",
                ));
            }
            builder.with_root_certificates(roots)
        }
        None if is_tls => builder.with_native_roots().map_err(|cause| {
            Error::invalid(format!(
                "cannot load the system's CA certificates ({cause}); run `clusterkit ca show` on a node's machine, and pass its output with --ca or `Options::ca_certificates`"
            ))
        })?,
        None => builder.with_root_certificates(roots),
    };
    Ok(builder.with_no_client_auth())
}

fn is_loopback(addr: &str) -> bool {
    let host = addr.rsplit_once(':').filter(|_| !addr.ends_with(']')).map_or(addr, |(host, _)| host);
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Reads the body of a response.
pub(crate) async fn collect(response: Response<Incoming>) -> Result<Response<Bytes>, AttemptError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    Ok(Response::from_parts(head, body.map_err(|error| AttemptError::Lost(error.into()))?.to_bytes()))
}

/// Returns the host and port of a URL. The scheme and a final slash are optional.
pub(crate) fn authority(url: &str) -> Option<Authority> {
    let url = url.trim();
    let bare =
        url.strip_prefix("http://").or(url.strip_prefix("https://")).unwrap_or(url).trim_end_matches('/');
    bare.parse().ok().filter(|authority: &Authority| !authority.as_str().contains('@'))
}

/// Returns the addresses of seeds.
pub(super) fn addresses(seeds: &[String]) -> Result<Vec<String>, Error> {
    if seeds.is_empty() {
        return Err(Error::invalid("no seeds; pass the public address of at least one node"));
    }
    let detail = "invalid seed; use the public address of a node with its port, as in 10.0.0.1:8080";
    seeds
        .iter()
        .map(|seed| {
            let authority = authority(seed).filter(|authority| authority.port().is_some());
            authority.map(|authority| authority.to_string()).ok_or_else(|| Error::invalid(detail))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_token_is_not_sent_to_another_machine_without_tls() {
        let http = Http::new(
            &["http://127.0.0.1:1".into()],
            &Options::default().bearer_token("ck_secret"),
            IDLE_TIMEOUT,
            IDLE_TIMEOUT,
        );
        let http = http.expect("valid options");
        let error = http.open("192.0.2.1:8080", Request::default()).await.expect_err("refused");
        assert_matches!(error, AttemptError::TlsRequired);
        assert!(!format!("{http:?}").contains("secret"));
    }

    #[test]
    fn seeds_are_addresses_with_a_port() {
        let check = |seed: &str, expect: Option<&str>| {
            let expect = expect.map(|addr| vec![addr.to_owned()]);
            assert_eq!(addresses(&[seed.to_owned()]).ok(), expect, "{seed}");
        };
        check("10.0.0.1:8080", Some("10.0.0.1:8080"));
        check("http://node-1:8080/", Some("node-1:8080"));
        check("[::1]:8080", Some("[::1]:8080"));
        check("https://node-1:8080", Some("node-1:8080"));
        check("ftp://node-1:8080", None);
        check("http://node-1:8080/ui", None);
        check("node-1", None);
        check("user@node-1:8080", None);
        check("", None);
    }
}
