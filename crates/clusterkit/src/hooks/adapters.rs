//! A simpler alternative to [`PartitionHandler`]: a closure for each event.

use std::collections::BTreeSet;
use std::fmt;
use std::future::{Future, ready};
use std::sync::Arc;

use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::topology::{Node, TopologyEvent};
use parking_lot::Mutex;

use super::{Activate, CatchUp, Context, HookResult, PartitionHandler, Prepare, Release, Seal};
use crate::handle::ClusterKit;
use crate::net::BoxFuture;

type Hook<Arguments, Output> =
    Arc<dyn Fn(ClusterKit, PartitionId, Arguments) -> BoxFuture<'static, Output> + Send + Sync>;

/// Handler with optional hooks. The first argument of each hook is the handle of this node.
///
/// | hook | awaited before |
/// | --- | --- |
/// | `on_partition_change(ck, partition, copy_from, copy_to)` | the copy counts as complete |
/// | `on_partition_assigned(ck, partition, previous_owner)` | the copy counts as complete |
/// | `on_partition_unassigned(ck, partition, new_owner)` | the replica counts as removed |
/// | `on_leader_elected(ck, partition)` | the lease becomes valid |
/// | `on_leader_lost(ck, partition)` | another node leads, unless this node was disconnected |
/// | `on_replica_added(ck, partition, node)` | not awaited; for information |
/// | `on_replica_removed(ck, partition, node)` | not awaited; for information |
///
/// The last two are called for partitions that this node holds, when the replica is on another node.
///
/// ```no_run
/// use clusterkit::hooks::PartitionHooks;
///
/// # async fn copy_from(_: &str) -> std::io::Result<()> { Ok(()) }
/// # async fn example() -> Result<(), clusterkit::StartError> {
/// let hooks = PartitionHooks::new()
///     .on_partition_assigned(|_, partition, previous_owner| async move {
///         if let Some(owner) = previous_owner {
///             println!("copying {partition} from {}", owner.id);
///             copy_from(&owner.public_addr).await?;
///         }
///         Ok(())
///     })
///     .on_leader_elected(|ck, partition| async move {
///         println!("{} leads {partition}", ck.node_id());
///         Ok(())
///     });
/// let ck = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080")
///     .partition_hooks(hooks)
///     .start()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct PartitionHooks {
    changed: Hook<(Option<Arc<Node>>, Arc<Node>), HookResult>,
    assigned: Hook<Option<Arc<Node>>, HookResult>,
    unassigned: Hook<Option<Arc<Node>>, HookResult>,
    elected: Hook<(), HookResult>,
    lost: Hook<(), HookResult>,
    added: Hook<NodeId, ()>,
    removed: Hook<NodeId, ()>,
    /// Replicas for which `assigned` hasn't succeeded since `prepare`. Several nodes can share clones of the hooks.
    awaiting_copy: Arc<Mutex<BTreeSet<(NodeId, PartitionId)>>>,
}

impl Default for PartitionHooks {
    fn default() -> Self {
        Self {
            changed: hook(|_, _, _| ready(Ok(()))),
            assigned: hook(|_, _, _| ready(Ok(()))),
            unassigned: hook(|_, _, _| ready(Ok(()))),
            elected: hook(|_, _, ()| ready(Ok(()))),
            lost: hook(|_, _, ()| ready(Ok(()))),
            added: hook(|_, _, _| ready(())),
            removed: hook(|_, _, _| ready(())),
            awaiting_copy: Arc::default(),
        }
    }
}

fn hook<A, F, R>(hook: F) -> Hook<A, R::Output>
where
    F: Fn(ClusterKit, PartitionId, A) -> R + Send + Sync + 'static,
    R: Future + Send + 'static,
{
    Arc::new(move |ck, partition, arguments| Box::pin(hook(ck, partition, arguments)))
}

impl PartitionHooks {
    /// Creates a handler without hooks.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a hook for every copy of a partition. Its arguments are the partition, the node to copy from, and
    /// the node to copy to. If there is no source, as after a restart, there is nothing to copy: keep the existing data.
    ///
    /// On the node that receives the copy the hook is awaited, and the copy counts as complete once the hook returns
    /// `Ok`. For a new replica, it is also called on all other nodes, for information, and its result is ignored.
    #[must_use]
    pub fn on_partition_change<F, R>(mut self, change: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId, Option<Arc<Node>>, Arc<Node>) -> R + Send + Sync + 'static,
        R: Future<Output = HookResult> + Send + 'static,
    {
        self.changed = hook(move |ck, partition, (from, to)| change(ck, partition, from, to));
        self
    }

