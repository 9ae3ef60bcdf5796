//! Controls the nodes for the story: sends orders to their standard input, and collects the reports from
//! their standard output.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use clusterkit::Epoch;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::limits::{DEADLINE, NODES};
use crate::pipe::{Attempts, NodeCommand, Report};
use crate::processes::{self, LogTail, Processes};
use crate::stores::{FencedValue, StoreLocations};

/// The running nodes, numbered from 0.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    reports: watch::Sender<Vec<View>>,
    views: watch::Receiver<Vec<View>>,
}

struct Node {
    pid: Pid,
    orders: ChildStdin,
    log: LogTail,
}

impl Cluster {
    /// Starts the nodes, and waits until each is a voter and has an in-sync replica of the partition.
    pub(crate) async fn start(
        home: &Path,
        places: &StoreLocations,
        processes: &mut Processes,
    ) -> Result<Self, ClusterError> {
        let (reports, views) = watch::channel(vec![View::default(); NODES]);
        let mut cluster = Self { nodes: Vec::new(), reports, views };
        let mut seed = None;
        for number in 0..NODES {
            let log = home.join(name(number)).with_extension("log");
            let command = command(home, number, places, seed.as_deref())?;
            let child = processes.start_piped(command, &log, Signal::TERM)?;
            let (node, output) = Node::of(child, LogTail(log));
            cluster.nodes.push(node);
            tokio::spawn(follow(number, output, cluster.reports.clone()));
            // The other nodes join the first one, whose address is known only once it listens.
            let addr = cluster.until("a node listens", |views| views[0].addr.clone()).await?;
            seed.get_or_insert(addr);
        }
        let is_whole = |views: &[View]| views.iter().all(|view| view.is_whole).then_some(());
        cluster.until("all nodes hold the partition", is_whole).await?;
        Ok(cluster)
    }

    /// Waits until `found` returns a value for the collected reports. `what` describes the condition, for
    /// the error message.
    pub(crate) async fn until<T>(
        &mut self,
        what: &'static str,
        mut found: impl FnMut(&[View]) -> Option<T>,
    ) -> Result<T, ClusterError> {
        let mut result = None;
        let looked = self.views.wait_for(|views| {
            result = match views.iter().position(|view| view.has_ended) {
                Some(number) => Some(Err(number)),
                None => found(views).map(Ok),
            };
            result.is_some()
        });
        // A timeout leaves `result` empty, which is handled below.
        drop(timeout(DEADLINE, looked).await);
        match result {
            Some(Ok(found)) => Ok(found),
            Some(Err(number)) => Err(self.ended(number)),
            None => Err(ClusterError::TooLong { what }),
        }
    }

    /// Returns the reports collected so far.
    pub(crate) fn views(&self) -> watch::Ref<'_, Vec<View>> {
        self.views.borrow()
    }

    /// Has node `number` begin `writes` writes without finishing them. Returns the epoch of these writes,
    /// or `None` if the node doesn't lead.
    pub(crate) async fn prepare(
        &mut self,
        number: usize,
        writes: u32,
    ) -> Result<Option<Epoch>, ClusterError> {
        self.reports.send_modify(|views| views[number].prepared = None);
        self.order(number, &NodeCommand::Prepare { writes }).await?;
        self.until("the owner has prepared its writes", |views| views[number].prepared).await
    }

    pub(crate) async fn order(&mut self, number: usize, order: &NodeCommand) -> Result<(), ClusterError> {
        let line = format!("{}\n", serde_json::to_string(order).map_err(io::Error::other)?);
        Ok(self.nodes[number].orders.write_all(line.as_bytes()).await?)
    }

    pub(crate) fn pid(&self, number: usize) -> Pid {
        self.nodes[number].pid
    }

    fn ended(&self, number: usize) -> ClusterError {
        let words = LogTail(self.nodes[number].log.0.clone());
        ClusterError::Ended { node: name(number), words }
    }
}

