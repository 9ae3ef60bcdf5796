//! A cluster of the release binary for measurements, and a plain HTTP client.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;

/// Timeout of a request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the state of a new cluster is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options for checks that measure nothing: small files, and no suspect or dead node after a pause of the machine.
pub(crate) const CHECK_OPTIONS: &[&str] = &["--segment-size=8MiB", "--heartbeat=1s", "--dead-after=10s"];

/// A node, which is killed when this is dropped.
pub(crate) struct Node {
    pub(crate) process: Child,
    pub(crate) public: SocketAddr,
    pub(crate) node: SocketAddr,
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Starts three nodes, and waits until each leads partitions.
pub(crate) fn start(program: &Path, home: &Path, partitions: u32, options: &[&str]) -> io::Result<Vec<Node>> {
    let mut nodes: Vec<Node> = Vec::new();
    for id in ["node-1", "node-2", "node-3"] {
        let mut command = Command::new(program);
        command.args(["serve", "--node-id", id, "--listen", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"]);
        command
            .args([
                "--partitions",
                &partitions.to_string(),
                "--rebalance-delay",
                "1s",
                "--parent-pipe",
                "--data-dir",
            ])
            .arg(home.join(id));
        command.args(options).args(nodes.first().map(|first| format!("--seeds={}", first.node)));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut log = BufReader::new(process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
        let mut lines =
            log.by_ref().map_while(Result::ok).filter_map(|line| serde_json::from_str::<Value>(&line).ok());
        let starting = lines.find(|line| line["message"] == "starting").unwrap_or_default();
        let addr = |name| {
            starting[name].as_str().and_then(|addr| addr.parse().ok()).ok_or(io::ErrorKind::InvalidData)
        };
        nodes.push(Node { process, public: addr("http_local")?, node: addr("node_addr")? });
        thread::spawn(move || log.for_each(drop));
    }
    let is_balanced =
        |topology: &str| (1..=3).all(|number| topology.contains(&format!(r#""leader":"node-{number}""#)));
    let (deadline, mut client) = (Instant::now() + 2 * TIMEOUT, Client::new(nodes[0].public));
    while !client.request("GET /v1/topology", b"").is_ok_and(|topology| is_balanced(&topology)) {
        if Instant::now() > deadline {
            return Err(io::Error::other("the cluster did not form"));
        }
        sleep(POLL_INTERVAL);
    }
    Ok(nodes)
}

/// An HTTP client with one connection.
pub(crate) struct Client {
    addr: SocketAddr,
    connection: Option<BufReader<TcpStream>>,
}

impl Client {
    pub(crate) fn new(addr: SocketAddr) -> Self {
        Self { addr, connection: None }
    }

    /// Sends a request, given as a method and a target. Returns the body of a response with status 200.
    pub(crate) fn request(&mut self, request: &str, body: &[u8]) -> io::Result<String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect_timeout(&self.addr, TIMEOUT)?),
        };
        connection.get_ref().set_read_timeout(Some(TIMEOUT))?;
        connection.get_mut().write_all(&[head(request, body.len()).as_bytes(), body].concat())?;
        let (status, body) = read_response(&mut connection)?;
        self.connection = Some(connection);
        if status.contains(" 200 ") {
            Ok(body)
        } else {
            Err(io::Error::other(format!("{request}: {status}: {body}")))
        }
    }
}

/// Requests a stream, given as a method and a target, and closes the stream at once. Fails unless the status is 200.
pub(crate) fn probe_stream(addr: SocketAddr, request: &str) -> io::Result<()> {
    let mut connection = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    connection.write_all(head(request, 0).as_bytes())?;
    let mut status = String::new();
    BufReader::new(connection).read_line(&mut status)?;
    if status.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(format!("{request}: {status}"))) }
}

/// Returns the head of a request, given as a method and a target.
pub(crate) fn head(request: &str, body_bytes: usize) -> String {
    format!(
        "{request} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {body_bytes}\r\n\r\n"
    )
}

/// Returns the status line and the body of a response that has a length.
pub(crate) fn read_response(connection: &mut impl BufRead) -> io::Result<(String, String)> {
    let lines = connection.lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = lines.collect::<io::Result<Vec<_>>>()?;
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let body = io::read_to_string(connection.take(length.ok_or(io::ErrorKind::UnexpectedEof)?))?;
    Ok((head[0].clone(), body))
}
