//! Hooks that the cluster layer calls at each stage of a replica.
//!
//! The replicas do the work by themselves, as the topology requires. A hook only waits until its stage is
//! complete, so that the cluster layer doesn't continue too early.

use std::sync::{Arc, Weak};

use clusterkit::hooks::{
    Activate, CatchUp, Context, HookError, HookResult, PartitionHandler, Prepare, Release, Seal,
};
use clusterkit_core::handoff::{Position, SealCause};
use clusterkit_core::id::PartitionId;
use clusterkit_core::topology::Partition;
use tokio::sync::oneshot;

use crate::copies::CopyProgress;
use crate::engine::{CatchUpProgress, Input, PendingActivation};
use crate::limits::HOOK_PAUSE;
use crate::shared::Shared;

/// Hooks of the replicated partitions.
#[derive(Clone)]
pub(crate) struct Hooks {
    /// Weak, because the partitions own the node, which owns its hooks.
    pub(crate) shared: Weak<Shared>,
}

impl Hooks {
    fn shared(&self) -> Result<Arc<Shared>, HookError> {
        self.shared.upgrade().ok_or_else(not_running)
    }
}

/// Sends a request to the engine. Returns `None` if the engine ends, or if the stage is cancelled.
async fn call_engine<T>(
    shared: &Shared,
    partition: PartitionId,
    context: &Context,
    input: impl FnOnce(oneshot::Sender<T>) -> Input,
) -> Option<T> {
    let call = async {
        if !shared.is_running().await {
            return None;
        }
        shared.ask_engine(partition, input).await
    };
    tokio::select! {
        response = call => response,
        () = context.cancelled().cancelled() => None,
    }
}

/// Waits for `done`, and reports the progress of the replica whenever it advances. A replica that makes no
/// progress is late.
async fn watch(
    shared: &Shared,
    partition: PartitionId,
    context: &Context,
    done: impl Future<Output = bool>,
) -> bool {
    tokio::pin!(done);
    let mut copy = CopyProgress::default();
    loop {
        tokio::select! {
            done = &mut done => return done,
            () = context.cancelled().cancelled() => return false,
            () = shared.sleep(HOOK_PAUSE) => {}
        }
        let copied = call_engine(shared, partition, context, |reply| Input::Copied { partition, reply });
        let Some(CatchUpProgress { key, streamed, applied }) = copied.await.flatten() else { continue };
        let before = copy;
        copy = copy.after(shared.incoming.progress(key), streamed, applied);
        if copy != before {
            let (bytes, bytes_total) = copy.progress();
            context.progress(bytes, bytes_total);
        }
    }
}

impl PartitionHandler for Hooks {
    /// The engine creates or opens the replica when it adopts the topology that contains the replica.
    async fn prepare(&self, stage: Prepare) -> HookResult {
        let version = stage.context.topology().partition(stage.partition).map(|record| record.version);
        let version = version.unwrap_or_default();
        let partition = stage.partition;
        let adopt = |reply| Input::AwaitAdopted { partition, version, reply };
        call_engine(&*self.shared()?, partition, &stage.context, adopt).await.ok_or_else(not_running)
    }

    /// The leader adds a replica to the in-sync set by itself, and reports once the replica is complete. A
    /// tainted member, which may have lost records, is already in the in-sync set, but has to catch up all
    /// the same.
    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        let shared = self.shared()?;
        let node = shared.node.get().ok_or_else(not_running)?;
        let (me, partition, uid) = (node.node_id().clone(), stage.partition, stage.uid);
        let mut topology = node.watch();
        let in_sync = topology.wait_for(|topology| {
            topology.partition(partition).is_some_and(|record| {
                let is_this = record.replica(&me).is_some_and(|replica| replica.uid == uid);
                !is_this || record.is_electable(&me)
            })
        });
        let done = watch(&shared, partition, &stage.context, async { in_sync.await.is_some() }).await;
        if done { Ok(()) } else { Err(HookError::outdated("the stage was cancelled; no action is needed")) }
    }

    /// A leader that has to hand over does so by itself and reports it to the control plane, which then
    /// begins the next epoch. A leader whose node is stopping asks for a successor.
    async fn seal(&self, stage: Seal) -> HookResult {
        let shared = self.shared()?;
        let node = shared.node.get().ok_or_else(not_running)?;
        let (partition, epoch) = (stage.partition, stage.epoch);
        let me = node.node_id().clone();
        if stage.cause == SealCause::Stopping {
            let topology = stage.context.topology();
            let can_lead = |record: &Partition| {
                let mut others = record.in_sync.iter().filter(|node| **node != me);
                others.any(|node| !record.tainted.contains(node) && topology.is_live(node))
            };
            if !topology.partition(partition).is_some_and(can_lead) {
                return Ok(());
            }
        }
        let mut topology = node.watch();
        let passed_on = topology.wait_for(|topology| {
            topology.partition(partition).is_none_or(|record| record.epoch > epoch || !record.is_led_by(&me))
        });
        // Repeated, because the first request may arrive before the replica has adopted the topology in which
        // it leads.
        let resigning = async {
            loop {
                shared.send_input(partition, Input::Resign { partition }).await;
                shared.sleep(HOOK_PAUSE).await;
            }
        };
        tokio::select! {
            _ = passed_on => Ok(()),
            () = resigning, if stage.cause == SealCause::Stopping => Ok(()),
            // This node no longer acknowledges any writes, so there is nothing to wait for.
            () = shared.stop.cancelled() => Ok(()),
            () = stage.context.cancelled().cancelled() => Err(HookError::outdated("the stage was cancelled; no action is needed")),
        }
    }

    async fn activate(&self, stage: Activate) -> HookResult {
        let (partition, epoch) = (stage.partition, stage.epoch);
        let activate = |reply| {
            Input::AwaitActive(PendingActivation { partition, epoch, context: stage.context.clone(), reply })
        };
        match call_engine(&*self.shared()?, partition, &stage.context, activate).await {
            Some(true) => Ok(()),
            Some(false) => Err(HookError::outdated("a newer epoch has begun; no action is needed")),
            None => Err(not_running()),
        }
    }

    /// The data of the replica is deleted after a grace period, once the partition's record no longer
    /// contains the replica.
    async fn release(&self, _: Release) -> HookResult {
        Ok(())
    }

    /// A leader handles all requests as soon as the topology names it, and until the next epoch begins.
    fn leads_without_activate(&self) -> bool {
        true
    }

    fn reports_position(&self) -> bool {
        true
    }

    /// Doesn't respond while the replicas aren't running, because `None` would claim that the replica is empty.
    async fn position(&self, partition: PartitionId) -> Option<Position> {
        if let Some(shared) = self.shared.upgrade()
            && shared.is_running().await
            && let Some(position) =
                shared.ask_engine(partition, |reply| Input::Position { partition, reply }).await
        {
            return position;
        }
        std::future::pending().await
    }
}

fn not_running() -> HookError {
    HookError::outdated("the replicas of this node are not running; unless it is stopping, see its log")
}
