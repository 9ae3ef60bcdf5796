//! Forwards hooks and messages to the attached program, and waits for its replies.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit::core::id::ReplicaUid;
use clusterkit::hooks::{
    Activate, CatchUp, Context, HookError, HookResult, PartitionHandler, Prepare, Release, Seal,
};
use clusterkit::messages::{Message, MessageHandler};
use clusterkit::{BoxError, PartitionId};
use clusterkit_wire::grpc::cluster::v1::call::{Cancel, Hook, Kind};
use clusterkit_wire::grpc::cluster::v1::call_reply::Result as Outcome;
use clusterkit_wire::grpc::cluster::v1::{Call, CallReply, HookStage};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Maximum size of a request or its reply, in bytes: what fits into the bulk lane.
pub(super) const BODY_BYTES_MAX: usize = 63 << 20;
/// Maximum time that a store or a request waits for a permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of stores without a reply, and the same for requests. Further ones wait.
const OPEN_CALLS_MAX: usize = 1_024;
/// Number of calls that are buffered for the stream. Further ones wait.
const BUFFERED_CALLS_MAX: usize = 16;
/// Maximum length of the reason for a refusal, in characters. gRPC clients accept only some KiB of status.
const REASON_CHARS_MAX: usize = 200;
/// Minimum time between two warnings of slow stores.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const CANCELLED: &str = "the hook is cancelled";
const ENDED: &str = "the program has ended; restart it and its sidecar";

/// The program that keeps the data of this node.
///
/// Invariant: an open call holds a permit until the program replies, even if its caller is gone. So the number of open
/// calls is bounded, and the program never runs two hooks of one partition at the same time.
pub(super) struct Program {
    /// Cancelled when the program has attached.
    pub(super) attached: CancellationToken,
    /// Cancelled when its stream has ended.
    pub(super) detached: CancellationToken,
    calls: mpsc::Sender<Call>,
    /// The other end of `calls`, until the program attaches.
    stream: Mutex<Option<mpsc::Receiver<Call>>>,
    open: Mutex<BTreeMap<u64, OpenCall>>,
    call_count: AtomicU64,
    /// Stores have their own permits, because the handler of a request may wait for a write.
    store_permits: Arc<Semaphore>,
    request_permits: Arc<Semaphore>,
    /// One permit for the hooks of each partition.
    hook_permits: Mutex<BTreeMap<PartitionId, Arc<Semaphore>>>,
    /// The stores of each partition that have no reply yet. Only a prepared partition has an open tracker, and accepts writes
    /// of other nodes, because `prepare` may discard a write that was acknowledged earlier.
    stores: Mutex<BTreeMap<PartitionId, TaskTracker>>,
    warned_at: Mutex<Option<Instant>>,
}

struct OpenCall {
    reply: oneshot::Sender<Outcome>,
    /// The context of a hook, which gets its progress.
    context: Option<Context>,
    _permit: OwnedSemaphorePermit,
    _store: Option<TaskTrackerToken>,
}

impl Default for Program {
    fn default() -> Self {
        let (calls, stream) = mpsc::channel(BUFFERED_CALLS_MAX);
        Self {
            attached: CancellationToken::new(),
            detached: CancellationToken::new(),
            calls,
            stream: Mutex::new(Some(stream)),
            open: Mutex::default(),
            call_count: AtomicU64::new(0),
            store_permits: Arc::new(Semaphore::new(OPEN_CALLS_MAX)),
            request_permits: Arc::new(Semaphore::new(OPEN_CALLS_MAX)),
            hook_permits: Mutex::default(),
            stores: Mutex::default(),
            warned_at: Mutex::default(),
        }
    }
}

impl Program {
    /// Returns the calls for the program; `None` if a program has attached before.
    pub(super) fn attach(&self) -> Option<mpsc::Receiver<Call>> {
        self.attached.cancel();
        self.stream.lock().take()
    }

