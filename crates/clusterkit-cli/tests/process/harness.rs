//! Starts, stops and queries the processes under test. No process outlives its test.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::net::{SendFlags, send};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// Maximum time to wait for any condition.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);
/// Option for tests in which no node fails, so that a pause of the machine causes no failover.
pub(crate) const NO_FAILOVER: &str = "--dead-after=10s";
/// Size of log segments. With the default, each new node writes 192 MiB of zeros.
const SEGMENT_SIZE: &str = "8MiB";
/// Interval for polling a condition.
const PAUSE: Duration = Duration::from_millis(50);
/// First port for the nodes. The range is below the ports that operating systems assign to outgoing
/// connections.
const PORT_FIRST: u16 = 20_000;
const PORT_COUNT: u16 = 12_000;
/// Distance between the first ports of test runs with consecutive process ids. So no run picks a port that
/// another one has chosen and not bound yet.
const PORTS_PER_PROCESS: u32 = 200;

/// Waits until `found` returns a value. `what` describes the condition, for the error message.
pub(crate) fn eventually<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {} s while waiting for: {what}",
            DEADLINE.as_secs()
        );
        thread::sleep(PAUSE); // tidy: polling a child process
    }
}

/// Returns an unused local address. Nodes need the addresses of all others before any of them runs.
pub(crate) fn free_addr() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let apart = std::process::id().wrapping_mul(PORTS_PER_PROCESS);
    let start = u16::try_from(apart % u32::from(PORT_COUNT)).expect("below the count");
    eventually("a free port", || {
        let offset =
            (u32::from(start) + u32::from(NEXT.fetch_add(1, Ordering::Relaxed))) % u32::from(PORT_COUNT);
        let port = PORT_FIRST + u16::try_from(offset).expect("below the count");
        let addr = SocketAddr::from(([127, 0, 0, 1], port));
        // A child that another thread starts has a copy of the socket until its `exec`. If the socket listened, that
        // copy would block the port.
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("an option");
        socket.bind(addr).is_ok().then(|| addr.to_string())
    })
}

/// Returns a command for the binary under test, without settings from the environment of this process.
pub(crate) fn clusterkit(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_clusterkit"));
    let inherited = std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CK_"));
    for (name, _) in inherited {
        command.env_remove(name);
    }
    // Hides the contexts of the user.
    command.env("XDG_CONFIG_HOME", env!("CARGO_TARGET_TMPDIR"));
    if let ["bench" | "demo" | "dev", ..] = args {
        command.env("CK_SEGMENT_SIZE", SEGMENT_SIZE);
    }
    command.args(args).env("NO_COLOR", "1").stdin(Stdio::null());
    command
}

/// Runs the binary with `args`, and waits until it ends.
pub(crate) fn run(args: &[&str]) -> Finished {
    finish(clusterkit(args))
}

/// Runs `command`, and waits until it ends. After [`DEADLINE`] the process is killed.
pub(crate) fn finish(command: Command) -> Finished {
    finish_within(DEADLINE, command)
}

/// Like [`finish`], with another time limit.
pub(crate) fn finish_within(patience: Duration, mut command: Command) -> Finished {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
    let pid = child.id();
    let reader = thread::spawn(move || child.wait_with_output());
    let deadline = Instant::now() + patience;
    while !reader.is_finished() {
        if Instant::now() > deadline {
            signal(pid, Signal::KILL);
        }
        thread::sleep(PAUSE / 5); // tidy: polling a child process
    }
    let output = reader.join().expect("no panic").expect("output");
    Finished::of(&output)
}

/// The result of a finished command.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Finished {
    fn of(output: &Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Parses the standard output as JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Checks that the command failed with this exit code, and with a single error line that contains
    /// `part`.
    pub(crate) fn assert_refused(&self, code: i32, part: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.stderr.starts_with("error: "), "{self:?}");
        assert_eq!(self.stderr.lines().count(), 1, "{self:?}");
        assert!(self.stderr.contains(part), "{part:?} in {self:?}");
    }
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    // The process may have ended already.
    kill_process(pid_of(pid), signal).ok();
}

pub(crate) fn is_running(pid: u32) -> bool {
    test_kill_process(pid_of(pid)).is_ok()
}

