//! The gRPC service `clusterkit.cluster.v1.OwnerService`.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit::messages::{Lane, MessageError};
use clusterkit::{BoxError, ClusterKit, Lease, Node, NodeId, PartitionId, Permit, Route};
use clusterkit_wire::grpc::cluster::v1::call::{Kind, Request as ProgramRequest, Store};
use clusterkit_wire::grpc::cluster::v1::find_owner_response::Owner as FoundOwner;
use clusterkit_wire::grpc::cluster::v1::owner_service_server::OwnerService;
use clusterkit_wire::grpc::cluster::v1::{self, Call, CallReply};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use prost::Message as _;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, Streaming};

use super::program::{BODY_BYTES_MAX, Program};
use crate::service::GrpcResult;

/// Maximum size of a message of the program, in bytes. It is far above all other limits, because a larger reply breaks
/// the stream, which ends the node.
pub(super) const MESSAGE_BYTES_MAX: usize = 2 << 30;
/// Maximum size of a write, in bytes: what fits into the data lane.
const WRITE_BYTES_MAX: usize = 15 << 20;
/// Maximum time to find a leader, to store a write on this node, and to replicate it.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time after [`TIMEOUT`] in which a write can still report why it has failed.
const REPORT_GRACE: Duration = Duration::from_secs(1);
/// Maximum duration of a request to another program, which may be the copy of a partition.
const ASK_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct OwnerApi {
    program: Arc<Program>,
    /// Set shortly after the program has attached.
    node: Arc<SetOnce<ClusterKit>>,
    write_count: AtomicU64,
}

impl OwnerApi {
    pub(super) fn new(program: Arc<Program>, node: Arc<SetOnce<ClusterKit>>) -> Self {
        Self { program, node, write_count: AtomicU64::new(0) }
    }

    fn node(&self) -> Result<&ClusterKit, Status> {
        self.node.get().ok_or_else(|| Status::unavailable("the node is starting; call Attach, and retry"))
    }

    fn lease(&self, wanted: v1::Lease) -> Result<Lease, Status> {
        let lease = self.node()?.lead(PartitionId(wanted.partition)).map_err(no_lease)?;
        let epoch = lease.epoch();
        if epoch.0 != wanted.epoch {
            return Err(no_lease(format_args!(
                "the partition is in epoch {epoch} now; call FindOwner again"
            )));
        }
        Ok(lease)
    }
}

#[tonic::async_trait]
impl OwnerService for OwnerApi {
    type AttachStream = BoxStream<'static, Result<Call, Status>>;

    async fn attach(&self, request: Request<Streaming<CallReply>>) -> GrpcResult<Self::AttachStream> {
        let taken = "a program has attached before; start a separate sidecar for each program";
        let mut calls = self.program.attach().ok_or_else(|| Status::failed_precondition(taken))?;
        let (program, mut replies) = (self.program.clone(), request.into_inner());
        tokio::spawn(async move {
            let log = |status: &Status| {
                tracing::error!(
                    reason = status.message(),
                    "the stream of the program has failed; restart the sidecar and the program"
                );
            };
            while let Ok(Some(reply)) = replies.message().await.inspect_err(log) {
                program.handle_reply(reply);
            }
            program.detached.cancel();
        });
        Ok(Response::new(stream::poll_fn(move |context| calls.poll_recv(context)).map(Ok).boxed()))
    }

    async fn find_owner(&self, request: Request<v1::FindOwnerRequest>) -> GrpcResult<v1::FindOwnerResponse> {
        let started = Instant::now();
        let node = timeout(TIMEOUT, self.node.wait()).await.or_else(|_| self.node())?;
        let patience = TIMEOUT.saturating_sub(started.elapsed());
        let owner = match node.route_settled(&request.get_ref().key, patience).await {
            Route::Local(lease) => {
                FoundOwner::Lease(v1::Lease { partition: lease.partition().0, epoch: lease.epoch().0 })
            }
            Route::Remote { leader, .. } => FoundOwner::Leader((&*leader).into()),
            Route::NotFormed => {
                return Err(Status::unavailable("the node hasn't joined a cluster yet; retry shortly"));
            }
            _ => return Err(Status::unavailable("the partition has no leader; retry shortly")),
        };
        Ok(Response::new(v1::FindOwnerResponse { owner: Some(owner) }))
    }