impl Node {
    fn of(child: &mut Child, log: LogTail) -> (Self, BufReader<ChildStdout>) {
        let pid = processes::pid(child).expect("the child has just been started");
        let pipes = (child.stdin.take(), child.stdout.take());
        let (Some(orders), Some(reports)) = pipes else {
            unreachable!("the child was started with both pipes")
        };
        (Self { pid, orders, log }, BufReader::new(reports))
    }
}

/// Returns the name of a node.
pub(crate) fn name(number: usize) -> String {
    format!("node-{}", number + 1)
}

fn command(home: &Path, number: usize, places: &StoreLocations, seed: Option<&str>) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["node", "--id", &name(number), "--data-dir"]).arg(home.join(name(number)));
    command.arg("--file").arg(&places.file);
    for (option, place) in [("--postgres", &places.postgres), ("--redis", &places.redis)] {
        if let Some(place) = place {
            command.arg(option).arg(place);
        }
    }
    if let Some(seed) = seed {
        command.args(["--seed", seed]);
    }
    Ok(command)
}

/// Collects the reports of a node until its output ends.
async fn follow(number: usize, output: BufReader<ChildStdout>, views: watch::Sender<Vec<View>>) {
    let mut lines = output.lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(report) => views.send_modify(|views| views[number].apply(report)),
            Err(_) => break,
        }
    }
    views.send_modify(|views| views[number].has_ended = true);
}

/// The reports of one node.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    addr: Option<String>,
    is_whole: bool,
    has_ended: bool,
    pub(crate) has_halted: bool,
    /// Response to the newest [`NodeCommand::Prepare`]: the epoch of the prepared writes, or `None` if the node
    /// did not lead.
    prepared: Option<Option<Epoch>>,
    pub(crate) attempted: Option<Result<Attempts, String>>,
    /// The node's writes as the leader, by epoch.
    pub(crate) led: BTreeMap<Epoch, EpochWrites>,
}

/// The writes of a node under one epoch.
#[derive(Debug, Clone, Default)]
pub(crate) struct EpochWrites {
    /// Number of confirmed writes.
    pub(crate) writes: u64,
    /// The last value that is in every store.
    pub(crate) newest: FencedValue,
    /// Time shortly before the lease confirmed the last write. The confirmation was no earlier than that.
    pub(crate) looked: Duration,
    /// The reason why the node stopped writing.
    pub(crate) failure: Option<Failure>,
}

/// The reason why a write was not confirmed.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) in_flight: bool,
    pub(crate) why: String,
}

impl View {
    fn apply(&mut self, report: Report) {
        match report {
            Report::Listening { addr } => self.addr = Some(addr),
            Report::Whole => self.is_whole = true,
            Report::TookOver(held) => self.led(held.epoch).took_over(held),
            Report::Wrote { held, looked } => self.led(held.epoch).wrote(held, looked),
            Report::Failed { epoch, in_flight, why } => {
                self.led(epoch).failure = Some(Failure { in_flight, why });
            }
            Report::Prepared { epoch } => self.prepared = Some(epoch),
            Report::Attempted(attempted) => self.attempted = Some(attempted),
            Report::Halted => self.has_halted = true,
        }
    }

    fn led(&mut self, epoch: Epoch) -> &mut EpochWrites {
        self.led.entry(epoch).or_default()
    }
}

impl EpochWrites {
    fn took_over(&mut self, held: FencedValue) {
        self.newest = held;
    }

    fn wrote(&mut self, held: FencedValue, looked: Duration) {
        self.writes += 1;
        self.newest = held;
        self.looked = looked;
    }
}

/// The nodes did not behave as the scenario requires.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum ClusterError {
    #[error("{node} ended unexpectedly: {words}")]
    Ended { node: String, words: LogTail },
    #[error("cannot control a node: {0}")]
    Io(#[from] io::Error),
    #[error("timed out after {} s while waiting for this condition: {what}", DEADLINE.as_secs())]
    TooLong { what: &'static str },
}
