//! `SendMessage` and `SendMessageBatch`.

use clusterkit_api::queue::limits::{GROUP_BYTES_MAX, JOB_BYTES_MAX, RETRIES_UNLIMITED, SHORT_KEY_PREFIX};
use clusterkit_api::queue::{Enqueue, NewJob, job_bytes};
use clusterkit_api::text::to_hex;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::Queue;
use super::batch::{Batch, valid_only};
use super::error::{ErrorKind, Result, invalid};
use super::message::{
    DEDUPLICATION_ID, GROUP_ID, MessageAttributes, TRACE_HEADER, is_valid_text, md5_of_attributes,
    md5_of_body, message_id, sequence_number, to_headers,
};
use super::settings::{DELAY, Settings};

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct NewMessage {
    message_body: String,
    delay_seconds: Option<i64>,
    message_attributes: MessageAttributes,
    message_system_attributes: MessageAttributes,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

pub(super) async fn send(queue: Queue<'_>, message: NewMessage) -> Result<Value> {
    send_all(&queue, vec![message]).await?.pop().expect("each message has a result")
}

pub(super) async fn send_batch(queue: Queue<'_>, batch: Batch<NewMessage>) -> Result<Value> {
    let (ids, messages) = batch.split()?;
    if messages.iter().map(|message| message.message_body.len()).sum::<usize>() > JOB_BYTES_MAX {
        let message = format!("the messages exceed {JOB_BYTES_MAX} bytes together; split the batch");
        return Err(ErrorKind::BatchRequestTooLong.with(message));
    }
    ids.respond(send_all(&queue, messages).await?)
}

/// Adds the valid messages with one command, which keeps their order.
async fn send_all(queue: &Queue<'_>, messages: Vec<NewMessage>) -> Result<Vec<Result<Value>>> {
    let settings = queue.settings().await?;
    let checked =
        messages.into_iter().map(|message| Ok((digests(&message), to_job(message, queue, &settings)?)));
    let (valid, merge) = valid_only(checked.collect());
    let (responses, jobs): (Vec<_>, Vec<_>) = valid.into_iter().unzip();
    let enqueued = match jobs.is_empty() {
        true => Vec::new(),
        false => queue.call(Enqueue { queue: queue.name.clone(), jobs }).await?,
    };
    let responses = responses.into_iter().zip(enqueued).map(|(mut response, (job, _))| {
        response["MessageId"] = message_id(job).into();
        if queue.is_fifo() {
            response["SequenceNumber"] = sequence_number(job).into();
        }
        Ok(response)
    });
    Ok(merge(responses.collect()))
}

fn digests(message: &NewMessage) -> Value {
    let mut response = json!({"MD5OfMessageBody": md5_of_body(&message.message_body)});
    for (field, attributes) in [
        ("MD5OfMessageAttributes", &message.message_attributes),
        ("MD5OfMessageSystemAttributes", &message.message_system_attributes),
    ] {
        if !attributes.is_empty() {
            response[field] = md5_of_attributes(attributes).into();
        }
    }
    response
}

fn to_job(message: NewMessage, queue: &Queue<'_>, settings: &Settings) -> Result<NewJob> {
    if message.message_body.is_empty() {
        return Err(
            ErrorKind::MissingParameter.with("MessageBody is missing or empty; send at least one character")
        );
    }
    if !is_valid_text(&message.message_body) {
        let advice = "the body has a character that SQS doesn't allow; encode binary data as base64";
        return Err(ErrorKind::InvalidMessageContents.with(advice));
    }
    let mut job = NewJob {
        headers: to_headers(&message.message_attributes)?,
        // Only a redrive policy may take a message out of its queue.
        retries_max: Some(RETRIES_UNLIMITED),
        delay: match message.delay_seconds {
            Some(seconds) if seconds != 0 && queue.is_fifo() => {
                return Err(invalid(
                    "a FIFO message can't have its own delay; set DelaySeconds on the queue",
                ));
            }
            Some(seconds) if !queue.is_fifo() => DELAY.seconds(seconds)?,
            _ => settings.seconds(&DELAY).unwrap_or_default(),
        },
        ..NewJob::new(message.message_body)
    };
    check_size(&job, settings.message_bytes_max())?;
    for (name, value) in message.message_system_attributes {
        match value.string_value {
            Some(text) if name == TRACE_HEADER[1..] => job.headers.push((TRACE_HEADER.to_owned(), text)),
            _ => {
                return Err(invalid("invalid system attribute; use only AWSTraceHeader, of the type String"));
            }
        }
    }
    let group = check_id(GROUP_ID, message.message_group_id)?;
    let id = check_id(DEDUPLICATION_ID, message.message_deduplication_id)?;
    if queue.is_fifo() {
        order_and_deduplicate(&mut job, group.as_deref(), id, settings)?;
    } else if id.is_some() {
        return Err(invalid("MessageDeduplicationId is set, but the queue isn't FIFO; leave it out"));
    }
    job.headers.extend(group.map(|group| (GROUP_ID.to_owned(), group)));
    check_size(&job, JOB_BYTES_MAX)?;
    Ok(job)
}

fn order_and_deduplicate(
    job: &mut NewJob,
    group: Option<&str>,
    id: Option<String>,
    settings: &Settings,
) -> Result<()> {
    let group = group.ok_or_else(|| {
        ErrorKind::MissingParameter.with("MessageGroupId is missing; set it for each message of a FIFO queue")
    })?;
    let Some(id) = id.or_else(|| settings.is_content_based().then(|| to_hex(&Sha256::digest(&job.payload))))
    else {
        return Err(invalid(
            "MessageDeduplicationId is missing; set it, or the queue attribute ContentBasedDeduplication",
        ));
    };
    // Neither id has a space. Together they could exceed the length of a key.
    let scope = if settings.deduplicates_per_group() { group } else { "" };
    job.key = Some([SHORT_KEY_PREFIX, &Sha256::digest(format!("{scope} {id}"))].concat().into());
    job.group = Some(group.to_owned().into());
    job.headers.push((DEDUPLICATION_ID.to_owned(), id));
    Ok(())
}

fn check_size(job: &NewJob, bytes_max: usize) -> Result<()> {
    let bytes = job_bytes(&job.payload, &job.headers);
    if bytes > bytes_max {
        return Err(invalid(format!(
            "the message with its attributes has too many bytes ({bytes}, limit {bytes_max}); send less data"
        )));
    }
    Ok(())
}

/// Checks the id of a group, or for deduplication. `header` is the header that stores it.
fn check_id(header: &str, id: Option<String>) -> Result<Option<String>> {
    let is_valid =
        |id: &String| (1..=GROUP_BYTES_MAX).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_graphic());
    if id.as_ref().is_none_or(is_valid) {
        return Ok(id);
    }
    let name = &header[1..];
    Err(invalid(format!("invalid {name}; use 1 to {GROUP_BYTES_MAX} ASCII letters, digits and punctuation")))
}
