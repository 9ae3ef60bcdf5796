//! The simple alternatives to a handler: `on_partition_change`, and separate hooks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clusterkit::hooks::{HookError, PartitionHooks};
use clusterkit::testing::{Cluster, PATIENCE};
use clusterkit::{Builder, ClusterKit, Node, NodeId, PartitionId, Topology};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{P, led, node};

/// Calls of hooks on all nodes, in order.
#[derive(Debug, Clone, Default)]
struct Calls(watch::Sender<Vec<String>>);

impl Calls {
    fn note(&self, call: String) {
        self.0.send_modify(|calls| calls.push(call));
    }

    fn take(&self) -> Vec<String> {
        self.0.send_replace(Vec::new())
    }

    async fn wait_for(&self, count: usize) {
        let mut calls = self.0.subscribe();
        let called = timeout(PATIENCE, calls.wait_for(|calls| calls.len() >= count)).await;
        assert!(called.is_ok(), "fewer than {count} hooks were called");
    }
}

fn name(node: Option<&Arc<Node>>) -> &str {
    node.map_or("nobody", |node| node.id.as_str())
}

/// Starts three nodes and one partition with two replicas. Returns the cluster, the leader, the follower, and
/// the node without a replica.
async fn start(configure: impl Fn(Builder) -> Builder) -> (Cluster, [u32; 3]) {
    let mut cluster = Cluster::new();
    for number in 1..=3 {
        let shape = |builder: Builder| builder.expect(3).partitions(1).replication_factor(2);
        cluster.launch([number], |builder| configure(shape(builder))).await;
    }
    for number in 1..=3 {
        cluster.ready(number).await.expect("node is ready");
    }
    let leader = led(&cluster).await;
    let whole = |topology: &Topology| topology.partitions[0].in_sync.len() == 2;
    let topology = cluster.until(leader, "both replicas are in sync", whole).await;
    let holds = |number: &u32| topology.partitions[0].holds(&node(*number));
    let follower = (1..=3).find(|number| *number != leader && holds(number)).expect("a follower");
    let free = (1..=3).find(|number| !holds(number)).expect("a node without a replica");
    (cluster, [leader, follower, free])
}

#[tokio::test(start_paused = true)]
async fn on_partition_change_is_called_on_every_node_for_each_copy() {
    let calls = Calls::default();
    let (cluster, [leader, follower, free]) = start(|builder| {
        let calls = calls.clone();
        builder.on_partition_change(move |ck, partition, from, to| {
            calls.note(format!("{}: {partition} from {} to {}", ck.node_id(), name(from.as_ref()), to.id));
            async { Ok(()) }
        })
    })
    .await;
    calls.take();
    cluster.node(leader).admin().drain(&node(follower)).await.expect("request accepted");
    let copied = |topology: &Topology| topology.partitions[0].in_sync.contains(&node(free));
    cluster.until(leader, "the replica has moved", copied).await;
    cluster.node(follower).stopped().await.expect("node leaves");
    let mut recorded = calls.take();
    recorded.sort();
    let expect = [1, 2, 3].map(|number| format!("node-{number}: {P} from node-{leader} to node-{free}"));
    assert_eq!(recorded, expect);
}

/// Returns hooks that record their calls.
fn recording(calls: &Calls) -> PartitionHooks {
    let owner_hook = |what: &'static str| {
        let calls = calls.clone();
        move |ck: ClusterKit, _: PartitionId, owner: Option<Arc<Node>>| {
            calls.note(format!("{} {what} {}", ck.node_id(), name(owner.as_ref())));
            async { Ok(()) }
        }
    };
    let leader_hook = |what: &'static str| {
        let calls = calls.clone();
        move |ck: ClusterKit, _: PartitionId| {
            calls.note(format!("{} {what}", ck.node_id()));
            async { Ok(()) }
        }
    };
    let replica_hook = |what: &'static str| {
        let calls = calls.clone();
        move |ck: ClusterKit, _: PartitionId, node: NodeId| {
            calls.note(format!("{} sees that {node} {what}", ck.node_id()));
            async {}
        }
    };
    PartitionHooks::new()
        .on_partition_assigned(owner_hook("copies from"))
        .on_partition_unassigned(owner_hook("leaves the partition to"))
        .on_leader_elected(leader_hook("leads"))
        .on_leader_lost(leader_hook("no longer leads"))
        .on_replica_added(replica_hook("was added"))
        .on_replica_removed(replica_hook("was removed"))
}

/// Returns true if `calls` contains all of `expect` in this order.
fn in_order(calls: &[String], expect: &[String]) -> bool {
    let mut calls = calls.iter();
    expect.iter().all(|wanted| calls.any(|call| call == wanted))
}

