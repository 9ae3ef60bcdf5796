//! Sends Raft messages over the transport between nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::{NodeId, StoreId};
use clusterkit_core::limits::{EXPECT_MAX, TEXT_BYTES_MAX};
use clusterkit_wire::hello::TrafficClass;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::config::{APPEND_TIMEOUT, HEARTBEAT_TIMEOUT, VOTE_TIMEOUT, append_timeout};
use super::quorum_check::QuorumCheck;
use super::types::{
    AppendRequest, AppendResponse, RaftNode, TypeConfig, Vote, VoteMessage, VoteRequest, VoteResponse,
    last_log_id,
};
use crate::node::message::{self, kind};
use crate::transport::{CallError, NotSent, Target, Transport};

/// Maximum number of addresses that are kept of stores that aren't members. Larger than the number of nodes
/// that form a cluster together, so that their addresses don't replace each other.
const STRANGERS_MAX: usize = 4 * EXPECT_MAX as usize;

/// Last known address of each store.
///
/// Updated from the topology and from messages of the nodes. So if all nodes get new addresses while they
/// are down, they find each other again as soon as one of them connects to another.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddressBook {
    entries: Arc<RwLock<Entries>>,
}

/// Invariants:
/// - no store is in both `members` and `strangers`, and every store in `members` is a founder or recorded
///   in the topology;
/// - `strangers` has at most [`STRANGERS_MAX`] entries, and no address is longer than [`TEXT_BYTES_MAX`].
#[derive(Debug, Default)]
struct Entries {
    founders: BTreeSet<StoreId>,
    recorded: BTreeSet<StoreId>,
    members: BTreeMap<StoreId, String>,
    /// Stores that aren't members, the most recently heard ones last.
    strangers: VecDeque<(StoreId, String)>,
}

impl AddressBook {
    /// Sets the address of `store`.
    pub(crate) fn note(&self, store: StoreId, addr: &str) {
        if addr.len() <= TEXT_BYTES_MAX && self.addr(store).as_deref() != Some(addr) {
            self.entries.write().note(store, addr.to_owned());
        }
    }

    /// Sets the address of `store`, unless one is known already.
    pub(crate) fn note_first(&self, store: StoreId, addr: &str) {
        if self.addr(store).is_none() {
            self.note(store, addr);
        }
    }

    /// Sets the founders of the cluster. They count as members before the topology contains them.
    pub(crate) fn set_founders(&self, stores: impl IntoIterator<Item = StoreId>) {
        let mut entries = self.entries.write();
        entries.founders = stores.into_iter().collect();
        entries.sort();
    }

    /// Sets the stores of the nodes in the topology. All others, except founders, are no longer members.
    pub(crate) fn set_recorded(&self, stores: impl IntoIterator<Item = StoreId>) {
        let recorded = stores.into_iter().collect();
        if self.entries.read().recorded != recorded {
            let mut entries = self.entries.write();
            entries.recorded = recorded;
            entries.sort();
        }
    }

    /// Returns the addresses of all stores except `store`: members first, then the others, starting with
    /// the most recently heard one.
    pub(crate) fn addrs_but(&self, store: StoreId) -> Vec<String> {
        let entries = self.entries.read();
        let members = entries.members.iter().map(|(member, addr)| (*member, addr));
        let strangers = entries.strangers.iter().rev().map(|(stranger, addr)| (*stranger, addr));
        let mut addrs = Vec::new();
        for (_, addr) in members.chain(strangers).filter(|(other, _)| *other != store) {
            if !addrs.contains(addr) {
                addrs.push(addr.clone());
            }
        }
        addrs
    }

    /// Returns the address of `store`, if known.
    pub(crate) fn addr(&self, store: StoreId) -> Option<String> {
        let entries = self.entries.read();
        let stranger = || entries.strangers.iter().find(|(other, _)| *other == store).map(|(_, addr)| addr);
        entries.members.get(&store).or_else(stranger).cloned()
    }
}

impl Entries {
    fn is_member(&self, store: StoreId) -> bool {
        self.recorded.contains(&store) || self.founders.contains(&store)
    }

    fn note(&mut self, store: StoreId, addr: String) {
        self.strangers.retain(|(other, _)| *other != store);
        if self.is_member(store) {
            self.members.insert(store, addr);
            return;
        }
        if self.strangers.len() >= STRANGERS_MAX {
            self.strangers.pop_front();
        }
        self.strangers.push_back((store, addr));
    }

    /// Moves each entry to the right list after the members have changed.
    fn sort(&mut self) {
        let entries: Vec<_> =
            mem::take(&mut self.members).into_iter().chain(self.strangers.drain(..)).collect();
        for (store, addr) in entries {
            self.note(store, addr);
        }
    }
}

