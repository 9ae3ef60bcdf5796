//! Handles the messages of other nodes: one dispatch over the message kinds.

use std::future::ready;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::forming::Greeting;
use clusterkit_core::text::ErrorChain;
use clusterkit_core::topology::{MembershipStage, Partition};
use clusterkit_wire::versioned::DecodeError;
use tokio::sync::oneshot;

use super::controller::{ControllerInput, SupportGrant};
use super::message::code::{MALFORMED, NO_HANDLER, NOT_READY, REFUSED};
use super::message::{self, AdoptionRequest, CopyNotice, Heartbeat, HeartbeatResponse, RunStatus, kind};
use super::shared::Shared;
use crate::coordinator::raft::ControlView;
use crate::coordinator::raft::RaftMessageError;
use crate::error::reason_of;
use crate::handle::ClusterKit;
use crate::messages::{AnyHandler, Message};
use crate::net::BoxFuture;
use crate::transport::{Peer, Service, ServiceError, ServiceResult};

/// How long a node that asks whether a record is adopted has to wait at most.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles the messages of other nodes.
pub(super) struct NodeService {
    /// Weak, because the node owns the transport, which owns this service.
    pub(super) shared: Weak<Shared>,
}

impl Service for NodeService {
    fn call(&self, peer: Peer, message_kind: u8, body: Bytes) -> BoxFuture<'static, ServiceResult> {
        let Some(shared) = self.shared.upgrade() else { return Box::pin(ready(Err(not_ready()))) };
        if !matches!(message_kind, kind::NOTICE | kind::REQUEST) {
            return Box::pin(async move { serve(&shared, &peer, message_kind, &body).await });
        }
        let handler = recipient(&shared, &peer).cloned();
        let (ck, from) = (ClusterKit::for_handler(&shared), peer.identity.node.clone());
        let message = Message { ck, from, body };
        if message_kind == kind::NOTICE {
            // Notices are handled synchronously, which preserves their order.
            let taken = handler.map(|handler| handler.handle_notice(message));
            return Box::pin(ready(taken.map(|()| Bytes::new())));
        }
        Box::pin(async move {
            let response = handler?.handle_request(message).await;
            response.map_err(|error| ServiceError { code: REFUSED, body: reason_of(&*error).into() })
        })
    }

    fn enrol(&self, body: Bytes) -> BoxFuture<'static, Bytes> {
        let request = self.shared.upgrade().zip(message::decode(&body).ok());
        Box::pin(async move {
            message::encode(&match request {
                Some((shared, request)) => shared.enrol(request).await,
                None => message::EnrolResponse::Refused,
            })
        })
    }
}

/// Returns the program's message handler. Fails unless both nodes belong to the same cluster, this node is
/// ready, and the sender's record has the same data directory as its hello.
fn recipient<'a>(shared: &'a Shared, peer: &Peer) -> Result<&'a Arc<dyn AnyHandler>, ServiceError> {
    let sender = &peer.identity;
    let is_member = || shared.topology.borrow().node(&sender.node).is_some_and(|it| it.store == sender.store);
    if !is_ours(shared, peer) || !shared.is_ready() || !is_member() {
        return Err(not_ready());
    }
    shared.settings.messages.as_ref().ok_or_else(|| ServiceError::of(NO_HANDLER))
}

/// Returns true if the sender belongs to this node's cluster.
fn is_ours(shared: &Shared, peer: &Peer) -> bool {
    peer.cluster.is_some() && peer.cluster == shared.identity.borrow().cluster
}

