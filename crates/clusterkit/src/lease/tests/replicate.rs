//! Which replicas a write waits for while replicas are copied, fail and return.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Mutex;

use clusterkit_core::id::{BootId, Incarnation, NodeId, ReplicaUid, StoreId};
use clusterkit_core::topology::{
    DataLoss, EpochOrigin, Liveness, MembershipStage, Node, Partition, RaftRole, ReplicaPlacement,
};

use super::*;
use crate::error::BoxError;
use crate::net::TokioClock;

const PATIENCE: Duration = Duration::from_secs(5);

fn id(name: &str) -> NodeId {
    NodeId::new(name).expect("a node id")
}

fn node(name: &str) -> Arc<Node> {
    Arc::new(Node {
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
        liveness: Liveness::Alive,
        stage: MembershipStage::Member,
        software: String::new(),
        metadata: BTreeMap::new(),
    })
}

/// A partition in epoch 1 with replicas on `a` to `d`. `a` leads; `a` and `b` are in sync.
fn record() -> Partition {
    let names = ["a", "b", "c", "d"];
    let place = |(uid, name)| ReplicaPlacement { node: id(name), uid: ReplicaUid(uid), out_of_sync_count: 0 };
    Partition {
        id: PartitionId(0),
        version: PartitionVersion(1),
        epoch: Epoch(1),
        origin: EpochOrigin::First,
        leader: Some(id("a")),
        replicas: (1..).zip(names).map(place).collect(),
        in_sync: ["a", "b"].map(id).into(),
        tainted: BTreeSet::new(),
        min_in_sync: 1,
        intact: Vec::new(),
        stepped_down_leader: None,
        transfer_target: None,
        replica_move: None,
        unclean: None,
        loss: DataLoss::None,
        overrun: None,
        history: Vec::new(),
    }
}

/// The copy that replica `uid` makes while [`record`] is valid.
fn copy(uid: u64) -> CopyId {
    CopyId { epoch: Epoch(1), uid: ReplicaUid(uid), out_of_sync_count: 0 }
}

/// Node `a`, which leads partition 0.
struct Leader {
    topology: watch::Sender<Arc<Topology>>,
    leases: Leases,
    record: Partition,
}

impl Leader {
    fn new() -> Self {
        let topology = watch::Sender::new(Arc::default());
        let clock = Arc::new(TokioClock::new(WallTime(0)));
        let leases = Leases::new(Arc::new(ControllerSupport::new(clock)), topology.subscribe());
        leases.support.extend(at(3_600_000));
        leases.gate(PartitionId(0)).open(Epoch(1), PartitionVersion(1));
        let mut leader = Self { topology, leases, record: record() };
        leader.learn(|_| {});
        leader
    }

    /// Changes the record of the partition.
    fn learn(&mut self, change: impl FnOnce(&mut Partition)) {
        change(&mut self.record);
        let nodes = ["a", "b", "c", "d"].map(|name| (id(name), node(name))).into();
        let partitions = vec![Arc::new(self.record.clone())];
        self.topology.send_replace(Arc::new(Topology { nodes, partitions, ..Topology::default() }));
    }

    fn begin_copy(&self, name: &str, copy: CopyId) -> bool {
        self.leases.gate(PartitionId(0)).replicas.begin_copy(&id(name), copy, tokio::time::Instant::now())
    }

    fn end_copy(&self, name: &str, copy: CopyId) -> bool {
        self.leases.gate(PartitionId(0)).replicas.end_copy(&id(name), copy)
    }

    /// Writes while only the nodes in `accepting` accept writes. Returns the nodes that got the write.
    async fn write(&self, accepting: &[&str]) -> Result<BTreeSet<String>, NotReplicated> {
        let got = Mutex::new(BTreeSet::new());
        let permit = self.leases.lead(PartitionId(0))?.begin()?;
        let send = |node: Arc<Node>| {
            let accepts = accepting.contains(&node.id.as_str());
            if accepts {
                got.lock().expect("no panic").insert(node.id.to_string());
            }
            async move { if accepts { Ok(()) } else { Err("the disk is full") } }
        };
        permit.replicate(PATIENCE, send).await?;
        Ok(got.into_inner().expect("no panic"))
    }

    async fn assert_written(&self, accepting: &[&str], expect: &[&str]) {
        let got = self.write(accepting).await.expect("the write succeeds");
        assert!(got.iter().map(String::as_str).eq(expect.iter().copied()), "{got:?}");
    }

