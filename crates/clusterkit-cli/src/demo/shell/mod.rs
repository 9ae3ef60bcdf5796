//! `clusterkit demo` without a scenario: a cluster with data and load, and a shell that injects faults.

mod command;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::pin::pin;
use std::time::{Duration, Instant};

use clusterkit::net::{DirectionFaults, LinkFaults};
use clusterkit_client::{Client, LeaseOptions, NewJob};
use futures_util::TryFutureExt as _;
use tokio::time::{sleep, timeout};

use self::command::{Change, Command, HELP};
use self::traffic::Traffic;
use super::ledger::Verdict;
use crate::cli::{self, Output};
use crate::commands::{graph, status, top};
use crate::dev::child::ClusterOptions;
use crate::dev::layout::{ANY_PORT, FIRST_PUBLIC};
use crate::dev::{self, NODES_DEFAULT, NODES_MAX};
use crate::failure::{Failure, Result};
use crate::local_cluster::{LocalCluster, count_led};
use crate::terminal::{self, Signals, print};

/// Number of partitions.
const PARTITIONS: u32 = 64;
/// Maximum duration of a request: longer than a failover, and short enough to wait for at the prompt.
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// Duration of a round of the load, while there are no changes.
const ROUND: Duration = Duration::from_secs(10);
/// Maximum time to wait until an added node leads partitions, or a drained node has left.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum length of a line, in bytes.
const LINE_BYTES_MAX: u64 = 1_024;
/// Number of sample keys.
const SAMPLE_KEYS: u32 = 1_000;
/// Number of jobs in each sample queue.
const SAMPLE_JOBS: u32 = 20;

/// Runs the shell until the end of its input. Fails if an acknowledged write was lost, applied twice, or can't be read
/// by then.
pub(super) async fn run(options: &cli::Demo) -> Result {
    if options.format.output() == Output::Json {
        return Err(Failure::InteractiveJson);
    }
    let mut signals = Signals::listen_for_stop().map_err(Failure::Runtime)?;
    let count = options.nodes.unwrap_or(NODES_DEFAULT);
    let cluster = ClusterOptions {
        count,
        partitions: Some(PARTITIONS),
        obeys_faults: true,
        ..ClusterOptions::default()
    };
    // Scripts may run side by side, and would take the usual port from each other whenever a node is down.
    let first = if io::stdin().is_terminal() { FIRST_PUBLIC } else { ANY_PORT };
    let mut cluster = dev::start(None, first, &cluster, &mut signals).await?.ok_or(Failure::Interrupted)?;
    let outcome = tokio::select! {
        outcome = async { Shell::new(&mut cluster, options).await?.run().await } => outcome,
        _ = signals.next() => Err(Failure::Interrupted),
    };
    cluster.kill_all().await?;
    outcome
}

struct Shell<'a> {
    cluster: &'a mut LocalCluster,
    traffic: Traffic,
    network: Network,
    /// The nodes that were drained.
    removed: BTreeSet<usize>,
    /// Time for which the load continues after a change, before it is checked.
    observation: Duration,
    has_lost_writes: bool,
}

/// The faults of the network between the nodes.
#[derive(Debug, Default)]
struct Network {
    groups: Vec<Vec<usize>>,
    delays: BTreeMap<usize, Duration>,
}

impl Network {
    fn between(&self, node: usize, other: usize) -> LinkFaults {
        let group = |node| self.groups.iter().position(|group| group.contains(&node));
        let delay = [node, other].iter().filter_map(|node| self.delays.get(node)).sum();
        let faults = DirectionFaults { is_cut: group(node) != group(other), delay };
        LinkFaults { sending: faults, receiving: faults }
    }
}

impl<'a> Shell<'a> {
    async fn new(cluster: &'a mut LocalCluster, options: &cli::Demo) -> Result<Self> {
        let (seeds, settings) = cluster.client_settings().await?;
        let client =
            Client::connect(seeds, settings.deadline(REQUEST_DEADLINE)).await.map_err(Failure::Demo)?;
        add_keys_and_jobs(&client).await.map_err(Failure::Demo)?;
        graph::create_sample(cluster.admin(0)?).await?;
        print(&format!("\n ✓ sample data loaded    {SAMPLE_KEYS} keys, 2 queues, 1 graph"))?;
        let mut traffic = Traffic::new(client, PARTITIONS, options.rate);
        traffic.next_round().await?;
        print(&format!(" ✓ load started          {} writes per second\n\n{HELP}", options.rate))?;
        let (network, removed) = (Network::default(), BTreeSet::new());
        let observation = Duration::from_secs(options.seconds);
        Ok(Self { cluster, traffic, network, removed, observation, has_lost_writes: false })
    }

