//! Administrative changes of the cluster: nodes, number of replicas, and lost data.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::control::{Applied, Command, manual_move};
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::topology::MembershipStage;
use tokio::time::{sleep, timeout};

use crate::error::ChangeError;
use crate::handle::ClusterKit;
use crate::node::message::kind;
use crate::transport::ProbeOutcome;

/// How long a removal waits for the process of a drained node. Longer than the server's default `shutdown_delay`,
/// and short enough for the clients' timeout of 10 s.
const EXIT_TIMEOUT: Duration = Duration::from_secs(6);
/// Pause between two probes of that process.
const EXIT_PROBE_PAUSE: Duration = Duration::from_millis(100);

/// How long a removal waits until the node has lost a vote that is needed. Enough for a handover and an election.
const VOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a change waits until the topology of this node is as new as the controller's.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Administrative changes of a cluster. Returned by [`ClusterKit::admin`].
///
/// Any node can make them: the request is forwarded to the controller. After its commit, a change waits up to 1 s until
/// [`ClusterKit::topology`] shows it. If this node lags further or loses the controller, the change succeeds without being shown.
/// Moves and removals of other nodes depend on this node's topology, so they also wait up to 1 s for it before they begin.
#[derive(Debug, Clone, Copy)]
pub struct Admin<'a> {
    pub(crate) ck: &'a ClusterKit,
}

