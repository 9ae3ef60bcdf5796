//! Explains the state of a partition in sentences for people.

use clusterkit_api::cluster::Attempt;
use clusterkit_core::handoff::Stage;
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::{
    AwaitedHook, DataLoss, LateHook, Partition, PartitionHealth, ReplicaMove, ReplicaPlacement, Topology,
};

use super::stages::{OwnStage, is_like};

/// A partition and the node that answers the request.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExplainedPartition<'a> {
    pub(super) topology: &'a Topology,
    pub(super) record: &'a Partition,
    /// The node that answers the request.
    pub(super) me: &'a NodeId,
    /// Hook for this partition that the answering node currently runs.
    pub(super) own: Option<&'a OwnStage>,
}

/// Returns the problems and running changes of the partition, most serious first. Empty if the partition is
/// healthy and nothing is in progress.
pub(super) fn explain(subject: &ExplainedPartition<'_>) -> Vec<String> {
    let (topology, record) = (subject.topology, subject.record);
    let mut sentences = Vec::new();
    match topology.partition_health(record) {
        PartitionHealth::Leaderless => sentences.extend(why_leaderless(topology, record)),
        PartitionHealth::BelowMinInSync => sentences.push(why_unwritable(topology, record)),
        PartitionHealth::UnderReplicated => sentences.push(why_few_copies(topology, record)),
        PartitionHealth::Ok => {}
    }
    let behind = record.replicas.iter().filter(|replica| !record.in_sync.contains(&replica.node));
    sentences.extend(behind.map(|ReplicaPlacement { node, .. }| match topology.is_live(node) {
        true => format!("{node} is catching up"),
        false => format!("{node} is not in sync and is {}", node_state(topology, node)),
    }));
    if let Some(ReplicaMove { source, target }) = &record.replica_move {
        let waits = match record.in_sync.contains(target) {
            true => "which is in sync".to_owned(),
            false if topology.is_live(target) => "which is catching up".to_owned(),
            false => format!("which is {}", node_state(topology, target)),
        };
        sentences.push(match source {
            Some(source) => format!("a copy is moving from {source} to {target}, {waits}"),
            None => format!("a copy is being added on {target}, {waits}"),
        });
    }
    if let (Some(leader), Some(target)) = (&record.leader, &record.transfer_target) {
        sentences.push(format!("{leader} is handing leadership over to {target}"));
    }
    if let Some(LateHook { node, stage }) = &record.overrun {
        sentences.push(format!("{stage} on {node} is past its deadline"));
    }
    if let Some(OwnStage { stage, attempt: Attempt { reason: Some(reason), .. } }) = subject.own {
        sentences.push(format!("{stage} on {} is not done yet: {reason}", subject.me));
    }
    if let Some(epoch) = record.unclean {
        sentences.push(format!(
            "the leader of epoch {epoch} was elected although it may lack acknowledged writes"
        ));
    }
    sentences
}

fn why_leaderless(topology: &Topology, record: &Partition) -> Vec<String> {
    if record.replicas.is_empty() {
        return vec!["no node holds a copy; waiting for a node that accepts data".to_owned()];
    }
    if record.lacks_data(topology) {
        return why_incomplete(topology, record);
    }
    let reasons = record.in_sync.iter().map(|node| {
        let node_state = node_state(topology, node);
        match record.tainted.contains(node) {
            true => format!("{node} cannot lead because it may have lost acknowledged writes ({node_state})"),
            false if topology.is_live(node) => {
                format!("{node} is in sync and alive, and is about to be elected")
            }
            false => format!("{node} is in sync but cannot lead while it is {node_state}"),
        }
    });
    reasons.collect()
}

