//! Decides whether a node may join the cluster or register again after a restart. Runs on the controller.

use std::net::IpAddr;
use std::time::Duration;

use clusterkit_core::control::{Applied, Command, Registration, Rejected};
use clusterkit_core::id::Incarnation;
use clusterkit_core::topology::{Cluster, MembershipStage, Node, Topology};
use clusterkit_wire::hello::Identity;

use super::controller::{DepartureLock, checked_propose};
use super::message::{Join, JoinRefusal, JoinResponse};
use super::shared::Shared;
use crate::coordinator::raft::RaftGroup;
use crate::net::host_of;
use crate::transport::ProbeOutcome;

/// How long the controller tries to reach a node at a new address.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Registers a node, or returns why it was refused.
pub(super) async fn admit(
    shared: &Shared,
    raft: &RaftGroup,
    departure: &DepartureLock,
    join: Join,
) -> JoinResponse {
    let view = raft.view();
    let topology = &view.state.topology;
    let Some(cluster) = topology.cluster.as_deref() else { return JoinResponse::TryAgain };
    if let Some(refusal) = refusal(cluster, &join) {
        return JoinResponse::Refused(refusal);
    }
    if join.is_rejoin && topology.node(&join.registration.node).is_none() {
        let node = join.registration.node;
        return JoinResponse::Refused(JoinRefusal::Rejected(Rejected::UnknownNode { node }));
    }
    // A copy of a registration isn't written, because it could follow a removal that is being written.
    if let Some(known) = topology.node(&join.registration.node)
        && (known.store, known.boot) == (join.registration.store, join.registration.boot)
    {
        return JoinResponse::Joined { cluster: cluster.clone(), incarnation: known.incarnation };
    }
    // The node that is replaced would stop, although it has only kept running for its vote.
    let replaced =
        topology.node(&join.registration.node).filter(|known| known.store != join.registration.store);
    if replaced.is_some_and(|known| {
        known.stage == MembershipStage::Left && raft.voter_set().needs(known.store, topology)
    }) {
        tracing::warn!(
            target: "clusterkit::controller", node = %join.registration.node,
            "a new machine can't replace a drained node whose vote is still needed; start the voters that are down"
        );
        return JoinResponse::TryAgain;
    }
    let replace = match earlier_run(shared, topology, &join.registration).await {
        Ok(replace) => replace,
        Err(response) => return response,
    };
    if let Err(response) = check_sender(shared, topology, &join.registration).await {
        return response;
    }
    let command = Command::RegisterNode { registration: join.registration, replace };
    match checked_propose(shared, raft, departure, command).await.map(|mut outcomes| outcomes.pop()) {
        Ok(Some(Ok(Applied::Registered { incarnation }))) => {
            JoinResponse::Joined { cluster: cluster.clone(), incarnation }
        }
        Ok(Some(Err(Rejected::NotFormed))) => JoinResponse::TryAgain,
        Ok(Some(Err(rejected))) => JoinResponse::Refused(JoinRefusal::Rejected(rejected)),
        Ok(_) | Err(_) => JoinResponse::TryAgain,
    }
}

/// Checks the request against the settings of the cluster. Runs before anything is written, because invalid
/// registrations must not reach the log.
pub(super) fn refusal(cluster: &Cluster, join: &Join) -> Option<JoinRefusal> {
    if let Err(reason) = join.registration.check() {
        return Some(JoinRefusal::Rejected(Rejected::Invalid { reason }));
    }
    if !is_dialable(&join.registration.node_addr) {
        return Some(JoinRefusal::Address { addr: join.registration.node_addr.clone() });
    }
    if cluster.name != join.cluster_name {
        let (found, wanted) = (cluster.name.clone(), join.cluster_name.clone());
        return Some(JoinRefusal::OtherName { found, wanted });
    }
    let found = cluster.config.partition_count;
    if let Some(wanted) = join.partition_count.filter(|wanted| *wanted != found) {
        return Some(JoinRefusal::OtherPartitionCount { found, wanted });
    }
    let found = cluster.config.key_hash;
    let wanted = join.key_hash.filter(|wanted| *wanted != found)?;
    Some(JoinRefusal::OtherKeyHash { found, wanted })
}

