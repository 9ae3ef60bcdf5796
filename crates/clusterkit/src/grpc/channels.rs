//! gRPC channels to the public ports of other nodes, for programs that embed a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::NodeId;
use clusterkit_core::topology::Topology;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use super::limits::{
    CHANNEL_CONNECT_TIMEOUT, CHANNEL_KEEP_ALIVE, CHANNEL_KEEP_ALIVE_TIMEOUT, CHANNEL_WINDOW_BYTES,
};
use crate::http::Connector;
use crate::net::Net;

/// Reason why there is no channel to a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChannelError {
    /// The topology has no such node.
    #[error("there is no node {node} in the cluster; use a node from `ClusterKit::nodes`")]
    UnknownNode {
        /// Requested node.
        node: NodeId,
    },
    /// The public address of the node is invalid. Configure a valid public address for the node.
    #[error("node {node} has the invalid public address {addr:?}; restart it with a host:port")]
    Address {
        /// Requested node.
        node: NodeId,
        /// Public address from the node's record.
        addr: String,
        /// Why the address is invalid.
        source: tonic::transport::Error,
    },
}

/// One channel per node, with the address that the channel was created for. Bounded by the number of nodes
/// in a topology.
#[derive(Debug, Default)]
pub(crate) struct Channels(Mutex<BTreeMap<NodeId, (String, Channel)>>);

impl Channels {
    /// Returns the channel to a node. The channel connects through `net` on first use.
    pub(crate) fn channel(
        &self,
        net: &Arc<dyn Net>,
        topology: &Topology,
        node: &NodeId,
    ) -> Result<Channel, ChannelError> {
        let record = topology.node(node).ok_or_else(|| ChannelError::UnknownNode { node: node.clone() })?;
        let addr = &record.public_addr;
        let mut known = self.0.lock();
        if let Some((_, channel)) = known.get(node).filter(|(of, _)| of == addr) {
            return Ok(channel.clone());
        }
        known.retain(|node, _| topology.node(node).is_some());
        let channel = Endpoint::from_shared(format!("http://{addr}"))
            .map_err(|source| ChannelError::Address { node: node.clone(), addr: addr.clone(), source })?;
        let channel = channel
            .connect_timeout(CHANNEL_CONNECT_TIMEOUT)
            .http2_keep_alive_interval(CHANNEL_KEEP_ALIVE)
            .keep_alive_timeout(CHANNEL_KEEP_ALIVE_TIMEOUT)
            .initial_connection_window_size(CHANNEL_WINDOW_BYTES)
            // Late responses to cancelled calls count as errors, and the count never decreases. The peer is a member.
            .http2_max_local_error_reset_streams(None)
            .connect_with_connector_lazy(Connector::new(Arc::clone(net)));
        known.insert(node.clone(), (addr.clone(), channel.clone()));
        Ok(channel)
    }
}
