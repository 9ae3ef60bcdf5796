//! Streams the changes of the topology to clients.
//!
//! There is no task and no queue per client. A stream computes its next message when the connection has
//! room for it, as the difference between the version that was sent last and the current version. A slow
//! client therefore costs the memory of one version, and gets larger deltas.

use std::sync::Arc;

use clusterkit_core::id::TopologyVersion;
use clusterkit_core::topology::Topology;
use clusterkit_wire::grpc::cluster::v1;
use clusterkit_wire::grpc::cluster::v1::topology_update::Update;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::handle::TopologyWatch;

/// Topology stream of one client.
pub(super) struct TopologyStream {
    /// Source of the topology versions.
    pub(super) watch: TopologyWatch,
    /// Cancelled when the node stops.
    pub(super) stop: CancellationToken,
    /// Version that the client claims to have. Taken when the first message is computed.
    pub(super) known: Option<TopologyVersion>,
    /// Topology that was sent last.
    pub(super) sent: Option<Arc<Topology>>,
}

impl TopologyStream {
    /// Returns the whole topology, unless the client already has it, followed by every change until the
    /// node stops.
    pub(super) fn updates(self) -> BoxStream<'static, Result<v1::TopologyUpdate, Status>> {
        let updates = stream::unfold(self, |mut stream| async {
            let update = stream.next().await?;
            Some((Ok(v1::TopologyUpdate { update: Some(update) }), stream))
        });
        updates.boxed()
    }

    /// Waits until the topology has at least `version`, and returns it. Returns `None` if the node stops.
    async fn reach(&mut self, version: TopologyVersion) -> Option<Arc<Topology>> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            found = self.watch.wait_for(|topology| topology.version >= version) => found,
        }
    }

    async fn next(&mut self) -> Option<Update> {
        if let Some(known) = self.known.take() {
            let base = self.reach(known).await?;
            self.sent = (base.version == known).then_some(base);
        }
        let version = self.sent.as_ref().map_or(TopologyVersion::default(), |sent| sent.version.next());
        let newest = self.reach(version).await?;
        let update = match &self.sent {
            Some(sent) => Update::Delta(v1::TopologyDelta::between(sent, &newest)),
            None => Update::Topology(newest.as_ref().into()),
        };
        self.sent = Some(newest);
        Some(update)
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::id::{ClusterId, RouteVersion};
    use clusterkit_core::topology::{Cluster, ClusterConfig};
    use futures_util::FutureExt;
    use tokio::sync::watch;

    use super::*;

    /// Returns version `version` of a cluster. The replication factor is `version`, too, so that every
    /// delta contains a change.
    fn topology(version: u64) -> Arc<Topology> {
        let config =
            ClusterConfig { replication_factor: u32::try_from(version).unwrap(), ..ClusterConfig::default() };
        Arc::new(Topology {
            version: TopologyVersion(version),
            route_version: RouteVersion(1),
            cluster: Some(Arc::new(Cluster { id: ClusterId(7), name: "blue".to_owned(), config })),
            ..Topology::default()
        })
    }

    struct World {
        topology: watch::Sender<Arc<Topology>>,
        stop: CancellationToken,
        updates: BoxStream<'static, Result<v1::TopologyUpdate, Status>>,
    }

    impl World {
        fn new(known: Option<u64>) -> Self {
            let (topology, stop) = (watch::Sender::new(topology(5)), CancellationToken::new());
            let follower = TopologyStream {
                watch: TopologyWatch(topology.subscribe()),
                stop: stop.clone(),
                known: known.map(TopologyVersion),
                sent: None,
            };
            Self { topology, stop, updates: follower.updates() }
        }

        fn reach(&self, version: u64) {
            self.topology.send_replace(topology(version));
        }

        /// Checks the next message of the stream: a whole topology, a delta with its two versions,
        /// the end, or no message yet.
        fn check(&mut self, expect: Expect) {
            let found = match self.updates.next().now_or_never() {
                None => Expect::Nothing,
                Some(None) => Expect::End,
                Some(Some(update)) => match update.unwrap().update.unwrap() {
                    Update::Topology(whole) => Expect::Whole(whole.version),
                    Update::Delta(delta) => {
                        let copies = delta.cluster.unwrap().replication_factor;
                        assert_eq!(u64::from(copies), delta.to_version);
                        Expect::Delta(delta.from_version, delta.to_version)
                    }
                },
            };
            assert_eq!(found, expect);
        }
    }

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Expect {
        Delta(u64, u64),
        End,
        Nothing,
        Whole(u64),
    }

    #[test]
    fn whole_topology_comes_first_and_then_every_change() {
        let mut world = World::new(None);
        world.check(Expect::Whole(5));
        world.check(Expect::Nothing);
        world.reach(6);
        world.check(Expect::Delta(5, 6));
        world.reach(7);
        world.check(Expect::Delta(6, 7));
        world.check(Expect::Nothing);
    }

    #[test]
    fn slow_client_gets_what_it_missed_as_one_delta() {
        let mut world = World::new(None);
        world.check(Expect::Whole(5));
        for version in 6..=9 {
            world.reach(version);
        }
        world.check(Expect::Delta(5, 9));
        world.check(Expect::Nothing);
    }

    #[test]
    fn client_that_has_the_version_gets_the_next_change_only() {
        let mut world = World::new(Some(5));
        world.check(Expect::Nothing);
        world.reach(6);
        world.check(Expect::Delta(5, 6));
    }

    #[test]
    fn client_that_has_an_older_version_gets_the_whole() {
        let mut world = World::new(Some(4));
        world.check(Expect::Whole(5));
        world.check(Expect::Nothing);
    }

    #[test]
    fn client_is_never_sent_an_older_version() {
        let mut world = World::new(Some(7));
        world.check(Expect::Nothing);
        world.reach(6);
        world.check(Expect::Nothing);
        world.reach(8);
        world.check(Expect::Whole(8));
    }

    #[test]
    fn client_with_a_newer_version_gets_deltas_once_the_node_catches_up() {
        let mut world = World::new(Some(7));
        world.check(Expect::Nothing);
        world.reach(7);
        world.check(Expect::Nothing);
        world.reach(8);
        world.check(Expect::Delta(7, 8));
    }

    #[test]
    fn stopping_node_ends_its_streams_with_an_error() {
        let mut world = World::new(None);
        world.check(Expect::Whole(5));
        world.stop.cancel();
        world.check(Expect::End);
    }
}
