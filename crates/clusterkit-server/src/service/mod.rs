//! Code that the interfaces of all services share: the entry point for requests, its options, and errors.

mod admission;
mod call;
mod decoded_size;
mod error;
mod grpc;
pub(crate) mod http;
mod options;
mod position;

use std::sync::Arc;

use clusterkit::ClusterKit;
use clusterkit::core::id::ClusterId;
use clusterkit::http::FairShares;
use clusterkit_data::Data;
use clusterkit_services::graph::GraphStore;
use clusterkit_services::kv::KvStore;
use clusterkit_services::queue::QueueStore;

pub(crate) use self::admission::ReadSize;
use self::admission::{ReadTurns, SessionOpenings};
pub(crate) use self::call::{Access, Call, CallOptions, Caller, Operation, OperationKind, operations};
pub(crate) use self::decoded_size::check_json;
pub(crate) use self::error::{CallError, NOT_FORMED, Result, invalid, missing, parse};
#[cfg(test)]
pub(crate) use self::grpc::methods_in_schema;
pub(crate) use self::grpc::{GrpcHandler, GrpcMessage, GrpcMessages, GrpcMethods, decode, grpc_service};
pub(crate) use self::options::{
    ReadParam, grpc_options, grpc_read, grpc_read_many, grpc_write, session_name,
};
pub(crate) use self::position::{grpc_position, position_headers};
use crate::kv::WATCHES_MAX;
use crate::monitoring::CallMetrics;
use crate::queue::{LeasePermits, QueueMeasures, WAITS_MAX};

/// The services of this node, which HTTP and gRPC handlers share.
pub(crate) type Server = Arc<Services>;

/// The result of a gRPC call.
pub(crate) type GrpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

pub(crate) struct Services {
    pub(crate) ck: ClusterKit,
    pub(crate) data: Data,
    pub(crate) graph: GraphStore,
    pub(crate) kv: KvStore,
    pub(crate) queue: QueueStore,
    pub(crate) measures: QueueMeasures,
    pub(crate) calls: CallMetrics,
    /// Permits for watches.
    pub(crate) watches: Arc<FairShares>,
    /// Permits for requests that wait for jobs.
    pub(crate) waits: Arc<FairShares>,
    /// Limits how many of the waiting requests look for a job at the same time.
    pub(crate) lease_permits: LeasePermits,
    pub(crate) read_turns: ReadTurns,
    pub(crate) graph_turns: ReadTurns,
    pub(crate) session_openings: SessionOpenings,
}

impl Services {
    pub(crate) fn new(ck: &ClusterKit, data: &Data, measures: &QueueMeasures, calls: &CallMetrics) -> Server {
        Arc::new(Self {
            ck: ck.clone(),
            data: data.clone(),
            graph: GraphStore::new(data.clone()),
            kv: KvStore::new(data.clone()),
            queue: QueueStore::new(data.clone()),
            measures: measures.clone(),
            calls: calls.clone(),
            watches: FairShares::new("watches", WATCHES_MAX),
            waits: FairShares::new("waiting leases", WAITS_MAX),
            lease_permits: LeasePermits::default(),
            read_turns: ReadTurns::default(),
            graph_turns: ReadTurns::default(),
            session_openings: SessionOpenings::default(),
        })
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.ck.topology().cluster.as_ref().map(|cluster| cluster.id)
    }
}