async fn serve(shared: &Arc<Shared>, peer: &Peer, message_kind: u8, body: &[u8]) -> ServiceResult {
    shared.note_peer(&peer.identity, peer.cluster);
    if !is_ours(shared, peer) && !matches!(message_kind, kind::GREETING | kind::JOIN) {
        return Err(not_ready());
    }
    match message_kind {
        kind::GREETING => greet(shared, decode(body)?),
        kind::JOIN => Ok(message::encode(&shared.join(decode(body)?).await)),
        kind::HEARTBEAT => heartbeat(shared, decode(body)?).await,
        kind::HEARTBEAT_INTERVAL => Ok(message::encode(&shared.settings.controller.detector.heartbeat)),
        kind::RUN_STATUS => Ok(message::encode(&authoritative_run_status(shared, &decode(body)?))),
        kind::AUTHORITY => Ok(message::encode(&shared.authority_in_use.load(Ordering::Relaxed))),
        kind::ACCESS_VERSION => Ok(message::encode(&shared.latest_access_version().await)),
        kind::VALID_TOKENS => Ok(message::encode(&shared.directory().tokens_after(decode(body)?))),
        kind::WALL_CLOCK => Ok(message::encode(&shared.settings.clock.wall().0)),
        kind::REPORTS => to_controller(shared, ControllerInput::Reports(decode_some(body)?)),
        kind::ADOPTED => adopted(shared, decode(body)?).await,
        kind::COPY => Ok(message::encode(&copy_counts(shared, peer, decode(body)?))),
        kind::POSITIONS => Ok(message::encode(&shared.positions(decode_some(body)?).await)),
        kind::SERVING => Ok(message::encode(&(shared.partitions_unserved() == Some(0)))),
        kind::RUNNING => Ok(message::encode(&shared.version_if_running())),
        kind::TOPOLOGY_VERSION => Ok(message::encode(&shared.version_if_controller().await)),
        kind::STOPPING => to_controller(shared, ControllerInput::Stopping(decode(body)?)),
        kind::STOPPED => to_controller(shared, ControllerInput::Stopped(decode(body)?)),
        kind::PROPOSE => Ok(message::encode(&shared.propose(decode(body)?).await)),
        raft => serve_raft(shared, peer, raft, body).await,
    }
}

/// Answers with this node's latest greeting, and passes the received one to the task that looks for the
/// cluster.
fn greet(shared: &Shared, greeting: Greeting) -> ServiceResult {
    // If the inbox is full, the sender repeats its greeting anyway.
    drop(shared.cluster_inbox.try_send(greeting));
    shared.greeting.borrow().as_ref().map(message::encode).ok_or_else(not_ready)
}

async fn heartbeat(shared: &Shared, beat: Heartbeat) -> ServiceResult {
    // Read before the status of the run: only the controller has the latest state and may tell a node to stop.
    let in_charge = shared.is_active_controller();
    let run_status = shared.raft.get().map_or(RunStatus::Known, |raft| run_status(&raft.view(), &beat));
    let (reply, response) = oneshot::channel();
    to_controller(shared, ControllerInput::Heartbeat { beat, reply })?;
    let response = tokio::time::timeout(shared.patience(), response).await;
    // Without a controller, or if it is too busy, nothing is promised.
    let SupportGrant { given: support, version } = response.ok().and_then(Result::ok).unwrap_or_default();
    Ok(message::encode(&HeartbeatResponse { in_charge, run_status, support, version }))
}

/// Returns what the cluster knows about the run that sent `beat`. Returns `None` if this node may not have
/// the latest state. `Left` never changes for a run, so any node may answer it: the run may not know the
/// current controller.
fn authoritative_run_status(shared: &Shared, beat: &Heartbeat) -> Option<RunStatus> {
    let run_status = run_status(&shared.raft.get()?.view(), beat);
    (run_status == RunStatus::Left || shared.is_active_controller()).then_some(run_status)
}

/// Waits until this node has adopted the record. The sender is about to copy data, and repeats the request
/// if there is no response in time.
async fn adopted(shared: &Shared, asked: AdoptionRequest) -> ServiceResult {
    let adopted = tokio::time::timeout(ADOPTION_TIMEOUT, shared.adopted(asked.partition, asked.version));
    adopted.await.map(|()| message::encode(&true)).map_err(|_| not_ready())
}

/// Handles the beginning or the end of a copy on another node. Returns true if the copy counts.
fn copy_counts(shared: &Shared, peer: &Peer, notice: CopyNotice) -> bool {
    let CopyNotice { partition, copy, is_complete } = notice;
    let leads = |record: &Partition| record.is_led_by(&shared.node) && record.epoch == copy.epoch;
    if !shared.adopted.borrow().partition(partition).is_some_and(leads) {
        return false;
    }
    let gate = shared.leases.gate(partition);
    let (replicas, node) = (&gate.replicas, &peer.identity.node);
    if is_complete {
        return replicas.end_copy(node, copy);
    }
    // Before the lease opens, `prepare` or `activate` may still be loading the data.
    gate.epoch() == Some(copy.epoch) && replicas.begin_copy(node, copy, peer.connected_at)
}

