//! The JSON protocol of Amazon SQS, translated to the operations of the work queues. docs/sqs.md describes it.
//!
//! An SQS queue is the work queue of the same name, and a message is a job. The namespace takes the place of the AWS
//! account in URLs and ARNs.

mod batch;
mod dead_letter;
mod error;
mod message;
mod queues;
mod receive;
mod send;
mod settings;
mod settle;

use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::response::{IntoResponse, Response};
use clusterkit::http::limits::SIGNED_BODY_BYTES_MAX;
use clusterkit::http::{ClientConnection, Endpoint, Requirement, parse_json, read_body};
use clusterkit_api::Namespace;
use clusterkit_api::queue::{GetQueueAttributes, QueueAction, QueueName};
use clusterkit_services::RequestOptions;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::error::{ErrorKind, Result, SqsError, invalid};
use self::settings::Settings;
use crate::service::{CallOptions, Caller, Operation, Server, check_json, parse};

const MEDIA_TYPE: &str = "application/x-amz-json-1.0";
/// Header with the name of the action.
const TARGET: &str = "x-amz-target";
/// Header in which proxies list the schemes of the earlier connections, beginning with the client's.
const FORWARDED_PROTO: &str = "x-forwarded-proto";
/// Start of the ARN of a queue. Namespace and name follow.
const ARN_PREFIX: &str = "arn:aws:sqs:local";

/// Returns the routes. Some SDKs append a slash to the endpoint, and some send requests to the URL of the queue.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    let endpoint = |path| {
        Endpoint::post(path, handle)
            .summary("Carries out an action of the Amazon SQS JSON protocol, with the responses and errors of SQS.")
            .header(TARGET, "The action, as in `AmazonSQS.SendMessage`.")
            .body_bytes(MEDIA_TYPE)
            .text(MEDIA_TYPE, "The result of the action.")
            .requires(Requirement::CredentialOrSignature { action_header: TARGET })
            .refusals(|problem| SqsError::from(problem).into_response())
    };
    ["/sqs", "/sqs/", "/sqs/{namespace}", "/sqs/{namespace}/", "/sqs/{namespace}/{queue}"]
        .map(endpoint)
        .into()
}

async fn handle(State(server): State<Server>, request: Request) -> Result<Response> {
    let (Parts { uri, headers, mut extensions, .. }, body) = request.into_parts();
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let body = read_body(&headers, body, SIGNED_BODY_BYTES_MAX).await?;
    let Some(action) = header(TARGET).and_then(|target| target.strip_prefix("AmazonSQS.")) else {
        let message = "the header `x-amz-target` names no SQS action; the older XML protocol isn't supported, so update the SDK";
        return Err(ErrorKind::UnsupportedOperation.with(message));
    };
    // Some SDKs send to the URL of the queue, so it needs `https` if a proxy has ended the client's TLS.
    let is_tls_at_proxy = header(FORWARDED_PROTO).is_some_and(|schemes| schemes.starts_with("https"));
    let scheme =
        if is_tls_at_proxy { "https" } else { extensions.get().map_or("http", ClientConnection::scheme) };
    let host = uri.authority().map(Authority::as_str).or(header(HOST.as_str())).unwrap_or("localhost");
    let namespace = uri.path().split('/').nth(2).filter(|segment| !segment.is_empty());
    let sqs = Sqs {
        caller: Caller::new(server, &mut extensions),
        endpoint: format!("{scheme}://{host}/sqs"),
        namespace: namespace.map(parse).transpose()?.unwrap_or_default(),
    };
    check_json(&body, None)?;
    let result = dispatch(&sqs, action, &body)?.await?;
    Ok(([(CONTENT_TYPE, MEDIA_TYPE)], result.to_string()).into_response())
}

