//! What a node of the `clusterkit` binary runs on top of the cluster layer: the key-value store, work queues and the graph
//! store over HTTP, gRPC and SQS, the admin page, and the [`Sidecar`].
//!
//! `clusterkit-cli` configures, starts and stops a node.

mod compat;
mod graph;
mod kv;
pub mod logging;
mod monitoring;
mod page;
mod queue;
mod routes;
mod service;
mod sidecar;
mod sqs;

use axum::Router;
use clusterkit::{Builder, ClusterKit};
use clusterkit_data::{Data, Options};
use futures_util::future::BoxFuture;

use self::monitoring::CallMetrics;
use self::queue::QueueMeasures;
pub use self::sidecar::Sidecar;

/// The key-value store, the work queues and the graph store of one node.
#[derive(Debug)]
pub struct Stores {
    data: Data,
    measures: QueueMeasures,
    calls: CallMetrics,
}

impl Stores {
    /// Creates the stores. Their files are opened when the node starts.
    #[must_use]
    pub fn new(options: Options) -> Self {
        let data = Data::new(options, clusterkit_services::Services::new());
        let calls = CallMetrics::default();
        monitoring::report_calls(&data, calls.clone());
        Self { data, measures: QueueMeasures::default(), calls }
    }

    /// Returns the replicated partitions that hold the data.
    #[must_use]
    pub fn data(&self) -> &Data {
        &self.data
    }

    /// Registers the hooks, message handlers and metrics of the stores with the node, and replaces its
    /// [exposed headers](Builder::exposed_headers) by those that the admin page reads.
    pub fn attach(&self, builder: Builder) -> Builder {
        let (data, measures, calls) = (self.data.clone(), self.measures.clone(), self.calls.clone());
        self.data.attach(builder).exposed_headers(page::EXPOSED_HEADERS).metrics(move || {
            let queues = measures.measures();
            [compat::metrics(&queues, data.log_size()), queues, calls.metrics()].concat()
        })
    }

    /// Starts the stores on the node that they were attached to. Returns all routes of the public port, and the background
    /// work, such as the expiry of keys. Poll that future while the node runs; it never completes.
    pub fn run(&self, node: &ClusterKit) -> (Router, BoxFuture<'static, ()>) {
        self.data.run(node);
        let server = service::Services::new(node, &self.data, &self.measures, &self.calls);
        let routes = routes::app(&server);
        let background = async move {
            let measures = server.measures.keep(&server.data, &server.queue);
            tokio::join!(server.kv.expire(), server.queue.tick(), server.graph.deliver(), measures);
        };
        (routes, Box::pin(background))
    }
}
