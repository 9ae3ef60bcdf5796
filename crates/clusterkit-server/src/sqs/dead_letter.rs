//! Moves messages to a dead-letter queue, and back.
//!
//! The two queues can be in different partitions, so a move is two writes: first the copy, then the acknowledgement of
//! the original. If a move is interrupted, the original comes back, and the idempotency key of the copy prevents a second one.

use std::time::Duration;

use clusterkit_api::queue::limits::{GROUP_BYTES_MAX, HEADERS_MAX, JOB_BYTES_MAX, RETRIES_UNLIMITED};
use clusterkit_api::queue::{
    Enqueue, GetQueue, Headers, HeldJob, JobCounts, JobHandle, Lease, LeasedJob, NewJob, QueueStatus,
    SettleAction, job_bytes,
};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::error::{ErrorKind, Result, SqsError, invalid};
use super::message::{GROUP_ID, MESSAGE_ID, SOURCE_ARN, header, message_id};
use super::settle::{set_visibility, settle_one};
use super::{Queue, Sqs};

/// Maximum number of messages that `StartMessageMoveTask` moves at the same time.
const MOVES_AT_ONCE: u64 = 64;
/// Number of messages without a valid destination after which `StartMessageMoveTask` gives up.
const FAILED_MOVES_MAX: usize = 64;
/// Maximum duration of `StartMessageMoveTask`, well below the read timeouts of the SDKs.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause after a lease that found none of the ready messages, and after a throttled move.
const MOVE_PAUSE: Duration = Duration::from_millis(100);
/// Duration of the lease of a message that is being moved back.
const MOVE_LEASE: Duration = Duration::from_secs(30);

/// Moves a leased message to the queue with this ARN. It keeps its id, and remembers its queue.
pub(super) async fn move_to_dead_letters(
    from: &Queue<'_>,
    arn: &str,
    handle: JobHandle,
    job: &LeasedJob,
) -> Result<()> {
    let id = header(&job.headers, MESSAGE_ID).map_or_else(|| message_id(handle), str::to_owned);
    let mut headers = without_origin(&job.headers);
    headers.extend([(MESSAGE_ID.to_owned(), id), (SOURCE_ARN.to_owned(), from.arn())]);
    if headers.len() > HEADERS_MAX || job_bytes(&job.payload, &headers) > JOB_BYTES_MAX {
        headers = without_origin(&job.headers);
    }
    transfer(from, &from.sqs.queue_of(arn)?, handle, job, headers).await
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct MoveInput {
    source_arn: String,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<u32>,
}

/// Moves the messages that are in a dead-letter queue now. Unlike in SQS, the call returns when they are moved.
pub(super) async fn move_back(sqs: &Sqs, input: MoveInput) -> Result<Value> {
    if input.max_number_of_messages_per_second.is_some() {
        return Err(invalid("MaxNumberOfMessagesPerSecond isn't supported; leave it out"));
    }
    let (from, mut failed) = (sqs.queue_of(&input.source_arn)?, Vec::new());
    let moved = move_all(&from, input.destination_arn.as_deref(), &mut failed).await;
    // If this fails too, a message is visible again when its lease ends.
    join_all(failed.iter().map(|(held, _)| set_visibility(&from, *held, Duration::ZERO))).await;
    // A temporary error comes first, because the same request then moves more messages.
    let errors = failed.into_iter().map(|(_, error)| error).chain(moved.err());
    match errors.min_by_key(|error| error.kind.is_sender_fault()) {
        Some(error) => Err(error),
        None => Ok(json!({"TaskHandle": "completed"})),
    }
}

/// Moves messages in batches. A message whose move fails is added to `failed` and stays leased, so that later batches skip it.
async fn move_all(
    from: &Queue<'_>,
    destination: Option<&str>,
    failed: &mut Vec<(HeldJob, SqsError)>,
) -> Result<()> {
    let until = Instant::now() + MOVE_TIMEOUT;
    let QueueStatus { counts, now: begun, .. } = status(from).await?;
    if let Some(arn) = destination {
        // A lease counts as a receive, so a wrong destination has to fail first.
        destination_of(from, arn)?.settings().await?;
    }
    // A message whose lease has just ended still counts as leased. A delayed message can become due during the move.
    let mut left = counts.ready + counts.blocked + counts.leased + counts.delayed;
    // Batches grow only while the destination keeps up, so that few messages are leased in vain.
    let mut batch_size = 1;
    while left > 0
        && failed.len() < FAILED_MOVES_MAX
        && failed.iter().all(|(_, error)| error.kind.is_sender_fault())
    {
        if Instant::now() >= until {
            let message = format!("{left} messages are not moved yet; send the same request again");
            return Err(ErrorKind::ServiceUnavailable.with(message));
        }
        let (queue, jobs_max) =
            (from.name.clone(), left.min(batch_size).min((FAILED_MOVES_MAX - failed.len()) as u64) as u32);
        let leased =
            from.call(Lease { queue, jobs_max, visibility: Some(MOVE_LEASE), wait: Duration::ZERO }).await?;
        if leased.is_empty() {
            match status(from).await?.counts {
                JobCounts { ready: 0, leased, .. } if leased <= failed.len() as u64 => break,
                JobCounts { ready: 0, leased, .. } => {
                    let message = format!(
                        "{leased} messages are in flight; send the same request again when they are visible"
                    );
                    return Err(ErrorKind::ServiceUnavailable.with(message));
                }
                // A lease skips lanes that respond late or aren't writable.
                _ => sleep(MOVE_PAUSE).await,
            }
            continue;
        }
        batch_size = (batch_size * 2).min(MOVES_AT_ONCE);
        let moves =
            join_all(leased.iter().map(|(handle, job)| move_one(from, destination, *handle, job))).await;
        for ((handle, job), mut moved) in leased.iter().zip(moves) {
            let mut pause = Duration::ZERO;
            while moved.as_ref().is_err_and(|error| error.kind == ErrorKind::RequestThrottled)
                && Instant::now() < until
            {
                sleep(pause).await;
                moved = move_one(from, destination, *handle, job).await;
                (batch_size, pause) = (1, MOVE_PAUSE);
            }
            failed.extend(moved.err().map(|error| (HeldJob { job: *handle, lease: job.lease }, error)));
        }
        // A message that has arrived since the start doesn't stand for an older one.
        left = left.saturating_sub(leased.iter().filter(|(_, job)| job.enqueued_at <= begun).count() as u64);
    }
    Ok(())
}

/// Returns the status of all lanes. Fails if the queue is paused.
async fn status(queue: &Queue<'_>) -> Result<QueueStatus> {
    let status = queue.call(GetQueue(queue.name.clone())).await?;
    if status.settings.is_paused {
        return Err(invalid(
            "the source queue is paused; run `clusterkit queue resume QUEUE --ns NAMESPACE`",
        ));
    }
    Ok(status)
}

/// Returns the queue with this ARN, if messages may be moved there.
fn destination_of<'a>(from: &Queue<'a>, arn: &str) -> Result<Queue<'a>> {
    match from.sqs.queue_of(arn)? {
        // A sender could otherwise have an administrator write to a namespace that is closed to the sender.
        to if to.options.request.namespace != from.options.request.namespace => {
            Err(invalid("the destination is in another namespace; choose one in the same namespace"))
        }
        // The move would lease its own copies again, and so change the order of groups.
        to if to.name == from.name => Err(invalid("the destination is the source; choose another queue")),
        to if to.is_fifo() != from.is_fifo() => {
            Err(invalid("only one of the two queues is a FIFO queue; choose a destination of the same type"))
        }
        to => Ok(to),
    }
}

