//! Streams of events that continue at another node when their node stops or fails.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use axum::http::Request;
use bytes::Bytes;
use clusterkit_api::cluster::NodePage;
use clusterkit_client::{Admin, EventStream};
use tokio::time::sleep;

use super::get_request;
use crate::failure::{Failure, Result};

/// Maximum time to find another node after a stream has ended.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time between two attempts to open a stream.
const PAUSE: Duration = Duration::from_millis(200);
/// Time between two requests for the nodes of the cluster. It is shorter than the default shutdown delay.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// All known nodes. The stream comes from the first one.
pub(super) struct KnownNodes(Vec<Admin>);

impl KnownNodes {
    pub(super) fn new(first: Admin) -> Self {
        Self(vec![first])
    }

    pub(super) fn current(&self) -> &Admin {
        &self.0[0]
    }

    /// Runs `reading`, and meanwhile learns the nodes of the cluster.
    pub(super) async fn discover_during(&mut self, reading: impl Future<Output = Result>) -> Result {
        self.discover().await;
        tokio::select! {
            outcome = reading => outcome,
            never = self.keep_discovering() => match never {},
        }
    }

    async fn keep_discovering(&mut self) -> Infallible {
        loop {
            sleep(DISCOVERY_INTERVAL).await;
            self.discover().await;
        }
    }

    async fn discover(&mut self) {
        // If the nodes can't be listed, the stream can only continue at the known ones.
        let Ok(page) = self.current().json::<NodePage>(get_request("/v1/nodes")).await else { return };
        for node in page.items {
            if !self.0.iter().any(|known| known.addr() == node.public_addr) {
                self.0.push(self.current().at(&node.public_addr));
            }
        }
    }

    /// Opens a stream again, beginning with the next node. With `cluster`, fails at a node of another cluster.
    pub(super) async fn reopen(
        &mut self,
        request: &Request<Bytes>,
        cluster: Option<&str>,
    ) -> Result<EventStream> {
        let begun = Instant::now();
        loop {
            // A proxy may end every stream at once.
            sleep(PAUSE).await;
            self.0.rotate_left(1);
            let (node, may_retry) = (self.current(), begun.elapsed() < PATIENCE);
            if let Some(wanted) = cluster {
                match cluster_id(node).await {
                    Some(id) if id != wanted => {
                        return Err(Failure::ClusterReplaced { addr: node.addr().to_owned() });
                    }
                    None if may_retry => continue,
                    _ => {}
                }
            }
            match node.stream(request.clone()).await {
                Err(error) if error.is_retryable() && may_retry => {}
                opened => return Ok(opened?),
            }
        }
    }
}

/// Returns the id of the node's cluster, or `None` if the node doesn't respond or has no cluster yet.
pub(super) async fn cluster_id(node: &Admin) -> Option<String> {
    Some(node.status().await.ok()?.cluster?.id)
}