/// Returns false for addresses that no node can have. Members would connect to them again and again, for example to the
/// metadata service of a cloud at 169.254.169.254.
pub(super) fn is_dialable(addr: &str) -> bool {
    match host_of(addr).parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => false,
        Ok(IpAddr::V4(ip)) => !ip.is_link_local() && !ip.is_broadcast(),
        Ok(IpAddr::V6(ip)) => !ip.is_unicast_link_local(),
        Err(_) => true,
    }
}

/// Checks that the node answers at its address, and still wants to register. A new address is checked once, before it is
/// recorded: afterwards, members connect to it until the node is removed.
async fn check_sender(shared: &Shared, topology: &Topology, new: &Registration) -> Result<(), JoinResponse> {
    let known = topology.node(&new.node);
    if known.is_some_and(|known| known.node_addr == new.node_addr) {
        return Ok(());
    }
    let incarnation = if new.store == shared.store && new.node == shared.node {
        shared.incarnation()
    } else {
        match shared.transport().probe(&new.node_addr, DIAL_BACK_TIMEOUT).await {
            ProbeOutcome::Answered(found) | ProbeOutcome::AnsweredAtStaleAddr(found)
                if found.store == new.store =>
            {
                found.incarnation
            }
            _ => return Err(JoinResponse::Refused(JoinRefusal::Unreachable { addr: new.node_addr.clone() })),
        }
    };
    // A run with an incarnation and without a record was removed. A late copy of its registration must not undo that.
    if known.is_none() && incarnation > Incarnation(0) { Err(JoinResponse::TryAgain) } else { Ok(()) }
}

/// Checks the existing record under the id of a node that registers. Returns whether the registration `new`
/// may replace the data directory of that record, or the refusal.
///
/// If the record isn't dead, its process may still be running. The registration can then come from the same
/// machine with a new disk, a restart at another address, a second machine with the same node id, or a copy
/// of the data directory. The process that answers at the recorded address decides which.
async fn earlier_run(shared: &Shared, topology: &Topology, new: &Registration) -> Result<bool, JoinResponse> {
    let Some(known) = topology.node(&new.node) else { return Ok(false) };
    let gone = known.liveness.is_down() || known.stage == MembershipStage::Left;
    let same_store = known.store == new.store;
    if gone {
        return Ok(false);
    }
    if known.store == shared.store {
        let is_me = same_store && new.boot == shared.boot;
        return if is_me { Ok(false) } else { Err(in_use(known)) };
    }
    let timeout = shared.settings.controller.detector.probe_timeout;
    match shared.transport().probe(&known.node_addr, timeout).await {
        ProbeOutcome::Answered(identity) => {
            let other = identity.store == known.store && !is_itself(&identity, known, new);
            if other { Err(in_use(known)) } else { Ok(true) }
        }
        // A timeout doesn't show whether the old process is alive. Its heartbeats, or their absence, will.
        ProbeOutcome::TimedOut | ProbeOutcome::Unreachable(_) | ProbeOutcome::AnsweredAtStaleAddr(_) => {
            if !same_store {
                return Err(in_use(known));
            }
            tracing::warn!(
                target: "clusterkit::controller", node = %known.id, recorded = %known.node_addr,
                claimed = %new.node_addr,
                "a node registers from a new address while its old address does not answer; it can register \
                 once the old process is considered dead; if the old process still runs, stop it"
            );
            Err(JoinResponse::TryAgain)
        }
        ProbeOutcome::Refused | ProbeOutcome::NotClusterKit | ProbeOutcome::OtherCluster(_) => Ok(true),
    }
}

/// Returns true if the process that answered is the one that registers: it has the address of the
/// registration and doesn't run under the recorded incarnation.
fn is_itself(answered: &Identity, known: &Node, registration: &Registration) -> bool {
    answered.node_addr == registration.node_addr && answered.incarnation != known.incarnation
}