async fn move_one(
    from: &Queue<'_>,
    destination: Option<&str>,
    handle: JobHandle,
    job: &LeasedJob,
) -> Result<()> {
    let arn = destination.or(header(&job.headers, SOURCE_ARN));
    let arn =
        arn.ok_or_else(|| invalid("a message doesn't say which queue it came from; pass DestinationArn"))?;
    transfer(from, &destination_of(from, arn)?, handle, job, without_origin(&job.headers)).await
}

fn without_origin(headers: &Headers) -> Headers {
    headers.iter().filter(|(name, _)| name != MESSAGE_ID && name != SOURCE_ARN).cloned().collect()
}

async fn transfer(
    from: &Queue<'_>,
    to: &Queue<'_>,
    handle: JobHandle,
    job: &LeasedJob,
    headers: Headers,
) -> Result<()> {
    // Adding a job would create the queue.
    to.settings().await?;
    // Other interfaces allow any value in this header.
    let group = header(&headers, GROUP_ID).filter(|group| (1..=GROUP_BYTES_MAX).contains(&group.len()));
    let copy = NewJob {
        group: group.filter(|_| to.is_fifo()).map(|group| group.to_owned().into()),
        headers,
        priority: job.priority,
        retries_max: Some(RETRIES_UNLIMITED),
        // After a data loss, another message can have the same handle.
        key: Some(format!("moved from {handle} at {}", job.enqueued_at.0).into()),
        ..NewJob::new(job.payload.clone())
    };
    to.call(Enqueue { queue: to.name.clone(), jobs: vec![copy] }).await?;
    match settle_one(from, HeldJob { job: handle, lease: job.lease }, SettleAction::Ack).await {
        // Another receiver has the message now, and completes the move.
        Err(error) if error.kind == ErrorKind::MessageNotInflight => Ok(()),
        acknowledged => acknowledged,
    }
}
