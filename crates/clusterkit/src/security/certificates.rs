//! Creates the certificates of the cluster's CA and of nodes (X.509, RFC 5280). All keys are ECDSA with P-256, which
//! every TLS client supports.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clusterkit_core::access::{Authority, Secret};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};

use super::CertificateFiles;
use crate::net::WallTime;

/// Lifetime of a CA: ten years.
const AUTHORITY_LIFETIME: Duration = Duration::from_hours(10 * 365 * 24);
/// A certificate is valid from this long before it was created, for machines whose clocks are behind.
const BACKDATE: Duration = Duration::from_hours(24);
/// Size of random secrets, in bytes.
pub(super) const SECRET_BYTES: usize = 32;
/// Characters of a cluster name that are escaped in a URI.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A certificate can't be created or used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("{}; and {}", .0[0], .0[1])]
    Both(Box<[Self; 2]>),
    #[error("cannot create a certificate: {0}; retry, and report a bug if it fails again")]
    Create(#[from] rcgen::Error),
    #[error("cannot read {}: {source}; check the path and its permissions", file.display())]
    File { file: PathBuf, source: io::Error },
    #[error("other machines would refuse the certificate in {}: {source}; {advice}", file.display())]
    Invalid { file: PathBuf, source: rustls::Error, advice: &'static str },
    #[error(
        "cannot use the key in {} with the certificate in {}: {source}; check that they match, that the node's certificate \
         is the first in its file, and that the key is RSA of 2,048 bits or more, P-256, P-384 or Ed25519",
        files.key.display(), files.certificate.display()
    )]
    Key { files: CertificateFiles, source: rustls::Error },
    #[error("{} has no {what} in PEM format; check that the key and the certificate are not swapped, and convert DER or encrypted files with openssl", file.display())]
    Pem { file: PathBuf, what: &'static str },
    #[error("the operating system returned no random bytes: {0}; check that getrandom is allowed")]
    Random(#[from] getrandom::Error),
    #[error("{} is not a certificate of this node; use one with the subject alternative name URI:{uri}", file.display())]
    Role { file: PathBuf, uri: String },
    #[error("certificate {position} in {} is not a valid X.509 certificate; remove or replace it", file.display())]
    Root { file: PathBuf, position: usize },
    #[error("cannot use a certificate or key: {0}; check that they match, and that all TLS files are valid")]
    Tls(#[from] rustls::Error),
}

/// A certificate, those of its intermediate CAs, and its private key.
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
}

/// The identity in the certificate of a node.
#[derive(Debug, Clone)]
pub(super) struct CertificateSubject {
    pub(super) node: String,
    /// See [`node_uri_prefix`].
    pub(super) uri: String,
    /// Names and IP addresses under which clients reach the node.
    pub(super) hosts: Vec<String>,
}

pub(crate) fn random_secret() -> Result<Secret, CertificateError> {
    let mut bytes = vec![0; SECRET_BYTES];
    getrandom::fill(&mut bytes)?;
    Ok(Secret(bytes))
}

/// Returns the start of the URI that makes a certificate one of a node of this cluster. The node id follows.
pub(super) fn node_uri_prefix(cluster_name: &str) -> String {
    format!("spiffe://{}/node/", utf8_percent_encode(cluster_name, ESCAPED))
}

/// Creates the first CA of a cluster, or the successor of `previous`.
pub(crate) fn create_authority(
    previous: Option<&Authority>,
    now: WallTime,
) -> Result<Authority, CertificateError> {
    let key = generate_key()?;
    let generation = previous.map_or(1, |previous| previous.generation + 1);
    // A client that trusts several clusters finds a CA by its name.
    let name = format!("ClusterKit CA {generation} {:016x}", getrandom::u64()?);
    let mut params = authority_params(&name);
    set_validity(&mut params, now, AUTHORITY_LIFETIME);
    // A founding token may come from a machine whose clock is far ahead.
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    let cross_certificate = match previous {
        Some(previous) => params.signed_by(&key, &issuer(previous)?)?.der().to_vec(),
        None => Vec::new(),
    };
    let certificate = params.self_signed(&key)?.der().to_vec();
    let key = Secret(key.serialize_der());
    Ok(Authority { generation, name, certificate, cross_certificate, key, is_retired: false })
}

/// Issues a certificate with a new key, signed by the last of `authorities`. The chain leads to each of them.
pub(super) fn issue(
    authorities: &[Authority],
    subject: &CertificateSubject,
    now: WallTime,
    lifetime: Duration,
) -> Result<Credentials, CertificateError> {
    let signer = authorities.last().ok_or(rcgen::Error::CouldNotParseKeyPair)?;
    // Settings can have patterns and names that no certificate can have.
    let is_host = |host: &&String| ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok();
    let mut params =
        CertificateParams::new(subject.hosts.iter().filter(is_host).cloned().collect::<Vec<_>>())?;
    params.subject_alt_names.push(SanType::URI(subject.uri.as_str().try_into()?));
    params.distinguished_name = common_name(&subject.node);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, now, lifetime.min(AUTHORITY_LIFETIME));
    let key = generate_key()?;
    let leaf = params.signed_by(&key, &issuer(signer)?)?.der().clone();
    // The first CA is in the chain, too, because a joining node knows only a hash of it.
    let issuers = authorities.iter().rev().map(|authority| match authority.cross_certificate.is_empty() {
        true => CertificateDer::from(authority.certificate.clone()),
        false => CertificateDer::from(authority.cross_certificate.clone()),
    });
    let chain = [leaf].into_iter().chain(issuers).collect();
    Ok(Credentials { chain, key: PrivatePkcs8KeyDer::from(key.serialize_der()).into() })
}

/// Returns a certificate in PEM format (RFC 7468).
pub(crate) fn pem(certificate: &[u8]) -> String {
    let lines: Vec<_> = certificate.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Generates a P-256 key. The library's default is P-384, with which a handshake takes many times as long.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn issuer(authority: &Authority) -> Result<Issuer<'static, KeyPair>, CertificateError> {
    Ok(Issuer::new(authority_params(&authority.name), KeyPair::try_from(authority.key.0.as_slice())?))
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.use_authority_key_identifier_extension = true;
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn set_validity(params: &mut CertificateParams, now: WallTime, lifetime: Duration) {
    let (epoch, now) = (rcgen::date_time_ymd(1970, 1, 1), Duration::from_millis(now.0));
    params.not_before = epoch + now.saturating_sub(BACKDATE);
    params.not_after = epoch + now + lifetime;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{Clock as _, SystemClock};

    #[test]
    fn authorities_and_nodes_have_p256_keys() {
        let now = SystemClock.wall();
        let authority = create_authority(None, now).unwrap();
        let subject =
            CertificateSubject { node: "a".into(), uri: node_uri_prefix("demo") + "a", hosts: Vec::new() };
        let node = issue(std::slice::from_ref(&authority), &subject, now, AUTHORITY_LIFETIME).unwrap();
        for key in [authority.key.0.as_slice(), node.key.secret_der()] {
            assert_eq!(KeyPair::try_from(key).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
        }
    }
}