    async fn run(mut self) -> Result {
        while let Some(line) = self.read_line().await? {
            if line.trim().is_empty() {
                continue;
            }
            let outcome = match command::parse(&line, self.cluster.plans.len()) {
                Ok(Command::Change(change)) => self.change(change).await,
                Ok(Command::Help) => Ok(print(HELP)?),
                Ok(Command::Load(rate)) => self.set_rate(rate).await,
                Ok(Command::Quit) => break,
                Ok(Command::Status) => self.show_status().await,
                Ok(Command::Top) => self.show_dashboard().await,
                Err(invalid) => say(&invalid.to_string()),
            };
            if let Err(failure) = outcome {
                say(&failure.to_string())?;
            }
        }
        if self.traffic.is_check_due {
            self.check().await?;
        }
        if self.has_lost_writes { Err(Failure::WritesLost) } else { Ok(()) }
    }

    /// Prints the prompt, and returns the next line. Returns `None` at the end of the input.
    async fn read_line(&mut self) -> Result<Option<String>> {
        // The next line of output reports an error, unless the pipe is closed.
        drop(write!(io::stdout(), "\n demo> ").and_then(|()| io::stdout().flush()));
        // Only one line is read at a time, because `top` reads the terminal, too.
        let reading = tokio::task::spawn_blocking(|| {
            let mut line = Vec::new();
            let count = io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()?;
            (count > 0).then(|| String::from_utf8_lossy(&line).into_owned())
        });
        let line = self.under_load(reading).await?.ok().flatten();
        if line.is_none() || !io::stdin().is_terminal() {
            print(line.as_deref().unwrap_or_default())?;
        }
        Ok(line)
    }