    async fn assert_waits_for(&self, accepting: &[&str], expect: &str) {
        match self.write(accepting).await {
            Err(NotReplicated::TimedOut { node: Some(node), .. }) => assert_eq!(node, id(expect)),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_message_of_a_refused_write_names_the_node_and_its_reason() {
    assert_eq!(
        Leader::new().write(&[]).await.unwrap_err().to_string(),
        "node b did not accept the write in time (the disk is full); repeat the write if it is idempotent"
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_goes_to_the_in_sync_set_only() {
    let mut leader = Leader::new();
    leader.assert_written(&["b", "c", "d"], &["b"]).await;
    leader.assert_waits_for(&["c", "d"], "b").await;
    leader.learn(|record| record.in_sync = [id("a")].into());
    leader.assert_written(&[], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_in_progress_stops_waiting_for_a_node_that_leaves_the_in_sync_set() {
    let mut leader = Leader::new();
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let write = tokio::spawn(permit.replicate(PATIENCE, |_| std::future::pending::<Result<(), &str>>()));
    tokio::time::sleep(Duration::from_secs(2)).await; // tidy: the clock is paused
    assert!(!write.is_finished());
    leader.learn(|record| record.in_sync = [id("a")].into());
    write.await.expect("no panic").expect("no other replica is in sync");
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_got_every_write_counts_and_later_writes_wait_for_it() {
    let leader = Leader::new();
    assert!(leader.begin_copy("c", copy(3)));
    leader.assert_written(&["b", "c"], &["b", "c"]).await;
    assert!(leader.end_copy("c", copy(3)));
    leader.assert_waits_for(&["b"], "c").await;
    assert!(leader.end_copy("c", copy(3)), "the first response may have been lost");
    assert!(leader.begin_copy("c", copy(3)), "the node may copy again");
    leader.assert_waits_for(&["b"], "c").await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_missed_a_write_does_not_count_until_it_begins_again() {
    let leader = Leader::new();
    assert!(leader.begin_copy("c", copy(3)));
    let begun = tokio::time::Instant::now();
    leader.assert_written(&["b"], &["b"]).await;
    assert!(begun.elapsed() < Duration::from_secs(2), "the write waits a moment for the copy");
    let begun = tokio::time::Instant::now();
    leader.assert_written(&["b"], &["b"]).await;
    assert!(begun.elapsed() < Duration::from_millis(100), "later writes don't wait for an incomplete copy");
    assert!(!leader.end_copy("c", copy(3)));
    assert!(leader.begin_copy("c", copy(3)));
    assert!(leader.end_copy("c", copy(3)));
}

#[tokio::test(start_paused = true)]
async fn a_late_notice_on_an_older_connection_does_not_make_an_incomplete_copy_count() {
    let leader = Leader::new();
    let older = tokio::time::Instant::now();
    tokio::time::advance(Duration::from_secs(1)).await;
    assert!(leader.begin_copy("c", copy(3)));
    leader.assert_written(&["b"], &["b"]).await;
    leader.leases.gate(PartitionId(0)).replicas.begin_copy(&id("c"), copy(3), older);
    assert!(!leader.end_copy("c", copy(3)));
}

#[tokio::test(start_paused = true)]
async fn a_write_in_progress_waits_for_a_replica_whose_copy_ends_meanwhile() {
    let mut leader = Leader::new();
    assert!(leader.begin_copy("c", copy(3)));
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let send =
        |node: Arc<Node>| async move { if node.id == id("c") { Err("the network is down") } else { Ok(()) } };
    let write = tokio::spawn(permit.replicate(PATIENCE, send));
    tokio::time::sleep(Duration::from_millis(500)).await; // tidy: the clock is paused
    assert!(leader.end_copy("c", copy(3)));
    tokio::time::sleep(Duration::from_secs(2)).await; // tidy: the clock is paused
    assert!(!write.is_finished(), "the replica may be elected, and lacks the write");
    // The node dies before the controller has added it to the in-sync set.
    leader.learn(|record| record.replicas[2].out_of_sync_count += 1);
    write.await.expect("no panic").expect("the replica has to be copied again");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_began_before_a_copy_is_part_of_it() {
    let mut leader = Leader::new();
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let write = tokio::spawn(permit.replicate(PATIENCE, |_| async { Err::<(), _>("the network is down") }));
    tokio::time::sleep(Duration::from_secs(2)).await; // tidy: the clock is paused
    assert!(leader.begin_copy("c", copy(3)));
    tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    assert!(leader.end_copy("c", copy(3)), "the blocked write must not void the copy");
    leader.learn(|record| record.in_sync = [id("a")].into());
    write.await.expect("no panic").expect("the copy has the write");
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_gets_more_time_with_each_attempt() {
    let leader = Leader::new();
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let slow = |_| async {
        tokio::time::sleep(Duration::from_millis(1_500)).await; // tidy: the clock is paused
        Ok::<_, BoxError>(())
    };
    permit.replicate(Duration::MAX, slow).await.expect("the second attempt has two seconds");
}

#[tokio::test(start_paused = true)]
async fn copies_of_another_epoch_placement_or_run_do_not_count() {
    let mut leader = Leader::new();
    let check = |leader: &Leader, copy| {
        assert!(!leader.begin_copy("c", copy), "{copy:?}");
        assert!(!leader.end_copy("c", copy), "{copy:?}");
    };
    check(&leader, CopyId { epoch: Epoch(2), ..copy(3) });
    check(&leader, copy(4));
    check(&leader, CopyId { out_of_sync_count: 1, ..copy(3) });
    assert!(!leader.end_copy("c", copy(3)), "the copy never began");
    assert!(leader.begin_copy("c", copy(3)));
    leader.learn(|record| record.replicas[2].uid = ReplicaUid(9));
    assert!(!leader.end_copy("c", copy(3)), "the replica was replaced");
    leader.assert_written(&["b", "c"], &["b"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_attempt_is_repeated_and_its_error_is_reported() {
    let leader = Leader::new();
    let begin = || leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let calls = std::sync::atomic::AtomicU32::new(0);
    let third_time = |_| {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        async move { if call == 2 { Ok(()) } else { Err("busy") } }
    };
    begin().replicate(PATIENCE, third_time).await.expect("the third attempt succeeds");
    let error = begin().replicate(PATIENCE, |_| async { Err::<(), _>("the disk is full") }).await;
    let error = error.expect_err("no attempt succeeds");
    assert_eq!(error.source().map(ToString::to_string).as_deref(), Some("the disk is full"));
}

#[tokio::test(start_paused = true)]
async fn a_write_fails_at_once_when_its_epoch_ends() {
    let leader = Leader::new();
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let write = tokio::spawn(permit.replicate(PATIENCE, |_| std::future::pending::<Result<(), &str>>()));
    tokio::task::yield_now().await;
    let superseded = LeaseLost::Superseded { epoch: Epoch(2) };
    leader.leases.gate(PartitionId(0)).close(superseded.clone());
    match write.await.expect("no panic") {
        Err(NotReplicated::LeaseLost(lost)) => assert_eq!(lost, superseded),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_with_little_patience_completes_without_a_failing_copy() {
    let leader = Leader::new();
    assert!(leader.begin_copy("c", copy(3)));
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let send =
        |node: Arc<Node>| async move { if node.id == id("c") { Err("the disk is full") } else { Ok(()) } };
    permit.replicate(Duration::from_millis(500), send).await.expect("the in-sync set has the write");
    assert!(!leader.end_copy("c", copy(3)));
}

/// The release of a removed replica waits for the adoption.
#[tokio::test(start_paused = true)]
async fn a_record_is_adopted_only_after_the_attempt_to_reach_a_removed_replica() {
    let mut leader = Leader::new();
    let (gate, version) = (leader.leases.gate(PartitionId(0)), PartitionVersion(2));
    let permit = leader.leases.lead(PartitionId(0)).expect("leads").begin().expect("leads");
    let begun = tokio::time::Instant::now();
    let write = tokio::spawn(permit.replicate(PATIENCE, |_| std::future::pending::<Result<(), BoxError>>()));
    tokio::task::yield_now().await;
    gate.adopt(version);
    leader.learn(|record| {
        record.replicas.retain(|replica| replica.node != id("b"));
        (record.version, record.in_sync) = (version, ["a", "c"].map(id).into());
    });
    gate.adopted(version).await;
    assert_eq!(begun.elapsed().as_secs(), 1, "the timeout of the first attempt");
    assert!(!write.is_finished());
}
