//! Verifies the certificate of a node that this node connects to.
//!
//! Nodes change their addresses, so the host name is not checked. A certificate must instead name a node of this cluster,
//! and the handshake of the transport compares that name with the node's hello.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::EndEntityCert;

/// SHA-256 of the public key of a CA (RFC 7469, 2.4).
pub(crate) type KeyPin = [u8; 32];

/// The CAs that may have signed a certificate.
#[derive(Debug)]
pub(super) enum TrustAnchors {
    Roots(Arc<RootCertStore>),
    /// The CA in the presented chain that has this key.
    Pinned(KeyPin),
}

#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) trust: TrustAnchors,
    /// Start of the URIs of this cluster's nodes. Empty to accept a node of any cluster name.
    pub(super) uri_prefix: String,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut pinned = RootCertStore::empty();
        let roots = match &self.trust {
            TrustAnchors::Roots(roots) => roots,
            TrustAnchors::Pinned(pin) => {
                let authority = intermediates.iter().find(|candidate| key_pin(candidate) == Some(*pin));
                pinned.add(authority.ok_or(CertificateError::UnknownIssuer)?.clone())?;
                &pinned
            }
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;
        node_of(certificate, &self.uri_prefix).ok_or(CertificateError::NotValidForName)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the node id in a certificate: the rest of its URI with this prefix. Doesn't verify the certificate.
pub(crate) fn node_of(certificate: &CertificateDer<'_>, uri_prefix: &str) -> Option<String> {
    let parsed = EndEntityCert::try_from(certificate).ok()?;
    parsed.valid_uri_names().find_map(|uri| uri.strip_prefix(uri_prefix)).map(str::to_owned)
}

/// Returns an error if a certificate has expired, is not valid yet, or is not valid for servers.
pub(super) fn server_defect(certificate: &CertificateDer<'_>, now: UnixTime) -> Option<Error> {
    use CertificateError::{ExpiredContext, InvalidPurposeContext, NotValidYetContext};
    check_dates(certificate, now).err().filter(|error| {
        matches!(
            error,
            Error::InvalidCertificate(
                ExpiredContext { .. } | InvalidPurposeContext { .. } | NotValidYetContext { .. }
            )
        )
    })
}

/// Removes the current time from an error, because a warning is logged again whenever its text changes.
pub(super) fn without_time(error: Error) -> Error {
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
            CertificateError::Expired.into()
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            CertificateError::NotValidYet.into()
        }
        error => error,
    }
}

/// Returns the time at which a certificate expires, in seconds since 1970.
pub(super) fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    match check_dates(certificate, UnixTime::since_unix_epoch(std::time::Duration::MAX)) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// Verifies a certificate without a CA. This always fails, but the dates and the purpose are checked before the issuer.
fn check_dates(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], now, &[])
}

/// Returns the hash of the public key in a certificate.
pub(crate) fn key_pin(certificate: &[u8]) -> Option<KeyPin> {
    let certificate = CertificateDer::from(certificate);
    Some(sha256(&EndEntityCert::try_from(&certificate).ok()?.subject_public_key_info()))
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}
