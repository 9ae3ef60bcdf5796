//! The entry point of the crate.

use std::fmt;
use std::sync::Arc;

use clusterkit_core::id::PartitionId;

use crate::admin::Admin;
use crate::error::Error;
use crate::graph::Graph;
use crate::kv::Kv;
use crate::net::Shared;
use crate::options::Options;
use crate::plan::Routes;
use crate::queue::Queue;
use crate::scope::Scope;

/// A client of one cluster. Create one per process and clone it: clones are cheap, and share connections,
/// sessions and the topology.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

impl Client {
    /// Connects to a cluster and loads its topology.
    ///
    /// `seeds` are public addresses of any nodes, such as `https://10.0.0.1:8080`. Without a scheme, the client
    /// uses TLS if `options` have a token or a certificate authority. One reachable node is enough. The client tries the seeds in turn until the deadline of `options`, also
    /// while the cluster is still forming.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidArgument`]: no seed is given, a seed isn't a valid address, or the cluster has another
    ///   number of partitions than [`Options::partitions`].
    /// - [`Error::Denied`]: the token is missing or invalid.
    /// - [`Error::Unavailable`]: no seed returned a topology before the deadline.
    /// - [`Error::Protocol`]: a seed returned an unexpected response, so it is probably not a ClusterKit
    ///   node.
    ///
    /// # Panics
    ///
    /// Panics outside of a tokio runtime.
    pub async fn connect<S: Into<String>>(
        seeds: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Self, Error> {
        let seeds = seeds.into_iter().map(Into::into).collect();
        Ok(Self { shared: Shared::connect(seeds, options).await? })
    }

    /// Replaces the token of this client and its clones, for all requests from now on. Use a token of the same user, and
    /// revoke the old one afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] if the token has characters that no token has.
    pub fn set_bearer_token(&self, token: &str) -> Result<(), Error> {
        self.shared.http.set_token(token.trim().as_bytes())
    }

    /// Returns the key-value store, with the keys of the default namespace.
    #[must_use]
    pub fn kv(&self) -> Kv {
        Kv::new(self.clone())
    }

    /// Returns the graph store, with the graph of the default namespace.
    #[must_use]
    pub fn graph(&self) -> Graph {
        Graph { scope: Scope::new(self.clone()) }
    }

    /// Returns the work queue `name` in the default namespace. The cluster creates the queue when the first
    /// job is added.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] unless the name has 1 to 128 letters, digits, `.`, `_`, `-` and `:`.
    pub fn queue(&self, name: &str) -> Result<Queue, Error> {
        Queue::new(self.clone(), name)
    }

    /// Returns the status and administration of the cluster, through a node that can be reached.
    #[must_use]
    pub fn admin(&self) -> Admin {
        self.shared.admin()
    }

    /// Returns the version of the topology that this client uses to route requests.
    #[must_use]
    pub fn route_version(&self) -> u64 {
        self.shared.cache.routes().version
    }

    /// Returns the partition of a key in the key-value store. `None` if this client doesn't support the
    /// cluster's hash function; requests then go to any node, which forwards them.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> Option<PartitionId> {
        self.shared.cache.routes().partition_of(key)
    }

    /// Returns the leader of a partition, or `None` during an election. Like [`replicas`](Self::replicas) and
    /// [`nodes`](Self::nodes), it sends no request: the result is from the topology that the client has now.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<Member> {
        let routes = self.shared.cache.routes();
        Member::of(&routes, routes.route(partition)?.leader.as_ref()?)
    }

    /// Returns the nodes with a replica of a partition, including the leader.
    #[must_use]
    pub fn replicas(&self, partition: PartitionId) -> Vec<Member> {
        let routes = self.shared.cache.routes();
        let holders = routes.route(partition).into_iter().flat_map(|route| &route.holders);
        holders.filter_map(|id| Member::of(&routes, id)).collect()
    }

    /// Returns the nodes of the cluster, sorted by id. Nodes that are down are included.
    #[must_use]
    pub fn nodes(&self) -> Vec<Member> {
        let routes = self.shared.cache.routes();
        routes.nodes.keys().filter_map(|id| Member::of(&routes, id)).collect()
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The id of the node.
    pub id: String,
    /// Public address of the node, as `host:port`.
    pub addr: String,
    /// False if the node is declared dead, or has stopped.
    pub is_up: bool,
}

impl Member {
    fn of(routes: &Routes, id: &str) -> Option<Self> {
        let addr = routes.addr(id)?.to_owned();
        Some(Self { id: id.to_owned(), is_up: !routes.dead.contains(&addr), addr })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("route_version", &self.route_version()).finish_non_exhaustive()
    }
}
