//! The one entry point for requests of clients, for all protocols.
//!
//! HTTP and gRPC handlers translate a request into an [`Operation`] and [`CallOptions`], pass both to
//! [`Caller::call`], and translate the [`Reply`](clusterkit_api::Reply) or the
//! [`CallError`] back.

use std::time::Duration;

use axum::http::Extensions;
use clusterkit::PartitionId;
use clusterkit::http::{ClientId, PortClosing, RequestMemory};
use clusterkit::security::{Principal, Verb};
use clusterkit_api::code;
use clusterkit_api::kv::Batch;
use clusterkit_data::{SessionId, WriteError};
use clusterkit_services::RequestOptions;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::admission::{ReadSize, TURN_MAX};
use super::error::{CallError, Result, invalid};
use super::options::{grpc_options, session_signature};
use super::{GrpcMessage, GrpcMessages, GrpcResult, Server};
use crate::monitoring::{FinishedCall, is_failure_of_cluster, unix_seconds};

/// Maximum length of the details of a request in the audit log. They are logged before the request is validated.
const AUDIT_DETAILS_CHARS_MAX: usize = 400;

/// How a request is carried out.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallOptions {
    pub(crate) request: RequestOptions,
    /// The parsed name of the request's session.
    pub(crate) session: Option<SessionName>,
    /// If another node leads: redirect the client there.
    pub(crate) redirect: Option<Redirect>,
}

/// The name of a session, as a client has sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionName {
    pub(crate) partition: PartitionId,
    pub(crate) id: SessionId,
    /// Proves which user has opened the session. Without a user, the id of the cluster.
    pub(crate) signature: Option<u64>,
}

/// The URL of a redirect, without its host.
#[derive(Debug, Clone)]
pub(crate) struct Redirect {
    pub(crate) scheme: &'static str,
    pub(crate) path_and_query: String,
}

/// The services, as the sender of a request may use them.
pub(crate) struct Caller {
    pub(crate) server: Server,
    principal: Principal,
    client: ClientId,
    memory: Option<RequestMemory>,
    /// Cancelled when the port of the request closes. Calls that wait for something then end.
    closing: PortClosing,
}

/// The permission that an operation needs. The service is the start of the operation's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// This verb in the namespace of the request.
    Verb(Verb),
    /// The permission to write anywhere. Sessions serve all services and namespaces.
    AnyWrite,
}

/// The context of an [`Operation`].
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) server: &'a Server,
    pub(crate) principal: &'a Principal,
    pub(crate) client: ClientId,
    pub(crate) options: &'a RequestOptions,
    pub(crate) closing: &'a CancellationToken,
    pub(crate) memory: Option<&'a RequestMemory>,
}

impl Call<'_> {
    /// Returns the options for the next step of a request that began at `start`.
    pub(crate) fn with_time_left(&self, start: Instant) -> RequestOptions {
        RequestOptions {
            deadline: self.options.deadline.saturating_sub(start.elapsed()),
            ..self.options.clone()
        }
    }

    /// Runs a read when it is its turn, with memory from the client's share. Fails if the client has no memory left, or has
    /// waited for `patience`.
    pub(crate) async fn admit<T>(
        &self,
        size: ReadSize,
        patience: Duration,
        mut read: BoxFuture<'_, T>,
    ) -> Result<T> {
        let turn = match size {
            ReadSize::Small(_) => None,
            ReadSize::Large(bytes) => Some(self.server.read_turns.enter(self.client, bytes, patience).await?),
            ReadSize::Graph(bytes) => {
                Some(self.server.graph_turns.enter(self.client, bytes, patience).await?)
            }
        };
        let _memory = self.memory.map(|memory| memory.reserve(size.bytes())).transpose()?;
        if let ReadSize::Large(_) = size {
            if let Ok(result) = timeout(TURN_MAX, &mut read).await {
                return Ok(result);
            }
            drop(turn);
        }
        Ok(read.await)
    }
}

/// How an operation behaves in a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OperationKind {
    /// The operation changes nothing, and ignores the session.
    Read,
    /// The operation is one command for one partition, which takes effect once in a session.
    SessionWrite,
    /// The operation is refused in a session: it has several commands, or a result that can't be stored.
    Write,
}