    /// Sets the hook that is called when this node gets a replica of a partition. If there is a previous
    /// owner, copy all data from it before returning `Ok`. Otherwise there is nothing to copy.
    #[must_use]
    pub fn on_partition_assigned<F, R>(mut self, assigned: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId, Option<Arc<Node>>) -> R + Send + Sync + 'static,
        R: Future<Output = HookResult> + Send + 'static,
    {
        self.assigned = hook(assigned);
        self
    }

    /// Sets the hook that is called when this node loses its replica of a partition. The new
    /// owner is the leader, if there is one. Without a leader, the replica [may be the last copy](Release::leader).
    #[must_use]
    pub fn on_partition_unassigned<F, R>(mut self, unassigned: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId, Option<Arc<Node>>) -> R + Send + Sync + 'static,
        R: Future<Output = HookResult> + Send + 'static,
    {
        self.unassigned = hook(unassigned);
        self
    }

    /// Sets the hook that is called when this node becomes the leader of a partition.
    #[must_use]
    pub fn on_leader_elected<F, R>(mut self, elected: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId) -> R + Send + Sync + 'static,
        R: Future<Output = HookResult> + Send + 'static,
    {
        self.elected = hook(move |ck, partition, ()| elected(ck, partition));
        self
    }

    /// Sets the hook that is called when this node is no longer the leader of a partition.
    #[must_use]
    pub fn on_leader_lost<F, R>(mut self, lost: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId) -> R + Send + Sync + 'static,
        R: Future<Output = HookResult> + Send + 'static,
    {
        self.lost = hook(move |ck, partition, ()| lost(ck, partition));
        self
    }

    /// Sets the hook that is called when another node gets a replica of a partition that this node holds.
    #[must_use]
    pub fn on_replica_added<F, R>(mut self, added: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId, NodeId) -> R + Send + Sync + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.added = hook(added);
        self
    }

    /// Sets the hook that is called when another node loses its replica of a partition that this node holds.
    #[must_use]
    pub fn on_replica_removed<F, R>(mut self, removed: F) -> Self
    where
        F: Fn(ClusterKit, PartitionId, NodeId) -> R + Send + Sync + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.removed = hook(removed);
        self
    }

    /// Calls the two hooks of the node that receives a copy.
    async fn copy(&self, context: Context, partition: PartitionId, from: Option<Arc<Node>>) -> HookResult {
        let replica = (context.node.id.clone(), partition);
        // A repeated copy that is interrupted may have cleared the storage.
        self.awaiting_copy.lock().insert(replica.clone());
        (self.changed)(context.ck.clone(), partition, (from.clone(), context.node)).await?;
        (self.assigned)(context.ck, partition, from).await?;
        self.awaiting_copy.lock().remove(&replica);
        Ok(())
    }
}

impl PartitionHandler for PartitionHooks {
    async fn prepare(&self, stage: Prepare) -> HookResult {
        if !stage.in_sync {
            self.awaiting_copy.lock().insert((stage.context.node.id.clone(), stage.partition));
            return Ok(());
        }
        self.copy(stage.context, stage.partition, None).await
    }

    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        self.copy(stage.context, stage.partition, Some(stage.leader)).await
    }

    async fn seal(&self, stage: Seal) -> HookResult {
        (self.lost)(stage.context.ck, stage.partition, ()).await
    }

    async fn activate(&self, stage: Activate) -> HookResult {
        // After an accepted data loss, a replica leads without `catch_up`.
        if self.awaiting_copy.lock().contains(&(stage.context.node.id.clone(), stage.partition)) {
            self.copy(stage.context.clone(), stage.partition, None).await?;
        }
        (self.elected)(stage.context.ck, stage.partition, ()).await
    }

    async fn release(&self, stage: Release) -> HookResult {
        (self.unassigned)(stage.context.ck, stage.partition, stage.leader).await
    }

    /// Calls the hooks that inform about replicas on other nodes.
    async fn handle_event(&self, ck: ClusterKit, event: TopologyEvent) {
        let (partition, node, is_added) = match event {
            TopologyEvent::ReplicaAdded { partition, node } => (partition, node, true),
            TopologyEvent::ReplicaRemoved { partition, node } => (partition, node, false),
            _ => return,
        };
        let topology = ck.topology();
        let record = topology.partition(partition).filter(|_| node != *ck.node_id());
        let Some(record) = record else { return };
        if let Some(target) = topology.nodes.get(&node).filter(|_| is_added) {
            let leader = record.leader.as_ref().filter(|leader| **leader != node);
            let source = leader.and_then(|leader| topology.nodes.get(leader)).cloned();
            // For information only: the target node calls its own hook and awaits it.
            drop((self.changed)(ck.clone(), partition, (source, Arc::clone(target))).await);
        }
        if record.holds(ck.node_id()) {
            let hook = if is_added { &self.added } else { &self.removed };
            hook(ck, partition, node).await;
        }
    }
}

impl fmt::Debug for PartitionHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionHooks").finish_non_exhaustive()
    }
}
