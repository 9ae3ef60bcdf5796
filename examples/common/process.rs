//! Runs nodes as child processes on this machine, with real sockets and signals and a temporary directory.

use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::http::{Http, HttpError, HttpRequest};
use crate::limits::{LOOK_PAUSE, READY_TIMEOUT, REQUEST_TIMEOUT, STARTS_MAX, STOP_TIMEOUT};
use crate::view::TopologyView;

/// The command that starts a node. Options that every node gets are added to `args`.
#[derive(Debug, Clone)]
pub struct Program {
    /// Path of the executable.
    pub path: PathBuf,
    /// Arguments that select the node mode of the executable.
    pub args: Vec<String>,
}

impl Program {
    /// Starts nodes with the running executable and `args`.
    ///
    /// # Errors
    ///
    /// Returns an error if the path of the running executable cannot be determined.
    pub fn this(args: impl IntoIterator<Item = &'static str>) -> io::Result<Self> {
        let args = args.into_iter().map(ToOwned::to_owned).collect();
        Ok(Self { path: std::env::current_exe()?, args })
    }
}

/// A cluster of child processes. No child outlives this value: each child is killed when its handle is
/// dropped, and exits when its standard input is closed.
#[derive(Debug)]
pub struct Processes {
    program: Program,
    /// The running nodes.
    nodes: Vec<NodeProcess>,
    started: usize,
    http: Http,
    // Dropped last, when no node writes to the directory any more.
    dir: TempDir,
}

/// A node that runs as a child process.
#[derive(Debug)]
pub struct NodeProcess {
    /// Node id.
    pub id: String,
    /// Address for clients.
    pub public_addr: String,
    node_addr: String,
    log: PathBuf,
    child: Child,
    input: Option<ChildStdin>,
}

impl Processes {
    /// Starts `count` nodes that form a cluster, and waits until every partition has all its replicas.
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if the cluster could not be started in time. No child is left running.
    pub async fn start(program: Program, count: usize) -> Result<Self, ProcessError> {
        let mut starts = 1;
        loop {
            let outcome = Self::attempt(program.clone(), count).await;
            match outcome {
                // Another process took one of the ports before the node could bind it.
                Err(ProcessError::Ended { .. }) if starts < STARTS_MAX => starts += 1,
                outcome => return outcome,
            }
        }
    }

    async fn attempt(program: Program, count: usize) -> Result<Self, ProcessError> {
        let dir = tempfile::Builder::new().prefix("clusterkit-example-").tempdir()?;
        let mut cluster = Self { program, nodes: Vec::new(), started: 0, http: Http::new(), dir };
        let ports = free_addrs(2 * count)?;
        let (public, internal) = ports.split_at(count);
        let expect = ["--expect".to_owned(), count.to_string()];
        for (public_addr, node_addr) in public.iter().zip(internal) {
            cluster.spawn(public_addr, node_addr, internal, &expect)?;
        }
        cluster.wait_until_whole(READY_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Starts one more node, which joins the cluster.
    ///
    /// # Errors
    ///
    /// Returns [`ProcessError::Io`] if the process could not be started.
    pub fn add(&mut self) -> Result<&NodeProcess, ProcessError> {
        let ports = free_addrs(2)?;
        let seeds: Vec<_> = self.nodes.iter().map(|node| node.node_addr.clone()).collect();
        self.spawn(&ports[0], &ports[1], &seeds, &[])
    }

    fn spawn(
        &mut self,
        public_addr: &str,
        node_addr: &str,
        seeds: &[String],
        more: &[String],
    ) -> Result<&NodeProcess, ProcessError> {
        self.started += 1;
        let id = format!("node-{}", self.started);
        let (data_dir, log) = (self.dir.path().join(&id), self.dir.path().join(format!("{id}.log")));
        let output = File::create(&log)?;
        let mut command = Command::new(&self.program.path);
        command.args(&self.program.args);
        command.args(["--id", &id, "--http", public_addr, "--listen", node_addr]);
        command.args(["--seeds", &seeds.join(",")]).arg("--data-dir").arg(data_dir).args(more);
        command.stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        // Ctrl-C reaches only this process, which then stops the children.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn()?;
        let input = child.stdin.take();
        let (public_addr, node_addr) = (public_addr.to_owned(), node_addr.to_owned());
        self.nodes.push(NodeProcess { id, public_addr, node_addr, log, child, input });
        Ok(self.nodes.last().expect("a node was just added"))
    }

    /// Returns the running nodes.
    #[must_use]
    pub fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// Returns the client addresses of the running nodes.
    #[must_use]
    pub fn addrs(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.public_addr.clone()).collect()
    }

    /// Kills the node at index `at` with SIGKILL, and returns its id.
    ///
    /// # Errors
    ///
    /// Returns [`ProcessError::Io`] if the process could not be killed.
    pub async fn kill(&mut self, at: usize) -> Result<String, ProcessError> {
        let mut node = self.nodes.remove(at);
        node.child.kill().await?;
        Ok(node.id)
    }

    /// Drains a node: it moves its partitions to other nodes and leaves the cluster.
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if no node accepted the request in time.
    pub async fn drain(&self, node: &str) -> Result<(), ProcessError> {
        self.send_admin_request(&format!("/v1/nodes/{node}/drain"), &serde_json::json!({})).await
    }

    /// Removes a dead node from the cluster for good, so that its replicas are rebuilt on other nodes at
    /// once.
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if no node accepted the request in time.
    pub async fn remove(&self, node: &str) -> Result<(), ProcessError> {
        self.send_admin_request(&format!("/v1/nodes/{node}/remove"), &serde_json::json!({"force": true}))
            .await
    }

    /// Sends an admin request to one node after another until it succeeds. It may fail during an election.
    async fn send_admin_request(&self, path: &str, body: &serde_json::Value) -> Result<(), ProcessError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let mut nodes = self.nodes.iter().cycle();
        loop {
            let addr = &nodes.next().expect("at least one node is running").public_addr;
            let ask = HttpRequest::post(addr, path, body)?;
            match self.http.send(&ask, REQUEST_TIMEOUT).await {
                Ok(reply) if reply.status.is_success() => return Ok(()),
                // An earlier attempt succeeded, and its response was lost.
                Ok(reply) if reply.status == hyper::StatusCode::NOT_FOUND => return Ok(()),
                outcome if Instant::now() > deadline => {
                    let status =
                        |reply: crate::http::HttpResponse| HttpError::Status { status: reply.status };
                    return Err(outcome.map_or_else(|error| error, status).into());
                }
                _ => sleep(LOOK_PAUSE).await,
            }
        }
    }