    /// Handles a reply of the program. Replies to unknown calls are ignored.
    pub(super) fn handle_reply(&self, CallReply { id, result }: CallReply) {
        let mut open = self.open.lock();
        match result.unwrap_or_else(|| Outcome::Refused("the reply has no `result`; set one".to_owned())) {
            Outcome::ProgressBytes(bytes) => {
                if let Some(context) = open.get(&id).and_then(|call| call.context.as_ref()) {
                    context.progress(bytes, None);
                }
            }
            outcome => drop(open.remove(&id).map(|call| call.reply.send(outcome))),
        }
    }

    /// Has the program store a write or handle a request. Returns the body of its reply.
    pub(super) async fn call(&self, kind: Kind) -> Result<Bytes, BoxError> {
        let permits =
            if matches!(kind, Kind::Store(_)) { &self.store_permits } else { &self.request_permits };
        let begun = timeout(PERMIT_TIMEOUT, self.begin(kind, permits.clone(), None)).await;
        let (_, reply) =
            begun.map_err(|_| "the program has too many unanswered calls; send fewer at a time")??;
        match reply.await? {
            Outcome::Done(body) if body.len() > BODY_BYTES_MAX => {
                Err(format!("the reply has more than {BODY_BYTES_MAX} bytes; send it in pages").into())
            }
            Outcome::Done(body) => Ok(body),
            Outcome::Refused(reason) => Err(reason.chars().take(REASON_CHARS_MAX).collect::<String>().into()),
            Outcome::DeferMs(_) | Outcome::ProgressBytes(_) => {
                Err("`defer_ms` is only for hooks; reply with `done` or `refused`".into())
            }
        }
    }

