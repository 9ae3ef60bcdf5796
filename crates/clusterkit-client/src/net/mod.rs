//! The I/O of the client: connections, clock, random numbers and tasks. The decisions are in
//! [`plan`](crate::plan).

mod cache;
mod call;
mod event_stream;
mod http;
mod nodes;
mod refresher;
mod reply;
mod resolver;
mod retry_budget;
mod running_call;
mod sessions;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use clusterkit_api::LogPosition;
use clusterkit_core::id::PartitionId;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::admin::Admin;
use crate::error::Error;
use crate::limits::{ADMIN_TIMEOUT, CONNECT_TIMEOUT, DNS_TIMEOUT};
use crate::options::Options;
use crate::token::Token;

use cache::Cache;
use nodes::Nodes;
use refresher::TopologyRefresher;
use retry_budget::SharedRetryBudget;
use sessions::PartitionSessions;

pub(crate) use call::{Call, CallKind, CallTarget};
pub use event_stream::{EventStream, StreamEvent};
pub(crate) use http::{Http, authority, collect};
pub(crate) use reply::{Reply, operation_error, problem, refusal};
pub(crate) use running_call::PRODUCT;

/// The state that all clones of a client share. The refresher's task has its own references to its parts, and
/// is aborted when this is dropped.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) cache: Arc<Cache>,
    pub(crate) http: Http,
    nodes: Arc<Nodes>,
    retry_budget: SharedRetryBudget,
    cluster_state: Mutex<ClusterState>,
    refresher: JoinHandle<()>,
}

/// State that has a meaning only in one cluster.
#[derive(Default)]
struct ClusterState {
    /// The id of that cluster.
    cluster: String,
    token: Token,
    sessions: BTreeMap<PartitionId, Arc<PartitionSessions>>,
}

impl Shared {
    pub(crate) async fn connect(seeds: Vec<String>, options: Options) -> Result<Arc<Self>, Error> {
        let http = Http::new(&seeds, &options, CONNECT_TIMEOUT, DNS_TIMEOUT)?;
        let seeds = http::addresses(&seeds)?;
        let started = Instant::now();
        let nodes = Arc::new(Nodes::new(options.requests_per_node_max, started));
        let cache = Arc::new(Cache::new(seeds));
        let mut refresher = TopologyRefresher::new(cache.clone(), http.clone(), nodes.clone());
        refresher.first(options.deadline).await?;
        let found = cache.routes().partition_count();
        if let Some(expected) = options.partitions.filter(|expected| *expected as usize != found) {
            let detail =
                format!("the cluster has {found} partitions, not {expected}; correct `Options::partitions`");
            return Err(Error::invalid(detail));
        }
        Ok(Arc::new(Self {
            options,
            cache,
            http,
            nodes,
            retry_budget: SharedRetryBudget::new(started),
            cluster_state: Mutex::default(),
            refresher: tokio::spawn(refresher.run()),
        }))
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin { http: self.http.clone(), addr: self.any_node(&[]), timeout: ADMIN_TIMEOUT }
    }

    pub(crate) fn token(&self) -> Token {
        self.cluster_state().token.clone()
    }

    /// Makes later session reads and tokens reflect at least these positions.
    pub(crate) fn note_places(&self, places: &[LogPosition]) {
        let mut state = self.cluster_state();
        for place in places {
            state.token.note(place.partition, place.end);
        }
    }

    /// Returns the state for the cluster of the current topology.
    fn cluster_state(&self) -> MutexGuard<'_, ClusterState> {
        let mut state = self.cluster_state.lock();
        let routes = self.cache.routes();
        if state.cluster != routes.cluster {
            *state = ClusterState { cluster: routes.cluster.clone(), ..ClusterState::default() };
        }
        state
    }
}

/// Returns a random number for ids and for jitter, so that clients don't retry in lockstep. Security doesn't depend on it.
fn random() -> u64 {
    // Each `RandomState` has other keys for its hash function.
    RandomState::new().hash_one(())
}

/// Returns a new id for a request.
pub(crate) fn new_request_id() -> String {
    format!("{:016x}", random())
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.refresher.abort();
    }
}
