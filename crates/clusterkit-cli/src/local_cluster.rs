//! A cluster of child processes for demos and benchmarks. Its nodes can be killed, frozen, disconnected and
//! restarted.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use clusterkit::net::LinkFaults;
use clusterkit_api::access::{CreatedToken, NewToken};
use clusterkit_api::cluster::{Status, Topology};
use clusterkit_client::{Admin, Client, Error, Options};
use futures_util::future::{join_all, select_all};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::commands::status::is_current;
use crate::dev::child::{ClusterOptions, NodeProcess};
use crate::dev::layout::{ANY_PORT, ClusterDir, NodePlan, plan};
use crate::failure::{EXIT_FAILED, Failure, Result};
use crate::faults;
use crate::terminal::Signals;

/// Maximum number of attempts to start a cluster, if other processes take its ports.
pub(crate) const STARTS_MAX: u32 = 3;
/// Maximum time to wait for a state of the cluster.
const PATIENCE: Duration = Duration::from_secs(120);
/// Time between two requests for the topology.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The user of clients, if the cluster needs tokens.
const USER: &str = "load";

/// Runs `work` until it is done or a stop signal arrives. Then `work` is dropped, which stops a cluster and
/// deletes its directory.
pub(crate) async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut signals = Signals::listen_for_stop().map_err(Failure::Runtime)?;
    signals.unless_received(Box::pin(work)).await.unwrap_or(Err(Failure::Interrupted))
}

/// A cluster of child processes. Dropping it kills all nodes.
pub(crate) struct LocalCluster {
    pub(crate) plans: Vec<NodePlan>,
    /// Ids of the nodes that were drained in an earlier run. Their processes are idle until they may rejoin.
    pub(crate) drained: Vec<String>,
    options: ClusterOptions,
    /// The running nodes, by their index in `plans`.
    nodes: BTreeMap<usize, NodeProcess>,
    /// The public URLs of all nodes, which change when nodes are added.
    pub(crate) urls: watch::Sender<Vec<String>>,
    // Must be the last field: the directory is deleted after all processes have ended.
    pub(crate) home: ClusterDir,
}

impl LocalCluster {
    /// Starts a cluster, and waits until all replicas are in sync. [`send_faults`](Self::send_faults) works only if
    /// `options` allow faults.
    pub(crate) async fn start(options: &ClusterOptions) -> Result<Self> {
        let mut starts = 1;
        loop {
            let mut cluster = Self::spawn(ClusterDir::open(None)?, ANY_PORT, options.clone())?;
            match cluster.until_whole().await {
                Err(failure) if failure.is_port_conflict() && starts < STARTS_MAX => starts += 1,
                outcome => return outcome.map(|()| cluster),
            }
        }
    }

    /// Starts the processes of a cluster.
    pub(crate) fn spawn(home: ClusterDir, first: &str, mut options: ClusterOptions) -> Result<Self> {
        let plans = plan(&home.path, options.count, first)?;
        options.seeds = plans.iter().map(|plan| plan.node_addr.clone()).collect();
        let urls = watch::Sender::new(plans.iter().map(NodePlan::url).collect());
        let mut cluster = Self { nodes: BTreeMap::new(), plans, drained: Vec::new(), options, urls, home };
        for index in 0..cluster.plans.len() {
            cluster.begin(index)?;
        }
        Ok(cluster)
    }

    /// Waits until the process of a node ends by itself. Never returns if no node is running.
    pub(crate) async fn next_end(&mut self) -> (NodeProcess, io::Result<ExitStatus>) {
        if self.nodes.is_empty() {
            return std::future::pending().await;
        }
        let ends =
            self.nodes.iter_mut().map(|(index, node)| Box::pin(async { (*index, node.child.wait().await) }));
        let (index, status) = select_all(ends).await.0;
        (self.nodes.remove(&index).expect("the node was running"), status)
    }

    /// Stops all nodes in order.
    pub(crate) async fn stop_all(&mut self) {
        for node in self.nodes.values_mut() {
            node.input = None;
        }
        while !self.nodes.is_empty() {
            drop(self.next_end().await);
        }
    }

    /// Kills all nodes, and waits until they have ended.
    pub(crate) async fn kill_all(&mut self) -> Result {
        for index in self.running() {
            self.kill(index).await?;
        }
        Ok(())
    }

    /// Starts a node, for the first time or again.
    pub(crate) fn begin(&mut self, index: usize) -> Result {
        let started = NodeProcess::start(&self.plans[index], &self.options);
        self.nodes.insert(index, started.map_err(Failure::Spawn)?);
        Ok(())
    }

    /// Adds a node, and starts it.
    pub(crate) fn add(&mut self) -> Result<usize> {
        let index = self.plans.len();
        let number = u32::try_from(index).unwrap_or(u32::MAX) + 1;
        self.plans.extend(plan(&self.home.path, number, ANY_PORT)?.pop());
        self.begin(index)?;
        self.urls.send_replace(self.urls());
        Ok(index)
    }

