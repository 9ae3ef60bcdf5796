//! Keeps the programs of the nodes running, like an operator and the service manager of an operating system.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit::StartError;
use clusterkit_core::text::ErrorChain;
use clusterkit_sim::cluster::{Cluster, Progress, Task};

use crate::faults::Faults;
use crate::run::Node;

/// Time until a program that has ended by itself is started again.
const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Number of consecutive failures to start after which a disk is replaced.
const FAILURES_MAX: u32 = 4;

/// Starts programs that have ended, and replaces the disk of a machine that can't start with it.
#[derive(Debug, Default)]
pub(crate) struct Supervisor {
    nodes: BTreeMap<u32, Watched>,
}

#[derive(Debug, Default)]
struct Watched {
    start_at: Option<Duration>,
    /// Completes when the node has stopped by itself.
    stopped: Option<Task<Result<(), String>>>,
    failures: u32,
}

/// A node failed, and no fault explains it.
#[derive(Debug)]
pub(crate) struct UnexplainedFailure {
    pub(crate) number: u32,
    pub(crate) what: String,
}

impl Supervisor {
    pub(crate) fn watch(&mut self, number: u32) {
        self.nodes.entry(number).or_default();
    }

    pub(crate) fn knows(&self, number: u32) -> bool {
        self.nodes.contains_key(&number)
    }

    /// Ignores a node until [`start_at`](Self::start_at) is called for it.
    pub(crate) fn forget(&mut self, number: u32) {
        self.nodes.remove(&number);
    }

    /// Starts a node at this time.
    pub(crate) fn start_at(&mut self, number: u32, time: Duration) {
        self.nodes.entry(number).or_default().start_at = Some(time);
    }

    /// Starts all nodes now that are to be started later.
    pub(crate) fn expedite(&mut self) {
        self.nodes
            .values_mut()
            .for_each(|watched| watched.start_at = watched.start_at.map(|_| Duration::ZERO));
    }

    /// Returns true if all nodes are up.
    pub(crate) fn all_up(&self, cluster: &Cluster<Node>) -> bool {
        self.nodes.keys().all(|number| cluster.node(*number).is_some())
    }

    /// Does everything that is due. Returns lines for the trace.
    pub(crate) fn step(
        &mut self,
        cluster: &mut Cluster<Node>,
        faults: &Faults,
    ) -> Result<Vec<String>, UnexplainedFailure> {
        let mut lines = Vec::new();
        for (number, watched) in &mut self.nodes {
            lines.extend(watched.step(*number, faults, cluster)?);
        }
        Ok(lines)
    }
}

impl Watched {
    fn step(
        &mut self,
        number: u32,
        faults: &Faults,
        cluster: &mut Cluster<Node>,
    ) -> Result<Option<String>, UnexplainedFailure> {
        let now = cluster.elapsed();
        if !cluster.running().contains(&number) {
            self.stopped = None;
            let start_at = *self.start_at.get_or_insert(now + RESTART_PAUSE);
            if start_at > now {
                return Ok(None);
            }
            self.start_at = None;
            cluster.start(number);
            return Ok(Some(format!("node {number} is started")));
        }
        if let Some(error) = cluster.failure(number) {
            let has_left = matches!(error.downcast_ref(), Some(StartError::Left | StartError::Removed));
            let why = ErrorChain(error).to_string();
            if has_left && !faults.may_leave(number) {
                return Err(UnexplainedFailure {
                    number,
                    what: format!("has left the cluster without being asked: {why}"),
                });
            }
            if has_left {
                cluster.kill(number);
                cluster.erase_disk(number);
                return Ok(Some(format!("node {number} has left, and starts again with an empty disk")));
            }
            return self.refused(number, faults, cluster, &why).map(Some);
        }
        if cluster.node(number).is_none() {
            return Ok(None);
        }
        self.check_running(number, faults, cluster)
    }

    /// Handles a program that failed to start. Replaces its disk if the disk may be the cause.
    fn refused(
        &mut self,
        number: u32,
        faults: &Faults,
        cluster: &mut Cluster<Node>,
        why: &str,
    ) -> Result<String, UnexplainedFailure> {
        self.failures += 1;
        cluster.kill(number);
        // Until there is free space on the disk, this error is correct.
        if self.failures < FAILURES_MAX || faults.explains_full_disk(number, why) {
            return Ok(format!("node {number} failed to start: {why}"));
        }
        if !faults.has_suspect_disk(number) {
            return Err(UnexplainedFailure { number, what: format!("cannot start: {why}") });
        }
        self.failures = 0;
        cluster.erase_disk(number);
        Ok(format!("node {number} failed to start, and gets a new disk: {why}"))
    }

    /// Checks whether a program that was up has stopped.
    fn check_running(
        &mut self,
        number: u32,
        faults: &Faults,
        cluster: &mut Cluster<Node>,
    ) -> Result<Option<String>, UnexplainedFailure> {
        self.failures = 0;
        let stopped = self.stopped.get_or_insert_with(|| cluster.spawn_on(number, stopped));
        let Progress::Done(outcome) = stopped.progress() else { return Ok(None) };
        let is_explained = |why: &String| {
            let was_removed = faults.may_leave(number) && *why == StartError::Removed.to_string();
            was_removed || faults.has_suspect_disk(number) || faults.explains_full_disk(number, why)
        };
        if outcome.as_ref().is_err_and(|why| !is_explained(why)) {
            return Err(UnexplainedFailure { number, what: format!("has stopped by itself: {outcome:?}") });
        }
        cluster.kill(number);
        Ok(Some(format!("node {number} has stopped: {outcome:?}")))
    }
}

/// Waits until a node has stopped. Returns an error if it did so by itself.
async fn stopped(node: Node) -> Result<(), String> {
    node.kit.stopped().await.map_err(|error| ErrorChain(&error).to_string())?;
    node.data.stopped().await.map_err(|error| ErrorChain(&error).to_string())
}