impl Admin<'_> {
    /// Drains `node`: moves everything it holds to other nodes, after which the node leaves the cluster.
    /// Doesn't wait for that; the topology shows the progress. Idempotent.
    /// Refused if the drain would lower a configured `min_in_sync` that is in effect.
    pub async fn drain(self, node: &NodeId) -> Result<Applied, ChangeError> {
        self.change(Command::Drain { node: node.clone() }).await
    }

    /// Cancels the drain of `node`. A node that has already left the cluster may join again, but a process
    /// that has begun to end must be started again.
    pub async fn cancel_drain(self, node: &NodeId) -> Result<Applied, ChangeError> {
        self.change(Command::CancelDrain { node: node.clone() }).await
    }

    /// Removes `node` from the cluster. With `force`, also while the node still holds replicas, unless a
    /// partition would lose its last complete replica, or fall below a configured `min_in_sync`.
    /// Never while the control plane needs the node's vote.
    ///
    /// Without `force`, first waits up to 6 s for the process of another, drained node to end, because a removed
    /// node can't forward the last requests of its clients. If the other voters can't elect a controller on their own,
    /// as with two voters, returns only when the node has lost its vote.
    ///
    /// # Errors
    ///
    /// [`ChangeError::UnderWay`] if the node is removed, but may still have such a vote after 3 s, or when this node stops.
    /// Keep the removed node running.
    /// For other errors, see [`ChangeError`].
    pub async fn remove(self, node: &NodeId, force: bool) -> Result<Applied, ChangeError> {
        if node != self.ck.node_id() {
            let exit = async {
                self.catch_up().await;
                if !force {
                    self.wait_for_exit(node).await;
                }
            };
            timeout(EXIT_TIMEOUT, exit).await.ok();
        }
        let (shared, topology) = (self.ck.shared(), self.ck.topology());
        let applied = shared.change(Command::RemoveNode { node: node.clone(), force }).await?;
        if let (Some(raft), Some(node)) = (shared.raft.get(), topology.node(node))
            && raft.voter_set().elects_only_with(node.store, &topology)
        {
            let mut views = raft.views.clone();
            let has_lost_vote = views.wait_for(|view| {
                view.state.topology.node_of_store(node.store).is_none() && !view.voters.contains(&node.store)
            });
            let is_confirmed =
                match timeout(VOTE_TIMEOUT, shared.stop.run_until_cancelled(has_lost_vote)).await {
                    Ok(Some(Ok(_))) => true,
                    // This node has stopped. If it has removed itself, it does so without receiving the new voters.
                    Ok(_) => node.id == shared.node,
                    Err(_) => false,
                };
            if !is_confirmed {
                return Err(ChangeError::UnderWay { seconds: VOTE_TIMEOUT.as_secs() });
            }
        }
        self.catch_up().await;
        Ok(applied)
    }

    /// Waits while `node` has left the cluster, and the process that was drained still responds.
    async fn wait_for_exit(self, node: &NodeId) {
        let (shared, topology) = (self.ck.shared(), self.ck.topology());
        let Some(node) = topology.node(node).filter(|node| node.stage == MembershipStage::Left) else {
            return;
        };
        let patience = shared.settings.controller.detector.probe_timeout;
        while let ProbeOutcome::Answered(found) = shared.transport().probe(&node.node_addr, patience).await
            && (found.store, found.incarnation) == (node.store, node.incarnation)
        {
            sleep(EXIT_PROBE_PAUSE).await;
        }
    }

    /// Moves the leadership of `partition` to `node`. If `node` has no replica of the partition, it gets one
    /// first.
    ///
    /// To preserve the balance, `node` gives up another leadership or replica in return, but none of the
    /// partitions in `kept`. Otherwise the controller would move `partition` back. Doesn't wait for the end of
    /// the move; the topology shows its progress.
    ///
    /// Succeeds if the move of `partition` is committed. If the exchange fails after that, the controller restores the
    /// balance, possibly by moving `partition` back.
    pub async fn move_partition(
        self,
        partition: PartitionId,
        node: &NodeId,
        kept: &[PartitionId],
    ) -> Result<Applied, ChangeError> {
        // In an outdated topology, `node` may still lead a partition that it has just handed over.
        let is_current = self.catch_up().await;
        let mut outcome = Applied::Unchanged;
        let commands = manual_move(&self.ck.topology(), partition, node, kept)?;
        if commands.is_empty() && !is_current {
            return Err(ChangeError::NoController);
        }
        for (index, command) in commands.into_iter().enumerate() {
            match self.ck.shared().change(command).await {
                // The partition that moves in the other direction may have changed since. The controller
                // restores the balance.
                Err(ChangeError::Rejected(_)) if index > 0 => {}
                // The requested move is committed, so it must not be reported as failed.
                Err(_) if index > 0 => break,
                changed => outcome = changed?,
            }
        }
        self.catch_up().await;
        Ok(outcome)
    }

    /// Sets the number of replicas of every partition, including the leader.
    pub async fn set_replication_factor(self, replicas: u32) -> Result<Applied, ChangeError> {
        self.change(Command::SetReplicationFactor { replication_factor: replicas }).await
    }

    /// Sets how many replicas must have a write before it is acknowledged. `None` means half of the replicas,
    /// rounded up.
    pub async fn set_min_in_sync(self, replicas: Option<u32>) -> Result<Applied, ChangeError> {
        self.change(Command::SetMinInSync { min_in_sync: replicas }).await
    }

    /// Gives up the acknowledged writes of `partitions` that exist only in unavailable replicas. The live
    /// replica with the most data then becomes the leader of each partition. If the program doesn't
    /// [report positions](crate::hooks::PartitionHandler::reports_position), the live replica with the lowest node id becomes
    /// the leader, even if it is empty.
    /// [`Partition::unavailable_complete_replicas`] lists the unavailable replicas; if one of them returns
    /// before that, no data is lost.
    ///
    /// [`Partition::unavailable_complete_replicas`]: crate::Partition::unavailable_complete_replicas
    ///
    /// # Errors
    ///
    /// See [`ChangeError`]. If one of the partitions has a leader or a living replica with every acknowledged
    /// write, the change is refused for all of them.
    pub async fn accept_loss(self, partitions: &[PartitionId]) -> Result<Applied, ChangeError> {
        let partitions = partitions
            .iter()
            .map(|partition| self.ck.protocol().record(*partition).map(|record| (*partition, record.version)))
            .collect::<Result<_, _>>()?;
        self.change(Command::AcceptLoss { partitions }).await
    }

    /// Acknowledges the data loss of `partitions`, so that the health of the cluster no longer reports it.
    pub async fn acknowledge_loss(self, partitions: &[PartitionId]) -> Result<Applied, ChangeError> {
        let partitions = partitions.iter().copied().collect();
        self.change(Command::DismissLoss { partitions }).await
    }

    async fn change(self, command: Command) -> Result<Applied, ChangeError> {
        let applied = self.ck.shared().change(command).await?;
        self.catch_up().await;
        Ok(applied)
    }

    /// Waits until this node's topology is as new as the controller's. Returns false if that isn't confirmed in time.
    pub(crate) async fn catch_up(self) -> bool {
        let shared = self.ck.shared();
        let caught_up = async {
            let version = match shared.controller()? {
                Some(target) => {
                    shared.ask(&target, kind::TOPOLOGY_VERSION, Bytes::new(), CATCH_UP_TIMEOUT).await.ok()?
                }
                None => shared.version_if_controller().await,
            }?;
            shared.topology.subscribe().wait_for(|topology| topology.version >= version).await.ok().map(drop)
        };
        timeout(CATCH_UP_TIMEOUT, shared.stop.run_until_cancelled(caught_up)).await == Ok(Some(Some(())))
    }
}