    /// Kills the process of a node with SIGKILL.
    pub(crate) async fn kill(&mut self, index: usize) -> Result {
        self.signal(index, Signal::KILL)?;
        if let Some(mut running) = self.nodes.remove(&index) {
            running.child.wait().await.map_err(Failure::Runtime)?;
        }
        Ok(())
    }

    /// Stops a node with SIGTERM, as a supervisor does.
    pub(crate) async fn stop(&mut self, index: usize) -> Result {
        self.signal(index, Signal::TERM)?;
        self.ended(index).await
    }

    /// Sends each node the faults of its links to the other nodes. Clients can still reach all nodes.
    pub(crate) async fn send_faults(&mut self, between: impl Fn(usize, usize) -> LinkFaults) -> Result {
        for (&node, process) in &mut self.nodes {
            let others = self.plans.iter().enumerate().filter(|(other, _)| *other != node);
            let links = others.map(|(other, plan)| (plan.node_addr.clone(), between(node, other))).collect();
            if let Some(input) = &mut process.input {
                match input.write_all(faults::line(&links).as_bytes()).await {
                    // The process has just ended.
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                    outcome => outcome.map_err(Failure::Runtime)?,
                }
            }
        }
        Ok(())
    }

    /// Sends a signal to the process of a node.
    pub(crate) fn signal(&self, index: usize, signal: Signal) -> Result {
        let pid = self.nodes.get(&index).and_then(|process| process.child.id());
        let pid = pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let Some(pid) = pid else { return Ok(()) };
        kill_process(pid, signal).map_err(|error| Failure::Runtime(error.into()))
    }

    /// Waits until the process of a node has ended by itself. Fails unless its exit code is 0.
    pub(crate) async fn ended(&mut self, index: usize) -> Result {
        if let Some(mut running) = self.nodes.remove(&index) {
            let ended = tokio::time::timeout(PATIENCE, running.child.wait()).await;
            let status = ended.map_err(|_| waited("finished stopping a node"))?;
            if !status.as_ref().is_ok_and(ExitStatus::success) {
                return Err(Failure::NodeEnded { exit_report: running.exit_report(&status) });
            }
        }
        Ok(())
    }

    /// Returns the id of the node with this index.
    pub(crate) fn name(&self, index: usize) -> &str {
        &self.plans[index].id
    }

    /// Returns the index of the node with this id.
    pub(crate) fn index_of(&self, name: &str) -> Option<usize> {
        self.plans.iter().position(|plan| plan.id == name)
    }

    /// Returns the total CPU time of all nodes so far, or `None` if the system does not provide it.
    pub(crate) fn cpu_time(&self) -> Option<Duration> {
        self.nodes.values().map(|process| process.child.id().and_then(cpu_time)).sum()
    }

    /// Returns the memory of the node that uses the most, in bytes, or `None` if the system does not provide
    /// it.
    pub(crate) fn memory(&self) -> Option<u64> {
        self.nodes.values().map(|process| process.child.id().and_then(memory)).max().flatten()
    }