    async fn replicate(&self, request: Request<v1::ReplicateRequest>) -> GrpcResult<v1::ReplicateResponse> {
        let v1::ReplicateRequest { lease, body } = request.into_inner();
        let lease = lease.ok_or_else(|| {
            Status::invalid_argument("`lease` is missing; pass the lease that FindOwner returned")
        })?;
        if body.len() > WRITE_BYTES_MAX {
            let message = format!("the write is too large; send at most {WRITE_BYTES_MAX} bytes");
            return Err(Status::invalid_argument(message));
        }
        let permit = self.lease(lease)?.begin().map_err(no_lease)?;
        let sequence = self.write_count.fetch_add(1, Ordering::Relaxed);
        let store = Store { partition: lease.partition, epoch: lease.epoch, sequence, body };
        // A task of its own keeps the permit while the program stores the write, even if this call is cancelled.
        let written = tokio::spawn(write(self.node()?.clone(), self.program.clone(), permit, store));
        match timeout(TIMEOUT + REPORT_GRACE, written).await {
            Ok(Ok(Ok(()))) => Ok(Response::new(v1::ReplicateResponse {})),
            Ok(Ok(Err(error))) => Err(Status::unknown(format!(
                "the write may or may not have taken effect, so only an idempotent write is safe to repeat: {error}"
            ))),
            _ => Err(Status::unknown(
                "the write may or may not have taken effect: it timed out; repeat it if it is idempotent",
            )),
        }
    }

    async fn check_lease(&self, request: Request<v1::Lease>) -> GrpcResult<v1::CheckLeaseResponse> {
        self.lease(request.into_inner()).map(|_| Response::new(v1::CheckLeaseResponse {}))
    }

    async fn ask(&self, request: Request<v1::AskRequest>) -> GrpcResult<v1::AskResponse> {
        let v1::AskRequest { node, body } = request.into_inner();
        let to = node
            .parse::<NodeId>()
            .map_err(|error| Status::invalid_argument(format!("invalid `node`: {error}")))?;
        if body.len() > BODY_BYTES_MAX {
            let message = format!("the request is too large; send at most {BODY_BYTES_MAX} bytes");
            return Err(Status::invalid_argument(message));
        }
        let message = encode(Kind::Request(ProgramRequest { sender: String::new(), body }));
        let body = self.node()?.request(&to, Lane::Bulk, message, ASK_TIMEOUT).await;
        Ok(Response::new(v1::AskResponse { body: body.map_err(|error| no_response(&error))? }))
    }
}

async fn write(
    node: ClusterKit,
    program: Arc<Program>,
    permit: Permit,
    store: Store,
) -> Result<(), BoxError> {
    let (partition, store) = (PartitionId(store.partition), Kind::Store(store));
    let mut stored = pin!(program.call(store.clone()));
    if let Ok(result) = timeout(TIMEOUT, &mut stored).await {
        result?;
    } else {
        program.warn_of_slow_store(partition);
        stored.await?;
    }
    let message = encode(store);
    let send = |to: Arc<Node>| {
        let (node, message) = (&node, message.clone());
        async move { node.request(&to.id, Lane::Data, message, TIMEOUT).await }
    };
    Ok(permit.replicate(TIMEOUT, send).await?)
}

fn encode(kind: Kind) -> Bytes {
    Call { id: 0, kind: Some(kind) }.encode_to_vec().into()
}

fn no_response(error: &MessageError) -> Status {
    if error.was_sent() && !matches!(error, MessageError::NotReady) {
        Status::unknown(error.to_string())
    } else {
        Status::unavailable(error.to_string())
    }
}