/// Creates the network clients of openraft, one per member.
#[derive(Clone)]
pub(super) struct NetworkFactory {
    pub(super) transport: Transport,
    pub(super) book: AddressBook,
    pub(super) forced_term: Arc<AtomicU64>,
    pub(super) quorum_check: Arc<QuorumCheck>,
    pub(super) heartbeats: watch::Sender<()>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> Network {
        Network { common: self.clone(), store: StoreId(target), node: node.clone(), sends_heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &RaftNode) -> Network {
        Network { sends_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// Client for one member. Every message contains the store that it is addressed to, because another disk
/// may be used at the same address and with the same node id, and must not answer for the old one.
pub(super) struct Network {
    common: NetworkFactory,
    store: StoreId,
    node: RaftNode,
    sends_heartbeats: bool,
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

impl Network {
    fn encode(&self, request: &impl Serialize) -> Bytes {
        message::encode(&(self.store, request))
    }

    async fn call<A: DeserializeOwned>(&self, kind: u8, body: Bytes, ttl: Duration) -> RpcResult<A> {
        let class = if kind == kind::RAFT_SNAPSHOT { TrafficClass::Bulk } else { TrafficClass::Control };
        let addr = self.common.book.addr(self.store).unwrap_or_else(|| self.node.addr.clone());
        let target = Target { addr, node: NodeId::new(&self.node.node).ok() };
        let response =
            self.common.transport.call(&target, class, kind, body, ttl).await.map_err(rpc_error)?;
        message::decode(&response).map_err(|error| {
            let text =
                format!("invalid Raft response: {error}; check that all nodes run compatible versions");
            RPCError::Network(NetworkError::new(&std::io::Error::other(text)))
        })
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendRequest,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.common.quorum_check.check().map_err(|silent| Unreachable::new(&silent))?;
        let body = self.encode(&rpc);
        // Ignores the timeout of openraft, which is shorter than a heartbeat interval: no disk is always
        // that fast.
        let ttl = if self.sends_heartbeats {
            self.common.heartbeats.send_replace(());
            HEARTBEAT_TIMEOUT
        } else {
            append_timeout(APPEND_TIMEOUT, body.len())
        };
        Ok(match self.call(kind::RAFT_APPEND, body, ttl).await? {
            AppendResponse::Success => Ok(last_log_id(&rpc)),
            AppendResponse::PartialSuccess(stored) => Ok(stored),
            AppendResponse::Conflict => {
                let log_id = rpc.prev_log_id.ok_or_else(|| {
                    NetworkError::from_string("the follower reports a conflict before the first entry; if this repeats, report it as a bug")
                })?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    async fn vote(&mut self, rpc: VoteRequest, _option: RPCOption) -> RpcResult<VoteResponse> {
        let mut rpc = VoteMessage::from(rpc);
        rpc.overrides_lease |= rpc.vote.leader_id.term == self.common.forced_term.load(Ordering::Relaxed);
        self.call(kind::RAFT_VOTE, self.encode(&rpc), VOTE_TIMEOUT).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> RpcResult<VoteResponse> {
        self.call(kind::RAFT_PRE_VOTE, self.encode(&VoteMessage::from(rpc)), option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.common.quorum_check.check().map_err(|silent| Unreachable::new(&silent))?;
        let body = self.encode(&(vote, snapshot.meta, snapshot.snapshot));
        let call = self.call(kind::RAFT_SNAPSHOT, body, option.soft_ttl());
        tokio::select! {
            closed = cancel => Err(closed.into()),
            response = call => response.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        self.call(kind::RAFT_TRANSFER, self.encode(&req), option.soft_ttl()).await
    }
}

/// Converts a transport error. A member that can't be connected to is unreachable, so openraft waits before
/// the next attempt. After other errors, it tries again immediately.
fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::NotSent { ref reason }
            if !matches!(reason, NotSent::OtherNode { .. } | NotSent::Stopping) =>
        {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        error => RPCError::Network(NetworkError::new(&error)),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_members_without_a_connection_are_unreachable() {
        assert_matches!(rpc_error(NotSent::TimedOut.into()), RPCError::Unreachable(_));
        assert_matches!(rpc_error(NotSent::Stopping.into()), RPCError::Network(_));
        assert_matches!(rpc_error(CallError::Lost), RPCError::Network(_));
    }

    #[test]
    fn addresses_of_non_members_never_replace_those_of_members() {
        let book = AddressBook::default();
        book.set_founders([StoreId(1), StoreId(2)]);
        book.note_first(StoreId(1), "founder:1");
        book.note(StoreId(3), "recorded:3");
        book.set_recorded([StoreId(3), StoreId(4)]);
        for number in 0..10_000 {
            book.note(StoreId(1_000 + number), &format!("stranger:{number}"));
        }
        assert_eq!(book.entries.read().strangers.len(), STRANGERS_MAX);
        book.note(StoreId(4), "recorded:4");
        for (store, addr) in
            [(1, "founder:1"), (3, "recorded:3"), (4, "recorded:4"), (10_999, "stranger:9999")]
        {
            assert_eq!(book.addr(StoreId(store)).as_deref(), Some(addr));
        }
        assert_eq!(book.addr(StoreId(1_000)), None);
        let addrs = book.addrs_but(StoreId(3));
        assert_eq!(addrs[..3], ["founder:1", "recorded:4", "stranger:9999"]);
    }

    #[test]
    fn former_members_lose_their_protection() {
        let book = AddressBook::default();
        book.set_recorded([StoreId(1)]);
        book.note(StoreId(1), "left:1");
        book.set_recorded([]);
        assert_eq!(book.addr(StoreId(1)).as_deref(), Some("left:1"));
        for number in 0..STRANGERS_MAX as u64 {
            book.note(StoreId(1_000 + number), "stranger:1");
        }
        assert_eq!(book.addr(StoreId(1)), None);
    }

    #[test]
    fn too_long_addresses_are_ignored() {
        let book = AddressBook::default();
        book.note(StoreId(1), &"x".repeat(TEXT_BYTES_MAX + 1));
        assert_eq!(book.addr(StoreId(1)), None);
    }
}