    /// Returns the public URLs of all nodes.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.plans.iter().map(NodePlan::url).collect()
    }

    /// Returns the nodes, except those in `drained`, with their process ids; `None` for nodes that aren't running.
    pub(crate) fn pids(&self) -> Vec<(&NodePlan, Option<u32>)> {
        let pid = |index| self.nodes.get(&index)?.child.id();
        let members = self.plans.iter().enumerate().filter(|(_, plan)| !self.drained.contains(&plan.id));
        members.map(|(index, plan)| (plan, pid(index))).collect()
    }

    /// Returns the indexes of the running nodes.
    pub(crate) fn running(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the topology, as seen by the first node that responds.
    pub(crate) async fn topology(&self) -> Result<Topology> {
        self.ask(async |admin| admin.topology().await).await
    }

    /// Returns the status as seen by a node with a current topology, or else by any node that responds.
    pub(crate) async fn status(&self) -> Result<Status> {
        let statuses =
            join_all(self.nodes.keys().map(async |index| self.admin(*index)?.status().await)).await;
        let best = statuses.into_iter().flatten().min_by_key(|status| !is_current(status));
        best.ok_or(Failure::NoNodeResponds)
    }

    /// Returns a client for the admin API of a node.
    pub(crate) fn admin(&self, index: usize) -> Result<Admin, Error> {
        Admin::with_options(&self.plans[index].public_addr, &self.options.credentials())
    }

    /// Returns the index of the controller.
    pub(crate) async fn controller(&self) -> Result<Option<usize>> {
        let status = self.ask(async |admin| admin.status().await).await?;
        Ok(status.control_plane.controller.and_then(|name| self.index_of(&name)))
    }

    /// Starts to drain a node.
    pub(crate) async fn drain(&self, index: usize) -> Result {
        self.ask(async |admin| admin.drain(self.name(index)).await).await.map(drop)
    }

    /// Returns the seeds and the credentials for a client that reads and writes data.
    pub(crate) async fn client_settings(&self) -> Result<(Vec<String>, Options)> {
        let seeds = self.plans.iter().map(|plan| plan.public_addr.clone()).collect();
        if self.options.founding.is_none() {
            return Ok((seeds, Options::default()));
        }
        self.ask(async |admin| admin.set_user(USER, &["writer"]).await).await?;
        Ok((seeds, self.options.credentials().bearer_token(self.create_token().await?.token)))
    }

    /// Replaces the CA and with it all certificates. Then gives `client` a new token, and revokes its earlier ones after
    /// `overlap`.
    pub(crate) async fn rotate_credentials(&self, client: &Client, overlap: Duration) -> Result {
        self.ask(async |admin| admin.rotate_authority(false).await).await?;
        let earlier = self.ask(async |admin| admin.tokens().await).await?;
        client.set_bearer_token(&self.create_token().await?.token)?;
        tokio::time::sleep(overlap).await;
        for token in earlier.iter().filter(|token| token.user.as_deref() == Some(USER)) {
            self.ask(async |admin| admin.revoke_token(&token.id).await).await?;
        }
        Ok(())
    }

    async fn create_token(&self) -> Result<CreatedToken> {
        let request = NewToken { user: Some(USER.to_owned()), ..NewToken::default() };
        self.ask(async |admin| admin.create_token(&request).await).await
    }

    /// Sends a request to one node after the other, and returns the first response.
    async fn ask<T>(&self, request: impl AsyncFn(Admin) -> Result<T, Error>) -> Result<T> {
        let mut failure = Failure::NoNodeResponds;
        for index in self.running() {
            match request(self.admin(index)?).await {
                Ok(response) => return Ok(response),
                Err(error) => failure = Failure::from(error).in_local_cluster(),
            }
        }
        Err(failure)
    }

    /// Waits until every partition has a leader, and as many in-sync replicas as the running nodes allow.
    pub(crate) async fn until_whole(&mut self) -> Result {
        let alive = self.nodes.len();
        self.until("fully replicated", move |topology| {
            let copies = alive.min(topology.replication_factor.unwrap_or(1) as usize);
            count_alive(topology) >= alive
                && is_whole(topology)
                && topology.partitions.iter().all(|partition| partition.in_sync.len() >= copies)
        })
        .await
    }

    /// Waits until the topology fulfils a condition. `wanted` describes the condition for the error message.
    pub(crate) async fn until(&mut self, wanted: &'static str, is_so: impl Fn(&Topology) -> bool) -> Result {
        let begun = Instant::now();
        loop {
            if self.topology().await.is_ok_and(|topology| is_so(&topology)) {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                return Err(waited(wanted));
            }
            self.check_running().await?;
        }
    }

    /// Fails if a node has ended by itself, or does so within [`POLL_INTERVAL`].
    pub(crate) async fn check_running(&mut self) -> Result {
        match tokio::time::timeout(POLL_INTERVAL, self.next_end()).await {
            Ok((node, status)) => Err(Failure::NodeEnded { exit_report: node.exit_report(&status) }),
            Err(_) => Ok(()),
        }
    }
}

pub(crate) fn count_alive(topology: &Topology) -> usize {
    topology.nodes.iter().filter(|node| node.status == "alive").count()
}

/// Returns whether there are partitions, and each has a leader and all its replicas in sync.
pub(crate) fn is_whole(topology: &Topology) -> bool {
    !topology.partitions.is_empty() && topology.partitions.iter().all(|partition| partition.health == "ok")
}

/// Returns the number of partitions that `node` leads.
pub(crate) fn count_led(topology: &Topology, node: &str) -> usize {
    topology.partitions.iter().filter(|partition| partition.leader.as_deref() == Some(node)).count()
}

fn waited(wanted: &'static str) -> Failure {
    let waited = format!("{} s", PATIENCE.as_secs());
    let last = "the test cluster is slow or stuck; retry on an idle machine".to_owned();
    Failure::WaitTimedOut { wanted, waited, last, exit: EXIT_FAILED }
}

/// Returns the resident memory of a process, in bytes. `proc(5)` has it in KiB.
fn memory(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let resident = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(resident.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// Returns the CPU time of a process. In `proc(5)`, it is the sum of the 12th and 13th field after the name,
/// in hundredths of a second. The name is skipped because it can contain spaces.
fn cpu_time(pid: u32) -> Option<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at)?.parse::<u64>().ok();
    Some(Duration::from_millis(10 * (ticks(11)? + ticks(12)?)))
}