fn no_lease(reason: impl Display) -> Status {
    Status::failed_precondition(reason.to_string())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use clusterkit_wire::grpc::cluster::v1::call_reply::Result as Outcome;

    use super::*;

    /// Starts a node whose program gives this reply to all writes.
    async fn start(home: &Path, id: &str, seed: Option<String>, outcome: Outcome) -> OwnerApi {
        let program = Arc::new(Program::default());
        let (mut calls, replying) = (program.attach().unwrap(), program.clone());
        tokio::spawn(async move {
            while let Some(Call { id, kind }) = calls.recv().await {
                let is_store = matches!(kind, Some(Kind::Store(_)));
                let outcome = if is_store { outcome.clone() } else { Outcome::Done(Bytes::new()) };
                replying.handle_reply(CallReply { id, result: Some(outcome) });
            }
        });
        let builder = ClusterKit::builder(id, "127.0.0.1:1").listen("127.0.0.1:0").data_dir(home.join(id));
        let builder = builder.insecure().partitions(1).replication_factor(2).messages(program.clone());
        let builder = if seed.is_some() { builder.seeds(seed) } else { builder.expect(1) };
        OwnerApi::new(program.clone(), Arc::new(builder.handler(program).start().await.unwrap().into()))
    }

    #[test]
    fn a_request_to_a_starting_node_can_be_repeated() {
        assert_eq!(no_response(&MessageError::NotReady).code(), tonic::Code::Unavailable);
        assert_eq!(no_response(&MessageError::Lost).code(), tonic::Code::Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn find_owner_waits_for_a_starting_node() {
        let api = OwnerApi::new(Arc::default(), Arc::default());
        let launch = async {
            let node = clusterkit::testing::Cluster::new().builder(1).expect(1).launch().await.unwrap();
            assert_eq!(node.partition(b""), None);
            api.node.set(node).unwrap();
        };
        let (found, ()) = tokio::join!(biased; api.find_owner(Request::new(Default::default())), launch);
        assert_matches!(found.unwrap().into_inner().owner, Some(FoundOwner::Lease(_)));
    }

    async fn lease_of(leader: &OwnerApi) -> v1::Lease {
        let found = leader.find_owner(Request::new(v1::FindOwnerRequest::default())).await.unwrap();
        let Some(FoundOwner::Lease(lease)) = found.into_inner().owner else { panic!("another leader") };
        lease
    }

    async fn refusal_of_write(leader: &OwnerApi, lease: v1::Lease) -> Status {
        let write = v1::ReplicateRequest { lease: Some(lease), body: Bytes::new() };
        leader.replicate(Request::new(write)).await.unwrap_err()
    }

    #[tokio::test]
    async fn a_lease_of_an_earlier_epoch_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let leader = start(home.path(), "first", None, Outcome::Done(Bytes::new())).await;
        let lease = lease_of(&leader).await;
        let stale = v1::Lease { epoch: lease.epoch - 1, ..lease };
        let checked = leader.check_lease(Request::new(stale)).await.unwrap_err();
        assert_eq!(checked.code(), tonic::Code::FailedPrecondition);
        assert_eq!(refusal_of_write(&leader, stale).await.code(), tonic::Code::FailedPrecondition);
    }

    #[tokio::test]
    async fn a_write_fails_if_the_program_of_the_leader_refuses_it() {
        let home = tempfile::tempdir().unwrap();
        let leader = start(home.path(), "first", None, Outcome::Refused("the disk is full".into())).await;
        let status = refusal_of_write(&leader, lease_of(&leader).await).await;
        assert!(status.message().contains("the disk is full"), "{status}");
    }

    #[tokio::test]
    async fn only_a_prepared_replica_gets_writes() {
        let (home, done) = (tempfile::tempdir().unwrap(), Outcome::Done(Bytes::new()));
        let leader = start(home.path(), "first", None, done.clone()).await;
        let node = leader.node().unwrap();
        let follower = start(home.path(), "second", Some(node.protocol().node_addr()), done).await;
        node.watch().wait_for(|topology| topology.partitions[0].in_sync.len() == 2).await.unwrap();
        for (partition, is_stored) in [(0, true), (1, false)] {
            let store = encode(Kind::Store(Store { partition, ..Store::default() }));
            let stored =
                node.request(follower.node().unwrap().node_id(), Lane::Data, store, ASK_TIMEOUT).await;
            assert_eq!(stored.is_ok(), is_stored, "{stored:?}");
        }
    }

    #[tokio::test]
    async fn the_error_of_a_write_names_the_replica_that_refused_it() {
        let home = tempfile::tempdir().unwrap();
        let leader = start(home.path(), "first", None, Outcome::Done(Bytes::new())).await;
        let node = leader.node().unwrap();
        let refusal = Outcome::Refused("the disk is full".into());
        let _follower = start(home.path(), "second", Some(node.protocol().node_addr()), refusal).await;
        node.watch().wait_for(|topology| topology.partitions[0].in_sync.len() == 2).await.unwrap();
        let status = refusal_of_write(&leader, lease_of(&leader).await).await;
        assert!(
            ["second", "the disk is full"].iter().all(|part| status.message().contains(part)),
            "{status}"
        );
    }
}