/// Explains why no replica can lead the partition without losing acknowledged writes.
fn why_incomplete(topology: &Topology, record: &Partition) -> Vec<String> {
    let copies = record.unavailable_complete_replicas(topology).map(|copy| match copy.is_exchanged {
        true => format!("{} has a complete copy on its previous disk (store {})", copy.node, copy.store),
        false => format!("{} has a complete copy but is {}", copy.node, node_state(topology, &copy.node)),
    });
    let mut sentences: Vec<_> = copies.collect();
    // Without the number, the command accepts the loss of all waiting partitions.
    let accept = format!("`clusterkit data-loss accept {}`", record.id.0);
    let advice = match sentences.is_empty() {
        _ if record.loss == DataLoss::Accepted => {
            "the loss is accepted; start a complete copy if possible, or else any node of this partition"
                .to_owned()
        }
        true => format!("no complete copy is left; to use the best one, run {accept}"),
        false => format!("waiting for a complete copy; to do without, run {accept}"),
    };
    let tainted = record
        .tainted
        .iter()
        .map(|node| format!("{node} lacks acknowledged writes ({})", node_state(topology, node)));
    sentences.extend(tainted.chain([advice]));
    sentences
}

fn why_unwritable(topology: &Topology, record: &Partition) -> String {
    let missing = record.in_sync.iter().filter(|node| !topology.is_live(node));
    let missing: Vec<_> = missing.map(|node| format!("{node} ({})", node_state(topology, node))).collect();
    let live = record.in_sync.len() - missing.len();
    let (needed, missing) = (record.min_in_sync, missing.join(", "));
    format!("writes need {needed} live in-sync replicas, but there are {live}; waiting for {missing}")
}

fn why_few_copies(topology: &Topology, record: &Partition) -> String {
    let wanted = topology.cluster.as_ref().map_or(0, |cluster| cluster.config.replication_factor);
    let live = record.in_sync.iter().filter(|node| topology.is_live(node)).count();
    let nodes = topology.replication_factor_effective();
    let hint = format!("; add nodes, only {nodes} accept data");
    let hint = if nodes < wanted { hint.as_str() } else { "" };
    format!("{live} of {wanted} replicas are in sync and alive{hint}")
}

/// Describes what the replica move of the partition is waiting for. Returns `None` if no move is in
/// progress.
pub(super) fn what_blocks(subject: &ExplainedPartition<'_>) -> Option<String> {
    let record = subject.record;
    record.replica_move.as_ref()?;
    let Some(awaited) = record.hook_awaited_by_move() else {
        return Some("the move waits until the partition has a leader".to_owned());
    };
    let node = &awaited.node;
    if !subject.topology.is_live(node) {
        return Some(format!("the move waits for {node}, which is {}", node_state(subject.topology, node)));
    }
    let epoch = record.epoch;
    let what = match awaited.stage {
        Stage::Prepare => format!("{node} has prepared its copy"),
        Stage::Seal if record.transfer_target.is_none() => {
            format!("the controller starts the handover from {node}")
        }
        Stage::Seal => format!("{node} has sealed epoch {epoch}"),
        Stage::Activate => format!("{node} has activated epoch {epoch}"),
        Stage::CatchUp | Stage::Release => format!("{node} has caught up with the other copies"),
    };
    Some(format!("the move waits until {what}{}", details(subject, &awaited)))
}

/// Returns details about the hook that the move is waiting for, such as a missed deadline.
fn details(subject: &ExplainedPartition<'_>, awaited: &AwaitedHook) -> String {
    let own = subject.own.filter(|own| awaited.node == *subject.me && is_like(own.stage, awaited.stage));
    let own = own.map(|own| &own.attempt);
    let named = subject.record.overrun.as_ref();
    let is_late = named.is_some_and(|late| late.node == awaited.node && late.stage == awaited.stage)
        || own.is_some_and(|own| own.late_since.is_some());
    let mut details = String::new();
    if is_late {
        details.push_str(" (past the deadline)");
    }
    if let Some(writes) = own.map(|own| own.permits).filter(|writes| *writes > 0) {
        details.push_str(&format!("; {writes} writes of that epoch are still running"));
    }
    if let Some(reason) = own.and_then(|own| own.reason.as_ref()) {
        details.push_str(&format!("; last result: {reason}"));
    }
    details
}

