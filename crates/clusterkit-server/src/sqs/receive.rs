//! `ReceiveMessage`. It also applies the retention period and the redrive policy to the messages that it finds.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use clusterkit_api::queue::limits::VISIBILITY_DEFAULT;
use clusterkit_api::queue::{GetVisibility, HeldJob, JobHandle, Lease, LeasedJob, SettleAction};
use clusterkit_api::text::to_base64;
use futures_util::FutureExt as _;
use futures_util::future::{Either, join_all};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::Queue;
use super::batch::ENTRIES_MAX;
use super::dead_letter::move_to_dead_letters;
use super::error::{Result, invalid};
use super::message::{
    AttributeValue, DEDUPLICATION_ID, GROUP_ID, MESSAGE_ID, SOURCE_ARN, TRACE_HEADER, from_headers, header,
    is_valid_text, md5_of_attributes, md5_of_body, message_id, receipt_handle, sequence_number,
};
use super::settings::{RETENTION, Settings, VISIBILITY, VISIBILITY_MIN, WAIT, WAIT_PARAMETER};
use super::settle::settle_one;

/// Maximum number of leases in one call, while all messages that it finds leave the queue instead of being delivered.
const ROUNDS_MAX: usize = 32;
/// Time after the end of the wait during which a call may still begin another lease.
const OVERTIME_MAX: Duration = Duration::from_secs(2);
/// Minimum time for the move of a message, however short the leases of other messages are.
const RETIRE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Message attribute that says that the body is in base64, because another client has added a job that isn't text.
const ENCODING: &str = "content-transfer-encoding";

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ReceiveInput {
    /// The older name of `message_system_attribute_names`.
    attribute_names: Vec<String>,
    message_system_attribute_names: Vec<String>,
    message_attribute_names: Vec<String>,
    max_number_of_messages: Option<u32>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
}

pub(super) async fn receive(queue: Queue<'_>, input: ReceiveInput) -> Result<Value> {
    let jobs_max = input.max_number_of_messages.unwrap_or(1);
    if !(1..=ENTRIES_MAX).contains(&(jobs_max as usize)) {
        return Err(invalid(format!("invalid MaxNumberOfMessages; use 1 to {ENTRIES_MAX}")));
    }
    let visibility = input.visibility_timeout.map(|seconds| VISIBILITY.seconds(seconds)).transpose()?;
    let wait = input.wait_time_seconds.map(|seconds| WAIT_PARAMETER.seconds(seconds)).transpose()?;
    let settings = queue.settings().await?;
    let mut visibility = visibility.or(settings.seconds(&VISIBILITY)).map(|it| it.max(VISIBILITY_MIN));
    if visibility.is_none() && settings.seconds(&RETENTION).is_some() {
        // The age of a message follows from the end and the duration of its lease.
        visibility = Some(queue.call(GetVisibility(queue.name.clone())).await?);
    }
    let until = Instant::now() + wait.or(settings.seconds(&WAIT)).unwrap_or_default();
    for _ in (0..ROUNDS_MAX).take_while(|_| until.elapsed() < OVERTIME_MAX) {
        let wait = until.saturating_duration_since(Instant::now());
        let leased = queue.call(Lease { queue: queue.name.clone(), jobs_max, visibility, wait }).await?;
        let Some((_, first)) = leased.first() else { break };
        // The work queue may have a shorter visibility timeout than its attributes say.
        let lease_left = visibility.unwrap_or_else(|| {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            Duration::from_millis(first.until.0).saturating_sub(now).min(VISIBILITY_DEFAULT)
        });
        let removals: Vec<_> =
            leased.iter().map(|(handle, job)| retire(&queue, &settings, visibility, *handle, job)).collect();
        // The leases of the other messages are already running.
        let patience = match removals.iter().any(Option::is_none) {
            true => (lease_left / 4).max(RETIRE_TIMEOUT_MIN),
            false => Duration::MAX,
        };
        let gone = removals.into_iter().map(|removal| async move {
            let Some(removal) = removal else { return false };
            timeout(patience, removal).await.unwrap_or(true)
        });
        let gone = join_all(gone).await;
        let delivered = leased.iter().zip(gone).filter(|(_, is_gone)| !is_gone);
        let messages: Vec<_> =
            delivered.map(|((handle, job), _)| to_message(&queue, &input, *handle, job)).collect();
        if !messages.is_empty() {
            return Ok(json!({"Messages": messages}));
        }
    }
    Ok(json!({}))
}

