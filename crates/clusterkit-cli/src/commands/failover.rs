//! Streams of events, exports and imports that continue at another node when their node stops or fails.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use axum::http::Request;
use axum::http::header::IF_NONE_MATCH;
use bytes::Bytes;
use clusterkit_api::cluster::Topology;
use clusterkit_client::{Admin, EventStream};
use tokio::time::{Instant, sleep, timeout};

use super::EMPTY;
use crate::failure::{Failure, Result, interruption, is_unreachable};
use crate::terminal::note;

/// Maximum time to find another node after a stream has ended or a request has failed.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// Time after which the user learns that a request is being repeated. A failover takes less.
const NOTE_DELAY: Duration = Duration::from_secs(3);
/// Time between two requests for a newer topology. It is shorter than the default shutdown delay.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// The nodes of one cluster.
pub(super) struct KnownNodes {
    /// The node that gets the requests.
    pub(super) current: Admin,
    /// The address that the user gave. It may be a load balancer, which the topology doesn't list.
    first: String,
    /// True if `first` belonged to another cluster when it last responded.
    is_first_foreign: bool,
    /// Addresses to try next, in this order.
    others: VecDeque<String>,
    /// The id of the cluster, and the route version of the addresses.
    known: Option<(String, u64)>,
    /// When the topology was last requested.
    discovered_at: Option<Instant>,
}

impl KnownNodes {
    pub(super) fn new(current: Admin) -> Self {
        let first = current.addr().to_owned();
        Self {
            first,
            is_first_foreign: false,
            current,
            others: VecDeque::new(),
            known: None,
            discovered_at: None,
        }
    }

    /// Updates the addresses. If the topology is unchanged or can't be read, the known ones stay.
    pub(super) async fn discover(&mut self) {
        self.discovered_at = Some(Instant::now());
        let mut request = Request::get("/v1/topology");
        if let Some((_, version)) = &self.known {
            request = request.header(IF_NONE_MATCH, format!("\"{version}\""));
        }
        let request = request.body(EMPTY).expect("a number is a valid header");
        let Ok(topology) = self.current.json::<Topology>(request).await else { return };
        let Some(cluster) = topology.cluster.filter(|cluster| !self.is_foreign(&cluster.id)) else { return };
        self.known = Some((cluster.id, topology.route_version));
        let members =
            topology.nodes.into_iter().filter(|node| node.status != "left").map(|node| node.public_addr);
        self.others = members.filter(|addr| *addr != self.first).chain([self.first.clone()]).collect();
        self.others.retain(|addr| addr != self.current.addr());
    }

    fn is_foreign(&self, cluster: &str) -> bool {
        self.known.as_ref().is_some_and(|(id, _)| id != cluster)
    }

    /// Runs `reading`, and meanwhile keeps the addresses up to date.
    pub(super) async fn discover_during(&mut self, reading: impl Future<Output = Result>) -> Result {
        self.discover().await;
        tokio::select! {
            outcome = reading => outcome,
            never = self.keep_discovering() => match never {},
        }
    }

    async fn keep_discovering(&mut self) -> ! {
        loop {
            sleep(DISCOVERY_INTERVAL).await;
            self.discover().await;
        }
    }

    /// Makes a request that is safe to repeat. After a temporary error, repeats it at the next nodes.
    pub(super) async fn request<T, E: Into<Failure>>(
        &mut self,
        mut send: impl AsyncFnMut(&Admin) -> Result<T, E>,
    ) -> Result<T> {
        if self.discovered_at.is_none_or(|at| at.elapsed() >= DISCOVERY_INTERVAL) {
            self.discover().await;
        }
        let mut send = async |admin: &Admin| send(admin).await.map_err(Into::into);
        let failure = match send(&self.current).await {
            // If no node has ever responded, the address is probably wrong.
            Err(failure) if failure.is_temporary() && self.known.is_some() => failure,
            result => return result,
        };
        let (seconds, error) = (PATIENCE.as_secs(), interruption(&failure));
        let text = format!("trying again for up to {seconds} s after this error: {error}");
        let mut repeating = pin!(self.repeat(send, Some(failure), PATIENCE));
        if let Ok(result) = timeout(NOTE_DELAY, &mut repeating).await {
            return result;
        }
        note(&text);
        repeating.await
    }