    /// Returns the newest topology that any node knows.
    pub async fn view(&self) -> Option<TopologyView> {
        let asked = self.nodes.iter().map(|node| TopologyView::fetch(&self.http, &node.public_addr));
        let views = futures_util::future::join_all(asked).await.into_iter().flatten();
        views.max_by_key(|view| view.version)
    }

    /// Waits until all running nodes are members, every partition has all its replicas, and nothing moves.
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if a node has ended, or after the timeout `patience`.
    pub async fn wait_until_whole(
        &mut self,
        patience: std::time::Duration,
    ) -> Result<TopologyView, ProcessError> {
        let count = self.nodes.len();
        self.wait_for(patience, |view| view.nodes.len() == count && view.is_whole()).await
    }

    /// Waits until the topology satisfies `wanted`.
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if a node has ended, or after the timeout `patience`.
    pub async fn wait_for(
        &mut self,
        patience: std::time::Duration,
        wanted: impl Fn(&TopologyView) -> bool,
    ) -> Result<TopologyView, ProcessError> {
        let deadline = Instant::now() + patience;
        loop {
            let view = self.view().await;
            if let Some(view) = view.filter(|view| wanted(view)) {
                return Ok(view);
            }
            self.check_alive()?;
            if Instant::now() > deadline {
                return Err(ProcessError::NotInTime { seconds: patience.as_secs() });
            }
            sleep(LOOK_PAUSE).await;
        }
    }

    /// Returns an error with the last log line of a node that has ended unexpectedly.
    fn check_alive(&mut self) -> Result<(), ProcessError> {
        for node in &mut self.nodes {
            if let Some(status) = node.child.try_wait()? {
                let words = last_words(&node.log).unwrap_or_else(|| status.to_string());
                return Err(ProcessError::Ended { node: node.id.clone(), words });
            }
        }
        Ok(())
    }

    /// Waits until a node has exited by itself, and removes it from the list of nodes.
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if the node has failed, or is still running after [`READY_TIMEOUT`].
    pub async fn ended(&mut self, node: &str) -> Result<(), ProcessError> {
        let Some(at) = self.nodes.iter().position(|known| known.id == node) else { return Ok(()) };
        let ended = timeout(READY_TIMEOUT, self.nodes[at].child.wait()).await;
        if !ended.map_err(|_| ProcessError::NotInTime { seconds: READY_TIMEOUT.as_secs() })??.success() {
            return self.check_alive();
        }
        self.nodes.remove(at);
        Ok(())
    }

    /// Stops all nodes, and kills those that are still running after [`STOP_TIMEOUT`].
    ///
    /// # Errors
    ///
    /// Returns a [`ProcessError`] if a node had ended unexpectedly, or a process could not be killed.
    pub async fn stop(mut self) -> Result<(), ProcessError> {
        self.check_alive()?;
        self.nodes.iter_mut().for_each(|node| node.input = None);
        for mut node in self.nodes {
            if timeout(STOP_TIMEOUT, node.child.wait()).await.is_err() {
                node.child.kill().await?;
            }
        }
        Ok(())
    }
}

/// Returns `count` unused local addresses. All ports are bound until the last one is chosen, so that no
/// port is returned twice.
fn free_addrs(count: usize) -> io::Result<Vec<String>> {
    let held: io::Result<Vec<_>> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    held?.iter().map(reserve).collect()
}

/// Returns the address of `listener`, and leaves a connection in TIME-WAIT on its port. Until that ends, Linux gives the
/// port only to programs that ask for it by number.
fn reserve(listener: &TcpListener) -> io::Result<String> {
    let addr = listener.local_addr()?;
    let _client = TcpStream::connect(addr)?;
    // The side that closes first enters TIME-WAIT.
    drop(listener.accept()?);
    Ok(addr.to_string())
}

fn last_words(log: &Path) -> Option<String> {
    let text = fs::read_to_string(log).ok()?;
    text.lines().last().map(ToOwned::to_owned)
}

/// A node process failed, or the cluster did not reach the expected state.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// A node ended unexpectedly.
    #[error("{node} ended unexpectedly: {words}")]
    Ended {
        /// Node id.
        node: String,
        /// Last line of the node's log.
        words: String,
    },
    /// A request to a node failed.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// A process, file or port could not be used.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The cluster did not reach the expected state in time.
    #[error("the cluster did not reach the expected state within {seconds} s")]
    NotInTime {
        /// Time waited, in seconds.
        seconds: u64,
    },
}
