//! The systems that are compared. Each module starts three nodes and implements a client.

mod clusterkit;
mod etcd;
mod http;
mod nats;
mod rabbitmq;
mod redis;

use clap::ValueEnum;
use tonic::transport::{Channel, Endpoint};

pub(crate) use self::clusterkit::{OverGrpc, OverHttp};
pub(crate) use self::etcd::Etcd;
pub(crate) use self::nats::Nats;
pub(crate) use self::rabbitmq::RabbitMq;
pub(crate) use self::redis::Redis;
use crate::Error;
use crate::load::{Operation, QUEUE_COUNT, Request};
use crate::servers::Servers;

/// Number of connections that all clients share, for protocols that carry several requests at once. A
/// multiple of the number of queues, so that all clients of a connection use the same queue.
const SHARED_CONNECTIONS: usize = 6 * QUEUE_COUNT;

/// A running system.
pub(crate) trait Peer: Sized {
    type Client: Client;

    /// Starts three nodes, and waits until they serve requests.
    async fn start(servers: &mut Servers) -> Result<Self, Error>;

    /// Connects the client with this index. Its requests go to the leader of the key or queue.
    async fn connect(&self, index: usize) -> Result<Self::Client, Error>;
}

/// A client that sends one request at a time.
pub(crate) trait Client: Send + 'static {
    /// Sends a request and waits for the response. Returns false if there is no job to take.
    fn send(&mut self, request: Request) -> impl Future<Output = Result<bool, Error>> + Send;
}

/// A system, or one of the interfaces of ClusterKit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum System {
    #[value(skip)]
    ClusterKitHttp,
    #[value(skip)]
    ClusterKitGrpc,
    Etcd,
    Redis,
    Nats,
    #[value(name = "rabbitmq")]
    RabbitMq,
}

impl System {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ClusterKitHttp => "clusterkit-http",
            Self::ClusterKitGrpc => "clusterkit-grpc",
            Self::Etcd => "etcd",
            Self::Redis => "redis",
            Self::Nats => "nats",
            Self::RabbitMq => "rabbitmq",
        }
    }

    /// Returns the requests that are measured, in this order.
    pub(crate) fn operations(self) -> &'static [Operation] {
        use Operation::{Enqueue, Get, Put, Take};
        match self {
            Self::ClusterKitHttp | Self::ClusterKitGrpc => &[Put, Get, Enqueue, Take],
            Self::Etcd | Self::Redis => &[Put, Get],
            Self::Nats | Self::RabbitMq => &[Enqueue, Take],
        }
    }

    /// Returns how the system's promises and its configuration differ from those of the others.
    pub(crate) fn differences(self) -> &'static str {
        match self {
            Self::ClusterKitHttp => {
                "64 partitions with a leader each. All in-sync replicas, usually three, sync a write before \
                 the response. Each client has its own connections. Writes have no session, which the \
                 client libraries add so that retries are safe."
            }
            Self::ClusterKitGrpc => "As over HTTP, but clients share connections.",
            Self::Etcd => {
                "One Raft group for all keys, so one node leads everything. Two of three nodes sync a write \
                 before the response. Keeps old versions of each key. Clients share connections."
            }
            Self::Redis => {
                "Can lose acknowledged writes when a replica takes over, even with WAIT. The master and one \
                 replica sync a write before the response. A GET from the master is not linearizable. All \
                 data is in memory."
            }
            Self::Nats => {
                "One Raft group for each stream and for its consumer. Two of three nodes have a job before \
                 the response (`sync_interval: always`). Acknowledgements of jobs are confirmed."
            }
            Self::RabbitMq => {
                "One Raft group for each quorum queue. Two of three nodes sync a job before the response. \
                 Acknowledgements of jobs are not confirmed, so `take` waits for less than elsewhere. Jobs \
                 are fetched one by one; consumers with a prefetch are faster."
            }
        }
    }
}

/// Returns the error for a request that isn't in [`System::operations`].
fn unsupported(request: &Request) -> Error {
    format!("the client does not support {request:?}").into()
}

/// Returns a connection for gRPC, which is opened by the first request.
fn channel(address: &str) -> Result<Channel, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true).connect_lazy())
}

/// Returns the gRPC connections that clients share.
fn channels(address: &str) -> Result<Vec<Channel>, Error> {
    (0..SHARED_CONNECTIONS).map(|_| channel(address)).collect()
}
