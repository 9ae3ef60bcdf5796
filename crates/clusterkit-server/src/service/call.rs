//! The one entry point for requests of clients, whichever protocol they came by.
//!
//! HTTP and gRPC handlers translate a request into an [`Operation`] and [`CallOptions`], pass both to
//! [`Services::call`], and translate the [`Reply`](clusterkit_api::Reply) or the
//! [`CallError`](super::CallError) back.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use clusterkit::PartitionId;
use clusterkit::metrics::{Metric, MetricValue};
use clusterkit_services::RequestOptions;
use tokio_util::sync::CancellationToken;

use super::error::{Result, invalid};
use super::options::grpc_options;
use super::{Server, Services};
use crate::lock::lock;

/// How a request is carried out.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallOptions {
    pub(crate) request: RequestOptions,
    /// The partition that the session of the request is with.
    pub(crate) session_partition: Option<PartitionId>,
    /// If another node leads: redirect the client to this path and query there.
    pub(crate) redirect: Option<String>,
    /// Cancelled when the port of the request closes. Calls that wait for something then end.
    pub(crate) closing: CancellationToken,
}

/// The context of an [`Operation`].
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) server: &'a Server,
    pub(crate) options: &'a RequestOptions,
    pub(crate) closing: &'a CancellationToken,
}

/// What a session means for an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OperationKind {
    /// It changes nothing, and ignores the session.
    Read,
    /// It is one command for one partition, which takes effect once in a session.
    SessionWrite,
    /// It is several commands, or one whose result can't be kept, and is refused in a session.
    Write,
}

/// A request of one service. `Output` is what a successful call returns.
pub(crate) trait Operation: Send + Sized + 'static {
    type Output: Send;
    /// The name in metrics, as in `kv.write`.
    const NAME: &'static str;
    const KIND: OperationKind = OperationKind::Read;

    /// Returns the partition that the request is for; none if it is for several or for none.
    fn partition(&self, _server: &Server) -> Option<PartitionId> {
        None
    }

    /// Carries out the request.
    fn run(self, call: Call<'_>) -> impl Future<Output = Result<Self::Output>> + Send;
}

/// Implements [`Operation`] for requests. Each row has the request and its result, its name in metrics, its kind, and
/// the call that carries it out. A request for one partition also has the field that `partition_of` maps to the
/// partition, in brackets, or a function that returns the partition, in parentheses.
macro_rules! operations {
    ($(
        $request:ident => $output:ty: $name:literal,
        $kind:ident $([$key:tt])? $((|$located:pat_param, $server:pat_param| $partition:expr))?,
        |$operation:pat_param, $call:ident| $run:expr;
    )+) => {$(
        impl Operation for $request {
            type Output = $output;
            const NAME: &'static str = $name;
            const KIND: OperationKind = OperationKind::$kind;

            $(fn partition(&self, server: &Server) -> Option<PartitionId> {
                partition_of(server, &self.$key)
            })?
            $(fn partition(&self, $server: &Server) -> Option<PartitionId> {
                let $located = self;
                $partition
            })?

            #[allow(clippy::needless_question_mark, reason = "some calls return an error of another type")]
            async fn run(self, $call: Call<'_>) -> Result<$output> {
                let $operation = self;
                Ok($run.await?)
            }
        }
    )+};
}
pub(crate) use operations;

impl Services {
    /// Carries out a gRPC request that has no option except its namespace.
    pub(crate) async fn call_in<O: Operation>(
        self: &Arc<Self>,
        namespace: &str,
        operation: O,
    ) -> Result<O::Output> {
        self.call(operation, &grpc_options(namespace, None, 0)?).await
    }

    /// Carries out a request of a client.
    pub(crate) async fn call<O: Operation>(
        self: &Arc<Self>,
        operation: O,
        options: &CallOptions,
    ) -> Result<O::Output> {
        let CallOptions { request, session_partition, redirect, closing } = options;
        let partition = operation.partition(self);
        let result = match session_partition.map(|session| check_session::<O>(session, partition)) {
            Some(Err(error)) => Err(error),
            _ => operation.run(Call { server: self, options: request, closing }).await,
        };
        let result = result.map_err(|error| error.at(partition).explain(&self.ck, redirect.as_deref()));
        self.calls.record(O::NAME, result.as_ref().err().map(|error| error.code().name()));
        result
    }
}

/// Refuses a request of a session for another partition than the one that the session is with. While this node doesn't know the
/// partition, the operation itself reports that the cluster has not formed.
fn check_session<O: Operation>(session: PartitionId, partition: Option<PartitionId>) -> Result<()> {
    match (O::KIND, partition.filter(|partition| *partition != session)) {
        (OperationKind::Write, _) => {
            Err(invalid("this request can't be one of a session; send it without a session"))
        }
        (OperationKind::SessionWrite, Some(other)) => {
            Err(invalid(format!("the session is for {session}, not {other}; open a session for {other}")))
        }
        (OperationKind::Read | OperationKind::SessionWrite, _) => Ok(()),
    }
}

/// A number of calls for each name.
type Counts = Arc<Mutex<BTreeMap<&'static str, u64>>>;

/// Counts the calls by operation, and those that failed also by error code.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallCounts {
    operations: Counts,
    errors: Counts,
}

impl CallCounts {
    fn record(&self, operation: &'static str, code: Option<&'static str>) {
        *lock(&self.operations).entry(operation).or_default() += 1;
        if let Some(code) = code {
            *lock(&self.errors).entry(code).or_default() += 1;
        }
    }

    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let metric = |name, help, label, counts: &Counts| {
            let rows = lock(counts).iter().map(|(value, count)| ((*value).into(), *count)).collect();
            Metric { name, help, value: MetricValue::Counters { label, rows } }
        };
        vec![
            metric(
                "clusterkit_service_calls",
                "Operations of the key-value store, the queues and the graph store that this node carried out for clients; a batch counts once.",
                "operation",
                &self.operations,
            ),
            metric("clusterkit_service_call_errors", "Those of them that failed.", "code", &self.errors),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_operation_and_errors_by_code() {
        let counts = CallCounts::default();
        counts.record("kv.get", None);
        counts.record("kv.get", Some("unavailable"));
        let rows = |metric: &Metric| match &metric.value {
            MetricValue::Counters { rows, .. } => rows.clone(),
            other => panic!("{other:?}"),
        };
        let shown: Vec<_> = counts.metrics().iter().map(rows).collect();
        assert_eq!(shown, [vec![("kv.get".into(), 2)], vec![("unavailable".into(), 1)]]);
    }
}
