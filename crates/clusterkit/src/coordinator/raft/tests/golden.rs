//! Checks that the encoding of Raft messages and snapshots doesn't change. They use types of openraft, so a
//! new version of openraft could change them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::control::{Command, ControlState, Registration};
use clusterkit_core::id::{BootId, ClusterId, NodeId, StoreId};
use clusterkit_core::topology::{Cluster, ClusterConfig};
use clusterkit_sim_disk::SimDisk;
use clusterkit_wire::versioned;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteResponse};
use openraft::storage::RaftStateMachine as _;
use openraft::{EntryPayload, Membership, RaftSnapshotBuilder as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::super::group::ControlView;
use super::super::log_worker::LogWorkerHandle;
use super::super::state_machine::{StateMachine, replay};
use super::super::types::{
    AppendResponse, CommandBatch, LogId, RaftEntry, RaftNode, SnapshotMeta, StoredMembership, TypeConfig,
    Vote, VoteMessage,
};
use crate::events::EventLog;
use crate::golden;
use crate::net::{TokioClock, WallTime};
use crate::node::message;

fn log_id(index: u64) -> LogId {
    LogId::new_term_index(3, index)
}

/// Returns a joint membership, as during a change of the voters.
fn membership() -> Membership<u64, RaftNode> {
    let node = |name: &str| RaftNode { node: name.to_owned(), addr: format!("{name}:7000") };
    let nodes = BTreeMap::from([(1, node("node-1")), (2, node("node-2")), (3, node("node-3"))]);
    Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes)
        .expect("all voters are listed as nodes")
}

fn stored() -> StoredMembership {
    StoredMembership::new(Some(log_id(5)), membership())
}

fn forming() -> Command {
    let config = ClusterConfig { partition_count: 2, ..ClusterConfig::default() };
    let cluster = Cluster { id: ClusterId(0xabcd), name: "prod".to_owned(), config };
    let registration = Registration {
        reports_position: true,
        software: "0.1.0".to_owned(),
        ..Registration::new(
            NodeId::new("node-1").expect("valid node id"),
            StoreId(1),
            BootId(7),
            ["node-1:7000", "node-1:8080"].map(str::to_owned),
        )
    };
    Command::form_cluster(cluster, vec![registration]).expect("valid cluster")
}

/// Encodes a message body, and checks that it can be decoded again.
fn body<T: Serialize + DeserializeOwned>(body: &T) -> Vec<u8> {
    let bytes = message::encode(body);
    let read: T = message::decode(&bytes).expect("body can be decoded");
    assert_eq!(message::encode(&read), bytes);
    bytes.to_vec()
}

#[test]
fn raft_message_encoding_is_stable() {
    let (store, vote) = (StoreId(2), Vote::new_committed(3, 1));
    let drain = Command::Drain { node: NodeId::new("node-1").expect("valid node id") };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(CommandBatch::new(&[drain]).expect("one command fits into an entry")),
        EntryPayload::Membership(membership()),
    ];
    let entries = (4..).zip(payloads).map(|(index, payload)| RaftEntry { log_id: log_id(index), payload });
    let append = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: Some(log_id(3)),
        entries: entries.collect(),
        leader_commit: Some(log_id(2)),
    };
    let higher = Vote::new(4, 2);
    let ask = VoteMessage { vote: higher, last_log_id: Some(log_id(6)), overrides_lease: true };
    let answer = VoteResponse::<TypeConfig> { vote: higher, vote_granted: true, last_log_id: None };
    let meta = SnapshotMeta { last_log_id: Some(log_id(6)), last_membership: stored() };
    let transfer = TransferLeaderRequest::<TypeConfig>::new(vote, 2, Some(log_id(6)));
    let records = [
        ("append", body(&(store, append))),
        ("append-answer", body(&AppendResponse::Success)),
        ("append-answer", body(&AppendResponse::PartialSuccess(Some(log_id(5))))),
        ("append-answer", body(&AppendResponse::Conflict)),
        ("append-answer", body(&AppendResponse::HigherVote(higher))),
        ("vote", body(&(store, ask))),
        ("vote-answer", body(&answer)),
        ("snapshot", body(&(store, (vote, meta, Bytes::from("snapshot"))))),
        ("snapshot-answer", body(&SnapshotResponse::<TypeConfig>::new(vote))),
        ("transfer", body(&(store, transfer))),
    ];
    golden::check("coordinator/raft/messages.hex", &records);
}

/// Snapshots are read by later releases, as the log is.
#[tokio::test(start_paused = true)]
async fn snapshot_encoding_is_stable() {
    let (worker, _) = LogWorkerHandle::on_disk(&SimDisk::new());
    let mut state = ControlState::default();
    state.apply(&forming()).expect("cluster can be formed");
    let written = versioned::encode(3, &(Some(log_id(6)), stored(), &state));
    // Version 2 lacks `dead_after`, and version 1 also the five fields of an empty `Access`.
    let second = [&[2], &written[1..written.len() - 1]].concat();
    let first = [&[1], &second[1..second.len() - 5]].concat();
    assert_eq!(replay(Some(&second), []).expect("snapshot can be decoded").state, state);
    let (views, seen) = watch::channel(Arc::new(ControlView::default()));
    let clock = Arc::new(TokioClock::new(WallTime(0)));
    let events = Arc::new(EventLog::new(clock));
    let mut machine =
        StateMachine::open(worker, Some(&first), views, events).expect("snapshot can be decoded");
    assert_eq!(seen.borrow().state, state);
    let snapshot =
        machine.get_snapshot_builder().await.build_snapshot().await.expect("snapshot can be written");
    assert_eq!(snapshot.snapshot, Bytes::from(written.clone()));
    golden::check(
        "coordinator/raft/snapshot.hex",
        &[("snapshot", first), ("snapshot", second), ("snapshot", written)],
    );
}
