//! Checks that must succeed once the cluster has recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit_api::queue::{JobHandle, JobInfo};
use clusterkit_data::ReadConsistency;
use clusterkit_services::RequestOptions;
use clusterkit_sim::linearizability::{RegisterOutput, Verdict};

use crate::operation::{Response, name, read};
use crate::run::{Node, PARTITIONS, Simulation};
use crate::{graph, jobs, witness};

/// Maximum time for the last requests of clients, and for each check.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum time until every job was leased. A worker may still hold a job, or the job may have to wait after
/// several failures.
const COMPLETION_TIME_MAX: Duration = Duration::from_secs(120);
/// Pause before an empty queue is used again.
const EMPTY_PAUSE: Duration = Duration::from_millis(100);

impl Simulation {
    /// Lets the clients finish, and checks their responses and the state of every node.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        let end = self.cluster.elapsed() + ANSWER_TIME_MAX;
        while !(self.load.is_idle() && self.jobs.is_idle() && self.graphs.is_idle()) {
            if self.cluster.elapsed() > end {
                return Err("a request of a client has neither completed nor timed out".to_owned());
            }
            self.step(true)?;
        }
        for key in self.load.keys() {
            let found = self.read_everywhere(key)?;
            self.load.found(key, found);
        }
        self.check_earlier_keys()?;
        self.check_jobs()?;
        self.check_graphs()?;
        self.compare_copies()?;
        let report = self.load.check();
        self.trace(&format!("{} operations have a known outcome", report.counts.known));
        match &report.verdict {
            Verdict::Linearizable => Ok(()),
            _ => Err(format!("{report}")),
        }
    }

    /// Checks that keys that are no longer written have kept their values.
    fn check_earlier_keys(&mut self) -> Result<(), String> {
        let end = self.cluster.elapsed() + ANSWER_TIME_MAX;
        for (key, expected) in self.load.earlier() {
            let reading = move |node: Node| async move {
                match read(&node.kv, &name(key), ReadConsistency::Linearizable).await {
                    Response::Known(found, _) => Ok(found),
                    Response::Refused(_) | Response::Unknown => Err(()),
                }
            };
            let found = self.learn(end, reading)?;
            if found != expected {
                return Err(format!(
                    "key {key} changed from {expected} to {found}, but no client wrote to it"
                ));
            }
        }
        Ok(())
    }

    /// Checks every job that clients know of.
    fn check_jobs(&mut self) -> Result<(), String> {
        self.jobs.check()?;
        for (number, handle, is_expected) in self.jobs.expected() {
            let is_there = self.job(handle)?.is_some();
            match is_expected {
                Some(true) if !is_there => return Err(format!("job {number}, {handle}, is lost")),
                Some(false) if is_there => {
                    return Err(format!("job {number}, {handle}, still exists after it was completed"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn job(&mut self, handle: JobHandle) -> Result<Option<JobInfo>, String> {
        let end = self.cluster.elapsed() + ANSWER_TIME_MAX;
        self.learn(
            end,
            move |node: Node| async move { node.queue.job(handle, &RequestOptions::default()).await },
        )
    }

    /// Completes all remaining jobs. Every job must be available, unless it has failed too often.
    pub(crate) fn complete_remaining(&mut self) -> Result<(), String> {
        let end = self.cluster.elapsed() + COMPLETION_TIME_MAX;
        let mut waiting = self.jobs.waiting();
        while !waiting.is_empty() {
            let node = self.nodes().into_keys().next().ok_or("no node is up")?;
            // If the node ends in the meantime, for example because it was asked to leave, it is unknown
            // which jobs it received.
            let Some(leased) = self.cluster.run_on(node, |node| jobs::lease_and_complete(node.queue)) else {
                break;
            };
            let had = leased.iter().map(|(queue, handle, job)| self.jobs.note_lease(queue, *handle, job));
            let had = had.collect::<Result<Vec<u64>, _>>()?;
            waiting.retain(|number, _| !had.contains(number));
            if !had.is_empty() {
                continue;
            }
            for (number, handle) in waiting.clone() {
                match self.job(handle)? {
                    None => return Err(format!("job {number}, {handle}, is lost before it was completed")),
                    Some(job) if jobs::is_rightly_dead(&job) => drop(waiting.remove(&number)),
                    Some(_) if self.cluster.elapsed() < end => {}
                    Some(job) => return Err(format!("job {number}, {handle}, cannot be leased: {job:?}")),
                }
            }
            self.cluster.run_for(EMPTY_PAUSE);
        }
        self.jobs.check()
    }

    /// Checks every graph node that clients know of, and that all edges are known at both ends.
    fn check_graphs(&mut self) -> Result<(), String> {
        let end = self.cluster.elapsed() + ANSWER_TIME_MAX;
        for (number, is_expected) in self.graphs.expected() {
            let looking = move |node: Node| graph::look(node.graph, number);
            let mut found = self.learn(end, looking)?;
            if is_expected.is_none() && found.0 != found.1 {
                // A request that had timed out may have taken effect between the two reads, but only once.
                found = self.learn(end, looking)?;
            }
            // Even if the outcome of a request is unknown, it was carried out completely or not at all.
            if found.0 != found.1 || is_expected.is_some_and(|is_there| found.0 != is_there) {
                return Err(format!(
                    "graph node {number} and its edge exist: {found:?}, expected {is_expected:?}"
                ));
            }
            self.graphs.note_found(number, found.0);
        }
        let check_edges =
            |node: Node| async move { graph::are_edges_complete(node.graph).await.then_some(()).ok_or(()) };
        self.learn(end, check_edges).map_err(|_| "some edges are known at one end only".to_owned())?;
        Ok(())
    }

    /// Checks that replicas of a partition are equal once they have applied the same records, and that there
    /// is one for each member of the in-sync set.
    pub(crate) fn compare_copies(&mut self) -> Result<(), String> {
        let end = self.cluster.elapsed() + ANSWER_TIME_MAX;
        for partition in (0..PARTITIONS).map(PartitionId) {
            loop {
                let mut copies = BTreeMap::new();
                for number in self.nodes().into_keys() {
                    let digest = self.cluster.run_on(number, |node| witness::digest(node.data, partition));
                    copies.extend(digest.flatten().map(|digest| (number, digest)));
                }
                let in_sync = self
                    .nodes()
                    .into_values()
                    .next()
                    .and_then(|node| Some(node.kit.protocol().partition_info(partition)?.in_sync.len()));
                let places: BTreeSet<u64> = copies.values().map(|(applied, _)| *applied).collect();
                let states: BTreeSet<u64> = copies.values().map(|(_, state)| *state).collect();
                match (places.len(), states.len()) {
                    (1, 1) if Some(copies.len()) == in_sync => break,
                    (1, 2..) => return Err(format!("replicas of {partition} differ: {copies:?}")),
                    _ if self.cluster.elapsed() > end => {
                        return Err(format!("replicas of {partition} do not become equal: {copies:?}"));
                    }
                    _ => self.step(true)?,
                }
            }
        }
        Ok(())
    }

    /// Queries the first node that is up, until it succeeds.
    fn learn<T: Send + 'static, E: Send + 'static, F>(
        &mut self,
        end: Duration,
        ask: impl Fn(Node) -> F + Send + Clone + 'static,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        loop {
            let node = self.nodes().into_keys().next().ok_or("no node is up")?;
            match self.cluster.run_on(node, ask.clone()) {
                Some(Ok(found)) => return Ok(found),
                _ if self.cluster.elapsed() > end => return Err(format!("node {node} does not answer")),
                _ => self.step(true)?,
            }
        }
    }

    /// Returns the value of a key, on which all replicas must agree.
    fn read_everywhere(&mut self, key: u64) -> Result<RegisterOutput, String> {
        let mut agreed = None;
        for number in self.nodes().into_keys() {
            let Some(found) = self.read_at(number, key, ReadConsistency::Linearizable, |_| true)? else {
                continue;
            };
            let agreed = agreed.get_or_insert_with(|| found.clone());
            if *agreed != found {
                return Err(format!("node {number} has {found} for key {key}, another node has {agreed}"));
            }
            // A replica may learn a little later that its records are committed.
            self.read_at(number, key, ReadConsistency::Any, |found| found == agreed)?;
        }
        agreed.ok_or_else(|| "no node is up".to_owned())
    }

    /// Reads a key at a node until the result is wanted. Returns `None` if the node ends first, for example
    /// because it was asked to leave.
    fn read_at(
        &mut self,
        number: u32,
        key: u64,
        consistency: ReadConsistency,
        is_wanted: impl Fn(&RegisterOutput) -> bool,
    ) -> Result<Option<RegisterOutput>, String> {
        let end = self.cluster.elapsed() + ANSWER_TIME_MAX;
        loop {
            let reading = |node: Node| async move { read(&node.kv, &name(key), consistency).await };
            match self.cluster.run_on(number, reading) {
                None => return Ok(None),
                Some(Response::Known(found, _)) if is_wanted(&found) => return Ok(Some(found)),
                Some(response) if self.cluster.elapsed() > end => {
                    return Err(format!(
                        "node {number} keeps returning this for key {key}, read {consistency:?}: {response}"
                    ));
                }
                Some(_) => self.step(true)?,
            }
        }
    }
}