fn node_state(topology: &Topology, node: &NodeId) -> &'static str {
    topology.node(node).map_or("unknown", |node| node.status().as_str())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use clusterkit_core::id::{
        BootId, ClusterId, Epoch, Incarnation, PartitionId, PartitionVersion, ReplicaUid, StoreId,
    };
    use clusterkit_core::topology::{self, Cluster, ClusterConfig, Liveness, Node, RaftRole};

    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).expect("valid node id")
    }

    fn node(name: &str, liveness: Liveness) -> (NodeId, Arc<Node>) {
        let node = Node {
            id: id(name),
            store: StoreId(1),
            boot: BootId(1),
            incarnation: Incarnation(1),
            node_addr: String::new(),
            public_addr: String::new(),
            zone: None,
            weight: 1,
            role: RaftRole::Voter,
            holds_data: true,
            reports_position: false,
            liveness,
            stage: topology::MembershipStage::Member,
            software: String::new(),
            metadata: BTreeMap::new(),
        };
        (id(name), Arc::new(node))
    }

    /// Returns a topology in which nodes `a` and `b` are alive and `c` is dead, with a replication factor
    /// of 3.
    fn topology() -> Topology {
        let cluster = Cluster { id: ClusterId(1), name: "test".to_owned(), config: ClusterConfig::default() };
        let nodes = [node("a", Liveness::Alive), node("b", Liveness::Alive), node("c", Liveness::Dead)];
        Topology { cluster: Some(Arc::new(cluster)), nodes: nodes.into(), ..Topology::default() }
    }

    fn record(leader: Option<&str>, in_sync: &[&str]) -> Partition {
        let replica =
            |(uid, name)| ReplicaPlacement { node: id(name), uid: ReplicaUid(uid), out_of_sync_count: 0 };
        Partition {
            id: PartitionId(0),
            version: PartitionVersion(1),
            epoch: Epoch(1),
            leader: leader.map(id),
            replicas: (1..).zip(["a", "b", "c"]).map(replica).collect(),
            in_sync: in_sync.iter().map(|name| id(name)).collect(),
            tainted: BTreeSet::new(),
            min_in_sync: 2,
            stepped_down_leader: None,
            transfer_target: None,
            replica_move: None,
            unclean: None,
            intact: Vec::new(),
            loss: clusterkit_core::topology::DataLoss::None,
            overrun: None,
            history: Vec::new(),
            origin: topology::EpochOrigin::First,
        }
    }

    fn check(record: &Partition, expect: &[&str]) {
        let (topology, me) = (topology(), id("a"));
        assert_eq!(explain(&ExplainedPartition { topology: &topology, record, me: &me, own: None }), expect);
    }

    fn check_blocks(record: &Partition, own: Option<&OwnStage>, expect: &str) {
        let (topology, me) = (topology(), id("a"));
        let found = what_blocks(&ExplainedPartition { topology: &topology, record, me: &me, own });
        assert_eq!(found.as_deref(), Some(expect).filter(|text| !text.is_empty()));
    }

    fn own(stage: Stage) -> OwnStage {
        OwnStage { stage, attempt: Attempt::default() }
    }

    fn refused(stage: Stage, reason: &str) -> OwnStage {
        OwnStage { stage, attempt: Attempt { reason: Some(reason.to_owned()), ..Attempt::default() } }
    }

    #[test]
    fn blocked_moves_name_the_awaited_hook() {
        let mut moving = record(Some("a"), &["a", "c"]);
        check_blocks(&moving, None, "");
        moving.replica_move = Some(ReplicaMove { source: Some(id("a")), target: id("b") });
        check_blocks(&moving, None, "the move waits until b has caught up with the other copies");
        moving.overrun = Some(LateHook { node: id("b"), stage: Stage::CatchUp });
        let late = "the move waits until b has caught up with the other copies (past the deadline)";
        check_blocks(&moving, None, late);
        moving.in_sync.insert(id("b"));
        check_blocks(&moving, None, "the move waits until the controller starts the handover from a");
        moving.transfer_target = Some(id("b"));
        check_blocks(&moving, None, "the move waits until a has sealed epoch 1");
        (moving.transfer_target, moving.leader) = (None, Some(id("b")));
        check_blocks(&moving, None, "the move waits until b has activated epoch 1");
        moving.leader = Some(id("c"));
        check_blocks(&moving, None, "the move waits for c, which is dead");
        moving.leader = None;
        check_blocks(&moving, None, "the move waits until the partition has a leader");
    }

    #[test]
    fn the_node_that_runs_the_hook_reports_details() {
        let mut moving = record(Some("a"), &["a", "b"]);
        moving.replica_move = Some(ReplicaMove { source: Some(id("a")), target: id("b") });
        moving.transfer_target = Some(id("b"));
        let mut draining = own(Stage::Seal);
        draining.attempt.permits = 3;
        let expect = "the move waits until a has sealed epoch 1; 3 writes of that epoch are still running";
        check_blocks(&moving, Some(&draining), expect);
        let mut refused = refused(Stage::Seal, "disk full");
        refused.attempt.late_since = Some("2026-01-31T12:00:00.250Z".to_owned());
        let expect = "the move waits until a has sealed epoch 1 (past the deadline); \
                      last result: disk full";
        check_blocks(&moving, Some(&refused), expect);
        check_blocks(&moving, Some(&own(Stage::Release)), "the move waits until a has sealed epoch 1");
    }

    #[test]
    fn overdue_hooks_are_reported() {
        let mut late = record(Some("a"), &["a", "b", "c"]);
        late.overrun = Some(LateHook { node: id("b"), stage: Stage::Release });
        let few = "2 of 3 replicas are in sync and alive";
        check(&late, &[few, "release on b is past its deadline"]);
        let refused = refused(Stage::Activate, "busy");
        let (topology, me) = (topology(), id("a"));
        let found =
            explain(&ExplainedPartition { topology: &topology, record: &late, me: &me, own: Some(&refused) });
        assert_eq!(found[1..], ["release on b is past its deadline", "activate on a is not done yet: busy"]);
    }

    #[test]
    fn each_health_state_is_explained() {
        check(&record(Some("a"), &["a", "b", "c"]), &["2 of 3 replicas are in sync and alive"]);
        let below = "writes need 2 live in-sync replicas, but there are 1; waiting for c (dead)";
        check(&record(Some("a"), &["a", "c"]), &[below, "b is catching up"]);
        check(
            &record(None, &["c"]),
            &[
                "c has a complete copy but is dead",
                "waiting for a complete copy; to do without, run `clusterkit data-loss accept 0`",
                "a is catching up",
                "b is catching up",
            ],
        );
        let few = "2 of 3 replicas are in sync and alive";
        check(&record(Some("a"), &["a", "b"]), &[few, "c is not in sync and is dead"]);
    }

    #[test]
    fn moves_handovers_and_unclean_elections_are_reported() {
        let mut moving = record(Some("a"), &["a", "b", "c"]);
        moving.replica_move = Some(ReplicaMove { source: Some(id("b")), target: id("c") });
        moving.transfer_target = Some(id("b"));
        moving.unclean = Some(Epoch(3));
        check(
            &moving,
            &[
                "2 of 3 replicas are in sync and alive",
                "a copy is moving from b to c, which is in sync",
                "a is handing leadership over to b",
                "the leader of epoch 3 was elected although it may lack acknowledged writes",
            ],
        );
    }

    #[test]
    fn an_accepted_loss_is_not_advised_again() {
        let mut lost = Partition { loss: DataLoss::Accepted, ..record(None, &["c"]) };
        lost.replicas.retain(|replica| replica.node == id("c"));
        let advice =
            "the loss is accepted; start a complete copy if possible, or else any node of this partition";
        check(&lost, &["c has a complete copy but is dead", advice]);
    }

    #[test]
    fn tainted_and_dead_copies_are_explained_differently() {
        let mut lost = record(None, &["a", "c"]);
        lost.tainted = [id("a")].into();
        let expect = [
            "c has a complete copy but is dead",
            "a lacks acknowledged writes (alive)",
            "waiting for a complete copy; to do without, run `clusterkit data-loss accept 0`",
            "b is catching up",
        ];
        check(&lost, &expect);
    }
}