/// Returns the status of the run that sent `beat`, according to `view`.
///
/// A drained node has left only when the Raft group no longer needs its vote. If it stopped earlier, the
/// remaining voters might be without a majority in the middle of a membership change. After that, `Left` is
/// final until the node registers again, so the node may even trust its own outdated view.
pub(super) fn run_status(view: &ControlView, beat: &Heartbeat) -> RunStatus {
    match view.state.topology.node(&beat.node) {
        None => RunStatus::Removed,
        Some(known) if known.incarnation > beat.incarnation => RunStatus::Replaced,
        Some(known) if known.incarnation < beat.incarnation => RunStatus::Known,
        Some(known) if known.stage == MembershipStage::Left && !view.voters.contains(&known.store) => {
            RunStatus::Left
        }
        Some(_) => RunStatus::Known,
    }
}

/// Passes an input to the controller's task. If its inbox is full, the input is dropped; senders repeat
/// facts.
fn to_controller(shared: &Shared, input: ControllerInput) -> ServiceResult {
    shared.controller_inbox.try_send(input).map_err(|_| not_ready())?;
    Ok(Bytes::new())
}

async fn serve_raft(shared: &Shared, peer: &Peer, raft: u8, body: &[u8]) -> ServiceResult {
    let group = shared.raft.get().ok_or_else(not_ready)?;
    if matches!(raft, kind::RAFT_APPEND | kind::RAFT_SNAPSHOT | kind::RAFT_TRANSFER) {
        let mut contacts = shared.contacts();
        (contacts.leader, contacts.unreached_since) = (Some((peer.identity.store, shared.now())), None);
    }
    group.handle(raft, body).await.map_err(|error| {
        if let RaftMessageError::Decode(error) = &error {
            return malformed(error);
        }
        tracing::debug!(
            target: "clusterkit::raft", error = %ErrorChain(&error), peer = %peer.identity.node,
            "cannot process a Raft message"
        );
        ServiceError::of(NOT_READY)
    })
}

fn decode<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, ServiceError> {
    message::decode(body).map_err(|error| malformed(&error))
}

fn malformed(error: &DecodeError) -> ServiceError {
    tracing::warn!(
        target: "clusterkit::transport", %error,
        "cannot decode a message from another node; check that all nodes run compatible versions"
    );
    ServiceError::of(MALFORMED)
}

/// Decodes a list. Truncates it to the number of entries that a node sends at once; the sender repeats the
/// others.
fn decode_some<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<Vec<T>, ServiceError> {
    let mut reports: Vec<T> = decode(body)?;
    reports.truncate(super::agent::REPORTS_MAX);
    Ok(reports)
}

fn not_ready() -> ServiceError {
    ServiceError::of(NOT_READY)
}

#[cfg(test)]
mod tests {
    use clusterkit_core::control::Command;
    use clusterkit_core::id::{ClusterId, Incarnation, NodeId, StoreId};
    use clusterkit_wire::hello::Identity;

    use super::super::cluster::join_request;
    use super::super::shared::Phase;
    use super::*;
    use crate::testing::Cluster;

    async fn one() -> (Cluster, Arc<Shared>) {
        let cluster = Cluster::start(1).await;
        let shared = Arc::clone(cluster.node(1).shared());
        (cluster, shared)
    }

    /// Returns a peer that claims to belong to `cluster`.
    fn peer(shared: &Shared, cluster: Option<ClusterId>) -> Peer {
        let identity = Arc::new(shared.identity.borrow().clone());
        Peer { identity, cluster, connected_at: tokio::time::Instant::now() }
    }