fn pid_of(pid: u32) -> Pid {
    Pid::from_raw(i32::try_from(pid).expect("a pid")).expect("not zero")
}

/// A running process, which is killed when this value is dropped.
#[derive(Debug)]
pub(crate) struct Running {
    child: Child,
    out: PathBuf,
    err: PathBuf,
}

impl Running {
    /// Starts a process. Its output is written to files named after `name`.
    pub(crate) fn start(command: Command, dir: &Path, name: &str) -> Self {
        Self::start_with(command, dir, name, |_| {})
    }

    /// Like [`start`](Self::start), but `redirect` can replace the files.
    pub(crate) fn start_with(
        mut command: Command,
        dir: &Path,
        name: &str,
        redirect: impl FnOnce(&mut Command),
    ) -> Self {
        let (out, err) = (dir.join(format!("{name}.out")), dir.join(format!("{name}.err")));
        redirect(command.stdout(File::create(&out).expect("made")).stderr(File::create(&err).expect("made")));
        Self { child: command.spawn().expect("started"), out, err }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn stdout(&self) -> String {
        fs::read_to_string(&self.out).unwrap_or_default()
    }

    pub(crate) fn stderr(&self) -> String {
        fs::read_to_string(&self.err).unwrap_or_default()
    }

    /// Waits until the standard output contains `part`, and returns the output.
    pub(crate) fn wait_for(&mut self, part: &str) -> String {
        eventually(part, || {
            let text = self.stdout();
            if text.contains(part) {
                return Some(text);
            }
            assert!(self.ended().is_none(), "ended before {part:?}: {}{}", self.stdout(), self.stderr());
            None
        })
    }

    /// Returns the exit status if the process has ended.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("asked")
    }

    /// Waits until the process has ended.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually("the end of the process", || self.ended())
    }

    /// Sends SIGHUP until the process has ended. A closing terminal sends more than one, too.
    pub(crate) fn hang_up(&mut self) -> ExitStatus {
        eventually("the end of the process", || {
            // With so many, a signal arrives even during a short cleanup.
            (0..20_000).for_each(|_| signal(self.pid(), Signal::HUP));
            self.ended()
        })
    }

    /// Kills the process, like a crash.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("killed");
        self.child.wait().expect("ended");
    }

    /// Stops the process with SIGTERM.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        signal(self.pid(), Signal::TERM);
        self.wait()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Addresses, data directory and options of a node.
#[derive(Debug, Clone)]
pub(crate) struct NodePlan {
    pub(crate) id: String,
    pub(crate) http: String,
    pub(crate) node: String,
    pub(crate) dir: PathBuf,
    pub(crate) more: Vec<String>,
}

impl NodePlan {
    pub(crate) fn new(home: &Path, id: &str, more: &[&str]) -> Self {
        Self {
            id: id.to_owned(),
            http: free_addr(),
            node: free_addr(),
            dir: home.join(id),
            more: more.iter().map(|option| (*option).to_owned()).collect(),
        }
    }

    /// Returns the arguments of `clusterkit serve`.
    pub(crate) fn args(&self) -> Vec<String> {
        let dir = self.dir.display().to_string();
        let own = [
            "serve",
            "--node-id",
            &self.id,
            "--http-addr",
            &self.http,
            "--listen",
            &self.node,
            "--data-dir",
            &dir,
            "--segment-size",
            SEGMENT_SIZE,
        ];
        let has_delay = self.more.iter().any(|option| option == "--shutdown-delay");
        let delay: &[&str] = if has_delay { &[] } else { &["--shutdown-delay", "0s"] };
        own.iter().chain(delay).map(|option| (*option).to_owned()).chain(self.more.clone()).collect()
    }

    pub(crate) fn command(&self) -> Command {
        let args = self.args();
        clusterkit(&args.iter().map(String::as_str).collect::<Vec<_>>())
    }

    pub(crate) fn start(&self) -> Running {
        let home = self.dir.parent().expect("inside its home");
        Running::start(self.command(), home, &self.id)
    }

    /// Runs a command against this node.
    pub(crate) fn ask(&self, args: &[&str]) -> Finished {
        let args: Vec<&str> = args.iter().copied().chain(["--url", &self.http]).collect();
        run(&args)
    }