/// A request of one service. `Output` is what a successful call returns.
pub(crate) trait Operation: Send + Sized + 'static {
    type Output: Send;
    /// The name in metrics, as in `kv.write`.
    const NAME: &'static str;
    const KIND: OperationKind = OperationKind::Read;

    /// Returns the permission that the request needs, including all its parts.
    fn needs(&self) -> Access;

    /// Returns how much the request can read; `None` if it reads little, or calls [`Call::admit`] itself.
    fn read_size(&self) -> Option<ReadSize> {
        None
    }

    /// Returns the partition that the request is for; `None` if it is for several or no partitions.
    fn partition(&self, _server: &Server) -> Option<PartitionId> {
        None
    }

    /// Describes the request for the audit log.
    fn audit_details(&self) -> Option<String> {
        None
    }

    /// Returns the errors of the parts of a request, if each part has its own result.
    fn part_errors(_output: &Self::Output) -> impl Iterator<Item = &CallError> {
        std::iter::empty()
    }

    /// Carries out the request.
    fn run(self, call: Call<'_>) -> impl Future<Output = Result<Self::Output>> + Send;
}

/// Implements [`Operation`] for requests. Each row has, in this order:
///
/// - the request, its result, and its name in metrics;
/// - after `needs`: a [`Verb`], or in parentheses a function that returns the [`Access`];
/// - optionally after `reads`: a function that returns the [`ReadSize`];
/// - optionally after `audits`: a function that returns the details for the audit log;
/// - optionally after `parts`: a function that iterates over the results, if each part of the request has its own;
/// - the [`OperationKind`];
/// - for a request to one partition: in brackets the field that `partition_of` maps to the partition, or in parentheses
///   a function that returns the partition;
/// - the call that carries out the request.
macro_rules! operations {
    ($(
        $request:ident => $output:ty: $name:literal,
        needs $($verb:ident)? $(($access:expr))? $(reads ($size:expr))? $(audits ($details:expr))?
        $(parts ($parts:expr))?,
        $kind:ident $([$key:tt])? $((|$located:pat_param, $server:pat_param| $partition:expr))?,
        |$operation:pat_param, $call:ident| $run:expr;
    )+) => {$(
        impl Operation for $request {
            type Output = $output;
            const NAME: &'static str = $name;
            const KIND: OperationKind = OperationKind::$kind;

            fn needs(&self) -> $crate::service::Access {
                $($crate::service::Access::Verb(clusterkit::security::Verb::$verb))?
                $(($access as fn(&Self) -> Access)(self))?
            }

            $(fn read_size(&self) -> Option<ReadSize> {
                let size: fn(&Self) -> ReadSize = $size;
                Some(size(self))
            })?

            $(fn audit_details(&self) -> Option<String> {
                let details: fn(&Self) -> String = $details;
                Some(details(self))
            })?

            $(fn part_errors(output: &$output) -> impl Iterator<Item = &CallError> {
                $parts(output).filter_map(|result| result.as_ref().err())
            })?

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

/// The facts about a request that don't depend on the type of its operation.
struct CallInfo {
    name: &'static str,
    details: Option<String>,
    kind: OperationKind,
    needs: Access,
    partition: Option<PartitionId>,
    /// True if this node knew the partitions of the cluster before it computed `partition`.
    is_formed: bool,
    begun: Instant,
}

impl CallInfo {
    fn is_read(&self) -> bool {
        self.needs == Access::Verb(Verb::Read)
    }

    fn finished(&self, error: Option<&CallError>) -> FinishedCall {
        let (error, duration) = (error.map(CallError::code), self.begun.elapsed());
        FinishedCall { operation: self.name, is_read: self.is_read(), error, duration }
    }
}

/// Counts a request whose client gives up, which drops the request's future.
struct AbandonGuard<'a> {
    server: &'a Server,
    request: &'a CallInfo,
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        self.server.calls.record_abandoned(unix_seconds(), self.request.finished(None));
    }
}

impl Caller {
    /// Takes the sender of a request out of its extensions. Without a principal, the sender may do nothing.
    pub(crate) fn new(server: Server, extensions: &mut Extensions) -> Self {
        Self {
            server,
            principal: extensions.remove().unwrap_or_default(),
            client: extensions.remove().unwrap_or_default(),
            memory: extensions.remove(),
            closing: extensions.remove().unwrap_or_default(),
        }
    }

    /// Returns a gRPC response, unless the client has no memory left for it.
    pub(crate) fn respond(&self, message: impl prost::Message + 'static) -> GrpcResult<GrpcMessages> {
        if let Some(memory) = &self.memory {
            memory.add_response(message.encoded_len()).map_err(CallError::from)?;
        }
        Ok(GrpcMessage::new(message).into_response())
    }

    /// Carries out a gRPC request that has no option except its namespace.
    pub(crate) async fn call_in<O: Operation>(&self, namespace: &str, operation: O) -> Result<O::Output> {
        self.call(operation, &grpc_options(namespace, None, 0)?).await
    }

    /// Carries out a request of a client, if the client may send it. This is the only place that authorizes operations:
    /// all parts of a request are in its namespace, and nodes forward only requests that have passed here.
    pub(crate) async fn call<O: Operation>(&self, operation: O, options: &CallOptions) -> Result<O::Output> {
        let is_formed = self.server.data.partition_count().is_some();
        let (needs, partition) = (operation.needs(), operation.partition(&self.server));
        let request = CallInfo {
            name: O::NAME,
            details: operation.audit_details(),
            kind: O::KIND,
            needs,
            partition,
            is_formed,
            begun: Instant::now(),
        };
        let result = async {
            let mut call = self.begin(&request, options)?;
            // No node leads all partitions, so each would refuse the request, after carrying out its own part.
            // A batch is the exception, because each of its operations has its own result.
            let forwarded = (!call.options.forward && partition.is_none() && O::NAME != Batch::NAME)
                .then(|| RequestOptions { forward: true, ..call.options.clone() });
            call.options = forwarded.as_ref().unwrap_or(call.options);
            match operation.read_size() {
                Some(size) => call.admit(size, call.options.deadline, Box::pin(operation.run(call))).await?,
                None => operation.run(call).await,
            }
        };
        let guard = AbandonGuard { server: &self.server, request: &request };
        let result = result
            .await
            .map_err(|error| error.at(partition).explain(&self.server.ck, options.redirect.as_ref()));
        std::mem::forget(guard);
        let error = match &result {
            Ok(output) => O::part_errors(output).find(|error| is_failure_of_cluster(error.code())),
            Err(error) => Some(error),
        };
        self.server.calls.record(unix_seconds(), request.finished(error));
        result
    }

    /// Checks the permission and the session of a request, and returns the context for its operation.
    fn begin<'a>(&'a self, request: &CallInfo, options: &'a CallOptions) -> Result<Call<'a>> {
        let Self { server, principal, client, memory, closing: PortClosing(closing) } = self;
        self.authorize(request, options)?;
        if let Some(session) = options.session {
            check_session(request, session.partition)?;
        }
        if let Some(memory) = memory {
            memory.set_read_only(request.is_read());
        }
        let (options, memory) = (&options.request, memory.as_ref());
        Ok(Call { server, principal, client: *client, options, closing, memory })
    }

    fn authorize(&self, request: &CallInfo, options: &CallOptions) -> Result<()> {
        let CallInfo { name, needs, .. } = *request;
        let detailed =
            request.details.as_ref().map(|details| format!("{name} {details:.AUDIT_DETAILS_CHARS_MAX$}"));
        let (service, _) = name.split_once('.').expect("the name of an operation starts with its service");
        let authorized = match needs {
            Access::Verb(verb) => self.principal.authorize(
                service,
                options.request.namespace.as_str(),
                verb,
                detailed.as_deref().unwrap_or(name),
            ),
            Access::AnyWrite => self.principal.authorize_any_write(name),
        };
        authorized.map_err(|denied| CallError::new(code::PERMISSION_DENIED, denied.to_string()))?;
        // Otherwise a user could read the kept responses of another user's session, or use up its numbers.
        let is_foreign = |session: SessionName| {
            match session_signature(&self.principal, session.partition, session.id) {
                Some(own) => session.signature != Some(own),
                // Earlier builds gave out names without the id of the cluster.
                None => {
                    session.signature.zip(self.server.cluster_id()).is_some_and(|(named, own)| named != own.0)
                }
            }
        };
        if options.session.is_some_and(is_foreign) {
            return Err(CallError::new(
                code::SESSION_EXPIRED,
                "the session belongs to another user or cluster; open a new one",
            ));
        }
        Ok(())
    }
}

/// Refuses a write of a session unless it is for the session's partition. Only that partition was checked with the signature,
/// and another partition may have a session of another user with the same id.
fn check_session(request: &CallInfo, session: PartitionId) -> Result<()> {
    match (request.kind, request.partition) {
        (OperationKind::Write, _) => {
            Err(invalid("this request can't be part of a session; send it without a session"))
        }
        (OperationKind::SessionWrite, None) if !request.is_formed => Err(WriteError::NoPartition.into()),
        (OperationKind::SessionWrite, None) => Err(invalid(
            "a request in a session has to change exactly one partition; split the request, or send it without a session",
        )),
        (OperationKind::SessionWrite, Some(other)) if other != session => {
            Err(invalid(format!("the session is for {session}, not {other}; open a session for {other}")))
        }
        (OperationKind::Read | OperationKind::SessionWrite, _) => Ok(()),
    }
}