    async fn ask(
        shared: &Arc<Shared>,
        cluster: Option<ClusterId>,
        kind: u8,
        body: Bytes,
    ) -> Result<Bytes, u8> {
        let service = NodeService { shared: Arc::downgrade(shared) };
        service.call(peer(shared, cluster), kind, body).await.map_err(|error| error.code)
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_of_other_clusters_may_only_greet_and_join() {
        let (_cluster, shared) = one().await;
        let own = shared.identity.borrow().cluster;
        for cluster in [None, Some(ClusterId(1))] {
            for kind in (0..=u8::MAX).filter(|kind| !matches!(*kind, kind::GREETING | kind::JOIN)) {
                assert_eq!(ask(&shared, cluster, kind, Bytes::new()).await, Err(NOT_READY), "kind {kind}");
            }
            let greeting = message::encode(&shared.greeting.borrow().clone().unwrap());
            assert!(ask(&shared, cluster, kind::GREETING, greeting).await.is_ok());
            let join = message::encode(&join_request(&shared));
            assert!(ask(&shared, cluster, kind::JOIN, join).await.is_ok());
        }
        let beat = Heartbeat {
            node: shared.node.clone(),
            incarnation: shared.incarnation(),
            unanswered: Duration::ZERO,
        };
        assert!(ask(&shared, own, kind::HEARTBEAT, message::encode(&beat)).await.is_ok());
        for kind in [kind::HEARTBEAT, kind::RAFT_APPEND, kind::RAFT_VOTE] {
            assert_eq!(ask(&shared, own, kind, Bytes::new()).await, Err(MALFORMED), "kind {kind}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn program_messages_are_accepted_only_from_registered_nodes() {
        let (_cluster, shared) = one().await;
        let service = NodeService { shared: Arc::downgrade(&shared) };
        let own = shared.identity.borrow().clone();
        let check = async |identity: Identity, expect: u8| {
            let peer = Peer { identity: Arc::new(identity), ..peer(&shared, own.cluster) };
            for kind in [kind::NOTICE, kind::REQUEST] {
                let answer = service.call(peer.clone(), kind, Bytes::new()).await;
                assert_eq!(answer.map_err(|error| error.code), Err(expect), "kind {kind}");
            }
        };
        check(own.clone(), NO_HANDLER).await;
        check(Identity { store: StoreId(own.store.0 + 1), ..own.clone() }, NOT_READY).await;
        check(Identity { node: NodeId::new("node-9").unwrap(), ..own.clone() }, NOT_READY).await;
        shared.phase.send_replace(Phase::Registering);
        check(own.clone(), NOT_READY).await;
    }

    /// A controller that hasn't applied all entries yet may not know nodes that registered long ago.
    #[tokio::test(start_paused = true)]
    async fn heartbeat_response_is_authoritative_only_while_governing() {
        let (_cluster, shared) = one().await;
        let beat = Heartbeat {
            node: NodeId::new("node-2").unwrap(),
            incarnation: Incarnation(1),
            unanswered: Duration::ZERO,
        };
        let cluster = shared.identity.borrow().cluster;
        let answer = async || -> HeartbeatResponse {
            let body = ask(&shared, cluster, kind::HEARTBEAT, message::encode(&beat)).await.unwrap();
            message::decode(&body).unwrap()
        };
        let in_charge = |in_charge| {
            let (run_status, version) = (RunStatus::Removed, shared.topology().version);
            HeartbeatResponse { in_charge, run_status, support: None, version }
        };
        let term = shared.controller_term.swap(0, Ordering::Relaxed);
        assert_eq!(answer().await, in_charge(false));
        shared.controller_term.store(term - 1, Ordering::Relaxed);
        assert!(!answer().await.in_charge, "governing in an earlier term does not count");
        shared.controller_term.store(term, Ordering::Relaxed);
        assert_eq!(answer().await, in_charge(true));
    }

    /// Tests the same rule on the node that gets the response.
    #[tokio::test(start_paused = true)]
    async fn a_removed_node_stops_only_if_a_governing_controller_says_so() {
        let cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let nodes: Vec<_> = (1..=3).map(|number| cluster.node(number)).collect();
        let (controller, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node.shared().is_active_controller());
        let (controller, removed) = (controller[0].shared(), others[0]);
        let term = controller.controller_term.swap(0, Ordering::Relaxed);
        let command = Command::RemoveNode { node: removed.node_id().clone(), force: true };
        controller.raft.get().unwrap().propose(&[command]).await.unwrap();
        let beats = 3 * controller.settings.controller.detector.heartbeat;
        tokio::time::sleep(beats).await; // tidy: the clock is paused
        assert!(removed.protocol().is_ready());
        controller.controller_term.store(term, Ordering::Relaxed);
        let ended = tokio::time::timeout(beats, removed.stopped()).await.unwrap();
        assert!(ended.unwrap_err().to_string().contains("removed from the cluster"));
    }
}
