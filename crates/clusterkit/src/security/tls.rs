//! The TLS settings of a node, which change while it runs, and the handshakes that use them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use clusterkit_core::access::Authority;
use parking_lot::Mutex;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{ClientConfig, CommonState, ConfigBuilder, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::sync::CancellationToken;

use super::certificates::{CertificateError, CertificateSubject, Credentials, issue, node_uri_prefix};
use super::verifier::{KeyPin, NodeVerifier, TrustAnchors, expiry, node_of, server_defect, without_time};
use super::{CertificateFiles, Security};
use crate::net::{Clock, Connection};

/// First byte that a TLS client sends: the type of a handshake record (RFC 8446, 5.1).
pub(crate) const TLS_FIRST_BYTE: u8 = 0x16;
/// The server name that nodes ask for. On the public port, it selects the settings for nodes.
const NODE_SERVER_NAME: &str = "node.clusterkit.invalid";
/// Size of the read buffer of a connection between nodes, in bytes. Without it, rustls makes a system call for every 4 KiB.
const READ_BUFFER_BYTES: usize = 64 * 1024;

const NO_CERTIFICATE: &str = "this node has no certificate; start it with a token of `clusterkit token create --join`, or, if the cluster ran with --insecure, start all nodes with the same founding token";
const NODE_ADVICE: &str = "check its dates and the clock, that it is valid for servers and clients, that the file includes the \
                           intermediate certificates, and that the CA file has its CA";
const PUBLIC_ADVICE: &str = "check its dates and the clock, and that it is valid for servers";

type Result<T, E = CertificateError> = std::result::Result<T, E>;

/// The certificates of a node and the CAs that it trusts.
#[derive(Debug)]
pub(crate) struct Tls {
    pub(crate) options: Security,
    node: String,
    uri_prefix: String,
    provider: Arc<CryptoProvider>,
    time: Arc<NodeTime>,
    current: Mutex<TlsConfigs>,
}

#[derive(Debug, Default)]
struct TlsConfigs {
    node: Option<Arc<NodeConfig>>,
    public: Option<Arc<ServerConfig>>,
    /// Content of the operator's files for each port when they were last used. The certificate comes first.
    files: BTreeMap<&'static str, Vec<Vec<u8>>>,
    /// When the certificate of each port expires, in seconds since 1970.
    expiries: BTreeMap<&'static str, u64>,
}

/// Settings for connections between nodes.
#[derive(Debug)]
struct NodeConfig {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    roots: Vec<CertificateDer<'static>>,
    /// Cancelled when one of `roots` is no longer trusted.
    distrusted: CancellationToken,
}

/// Proof that the other end of a connection is a node of this cluster.
#[derive(Debug, Clone)]
pub(crate) struct Authenticated {
    /// The node id in its certificate.
    pub(crate) node: String,
    /// Cancelled when a CA is retired. The connection must then be closed, because that CA may have signed the certificate.
    pub(crate) distrusted: CancellationToken,
}

impl Tls {
    /// Fails if the operator's certificates can't be used.
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange; ARCHITECTURE.md says why it is used"
    )]
    pub(crate) fn new(
        options: Security,
        cluster_name: &str,
        node: &str,
        clock: Arc<dyn Clock>,
    ) -> Result<Self> {
        let tls = Self {
            options,
            node: node.to_owned(),
            uri_prefix: node_uri_prefix(cluster_name),
            provider: Arc::new(rustls::crypto::ring::default_provider()),
            time: Arc::new(NodeTime(clock)),
            current: Mutex::default(),
        };
        tls.reload()?;
        Ok(tls)
    }

    /// Returns when the certificate of each port expires, in seconds since 1970.
    pub(crate) fn expiries(&self) -> BTreeMap<&'static str, u64> {
        self.current.lock().expiries.clone()
    }

    /// Returns true if a connection needs neither TLS nor credentials.
    pub(crate) fn trusts(&self, connection: &Connection) -> bool {
        self.options.trusts_local && connection.is_local()
    }

    /// Issues a new certificate for this node, and trusts the `authorities` that aren't retired. `hosts` are the names and
    /// addresses of the node. Does nothing if the node has the operator's certificate.
    pub(crate) fn renew(&self, authorities: &[Authority], hosts: Vec<String>) -> Result<()> {
        if self.options.node_files.is_some() || authorities.is_empty() {
            return Ok(());
        }
        let subject = CertificateSubject { node: self.node.clone(), uri: self.uri(), hosts };
        let credentials =
            issue(authorities, &subject, self.time.0.wall(), self.options.certificate_lifetime)?;
        let trusted = authorities.iter().filter(|authority| !authority.is_retired);
        let roots = trusted.map(|authority| authority.certificate.clone().into()).collect();
        self.use_for_node(credentials, roots)
    }

    /// Reads the operator's certificates again. Returns true if they have changed. Blocks.
    pub(crate) fn reload(&self) -> Result<bool> {
        let Security { node_files, public_files, .. } = &self.options;
        // The files of one port must not hold up the renewal of the other port's certificate.
        let node = node_files.as_ref().map(|(files, authorities)| self.reload_port(files, Some(authorities)));
        let public = public_files.as_ref().map(|files| self.reload_port(files, None));
        match (node.unwrap_or(Ok(false)), public.unwrap_or(Ok(false))) {
            (Err(node), Err(public)) => Err(CertificateError::Both(Box::new([node, public]))),
            (node, public) => Ok(node? | public?),
        }
    }

    /// Reloads the certificate of the node port, which has `authorities`, or else that of the public port.
    fn reload_port(&self, files: &CertificateFiles, authorities: Option<&Path>) -> Result<bool> {
        let port = if authorities.is_some() { "node" } else { "public" };
        let paths = [&*files.certificate, &files.key].into_iter().chain(authorities);
        let contents = paths.map(read).collect::<Result<Vec<_>>>()?;
        let used = self.current.lock().files.get(port).cloned();
        if used.as_ref() == Some(&contents) {
            return Ok(false);
        }
        let (credentials, roots) = (self.read_credentials(files)?, authorities.map(read_roots).transpose()?);
        let (chain, file) = (&credentials.chain, files.certificate.clone());
        let (defect, advice) = match &roots {
            Some(_) if node_of(&chain[0], &self.uri_prefix).as_ref() != Some(&self.node) => {
                return Err(CertificateError::Role { file, uri: self.uri() });
            }
            Some(roots) => (self.node_defect(chain, roots)?, NODE_ADVICE),
            None => (server_defect(&chain[0], self.time.now()), PUBLIC_ADVICE),
        };
        if let Some(defect) = defect {
            let error = CertificateError::Invalid { file, source: without_time(defect), advice };
            // The certificate in use must not hold up changes of the other files.
            if used.is_some_and(|used| used[0] != contents[0]) {
                return Err(error);
            }
            tracing::warn!(target: "clusterkit::security", %error, "TLS connections may fail");
        }
        match roots {
            Some(roots) => self.use_for_node(credentials, roots)?,
            None => self.use_for_public(credentials)?,
        }
        self.current.lock().files.insert(port, contents);
        Ok(true)
    }

    /// Returns the error with which a node that trusts `roots` would refuse a chain, from a server or from a client.
    fn node_defect(
        &self,
        chain: &[CertificateDer<'_>],
        roots: &[CertificateDer<'static>],
    ) -> Result<Option<rustls::Error>> {
        let (store, now, algorithms) =
            (root_store(roots)?, self.time.now(), self.provider.signature_verification_algorithms);
        let as_server = ParsedCertificate::try_from(&chain[0]).and_then(|certificate| {
            verify_server_cert_signed_by_trust_anchor(&certificate, &store, &chain[1..], now, algorithms.all)
        });
        let as_client = self.client_verifier(&store)?.verify_client_cert(&chain[0], &chain[1..], now);
        Ok(as_server.and(as_client).err())
    }

    fn read_credentials(&self, files: &CertificateFiles) -> Result<Credentials> {
        let key = PrivateKeyDer::from_pem_slice(&read(&files.key)?).map_err(|_| CertificateError::Pem {
            file: files.key.clone(),
            what: "unencrypted private key",
        })?;
        let chain = read_certificates(&files.certificate)?;
        CertifiedKey::from_der(chain.clone(), key.clone_key(), &self.provider)
            .map_err(|source| CertificateError::Key { files: files.clone(), source })?;
        Ok(Credentials { chain, key })
    }

    /// Performs the handshake on a connection to another node.
    pub(crate) async fn connect(&self, connection: Connection) -> io::Result<(Connection, Authenticated)> {
        let config = self.node_config()?;
        let mut stream =
            TlsConnector::from(Arc::clone(&config.client)).connect(server_name(), connection).await?;
        let authenticated =
            self.authenticate(stream.get_ref().1, &config)?.ok_or(io::ErrorKind::InvalidData)?;
        stream.get_mut().0.buffer_reads(READ_BUFFER_BYTES);
        Ok((encrypted(stream.into()), authenticated))
    }

    /// Performs the handshake without a certificate, with a node of the CA whose key has the hash `pin`.
    pub(crate) async fn connect_pinned(&self, connection: Connection, pin: KeyPin) -> io::Result<Connection> {
        // The CA is that of one cluster. If the cluster has another name, the later error says so.
        let config =
            self.client_builder(TrustAnchors::Pinned(pin), String::new()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        Ok(encrypted(connector.connect(server_name(), connection).await?.into()))
    }

    /// Performs the handshake on an incoming connection to the node port. A node that wants to join has no certificate.
    pub(crate) async fn accept(
        &self,
        connection: Connection,
    ) -> io::Result<(Connection, Option<Authenticated>)> {
        let config = self.node_config()?;
        let mut stream = TlsAcceptor::from(Arc::clone(&config.server)).accept(connection).await?;
        let authenticated = self.authenticate(stream.get_ref().1, &config)?;
        if authenticated.is_some() {
            stream.get_mut().0.buffer_reads(READ_BUFFER_BYTES);
        }
        Ok((encrypted(stream.into()), authenticated))
    }

    /// Performs the handshake on an incoming connection to the public port. Only nodes are asked for a certificate, because
    /// browsers would ask their users for one.
    #[cfg(feature = "http")]
    pub(crate) async fn accept_public<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(tokio_rustls::server::TlsStream<S>, Option<Authenticated>)> {
        let start =
            tokio_rustls::LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        if start.client_hello().server_name() != Some(NODE_SERVER_NAME) {
            let config = self.current.lock().public.clone().ok_or_else(no_certificate)?;
            return Ok((start.into_stream(config).await?, None));
        }
        let config = self.node_config()?;
        let stream = start.into_stream(Arc::clone(&config.server)).await?;
        let authenticated = self.authenticate(stream.get_ref().1, &config)?;
        Ok((stream, authenticated))
    }

    /// Returns the node in the verified certificate of the other end, or `None` if there is no certificate.
    fn authenticate(&self, session: &CommonState, config: &NodeConfig) -> io::Result<Option<Authenticated>> {
        let Some([certificate, ..]) = session.peer_certificates() else { return Ok(None) };
        let node = node_of(certificate, &self.uri_prefix).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "the certificate names no node of this cluster")
        })?;
        Ok(Some(Authenticated { node, distrusted: config.distrusted.clone() }))
    }

    fn use_for_node(&self, credentials: Credentials, roots: Vec<CertificateDer<'static>>) -> Result<()> {
        let store = root_store(&roots)?;
        let (chain, key) = (&credentials.chain, &credentials.key);
        let client = self.client_builder(TrustAnchors::Roots(Arc::clone(&store)), self.uri_prefix.clone())?;
        let mut client = client.with_client_auth_cert(chain.clone(), key.clone_key())?;
        // A resumed session would skip the check of the certificate.
        client.resumption = Resumption::disabled();
        let verifier = self.client_verifier(&store)?;
        let server = ServerConfig::builder_with_details(Arc::clone(&self.provider), self.time.clone());
        let server = server.with_protocol_versions(&[&TLS13])?.with_client_cert_verifier(verifier);
        let mut server = server.with_single_cert(chain.clone(), key.clone_key())?;
        server.send_tls13_tickets = 0;
        self.current.lock().expiries.extend(expiry(&chain[0]).map(|at| ("node", at)));
        if self.options.public_files.is_none() {
            self.use_for_public(credentials)?;
        }
        let mut current = self.current.lock();
        let distrusted = match current.node.take() {
            Some(old) if old.roots.iter().all(|root| roots.contains(root)) => old.distrusted.clone(),
            old => {
                old.inspect(|old| old.distrusted.cancel());
                CancellationToken::new()
            }
        };
        let (client, server) = (Arc::new(client), Arc::new(server));
        current.node = Some(Arc::new(NodeConfig { client, server, roots, distrusted }));
        Ok(())
    }

    fn use_for_public(&self, Credentials { chain, key }: Credentials) -> Result<()> {
        let server = ServerConfig::builder_with_details(Arc::clone(&self.provider), self.time.clone());
        let server = server.with_safe_default_protocol_versions()?.with_no_client_auth();
        let mut server = server.with_single_cert(chain.clone(), key)?;
        self.current.lock().expiries.extend(expiry(&chain[0]).map(|at| ("public", at)));
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        self.current.lock().public = Some(Arc::new(server));
        Ok(())
    }

    fn client_verifier(&self, roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(&self.provider));
        Ok(verifier
            .allow_unauthenticated()
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?)
    }

    fn client_builder(
        &self,
        trust: TrustAnchors,
        uri_prefix: String,
    ) -> Result<ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>> {
        let algorithms = self.provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_details(Arc::clone(&self.provider), self.time.clone());
        let builder = builder.with_protocol_versions(&[&TLS13])?.dangerous();
        Ok(builder.with_custom_certificate_verifier(Arc::new(NodeVerifier { trust, uri_prefix, algorithms })))
    }

    fn uri(&self) -> String {
        format!("{}{}", self.uri_prefix, self.node)
    }

    fn node_config(&self) -> io::Result<Arc<NodeConfig>> {
        self.current.lock().node.clone().ok_or_else(no_certificate)
    }
}

