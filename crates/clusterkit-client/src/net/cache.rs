//! The topology that the client uses to route requests, and newer leaders that responses have named.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::PartitionId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::limits::LEARNED_MAX;
use crate::plan::{Candidates, Routes};

#[derive(Debug)]
pub(crate) struct Cache {
    seeds: Vec<String>,
    pub(super) routes: watch::Sender<Arc<Routes>>,
    learned: Mutex<BTreeMap<PartitionId, LeaderHint>>,
    /// Notified to request a newer topology from the refresher's task.
    pub(super) wanted: Notify,
}

/// The address of a leader from a response, with an epoch that is newer than the topology.
#[derive(Debug, Clone)]
struct LeaderHint {
    epoch: u64,
    leader: String,
}

impl Cache {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        let routes = watch::Sender::new(Arc::default());
        Self { seeds, routes, learned: Mutex::default(), wanted: Notify::new() }
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.routes.borrow().clone()
    }

    /// Replaces the topology if `routes` is newer. Returns true if so. Only the refresher calls this, so the
    /// topology doesn't change in between.
    pub(super) fn adopt(&self, routes: Routes) -> bool {
        let is_newer = routes.supersedes(&self.routes());
        if is_newer {
            let routes = Arc::new(routes);
            // The epochs of another cluster are unrelated.
            let is_same_cluster = self.routes.send_replace(routes.clone()).cluster == routes.cluster;
            self.learned.lock().retain(|partition, learned| {
                is_same_cluster && routes.route(*partition).is_some_and(|route| route.epoch < learned.epoch)
            });
        }
        is_newer
    }

    /// Compares the epoch and the route version in a response with the topology, and requests a newer one if
    /// it is outdated.
    pub(super) fn saw(&self, partition: Option<PartitionId>, epoch: Option<u64>, version: Option<u64>) {
        let routes = self.routes();
        let known = partition.and_then(|partition| routes.route(partition)).map(|route| route.epoch);
        let is_old = epoch.zip(known).is_some_and(|(epoch, known)| epoch > known)
            || version.is_some_and(|version| version > routes.version);
        if is_old {
            self.wanted.notify_one();
        }
    }

    /// Remembers the leader of a partition, unless the topology or an earlier response is at least as new.
    pub(super) fn learn(&self, partition: PartitionId, epoch: u64, leader: &str) {
        // Locked first, so that `adopt` removes the hint if its topology arrives meanwhile.
        let mut learned = self.learned.lock();
        let is_newer = self.routes().route(partition).is_some_and(|route| route.epoch < epoch);
        let is_newest = learned.get(&partition).is_none_or(|known| known.epoch < epoch);
        let has_room = learned.len() < LEARNED_MAX || learned.contains_key(&partition);
        if is_newer && is_newest && has_room {
            learned.insert(partition, LeaderHint { epoch, leader: leader.to_owned() });
        }
    }

    /// Returns the address of the leader of `partition`. `None` if it is unknown.
    pub(crate) fn leader(&self, partition: PartitionId) -> Option<String> {
        let learned = self.learned.lock().get(&partition).map(|learned| learned.leader.clone());
        learned.or_else(|| self.routes().leader(partition).map(ToOwned::to_owned))
    }

    /// Returns the latest known epoch of `partition`.
    pub(super) fn epoch(&self, partition: PartitionId) -> Option<u64> {
        let learned = self.learned.lock().get(&partition).map(|learned| learned.epoch);
        learned.max(self.routes().route(partition).map(|route| route.epoch))
    }

    /// Returns the nodes that can serve a request for `partition`; all nodes if `partition` is `None`.
    pub(super) fn candidates(&self, partition: Option<PartitionId>, needs_leader: bool) -> Candidates {
        let routes = self.routes();
        let leader = partition.filter(|_| needs_leader).and_then(|partition| self.leader(partition));
        let holders = partition.and_then(|partition| routes.route(partition)).map(|route| &route.holders);
        let holders = holders.into_iter().flatten();
        let holders = holders.filter_map(|node| routes.addr(node)).map(ToOwned::to_owned).collect();
        Candidates { leader, holders, others: self.addrs() }
    }

    /// Returns the addresses of all nodes in the topology, followed by the other seeds.
    pub(super) fn addrs(&self) -> Vec<String> {
        let routes = self.routes();
        let mut addrs: Vec<_> = routes.nodes.values().cloned().collect();
        for seed in &self.seeds {
            if !addrs.contains(seed) {
                addrs.push(seed.clone());
            }
        }
        addrs
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::{Duration, Instant};

    use clusterkit_api::cluster::{Cluster, HashConfig, Partition, Topology};

    use super::*;

    fn routes(cluster: &str, route_version: u64) -> Routes {
        let topology = Topology {
            cluster: Some(Cluster { id: cluster.to_owned(), name: "x".to_owned() }),
            route_version,
            hash_config: Some(HashConfig::default()),
            partitions: vec![Partition { epoch: 1, ..Partition::default() }],
            ..Topology::default()
        };
        Routes::read(&serde_json::to_vec(&topology).unwrap()).unwrap()
    }

    #[test]
    fn a_hint_does_not_survive_a_switch_of_clusters() {
        let (cache, partition) = (Cache::new(Vec::new()), PartitionId(0));
        cache.adopt(routes("old", 1));
        cache.learn(partition, 7, "b:1");
        assert!(cache.adopt(routes("old", 2)));
        assert_eq!((cache.leader(partition).as_deref(), cache.epoch(partition)), (Some("b:1"), Some(7)));
        assert!(cache.adopt(routes("new", 1)));
        assert_eq!((cache.leader(partition), cache.epoch(partition)), (None, Some(1)));
    }

    /// With a topology from before the lock, a delayed thread could add an outdated hint after `adopt` has removed such hints.
    #[test]
    fn a_hint_is_compared_with_the_topology_under_the_lock() {
        let (cache, deadline) = (Cache::new(Vec::new()), Instant::now() + Duration::from_secs(60));
        thread::scope(|scope| {
            // Nobody can read the topology during this closure.
            cache.routes.send_modify(|_| {
                scope.spawn(|| cache.learn(PartitionId(0), 1, "a:1"));
                while !cache.learned.is_locked() {
                    assert!(Instant::now() < deadline, "the hints were not locked first");
                    thread::yield_now();
                }
            });
        });
    }
}