    /// Waits for `work`. Meanwhile, begins new rounds of the load, and reports nodes that end by themselves.
    async fn under_load<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                (node, status) = self.cluster.next_end() => say(&node.exit_report(&status))?,
                output = &mut work => return Ok(output),
                () = sleep(ROUND) => self.traffic.next_round().await?,
            }
        }
    }

    async fn set_rate(&mut self, rate: u32) -> Result {
        self.traffic.rate = rate;
        self.traffic.next_round().await?;
        say(&format!("the load is {rate} writes per second"))
    }

    async fn show_status(&mut self) -> Result {
        Ok(print(&status::text(&self.cluster.status().await?, terminal::has_colours()))?)
    }

    async fn show_dashboard(&mut self) -> Result {
        let node = self.cluster.index_of(&self.cluster.status().await?.node);
        let admin = self.cluster.admin(node.unwrap_or_default())?;
        self.under_load(Box::pin(top::show(admin))).await?
    }

    /// Carries out a change, and prints its effect on writes and on the health of the cluster.
    async fn change(&mut self, change: Change) -> Result {
        if let Some(refusal) = self.refusal(&change) {
            return say(&refusal);
        }
        self.traffic.next_round().await?;
        let begun = Instant::now();
        let done = self.apply(change).await?;
        say(&done)?;
        sleep(self.observation).await;
        say(&format!("writes:  {}", self.traffic.measure(begun).await?))?;
        if self.check().await.is_err() {
            say("checked: not yet, because some keys can't be read; the next change checks these writes")?;
        }
        say(&self.cluster.status().await?.health.sentence)
    }

    async fn check(&mut self) -> Result {
        // While no node responds, the client may have switched to another cluster that has taken a port.
        let checked = self.cluster.status().and_then(|_| self.traffic.check()).await;
        let Verdict { acked, lost, duplicated, .. } =
            checked.map_err(|cause| Failure::WritesUnchecked(cause.into()))?;
        self.has_lost_writes |= lost + duplicated > 0;
        say(&format!("checked: {lost} of {acked} acknowledged writes lost, {duplicated} applied twice"))
    }

    /// Returns why a change is not possible now.
    fn refusal(&self, change: &Change) -> Option<String> {
        let is_running = |index| self.cluster.running().contains(index);
        match change {
            Change::Add if self.cluster.plans.len() >= NODES_MAX as usize => {
                Some(format!("too many nodes (limit {NODES_MAX}, including removed nodes); start a new demo"))
            }
            Change::Kill(index) | Change::Remove(index) | Change::Start(index) | Change::Stop(index)
                if self.removed.contains(index) && !is_running(index) =>
            {
                Some(format!("{} was removed; add starts a new node", self.cluster.name(*index)))
            }
            Change::Kill(index) | Change::Remove(index) | Change::Stop(index) if !is_running(index) => {
                Some(format!("{} is not running; start {} starts it", self.cluster.name(*index), index + 1))
            }
            Change::Start(index) if is_running(index) => Some(format!(
                "{} is already running; name a node that was stopped or killed",
                self.cluster.name(*index)
            )),
            _ => None,
        }
    }

    /// Carries out a change, and returns its description.
    async fn apply(&mut self, change: Change) -> Result<String> {
        let done = match change {
            Change::Add => return self.add().await,
            Change::Heal => {
                self.network = Network::default();
                "the network has no faults".to_owned()
            }
            Change::Kill(index) => {
                self.cluster.kill(index).await?;
                format!("{} is killed", self.cluster.name(index))
            }
            Change::Partition(groups) => {
                self.network.groups = groups;
                "the network is cut between the groups".to_owned()
            }
            Change::Remove(index) => return self.remove(index).await,
            Change::Slow(index, delay) => {
                self.network.delays.insert(index, delay);
                format!(
                    "messages from and to {} take {} ms longer",
                    self.cluster.name(index),
                    delay.as_millis()
                )
            }
            Change::Start(index) => {
                self.cluster.begin(index)?;
                format!("{} is started", self.cluster.name(index))
            }
            Change::Stop(index) => {
                self.cluster.stop(index).await?;
                format!("{} has stopped", self.cluster.name(index))
            }
        };
        self.cluster.send_faults(|node, other| self.network.between(node, other)).await?;
        Ok(done)
    }

    async fn add(&mut self) -> Result<String> {
        let index = self.cluster.add()?;
        self.cluster.send_faults(|node, other| self.network.between(node, other)).await?;
        let name = self.cluster.name(index).to_owned();
        say(&format!(
            "{name} is started at {}; waiting until it leads partitions",
            self.cluster.plans[index].url()
        ))?;
        let leads = self.cluster.until("rebalanced to the new node", |topology| {
            count_led(topology, &name) > 0 && topology.partitions.iter().all(|it| it.movement.is_none())
        });
        Ok(match timeout(MOVE_TIMEOUT, leads).await {
            Ok(outcome) => outcome.map(|()| format!("{name} leads partitions"))?,
            Err(_) => format!("{name} doesn't have its share of the partitions yet; check again with status"),
        })
    }

    async fn remove(&mut self, index: usize) -> Result<String> {
        self.cluster.drain(index).await?;
        let name = self.cluster.name(index).to_owned();
        self.removed.insert(index);
        say(&format!("{name} hands over its partitions; waiting until it has left"))?;
        let ended = async { while self.cluster.next_end().await.0.plan.id != name {} };
        Ok(match timeout(MOVE_TIMEOUT, ended).await {
            Ok(()) => format!("{name} has left"),
            Err(_) => format!("{name} is still leaving; status shows what it waits for"),
        })
    }
}

fn say(text: &str) -> Result {
    Ok(print(&format!("   {text}"))?)
}

/// Adds keys, and two queues with ready and dead jobs.
async fn add_keys_and_jobs(client: &Client) -> Result<(), clusterkit_client::Error> {
    let users = (1..=SAMPLE_KEYS).map(|id| (format!("user:{id}"), format!(r#"{{"name":"User {id}"}}"#)));
    client.kv().put_many(users).await.into_iter().try_for_each(|written| written.map(drop))?;
    for name in ["emails", "thumbnails"] {
        let queue = client.queue(name)?;
        let jobs = (1..=SAMPLE_JOBS).map(|id| NewJob::new(format!(r#"{{"user":{id}}}"#)).retries_max(0));
        queue.enqueue_many(jobs).await?;
        for job in queue.lease(&LeaseOptions::default()).await? {
            queue.nack(&job, "sample of a failure", None).await?;
        }
    }
    Ok(())
}
