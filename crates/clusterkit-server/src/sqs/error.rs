//! Errors with the names that the AWS SDKs know.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use clusterkit::http::Problem;
use clusterkit_api::code;
use serde_json::json;

use super::MEDIA_TYPE;
use crate::service::CallError;

/// The result of an action.
pub(super) type Result<T> = std::result::Result<T, SqsError>;

/// An action, or an entry of a batch, has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SqsError {
    pub(super) kind: ErrorKind,
    pub(super) message: String,
}

/// The name of each variant is that of the error in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorKind {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValue,
    MessageNotInflight,
    MissingParameter,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    /// The only error after which the action may have taken effect, except that a move of many messages can end
    /// with any error. SDKs retry it.
    ServiceUnavailable,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl ErrorKind {
    pub(super) fn with(self, message: impl Into<String>) -> SqsError {
        SqsError { kind: self, message: message.into() }
    }

    /// Returns true if the same request would fail again.
    pub(super) fn is_sender_fault(self) -> bool {
        !matches!(self, Self::RequestThrottled | Self::ServiceUnavailable)
    }

    /// Returns the name of the error in the older XML protocol, which SDKs still report as its code.
    fn query_code(self) -> String {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::MessageNotInflight
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => format!("{self:?}"),
        }
    }

    fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied | Self::InvalidClientTokenId => StatusCode::FORBIDDEN,
            Self::RequestThrottled => StatusCode::TOO_MANY_REQUESTS,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

pub(super) fn invalid(message: impl Into<String>) -> SqsError {
    ErrorKind::InvalidParameterValue.with(message)
}

impl From<CallError> for SqsError {
    fn from(error: CallError) -> Self {
        let kind = match error.code() {
            code::CROSS_SITE | code::PERMISSION_DENIED | code::TLS_REQUIRED => ErrorKind::AccessDenied,
            code::UNAUTHENTICATED => ErrorKind::InvalidClientTokenId,
            code::MISSING_PARAMETER => ErrorKind::MissingParameter,
            code::QUEUE_NOT_FOUND => ErrorKind::QueueDoesNotExist,
            code::JOB_NOT_FOUND | code::STALE_LEASE => ErrorKind::MessageNotInflight,
            code::UNKNOWN_PARTITION => ErrorKind::ReceiptHandleIsInvalid,
            code::OVERLOADED | code::RATE_LIMITED | code::TOO_BUSY => ErrorKind::RequestThrottled,
            code if code.is_retryable() || code == code::OUTCOME_UNKNOWN => ErrorKind::ServiceUnavailable,
            _ => ErrorKind::InvalidParameterValue,
        };
        kind.with(error.to_string())
    }
}

impl From<Problem> for SqsError {
    fn from(problem: Problem) -> Self {
        CallError::from(problem).into()
    }
}

impl IntoResponse for SqsError {
    fn into_response(self) -> Response {
        let Self { kind, message } = self;
        let fault = if kind.is_sender_fault() { "Sender" } else { "Receiver" };
        let code = [("x-amzn-query-error", format!("{};{fault}", kind.query_code()))];
        let body = json!({"__type": format!("com.amazonaws.sqs#{kind:?}"), "message": message});
        (kind.status(), code, [(CONTENT_TYPE, MEDIA_TYPE)], body.to_string()).into_response()
    }
}