fn no_certificate() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, NO_CERTIFICATE)
}

fn server_name() -> ServerName<'static> {
    ServerName::try_from(NODE_SERVER_NAME).expect("a valid host name")
}

fn encrypted(stream: TlsStream<Connection>) -> Connection {
    let (plain, _) = stream.get_ref();
    let (local, peer) = (plain.local_addr().to_owned(), plain.peer_addr().to_owned());
    let (reader, writer) = tokio::io::split(stream);
    Connection::new(Box::new(reader), Box::new(writer), local, peer)
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(file).map_err(|source| CertificateError::File { file: file.to_owned(), source })
}

/// Returns at least one certificate.
fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let certificates: Option<Vec<_>> = CertificateDer::pem_slice_iter(&read(file)?).map(Result::ok).collect();
    certificates
        .filter(|certificates| !certificates.is_empty())
        .ok_or_else(|| CertificateError::Pem { file: file.to_owned(), what: "certificate" })
}

fn read_roots(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let roots = read_certificates(file)?;
    match roots.iter().position(|root| RootCertStore::empty().add(root.clone()).is_err()) {
        Some(index) => Err(CertificateError::Root { file: file.to_owned(), position: index + 1 }),
        None => Ok(roots),
    }
}

fn root_store(roots: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>> {
    let mut store = RootCertStore::empty();
    roots.iter().try_for_each(|root| store.add(root.clone()))?;
    Ok(Arc::new(store))
}

/// Checks the validity of certificates by the clock of the node.
#[derive(Debug)]
struct NodeTime(Arc<dyn Clock>);

impl NodeTime {
    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_millis(self.0.wall().0))
    }
}