fn dispatch<'a>(sqs: &'a Sqs, action: &str, body: &[u8]) -> Result<BoxFuture<'a, Result<Value>>> {
    let queue = || sqs.queue_at(&input::<OfQueue>(body)?.queue_url);
    Ok(match action {
        "ChangeMessageVisibility" => settle::change_visibility(queue()?, input(body)?).boxed(),
        "ChangeMessageVisibilityBatch" => settle::change_visibility_batch(queue()?, input(body)?).boxed(),
        "CreateQueue" => queues::create(sqs, input(body)?).boxed(),
        "DeleteMessage" => settle::delete(queue()?, input(body)?).boxed(),
        "DeleteMessageBatch" => settle::delete_batch(queue()?, input(body)?).boxed(),
        "DeleteQueue" => queues::change(queue()?, QueueAction::Delete).boxed(),
        "GetQueueAttributes" => queues::attributes(queue()?, input(body)?).boxed(),
        "GetQueueUrl" => queues::url(sqs, input(body)?).boxed(),
        "ListQueues" => queues::list(sqs, input(body)?).boxed(),
        "ListQueueTags" => queues::tags(queue()?).boxed(),
        "PurgeQueue" => queues::change(queue()?, QueueAction::Purge).boxed(),
        "ReceiveMessage" => receive::receive(queue()?, input(body)?).boxed(),
        "SendMessage" => send::send(queue()?, input(body)?).boxed(),
        "SendMessageBatch" => send::send_batch(queue()?, input(body)?).boxed(),
        "SetQueueAttributes" => queues::set_attributes(queue()?, input(body)?).boxed(),
        "StartMessageMoveTask" => dead_letter::move_back(sqs, input(body)?).boxed(),
        "TagQueue" | "UntagQueue" => queues::change_tags(queue()?, input(body)?).boxed(),
        _ => {
            let message =
                format!("the action {action:.80} isn't supported; see docs/sqs.md for the supported actions");
            return Err(ErrorKind::UnsupportedOperation.with(message));
        }
    })
}

/// Parses the parameters of an action. Unknown ones are ignored, so that newer SDKs keep working.
fn input<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    Ok(parse_json(body)?)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OfQueue {
    queue_url: String,
}

/// The sender of a request, and the endpoint that it has used.
struct Sqs {
    caller: Caller,
    /// The start of the URLs of queues.
    endpoint: String,
    /// Namespace of the actions that have no queue URL.
    namespace: Namespace,
}

impl Sqs {
    fn queue(&self, namespace: Namespace, name: QueueName) -> Queue<'_> {
        Queue { sqs: self, name, options: options(namespace) }
    }

    /// Returns the queue of a URL, or of a bare name. The host is ignored, because every node serves all queues.
    fn queue_at(&self, url: &str) -> Result<Queue<'_>> {
        let mut segments = url.trim_end_matches('/').rsplit('/');
        let name = parse(segments.next().unwrap_or_default())?;
        let namespace = segments.next().map_or_else(|| Ok(self.namespace.clone()), parse)?;
        Ok(self.queue(namespace, name))
    }

    /// Returns the queue of an ARN. Its region is ignored.
    fn queue_of(&self, arn: &str) -> Result<Queue<'_>> {
        match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["arn", _, "sqs", _, namespace, name] => Ok(self.queue(parse(namespace)?, parse(name)?)),
            _ => Err(invalid(format!("invalid ARN {arn:.200}; use the attribute QueueArn of the queue"))),
        }
    }
}

/// A queue that a request names. It may not exist.
struct Queue<'a> {
    sqs: &'a Sqs,
    name: QueueName,
    options: CallOptions,
}

impl Queue<'_> {
    fn url(&self) -> String {
        format!("{}/{}/{}", self.sqs.endpoint, self.options.request.namespace.as_str(), self.name)
    }

    fn arn(&self) -> String {
        format!("{ARN_PREFIX}:{}:{}", self.options.request.namespace.as_str(), self.name)
    }

    fn is_fifo(&self) -> bool {
        self.name.as_str().ends_with(".fifo")
    }

    /// Carries out an operation in the namespace of the queue.
    async fn call<O: Operation>(&self, operation: O) -> Result<O::Output> {
        Ok(Box::pin(self.sqs.caller.call(operation, &self.options)).await?)
    }

    /// Reads the settings. Fails if the queue doesn't exist.
    async fn settings(&self) -> Result<Settings> {
        self.call(GetQueueAttributes(self.name.clone())).await.map(Settings)
    }
}

/// Returns the options of a call in a namespace.
fn options(namespace: Namespace) -> CallOptions {
    let request = RequestOptions { namespace, ..RequestOptions::default() };
    CallOptions { request, ..CallOptions::default() }
}