#[tokio::test(start_paused = true)]
async fn partition_hooks_follow_a_partition_from_node_to_node() {
    let calls = Calls::default();
    let (cluster, [old, new, free]) = start(|builder| builder.partition_hooks(recording(&calls))).await;
    let begun = calls.take();
    assert!(begun.contains(&format!("node-{new} copies from nobody")), "{begun:?}");
    let expect = [format!("node-{old} copies from nobody"), format!("node-{old} leads")];
    assert!(in_order(&begun, &expect), "{begun:?}");

    cluster.node(new).admin().drain(&node(old)).await.expect("request accepted");
    cluster.node(old).stopped().await.expect("node leaves");
    let moved = calls.take();
    let expect = [
        format!("node-{old} no longer leads"),
        format!("node-{new} leads"),
        format!("node-{free} copies from node-{new}"),
        format!("node-{old} leaves the partition to node-{new}"),
    ];
    assert!(in_order(&moved, &expect), "{moved:?}");
    let expect = [(free, "was added"), (old, "was removed")]
        .map(|(node, what)| format!("node-{new} sees that node-{node} {what}"));
    assert!(in_order(&moved, &expect), "{moved:?}");
}

#[tokio::test(start_paused = true)]
async fn a_replaced_replica_is_removed_before_it_is_added() {
    let calls = Calls::default();
    let (cluster, [leader, follower, _]) = start(|builder| builder.partition_hooks(recording(&calls))).await;
    let uid = |topology: &Topology| topology.partitions[0].replica(&node(follower)).expect("a replica").uid;
    let damaged = uid(&cluster.node(leader).topology());
    cluster.node(follower).protocol().report_damaged(P, damaged);
    let copied = |topology: &Topology| {
        uid(topology) != damaged && topology.partitions[0].is_electable(&node(follower))
    };
    cluster.until(leader, "the replica is replaced", copied).await;
    let expect =
        ["removed", "added"].map(|what| format!("node-{leader} sees that node-{follower} was {what}"));
    let calls = calls.take();
    assert!(in_order(&calls, &expect), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_has_no_new_owner_and_is_assigned_again_before_it_leads() {
    let (calls, mut cluster) = (Calls::default(), Cluster::new());
    let must_fail = Arc::new(AtomicBool::new(false));
    let hooks = recording(&calls).on_partition_change({
        let must_fail = Arc::clone(&must_fail);
        move |_, _, _, _| {
            let fails = must_fail.swap(false, Ordering::Relaxed);
            async move { if fails { Err(HookError::refuse("refused by the test")) } else { Ok(()) } }
        }
    });
    cluster.launch([1], |builder| builder.expect(1).partitions(1).partition_hooks(hooks.clone())).await;
    cluster.ready(1).await.expect("node is ready");
    led(&cluster).await;
    calls.take();
    let ck = cluster.node(1);
    ck.protocol().report_damaged(P, ck.topology().partitions[0].replicas[0].uid);
    cluster.until(1, "no node leads", |topology| topology.partitions[0].leader.is_none()).await;
    calls.wait_for(2).await;
    assert_eq!(calls.take(), ["node-1 no longer leads", "node-1 leaves the partition to nobody"]);
    // After a refusal, the node is elected again, and that election isn't unclean.
    must_fail.store(true, Ordering::Relaxed);
    ck.admin().accept_loss(&[P]).await.expect("the data is lost");
    led(&cluster).await;
    let calls = calls.take();
    assert!(calls.ends_with(&["node-1 copies from nobody", "node-1 leads"].map(String::from)), "{calls:?}");
    assert!(!must_fail.load(Ordering::Relaxed));
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_repeated_copy_was_interrupted_is_assigned_again_before_it_leads() {
    let (calls, must_hang) = (Calls::default(), Arc::new(AtomicBool::new(false)));
    let (mut cluster, [leader, follower, free]) = start(|builder| {
        let (calls, must_hang) = (calls.clone(), Arc::clone(&must_hang));
        builder.partition_hooks(PartitionHooks::new().on_partition_assigned(move |ck, _, from| {
            calls.note(format!("{} copies from {}", ck.node_id(), name(from.as_ref())));
            let hangs = from.is_some() && must_hang.load(Ordering::Relaxed);
            async move { if hangs { std::future::pending().await } else { Ok(()) } }
        }))
    })
    .await;
    calls.take();
    must_hang.store(true, Ordering::Relaxed);
    let [leader_id, follower_id, free_id] = [leader, follower, free].map(node);
    cluster.net().partition(&[&[follower_id.as_str()], &[leader_id.as_str(), free_id.as_str()]]);
    let is_out_of_sync = |topology: &Topology| !topology.partitions[0].in_sync.contains(&follower_id);
    cluster.until(free, "the follower is out of sync", is_out_of_sync).await;
    cluster.net().heal();
    calls.wait_for(1).await;
    assert_eq!(calls.take(), [format!("{follower_id} copies from {leader_id}")]);
    cluster.kill(leader).await;
    cluster.until(follower, "the data is lost", |topology| topology.partitions[0].lacks_data(topology)).await;
    cluster.node(follower).admin().accept_loss(&[P]).await.expect("the data is lost");
    assert_eq!(led(&cluster).await, follower);
    assert!(calls.take().contains(&format!("{follower_id} copies from nobody")));
}