fn in_use(known: &Node) -> JoinResponse {
    let (node, node_addr) = (known.id.clone(), known.node_addr.clone());
    JoinResponse::Refused(JoinRefusal::Rejected(Rejected::NodeIdInUse { node, node_addr }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clusterkit_core::control::InvalidReason;
    use clusterkit_core::id::{NodeId, StoreId};

    use super::super::cluster::join_request;
    use super::*;
    use crate::error::StartError;
    use crate::testing::Cluster;

    /// The resolver takes the text after the last colon as the port, also without brackets.
    #[test]
    fn forbidden_ipv6_addresses_are_recognized_without_brackets() {
        for addr in ["::ffff:169.254.169.254:80", ":::7000"] {
            assert!(!is_dialable(addr), "{addr}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_cannot_make_the_members_connect_to_a_link_local_address() {
        let cluster = Cluster::start(1).await;
        let mut join = join_request(cluster.node(1).shared());
        for addr in
            ["169.254.169.254:80", "[::ffff:169.254.0.1]:80", "[fe80::1]:80", "0.0.0.0:80", "224.0.0.1:80"]
        {
            join.registration.node_addr = addr.to_owned();
            let expect = JoinResponse::Refused(JoinRefusal::Address { addr: addr.to_owned() });
            assert_eq!(cluster.node(1).shared().join(join.clone()).await, expect);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_where_the_node_does_not_answer_is_not_recorded() {
        let cluster = Cluster::start(2).await;
        let (node, own) = (NodeId::new("node-4").unwrap(), join_request(cluster.node(2).shared()));
        for addr in ["nowhere:7000", &own.registration.node_addr] {
            let (node, node_addr) = (node.clone(), addr.to_owned());
            let registration =
                Registration { node, node_addr, store: StoreId(4), ..own.registration.clone() };
            let expect = JoinResponse::Refused(JoinRefusal::Unreachable { addr: addr.to_owned() });
            assert_eq!(cluster.node(1).shared().join(Join { registration, ..own.clone() }).await, expect);
        }
        assert!(cluster.node(1).topology().node(&node).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_copy_of_a_registration_does_not_add_a_removed_node_again() {
        let mut cluster = Cluster::start(3).await;
        cluster.launch([4], |builder| builder.holds_data(false)).await;
        cluster.ready(4).await.unwrap();
        let (late, node) = (join_request(cluster.node(4).shared()), cluster.node(4).node_id());
        cluster.node(1).admin().remove(node, true).await.unwrap();
        assert_eq!(cluster.node(1).shared().join(late).await, JoinResponse::TryAgain);
        assert!(cluster.node(1).topology().node(node).is_none());
        assert!(matches!(cluster.node(4).stopped().await, Err(StartError::Removed)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_of_a_registration_is_not_written() {
        let cluster = Cluster::start(1).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let (node, shared) = (cluster.node(1), cluster.node(1).shared());
        let before = node.protocol().control_plane().log_index_last;
        let response = shared.join(join_request(shared)).await;
        assert!(
            matches!(response, JoinResponse::Joined { incarnation, .. } if incarnation == shared.incarnation())
        );
        assert_eq!(node.protocol().control_plane().log_index_last, before);
    }

    /// Sends the registration to the controller and to the other nodes, which forward it.
    #[tokio::test(start_paused = true)]
    async fn invalid_registrations_are_refused_and_not_written() {
        let cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let own = join_request(cluster.node(1).shared());
        let node = NodeId::new("node-4").unwrap();
        let small = Registration { node, store: StoreId(4), ..own.registration.clone() };
        let many = (0..65).map(|number| (number.to_string(), String::new())).collect();
        let long = BTreeMap::from([("key".to_owned(), "x".repeat(257))]);
        let escape = BTreeMap::from([("key".to_owned(), "\u{1b}[2J".to_owned())]);
        for (metadata, weight, reason) in [
            (many, 1, InvalidReason::Metadata),
            (long, 1, InvalidReason::Metadata),
            (escape, 1, InvalidReason::Metadata),
            (BTreeMap::new(), 0, InvalidReason::Weight),
        ] {
            let registration = Registration { metadata, weight, ..small.clone() };
            let join = Join { registration, ..own.clone() };
            let expect = JoinResponse::Refused(JoinRefusal::Rejected(Rejected::Invalid { reason }));
            for number in 1..=3 {
                let node = cluster.node(number);
                let before = node.protocol().control_plane().log_index_last;
                assert_eq!(node.shared().join(join.clone()).await, expect);
                assert_eq!(node.protocol().control_plane().log_index_last, before);
            }
        }
    }
}