    /// Opens a stream again, beginning with the next node.
    pub(super) async fn reopen(&mut self, request: &Request<Bytes>) -> Result<EventStream> {
        self.repeat(async |admin| Ok(admin.stream(request.clone()).await?), None, PATIENCE).await
    }

    /// Tries one node after the other, until the request succeeds or fails for good, or `patience` has elapsed. Then
    /// returns the latest error that a node has sent, or else the earliest error, which may be `reason`.
    async fn repeat<T>(
        &mut self,
        mut send: impl AsyncFnMut(&Admin) -> Result<T>,
        mut reason: Option<Failure>,
        patience: Duration,
    ) -> Result<T> {
        let begun = Instant::now();
        self.others.push_back(self.current.addr().to_owned());
        while let Some(addr) = self.others.pop_front() {
            // A proxy may end every stream at once.
            sleep(PAUSE).await;
            self.current = self.current.at(&addr);
            let may_retry = begun.elapsed() < patience;
            let cluster = self.current.topology().await.map(|topology| topology.cluster);
            if addr == self.first
                && let Ok(Some(cluster)) = &cluster
            {
                self.is_first_foreign = self.is_foreign(&cluster.id);
            }
            let result = match cluster {
                // In another cluster, the same positions, cursors and event ids mean something else. Its address is forgotten.
                Ok(Some(cluster)) if self.is_foreign(&cluster.id) => continue,
                Ok(None) if may_retry => None,
                Ok(_) => Some(send(&self.current).await),
                Err(error) => Some(Err(error.into())),
            };
            match result {
                Some(Err(Failure::Client(error))) if error.is_retryable() && is_unreachable(&error) => {
                    reason.get_or_insert(error.into());
                }
                Some(Err(failure)) if failure.is_temporary() => reason = Some(failure),
                Some(result) => return result,
                None => {}
            }
            if let Some(reason) = reason.take_if(|_| !may_retry) {
                // After other errors, the user is advised to continue at the first address.
                let replaced = Failure::ClusterReplaced { addr: self.first.clone() };
                return Err(if self.is_first_foreign { replaced } else { reason });
            }
            self.others.push_back(addr);
        }
        Err(Failure::ClusterReplaced { addr: self.current.addr().to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn the_error_of_a_node_is_reported_instead_of_an_unreachable_address() {
        let mut nodes = KnownNodes::new(Admin::new("127.0.0.1:1").expect("an address"));
        let refused = Failure::ImportRefused {
            line: 1,
            count: 1,
            key: "k".into(),
            detail: "no leader".into(),
            is_invalid: false,
        };
        let failure =
            nodes.repeat(async |_| Ok(()), Some(refused), 2 * PAUSE).await.expect_err("no node responds");
        assert!(failure.to_string().ends_with("no leader"), "{failure}");
    }

    /// After any other error, an import advises to skip the lines that only the previous cluster has.
    #[tokio::test]
    async fn a_replaced_first_node_is_reported_although_other_nodes_are_down() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address").to_string();
        let topology = Topology { cluster: Some(Default::default()), ..Topology::default() };
        let response = ([("ck-topology", "1")], serde_json::to_string(&topology).expect("JSON"));
        tokio::spawn(
            axum::serve(listener, axum::Router::new().fallback(async move || response)).into_future(),
        );
        let mut nodes = KnownNodes::new(Admin::new("127.0.0.1:1").expect("an address"));
        (nodes.first, nodes.others) = (addr.clone(), [addr].into());
        nodes.known = Some(("previous".into(), 1));
        let failure =
            nodes.repeat(async |_| Ok(()), None, Duration::ZERO).await.expect_err("no node is left");
        assert_matches!(failure, Failure::ClusterReplaced { .. }, "{failure}");
    }
}