/// Returns the removal of a message that is too old, or the move of a message that was received too often; `None` for other
/// messages. Its result is false if the message must be delivered nevertheless. After a temporary error, the message comes
/// back when its lease ends.
fn retire(
    queue: &Queue<'_>,
    settings: &Settings,
    visibility: Option<Duration>,
    handle: JobHandle,
    job: &LeasedJob,
) -> Option<impl Future<Output = bool>> {
    // Both times are those of the partition's log, which can differ from the clock of this node.
    let age_at_lease_end = Duration::from_millis(job.until.0.saturating_sub(job.enqueued_at.0));
    let limits = settings.seconds(&RETENTION).zip(visibility);
    if limits.is_some_and(|(retention, visibility)| age_at_lease_end > retention + visibility) {
        let removal = settle_one(queue, HeldJob { job: handle, lease: job.lease }, SettleAction::Ack);
        return Some(Either::Left(removal.map(|_| true)));
    }
    let policy = settings.redrive().filter(|policy| u64::from(job.tries) > policy.receives_max)?;
    Some(Either::Right(async move {
        let moved = move_to_dead_letters(queue, &policy.target_arn, handle, job).await;
        // If the dead-letter queue is deleted, delivering the message is the only way not to lose it.
        !moved.is_err_and(|error| error.kind.is_sender_fault())
    }))
}

fn to_message(queue: &Queue<'_>, input: &ReceiveInput, handle: JobHandle, job: &LeasedJob) -> Value {
    let mut attributes = from_headers(&job.headers);
    let body = match str::from_utf8(&job.payload) {
        Ok(text) if is_valid_text(text) => text.to_owned(),
        _ => {
            attributes
                .extend(AttributeValue::new("String", "base64").map(|value| (ENCODING.to_owned(), value)));
            to_base64(&job.payload)
        }
    };
    attributes.retain(|name, _| input.message_attribute_names.iter().any(|pattern| matches(pattern, name)));

    let mut system = BTreeMap::from([
        ("ApproximateReceiveCount", job.tries.to_string()),
        ("SentTimestamp", job.enqueued_at.0.to_string()),
    ]);
    if queue.is_fifo() {
        system.insert("SequenceNumber", sequence_number(handle));
    }
    for name in [DEDUPLICATION_ID, GROUP_ID, SOURCE_ARN, TRACE_HEADER] {
        system.extend(header(&job.headers, name).map(|value| (&name[1..], value.to_owned())));
    }
    let wanted = input.attribute_names.iter().chain(&input.message_system_attribute_names);
    system.retain(|name, _| wanted.clone().any(|pattern| matches(pattern, name)));

    let mut message = json!({
        "MessageId": header(&job.headers, MESSAGE_ID).map_or_else(|| message_id(handle), str::to_owned),
        "ReceiptHandle": receipt_handle(&queue.name, HeldJob { job: handle, lease: job.lease }),
        "MD5OfBody": md5_of_body(&body),
    });
    message["Body"] = body.into();
    if !system.is_empty() {
        message["Attributes"] = json!(system);
    }
    if !attributes.is_empty() {
        message["MD5OfMessageAttributes"] = md5_of_attributes(&attributes).into();
        message["MessageAttributes"] = json!(attributes);
    }
    message
}

/// Compares the name of an attribute with a name, `All`, or a prefix followed by `.*`.
fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix(".*") {
        Some(prefix) => name.starts_with(prefix),
        None => ["All", "*", name].contains(&pattern),
    }
}