    pub(super) fn warn_of_slow_store(&self, partition: PartitionId) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(%partition, "the program hasn't replied to a store; copies and handovers of the partition wait for the reply, so check the program");
        }
    }

    async fn hook(&self, hook: Hook, context: Context) -> HookResult {
        let permits = {
            let mut permits = self.hook_permits.lock();
            permits.entry(PartitionId(hook.partition)).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        let begun = self.begin(Kind::Hook(hook), permits, Some(context.clone()));
        let (id, reply) = context.cancelled().run_until_cancelled(begun).await.ok_or(CANCELLED)??;
        let mut reply = pin!(reply);
        let outcome = match context.cancelled().run_until_cancelled(&mut reply).await {
            Some(outcome) => outcome?,
            None => {
                self.calls.send(Call { id, kind: Some(Kind::Cancel(Cancel {})) }).await.map_err(|_| ENDED)?;
                reply.await?
            }
        };
        match outcome {
            Outcome::DeferMs(millis) => Err(HookError::defer(Duration::from_millis(millis.into()))),
            Outcome::Refused(reason) => Err(HookError::refuse(reason)),
            Outcome::Done(_) | Outcome::ProgressBytes(_) => Ok(()),
        }
    }

    /// Sends a call when there is a permit. If the future is dropped, nothing was sent.
    async fn begin(
        &self,
        kind: Kind,
        permits: Arc<Semaphore>,
        context: Option<Context>,
    ) -> Result<(u64, oneshot::Receiver<Outcome>), BoxError> {
        let permit = permits.acquire_owned().await?;
        let slot = self.calls.reserve().await.map_err(|_| ENDED)?;
        let (id, (reply, replied)) = (self.call_count.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        let store = match &kind {
            Kind::Store(store) => {
                self.stores.lock().get(&PartitionId(store.partition)).map(TaskTracker::token)
            }
            _ => None,
        };
        self.open.lock().insert(id, OpenCall { reply, context, _permit: permit, _store: store });
        slot.send(Call { id, kind: Some(kind) });
        Ok((id, replied))
    }

    /// Admits a write of another node, if the partition is prepared. [`Self::end_stores`] waits for the token.
    fn admit_store(&self, partition: PartitionId) -> Option<TaskTrackerToken> {
        self.stores.lock().get(&partition).filter(|stores| !stores.is_closed()).map(TaskTracker::token)
    }

    /// Refuses further writes of other nodes, and waits for the replies to earlier stores, which the leader may have given up.
    async fn end_stores(&self, partition: PartitionId, context: &Context) -> Result<TaskTracker, BoxError> {
        let stores = {
            let mut all = self.stores.lock();
            let stores = all.entry(partition).or_default();
            stores.close();
            stores.clone()
        };
        context.cancelled().run_until_cancelled(stores.wait()).await.ok_or(CANCELLED)?;
        Ok(stores)
    }
}

fn hook(stage: HookStage, partition: PartitionId) -> Hook {
    Hook { stage: stage.into(), partition: partition.0, ..Hook::default() }
}

/// Returns the id of a replica for the program. The uid alone repeats in a new cluster, whose epochs are lower than those of old data.
fn replica_id(uid: ReplicaUid, context: &Context) -> String {
    format!("{}-{uid}", context.ck().protocol().store_id())
}

impl PartitionHandler for Program {
    async fn prepare(&self, Prepare { partition, uid, context, .. }: Prepare) -> HookResult {
        let stores = self.end_stores(partition, &context).await?;
        let replica_id = replica_id(uid, &context);
        self.hook(Hook { replica_id, ..hook(HookStage::Prepare, partition) }, context).await?;
        stores.reopen();
        Ok(())
    }

    async fn catch_up(&self, CatchUp { partition, uid, epoch, leader, context, .. }: CatchUp) -> HookResult {
        let (replica_id, leader) = (replica_id(uid, &context), Some((&*leader).into()));
        self.hook(Hook { replica_id, epoch: epoch.0, leader, ..hook(HookStage::CatchUp, partition) }, context)
            .await
    }

    async fn seal(&self, Seal { partition, epoch, context, .. }: Seal) -> HookResult {
        self.hook(Hook { epoch: epoch.0, ..hook(HookStage::Seal, partition) }, context).await
    }

    async fn activate(&self, Activate { partition, epoch, context, .. }: Activate) -> HookResult {
        self.hook(Hook { epoch: epoch.0, ..hook(HookStage::Activate, partition) }, context).await
    }

    async fn release(&self, Release { partition, uid, context, .. }: Release) -> HookResult {
        self.end_stores(partition, &context).await?;
        let replica_id = replica_id(uid, &context);
        self.hook(Hook { replica_id, ..hook(HookStage::Release, partition) }, context).await
    }
}

/// The messages between sidecars are encoded calls.
impl MessageHandler for Program {
    async fn handle_request(&self, message: Message) -> Result<Bytes, BoxError> {
        match Call::decode(message.body)?.kind {
            Some(Kind::Store(store)) => {
                let admitted = self.admit_store(PartitionId(store.partition));
                // Without advice to retry, because the leader has stored the write already.
                let _token = admitted.ok_or("the replica is not prepared yet")?;
                self.call(Kind::Store(store)).await
            }
            Some(Kind::Request(mut request)) => {
                request.sender = message.from.to_string();
                self.call(Kind::Request(request)).await
            }
            _ => Err("another node may only send writes and requests; check the sidecars' versions".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clusterkit_wire::grpc::cluster::v1::call::{Request, Store};
    use futures_util::FutureExt as _;

    use super::*;

    fn request() -> Kind {
        Kind::Request(Request::default())
    }

    #[tokio::test]
    async fn an_abandoned_call_keeps_its_permit_until_the_program_replies() {
        let (program, permits) = (Program::default(), Arc::new(Semaphore::new(1)));
        let mut calls = program.attach().unwrap();
        drop(program.begin(request(), permits.clone(), None).await.unwrap());
        let id = calls.recv().await.unwrap().id;
        for (result, is_free) in [(Outcome::ProgressBytes(1), false), (Outcome::Done(Bytes::new()), true)] {
            program.handle_reply(CallReply { id, result: Some(result) });
            assert_eq!(program.begin(request(), permits.clone(), None).now_or_never().is_some(), is_free);
        }
    }

    #[tokio::test]
    async fn unanswered_requests_delay_no_store_and_further_requests_give_up() {
        let program = Program::default();
        let mut calls = program.attach().unwrap();
        let _taken = program.request_permits.acquire_many(OPEN_CALLS_MAX as u32).await.unwrap();
        assert!(program.call(request()).await.is_err());
        assert!(program.call(Kind::Store(Store::default())).now_or_never().is_none());
        assert_matches!(calls.try_recv().unwrap().kind, Some(Kind::Store(_)));
    }

    /// Passes on the arguments of `prepare`, which only a node can create.
    struct PrepareArguments(mpsc::Sender<Prepare>);

    impl PartitionHandler for PrepareArguments {
        async fn prepare(&self, prepare: Prepare) -> HookResult {
            self.0.send(prepare).await.unwrap();
            std::future::pending().await
        }
    }

    /// Forms a cluster of one node, and returns the arguments of its first `prepare`.
    async fn first_prepare() -> (Prepare, impl Sized) {
        let (home, (sender, mut arguments)) = (tempfile::tempdir().unwrap(), mpsc::channel(1));
        let builder =
            clusterkit::ClusterKit::builder("a", "127.0.0.1:1").listen("127.0.0.1:0").data_dir(home.path());
        let node = builder
            .insecure()
            .expect(1)
            .partitions(1)
            .handler(Arc::new(PrepareArguments(sender)))
            .launch()
            .await
            .unwrap();
        (arguments.recv().await.unwrap(), (node, home))
    }

    #[tokio::test]
    async fn a_new_cluster_does_not_repeat_the_ids_of_replicas() {
        let mut ids = Vec::new();
        for _ in 0..2 {
            let ((arguments, _node), program) = (first_prepare().await, Program::default());
            let mut calls = program.attach().unwrap();
            assert!(program.prepare(arguments).now_or_never().is_none());
            let Some(Kind::Hook(hook)) = calls.try_recv().unwrap().kind else { panic!("a hook") };
            ids.push(hook.replica_id);
        }
        assert_ne!(ids[0], ids[1]);
    }

    #[tokio::test]
    async fn a_hook_that_discards_data_waits_for_an_abandoned_store() {
        let (arguments, _node) = first_prepare().await;
        let program = Program::default();
        let mut calls = program.attach().unwrap();
        program.stores.lock().insert(PartitionId(0), TaskTracker::new());
        assert!(program.call(Kind::Store(Store::default())).now_or_never().is_none());
        let id = calls.try_recv().unwrap().id;

        let mut prepare = pin!(program.prepare(arguments));
        assert!(prepare.as_mut().now_or_never().is_none());
        assert!(calls.is_empty() && program.admit_store(PartitionId(0)).is_none());
        program.handle_reply(CallReply { id, result: Some(Outcome::Done(Bytes::new())) });
        assert!(prepare.now_or_never().is_none());
        assert_matches!(calls.try_recv().unwrap().kind, Some(Kind::Hook(_)));
    }

    #[tokio::test]
    async fn a_long_reason_for_a_refusal_is_cut() {
        let program = Program::default();
        let (mut calls, result) = (program.attach().unwrap(), Some(Outcome::Refused("é".repeat(20_000))));
        let reply = async { program.handle_reply(CallReply { id: calls.recv().await.unwrap().id, result }) };
        let error = tokio::join!(program.call(request()), reply).0.unwrap_err();
        assert_eq!(error.to_string(), "é".repeat(REASON_CHARS_MAX));
    }

    #[tokio::test]
    async fn an_empty_or_oversized_reply_is_a_refusal() {
        let program = Program::default();
        let mut calls = program.attach().unwrap();
        for result in [None, Some(Outcome::Done(vec![0; BODY_BYTES_MAX + 1].into()))] {
            let reply =
                async { program.handle_reply(CallReply { id: calls.recv().await.unwrap().id, result }) };
            assert!(tokio::join!(program.call(request()), reply).0.is_err());
        }
        assert!(program.attach().is_none(), "a second program is refused");
    }
}
