//! Encryption, authentication and permissions. [`SECURITY.md`] has the threat model.
//!
//! A node is secure without any setting. Connections from its own machine are trusted. Other machines need TLS, and a
//! node certificate or a token:
//!
//! - When a cluster forms, it creates a certificate authority (CA). Every node has the key of the CA, and issues and
//!   renews its own certificate.
//! - A node on another machine gets the CA with a [join token](Security::join_token).
//! - Clients send a bearer token. The [`Principal`] of a request has the permissions of the token's user.
//!
//! [`SECURITY.md`]: https://github.com/clusterkit/clusterkit/blob/main/SECURITY.md

mod certificates;
mod directory;
mod principal;
mod tls;
mod token;
mod verifier;

use std::path::PathBuf;
use std::time::Duration;

pub use clusterkit_core::access::{CLUSTER_SERVICE, Permission, Verb};

#[cfg(feature = "http")]
pub(crate) use self::certificates::pem;
pub(crate) use self::certificates::{CertificateError, create_authority, random_secret};
pub(crate) use self::directory::{Directory, ValidTokens};
pub(crate) use self::principal::log_denial;
pub use self::principal::{AUDIT_LOG, Denied, Principal};
#[cfg(feature = "http")]
pub(crate) use self::principal::{PrincipalKind, TokenUser};
#[cfg(any(feature = "http-client", feature = "grpc"))]
pub(crate) use self::tls::NodeNet;
pub(crate) use self::tls::{Authenticated, TLS_FIRST_BYTE, Tls};
#[cfg(feature = "http")]
pub(crate) use self::token::new_token;
pub use self::token::{InvalidJoinToken, JoinToken};
pub(crate) use self::token::{JoinSecret, hash_token};
pub(crate) use self::verifier::{KeyPin, key_pin, node_of};

/// Default lifetime of the certificate of a node.
pub const CERTIFICATE_LIFETIME_DEFAULT: Duration = Duration::from_hours(30 * 24);
/// Shortest lifetime of the certificate of a node.
pub const CERTIFICATE_LIFETIME_MIN: Duration = Duration::from_secs(3);
/// Interval at which certificate files are read again.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Security settings of a node, for [`Builder::security`](crate::Builder::security).
#[derive(Debug, Clone)]
#[must_use]
pub struct Security {
    pub(crate) trusts_local: bool,
    pub(crate) join_token: Option<JoinToken>,
    pub(crate) certificate_lifetime: Duration,
    /// The operator's certificate for this node, and the file with the operator's CAs.
    pub(crate) node_files: Option<(CertificateFiles, PathBuf)>,
    pub(crate) public_files: Option<CertificateFiles>,
}

/// A certificate chain and its private key, as PEM files. A node reads them again every [`RELOAD_INTERVAL`], and keeps
/// the previous certificate while they are invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by the certificates of intermediate CAs.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl Default for Security {
    fn default() -> Self {
        Self {
            trusts_local: true,
            join_token: None,
            certificate_lifetime: CERTIFICATE_LIFETIME_DEFAULT,
            node_files: None,
            public_files: None,
        }
    }
}

impl Security {
    /// Sets whether connections from this machine need no credentials. Default `true`: any process on the machine is then
    /// an administrator, and nodes on the same machine use no TLS. Turn it off if the machine has other users, or a proxy
    /// that forwards connections from elsewhere. Nodes on the same machine need the same setting.
    pub fn trust_local(mut self, is_trusted: bool) -> Self {
        self.trusts_local = is_trusted;
        self
    }

    /// Sets the token with which this node gets the CA of its cluster. Needed only at the first start, and after the
    /// node has missed a rotation of the CA.
    pub fn join_token(mut self, token: JoinToken) -> Self {
        self.join_token = Some(token);
        self
    }

    /// Sets the lifetime of the certificates that this node issues for itself, at least [`CERTIFICATE_LIFETIME_MIN`]. Default
    /// 30 days. The node renews its certificate after a third of this time. The clocks of other nodes and of clients may be
    /// ahead by the rest, and behind by a day.
    pub fn certificate_lifetime(mut self, lifetime: Duration) -> Self {
        self.certificate_lifetime = lifetime.max(CERTIFICATE_LIFETIME_MIN);
        self
    }

    /// Uses your own certificates instead of a CA of the cluster. `authorities` is a PEM file with the CAs of all nodes.
    ///
    /// The certificate must be valid for servers and clients, and have the URI `spiffe://<cluster name>/node/<node id>`
    /// as a subject alternative name. Other certificates of the same CAs are not accepted as nodes.
    pub fn node_certificate(mut self, files: CertificateFiles, authorities: impl Into<PathBuf>) -> Self {
        self.node_files = Some((files, authorities.into()));
        self
    }

    /// Uses your own certificate on the public port. Default: the certificate of the node.
    pub fn public_certificate(mut self, files: CertificateFiles) -> Self {
        self.public_files = Some(files);
        self
    }
}