    /// Waits until the cluster, as seen by this node, has at least the state `wanted`. Returns the status.
    pub(crate) fn wait_until(&self, wanted: &str) -> Value {
        let status = self.ask(&["status", "-o", "json", "--wait", wanted, "--timeout", "60s"]);
        assert!(status.stderr.is_empty(), "{status:?}");
        status.json()
    }
}

/// Like [`clusterkit`], but sets whether the command ignores SIGHUP, as under `nohup`. Otherwise it would inherit that.
pub(crate) fn with_sighup(is_ignored: bool, args: &[&str]) -> Command {
    through_env(if is_ignored { "--ignore-signal=HUP" } else { "--default-signal=HUP" }, args)
}

/// Like [`clusterkit`], but runs the command through `env` with an option.
pub(crate) fn through_env(option: &str, args: &[&str]) -> Command {
    let (inner, mut command) = (clusterkit(args), Command::new("env"));
    command.arg(option);
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.arg(inner.get_program()).args(args).stdin(Stdio::null());
    command
}

/// Returns the reading and the writing end of a full socket. Writes block until somebody reads, as with a log collector that hangs.
pub(crate) fn full_socket() -> (UnixStream, OwnedFd) {
    let (reader, writer) = UnixStream::pair().expect("a pair of sockets");
    fill(&writer);
    reader.set_read_timeout(Some(DEADLINE)).expect("set");
    (reader, writer.into())
}

/// Writes empty lines to a socket until it is full.
pub(crate) fn fill(socket: impl AsFd) {
    while send(&socket, &[b'\n'; 1024], SendFlags::DONTWAIT).is_ok() {}
}

/// Starts a process, and blocks its standard output as soon as it has written a line with `part`. Also returns the reading end.
pub(crate) fn blocked_after(command: Command, dir: &Path, part: &str) -> (Running, UnixStream) {
    let (reader, writer) = UnixStream::pair().expect("a pair of sockets");
    reader.set_read_timeout(Some(DEADLINE)).expect("set");
    let output = OwnedFd::from(writer.try_clone().expect("a copy"));
    let process = Running::start_with(command, dir, "blocked", |command| _ = command.stdout(output));
    assert!(BufReader::new(&reader).lines().any(|line| line.expect("a line").contains(part)));
    fill(writer);
    (process, reader)
}

/// Receives one datagram. A read with a timeout is interrupted if this process is stopped and continued.
pub(crate) fn receive_datagram(socket: &UnixDatagram) -> Vec<u8> {
    let mut buffer = [0; 8_192];
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let count = rustix::io::retry_on_intr(|| rustix::io::read(socket, &mut buffer)).expect("a datagram");
    buffer[..count].to_vec()
}

/// Starts a command whose standard output is a pipe without a reader.
pub(crate) fn without_reader(plan: &NodePlan, line: &str) -> Child {
    let (_, writer) = std::io::pipe().expect("a pipe");
    clusterkit(&[]).args(line.split(' ')).args(["--url", &plan.http]).stdout(writer).spawn().expect("started")
}

/// Returns `count` nodes that will form a cluster. They are not started yet.
pub(crate) fn plans(home: &TempDir, count: usize, more: &[&str]) -> Vec<NodePlan> {
    let mut plans: Vec<_> =
        (1..=count).map(|number| NodePlan::new(home.path(), &format!("node-{number}"), more)).collect();
    let seeds: Vec<_> = plans.iter().map(|plan| plan.node.clone()).collect();
    for plan in &mut plans {
        plan.more.extend(["--expect".to_owned(), count.to_string(), "--seeds".to_owned(), seeds.join(",")]);
    }
    plans
}

/// Starts a cluster, and waits until all nodes are alive and healthy.
pub(crate) fn formed(plans: &[NodePlan]) -> Vec<Running> {
    let nodes = plans.iter().map(NodePlan::start).collect();
    for plan in plans {
        let status = eventually("all nodes alive and healthy", || {
            let status = plan.wait_until("healthy");
            let alive =
                status["nodes"].as_array().expect("nodes").iter().filter(|node| node["status"] == "alive");
            (alive.count() == plans.len()).then_some(status)
        });
        assert_eq!(status["partitions"]["ok"], status["partitions"]["total"]);
    }
    nodes
}