impl TimeProvider for NodeTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

/// A network whose outgoing connections are authenticated as those of a node, for requests to the public ports of other
/// nodes.
#[cfg(any(feature = "http-client", feature = "grpc"))]
#[derive(Debug)]
pub(crate) struct NodeNet {
    pub(crate) net: Arc<dyn crate::net::Net>,
    pub(crate) tls: Arc<Tls>,
}

#[cfg(any(feature = "http-client", feature = "grpc"))]
impl crate::net::Net for NodeNet {
    fn listen<'a>(
        &'a self,
        addr: &'a str,
    ) -> crate::net::BoxFuture<'a, io::Result<Box<dyn crate::net::Listener>>> {
        self.net.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> crate::net::BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let connection = self.net.connect(addr).await?;
            if self.tls.trusts(&connection) {
                Ok(connection)
            } else {
                Ok(self.tls.connect(connection).await?.0)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use rustls::sign::SingleCertAndKey;

    use super::*;
    use crate::net::SystemClock;
    use crate::security::{create_authority, key_pin};

    fn connected() -> [Connection; 2] {
        <[_; 2]>::from(tokio::io::duplex(1 << 16)).map(|stream| {
            let (reader, writer) = tokio::io::split(stream);
            Connection::new(Box::new(reader), Box::new(writer), "a:1".to_owned(), "b:1".to_owned())
        })
    }

    fn node() -> (Tls, [Authority; 1]) {
        let authorities = [create_authority(None, SystemClock.wall()).unwrap()];
        let tls = Tls::new(Security::default(), "demo", "a", Arc::new(SystemClock)).unwrap();
        tls.renew(&authorities, Vec::new()).unwrap();
        (tls, authorities)
    }

    fn credentials(authorities: &[Authority], uri: &str) -> Credentials {
        let subject = CertificateSubject { node: "b".to_owned(), uri: uri.to_owned(), hosts: Vec::new() };
        issue(authorities, &subject, SystemClock.wall(), Duration::from_hours(1)).unwrap()
    }

    /// Anyone who connects to a node learns its certificates.
    #[tokio::test]
    async fn a_server_needs_the_key_of_its_certificate() {
        let (tls, authorities) = node();
        let [real, other] = [(); 2].map(|()| credentials(&authorities, "spiffe://demo/node/b"));
        for (key, has_key) in [(real.key, true), (other.key, false)] {
            let key = tls.provider.key_provider.load_private_key(key).unwrap();
            let resolver = SingleCertAndKey::from(CertifiedKey::new(real.chain.clone(), key));
            let config = ServerConfig::builder_with_details(Arc::clone(&tls.provider), tls.time.clone());
            let config = config.with_protocol_versions(&[&TLS13]).unwrap().with_no_client_auth();
            let server = TlsAcceptor::from(Arc::new(config.with_cert_resolver(Arc::new(resolver))));

            let [near, far] = connected();
            let (as_member, _) = tokio::join!(tls.connect(near), server.accept(far));
            let ([near, far], pin) = (connected(), key_pin(&authorities[0].certificate).unwrap());
            let (to_join, _) = tokio::join!(tls.connect_pinned(near, pin), server.accept(far));
            assert_eq!([as_member.is_ok(), to_join.is_ok()], [has_key; 2]);
        }
    }

    /// The CA of an operator also signs certificates for other purposes.
    #[tokio::test]
    async fn a_client_certificate_must_name_a_node_of_this_cluster() {
        let (tls, authorities) = node();
        for (uri, is_node) in [
            ("spiffe://demo/node/b", true),
            ("spiffe://demo/client/b", false),
            ("spiffe://other/node/b", false),
        ] {
            let client = Tls::new(Security::default(), "demo", "b", Arc::new(SystemClock)).unwrap();
            let roots = vec![authorities[0].certificate.clone().into()];
            client.use_for_node(credentials(&authorities, uri), roots).unwrap();
            let [near, far] = connected();
            let (accepted, _) = tokio::join!(tls.accept(near), client.connect(far));
            assert_eq!(accepted.is_ok_and(|(_, node)| node.is_some()), is_node, "{uri}");
        }
    }
}
