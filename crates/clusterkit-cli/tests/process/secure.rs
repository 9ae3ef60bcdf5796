//! A cluster in which every connection needs a credential, and clients for it.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clusterkit::core::access::Authority;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, SanType};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;

use crate::harness::{DEADLINE, Finished, NodePlan, Running, clusterkit, finish, plans, run};
use crate::http::Reply;

/// The server name that selects the TLS settings for nodes.
const NODE_SERVER_NAME: &str = "node.clusterkit.invalid";

pub(crate) enum Credential {
    None,
    Token(String),
    Certificate(Arc<ClientConfig>),
}

/// Nodes with one replica of each partition.
pub(crate) struct SecureCluster {
    pub(crate) nodes: Vec<Running>,
    pub(crate) plans: Vec<NodePlan>,
    founding: String,
    pub(crate) home: TempDir,
}

/// A response whose body hasn't been read.
pub(crate) struct Response {
    pub(crate) head: String,
    pub(crate) body: Box<dyn BufRead>,
}

impl Response {
    pub(crate) fn status(&self) -> u16 {
        Reply { head: self.head.clone(), body: String::new() }.status()
    }

    pub(crate) fn read_body(mut self) -> Reply {
        let mut body = Vec::new();
        self.body.read_to_end(&mut body).expect("a body");
        Reply { head: self.head, body: String::from_utf8_lossy(&body).into_owned() }
    }
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

impl SecureCluster {
    pub(crate) fn start(count: usize) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let (founding, file) =
            (run(&["token", "create", "--founding"]).stdout.trim().to_owned(), home.path().join("founding"));
        fs::write(&file, &founding).expect("a file");
        let (file, hosts) = (file.display().to_string(), ["--allowed-hosts", NODE_SERVER_NAME]);
        let options = [
            "--trust-local=false",
            "--join-token-file",
            &file,
            "--replication-factor",
            "1",
            "--partitions",
            "4",
        ];
        let plans = plans(&home, count, &[&options[..], &hosts].concat());
        let cluster = Self { nodes: plans.iter().map(NodePlan::start).collect(), plans, founding, home };
        for node in 0..count {
            let is_served = || cluster.command(node, &cluster.founder(), &["kv", "scan"]).code == Some(0);
            crate::harness::eventually("keys are served", || is_served().then_some(()));
        }
        cluster
    }

    pub(crate) fn founder(&self) -> Credential {
        Credential::Token(self.founding.clone())
    }

    /// Creates a user with one permission, and returns a token.
    pub(crate) fn user(&self, name: &str, permission: &str) -> Credential {
        let role = format!("of-{name}");
        self.admin(&["role", "set", &role, "--allow", permission]);
        self.admin(&["user", "set", name, "--role", &role]);
        Credential::Token(self.admin(&["token", "create", "--user", name]).stdout.trim().to_owned())
    }

    /// Returns a certificate as a node has it.
    #[allow(deprecated, reason = "there is only one provider")]
    pub(crate) fn node_certificate(&self) -> Credential {
        let bytes = URL_SAFE_NO_PAD.decode(&self.founding["ckf_".len()..]).expect("base64");
        let (authority, _): (Authority, Vec<u8>) =
            clusterkit_wire::versioned::decode(&bytes, 2..=2).expect("a CA");
        let mut of_issuer = CertificateParams::default();
        of_issuer.distinguished_name.push(DnType::CommonName, authority.name);
        let issuer = Issuer::new(of_issuer, KeyPair::try_from(authority.key.0).expect("a key"));
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
        params
            .subject_alt_names
            .push(SanType::URI("spiffe://clusterkit-cluster/node/node-1".try_into().expect("ASCII")));
        let chain = vec![params.signed_by(&key, &issuer).expect("a certificate").der().clone()];
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate.into()).expect("a CA");
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let config = ClientConfig::builder().with_root_certificates(roots).with_client_auth_cert(chain, key);
        Credential::Certificate(Arc::new(config.expect("a valid key")))
    }

    /// Runs a command as the founder, over TLS. The command must succeed.
    pub(crate) fn admin(&self, args: &[&str]) -> Finished {
        let mut command = clusterkit(args);
        command.env("CK_URL", &self.plans[0].http).env("CK_TOKEN", &self.founding);
        let finished = finish(command);
        assert_eq!(finished.code, Some(0), "{args:?}: {finished:?}");
        finished
    }

    /// Runs a command in the directory of the cluster, without TLS.
    pub(crate) fn command(&self, node: usize, credential: &Credential, args: &[&str]) -> Finished {
        let mut command = clusterkit(args);
        command.env("CK_URL", format!("http://{}", self.plans[node].http)).current_dir(self.home.path());
        if let Credential::Token(token) = credential {
            command.env("CK_TOKEN", token);
        }
        finish(command)
    }

    /// Sends a request, given as a method and a target, and reads the head of the response.
    pub(crate) fn send(
        &self,
        node: usize,
        credential: &Credential,
        request: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Response {
        let socket = TcpStream::connect(&self.plans[node].http).expect("a connection");
        socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        socket.set_nodelay(true).expect("an option");
        let mut headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let mut stream: Box<dyn Stream> = match credential {
            Credential::None => Box::new(socket),
            Credential::Token(token) => {
                headers.push_str(&format!("authorization: Bearer {token}\r\n"));
                Box::new(socket)
            }
            Credential::Certificate(config) => {
                let session =
                    ClientConnection::new(Arc::clone(config), NODE_SERVER_NAME.try_into().expect("a name"));
                Box::new(StreamOwned::new(session.expect("valid settings"), socket))
            }
        };
        let head = format!(
            "{request} HTTP/1.1\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).expect("sent");
        let (mut head, mut body) = (String::new(), BufReader::new(stream));
        while !head.ends_with("\r\n\r\n") {
            assert!(body.read_line(&mut head).expect("a response") > 0, "{request}: {head}");
        }
        Response { head, body: Box::new(body) }
    }
}

#[test]
fn the_url_of_a_node_has_the_scheme_of_the_request() {
    let cluster = SecureCluster::start(1);
    for (credential, scheme) in [(cluster.founder(), "http://"), (cluster.node_certificate(), "https://")] {
        let nodes = cluster.send(0, &credential, "GET /cluster/nodes", &[], b"").read_body().body;
        assert!(nodes.contains(scheme), "{nodes}");
    }
}
